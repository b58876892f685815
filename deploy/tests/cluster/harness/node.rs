//! Starts `flotilla node --standalone`.

use super::server::await_listening;
use super::{Process, Redis, Server, flotilla, free_ports, select};
use std::path::{Path, PathBuf};
use std::process::Output;
use tempfile::TempDir;

/// A standalone node, which ends with the test.
pub struct Node {
    pub process: Process,
    /// Its plain port. The cluster port and the HTTP port follow.
    pub port: u16,
    pub address: String,
    pub url: String,
    /// For the test's files. By default it also has the node's folder `data`, and its log.
    pub dir: TempDir,
}

impl Node {
    /// Starts an empty node with the default flags, and waits until it serves.
    pub fn ready() -> Node {
        Node::with(&[]).ready()
    }

    /// The same with one group, so that a command may combine any keys.
    pub fn with_one_group() -> Node {
        Node::with(&["--partitions", "1"]).ready()
    }

    /// Prepares a node with these further flags.
    pub fn with<'a>(flags: &'a [&'a str]) -> NodeBuilder<'a> {
        NodeBuilder { flags, ..NodeBuilder::default() }
    }

    /// A client of a namespace, once that serves.
    pub fn database(&self, name: &str) -> Redis {
        select(self.redis(), name)
    }

    /// Runs a tool on this node, with JSON output.
    pub fn tool(&self, words: &[&str]) -> Output {
        flotilla(&[words, &["--node", &self.address, "--json"]].concat())
    }
}

impl Server for Node {
    fn address(&self) -> &str {
        &self.address
    }
}

/// How a [`Node`] differs from the default one.
#[derive(Default)]
#[must_use]
pub struct NodeBuilder<'a> {
    flags: &'a [&'a str],
    wrapper: &'a [&'a str],
    host: Option<&'a str>,
    port: Option<u16>,
    data: Option<PathBuf>,
    log: Option<PathBuf>,
}

impl<'a> NodeBuilder<'a> {
    /// Runs it through a command such as `nohup`: see [`Process::start_under`].
    pub fn under(self, wrapper: &'a [&'a str]) -> Self {
        Self { wrapper, ..self }
    }

    /// Binds it to another loopback address.
    pub fn host(self, host: &'a str) -> Self {
        Self { host: Some(host), ..self }
    }

    /// Gives it the three ports from `port` on.
    pub fn port(self, port: u16) -> Self {
        Self { port: Some(port), ..self }
    }

    /// Gives it a data directory that outlives it.
    pub fn data(self, dir: impl AsRef<Path>) -> Self {
        Self { data: Some(dir.as_ref().to_owned()), ..self }
    }

    /// Appends its output to this file.
    pub fn log(self, file: PathBuf) -> Self {
        Self { log: Some(file), ..self }
    }

    /// Starts it, and does not wait.
    pub fn spawn(self) -> Node {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let data = self.data.unwrap_or_else(|| dir.path().join("data")).display().to_string();
        let log = self.log.unwrap_or_else(|| dir.path().join("log"));
        let port = self.port.unwrap_or_else(|| free_ports(3));
        let number = port.to_string();
        let mut args = vec!["node", "--standalone", "--dir", &data, "--port", &number];
        if let Some(host) = self.host {
            args.extend(["--bind", host]);
        }
        args.extend(self.flags);
        let process = Process::start_under(self.wrapper, &args, &log);
        let address = format!("{}:{port}", self.host.unwrap_or("127.0.0.1"));
        Node { process, port, url: format!("redis://{address}"), address, dir }
    }

    /// Starts it, and waits until it accepts connections. That needs no password or certificate.
    pub fn listening(self) -> Node {
        let mut node = self.spawn();
        await_listening(&mut node.process, &node.address);
        node
    }

    /// Starts it, and waits until every group of database 0 serves.
    pub fn ready(self) -> Node {
        let node = self.listening();
        node.database("0");
        node
    }
}
