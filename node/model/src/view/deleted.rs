//! Pending range deletes: ranges whose stored rows are deleted by entries that are not applied yet.

use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::mem::replace;
use std::ops::{Bound, Range};

/// A range that a later one overlapped: its start, its end and its entry's sequence number.
pub(super) type Replaced = (Bytes, Bytes, u64);

/// Deleted ranges, each with the last entry that deleted it. They are disjoint, so testing a row
/// takes one lookup however many there are.
#[derive(Debug, Default)]
pub(super) struct RangeDeletes {
    /// Maps a range's start to its end and its entry.
    ranges: BTreeMap<Bytes, (Bytes, u64)>,
    /// The starts of the ranges, ordered by entry.
    entries: BTreeSet<(u64, Bytes)>,
}

impl RangeDeletes {
    pub(super) fn all(&self) -> impl Iterator<Item = Range<Bytes>> {
        self.ranges.iter().map(|(start, (end, _))| start.clone()..end.clone())
    }

    /// The range that has a row.
    fn around(&self, key: &[u8]) -> Option<(&Bytes, &Bytes)> {
        let up_to = (Bound::Unbounded, Bound::Included(key));
        let (start, (end, _)) = self.ranges.range::<[u8], _>(up_to).next_back()?;
        (key < &end[..]).then_some((start, end))
    }

    /// Whether a row is in one of the ranges.
    pub(super) fn covers(&self, key: &[u8]) -> bool {
        self.around(key).is_some()
    }

    /// The last of the ranges that overlap a non-empty `range`.
    pub(super) fn last_in(&self, range: &Range<Bytes>) -> Option<(&Bytes, &Bytes)> {
        let below = (Bound::Unbounded, Bound::Excluded(&range.end[..]));
        let (start, (end, _)) = self.ranges.range::<[u8], _>(below).next_back()?;
        (*end > range.start).then_some((start, end))
    }

    /// The first of the ranges that overlap a non-empty `range`.
    fn first_in(&self, range: &Range<Bytes>) -> Option<(&Bytes, &Bytes)> {
        let later = || self.ranges.range(range.clone()).next().map(|(start, it)| (start, &it.0));
        self.around(&range.start).or_else(later)
    }

    /// The parts of `rest` that no range covers, from its start, or from its end if `reverse`.
    pub(super) fn uncovered(
        &self,
        mut rest: Range<Bytes>,
        reverse: bool,
    ) -> impl Iterator<Item = Range<Bytes>> {
        let parts = std::iter::from_fn(move || {
            if rest.is_empty() {
                return None;
            }
            let next = if reverse { self.last_in(&rest) } else { self.first_in(&rest) };
            Some(match next {
                None => std::mem::take(&mut rest),
                Some((start, end)) if reverse => end.clone()..replace(&mut rest.end, start.clone()),
                Some((start, end)) => replace(&mut rest.start, end.clone())..start.clone(),
            })
        });
        parts.filter(|part| !part.is_empty())
    }

    /// Adds a non-empty range, and returns those that it replaced. `entry` must not decrease.
    pub(super) fn add(&mut self, range: Range<Bytes>, entry: u64) -> Vec<Replaced> {
        assert!(!range.is_empty(), "empty range deletes are filtered out by the view");
        assert!(
            self.entries.last().is_none_or(|(last, _)| *last <= entry),
            "range deletes are added in the order of their entries"
        );
        let mut replaced = Vec::new();
        // The parts of an overlapped range outside the new one keep their entry.
        while let Some((start, (end, _))) = self.ranges.range(..range.end.clone()).next_back()
            && *end > range.start
        {
            let start = start.clone();
            let Some((end, old)) = self.remove(&start) else { break };
            if end > range.end {
                self.put(range.end.clone()..end.clone(), old);
            }
            if start < range.start {
                self.put(start.clone()..range.start.clone(), old);
            }
            replaced.push((start, end, old));
        }
        self.put(range, entry);
        replaced
    }

    /// Undoes the last [`RangeDeletes::add`], given its result.
    pub(super) fn roll_back(&mut self, range: &Range<Bytes>, replaced: Vec<Replaced>) {
        self.remove(&range.start);
        for (start, end, entry) in replaced {
            if end > range.end {
                self.remove(&range.end);
            }
            self.put(start..end, entry);
        }
    }

    /// Drops the ranges of all entries up to `entry`.
    pub(super) fn retire(&mut self, entry: u64) {
        while self.entries.first().is_some_and(|(first, _)| *first <= entry) {
            let Some((_, start)) = self.entries.pop_first() else { break };
            self.ranges.remove(&start);
        }
    }

    fn put(&mut self, range: Range<Bytes>, entry: u64) {
        self.entries.insert((entry, range.start.clone()));
        self.ranges.insert(range.start, (range.end, entry));
    }

    fn remove(&mut self, start: &Bytes) -> Option<(Bytes, u64)> {
        let (end, entry) = self.ranges.remove(start)?;
        self.entries.remove(&(entry, start.clone()));
        Some((end, entry))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(key: u8) -> Bytes {
        Bytes::copy_from_slice(&[key])
    }

    fn covered(deleted: &RangeDeletes) -> Vec<u8> {
        (0..12).filter(|key| deleted.covers(&row(*key))).collect()
    }

    #[test]
    fn uncovered_parts_have_the_other_rows_in_order() {
        let mut deleted = RangeDeletes::default();
        for (start, end) in [(1, 3), (3, 4), (6, 7), (9, 11)] {
            deleted.add(row(start)..row(end), 1);
        }
        for (start, end) in (0..12).flat_map(|start| (0..12).map(move |end| (start, end))) {
            let parts = |reverse| Vec::from_iter(deleted.uncovered(row(start)..row(end), reverse));
            let rows = parts(false).into_iter().flat_map(|part| part.start[0]..part.end[0]);
            assert!(rows.eq((start..end).filter(|key| !deleted.covers(&row(*key)))));
            assert!(parts(true).into_iter().rev().eq(parts(false)));
        }
    }

    #[test]
    fn overlapped_ranges_keep_their_remainders() {
        let mut deleted = RangeDeletes::default();
        deleted.add(row(1)..row(4), 1);
        deleted.add(row(5)..row(7), 2);
        deleted.add(row(8)..row(11), 2);
        deleted.add(row(3)..row(9), 3);
        assert_eq!(covered(&deleted), [1, 2, 3, 4, 5, 6, 7, 8, 9, 10]);
        assert_eq!((deleted.ranges.len(), deleted.entries.len()), (3, 3));
        deleted.add(row(5)..row(6), 4);
        deleted.retire(1);
        assert_eq!(covered(&deleted), [3, 4, 5, 6, 7, 8, 9, 10]);
        deleted.retire(2);
        assert_eq!(covered(&deleted), [3, 4, 5, 6, 7, 8]);
        deleted.retire(3);
        assert_eq!(covered(&deleted), [5]);
        deleted.retire(4);
        assert!(deleted.ranges.is_empty() && deleted.entries.is_empty());
    }
}
