//! Write latency in a cluster that spans three datacenters, beside the round trip from the leader
//! to the nearest other datacenter, with which it forms a majority.
//!
//! Two of the datacenters are 20 ms apart. SET is sent to a group's leader, by 1 and by 50 clients.

use super::super::case::{Case, Command, key};
use super::super::load::Target;
use super::echo::echo;
use super::{CONNECTIONS, Figure, Method, plain, quantile};
use crate::wan::Relay;
use anyhow::{Result, ensure};
use flotilla_topology::slot::{Slot, SlotRange};

const QUANTILES: [(&str, f64); 2] = [("p50", 0.5), ("p99", 0.99)];

/// A group, and the node that leads it.
#[derive(Debug, Clone)]
pub struct Leading {
    /// The group's slots.
    pub slots: SlotRange,
    /// `host:port` of the node's plain port.
    pub resp: String,
    /// The node's datacenter.
    pub datacenter: String,
    /// The other datacenter with the shortest round trip.
    pub nearest: String,
}

/// Measures SET at each of these leaders, from one client and from many.
pub async fn stretched(method: &Method, relay: &Relay, leaders: &[Leading]) -> Result<Vec<Figure>> {
    let mut figures = Vec::new();
    for leader in leaders {
        for connections in [1, CONNECTIONS] {
            figures.extend(latency(method, relay, leader, connections).await?);
        }
    }
    Ok(figures)
}

async fn latency(
    method: &Method,
    relay: &Relay,
    Leading { slots, resp, datacenter, nearest }: &Leading,
    connections: usize,
) -> Result<[Figure; 2]> {
    let is_led = |number: &u32| slots.contains(Slot::of(key(*number).as_bytes()));
    let keys: Vec<u32> = (0..method.config.keys).filter(is_led).collect();
    ensure!(!keys.is_empty(), "no key is in the slots {slots}: raise --keys");
    let target = Target { keys: Some(keys.into()), ..plain(resp) };
    let case = Case { command: Command::Set, connections, pipeline: 1 };
    let (mut writes, mut floors): ([Vec<f64>; 2], [Vec<f64>; 2]) = Default::default();
    for round in 1..=method.config.rounds {
        let (load, echoes) = tokio::try_join!(
            method.closed(&target, case),
            echo(relay, (datacenter, nearest), method.config.duration),
        )?;
        let ms = |share| load.latency.value_at_quantile(share) as f64 / 1e3;
        (method.progress)(&format!("round {round} {case} in {datacenter}: p50 {:.1} ms", ms(0.5)));
        for (place, (_, share)) in QUANTILES.into_iter().enumerate() {
            writes[place].push(ms(share));
            floors[place].extend(quantile(&echoes.round_trip, share));
        }
    }
    let control = format!("echo to {nearest} and back");
    Ok(std::array::from_fn(|place| {
        let (which, _) = QUANTILES[place];
        let id = format!("{datacenter}_c{connections}_{which}");
        let name = format!("{case} at the leader in {datacenter}, ms, {which}");
        Figure::beside(id, name, &writes[place], (&control, &floors[place]))
    }))
}
