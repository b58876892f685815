//! The load generator: one thread, a small runtime of its own, and raw RESP bytes.
//!
//! Closed loop: each connection writes a batch, counts the replies without building them, and
//! writes the next. A batch is timed from before its write to its last reply. The open loop is in
//! [`open`](super::open).

use super::case::{Case, Command, Material};
use super::etcd;
use super::keys::Keys;
use super::load::{Bulk, Door, Load, Measured, Pace, Target};
use super::steps::Steps;
use super::usage;
use super::worker::{Line, Worker};
use anyhow::{Context, Result, anyhow};
use rand::SeedableRng;
use rand::rngs::SmallRng;
use std::ops::Range;
use std::time::Instant;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::task::JoinSet;

/// How the keys are written before the measurement.
const LOAD_CONNECTIONS: usize = 8;
const LOAD_PIPELINE: usize = 64;
/// A preload batch holds at most this many bytes, or one larger value.
const LOAD_BYTES: usize = 1 << 20;

/// A connection to be made.
struct Seat {
    number: usize,
    target: Target,
    load: Load,
    /// Keys to write once, in this order from the end.
    in_order: Option<Vec<u32>>,
    /// The bulk load that it is part of.
    bulk: Option<Bulk>,
}

/// Measures one case. With fewer connections than targets, each `round` uses different targets.
pub(super) async fn run(
    targets: &[Target],
    load: &Load,
    pace: Pace,
    round: usize,
) -> Result<Measured> {
    let seat = |number: usize| Seat {
        number,
        target: targets[(number + round) % targets.len()].clone(),
        load: load.clone(),
        in_order: None,
        bulk: None,
    };
    on_own_thread((0..load.case.connections).map(seat).collect(), pace).await
}

/// Writes all keys below `keys` once.
pub(super) async fn load(targets: &[Target], keys: u32, value_bytes: usize) -> Result<Measured> {
    if targets.iter().any(|target| target.door == Door::Etcd) {
        let targets = targets.to_vec();
        return in_own_thread(async move { etcd::load(&targets, keys, value_bytes).await }).await;
    }
    let pipeline = (LOAD_BYTES / value_bytes.max(1)).clamp(1, LOAD_PIPELINE);
    let case = Case { command: Command::Set, connections: LOAD_CONNECTIONS, pipeline };
    let load = Load { case, keys: Keys::Below(keys), value_bytes, timeline: None };
    let seat = |number: usize| Seat {
        number,
        target: targets[number % targets.len()].clone(),
        load: load.clone(),
        in_order: Some((number as u32..keys).step_by(LOAD_CONNECTIONS).collect()),
        bulk: None,
    };
    on_own_thread((0..LOAD_CONNECTIONS).map(seat).collect(), Pace::Once).await
}

/// Runs a bulk load over RESP.
pub(super) async fn bulk(
    target: &Target,
    case: Case,
    value_bytes: usize,
    bulk: Bulk,
) -> Result<Measured> {
    let (keys, pace) = match &bulk {
        Bulk::Each(Range { end: keys, .. })
        | Bulk::Random { keys, .. }
        | Bulk::Steps(Steps { count: keys, .. }) => (Keys::Below(*keys), Pace::Once),
        Bulk::Mix { keys, duration, .. } => (keys.clone(), Pace::Closed(*duration)),
    };
    let load = Load { case, keys, value_bytes, timeline: None };
    let seat = |number: usize| Seat {
        number,
        target: target.clone(),
        load: load.clone(),
        in_order: bulk.share(number, case.connections),
        bulk: Some(bulk.clone()),
    };
    on_own_thread((0..case.connections).map(seat).collect(), pace).await
}

async fn on_own_thread(seats: Vec<Seat>, pace: Pace) -> Result<Measured> {
    in_own_thread(drive(seats, pace)).await
}

async fn in_own_thread(
    work: impl Future<Output = Result<Measured>> + Send + 'static,
) -> Result<Measured> {
    let (done, result) = tokio::sync::oneshot::channel();
    let run = move || {
        let measured = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .context("cannot start the load generator")
            .and_then(|runtime| runtime.block_on(work));
        // The caller may have stopped waiting for the result.
        let _ = done.send(measured);
    };
    std::thread::Builder::new().name("generator".into()).spawn(run)?;
    result.await.map_err(|_| anyhow!("the load generator failed"))?
}

async fn drive(seats: Vec<Seat>, pace: Pace) -> Result<Measured> {
    let mut workers = Vec::new();
    for seat in seats {
        workers.extend(seat.sit().await?);
    }
    let cpu = usage::seconds_of_this_thread()?;
    let (started, count) = (Instant::now(), workers.len());
    let mut tasks = JoinSet::new();
    for (number, worker) in workers.into_iter().enumerate() {
        tasks.spawn(worker.run(pace, started, (number, count)));
    }
    let mut measured = Measured::nothing()?;
    while let Some(worker) = tasks.join_next().await {
        let worker = worker?;
        measured.operations += worker.operations;
        measured.unsent += worker.unsent;
        measured.user_bytes += worker.user_bytes;
        measured.errors += worker.replies.errors;
        measured.values += worker.replies.values;
        measured.zeros += worker.replies.zeros;
        if worker.steps.is_some() || worker.load.case.command.finds() {
            measured.nothing += worker.replies.nothing;
        }
        measured.first_error = measured.first_error.or(worker.replies.first_error);
        measured.latency.add(&worker.latency)?;
    }
    measured.took = started.elapsed();
    measured.generator_cpu = usage::seconds_of_this_thread()? - cpu;
    Ok(measured)
}

impl Seat {
    /// Connects. A RESP connection has one worker, which sends batches; one of etcd has as many as
    /// requests are to be in flight.
    async fn sit(self) -> Result<Vec<Worker>> {
        let Seat { number, target: Target { door, address, keys }, mut load, in_order, bulk } =
            self;
        load.keys = keys.map_or(load.keys, Keys::These);
        let worker = |line, load: Load, number: usize| {
            let seed = bulk.as_ref().map_or(number as u64, |bulk| bulk.seed(number));
            let rng = SmallRng::seed_from_u64(seed);
            let with = Material::new(rng, load.value_bytes);
            Worker::new(address.clone(), line, load, with, in_order.clone())
        };
        if door == Door::Etcd {
            let client = etcd::connect(&address).await?;
            let inflight = std::mem::replace(&mut load.case.pipeline, 1);
            let workers = (0..inflight).map(|one| {
                worker(Line::Etcd(Box::new(client.clone())), load.clone(), number * inflight + one)
            });
            return Ok(workers.collect());
        }
        let stream = TcpStream::connect(&address).await;
        let mut stream = stream.with_context(|| format!("cannot connect to {address}"))?;
        stream.set_nodelay(true)?;
        if door == Door::Readonly {
            stream.write_all(b"*1\r\n$8\r\nREADONLY\r\n").await?;
            let mut replies = super::replies::Replies::default();
            replies.read(&mut stream, 1).await?;
            replies.first_error.map_or(Ok(()), |error| Err(anyhow!("{address}: {error}")))?;
        }
        let mut worker = worker(Line::Resp(stream), load, number);
        worker.waits_for_aof = door == Door::WaitAof;
        if let Some(bulk) = &bulk {
            worker.for_bulk(bulk);
        }
        Ok(vec![worker])
    }
}
