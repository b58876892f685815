//! Finds out what the node is busy with, and why its commands are slow.
//!
//! Once a second, the slowest request is explained: its time is divided among the recent waits of
//! this node and of its groups' leaders. That is an estimate. It covers only some groups of a long
//! pipeline, and compares the clocks of two nodes.

mod latency;
mod probe;
mod service;

pub(super) use service::ActivityService;

use crate::router::{RoutingTable, Target, group_of};
use crate::server::observer::{Observer, Totals};
use crate::server::slowest::Unexplained;
use bytes::Bytes;
use flotilla_base::ticks::next_tick;
use flotilla_base::waits::divide;
use flotilla_net::transport::{Class, kinds};
use flotilla_raft::log::LogStore;
use flotilla_topology::api::{
    ActivityRequest, Cause, ClusterMap, NodeActivity, NodeUsage, SlowRequest, Vitals, WaitSpan,
    Waited, WaitsRequest,
};
use flotilla_topology::ids::{GroupId, Role};
use flotilla_topology::slot::Slot;
use futures::future::join_all;
use parking_lot::Mutex;
use probe::Probe;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_secs(1);
/// Slow requests are listed for this long. There is at most one each second.
const SLOWEST_AGE_MAX: Duration = Duration::from_secs(15 * 60);
/// How long a leader may take to report its waits.
const WAITS_DEADLINE: Duration = Duration::from_millis(900);
/// The groups whose leaders are asked about one request.
const GROUPS_MAX: usize = 8;
/// A request that runs for this long is logged with its client.
const LOGGED_MICROS_MIN: u64 = 5_000_000;

/// What a node has found out.
pub(super) struct Activity {
    routes: Arc<RoutingTable>,
    logs: Arc<LogStore>,
    server: Observer,
    probe: Probe,
    vitals: Mutex<Option<Vitals>>,
    /// The oldest first.
    slowest: Mutex<VecDeque<(Instant, SlowRequest)>>,
}

impl Activity {
    pub(super) fn new(routes: &Arc<RoutingTable>, logs: &Arc<LogStore>, server: Observer) -> Self {
        routes.samples.get_or_init(|| server.samples());
        let (vitals, slowest) = Default::default();
        let (routes, logs) = (routes.clone(), logs.clone());
        Activity { routes, logs, server, probe: Probe::default(), vitals, slowest }
    }

    /// The latest figures; `None` during the first second.
    pub(super) fn vitals(&self) -> Option<Vitals> {
        self.vitals.lock().clone()
    }

    /// Measures the waits for a command thread, for as long as it is polled on one.
    pub(super) async fn probe(self: Arc<Self>) {
        self.probe.run().await
    }

    /// Keeps the figures current for as long as it is polled. `node` returns the node's latest
    /// latencies, and whether its writes are throttled.
    pub(super) async fn run(self: Arc<Self>, node: impl Fn() -> (Option<NodeUsage>, bool)) {
        let (mut before, mut recent) =
            ((Instant::now(), self.server.totals()), latency::Recent::default());
        let mut logged_until_ms = 0;
        loop {
            next_tick(INTERVAL).await;
            let (now, totals) = (Instant::now(), self.server.totals());
            let slowest = match self.server.advance(now) {
                Some(slowest) => Some(self.explain(slowest).await),
                None => None,
            };
            let (usage, throttled) = node();
            recent.add(usage.as_ref(), slowest.as_ref());
            let mut vitals = rates(std::mem::replace(&mut before, (now, totals)), (now, totals));
            vitals.cpu_wait_micros = self.probe.take_longest();
            vitals.log_sync_micros = self.logs.take_slowest_sync();
            vitals.throttled = throttled;
            vitals.slow = recent.slowness(self.routes.map().as_deref());
            *self.vitals.lock() = Some(vitals);
            self.log_long_request(&mut logged_until_ms);
            let mut kept = self.slowest.lock();
            kept.extend(slowest.map(|request| (now, request)));
            while kept.pop_front_if(|(at, _)| now - *at > SLOWEST_AGE_MAX).is_some() {}
        }
    }

    /// Logs the oldest request once. The requests that have begun while it ran wait behind it.
    fn log_long_request(&self, logged_until_ms: &mut u64) {
        let is_long = |it: &SlowRequest| it.micros >= LOGGED_MICROS_MIN;
        let Some(oldest) = self.server.running().into_iter().next().filter(is_long) else { return };
        if oldest.at_ms > std::mem::replace(logged_until_ms, flotilla_base::clock::wall_ms()) {
            let SlowRequest { command, namespace, user, client, .. } = oldest;
            tracing::warn!(command, namespace, user, client, "a request is taking long");
        }
    }

    /// The answer to an operator.
    fn report(&self, request: ActivityRequest) -> NodeActivity {
        let mut activity = self.server.activity(request.window_seconds as usize);
        activity.vitals = self.vitals().unwrap_or_default();
        activity.slowest = self.slowest.lock().iter().map(|(_, it)| it.clone()).collect();
        activity.slowest.sort_by_key(|request| std::cmp::Reverse(request.micros));
        activity.slowest.truncate(ActivityRequest::ROWS_MAX);
        for request in activity.slowest.iter_mut().chain(&mut activity.running) {
            request.node.clone_from(&self.routes.node);
        }
        activity
    }

    /// What the requests of a group that this node leads could have waited for.
    fn spans_of(&self, group: GroupId) -> Vec<WaitSpan> {
        let of_group = self.routes.group(group).map(|group| group.waits.spans());
        [of_group.unwrap_or_default(), self.logs.slow_syncs().spans(), self.probe.spans()].concat()
    }

    /// The leader of a group and its spans, as far as it answers.
    async fn ask_leader(
        &self,
        map: &ClusterMap,
        request: WaitsRequest,
    ) -> Option<(String, Vec<WaitSpan>)> {
        let group = request.group;
        let node = match self.routes.leader(map, group, None) {
            Target::Local(_) => return Some((self.routes.node.clone(), self.spans_of(group))),
            Target::Node(node) => node,
            Target::Unknown => return None,
        };
        let request = serde_json::json!(request).to_string().into();
        let client = self.routes.client(Role::Node, &node)?;
        let answer = client.call(Class::Bulk, kinds::WAITS, request, WAITS_DEADLINE).await.ok()?;
        Some((node, serde_json::from_slice(&answer).ok()?))
    }

    async fn explain(&self, slow: Unexplained) -> SlowRequest {
        let Unexplained { mut request, keys, writes } = slow;
        let (from, own) = (request.at_ms * 1000, &self.routes.node);
        let (to, alerts) = (from + request.micros, latency::is_suspect(request.micros));
        if alerts {
            self.probe.alert();
        }
        let mut spans = Vec::from_iter(self.probe.spans().into_iter().map(|it| (own.clone(), it)));
        if let Some(map) = self.routes.map().filter(|_| !keys.is_empty())
            && let Some(namespace) = map.namespace_named(&request.namespace).map(|it| it.id)
        {
            let slot = |key: &Option<Bytes>| {
                key.as_ref().map_or(Slot(0), |key| map.routing(namespace).slot(key))
            };
            let mut groups =
                BTreeSet::from_iter(keys.iter().flat_map(|it| group_of(&map, namespace, slot(it))));
            if writes && map.home_of(namespace).is_some_and(|it| it.home.cluster != map.cluster) {
                spans.push((own.clone(), WaitSpan { cause: Cause::Region, from, to }));
                groups.clear();
            }
            let asked = groups
                .into_iter()
                .map(|group| self.ask_leader(&map, WaitsRequest { group, alerts }));
            for (leader, theirs) in join_all(asked.take(GROUPS_MAX)).await.into_iter().flatten() {
                let theirs = theirs.into_iter().filter(|it| writes || it.cause == Cause::Cpu);
                spans.extend(theirs.map(|span| (leader.clone(), span)));
            }
        }
        spans.retain(|(_, span)| span.to > from && span.from < to);
        spans.push((own.clone(), WaitSpan { cause: Cause::Other, from, to }));
        let (nodes, spans): (Vec<_>, Vec<_>) = spans.into_iter().unzip();
        let parts = nodes.into_iter().zip(&spans).zip(divide(from, to, &spans));
        request.waits = largest_first(parts.map(|((node, it), micros)| Waited {
            cause: it.cause,
            node,
            micros,
        }));
        request
    }
}

/// Adds up the waits that have the same cause and node.
fn largest_first(waits: impl Iterator<Item = Waited>) -> Vec<Waited> {
    let mut sums = BTreeMap::new();
    for Waited { cause, node, micros } in waits.filter(|it| it.micros > 0) {
        *sums.entry((cause, node)).or_default() += micros;
    }
    let waited = |((cause, node), micros)| Waited { cause, node, micros };
    let mut all = Vec::from_iter(sums.into_iter().map(waited));
    all.sort_by_key(|waited| std::cmp::Reverse(waited.micros));
    all
}

fn rates((then, before): (Instant, Totals), (now, totals): (Instant, Totals)) -> Vitals {
    let per_second = |grown: f64| (grown / (now - then).as_secs_f64().max(0.5)).round() as u64;
    let mut vitals = Vitals::default();
    vitals.cpu_percent = per_second((totals.cpu_seconds - before.cpu_seconds) * 100.0);
    vitals.errors_per_second = per_second(totals.errors.saturating_sub(before.errors) as f64);
    (vitals.memory_bytes, vitals.connections) = (totals.memory_bytes, totals.connections);
    vitals
}
