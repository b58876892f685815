//! Compaction pacing: compactions run as slowly as their backlog allows, which turns bursts into a
//! steady low load.
//!
//! A compaction at full speed takes a third of a CPU for seconds, whatever its nice value, and
//! requests queue meanwhile. One that is always slow stalls bulk loads. The rate of RocksDB's
//! limiter cannot be changed at run time, so the compaction filter (`expiry_filter`) sleeps
//! between rows instead.

use rocksdb::CompactionDecision;
use rocksdb::compaction_filter::CompactionFilter;
use rocksdb::compaction_filter_factory::{CompactionFilterContext, CompactionFilterFactory};
use std::ffi::CStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

/// How long a compaction works between two pauses.
const STINT: Duration = Duration::from_millis(1);
const NAME: &CStr = c"flotilla-rests";

/// The length of each compaction pause, in work intervals; initially 0.
#[derive(Clone, Default)]
pub(crate) struct Rests(Arc<AtomicU32>);

impl Rests {
    /// Sets the pause length, also for running compactions.
    pub(crate) fn set(&self, stints: u32) {
        self.0.store(stints, Ordering::Relaxed);
    }
}

impl CompactionFilterFactory for Rests {
    type Filter = Resting;

    fn create(&mut self, _: CompactionFilterContext) -> Resting {
        Resting { rests: self.clone(), rested: Instant::now() }
    }

    fn name(&self) -> &CStr {
        NAME
    }
}

/// The pacing filter of one compaction.
pub(crate) struct Resting {
    rests: Rests,
    rested: Instant,
}

impl CompactionFilter for Resting {
    fn filter(&mut self, _level: u32, _key: &[u8], _value: &[u8]) -> CompactionDecision {
        let stints = self.rests.0.load(Ordering::Relaxed);
        if stints > 0 && self.rested.elapsed() >= STINT {
            std::thread::sleep(STINT * stints);
            self.rested = Instant::now();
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
    use crate::tuning::rest_stints;

    #[test]
    fn compaction_pauses_after_a_work_interval_and_keeps_the_row() {
        let (rests, began) = (Rests::default(), Instant::now());
        let mut resting = Resting { rests: rests.clone(), rested: began - STINT };
        rests.set(20);
        assert!(matches!(resting.filter(0, b"key", b"value"), CompactionDecision::Keep));
        assert!(resting.rested >= began + 20 * STINT);
    }

    #[test]
    fn pacing_stops_before_writes_are_throttled() {
        let of_level0 = [0, 8, 12, 16, 20, 24, 500].map(|files| rest_stints(files, 0, false));
        assert_eq!(of_level0, [15, 15, 7, 3, 1, 0, 0]);
        assert_eq!([rest_stints(0, 65, false), rest_stints(0, 0, true)], [0, 0]);
    }
}
