//! Cuts a parent's rows and log entries into numbered batches for its children. No I/O.
//!
//! A checkpoint states this about a child: each row that the parent's log does not touch after
//! `log` equals the parent's, or else is absent and not before `next_row`. That remains true for
//! any earlier position or row, and when the child gets a part of the next entries or rows. So a
//! copy resumes from the least of each, and a batch that ends within an entry has the checkpoint
//! from before it.

use bytes::Bytes;
use flotilla_base::codec::DecodeError;
use flotilla_group::messages::backup::{Call, Position, Step};
use flotilla_group::messages::split::{
    CopyCheckpoint, Destination, SplitStep, split_destination_under,
};
use flotilla_model::entry::RowOp;
use flotilla_model::view::Row;
use flotilla_topology::ids::GroupId;
use flotilla_topology::routing::Routing;
use flotilla_topology::slot::SlotRange;

/// The size of a batch, unless a single row is larger.
const BATCH_BYTES: usize = 1 << 20;
/// What each operation counts for besides its bytes, which limits the operations of a batch.
const OP_BYTES: usize = 128;

fn op_bytes(op: &RowOp) -> usize {
    match op {
        RowOp::Put { key, value, .. } => key.len() + value.len(),
        RowOp::Delete { key } => key.len(),
        RowOp::DeleteRange { from, to } => from.len() + to.len(),
        RowOp::Message(_) => 0,
    }
}

/// The size of a batch, counted as for [`BATCH_BYTES`].
pub(super) fn batch_bytes(call: &Call) -> usize {
    let Call::Step { step: Step::Split(SplitStep::Load { ops, .. }), .. } = call else { return 0 };
    ops.iter().map(|op| op_bytes(op) + OP_BYTES).sum()
}

/// What is sent to one child.
pub(super) struct Child {
    pub(super) group: GroupId,
    slots: SlotRange,
    /// Batches that the child may lack. They stay here until it has acknowledged all of them.
    pub(super) unsent: Vec<Call>,
    /// The batches of this run, including the unsent ones.
    pub(super) batches: u64,
    /// The child's own position after the last acknowledged batch.
    pub(super) at: Position,
    /// The node that last acknowledged one.
    pub(super) leader: Option<String>,
    ops: Vec<RowOp>,
    bytes: usize,
}

impl Child {
    pub(super) fn new(group: GroupId, slots: SlotRange) -> Child {
        let (unsent, at, ops) = Default::default();
        Child { group, slots, unsent, batches: 0, at, leader: None, ops, bytes: 0 }
    }

    fn push(&mut self, op: RowOp, bytes: usize, run: u64, checkpoint: &CopyCheckpoint) {
        if self.bytes > 0 && self.bytes + bytes > BATCH_BYTES {
            self.end_batch(run, checkpoint);
        }
        self.bytes += bytes + OP_BYTES;
        self.ops.push(op);
    }

    fn end_batch(&mut self, run: u64, checkpoint: &CopyCheckpoint) {
        (self.batches, self.bytes) = (self.batches + 1, 0);
        let (ops, checkpoint) = (std::mem::take(&mut self.ops), checkpoint.clone());
        let load = SplitStep::Load { run, batch: self.batches, ops, checkpoint };
        self.unsent.push(Call::Step { group: self.group, step: Step::Split(load) });
    }
}

/// The checkpoint from which all children can continue. A child without one is empty. The parent's
/// log is retained from `held` on.
fn slowest(held: Position, children: &[Option<CopyCheckpoint>]) -> CopyCheckpoint {
    let known = children.iter().flatten();
    let log = known.clone().map(|it| it.log).min_by_key(|it| it.log_id.index).unwrap_or(held);
    match known.min_by_key(|it| (it.next_row.is_none(), it.next_row.clone())) {
        Some(least) if !children.contains(&None) => CopyCheckpoint { log, ..least.clone() },
        _ => CopyCheckpoint { log, next_row: Some(Bytes::new()), bytes: 0 },
    }
}

/// The batches for the children of one parent.
pub(super) struct Feed {
    pub(super) run: u64,
    routing: Routing,
    /// In the order of their slots, which with `skipped` are the parent's.
    pub(super) children: Vec<Child>,
    /// The slots of the children that a refill leaves alone, in order.
    pub(super) skipped: Vec<SlotRange>,
    /// What the children have once no batch is unsent.
    pub(super) checkpoint: CopyCheckpoint,
    /// The child of the latest row. The next row usually has the same.
    latest: usize,
}

impl Feed {
    fn new(run: u64, routing: Routing, children: Vec<Child>, checkpoint: CopyCheckpoint) -> Feed {
        Feed { run, routing, children, skipped: Vec::new(), checkpoint, latest: 0 }
    }

    /// Continues from what the children have stored: see [`slowest`]. A child keeps its earlier
    /// checkpoint while it has only a part of a batch. So an empty batch takes that back to this
    /// run's start, before any row goes back in time.
    pub(super) fn resume(
        run: u64,
        routing: Routing,
        children: Vec<Child>,
        (held, stored): (Position, &[Option<CopyCheckpoint>]),
    ) -> Feed {
        let mut feed = Feed::new(run, routing, children, slowest(held, stored));
        feed.checkpoint_all();
        feed
    }

    /// Adds the operations of the next entries of the log.
    pub(super) fn add_log(
        &mut self,
        entries: impl IntoIterator<Item = Vec<RowOp>>,
        end: Position,
    ) -> Result<(), FeedError> {
        for ops in entries {
            for op in ops {
                self.add(op)?;
            }
        }
        self.checkpoint.log = end;
        self.end_batches();
        Ok(())
    }

    /// Adds the next rows of a snapshot that was taken at the checkpoint's position.
    pub(super) fn add_rows(
        &mut self,
        rows: Vec<Row>,
        next: Option<Bytes>,
    ) -> Result<(), FeedError> {
        let mut bytes = 0;
        for (key, value) in rows {
            bytes += self.add(RowOp::Put { key, value, parts: 0 })?;
        }
        self.checkpoint.bytes += bytes as u64;
        self.checkpoint.next_row = next;
        self.end_batches();
        Ok(())
    }

    /// Makes sure that the last unsent batch of every child has the checkpoint, even of a child
    /// that gets no rows.
    pub(super) fn checkpoint_all(&mut self) {
        for child in &mut self.children {
            let has_it = matches!(
                child.unsent.last(),
                Some(Call::Step { step: Step::Split(SplitStep::Load { checkpoint, .. }), .. })
                    if *checkpoint == self.checkpoint
            );
            if !has_it {
                child.end_batch(self.run, &self.checkpoint);
            }
        }
    }

    fn end_batches(&mut self) {
        for child in self.children.iter_mut().filter(|it| !it.ops.is_empty()) {
            child.end_batch(self.run, &self.checkpoint);
        }
    }

    /// Returns the size of the operation.
    fn add(&mut self, op: RowOp) -> Result<usize, FeedError> {
        let bytes = op_bytes(&op);
        let (run, checkpoint, children) = (self.run, &self.checkpoint, &mut self.children[..]);
        match split_destination_under(&op, Some(self.routing))? {
            Destination::Slot(slot) => {
                if !children[self.latest].slots.contains(slot) {
                    let index = children.partition_point(|it| it.slots.last.0 < slot.0);
                    if index == children.len() || !children[index].slots.contains(slot) {
                        let index = self.skipped.partition_point(|it| it.last < slot);
                        let skipped = self.skipped.get(index).filter(|it| it.contains(slot));
                        return skipped.map(|_| bytes).ok_or(FeedError::ForeignSlot(slot.0));
                    }
                    self.latest = index;
                }
                children[self.latest].push(op, bytes, run, checkpoint);
            }
            Destination::All => {
                children.iter_mut().for_each(|it| it.push(op.clone(), bytes, run, checkpoint));
            }
            Destination::First
                if self.skipped.first().is_some_and(|it| it.first < children[0].slots.first) => {}
            Destination::First => children[0].push(op, bytes, run, checkpoint),
            Destination::Nowhere => {}
        }
        Ok(bytes)
    }
}

/// Why an operation has no child.
#[derive(Debug, thiserror::Error)]
pub(super) enum FeedError {
    #[error("a row that this version cannot copy: {0}")]
    Unreadable(#[from] DecodeError),
    #[error("a row of slot {0}, which belongs to another group")]
    ForeignSlot(u16),
}

#[cfg(test)]
mod tests;
