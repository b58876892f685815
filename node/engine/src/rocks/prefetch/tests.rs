use super::*;
use crate::rows::TabletRows;
use crate::tuning::EngineConfig;
use flotilla_model::view::Rows;
use std::ops::Range;
use tokio::runtime::{Builder, Runtime};

/// An engine that starts no readers by itself.
struct Store {
    engine: Arc<Engine>,
    tablet: TabletId,
    runtime: Runtime,
    _dir: tempfile::TempDir,
}

impl Store {
    fn new() -> Store {
        let dir = tempfile::tempdir().unwrap();
        let engine = Engine::open(dir.path(), &EngineConfig::for_memory(256 << 20)).unwrap();
        let runtime = Builder::new_current_thread().build().unwrap();
        Store { tablet: engine.new_tablet().unwrap(), engine, runtime, _dir: dir }
    }

    /// Stores the metadata rows of these hashes, but no fields.
    fn create(&self, keys: Range<usize>, value: &[u8]) {
        self.engine
            .write(|batch| {
                for reads in hashes(keys.clone(), 0) {
                    batch.put_cf(self.engine.data(), head_row(self.tablet, &reads), value);
                }
            })
            .unwrap();
    }

    fn prefetch(&self, reads: impl Iterator<Item = KeyReads>) -> Option<Prefetch> {
        self.runtime.block_on(async { self.engine.prefetch(self.tablet, reads) })
    }

    fn queued(&self) -> usize {
        self.engine.prefetcher.queue.lock().rows()
    }

    /// How many reads `act` makes past the row cache.
    fn lookups(&self, act: impl FnOnce()) -> u64 {
        let before = self.engine.rows.hits_and_misses().1;
        act();
        self.engine.rows.hits_and_misses().1 - before
    }

    /// Runs a reader on this thread, and returns its lookups.
    fn read_queued(&self) -> u64 {
        self.engine.prefetcher.queue.lock().readers += 1;
        self.lookups(|| self.engine.read_queued())
    }

    /// Reads the rows as an evaluator does, and returns its lookups.
    fn evaluate(&self, reads: impl Iterator<Item = KeyReads>) -> u64 {
        let rows = TabletRows::new(&self.engine, self.tablet);
        self.lookups(|| {
            for KeyReads { slot, key, elements, even_if_new } in reads {
                if rows.get(&keys::head(slot, &key)).unwrap().is_some() || even_if_new {
                    for (ty, name) in elements {
                        rows.get(&keys::element(slot, &key, ty, &name)).unwrap();
                    }
                }
            }
        })
    }
}

fn hashes(keys: Range<usize>, fields: usize) -> impl Iterator<Item = KeyReads> {
    keys.map(move |key| KeyReads {
        slot: Slot(7),
        key: key.to_string().into(),
        elements: (0..fields).map(|field| (Type::Hash, field.to_string().into())).collect(),
        even_if_new: false,
    })
}

#[test]
fn readers_follow_the_cost_of_reads_and_the_cores() {
    let Store { engine, .. } = &Store::new();
    let after = |reads, took| {
        (0..reads).for_each(|_| engine.prefetcher.note_read(took));
        engine.is_cold()
    };
    let readers = || [1, 16, 64, 999].map(|rows| engine.prefetcher.readers_for(rows));
    assert!(!after(SLOW_READS_MIN - 1, SLOW_READ), "a preempted thread is no cold disk");
    assert!(after(1, SLOW_READ) && after(50, SLOW_READ / 5) && engine.has_costly_reads());
    assert_eq!(readers(), [1, 4, 16, 16]);
    assert!(!after(14, SLOW_READ / 5));
    for (threads, most) in [(1, 0), (2, 1), (3, 1), (8, 4)] {
        engine.set_command_threads(threads);
        assert_eq!(readers(), [0, 0, most.min(1), most]);
        assert_eq!(engine.has_costly_reads(), most > 0);
    }
}

#[test]
fn a_prefetch_replaces_the_evaluators_lookups() {
    // Keys exist or are new, and the second size spans several jobs.
    for (fields, even_if_new, lookups) in [(10, false, 120), (10, true, 220), (40, false, 420)] {
        let reads = || hashes(0..20, fields).map(|reads| KeyReads { even_if_new, ..reads });
        let [plain, ahead] = [Store::new(), Store::new()];
        plain.create(0..10, b"metadata");
        ahead.create(0..10, b"metadata");
        assert_eq!(plain.evaluate(reads()), lookups);
        let _prefetch = ahead.prefetch(reads());
        assert_eq!((ahead.read_queued(), ahead.evaluate(reads())), (lookups, 0));
    }
}

#[test]
fn a_long_queue_starts_readers() {
    let store = Store::new();
    store.engine.set_command_threads(8);
    let _prefetch = store.prefetch(hashes(0..300, 0));
    while store.engine.prefetcher.queue.lock().readers > 0 {
        std::thread::yield_now();
    }
    assert_eq!(store.evaluate(hashes(0..300, 0)), 0);
}

#[test]
fn the_rows_of_evaluated_work_are_withdrawn() {
    let store = Store::new();
    let (first, _second) = (store.prefetch(hashes(0..5, 0)), store.prefetch(hashes(5..8, 0)));
    drop(first);
    assert_eq!((store.queued(), store.read_queued(), store.queued()), (3, 3, 0));
    assert_eq!(store.evaluate(hashes(5..8, 0)), 0);
}

#[test]
fn rows_that_are_too_large_to_cache_are_left_to_the_evaluator() {
    let store = Store::new();
    store.create(0..10, &[0; VALUE_BYTES_MAX + 1]);
    let _prefetch = store.prefetch(hashes(0..10, 0));
    assert_eq!(store.read_queued(), 1);
}

#[test]
fn the_queue_is_bounded_and_keeps_the_newest_work() {
    let (store, most) = (Store::new(), PREFETCH_ROWS_MAX);
    let _oldest = store.prefetch(hashes(0..2 * most, 0));
    assert_eq!(store.queued(), most);
    let _newest = store.prefetch(hashes(0..3, 1));
    assert_eq!(store.queued(), 6);
}

#[test]
fn prefetching_ends_when_all_rows_are_cached() {
    let store = Store::new();
    store.create(0..1, b"metadata");
    store.evaluate(hashes(0..1, 2));
    let _prefetch = store.prefetch(hashes(0..1, 3));
    assert_eq!(store.queued(), 2, "the metadata, and the one field that is not cached");
    (0..64).for_each(|_| store.engine.prefetcher.note_read(SLOW_READ));
    for _ in 0..=NEEDLESS_CALLS_MAX {
        assert!(store.engine.has_costly_reads() && store.prefetch(hashes(0..1, 2)).is_none());
    }
    assert!(!store.engine.has_costly_reads());
}
