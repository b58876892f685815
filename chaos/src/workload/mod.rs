//! Recorded workloads: clients that read and write keys through any node of a cluster and record a
//! history of what they observed.
//!
//! Invariants:
//! * Every value written is unique within its run, so a read identifies the write that it saw.
//! * A key belongs to one family (`choice::Family`), so no command meets a value of another type,
//!   and is used for a bounded number of operations, so its history stays checkable.
//! * An operation is omitted from the history only if it was certainly not executed.
//!
//! The seed determines each client's next operation; scheduling and the network determine when.

mod bulk;
mod choice;
mod client;
mod finals;

mod door;
mod gate;
mod graves;
mod pairs;
mod pipelines;
mod pulse;
mod status_probe;

#[cfg(test)]
mod tests;

pub use bulk::{Bulk, text};
pub use choice::Family;
pub use door::Doorway;
pub(crate) use door::words;
pub use gate::{Gate, Pass, Shut};
pub use graves::{Graves, GravesRan};
pub use pairs::{Pairs, PairsRan};
pub(crate) use pipelines::{Pipelines, PipelinesRan, Round, entries};
pub use pulse::{Beats, Pulses};
pub use status_probe::{ProbedCluster, StatusProbe, StatusSource};

use crate::checkers::Finals;
use crate::history::{History, Recorder};
use hdrhistogram::Histogram;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// Unexpected errors that are kept; further ones are counted.
const UNEXPECTED_MAX: usize = 20;
/// Latencies are kept up to this; a longer one counts as this.
const LATENCY_MAX_US: u64 = 600_000_000;

/// What load to make.
#[derive(Debug, Clone)]
pub struct Config {
    /// The seed for the choice of operations.
    pub seed: u64,
    /// Concurrent clients, each with a connection at a time.
    pub clients: usize,
    /// `host:port` of the nodes.
    pub addresses: Vec<String>,
    /// Start of all key names.
    pub prefix: String,
    /// How long a client waits for a reply before it takes the outcome for unknown.
    pub patience: Duration,
    /// Pause of each client between two operations.
    pub pause: Duration,
    /// Families to use, each as often as the others.
    pub families: Vec<Family>,
    /// Holds all clients back while it is shut.
    pub gate: Gate,
    /// The id of the first client. Loads that write the same keys use distinct client ids, so that
    /// their values differ.
    pub first_client: u32,
    /// Operations begun by the clients of all loads that share it; decides which keys are in use. Loads of
    /// several clusters that share it meet on the same keys, however long one of them was away.
    pub begun: Arc<AtomicU64>,
}

impl Config {
    /// All families, eight clients, no pause.
    pub fn new(seed: u64, addresses: Vec<String>, prefix: impl Into<String>) -> Config {
        Config {
            seed,
            clients: 8,
            addresses,
            prefix: prefix.into(),
            patience: Duration::from_secs(10),
            pause: Duration::ZERO,
            families: Family::ALL.to_vec(),
            gate: Gate::default(),
            first_client: 0,
            begun: Arc::default(),
        }
    }
}

/// Operation counts by outcome.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// Writes that were acknowledged, including conditional ones whose condition was unmet.
    pub writes: u64,
    /// Reads that were answered.
    pub reads: u64,
    /// Operations that were certainly not executed: no connection, or refused.
    pub refused: u64,
    /// Operations whose outcome is unknown.
    pub unknown: u64,
    /// Replies that no server should give.
    pub unexpected: u64,
}

/// Client latencies over an interval, including refused operations and those with an unknown
/// outcome.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Latency {
    /// How many operations ended, in whatever way.
    pub operations: u64,
    /// How many writes were acknowledged.
    pub writes: u64,
    /// The longest time without an acknowledged write, one that was not over at the end included.
    pub silence: Duration,
    /// Median.
    pub p50: Duration,
    /// 99th percentile.
    pub p99: Duration,
    /// Maximum latency.
    pub max: Duration,
}

/// A running workload.
pub struct Load {
    shared: Arc<Shared>,
    clients: JoinSet<()>,
    stop: CancellationToken,
}

/// The results of a load.
pub struct Ran {
    /// How the operations ended.
    pub counts: Counts,
    /// The first of the replies that no server should give.
    pub unexpected: Vec<String>,
    /// The longest time between two acknowledged writes.
    pub longest_silence: Duration,
    recorder: Recorder,
}

struct Shared {
    config: Config,
    recorder: Recorder,
    counts: [AtomicU64; 5],
    window: Mutex<Window>,
    unexpected: Mutex<Vec<String>>,
    /// When the last write was acknowledged, and the longest pause so far, in nanoseconds.
    last_write: AtomicU64,
    longest_silence: AtomicU64,
}

/// Statistics since the last `take_latency`.
struct Window {
    times: Histogram<u64>,
    writes: u64,
    /// The last acknowledged write, or the beginning, and the longest pause so far, in nanoseconds.
    last: u64,
    silence: u64,
}

/// Places in `Shared::counts`.
#[derive(Clone, Copy)]
enum Ended {
    Write = 0,
    Read = 1,
    Refused = 2,
    Unknown = 3,
    Unexpected = 4,
}

impl Load {
    /// Starts the clients. Must be called inside a tokio runtime.
    pub fn start(config: Config) -> Load {
        assert!(!config.addresses.is_empty(), "a load needs an address");
        assert!(!config.families.is_empty(), "a load needs a family of keys");
        let recorder = Recorder::default();
        let times = Histogram::new_with_bounds(1, LATENCY_MAX_US, 3);
        let times = times.expect("constant bounds are valid");
        let shared = Arc::new(Shared {
            last_write: AtomicU64::new(recorder.now()),
            longest_silence: AtomicU64::new(0),
            recorder,
            counts: Default::default(),
            window: Mutex::new(Window { times, writes: 0, last: 0, silence: 0 }),
            unexpected: Mutex::default(),
            config,
        });
        let stop = CancellationToken::new();
        let mut clients = JoinSet::new();
        for number in 0..shared.config.clients {
            let number = shared.config.first_client + number as u32;
            clients.spawn(client::run(shared.clone(), number, stop.clone()));
        }
        Load { shared, clients, stop }
    }

    /// How the operations ended so far.
    pub fn counts(&self) -> Counts {
        self.shared.counts()
    }

    /// The client latencies since the last call.
    pub fn take_latency(&self) -> Latency {
        let mut window = self.shared.window.lock();
        let now = self.shared.recorder.now();
        let at = |quantile| Duration::from_micros(window.times.value_at_quantile(quantile));
        let silence = window.silence.max(now.saturating_sub(window.last));
        let latency = Latency {
            operations: window.times.len(),
            writes: window.writes,
            silence: Duration::from_nanos(silence),
            p50: at(0.5),
            p99: at(0.99),
            max: at(1.0),
        };
        window.times.reset();
        (window.writes, window.last, window.silence) = (0, now, 0);
        latency
    }

    /// How long ago a write was acknowledged.
    pub fn silence(&self) -> Duration {
        let now = self.shared.recorder.now();
        Duration::from_nanos(now.saturating_sub(self.shared.last_write.load(Relaxed)))
    }

    /// Waits until so many more writes are acknowledged; false when that takes longer than
    /// `patience`.
    pub async fn more_writes(&self, count: u64, patience: Duration) -> bool {
        let enough = self.counts().writes + count;
        let wait = async {
            while self.counts().writes < enough {
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        };
        tokio::time::timeout(patience, wait).await.is_ok()
    }

    /// Lets every client finish its operation, and returns what they saw.
    pub async fn stop(mut self) -> Ran {
        self.stop.cancel();
        while let Some(client) = self.clients.join_next().await {
            if let Err(error) = client {
                self.shared.end(Ended::Unexpected);
                self.shared.unexpected(format!("a client failed: {error}"));
            }
        }
        Ran {
            counts: self.shared.counts(),
            unexpected: self.shared.unexpected.lock().clone(),
            longest_silence: Duration::from_nanos(self.shared.longest_silence.load(Relaxed)),
            recorder: self.shared.recorder.clone(),
        }
    }
}

impl Ran {
    /// What the clients saw, and what was read since.
    pub fn history(&self) -> History {
        self.recorder.history()
    }

    /// Reads every key that was touched, through the given nodes, and adds the reads to the
    /// history. Repeats what is refused until `patience` is over.
    pub async fn read_finals(
        &self,
        addresses: &[String],
        patience: Duration,
    ) -> Result<Finals, String> {
        let cells = finals::cells(&self.history());
        finals::read(Some(&self.recorder), &cells, addresses, patience).await
    }

    /// Reads the same keys without recording it: for another cluster, whose reads are not
    /// linearizable with this one's writes.
    pub async fn read_elsewhere(
        &self,
        addresses: &[String],
        patience: Duration,
    ) -> Result<Finals, String> {
        let cells = finals::cells(&self.history());
        finals::read(None, &cells, addresses, patience).await
    }
}

impl Shared {
    fn counts(&self) -> Counts {
        let [writes, reads, refused, unknown, unexpected] =
            self.counts.each_ref().map(|count| count.load(Relaxed));
        Counts { writes, reads, refused, unknown, unexpected }
    }

    fn end(&self, ended: Ended) {
        self.counts[ended as usize].fetch_add(1, Relaxed);
    }

    fn unexpected(&self, what: String) {
        let mut unexpected = self.unexpected.lock();
        if unexpected.len() < UNEXPECTED_MAX {
            unexpected.push(what);
        }
    }

    fn write_acked(&self, at: u64) {
        let before = self.last_write.fetch_max(at, Relaxed);
        self.longest_silence.fetch_max(at.saturating_sub(before), Relaxed);
        let mut window = self.window.lock();
        window.writes += 1;
        window.silence = window.silence.max(at.saturating_sub(window.last));
        window.last = window.last.max(at);
    }

    /// An operation has ended, in whatever way.
    fn took(&self, nanoseconds: u64) {
        let microseconds = (nanoseconds / 1000).clamp(1, LATENCY_MAX_US);
        self.window.lock().times.saturating_record(microseconds);
    }
}
