//! Copies one parent into its children with the real steps, as the split command does.

use super::super::group::SimGroup;
use super::super::world::{Broken, Step, World};
use super::At;
use bytes::Bytes;
use flotilla_group::context::GroupContext;
use flotilla_group::messages::backup::{Answer, Position};
use flotilla_group::messages::split::{
    CopyCheckpoint, Destination, SplitState, SplitStep, split_destination, split_rows,
};
use flotilla_model::Parts;
use flotilla_model::entry::{Entry, RowOp};
use flotilla_raft::Body;
use flotilla_topology::api::{SplitOrder, SplitRole};
use flotilla_topology::ids::GroupId;
use flotilla_topology::slot::SlotRange;
use flotilla_topology::stamp::Hlc;

/// Above the ids of the groups with which a history starts.
const FIRST_CHILD: u32 = 100;
/// The id of the command's only run.
const RUN: u64 = 1;

/// The copy of one parent.
pub(super) struct Feed {
    parent: At,
    pub(super) children: Vec<SimGroup>,
    checkpoint: CopyCheckpoint,
    batches: u64,
    /// The parent's last timestamp, once its children are sealed in the current attempt.
    pub(super) frozen: Option<Hlc>,
}

impl Feed {
    pub(super) fn has_all_rows(&self) -> bool {
        self.checkpoint.next_row.is_none()
    }

    /// The parent's operations since the checkpoint, and then about `bytes` of its next rows.
    fn read(&mut self, parent: &SimGroup, bytes: usize) -> Vec<RowOp> {
        let (mut ops, Position { log_id, mut guard, .. }) = (Vec::new(), self.checkpoint.log);
        for logged in &parent.log[log_id.index as usize..] {
            match &logged.body {
                Body::Blank => guard.blank(logged.log_id.term),
                Body::Membership(_) => {}
                Body::Normal(payload) => {
                    let entry = Entry::decode(payload).expect("entries are readable");
                    if guard.admit(logged.log_id.term, entry.header.evaluation) {
                        ops.extend(entry.ops);
                    }
                }
            }
        }
        self.checkpoint.log = end_of(parent);
        if let Some(from) = self.checkpoint.next_row.take() {
            let page = split_rows(&parent.state.rows, &from, bytes);
            let Ok(Answer::Rows { rows, next }) = page else { panic!("no rows: {page:?}") };
            let parts = Parts::NONE.0;
            ops.extend(rows.into_iter().map(|(key, value)| RowOp::Put { key, value, parts }));
            self.checkpoint.next_row = next;
        }
        ops
    }
}

fn end_of(group: &SimGroup) -> Position {
    let meta = &group.state.meta;
    Position { log_id: meta.applied, guard: meta.fence, time_ms: meta.clock.ms() }
}

fn is_for(op: &RowOp, index: usize, child: &SimGroup) -> bool {
    match split_destination(op).expect("a split knows every row") {
        Destination::Slot(slot) => child.context.slots.contains(slot),
        Destination::All => true,
        Destination::First => index == 0,
        Destination::Nowhere => false,
    }
}

fn unexpected(group: GroupId, answer: &Answer) -> Broken {
    Broken { invariant: "split", what: format!("group {group} answered {answer:?}") }
}

impl World {
    /// Creates `factor` children of a parent, and begins their copy.
    pub(super) fn begin_feed(&mut self, at: At, factor: usize) -> Step<Feed> {
        let GroupContext { group: parent, born_synced, origin, max_skew_ms, .. } =
            *self.clusters[at.0][at.1].context;
        let since = self.splits.orders[&at.0].epoch;
        let answer = self.ask_parent(at, SplitStep::Follow { since });
        if !matches!(answer, Answer::Split(_)) {
            return Err(unexpected(parent, &answer));
        }
        let (mut children, count) = (Vec::new(), self.clusters[at.0].len() * factor);
        for index in at.1 * factor..(at.1 + 1) * factor {
            let group = GroupId(FIRST_CHILD + self.splits.children);
            self.splits.children += 1;
            let slots = SlotRange::partition(index as u32, count as u32);
            let mut child =
                SimGroup::new(GroupContext { group, slots, born_synced, origin, max_skew_ms });
            child.is_child = true;
            self.ask_child(at.0, &mut child, SplitStep::Begin { parent, run: RUN })?;
            children.push(child);
        }
        let log = end_of(&self.clusters[at.0][at.1]);
        let checkpoint = CopyCheckpoint { log, next_row: Some(Bytes::new()), bytes: 0 };
        Ok(Feed { parent: at, children, checkpoint, batches: 0, frozen: None })
    }

    /// Sends the next batch to each child.
    pub(super) fn copy_some(&mut self, feed: &mut Feed) -> Step {
        let (at, bytes) = (feed.parent, self.rng.pick(&[1, 200, 5000]));
        let ops = feed.read(&self.clusters[at.0][at.1], bytes);
        feed.batches += 1;
        for (index, child) in feed.children.iter_mut().enumerate() {
            let ops = ops.iter().filter(|op| is_for(op, index, child)).cloned().collect();
            let (batch, checkpoint) = (feed.batches, feed.checkpoint.clone());
            self.ask_child(at.0, child, SplitStep::Load { run: RUN, batch, ops, checkpoint })?;
        }
        self.log(|| format!("{at:?} split: copied up to {}", feed.checkpoint.log.log_id));
        Ok(())
    }

    /// Freezes the parent, copies the rest and seals the children. Returns false if the parent
    /// cannot freeze yet.
    pub(super) fn seal_feed(&mut self, feed: &mut Feed) -> Step<bool> {
        let (at, attempt) = (feed.parent, self.splits.orders[&feed.parent.0].epoch);
        let (inheritance, frozen) = match self.ask_parent(at, SplitStep::Freeze { attempt }) {
            Answer::Split(SplitState { inheritance: Some(rows), frozen: Some(hlc), .. }) => {
                (rows, hlc)
            }
            Answer::Retry { .. } => {
                self.log(|| format!("{at:?} split: cannot freeze yet"));
                return Ok(false);
            }
            other => return Err(unexpected(self.clusters[at.0][at.1].context.group, &other)),
        };
        self.log(|| format!("{at:?} split: frozen at {frozen:?}"));
        self.copy_some(feed)?;
        for child in &mut feed.children {
            let (batches, inheritance, start) = (feed.batches, inheritance.clone(), end_of(child));
            let seal = SplitStep::Seal { run: RUN, batches, attempt, inheritance, start };
            self.ask_child(at.0, child, seal)?;
        }
        feed.frozen = Some(frozen);
        Ok(true)
    }

    fn ask_parent(&mut self, at: At, step: SplitStep) -> Answer {
        self.deliver_order(at);
        let clock = self.clock(at);
        let answer = self.clusters[at.0][at.1].ask_split(clock, step, &mut self.rng);
        self.witness(at);
        answer
    }

    fn ask_child(&mut self, cluster: usize, child: &mut SimGroup, step: SplitStep) -> Step {
        child.set_order(SplitOrder { role: SplitRole::Staged, ..self.splits.orders[&cluster] });
        if self.rng.chance(10) {
            child.elect(&mut self.rng, 0);
        }
        let clock = child.clock(self.now_ms, self.instant);
        match child.ask_split(clock, step, &mut self.rng) {
            Answer::Split(_) => Ok(()),
            other => Err(unexpected(child.context.group, &other)),
        }
    }
}
