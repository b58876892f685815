//! The node's view of its own health: the report in its heartbeats, `/ready`, and metrics.
//!
//! All three are made from the same observations, and none depends on PD being up:
//! * `replicas`: whether each local replica has a working leader, keeps up and commits.
//! * `failures`: whether client requests have failed lately.
//! * `load`: the size and load of each local replica.
//! * `splits`: which groups of a split have opened, or are no longer needed.
//! * `probes`: which other nodes answer, and which of them are nearly full.
//! * `link_lag`: the age of the oldest client write that each peer cluster lacks.
//! * `safe_time`: up to when the local replicas have all writes of each peer cluster.
//!
//! For load balancers, `serving` compares this node with the others, and `availability` adds the
//! lag behind peer clusters to `/ready`.
//!
//! Everything is sampled. Nothing here runs on the path of a successful command.

pub mod availability;
mod failures;
mod link_lag;
mod load;
mod mixed_slots;
mod probes;
mod replicas;
mod safe_time;
pub mod serving;
mod splits;

use crate::config::Config;
use crate::process::disk::Disk;
use crate::process::groups::GroupKeeper;
use crate::router::{Router, RoutingTable};
use crate::server::activity::Activity;
use failures::Failures;
use flotilla_base::ticks::next_tick;
use flotilla_engine::throttle::Writes;
use flotilla_group::replica::Group;
use flotilla_group::sync::conflict_counts;
use flotilla_net::http::Health;
use flotilla_net::subjects::{self, Subjects};
use flotilla_topology::api::{
    ClusterMap, GroupInfo, GroupSafeTime, NodeLoad, NodeReport, NodeUsage, ReplicaInfo,
};
use flotilla_topology::ids::{GroupId, ReplicaId};
use flotilla_topology::policy::DiskRoom;
use parking_lot::{Mutex, MutexGuard};
use replicas::{ReplicaWatch, Sample};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;

/// How often the router is sampled and the metrics are updated.
const INTERVAL: Duration = Duration::from_secs(1);
/// Replicas are sampled on demand, but no more often than this: there may be thousands.
const SAMPLE_GAP_MIN: Duration = Duration::from_millis(200);
/// For this long, a follower in a split's child may merely not have applied its seal yet.
const UNFILLED_AFTER: Duration = Duration::from_secs(2);

/// What the node has observed about itself.
#[derive(Default)]
pub struct Monitor(Mutex<Observed>);

#[derive(Default)]
struct Observed {
    stopping: bool,
    users_unknown: bool,
    /// The cause and the remedy, while the disk is below its reserve.
    disk_full: Option<String>,
    failures: Failures,
    usage: Option<NodeUsage>,
    load: Option<NodeLoad>,
    activity: Option<Weak<super::activity::Activity>>,
    sampled: Option<Instant>,
    replicas: BTreeMap<(GroupId, ReplicaId), ReplicaWatch>,
    /// The children that a split must copy again, and since when.
    unfilled: BTreeMap<GroupId, Instant>,
    unreachable: BTreeSet<String>,
    lags: link_lag::Published,
    safe_times: Vec<GroupSafeTime>,
    /// The last few penalties of `serving`, newest first.
    penalties: VecDeque<u64>,
}

impl Observed {
    fn is_unfilled(&self, group: GroupId) -> bool {
        self.unfilled.get(&group).is_some_and(|since| self.sampled >= Some(*since + UNFILLED_AFTER))
    }

    fn groups_where(&self, is_so: impl Fn(&ReplicaWatch) -> bool) -> Vec<GroupId> {
        self.replicas.iter().filter(|(_, watch)| is_so(watch)).map(|((id, _), _)| *id).collect()
    }
}

impl Monitor {
    /// The node has begun to shut down.
    pub fn note_stopping(&self) {
        self.0.lock().stopping = true;
    }

    /// Whether the node lacks the cluster's ACL users, and so serves no client.
    pub fn note_users_unknown(&self, unknown: bool) {
        self.0.lock().users_unknown = unknown;
    }

    /// The sizes and loads of the replicas; `None` before the first sample.
    pub fn load(&self) -> Option<NodeLoad> {
        let observed = self.0.lock();
        let activity = observed.activity.as_ref().and_then(Weak::upgrade);
        let mut load = observed.load.clone()?;
        load.vitals = activity.and_then(|it| it.vitals()).map(Box::new);
        Some(load)
    }

    /// Local groups that have no working leader.
    pub fn leaderless(&self, routes: &RoutingTable) -> Vec<GroupId> {
        self.sampled(routes).groups_where(ReplicaWatch::is_leaderless)
    }

    /// Local groups that would commit no client's write if this node led them, by the last sample.
    /// Their policy also counts the disks of the other voters.
    pub fn blocked(&self, routes: &RoutingTable) -> Vec<GroupId> {
        let mut blocked = self.0.lock().groups_where(ReplicaWatch::is_stalled);
        let groups = routes.groups();
        let full = groups.iter().filter(|group| group.policy.get().disk != DiskRoom::Enough);
        blocked.extend(full.map(|group| group.context.group));
        blocked
    }

    /// The observations, with a recent sample of every running replica.
    fn sampled(&self, routes: &RoutingTable) -> MutexGuard<'_, Observed> {
        let groups = routes.groups();
        let mut observed = self.0.lock();
        let now = Instant::now();
        let key = |group: &Arc<Group>| (group.context.group, group.replica);
        let recent = observed.sampled.is_some_and(|at| now < at + SAMPLE_GAP_MIN);
        if recent && observed.replicas.keys().copied().eq(groups.iter().map(key)) {
            return observed;
        }
        let mut before = std::mem::take(&mut observed.replicas);
        for group in &groups {
            let mut watch = before.remove(&key(group)).unwrap_or_default();
            watch.observe(Sample::of(group), now);
            observed.replicas.insert(key(group), watch);
        }
        let unfilled = std::mem::take(&mut observed.unfilled);
        for id in groups.iter().filter(|it| it.needs_refill()).map(|it| it.context.group) {
            observed.unfilled.insert(id, unfilled.get(&id).copied().unwrap_or(now));
        }
        observed.sampled = Some(now);
        observed
    }
}

/// Starts the monitoring tasks, which run until `stop`.
pub fn start(
    config: &Config,
    keeper: &Arc<GroupKeeper>,
    router: &Arc<Router>,
    activity: Activity,
    stop: &CancellationToken,
) {
    let rtt = Duration::try_from_secs_f64(config.raft.rtt_ms / 1e3).unwrap_or_default();
    let until = || stop.clone();
    tokio::spawn(until().run_until_cancelled_owned(probes::run(keeper.clone(), rtt)));
    tokio::spawn(until().run_until_cancelled_owned(link_lag::run(keeper.clone())));
    tokio::spawn(until().run_until_cancelled_owned(keeper.routes.clone().follow_peer_nodes()));
    tokio::spawn(until().run_until_cancelled_owned(load::run(
        keeper.clone(),
        Disk::of(config),
        rtt,
    )));
    let sampling = sample(keeper.clone(), router.clone(), activity, Disk::of(config));
    tokio::spawn(until().run_until_cancelled_owned(sampling));
}

/// Starts to follow the node's activity, and to export only the metrics of what it serves.
pub(super) fn start_activity(
    keeper: &Arc<GroupKeeper>,
    activity: Arc<super::activity::Activity>,
    stop: &CancellationToken,
) {
    let (routes, node) = (keeper.routes.clone(), keeper.clone());
    let probe = stop.clone().run_until_cancelled_owned(activity.clone().probe());
    routes.workers.spawn(async { _ = probe.await });
    let run = activity.clone().run(move || {
        let usage = node.monitor.0.lock().usage.clone();
        (usage, node.is_throttled())
    });
    keeper.monitor.0.lock().activity = Some(Arc::downgrade(&activity));
    tokio::spawn(stop.clone().run_until_cancelled_owned(run));
    let subjects = subjects::follow(move || Subjects {
        map: routes.map(),
        groups: routes.groups().iter().map(|group| group.context.group).collect(),
    });
    tokio::spawn(stop.clone().run_until_cancelled_owned(subjects));
}

async fn sample(keeper: Arc<GroupKeeper>, router: Arc<Router>, mut activity: Activity, disk: Disk) {
    let mut reader = safe_time::SafeTimes::default();
    loop {
        {
            let safe_times = reader.read(&keeper.routes);
            let disk_full = router.is_disk_full().then(|| disk.shortage());
            let (disk, conflicts) = (disk.usage(), conflict_counts::totals());
            let usage = NodeUsage { disk, conflicts, ..activity.sample(Instant::now()) };
            let mut observed = keeper.monitor.0.lock();
            observed.safe_times = safe_times;
            observed.usage = Some(usage);
            observed.disk_full = disk_full;
            observed.failures.observe(router.failed_requests(), Instant::now());
        }
        serving::sample(&keeper);
        sample_absent_voters(&keeper);
        let readiness = keeper.readiness();
        metrics::gauge!("flotilla_node_ready").set(f64::from(u8::from(readiness.ok)));
        let leaderless = keeper.monitor.leaderless(&keeper.routes).len();
        metrics::gauge!("flotilla_groups_without_leader").set(leaderless as f64);
        next_tick(INTERVAL).await;
    }
}

/// Publishes to the other nodes which groups cannot count on this node for a majority.
fn sample_absent_voters(keeper: &GroupKeeper) {
    let routes = &keeper.routes;
    let Some(map) = routes.map() else { return };
    let observed = keeper.monitor.sampled(routes);
    let is_absent = |info: &&GroupInfo| {
        let mut local =
            info.replicas.iter().chain(&info.former).filter(|it| it.node == routes.node);
        local.any(|it| observed.replicas.get(&(info.id, it.id)).is_none_or(ReplicaWatch::is_behind))
    };
    let absent = map.groups.iter().filter(is_absent).map(|info| info.id).collect();
    drop(observed);
    routes.update_disks(|disks| disks.own.absent = absent);
}

impl GroupKeeper {
    fn is_throttled(&self) -> bool {
        self.engine.throttle().wait(Writes::Led, Instant::now()).is_some()
    }

    /// The report for the next heartbeat.
    pub fn report(&self) -> NodeReport {
        let throttled = self.is_throttled();
        let groups = self.routes.groups();
        let syncing = groups.iter().filter(|group| self.routes.is_syncing(group));
        // A group whose rows cannot be read is reported as damaged elsewhere.
        let homes = syncing.filter_map(|group| group.home_report().ok()?).collect();
        let observed = self.monitor.sampled(&self.routes);
        NodeReport {
            stopping: observed.stopping,
            map_epoch: self.map_epoch(),
            leaderless: observed.groups_where(ReplicaWatch::is_leaderless),
            stalled: observed.groups_where(ReplicaWatch::is_stalled),
            unreachable: observed.unreachable.iter().cloned().collect(),
            disk_full: observed.disk_full.is_some(),
            throttled,
            usage: observed.usage.clone().map(Box::new),
            homes,
            failed_requests: observed.failures.recent(),
            lags: observed.lags.as_of(Instant::now()),
            safe_times: observed.safe_times.clone(),
            archives: super::archives::statuses(
                &groups,
                &observed.groups_where(ReplicaWatch::is_leaderless),
            ),
            restoring: super::archives::restoring(&groups),
        }
    }

    /// The answer of `/ready`: whether this node can serve every key now, with current replicas.
    pub fn readiness(&self) -> Health {
        let reasons = self.reasons_not_ready();
        let details = serde_json::json!({ "node": self.routes.node, "reasons": reasons });
        Health::new(reasons.is_empty(), details)
    }

    /// The reasons of [`GroupKeeper::readiness`].
    pub(super) fn reasons_not_ready(&self) -> Vec<String> {
        let map = self.routes.map();
        reasons_not_ready(&self.routes.node, map.as_deref(), &self.monitor.sampled(&self.routes))
    }
}

fn reasons_not_ready(node: &str, map: Option<&ClusterMap>, observed: &Observed) -> Vec<String> {
    let Some(map) = map.filter(|map| !map.groups.is_empty()) else {
        return vec!["there is no cluster map with groups yet".to_owned()];
    };
    let conditions = [
        (observed.stopping, "the node is shutting down"),
        (observed.users_unknown, "the ACL users have not been received from PD yet"),
        (observed.disk_full.is_some(), observed.disk_full.as_deref().unwrap_or_default()),
        (observed.failures.persist(), "client requests keep failing with TRYAGAIN or UNKNOWN"),
    ];
    let mut reasons: Vec<String> =
        conditions.iter().filter(|(holds, _)| *holds).map(|(_, why)| (*why).to_owned()).collect();
    let mut groups: BTreeMap<&str, Vec<GroupId>> = BTreeMap::new();
    for (id, fault) in group_faults(node, map, observed) {
        groups.entry(fault.text()).or_default().push(id);
    }
    for (why, ids) in groups {
        reasons.push(format!(
            "{} of {} groups {why}, first group {}",
            ids.len(),
            map.groups.len(),
            ids[0]
        ));
    }
    reasons
}

/// Why this node cannot serve a group properly.
#[derive(Clone, Copy)]
enum GroupFault {
    NoMajority,
    NotRunning,
    NoLeader,
    Stalled,
    Behind,
    Unfilled,
}

impl GroupFault {
    fn text(self) -> &'static str {
        match self {
            GroupFault::NoMajority => "have no majority that this node can reach",
            GroupFault::NotRunning => "have a replica here that is not running",
            GroupFault::NoLeader => "have no leader that this node can reach",
            GroupFault::Stalled => "are not committing writes",
            GroupFault::Behind => "have a replica here that is catching up",
            GroupFault::Unfilled => "must be copied again by a split",
        }
    }
}

fn group_faults(
    node: &str,
    map: &ClusterMap,
    observed: &Observed,
) -> impl Iterator<Item = (GroupId, GroupFault)> {
    // No client depends on the groups of a staging namespace.
    let staging =
        Vec::from_iter(map.namespaces.iter().filter(|it| it.is_staging()).map(|it| it.id));
    let served = map.groups.iter().filter(move |info| !staging.contains(&info.namespace));
    served.filter_map(move |info| {
        // Clients do not depend on a replica that a move is still adding here.
        let joins = |it: &ReplicaInfo| it.node == node && map.placement.joining.contains(&it.id);
        let holder = if info.replicas.iter().any(joins) { None } else { Some(node) };
        Some((info.id, group_fault(holder, info, observed)?))
    })
}

fn group_fault(node: Option<&str>, info: &GroupInfo, observed: &Observed) -> Option<GroupFault> {
    // For a group without a local replica this is the only check. PD's leader hint goes stale
    // while PD is down, and would then make every node unready after an election.
    let reachable = info.replicas.iter().filter(|it| !observed.unreachable.contains(&it.node));
    if reachable.count() * 2 <= info.replicas.len() {
        return Some(GroupFault::NoMajority);
    }
    let mine = info.replicas.iter().find(|replica| Some(replica.node.as_str()) == node)?;
    match observed.replicas.get(&(info.id, mine.id)) {
        None => Some(GroupFault::NotRunning),
        Some(watch) if watch.is_leaderless() => Some(GroupFault::NoLeader),
        Some(watch) if watch.is_stalled() => Some(GroupFault::Stalled),
        Some(watch) if watch.is_behind() => Some(GroupFault::Behind),
        Some(_) => observed.is_unfilled(info.id).then_some(GroupFault::Unfilled),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_topology::api::ReplicaInfo;
    use flotilla_topology::ids::{ClusterId, NamespaceId};
    use flotilla_topology::slot::SlotRange;

    /// One group, on the nodes `n1` to `n3`.
    fn map() -> ClusterMap {
        let replica = |n| ReplicaInfo { id: ReplicaId(n), node: format!("n{n}") };
        let group = GroupInfo {
            id: GroupId(1),
            namespace: NamespaceId(1),
            slots: SlotRange::ALL,
            birth: Vec::new(),
            replicas: (1..=3).map(replica).collect(),
            former: Vec::new(),
            learners: Vec::new(),
            preferred_leader: "n2".into(),
            leader: None,
        };
        ClusterMap { groups: vec![group], ..ClusterMap::new(ClusterId(1), "east") }
    }

    #[test]
    fn a_node_is_ready_once_its_replicas_run_have_a_leader_and_are_current() {
        let mut observed = Observed::default();
        let reasons =
            |observed: &Observed| reasons_not_ready("n1", Some(&map()), observed).join(";");
        assert_eq!(reasons_not_ready("n1", None, &observed).len(), 1);
        assert!(reasons(&observed).contains("not running"));
        let mut sample = Sample::default();
        let observe = |observed: &mut Observed, sample| {
            let watch = observed.replicas.entry((GroupId(1), ReplicaId(1))).or_default();
            watch.observe(sample, Instant::now());
        };
        observe(&mut observed, sample);
        assert!(reasons(&observed).contains("no leader"));
        sample.has_leader = true;
        observe(&mut observed, sample);
        assert!(reasons(&observed).contains("catching up"));
        sample.is_current = true;
        observe(&mut observed, sample);
        assert_eq!(reasons(&observed), "");
        let now = Instant::now();
        observed.unfilled.insert(GroupId(1), now);
        for (at, fails) in [(now, false), (now + UNFILLED_AFTER, true)] {
            observed.sampled = Some(at);
            assert_eq!(reasons(&observed).contains("copied again"), fails);
        }
        (observed.disk_full, observed.stopping) = (Some("the disk is nearly full".into()), true);
        assert!(reasons(&observed).contains("shutting down;the disk is nearly full"));
    }

    #[test]
    fn a_node_without_a_replica_of_a_group_must_reach_a_majority_of_it() {
        let mut observed = Observed::default();
        observed.unreachable.insert("n1".into());
        assert_eq!(reasons_not_ready("n4", Some(&map()), &observed), Vec::<String>::new());
        observed.unreachable.insert("n3".into());
        assert!(reasons_not_ready("n4", Some(&map()), &observed)[0].contains("no majority"));
    }
}
