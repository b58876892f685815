//! PD's deterministic state machine: takes a request and the time, and returns the next state and a
//! response. No I/O, clock or tasks; `driver` runs it.
//!
//! Invariants:
//! * [`State::steps`] mutates nothing: it returns the next state. The driver adopts that state only
//!   after its changes are persisted, so no caller sees anything that could be lost.
//! * The epoch increases with every change of the map except liveness and leader hints, and the
//!   revision with every change. Both keep increasing across restarts and PD leader changes.
//! * No namespace, group, replica or learner id is allocated twice.
//! * A group's first membership is stored before it is published, and never changes.
//! * The mesh version rises whenever the set of peers or a peer's status changes.
//! * Every request carries the newest map version that its sender has seen. A PD that is older than
//!   its nodes changes nothing and reports it, and members continue as if it were down.
//! * A split's swap is one transaction. A PD that takes over during a pause, or is recovered from a
//!   map with an unfinished split, keeps the namespace paused until every new group's leader has
//!   reported. It then swaps if any node has seen the swap, and otherwise resumes. Balancing waits
//!   until the old groups are gone; repairs and drains do not.
//! * A group's assignment ends when its syncer registers again, renews it, or is silent for 1 s
//!   while another syncer is alive.
//!
//! Submodules: persistent records (`durable`), membership (`members`), namespaces and groups
//! (`namespaces`), assignment of groups to syncers (`schedule::assignments`), peer clusters
//! (`links`), health (`health`, `problems`), stale-store detection (`behind`).

pub mod durable;
mod schedule;

mod behind;

mod step;

mod force;

mod live;

mod members;

mod mixed_slots;
mod namespaces;
mod new_copies;
mod settling;
mod size_limits;
mod splits;

mod homes;
mod incomplete;

pub mod failover;

mod returns;
mod spared;

mod speakers;

mod links;
mod lossless;

pub mod definitions;
mod levels;
mod users;

mod health;

mod problems;

pub mod recover;

#[cfg(test)]
mod tests;

use durable::{Change, Durable, FORMAT, LoadError, Meta, Records};
use flotilla_topology::api::{
    Assignment, BacklogBudget, ClusterMap, ClusterStatus, Facts, GroupInfo, LearnerInfo, LinkLag,
    LinkStatus, NamespaceInfo, PdRequest, PdResponse, PeerCluster, ReplicaStatus, Response, Status,
};
use flotilla_topology::ids::{ClusterId, Epoch, GroupId, Identity, Incarnation};
use flotilla_topology::policy::FormatLevel;
use live::Live;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub(crate) use health::latency::latency_line;
pub use namespaces::GROUPS_MAX;
pub(crate) use namespaces::PARTITIONS_MAX;
pub use new_copies::{NewCopyInput, PeerDatabases};
pub(crate) use problems::summary;
pub use returns::ReturnStage;
pub use schedule::operations::{MOVES_MAX, ScheduleSettings};
pub use splits::{PeerCopies, PeerCopy};
pub use step::{Answer, Urgency};

/// A life of the store has this many revisions: at one per microsecond, more than an hour; at the
/// few per second that a cluster makes, some decades. Lives times this stay exact in a double
/// (JavaScript) up to two million restarts.
const REVISIONS_PER_LIFE: u64 = 1 << 32;

/// Nodes that a cluster may have.
#[doc(hidden)]
pub const NODES_MAX: usize = 256;

/// Syncers that a cluster may have.
#[doc(hidden)]
pub const SYNCERS_MAX: usize = 64;

/// When and how the namespace `default` is created.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bootstrap {
    /// Nodes that must have registered.
    pub nodes: usize,
    /// How many groups it gets.
    pub partitions: u32,
    /// Replicas per group.
    pub replicas: u8,
    /// Whether it is colocated.
    pub colocated: bool,
    /// The number of databases that are created, including this one.
    pub databases: u8,
    /// How it maps keys to slots.
    pub routing: flotilla_topology::routing::Routing,
    /// How it removes expired keys.
    pub expiration: flotilla_topology::policy::Expiration,
    /// The cluster joins peers that have data, so the databases load from them.
    pub from_peers: bool,
    /// The PDs of other clusters are known, and are first asked for their databases.
    pub asks_peers: bool,
}

/// What is configured, not decided.
#[derive(Debug, Clone, PartialEq)]
pub struct Settings {
    /// Whose PD this is.
    pub cluster: ClusterId,
    /// Cluster name.
    pub name: String,
    /// The cluster's current incarnation.
    pub incarnation: Incarnation,
    /// Datacenters of this cluster by the topology file; empty: any name goes.
    pub datacenters: Vec<String>,
    /// Clusters on the other end of links by the topology file.
    pub peers: Vec<PeerCluster>,
    /// The namespace `default`.
    pub bootstrap: Bootstrap,
    /// When and how fast replicas are moved.
    pub schedule: ScheduleSettings,
    /// Bytes of log that a group keeps for a peer that lags; beyond, that peer needs a merge.
    pub backlog_budget_bytes: u64,
    /// How old a backlog may get, in seconds.
    pub backlog_budget_seconds: u64,
    /// A peer that is away beyond its backlog budget for so many seconds may be fenced.
    pub fence_after_seconds: Option<u64>,
    /// The other voters of automatic failover, by the topology file.
    pub voters: failover::Voters,
}

impl Settings {
    /// What nodes keep for peers that lag.
    fn backlog(&self) -> BacklogBudget {
        let (bytes, age_seconds) = (self.backlog_budget_bytes, self.backlog_budget_seconds);
        BacklogBudget { bytes, age_seconds }
    }
}

/// An event that the state handles.
#[derive(Debug, Clone)]
#[allow(clippy::large_enum_variant, reason = "an input is handled at once, and never stored")]
pub enum Input {
    /// A request. Watches do not come here: they are answered from published views.
    Request {
        /// Number of the asking process, or 0.
        process: u64,
        /// Time until the caller's certificate expires, if it reports that.
        certificate_seconds_left: Option<i64>,
        /// The jump of its clock that the caller is ignoring.
        clock_jump: Option<flotilla_topology::api::ClockJump>,
        /// The format level of the caller's release.
        level: FormatLevel,
        /// The sizes and loads that come with a node's heartbeat.
        load: Option<flotilla_topology::api::NodeLoad>,
        /// The request to handle.
        request: PdRequest,
    },
    /// The heartbeat of this PD itself.
    OwnHeartbeat {
        /// This PD's name.
        name: String,
        /// Time until its certificate expires.
        certificate_seconds_left: Option<i64>,
        /// The jump of its clock that it is ignoring.
        clock_jump: Option<flotilla_topology::api::ClockJump>,
        /// Whether other PDs can use the same store.
        shared: bool,
    },
    /// A caller has seen a newer map than this PD has, so its request is not handled.
    Ahead {
        /// The process that has seen it.
        who: Identity,
        /// The epoch of that map.
        epoch: Epoch,
    },
    /// A request to this cluster's voter, or the gossip with which another voter has replied.
    Failover {
        /// The cluster of the sender.
        from: ClusterId,
        /// What it has sent.
        request: flotilla_failover::messages::Request,
    },
    /// Another voter has refused gossip for this reason.
    VoterRefusal(ClusterId, String),
    /// A request of another cluster's PD, which wants its cluster to rejoin.
    PeerRequest {
        /// The cluster in its certificate.
        from: ClusterId,
        /// The request to handle.
        request: PdRequest,
    },
    /// What a PD of this cluster has to say about the cluster's own rejoin.
    ReturnNotices {
        /// The PD's name.
        pd: String,
        /// The notices, which replace its earlier ones.
        lines: Vec<String>,
        /// How far it is.
        stage: ReturnStage,
    },
    /// An operator sets or removes the size limit of a namespace.
    SizeLimit { name: String, max_size: flotilla_topology::api::MaxSize, dry_run: bool },
    /// An operator's command takes a step in the split of a namespace.
    Split {
        name: String,
        request: flotilla_topology::api::SplitRequest,
        child_sizes: Vec<u64>,
        dry_run: bool,
    },
    /// What the peers' PDs say about the namespaces that are being split.
    PeerCopies(PeerCopies),
    /// A forced rejoin stores what it must still do, or with 0 clears that.
    CompareAllFrom(flotilla_topology::ids::Incarnation),
    /// About the namespaces that load from their peers.
    NewCopy(NewCopyInput),
    /// From the replication of definitions.
    Definitions(definitions::DefinitionsInput),
    /// Time passed.
    Tick,
}

/// The assignments of one syncer.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Assigned {
    /// Rises with every change.
    pub version: u64,
    /// The groups that it must serve.
    pub groups: Vec<Assignment>,
}

/// All that PD knows.
#[derive(Debug, Clone)]
pub struct State {
    settings: Arc<Settings>,
    durable: Arc<Durable>,
    live: Live,
    /// Its records are copied to `durable` in every step.
    voter: Arc<flotilla_failover::voter::Voter>,
    /// Rises with every change of the map or of an assignment.
    revision: u64,
    map: Arc<ClusterMap>,
    /// What `map` was built from. A step without upkeep leaves it behind `live`.
    published: Arc<live::Shown>,
    /// When upkeep last ran.
    upkeep_ms: u64,
    assigned: Arc<BTreeMap<String, Assigned>>,
}

/// How a request ended, before the map is made.
enum Done {
    Plain,
    Registered,
    Map,
    Namespace(NamespaceInfo),
    Plan {
        lines: Vec<String>,
        done: bool,
    },
    Recovery(flotilla_topology::api::RecoveryPlan),
    Scheduled(flotilla_topology::api::SchedulePlan),
    Status,
    Users {
        applied: bool,
    },
    Taken {
        reason: String,
        may_pass: bool,
    },
    Behind(String),
    /// Unlike a [`Refusal`], this keeps what the handler has noted.
    Refused(String),
    Storage {
        verdict: flotilla_topology::api::StorageVerdict,
        generation: u64,
    },
    Vote(failover::VoterAnswer),
    /// Try again in a moment.
    NotYet,
}

/// A request was refused with this line.
#[derive(Debug, PartialEq, Eq)]
struct Refusal(String);

/// Shorthand for `Err(Refusal(format!(..)))`.
macro_rules! refuse {
    ($($arg:tt)*) => { return Err($crate::state::Refusal(format!($($arg)*))) };
}
use refuse;

impl State {
    /// Takes up a store: checks that it is ours and begins a new life of it. The changes must be
    /// stored before anything is answered.
    pub fn load(
        settings: Settings,
        records: &Records,
        now_ms: u64,
    ) -> Result<(State, Vec<Change>), LoadError> {
        let stored = Durable::load(records)?;
        let mut durable = stored.clone();
        if !records.is_empty() {
            check_owner(&stored.meta, &settings)?;
        }
        durable.meta = Meta {
            format: if records.is_empty() { FORMAT } else { stored.meta.format },
            cluster: settings.cluster,
            name: settings.name.clone(),
            incarnation: settings.incarnation.max(stored.meta.incarnation),
            rejoined: stored.meta.rejoined,
            pds: stored.meta.pds.clone(),
        };
        durable.peers = links::merged(&stored.peers, &settings.peers, records.is_empty())?;
        levels::assume_old_peers(&mut durable);
        if durable.meta.incarnation != stored.meta.incarnation {
            durable.schedule.spoiled_splits.extend(stored.splits().map(|(staging, _)| staging));
        }
        if settings.schedule.configured && std::mem::take(&mut durable.schedule.paused_by_upgrade) {
            durable.schedule.rules.paused = false;
        }
        durable.counters.mesh = links::mesh_version(&stored, &durable);
        durable.counters.life += 1;
        let same_peers = stored.present_peers().eq(durable.present_peers())
            && stored.peer_levels() == durable.peer_levels();
        let same_mesh = stored.counters.mesh == durable.counters.mesh;
        let same_rules = stored.schedule.rules == durable.schedule.rules;
        if stored.meta != durable.meta || !same_peers || !same_mesh || !same_rules {
            durable.counters.epoch.0 += 1;
        }
        let revision = durable.counters.life * REVISIONS_PER_LIFE;
        let changes = stored.changes(&durable);
        let live = Live::after_load(&durable, now_ms);
        let map = Arc::new(build_map(&settings, &durable, &live, revision));
        let mut state = State {
            voter: Arc::new(failover::start_voter(&settings, &durable, now_ms)),
            settings: Arc::new(settings),
            durable: Arc::new(durable),
            published: Arc::clone(&live.shown),
            upkeep_ms: now_ms,
            live,
            revision,
            map,
            assigned: Arc::default(),
        };
        state.assigned = Arc::new(state.assignments(revision));
        Ok((state, changes))
    }

    /// The map as of now.
    pub fn map(&self) -> &Arc<ClusterMap> {
        &self.map
    }

    /// Rises with every change of the map or of the store.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// The key of the record that holds a group.
    pub fn record_of(&self, group: GroupId) -> Option<String> {
        self.durable.groups.get(&group).map(|group| self.durable.chunk_key(group))
    }

    /// The assignments of all syncers, by name.
    pub fn assigned(&self) -> &Arc<BTreeMap<String, Assigned>> {
        &self.assigned
    }

    /// How many groups have no leader, and how many problems there are.
    pub fn troubles(&self) -> (usize, usize) {
        (self.leaderless().len(), self.problems().len())
    }

    /// The lag of the link to each peer, by the peer's name; `None` where it is unknown.
    pub fn link_lags(&self) -> BTreeMap<String, Option<f64>> {
        let lags = self.group_lags();
        let lag_to = |id| LinkLag::of(lags.iter().copied().filter(|lag| lag.peer == id)).seconds();
        self.durable.present_peers().map(|peer| (peer.name.clone(), lag_to(peer.id))).collect()
    }

    /// The full status of the cluster.
    pub fn status(&self) -> Status {
        let mut facts = Facts::default();
        let problems = facts.set_problems(self.problems());
        facts.store_lost = self.behind().is_some();
        facts.expected_returns = self.expected_peers().map(|peer| peer.id).collect();
        facts.spared = self.spared();
        facts.operator_merges = self.operator_merges();
        facts.must_compare_all = self.must_compare_all();
        facts.refused_mixed_slots = self.refused_mixed_slots();
        facts.incomplete = self.incomplete_groups();
        facts.needs_repair = self.nodes_to_repair();
        facts.groups = self.group_loads();
        facts.disks = self.node_disks();
        facts.namespace_sizes = self.map.namespace_sizes(&facts.groups);
        facts.former_groups = self.former_groups();
        facts.split_homes = self.split_homes();
        self.note_return(&mut facts);
        self.note_failover(&mut facts);
        self.note_lossless(&mut facts);
        for report in self.durable.nodes.keys().filter_map(|node| self.report_of(node)) {
            facts.restoring.extend(&report.restoring);
        }
        for (group, (node, _)) in self.leaders() {
            let is_stalled = self.report_of(node).is_some_and(|it| it.stalled.contains(&group));
            facts.stalled.extend(is_stalled.then_some(group));
        }
        facts.closed_gates = self.closed_gates();
        facts.forwarding = self.forwarding_reports();
        facts.vitals = self.vitals();
        facts.empty_databases = self.empty_databases();
        let mut health = self.health();
        if problems.is_empty() {
            self.omit_rejoin_progress(&mut health);
        }
        let cluster = ClusterStatus {
            map: (*self.map).clone(),
            replicas: self.replicas(),
            links: self.with_true_lag(self.links_shown()),
            problems,
            health: Some(health),
        };
        Status::new(cluster, Some(facts))
    }

    /// Last heartbeat of every replica that the map knows. Only a leader with a quorum `leads`.
    fn replicas(&self) -> Vec<ReplicaStatus> {
        let mut all: Vec<_> =
            self.live.nodes.values().flat_map(|node| node.replicas.iter().cloned()).collect();
        let leaders = self.leaders();
        for replica in &mut all {
            let leader = leaders.get(&replica.group);
            replica.leads = leader.is_some_and(|(_, leader)| leader.replica == replica.replica);
        }
        all.sort_by_key(|replica| (replica.group, replica.replica));
        all
    }

    /// Last heartbeat of every link to a peer, from the syncer that holds the group now.
    fn links(&self) -> Vec<LinkStatus> {
        let budget = self.settings.backlog_budget_bytes;
        let peers: BTreeSet<ClusterId> = self.durable.present_peers().map(|peer| peer.id).collect();
        let mut all = Vec::new();
        for (name, syncer) in &self.live.syncers {
            let holds = |link: &LinkStatus| {
                let group = self.durable.groups.get(&link.group);
                group.and_then(|g| self.tenure(g)).is_some_and(|t| t.syncer == *name)
            };
            for (link, growth) in syncer.links.iter() {
                if peers.contains(&link.peer) && holds(link) {
                    let mut link = syncer.as_seen_now(link, name, self.live.now_ms);
                    link.runway_seconds = growth.runway_seconds(budget);
                    all.push(link);
                }
            }
        }
        all.sort_by_key(|link| (link.group, link.peer));
        all
    }

    fn request(&mut self, process: u64, request: PdRequest) -> Result<Done, Refusal> {
        match self.behind() {
            Some(reason) if !behind::only_tells(&request) => return Ok(Done::Behind(reason)),
            None if self.must_listen_first(&request) => return Ok(Done::NotYet),
            _ => {}
        }
        self.check_speaker(process, &request)?;
        match request {
            PdRequest::RegisterNode { node, directory } => {
                let name = node.name.clone();
                let done = self.register_node(process, node, directory)?;
                if matches!(done, Done::Registered) {
                    self.forget_report(&name);
                }
                Ok(done)
            }
            PdRequest::RegisterSyncer { syncer } => self.register_syncer(process, syncer),
            PdRequest::NodeStorage { name, report } => self.node_storage(&name, report),
            PdRequest::NodeLeaves { name } => {
                self.live.node_leaves(&name);
                Ok(Done::Plain)
            }
            PdRequest::NodeHeartbeat { name, replicas, report } => {
                let done = self.node_heartbeat(&name, replicas)?;
                self.take_report(&name, report);
                self.remember_full_disk(&name);
                Ok(done)
            }
            PdRequest::PdHeartbeat { name } => self.pd_heartbeat(name),
            PdRequest::RemovePd { name } => self.remove_pd(&name),
            PdRequest::SyncerHeartbeat { name, links, views } => {
                self.syncer_heartbeat(&name, links, views)
            }
            PdRequest::LearnerReady { name, group, learner } => {
                self.learner_ready(&name, group, learner)
            }
            PdRequest::RenewTenure { name, group, learner } => {
                self.renew_tenure(&name, group, learner)
            }
            PdRequest::PeerLive { peer } => self.peer_live(peer),
            PdRequest::Link { peer, op, dry_run } => self.link(&peer, op, dry_run),
            PdRequest::CreateNamespace { spec } => {
                self.create_namespace(spec, None).map(Done::Namespace)
            }
            PdRequest::CreateNamespaceWithOptions { spec, options } => {
                self.create_namespace(spec, Some(options)).map(Done::Namespace)
            }
            PdRequest::ConfigureNamespace { name, colocated, publish, dry_run } => {
                self.configure_namespace(&name, (colocated, publish), dry_run)
            }
            PdRequest::SyncNamespace { name, dry_run } => self.sync_namespace(&name, dry_run),
            PdRequest::CreateHomeNamespace { spec, options, home } => {
                self.create_home_namespace(spec, options, &home).map(Done::Namespace)
            }
            PdRequest::SetHome { name, home, failed_over_from } => {
                self.set_home(&name, home, failed_over_from)
            }
            PdRequest::DiscardCutOff { name, cut_off_ms } => self.order_discard(&name, cut_off_ms),
            PdRequest::DropNamespace { name } => self.drop_namespace(&name),
            PdRequest::ReplaceNode { name, dry_run } => self.replace_node(&name, dry_run),
            PdRequest::Schedule { request, dry_run } => self.schedule_request(request, dry_run),
            PdRequest::RemoveNode { name } => self.remove_node(&name),
            PdRequest::ForceRecover { recovery } => self.force_recover(&recovery),
            PdRequest::RemoveSyncer { name } => self.remove_syncer(&name),
            PdRequest::GetUsers => Ok(Done::Users { applied: !self.durable.users.is_lost() }),
            PdRequest::ChangeUsers { changes } => self.change_users(&changes),
            PdRequest::RestoreUsers { table } => self.restore_users(table),
            PdRequest::ResetUsers => self.reset_users(),
            PdRequest::Status => Ok(Done::Status),
            PdRequest::WatchMap { .. } | PdRequest::WatchAssignments { .. } => {
                unreachable!("watches are answered from the published view")
            }
        }
    }

    /// What is due by itself: silence noticed, groups given to live syncers, the first namespace.
    fn upkeep(&mut self) {
        self.live.notice_silence();
        self.forget_removed();
        if self.behind().is_some() {
            return;
        }
        self.raise_level();
        self.follow_peer_levels();
        self.follow_homes();
        if !self.listens() {
            self.bootstrap();
        }
        self.follow_votes();
        self.follow_spared();
        self.prefer_reachable_leaders();
        self.tend_tenures();
        self.mark_spoiled_splits();
        self.finish_recoveries();
        self.forget_former();
        self.rebuild_lost();
        self.notice_returned();
        self.notice_overdue();
        self.fence_together();
        self.level_peers();
        self.notice_lives();
        self.follow_size_limits();
    }

    /// Brings map, epoch, revision and assignments up to date with what changed since `old`.
    fn publish(&mut self, old: &State) -> Vec<Change> {
        let is_same = Arc::ptr_eq(&self.durable, &old.durable) || self.durable == old.durable;
        if is_same && self.live.shown == self.published {
            return Vec::new();
        }
        self.published = Arc::clone(&self.live.shown);
        self.revision = old.revision + 1;
        let mesh = links::mesh_version(&old.durable, &self.durable);
        if mesh != self.durable.counters.mesh {
            self.durable_mut().counters.mesh = mesh;
        }
        assert!(
            self.revision / REVISIONS_PER_LIFE == self.durable.counters.life,
            "revisions must not run into those of the next incarnation"
        );
        let mut map = build_map(&self.settings, &self.durable, &self.live, old.map.revision);
        if skeleton(&map) != skeleton(&old.map) {
            self.durable_mut().counters.epoch.0 += 1;
            map.epoch = self.durable.counters.epoch;
        }
        if map != *old.map {
            map.revision = self.revision;
            self.map = Arc::new(map);
        }
        let assigned = self.assignments(self.revision);
        if assigned != *self.assigned {
            self.assigned = Arc::new(assigned);
        }
        old.durable.changes(&self.durable)
    }

    fn answer(&self, done: Done) -> Response {
        Response::from(match done {
            Done::Plain => PdResponse::Done,
            Done::Registered => PdResponse::Registered { map: Box::new((*self.map).clone()) },
            Done::Map => PdResponse::Map { map: Box::new((*self.map).clone()) },
            Done::Namespace(namespace) => PdResponse::Namespace { namespace },
            Done::Plan { lines, done } => PdResponse::LinkPlan { lines, done },
            Done::Recovery(plan) => PdResponse::Recovery { plan },
            Done::Scheduled(plan) => PdResponse::Scheduled { plan },
            Done::Status => return self.status().into(),
            Done::Users { applied } => {
                PdResponse::Users { table: Arc::clone(&self.durable.users.table), applied }
            }
            Done::Taken { reason, may_pass } => PdResponse::Taken { reason, may_pass },
            Done::Behind(reason) => PdResponse::Behind { reason },
            Done::Refused(reason) => PdResponse::Refused { reason },
            Done::Storage { verdict, generation } => {
                let next_replica = flotilla_topology::ids::ReplicaId(self.durable.counters.replica);
                PdResponse::Storage { verdict, generation, next_replica }
            }
            Done::NotYet | Done::Vote(_) => PdResponse::NotLeader { leader: None },
        })
    }

    fn durable_mut(&mut self) -> &mut Durable {
        Arc::make_mut(&mut self.durable)
    }
}

fn check_owner(stored: &Meta, settings: &Settings) -> Result<(), LoadError> {
    if stored.cluster != settings.cluster {
        return Err(LoadError::OtherCluster {
            found: stored.cluster,
            found_name: stored.name.clone(),
            configured: settings.cluster,
        });
    }
    if stored.incarnation > settings.incarnation && !stored.rejoined {
        return Err(LoadError::OldIncarnation {
            found: stored.incarnation,
            configured: settings.incarnation,
        });
    }
    Ok(())
}

/// The map without what the epoch does not count.
fn skeleton(map: &ClusterMap) -> ClusterMap {
    let mut bare = ClusterMap { epoch: Epoch(0), revision: 0, ..map.clone() };
    bare.nodes.iter_mut().for_each(|node| node.alive = false);
    bare.syncers.iter_mut().for_each(|syncer| syncer.alive = false);
    bare.groups.iter_mut().for_each(|group| group.leader = None);
    bare.peers.iter_mut().for_each(|peer| peer.overdue = false);
    bare
}

fn build_map(settings: &Settings, durable: &Durable, live: &Live, revision: u64) -> ClusterMap {
    let mut nodes: Vec<_> = durable.nodes.values().map(|record| record.info.clone()).collect();
    nodes.iter_mut().for_each(|node| node.alive = live.shown.nodes.contains(&node.name));
    let mut syncers: Vec<_> = durable.syncers.values().map(|record| record.info.clone()).collect();
    syncers.iter_mut().for_each(|syncer| syncer.alive = live.shown.syncers.contains(&syncer.name));
    let groups = durable.groups.values().map(|group| GroupInfo {
        id: group.id,
        namespace: group.namespace,
        slots: group.slots,
        birth: group.birth.clone(),
        replicas: group.replicas.clone(),
        former: group.former.clone(),
        learners: schedule::assignments::valid(durable, group)
            .filter(|tenure| tenure.ready)
            .map(|tenure| LearnerInfo { id: tenure.learner, syncer: tenure.syncer.clone() })
            .into_iter()
            .collect(),
        preferred_leader: (live.shown.leader_overrides.get(&group.id))
            .filter(|node| group.replicas.iter().any(|replica| replica.node == **node))
            .unwrap_or(&group.preferred_leader)
            .clone(),
        leader: live.shown.leaders.get(&group.id).cloned(),
    });
    let directories = durable.nodes.iter().map(|(name, node)| (name.clone(), node.directory));
    ClusterMap {
        cluster: durable.meta.cluster,
        name: durable.meta.name.clone(),
        incarnation: durable.meta.incarnation,
        epoch: durable.counters.epoch,
        revision,
        nodes,
        syncers,
        namespaces: durable.namespaces.values().map(|record| record.info.clone()).collect(),
        homes: durable.namespaces.values().filter_map(|record| record.home.clone()).collect(),
        groups: groups.collect(),
        peers: durable.present_peers().map(|peer| live.with_overdue(peer)).collect(),
        mesh_version: durable.counters.mesh,
        backlog: settings.backlog(),
        next_group: GroupId(durable.counters.group),
        recoveries: durable.groups.values().filter_map(|group| group.forced).collect(),
        users_version: durable.users.version(),
        directories: directories.collect(),
        placement: durable.schedule.published(),
        level: durable.level(),
        peer_levels: durable.peer_levels(),
    }
}
