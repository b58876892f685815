//! The builds of Redis that a node is compared with.

use crate::harness::{RedisServer, Server, cached, free_ports};
use flotilla_protocol::command::REDIS_COUNTED;
use std::path::{Path, PathBuf};

/// A build of Redis that replies are compared with.
pub struct Release {
    program: PathBuf,
    /// The start of its `redis_version`.
    version: String,
}

impl Release {
    /// The version that the command table is counted against.
    pub fn counted() -> Release {
        let version = format!("{REDIS_COUNTED}\r");
        Release { program: "redis-server".into(), version }
    }

    /// Redis 8, where `.ci/setup-redis8` puts it.
    pub fn redis8() -> Release {
        Release { program: cached("redis8/bin/redis-server"), version: "8.".to_owned() }
    }

    /// Starts a server with its files in `dir`, and checks its version.
    pub fn start(&self, dir: &Path, settings: &[&str]) -> RedisServer {
        std::fs::create_dir_all(dir).expect("a directory");
        let redis = RedisServer::start(&self.program, dir, settings);
        let (info, wanted) = (redis.run("INFO server"), format!("redis_version:{}", self.version));
        assert!(info.contains(&wanted), "the oracle must have {wanted}, not {info}");
        redis
    }

    /// Starts one in cluster mode that has all slots; it is ready some two seconds later.
    pub fn start_cluster(&self, dir: &Path) -> RedisServer {
        let bus = free_ports(1).to_string();
        let redis = self.start(dir, &["--cluster-enabled", "yes", "--cluster-port", &bus]);
        assert_eq!(redis.run("CLUSTER ADDSLOTSRANGE 0 16383"), "OK");
        redis
    }
}
