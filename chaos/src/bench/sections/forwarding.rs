//! What the forwarding port costs in a region that is not the home.
//!
//! Latency is that of one client, beside an echo at the same time. A round has few writes, so their
//! quantiles are taken over all rounds. The GETs use two ports of one node, in alternating order.
//! The CPU time of a SET is that of all nodes and syncers, until the peer has it.

use super::super::case::{Case, Command};
use super::super::load::{Measured, Target};
use super::echo::echo;
use super::linked::cpu_of;
use super::{Bound, Figure, Linked, Method, case, per_second, plain, quantile, settle, turns};
use anyhow::Result;

/// The target for a lone write, in milliseconds above the round trip.
const EXTRA_MS_MAX: f64 = 15.0;
/// The target for a pipeline: one round trip, with time for its commits but not for a second one.
const ROUND_TRIPS_MAX: f64 = 1.5;
/// The target for reads: the rate of the plain port, within the noise of a round.
const GET_RATIO_MIN: f64 = 0.9;
/// The targets for many connections: the share of the rate that the round trip allows, the CPU time
/// as a multiple of a SET at the home, and the factor for ten times the partitions.
const RATE_SHARE_MIN: f64 = 0.85;
const CPU_RATIO_MAX: f64 = 2.0;
const PARTITIONS_RATIO_MAX: f64 = 1.5;
const ONE_SET: Case = Case { command: Command::Set, connections: 1, pipeline: 1 };
const PIPELINE: Case = Case { pipeline: 100, ..ONE_SET };
const MANY_CLIENTS: Case = Case { connections: 200, ..ONE_SET };
const ECHO: &str = "echo to the home and back";
const AT_HOME: &str = "at the home";

/// The source must be the home. `address` is the forwarding port of the first peer's first node.
pub async fn forwarding(method: &Method, linked: &Linked, address: &str) -> Result<Vec<Figure>> {
    let (port, peer) = (plain(address), &linked.peers[0]);
    linked.fill(method).await?;
    let nodes = linked.source.nodes.iter().chain(&peer.nodes);
    settle(&nodes.map(|node| node.pid).collect::<Vec<_>>()).await?;
    let mut figures = latencies(method, linked, &port).await?;

    let ports = [(linked, &port), (linked, &peer.target())];
    let [gets, local] = alternate(method, ports, case(Command::Get, 1)).await?;
    let get = Figure::beside("get", "GET/s", &gets.rates, ("plain port", &local.rates));
    figures.push(get.with_target(Bound::RatioAtLeast(GET_RATIO_MIN)));

    let ports = [(linked, &port), (linked, &linked.source.target())];
    let [sets, home] = alternate(method, ports, MANY_CLIENTS).await?;
    let connections = MANY_CLIENTS.connections;
    let name = format!("SET/s, {connections} connections");
    figures.push(Figure::beside("set", name, &sets.rates, (AT_HOME, &home.rates)));
    let between = (&*peer.name, &*linked.source.name);
    let echoes = echo(&linked.relay, between, method.config.duration).await?;
    let limit = quantile(&echoes.round_trip, 0.5).map(|ms| connections as f64 * 1e3 / ms);
    let limits = Vec::from_iter(sets.rates.iter().filter_map(|_| limit));
    let share =
        Figure::beside("set_limit", "the same", &sets.rates, ("one per round trip", &limits));
    figures.push(share.with_target(Bound::RatioAtLeast(RATE_SHARE_MIN)));
    let cpu =
        Figure::beside("set_cpu", "its CPU us per SET", &sets.cpu_us, (AT_HOME, &home.cpu_us));
    figures.push(cpu.with_target(Bound::RatioAtMost(CPU_RATIO_MAX)));
    Ok(figures)
}

/// Compares two deployments, the first of which has more partitions. Each is given as for
/// [`forwarding`].
#[doc(hidden)]
pub async fn forwarding_by_partitions(
    method: &Method,
    [many, few]: [(&Linked, &str); 2],
) -> Result<Figure> {
    let ports = [(many.0, &plain(many.1)), (few.0, &plain(few.1))];
    for (linked, port) in ports {
        // The first writes wait until the peer follows its home.
        linked.drain().await?;
        method.closed(port, ONE_SET).await?;
    }
    let [with_many, with_few] = alternate(method, ports, MANY_CLIENTS).await?;
    let name = format!("CPU us per SET, one node with {} partitions", many.0.groups.len());
    let control = format!("{} partitions", few.0.groups.len());
    let figure =
        Figure::beside("set_cpu_partitions", name, &with_many.cpu_us, (&control, &with_few.cpu_us));
    Ok(figure.with_target(Bound::RatioAtMost(PARTITIONS_RATIO_MAX)))
}

fn latency_ms(load: &Measured, share: f64) -> f64 {
    load.latency.value_at_quantile(share) as f64 / 1e3
}

async fn latencies(method: &Method, linked: &Linked, port: &Target) -> Result<Vec<Figure>> {
    let (home, between) = (linked.source.target(), (&*linked.peers[0].name, &*linked.source.name));
    let loads = [(port, ONE_SET), (port, PIPELINE), (&home, ONE_SET), (&home, PIPELINE)];
    let mut totals =
        [Measured::nothing()?, Measured::nothing()?, Measured::nothing()?, Measured::nothing()?];
    let mut round_trips: [Vec<f64>; 4] = Default::default();
    for round in 0..method.config.rounds {
        (method.progress)(&format!("round {} of forwarding latency", round + 1));
        for turn in turns(round, loads.len()) {
            let (target, case) = loads[turn];
            let (load, echoes) = tokio::try_join!(
                method.closed(target, case),
                echo(&linked.relay, between, method.config.duration),
            )?;
            totals[turn].latency.add(&load.latency)?;
            round_trips[turn].extend(echoes.round_trip);
            linked.drain().await?;
        }
    }
    let [set, pipeline, at_home, pipeline_at_home] = &totals;
    let [set_trips, pipeline_trips, ..] = &round_trips;
    let mut figures = Vec::new();
    for (rank, share, target) in [("p50", 0.5, Some(EXTRA_MS_MAX)), ("p99", 0.99, None)] {
        let (ms, trip) = (latency_ms(set, share), quantile(set_trips, share));
        let (id, name) = (format!("latency_{rank}"), format!("SET by one client, ms, {rank}"));
        figures.push(Figure::beside(id, name, &[ms], (ECHO, trip.as_slice())));
        let extra = Figure::beside(
            format!("extra_{rank}"),
            format!("ms above the round trip, {rank}"),
            trip.map(|trip| ms - trip).as_slice(),
            ("SET at the home", &[latency_ms(at_home, share)]),
        );
        figures.push(match target {
            Some(most) => extra.with_target(Bound::AtMost(most)),
            None => extra,
        });
    }
    let pipelined = Figure::beside(
        "pipeline_p50",
        format!("pipeline of {} SETs, ms, p50", PIPELINE.pipeline),
        &[latency_ms(pipeline, 0.5)],
        (ECHO, quantile(pipeline_trips, 0.5).as_slice()),
    );
    figures.push(pipelined.with_target(Bound::RatioAtMost(ROUND_TRIPS_MAX)));
    figures.push(Figure::beside(
        "pipeline_extra_p50",
        "its ms above the round trip, p50",
        quantile(pipeline_trips, 0.5).map(|trip| latency_ms(pipeline, 0.5) - trip).as_slice(),
        ("pipeline at the home", &[latency_ms(pipeline_at_home, 0.5)]),
    ));
    Ok(figures)
}

/// One value for each round.
#[derive(Default)]
struct Rounds {
    rates: Vec<f64>,
    cpu_us: Vec<f64>,
}

/// Runs a load on a port and on its control in turn.
async fn alternate(
    method: &Method,
    ports: [(&Linked, &Target); 2],
    case: Case,
) -> Result<[Rounds; 2]> {
    let mut all: [Rounds; 2] = Default::default();
    for round in 0..method.config.rounds {
        for turn in turns(round, ports.len()) {
            let (linked, target) = ports[turn];
            let before = cpu_seconds(linked)?;
            let measured = method.closed(target, case).await?;
            linked.drain().await?;
            let cpu_us = (cpu_seconds(linked)? - before) * 1e6 / measured.operations as f64;
            let (rate, port) = (per_second(&measured), ["forwarding port", "control"][turn]);
            (method.progress)(&format!("round {} {case} {port}: {rate:.0}/s", round + 1));
            all[turn].rates.push(rate);
            all[turn].cpu_us.push(cpu_us);
        }
    }
    Ok(all)
}

fn cpu_seconds(linked: &Linked) -> Result<f64> {
    let regions = linked.peers.iter().chain([&linked.source]);
    regions.map(|region| Ok(cpu_of(region)?.iter().sum::<f64>())).sum()
}
