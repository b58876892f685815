//! The rows of the entry that is being built. They are a list, and the overlay keeps each row's
//! place in it, so that a write searches only one map.

use super::RowWrite;
use crate::Parts;

/// The place of a row among those of all entries of an overlay.
#[derive(Debug, Clone, Copy)]
pub(super) struct Place(u64);

#[derive(Debug, Default)]
pub(super) struct EntryRows {
    /// `None` where a range delete or a rollback has removed a row.
    rows: Vec<Option<RowWrite>>,
    /// The place of the first one. Earlier places are those of finished entries.
    first: u64,
    len: usize,
}

impl EntryRows {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &RowWrite> {
        self.rows.iter().flatten()
    }

    /// Removes a row and returns its parts, if it belongs to this entry.
    pub(super) fn remove(&mut self, place: Place) -> Option<Parts> {
        let row = self.rows[place.0.checked_sub(self.first)? as usize].take()?;
        self.len -= 1;
        Some(row.parts)
    }

    /// Puts a row into a place of this entry that is vacant.
    pub(super) fn put(&mut self, place: Place, row: RowWrite) {
        self.rows[(place.0 - self.first) as usize] = Some(row);
        self.len += 1;
    }

    /// A vacant place at the end.
    pub(super) fn new_place(&mut self) -> Place {
        self.rows.push(None);
        Place(self.first + self.rows.len() as u64 - 1)
    }

    /// The number of places, vacant or not.
    pub(super) fn places(&self) -> usize {
        self.rows.len()
    }

    /// Frees the places after the first `places`, which must be vacant.
    pub(super) fn truncate(&mut self, places: usize) {
        debug_assert!(self.rows[places..].iter().all(Option::is_none), "only vacant places go");
        self.rows.truncate(places);
        self.rows.shrink_to(2 * places);
    }

    /// Finishes the entry, and returns its rows in key order.
    pub(super) fn take_sorted(&mut self) -> Vec<RowWrite> {
        self.first += self.rows.len() as u64;
        let mut rows = Vec::with_capacity(std::mem::take(&mut self.len));
        rows.extend(std::mem::take(&mut self.rows).into_iter().flatten());
        rows.sort_by(|one: &RowWrite, other| one.key.cmp(&other.key));
        rows
    }
}
