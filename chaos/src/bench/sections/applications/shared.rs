//! One connection to a home with `--wait-regions 1`, used as a multiplexing client uses it: each
//! SET is sent at a random time, whether or not the earlier ones are answered.

use super::super::clusters::all_ok;
use super::super::echo::echo;
use super::super::{Bound, Figure, Linked, Method, ms};
use crate::bench::{Case, Command, case::key};
use anyhow::Result;
use std::time::Duration;

/// Writes per second, as a Poisson process.
const RATE: f64 = 200.0;
/// The length of the load, in `--seconds`.
const DURATIONS: u32 = 3;
/// The target for the mean latency.
const ROUND_TRIPS_MAX: f64 = 1.3;

/// Measures SET in the source, which must be a home that waits for its peer.
#[doc(hidden)]
pub async fn shared_connection(method: &Method, linked: &Linked) -> Result<Figure> {
    let between = (&*linked.source.name, &*linked.peers[0].name);
    let duration = method.config.duration * DURATIONS;
    let (mut shared, mut alone) = (Vec::new(), Vec::new());
    for _ in 0..method.config.rounds {
        let case = Case { command: Command::Set, connections: 1, pipeline: 1 };
        let lone_ms = method.closed(&linked.source.target(), case).await?.latency.mean() / 1e3;
        let (shared_ms, echoes) = tokio::try_join!(
            mean_latency_ms(method, linked, duration),
            echo(&linked.relay, between, duration)
        )?;
        let round_trip = echoes.round_trip.iter().sum::<f64>() / echoes.round_trip.len() as f64;
        shared.push(shared_ms / round_trip);
        alone.push(lone_ms / round_trip);
    }
    let name = "shared connection with --wait-regions 1: round trips per SET, mean";
    let figure = Figure::beside("shared_connection", name, &shared, ("one SET at a time", &alone));
    Ok(figure.with_target(Bound::AtMost(ROUND_TRIPS_MAX)))
}

async fn mean_latency_ms(method: &Method, linked: &Linked, duration: Duration) -> Result<f64> {
    let value = "v".repeat(method.config.value_bytes);
    let (mut writes, mut due) = (Vec::new(), Duration::ZERO);
    while due < duration {
        let key = key(rand::random_range(0..method.config.keys));
        writes.push((due, vec![vec!["SET".to_owned(), key, value.clone()]]));
        due += Duration::from_secs_f64(-(1.0 - rand::random::<f64>()).ln() / RATE);
    }
    let exchange = linked.source.connect().await?.overlap(&writes).await;
    exchange.failure.map_or(Ok(()), Err)?;
    let (answered, replies): (Vec<_>, Vec<_>) = exchange.replies.into_iter().unzip();
    all_ok(&replies)?;
    let latencies = exchange.sent.iter().zip(answered).map(|(sent, answered)| ms(answered - *sent));
    Ok(latencies.sum::<f64>() / writes.len() as f64)
}
