//! Detaches a slow peer so that it cannot delay the group's other peers. All peers share one
//! learner, which reads the log once, at the pace of the slowest. A peer that stays unreachable,
//! parked (held for clock skew) or too slow is detached, and later gets a full sync if the log
//! would otherwise have to be re-read from far back.

use super::Outbound;
use crate::outbound::shipper::Event;
use flotilla_base::clock;
use flotilla_topology::api::LinkState;
use std::time::{Duration, Instant};

/// A peer that shares the learner with others is detached when its backlog exceeds half of its
/// limit and it has been unreachable for this long. So is a connected peer that has been parked for
/// this long, or has throttled the learner for this long and made it lag by as much.
pub const SHED_AFTER: Duration = Duration::from_secs(10);
/// A condition has ended if it was not observed for this long. A parked receiver reports at least
/// once a second.
const STREAK_GAP: Duration = Duration::from_secs(3);
/// A learner that started far back, for a returning peer, gets this long to catch up before that
/// peer counts as slow. Otherwise the peer would be detached repeatedly and never catch up.
const CATCH_UP_PATIENCE: Duration = Duration::from_secs(300);
/// The pause before the full sync of a peer that was detached while connected. It gives time for a
/// clock to be corrected or for the write rate to drop.
const MERGE_PAUSE: Duration = Duration::from_secs(30);

/// The first and the latest observation of a condition that persists.
#[derive(Debug, Default)]
struct Streak(Option<(Instant, Instant)>);

impl Streak {
    fn seen(&mut self, now: Instant) {
        let goes_on = self.0.filter(|(_, last)| now.duration_since(*last) <= STREAK_GAP);
        self.0 = Some((goes_on.map_or(now, |(since, _)| since), now));
    }

    fn is_long(&self, now: Instant) -> bool {
        let goes_on = self.0.filter(|(_, last)| now.duration_since(*last) <= STREAK_GAP);
        goes_on.is_some_and(|(since, last)| last.duration_since(since) >= SHED_AFTER)
    }
}

/// Detects a connected peer that stays parked or too slow.
#[derive(Debug)]
pub(super) struct Patience {
    began: Instant,
    /// The learner has caught up at least once, or [`CATCH_UP_GRACE`] has passed.
    arrived: bool,
    parked: Streak,
    /// The peer's backlog is at its limit while other peers wait.
    full: Streak,
}

impl Patience {
    pub(super) fn new(now: Instant) -> Patience {
        let (parked, full) = (Streak::default(), Streak::default());
        Patience { began: now, arrived: false, parked, full }
    }

    pub(super) fn parked(&mut self, now: Instant) {
        self.parked.seen(now);
    }

    /// Records an observation, and returns why the peer should be detached, if it should. `late`
    /// means that the learner lags by more than [`DETACH_AFTER`].
    fn ends(&mut self, now: Instant, late: bool, full: bool) -> Option<(LinkState, &'static str)> {
        self.arrived |= !late || now.duration_since(self.began) > CATCH_UP_PATIENCE;
        if full && self.arrived {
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
    /// Lets the group's other links know whether this one is connected and keeps up with the
    /// learner.
    pub(super) fn tell_others(&mut self) {
        let room = self.route.shed_bytes.is_none_or(|half| self.gate.bytes() <= half);
        self.merging.serve(self.shipper.is_up() && room);
    }

    pub(super) fn shed_if_due(&mut self) {
        let Some(half) = self.route.shed_bytes else { return };
        let (now, others) = (Instant::now(), self.merging.others_served());
        let late_ms = clock::wall_ms().saturating_sub(self.shipper.newest_ms());
        let late = u128::from(late_ms) > SHED_AFTER.as_millis();
        let ends = self.patience.ends(now, late, others && self.gate.bytes() >= 2 * half);
        if self.shipper.backlog().bytes <= half {
            return;
        }
        let (group, peer) = (self.route.group, self.route.peer_name.clone());
        if self.away_since.is_some_and(|at| at.elapsed() > SHED_AFTER) {
            tracing::warn!(
                %group, %peer,
                "peer unreachable for too long: detached, its backlog stays in the log"
            );
            self.step(Event::Shed);
        } else if let Some((state, why)) = ends.filter(|_| others && self.shipper.is_up()) {
            tracing::warn!(
                %group, %peer, why,
                "peer delays the other peers: detached, a full sync will follow"
            );
            self.close(why.into());
            self.step(Event::Shed);
            self.shipper.explain(state, format!("{why}; a full sync will follow"));
            self.merging.need_after(MERGE_PAUSE);
        }
    }

    /// Chooses how to serve a peer whose next entries are no longer buffered. Restarting the
    /// learner at the peer's cursor delays all other peers until it has caught up; a full sync does
    /// not. After one full sync the log is always used, or full syncs could follow each other
    /// forever.
    pub(super) fn begin_anew(&mut self, now: Instant) {
        let (bytes, entries) = self.learned;
        let missed = bytes as f64 / entries.max(1) as f64 * self.shipper.missed() as f64;
        let far = self.route.shed_bytes.is_some_and(|half| missed > 2.0 * half as f64);
        if far && self.merging.others_served() && !self.merging.has_ended() {
            let (group, peer) = (self.route.group, &self.route.peer_name);
            tracing::info!(
                %group, %peer, bytes = missed,
                "peer is far behind: using a full sync so that other peers need not wait"
            );
            return self.merging.need();
        }
        self.rewind = self.rewind.or(Some(now));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reports a full backlog twice a second. Returns whether the last check detaches the peer.
    fn look(patience: &mut Patience, now: &mut Instant, seconds: u32, late: bool) -> bool {
        let looks = (0..2 * seconds).map(|_| {
            *now += Duration::from_millis(500);
            patience.ends(*now, late, true).is_some()
        });
        looks.fold(false, |_, ends| ends)
    }

    #[test]
    fn a_slow_peer_is_not_detached_while_the_learner_catches_up() {
        let mut now = Instant::now();
        let mut patience = Patience::new(now);
        assert!(!look(&mut patience, &mut now, 60, true), "the learner is still catching up");
        assert!(!look(&mut patience, &mut now, 30, false), "the learner does not lag");
        assert!(look(&mut patience, &mut now, 1, true));
        let mut patience = Patience::new(now);
        assert!(look(&mut patience, &mut now, 320, true), "the grace period is limited");
    }

    #[test]
    fn only_a_continuously_parked_peer_is_detached() {
        let mut now = Instant::now();
        let mut patience = Patience::new(now);
        for (pause_ms, parked) in [(5000, false), (900, true)] {
            for _ in 0..12 {
                now += Duration::from_millis(pause_ms);
                patience.parked(now);
            }
            let ends = patience.ends(now, false, false).map(|(state, _)| state);
            assert_eq!(ends, parked.then_some(LinkState::Parked));
        }
    }
}
