//! Stripe sizing: how many slots are compared per request. Enough to be worth a round trip, but no
//! more than can be read in one go.
//!
//! A pass starts with one slot, because nothing is known about the size of the group.

use std::time::Duration;

/// The most slots of a stripe.
pub const SLOTS_MAX: u16 = 2048;
/// A stripe should hold at most this many rows, and take at most this long, which is a quarter of
/// a leader's deadline. The time is what limits stripes of large values.
const ROWS: u64 = 32 << 10;
const TIME: Duration = Duration::from_secs(5);
/// A failed request divides the width by this, since it may have timed out.
const FAILURE_DIVISOR: u16 = 8;

/// The width of the next stripe, in slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Width(u16);

impl Default for Width {
    fn default() -> Width {
        Width(1)
    }
}

impl Width {
    pub fn slots(self) -> u16 {
        self.0
    }

    /// The width after a sample of `slots` slots that held `rows` rows. A sample that was narrower
    /// than the width says too little to widen it.
    pub fn after(self, slots: u16, rows: u64, took: Duration) -> Width {
        let factor = if rows > ROWS || took > TIME {
            return Width((self.0 / 2).max(1));
        } else if slots < self.0 {
            1
        } else if rows < ROWS / 16 && took < TIME / 8 {
            8
        } else if rows < ROWS / 4 && took < TIME / 2 {
            2
        } else {
            1
        };
        Width((self.0 * factor).min(SLOTS_MAX))
    }

    /// The width after a request that got no sample.
    pub fn after_failure(self) -> Width {
        Width((self.0 / FAILURE_DIVISOR).max(1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stripe_follows_rows_and_time_within_its_limits() {
        let settled = |from, rows, took| {
            (0..20).fold(Width(from), |width, _| width.after(width.0, rows, took)).0
        };
        assert_eq!(settled(1, 0, Duration::ZERO), SLOTS_MAX);
        assert_eq!(settled(64, ROWS, Duration::ZERO), 64);
        assert_eq!(settled(64, 0, TIME), 64);
        assert_eq!(settled(SLOTS_MAX, u64::MAX, Duration::ZERO), 1);
        assert_eq!(settled(SLOTS_MAX, 0, TIME * 2), 1);
        assert_eq!(Width(64).after(1, 0, Duration::ZERO), Width(64));
        assert_eq!([64, 1].map(|slots| Width(slots).after_failure().0), [8, 1]);
    }
}
