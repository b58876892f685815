//! Operators' requests to the scheduler. Each records a goal, and the rounds do the work.
//!
//! A drain or a change of a namespace is tried on a copy of the placement first, and refused as a
//! whole if a group would lose its quorum or break the spread rule.

use super::leaders::TRANSFERS_MAX;
use super::operations::has_steps;
use crate::state::durable::GroupRecord;
use crate::state::{Done, Refusal, State, refuse};
use flotilla_topology::api::{
    NamespaceSpec, OperationKind, OperationState, Placement, SchedulePlan, ScheduleRequest,
};
use flotilla_topology::features::Feature;
use flotilla_topology::ids::{GroupId, NamespaceId, Role};
use flotilla_topology::placement::Change;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The settings of a namespace that `Alter` changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shape {
    replicas: u8,
    placement: Placement,
}

fn changed(operation: Option<u64>, lines: Vec<String>) -> SchedulePlan {
    SchedulePlan { changed: true, operation, lines }
}

fn unchanged(operation: Option<u64>, state: String) -> SchedulePlan {
    SchedulePlan { changed: false, operation, lines: vec![format!("{state}: nothing changes")] }
}

/// The replicas that a trial run has added to each node, and how many it has removed.
#[derive(Default)]
struct Tally {
    added: BTreeMap<String, usize>,
    removed: usize,
    /// The first move that has to wait for disk space.
    waits: Option<String>,
}

impl Tally {
    fn count(&mut self, group: GroupId, change: &Change<'_>, room: Result<(), String>) {
        if let (None, Err(why)) = (&self.waits, room) {
            self.waits = Some(format!("group {group} has to wait: {why}"));
        }
        for node in &change.add {
            *self.added.entry((*node).to_owned()).or_default() += 1;
        }
        self.removed += change.remove.len();
    }

    fn lines(&self) -> Vec<String> {
        let added = self.added.iter().map(|(node, n)| format!("node `{node}` gets {n} replicas"));
        let removed = format!("{} replicas are removed, and their data is deleted", self.removed);
        added.chain((self.removed > 0).then_some(removed)).chain(self.waits.clone()).collect()
    }
}

impl State {
    pub(in crate::state) fn schedule_request(
        &mut self,
        request: ScheduleRequest,
        dry_run: bool,
    ) -> Result<Done, Refusal> {
        if let Err(missing) = self.durable.level().require(Feature::Operations) {
            refuse!("operations need {missing}");
        }
        if self.listens() {
            return Ok(Done::NotYet);
        }
        self.check_no_foreign_replicas()?;
        let mut next = self.clone();
        let mut plan = match request {
            ScheduleRequest::Drain { node } => next.drain(node)?,
            ScheduleRequest::Undrain { node } => next.undrain(node)?,
            ScheduleRequest::Alter { namespace, replicas, datacenters, leader_datacenter } => {
                next.alter(namespace, replicas, (datacenters, leader_datacenter), dry_run)?
            }
            ScheduleRequest::TransferLeader { group, node } => next.transfer_leader(group, node)?,
            ScheduleRequest::SetPaused { paused } => next.set_paused(paused),
            ScheduleRequest::Cancel { operation } => next.cancel(operation)?,
        };
        match dry_run {
            true => plan.operation = None,
            false => *self = next,
        }
        Ok(Done::Scheduled(plan))
    }

    fn check_is_node(&self, name: &str) -> Result<(), Refusal> {
        if !self.durable.nodes.contains_key(name) {
            refuse!("there is no node `{name:.80}`: see `flotilla member list`");
        }
        Ok(())
    }

    /// Why a group's voters cannot be changed, if too few of them are up.
    fn check_majority_up(&self, group: &GroupRecord) -> Result<(), String> {
        let voters = group.voting();
        let up = voters.iter().filter(|it| self.is_up(it) && !group.is_superseded(it)).count();
        match up * 2 > voters.len() {
            true => Ok(()),
            false => Err(format!(
                "only {up} of its {} replicas are up, and a change needs a majority: start the \
                 others first",
                voters.len()
            )),
        }
    }

    fn drain(&mut self, node: String) -> Result<SchedulePlan, Refusal> {
        self.check_is_node(&node)?;
        let kind = OperationKind::Drain { node: node.clone() };
        let running = self.schedule().running(&kind);
        let hosts = |group: &GroupRecord| {
            group.replicas.iter().chain(&group.former).any(|replica| replica.node == node)
        };
        if self.schedule().rules.drained.contains(&node)
            && (running.is_some() || !self.durable.groups.values().any(hosts))
        {
            let state = if running.is_some() { "being drained" } else { "drained" };
            return Ok(unchanged(running, format!("node `{node}` is already {state}")));
        }
        self.schedule_mut().rules.drained.insert(node.clone());
        let mut lines = self.try_drain(&node)?.lines();
        lines.extend(self.full_sync_warning(hosts));
        lines.push(format!(
            "node `{node}` gets no new replicas; once it is empty, stop it and run {}",
            self.how_to_remove(Role::Node, &node)
        ));
        Ok(changed(Some(self.schedule_mut().begin(&kind)), lines))
    }

    /// Evacuates a node on a copy of the placement, after the nodes that are already draining.
    fn try_drain(&self, node: &str) -> Result<Tally, Refusal> {
        let (hosts, mut all) = (self.targets(), self.durable.members());
        let (mut planner, mut tally) = (self.planner(&hosts, &all), Tally::default());
        let others = self.schedule().rules.drained.iter().filter(|other| *other != node);
        for from in others.map(String::as_str).chain([node]) {
            for (group, members) in self.durable.groups.values().zip(&mut all) {
                if !members.nodes.contains(&from) {
                    continue;
                }
                members.former.clear();
                let size = self.group_size(group);
                let change = self
                    .evacuation(&planner, (group, &*members), from)
                    .map_err(|why| why.to_string());
                match self.check_majority_up(group).and(change) {
                    Ok(change) => {
                        if from == node {
                            let room = self.check_disks(&planner, group, &change);
                            tally.count(group.id, &change, room);
                        }
                        planner.apply_sized(members, size, &change);
                    }
                    Err(why) if from == node => {
                        refuse!("node `{node}` cannot be drained: group {}: {why}", group.id)
                    }
                    Err(_) => {}
                }
            }
        }
        Ok(tally)
    }

    fn full_sync_warning(&self, is_moved: impl Fn(&GroupRecord) -> bool) -> Option<String> {
        let lagging = self.lagging_groups();
        let groups = lagging.iter().filter_map(|id| self.durable.groups.get(id));
        let count = groups.filter(|group| is_moved(group)).count();
        (count > 0).then(|| {
            format!(
                "a linked cluster is far behind in {count} of these groups: new replicas may lack \
                 the log that it needs, and it then gets a full sync"
            )
        })
    }

    fn undrain(&mut self, node: String) -> Result<SchedulePlan, Refusal> {
        self.check_is_node(&node)?;
        if let Some(id) = self.schedule().running(&OperationKind::Drain { node: node.clone() }) {
            return self.cancel(id);
        }
        Ok(match self.schedule_mut().rules.drained.remove(&node) {
            true => changed(None, vec![format!("node `{node}` may have replicas again")]),
            false => unchanged(None, format!("node `{node}` is not drained")),
        })
    }

    fn alter(
        &mut self,
        name: String,
        replicas: Option<u8>,
        (datacenters, leader_datacenter): (Option<BTreeSet<String>>, Option<String>),
        dry_run: bool,
    ) -> Result<SchedulePlan, Refusal> {
        let info = self.find_namespace(&name)?;
        let placement = self.durable.placement(info.id).clone();
        let before = Shape { replicas: info.spec.replicas, placement: placement.clone() };
        let leader_datacenter = leader_datacenter.or(placement.leader_datacenter);
        let after = Shape {
            replicas: replicas.unwrap_or(before.replicas),
            placement: Placement {
                datacenters: datacenters.unwrap_or(placement.datacenters),
                leader_datacenter: leader_datacenter.filter(|name| !name.is_empty()),
            },
        };
        let kind = OperationKind::Alter { namespace: name.clone() };
        if after == before {
            let state = format!("namespace `{name}` already has these settings");
            return Ok(unchanged(self.schedule().running(&kind), state));
        }
        self.check_not_splitting(&info)?;
        let spec = NamespaceSpec { replicas: after.replicas, ..info.spec.clone() };
        crate::state::namespaces::check_spec(&spec)?;
        self.set_shape(info.id, &after);
        let refusal = |why| Refusal(format!("namespace `{name}` cannot be altered: {why}"));
        let mut lines = self.try_alter(info.id, &after).map_err(refusal)?;
        if !lines.is_empty() {
            lines.extend(self.full_sync_warning(|group| group.namespace == info.id));
        }
        lines.splice(..0, what_shape_means(&name, &before, &after, dry_run));
        let durable = self.durable_mut();
        if after.placement.leader_datacenter != before.placement.leader_datacenter {
            let is_other = |id: &GroupId| {
                durable.groups.get(id).is_some_and(|group| group.namespace != info.id)
            };
            durable.schedule.rules.pinned_leaders.retain(is_other);
        }
        let id = durable.schedule.begin(&kind);
        durable.schedule.undo.entry(id).or_insert(before);
        Ok(changed(Some(id), lines))
    }

    fn set_shape(&mut self, namespace: NamespaceId, shape: &Shape) {
        let durable = self.durable_mut();
        let Some(record) = durable.namespaces.get_mut(&namespace) else { return };
        record.info.spec.replicas = shape.replicas;
        let (rules, name) = (&mut durable.schedule.rules.namespaces, &record.info.spec.name);
        rules.remove(name);
        if shape.placement != Placement::default() {
            rules.insert(name.clone(), shape.placement.clone());
        }
    }

    /// Gives a namespace's groups their new shape on a copy of the placement.
    fn try_alter(&self, namespace: NamespaceId, shape: &Shape) -> Result<Vec<String>, String> {
        let (hosts, mut all) = (self.targets(), self.durable.members());
        let (mut planner, mut tally) = (self.planner(&hosts, &all), Tally::default());
        let (known, Placement { datacenters, leader_datacenter }) =
            (planner.datacenters(), &shape.placement);
        let mut named = datacenters.iter().chain(leader_datacenter);
        if let Some(unknown) = named.find(|name| !known.contains(name.as_str())) {
            let known = Vec::from_iter(known).join(", ");
            return Err(format!(
                "there is no datacenter `{unknown:.80}`; this cluster has {known}"
            ));
        }
        if let Some(name) = leader_datacenter.as_ref().filter(|it| !shape.placement.allows(it)) {
            return Err(format!("the leaders' datacenter `{name}` is not among the allowed ones"));
        }
        let groups = self.durable.groups.values().zip(&mut all);
        for (group, members) in groups.filter(|(group, _)| group.namespace == namespace) {
            let of_group = |why: String| format!("group {}: {why}", group.id);
            members.former.clear();
            let (before, size) = (members.nodes.clone(), self.group_size(group));
            while let Some(change) =
                planner.conform_sized(members, size, usize::from(shape.replicas))
            {
                self.check_majority_up(group).map_err(of_group)?;
                let change = change.map_err(|why| of_group(why.to_string()))?;
                let room = self.check_disks(&planner, group, &change);
                tally.count(group.id, &change, room);
                planner.apply_sized(members, size, &change);
            }
            if members.nodes == before {
                continue;
            }
            planner.check(members).map_err(|why| of_group(why.to_string()))?;
            let up = members.nodes.iter().filter(|node| self.live.shown.nodes.contains(**node));
            if up.count() * 2 <= members.nodes.len() {
                return Err(of_group("a majority of its new voters would be down".to_owned()));
            }
        }
        Ok(tally.lines())
    }

    fn transfer_leader(
        &mut self,
        id: GroupId,
        node: Option<String>,
    ) -> Result<SchedulePlan, Refusal> {
        let Some(group) = self.durable.groups.get(&id) else {
            refuse!("there is no group {id}: see `flotilla status --json`");
        };
        let Some(node) = node else {
            return Ok(match self.schedule_mut().rules.pinned_leaders.remove(&id) {
                true => changed(None, vec![format!("PD chooses the leader of group {id} again")]),
                false => unchanged(None, format!("PD already chooses the leader of group {id}")),
            });
        };
        self.check_is_node(&node)?;
        let Some(replica) = group.replicas.iter().find(|replica| replica.node == node) else {
            let nodes: Vec<&str> = group.replicas.iter().map(|it| it.node.as_str()).collect();
            refuse!("group {id} has no replica on `{node}`: choose one of {}", nodes.join(", "));
        };
        let (schedule, kind) =
            (self.schedule(), OperationKind::TransferLeader { group: id, node: node.clone() });
        let leads = self.leaders().get(&id).is_some_and(|(leader, _)| *leader == node);
        let running = schedule.running(&kind);
        if schedule.rules.pinned_leaders.contains(&id)
            && group.preferred_leader == node
            && (leads || running.is_some())
        {
            return Ok(unchanged(running, format!("group {id} already prefers node `{node}`")));
        }
        if !self.is_up(replica) || schedule.rules.drained.contains(&node) {
            refuse!("node `{node}` is down, damaged or drained: choose another leader");
        }
        if schedule.move_of(id).is_some() || !group.former.is_empty() {
            refuse!("the replicas of group {id} are being moved: see `flotilla operations`");
        }
        if schedule.transfers.len() >= 2 * TRANSFERS_MAX {
            refuse!("too many leader transfers are in flight: try again in a few seconds");
        }
        self.check_majority_up(group).map_err(|why| Refusal(format!("group {id}: {why}")))?;
        self.supersede_transfer(id);
        let line = format!(
            "node `{node}` leads group {id} whenever it is up, until its replica is moved or you \
             run `flotilla operations transfer-leader {id} --release`"
        );
        let operation = self.schedule_mut().begin(&kind);
        self.schedule_mut().rules.pinned_leaders.insert(id);
        self.start_transfer(operation, id, node);
        Ok(changed(Some(operation), vec![line]))
    }

    fn set_paused(&mut self, paused: bool) -> SchedulePlan {
        // From now on the operator's choice holds, whatever the configuration says.
        self.schedule_mut().paused_by_upgrade = false;
        if self.schedule().rules.paused == paused {
            let state = if paused { "already paused" } else { "not paused" };
            return unchanged(None, format!("automatic moves are {state}"));
        }
        self.schedule_mut().rules.paused = paused;
        let line = match paused {
            true => {
                "automatic moves are paused: PD starts no rebalancing and replaces no dead node \
                 until `flotilla operations resume`"
            }
            false => "automatic moves are resumed",
        };
        changed(None, vec![line.to_owned()])
    }

    fn cancel(&mut self, id: u64) -> Result<SchedulePlan, Refusal> {
        let Some(operation) = self.schedule().operation(id).cloned() else {
            refuse!("there is no operation {id}: see `flotilla operations`");
        };
        let kind = &operation.kind;
        if operation.state != OperationState::Running {
            let state = format!("operation {id} ({kind}) is already {}", operation.state.word());
            return Ok(unchanged(operation.state.is_active().then_some(id), state));
        }
        let mut lines =
            vec![format!("operation {id} ({kind}) is cancelled; its moves in flight are undone")];
        let undo = self.schedule().undo.get(&id).cloned();
        match (kind, undo) {
            (OperationKind::Drain { node }, _) => {
                self.schedule_mut().rules.drained.remove(node);
                lines.push(format!("node `{node}` may have replicas again"));
            }
            (OperationKind::Alter { namespace }, Some(before)) => {
                let info = self.find_namespace(namespace)?;
                self.set_shape(info.id, &before);
                lines.push(format!("namespace `{namespace}` returns to its previous settings"));
            }
            (OperationKind::TransferLeader { group, .. }, _) => {
                self.schedule_mut().rules.pinned_leaders.remove(group);
                lines.push(format!("PD chooses the leader of group {group} again"));
            }
            (OperationKind::Split { namespace }, _) => refuse!(
                "operation {id} is a split: cancel it with `flotilla namespace split {namespace} \
                 --cancel`"
            ),
            // PD would start it again in the next round.
            _ if kind.is_automatic() => lines.extend(self.set_paused(true).lines),
            _ if has_steps(kind) => refuse!(
                "operation {id} ({kind}) restores what its groups must have, and cannot be cancelled"
            ),
            _ => refuse!("operation {id} ({kind}) cannot be cancelled"),
        }
        let schedule = self.schedule_mut();
        schedule.transfers.retain(|_, operation| *operation != id);
        schedule.operation_mut(id).expect("it was found just above").state =
            OperationState::RollingBack;
        Ok(changed(Some(id), lines))
    }

    /// Drops the rules of nodes, namespaces and groups that are gone, so that they do not apply to
    /// a new one of the same name.
    pub(in crate::state) fn forget_rules(&mut self) {
        let durable = self.durable_mut();
        let (nodes, groups, schedule) = (&durable.nodes, &durable.groups, &mut durable.schedule);
        let exists =
            |name: &String| durable.namespaces.values().any(|it| it.info.spec.name == *name);
        schedule.rules.drained.retain(|node| nodes.contains_key(node));
        schedule.rules.lost_below.retain(|node, _| nodes.contains_key(node));
        schedule.rules.pinned_leaders.retain(|group| groups.contains_key(group));
        schedule.rules.namespaces.retain(|name, _| exists(name));
        for operation in schedule.operations.clone() {
            let is_orphan =
                matches!(&operation.kind, OperationKind::Alter { namespace } if !exists(namespace));
            if is_orphan && operation.state.is_active() {
                schedule.finish(
                    operation.id,
                    OperationState::Cancelled,
                    "the namespace was dropped",
                );
            }
        }
    }
}

/// What an operator should know about a namespace's new settings.
fn what_shape_means(name: &str, before: &Shape, after: &Shape, dry_run: bool) -> Vec<String> {
    let Placement { datacenters, leader_datacenter } = &after.placement;
    let allowed = Vec::from_iter(datacenters.iter().map(String::as_str)).join(", ");
    let mut lines = vec![format!(
        "namespace `{name}` {} {} replicas per group in {}, and its leaders in {}",
        if dry_run { "would have" } else { "has" },
        after.replicas,
        if allowed.is_empty() { "all datacenters" } else { &allowed },
        leader_datacenter.as_deref().unwrap_or("any of them")
    )];
    if after.replicas == 1 && before.replicas > 1 {
        lines.push("with one replica, the loss of a node loses data".to_owned());
    }
    if matches!(datacenters.len(), 1 | 2) && *datacenters != before.placement.datacenters {
        lines.push("with fewer than three datacenters, the loss of one can stop groups".to_owned());
    }
    lines
}
