//! The deleted-key workload for `checkers::no_resurrection`. Each key is written once, seen in
//! every cluster, deleted, seen absent in every cluster, and then read repeatedly.
//!
//! One cluster at a time changes a subject: one writes it, and once all have returned it, one
//! deletes it. A write with an unknown outcome could take effect after the delete, so its subject
//! is abandoned. A delete can be retried any number of times.

use super::client::Outcome;
use super::door::{Closed, Door, Doorway, Oddities, meaning, words};
use super::finals;
use crate::checkers::Violation;
use crate::checkers::no_resurrection::{Deaths, Subject};
use crate::resp::Value;
use parking_lot::Mutex;
use rand::RngExt;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// The most subjects that are not yet absent everywhere. A cut link stalls them all.
const ALIVE_MAX: usize = 64;
/// Gone subjects that stay under watch.
const GONE_MAX: usize = 2000;
/// Gone subjects that each cluster is asked for at a time.
const LOOKS_PER_ROUND: usize = 20;
/// Pause of each cluster's task between two rounds, about.
const PAUSE: Duration = Duration::from_millis(50);
/// The TTL in milliseconds that an expiring key gets once all clusters have returned it.
const EXPIRY_MS: &str = "200";
/// The most violations kept, since each tends to recur.
const VIOLATIONS_MAX: usize = 20;

/// The running workload, with one task per cluster.
pub struct Graves {
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
    stop: CancellationToken,
}

/// The workload's results.
pub struct GravesRan {
    /// The resurrections seen during the run.
    pub violations: Vec<Violation>,
    /// Subjects that were seen gone everywhere.
    pub buried: u64,
    /// Errors that no server should give.
    pub unexpected: Vec<String>,
    gone: Vec<Subject>,
}

/// How a subject is created and removed.
#[derive(Debug, Clone, Copy)]
enum Kind {
    /// SET, DEL.
    Text,
    /// HSET, HDEL; another field of the hash stays.
    Field,
    /// INCR, DEL.
    Counter,
    /// SET, PEXPIRE.
    Lapsing,
}

const KINDS: [Kind; 4] = [Kind::Text, Kind::Field, Kind::Counter, Kind::Lapsing];

struct Lifecycle {
    kind: Kind,
    stage: Stage,
}

enum Stage {
    /// This cluster shall write it.
    Unborn(String),
    /// These clusters have returned it.
    Spreading(BTreeSet<String>),
    /// This cluster shall delete it.
    Condemned(String),
    /// It was deleted: `Deaths` knows the rest.
    Dying,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Act {
    Write,
    Look,
    Delete,
}

struct Shared {
    prefix: String,
    clusters: Vec<String>,
    began: Instant,
    born: AtomicU64,
    /// Deletions seen in every cluster, per kind of key.
    buried: [AtomicU64; KINDS.len()],
    oddities: Oddities,
    yard: Mutex<Yard>,
}

struct Yard {
    alive: BTreeMap<Subject, Lifecycle>,
    deaths: Deaths,
    violations: Vec<Violation>,
    /// Each cluster's read position in the list of absent subjects.
    rounds: BTreeMap<String, usize>,
}

impl Graves {
    /// Starts a task in each cluster. Must be called inside a tokio runtime.
    pub fn start(
        clusters: &BTreeMap<String, Doorway>,
        prefix: impl Into<String>,
        seed: u64,
    ) -> Graves {
        let shared = Arc::new(Shared {
            prefix: prefix.into(),
            clusters: clusters.keys().cloned().collect(),
            began: Instant::now(),
            born: AtomicU64::new(0),
            buried: Default::default(),
            oddities: Oddities::default(),
            yard: Mutex::new(Yard {
                alive: BTreeMap::new(),
                deaths: Deaths::new(clusters.len(), GONE_MAX, seed),
                violations: vec![],
                rounds: BTreeMap::new(),
            }),
        });
        let stop = CancellationToken::new();
        let mut tasks = JoinSet::new();
        for (number, (cluster, way)) in clusters.iter().enumerate() {
            let door = Door::new(way, seed.wrapping_add(number as u64), &shared.oddities);
            tasks.spawn(run(shared.clone(), cluster.clone(), door, stop.clone()));
        }
        Graves { shared, tasks, stop }
    }

    /// Whether a resurrection has been seen.
    pub fn is_broken(&self) -> bool {
        !self.shared.yard.lock().violations.is_empty()
    }

    /// Subjects that were seen gone everywhere so far.
    pub fn buried(&self) -> u64 {
        self.shared.buried.iter().map(|count| count.load(Relaxed)).sum()
    }

    /// The lowest such count among strings, fields, counters and expiring keys.
    pub fn least_buried(&self) -> u64 {
        self.shared.buried.iter().map(|count| count.load(Relaxed)).min().unwrap_or_default()
    }

    /// The resurrections seen so far.
    pub fn violations(&self) -> Vec<Violation> {
        self.shared.yard.lock().violations.clone()
    }

    /// Lets every task finish its round.
    pub async fn stop(mut self) -> GravesRan {
        self.stop.cancel();
        while let Some(task) = self.tasks.join_next().await {
            task.expect("a probe does not panic");
        }
        let yard = self.shared.yard.lock();
        GravesRan {
            violations: yard.violations.clone(),
            buried: self.buried(),
            unexpected: self.shared.oddities.lines(),
            gone: yard.deaths.gone().to_vec(),
        }
    }
}

impl GravesRan {
    /// Looks once more for everything that is gone, in one cluster.
    pub async fn check_finals(
        &self,
        cluster: &str,
        addresses: &[String],
        patience: Duration,
    ) -> Result<Vec<Violation>, String> {
        let found = finals::read(None, &self.gone, addresses, patience).await?;
        // Use a checker that has seen them all absent, so any value found is a resurrection.
        let mut deaths = Deaths::new(1, self.gone.len().max(1), 0);
        let later = Duration::from_nanos(1);
        let check = |subject: &Subject| {
            deaths.deleted(subject.clone());
            deaths.saw(cluster, subject, (Duration::ZERO, Duration::ZERO), None);
            let value = found.get(subject).and_then(Option::as_deref);
            deaths.saw(cluster, subject, (later, later), value)
        };
        let found = self.gone.iter().filter_map(check).take(VIOLATIONS_MAX);
        let in_the_end = |violation: Violation| Violation {
            what: format!("in the end, {}", violation.what),
            ..violation
        };
        Ok(found.map(in_the_end).collect())
    }
}

async fn run(shared: Arc<Shared>, cluster: String, mut door: Door, stop: CancellationToken) {
    while !stop.is_cancelled() {
        let inside = door.gate.pass().await;
        shared.give_birth(&cluster, &mut door);
        let tasks = shared.tasks(&cluster);
        let commands: Vec<Vec<String>> = tasks.iter().map(command).collect();
        let asked = shared.began.elapsed();
        match door.pipeline(&commands).await {
            Ok(replies) => {
                for ((subject, kind, act), reply) in tasks.into_iter().zip(replies) {
                    shared.answered(&cluster, (subject, kind, act), reply, asked, &mut door);
                }
            }
            Err(Closed::NotSent) => {}
            Err(Closed::Unknown) => {
                let mut yard = shared.yard.lock();
                for (subject, _, _) in tasks.iter().filter(|(_, _, act)| *act == Act::Write) {
                    yard.alive.remove(subject);
                }
            }
        }
        drop(inside);
        door.pause(PAUSE).await;
    }
}

type Task = (Subject, Kind, Act);

impl Shared {
    fn give_birth(&self, cluster: &str, door: &mut Door) {
        let mut yard = self.yard.lock();
        if yard.alive.len() >= ALIVE_MAX {
            return;
        }
        let number = self.born.fetch_add(1, Relaxed);
        let kind = KINDS[door.rng.random_range(0..KINDS.len())];
        let field = matches!(kind, Kind::Field).then(|| "f".to_owned());
        let subject = (format!("{}:{number}", self.prefix), field);
        yard.alive.insert(subject, Lifecycle { kind, stage: Stage::Unborn(cluster.to_owned()) });
    }

    /// What a cluster has to do next.
    fn tasks(&self, cluster: &str) -> Vec<Task> {
        let mut yard = self.yard.lock();
        let Yard { alive, deaths, rounds, .. } = &mut *yard;
        let act = |(subject, lifecycle): (&Subject, &Lifecycle)| {
            let act = match &lifecycle.stage {
                Stage::Unborn(writer) if writer == cluster => Act::Write,
                Stage::Spreading(seen) if !seen.contains(cluster) => Act::Look,
                Stage::Condemned(by) if by == cluster => Act::Delete,
                Stage::Dying if deaths.is_missing(cluster, subject) => Act::Look,
                _ => return None,
            };
            Some((subject.clone(), lifecycle.kind, act))
        };
        let mut tasks: Vec<Task> = alive.iter().filter_map(act).collect();
        let gone = deaths.gone();
        let round = rounds.entry(cluster.to_owned()).or_default();
        for place in *round..*round + LOOKS_PER_ROUND.min(gone.len()) {
            // What is read does not depend on the kind.
            tasks.push((gone[place % gone.len()].clone(), Kind::Text, Act::Look));
        }
        *round += LOOKS_PER_ROUND;
        tasks
    }

    fn answered(
        &self,
        cluster: &str,
        (subject, _, act): Task,
        reply: Value,
        asked: Duration,
        door: &mut Door,
    ) {
        let mut yard = self.yard.lock();
        let Yard { alive, deaths, violations, .. } = &mut *yard;
        if act == Act::Look {
            if matches!(reply, Value::Error(_)) {
                return;
            }
            let found = reply.text();
            if let Some(lifecycle) = alive.get_mut(&subject)
                && let Stage::Spreading(seen) = &mut lifecycle.stage
            {
                if found.is_some() {
                    seen.insert(cluster.to_owned());
                }
                if seen.len() == self.clusters.len() {
                    let by = door.rng.random_range(0..self.clusters.len());
                    lifecycle.stage = Stage::Condemned(self.clusters[by].clone());
                }
                return;
            }
            let times = (asked, self.began.elapsed());
            let seen = deaths.saw(cluster, &subject, times, found.as_deref());
            violations.extend(seen.filter(|_| violations.len() < VIOLATIONS_MAX));
            if !deaths.is_dying(&subject)
                && let Some(lifecycle) = alive.remove(&subject)
            {
                self.buried[lifecycle.kind as usize].fetch_add(1, Relaxed);
            }
            return;
        }
        let Some(lifecycle) = alive.get_mut(&subject) else { return };
        match (act, meaning(reply)) {
            (Act::Write, Outcome::Answered(_)) => {
                lifecycle.stage = Stage::Spreading(BTreeSet::new())
            }
            (Act::Delete, Outcome::Answered(_)) => {
                lifecycle.stage = Stage::Dying;
                deaths.deleted(subject);
            }
            (_, Outcome::Refused) | (Act::Delete, Outcome::Unknown) => {}
            _ => {
                alive.remove(&subject);
            }
        }
    }
}

fn command(((key, field), kind, act): &Task) -> Vec<String> {
    match (act, field, kind) {
        (Act::Look, None, _) => words(&["GET", key]),
        (Act::Look, Some(field), _) => words(&["HGET", key, field]),
        (Act::Write, Some(field), _) => words(&["HSET", key, field, "v", "stays", "v"]),
        (Act::Write, None, Kind::Counter) => words(&["INCR", key]),
        (Act::Write, None, _) => words(&["SET", key, "v"]),
        (Act::Delete, Some(field), _) => words(&["HDEL", key, field]),
        (Act::Delete, None, Kind::Lapsing) => words(&["PEXPIRE", key, EXPIRY_MS]),
        (Act::Delete, None, _) => words(&["DEL", key]),
    }
}
