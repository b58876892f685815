//! The setup of a benchmark: its settings, the servers under test, and their directories.

use super::kind::Kind;
use super::load::Target;
use anyhow::{Context, Result};
use std::path::PathBuf;
use std::time::Duration;

/// The default value size in bytes.
pub const VALUE_BYTES: usize = 128;

/// Groups of the server `standalone`.
pub const STANDALONE_GROUPS: u32 = 4;

/// How long a server may take to start or to answer a question.
pub(super) const SERVER_TIMEOUT: Duration = Duration::from_secs(10);

/// A Flotilla node to be measured.
#[derive(Debug, Clone)]
pub struct Node {
    /// Its name, as shown.
    pub name: String,
    /// Process ID.
    pub pid: u32,
    /// `host:port` of the plain port.
    pub resp: String,
    /// `host:port` of the cluster port; without it only the plain ports are measured.
    pub cluster_resp: Option<String>,
}

/// A Flotilla cluster to be measured.
#[derive(Debug, Clone, Default)]
pub struct Fleet {
    /// The cluster's storage nodes.
    pub nodes: Vec<Node>,
    /// Other processes whose CPU belongs to it: placement drivers, syncers.
    pub others: Vec<(String, u32)>,
}

/// How to measure.
#[derive(Debug, Clone)]
pub struct Config {
    /// Path or name of the redis-server executable.
    pub redis_server: PathBuf,
    /// Path or name of the etcd executable.
    pub etcd: PathBuf,
    /// Path of the kvrocks executable.
    pub kvrocks: Option<PathBuf>,
    /// Path of the flotilla executable, for the standalone node.
    pub flotilla: PathBuf,
    /// Where servers that are started here and the canary write: the disk that Flotilla writes to.
    pub dir: PathBuf,
    /// Rounds over all cases and servers.
    pub rounds: usize,
    /// How long one measurement takes.
    pub duration: Duration,
    /// Number of distinct keys.
    pub keys: u32,
    /// Bytes of a value.
    pub value_bytes: usize,
}

impl Config {
    /// Five rounds of two seconds, 100,000 keys, values of 128 bytes.
    pub fn new(dir: PathBuf) -> Config {
        Config {
            redis_server: "redis-server".into(),
            etcd: "etcd".into(),
            kvrocks: None,
            flotilla: "flotilla".into(),
            dir,
            rounds: 5,
            duration: Duration::from_secs(2),
            keys: 100_000,
            value_bytes: VALUE_BYTES,
        }
    }
}

/// A server under test.
pub(super) struct Server {
    pub(super) kind: Kind,
    pub(super) targets: Vec<Target>,
    pub(super) processes: Vec<(String, u32)>,
    /// How many keys it holds, and the bytes of their values.
    pub(super) loaded: Option<(u32, usize)>,
}

impl Server {
    pub(super) fn new(kind: Kind, targets: Vec<Target>, processes: Vec<(String, u32)>) -> Server {
        Server { kind, targets, processes, loaded: None }
    }
}

/// Makes a directory, or empties it: what an earlier run left would be loaded.
pub fn empty_dir(dir: PathBuf) -> Result<PathBuf> {
    if dir.exists() {
        std::fs::remove_dir_all(&dir).with_context(|| format!("cannot empty {}", dir.display()))?;
    }
    std::fs::create_dir_all(&dir)?;
    Ok(dir)
}
