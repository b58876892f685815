//! Forced recovery of groups that have lost their majority for good.
//!
//! The most advanced survivor becomes a group's only replica, and the map orders it to continue
//! alone. The scheduler then restores the replica count. Invariants:
//! * A group is recovered only if every one of its replicas is either lost or has reported its log,
//!   and those that reported cannot elect a leader.
//! * Nothing is recovered while there is any sign that a node named as lost is running.
//! * The order is stored with the group, and stays until the survivor leads in the new term.

use super::durable::{GROUPS_PER_CHUNK, GroupRecord};
use super::{Done, Refusal, State, refuse};
use flotilla_topology::api::{
    ForcedRecovery, GroupRecovery, Operation, OperationKind, OperationState, RecoveryPlan,
    RecoveryRequest, ReplicaInfo, ReplicaLog, ReplicaStatus,
};
use flotilla_topology::features::Feature;
use flotilla_topology::ids::{GroupId, ReplicaId};
use flotilla_topology::placement::Host;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A node that has been silent for less than this may only be restarting.
pub(super) const LOST_AFTER_MS: u64 = 10_000;
/// Groups per request, so that a step fits one transaction.
const RECOVERED_PER_STEP: usize = 16;

/// What a request means for one group.
enum Fate<'a> {
    Unaffected,
    Continues(&'a ReplicaInfo, &'a ReplicaLog),
    NoSurvivor,
}

impl GroupRecord {
    fn all_replicas(&self) -> impl Iterator<Item = &ReplicaInfo> {
        self.replicas.iter().chain(&self.former)
    }
}

impl State {
    pub(super) fn force_recover(&mut self, request: &RecoveryRequest) -> Result<Done, Refusal> {
        if !self.durable.level().has(Feature::Recovery) {
            refuse!(
                "a forced recovery needs format level 2, but the cluster is at level {}: bring a \
                 lost node back, or restore a backup into a new cluster",
                self.durable.level()
            );
        }
        self.check_no_foreign_replicas()?;
        for name in &request.lost {
            self.check_lost(name)?;
        }
        let (mut due, without_survivor) = self.plan_recovery(request)?;
        let more = !request.dry_run && due.len() > RECOVERED_PER_STEP;
        if !request.dry_run {
            due.truncate(RECOVERED_PER_STEP);
            for (recovery, survivor) in &due {
                self.order_recovery(recovery, *survivor);
            }
        }
        let groups = due.into_iter().map(|(recovery, _)| recovery).collect();
        Ok(Done::Recovery(RecoveryPlan { groups, without_survivor, more }))
    }

    /// Refuses a node that may still run its replicas.
    fn check_lost(&self, name: &str) -> Result<(), Refusal> {
        let Some(node) = self.live.nodes.get(name) else { return Ok(()) };
        if self.live.shown.nodes.contains(name) {
            if !self.has_lost_replicas(name) {
                refuse!("node `{name}` is alive: name only nodes that are lost for good");
            }
            return Ok(());
        }
        let silent_ms = self.live.now_ms.saturating_sub(node.heard_ms);
        if silent_ms < LOST_AFTER_MS {
            refuse!(
                "node `{name}` has been silent for only {} s and may be restarting: try again \
                 after {} s",
                silent_ms / 1000,
                LOST_AFTER_MS / 1000
            );
        }
        let reaches = |other: &&String| {
            self.report_of(other).is_none_or(|it| !it.unreachable.iter().any(|node| node == name))
        };
        if let Some(other) = self.live.shown.nodes.iter().find(reaches) {
            refuse!(
                "node `{other}` does not report `{name}` as unreachable, so `{name}` may be alive \
                 and only cut off from PD: stop it for good, and try again"
            );
        }
        Ok(())
    }

    fn plan_recovery(
        &self,
        request: &RecoveryRequest,
    ) -> Result<(Vec<Due>, Vec<GroupId>), Refusal> {
        let logs: BTreeMap<_, _> = request.logs.iter().map(|log| (log.replica, log)).collect();
        let (led, mut hosts) = (self.led(), self.hosts());
        let mut applied: BTreeMap<GroupId, u64> = BTreeMap::new();
        for status in self.live.nodes.values().flat_map(|node| node.replicas.iter()) {
            let highest = applied.entry(status.group).or_default();
            *highest = status.applied.index.max(*highest);
        }
        let (mut due, mut without_survivor) = (Vec::new(), Vec::new());
        for group in self.durable.groups.values().filter(|group| !led.contains(&group.id)) {
            let (node, log) = match self.fate(group, &request.lost, &logs)? {
                Fate::Unaffected => continue,
                Fate::Continues(replica, log) => (replica.node.clone(), Some(log)),
                Fate::NoSurvivor if request.recreate_empty => (free_node(&mut hosts, group)?, None),
                Fate::NoSurvivor => {
                    without_survivor.push(group.id);
                    continue;
                }
            };
            let kept_index = log.map_or(0, |log| log.last.index);
            let recovery = GroupRecovery {
                group: group.id,
                namespace: self.durable.namespaces[&group.namespace].info.spec.name.clone(),
                slots: group.slots,
                node,
                kept_index,
                last_write_ms: log.map_or(0, |log| log.clock_ms),
                known_lost_entries: applied
                    .get(&group.id)
                    .map_or(0, |it| it.saturating_sub(kept_index)),
            };
            due.push((recovery, log.map(|log| log.replica)));
        }
        Ok((due, without_survivor))
    }

    fn fate<'a>(
        &self,
        group: &'a GroupRecord,
        lost: &[String],
        logs: &BTreeMap<ReplicaId, &'a ReplicaLog>,
    ) -> Result<Fate<'a>, Refusal> {
        let is_gone = |replica: &ReplicaInfo| match self.live.shown.nodes.contains(&replica.node) {
            true => self.is_lost(replica) || group.is_superseded(replica),
            false => lost.contains(&replica.node),
        };
        if !group.all_replicas().any(|replica| lost.contains(&replica.node) && is_gone(replica)) {
            return Ok(Fate::Unaffected);
        }
        let log_of = |replica: &ReplicaInfo| {
            let is_alive = self.live.shown.nodes.contains(&replica.node) && self.is_intact(replica);
            logs.get(&replica.id).copied().filter(|log| is_alive && log.group == group.id)
        };
        let survivors: Vec<_> =
            group.all_replicas().filter_map(|it| Some((it, log_of(it)?))).collect();
        let survives = |id: &&ReplicaId| survivors.iter().any(|(replica, _)| replica.id == **id);
        // Raft's own order of logs. Only the first of it can win an election among the survivors.
        let best = (survivors.iter().copied().filter(|(_, log)| log.last.index > 0))
            .max_by_key(|(replica, log)| (log.last.term, log.last.index, replica.id));
        let has_majority =
            |voters: &Vec<ReplicaId>| voters.iter().filter(survives).count() * 2 > voters.len();
        if best.is_some_and(|(_, log)| log.voters.iter().all(has_majority)) {
            return Ok(Fate::Unaffected);
        }
        if let Some(silent) = group.all_replicas().find(|it| !is_gone(it) && log_of(it).is_none()) {
            refuse!(
                "node `{0}` has not reported its replica of group {1}, which may have the latest \
                 writes or complete a majority: start `{0}`, or name it as lost too",
                silent.node,
                group.id
            );
        }
        Ok(best.map_or(Fate::NoSurvivor, |(replica, log)| Fate::Continues(replica, log)))
    }

    fn order_recovery(&mut self, recovery: &GroupRecovery, survivor: Option<ReplicaId>) {
        self.forget_lossless();
        let durable = self.durable_mut();
        // An id is used up even for a survivor, so that each recovery has a higher barrier.
        let fresh = ReplicaId(durable.counters.replica);
        durable.counters.replica += 1;
        let (replica, barrier) = (survivor.unwrap_or(fresh), ReplicaId(durable.counters.replica));
        let group = durable.groups.get_mut(&recovery.group).expect("it was planned just now");
        group.replicas = vec![ReplicaInfo { id: replica, node: recovery.node.clone() }];
        group.former.clear();
        group.preferred_leader.clone_from(&recovery.node);
        // The syncer's learner may have entries of the lost history.
        group.tenure = None;
        group.forced = Some(ForcedRecovery { group: group.id, replica, barrier });
        let schedule = &mut durable.schedule;
        schedule.moves.retain(|step| step.group != recovery.group);
        schedule.transfers.remove(&recovery.group);
        schedule.rules.pinned_leaders.remove(&recovery.group);
        schedule.rules.issued_below = barrier;
        let id = schedule.begin(&OperationKind::ForceRecover);
        schedule.operation_mut(id).expect("it has begun").total += 1;
        self.live.forget_groups(|id| id == recovery.group);
        // The last heartbeats of the expelled replicas have positions of the lost history.
        let is_expelled = |it: &ReplicaStatus| it.group == recovery.group && it.replica != replica;
        for node in self.live.nodes.values_mut().filter(|it| it.replicas.iter().any(is_expelled)) {
            Arc::make_mut(&mut node.replicas).retain(|status| !is_expelled(status));
        }
    }

    /// Follows the orders in the map, and the operation that shows them.
    pub(super) fn finish_recoveries(&mut self) {
        let running = self.schedule().running(&OperationKind::ForceRecover);
        if running.is_none() && self.map.recoveries.is_empty() {
            return;
        }
        self.withdraw_orders();
        let Some(id) = running else { return };
        let left = self.durable.groups.values().filter(|group| group.forced.is_some()).count();
        let done = |operation: &Operation| operation.total.saturating_sub(left as u64);
        if self.schedule().operation(id).is_some_and(|operation| operation.done != done(operation))
            && let Some(operation) = self.schedule_mut().operation_mut(id)
        {
            operation.done = done(operation);
        }
        if left == 0 {
            self.schedule_mut().finish(id, OperationState::Done, "");
        }
    }

    /// Withdraws the orders that have been executed, in at most two records per step.
    fn withdraw_orders(&mut self) {
        let leaders = self.leaders();
        let is_done = |group: &&GroupRecord| {
            let order = group.forced.zip(leaders.get(&group.id));
            order.is_some_and(|(order, (_, leader))| leader.term >= order.term())
        };
        let mut done = self.durable.groups.values().filter(is_done).peekable();
        let Some(&first) = done.peek() else { return };
        let near = |group: &&GroupRecord| {
            group.namespace == first.namespace && group.id.0 - first.id.0 < GROUPS_PER_CHUNK
        };
        let done: Vec<GroupId> = done.take_while(near).map(|group| group.id).collect();
        for id in done {
            self.durable_mut().groups.entry(id).and_modify(|group| group.forced = None);
        }
    }
}

/// A group's recovery, and its survivor unless it starts again empty.
type Due = (GroupRecovery, Option<ReplicaId>);

/// The live node with the fewest replicas.
fn free_node(hosts: &mut [Host], group: &GroupRecord) -> Result<String, Refusal> {
    let Some(host) = hosts.iter_mut().filter(|host| host.alive).min_by_key(|host| host.replicas)
    else {
        refuse!("no node is alive to take group {}: start one", group.id);
    };
    host.replicas += 1;
    Ok(host.name.clone())
}
