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
//!
//! A jump to the time that a peer has been using is a correction, and is followed at once. To agree
//! is not enough, because a peer that starts during a wrong jump takes the wrong time. So each
//! process knows the *age* of its time: for how long it, or a peer that agrees with it, has used
//! that time without a large step. The peer's time must be older than the jump, and about as old as
//! the time that it replaces, or else have lasted for [`JUMP_HOLD_MS`].

/// The largest forward jump that is followed at once. It parks a link for as long at most.
pub const JUMP_FOLLOWED_MAX_MS: i64 = 10_000;

/// A larger jump that lasts this long is taken for a correction, and followed.
pub const JUMP_HOLD_MS: i64 = 300_000;

/// Two times that differ by no more than this agree. It allows for the transit of a reading.
const AGREEMENT_MS: u64 = 2_000;

/// An idle process may notice a jump this late.
const NOTICE_MS: i64 = 1_000;

/// Of two regions that start together, either may be this much earlier.
const START_SPREAD_MS: i64 = 5_000;

/// The offsets of the wall clock from the monotonic clock that this process has accepted.
#[derive(Debug)]
pub(super) struct JumpFilter {
    /// The offset in use.
    offset_ms: i64,
    /// The highest offset that was ever in use.
    highest_ms: i64,
    /// The monotonic time at which the jump that is being ignored was first seen.
    jumped_at_ms: Option<i64>,
    /// The monotonic time from which the age of the time in use counts.
    began_ms: i64,
}

impl JumpFilter {
    /// A filter that trusts this first reading.
    pub(super) fn new(wall_ms: i64, monotonic_ms: i64) -> JumpFilter {
        let offset_ms = wall_ms.saturating_sub(monotonic_ms);
        JumpFilter { offset_ms, highest_ms: offset_ms, jumped_at_ms: None, began_ms: monotonic_ms }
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
        self.follow(offset_ms, monotonic_ms);
        wall_ms
    }

    fn follow(&mut self, offset_ms: i64, monotonic_ms: i64) {
        if offset_ms.abs_diff(self.offset_ms) > JUMP_FOLLOWED_MAX_MS.unsigned_abs() {
            self.began_ms = monotonic_ms;
        }
        self.jumped_at_ms = None;
        self.offset_ms = offset_ms;
        self.highest_ms = self.highest_ms.max(offset_ms);
    }

    /// Takes a peer's time and its age, right after [`JumpFilter::read`] with the same readings.
    pub(super) fn hear(&mut self, (peer_ms, age_ms): (i64, i64), wall_ms: i64, monotonic_ms: i64) {
        let agrees = |time_ms: i64| peer_ms.abs_diff(time_ms) <= AGREEMENT_MS;
        if let Some(jumped_at_ms) = self.jumped_at_ms.filter(|_| agrees(wall_ms)) {
            let own_ms = self.age_ms(monotonic_ms).saturating_sub(START_SPREAD_MS);
            let needed_ms = own_ms.max(monotonic_ms - jumped_at_ms + NOTICE_MS);
            if age_ms >= needed_ms.min(JUMP_HOLD_MS) {
                self.follow(wall_ms.saturating_sub(monotonic_ms), monotonic_ms);
            }
        }
        if agrees(monotonic_ms.saturating_add(self.offset_ms)) {
            self.began_ms = self.began_ms.min(monotonic_ms.saturating_sub(age_ms));
        }
    }

    /// The age of the time in use.
    pub(super) fn age_ms(&self, monotonic_ms: i64) -> i64 {
        monotonic_ms.saturating_sub(self.began_ms)
    }

    /// For how long the jump will still be ignored, if the last reading was.
    pub(super) fn ignores_for_ms(&self, monotonic_ms: i64) -> Option<i64> {
        self.jumped_at_ms.map(|at_ms| at_ms + JUMP_HOLD_MS - monotonic_ms)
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
        assert_eq!(filter.ignores_for_ms(4_000), Some(JUMP_HOLD_MS - 3_000));
        assert_eq!(error(filter, 4_001, 0), 0);
        assert_eq!(filter.ignores_for_ms(4_001), None);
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

    /// As `error`, after hearing a peer whose time is `peer.0` ahead and has the age `peer.1`.
    fn error_with(filter: &mut JumpFilter, at: i64, ahead: i64, peer: (i64, i64)) -> i64 {
        error(filter, at, ahead);
        filter.hear((START + at + peer.0, peer.1), START + at + ahead, at);
        error(filter, at, ahead)
    }

    #[test]
    fn a_correction_after_a_boot_is_followed_once_a_peer_has_had_that_time_before() {
        let filter = &mut JumpFilter::new(START - 30_000, 0);
        assert_eq!(error_with(filter, 1_000, -30_000, (0, HOUR)), -30_000);
        assert_eq!(error_with(filter, 2_000, 0, (-30_000, 2_000)), -30_000, "it has jumped too");
        assert_eq!(error_with(filter, 5_000, 0, (0, 3_000)), -30_000, "it has started since");
        assert_eq!(error_with(filter, 5_000, 0, (-900, 5_000)), 0);
        assert_eq!(filter.age_ms(6_000), 6_000, "so it can confirm that time in turn");
    }

    #[test]
    fn a_time_that_has_lasted_gives_way_only_to_another_that_has() {
        let filter = &mut JumpFilter::new(START, 0);
        assert_eq!(error_with(filter, 1_000, 0, (100, HOUR)), 0, "it takes over the age");
        assert_eq!(error_with(filter, 2_000, HOUR, (HOUR, JUMP_HOLD_MS - 1)), 0);
        assert_eq!(error_with(filter, 3_000, HOUR, (HOUR + 5_000, HOUR)), 0, "another time");
        assert_eq!(error_with(filter, 4_000, HOUR, (HOUR, JUMP_HOLD_MS)), HOUR);
    }

    #[test]
    fn a_peer_that_has_restarted_after_the_same_wrong_jump_a_little_earlier_confirms_nothing() {
        let filter = &mut JumpFilter::new(START, 0);
        assert_eq!(error_with(filter, 20_000, HOUR, (HOUR, 4_000)), 0);
        assert_eq!(error_with(filter, 200_000, HOUR, (HOUR, 184_000)), 0);
    }

    #[test]
    fn a_time_is_new_after_a_large_step() {
        let filter = &mut JumpFilter::new(START, 0);
        error(filter, HOUR, -3_000);
        assert_eq!(filter.age_ms(HOUR), HOUR);
        error(filter, 2 * HOUR, -HOUR);
        assert_eq!(filter.age_ms(2 * HOUR), 0);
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
