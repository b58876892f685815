//! The handle through which the rest of the program uses one replica of one Raft group.

use crate::adapter::{Machine, Progress};
use crate::commit_notify::CommitNotifier;
use crate::completions::Completions;
use crate::config::{Answer, AnswerSender, C, Payload};
use crate::election_timer::ElectionTimer;
use crate::follower_lease::Grants;
use crate::leader_lease::{LEASE, Moment, with_drift};
use crate::log::{AnyLog, Log};
use crate::machine::StateMachine;
use crate::parking::{Parked, Parking};
use crate::peer::{Network, Peer};
use crate::purge::Transfers;
use crate::server::Inbound;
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
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::watch;

mod contact;
mod purge;
mod start;

pub use start::{Start, StartError};

/// How long a caller waits for a membership change to commit. That takes a few round trips, or
/// forever without a majority. After the timeout the caller gets an error, and the change
/// continues.
const CHANGE_WAIT: Duration = Duration::from_secs(5);

/// The pause between a read's attempts to confirm the leadership with a majority that responds late.
const SLOW_MAJORITY_PAUSE: Duration = Duration::from_millis(50);

pub(crate) type Raft = openraft::Raft<C, Machine>;

/// A replica of a group. Clones refer to the same replica.
#[derive(Clone)]
pub struct RaftGroup {
    inner: Arc<Inner>,
}

struct Inner {
    group: GroupId,
    me: ReplicaId,
    settings: Settings,
    raft: Raft,
    inbound: Inbound,
    progress: Arc<Progress>,
    answers: AnswerSender,
    reader: Arc<status::Reader>,
    status: watch::Receiver<RaftStatus>,
    /// The term in which this replica transferred its leadership; 0 for none.
    transferred_term: AtomicU64,
    grants: Grants,
    /// How long a read relies on an acknowledgement: [`LEASE`], or not at all.
    read_lease: Duration,
    advertised: CommitNotifier,
    transfers: Transfers,
    parking: Arc<Parking>,
    timer: Arc<ElectionTimer>,
    freshness: Arc<Freshness>,
    network: Arc<dyn Network>,
    runtime: Handle,
}

impl RaftGroup {
    /// Starts a replica from its stored log and state, with the membership recorded there. A new
    /// replica waits for [`RaftGroup::initialize`] or for a leader.
    pub async fn start<L: Log>(
        start: Start,
        log: L,
        machine: Box<dyn StateMachine>,
    ) -> Result<(RaftGroup, Completions), StartError> {
        let group = start.group;
        let started = start::spawn(start, AnyLog::new(log), machine).await;
        started.map_err(|error| StartError::Storage { group, reason: error.to_string() })?
    }

    /// The id of the group.
    pub fn group(&self) -> GroupId {
        self.inner.group
    }

    /// The id of this replica.
    pub fn me(&self) -> ReplicaId {
        self.inner.me
    }

    /// This replica's timing and limits.
    pub fn settings(&self) -> &Settings {
        &self.inner.settings
    }

    /// Sets the initial membership of a new group. Every member may call this, with the same
    /// membership. It does nothing when repeated, or on a replica that already has a log.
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

    /// Proposes an entry that was evaluated in `term`. Returns once read leases have expired and
    /// the entry is queued; [`Completions`] reports the outcome under `tag`. Call it from one task,
    /// and do not cancel it: the order of calls is the order in the log.
    pub async fn propose(&self, bytes: Bytes, term: u64, tag: u64) -> Result<(), Stopped> {
        if self.inner.parking.note_use() {
            self.wake_and_confirm().await;
        }
        self.append(bytes, term, tag).await
    }

    /// As [`RaftGroup::propose`], for an entry that no client has asked for. A parked group parks
    /// again as soon as all members have it.
    pub async fn propose_in_background(
        &self,
        bytes: Bytes,
        term: u64,
        tag: u64,
    ) -> Result<(), Stopped> {
        if !self.inner.parking.is_awake() {
            // The confirmation and the entry wake the members, so they need no heartbeat.
            self.inner.parking.wake_leader();
            // After a failure, the proposal itself is refused.
            let _ = self.confirmed_index().await;
        }
        self.inner.parking.note_background(Instant::now());
        self.append(bytes, term, tag).await
    }

    async fn append(&self, bytes: Bytes, term: u64, tag: u64) -> Result<(), Stopped> {
        let hold = self.inner.grants.hold().await;
        self.inner
            .raft
            .write(Payload(bytes))
            .responder(Answer::new(tag, self.inner.answers.clone(), hold))
            .with_leader(term)
            .await
            .map_err(|fatal| stopped(&fatal))
    }

    /// Watches this replica's status. It is updated when the role, term, leader, membership or
    /// readiness changes; the other fields are as of that update.
    pub fn watch(&self) -> watch::Receiver<RaftStatus> {
        self.inner.status.clone()
    }

    /// This replica's current status.
    pub fn status(&self) -> RaftStatus {
        let watched = self.inner.status.borrow();
        match watched.role {
            RaftRole::Stopped => watched.clone(),
            _ => self.inner.reader.status(),
        }
    }

    /// Index of the last log entry, committed or not.
    pub fn last_index(&self) -> u64 {
        self.inner.reader.last_index()
    }

    /// The log has been purged up to here.
    pub fn purged(&self) -> LogId {
        self.inner.reader.purged()
    }

    /// Watches the position of the last applied entry.
    pub fn watch_applied(&self) -> watch::Receiver<LogId> {
        self.inner.progress.applied.subscribe()
    }

    /// The last applied entry.
    pub fn applied(&self) -> LogId {
        *self.inner.progress.applied.borrow()
    }

    /// The index that must be applied here before a read is served, if this replica holds the
    /// leader lease: a majority has acknowledged a message sent less than `LEASE` ago.
    ///
    /// Every write that a client may have observed is at or below that index, or already applied
    /// here. This leader replies only after applying, and other replicas know only the commit index
    /// that it has advertised.
    ///
    /// Asking OpenRaft's core task would cost two task switches, more than the rest of a small
    /// read, and its acknowledgement times are unreliable (see `leader_lease`). A parked leader has
    /// no lease; [`RaftGroup::read_index`] wakes it.
    pub fn leased_index(&self) -> Option<u64> {
        if self.inner.parking.note_use() && self.inner.parking.is_parked() {
            return None;
        }
        self.serves_until(Moment::now()).then(|| self.inner.advertised.index())
    }

    /// As [`RaftGroup::leased_index`], for monitoring: it neither wakes the group nor keeps it
    /// awake. A parked leader answers if a majority has agreed within one lease period. That is no
    /// lease, so the index must not serve a client's read.
    pub fn monitored_index(&self) -> Option<u64> {
        let leads = match self.inner.parking.parked() {
            Some(Parked::Leads) => self.has_working_leader(self.inner.settings.lease()),
            _ => self.leads_since(Moment::now().before(LEASE)),
        };
        leads.then(|| self.inner.advertised.index())
    }

    /// Tries to grant another replica a read lease (see `follower_lease`). On success, every write
    /// is applied here, and there will be no other for `length`, which must not exceed
    /// [`READ_LEASE_MAX`](crate::follower_lease::READ_LEASE_MAX).
    pub fn grant_read_lease(&self, length: Duration) -> bool {
        let now = Moment::now();
        self.inner.grants.grant(length, now, || self.serves_until(now.after(with_drift(length))))
    }

    fn serves_until(&self, end: Moment) -> bool {
        self.leads_since(end.before(self.inner.read_lease))
    }

    fn leads_since(&self, since: Moment) -> bool {
        let term = self.inner.reader.leads_since(since);
        term.is_some_and(|term| self.inner.reader.has_begun(term) && !self.has_handed_over(term))
    }

    /// Leader only: sends commit index `index` without delay to the replica on `node`, which is
    /// waiting for it. Otherwise the update goes with later entries, or after some milliseconds.
    pub fn hasten(&self, node: &str, index: u64) {
        self.inner.advertised.want(node, index);
    }

    /// Leader only: peer clusters wait for the committed entry at `index`. Without this, syncers
    /// get it up to 50 ms later.
    pub fn announce_commit(&self, index: u64) {
        self.inner.advertised.announced().raise(index);
    }

    /// [`RaftGroup::announce_commit`], with the signature of release 0.2.0.
    pub fn announce(&self, index: u64, _took: Duration) {
        self.announce_commit(index);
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
        let mut ack_age = self.inner.read_lease;
        let since = asked.before(ack_age);
        loop {
            let option = LinearizerOption::new(Some(ack_age), true).with_wait_timeout(lease);
            match self.inner.raft.get_read_linearizer(option).await {
                Ok(linearizer) if self.inner.reader.leads_since(since).is_some() => {
                    self.inner.parking.woken();
                    return Ok(convert::log_id(Some(linearizer.read_log_id().log_id())));
                }
                // OpenRaft relied on acknowledgements that are no proof of a lease (see
                // `leader_lease`), so ask the voters again.
                Ok(_) if Moment::now().before(self.inner.settings.response_wait()) < asked => {
                    if ack_age.is_zero() {
                        tokio::time::sleep(SLOW_MAJORITY_PAUSE).await;
                    }
                    ack_age = Duration::ZERO;
                }
                Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(to))) => {
                    return Err(NotLeader { leader: self.other(to.leader_id, to.leader_node) });
                }
                _ => return Err(NotLeader { leader: None }),
            }
        }
    }

    /// Checks, once per round, whether this replica is an unparked leader that no majority has
    /// answered for one lease period. Its heartbeats must then not reset the staleness of
    /// followers.
    pub(crate) fn check_quorum(&self) {
        let reader = &self.inner.reader;
        let asks = !self.is_parked() && reader.role() == RaftRole::Leader;
        let since = Moment::now().before(self.inner.settings.lease());
        self.inner.advertised.note_round(asks && reader.leads_since(since).is_none());
    }

    /// The leader hint, unless it names this replica, which would send the caller in a circle.
    fn other(&self, id: Option<u64>, member: Option<Member>) -> Option<(ReplicaId, Member)> {
        let id = ReplicaId(id?);
        (id != self.inner.me).then_some((id, member?))
    }

    /// An upper bound on the staleness of a follower's state; `None` until it has heard from a
    /// leader. A leader does not maintain it.
    pub fn age(&self) -> Option<Duration> {
        self.inner.freshness.age()
    }

    /// Waits until `log_id` is applied here; false when it takes longer than `within`.
    pub async fn wait_applied(&self, log_id: LogId, within: Duration) -> bool {
        let mut applied = self.watch_applied();
        let reached = applied.wait_for(|at| at.index >= log_id.index);
        matches!(tokio::time::timeout(within, reached).await, Ok(Ok(_)))
    }

    /// Leader only: adds and removes learners until they equal `wanted`. Voters are not affected,
    /// even if `wanted` names them.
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
                !current.members.contains_key(id) && !self.inner.inbound.has_expelled(**id)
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

    /// Leader only: makes `wanted` the voters, through a joint membership. Each new voter must
    /// already be a learner, and should be up to date. Former voters are removed from the group.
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
            self.wake_and_confirm().await;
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

    /// Leader only: transfers leadership to `to`, a voter that has the whole log. The caller must
    /// have stopped proposing, or the target always lags a little. Returns once the transfer has
    /// started; watch the status for the result.
    pub async fn transfer_leader(&self, to: ReplicaId) -> Result<(), ChangeError> {
        if self.inner.parking.note_use() {
            self.wake_and_confirm().await;
        }
        let _hold = self.inner.grants.hold().await;
        // Read after waking the group: its leader or term may have changed meanwhile.
        let status = self.status();
        if status.role != RaftRole::Leader {
            return Err(NotLeader { leader: status.leader }.into());
        }
        // OpenRaft does not check the target. After a transfer to a dead node it refuses writes for
        // the rest of the term, and `election_timer` lets no leader start the next.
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
        // From here on the target may be elected although our lease has not expired.
        self.inner.transferred_term.store(status.term, Ordering::Release);
        self.inner.raft.trigger().transfer_leader(to.0).await.map_err(|f| stopped(&f).into())
    }

    /// Handles a message from another member: see [`flotilla_net::transport::kinds`]. Never blocks.
    /// Each sender's messages must be passed in arrival order.
    pub fn handle(&self, kind: u16, payload: &Bytes, reply: ReplyTo) {
        self.inner.inbound.handle(kind, payload, reply);
    }

    /// Whether this replica has lately refused entries or a snapshot for lack of disk space.
    pub fn lacks_room(&self) -> bool {
        self.inner.inbound.space.is_stopped()
    }

    /// Whether this replica is parked (quiesced): its group is idle, so it neither sends nor
    /// expects heartbeats.
    pub fn is_parked(&self) -> bool {
        self.inner.parking.is_parked()
    }

    /// Whether the group has had so many elections lately that this replica delays the next one.
    pub fn elections_back_off(&self) -> bool {
        self.inner.timer.backs_off()
    }

    /// Wakes the group before a proposal. A leader without a lease refuses proposals, so this waits
    /// for a majority to respond, for one lease period at most.
    async fn wake_and_confirm(&self) {
        self.wake();
        // After a failure, the proposal itself is refused.
        let _ = self.confirmed_index().await;
    }

    fn wake(&self) {
        if self.inner.parking.wake_leader() {
            self.send_heartbeat();
        }
    }

    /// Sends a heartbeat now, which wakes parked followers.
    pub(crate) fn send_heartbeat(&self) {
        let raft = self.inner.raft.clone();
        // An error means that the group has stopped.
        self.inner.runtime.spawn(async move { raft.trigger().heartbeat().await });
    }

    pub(crate) fn openraft(&self) -> &Raft {
        &self.inner.raft
    }

    pub(crate) fn transfers(&self) -> &Transfers {
        &self.inner.transfers
    }

    pub(crate) fn parking(&self) -> &Parking {
        &self.inner.parking
    }

    pub(crate) fn timer(&self) -> &ElectionTimer {
        &self.inner.timer
    }

    pub(crate) fn freshness(&self) -> &Freshness {
        &self.inner.freshness
    }

    pub(crate) fn reader(&self) -> &status::Reader {
        &self.inner.reader
    }

    /// Whether this replica led in `term` and has started a leadership transfer. It accepts no more
    /// proposals in that term, even if the transfer fails.
    pub fn has_handed_over(&self, term: u64) -> bool {
        self.inner.transferred_term.load(Ordering::Acquire) == term
    }

    /// If this replica has transferred its leadership: waits until it knows the leader of a later
    /// term, but no longer than `within`.
    pub async fn wait_for_successor(&self, within: Duration) {
        let term = self.inner.transferred_term.load(Ordering::Acquire);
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

    /// Stops this replica. Proposals in flight complete as unknown.
    pub async fn shutdown(&self) {
        // Only a panic makes it fail, and the panic hook has reported that.
        let _ = self.inner.raft.shutdown().await;
    }
}

pub(crate) fn stopped(fatal: &Fatal<C>) -> Stopped {
    Stopped(fatal.to_string())
}
