//! Answers [claims](crate::messages::claim), and runs a command once although its client resends it.
//!
//! A *run* is one execution of a postponed write. One copy of the command owns it, and only that
//! copy's claims advance it. Once the owner has lost its client, an identical command of the same
//! user replaces it as the owner. A reply that is handed to the owner's node is kept until that node
//! says whether the client got it.
//!
//! Runs live in the leader's memory: after a change of leader the next claims register them again,
//! with the replies of those that are committed.
//!
//! At `reply_deadline_ms`, a large command that has begun gets `-UNKNOWN` and goes on. One that
//! only waits for another gets `-TRYAGAIN`, and is not applied. If the leader has not answered at
//! all by then, the reply is `-UNKNOWN`, and it takes a resend to run a large command.
//!
//! If a client closes within 100 ms of sending a small write, a resend takes its reply only while
//! the first copy runs, and never in the category `@fast`.
//!
//! These can still run twice:
//! * a command after another write to its keys, which may have undone it. For a large `LTRIM`,
//!   `LREM`, `ZREMRANGEBYRANK`, `XADD` or store into a source, that write must delete or replace a
//!   key, and for a large `RENAME` it must create the source again;
//! * a command whose client gives up just as the reply arrives, unless its close and a TCP reset
//!   both reach the node within 100 ms, without TLS or a proxy in between;
//! * a small write whose client gives up while it is being applied, as for any other write;
//! * transactions, scripts, and the commands of a resent pipeline that did not wait;
//! * a command whose resend follows a change of leader, if the first copy has ended or was
//!   committed through a node that has failed;
//! * writes beyond 256 that wait in one group, or beyond 2 MiB of them. Large commands have twice
//!   that.
//!
//! An identical command waits until one of the two clients is known to be gone, or both to have
//! waited side by side. A claim may have been delayed, so for a large command that takes two claims
//! of the owner. Ordinary attempts at the command are postponed while its run goes on or keeps a
//! reply, for at most 10 s after the last claim.

use super::home::Admission;
use super::{Leader, LeaderClock};
use crate::messages::claim::{CLIENT_TIMEOUT_MIN, Claim, Client, Progress};
use crate::messages::exec::Outcome;
use crate::proposer::JobId;
use crate::proposer::jobs::ExecJob;
use bytes::Bytes;
use flotilla_eval::{Comparison, Condition, Txn};
use flotilla_model::view::{Rows, View};
use flotilla_protocol::command::{Command, Flags, Id};
use flotilla_protocol::resp::Reply;
use std::collections::VecDeque;
use std::io;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// A resend may seem to precede the close of its first connection by this much.
const CLOSE_LAG_MAX: Duration = Duration::from_millis(250);
/// A command that arrives after a run's end is a resend only this soon after the close. It covers
/// a client's back-off and reconnection.
const BACKOFF_MAX: Duration = Duration::from_secs(3);
/// An owner without a claim for this long has lost its node, and so its client. An automatic
/// home may hold the answer to a claim for 6 s.
const SILENCE_MAX: Duration = Duration::from_secs(7);
/// A run is forgotten this long after its last claim. A resent pipeline has that long to get to it.
const KEPT_FOR: Duration = Duration::from_secs(10);
/// The most runs of commands that only wait, and the bytes of their commands. Large commands may
/// use twice as much. A command beyond that runs for each of its copies.
const RUNS_MAX: usize = 256;
const COMMAND_BYTES_MAX: usize = 2 << 20;
/// A resend gets an unknown outcome instead of a larger reply.
const REPLY_BYTES_MAX: usize = 16 << 10;
/// How many of its former owners a run remembers. Each learns of it with its next claim.
const REPLACED_MAX: usize = 16;

/// One copy of a command, as its claims describe it.
#[derive(Clone, Copy)]
struct Sent {
    id: u64,
    connection: u64,
    /// When it was sent. This is too late by the least delay of its claims.
    at: Instant,
    /// How long its client is known to have waited.
    waited: Duration,
    is_gone: bool,
    claimed: Instant,
    /// When the claim before the last one arrived. The last one was made after that.
    claimed_before: Option<Instant>,
}

impl Sent {
    fn of(claim: &Claim, now: Instant) -> Sent {
        let (waited, is_gone) = match claim.client {
            Client::Gone(after) => (after, true),
            _ => (claim.age, false),
        };
        let at = now.checked_sub(claim.age).unwrap_or(now);
        Sent {
            id: claim.id,
            connection: claim.connection,
            at,
            waited,
            is_gone,
            claimed: now,
            claimed_before: None,
        }
    }

    fn is_silent(&self, now: Instant) -> bool {
        now >= self.claimed + SILENCE_MAX
    }

    /// Whether its client is not known to have waited beside that of `later`. A busy node may read
    /// two copies at once, and in either order.
    fn precedes(&self, later: &Sent) -> bool {
        self.at + self.waited <= later.at + CLOSE_LAG_MAX
    }

    /// Whether its next claim may show that it precedes `later`, because the last one was delayed.
    fn may_precede(&self, later: &Sent) -> bool {
        self.claimed_before.is_none_or(|then| !self.is_gone && then <= later.at + CLOSE_LAG_MAX)
    }

    /// Whether its client did not wait for a reply.
    fn is_fire_and_forget(&self) -> bool {
        self.is_gone && self.waited < CLIENT_TIMEOUT_MIN
    }
}

struct Run {
    user: Bytes,
    command: Command,
    owner: Sent,
    replaced: VecDeque<u64>,
    is_large: bool,
    /// Set from the commit until a client has got it.
    reply: Option<Reply>,
    ended: Option<Instant>,
    /// When the reply was handed to the owner's node, unless the client is known to have missed it.
    handed: Option<Instant>,
    /// A later write may have undone it, so an identical command must run again.
    is_superseded: bool,
}

impl Run {
    fn is_of(&self, command: &Command, claim: &Claim) -> bool {
        self.user == claim.user && self.command == *command
    }

    /// Whether `later` is a resend of `first`, given that `first` has lost its client.
    fn is_resend(&self, first: &Sent, later: &Sent) -> bool {
        // Many producers may each send the same INCR or RPUSH, and disconnect.
        let is_event = !self.is_large
            && self.command.spec.flags.has(Flags::FAST)
            && (first.is_fire_and_forget() || later.is_fire_and_forget());
        let is_one_pipeline = first.connection == later.connection && later.is_gone;
        first.precedes(later) && !is_event && !is_one_pipeline
    }

    fn passes_to(&self, sent: &Sent) -> bool {
        let owner = &self.owner;
        let is_in_time = self.ended.is_none_or(|ended| {
            self.reply.is_some() && sent.at <= ended.max(owner.at + owner.waited + BACKOFF_MAX)
        });
        (owner.is_gone || (owner.is_silent(sent.claimed) && self.ended.is_none()))
            && is_in_time
            && self.handed.is_none()
            && !self.is_superseded
            && self.is_resend(owner, sent)
    }

    /// Whether it takes a further claim to tell if `sent` is another copy of this run's command.
    fn is_undecided_on(&self, sent: &Sent) -> bool {
        let owner = &self.owner;
        let may_lose_a_client = match self.ended {
            None => {
                (!owner.is_gone && owner.precedes(sent))
                    || (self.is_large && owner.may_precede(sent))
            }
            // The reply waits for the later commands of its connection, so they must not wait for it.
            Some(_) if !self.is_delivering() || owner.connection == sent.connection => {
                return false;
            }
            Some(_) => owner.precedes(sent),
        };
        !owner.is_silent(sent.claimed)
            && (may_lose_a_client || (!sent.is_gone && sent.precedes(owner)))
    }

    /// Whether the owner's node has yet to say if the client got the reply.
    fn is_delivering(&self) -> bool {
        self.handed.is_some() && self.reply.is_some()
    }

    /// Whether a later write supersedes it. Most writes to its keys do, since to skip an intended
    /// command is worse than to repeat one. A large command that would change more each time is
    /// superseded only by the deletion or replacement of a key.
    fn yields_to(&self, write: &Command) -> bool {
        let id = self.command.spec.id;
        let touches = |key: &Bytes| write.keys().any(|it| it == key);
        if write.spec.id == Id::FlushDb {
            return true;
        }
        if self.is_large && matches!(id, Id::Rename | Id::RenameNx) {
            return self.command.first_key().is_some_and(touches);
        }
        let keys: Vec<_> = self.command.keys().collect();
        let reads_its_result = keys.iter().enumerate().any(|(at, key)| at > 0 && *key == keys[0]);
        let adds_up =
            reads_its_result || matches!(id, Id::Ltrim | Id::Lrem | Id::ZremRangeByRank | Id::Xadd);
        let replaces =
            matches!(write.spec.id, Id::Del | Id::Unlink | Id::Rename | Id::Restore | Id::Copy);
        keys.into_iter().any(touches) && (replaces || !(self.is_large && adds_up))
    }

    /// A first copy can come after its resend: to a new leader, later in a pipeline, or through a
    /// busy node. One that was sent after the reply is the client's next command.
    fn has_replaced(&self, sent: &Sent) -> bool {
        let owner = &self.owner;
        let may_be_earlier = sent.at <= owner.at
            || (!owner.is_gone && self.handed.is_none_or(|handed| sent.at < handed));
        self.replaced.contains(&sent.id)
            || (sent.is_gone
                && may_be_earlier
                && sent.connection != owner.connection
                && self.is_resend(sent, owner))
    }

    fn is_driven(&self, now: Instant) -> bool {
        self.ended.is_none() && !self.owner.is_silent(now)
    }

    fn note_replaced(&mut self, id: u64) {
        if !self.replaced.contains(&id) {
            self.replaced.truncate(REPLACED_MAX - 1);
            self.replaced.push_front(id);
        }
    }
}

/// How a claim relates to the runs.
enum Relation {
    /// It owns the run at this position.
    Owns(usize),
    Replaced,
    /// It is a resend if the client of a run turns out to be gone.
    Undecided,
    New,
}

/// A leader's runs.
#[derive(Default)]
pub(crate) struct Resends {
    /// Set once all nodes send claims. No other attempt commits a large command then, so none gets
    /// its reply before the keys are unlocked.
    pub(crate) are_claims_required: bool,
    runs: Vec<Run>,
}

impl Resends {
    /// Whether a node is waiting for the end of a large command that has committed.
    pub(super) fn owes_large_reply(&self, now: Instant) -> bool {
        self.runs.iter().any(|run| run.is_large && run.reply.is_some() && run.is_driven(now))
    }

    pub(super) fn expire(&mut self, now: Instant) {
        self.runs.retain(|run| now < run.owner.claimed + KEPT_FOR);
    }

    /// Call it for each command that writes.
    #[inline]
    pub(super) fn note_write(&mut self, write: &Command) {
        for run in self.runs.iter_mut().filter(|run| run.reply.is_some() && run.command != *write) {
            run.is_superseded = run.is_superseded || run.yields_to(write);
        }
    }

    fn relate(&mut self, command: &Command, claim: &Claim, sent: Sent) -> Relation {
        if let Some(at) = self.runs.iter().position(|run| run.owner.id == sent.id) {
            let owner = &mut self.runs[at].owner;
            // The claim that was delayed least gives the best estimate.
            *owner =
                Sent { at: owner.at.min(sent.at), claimed_before: Some(owner.claimed), ..sent };
            return Relation::Owns(at);
        }
        let find = |test: &dyn Fn(&Run) -> bool| {
            self.runs.iter().position(|run| run.is_of(command, claim) && test(run))
        };
        let replacing = find(&|run| run.has_replaced(&sent));
        let passing = find(&|run| run.passes_to(&sent));
        let undecided = find(&|run| run.is_undecided_on(&sent));
        match (replacing, passing) {
            (Some(at), _) => {
                let run = &mut self.runs[at];
                run.note_replaced(sent.id);
                if run.ended.is_none() && run.reply.is_none() {
                    run.reply.clone_from(&claim.reply);
                }
                Relation::Replaced
            }
            // A copy that is committed has a run of its own.
            _ if claim.reply.is_some() => Relation::New,
            (None, Some(at)) => {
                let run = &mut self.runs[at];
                run.note_replaced(run.owner.id);
                run.owner = sent;
                Relation::Owns(at)
            }
            (None, None) if undecided.is_some() => Relation::Undecided,
            (None, None) => Relation::New,
        }
    }

    /// Registers a run if there is room, and returns its position.
    fn add(
        &mut self,
        command: &Command,
        claim: &Claim,
        owner: Sent,
        is_large: bool,
    ) -> Option<usize> {
        let factor = 1 + usize::from(is_large);
        let bytes = || self.runs.iter().map(|run| run.command.size()).sum::<usize>();
        if claim.user.is_empty()
            || self.runs.len() >= RUNS_MAX * factor
            || bytes() + command.size() > COMMAND_BYTES_MAX * factor
        {
            return None;
        }
        // The arguments would pin the buffer that they arrived in.
        let args = command.args.iter().map(|arg| Bytes::copy_from_slice(arg)).collect();
        self.runs.push(Run {
            user: Bytes::copy_from_slice(&claim.user),
            command: Command { spec: command.spec, args },
            owner,
            replaced: VecDeque::new(),
            is_large,
            reply: None,
            ended: None,
            handed: None,
            is_superseded: false,
        });
        Some(self.runs.len() - 1)
    }

    /// Takes a copy's last claim, which says if its client has `missed` the reply, and when.
    fn settle(&mut self, id: u64, missed: Option<Duration>) {
        let Some(at) = self.runs.iter().position(|run| run.owner.id == id) else { return };
        let run = &mut self.runs[at];
        match missed {
            Some(after) => (run.owner.is_gone, run.owner.waited, run.handed) = (true, after, None),
            None if run.ended.is_some() && !run.replaced.is_empty() => run.reply = None,
            None => drop(self.runs.remove(at)),
        }
    }

    /// Notes that a copy's client still waits for its reply, and returns whether that is kept.
    fn note_receiving(&mut self, claim: &Claim, now: Instant) -> bool {
        let run = self.runs.iter_mut().find(|run| run.owner.id == claim.id && run.is_delivering());
        let Some(Run { owner, .. }) = run else { return false };
        owner.claimed = now;
        if !owner.is_gone {
            owner.waited = claim.age;
        }
        true
    }

    /// Ends a run. It stays if a resend may come, or its former owners have yet to hear of it.
    fn end(&mut self, at: usize, claim: &Claim, reply: &Reply, now: Instant) {
        let run = &mut self.runs[at];
        run.ended.get_or_insert(now);
        let has_timed_out = claim.client.has_timed_out();
        run.handed = (!has_timed_out).then_some(now);
        // A client that still waits may time out before the reply reaches it, and one that seems to
        // have left at once may have timed out before a busy node read its command.
        let is_retrying = !run.replaced.is_empty() && claim.client == Client::Waiting;
        let may_miss = has_timed_out || run.is_large || is_retrying;
        let is_kept = may_miss && (run.reply.is_some() || !reply.is_error());
        run.reply = is_kept.then(|| match reply.size() {
            ..=REPLY_BYTES_MAX => reply.clone(),
            _ => {
                Reply::error("UNKNOWN outcome: an earlier copy was applied, and its reply is lost")
            }
        });
        if run.reply.is_none() && run.replaced.is_empty() {
            self.runs.remove(at);
        }
    }
}

impl Leader {
    /// Whether an ordinary attempt must be postponed, so that its node sends a claim.
    #[inline]
    pub(super) fn needs_claim(&self, command: &Command) -> bool {
        let is_open =
            |run: &&Run| run.ended.is_none() || (run.reply.is_some() && !run.is_superseded);
        (self.resends.are_claims_required && self.large.holds(command))
            || self.resends.runs.iter().filter(is_open).any(|run| run.command == *command)
    }

    /// Evaluates a claim as a job of its own.
    pub(super) fn claim(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        command: &Command,
        claim: &Claim,
        answer: oneshot::Sender<Vec<Outcome>>,
    ) -> io::Result<()> {
        let job = self.run.begin_job(Box::new(ExecJob::new(1, answer)), clock.now);
        let answered = self.answer_claim(rows, clock, job, command, claim);
        self.run.end_job(job);
        answered?;
        self.wake(rows, clock, command.spec.is_blocking())?;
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
        command: &Command,
        claim: &Claim,
    ) -> io::Result<()> {
        if claim.may_write()
            && ((self.gate.is_closed()
                && self.admit_closed((job, 0), [command]) != Admission::Evaluate)
                || self.admit_to_disk((job, 0), [command]) != Admission::Evaluate)
        {
            return Ok(());
        }
        self.resends.expire(clock.now);
        let progress = match claim.client {
            Client::Waiting | Client::Gone(_) => self.advance(rows, clock, job, command, claim)?,
            Client::Answered => {
                self.resends.settle(claim.id, None);
                None
            }
            Client::Missed(after) => {
                self.resends.settle(claim.id, Some(after));
                None
            }
            Client::Receiving => {
                let is_kept = self.resends.note_receiving(claim, clock.now);
                (!is_kept).then_some(Progress::Ended(Reply::Ok))
            }
            Client::Resent => {
                let runs = &self.resends.runs;
                let waits =
                    runs.iter().any(|it| it.is_of(command, claim) && it.is_driven(clock.now));
                (!waits).then_some(Progress::Ended(Reply::Ok))
            }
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

    /// Takes a copy's run as far as it can go now. `None` if there is no news.
    fn advance(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        job: JobId,
        command: &Command,
        claim: &Claim,
    ) -> io::Result<Option<Progress>> {
        let sent = Sent::of(claim, clock.now);
        let owned = match self.resends.relate(command, claim, sent) {
            Relation::Owns(at) => Some(at),
            Relation::New => None,
            Relation::Replaced => return Ok(Some(Progress::Replaced)),
            Relation::Undecided => return Ok(None),
        };
        let run = owned.map(|at| &self.resends.runs[at]);
        let (has_replaced, has_ended) =
            run.map_or((false, false), |run| (!run.replaced.is_empty(), run.ended.is_some()));
        let mut reply = claim.reply.clone().or_else(|| run?.reply.clone());
        let is_large = if reply.is_some() {
            !has_ended
        } else {
            let was_staging = self.large.is_staging(command);
            reply = self.run_command(rows, clock, (job, 0), command)?;
            match &reply {
                Some(reply) => was_staging && !reply.is_error(),
                None => self.large.is_staging(command),
            }
        };
        let at = owned.or_else(|| {
            (is_large || reply.is_none())
                .then(|| self.resends.add(command, claim, sent, is_large))?
        });
        if let Some(at) = at.filter(|_| is_large) {
            let run = &mut self.resends.runs[at];
            run.is_large = true;
            run.reply.clone_from(&reply);
        }
        let Some(reply) = reply else {
            return Ok((!claim.has_begun && (is_large || has_replaced)).then_some(Progress::Begun));
        };
        if is_large && self.locks_any_key(rows, clock, command)? {
            return Ok(claim.reply.is_none().then_some(Progress::Committed(reply)));
        }
        if let Some(at) = at {
            self.resends.end(at, claim, &reply, clock.now);
        }
        Ok(Some(Progress::Ended(reply)))
    }

    fn locks_any_key(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        command: &Command,
    ) -> io::Result<bool> {
        let at = self.next_context(rows, clock, false)?;
        let txn = Txn::new(View::new(rows, &mut self.run.overlay), at).with_policy(&self.policy);
        for key in command.keys() {
            let exists =
                Condition { key: key.clone(), comparison: Comparison::Exists, value: Bytes::new() };
            if flotilla_eval::is_met(&txn, &exists)?.is_err() && txn.is_postponed() {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

#[cfg(test)]
mod tests;
