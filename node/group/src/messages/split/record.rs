//! Row 0x7F, in which a group keeps its part in splits, and the inheritance. Format level 5.

use super::succession::Succession;
use super::{CopyCheckpoint, Lineage, SplitGate, SplitState};
use crate::messages::backup::{HOLDS_MAX, LogHold, put_rows, take_rows};
use bytes::Bytes;
use flotilla_base::codec::wire;
use flotilla_model::index::INDEXES_MAX;
use flotilla_model::keys;
use flotilla_model::view::{Row, Rows};
use flotilla_topology::ids::{Epoch, GroupId};
use flotilla_topology::stamp::Hlc;
use std::io;

const VERSION: u8 = 1;

/// The value of the row. A group without the row has the default.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct SplitRecord {
    pub(crate) gate: SplitGate,
    /// In a parent with the copy's hold, the epoch of a map that showed the split.
    pub(crate) followed: Option<Epoch>,
    /// In a staged child that a run has begun.
    pub(crate) copy: Option<CopyRun>,
    /// In a staged child that is complete.
    pub(crate) seal: Option<ChildSeal>,
    /// In a sealed or opened child.
    pub(crate) lineage: Option<Lineage>,
    /// In an opened child of a synced parent.
    pub(crate) succession: Option<Succession>,
    /// In an opened child, the groups that had its slots before. The parent is last.
    pub(crate) ancestors: Vec<GroupId>,
    pub(crate) loss: CopyLoss,
    /// A closed group has had a cold start, which its history does not show yet.
    pub(crate) had_cold_start: bool,
    /// A staged child could not open after the swap, and is copied again.
    pub(crate) is_refilling: bool,
}

/// What a parent or a staged child has lost in a repair or a forced recovery during the copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) enum CopyLoss {
    #[default]
    None,
    /// Only entries after the freeze. They have changed no key if PD swapped in that attempt.
    AfterFreeze,
    Rows,
}

/// What a child has got from the current run of the command.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct CopyRun {
    pub(crate) parent: GroupId,
    pub(crate) run: u64,
    pub(crate) batches: u64,
    /// The applied operations of the next batch, while that takes several entries.
    pub(crate) partial: Option<u64>,
    pub(crate) checkpoint: Option<CopyCheckpoint>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ChildSeal {
    pub(crate) attempt: Epoch,
    pub(crate) inheritance: Inheritance,
}

/// What each child gets from its frozen parent besides the copied rows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Inheritance {
    pub(crate) parent: GroupId,
    pub(crate) clock: Hlc,
    /// The holds of archives and exports.
    pub(crate) holds: Vec<LogHold>,
    /// The indexes that are being built, each with the row at which its build continues.
    pub(crate) builds: Vec<(u8, Bytes)>,
    pub(crate) rows: Vec<Row>,
    /// The parent's own ancestors.
    pub(crate) ancestors: Vec<GroupId>,
}

wire! { struct SplitRecord {
    gate,
    followed: option(Epoch(epoch: varint)),
    copy,
    seal,
    lineage,
    succession,
    ancestors: list(usize::MAX, 1),
    loss,
    had_cold_start,
    is_refilling,
}}
wire! { enum CopyLoss, "a loss during a split (0 to 2)" {
    0 => None,
    1 => AfterFreeze,
    2 => Rows,
}}
wire! { payload SplitRecord, VERSION, shared }
wire! { struct CopyRun { parent, run: u64, batches: varint, partial: option(varint), checkpoint }}
wire! { struct ChildSeal { attempt: Epoch(epoch: varint), inheritance }}
wire! { struct Inheritance {
    parent,
    clock,
    holds: list(HOLDS_MAX, 1),
    builds: list(INDEXES_MAX, 2, tuple(index, row: bytes(usize::MAX))),
    rows: with(put_rows, take_rows),
    ancestors: list(usize::MAX, 1),
}}
wire! { payload Inheritance, VERSION, shared }

impl SplitRecord {
    pub(crate) const ROW: [u8; 1] = [keys::SPLIT];

    pub(crate) fn read(rows: &dyn Rows) -> io::Result<SplitRecord> {
        let record = rows.get(&SplitRecord::ROW)?.map(|value| SplitRecord::decode(&value));
        Ok(record.transpose().map_err(io::Error::other)?.unwrap_or_default())
    }

    /// Whether the group is the source or a destination of a split's copy, or may be for a refill.
    pub(crate) fn is_copying(&self) -> bool {
        self.followed.is_some() || self.gate != SplitGate::Open
    }

    /// Whether the copy must not be swapped in or opened.
    pub(crate) fn is_spoiled(&self) -> bool {
        self.loss != CopyLoss::None
    }

    /// The answer to a step. The node adds the position once the step is applied.
    pub(crate) fn state(&self) -> SplitState {
        let checkpoint = self.copy.as_ref().and_then(|copy| copy.checkpoint.clone());
        SplitState {
            gate: self.gate,
            checkpoint,
            lineage: self.lineage,
            needs_refill: self.is_refilling && self.seal.is_none(),
            ..SplitState::default()
        }
    }
}
