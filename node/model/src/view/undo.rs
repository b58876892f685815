//! Undo log of one command's changes to the overlay, so that a command that exceeds the write limit
//! can be rolled back.

use super::deleted::Replaced;
use super::ends::Ends;
use super::{OP_OVERHEAD_BYTES, Overlay, Pending, ROW_OVERHEAD_BYTES, View};
use crate::Parts;
use bytes::Bytes;
use std::ops::Range;

/// Room for so many changes is kept from one command to the next.
const ROOM_MAX: usize = 1024;

#[derive(Debug)]
enum Change {
    /// A row, and what the overlay and the open entry had of it.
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
    /// What the open entry held when the command began.
    entry_bytes: usize,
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
    fn take_back(&mut self, change: Change) {
        match change {
            Change::Row { key, pending, of_entry } => {
                self.remove(&key);
                match of_entry {
                    Some(parts) => self.entry.rows.insert(key.clone(), parts),
                    None => self.entry.rows.remove(&key),
                };
                if let Some(pending) = pending {
                    self.bytes += Self::cost(&key, &pending.value);
                    self.rows.insert(key, pending);
                }
            }
            Change::Range { range, replaced } => {
                self.entry.range_deletes.pop();
                self.range_deletes.take_back(&range, replaced);
            }
            Change::Message => drop(self.entry.messages.pop()),
        }
    }
}

impl View<'_> {
    /// A command begins: until it ends, what it writes can be taken back.
    pub fn begin_command(&mut self) {
        let entry_bytes = self.overlay.entry.bytes;
        let undo = &mut self.overlay.undo;
        undo.changes.clear();
        (undo.is_on, undo.entry_bytes) = (true, entry_bytes);
    }

    /// It ends, and what it wrote stays.
    pub fn end_command(&mut self) {
        let undo = &mut self.overlay.undo;
        undo.is_on = false;
        undo.changes.clear();
        undo.changes.shrink_to(ROOM_MAX);
    }

    /// It ends, and has written nothing.
    pub fn undo_command(&mut self) {
        let changes = std::mem::take(&mut self.overlay.undo.changes);
        changes.into_iter().rev().for_each(|change| self.overlay.take_back(change));
        self.overlay.entry.bytes = self.overlay.undo.entry_bytes;
        self.overlay.ends = Ends::default(); // a scan may have found rows gone that are there again
        self.overlay.catalog.take();
        self.end_command();
    }

    /// Bytes that the entry being built takes in the log, at most. [`View::entry_bytes`] is what it takes in memory.
    pub fn log_bytes(&self) -> usize {
        let entry = &self.overlay.entry;
        let rows = entry.rows.len() + entry.range_deletes.len() + entry.messages.len();
        entry.bytes - rows * (ROW_OVERHEAD_BYTES - OP_OVERHEAD_BYTES)
    }
}
