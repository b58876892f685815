//! Logs a line that may repeat many times a second only once a minute, with a count.

use parking_lot::Mutex;
use std::time::{Duration, Instant};

const PERIOD: Duration = Duration::from_secs(60);

/// When one line was last logged, and how often it has been due since.
#[derive(Debug, Default)]
pub struct Repeats(Mutex<(Option<Instant>, u64)>);

impl Repeats {
    /// A line that has never been logged.
    pub const fn new() -> Repeats {
        Repeats(Mutex::new((None, 0)))
    }

    /// Counts an occurrence. If it is to be logged, returns how many the line stands for.
    pub fn count(&self, now: Instant) -> Option<u64> {
        let (logged, times) = &mut *self.0.lock();
        *times += 1;
        logged.is_none_or(|at| now >= at + PERIOD).then(|| {
            *logged = Some(now);
            std::mem::take(times)
        })
    }
}

/// `log_repeated!(warn, ...)` logs as `tracing::warn!` does, but at most once a minute. The field
/// `times` counts the occurrences since the last line.
#[macro_export]
macro_rules! log_repeated {
    ($level:ident, $($line:tt)+) => {{
        static REPEATS: $crate::repeats::Repeats = $crate::repeats::Repeats::new();
        if let Some(times) = REPEATS.count(std::time::Instant::now()) {
            tracing::$level!(times, $($line)+);
        }
    }};
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_counts_the_occurrences_that_were_left_out() {
        let (repeats, start) = (Repeats::new(), Instant::now());
        let counts = [0, 1, 59, 60, 61, 500].map(|s| repeats.count(start + Duration::from_secs(s)));
        assert_eq!(counts, [Some(1), None, None, Some(3), None, Some(2)]);
    }
}
