//! Converts OpenRaft's metrics into `RaftStatus`.

use crate::adapter::{Machine, Progress};
use crate::config::{C, StoredMembership};
use crate::convert;
use crate::election_timer::{Duty, ElectionTimer};
use crate::leader_lease::{LeaseAcks, Moment};
use crate::parking::ParkPosition;
use crate::types::{Membership, RaftRole, RaftStatus};
use flotilla_topology::ids::{LogId, ReplicaId, Role};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use openraft::type_config::alias::WatchReceiverOf;
use openraft::{Instant as _, RaftMetrics, ServerState};
use openraft_rt_tokio::TokioInstant;
use parking_lot::Mutex;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Instant;
use tokio::sync::watch;

/// Reads a replica's status from OpenRaft's metrics on demand, since they change several times per
/// entry.
pub(crate) struct Reader {
    metrics: WatchReceiverOf<C, RaftMetrics<C>>,
    progress: Arc<Progress>,
    lease_acks: LeaseAcks,
    /// When each voter last agreed to stay parked. For health reports only: this is no lease.
    agreements: LeaseAcks,
    /// When this replica last heard from a leader that had a majority.
    leader_heard: Mutex<Option<Moment>>,
    epoch: Epoch,
    members: Mutex<Members>,
}

impl Reader {
    /// The replica's current status.
    pub(crate) fn status(&self) -> RaftStatus {
        let metrics = self.metrics.borrow_watched();
        status(&metrics, &self.progress, self.epoch, &mut self.members.lock())
    }

    /// The term in which this replica leads, if a majority has acknowledged a message sent after
    /// `since`. A sole voter needs no acknowledgement. The voters are current, because OpenRaft's
    /// core publishes these metrics after each iteration.
    pub(crate) fn leads_since(&self, since: Moment) -> Option<u64> {
        let metrics = self.metrics.borrow_watched();
        let term = metrics.current_term;
        let voters = metrics.membership_config.get_joint_config();
        let leads = role(&metrics) == RaftRole::Leader
            && self.lease_acks.hold(voters, metrics.id, term, since);
        leads.then_some(term)
    }

    /// Records that a voter has acknowledged the coalesced heartbeat of this parked leader.
    pub(crate) fn note_agreement(&self, voter: ReplicaId, term: u64) {
        self.agreements.sending(voter.0, term).acknowledged();
    }

    /// A leader has advertised its commit index, which it does only while it has a majority.
    pub(crate) fn note_leader(&self) {
        *self.leader_heard.lock() = Some(Moment::now());
    }

    /// Whether this replica has been in contact with a majority (as the leader) or with a leader
    /// that had one (otherwise) after `since`.
    pub(crate) fn has_working_leader(&self, since: Moment) -> bool {
        let metrics = self.metrics.borrow_watched();
        match role(&metrics) {
            RaftRole::Stopped => false,
            RaftRole::Leader => {
                let (voters, term) =
                    (metrics.membership_config.get_joint_config(), metrics.current_term);
                let answered = |by: &LeaseAcks| by.hold(voters, metrics.id, term, since);
                self.has_begun(term) && (answered(&self.lease_acks) || answered(&self.agreements))
            }
            _ => self.leader_heard.lock().is_some_and(|heard| heard > since),
        }
    }

    /// Whether the blank entry of `term` is applied.
    pub(crate) fn has_begun(&self, term: u64) -> bool {
        self.progress.blank_term.load(Ordering::Acquire) == term
    }

    /// The replica's current term.
    pub(crate) fn term(&self) -> u64 {
        self.metrics.borrow_watched().current_term
    }

    /// Index of the last log entry.
    pub(crate) fn last_index(&self) -> u64 {
        last_index(&self.metrics.borrow_watched())
    }

    /// Index of the last applied entry.
    pub(crate) fn applied(&self) -> u64 {
        self.progress.applied.borrow().index
    }

    /// The log has been purged up to here.
    pub(crate) fn purged(&self) -> LogId {
        convert::log_id(self.metrics.borrow_watched().purged.as_ref())
    }

    /// The replica's current role.
    pub(crate) fn role(&self) -> RaftRole {
        role(&self.metrics.borrow_watched())
    }

    /// A leader's position and membership, if its group may be parked: nothing is in flight,
    /// and a majority and every syncer have the whole log. A reachable voter that lags refuses to
    /// park. A learner on a node is about to become a voter, so it keeps the group awake.
    pub(crate) fn park_position(&self, me: ReplicaId) -> Option<(ParkPosition, Arc<Membership>)> {
        let metrics = self.metrics.borrow_watched();
        let term = metrics.current_term;
        let leads = role(&metrics) == RaftRole::Leader;
        if !leads || !self.has_begun(term) {
            return None;
        }
        let index = convert::log_id(metrics.last_applied.as_ref()).index;
        if known_log(&metrics) != (index, index) {
            return None;
        }
        let members = self.members.lock().of(&metrics.membership_config);
        let [voters] = &members.configs[..] else { return None };
        if !voters.contains(&me) {
            return None;
        }
        let at = |voter: &ReplicaId| metrics.replication.as_ref()?.get(&voter.0);
        let has_all = |voter: &&ReplicaId| {
            let at = at(voter).map(|at| convert::log_id(at.as_ref()).index);
            **voter == me || at == Some(index)
        };
        let most = voters.iter().filter(has_all).count() * 2 > voters.len();
        let served = members.learners().all(|(id, it)| it.role == Role::Syncer && has_all(&&id));
        (most && served).then(|| (ParkPosition { term, index }, members.clone()))
    }

    /// Whether this replica follows `leader` and has its whole log, committed.
    pub(crate) fn agrees(&self, leader: ReplicaId, position: ParkPosition) -> bool {
        let metrics = self.metrics.borrow_watched();
        matches!(role(&metrics), RaftRole::Follower | RaftRole::Learner)
            && metrics.current_term == position.term
            && metrics.current_leader == Some(leader.0)
            && known_log(&metrics) == (position.index, position.index)
    }
}

/// Returns a reader, and a watch that is updated until the group stops whenever the role, term,
/// leader, membership or readiness changes. It follows only OpenRaft's server metrics and blank
/// entries: the full metrics would wake the task several times per entry.
pub(crate) fn follow(
    raft: &openraft::Raft<C, Machine>,
    progress: Arc<Progress>,
    lease_acks: LeaseAcks,
    timer: Weak<ElectionTimer>,
) -> (Arc<Reader>, watch::Receiver<RaftStatus>) {
    let (metrics, mut server) = (raft.metrics(), raft.server_metrics());
    let epoch = Epoch { theirs: TokioInstant::now(), ours: Instant::now() };
    let (all, members) = (metrics.clone(), Mutex::default());
    let (agreements, leader_heard) = Default::default();
    let reader =
        Reader { metrics: all, progress, lease_acks, agreements, leader_heard, epoch, members };
    let reader = Arc::new(reader);
    let (sender, receiver) = watch::channel(reader.status());
    reader.progress.note_role(reader.role());
    let (follower, me) = (reader.clone(), ReplicaId(metrics.borrow_watched().id));
    tokio::spawn(async move {
        let (mut metrics, mut seen) = (metrics, None);
        loop {
            if let Some(timer) = timer.upgrade() {
                timer.set_duty(duty(&sender.borrow(), me));
            }
            let open = tokio::select! {
                is_open = changes(&mut server, seen.as_ref()) => is_open,
                () = follower.progress.began.notified() => true,
            };
            seen = if open { catch_up(&mut metrics, &mut server).await } else { None };
            let now = follower.status();
            let role = if seen.is_some() { now.role } else { RaftRole::Stopped };
            follower.progress.note_role(role);
            sender.send_replace(RaftStatus { role, ..now });
            if role == RaftRole::Stopped || sender.is_closed() {
                return;
            }
        }
    });
    (reader, receiver)
}

fn duty(status: &RaftStatus, me: ReplicaId) -> Duty {
    match status.membership.members.get(&me) {
        _ if status.role == RaftRole::Leader => Duty::Heartbeats,
        Some(member) if member.role == Role::Syncer => Duty::Nothing,
        None if status.membership.members.is_empty() => Duty::Nothing,
        _ => Duty::Elections,
    }
}

/// The server metrics without the time of the leader's last message, which every append changes.
fn lasting(server: &mut WatchReceiverOf<C, RaftServerMetrics<C>>) -> RaftServerMetrics<C> {
    RaftServerMetrics { last_leader_contact: None, ..server.borrow_and_update().clone() }
}

/// Waits until the server metrics differ from `seen`. Returns false if OpenRaft has stopped.
async fn changes(
    server: &mut WatchReceiverOf<C, RaftServerMetrics<C>>,
    seen: Option<&RaftServerMetrics<C>>,
) -> bool {
    while server.changed().await.is_ok() {
        if seen != Some(&lasting(server)) {
            return true;
        }
    }
    false
}

/// Waits until the full metrics, which OpenRaft publishes a moment later, agree with the server
/// metrics. Returns those, or `None` if OpenRaft has stopped.
async fn catch_up(
    metrics: &mut WatchReceiverOf<C, RaftMetrics<C>>,
    server: &mut WatchReceiverOf<C, RaftServerMetrics<C>>,
) -> Option<RaftServerMetrics<C>> {
    loop {
        // Release the borrow before waiting: holding it blocks OpenRaft.
        {
            let (all, server) = (metrics.borrow_and_update(), lasting(server));
            if (all.vote, all.state, all.current_leader)
                == (server.vote, server.state, server.current_leader)
                && Arc::ptr_eq(&all.membership_config, &server.membership_config)
            {
                return Some(server);
            }
        }
        metrics.changed().await.ok()?;
    }
}

/// The same moment in both types, for converting OpenRaft's opaque instants.
#[derive(Clone, Copy)]
struct Epoch {
    theirs: TokioInstant,
    ours: Instant,
}

impl Epoch {
    fn ours(&self, theirs: TokioInstant) -> Option<Instant> {
        (theirs >= self.theirs).then(|| self.ours + (theirs - self.theirs))
    }
}

/// Caches the conversion of OpenRaft's membership, which rarely changes.
#[derive(Default)]
struct Members(Option<(Arc<StoredMembership>, Arc<Membership>)>);

impl Members {
    fn of(&mut self, theirs: &Arc<StoredMembership>) -> Arc<Membership> {
        match &self.0 {
            Some((known, ours)) if Arc::ptr_eq(known, theirs) => ours.clone(),
            _ => {
                let ours = Arc::new(convert::membership(theirs));
                self.0 = Some((theirs.clone(), ours.clone()));
                ours
            }
        }
    }
}

/// The last log index and the commit index.
fn known_log(metrics: &RaftMetrics<C>) -> (u64, u64) {
    let committed = convert::log_id(metrics.local_committed.as_ref()).index;
    (last_index(metrics), committed)
}

fn last_index(metrics: &RaftMetrics<C>) -> u64 {
    metrics.last_log_index.map_or(0, |index| index + 1)
}

fn role(metrics: &RaftMetrics<C>) -> RaftRole {
    match (&metrics.running_state, metrics.state) {
        (Err(_), _) | (_, ServerState::Shutdown) => RaftRole::Stopped,
        (_, ServerState::Leader) => RaftRole::Leader,
        (_, ServerState::Follower) => RaftRole::Follower,
        (_, ServerState::Candidate) => RaftRole::Candidate,
        (_, ServerState::Learner) => RaftRole::Learner,
    }
}

fn status(
    metrics: &RaftMetrics<C>,
    progress: &Progress,
    epoch: Epoch,
    members: &mut Members,
) -> RaftStatus {
    let membership = members.of(&metrics.membership_config);
    let role = role(metrics);
    let leader = metrics.current_leader.map(ReplicaId);
    let leader = leader.and_then(|id| Some((id, membership.members.get(&id)?.clone())));
    let blank_term = progress.blank_term.load(Ordering::Acquire);
    let replication = metrics.replication.iter().flatten();
    RaftStatus {
        role,
        term: metrics.current_term,
        leader,
        last_index: last_index(metrics),
        committed: convert::log_id(metrics.local_committed.as_ref()),
        applied: convert::log_id(metrics.last_applied.as_ref()),
        own_blank_applied: role == RaftRole::Leader && blank_term == metrics.current_term,
        replication: replication
            .map(|(id, at)| (ReplicaId(*id), convert::log_id(at.as_ref())))
            .collect(),
        last_quorum_ack: metrics.last_quorum_acked.and_then(|at| epoch.ours(at.into_inner())),
        membership,
        purged: convert::log_id(metrics.purged.as_ref()),
    }
}
