//! The builds of Redis that a node is compared with.

use crate::harness::{RedisServer, Server, cached, free_ports};
use flotilla_base::installed::other_redis;
use flotilla_protocol::command::REDIS_COUNTED;
use std::path::{Path, PathBuf};

/// A build of Redis that replies are compared with.
pub struct Release {
    program: PathBuf,
}

impl Release {
    /// The one on the `PATH`.
    pub fn installed() -> Release {
        Release { program: "redis-server".into() }
    }

    /// Redis 8, where `.ci/setup-redis8` puts it.
    pub fn redis8() -> Release {
        Release { program: cached("redis8/bin/redis-server") }
    }

    /// Its version, unless that is the one that the command table is counted against.
    pub fn other_version(&self) -> Option<String> {
        other_redis(&self.program, REDIS_COUNTED)
    }

    /// Starts a server with its files in `dir`.
    pub fn start(&self, dir: &Path, settings: &[&str]) -> RedisServer {
        std::fs::create_dir_all(dir).expect("a directory");
        RedisServer::start(&self.program, dir, settings)
    }

    /// Starts one in cluster mode that has all slots; it is ready some two seconds later.
    pub fn start_cluster(&self, dir: &Path) -> RedisServer {
        let bus = free_ports(1).to_string();
        let redis = self.start(dir, &["--cluster-enabled", "yes", "--cluster-port", &bus]);
        assert_eq!(redis.run("CLUSTER ADDSLOTSRANGE 0 16383"), "OK");
        redis
    }
}
