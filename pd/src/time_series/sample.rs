//! Turns a cluster's status into one row of its history. No I/O.
//!
//! A value that is unknown is left out, never recorded as 0. `docs/operate/dashboard.md` lists the series.
//!
//! The lag is sampled from reports that are up to 1.5 s old. The time to catch up is the backlog,
//! or the rest of a full sync, divided by its decrease over the last 5 s. A series takes about 50
//! KB of memory, and a cluster has about 12, plus those of each peer.

use super::table::Row;
use flotilla_topology::api::{
    ClusterStatus, ForwardingReport, LagStages, Latency, LinkState, NodeUsage, PeerLink,
};
use flotilla_topology::ids::ClusterId;
use std::collections::{BTreeMap, VecDeque};

/// Samples over which the progress of a link that catches up is measured.
const PROGRESS_SAMPLES: usize = 6;

/// What a row needs from earlier statuses.
#[derive(Default)]
pub(super) struct Sampler {
    /// Each node's conflict counters.
    conflicts: BTreeMap<String, BTreeMap<String, u64>>,
    /// For each link that catches up: its state, and the work that was left at recent times.
    progress: BTreeMap<ClusterId, (LinkState, VecDeque<(u64, f64)>)>,
}

fn put(row: &mut Row, key: impl Into<String>, value: Option<f64>) {
    row.extend(value.map(|value| (key.into(), value as f32)));
}

impl Sampler {
    pub fn sample(&mut self, status: &ClusterStatus, now_ms: u64) -> Row {
        let mut row = Row::new();
        if let Some(health) = &status.health {
            cluster_values(&mut row, &health.usage);
            self.count_conflicts(&mut row, &health.usage);
        }
        self.conflicts.retain(|name, _| status.map.node(name).is_some());
        self.progress.retain(|id, _| status.map.peer(*id).is_some());
        for peer in &status.map.peers {
            let link = PeerLink::of(status, peer);
            let safe_ms = status.received_from(peer.id, None);
            let safe_age = safe_ms.map(|safe_ms| now_ms.saturating_sub(safe_ms) as f64 / 1000.0);
            let more = [
                ("safe_time_age_seconds", safe_age),
                ("catch_up_seconds", self.catch_up_seconds(&link, now_ms)),
                ("backlog_limit_seconds", backlog_limit_seconds(&link, status)),
            ];
            for (name, value) in link_values(&link).into_iter().chain(more) {
                put(&mut row, format!("{name}@{}", peer.name), value);
            }
        }
        row
    }

    fn count_conflicts(&mut self, row: &mut Row, nodes: &BTreeMap<String, NodeUsage>) {
        for (node, usage) in nodes {
            // What a node counted before its first report did not happen in this second.
            let Some(before) = self.conflicts.insert(node.clone(), usage.conflicts.clone()) else {
                continue;
            };
            for (kind, total) in &usage.conflicts {
                // A restarted node counts from 0 again.
                let new = total.checked_sub(before.get(kind).copied().unwrap_or(0));
                *row.entry(format!("conflicts@{kind}")).or_default() +=
                    new.unwrap_or(*total) as f32;
            }
        }
    }

    /// The time until a link has caught up at its recent pace; `None` unless it is gaining.
    fn catch_up_seconds(&mut self, link: &PeerLink<'_>, now_ms: u64) -> Option<f64> {
        let (state, left) = match link.state_by_lag() {
            Some(state @ LinkState::CatchingUp) => (state, link.backlog_entries() as f64),
            Some(state @ LinkState::Merging) => {
                let left =
                    link.groups.iter().map(|it| it.merge_done.map_or(0.0, |done| 1.0 - done));
                (state, left.sum())
            }
            _ => {
                self.progress.remove(&link.peer.id);
                return None;
            }
        };
        let (was, samples) = self.progress.entry(link.peer.id).or_insert((state, VecDeque::new()));
        if std::mem::replace(was, state) != state {
            samples.clear();
        }
        if samples.len() == PROGRESS_SAMPLES {
            samples.pop_front();
        }
        samples.push_back((now_ms, left));
        let (then_ms, left_then) = *samples.front()?;
        let seconds = now_ms.saturating_sub(then_ms) as f64 / 1000.0;
        (left < left_then).then(|| left * seconds / (left_then - left))
    }
}

fn cluster_values(row: &mut Row, nodes: &BTreeMap<String, NodeUsage>) {
    let nodes = || nodes.values();
    let commands = nodes().map(|node| node.commands_per_second).reduce(|a, b| a + b);
    put(row, "commands_per_second", commands);
    let reads: Vec<Latency> = nodes().filter_map(|node| node.reads).collect();
    let writes: Vec<Latency> = nodes().filter_map(|node| node.writes).collect();
    for (class, all) in [("read", reads), ("write", writes)] {
        let p50 = all.iter().map(|it| it.p50_seconds).reduce(f64::max);
        let p99 = all.iter().map(|it| it.p99_seconds).reduce(f64::max);
        put(row, format!("{class}_p50_seconds"), p50);
        put(row, format!("{class}_p99_seconds"), p99);
    }
    put(row, "replica_lag_seconds", nodes().map(|it| it.replica_lag_seconds).reduce(f64::max));
    let free = nodes().filter_map(|node| Some(node.disk?.free_bytes)).min();
    put(row, "disk_free_bytes", free.map(|bytes| bytes as f64));
}

/// Adds nothing unless some node's forwarding port is in use.
pub(super) fn forwarding_values(row: &mut Row, nodes: &BTreeMap<String, ForwardingReport>) {
    let sum = |rate: fn(&ForwardingReport) -> u64| {
        nodes.values().map(|node| rate(node) as f64).reduce(|a, b| a + b)
    };
    let slowest = |micros: fn(&ForwardingReport) -> Option<u64>| {
        nodes.values().filter_map(micros).max().map(|it| it as f64 / 1e6)
    };
    put(row, "forwarding_done_per_second", sum(|it| it.done_per_second));
    put(row, "forwarding_failed_per_second", sum(|it| it.failed_per_second));
    put(row, "forwarding_p50_seconds", slowest(|it| it.p50_micros));
    put(row, "forwarding_p99_seconds", slowest(|it| it.p99_micros));
}

fn link_values(link: &PeerLink<'_>) -> [(&'static str, Option<f64>); 8] {
    let traffic = || link.groups.iter().filter_map(|group| group.traffic);
    let stages = || traffic().filter_map(|traffic| traffic.stages);
    let batches: f64 = stages().map(|it| it.batches as f64).sum();
    let mean = |stage: fn(&LagStages) -> f64| {
        let total: f64 = stages().map(|it| stage(&it) * it.batches as f64).sum();
        (batches > 0.0).then(|| total / batches)
    };
    let reported = |sum: u64| (!link.groups.is_empty()).then_some(sum as f64);
    [
        ("lag_seconds", link.lag.seconds()),
        ("backlog_entries", reported(link.backlog_entries())),
        ("backlog_bytes", reported(link.backlog_bytes())),
        ("writes_per_second", traffic().map(|it| it.writes_per_second).reduce(|a, b| a + b)),
        ("bytes_per_second", traffic().map(|it| it.bytes_per_second).reduce(|a, b| a + b)),
        ("stage_local_seconds", mean(|it| it.local_seconds)),
        ("stage_network_seconds", mean(|it| it.network_seconds)),
        ("stage_remote_seconds", mean(|it| it.remote_seconds)),
    ]
}

/// The time until the backlog is too large or too old. The backlog of a live link varies with the
/// load, which is no trend.
fn backlog_limit_seconds(link: &PeerLink<'_>, status: &ClusterStatus) -> Option<f64> {
    let state = link.state_by_lag()?;
    if matches!(state, LinkState::Live | LinkState::Fenced | LinkState::Merging) {
        return None;
    }
    let is_ageing = !state.moves() && link.lag.at_least > 0.0;
    let by_age = (status.map.backlog.age_seconds as f64 - link.lag.at_least).max(0.0);
    let by_size = link.runway_seconds().into_iter();
    by_size.chain(is_ageing.then_some(by_age)).reduce(f64::min)
}
