//! Decides how much of a leader's time goes to expiry and garbage collection. Pure: times and
//! counts are arguments.
//!
//! A step has a fixed size, so that it never delays clients for long. Only the number of steps
//! varies. While there is a backlog, steps follow a timer, and the rows that the group writes add
//! further steps, which run before queued work. Both rates double for each [`DOUBLING_INTERVAL`]
//! that the backlog lasts. At the highest rate a step removes as many keys as there were rows
//! written for it, so writers cannot outrun it.
//!
//! The groups of a node take [`Turns`] for the steps of their timers, so that many groups with a
//! backlog delay clients no more than one does. The steps that writes add need no turn.
//!
//! The pause stays at its maximum while the group's commits or the node's storage are behind. The
//! work is listed in replicated indexes, so a new leader continues it.

use super::maintenance::EXPIRE_BATCH;
use flotilla_base::threads::Turns;
use std::time::{Duration, Instant};

/// The pause between steps when a backlog begins.
pub(crate) const PAUSE_MAX: Duration = Duration::from_millis(20);
const DOUBLING_INTERVAL: Duration = Duration::from_millis(500);
const DOUBLINGS_MAX: u32 = 4;
/// The keys that a step removes while few rows are written. A client waits for about two steps.
pub(super) const EXPIRE_BATCH_MIN: usize = EXPIRE_BATCH / 2;
/// The written rows that add a step when a backlog begins.
const ROWS_PER_STEP_MAX: usize = EXPIRE_BATCH << DOUBLINGS_MAX;
/// The most steps that queued work waits for. Written rows beyond that are forgotten.
const STEPS_OWED_MAX: usize = 64;
/// Without a known backlog, a step runs before queued work if the last one is this old. Otherwise
/// a group that always has work would never notice a backlog.
const OVERDUE_AFTER: Duration = Duration::from_millis(500);

/// The pace of one leader's maintenance.
#[derive(Debug, Default)]
pub(crate) struct Pacing {
    last_step: Option<Instant>,
    last_took: Duration,
    backlog_since: Option<Instant>,
    doublings: u32,
    /// Rows that were written before the last step, and that no step has made up for.
    debt_rows: usize,
    /// When the timer may take the next step of a backlog.
    turn: Option<Instant>,
}

impl Pacing {
    /// Records a step that began at `now`, after `written` rows since the previous one.
    pub(crate) fn stepped(&mut self, now: Instant, took: Duration, written: usize, more: bool) {
        (self.last_step, self.last_took) = (Some(now), took);
        self.turn.take_if(|turn| *turn <= now || !more);
        if !more {
            (self.backlog_since, self.doublings, self.debt_rows) = (None, 0, 0);
            return;
        }
        let debt_rows = match self.backlog_since {
            Some(_) => (self.debt_rows + written).saturating_sub(self.rows_per_step()),
            None => 0,
        };
        let age = now.saturating_duration_since(*self.backlog_since.get_or_insert(now));
        let doublings = age.as_millis() / DOUBLING_INTERVAL.as_millis();
        self.doublings = doublings.min(DOUBLINGS_MAX.into()) as u32;
        self.debt_rows = debt_rows.min((STEPS_OWED_MAX - 1) * self.rows_per_step());
    }

    fn rows_per_step(&self) -> usize {
        ROWS_PER_STEP_MAX >> self.doublings
    }

    /// How many expired keys a step may remove, after `written` rows since the last one.
    pub(crate) fn keys_to_expire(&self, written: usize) -> usize {
        (self.debt_rows + written).clamp(EXPIRE_BATCH_MIN, EXPIRE_BATCH)
    }

    /// Whether a step must run before further work, after `written` rows since the last one.
    pub(crate) fn is_owed(&self, now: Instant, written: usize) -> bool {
        self.debt_rows + written >= self.rows_per_step()
            && (self.backlog_since.is_some()
                || self.last_step.is_none_or(|at| now >= at + OVERDUE_AFTER))
    }

    /// The timer's pause during a backlog. Up to [`PAUSE_MAX`], it is at least as long as the last
    /// step, which leaves half of the thread to others.
    fn pause(&self) -> Duration {
        (PAUSE_MAX / (1 << self.doublings)).max(self.last_took).min(PAUSE_MAX)
    }

    /// The time until the timer's next step of a backlog. Books a turn for it, if it has none.
    pub(crate) fn next_turn(&mut self, turns: &Turns, now: Instant) -> Duration {
        let (earliest, length) = (now + self.pause(), 2 * self.last_took.min(PAUSE_MAX));
        let turn = self.turn.get_or_insert_with(|| turns.book(earliest, length));
        // A turn has passed if the group could take no step then.
        turn.checked_duration_since(now).unwrap_or(PAUSE_MAX)
    }

    /// Whether the backlog must be left alone now, after `written` rows since the last step.
    pub(crate) fn waits_for_turn(&self, now: Instant, written: usize) -> bool {
        self.turn.is_some_and(|turn| now < turn) && !self.is_owed(now, written)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Solo;
    use flotilla_model::keys;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn the_pause_shrinks_while_a_backlog_lasts() {
        let (mut pacing, start) = (Pacing::default(), Instant::now());
        let mut pause_us = |at_ms, took, more| {
            pacing.stepped(start + MS * at_ms, took, 0, more);
            pacing.pause().as_micros()
        };
        let pauses = [0, 499, 500, 1000, 2000, 60_000].map(|at_ms| pause_us(at_ms, MS, true));
        assert_eq!(pauses, [20_000, 20_000, 10_000, 5000, 1250, 1250]);
        assert_eq!(pause_us(60_001, MS * 7, true), 7000);
        assert_eq!(pause_us(60_002, MS * 90, true), 20_000);
        pause_us(60_003, MS, false);
        assert_eq!(pause_us(60_004, MS, true), 20_000, "the next backlog starts slowly");
    }

    #[test]
    fn groups_with_a_backlog_together_leave_half_of_a_thread() {
        let (turns, start) = (Turns::new(2), Instant::now());
        let mut groups = [(); 8].map(|()| (start, Pacing::default(), 0));
        while let Some((now, pacing, steps)) = groups.iter_mut().min_by_key(|it| it.0)
            && *now < start + MS * 16_000
        {
            assert!(!pacing.waits_for_turn(*now, 0));
            pacing.stepped(*now, MS * 10, 0, true);
            *now += MS * 10;
            *now += pacing.next_turn(&turns, *now);
            *steps += 1;
        }
        assert!(groups.iter().all(|it| (99..=101).contains(&it.2)), "{groups:?}");
    }

    #[test]
    fn a_group_that_waits_for_its_turn_expires_keys_only_for_its_writes() {
        let (mut solo, turns) = (Solo::new(false), Turns::new(1));
        for key in 0..4 * EXPIRE_BATCH {
            solo.line(&format!("SET {key} v PX 1"));
        }
        solo.wall_ms += 10;
        let left_after_step = |solo: &mut Solo| {
            let clock = solo.clock();
            solo.leader.housekeep(&solo.rows, clock).unwrap();
            solo.leader.maintenance.pacing.next_turn(&turns, clock.now);
            solo.land();
            solo.rows.keys().filter(|row| row[0] == keys::HEAD).count() / EXPIRE_BATCH_MIN
        };
        turns.book(solo.clock().now, MS * 1000);
        assert_eq!([left_after_step(&mut solo), left_after_step(&mut solo)], [6, 6]);
        solo.leader.run.rows_written = ROWS_PER_STEP_MAX;
        assert_eq!([left_after_step(&mut solo), left_after_step(&mut solo)], [4, 4]);
        solo.waited += MS * 1000;
        assert_eq!(left_after_step(&mut solo), 3);
    }

    #[test]
    fn without_a_backlog_only_an_overdue_step_precedes_work() {
        let (mut pacing, start) = (Pacing::default(), Instant::now());
        pacing.stepped(start, MS, 0, false);
        assert!(!pacing.is_owed(start + OVERDUE_AFTER - MS, 1_000_000));
        assert!(!pacing.is_owed(start + OVERDUE_AFTER, 10));
        assert!(pacing.is_owed(start + OVERDUE_AFTER, ROWS_PER_STEP_MAX));
    }

    #[test]
    fn work_waits_for_a_bounded_number_of_steps() {
        let (mut pacing, start) = (Pacing::default(), Instant::now());
        let now = start + DOUBLING_INTERVAL * DOUBLINGS_MAX;
        pacing.stepped(start, MS, 0, true);
        let (mut written, mut steps) = (10_000_000, 0);
        while pacing.is_owed(now, written) {
            pacing.stepped(now, MS, std::mem::take(&mut written), true);
            steps += 1;
        }
        assert_eq!(steps, STEPS_OWED_MAX);
    }

    /// The timer never fires here, as in a group that always has work queued.
    #[test]
    fn a_writer_does_not_outrun_expiry() {
        const BATCH: usize = 500;
        let mut solo = Solo::new(false);
        let stored = |solo: &Solo| solo.rows.keys().filter(|row| row[0] == keys::HEAD).count();
        let mut most = 0;
        for batch in 0..40 {
            for key in 0..BATCH {
                solo.line(&format!("SET {batch}:{key} v PX 1"));
            }
            solo.wall_ms += 250;
            solo.waited += MS * 250;
            while solo.leader.owes_maintenance(solo.waited) {
                solo.leader.housekeep(&solo.rows, solo.clock()).unwrap();
                solo.land();
            }
            most = most.max(stored(&solo));
        }
        assert!(most < 12 * BATCH, "{most} expired keys were stored");
    }
}
