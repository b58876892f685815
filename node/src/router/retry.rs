//! Decides which of a group's commands are sent again, where and when. No I/O or clock.
//!
//! Invariant: a command that has a reply or an unknown outcome is never sent again.

use crate::router::{RETRY_DEADLINE, RETRY_PAUSE_MAX, RETRY_PAUSE_MIN};
use flotilla_base::backoff::Backoff;
use flotilla_group::messages::exec::Outcome;
use flotilla_protocol::command::Command;
use flotilla_protocol::resp::Reply;
use std::mem;
use std::time::{Duration, Instant};

/// How long a command waits for a large one, or a large one for its own steps.
pub(super) const POSTPONED_MAX: Duration = Duration::from_secs(3600);

/// What to do with the commands that are left.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// Send them again, to the leader that the last attempt named if it named one.
    Resend { pause: Option<Duration>, hint: Option<String> },
    /// Claim the first one, and then [restart](Retry::restart).
    Claim,
    /// Give up, because a large write has locked a key.
    KeyLocked,
    /// Give up, so that a blocking command waits for a leader in `wait`, which notices a client
    /// disconnect.
    Block,
    /// Give up, because no leader accepted them in time.
    TimedOut,
}

/// What became of one attempt.
#[derive(Default)]
struct LastAttempt {
    has_progressed: bool,
    is_postponed: bool,
    hint: Option<String>,
}

/// The attempts at one sequence of commands.
pub(super) struct Retry<'c> {
    left: &'c [Command],
    last: LastAttempt,
    deadline: Instant,
    backoff: Backoff,
    is_first: bool,
    is_redirected: bool,
    postponed_since: Option<Instant>,
}

impl<'c> Retry<'c> {
    pub(super) fn new(commands: &'c [Command], now: Instant) -> Retry<'c> {
        Retry {
            left: commands,
            last: LastAttempt::default(),
            deadline: now + RETRY_DEADLINE,
            backoff: Backoff::new(RETRY_PAUSE_MIN, RETRY_PAUSE_MAX),
            is_first: true,
            is_redirected: false,
            postponed_since: None,
        }
    }

    /// The commands that were definitely not applied.
    pub(super) fn left(&self) -> &'c [Command] {
        self.left
    }

    /// When the search for a leader ends.
    pub(super) fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Whether the first command that is left has waited for a large write.
    pub(super) fn was_postponed(&self) -> bool {
        self.postponed_since.is_some()
    }

    /// Whether the last attempt has met a large write.
    pub(super) fn is_postponed(&self) -> bool {
        self.last.is_postponed
    }

    /// Gives the commands their full time to find a leader, after a wait for a large write.
    pub(super) fn resume(&mut self, now: Instant) {
        self.deadline = now + RETRY_DEADLINE;
    }

    /// Records outcomes up to the first command that was not applied. `finish` gets each command
    /// before that one with its reply, or with `None` if its outcome is unknown.
    pub(super) fn record(
        &mut self,
        outcomes: Vec<Outcome>,
        mut finish: impl FnMut(&Command, Option<Reply>),
    ) {
        for (outcome, command) in outcomes.into_iter().zip(self.left) {
            match outcome {
                Outcome::Done(reply) => finish(command, Some(reply)),
                Outcome::Unknown => finish(command, None),
                _ if outcome.is_postponed() => {
                    self.last.is_postponed = true;
                    return;
                }
                Outcome::NotApplied { leader } => return self.record_rejection(leader),
            }
            self.left = &self.left[1..];
            self.last.has_progressed = true;
            self.postponed_since = None;
        }
    }

    /// Records that none of the commands that are left was executed.
    pub(super) fn record_rejection(&mut self, leader: Option<String>) {
        self.last.hint = leader;
    }

    /// Gives the commands after a claimed one their full time.
    pub(super) fn restart(&mut self, now: Instant) {
        *self = Retry { is_first: false, ..Retry::new(self.left, now) };
    }

    /// Decides after an attempt that has left commands. `may_claim` is about the first of them.
    pub(super) fn decide(&mut self, may_claim: bool, now: Instant) -> Decision {
        let LastAttempt { has_progressed, is_postponed, hint } = mem::take(&mut self.last);
        let was_first = mem::take(&mut self.is_first);
        if has_progressed {
            // A partial result is progress: a group stops at its limit on reply bytes.
            self.backoff.reset();
            self.deadline = now + RETRY_DEADLINE;
        }
        if is_postponed {
            if may_claim {
                return Decision::Claim;
            }
            if self.left[0].may_block() || !may_wait_on(&mut self.postponed_since, now) {
                return Decision::KeyLocked;
            }
            self.deadline = now + RETRY_DEADLINE;
            self.is_redirected = false;
        } else if hint.is_none() && self.left.iter().any(Command::may_block) {
            return Decision::Block;
        }
        // A first attempt can spend all that time behind a script, and then be refused only for
        // what it was batched with, or for a missing body.
        let is_owed_retry = was_first && self.left.iter().any(|one| one.spec.is_write());
        if now >= self.deadline && !is_owed_retry {
            return Decision::TimedOut;
        }
        let pause = match hint {
            None => Some(self.backoff.next_pause()),
            // The first hint is followed at once. Stale hints must not bounce a command between
            // two nodes at full speed.
            Some(_) => mem::replace(&mut self.is_redirected, true).then_some(RETRY_PAUSE_MIN),
        };
        Decision::Resend { pause, hint }
    }
}

/// Whether a postponed request may be sent again. `since` keeps when it was first postponed.
pub(super) fn may_wait_on(since: &mut Option<Instant>, now: Instant) -> bool {
    now - *since.get_or_insert(now) < POSTPONED_MAX
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::router::tests::command;

    const DONE: Outcome = Outcome::Done(Reply::Ok);
    const NO_LEADER: Outcome = Outcome::NotApplied { leader: None };

    fn redirect() -> Outcome {
        Outcome::NotApplied { leader: Some("n2".into()) }
    }

    fn resend_after(pause_ms: u64) -> Decision {
        Decision::Resend { pause: Some(Duration::from_millis(pause_ms)), hint: None }
    }

    fn attempt(retry: &mut Retry, outcome: Outcome, now: Instant) -> Decision {
        retry.record(vec![outcome], |_, _| {});
        retry.decide(false, now)
    }

    #[test]
    fn a_write_of_unknown_outcome_is_never_retried() {
        let commands = ["INCR a", "INCR b", "INCR c"].map(command);
        for rejection in [NO_LEADER, redirect(), Outcome::postponed()] {
            let mut retry = Retry::new(&commands, Instant::now());
            let mut replies = Vec::new();
            retry.record(vec![Outcome::Unknown, DONE, rejection], |_, reply| replies.push(reply));
            assert!(matches!(retry.decide(false, Instant::now()), Decision::Resend { .. }));
            assert!(matches!(retry.left(), [only] if only.args == commands[2].args));
            retry.record(vec![Outcome::Unknown], |_, reply| replies.push(reply));
            assert!(retry.left().is_empty());
            assert_eq!(replies, [None, Some(Reply::Ok), None]);
        }
    }

    #[test]
    fn pauses_grow_until_the_deadline_and_progress_resets_both() {
        let (commands, start) = (["GET a", "GET b"].map(command), Instant::now());
        let mut retry = Retry::new(&commands, start);
        for pause_ms in [2, 4, 8, 16, 32, 50, 50] {
            assert_eq!(attempt(&mut retry, NO_LEADER, start), resend_after(pause_ms));
        }
        assert_eq!(attempt(&mut retry, DONE, start + RETRY_DEADLINE), resend_after(2));
        assert_eq!(attempt(&mut retry, NO_LEADER, start + 2 * RETRY_DEADLINE), Decision::TimedOut);
    }

    #[test]
    fn only_the_first_hint_is_followed_at_once() {
        let (commands, now) = ([command("BLPOP q 0")], Instant::now());
        let mut retry = Retry::new(&commands, now);
        for pause in [None, Some(RETRY_PAUSE_MIN), Some(RETRY_PAUSE_MIN)] {
            let expected = Decision::Resend { pause, hint: Some("n2".into()) };
            assert_eq!(attempt(&mut retry, redirect(), now), expected);
        }
    }

    #[test]
    fn only_a_write_gets_a_second_attempt_after_the_deadline() {
        let (read, write) = ([command("GET a")], [command("INCR a")]);
        let start = Instant::now();
        let late = start + RETRY_DEADLINE;
        assert_eq!(attempt(&mut Retry::new(&read, start), NO_LEADER, late), Decision::TimedOut);
        let mut retry = Retry::new(&write, start);
        assert_eq!(attempt(&mut retry, NO_LEADER, late), resend_after(2));
        assert_eq!(attempt(&mut retry, NO_LEADER, late), Decision::TimedOut);
    }

    #[test]
    fn a_blocking_command_waits_here_for_neither_a_leader_nor_a_lock() {
        let (commands, now) = ([command("BLPOP q 0")], Instant::now());
        let decide = |outcome| attempt(&mut Retry::new(&commands, now), outcome, now);
        assert_eq!(decide(NO_LEADER), Decision::Block);
        assert_eq!(decide(Outcome::postponed()), Decision::KeyLocked);
    }

    #[test]
    fn each_postponed_command_waits_for_an_hour() {
        let (commands, start) = (["INCR a", "INCR b"].map(command), Instant::now());
        let mut retry = Retry::new(&commands, start);
        let (half, hour) = (start + POSTPONED_MAX / 2, start + POSTPONED_MAX);
        assert_eq!(attempt(&mut retry, Outcome::postponed(), start), resend_after(2));
        assert_eq!(attempt(&mut retry, Outcome::postponed(), half), resend_after(4));
        assert!(retry.was_postponed());
        retry.record(vec![DONE, Outcome::postponed()], |_, _| {});
        assert_eq!(retry.decide(false, hour), resend_after(2));
        let end = hour + POSTPONED_MAX;
        assert_eq!(attempt(&mut retry, Outcome::postponed(), end), Decision::KeyLocked);
    }

    #[test]
    fn a_postponed_write_is_claimed_and_the_next_gets_its_full_time() {
        let (commands, start) = (["INCR a", "INCR b"].map(command), Instant::now());
        let mut retry = Retry::new(&commands, start);
        retry.record_rejection(None);
        assert_eq!(retry.decide(true, start), resend_after(2));
        retry.record(vec![Outcome::postponed()], |_, _| {});
        assert_eq!(retry.decide(true, start), Decision::Claim);
        retry.record(vec![DONE], |_, _| {});
        let late = start + RETRY_DEADLINE;
        retry.restart(late);
        assert_eq!(retry.left().len(), 1);
        assert_eq!(attempt(&mut retry, NO_LEADER, late), resend_after(2));
    }
}
