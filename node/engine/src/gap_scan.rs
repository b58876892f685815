//! A scan of one collection or index that skips its known gaps and records new ones.
//!
//! The scan reads only the pieces between the gaps in [`EmptyRanges`]: a single row by a point read,
//! anything else with an iterator. Its cost therefore follows the rows that exist, and not the rows
//! that were deleted since the last compaction.

use crate::empty_ranges::{EmptyRanges, Piece, Skip};
use crate::tablet::TabletId;
use bytes::Bytes;
use flotilla_model::Floor;
use flotilla_model::keys::behind;
use flotilla_model::view::hidden::HiddenRows;
use flotilla_model::view::{Row, RowIter, Rows};
use rocksdb::perf::{PerfContext, PerfMetric};
use std::io;
use std::ops::Range;

/// Iterator steps between two rows from which a range is tracked: about 10 us. Steps are counted
/// rather than timed, so that scans that wait for the disk do not evict busy collections.
const STEPS_TO_TRACK: u64 = if cfg!(test) { 4 } else { 128 };
/// Steps that make a further gap worthwhile: what an additional iterator costs.
const STEPS_TO_ADD: u64 = if cfg!(test) { 2 } else { 32 };
/// What a point read costs. Tombstones that are spread over a collection become gaps once the scan
/// has taken [`STEPS_TO_TRACK`] more steps than point reads of its rows would have cost.
const STEPS_PER_ROW: u64 = if cfg!(test) { 3 } else { 12 };
/// Reading and decoding a hidden row costs this many steps.
const HIDDEN_ROW_STEPS: u64 = 4;

/// This thread's iterator steps over entries that may be deleted. Rows under a range tombstone in
/// the same memtable show up only as memtable steps.
fn steps(perf: &PerfContext) -> u64 {
    perf.metric(PerfMetric::InternalDeleteSkippedCount)
        + perf.metric(PerfMetric::NextOnMemtableCount)
        + perf.metric(PerfMetric::PrevOnMemtableCount)
}

/// The rows that a scan reads from.
#[derive(Clone, Copy)]
pub(crate) struct Source<'a> {
    pub(crate) rows: &'a dyn Rows,
    pub(crate) tablet: TabletId,
    pub(crate) emptied: &'a EmptyRanges,
    /// `rows` contains all writes numbered below this.
    pub(crate) note: u64,
}

impl<'a> Source<'a> {
    /// Implements [`Rows::scan_collection`].
    pub(crate) fn scan(
        self,
        all: Range<Bytes>,
        part: Range<Bytes>,
        reverse: bool,
        hidden: Option<HiddenRows>,
    ) -> RowIter<'a> {
        let with_floor = |hidden: HiddenRows| hidden.floor_in(self.rows).map(|at| (hidden, at));
        match hidden.map(with_floor).transpose() {
            Ok(hidden) => self.scan_under(all, part, reverse, hidden),
            Err(error) => Box::new(std::iter::once(Err(error))),
        }
    }

    /// As [`Source::scan`], given the key tombstone in `rows`.
    pub(crate) fn scan_under(
        self,
        all: Range<Bytes>,
        part: Range<Bytes>,
        reverse: bool,
        hidden: Option<(HiddenRows, Floor)>,
    ) -> RowIter<'a> {
        let (all, left) = (self.tablet.range(&all), self.tablet.range(&part));
        let perf = PerfContext::default();
        Box::new(GapScan {
            source: self,
            all,
            left,
            reverse,
            hidden,
            reading: None,
            excess: 0,
            perf,
        })
    }

    fn read(self, Range { start, end }: &Range<Bytes>, reverse: bool) -> RowIter<'a> {
        let (start, end) = (start.slice(TabletId::BYTES..), end.slice(TabletId::BYTES..));
        if end.strip_suffix(&[0]) != Some(&start[..]) {
            return self.rows.scan(start..end, reverse);
        }
        let value = self.rows.get(&start).transpose();
        Box::new(value.map(|value| value.map(|value| (start, value))).into_iter())
    }
}

struct Reading<'a> {
    piece: Piece,
    rows: RowIter<'a>,
    /// The row key that was last returned from this piece.
    last: Option<Bytes>,
}

struct GapScan<'a> {
    source: Source<'a>,
    /// Full keys of the whole collection, and of the part that no piece has covered yet.
    all: Range<Bytes>,
    left: Range<Bytes>,
    reverse: bool,
    hidden: Option<(HiddenRows, Floor)>,
    reading: Option<Reading<'a>>,
    /// Recent steps beyond [`STEPS_PER_ROW`] for each row.
    excess: u64,
    perf: PerfContext,
}

impl<'a> GapScan<'a> {
    fn skips(&self) -> Skip {
        if self.hidden.is_some() { Skip::Hidden } else { Skip::Absent }
    }

    fn next_piece(&mut self) -> Option<Reading<'a>> {
        let Source { emptied, note, .. } = self.source;
        let piece =
            emptied.next_piece(note, self.skips(), &self.all, &mut self.left, self.reverse)?;
        Some(Reading { rows: self.source.read(&piece.range, self.reverse), piece, last: None })
    }

    fn is_hidden(&self, value: &Bytes) -> bool {
        let hidden = self.hidden.as_ref();
        hidden.is_some_and(|(rows, floor)| (rows.is_hidden)(value, *floor, rows.unstamped))
    }

    /// Records the gap between the last row and `found`, or the end of the piece, if it was costly
    /// to cross or extends a known gap.
    fn learn(&self, Reading { piece, last, .. }: &Reading<'_>, found: Option<&Bytes>, steps: u64) {
        let extends =
            (last.is_none() && piece.follows_gap) || (found.is_none() && piece.precedes_gap);
        let least = match (self.excess >= STEPS_TO_TRACK, piece.tracked) {
            (true, _) => STEPS_PER_ROW / 3,
            (false, true) => STEPS_TO_ADD,
            (false, false) => STEPS_TO_TRACK,
        };
        if !extends && steps < least {
            return;
        }
        let Source { tablet, emptied, note, .. } = self.source;
        let (low, high) =
            if self.reverse { (found, last.as_ref()) } else { (last.as_ref(), found) };
        let start = low.map_or_else(|| piece.range.start.clone(), |row| behind(&tablet.key(row)));
        let end = high.map_or_else(|| piece.range.end.clone(), |row| tablet.key(row).into());
        emptied.add_gap(note, self.skips(), &self.all, start..end, steps + 1);
    }
}

impl Iterator for GapScan<'_> {
    type Item = io::Result<Row>;

    fn next(&mut self) -> Option<io::Result<Row>> {
        loop {
            let before = steps(&self.perf);
            let mut reading = self.reading.take().or_else(|| self.next_piece())?;
            let mut hidden = 0;
            let found = loop {
                match reading.rows.next().transpose() {
                    Ok(Some((_, value))) if self.is_hidden(&value) => hidden += HIDDEN_ROW_STEPS,
                    Ok(found) => break found,
                    Err(error) => {
                        self.left.end = self.left.start.clone();
                        return Some(Err(error));
                    }
                }
            };
            let steps = steps(&self.perf).saturating_sub(before) + hidden;
            self.excess =
                (self.excess + steps).saturating_sub(STEPS_PER_ROW).min(2 * STEPS_TO_TRACK);
            self.learn(&reading, found.as_ref().map(|(key, _)| key), steps);
            if let Some(row) = found {
                reading.last = Some(row.0.clone());
                self.reading = Some(reading);
                return Some(Ok(row));
            }
        }
    }
}
