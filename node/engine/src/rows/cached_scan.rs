//! A scan that starts with the rows that the row cache has of it, and caches those that it reads.

use crate::row_cache::{RowCache, ScanKey};
use bytes::{Buf, BufMut, Bytes};
use flotilla_model::keys::behind;
use flotilla_model::view::{Row, RowIter};
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicU32, Ordering};

/// A longer result is not cached: the iterator is then a small part of its cost.
const RESULT_BYTES_MAX: usize = 8 << 10;
/// With debug assertions, one hit in this many is compared with the rows.
const CHECKED_ONE_IN: u32 = 16;

/// Removes the first row of a cached result. Each is two lengths, its key and its value. A last
/// single byte says that the range has no further row.
fn take_row(result: &mut Bytes) -> Option<Row> {
    if result.len() < 2 {
        return None;
    }
    let (key, value) = (usize::from(result.get_u16()), usize::from(result.get_u16()));
    Some((result.split_to(key), result.split_to(value)))
}

pub(super) struct CachedScan<'a, F> {
    cache: &'a RowCache,
    key: ScanKey,
    /// The watermark of the read.
    note: u64,
    range: Range<Bytes>,
    reverse: bool,
    /// Scans a part of the range in the store.
    open: F,
    /// What the cache had, and the part of it that is not returned yet.
    cached: Bytes,
    unread: Bytes,
    /// The key of the last cached row.
    last: Option<Bytes>,
    stored: Option<RowIter<'a>>,
    /// The longer result to cache, once the store is read.
    result: Option<Vec<u8>>,
}

impl<'a, F: Fn(Range<Bytes>) -> RowIter<'a>> CachedScan<'a, F> {
    pub(super) fn new(
        (cache, key, note): (&'a RowCache, ScanKey, u64),
        range: Range<Bytes>,
        reverse: bool,
        open: F,
    ) -> Self {
        static HITS: AtomicU32 = AtomicU32::new(0);
        let cached = cache.get_scan(&key, note).unwrap_or_default();
        if cfg!(debug_assertions)
            && !cached.is_empty()
            && HITS.fetch_add(1, Ordering::Relaxed).is_multiple_of(CHECKED_ONE_IN)
        {
            check(cached.clone(), open(range.clone()));
        }
        let (unread, last, stored, result) = (cached.clone(), None, None, None);
        CachedScan { cache, key, note, range, reverse, open, cached, unread, last, stored, result }
    }

    /// Opens the store after the cached rows.
    fn open_rest(&mut self) -> RowIter<'a> {
        let Range { start, end } = self.range.clone();
        let mut result = Vec::with_capacity(self.cached.len() + 1024);
        result.extend_from_slice(&self.cached);
        self.result = Some(result);
        (self.open)(match self.last.take() {
            None => start..end,
            Some(last) if self.reverse => start..last,
            Some(last) => behind(&last)..end,
        })
    }

    fn record(&mut self, next: Option<&io::Result<Row>>) {
        let Some(result) = &mut self.result else { return };
        match next {
            None => result.put_u8(0),
            Some(Ok((key, value))) if result.len() + key.len() + value.len() < RESULT_BYTES_MAX => {
                result.put_u16(key.len() as u16);
                result.put_u16(value.len() as u16);
                result.put_slice(key);
                result.put_slice(value);
            }
            Some(_) => self.result = None,
        }
    }
}

/// Panics unless a cached result is the start of `stored`. A read that fails proves nothing.
fn check(mut cached: Bytes, stored: RowIter<'_>) {
    let rows: Vec<Row> = std::iter::from_fn(|| take_row(&mut cached)).collect();
    if let Ok(stored) = stored.take(rows.len() + cached.len()).collect::<io::Result<Vec<Row>>>() {
        assert_eq!(rows, stored, "a cached scan equals the rows");
    }
}

impl<'a, F: Fn(Range<Bytes>) -> RowIter<'a>> Iterator for CachedScan<'a, F> {
    type Item = io::Result<Row>;

    fn next(&mut self) -> Option<io::Result<Row>> {
        if let Some(row) = take_row(&mut self.unread) {
            if self.unread.is_empty() {
                self.last = Some(row.0.clone());
            }
            return Some(Ok(row));
        }
        if !self.unread.is_empty() {
            return None;
        }
        if self.stored.is_none() {
            self.stored = Some(self.open_rest());
        }
        let next = self.stored.as_mut()?.next();
        self.record(next.as_ref());
        if next.is_none() {
            self.unread = Bytes::from_static(&[0]);
        }
        next
    }
}

impl<F> Drop for CachedScan<'_, F> {
    fn drop(&mut self) {
        if let Some(result) = self.result.take() {
            self.cache.fill_scan(&self.key, self.note, &Bytes::from(result));
        }
    }
}
