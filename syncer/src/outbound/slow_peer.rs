//! Detaches a slow peer so that it cannot delay the group's other peers. All peers share one
//! learner, which reads the log once, at the pace of the slowest. A peer that stays unreachable,
//! parked (held for clock skew) or too slow is detached, and later gets a full sync if the log
//! would otherwise have to be re-read from far back.

use super::Outbound;
use crate::outbound::shipper::Event;
use flotilla_base::clock;
use flotilla_topology::api::LinkState;
use std::time::{Duration, Instant};

/// With other peers waiting for the same learner, one that is away for so long is shed when its
/// backlog has grown to half of what it may have: it costs them nothing from then on. So is one that is
/// there, when for so long it is parked or holds back the learner, which is as late by then.
pub const SHED_AFTER: Duration = Duration::from_secs(10);
/// What was not seen for so long has ended: receivers tell at least once a second that they are parked.
const STREAK_GAP: Duration = Duration::from_secs(3);
/// A learner that began far back, for a peer that was away, gets so long to arrive at the present
/// before that peer counts as too slow: or it would be shed again and again, and never arrive.
const CATCH_UP_PATIENCE: Duration = Duration::from_secs(300);
/// Wait before the state of a peer is merged that was shed although it is there: a clock must be set, or
/// writes become fewer.
const MERGE_PAUSE: Duration = Duration::from_secs(30);

/// Something that was seen again and again: first and last time.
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

/// What was seen of a peer that is there.
#[derive(Debug)]
pub(super) struct Patience {
    began: Instant,
    /// The learner has been at the present.
    arrived: bool,
    parked: Streak,
    /// It has all that it may have unacknowledged, and others wait.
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

    /// Why others shall wait no longer for it, if so. `late`: the learner is behind the present.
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
    /// Tells the group's other links whether this one takes what the learner tells.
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

    /// What comes next for the peer is not here any more. Either the learner begins anew where the peer
    /// is, and all others wait until it is back at the present; or the peer's state is merged beside it.
    /// After a merge the log is read in any case, or there would be merges without an end.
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

    /// Looks twice a second, for so many seconds.
    fn look(patience: &mut Patience, now: &mut Instant, seconds: u32, late: bool) -> bool {
        let looks = (0..2 * seconds).map(|_| {
            *now += Duration::from_millis(500);
            patience.ends(*now, late, true).is_some()
        });
        looks.fold(false, |_, ends| ends)
    }

    #[test]
    fn who_is_slow_is_waited_for_while_the_learner_comes_from_far_back() {
        let mut now = Instant::now();
        let mut patience = Patience::new(now);
        assert!(!look(&mut patience, &mut now, 60, true), "it was away, and catches up");
        assert!(!look(&mut patience, &mut now, 30, false), "full, and nobody is late");
        assert!(look(&mut patience, &mut now, 1, true));
        let mut patience = Patience::new(now);
        assert!(look(&mut patience, &mut now, 320, true), "but not for ever");
    }

    #[test]
    fn who_is_parked_now_and_then_is_not_parked_for_long() {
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
