//! OpenRaft's type configuration and settings.

use crate::follower_lease::Hold;
use crate::types::{Member, Outcome, Settings};
use bytes::Bytes;
use openraft::raft::ClientWriteResult;
use openraft::raft::responder::Responder;
use openraft::vote::RaftLeaderId;
use openraft::{OptionalSend, RaftTypeConfig, SnapshotPolicy};
use std::fmt;
use std::sync::Arc;
use tokio::sync::mpsc;

/// The payload of a proposal. OpenRaft clones the handle, never the bytes.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Payload(pub(crate) Bytes);

impl fmt::Debug for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

impl fmt::Display for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// OpenRaft's type configuration. `leader_id_std` allows one leader per term, so a term identifies
/// the leader that evaluated an entry.
#[derive(Debug, Clone, Copy, Default, Eq, PartialEq, Ord, PartialOrd)]
pub(crate) struct C;

impl RaftTypeConfig for C {
    type D = Payload;
    type R = Outcome;
    type NodeId = u64;
    type Node = Member;
    type Term = u64;
    type LeaderId = openraft::impls::leader_id_std::LeaderId<u64, u64>;
    type Vote = openraft::impls::Vote<Self::LeaderId>;
    type Membership = openraft::Membership<u64, Member>;
    type MembershipEdit = openraft::ChangeMembers<u64, Member>;
    type Payload = openraft::EntryPayload<Payload, Self::Membership>;
    type Entry = openraft::Entry<
        <Self::LeaderId as RaftLeaderId>::Committed,
        <Self as RaftTypeConfig>::Payload,
    >;
    type AsyncRuntime = openraft_rt_tokio::TokioRuntime;
    type Responder<T>
        = Answer<T>
    where
        T: OptionalSend + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: OptionalSend + 'static;
    type ErrorSource = openraft::impls::BoxedErrorSource;
}

pub(crate) type Entry = openraft::alias::EntryOf<C>;
pub(crate) type Vote = openraft::alias::VoteOf<C>;
pub(crate) type RaftLogId = openraft::alias::LogIdOf<C>;
pub(crate) type StoredMembership = openraft::alias::StoredMembershipOf<C>;
pub(crate) type SnapshotMeta = openraft::alias::SnapshotMetaOf<C>;

/// Delivers a proposal's outcome to the group's completion queue, which saves a channel per
/// proposal.
pub(crate) struct Answer<T> {
    tag: u64,
    queue: Option<mpsc::UnboundedSender<(u64, Option<T>)>>,
    /// No read lease is granted before the entry is applied here.
    _hold: Hold,
}

impl<T> Answer<T> {
    pub(crate) fn new(
        tag: u64,
        queue: mpsc::UnboundedSender<(u64, Option<T>)>,
        hold: Hold,
    ) -> Answer<T> {
        Answer { tag, queue: Some(queue), _hold: hold }
    }
}

impl<T: OptionalSend + 'static> Responder<C, T> for Answer<T> {
    fn on_complete(mut self, result: T) {
        if let Some(queue) = self.queue.take() {
            let _ = queue.send((self.tag, Some(result)));
        }
    }
}

impl<T> Drop for Answer<T> {
    /// OpenRaft drops a responder unanswered when it stops: the entry's outcome is unknown.
    fn drop(&mut self) {
        if let Some(queue) = self.queue.take() {
            let _ = queue.send((self.tag, None));
        }
    }
}

pub(crate) type AnswerSender = mpsc::UnboundedSender<(u64, Option<ClientWriteResult<C>>)>;

/// OpenRaft's limit on the entries of an append: in effect none. `storage` limits what is sent.
const PAYLOAD_ENTRIES_MAX: u64 = 1 << 48;

/// Translates our settings into OpenRaft's.
pub(crate) fn openraft_config(
    name: String,
    settings: &Settings,
) -> Result<Arc<openraft::Config>, String> {
    settings.validate()?;
    let config = openraft::Config {
        cluster_name: name,
        heartbeat_interval: settings.heartbeat_ms,
        heartbeat_min_interval: None,
        election_timeout_min: settings.election_min_ms,
        election_timeout_max: settings.election_max_ms,
        max_payload_entries: PAYLOAD_ENTRIES_MAX,
        // We take snapshots and purge by our own rules, which retain the log for lagging members.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        // `install_snapshot_timeout` is only a hint to our network layer, which ignores it: a
        // transfer may take any time while it progresses.
        // `heartbeats` replaces OpenRaft's own, and `election_timer` enables the elections.
        enable_tick: false,
        enable_elect: false,
        enable_pre_vote: Some(true),
        // Otherwise a restarted leader campaigns at once, without a pre-vote, and deposes its
        // successor.
        enable_leader_restore: Some(false),
        // A follower whose log went back is sent the entries again. Such a replica is normally
        // rebuilt under a new id, but that needs PD; without this it would never catch up.
        allow_log_reversion: Some(true),
        // Without an upper bound a follower that was away gets its entries a second late.
        backoff: Some("50ms 100ms ...300ms".to_owned()),
        ..openraft::Config::default()
    };
    config.validate().map(Arc::new).map_err(|error| error.to_string())
}
