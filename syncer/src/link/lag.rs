//! End-to-end replication lag of a link, measured from the timestamps of the replicated writes.
//!
//! A command's HLC timestamp carries the wall clock of the leader that evaluated it; an
//! acknowledgement carries the receiver's wall clock after it committed the write. Their
//! difference, corrected for the clock offset between the two clusters, is how long a remote reader
//! had to wait: from local evaluation to remote commit, excluding the return trip. The offset is
//! estimated from pings, with the usual error of half the path's asymmetry.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// The number of recent pings whose fastest gives the clock offset.
const PINGS_MAX: usize = 32;
/// How far back percentiles look.
const WINDOW: Duration = Duration::from_secs(60);
/// Samples per group and peer. At the limit, every second sample is dropped.
const SAMPLES_MAX: usize = 2048;

/// Offset between two wall clocks.
#[derive(Debug, Default)]
pub struct ClockOffset {
    pings: VecDeque<(u64, i64)>,
}

impl ClockOffset {
    /// A ping left at `sent_ms` and came back at `back_ms` by our clock; the other side read
    /// `theirs_ms` in between.
    pub fn ping(&mut self, sent_ms: u64, theirs_ms: u64, back_ms: u64) {
        let rtt_ms = back_ms.saturating_sub(sent_ms);
        let middle = i64::try_from(sent_ms + rtt_ms / 2).unwrap_or(i64::MAX);
        let offset = i64::try_from(theirs_ms).unwrap_or(i64::MAX).saturating_sub(middle);
        if self.pings.len() == PINGS_MAX {
            self.pings.pop_front();
        }
        self.pings.push_back((rtt_ms, offset));
    }

    /// How far the peer's clock is ahead of ours. Uses the fastest ping, which has the smallest
    /// error bound.
    pub fn offset_ms(&self) -> i64 {
        self.pings.iter().min_by_key(|(rtt_ms, _)| *rtt_ms).map_or(0, |(_, offset)| *offset)
    }

    /// The fastest round trip lately.
    #[cfg(test)]
    pub fn rtt_ms(&self) -> Option<u64> {
        self.pings.iter().map(|(rtt_ms, _)| *rtt_ms).min()
    }
}

/// The lags of the last minute, of one group and peer.
#[derive(Debug, Default)]
pub struct Lag {
    samples: VecDeque<(Instant, u64)>,
}

impl Lag {
    /// Records an effect that was evaluated at `evaluated_ms` by our clock and committed at
    /// `committed_ms` by the peer's, which is `offset_ms` ahead of ours.
    pub fn delivered(
        &mut self,
        now: Instant,
        evaluated_ms: u64,
        committed_ms: u64,
        offset_ms: i64,
    ) {
        let committed = i64::try_from(committed_ms).unwrap_or(i64::MAX).saturating_sub(offset_ms);
        let evaluated = i64::try_from(evaluated_ms).unwrap_or(i64::MAX);
        // The offset is an estimate, so a very small lag can come out negative.
        let lag_ms = committed.saturating_sub(evaluated).max(0).unsigned_abs();
        if self.samples.len() >= SAMPLES_MAX {
            let mut keep = false;
            self.samples.retain(|_| {
                keep = !keep;
                keep
            });
        }
        self.samples.push_back((now, lag_ms));
    }

    /// The quantile `share` (0 to 1) of the last minute's lags, in seconds.
    pub fn quantile(&mut self, now: Instant, share: f64) -> Option<f64> {
        while self.samples.front().is_some_and(|(at, _)| now.duration_since(*at) > WINDOW) {
            self.samples.pop_front();
        }
        let mut lags: Vec<u64> = self.samples.iter().map(|(_, lag_ms)| *lag_ms).collect();
        lags.sort_unstable();
        let last = lags.len().checked_sub(1)?;
        let at = (last as f64 * share.clamp(0.0, 1.0)).round() as usize;
        Some(lags[at.min(last)] as f64 / 1000.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fastest_ping_determines_the_offset() {
        let mut clock = ClockOffset::default();
        assert_eq!((clock.offset_ms(), clock.rtt_ms()), (0, None));
        clock.ping(1000, 6100, 1200); // slow one way: says 5000
        clock.ping(2000, 7030, 2060); // 5000
        clock.ping(3000, 8500, 3600); // 5200, but slow
        assert_eq!((clock.offset_ms(), clock.rtt_ms()), (5000, Some(60)));
        let mut behind = ClockOffset::default();
        behind.ping(5000, 1030, 5060);
        assert_eq!(behind.offset_ms(), -4000);
    }

    #[test]
    fn lag_samples_are_corrected_for_the_offset_and_expire_after_a_minute() {
        let start = Instant::now();
        let mut lag = Lag::default();
        assert_eq!(lag.quantile(start, 0.5), None);
        for at in 1..=100 {
            lag.delivered(start, 1000, 6000 + at, 5000);
        }
        assert_eq!(lag.quantile(start, 0.5), Some(0.051));
        assert_eq!(lag.quantile(start, 0.99), Some(0.099));
        lag.delivered(start, 9000, 1000, 0);
        assert_eq!(lag.quantile(start, 0.0), Some(0.0), "never below zero");
        assert_eq!(lag.quantile(start + Duration::from_secs(61), 0.5), None);
    }

    #[test]
    fn samples_are_bounded() {
        let (start, mut lag) = (Instant::now(), Lag::default());
        for at in 0..10_000 {
            lag.delivered(start, 0, at, 0);
        }
        assert!(lag.samples.len() <= SAMPLES_MAX);
        assert!(lag.quantile(start, 1.0) > Some(9.9));
    }
}
