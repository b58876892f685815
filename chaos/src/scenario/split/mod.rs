//! `split`: a namespace is split under load, once per round. Each round kills the command, the
//! leader of a parent or of a child, or PD, in one state of the split.
//!
//! The command continues while the victim is down or after its restart, or the split is cancelled.
//! The round then repeats the command until it succeeds. Besides the usual invariants:
//!
//! * Writes continue while the victim is down, unless that is PD and a pause may have begun.
//! * A cancelled split leaves the old groups, and a successful command the new ones.
//! * The other groups are dropped, and keys from before the first split keep their values.
//!
//! A kill comes at a random moment, or while `FLOTILLA_SPLIT_STOP_AT` holds the command in one
//! state. It does not count if that state had already ended. A seed runs three rounds in a fresh
//! cluster, and the last lines of a run list the kills that were covered.

pub(super) mod command;
mod fault;

pub use fault::SplitFault;

use super::Report;
use super::trial::{Settings, Trial};
use super::world::{self, Machines, World};
use crate::resp::Value;
use crate::workload::text;
use anyhow::{Context, Error, Result, bail, ensure};
use command::SplitCommand;
use fault::{Moment, Victim};
use flotilla_topology::api::{ClusterMap, GroupInfo};
use flotilla_topology::ids::Role;
use flotilla_topology::policy::SplitPhase;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use std::path::Path;
use std::time::{Duration, Instant};

/// The namespace that the workloads use.
const NAMESPACE: &str = "default";
/// The keys that are written before the first split, so that a copy takes several steps.
const KEYS: u64 = 2000;
const VALUE_BYTES: usize = 2048;
/// The latest random kill, in milliseconds after the copy has begun.
const RANDOM_DELAY_MAX_MS: u64 = 800;
/// One in this many splits that are stopped before the swap is cancelled.
const SPLITS_PER_CANCEL: u32 = 4;
/// How often the command is repeated after the victim is back.
const REPEATS_MAX: usize = 3;
const POLL_PERIOD: Duration = Duration::from_millis(200);

/// Splits the only namespace of a world once for each fault, with the command's output in `log`.
/// Also returns the faults whose kill fell into its state: a pause can time out before the kill.
pub async fn split(
    world: &dyn World,
    seed: u64,
    faults: &[SplitFault],
    log: &Path,
    settings: &Settings,
) -> (Report, Vec<SplitFault>) {
    let mut trial = Trial::begin(world, "split", seed, settings).await;
    let (Some(cluster), Some(machines)) = (trial.cluster_of_three(), world.machines()) else {
        trial.violated("split needs three nodes and the operator's command line".to_owned());
        return (trial.finish().await, Vec::new());
    };
    let rng = SmallRng::seed_from_u64(seed);
    let mut rounds = Rounds { trial, machines, cluster, log, rng, covered: Vec::new() };
    let result = rounds.run(faults).await;
    if result.is_err() {
        let map = rounds.map().await.map(|map| describe(&map));
        rounds.trial.tell(map.unwrap_or_else(|error| format!("{error:#}")));
    }
    rounds.trial.done(result);
    (rounds.trial.finish().await, rounds.covered)
}

struct Rounds<'a> {
    trial: Trial<'a>,
    machines: &'a dyn Machines,
    cluster: String,
    log: &'a Path,
    rng: SmallRng,
    covered: Vec<SplitFault>,
}

impl Rounds<'_> {
    async fn run(&mut self, faults: &[SplitFault]) -> Result<()> {
        let bulk = self.trial.bulk(&self.cluster);
        let key = |number: u64| format!("before:{number}");
        let set = |number: u64| vec!["SET".to_owned(), key(number), text(number, VALUE_BYTES)];
        let get = |number: u64| vec!["GET".to_owned(), key(number)];
        let judge = |number: u64, reply: &Value| {
            let value = reply.text().unwrap_or_else(|| "nil".to_owned());
            (value != text(number, VALUE_BYTES)).then(|| format!("{} is {value:.20}", key(number)))
        };
        bulk.write(0..KEYS, set).await.map_err(Error::msg)?;
        for fault in faults {
            if !self.trial.is_sound() {
                break;
            }
            self.round(*fault).await.with_context(|| format!("round {fault}"))?;
            let wrong = bulk.each(0..KEYS, get, judge).await.map_err(Error::msg)?;
            ensure!(wrong.is_empty(), "round {fault} changed values: {}", wrong.join(", "));
        }
        Ok(())
    }

    async fn round(&mut self, fault: SplitFault) -> Result<()> {
        let before = self.map().await?;
        let parents = before.groups.len();
        let children = if parents == 1 { self.rng.random_range(2..=3) } else { parents * 2 };
        self.trial.tell(format!("round {fault}: from {parents} to {children} partitions"));
        self.await_dry_run(children).await?;

        let flags = format!("--partitions {children} --yes");
        let stop_at = Some(fault.moment.stop_at());
        let mut command =
            SplitCommand::start(self.machines, NAMESPACE, &flags, stop_at, self.log).await?;
        let cancels = fault.moment < Moment::Swapped && self.rng.random_ratio(1, SPLITS_PER_CANCEL);
        let killed = self.kill(fault, &before, &mut command).await?;
        if cancels {
            command.kill().await?;
        } else if killed.is_some() && self.rng.random_ratio(2, 3) {
            self.trial.tell("the command continues while the victim is down");
            command.resume();
        }
        self.recover(fault, killed).await;
        let (is_done, event) = command.finish().await?;
        self.trial.tell(event);

        if cancels {
            self.repeat("--cancel").await?;
            self.expect_groups(parents).await?;
            self.await_dry_run(children).await?;
        }
        if !is_done {
            self.repeat(&flags).await?;
        }
        self.expect_groups(children).await
    }

    /// Kills the victim. Returns its name, unless it is the command.
    async fn kill(
        &mut self,
        fault: SplitFault,
        before: &ClusterMap,
        command: &mut SplitCommand,
    ) -> Result<Option<String>> {
        if fault.moment == Moment::Random {
            command.resume();
            let delay = self.rng.random_range(0..RANDOM_DELAY_MAX_MS);
            tokio::time::sleep(Duration::from_millis(delay)).await;
        }
        let map = self.map().await?;
        let is_in_state = match fault.moment {
            Moment::Copying => phase(&map) == Some(SplitPhase::Copying),
            Moment::Paused | Moment::Frozen | Moment::Sealed => {
                phase(&map) == Some(SplitPhase::Pausing)
            }
            Moment::Swapped => phase(&map) == Some(SplitPhase::Swapped),
            Moment::Random => command.is_running(),
        };
        let candidates: Vec<String> = match fault.victim {
            Victim::Command => Vec::new(),
            Victim::ParentLeader => {
                before.groups.iter().map(|old| leader(map.group(old.id).unwrap_or(old))).collect()
            }
            Victim::ChildLeader => {
                map.groups.iter().filter(|it| before.group(it.id).is_none()).map(leader).collect()
            }
            Victim::Pd => {
                world::of_role(&self.trial.world.members(), Role::Pd, &self.trial.clusters())
            }
        };
        let name = candidates.choose(&mut self.rng).cloned();
        ensure!(name.is_some() || fault.victim == Victim::Command, "the victim does not exist");
        let shown = name.as_deref().unwrap_or("the command");
        self.trial.tell(format!("kill -9 {shown}; {}", describe(&map)));
        match &name {
            Some(name) => self.trial.world.kill(name).await?,
            None => command.kill().await?,
        }
        self.covered.extend(is_in_state.then_some(fault));
        Ok(name)
    }

    /// Lets the fault last, and restarts the killed server.
    async fn recover(&mut self, fault: SplitFault, killed: Option<String>) {
        // Only PD ends a pause, and a node may not have heard of the swap.
        let waits_for_pd = fault.victim == Victim::Pd && fault.moment != Moment::Copying;
        let serving = if waits_for_pd { Vec::new() } else { self.trial.clusters() };
        self.trial.hold(&serving).await;
        if let Some(name) = killed {
            self.trial.restart(&name).await;
        }
        self.trial.settle().await;
    }

    async fn execute(&self, flags: &str) -> Result<(bool, String)> {
        SplitCommand::start(self.machines, NAMESPACE, flags, None, self.log).await?.finish().await
    }

    /// Waits until PD would start a split. After a restart it first needs the nodes' reports.
    async fn await_dry_run(&self, partitions: usize) -> Result<()> {
        let (flags, began) = (format!("--partitions {partitions} --dry-run"), Instant::now());
        while let (false, event) = self.execute(&flags).await? {
            ensure!(began.elapsed() < self.trial.settings.patience, "{flags}: {event}");
            tokio::time::sleep(POLL_PERIOD).await;
        }
        Ok(())
    }

    async fn repeat(&mut self, flags: &str) -> Result<()> {
        for _ in 0..REPEATS_MAX {
            let (is_done, event) = self.execute(flags).await?;
            self.trial.tell(format!("{flags}: {event}"));
            if is_done {
                return Ok(());
            }
            self.trial.settle().await;
        }
        bail!("`namespace split {flags}` failed {REPEATS_MAX} times with every process running")
    }

    /// The namespace must have this many groups now. They must serve, and all others must go.
    async fn expect_groups(&mut self, count: usize) -> Result<()> {
        let map = self.map().await?;
        let namespace = map.namespace_named(NAMESPACE).context("the namespace is gone")?;
        let found = map.groups_of(namespace.id).count();
        ensure!(found == count, "the command succeeded with {found} groups instead of {count}");
        let (clusters, writes) = (self.trial.clusters(), self.trial.settings.writes);
        self.trial.more_writes(&clusters, writes).await;
        let (began, timeout) = (Instant::now(), self.trial.settings.settle);
        while phase(&self.map().await?).is_some() {
            ensure!(began.elapsed() < timeout, "the unused groups remain after {timeout:?}");
            tokio::time::sleep(POLL_PERIOD).await;
        }
        self.trial.settle().await;
        Ok(())
    }

    async fn map(&self) -> Result<ClusterMap> {
        self.machines.cluster_map(&self.cluster).await
    }
}

fn phase(map: &ClusterMap) -> Option<SplitPhase> {
    map.namespaces.iter().find_map(|namespace| Some(namespace.options.split?.phase))
}

/// PD may not have heard of a new group's first election, which its preferred leader starts.
fn leader(group: &GroupInfo) -> String {
    group.leader.as_ref().map_or(&group.preferred_leader, |leader| &leader.node).clone()
}

fn describe(map: &ClusterMap) -> String {
    let groups = map.groups.iter().map(|group| {
        let role = map.split_order(group.namespace).role;
        let node = group.leader.as_ref().map_or("no known node", |leader| leader.node.as_str());
        format!("{} {role:?} on {node}", group.id)
    });
    format!("the map of {:?} has the groups {}", map.epoch, Vec::from_iter(groups).join(", "))
}
