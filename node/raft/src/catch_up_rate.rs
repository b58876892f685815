//! Adaptive rate limit for catch-up traffic: the entries that a member missed while it was away.
//!
//! Without a limit, a leader would read and send the backlog at full speed, on the thread that
//! carries every group's appends, to a disk that every group's syncs wait for.
//!
//! An unloaded node uses the configured rate, and a busy node a share of it. Each pause between two
//! messages measures the scheduling delay of the Raft thread. A late wake-up halves the share and
//! any other raises it by a twentieth, so it settles where one wake-up in fifteen is late.
//! Snapshots use the same share.
//!
//! Syncers have a separate, higher limit. They write nothing to disk, and ask for no more than
//! their links deliver, so the limit only has to protect the Raft thread.

use flotilla_topology::ids::Role;
use parking_lot::Mutex;
use std::time::{Duration, Instant};

/// The burst allowed after an idle period, as time at the current rate.
const BURST: Duration = Duration::from_millis(50);
/// Each byte of new entries allows this many catch-up bytes on top of the rate, because a lagging
/// member must advance faster than the log grows.
const PER_NEW_BYTE: u32 = 2;
/// The initial share, which also applies after a period without catch-up traffic.
const FIRST_SHARE: f64 = 1.0 / 8.0;
const RESET_AFTER: Duration = Duration::from_secs(10);
/// The least share, however busy the node is.
const LEAST_SHARE: f64 = 1.0 / 32.0;
/// Syncers may get this many times the configured rate. Their share never falls below
/// [`FIRST_SHARE`], so a busy node still sends them twice that rate.
const SYNCER_FACTOR: u64 = 16;
/// A wake-up later than this shows a busy node: it exceeds the timer's resolution.
const LATE: Duration = Duration::from_millis(3);
const SLOWER: f64 = 0.5;
const FASTER: f64 = 1.05;
/// Minimum time between changes of the share. All groups observe the same delay, and one change
/// must take effect before the next.
const CHANGE_PAUSE: Duration = Duration::from_millis(50);

/// The catch-up rate limit, shared by all groups of a node.
#[derive(Debug)]
pub struct Pace {
    /// Bytes per second; 0 is no limit.
    most: u64,
    least_share: f64,
    state: Mutex<State>,
    /// The limit for syncers; `None` in that limit itself.
    syncers: Option<Box<Pace>>,
}

#[derive(Debug)]
struct State {
    share: f64,
    /// When the share was last changed.
    changed: Option<Instant>,
    /// When the rate will have covered all bytes sent so far.
    paid: Option<Instant>,
}

impl Pace {
    /// A limit of `most` bytes per second; 0 is no limit.
    pub fn new(most: u64) -> Pace {
        let limit = |most, least_share, syncers| {
            let state = Mutex::new(State { share: FIRST_SHARE, changed: None, paid: None });
            Pace { most, least_share, state, syncers }
        };
        let syncers = limit(most.saturating_mul(SYNCER_FACTOR), FIRST_SHARE, None);
        limit(most, LEAST_SHARE, Some(Box::new(syncers)))
    }

    /// The limit for members of this role.
    pub(crate) fn of(&self, role: Role) -> &Pace {
        self.syncers.as_deref().filter(|_| role == Role::Syncer).unwrap_or(self)
    }

    /// The fraction of a configured rate that the node can afford now: above 0, at most 1.
    pub(crate) fn share(&self, now: Instant) -> f64 {
        self.state.lock().share(now)
    }

    /// Charges catch-up bytes that are sent now. Returns when the stream may send more.
    pub(crate) fn old(&self, bytes: usize, now: Instant) -> Instant {
        let mut state = self.state.lock();
        let earliest = now.checked_sub(BURST).unwrap_or(now);
        let time = time_of(bytes, self.most, state.share(now));
        let until = state.paid.map_or(earliest, |paid| paid.max(earliest)) + time;
        state.paid = Some(until);
        until
    }

    /// Adjusts the share by how late the sender woke from a pause that ended at `due`.
    pub(crate) fn woke(&self, due: Instant, now: Instant) {
        let mut state = self.state.lock();
        let share = state.share(now);
        if state.changed.is_some_and(|at| now.saturating_duration_since(at) < CHANGE_PAUSE) {
            return;
        }
        let late = now.saturating_duration_since(due) > LATE;
        let share = share * if late { SLOWER } else { FASTER };
        state.share = share.clamp(self.least_share, 1.0);
        state.changed = Some(now);
        if self.syncers.is_some() {
            metrics::gauge!("flotilla_raft_catch_up_share").set(state.share);
        }
    }

    /// Credits new entries, which are never delayed and let catch-up traffic go sooner.
    pub(crate) fn new_entries(&self, bytes: usize) {
        self.gain(bytes, PER_NEW_BYTE);
    }

    /// Refunds catch-up bytes that were not sent because the member is unreachable.
    pub(crate) fn give_back(&self, bytes: usize) {
        self.gain(bytes, 1);
    }

    fn gain(&self, bytes: usize, times: u32) {
        let mut state = self.state.lock();
        let time = time_of(bytes, self.most, state.share) * times;
        state.paid = state.paid.and_then(|paid| paid.checked_sub(time));
    }
}

impl State {
    fn share(&mut self, now: Instant) -> f64 {
        let since = self.changed.map(|at| now.saturating_duration_since(at));
        if since.is_some_and(|since| since > RESET_AFTER) {
            (self.share, self.changed) = (FIRST_SHARE, None);
        }
        self.share
    }
}

fn time_of(bytes: usize, most: u64, share: f64) -> Duration {
    match most {
        0 => Duration::ZERO,
        most => Duration::from_secs_f64(bytes as f64 / (most as f64 * share)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// A limit that starts at 1000 bytes per second.
    fn pace() -> Pace {
        Pace::new(8000)
    }

    #[test]
    fn catch_up_shares_one_rate_after_a_burst() {
        let pace = pace();
        let start = Instant::now() + SECOND;
        assert_eq!(pace.old(1000, start), start + SECOND - BURST);
        assert_eq!(pace.old(1000, start), start + 2 * SECOND - BURST);
        let late = start + 10 * SECOND;
        assert_eq!(pace.old(50, late), late, "a pause earns one burst and no more");
    }

    #[test]
    fn new_entries_and_refunds_speed_up_catch_up() {
        let pace = pace();
        let start = Instant::now() + SECOND;
        assert_eq!(pace.old(4000, start), start + 4 * SECOND - BURST);
        pace.new_entries(1000);
        assert_eq!(pace.old(0, start), start + 2 * SECOND - BURST);
        pace.give_back(1000);
        assert_eq!(pace.old(0, start), start + SECOND - BURST);
    }

    #[test]
    fn the_share_follows_the_load_within_its_bounds() {
        let pace = pace();
        let mut now = Instant::now();
        let mut wakes = |late: Duration, times: u32| {
            for _ in 0..times {
                now += CHANGE_PAUSE;
                pace.woke(now - late, now);
            }
            pace.share(now)
        };
        assert_eq!(wakes(2 * LATE, 1), FIRST_SHARE / 2.0);
        assert_eq!(wakes(2 * LATE, 10), LEAST_SHARE);
        assert_eq!(wakes(LATE, 1), LEAST_SHARE * FASTER);
        assert_eq!(wakes(Duration::ZERO, 100), 1.0);
        let soon = now + CHANGE_PAUSE / 2;
        pace.woke(soon - SECOND, soon);
        assert_eq!(pace.share(soon), 1.0, "too soon after the last change");
        assert_eq!(pace.old(8000, soon), soon + SECOND - BURST);
        let later = now + RESET_AFTER + SECOND;
        assert_eq!(pace.share(later), FIRST_SHARE, "the share resets when idle");
    }

    #[test]
    fn syncers_have_their_own_limit_which_stays_high_on_a_busy_node() {
        let pace = pace();
        let (replicas, syncers) = (pace.of(Role::Node), pace.of(Role::Syncer));
        let mut now = Instant::now() + SECOND;
        for _ in 0..10 {
            now += CHANGE_PAUSE;
            replicas.woke(now - 2 * LATE, now);
            syncers.woke(now - 2 * LATE, now);
        }
        assert_eq!(syncers.old(16_000, now), now + SECOND - BURST);
        assert_eq!(replicas.old(250, now), now + SECOND - BURST);
        assert!(Pace::new(0).of(Role::Syncer).old(usize::MAX, now) <= now);
    }

    #[test]
    fn no_rate_is_no_limit() {
        let pace = Pace::new(0);
        let start = Instant::now() + SECOND;
        assert!((0..3).all(|_| pace.old(usize::MAX, start) <= start));
        pace.woke(start, start);
        assert!(pace.old(usize::MAX, start) <= start);
    }
}
