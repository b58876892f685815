//! A command that is too large for one log entry stages its changes in pieces, while other clusters
//! keep writing to its sources. Restarting at each such write would starve it, so its plan revises
//! the pieces, and the command has the result of a single entry at the moment of its commit.
//!
//! A snapshot of the sources would not do: a local read may already have seen a remote write, which
//! a removal with the commit's timestamp would then erase.
//!
//! In this example, `a` has m1 to m24 with the scores 1.5 to 24.5. A piece holds three changes, and
//! one entry revises at most six elements.
//!
//! ```text
//!                                              pieces, from number 0
//! east  ZREMRANGEBYSCORE a 0 10 is staged      [m1 m2 m3] [m4 m5 m6] [m7 m8 m9]
//! west  ZINCRBY a 50 m1, and so on up to m7
//! east  merges these, and notes m1 to m7       unchanged; too many to revise in the commit
//! east  a step finds m1 to m6 out of range     [] [] [m7 m8 m9] []
//! east  a step finds m7 out of range           [] [] [m8 m9] [] []
//! east  the commit fills both ends, replies 2  [m9] [] [] [] [] [m8]
//! ```
//!
//! The plan notes the name of each element that a merge changes. It later takes that element's
//! change out of its piece, and derives it again into a new one, if it still has a change. The
//! commit revises what is left. It also resolves ranks again, and revises the elements that the
//! range's ends have passed. Receivers need no rule for this: a piece that is shipped again
//! replaces the stored one.
//!
//! Invariants:
//! * An element has at most one staged change.
//! * The producer stages no element that was noted. Any other one still has the sort key under
//!   which it was staged, which identifies its piece.
//! * A step that rewrites a piece also appends an empty one, which is never rewritten. A cluster
//!   that misses the step thus has a gap in the pieces, and refuses the commit.
//!
//! A copy of a list renumbers its elements, which cannot be revised. After a restart it puts one
//! new step before each old position instead, about 16 bytes, until an undisturbed copy numbers
//! them again. `LTRIM` notes only the elements that arrive within its ranges, and `LREM` those that
//! lose its value. A store that sorts cannot be revised; its last plan uses `snapshot` instead.

use super::{PieceBuilder, Producer, READS_PER_WRITE, Recipe};
use crate::txn::{Key, Txn, corrupt};
use bytes::Bytes;
use flotilla_model::Parts;
use flotilla_model::keys::order::Span;
use flotilla_model::staged::{Change, Staged, decode_piece, encode_piece};
use flotilla_model::types::sorted_set::place_of;
use std::collections::{BTreeMap, BTreeSet};
use std::io;

/// The memory for names and sort keys. A plan that has used it up notes no more elements.
pub(super) const NOTED_BYTES_MAX: usize = 16 << 20;
/// The approximate memory of a name or sort key, besides its bytes.
pub(super) const NAME_OVERHEAD_BYTES: usize = 144;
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

/// Whether a removal must heed a remote write, given the element's name, its value, and the value
/// that is written. It treats any other write as concurrent.
pub(crate) type Heeds = Box<dyn Fn(&Bytes, Option<&Bytes>, &Bytes) -> bool + Send>;

/// What a producer does, for one element at a time. No element's change may depend on another
/// element, except through `span`.
pub(crate) struct Selection {
    order: Order,
    /// The sort keys that the command covers. Unless that is all, they are those of the order index
    /// of its only source.
    span: Span,
    derive: Derive,
    /// What else `derive` depends on. The command starts again if that changes.
    premise: Bytes,
    /// The start of each staged name, before that of its element in the source.
    prefix: Bytes,
    /// Whether the producer visits the elements of `span` by name, whatever `order` is.
    is_by_name: bool,
}

impl Recipe {
    /// Replaces the producer of a revisable recipe with one that makes the same changes, in the order
    /// of their names.
    pub(crate) fn by_name(self, producer: Producer) -> Recipe {
        let selection = self.selection.map(|selection| Selection { is_by_name: true, ..selection });
        Recipe { producer, selection, ..self }
    }

    /// Sets what the changes of a revisable recipe depend on, besides their elements.
    pub(crate) fn assuming(mut self, premise: Bytes) -> Recipe {
        self.selection = self.selection.map(|selection| Selection { premise, ..selection });
        self
    }

    /// Makes a revisable recipe in a synced namespace put `prefix` before each name. The plan keeps
    /// the prefix with which it began.
    pub(crate) fn under(mut self, prefix: Bytes) -> Recipe {
        self.selection = self.selection.map(|selection| Selection { prefix, ..selection });
        self
    }
}

impl Selection {
    pub(crate) fn new(order: Order, span: Span, derive: Derive) -> Selection {
        Selection {
            order,
            span,
            derive,
            premise: Bytes::new(),
            prefix: Bytes::new(),
            is_by_name: false,
        }
    }

    fn add_prefix(&self, changes: &mut [Change]) {
        if !self.prefix.is_empty() {
            for change in changes {
                change.name = [&self.prefix[..], &change.name[..]].concat().into();
            }
        }
    }

    /// The element of the source that a staged change comes from.
    fn source_of(&self, change: &Change) -> Bytes {
        change.name.slice(self.prefix.len()..)
    }

    fn sort_key(&self, txn: &Txn<'_>, sources: &[Key], name: &Bytes) -> io::Result<Option<Bytes>> {
        Ok(match self.order {
            Order::Name => Some(name.clone()),
            Order::Score => txn.score(&sources[0], name)?.map(|score| place_of(score, name)),
        })
    }

    fn change(&self, txn: &Txn<'_>, sources: &[Key], name: &Bytes) -> io::Result<Option<Change>> {
        match self.sort_key(txn, sources, name)? {
            Some(sort_key) if covers(&self.span, &sort_key) => (self.derive)(txn, sources, name),
            _ => Ok(None),
        }
    }
}

pub(crate) fn covers(span: &Span, sort_key: &Bytes) -> bool {
    span.start <= *sort_key && span.end.as_ref().is_none_or(|end| sort_key < end)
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
    /// The sort keys that the producer covers, if it visits them by name.
    visited_by_name: Option<Span>,
    /// The producer's pieces, by their highest sort key, or name in that case.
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
            visited_by_name: selection.is_by_name.then(|| selection.span.clone()),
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
            highest = highest.max(match self.visited_by_name {
                Some(_) => Some(change.name.clone()),
                None => self.selection.sort_key(txn, sources, &change.name)?,
            });
        }
        if let Some(highest) = highest.and_then(|it| self.keep(&it)) {
            self.pieces.insert(highest, number);
        }
        self.selection.add_prefix(changes);
        Ok(())
    }

    /// Notes an element of `source` that is about to change. Returns false if there is no room.
    pub(super) fn note(&mut self, txn: &Txn<'_>, source: &Key, name: &Bytes) -> io::Result<bool> {
        if self.selection.order == Order::Name && !covers(&self.selection.span, name) {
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
                let visited_at = match &self.visited_by_name {
                    Some(span) => sort_key.filter(|it| covers(span, it)).map(|_| name.clone()),
                    None => sort_key,
                };
                let piece = visited_at.and_then(|it| self.pieces.range(it..).next());
                (name, piece.map(|(_, number)| *number))
            }
        };
        self.noted.insert(name.clone(), Noted::Due);
        self.backlog.entry(piece).or_default().push(name);
        self.is_behind |= self.backlog.len() > BACKLOG_PIECES_MAX;
        true
    }

    /// Adopts the command's present selection, whose ends may have moved if they are ranks. Returns
    /// false if its premise has changed, or there is no room for the elements that they have passed.
    pub(super) fn follow(
        &mut self,
        txn: &Txn<'_>,
        source: &Key,
        selection: Selection,
    ) -> io::Result<bool> {
        if selection.premise != self.selection.premise {
            return Ok(false);
        }
        let selection = Selection { prefix: self.selection.prefix.clone(), ..selection };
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
            changes.retain(|change| !names.contains(&self.selection.source_of(change)));
            if changes.len() < before {
                dropped += before - changes.len();
                rewritten.push((number, changes));
            }
        }
        Ok(Revision { taken, rewritten, dropped, added: added.changes, is_whole: left == 0 })
    }

    fn apply(&mut self, txn: &mut Txn<'_>, staged: &mut Staged, mut revision: Revision) {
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
        self.selection.add_prefix(&mut revision.added);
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
/// with one change or none ends after as many pieces, and the others are swept.
fn fill_ends(txn: &mut Txn<'_>, staged: &mut Staged) -> io::Result<()> {
    if staged.count == 0 {
        staged.pieces = 0;
        return Ok(());
    }
    // The only piece is shipped again in any case: no gap would show that its revision was missed.
    if staged.count == 1 || read_piece(txn, staged, 0)?.0.is_empty() {
        let moved = take_last_change(txn, staged)?;
        put_piece(txn, staged, 0, moved.as_slice());
    }
    if staged.count == 1 {
        staged.pieces = 1;
    } else if read_piece(txn, staged, staged.pieces - 1)?.0.is_empty() {
        // That piece may mark a step, and must stay as it is.
        let moved = take_last_change(txn, staged)?;
        put_piece(txn, staged, staged.pieces, moved.as_slice());
        staged.pieces += 1;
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
