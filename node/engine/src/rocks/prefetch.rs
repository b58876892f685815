//! Reads rows into the caches on other threads, before the single thread of an evaluator needs
//! them. It would otherwise wait for the disk once per command.
//!
//! A prefetch is an ordinary read whose result is dropped, so it cannot change any result. It
//! costs CPU time, and so happens only while reads are seen to wait for the disk.

use super::Engine;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::runtime::Handle;

/// A read that takes this long has probably waited for the disk: one from the page cache takes a
/// fifth of it.
const SLOW_READ: Duration = Duration::from_micros(80);
/// Rows are prefetched while this many of the last 64 reads from RocksDB were slow.
const SLOW_READS_MIN: u32 = 8;
/// Rows that wait to be prefetched. Further ones are left to their evaluator.
const QUEUE_MAX: usize = 4096;
/// Longer keys are not prefetched, which limits the queue's memory.
const KEY_BYTES_MAX: usize = 1024;
/// Concurrent prefetches, which is the queue depth that the disk sees.
const READERS_MAX: usize = 16;

#[derive(Default)]
pub(super) struct Prefetcher {
    /// One bit for each of the last reads from RocksDB, set if it was slow.
    slow_reads: AtomicU64,
    queue: Mutex<Queue>,
}

#[derive(Default)]
struct Queue {
    keys: VecDeque<Vec<u8>>,
    readers: usize,
}

impl Prefetcher {
    /// Records the duration of a read from RocksDB. Concurrent calls may lose one of their bits.
    pub(super) fn note_read(&self, took: Duration) {
        let before = self.slow_reads.load(Ordering::Relaxed);
        let after = before << 1 | u64::from(took >= SLOW_READ);
        if after != before {
            self.slow_reads.store(after, Ordering::Relaxed);
        }
    }

    /// The next key for a reader. After `None` that reader must stop.
    fn next(&self) -> Option<Vec<u8>> {
        let mut queue = self.queue.lock();
        let key = queue.keys.pop_front();
        queue.readers -= usize::from(key.is_none());
        key
    }
}

impl Engine {
    /// Whether reads have recently waited for the disk, so that [`Engine::prefetch`] pays.
    pub fn is_cold(&self) -> bool {
        self.prefetcher.slow_reads.load(Ordering::Relaxed).count_ones() >= SLOW_READS_MIN
    }

    /// Starts reading the rows with these full keys into the caches. Never waits.
    pub fn prefetch(self: &Arc<Engine>, keys: impl Iterator<Item = Vec<u8>>) {
        let Ok(runtime) = Handle::try_current() else { return };
        let keys = keys.take(QUEUE_MAX).filter(|key| key.len() <= KEY_BYTES_MAX);
        let mut keys: Vec<_> = keys.filter(|key| !self.rows.has(key)).collect();
        let mut queue = self.prefetcher.queue.lock();
        keys.truncate(QUEUE_MAX - queue.keys.len());
        let (count, readers) = (keys.len(), keys.len().min(READERS_MAX - queue.readers));
        queue.keys.extend(keys);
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
        assert!(!after(14, SLOW_READ / 5));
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
    }
}
