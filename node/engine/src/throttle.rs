//! Backpressure (admission control) for writes that arrive faster than flushes and compactions can
//! absorb them.
//!
//! RocksDB's own mechanism is a write stall. It hits entries that are already committed, lasts as
//! long as a compaction, and leaves their clients with an unknown outcome. Writes are therefore
//! rate-limited earlier, where they can still be rejected, and the rate falls as the store
//! approaches a stall. There is no limit while the store keeps up.
//!
//! A throttled follower leaves the entries that it has not applied in its log, and applies them at
//! once if it is elected. `tuning` has the backlogs at which the pressure rises.
//!
//! `flotilla_storage_pressure` rises from 0 to 1 with the files in level 0, the unflushed write
//! buffers and the compaction debt. The node's leaders then propose more slowly. A write that has
//! waited 2 s, or would have to, is shed before it is evaluated. The router retries it.

use parking_lot::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

/// The rate limit when pressure begins, in write buffers per second.
const RATE_FIRST: f64 = 8.0;
/// The rate limit just before a stall. In between the rate falls geometrically, so that a steady
/// flood needs minutes to fill level 0 even if no compaction finishes.
const RATE_LAST: f64 = 1.0 / 16.0;
/// Followers get this multiple of the rate. A node follows more groups than it leads, and its
/// followers should not lag behind leaders that are throttled equally.
const FOLLOWER_RATE_FACTOR: f64 = 3.0;
/// Writes may run this far ahead of the rate without waiting.
const BURST: Duration = Duration::from_millis(20);

/// The source of writes. Each has its own rate, so a follower's backlog delays no client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Writes {
    /// Entries that this node's leaders propose.
    Led,
    /// Entries that this node's followers apply. While throttled, they wait in the log.
    Followed,
}

/// The write throttle, shared by all groups of a node.
#[derive(Debug)]
pub struct Throttle {
    write_buffer_bytes: AtomicUsize,
    /// Indexed by [`Writes`]; `None` without pressure.
    buckets: Mutex<Option<[Bucket; 2]>>,
}

/// A leaky bucket.
#[derive(Debug, Clone, Copy)]
struct Bucket {
    bytes_per_second: f64,
    /// The bytes written in excess of the rate, as of `at`.
    ahead: f64,
    at: Instant,
}

impl Bucket {
    fn leak(&mut self, now: Instant) {
        let seconds = now.saturating_duration_since(self.at).as_secs_f64();
        self.ahead = (self.ahead - seconds * self.bytes_per_second).max(0.0);
        self.at = self.at.max(now);
    }
}

impl Throttle {
    pub fn new(write_buffer_bytes: usize) -> Throttle {
        Throttle { write_buffer_bytes: write_buffer_bytes.into(), buckets: Mutex::default() }
    }

    /// Changes the unit of the rates, from the next [`Throttle::set`] on.
    pub(crate) fn set_write_buffer_bytes(&self, bytes: usize) {
        self.write_buffer_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Sets the rates for this [pressure](crate::rocks::Engine::pressure).
    pub fn set(&self, pressure: f64, now: Instant) {
        let mut buckets = self.buckets.lock();
        if pressure <= 0.0 {
            *buckets = None;
            return;
        }
        let buffers = RATE_FIRST * (RATE_LAST / RATE_FIRST).powf(pressure);
        let bytes = buffers * self.write_buffer_bytes.load(Ordering::Relaxed) as f64;
        let empty = Bucket { bytes_per_second: 0.0, ahead: 0.0, at: now };
        for (bucket, times) in
            buckets.get_or_insert([empty; 2]).iter_mut().zip([1.0, FOLLOWER_RATE_FACTOR])
        {
            bucket.leak(now);
            bucket.bytes_per_second = times * bytes;
        }
    }

    /// Accounts for written bytes. Returns the next write's delay, or `None` without pressure.
    pub fn charge(&self, whose: Writes, bytes: usize, now: Instant) -> Option<Duration> {
        let mut buckets = self.buckets.lock();
        let bucket = &mut buckets.as_mut()?[whose as usize];
        bucket.leak(now);
        bucket.ahead += bytes as f64;
        Some(Duration::from_secs_f64(bucket.ahead / bucket.bytes_per_second).saturating_sub(BURST))
    }

    /// The next write's delay, or `None` without pressure.
    pub fn wait(&self, whose: Writes, now: Instant) -> Option<Duration> {
        self.charge(whose, 0, now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn excess_bytes_delay_writes_at_the_current_rate() {
        let (throttle, start) = (Throttle::new(16_000), Instant::now());
        assert_eq!(throttle.charge(Writes::Led, 1 << 30, start), None);
        throttle.set(1.0, start);
        assert_eq!(throttle.charge(Writes::Led, 5000, start), Some(5 * SECOND - BURST));
        assert_eq!(throttle.charge(Writes::Followed, 3000, start), Some(SECOND - BURST));
        let now = start + SECOND;
        assert_eq!(throttle.wait(Writes::Led, now), Some(4 * SECOND - BURST));
        throttle.set(0.5, now);
        assert!((SECOND / 4..SECOND / 2).contains(&throttle.wait(Writes::Led, now).unwrap()));
        throttle.set(0.0, now);
        assert_eq!(throttle.wait(Writes::Led, now), None);
        throttle.set(1.0, now);
        assert_eq!(throttle.wait(Writes::Led, now), Some(Duration::ZERO), "the bucket is reset");
        let later = now + 100 * SECOND;
        assert_eq!(throttle.charge(Writes::Led, 1000, later), Some(SECOND - BURST), "no credit");
    }
}
