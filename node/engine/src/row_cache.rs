//! A cache of hot rows in front of the store. A hit costs a tenth of a RocksDB read (a memtable, a
//! filter and two blocks).
//!
//! Invariant: a read returns what the store held at some moment during the call (linearizability).
//! A written row is therefore invalidated before it changes in the store and reinserted afterwards,
//! and a row read from the store is cached only if nothing near it was written in the meantime.
//! Otherwise one reader could see a write in the store and the next reader miss it in the cache.
//!
//! Each row has a single writer at a time: the task of the group that owns its tablet.
//!
//! A new row is not cached until it is read.

mod deleted_ranges;
mod scans;

pub(crate) use scans::ScanKey;

use crate::empty_ranges::EmptyRanges;
use crate::tablet::Change;
use bytes::{Buf, Bytes};
use deleted_ranges::DeletedRanges;
use parking_lot::Mutex;
use quick_cache::DefaultHashBuilder;
use quick_cache::sync::Cache;
use scans::LastWrites;
use std::hash::BuildHasher;
use std::ops::Range;

/// Lock stripes that order cache fills and writes. A write prevents fills only in its own stripe.
const STRIPES: usize = 256;
/// Larger values are not cached: copying them costs as much as reading them from the store.
pub(crate) const VALUE_BYTES_MAX: usize = 16 << 10;
/// The approximate memory of a row, besides its key and value.
const OVERHEAD_BYTES: usize = 128;
/// The typical row size, for estimating how many rows the cache holds.
const ROW_BYTES: usize = 256;

/// A cached row, in a single allocation. CPU cache misses dominate a lookup (measured at 140 ns
/// each): this layout has four, and separate allocations would have six.
#[derive(Clone)]
struct Row {
    /// The full key, followed by the value.
    all: Bytes,
    /// The latest range delete when the row was cached; for a scan, the watermark of its read.
    cached_at: u64,
    key_len: u32,
    /// False if the row is cached as absent.
    exists: bool,
    /// Whether a write caches its new value. A row that was only found absent is usually being
    /// created, and may never be read.
    follows_writes: bool,
}

impl Row {
    fn new(key: &[u8], value: Option<&Bytes>, cached_at: u64) -> Row {
        let all = in_one_piece(key, value.map_or(&[], |value| &value[..]));
        Row {
            all,
            cached_at,
            key_len: key.len() as u32,
            exists: value.is_some(),
            follows_writes: true,
        }
    }

    /// The cached result for `key`; `None` after a hash collision with another key.
    fn value_for(mut self, key: &[u8]) -> Option<Option<Bytes>> {
        if self.all[..self.key_len as usize] != *key {
            return None;
        }
        self.all.advance(key.len());
        Some(self.exists.then_some(self.all))
    }
}

/// Concatenates key and value. A short row shares its allocation with the reference count.
pub(crate) fn in_one_piece(key: &[u8], value: &[u8]) -> Bytes {
    fn piece<const SIZE: usize>(key: &[u8], value: &[u8]) -> Bytes {
        let (mut piece, len) = ([0; SIZE], key.len() + value.len());
        piece[..key.len()].copy_from_slice(key);
        piece[key.len()..len].copy_from_slice(value);
        let mut all = Bytes::from_owner(piece);
        all.truncate(len);
        all
    }
    match key.len() + value.len() {
        0..=120 => piece::<120>(key, value),
        121..=184 => piece::<184>(key, value),
        185..=248 => piece::<248>(key, value),
        249..=376 => piece::<376>(key, value),
        377..=504 => piece::<504>(key, value),
        _ => [key, value].concat().into(),
    }
}

#[derive(Clone)]
struct Weight;

impl quick_cache::Weighter<u64, Row> for Weight {
    fn weight(&self, _: &u64, row: &Row) -> u64 {
        (OVERHEAD_BYTES + row.all.len()) as u64
    }
}

#[derive(Default)]
struct Stripe {
    /// The number of writes started.
    begun: u64,
    /// The number of writes in flight.
    in_flight: u32,
}

/// A stripe's write count before a read from the store; `None` if a write was in flight.
pub struct FillToken(Option<u64>);

/// A cache of hot rows in front of the store.
pub struct RowCache {
    /// The cache of empty ranges. It lives here because every write passes through the row cache.
    pub emptied: EmptyRanges,
    /// Rows by the hash of their key. Of two colliding rows, only one is cached.
    rows: Cache<u64, Row, Weight>,
    deleted: DeletedRanges,
    last_writes: LastWrites,
    stripes: Box<[Mutex<Stripe>]>,
    hasher: DefaultHashBuilder,
}

impl RowCache {
    /// An empty cache with a capacity of `bytes`.
    pub fn new(bytes: usize) -> RowCache {
        let rows = Cache::with_weighter(bytes / ROW_BYTES, bytes as u64, Weight);
        let stripes = (0..STRIPES).map(|_| Mutex::default()).collect();
        let (emptied, hasher) = (EmptyRanges::default(), DefaultHashBuilder::default());
        let (deleted, last_writes) = (DeletedRanges::new(), LastWrites::new());
        RowCache { emptied, rows, deleted, last_writes, stripes, hasher }
    }

    /// Looks up a row: `None` for a miss, and `Some(None)` for a row that is cached as absent.
    pub fn get(&self, key: &[u8]) -> Option<Option<Bytes>> {
        let row = self.rows.get(&self.hash(key))?;
        if self.deleted.covers(key, row.cached_at) { None } else { row.value_for(key) }
    }

    /// Whether a row is probably cached. This does not count as a read.
    pub(crate) fn has(&self, key: &[u8]) -> bool {
        self.rows.contains_key(&self.hash(key))
    }

    /// Returns the token for [`RowCache::fill`]. Call it before reading the row from the store.
    pub fn note(&self, key: &[u8]) -> FillToken {
        let stripe = self.stripe(self.hash(key)).lock();
        FillToken((stripe.in_flight == 0).then_some(stripe.begun))
    }

    /// Caches a row that was read from the store, unless it may have changed since `note`.
    pub fn fill(&self, key: &[u8], value: Option<&Bytes>, note: FillToken) {
        if value.is_some_and(|value| value.len() > VALUE_BYTES_MAX) {
            return;
        }
        let hash = self.hash(key);
        let stripe = self.stripe(hash).lock();
        if note.0 == Some(stripe.begun) {
            let row = Row::new(key, value, self.deleted.latest());
            self.rows.insert(hash, Row { follows_writes: row.exists, ..row });
        }
    }

    /// Runs `write`, which applies `changes` to the store in order, and updates the cached rows.
    pub fn write<T>(&self, changes: &[Change], write: impl FnOnce() -> T) -> T {
        let hashes: Vec<u64> = changes.iter().map(|(key, _)| self.hash(key)).collect();
        // In reverse, so that the last of several writes to a row evicts it and then reinserts it.
        let known: Vec<bool> = hashes.iter().rev().map(|hash| self.begin(*hash)).collect();
        let number = self.emptied.begin(changes);
        self.last_writes.record(changes, number);
        let written = write();
        self.emptied.end(number);
        for (((key, value), hash), known) in changes.iter().zip(hashes).zip(known.into_iter().rev())
        {
            let mut stripe = self.stripe(hash).lock();
            stripe.in_flight -= 1;
            if known && value.as_ref().is_none_or(|value| value.len() <= VALUE_BYTES_MAX) {
                self.rows.insert(hash, Row::new(key, value.as_ref(), self.deleted.latest()));
            }
        }
        written
    }

    /// Runs `write`, which may change any row, and clears the cache.
    pub fn write_ranges<T>(&self, write: impl FnOnce() -> T) -> T {
        let invalidate = || {
            self.rows.clear();
            self.emptied.begin_ranges()
        };
        self.without_fills(invalidate, write)
    }

    /// Runs `write`, which applies `changes` and deletes `ranges`, and invalidates those rows.
    pub(crate) fn write_with_ranges<T>(
        &self,
        changes: &[Change],
        ranges: &[Range<Vec<u8>>],
        write: impl FnOnce() -> T,
    ) -> T {
        let invalidate = || {
            ranges.iter().for_each(|range| self.deleted.add(range));
            changes.iter().for_each(|(key, _)| drop(self.rows.remove(&self.hash(key))));
            self.emptied.begin(changes)
        };
        self.without_fills(invalidate, write)
    }

    /// Runs `invalidate`, which returns the write's number for the cache of empty ranges, and then
    /// `write`. No read that overlaps them is cached.
    fn without_fills<T>(&self, invalidate: impl FnOnce() -> u64, write: impl FnOnce() -> T) -> T {
        for stripe in &self.stripes {
            let mut stripe = stripe.lock();
            stripe.begun += 1;
            stripe.in_flight += 1;
        }
        let number = invalidate();
        self.last_writes.record_ranges(number);
        let written = write();
        self.emptied.end(number);
        self.stripes.iter().for_each(|stripe| stripe.lock().in_flight -= 1);
        written
    }

    /// The cache's size in bytes.
    pub fn bytes(&self) -> u64 {
        self.rows.weight()
    }

    /// How many reads found their row here, and how many did not.
    pub fn hits_and_misses(&self) -> (u64, u64) {
        (self.rows.hits(), self.rows.misses())
    }

    /// Evicts a row that is about to be written. Returns whether to cache its new value.
    fn begin(&self, hash: u64) -> bool {
        let mut stripe = self.stripe(hash).lock();
        stripe.begun += 1;
        stripe.in_flight += 1;
        self.rows.remove(&hash).is_some_and(|(_, row)| row.follows_writes)
    }

    fn hash(&self, key: &[u8]) -> u64 {
        self.hasher.hash_one(key)
    }

    fn stripe(&self, hash: u64) -> &Mutex<Stripe> {
        &self.stripes[hash as usize % STRIPES]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(text: &'static str) -> Option<Bytes> {
        Some(Bytes::from_static(text.as_bytes()))
    }

    fn written(cache: &RowCache, key: &str, value: Option<Bytes>, meanwhile: impl FnOnce()) {
        cache.write(&[(key.as_bytes().to_vec(), value)], meanwhile);
    }

    #[test]
    fn reads_fill_the_cache_and_writes_update_it() {
        let cache = RowCache::new(1 << 20);
        written(&cache, "a", value("1"), || {});
        assert_eq!(cache.get(b"a"), None, "nobody has read it");
        let note = cache.note(b"a");
        cache.fill(b"a", value("1").as_ref(), note);
        assert_eq!(cache.get(b"a"), Some(value("1")));
        written(&cache, "a", value("2"), || assert_eq!(cache.get(b"a"), None, "in flight"));
        assert_eq!(cache.get(b"a"), Some(value("2")));
        written(&cache, "a", None, || {});
        assert_eq!(cache.get(b"a"), Some(None), "cached as absent");
        let large = Some(Bytes::from(vec![0; VALUE_BYTES_MAX + 1]));
        for (last, known) in [(value("4"), Some(value("4"))), (large, None)] {
            cache.write(&[(b"a".to_vec(), value("3")), (b"a".to_vec(), last)], || {});
            assert_eq!(cache.get(b"a"), known, "the last write counts");
        }
    }

    #[test]
    fn creating_a_row_does_not_cache_it() {
        let cache = RowCache::new(1 << 20);
        cache.fill(b"a", None, cache.note(b"a"));
        assert_eq!(cache.get(b"a"), Some(None));
        written(&cache, "a", value("1"), || {});
        assert_eq!((cache.get(b"a"), cache.bytes()), (None, 0));
    }

    #[test]
    fn rows_of_any_size_are_kept_whole_and_not_taken_for_others() {
        for (key_len, len) in
            (0..40).flat_map(|key_len| (0..700).step_by(7).map(move |len| (key_len, len)))
        {
            let (key, value) = (vec![b'k'; key_len], Bytes::from(vec![b'v'; len]));
            let row = Row::new(&key, Some(&value), 0);
            assert_eq!(row.clone().value_for(&key), Some(Some(value)));
            assert_eq!(row.value_for(b"other"), None);
            assert_eq!(Row::new(&key, None, 0).value_for(&key), Some(None));
        }
    }

    #[test]
    fn read_that_races_with_a_write_is_not_cached() {
        let cache = RowCache::new(1 << 20);
        let early = cache.note(b"a");
        let mut during = None;
        written(&cache, "a", value("2"), || during = Some(cache.note(b"a")));
        cache.fill(b"a", value("1").as_ref(), early);
        cache.fill(b"a", value("1").as_ref(), during.expect("it was written"));
        assert_eq!(cache.get(b"a"), None);
        let early = cache.note(b"a");
        let late = cache.write_ranges(|| cache.note(b"a"));
        cache.fill(b"a", value("1").as_ref(), early);
        cache.fill(b"a", value("1").as_ref(), late);
        assert_eq!(cache.get(b"a"), None);
    }

    #[test]
    fn range_writes_clear_the_cache_and_large_values_are_not_cached() {
        let cache = RowCache::new(1 << 20);
        let keep = |key: &[u8], value: &Bytes| cache.fill(key, Some(value), cache.note(key));
        keep(b"a", &Bytes::from_static(b"1"));
        cache.write_ranges(|| ());
        assert_eq!(cache.get(b"a"), None);
        keep(b"b", &Bytes::from(vec![0; VALUE_BYTES_MAX + 1]));
        assert_eq!(cache.get(b"b"), None);
    }

    #[test]
    fn a_range_delete_invalidates_only_its_key_and_the_rows_written_with_it() {
        use crate::tablet::TabletId;
        use flotilla_model::{Type, keys};
        let (cache, slot) = (RowCache::new(1 << 20), flotilla_topology::slot::Slot(7));
        let row = |key: u8| TabletId(1).key(&keys::element(slot, &[key], Type::Hash, b"field"));
        let keep = |key| cache.fill(&row(key), value("1").as_ref(), cache.note(&row(key)));
        (0..100).for_each(keep);
        let range = keys::elements_under(slot, &[0], Type::Hash, b"");
        let range = TabletId(1).key(&range.start)..TabletId(1).key(&range.end);
        let early = cache.note(&row(0));
        cache.write_with_ranges(&[(row(1), None)], &[range], || keep(0));
        cache.fill(&row(0), value("1").as_ref(), early);
        let lost: Vec<u8> = (0..100).filter(|key| cache.get(&row(*key)).is_none()).collect();
        assert!(lost.starts_with(&[0, 1]), "{lost:?}");
        // The scope of all rows, or of their kind, may share its bucket with the deleted key.
        assert!(lost.len() <= 4 || cache.deleted.covers(&row(0)[..5], 0), "{lost:?}");
        keep(0);
        assert_eq!(cache.get(&row(0)), Some(value("1")));
    }

    #[test]
    fn cache_stays_within_its_capacity() {
        let cache = RowCache::new(64 << 10);
        for number in 0..10_000u32 {
            let key = number.to_be_bytes();
            cache.fill(&key, value("some value").as_ref(), cache.note(&key));
        }
        assert!((32 << 10..=64 << 10).contains(&cache.bytes()), "{}", cache.bytes());
    }
}
