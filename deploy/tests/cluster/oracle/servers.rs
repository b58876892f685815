//! The oracle's processes, which end with the test.

use crate::harness::{Connection, Process, Reply, eventually, free_ports, path};
use flotilla_protocol::command::REDIS_COUNTED;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// A build of Redis that replies are compared with.
pub struct Release {
    program: PathBuf,
    /// The start of its `redis_version`.
    version: String,
    /// The command that installs it.
    install: &'static str,
}

impl Release {
    /// The version that the command table is counted against.
    pub fn counted() -> Release {
        let version = format!("{REDIS_COUNTED}\\r");
        Release { program: "redis-server".into(), version, install: "apt-get install redis-server" }
    }

    /// Redis 8, where `.ci/setup-redis8` puts it.
    pub fn redis8() -> Release {
        let path = |name| std::env::var_os(name).filter(|path| !path.is_empty()).map(PathBuf::from);
        let cache = path("XDG_CACHE_HOME").or_else(|| Some(path("HOME")?.join(".cache")));
        let program = cache.expect("HOME is set").join("flotilla/redis8/bin/redis-server");
        Release { program, version: "8.".to_owned(), install: ".ci/setup-redis8" }
    }
}

/// A real Redis.
pub struct Redis {
    child: Child,
    /// Where it listens.
    pub port: u16,
}

impl Redis {
    /// Starts one with its files in a directory.
    pub fn start(release: &Release, dir: &Path, settings: &[&str]) -> Redis {
        std::fs::create_dir_all(dir).expect("a directory");
        let ports = free_ports(2);
        let child = Command::new(&release.program)
            .args(["--port", &ports.to_string(), "--bind", "127.0.0.1", "--save", ""])
            .args(["--cluster-port", &(ports + 1).to_string()])
            .args(settings)
            .current_dir(dir)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap_or_else(|error| {
                let program = release.program.display();
                panic!("cannot start {program} ({error}): run `{}`", release.install)
            });
        let mut redis = Redis { child, port: ports };
        eventually("redis-server listens", || {
            if let Some(status) = redis.child.try_wait().expect("a child can be waited for") {
                panic!("redis-server ended, {status}");
            }
            std::net::TcpStream::connect(("127.0.0.1", ports)).map_err(|error| error.to_string())
        });
        let info = Connection::open(ports, 2).ask(&["INFO", "server"]).shown();
        let wanted = format!("redis_version:{}", release.version);
        assert!(info.contains(&wanted), "the oracle must have {wanted}, not {info}");
        redis
    }

    /// Starts one in cluster mode that has all slots; it is ready some two seconds later.
    pub fn start_cluster(release: &Release, dir: &Path) -> Redis {
        let redis = Redis::start(release, dir, &["--cluster-enabled", "yes"]);
        let added =
            Connection::open(redis.port, 2).ask(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]);
        assert_eq!(added, Reply::Line(b"+OK".to_vec()));
        redis
    }

    /// Waits until a cluster of one takes commands.
    pub fn ready(&self) {
        eventually("Redis Cluster is ready", || {
            let info = Connection::open(self.port, 2).ask(&["CLUSTER", "INFO"]).shown();
            if info.contains("cluster_state:ok") { Ok(()) } else { Err(info) }
        });
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        // It may have ended by itself; then there is nothing to end.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A real Flotilla: one process, one group, so that all keys lie together on its plain port.
pub struct Flotilla {
    process: Process,
    /// Its plain port; the cluster port is the next one.
    pub port: u16,
}

impl Flotilla {
    /// Starts one with its files in a directory, and waits until it takes writes.
    pub fn start(dir: &Path) -> Flotilla {
        let port = free_ports(3);
        let data = dir.join("data").display().to_string();
        let number = port.to_string();
        let standalone = ["node", "--standalone", "--dir", &data, "--port", &number];
        let args = [&standalone[..], &["--partitions", "1"]].concat();
        let mut flotilla = Flotilla { process: Process::start(&args, &dir.join("log")), port };
        eventually("a node takes writes", || {
            if let Some(status) = flotilla.process.ended() {
                panic!("the node ended, {status}: {}", flotilla.process.output());
            }
            let listens = std::net::TcpStream::connect(("127.0.0.1", port));
            listens.map_err(|error| error.to_string())?;
            let mut connection = Connection::open(port, 2);
            let reply = connection.ask(&["DEL", "ready"]);
            if reply == Reply::Line(b":0".to_vec()) { Ok(()) } else { Err(reply.shown()) }
        });
        flotilla
    }
}
