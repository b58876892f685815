//! Tracks bursts of failed client requests. This catches write failures whatever their cause,
//! including a store that keeps shedding writes.

use std::time::{Duration, Instant};

/// A burst ends after this long without a failure. A blocked client fails once per retry deadline
/// of 5 s, so a single one keeps a burst going.
const QUIET: Duration = Duration::from_secs(7);
/// A burst that lasts this long is persistent. A leader crash fails requests only for a moment, on
/// all nodes at once, and must not take them all out of a load balancer.
const PERSISTENT: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(super) struct Failures {
    total: u64,
    burst: Option<Burst>,
}

#[derive(Debug)]
struct Burst {
    first: Instant,
    last: Instant,
    count: u64,
}

impl Failures {
    /// Takes the number of failures since the process started.
    pub fn observe(&mut self, total: u64, now: Instant) {
        self.burst.take_if(|burst| now > burst.last + QUIET);
        let new = total - std::mem::replace(&mut self.total, total);
        if new > 0 {
            let burst = self.burst.get_or_insert(Burst { first: now, last: now, count: 0 });
            (burst.last, burst.count) = (now, burst.count + new);
        }
    }

    /// Failures in the current burst; 0 if there is none.
    pub fn recent(&self) -> u64 {
        self.burst.as_ref().map_or(0, |burst| burst.count)
    }

    /// Whether the current burst is persistent.
    pub fn persist(&self) -> bool {
        self.burst.as_ref().is_some_and(|burst| burst.last >= burst.first + PERSISTENT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_failure_is_reported_and_only_repeated_ones_persist() {
        let (start, mut failures) = (Instant::now(), Failures::default());
        let mut at = |seconds, total| {
            failures.observe(total, start + Duration::from_secs(seconds));
            (failures.recent(), failures.persist())
        };
        assert_eq!(at(0, 0), (0, false));
        assert_eq!(at(1, 40), (40, false));
        assert_eq!(at(8, 40), (40, false));
        assert_eq!(at(9, 40), (0, false));
        assert_eq!(at(20, 41), (1, false));
        assert_eq!(at(25, 42), (2, true), "one client that fails at each retry deadline");
        assert_eq!(at(33, 42), (0, false));
    }
}
