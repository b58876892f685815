//! Compares the elements of a collection before and after an entry.
//!
//! A large write takes effect at its commit, so an element's state is its row joined with the
//! changes that are yet to be installed. The commit therefore has all records of the write. A step
//! of the installation only moves changes from pieces into rows, and has none.

use super::Emit;
use super::pieces::{self, PieceIndex};
use crate::record::{Op, Record};
use bytes::Bytes;
use flotilla_eval::visible::{Key, Visible};
use flotilla_model::Element;
use flotilla_model::staged::{Change, Install, WriteId};
use flotilla_model::view::Rows;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;

/// A collection at one place in the log.
pub(super) struct Collection<'a> {
    visible: &'a Visible<'a>,
    key: &'a Key,
    /// The committed writes whose remaining pieces count.
    installs: Vec<Install>,
}

/// A change, with its write and the number of its piece.
type Located = (WriteId, u32, Change);

impl<'a> Collection<'a> {
    /// The collection as its rows alone have it.
    pub(super) fn stored(visible: &'a Visible<'a>, key: &'a Key) -> Collection<'a> {
        Collection { visible, key, installs: Vec::new() }
    }

    /// The collection with its large writes, except those that an installation would cancel.
    pub(super) fn of(visible: &'a Visible<'a>, key: &'a Key) -> io::Result<Collection<'a>> {
        let mut collection = Collection::stored(visible, key);
        if key.head.is_locked() {
            for row in visible.rows.scan(Install::rows_of(key.slot, &key.name), false) {
                let install = Install::decode(&row?.1).map_err(io::Error::other)?;
                if install.staged.ty == key.ty && !key.head.floor.hides(install.stamp) {
                    collection.installs.push(install);
                }
            }
        }
        Ok(collection)
    }

    pub(super) fn is_installing(&self) -> bool {
        !self.installs.is_empty()
    }

    /// Whether a large write has yet to add elements. A write either adds or removes them.
    pub(super) fn will_grow(&self) -> io::Result<bool> {
        for Install { staged, next, .. } in &self.installs {
            // A piece may be empty if remote writes made the command revise its changes.
            for number in *next..staged.pieces {
                match pieces::read(self.visible.rows, staged.id, number)?.first() {
                    Some(change) if change.value().is_some() => return Ok(true),
                    Some(_) => break,
                    None => {}
                }
            }
        }
        Ok(false)
    }

    fn install(&self, id: WriteId) -> Option<&Install> {
        self.installs.iter().find(|it| it.staged.id == id)
    }

    /// The state of an element, with those of its `changes` that are pending here.
    fn element(&self, name: &Bytes, changes: &[Located]) -> io::Result<Element> {
        let mut element = self.visible.element(self.key, name)?;
        for (id, number, change) in changes {
            if let Some(Install { stamp, .. }) = self.install(*id).filter(|it| it.next <= *number) {
                let effect = change.effect(self.key.ty, *stamp);
                element = if stamp.is_zero() { effect } else { element.join(effect) };
            }
        }
        Ok(element)
    }
}

/// A large write that is pending before an entry, after it, or both.
struct Write<'a> {
    id: WriteId,
    /// The rows that have all its pieces.
    rows: &'a dyn Rows,
    /// The pieces that are pending on only one side: the entry commits, installs or cancels them.
    moved: Range<u32>,
    /// The pieces that are pending on both sides. They follow the others.
    kept: Range<u32>,
}

fn writes<'a>(old: Option<&Collection<'a>>, new: &Collection<'a>) -> Vec<Write<'a>> {
    let mut all: Vec<Write<'a>> = Vec::new();
    for side in old.into_iter().chain([new]) {
        for Install { staged, next, .. } in &side.installs {
            let (id, end) = (staged.id, staged.pieces);
            let next_in = |side: &Collection<'_>| side.install(id).map_or(end, |it| it.next);
            let kept = old.map_or(end, next_in).max(next_in(new))..end;
            let write = Write { id, rows: side.visible.rows, moved: *next..kept.start, kept };
            match all.iter_mut().find(|it| it.id == id) {
                Some(_) if write.moved.is_empty() => {}
                Some(known) => *known = write,
                None => all.push(write),
            }
        }
    }
    all
}

/// The records that turn the elements of `old`, or none, into those of `new`. Their rows may differ
/// only in the `touched` elements. Each element gets at most one record.
pub(super) fn compare<'a>(
    (old, new): (Option<&Collection<'a>>, &Collection<'a>),
    touched: &BTreeSet<Bytes>,
    index: &mut PieceIndex,
    emit: Emit<'_>,
) -> io::Result<()> {
    let (writes, mut left) = (writes(old, new), touched.clone());
    for (at, write) in writes.iter().enumerate() {
        // An element that several writes change is compared at the first of them that selects it.
        let selects = |write: &Write<'_>, number: u32, name: &Bytes| {
            write.moved.contains(&number) || touched.contains(name)
        };
        let is_done = |(id, number, change): &Located| {
            writes[..at].iter().any(|it| it.id == *id && selects(it, *number, &change.name))
        };
        let mut piece = |number, left: &mut BTreeSet<Bytes>, index: &mut PieceIndex| {
            let mut changes = pieces::read(write.rows, write.id, number)?;
            changes.retain(|change| selects(write, number, &change.name));
            let mut others = changes_in_others(&writes, write.id, &changes, index)?;
            for change in changes {
                let name = change.name.clone();
                let mut all = others.remove(&name).unwrap_or_default();
                if !all.iter().any(is_done) {
                    all.push((write.id, number, change));
                    left.remove(&name);
                    element((old, new), &name, &all, emit)?;
                }
            }
            io::Result::Ok(())
        };
        for number in write.moved.clone() {
            piece(number, &mut left, index)?;
        }
        for number in index.candidates(write.rows, (write.id, write.kept.clone()), &left)? {
            piece(number, &mut left, index)?;
        }
    }
    for ended in writes.iter().filter(|it| new.install(it.id).is_none()) {
        index.remove(ended.id);
    }
    left.iter().try_for_each(|name| element((old, new), name, &[], emit))
}

/// What the writes other than `own` do to the elements of `changes`. A key has several writes only
/// if clusters have committed them concurrently.
fn changes_in_others(
    writes: &[Write<'_>],
    own: WriteId,
    changes: &[Change],
    index: &mut PieceIndex,
) -> io::Result<BTreeMap<Bytes, Vec<Located>>> {
    let mut found: BTreeMap<Bytes, Vec<Located>> = BTreeMap::new();
    for Write { id, rows, moved, kept } in writes.iter().filter(|it| it.id != own) {
        let names = changes.iter().map(|change| change.name.clone()).collect();
        for number in index.candidates(*rows, (*id, moved.start..kept.end), &names)? {
            for change in pieces::read(*rows, *id, number)? {
                if names.contains(&change.name) {
                    found.entry(change.name.clone()).or_default().push((*id, number, change));
                }
            }
        }
    }
    Ok(found)
}

fn element(
    (old, new): (Option<&Collection<'_>>, &Collection<'_>),
    name: &Bytes,
    changes: &[Located],
    emit: Emit<'_>,
) -> io::Result<()> {
    let Some(element) = new.key.ty.client_name(name) else { return Ok(()) };
    let (after, mut was) = (new.element(name, changes)?, None);
    if let Some(old) = old {
        let before = old.element(name, changes)?;
        if before == after && old.key.floor == new.key.floor {
            return Ok(());
        }
        // The old field is read as it was before it expired: a counter total that outlives the
        // expiry has no record until the entry that replaces the expired value.
        was = old.key.item(name.clone(), before, 0);
    }
    match new.key.item(name.clone(), after, new.visible.at_ms) {
        item if item == was => Ok(()),
        Some(item) => Record::put(new.key, item)?.map_or(Ok(()), emit),
        None => emit(Record { element: Some(element), ..Record::of(Op::Remove, new.key) }),
    }
}
