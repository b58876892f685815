//! Keeps a plan's pieces true to its sources while other clusters write to them.
//!
//! The plan notes the name of each element that a merge changes. It later takes that element's
//! change out of its piece, and derives it again into a new one. The commit revises what is left, so
//! the command has the result of one entry at that moment. Receivers need no rule for this: a piece
//! that is shipped again replaces the stored one.
//!
//! Invariants:
//! * An element has at most one staged change.
//! * The producer stages no element that was noted. Any other one still has the sort key under
//!   which it was staged, which tells its piece.
//! * A step that rewrites a piece also appends an empty one, which is never rewritten. A cluster
//!   that misses the step thus has a gap in the pieces, and refuses the commit.

use super::{PieceBuilder, READS_PER_WRITE};
use crate::txn::order::place_of;
use crate::txn::{Key, Txn, corrupt};
use bytes::Bytes;
use flotilla_model::Parts;
use flotilla_model::keys::order::Span;
use flotilla_model::staged::{Change, Staged, decode_piece, encode_piece};
use std::collections::{BTreeMap, BTreeSet};
use std::io;

/// The memory for names and sort keys. A plan that has used it up notes no more elements.
const NOTED_BYTES_MAX: usize = 16 << 20;
/// The approximate memory of a name or sort key, besides its bytes.
const NAME_OVERHEAD_BYTES: usize = 144;
/// One entry revises no further piece once it has read this much of them.
const REWRITTEN_BYTES_MAX: usize = 2 << 20;
/// The number of full pieces that it always covers. Steps revise a backlog with more.
const BACKLOG_PIECES_MAX: usize = REWRITTEN_BYTES_MAX / super::PIECE_BYTES_MAX;
/// A plan may take one step that fails to catch up for each piece of its producer, and this many more.
const EXTRA_STEPS_MAX: usize = 64;

/// The order in which a producer visits elements, in either direction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Order {
    Name,
    /// That of the only source, a sorted set.
    Score,
}

/// Derives an element's change from the command's sources.
pub(crate) type Derive = Box<dyn Fn(&Txn<'_>, &[Key], &Bytes) -> io::Result<Option<Change>> + Send>;

/// What a producer does, for one element at a time. No element's change may depend on another
/// element, except through `span`.
pub(crate) struct Selection {
    pub(crate) order: Order,
    /// The sort keys that the command covers. Unless that is all, they are those of the order index
    /// of its only source.
    pub(crate) span: Span,
    pub(crate) derive: Derive,
}

impl Selection {
    fn sort_key(&self, txn: &Txn<'_>, sources: &[Key], name: &Bytes) -> io::Result<Option<Bytes>> {
        Ok(match self.order {
            Order::Name => Some(name.clone()),
            Order::Score => txn.score(&sources[0], name)?.map(|score| place_of(score, name)),
        })
    }

    fn covers(&self, sort_key: &Bytes) -> bool {
        self.span.start <= *sort_key && self.span.end.as_ref().is_none_or(|end| sort_key < end)
    }

    fn change(&self, txn: &Txn<'_>, sources: &[Key], name: &Bytes) -> io::Result<Option<Change>> {
        match self.sort_key(txn, sources, name)? {
            Some(sort_key) if self.covers(&sort_key) => (self.derive)(txn, sources, name),
            _ => Ok(None),
        }
    }
}

/// An element that was noted.
#[derive(Clone, Copy)]
enum Noted {
    /// It is in the backlog.
    Due,
    /// Its change, if it has one, is in this piece.
    Revised(Option<u32>),
}

/// The writes that revise some of the backlog.
struct Revision {
    /// How many names it takes from the end of each list of the backlog.
    taken: Vec<(Option<u32>, usize)>,
    rewritten: Vec<(u32, Vec<Change>)>,
    /// The number of changes that those pieces lose.
    dropped: usize,
    added: Vec<Change>,
    is_whole: bool,
}

/// The elements of a plan's sources that have changed since it began.
pub(super) struct Revisions {
    selection: Selection,
    /// The producer's pieces, by their highest sort key.
    pieces: BTreeMap<Bytes, u32>,
    noted: BTreeMap<Bytes, Noted>,
    /// The elements to revise, by the piece that may have their change.
    backlog: BTreeMap<Option<u32>, Vec<Bytes>>,
    /// Where the next revision starts, so that busy pieces do not starve the others.
    turn: Option<u32>,
    bytes: usize,
    steps: usize,
    /// Whether the backlog may be too long for the commit, and has not been empty since.
    is_behind: bool,
}

impl Revisions {
    pub(super) fn new(selection: Selection) -> Revisions {
        Revisions {
            selection,
            pieces: BTreeMap::new(),
            noted: BTreeMap::new(),
            backlog: BTreeMap::new(),
            turn: None,
            bytes: 0,
            steps: 0,
            is_behind: false,
        }
    }

    pub(super) fn is_behind(&self) -> bool {
        self.is_behind
    }

    /// Copies a name, whose slice would keep a whole message alive. Once this fails, it always does.
    fn keep(&mut self, name: &[u8]) -> Option<Bytes> {
        self.bytes = self.bytes.saturating_add(name.len() + NAME_OVERHEAD_BYTES);
        (self.bytes <= NOTED_BYTES_MAX).then(|| Bytes::copy_from_slice(name))
    }

    /// Leaves the noted elements out of the producer's next piece, which will get this number.
    pub(super) fn admit(
        &mut self,
        txn: &Txn<'_>,
        sources: &[Key],
        (number, changes): (u32, &mut Vec<Change>),
    ) -> io::Result<()> {
        changes.retain(|change| !self.noted.contains_key(&change.name));
        let mut highest = None;
        for change in changes.first().into_iter().chain(changes.last()) {
            highest = highest.max(self.selection.sort_key(txn, sources, &change.name)?);
        }
        if let Some(highest) = highest.and_then(|it| self.keep(&it)) {
            self.pieces.insert(highest, number);
        }
        Ok(())
    }

    /// Notes an element of `source` that is about to change. Returns false if there is no room.
    pub(super) fn note(&mut self, txn: &Txn<'_>, source: &Key, name: &Bytes) -> io::Result<bool> {
        if self.selection.order == Order::Name && !self.selection.covers(name) {
            return Ok(true);
        }
        let sort_key = self.selection.sort_key(txn, std::slice::from_ref(source), name)?;
        Ok(self.note_at(name, sort_key))
    }

    fn note_at(&mut self, name: &Bytes, sort_key: Option<Bytes>) -> bool {
        let (name, piece) = match self.noted.get_key_value(name) {
            Some((_, Noted::Due)) => return true,
            Some((name, Noted::Revised(piece))) => (name.clone(), *piece),
            None => {
                let Some(name) = self.keep(name) else { return false };
                let piece = sort_key.and_then(|it| self.pieces.range(it..).next());
                (name, piece.map(|(_, number)| *number))
            }
        };
        self.noted.insert(name.clone(), Noted::Due);
        self.backlog.entry(piece).or_default().push(name);
        self.is_behind |= self.backlog.len() > BACKLOG_PIECES_MAX;
        true
    }

    /// Adopts the command's present selection, whose ends may have moved if they are ranks. Returns
    /// false if there is no room for the elements that they have passed.
    pub(super) fn follow(
        &mut self,
        txn: &Txn<'_>,
        source: &Key,
        selection: Selection,
    ) -> io::Result<bool> {
        let old = std::mem::replace(&mut self.selection, selection).span;
        let new = self.selection.span.clone();
        for ends in [(Some(old.start), Some(new.start)), (old.end, new.end)] {
            let passed = match ends {
                (a, b) if a == b => continue,
                (Some(a), Some(b)) => Span { start: a.clone().min(b.clone()), end: Some(a.max(b)) },
                (a, b) => Span { start: a.or(b).unwrap_or_default(), end: None },
            };
            for entry in txn.in_order(source, &passed, false) {
                let entry = entry?;
                let name = match self.selection.order {
                    Order::Name => entry.place.clone(),
                    Order::Score => entry.member(),
                };
                if !self.note_at(&name, Some(entry.place)) {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    /// Revises a part of the backlog. Returns false if the plan has had too many such steps.
    pub(super) fn step(
        &mut self,
        txn: &mut Txn<'_>,
        sources: &[Key],
        (staged, added): (&mut Staged, PieceBuilder),
    ) -> io::Result<bool> {
        if self.steps >= self.pieces.len() + EXTRA_STEPS_MAX {
            return Ok(false);
        }
        let revision = self.prepare(txn, sources, (&*staged, added))?;
        self.is_behind = !revision.is_whole;
        self.steps += usize::from(self.is_behind);
        if !revision.rewritten.is_empty() {
            put_piece(txn, staged, staged.pieces, &[]);
            staged.pieces += 1;
        }
        self.apply(txn, staged, revision);
        Ok(true)
    }

    /// Revises the whole backlog in the entry of the commit. If it is too long for that, this writes
    /// nothing and returns false.
    pub(super) fn finish(
        &mut self,
        txn: &mut Txn<'_>,
        sources: &[Key],
        (staged, added): (&mut Staged, PieceBuilder),
    ) -> io::Result<bool> {
        if self.noted.is_empty() {
            return Ok(true);
        }
        let revision = self.prepare(txn, sources, (&*staged, added))?;
        self.is_behind = !revision.is_whole;
        if revision.is_whole {
            self.apply(txn, staged, revision);
            fill_ends(txn, staged)?;
        }
        Ok(!self.is_behind)
    }

    fn prepare(
        &self,
        txn: &Txn<'_>,
        sources: &[Key],
        (staged, mut added): (&Staged, PieceBuilder),
    ) -> io::Result<Revision> {
        let (mut taken, mut rewritten) = (Vec::new(), Vec::new());
        let (mut read_bytes, mut dropped) = (0, 0);
        let mut left: usize = self.backlog.values().map(Vec::len).sum();
        for (piece, due) in self.backlog.range(self.turn..).chain(self.backlog.range(..self.turn)) {
            if added.is_full() || read_bytes >= REWRITTEN_BYTES_MAX {
                break;
            }
            let mut names = BTreeSet::new();
            for name in due.iter().rev() {
                if added.is_full() {
                    break;
                }
                names.insert(name);
                added.charge(sources.len() * READS_PER_WRITE / 2, 0);
                if let Some(change) = self.selection.change(txn, sources, name)? {
                    added.push(change);
                }
            }
            left -= names.len();
            taken.push((*piece, names.len()));
            let Some(number) = *piece else { continue };
            let (mut changes, bytes) = read_piece(txn, staged, number)?;
            read_bytes += bytes;
            let before = changes.len();
            changes.retain(|change| !names.contains(&change.name));
            if changes.len() < before {
                dropped += before - changes.len();
                rewritten.push((number, changes));
            }
        }
        Ok(Revision { taken, rewritten, dropped, added: added.changes, is_whole: left == 0 })
    }

    fn apply(&mut self, txn: &mut Txn<'_>, staged: &mut Staged, revision: Revision) {
        for (piece, count) in revision.taken {
            let mut due = self.backlog.remove(&piece).unwrap_or_default();
            let revised = due.split_off(due.len() - count);
            self.noted.extend(revised.into_iter().map(|name| (name, Noted::Revised(None))));
            if !due.is_empty() {
                self.backlog.insert(piece, due);
            }
            self.turn = Some(piece.map_or(0, |number| number + 1));
        }
        for (number, changes) in &revision.rewritten {
            put_piece(txn, staged, *number, changes);
        }
        staged.count -= revision.dropped as u64;
        for change in &revision.added {
            self.noted.insert(change.name.clone(), Noted::Revised(Some(staged.pieces)));
        }
        txn.stage(staged, &revision.added);
    }
}

/// The changes of a piece, and its size.
fn read_piece(txn: &Txn<'_>, staged: &Staged, number: u32) -> io::Result<(Vec<Change>, usize)> {
    let piece = txn.view.get(&staged.id.piece(number))?.unwrap_or_default();
    Ok((decode_piece(&piece).map_err(corrupt)?, piece.len()))
}

fn put_piece(txn: &mut Txn<'_>, staged: &Staged, number: u32, changes: &[Change]) {
    txn.put_row(staged.id.piece(number), encode_piece(changes), Parts::REGISTER);
}

/// Moves a change into the first and the last piece, if they are empty. The commit applies the first
/// change, and the last piece tells an installation whether the write removes elements. A write
/// without any change is left without pieces, and those are swept.
fn fill_ends(txn: &mut Txn<'_>, staged: &mut Staged) -> io::Result<()> {
    if staged.count == 0 {
        staged.pieces = 0;
        return Ok(());
    }
    for (number, least) in [(0, 1), (staged.pieces - 1, 2)] {
        if staged.count >= least && read_piece(txn, staged, number)?.0.is_empty() {
            let moved = take_last_change(txn, staged)?;
            if number == 0 {
                put_piece(txn, staged, 0, moved.as_slice());
            } else {
                // That piece may mark a step, and must stay as it is.
                put_piece(txn, staged, staged.pieces, moved.as_slice());
                staged.pieces += 1;
            }
        }
    }
    Ok(())
}

fn take_last_change(txn: &mut Txn<'_>, staged: &Staged) -> io::Result<Option<Change>> {
    for number in (0..staged.pieces).rev() {
        let (mut changes, _) = read_piece(txn, staged, number)?;
        if let Some(last) = changes.pop() {
            put_piece(txn, staged, number, &changes);
            return Ok(Some(last));
        }
    }
    Ok(None)
}
