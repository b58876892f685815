//! Row 0x7F, in which a group keeps its part in splits, and the inheritance. Format level 5.

use super::{CopyCheckpoint, Lineage, SplitGate, SplitState};
use crate::messages::backup::{HOLDS_MAX, Hold, put_rows, take_rows};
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
    pub(crate) seal: Option<Seal>,
    /// In a sealed or opened child.
    pub(crate) lineage: Option<Lineage>,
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
pub(crate) struct Seal {
    pub(crate) attempt: Epoch,
    pub(crate) inheritance: Inheritance,
}

/// What each child gets from its frozen parent besides the copied rows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Inheritance {
    pub(crate) parent: GroupId,
    pub(crate) clock: Hlc,
    /// The holds of archives and exports.
    pub(crate) holds: Vec<Hold>,
    /// The indexes that are being built, each with the row at which its build continues.
    pub(crate) builds: Vec<(u8, Bytes)>,
    pub(crate) rows: Vec<Row>,
}

wire! { struct SplitRecord { gate, followed: option(Epoch(epoch: varint)), copy, seal, lineage }}
wire! { payload SplitRecord, VERSION, shared }
wire! { struct CopyRun { parent, run: u64, batches: varint, partial: option(varint), checkpoint }}
wire! { struct Seal { attempt: Epoch(epoch: varint), inheritance }}
wire! { struct Inheritance {
    parent,
    clock,
    holds: list(HOLDS_MAX, 1),
    builds: list(INDEXES_MAX, 2, tuple(index, row: bytes(usize::MAX))),
    rows: with(put_rows, take_rows),
}}
wire! { payload Inheritance, VERSION, shared }

impl SplitRecord {
    pub(crate) const ROW: [u8; 1] = [keys::SPLIT];

    pub(crate) fn read(rows: &dyn Rows) -> io::Result<SplitRecord> {
        let record = rows.get(&SplitRecord::ROW)?.map(|value| SplitRecord::decode(&value));
        Ok(record.transpose().map_err(io::Error::other)?.unwrap_or_default())
    }

    /// Whether the group is the source or a destination of a split's copy.
    pub(crate) fn is_copying(&self) -> bool {
        self.followed.is_some() || self.gate == SplitGate::Staged
    }

    /// The answer to a step. The node adds the position once the step is applied.
    pub(crate) fn state(&self) -> SplitState {
        let checkpoint = self.copy.as_ref().and_then(|copy| copy.checkpoint.clone());
        SplitState { gate: self.gate, checkpoint, lineage: self.lineage, ..SplitState::default() }
    }
}
