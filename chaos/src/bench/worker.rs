//! One connection of the generator, or one request in flight to etcd.

use super::case::{self, Command, Material};
use super::etcd::{self, KvClient};
use super::load::{Bulk, Load, Pace};
use super::open::{Schedule, Timer};
use super::replies::Replies;
use super::steps::Steps;
use super::timeline::LATENCY_MAX_US;
use hdrhistogram::Histogram;
use rand::RngExt;
use std::time::{Duration, Instant};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

/// A batch that takes longer counts as a failed connection.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The same in a bulk load, whose longest wait is a result.
const BULK_TIMEOUT: Duration = Duration::from_micros(LATENCY_MAX_US);
/// Waits until the connection's writes are synced on the primary and on one replica.
const WAITAOF: &[u8] = b"*4\r\n$7\r\nWAITAOF\r\n$1\r\n1\r\n$1\r\n1\r\n$1\r\n0\r\n";

/// The connection that carries the requests.
pub(super) enum Line {
    Resp(TcpStream),
    Etcd(Box<KvClient>),
}

/// Sends and counts.
pub(super) struct Worker {
    address: String,
    line: Line,
    pub(super) load: Load,
    with: Material,
    in_order: Option<Vec<u32>>,
    /// A batch in RESP.
    request: Vec<u8>,
    /// Whether each batch ends with [`WAITAOF`], which does not count as an operation.
    pub(super) waits_for_aof: bool,
    /// The share of requests that are a SET instead of the case's command.
    writes: f64,
    /// Replaces the case's command. `in_order` then has the numbers of its commands.
    pub(super) steps: Option<Steps>,
    patience: Duration,
    pub(super) replies: Replies,
    pub(super) operations: u64,
    pub(super) unsent: u64,
    pub(super) user_bytes: u64,
    /// Microseconds per batch.
    pub(super) latency: Histogram<u64>,
}

impl Worker {
    pub(super) fn new(
        address: String,
        line: Line,
        load: Load,
        with: Material,
        in_order: Option<Vec<u32>>,
    ) -> Worker {
        let latency = Histogram::new_with_bounds(1, LATENCY_MAX_US, 3);
        Worker {
            address,
            line,
            load,
            with,
            in_order,
            request: Vec::new(),
            waits_for_aof: false,
            writes: 0.0,
            steps: None,
            patience: TIMEOUT,
            replies: Replies::default(),
            operations: 0,
            unsent: 0,
            user_bytes: 0,
            latency: latency.expect("constant bounds are valid"),
        }
    }

    /// Makes it part of a bulk load, with incompressible values.
    pub(super) fn for_bulk(&mut self, bulk: &Bulk) {
        (self.with.is_fresh, self.patience) = (true, BULK_TIMEOUT);
        match bulk {
            Bulk::Mix { writes, .. } => self.writes = *writes,
            Bulk::Steps(steps) => self.steps = Some(*steps),
            Bulk::Each(_) | Bulk::Random { .. } => {}
        }
    }

    /// Runs until `pace` ends or the connection fails. `place` is this worker's index and the
    /// number of workers.
    pub(super) async fn run(
        mut self,
        pace: Pace,
        started: Instant,
        place: (usize, usize),
    ) -> Worker {
        match pace {
            Pace::Closed(duration) => self.closed(Some(started + duration)).await,
            Pace::Once => self.closed(None).await,
            Pace::Open(schedule) => self.open(schedule, started, place).await,
        }
        self
    }

    /// Sends at least one batch, even if the machine stalls for the whole duration.
    async fn closed(&mut self, until: Option<Instant>) {
        while self.batch(Instant::now()).await && until.is_none_or(|until| Instant::now() < until) {
        }
    }

    async fn open(
        &mut self,
        schedule: Schedule,
        started: Instant,
        (number, count): (usize, usize),
    ) {
        let mut timer = match Timer::new() {
            Ok(timer) => timer,
            Err(error) => return self.replies.failed(format!("cannot make a timer: {error}")),
        };
        for turn in 0.. {
            let Some(offset) = schedule.due(turn, number, count) else { return };
            if started.elapsed() > schedule.gives_up() {
                self.unsent += 1;
                continue;
            }
            let due = started + offset;
            if let Err(error) = timer.until(due).await {
                return self.replies.failed(format!("cannot wait: {error}"));
            }
            if !self.batch(due).await {
                return;
            }
            if let Some(timeline) = &self.load.timeline {
                timeline.note(offset, due.elapsed());
            }
        }
    }

    /// Sends one batch and awaits its replies, timed from `since`. Returns false if the worker must
    /// stop.
    async fn batch(&mut self, since: Instant) -> bool {
        let patience = self.patience;
        let exchange = tokio::time::timeout(patience, self.exchange());
        let count = match exchange.await {
            Ok(Ok(0)) => return false,
            Ok(Ok(count)) => count,
            Ok(Err(error)) => {
                self.replies.failed(format!("{}: {error}", self.address));
                return false;
            }
            Err(_) => {
                self.replies.failed(format!("{}: no reply within {patience:?}", self.address));
                return false;
            }
        };
        let took = u64::try_from(since.elapsed().as_micros()).unwrap_or(LATENCY_MAX_US);
        self.latency.saturating_record(took.max(1));
        self.operations += count as u64;
        true
    }

    async fn exchange(&mut self) -> std::io::Result<usize> {
        if matches!(self.line, Line::Resp(_)) {
            let count = self.prepare();
            let Line::Resp(stream) = &mut self.line else { return Ok(0) };
            if count > 0 {
                if self.waits_for_aof {
                    self.request.extend_from_slice(WAITAOF);
                }
                stream.write_all(&self.request).await?;
                self.replies.read(stream, count + usize::from(self.waits_for_aof)).await?;
            }
            return Ok(count);
        }
        let key = case::key(self.load.keys.choose(&mut self.with.rng));
        let Line::Etcd(client) = &mut self.line else { return Ok(0) };
        let command = self.load.case.command;
        match etcd::exchange(client, command, key, &mut self.with).await {
            Ok(etcd::Done { user_bytes, found }) => {
                self.user_bytes += user_bytes as u64;
                self.replies.nothing += u64::from(!found);
            }
            // Treated like a RESP error reply: the connection stays in use.
            Err(error) => self.replies.failed(error.to_string()),
        }
        Ok(1)
    }

    /// Builds the next batch and says how many commands it has.
    fn prepare(&mut self) -> usize {
        self.request.clear();
        let Load { case, keys, .. } = &self.load;
        for count in 0..case.pipeline {
            let given = match &mut self.in_order {
                None => None,
                Some(keys) => match keys.pop() {
                    Some(key) => Some(key),
                    None => return count,
                },
            };
            if let Some((steps, number)) = self.steps.zip(given) {
                self.user_bytes += steps.append(number, &mut self.with, &mut self.request) as u64;
                continue;
            }
            let choose = |rng: &mut _| given.unwrap_or_else(|| keys.choose(rng));
            let is_write = self.writes > 0.0 && self.with.rng.random_bool(self.writes);
            let command = if is_write { Command::Set } else { case.command };
            let bytes = case::append(command, choose, &mut self.with, &mut self.request);
            self.user_bytes += bytes as u64;
        }
        case.pipeline
    }
}
