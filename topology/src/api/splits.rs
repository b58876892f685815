//! Splits of namespaces: the requests to PD, and what a cluster map means for each group.

use super::{ClusterMap, GroupInfo, NamespaceInfo};
use crate::ids::{ClusterId, Epoch, GroupId, NamespaceId};
use crate::policy::{Split, SplitPhase};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// A request about the split of a namespace. Each may be repeated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "step", rename_all = "snake_case")]
pub enum SplitRequest {
    /// Creates the staging namespace, unless this split has begun. Answered with a plan.
    Start {
        /// The new number of groups.
        partitions: u32,
        /// Accepts that commands have recently mixed slots.
        force: bool,
    },
    /// A dry run of `Start` that ignores the home and colocation. Answered with a plan.
    Check {
        /// The new number of groups.
        partitions: u32,
        /// Accepts that commands have recently mixed slots.
        force: bool,
    },
    /// Records where an unfinished split of all clusters returns the home. Answered with a plan.
    ReturnHome {
        /// The original home; `None` clears the record.
        to: Option<ClusterId>,
    },
    /// Shows that a command is copying. Answered with the map.
    Report {
        /// Identifies the split.
        staging: NamespaceId,
        /// How far the command has come.
        progress: SplitProgress,
    },
    /// Begins a pause, unless one is running. Answered with the map, or with a plan that lists
    /// what a synced namespace waits for.
    Pause {
        /// Identifies the split.
        staging: NamespaceId,
        /// Accepts that commands have recently mixed slots.
        force: bool,
    },
    /// Ends this pause without a swap, if it is still running. Answered with the map.
    Resume {
        /// Identifies the split.
        staging: NamespaceId,
        /// Identifies the pause.
        attempt: Epoch,
    },
    /// Swaps the groups, if this pause is still running. The caller has sealed every child.
    /// Answered with the map, which shows whether they were swapped.
    Swap {
        /// Identifies the split.
        staging: NamespaceId,
        /// Identifies the pause.
        attempt: Epoch,
    },
    /// Fails this split unless it is swapped, because `parent` no longer has the log that its
    /// children need. Answered with the map.
    Fail {
        /// Identifies the split.
        staging: NamespaceId,
        /// The group whose log has the gap.
        parent: GroupId,
    },
    /// Drops the children. Refused after the swap. Answered with a plan.
    Cancel,
}

/// How far the copy has come. It is an estimate, and decides nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SplitProgress {
    /// The share of the rows that is copied.
    pub percent: u8,
    /// The time until all rows are.
    pub eta_seconds: Option<u64>,
}

/// What a node reports about splits. PD acts only on what is listed, so a report that is old or
/// incomplete merely delays it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct SplitReport {
    /// The staging namespaces that the node's map shows as swapped.
    pub swapped: BTreeSet<NamespaceId>,
    /// Its replicas that have opened as children, however long ago.
    pub opened: BTreeSet<GroupId>,
    /// Its parents and children that have lost rows in a repair during the copy.
    pub repaired: BTreeSet<GroupId>,
    /// The swapped children that it leads, and that serve without the data of their parent.
    pub emptied: BTreeSet<GroupId>,
    /// The swapped children that it leads, and that must be copied from their parent again.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub unfilled: BTreeSet<GroupId>,
    /// The retired parents that it leads, and that no archive or export holds.
    pub released: BTreeSet<GroupId>,
    /// The staging namespace and the id of each archive or export that holds one of the others.
    pub holds: BTreeSet<(NamespaceId, String)>,
    /// Its `raft.rtt_ms` while its map shows a split, and otherwise 0.
    pub rtt_ms: u16,
}

impl SplitReport {
    /// Whether there is nothing to report.
    pub fn is_empty(&self) -> bool {
        *self == SplitReport::default()
    }
}

/// A group's part in a split.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum SplitRole {
    /// It serves, and nothing copies it. A child has this role after the swap.
    #[default]
    Serving,
    /// A parent that serves while it is copied.
    Copying,
    /// A parent during the pause of this attempt.
    Pausing(Epoch),
    /// A child before the swap.
    Staged,
    /// A parent after the swap. It never serves again.
    Retired,
}

/// A group's role according to one map.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SplitOrder {
    /// The epoch of the map.
    pub epoch: Epoch,
    /// The role.
    pub role: SplitRole,
}

impl SplitOrder {
    /// Whether the map proves that the pause `attempt` has ended without a swap.
    pub fn abandons(self, attempt: Epoch) -> bool {
        match self.role {
            SplitRole::Serving | SplitRole::Copying => self.epoch > attempt,
            SplitRole::Pausing(current) => current > attempt,
            SplitRole::Staged | SplitRole::Retired => false,
        }
    }
}

impl NamespaceInfo {
    /// Whether it only holds the groups of another namespace's split.
    pub fn is_staging(&self) -> bool {
        self.options.split.is_some()
    }
}

impl ClusterMap {
    /// The namespaces that clients and tools see: all but the staging ones.
    pub fn served_namespaces(&self) -> impl Iterator<Item = &NamespaceInfo> + Clone {
        self.namespaces.iter().filter(|info| !info.is_staging())
    }

    /// The staging namespace and the state of a namespace's split. There is at most one.
    pub fn split_of(&self, target: NamespaceId) -> Option<(&NamespaceInfo, Split)> {
        let mut splits = self.namespaces.iter().filter_map(|it| Some((it, it.options.split?)));
        splits.find(|(_, split)| split.target == target)
    }

    /// Whether a namespace of an earlier map has more partitions in this one.
    pub fn has_split_since(&self, earlier: &NamespaceInfo) -> bool {
        self.namespace(earlier.id).is_some_and(|now| now.spec.partitions > earlier.spec.partitions)
    }

    /// The namespace whose keys a group holds. For a group in staging, that is the split's target.
    pub fn owner_of(&self, group: &GroupInfo) -> Option<&NamespaceInfo> {
        let own = self.namespace(group.namespace)?;
        own.options.split.map_or(Some(own), |split| self.namespace(split.target))
    }

    /// The role of the groups that this map lists in a namespace.
    pub fn split_order(&self, namespace: NamespaceId) -> SplitOrder {
        let as_staging = self.namespace(namespace).and_then(|info| info.options.split);
        let role = match (as_staging, self.split_of(namespace)) {
            (Some(Split { phase: SplitPhase::Swapped, .. }), _) => SplitRole::Retired,
            (Some(_), _) => SplitRole::Staged,
            (None, Some((_, split))) => match split.phase {
                SplitPhase::Copying => SplitRole::Copying,
                SplitPhase::Pausing => SplitRole::Pausing(split.attempt),
                SplitPhase::Swapped => SplitRole::Serving,
            },
            (None, None) => SplitRole::Serving,
        };
        SplitOrder { epoch: self.epoch, role }
    }
}

/// Asks a replica of a parent how a split of its namespace into `partitions` would divide its data.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChildSizesRequest {
    pub parent: GroupId,
    pub partitions: u32,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_later_map_without_the_pause_or_the_swap_abandons_an_attempt() {
        for (epoch, role, abandons) in [
            (6, SplitRole::Serving, false),
            (6, SplitRole::Copying, false),
            (7, SplitRole::Pausing(Epoch(7)), false),
            (9, SplitRole::Pausing(Epoch(7)), false),
            (9, SplitRole::Pausing(Epoch(5)), false),
            (9, SplitRole::Retired, false),
            (9, SplitRole::Staged, false),
            (8, SplitRole::Copying, true),
            (8, SplitRole::Serving, true),
            (9, SplitRole::Pausing(Epoch(9)), true),
        ] {
            let order = SplitOrder { epoch: Epoch(epoch), role };
            assert_eq!(order.abandons(Epoch(7)), abandons, "{order:?}");
        }
    }

    #[test]
    fn requests_and_reports_have_a_fixed_json_form() {
        let golden = concat!(
            r#"[{"step":"swap","staging":2,"attempt":7},{"swapped":[2],"opened":[5],"#,
            r#""repaired":[7],"emptied":[6],"released":[1],"holds":[[2,"0a"]],"rtt_ms":60}]"#
        );
        let both: (SplitRequest, SplitReport) = serde_json::from_str(golden).unwrap();
        assert_eq!(serde_json::to_string(&both).unwrap(), golden);
    }
}
