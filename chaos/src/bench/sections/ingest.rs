//! A bulk load into one node, beside Kvrocks: fill, random overwrites and random reads.
//!
//! The phases follow each other without a pause, so each meets the compactions that the previous
//! one has left.
//!
//! There is one round at P16, and the fill is in random order. The targets are the rates of Kvrocks
//! with its defaults, and a wait of at most 1 s for any pipeline.
//!
//! CPU limits the load. Each `SET` reads the old row, which probes a filter in every level 0 file.
//! That is a quarter of the node's time, partly on a prefetch thread, and an overwrite also loads
//! the row's block. Kvrocks writes without reading. Slots also scatter ascending keys, which
//! Kvrocks would not have to compact.

use super::super::case::Command;
use super::super::load::Bulk;
use super::super::usage;
use super::store::{Compared, PIPELINE, Phase, Store};
use super::{Bound, Figure, Method, per_second};
use anyhow::Result;

const PHASES: [&str; 3] = ["fill", "overwrite", "read"];
/// The target of each phase: the rate of Kvrocks with its defaults. A cold read loads one block in
/// both stores.
const RATE_TARGET: Bound = Bound::RatioAtLeast(1.0);
const WAIT_MS_MAX: f64 = 1000.0;
const MIB: f64 = (1 << 20) as f64;

/// One server's results.
struct Run {
    /// In the order of [`PHASES`].
    phases: Vec<Phase>,
    peak_resident: u64,
    /// Bytes written to the disk; unknown if the directory is not on a block device.
    written: Option<u64>,
    /// The size of its files at the end.
    stored: u64,
}

/// Writes `keys` keys into the empty `node`, then overwrites and reads `operations` random ones.
/// There is one round.
pub async fn ingest(
    method: &Method,
    node: Store,
    keys: u32,
    operations: u32,
) -> Result<Vec<Figure>> {
    let memory = node.memory().await?;
    let work = async |store: &Store, name: &str| run(method, store, name, keys, operations).await;
    Ok(figures(&Compared::measure(method, node, "", work).await?, memory))
}

async fn run(method: &Method, store: &Store, name: &str, keys: u32, count: u32) -> Result<Run> {
    let loads = [
        (Command::Set, Bulk::Each(0..keys)),
        (Command::Set, Bulk::Random { keys, count, seed: 1 }),
        (Command::Get, Bulk::Random { keys, count, seed: 2 }),
    ];
    let (before, mut phases) = (usage::written_after_sync(store.dir()).await, Vec::new());
    for (phase_name, (command, bulk)) in PHASES.into_iter().zip(loads) {
        let phase = store.run(command, PIPELINE, bulk).await?;
        (method.progress)(&format!(
            "{phase_name} {name}: {:.0}/s, {:.0} CPU us each, longest wait {:.0} ms",
            per_second(&phase.measured),
            phase.cpu_us(),
            longest_wait_ms(&phase)
        ));
        phases.push(phase);
    }
    let (peak_resident, stored) = (usage::peak_resident(store.pid()?)?, store.disk_bytes());
    let after = usage::written_after_sync(store.dir()).await;
    let written = before.ok().zip(after.ok()).map(|(before, after)| after.saturating_sub(before));
    Ok(Run { phases, peak_resident, written, stored })
}

fn longest_wait_ms(phase: &Phase) -> f64 {
    phase.measured.latency.max() as f64 / 1e3
}

fn figures(runs: &Compared<Run>, memory: u64) -> Vec<Figure> {
    let mut figures = Vec::new();
    for (place, id) in PHASES.into_iter().enumerate() {
        let rate = |run: &Run| vec![per_second(&run.phases[place].measured)];
        let cpu = |run: &Run| vec![run.phases[place].cpu_us()];
        let name = format!("{id}, per second");
        figures.extend([
            runs.figure(id, &name, rate).with_target(RATE_TARGET),
            runs.synced(id, &name, rate),
            runs.figure(&format!("cpu_{id}"), &format!("{id}, CPU us each"), cpu),
        ]);
    }
    let wait = |run: &Run| vec![run.phases.iter().map(longest_wait_ms).fold(0.0, f64::max)];
    let user_bytes = |run: &Run, place: usize| run.phases[place].measured.user_bytes as f64;
    let written = |run: &Run| {
        let sent = user_bytes(run, 0) + user_bytes(run, 1);
        run.written.map(|bytes| bytes as f64 / sent).into_iter().collect()
    };
    let stored = |run: &Run| vec![run.stored as f64 / user_bytes(run, 0)];
    let (resident, memory) = ([runs.flotilla.peak_resident as f64 / MIB], [memory as f64 / MIB]);
    figures.extend([
        runs.figure("longest_wait", "longest wait of a client, ms", wait)
            .with_target(Bound::AtMost(WAIT_MS_MAX)),
        Figure::beside("resident", "peak resident MiB", &resident, ("`memory`", &memory)),
        runs.figure("disk_written", "disk bytes written per user byte", written),
        runs.figure("disk_stored", "disk bytes stored per user byte", stored),
    ]);
    figures
}
