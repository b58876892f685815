//! Reads rows into the caches on other threads, before the single thread of an evaluator needs
//! them. It would otherwise wait for the disk once per command.
//!
//! A prefetch is an ordinary read whose result is dropped, so it cannot change any result. It
//! costs CPU time, and so happens only while reads are seen to be expensive. Many threads read
//! while the disk is the cause, and one while it is the search of many cached files.

use super::Engine;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::runtime::Handle;

/// A read that takes this long has probably waited for the disk: one from the page cache takes a
/// fifth of it.
const SLOW_READ: Duration = Duration::from_micros(80);
/// Rows are prefetched while this many of the last 64 reads from RocksDB were slow.
const SLOW_READS_MIN: u32 = 8;
/// A read that takes this long costs several times as much as handing it to another thread.
const COSTLY_READ: Duration = Duration::from_micros(5);
/// Rows are also prefetched while this many of the last 64 reads were costly.
const COSTLY_READS_MIN: u32 = 32;
/// Queued rows for which a thread is woken, when reads are slow and when they are only costly.
const ROWS_PER_SLOW_READER: usize = 4;
const ROWS_PER_COSTLY_READER: usize = 64;
/// Prefetching ends after this many calls in a row found all their rows cached. RocksDB is then no
/// longer read, so nothing else would end it.
const NEEDLESS_CALLS_MAX: u64 = 1024;
/// Rows that wait to be prefetched. Beyond this, the oldest are left to their evaluator.
const QUEUE_MAX: usize = 4096;
/// Rows that have not got a reader in this time are dropped: their evaluator has read them.
const STALE_AFTER: Duration = Duration::from_millis(10);
/// Longer keys are not prefetched, which limits the queue's memory.
const KEY_BYTES_MAX: usize = 1024;
/// Concurrent prefetches, which is the queue depth that the disk sees.
const READERS_MAX: usize = 16;

#[derive(Default)]
pub(super) struct Prefetcher {
    slow_reads: History,
    costly_reads: History,
    needless_calls: AtomicU64,
    queue: Mutex<Queue>,
}

/// One bit for each of the last 64 reads. Concurrent updates may lose one of their bits.
#[derive(Default)]
struct History(AtomicU64);

impl History {
    fn push(&self, bit: bool) {
        let before = self.0.load(Ordering::Relaxed);
        let after = before << 1 | u64::from(bit);
        if after != before {
            self.0.store(after, Ordering::Relaxed);
        }
    }

    fn count(&self) -> u32 {
        self.0.load(Ordering::Relaxed).count_ones()
    }
}

#[derive(Default)]
struct Queue {
    /// Readers take the newest key and the evaluator needs the oldest, so they do not race for the
    /// same rows.
    keys: VecDeque<Vec<u8>>,
    readers: usize,
    /// When the queue was last empty.
    since: Option<Instant>,
}

impl Queue {
    fn push(&mut self, keys: Vec<Vec<u8>>, now: Instant) {
        let is_stale = self.since.is_some_and(|since| now > since + STALE_AFTER);
        if self.keys.is_empty() || (self.readers == 0 && is_stale) {
            self.keys.clear();
            self.since = Some(now);
        }
        let excess = (self.keys.len() + keys.len()).saturating_sub(QUEUE_MAX);
        self.keys.drain(..excess);
        self.keys.extend(keys);
    }
}

impl Prefetcher {
    /// Records the duration of a read from RocksDB.
    pub(super) fn note_read(&self, took: Duration) {
        self.slow_reads.push(took >= SLOW_READ);
        self.costly_reads.push(took >= COSTLY_READ);
    }

    fn note_needless_call(&self) {
        if self.needless_calls.fetch_add(1, Ordering::Relaxed) >= NEEDLESS_CALLS_MAX {
            for count in [&self.slow_reads.0, &self.costly_reads.0, &self.needless_calls] {
                count.store(0, Ordering::Relaxed);
            }
        }
    }

    fn waits_for_disk(&self) -> bool {
        self.slow_reads.count() >= SLOW_READS_MIN
    }

    /// How many threads should read this many queued rows.
    fn readers_for(&self, rows: usize) -> usize {
        match self.waits_for_disk() {
            true => rows.div_ceil(ROWS_PER_SLOW_READER).min(READERS_MAX),
            false => usize::from(rows >= ROWS_PER_COSTLY_READER),
        }
    }

    /// The next key for a reader. After `None` that reader must stop.
    fn next(&self) -> Option<Vec<u8>> {
        let mut queue = self.queue.lock();
        let key = queue.keys.pop_back();
        queue.readers -= usize::from(key.is_none());
        key
    }
}

impl Engine {
    /// Whether reads have recently waited for the disk, so that [`Engine::prefetch`] pays.
    pub fn is_cold(&self) -> bool {
        self.prefetcher.waits_for_disk()
    }

    /// Whether [`Engine::prefetch`] pays for work that waits in a queue before it reads its rows.
    pub fn has_costly_reads(&self) -> bool {
        self.is_cold() || self.prefetcher.costly_reads.count() >= COSTLY_READS_MIN
    }

    /// Starts reading the rows with these full keys into the caches. Never waits.
    pub fn prefetch(self: &Arc<Engine>, keys: impl Iterator<Item = Vec<u8>>) {
        let Ok(runtime) = Handle::try_current() else { return };
        let keys = keys.take(QUEUE_MAX).filter(|key| key.len() <= KEY_BYTES_MAX);
        let keys: Vec<_> = keys.filter(|key| !self.rows.has(key)).collect();
        if keys.is_empty() {
            return self.prefetcher.note_needless_call();
        }
        self.prefetcher.needless_calls.store(0, Ordering::Relaxed);
        let mut queue = self.prefetcher.queue.lock();
        let count = keys.len();
        queue.push(keys, Instant::now());
        let readers = self.prefetcher.readers_for(queue.keys.len()).saturating_sub(queue.readers);
        queue.readers += readers;
        drop(queue);
        metrics::counter!("flotilla_storage_prefetched_rows_total").increment(count as u64);
        for _ in 0..readers {
            let engine = self.clone();
            runtime.spawn_blocking(move || {
                while let Some(key) = engine.prefetcher.next() {
                    // An error is left to the read that needs the row.
                    let _ = engine.get(&key);
                }
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tuning::EngineConfig;
    use rocksdb::WriteBatch;

    #[test]
    fn a_store_is_cold_while_many_reads_are_slow() {
        let dir = tempfile::tempdir().unwrap();
        let engine = Engine::open(dir.path(), &EngineConfig::for_memory(64 << 20)).unwrap();
        let after = |reads, took| {
            (0..reads).for_each(|_| engine.prefetcher.note_read(took));
            engine.is_cold()
        };
        assert!(!after(SLOW_READS_MIN - 1, SLOW_READ), "a preempted thread is no cold disk");
        assert!(after(1, SLOW_READ) && after(50, SLOW_READ / 5));
        assert_eq!([1, 16, 999].map(|rows| engine.prefetcher.readers_for(rows)), [1, 4, 16]);
        assert!(!after(14, SLOW_READ / 5) && engine.has_costly_reads());
        assert_eq!([1, 16, 999].map(|rows| engine.prefetcher.readers_for(rows)), [0, 0, 1]);
    }

    #[test]
    fn a_light_load_never_queues_enough_rows_for_a_reader() {
        let (mut queue, began) = (Queue::default(), Instant::now());
        for ms in 0..1000 {
            queue.push(vec![vec![1], vec![2]], began + Duration::from_millis(ms));
            assert!(queue.keys.len() < ROWS_PER_COSTLY_READER);
        }
    }

    #[test]
    fn prefetched_rows_are_cached_and_the_queue_is_bounded() {
        let dir = tempfile::tempdir().unwrap();
        let engine = Engine::open(dir.path(), &EngineConfig::for_memory(256 << 20)).unwrap();
        let tablet = engine.new_tablet().unwrap();
        let keys = || (0..2 * QUEUE_MAX).map(|number| tablet.key(&number.to_be_bytes()));
        let mut batch = WriteBatch::default();
        keys().for_each(|key| batch.put_cf(engine.data(), &key, &key));
        engine.write(batch).unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(async { engine.prefetch(keys()) });
        while engine.prefetcher.queue.lock().readers > 0 {
            std::thread::yield_now();
        }
        let cached = keys().filter(|key| engine.rows.get(key) == Some(Some(key.clone().into())));
        assert_eq!(cached.count(), QUEUE_MAX);
        (0..64).for_each(|_| engine.prefetcher.note_read(SLOW_READ));
        runtime.block_on(async {
            (0..=NEEDLESS_CALLS_MAX).for_each(|_| engine.prefetch(keys().take(1)));
        });
        assert!(!engine.has_costly_reads(), "prefetching ends when it finds nothing to do");
    }
}
