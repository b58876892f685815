//! In-memory indexes of key names, which tell a prefix scan the slots that it can skip.
//!
//! A tablet has an index only while it is scanned by prefix. Scans build it in steps from their
//! snapshots. It is a superset of the stored names: none is ever removed, and the whole index is
//! dropped once many are stale. Write numbers and watermarks are those of [`EmptyRanges`].
//!
//! No slot is missed, because a key in a reader's snapshot falls under one of two cases:
//! * It was put after the index was registered. Such a put is recorded after it gets its number and
//!   before it reaches the store, and the reader looks the index up after taking its snapshot.
//! * It has existed since then. Every step's snapshot has all unrecorded writes, and none that the
//!   reader's snapshot lacks, so a step has seen the key.
//!
//! A dry clean uses the index too, but a clean that deletes does not. While an index is incomplete,
//! a scan visits all slots. A prefix that is longer than the stored part of a name costs as much as
//! that part. An index that overflows the memory limit is emptied.

use crate::empty_ranges::EmptyRanges;
use crate::tablet::{Change, TabletId};
use bytes::Bytes;
use flotilla_base::threads::may_block;
use flotilla_model::keys::{self, HEAD};
use flotilla_model::view::RowIter;
use flotilla_topology::slot::Slot;
use parking_lot::{Mutex, RwLock};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

/// The bytes that are kept of each name.
const NAME_BYTES: usize = 62;
/// The memory of an entry in a half-full tree.
const ENTRY_BYTES: usize = 2 * size_of::<Entry>();
/// All indexes together may take the size of the row cache divided by this...
const ROW_CACHE_PART: usize = 4;
/// ...and have this many entries, which bounds the time that freeing one takes.
const ENTRIES_MAX: usize = 1 << 20;
/// The rows and bytes that one scan reads to build an index.
const STEP_ROWS_MAX: usize = if cfg!(test) { 16 } else { 16_384 };
const STEP_BYTES_MAX: usize = 8 << 20;
/// With more matches, visiting every slot costs at most four seeks for each.
const MATCHES_MAX: usize = 4096;
/// An index is dropped when the deletes exceed half of its entries by this many.
const SPARE_DELETES: usize = if cfg!(test) { 16 } else { 1024 };
/// An index that no scan uses for this long is dropped. One that did not fit is then tried again.
const IDLE_MAX: Duration = Duration::from_secs(600);

/// The start of an escaped name, padded with zeros, and its slot. Neither escaping nor cutting
/// reverses the order of two names.
type Entry = ([u8; NAME_BYTES], u16);

/// The entry of a key metadata row; `None` for other rows.
fn entry_of(row: &[u8]) -> Option<Entry> {
    let [HEAD, high, low, name @ ..] = row else { return None };
    let (mut start, len) = ([0; NAME_BYTES], name.len().min(NAME_BYTES));
    start[..len].copy_from_slice(&name[..len]);
    Some((start, u16::from_be_bytes([*high, *low])))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// Snapshots with at least this watermark may build it.
    Building(u64),
    /// Snapshots with at least this watermark may use it.
    Ready(u64),
    /// It did not fit, and has no entries.
    Overflowed,
}

struct Names {
    entries: BTreeSet<Entry>,
    phase: Phase,
    deletes: usize,
    used: Instant,
    /// How many more entries the node's indexes may have.
    room: Arc<AtomicUsize>,
}

impl Names {
    fn add(&mut self, entry: Entry) {
        if self.phase == Phase::Overflowed || !self.entries.insert(entry) {
            return;
        }
        let take_one = |room: usize| room.checked_sub(1);
        if self.room.try_update(Ordering::Relaxed, Ordering::Relaxed, take_one).is_err() {
            self.room.fetch_add(self.entries.len() - 1, Ordering::Relaxed);
            self.entries.clear();
            self.phase = Phase::Overflowed;
        }
    }

    fn is_obsolete(&self, now: Instant) -> bool {
        let is_stale = matches!(self.phase, Phase::Ready(_))
            && self.deletes > self.entries.len() / 2 + SPARE_DELETES;
        is_stale || now.saturating_duration_since(self.used) > IDLE_MAX
    }

    fn slots(&mut self, note: u64, names: Range<&[u8]>) -> Option<BTreeSet<Slot>> {
        if !matches!(self.phase, Phase::Ready(from) if from <= note) {
            return None;
        }
        self.used = Instant::now();
        let first = entry_of(&keys::head(Slot(0), names.start))?;
        // Inclusive, because a lower name may be cut to the same bytes.
        let last = entry_of(&keys::head(Slot(u16::MAX), names.end))?;
        let found = self.entries.range(first..).take_while(|entry| **entry <= last);
        let slots: Vec<Slot> = found.take(MATCHES_MAX + 1).map(|entry| Slot(entry.1)).collect();
        (slots.len() <= MATCHES_MAX).then(|| slots.into_iter().collect())
    }
}

impl Drop for Names {
    fn drop(&mut self) {
        self.room.fetch_add(self.entries.len(), Ordering::Relaxed);
    }
}

/// The index of one tablet.
pub(crate) struct NameIndex {
    /// Writes wait for this lock, so it is never held across a read.
    names: Mutex<Names>,
    /// The metadata rows that no step has read. The scan that runs a step holds the lock.
    unread: Mutex<Range<Bytes>>,
}

impl NameIndex {
    /// Runs a step, if one is needed and the snapshot with the watermark `note` is recent enough.
    pub(crate) fn build<'a>(
        &self,
        writes: &EmptyRanges,
        note: u64,
        scan: impl FnOnce(&Range<Bytes>) -> RowIter<'a>,
    ) -> io::Result<()> {
        let Some(mut unread) = self.unread.try_lock() else { return Ok(()) };
        let phase = self.names.lock().phase;
        if !matches!(phase, Phase::Building(from) if from <= note) {
            return Ok(());
        }
        let next = may_block(|| self.add_rows(scan(&unread)))?;
        let ready = Phase::Ready(writes.next_number());
        let mut names = self.names.lock();
        names.used = Instant::now();
        match next {
            Some(row) => unread.start = row,
            None if names.phase == Phase::Overflowed => {}
            None => names.phase = ready,
        }
        Ok(())
    }

    /// Adds the rows of one step, and returns the first row that is left.
    fn add_rows(&self, rows: RowIter<'_>) -> io::Result<Option<Bytes>> {
        let mut bytes = 0;
        for (seen, row) in rows.enumerate() {
            let (row, value) = row?;
            if seen == STEP_ROWS_MAX || bytes >= STEP_BYTES_MAX {
                return Ok(Some(row));
            }
            bytes += row.len() + value.len();
            if let Some(entry) = entry_of(&row) {
                self.names.lock().add(entry);
            }
        }
        Ok(None)
    }

    /// The slots in which the snapshot with the watermark `note` may have these names, if known.
    pub(crate) fn slots(&self, note: u64, names: Range<&[u8]>) -> Option<BTreeSet<Slot>> {
        self.names.lock().slots(note, names)
    }
}

/// The indexes of a node.
pub(crate) struct NameIndexes {
    tablets: RwLock<BTreeMap<TabletId, Arc<NameIndex>>>,
    room: Arc<AtomicUsize>,
}

impl NameIndexes {
    pub(crate) fn new(row_cache_bytes: usize) -> NameIndexes {
        let room = (row_cache_bytes / ROW_CACHE_PART / ENTRY_BYTES).min(ENTRIES_MAX);
        NameIndexes { tablets: RwLock::default(), room: Arc::new(AtomicUsize::new(room)) }
    }

    fn get(&self, tablet: TabletId) -> Option<Arc<NameIndex>> {
        self.tablets.read().get(&tablet).cloned()
    }

    /// A tablet's index, which is registered if there is none. It is valid only for snapshots that
    /// were taken before this call.
    pub(crate) fn open(&self, tablet: TabletId, writes: &EmptyRanges) -> Arc<NameIndex> {
        let used = Instant::now();
        if let Some(index) = self.get(tablet).filter(|it| !it.names.lock().is_obsolete(used)) {
            return index;
        }
        self.drop_obsolete(used);
        let mut tablets = self.tablets.write();
        // Read under the lock, so that every write from this number on finds the index.
        let phase = Phase::Building(writes.next_number());
        let index = tablets.entry(tablet).or_insert_with(|| {
            let room = self.room.clone();
            let names = Names { entries: BTreeSet::new(), phase, deletes: 0, used, room };
            let unread = Mutex::new(keys::of_kind(HEAD));
            Arc::new(NameIndex { names: Mutex::new(names), unread })
        });
        Arc::clone(index)
    }

    fn drop_obsolete(&self, now: Instant) {
        let tablets = self.tablets.read().clone();
        for (tablet, index) in tablets {
            let is_obsolete = index.names.lock().is_obsolete(now);
            if is_obsolete {
                self.forget(tablet);
            }
        }
    }

    /// Records a write that has its number, and has not reached the store.
    pub(crate) fn record(&self, tablet: TabletId, changes: &[Change]) {
        let Some(index) = self.get(tablet) else { return };
        let mut names = index.names.lock();
        for (key, value) in changes {
            match key.get(TabletId::BYTES..).and_then(entry_of) {
                Some(entry) if value.is_some() => names.add(entry),
                Some(_) => names.deletes += 1,
                None => {}
            }
        }
        if names.is_obsolete(Instant::now()) {
            drop(names);
            self.forget(tablet);
        }
    }

    /// Drops a tablet's index, which is always safe. A write whose puts are unknown calls this in
    /// place of [`NameIndexes::record`].
    pub(crate) fn forget(&self, tablet: TabletId) {
        let index = self.tablets.write().remove(&tablet);
        drop(index); // outside the lock, which the writes of all tablets need
    }
}

#[cfg(test)]
mod tests;
