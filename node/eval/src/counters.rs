//! Process-wide counts of key lookups and expired keys, for INFO. Evaluation never reads them.

use flotilla_base::threads::PerThread;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// One count since the process started, or since it was reset.
#[derive(Debug)]
pub struct Counter(OnceLock<PerThread<AtomicU64>>);

impl Counter {
    fn shards(&self) -> &PerThread<AtomicU64> {
        self.0.get_or_init(PerThread::default)
    }

    /// The current count.
    pub fn get(&self) -> u64 {
        self.shards().iter().map(|count| count.load(Relaxed)).sum()
    }

    /// Starts again from zero.
    pub fn reset(&self) {
        self.shards().iter().for_each(|count| count.store(0, Relaxed));
    }

    /// Raises the count.
    pub fn add(&self, count: u64) {
        if count > 0 {
            self.shards().local().fetch_add(count, Relaxed);
        }
    }
}

/// Keys that read commands looked up and found.
pub static KEYSPACE_HITS: Counter = Counter(OnceLock::new());
/// Keys that read commands looked up and did not find.
pub static KEYSPACE_MISSES: Counter = Counter(OnceLock::new());
/// Expired keys that this process removed as a leader.
pub static EXPIRED_KEYS: Counter = Counter(OnceLock::new());
