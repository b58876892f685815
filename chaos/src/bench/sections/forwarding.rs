//! What the forwarding port costs in a region that is not the home.
//!
//! Latency is that of one client, beside an echo at the same time. A round has few writes, so their
//! quantiles are taken over all rounds. The GETs use two ports of one node, in alternating order.

use super::super::case::{Case, Command};
use super::super::load::{Measured, Target};
use super::echo::echo;
use super::{Bound, Figure, Linked, Method, case, per_second, plain, quantile, settle, turns};
use anyhow::Result;

/// The target for a lone write, in milliseconds above the round trip.
const EXTRA_MS_MAX: f64 = 15.0;
/// The target for a pipeline: one round trip, with time for its commits but not for a second one.
const ROUND_TRIPS_MAX: f64 = 1.5;
/// The target for reads: the rate of the plain port, within the noise of a round.
const GET_RATIO_MIN: f64 = 0.9;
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

    let [gets, local] =
        rates(method, linked, [&port, &peer.target()], case(Command::Get, 1)).await?;
    let get = Figure::beside("get", "GET/s", &gets, ("plain port", &local));
    figures.push(get.with_target(Bound::RatioAtLeast(GET_RATIO_MIN)));

    let [sets, home] =
        rates(method, linked, [&port, &linked.source.target()], MANY_CLIENTS).await?;
    let name = format!("SET/s, {} connections", MANY_CLIENTS.connections);
    figures.push(Figure::beside("set", name, &sets, (AT_HOME, &home)));
    Ok(figures)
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

/// Operations per second in each round, on the forwarding port and on its control.
async fn rates(
    method: &Method,
    linked: &Linked,
    targets: [&Target; 2],
    case: Case,
) -> Result<[Vec<f64>; 2]> {
    let mut rates: [Vec<f64>; 2] = Default::default();
    for round in 0..method.config.rounds {
        for turn in turns(round, targets.len()) {
            let rate = per_second(&method.closed(targets[turn], case).await?);
            let port = ["forwarding", "plain"][turn];
            (method.progress)(&format!("round {} {case} {port} port: {rate:.0}/s", round + 1));
            rates[turn].push(rate);
            linked.drain().await?;
        }
    }
    Ok(rates)
}
