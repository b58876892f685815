//! Keeps a sudden forward jump of the wall clock out of timestamps and expiry. No I/O: the caller
//! supplies both clocks.
//!
//! Following such a jump cannot be undone: HLC timestamps never go back, so keys expire early and
//! other clusters park their links until real time has caught up. The skew limit between voters
//! does not help when all their clocks jump together, as they do with a bad time server.
//!
//! The wall clock is the monotonic clock plus an offset. A much higher offset than any before is
//! ignored until it has lasted for [`JUMP_HOLD_MS`], and time advances by the monotonic clock
//! meanwhile. A jump backwards does no lasting harm and is followed at once, and so is its return.

/// The largest forward jump that is followed at once. It parks a link for as long at most.
pub const JUMP_FOLLOWED_MAX_MS: i64 = 10_000;

/// A larger jump that lasts this long is taken for a correction, and followed.
pub const JUMP_HOLD_MS: i64 = 300_000;

/// The offsets of the wall clock from the monotonic clock that this process has accepted.
#[derive(Debug)]
pub(super) struct JumpFilter {
    /// The offset in use.
    offset_ms: i64,
    /// The highest offset that was ever in use.
    highest_ms: i64,
    /// The monotonic time at which the jump that is being ignored was first seen.
    jumped_at_ms: Option<i64>,
}

impl JumpFilter {
    /// A filter that trusts this first reading.
    pub(super) fn new(wall_ms: i64, monotonic_ms: i64) -> JumpFilter {
        let offset_ms = wall_ms.saturating_sub(monotonic_ms);
        JumpFilter { offset_ms, highest_ms: offset_ms, jumped_at_ms: None }
    }

    /// The time to use when the two clocks show these readings.
    pub(super) fn read(&mut self, wall_ms: i64, monotonic_ms: i64) -> i64 {
        let offset_ms = wall_ms.saturating_sub(monotonic_ms);
        if offset_ms.saturating_sub(self.highest_ms) > JUMP_FOLLOWED_MAX_MS {
            let jumped_at_ms = *self.jumped_at_ms.get_or_insert(monotonic_ms);
            if monotonic_ms - jumped_at_ms < JUMP_HOLD_MS {
                return monotonic_ms.saturating_add(self.offset_ms);
            }
        }
        self.jumped_at_ms = None;
        self.offset_ms = offset_ms;
        self.highest_ms = self.highest_ms.max(offset_ms);
        wall_ms
    }

    /// Whether the last reading was ignored.
    pub(super) fn is_ignoring(&self) -> bool {
        self.jumped_at_ms.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: i64 = 1_800_000_000_000;
    const HOUR: i64 = 3_600_000;

    /// How far ahead of the true time the filter's answer is, `at` ms after the start, when the
    /// wall clock is `ahead` of it.
    fn error(filter: &mut JumpFilter, at: i64, ahead: i64) -> i64 {
        filter.read(START + at + ahead, at) - (START + at)
    }

    #[test]
    fn a_jump_that_returns_leaves_no_trace() {
        let filter = &mut JumpFilter::new(START, 0);
        assert_eq!(error(filter, 1_000, HOUR), 0);
        assert_eq!(error(filter, 4_000, 2 * HOUR), 0);
        assert!(filter.is_ignoring());
        assert_eq!(error(filter, 4_001, 0), 0);
        assert!(!filter.is_ignoring());
        assert_eq!(error(filter, 2 * JUMP_HOLD_MS, HOUR), 0, "a later jump waits by itself");
    }

    #[test]
    fn a_jump_that_lasts_is_a_correction() {
        let filter = &mut JumpFilter::new(START, 0);
        assert_eq!(error(filter, 1_000, HOUR), 0);
        assert_eq!(error(filter, 999 + JUMP_HOLD_MS, HOUR), 0);
        assert_eq!(error(filter, 1_000 + JUMP_HOLD_MS, HOUR), HOUR);
        assert_eq!(error(filter, 1_001 + JUMP_HOLD_MS, HOUR), HOUR);
    }

    #[test]
    fn small_steps_and_jumps_backwards_are_followed_at_once() {
        let filter = &mut JumpFilter::new(START, 0);
        assert_eq!(error(filter, 1, -HOUR), -HOUR);
        assert_eq!(error(filter, 2, 0), 0, "the return from a jump backwards");
        for step in 1..5 {
            let ahead = step * JUMP_FOLLOWED_MAX_MS;
            assert_eq!(error(filter, step * 1_000, ahead), ahead);
        }
    }
}
