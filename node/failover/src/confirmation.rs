//! When the leader of a group may acknowledge a write under `--wait-regions` (rule 5).
//!
//! The leader waits for a peer. If none confirms for a while, it asks the voters to record that the
//! group is alone, and stops waiting once a majority has. When a peer keeps up again, the leader
//! first waits again, and clears the mark once the peer has everything from before that point.
//! A strict leader refuses new writes where another would ask for the mark.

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
        let is_late = !seen.has_peer || (!is_confirmed && waited_ms >= ALONE_AFTER_MS);
        let keeps_up = is_confirmed && waited_ms < ALONE_AFTER_MS / 2;
        self.refuses = seen.strict && (is_late || (self.refuses && !is_confirmed));
        let next = match self.mode {
            Mode::Waiting { .. } if is_late && !seen.strict => Mode::Leaving,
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
