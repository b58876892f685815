//! A group's rows as the evaluator and reads see them: the node's store, restricted to one tablet.
//!
//! Scrubs, anti-entropy checks, digests, full syncs, backups and key counts do not fill the block
//! cache. Neither do expiry and garbage collection, except for their index scans while there is no
//! backlog, and for the first step through a collection's elements. The sender of a Raft snapshot
//! also reads past the block cache.

mod cached_scan;
mod optimistic;
mod unsettled;

pub use optimistic::{OptimisticRows, read_consistently};
pub use unsettled::UnsettledRows;

use crate::gap_scan::Source;
use crate::meta::GroupMeta;
use crate::rocks::{Caching, Engine};
use crate::snapshot::OwnedSnapshot;
use crate::tablet::TabletId;
use crate::write_behind::Kinds;
use bytes::Bytes;
use flotilla_model::keys::{self, ELEMENT, EXPIRY, FIELD_DUE, GARBAGE};
use flotilla_model::view::hidden::HiddenRows;
use flotilla_model::view::{RowIter, Rows};
use flotilla_topology::ids::GroupId;
use flotilla_topology::slot::Slot;
use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::sync::Arc;

/// Rows as they are at the moment of each call.
pub struct TabletRows {
    engine: Arc<Engine>,
    tablet: TabletId,
    /// For scans of the indexes of expiries and garbage.
    due_caching: Caching,
    /// For point reads, and scans that resume inside a collection.
    key_caching: Caching,
    /// An element that is found absent is about to be written, so its absence is not cached.
    is_for_writes: bool,
}

impl TabletRows {
    /// The rows of a tablet.
    pub fn new(engine: &Arc<Engine>, tablet: TabletId) -> TabletRows {
        TabletRows {
            engine: engine.clone(),
            tablet,
            due_caching: Caching::Fill,
            key_caching: Caching::Fill,
            is_for_writes: false,
        }
    }

    /// The rows of a tablet, for its leader.
    pub fn for_writes(engine: &Arc<Engine>, tablet: TabletId) -> TabletRows {
        TabletRows { is_for_writes: true, ..TabletRows::new(engine, tablet) }
    }

    /// The same rows for expiry and garbage collection, which read data that they then delete.
    ///
    /// Point reads do not fill the block cache. Neither do index scans during a backlog; without
    /// one, they poll the same few blocks, which are worth caching.
    pub fn for_maintenance(&self, has_backlog: bool) -> TabletRows {
        let due_caching = if has_backlog { Caching::Bypass } else { Caching::Fill };
        TabletRows {
            engine: self.engine.clone(),
            tablet: self.tablet,
            due_caching,
            key_caching: Caching::Bypass,
            is_for_writes: self.is_for_writes,
        }
    }

    /// The rows that RocksDB has.
    fn scan_store(&self, range: &Range<Bytes>, reverse: bool) -> RowIter<'_> {
        let caching = self.caching_of_scan(&range.start);
        let (Range { start, end }, engine) = (self.tablet.range(range), &self.engine);
        engine.scan(engine.db(), (&start, &end), reverse, caching)
    }

    fn caching_of_scan(&self, start: &[u8]) -> Caching {
        match start.first() {
            Some(&(EXPIRY | GARBAGE | FIELD_DUE)) => self.due_caching,
            // Only a scan that resumes at an element. The collector also probes every string for
            // elements, and all those probes end in the same few blocks.
            Some(&ELEMENT)
                if self.key_caching == Caching::Bypass && keys::decode(start).is_ok() =>
            {
                Caching::Bypass
            }
            _ => Caching::Fill,
        }
    }

    /// `rows` of this tablet, which contain the writes below `note`, as the source of a scan.
    fn source<'a>(&'a self, rows: &'a dyn Rows, note: u64) -> Source<'a> {
        Source { rows, tablet: self.tablet, emptied: &self.engine.row_cache().emptied, note }
    }
}

impl Rows for TabletRows {
    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        let keeps_absence = !self.is_for_writes || key.first() != Some(&ELEMENT);
        Ok(self.engine.get_with(&self.tablet.key(key), self.key_caching, keeps_absence)?)
    }

    fn scan<'a>(&'a self, range: Range<Bytes>, reverse: bool) -> RowIter<'a> {
        match self.engine.settle(self.tablet, Kinds::within(&range)) {
            Ok(()) => self.scan_store(&range, reverse),
            Err(error) => Box::new(std::iter::once(Err(error.into()))),
        }
    }

    /// Unlike `scan`, this may show some of the writes that are applied while it runs. A leader has
    /// all of those in its overlay.
    fn scan_part<'a>(
        &'a self,
        all: Range<Bytes>,
        part: Range<Bytes>,
        reverse: bool,
    ) -> RowIter<'a> {
        self.scan_collection(all, part, reverse, None)
    }

    fn scan_collection<'a>(
        &'a self,
        all: Range<Bytes>,
        part: Range<Bytes>,
        reverse: bool,
        hidden: Option<HiddenRows>,
    ) -> RowIter<'a> {
        self.source(self, self.engine.row_cache().emptied.note()).scan(all, part, reverse, hidden)
    }
}

/// A tablet's rows in a RocksDB snapshot, so that reads of several rows are consistent.
pub struct FrozenRows {
    snapshot: OwnedSnapshot,
    live: TabletRows,
    /// The snapshot's watermark; see [`EmptyRanges`](crate::empty_ranges::Emptied).
    note: u64,
    caching: Caching,
}

impl FrozenRows {
    /// Freezes the rows of a group together with its meta row, for background work such as a digest
    /// or an export. Reads do not fill the block cache.
    pub fn of_group(engine: &Arc<Engine>, group: GroupId) -> io::Result<(FrozenRows, GroupMeta)> {
        let note = engine.row_cache().emptied.note();
        engine.settle_group(group)?;
        let snapshot = OwnedSnapshot::take(engine);
        let meta = snapshot.with_dependent(|engine, snapshot| engine.group_at(snapshot, group))?;
        let meta = meta.ok_or_else(|| io::Error::other(format!("group {group} has no state")))?;
        let live = TabletRows::new(engine, meta.tablet);
        Ok((FrozenRows { snapshot, live, note, caching: Caching::Bypass }, meta))
    }

    /// Freezes the rows of a tablet.
    pub fn new(engine: &Arc<Engine>, tablet: TabletId) -> io::Result<FrozenRows> {
        let note = engine.row_cache().emptied.note();
        let live = TabletRows::new(engine, tablet);
        engine.settle(tablet, Kinds::ALL)?;
        Ok(FrozenRows { snapshot: OwnedSnapshot::take(engine), live, note, caching: Caching::Fill })
    }

    /// Like [`FrozenRows::new`], but reads do not fill the block cache.
    pub fn uncached(engine: &Arc<Engine>, tablet: TabletId) -> io::Result<FrozenRows> {
        Ok(FrozenRows { caching: Caching::Bypass, ..FrozenRows::new(engine, tablet)? })
    }

    /// Rows between two full keys.
    fn between(&self, range: &Range<Bytes>, reverse: bool, caching: Caching) -> RowIter<'_> {
        self.snapshot.with_dependent(|engine, snapshot| -> RowIter<'_> {
            let bounds = (&range.start[..], &range.end[..]);
            engine.scan(snapshot, bounds, reverse, caching)
        })
    }
}

impl Rows for FrozenRows {
    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        let key = self.live.tablet.key(key);
        self.snapshot
            .with_dependent(|engine, snapshot| {
                snapshot.get_pinned_cf_opt(engine.data(), key, self.caching.read_options())
            })
            .inspect_err(|error| self.live.engine.note_error(error))
            .map(|value| value.map(|value| Bytes::copy_from_slice(&value)))
            .map_err(io::Error::other)
    }

    fn scan<'a>(&'a self, range: Range<Bytes>, reverse: bool) -> RowIter<'a> {
        self.between(&self.live.tablet.range(&range), reverse, self.caching)
    }

    fn slots_of_names(&self, names: Range<&[u8]>) -> io::Result<Option<BTreeSet<Slot>>> {
        let (engine, tablet) = (&self.live.engine, self.live.tablet);
        let writes = &engine.row_cache().emptied;
        let index = engine.names.open(tablet, writes);
        index.build(writes, self.note, |rows| {
            self.between(&tablet.range(rows), false, Caching::Bypass)
        })?;
        Ok(index.slots(self.note, names))
    }

    fn scan_part<'a>(
        &'a self,
        all: Range<Bytes>,
        part: Range<Bytes>,
        reverse: bool,
    ) -> RowIter<'a> {
        self.scan_collection(all, part, reverse, None)
    }

    fn scan_collection<'a>(
        &'a self,
        all: Range<Bytes>,
        part: Range<Bytes>,
        reverse: bool,
        hidden: Option<HiddenRows>,
    ) -> RowIter<'a> {
        self.live.source(self, self.note).scan(all, part, reverse, hidden)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tuning::EngineConfig;
    use flotilla_model::entry::RowOp;
    use flotilla_topology::ids::ReplicaId;
    use flotilla_topology::stamp::Stamp;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    pub(super) fn row(key: u8) -> Bytes {
        Bytes::copy_from_slice(&[ELEMENT, key])
    }

    pub(super) fn open() -> (tempfile::TempDir, Arc<Engine>, TabletId) {
        let dir = tempfile::tempdir().unwrap();
        let engine = Engine::open(dir.path(), &EngineConfig::for_memory(64 << 20)).unwrap();
        let tablet = engine.new_tablet().unwrap();
        (dir, engine, tablet)
    }

    #[test]
    fn only_readers_cache_the_absence_of_an_element() {
        let (_dir, engine, tablet) = open();
        assert_eq!(TabletRows::for_writes(&engine, tablet).get(&row(1)).unwrap(), None);
        assert_eq!(engine.row_cache().get(&tablet.key(&row(1))), None);
        assert_eq!(TabletRows::new(&engine, tablet).get(&row(1)).unwrap(), None);
        assert_eq!(engine.row_cache().get(&tablet.key(&row(1))), Some(None));
    }

    #[test]
    fn background_reads_leave_the_block_cache_unchanged() {
        const ROWS: u16 = 2000;
        let (_dir, engine, tablet) = open();
        let key = |n: u16| Bytes::from([&[EXPIRY][..], &n.to_be_bytes()].concat());
        let change = |n| (tablet.key(&key(n)), Some(Bytes::from(vec![n as u8; 200])));
        let changes: Vec<_> = (0..ROWS).map(change).collect();
        engine.write_rows(GroupId(1), &GroupMeta::new(tablet, ReplicaId(1)), &changes);
        engine.flush().unwrap();
        let usage = || engine.property("rocksdb.block-cache-usage");
        let scan = |rows: &dyn Rows| {
            assert_eq!(
                rows.scan(keys::of_kind(EXPIRY), false).flatten().count(),
                usize::from(ROWS)
            );
        };
        let (of_group, _) = FrozenRows::of_group(&engine, GroupId(1)).unwrap();
        let (live, before) = (TabletRows::new(&engine, tablet).for_maintenance(true), usage());
        scan(&live);
        scan(&of_group);
        scan(&FrozenRows::uncached(&engine, tablet).unwrap());
        assert!((0..ROWS).all(|n| of_group.get(&key(n)).unwrap().is_some()));
        assert_eq!(engine.scrub(&tablet.key(&[]), usize::MAX), None);
        // RocksDB also charges the cache for a block that an uncached reader, such as a compaction,
        // is using. Any of these reads would add a hundred blocks if it filled the cache.
        assert!(usage() < before + 4 * 4096, "{} bytes after {before}", usage());
        scan(&FrozenRows::new(&engine, tablet).unwrap());
        assert!(usage() > before + 200 * u64::from(ROWS), "a client's scan is cached");
    }

    #[test]
    fn maintenance_reads_cold_keys_without_filling_the_block_cache() {
        const ROWS: u16 = 2000;
        let (_dir, engine, tablet) = open();
        let slot = flotilla_topology::slot::Slot(1);
        let key =
            |n: u16| keys::element(slot, b"hash", flotilla_model::Type::Hash, &n.to_be_bytes());
        // These writes bypass the row cache.
        engine
            .write(|batch| {
                for n in 0..ROWS {
                    batch.put_cf(engine.data(), tablet.key(&key(n)), [n as u8; 200]);
                }
            })
            .unwrap();
        engine.flush().unwrap();
        let usage = || engine.property("rocksdb.block-cache-usage");
        let count = |rows: &dyn Rows| rows.scan(key(0)..key(ROWS), false).flatten().count();
        let (client, before) = (TabletRows::new(&engine, tablet), usage());
        let maintenance = client.for_maintenance(false);
        assert!((0..ROWS).all(|n| maintenance.get(&key(n)).unwrap().is_some()));
        assert_eq!(count(&maintenance), usize::from(ROWS));
        assert!(usage() < before + 8 * 4096, "{} bytes after {before}", usage());
        assert_eq!(count(&client), usize::from(ROWS));
        assert!(usage() > before + 150 * u64::from(ROWS), "a client's scan is cached");
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]

        /// Empty values stand for hidden rows here.
        #[test]
        fn gaps_hide_no_row_from_live_or_frozen_scans(
            steps in proptest::collection::vec((0..16_u8, 0..40_u8, 0..40_u8), 1..400)
        ) {
            let (_dir, engine, tablet) = open();
            let (meta, all) = (GroupMeta::new(tablet, ReplicaId(1)), keys::of_kind(ELEMENT));
            // Some keys are too long to be cached.
            let row = |key: u8| match key % 8 {
                5 => [&row(key - 1)[..], &[0; 600], &[key]].concat().into(),
                _ => row(key),
            };
            let (live, mut wanted) = (TabletRows::new(&engine, tablet), BTreeMap::new());
            let mut frozen = vec![(FrozenRows::new(&engine, tablet).unwrap(), wanted.clone())];
            for (what, one, other) in steps {
                let (key, value) = (row(one), Bytes::from(vec![other; usize::from(other % 3)]));
                match what {
                    0..=2 => {
                        let change = (tablet.key(&key), Some(value.clone()));
                        engine.write_rows(GroupId(1), &meta, &[change]);
                        wanted.insert(key, value);
                    }
                    3..=6 => {
                        engine.write_rows(GroupId(1), &meta, &[(tablet.key(&key), None)]);
                        wanted.remove(&key);
                    }
                    7 => {
                        let (from, to) = (key.clone().min(row(other)), key.clone().max(row(other)));
                        wanted.retain(|key, _| !(&from..&to).contains(&key));
                        wanted.insert(key.clone(), value.clone());
                        let ops = [RowOp::DeleteRange { from, to }, RowOp::Put { key, value, parts: 0 }];
                        engine.write_ops(GroupId(1), &meta, ops.into()).unwrap();
                    }
                    8 => frozen.push((FrozenRows::new(&engine, tablet).unwrap(), wanted.clone())),
                    _ => {
                        let older = &frozen[frozen.len() - 1 - usize::from(one) % frozen.len().min(3)];
                        let (rows, wanted): (&dyn Rows, _) =
                            if what < 13 { (&live, &wanted) } else { (&older.0, &older.1) };
                        let part = if one < other { key..row(other) } else { all.clone() };
                        let hidden = (other % 2 == 0).then(|| HiddenRows {
                            head: Bytes::from_static(&[keys::HEAD]),
                            unstamped: Stamp::ZERO,
                            is_hidden: |value, _, _| value.is_empty(),
                        });
                        let reverse = what % 2 == 0;
                        let mut wanted: Vec<_> = wanted.scan(part.clone(), reverse).flatten().collect();
                        wanted.retain(|(_, value)| hidden.is_none() || !value.is_empty());
                        let found = rows.scan_collection(all.clone(), part, reverse, hidden);
                        prop_assert_eq!(found.map(Result::unwrap).collect::<Vec<_>>(), wanted);
                    }
                }
            }
        }
    }

    #[test]
    fn checking_that_a_new_stream_is_empty_hides_none_of_its_later_rows() {
        use flotilla_model::Type::Stream;
        use flotilla_model::view::{Overlay, View};
        let (_dir, engine, tablet) = open();
        let row = |number: u8| keys::element(Slot(1), b"s", Stream, &[number]);
        let write = |number, value| {
            let change = (tablet.key(&row(number)), value);
            engine.write_rows(GroupId(1), &GroupMeta::new(tablet, ReplicaId(1)), &[change]);
        };
        let (live, all) = (TabletRows::for_writes(&engine, tablet), keys::elements(Slot(1), b"s"));
        let scan = || Vec::from_iter(live.scan_part(all.clone(), all.clone(), false).flatten());
        (0..20).for_each(|number| write(number, None));
        assert_eq!(scan(), []);
        let mut overlay = Overlay::new();
        overlay.cache_ranges(engine.range_cache_budget());
        // Often enough for the view's sample.
        for _ in 0..100 {
            let of_stream = keys::elements_of_type(Slot(1), b"s", Stream);
            View::new(&live, &mut overlay).assume_empty(of_stream);
        }
        write(3, Some(Bytes::new()));
        assert_eq!(scan(), [(row(3), Bytes::new())]);
    }

    #[test]
    fn cached_queue_gaps_hide_no_row_from_older_or_newer_snapshots() {
        let (_dir, engine, tablet) = open();
        let write = |key, put: bool| {
            let change = (tablet.key(&row(key)), put.then(Bytes::new));
            engine.write_rows(GroupId(1), &GroupMeta::new(tablet, ReplicaId(1)), &[change]);
        };
        let all = keys::of_kind(ELEMENT);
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
                let (emptied, all) = (&engine.row_cache().emptied, tablet.range(&all));
                let known = emptied.narrow(now.note, &all, all.clone());
                assert_eq!(known, all, "nothing was deleted, so nothing is worth remembering");
            }
            shows(&older, last.saturating_sub(3)..last);
            older = now;
        }
        let known =
            engine.row_cache().emptied.narrow(older.note, &tablet.range(&all), tablet.range(&all));
        assert!(known.start[..] >= *tablet.key(&row(90)), "{known:?}");
    }
}
