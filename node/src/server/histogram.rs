//! A lock-free histogram of durations, for INFO latencystats and LATENCY HISTOGRAM.
//!
//! Each power of two is divided into eight buckets, so a percentile is at most 12.5 % too high.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

const STEP_BITS: u32 = 3;
const STEPS: u64 = 1 << STEP_BITS;
/// Longer durations count as this one, about 268 s.
const MICROS_MAX: u64 = (1 << 28) - 1;
const BUCKETS: usize = bucket_of(MICROS_MAX) + 1;

const fn bucket_of(micros: u64) -> usize {
    let shift = (micros | STEPS).ilog2() - STEP_BITS;
    (shift as u64 * STEPS + (micros >> shift)) as usize
}

/// The whole number of microseconds that every duration in a bucket is below.
fn end_of(bucket: usize) -> u64 {
    let bucket = bucket as u64;
    let shift = (bucket / STEPS).saturating_sub(1);
    (bucket - shift * STEPS + 1) << shift
}

pub(super) struct Histogram([AtomicU64; BUCKETS]);

/// The counts of a histogram at an earlier time.
#[derive(Default)]
pub(super) struct Counts(Vec<u64>);

impl Histogram {
    pub(super) fn new() -> Histogram {
        Histogram([const { AtomicU64::new(0) }; BUCKETS])
    }

    pub(super) fn record(&self, micros: u64) {
        self.0[bucket_of(micros.min(MICROS_MAX))].fetch_add(1, Relaxed);
    }

    pub(super) fn reset(&self) {
        self.0.iter().for_each(|count| count.store(0, Relaxed));
    }

    /// Adds what `other` has recorded since it had the counts `seen`, and updates those.
    pub(super) fn add_growth(&self, other: &Histogram, seen: &mut Counts) {
        seen.0.resize(BUCKETS, 0);
        for ((sum, count), before) in self.0.iter().zip(&other.0).zip(&mut seen.0) {
            let count = count.load(Relaxed);
            sum.fetch_add(count.saturating_sub(std::mem::replace(before, count)), Relaxed);
        }
    }

    /// The current counts, or `None` if nothing was recorded.
    pub(super) fn snapshot(&self) -> Option<Distribution> {
        let (mut steps, mut total) = (Vec::new(), 0);
        for (bucket, count) in self.0.iter().map(|count| count.load(Relaxed)).enumerate() {
            if count > 0 {
                total += count;
                steps.push((end_of(bucket), total));
            }
        }
        (total > 0).then_some(Distribution { steps, total })
    }
}

/// Cumulative counts of at least one duration.
pub(super) struct Distribution {
    /// A bound in microseconds, and how many durations are below it.
    steps: Vec<(u64, u64)>,
    pub(super) total: u64,
}

impl Distribution {
    /// The microseconds that `percent` of the durations are below.
    pub(super) fn percentile(&self, percent: f64) -> u64 {
        let rank = ((self.total as f64 * percent / 100.0).ceil() as u64).min(self.total);
        self.steps.iter().find(|(_, below)| *below >= rank).map_or(0, |(end, _)| *end)
    }

    /// The cumulative counts at each power of two where they grow.
    pub(super) fn by_powers_of_two(&self) -> Vec<(u64, u64)> {
        let mut powers: Vec<(u64, u64)> = Vec::new();
        for &(end, below) in &self.steps {
            match powers.last_mut() {
                Some(last) if last.0 >= end => last.1 = below,
                _ => powers.push((end.next_power_of_two(), below)),
            }
        }
        powers
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_ends_at_most_an_eighth_above_its_durations() {
        for micros in (0..5000).chain([65_535, 65_536, 1_000_000, MICROS_MAX]) {
            let end = end_of(bucket_of(micros));
            assert!(micros < end && end <= micros + micros / 8 + 1, "{micros}: {end}");
        }
    }

    #[test]
    fn growth_has_only_the_durations_since_the_last_sample() {
        let (source, mut seen) = (Histogram::new(), Counts::default());
        for micros in [5000, 100] {
            source.record(micros);
            let growth = Histogram::new();
            growth.add_growth(&source, &mut seen);
            let growth = growth.snapshot().unwrap();
            assert_eq!((growth.total, growth.percentile(100.0)), (1, end_of(bucket_of(micros))));
        }
    }

    #[test]
    fn percentiles_and_cumulative_counts_follow_the_samples() {
        let histogram = Histogram::new();
        assert!(histogram.snapshot().is_none());
        (0..98).for_each(|_| histogram.record(100));
        histogram.record(120);
        histogram.record(u64::MAX);
        let seen = histogram.snapshot().unwrap();
        let percentiles = [0.0, 50.0, 99.0, 100.0].map(|percent| seen.percentile(percent));
        assert_eq!(percentiles, [104, 104, 128, MICROS_MAX + 1]);
        assert_eq!(seen.by_powers_of_two(), [(128, 99), (MICROS_MAX + 1, 100)]);
    }
}
