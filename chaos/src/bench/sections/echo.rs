//! A UDP echo through the relay: what the emulated network and this machine's scheduler cost
//! without Flotilla. It shares the relay's lanes with the clusters' own traffic.

use crate::wan::Relay;
use anyhow::{Result, ensure};
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};
use tokio::net::UdpSocket;
use tokio::time::{MissedTickBehavior, interval, sleep};

const PERIOD: Duration = Duration::from_millis(10);
/// How long the echo goes on listening after the last datagram is due back.
const GRACE: Duration = Duration::from_millis(100);

/// Times in milliseconds, one for each datagram that arrived.
#[derive(Default)]
pub(super) struct Echoes {
    pub(super) one_way: Vec<f64>,
    pub(super) round_trip: Vec<f64>,
}

/// Sends datagrams from one datacenter to another and back, for `duration`.
pub(super) async fn echo(
    relay: &Relay,
    (from, to): (&str, &str),
    duration: Duration,
) -> Result<Echoes> {
    let server = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let client = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    client.connect(relay.forward_udp(from, to, server.local_addr()?).await?).await?;
    let rtt = relay.path(from, to).delay + relay.path(to, from).delay;
    let (start, mut echoes) = (Instant::now(), Echoes::default());
    // Each datagram holds the time at which it was sent.
    let now_ms = || super::ms(start.elapsed());
    let (mut there, mut back) = ([0; 8], [0; 8]);
    let mut tick = interval(PERIOD);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut end = std::pin::pin!(sleep(duration + rtt + GRACE));
    loop {
        tokio::select! {
            biased;
            received = server.recv_from(&mut there) => {
                let (_, sender) = received?;
                echoes.one_way.push(now_ms() - f64::from_be_bytes(there));
                server.send_to(&there, sender).await?;
            }
            received = client.recv(&mut back) => {
                received?;
                echoes.round_trip.push(now_ms() - f64::from_be_bytes(back));
            }
            _ = tick.tick(), if start.elapsed() < duration => {
                client.send(&now_ms().to_be_bytes()).await?;
            }
            () = &mut end => break,
        }
    }
    ensure!(!echoes.round_trip.is_empty(), "no echo came back from {to}");
    Ok(echoes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_echo_takes_at_least_the_delays_of_its_lanes() {
        let relay = Relay::new(0).unwrap();
        relay.set_rtt("a", "b", Duration::from_millis(20));
        let echoes = echo(&relay, ("a", "b"), Duration::from_millis(500)).await.unwrap();
        assert!(echoes.one_way.iter().all(|ms| *ms >= 10.0), "{:?}", echoes.one_way);
        assert!(echoes.round_trip.iter().all(|ms| *ms >= 20.0), "{:?}", echoes.round_trip);
    }
}
