//! Exponential backoff for retries and polls. It reads no clock, so sans-I/O code can use it too.

use std::time::Duration;

/// A pause that doubles with each use, up to a limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Backoff {
    first: Duration,
    max: Duration,
    next: Duration,
}

impl Backoff {
    /// Starts at `first`, which must be positive and at most `max`.
    pub const fn new(first: Duration, max: Duration) -> Backoff {
        assert!(!first.is_zero(), "a pause of zero would never grow");
        assert!(first.as_nanos() <= max.as_nanos(), "the first pause exceeds the limit");
        Backoff { first, max, next: first }
    }

    /// Returns the pause before the next attempt, and doubles the one after it.
    pub fn next_pause(&mut self) -> Duration {
        let pause = self.next;
        self.next = pause.saturating_mul(2).min(self.max);
        pause
    }

    /// The pause that [`Backoff::next_pause`] will return.
    pub fn peek(&self) -> Duration {
        self.next
    }

    /// Returns to the first pause, usually after a success.
    pub fn reset(&mut self) {
        self.next = self.first;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_the_limit_until_a_reset() {
        let mut backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(50));
        assert_eq!([(); 5].map(|()| backoff.next_pause().as_millis()), [10, 20, 40, 50, 50]);
        backoff.reset();
        assert_eq!(backoff.peek(), Duration::from_millis(10));
    }

    #[test]
    fn the_longest_pause_does_not_overflow() {
        let mut backoff = Backoff::new(Duration::MAX, Duration::MAX);
        assert_eq!([(); 2].map(|()| backoff.next_pause()), [Duration::MAX; 2]);
    }
}
