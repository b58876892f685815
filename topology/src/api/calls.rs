//! PD's requests and responses.

use super::recovery::{RecoveryPlan, RecoveryRequest};
use super::storage::{StorageReport, StorageVerdict};
use super::users::{UserChange, UserTable};
use super::{
    ClusterMap, ClusterStatus, Facts, LinkOp, LinkStatus, NamespaceInfo, NamespaceSpec, NodeInfo,
    NodeReport, PeerView, ReplicaStatus, Status, SyncerInfo, VERSION,
};
use crate::ids::{ClusterId, Epoch, GroupId, ReplicaId};
use crate::policy::{FormatLevel, NamespaceOptions, PublishScope};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A request on the wire: the successor of [`PdCall`]. Earlier releases ignore the other fields.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Call<R = PdRequest> {
    /// The caller's [`VERSION`]; `None` from release 0.1.0.
    pub release: Option<String>,
    /// The caller is a node that serves remote clients without a password.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unprotected: bool,
    /// The locked keys of the groups that the calling node leads.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub locked_keys: Vec<super::LockedKey>,
    /// What the calling node has kept from before rewinds.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub checkpoints: Vec<super::NodeCheckpoint>,
    /// The sizes and loads that come with a node's heartbeat.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub load: Option<super::NodeLoad>,
    /// The new size limit, with a [`PdRequest::ConfigureNamespace`] that changes nothing else.
    /// Needs format level 5.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_size: Option<super::MaxSize>,
    /// A step of a split, sent like `max_size`. Needs format level 5.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub split: Option<super::SplitRequest>,
    /// With a request that plans a split, the size that each child would have now, by slot.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub child_sizes: Vec<u64>,
    /// Lets a new copy serve before its peers have filled it. Sent like `max_size`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub end_loading: bool,
    /// Gives a copy the settings of its peers. Sent like `max_size`. Needs format level 6.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy_step: Option<super::CopyStep>,
    /// Stores that a forced rejoin to this incarnation must compare all rows, or with 0, that it
    /// has requested that. Sent like `max_size`. Needs format level 6.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compare_all_from: Option<crate::ids::Incarnation>,
    /// The jump of the caller's clock that it is ignoring.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clock_jump: Option<super::ClockJump>,
    /// The calling syncer's part of [`Facts::reached_caps`].
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub reached_caps: BTreeMap<String, u64>,
    /// What every release sends.
    #[serde(flatten)]
    pub base: PdCall<R>,
}

impl<R> Call<R> {
    /// A call of this release, from a process that has seen no map of the PD's cluster.
    pub fn new(request: R) -> Call<R> {
        let (seen_epoch, level) = (Epoch(0), FormatLevel::CURRENT);
        let base =
            PdCall { seen_epoch, process: 0, certificate_seconds_left: None, level, request };
        Call {
            release: Some(VERSION.to_owned()),
            unprotected: false,
            locked_keys: Vec::new(),
            checkpoints: Vec::new(),
            load: None,
            max_size: None,
            end_loading: false,
            copy_step: None,
            clock_jump: None,
            compare_all_from: None,
            split: None,
            child_sizes: Vec::new(),
            reached_caps: BTreeMap::new(),
            base,
        }
    }
}

/// An answer on the wire: the successor of [`PdResponse`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Response {
    /// What every release sends.
    #[serde(flatten)]
    pub answer: PdResponse,
    /// The rest of a [`Status`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub facts: Option<Box<Facts>>,
}

impl Response {
    /// `None` unless this answers [`PdRequest::Status`].
    pub fn into_status(self) -> Option<Status> {
        let PdResponse::Status { status } = self.answer else { return None };
        Some(Status::new(*status, self.facts.map(|facts| *facts)))
    }
}

impl From<PdResponse> for Response {
    fn from(answer: PdResponse) -> Response {
        Response { answer, facts: None }
    }
}

impl From<Status> for Response {
    fn from(Status { cluster, facts }: Status) -> Response {
        Response {
            answer: PdResponse::Status { status: cluster.into() },
            facts: Some(facts.into()),
        }
    }
}

/// A request with the fields that every release knows. See [`Call`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PdCall<R = PdRequest> {
    /// Epoch of the newest map that the caller has seen, 0 for none. A PD that is behind it works on an
    /// old copy of its store, or on an empty one, and answers [`PdResponse::Behind`].
    #[serde(default)]
    pub seen_epoch: Epoch,
    /// A random number for the calling process, or 0. It shows PD when another process has taken
    /// over the caller's name.
    #[serde(default)]
    pub process: u64,
    /// Time until the caller's certificate expires; `None` from release 0.1.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate_seconds_left: Option<i64>,
    /// The format level of the caller's release.
    #[serde(default, skip_serializing_if = "FormatLevel::is_default")]
    pub level: FormatLevel,
    /// The request itself.
    #[serde(flatten)]
    pub request: R,
}

/// What a process asks of PD.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "method", rename_all = "snake_case")]
pub enum PdRequest {
    /// A node (re)appears. Answered by [`PdResponse::Registered`].
    RegisterNode {
        /// The node's name, datacenter and addresses.
        node: NodeInfo,
        /// Random number made when its directory was created; a known name with another one
        /// loses its replicas or is refused, since a replica without its log would vote twice.
        directory: u64,
    },
    /// A syncer (re)appears; its earlier tenures end. Answered by [`PdResponse::Registered`].
    RegisterSyncer {
        /// The syncer's name, datacenter and addresses.
        syncer: SyncerInfo,
    },
    /// Liveness and what leads where, about once a second.
    NodeHeartbeat {
        /// Node name.
        name: String,
        /// All its replicas.
        replicas: Vec<ReplicaStatus>,
        /// What it observes about itself; `None` from release 0.1.0.
        #[serde(default)]
        report: Option<NodeReport>,
    },
    /// Liveness of a standby PD, sent to the leading PD twice a second.
    PdHeartbeat {
        /// PD name.
        name: String,
    },
    /// Forgets a PD that is gone for good. Refused while it is alive.
    RemovePd {
        /// PD name.
        name: String,
    },
    /// A node stops in good order: it is not alive from now on.
    NodeLeaves {
        /// Node name.
        name: String,
    },
    /// The state of a node's data directory, before it starts its replicas and then periodically.
    /// Answered by [`PdResponse::Storage`].
    NodeStorage {
        /// Node name.
        name: String,
        /// The directory's version, and any damage.
        report: StorageReport,
    },
    /// Liveness, four times a second, and the state of links, about once a second.
    SyncerHeartbeat {
        /// Syncer name.
        name: String,
        /// The links of all its groups; `None` when this is a sign of life only.
        links: Option<Vec<LinkStatus>>,
        /// What peers say of each other, with the links.
        #[serde(default)]
        views: Vec<PeerView>,
    },
    /// The map, answered once its revision is above `revision` or after 20 s.
    WatchMap {
        /// The revision that the caller has; 0 for none.
        revision: u64,
    },
    /// Which groups a syncer shall serve, answered once that differs from `version` or after 20 s.
    WatchAssignments {
        /// Syncer name.
        name: String,
        /// The version that the caller has; 0 for none.
        version: u64,
    },
    /// The syncer runs the learner of this tenure and it may be added to the group.
    LearnerReady {
        /// Syncer name.
        name: String,
        /// The group.
        group: GroupId,
        /// The Raft node id of the assignment's learner.
        learner: ReplicaId,
    },
    /// The syncer's tenure of this one group cannot go on: it is given a new one, and its others
    /// go on. Asked again for a tenure that has ended already, this changes nothing.
    RenewTenure {
        /// Syncer name.
        name: String,
        /// The group.
        group: GroupId,
        /// The tenure that cannot go on.
        learner: ReplicaId,
    },
    /// A returning peer has merged its state: it is live from now on.
    PeerLive {
        /// The peer's cluster id.
        peer: ClusterId,
    },
    /// An operator does something with the link to a peer. Answered by [`PdResponse::LinkPlan`].
    Link {
        /// Name or id of the peer.
        peer: String,
        /// The operation to perform.
        op: LinkOp,
        /// Only tell what would happen.
        dry_run: bool,
    },
    /// Creates a namespace; repeating the same is fine.
    CreateNamespace {
        /// The namespace's settings.
        spec: NamespaceSpec,
    },
    /// Creates a namespace with options; repeating the same is fine. Needs format level 2.
    CreateNamespaceWithOptions {
        /// The namespace's settings.
        spec: NamespaceSpec,
        /// Its options.
        options: NamespaceOptions,
    },
    /// Changes options of a namespace. Needs format level 2. Answered by [`PdResponse::LinkPlan`].
    ConfigureNamespace {
        /// Namespace name.
        name: String,
        /// Whether it is colocated; `None` keeps the setting.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        colocated: Option<bool>,
        /// Where its messages are delivered; `None` keeps the setting.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        publish: Option<PublishScope>,
        /// Only describe what would happen.
        dry_run: bool,
    },
    /// Switches sync on for a namespace that may have data; it cannot be switched off again. Repeating
    /// it is fine. Answered by [`PdResponse::LinkPlan`].
    SyncNamespace {
        /// Namespace name.
        name: String,
        /// Only tell what would happen.
        dry_run: bool,
    },
    /// Creates a synced namespace that has a home from the start; repeating the same is fine.
    CreateHomeNamespace {
        /// The namespace's settings.
        spec: NamespaceSpec,
        /// Its options.
        options: NamespaceOptions,
        /// Name or id of the home cluster.
        home: String,
    },
    /// Assigns the home of a synced namespace. Refused if PD knows a greater assignment.
    SetHome {
        /// Namespace name.
        name: String,
        /// The assignment.
        home: super::Home,
        /// The cluster to which a failback returns.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        failed_over_from: Option<ClusterId>,
    },
    /// Orders this cluster to rewind its copy of a home namespace to a peer's when its incarnation
    /// is next raised. Repeating it is fine.
    DiscardCutOff {
        /// Namespace name.
        name: String,
        /// When the peers last found this cluster cut off.
        cut_off_ms: u64,
    },
    /// Drops a namespace and all its data.
    DropNamespace {
        /// Namespace name.
        name: String,
    },
    /// Gives the replicas of a node that never comes back to others. Refused while it is alive, and where a
    /// group has no majority without it. Answered by [`PdResponse::LinkPlan`], which is not done while some are
    /// left: then it is to be asked again.
    ReplaceNode {
        /// Node name.
        name: String,
        /// Only tell what would happen.
        dry_run: bool,
    },
    /// Starts or stops an operation. Needs format level 2. Answered by [`PdResponse::Scheduled`].
    Schedule {
        /// What to do.
        request: super::ScheduleRequest,
        /// Only describe what would happen.
        dry_run: bool,
    },
    /// Takes a node out of the map for good. Refused while it is alive or carries replicas.
    RemoveNode {
        /// Node name.
        name: String,
    },
    /// Lets groups that have lost their majority continue from one survivor. Needs format level 2.
    /// Answered by [`PdResponse::Recovery`].
    ForceRecover {
        /// The lost nodes, and the logs of the survivors.
        recovery: RecoveryRequest,
    },
    /// Takes a syncer out of the map for good. Refused while it is alive.
    RemoveSyncer {
        /// Syncer name.
        name: String,
    },
    /// The ACL users, for a node or an operator. Answered by [`PdResponse::Users`], like the next
    /// three.
    GetUsers,
    /// Changes users, all or none. Repeating it is fine.
    ChangeUsers {
        /// The changes, at most one for each user.
        changes: Vec<UserChange>,
    },
    /// A node offers its copy of the users to a PD that has an older table.
    RestoreUsers {
        /// The node's copy.
        table: UserTable,
    },
    /// Deletes all users, also if they were lost with PD's store.
    ResetUsers,
    /// Everything at once, for `flotilla status` and the page.
    Status,
}

/// One group to serve.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assignment {
    /// The group.
    pub group: GroupId,
    /// The Raft node id of this tenure.
    pub learner: ReplicaId,
    /// Rises with every new tenure of the group.
    pub epoch: u64,
}

/// What PD answers.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "answer", rename_all = "snake_case")]
pub enum PdResponse {
    /// Success, with nothing to return.
    Done,
    /// The caller is known now.
    Registered {
        /// The map as of now.
        map: Box<ClusterMap>,
    },
    /// A newer map, or the same one after the wait.
    Map {
        /// The current map.
        map: Box<ClusterMap>,
    },
    /// PD's judgement of a node's data directory.
    Storage {
        /// Whether the node may run the replicas in it.
        verdict: StorageVerdict,
        /// The highest generation of the directory that PD has seen.
        generation: u64,
        /// The id that the next replica gets: every replica that exists has a lower one.
        next_replica: ReplicaId,
    },
    /// Assignments of a syncer.
    Assignments {
        /// Version of the assignment list.
        version: u64,
        /// All groups assigned to the syncer.
        groups: Vec<Assignment>,
    },
    /// A namespace exists now.
    Namespace {
        /// The namespace, as it appears in the map.
        namespace: NamespaceInfo,
    },
    /// What an operation on a link, a namespace or a member does, or would do.
    LinkPlan {
        /// A description for the operator.
        lines: Vec<String>,
        /// Whether it was done.
        done: bool,
    },
    /// What a forced recovery does, or would do.
    Recovery {
        /// The groups, and what each may lose.
        plan: RecoveryPlan,
    },
    /// What a request to the scheduler does, or would do.
    Scheduled {
        /// The description, and the operation to wait for.
        plan: super::SchedulePlan,
    },
    /// The ACL users.
    Users {
        /// PD's table after the request.
        table: Arc<UserTable>,
        /// False if a change or a copy was outdated, or if PD has lost the table that was asked for.
        applied: bool,
    },
    /// The status of the whole cluster.
    Status {
        /// The map, replicas, links and problems.
        status: Box<ClusterStatus>,
    },
    /// Refused; one line that says what to do.
    Refused {
        /// The reason and the remedy.
        reason: String,
    },
    /// The name of the node that registers is another one's: two would vote twice, so this one ends. Told only
    /// to processes that tell their number; others are [`PdResponse::Refused`].
    Taken {
        /// One line that says what to do.
        reason: String,
        /// The other one lives, and may be on its way out: a node that starts asks again for some seconds.
        may_pass: bool,
    },
    /// This PD knows less than its cluster has seen, and decides nothing: go on as if it were down.
    Behind {
        /// What to do, for people.
        reason: String,
    },
    /// Another PD leads, or none does at the moment; `PdClient` follows by itself.
    NotLeader {
        /// RPC address of the one that leads, if it is known.
        leader: Option<String>,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_travels_with_what_the_caller_has_seen() {
        let beat = PdRequest::NodeHeartbeat { name: "n1".into(), replicas: vec![], report: None };
        for request in [PdRequest::Status, beat] {
            let call = PdCall {
                seen_epoch: Epoch(7),
                process: 5,
                certificate_seconds_left: Some(-3),
                level: FormatLevel::CURRENT,
                request: request.clone(),
            };
            let text = serde_json::to_string(&call).unwrap();
            assert_eq!(serde_json::from_str::<PdCall>(&text).unwrap(), call);
            assert_eq!(serde_json::from_str::<PdRequest>(&text).unwrap(), request, "an older PD");
        }
        let older: PdCall = serde_json::from_str(r#"{"method": "status"}"#).unwrap();
        assert_eq!(older.level, FormatLevel::ONE);
        assert_eq!((older.seen_epoch, older.process), (Epoch(0), 0));
        assert_eq!((older.certificate_seconds_left, older.request), (None, PdRequest::Status));
        let beat = r#"{"method": "node_heartbeat", "name": "n1", "replicas": []}"#;
        let older: PdCall = serde_json::from_str(beat).unwrap();
        assert!(matches!(older.request, PdRequest::NodeHeartbeat { report: None, .. }));
    }
}
