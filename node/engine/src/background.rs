//! The threads that flush, compact and drain the write-behind buffers.
//!
//! RocksDB's thread pools belong to the process, so their size is set here and not per store.

use flotilla_base::threads::set_nice;
use parking_lot::Mutex;
use rocksdb::Env;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The nice value of compaction threads. On a contended CPU they get a tenth of a serving thread's
/// share, so clients hardly notice them. They must not starve, or writes eventually stall.
pub(crate) const COMPACTION_NICE: i32 = 10;
/// With two threads, a long compaction of a deep level does not hold up that of level 0.
const DEFAULT_COMPACTIONS_MIN: usize = 2;
const DEFAULT_COMPACTIONS_MAX: usize = 16;

static COMPACTIONS: AtomicUsize = AtomicUsize::new(DEFAULT_COMPACTIONS_MIN);
/// Held while the size of the compaction pool changes, and while a store opens, which would
/// enlarge the pool with threads of normal priority.
static POOL: Mutex<()> = Mutex::new(());

/// The default number of compaction threads for this many cores.
pub fn default_compactions(cores: usize) -> usize {
    (cores / 2).clamp(DEFAULT_COMPACTIONS_MIN, DEFAULT_COMPACTIONS_MAX)
}

/// Sets the number of compaction threads for the stores that this process opens from now on.
pub fn set_compactions(threads: usize) {
    COMPACTIONS.store(threads.max(1), Ordering::Relaxed);
}

/// A store's numbers of background threads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Threads {
    pub(crate) compactions: usize,
}

impl Threads {
    pub(crate) fn of_process() -> Threads {
        Threads { compactions: COMPACTIONS.load(Ordering::Relaxed) }
    }

    /// Flushes write each byte once, and compactions about four times.
    pub(crate) fn flushes(self) -> usize {
        self.compactions.div_ceil(4)
    }

    /// Threads that write the write-behind buffers to RocksDB, and that share one compaction of
    /// level 0.
    pub(crate) fn writers(self) -> usize {
        self.compactions.div_ceil(2)
    }
}

/// Resizes the pool of compaction threads, and runs `then` before anything else can do that.
///
/// Threads inherit their creator's nice value, so a thread of low priority starts them. If that
/// fails, compactions run at normal priority.
pub(crate) fn with_compaction_pool<T>(threads: usize, then: impl FnOnce() -> T) -> T {
    let _pool = POOL.lock();
    let resize = move || {
        let is_nice = set_nice(COMPACTION_NICE);
        let mut env = Env::new().ok()?;
        let threads = i32::try_from(threads).ok()?;
        // RocksDB starts threads only when the pool grows, and a new pool counts as one thread.
        env.set_low_priority_background_threads(threads + 1);
        env.set_low_priority_background_threads(threads);
        is_nice.then_some(())
    };
    if std::thread::spawn(resize).join().ok().flatten().is_none() {
        tracing::debug!("compactions run at normal priority: cannot start low-priority threads");
    }
    then()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_follow_the_cores() {
        let threads = |cores| {
            let threads = Threads { compactions: default_compactions(cores) };
            (threads.compactions, threads.flushes(), threads.writers())
        };
        assert_eq!(
            [1, 2, 8, 32, 256].map(threads),
            [(2, 1, 1), (2, 1, 1), (4, 1, 2), (16, 4, 8), (16, 4, 8)]
        );
    }
}
