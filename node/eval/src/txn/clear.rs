//! Physical deletion of all keys of an unsynced group.

use super::Txn;
use crate::limits::step;
use flotilla_model::index::rows::State;
use flotilla_model::{Parts, keys};
use std::io;

/// The last row kind that is reserved for indexes over keys.
const LAST_INDEX_KIND: u8 = 0x3F;
/// A kind with at most this many rows is deleted row by row. A range tombstone would clear the row
/// cache of the whole node, slow its reads until a compaction, and abort watches of keys that do
/// not exist.
const FEW_ROWS: usize = 2048;

impl Txn<'_> {
    /// Deletes all keys with their elements and indexes. Definitions and other state stay.
    pub(crate) fn clear(&mut self) -> io::Result<()> {
        debug_assert!(!self.is_synced(), "a synced key is deleted by a key tombstone");
        let indexes = keys::EXPIRY..=LAST_INDEX_KIND;
        // All reads come first, so that a failed one leaves nothing written.
        let catalog = self.view.catalog()?;
        let mut found = Vec::new();
        for kind in [keys::HEAD, keys::ELEMENT].into_iter().chain(indexes) {
            let (rows, more) = step(self.view.scan(keys::of_kind(kind), false), FEW_ROWS)?;
            let rows: Vec<_> = rows.into_iter().map(|(row, _)| row).collect();
            found.push((kind, more.is_none().then_some(rows)));
        }
        for (kind, few) in found {
            match few {
                Some(rows) => rows.into_iter().for_each(|row| self.drop_row(row)),
                None => {
                    self.view.delete_range(keys::of_kind(kind));
                    self.wrote = true;
                }
            }
        }
        for index in &catalog.indexes {
            self.put_row(State::row(index.id), State::EMPTY.encode(), Parts::NONE);
        }
        Ok(())
    }
}
