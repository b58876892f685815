//! A Flotilla node, with its placement driver (PD), as a Rust library: a replicated key-value store
//! inside your own program.
//!
//! ```no_run
//! use flotilla_embedded::{Config, RaftNode, Write};
//! use std::time::Duration;
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let node = RaftNode::start(Config::new("data")).await?;
//! node.wait_ready(Duration::from_secs(30)).await?;
//! node.write(Write::set("greeting", "hello")).await?;
//! assert_eq!(node.read("greeting").await?.unwrap(), "hello");
//! node.shutdown().await?;
//! # Ok(())
//! # }
//! ```
//!
//! That node is standalone. [`RaftConfig`] makes it a member of a cluster, and the example
//! `kv_service` builds a three-node service. `docs/reference/library.md` is the manual.
//!
//! The library installs no signal handler, allocator, logger, panic hook or metrics recorder, and
//! never exits the process. A program can run several nodes, from a Tokio runtime of either
//! flavour; each node has threads of its own.
//!
//! RocksDB's flush and compaction threads are shared by the whole process, and stay until it exits.
//! The compaction threads run at a lower priority. Metrics do not tell the nodes of one process
//! apart.

#![warn(missing_docs)]

mod node;

mod supervisor;

mod placement;

mod certificates;

mod config;

mod error;

#[cfg(test)]
mod tests;

pub use bytes::Bytes;
pub use certificates::issue_certificates;
pub use config::{Config, Listen, PdConfig, RaftConfig};
pub use error::{StartError, StopError};
pub use flotilla_net::http::install_metrics;
pub use flotilla_node::config::{
    ApiConfig, ClientTlsFiles, ClusterPortKeys, ConfigError, Limits, Storage,
};
pub use flotilla_node::kv::{
    Compare, Condition, Error, Kv, Member, MemberChange, MemberState, Page, Reason, Scan, Txn,
    TxnResult, Write,
};
pub use flotilla_pd::config::{EtcdAccess, EtcdConfig, ScheduleConfig, StoreConfig};
pub use flotilla_topology::api::NodeAddresses;
pub use node::RaftNode;
pub use placement::recover_pd;
