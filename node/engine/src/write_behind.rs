//! The write-behind buffer between applied log entries and RocksDB.
//!
//! Inserting a few rows into a memtable costs several microseconds each, because its skip list is
//! not in the CPU cache, and the reply would wait for that. Instead, rows are appended to a
//! per-tablet buffer, and another thread writes them in sorted batches of thousands. Like a
//! memtable, the buffer is lost in a crash and recovered from the Raft log. Invariants:
//! * A row stays readable here until RocksDB has it. A caller that needs a range or a snapshot
//!   first *settles* the tablet, which writes its buffer to RocksDB, or reads the range in windows.
//! * A tablet's buffer is written as one batch, together with the group's applied position, and one
//!   batch at a time. RocksDB therefore always holds a prefix of the group's log.
//! * Adding rows and reading a single row never wait for RocksDB.
//!
//! Applying waits while the buffers hold 24 MiB for each thread that drains them, or three times
//! `storage.write_buffer_bytes` if that is less.

mod window;

pub(crate) use window::Window;

use crate::meta::GroupMeta;
use crate::tablet::{Change, TabletId};
use bytes::Bytes;
use flotilla_topology::ids::GroupId;
use parking_lot::{Mutex, RwLock};
use quick_cache::DefaultHashBuilder;
use std::collections::{BTreeMap, HashMap};
use std::hash::BuildHasher;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use window::Runs;

/// The approximate memory of a row, besides its key and value.
const ROW_OVERHEAD_BYTES: usize = 56;
/// The buffer keeps a value of this size without copying it. Such a value must therefore not be a
/// slice of much more memory than the buffer's other shared values account for.
pub const SHARED_BYTES_MIN: usize = 2048;

/// A set of row kinds, which are the first bytes of row keys. It may have false positives.
#[derive(Debug, Clone, Copy, Default)]
pub struct Kinds(u64);

impl Kinds {
    /// Every kind.
    pub const ALL: Kinds = Kinds(u64::MAX);

    /// The kinds that a range of row keys may contain.
    pub fn within(range: &Range<Bytes>) -> Kinds {
        let first = range.start.first().copied().unwrap_or(0);
        let kinds = (first..=u8::MAX).take_while(|kind| [*kind][..] < range.end[..]);
        Kinds(kinds.fold(0, |kinds, kind| kinds | Kinds::bit(kind)))
    }

    /// The kind of a row key.
    pub(crate) fn of(row: &[u8]) -> Kinds {
        row.first().map_or(Kinds::ALL, |kind| Kinds(Kinds::bit(*kind)))
    }

    pub(crate) fn overlaps(self, other: Kinds) -> bool {
        self.0 & other.0 != 0
    }

    pub(crate) fn without(self, other: Kinds) -> Kinds {
        Kinds(self.0 & !other.0)
    }

    /// A kind's bit. The lowest bit is reserved for the group's meta row.
    fn bit(kind: u8) -> u64 {
        2 << (kind % 63)
    }
}

/// Where a row's value is.
enum Value {
    Deleted,
    /// It follows the key, up to this position.
    Until(usize),
    /// An index into [`Layer::shared`].
    Shared(usize),
}

/// A row's position in [`Layer::bytes`].
struct Span {
    key: Range<usize>,
    value: Value,
    /// The tablet's version after this write.
    version: u64,
}

/// The buffered writes of consecutive entries of one group.
pub(crate) struct Layer {
    pub(crate) group: GroupId,
    /// The group's applied state after those entries.
    pub(crate) meta: GroupMeta,
    bytes: Vec<u8>,
    /// The large values, and their total size.
    shared: Vec<Bytes>,
    shared_bytes: usize,
    /// The rows, in write order.
    spans: Vec<Span>,
    /// Maps a key's hash to the last row with that hash.
    last: HashMap<u64, usize, DefaultHashBuilder>,
    kinds: Kinds,
    runs: Runs,
}

impl Layer {
    fn new(group: GroupId, meta: GroupMeta) -> Layer {
        let (bytes, shared, spans, last, runs) = Default::default();
        Layer { group, meta, bytes, shared, shared_bytes: 0, spans, last, kinds: Kinds(1), runs }
    }

    pub(crate) fn size(&self) -> usize {
        self.bytes.len() + self.shared_bytes + self.spans.len() * ROW_OVERHEAD_BYTES
    }

    fn add(&mut self, (key, value): &Change, version: u64) {
        self.kinds.0 |= key.get(TabletId::BYTES).map_or(u64::MAX, |kind| Kinds::bit(*kind));
        self.last.insert(self.last.hasher().hash_one(&key[..]), self.spans.len());
        self.note_run(key);
        let at = self.bytes.len();
        self.bytes.extend_from_slice(key);
        let value = match value {
            None => Value::Deleted,
            Some(value) if value.len() < SHARED_BYTES_MIN => {
                self.bytes.extend_from_slice(value);
                Value::Until(self.bytes.len())
            }
            Some(value) => {
                self.shared_bytes += value.len();
                self.shared.push(value.clone());
                Value::Shared(self.shared.len() - 1)
            }
        };
        self.spans.push(Span { key: at..at + key.len(), value, version });
    }

    fn row(&self, span: &Span) -> (&[u8], Option<&[u8]>) {
        let value = match span.value {
            Value::Deleted => None,
            Value::Until(end) => Some(&self.bytes[span.key.end..end]),
            Value::Shared(index) => Some(&self.shared[index][..]),
        };
        (&self.bytes[span.key.clone()], value)
    }

    /// The position of the last row whose key has the same hash.
    fn last_like(&self, key: &[u8]) -> Option<usize> {
        self.last.get(&self.last.hasher().hash_one(key)).copied()
    }

    fn get(&self, key: &[u8]) -> Option<Option<Bytes>> {
        let last = self.last_like(key)?;
        // The first candidate matches, unless hashes collide.
        let mut rows = self.spans[..=last].iter().rev().map(|span| self.row(span));
        rows.find(|row| row.0 == key).map(|(_, value)| value.map(Bytes::copy_from_slice))
    }

    /// The last write of each row, sorted by full key.
    pub(crate) fn sorted(&self) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        // Tablet, kind and slot decide most comparisons, without reading the whole keys.
        let begins =
            |key: &[u8]| u64::from_be_bytes(std::array::from_fn(|at| *key.get(at).unwrap_or(&0)));
        let rows = self.spans.iter().rev().map(|span| self.row(span));
        let mut rows: Vec<_> = rows.map(|(key, value)| ((begins(key), key), value)).collect();
        rows.sort_by_key(|row| row.0); // stable: later writes stay before earlier ones
        rows.dedup_by_key(|row| row.0);
        rows.into_iter().map(|((_, key), value)| (key, value))
    }
}

#[derive(Default)]
struct Layers {
    open: Option<Layer>,
    /// The older layer, which is being written to RocksDB or whose write has failed.
    closed: Option<Arc<Layer>>,
    /// See [`WriteBehind::seal`].
    sealed: bool,
    /// RocksDB has no write after this version. The open layer has all of those.
    released: u64,
}

impl Layers {
    fn newest_first(&self) -> impl Iterator<Item = &Layer> {
        self.open.iter().chain(self.closed.as_deref())
    }

    /// Call it before a write of this version may reach RocksDB.
    fn release(&mut self, version: u64) {
        self.released = self.released.max(version);
    }
}

#[derive(Default)]
struct Tablet {
    layers: RwLock<Layers>,
    /// Held while layers are written to RocksDB.
    writer: Mutex<()>,
    /// A sequence lock. It changes before a write becomes readable, and is odd while a write
    /// bypasses the buffer.
    version: AtomicU64,
}

impl Tablet {
    fn holds(&self, bytes: usize) -> bool {
        self.layers.read().newest_first().any(|layer| layer.size() >= bytes)
    }
}

/// A reading of a tablet's sequence lock: the moment that an optimistic read shows.
pub(crate) struct Version {
    tablet: Arc<Tablet>,
    number: u64,
}

impl Version {
    /// Whether the row with this full key has not been written since.
    pub(crate) fn holds_for(&self, key: &[u8]) -> bool {
        let is_unwritten = || {
            let layers = self.tablet.layers.read();
            let last = layers.open.as_ref().and_then(|open| open.spans.get(open.last_like(key)?));
            layers.released <= self.number && last.is_none_or(|last| last.version <= self.number)
        };
        self.number.is_multiple_of(2)
            && (self.tablet.version.load(Ordering::SeqCst) == self.number || is_unwritten())
    }

    /// Whether RocksDB has no later write.
    pub(crate) fn holds_for_store(&self) -> bool {
        self.number.is_multiple_of(2) && self.tablet.layers.read().released <= self.number
    }

    /// The kinds of which RocksDB may lack rows of this version.
    pub(crate) fn buffered(&self) -> Kinds {
        let is_older = |span: &Span| span.version <= self.number;
        let layers = self.tablet.layers.read();
        let older = layers.newest_first().filter(|layer| layer.spans.first().is_some_and(is_older));
        Kinds(older.fold(0, |kinds, layer| kinds | layer.kinds.0))
    }
}

/// The write-behind buffers of all tablets.
#[derive(Default)]
pub(crate) struct WriteBehind {
    tablets: RwLock<BTreeMap<TabletId, Arc<Tablet>>>,
    bytes: AtomicUsize,
}

impl WriteBehind {
    /// The approximate size of all buffers.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    fn tablet(&self, id: TabletId) -> Option<Arc<Tablet>> {
        self.tablets.read().get(&id).cloned()
    }

    fn tablet_or_new(&self, id: TabletId) -> Arc<Tablet> {
        self.tablet(id).unwrap_or_else(|| self.tablets.write().entry(id).or_default().clone())
    }

    /// The tablet's current version.
    pub(crate) fn version(&self, id: TabletId) -> Version {
        let tablet = self.tablet_or_new(id);
        let number = tablet.version.load(Ordering::SeqCst);
        Version { tablet, number }
    }

    /// Runs `write`, which changes the tablet's rows directly in RocksDB.
    pub(crate) fn bypass<T>(&self, id: TabletId, write: impl FnOnce() -> T) -> T {
        let tablet = self.tablet_or_new(id);
        let before = tablet.version.fetch_add(1, Ordering::SeqCst);
        tablet.layers.write().release(before + 2);
        let written = write();
        tablet.version.fetch_add(1, Ordering::SeqCst);
        written
    }

    /// Buffers a group's applied changes. Returns the size of the tablet's open layer.
    pub(crate) fn add(&self, group: GroupId, meta: &GroupMeta, changes: &[Change]) -> usize {
        let tablet = self.tablet_or_new(meta.tablet);
        let mut layers = tablet.layers.write();
        if layers.sealed {
            return 0;
        }
        // A reader that sees the new version waits for the lock, and so finds all of these rows.
        let version = tablet.version.fetch_add(2, Ordering::SeqCst) + 2;
        let layer = layers.open.get_or_insert_with(|| Layer::new(group, meta.clone()));
        layer.meta.follow(meta);
        let before = layer.size();
        changes.iter().for_each(|change| layer.add(change, version));
        self.bytes.fetch_add(layer.size() - before, Ordering::Relaxed);
        layer.size()
    }

    /// The buffered put or delete for a full key. After `None`, RocksDB has the row's latest state.
    pub(crate) fn get(&self, key: &[u8]) -> Option<Option<Bytes>> {
        let tablet = self.tablet(TabletId(u32::from_be_bytes(*key.first_chunk()?)))?;
        tablet.layers.read().newest_first().find_map(|layer| layer.get(key))
    }

    /// The tablets that have a layer of at least `bytes`.
    pub(crate) fn holding(&self, bytes: usize) -> Vec<TabletId> {
        let tablets = self.tablets.read();
        tablets.iter().filter(|(_, tablet)| tablet.holds(bytes)).map(|(id, _)| *id).collect()
    }

    /// Whether a tablet has a layer of at least `bytes`, and no thread is draining it.
    pub(crate) fn is_due(&self, id: TabletId, bytes: usize) -> bool {
        self.tablet(id).is_some_and(|tablet| !tablet.writer.is_locked() && tablet.holds(bytes))
    }

    /// Drains a tablet's buffer through `write`, if it has rows of these kinds. A layer whose write
    /// fails stays buffered.
    pub(crate) fn settle<E>(
        &self,
        id: TabletId,
        kinds: Kinds,
        write: impl Fn(&Layer) -> Result<(), E>,
    ) -> Result<(), E> {
        let Some(tablet) = self.tablet(id) else { return Ok(()) };
        if tablet.layers.read().newest_first().all(|layer| !layer.kinds.overlaps(kinds)) {
            return Ok(());
        }
        let _writer = flotilla_base::threads::lock_blocking(&tablet.writer);
        let write_closed = || {
            let Some(layer) = tablet.layers.read().closed.clone() else { return Ok(()) };
            write(&layer)?;
            tablet.layers.write().closed = None;
            self.bytes.fetch_sub(layer.size(), Ordering::Relaxed);
            Ok(())
        };
        write_closed()?;
        {
            let mut layers = tablet.layers.write();
            layers.release(tablet.version.load(Ordering::SeqCst));
            layers.closed = layers.open.take().map(Arc::new);
        }
        write_closed()
    }

    /// Discards all further writes to a tablet that is being dropped. A stopped group may still be
    /// applying its last entries, which would recreate it.
    pub(crate) fn seal(&self, id: TabletId) {
        let tablet = self.tablet_or_new(id);
        let mut layers = tablet.layers.write();
        layers.sealed = true;
        // Its rows are about to be deleted.
        layers.release(u64::MAX);
        tablet.version.fetch_or(1, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests;
