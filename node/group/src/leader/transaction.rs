//! How a group's leader watches keys and executes transactions.
//!
//! The commands of a transaction are evaluated one by one, each with its own timestamp, into a
//! draft: an overlay on top of the proposer's overlay. Only a complete transaction is moved from
//! there into the open entry, so one that turns out to be too large has written nothing, and no
//! transaction spans entries.
//!
//! Watches live in the proposer's overlay, which sees every write, and are lost with the proposer:
//! only the proposer that started watching a key can consider it unchanged. A watch is confirmed
//! only after everything evaluated before it has taken effect, so the client's next read is at
//! least as new.

mod flush;
mod timer;

use crate::leader::admission::Admission;
use crate::leader::resends::Fingerprint;
use crate::leader::script::Ended;
use crate::leader::{Leader, LeaderClock, POSTPONED_BYTES};
use crate::messages::exec::Outcome;
use crate::messages::transaction::{Ask, Transaction, Watch, WatchStart, watch_reply};
use crate::proposer::jobs::ExecJob;
use crate::proposer::{JobId, Proposer};
use bytes::Bytes;
use flotilla_base::threads::{LongWork, cpu_time};
use flotilla_eval::large_writes::KeyLocked;
use flotilla_eval::{EvalContext, MeteredRows, MissedDeletes, Txn, WRITE_BYTES_MAX};
use flotilla_model::view::{Overlay, Rows, View};
use flotilla_protocol::command::{Command, Family, Id};
use flotilla_protocol::resp::{COMMAND_REPLY_BYTES_MAX, Reply};
use flotilla_topology::slot::Slot;
use flotilla_topology::stamp::Stamp;
use std::io;
use std::time::Duration;
use timer::Timer;
use tokio::sync::oneshot;

/// The memory of a draft above which the transaction is aborted at once. It exceeds the write limit
/// of a transaction, because rows take more space in a draft than in an entry.
const DRAFT_BYTES_MAX: usize = 64 << 20;

/// The reply of a transaction or a script, or its command that has to wait for a large one.
pub(super) type Drafted = Result<Reply, Command>;

/// The writes and replies of a transaction or a script so far.
pub(super) struct Draft {
    timer: Timer,
    pub(super) overlay: Overlay,
    missed_deletes: MissedDeletes,
    /// This command has to wait for a large one, so the draft is dropped and its request sent again.
    postponed: Option<Command>,
    replies: Vec<Reply>,
    reply_bytes: usize,
    /// The error of a flush that stopped half way. The draft must be discarded.
    failed_flush: Option<Reply>,
    /// The timestamps of the first and the last command that may have effects.
    stamps: Option<(Stamp, Stamp)>,
    /// A command saw a key expire that is still live by the applied clock, so the entry must
    /// advance that clock.
    ticks: bool,
    /// The slot of its first key, which in a synced namespace may be the only one.
    pub(super) slot: Option<Slot>,
    pub(super) is_transaction: bool,
    /// The CPU time of a transaction's scripts. They share one time limit.
    pub(super) script_time: Duration,
}

impl Draft {
    fn new() -> Draft {
        let mut overlay = Overlay::new();
        overlay.begin(1);
        Draft {
            timer: Timer::default(),
            overlay,
            missed_deletes: MissedDeletes::default(),
            postponed: None,
            replies: Vec::new(),
            reply_bytes: 0,
            failed_flush: None,
            stamps: None,
            ticks: false,
            slot: None,
            is_transaction: false,
            script_time: Duration::ZERO,
        }
    }

    pub(super) fn is_postponed(&self) -> bool {
        self.postponed.is_some()
    }

    /// Whether anything was written.
    pub(super) fn has_writes(&self) -> bool {
        !self.overlay.entry_is_empty()
    }

    /// An error if the draft exceeds its memory limit, cannot hold a whole flush, or is postponed.
    pub(super) fn too_large(&self) -> Option<Reply> {
        if self.is_postponed() {
            return Some(key_locked());
        }
        let is_full = self.overlay.entry_bytes() + self.missed_deletes.bytes() > DRAFT_BYTES_MAX;
        self.failed_flush.clone().or_else(|| is_full.then(too_much))
    }

    /// Discards the draft's writes, and returns `error`. Keys that it saw expire stay expired.
    pub(super) fn discard(&mut self, error: Reply) -> Reply {
        if !self.ticks {
            self.stamps = None;
        }
        error
    }

    /// An error if the draft has exceeded a limit on its size.
    fn refusal(&self) -> Option<Reply> {
        if self.reply_bytes > COMMAND_REPLY_BYTES_MAX {
            let line = "ERR not executed: the replies of this transaction are larger than 48 MiB";
            return Some(Reply::error(line));
        }
        self.too_large()
    }
}

fn key_locked() -> Reply {
    Reply::error(KeyLocked.to_string())
}

fn too_much() -> Reply {
    Reply::error(format!(
        "ERR not executed: a transaction may write at most {WRITE_BYTES_MAX} bytes: split it"
    ))
}

impl Proposer {
    /// Whether a watched key is known to have neither changed nor expired.
    fn is_unchanged(&self, watch: &Watch, now_ms: u64) -> bool {
        let WatchStart { term, run: proposer, change, end_ms } = watch.since;
        let expired = end_ms != 0 && end_ms <= now_ms;
        let ours = term == self.term && proposer == self.number;
        let watches = &self.overlay.watches;
        ours && !expired && watches.is_unchanged(self.policy.slot(&watch.key), &watch.key, change)
    }
}

impl Leader {
    /// Evaluates a request other than plain commands, as one job with one outcome.
    pub(crate) fn ask(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        ask: &Ask,
        answer: oneshot::Sender<Vec<Outcome>>,
    ) -> io::Result<()> {
        let job = self.run.begin_job(Box::new(ExecJob::new(1, answer)), clock.now);
        let evaluated = self.evaluate_ask(rows, clock, ask, job);
        self.run.end_job(job);
        if evaluated.is_ok() && self.run.is_entry_full() {
            self.close();
        }
        evaluated
    }

    fn evaluate_ask(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        ask: &Ask,
        job: JobId,
    ) -> io::Result<()> {
        if self.admit_ask(rows, job, ask)? != Admission::Evaluate {
            return Ok(());
        }
        match ask {
            Ask::Events(setting) => self.configure_events(rows, clock, *setting, job),
            Ask::Transfer(step, ask) => {
                self.policy.events.transfer = Some(*step);
                let evaluated = self.evaluate_ask(rows, clock, ask, job);
                self.policy.events.transfer = None;
                evaluated
            }
            Ask::WriteAndWatch(command) => self.write_and_watch(rows, clock, command, job),
            Ask::Deletion(note) => self.note_deletion(rows, clock, note, job),
            Ask::Backup(step) => self.backup_step(rows, clock, step, job),
            Ask::Watch(keys) => self.watch(rows, clock, keys, job),
            Ask::Transact(transaction) => {
                self.transaction(rows, clock, (job, 0), transaction).map(drop)
            }
        }
    }

    /// Evaluates a transaction of a job into the open entry, and returns the size of its reply.
    pub(super) fn transaction(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        (job, index): (JobId, usize),
        transaction: &Transaction,
    ) -> io::Result<usize> {
        if self.resends.may_be_resend(|| Fingerprint::of_transaction(transaction)) {
            self.run.postpone(job, index);
            return Ok(POSTPONED_BYTES);
        }
        let drafted = self.transact(rows, clock, transaction, (job, index))?;
        let bytes = drafted.as_ref().map_or(POSTPONED_BYTES, Reply::size);
        self.record_drafted((job, index), drafted);
        Ok(bytes)
    }

    fn watch(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        keys: &[Bytes],
        job: JobId,
    ) -> io::Result<()> {
        let at = self.next_context(rows, clock, false)?;
        let proposer = &mut self.run;
        let mut expiries = Vec::with_capacity(keys.len());
        let mut change = 0;
        for key in keys {
            let txn =
                Txn::new(View::new(rows, &mut proposer.overlay), at).with_policy(&self.policy);
            expiries.push(flotilla_eval::end_of_key(&txn, key)?);
            change = proposer.overlay.watches.watch(self.policy.slot(key), key, clock.now);
        }
        let since = WatchStart { term: proposer.term, run: proposer.number, change, end_ms: 0 };
        proposer.record(job, 0, watch_reply(since, expiries));
        proposer.add(job, 0, None, false);
        Ok(())
    }

    /// Evaluates a transaction into the open entry. The caller records the reply.
    pub(super) fn transact(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        transaction: &Transaction,
        at: (JobId, usize),
    ) -> io::Result<Drafted> {
        let now_ms = self.run.clock_at(clock.wall_ms).ms();
        let unchanged = |watch: &Watch| self.run.is_unchanged(watch, now_ms);
        let mut draft = Draft { is_transaction: true, ..self.begin_draft() };
        let reply = match transaction.watches.iter().all(unchanged) {
            true => self.execute_transaction(rows, clock, transaction, &mut draft)?,
            false => {
                metrics::counter!("flotilla_transactions_total", "outcome" => "changed")
                    .increment(1);
                Reply::NullArray
            }
        };
        Ok(self.add_draft(at, draft, reply))
    }

    /// An empty draft on top of the proposer's overlay.
    pub(super) fn begin_draft(&self) -> Draft {
        let mut draft = Draft::new();
        draft.overlay.watches = self.run.overlay.watches.for_draft();
        draft
    }

    /// Adds a command whose draft was adopted or discarded to the open entry.
    pub(super) fn add_draft(
        &mut self,
        (job, index): (JobId, usize),
        draft: Draft,
        reply: Reply,
    ) -> Drafted {
        if let Some(command) = draft.postponed {
            return Err(command);
        }
        if draft.stamps.is_some() {
            self.record_reply(&reply);
        }
        let (first, last) = draft.stamps.unzip();
        self.run.add(job, index, first, draft.ticks);
        if last > first {
            self.run.add(job, index, last, draft.ticks);
        }
        Ok(reply)
    }

    pub(super) fn record_drafted(&mut self, (job, index): (JobId, usize), drafted: Drafted) {
        match drafted {
            Ok(reply) => self.run.record(job, index, reply),
            Err(_) => self.run.postpone(job, index),
        }
    }

    /// Moves a draft's writes into the open entry. If they are too large, it discards them.
    pub(super) fn adopt(&mut self, rows: &dyn Rows, draft: &mut Draft) -> Result<(), Reply> {
        if draft.is_postponed() {
            return Err(key_locked());
        }
        let bytes = View::new(rows, &mut draft.overlay).log_bytes();
        let batch = draft.overlay.finish();
        if bytes > WRITE_BYTES_MAX {
            return Err(draft.discard(too_much()));
        }
        self.maintenance.moved |= !batch.is_empty();
        self.run.overlay.watches.mute(true);
        let mut view = View::new(rows, &mut self.run.overlay);
        view.reserve(bytes.saturating_sub(batch.bytes()));
        batch.write_to(&mut view);
        view.adopt_ranges(&mut draft.overlay);
        self.run.overlay.watches.adopt(std::mem::take(&mut draft.overlay.watches));
        Ok(())
    }

    /// Evaluates the branch that the conditions select, and moves its writes into the open entry.
    fn execute_transaction(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        transaction: &Transaction,
        draft: &mut Draft,
    ) -> io::Result<Reply> {
        let met = match self.is_met(rows, clock, transaction, draft)? {
            Ok(met) => met,
            Err(reply) => return Ok(reply),
        };
        let commands = if met { &transaction.then } else { &transaction.otherwise };
        let (mut polled, mut thread) = (self.run.now(), LongWork::default());
        for (executed, command) in commands.iter().enumerate() {
            let elapsed = self.run.now() - polled;
            if elapsed >= timer::POLL_INTERVAL {
                polled += elapsed;
                thread.hand_over_tasks();
                self.large.add_script_time(elapsed);
                // Scripts that ran have a limit of their own. One that failed to compile counts here.
                draft.timer.record(cpu_time().saturating_sub(draft.script_time));
            }
            if executed > 0
                && let Some(reply) = draft.timer.refusal(&self.scripts.time_limit, executed)
            {
                return Ok(refused(draft, reply));
            }
            let reply = if command.spec.family != Family::Scripting {
                self.draft(rows, clock, command, draft)?
            } else {
                draft.slot = draft
                    .slot
                    .or_else(|| transaction.keys().next().map(|key| self.policy.slot(key)));
                match self.script(rows, clock, command, draft)? {
                    Ended::Replied(reply) | Ended::Failed(reply) => reply,
                    Ended::Stopped(error) => return Ok(refused(draft, error)),
                    Ended::NeedsBody => Reply::error("ERR the script was sent without its body"),
                }
            };
            draft.reply_bytes += reply.size();
            draft.replies.push(reply);
            if let Some(reply) = draft.refusal() {
                return Ok(refused(draft, reply));
            }
        }
        if let Err(error) = self.adopt(rows, draft) {
            return Ok(refused(draft, error));
        }
        metrics::counter!("flotilla_transactions_total", "outcome" => "done").increment(1);
        let replies = Reply::Array(std::mem::take(&mut draft.replies));
        Ok(match transaction.conditions.is_empty() {
            true => replies,
            false => Reply::Array(vec![Reply::Int(i64::from(met)), replies]),
        })
    }

    /// Whether all conditions are met. The inner error is the reply to the client.
    fn is_met(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        transaction: &Transaction,
        draft: &mut Draft,
    ) -> io::Result<Result<bool, Reply>> {
        for condition in &transaction.conditions {
            let at = self.next_context(rows, clock, false)?;
            let txn =
                Txn::new(View::new(rows, &mut self.run.overlay), at).with_policy(&self.policy);
            let mut met = flotilla_eval::is_met(&txn, condition)?;
            let mut ticks = txn.needs_tick();
            if txn.is_postponed() {
                let args = vec![Bytes::from_static(b"EXISTS"), condition.key.clone()];
                let read = Command::parse(args).expect("EXISTS takes any key");
                match self
                    .on_old_value(at, &read, |txn, _| flotilla_eval::is_met(txn, condition))?
                {
                    Some(old) => (met, ticks) = old,
                    None => draft.postponed = Some(read),
                }
            }
            self.note(at, draft, false, ticks);
            if met != Ok(true) {
                return Ok(met);
            }
        }
        Ok(Ok(true))
    }

    /// Evaluates one command into the draft, and returns its reply.
    pub(super) fn draft(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        command: &Command,
        draft: &mut Draft,
    ) -> io::Result<Reply> {
        if self.large.holds(command) {
            draft.postponed = Some(command.clone());
            return Ok(key_locked());
        }
        match command.spec.id {
            Id::FlushDb => self.draft_flush(rows, clock, command, draft),
            _ => self.draft_step(rows, clock, command, draft),
        }
    }

    /// Evaluates a command, or one step of a flush, under one timestamp.
    fn draft_step(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        command: &Command,
        draft: &mut Draft,
    ) -> io::Result<Reply> {
        let at = self.next_context(rows, clock, command.spec.is_write())?;
        let below = View::new(rows, &mut self.run.overlay);
        let below = MeteredRows::new(&below);
        let txn = Txn::new(View::new(&below, &mut draft.overlay), at).with_policy(&self.policy);
        let mut txn = txn.with_marks(&self.marks).with_missed_deletes(&mut draft.missed_deletes);
        let mut reply = flotilla_eval::command(&mut txn, command)?;
        below.detach(&mut reply);
        let (wrote, mut ticks) = (txn.wrote(), txn.needs_tick());
        if txn.is_postponed() {
            match self.read_old_value(at, command)? {
                Some(old) => (reply, ticks) = old,
                None => draft.postponed = Some(command.clone()),
            }
        }
        self.note(at, draft, wrote, ticks);
        if wrote {
            // Blocked clients are served in the order in which their keys were written.
            self.run.overlay.waited.foretell(command.keys());
        }
        Ok(reply)
    }

    /// Records the timestamp of a command that wrote, or that saw a key expire.
    pub(super) fn note(&mut self, at: EvalContext, draft: &mut Draft, wrote: bool, ticks: bool) {
        if ticks {
            // A key that this command saw expire must have expired for every later leader too.
            self.run.observe(at.stamp);
        }
        if wrote || ticks {
            let first = draft.stamps.map(|(first, _)| first).or(draft.missed_deletes.earliest());
            let first = first.unwrap_or(at.stamp);
            draft.stamps = Some((first, at.stamp));
        }
        draft.ticks |= ticks;
    }
}

/// Discards the draft of a transaction that broke a limit.
fn refused(draft: &mut Draft, reply: Reply) -> Reply {
    if !draft.is_postponed() {
        metrics::counter!("flotilla_transactions_total", "outcome" => "refused").increment(1);
    }
    draft.discard(reply)
}

#[cfg(test)]
mod tests;
