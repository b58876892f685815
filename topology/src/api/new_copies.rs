//! The requests that give an existing copy of a namespace the settings of its peers.

use crate::ids::{Epoch, GroupId, NamespaceId};
use crate::policy::NamespaceOptions;
use serde::{Deserialize, Serialize};

/// A change of the copy that a cluster has. Needs format level 6.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "step", rename_all = "snake_case")]
pub enum CopyStep {
    /// Takes those of these options that can change.
    Adopt { options: NamespaceOptions },
    /// Lets the copy answer `-LOADING`, like one that was created with `--from-peers`.
    Close,
    /// Undoes that, unless the copy with this id has been replaced.
    Open { namespace: NamespaceId },
    /// Replaces a closed copy with an empty one. The caller has found it [unused](CopyUse) under
    /// the map of `epoch`, and PD refuses if that map has changed.
    Replace { partitions: u32, options: NamespaceOptions, epoch: Epoch },
}

/// Asks a replica whether its group has stored anything, once its node has the map of `epoch`.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyUseRequest {
    pub group: GroupId,
    pub epoch: Epoch,
}

/// The answer to a [`CopyUseRequest`].
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CopyUse {
    /// The node does not have that map yet.
    OlderMap,
    /// The replica obeys that map, but does not lead.
    NotLeader,
    /// The group has no key, tombstone or definition, and no earlier write can still add one.
    Unused,
    /// The same, except for `notify-keyspace-events`, and definitions that came from a peer or
    /// from the first group.
    Configured,
    /// It has a key, a tombstone or a definition of its own.
    Used,
}
