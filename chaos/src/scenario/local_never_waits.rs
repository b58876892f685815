//! `local_never_waits`: no remote cluster, link or syncer can slow or stop local writes.
//!
//! Each round compares client latency in every cluster with the WAN intact and cut in both
//! directions. The median ratio counts, so that one hiccup of the machine decides nothing. Latency
//! misses immediate refusals and hung requests, so acknowledged writes are counted too, and the
//! longest gap between them is checked in every round.

use super::Report;
use super::trial::{Settings, Trial};
use super::world::{self, World};
use crate::checkers::Violation;
use crate::workload::Latency;
use std::collections::BTreeMap;
use std::time::Duration;

const INVARIANT: &str = "local_never_waits";

/// What to measure.
#[derive(Debug, Clone)]
pub struct Cuts {
    /// How often the WAN is cut.
    pub rounds: usize,
    /// The duration of each cut, and of the baseline before it.
    pub duration: Duration,
    /// The highest allowed ratio of latency during a cut to the baseline.
    pub ratio_max: f64,
    /// The part of the usual writes that must be acknowledged meanwhile.
    pub writes_min: f64,
    /// How long clients may be without an acknowledged write meanwhile.
    pub silence_max: Duration,
}

impl Default for Cuts {
    fn default() -> Self {
        Cuts {
            rounds: 3,
            duration: Duration::from_secs(60),
            ratio_max: 1.5,
            writes_min: 0.5,
            silence_max: Duration::from_secs(3),
        }
    }
}

/// What the rounds showed of a cluster.
#[derive(Default)]
struct Compared {
    /// The p99 latency during each cut, divided by that of its baseline.
    waits: Vec<f64>,
    /// Acknowledged writes, likewise.
    writes: Vec<f64>,
    silence: Duration,
}

/// Cuts the WAN between all clusters again and again under load, and checks everything in the end.
/// Only for worlds whose clusters do not span datacenters: others must wait for the WAN.
pub async fn local_never_waits(
    world: &dyn World,
    seed: u64,
    cuts: &Cuts,
    settings: &Settings,
) -> Report {
    let mut trial = Trial::begin(world, "local-never-waits", seed, settings).await;
    let datacenters = world::datacenters(&world.members());
    let mut found: BTreeMap<String, Compared> = BTreeMap::new();
    for round in 1..=cuts.rounds {
        let whole = measure(&trial, cuts.duration).await;
        for from in &datacenters {
            for to in datacenters.iter().filter(|to| *to != from) {
                trial.done(world.cut(from, to));
            }
        }
        let cut = measure(&trial, cuts.duration).await;
        trial.done(world.heal());
        for (cluster, whole) in whole {
            let Some(cut) = cut.get(&cluster) else { continue };
            let compared = found.entry(cluster.clone()).or_default();
            let line = compared.add(&whole, cut);
            trial.tell(format!("round {round}, {cluster}: {line}"));
        }
        // The backlog must be gone before the next round measures its baseline.
        trial.settle().await;
    }
    for (cluster, compared) in found {
        for what in compared.judge(cuts) {
            let what = format!("{cluster} {what}");
            trial.violation(Violation { invariant: INVARIANT, what });
        }
    }
    trial.finish().await
}

async fn measure(trial: &Trial<'_>, duration: Duration) -> BTreeMap<String, Latency> {
    trial.take_latency();
    tokio::time::sleep(duration).await;
    trial.take_latency()
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or_default()
}

impl Compared {
    /// Adds one round, and returns its line for the event log.
    fn add(&mut self, whole: &Latency, cut: &Latency) -> String {
        let ratio = cut.p99.as_secs_f64() / whole.p99.as_secs_f64().max(1e-6);
        self.waits.push(ratio);
        self.writes.push(cut.writes as f64 / whole.writes.max(1) as f64);
        self.silence = self.silence.max(cut.silence);
        format!(
            "connected: p99 {:.2?} over {} operations ({} writes); cut: p99 {:.2?} over {} \
             operations ({} writes); ratio {ratio:.2}; longest write gap while cut {:.2?}",
            whole.p99,
            whole.operations,
            whole.writes,
            cut.p99,
            cut.operations,
            cut.writes,
            cut.silence
        )
    }

    fn judge(self, cuts: &Cuts) -> Vec<String> {
        let (waits, writes) = (median(self.waits), median(self.writes));
        let mut broken = Vec::new();
        if waits > cuts.ratio_max {
            broken.push(format!(
                "has {waits:.2} times its usual p99 latency while the WAN is cut, more than {}",
                cuts.ratio_max
            ));
        }
        if writes < cuts.writes_min {
            broken.push(format!(
                "acknowledges {writes:.2} of the usual writes while the WAN is cut, less than {}",
                cuts.writes_min
            ));
        }
        if self.silence > cuts.silence_max {
            broken.push(format!(
                "acknowledged no write for {:.1?} while the WAN was cut, more than {:.1?}",
                self.silence, cuts.silence_max
            ));
        }
        broken
    }
}
