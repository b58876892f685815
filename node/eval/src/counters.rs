//! Process-wide counts of key lookups and expired keys, for INFO. Evaluation never reads them.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// One count since the process started, or since it was reset.
#[derive(Debug)]
pub struct Counter(AtomicU64);

impl Counter {
    /// The current count.
    pub fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }

    /// Starts again from zero.
    pub fn reset(&self) {
        self.0.store(0, Relaxed);
    }

    /// Raises the count.
    pub fn add(&self, count: u64) {
        if count > 0 {
            self.0.fetch_add(count, Relaxed);
        }
    }
}

/// Keys that read commands looked up and found.
pub static KEYSPACE_HITS: Counter = Counter(AtomicU64::new(0));
/// Keys that read commands looked up and did not find.
pub static KEYSPACE_MISSES: Counter = Counter(AtomicU64::new(0));
/// Expired keys that this process removed as a leader.
pub static EXPIRED_KEYS: Counter = Counter(AtomicU64::new(0));
