//! Starts real Redis and Valkey servers.

use super::server::await_listening;
use super::{Process, Server, eventually, free_ports};
use std::net::TcpStream;
use std::path::Path;

/// A Redis, a Valkey or a Sentinel, which ends with the test.
pub struct RedisServer {
    pub process: Process,
    pub port: u16,
    pub address: String,
    pub url: String,
}

impl RedisServer {
    /// Starts one whose `dump.rdb` is in `dir`. It syncs replicas at once, with a large backlog.
    pub fn start(program: impl AsRef<Path>, dir: &Path, settings: &[&str]) -> RedisServer {
        RedisServer::start_at(free_ports(1), program, dir, settings)
    }

    /// The same on a port that an earlier server is about to leave.
    pub fn start_at(
        port: u16,
        program: impl AsRef<Path>,
        dir: &Path,
        settings: &[&str],
    ) -> RedisServer {
        eventually("the port is free", || {
            TcpStream::connect(("127.0.0.1", port)).err().ok_or_else(String::new)
        });
        let (number, folder) = (port.to_string(), dir.display().to_string());
        let mut args = vec!["--port", &number, "--bind", "127.0.0.1", "--dir", &folder];
        args.extend(["--save", "", "--repl-diskless-sync-delay", "0"]);
        args.extend(["--repl-backlog-size", "64mb"]);
        args.extend(settings);
        RedisServer::listening(
            Process::start_program(program.as_ref(), &args, &dir.join("redis.log")),
            port,
        )
    }

    /// Starts a replica of this server.
    pub fn replica(&self, dir: &Path) -> RedisServer {
        RedisServer::start(
            "redis-server",
            dir,
            &["--replicaof", "127.0.0.1", &self.port.to_string()],
        )
    }

    /// Starts a Sentinel that monitors nothing.
    pub fn sentinel(dir: &Path) -> RedisServer {
        let (port, file) = (free_ports(1), dir.join("sentinel.conf"));
        std::fs::write(&file, format!("port {port}\nbind 127.0.0.1\n")).unwrap();
        let (args, log) = ([file.to_str().unwrap(), "--sentinel"], dir.join("sentinel.log"));
        RedisServer::listening(Process::start_program(Path::new("redis-server"), &args, &log), port)
    }

    fn listening(mut process: Process, port: u16) -> RedisServer {
        let address = format!("127.0.0.1:{port}");
        await_listening(&mut process, &address);
        RedisServer { process, port, url: format!("redis://{address}"), address }
    }
}

impl Server for RedisServer {
    fn address(&self) -> &str {
        &self.address
    }
}
