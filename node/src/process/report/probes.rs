//! Finds the nodes that are unreachable or nearly full, by probing each about once a second.
//!
//! Raft's own traffic would not do: followers send each other nothing, but PD needs to know whether
//! they could, to choose a leader that all nodes reach. A probe asks for the node's penalty (see
//! `serving`). It uses the control connection, so it does not queue behind forwarded commands.

use super::serving::{penalty_of, shows_full_disk};
use crate::process::groups::GroupKeeper;
use flotilla_base::ticks::next_tick;
use futures::future::join_all;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(1);
/// Added to the configured round trip between voters to give a probe's timeout.
const TIMEOUT_EXTRA: Duration = Duration::from_millis(1_300);
/// A node is unreachable after this many failed probes in a row.
const FAILURES_MIN: u32 = 3;

/// Probes all other nodes for as long as it is polled.
pub(super) async fn run(keeper: Arc<GroupKeeper>, rtt: Duration) {
    let (places, timeout) = (&keeper.places, rtt + TIMEOUT_EXTRA);
    let mut failures: BTreeMap<String, u32> = BTreeMap::new();
    loop {
        next_tick(INTERVAL).await;
        let Some(map) = places.map() else { continue };
        let others: Vec<&String> =
            map.nodes.iter().map(|node| &node.name).filter(|name| **name != places.node).collect();
        let penalties = join_all(others.iter().map(|name| penalty_of(places, name, timeout))).await;
        let answers = others.into_iter().zip(penalties);
        // Only this round counts, so that no write is refused because of an old answer.
        let full = answers.clone().filter(|(_, penalty)| penalty.is_some_and(shows_full_disk));
        places.set_full_nodes(full.map(|(name, _)| name.clone()).collect());
        let failed = answers.filter(|(_, penalty)| penalty.is_none());
        let count = |name: &String| failures.get(name).map_or(1, |count| count.saturating_add(1));
        failures = failed.map(|(name, _)| (name.clone(), count(name))).collect();
        let unreachable = failures.iter().filter(|(_, count)| **count >= FAILURES_MIN);
        metrics::gauge!("flotilla_nodes_unreachable").set(unreachable.clone().count() as f64);
        keeper.monitor.0.lock().unreachable = unreachable.map(|(name, _)| name.clone()).collect();
    }
}
