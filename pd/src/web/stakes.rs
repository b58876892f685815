//! What would be lost if a cluster or a datacenter were lost now. No I/O.

use super::overview::{ClusterView, Level};
use flotilla_topology::api::{GroupInfo, LinkLag, NodeInfo, Status};
use flotilla_topology::ids::GroupId;
use flotilla_topology::regions::{Action, Answer, Defect, Question, Regions};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

/// The consequences of one loss.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(tag = "kind", rename_all = "lowercase")]
pub enum Stake {
    /// The loss of a whole cluster.
    Cluster(ClusterStake),
    /// The loss of one datacenter of a stretched cluster.
    Datacenter(DatacenterStake),
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct ClusterStake {
    pub name: String,
    pub level: Level,
    /// Whether its PD answers. If not, only the safe time and the homes are known.
    pub responds: bool,
    /// Whether a peer that is not fenced receives any of its data.
    pub replicated: bool,
    /// Every other cluster's copy of some namespace is unreachable or out of date.
    pub last_copy: bool,
    /// Why its own copy is out of date, if it is.
    pub outdated: Option<String>,
    /// The age of its oldest acknowledged write that no peer has; `None` if that is unknown.
    pub lost_seconds: Option<f64>,
    /// Namespaces whose writes are acknowledged only once two regions have them.
    pub waiting: Vec<String>,
    /// Whether those are all the synced namespaces.
    pub all_wait: bool,
    /// The peer with the latest safe time.
    pub survivor: Option<String>,
    /// The command that would move the homes there, in backticks.
    pub failover: String,
    /// That peer has every write that this cluster acknowledged before this time.
    pub safe_time_ms: Option<u64>,
    /// Namespaces that are not synced, and so exist only there.
    pub unsynced: Vec<String>,
    /// Namespaces whose home it is: they accept no writes until a failover.
    pub homes: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct DatacenterStake {
    pub name: String,
    pub cluster: String,
    pub level: Level,
    /// Whether any of its nodes is up.
    pub responds: bool,
    /// The groups of the cluster.
    pub groups: usize,
    /// Groups whose live replicas elsewhere are no majority, so they would stop.
    pub groups_without_quorum: usize,
    /// Groups with a majority there, so some acknowledged writes may be nowhere else.
    pub groups_losing_writes: usize,
}

/// A stake for each datacenter of a stretched cluster, and for each cluster unless it is the only
/// one and stretched.
pub fn stakes(clusters: &[ClusterView], rpo_seconds: Option<f64>) -> Vec<Stake> {
    let mut stakes = Vec::new();
    for cluster in clusters {
        let datacenters = cluster.current().map(datacenter_stakes).unwrap_or_default();
        let is_known = cluster.current().is_some() || !cluster.here;
        if is_known && (clusters.len() > 1 || datacenters.is_empty()) {
            stakes.push(Stake::Cluster(cluster_stake(cluster, clusters, rpo_seconds)));
        }
        stakes.extend(datacenters.into_iter().map(Stake::Datacenter));
    }
    stakes
}

fn cluster_stake(lost: &ClusterView, all: &[ClusterView], rpo: Option<f64>) -> ClusterStake {
    let own = lost.current();
    let others = || all.iter().filter(|other| other.id != lost.id);
    // Both ends of a link know a safe time, and either may be the one that does not answer.
    let safe_times = others().filter_map(|other| {
        let received = other.current().and_then(|status| status.received_from(lost.id, None));
        let delivered = own.and_then(|status| status.delivered_to(other.id, None));
        Some((other.current().is_some(), received.max(delivered)?, &other.name))
    });
    let safest = safe_times.max();
    let namespaces = own.iter().flat_map(|status| status.map.served_namespaces());
    let (synced, unsynced): (Vec<_>, Vec<_>) = namespaces.partition(|it| it.spec.synced);
    let has_peer = |status: &Status| status.map.peers.iter().any(|peer| peer.counts());
    let replicated = own.is_none_or(|status| has_peer(status) && !synced.is_empty());
    let regions = Regions::of(all.iter().filter_map(ClusterView::current));
    let reporter = own.or_else(|| others().find_map(ClusterView::current));
    let shared = reporter.iter().flat_map(|it| &it.map.namespaces).filter(|it| it.spec.synced);
    let (waiting, lagging): (Vec<String>, Vec<String>) =
        shared.map(|it| it.spec.name.clone()).partition(|name| {
            regions.home(name).is_some_and(|it| regions.waits_for_a_peer(it.home.cluster, name))
        });
    let exposure = own.filter(|_| replicated).map(|status| exposure(status, &waiting));
    let homes = reporter.map(|it| it.homes());
    let homes = homes.unwrap_or_default().iter().filter(|home| home.home.cluster == lost.id);
    let is_within_rpo = |lag: LinkLag| lag.complete && rpo.is_none_or(|rpo| lag.at_least <= rpo);
    let is_last = |namespace: &str| {
        let mut conditions = others().map(|it| regions.condition(it.id, namespace));
        conditions.all(|it| it.reasons(Question::Survive, Answer::Warn).next().is_some())
    };
    let last_copy = all.len() > 1 && synced.iter().any(|info| is_last(&info.spec.name));
    let known =
        all.iter().filter_map(ClusterView::current).flat_map(|it| it.map.served_namespaces());
    let mut defects = known.filter_map(|info| regions.defect(lost.id, &info.spec.name));
    let outdated = defects.find(|it| {
        matches!(it, Defect::CutOff | Defect::LostState | Defect::Rewinding | Defect::Incomplete)
    });
    let is_safe = exposure.is_some_and(is_within_rpo) && !last_copy && outdated.is_none();
    ClusterStake {
        name: lost.name.clone(),
        level: if is_safe { Level::Ok } else { Level::Warn },
        responds: own.is_some(),
        replicated,
        last_copy,
        outdated: outdated.map(|defect| defect.to_string()),
        lost_seconds: exposure.and_then(LinkLag::seconds),
        all_wait: !waiting.is_empty() && lagging.is_empty(),
        waiting,
        survivor: safest.map(|(_, _, name)| name.clone()),
        failover: Action::Failover(safest.map_or("CLUSTER", |it| it.2).to_owned(), Vec::new())
            .to_string(),
        safe_time_ms: safest.map(|(_, ms, _)| ms),
        unsynced: unsynced.iter().map(|it| it.spec.name.clone()).collect(),
        homes: homes.map(|home| home.namespace.clone()).collect(),
    }
}

/// After a fence the survivors exchange what they have, so a write survives if any peer has it:
/// each group counts with its best peer, and the cluster with its worst group. In the `waiting`
/// namespaces, the writes within the lag have not been acknowledged.
fn exposure(status: &Status, waiting: &[String]) -> LinkLag {
    let Some(health) = &status.health else { return LinkLag::default() };
    let mut best = BTreeMap::<GroupId, _>::new();
    for lag in &health.lags {
        let known = best.entry(lag.group).or_insert(*lag);
        known.seconds = known.seconds.into_iter().chain(lag.seconds).reduce(f64::min);
    }
    for group in waiting.iter().flat_map(|name| status.groups_of(name)) {
        best.remove(&group);
    }
    LinkLag::of(best.into_values())
}

/// Empty unless the cluster's nodes are in several datacenters.
fn datacenter_stakes(status: &Status) -> Vec<DatacenterStake> {
    let map = &status.map;
    let datacenters: BTreeSet<&String> = map.nodes.iter().map(|node| &node.datacenter).collect();
    if datacenters.len() < 2 {
        return Vec::new();
    }
    let nodes: BTreeMap<&String, &NodeInfo> = map.nodes.iter().map(|it| (&it.name, it)).collect();
    let has_majority = |group: &GroupInfo, counts: &dyn Fn(&NodeInfo) -> bool| {
        let hosts = group.replicas.iter().filter_map(|replica| nodes.get(&replica.node));
        hosts.filter(|node| counts(node)).count() * 2 > group.replicas.len()
    };
    let stake = |name: &String| {
        let is_there = |node: &NodeInfo| node.datacenter == *name;
        let survives = |node: &NodeInfo| node.alive && !is_there(node);
        let stopped = map.groups.iter().filter(|group| !has_majority(group, &survives)).count();
        let responds = map.nodes.iter().any(|node| node.alive && is_there(node));
        DatacenterStake {
            name: name.clone(),
            cluster: map.name.clone(),
            level: match (responds, stopped) {
                (true, 0) => Level::Ok,
                (false, 1..) => Level::Bad,
                _ => Level::Warn,
            },
            responds,
            groups: map.groups.len(),
            groups_without_quorum: stopped,
            groups_losing_writes: map
                .groups
                .iter()
                .filter(|it| has_majority(it, &is_there))
                .count(),
        }
    };
    datacenters.into_iter().map(stake).collect()
}
