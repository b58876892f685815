//! Decides when a replica sends heartbeats, and when OpenRaft may start an election. Sans-I/O.
//!
//! * A leader sends `heartbeats` unless it is parked. A syncer never starts an election.
//! * A follower may start one only once its leader has been silent for a lease, which is over a
//!   round before its election timeout. A stall of this process does not count as silence.
//! * Elections that follow each other closely back off exponentially: the next one waits for a
//!   longer silence. Leadership transfers and failed pre-votes do not count, so neither a rolling
//!   restart nor a partition slows the next failover.
//!
//! Raft allows any delay of an election. Reads depend only on the delay after a restart, see
//! [`ElectionTimer::set_restarting`].
//!
//! In one datacenter, the backoff starts at 0.6 to 1.2 s and doubles up to 4.8 to 9.6 s. A leader
//! does not transfer its leadership to the preferred node while it would back off, which is for at
//! most 46 s after the last election. A late vote or heartbeat response counts for up to 2.4 s.

use parking_lot::Mutex;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

/// This many recent elections cause no backoff: a failover, and one split vote.
const ELECTIONS_FREE: u32 = 2;
/// Each further election doubles the wait, which starts at one to two leases, this often at most.
const DOUBLINGS_MAX: u32 = 3;
/// One election stops counting for each time that none follows for this many leases and waits.
const CALM_PERIODS: u32 = 4;

/// What a replica needs a timer for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Duty {
    Heartbeats,
    Elections,
    Nothing,
}

/// The election timer of one replica.
pub(crate) struct ElectionTimer {
    lease: Duration,
    state: Mutex<State>,
    /// Starts and stops the timers. Called under the lock, so in the order of the changes.
    switch: OnceLock<Box<dyn Fn(Duty) + Send + Sync>>,
}

struct State {
    duty: Duty,
    is_parked: bool,
    is_restarting: bool,
    /// No election was due in the last round. Without rounds, this stays false.
    waits: bool,
    /// The timer that runs.
    running: Duty,
    /// The highest term of any leader or election so far.
    term: u64,
    /// When the leader of that term last sent a message.
    heard: Option<Instant>,
    /// When the last election began, and the random factor of the wait that it causes.
    election: Option<(Instant, f64)>,
    recent_elections: u32,
    /// When `recent_elections` last changed.
    counted: Instant,
}

impl ElectionTimer {
    pub(crate) fn new(lease: Duration, now: Instant) -> ElectionTimer {
        let state = State {
            duty: Duty::Elections,
            is_parked: false,
            is_restarting: false,
            waits: false,
            running: Duty::Elections,
            term: 0,
            heard: None,
            election: None,
            recent_elections: 0,
            counted: now,
        };
        ElectionTimer { lease, state: Mutex::new(state), switch: OnceLock::new() }
    }

    /// Connects the timer to OpenRaft, and starts what is due.
    pub(crate) fn connect(&self, switch: impl Fn(Duty) + Send + Sync + 'static) {
        let state = self.state.lock();
        self.switch.get_or_init(|| Box::new(switch))(state.running);
    }

    /// While set, the replica starts no election: a leader may hold a lease from before its restart.
    pub(crate) fn set_restarting(&self, is_restarting: bool) {
        self.change(|state| state.is_restarting = is_restarting);
    }

    pub(crate) fn set_duty(&self, duty: Duty) {
        self.change(|state| state.duty = duty);
    }

    pub(crate) fn set_parked(&self, is_parked: bool) {
        self.change(|state| state.is_parked = is_parked);
    }

    /// Records an append or a heartbeat from the leader of `term`.
    pub(crate) fn hear(&self, term: u64, now: Instant) {
        let mut state = self.state.lock();
        if term >= state.term {
            (state.term, state.heard) = (term, Some(now));
        }
    }

    /// Records a vote request that this replica sends or receives, outside a leadership transfer.
    /// `random` is between 0 and 1.
    pub(crate) fn note_election(&self, term: u64, random: f64, now: Instant) {
        let mut state = self.state.lock();
        if term > state.term {
            let count = (state.recent_elections + 1).min(ELECTIONS_FREE + 1 + DOUBLINGS_MAX);
            (state.recent_elections, state.counted) = (count, now);
            (state.term, state.election) = (term, Some((now, 1.0 + random)));
        }
    }

    /// The step in each round of the parking coordinator. `late` is how long this process was
    /// stalled, which does not count as silence.
    pub(crate) fn round(&self, late: Duration, now: Instant) {
        self.change(|state| {
            if now >= state.counted + (self.lease + self.backoff(state)) * CALM_PERIODS {
                state.recent_elections = state.recent_elections.saturating_sub(1);
                state.counted = now;
            }
            state.heard = state.heard.map(|at| now.min(at + late));
            let (began, factor) = state.election.unzip();
            let backoff = self.backoff(state).mul_f64(factor.unwrap_or(1.0));
            let after_leader = state.heard.map(|at| at + self.lease);
            state.waits = after_leader.max(began).is_some_and(|at| now < at + backoff);
        });
    }

    /// Whether recent elections delay the next one.
    pub(crate) fn backs_off(&self) -> bool {
        self.state.lock().recent_elections > ELECTIONS_FREE
    }

    fn backoff(&self, state: &State) -> Duration {
        let doublings = state.recent_elections.checked_sub(ELECTIONS_FREE + 1);
        doublings.map_or(Duration::ZERO, |doublings| self.lease * (1 << doublings))
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.state.lock();
        change(&mut state);
        let waits = state.waits || state.is_restarting;
        let rests = state.is_parked || (state.duty == Duty::Elections && waits);
        let running = if rests { Duty::Nothing } else { state.duty };
        if std::mem::replace(&mut state.running, running) != running
            && let Some(switch) = self.switch.get()
        {
            switch(running);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEP: Duration = Duration::from_millis(100);

    fn timer() -> (ElectionTimer, Instant) {
        let now = Instant::now();
        (ElectionTimer::new(Duration::from_millis(600), now), now)
    }

    /// Runs rounds until the replica may start an election, and returns the milliseconds that have passed.
    fn wait(timer: &ElectionTimer, now: &mut Instant) -> u128 {
        let start = *now;
        loop {
            timer.round(Duration::ZERO, *now);
            if timer.state.lock().running == Duty::Elections {
                return (*now - start).as_millis();
            }
            *now += STEP;
        }
    }

    #[test]
    fn repeated_elections_back_off_up_to_a_limit_and_a_lasting_leader_ends_that() {
        let (timer, mut now) = timer();
        let waits = [1, 2, 3, 4, 5, 6, 7].map(|term| {
            timer.note_election(term, 1.0, now);
            timer.note_election(term, 1.0, now);
            wait(&timer, &mut now)
        });
        assert_eq!(waits, [0, 0, 1200, 2400, 4800, 9600, 9600]);
        for _ in 0..500 {
            now += STEP;
            timer.hear(7, now);
            timer.round(Duration::ZERO, now);
        }
        assert_eq!((timer.backs_off(), wait(&timer, &mut now)), (false, 600));
    }

    #[test]
    fn a_failover_every_three_seconds_is_never_delayed() {
        let (timer, mut now) = timer();
        for term in 1..20 {
            timer.note_election(term, 1.0, now);
            now += Duration::from_secs(3);
            timer.hear(term, now);
            assert_eq!(wait(&timer, &mut now), 600);
        }
    }

    #[test]
    fn a_former_leader_and_a_stall_of_this_process_do_not_count() {
        let (timer, mut now) = timer();
        timer.hear(2, now);
        now += 50 * STEP;
        timer.round(49 * STEP, now);
        timer.hear(1, now);
        assert_eq!(wait(&timer, &mut now), 500);
    }

    #[test]
    fn a_restarting_replica_starts_no_election_whatever_else_wakes_it() {
        let (timer, now) = timer();
        timer.set_restarting(true);
        timer.round(Duration::ZERO, now + 50 * STEP);
        timer.set_parked(false);
        assert_eq!(timer.state.lock().running, Duty::Nothing);
        timer.set_restarting(false);
        assert_eq!(timer.state.lock().running, Duty::Elections);
    }

    #[test]
    fn a_new_leader_sends_heartbeats_at_once_until_it_is_parked() {
        let (timer, now) = timer();
        (1..9).for_each(|term| timer.note_election(term, 0.0, now));
        timer.round(Duration::ZERO, now);
        assert_eq!(timer.state.lock().running, Duty::Nothing);
        timer.set_duty(Duty::Heartbeats);
        assert_eq!(timer.state.lock().running, Duty::Heartbeats);
        timer.set_parked(true);
        assert_eq!(timer.state.lock().running, Duty::Nothing);
    }
}
