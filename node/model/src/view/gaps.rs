//! Sub-ranges known to hold no rows, which let a scan skip the RocksDB tombstones in them.

use crate::keys::behind;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::{Bound, Range};
use std::time::Duration;

/// Ranges with longer bounds are not cached: element names can be megabytes long.
pub const ROW_BYTES_MAX: usize = 512;

/// A scan that takes this long to find its first row has skipped many tombstones or waited for the
/// disk, so the empty parts of its range are tracked from then on. Zero in this crate's tests; the
/// tests of other crates use `Overlay::tracking_every_scan`.
pub(crate) const SLOW: Duration =
    if cfg!(test) { Duration::ZERO } else { Duration::from_micros(50) };

/// Whether a range is non-empty and its bounds are short enough to cache.
pub fn is_cacheable(empty: &Range<Bytes>) -> bool {
    !empty.is_empty() && empty.start.len().max(empty.end.len()) <= ROW_BYTES_MAX
}

/// A two-generation cache with a value for each of some disjoint ranges, keyed by their starts. A
/// range is evicted after `MOST` to twice as many others were read, or by one that overlaps it:
/// [`Ranges::around`] would miss one of the two. Eviction only slows scans.
#[derive(Debug)]
pub struct Ranges<T, const MOST: usize> {
    /// The recently read ranges, then the older ones; each with its end.
    pub generations: [BTreeMap<Bytes, (Bytes, T)>; 2],
}

impl<T, const MOST: usize> Default for Ranges<T, MOST> {
    fn default() -> Self {
        Ranges { generations: [BTreeMap::new(), BTreeMap::new()] }
    }
}

impl<T, const MOST: usize> Ranges<T, MOST> {
    /// Looks up a range, and marks it as recently read.
    pub fn get(&mut self, Range { start, end }: &Range<Bytes>) -> Option<&mut T> {
        if let Some((start, known)) = self.generations[1].remove_entry(start) {
            self.keep(start, known);
        }
        let (known_end, known) = self.generations[0].get_mut(start)?;
        (*known_end == *end).then_some(known)
    }

    /// Adds a range, and evicts those that overlap it.
    pub fn insert(&mut self, range: Range<Bytes>, known: T) {
        for ranges in &mut self.generations {
            while let Some((start, (end, _))) = ranges.range::<Bytes, _>(..&range.end).next_back()
                && *end > range.start
            {
                let start = start.clone();
                ranges.remove(&start);
            }
        }
        self.keep(range.start, (range.end, known));
    }

    fn keep(&mut self, start: Bytes, known: (Bytes, T)) {
        let [recent, others] = &mut self.generations;
        if recent.len() >= MOST {
            *others = std::mem::take(recent);
        }
        recent.insert(start, known);
    }

    /// The end and value of the cached range that contains `row`.
    pub fn around(&mut self, row: &[u8]) -> impl Iterator<Item = (&Bytes, &mut T)> {
        self.generations.iter_mut().filter_map(move |ranges| {
            let up_to = (Bound::Unbounded, Bound::Included(row));
            let (_, (end, known)) = ranges.range_mut::<[u8], _>(up_to).next_back()?;
            (*row < **end).then_some((&*end, known))
        })
    }
}

/// The first and the last known empty sub-range of a range.
#[derive(Debug, Clone)]
pub struct Gaps {
    first: Range<Bytes>,
    last: Range<Bytes>,
}

impl Gaps {
    pub fn new(empty: &Range<Bytes>) -> Gaps {
        Gaps { first: empty.clone(), last: empty.clone() }
    }

    /// Shrinks the gaps to exclude a row that is being written.
    pub fn shrink(&mut self, row: &[u8]) {
        let is_in = |gap: &Range<Bytes>| *gap.start <= *row && *row < *gap.end;
        let long = row.len() > ROW_BYTES_MAX;
        if is_in(&self.first) {
            let start = self.first.start.clone();
            self.first.end = if long { start } else { Bytes::copy_from_slice(row) };
        }
        if is_in(&self.last) {
            self.last.start = if long { self.last.end.clone() } else { behind(row) };
        }
    }

    /// Records another empty sub-range.
    pub fn learn(&mut self, empty: &Range<Bytes>) {
        let joined = |gap: &Range<Bytes>| {
            let touch = empty.start <= gap.end && gap.start <= empty.end;
            touch.then(|| {
                let (start, end) = (gap.start.clone(), gap.end.clone());
                start.min(empty.start.clone())..end.max(empty.end.clone())
            })
        };
        let Gaps { first, last } = self;
        match joined(first) {
            Some(both) => *first = both,
            None if first.is_empty() || empty.start < first.start => *first = empty.clone(),
            None => {}
        }
        match joined(last) {
            Some(both) => *last = both,
            None if last.is_empty() || empty.end > last.end => *last = empty.clone(),
            None => {}
        }
    }

    /// Removes the known gaps from both ends of `part`.
    pub fn narrow(&self, mut part: Range<Bytes>) -> Range<Bytes> {
        for gap in [&self.first, &self.last] {
            if gap.contains(&part.start) {
                part.start = gap.end.clone();
            }
            if gap.start < part.end && part.end <= gap.end {
                part.end = gap.start.clone();
            }
        }
        part
    }
}
