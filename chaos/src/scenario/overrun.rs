//! An outage beyond the backlog budget: the other clusters purge their logs, so a full sync is
//! needed.
//!
//! The connected clusters overwrite the same keys until they have written `--times` the budget, and
//! delete `--deletes` keys. Logs and directories must stop growing beyond twice the budget, and no
//! deleted key may reappear. With `--fence-after`, the others fence the cluster and collect their
//! deletes, and it rejoins with its data.

use super::Report;
use super::meters::{LOG_DISK, LOGGED_BYTES, MERGED_ROWS, Meters, SYNCER_SNAPSHOTS};
use super::outage::{LOOK_PERIOD, MIB, PERIOD, are_live};
use super::trial::{Settings, Trial};
use super::world::{self, LinkView, World};
use crate::checkers::Violation;
use crate::resp::Value;
use crate::workload::text;
use flotilla_topology::ids::Role;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use std::time::{Duration, Instant};

const NO_RESURRECTION: &str = "no_resurrection";
/// Two purges, since a syncer may hold all that the first one takes. Each waits for `raft.purge_patience_ms` (30 s)
/// and `raft.append_stall_ms` (10 s) at most.
const PURGE_WAIT_MAX: Duration = Duration::from_secs(80);
/// Deleted keys that are looked for at a time while a cluster comes back.
const LOOKS: u64 = 200;
/// What each living cluster writes for a group whose budget is an age: logs are purged in steps of
/// this order, and syncers hold some tens of mebibytes for a peer.
const AGED_BYTES: u64 = 24 << 20;
/// Disk usage must level off once this multiple of the budget has been written.
const LEVEL_FROM: f64 = 2.0;
/// How much the later half of the samples may be above the earlier half: files of the log are
/// recycled, those of the data compacted, both in steps of tens of mebibytes.
const GROWTH_MAX: f64 = 1.25;
const GROWTH_STEP: u64 = 128 << 20;
/// Fewer samples in a half say nothing.
const HALF_MIN: usize = 3;

/// How much is written beyond a budget.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Overrun {
    /// Keys that are overwritten again and again.
    pub keys: u64,
    /// Size of their values.
    pub value_bytes: usize,
    /// Keys that are deleted meanwhile.
    pub deletes: u64,
    /// How many times the budget is written.
    pub times: f64,
    /// How long the cut lasts at least.
    pub hold: Duration,
}

impl Default for Overrun {
    /// Just enough to force a log purge.
    fn default() -> Self {
        let (keys, value_bytes, deletes) = (1000, 32 << 10, 1000);
        Overrun { keys, value_bytes, deletes, times: 1.5, hold: Duration::ZERO }
    }
}

/// One sample of the connected clusters while they overwrite keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Sample {
    /// Payload written so far.
    written: u64,
    /// The largest log on disk of any node.
    log: u64,
    /// The largest data directory of any node.
    data: u64,
}

/// Cuts one cluster off until its budget is exceeded, under load: the others' disks must stop
/// growing, it must get a full sync on its return, and nothing deleted may reappear.
pub async fn overrun(world: &dyn World, seed: u64, size: &Overrun, settings: &Settings) -> Report {
    let mut rng = SmallRng::seed_from_u64(seed);
    let mut trial = Trial::begin(world, "overrun", seed, settings).await;
    trial.strike_overrun(size, &mut rng).await;
    trial.finish().await
}

/// The state of one outage beyond the budget.
pub(super) struct Away {
    pub(super) victim: String,
    pub(super) living: Vec<String>,
    /// Start of the names of its keys.
    prefix: String,
    nodes: Vec<String>,
    syncers: Vec<String>,
    pub(super) size: Overrun,
}

impl Away {
    fn doomed(&self, number: u64) -> String {
        format!("{}:doomed:{number}", self.prefix)
    }
}

impl Trial<'_> {
    /// See [`overrun`].
    pub(super) async fn strike_overrun(&mut self, size: &Overrun, rng: &mut SmallRng) {
        let clusters = self.clusters();
        let Some(budget) = self.world.backlog() else {
            return self.violated(
                "this scenario needs a small backlog budget: give --backlog-budget".to_owned(),
            );
        };
        let Some(victim) = clusters.choose(rng).cloned() else { return };
        let living: Vec<String> = clusters.into_iter().filter(|one| *one != victim).collect();
        let members = self.world.members();
        let away = Away {
            prefix: format!("away:{}:{}", self.mark, self.began.elapsed().as_micros()),
            nodes: world::of_role(&members, Role::Node, &living),
            syncers: world::of_role(&members, Role::Syncer, std::slice::from_ref(&victim)),
            victim,
            living,
            size: *size,
        };
        self.write_doomed(&away).await;
        let model = self.begin_model().await;
        let mut meters = Meters::new(self.world.census()).await;
        let merged = meters.total(MERGED_ROWS, &away.syncers);
        self.tell(format!("cut {} off", away.victim));
        for (from, to) in world::around(&members, &away.victim) {
            self.done(self.world.cut(&from, &to));
        }
        let cut = Instant::now();
        self.change_model(&model, &self.clusters()).await;
        self.delete_doomed(&away).await;
        // So long that most of what was written since the cut is too old.
        let aged = budget.age < Duration::from_secs(600);
        let (bytes, hold) = match aged {
            true => (AGED_BYTES * away.living.len() as u64, size.hold.max(4 * budget.age)),
            false => (budget.bytes, size.hold),
        };
        let enough = (bytes as f64 * budget.groups as f64 * size.times) as u64;
        let snapshots = meters.total(SYNCER_SNAPSHOTS, &away.nodes);
        let samples = self.overwrite(&away, &mut meters, (enough, cut + hold)).await;
        self.judge_growth(&samples, bytes * budget.groups);
        if away.living.len() == 1 && self.is_sound() && !meters.is_blind() {
            self.await_purge(&away, &mut meters, snapshots).await;
        }
        let together = self.world.fences_together() && away.living.len() > 1;
        if together {
            self.await_given_up(&away).await;
        }
        // A cluster that was not fenced needs no new incarnation, so those steps would be wrong.
        let together = together && self.fenced;
        self.change_model(&model, &self.clusters()).await;
        self.tell(format!("heal, {:.1?} after the cut", cut.elapsed()));
        self.done(self.world.heal());
        let gate = self.gates[&away.victim].clone();
        let shut = if together { Some(gate.shut().await) } else { None };
        if together {
            self.begin_another_life(&away).await;
        }
        let back = self.await_return(&away).await;
        drop(shut);
        meters.look().await;
        let rows = meters.total(MERGED_ROWS, &away.syncers) - merged;
        self.tell(format!("full sync sent {rows} rows to {}", away.victim));
        if rows == 0 && !meters.is_blind() {
            let written = samples.last().map_or(0, |sample| sample.written) as f64 / MIB;
            self.over_budget(format!(
                "no full sync was needed although {written:.0} MiB were written during the cut"
            ));
        }
        // A key whose delete has not arrived yet is not a resurrection.
        for place in if back { self.clusters() } else { away.living.clone() } {
            self.look_for_doomed(&away, &place, 0..size.deletes).await;
        }
        if back {
            self.check_model(model).await;
        }
        self.more_writes(&self.clusters(), self.settings.writes).await;
    }

    async fn write_doomed(&mut self, away: &Away) {
        let clusters = self.clusters();
        let share = away.size.deletes.div_ceil(clusters.len() as u64);
        for (place, cluster) in (0..).zip(&clusters) {
            let numbers = place * share..away.size.deletes.min((place + 1) * share);
            let set = |number| vec!["SET".to_owned(), away.doomed(number), "v".to_owned()];
            let written = self.bulk(cluster).write(numbers, set).await;
            self.done(written.map_err(anyhow::Error::msg));
        }
        self.await_crossing(&clusters, self.settings.patience).await;
        self.tell(format!(
            "{} keys to be deleted later are replicated everywhere",
            away.size.deletes
        ));
    }

    /// Each connected cluster deletes its share of the keys, and sees them absent.
    async fn delete_doomed(&mut self, away: &Away) {
        let share = away.size.deletes.div_ceil(away.living.len() as u64);
        for (place, cluster) in (0..).zip(&away.living) {
            let numbers = place * share..away.size.deletes.min((place + 1) * share);
            let del = |number| vec!["DEL".to_owned(), away.doomed(number)];
            let deleted = self.bulk(cluster).write(numbers, del).await;
            self.done(deleted.map_err(anyhow::Error::msg));
        }
        self.await_crossing(&away.living, self.settings.patience).await;
        self.tell(format!("{} keys are deleted in {}", away.size.deletes, away.living.join(", ")));
        for place in &away.living {
            self.look_for_doomed(away, place, 0..away.size.deletes).await;
        }
    }

    async fn look_for_doomed(&mut self, away: &Away, place: &str, numbers: std::ops::Range<u64>) {
        let judge = |number: u64, reply: &Value| {
            let found = reply.text()?;
            let (key, victim) = (away.doomed(number), &away.victim);
            Some(format!("{key}: {place} reads `{found}`, deleted while {victim} was away"))
        };
        let get = |number| vec!["GET".to_owned(), away.doomed(number)];
        match self.bulk(place).each(numbers, get, judge).await {
            Ok(back) => {
                for what in back {
                    self.violation(Violation { invariant: NO_RESURRECTION, what });
                }
            }
            Err(why) => self.violated(format!("{place}: {why}")),
        }
    }

    /// The connected clusters overwrite the same keys until both the volume and the time are
    /// reached.
    async fn overwrite(
        &mut self,
        away: &Away,
        meters: &mut Meters,
        (enough, late): (u64, Instant),
    ) -> Vec<Sample> {
        let size = away.size;
        let mut samples: Vec<Sample> = Vec::new();
        let (mut written, logged) = (0, meters.total(LOGGED_BYTES, &away.nodes));
        while (written < enough || Instant::now() < late) && self.is_sound() {
            self.overwrite_once(away, written).await;
            written += size.keys * size.value_bytes as u64;
            meters.look().await;
            let log = meters.most(LOG_DISK, &away.nodes);
            samples.push(Sample { written, log, data: meters.largest_data(&away.nodes) });
        }
        let logged = meters.total(LOGGED_BYTES, &away.nodes) - logged;
        if let Some(last) = samples.last() {
            self.tell(format!(
                "{:.0} MiB overwritten in {} rounds; {:.0} MiB appended to the logs of {} nodes; \
                 largest remaining log {:.0} MiB, largest data directory {:.0} MiB",
                written as f64 / MIB,
                samples.len(),
                logged as f64 / MIB,
                away.nodes.len(),
                last.log as f64 / MIB,
                last.data as f64 / MIB
            ));
        }
        samples
    }

    /// Each key once, with values that `seed` gives.
    async fn overwrite_once(&mut self, away: &Away, seed: u64) {
        let size = away.size;
        let share = size.keys.div_ceil(away.living.len() as u64);
        let writes = (0u64..).zip(&away.living).map(|(place, cluster)| {
            let bulk = self.bulk(cluster).sized(size.value_bytes);
            let numbers = place * share..size.keys.min((place + 1) * share);
            let set = move |number| {
                let value = text(seed.wrapping_add(number), size.value_bytes);
                vec!["SET".to_owned(), format!("{}:over:{number}", away.prefix), value]
            };
            async move { bulk.write(numbers, set).await }
        });
        for result in futures::future::join_all(writes).await {
            self.done(result.map_err(anyhow::Error::msg));
        }
    }

    /// A syncer stalls when its only peer is away, and a purge waits for it for a while. Keeps
    /// writing slowly until it is behind a retained log: until [`SYNCER_SNAPSHOTS`] exceeds
    /// `before`.
    async fn await_purge(&mut self, away: &Away, meters: &mut Meters, before: u64) {
        let began = Instant::now();
        while meters.total(SYNCER_SNAPSHOTS, &away.nodes) == before {
            if began.elapsed() > PURGE_WAIT_MAX {
                return self.over_budget(format!(
                    "logs are still retained {PURGE_WAIT_MAX:?} after exceeding the backlog budget"
                ));
            }
            self.overwrite_once(away, began.elapsed().as_secs()).await;
            tokio::time::sleep(LOOK_PERIOD).await;
            meters.look().await;
        }
        self.tell(format!(
            "a log was purged past its syncer's position {:.1?} later",
            began.elapsed()
        ));
    }

    /// Beyond the budget neither logs nor data may go on growing.
    fn judge_growth(&mut self, samples: &[Sample], budget: u64) {
        let from = (budget as f64 * LEVEL_FROM) as u64;
        let level: Vec<&Sample> = samples.iter().filter(|sample| sample.written >= from).collect();
        let (early, late) = level.split_at(level.len() / 2);
        if early.len() < HALF_MIN {
            return self.tell("too few samples beyond the budget to tell whether disks grow");
        }
        type Of = fn(&Sample) -> u64;
        for (what, of) in [("log", (|one| one.log) as Of), ("data", |one| one.data)] {
            let most = |half: &[&Sample]| half.iter().map(|one| of(one)).max().unwrap_or_default();
            let (early, late) = (most(early), most(late));
            self.tell(format!(
                "{what} on disk after writing {LEVEL_FROM} times the budget: peak {:.0} MiB in \
                 the first half, {:.0} MiB in the second",
                early as f64 / MIB,
                late as f64 / MIB
            ));
            if late as f64 > early as f64 * GROWTH_MAX + GROWTH_STEP as f64 {
                self.over_budget(format!("{what} keeps growing, from {early} to {late} bytes"));
            }
        }
    }

    /// Waits until all links are live, and looks meanwhile for what was deleted. False, with a
    /// violation, if they do not become live.
    async fn await_return(&mut self, away: &Away) -> bool {
        let (healed, mut merged, mut first) = (Instant::now(), false, 0);
        loop {
            let links = self.world.links().await;
            if are_live(&links, away.living.len() + 1) {
                break;
            }
            merged |= links.iter().any(LinkView::merges);
            for place in &away.living {
                let last = away.size.deletes.min(first + LOOKS);
                self.look_for_doomed(away, place, first..last).await;
            }
            first = if first + LOOKS < away.size.deletes { first + LOOKS } else { 0 };
            if healed.elapsed() > self.settings.settle {
                let after = healed.elapsed();
                self.violated(format!("links not live {after:.1?} after the cut: {links:?}"));
                return false;
            }
            if !self.is_sound() {
                return false;
            }
            tokio::time::sleep(PERIOD).await;
        }
        let seen = if merged { "a full sync was reported" } else { "no full sync was reported" };
        self.tell(format!("all links are live {:.1?} after the cut, {seen}", healed.elapsed()));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{FakeWorld, quick};
    use super::*;

    async fn judged(samples: &[Sample]) -> Vec<String> {
        let world = FakeWorld::new(true).await;
        let mut trial = Trial::idle(&world, "by-hand", 1, &quick()).await;
        trial.judge_growth(samples, 100);
        trial.report.violations.iter().map(|one| one.what.clone()).collect()
    }

    #[tokio::test]
    async fn disks_that_grow_beyond_the_budget_are_told() {
        let grows = |step: u64| {
            let sample = move |n: u64| Sample { written: n * 50, log: n * step, data: 1 << 30 };
            (0..16).map(sample).collect::<Vec<_>>()
        };
        assert_eq!(judged(&grows(1 << 20)).await, Vec::<String>::new(), "within a step");
        let violations = judged(&grows(64 << 20)).await;
        assert!(
            violations.len() == 1 && violations[0].starts_with("log keeps growing, from"),
            "{violations:?}"
        );
        // Growth up to the budget is expected.
        assert_eq!(judged(&grows(64 << 20)[..4]).await, Vec::<String>::new());
    }
}
