//! Commands that change all elements of a large collection: how long they take beside Kvrocks, and
//! how long another key waits meanwhile.
//!
//! On the unsynced and the synced node of `types`, it times `RENAME` of a sorted set with shuffled
//! scores, and a `ZREMRANGEBYSCORE`, `LTRIM` and `XTRIM` that leave 10 elements. Another client
//! writes a key of the same group every 10 ms, and may wait at most 250 ms.

use super::clusters::all_ok;
use super::store::NO_KVROCKS;
use super::{Bound, Deployment, Figure, Linked, Method, Store, ms, settle};
use crate::resp::{Client, Value};
use anyhow::{Context, Result, ensure};
use std::cell::Cell;
use std::time::{Duration, Instant};

/// The target for the longest write of another key.
const WAIT_MS_MAX: f64 = 250.0;
/// The pause between two such writes.
const PROBE_PAUSE: Duration = Duration::from_millis(10);
const COMMAND_TIMEOUT: Duration = Duration::from_secs(600);
/// The elements that are sent at once to build a collection.
const FILL_ELEMENTS: usize = 1000;
/// The elements that a removal leaves.
const KEPT: u64 = 10;
/// A prime above every number of elements. Multiplying by it shuffles the scores.
const SHUFFLE: u64 = 4_294_967_311;

#[derive(Clone, Copy)]
enum Fill {
    SortedSet,
    List,
    Stream,
}

impl Fill {
    /// The commands that add some of a collection's `total` elements.
    fn commands(self, numbers: &[u64], total: u64) -> Vec<Vec<String>> {
        let each = numbers.iter();
        let lines = match self {
            Fill::SortedSet => {
                let pairs = each.map(|it| format!(" {} m{it}", it * (SHUFFLE % total) % total));
                vec![format!("ZADD {{board}}new{}", pairs.collect::<String>())]
            }
            Fill::List => {
                let values = each.map(|it| format!(" value{it}"));
                vec![format!("RPUSH list{}", values.collect::<String>())]
            }
            Fill::Stream => each.map(|it| format!("XADD stream {}-1 f value", it + 1)).collect(),
        };
        lines.iter().map(|line| words(line)).collect()
    }
}

/// A command. Without a `fill`, it uses what the one before it has left.
struct Workload {
    fill: Option<Fill>,
    line: &'static str,
    /// Counts the elements afterwards.
    count: &'static str,
    removes: bool,
}

const WORKLOADS: [Workload; 4] = [
    Workload {
        fill: Some(Fill::SortedSet),
        line: "RENAME {board}new {board}live",
        count: "ZCARD {board}live",
        removes: false,
    },
    Workload {
        fill: None,
        line: "ZREMRANGEBYSCORE {board}live 10 +inf",
        count: "ZCARD {board}live",
        removes: true,
    },
    Workload {
        fill: Some(Fill::List),
        line: "LTRIM list -10 -1",
        count: "LLEN list",
        removes: true,
    },
    Workload {
        fill: Some(Fill::Stream),
        line: "XTRIM stream MAXLEN 10",
        count: "XLEN stream",
        removes: true,
    },
];

/// The milliseconds that each workload took, and the longest wait of another key, by round.
type Rounds = [[Vec<f64>; 2]; WORKLOADS.len()];

fn words(line: &str) -> Vec<String> {
    line.split(' ').map(str::to_owned).collect()
}

/// Measures collections of `--keys` elements, on new servers in each round. `start` starts an empty
/// cluster: with a peer if it is given `true`.
pub async fn large_commands<D: Deployment>(
    method: &Method,
    start: impl AsyncFn(bool) -> Result<D>,
) -> Result<Vec<Figure>> {
    let [mut unsynced, mut synced, mut kvrocks]: [Rounds; 3] = Default::default();
    for _ in 0..method.config.rounds {
        for (is_synced, rounds) in [(false, &mut unsynced), (true, &mut synced)] {
            let cluster = start(is_synced).await?;
            let name = if is_synced { "flotilla, synced" } else { "flotilla" };
            let (node, linked) = (cluster.node(), cluster.linked());
            let server = Server { name, address: &node.resp, pid: node.pid, linked };
            let result = Box::pin(server.round(method, rounds)).await;
            cluster.stop().await;
            result?;
        }
        if method.config.kvrocks.is_some() {
            let round = async |store: &Store| {
                let (address, pid) = (store.address(), store.pid()?);
                let server = Server { name: "kvrocks", address, pid, linked: None };
                server.round(method, &mut kvrocks).await
            };
            Box::pin(Store::kvrocks(method, "").await?.consume(round)).await?;
        }
    }
    let control = if method.config.kvrocks.is_some() { "Kvrocks" } else { NO_KVROCKS };
    let mut figures = Vec::new();
    for (at, workload) in WORKLOADS.iter().enumerate() {
        let command = words(workload.line).remove(0);
        for (suffix, label, rounds) in [("", "", &unsynced), ("_synced", ", synced", &synced)] {
            let (id, name) = (command.to_lowercase() + suffix, format!("{command}{label}"));
            let ([times, waits], [their_times, their_waits]) = (&rounds[at], &kvrocks[at]);
            figures.push(Figure::beside(&id, format!("{name}: ms"), times, (control, their_times)));
            let name = format!("{name}: longest SET of another key, ms");
            let wait = Figure::beside(id + "_wait", name, waits, (control, their_waits));
            figures.push(wait.with_target(Bound::AtMost(WAIT_MS_MAX)));
        }
    }
    Ok(figures)
}

struct Server<'a> {
    name: &'static str,
    address: &'a str,
    pid: u32,
    linked: Option<&'a Linked>,
}

impl Server<'_> {
    async fn round(&self, method: &Method, rounds: &mut Rounds) -> Result<()> {
        let elements = u64::from(method.config.keys).max(KEPT);
        for (workload, [times, waits]) in WORKLOADS.iter().zip(rounds) {
            let what = format!("{} on {}", workload.line, self.name);
            let (took, wait) = self.measure(workload, elements).await.context(what.clone())?;
            (method.progress)(&format!("{what}: {took:.0?}, another key waited {wait:.0?}"));
            times.push(ms(took));
            waits.push(ms(wait));
        }
        Ok(())
    }

    /// The time until the reply, and the longest write of another key.
    async fn measure(&self, workload: &Workload, elements: u64) -> Result<(Duration, Duration)> {
        let mut client = Client::connect(self.address, COMMAND_TIMEOUT).await?;
        let mut other = Client::connect(self.address, COMMAND_TIMEOUT).await?;
        if let Some(fill) = workload.fill {
            for numbers in Vec::from_iter(0..elements).chunks(FILL_ELEMENTS) {
                all_ok(&client.pipeline(&fill.commands(numbers, elements)).await?)?;
            }
        }
        let mut pids = vec![self.pid];
        if let Some(linked) = self.linked {
            linked.drain().await?;
            pids.extend(linked.peers.iter().flat_map(|peer| &peer.nodes).map(|node| node.pid));
        }
        settle(&pids).await?;
        let has_ended = Cell::new(false);
        let command = async {
            let began = Instant::now();
            all_ok(&[client.call(&words(workload.line)).await?])?;
            has_ended.set(true);
            anyhow::Ok(began.elapsed())
        };
        let probe = async {
            let mut longest = Duration::ZERO;
            while !has_ended.get() {
                let began = Instant::now();
                all_ok(&[other.call(&["SET", "other", "value"]).await?])?;
                longest = longest.max(began.elapsed());
                tokio::time::sleep(PROBE_PAUSE).await;
            }
            anyhow::Ok(longest)
        };
        let times = tokio::try_join!(command, probe)?;
        let wanted = if workload.removes { KEPT } else { elements };
        let found = client.call(&words(workload.count)).await?;
        ensure!(found == Value::Int(wanted as i64), "{found:?} elements instead of {wanted}");
        Ok(times)
    }
}
