//! Turns a group's rows, and the entries that change them, into records. No I/O but the rows.
//!
//! Invariants:
//! * Applying a group's records in order, and hiding what has expired, gives what clients see.
//! * The passing of time needs no record: at its expiry a key vanishes as a whole, because no
//!   stored write is later than the group's clock.
//! * The caller's times never fall. Otherwise an entry could change a key that was left out as
//!   expired.

mod elements;
mod pieces;
mod touched;

pub(crate) use pieces::PieceIndex;

use crate::record::{Op, Record};
use bytes::Bytes;
use elements::Collection;
use flotilla_backup::contents::warn_of_partial;
use flotilla_eval::large_writes;
use flotilla_eval::load::Item;
use flotilla_eval::visible::{Key, Visible};
use flotilla_model::entry::RowOp;
use flotilla_model::view::{Overlay, Rows, View};
use flotilla_model::{Parts, Type, chunks, keys};
use flotilla_topology::slot::SlotRange;
use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use touched::{KeyRows, Touched};

/// The memory for the names that the range deletes of an installation remove from one key in one
/// entry. Beyond it, the key is exported whole.
const DELETED_NAMES_BYTES_MAX: usize = 32 << 20;
/// What each of these names takes besides its row key.
const NAME_OVERHEAD_BYTES: usize = 128;

/// Receives records, until it fails.
pub(crate) type Emit<'a> = &'a mut dyn FnMut(Record) -> io::Result<()>;

/// The records that replace a group's keys by those that its rows show at a time.
pub(crate) fn snapshot(rows: &dyn Rows, at_ms: u64, emit: Emit<'_>) -> io::Result<()> {
    emit(Record::CLEAR)?;
    let visible = Visible::at(rows, at_ms)?;
    for key in visible.keys() {
        let key = key?;
        if exists(&visible, &key)? {
            whole_key(&visible, &key, emit)?;
        }
    }
    Ok(())
}

/// The records that replace the keys which have large writes to install.
pub(crate) fn locked_keys(rows: &dyn Rows, at_ms: u64, emit: Emit<'_>) -> io::Result<()> {
    let (visible, mut previous) = (Visible::at(rows, at_ms)?, None);
    for install in large_writes::installs(rows) {
        let install = install?;
        if previous.replace(install.key.clone()).as_ref() != Some(&install.key)
            && let Some(key) = visible.key(install.staged.id.slot, &install.key)?
            && key.head.is_locked()
            && exists(&visible, &key)?
        {
            whole_key(&visible, &key, emit)?;
        }
    }
    Ok(())
}

/// Writes the operations of an entry to a view.
pub(crate) fn apply(view: &mut View<'_>, ops: &[RowOp]) {
    for op in ops {
        match op.clone() {
            RowOp::Put { key, value, .. } => view.put(key, value, Parts::NONE),
            RowOp::Delete { key } => view.delete(key),
            RowOp::DeleteRange { from, to } => view.delete_range(from..to),
            RowOp::Message(_) => {}
        }
    }
}

/// The records of an entry that follows `rows`, in a group with these slots.
pub(crate) fn entry(
    (rows, slots): (&dyn Rows, SlotRange),
    (ops, at_ms): (&[RowOp], u64),
    index: &mut PieceIndex,
    emit: Emit<'_>,
) -> io::Result<()> {
    let mut overlay = Overlay::new();
    let mut changed = View::new(rows, &mut overlay);
    apply(&mut changed, ops);
    let Some(touched) = Touched::by(ops, rows, slots)? else {
        return snapshot(&changed, at_ms, emit);
    };
    let (before, after) = (Visible::at(rows, at_ms)?, Visible::at(&changed, at_ms)?);
    let step = Step { before, after, deleted: &touched.ranges };
    for ((slot, name), rows) in &touched.keys {
        let (old, new) = (step.before.key(*slot, name)?, step.after.key(*slot, name)?);
        step.key((old.as_ref(), new.as_ref()), rows, index, emit)?;
    }
    Ok(())
}

/// Whether a key has records. A collection whose count is unknown, or whose fields have all
/// expired, may have no visible element: readers hide it.
fn exists(visible: &Visible<'_>, key: &Key) -> io::Result<bool> {
    let is_stored = match (key.ty, key.head.known_count(visible.at_ms)) {
        _ if key.is_hidden() => return Ok(false),
        (Type::String, _) => true,
        (Type::Stream, None | Some(0)) => visible.elements(key).next().transpose()?.is_some(),
        (Type::Hash | Type::List | Type::Set | Type::SortedSet | Type::Stream, count) => {
            count != Some(0)
        }
    };
    Ok(is_stored || Collection::of(visible, key)?.will_grow()?)
}

fn start_key(visible: &Visible<'_>, key: &Key, emit: Emit<'_>) -> io::Result<()> {
    let (value, expires_ms) = (visible.string(key)?, key.head.deadline(visible.at_ms));
    emit(Record { value, expires_ms, ..Record::of(Op::Set, key) })
}

fn whole_key(visible: &Visible<'_>, key: &Key, emit: Emit<'_>) -> io::Result<()> {
    start_key(visible, key, emit)?;
    for item in visible.elements(key) {
        Record::put(key, item?)?.map_or(Ok(()), &mut *emit)?;
    }
    let (stored, whole) = (Collection::stored(visible, key), Collection::of(visible, key)?);
    elements::compare((Some(&stored), &whole), &BTreeSet::new(), &mut PieceIndex::default(), emit)
}

/// The rows before and after one entry.
struct Step<'a> {
    before: Visible<'a>,
    after: Visible<'a>,
    /// The ranges that the entry deletes, ordered by their starts.
    deleted: &'a [Range<Bytes>],
}

impl Step<'_> {
    fn key(
        &self,
        (old, new): (Option<&Key>, Option<&Key>),
        rows: &KeyRows,
        index: &mut PieceIndex,
        emit: Emit<'_>,
    ) -> io::Result<()> {
        let was_partial = old.is_some_and(Key::is_partial);
        if let Some(new) = new.filter(|new| new.is_partial() && !was_partial) {
            warn_of_partial(&new.name);
        }
        let existed = old.map_or(Ok(false), |old| exists(&self.before, old))?;
        let shown = old.filter(|_| existed);
        let new = match new {
            Some(new) if exists(&self.after, new)? => new,
            _ => return shown.map_or(Ok(()), |old| emit(Record::of(Op::Delete, old))),
        };
        if new.ty == Type::String {
            let is_updated = match shown.filter(|old| old.ty == Type::String) {
                Some(old) => self.update_string(old, new, &rows.chunks, emit)?,
                None => false,
            };
            if !is_updated {
                return start_key(&self.after, new, emit);
            }
        } else {
            let names = rows.elements.iter().filter(|(ty, _)| *ty == new.ty).map(|it| it.1.clone());
            let mut touched = names.filter(|name| new.ty.client_name(name).is_some()).collect();
            let before = shown.map(|old| Collection::of(&self.before, old)).transpose()?;
            let is_replaced = match old {
                None => false,
                Some(old) if was_partial || old.ty != new.ty => true,
                Some(old) if before.as_ref().is_some_and(Collection::is_installing) => {
                    old.floor != new.floor || !self.add_deleted(old, &mut touched)?
                }
                Some(old) if self.is_erased(old)? => true,
                // Under another key tombstone, rows that the entry leaves alone may show
                // differently. They do not if the tombstone was garbage-collected.
                Some(old) if existed && new.floor < old.floor => {
                    self.differs(old, new, &touched)?
                }
                Some(old) => old.floor != new.floor,
            };
            if is_replaced {
                return whole_key(&self.after, new, emit);
            }
            if !existed {
                start_key(&self.after, new, emit)?;
            }
            if existed && !before.as_ref().is_some_and(Collection::is_installing) {
                self.trim(new, &touched, emit)?;
            }
            let after = Collection::of(&self.after, new)?;
            elements::compare((before.as_ref(), &after), &touched, index, emit)?;
        }
        let at_ms = self.after.at_ms;
        match (shown.map(|old| old.head.deadline(at_ms)), new.head.deadline(at_ms)) {
            (Some(was), expires_ms) if was != expires_ms => {
                emit(Record { expires_ms, ..Record::of(Op::Expire, new) })
            }
            _ => Ok(()),
        }
    }

    /// The parts of the deleted ranges that lie within `rows`.
    fn deleted_in(&self, rows: Range<Bytes>) -> impl Iterator<Item = Range<Bytes>> {
        self.deleted.iter().filter_map(move |range| {
            let (start, end) = ((&range.start).max(&rows.start), (&range.end).min(&rows.end));
            (start < end).then(|| start.clone()..end.clone())
        })
    }

    /// Whether a range delete removes all elements of a key, some of which may have records.
    fn is_erased(&self, key: &Key) -> io::Result<bool> {
        let all = keys::elements_of_type(key.slot, &key.name, key.ty);
        if !self.deleted_in(all.clone()).any(|range| range == all) {
            return Ok(false);
        }
        // A stream's entries sort after its consumer groups.
        let last = self.before.rows.scan(all.clone(), true).next().transpose()?;
        Ok(last.is_some_and(|(row, _)| key.ty.client_name(&row.slice(all.start.len()..)).is_some()))
    }

    /// Emits the removals of the elements that range deletes trim off a key, except `touched` ones.
    /// Only an unsynced namespace has these, and all its rows are visible.
    fn trim(&self, key: &Key, touched: &BTreeSet<Bytes>, emit: Emit<'_>) -> io::Result<()> {
        let all = keys::elements_of_type(key.slot, &key.name, key.ty);
        let (prefix, mut done) = (all.start.len(), all.start.clone());
        for range in self.deleted_in(all) {
            // The ranges of two commands may overlap.
            let range = range.start.max(done.clone())..range.end;
            if range.is_empty() {
                continue;
            }
            done = range.end.clone();
            for row in self.before.rows.scan(range, false) {
                let name = row?.0.slice(prefix..);
                let element = key.ty.client_name(&name).filter(|_| !touched.contains(&name));
                if element.is_some() {
                    emit(Record { element, ..Record::of(Op::Remove, key) })?;
                }
            }
        }
        Ok(())
    }

    /// Adds the elements of a key that range deletes remove. Returns false if they are too many.
    fn add_deleted(&self, key: &Key, names: &mut BTreeSet<Bytes>) -> io::Result<bool> {
        let all = keys::elements_of_type(key.slot, &key.name, key.ty);
        let (prefix, mut bytes) = (all.start.len(), 0);
        for row in self.deleted_in(all).flat_map(|range| self.before.rows.scan(range, false)) {
            let (row, _) = row?;
            bytes += row.len() + NAME_OVERHEAD_BYTES;
            if bytes > DELETED_NAMES_BYTES_MAX {
                return Ok(false);
            }
            names.insert(row.slice(prefix..));
        }
        Ok(true)
    }

    /// Whether the rows of a key show differently in any element but the `touched` ones.
    fn differs(&self, old: &Key, new: &Key, touched: &BTreeSet<Bytes>) -> io::Result<bool> {
        let counts = |item: &io::Result<Item>| {
            let Ok(Item { name, .. }) = item else { return true };
            !touched.contains(name) && new.ty.client_name(name).is_some()
        };
        let mut after = self.after.elements(new).filter(counts);
        for item in self.before.elements(old).filter(counts) {
            if Some(item?) != after.next().transpose()? {
                return Ok(true);
            }
        }
        Ok(after.next().transpose()?.is_some())
    }

    /// Emits the patches that turn one string into another, if it differs. Returns false, without
    /// any record, if it has to be replaced instead.
    fn update_string(
        &self,
        old: &Key,
        new: &Key,
        written: &BTreeSet<Bytes>,
        emit: Emit<'_>,
    ) -> io::Result<bool> {
        // A smaller string may be in chunks too, but consumers rely on getting it whole.
        let is_large = |it: &&chunks::Version| chunks::is_large(&new.name, it.len as usize);
        let was = old.head.chunked_under(old.floor).filter(is_large);
        let is = new.head.chunked_under(new.floor).filter(is_large);
        let (was, is) = match (was, is) {
            (None, None) => return Ok(self.before.string(old)? == self.after.string(new)?),
            (Some(was), Some(is)) if was.origin == is.origin && was.len <= is.len => (was, is),
            _ => return Ok(false),
        };
        let (size, count) = (chunks::chunk_bytes(&new.name), is.chunk_count(&new.name));
        let written = written.iter().filter_map(|name| chunks::parse_name(name));
        let written = written.filter(|(origin, index)| *origin == is.origin && *index < count);
        let mut indexes: BTreeSet<u32> = written.map(|(_, index)| index).collect();
        if is.len > was.len {
            // Chunks of zeros have no rows.
            indexes.extend((was.len as usize / size) as u32..count);
        }
        let row = |index| chunks::row(new.slot, &new.name, is.origin, index);
        let loses_range = self.deleted_in(row(0)..row(count)).next().is_some();
        if loses_range || indexes.len() > count as usize / 2 {
            return Ok(false);
        }
        for start in indexes.into_iter().map(|index| index as usize * size) {
            let range = start..(start + size).min(is.len as usize);
            let value = chunks::read_range(self.after.rows, new.slot, &new.name, is, range)?;
            let (element, value) = (Some(start.to_string().into()), Some(value));
            emit(Record { element, value, ..Record::of(Op::Patch, new) })?;
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests;
