//! The Raft types that the rest of the program uses.
//!
//! Nothing here refers to OpenRaft, whose types change between releases.
//! `convert` is the only module that maps between its types and ours.

use crate::leader_lease::VOTER_LEASE_MIN;
use bytes::Bytes;
use flotilla_topology::election::Timing;
use flotilla_topology::ids::{LogId, ReplicaId, Role};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The process that hosts a replica. Its address comes from [`crate::peer::Network`], because
/// addresses change without consensus.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Member {
    /// `Node` for a replica with data; `Syncer` for a learner that never may become a voter.
    pub role: Role,
    /// Name of the process, unique among those of its role in the cluster.
    pub name: String,
}

impl Member {
    /// A storage node.
    pub fn node(name: impl Into<String>) -> Member {
        Member { role: Role::Node, name: name.into() }
    }

    /// A syncer.
    pub fn syncer(name: impl Into<String>) -> Member {
        Member { role: Role::Syncer, name: name.into() }
    }
}

/// The voters and learners of a group.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Membership {
    /// The position of the membership's log entry; index 0 if it was never in the log.
    pub log_id: LogId,
    /// The voters: two sets during joint consensus, when both majorities are needed.
    pub configs: Vec<BTreeSet<ReplicaId>>,
    /// All members: voters and learners.
    pub members: BTreeMap<ReplicaId, Member>,
}

impl Membership {
    /// A membership without learners, such as a group's initial one.
    pub fn of_voters(members: BTreeMap<ReplicaId, Member>) -> Membership {
        let voters = members.keys().copied().collect();
        Membership { log_id: LogId::default(), configs: vec![voters], members }
    }

    /// True if the replica votes in this membership (in either set of a change).
    pub fn is_voter(&self, replica: ReplicaId) -> bool {
        self.configs.iter().any(|config| config.contains(&replica))
    }

    /// The members that do not vote.
    pub fn learners(&self) -> impl Iterator<Item = (ReplicaId, &Member)> {
        self.members.iter().filter(|(id, _)| !self.is_voter(**id)).map(|(id, m)| (*id, m))
    }
}

/// A state machine's applied position and membership.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Applied {
    /// The last entry that was applied; index 0 for none.
    pub log_id: LogId,
    /// The last membership at or before it.
    pub membership: Membership,
}

/// The contents of an entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Body {
    /// The first entry of a leader's term, where its (term, seq) numbers start.
    Blank,
    /// The payload of a proposal.
    Normal(Bytes),
    /// A change of members.
    Membership(Membership),
}

/// A committed entry on its way into the state machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Committed {
    /// The entry's position. The term is that of the leader that appended it.
    pub log_id: LogId,
    /// The entry's contents.
    pub body: Body,
}

/// What the state machine did with an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The entry was applied to the state.
    TookEffect,
    /// The sequence guard made the entry a no-op: it was evaluated on another prefix of the log.
    Fenced,
}

/// The outcome of a proposal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// Applied here, at this position.
    Applied(LogId, Outcome),
    /// The entry was certainly never appended, and may be retried.
    Refused {
        /// The leader, if known. It may be this replica, if the proposal's term is over.
        leader: Option<ReplicaId>,
    },
    /// The entry may or may not be committed. Never report it as failed, and never retry it on a
    /// client's behalf.
    Unknown,
}

/// One item of a group's completion queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Completion {
    /// The tag that was passed with the proposal.
    pub tag: u64,
    /// The proposal's outcome.
    pub verdict: Verdict,
}

/// A replica's current role.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum RaftRole {
    /// Believes that it leads. It may evaluate commands only once [`RaftStatus::ready`] holds.
    Leader,
    /// Votes and follows.
    Follower,
    /// Asks for votes.
    Candidate,
    /// Follows without a vote. Also the role of a replica that has no membership yet.
    #[default]
    Learner,
    /// Shut down, or stopped by a fatal error.
    Stopped,
}

/// A replica's view of its group.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RaftStatus {
    /// This replica's role.
    pub role: RaftRole,
    /// The current term.
    pub term: u64,
    /// The leader, if known.
    pub leader: Option<(ReplicaId, Member)>,
    /// Index of the last log entry, committed or not.
    pub last_index: u64,
    /// The last entry known to be committed.
    pub committed: LogId,
    /// The last applied entry.
    pub applied: LogId,
    /// Leader only: the blank entry of its term is applied. The state then includes everything
    /// committed in earlier terms, so commands may be evaluated.
    pub own_blank_applied: bool,
    /// Leader only: how much of the log each other member has.
    pub replication: BTreeMap<ReplicaId, LogId>,
    /// Leader only: the send time of the last message that a majority has acknowledged, as OpenRaft
    /// estimates it. It is no proof of a lease.
    pub last_quorum_ack: Option<Instant>,
    /// The members, as this replica's log has them (the newest may not be committed yet).
    pub membership: Arc<Membership>,
    /// The log has been purged up to here.
    pub purged: LogId,
}

impl RaftStatus {
    /// True if this replica leads and has applied its own term's first entry.
    pub fn ready(&self) -> bool {
        self.role == RaftRole::Leader && self.own_blank_applied
    }

    /// A member's match index, as this leader knows it; 0 for none.
    pub fn matched(&self, member: ReplicaId) -> u64 {
        self.replication.get(&member).map_or(0, |at| at.index)
    }
}

/// This replica does not lead, or cannot prove that it still does.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("not the leader of the group{}", hint(.leader))]
pub struct NotLeader {
    /// The leader to ask instead. `None` during an election or without a majority: back off.
    pub leader: Option<(ReplicaId, Member)>,
}

fn hint(leader: &Option<(ReplicaId, Member)>) -> String {
    match leader {
        Some((id, member)) => format!("; ask replica {id} at {}", member.name),
        None => "; no leader is known, try again".to_owned(),
    }
}

/// The group has stopped on this node, by shutdown or a fatal error.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("raft group stopped on this node: {0}")]
pub struct Stopped(pub String);

/// A membership change failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// Ask the leader.
    #[error(transparent)]
    NotLeader(#[from] NotLeader),
    /// Another change is in progress, or the request is invalid; the text says which.
    #[error("membership not changed: {0}")]
    Refused(String),
    /// The group has stopped here.
    #[error(transparent)]
    Stopped(#[from] Stopped),
}

/// After a failed attempt to park, the usual wait is multiplied by this: a voter may be down.
const PARK_AGAIN_FACTOR: u64 = 3;

/// Timing and limits of one group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// The leader's heartbeat interval.
    pub heartbeat_ms: u64,
    /// Lower bound of the random election timeout, which starts when the leader's lease has
    /// expired.
    pub election_min_ms: u64,
    /// Upper bound of the election timeout. Also the lease: how long a voter refuses to vote after
    /// acknowledging its leader.
    pub election_max_ms: u64,
    /// A leader that is idle for this long parks its group: heartbeats and elections stop until the
    /// next read or write. 0: never. If a voter refuses, the leader waits for
    /// [`Settings::park_again`]. Only the leader's setting counts.
    pub park_after_ms: u64,
    /// An append without a response for this long closes its stream, which is then reopened.
    pub append_stall_ms: u64,
    /// Bytes of this group's entries in flight to one member; the last message may exceed it. All
    /// groups' windows share the connection's limits.
    pub append_window_bytes: usize,
    /// A snapshot transfer without progress for this long restarts with a new snapshot.
    pub snapshot_stall_ms: u64,
    /// Bytes per second and transfer at which snapshots are sent. 0 is no limit.
    pub snapshot_bytes_per_s: u64,
    /// How long a leader's purge waits for members that are still being sent the affected entries.
    /// After that they get a snapshot instead.
    pub purge_patience_ms: u64,
}

impl Default for Settings {
    /// For one datacenter.
    fn default() -> Self {
        Settings {
            heartbeat_ms: 100,
            election_min_ms: 300,
            election_max_ms: 600,
            park_after_ms: 3_000,
            append_stall_ms: 10_000,
            append_window_bytes: 2 << 20,
            snapshot_stall_ms: 15_000,
            snapshot_bytes_per_s: 64 << 20,
            purge_patience_ms: 30_000,
        }
    }
}

impl Settings {
    /// For a group whose replicas are up to `rtt_ms` apart.
    pub fn for_rtt(rtt_ms: f64) -> Settings {
        let base = Settings::default();
        let timing = Timing::for_rtt(rtt_ms);
        Settings {
            heartbeat_ms: timing.heartbeat_ms,
            election_min_ms: timing.election_min_ms,
            election_max_ms: timing.election_max_ms,
            append_window_bytes: base.append_window_bytes + rtt_ms.min(100.0) as usize * (64 << 10),
            ..base
        }
    }

    /// Checks that the settings are consistent with each other.
    pub fn validate(&self) -> Result<(), String> {
        let Settings { heartbeat_ms, election_min_ms, election_max_ms, .. } = *self;
        if heartbeat_ms == 0 {
            return Err(
                "heartbeat_ms is 0: it must be positive so that a leader sends heartbeats".into()
            );
        }
        if election_min_ms < heartbeat_ms * 2 {
            return Err(format!(
                "election_min_ms ({election_min_ms}) must be at least twice heartbeat_ms \
                 ({heartbeat_ms}): one lost heartbeat must not start an election"
            ));
        }
        if election_max_ms <= election_min_ms {
            return Err(format!(
                "election_max_ms ({election_max_ms}) must be above election_min_ms \
                 ({election_min_ms}): candidates with equal timeouts split the vote forever"
            ));
        }
        if self.lease() < VOTER_LEASE_MIN {
            return Err(format!(
                "election_max_ms ({election_max_ms}) must be at least {}: the leases of leaders \
                 on other nodes depend on it",
                VOTER_LEASE_MIN.as_millis()
            ));
        }
        Ok(())
    }

    /// How long a leader waits to park a group again after a voter has refused.
    pub fn park_again(&self) -> Duration {
        Duration::from_millis(self.park_after_ms.saturating_mul(PARK_AGAIN_FACTOR))
    }

    /// How long a voter refuses to vote after acknowledging its leader.
    pub fn lease(&self) -> Duration {
        Duration::from_millis(self.election_max_ms)
    }

    /// How long the response to a heartbeat or a vote request still counts. A member gets no other
    /// heartbeat meanwhile, so heartbeats slow down when the nodes do.
    pub(crate) fn response_wait(&self) -> Duration {
        self.lease() * 4
    }
}
