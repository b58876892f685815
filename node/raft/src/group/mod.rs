//! The handle through which the rest of the program uses one replica of one Raft group.

use crate::adapter::{Machine, Progress};
use crate::commit_notify::Told;
use crate::completions::Completions;
use crate::config::{Answer, AnswerSender, C, Payload};
use crate::follower_lease::Grants;
use crate::leader_lease::{LEASE, Moment, with_drift};
use crate::log::Log;
use crate::machine::StateMachine;
use crate::parking::Parking;
use crate::peer::{Network, Peer};
use crate::purge::Transfers;
use crate::server::Door;
use crate::staleness::Freshness;
use crate::types::{
    ChangeError, Member, Membership, NotLeader, RaftRole, RaftStatus, Settings, Stopped,
};
use crate::{convert, status};
use bytes::Bytes;
use flotilla_net::transport::ReplyTo;
use flotilla_topology::ids::{GroupId, LogId, ReplicaId, Role};
use openraft::ChangeMembers;
use openraft::errors::{
    ClientWriteError, Fatal, InitializeError, LinearizableReadError, RaftError,
};
use openraft::raft::linearizable_read::LinearizerOption;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::watch;

mod contact;
mod purge;
mod start;

pub use start::{Start, StartError};

/// How long a change of members may take to be committed. It takes some round trips, and without a majority
/// for ever: who asked for it is told so, and the change goes on.
const CHANGE_WAIT: Duration = Duration::from_secs(5);

pub(crate) type Raft = openraft::Raft<C, Machine>;

/// A replica of a group. Clones are handles of the same one.
#[derive(Clone)]
pub struct RaftGroup {
    inner: Arc<Inner>,
}

struct Inner {
    group: GroupId,
    me: ReplicaId,
    settings: Settings,
    raft: Raft,
    door: Door,
    progress: Arc<Progress>,
    answers: AnswerSender,
    reader: Arc<status::Reader>,
    status: watch::Receiver<RaftStatus>,
    /// The term in which this replica has handed its leadership over; 0 for none.
    handed_over: AtomicU64,
    grants: Grants,
    told: Told,
    transfers: Transfers,
    parking: Arc<Parking>,
    freshness: Arc<Freshness>,
    network: Arc<dyn Network>,
    runtime: Handle,
}

impl RaftGroup {
    /// Starts a replica over its log and state, as they were left. It joins what its log says it is
    /// a member of; a new one waits for [`RaftGroup::initialize`] or for a leader.
    pub async fn start<L: Log>(
        start: Start,
        log: L,
        machine: Box<dyn StateMachine>,
    ) -> Result<(RaftGroup, Completions), StartError> {
        let runtime = start.runtime.clone();
        let group = start.group;
        // On the Raft runtime, because the library spawns its tasks on the one that it is called on.
        let started = runtime.spawn(start::start(start, log, machine)).await;
        started.map_err(|error| StartError::Storage { group, reason: error.to_string() })?
    }

    /// The group.
    pub fn group(&self) -> GroupId {
        self.inner.group
    }

    /// This replica.
    pub fn me(&self) -> ReplicaId {
        self.inner.me
    }

    /// The settings it runs with.
    pub fn settings(&self) -> &Settings {
        &self.inner.settings
    }

    /// Gives a newly born group its first members. Every one of them may do so, with the same
    /// members; done again, or on a replica that has a log already, it does nothing.
    pub async fn initialize(&self, membership: &Membership) -> Result<(), ChangeError> {
        let members: BTreeMap<u64, Member> =
            membership.members.iter().map(|(id, member)| (id.0, member.clone())).collect();
        self.refuse_syncers(&membership.members)?;
        match self.inner.raft.initialize(members).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(RaftError::APIError(error)) => Err(ChangeError::Refused(error.to_string())),
            Err(RaftError::Fatal(fatal)) => Err(stopped(&fatal).into()),
        }
    }

    /// Proposes an entry that was evaluated in `term`. Returns when it is queued, after any read lease; what becomes of
    /// it comes out of [`Completions`] under `tag`. To be called from one task, which must not
    /// drop the future half way: the order of calls is the order in the log.
    pub async fn propose(&self, bytes: Bytes, term: u64, tag: u64) -> Result<(), Stopped> {
        if self.inner.parking.note_use() {
            self.rise().await;
        }
        let hold = self.inner.grants.hold().await;
        self.inner
            .raft
            .write(Payload(bytes))
            .responder(Answer::new(tag, self.inner.answers.clone(), hold))
            .with_leader(term)
            .await
            .map_err(|fatal| stopped(&fatal))
    }

    /// What this replica is and knows. Who follows it is told when its role, the term, the leader, the
    /// members, or whether it is ready change; the rest is as of then.
    pub fn watch(&self) -> watch::Receiver<RaftStatus> {
        self.inner.status.clone()
    }

    /// What this replica is and knows now.
    pub fn status(&self) -> RaftStatus {
        let told = self.inner.status.borrow();
        match told.role {
            RaftRole::Stopped => told.clone(),
            _ => self.inner.reader.status(),
        }
    }

    /// Index of the last entry of its log, whether that is committed or not.
    pub fn last_index(&self) -> u64 {
        self.inner.reader.last_index()
    }

    /// The log has been purged up to here.
    pub fn purged(&self) -> LogId {
        self.inner.reader.purged()
    }

    /// The last applied entry, followed as it changes.
    pub fn watch_applied(&self) -> watch::Receiver<LogId> {
        self.inner.progress.applied.subscribe()
    }

    /// The last applied entry.
    pub fn applied(&self) -> LogId {
        *self.inner.progress.applied.borrow()
    }

    /// If this replica leads and no other can as yet, since a majority has promised so less than `LEASE`
    /// ago: the index that must be applied here before a read is answered. Everything that anybody may
    /// have read or been told is at or below it, or applied here: this leader's answers leave behind
    /// that, and other replicas know no more of what is committed than it has told them.
    ///
    /// Asking the library's core task would cost two changes of task, more than all else of a small read, and it knows
    /// less (see `promises`). A parked leader has no lease; who asks it by [`RaftGroup::read_index`] wakes it.
    pub fn leased_index(&self) -> Option<u64> {
        if self.inner.parking.note_use() && self.inner.parking.is_parked() {
            return None;
        }
        self.leads_until(Moment::now()).then(|| self.inner.told.index())
    }

    /// Whether another replica is granted a read lease (see `grants`): all that was written is applied here, and
    /// nothing more will be for `length` from now on, [`READ_LEASE_MAX`](crate::follower_lease::READ_LEASE_MAX) at most.
    pub fn grant_read_lease(&self, length: Duration) -> bool {
        let now = Moment::now();
        self.inner.grants.grant(length, now, || self.leads_until(now.after(with_drift(length))))
    }

    fn leads_until(&self, end: Moment) -> bool {
        let term = self.inner.reader.leads_since(end.before(LEASE));
        term.is_some_and(|term| self.inner.reader.has_begun(term) && !self.has_handed_over(term))
    }

    /// Leader only: the replica on `node` waits until it knows that `index` is committed. Without this it hears so
    /// with the next entries, or some milliseconds later.
    pub fn hasten(&self, node: &str, index: u64) {
        self.inner.told.want(node, index);
    }

    /// Leader only: peer clusters wait for the entry at `index`, which was committed `took` after
    /// its proposal. Without this, syncers get it up to 50 ms later.
    pub fn announce(&self, index: u64, took: Duration) {
        self.inner.told.announced().raise(index, took);
    }

    /// Leader only: how far a replica must have applied to answer a read that begins now. Answered
    /// from the lease while it holds, else after asking a majority. One call serves any number of
    /// reads that began before it.
    pub async fn read_index(&self) -> Result<LogId, NotLeader> {
        if self.inner.parking.note_use() {
            self.wake();
        }
        self.confirmed_index().await
    }

    async fn confirmed_index(&self) -> Result<LogId, NotLeader> {
        let (asked, lease) = (Moment::now(), self.inner.settings.lease());
        let mut ack_age = LEASE;
        loop {
            let option = LinearizerOption::new(Some(ack_age), true).with_wait_timeout(lease);
            match self.inner.raft.get_read_linearizer(option).await {
                Ok(linearizer) if self.inner.reader.leads_since(asked.before(LEASE)).is_some() => {
                    self.inner.parking.woken();
                    return Ok(convert::log_id(Some(linearizer.read_log_id().log_id())));
                }
                // What it went by is no promise (see `promises`): others are asked anew.
                Ok(_) if Moment::now().before(lease) < asked => ack_age = Duration::ZERO,
                Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(to))) => {
                    return Err(NotLeader { leader: self.other(to.leader_id, to.leader_node) });
                }
                _ => return Err(NotLeader { leader: None }),
            }
        }
    }

    /// Once a round: whether this replica leads, is not parked, and no majority has answered it for a lease. Then
    /// its heartbeats do not make others' states younger.
    pub(crate) fn mind_majority(&self) {
        let reader = &self.inner.reader;
        let asks = !self.is_parked() && reader.role() == RaftRole::Leader;
        let since = Moment::now().before(self.inner.settings.lease());
        self.inner.told.note_round(asks && reader.leads_since(since).is_none());
    }

    /// A hint that names this very replica would send the caller in a circle.
    fn other(&self, id: Option<u64>, member: Option<Member>) -> Option<(ReplicaId, Member)> {
        let id = ReplicaId(id?);
        (id != self.inner.me).then_some((id, member?))
    }

    /// How old the state of this replica is at most if it follows; none if it has heard of no leader yet. One that
    /// leads does not keep this.
    pub fn age(&self) -> Option<Duration> {
        self.inner.freshness.age()
    }

    /// Waits until `log_id` is applied here; false when it takes longer than `within`.
    pub async fn wait_applied(&self, log_id: LogId, within: Duration) -> bool {
        let mut applied = self.watch_applied();
        let reached = applied.wait_for(|at| at.index >= log_id.index);
        matches!(tokio::time::timeout(within, reached).await, Ok(Ok(_)))
    }

    /// Leader only: makes `wanted` the learners: adds who is missing, removes who is too much.
    /// Voters stay what they are; one that is named in `wanted` stays a voter.
    pub async fn set_learners(
        &self,
        wanted: &BTreeMap<ReplicaId, Member>,
    ) -> Result<(), ChangeError> {
        let current = self.inner.status.borrow().membership.clone();
        let gone: BTreeSet<u64> = current
            .learners()
            .filter(|(id, _)| !wanted.contains_key(id))
            .map(|(id, _)| id.0)
            .collect();
        let missing: BTreeMap<u64, Member> = wanted
            .iter()
            // A map from before a forced recovery still names the expelled replicas.
            .filter(|(id, _)| {
                !current.members.contains_key(id) && !self.inner.door.has_expelled(**id)
            })
            .map(|(id, member)| (id.0, member.clone()))
            .collect();
        let mut changes = Vec::new();
        if !gone.is_empty() {
            changes.push(ChangeMembers::RemoveNodes(gone));
        }
        if !missing.is_empty() {
            changes.push(ChangeMembers::AddNodes(missing));
        }
        if changes.is_empty() {
            return Ok(());
        }
        self.change(ChangeMembers::Batch(changes)).await
    }

    /// Leader only: makes `wanted` the voters, through a joint membership. Each new one must be a
    /// learner already (and had better be up to date). Who is voter no more is removed.
    pub async fn set_voters(&self, wanted: &BTreeSet<ReplicaId>) -> Result<(), ChangeError> {
        let current = self.inner.status.borrow().membership.clone();
        let members =
            wanted.iter().filter_map(|id| Some((*id, current.members.get(id)?.clone()))).collect();
        self.refuse_syncers(&members)?;
        self.change(ChangeMembers::ReplaceAllVoters(wanted.iter().map(|id| id.0).collect())).await
    }

    fn refuse_syncers(&self, voters: &BTreeMap<ReplicaId, Member>) -> Result<(), ChangeError> {
        match voters.iter().find(|(_, member)| member.role != Role::Node) {
            Some((id, member)) => Err(ChangeError::Refused(format!(
                "replica {id} on {} keeps no data and must never vote",
                member.name
            ))),
            None => Ok(()),
        }
    }

    async fn change(&self, changes: ChangeMembers<u64, Member>) -> Result<(), ChangeError> {
        if self.inner.parking.note_use() {
            self.rise().await;
        }
        let (raft, runtime) = (self.inner.raft.clone(), &self.inner.runtime);
        let hold = self.inner.grants.hold().await;
        let changed = runtime.spawn(async move {
            let _hold = hold;
            raft.change_membership(changes, false).await
        });
        let Ok(changed) = tokio::time::timeout(CHANGE_WAIT, changed).await else {
            let why = format!("not committed within {CHANGE_WAIT:?}; still in progress");
            return Err(ChangeError::Refused(why));
        };
        match changed {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(to)))) => {
                Err(NotLeader { leader: self.other(to.leader_id, to.leader_node) }.into())
            }
            Ok(Err(RaftError::APIError(error))) => Err(ChangeError::Refused(error.to_string())),
            Ok(Err(RaftError::Fatal(fatal))) => Err(stopped(&fatal).into()),
            Err(error) => Err(Stopped(error.to_string()).into()),
        }
    }

    /// Leader only: hands the leadership to `to`, a voter that has the whole log. The evaluator
    /// must have stopped proposing before, else the target is always a little behind. Returns when
    /// the target was told; watch the status for what comes of it.
    pub async fn transfer_leader(&self, to: ReplicaId) -> Result<(), ChangeError> {
        if self.inner.parking.note_use() {
            self.rise().await;
        }
        let _hold = self.inner.grants.hold().await;
        // Read after the group has risen: it may have got another leader meanwhile, or be in a later term.
        let status = self.status();
        if status.role != RaftRole::Leader {
            return Err(NotLeader { leader: status.leader }.into());
        }
        // The library checks nothing: told to transfer to a dead node, it refuses writes for good.
        if !status.membership.is_voter(to) {
            return Err(ChangeError::Refused(format!("replica {to} is not a voter")));
        }
        let matched = status.matched(to);
        if matched < status.last_index {
            return Err(ChangeError::Refused(format!(
                "replica {to} has {matched} of {} entries: stop proposing, and try again",
                status.last_index
            )));
        }
        // From here on the target may be elected although promises to us still hold.
        self.inner.handed_over.store(status.term, Ordering::Release);
        self.inner.raft.trigger().transfer_leader(to.0).await.map_err(|f| stopped(&f).into())
    }

    /// Takes one message of another member: see [`flotilla_net::transport::kinds`]. Never blocks; messages of one
    /// sender must be handed in in the order in which they came.
    pub fn handle(&self, kind: u16, payload: &Bytes, reply: ReplyTo) {
        self.inner.door.handle(kind, payload, reply);
    }

    /// Whether this replica is parked: its group has nothing to do, so nobody sends or waits for heartbeats.
    pub fn is_parked(&self) -> bool {
        self.inner.parking.is_parked()
    }

    /// Ends parking before something is proposed: returns when a majority has answered, since a leader without
    /// a lease takes no proposals, or when none does for as long as a lease.
    async fn rise(&self) {
        self.wake();
        // Who is refused hears so from the proposal itself.
        let _ = self.confirmed_index().await;
    }

    fn wake(&self) {
        if self.inner.parking.wake_leader() {
            self.show_life();
        }
    }

    /// Sends a heartbeat now: who is parked hears that its leader is not, any more.
    pub(crate) fn show_life(&self) {
        let raft = self.inner.raft.clone();
        // An error means that the group has stopped.
        self.inner.runtime.spawn(async move { raft.trigger().heartbeat().await });
    }

    pub(crate) fn library(&self) -> &Raft {
        &self.inner.raft
    }

    pub(crate) fn transfers(&self) -> &Transfers {
        &self.inner.transfers
    }

    pub(crate) fn parking(&self) -> &Parking {
        &self.inner.parking
    }

    pub(crate) fn freshness(&self) -> &Freshness {
        &self.inner.freshness
    }

    pub(crate) fn reader(&self) -> &status::Reader {
        &self.inner.reader
    }

    /// Whether it led in `term` and has handed that over: it takes no more proposals in that term, whatever
    /// comes of it.
    pub fn has_handed_over(&self, term: u64) -> bool {
        self.inner.handed_over.load(Ordering::Acquire) == term
    }

    /// If this replica has transferred its leadership: waits until it knows the leader of a later
    /// term, but no longer than `within`.
    pub async fn wait_for_successor(&self, within: Duration) {
        let term = self.inner.handed_over.load(Ordering::Acquire);
        let mut status = self.watch();
        let is_over = |status: &RaftStatus| {
            let has_successor = status.term > term && status.leader.is_some();
            // Beyond the next term, the election of the transfer is over, whoever has won it.
            term == 0 || has_successor || status.term > term + 1 || status.role == RaftRole::Stopped
        };
        let _ = tokio::time::timeout(within, status.wait_for(is_over)).await;
    }

    pub(crate) fn peer(&self, replica: ReplicaId, member: &Member) -> Option<Arc<dyn Peer>> {
        self.inner.network.peer(replica, member)
    }

    /// Stops this replica. What is in flight ends as unknown.
    pub async fn shutdown(&self) {
        if let Err(error) = self.inner.raft.shutdown().await {
            tracing::warn!(group = %self.inner.group, %error, "raft group did not stop cleanly");
        }
    }
}

pub(crate) fn stopped(fatal: &Fatal<C>) -> Stopped {
    Stopped(fatal.to_string())
}
