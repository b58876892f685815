use super::*;
use crate::meta::GroupMeta;
use crate::rows::{FrozenRows, TabletRows};
use crate::tuning::EngineConfig;
use bytes::Bytes;
use flotilla_model::entry::RowOp;
use flotilla_model::keys::{self, ELEMENT, HEAD};
use flotilla_model::view::Rows;
use flotilla_topology::ids::{GroupId, ReplicaId};
use rocksdb::perf::{PerfContext, PerfMetric};
use std::sync::Arc;

const ROOMY: DiskSpace = DiskSpace { free_bytes: u64::MAX, is_full: false };
const GROUP: GroupId = GroupId(1);

/// A store with one group, on a simulated clock.
struct Store {
    engine: Arc<Engine>,
    meta: GroupMeta,
    now: Instant,
    dir: tempfile::TempDir,
}

/// Row `number` of a kind; all are in one slot.
fn row(kind: u8, number: u32) -> Bytes {
    [&[kind, 0, 7][..], &number.to_be_bytes()].concat().into()
}

impl Store {
    fn new() -> Store {
        let dir = tempfile::tempdir().unwrap();
        let engine = Engine::open(dir.path(), &EngineConfig::for_memory(64 << 20)).unwrap();
        let meta = GroupMeta::new(engine.new_tablet().unwrap(), ReplicaId(1));
        Store { engine, meta, now: Instant::now(), dir }
    }

    fn restart(self) -> Store {
        self.engine.flush().unwrap();
        self.engine.finish();
        drop(self.engine);
        let engine = Engine::open(self.dir.path(), &EngineConfig::for_memory(64 << 20)).unwrap();
        Store { engine, ..self }
    }

    /// Puts incompressible values of a size, or deletes the rows.
    fn write(&self, kind: u8, numbers: impl Iterator<Item = u32>, bytes: Option<usize>) {
        let mut noise = vec![0; bytes.unwrap_or(0)];
        rand::fill(&mut noise[..]);
        // Each large value fills a block by itself, so repeating it does not help compression.
        let value = bytes.map(|_| Bytes::from(noise));
        let change = |number| (self.meta.tablet.key(&row(kind, number)), value.clone());
        for changes in numbers.map(change).collect::<Vec<_>>().chunks(4096) {
            self.engine.write_rows(GROUP, &self.meta, changes);
            self.engine.make_room().unwrap();
        }
    }

    /// Moves all rows to the last level, as if they were old.
    fn age(&self) -> u64 {
        self.engine.flush().unwrap();
        self.engine.db.compact_range_cf(self.engine.data(), None::<&[u8]>, None::<&[u8]>);
        self.bytes()
    }

    fn pass(&mut self, seconds: u32, disk: DiskSpace) {
        for _ in 0..seconds {
            self.now += Duration::from_secs(1);
            self.engine.reclaim(disk, self.now).unwrap();
        }
    }

    fn bytes(&self) -> u64 {
        self.engine.files().unwrap().iter().map(|file| file.bytes).sum()
    }

    fn file_names(&self) -> Vec<String> {
        let mut files = self.engine.db.live_files().unwrap();
        files.retain(|file| file.column_family_name == DATA && file.level > 0);
        files.into_iter().map(|file| file.name).collect()
    }

    /// The rows of a kind, and the deleted entries that a plain scan of them skips.
    fn scan(&self, kind: u8) -> (usize, u64) {
        let rows = TabletRows::new(&self.engine, self.meta.tablet);
        let skipped = || PerfContext::default().metric(PerfMetric::InternalDeleteSkippedCount);
        let before = skipped();
        let count = rows.scan(keys::of_kind(kind), false).map(Result::unwrap).count();
        (count, skipped() - before)
    }
}

#[test]
fn deleted_and_shrunken_values_are_freed_on_an_idle_store() {
    for (rows, size) in [(1000, 10_000), (5, 2_000_000)] {
        for after in [None, Some(10)] {
            let mut store = Store::new();
            store.write(HEAD, 0..rows, Some(size));
            let full = store.age();
            store.write(HEAD, 0..rows, after);
            store.pass(15, ROOMY);
            assert!(store.bytes() < full / 10, "{} of {full} bytes", store.bytes());
            assert_eq!(store.scan(HEAD), (after.map_or(0, |_| rows as usize), 0));
            assert_eq!(store.engine.reclaimer.accounts.lock().ledger.total().bytes, 0);
        }
    }
}

#[test]
fn steady_overwrites_stay_in_the_buffer_but_deletes_and_the_last_writes_do_not() {
    let mut store = Store::new();
    let mut buffered_after = |bytes| {
        store.write(HEAD, 0..10, bytes);
        store.pass(1, ROOMY);
        store.engine.write_behind.bytes() > 0
    };
    let seconds = BUFFERED_MAX.as_secs();
    assert!((1..seconds).all(|_| buffered_after(Some(10))));
    assert!(!buffered_after(Some(10)), "they have been there for too long");
    assert!(!buffered_after(None), "deletes");
    assert!(buffered_after(Some(10)));
    store.pass(1, ROOMY);
    assert_eq!(store.engine.write_behind.bytes(), 0, "the writes have paused");
}

#[test]
fn a_few_large_values_among_many_small_ones_are_freed() {
    let mut store = Store::new();
    store.write(HEAD, 0..20_000, Some(10));
    store.write(HEAD, (0..20_000).step_by(2000), Some(1 << 20));
    let full = store.age();
    store.write(HEAD, (0..20_000).step_by(2000), None);
    store.pass(15, ROOMY);
    assert!(store.bytes() < full / 10, "{} of {full} bytes", store.bytes());
    assert_eq!(store.scan(HEAD), (19_990, 0));
}

#[test]
fn a_range_delete_is_freed() {
    let mut store = Store::new();
    store.write(ELEMENT, 0..500, Some(10_000));
    let full = store.age();
    let delete = RowOp::DeleteRange { from: row(ELEMENT, 0), to: row(ELEMENT, 499) };
    store.engine.write_ops(GROUP, &store.meta, vec![delete]).unwrap();
    store.pass(15, ROOMY);
    assert!(store.bytes() < full / 10, "{} of {full} bytes", store.bytes());
    assert_eq!(store.scan(ELEMENT), (1, 0));
}

#[test]
fn scans_skip_no_tombstones_soon_after_a_mass_delete() {
    for kind in [HEAD, ELEMENT] {
        let mut store = Store::new();
        store.write(kind, 0..20_000, Some(0));
        store.age();
        store.write(kind, (0..20_000).filter(|number| number % 2000 > 0), None);
        assert_eq!(store.scan(kind), (10, 19_990));
        store.pass(15, ROOMY);
        assert_eq!(store.scan(kind), (10, 0));
    }
}

#[test]
fn the_estimate_survives_a_restart() {
    let store = Store::new();
    store.write(HEAD, 0..500, Some(10_000));
    let full = store.age();
    store.write(HEAD, 0..500, Some(10));
    let mut store = store.restart();
    assert!(store.bytes() >= full);
    store.pass(15, ROOMY);
    assert!(store.bytes() < full / 10, "{} of {full} bytes", store.bytes());
}

#[test]
fn little_garbage_and_balanced_churn_cause_no_compaction() {
    let mut store = Store::new();
    store.write(HEAD, 0..1000, Some(10_000));
    store.write(ELEMENT, 0..3000, Some(10));
    store.age();
    let files = store.file_names();
    // Only reclaiming can rewrite files now.
    let manual = [("disable_auto_compactions", "true")];
    store.engine.db.set_options_cf(store.engine.data(), &manual).unwrap();
    store.write(HEAD, 0..100, None);
    store.pass(15, ROOMY);
    for second in 0..30 {
        store.write(ELEMENT, second * 3000..(second + 1) * 3000, None);
        store.write(ELEMENT, (second + 1) * 3000..(second + 2) * 3000, Some(10));
        store.pass(1, ROOMY);
    }
    assert_eq!(store.file_names(), files);
}

#[test]
fn a_full_disk_frees_less_garbage_but_only_if_the_compaction_fits() {
    let mut store = Store::new();
    store.write(HEAD, 0..1000, Some(10_000));
    let full = store.age();
    store.write(HEAD, (0..1000).step_by(8), None);
    store.pass(15, ROOMY);
    store.pass(15, DiskSpace { free_bytes: full / 2, is_full: true });
    assert!(store.bytes() >= full);
    store.pass(15, DiskSpace { free_bytes: 4 * full, is_full: true });
    assert!(store.bytes() < full / 10 * 9, "{} of {full} bytes", store.bytes());
}

#[test]
fn overwritten_rows_are_compacted_once_above_a_size_limit() {
    let mut store = Store::new();
    store.write(HEAD, 0..500, Some(10_000));
    let live = store.age();
    store.write(HEAD, 0..500, Some(10_000));
    store.engine.flush().unwrap();
    store.pass(15, ROOMY);
    assert!(store.bytes() > live / 2 * 3);
    store.engine.set_over_size_limit([store.meta.tablet]);
    store.pass(15, ROOMY);
    assert!(store.bytes() < live / 10 * 11, "{} of {live} bytes", store.bytes());
    let files = store.file_names();
    store.engine.set_over_size_limit([store.meta.tablet]);
    store.pass(15, ROOMY);
    assert_eq!(store.file_names(), files);
}

#[test]
fn a_dropped_tablet_is_freed_after_its_last_snapshot_and_across_a_restart() {
    for restart in [false, true] {
        let mut store = Store::new();
        let dropped = store.meta.tablet;
        store.write(HEAD, 0..1000, Some(10_000));
        store.meta.tablet = store.engine.new_tablet().unwrap();
        store.write(HEAD, 0..10, Some(10_000));
        let full = store.age();
        let frozen = FrozenRows::new(&store.engine, dropped).unwrap();
        store.engine.drop_tablet(dropped).unwrap();
        store.pass(15, ROOMY);
        assert_eq!(frozen.scan(keys::of_kind(HEAD), false).map(Result::unwrap).count(), 1000);
        drop(frozen);
        if restart {
            store = store.restart();
        }
        store.pass(1, DiskSpace { free_bytes: 0, is_full: true });
        assert!(store.bytes() < full / 2, "deleting files needs no free space");
        store.pass(15, ROOMY);
        // Eleven rows cover the live ones and their file's index. Garbage below 256 KiB is ignored.
        assert!(store.bytes() < 11 * 10_000 + (256 << 10), "{} of {full} bytes", store.bytes());
        assert_eq!(store.scan(HEAD).0, 10);
        assert!(TabletRows::new(&store.engine, dropped).get(&row(HEAD, 999)).unwrap().is_none());
    }
}

#[test]
fn stopping_abandons_the_compaction_and_the_next_start_resumes_it() {
    let mut store = Store::new();
    store.write(HEAD, 0..100_000, Some(40));
    store.age();
    let engine = store.engine.clone();
    // RocksDB may still count the compaction that has just returned.
    while engine.property("rocksdb.num-running-compactions") > 0 {
        std::thread::sleep(Duration::from_millis(1));
    }
    store.write(HEAD, 0..50_000, Some(0));
    engine.pacing.set(200);
    std::thread::scope(|scope| {
        let steps = scope.spawn(|| store.pass(15, ROOMY));
        while engine.property("rocksdb.num-running-compactions") == 0 {
            assert!(!steps.is_finished(), "a compaction starts");
            std::thread::sleep(Duration::from_millis(1));
        }
        engine.finish();
    });
    drop((engine, store.engine));
    let engine = Engine::open(store.dir.path(), &EngineConfig::for_memory(64 << 20)).unwrap();
    let mut store = Store { engine, ..store };
    let entries =
        |store: &Store| store.engine.files().unwrap().iter().map(|file| file.entries).sum::<u64>();
    assert_eq!(entries(&store), 150_000);
    store.pass(15, ROOMY);
    assert_eq!(entries(&store), 100_000);
}

mod local_expiry;
