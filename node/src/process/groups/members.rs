//! Raft membership changes: reconciles the members of the groups that this node leads with the map.
//! That covers syncer learners and new replicas. A new replica also starts as a learner, and is
//! promoted to voter once it has caught up.

use super::GroupKeeper;
use flotilla_group::replica::Group;
use flotilla_raft::{ChangeError, Member, RaftStatus};
use flotilla_topology::api::{ClusterMap, GroupInfo, ReplicaInfo};
use flotilla_topology::ids::ReplicaId;
use std::collections::{BTreeMap, BTreeSet};

/// A learner is promoted only if it lags by at most this many entries, because a quorum that
/// includes it must wait for it to catch up.
const VOTER_LAG_MAX: u64 = 1000;
/// A leader that is being removed passes over a preferred successor that lacks more entries.
const LEADER_LAG_MAX: u64 = 100;

/// The voters, from both sets of a joint configuration. Empty while the membership is uncommitted.
pub(super) fn voters(status: &RaftStatus) -> Vec<ReplicaId> {
    if status.committed.index < status.membership.log_id.index {
        return Vec::new();
    }
    let all: BTreeSet<ReplicaId> = status.membership.configs.iter().flatten().copied().collect();
    all.into_iter().collect()
}

impl GroupKeeper {
    /// Takes one step towards the membership in the map. Call it repeatedly.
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
        let has_log = |id: ReplicaId| status.matched(id) >= self.caught_up_at(group, &status);
        let alive = |id: ReplicaId| {
            let mut all = info.replicas.iter().chain(&info.former);
            id == group.replica || all.any(|it| it.id == id && is_alive(map, &it.node))
        };
        let (configs, leader) = (&status.membership.configs, group.replica);
        let Some(next) = next_voters(configs, (&wanted, leader), has_log, alive) else {
            return Ok(());
        };
        tracing::info!(group = %info.id, voters = ?next, "changing the voters");
        group.raft.set_voters(&next).await
    }

    fn caught_up_at(&self, group: &Group, status: &RaftStatus) -> u64 {
        let by_bytes = self.recent_indexes.lock().get(&group.context.group).copied();
        caught_up_at(status.last_index, by_bytes)
    }

    /// Whether a leader is sending a snapshot, or a new replica is still reading the log after it.
    pub(super) fn is_rebuilding(&self, map: &ClusterMap, group: &Group) -> bool {
        let status = group.raft.status();
        let far_behind = 1..self.caught_up_at(group, &status);
        let mut learners = status.membership.learners();
        learners.any(|(id, it)| is_alive(map, &it.name) && far_behind.contains(&status.matched(id)))
            || !super::snapshots(group).is_empty()
    }
}

/// The index at which a new replica has caught up, by entries and by bytes. Only the leader holds
/// the log for it, so before that a change of leaders may cost it another snapshot.
fn caught_up_at(last_index: u64, by_bytes: Option<u64>) -> u64 {
    last_index.saturating_sub(VOTER_LAG_MAX).max(by_bytes.unwrap_or(0)).max(1)
}

fn is_alive(map: &ClusterMap, node: &str) -> bool {
    map.node(node).is_some_and(|known| known.alive)
}

/// The voter that `leader` should transfer its leadership to, if any: the preferred one. A leader
/// that is being removed takes any that stays.
pub(super) fn next_leader<'a>(
    map: &ClusterMap,
    info: &'a GroupInfo,
    status: &RaftStatus,
    leader: ReplicaId,
) -> Option<&'a ReplicaInfo> {
    let is_leaving = info.replicas.iter().all(|replica| replica.id != leader);
    let is_preferred = |replica: &ReplicaInfo| replica.node == info.preferred_leader;
    let able = info.replicas.iter().filter(|replica| {
        (is_leaving || is_preferred(replica))
            && replica.id != leader
            && status.membership.is_voter(replica.id)
            && is_alive(map, &replica.node)
    });
    able.max_by_key(|replica| {
        let matched = status.matched(replica.id);
        (matched + LEADER_LAG_MAX >= status.last_index, is_preferred(replica), matched)
    })
}

/// The next set of voters on the way to `wanted`, if it is time for a change.
///
/// * A new replica that has the log replaces an unwanted one, a dead one first. One that is still
///   catching up delays no other.
/// * A group grows in one step, because an even number of voters would tolerate fewer failures.
/// * The `leader` is never removed, which would cost an election. It transfers its leadership
///   first; if it is the only voter, the new replica joins it for that purpose.
/// * A majority of the next voters must be `alive`, or the joint configuration could not commit.
fn next_voters(
    configs: &[BTreeSet<ReplicaId>],
    (wanted, leader): (&BTreeSet<ReplicaId>, ReplicaId),
    has_log: impl Fn(ReplicaId) -> bool,
    alive: impl Fn(ReplicaId) -> bool,
) -> Option<BTreeSet<ReplicaId>> {
    let current = configs.last()?;
    let missing = || wanted.difference(current).copied();
    let waits = wanted.len() > current.len() && !missing().all(&has_log);
    let new: Vec<ReplicaId> = missing().filter(|id| !waits && has_log(*id)).collect();
    let mut former: Vec<ReplicaId> = current.difference(wanted).copied().collect();
    former.sort_by_key(|id| (*id == leader, alive(*id)));
    former.truncate((current.len() + new.len()).saturating_sub(wanted.len()));
    let transfers_first = former.contains(&leader) && !current.is_disjoint(wanted);
    let staying = current.iter().copied().filter(|id| *id == leader || !former.contains(id));
    let next: BTreeSet<ReplicaId> = staying.chain(new).collect();
    let has_majority = next.iter().filter(|id| alive(**id)).count() * 2 > next.len();
    if next != *current && has_majority && !transfers_first {
        return Some(next);
    }
    // A joint configuration is left over from a change that was interrupted.
    (configs.len() > 1).then(|| current.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_replica_needs_an_entry_and_may_lack_neither_many_entries_nor_many_bytes() {
        let last = 5 * VOTER_LAG_MAX;
        assert_eq!(caught_up_at(3, None), 1, "an empty replica has not caught up");
        assert_eq!(caught_up_at(last, None), last - VOTER_LAG_MAX);
        assert_eq!(caught_up_at(last, Some(2)), last - VOTER_LAG_MAX);
        assert_eq!(caught_up_at(last, Some(last - 1)), last - 1, "the last entries are large");
    }

    /// The next voters under leader 1, while replicas 5 and 9 are dead.
    fn next(configs: &[&[u64]], wanted: &[u64], have_log: &[u64]) -> Option<Vec<u64>> {
        let ids = |all: &[u64]| all.iter().copied().map(ReplicaId).collect::<BTreeSet<_>>();
        let configs: Vec<_> = configs.iter().map(|config| ids(config)).collect();
        let has_log = |id: ReplicaId| have_log.contains(&id.0);
        let alive = |id: ReplicaId| id.0 != 5 && id.0 != 9;
        let next = next_voters(&configs, (&ids(wanted), ReplicaId(1)), has_log, alive)?;
        Some(next.iter().map(|id| id.0).collect())
    }

    #[test]
    fn a_replica_that_has_the_log_is_promoted_without_waiting_for_others() {
        assert_eq!(next(&[&[1, 2, 3]], &[1, 2, 3], &[]), None);
        assert_eq!(next(&[&[1, 2, 3]], &[1, 2, 4], &[]), None, "replica 4 has no log yet");
        assert_eq!(next(&[&[1, 2, 3]], &[1, 2, 4], &[4]), Some(vec![1, 2, 4]));
        let five: &[u64] = &[1, 2, 3, 4, 5];
        assert_eq!(next(&[five], &[1, 2, 3, 6, 7], &[7]), Some(vec![1, 2, 3, 4, 7]), "5 is dead");
        assert_eq!(next(&[&[1, 2, 3], &[1, 2, 4]], &[1, 2, 4], &[]), Some(vec![1, 2, 4]));
        assert_eq!(next(&[], &[1], &[1]), None, "it has no membership yet");
    }

    #[test]
    fn a_group_grows_in_one_step_and_shrinks_only_to_a_live_majority() {
        assert_eq!(next(&[&[1]], &[1, 2, 3], &[2]), None);
        assert_eq!(next(&[&[1]], &[1, 2, 3], &[2, 3]), Some(vec![1, 2, 3]));
        assert_eq!(next(&[&[1, 2, 3, 5, 9]], &[1, 2, 5], &[]), Some(vec![1, 2, 5]));
        assert_eq!(next(&[&[1, 2, 3, 5, 9]], &[1, 5, 9], &[]), None);
    }

    #[test]
    fn a_leader_does_not_remove_itself() {
        assert_eq!(next(&[&[1, 2, 3]], &[2, 3, 4], &[4]), None);
        assert_eq!(next(&[&[1]], &[2], &[2]), Some(vec![1, 2]));
        assert_eq!(next(&[&[1, 2]], &[2], &[]), None);
        assert_eq!(next(&[&[1, 2]], &[1], &[]), Some(vec![1]));
    }
}
