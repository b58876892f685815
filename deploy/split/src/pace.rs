//! Decides when the copy is close enough for a pause, or will never be. No I/O.

use std::time::Duration;

/// After a round this short, the rest fits into a pause.
const SHORT_TIME: Duration = Duration::from_millis(150);
/// A round with so little log consists of round trips, so the next one will be no shorter.
const SHORT_BYTES: u64 = 128 << 10;
/// Rounds that have stopped shrinking are worth a pause if they take at most this long.
const PAUSABLE_TIME: Duration = Duration::from_secs(1);
/// While rows remain, a replay this long is no sign that writers are faster than the copy.
const HARMLESS_REPLAY: Duration = Duration::from_secs(30);
/// Rounds that have not shrunk, before a pause is tried anyway.
const STALLS_BEFORE_PAUSE: u32 = 2;
/// Rounds that have not shrunk, before the copy gives up.
const STALLS_MAX: u32 = 6;

/// One turn of every parent.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Round {
    pub(super) copied_rows: bool,
    /// The log that was replayed.
    pub(super) log_bytes: u64,
    /// The longest time that one parent took for that.
    pub(super) replay: Duration,
}

/// What follows a round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Next {
    Round,
    Pause,
    /// Clients write at least as fast as the copy.
    GiveUp,
}

/// Watches whether rounds shrink.
#[derive(Default)]
pub(super) struct Pace {
    least_bytes: Option<u64>,
    stalls: u32,
}

impl Pace {
    pub(super) fn after(&mut self, round: Round, took: Duration) -> Next {
        if round.copied_rows && round.replay <= HARMLESS_REPLAY {
            *self = Pace::default();
        } else if self.least_bytes.is_none_or(|least| round.log_bytes < least - least / 10) {
            *self = Pace { least_bytes: Some(round.log_bytes), stalls: 0 };
        } else {
            self.stalls += 1;
        }
        let limit = if self.stalls < STALLS_BEFORE_PAUSE { SHORT_TIME } else { PAUSABLE_TIME };
        // A round with little log may have waited for an election, while the log has grown.
        let is_small = round.log_bytes <= SHORT_BYTES && (took <= PAUSABLE_TIME || self.stalls > 0);
        if !round.copied_rows && (took <= limit || is_small) {
            Next::Pause
        } else if self.stalls >= STALLS_MAX {
            Next::GiveUp
        } else {
            Next::Round
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first decision besides another round, for rounds of these milliseconds.
    fn end(copied_rows: bool, bytes_per_ms: u64, rounds: &[u64]) -> Option<(usize, Next)> {
        let mut pace = Pace::default();
        let decide = |ms: &u64| {
            let replay = Duration::from_millis(*ms);
            pace.after(Round { copied_rows, log_bytes: ms * bytes_per_ms, replay }, replay)
        };
        rounds.iter().map(decide).enumerate().find(|(_, next)| *next != Next::Round)
    }

    #[test]
    fn a_pause_follows_once_rounds_are_as_short_as_they_get() {
        assert_eq!(end(false, 9000, &[8000, 2000, 500, 120]), Some((3, Next::Pause)));
        assert_eq!(end(false, 9000, &[600; 9]), Some((2, Next::Pause)));
        assert_eq!(end(false, 0, &[600]), Some((0, Next::Pause)));
        assert_eq!(end(false, 0, &[3000; 9]), Some((1, Next::Pause)));
        assert_eq!(end(true, 0, &[1; 20]), None);
    }

    #[test]
    fn writers_that_are_faster_than_the_copy_end_it() {
        assert_eq!(end(false, 9000, &[3000; 20]), Some((6, Next::GiveUp)));
        assert_eq!(end(true, 9000, &[3000; 20]), None);
        assert_eq!(end(true, 9000, &[40_000; 20]), Some((6, Next::GiveUp)));
    }
}
