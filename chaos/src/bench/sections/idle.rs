//! The CPU time of clusters that have no clients.
//!
//! They are those of the default demo: two clusters with 16 synced databases. The section waits
//! 30 s and then measures 30 s, which includes one tick of every group; `--sample-seconds` scales
//! both. An idle node spends its time on those ticks, on pings, and on the syncer's poll.

use super::super::{Fleet, usage};
use super::{Bound, Figure};
use anyhow::Result;
use std::time::{Duration, Instant};

/// Groups park after three idle seconds by default.
const PARKING: Duration = Duration::from_secs(5);
const NODE_PERCENT_MAX: f64 = 1.5;

/// Measures every process of `fleet` for `duration`, after waiting as long for the first
/// anti-entropy checks and the other work of a start.
pub async fn idle(fleet: &Fleet, duration: Duration) -> Result<Vec<Figure>> {
    let nodes = fleet.nodes.iter().map(|node| (node.name.clone(), node.pid));
    let processes: Vec<_> = nodes.chain(fleet.others.iter().cloned()).collect();
    tokio::time::sleep(duration.max(PARKING)).await;
    let (before, start) = (usage::seconds_of_all(&processes)?, Instant::now());
    tokio::time::sleep(duration).await;
    let (after, took) = (usage::seconds_of_all(&processes)?, start.elapsed().as_secs_f64());
    let percent: Vec<f64> = after.iter().zip(before).map(|(a, b)| (a - b) * 100.0 / took).collect();
    let (nodes, others) = percent.split_at(fleet.nodes.len());
    let mean = nodes.iter().sum::<f64>() / nodes.len() as f64;
    let busiest = nodes.iter().copied().fold(0.0, f64::max);
    let mut figures = vec![
        Figure::new("node", "% of a core per node", &[mean])
            .with_target(Bound::AtMost(NODE_PERCENT_MAX)),
        Figure::new("busiest_node", "% of a core, busiest node", &[busiest]),
    ];
    figures.extend(fleet.others.iter().zip(others).map(|((name, _), percent)| {
        Figure::new(name.replace('-', "_"), format!("% of a core, {name}"), &[*percent])
    }));
    Ok(figures)
}
