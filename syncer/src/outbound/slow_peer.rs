//! Detaches a slow peer so that it cannot delay the group's other peers. All peers share one
//! learner, which reads the log once, at the pace of the slowest. A peer that stays unreachable,
//! parked (held for clock skew) or too slow is detached, and later gets a full sync if the log
//! would otherwise have to be re-read from far back.
//!
//! A syncer that starts while a peer is unreachable starts without it. When the peer returns, the
//! group's assignment is renewed and the learner starts again at the peer's position. With three or
//! more clusters, the other peers wait a few seconds while the log is read again. If the peer lacks
//! more than its window, it gets a full sync first, while the learner keeps serving the others.

use super::Outbound;
use crate::outbound::shipper::Event;
use flotilla_base::clock;
use flotilla_topology::api::LinkState;
use std::time::{Duration, Instant};

/// A peer that shares the learner with others is detached when its backlog exceeds half of its
/// limit and it has been unreachable for this long. So is a connected peer that has been parked for
/// this long, or has throttled the learner for this long and made it lag by as much.
pub const DETACH_AFTER: Duration = Duration::from_secs(10);
/// A condition has ended if it was not observed for this long. A parked receiver reports at least
/// once a second.
const STREAK_GAP: Duration = Duration::from_secs(3);
/// A learner that started far back, for a returning peer, may go this long without gaining on the
/// log before that peer counts as slow. Otherwise the peer would be detached repeatedly, and get one
/// full sync after another.
const CATCH_UP_GRACE: Duration = Duration::from_secs(300);
/// The pause before the full sync of a peer that was detached while connected. It gives time for a
/// clock to be corrected or for the write rate to drop.
const FULL_SYNC_PAUSE: Duration = Duration::from_secs(30);

/// The first and the latest observation of a condition that persists.
#[derive(Debug, Default)]
struct Streak(Option<(Instant, Instant)>);

impl Streak {
    fn seen(&mut self, now: Instant) {
        let ongoing = self.0.filter(|(_, last)| now.duration_since(*last) <= STREAK_GAP);
        self.0 = Some((ongoing.map_or(now, |(since, _)| since), now));
    }

    fn is_long(&self, now: Instant) -> bool {
        let ongoing = self.0.filter(|(_, last)| now.duration_since(*last) <= STREAK_GAP);
        ongoing.is_some_and(|(since, last)| last.duration_since(since) >= DETACH_AFTER)
    }
}

/// Detects a connected peer that stays parked or too slow.
#[derive(Debug)]
pub(super) struct SlowPeerDetector {
    /// When the learner started, or last reduced its lag by [`DETACH_AFTER`].
    gained_at: Instant,
    /// Its lag then, in milliseconds.
    lag_ms: Option<u64>,
    /// The learner has caught up at least once, or [`CATCH_UP_GRACE`] has passed.
    caught_up: bool,
    parked: Streak,
    /// The peer's backlog is at its limit while other peers wait.
    full: Streak,
}

impl SlowPeerDetector {
    pub(super) fn new(now: Instant) -> SlowPeerDetector {
        let (parked, full) = (Streak::default(), Streak::default());
        SlowPeerDetector { gained_at: now, lag_ms: None, caught_up: false, parked, full }
    }

    pub(super) fn parked(&mut self, now: Instant) {
        self.parked.seen(now);
    }

    /// Records how far the learner lags. The grace period restarts while it catches up.
    fn learner_lags(&mut self, now: Instant, lag_ms: u64) {
        let gain_ms = self.lag_ms.get_or_insert(lag_ms).saturating_sub(lag_ms);
        if u128::from(gain_ms) >= DETACH_AFTER.as_millis() {
            (self.gained_at, self.lag_ms) = (now, Some(lag_ms));
        }
    }

    /// Records an observation, and returns why the peer should be detached, if it should. `late`
    /// means that the learner lags by more than [`DETACH_AFTER`].
    fn reason_to_detach(
        &mut self,
        now: Instant,
        late: bool,
        full: bool,
    ) -> Option<(LinkState, &'static str)> {
        self.caught_up |= !late || now.duration_since(self.gained_at) > CATCH_UP_GRACE;
        if full && self.caught_up {
            self.full.seen(now);
        }
        if self.parked.is_long(now) {
            return Some((
                LinkState::Parked,
                "the peer's clock has long been behind our timestamps: correct it",
            ));
        }
        let slow = late && self.full.is_long(now);
        slow.then_some((LinkState::Stalled, "the peer cannot keep up with the write rate"))
    }
}

impl Outbound {
    /// Half of the link's present limit, if it shares the learner with others.
    fn half_limit(&self) -> Option<usize> {
        self.route.detach_bytes.map(|half| self.counter.limit(2 * half) / 2)
    }

    /// Lets the group's other links know whether this one is connected and keeps up with the
    /// learner.
    pub(super) fn update_served(&mut self) {
        let has_space = self.half_limit().is_none_or(|half| self.counter.bytes() <= half);
        self.full_sync.serve(self.shipper.is_up() && has_space);
    }

    pub(super) fn detach_if_due(&mut self) {
        let Some(half) = self.half_limit() else { return };
        let (now, others) = (Instant::now(), self.full_sync.others_served());
        let late_ms = clock::wall_ms().saturating_sub(self.shipper.newest_ms());
        let late = u128::from(late_ms) > DETACH_AFTER.as_millis();
        self.slow_peer.learner_lags(now, late_ms);
        let reason_to_detach =
            self.slow_peer.reason_to_detach(now, late, others && self.counter.bytes() >= 2 * half);
        if self.shipper.backlog().bytes <= half {
            return;
        }
        let (group, peer) = (self.route.group, self.route.peer_name.clone());
        if self.disconnected_since.is_some_and(|at| at.elapsed() > DETACH_AFTER) {
            tracing::warn!(
                %group, %peer,
                "peer unreachable for too long: detached, its backlog stays in the log"
            );
            self.step(Event::Detach);
        } else if let Some((state, why)) =
            reason_to_detach.filter(|_| others && self.shipper.is_up())
        {
            tracing::warn!(
                %group, %peer, why,
                "peer delays the other peers: detached, a full sync will follow"
            );
            self.close(why.into());
            self.step(Event::Detach);
            self.shipper.explain(state, format!("{why}; a full sync will follow"));
            self.full_sync.need_after(FULL_SYNC_PAUSE);
        }
    }

    /// Chooses how to serve a peer whose next entries are no longer buffered. Restarting the
    /// learner at the peer's cursor delays all other peers until it has caught up; a full sync does
    /// not. After one full sync the log is always used, or full syncs could follow each other
    /// forever.
    pub(super) fn rewind_or_full_sync(&mut self, now: Instant) {
        let (bytes, entries) = self.learned;
        let missed = bytes as f64 / entries.max(1) as f64 * self.shipper.missed() as f64;
        let far = self.route.detach_bytes.is_some_and(|half| missed > 2.0 * half as f64);
        if far && self.full_sync.others_served() && !self.full_sync.has_ended() {
            let (group, peer) = (self.route.group, &self.route.peer_name);
            tracing::info!(
                %group, %peer, bytes = missed,
                "peer is far behind: using a full sync so that other peers need not wait"
            );
            return self.full_sync.need();
        }
        self.rewind = self.rewind.or(Some(now));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reports a full backlog twice a second. Returns whether the last check detaches the peer.
    fn observe(
        slow_peer: &mut SlowPeerDetector,
        now: &mut Instant,
        seconds: u32,
        late: bool,
    ) -> bool {
        let checks = (0..2 * seconds).map(|_| {
            *now += Duration::from_millis(500);
            slow_peer.reason_to_detach(*now, late, true).is_some()
        });
        checks.fold(false, |_, reason_to_detach| reason_to_detach)
    }

    #[test]
    fn a_slow_peer_is_not_detached_while_the_learner_catches_up() {
        let mut now = Instant::now();
        let mut slow_peer = SlowPeerDetector::new(now);
        assert!(!observe(&mut slow_peer, &mut now, 60, true), "the learner is still catching up");
        assert!(!observe(&mut slow_peer, &mut now, 30, false), "the learner does not lag");
        assert!(observe(&mut slow_peer, &mut now, 1, true));
        let mut slow_peer = SlowPeerDetector::new(now);
        assert!(observe(&mut slow_peer, &mut now, 320, true), "the grace period is limited");
    }

    #[test]
    fn a_catch_up_may_take_any_time_while_it_gains_on_the_log() {
        let mut now = Instant::now();
        let mut slow_peer = SlowPeerDetector::new(now);
        for lag_minutes in (1..20).rev() {
            slow_peer.learner_lags(now, lag_minutes * 60_000);
            assert!(!observe(&mut slow_peer, &mut now, 200, true));
        }
        slow_peer.learner_lags(now, 60_000);
        assert!(observe(&mut slow_peer, &mut now, 120, true), "it no longer gains");
    }

    #[test]
    fn only_a_continuously_parked_peer_is_detached() {
        let mut now = Instant::now();
        let mut slow_peer = SlowPeerDetector::new(now);
        for (pause_ms, parked) in [(5000, false), (900, true)] {
            for _ in 0..12 {
                now += Duration::from_millis(pause_ms);
                slow_peer.parked(now);
            }
            let reason_to_detach =
                slow_peer.reason_to_detach(now, false, false).map(|(state, _)| state);
            assert_eq!(reason_to_detach, parked.then_some(LinkState::Parked));
        }
    }
}
