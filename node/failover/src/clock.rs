//! The clocks of leases and of voters.

use rustix::time::{ClockId, clock_gettime};
use std::time::{Duration, Instant};

/// The most time that passes for a voter between two readings of its clock.
const STEP_MAX: Duration = Duration::from_millis(250);

/// Milliseconds since boot, including time spent suspended.
pub fn boot_ms() -> u64 {
    let time = clock_gettime(ClockId::Boottime);
    time.tv_sec.unsigned_abs() * 1000 + time.tv_nsec.unsigned_abs() / 1_000_000
}

/// The time for which a process has been listening. It stands still while the process is paused or
/// waits for its disk, so that its own silence is not taken for that of others.
#[derive(Debug)]
pub struct Listened {
    at: Instant,
    total: Duration,
}

impl Listened {
    /// A clock that reads 0 at `now`.
    pub fn new(now: Instant) -> Listened {
        Listened { at: now, total: Duration::ZERO }
    }

    /// Reads the clock. Call it at least four times a second.
    pub fn ms(&mut self, now: Instant) -> u64 {
        self.total += now.saturating_duration_since(self.at).min(STEP_MAX);
        self.at = now;
        u64::try_from(self.total.as_millis()).unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_in_which_the_process_was_paused_does_not_count() {
        let start = Instant::now();
        let mut listened = Listened::new(start);
        let steps = [100, 200, 300].map(|ms| listened.ms(start + Duration::from_millis(ms)));
        assert_eq!(steps, [100, 200, 300]);
        let woken = start + Duration::from_secs(60);
        assert_eq!(listened.ms(woken), 300 + 250);
        assert_eq!(listened.ms(woken + Duration::from_millis(100)), 650);
        assert_eq!(listened.ms(woken), 650, "never back");
    }
}
