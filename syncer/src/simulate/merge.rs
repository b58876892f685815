//! Simulated full syncs: the rows of a snapshot, from the leader or a lagging replica, are merged
//! chunk by chunk into one target group while everything else continues.

use super::changes::{Side, unlisted_difference};
use super::commands::KEYS;
use super::group::{Replica, SimGroup};
use super::rng::SimRng;
use flotilla_group::leader::{LeaderClock, Work};
use flotilla_group::messages::sync::Answer;
use flotilla_group::replica::export;
use flotilla_group::sync::full::changes::ChangedKeys;
use flotilla_group::sync::full::compare::{self, RangeDigest, RangeKeys, Step, Wanted};
use flotilla_group::sync::full::import_request::{
    ImportResult, StateRequest, StateStep, SyncSnapshotMeta,
};
use flotilla_model::full_state::{self, RangeRows, Resume, RowRange, Units};
use flotilla_topology::features::Feature;
use flotilla_topology::ids::ClusterId;
use flotilla_topology::slot::{Slot, SlotRange};
use std::collections::BTreeSet;
use tokio::sync::oneshot;

/// The next step of a full sync.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Open,
    Rows,
    Close,
    Done,
}

/// A full sync, which may be running, complete or abandoned.
pub struct FullSync {
    /// The indexes of the receiving cluster and group.
    pub to: (usize, usize),
    snapshot: SyncSnapshotMeta,
    state: Replica,
    id: u64,
    phase: Phase,
    /// Whether digests are compared, so that equal keys are skipped.
    compares: bool,
    /// The sender, if the full sync has yet to look for the changed keys.
    sender: Option<Side>,
    /// The keys to compare, or `None` for all.
    changed: Option<ChangedKeys>,
    left: Remaining,
    /// The chunks sent so far, from which late duplicates are drawn.
    sent: Vec<StateRequest>,
    answer: Option<Awaited>,
    /// The target is rejoining and drops deleted rows, so empty ranges are included too.
    rejoining: bool,
    closed: bool,
    /// Why the target has refused it.
    pub refusal: Option<String>,
}

/// The remaining work of a full sync. Both lists are consumed from the end.
#[derive(Debug, Clone, Default)]
struct Remaining {
    /// Slots that were not compared yet.
    slots: Vec<Slot>,
    /// The rows to send from the slots that were compared.
    wanted: Vec<Wanted>,
}

impl Remaining {
    fn is_empty(&self) -> bool {
        self.slots.is_empty() && self.wanted.is_empty()
    }
}

/// A step whose answer has not come yet.
struct Awaited {
    /// The phase after the step.
    phase: Phase,
    /// The remaining work after the step.
    left: Remaining,
    /// The row ranges of the step.
    rows: Vec<RowRange>,
    answer: oneshot::Receiver<Answer<ImportResult>>,
}

impl FullSync {
    /// Starts a full sync by taking a sync snapshot of the source group.
    pub fn start(
        source: &SimGroup,
        target: (usize, usize),
        slots: SlotRange,
        id: u64,
        rng: &mut SimRng,
    ) -> Option<FullSync> {
        let state = if rng.chance(50) { source.lagging.clone() } else { source.state.clone() };
        if state.meta.applied.index == 0 {
            return None;
        }
        let context = &source.context;
        let snapshot = export::snapshot_meta(context, &state.meta, &state.rows);
        let snapshot = snapshot.expect("rows in memory can be read");
        let slots = slots.common(&context.slots)?;
        Some(FullSync {
            to: target,
            snapshot,
            state,
            id,
            phase: Phase::Open,
            compares: rng.chance(50),
            sender: None,
            changed: None,
            left: Remaining { slots: slots_in_use(slots), wanted: Vec::new() },
            sent: Vec::new(),
            answer: None,
            rejoining: false,
            closed: false,
            refusal: None,
        })
    }

    /// Compares only the changed keys where that is possible, unless `all_rows` is set. Every fourth
    /// full sync stands for one whose logs are too short.
    pub fn with_scope(mut self, source: &SimGroup, all_rows: bool) -> FullSync {
        let is_supported = source.leader.policy.allows(Feature::ChangedKeys);
        if is_supported && !all_rows && !self.id.is_multiple_of(4) {
            self.sender = Side::new(&source.context, &self.state, &source.log);
        }
        self
    }

    fn changed_keys(&self, sender: &Side, target: &mut SimGroup) -> Option<ChangedKeys> {
        let receiver = Side::new(&target.context, &target.state, &target.log)?;
        let slots = self.snapshot.slots.common(&target.context.slots)?;
        let (ours, theirs) = (&self.state.rows, &target.state.rows);
        let mut keys = sender.add_keys(&receiver, ChangedKeys::default())?;
        let mut missed = None;
        if self.rejoining {
            keys = receiver.add_keys(sender, keys)?;
            missed = unlisted_difference((theirs, ours), slots, &keys);
        }
        missed = missed.or_else(|| unlisted_difference((ours, theirs), slots, &keys));
        target.partial_syncs.push(missed);
        Some(keys)
    }

    /// Whether the source replica would grant this snapshot to `peer` at this mesh version.
    pub fn is_given(&self, source: &SimGroup, peer: ClusterId, mesh: u64) -> bool {
        let refusal = export::refusal(&source.context, &self.state.rows, peer, mesh);
        refusal.expect("rows in memory can be read").is_none()
    }

    /// Whether the target has merged the whole snapshot.
    pub fn is_closed(&self) -> bool {
        self.closed
    }

    /// Whether nothing is left to do.
    pub fn is_done(&self) -> bool {
        self.phase == Phase::Done
    }

    /// Takes the answer to the last step, if there is one; false while it is awaited.
    fn take_answer(&mut self) -> bool {
        let Some(mut awaited) = self.answer.take() else { return true };
        match awaited.answer.try_recv() {
            Ok(Answer::Done(verdict @ (ImportResult::Done | ImportResult::Covers))) => {
                self.closed = self.phase == Phase::Close;
                self.rejoining |= verdict == ImportResult::Covers;
                (self.phase, self.left) = (awaited.phase, awaited.left);
            }
            Ok(Answer::Done(ImportResult::More { done, from })) => {
                self.requeue_rest(&awaited, done, from)
            }
            Ok(Answer::Done(ImportResult::Parked { .. }) | Answer::NotLeader(_)) => {}
            Ok(Answer::Refused { reason }) => {
                (self.phase, self.refusal) = (Phase::Done, Some(reason))
            }
            Ok(_) => self.phase = Phase::Done, // stale snapshot, or superseded
            Err(oneshot::error::TryRecvError::Empty) => {
                self.answer = Some(awaited);
                return false;
            }
            Err(oneshot::error::TryRecvError::Closed) => {} // lost with its leader: retry
        }
        true
    }

    /// Requeues the rest of a rejoin step that finished `done` ranges, and the next one up to
    /// `from`.
    fn requeue_rest(&mut self, awaited: &Awaited, done: usize, from: Resume) {
        let mut left = awaited.left.clone();
        let again = awaited.rows[done..].iter().rev().cloned();
        left.wanted.extend(again.map(Wanted::all));
        if let Some(next) = left.wanted.last_mut() {
            next.stretch.from = Some(from);
        }
        (self.phase, self.left) = (Phase::Rows, left);
    }

    /// Takes the next step at the target.
    pub fn step(&mut self, target: &mut SimGroup, clock: LeaderClock, rng: &mut SimRng) {
        if !self.take_answer() || self.is_done() {
            return;
        }
        let (origin, group) = (self.snapshot.origin, self.snapshot.group);
        let (mut ranges, mut left) = (Vec::new(), self.left.clone());
        let (step, phase) = match self.phase {
            Phase::Open => (StateStep::Open(self.snapshot.clone()), Phase::Rows),
            Phase::Rows => {
                if let Some(sender) = self.sender.take() {
                    self.changed = self.changed_keys(&sender, target);
                }
                let rows = self.rows(&mut left, target, rng);
                let phase = if left.is_empty() { Phase::Close } else { Phase::Rows };
                ranges = rows.iter().map(|one| one.stretch.clone()).collect();
                (self.carry(rows), phase)
            }
            _ => (StateStep::Close { origin, group }, Phase::Done),
        };
        let request = StateRequest { target: target.context.group, id: self.id, step };
        if matches!(request.step, StateStep::Chunk { .. }) {
            self.sent.push(request.clone());
        }
        let answer = submit(target, clock, request);
        self.answer = Some(Awaited { phase, left, rows: ranges, answer });
    }

    fn carry(&self, rows: Vec<RangeRows>) -> StateStep {
        let (origin, group) = (self.snapshot.origin, self.snapshot.group);
        if self.rejoining {
            return StateStep::Cover { origin, group, rows };
        }
        let effects = rows.into_iter().flat_map(|one| one.effects).collect();
        StateStep::Chunk { origin, group, effects }
    }

    /// Takes the rows for one step from the remaining work.
    fn rows(&self, left: &mut Remaining, target: &SimGroup, rng: &mut SimRng) -> Vec<RangeRows> {
        if left.wanted.is_empty() {
            // Compare only a few slots at a time, as a real request does, so that the target may
            // have changed before later slots are compared.
            let slots = left.slots.len() - left.slots.len().min(1 + rng.roll(3));
            left.wanted = self.find_wanted(left.slots.split_off(slots), target, rng);
        }
        let (mut rows, mut most) = (Vec::new(), 1 + rng.roll(4));
        while most > 0
            && let Some(mut want) = left.wanted.pop()
        {
            let mut stretch = want.stretch.clone();
            let mut effects = Vec::new();
            for unit in Units::of(&self.state.rows, &stretch, self.state.meta.clock.ms()) {
                let unit = unit.expect("rows in memory can be read");
                if !want.has(&unit.key) {
                    continue;
                }
                effects.push(full_state::encode_effect(&unit.effect));
                most -= 1;
                if most == 0 {
                    stretch.to = Some(unit.next.clone());
                    want.stretch.from = Some(unit.next);
                    left.wanted.push(want);
                    break;
                }
            }
            rows.push(RangeRows { stretch, effects });
        }
        rows
    }

    /// The rows to send from these slots, in reverse order: either all of them, or those that the
    /// real digest comparison selects, with random step sizes.
    fn find_wanted(&self, slots: Vec<Slot>, target: &SimGroup, rng: &mut SimRng) -> Vec<Wanted> {
        let readable = "rows in memory can be read";
        let (theirs, ours) = (&self.state.rows, &target.state.rows);
        let (stretch_rows, rows) = (1 + rng.roll(4) as u64, 1 + rng.roll(8) as u64);
        let step = Step { stretch_rows, rows, ..Step::USUAL };
        let mut wanted = Vec::new();
        for slot in slots.into_iter().rev() {
            if !self.compares && self.changed.is_none() {
                wanted.push(Wanted::all(RowRange::of_slot(slot)));
                continue;
            }
            let states = self.digests(slot, &step).expect(readable);
            for different in compare::differing(ours, &states).expect(readable) {
                let stretch = states[different.at].stretch.clone();
                if different.empty || self.rejoining {
                    wanted.push(Wanted::all(stretch));
                    continue;
                }
                let mut all = u64::MAX;
                let keys = compare::key_states(theirs, &stretch, &mut all).expect(readable);
                let keys = RangeKeys { stretch, keys: keys.unwrap_or_default() };
                wanted.extend(compare::wanted_of(ours, &[keys]).expect(readable));
            }
        }
        wanted.reverse();
        wanted
    }

    /// The digests of the rows to compare in a slot.
    fn digests(&self, slot: Slot, step: &Step) -> std::io::Result<Vec<RangeDigest>> {
        let (rows, mut states) = (&self.state.rows, Vec::new());
        if let Some(changed) = &self.changed {
            let mut ranges = changed.clone().take_step();
            ranges.retain(|range| range.slot == slot);
            while !ranges.is_empty() {
                let (some, rest) = compare::states_of(rows, &ranges, step)?;
                states.extend(some);
                ranges = rest;
            }
            return Ok(states);
        }
        let (slots, mut from) = (SlotRange { first: slot, last: slot }, None);
        loop {
            let page = compare::states(rows, slots, from, self.rejoining, step)?;
            states.extend(page.states);
            let Some(next) = page.next else { return Ok(states) };
            from = next.from;
        }
    }

    /// A chunk that was sent long ago arrives once more.
    pub fn repeat(&self, target: &mut SimGroup, clock: LeaderClock, rng: &mut SimRng) {
        if !self.sent.is_empty() {
            let request = self.sent[rng.roll(self.sent.len())].clone();
            drop(submit(target, clock, request));
        }
    }
}

/// The slots in a range that hold the simulator's keys, in descending order.
fn slots_in_use(slots: SlotRange) -> Vec<Slot> {
    let all = KEYS.iter().map(|key| Slot::of(key.as_bytes()));
    all.filter(|slot| slots.contains(*slot)).collect::<BTreeSet<_>>().into_iter().rev().collect()
}

fn submit(
    target: &mut SimGroup,
    clock: LeaderClock,
    request: StateRequest,
) -> oneshot::Receiver<Answer<ImportResult>> {
    let (answer, outcome) = oneshot::channel();
    target.submit(clock, Work::State { request, answer });
    outcome
}
