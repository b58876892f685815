//! Measurements that heartbeats carry for the dashboard: the load of nodes, the traffic of links,
//! and the versions of processes. PD bases no decision on them.

use crate::ids::Role;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The version of this release.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// A node's load during the last second or so.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeUsage {
    /// Commands that it answered for its own clients.
    pub commands_per_second: f64,
    /// The latency of its read commands; `None` if there were none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reads: Option<Latency>,
    /// The latency of its write commands; `None` if there were none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub writes: Option<Latency>,
    /// The file system of its data directory; `None` if that cannot be queried.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk: Option<DiskUsage>,
    /// Writes that lost a conflict in the groups that it led, by kind, since the process started.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub conflicts: BTreeMap<String, u64>,
    /// How far its slowest replica trails its group; 0 up to about a second. Filled in by PD.
    pub replica_lag_seconds: f64,
}

/// Percentiles of the time from reading a command to having its reply.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Latency {
    /// The median.
    pub p50_seconds: f64,
    /// The 99th percentile.
    pub p99_seconds: f64,
}

/// The space of a file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskUsage {
    /// The space that the node may still use.
    pub free_bytes: u64,
    /// The size of the file system.
    pub total_bytes: u64,
}

/// What one group delivered to one peer during the last second or so.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LinkTraffic {
    /// Effects that the peer acknowledged. A command has one for each key that it changes.
    pub writes_per_second: f64,
    /// Their size before compression, plus the bytes of a full sync.
    pub bytes_per_second: f64,
    /// Where their time went; `None` if nothing was delivered.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stages: Option<LagStages>,
}

/// The mean delay of the oldest write of each delivered batch, in three consecutive parts.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize)]
pub struct LagStages {
    /// The number of batches that the means are taken over.
    pub batches: u64,
    /// From evaluation to sending: the local commit, and any wait in the backlog.
    pub local_seconds: f64,
    /// From sending to arrival.
    pub network_seconds: f64,
    /// From arrival to the commit in the peer.
    pub remote_seconds: f64,
}

/// The version that a process runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberVersion {
    /// Node, syncer or PD.
    pub role: Role,
    /// The member's name.
    pub name: String,
    /// Its [`VERSION`].
    pub version: String,
}

/// The released predecessor of [`Call`](super::Call).
#[doc(hidden)]
#[derive(Debug, Serialize)]
pub struct Versioned<'a, C> {
    release: &'static str,
    #[serde(flatten)]
    call: &'a C,
}

impl<'a, C> Versioned<'a, C> {
    /// Adds the version of this release.
    pub fn current(call: &'a C) -> Versioned<'a, C> {
        Versioned { release: VERSION, call }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::{NodeReport, PdCall, PdRequest};

    #[test]
    fn a_call_with_a_version_and_a_load_is_read_as_the_same_call() {
        let usage = NodeUsage {
            commands_per_second: 7.0,
            writes: Some(Latency { p50_seconds: 0.002, p99_seconds: 0.01 }),
            conflicts: [("register".to_owned(), 3)].into(),
            ..NodeUsage::default()
        };
        let report = Some(NodeReport { usage: Some(usage.into()), ..NodeReport::default() });
        let heartbeat = PdRequest::NodeHeartbeat { name: "n1".into(), replicas: vec![], report };
        for request in [PdRequest::Status, heartbeat] {
            let text = serde_json::to_string(&crate::api::Call::new(&request)).unwrap();
            assert!(text.starts_with(&format!(r#"{{"release":"{VERSION}","#)), "{text}");
            assert_eq!(serde_json::from_str::<PdCall>(&text).unwrap().request, request);
        }
    }
}
