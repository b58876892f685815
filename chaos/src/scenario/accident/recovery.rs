//! Waiting for clusters to recover, as a supervisor and an operator would.
//!
//! A damaged or restored node, and the processes of a rejoining cluster, are restarted up to three
//! times each. Any other exit fails the trial.

use crate::checkers::Violation;
use crate::checkers::status_is_true::Health;
use crate::resp::Value;
use crate::scenario::trial::Trial;
use crate::scenario::world::{self, Machines, World};
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant};

/// Pause between two checks of a condition.
pub(super) const PERIOD: Duration = Duration::from_millis(200);
/// A process that exits more often than this in one accident is in a crash loop.
const EXITS_MAX: usize = 3;

/// The processes that an accident allows to exit, with their exits so far.
pub(super) struct Supervisor {
    names: Vec<String>,
    exits: BTreeMap<String, usize>,
}

impl Supervisor {
    pub(super) fn of(names: Vec<String>) -> Supervisor {
        Supervisor { names, exits: BTreeMap::new() }
    }
}

/// Numbered string keys that an accident writes and checks itself.
pub(super) struct Keys {
    prefix: String,
    numbers: Range<u64>,
}

impl Keys {
    fn command(&self, name: &str, number: u64, arguments: &[&str]) -> Vec<String> {
        let words = [name.to_owned(), format!("{}:{number}", self.prefix)].into_iter();
        words.chain(arguments.iter().map(|word| (*word).to_owned())).collect()
    }
}

/// Calls `attempt` until it succeeds. After `timeout`, returns its last error.
pub(in crate::scenario) async fn retry<T>(
    timeout: Duration,
    mut attempt: impl AsyncFnMut() -> Result<T, String>,
) -> Result<T, String> {
    let deadline = Instant::now() + timeout;
    loop {
        match attempt().await {
            Err(_) if Instant::now() < deadline => tokio::time::sleep(PERIOD).await,
            result => return result,
        }
    }
}

/// The problems that status lists, for each cluster that has any.
pub(super) async fn problems(world: &dyn World) -> Vec<String> {
    let Some(source) = world.status_source() else { return vec![] };
    let mut problems = Vec::new();
    for cluster in world::clusters(&world.members()).keys() {
        if let Health::Problem(problem) = source(cluster).await {
            problems.push(format!("{cluster}: {problem}"));
        }
    }
    problems
}

impl Trial<'_> {
    /// Runs `work`, restarting supervised processes that exit meanwhile. Returns false, with a
    /// violation, if the work fails, a process is in a crash loop or any other process exits.
    pub(super) async fn supervised(
        &mut self,
        machines: &dyn Machines,
        supervisor: &mut Supervisor,
        work: impl Future<Output = Result<(), String>>,
    ) -> bool {
        tokio::pin!(work);
        loop {
            let result = tokio::time::timeout(PERIOD, &mut work).await;
            if !self.restart_exited(machines, supervisor).await {
                return false;
            }
            match result {
                Ok(Ok(())) => return true,
                Ok(Err(why)) => {
                    self.violated(why);
                    return false;
                }
                Err(_still_running) => {}
            }
        }
    }

    async fn restart_exited(
        &mut self,
        machines: &dyn Machines,
        supervisor: &mut Supervisor,
    ) -> bool {
        let mut expected = true;
        for death in self.world.unexpected_deaths() {
            let Some(name) = world::who_died(&death, &supervisor.names) else {
                self.violated(format!("unexpected process exit: {death}"));
                expected = false;
                continue;
            };
            self.tell(format!("{death}, which ends with: {}", machines.last_log_line(name)));
            let exits = supervisor.exits.entry(name.clone()).or_default();
            *exits += 1;
            if *exits > EXITS_MAX {
                self.violated(format!("{name} has exited {exits} times and does not recover"));
                expected = false;
            } else {
                self.restart(name).await;
            }
        }
        expected
    }

    /// Waits until every status is healthy, every process is up and every link is live. That must
    /// hold for `Settings::fault` without a break, because PD reports what it heard a moment ago.
    pub(super) async fn await_healthy(
        &mut self,
        machines: &dyn Machines,
        supervisor: &mut Supervisor,
    ) -> bool {
        let (world, stable, timeout) = (self.world, self.settings.fault, self.settings.settle);
        let began = Instant::now();
        let (mut healthy_since, mut last) = (None, String::new());
        let healthy = retry(timeout + stable, async || {
            let missing = [problems(world).await, machines.missing().await].concat();
            if !missing.is_empty() {
                (healthy_since, last) = (None, missing.join("; "));
            } else if healthy_since.get_or_insert_with(Instant::now).elapsed() >= stable {
                return Ok(());
            }
            Err(format!("the clusters are not healthy after {timeout:?}: {last}"))
        });
        let recovered = self.supervised(machines, supervisor, healthy).await;
        if recovered {
            self.tell(format!("healthy after {:.1?}", began.elapsed().saturating_sub(stable)));
        }
        recovered
    }

    /// `count` keys whose names contain `purpose` and belong to this trial.
    pub(super) fn keys(&self, purpose: &str, count: u64) -> Keys {
        Keys { prefix: format!("{purpose}:{}", self.mark), numbers: 0..count }
    }

    /// Runs an idempotent command on each of the keys.
    pub(super) async fn write_keys(
        &mut self,
        cluster: &str,
        command: &str,
        keys: &Keys,
        arguments: &[&str],
    ) {
        let command = |number| keys.command(command, number, arguments);
        if let Err(why) = self.bulk(cluster).write(keys.numbers.clone(), command).await {
            self.violated(format!("{cluster}: {why}"));
        }
    }

    /// Checks that every cluster holds `expected` under each of the keys.
    pub(super) async fn expect_keys(&mut self, keys: &Keys, expected: Option<&str>) {
        let invariant = if expected.is_some() { "acked_survives" } else { "no_resurrection" };
        for cluster in self.clusters() {
            let judge = |number: u64, reply: &Value| {
                let (found, prefix) = (reply.text(), &keys.prefix);
                (found.as_deref() != expected).then(|| {
                    format!("{prefix}:{number}: {cluster} reads {found:?} instead of {expected:?}")
                })
            };
            let get = |number| keys.command("GET", number, &[]);
            match self.bulk(&cluster).each(keys.numbers.clone(), get, judge).await {
                Ok(wrong) => {
                    // The keys were written together, so one example is enough.
                    if let Some(what) = wrong.into_iter().next() {
                        self.violation(Violation { invariant, what });
                    }
                }
                Err(why) => self.violated(format!("{cluster}: {why}")),
            }
        }
    }
}
