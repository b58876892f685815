//! What a link costs: SET throughput and CPU per SET by role, beside a cluster without peers.
//!
//! CPU time is counted until the peers have everything, so a receiver that falls behind does not
//! look cheap.
//!
//! The CPU time of the receiving side is per peer. A link costs the sender a fourth member, the
//! syncer, to which it replicates each entry. The receiver saves only the clients' sockets and the
//! parsing.

use super::super::case::{Case, Command};
use super::super::usage;
use super::{Bound, Figure, Linked, Method, PIPELINES, Region, case, ms, per_second, turns};
use anyhow::Result;
use std::time::Instant;

/// Targets for each of [`PIPELINES`], as multiples of the cluster alone.
const THROUGHPUT: [f64; 2] = [0.42, 0.47];
const SENDING_CPU: [f64; 2] = [1.3, 1.15];
const RECEIVING_CPU: [f64; 2] = [0.8, 0.8];
const CONTROL: &str = "a cluster alone";

/// One measurement.
struct Run {
    per_second: f64,
    /// From the end of the load until the peers have everything.
    drain_ms: f64,
    /// CPU microseconds per SET.
    sending_nodes: f64,
    sending_syncers: f64,
    /// These two are averages over the peers.
    receiving_nodes: f64,
    receiving_syncers: f64,
    /// This process: the load generator and the relay.
    harness: f64,
}

/// Measures SET in both, which must hold the method's keys.
pub async fn linked(method: &Method, alone: &Region, linked: &Linked) -> Result<Vec<Figure>> {
    let mut figures = Vec::new();
    for (place, pipeline) in PIPELINES.into_iter().enumerate() {
        let case = case(Command::Set, pipeline);
        let contestants = [("alone", alone, None), ("linked", &linked.source, Some(linked))];
        let mut runs: [Vec<Run>; 2] = Default::default();
        for round in 0..method.config.rounds {
            for turn in turns(round, contestants.len()) {
                let (name, source, linked) = contestants[turn];
                let run = measure(method, case, source, linked).await?;
                let (round, rate) = (round + 1, run.per_second);
                (method.progress)(&format!("round {round} {case} {name}: {rate:.0}/s"));
                runs[turn].push(run);
            }
        }
        figures.extend(rows(place, &runs[0], &runs[1]));
    }
    Ok(figures)
}

async fn measure(
    method: &Method,
    case: Case,
    source: &Region,
    linked: Option<&Linked>,
) -> Result<Run> {
    let peers = linked.map_or(&[][..], |linked| &linked.peers);
    let before = cpu_seconds(source, peers)?;
    let measured = method.closed(&source.target(), case).await?;
    let ended = Instant::now();
    if let Some(linked) = linked {
        linked.drain().await?;
    }
    let (drain_ms, after) = (ms(ended.elapsed()), cpu_seconds(source, peers)?);
    let per_set = |role: usize| (after[role] - before[role]) * 1e6 / measured.operations as f64;
    let [sending_nodes, sending_syncers, receiving_nodes, receiving_syncers, harness] =
        std::array::from_fn(per_set);
    Ok(Run {
        per_second: per_second(&measured),
        drain_ms,
        sending_nodes,
        sending_syncers,
        receiving_nodes,
        receiving_syncers,
        harness,
    })
}

/// CPU seconds so far, in the order of the fields of [`Run`].
fn cpu_seconds(source: &Region, peers: &[Region]) -> Result<[f64; 5]> {
    let [nodes, syncers] = cpu_of(source)?;
    let mut seconds = [nodes, syncers, 0.0, 0.0, usage::seconds_of(std::process::id())?];
    for peer in peers {
        let [nodes, syncers] = cpu_of(peer)?;
        seconds[2] += nodes / peers.len() as f64;
        seconds[3] += syncers / peers.len() as f64;
    }
    Ok(seconds)
}

/// CPU seconds of a cluster's nodes, and of its syncers.
pub(super) fn cpu_of(region: &Region) -> Result<[f64; 2]> {
    let nodes = region.nodes.iter().map(|node| usage::seconds_of(node.pid));
    let syncers = region.syncers.iter().map(|syncer| usage::seconds_of(syncer.pid));
    Ok([nodes.sum::<Result<f64>>()?, syncers.sum::<Result<f64>>()?])
}

/// The figures of the pipeline depth at `place` in [`PIPELINES`].
fn rows(place: usize, alone: &[Run], linked: &[Run]) -> [Figure; 7] {
    type Field = fn(&Run) -> f64;
    let pipeline = PIPELINES[place];
    let row = |id: &str, name: &str, field: Field, control: Option<Field>| {
        let values: Vec<f64> = linked.iter().map(field).collect();
        let (id, name) = (format!("{id}_p{pipeline}"), format!("{name}, pipeline {pipeline}"));
        let Some(control) = control else { return Figure::new(id, name, &values) };
        let control: Vec<f64> = alone.iter().map(control).collect();
        Figure::beside(id, name, &values, (CONTROL, &control))
    };
    let cpu = |id: &str, role: &str, field: Field, control: Option<Field>| {
        row(&format!("cpu_{id}"), &format!("CPU us per SET, {role}"), field, control)
    };
    let (rate, nodes, harness): (Field, Field, Field) =
        (|run| run.per_second, |run| run.sending_nodes, |run| run.harness);
    [
        row("set", "SET/s", rate, Some(rate)).with_target(Bound::RatioAtLeast(THROUGHPUT[place])),
        cpu("sending_nodes", "sending nodes", nodes, Some(nodes))
            .with_target(Bound::RatioAtMost(SENDING_CPU[place])),
        cpu("receiving_nodes", "receiving nodes", |run| run.receiving_nodes, Some(nodes))
            .with_target(Bound::RatioAtMost(RECEIVING_CPU[place])),
        cpu("sending_syncer", "sending syncer", |run| run.sending_syncers, None),
        cpu("receiving_syncer", "receiving syncer", |run| run.receiving_syncers, None),
        cpu("harness", "load generator and relay", harness, Some(harness)),
        row("drain", "ms until the peers have the last write", |run| run.drain_ms, None),
    ]
}
