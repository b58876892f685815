//! How fast a peer receives a backlog of random 1 KiB values after a partition, beside the rate at
//! which a cluster alone takes the same data from pipelined clients.
//!
//! The clock starts when data flows again. How long the syncer takes to notice that the network is
//! back depends on the length of the partition, and is reported separately.
//!
//! The control has 50 clients at P16. In the setup `backlog`, the backlog exceeds the syncers'
//! memory, so most of it comes from the Raft logs. That setup has one round at 60 ms and one at
//! 200 ms, each on new clusters.

use super::clusters::all_ok;
use super::{Bound, CONNECTIONS, Figure, Linked, Method, Region, ms};
use anyhow::{Result, ensure};
use futures::future::try_join_all;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use std::ops::Range;
use std::time::{Duration, Instant};

const VALUE_BYTES: usize = 1024;
const PIPELINE: usize = 16;
/// More than handshakes and keep-alives send: data is flowing.
const FLOWING_BYTES: u64 = 32 << 10;
const FLOW_POLL: Duration = Duration::from_millis(2);
const FLOW_TIMEOUT: Duration = Duration::from_secs(60);
const FROM_LOG_TO_INGEST: f64 = 0.8;

/// Measures with new keys in each round.
pub async fn catch_up(method: &Method, alone: &Region, linked: &Linked) -> Result<Vec<Figure>> {
    let count = method.catch_up_bytes.div_ceil(VALUE_BYTES as u64);
    let (mut rates, mut controls, mut pauses) = (Vec::new(), Vec::new(), Vec::new());
    for round in 0..method.config.rounds as u64 {
        let keys = round * count..(round + 1) * count;
        linked.drain().await?;
        let start = Instant::now();
        let megabytes = write(alone, keys.clone()).await? as f64 / 1e6;
        let control = megabytes / start.elapsed().as_secs_f64();
        let (pause, took) = partition(linked, keys).await?;
        let (round, rate) = (round + 1, megabytes / took.as_secs_f64());
        (method.progress)(&format!("round {round} catch-up: {rate:.1} MB/s, alone {control:.1}"));
        rates.push(rate);
        controls.push(control);
        pauses.push(ms(pause));
    }
    let name = format!("MB/s, {} MiB of 1 KiB values", method.catch_up_bytes >> 20);
    let control = ("a cluster alone, from 50 pipelined clients", &controls[..]);
    Ok(vec![
        Figure::beside("catch_up", name, &rates, control).with_target(Bound::RatioAtLeast(1.0)),
        Figure::new("resume", "ms from the end of the partition until data flows", &pauses),
    ])
}

/// The same for a backlog that the syncer cannot hold, and so has to fetch from the Raft logs. The
/// figures are named after the round trip.
pub async fn catch_up_from_log(
    method: &Method,
    alone: &Region,
    linked: &Linked,
) -> Result<Vec<Figure>> {
    let rtt = 2 * linked.relay.path(&linked.source.name, &linked.peers[0].name).delay.as_millis();
    let figures = catch_up(method, alone, linked).await?.into_iter().map(|figure| {
        let (id, name) =
            (format!("{}_{rtt}ms", figure.id), format!("{}, at {rtt} ms", figure.name));
        let figure = Figure { id, name, ..figure };
        match figure.target {
            Some(_) => figure.with_target(Bound::RatioAtLeast(FROM_LOG_TO_INGEST)),
            None => figure,
        }
    });
    Ok(figures.collect())
}

/// Writes the keys while the peers are cut off. Returns the time from the healing until data
/// flows, and from then until the peers have everything.
async fn partition(linked: &Linked, keys: Range<u64>) -> Result<(Duration, Duration)> {
    for peer in &linked.peers {
        linked.relay.update_both(&linked.source.name, &peer.name, |path| path.cut = true);
    }
    let written = async {
        write(&linked.source, keys).await?;
        linked.mark().await
    };
    let marker = written.await;
    linked.relay.heal();
    let (marker, healed, before) = (marker?, Instant::now(), linked.relayed_bytes());
    while linked.relayed_bytes() < before + FLOWING_BYTES {
        ensure!(healed.elapsed() < FLOW_TIMEOUT, "no data flows {FLOW_TIMEOUT:?} after a cut");
        tokio::time::sleep(FLOW_POLL).await;
    }
    let flowing = Instant::now();
    linked.arrival_of(&marker).await?;
    Ok((flowing - healed, flowing.elapsed()))
}

/// Writes each key once, and returns the bytes of keys and values.
async fn write(region: &Region, keys: Range<u64>) -> Result<usize> {
    let share = |place| keys.clone().skip(place).step_by(CONNECTIONS).collect();
    let connections = (0..CONNECTIONS).map(|place| write_pipelined(region, share(place)));
    Ok(try_join_all(connections).await?.into_iter().sum())
}

async fn write_pipelined(region: &Region, keys: Vec<u64>) -> Result<usize> {
    let (mut client, mut bytes) = (region.connect().await?, 0);
    for numbers in keys.chunks(PIPELINE) {
        let sets: Vec<_> = numbers.iter().copied().map(set_random).collect();
        bytes += sets.iter().map(|[_, key, value]| key.len() + value.len()).sum::<usize>();
        all_ok(&client.pipeline(&sets).await?)?;
    }
    Ok(bytes)
}

/// A SET of an incompressible value that depends only on the key's number.
fn set_random(number: u64) -> [Vec<u8>; 3] {
    let mut value = vec![0; VALUE_BYTES];
    SmallRng::seed_from_u64(number).fill_bytes(&mut value);
    [b"SET".to_vec(), format!("bench:backlog:{number:09}").into_bytes(), value]
}
