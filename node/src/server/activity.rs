//! The rate and latency of commands between two samples, for the node's heartbeats.
//!
//! Both come from the counters behind INFO, so a command pays nothing for them. A sample reads only
//! the histograms of commands that were called since the last one.

use super::histogram::{Counts, Histogram};
use super::listener::Shared;
use flotilla_protocol::command::{Flags, Place};
use flotilla_topology::api::{Latency, NodeUsage};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

/// Samples a server's command statistics.
pub(crate) struct Activity {
    shared: Arc<Shared>,
    sampled: Instant,
    /// The calls and latencies at the last sample, of each command that was ever called.
    seen: BTreeMap<&'static str, (u64, Counts)>,
}

impl Activity {
    pub(super) fn new(shared: Arc<Shared>) -> Activity {
        Activity { shared, sampled: Instant::now(), seen: BTreeMap::new() }
    }

    /// The rate and latencies since the last sample. The other fields have their defaults.
    pub(crate) fn sample(&mut self, now: Instant) -> NodeUsage {
        let (reads, writes, mut commands) = (Histogram::new(), Histogram::new(), 0);
        for (spec, calls, latencies) in self.shared.stats.called() {
            let (before, counts) = self.seen.entry(spec.name).or_default();
            if calls == *before {
                continue;
            }
            // CONFIG RESETSTAT sets the counters back.
            commands += calls.checked_sub(*before).unwrap_or(calls);
            *before = calls;
            if !matches!(spec.place, Place::Connection | Place::Transaction) {
                let class = if spec.flags.has(Flags::WRITE) { &writes } else { &reads };
                class.add_growth(latencies, counts);
            }
        }
        let seconds = now.duration_since(std::mem::replace(&mut self.sampled, now)).as_secs_f64();
        NodeUsage {
            commands_per_second: (commands as f64 / seconds.max(0.5)).round(),
            reads: latency(&reads),
            writes: latency(&writes),
            ..NodeUsage::default()
        }
    }
}

fn latency(histogram: &Histogram) -> Option<Latency> {
    let distribution = histogram.snapshot()?;
    let seconds = |percent| distribution.percentile(percent) as f64 / 1e6;
    Some(Latency { p50_seconds: seconds(50.0), p99_seconds: seconds(99.0) })
}
