//! The sans-I/O logic of a group's leader. It evaluates client commands, batches and full syncs
//! from other clusters, cursor updates and garbage collection through one proposer, and produces
//! the entries to propose.
//!
//! The `driver` supplies work, time and proposal results; the simulator does the same without
//! disks, networks or clocks. Rules:
//! * Every write goes through here, in log order.
//! * An entry has one origin: a batch from another cluster never shares an entry with local
//!   commands.
//! * Each call is given the time as a [`LeaderClock`]. Time that passes during a call is read from
//!   the [`Timer`](crate::proposer::Timer) with which the proposer was started.

mod admission;
pub(crate) mod backup;
pub mod blocking;
mod claims;
pub(crate) mod home;
mod indexes;
pub(crate) mod large;
#[cfg(test)]
mod local_expiry_tests;
mod lock_polls;
pub mod maintenance;
mod merge;
#[cfg(test)]
mod notify_tests;
pub(crate) mod old_values;
mod overdue;
pub(crate) mod pacing;
mod policy;
mod recorded;
mod resends;
mod rollback_detection;
pub(crate) mod script;
mod space;
pub(crate) mod split;
pub(crate) mod transaction;
mod write_and_watch;

pub use script::libraries::library_code;
pub use script::versions;

use crate::context::{GroupContext, eval_context};
use crate::leader::admission::Admission;
use crate::leader::blocking::{Wait, WaitQueue, WaitResult};
use crate::leader::home::WriteGate;
use crate::leader::maintenance::Maintenance;
use crate::messages::claim::{Claim, Claimed};
use crate::messages::exec::{Outcome, REPLY_BYTES_MAX, queued_after_multi};
use crate::messages::recorded::{RECORDED_BYTES_MAX, ReplyAddress};
use crate::messages::sync::{AckedPosition, Answer, LeaderIs, RemoteAnswer, RemoteBatch};
use crate::messages::transaction::{Ask, Transaction};
use crate::proposer::jobs::{AnswerJob, EntryJob, ExecJob};
use crate::proposer::{ENTRY_BYTES_SOFT_MAX, EntryOutcome, Job, JobId, Proposal, Proposer};
use crate::sync::full::import::{self, StepResult};
use crate::sync::full::import_request::{ImportResult, StateRequest, StateStep};
use crate::sync::home::notice::{Notice, NoticeRequest};
use crate::sync::home::{Moment, follow_accepted_loss, settle};
use crate::sync::live_set::LiveSet;
use crate::sync::{batch, cursor, enable, incarnation, incomplete, lost_histories, reconcile};
use flotilla_eval::large_writes::Refusal;
use flotilla_eval::{EvalContext, MeteredRows, ScanCache, Txn};
use flotilla_model::view::{Rows, View};
use flotilla_model::{Parts, keys};
use flotilla_net::transport::PAYLOAD_BYTES_MAX;
use flotilla_protocol::command::{Command, Family, Id};
use flotilla_protocol::resp::Reply;
use flotilla_script::{Control, Sandbox};
use flotilla_topology::api::NamespaceHome;
use flotilla_topology::policy::Policy;
use flotilla_topology::stamp::{Hlc, Stamp};
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// A larger entry is never proposed: it could not be sent to a follower, and would stall the group.
/// Commands are refused earlier ([`flotilla_eval::COMMAND_BYTES_MAX`]), and maintenance works in
/// bounded steps.
const PROPOSAL_BYTES_MAX: usize = PAYLOAD_BYTES_MAX - (64 << 10);
const _: () = assert!(
    flotilla_eval::COMMAND_BYTES_MAX + RECORDED_BYTES_MAX + ENTRY_BYTES_SOFT_MAX
        < PROPOSAL_BYTES_MAX
);

/// A request that has run scripts or transactions for this long starts no further one. The rest is
/// not applied, and is sent again after the requests of other clients.
const SCRIPTS_TIME_MAX: Duration = Duration::from_millis(500);

/// What a postponed command counts as the size of its reply, so that no command overtakes it.
const POSTPONED_BYTES: usize = REPLY_BYTES_MAX + 1;

/// A request to a group's evaluator.
pub enum Work {
    /// Evaluate a connection's commands and transactions, in order.
    Exec {
        /// The commands to execute.
        commands: Vec<Command>,
        /// Receives one outcome for each command.
        answer: oneshot::Sender<Vec<Outcome>>,
    },
    /// Watch keys, or execute a transaction.
    Ask {
        /// The watch or transaction request.
        ask: Ask,
        /// Receives exactly one outcome.
        answer: oneshot::Sender<Vec<Outcome>>,
    },
    /// Block until one of several keys exists.
    Wait {
        /// The keys and the timeout.
        wait: Wait,
        /// Receives the result. It is dropped if this replica loses leadership.
        answer: oneshot::Sender<WaitResult>,
    },
    /// Merge a batch of another cluster.
    Remote {
        /// The batch to merge.
        batch: RemoteBatch,
        /// Receives the result, with this group's cursor in the source group's log.
        answer: oneshot::Sender<RemoteAnswer>,
    },
    /// Evaluate one step of a full sync from another cluster.
    State {
        /// The full-sync step.
        request: StateRequest,
        /// Receives the result.
        answer: oneshot::Sender<Answer<ImportResult>>,
    },
    /// Store the log position that a peer has acknowledged.
    LinkFloor {
        /// The acknowledged position to store.
        floor: AckedPosition,
        /// Receives the outcome of the entry.
        answer: oneshot::Sender<EntryOutcome>,
    },
    /// Adopt this set of live clusters, unless the group has a newer one.
    Live {
        /// The new set of live clusters.
        set: LiveSet,
        /// Receives the outcome of the entry.
        answer: oneshot::Sender<EntryOutcome>,
    },
    /// Follow the map's home of the namespace, unless a later one is known.
    Home {
        /// The assignment in the map.
        order: NamespaceHome,
    },
    /// Act on a notice about the home.
    Notice {
        /// The notice.
        request: NoticeRequest,
        /// Receives the outcome of the entry.
        answer: oneshot::Sender<EntryOutcome>,
    },
    /// Enable sync for the group, including its existing data.
    SwitchOn {
        /// Receives the outcome of the entry.
        answer: oneshot::Sender<EntryOutcome>,
    },
    /// Commit an entry that syncers ship at once, and that carries the id of the group's history.
    Announce {
        /// Receives the outcome of the entry.
        answer: oneshot::Sender<EntryOutcome>,
    },
    /// Commit a timestamp at or above this time, so that the keys due by then have expired on every
    /// replica.
    Tick {
        /// Milliseconds since 1970.
        at_ms: u64,
        /// Receives the outcome of the entry.
        answer: oneshot::Sender<EntryOutcome>,
    },
}

impl Work {
    /// Whether this is the traffic of an idle link: a peer's tick, an acknowledged position, or
    /// an audit's checkpoint.
    pub(crate) fn is_background(&self) -> bool {
        match self {
            Work::Remote { batch, .. } => batch.effects.is_empty(),
            Work::Notice { request, .. } => matches!(request.notice, Notice::Audit(_)),
            _ => matches!(self, Work::LinkFloor { .. }),
        }
    }

    /// Answers that the work was not applied, and names the leader if it is known.
    pub fn refuse(self, leader: Option<String>, term: u64) {
        let elsewhere = LeaderIs { node: leader.clone(), term };
        // Sending fails only if the requester has stopped waiting.
        match self {
            Work::Exec { commands, answer } => {
                let _ = answer.send(vec![Outcome::NotApplied { leader }; commands.len()]);
            }
            Work::Ask { answer, .. } => {
                let _ = answer.send(vec![Outcome::NotApplied { leader }]);
            }
            Work::Wait { answer, .. } => drop(answer.send(WaitResult::NotLeader { leader })),
            Work::Remote { answer, .. } => drop(answer.send(Answer::NotLeader(elsewhere))),
            Work::State { answer, .. } => drop(answer.send(Answer::NotLeader(elsewhere))),
            Work::Home { .. } => {}
            Work::LinkFloor { answer, .. }
            | Work::Live { answer, .. }
            | Work::Notice { answer, .. }
            | Work::SwitchOn { answer }
            | Work::Announce { answer }
            | Work::Tick { answer, .. } => drop(answer.send(EntryOutcome::NotApplied)),
        }
    }
}

/// The clocks of the leader's node at the start of a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaderClock {
    /// The wall clock, in milliseconds since 1970.
    pub wall_ms: u64,
    /// The group's clock in applied state.
    pub applied: Hlc,
    /// The monotonic clock, for timeouts.
    pub now: Instant,
}

/// The sans-I/O state of a group's leader.
pub struct Leader {
    context: Arc<GroupContext>,
    /// The name of the group's namespace, if the node has set it.
    pub(crate) namespace: Arc<OnceLock<String>>,
    /// The current proposer.
    pub run: Proposer,
    /// What commands may do.
    pub policy: Policy,
    /// The error that names the node or the limit, while the policy lacks space.
    pub(crate) space_error: Option<String>,
    proposals: Vec<Proposal>,
    pub(crate) maintenance: Maintenance,
    /// Clients blocked on keys.
    pub(crate) wait_queue: WaitQueue,
    rollback_detection: rollback_detection::Tracking,
    gate: WriteGate,
    /// The Lua state, once a script has needed it, and when it was last used.
    sandbox: Option<(Box<Sandbox>, Instant)>,
    /// The time limit and the kill switch of its scripts.
    pub(crate) scripts: Arc<Control>,
    /// Calls of scripts that mixed slots although their declared keys did not, by command.
    pub(crate) mixed_scripts: Arc<crate::tally::Tally<&'static str>>,
    pub(crate) waits: Arc<flotilla_base::waits::Waits>,
    /// Makes SPOP uniform, and lets scans in scripts and transactions resume without a search.
    marks: ScanCache,
    /// A restore is loading, so client commands are refused.
    restore_lock: bool,
    pub(crate) split: split::Splitting,
    pub(crate) large: large::LargeCommands,
    pub(crate) resends: resends::Resends,
    lock_polls: lock_polls::LockPolls,
    /// Set while work is evaluated whose reply is recorded.
    reply_address: Option<ReplyAddress>,
}

impl Leader {
    /// A leader that evaluates through this proposer.
    pub fn new(context: Arc<GroupContext>, proposer: Proposer) -> Leader {
        let (maintenance, wait_queue) = (Maintenance::default(), WaitQueue::default());
        Leader {
            context,
            namespace: Arc::default(),
            run: proposer,
            policy: Policy::UNRESTRICTED,
            space_error: None,
            proposals: Vec::new(),
            maintenance,
            wait_queue,
            rollback_detection: Default::default(),
            gate: WriteGate::default(),
            sandbox: None,
            scripts: Arc::default(),
            mixed_scripts: Arc::default(),
            waits: Arc::default(),
            marks: ScanCache::default(),
            restore_lock: false,
            split: Default::default(),
            large: Default::default(),
            resends: Default::default(),
            lock_polls: Default::default(),
            reply_address: None,
        }
    }

    /// Whether closed entries wait to be proposed.
    pub(crate) fn has_proposals(&self) -> bool {
        !self.proposals.is_empty()
    }

    /// Takes the entries that were closed since the last call. They must be proposed in this order.
    pub fn take_proposals(&mut self) -> Vec<Proposal> {
        std::mem::take(&mut self.proposals)
    }

    /// Evaluates work. An error means that a read failed partway. The overlay may then hold partial
    /// writes that must not be proposed, so the caller must stop the proposer.
    pub fn evaluate(&mut self, rows: &dyn Rows, clock: LeaderClock, work: Work) -> io::Result<()> {
        self.evaluate_with(rows, clock, work, None)
    }

    /// As [`Leader::evaluate`], for work that may be the one command or transaction of a claim.
    pub(crate) fn evaluate_with(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        work: Work,
        claim: Option<&Claim>,
    ) -> io::Result<()> {
        if self.split.is_closed() {
            self.follow_split(rows, clock)?;
        }
        let Some(work) = self.admit(work) else { return Ok(()) };
        self.large.note_arrival(&work);
        let is_tracked = self.gate.tracks(&work) && claim.is_none_or(Claim::may_write);
        match (work, claim) {
            (Work::Exec { mut commands, answer }, Some(claim)) => {
                self.claim(rows, clock, (&Claimed::Command(commands.remove(0)), claim), answer)?;
            }
            (Work::Ask { ask: Ask::Transact(transaction), answer }, Some(claim)) => {
                self.claim(rows, clock, (&Claimed::Transaction(transaction), claim), answer)?;
            }
            (work, _) => self.work(rows, clock, work)?,
        }
        if is_tracked {
            self.gate.note_write(self.run.clock_at(0));
        }
        self.review_pins(rows, clock)?;
        self.wake(rows, clock, false)
    }

    fn work(&mut self, rows: &dyn Rows, clock: LeaderClock, work: Work) -> io::Result<()> {
        match work {
            Work::Exec { commands, answer } => self.exec(rows, clock, &commands, answer),
            Work::Ask { ask, answer } => self.ask(rows, clock, &ask, answer),
            Work::Wait { wait, answer } => self.wait(rows, clock, wait, answer),
            Work::Remote { batch, answer } => self.merge_batch(rows, clock, &batch, answer),
            Work::State { request, answer } => {
                if !self.may_merge_state(rows)? {
                    let reason = flotilla_topology::refusal::installing();
                    let _ = answer.send(Answer::Refused { reason });
                    return Ok(());
                }
                self.close();
                let since = self.watch_sources(clock.now);
                self.state(rows, clock, &request, answer)?;
                self.outdate_changed(since);
                self.close();
                self.reload_home(rows, clock)
            }
            Work::Home { order } => self.follow_home(rows, clock, &order),
            Work::Notice { request, answer } => self.take_notice(rows, clock, &request, answer),
            Work::LinkFloor { floor, answer } => self.entry(clock, answer, |proposer, _| {
                batch::store_acked_position(proposer, rows, &floor)
            }),
            Work::Live { set, answer } => {
                let context = Arc::clone(&self.context);
                self.entry(clock, answer, |proposer, stamp| {
                    let moment = Moment::new(proposer, stamp.hlc);
                    let mut view = View::new(rows, &mut proposer.overlay);
                    // Entries that are settled must go before a fence would keep them.
                    lost_histories::follow(&mut view, &context, moment, None)?;
                    let known = LiveSet::read(&view)?;
                    let mut set = match known {
                        Some(known) if known.version >= set.version => known,
                        known => {
                            let cursors = cursor::read_view(&view)?;
                            let set = set.after(known.clone(), &cursors);
                            let known = known.unwrap_or_default();
                            // A paused peer is removed without a fence.
                            let gone = &(&known.live - &set.live) | &set.fenced;
                            incomplete::stop_waiting_for(&mut view, moment, &gone)?;
                            view.put(keys::single(keys::LIVE), set.encode(), Parts::NONE);
                            follow_accepted_loss(&mut view, &context, (&known, &cursors))?;
                            set
                        }
                    };
                    let is_new_incarnation = !incarnation::is_current(&view, &context)?;
                    if is_new_incarnation && set.unbar_live(&cursor::read_view(&view)?) {
                        view.put(keys::single(keys::LIVE), set.encode(), Parts::NONE);
                    }
                    import::abort_refused(&mut view, &set, is_new_incarnation)?;
                    reconcile::follow(&mut view, context.slots, &set)?;
                    incarnation::follow(&mut view, &context, &set)?;
                    lost_histories::follow(&mut view, &context, moment, None)?;
                    settle(&mut view, &context, moment, None)
                })?;
                self.reload_home(rows, clock)
            }
            Work::SwitchOn { answer } => {
                if !self.may_enable_sync(rows)? {
                    let _ = answer.send(EntryOutcome::NotApplied); // the node asks again
                    return Ok(());
                }
                self.close(); // earlier writes have no timestamps
                let context = Arc::clone(&self.context);
                self.entry(clock, answer, |proposer, stamp| {
                    enable::switch_on(&context, proposer, rows, *stamp)
                })?;
                self.close();
                self.follow_history(rows, clock)
            }
            Work::Announce { answer } => self.announce(rows, clock, answer),
            Work::Tick { at_ms, answer } => {
                let tick = self.context.stamp_at_ms(at_ms);
                self.entry(clock, answer, |proposer, stamp| {
                    proposer.observe(tick);
                    *stamp = (*stamp).max(tick);
                    Ok(())
                })
            }
        }
    }

    fn exec(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        commands: &[Command],
        answer: oneshot::Sender<Vec<Outcome>>,
    ) -> io::Result<()> {
        let job = ExecJob::new(commands.len(), answer);
        let job = self.run.begin_job(Box::new(job), clock.now);
        let mut failed = Ok(());
        let mut bytes = 0;
        let (mut first_script, mut next) = (None, 0);
        let mut is_late = |now: Instant| now - *first_script.get_or_insert(now) > SCRIPTS_TIME_MAX;
        while let Some(command) = commands.get(next) {
            if self.run.is_stopped() || bytes > REPLY_BYTES_MAX {
                break; // the remaining commands are not applied, and will be retried
            }
            let (index, is_multi) = (next, command.spec.id == Id::Multi);
            let atomic = match is_multi {
                true => queued_after_multi(&commands[index..]),
                false => Some(std::slice::from_ref(command)),
            };
            let Some(atomic) = atomic else { break };
            next += if is_multi { atomic.len() + 2 } else { 1 };
            match self.admit_commands((job, index), atomic) {
                Admission::Evaluate => {}
                Admission::Refused => continue,
                Admission::NotApplied => break,
            }
            let evaluated = if is_multi {
                if is_late(self.run.now()) {
                    break;
                }
                let transaction = Transaction { then: atomic.to_vec(), ..Transaction::default() };
                self.transaction(rows, clock, (job, index), &transaction)
            } else if self.needs_claim(command) {
                self.run.postpone(job, index);
                break;
            } else if command.spec.family != Family::Scripting {
                self.command(rows, clock, (job, index), command)
            } else if is_late(self.run.now()) {
                break;
            } else {
                match self.script_command(rows, clock, (job, index), command).transpose() {
                    Some(evaluated) => evaluated,
                    None => break,
                }
            };
            // Wake blocked clients after each command, before the next one can remove what it
            // wrote.
            let popped = command.spec.is_blocking();
            match evaluated.and_then(|reply| self.wake(rows, clock, popped).map(|()| reply)) {
                Ok(reply) => bytes += reply,
                Err(error) => {
                    failed = Err(error);
                    break;
                }
            }
            if self.run.is_entry_full() {
                self.close();
            }
        }
        self.run.end_job(job);
        failed
    }

    /// Evaluates one command of a job into the open entry, and returns the size of its reply.
    fn command(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        (job, index): (JobId, usize),
        command: &Command,
    ) -> io::Result<usize> {
        let Some(reply) = self.run_command(rows, clock, (job, index), command)? else {
            self.run.postpone(job, index);
            return Ok(POSTPONED_BYTES);
        };
        let bytes = reply.size();
        self.run.record(job, index, reply);
        Ok(bytes)
    }

    /// As [`Leader::command`], but leaves recording the reply to the caller. `None` if the command
    /// is postponed.
    #[inline]
    fn run_command(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        (job, index): (JobId, usize),
        command: &Command,
    ) -> io::Result<Option<Reply>> {
        let (mut ready, mut refusal) = (None, None);
        if self.large.holds(command) {
            ready = self.large.resume(command, clock.now);
            if ready.is_none() {
                return Ok(None);
            }
        }
        self.release_before(rows, clock, command)?;
        let before = ready.as_ref().map_or(Ok(None), |plan| self.before_commit(command, plan))?;
        let at = self.next_context(rows, clock, command.spec.is_write())?;
        if let Some(plan) = &mut ready {
            plan.check_expiry(at.now_ms);
            if plan.has_failed() {
                View::new(rows, &mut self.run.overlay).delete_range(plan.id().pieces());
            }
            refusal = plan.refusal().map(|refusal| match refusal {
                Refusal::DiskFull => self.no_space(),
                Refusal::Error(line) => Reply::error(line),
            });
        }
        let (proposer, stamp) = (&mut self.run, at.stamp);
        let (stored, rows) = (rows, MeteredRows::new(rows));
        let txn = Txn::new(View::new(&rows, &mut proposer.overlay), at).with_policy(&self.policy);
        let mut txn = txn.with_marks(&self.marks);
        if refusal.is_none() {
            txn.allow_steps(self.large.limits, ready);
        }
        let mut reply = flotilla_eval::command(&mut txn, command)?;
        if txn.is_postponed() {
            if let Some(plan) = txn.take_plan()
                && !self.split.awaits_freeze(clock.now)
            {
                self.large.begin(command, plan, clock.now);
            }
            let Some((reply, tick)) = self.read_old_value(at, command)? else { return Ok(None) };
            if tick {
                self.run.observe(stamp);
            }
            self.run.add(job, index, tick.then_some(stamp), tick);
            return Ok(Some(reply));
        }
        if let Some(refusal) = refusal.filter(|_| reply.is_error()) {
            reply = refusal;
        }
        rows.detach(&mut reply);
        let (tick, wrote) = (txn.needs_tick(), txn.wrote());
        if tick {
            // A key that this command saw expire must have expired for every later leader too.
            proposer.observe(stamp);
        }
        if wrote {
            self.large.note_write(command);
            self.record_reply(&reply);
        }
        self.maintenance.moved |= wrote;
        self.run.add(job, index, (tick || wrote).then_some(stamp), tick);
        if let Some(before) = before {
            self.after_commit(stored, clock, command, before)?;
        }
        Ok(Some(reply))
    }

    /// The context for the next command. A command that writes gets a new timestamp.
    pub(crate) fn next_context(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        writes: bool,
    ) -> io::Result<EvalContext> {
        let proposer = &mut self.run;
        let stamp = match writes {
            true => proposer.next_stamp(clock.wall_ms),
            false => self.context.stamp(proposer.clock_at(clock.wall_ms)),
        };
        let synced = proposer.synced(&self.context, rows)?;
        let (now_ms, applied_ms) = (stamp.hlc.ms(), clock.applied.ms());
        let mut at = eval_context(&self.context, synced, stamp, now_ms, applied_ms);
        at.forgotten_ms = proposer.forgotten_ms(rows)?;
        at.origin = proposer.home;
        Ok(at)
    }

    /// Evaluates an internal write whose only answer is the outcome of its entry. It gets a new
    /// timestamp, unless a split has closed the group.
    fn entry(
        &mut self,
        clock: LeaderClock,
        answer: oneshot::Sender<EntryOutcome>,
        write: impl FnOnce(&mut Proposer, &mut Stamp) -> io::Result<()>,
    ) -> io::Result<()> {
        let proposer = &mut self.run;
        let job = proposer.begin_job(Box::new(EntryJob::new(answer)), clock.now);
        let has_stamp = !self.split.is_closed();
        let mut stamp = match has_stamp {
            true => proposer.next_stamp(clock.wall_ms),
            false => self.context.stamp(proposer.clock_at(0)),
        };
        let written = write(proposer, &mut stamp);
        if written.is_ok() {
            proposer.add(job, 0, has_stamp.then_some(stamp), true);
        }
        proposer.end_job(job);
        written
    }

    fn state(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        request: &StateRequest,
        answer: oneshot::Sender<Answer<ImportResult>>,
    ) -> io::Result<()> {
        let end = import::evaluate(&self.context, &mut self.run, rows, clock.wall_ms, request)?;
        match end {
            StepResult::Answer(result) => self.job(clock, AnswerJob::new(result, answer), false),
            StepResult::Entry { origin, last, verdict } => {
                if matches!(request.step, StateStep::Chunk { .. } | StateStep::Cover { .. }) {
                    self.note_unrecorded_writes();
                }
                self.maintenance.moved = true;
                self.run.set_origin(origin, last, last);
                let result = Answer::Done(verdict);
                self.job(clock, AnswerJob::new(result, answer), true);
            }
        }
        Ok(())
    }

    /// Adds a job that waits for the open entry or, if nothing was written, for the previous entry.
    fn job(&mut self, clock: LeaderClock, job: impl Job + 'static, wrote: bool) {
        let job = self.run.begin_job(Box::new(job), clock.now);
        self.run.add(job, 0, None, wrote);
        self.run.end_job(job);
    }

    /// Runs the background work that is due: expiry, garbage collection, ticks and index builds.
    pub fn housekeep(&mut self, rows: &dyn Rows, clock: LeaderClock) -> io::Result<()> {
        self.run.overlay.watches.age(clock.now);
        self.drop_idle_sandbox(clock.now);
        self.resends.expire(clock.now);
        if !self.run.can_take() {
            return Ok(());
        }
        self.follow_split(rows, clock)?;
        self.close();
        if self.split.is_closed() {
            self.run.rows_written = 0;
            return Ok(());
        }
        self.follow_history(rows, clock)?;
        self.gate
            .end_hold(clock, self.rollback_detection == rollback_detection::Tracking::Confirmed);
        self.maintenance.is_home = self.policy.has_home && !self.gate.is_elsewhere();
        // Maintenance changes nothing visible. A watch knows by itself when its key expires.
        self.run.overlay.watches.mute(true);
        let (began, written) = (self.run.now(), self.run.rows_written);
        let done = self.maintenance.step(&self.context, &mut self.run, rows, clock);
        self.run.overlay.watches.mute(false);
        done?;
        self.close();
        self.review_pins(rows, clock)?;
        self.close();
        self.maintain_indexes(rows, clock)?;
        self.sweep_pieces(rows, clock.now)?;
        self.run.rows_written = written;
        if !self.maintenance.pacing.waits_for_turn(clock.now, written) {
            let took = self.run.now().saturating_duration_since(began);
            self.maintenance.pacing.stepped(clock.now, took, written, self.maintenance.pressing);
            self.run.rows_written = 0;
        }
        self.wake(rows, clock, false)
    }

    /// Whether [`Leader::housekeep`] must run before further work, so that expiry and garbage
    /// collection keep up with the writes.
    pub(crate) fn owes_maintenance(&self, now: std::time::Instant) -> bool {
        self.maintenance.pacing.is_owed(now, self.run.rows_written)
            && self.run.can_take()
            && !self.split.is_closed()
    }

    /// Closes the open entry, if it holds anything that must be proposed.
    pub fn close(&mut self) {
        if self.run.is_stopped() {
            return;
        }
        self.withhold_events();
        // The entry of the freeze itself may hold the writes before it.
        let is_frozen = self.split.is_frozen();
        let stays_frozen = std::mem::replace(&mut self.split.was_frozen, is_frozen) && is_frozen;
        if let Some(proposal) = self.run.close() {
            assert!(
                !stays_frozen || !split::writes_keys(&proposal),
                "a frozen parent writes no key, because its children would lack the write"
            );
            let bytes = proposal.bytes.len();
            metrics::histogram!("flotilla_entry_bytes").record(bytes as f64);
            if bytes > PROPOSAL_BYTES_MAX {
                let group = self.context.group;
                tracing::error!(%group, bytes, "entry not applied: too large for a message");
                return self.run.complete(proposal.seq, EntryOutcome::NotApplied);
            }
            self.proposals.push(proposal);
        }
    }
}

#[cfg(test)]
mod read_error_tests;
#[cfg(test)]
pub(crate) mod tests;
#[cfg(test)]
mod timer_tests;
#[cfg(test)]
mod watch_tests;
