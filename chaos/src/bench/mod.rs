//! Benchmarks Flotilla against redis-server, etcd and others on one machine.
//!
//! Rules that make the numbers comparable:
//! * Interleaving: every round measures each case on each server in turn, so a slow minute on the
//!   machine affects all servers. Ratios are computed within a round, then the median is taken.
//! * An fsync canary (write and fdatasync of a small block) runs before each measurement and is
//!   reported with the results: a change in it means that the disk's speed changed.
//! * Closed loop: each connection has one batch in flight. The load generator shares the machine,
//!   so its resource usage is reported too. The open loop is described in `open`.
//! * Errors and read misses are counted. A case with any is flagged, never silently averaged, and
//!   cannot meet a performance target.
//!
//! | module | owns |
//! |---|---|
//! | `kind`, `peers`, `etcd`, `servers` | server names; servers started here; cluster endpoints |
//! | `case`, `steps`, `keys` | commands and their encoding; key distributions |
//! | `generator`, `worker`, `replies`, `open` | load: connections, replies, open-loop schedule |
//! | `mixed`, `timeline` | fixed-rate mixed load on given nodes; latency per interval |
//! | `usage`, `canary`, `idle` | process resource usage; disk baseline; memory per connection |
//! | `sample`, `table`, `open_table`, `report`, `gates` | aggregation, formatting, targets |
//! | [`sections`] | large data, links, stretched clusters and peers, each beside a control |
//!
//! The caller starts the Flotilla cluster and passes in its addresses and PIDs.

mod canary;
mod case;
mod etcd;
mod gates;
mod generator;
mod idle;
mod keys;
mod kind;
mod mixed;
mod open;
mod open_table;
mod peers;
mod replies;
mod report;
mod sample;
pub mod sections;
mod servers;
mod session;
mod steps;
mod subscriber;
mod table;
mod timeline;
mod usage;
mod worker;

#[cfg(test)]
mod tests;

pub use case::{Case, Command};
pub use gates::{Gate, GateResult};
pub use idle::{IDLE_MAX, IdleRow, check as check_idle};
pub use kind::Kind;
pub use mixed::{Held, MixedLoad};
pub use open_table::OpenRow;
pub use peers::empty_dir;
pub use report::Report;
pub use sample::Samples;
pub use session::{Session, Variation};
pub use table::{Row, Table};
pub use timeline::{Timeline, Times};

use generator::Target;
use std::path::PathBuf;
use std::time::Duration;

/// The default value size in bytes.
pub const VALUE_BYTES: usize = 128;

/// Groups of the server `standalone`.
pub const STANDALONE_GROUPS: u32 = 4;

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
struct Server {
    kind: Kind,
    targets: Vec<Target>,
    processes: Vec<(String, u32)>,
    /// How many keys it holds, and the bytes of their values.
    loaded: Option<(u32, usize)>,
}

impl Server {
    fn new(kind: Kind, targets: Vec<Target>, processes: Vec<(String, u32)>) -> Server {
        Server { kind, targets, processes, loaded: None }
    }
}
