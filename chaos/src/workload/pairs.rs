//! The workload for `checkers::origin_order`. One client writes increasing numbers to two keys of
//! one slot, and all other clusters read them continuously.
//!
//! A write with an unknown outcome may legitimately take effect after newer ones, so its pair is
//! retired and replaced. The most recently retired pairs are still read for a while, and all
//! remembered pairs are read once more at the end.

use super::client::Outcome;
use super::door::{Door, Doorway, Oddities, words};
use super::finals;
use crate::checkers::Violation;
use crate::checkers::origin_order::{self, Progress, Seen};
use crate::resp::Value;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// Pairs that each cluster writes at a time. Their slots are random, to cover several groups.
const PAIRS_PER_CLUSTER: usize = 4;
/// Retired pairs that are remembered, of all clusters together.
const RETIRED_MAX: usize = 200;
/// How many of the most recently retired pairs are still read.
const RETIRED_READ_MAX: usize = 8;
/// The mean pause of a writer after each number, and of a reader after each round. It is short
/// enough to observe the order, and long enough to leave CPU time for the servers.
const PAUSE: Duration = Duration::from_millis(20);
/// The most violations kept, since each tends to recur.
const VIOLATIONS_MAX: usize = 20;

/// The running writers and readers.
pub struct Pairs {
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
    stop: CancellationToken,
}

/// The workload's results.
pub struct PairsRan {
    /// The ordering violations seen during the run.
    pub violations: Vec<Violation>,
    /// Acknowledged writes.
    pub writes: u64,
    /// Reads of a whole pair that had arrived.
    pub looks: u64,
    /// Errors that no server should give.
    pub unexpected: Vec<String>,
    pairs: Vec<Arc<Pair>>,
}

struct Pair {
    origin: String,
    /// Appending `x` or `y` gives a key. The hash tag keeps both in one slot.
    name: String,
    progress: Mutex<Progress>,
}

struct Shared {
    prefix: String,
    /// By cluster and place.
    current: Mutex<BTreeMap<(String, usize), Arc<Pair>>>,
    retired: Mutex<VecDeque<Arc<Pair>>>,
    violations: Mutex<Vec<Violation>>,
    born: AtomicU64,
    writes: AtomicU64,
    looks: AtomicU64,
    oddities: Oddities,
}

impl Pairs {
    /// Starts writers and readers in all clusters. Must be called inside a tokio runtime.
    pub fn start(
        clusters: &BTreeMap<String, Doorway>,
        prefix: impl Into<String>,
        seed: u64,
    ) -> Pairs {
        let shared = Arc::new(Shared {
            prefix: prefix.into(),
            current: Mutex::default(),
            retired: Mutex::default(),
            violations: Mutex::default(),
            born: AtomicU64::new(0),
            writes: AtomicU64::new(0),
            looks: AtomicU64::new(0),
            oddities: Oddities::default(),
        });
        let stop = CancellationToken::new();
        let mut tasks = JoinSet::new();
        for (number, (cluster, way)) in clusters.iter().enumerate() {
            let seed = |task: usize| seed.wrapping_add((number * 100 + task) as u64);
            for place in 0..PAIRS_PER_CLUSTER {
                shared.renew(cluster, place);
                let door = Door::new(way, seed(place), &shared.oddities);
                tasks.spawn(write(shared.clone(), cluster.clone(), place, door, stop.clone()));
            }
            let door = Door::new(way, seed(PAIRS_PER_CLUSTER), &shared.oddities);
            tasks.spawn(read(shared.clone(), cluster.clone(), door, stop.clone()));
        }
        Pairs { shared, tasks, stop }
    }

    /// Whether an ordering violation has been seen.
    pub fn is_broken(&self) -> bool {
        !self.shared.violations.lock().is_empty()
    }

    /// Reads so far of a whole pair that had arrived.
    pub fn looks(&self) -> u64 {
        self.shared.looks.load(Relaxed)
    }

    /// The ordering violations so far.
    pub fn violations(&self) -> Vec<Violation> {
        self.shared.violations.lock().clone()
    }

    /// Waits for all clients to finish.
    pub async fn stop(mut self) -> PairsRan {
        self.stop.cancel();
        while let Some(task) = self.tasks.join_next().await {
            task.expect("a probe does not panic");
        }
        let shared = &self.shared;
        let mut pairs: Vec<Arc<Pair>> = shared.retired.lock().iter().cloned().collect();
        pairs.extend(shared.current.lock().values().cloned());
        PairsRan {
            violations: shared.violations.lock().clone(),
            writes: shared.writes.load(Relaxed),
            looks: shared.looks.load(Relaxed),
            unexpected: shared.oddities.lines(),
            pairs,
        }
    }
}

impl PairsRan {
    /// Reads everything once more in one cluster, when all has arrived there.
    pub async fn check_finals(
        &self,
        cluster: &str,
        addresses: &[String],
        patience: Duration,
    ) -> Result<Vec<Violation>, String> {
        let keys = self.pairs.iter().flat_map(|pair| [pair.key('y'), pair.key('x')]);
        let cells: Vec<_> = keys.map(|key| (key, None)).collect();
        let found = finals::read(None, &cells, addresses, patience).await?;
        let check = |pair: &Arc<Pair>| {
            let value = |side| {
                let found = found.get(&(pair.key(side), None)).and_then(Option::as_deref);
                origin_order::check_text(&pair.label(), cluster, found)
            };
            let look = match (value('y'), value('x')) {
                (Ok(y), Ok(x)) => (y, x),
                (Err(violation), _) | (_, Err(violation)) => return Some(violation),
            };
            origin_order::check_final(&pair.label(), cluster, look, &pair.progress.lock())
        };
        Ok(self.pairs.iter().filter_map(check).take(VIOLATIONS_MAX).collect())
    }
}

impl Pair {
    fn key(&self, side: char) -> String {
        format!("{}{side}", self.name)
    }

    fn label(&self) -> String {
        format!("{} of {}", self.name, self.origin)
    }
}

impl Shared {
    /// Gives a place a new pair, and remembers the old one.
    fn renew(&self, cluster: &str, place: usize) {
        let number = self.born.fetch_add(1, Relaxed);
        let pair = Arc::new(Pair {
            origin: cluster.to_owned(),
            name: format!("{{{}:{number}}}", self.prefix),
            progress: Mutex::default(),
        });
        let old = self.current.lock().insert((cluster.to_owned(), place), pair);
        if let Some(old) = old {
            let mut retired = self.retired.lock();
            if retired.len() == RETIRED_MAX {
                retired.pop_front();
            }
            retired.push_back(old);
        }
    }

    fn keep(&self, violations: Vec<Violation>) {
        let mut kept = self.violations.lock();
        let room = VIOLATIONS_MAX.saturating_sub(kept.len());
        kept.extend(violations.into_iter().take(room));
    }

    /// What a cluster has to read: the pairs of all others.
    fn foreign(&self, cluster: &str) -> Vec<Arc<Pair>> {
        let mut pairs: Vec<Arc<Pair>> = self.current.lock().values().cloned().collect();
        pairs.extend(self.retired.lock().iter().rev().take(RETIRED_READ_MAX).cloned());
        pairs.retain(|pair| pair.origin != cluster);
        pairs
    }
}

async fn write(
    shared: Arc<Shared>,
    cluster: String,
    place: usize,
    mut door: Door,
    stop: CancellationToken,
) {
    while !stop.is_cancelled() {
        let inside = door.gate.pass().await;
        let pair = shared.current.lock()[&(cluster.clone(), place)].clone();
        for side in ['x', 'y'] {
            if !write_one(&shared, &pair, side, &mut door, &stop).await {
                break;
            }
        }
        if pair.progress.lock().open {
            shared.renew(&cluster, place);
        }
        drop(inside);
        door.pause(PAUSE).await;
    }
}

/// Writes the next number until it is acknowledged; false when it is not.
async fn write_one(
    shared: &Shared,
    pair: &Pair,
    side: char,
    door: &mut Door,
    stop: &CancellationToken,
) -> bool {
    let number = {
        let mut progress = pair.progress.lock();
        let number = if side == 'x' { progress.x + 1 } else { progress.x };
        progress.sent = number;
        number
    };
    let command = words(&["SET", &pair.key(side), &number.to_string()]);
    loop {
        match door.write(&command).await {
            Outcome::Answered(_) => break,
            Outcome::Refused if !stop.is_cancelled() => door.pause(PAUSE).await,
            Outcome::Refused => return false,
            Outcome::Unknown | Outcome::Unexpected(_) => {
                pair.progress.lock().open = true;
                return false;
            }
        }
    }
    let mut progress = pair.progress.lock();
    *(if side == 'x' { &mut progress.x } else { &mut progress.y }) = number;
    shared.writes.fetch_add(1, Relaxed);
    true
}

async fn read(shared: Arc<Shared>, cluster: String, mut door: Door, stop: CancellationToken) {
    let mut seen: BTreeMap<String, Seen> = BTreeMap::new();
    while !stop.is_cancelled() {
        let inside = door.gate.pass().await;
        let pairs = shared.foreign(&cluster);
        // Pair names are never reused, so the state of a dropped pair can go.
        seen.retain(|name, _| pairs.iter().any(|pair| pair.name == *name));
        shared.keep(look(&shared, &cluster, &pairs, &mut seen, &mut door).await);
        drop(inside);
        door.pause(PAUSE).await;
    }
}

/// Reads y of all pairs, and when all have answered x of all pairs. What is refused is not judged.
async fn look(
    shared: &Shared,
    cluster: &str,
    pairs: &[Arc<Pair>],
    seen: &mut BTreeMap<String, Seen>,
    door: &mut Door,
) -> Vec<Violation> {
    let mut answers = Vec::new();
    for side in ['y', 'x'] {
        let gets: Vec<Vec<String>> =
            pairs.iter().map(|pair| words(&["GET", &pair.key(side)])).collect();
        match door.pipeline(&gets).await {
            Ok(replies) => answers.push(replies),
            Err(_) => return vec![],
        }
    }
    let mut violations = Vec::new();
    for (pair, (y, x)) in pairs.iter().zip(answers[0].iter().zip(&answers[1])) {
        if [y, x].into_iter().any(|reply| matches!(reply, Value::Error(_))) {
            continue;
        }
        let number = |reply: &Value| {
            origin_order::check_text(&pair.label(), cluster, reply.text().as_deref())
        };
        match (number(y), number(x)) {
            (Ok(y), Ok(x)) => {
                // A read that finds nothing does not test the order.
                shared.looks.fetch_add(u64::from(x > 0), Relaxed);
                let sent = pair.progress.lock().sent;
                let seen = seen.entry(pair.name.clone()).or_default();
                violations.extend(seen.look(&pair.label(), cluster, (y, x), sent));
            }
            (Err(violation), _) | (_, Err(violation)) => violations.push(violation),
        }
    }
    violations
}
