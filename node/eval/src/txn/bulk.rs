//! The bulk path, which applies a piece of a large write with the result of single changes.
//!
//! One scan replaces the lookups of the elements where they are adjacent, and the order index is
//! updated at the end, with one write for each block.
//!
//! An unsynced removal from a sorted set scans the order index. A synced one needs counter
//! totals, so it looks up each member, unless it is a `ZREMRANGEBYSCORE` of at least half of the
//! set, which is staged by name if most rows are live. Rows are deleted one by one: a range
//! tombstone for each piece would slow every other key.

use super::blocks::{Restamp, depth};
use super::order::IndexEntry;
use super::{Key, Txn};
use crate::limits::STEP_BYTES_MAX;
use bytes::Bytes;
use flotilla_model::keys::order::Span;
use flotilla_model::staged::Change;
use flotilla_model::types::sorted_set::{place_of, score_of, value_of};
use flotilla_model::{Element, Type, keys};
use flotilla_topology::stamp::Stamp;
use std::io;

/// Fewer changes are not worth an iterator.
const CHANGES_MIN: usize = 8;
/// The rows that a scan reads for each change at most, since other elements may lie between them.
const ROWS_PER_CHANGE_MAX: usize = 4;

/// What one sort key of the order index holds before and after a change. One of them is set.
pub(super) struct Deferred {
    old: Option<IndexEntry>,
    new: Option<IndexEntry>,
}

impl Deferred {
    /// Appends what the move of an element does at each of its sort keys.
    pub(super) fn push(all: &mut Vec<Deferred>, old: Option<IndexEntry>, new: Option<IndexEntry>) {
        match (old, new) {
            (Some(old), Some(new)) if old.0 != new.0 => all.extend([
                Deferred { old: Some(old), new: None },
                Deferred { old: None, new: Some(new) },
            ]),
            (old, new) => all.push(Deferred { old, new }),
        }
    }

    fn place(&self) -> &Bytes {
        &self.old.as_ref().or(self.new.as_ref()).expect("a change has an entry").0
    }

    fn restamp(&self) -> Restamp<'_> {
        let [old, new] = [&self.old, &self.new].map(|it| it.as_ref().map(|entry| entry.1));
        Restamp { place: self.place(), old, new }
    }
}

impl<'a> Txn<'a> {
    /// Calls `apply` with each change and the state of its element. `apply` may write only that
    /// element, and must not read the order index of a list or sorted set.
    pub(crate) fn apply_in_bulk(
        &mut self,
        key: &mut Key,
        ty: Type,
        changes: &[Change],
        mut apply: impl FnMut(&mut Txn<'a>, &mut Key, &Change, Element) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut known = self.read_ahead(key, ty, changes)?.into_iter();
        self.deferred = ty.has_ranks().then(Vec::new);
        let applied = changes.iter().try_for_each(|change| {
            let before = known.next().map_or_else(|| self.element(key, ty, &change.name), Ok)?;
            apply(self, key, change, before)
        });
        let deferred = self.deferred.take();
        applied?;
        deferred.map_or(Ok(()), |deferred| self.update_order(key, ty, deferred))
    }

    /// The elements of the first changes, as far as one scan finds them. None is named twice.
    fn read_ahead(&self, key: &Key, ty: Type, changes: &[Change]) -> io::Result<Vec<Element>> {
        if changes.len() < CHANGES_MIN {
            return Ok(Vec::new());
        }
        if ty == Type::Stream && self.is_synced() {
            self.probe_origin_index(key)?;
        }
        let removes = || changes.iter().any(|it| it.value().is_none());
        if ty == Type::SortedSet && !self.is_synced() && removes() {
            // These are adjacent by score. A scan by name would cross the RocksDB tombstones of all
            // earlier pieces.
            return self.removed_members(key, changes);
        }
        match changes.is_sorted_by(|one, next| one.name < next.name) {
            true => self.elements_by_name(key, ty, changes),
            false => Ok(Vec::new()),
        }
    }

    /// For changes whose names ascend.
    fn elements_by_name(
        &self,
        key: &Key,
        ty: Type,
        changes: &[Change],
    ) -> io::Result<Vec<Element>> {
        let (Some(first), Some(last)) = (changes.first(), changes.last()) else {
            return Ok(Vec::new());
        };
        let row_of = |name: &[u8]| keys::element(key.slot, &key.name, ty, name);
        let range = row_of(&first.name)..keys::behind(&row_of(&last.name));
        let (prefix, mut bytes) = (row_of(b"").len(), 0);
        let mut found = Vec::with_capacity(changes.len());
        for (read, row) in self.view.scan(range, false).enumerate() {
            let (row, value) = row?;
            let name = &row[prefix..];
            // No row follows the last change's name, so the indexes are valid.
            while changes[found.len()].name[..] < *name {
                found.push(Element::default());
            }
            if changes[found.len()].name[..] == *name {
                found.push(self.read_element(&value)?);
            }
            bytes += row.len() + value.len();
            if bytes > STEP_BYTES_MAX || read >= changes.len() * ROWS_PER_CHANGE_MAX {
                return Ok(found);
            }
        }
        found.resize(changes.len(), Element::default());
        Ok(found)
    }

    /// Without sync a member is nothing but its score, which the order index has.
    fn removed_members(&self, key: &Key, changes: &[Change]) -> io::Result<Vec<Element>> {
        let (ty, mut found) = (Type::SortedSet, Vec::new());
        let Some(first) = changes.first().filter(|_| key.floor.is_none()) else {
            return Ok(found);
        };
        let value = self.element(key, ty, &first.name)?.value(key.floor);
        let Some(score) = value.and_then(|value| score_of(&value)) else { return Ok(found) };
        let span = Span { start: place_of(score, &first.name), end: None };
        for (change, entry) in changes.iter().zip(self.in_order_of(key, Some(ty), &span, false)) {
            let entry = entry?;
            if entry.member() != change.name {
                break;
            }
            found.push(Element::of(Stamp::ZERO, value_of(entry.score)));
        }
        Ok(found)
    }

    /// Entries that start no block come first, while the blocks stay as they are. The others follow
    /// from the end, so that counting a new block stops at the next one.
    fn update_order(&mut self, key: &Key, ty: Type, deferred: Vec<Deferred>) -> io::Result<()> {
        let (mut inner, mut starts): (Vec<_>, Vec<_>) =
            deferred.into_iter().partition(|it| depth(it.place()) == 0);
        // Both sorts are stable, so the changes of one sort key keep their order.
        inner.sort_by(|one, other| one.place().cmp(other.place()));
        starts.sort_by(|one, other| other.place().cmp(one.place()));
        let index = self.index_to_write(key, ty);
        for change in &inner {
            match &change.new {
                Some(entry) => self.put_entry(index.order, entry),
                None => self.drop_row(index.order.at(0, change.place())),
            }
        }
        self.recount_blocks(index, inner.iter().map(Deferred::restamp))?;
        starts.into_iter().try_for_each(|it| self.move_entry(key, ty, it.old, it.new))
    }
}
