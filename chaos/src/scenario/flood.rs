//! `flood`: clients flood one node without reading replies, or send incomplete huge values. The
//! node must throttle, refuse or disconnect them, stay within its configured memory, and keep
//! serving other clients.
//!
//! The node has 128 MiB. The flood lasts 75 s, and sends all but the last byte of 16 MiB requests,
//! up to 1.5 times the client memory limit. No process may grow by more than `memory`, the client
//! memory limit and 64 KiB per client. Other clients may wait at most 500 ms.

use super::Report;
use super::trial::{Settings, Trial};
use super::world::World;
use crate::checkers::Violation;
use crate::resp::{Client, RespError, Value, encode};
use crate::vitals::resident_bytes;
use crate::workload::{Pulses, text};
use flotilla_topology::slot::SlotRange;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::runtime::{Builder, Runtime};

const INVARIANT: &str = "flood";
/// Clients that ask for large values and read none.
const GREEDY: usize = 8;
/// Clients that write small values and read nothing.
const DEAF: usize = 4;
/// The total size of the incomplete huge values, in halves of the clients' memory limit.
const HUGE_HALVES: u64 = 3;
/// Bytes that each client may buffer outside that limit.
const FREE_BYTES: u64 = 64 << 10;
/// Bytes of a huge value: the largest that a node takes.
const HUGE_BYTES: usize = 16 << 20;
/// Bytes of each value that is asked for.
const LARGE_BYTES: usize = 1 << 20;
/// Bytes that a flooder hands over at once.
const PIECE_BYTES: usize = 64 << 10;
/// The longest wait allowed for other clients. It detects stalls, and is not a latency guarantee.
const OTHERS_WAIT_MAX: Duration = Duration::from_millis(500);
/// A client that could send nothing for this long counts as throttled.
const HELD_BACK: Duration = Duration::from_secs(1);
/// How often memory is sampled.
const PERIOD: Duration = Duration::from_millis(50);
/// How long a line is waited for, and a command of ours.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Writes of each group before and after the flood.
const WRITES: usize = 50;

/// The parameters of the scenario.
#[derive(Debug, Clone, Copy)]
pub struct Flood {
    /// How long clients flood.
    pub duration: Duration,
    /// Bytes that the configuration of a node gives to caches, buffers and logs. Its memory may grow by
    /// them, and by what it says that clients may hold.
    pub memory: u64,
}

/// What a flooder does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Greedy,
    Deaf,
    Huge,
}

impl Kind {
    fn name(self) -> &'static str {
        match self {
            Kind::Greedy => "request large values and never read",
            Kind::Deaf => "write small values and never read",
            Kind::Huge => "send all but the last byte of huge values",
        }
    }
}

/// How far one flooder got.
struct Progress {
    kind: Kind,
    sent: AtomicU64,
    /// When something was sent last, and how the connection ended.
    state: Mutex<(Instant, Option<String>)>,
}

impl Progress {
    fn new(kind: Kind) -> Arc<Progress> {
        let state = Mutex::new((Instant::now(), None));
        Arc::new(Progress { kind, sent: AtomicU64::new(0), state })
    }

    fn moved(&self, bytes: usize) {
        self.sent.fetch_add(bytes as u64, Relaxed);
        self.state.lock().0 = Instant::now();
    }
}

/// Floods the first node of a cluster.
pub async fn flood(world: &dyn World, seed: u64, size: &Flood, settings: &Settings) -> Report {
    let mut trial = Trial::begin(world, INVARIANT, seed, settings).await;
    let Some(cluster) = &trial.cluster_of_three() else { return trial.finish().await };
    let mut pulses = Pulses::new(format!("pulse:{}", trial.mark));
    trial.flood_one(cluster, size, &mut pulses).await;
    let ran = pulses.stop().await;
    trial.check_history(cluster, &ran).await;
    trial.finish().await
}

impl Trial<'_> {
    async fn flood_one(&mut self, cluster: &str, size: &Flood, pulses: &mut Pulses) -> Option<()> {
        let views = self.await_spread(cluster).await?;
        let address = self.addresses[cluster].first()?.clone();
        let groups: Vec<(String, SlotRange)> =
            views.into_iter().map(|group| (group.name, group.slots)).collect();
        let clients = match clients_max(&address).await {
            Ok(bytes) => bytes,
            Err(why) => {
                self.violated(why.to_string());
                return None;
            }
        };
        let huge = clients * HUGE_HALVES / 2 / HUGE_BYTES as u64 + 1;
        let large = format!("flood:{}", self.mark);
        if let Err(why) = fill(&address, &large).await {
            self.violated(why);
            return None;
        }
        pulses.start(&groups, std::slice::from_ref(&address)).await;
        self.beats(pulses, &groups, WRITES).await?;
        let rest = self.resident();
        let (began, from) = (Instant::now(), pulses.now());
        let flooders = match Flooders::start(&address, &large, huge as usize) {
            Ok(flooders) => flooders,
            Err(error) => {
                self.violated(format!("cannot start the thread for flooding clients: {error}"));
                return None;
            }
        };
        let mut most = rest.clone();
        while began.elapsed() < size.duration {
            tokio::time::sleep(PERIOD).await;
            for (name, bytes) in self.resident() {
                let one = most.entry(name).or_default();
                *one = bytes.max(*one);
            }
        }
        let reports = tell_of(&flooders.all);
        let upto = pulses.now();
        let free = FREE_BYTES * flooders.all.len() as u64;
        drop(flooders);
        for (line, wrong) in reports {
            self.tell(line);
            if let Some(what) = wrong {
                self.violation(Violation { invariant: INVARIANT, what });
            }
        }
        let (waited, group) = pulses.beats().worst(from, upto)?;
        self.tell(format!(
            "other clients of the same node waited at most {waited:.1?} (group {group})"
        ));
        if waited > OTHERS_WAIT_MAX {
            let what = format!("other clients waited {waited:.1?}, more than {OTHERS_WAIT_MAX:?}");
            self.violation(Violation { invariant: INVARIANT, what });
        }
        self.tell(format!("memory limit for all clients: {} MiB", (clients + free) >> 20));
        self.judge_memory(&rest, &most, size.memory + clients + free);
        self.beats(pulses, &groups, WRITES).await
    }

    /// Memory of every process.
    fn resident(&self) -> BTreeMap<String, u64> {
        let vitals = (self.world.census())();
        let each = vitals.iter().filter_map(|one| Some((one.name.clone(), resident_bytes(one)?)));
        each.collect()
    }

    fn judge_memory(
        &mut self,
        rest: &BTreeMap<String, u64>,
        most: &BTreeMap<String, u64>,
        max: u64,
    ) {
        for (name, most) in most {
            let before = rest.get(name).copied().unwrap_or_default();
            let grown = most.saturating_sub(before) >> 20;
            let (before, most) = (before >> 20, most >> 20);
            self.tell(format!("{name}: {before} MiB before, {most} MiB at peak"));
            if grown > max >> 20 {
                let what = format!(
                    "{name} grew by {grown} MiB, more than the configured {} MiB",
                    max >> 20
                );
                self.violation(Violation { invariant: INVARIANT, what });
            }
        }
    }
}

/// A node's memory limit for all clients together, beyond each client's own allowance.
async fn clients_max(address: &str) -> Result<u64, RespError> {
    Client::connect(address, TIMEOUT).await?.setting("maxmemory-clients").await
}

/// Writes the value that is asked for.
async fn fill(address: &str, key: &str) -> Result<(), String> {
    let client = Client::connect(address, TIMEOUT).await;
    let mut client = client.map_err(|error| error.to_string())?;
    match client.call(&["SET", key, &text(1, LARGE_BYTES)]).await {
        Ok(Value::Simple(_)) => Ok(()),
        other => Err(format!("a value of {LARGE_BYTES} bytes: {other:?}")),
    }
}

/// The flooding clients. They have their own thread, so that they do not delay the clients that
/// measure latency.
struct Flooders {
    /// `Some` until dropped.
    thread: Option<Runtime>,
    all: Vec<Arc<Progress>>,
}

impl Flooders {
    fn start(address: &str, large: &str, huge: usize) -> std::io::Result<Flooders> {
        let thread = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let mut all = Vec::new();
        let kinds = [(Kind::Greedy, GREEDY), (Kind::Deaf, DEAF), (Kind::Huge, huge)];
        for (kind, count) in kinds {
            for number in 0..count {
                let progress = Progress::new(kind);
                all.push(progress.clone());
                let key = format!("{large}:{}:{number}", kind as u8);
                let (address, large) = (address.to_owned(), large.to_owned());
                thread.spawn(async move {
                    let end = match kind {
                        Kind::Greedy => pour(&address, &["GET", &large], &progress).await,
                        Kind::Deaf => pour(&address, &["SET", &key, "v"], &progress).await,
                        Kind::Huge => send_half(&address, &key, &progress).await,
                    };
                    progress.state.lock().1 = Some(end);
                });
            }
        }
        Ok(Flooders { thread: Some(thread), all })
    }
}

impl Drop for Flooders {
    fn drop(&mut self) {
        // Dropped as it is, a runtime waits for its threads, which Tokio forbids in a task.
        if let Some(thread) = self.thread.take() {
            thread.shutdown_background();
        }
    }
}

/// Sends a command again and again and reads nothing. Returns how it ended.
async fn pour(address: &str, command: &[&str], progress: &Progress) -> String {
    let mut piece = Vec::with_capacity(PIECE_BYTES);
    while piece.len() < PIECE_BYTES {
        encode(command, &mut piece);
    }
    let sent = async {
        let mut stream = TcpStream::connect(address).await?;
        loop {
            let bytes = stream.write(&piece).await?;
            progress.moved(bytes);
            // Whole commands only: what was cut off goes first.
            stream.write_all(&piece[bytes..]).await?;
            progress.moved(piece.len() - bytes);
        }
    };
    let sent: std::io::Result<()> = sent.await;
    sent.map_or_else(|error| format!("closed: {error}"), |()| String::new())
}

/// Sends all but the last byte of a value, and waits for a reply.
async fn send_half(address: &str, key: &str, progress: &Progress) -> String {
    let head = format!("*3\r\n$3\r\nSET\r\n${}\r\n{key}\r\n${HUGE_BYTES}\r\n", key.len());
    let piece = vec![b'x'; PIECE_BYTES];
    let talk = async {
        let stream = TcpStream::connect(address).await?;
        let (mut read, mut write) = stream.into_split();
        let sending = async {
            write.write_all(head.as_bytes()).await?;
            let mut left = HUGE_BYTES - 1;
            while left > 0 {
                let bytes = write.write(&piece[..left.min(PIECE_BYTES)]).await?;
                progress.moved(bytes);
                left -= bytes;
            }
            std::future::pending::<std::io::Result<()>>().await
        };
        let mut reply = Vec::new();
        let listening = async {
            while !reply.ends_with(b"\r\n") && read.read_buf(&mut reply).await? > 0 {}
            Ok::<_, std::io::Error>(())
        };
        // A reply that arrives during the send counts, even if the send fails.
        tokio::pin!(listening);
        tokio::select! {
            heard = &mut listening => heard?,
            sent = sending => {
                let last = tokio::time::timeout(TIMEOUT, listening).await;
                if !matches!(last, Ok(Ok(()))) {
                    sent?;
                }
            }
        }
        Ok(String::from_utf8_lossy(&reply).trim_end().to_owned())
    };
    let reply: std::io::Result<String> = talk.await;
    match reply {
        Ok(line) if line.is_empty() => "closed without an error reply".to_owned(),
        Ok(line) => line,
        Err(error) => format!("closed: {error}"),
    }
}

/// A summary of each kind of flooder, with its violation if any. Only writers of small values may
/// continue unthrottled, and a sender of a huge value must get an error when memory runs out.
fn tell_of(all: &[Arc<Progress>]) -> Vec<(String, Option<String>)> {
    let mut lines = Vec::new();
    for kind in [Kind::Greedy, Kind::Deaf, Kind::Huge] {
        let mine: Vec<&Arc<Progress>> = all.iter().filter(|one| one.kind == kind).collect();
        let sent: u64 = mine.iter().map(|one| one.sent.load(Relaxed)).sum();
        let mut ends: BTreeMap<String, usize> = BTreeMap::new();
        let (mut held, mut going) = (0, 0);
        for one in &mine {
            match &*one.state.lock() {
                (_, Some(end)) => *ends.entry(end.clone()).or_default() += 1,
                (moved, None) if moved.elapsed() >= HELD_BACK => held += 1,
                _ => going += 1,
            }
        }
        let ended: Vec<String> =
            ends.iter().map(|(end, count)| format!("{count} ended: {end}")).collect();
        let line = format!(
            "{} clients that {}: {} MiB accepted, {held} throttled, {going} still served; {}",
            mine.len(),
            kind.name(),
            sent >> 20,
            ended.join("; ")
        );
        let got_error = ends.keys().any(|end| end.starts_with("-ERR "));
        let wrong = match kind {
            Kind::Greedy if going > 0 => Some("clients that never read are still being served"),
            Kind::Huge if !got_error => {
                Some("no client got an error for exceeding the client memory limit")
            }
            _ => None,
        };
        lines.push((line, wrong.map(str::to_owned)));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_goes_on_and_who_is_not_told_is_found() {
        let ended = |kind, end: &str| {
            let one = Progress::new(kind);
            one.state.lock().1 = Some(end.to_owned());
            one
        };
        let fine = [ended(Kind::Greedy, "closed: broken pipe"), ended(Kind::Huge, "-ERR clients")];
        let lines = tell_of(&fine);
        assert!(lines.iter().all(|(_, wrong)| wrong.is_none()), "{lines:?}");
        assert!(lines[2].0.contains("1 ended: -ERR clients"), "{lines:?}");
        let bad = [Progress::new(Kind::Greedy), ended(Kind::Huge, "closed: reset")];
        let wrong = tell_of(&bad).into_iter().filter(|(_, wrong)| wrong.is_some()).count();
        assert_eq!(wrong, 2);
    }

    #[tokio::test]
    async fn a_flood_may_be_given_up_at_any_time() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let flooders = Flooders::start(&address, "large", 1).unwrap();
        assert_eq!(flooders.all.len(), GREEDY + DEAF + 1);
        let (mut stream, _) = listener.accept().await.unwrap();
        stream.read_u8().await.unwrap();
        drop(flooders); // in a task: a runtime would panic
    }

    #[tokio::test]
    async fn who_sends_half_is_told_and_who_reads_nothing_is_held_back() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let progress = Progress::new(Kind::Huge);
        let serve = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut bytes = vec![0; 1 << 20];
            stream.read_exact(&mut bytes).await.unwrap();
            stream.write_all(b"-ERR too much\r\n").await.unwrap();
            stream
        };
        let (end, _stream) = tokio::join!(send_half(&address, "k", &progress), serve);
        assert_eq!(end, "-ERR too much");
        let progress = Progress::new(Kind::Greedy);
        let pouring = pour(&address, &["GET", "k"], &progress);
        assert!(tokio::time::timeout(Duration::from_secs(2), pouring).await.is_err());
        let sent = progress.sent.load(Relaxed);
        assert!(sent > 0 && progress.state.lock().0.elapsed() > Duration::from_millis(500));
    }
}
