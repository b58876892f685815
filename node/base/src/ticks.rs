//! Timer coalescing for periodic tasks.
//!
//! Waking a thread costs more than most periodic checks do. Tasks that sleep with [`next_tick`]
//! wake at multiples of their period since one instant of the process, so those whose periods
//! divide each other share one wake-up.

use std::sync::LazyLock;
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep_until};

static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Sleeps until the next multiple of `period`, so for at most `period`.
pub fn next_tick(period: Duration) -> Sleep {
    let (origin, now) = (*ORIGIN, Instant::now());
    sleep_until(now + time_left(now.saturating_duration_since(origin), period))
}

/// The time until the wall clock's next full second, for work that several processes do together.
pub fn until_full_second() -> Duration {
    time_left(Duration::from_millis(crate::clock::wall_ms()), Duration::from_secs(1))
}

fn time_left(elapsed: Duration, period: Duration) -> Duration {
    let passed = elapsed.as_nanos().checked_rem(period.as_nanos()).unwrap_or(0);
    period - Duration::from_nanos(u64::try_from(passed).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn periods_that_divide_each_other_end_together() {
        let ms = Duration::from_millis;
        for period in [200, 250, 500, 1_000] {
            assert_eq!(time_left(ms(6_930), ms(period)), ms(70));
            assert_eq!(time_left(ms(7_000), ms(period)), ms(period), "a tick is not repeated");
        }
        assert_eq!(time_left(ms(5), Duration::ZERO), Duration::ZERO);
    }
}
