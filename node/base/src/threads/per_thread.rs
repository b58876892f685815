//! State that every command updates, kept apart for each thread so that cores share no cache line.

use std::sync::atomic::{AtomicUsize, Ordering};

/// Further threads share these.
const SHARDS: usize = 64;

/// Two cache lines, since processors fetch them in pairs.
#[derive(Debug)]
#[repr(align(128))]
struct Shard<T>(T);

/// A value for each thread. Threads may share one, so it needs atomics or a lock all the same.
#[derive(Debug)]
pub struct PerThread<T>([Shard<T>; SHARDS]);

impl<T: Default> Default for PerThread<T> {
    fn default() -> PerThread<T> {
        PerThread(std::array::from_fn(|_| Shard(T::default())))
    }
}

impl<T> PerThread<T> {
    /// The value of this thread.
    #[inline]
    pub fn local(&self) -> &T {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        thread_local!(static SHARD: usize = THREADS.fetch_add(1, Ordering::Relaxed) % SHARDS);
        &self.0[SHARD.with(|shard| *shard)].0
    }

    /// The values of all threads.
    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.0.iter().map(|shard| &shard.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_threads_than_shards_lose_no_count() {
        let counts = PerThread::<AtomicUsize>::default();
        std::thread::scope(|scope| {
            for _ in 0..3 * SHARDS {
                scope.spawn(|| counts.local().fetch_add(1, Ordering::Relaxed));
            }
        });
        assert!(counts.iter().all(|count| count.load(Ordering::Relaxed) == 3));
    }
}
