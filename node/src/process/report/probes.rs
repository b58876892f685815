//! Finds the nodes that are unreachable or nearly full, by probing each about once a second.
//!
//! Raft's own traffic would not do: followers send each other nothing, but PD needs to know whether
//! they could, to choose a leader that all nodes reach. A probe asks for the node's penalty (see
//! `serving`), its disk and its closed gates. It uses the control connection, so it does not queue
//! behind forwarded commands.

use super::serving::{disk_of, probe};
use crate::process::groups::GroupKeeper;
use crate::router::RoutingTable;
use flotilla_base::ticks::next_tick;
use futures::future::join_all;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(1);
/// The interval for a node whose disk is close to its reserve. Whatever is written in this time
/// goes into the reserve.
const INTERVAL_SCARCE: Duration = Duration::from_millis(100);
/// Added to the configured round trip between voters to give a probe's timeout.
const TIMEOUT_EXTRA: Duration = Duration::from_millis(1_300);
/// A node is unreachable after this many failed probes in a row.
const FAILURES_MIN: u32 = 3;

/// Probes all other nodes for as long as it is polled.
pub(super) async fn run(keeper: Arc<GroupKeeper>, rtt: Duration) {
    let timeout = rtt + TIMEOUT_EXTRA;
    tokio::join!(probe_all(&keeper, timeout), probe_scarce(&keeper.routes, timeout));
}

/// Probes a node and records its disk at once, since other probes may take long. Returns whether
/// the node answered.
async fn probe_disk(routes: &RoutingTable, node: &str, timeout: Duration) -> bool {
    let mut answer = probe(routes, node, timeout).await;
    let gates = answer.as_mut().map(|it| std::mem::take(&mut it.gates));
    routes.leader_gates.set(node, gates.unwrap_or_default());
    let disk = answer.map(disk_of);
    let answered = disk.is_some();
    // Nearly every answer repeats the last one.
    if !answered || routes.disks().others.get(node) != disk.as_ref() {
        routes.update_disks(|disks| {
            let known = disks.others.entry(node.to_owned()).or_default();
            match disk {
                Some(disk) => *known = disk,
                None => known.is_silent = true,
            }
        });
    }
    answered
}

async fn probe_all(keeper: &GroupKeeper, timeout: Duration) {
    let routes = &keeper.routes;
    let mut failures: BTreeMap<String, u32> = BTreeMap::new();
    loop {
        next_tick(INTERVAL).await;
        let Some(map) = routes.map() else { continue };
        let others: Vec<&String> =
            map.nodes.iter().map(|node| &node.name).filter(|name| **name != routes.node).collect();
        let answered = join_all(others.iter().map(|name| probe_disk(routes, name, timeout))).await;
        routes.update_disks(|disks| disks.others.retain(|name, _| others.contains(&name)));
        routes.leader_gates.retain(&map);
        let failed = others.into_iter().zip(answered).filter(|(_, answered)| !answered);
        let count = |name: &String| failures.get(name).map_or(1, |count| count.saturating_add(1));
        failures = failed.map(|(name, _)| (name.clone(), count(name))).collect();
        let unreachable = failures.iter().filter(|(_, count)| **count >= FAILURES_MIN);
        metrics::gauge!("flotilla_nodes_unreachable").set(unreachable.clone().count() as f64);
        keeper.monitor.0.lock().unreachable = unreachable.map(|(name, _)| name.clone()).collect();
    }
}

async fn probe_scarce(routes: &RoutingTable, timeout: Duration) {
    loop {
        let scarce: Vec<String> = {
            let disks = routes.disks();
            let scarce = disks.others.iter().filter(|(_, it)| it.is_scarce && !it.is_silent);
            scarce.map(|(name, _)| name.clone()).collect()
        };
        join_all(scarce.iter().map(|name| probe_disk(routes, name, timeout))).await;
        next_tick(if scarce.is_empty() { INTERVAL } else { INTERVAL_SCARCE }).await;
    }
}
