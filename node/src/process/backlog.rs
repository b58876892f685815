//! Estimates the size and age of a group's log after a given position. These limit how much log a
//! lagging peer may retain before its link needs a full sync.
//!
//! The estimate is deliberately coarse: one sample per second at first, thinned out as the history
//! grows. Nothing is known from before the process started, so budgets count from then.

use flotilla_topology::api::BacklogBudget;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Entries retained before the applied index, so that a briefly absent replica catches up from the
/// log without a snapshot, whichever replica is the leader by then.
pub const KEPT_ENTRIES: u64 = 10_000;
/// Above this many samples, every second one is dropped.
const SAMPLES_MAX: usize = 512;
/// The initial sampling interval. It doubles each time the samples are thinned out.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy)]
struct Sample {
    at: Instant,
    index: u64,
    bytes: u64,
}

/// Samples of a group's log position and size over time.
#[derive(Debug)]
pub struct Backlog {
    samples: VecDeque<Sample>,
    interval: Duration,
}

impl Default for Backlog {
    fn default() -> Backlog {
        Backlog { samples: VecDeque::new(), interval: SAMPLE_INTERVAL }
    }
}

impl Backlog {
    /// Records that the log has reached `index`, with `bytes` appended since the process started.
    pub fn note(&mut self, at: Instant, index: u64, bytes: u64) {
        if self.samples.back().is_some_and(|last| at < last.at + self.interval) {
            return;
        }
        self.samples.push_back(Sample { at, index, bytes });
        if self.samples.len() > SAMPLES_MAX {
            let mut odd = false;
            self.samples.retain(|_| {
                odd = !odd;
                odd
            });
            self.interval *= 2;
        }
    }

    /// The index up to which entries exceed the size or age budget, even if they are still needed;
    /// 0 if none do. `bytes` is as for [`Backlog::note`].
    pub fn beyond(&self, now: Instant, bytes: u64, budget: BacklogBudget) -> u64 {
        let age = Duration::from_secs(budget.age_seconds);
        let covers = |sample: &&Sample| {
            bytes.saturating_sub(sample.bytes) <= budget.bytes
                && now.saturating_duration_since(sample.at) <= age
        };
        let over = self.samples.iter().take_while(|sample| !covers(sample)).last();
        over.map_or(0, |sample| sample.index)
    }

    /// The lowest sampled index that at most `bytes_max` follow, if there is one.
    pub fn within(&self, bytes: u64, bytes_max: u64) -> Option<u64> {
        let over = self.samples.partition_point(|it| bytes.saturating_sub(it.bytes) > bytes_max);
        self.samples.get(over).map(|sample| sample.index)
    }

    /// The index of the first sample. The size of earlier entries is unknown.
    pub fn began_at(&self) -> u64 {
        self.samples.front().map_or(0, |sample| sample.index)
    }

    /// Estimates the bytes appended after `index`, not counting entries before the first sample.
    pub fn bytes_behind(&self, index: u64, bytes: u64) -> u64 {
        let known = self.samples.iter().take_while(|sample| sample.index <= index).last();
        let from = known.or(self.samples.front()).map_or(bytes, |sample| sample.bytes);
        bytes.saturating_sub(from)
    }
}

/// The log retained over all groups because a replica, peer or archive is known to need it.
#[derive(Default)]
pub struct Kept {
    pub bytes: u64,
    /// Some group retains more than [`KEPT_ENTRIES`] entries from before this process started,
    /// which `bytes` does not count. A few such entries always remain, because recording an
    /// acknowledgement itself appends an entry.
    pub former: bool,
}

impl Kept {
    /// Adds a group's entries after the index `from`.
    pub fn add(&mut self, from: u64, applied_bytes: u64, backlog: &Backlog) {
        self.bytes += backlog.bytes_behind(from, applied_bytes);
        self.former |= from + KEPT_ENTRIES < backlog.began_at();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_index_within_a_size_is_rounded_towards_the_end_of_the_log() {
        let (mut backlog, start) = (Backlog::default(), Instant::now());
        for second in 1..=3 {
            backlog.note(start + Duration::from_secs(second), second * 10, second * 100);
        }
        let within = [500, 150, 149, 49].map(|bytes_max| backlog.within(350, bytes_max));
        assert_eq!(within, [Some(10), Some(20), Some(30), None]);
    }

    #[test]
    fn the_budget_limits_the_backlog_by_age_and_size() {
        let (start, mut backlog) = (Instant::now(), Backlog::default());
        let after = |seconds| start + Duration::from_secs(seconds);
        for second in 0..100 {
            backlog.note(after(second), second * 10, second * 1000);
        }
        let budget = |bytes, age_seconds| BacklogBudget { bytes, age_seconds };
        let beyond = |bytes, age| backlog.beyond(after(99), 99_000, budget(bytes, age));
        assert_eq!(beyond(u64::MAX, 1000), 0);
        assert_eq!(beyond(20_000, 1000), 780, "the last 20 seconds are 20,000 bytes");
        assert_eq!(beyond(u64::MAX, 30), 680);
        assert_eq!(backlog.bytes_behind(500, 99_000), 49_000);
    }

    #[test]
    fn samples_are_bounded_and_still_reach_back() {
        let (start, mut backlog) = (Instant::now(), Backlog::default());
        for second in 0..100_000 {
            backlog.note(start + Duration::from_secs(second), second, second);
        }
        assert!(backlog.samples.len() <= SAMPLES_MAX);
        assert_eq!(backlog.began_at(), 0);
        assert!(backlog.samples.back().is_some_and(|sample| sample.index > 99_000));
    }
}
