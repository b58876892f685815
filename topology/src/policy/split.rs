//! The state of a split, which PD keeps in the options of the split's staging namespace.

use crate::ids::{Epoch, NamespaceId};
use serde::{Deserialize, Serialize};

/// Marks a staging namespace. Until the swap it holds the new groups of `target`, the *children*.
/// Afterwards it holds the old ones, the *parents*. Clients and tools never see its data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Split {
    /// The namespace that is split.
    pub target: NamespaceId,
    /// How far the split has come.
    pub phase: SplitPhase,
    /// Identifies the latest pause by the epoch of the first map that showed it; 0 before any.
    pub attempt: Epoch,
}

impl Split {
    /// A split that has just started.
    pub fn new(target: NamespaceId) -> Split {
        Split { target, phase: SplitPhase::Copying, attempt: Epoch(0) }
    }
}

/// The phases of a split. Only PD changes the phase.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SplitPhase {
    /// The command copies rows and follows the parents' logs.
    Copying,
    /// The command freezes the parents and copies the rest. Nodes retry what they refuse.
    Pausing,
    /// The two namespaces have exchanged their groups. This is final.
    Swapped,
}
