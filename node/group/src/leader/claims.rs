//! Answers [claims](crate::messages::claim): executes a copy's request as soon as its keys and the
//! rules of `resends` allow that, and otherwise notes what it waits for.
//!
//! At `reply_deadline_ms`, a large command that has begun gets `-UNKNOWN` and goes on. A request
//! that only waits for one gets `-TRYAGAIN`, and is not applied. If the leader has not answered at
//! all by then, the reply is `-UNKNOWN`, and it takes a resend to run a large command.

use super::admission::Admission;
use super::lock_polls::Obstacle;
use super::resends::{Fingerprint, Stage};
use super::{Leader, LeaderClock};
use crate::messages::claim::{Claim, Claimed, Client, Progress};
use crate::messages::exec::Outcome;
use crate::proposer::JobId;
use crate::proposer::jobs::ExecJob;
use flotilla_eval::{Txn, large_writes};
use flotilla_model::staged::WriteId;
use flotilla_model::view::{Rows, View};
use flotilla_protocol::command::{Command, Family};
use flotilla_protocol::resp::Reply;
use flotilla_topology::features::Feature;
use std::io;
use tokio::sync::oneshot;

/// The command of a request that may be large.
fn plain(request: &Claimed) -> Option<&Command> {
    match request {
        Claimed::Command(command) if command.spec.family != Family::Scripting => Some(command),
        _ => None,
    }
}

impl Leader {
    /// Whether an ordinary attempt must be postponed, so that its node sends a claim.
    #[inline]
    pub(super) fn needs_claim(&self, command: &Command) -> bool {
        let is_held = || command.spec.family != Family::Scripting && self.large.holds(command);
        (self.resends.are_claims_required && is_held())
            || self.resends.may_be_resend(|| Fingerprint::of_command(command))
    }

    /// Evaluates a claim as a job of its own.
    pub(super) fn claim(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        claimed: (&Claimed, &Claim),
        answer: oneshot::Sender<Vec<Outcome>>,
    ) -> io::Result<()> {
        let job = self.run.begin_job(Box::new(ExecJob::new(1, answer)), clock.now);
        let answered = self.answer_claim(rows, clock, job, claimed);
        self.run.end_job(job);
        answered?;
        self.large.review_last_pieces();
        self.wake(rows, clock, plain(claimed.0).is_some_and(|it| it.spec.is_blocking()))?;
        if self.run.is_entry_full() {
            self.close();
        }
        Ok(())
    }

    fn answer_claim(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        job: JobId,
        (request, claim): (&Claimed, &Claim),
    ) -> io::Result<()> {
        let may_write = claim.may_write() && !self.resends.is_committed(claim.id);
        let admission = match may_write {
            true => self.admit_commands((job, 0), request.commands()),
            false => Admission::Evaluate,
        };
        let progress = match (admission, claim.client) {
            (Admission::NotApplied, _) => return Ok(()),
            (Admission::Refused, _) => {
                self.resends.withdraw(claim.id);
                return Ok(());
            }
            // The last two come from nodes of 0.5.0, whose leaders kept replies.
            (_, Client::Answered | Client::Missed(_) | Client::Receiving) => {
                self.resends.withdraw(claim.id);
                Some(Progress::Ended(Reply::Ok))
            }
            _ => self.advance(rows, clock, job, (request, claim))?,
        };
        match progress {
            // Like any reply, it waits for the pending entries from which it was computed.
            Some(progress) => {
                self.run.record(job, 0, progress.into_reply());
                self.run.add(job, 0, None, false);
            }
            None => self.run.postpone(job, 0),
        }
        Ok(())
    }

    /// Takes a copy as far as it can go now. `None` if there is no news.
    fn advance(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        job: JobId,
        (request, claim): (&Claimed, &Claim),
    ) -> io::Result<Option<Progress>> {
        let plan = plain(request).and_then(|command| self.large.plan_of(command));
        let is_large = claim.reply.is_some() || plan.is_some();
        let Some(at) = self.resends.note_claim((request, claim), is_large, clock.now) else {
            return Ok(None);
        };
        let hidden = self.hidden_write(rows, clock, request, at)?;
        for changed in self.resends.replace(at, hidden, clock.now) {
            self.lock_polls.wake_copy(changed);
        }
        let copy = &self.resends.copies[at];
        let window_end = copy.window_end().filter(|end| clock.now < *end);
        let (reply, write) = match (copy.stage.clone(), &claim.reply) {
            (Stage::Replaced, _) => return self.give_way(rows, clock, (request, claim), at),
            (Stage::Committed(reply, write), _) => (reply, write),
            // The answer to its last claim was lost.
            (Stage::Ended(_), Some(reply)) => return Ok(Some(self.end(clock, at, claim, reply))),
            _ if let Some(end) = window_end => {
                plan.into_iter().for_each(|plan| self.large.keep(plan, clock.now));
                return Ok(self.leave_waiting(at, claim, Obstacle::Window(end)));
            }
            _ => match self.attempt(rows, clock, job, request)? {
                Ok(reply) if plan.is_some() && !reply.is_error() => {
                    // No other copy learns the reply before the end, see `resends`.
                    let known = plan.filter(|_| self.policy.allows(Feature::WaitingClaims));
                    let news = Progress::Committed(reply.clone(), known);
                    let ended = self.await_unlock(rows, clock, (request, claim), at, (reply, plan));
                    return Ok(Some(ended?.unwrap_or(news)));
                }
                Ok(reply) => return Ok(Some(self.end(clock, at, claim, &reply))),
                Err(obstacle) => return Ok(self.leave_waiting(at, claim, obstacle)),
            },
        };
        let ended = self.await_unlock(rows, clock, (request, claim), at, (reply, write))?;
        Ok(ended.or((!claim.has_begun && claim.reply.is_none()).then_some(Progress::Begun)))
    }

    /// Executes a request, unless it has to wait.
    fn attempt(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        job: JobId,
        request: &Claimed,
    ) -> io::Result<Result<Reply, Obstacle>> {
        let drafted = match request {
            Claimed::Transaction(transaction) => {
                self.transact(rows, clock, transaction, (job, 0))?
            }
            Claimed::Command(script) if script.spec.family == Family::Scripting => {
                let drafted = self.run_script(rows, clock, (job, 0), script)?;
                drafted
                    .unwrap_or_else(|| Ok(Reply::error("ERR the script was sent without its body")))
            }
            Claimed::Command(command) => match self.run_command(rows, clock, (job, 0), command)? {
                Some(reply) => Ok(reply),
                None if let Some(plan) = self.large.plan_of(command) => {
                    return Ok(Err(Obstacle::Plan(plan)));
                }
                None => Err(command.clone()),
            },
        };
        Ok(match drafted {
            Ok(reply) => Ok(reply),
            Err(postponed) => Err(self.obstacle_of(rows, clock, &postponed)?),
        })
    }

    fn leave_waiting(&mut self, at: usize, claim: &Claim, obstacle: Obstacle) -> Option<Progress> {
        let copy = &mut self.resends.copies[at];
        copy.is_large |= matches!(obstacle, Obstacle::Plan(_));
        (copy.stage, copy.obstacle) = (Stage::Waiting, Some(obstacle));
        ((copy.is_large || copy.has_replaced) && !claim.has_begun).then_some(Progress::Begun)
    }

    /// Ends a copy that is committed, if its keys are unlocked.
    fn await_unlock(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        (request, claim): (&Claimed, &Claim),
        at: usize,
        (reply, write): (Reply, Option<WriteId>),
    ) -> io::Result<Option<Progress>> {
        let Some(key) = self.locked_key(rows, clock, request.commands().flat_map(Command::keys))?
        else {
            return Ok(Some(self.end(clock, at, claim, &reply)));
        };
        let copy = &mut self.resends.copies[at];
        (copy.stage, copy.obstacle) = (Stage::Committed(reply, write), Some(Obstacle::Locked(key)));
        Ok(None)
    }

    fn end(&mut self, clock: LeaderClock, at: usize, claim: &Claim, reply: &Reply) -> Progress {
        let copy = &mut self.resends.copies[at];
        (copy.stage, copy.obstacle) = (Stage::Ended(clock.now), None);
        // The reply may have gone to another client, and this one may have closed only one side.
        if copy.is_inherited && claim.client != Client::Waiting {
            copy.stage = Stage::Replaced;
            return Progress::Replaced;
        }
        Progress::Ended(reply.clone())
    }

    /// Answers a copy that has yielded.
    fn give_way(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        (request, claim): (&Claimed, &Claim),
        at: usize,
    ) -> io::Result<Option<Progress>> {
        let successor = self.resends.successor(at, clock.now).map(|it| it.obstacle.clone());
        let progress = match (claim.client, successor) {
            (Client::Resent, Some(obstacle)) => {
                self.resends.copies[at].obstacle = obstacle;
                return Ok(None);
            }
            (Client::Resent, None) => Progress::Ended(Reply::Ok),
            // It carries the reply to a new leader for as long as that may be passed on.
            _ if claim.reply.is_some() => {
                let keys = request.commands().flat_map(Command::keys);
                if let Some(key) = self.locked_key(rows, clock, keys)? {
                    self.resends.copies[at].obstacle = Some(Obstacle::Locked(key));
                    return Ok(None);
                }
                Progress::Replaced
            }
            (_, Some(_)) => Progress::Replaced,
            (_, None) => {
                // Its first attempt may have begun a plan, which would hold the keys for nothing.
                plain(request).into_iter().for_each(|it| self.large.abandon(it, clock.now));
                Progress::Replaced
            }
        };
        if claim.reply.is_none() {
            self.resends.withdraw(claim.id);
        }
        Ok(Some(progress))
    }

    /// The committed write of a copy's request that no client can have seen, and that is still its
    /// result: the readers of its keys get the old values, or it is a removal that locks its key.
    fn hidden_write(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        request: &Claimed,
        at: usize,
    ) -> io::Result<Option<WriteId>> {
        let Some(command) = plain(request) else { return Ok(None) };
        let is_removal = command.keys().count() == 1;
        for write in self.resends.writes(at) {
            let context = self.next_context(rows, clock, false)?;
            let view = View::new(rows, &mut self.run.overlay);
            let txn = Txn::new(view, context).with_policy(&self.policy);
            if (is_removal || self.large.old.is_current(write, context.now_ms))
                && large_writes::is_pending(&txn, write)?
            {
                return Ok(Some(write));
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
pub(super) mod tests;
