//! What `--wait-regions 1` costs: SET latency beside the round trip to the peer, and throughput
//! beside the same clusters when they do not wait.
//!
//! Latency is that of one client. Throughput is that of 50, with pipelines of 16 and 128.

use super::super::case::{Case, Command};
use super::echo::echo;
use super::{Bound, CONNECTIONS, Figure, Linked, Method, per_second, quantile, turns};
use anyhow::Result;

/// The target for a lone write, in milliseconds above the round trip.
const EXTRA_MS_MAX: f64 = 10.0;
/// A waiting client has one pipeline in flight per round trip, so only deep ones load the store.
const PIPELINES: [usize; 2] = [16, 128];

/// Measures SET in the source, which is the home. `set_waiting` turns the option on and off.
pub async fn wait_regions(
    method: &Method,
    linked: &Linked,
    set_waiting: impl AsyncFn(bool) -> Result<()>,
) -> Result<Vec<Figure>> {
    let (target, between) =
        (linked.source.target(), (&*linked.source.name, &*linked.peers[0].name));
    let set = |connections, pipeline| Case { command: Command::Set, connections, pipeline };
    let (mut latencies, mut round_trips) = (Vec::new(), Vec::new());
    let mut rates: [[Vec<f64>; 2]; 2] = Default::default();
    for round in 0..method.config.rounds {
        for waits in turns(round, 2).map(|turn| turn == 1) {
            set_waiting(waits).await?;
            if waits {
                let (load, echoes) = tokio::try_join!(
                    method.closed(&target, set(1, 1)),
                    echo(&linked.relay, between, method.config.duration),
                )?;
                latencies.push(load.latency.value_at_quantile(0.5) as f64 / 1e3);
                round_trips.extend(quantile(&echoes.round_trip, 0.5));
            }
            for (place, pipeline) in PIPELINES.into_iter().enumerate() {
                let case = set(CONNECTIONS, pipeline);
                let rate = per_second(&method.closed(&target, case).await?);
                (method.progress)(&format!(
                    "round {} {case} waits {waits}: {rate:.0}/s",
                    round + 1
                ));
                rates[place][usize::from(waits)].push(rate);
                linked.drain().await?;
            }
        }
    }
    let extra: Vec<f64> =
        latencies.iter().zip(&round_trips).map(|(set, trip)| set - trip).collect();
    let mut figures = vec![
        Figure::beside(
            "latency_p50",
            "SET by one client, ms, p50",
            &latencies,
            ("echo to the peer and back", &round_trips),
        ),
        Figure::new("extra_p50", "ms above the round trip", &extra)
            .with_target(Bound::AtMost(EXTRA_MS_MAX)),
    ];
    figures.extend(PIPELINES.into_iter().zip(&rates).map(|(pipeline, [plain, waiting])| {
        let (id, name) = (format!("set_p{pipeline}"), format!("SET/s, pipeline {pipeline}"));
        Figure::beside(id, name, waiting, ("plain async", plain))
    }));
    Ok(figures)
}
