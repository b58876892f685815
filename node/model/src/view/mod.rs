//! The only data access path for evaluation and reads: an in-memory overlay on top of stored rows.
//!
//! The [`Overlay`] holds the writes of proposed entries that storage does not have yet. A [`View`]
//! combines the two. Invariants:
//! * An overlay row is newer than the stored row with the same key, and newer than every range
//!   delete in the overlay: a range delete removes the overlay rows that it covers.
//! * Rows leave the overlay only through [`Overlay::retire`], once storage has them, or all at once
//!   when the leader discards its proposer.
//! * [`Overlay::finish`] returns exactly the rows written since [`Overlay::begin`], each once.
//!
//! Client reads use a view with an empty overlay, so they see applied state only.

mod deleted;
mod ends;
mod entry_rows;
pub mod gaps;
pub mod hidden;
mod indexes;
mod range_cache;
mod undo;
pub mod waited;
pub mod watch;

pub use range_cache::RangeCacheBudget;

use crate::Parts;
use crate::index::Catalog;
use crate::message::{Audience, Message, MessageKind};
use crate::view::hidden::HiddenRows;
use crate::view::waited::AwaitedKeys;
use crate::view::watch::Watches;
use bytes::Bytes;
use deleted::RangeDeletes;
use ends::EndGaps;
use entry_rows::{EntryRows, Place};
use flotilla_topology::slot::Slot;
use range_cache::RangeCache;
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::iter::Peekable;
use std::ops::Range;
use std::sync::Arc;
use undo::Undo;

/// Bytes of keys and values in an overlay above which its owner must wait for entries to apply
/// before it evaluates more.
pub const OVERLAY_BYTES_MAX: usize = 256 << 20;

/// The approximate memory of an overlay row, besides its key and value.
const ROW_OVERHEAD_BYTES: usize = 128;
/// The approximate size of a row in an entry, besides its key and value.
const OP_OVERHEAD_BYTES: usize = 12;

/// A longer value is not kept by [`View::get_to_change`], since it would count as held by the reply.
const LAST_READ_BYTES_MAX: usize = 255;

/// A row key and its value.
pub type Row = (Bytes, Bytes);

/// Rows in order, or the error that ended them.
pub type RowIter<'a> = Box<dyn Iterator<Item = io::Result<Row>> + 'a>;

/// The stored rows of one group at one moment. Keys are row keys, without the tablet prefix.
pub trait Rows {
    /// The value of a row.
    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>>;

    /// The rows of a range, from its start, or from its end if `reverse`.
    fn scan<'a>(&'a self, range: Range<Bytes>, reverse: bool) -> RowIter<'a>;

    /// As [`Rows::scan`] of `part`, which lies within `all`. An implementation may cache where
    /// `all` has no rows, so it must not hold key metadata rows. Different ranges passed as `all`
    /// should not overlap: each would evict what is cached about the other.
    fn scan_part<'a>(
        &'a self,
        _all: Range<Bytes>,
        part: Range<Bytes>,
        reverse: bool,
    ) -> RowIter<'a> {
        self.scan(part, reverse)
    }

    /// As [`Rows::scan_part`] for the rows of one key. The result may leave out `hidden` rows.
    fn scan_collection<'a>(
        &'a self,
        all: Range<Bytes>,
        part: Range<Bytes>,
        reverse: bool,
        _hidden: Option<HiddenRows>,
    ) -> RowIter<'a> {
        self.scan_part(all, part, reverse)
    }

    /// All slots that have the metadata row of a key with a name in this range, and perhaps others.
    /// `None` if they are unknown. Asking may make storage build an index of the names.
    fn slots_of_names(&self, _names: Range<&[u8]>) -> io::Result<Option<BTreeSet<Slot>>> {
        Ok(None)
    }

    /// How many subscriptions match a message. It is asked through the rows so that a draft gets
    /// the answer of the overlay below it; stored rows know of no subscriber.
    fn receivers(&self, _kind: MessageKind, _channel: &[u8]) -> usize {
        0
    }
}

impl Rows for BTreeMap<Bytes, Bytes> {
    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        Ok(BTreeMap::get(self, key).cloned())
    }

    fn scan<'a>(&'a self, range: Range<Bytes>, reverse: bool) -> RowIter<'a> {
        if range.start >= range.end {
            return Box::new(std::iter::empty());
        }
        let rows = self.range(range).map(|(key, value)| Ok((key.clone(), value.clone())));
        if reverse { Box::new(rows.rev()) } else { Box::new(rows) }
    }
}

/// One row as an entry writes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RowWrite {
    pub key: Bytes,
    /// The new value, or none to delete the row.
    pub value: Option<Bytes>,
    /// The parts of the row that are shipped to other clusters.
    pub parts: Parts,
}

/// What one entry writes: first the range deletes, then the rows, which are sorted by key.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Batch {
    /// Ranges whose stored rows are deleted.
    pub range_deletes: Vec<Range<Bytes>>,
    /// Rows to put or delete.
    pub rows: Vec<RowWrite>,
    /// Messages to deliver, in the order in which they were published.
    pub messages: Vec<Message>,
}

impl Batch {
    /// Whether it writes nothing.
    pub fn is_empty(&self) -> bool {
        self.range_deletes.is_empty() && self.rows.is_empty() && self.messages.is_empty()
    }

    /// The approximate size in a log entry.
    pub fn bytes(&self) -> usize {
        let rows = self.rows.iter();
        let rows = rows.map(|row| row.key.len() + row.value.as_ref().map_or(0, Bytes::len));
        let ranges = self.range_deletes.iter().map(|range| range.start.len() + range.end.len());
        let messages = self.messages.iter().map(Message::bytes);
        let count = self.rows.len() + self.range_deletes.len() + self.messages.len();
        rows.chain(ranges).chain(messages).sum::<usize>() + count * OP_OVERHEAD_BYTES
    }

    /// Writes the batch into the current entry of `view`.
    pub fn write_to(self, view: &mut View<'_>) {
        for range in self.range_deletes {
            view.delete_range(range);
        }
        for row in self.rows {
            match row.value {
                Some(value) => view.put(row.key, value, row.parts),
                None => view.delete(row.key),
            }
        }
        for message in self.messages {
            view.publish(message);
        }
    }

    /// Applies the batch to `rows` as a replica would. For tests and tools.
    pub fn apply_to(&self, rows: &mut BTreeMap<Bytes, Bytes>) {
        for range in &self.range_deletes {
            rows.retain(|key, _| !range.contains(key));
        }
        for write in &self.rows {
            match &write.value {
                Some(value) => rows.insert(write.key.clone(), value.clone()),
                None => rows.remove(&write.key),
            };
        }
    }
}

#[derive(Debug)]
struct Pending {
    value: Option<Bytes>,
    seq: u64,
    place: Place,
}

#[derive(Debug, Default)]
struct OpenEntry {
    range_deletes: Vec<Range<Bytes>>,
    rows: EntryRows,
    messages: Vec<Message>,
    bytes: usize,
}

/// Rows written by entries that are proposed, or being built, and not applied yet.
#[derive(Debug, Default)]
pub struct Overlay {
    rows: BTreeMap<Bytes, Pending>,
    range_deletes: RangeDeletes,
    written: VecDeque<(u64, Vec<Bytes>)>,
    entry: OpenEntry,
    seq: u64,
    bytes: usize,
    ends: EndGaps,
    ranges: RefCell<RangeCache>,
    undo: Undo,
    catalog: OnceCell<Arc<Catalog>>,
    /// The keys under WATCH. They are tracked here because every write passes through the overlay.
    pub watches: Watches,
    /// The keys that blocked clients wait for.
    pub waited: AwaitedKeys,
    /// Counts subscribers for the replies to PUBLISH.
    pub audience: Option<Arc<dyn Audience>>,
}

impl Overlay {
    /// An overlay without rows.
    pub fn new() -> Overlay {
        Overlay::default()
    }

    /// An overlay that tracks the empty ranges of every scan, not only of slow ones, so that the
    /// work of a read does not depend on timing.
    pub fn tracking_every_scan() -> Overlay {
        let mut overlay = Overlay::default();
        overlay.ends.slow = std::time::Duration::ZERO;
        overlay
    }

    /// Caches the ranges of collections that are scanned through this overlay. Every write to its
    /// stored rows must pass through it.
    pub fn cache_ranges(&mut self, budget: Arc<RangeCacheBudget>) {
        self.ranges = RefCell::new(RangeCache::new(budget, true));
    }

    /// As [`Overlay::cache_ranges`], for tests that count reads: no answer is checked by one.
    pub fn cache_ranges_unchecked(&mut self, budget: Arc<RangeCacheBudget>) {
        self.ranges = RefCell::new(RangeCache::new(budget, false));
    }

    /// Shrinks the range cache to its part of the budget, which falls when other caches fill.
    pub fn fit_range_cache(&mut self) {
        self.ranges.get_mut().evict();
    }

    /// The approximate memory of the range cache.
    pub fn range_cache_bytes(&self) -> usize {
        self.ranges.borrow().bytes()
    }

    /// Starts the entry `seq`: what is written from now on belongs to it.
    ///
    /// # Panics
    /// If `seq` does not rise, or the entry before was not finished.
    pub fn begin(&mut self, seq: u64) {
        assert!(seq > self.seq, "entry numbers must increase: {seq} after {}", self.seq);
        assert!(self.entry_is_empty(), "entry {} was not finished", self.seq);
        self.seq = seq;
    }

    /// Returns the writes since [`Overlay::begin`]. They stay visible until they are retired.
    pub fn finish(&mut self) -> Batch {
        let OpenEntry { range_deletes, rows, messages, bytes } = &mut self.entry;
        let (range_deletes, messages) = (std::mem::take(range_deletes), std::mem::take(messages));
        let rows = rows.take_sorted();
        *bytes = 0;
        self.written.push_back((self.seq, rows.iter().map(|row| row.key.clone()).collect()));
        Batch { range_deletes, rows, messages }
    }

    /// Drops what entries up to `seq` wrote, unless a later one wrote it again. Call it only
    /// after a new view would read those rows from storage.
    pub fn retire(&mut self, seq: u64) {
        if self.entry.rows.len() == 0 && self.written.back().is_some_and(|(last, _)| *last <= seq) {
            self.written.clear();
            self.rows.clear();
            self.bytes = 0;
        }
        while self.written.front().is_some_and(|(written, _)| *written <= seq) {
            let Some((_, keys)) = self.written.pop_front() else { break };
            for key in keys {
                if let Entry::Occupied(row) = self.rows.entry(key)
                    && row.get().seq <= seq
                {
                    let (key, pending) = row.remove_entry();
                    self.bytes -= Self::cost(&key, &pending.value);
                }
            }
        }
        self.range_deletes.retire(seq);
        self.ranges.get_mut().retire(seq);
    }

    /// All pending range deletes, and the pending rows that are `wanted`.
    pub fn pending(&self, wanted: impl Fn(&[u8]) -> bool) -> Batch {
        let rows = self.rows.iter().filter(|(key, _)| wanted(key));
        let rows = rows.map(|(key, row)| RowWrite {
            key: key.clone(),
            value: row.value.clone(),
            parts: Parts::NONE,
        });
        Batch {
            range_deletes: self.range_deletes.all().collect(),
            rows: rows.collect(),
            messages: Vec::new(),
        }
    }

    /// Takes the messages out of the entry being built. Call it only between commands.
    pub fn take_messages(&mut self) -> Vec<Message> {
        let messages = std::mem::take(&mut self.entry.messages);
        self.entry.bytes -=
            messages.iter().map(|it| it.bytes() + ROW_OVERHEAD_BYTES).sum::<usize>();
        messages
    }

    /// The approximate memory of the entry being built.
    pub fn entry_bytes(&self) -> usize {
        self.entry.bytes
    }

    /// Whether the entry being built has written and published nothing.
    pub fn entry_is_empty(&self) -> bool {
        let OpenEntry { rows, range_deletes, messages, .. } = &self.entry;
        rows.len() == 0 && range_deletes.is_empty() && messages.is_empty()
    }

    /// The approximate memory of all pending rows.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether its owner must wait for entries to apply before it evaluates more.
    pub fn is_full(&self) -> bool {
        self.bytes >= OVERLAY_BYTES_MAX
    }

    fn cost(key: &Bytes, value: &Option<Bytes>) -> usize {
        key.len() + value.as_ref().map_or(0, Bytes::len) + ROW_OVERHEAD_BYTES
    }

    fn remove(&mut self, key: &Bytes) -> Option<Pending> {
        let pending = self.rows.remove(key)?;
        self.bytes -= Self::cost(key, &pending.value);
        Some(pending)
    }

    fn write(&mut self, key: Bytes, value: Option<Bytes>, parts: Parts) {
        self.watches.touch(&key);
        self.waited.touch(&key);
        if value.is_some() {
            self.ends.shrink(&key);
        }
        self.ranges.get_mut().write(&key, value.as_ref());
        let cost = Self::cost(&key, &value);
        self.bytes += cost;
        self.entry.bytes += cost;
        let (rows, seq) = (&mut self.entry.rows, self.seq);
        let (old, of_entry, place) = match self.rows.entry(key.clone()) {
            Entry::Vacant(vacant) => {
                let place = rows.new_place();
                vacant.insert(Pending { value: value.clone(), seq, place });
                (None, None, place)
            }
            Entry::Occupied(mut row) => {
                let of_entry = rows.remove(row.get().place);
                let place = if of_entry.is_some() { row.get().place } else { rows.new_place() };
                (Some(row.insert(Pending { value: value.clone(), seq, place })), of_entry, place)
            }
        };
        let parts = of_entry.map_or(parts, |before| before | parts);
        rows.put(place, RowWrite { key: key.clone(), value, parts });
        if let Some(old) = &old {
            let old_cost = Self::cost(&key, &old.value);
            self.bytes -= old_cost;
            if old.seq == self.seq {
                self.entry.bytes -= old_cost;
            }
        }
        self.undo.row(key, old, of_entry);
    }

    fn delete_range(&mut self, range: Range<Bytes>) {
        self.watches.touch_range(&range);
        self.waited.touch_range(&range);
        self.ranges.get_mut().forget_range(&range);
        let covered: Vec<Bytes> =
            self.rows.range(range.clone()).map(|(key, _)| key.clone()).collect();
        for key in covered {
            let old = self.remove(&key);
            if let Some(old) = old.as_ref().filter(|old| old.seq == self.seq) {
                self.entry.bytes -= Self::cost(&key, &old.value);
            }
            let of_entry = old.as_ref().and_then(|old| self.entry.rows.remove(old.place));
            self.undo.row(key, old, of_entry);
        }
        self.entry.bytes += range.start.len() + range.end.len() + ROW_OVERHEAD_BYTES;
        self.entry.range_deletes.push(range.clone());
        let replaced = self.range_deletes.add(range.clone(), self.seq);
        self.undo.range(range, replaced);
    }
}

/// Stored rows with an overlay on top.
pub struct View<'a> {
    rows: &'a dyn Rows,
    overlay: &'a mut Overlay,
    /// The stored row that [`View::get_to_change`] read last.
    last_read: Cell<Option<(Bytes, Option<Bytes>)>>,
}

impl<'a> View<'a> {
    /// A view of `rows` with the in-flight writes of `overlay` applied.
    pub fn new(rows: &'a dyn Rows, overlay: &'a mut Overlay) -> View<'a> {
        View { rows, overlay, last_read: Cell::new(None) }
    }

    /// The value of a row.
    pub fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        match self.get_pending(key).or_else(|| self.cached(key)) {
            Some(value) => Ok(value),
            None => self.rows.get(key),
        }
    }

    /// As [`View::get`], for a row that is often read again at once, to be changed.
    pub fn get_to_change(&self, key: Bytes) -> io::Result<Option<Bytes>> {
        if let Some(value) = self.get_pending(&key).or_else(|| self.cached(&key)) {
            return Ok(value);
        }
        let value = match self.last_read.take() {
            Some((last, value)) if last == key => value,
            _ => self.rows.get(&key)?,
        };
        if value.as_ref().is_none_or(|value| value.len() <= LAST_READ_BYTES_MAX) {
            self.last_read.set(Some((key, value.clone())));
        }
        Ok(value)
    }

    /// The value of a row, if an entry in the overlay has written or deleted it.
    #[inline]
    pub fn get_pending(&self, key: &[u8]) -> Option<Option<Bytes>> {
        match self.overlay.rows.get(key) {
            Some(pending) => Some(pending.value.clone()),
            None => self.overlay.range_deletes.covers(key).then_some(None),
        }
    }

    /// The rows of a range, from its start, or from its end if `reverse`.
    pub fn scan(&self, range: Range<Bytes>, reverse: bool) -> RowIter<'_> {
        self.rows_in(range, reverse, move |range| self.rows.scan(range, reverse))
    }

    /// Merges the overlay into the stored rows that `scan` returns for the range.
    fn rows_in<'s>(
        &'s self,
        range: Range<Bytes>,
        reverse: bool,
        scan: impl Fn(Range<Bytes>) -> RowIter<'s> + 's,
    ) -> RowIter<'s> {
        if range.start >= range.end {
            return Box::new(std::iter::empty());
        }
        // A key that was just replaced or trimmed may have any number of old rows to step over.
        let deleted = &self.overlay.range_deletes;
        let stored: RowIter<'s> = match deleted.last_in(&range) {
            Some(_) => Box::new(deleted.uncovered(range.clone(), reverse).flat_map(scan)),
            None => scan(range.clone()),
        };
        if self.overlay.rows.is_empty() {
            return stored;
        }
        let pending = self.overlay.rows.range(range);
        let pending: Box<dyn Iterator<Item = (&Bytes, &Pending)>> =
            if reverse { Box::new(pending.rev()) } else { Box::new(pending) };
        let (stored, pending) = (stored.peekable(), pending.peekable());
        Box::new(Merged { stored, pending, reverse })
    }

    /// See [`Overlay::entry_bytes`].
    pub fn entry_bytes(&self) -> usize {
        self.overlay.entry.bytes
    }

    /// The number of rows in the current entry that will be shipped to other clusters. Takes linear
    /// time, so it is meant for debug assertions.
    pub fn shipped_rows(&self) -> usize {
        self.overlay.entry.rows.iter().filter(|row| !row.parts.is_none()).count()
    }

    /// Counts bytes towards the size of the current entry that a peer may write when it merges it.
    pub fn reserve(&mut self, bytes: usize) {
        self.overlay.entry.bytes += bytes;
    }

    /// Whether the current entry has written a row.
    pub fn has_written(&self, key: &[u8]) -> bool {
        self.overlay.rows.get(key).is_some_and(|pending| pending.seq == self.overlay.seq)
    }

    /// Writes a row in the current entry.
    pub fn put(&mut self, key: Bytes, value: Bytes, parts: Parts) {
        self.overlay.write(key, Some(value), parts);
    }

    /// Deletes a row in the current entry. Physical deletes are never shipped to other clusters.
    pub fn delete(&mut self, key: Bytes) {
        self.overlay.write(key, None, Parts::NONE);
    }

    /// Adds a message to the current entry.
    pub fn publish(&mut self, message: Message) {
        self.overlay.entry.bytes += message.bytes() + ROW_OVERHEAD_BYTES;
        self.overlay.entry.messages.push(message);
        self.overlay.undo.message();
    }

    /// Deletes the rows of a range in the current entry, without reading them.
    pub fn delete_range(&mut self, range: Range<Bytes>) {
        if range.start < range.end {
            self.overlay.delete_range(range);
        }
    }
}

/// Lets a view be the base of a *draft*: a second overlay, whose writes may still be discarded.
impl Rows for View<'_> {
    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        self.get_for_draft(key)
    }

    fn scan<'a>(&'a self, range: Range<Bytes>, reverse: bool) -> RowIter<'a> {
        View::scan(self, range, reverse)
    }

    fn scan_part<'a>(
        &'a self,
        all: Range<Bytes>,
        part: Range<Bytes>,
        reverse: bool,
    ) -> RowIter<'a> {
        View::scan_part(self, all, part, reverse)
    }

    fn scan_collection<'a>(
        &'a self,
        all: Range<Bytes>,
        part: Range<Bytes>,
        reverse: bool,
        hidden: Option<HiddenRows>,
    ) -> RowIter<'a> {
        View::scan_collection(self, all, part, reverse, hidden)
    }

    fn slots_of_names(&self, names: Range<&[u8]>) -> io::Result<Option<BTreeSet<Slot>>> {
        // Storage does not know the keys of the overlay.
        if self.overlay.rows.is_empty() { self.rows.slots_of_names(names) } else { Ok(None) }
    }

    fn receivers(&self, kind: MessageKind, channel: &[u8]) -> usize {
        match &self.overlay.audience {
            Some(audience) => audience.receivers(kind, channel),
            None => self.rows.receivers(kind, channel),
        }
    }
}

/// Stored rows and overlay rows in one order.
struct Merged<'a> {
    stored: Peekable<RowIter<'a>>,
    pending: Peekable<Box<dyn Iterator<Item = (&'a Bytes, &'a Pending)> + 'a>>,
    reverse: bool,
}

impl Iterator for Merged<'_> {
    type Item = io::Result<Row>;

    fn next(&mut self) -> Option<io::Result<Row>> {
        loop {
            let order = match (self.stored.peek(), self.pending.peek()) {
                (None, None) => return None,
                (Some(Err(_)), _) => return self.stored.next(),
                (Some(Ok(_)), None) => std::cmp::Ordering::Less,
                (None, Some(_)) => std::cmp::Ordering::Greater,
                (Some(Ok((stored, _))), Some((pending, _))) => {
                    let order = stored.cmp(pending);
                    if self.reverse { order.reverse() } else { order }
                }
            };
            if order.is_lt() {
                return self.stored.next();
            }
            if order.is_eq() {
                self.stored.next();
            }
            if let Some((key, Pending { value: Some(value), .. })) = self.pending.next() {
                return Some(Ok((key.clone(), value.clone())));
            }
        }
    }
}

#[cfg(test)]
mod tests;
