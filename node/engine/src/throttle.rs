//! Backpressure (admission control) for writes that arrive faster than flushes and compactions can
//! absorb them.
//!
//! RocksDB's own mechanism is a write stall. It hits entries that are already committed, lasts as
//! long as a compaction, and leaves their clients with an unknown outcome. Writes are therefore
//! rate-limited earlier, where they can still be rejected, and the rate falls as the store
//! approaches a stall. There is no limit while the store keeps up.

use parking_lot::Mutex;
use std::time::{Duration, Instant};

/// Write buffers a second when pressure begins...
const RATE_FIRST: f64 = 8.0;
/// ...and just before a stall. In between the rate falls by equal factors, so that a steady flood needs minutes to fill
/// level 0 even if no compaction ends.
const RATE_LAST: f64 = 1.0 / 16.0;
/// A node follows more groups than it leads. Its followers are not to lag while their leaders slow down as it does.
const FOLLOWED_TIMES: f64 = 3.0;
/// What the rate gives in this time need not be waited for.
const BURST: Duration = Duration::from_millis(20);

/// Whose writes. Each has a rate of its own: a follower's backlog keeps no client waiting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Writes {
    /// Entries that this node's leaders propose.
    Led,
    /// Entries that its followers apply. Those wait in the log.
    Followed,
}

/// The write throttle, shared by all groups of a node.
#[derive(Debug)]
pub struct Throttle {
    write_buffer_bytes: usize,
    /// By [`Writes`], while there is pressure.
    buckets: Mutex<Option<[Bucket; 2]>>,
}

/// A leaky bucket.
#[derive(Debug, Clone, Copy)]
struct Bucket {
    bytes_per_second: f64,
    /// Bytes that were written ahead of that, as of `at`.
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
        Throttle { write_buffer_bytes, buckets: Mutex::default() }
    }

    /// Goes by this [pressure](crate::rocks::Engine::pressure) from now on.
    pub fn set(&self, pressure: f64, now: Instant) {
        let mut buckets = self.buckets.lock();
        if pressure <= 0.0 {
            *buckets = None;
            return;
        }
        let buffers = RATE_FIRST * (RATE_LAST / RATE_FIRST).powf(pressure);
        let empty = Bucket { bytes_per_second: 0.0, ahead: 0.0, at: now };
        for (bucket, times) in
            buckets.get_or_insert([empty; 2]).iter_mut().zip([1.0, FOLLOWED_TIMES])
        {
            bucket.leak(now);
            bucket.bytes_per_second = times * buffers * self.write_buffer_bytes as f64;
        }
    }

    /// Counts bytes that are written; how long the next ones are to wait. None without pressure.
    pub fn charge(&self, whose: Writes, bytes: usize, now: Instant) -> Option<Duration> {
        let mut buckets = self.buckets.lock();
        let bucket = &mut buckets.as_mut()?[whose as usize];
        bucket.leak(now);
        bucket.ahead += bytes as f64;
        Some(Duration::from_secs_f64(bucket.ahead / bucket.bytes_per_second).saturating_sub(BURST))
    }

    /// How long the next write is to wait. None without pressure.
    pub fn wait(&self, whose: Writes, now: Instant) -> Option<Duration> {
        self.charge(whose, 0, now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn what_is_written_ahead_is_waited_for_at_the_present_rate() {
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
        assert_eq!(throttle.wait(Writes::Led, now), Some(Duration::ZERO), "it begins anew");
        let later = now + 100 * SECOND;
        assert_eq!(throttle.charge(Writes::Led, 1000, later), Some(SECOND - BURST), "none saved");
    }
}
