//! What a replica's applied state says about archives, restores and splits.

use crate::messages::backup::{InPlaceRun, LogHold, Progress};
use crate::messages::split::{CopyLoss, SplitGate, SplitRecord};
use bytes::Bytes;
use flotilla_model::entry::RowOp;
use flotilla_model::view::Rows;
use std::io;

/// A summary of the rows 0x73, 0x74, 0x78 and 0x7F, so that none is read while it is unused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct BackupFlags {
    /// An archive holds the group's log.
    pub archived: bool,
    /// A restore is loading, so reads are refused.
    pub loading: bool,
    /// A restore in place has not finished.
    pub restoring_in_place: bool,
    /// That restore is a rebuild.
    pub rebuilding: bool,
    pub(super) split_gate: SplitGate,
    /// The group is a sealed or opened child of a split.
    pub(super) has_lineage: bool,
    pub(super) copy_loss: CopyLoss,
}

impl BackupFlags {
    pub(super) fn read(rows: &dyn Rows) -> io::Result<BackupFlags> {
        let mut flags = BackupFlags::default();
        for row in [LogHold::ROW, Progress::ROW, InPlaceRun::ROW, SplitRecord::ROW] {
            flags.set(&row, rows.get(&row)?.as_ref())?;
        }
        Ok(flags)
    }

    /// Follows the operations of an entry. Its rows are sorted, so only the last ones matter.
    #[inline]
    pub(super) fn follow(&mut self, ops: &[RowOp]) -> io::Result<()> {
        for op in ops.iter().rev() {
            match op {
                RowOp::Message(_) => {}
                RowOp::Put { key, value, .. } if key.first() >= LogHold::ROW.first() => {
                    self.set(key, Some(value))?;
                }
                RowOp::Delete { key } if key.first() >= LogHold::ROW.first() => {
                    self.set(key, None)?
                }
                _ => break,
            }
        }
        Ok(())
    }

    #[cold]
    fn set(&mut self, row: &[u8], value: Option<&Bytes>) -> io::Result<()> {
        if row == LogHold::ROW {
            self.archived = value.is_some();
        } else if row == Progress::ROW {
            let progress = value.map(Progress::decode).transpose().map_err(io::Error::other)?;
            self.loading = progress.is_some_and(|progress| progress.loading);
        } else if row == InPlaceRun::ROW {
            let run = value.map(InPlaceRun::decode).transpose().map_err(io::Error::other)?;
            let run = run.unwrap_or_default();
            (self.restoring_in_place, self.rebuilding) =
                (run.progress.loading, run.is_rebuilding());
        } else if row == SplitRecord::ROW {
            let record = value.map(SplitRecord::decode).transpose().map_err(io::Error::other)?;
            let record = record.unwrap_or_default();
            (self.split_gate, self.has_lineage) = (record.gate, record.lineage.is_some());
            self.copy_loss = record.loss;
        }
        Ok(())
    }
}
