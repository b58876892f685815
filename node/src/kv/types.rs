//! The requests and results of the typed key-value layer.

use bytes::Bytes;

/// One write of a batch or a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Write {
    /// Stores a string without an expiry, whatever the key held.
    Set {
        /// The key.
        key: Bytes,
        /// Its new value.
        value: Bytes,
    },
    /// Deletes a key of any type.
    Delete {
        /// The key.
        key: Bytes,
    },
}

impl Write {
    /// A write that stores `value` under `key`.
    pub fn set(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Write {
        Write::Set { key: copy(key), value: copy(value) }
    }

    /// A write that deletes `key`.
    pub fn delete(key: impl AsRef<[u8]>) -> Write {
        Write::Delete { key: copy(key) }
    }

    /// The key that it writes.
    pub fn key(&self) -> &Bytes {
        let (Write::Set { key, .. } | Write::Delete { key }) = self;
        key
    }
}

/// A test of one key. Values are compared byte by byte, so `"9"` is greater than `"10"`. A missing
/// key passes only `NotExists` and `NotEqual`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Compare {
    /// The key exists, with any type.
    Exists,
    /// The key does not exist.
    NotExists,
    /// The value equals this one.
    Equal(Bytes),
    /// The value differs from this one, or the key does not exist.
    NotEqual(Bytes),
    /// The value sorts after this one.
    Greater(Bytes),
    /// The value sorts before this one.
    Less(Bytes),
    /// The value equals this one or sorts after it.
    GreaterEqual(Bytes),
    /// The value equals this one or sorts before it.
    LessEqual(Bytes),
}

/// One condition of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Condition {
    /// The key to test.
    pub key: Bytes,
    /// The test.
    pub compare: Compare,
}

impl Condition {
    /// The condition that `key` passes `compare`.
    pub fn new(key: impl AsRef<[u8]>, compare: Compare) -> Condition {
        Condition { key: copy(key), compare }
    }
}

/// A conditional transaction. Its conditions and the chosen branch are one atomic step.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Txn {
    /// All must hold for `if_then`. An empty list holds.
    pub conditions: Vec<Condition>,
    /// The writes if all conditions hold, in order.
    pub if_then: Vec<Write>,
    /// The writes otherwise, in order.
    pub else_then: Vec<Write>,
    /// Whether to fill [`TxnResult::previous`].
    pub return_previous: bool,
}

/// The result of a transaction that was applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TxnResult {
    /// True if `if_then` ran, and false if `else_then` did.
    pub branch: bool,
    /// With `return_previous`, the string that each write of that branch replaced. `None` stands
    /// for a missing key and for one of another type.
    pub previous: Vec<Option<Bytes>>,
}

/// A request for one page of the strings whose keys start with a prefix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Scan {
    /// The prefix; empty for all keys.
    pub prefix: Bytes,
    /// The page starts after this key: the previous page's [`Page::next`].
    pub after: Option<Bytes>,
    /// The most items of the page, from 1 to [`Scan::LIMIT_MAX`].
    pub limit: usize,
}

impl Scan {
    /// The default of `limit`.
    pub const LIMIT: usize = 1000;
    /// The largest `limit`.
    pub const LIMIT_MAX: usize = 10_000;

    /// The first page of a prefix.
    pub fn prefix(prefix: impl AsRef<[u8]>) -> Scan {
        Scan { prefix: copy(prefix), after: None, limit: Scan::LIMIT }
    }
}

/// One page of a scan.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Page {
    /// Keys and values in key order. Keys of other types are left out, and large values end a page
    /// early, so a page that is not the last may be short or empty.
    pub items: Vec<(Bytes, Bytes)>,
    /// The next page's [`Scan::after`]; `None` on the last page.
    pub next: Option<Bytes>,
}

/// A storage node of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Member {
    /// Its name, which is its id.
    pub name: String,
    /// Its datacenter.
    pub datacenter: String,
    /// Its RPC address, which carries Raft; empty on a standalone node.
    pub endpoint: String,
    /// Its address for Redis clients.
    pub resp: String,
    /// Whether PD gets its heartbeats.
    pub alive: bool,
    /// Whether it takes replicas.
    pub state: MemberState,
    /// The groups of which it has a replica.
    pub replicas: usize,
    /// The groups that it leads.
    pub leaders: usize,
}

/// Where a node is between joining and leaving.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum MemberState {
    /// The node may hold replicas.
    Active,
    /// The node's replicas are moving to other nodes.
    Draining,
    /// The node holds no replica and gets none. It forwards commands while it runs.
    Drained,
    /// The node is no longer in the cluster map.
    Removed,
}

impl MemberState {
    /// The state as a lower-case word.
    pub fn as_str(self) -> &'static str {
        match self {
            MemberState::Active => "active",
            MemberState::Draining => "draining",
            MemberState::Drained => "drained",
            MemberState::Removed => "removed",
        }
    }
}

/// How far a join or a leave has got.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberChange {
    /// False if replicas were still moving when the wait ended. PD continues, and repeating the
    /// call waits again.
    pub done: bool,
    /// The node's state now.
    pub state: MemberState,
    /// The groups of which it has a replica now.
    pub replicas: usize,
    /// A sentence for the operator, with the next step if there is one.
    pub message: String,
}

pub(super) fn copy(bytes: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(bytes.as_ref())
}
