//! PD's operations: long-running changes such as a drain, the requests that start and stop them,
//! and the placement rules that they leave in the cluster map. All of it needs format level 2.

use super::{ClusterMap, ClusterStatus, GroupInfo, ReplicaInfo};
use crate::ids::{GroupId, ReplicaId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// What an operation does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
#[non_exhaustive]
pub enum OperationKind {
    /// Evens out the replicas of the nodes, and spreads groups over new datacenters.
    Rebalance,
    /// Evens out the leaders of the nodes.
    BalanceLeaders,
    /// Replaces the replicas of a node that has been down for too long.
    Replace {
        /// The dead node.
        node: String,
    },
    /// Moves all replicas off a node.
    Drain {
        /// The node to empty.
        node: String,
    },
    /// Gives new replicas to a node that has returned with an empty directory.
    Rebuild {
        /// The wiped node.
        node: String,
    },
    /// Makes the groups of a namespace match its replica count and placement.
    Alter {
        /// The namespace's name.
        namespace: String,
    },
    /// Makes one replica the leader of its group.
    TransferLeader {
        /// The group.
        group: GroupId,
        /// The node of that replica.
        node: String,
    },
    /// Lets groups that have lost their majority continue from one survivor each.
    ForceRecover,
    /// Moves replicas off a node whose disk is filling up. Needs format level 5.
    FreeSpace {
        /// The node that is short of space.
        node: String,
    },
    /// Gives a namespace more groups. It ends with their swap. Needs format level 5.
    Split {
        /// The namespace's name.
        namespace: String,
    },
    /// A kind of a later release.
    #[serde(other)]
    Unknown,
}

impl OperationKind {
    /// Whether PD starts it by itself, unless automatic moves are paused.
    pub fn is_automatic(&self) -> bool {
        matches!(
            self,
            Self::Rebalance | Self::BalanceLeaders | Self::Replace { .. } | Self::FreeSpace { .. }
        )
    }
}

impl fmt::Display for OperationKind {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Rebalance => write!(out, "rebalance replicas"),
            Self::BalanceLeaders => write!(out, "balance leaders"),
            Self::Replace { node } => write!(out, "replace node {node}"),
            Self::Drain { node } => write!(out, "drain node {node}"),
            Self::Rebuild { node } => write!(out, "rebuild wiped node {node}"),
            Self::Alter { namespace } => write!(out, "alter namespace {namespace}"),
            Self::TransferLeader { group, node } => {
                write!(out, "transfer leader of group {group} to {node}")
            }
            Self::ForceRecover => write!(out, "force-recover groups"),
            Self::FreeSpace { node } => write!(out, "free space on node {node}"),
            Self::Split { namespace } => write!(out, "split namespace {namespace}"),
            Self::Unknown => write!(out, "unknown operation"),
        }
    }
}

/// How far an operation is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OperationState {
    /// It has steps left.
    Running,
    /// It was cancelled, and its unfinished steps are being undone.
    RollingBack,
    /// It has reached its goal, or the goal no longer applies.
    Done,
    /// It was cancelled or paused before it reached its goal.
    Cancelled,
    /// PD has given up on it.
    Failed,
}

impl OperationState {
    /// Whether PD still works on the operation.
    pub fn is_active(self) -> bool {
        matches!(self, Self::Running | Self::RollingBack)
    }

    /// The state in a table or a log line.
    pub fn word(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::RollingBack => "rolling back",
            Self::Done => "done",
            Self::Cancelled => "cancelled",
            Self::Failed => "failed",
        }
    }
}

/// One operation, as PD stores and reports it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    /// Counts from 1, and is not reused by one store.
    pub id: u64,
    /// What it does.
    #[serde(flatten)]
    pub kind: OperationKind,
    /// How far it is.
    pub state: OperationState,
    /// Finished steps. A step changes the replicas or the leader of one group.
    pub done: u64,
    /// Finished and remaining steps. An estimate while the operation is active.
    pub total: u64,
    /// What an active operation waits for, or why a finished one ended early.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub detail: String,
}

/// A change of one group's voters that is in flight.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaMove {
    /// The id of the operation that it is a step of.
    pub operation: u64,
    /// The group.
    pub group: GroupId,
    /// Replicas that catch up as learners and then become voters.
    pub add: Vec<ReplicaInfo>,
    /// Replicas that vote until then.
    pub remove: Vec<ReplicaInfo>,
    /// The step is being undone: `add` and `remove` have been swapped.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub rolling_back: bool,
}

/// The operations in a cluster's status, as `health.schedule`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ScheduleStatus {
    /// The active operations and the most recent finished ones, by id.
    pub operations: Vec<Operation>,
    /// The replica moves in flight.
    pub moves: Vec<ReplicaMove>,
    /// Automatic moves are paused.
    pub paused: bool,
    /// PD has not examined the latest change yet, so another operation may be about to start.
    pub due: bool,
}

impl ScheduleStatus {
    /// The operations that PD still works on.
    pub fn active(&self) -> impl Iterator<Item = &Operation> {
        self.operations.iter().filter(|operation| operation.state.is_active())
    }

    /// Whether no operation is active or due.
    pub fn is_idle(&self) -> bool {
        !self.due && self.active().next().is_none()
    }

    /// Whether there is nothing to report.
    pub fn is_default(&self) -> bool {
        *self == ScheduleStatus::default()
    }
}

impl ClusterStatus {
    /// The operations; `None` from a PD of release 0.1.0.
    pub fn schedule(&self) -> Option<&ScheduleStatus> {
        self.health.as_ref().map(|health| &health.schedule)
    }
}

/// Where the replicas and leaders of a namespace belong.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Placement {
    /// The datacenters that may hold replicas; empty for all.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub datacenters: BTreeSet<String>,
    /// The datacenter that should hold the leaders.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leader_datacenter: Option<String>,
}

impl Placement {
    /// Whether replicas may be placed in a datacenter.
    pub fn allows(&self, datacenter: &str) -> bool {
        self.datacenters.is_empty() || self.datacenters.contains(datacenter)
    }
}

/// The scheduler's part of the cluster map. A PD that has lost its store recovers it from there.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PlacementRules {
    /// Automatic moves are paused.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
    /// Nodes that are being drained or have been, and get no new replicas.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub drained: BTreeSet<String>,
    /// The placement of each namespace that has one, by name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub namespaces: BTreeMap<String, Placement>,
    /// Groups whose preferred leader an operator has chosen.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub pinned_leaders: BTreeSet<GroupId>,
    /// For each node that has returned with another directory: its replicas with a lower id were
    /// in the previous one, and must never run in this one.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub lost_below: BTreeMap<String, ReplicaId>,
    /// Replicas that a move is adding, and that may not vote yet.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub joining: BTreeSet<ReplicaId>,
    /// PD has issued every lower replica id, so such a replica was removed if the map lacks it.
    pub issued_below: ReplicaId,
}

impl PlacementRules {
    /// Whether the scheduler has left nothing in the map.
    pub fn is_default(&self) -> bool {
        *self == PlacementRules::default()
    }

    /// Whether a replica was in a directory that its node no longer has.
    pub fn is_lost(&self, replica: &ReplicaInfo) -> bool {
        self.lost_below.get(&replica.node).is_some_and(|below| replica.id < *below)
    }
}

impl ClusterMap {
    /// The lowest number of voters that a group may have now. A growing group has fewer than it
    /// lists.
    pub fn fewest_voters(&self, group: &GroupInfo) -> usize {
        let joining = group.replicas.iter().filter(|it| self.placement.joining.contains(&it.id));
        group.replicas.len() - joining.count().saturating_sub(group.former.len())
    }
}

/// What an operator asks of the scheduler. Each request is safe to repeat.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "snake_case")]
pub enum ScheduleRequest {
    /// Moves all replicas off a node, and places no more on it.
    Drain {
        /// Node name.
        node: String,
    },
    /// Cancels a node's drain, or lets a drained node have replicas again.
    Undrain {
        /// Node name.
        node: String,
    },
    /// Changes a namespace's replica count or placement. `None` keeps a setting.
    Alter {
        /// Namespace name.
        namespace: String,
        /// Replicas of each group: 1, 3 or 5.
        replicas: Option<u8>,
        /// The datacenters that may hold replicas; empty for all.
        datacenters: Option<BTreeSet<String>>,
        /// The datacenter that should hold the leaders; empty for any.
        leader_datacenter: Option<String>,
    },
    /// Makes a node the leader of a group, and keeps it so.
    TransferLeader {
        /// The group.
        group: GroupId,
        /// A node with a replica of the group; `None` lets PD choose again.
        node: Option<String>,
    },
    /// Pauses or resumes automatic moves.
    SetPaused {
        /// Whether they are paused from now on.
        paused: bool,
    },
    /// Stops an operation and undoes its unfinished steps.
    Cancel {
        /// The operation's id.
        operation: u64,
    },
}

/// What a [`ScheduleRequest`] did, or would do.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SchedulePlan {
    /// Whether the request changes anything.
    pub changed: bool,
    /// The active operation that does the work, if there is one. A dry run starts none.
    pub operation: Option<u64>,
    /// A description for the operator.
    pub lines: Vec<String>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::{PdRequest, PdResponse};
    use crate::ids::ClusterId;

    #[test]
    fn an_operation_has_a_fixed_json_form_and_a_later_kind_is_still_listed() {
        let text = r#"{"id":7,"kind":"drain","node":"n1","state":"running","done":2,"total":8}"#;
        let operation: Operation = serde_json::from_str(text).unwrap();
        assert_eq!(operation.kind, OperationKind::Drain { node: "n1".into() });
        assert_eq!(serde_json::to_string(&operation).unwrap(), text);
        let freeing = text.replace("drain", "free_space");
        let operation: Operation = serde_json::from_str(&freeing).unwrap();
        assert_eq!(operation.kind, OperationKind::FreeSpace { node: "n1".into() });
        assert_eq!(serde_json::to_string(&operation).unwrap(), freeing);
        let later: Operation = serde_json::from_str(&text.replace("drain", "later")).unwrap();
        assert_eq!((later.kind, later.done), (OperationKind::Unknown, 2));
    }

    #[test]
    fn rules_and_requests_are_decoded_inside_tagged_messages() {
        let mut map = ClusterMap::new(ClusterId(1), "east");
        assert!(!serde_json::to_string(&map).unwrap().contains("placement"));
        map.placement.lost_below.insert("n1".into(), ReplicaId(9));
        map.placement.pinned_leaders.insert(GroupId(3));
        map.placement.namespaces.insert("1".into(), Placement::default());
        let response = PdResponse::Map { map: map.into() };
        let text = serde_json::to_string(&response).unwrap();
        assert_eq!(serde_json::from_str::<PdResponse>(&text).unwrap(), response);
        let request = ScheduleRequest::TransferLeader { group: GroupId(3), node: None };
        let request = PdRequest::Schedule { request, dry_run: true };
        let text = serde_json::to_string(&request).unwrap();
        assert_eq!(serde_json::from_str::<PdRequest>(&text).unwrap(), request);
    }
}
