//! Derives the cluster's health from heartbeats: group leaders, the state of each member, and the
//! problems that nodes report about themselves. None of it is persisted, except the names of PDs.
//!
//! Submodules: replica lag (`replicas`), replication lag of links (`lag`), safe times
//! (`safe_time`), disk space (`disks`), standby PDs (`pds`), the progress of replicas that catch up
//! (`copies`), long scripts (`scripts`), forwarded writes (`forwarding`), and groups that should be
//! split (`large_groups`).

mod archives;
mod copies;
mod disks;
mod forwarding;
mod lag;
mod large_groups;
pub(super) mod latency;
mod pds;
mod replicas;
mod safe_time;
mod scripts;

use super::State;
use super::problems::{Problems, count_groups, named_groups};
use flotilla_topology::api::{
    ClockJump, ClusterHealth, MemberHealth, NodeLoad, NodeReport, PdRequest, ReplicaStatus,
};
use flotilla_topology::ids::{GroupId, ReplicaId, Role};
use replicas::Progress;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const DAY_SECONDS: i64 = 24 * 3600;
/// A certificate with less time left is a notice...
const CERTIFICATE_NOTICE_SECONDS: i64 = 30 * DAY_SECONDS;
/// ...and with less than this a problem.
const CERTIFICATE_PROBLEM_SECONDS: i64 = 7 * DAY_SECONDS;

/// What heartbeats have said, beyond liveness.
#[derive(Debug, Clone, Default)]
pub(super) struct Reports {
    /// Nodes that have sent a heartbeat since they last registered.
    nodes: BTreeMap<String, Arc<NodeHealth>>,
    heartbeats: BTreeMap<(Role, String), Heartbeats>,
    /// The name of this PD, once it has sent itself a heartbeat.
    own_name: Option<String>,
}

#[derive(Debug)]
struct NodeHealth {
    heard_ms: u64,
    /// `None` from release 0.1.0. Its lists of groups are sorted.
    report: Option<NodeReport>,
    progress: BTreeMap<ReplicaId, Progress>,
}

#[derive(Debug, Clone, Copy, Default)]
struct Heartbeats {
    count: u64,
    last_ms: u64,
    certificate_seconds_left: Option<i64>,
    clock_jump: Option<ClockJump>,
}

/// The node that leads each group with a quorum.
pub(super) type Leaders<'a> = BTreeMap<GroupId, (&'a str, &'a ReplicaStatus)>;

impl State {
    /// Counts a request if it is a heartbeat.
    pub(super) fn count_heartbeat(
        &mut self,
        request: &PdRequest,
        certificate: Option<i64>,
        clock_jump: Option<ClockJump>,
    ) {
        let (role, name) = match request {
            PdRequest::NodeHeartbeat { name, .. } => (Role::Node, name),
            PdRequest::SyncerHeartbeat { name, .. } => (Role::Syncer, name),
            PdRequest::PdHeartbeat { name } => (Role::Pd, name),
            _ => return,
        };
        let known = self.live.reports.heartbeats.entry((role, name.clone())).or_default();
        let (count, last_ms) = (known.count + 1, self.live.now_ms);
        *known = Heartbeats { count, last_ms, certificate_seconds_left: certificate, clock_jump };
    }

    /// Takes a node's report, after its replicas' statuses have been recorded.
    pub(super) fn take_report(&mut self, name: &str, mut report: Option<NodeReport>) {
        if let Some(report) = &mut report {
            report.leaderless.sort_unstable();
            report.stalled.sort_unstable();
        }
        let heard_ms = self.live.now_ms;
        // The report first: it decides which of the node's own groups have a leader.
        let health = NodeHealth { heard_ms, report, progress: BTreeMap::new() };
        let before = self.live.reports.nodes.insert(name.to_owned(), Arc::new(health));
        let progress = self.progress_after_heartbeat(name, before.as_deref());
        if let Some(health) = self.live.reports.nodes.get_mut(name).and_then(Arc::get_mut) {
            health.progress = progress;
        }
    }

    /// A node has registered: what its previous process reported no longer holds.
    pub(super) fn forget_report(&mut self, name: &str) {
        self.live.reports.nodes.remove(name);
        if let Some(node) = self.live.nodes.get_mut(name) {
            node.replicas = Arc::default();
        }
    }

    /// Drops what is known of members that were removed.
    pub(super) fn forget_removed(&mut self) {
        let (durable, reports) = (&self.durable, &mut self.live.reports);
        self.live.loads.retain(|name, _| durable.nodes.contains_key(name));
        reports.nodes.retain(|name, _| durable.nodes.contains_key(name));
        reports.heartbeats.retain(|(role, name), _| match role {
            Role::Node => durable.nodes.contains_key(name),
            Role::Syncer => durable.syncers.contains_key(name),
            _ => durable.meta.pds.contains(name) || reports.own_name.as_ref() == Some(name),
        });
    }

    /// Whether this PD has that name.
    pub(super) fn is_this_pd(&self, name: &str) -> bool {
        self.live.reports.own_name.as_deref() == Some(name)
    }

    /// The last report of a node, if the node is alive and sends reports.
    pub(super) fn report_of(&self, node: &str) -> Option<&NodeReport> {
        let health = self.live.reports.nodes.get(node)?;
        health.report.as_ref().filter(|_| self.live.shown.nodes.contains(node))
    }

    /// The last loads of the live nodes, with their names.
    fn live_loads(&self) -> impl Iterator<Item = (&String, &Arc<NodeLoad>)> {
        self.live.loads.iter().filter(|(name, _)| self.report_of(name).is_some())
    }

    /// The value of `Facts::empty_databases`.
    pub(super) fn empty_databases(&self) -> Vec<String> {
        let empty = BTreeSet::from_iter(self.live_loads().flat_map(|(_, load)| &load.empty));
        let all = self.map.databases().map(|(_, info)| info);
        let all = all.filter(|info| self.map.groups_of(info.id).all(|it| empty.contains(&it.id)));
        all.map(|info| info.spec.name.clone()).collect()
    }

    /// The value of `Facts::closed_gates`.
    pub(super) fn closed_gates(&self) -> BTreeMap<String, BTreeMap<String, Vec<String>>> {
        let mut closed = BTreeMap::<_, BTreeMap<_, Vec<_>>>::new();
        for (node, load) in self.live_loads() {
            for (gate, namespaces) in &load.closed_gates {
                for record in namespaces.iter().filter_map(|id| self.durable.namespaces.get(id)) {
                    let gates = closed.entry(record.info.spec.name.clone()).or_default();
                    gates.entry(gate.clone()).or_default().push(node.clone());
                }
            }
        }
        closed
    }

    /// The statuses of the replicas on live nodes, with their nodes.
    fn live_replicas(&self) -> impl Iterator<Item = (&str, &ReplicaStatus)> {
        let nodes =
            self.live.nodes.iter().filter(|(name, _)| self.live.shown.nodes.contains(*name));
        nodes.flat_map(|(name, node)| node.replicas.iter().map(move |it| (name.as_str(), it)))
    }

    /// The leader of each group that has one. A replica that has lost its quorum still claims to
    /// lead, and does not count.
    pub(super) fn leaders(&self) -> Leaders<'_> {
        let mut leaders = Leaders::new();
        for (node, replica) in self.live_replicas().filter(|(_, replica)| replica.leads) {
            let has_quorum = match self.report_of(node) {
                Some(report) => report.leaderless.binary_search(&replica.group).is_err(),
                None => self.is_majority_alive(replica.group),
            };
            let newest = leaders.get(&replica.group).is_none_or(|(_, it)| it.term < replica.term);
            if has_quorum && newest {
                leaders.insert(replica.group, (node, replica));
            }
        }
        leaders
    }

    /// Groups without a leader. The two sides of a transfer reach PD in separate heartbeats, so a
    /// group also has one while a majority of its replicas report contact with a leader.
    pub(super) fn leaderless(&self) -> BTreeSet<GroupId> {
        let leaders = self.leaders();
        let mut in_contact: BTreeMap<GroupId, usize> = BTreeMap::new();
        for (node, replica) in self.live_replicas() {
            let report = self.report_of(node);
            if report.is_some_and(|it| it.leaderless.binary_search(&replica.group).is_err()) {
                *in_contact.entry(replica.group).or_default() += 1;
            }
        }
        let unclaimed = self.durable.groups.values().filter(|it| !leaders.contains_key(&it.id));
        let unclaimed = unclaimed.filter(|it| !self.is_starting_child(it));
        let contacts = |id| in_contact.get(&id).copied().unwrap_or(0);
        unclaimed.filter(|it| contacts(it.id) * 2 <= it.replicas.len()).map(|it| it.id).collect()
    }

    fn is_majority_alive(&self, group: GroupId) -> bool {
        self.durable.groups.get(&group).is_some_and(|group| {
            let all = group.replicas.iter().chain(&group.former);
            let alive = all.filter(|replica| self.live.shown.nodes.contains(&replica.node));
            alive.count() * 2 > group.replicas.len()
        })
    }

    /// The live nodes that a node reports as unreachable.
    pub(super) fn unreachable_from(&self, node: &str) -> impl Iterator<Item = &String> {
        let reported = self.report_of(node).into_iter().flat_map(|report| &report.unreachable);
        reported.filter(|other| self.live.shown.nodes.contains(*other))
    }

    /// The detailed part of the status.
    pub(super) fn health(&self) -> ClusterHealth {
        let members = self.member_health();
        let mut notices =
            certificate_lines(&members, CERTIFICATE_PROBLEM_SECONDS..CERTIFICATE_NOTICE_SECONDS);
        for member in members.iter().filter(|member| !member.unreachable.is_empty()) {
            notices.push(format!(
                "node `{}` cannot reach `{}`: check the network between them; until it is \
                 repaired, PD prefers leaders that all nodes can reach",
                member.name,
                member.unreachable.join("`, `")
            ));
        }
        self.disk_notices(&mut notices);
        self.script_notices(&mut notices);
        self.latency_notices(&mut notices);
        self.forwarding_notices(&mut notices);
        self.schedule_notices(&mut notices);
        self.archive_notices(&mut notices);
        self.size_limit_notices(&mut notices);
        self.large_group_notices(&mut notices);
        self.split_notices(&mut notices);
        self.level_notices(&mut notices);
        self.return_notices(&mut notices);
        notices.extend(self.live.definitions.notices.iter().cloned());
        ClusterHealth {
            pd_term: self.durable.counters.life,
            store_lost: self.behind().is_some(),
            members,
            versions: Vec::new(),
            usage: self.usage(),
            homes: self.home_statuses(),
            leaderless: self.leaderless().into_iter().collect(),
            unready_replicas: self.unready_replicas(),
            schedule: self.schedule_status(),
            archives: self.archives(),
            lags: self.group_lags(),
            safe_times: self.safe_times(),
            notices,
        }
    }

    /// The load that each live node has reported, with the lag of its slowest replica.
    fn usage(&self) -> BTreeMap<String, flotilla_topology::api::NodeUsage> {
        let nodes = self.live.reports.nodes.iter().filter_map(|(name, node)| {
            let mut usage = self.report_of(name)?.usage.as_deref()?.clone();
            let lag_ms = node.progress.values().map(|progress| progress.lag_ms).max();
            usage.replica_lag_seconds = lag_ms.unwrap_or(0) as f64 / 1000.0;
            Some((name.clone(), usage))
        });
        nodes.collect()
    }

    fn member_health(&self) -> Vec<MemberHealth> {
        let (shown, reports) = (&self.live.shown, &self.live.reports);
        let member = |role, name: &String, alive| {
            let heard = reports.heartbeats.get(&(role, name.clone())).copied().unwrap_or_default();
            let unreachable = self.unreachable_from(name).filter(|_| role == Role::Node);
            MemberHealth {
                role,
                name: name.clone(),
                alive,
                leads: role == Role::Pd && reports.own_name.as_ref() == Some(name),
                heartbeats: heard.count,
                certificate_seconds_left: heard.certificate_seconds_left,
                unreachable: unreachable.cloned().collect(),
            }
        };
        let nodes = self.durable.nodes.keys();
        let syncers = self.durable.syncers.keys();
        (nodes.map(|name| member(Role::Node, name, shown.nodes.contains(name))))
            .chain(syncers.map(|name| member(Role::Syncer, name, shown.syncers.contains(name))))
            .chain(self.pds().map(|name| member(Role::Pd, name, self.is_pd_alive(name))))
            .collect()
    }

    /// Problems that keep clients from being served although their groups have leaders.
    pub(super) fn node_problems(&self, lines: &mut Problems) {
        let leaders = self.leaders();
        for name in &self.live.shown.nodes {
            let Some(report) = self.report_of(name) else { continue };
            if report.stopping {
                lines.push(format!("node `{name}` is shutting down: start it again afterwards"));
            }
            let stalled = report.stalled.iter().copied().filter(|id| leaders.contains_key(id));
            let stalled: Vec<GroupId> = stalled.collect();
            if !stalled.is_empty() {
                lines.push(format!(
                    "{} not committing writes at leader `{name}`: check the disks and logs of \
                     that node and of the other replicas",
                    count_groups(&stalled)
                ));
            }
            for other in self.unreachable_from(name) {
                let led = leaders.iter().filter(|(_, (leader, _))| leader == other);
                let led: Vec<GroupId> = led.map(|(id, _)| *id).collect();
                if !led.is_empty() {
                    lines.push(format!(
                        "node `{name}` cannot reach `{other}`, the leader of {}: commands for \
                         those keys fail at `{name}`. Check the network; PD moves the leaders if \
                         another replica is reachable from all nodes",
                        named_groups(&led)
                    ));
                }
            }
        }
    }

    /// Failed client requests, whatever their cause.
    pub(super) fn failure_problems(&self, lines: &mut Problems) {
        let nodes = self.live.shown.nodes.iter();
        let reports: Vec<_> =
            nodes.filter_map(|name| Some((name, self.report_of(name)?))).collect();
        let throttled = reports.iter().filter(|(_, report)| report.throttled);
        let throttled: Vec<&str> = throttled.map(|(name, _)| name.as_str()).collect();
        let remedy = match throttled.is_empty() {
            true => "if no other problem explains it, check the nodes' logs".to_owned(),
            false => format!(
                "writes arrive faster than the storage of `{}` can absorb them; lower the load or \
                 raise `storage.background_bytes_per_second`",
                throttled.join("`, `")
            ),
        };
        for (name, report) in reports.iter().filter(|(_, report)| report.failed_requests > 0) {
            lines.push(format!(
                "node `{name}` has just failed {} client requests with TRYAGAIN or UNKNOWN: \
                 {remedy}",
                report.failed_requests
            ));
        }
    }

    /// A line for each live member that is ignoring a jump of its clock.
    pub(super) fn clock_problems(&self, lines: &mut Problems) {
        for ((role, name), heard) in &self.live.reports.heartbeats {
            let is_recent =
                self.live.now_ms.saturating_sub(heard.last_ms) < super::live::SILENCE_MS;
            if let Some(jump) = heard.clock_jump.filter(|_| is_recent) {
                let line = format!("the clock of {} `{name}` {jump}", role.as_str());
                lines.push(line).needs_operator = true;
            }
        }
    }

    pub(super) fn certificate_problems(&self, lines: &mut Problems) {
        for line in certificate_lines(&self.member_health(), i64::MIN..CERTIFICATE_PROBLEM_SECONDS)
        {
            lines.push(line).needs_operator = true;
        }
    }
}

/// A line for each member whose certificate has that many seconds left.
fn certificate_lines(members: &[MemberHealth], left: std::ops::Range<i64>) -> Vec<String> {
    let line = |member: &MemberHealth| {
        let when = match member.certificate_seconds_left.filter(|it| left.contains(it))? {
            ..=0 => "has expired".to_owned(),
            seconds if seconds < 2 * DAY_SECONDS => format!("expires in {} h", seconds / 3600),
            seconds => format!("expires in {:.0} days", seconds as f64 / DAY_SECONDS as f64),
        };
        Some(format!(
            "the certificate of {} `{}` {when}: issue a new one with `flotilla cert issue` and \
             restart that process",
            member.role.as_str(),
            member.name
        ))
    };
    members.iter().filter_map(line).collect()
}
