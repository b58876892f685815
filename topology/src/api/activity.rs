//! What a node is busy with, and what its requests wait for. PD bases no decision on it.

use crate::ids::GroupId;
use serde::{Deserialize, Serialize};

/// What a request has waited for. Time in which several hold counts for the first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
#[doc(hidden)]
pub enum Cause {
    /// A script kept its group busy.
    Script,
    /// The storage engine delayed writes.
    Throttling,
    /// Tasks waited for a thread, or its group evaluated other work.
    Cpu,
    /// The leader synced its Raft log.
    LogSync,
    /// The other replicas or the network delayed a commit.
    Commit,
    /// Another region had to confirm or execute it.
    Region,
    /// None of these.
    #[serde(other)]
    Other,
}

#[doc(hidden)]
impl Cause {
    /// Completes "waiting for".
    pub fn words(self) -> &'static str {
        match self {
            Cause::Script => "a script",
            Cause::Throttling => "throttling",
            Cause::Cpu => "CPU",
            Cause::LogSync => "log sync",
            Cause::Commit => "replicas",
            Cause::Region => "another region",
            Cause::Other => "something else",
        }
    }
}

/// A part of a request's time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub struct Waited {
    pub cause: Cause,
    /// The node that has measured it.
    pub node: String,
    pub micros: u64,
}

/// A node's figures of the last second or so.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
#[doc(hidden)]
pub struct Vitals {
    /// 100 is one core.
    pub cpu_percent: u64,
    /// The longest that a probe has waited for a command thread.
    pub cpu_wait_micros: u64,
    /// Resident memory.
    pub memory_bytes: u64,
    /// The slowest sync of the Raft log.
    pub log_sync_micros: u64,
    pub throttled: bool,
    /// Error replies.
    pub errors_per_second: u64,
    pub connections: u64,
    /// Set while its clients' commands are slow.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slow: Option<Slowness>,
}

/// A high latency, and its largest part.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub struct Slowness {
    /// Of reads or writes, whichever are slower.
    pub p99_micros: u64,
    pub cause: Cause,
    /// The node at which the requests wait for it.
    pub node: String,
}

/// An operator's request for a [`NodeActivity`], in JSON.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub struct ActivityRequest {
    /// The seconds over which rates are measured.
    pub window_seconds: u64,
}

#[doc(hidden)]
impl ActivityRequest {
    /// The longest window.
    pub const WINDOW_SECONDS_MAX: u64 = 60;
    /// The most rows of each list in the answer.
    pub const ROWS_MAX: usize = 100;
}

/// What one node reports for `flotilla top`. It names keys and clients.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
#[doc(hidden)]
pub struct NodeActivity {
    pub vitals: Vitals,
    /// The estimated rate of all commands.
    pub per_second: f64,
    pub keys: Vec<Hot>,
    pub clients: Vec<Hot>,
    pub users: Vec<Hot>,
    pub commands: Vec<Hot>,
    /// The slowest of the last minutes.
    pub slowest: Vec<SlowRequest>,
    /// The writes and scripts that have been running for a second or more.
    pub running: Vec<SlowRequest>,
}

/// A key, a client, a user or a command, with its estimated rate.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
#[doc(hidden)]
pub struct Hot {
    /// Printable text. A client is a host, followed by the name that it has set.
    pub name: String,
    /// The namespace of a key.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub namespace: String,
    pub per_second: f64,
    /// The address of the busiest connection among its callers.
    pub busiest: String,
}

/// A request that took long, or still does.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[doc(hidden)]
pub struct SlowRequest {
    /// When it began, in milliseconds since 1970.
    pub at_ms: u64,
    pub micros: u64,
    /// The node that its client is connected to.
    pub node: String,
    pub namespace: String,
    /// The command's name, followed by the digest of a script or the name of a function.
    pub command: String,
    /// Its first key, as printable text.
    pub key: Option<String>,
    pub user: String,
    /// The address of its connection, followed by the name that the client has set.
    pub client: String,
    /// The largest part first.
    pub waits: Vec<Waited>,
}

/// A time in which requests could have waited for something.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub struct WaitSpan {
    pub cause: Cause,
    /// In microseconds since 1970.
    pub from: u64,
    pub to: u64,
}

/// A node's request for the recent [`WaitSpan`]s at the leader of a group, in JSON.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub struct WaitsRequest {
    pub group: GroupId,
    /// The leader is to measure its waits for CPU closely during the next seconds.
    pub alerts: bool,
}

/// What a node or a PD adds to `flotilla report`. It holds no password.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[doc(hidden)]
pub struct ProcessReport {
    /// The values with which it has started, as `flotilla config check` prints them.
    pub settings: String,
    /// In Prometheus' text format.
    pub metrics: String,
}
