//! Compaction pacing: compactions run as slowly as their backlog allows, which turns bursts into a
//! steady low load.
//!
//! A compaction at full speed takes a third of a CPU for seconds, whatever its nice value, and
//! requests queue meanwhile. One that is always slow stalls bulk loads. The rate of RocksDB's
//! limiter cannot be changed at run time, so the compaction filter (`expiry_filter`) sleeps
//! between rows instead.
//!
//! Compactions do not pause when the disk is short of space, or while an idle node reclaims space.
//! A stopping node abandons its compactions.

use rocksdb::CompactionDecision;
use rocksdb::compaction_filter::CompactionFilter;
use rocksdb::compaction_filter_factory::{CompactionFilterContext, CompactionFilterFactory};
use std::ffi::CStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

/// How long a compaction works between two pauses.
const WORK_INTERVAL: Duration = Duration::from_millis(1);
const NAME: &CStr = c"flotilla-rests";

/// The length of each compaction pause, in work intervals; initially 0.
#[derive(Clone, Default)]
pub(crate) struct Pacing(Arc<AtomicU32>);

impl Pacing {
    /// Sets the pause length, also for running compactions.
    pub(crate) fn set(&self, intervals: u32) {
        self.0.store(intervals, Ordering::Relaxed);
    }
}

impl CompactionFilterFactory for Pacing {
    type Filter = PacingFilter;

    fn create(&mut self, _: CompactionFilterContext) -> PacingFilter {
        PacingFilter { pacing: self.clone(), resumed_at: Instant::now() }
    }

    fn name(&self) -> &CStr {
        NAME
    }
}

/// The pacing filter of one compaction.
pub(crate) struct PacingFilter {
    pacing: Pacing,
    resumed_at: Instant,
}

impl CompactionFilter for PacingFilter {
    fn filter(&mut self, _level: u32, _key: &[u8], _value: &[u8]) -> CompactionDecision {
        let intervals = self.pacing.0.load(Ordering::Relaxed);
        if intervals > 0 && self.resumed_at.elapsed() >= WORK_INTERVAL {
            std::thread::sleep(WORK_INTERVAL * intervals);
            self.resumed_at = Instant::now();
        }
        CompactionDecision::Keep
    }

    fn name(&self) -> &CStr {
        NAME
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tuning::pause_intervals;

    #[test]
    fn compaction_pauses_after_a_work_interval_and_keeps_the_row() {
        let (pacing, began) = (Pacing::default(), Instant::now());
        let mut filter = PacingFilter { pacing: pacing.clone(), resumed_at: began - WORK_INTERVAL };
        pacing.set(20);
        assert!(matches!(filter.filter(0, b"key", b"value"), CompactionDecision::Keep));
        assert!(filter.resumed_at >= began + 20 * WORK_INTERVAL);
    }

    #[test]
    fn pacing_stops_before_writes_are_throttled() {
        let of_level0 = [0, 8, 12, 16, 20, 24, 500].map(|files| pause_intervals(files, 0, false));
        assert_eq!(of_level0, [15, 15, 7, 3, 1, 0, 0]);
        assert_eq!([pause_intervals(0, 65, false), pause_intervals(0, 0, true)], [0, 0]);
    }
}
