//! The steps of a split, and the state that it keeps in a group. They need format level 5.

mod record;
mod rows;
mod succession;

pub(crate) use record::{ChildSeal, CopyLoss, CopyRun, Inheritance, SplitRecord};
pub use rows::{Destination, split_destination, split_destination_under, split_rows};
pub(crate) use rows::{copied_ranges, inherited_rows};
pub use succession::Succession;

use crate::messages::backup::Position;
use bytes::Bytes;
use flotilla_base::codec::wire;
use flotilla_model::entry::RowOp;
use flotilla_topology::ids::{Epoch, GroupId};
use flotilla_topology::stamp::Hlc;

/// A step that the leader of a parent or a child evaluates. Each may be repeated. Its answer is
/// [`Answer::Split`](super::backup::Answer::Split), or `Gone` if its run or attempt is over.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SplitStep {
    /// Reads the state.
    Inspect,
    /// Creates a parent's [hold](super::backup::LogHold::SPLIT), unless it exists. The leader
    /// removes it for a map after `since` that shows no split, or the swap.
    Follow { since: Epoch },
    /// Stops a parent. Its log then changes no row that a child gets. A retired parent answers
    /// again, for a refill.
    Freeze { attempt: Epoch },
    /// Hands a staged child to a run of the command, whose batches count from 1.
    Begin { parent: GroupId, run: u64 },
    /// Applies operations of the parent to a child, unless it has this batch. This unseals it,
    /// and so is answered with `Retry` until the attempt of the seal is over.
    Load { run: u64, batch: u64, ops: Vec<RowOp>, checkpoint: CopyCheckpoint },
    /// Completes a child that has so many batches. `start` is its position after the last one.
    Seal { run: u64, batches: u64, attempt: Epoch, inheritance: Bytes, start: Position },
    /// Waits until a synced parent's peers have acknowledged its last timestamp. The node does the
    /// waiting: a leader only reads the state.
    Drain { frozen: Hlc },
}

/// How much of its parent a child has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CopyCheckpoint {
    /// The parent's log is applied up to here.
    pub log: Position,
    /// The first row that is not copied from a snapshot yet; `None` once all are.
    pub next_row: Option<Bytes>,
    /// The bytes of the rows before it, for the display of progress.
    pub bytes: u64,
}

/// Where the data of a child came from. The child keeps this after it has opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lineage {
    pub parent: GroupId,
    /// At this position of its own log, the child has the frozen parent's rows of its slots.
    /// Inherited holds start here.
    pub start: Position,
}

/// Whether a group serves.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum SplitGate {
    #[default]
    Open,
    /// A child that has not opened.
    Staged,
    /// A parent that this attempt has stopped.
    Frozen(Epoch),
}

impl SplitGate {
    /// Whether the group cannot tell if it has the writes of a mark. A staged child lacks its
    /// inheritance, and a frozen parent does not know the marks of its children.
    pub(crate) fn hides_arrival(self, may_be_of_child: bool) -> bool {
        match self {
            SplitGate::Open => false,
            SplitGate::Staged => true,
            SplitGate::Frozen(_) => may_be_of_child,
        }
    }
}

/// The state of a group after a step.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SplitState {
    pub gate: SplitGate,
    /// The group's applied position, which includes the step.
    pub at: Position,
    /// In a staged child, that of its last batch.
    pub checkpoint: Option<CopyCheckpoint>,
    /// In a sealed or opened child.
    pub lineage: Option<Lineage>,
    /// After [`SplitStep::Freeze`], what each child needs besides the copied rows.
    pub inheritance: Option<Bytes>,
    /// After [`SplitStep::Freeze`] of a synced group, its last timestamp.
    pub frozen: Option<Hlc>,
    /// Whether this child is not sealed although its map shows the swap. It must be copied again
    /// from its retired parent.
    pub needs_refill: bool,
}

wire! { enum SplitStep, "a step of a split (0 to 6)" {
    0 => Inspect,
    1 => Follow { since: Epoch(epoch: varint) },
    2 => Freeze { attempt: Epoch(epoch: varint) },
    3 => Begin { parent, run: u64 },
    4 => Load {
        run: u64,
        batch: varint,
        ops: list(usize::MAX, 2, methods(RowOp::encode, RowOp::decode)),
        checkpoint,
    },
    5 => Seal {
        run: u64,
        batches: varint,
        attempt: Epoch(epoch: varint),
        inheritance: bytes(usize::MAX),
        start: Position,
    },
    6 => Drain { frozen },
}}
wire! { struct CopyCheckpoint { log: Position, next_row: option(bytes(usize::MAX)), bytes: varint }}
wire! { struct Lineage { parent, start: Position }}
wire! { enum SplitGate, "the gate of a split (0 to 2)" {
    0 => Open,
    1 => Staged,
    2 => Frozen(attempt: Epoch(epoch: varint)),
}}
wire! { struct SplitState {
    gate,
    at: Position,
    checkpoint,
    lineage,
    inheritance: option(bytes(usize::MAX)),
    frozen,
    needs_refill,
}}
