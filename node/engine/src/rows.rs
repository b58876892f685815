//! A group's rows as the evaluator and reads see them: the node's store, restricted to one tablet.

use crate::meta::GroupMeta;
use crate::rocks::{Engine, StoredRow};
use crate::snapshot::OwnedSnapshot;
use crate::tablet::TabletId;
use crate::write_behind::{Kinds, Version};
use bytes::Bytes;
use flotilla_model::keys::behind;
use flotilla_model::view::{RowIter, Rows};
use flotilla_topology::ids::GroupId;
use rocksdb::perf::{PerfContext, PerfMetric};
use std::cell::Cell;
use std::io;
use std::ops::Range;
use std::sync::Arc;

/// A scan that has stepped over so many deleted rows to find its first one, which takes some 50 us, is not to do so
/// again. Time does not tell: who waits for the disk would drive out what is known of busy queues.
const TRACES_MIN: u64 = if cfg!(test) { 1 } else { 256 };

/// How many deleted rows this thread has stepped over in the store so far.
fn traces() -> u64 {
    PerfContext::default().metric(PerfMetric::InternalDeleteSkippedCount)
}

/// Rows as they are at the moment of each call.
pub struct TabletRows {
    engine: Arc<Engine>,
    tablet: TabletId,
}

impl TabletRows {
    /// The rows of a tablet.
    pub fn new(engine: &Arc<Engine>, tablet: TabletId) -> TabletRows {
        TabletRows { engine: engine.clone(), tablet }
    }

    /// A range by full keys.
    fn full(&self, range: &Range<Bytes>) -> Range<Bytes> {
        self.tablet.key(&range.start).into()..self.tablet.key(&range.end).into()
    }
}

fn strip(row: StoredRow) -> io::Result<(Bytes, Bytes)> {
    let (key, value) = row.map_err(io::Error::other)?;
    Ok((Bytes::from(key).slice(TabletId::BYTES..), Bytes::from(value)))
}

impl Rows for TabletRows {
    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        Ok(self.engine.get(&self.tablet.key(key))?)
    }

    fn scan<'a>(&'a self, range: Range<Bytes>, reverse: bool) -> RowIter<'a> {
        if let Err(error) = self.engine.settle(self.tablet, Kinds::within(&range)) {
            return Box::new(std::iter::once(Err(error.into())));
        }
        let Range { start, end } = self.full(&range);
        Box::new(self.engine.iterate(self.engine.db(), (&start, &end), reverse).map(strip))
    }
}

/// Reads rows of a tablet as of one moment during the call. `read` may be called twice.
///
/// It is tried optimistically first, through the row cache and the stage. Only if it scans, or the tablet is written
/// meanwhile, it is given a snapshot, for which the stage must be written into RocksDB.
pub fn read_consistently<T>(
    engine: &Arc<Engine>,
    tablet: TabletId,
    read: impl Fn(&dyn Rows) -> T,
) -> io::Result<T> {
    let (live, version) = (TabletRows::new(engine, tablet), engine.version(tablet));
    let rows = OptimisticRows { live, version, given_up: Cell::new(false) };
    match Some(read(&rows)).filter(|_| !rows.given_up.get()) {
        Some(found) => Ok(found),
        None => Ok(read(&FrozenRows::new(engine, tablet)?)),
    }
}

/// Single rows of one moment. Anything else is an error, so its reader never sees rows that do not belong together.
struct OptimisticRows {
    live: TabletRows,
    version: Version,
    given_up: Cell<bool>,
}

impl OptimisticRows {
    fn give_up<T>(&self) -> io::Result<T> {
        self.given_up.set(true);
        Err(io::ErrorKind::Interrupted.into())
    }
}

impl Rows for OptimisticRows {
    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        let row = self.live.get(key);
        if self.version.is_current() { row } else { self.give_up() }
    }

    fn scan<'a>(&'a self, _range: Range<Bytes>, _reverse: bool) -> RowIter<'a> {
        Box::new(std::iter::once(self.give_up()))
    }
}

/// Rows as they were when it was made: reads of several rows are consistent.
pub struct FrozenRows {
    snapshot: OwnedSnapshot,
    live: TabletRows,
    /// Which writes it shows, see [`Emptied`](crate::empty_ranges::Emptied).
    note: u64,
}

impl FrozenRows {
    /// Freezes the rows of a group together with its meta row.
    pub fn of_group(engine: &Arc<Engine>, group: GroupId) -> io::Result<(FrozenRows, GroupMeta)> {
        let note = engine.row_cache().emptied.note();
        engine.settle_group(group)?;
        let snapshot = OwnedSnapshot::take(engine);
        let meta = snapshot.with_dependent(|engine, snapshot| engine.group_at(snapshot, group))?;
        let meta = meta.ok_or_else(|| io::Error::other(format!("group {group} has no state")))?;
        let live = TabletRows::new(engine, meta.tablet);
        Ok((FrozenRows { snapshot, live, note }, meta))
    }

    /// Freezes the rows of a tablet.
    pub fn new(engine: &Arc<Engine>, tablet: TabletId) -> io::Result<FrozenRows> {
        let note = engine.row_cache().emptied.note();
        let live = TabletRows::new(engine, tablet);
        engine.settle(tablet, Kinds::ALL)?;
        Ok(FrozenRows { snapshot: OwnedSnapshot::take(engine), live, note })
    }

    /// Rows between two full keys.
    fn between(&self, range: &Range<Bytes>, reverse: bool) -> RowIter<'_> {
        self.snapshot.with_dependent(|engine, snapshot| -> RowIter<'_> {
            let bounds = (&range.start[..], &range.end[..]);
            Box::new(engine.iterate(snapshot, bounds, reverse).map(strip))
        })
    }
}

impl Rows for FrozenRows {
    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        let key = self.live.tablet.key(key);
        self.snapshot
            .with_dependent(|engine, snapshot| snapshot.get_pinned_cf(engine.data(), key))
            .inspect_err(|error| self.live.engine.note_error(error))
            .map(|value| value.map(|value| Bytes::copy_from_slice(&value)))
            .map_err(io::Error::other)
    }

    fn scan<'a>(&'a self, range: Range<Bytes>, reverse: bool) -> RowIter<'a> {
        self.between(&self.live.full(&range), reverse)
    }

    fn scan_part<'a>(
        &'a self,
        all: Range<Bytes>,
        part: Range<Bytes>,
        reverse: bool,
    ) -> RowIter<'a> {
        let TabletRows { engine, tablet } = &self.live;
        let emptied = &engine.row_cache().emptied;
        let (all, mut empty) = (self.live.full(&all), self.live.full(&part));
        let left = emptied.narrow(self.note, &all, empty.clone());
        if left.is_empty() {
            return Box::new(std::iter::empty());
        }
        let before = traces();
        let mut rows = self.between(&left, reverse); // which looks for the first one
        if traces() < before + TRACES_MIN {
            return rows;
        }
        let first = rows.next();
        match &first {
            Some(Err(_)) => return Box::new(first.into_iter()),
            Some(Ok((row, _))) if reverse => empty.start = behind(&tablet.key(row)),
            Some(Ok((row, _))) => empty.end = tablet.key(row).into(),
            None => {}
        }
        emptied.learn(self.note, all, empty);
        Box::new(first.into_iter().chain(rows))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tuning::EngineConfig;
    use flotilla_topology::ids::ReplicaId;

    fn row(key: u8) -> Bytes {
        Bytes::copy_from_slice(&[7, key])
    }

    fn open() -> (tempfile::TempDir, Arc<Engine>, TabletId) {
        let dir = tempfile::tempdir().unwrap();
        let engine = Engine::open(dir.path(), &EngineConfig::for_memory(64 << 20)).unwrap();
        let tablet = engine.new_tablet().unwrap();
        (dir, engine, tablet)
    }

    /// Gives the rows 1 and 2 one value, or deletes them as a range.
    fn write_both(engine: &Arc<Engine>, tablet: TabletId, value: Option<Bytes>) {
        if value.is_some() {
            let changes = [1, 2].map(|key| (tablet.key(&row(key)), value.clone()));
            return engine.write_rows(GroupId(1), &GroupMeta::new(tablet, ReplicaId(1)), &changes);
        }
        let mut batch = rocksdb::WriteBatch::default();
        batch.delete_range_cf(engine.data(), tablet.key(&row(1)), tablet.key(&row(3)));
        engine.write_ranges(tablet, batch).unwrap();
    }

    /// Their value. They are never seen to differ, not even by a try that does not count.
    fn read_both(engine: &Arc<Engine>, tablet: TabletId, between: impl Fn()) -> Option<Bytes> {
        let read = |rows: &dyn Rows| {
            let first = rows.get(&row(1))?;
            between();
            assert_eq!(rows.get(&row(2))?, first);
            io::Result::Ok(first)
        };
        read_consistently(engine, tablet, read).unwrap().unwrap()
    }

    #[test]
    fn only_a_read_that_scans_or_meets_a_write_takes_a_snapshot() {
        let (_dir, engine, tablet) = open();
        write_both(&engine, tablet, Some(row(0)));
        assert_eq!(read_both(&engine, tablet, || ()), Some(row(0)));
        assert!(engine.groups().unwrap().is_empty(), "all is still in the stage");
        let count = |rows: &dyn Rows| rows.scan(row(0)..row(9), false).flatten().count();
        assert_eq!(read_consistently(&engine, tablet, count).unwrap(), 2);
        for value in [Some(row(5)), None, Some(row(6))] {
            let write = || write_both(&engine, tablet, value.clone());
            assert_eq!(read_both(&engine, tablet, write), value);
        }
        assert_eq!(read_both(&engine, tablet, || engine.drop_tablet(tablet).unwrap()), None);
    }

    #[test]
    fn rows_that_another_thread_writes_together_are_read_together() {
        let (_dir, engine, tablet) = open();
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| {
                for number in 0..100_000_u32 {
                    write_both(&engine, tablet, (number % 500 > 0).then(|| row(number as u8)));
                }
            });
            while !writer.is_finished() {
                read_both(&engine, tablet, || ());
            }
        });
    }

    #[test]
    fn what_is_remembered_of_a_queue_hides_nothing_from_older_and_later_reads() {
        let (_dir, engine, tablet) = open();
        let write = |key, put: bool| {
            let change = (tablet.key(&row(key)), put.then(Bytes::new));
            engine.write_rows(GroupId(1), &GroupMeta::new(tablet, ReplicaId(1)), &[change]);
        };
        let all = Bytes::from_static(&[7])..Bytes::from_static(&[8]);
        let shows = |rows: &FrozenRows, keys: Range<u8>| {
            for reverse in [false, true] {
                let found = rows.scan_part(all.clone(), all.clone(), reverse);
                let found: Vec<Bytes> = found.map(|found| found.unwrap().0).collect();
                let mut wanted: Vec<Bytes> = keys.clone().map(row).collect();
                if reverse {
                    wanted.reverse();
                }
                assert_eq!(found, wanted);
            }
        };
        let mut older = FrozenRows::new(&engine, tablet).unwrap();
        for last in 0..100 {
            write(last, true);
            if last >= 3 {
                write(last - 3, false);
            }
            let now = FrozenRows::new(&engine, tablet).unwrap();
            shows(&now, last.saturating_sub(2)..last + 1);
            if last < 3 {
                let (emptied, all) = (&engine.row_cache().emptied, now.live.full(&all));
                let known = emptied.narrow(now.note, &all, all.clone());
                assert_eq!(known, all, "nothing was deleted, so nothing is worth remembering");
            }
            shows(&older, last.saturating_sub(3)..last);
            older = now;
        }
        let known = engine.row_cache().emptied.narrow(
            older.note,
            &older.live.full(&all),
            older.live.full(&all),
        );
        assert!(known.start[..] >= *tablet.key(&row(90)), "{known:?}");
    }
}
