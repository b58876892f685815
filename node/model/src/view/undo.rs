//! Undo log of one command's changes to the overlay, so that a command that exceeds the write limit
//! can be rolled back.

use super::deleted::Replaced;
use super::ends::EndGaps;
use super::{OP_OVERHEAD_BYTES, Overlay, Pending, ROW_OVERHEAD_BYTES, RowWrite, View};
use crate::Parts;
use bytes::Bytes;
use std::ops::Range;

/// The capacity of the undo log that is kept between commands.
const CAPACITY_KEPT: usize = 1024;

#[derive(Debug)]
enum Change {
    /// A written row, with its previous state in the overlay and in the open entry.
    Row { key: Bytes, pending: Option<Pending>, of_entry: Option<Parts> },
    /// A deleted range, and which ones it replaced.
    Range { range: Range<Bytes>, replaced: Vec<Replaced> },
    /// The last message of the open entry.
    Message,
}

/// Changes since a command began, in order.
#[derive(Debug, Default)]
pub(super) struct Undo {
    is_on: bool,
    changes: Vec<Change>,
    /// The size of the open entry when the command began.
    entry_bytes: usize,
    entry_places: usize,
}

impl Undo {
    pub(super) fn row(&mut self, key: Bytes, pending: Option<Pending>, of_entry: Option<Parts>) {
        if self.is_on {
            self.changes.push(Change::Row { key, pending, of_entry });
        }
    }

    pub(super) fn message(&mut self) {
        if self.is_on {
            self.changes.push(Change::Message);
        }
    }

    pub(super) fn range(&mut self, range: Range<Bytes>, replaced: Vec<Replaced>) {
        if self.is_on {
            self.changes.push(Change::Range { range, replaced });
        }
    }
}

impl Overlay {
    fn roll_back(&mut self, change: Change) {
        match change {
            Change::Row { key, pending, of_entry } => {
                self.ranges.get_mut().forget(&key);
                if let Some(written) = self.remove(&key) {
                    self.entry.rows.remove(written.place);
                }
                if let Some(pending) = pending {
                    if let Some(parts) = of_entry {
                        let row =
                            RowWrite { key: key.clone(), value: pending.value.clone(), parts };
                        self.entry.rows.put(pending.place, row);
                    }
                    self.bytes += Self::cost(&key, &pending.value);
                    self.rows.insert(key, pending);
                }
            }
            Change::Range { range, replaced } => {
                self.ranges.get_mut().forget_range(&range);
                self.entry.range_deletes.pop();
                self.range_deletes.roll_back(&range, replaced);
            }
            Change::Message => drop(self.entry.messages.pop()),
        }
    }
}

impl View<'_> {
    /// Starts recording a command's writes, so that they can be rolled back.
    pub fn begin_command(&mut self) {
        let entry_bytes = self.overlay.entry.bytes;
        let undo = &mut self.overlay.undo;
        undo.changes.clear();
        (undo.is_on, undo.entry_bytes) = (true, entry_bytes);
        undo.entry_places = self.overlay.entry.rows.places();
    }

    /// Ends the command and keeps its writes.
    pub fn end_command(&mut self) {
        let undo = &mut self.overlay.undo;
        undo.is_on = false;
        undo.changes.clear();
        undo.changes.shrink_to(CAPACITY_KEPT);
    }

    /// Ends the command and rolls back its writes.
    pub fn undo_command(&mut self) {
        let changes = std::mem::take(&mut self.overlay.undo.changes);
        changes.into_iter().rev().for_each(|change| self.overlay.roll_back(change));
        self.overlay.entry.bytes = self.overlay.undo.entry_bytes;
        self.overlay.entry.rows.truncate(self.overlay.undo.entry_places);
        self.overlay.ends = EndGaps::default(); // restored rows may lie in cached gaps
        self.overlay.catalog.take();
        self.end_command();
    }

    /// An upper bound on the log size of the entry being built. [`View::entry_bytes`] is its size
    /// in memory.
    pub fn log_bytes(&self) -> usize {
        let entry = &self.overlay.entry;
        let rows = entry.rows.len() + entry.range_deletes.len() + entry.messages.len();
        entry.bytes - rows * (ROW_OVERHEAD_BYTES - OP_OVERHEAD_BYTES)
    }
}
