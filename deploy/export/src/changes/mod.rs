//! Turns a group's rows, and the entries that change them, into records. No I/O but the rows.
//!
//! Invariants:
//! * Applying a group's records in order, and hiding what has expired, gives what clients see.
//! * The passing of time needs no record: at its expiry a key vanishes as a whole, because no
//!   stored write is later than the group's clock.
//! * The caller's times never fall. Otherwise an entry could change a key that was left out as
//!   expired.

mod touched;

use crate::record::{Op, Record, element_name};
use bytes::Bytes;
use flotilla_backup::visible::{Key, Visible, warn_of_partial};
use flotilla_model::entry::RowOp;
use flotilla_model::staged::{Install, decode_piece};
use flotilla_model::view::{Overlay, Rows, View};
use flotilla_model::{Parts, Type, chunks, keys};
use flotilla_topology::slot::SlotRange;
use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use touched::{KeyRows, Touched};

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
            pending(&visible, &key, None, emit)?;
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
        step.key(old.as_ref(), new.as_ref(), rows, emit)?;
        if let Some(new) = &new {
            pending(&step.after, new, Some(step.before.rows), emit)?;
        }
    }
    Ok(())
}

/// Whether a key has records. A collection whose count is unknown, or whose fields have all
/// expired, may have no visible element: readers hide it.
fn exists(visible: &Visible<'_>, key: &Key) -> io::Result<bool> {
    match (key.ty, key.head.known_count(visible.at_ms)) {
        _ if key.is_hidden() => Ok(false),
        (Type::String, _) => Ok(true),
        (Type::Stream, None | Some(0)) => Ok(visible.elements(key).next().transpose()?.is_some()),
        (_, count) => Ok(count != Some(0)),
    }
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
    Ok(())
}

/// The records of the changes that a key's large writes have yet to install, so that each takes
/// effect at its commit. Writes that the `known` rows have are left out. Their installation repeats
/// these records, which also corrects them after concurrent writes.
fn pending(
    visible: &Visible<'_>,
    key: &Key,
    known: Option<&dyn Rows>,
    emit: Emit<'_>,
) -> io::Result<()> {
    if !key.head.is_locked() || !exists(visible, key)? {
        return Ok(());
    }
    for found in visible.rows.scan(Install::rows_of(key.slot, &key.name), false) {
        let (row, value) = found?;
        let Install { staged, stamp, .. } = Install::decode(&value).map_err(io::Error::other)?;
        if staged.ty != key.ty || known.map_or(Ok(None), |rows| rows.get(&row))?.is_some() {
            continue;
        }
        for piece in visible.rows.scan(staged.id.pieces(), false) {
            for change in decode_piece(&piece?.1).map_err(io::Error::other)? {
                let record = match visible.changed(key, &change, stamp)? {
                    Some(item) => Record::put(key, item)?,
                    None => element_name(key.ty, &change.name)
                        .map(|it| Record { element: Some(it), ..Record::of(Op::Remove, key) }),
                };
                record.map_or(Ok(()), &mut *emit)?;
            }
        }
    }
    Ok(())
}

/// The rows before and after one entry.
struct Step<'a> {
    before: Visible<'a>,
    after: Visible<'a>,
    /// The ranges that the entry deletes.
    deleted: &'a [Range<Bytes>],
}

impl Step<'_> {
    fn key(
        &self,
        old: Option<&Key>,
        new: Option<&Key>,
        rows: &KeyRows,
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
            // Under another key tombstone, rows that the entry leaves alone may show differently.
            if let Some(old) = old
                && (was_partial
                    || (old.ty, old.floor) != (new.ty, new.floor)
                    || self.loses_range(old)?)
            {
                return whole_key(&self.after, new, emit);
            }
            if !existed {
                start_key(&self.after, new, emit)?;
            }
            for (_, name) in rows.elements.iter().filter(|(ty, _)| *ty == new.ty) {
                self.element(shown, new, name, emit)?;
            }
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

    /// Whether a range delete removes elements of a key that may have records.
    fn loses_range(&self, key: &Key) -> io::Result<bool> {
        let all = keys::elements_of_type(key.slot, &key.name, key.ty);
        let prefix = all.start.len();
        for range in self.deleted_in(all) {
            // A stream's entries sort after its consumer groups.
            if let Some((last, _)) = self.before.rows.scan(range, true).next().transpose()?
                && element_name(key.ty, &last.slice(prefix..)).is_some()
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn element(
        &self,
        old: Option<&Key>,
        new: &Key,
        name: &Bytes,
        emit: Emit<'_>,
    ) -> io::Result<()> {
        let Some(element) = element_name(new.ty, name) else { return Ok(()) };
        // The old field is read as it was before it expired: a counter total that outlives the
        // expiry has no record until the entry that replaces the expired value.
        let was = old.map_or(Ok(None), |old| self.before.element_at(old, name, 0))?;
        match self.after.element_at(new, name, self.after.at_ms)? {
            // The records of a locked key are ahead of its rows.
            item if item == was && !old.is_some_and(|old| old.head.is_locked()) => Ok(()),
            Some(item) => Record::put(new, item)?.map_or(Ok(()), emit),
            None => emit(Record { element: Some(element), ..Record::of(Op::Remove, new) }),
        }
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
