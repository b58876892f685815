//! Replica moves: starts them in the map, follows them in heartbeats, and rolls them back.
//!
//! A move lists the wanted voters in the group's `replicas`, and those that leave in `former`. The
//! group's leader adds the new replicas as learners, and changes the voters by joint consensus once
//! they have caught up. The move is finished when the leader reports exactly the wanted voters.
//!
//! Invariants:
//! * A group has at most one move, so its voters are those from before the move or after it.
//! * A rollback swaps the two lists. It is possible while the leaving replicas are in `former`:
//!   until then their nodes keep their data.
//!
//! A leaving replica that leads first transfers its leadership to one that stays. Apart from that,
//! the leadership moves during a snapshot only if its node stops or fails, because a change of
//! leader starts the snapshot over. A move is rolled back if its target's disk fills up, or if the
//! target is down for 30 s or for `schedule.replace_after`, whichever is shorter.
//!
//! A replica leaves the map only when its group's leader reports voters without it, on a map that
//! includes the last rollback.

use super::replace::Voters;
use crate::state::State;
use crate::state::durable::GroupRecord;
use flotilla_topology::api::{OperationState, ReplicaInfo, ReplicaMove};
use flotilla_topology::ids::{Epoch, GroupId, ReplicaId};
use flotilla_topology::placement::Change;

/// A move is rolled back when a node that it needs has been down for this long. A restart takes
/// less.
pub(in crate::state) const ABANDON_AFTER_MS: u64 = 30_000;

impl GroupRecord {
    /// Whether exactly the wanted replicas vote, and no former one runs.
    pub(super) fn is_settled(&self, voters: &Voters<'_>) -> bool {
        let Some((_, voters)) = voters.get(&self.id) else { return false };
        self.former.is_empty()
            && voters.len() == self.replicas.len()
            && self.replicas.iter().all(|replica| voters.contains(&replica.id))
    }
}

impl State {
    /// Publishes a change of a group's replicas, as a step of an operation.
    pub(super) fn start_move(&mut self, operation: u64, group: GroupId, change: &Change<'_>) {
        if !self.durable.groups[&group].former.is_empty() {
            self.note_rollback(); // the replica that leaves was still joining
        }
        let durable = self.durable_mut();
        let new = |node: &&str| {
            durable.counters.replica += 1;
            ReplicaInfo { id: ReplicaId(durable.counters.replica - 1), node: (*node).to_owned() }
        };
        let add = change.add.iter().map(new).collect();
        let replicas = durable.groups[&group].replicas.iter();
        let remove = replicas.filter(|it| change.remove.contains(&it.node.as_str())).cloned();
        let remove = remove.collect();
        self.publish_move(ReplicaMove { operation, group, add, remove, rolling_back: false });
    }

    fn publish_move(&mut self, step: ReplicaMove) {
        let durable = self.durable_mut();
        let group = durable.groups.get_mut(&step.group).expect("only known groups are moved");
        group.replicas.retain(|replica| !step.remove.contains(replica));
        group.replicas.extend(step.add.iter().cloned());
        group.former.retain(|replica| !step.add.contains(replica));
        group.former.extend(step.remove.iter().cloned());
        let loses_leader = step.remove.iter().any(|it| it.node == group.preferred_leader);
        let (schedule, id) = (&mut durable.schedule, step.group);
        schedule.rules.issued_below = ReplicaId(durable.counters.replica);
        schedule.moves.retain(|other| other.group != id);
        schedule.moves.push(step);
        if loses_leader {
            self.choose_other_leader(id);
        }
    }

    /// Finishes the moves that their leaders have made, and rolls back those that must not go on.
    pub(super) fn follow_moves(&mut self) {
        if self.schedule().moves.is_empty() {
            return;
        }
        let voters = self.confirmed_voters();
        let (mut ended, mut reversed) = (Vec::new(), Vec::new());
        for step in &self.schedule().moves {
            let Some(group) = self.durable.groups.get(&step.group) else {
                ended.push((step.clone(), false));
                continue;
            };
            // `member replace` or a forced recovery may have changed the group since.
            let stands = step.add.iter().all(|replica| group.replicas.contains(replica))
                && step.remove.iter().all(|replica| !group.replicas.contains(replica));
            if !stands || group.is_settled(&voters) {
                ended.push((step.clone(), stands && !step.rolling_back));
            } else if self.must_reverse(step, group, &voters) {
                match step.remove.iter().all(|replica| group.former.contains(replica)) {
                    true => reversed.push(step.clone()),
                    // There is no way back. A new replica that has died is replaced in its turn.
                    false => ended.push((step.clone(), false)),
                }
            }
        }
        for (step, is_done) in ended {
            let schedule = self.schedule_mut();
            schedule.moves.retain(|other| other.group != step.group);
            if is_done {
                schedule.count_step(step.operation);
            }
        }
        for ReplicaMove { operation, group, add, remove, rolling_back } in reversed {
            let (add, remove, rolling_back) = (remove, add, !rolling_back);
            self.publish_move(ReplicaMove { operation, group, add, remove, rolling_back });
            self.note_rollback();
        }
    }

    fn note_rollback(&mut self) {
        // Publishing this step raises the epoch by one.
        let epoch = Epoch(self.durable.counters.epoch.0 + 1);
        self.schedule_mut().rollback_epoch = epoch;
    }

    fn must_reverse(&self, step: &ReplicaMove, group: &GroupRecord, voters: &Voters<'_>) -> bool {
        let Some((_, voters)) = voters.get(&group.id) else { return false };
        // Whether the leader can never arrive at these voters.
        let is_out_of_reach = |wanted: &[&ReplicaInfo]| {
            let gone = wanted.iter().filter(|replica| self.is_gone(replica));
            let cannot_join = |replica: &&ReplicaInfo| {
                let is_full = self.report_of(&replica.node).is_some_and(|it| it.disk_full)
                    || self.is_stopped(group.id, &replica.node);
                !voters.contains(&replica.id) && (is_full || self.is_gone(replica))
            };
            wanted.iter().any(cannot_join) || gone.count() * 2 >= wanted.len()
        };
        let ahead: Vec<&ReplicaInfo> = group.replicas.iter().collect();
        let staying = ahead.iter().copied().filter(|replica| !step.add.contains(replica));
        let back: Vec<&ReplicaInfo> = staying.chain(&step.remove).collect();
        let state = self.schedule().operation(step.operation).map(|operation| operation.state);
        let is_cancelled = state == Some(OperationState::RollingBack) && !step.rolling_back;
        let can_return = step.remove.iter().all(|replica| group.former.contains(replica));
        match can_return {
            true => (is_cancelled || is_out_of_reach(&ahead)) && !is_out_of_reach(&back),
            false => is_out_of_reach(&ahead),
        }
    }

    /// Whether a move should stop counting on a replica.
    fn is_gone(&self, replica: &ReplicaInfo) -> bool {
        let replace_after_ms = self.settings.schedule.replace_after_ms;
        let limit_ms = replace_after_ms.unwrap_or(u64::MAX).min(ABANDON_AFTER_MS);
        self.down_for_ms(&replica.node).is_some_and(|ms| ms >= limit_ms) || self.is_lost(replica)
    }

    /// How long a node has been down; `None` if it is alive. It counts from PD's start at most.
    pub(super) fn down_for_ms(&self, node: &str) -> Option<u64> {
        let heard_ms = self.live.nodes.get(node).map_or(self.live.began_ms, |it| it.heard_ms);
        (!self.live.shown.nodes.contains(node)).then(|| self.live.now_ms.saturating_sub(heard_ms))
    }
}
