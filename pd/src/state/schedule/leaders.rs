//! Evens out the load of the preferred leaders, within the datacenter that their namespace
//! asks for. A group's leader transfers its leadership when the map prefers another replica.
//!
//! The choice does not depend on which nodes are up, so a restart changes no preference.

use super::operations::Backlog;
use crate::state::State;
use crate::state::durable::GroupRecord;
use flotilla_topology::api::{OperationKind, OperationState};
use flotilla_topology::ids::{GroupId, NamespaceId};
use flotilla_topology::placement::{GroupLeader, Host, balance_leaders};
use std::collections::BTreeMap;

/// Leader transfers in flight. Each pauses its group's writes for some milliseconds.
pub(super) const TRANSFERS_MAX: usize = 16;

/// PD stops waiting for a transfer after this long. The preference stays in the map.
const TRANSFER_TIMEOUT_MS: u64 = 30_000;

impl State {
    /// Finishes the transfers that have happened or will not.
    pub(super) fn follow_transfers(&mut self) {
        let (now_ms, known) = (self.live.now_ms, &self.live.rounds.transfer_since_ms);
        let (mut since, mut ended) = (BTreeMap::new(), Vec::new());
        let leaders = self.leaders();
        for (&id, &operation) in &self.schedule().transfers {
            let since_ms = known.get(&id).copied().unwrap_or(now_ms);
            let Some(node) = self.durable.groups.get(&id).map(|it| &it.preferred_leader) else {
                ended.push((id, operation, Some("the group was dropped".to_owned())));
                continue;
            };
            if leaders.get(&id).is_some_and(|(leader, _)| leader == node) {
                ended.push((id, operation, None));
            } else if !self.live.shown.nodes.contains(node) {
                ended.push((id, operation, Some(format!("node `{node}` is down"))));
            } else if self.is_nearly_full(node)
                && self.live.shown.leader_overrides.contains_key(&id)
            {
                let why =
                    format!("the disk of node `{node}` is nearly full; it leads once it has room");
                ended.push((id, operation, Some(why)));
            } else if now_ms - since_ms >= TRANSFER_TIMEOUT_MS {
                let why = format!(
                    "node `{node}` lags or is unreachable, or the group is rebuilding a \
                     replica or has just had several elections; it stays preferred"
                );
                ended.push((id, operation, Some(why)));
            } else {
                since.insert(id, since_ms);
            }
        }
        self.live.rounds.transfer_since_ms = since;
        for (group, operation, failure) in ended {
            self.end_transfer(group, operation, failure);
        }
    }

    fn end_transfer(&mut self, group: GroupId, operation: u64, failure: Option<String>) {
        let schedule = self.schedule_mut();
        schedule.transfers.remove(&group);
        let kind = schedule.operation(operation).map(|operation| &operation.kind);
        let is_manual = matches!(kind, Some(OperationKind::TransferLeader { .. }));
        match failure {
            Some(why) if is_manual => schedule.finish(operation, OperationState::Failed, &why),
            _ => schedule.count_step(operation),
        }
    }

    /// Stops waiting for a group's transfer, because its preference changes again.
    pub(super) fn supersede_transfer(&mut self, group: GroupId) {
        self.live.rounds.transfer_since_ms.remove(&group);
        if let Some(&operation) = self.schedule().transfers.get(&group) {
            self.end_transfer(group, operation, Some("another leader was chosen".to_owned()));
        }
    }

    /// Starts the transfers that are due and allowed, and notes the others.
    pub(super) fn plan_leaders(&mut self, backlog: &mut Backlog) {
        let schedule = self.schedule();
        // Replica moves change which leaders are possible, so evening out comes after them.
        let evens_out = self.evens_out()
            && schedule.moves.is_empty()
            && !self.durable.groups.values().any(|it| self.awaits_load(&it.preferred_leader));
        if !evens_out && schedule.rules.namespaces.is_empty() {
            return;
        }
        let hosts = self.hosts().into_iter().map(|host| Host { alive: true, ..host });
        let (hosts, lagging): (Vec<Host>, _) = (hosts.collect(), self.lagging_groups());
        let catching_up = self.catching_up_groups();
        let choice = |group: &GroupRecord| {
            let is_fixed = schedule.rules.pinned_leaders.contains(&group.id)
                || schedule.move_of(group.id).is_some();
            let (preferred, mut voters) = (group.preferred_leader.clone(), self.candidates(group));
            let may_stay = voters.contains(&preferred);
            // A new leader would start a snapshot over, and a drain waits for that replica anyway.
            let is_drained = schedule.rules.drained.contains(&preferred)
                && group.replicas.iter().any(|replica| replica.node == preferred);
            let is_sending = catching_up.contains(&group.id) && (may_stay || is_drained);
            let stays = may_stay && (!evens_out || lagging.contains(&group.id));
            if is_fixed || is_sending || stays {
                voters = vec![preferred.clone()];
            }
            GroupLeader { group: group.id, voters, preferred: Some(preferred) }
        };
        let choices: Vec<GroupLeader> = self.durable.groups.values().map(choice).collect();
        // One batch at a time: half a chain of transfers is not more even than none.
        let room = if schedule.transfers.is_empty() { TRANSFERS_MAX } else { 0 };
        let mut decided = Vec::new();
        for (id, node) in self.choose_leaders(&hosts, &choices) {
            let group = &self.durable.groups[&id];
            if node == group.preferred_leader {
                continue;
            }
            let namespace = self.durable.namespaces[&group.namespace].info.spec.name.clone();
            let kind = match (OperationKind::Alter { namespace }) {
                alter if schedule.running(&alter).is_some() => alter,
                _ if schedule.rules.paused => continue,
                _ => OperationKind::BalanceLeaders,
            };
            match decided.len() < room {
                true => decided.push((kind, id, node)),
                false => backlog.add(&kind, 1, None),
            }
        }
        for (kind, group, node) in decided {
            let operation = self.schedule_mut().begin(&kind);
            self.start_transfer(operation, group, node);
        }
    }

    fn choose_leaders(&self, hosts: &[Host], groups: &[GroupLeader]) -> BTreeMap<GroupId, String> {
        let loads = if self.weighs() { self.group_loads() } else { Vec::new() };
        let loads: BTreeMap<_, _> =
            loads.iter().map(|it| (it.group, it.commands_per_second)).collect();
        // A node's averages are lost with its process, so its groups would look idle.
        let is_steady =
            self.durable.groups.values().all(|it| self.has_steady_load(&it.preferred_leader));
        let transfers_max = if is_steady { TRANSFERS_MAX } else { 0 };
        let under_way = self.schedule().is_under_way(&OperationKind::BalanceLeaders);
        balance_leaders(hosts, groups, &loads, transfers_max, under_way)
    }

    pub(super) fn start_transfer(&mut self, operation: u64, group: GroupId, node: String) {
        let durable = self.durable_mut();
        let record = durable.groups.get_mut(&group).expect("only known groups get leaders");
        record.preferred_leader = node;
        durable.schedule.transfers.insert(group, operation);
    }

    fn candidates(&self, group: &GroupRecord) -> Vec<String> {
        self.leader_candidates(group.namespace, group.replicas.iter().map(|it| &it.node))
    }

    /// The nodes that may be preferred: those in the leaders' datacenter if the group has any,
    /// and not drained if it has others.
    pub(super) fn leader_candidates<'a>(
        &self,
        namespace: NamespaceId,
        nodes: impl Iterator<Item = &'a String> + Clone,
    ) -> Vec<String> {
        let wanted = self.durable.placement(namespace).leader_datacenter.as_ref();
        let rank = |node: &String| {
            let datacenter = self.durable.nodes.get(node).map(|it| &it.info.datacenter);
            (wanted.is_some() && datacenter != wanted, self.schedule().rules.drained.contains(node))
        };
        let best = nodes.clone().map(rank).min();
        nodes.filter(|node| Some(rank(node)) == best).cloned().collect()
    }

    /// Prefers another replica, because a move removes the preferred one. A replica that stays is
    /// better than a new one: it can lead at once, and has the log that linked clusters need.
    pub(super) fn choose_other_leader(&mut self, id: GroupId) {
        self.supersede_transfer(id);
        let group = &self.durable.groups[&id];
        let (candidates, step) = (self.candidates(group), self.schedule().move_of(id));
        let best = group.replicas.iter().min_by_key(|replica| {
            let led = self.durable.groups.values().filter(|it| it.preferred_leader == replica.node);
            let is_new = step.is_some_and(|step| step.add.contains(replica));
            (!self.is_up(replica), is_new, !candidates.contains(&replica.node), led.count())
        });
        let node = best.expect("a group has at least one replica").node.clone();
        let durable = self.durable_mut();
        durable.schedule.rules.pinned_leaders.remove(&id);
        durable.groups.get_mut(&id).expect("it was found just above").preferred_leader = node;
    }
}
