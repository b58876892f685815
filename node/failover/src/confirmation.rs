//! When the leader of a group may acknowledge a write under `--wait-regions` (rule 5).
//!
//! The leader waits for a peer. If none confirms for a while, it asks the voters to record that the
//! group is alone, and stops waiting once a majority has. When a peer keeps up again, the leader
//! first waits again, and clears the mark once the peer has everything from before that point.
//! A strict leader refuses new writes where another would ask for the mark. With `--alone-after`
//! it does so for that time, and then asks.
//!
//! A closed group holds no replies, so it refuses scripts that may write until a peer has confirmed
//! its last write. From format level 5 a home stores when it closed, in version 2 of its local home
//! row, so that this outlasts a change of leader.
//!
//! A change of definitions waits at the leader of the namespace's first group. It sends its ledgers
//! through its PD to the standbys' PDs, which pull at once and answer from what their clusters have
//! committed. The leader also ships an empty entry, so that an idle group notices a lost peer. A
//! group that is alone acknowledges the change, and clears its mark only once a standby has all
//! definitions but those that need an operator. So does every new leader. The simulation does not
//! model this.

use crate::messages::AloneFlag;
use crate::record::FlagOrder;
use crate::timing::ALONE_AFTER_MS;
use flotilla_base::flaws::{self, Flaw};
use flotilla_topology::stamp::Hlc;

/// The writes that may be acknowledged.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Released {
    /// A peer has committed the group's writes up to this timestamp.
    pub delivered: Option<Hlc>,
    /// A majority has recorded that the group is alone.
    pub alone: bool,
}

impl Released {
    /// Whether a write with this timestamp may be acknowledged.
    pub fn includes(self, written: Hlc) -> bool {
        self.alone || self.delivered >= Some(written)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    /// Writes wait for a peer. Those up to `unconfirmed` may have been acknowledged without one.
    Waiting {
        unconfirmed: Option<Hlc>,
    },
    /// Writes wait for a peer, or for the voters to record the mark.
    Leaving,
    Alone,
}

/// The state of one leader, for one term and assignment.
#[derive(Debug, Clone)]
pub struct Confirmation {
    mode: Mode,
    order: FlagOrder,
    /// The write whose delivery is being timed, and since when.
    probe: (Hlc, u64),
    refuses: bool,
}

/// What a leader observes.
#[derive(Debug, Clone, Copy)]
pub struct Observed {
    /// The timestamp of the group's last committed write.
    pub written: Hlc,
    /// See [`Released::delivered`].
    pub delivered: Option<Hlc>,
    /// Some peer is neither fenced nor rejoining.
    pub has_peer: bool,
    /// A majority has recorded the current [`Confirmation::mark`].
    pub recorded: bool,
    /// The group's policy is strict.
    pub strict: bool,
    /// The value of `--alone-after`.
    pub alone_after_ms: Option<u64>,
    /// The voters have recorded some group of the home as alone, so no wait keeps it protected.
    pub home_is_alone: bool,
}

impl Confirmation {
    /// The state of a new leader. Its predecessor may have been alone up to `written`.
    pub fn new(order: FlagOrder, written: Hlc, now_ms: u64) -> Confirmation {
        let mode = Mode::Waiting { unconfirmed: Some(written) };
        Confirmation { mode, order, probe: (written, now_ms), refuses: false }
    }

    /// The order of the last mark.
    pub fn order(&self) -> FlagOrder {
        self.order
    }

    /// What the voters shall record. `None` leaves their record as it is.
    pub fn mark(&self) -> Option<AloneFlag> {
        let alone = match self.mode {
            Mode::Waiting { unconfirmed: Some(_) } => return None,
            Mode::Waiting { unconfirmed: None } => false,
            Mode::Leaving | Mode::Alone => true,
        };
        Some(AloneFlag { alone, order: self.order })
    }

    /// Whether writes are acknowledged without a peer.
    pub fn is_alone(&self) -> bool {
        self.mode == Mode::Alone
    }

    /// Whether new writes are refused, because no peer would confirm them.
    pub fn refuses(&self) -> bool {
        self.refuses
    }

    /// Whether writes wait for the voters.
    pub fn is_leaving(&self) -> bool {
        self.mode == Mode::Leaving
    }

    /// Advances the state. No write may be acknowledged alone between the reading of `written` and
    /// the time at which the result takes effect.
    pub fn step(&mut self, seen: Observed, now_ms: u64) {
        let has = |written: Hlc| seen.has_peer && seen.delivered >= Some(written);
        let (is_confirmed, waited_ms) = (has(self.probe.0), now_ms - self.probe.1);
        if is_confirmed {
            self.probe = (seen.written, now_ms);
        }
        let is_late = |limit_ms: u64| !seen.has_peer || (!is_confirmed && waited_ms >= limit_ms);
        let limit_ms = seen.alone_after_ms.unwrap_or(ALONE_AFTER_MS);
        let gives_up = is_late(if seen.home_is_alone { ALONE_AFTER_MS } else { limit_ms });
        let keeps_up = is_confirmed && waited_ms < ALONE_AFTER_MS.min(limit_ms / 2);
        let still_waits = matches!(self.mode, Mode::Waiting { .. }) && !gives_up;
        let is_strict = seen.strict || (seen.alone_after_ms.is_some() && still_waits);
        self.refuses = is_strict && (is_late(ALONE_AFTER_MS) || (self.refuses && !is_confirmed));
        let next = match self.mode {
            Mode::Waiting { .. } if gives_up && !seen.strict => Mode::Leaving,
            Mode::Waiting { unconfirmed } => {
                Mode::Waiting { unconfirmed: unconfirmed.filter(|written| !has(*written)) }
            }
            Mode::Leaving | Mode::Alone if keeps_up || seen.strict => {
                let unconfirmed = (!flaws::has(Flaw::MarkClearedEarly)).then_some(seen.written);
                Mode::Waiting { unconfirmed }
            }
            Mode::Leaving if seen.recorded || flaws::has(Flaw::AloneUnrecorded) => Mode::Alone,
            mode => mode,
        };
        let before = self.clone();
        if next != self.mode && next != Mode::Alone {
            self.order.seq += 1;
        }
        self.mode = next;
        self.check_step(&before, seen);
    }

    /// Asserts rule 5 for the step from `before`.
    fn check_step(&self, before: &Confirmation, seen: Observed) {
        let (old, new) = (before.mark(), self.mark());
        assert!(old == new || self.order > before.order, "rule 5: a new flag outranks the old");
        let is_recorded = before.is_alone() || seen.recorded || flaws::has(Flaw::AloneUnrecorded);
        assert!(
            !self.is_alone() || (is_recorded && old == new),
            "rule 5: a group is alone only under the flag that a majority has recorded"
        );
        let is_cleared = old.zip(new).is_some_and(|(old, new)| old.alone && !new.alone);
        assert!(
            !is_cleared || flaws::has(Flaw::MarkClearedEarly),
            "rule 5: a group waits for a peer before it clears its flag"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One write that the peer lacks.
    const CUT: Observed = Observed {
        written: Hlc(2),
        delivered: Some(Hlc(1)),
        has_peer: true,
        recorded: true,
        strict: false,
        alone_after_ms: Some(10_000),
        home_is_alone: false,
    };

    fn after(seen: Observed, end_ms: u64) -> Confirmation {
        let mut state = Confirmation::new(FlagOrder::default(), seen.written, 0);
        (0..=end_ms).step_by(100).for_each(|now_ms| state.step(seen, now_ms));
        state
    }

    #[test]
    fn a_leader_is_strict_for_the_time_of_alone_after() {
        let course = |seen| {
            [1_900, 2_100, 9_900, 10_100].map(|end_ms| match after(seen, end_ms) {
                state if state.refuses() => "refuses",
                state if state.is_alone() => "alone",
                _ => "waits",
            })
        };
        assert_eq!(course(CUT), ["waits", "refuses", "refuses", "alone"]);
        let default = Observed { alone_after_ms: None, ..CUT };
        assert_eq!(course(default), ["waits", "alone", "alone", "alone"]);
        assert_eq!(course(Observed { strict: true, ..default })[3], "refuses");
        assert_eq!(course(Observed { alone_after_ms: Some(2_000), ..CUT }), course(default));
        assert_eq!(course(Observed { home_is_alone: true, ..CUT }), course(default));
        assert_eq!(course(Observed { has_peer: false, ..CUT }), ["alone"; 4]);
    }

    #[test]
    fn a_cut_that_ends_in_time_leaves_the_home_protected() {
        let mut state = after(CUT, 9_000);
        state.step(Observed { delivered: Some(CUT.written), ..CUT }, 9_100);
        assert!(!state.refuses() && state.mark().is_some_and(|it| !it.alone));
    }
}
