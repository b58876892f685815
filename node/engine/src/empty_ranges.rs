//! Cache of empty key ranges in applied state, for reads that scan the same range repeatedly, such
//! as a client polling a queue. Popped elements leave RocksDB tombstones until compaction, and a
//! scan has to skip all of them.
//!
//! A range is cached, by full keys, only after a scan has skipped many tombstones in it. Writes get
//! a sequence number when they start. Before taking a snapshot, a reader records a watermark (its
//! *note*): all writes numbered below it have finished, so the snapshot contains them. Invariants:
//! * A cached range is empty in every snapshot whose watermark is at least the range's sequence
//!   number: its deletes happened earlier, and a put shrinks the range before the row reaches the
//!   store.
//! * Puts into a tracked range that a snapshot may not contain yet are recorded in its `Puts`, so
//!   those keys are never cached as empty.

use crate::tablet::Change;
use bytes::Bytes;
use flotilla_model::keys::behind;
use flotilla_model::view::gaps::{Gaps, ROW_BYTES_MAX, Ranges, is_worth_it};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// See [`Ranges`]. Every row that is written is compared with them.
const RANGES_MAX: usize = 64;

/// Rows that were put since a write of this number, and may not be in a snapshot: none stands before the first or behind
/// the last of these.
#[derive(Debug, Clone)]
struct Puts {
    since: u64,
    rows: Option<(Bytes, Bytes)>,
}

#[derive(Debug)]
struct Known {
    /// What was found empty, with its number: the latest, and what was known before that, for older snapshots.
    found: [Option<(u64, Gaps)>; 2],
    /// Since the latest find, and since the one before it.
    puts: [Puts; 2],
}

impl Known {
    /// A row is put in the range, which ends at `end`.
    fn put(&mut self, row: &[u8], end: &Bytes) {
        for (_, gaps) in self.found.iter_mut().flatten() {
            gaps.shrink(row);
        }
        // Of a long row only how it begins is kept, which stands before it; behind it stands the end of the range.
        let low = || Bytes::copy_from_slice(&row[..row.len().min(ROW_BYTES_MAX)]);
        let high = || if row.len() > ROW_BYTES_MAX { end.clone() } else { low() };
        let rows = &mut self.puts[0].rows;
        match rows {
            Some((first, _)) if *row < **first => *first = low(),
            Some((_, last)) if *row > **last => *last = high(),
            Some(_) => {}
            None => *rows = Some((low(), high())),
        }
    }

    /// A snapshot with this note shows nothing in a stretch; `next` is the number of the next write.
    fn learn(&mut self, note: u64, empty: Range<Bytes>, next: u64) {
        let is_newer = self.found[0].as_ref().is_some_and(|(number, _)| *number > note);
        if is_newer || note < self.puts[1].since {
            return;
        }
        let nothing = empty.start.clone()..empty.start.clone();
        let many = if note < self.puts[0].since { 2 } else { 1 };
        let put = self.puts[..many].iter().filter_map(|puts| puts.rows.clone());
        let put = put.reduce(|one, other| (one.0.min(other.0), one.1.max(other.1)));
        // What stands before all that was put, and what stands behind it.
        let parts = match put {
            None => vec![empty],
            Some((first, last)) => vec![
                empty.start.clone()..first.min(empty.end.clone()),
                behind(&last).max(empty.start)..empty.end,
            ],
        };
        let mut gaps = match &self.found[0] {
            Some((_, gaps)) => gaps.clone(),
            None => Gaps::new(&nothing),
        };
        parts.iter().filter(|part| is_worth_it(part)).for_each(|part| gaps.learn(part));
        // Also if nothing was learned: later snapshots show what was put until now, and teach more.
        self.found = [Some((next, gaps)), self.found[0].take()];
        let [lately, _] = &self.puts;
        self.puts = [Puts { since: next, rows: None }, lately.clone()];
    }
}

#[derive(Debug, Default)]
struct State {
    /// The number of the next write.
    next: u64,
    under_way: BTreeSet<u64>,
    ranges: Ranges<Known, RANGES_MAX>,
}

impl State {
    fn begin(&mut self) -> u64 {
        let number = self.next;
        self.under_way.insert(number);
        self.next += 1;
        number
    }
}

/// The ranges of applied rows that are known to be empty.
#[derive(Debug, Default)]
pub struct Emptied {
    state: Mutex<State>,
    /// All writes below this number have ended.
    ended: AtomicU64,
    /// Whether any range is known: most of the time none is.
    any: AtomicBool,
}

impl Emptied {
    /// To be called before a snapshot is taken.
    pub fn note(&self) -> u64 {
        self.ended.load(Ordering::SeqCst)
    }

    /// Rows are about to be written; the number of the write, for [`Emptied::end`].
    pub fn begin(&self, changes: &[Change]) -> u64 {
        let mut state = self.state.lock();
        for (row, _) in changes.iter().filter(|(_, value)| value.is_some()) {
            state.ranges.around(row).for_each(|(end, known)| known.put(row, end));
        }
        state.begin()
    }

    /// The same for any number of rows: nothing is known afterwards.
    pub fn begin_ranges(&self) -> u64 {
        let mut state = self.state.lock();
        state.ranges = Default::default();
        self.any.store(false, Ordering::SeqCst);
        state.begin()
    }

    /// The write of this number has ended.
    pub fn end(&self, number: u64) {
        let mut state = self.state.lock();
        state.under_way.remove(&number);
        let ended = state.under_way.first().copied().unwrap_or(state.next);
        self.ended.store(ended, Ordering::SeqCst);
    }

    /// What of a part of `all` is worth a look in a snapshot that was taken after `note`. To be called behind that.
    pub fn narrow(&self, note: u64, all: &Range<Bytes>, part: Range<Bytes>) -> Range<Bytes> {
        if !self.any.load(Ordering::SeqCst) {
            return part;
        }
        let mut state = self.state.lock();
        let known = state.ranges.get(&all.start).map(|known| known.found.iter().flatten());
        match known.and_then(|mut found| found.find(|(number, _)| *number <= note)) {
            Some((_, gaps)) => gaps.narrow(part),
            None => part,
        }
    }

    /// Such a snapshot shows nothing in a stretch of `all`, but traces of much that was deleted.
    pub fn learn(&self, note: u64, all: Range<Bytes>, empty: Range<Bytes>) {
        if !is_worth_it(&all) || !is_worth_it(&empty) {
            return;
        }
        let mut state = self.state.lock();
        let next = state.next;
        if let Some(known) = state.ranges.get(&all.start) {
            return known.learn(note, empty, next);
        }
        let puts = Puts { since: next, rows: None };
        let mut known = Known { found: [None, None], puts: [puts.clone(), puts] };
        known.learn(note, empty, next); // if nothing was written meanwhile
        state.ranges.insert(all, known);
        self.any.store(true, Ordering::SeqCst);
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
        /// Whatever is written while snapshots are taken and read, in whatever order, none lacks a row.
        #[test]
        fn no_snapshot_lacks_a_row(
            steps in proptest::collection::vec((0..9_u8, 0..24_u8, 0..24_u8), 1..200)
        ) {
            // Some are too long to be kept.
            let row = |key: u8| match key % 8 {
                5 => [&row(key)[..], &[0; ROW_BYTES_MAX]].concat().into(),
                _ => row(key),
            };
            let emptied = Emptied::default();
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
    fn who_polls_a_queue_steps_over_few_traces() {
        let emptied = Emptied::default();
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
    fn long_rows_are_not_kept_and_do_not_end_what_is_learned() {
        let emptied = Emptied::default();
        let all = Bytes::from_static(&[7])..Bytes::from_static(&[8]);
        let learn = |note| emptied.learn(note, all.clone(), all.start.clone()..row(15));
        let note = emptied.note();
        emptied.end(emptied.begin(&[]));
        learn(note); // nothing yet: something was written meanwhile
        for key in [100, 3, 200] {
            let long = [&row(key)[..], &[0; 1 << 20]].concat();
            emptied.end(emptied.begin(&[(long.clone(), Some(Bytes::new()))]));
            emptied.end(emptied.begin(&[(long, None)]));
        }
        for (_, known) in emptied.state.lock().ranges.generations[0].values() {
            let (first, last) = known.puts[0].rows.as_ref().unwrap();
            assert!(first.len().max(last.len()) <= ROW_BYTES_MAX);
        }
        (0..2).for_each(|_| learn(emptied.note()));
        assert_eq!(emptied.narrow(emptied.note(), &all, all.clone()).start, row(15));
    }

    #[test]
    fn a_queue_that_is_polled_is_known_however_many_others_are() {
        let emptied = Emptied::default();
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
        for other in 1..1000 {
            learn(other);
            assert!(is_known(0) && is_known(other), "{other}");
        }
        let state = emptied.state.lock();
        assert!(state.ranges.generations.iter().all(|ranges| ranges.len() <= RANGES_MAX));
    }
}
