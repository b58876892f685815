//! PD's API: the JSON types of its `rpc` port (mutual TLS, see `transport` in `node/net`) and of
//! its read-only `http` port.
//!
//! The [`ClusterMap`] is the single versioned state that nodes, syncers and tools share. Everything
//! in it is desired state: nodes and group leaders converge to it on their own, idempotently.

mod activity;
mod archives;
mod beside_options;
mod calls;
mod checkpoints;
mod clocks;
mod events;
mod forwarding;
mod health;
mod homes;
mod levels;
mod links;
mod load;
mod lookup;
mod mixed_slots;
mod new_copies;
mod operations;
mod peer_link;
mod problems;
mod recovery;
mod safe_time;
mod size_limits;
mod splits;
mod status;
mod storage;
mod transfers;
mod usage;
mod users;

#[doc(hidden)]
pub use activity::{
    ActivityRequest, Cause, Hot, NodeActivity, ProcessReport, SlowRequest, Slowness, Vitals,
    WaitSpan, Waited, WaitsRequest,
};
pub use archives::{ArchiveStatus, LockedKey};
pub use calls::{Assignment, Call, PdCall, PdRequest, PdResponse, Response};
pub use checkpoints::{
    FormerGroups, KeptGroup, NodeCheckpoint, RewindCheckpoint, RewindStart, RewoundNamespace,
};
#[doc(hidden)]
pub use clocks::ClockJump;
#[doc(hidden)]
pub use events::{
    CallResult, ClusterEvent, Event, EventCaller, EventKind, EventLevel, EventsRequest,
};
pub use forwarding::{ForwardingFault, ForwardingReport};
pub use health::{
    ClusterHealth, GroupLag, LinkLag, LogLag, MemberHealth, NodeReport, RESTORE_PROBLEM_PREFIX,
};
pub use homes::{
    CutOff, Discard, GroupHome, HOME_PROBLEM_PREFIX, Home, HomeState, HomeStatus, NamespaceHome,
};
pub use links::{
    LinkAudit, LinkOp, LinkReason, LinkState, LinkStatus, PeerCluster, PeerView, Standing, View,
};
#[doc(hidden)]
pub use load::ClosedGates;
pub use load::{GroupLoad, LongScript, NodeDisk, NodeLoad};
pub use mixed_slots::{MixedCount, MixedSlots};
#[doc(hidden)]
pub use new_copies::{CopyStep, CopyUse, CopyUseRequest};
pub use operations::{
    Operation, OperationKind, OperationState, Placement, PlacementRules, ReplicaMove, SchedulePlan,
    ScheduleRequest, ScheduleStatus,
};
pub use peer_link::PeerLink;
pub use problems::{Problem, Topic};
pub use recovery::{
    ForcedRecovery, GroupRecovery, HostedReplicas, IncompleteGroup, LogAction, LogOutcome,
    LogRequest, RecoveryPlan, RecoveryRequest, ReplicaLog,
};
pub use safe_time::{GroupSafeTime, SafeTime};
pub use size_limits::{MaxSize, NamespaceSize, SizeLimit};
#[doc(hidden)]
pub use splits::ChildSizesRequest;
pub use splits::{SplitOrder, SplitProgress, SplitReport, SplitRequest, SplitRole};
pub use status::{Facts, FailoverPolicy, LosslessTakeover, LostLease, Spared, Status};
pub use storage::{DirectoryVersion, StorageReport, StorageVerdict};
pub use transfers::{Outrun, OutrunCause, SentSnapshot, Transfer, TransferKind};
pub use usage::{
    DiskUsage, LagStages, Latency, LinkTraffic, MemberVersion, NodeUsage, VERSION, Versioned,
};
pub use users::{StoredUser, USER_TABLE_BYTES_MAX, UserChange, UserRules, UserTable};

use crate::ids::{ClusterId, Epoch, GroupId, Incarnation, LogId, NamespaceId, ReplicaId};
use crate::policy::{FormatLevel, NamespaceOptions};
use crate::slot::SlotRange;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Where a node listens, each as `host:port`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeAddresses {
    /// Plain RESP port: forwards to the leader by itself.
    pub resp: String,
    /// Cluster RESP port: answers MOVED.
    pub cluster_resp: String,
    /// Internal port, mutual TLS: Raft, forwards, remote batches.
    pub rpc: String,
    /// Metrics and health.
    pub http: String,
}

/// A storage server, as it registers and as the map shows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeInfo {
    /// Unique in the cluster, as in its certificate.
    pub name: String,
    /// Its failure domain.
    pub datacenter: String,
    /// Its default addresses.
    pub addresses: NodeAddresses,
    /// Its addresses as seen from certain datacenters (NAT, VPN, the demo's WAN relay).
    #[serde(default)]
    pub advertise: BTreeMap<String, NodeAddresses>,
    /// Whether PD has heard from it lately.
    #[serde(default)]
    pub alive: bool,
}

impl NodeInfo {
    /// The addresses that a process in `datacenter` should use.
    pub fn addresses_from(&self, datacenter: &str) -> &NodeAddresses {
        self.advertise.get(datacenter).unwrap_or(&self.addresses)
    }
}

/// A syncer, as it registers and as the map shows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncerInfo {
    /// Unique in the cluster, as in its certificate.
    pub name: String,
    /// Its datacenter.
    pub datacenter: String,
    /// Internal port (mutual TLS): the Raft traffic of its learners.
    pub rpc: String,
    /// QUIC address where other clusters reach it, `host:port` (UDP).
    pub link: String,
    /// Metrics and health.
    pub http: String,
    /// Whether PD has heard from it lately.
    #[serde(default)]
    pub alive: bool,
}

/// The requested settings of a namespace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NamespaceSpec {
    /// 1 to 64 characters of `a-z A-Z 0-9 . _ -`.
    pub name: String,
    /// How many groups share its slots, 1 to 1024.
    pub partitions: u32,
    /// Replicas of each group: 1, 3 or 5.
    pub replicas: u8,
    /// Whether it is replicated to other clusters, and so keeps HLC timestamps and tombstones.
    pub synced: bool,
}

/// A namespace in the map.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamespaceInfo {
    /// Its id, never reused.
    pub id: NamespaceId,
    /// Its requested settings.
    #[serde(flatten)]
    pub spec: NamespaceSpec,
    /// Sync was enabled after creation; each group's log records at which position.
    #[serde(default)]
    pub switched: bool,
    /// Its settings beyond the spec.
    #[serde(flatten, with = "beside_options")]
    pub options: NamespaceOptions,
}

impl NamespaceInfo {
    /// Whether its groups have been synced since their creation.
    pub fn born_synced(&self) -> bool {
        self.spec.synced && !self.switched
    }
}

/// One voting replica of a group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaInfo {
    /// Its Raft node id.
    pub id: ReplicaId,
    /// The node that hosts it.
    pub node: String,
}

/// A syncer's learner in a group, published once the syncer is ready to be added.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LearnerInfo {
    /// Its Raft node id, new for every assignment.
    pub id: ReplicaId,
    /// The syncer that holds it.
    pub syncer: String,
}

/// The last reported leader of a group. It may be out of date.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderHint {
    /// The node.
    pub node: String,
    /// The leader's term; a hint with a higher term replaces this one.
    pub term: u64,
}

/// A group in the map.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupInfo {
    /// Its id, never reused.
    pub id: GroupId,
    /// The namespace that it belongs to.
    pub namespace: NamespaceId,
    /// The slots that it owns.
    pub slots: SlotRange,
    /// The initial membership, fixed at creation. Any of these replicas may initialize the group,
    /// with exactly this membership.
    pub birth: Vec<ReplicaInfo>,
    /// Voters wanted now.
    pub replicas: Vec<ReplicaInfo>,
    /// Replaced replicas, which vote until their successors have caught up. Their nodes keep
    /// running them, because a quorum may need them.
    #[serde(default)]
    pub former: Vec<ReplicaInfo>,
    /// Learners wanted now.
    #[serde(default)]
    pub learners: Vec<LearnerInfo>,
    /// The node that should lead, so that leaders are spread and all nodes can reach them.
    pub preferred_leader: String,
    /// The last reported leader.
    #[serde(default)]
    pub leader: Option<LeaderHint>,
}

/// The partition map of a cluster.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ClusterMap {
    /// The cluster that this map describes.
    pub cluster: ClusterId,
    /// The cluster's name.
    pub name: String,
    /// The cluster's current incarnation.
    pub incarnation: Incarnation,
    /// Version; rises with every change of anything below but liveness and leader hints.
    pub epoch: Epoch,
    /// Rises with every change, including hints. Watch requests pass this version.
    pub revision: u64,
    /// All storage servers.
    pub nodes: Vec<NodeInfo>,
    /// All syncers.
    pub syncers: Vec<SyncerInfo>,
    /// All namespaces.
    pub namespaces: Vec<NamespaceInfo>,
    /// The namespaces in which only one cluster accepts writes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub homes: Vec<NamespaceHome>,
    /// All groups, by id.
    pub groups: Vec<GroupInfo>,
    /// Clusters on the other end of links.
    pub peers: Vec<PeerCluster>,
    /// Version of the set of peers and their statuses. It rises with every change and never falls;
    /// 0 if there has never been a peer.
    #[serde(default)]
    pub mesh_version: u64,
    /// How much log each group keeps for a peer that lags.
    #[serde(default)]
    pub backlog: BacklogBudget,
    /// The next group id. An unlisted group with a lower id was dropped; ids from this one on are
    /// unknown to PD. 0 if PD does not report it.
    #[serde(default)]
    pub next_group: GroupId,
    /// The id of each node's data directory, by node name. A PD that has lost its store recovers
    /// them from here.
    #[serde(default)]
    pub directories: BTreeMap<String, u64>,
    /// Forced recoveries whose replicas do not lead yet.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub recoveries: Vec<ForcedRecovery>,
    /// Drained nodes, the placement of namespaces, and replicas that are being moved.
    #[serde(default, skip_serializing_if = "PlacementRules::is_default")]
    pub placement: PlacementRules,
    /// The version of the cluster's [`UserTable`]; 0 if no user was ever set.
    #[serde(default, skip_serializing_if = "users::is_unset")]
    pub users_version: u64,
    /// The format level that all members have reached. It never falls.
    #[serde(default, skip_serializing_if = "FormatLevel::is_default")]
    pub level: FormatLevel,
    /// The format levels of peer clusters. A peer that has never been heard from is absent.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[serde(deserialize_with = "levels_by_cluster")]
    pub peer_levels: BTreeMap<ClusterId, FormatLevel>,
}

/// JSON keys are strings, and inside a tagged enum serde does not convert them to numbers.
fn levels_by_cluster<'de, D: serde::Deserializer<'de>>(
    input: D,
) -> Result<BTreeMap<ClusterId, FormatLevel>, D::Error> {
    let by_text = BTreeMap::<String, FormatLevel>::deserialize(input)?;
    let parsed = by_text.into_iter().map(|(id, level)| id.parse().map(|id| (ClusterId(id), level)));
    parsed.collect::<Result<_, _>>().map_err(serde::de::Error::custom)
}

impl ClusterMap {
    /// The map of an empty cluster in its first incarnation.
    pub fn new(cluster: ClusterId, name: &str) -> ClusterMap {
        ClusterMap {
            cluster,
            name: name.to_owned(),
            incarnation: Incarnation(1),
            epoch: Epoch(1),
            revision: 1,
            nodes: Vec::new(),
            syncers: Vec::new(),
            namespaces: Vec::new(),
            homes: Vec::new(),
            groups: Vec::new(),
            peers: Vec::new(),
            mesh_version: 0,
            backlog: BacklogBudget::default(),
            next_group: GroupId(0),
            recoveries: Vec::new(),
            users_version: 0,
            directories: BTreeMap::new(),
            placement: PlacementRules::default(),
            level: FormatLevel::CURRENT,
            peer_levels: BTreeMap::new(),
        }
    }
}

/// How much log a group retains for a lagging peer. Beyond either limit, the peer needs a full
/// sync.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BacklogBudget {
    /// The size limit, in bytes of entries.
    pub bytes: u64,
    /// The age limit, in seconds.
    pub age_seconds: u64,
}

impl Default for BacklogBudget {
    /// One gibibyte, one day.
    fn default() -> BacklogBudget {
        BacklogBudget { bytes: 1 << 30, age_seconds: 24 * 3600 }
    }
}

/// A replica's status in a heartbeat.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaStatus {
    /// The group.
    pub group: GroupId,
    /// The replica.
    pub replica: ReplicaId,
    /// Its term.
    pub term: u64,
    /// Whether it is the leader and may evaluate commands.
    pub leads: bool,
    /// Last applied position.
    pub applied: LogId,
    /// Live peers that are behind the retained log. Only the leader reports them.
    #[serde(default)]
    pub outrun: Vec<ClusterId>,
    /// The group's voters, from both sets during a membership change. Only the leader reports them.
    #[serde(default)]
    pub voters: Vec<ReplicaId>,
}

/// The whole of a cluster as PD sees it: `GET /api/v1/status` and `flotilla status`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ClusterStatus {
    /// The map.
    pub map: ClusterMap,
    /// Last heartbeat of every replica.
    pub replicas: Vec<ReplicaStatus>,
    /// Last heartbeat of every outgoing link and group.
    pub links: Vec<LinkStatus>,
    /// Leaderless groups, violated placement rules and silent processes, one line each. Empty means
    /// healthy.
    pub problems: Vec<String>,
    /// Members, replicas and lags in detail. `None` from a PD of release 0.1.0.
    #[serde(default)]
    pub health: Option<ClusterHealth>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_namespace_from_before_sync_could_be_switched_on_is_as_it_was_born() {
        let of = |synced: bool| {
            let old = format!(
                r#"{{"id": 3, "name": "jobs", "partitions": 4, "replicas": 3, "synced": {synced}}}"#
            );
            serde_json::from_str::<NamespaceInfo>(&old).unwrap()
        };
        assert!(of(true).born_synced() && !of(false).born_synced());
        let switched = NamespaceInfo { switched: true, ..of(true) };
        assert!(!switched.born_synced());
        let text = serde_json::to_string(&switched).unwrap();
        assert_eq!(serde_json::from_str::<NamespaceInfo>(&text).unwrap(), switched);
    }
}
