//! The replica of one Raft group on one node: it applies entries, serves reads, and drives the
//! leader while it leads.
//!
//! `Group` is the handle used by the router, the RPC service and maintenance. Every write goes
//! through its evaluator's queue, and every read first waits for a read `Barrier`.

pub mod export;

pub mod skew;

mod queue;

mod prefetch;

mod rollback_detection;

mod home;

pub mod lease;

pub mod provisional;

mod driver;

pub mod transfer;

mod recorded;

mod ring;

mod feed;

mod backup;

pub mod checkpoints;

mod apply;

mod barrier;

mod read;

mod key_count;

mod load;

mod marks;

mod split;

#[cfg(test)]
mod churn_tests;
#[cfg(test)]
mod prefix_tests;
mod stall;

pub use apply::{AppliedState, Machine};
pub use backup::BackupFlags;
pub use feed::{Feed, PAGES_BYTES_MAX};
pub use read::ReadError;
pub use stall::WORKING_WAIT_MAX;

use crate::context::GroupContext;
use crate::leader::Work;
use crate::leader::blocking::{Wait, WaitResult};
use crate::leader::large::SnapshotRefused;
use crate::leader::old_values::Published;
use crate::leader::split::SharedOrder;
use crate::messages::claim::{ClaimRequest, Claimed};
use crate::messages::exec::Outcome;
use crate::messages::lock_poll::Waiter;
use crate::messages::sync::{AckedPosition, Answer, LeaderIs, RemoteAnswer, RemoteBatch};
use crate::messages::transaction::Ask;
use crate::proposer::EntryOutcome;
use crate::replica::driver::Evaluator;
use crate::replica::queue::Queued;
use crate::replica::skew::{Clocks, SkewLimit};
use crate::replica::transfer::{ANSWER_MAX, LeaderTransfer};
use crate::sync::full::import_request::{ImportResult, StateRequest};
use crate::sync::incarnation;
use crate::sync::live_set::LiveSet;
use arc_swap::ArcSwap;
use flotilla_base::threads::{TaskCpu, Workers};
use flotilla_engine::rocks::Engine;
use flotilla_engine::rows::TabletRows;
use flotilla_eval::ScanCache;
use flotilla_model::view::{Overlay, Rows, View};
use flotilla_model::{Synced, keys};
use flotilla_raft::{
    ChangeError, Completions, Membership, RaftGroup, RaftRole, RaftStatus, Stopped,
};
use flotilla_topology::api::{NamespaceHome, PeerCluster};
use flotilla_topology::ids::{ClusterId, ReplicaId};
use flotilla_topology::policy::{Policy, SharedPolicy};
use parking_lot::Mutex;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, oneshot, watch};

/// The capacity of a group's work queue, which is sized for one batch from each of many
/// connections.
pub const WORK_QUEUE_MAX: usize = 4096;

/// The longest that a write waits for its outcome: in the queue under backpressure, then in Raft.
pub const WRITE_WAIT_MAX: Duration = queue::WAIT_MAX.saturating_add(stall::UNKNOWN_AFTER);

/// The error when a group's work queue is full.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueueFull;

/// A group on this node.
pub struct Group {
    /// The group's identity and settings.
    pub context: Arc<GroupContext>,
    /// The name of its namespace, for SELECT in scripts. The node sets it.
    pub namespace: Arc<OnceLock<String>>,
    /// The id of this node's replica.
    pub replica: ReplicaId,
    /// The group's Raft replica.
    pub raft: RaftGroup,
    pub(crate) engine: Arc<Engine>,
    /// What the commands of the group's namespace may do; the node keeps it current.
    pub policy: Arc<SharedPolicy>,
    status: watch::Receiver<RaftStatus>,
    applied: watch::Receiver<AppliedState>,
    skew: Arc<ArcSwap<SkewLimit>>,
    work: mpsc::Sender<Queued>,
    transfers: mpsc::Sender<LeaderTransfer>,
    /// What the map says about the home; shared with the evaluator.
    home: Arc<Mutex<Option<NamespaceHome>>>,
    split_order: SharedOrder,
    /// A map has shown the group as the child of a split.
    was_staged: AtomicBool,
    /// The lease of an automatic home, which the node keeps current.
    pub lease: Arc<lease::LeaseSlot>,
    /// The time limit and the kill switch of its scripts.
    pub scripts: Arc<flotilla_script::Control>,
    /// Calls of scripts that mixed slots although their declared keys did not, by command.
    pub mixed_scripts: Arc<crate::tally::Tally<&'static str>>,
    /// What its requests have lately waited for, while this replica led.
    #[doc(hidden)]
    pub waits: Arc<flotilla_base::waits::Waits>,
    snapshot_refused: SnapshotRefused,
    old_values: Arc<Published>,
    scans: ScanCache,
    reports: home::Reports,
    /// Until this time reads do not wait for this replica to catch up, because one has timed out.
    lags_until: Mutex<Option<Instant>>,
    readers: Mutex<barrier::Readers>,
    /// The last write that this replica has followed with an announcement, and when: see [`Group::mark`].
    announced: Mutex<Option<(flotilla_topology::stamp::Hlc, tokio::time::Instant)>>,
    messaging: Arc<feed::Messaging>,
    /// See [`Group::commands_served`].
    served: AtomicU64,
}

impl Group {
    /// As [`Group::start_under`] with [`Policy::UNRESTRICTED`].
    pub fn start(
        context: Arc<GroupContext>,
        engine: Arc<Engine>,
        replica: ReplicaId,
        raft: (RaftGroup, Completions),
        applied: watch::Receiver<AppliedState>,
        clocks: Arc<dyn Clocks>,
        workers: &Workers,
    ) -> Arc<Group> {
        let context = (context, Policy::UNRESTRICTED);
        Group::start_under(context, engine, replica, raft, applied, clocks, workers)
    }

    /// Creates the handle, and starts the evaluator under a policy.
    pub fn start_under(
        (context, policy): (Arc<GroupContext>, Policy),
        engine: Arc<Engine>,
        replica: ReplicaId,
        (raft, completions): (RaftGroup, Completions),
        applied: watch::Receiver<AppliedState>,
        clocks: Arc<dyn Clocks>,
        workers: &Workers,
    ) -> Arc<Group> {
        let (work, queue) = mpsc::channel(WORK_QUEUE_MAX);
        let (transfers, asked) = mpsc::channel(1);
        let skew = Arc::new(ArcSwap::from_pointee(SkewLimit::new(context.max_skew_ms)));
        let policy = Arc::new(SharedPolicy::new(policy));
        let evaluator = Evaluator::new(
            (context.clone(), policy.clone()),
            engine.clone(),
            raft.clone(),
            applied.clone(),
            (queue, asked),
            completions,
            (clocks, skew.clone()),
        );
        let namespace = evaluator.namespace.clone();
        let messaging = evaluator.messaging.clone();
        let (home, lease) = (evaluator.home.clone(), evaluator.lease.clone());
        let scripts = evaluator.scripts.clone();
        let mixed_scripts = evaluator.mixed_scripts.clone();
        let waits = evaluator.waits.clone();
        let snapshot_refused = evaluator.snapshot_refused.clone();
        let old_values = evaluator.old_values.clone();
        let split_order = evaluator.split_order.clone();
        workers.spawn(TaskCpu::new("evaluator").drive(evaluator.drive(workers.turns().clone())));
        let status = raft.watch();
        let scans = ScanCache::default();
        Arc::new(Group {
            context,
            replica,
            raft,
            engine,
            policy,
            status,
            applied,
            skew,
            work,
            transfers,
            home,
            split_order,
            was_staged: AtomicBool::new(false),
            lease,
            scripts,
            mixed_scripts,
            waits,
            snapshot_refused,
            old_values,
            scans,
            lags_until: Mutex::default(),
            readers: Mutex::default(),
            announced: Mutex::default(),
            reports: home::Reports::default(),
            namespace,
            messaging,
            served: AtomicU64::new(0),
        })
    }

    /// Transfers this replica's leadership to the voter `to`, which has reported the applied index
    /// `applied`. New work waits while the entries in flight complete. A target that lags far
    /// behind is refused at once. Returns when the target has been notified, or with the reason why
    /// it was not.
    pub async fn hand_over(&self, to: ReplicaId, applied: u64) -> Result<(), ChangeError> {
        LeaderTransfer::check(&self.raft.status(), to, applied)?;
        let ended = || Stopped("the group's evaluator has stopped".to_owned());
        let (asked, result) = LeaderTransfer::new(to);
        let answered = async {
            self.transfers.send(asked).await.map_err(|_| ended())?;
            result.await.unwrap_or_else(|_| Err(ended().into()))
        };
        let busy = || ChangeError::Refused("the group's evaluator is busy: try again".to_owned());
        tokio::time::timeout(ANSWER_MAX, answered).await.unwrap_or_else(|_| Err(busy()))
    }

    /// A summary of the current applied state.
    pub fn applied(&self) -> AppliedState {
        *self.applied.borrow()
    }

    /// The storage engine that holds the group's rows.
    pub(crate) fn engine(&self) -> &Arc<Engine> {
        &self.engine
    }

    /// The applied rows. This is not a snapshot: each read sees the latest state.
    pub fn rows(&self) -> TabletRows {
        TabletRows::new(&self.engine, self.applied().tablet)
    }

    /// The position in this group's log that each peer has acknowledged.
    pub fn link_floors(&self) -> io::Result<Vec<AckedPosition>> {
        let rows = self.rows();
        rows.scan(keys::of_kind(keys::LINK_FLOOR), false)
            .map(|row| AckedPosition::decode(&row?.1).map_err(io::Error::other))
            .collect()
    }

    /// The log index that each of these peers has acknowledged, or 0 if it has acknowledged
    /// nothing.
    pub fn acknowledged<'p>(
        &self,
        peers: impl IntoIterator<Item = &'p PeerCluster>,
    ) -> io::Result<Vec<(ClusterId, u64)>> {
        let floors = self.link_floors()?;
        let position = |peer: &PeerCluster| {
            let floor = floors.iter().find(|floor| floor.peer == peer.id);
            (peer.id, floor.map_or(0, |floor| floor.position.index))
        };
        Ok(peers.into_iter().map(position).collect())
    }

    /// Whether this replica leads and evaluates.
    pub fn leads(&self) -> bool {
        self.status.borrow().ready()
    }

    /// The term of this replica.
    pub fn term(&self) -> u64 {
        self.status.borrow().term
    }

    /// The node that leads, as this replica knows it.
    pub fn leader(&self) -> Option<String> {
        self.status.borrow().leader.as_ref().map(|(_, member)| member.name.clone())
    }

    /// Whether this replica has no log, so that the group may still need its initial membership.
    pub fn is_unborn(&self) -> bool {
        let status = self.raft.status();
        status.last_index == 0 && *status.membership == Membership::default()
    }

    /// Whether the replica was shut down, or stopped itself after an error.
    pub fn is_stopped(&self) -> bool {
        self.status.borrow().role == RaftRole::Stopped
    }

    /// Queues work without waiting, so that it is evaluated in the order of the calls. If the queue
    /// is full, the work is dropped, which closes its answer channel.
    pub fn submit(&self, work: Work) -> Result<(), QueueFull> {
        self.work.try_send(self.queued(work)).map_err(|_| QueueFull)
    }

    /// Evaluates commands here, if this replica leads.
    pub async fn exec(&self, commands: Vec<flotilla_protocol::command::Command>) -> Vec<Outcome> {
        let count = commands.len();
        let (answer, outcomes) = oneshot::channel();
        if self.work.send(self.queued(Work::Exec { commands, answer })).await.is_err() {
            return vec![Outcome::NotApplied { leader: None }; count];
        }
        // A closed channel means that the evaluator stopped while it held the commands.
        outcomes.await.unwrap_or_else(|_| vec![Outcome::Unknown; count])
    }

    /// Evaluates a claim, if this replica leads.
    pub async fn claim(&self, ClaimRequest { request, claim, .. }: ClaimRequest) -> Outcome {
        let (answer, outcomes) = oneshot::channel();
        let mut queued = Queued::from(match request {
            Claimed::Command(command) => Work::Exec { commands: vec![command], answer },
            Claimed::Transaction(only) => Work::Ask { ask: Ask::Transact(only), answer },
        });
        queued.claim = Some(Box::new(claim));
        if self.work.send(queued).await.is_err() {
            return Outcome::NotApplied { leader: None };
        }
        outcomes.await.ok().and_then(|mut outcomes| outcomes.pop()).unwrap_or(Outcome::Unknown)
    }

    /// Watches keys or executes a transaction, if this replica leads.
    pub async fn ask(&self, ask: Ask) -> Outcome {
        let (answer, outcomes) = oneshot::channel();
        if self.work.send(self.queued(Work::Ask { ask, answer })).await.is_err() {
            return Outcome::NotApplied { leader: None };
        }
        let outcome = outcomes.await.ok().and_then(|mut outcomes| outcomes.pop());
        outcome.unwrap_or(Outcome::Unknown)
    }

    /// Waits until one of the keys exists or the poll times out, if this replica leads.
    pub async fn wait(&self, wait: Wait) -> WaitResult {
        self.poll(Queued::of_wait(wait, false)).await
    }

    /// As [`Group::wait`], but a client that will write also waits in a group that is not an open
    /// home. Merged writes wake it.
    pub async fn wait_anywhere(&self, wait: Wait) -> WaitResult {
        self.poll(Queued::of_wait(wait, true)).await
    }

    /// Waits until a postponed request may proceed or the poll times out, if this replica leads.
    pub async fn poll_lock(&self, waiter: Waiter) -> WaitResult {
        self.poll(Queued::of_waiter(waiter)).await
    }

    /// As [`Group::submit`], for the poll of [`Group::wait`] or [`Group::wait_anywhere`].
    pub fn submit_wait(
        &self,
        wait: Wait,
        anywhere: bool,
    ) -> Result<oneshot::Receiver<WaitResult>, QueueFull> {
        let (queued, result) = Queued::of_wait(wait, anywhere);
        self.work.try_send(queued).map(|()| result).map_err(|_| QueueFull)
    }

    async fn poll(&self, (queued, result): (Queued, oneshot::Receiver<WaitResult>)) -> WaitResult {
        if self.work.send(queued).await.is_err() {
            return WaitResult::NotLeader { leader: None };
        }
        result.await.unwrap_or_else(|_| WaitResult::NotLeader { leader: self.leader() })
    }

    /// Merges a batch of another cluster, if this replica leads.
    pub async fn merge(&self, batch: RemoteBatch) -> RemoteAnswer {
        let (answer, outcome) = oneshot::channel();
        if self.work.send(self.queued(Work::Remote { batch, answer })).await.is_err() {
            return self.not_leader();
        }
        outcome.await.unwrap_or_else(|_| self.not_leader())
    }

    /// Evaluates one step of a full sync, if this replica leads.
    pub async fn merge_state(&self, request: StateRequest) -> Answer<ImportResult> {
        let (answer, outcome) = oneshot::channel();
        if self.work.send(self.queued(Work::State { request, answer })).await.is_err() {
            return self.not_leader();
        }
        outcome.await.unwrap_or_else(|_| self.not_leader())
    }

    /// Adopts this live set, if this replica leads. Returns whether the entry was committed.
    pub async fn set_live(&self, set: LiveSet) -> bool {
        let (answer, verdict) = oneshot::channel();
        let sent = self.work.send(Work::Live { set, answer }.into()).await;
        sent.is_ok() && matches!(verdict.await, Ok(EntryOutcome::Applied(_)))
    }

    /// Whether applied state says that the group is synced.
    pub fn synced(&self) -> Synced {
        self.context.synced_since(self.applied().since)
    }

    /// Enables sync for the group and its existing data, if this replica leads. Returns whether the
    /// entry was committed. It may take several calls until [`Group::synced`] changes.
    pub async fn switch_on(&self) -> bool {
        let (answer, verdict) = oneshot::channel();
        let sent = self.work.send(Work::SwitchOn { answer }.into()).await;
        sent.is_ok() && matches!(verdict.await, Ok(EntryOutcome::Applied(_)))
    }

    /// The live set of applied state.
    pub fn live_set(&self) -> io::Result<Option<LiveSet>> {
        let row = self.rows().get(&keys::single(keys::LIVE))?;
        row.map(|value| LiveSet::decode(&value)).transpose().map_err(io::Error::other)
    }

    /// Whether the group has applied the cluster's current incarnation.
    pub fn is_life_current(&self) -> io::Result<bool> {
        let (rows, mut overlay) = (self.rows(), Overlay::new());
        incarnation::is_current(&View::new(&rows, &mut overlay), &self.context)
    }

    /// Whether the group is rejoining and still needs a full sync from this cluster.
    pub fn covers(&self, cluster: ClusterId) -> io::Result<bool> {
        let (rows, mut overlay) = (self.rows(), Overlay::new());
        incarnation::needs_full_sync(&View::new(&rows, &mut overlay), cluster)
    }

    /// Stores the position that a peer has acknowledged, if this replica leads.
    pub async fn write_floor(&self, floor: AckedPosition) -> Answer<()> {
        self.commit(|answer| Work::LinkFloor { floor, answer }).await
    }

    /// Submits work whose only answer is the outcome of its entry.
    async fn commit(&self, work: impl FnOnce(oneshot::Sender<EntryOutcome>) -> Work) -> Answer<()> {
        let (answer, verdict) = oneshot::channel();
        if self.work.send(work(answer).into()).await.is_err() {
            return self.not_leader();
        }
        match verdict.await {
            Ok(EntryOutcome::Applied(_)) => Answer::Done(()),
            _ => self.not_leader(),
        }
    }

    /// The answer that redirects a request to the leader.
    pub fn not_leader<T>(&self) -> Answer<T> {
        let status = self.raft.status();
        let node = status.leader.map(|(_, member)| member.name);
        Answer::NotLeader(LeaderIs { node, term: status.term })
    }
}
