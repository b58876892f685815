//! Reads the keys that one command has deleted in one slot with two iterators, in place of a lookup
//! and an iterator for each.
//!
//! Such keys are adjacent and sorted in the garbage index, and a clean or flush leaves thousands.
//! Other keys are read one by one: an iterator between them could cross any number of RocksDB
//! tombstones, again in every step.

use crate::limits::step;
use crate::txn::{Key, Txn};
use bytes::Bytes;
use flotilla_model::Type;
use flotilla_model::keys::{self, RowKey};
use flotilla_topology::slot::Slot;
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

/// Fewer keys are not worth an iterator.
const KEYS_MIN: usize = 8;
/// The metadata rows that are read for each key at most, since other keys may lie between them.
const ROWS_PER_KEY_MAX: usize = 4;

/// Whether two index rows name whole keys with the same timestamp and slot.
pub(super) fn are_adjacent(one: &RowKey, next: &RowKey) -> bool {
    let place = |row: &RowKey| match row {
        RowKey::Garbage { at, slot, element: None, .. } => Some((*at, *slot)),
        _ => None,
    };
    place(one).is_some() && place(one) == place(next)
}

/// What is known about some adjacent keys. The collector changes only the key that it visits and
/// adds no element rows, so this stays true for the keys that it has yet to visit.
#[derive(Default)]
pub(super) struct ReadAhead {
    heads: BTreeMap<Bytes, Bytes>,
    /// The end of the last key's element rows; empty if nothing is read ahead.
    elements_end: Bytes,
    /// A range without element rows.
    empty: Range<Bytes>,
}

impl ReadAhead {
    /// Reads ahead for `count` adjacent index rows, from `first` to `last`.
    pub(super) fn of(
        txn: &Txn<'_>,
        (first, last): (&RowKey, &RowKey),
        count: usize,
    ) -> io::Result<ReadAhead> {
        match (first, last) {
            (RowKey::Garbage { slot, key: first, .. }, RowKey::Garbage { key: last, .. })
                if count >= KEYS_MIN =>
            {
                let heads = keys::head(*slot, first)..keys::behind(&keys::head(*slot, last));
                let (heads, _) = step(txn.view.scan(heads, false), count * ROWS_PER_KEY_MAX)?;
                Ok(ReadAhead {
                    heads: heads.into_iter().collect(),
                    elements_end: keys::elements(*slot, last).end,
                    empty: Range::default(),
                })
            }
            _ => Ok(ReadAhead::default()),
        }
    }

    /// As [`Txn::load_metadata`].
    pub(super) fn load(&mut self, txn: &Txn<'_>, slot: Slot, name: &Bytes) -> io::Result<Key> {
        let row = (!self.heads.is_empty()).then(|| keys::head(slot, name));
        match row.and_then(|row| self.heads.remove(&row)) {
            Some(row) => txn.open_metadata(slot, name, Some(row)),
            None => txn.load_metadata(slot, name),
        }
    }

    /// Whether a key is known to have no element rows. Even a string may hide an older collection.
    pub(super) fn rules_out_elements(&mut self, txn: &Txn<'_>, key: &Key) -> io::Result<bool> {
        if self.elements_end.is_empty() || key.head.ty().is_some_and(Type::has_elements) {
            return Ok(false);
        }
        let all = keys::elements(key.slot, &key.name);
        if !self.empty.contains(&all.start) {
            let rest = all.start.clone()..self.elements_end.clone();
            let first = txn.view.scan(rest.clone(), false).next().transpose()?;
            self.empty = rest.start..first.map_or(rest.end, |(row, _)| row);
        }
        Ok(all.end <= self.empty.end)
    }
}
