//! The parking (quiescence) state machine of one replica. While a replica is parked, its Raft
//! timers are stopped, so there are no heartbeats or elections and the group costs nothing.
//! Sans-I/O: the caller supplies the time, the log state and the messages.
//!
//! ```text
//!         idle for a while, or named           used, a message arrives,
//!         in a coalesced heartbeat             or a majority is silent
//!  awake ───────────────────────────▶ parked ───────────────────────────▶ waking
//!    ▲                        (leader or follower)                          │
//!    └──────────────────────────────────────────────────────────────────────┘
//!             a majority has responded (leader), or the next round
//! ```
//!
//! Once per round, a parked leader names its group in a coalesced heartbeat to the other voters
//! (see `registry::parking_coordinator`). For elections this counts as a heartbeat: a voter that
//! receives it refuses to vote for one lease period, and starts an election a random time after
//! that. It is not a read lease: a parked leader serves no read until a majority has acknowledged a
//! real heartbeat. Safety therefore does not depend on this module: a parked replica merely neither
//! requests nor grants votes.
//!
//! Syncers get the coalesced heartbeats too. They can refuse to park, but are no part of a
//! majority. Background entries do not count as use: an otherwise idle leader parks as soon as all
//! members have them, because no client is expected to follow.

use crate::types::Settings;
use flotilla_topology::ids::ReplicaId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::time::{Duration, Instant};

/// How long an idle leader stays awake after a background entry. Members learn of a commit up to
/// 50 ms late, and would refuse to park before that.
const BACKGROUND_IDLE: Duration = Duration::from_millis(100);

/// The position at which a group parks: the end of the leader's log, committed and applied. A
/// majority of the voters has it, including every reachable one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ParkPosition {
    /// The leader's term.
    pub(crate) term: u64,
    /// The last entry's index.
    pub(crate) index: u64,
}

/// The role in which a replica is parked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Parked {
    /// Parked as the leader.
    Leads,
    /// Parked as a follower.
    Follows,
}

/// How a vote request is handled.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Ballot {
    /// OpenRaft decides.
    Pass,
    /// Refused, because the leader is alive.
    Refuse,
    /// Refused, because this replica leads. It must send a heartbeat now.
    Lead,
}

enum State {
    Awake {
        /// The position at which the leader is idle, and since when.
        position: Option<(ParkPosition, Instant)>,
        /// Earliest time to park again.
        not_before: Option<Instant>,
    },
    Leads {
        position: ParkPosition,
        /// When each other voter last agreed.
        heard: BTreeMap<ReplicaId, Instant>,
    },
    Follows {
        leader: ReplicaId,
        /// When the leader's coalesced heartbeat last named this replica.
        heard: Instant,
        /// The election timeout, randomized so that followers do not all campaign at once.
        timeout: Duration,
    },
    /// A leader's timers run again. A follower's resume in the next round, after it has handled the
    /// message that woke it.
    Waking {
        /// Earliest time to park again.
        not_before: Option<Instant>,
    },
}

/// What a leader has done lately.
#[derive(Default)]
struct Activity {
    /// The last round that followed a read or a proposal.
    used_at: Option<Instant>,
    /// When a background entry was last proposed, unless the leader was used or has parked since.
    background_at: Option<Instant>,
}

const AWAKE: u8 = 0;
const WAKING: u8 = 1;
const PARKED: u8 = 2;

/// The parking state machine of one replica.
pub(crate) struct Parking {
    /// `AWAKE`, `WAKING` or `PARKED`: mirrors `state` for lock-free reads.
    mode: AtomicU8,
    /// Whether there was a read or a proposal since the last round.
    used: AtomicBool,
    state: Mutex<State>,
    /// Locked after `state`.
    activity: Mutex<Activity>,
    /// Starts or stops the replica's timers. Called under the lock, so in the order of the changes.
    run_timers: Box<dyn Fn(bool) + Send + Sync>,
}

impl Parking {
    /// Starts in the awake state.
    pub(crate) fn new(run_timers: impl Fn(bool) + Send + Sync + 'static) -> Parking {
        let state = Mutex::new(State::Awake { position: None, not_before: None });
        let (mode, used) = (AtomicU8::new(AWAKE), AtomicBool::new(false));
        Parking { mode, used, state, activity: Mutex::default(), run_timers: Box::new(run_timers) }
    }

    /// Records a read or a proposal. Returns true if the caller must first wait for a majority to
    /// respond.
    pub(crate) fn note_use(&self) -> bool {
        if !self.used.load(Ordering::Relaxed) {
            self.used.store(true, Ordering::Relaxed);
        }
        !self.is_awake()
    }

    /// Records the proposal of an entry that no client has asked for.
    pub(crate) fn note_background(&self, now: Instant) {
        self.activity.lock().background_at = Some(now);
    }

    /// Whether the replica is neither parked nor waking.
    pub(crate) fn is_awake(&self) -> bool {
        self.mode.load(Ordering::Acquire) == AWAKE
    }

    /// Whether the replica is parked, in either role.
    pub(crate) fn is_parked(&self) -> bool {
        self.mode.load(Ordering::Acquire) == PARKED
    }

    /// The role in which the replica is parked, if it is.
    pub(crate) fn parked(&self) -> Option<Parked> {
        match *self.state.lock() {
            State::Leads { .. } => Some(Parked::Leads),
            State::Follows { .. } => Some(Parked::Follows),
            State::Awake { .. } | State::Waking { .. } => None,
        }
    }

    /// Wakes a parked leader. Returns true if it was one; it must then contact its members.
    pub(crate) fn wake_leader(&self) -> bool {
        if !self.is_parked() {
            return false;
        }
        let mut state = self.state.lock();
        let State::Leads { .. } = *state else { return false };
        (self.run_timers)(true);
        self.set(&mut state, State::Waking { not_before: None });
        true
    }

    /// Wakes the replica for any message but a coalesced heartbeat or a vote request. A follower's
    /// timers resume only in the next round, after the message is handled. Otherwise its leader
    /// would seem to have been silent for the whole parked period.
    pub(crate) fn hear(&self) {
        if self.wake_leader() || !self.is_parked() {
            return;
        }
        let mut state = self.state.lock();
        if matches!(*state, State::Follows { .. }) {
            self.set(&mut state, State::Waking { not_before: None });
        }
    }

    /// Records that a majority has responded to this leader since it woke.
    pub(crate) fn woken(&self) {
        let mut state = self.state.lock();
        if matches!(*state, State::Waking { .. }) {
            // The replica may have woken as a follower, with its timers still stopped, and been
            // elected since.
            (self.run_timers)(true);
            self.set(&mut state, State::Awake { position: None, not_before: None });
        }
    }

    /// A leader's step in each round. Returns true if it is parked and belongs in the coalesced
    /// heartbeats to the other `voters`. `position` is its position if it could park. `late` is how
    /// long this process was stalled and could receive no responses.
    pub(crate) fn lead(
        &self,
        position: Option<ParkPosition>,
        voters: impl Iterator<Item = ReplicaId>,
        late: Duration,
        settings: &Settings,
        now: Instant,
    ) -> bool {
        let used = self.used.swap(false, Ordering::Relaxed);
        let mut state = self.state.lock();
        let mut activity = self.activity.lock();
        if used {
            *activity = Activity { used_at: Some(now), background_at: None };
        }
        match &mut *state {
            State::Awake { position: before, not_before } => {
                let Some(position) = position.filter(|_| !used) else {
                    *before = None;
                    return false;
                };
                let (_, since) = *before.insert(match *before {
                    Some((same, since)) if same == position => (same, since),
                    _ => (position, now),
                });
                let may = not_before.is_none_or(|at| now >= at);
                let parks = settings.park_after_ms > 0 && may;
                let idle = Duration::from_millis(settings.park_after_ms);
                let is_settled = |at: Instant| now >= since.max(at) + BACKGROUND_IDLE;
                let is_unused = activity.used_at.is_none_or(|at| now >= at + idle);
                let is_idle = is_unused && activity.background_at.is_some_and(is_settled);
                if !parks || !(is_idle || now >= since + idle) {
                    return false;
                }
                activity.background_at = None;
                (self.run_timers)(false);
                let heard = voters.map(|voter| (voter, now)).collect();
                self.set(&mut state, State::Leads { position, heard });
                true
            }
            State::Leads { position: agreed, heard } => {
                // A majority, counting this leader, is enough to stay parked while a voter is down.
                heard.values_mut().for_each(|at| *at = now.min(*at + late));
                let voters = heard.len() + 1;
                let there = heard.values().filter(|at| now <= **at + settings.lease()).count() + 1;
                let silent = there * 2 <= voters;
                if position == Some(*agreed) && !silent && !used {
                    return true;
                }
                (self.run_timers)(true);
                let not_before = silent.then(|| now + settings.park_again());
                self.set(&mut state, State::Waking { not_before });
                false
            }
            State::Waking { not_before } => {
                let not_before = *not_before;
                (self.run_timers)(true);
                self.set(&mut state, State::Awake { position: None, not_before });
                false
            }
            // The replica was elected meanwhile.
            State::Follows { .. } => {
                (self.run_timers)(true);
                self.set(&mut state, State::Waking { not_before: None });
                false
            }
        }
    }

    /// Handles a member's response to a coalesced heartbeat. Returns true if that wakes the leader,
    /// which must then send a heartbeat.
    pub(crate) fn answered(
        &self,
        member: ReplicaId,
        (listed, agreed): (ParkPosition, bool),
        settings: &Settings,
        now: Instant,
    ) -> bool {
        let mut state = self.state.lock();
        let State::Leads { position, heard } = &mut *state else { return false };
        if *position != listed {
            return false;
        }
        if agreed {
            // Only voters have an entry.
            heard.entry(member).and_modify(|at| *at = now);
            return false;
        }
        (self.run_timers)(true);
        let not_before = Some(now + settings.park_again());
        self.set(&mut state, State::Waking { not_before });
        true
    }

    /// Handles a coalesced heartbeat, and returns whether the replica is now parked. `agrees` means
    /// that it follows `leader` and has its whole log. `timeout` is the election timeout for
    /// [`Parking::follow`].
    pub(crate) fn listed(
        &self,
        leader: ReplicaId,
        agrees: bool,
        timeout: Duration,
        now: Instant,
    ) -> bool {
        let mut state = self.state.lock();
        if !agrees {
            if matches!(*state, State::Follows { .. }) {
                self.set(&mut state, State::Waking { not_before: None });
            }
            return false;
        }
        if !matches!(*state, State::Follows { .. }) {
            (self.run_timers)(false);
        }
        self.set(&mut state, State::Follows { leader, heard: now, timeout });
        true
    }

    /// A non-leader's step in each round. Wakes the replica and returns true if the leader has been
    /// silent for too long. `late` is how long this process was stalled, which does not count as
    /// silence.
    pub(crate) fn follow(&self, late: Duration, settings: &Settings, now: Instant) -> bool {
        if self.is_awake() {
            return false;
        }
        let mut state = self.state.lock();
        if let State::Follows { heard, timeout, .. } = &mut *state {
            *heard = now.min(*heard + late);
            if now <= *heard + settings.lease() + *timeout {
                return false;
            }
        }
        let silent = match *state {
            State::Follows { .. } => true,
            // The replica led and has learned of a newer leader, or it was woken.
            State::Leads { .. } | State::Waking { .. } => false,
            State::Awake { .. } => return false,
        };
        (self.run_timers)(true);
        self.set(&mut state, State::Awake { position: None, not_before: None });
        silent
    }

    /// Handles a vote request that is not part of a leadership transfer.
    pub(crate) fn vote(&self, from: ReplicaId, settings: &Settings, now: Instant) -> Ballot {
        if !self.is_parked() {
            return Ballot::Pass;
        }
        let mut state = self.state.lock();
        match *state {
            State::Follows { leader, heard, .. }
                if leader != from && now <= heard + settings.lease() =>
            {
                Ballot::Refuse
            }
            State::Follows { .. } => {
                self.set(&mut state, State::Waking { not_before: None });
                Ballot::Pass
            }
            State::Leads { .. } => {
                (self.run_timers)(true);
                self.set(&mut state, State::Waking { not_before: None });
                Ballot::Lead
            }
            State::Awake { .. } | State::Waking { .. } => Ballot::Pass,
        }
    }

    fn set(&self, state: &mut State, next: State) {
        let mode = match next {
            State::Awake { .. } => AWAKE,
            State::Waking { .. } => WAKING,
            State::Leads { .. } | State::Follows { .. } => PARKED,
        };
        *state = next;
        self.mode.store(mode, Ordering::Release);
    }
}

#[cfg(test)]
mod tests;
