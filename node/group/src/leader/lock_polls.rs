//! Wakes the requests that wait for a large command.
//!
//! A node sends a [poll](crate::messages::lock_poll) for each. The leader keeps it under its
//! [`Obstacle`], and checks each obstacle once after a step of a large command, however many
//! requests wait for it. All polls time out together within [`WAIT_MAX`], and are sent again.
//!
//! No wake-up is lost: a poll's obstacle is checked when it arrives. A poll that finds no
//! obstacle, or the queue full, is answered at once, and its node retries after a pause.

use super::blocking::{WAIT_MAX, WAITERS_MAX, WaitResult};
use super::{Leader, LeaderClock};
use crate::messages::lock_poll::Waiter;
use bytes::Bytes;
use flotilla_eval::{Comparison, Condition, Txn};
use flotilla_model::staged::WriteId;
use flotilla_model::view::{Rows, View};
use flotilla_protocol::command::Command;
use std::collections::BTreeMap;
use std::io;
use std::time::Instant;
use tokio::sync::oneshot;

/// What a request waits for.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Obstacle {
    /// A resend may take its place until then. This variant sorts first.
    Window(Instant),
    /// Its own changes are being staged.
    Plan(WriteId),
    /// The group stages as many commands as it can.
    OtherPlans,
    /// This key is locked.
    Locked(Bytes),
    /// This key is locked, or held against writes.
    Held(Bytes),
}

struct Poll {
    copy: Option<u64>,
    answer: oneshot::Sender<WaitResult>,
}

impl Poll {
    fn end(self, result: WaitResult) {
        let _ = self.answer.send(result); // its node may have stopped waiting
    }
}

fn ready() -> WaitResult {
    WaitResult::Ready(Bytes::new())
}

/// A leader's polls, in the order of their arrival. There are at most [`WAITERS_MAX`].
#[derive(Default)]
pub(super) struct LockPolls {
    polls: BTreeMap<Obstacle, Vec<Poll>>,
    count: usize,
    timeout: Option<Instant>,
}

impl LockPolls {
    /// When [`Leader::review_lock_polls`] must be called next.
    pub(super) fn due(&self) -> Option<Instant> {
        match self.polls.keys().next()? {
            Obstacle::Window(end) => self.timeout.min(Some(*end)),
            _ => self.timeout,
        }
    }

    fn add(&mut self, obstacle: Obstacle, poll: Poll, now: Instant) {
        if self.count >= WAITERS_MAX {
            return poll.end(WaitResult::Full);
        }
        if self.polls.is_empty() {
            self.timeout = Some(now + WAIT_MAX);
        }
        self.count += 1;
        self.polls.entry(obstacle).or_default().push(poll);
    }

    fn end_all(&mut self, obstacle: &Obstacle, result: &WaitResult) {
        for poll in self.polls.remove(obstacle).unwrap_or_default() {
            self.count -= 1;
            poll.end(result.clone());
        }
    }

    /// Wakes a copy for which there is news.
    pub(super) fn wake_copy(&mut self, id: u64) {
        self.polls.retain(|_, polls| {
            for poll in polls.extract_if(.., |poll| poll.copy == Some(id)) {
                self.count -= 1;
                poll.end(ready());
            }
            !polls.is_empty()
        });
    }
}

impl Leader {
    /// Answers a poll now, or once its request may proceed.
    pub(crate) fn poll_lock(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        waiter: &Waiter,
        answer: oneshot::Sender<WaitResult>,
    ) -> io::Result<()> {
        let (copy, obstacle) = match waiter {
            Waiter::Copy(id) if self.resends.lacks_room(*id) => {
                Poll { copy: None, answer }.end(WaitResult::Full);
                return Ok(());
            }
            Waiter::Copy(id) => (Some(*id), self.resends.note_poll(*id, clock.now)),
            Waiter::Commands(commands) => {
                let mut found = commands.iter().map(|it| self.key_obstacle(rows, clock, it));
                (None, found.find_map(Result::transpose).transpose()?)
            }
        };
        if let Some(Obstacle::Plan(plan)) = obstacle {
            self.large.keep(plan, clock.now);
        }
        let poll = Poll { copy, answer };
        match obstacle {
            Some(obstacle) if self.is_in_the_way(rows, clock, &obstacle)? => {
                self.lock_polls.add(obstacle, poll, clock.now);
            }
            _ => poll.end(ready()),
        }
        Ok(())
    }

    /// Answers the polls whose obstacle has gone, and those that have timed out.
    pub(super) fn review_lock_polls(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
    ) -> io::Result<()> {
        let has_timed_out = self.lock_polls.timeout.is_some_and(|timeout| timeout <= clock.now);
        for obstacle in Vec::from_iter(self.lock_polls.polls.keys().cloned()) {
            if !self.is_in_the_way(rows, clock, &obstacle)? {
                self.lock_polls.end_all(&obstacle, &ready());
            } else if has_timed_out {
                self.lock_polls.end_all(&obstacle, &WaitResult::Nothing);
            }
        }
        Ok(())
    }

    /// What a command waits for that was just postponed.
    pub(super) fn obstacle_of(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        command: &Command,
    ) -> io::Result<Obstacle> {
        Ok(self.key_obstacle(rows, clock, command)?.unwrap_or(Obstacle::OtherPlans))
    }

    fn key_obstacle(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        command: &Command,
    ) -> io::Result<Option<Obstacle>> {
        if !command.spec.is_write() {
            let is_answered = self.large.old.of(command).is_some();
            let locked = self.locked_key(rows, clock, command.keys().filter(|_| !is_answered))?;
            return Ok(locked.map(Obstacle::Locked));
        }
        Ok(match command.keys().find(|key| self.large.holds_key(key)) {
            Some(held) => Some(Obstacle::Held(Bytes::copy_from_slice(held))),
            None => self.locked_key(rows, clock, command.keys())?.map(Obstacle::Held),
        })
    }

    fn is_in_the_way(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        obstacle: &Obstacle,
    ) -> io::Result<bool> {
        Ok(match obstacle {
            Obstacle::Window(end) => clock.now < *end,
            Obstacle::Plan(plan) => self.large.is_unready(*plan),
            Obstacle::OtherPlans => self.large.is_full(),
            // The write is refused now.
            Obstacle::Held(_) if self.gate.is_closed() => false,
            Obstacle::Held(key) if self.large.holds_key(key) => true,
            Obstacle::Held(key) | Obstacle::Locked(key) => {
                self.locked_key(rows, clock, [key])?.is_some()
            }
        })
    }

    /// The first of some keys that is locked. It is a copy, which pins no request's buffer.
    pub(super) fn locked_key<'k>(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        keys: impl IntoIterator<Item = &'k Bytes>,
    ) -> io::Result<Option<Bytes>> {
        let at = self.next_context(rows, clock, false)?;
        let txn = Txn::new(View::new(rows, &mut self.run.overlay), at).with_policy(&self.policy);
        for key in keys {
            let exists =
                Condition { key: key.clone(), comparison: Comparison::Exists, value: Bytes::new() };
            if flotilla_eval::is_met(&txn, &exists)?.is_err() && txn.is_postponed() {
                return Ok(Some(Bytes::copy_from_slice(key)));
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests;
