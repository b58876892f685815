//! The write-behind buffer between applied log entries and RocksDB.
//!
//! Inserting a few rows into a memtable costs several microseconds each, because its skip list is
//! not in the CPU cache, and the reply would wait for that. Instead, rows are appended to a
//! per-tablet buffer, and another thread writes them in sorted batches of thousands. Like a
//! memtable, the buffer is lost in a crash and recovered from the Raft log. Invariants:
//! * A row stays readable here until RocksDB has it. A caller that needs a range or a snapshot
//!   first *settles* the tablet, which writes its buffer to RocksDB.
//! * A tablet's buffer is written as one batch, together with the group's applied position, and one
//!   batch at a time. RocksDB therefore always holds a prefix of the group's log.
//! * Adding rows and reading a single row never wait for RocksDB.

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

/// What a row takes beside its key and its value, about.
const ROW_OVERHEAD_BYTES: usize = 48;

/// Kinds of rows, by the first byte of their keys. It may name more than there are.
#[derive(Debug, Clone, Copy, Default)]
pub struct Kinds(u64);

impl Kinds {
    /// Every kind.
    pub const ALL: Kinds = Kinds(u64::MAX);

    /// Those that a range of row keys may hold.
    pub fn within(range: &Range<Bytes>) -> Kinds {
        let first = range.start.first().copied().unwrap_or(0);
        let kinds = (first..=u8::MAX).take_while(|kind| [*kind][..] < range.end[..]);
        Kinds(kinds.fold(0, |kinds, kind| kinds | Kinds::bit(kind)))
    }

    /// The lowest bit is for none of them: it stands for the group's own row.
    fn bit(kind: u8) -> u64 {
        2 << (kind % 63)
    }
}

/// Where a row stands in [`Layer::bytes`].
struct Span {
    key: Range<usize>,
    /// Of its value, which follows; none for a row that is deleted.
    end: Option<usize>,
}

/// What some entries of a group wrote.
pub(crate) struct Layer {
    pub(crate) group: GroupId,
    /// Where it stands behind them.
    pub(crate) meta: GroupMeta,
    bytes: Vec<u8>,
    /// In the order in which they were written.
    spans: Vec<Span>,
    /// By the hash of a key, the last row that has this hash.
    last: HashMap<u64, usize, DefaultHashBuilder>,
    kinds: Kinds,
}

impl Layer {
    fn new(group: GroupId, meta: GroupMeta) -> Layer {
        let (bytes, spans, last) = Default::default();
        Layer { group, meta, bytes, spans, last, kinds: Kinds(1) }
    }

    pub(crate) fn size(&self) -> usize {
        self.bytes.len() + self.spans.len() * ROW_OVERHEAD_BYTES
    }

    fn add(&mut self, (key, value): &Change) {
        self.kinds.0 |= key.get(TabletId::BYTES).map_or(u64::MAX, |kind| Kinds::bit(*kind));
        self.last.insert(self.last.hasher().hash_one(&key[..]), self.spans.len());
        let at = self.bytes.len();
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(value.as_deref().unwrap_or_default());
        let end = value.is_some().then_some(self.bytes.len());
        self.spans.push(Span { key: at..at + key.len(), end });
    }

    fn row(&self, span: &Span) -> (&[u8], Option<&[u8]>) {
        (&self.bytes[span.key.clone()], span.end.map(|end| &self.bytes[span.key.end..end]))
    }

    fn get(&self, key: &[u8]) -> Option<Option<Bytes>> {
        let last = *self.last.get(&self.last.hasher().hash_one(key))?;
        // It is the first that is looked at, unless two keys have one hash.
        let mut rows = self.spans[..=last].iter().rev().map(|span| self.row(span));
        rows.find(|row| row.0 == key).map(|(_, value)| value.map(Bytes::copy_from_slice))
    }

    /// The last write of each row, by full key, in their order.
    pub(crate) fn sorted(&self) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        // Tablet, kind and slot tell most rows apart, without a look at their keys.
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
    /// Older; it is being written, or that has failed.
    closed: Option<Arc<Layer>>,
    /// See [`Stage::seal`].
    sealed: bool,
}

impl Layers {
    fn newest_first(&self) -> impl Iterator<Item = &Layer> {
        self.open.iter().chain(self.closed.as_deref())
    }
}

#[derive(Default)]
struct Tablet {
    layers: RwLock<Layers>,
    /// Held by who writes them.
    writer: Mutex<()>,
    /// A sequence lock: it has changed before a write can be read, and is odd while one goes past the stage.
    version: AtomicU64,
}

/// The rows of a tablet as they were at one moment, for as long as they stay so.
pub(crate) struct Version(Arc<Tablet>, u64);

impl Version {
    /// Whether all that was read of the tablet since that moment is of that moment.
    pub(crate) fn is_current(&self) -> bool {
        self.1.is_multiple_of(2) && self.0.version.load(Ordering::SeqCst) == self.1
    }
}

/// The write-behind buffers of all tablets.
#[derive(Default)]
pub(crate) struct Stage {
    tablets: RwLock<BTreeMap<TabletId, Arc<Tablet>>>,
    bytes: AtomicUsize,
}

impl Stage {
    /// Bytes that it holds, about.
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
        Version(tablet, number)
    }

    /// Changes rows of a tablet by `write`, in RocksDB itself.
    pub(crate) fn bypass<T>(&self, id: TabletId, write: impl FnOnce() -> T) -> T {
        let tablet = self.tablet_or_new(id);
        tablet.version.fetch_add(1, Ordering::SeqCst);
        let written = write();
        tablet.version.fetch_add(1, Ordering::SeqCst);
        written
    }

    /// Takes what a group has applied; how many bytes its tablet has gathered by that.
    pub(crate) fn add(&self, group: GroupId, meta: &GroupMeta, changes: &[Change]) -> usize {
        let tablet = self.tablet_or_new(meta.tablet);
        let mut layers = tablet.layers.write();
        if layers.sealed {
            return 0;
        }
        // Who sees this number waits for the lock, and so finds all of these rows.
        tablet.version.fetch_add(2, Ordering::SeqCst);
        let layer = layers.open.get_or_insert_with(|| Layer::new(group, meta.clone()));
        layer.meta.follow(meta);
        let before = layer.size();
        changes.iter().for_each(|change| layer.add(change));
        self.bytes.fetch_add(layer.size() - before, Ordering::Relaxed);
        layer.size()
    }

    /// A row by its full key, if it was written or deleted here. Otherwise RocksDB knows, from now on.
    pub(crate) fn get(&self, key: &[u8]) -> Option<Option<Bytes>> {
        let tablet = self.tablet(TabletId(u32::from_be_bytes(*key.first_chunk()?)))?;
        tablet.layers.read().newest_first().find_map(|layer| layer.get(key))
    }

    /// Tablets that hold so many bytes at least.
    pub(crate) fn holding(&self, bytes: usize) -> Vec<TabletId> {
        let holds = |tablet: &Tablet| {
            tablet.layers.read().newest_first().any(|layer| layer.size() >= bytes)
        };
        self.tablets.read().iter().filter(|(_, tablet)| holds(tablet)).map(|(id, _)| *id).collect()
    }

    /// Has all that a tablet holds now written, if any of it is of these kinds. What fails stays.
    pub(crate) fn settle<E>(
        &self,
        id: TabletId,
        kinds: Kinds,
        write: impl Fn(&Layer) -> Result<(), E>,
    ) -> Result<(), E> {
        let Some(tablet) = self.tablet(id) else { return Ok(()) };
        if tablet.layers.read().newest_first().all(|layer| layer.kinds.0 & kinds.0 == 0) {
            return Ok(());
        }
        let _writer = flotilla_base::threads::lock_patiently(&tablet.writer);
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
            layers.closed = layers.open.take().map(Arc::new);
        }
        write_closed()
    }

    /// Takes no more rows of a tablet that is given up. A group that has stopped may still be applying a last chunk,
    /// which would bring it back.
    pub(crate) fn seal(&self, id: TabletId) {
        let tablet = self.tablet_or_new(id);
        tablet.layers.write().sealed = true;
        tablet.version.fetch_or(1, Ordering::SeqCst); // its rows are about to be deleted
    }
}

#[cfg(test)]
mod tests;
