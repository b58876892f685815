//! Format levels, namespace options, and the policy that a group derives from them.

use crate::api::{ClusterMap, Standing};
use crate::ids::NamespaceId;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The set of stored and transmitted formats that a release can read. A cluster uses a format only
/// once all its members have reached that format's level.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct FormatLevel(pub u8);

impl FormatLevel {
    /// Release 0.1.0, which does not report a level.
    pub const ONE: FormatLevel = FormatLevel(1);
    /// Adds namespace options, scripts, pub/sub, streams, hash field expiry and users.
    pub const TWO: FormatLevel = FormatLevel(2);
    /// The level of this release.
    pub const CURRENT: FormatLevel = FormatLevel::TWO;

    /// Whether this is the level that an absent JSON field stands for.
    pub fn is_default(&self) -> bool {
        *self == FormatLevel::ONE
    }
}

impl Default for FormatLevel {
    fn default() -> FormatLevel {
        FormatLevel::ONE
    }
}

impl fmt::Display for FormatLevel {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(out)
    }
}

/// Where the messages published in a namespace are delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PublishScope {
    /// To the subscribers of this cluster.
    #[default]
    Local,
    /// Also to the subscribers of linked clusters, at most once.
    Mesh,
}

/// The settings of a namespace that need format level 2.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct NamespaceOptions {
    /// The namespace has one group in every cluster, so any of its keys may be used together.
    pub colocated: bool,
    /// Where published messages are delivered.
    pub publish: PublishScope,
}

impl NamespaceOptions {
    /// The options of a colocated namespace.
    pub const COLOCATED: NamespaceOptions =
        NamespaceOptions { colocated: true, publish: PublishScope::Local };

    /// Whether no option is set.
    pub fn is_default(&self) -> bool {
        *self == NamespaceOptions::default()
    }
}

/// How much room a node's disk has for client writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskRoom {
    /// Enough for any write.
    Enough,
    /// Only for writes that free space: a log entry is small compared with what it deletes.
    ForDeletes,
    /// None.
    None,
}

/// What the commands of one namespace may do. It follows the cluster map and the node's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Policy {
    /// The level that all members of this cluster have reached.
    pub level: FormatLevel,
    /// The level that every reader of the namespace's writes has reached: this cluster and, if the
    /// namespace is synced, its peers.
    pub shipped_level: FormatLevel,
    /// The namespace's options.
    pub options: NamespaceOptions,
    /// The longest key, in bytes.
    pub key_bytes_max: usize,
    /// The longest argument, in bytes.
    pub value_bytes_max: usize,
    /// The room on this node's disk.
    pub disk: DiskRoom,
}

impl Policy {
    /// Allows everything that this release can do.
    pub const UNRESTRICTED: Policy = Policy {
        level: FormatLevel::CURRENT,
        shipped_level: FormatLevel::CURRENT,
        options: NamespaceOptions { colocated: false, publish: PublishScope::Local },
        key_bytes_max: usize::MAX,
        value_bytes_max: usize::MAX,
        disk: DiskRoom::Enough,
    };
}

impl ClusterMap {
    /// The part of a namespace's policy that the map decides. A node adds its own limits.
    pub fn policy(&self, namespace: NamespaceId) -> Policy {
        let info = self.namespaces.iter().find(|info| info.id == namespace);
        let synced = info.is_some_and(|info| info.spec.synced);
        let readers = self.peers.iter().filter(|peer| synced && peer.standing != Standing::Fenced);
        let levels = readers.filter_map(|peer| self.peer_levels.get(&peer.id).copied());
        Policy {
            level: self.level,
            shipped_level: levels.fold(self.level, FormatLevel::min),
            options: info.map(|info| info.options).unwrap_or_default(),
            ..Policy::UNRESTRICTED
        }
    }
}
