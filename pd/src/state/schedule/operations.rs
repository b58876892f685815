//! The record of PD's operations, and the round that advances them.
//!
//! An operation stores its goal and its steps in flight, not a plan. Each round derives the
//! remaining work from the groups as they are, so a new PD leader simply continues, and repeating a
//! request changes nothing.
//!
//! Invariants:
//! * Nothing is stored or scheduled below format level 2: release 0.1.0 refuses a store with this
//!   record, and its nodes cannot shrink a group.
//! * A round runs only in a step that changes nothing else, so it has a transaction to itself.
//! * At most one operation of a kind is running.

use crate::state::State;
use flotilla_topology::api::{
    ClusterMap, Operation, OperationKind, OperationState, PlacementRules, ReplicaMove,
    ScheduleStatus,
};
use flotilla_topology::database::join_names;
use flotilla_topology::features::Feature;
use flotilla_topology::ids::{Epoch, GroupId, NamespaceId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The highest allowed [`ScheduleSettings::moves_max`].
pub const MOVES_MAX: usize = 16;

/// Finished operations that are kept.
const FINISHED_MAX: usize = 32;
/// The time between two rounds while an operation is active.
const ACTIVE_INTERVAL_MS: u64 = 200;
/// The same otherwise. A change of the map or of a node's liveness starts a round at once.
const IDLE_INTERVAL_MS: u64 = 2_000;

/// The configured part of scheduling.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScheduleSettings {
    /// Whether PD evens out replicas and leaders.
    pub rebalance: bool,
    /// How long a node must be down before its replicas are replaced; `None` for never.
    pub replace_after_ms: Option<u64>,
    /// Replica moves in flight. Replacements of dead nodes have as many again.
    pub moves_max: usize,
    /// The operator has not set that limit, so a large cluster may make more moves.
    pub scales_moves: bool,
    /// The configuration has the table `schedule`, so its operator expects automatic moves.
    pub configured: bool,
}

impl Default for ScheduleSettings {
    fn default() -> ScheduleSettings {
        ScheduleSettings {
            rebalance: true,
            replace_after_ms: Some(600_000),
            moves_max: 4,
            scales_moves: true,
            configured: false,
        }
    }
}

/// The store's record `schedule`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Schedule {
    /// As in the map, without `joining`, which follows from `moves`.
    pub rules: PlacementRules,
    /// The id of the newest operation.
    pub last_operation: u64,
    /// The active operations and the most recently finished ones, in no order.
    pub operations: Vec<Operation>,
    /// Replica moves in flight, at most one for each group.
    pub moves: Vec<ReplicaMove>,
    /// The operation of each group whose preferred leader has changed and does not lead yet.
    pub transfers: BTreeMap<GroupId, u64>,
    /// What cancelling an active `Alter` operation restores, by operation.
    pub undo: BTreeMap<u64, super::requests::Shape>,
    /// The epoch of the last rollback. A leader with an older map may still promote the replica
    /// that was taken back, so its list of voters proves nothing.
    pub rollback_epoch: Epoch,
    /// The upgrade from format level 1 has paused automatic moves, and no operator has.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub paused_by_upgrade: bool,
    /// The format level has risen, and an archiver may not have shown yet that it can read it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub level_has_risen: bool,
    /// The incarnation of a forced rejoin that has not yet requested the comparison of all rows.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub compare_all_from: Option<flotilla_topology::ids::Incarnation>,
    /// The staging namespaces of splits whose copy may be wrong. PD drops them instead of swapping.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub spoiled_splits: BTreeSet<NamespaceId>,
}

impl Schedule {
    /// The rules of a map, for a store that continues at `epoch`. Operations that the rules call
    /// for begin again, and moves in flight are finished by their leaders.
    pub fn recovered(map: &ClusterMap, epoch: Epoch) -> Schedule {
        let rules = PlacementRules { joining: Default::default(), ..map.placement.clone() };
        let rollback_epoch = if map.placement.joining.is_empty() { Epoch(0) } else { epoch };
        Schedule { rules, rollback_epoch, ..Schedule::default() }
    }

    /// The rules as the map shows them.
    pub fn published(&self) -> PlacementRules {
        let joining = self.moves.iter().flat_map(|step| &step.add).map(|replica| replica.id);
        PlacementRules { joining: joining.collect(), ..self.rules.clone() }
    }

    pub fn operation(&self, id: u64) -> Option<&Operation> {
        self.operations.iter().find(|operation| operation.id == id)
    }

    pub fn operation_mut(&mut self, id: u64) -> Option<&mut Operation> {
        self.operations.iter_mut().find(|operation| operation.id == id)
    }

    /// The id of the running operation of this kind.
    pub fn running(&self, kind: &OperationKind) -> Option<u64> {
        let mut running = self.operations.iter().filter(|it| it.state == OperationState::Running);
        running.find(|operation| operation.kind == *kind).map(|operation| operation.id)
    }

    /// The id of the running operation of this kind, which begins now if there is none.
    pub fn begin(&mut self, kind: &OperationKind) -> u64 {
        self.running(kind).unwrap_or_else(|| {
            self.last_operation += 1;
            let (id, kind, state) = (self.last_operation, kind.clone(), OperationState::Running);
            let detail = String::new();
            self.operations.push(Operation { id, kind, state, done: 0, total: 0, detail });
            id
        })
    }

    /// Ends an operation, and drops the one that finished first if too many are kept.
    pub fn finish(&mut self, id: u64, state: OperationState, detail: &str) {
        let Some(index) = self.operations.iter().position(|it| it.id == id) else { return };
        let mut operation = self.operations.remove(index);
        (operation.state, operation.detail) = (state, detail.to_owned());
        if state == OperationState::Done {
            operation.total = operation.done;
        }
        self.operations.push(operation);
        self.undo.remove(&id);
        self.transfers.retain(|_, operation| *operation != id);
        let is_finished = |operation: &Operation| !operation.state.is_active();
        if self.operations.iter().filter(|it| is_finished(it)).count() > FINISHED_MAX
            && let Some(first) = self.operations.iter().position(is_finished)
        {
            self.operations.remove(first);
        }
    }

    pub fn move_of(&self, group: GroupId) -> Option<&ReplicaMove> {
        self.moves.iter().find(|step| step.group == group)
    }

    pub(in crate::state) fn count_step(&mut self, id: u64) {
        if let Some(operation) = self.operation_mut(id) {
            operation.done += 1;
        }
    }

    /// Whether an operation of this kind is running and has started a step. This is all the state
    /// that hysteresis needs, so it survives a change of PD leader.
    pub(super) fn is_under_way(&self, kind: &OperationKind) -> bool {
        let running = self.running(kind).and_then(|id| self.operation(id));
        running.is_some_and(|it| it.done + self.in_flight(it.id) > 0)
    }

    fn in_flight(&self, id: u64) -> u64 {
        let moves = self.moves.iter().filter(|step| step.operation == id).count();
        (moves + self.transfers.values().filter(|operation| **operation == id).count()) as u64
    }
}

/// What the scheduler knows beyond its record. A new PD leader starts without it.
#[derive(Debug, Clone, Default)]
pub(in crate::state) struct Rounds {
    /// When the last round ran, and the epoch that it saw.
    last: Option<(u64, Epoch)>,
    /// Since when each live node has been up, as of the last round.
    pub(super) up_since_ms: Arc<BTreeMap<String, u64>>,
    /// Since when each leader transfer has been in flight.
    pub(super) transfer_since_ms: BTreeMap<GroupId, u64>,
    /// What each blocked operation waits for.
    waiting: Arc<BTreeMap<u64, String>>,
    /// The move that rebalancing leaves out for lack of disk space. It is no operation, because
    /// with disks of different sizes it would never end.
    pub(super) no_room: Option<String>,
    /// The replicas whose space their nodes are about to get back.
    pub(super) departures: super::space::Departures,
}

/// The steps that one round found and did not start.
#[derive(Debug, Default)]
pub(super) struct Backlog(Vec<Remaining>);

#[derive(Debug)]
struct Remaining {
    kind: OperationKind,
    steps: u64,
    /// What blocks the first blocked step.
    obstacle: Option<String>,
}

impl Backlog {
    pub fn add(&mut self, kind: &OperationKind, steps: u64, obstacle: Option<String>) {
        match self.0.iter_mut().find(|known| known.kind == *kind) {
            Some(known) => {
                known.steps += steps;
                known.obstacle = known.obstacle.take().or(obstacle);
            }
            None => self.0.push(Remaining { kind: kind.clone(), steps, obstacle }),
        }
    }

    fn of(&self, operation: &Operation) -> Option<&Remaining> {
        let found = self.0.iter().find(|known| known.kind == operation.kind);
        found.filter(|_| operation.state == OperationState::Running)
    }
}

impl State {
    pub(in crate::state) fn schedule(&self) -> &Schedule {
        &self.durable.schedule
    }

    pub(in crate::state) fn schedule_mut(&mut self) -> &mut Schedule {
        &mut self.durable_mut().schedule
    }

    /// Whether PD may schedule at all. A store that is out of date would issue ids twice.
    fn can_schedule(&self) -> bool {
        self.durable.level().has(Feature::Operations)
            && self.behind().is_none()
            && self.check_no_foreign_replicas().is_ok()
    }

    /// Whether the last round saw the current map and the same live nodes.
    fn is_examined(&self) -> bool {
        let rounds = &self.live.rounds;
        rounds.last.is_some_and(|(_, epoch)| epoch == self.durable.counters.epoch)
            && rounds.up_since_ms.keys().eq(&self.live.shown.nodes)
    }

    /// Advances all operations by one round, if that is due.
    pub(in crate::state) fn advance_operations(&mut self) {
        let now_ms = self.live.now_ms;
        let is_active = self.schedule().operations.iter().any(|it| it.state.is_active());
        let interval_ms = if is_active { ACTIVE_INTERVAL_MS } else { IDLE_INTERVAL_MS };
        let is_recent = self.live.rounds.last.is_some_and(|(ms, _)| now_ms - ms < interval_ms);
        // After PD's start a node counts as alive before it has been heard from.
        let guesses = self.live.unheard.iter().any(|node| self.live.shown.nodes.contains(node));
        if (is_recent && self.is_examined()) || guesses || !self.can_schedule() {
            return;
        }
        let known = &self.live.rounds.up_since_ms;
        let since = |node: &String| (node.clone(), known.get(node).copied().unwrap_or(now_ms));
        let up_since_ms = self.live.shown.nodes.iter().map(since).collect();
        self.live.rounds.up_since_ms = Arc::new(up_since_ms);
        self.live.rounds.last = Some((now_ms, self.durable.counters.epoch));

        let mut backlog = Backlog::default();
        self.follow_moves();
        self.follow_transfers();
        self.plan_moves(&mut backlog);
        self.note_departures();
        self.plan_leaders(&mut backlog);
        self.count_rebuilds(&mut backlog);
        self.record_progress(&backlog);
    }

    /// Begins an operation for all work that has none, and ends those without work.
    fn record_progress(&mut self, backlog: &Backlog) {
        let mut schedule = self.schedule().clone();
        for remaining in &backlog.0 {
            schedule.begin(&remaining.kind);
        }
        let mut waiting = BTreeMap::new();
        for operation in schedule.operations.clone() {
            if !operation.state.is_active() || !has_steps(&operation.kind) {
                continue;
            }
            let (id, remaining) = (operation.id, backlog.of(&operation));
            let (steps, in_flight) = (remaining.map_or(0, |it| it.steps), schedule.in_flight(id));
            let record = schedule.operation_mut(id).expect("only finished operations are dropped");
            if matches!(record.kind, OperationKind::Rebuild { .. }) {
                record.done = record.total.saturating_sub(steps);
            }
            if steps + in_flight == 0 {
                let (state, detail) = self.ending(&operation);
                schedule.finish(id, state, &detail);
                continue;
            }
            record.total = record.done + in_flight + steps;
            waiting.extend(remaining.and_then(|it| it.obstacle.clone()).map(|why| (id, why)));
        }
        self.live.rounds.waiting = Arc::new(waiting);
        if schedule != *self.schedule() {
            *self.schedule_mut() = schedule;
        }
    }

    /// How an operation ends that has no step left.
    fn ending(&self, operation: &Operation) -> (OperationState, String) {
        let hosts = |node: &str| {
            let mut replicas = self.durable.groups.values().flat_map(|group| &group.replicas);
            replicas.any(|replica| replica.node == node)
        };
        match &operation.kind {
            _ if operation.state == OperationState::RollingBack => {
                (OperationState::Cancelled, String::new())
            }
            kind if kind.is_automatic() && self.schedule().rules.paused => {
                (OperationState::Cancelled, "automatic moves were paused".to_owned())
            }
            OperationKind::Replace { node } if hosts(node) => {
                (OperationState::Cancelled, "the node is no longer due for replacement".to_owned())
            }
            _ => (OperationState::Done, String::new()),
        }
    }

    /// The operations, for the cluster's status.
    pub(in crate::state) fn schedule_status(&self) -> ScheduleStatus {
        self.schedule_with_copies(|_| true)
    }

    /// The operations, with the progress of the copies of those kinds that are `wanted`.
    fn schedule_with_copies(&self, wanted: fn(&OperationKind) -> bool) -> ScheduleStatus {
        let Schedule { rules, operations, moves, .. } = self.schedule();
        let mut operations = operations.clone();
        operations.sort_by_key(|operation| operation.id);
        for operation in operations.iter_mut().filter(|it| it.state == OperationState::Running) {
            if let Some(why) = self.live.rounds.waiting.get(&operation.id) {
                operation.detail.clone_from(why);
            }
            if wanted(&operation.kind) {
                self.add_copies(operation);
            }
        }
        let due = self.can_schedule() && !self.is_examined();
        ScheduleStatus { operations, moves: moves.clone(), paused: rules.paused, due }
    }

    /// The operations as stored, for the log and the metrics.
    pub fn operations(&self) -> &[Operation] {
        &self.schedule().operations
    }

    /// Operations are notices rather than problems: the cluster serves as usual meanwhile.
    pub(in crate::state) fn schedule_notices(&self, lines: &mut Vec<String>) {
        // A replica that is rebuilt is a problem, and that line has its progress.
        let status = self.schedule_with_copies(|it| !matches!(it, OperationKind::Rebuild { .. }));
        for Operation { id, kind, state, done, total, detail } in status.active() {
            if matches!(kind, OperationKind::Split { .. }) {
                continue; // `split_notices` has its progress
            }
            let (state, colon) = (state.word(), if detail.is_empty() { "" } else { ": " });
            lines.push(format!(
                "operation {id} ({kind}) is {state}, {done} of {total} steps done{colon}{detail}"
            ));
        }
        lines.extend(self.single_replica_notice());
        if let Some(why) = &self.live.rounds.no_room {
            lines.push(format!("rebalancing waits for disk space: {why}"));
        }
        if self.schedule().rules.paused {
            let since = if self.schedule().paused_by_upgrade { " since the upgrade" } else { "" };
            lines.push(format!(
                "automatic moves are paused{since}, so no dead node is replaced: resume them with \
                 `flotilla operations resume`"
            ));
        }
    }

    /// Namespaces keep their one replica when a cluster grows from one node.
    fn single_replica_notice(&self) -> Option<String> {
        let nodes =
            self.map.nodes.iter().filter(|it| !self.map.placement.drained.contains(&it.name));
        let single = self.map.served_namespaces().filter(|it| it.spec.replicas == 1);
        let names = join_names(single.map(|it| it.spec.name.as_str()));
        (nodes.count() >= 3 && !names.is_empty()).then(|| {
            format!(
                "the groups of {names} have one replica, which is lost with its node: for three, \
                 run `flotilla namespace alter NAME --replicas 3`, where NAME may be `0-15`"
            )
        })
    }
}

/// Whether an operation consists of the replica moves and leader transfers of these rounds. Any
/// other kind is advanced and finished by its own code.
pub(super) fn has_steps(kind: &OperationKind) -> bool {
    kind.is_automatic()
        || matches!(
            kind,
            OperationKind::Drain { .. }
                | OperationKind::Rebuild { .. }
                | OperationKind::Alter { .. }
                | OperationKind::TransferLeader { .. }
        )
}
