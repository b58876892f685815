//! Accounts for the disk space that nodes have left for new replicas.
//!
//! A node gets no replicas, not even empty ones, while it is below its reserve, has stopped
//! replicas, or has a directory that may be an older copy. New groups are placed by count, and on a
//! node with no space to spare only if their replica count or the spread rule needs it.
//!
//! The replacement or drain of a dead node waits only if the group's smallest live replica does not
//! fit either, without the headroom. PD does not check a wiped or damaged replica that is rebuilt
//! on its own node.

use crate::units::format_size;
use std::collections::{BTreeMap, BTreeSet};

/// Why a node's disk cannot take a replica.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NoRoom {
    /// The replica would fill the disk.
    #[error(
        "a replica needs {} on node `{node}`, whose disk has {} to spare: add disk space or a node",
        format_size(*needed),
        format_size(*spare)
    )]
    Full {
        /// The node.
        node: String,
        /// The replica's bytes, with headroom.
        needed: u64,
        /// The bytes that are left after the replicas that are on their way.
        spare: u64,
    },
    /// The node has only just started.
    #[error("node `{0}` has not reported its free disk space yet: wait a moment")]
    Unreported(String),
    /// The disk is nearly full already, so not even an empty replica fits.
    #[error(
        "a replica needs {} on node `{node}`, whose disk is nearly full and has nothing to spare: \
         add disk space or a node",
        format_size(*needed)
    )]
    NearlyFull {
        /// The node.
        node: String,
        /// The replica's bytes, with headroom.
        needed: u64,
    },
}

/// The spare bytes of nodes. A node that is not listed takes any replica.
#[derive(Debug, Clone, Default)]
pub struct Disks {
    spare: BTreeMap<String, Option<u64>>,
    nearly_full: BTreeSet<String>,
}

impl Disks {
    /// Lists a node. `None` means that its report is still expected.
    pub fn insert(&mut self, node: &str, spare_bytes: Option<u64>) {
        self.spare.insert(node.to_owned(), spare_bytes);
    }

    /// Lists a node that takes no replica, however small.
    pub fn insert_nearly_full(&mut self, node: &str) {
        self.nearly_full.insert(node.to_owned());
    }

    pub(super) fn is_nearly_full(&self, node: &str) -> bool {
        self.nearly_full.contains(node)
    }

    /// Sets space aside for a replica that is on its way to a node.
    pub fn reserve(&mut self, node: &str, bytes: u64) {
        if let Some(Some(spare)) = self.spare.get_mut(node) {
            *spare = spare.saturating_sub(with_headroom(bytes));
        }
    }

    /// The space that [`Disks::check`] asks for.
    pub fn needed_for(bytes: u64) -> u64 {
        with_headroom(bytes)
    }

    /// The size for which [`Disks::check`] asks for no more than `bytes`.
    pub fn without_headroom(bytes: u64) -> u64 {
        bytes / 5 * 4
    }

    /// Refuses a replica that does not fit on a node.
    pub fn check(&self, node: &str, bytes: u64) -> Result<(), NoRoom> {
        let needed = with_headroom(bytes);
        if self.is_nearly_full(node) {
            return Err(NoRoom::NearlyFull { node: node.to_owned(), needed });
        }
        match self.spare.get(node) {
            Some(&Some(spare)) if spare < needed => {
                Err(NoRoom::Full { node: node.to_owned(), needed, spare })
            }
            Some(None) if needed > 0 => Err(NoRoom::Unreported(node.to_owned())),
            _ => Ok(()),
        }
    }
}

/// Sizes are estimates, and a group grows while it is copied.
fn with_headroom(bytes: u64) -> u64 {
    bytes.saturating_add(bytes / 4)
}
