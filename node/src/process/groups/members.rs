//! Raft membership changes: reconciles the members of the groups that this node leads with the map.
//! That covers syncer learners and replacement replicas. A replacement also starts as a learner,
//! and is promoted to voter once it has caught up.

use super::GroupKeeper;
use flotilla_group::replica::Group;
use flotilla_raft::{ChangeError, Member, RaftStatus};
use flotilla_topology::api::{ClusterMap, GroupInfo};
use flotilla_topology::ids::ReplicaId;
use std::collections::{BTreeMap, BTreeSet};

/// A replica may vote when it lacks so many entries at most: a majority that needs it waits for them.
const VOTER_LAG_MAX: u64 = 1000;

/// Who votes, in either set while that changes; nobody as long as it may still come to nothing.
pub(super) fn voters(status: &RaftStatus) -> Vec<ReplicaId> {
    if status.committed.index < status.membership.log_id.index {
        return Vec::new();
    }
    let all: BTreeSet<ReplicaId> = status.membership.configs.iter().flatten().copied().collect();
    all.into_iter().collect()
}

impl GroupKeeper {
    /// One step towards the wanted members. To be asked again and again.
    pub(super) async fn set_members(
        &self,
        map: &ClusterMap,
        info: &GroupInfo,
        group: &Group,
    ) -> Result<(), ChangeError> {
        let replicas =
            info.replicas.iter().map(|replica| (replica.id, Member::node(replica.node.clone())));
        let learners = info
            .learners
            .iter()
            .map(|learner| (learner.id, Member::syncer(learner.syncer.clone())));
        let wanted: BTreeMap<ReplicaId, Member> = replicas.chain(learners).collect();
        group.raft.set_learners(&wanted).await?;
        let status = group.raft.status();
        let wanted = info.replicas.iter().map(|replica| replica.id).collect();
        let has_log = |id: ReplicaId| {
            let matched = status.matched(id);
            matched > 0 && matched + VOTER_LAG_MAX >= status.last_index
        };
        let alive = |id: ReplicaId| {
            let replica = info.former.iter().find(|replica| replica.id == id);
            let node = replica.and_then(|it| map.nodes.iter().find(|node| node.name == it.node));
            node.is_some_and(|node| node.alive)
        };
        let Some(next) = next_voters(&status.membership.configs, &wanted, has_log, alive) else {
            return Ok(());
        };
        tracing::info!(
            group = %info.id, voters = ?next,
            "changing the voters to complete a replica replacement"
        );
        group.raft.set_voters(&next).await
    }
}

/// Who is to vote next, if that is to change: each new one that has the log takes the place of one that is not
/// wanted any more, and that is not `alive` if there is such a one. Those who have not wait, and hold up no others.
fn next_voters(
    configs: &[BTreeSet<ReplicaId>],
    wanted: &BTreeSet<ReplicaId>,
    has_log: impl Fn(ReplicaId) -> bool,
    alive: impl Fn(ReplicaId) -> bool,
) -> Option<BTreeSet<ReplicaId>> {
    let current = configs.last()?;
    let new: Vec<ReplicaId> =
        wanted.difference(current).copied().filter(|id| has_log(*id)).collect();
    let mut former: Vec<ReplicaId> = current.difference(wanted).copied().collect();
    former.sort_by_key(|id| alive(*id));
    former.truncate(new.len());
    let next = current.iter().filter(|id| !former.contains(id)).copied().chain(new).collect();
    // Two sets are left where a change was begun and not ended.
    (configs.len() > 1 || next != *current).then_some(next)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_has_the_log_takes_a_place_and_waits_for_nobody() {
        let ids = |all: &[u64]| all.iter().copied().map(ReplicaId).collect::<BTreeSet<_>>();
        let next = |configs: &[&[u64]], wanted: &[u64], have: &[u64]| {
            let configs: Vec<_> = configs.iter().map(|config| ids(config)).collect();
            next_voters(&configs, &ids(wanted), |id| have.contains(&id.0), |id| id.0 != 5)
        };
        assert_eq!(next(&[&[1, 2, 3]], &[1, 2, 3], &[]), None);
        assert_eq!(next(&[&[1, 2, 3]], &[1, 2, 4], &[]), None, "it has nothing yet");
        assert_eq!(next(&[&[1, 2, 3]], &[1, 2, 4], &[4]), Some(ids(&[1, 2, 4])));
        let five: &[u64] = &[1, 2, 3, 4, 5];
        assert_eq!(next(&[five], &[1, 2, 3, 6, 7], &[7]), Some(ids(&[1, 2, 3, 4, 7])), "5 is dead");
        assert_eq!(next(&[&[1, 2, 3], &[1, 2, 4]], &[1, 2, 4], &[]), Some(ids(&[1, 2, 4])));
        assert_eq!(next(&[], &[1], &[1]), None, "it is not born yet");
    }
}
