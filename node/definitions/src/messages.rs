//! The JSON requests about definitions that PDs and nodes serve, and their answers.

use crate::ledger::{Change, Ledger};
use bytes::Bytes;
use flotilla_topology::ids::{ClusterId, GroupId, NamespaceId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The definitions that a command has changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subject {
    /// Their set.
    pub scope: Scope,
    /// Their names; empty for the whole set.
    pub names: Vec<String>,
}

/// The kinds of definitions that a namespace has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// Function libraries.
    Library,
    /// Secondary indexes.
    Index,
}

/// A set of definitions with one ledger.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Scope {
    /// The users of the cluster.
    Users,
    /// One kind in the namespace with this name.
    Namespace(String, Kind),
}

/// A library's code, an encoded index definition, or a user's rules, with one character for each
/// byte. Rules contain password hashes, so the `Debug` form hides it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Body(String);

impl Body {
    /// The body with these bytes.
    pub fn new(bytes: &[u8]) -> Body {
        Body(bytes.iter().copied().map(char::from).collect())
    }

    /// Its bytes.
    pub fn bytes(&self) -> Bytes {
        self.0.chars().map(|character| character as u8).collect()
    }
}

impl fmt::Debug for Body {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Body")
    }
}

/// The names and fingerprints of the definitions whose bodies are wanted. The answer is [`Bodies`].
pub type Wanted = Vec<(String, u64)>;

/// The bodies in the order of the request; `None` if one of the definitions has changed.
pub type Bodies = Option<Vec<Body>>;

/// One scope of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listed {
    /// The set.
    pub scope: Scope,
    /// Its versions; `None` if they cannot be read now.
    pub ledger: Option<Ledger>,
    /// Since when the cluster has replicated it with the other one; `None` if it does not.
    pub since_ms: Option<u64>,
    /// With the users: the caller is fenced, so the other scopes are left out.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub fenced: bool,
    /// With the libraries: see [`GroupLedgers::events`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub events: Option<String>,
}

/// A request to a cluster's leading PD.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PdQuery {
    /// From a peer's PD. Answered by a list of [`Listed`], or by no bytes if that is unchanged.
    List {
        /// The fingerprint of the last answer.
        known: Option<u64>,
        /// The caller's RPC address, for a PD whose topology file lacks it.
        address: String,
    },
    /// From a peer's PD.
    Fetch(Scope, Wanted),
    /// From a node. Answered by the names of the namespaces whose definitions wait for a standby.
    Awaited,
    /// From the leader of a home's first group: has a standby store these versions and the users,
    /// or only the subject. Answered by a [`Receipt`](crate::receipt::Receipt).
    Confirm(Box<GroupLedgers>, Option<Subject>),
    /// The same, as the home's PD passes it on to a standby's.
    Store(Vec<Listed>, Option<Subject>),
    /// From an operator: merges and compares now. Answered by a
    /// [`Comparison`](crate::report::Comparison) for each peer that is not fenced.
    Compare,
    /// From an operator: takes a peer's side in conflicts. Answered by the list of those
    /// [`Difference`](crate::report::Difference)s.
    Copy {
        /// The peer.
        from: ClusterId,
        /// Only definitions with these names; all if it is empty.
        names: Vec<String>,
        /// Only list them.
        dry_run: bool,
    },
}

/// A request to a node, from PD unless it says otherwise.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeQuery {
    /// Answered by the [`GroupLedgers`] of those of the groups that the node can read.
    List(Vec<GroupId>),
    /// Reads bodies from the node's replica.
    Fetch(GroupId, Kind, Wanted),
    /// Changes a namespace, with a body for each change that needs one. Without changes, it copies
    /// the first group's definitions to the others. Answered by [`Applied`].
    Apply(NamespaceId, Kind, Vec<Change>, Vec<Body>),
    /// From a node, to the leader of a home's first group. Answered by a
    /// [`Receipt`](crate::receipt::Receipt).
    Confirm(GroupId, Subject),
    /// Sets `notify-keyspace-events` in all groups of a new copy. Needs format level 5. Answered by
    /// `null`.
    SetEvents(NamespaceId, String),
}

/// The ledgers of a namespace's first group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupLedgers {
    /// The group.
    pub group: GroupId,
    /// Of its function libraries.
    pub libraries: Ledger,
    /// Of its indexes.
    pub indexes: Ledger,
    /// Its `notify-keyspace-events`, which only a new copy takes. Release 0.3.0 sends none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub events: Option<String>,
}

/// The outcome of changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Applied {
    /// All are stored.
    Done,
    /// A definition has changed meanwhile: compare again.
    Outdated,
    /// The result would be invalid, for this reason.
    Refused(String),
    /// A member did not answer. The changes may have been stored.
    Unavailable(String),
}

/// Encodes a message.
pub fn encode(message: &impl Serialize) -> Bytes {
    serde_json::to_vec(message).expect("messages are always valid JSON").into()
}

/// Decodes a message. The error does not quote it, because it may have a password hash.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    serde_json::from_slice(bytes).map_err(|error| {
        format!("a message about definitions is malformed at byte {}", error.column())
    })
}
