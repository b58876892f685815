//! The replica of one Raft group on one node: it applies entries, serves reads, and drives the
//! leader while it leads.
//!
//! `Group` is the handle used by the router, the RPC service and maintenance. Every write goes
//! through its evaluator's queue, and every read first waits for a read `Barrier`.

pub mod export;

pub mod skew;

mod queue;

mod history;

mod home;

mod driver;

pub mod transfer;

mod ring;

mod feed;

mod backup;

mod apply;

mod barrier;

mod read;

mod key_count;

mod marks;

#[cfg(test)]
mod churn_tests;
mod stall;

pub use apply::{AppliedState, Machine};
pub use backup::BackupFlags;
pub use feed::{Feed, PAGES_BYTES_MAX};
pub use read::ReadError;
pub use stall::WORKING_WAIT_MAX;

use crate::context::GroupContext;
use crate::leader::Work;
use crate::leader::blocking::{Told, Wait};
use crate::messages::exec::Outcome;
use crate::messages::sync::{Answer, LeaderIs, LinkFloor, RemoteAnswer, RemoteBatch};
use crate::messages::transaction::Ask;
use crate::proposer::Verdict;
use crate::replica::driver::Evaluator;
use crate::replica::queue::Queued;
use crate::replica::skew::{Clocks, SkewLimit};
use crate::replica::transfer::{ANSWER_MAX, HandOver};
use crate::sync::full::import_request::{StateRequest, StateVerdict};
use crate::sync::incarnation;
use crate::sync::live_set::LiveSet;
use flotilla_base::threads::Workers;
use flotilla_engine::rocks::Engine;
use flotilla_engine::rows::TabletRows;
use flotilla_eval::ScanMarks;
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
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, oneshot, watch};

/// Work that waits for a group's evaluator, at most: one batch of each of many connections.
pub const WORK_QUEUE_MAX: usize = 4096;

/// The longest that a write waits for its outcome: in the queue under backpressure, then in Raft.
pub const WRITE_WAIT_MAX: Duration = queue::WAIT_MAX.saturating_add(stall::UNKNOWN_AFTER);

/// A group's queue takes no more work at the moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueueFull;

/// A group on this node.
pub struct Group {
    /// The group's identity and settings.
    pub context: Arc<GroupContext>,
    /// Which replica this node carries.
    pub replica: ReplicaId,
    /// The group's Raft replica.
    pub raft: RaftGroup,
    pub(crate) engine: Arc<Engine>,
    /// What the commands of the group's namespace may do; the node keeps it current.
    pub policy: Arc<SharedPolicy>,
    status: watch::Receiver<RaftStatus>,
    applied: watch::Receiver<AppliedState>,
    skew: Arc<Mutex<SkewLimit>>,
    work: mpsc::Sender<Queued>,
    handovers: mpsc::Sender<HandOver>,
    /// What the map says about the home; shared with the evaluator.
    home: Arc<Mutex<Option<NamespaceHome>>>,
    scans: ScanMarks,
    /// Until then reads do not wait for this replica: one had to wait for too long.
    lags_until: Mutex<Option<Instant>>,
    readers: Mutex<barrier::Readers>,
    /// The last write that this replica has followed with an announcement, see [`Group::mark`].
    announced: Mutex<Option<flotilla_topology::stamp::Hlc>>,
    messaging: Arc<feed::Messaging>,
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

    /// Puts the parts together and starts the evaluator under a policy.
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
        let (handovers, asked) = mpsc::channel(1);
        let skew = Arc::new(Mutex::new(SkewLimit::new(context.max_skew_ms)));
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
        let messaging = evaluator.messaging.clone();
        let home = evaluator.home.clone();
        workers.spawn(evaluator.drive());
        let status = raft.watch();
        let scans = ScanMarks::default();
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
            handovers,
            home,
            scans,
            lags_until: Mutex::default(),
            readers: Mutex::default(),
            announced: Mutex::default(),
            messaging,
        })
    }

    /// Leader only: hands the leadership to `to`, a voter that says that it has `applied` up to that index.
    /// Work waits meanwhile, and what is in flight ends first; one that lacks much is refused at once.
    /// Returns when the target was told, or why it was not.
    pub async fn hand_over(&self, to: ReplicaId, applied: u64) -> Result<(), ChangeError> {
        HandOver::check(&self.raft.status(), to, applied)?;
        let ended = || Stopped("the group's evaluator has stopped".to_owned());
        let (asked, told) = HandOver::new(to);
        let answered = async {
            self.handovers.send(asked).await.map_err(|_| ended())?;
            told.await.unwrap_or_else(|_| Err(ended().into()))
        };
        let busy = || ChangeError::Refused("the group's evaluator is busy: try again".to_owned());
        tokio::time::timeout(ANSWER_MAX, answered).await.unwrap_or_else(|_| Err(busy()))
    }

    /// Where the applied state is.
    pub fn applied(&self) -> AppliedState {
        *self.applied.borrow()
    }

    /// Where its rows are.
    pub(crate) fn engine(&self) -> &Arc<Engine> {
        &self.engine
    }

    /// Its applied rows, as they are at the moment of each call.
    pub fn rows(&self) -> TabletRows {
        TabletRows::new(&self.engine, self.applied().tablet)
    }

    /// What each peer has acknowledged of this group's log.
    pub fn link_floors(&self) -> io::Result<Vec<LinkFloor>> {
        let rows = self.rows();
        rows.scan(keys::of_kind(keys::LINK_FLOOR), false)
            .map(|row| LinkFloor::decode(&row?.1).map_err(io::Error::other))
            .collect()
    }

    /// Up to which index each of these peers has this group's log; 0 if it acknowledged nothing yet.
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

    /// Whether this replica has no log, so that the group may still have to be born.
    pub fn is_unborn(&self) -> bool {
        let status = self.raft.status();
        status.last_index == 0 && *status.membership == Membership::default()
    }

    /// Whether it was stopped, or stopped itself on an error.
    pub fn is_stopped(&self) -> bool {
        self.status.borrow().role == RaftRole::Stopped
    }

    /// Queues work without waiting, so that work is evaluated in the order of the calls. Refused
    /// when the queue is full; whoever waits for its answer then hears that there is none.
    pub fn submit(&self, work: Work) -> Result<(), QueueFull> {
        self.work.try_send(work.into()).map_err(|_| QueueFull)
    }

    /// Evaluates commands here, if this replica leads.
    pub async fn exec(&self, commands: Vec<flotilla_protocol::command::Command>) -> Vec<Outcome> {
        let count = commands.len();
        let (answer, outcomes) = oneshot::channel();
        if self.work.send(Work::Exec { commands, answer }.into()).await.is_err() {
            return vec![Outcome::NotApplied { leader: None }; count];
        }
        // A dropped answer means that the evaluator went away with the commands in it.
        outcomes.await.unwrap_or_else(|_| vec![Outcome::Unknown; count])
    }

    /// Watches keys or carries out a transaction here, if this replica leads.
    pub async fn ask(&self, ask: Ask) -> Outcome {
        let (answer, outcomes) = oneshot::channel();
        if self.work.send(Work::Ask { ask, answer }.into()).await.is_err() {
            return Outcome::NotApplied { leader: None };
        }
        let outcome = outcomes.await.ok().and_then(|mut outcomes| outcomes.pop());
        outcome.unwrap_or(Outcome::Unknown)
    }

    /// Waits for one of some keys, if this replica leads, until it is there or the time is up.
    pub async fn wait(&self, wait: Wait) -> Told {
        let (answer, told) = oneshot::channel();
        if self.work.send(Work::Wait { wait, answer }.into()).await.is_err() {
            return Told::NotLeader { leader: None };
        }
        told.await.unwrap_or_else(|_| Told::NotLeader { leader: self.leader() })
    }

    /// Merges a batch of another cluster, if this replica leads.
    pub async fn merge(&self, batch: RemoteBatch) -> RemoteAnswer {
        let (answer, outcome) = oneshot::channel();
        if self.work.send(Work::Remote { batch, answer }.into()).await.is_err() {
            return self.not_leader();
        }
        outcome.await.unwrap_or_else(|_| self.not_leader())
    }

    /// Takes a step of merging a full state, if this replica leads.
    pub async fn merge_state(&self, request: StateRequest) -> Answer<StateVerdict> {
        let (answer, outcome) = oneshot::channel();
        if self.work.send(Work::State { request, answer }.into()).await.is_err() {
            return self.not_leader();
        }
        outcome.await.unwrap_or_else(|_| self.not_leader())
    }

    /// Goes by this live set from now on, if this replica leads; whether it is committed.
    pub async fn set_live(&self, set: LiveSet) -> bool {
        let (answer, verdict) = oneshot::channel();
        let sent = self.work.send(Work::Live { set, answer }.into()).await;
        sent.is_ok() && matches!(verdict.await, Ok(Verdict::Applied(_)))
    }

    /// Whether applied state says that the group is synced.
    pub fn synced(&self) -> Synced {
        self.context.synced_since(self.applied().since)
    }

    /// Lets the group be synced from now on, with what is in it, if this replica leads; whether that
    /// is committed. It may have to be asked again, see [`Group::synced`].
    pub async fn switch_on(&self) -> bool {
        let (answer, verdict) = oneshot::channel();
        let sent = self.work.send(Work::SwitchOn { answer }.into()).await;
        sent.is_ok() && matches!(verdict.await, Ok(Verdict::Applied(_)))
    }

    /// The live set of applied state.
    pub fn live_set(&self) -> io::Result<Option<LiveSet>> {
        let row = self.rows().get(&keys::single(keys::LIVE))?;
        row.map(|value| LiveSet::decode(&value)).transpose().map_err(io::Error::other)
    }

    /// Whether applied state knows which life of the cluster the group is in.
    pub fn is_life_current(&self) -> io::Result<bool> {
        let (rows, mut overlay) = (self.rows(), Overlay::new());
        incarnation::is_current(&View::new(&rows, &mut overlay), &self.context)
    }

    /// Whether the group, in a new life, must still have the full state of a cluster.
    pub fn covers(&self, cluster: ClusterId) -> io::Result<bool> {
        let (rows, mut overlay) = (self.rows(), Overlay::new());
        incarnation::covers(&View::new(&rows, &mut overlay), cluster)
    }

    /// Keeps what a peer has acknowledged, if this replica leads.
    pub async fn write_floor(&self, floor: LinkFloor) -> Answer<()> {
        let (answer, verdict) = oneshot::channel();
        if self.work.send(Work::LinkFloor { floor, answer }.into()).await.is_err() {
            return self.not_leader();
        }
        match verdict.await {
            Ok(Verdict::Applied(_)) => Answer::Done(()),
            _ => self.not_leader(),
        }
    }

    /// What a question that only the leader may answer gets here.
    pub fn not_leader<T>(&self) -> Answer<T> {
        let status = self.raft.status();
        let node = status.leader.map(|(_, member)| member.name);
        Answer::NotLeader(LeaderIs { node, term: status.term })
    }
}
