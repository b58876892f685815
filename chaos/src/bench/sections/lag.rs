//! Replication lag as clients see it, under a fixed load: the time from a write's acknowledgement
//! until a read in a peer returns it.
//!
//! Probes are written on a schedule, whether or not earlier ones have arrived, so a stall counts
//! once for every probe that it delays. All rounds form one run, because a p99 needs the samples.
//!
//! The load is 2,000 writes a second, and starts when the nodes have settled. 100 of these are
//! probes, for which the peer is polled every 0.5 ms plus the time of a read. The lag is not
//! reported if the load falls far behind. The setup `one-node` has lower targets.
//!
//! Beyond the network, the lag consists of the commit on each side, and about ten thread wake-ups
//! in sequence, each of which waits for a processor. `scheduling = "normal"` and `wave_wait_ms = 0`
//! both make it longer.

use super::super::case::Command;
use super::super::load::Pace;
use super::super::open::{Schedule, Timer};
use super::clusters::all_ok;
use super::echo::echo;
use super::{Bound, Figure, Linked, Method, REPLY_TIMEOUT, Region, case, ms, quantile, stages};
use anyhow::{Result, ensure};
use futures::future::try_join_all;
use std::collections::VecDeque;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, interval};

/// All writes, the probes included.
const WRITES_PER_SECOND: u32 = 2000;
const PROBES_PER_SECOND: u32 = 100;
/// The pause between two reads in a peer, which is the resolution of a sample.
const POLL_PAUSE: Duration = Duration::from_micros(500);
/// Probes that one poll reads at most, oldest first, so that polling does not prolong a stall.
const POLLED_MAX: usize = 16;
/// Quantiles and their targets in milliseconds, at a round trip of 60 ms.
const TARGETS: [(&str, f64, f64); 2] = [("p50", 0.5, 38.0), ("p99", 0.99, 60.0)];
/// The same with one node per region.
const ONE_NODE_TARGETS: [(&str, f64, f64); 2] = [("p50", 0.5, 34.0), ("p99", 0.99, 42.0)];

/// A key, and when its write was acknowledged.
type Probe = (String, Instant);

/// Measures the lag to all peers, and its stages, once the nodes have finished earlier work.
pub async fn lag(method: &Method, linked: &Linked) -> Result<Vec<Figure>> {
    let Linked { source, peers, relay, .. } = linked;
    let duration = method.config.duration * u32::try_from(method.config.rounds)?;
    (method.progress)(&format!("lag: {WRITES_PER_SECOND} writes per second for {duration:?}"));
    linked.drain().await?;
    let nodes = peers.iter().chain([source]).flat_map(|region| &region.nodes);
    super::settle(&nodes.map(|node| node.pid).collect::<Vec<_>>()).await?;
    let before = source.syncer_metrics().await?;
    // Bounded by the number of probes in the run.
    let (senders, receivers): (Vec<_>, Vec<_>) =
        peers.iter().map(|_| mpsc::unbounded_channel()).unzip();
    let readers = peers.iter().zip(receivers).map(|(peer, probes)| {
        read_probes(peer, relay.path(&source.name, &peer.name).delay, probes)
    });
    let rate = f64::from(WRITES_PER_SECOND - PROBES_PER_SECOND);
    let target = source.target();
    let (load, (), lags, echoes) = tokio::try_join!(
        method.run(&target, case(Command::Set, 1), Pace::Open(Schedule { rate, duration })),
        write_probes(source, duration, senders),
        try_join_all(readers),
        echo(relay, (&source.name, &peers[0].name), duration),
    )?;
    linked.drain().await?;
    let after = source.syncer_metrics().await?;

    let written = (load.operations + lags[0].len() as u64) as f64;
    let achieved = written / load.took.max(duration).as_secs_f64();
    let offered = [f64::from(WRITES_PER_SECOND)];
    let mut figures = vec![Figure::beside("writes", "writes/s", &[achieved], ("due", &offered))];
    figures.push(Figure::new("probes", "probes", &[lags[0].len() as f64]));
    // A lower load than was due would flatter the lag.
    let lags = if load.unsent == 0 { lags.concat() } else { Vec::new() };
    for (name, share, target) in if source.nodes.len() == 1 { ONE_NODE_TARGETS } else { TARGETS } {
        let (lag, floor) = (quantile(&lags, share), quantile(&echoes.one_way, share));
        let control = ("echo, one way", floor.as_slice());
        let (id, name) = (format!("lag_{name}"), format!("lag ms, {name}"));
        let figure = Figure::beside(id, name, lag.as_slice(), control);
        figures.push(figure.with_target(Bound::AtMost(target)));
    }
    figures.extend(stages::figures(&before, &after));
    Ok(figures)
}

async fn write_probes(
    source: &Region,
    duration: Duration,
    readers: Vec<mpsc::UnboundedSender<Probe>>,
) -> Result<()> {
    let mut client = source.connect().await?;
    let mut tick = interval(Duration::from_secs(1) / PROBES_PER_SECOND);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let end = Instant::now() + duration;
    while Instant::now() < end {
        tick.tick().await;
        let key = format!("bench:probe:{:016x}", rand::random::<u64>());
        all_ok(&[client.call(&["SET", &key, "1"]).await?])?;
        let acknowledged = Instant::now();
        for reader in &readers {
            reader.send((key.clone(), acknowledged))?;
        }
    }
    Ok(())
}

/// The lag of each probe in milliseconds. A probe is not looked for before the network's `delay`.
async fn read_probes(
    peer: &Region,
    delay: Duration,
    mut probes: mpsc::UnboundedReceiver<Probe>,
) -> Result<Vec<f64>> {
    let (mut client, mut timer) = (peer.connect().await?, Timer::new()?);
    let (mut waiting, mut lags) = (VecDeque::<Probe>::new(), Vec::new());
    loop {
        waiting.extend(std::iter::from_fn(|| probes.try_recv().ok()));
        let Some(&(_, oldest)) = waiting.front() else {
            let Some(probe) = probes.recv().await else { return Ok(lags) };
            waiting.push_back(probe);
            continue;
        };
        let name = &peer.name;
        ensure!(oldest.elapsed() < REPLY_TIMEOUT, "{name} lags by more than {REPLY_TIMEOUT:?}");
        timer.until((oldest + delay).max(Instant::now() + POLL_PAUSE)).await?;
        let due = waiting.iter().take(POLLED_MAX).take_while(|(_, at)| at.elapsed() >= delay);
        let gets: Vec<_> = due.map(|(key, _)| ["GET", key.as_str()]).collect();
        let replies = client.pipeline(&gets).await?;
        all_ok(&replies)?;
        let (now, mut replies) = (Instant::now(), replies.iter());
        waiting.retain(|(_, acknowledged)| {
            let arrived = replies.next().is_some_and(|reply| reply.text().is_some());
            lags.extend(arrived.then(|| ms(now - *acknowledged)));
            !arrived
        });
    }
}
