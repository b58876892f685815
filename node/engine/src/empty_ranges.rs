//! Cache of *gaps*, sub-ranges without rows, in collections and indexes that are scanned
//! repeatedly. Deleted rows leave RocksDB tombstones until compaction, and a scan has to skip all
//! of them.
//!
//! A range is tracked, by full keys, only after a scan has skipped many tombstones in it. Writes
//! get a sequence number when they start. Before taking a snapshot, a reader records a watermark
//! (its *note*): all writes numbered below it have finished, so the snapshot contains them.
//! Invariants:
//! * A gap is empty in every snapshot whose watermark is at least the gap's sequence number: its
//!   deletes happened earlier, and a put splits the gap before the row reaches the store.
//! * Recent puts into a tracked range are recorded, and are left out of the gaps that a scan
//!   reports unless its snapshot is known to contain them.
//!
//! In a synced namespace, gaps also cover deleted elements that await garbage collection. The cache
//! leaves out keys whose names exceed about 500 bytes.

mod gap_set;

pub(crate) use gap_set::Piece;

use crate::tablet::{Change, TabletId, prefix_end};
use bytes::Bytes;
use flotilla_model::keys::{HEAD, HOME_LOCAL, behind};
use flotilla_model::view::gaps::{ROW_BYTES_MAX, Ranges, is_cacheable};
use gap_set::GapSet;
use parking_lot::Mutex;
use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// See [`Ranges`]. Every put, except of key metadata, is looked up in them.
const RANGES_MAX: usize = 512;
/// Recent puts that are recorded per range. A scan that more puts overtake reports no gaps.
const PUTS_MAX: usize = 128;
/// Memory for all ranges. It is checked after every `CHECK_AFTER` puts and gaps.
const BYTES_MAX: usize = 16 << 20;
const CHECK_AFTER: usize = 2048;
/// Memory of a gap or a recorded put besides its keys, about.
const OVERHEAD_BYTES: usize = 96;

/// What a gap may contain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Skip {
    /// No rows.
    Absent,
    /// Only rows that are invisible until they are written again (`HiddenRows`).
    Hidden,
}

/// A tracked range.
#[derive(Debug)]
struct TrackedRange {
    /// Indexed by [`Skip`].
    gaps: [GapSet; 2],
    /// The keys of all puts from the write number `puts_from` on, in order.
    puts: VecDeque<(u64, Range<Bytes>)>,
    puts_from: u64,
    longest_key: usize,
}

impl TrackedRange {
    fn new(puts_from: u64) -> TrackedRange {
        TrackedRange { gaps: Default::default(), puts: VecDeque::new(), puts_from, longest_key: 0 }
    }

    fn bytes(&self) -> usize {
        let items = self.puts.len() + self.gaps.iter().map(GapSet::len).sum::<usize>();
        items * (2 * self.longest_key + OVERHEAD_BYTES)
    }

    /// Records a put in the range, which ends at `end`.
    fn put(&mut self, number: u64, row: &[u8], end: &Bytes) {
        // A long key stands for all keys that start like it.
        let hole = if let Some(prefix) = row.get(..ROW_BYTES_MAX) {
            Bytes::copy_from_slice(prefix)..prefix_end(prefix).map_or(end.clone(), Bytes::from)
        } else {
            let end = behind(row);
            end.slice(..row.len())..end
        };
        self.longest_key = self.longest_key.max(hole.start.len());
        self.gaps.iter_mut().for_each(|gaps| gaps.cut(&hole));
        if self.puts.len() >= PUTS_MAX
            && let Some((oldest, _)) = self.puts.pop_front()
        {
            self.puts_from = oldest + 1;
        }
        self.puts.push_back((number, hole));
    }

    /// A snapshot with the watermark `note` has a gap. `next` is the number of the next write.
    fn add_gap(&mut self, [note, next]: [u64; 2], skip: Skip, empty: Range<Bytes>, steps: u64) {
        if note < self.puts_from {
            return;
        }
        self.longest_key = self.longest_key.max(empty.start.len()).max(empty.end.len());
        let later = self.puts.iter().rev().take_while(|(number, _)| *number >= note);
        let mut holes: Vec<&Range<Bytes>> = later.map(|(_, hole)| hole).collect();
        holes.sort_by_key(|hole| &hole.start);
        let (gaps, mut start) = (&mut self.gaps[skip as usize], &empty.start);
        for hole in holes.into_iter().filter(|hole| hole.start < empty.end) {
            gaps.add(start.clone()..hole.start.clone(), next, 0);
            start = start.max(&hole.end);
        }
        gaps.add(start.clone()..empty.end.clone(), next, steps);
    }
}

/// The part of a gap whose bounds are short enough to keep.
fn shortened(Range { start, end }: Range<Bytes>) -> Option<Range<Bytes>> {
    let is_long = |key: &Bytes| key.len() > ROW_BYTES_MAX;
    let start = if is_long(&start) { prefix_end(&start[..ROW_BYTES_MAX])?.into() } else { start };
    let end = if is_long(&end) { Bytes::copy_from_slice(&end[..ROW_BYTES_MAX]) } else { end };
    (start < end).then_some(start..end)
}

/// The kind of the row with this full key.
fn kind(key: &[u8]) -> Option<u8> {
    key.get(TabletId::BYTES).copied()
}

#[derive(Debug, Default)]
struct State {
    /// The number of the next write.
    next: u64,
    in_flight: BTreeSet<u64>,
    ranges: Ranges<TrackedRange, RANGES_MAX>,
    /// Puts and gaps recorded since memory was last checked.
    unchecked: usize,
}

impl State {
    fn begin(&mut self) -> u64 {
        let number = self.next;
        self.in_flight.insert(number);
        self.next += 1;
        number
    }

    fn limit_memory(&mut self) {
        if self.unchecked < CHECK_AFTER {
            return;
        }
        self.unchecked = 0;
        let mut bytes = 0;
        for ranges in &mut self.ranges.generations {
            ranges.retain(|_, (_, known)| {
                let fits = bytes + known.bytes() <= BYTES_MAX;
                bytes += if fits { known.bytes() } else { 0 };
                fits
            });
        }
    }
}

/// The ranges of applied rows that are known to be empty.
#[derive(Debug, Default)]
pub struct EmptyRanges {
    state: Mutex<State>,
    /// The watermark: all writes numbered below it have finished.
    ended: AtomicU64,
    /// Whether any range is tracked. Usually none is.
    any: AtomicBool,
}

impl EmptyRanges {
    /// The current watermark. Read it before taking a snapshot.
    pub fn note(&self) -> u64 {
        self.ended.load(Ordering::SeqCst)
    }

    /// The number of the next write. No existing snapshot has that write or a later one.
    pub(crate) fn next_number(&self) -> u64 {
        self.state.lock().next
    }

    /// Registers a write before it starts. Returns its number, for [`EmptyRanges::end`]. Deletes
    /// never affect gaps.
    pub fn begin(&self, changes: &[Change]) -> u64 {
        let puts = changes.iter().filter(|(_, value)| value.is_some());
        let rows = puts.map(|(row, _)| &row[..]);
        let state = &mut *self.state.lock();
        let number = state.begin();
        for row in rows.filter(|row| kind(row) != Some(HEAD)) {
            // A rewind lowers key tombstones, which makes rows in gaps visible again.
            if kind(row) == Some(HOME_LOCAL) {
                state.ranges = Default::default();
            }
            for (end, known) in state.ranges.around(row) {
                known.put(number, row, end);
                state.unchecked += 1;
            }
            state.limit_memory();
        }
        number
    }

    /// As [`EmptyRanges::begin`], for a write whose rows are unknown. Clears the cache.
    pub fn begin_ranges(&self) -> u64 {
        let mut state = self.state.lock();
        state.ranges = Default::default();
        self.any.store(false, Ordering::SeqCst);
        state.begin()
    }

    /// Records that the write with this number has finished.
    pub fn end(&self, number: u64) {
        let mut state = self.state.lock();
        state.in_flight.remove(&number);
        let ended = state.in_flight.first().copied().unwrap_or(state.next);
        self.ended.store(ended, Ordering::SeqCst);
    }

    /// `part` of the range `all`, without the gaps at its ends. Call it after taking the snapshot
    /// whose watermark is `note`.
    pub fn narrow(&self, note: u64, all: &Range<Bytes>, mut part: Range<Bytes>) -> Range<Bytes> {
        if let Some(known) = self.state.lock().ranges.get(all) {
            for from_end in [false, true] {
                known.gaps[Skip::Absent as usize].trim(note, &mut part, from_end);
            }
        }
        part
    }

    /// Takes the next piece that a scan has to read out of `left`, which is a part of `all`. Call
    /// it after taking the snapshot whose watermark is `note`.
    pub(crate) fn next_piece(
        &self,
        note: u64,
        skip: Skip,
        all: &Range<Bytes>,
        left: &mut Range<Bytes>,
        reverse: bool,
    ) -> Option<Piece> {
        if !left.is_empty()
            && self.any.load(Ordering::SeqCst)
            && let Some(known) = self.state.lock().ranges.get(all)
        {
            return known.gaps[skip as usize].next_piece(note, left, reverse);
        }
        GapSet::default().next_piece(note, left, reverse)
    }

    /// Records that the snapshot whose watermark is `note` has no rows in a part of `all`.
    pub fn learn(&self, note: u64, all: Range<Bytes>, empty: Range<Bytes>) {
        self.add_gap(note, Skip::Absent, &all, empty, 0);
    }

    /// As [`EmptyRanges::learn`], for a gap that cost a scan `steps` iterator steps.
    pub(crate) fn add_gap(
        &self,
        note: u64,
        skip: Skip,
        all: &Range<Bytes>,
        empty: Range<Bytes>,
        steps: u64,
    ) {
        // Puts of key metadata are not recorded, to keep them fast.
        let may_hold_heads = kind(&all.start).is_some_and(|kind| kind <= HEAD);
        let empty = shortened(empty).filter(|_| is_cacheable(all) && !may_hold_heads);
        let Some(empty) = empty else { return };
        let mut state = self.state.lock();
        let next = state.next;
        if state.ranges.get(all).is_none() {
            state.ranges.insert(all.clone(), TrackedRange::new(next));
            self.any.store(true, Ordering::SeqCst);
        }
        if let Some(known) = state.ranges.get(all) {
            known.add_gap([note, next], skip, empty, steps);
        }
        state.unchecked += 1;
        state.limit_memory();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn row(key: u8) -> Bytes {
        Bytes::copy_from_slice(&[7, key])
    }

    /// A write: a row, whether it is put, its number, and whether it is in the store.
    type Write = (u8, bool, u64, bool);

    proptest! {
        /// No gap hides a row from any snapshot, however writes, snapshots and scans interleave.
        #[test]
        fn no_snapshot_lacks_a_row(
            steps in proptest::collection::vec((0..9_u8, 0..24_u8, 0..24_u8), 1..200)
        ) {
            // Some keys are too long to be cached.
            let row = |key: u8| match key % 8 {
                5 => [&row(key)[..], &[0; ROW_BYTES_MAX]].concat().into(),
                _ => row(key),
            };
            let emptied = EmptyRanges::default();
            let all = Bytes::from_static(&[7])..Bytes::from_static(&[8]);
            let mut store = BTreeSet::new();
            let (mut writes, mut snapshots) = (Vec::<Write>::new(), Vec::new());
            for (what, one, other) in steps {
                let place = |len: usize| usize::from(one) % len.max(1);
                match what {
                    0 | 1 => {
                        let put = what == 0;
                        let change = (row(one).to_vec(), put.then(Bytes::new));
                        writes.push((one, put, emptied.begin(&[change]), false));
                    }
                    2 if !writes.is_empty() => {
                        let at = place(writes.len());
                        let (key, put, _, landed) = &mut writes[at];
                        match (*landed, *put) {
                            (true, _) => {}
                            (_, true) => drop(store.insert(*key)),
                            (_, false) => drop(store.remove(key)),
                        }
                        *landed = true;
                    }
                    3 | 4 => {
                        let (landed, left) = writes.into_iter().partition(|write| write.3);
                        writes = left;
                        let landed: Vec<Write> = landed;
                        landed.iter().for_each(|write| emptied.end(write.2));
                    }
                    5 => {
                        let note = emptied.note();
                        snapshots.push((note, store.clone()));
                    }
                    _ if !snapshots.is_empty() => {
                        let (note, rows) = &snapshots[snapshots.len() - 1 - place(snapshots.len().min(4))];
                        let from = if what == 6 { all.start.clone() } else { row(one) };
                        let to = if what == 7 { all.end.clone() } else { row(other) };
                        let part = from..to;
                        let left = emptied.narrow(*note, &all, part.clone());
                        let rows = rows.iter().map(|key| row(*key)).filter(|row| part.contains(row));
                        let rows: Vec<Bytes> = rows.collect();
                        prop_assert!(rows.iter().all(|row| left.contains(row)), "{left:?} {rows:?}");
                        let mut left = part.clone();
                        let next = || emptied.next_piece(*note, Skip::Absent, &all, &mut left, what == 7);
                        let pieces: Vec<Piece> = std::iter::from_fn(next).collect();
                        let is_read = |row| pieces.iter().any(|piece| piece.range.contains(row));
                        prop_assert!(rows.iter().all(is_read), "{pieces:?} {rows:?}");
                        if part.is_empty() {
                            continue;
                        }
                        let mut empty = part;
                        match (what == 7, rows.first(), rows.last()) {
                            (true, _, Some(last)) => empty.start = behind(last),
                            (false, Some(first), _) => empty.end = first.clone(),
                            _ => {}
                        }
                        emptied.learn(*note, all.clone(), empty);
                    }
                    _ => {}
                }
            }
        }
    }

    #[test]
    fn ranges_that_overlap_hide_no_row() {
        let ranges = [(0, 9), (0, 4), (2, 4), (2, 9), (3, 12)].map(|(from, to)| row(from)..row(to));
        for (one, other) in ranges.iter().flat_map(|one| ranges.iter().map(move |it| (one, it))) {
            for put in (0..12).map(row) {
                let emptied = EmptyRanges::default();
                for all in [one, other] {
                    emptied.learn(emptied.note(), all.clone(), all.clone());
                }
                emptied.end(emptied.begin(&[(put.to_vec(), Some(Bytes::new()))]));
                for all in [one, other] {
                    let left = emptied.narrow(emptied.note(), all, all.clone());
                    assert_eq!(
                        left.contains(&put),
                        all.contains(&put),
                        "{one:?} {other:?} {put:?}"
                    );
                }
            }
        }
    }

    #[test]
    fn polling_a_queue_crosses_few_tombstones() {
        let emptied = EmptyRanges::default();
        let all = Bytes::from_static(&[7])..Bytes::from_static(&[8]);
        let write = |key, put: bool| {
            emptied.end(emptied.begin(&[(row(key).to_vec(), put.then(Bytes::new))]));
        };
        (0..5).for_each(|key| write(key, true));
        for key in 5..200 {
            write(key, true);
            write(key - 5, false);
            let (note, first) = (emptied.note(), row(key - 4));
            let left = emptied.narrow(note, &all, all.clone());
            assert!(key < 8 || left.start >= row(key - 6), "{key}: {left:?}");
            emptied.learn(note, all.clone(), all.start.clone()..first);
        }
    }

    #[test]
    fn long_keys_are_truncated_and_gaps_are_still_recorded() {
        let emptied = EmptyRanges::default();
        let all = Bytes::from_static(&[7])..Bytes::from_static(&[8]);
        let learn = |note| emptied.learn(note, all.clone(), all.start.clone()..row(15));
        let note = emptied.note();
        emptied.end(emptied.begin(&[]));
        learn(note); // ignored because of the concurrent write
        for key in [100, 3, 200] {
            let long = [&row(key)[..], &[0; 1 << 20]].concat();
            emptied.end(emptied.begin(&[(long.clone(), Some(Bytes::new()))]));
            emptied.end(emptied.begin(&[(long, None)]));
        }
        for (_, known) in emptied.state.lock().ranges.generations[0].values() {
            assert_eq!((known.puts.len(), known.longest_key), (3, ROW_BYTES_MAX));
        }
        (0..2).for_each(|_| learn(emptied.note()));
        assert_eq!(emptied.narrow(emptied.note(), &all, all.clone()).start, row(15));
    }

    #[test]
    fn a_scan_that_too_many_puts_have_overtaken_reports_no_gap() {
        let emptied = EmptyRanges::default();
        let all = Bytes::from_static(&[7])..Bytes::from_static(&[8]);
        emptied.learn(emptied.note(), all.clone(), row(250)..row(251));
        let note = emptied.note();
        for key in 0..=PUTS_MAX as u8 {
            emptied.end(emptied.begin(&[(row(key).to_vec(), Some(Bytes::new()))]));
        }
        emptied.learn(note, all.clone(), all.clone());
        assert!(emptied.narrow(emptied.note(), &all, all.clone()).contains(&row(0)));
    }

    #[test]
    fn memory_is_limited() {
        let emptied = EmptyRanges::default();
        for range in 0..200 {
            let all = Bytes::from(vec![range])..Bytes::from(vec![range + 1]);
            emptied.learn(emptied.note(), all.clone(), all);
            let put = |key| ([&[range, key][..], &[0; 500]].concat(), Some(Bytes::new()));
            emptied.end(emptied.begin(&(0..200).map(put).collect::<Vec<_>>()));
        }
        let state = emptied.state.lock();
        let known = state.ranges.generations.iter().flat_map(|ranges| ranges.values());
        let bytes: usize = known.map(|(_, known)| known.bytes()).sum();
        assert!((BYTES_MAX / 2..BYTES_MAX * 5 / 4).contains(&bytes), "{bytes}");
    }

    #[test]
    fn polled_queue_is_never_evicted() {
        let emptied = EmptyRanges::default();
        let range = |number: u16| {
            let [start, end] =
                [number, number + 1].map(|at| Bytes::from(at.to_be_bytes().to_vec()));
            start..end
        };
        let learn = |number| {
            let (all, first) = (range(number), behind(&behind(&range(number).start)));
            emptied.learn(emptied.note(), all.clone(), all.start..first);
        };
        let is_known = |number| {
            let all = range(number);
            emptied.narrow(emptied.note(), &all, all.clone()) != all
        };
        learn(0);
        for other in 1..3000 {
            learn(other);
            assert!(is_known(0) && is_known(other), "{other}");
        }
        let state = emptied.state.lock();
        assert!(state.ranges.generations.iter().all(|ranges| ranges.len() <= RANGES_MAX));
    }
}
