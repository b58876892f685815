//! Soft state from heartbeats: member liveness, group leaders and link status.
//!
//! Nothing here is persisted. After a restart or a PD leader change, every known member counts as
//! just heard from, so a PD that was down reassigns nothing until it has had time to get
//! heartbeats.

use super::durable::Durable;
use super::health::Reports;
use super::schedule::reachable_leaders::Cuts;
use super::schedule::stuck::Waits;
use super::speakers::Speaker;
use flotilla_topology::api::{
    LeaderHint, LinkState, LinkStatus, PeerCluster, PeerView, ReplicaStatus, Standing,
};
use flotilla_topology::ids::{ClusterId, Epoch, GroupId};
use flotilla_topology::runway::Growth;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A node without a heartbeat for this long is down. Nodes send about one a second, so two may be
/// lost or late.
pub const SILENCE_MS: u64 = 3_000;

/// The same for a syncer, which sends four a second. Another syncer takes over its groups within
/// three seconds, and a false alarm loses no data.
pub const SYNCER_SILENCE_MS: u64 = 1_000;

/// After PD starts, syncers get as much time as nodes to reach it.
const FIRST_GRACE_MS: u64 = SILENCE_MS - SYNCER_SILENCE_MS;

/// A syncer must be up this long before it takes groups from another live one, so that a flapping
/// syncer does not keep moving groups.
pub const STEADY_MS: u64 = 5_000;

/// The parts of the map that are not persisted.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Shown {
    /// Nodes that are alive.
    pub nodes: BTreeSet<String>,
    /// Syncers that are alive.
    pub syncers: BTreeSet<String>,
    /// Each group's leader in the highest reported term.
    pub leaders: BTreeMap<GroupId, LeaderHint>,
    /// Peers that have been away beyond their backlog budget for longer than is configured.
    pub overdue: BTreeSet<ClusterId>,
    /// Preferred leaders that replace the stored ones while those are unreachable or nearly full.
    pub leader_overrides: BTreeMap<GroupId, String>,
}

/// The last heartbeat of a node.
#[derive(Debug, Clone)]
pub(super) struct NodeLive {
    /// When it arrived.
    pub heard_ms: u64,
    /// The process registered under its name.
    pub speaker: Speaker,
    /// The replicas that it hosts and that the map lists.
    pub replicas: Arc<Vec<ReplicaStatus>>,
    /// A replica that it reported with an id that this PD never allocated.
    pub foreign: Option<ReplicaStatus>,
}

/// The last heartbeat of a syncer.
#[derive(Debug, Clone)]
pub(super) struct SyncerLive {
    /// When it arrived.
    pub heard_ms: u64,
    /// The process registered under its name.
    pub speaker: Speaker,
    /// Other syncers are preferred until this time, because this one failed to follow its groups;
    /// see `stuck`.
    pub barred_until_ms: u64,
    /// Since when it has been alive without a break.
    pub since_ms: u64,
    /// Its links, and how their backlogs grow.
    pub links: Arc<Vec<(LinkStatus, Growth)>>,
    /// The peers' views of each other, as reported to this syncer.
    pub views: Arc<Vec<PeerView>>,
}

/// How long the status names a refused syncer after its last attempt to register.
pub(super) const AHEAD_SHOWN_MS: u64 = 10_000;

/// A process that has seen a newer map than PD's.
#[derive(Debug, Clone)]
pub(super) struct Ahead {
    /// Identity of the process.
    pub who: String,
    /// The epoch of that map.
    pub epoch: Epoch,
}

/// All state that is derived from heartbeats.
#[derive(Debug, Clone, Default)]
pub(super) struct Live {
    /// This process's monotonic clock.
    pub now_ms: u64,
    /// The wall clock, for the versions of users.
    pub wall_ms: u64,
    /// How the definitions differ from those of the peers.
    pub definitions: Arc<super::definitions::Findings>,
    /// What each namespace that loads from its peers waits for.
    pub new_copy_waits: Arc<BTreeMap<flotilla_topology::ids::NamespaceId, String>>,
    /// What the peers' PDs have said about their databases, before this cluster has created its
    /// own.
    pub peer_databases: Option<Arc<super::PeerDatabases>>,
    /// When PD loaded its state.
    pub began_ms: u64,
    /// Nodes that were registered at that time and have not been heard from since.
    pub unheard: BTreeSet<String>,
    /// Evidence that the store is stale. Never cleared once set.
    pub ahead: Option<Ahead>,
    /// When each syncer was last refused for its map or its release, and why.
    pub refused_syncers: BTreeMap<String, (u64, Arc<str>)>,
    /// By name.
    pub nodes: BTreeMap<String, NodeLive>,
    /// By name.
    pub syncers: BTreeMap<String, SyncerLive>,
    /// The last storage report of each node, by name.
    pub storage: BTreeMap<String, super::schedule::rebuild::Reported>,
    /// The last sizes and loads of each node, by name. Its groups are sorted.
    pub loads: BTreeMap<String, Arc<flotilla_topology::api::NodeLoad>>,
    /// What members report about their health.
    pub reports: Reports,
    /// The format levels that members have reported.
    pub levels: super::levels::Reported,
    /// The latest time at which the cluster's format level can have risen, while that matters.
    pub level_raised_ms: Option<u64>,
    /// Nodes that cannot reach each other.
    pub cuts: Cuts,
    /// Replicas that have stopped for lack of disk space.
    pub stopped: super::schedule::rebuild::Stopped,
    /// The scheduler's timers.
    pub rounds: super::schedule::operations::Rounds,
    /// What this PD leader has seen of each split, by staging namespace.
    pub splits: BTreeMap<flotilla_topology::ids::NamespaceId, super::splits::SplitActivity>,
    /// What the peers' PDs say about the namespaces that are being split.
    pub peer_copies: Arc<super::PeerCopies>,
    /// By the namespace to split, the sizes of its children that a command has last measured.
    pub child_sizes: BTreeMap<flotilla_topology::ids::NamespaceId, Arc<[u64]>>,
    /// The last swap of each namespace that this PD leader has split.
    pub swaps: BTreeMap<flotilla_topology::ids::NamespaceId, Arc<super::splits::RecentSwap>>,
    /// Since when each home namespace has been opening or closing.
    pub homes_moving: BTreeMap<flotilla_topology::ids::NamespaceId, u64>,
    /// What the PDs of this cluster say about its return after an automatic failover.
    pub return_notices: super::returns::Notices,
    /// Until when elections and reconnects count as part of that return.
    pub(super) settling: super::settling::Settling,
    /// Groups whose syncers do not follow them yet.
    pub waits: Waits,
    /// When the voter's positions were last stored.
    pub positions_ms: u64,
    /// Since when peers are away beyond their backlog budget.
    pub away_since: BTreeMap<ClusterId, u64>,
    /// Since when a peer has reported fencing a cluster that is also fenced here. The key is the
    /// peer, the fenced cluster and the peer's mesh version.
    pub agree_since: BTreeMap<(ClusterId, ClusterId, u64), u64>,
    /// The part that appears in the map.
    pub shown: Arc<Shown>,
}

impl Live {
    /// The initial state, in which every known member counts as just heard from.
    pub fn after_load(durable: &Durable, now_ms: u64) -> Live {
        let mut live = Live { now_ms, began_ms: now_ms, ..Live::default() };
        for name in durable.nodes.keys() {
            live.hear_node(name);
        }
        for name in durable.syncers.keys() {
            live.hear_syncer(name).heard_ms += FIRST_GRACE_MS;
        }
        live.level_raised_ms = durable.schedule.level_has_risen.then_some(now_ms);
        live.unheard = durable.nodes.keys().cloned().collect();
        live
    }

    /// A peer as the map shows it.
    pub fn with_overdue(&self, peer: &PeerCluster) -> PeerCluster {
        let overdue = peer.standing == Standing::Live && self.shown.overdue.contains(&peer.id);
        PeerCluster { overdue, ..peer.clone() }
    }

    /// Records that a node is alive.
    pub fn hear_node(&mut self, name: &str) -> &mut NodeLive {
        if !self.shown.nodes.contains(name) {
            Arc::make_mut(&mut self.shown).nodes.insert(name.to_owned());
        }
        self.unheard.remove(name);
        let heard_ms = self.now_ms;
        let node = self.nodes.entry(name.to_owned()).or_insert_with(|| NodeLive {
            heard_ms,
            speaker: Speaker::default(),
            replicas: Arc::default(),
            foreign: None,
        });
        node.heard_ms = heard_ms;
        node
    }

    /// Records that a node has announced its shutdown.
    pub fn node_leaves(&mut self, name: &str) {
        if self.shown.nodes.contains(name) {
            Arc::make_mut(&mut self.shown).nodes.remove(name);
        }
        self.unheard.remove(name);
    }

    /// Records that a syncer is alive.
    pub fn hear_syncer(&mut self, name: &str) -> &mut SyncerLive {
        let now_ms = self.now_ms;
        self.refused_syncers.remove(name);
        let returned = !self.shown.syncers.contains(name);
        let syncer = self.syncers.entry(name.to_owned()).or_insert_with(|| SyncerLive {
            heard_ms: now_ms,
            speaker: Speaker::default(),
            barred_until_ms: 0,
            since_ms: now_ms,
            links: Arc::default(),
            views: Arc::default(),
        });
        syncer.heard_ms = now_ms;
        if returned {
            syncer.since_ms = now_ms;
            Arc::make_mut(&mut self.shown).syncers.insert(name.to_owned());
        }
        syncer
    }

    /// Records a group's leader, unless one of the same or a later term is known.
    pub fn hear_leader(&mut self, group: GroupId, node: &str, term: u64) {
        if self.shown.leaders.get(&group).is_none_or(|known| known.term < term) {
            let hint = LeaderHint { node: node.to_owned(), term };
            Arc::make_mut(&mut self.shown).leaders.insert(group, hint);
        }
    }

    /// Marks members as down that have been silent for too long.
    pub fn notice_silence(&mut self) {
        self.refused_syncers
            .retain(|_, (refused_ms, _)| self.now_ms < *refused_ms + AHEAD_SHOWN_MS);
        let (mut gone_nodes, mut gone_syncers) = (Vec::new(), Vec::new());
        let now_ms = self.now_ms;
        let silent = |heard_ms: u64, max_ms| now_ms.saturating_sub(heard_ms) > max_ms;
        let nodes = self.nodes.iter().filter(|(_, node)| silent(node.heard_ms, SILENCE_MS));
        let syncers = self.syncers.iter().filter(|(_, s)| silent(s.heard_ms, SYNCER_SILENCE_MS));
        for (name, _) in nodes.filter(|(name, _)| self.shown.nodes.contains(*name)) {
            gone_nodes.push(name.clone());
        }
        for (name, _) in syncers.filter(|(name, _)| self.shown.syncers.contains(*name)) {
            gone_syncers.push(name.clone());
        }
        // Copy only on change, so that comparing the old and new state stays cheap.
        if !gone_nodes.is_empty() || !gone_syncers.is_empty() {
            let shown = Arc::make_mut(&mut self.shown);
            shown.nodes.retain(|name| !gone_nodes.contains(name));
            shown.syncers.retain(|name| !gone_syncers.contains(name));
        }
    }

    /// Forgets hints of groups that are gone.
    pub fn forget_groups(&mut self, gone: impl Fn(GroupId) -> bool) {
        if self.shown.leaders.keys().any(|group| gone(*group)) {
            Arc::make_mut(&mut self.shown).leaders.retain(|group, _| !gone(*group));
        }
    }

    /// Whether a syncer may get more groups: it has been up long enough and is not barred.
    pub fn is_steady(&self, syncer: &str) -> bool {
        self.shown.syncers.contains(syncer)
            && !self.is_barred(syncer)
            && self
                .syncers
                .get(syncer)
                .is_some_and(|s| self.now_ms.saturating_sub(s.since_ms) >= STEADY_MS)
    }

    /// See [`SyncerLive::barred_until_ms`].
    pub fn is_barred(&self, syncer: &str) -> bool {
        self.syncers.get(syncer).is_some_and(|s| self.now_ms < s.barred_until_ms)
    }
}

impl SyncerLive {
    /// The link's last reported status, or `Disconnected` if the syncer has gone silent.
    pub fn as_seen_now(&self, link: &LinkStatus, name: &str, now_ms: u64) -> LinkStatus {
        let silent_ms = now_ms.saturating_sub(self.heard_ms);
        let mut link = link.clone();
        if silent_ms > SYNCER_SILENCE_MS {
            let seconds = silent_ms as f64 / 1000.0;
            link.state = LinkState::Disconnected;
            link.detail = format!("syncer `{name}` has sent no heartbeat for {seconds:.0} s");
            // An existing backlog ages, and a new one may have formed unreported.
            link.lag_seconds += seconds;
        }
        link
    }
}
