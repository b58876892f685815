//! The cached ranges of one collection.

use crate::keys::behind;
use crate::view::Row;
use crate::view::gaps::ROW_BYTES_MAX;
use bytes::Bytes;
use std::cell::Cell;
use std::collections::VecDeque;
use std::ops::Range;

/// Rows with longer values are not cached.
const VALUE_BYTES_MAX: usize = 1024;
/// About what the allocations of a segment's key and value take, besides their bytes.
const SEGMENT_OVERHEAD_BYTES: usize = 80;

/// Whether a row is small enough to be cached.
pub(super) fn fits(key: &[u8], value: &[u8]) -> bool {
    key.len() < ROW_BYTES_MAX && value.len() <= VALUE_BYTES_MAX
}

/// Which rows a scan must return, and so which ones a segment must know.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Coverage {
    All,
    /// All but [hidden](crate::view::hidden) ones.
    Visible,
}

/// A range without rows, except perhaps one at its start.
#[derive(Debug)]
struct Segment {
    range: Range<Bytes>,
    /// The value of the row at the start.
    value: Option<Bytes>,
    coverage: Coverage,
    /// The number of the access that last used it.
    used: u64,
}

impl Segment {
    fn bytes(&self) -> usize {
        let value = self.value.as_ref().map_or(0, Bytes::len);
        self.range.start.len() + self.range.end.len() + value + SEGMENT_OVERHEAD_BYTES
    }

    fn serves(&self, wanted: Coverage) -> bool {
        self.coverage == Coverage::All || wanted == Coverage::Visible
    }
}

/// What comes next in a scan.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Next {
    Row(Row),
    End,
    /// Only storage knows.
    Unknown,
}

/// Disjoint segments, in order.
#[derive(Debug, Default)]
pub(super) struct Segments {
    segments: VecDeque<Segment>,
    bytes: usize,
    accesses: u64,
    was_halved: bool,
    /// Where the last search ended. A scan's next search ends there or beside it.
    last_found: Cell<usize>,
}

impl Segments {
    pub(super) fn bytes(&self) -> usize {
        self.bytes + self.segments.capacity() * size_of::<Segment>()
    }

    pub(super) fn len(&self) -> usize {
        self.segments.len()
    }

    /// Where the first segment starts.
    pub(super) fn start(&self) -> Option<&Bytes> {
        self.segments.front().map(|segment| &segment.range.start)
    }

    /// Whether segments were dropped for lack of space.
    pub(super) fn was_halved(&self) -> bool {
        self.was_halved
    }

    /// The index of the last segment whose start `is_before` a place.
    fn last_before(&self, is_before: impl Fn(&[u8]) -> bool) -> Option<usize> {
        let starts_before =
            |at: usize| self.segments.get(at).is_some_and(|it| is_before(&it.range.start));
        let near = self.last_found.get();
        let guess = match starts_before(near + 1) {
            true => (!starts_before(near + 2)).then_some(near + 1),
            false => starts_before(near).then_some(near),
        };
        let search =
            || self.segments.partition_point(|it| is_before(&it.range.start)).checked_sub(1);
        let index = guess.or_else(search)?;
        self.last_found.set(index);
        Some(index)
    }

    /// The index of the segment that contains a row.
    fn containing(&self, row: &[u8]) -> Option<usize> {
        let index = self.last_before(|start| start <= row)?;
        (*row < *self.segments[index].range.end).then_some(index)
    }

    /// The index of the segment that contains the rows just below `end`.
    fn reaching(&self, end: &[u8]) -> Option<usize> {
        let index = self.last_before(|start| start < end)?;
        (*end <= *self.segments[index].range.end).then_some(index)
    }

    /// Whether the rows just below `end` are known.
    pub(super) fn reaches(&self, end: &[u8]) -> bool {
        self.reaching(end).is_some()
    }

    fn touch(&mut self, index: usize) -> &Segment {
        self.accesses += 1;
        let segment = &mut self.segments[index];
        segment.used = self.accesses;
        segment
    }

    /// The value of a row, if it is known.
    pub(super) fn get(&mut self, row: &[u8]) -> Option<Option<Bytes>> {
        let segment = self.touch(self.containing(row)?);
        match &segment.value {
            Some(value) if segment.range.start == row => Some(Some(value.clone())),
            _ => segment.serves(Coverage::All).then_some(None),
        }
    }

    /// The first row of `left`. Removes from `left` what the scan has passed.
    pub(super) fn first(&mut self, left: &mut Range<Bytes>, wanted: Coverage) -> Next {
        while left.start < left.end {
            let Some(index) = self.containing(&left.start) else { return Next::Unknown };
            let segment = self.touch(index);
            let Range { start, end } = &segment.range;
            let value = segment.value.as_ref().filter(|_| *start == left.start);
            left.start = match (segment.serves(wanted), value) {
                (true, _) => end.clone(),
                (false, Some(_)) => behind(start),
                (false, None) => return Next::Unknown,
            };
            if let Some(value) = value {
                return Next::Row((start.clone(), value.clone()));
            }
        }
        Next::End
    }

    /// As [`Segments::first`], from the end.
    pub(super) fn last(&mut self, left: &mut Range<Bytes>, wanted: Coverage) -> Next {
        while left.start < left.end {
            let Some(index) = self.reaching(&left.end) else { return Next::Unknown };
            let segment = self.touch(index);
            if !segment.serves(wanted) {
                return Next::Unknown;
            }
            left.end = segment.range.start.clone();
            if let Some(value) = segment.value.as_ref().filter(|_| left.start <= left.end) {
                return Next::Row((left.end.clone(), value.clone()));
            }
        }
        Next::End
    }

    fn insert(&mut self, index: usize, range: Range<Bytes>, value: Option<Bytes>, of: Coverage) {
        self.accesses += 1;
        let segment = Segment { range, value, coverage: of, used: self.accesses };
        self.bytes += segment.bytes();
        if self.segments.capacity() == 0 {
            self.segments.reserve_exact(1); // most collections never need a second one
        }
        self.segments.insert(index, segment);
    }

    fn remove(&mut self, index: usize) -> Option<Segment> {
        let segment = self.segments.remove(index)?;
        self.bytes -= segment.bytes();
        if self.segments.capacity() > 4 * (self.segments.len() + 1) {
            self.segments.shrink_to(2 * self.segments.len());
        }
        Some(segment)
    }

    fn edit(&mut self, index: usize, edit: impl FnOnce(&mut Segment)) {
        let segment = &mut self.segments[index];
        self.bytes -= segment.bytes();
        edit(segment);
        self.bytes += segment.bytes();
    }

    /// Splits a segment at a row within it, other than its start.
    fn split(&mut self, index: usize, row: &Bytes, value: Option<Bytes>) {
        let (mut end, coverage) = (row.clone(), self.segments[index].coverage);
        self.edit(index, |segment| std::mem::swap(&mut segment.range.end, &mut end));
        self.insert(index + 1, row.clone()..end, value, coverage);
    }

    /// Joins a segment without a row to the one before it, if they are adjacent.
    fn join(&mut self, index: usize) {
        let before = index.checked_sub(1).and_then(|index| self.segments.get(index));
        let (Some(before), Some(segment)) = (before, self.segments.get(index)) else { return };
        if segment.value.is_none()
            && before.coverage == segment.coverage
            && before.range.end == segment.range.start
            && let Some(segment) = self.remove(index)
        {
            self.edit(index - 1, |before| {
                before.range.end = segment.range.end;
                before.used = before.used.max(segment.used);
            });
        }
    }

    /// Records that a row was written, or deleted.
    pub(super) fn write(&mut self, row: &Bytes, value: Option<&Bytes>) {
        let Some(index) = self.containing(row) else { return };
        if value.is_some_and(|value| !fits(row, value)) {
            self.remove(index);
        } else if self.segments[index].range.start == row {
            self.edit(index, |segment| segment.value = value.cloned());
            self.join(index);
        } else if value.is_some() {
            self.split(index, row, value.cloned());
        }
    }

    /// Records that a non-empty range holds exactly these rows, which ascend and [fit](fits).
    pub(super) fn learn(&mut self, range: Range<Bytes>, rows: Vec<Row>, coverage: Coverage) {
        for bound in [&range.start, &range.end] {
            match self.containing(bound) {
                Some(index) if self.segments[index].range.start != bound => {
                    self.split(index, bound, None);
                }
                _ => {}
            }
        }
        let first = self.segments.partition_point(|it| it.range.start < range.start);
        while self.segments.get(first).is_some_and(|it| it.range.start < range.end) {
            self.remove(first);
        }
        let (mut next, mut start, mut value) = (first, range.start, None);
        for (row, row_value) in rows {
            if start < row {
                self.insert(next, start..row.clone(), value, coverage);
                next += 1;
            }
            (start, value) = (row, Some(row_value));
        }
        self.insert(next, start..range.end, value, coverage);
        self.join(next + 1);
        self.join(first);
    }

    /// Drops the less recently used half.
    pub(super) fn halve(&mut self) {
        let mut uses: Vec<u64> = self.segments.iter().map(|segment| segment.used).collect();
        let Some(middle) = uses.len().checked_sub(1).map(|last| last / 2) else { return };
        let median = *uses.select_nth_unstable(middle).1;
        self.segments.retain(|segment| segment.used > median);
        self.bytes = self.segments.iter().map(Segment::bytes).sum();
        self.segments.shrink_to_fit();
        self.was_halved = true;
    }
}
