//! How the costs of one node grow with its data: each figure at a large size, beside the same
//! figure of the same node when it was small.
//!
//! A phase starts on a settled node, and its CPU time counts until the node has settled again.
//!
//! Each size gets random overwrites and as many reads at P16. Each round then kills the node and
//! stops it cleanly, both straight after 20,000 overwrites. The figures are the CPU per overwrite
//! and per read, the time from a start until reads and writes succeed, and disk per GB. Each may at
//! most double.

use super::super::case::Command;
use super::super::load::Bulk;
use super::store::{PIPELINE, Store, VALUE_BYTES};
use super::{Bound, Figure, Method, ms};
use anyhow::{Result, ensure};
use std::ops::Range;

const GROWTH_MAX: f64 = 2.0;
/// Overwrites just before each kill and each stop, so that the node has unflushed writes.
const WRITES_BEFORE_RESTART: u32 = 20_000;

/// The results at one size. Only the restarts have a value for each round.
#[derive(Default)]
struct Costs {
    fill: Vec<f64>,
    overwrite: Vec<f64>,
    read: Vec<f64>,
    after_kill: Vec<f64>,
    after_stop: Vec<f64>,
    disk: Vec<f64>,
}

/// Grows the empty `node` to each number of `keys`, and there overwrites and reads `operations`
/// random ones.
pub async fn growth(
    method: &Method,
    node: Store,
    [small, large]: [u32; 2],
    operations: u32,
) -> Result<Vec<Figure>> {
    ensure!(0 < small && small < large, "{small} keys cannot grow to {large}");
    let both = async |node: &Store| {
        let first = grow(method, node, 0..small, operations).await?;
        Ok((first, grow(method, node, small..large, operations).await?))
    };
    let (before, after) = node.consume(both).await?;
    let control = format!("with {small} keys");
    let row = |id: &str, name: &str, field: fn(&Costs) -> &[f64]| {
        Figure::beside(id, name, field(&after), (&control, field(&before)))
    };
    let bounded = [
        row("cpu_overwrite", "CPU us per overwrite", |costs| &costs.overwrite),
        row("cpu_read", "CPU us per read", |costs| &costs.read),
        row("restart_kill", "ms to restart after a kill", |costs| &costs.after_kill),
        row("restart_stop", "ms to restart after a clean stop", |costs| &costs.after_stop),
        row("disk", "GB on disk per GB of values", |costs| &costs.disk),
    ];
    let bounded = bounded.map(|figure| figure.with_target(Bound::RatioAtMost(GROWTH_MAX)));
    let fill = row("cpu_fill", "CPU us per new key", |costs| &costs.fill);
    Ok(bounded.into_iter().chain([fill]).collect())
}

async fn grow(method: &Method, node: &Store, new: Range<u32>, count: u32) -> Result<Costs> {
    let keys = new.end;
    let random = |count, seed: u64| Bulk::Random { keys, count, seed: u64::from(keys) + seed };
    let cpu = async |name: &str, command, bulk| {
        let cpu_us = node.run_and_settle(command, bulk).await?.cpu_us();
        (method.progress)(&format!("{keys} keys, {name}: {cpu_us:.0} CPU us each"));
        anyhow::Ok(vec![cpu_us])
    };
    (method.progress)(&format!("growing to {keys} keys"));
    let mut costs = Costs {
        fill: cpu("fill", Command::Set, Bulk::Each(new)).await?,
        overwrite: cpu("overwrite", Command::Set, random(count, 0)).await?,
        read: cpu("read", Command::Get, random(count, 1)).await?,
        disk: vec![node.disk_bytes() as f64 / (f64::from(keys) * VALUE_BYTES as f64)],
        ..Costs::default()
    };
    for round in 1..=method.config.rounds as u64 {
        for (kill, times) in [(true, &mut costs.after_kill), (false, &mut costs.after_stop)] {
            let writes = random(count.min(WRITES_BEFORE_RESTART), 2 * round + u64::from(kill));
            node.run(Command::Set, PIPELINE, writes).await?;
            let took = ms(node.restart(kill, keys).await?);
            let how = if kill { "kill" } else { "clean stop" };
            (method.progress)(&format!("{keys} keys, restart after a {how}: {took:.0} ms"));
            times.push(took);
        }
    }
    super::settle(&[node.pid()?]).await?;
    Ok(costs)
}
