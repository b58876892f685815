//! Caches the results of short scans within one collection, such as `HGETALL` of a small hash or
//! the top of a leaderboard. They share the row cache's memory.
//!
//! A write does not search for them. It records its number (see [`EmptyRanges`]) under its
//! collection before it becomes readable. A result is used only if that number is below the
//! watermarks of both the read that cached it and the read that wants it: the collection was then
//! the same at both moments. Collections share a fixed table by their hash, so a collision costs a
//! cache miss, and never a wrong result.
//!
//! [`EmptyRanges`]: crate::empty_ranges::EmptyRanges

use super::{Row, RowCache};
use crate::tablet::{Change, TabletId};
use bytes::Bytes;
use flotilla_model::Floor;
use flotilla_model::keys::{self, BLOCK, ELEMENT, ORDER};
use quick_cache::DefaultHashBuilder;
use std::hash::BuildHasher;
use std::ops::Range;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

/// The size of the table. A write also invalidates the scans of one in this many other collections.
const BUCKETS: usize = 1 << 16;
/// No row has this tablet, so the keys of scans differ from those of rows.
const NO_TABLET: TabletId = TabletId(u32::MAX);
/// Scans with longer bounds are not cached.
const BOUNDS_BYTES_MAX: usize = 1024;

/// The number of the last write to each collection.
pub(super) struct LastWrites {
    buckets: Box<[AtomicU64]>,
    /// That of the last write with a range delete, which counts for all collections.
    with_ranges: AtomicU64,
    hasher: DefaultHashBuilder,
}

/// The length of the prefix that names a row's collection, if scans of its kind are cached.
fn prefix_of(row: &[u8]) -> Option<usize> {
    matches!(*row.first()?, ELEMENT | ORDER | BLOCK).then(|| keys::collection_prefix(row))?
}

impl LastWrites {
    pub(super) fn new() -> LastWrites {
        let buckets = (0..BUCKETS).map(|_| AtomicU64::new(0)).collect();
        LastWrites {
            buckets,
            with_ranges: AtomicU64::new(0),
            hasher: DefaultHashBuilder::default(),
        }
    }

    /// The bucket for the start of a full key, up to the end of its collection's prefix.
    fn bucket(&self, collection: &[u8]) -> usize {
        self.hasher.hash_one(collection) as usize % BUCKETS
    }

    pub(super) fn record(&self, changes: &[Change], number: u64) {
        let mut last: Option<&[u8]> = None;
        for (key, _) in changes {
            // A rewind lowers key tombstones, so a result may lack the rows of an outdated gap.
            if key.get(TabletId::BYTES) == Some(&keys::HOME_LOCAL) {
                self.record_ranges(number);
            }
            if !last.is_some_and(|last| key.starts_with(last))
                && let Some(prefix) = key.get(TabletId::BYTES..).and_then(prefix_of)
            {
                let collection = last.insert(&key[..TabletId::BYTES + prefix]);
                self.buckets[self.bucket(collection)].fetch_max(number, SeqCst);
            }
        }
    }

    pub(super) fn record_ranges(&self, number: u64) {
        self.with_ranges.fetch_max(number, SeqCst);
    }

    fn are_below(&self, bucket: usize, note: u64) -> bool {
        self.buckets[bucket].load(SeqCst).max(self.with_ranges.load(SeqCst)) < note
    }
}

/// Identifies a scan in the cache.
pub(crate) struct ScanKey {
    key: Vec<u8>,
    hash: u64,
    bucket: usize,
}

impl RowCache {
    /// The key of a scan, if it can be cached. `hiding` is the key tombstone of a scan that leaves
    /// out hidden rows.
    pub(crate) fn scan_key(
        &self,
        tablet: TabletId,
        range: &Range<Bytes>,
        reverse: bool,
        hiding: Option<Floor>,
    ) -> Option<ScanKey> {
        let (Range { start, end }, prefix) = (range, prefix_of(&range.start)?);
        if !keys::stays_under(range, prefix) || start.len() + end.len() > BOUNDS_BYTES_MAX {
            return None;
        }
        let mut key = Vec::with_capacity(24 + start.len() + end.len());
        key.extend_from_slice(&NO_TABLET.0.to_be_bytes());
        key.extend_from_slice(&tablet.0.to_be_bytes());
        key.extend_from_slice(start);
        let collection = &key[TabletId::BYTES..2 * TabletId::BYTES + prefix];
        let bucket = self.last_writes.bucket(collection);
        key.extend_from_slice(end);
        key.extend_from_slice(&(end.len() as u16).to_be_bytes());
        if let Some(Floor { stamp, inclusive }) = hiding {
            key.extend_from_slice(&stamp.hlc.0.to_be_bytes());
            key.extend_from_slice(&[stamp.cluster.0, u8::from(inclusive)]);
        }
        key.extend_from_slice(&[u8::from(hiding.is_some()), u8::from(reverse)]);
        Some(ScanKey { hash: self.hash(&key), key, bucket })
    }

    /// The cached result of a scan, if it holds for a read with the watermark `note`.
    pub(crate) fn get_scan(&self, scan: &ScanKey, note: u64) -> Option<Bytes> {
        self.current_scan(scan, note, || self.rows.get(&scan.hash))
    }

    #[inline]
    fn current_scan(
        &self,
        scan: &ScanKey,
        note: u64,
        look_up: impl FnOnce() -> Option<Row>,
    ) -> Option<Bytes> {
        let row = look_up()?;
        // Checked after the lookup: a later read may have cached the result of a later write.
        let is_current = self.last_writes.are_below(scan.bucket, note.min(row.cached_at));
        is_current.then(|| row.value_for(&scan.key))??
    }

    /// Caches the result of a scan by a read with the watermark `note`, unless it is outdated.
    pub(crate) fn fill_scan(&self, scan: &ScanKey, note: u64, result: &Bytes) {
        if self.last_writes.are_below(scan.bucket, note) {
            self.rows.insert(scan.hash, Row::new(&scan.key, Some(result), note));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_model::Type;
    use flotilla_topology::slot::Slot;

    const TABLET: TabletId = TabletId(1);

    /// A cache with the result `old` of a scan of a hash, and the watermark of that read.
    fn cached() -> (RowCache, ScanKey, u64) {
        let (cache, fields) =
            (RowCache::new(1 << 20), keys::elements_under(Slot(1), b"h", Type::Hash, b""));
        // No scan is cached before the first write.
        cache.write(&[], || ());
        let (scan, note) =
            (cache.scan_key(TABLET, &fields, false, None).unwrap(), cache.emptied.note());
        cache.fill_scan(&scan, note, &Bytes::from("old"));
        assert_eq!(cache.get_scan(&scan, note), Some(Bytes::from("old")));
        (cache, scan, note)
    }

    #[test]
    fn a_read_gets_no_result_that_was_cached_after_a_write_during_its_lookup() {
        let (cache, scan, note) = cached();
        let found = cache.current_scan(&scan, note, || {
            let field = TABLET.key(&keys::element(Slot(1), b"h", Type::Hash, b"f"));
            cache.write(&[(field, Some(Bytes::new()))], || ());
            cache.fill_scan(&scan, cache.emptied.note(), &Bytes::from("new"));
            cache.rows.get(&scan.hash)
        });
        assert_eq!(found, None);
        assert_eq!(cache.get_scan(&scan, cache.emptied.note()), Some(Bytes::from("new")));
    }

    #[test]
    fn a_rewind_invalidates_every_cached_scan() {
        let (cache, scan, _) = cached();
        cache.write(&[(TABLET.key(&[keys::HOME_LOCAL]), Some(Bytes::new()))], || ());
        assert_eq!(cache.get_scan(&scan, cache.emptied.note()), None);
    }
}
