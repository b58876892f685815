//! Estimates how long a new write would wait behind what a peer still lacks. Sans-I/O.
//!
//! The lag cannot tell that: right after a burst it is near zero, however long the burst will take.

use std::time::{Duration, Instant};

/// Acknowledged bytes count for the rate with a weight that falls to 1/e in this time.
const MEMORY: Duration = Duration::from_secs(1);
/// The rate that a link is trusted with while it does not lag. An idle one has shown none.
const ASSUMED_BYTES_PER_SECOND: f64 = (1 << 20) as f64;
/// The largest estimate.
const DELAY_MAX: Duration = Duration::from_secs(3600);

/// The writes of one group that one peer has not acknowledged.
#[derive(Debug, Clone, Copy, Default)]
pub struct Queue {
    bytes: usize,
    /// When the oldest was made.
    oldest: Option<Instant>,
    /// When bytes last left the queue, and the rate at that time.
    drained: Option<(Instant, f64)>,
}

fn weight(age: Duration) -> f64 {
    (-age.div_duration_f64(MEMORY)).exp()
}

impl Queue {
    pub(super) fn set(&mut self, bytes: usize, lag: Duration, now: Instant) {
        (self.bytes, self.oldest) = (bytes, now.checked_sub(lag).filter(|_| !lag.is_zero()));
    }

    pub(super) fn drain(&mut self, bytes: usize, now: Instant) {
        self.drained = Some((now, self.rate(now) + bytes as f64 / MEMORY.as_secs_f64()));
    }

    fn rate(&self, now: Instant) -> f64 {
        self.drained.map_or(0.0, |(at, rate)| rate * weight(now - at))
    }

    /// For how long writes have waited without any progress.
    fn stall(&self, now: Instant) -> Duration {
        let progress = self.drained.map(|(at, _)| at);
        self.oldest.map_or(Duration::ZERO, |oldest| now - progress.unwrap_or(oldest).max(oldest))
    }

    /// The time until these queues, which share a path, are empty.
    pub fn delay(all: &[Queue], now: Instant) -> Duration {
        let oldest = all.iter().filter_map(|it| it.oldest).min().unwrap_or(now);
        let assumed = ASSUMED_BYTES_PER_SECOND * weight(now - oldest);
        let rate = all.iter().map(|it| it.rate(now)).sum::<f64>().max(assumed).max(1.0);
        let seconds = all.iter().map(|it| it.bytes as f64).sum::<f64>() / rate;
        let draining = Duration::from_secs_f64(seconds.min(DELAY_MAX.as_secs_f64()));
        all.iter().map(|it| it.stall(now)).fold(draining, Duration::max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;
    const STEP: Duration = Duration::from_millis(100);

    /// The estimate in whole seconds, after a burst has drained at a rate for so many steps.
    fn after(burst: usize, per_second: usize, steps: u32) -> u64 {
        let (start, mut queue) = (Instant::now(), Queue::default());
        let now = start + STEP * steps + Duration::from_millis(1);
        (1..=steps).for_each(|step| queue.drain(per_second / 10, start + STEP * step));
        queue.set(burst - per_second / 10 * steps as usize, now - start, now);
        Queue::delay(&[queue], now).as_secs()
    }

    #[test]
    fn a_burst_counts_at_once_and_then_at_the_rate_that_the_link_shows() {
        assert_eq!(after(25 * MIB, 0, 0), 25);
        assert_eq!(after(25 * MIB, 100 * MIB, 2), 0);
        assert_eq!([after(25 * MIB, 2 * MIB, 50), after(25 * MIB, 2 * MIB, 122)], [7, 0]);
        assert_eq!(after(MIB / 2, 0, 0), 0, "one large value holds up nobody");
    }

    #[test]
    fn a_group_that_is_stuck_counts_although_another_one_moves() {
        let (start, [mut stuck, mut moving]) = (Instant::now(), [Queue::default(); 2]);
        let now = start + STEP * 30;
        stuck.set(100, now - start, now);
        moving.drain(MIB, now);
        assert_eq!(Queue::delay(&[stuck, moving], now), STEP * 30);
        stuck.set(0, Duration::ZERO, now);
        assert_eq!(Queue::delay(&[stuck, moving], now), Duration::ZERO);
    }
}
