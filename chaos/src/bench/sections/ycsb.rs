//! YCSB's mixes A and B on data four times a node's `memory`, beside Kvrocks with as much cache.
//!
//! As in YCSB, keys follow a scrambled Zipf distribution and clients do not pipeline. Unlike there,
//! a record is one string, which an update replaces.
//!
//! A has 50 % writes and B has 5 %, and both follow a round of reads. Kvrocks gets 60 % of the
//! node's `memory` as block cache, which is what the node's two caches have.

use super::super::case::Command;
use super::super::keys::{Keys, Zipf};
use super::super::load::Bulk;
use super::store::{Compared, Phase, Store, VALUE_BYTES};
use super::{Figure, Method, per_second};
use anyhow::{Context, Result};
use std::sync::Arc;

/// Each mix, and its share of writes. B runs first, so that it does not pay for A's compactions.
const MIXES: [(&str, f64); 2] = [("B", 0.05), ("A", 0.5)];
const DATA_TO_MEMORY: u64 = 4;
/// The percentage of `memory` that a node's block cache and row cache have by default.
const CACHE_PERCENT: u64 = 60;

/// The rounds of each of [`MIXES`].
type Run = Vec<Vec<Phase>>;

/// Fills the empty `node`, and measures both mixes after a round that warms the caches.
pub async fn ycsb(method: &Method, node: Store) -> Result<Vec<Figure>> {
    let memory = node.memory().await?;
    let keys = u32::try_from(memory.saturating_mul(DATA_TO_MEMORY) / VALUE_BYTES as u64)
        .context("`memory` is too large for this section")?;
    let zipf = Keys::Zipf(Arc::new(Zipf::new(keys)));
    let cache = format!("rocksdb.block_cache_size {}\n", (memory >> 20) * CACHE_PERCENT / 100);
    let work = async |store: &Store, name: &str| run(method, store, name, keys, &zipf).await;
    let runs = Compared::measure(method, node, &cache, work).await?;
    let data = [f64::from(keys) * VALUE_BYTES as f64 / f64::from(1 << 20)];
    let memory = ("`memory`", &[memory as f64 / f64::from(1 << 20)][..]);
    let mut figures = vec![Figure::beside("data", "MiB of values", &data, memory)];
    for (place, (mix, _)) in MIXES.into_iter().enumerate().rev() {
        let of = |value: fn(&Phase) -> f64| {
            move |run: &Run| run[place].iter().map(value).collect::<Vec<f64>>()
        };
        let rate = of(|phase| per_second(&phase.measured));
        let p99 = of(|phase| phase.measured.latency.value_at_quantile(0.99) as f64 / 1e3);
        let (id, name) = (mix.to_lowercase(), format!("{mix}, per second"));
        figures.extend([
            runs.figure(&id, &name, rate),
            runs.synced(&id, &name, rate),
            runs.figure(&format!("{id}_p99"), &format!("{mix}, p99 ms"), p99),
            runs.figure(&format!("cpu_{id}"), &format!("{mix}, CPU us each"), of(Phase::cpu_us)),
        ]);
    }
    Ok(figures)
}

async fn run(method: &Method, store: &Store, name: &str, keys: u32, zipf: &Keys) -> Result<Run> {
    (method.progress)(&format!("{name}: writing {keys} keys of {VALUE_BYTES} bytes"));
    store.run_and_settle(Command::Set, Bulk::Each(0..keys)).await?;
    let (duration, mut seed) = (method.config.duration, 0);
    let mut next = |writes| {
        seed += 1;
        Bulk::Mix { keys: zipf.clone(), writes, duration, seed }
    };
    store.run(Command::Get, super::store::PIPELINE, next(0.0)).await?;
    let mut run = Run::new();
    for (mix, writes) in MIXES {
        let mut rounds = Vec::new();
        for round in 1..=method.config.rounds {
            let phase = store.run(Command::Get, 1, next(writes)).await?;
            let rate = per_second(&phase.measured);
            (method.progress)(&format!("round {round} mix {mix} {name}: {rate:.0}/s"));
            rounds.push(phase);
        }
        run.push(rounds);
    }
    Ok(run)
}
