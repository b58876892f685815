//! The task that drives a group's evaluator. While this replica leads, it takes work, evaluates it
//! through the proposer, proposes the entries and passes their results back.
//!
//! There is one task per group and node. On a follower it rejects work and names the leader. Work
//! stays queued between winning an election and applying the term's blank entry, and after a
//! leadership transfer until the new leader is known. After a rejected proposal, work is rejected
//! until everything in flight has finished. A clock too far ahead of the voters' clocks is held
//! back (see `skew`).

use crate::context::GroupContext;
use crate::leader::large::SnapshotRefused;
use crate::leader::maintenance::Maintenance;
use crate::leader::old_values::{Published, Snapshot};
use crate::leader::split::SharedOrder;
use crate::leader::{Leader, LeaderClock, Work, pacing};
use crate::proposer::{EntryOutcome, Proposer, Unproposed};
use crate::replica::apply::AppliedState;
use crate::replica::feed::Messaging;
use crate::replica::lease::LeaseSlot;
use crate::replica::queue::{Queued, pause_after};
use crate::replica::rollback_detection::Opened;
use crate::replica::skew::{Clocks, SkewLimit, voters_clocks};
use crate::replica::stall::{self, UNKNOWN_AFTER};
use crate::replica::transfer::{LeaderTransfer, RECHECK_INTERVAL};
use arc_swap::ArcSwap;
use flotilla_base::clock;
use flotilla_base::threads::Turns;
use flotilla_base::waits::Waits;
use flotilla_engine::rocks::Engine;
use flotilla_engine::rows::{FrozenRows, TabletRows, UnsettledRows};
use flotilla_eval::large_writes::StepLimits;
use flotilla_raft::{ChangeError, Completion, Completions, RaftGroup, RaftRole, RaftStatus};
use flotilla_script::Control;
use flotilla_topology::api::Cause;
use flotilla_topology::api::NamespaceHome;
use flotilla_topology::features::Feature;
use flotilla_topology::policy::{FormatLevel, SharedPolicy};
use futures::future::OptionFuture;
use parking_lot::Mutex;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, watch};

/// How often the leader checks for stalled entries and does its maintenance.
const HOUSEKEEPING_INTERVAL: Duration = Duration::from_millis(250);
/// The same for a leader that had no work for [`IDLE_AFTER`].
const HOUSEKEEPING_INTERVAL_IDLE: Duration = Duration::from_secs(2);
/// The same while there is a backlog. For expiry and garbage collection, `pacing` shortens it.
const HOUSEKEEPING_INTERVAL_PRESSED: Duration = pacing::PAUSE_MAX;
/// A leader is idle after this long without work or entries, other than those of idle links.
const IDLE_AFTER: Duration = Duration::from_secs(5);
/// Entries are proposed only after the evaluation that closed them. If that took this long, as
/// with a script, the wait for them starts afresh.
const LONG_EVALUATION: Duration = Duration::from_secs(1);
/// Steps of large commands follow each other for up to this long while no work waits, because a
/// timer would add a millisecond to each.
const LARGE_STEPS_TIME_MAX: Duration = Duration::from_millis(5);
/// The capacity of the channel that returns leadership confirmations to this task.
const CONFIRMATIONS_MAX: usize = 64;
/// How long work waits for the next leader to become known after a leadership transfer. This covers
/// a transfer, but not an election.
const SUCCESSOR_WAIT: Duration = Duration::from_millis(500);

/// The proposer's number, its commands that awaited a leadership check, and the result.
type Confirmation = (u64, Unproposed, EntryOutcome);

pub(crate) struct Evaluator {
    context: Arc<GroupContext>,
    policy: Arc<SharedPolicy>,
    engine: Arc<Engine>,
    raft: RaftGroup,
    status: watch::Receiver<RaftStatus>,
    applied: watch::Receiver<AppliedState>,
    work: mpsc::Receiver<Queued>,
    completions: Completions,
    leader: Option<Leader>,
    rows: TabletRows,
    confirm: mpsc::Sender<Confirmation>,
    confirmations: mpsc::Receiver<Confirmation>,
    clocks: Arc<dyn Clocks>,
    skew: Arc<ArcSwap<SkewLimit>>,
    /// When the task last took work or completed an entry.
    busy: Instant,
    /// When it last took work or proposed an entry, other than those of idle links.
    active: Instant,
    /// The work that is being evaluated is more than the traffic of idle links.
    has_client_work: bool,
    /// When the last entry completed, or the last [`LONG_EVALUATION`] ended.
    completed_at: Instant,
    /// Until when work waits for the next leader to become known, after a leadership transfer.
    successor_by: Option<Instant>,
    transfers: mpsc::Receiver<LeaderTransfer>,
    /// The leadership transfer in progress, during which no work is taken.
    transfer: Option<LeaderTransfer>,
    /// No work is evaluated before this time, because the storage engine is throttled.
    paused_until: Option<Instant>,
    opened: Opened,
    pub(super) namespace: Arc<OnceLock<String>>,
    pub(super) messaging: Arc<Messaging>,
    pub(super) home: Arc<Mutex<Option<NamespaceHome>>>,
    pub(super) split_order: SharedOrder,
    pub(super) lease: Arc<LeaseSlot>,
    pub(super) scripts: Arc<Control>,
    pub(super) mixed_scripts: Arc<crate::tally::Tally<&'static str>>,
    pub(super) waits: Arc<Waits>,
    pub(super) snapshot_refused: SnapshotRefused,
    pub(super) old_values: Arc<Published>,
}

impl Evaluator {
    pub(crate) fn new(
        (context, policy): (Arc<GroupContext>, Arc<SharedPolicy>),
        engine: Arc<Engine>,
        raft: RaftGroup,
        applied: watch::Receiver<AppliedState>,
        (work, transfers): (mpsc::Receiver<Queued>, mpsc::Receiver<LeaderTransfer>),
        completions: Completions,
        (clocks, skew): (Arc<dyn Clocks>, Arc<ArcSwap<SkewLimit>>),
    ) -> Evaluator {
        let (confirm, confirmations) = mpsc::channel(CONFIRMATIONS_MAX);
        let rows = TabletRows::new(&engine, applied.borrow().tablet);
        let status = raft.watch();
        let leader = None;
        let opened = Opened::now(raft.last_index());
        Evaluator {
            context,
            policy,
            engine,
            raft,
            status,
            applied,
            work,
            completions,
            leader,
            rows,
            confirm,
            confirmations,
            clocks,
            skew,
            busy: Instant::now(),
            active: Instant::now(),
            has_client_work: false,
            completed_at: Instant::now(),
            successor_by: None,
            transfers,
            transfer: None,
            paused_until: None,
            opened,
            namespace: Arc::default(),
            messaging: Arc::default(),
            home: Arc::default(),
            split_order: Arc::default(),
            lease: Arc::default(),
            scripts: Arc::default(),
            mixed_scripts: Arc::default(),
            waits: Arc::default(),
            snapshot_refused: Arc::default(),
            old_values: Arc::default(),
        }
    }

    /// Runs until the group's handle is dropped. `turns` is shared by the node's groups.
    pub(crate) async fn drive(mut self, turns: Arc<Turns>) {
        let mut housekeeping = tokio::time::interval(HOUSEKEEPING_INTERVAL);
        housekeeping.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            self.transfer_leadership().await;
            self.follow_raft();
            self.begin_history().await;
            self.paused_until.take_if(|until| *until <= Instant::now());
            let takes = self.takes_work();
            let owes =
                takes && self.leader.as_ref().is_some_and(|it| it.owes_maintenance(self.busy));
            let is_serving = self.transfer.is_none();
            let recheck = (!is_serving).then(|| tokio::time::sleep(RECHECK_INTERVAL));
            let due = self.leader.as_ref().filter(|_| is_serving).and_then(Leader::wait_due);
            let due = due.map(|due| tokio::time::sleep_until(due.into()));
            let step = self
                .leader
                .as_ref()
                .filter(|leader| takes && leader.run.can_take())
                .and_then(|leader| leader.large_step_due(self.busy));
            let step = step.map(|due| tokio::time::sleep_until(due.into()));
            let resume = self.waits_for_successor().or(self.paused_until);
            let resume = resume.map(|until| tokio::time::sleep_until(until.into()));
            tokio::select! {
                biased;
                Some(completion) = self.completions.recv() => self.completed(completion),
                Some(confirmation) = self.confirmations.recv() => self.confirmed(confirmation),
                changed = self.status.changed() => if changed.is_err() { break },
                Some(asked) = self.transfers.recv(), if is_serving => self.transfer = Some(asked),
                Some(()) = OptionFuture::from(recheck) => {}
                // Only a new leader waits for an apply. A follower need not wake up for each entry.
                changed = self.applied.changed(), if self.leader.is_none() && self.is_leader() => {
                    if changed.is_err() { break }
                }
                () = std::future::ready(()), if owes => {
                    self.housekeep().await;
                    if let Some(interval) = self.housekeeping_interval(&turns) {
                        housekeeping.reset_after(interval);
                    }
                    tokio::task::yield_now().await;
                }
                Some(()) = OptionFuture::from(step) => self.large_step().await,
                work = self.work.recv(), if takes => match work {
                    Some(work) => {
                        if self.is_idle() && !work.work.is_background() {
                            housekeeping.reset_after(HOUSEKEEPING_INTERVAL);
                        }
                        self.take(work).await;
                        self.busy = Instant::now();
                    }
                    None => break,
                },
                _ = housekeeping.tick(), if self.leader.is_some() && is_serving => {
                    self.housekeep().await;
                    if let Some(interval) = self.housekeeping_interval(&turns) {
                        housekeeping.reset_after(interval);
                    }
                }
                Some(()) = OptionFuture::from(due) => self.wake(),
                Some(()) = OptionFuture::from(resume) => {}
            }
        }
        if let Some(mut leader) = self.leader.take() {
            leader.run.stop();
            leader.run.give_up(Instant::now());
        }
    }

    /// Starts and stops proposers as this replica gains and loses leadership.
    fn follow_raft(&mut self) {
        let (ready, term) = {
            let status = self.status.borrow_and_update();
            (status.ready(), status.term)
        };
        if let Some(leader) = &mut self.leader {
            if !leader.run.is_stopped() && (!ready || term != leader.run.term) {
                leader.run.stop();
            }
            if leader.run.is_stopped() {
                leader.end_waits();
                // OpenRaft refuses every entry until a majority has responded again. A new proposer
                // would only be stopped by its first one, in a busy loop.
                let lacks_quorum = ready
                    && term == leader.run.term
                    && !self.raft.has_handed_over(term)
                    && !self.raft.has_quorum();
                if leader.run.is_drained() && !lacks_quorum {
                    self.leader = None;
                }
            }
        }
        let state = *self.applied.borrow_and_update();
        let may_lead = ready && !self.raft.has_handed_over(term);
        if self.leader.is_none() && may_lead && state.fence.term == term {
            self.rows = TabletRows::for_writes(&self.engine, state.tablet);
            let origin = self.context.origin;
            let proposer =
                Proposer::start_with_timer(term, state.fence, state.clock, origin, Instant::now);
            let leader = self.leader.insert(Leader::new(self.context.clone(), proposer));
            leader.run.overlay.cache_ranges(self.engine.range_cache_budget());
            leader.scripts = self.scripts.clone();
            leader.split.order = Arc::clone(&self.split_order);
            leader.mixed_scripts = self.mixed_scripts.clone();
            leader.waits = self.waits.clone();
            leader.large.limits = Some(StepLimits::DEFAULT);
            leader.large.snapshot_refused = Arc::clone(&self.snapshot_refused);
            leader.large.old.published = Arc::clone(&self.old_values);
            let engine = Arc::clone(&self.engine);
            leader.large.old.take_snapshot = Some(Box::new(move || {
                Ok(Arc::new(FrozenRows::new(&engine, state.tablet)?) as Snapshot)
            }));
            let loaded = leader
                .load_home(&self.rows)
                .and_then(|()| leader.load_settings(&self.rows))
                .and_then(|()| leader.publish_inherited_events(&self.rows));
            self.stop_on_error(loaded);
            self.busy = Instant::now();
            self.active = self.busy;
            self.follow_policy();
            self.learn_clocks();
            tracing::info!(group = %self.context.group, term, "serving as leader");
            if let Some(leader) = &mut self.leader {
                leader.namespace = self.namespace.clone();
                leader.run.overlay.audience = Some(self.messaging.clone());
            }
        }
    }

    /// Passes the node's current policy to the leader.
    fn follow_policy(&mut self) {
        let Some(leader) = &mut self.leader else { return };
        let mut policy = self.policy.get();
        if policy.level < FormatLevel::CURRENT {
            // An earlier leader may have had a newer map, and have written rows of its level.
            policy.level = policy.level.max(self.applied.borrow().level);
        }
        leader.space_error = policy.lacks_space().then(|| self.policy.space_error()).flatten();
        leader.resends.are_claims_required = policy.allows(Feature::Claims);
        leader.set_policy(policy);
    }

    /// Lets a new proposer record a cold start and follow the map before it evaluates any work.
    async fn begin_history(&mut self) {
        if self.leader.as_ref().is_none_or(Leader::tracks_history) {
            return;
        }
        let (clock, cold_after) = (self.clock(), self.opened.cold_after(&self.applied.borrow()));
        let Some(leader) = &mut self.leader else { return };
        let written = self.applied.borrow().own.hlc;
        let begun = leader
            .record_loss(&self.rows, clock, written)
            .and_then(|()| leader.begin_history(&self.rows, clock, cold_after))
            .and_then(|()| leader.follow_split(&self.rows, clock))
            .map(|()| leader.close());
        self.stop_on_error(begun);
        self.follow_home(clock);
        self.propose().await;
    }

    /// Passes the map's home to a leader that may have missed it.
    fn follow_home(&mut self, clock: LeaderClock) {
        let order = self.home.lock().clone();
        let (Some(order), Some(leader)) = (order, &mut self.leader) else { return };
        let followed = leader.follow_home(&self.rows, clock, &order);
        self.stop_on_error(followed);
    }

    /// Performs a requested leadership transfer, once nothing is in flight and the target has
    /// caught up.
    async fn transfer_leadership(&mut self) {
        let Some(asked) = self.transfer.take() else { return };
        let drained = self.leader.as_ref().is_none_or(|leader| leader.run.is_drained());
        if !drained && asked.can_wait() {
            self.transfer = Some(asked);
            return;
        }
        let result = self.raft.transfer_leader(asked.to).await;
        if matches!(result, Err(ChangeError::Refused(_))) && asked.can_wait() {
            self.transfer = Some(asked);
            return;
        }
        if let (Ok(()), Some(leader)) = (&result, &mut self.leader) {
            leader.run.stop();
            self.successor_by = Some(Instant::now() + SUCCESSOR_WAIT);
        }
        asked.end(result);
    }

    /// Whether to take work from the queue, either to evaluate or to refuse it. Work stays queued
    /// while a new leader has not applied its blank entry, and while a former leader waits for its
    /// successor.
    fn takes_work(&self) -> bool {
        match self.leader.as_ref().map(|leader| &leader.run) {
            _ if self.transfer.is_some() => false,
            Some(proposer) if !proposer.is_stopped() => {
                (proposer.can_take() && self.paused_until.is_none()) || proposer.is_stuck()
            }
            _ if self.waits_for_successor().is_some() => false,
            Some(_) => true,
            None => !self.is_leader(),
        }
    }

    /// Whether this replica leads and has not transferred leadership in this term.
    fn is_leader(&self) -> bool {
        let status = self.status.borrow();
        status.role == RaftRole::Leader && !self.raft.has_handed_over(status.term)
    }

    /// The leader's node, if another replica is known to lead.
    fn successor(&self) -> Option<String> {
        let status = self.status.borrow();
        let (leader, member) = status.leader.as_ref()?;
        (*leader != self.raft.me()).then(|| member.name.clone())
    }

    /// The deadline of the wait for a successor, if this replica has transferred leadership and no
    /// other leader is known yet.
    fn waits_for_successor(&self) -> Option<Instant> {
        let until = self.successor_by.filter(|until| Instant::now() < *until)?;
        (self.successor().is_none() && !self.is_leader()).then_some(until)
    }

    /// The time until the next maintenance, unless it is the usual one.
    fn housekeeping_interval(&mut self, turns: &Turns) -> Option<Duration> {
        if let Some(leader) = self.leader.as_mut().filter(|leader| leader.maintenance.pressing) {
            let turn = leader.maintenance.pacing.next_turn(turns, Instant::now());
            // Faster steps must not take the last entries in flight, or outrun a throttled engine.
            if !leader.run.is_half_full() && self.paused_until.is_none() {
                return Some(turn.min(match leader.maintenance.indexing {
                    true => HOUSEKEEPING_INTERVAL_PRESSED,
                    false => HOUSEKEEPING_INTERVAL,
                }));
            }
        }
        let maintenance = self.leader.as_ref().map(|leader| &leader.maintenance);
        if maintenance.is_some_and(|maintenance| maintenance.pressing || maintenance.indexing) {
            return Some(HOUSEKEEPING_INTERVAL_PRESSED);
        }
        let tick = maintenance.and_then(Maintenance::next_home_tick);
        let idle = self.is_idle().then(|| tick.unwrap_or(HOUSEKEEPING_INTERVAL_IDLE));
        let Some(expiry) = maintenance.and_then(|maintenance| maintenance.next_expiry) else {
            return idle;
        };
        Some(expiry.max(HOUSEKEEPING_INTERVAL_PRESSED).min(idle.unwrap_or(HOUSEKEEPING_INTERVAL)))
    }

    fn is_idle(&self) -> bool {
        let drained = self.leader.as_ref().is_none_or(|leader| leader.run.is_drained());
        drained && self.active.elapsed() >= IDLE_AFTER
    }

    fn completed(&mut self, completion: Completion) {
        self.busy = Instant::now();
        self.completed_at = self.busy;
        let verdict = match completion.verdict {
            flotilla_raft::Verdict::Applied(at, flotilla_raft::Outcome::TookEffect) => {
                EntryOutcome::Applied(at)
            }
            flotilla_raft::Verdict::Applied(_, flotilla_raft::Outcome::Fenced) => {
                EntryOutcome::NotApplied
            }
            flotilla_raft::Verdict::Refused { .. } => EntryOutcome::NotApplied,
            flotilla_raft::Verdict::Unknown => EntryOutcome::Unknown,
        };
        if let Some(leader) = &mut self.leader {
            if let EntryOutcome::Applied(at) = verdict
                && leader.run.ships(completion.tag)
            {
                self.raft.announce_commit(at.index);
            }
            if let Some(since) = leader.run.in_flight_since() {
                self.waits.record(Cause::Commit, since, self.busy);
            }
            leader.run.complete(completion.tag, verdict);
        }
    }

    fn confirmed(&mut self, (proposer, unproposed, verdict): Confirmation) {
        if let Some(leader) = self.leader.as_mut().filter(|leader| leader.run.number == proposer) {
            leader.run.settle_unproposed(unproposed, verdict);
        }
    }

    /// Evaluates `first` and other queued work into as few entries as possible, and proposes them.
    /// It yields first so that other connections can queue their work too, because an entry costs
    /// as much as tens of commands.
    async fn take(&mut self, first: Queued) {
        tokio::task::yield_now().await;
        self.follow_policy();
        let mut next = Some(first);
        while let Some(queued) = next.take() {
            self.has_client_work |= !queued.work.is_background();
            let can_evaluate = |leader: &Leader| {
                let proposer = &leader.run;
                !proposer.is_stopped() && !proposer.is_stuck() && leader.has_level_for(&queued.work)
            };
            if !self.leader.as_ref().is_some_and(can_evaluate) {
                self.refuse(queued.work);
            } else if queued.is_shed(self.engine.throttle(), Instant::now()) {
                metrics::counter!("flotilla_storage_shed_requests_total").increment(1);
                self.refuse(queued.work);
            } else {
                self.evaluate(queued).await;
            }
            let proposer = self.leader.as_ref().map(|leader| &leader.run);
            if self.paused_until.is_none()
                && proposer.is_some_and(|proposer| proposer.can_take() && !proposer.is_entry_full())
            {
                next = self.work.try_recv().ok();
            }
        }
        self.close().await;
        if std::mem::take(&mut self.has_client_work) {
            self.active = Instant::now();
        }
    }

    fn refuse(&self, work: Work) {
        let term = self.status.borrow().term;
        work.refuse(self.successor(), term);
    }

    /// Samples the voters' clocks, exports how far ours is ahead of them, and warns if it exceeds
    /// the skew limit.
    fn learn_clocks(&mut self) {
        let (wall_ms, now) = (clock::wall_ms(), Instant::now());
        let known = voters_clocks(&self.status.borrow(), wall_ms, self.clocks.as_ref());
        let mut skew = SkewLimit::clone(&self.skew.load());
        skew.learn(known, now);
        let ahead_ms = skew.ahead_ms(wall_ms, now);
        metrics::gauge!("flotilla_clock_ahead_ms", "group" => self.context.group.to_string())
            .set(ahead_ms as f64);
        metrics::gauge!("flotilla_clock_ahead_seconds", "group" => self.context.group.to_string())
            .set(ahead_ms as f64 / 1e3);
        if ahead_ms > self.context.max_skew_ms && skew.warns(now) {
            tracing::warn!(
                group = %self.context.group, ahead_ms, max_skew_ms = self.context.max_skew_ms,
                "this node's clock is too far ahead of the group's other voters, so its \
                 timestamps are held back: correct the clock"
            );
        }
        self.skew.store(Arc::new(skew));
    }

    fn clock(&self) -> LeaderClock {
        let applied = self.applied.borrow().clock;
        let now = Instant::now();
        LeaderClock { wall_ms: self.skew.load().limited_ms(clock::wall_ms(), now), applied, now }
    }

    async fn evaluate(&mut self, queued: Queued) {
        let Queued {
            mut work,
            provisional,
            claim,
            waiter,
            recording,
            waits_anywhere,
            prefetch,
            ..
        } = queued;
        let clock = self.clock();
        let Some(leader) = &mut self.leader else { return };
        if let Some(refusal) = recording.as_ref().and_then(|it| leader.refuse_recording(it))
            && let Work::Exec { answer, .. } | Work::Ask { answer, .. } = work
        {
            return drop(answer.send(vec![crate::messages::exec::Outcome::Done(refusal)]));
        }
        if leader.needs_permission() && claim.as_ref().is_none_or(|claim| claim.may_write()) {
            self.lease.admit(leader, &mut work, provisional, &self.applied);
        }
        let evaluated = match work {
            Work::Wait { answer, .. } if let Some(waiter) = &waiter => {
                leader.poll_lock(&self.rows, clock, waiter, answer)
            }
            Work::Wait { wait, answer } if waits_anywhere => {
                leader.wait_anywhere(&self.rows, clock, wait, answer)
            }
            work if let Some(recording) = &recording => {
                leader.evaluate_recorded(&self.rows, clock, work, recording.address)
            }
            work => leader.evaluate_with(&self.rows, clock, work, claim.as_deref()),
        };
        drop(prefetch);
        let now = Instant::now();
        self.waits.record(Cause::Cpu, clock.now, now);
        if leader.has_proposals() && now - clock.now >= LONG_EVALUATION {
            self.completed_at = now;
        }
        self.stop_on_error(evaluated);
        self.propose().await;
    }

    /// Stops the proposer after a failed read, because partial writes in the overlay must not be
    /// proposed.
    fn stop_on_error(&mut self, evaluated: io::Result<()>) {
        if let (Err(error), Some(leader)) = (evaluated, &mut self.leader) {
            tracing::error!(group = %self.context.group, %error, "evaluation failed; stopping the proposer");
            leader.run.stop();
        }
    }

    async fn propose(&mut self) {
        let Some(leader) = &mut self.leader else { return };
        let term = leader.run.term;
        let in_background = !self.has_client_work && leader.maintenance.only_ticks();
        for proposal in leader.take_proposals() {
            // A pause is never extended, or the leader's own maintenance could starve queued work.
            let now = Instant::now();
            let pause = pause_after(proposal.bytes.len(), self.engine.throttle(), now);
            self.paused_until = self.paused_until.or(pause);
            self.paused_until.inspect(|until| self.waits.record(Cause::Throttling, now, *until));
            let proposed = if in_background {
                self.raft.propose_in_background(proposal.bytes, term, proposal.seq).await
            } else {
                self.active = Instant::now();
                self.raft.propose(proposal.bytes, term, proposal.seq).await
            };
            if let Err(stopped) = proposed {
                tracing::error!(group = %self.context.group, error = %stopped, "cannot propose");
                leader.run.complete(proposal.seq, EntryOutcome::Unknown);
            }
        }
    }

    /// Proposes the open entry. If there is nothing to propose, its commands wait for the last
    /// entry in flight, or for a confirmation that this replica still leads.
    async fn close(&mut self) {
        let Some(leader) = &mut self.leader else { return };
        leader.close();
        if !leader.run.is_stopped() && leader.run.has_unproposed() {
            let (number, term) = (leader.run.number, leader.run.term);
            let unproposed = leader.run.take_unproposed();
            let (raft, confirm) = (self.raft.clone(), self.confirm.clone());
            tokio::spawn(async move {
                let verdict = match raft.read_index().await {
                    // If the term has changed, another leader may have written since the
                    // evaluation.
                    Ok(at) if at.term == term => EntryOutcome::Applied(at),
                    _ => EntryOutcome::NotApplied,
                };
                let _ = confirm.send((number, unproposed, verdict)).await; // the group may be gone
            });
        }
        self.propose().await;
    }

    /// Advances the group's large commands. Queued work follows at once, because the pause between
    /// two steps may pass before this task runs again.
    async fn large_step(&mut self) {
        self.follow_policy();
        let began = Instant::now();
        loop {
            let clock = self.clock();
            let Some(leader) = &mut self.leader else { return };
            let has_time = || self.work.is_empty() && began.elapsed() < LARGE_STEPS_TIME_MAX;
            let mut step = || {
                let rows = UnsettledRows::new(&self.rows);
                while has_time() && leader.stage_ahead(&rows, clock)? {}
                leader.large_step(&rows, clock)
            };
            let stepped = step();
            self.stop_on_error(stepped);
            self.close().await;
            if began.elapsed() >= LARGE_STEPS_TIME_MAX || !self.may_step_again() {
                break;
            }
        }
        if let Ok(work) = self.work.try_recv() {
            self.take(work).await;
            self.busy = Instant::now();
        }
    }

    /// Whether the next step is due, and would leave room for the entries of others.
    fn may_step_again(&self) -> bool {
        let (Some(leader), now) = (&self.leader, Instant::now()) else { return false };
        self.work.is_empty()
            && self.paused_until.is_none()
            && leader.run.can_take()
            && !leader.run.is_half_full()
            && leader.large_step_due(now).is_some_and(|due| due <= now)
    }

    /// Handles the deadlines of polls.
    fn wake(&mut self) {
        let clock = self.clock();
        let Some(leader) = &mut self.leader else { return };
        let woken = leader.rouse_due(&self.rows, clock);
        self.stop_on_error(woken);
    }

    /// Whether waiting jobs have gone without progress for too long. Evaluation time never counts.
    fn is_stalled(&self, now: Instant) -> bool {
        let Some((closed, bytes)) = self.leader.as_ref().and_then(|leader| leader.run.in_flight())
        else {
            // At most a confirmation of leadership is awaited.
            return now.saturating_duration_since(self.busy) >= UNKNOWN_AFTER;
        };
        let waited = now.saturating_duration_since(closed.max(self.completed_at));
        waited >= UNKNOWN_AFTER && waited >= stall::wait_max(&self.raft.status(), bytes, now)
    }

    async fn housekeep(&mut self) {
        if self.leader.is_none() {
            return;
        }
        self.follow_policy();
        self.learn_clocks();
        let clock = self.clock();
        let is_stalled = self.is_stalled(clock.now);
        let Some(leader) = &mut self.leader else { return };
        if is_stalled && let Some(deadline) = clock.now.checked_sub(UNKNOWN_AFTER) {
            leader.run.give_up(deadline);
        }
        leader.run.overlay.fit_range_cache();
        let has_backlog = leader.maintenance.pressing;
        let kept = leader.housekeep(&self.rows.for_maintenance(has_backlog), clock);
        self.stop_on_error(kept);
        self.follow_home(clock);
        self.propose().await;
    }
}
