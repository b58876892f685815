//! A leader's cache of the row ranges that its writes scan again and again: the ends of a list, the
//! blocks of an order index, the counters of a stream. A RocksDB iterator costs more than the rest
//! of such a write.
//!
//! The cache holds *segments*: ranges in which it knows every row. Scans fill it, and it answers
//! later scans and point reads. It covers the indexes of collections, and the elements of streams,
//! short lists and small hashes.
//!
//! Invariant: a segment equals what the view shows in its range. Every write of a group passes
//! through the overlay, which updates the segment, and a new leader starts with a new overlay. With
//! debug assertions, a sample of the answers is compared with the rows.
//!
//! A rollback or range delete drops what the cache knows of that key. A key that is not cached
//! costs its next write one iterator per range. Only in an unsynced namespace does a new key need
//! no iterator, and no lookup of its elements. That includes the keys that a transaction or a script
//! creates.
//!
//! The leaders of a node that use the cache share a fifth of `storage.row_cache_bytes` in equal
//! parts, and evict the keys that were not read recently. The blocks of one key may take half of a
//! leader's part. A key above its limit drops its less recently used half. Rows with keys above 512
//! bytes are read from storage.

mod scan;
mod segments;
#[cfg(test)]
mod tests;

use crate::Type;
use crate::keys::{self, BLOCK, ELEMENT, FIELD_EXPIRY, ORDER, stays_under};
use bytes::Bytes;
use segments::Segments;
use std::collections::{HashMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The limit of a cache without a budget. It only holds the ranges of keys that its overlay created.
const UNBUDGETED_BYTES: usize = 64 << 10;
/// The approximate memory of a collection, besides its prefix and its segments.
const COLLECTION_OVERHEAD_BYTES: usize = 192;
/// The limit for one collection: about 250 short rows. Blocks of ranks are exempt, since a write
/// may need any of them.
const COLLECTION_BYTES_MAX: usize = 64 << 10;
/// The elements of a list or a hash are dropped when they take more segments than this. A large one
/// is rarely scanned, so updating them would only slow its writes.
const SMALL_SEGMENTS_MAX: usize = 128;
/// After this many new lists and hashes without a scan of any, the elements of further ones are not
/// cached. Caching them costs their writes a tenth more.
const UNSCANNED_MAX: usize = 16_384;
/// With debug assertions, one answer in this many is compared with the rows.
const CHECKED_ONE_IN: u32 = 16;

/// The memory that the range caches of a node's leaders share. Those in use get equal parts.
#[derive(Debug)]
pub struct RangeCacheBudget {
    bytes: usize,
    /// The caches that are not empty.
    users: AtomicUsize,
}

impl RangeCacheBudget {
    /// A budget of this many bytes.
    pub fn new(bytes: usize) -> Arc<RangeCacheBudget> {
        Arc::new(RangeCacheBudget { bytes, users: AtomicUsize::new(0) })
    }
}

/// The length of the prefix that names a row's collection, if rows like it are cached.
#[inline]
fn cached_prefix(row: &[u8]) -> Option<usize> {
    match *row.first()? {
        ORDER | BLOCK | FIELD_EXPIRY => keys::collection_prefix(row),
        ELEMENT => keys::collection_prefix(row)
            .filter(|&prefix| is_of_stream(row, prefix) || is_cached_while_small(row, prefix)),
        _ => None,
    }
}

fn is_of_stream(row: &[u8], prefix: usize) -> bool {
    row.get(prefix) == Some(&Type::Stream.number())
}

/// Whether a row is an element of a list or a hash.
fn is_cached_while_small(row: &[u8], prefix: usize) -> bool {
    let types = [Type::List.number(), Type::Hash.number()];
    row[0] == ELEMENT && row.get(prefix).is_some_and(|ty| types.contains(ty))
}

/// As [`cached_prefix`], for a range that must lie within one collection.
fn cached_prefix_of(range: &Range<Bytes>) -> Option<usize> {
    let prefix = cached_prefix(&range.start)?;
    let with_type = usize::from(range.start[0] == ELEMENT);
    stays_under(range, prefix + with_type).then_some(prefix)
}

/// Whether a prefix and the row that it is taken from belong to the blocks of ranks.
fn is_of_ranks(row: &[u8], prefix: usize) -> bool {
    row[0] == BLOCK && !is_of_stream(row, prefix)
}

#[derive(Debug, Default)]
struct Collection {
    segments: Segments,
    /// Read since the eviction last passed it.
    is_used: bool,
}

#[derive(Debug, Default)]
pub(super) struct RangeCache {
    collections: HashMap<Bytes, Collection>,
    /// The prefixes of all collections, in the order in which the eviction (CLOCK) visits them.
    eviction_order: VecDeque<Bytes>,
    bytes: usize,
    /// The lists and hashes that were created since the elements of one were last scanned.
    unscanned: usize,
    /// Without a budget, scans do not fill the cache.
    budget: Option<Arc<RangeCacheBudget>>,
    /// The entry that last lowered a key tombstone, until storage has it.
    lowered_in: Option<u64>,
    /// Answers until the next one that is compared with the rows; `None` if none is.
    until_check: Option<u32>,
}

impl RangeCache {
    pub(super) fn new(budget: Arc<RangeCacheBudget>, is_checked: bool) -> RangeCache {
        let mut cache = RangeCache::default();
        cache.budget = Some(budget);
        cache.until_check = is_checked.then_some(0);
        cache
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    fn limit(&self) -> usize {
        let share = |it: &Arc<RangeCacheBudget>| it.bytes / it.users.load(Ordering::Relaxed).max(1);
        self.budget.as_ref().map_or(UNBUDGETED_BYTES, share)
    }

    /// Whether the next answer belongs to the sample that is compared with the rows.
    #[inline]
    fn takes_sample(&mut self) -> bool {
        let Some(left) = self.until_check.as_mut().filter(|_| cfg!(debug_assertions)) else {
            return false;
        };
        *left = (*left + 1) % CHECKED_ONE_IN;
        *left == 0
    }

    /// The segments of a collection, for a read.
    fn read(&mut self, prefix: &[u8]) -> Option<&mut Segments> {
        let collection = self.collections.get_mut(prefix)?;
        collection.is_used = true;
        Some(&mut collection.segments)
    }

    /// Changes the segments of the collection of `row`, if it is cached, and enforces the limits.
    fn change(&mut self, row: &[u8], prefix: usize, change: impl FnOnce(&mut Segments)) {
        let limit = self.limit();
        let Some(Collection { segments, .. }) = self.collections.get_mut(&row[..prefix]) else {
            return;
        };
        let before = segments.bytes();
        change(segments);
        let own_limit = if is_of_ranks(row, prefix) { limit } else { COLLECTION_BYTES_MAX };
        if segments.len() > SMALL_SEGMENTS_MAX && is_cached_while_small(row, prefix) {
            *segments = Segments::default();
        } else if segments.bytes() > own_limit.min(limit / 2) {
            segments.halve();
        }
        self.bytes = self.bytes - before + segments.bytes();
        if self.bytes > limit {
            self.evict();
        }
    }

    /// As [`RangeCache::change`], and adds the collection if it is missing.
    fn fill(&mut self, row: &[u8], prefix: usize, change: impl FnOnce(&mut Segments)) {
        if !self.collections.contains_key(&row[..prefix]) {
            if let Some(budget) = self.budget.as_ref().filter(|_| self.collections.is_empty()) {
                budget.users.fetch_add(1, Ordering::Relaxed);
            }
            let name = Bytes::copy_from_slice(&row[..prefix]);
            self.eviction_order.push_back(name.clone());
            self.collections.insert(name, Collection::default());
            self.bytes += prefix + COLLECTION_OVERHEAD_BYTES;
        }
        self.change(row, prefix, change);
    }

    /// As [`RangeCache::fill`], for a key that has just been created.
    fn fill_new(&mut self, row: &[u8], prefix: usize, change: impl FnOnce(&mut Segments)) {
        let is_small = is_cached_while_small(row, prefix);
        self.unscanned += usize::from(is_small);
        if !is_small || self.unscanned <= UNSCANNED_MAX {
            self.fill(row, prefix, change);
        }
    }

    /// Takes over what a draft knows, once all of its writes have passed through this cache.
    pub(super) fn adopt(&mut self, draft: &mut RangeCache) {
        for prefix in &draft.eviction_order {
            let Some(Collection { segments, .. }) = draft.collections.remove(prefix) else {
                continue;
            };
            // Its first row tells the collection's type, and with it the limit.
            if let Some(row) = segments.start().cloned() {
                self.fill_new(&row, prefix.len(), |known| *known = segments);
            }
        }
        draft.clear();
    }

    /// Evicts collections until the cache fits its part of the budget.
    pub(super) fn evict(&mut self) {
        let limit = self.limit();
        while self.bytes > limit
            && let Some(prefix) = self.eviction_order.pop_front()
        {
            let Some(collection) = self.collections.get_mut(&prefix) else { continue };
            if std::mem::take(&mut collection.is_used) {
                self.eviction_order.push_back(prefix);
            } else if self.eviction_order.is_empty() {
                self.clear();
            } else {
                self.bytes -=
                    prefix.len() + COLLECTION_OVERHEAD_BYTES + collection.segments.bytes();
                self.collections.remove(&prefix);
            }
        }
        if self.collections.capacity() > 8 * (self.collections.len() + 8) {
            self.collections.shrink_to_fit();
            self.eviction_order.shrink_to_fit();
        }
    }

    pub(super) fn clear(&mut self) {
        if let Some(budget) = self.budget.as_ref().filter(|_| !self.collections.is_empty()) {
            budget.users.fetch_sub(1, Ordering::Relaxed);
        }
        (self.collections, self.eviction_order, self.bytes) = Default::default();
    }

    /// Records that a row was written, or deleted.
    #[inline]
    pub(super) fn write(&mut self, row: &Bytes, value: Option<&Bytes>) {
        if !self.collections.is_empty()
            && let Some(prefix) = cached_prefix(row)
        {
            self.change(row, prefix, |segments| segments.write(row, value));
        }
    }

    /// Drops all that is known about the collection of a row.
    pub(super) fn forget(&mut self, row: &[u8]) {
        if let Some(prefix) = cached_prefix(row) {
            self.change(row, prefix, |segments| *segments = Segments::default());
        }
    }

    /// Drops all that is known about the collections that a range touches.
    pub(super) fn forget_range(&mut self, range: &Range<Bytes>) {
        let kinds = range.start.first().copied().unwrap_or(0)..=range.end[0];
        if ![ELEMENT, ORDER, BLOCK, FIELD_EXPIRY].iter().any(|kind| kinds.contains(kind)) {
            return;
        }
        match keys::collection_prefix(&range.start).filter(|&it| stays_under(range, it)) {
            Some(prefix) => self.change(&range.start, prefix, |it| *it = Segments::default()),
            None => self.clear(),
        }
    }

    /// Rows that scans have left out may become visible in the entry `seq`.
    pub(super) fn lower_tombstone(&mut self, seq: u64) {
        self.clear();
        self.lowered_in = Some(seq);
    }

    /// Records that storage has all entries up to `seq`.
    pub(super) fn retire(&mut self, seq: u64) {
        self.lowered_in.take_if(|lowered| *lowered <= seq);
    }
}

impl Drop for RangeCache {
    fn drop(&mut self) {
        self.clear();
    }
}
