//! Reads through the range cache, and what they add to it.

use super::segments::{Coverage, Next, fits};
use super::{cached_prefix, cached_prefix_of, is_cached_while_small, is_of_ranks};
use crate::keys::behind;
use crate::view::gaps::is_cacheable;
use crate::view::hidden::HiddenRows;
use crate::view::{Overlay, Row, RowIter, View};
use bytes::Bytes;
use std::io;
use std::iter::Fuse;
use std::ops::Range;

/// The rows that a miss reads ahead, if its collection was scanned before. They cost about as much
/// as opening the iterator.
const READ_AHEAD_ROWS: usize = 32;

impl View<'_> {
    /// The value of a row, if the cache knows it.
    #[inline]
    pub(in crate::view) fn cached(&self, row: &[u8]) -> Option<Option<Bytes>> {
        let mut cache = self.overlay.ranges.borrow_mut();
        if cache.collections.is_empty() {
            return None;
        }
        let value = cache.read(&row[..cached_prefix(row)?])?.get(row)?;
        if cache.takes_sample()
            && let Ok(stored) = self.rows.get(row)
        {
            assert_eq!(value, stored, "the range cache equals the row {row:?}");
        }
        Some(value)
    }

    /// As [`View::get`], and caches that a field is missing. Scripts ask for the same ones again and
    /// again, and storage does not cache that for a leader.
    pub(in crate::view) fn get_for_draft(&self, row: &[u8]) -> io::Result<Option<Bytes>> {
        if let Some(value) = self.get_pending(row).or_else(|| self.cached(row)) {
            return Ok(value);
        }
        let value = self.rows.get(row)?;
        let mut cache = self.overlay.ranges.borrow_mut();
        if value.is_none()
            && cache.budget.is_some()
            && let Some(prefix) = cached_prefix(row).filter(|&it| is_cached_while_small(row, it))
            && fits(row, &[])
        {
            let range = Bytes::copy_from_slice(row)..behind(row);
            cache.fill(row, prefix, |segments| segments.learn(range, Vec::new(), Coverage::All));
        }
        Ok(value)
    }

    /// As [`View::scan_collection`] for rows that are about to be deleted: a collection that is not
    /// cached stays so.
    pub fn scan_to_delete(&self, all: Range<Bytes>, part: Range<Bytes>) -> RowIter<'_> {
        let is_cached = |name| self.overlay.ranges.borrow().collections.contains_key(&name);
        match self.cached_name(&part).is_some_and(is_cached) {
            true => self.scan_collection(all, part, false, None),
            false => self.scan_stored(all, part, false, None),
        }
    }

    /// See [`Rows::scan_collection`](crate::view::Rows::scan_collection).
    pub fn scan_collection(
        &self,
        all: Range<Bytes>,
        part: Range<Bytes>,
        reverse: bool,
        hidden: Option<HiddenRows>,
    ) -> RowIter<'_> {
        let Some(name) = self.cached_name(&part) else {
            return self.scan_stored(all, part, reverse, hidden);
        };
        Box::new(Scan { view: self, name, all, left: part, reverse, hidden, stored: None })
    }

    /// As [`View::scan`] of `part`, for a range that is scanned repeatedly: see
    /// [`Rows::scan_part`](crate::view::Rows::scan_part).
    pub fn scan_part(&self, all: Range<Bytes>, part: Range<Bytes>, reverse: bool) -> RowIter<'_> {
        let Some(name) = self.cached_name(&part) else {
            return self.scan_between_gaps(all, part, reverse);
        };
        Box::new(Scan { view: self, name, all, left: part, reverse, hidden: None, stored: None })
    }

    /// The prefix of the collection that a scan belongs to, if the cache may know it.
    fn cached_name(&self, range: &Range<Bytes>) -> Option<Bytes> {
        let mut cache = self.overlay.ranges.borrow_mut();
        if cache.budget.is_none() && cache.collections.is_empty() {
            return None;
        }
        let prefix = cached_prefix_of(range)?;
        if is_cached_while_small(&range.start, prefix) {
            cache.unscanned = 0;
        }
        Some(range.start.slice(..prefix))
    }

    fn scan_stored(
        &self,
        all: Range<Bytes>,
        part: Range<Bytes>,
        reverse: bool,
        hidden: Option<HiddenRows>,
    ) -> RowIter<'_> {
        self.rows_in(part, reverse, move |part| {
            self.rows.scan_collection(all.clone(), part, reverse, hidden.clone())
        })
    }

    /// Tells the cache that a range of one collection has no rows, as the key has just been created.
    pub fn assume_empty(&mut self, range: Range<Bytes>) {
        let Some(prefix) = cached_prefix_of(&range).filter(|_| is_cacheable(&range)) else {
            return;
        };
        if self.takes_sample()
            && let Some(Ok((row, _))) = self.scan(range.clone(), false).next()
        {
            panic!("a new key has no rows, but {row:?} exists");
        }
        let start = range.start.clone();
        let cache = self.overlay.ranges.get_mut();
        cache.fill_new(&start, prefix, |it| it.learn(range, Vec::new(), Coverage::All));
    }

    /// Drops what the cache knows of a row's collection, which is cheaper than deleting each row.
    pub fn forget_collection(&mut self, row: &[u8]) {
        self.overlay.ranges.get_mut().forget(row);
    }

    /// Takes over what a draft on this view knows about the keys that it created. All of the
    /// draft's writes must have been written to this view.
    pub fn adopt_ranges(&mut self, draft: &mut Overlay) {
        self.overlay.ranges.get_mut().adopt(draft.ranges.get_mut());
    }

    /// Must be called when the current entry lowers a key tombstone, so that hidden rows return.
    pub fn lower_tombstone(&mut self) {
        self.overlay.ranges.get_mut().lower_tombstone(self.overlay.seq);
    }

    /// Whether to compare the next answer that is given without a read with the rows. Never true
    /// without debug assertions.
    #[inline]
    pub fn takes_sample(&self) -> bool {
        cfg!(debug_assertions) && self.overlay.ranges.borrow_mut().takes_sample()
    }
}

struct Scan<'v, 'a> {
    view: &'v View<'a>,
    /// The prefix of the collection.
    name: Bytes,
    all: Range<Bytes>,
    /// The range that is neither returned nor read ahead.
    left: Range<Bytes>,
    reverse: bool,
    hidden: Option<HiddenRows>,
    /// The rest of the scan, from its first miss.
    stored: Option<Stored<'v>>,
}

struct Stored<'v> {
    rows: Fuse<RowIter<'v>>,
    read_ahead: std::vec::IntoIter<io::Result<Row>>,
    /// The numbers of rows that the next reads add to the cache.
    fills: &'static [usize],
}

impl<'v> Scan<'v, '_> {
    fn coverage(&self) -> Coverage {
        if self.hidden.is_some() { Coverage::Visible } else { Coverage::All }
    }

    fn open(&self, part: Range<Bytes>, reverse: bool) -> RowIter<'v> {
        let (view, all) = (self.view, self.all.clone());
        match self.hidden.clone() {
            None => view.scan_between_gaps(all, part, reverse),
            hidden => view.scan_stored(all, part, reverse, hidden),
        }
    }

    fn next_cached(&mut self) -> Next {
        let before = self.view.takes_sample().then(|| self.left.clone());
        let wanted = self.coverage();
        let next = match self.view.overlay.ranges.borrow_mut().read(&self.name) {
            None if self.left.is_empty() => Next::End,
            None => Next::Unknown,
            Some(segments) if self.reverse => segments.last(&mut self.left, wanted),
            Some(segments) => segments.first(&mut self.left, wanted),
        };
        if let Some(Range { start, end }) = before {
            let passed = match self.reverse {
                true => start.max(self.left.end.clone())..end,
                false => start..end.min(self.left.start.clone()),
            };
            let _ = self.check(passed, &next); // a read that fails proves nothing
        }
        next
    }

    /// Panics unless `next` is the only row in the range that the cache has passed for it.
    fn check(&self, passed: Range<Bytes>, next: &Next) -> io::Result<()> {
        let floor = self.hidden.as_ref().map(|hidden| hidden.floor_in(self.view)).transpose()?;
        let counts = |(_, value): &Row| match (&self.hidden, floor) {
            (Some(hidden), Some(floor)) => !(hidden.is_hidden)(value, floor, hidden.unstamped),
            _ => true,
        };
        let stored =
            self.view.scan_stored(self.all.clone(), passed.clone(), false, self.hidden.clone());
        let mut stored = stored.collect::<io::Result<Vec<Row>>>()?;
        let mut cached = if let Next::Row(row) = next { vec![row.clone()] } else { Vec::new() };
        stored.retain(counts);
        cached.retain(counts);
        assert_eq!(cached, stored, "the range cache equals the rows in {passed:?}");
        Ok(())
    }

    /// Takes up to `count` rows of a scan of `left`, adds them to the cache, and removes their range
    /// from `left`. Also returns whether later rows may be added.
    fn fill(
        &self,
        rows: &mut impl Iterator<Item = io::Result<Row>>,
        (left, reverse): (&mut Range<Bytes>, bool),
        count: usize,
    ) -> (Vec<io::Result<Row>>, bool) {
        let (mut read, mut small) = (Vec::with_capacity(count), Vec::with_capacity(count));
        let mut covered = left.clone();
        let goes_on = loop {
            match rows.next() {
                None => break false,
                Some(Ok((key, value))) if fits(&key, &value) => {
                    // Copies, since a row may be a slice of something larger.
                    small.push((Bytes::copy_from_slice(&key), Bytes::copy_from_slice(&value)));
                    read.push(Ok((key, value)));
                    if small.len() < count {
                        continue;
                    }
                }
                Some(other) => read.push(other),
            }
            match (small.last(), reverse) {
                (None, _) => covered.end = covered.start.clone(),
                (Some((last, _)), true) => covered.start = last.clone(),
                (Some((last, _)), false) => covered.end = behind(last),
            }
            break small.len() == read.len();
        };
        if reverse {
            left.end = covered.start.clone();
            small.reverse();
        } else {
            left.start = covered.end.clone();
        }
        if is_cacheable(&covered) {
            let (start, coverage) = (covered.start.clone(), self.coverage());
            let mut cache = self.view.overlay.ranges.borrow_mut();
            cache.fill(&start, self.name.len(), |it| it.learn(covered, small, coverage));
        }
        (read, goes_on)
    }

    /// Adds the first rows of a range to the cache.
    fn read_ahead(&self, mut range: Range<Bytes>, reverse: bool, count: usize) {
        self.fill(&mut self.open(range.clone(), reverse), (&mut range, reverse), count);
    }

    /// Handles a miss. Returns the cache's answer, if it has one now, or else starts `stored`.
    fn miss(&mut self) -> Next {
        let mut cache = self.view.overlay.ranges.borrow_mut();
        // Storage leaves out rows by its own key tombstone, which may be about to be lowered.
        let may_fill =
            cache.budget.is_some() && (self.hidden.is_none() || cache.lowered_in.is_none());
        let is_ranks = is_of_ranks(&self.left.start, self.name.len());
        let segments = cache.read(&self.name);
        let knows_end = segments.as_ref().is_some_and(|it| it.reaches(&self.all.end));
        let fills: &[usize] = match segments {
            _ if !may_fill => &[],
            Some(segments) if is_ranks && segments.was_halved() => &[1],
            Some(_) => &[READ_AHEAD_ROWS],
            None => &[1, READ_AHEAD_ROWS],
        };
        drop(cache);
        // A write searches the block before its entry. The next write's entry is often a little
        // further on, so the cache must also learn where that block ends.
        if may_fill && is_ranks && self.reverse && cached_prefix_of(&self.all).is_some() {
            // Most indexes have so few blocks that this reads all of them.
            if !knows_end {
                self.read_ahead(self.all.clone(), true, READ_AHEAD_ROWS);
                match self.next_cached() {
                    Next::Unknown => {}
                    next => return next,
                }
            }
            self.read_ahead(self.left.end.clone()..self.all.end.clone(), false, fills[0]);
        }
        let rows = self.open(self.left.clone(), self.reverse).fuse();
        let read_ahead = Vec::new().into_iter();
        self.stored = Some(Stored { rows, read_ahead, fills });
        Next::Unknown
    }

    fn next_stored(&mut self, stored: &mut Stored<'v>) -> Option<io::Result<Row>> {
        if let Some(row) = stored.read_ahead.next() {
            return Some(row);
        }
        let Some((&count, later)) = stored.fills.split_first() else { return stored.rows.next() };
        let mut left = self.left.clone();
        let (read, goes_on) = self.fill(&mut stored.rows, (&mut left, self.reverse), count);
        self.left = left;
        (stored.read_ahead, stored.fills) = (read.into_iter(), if goes_on { later } else { &[] });
        stored.read_ahead.next()
    }
}

impl Iterator for Scan<'_, '_> {
    type Item = io::Result<Row>;

    fn next(&mut self) -> Option<io::Result<Row>> {
        if self.stored.is_none() {
            let next = match self.next_cached() {
                Next::Unknown => self.miss(),
                next => next,
            };
            if let Next::Row(row) = next {
                return Some(Ok(row));
            }
        }
        let mut stored = self.stored.take()?;
        let row = self.next_stored(&mut stored);
        self.stored = Some(stored);
        row
    }
}
