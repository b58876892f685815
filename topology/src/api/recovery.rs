//! Forced recovery of groups that have lost their majority, and the calls to nodes that operators
//! make about single replicas.

use crate::ids::{Epoch, GroupId, LogId, ReplicaId};
use crate::slot::SlotRange;
use serde::{Deserialize, Serialize};

/// The low bits of a term count elections, and the high bits hold [`ForcedRecovery::barrier`].
const ELECTION_BITS: u32 = 24;

/// An order to one replica to continue its group alone. It is in the map until that replica leads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForcedRecovery {
    /// The group.
    pub group: GroupId,
    /// The replica that becomes the only voter.
    pub replica: ReplicaId,
    /// All other replicas and learners with a lower id are expelled from the group.
    pub barrier: ReplicaId,
}

impl ForcedRecovery {
    /// The term at which the group continues. No term of the lost history reaches it, and the
    /// barrier is stored with the vote, so it needs no record of its own.
    pub fn term(&self) -> u64 {
        self.barrier.0 << ELECTION_BITS
    }

    /// The barrier of the last forced recovery before `term`; 0 if there was none.
    pub fn barrier_of(term: u64) -> ReplicaId {
        ReplicaId(term >> ELECTION_BITS)
    }
}

/// A group that has lost rows, and that no other cluster has refilled yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct IncompleteGroup {
    /// The group.
    pub group: GroupId,
    /// The loss left it without any key.
    pub emptied: bool,
}

impl IncompleteGroup {
    /// A group that has lost some rows, or all.
    pub fn new(group: GroupId, emptied: bool) -> IncompleteGroup {
        IncompleteGroup { group, emptied }
    }
}

/// What a node reports about the log of one of its running replicas.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaLog {
    /// The group.
    pub group: GroupId,
    /// The replica.
    pub replica: ReplicaId,
    /// Its last entry, committed or not.
    pub last: LogId,
    /// The voters according to its log: two sets during a membership change.
    pub voters: Vec<Vec<ReplicaId>>,
    /// The group's clock at its last applied entry, in Unix milliseconds; 0 before any write.
    pub clock_ms: u64,
}

/// An operator's request to recover the groups that have lost their majority.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryRequest {
    /// The nodes whose replicas are lost for good.
    pub lost: Vec<String>,
    /// The logs of the replicas on all other nodes.
    pub logs: Vec<ReplicaLog>,
    /// Whether a group without any surviving replica starts again empty.
    pub recreate_empty: bool,
    /// Only describe what would happen.
    pub dry_run: bool,
}

/// How one group is recovered.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupRecovery {
    /// The group.
    pub group: GroupId,
    /// The name of its namespace.
    pub namespace: String,
    /// Its slots.
    pub slots: SlotRange,
    /// The node on which it continues.
    pub node: String,
    /// The index of the last entry that it keeps; 0 if it starts again empty.
    pub kept_index: u64,
    /// The time of the last write that the survivor has applied, in Unix milliseconds, or 0.
    pub last_write_ms: u64,
    /// Entries after `kept_index` that a lost replica had reported as applied. More may be lost.
    pub known_lost_entries: u64,
}

/// PD's answer to a [`RecoveryRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RecoveryPlan {
    /// The groups that were recovered, or would be.
    pub groups: Vec<GroupRecovery>,
    /// Groups that have no surviving replica and are left as they are.
    pub without_survivor: Vec<GroupId>,
    /// More groups are due than one request can store: send it again.
    pub more: bool,
}

/// A node's answer to another node that cannot reach PD and has an older map.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostedReplicas {
    /// The epoch of the answering node's map.
    pub epoch: Epoch,
    /// The replicas that this map places on the asking node.
    pub replicas: Vec<ReplicaId>,
}

/// What an operator can ask of a replica's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LogAction {
    /// Make the applied state durable without the log.
    Snapshot,
    /// Take a snapshot, and delete the entries that nothing needs any more.
    Purge,
}

/// Asks a node for a [`LogAction`] on its replicas of some groups.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogRequest {
    /// What to do.
    pub action: LogAction,
    /// The groups. Those without a running replica on the node are left out of the answer.
    pub groups: Vec<GroupId>,
    /// Only describe what would happen.
    pub dry_run: bool,
}

/// What a [`LogAction`] did to one replica, or would do.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogOutcome {
    /// The group.
    pub group: GroupId,
    /// The index of the snapshot, or of the last purged entry, before the action.
    pub before: u64,
    /// The same index after it.
    pub after: u64,
    /// What keeps later entries in the log.
    pub held_by: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_term_keeps_its_barrier_through_later_elections() {
        let forced =
            ForcedRecovery { group: GroupId(1), replica: ReplicaId(2), barrier: ReplicaId(17) };
        assert_eq!(forced.term(), 285_212_672, "terms are stored, so this cannot change");
        assert_eq!(ForcedRecovery::barrier_of(forced.term() + 1_000_000), ReplicaId(17));
        assert_eq!(ForcedRecovery::barrier_of(1_000_000), ReplicaId(0));
    }
}
