//! An outage within the backlog budget, after which the cluster catches up from the logs.
//!
//! Halfway through, a syncer and a node of a connected cluster and a node of the isolated one are
//! killed and restarted. Writes must cross between the connected clusters within 20 s. With two
//! clusters there may be no full sync; with more, only to and from the isolated one.

use super::Report;
use super::meters::{MERGED_BYTES, MERGED_ROWS, Meters, SHIPPED_BYTES};
use super::trial::{Settings, Trial};
use super::world::{self, LinkView, World};
use crate::checkers::Violation;
use flotilla_topology::api::LinkState;
use flotilla_topology::ids::Role;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use std::time::{Duration, Instant};

const BUDGET: &str = "backlog_budget";
/// The polling interval for links and metrics.
pub(super) const PERIOD: Duration = Duration::from_millis(200);
/// The lag limit between the connected clusters, during any outage, return or restart. They wait at
/// most ten seconds for an absent cluster, and a few for a new syncer assignment.
const LIVING_LAG_MAX: Duration = Duration::from_secs(20);
/// The interval between checks of that lag.
pub(super) const LOOK_PERIOD: Duration = Duration::from_secs(5);
pub(super) const MIB: f64 = (1 << 20) as f64;

/// Isolates one cluster for `cut`, under load and within the backlog budget, and restarts processes
/// halfway. With two clusters, it must catch up without a full sync. With more, the others must not
/// wait for it, either during the cut or on its return.
pub async fn outage(world: &dyn World, seed: u64, cut: Duration, settings: &Settings) -> Report {
    let mut rng = SmallRng::seed_from_u64(seed);
    let mut trial = Trial::begin(world, "outage", seed, settings).await;
    let clusters = trial.clusters();
    let Some(victim) = clusters.choose(&mut rng).cloned() else { return trial.finish().await };
    let living: Vec<String> = clusters.iter().filter(|one| **one != victim).cloned().collect();
    let syncers = world::of_role(&world.members(), Role::Syncer, &clusters);
    let alive = world::of_role(&world.members(), Role::Syncer, &living);
    let mut meters = Meters::new(world.census()).await;
    let counted = |meters: &Meters| {
        [MERGED_BYTES, MERGED_ROWS, SHIPPED_BYTES].map(|name| meters.total(name, &syncers))
    };
    let (before, writes) = (counted(&meters), trial.writes());
    let among = meters.merged_between(&alive, &living);
    trial.tell(format!("cut {victim} off for {cut:?}"));
    for (from, to) in world::around(&world.members(), &victim) {
        trial.done(world.cut(&from, &to));
    }
    let (backlog, early) = trial.hold_outage((&victim, &living), cut, &mut meters, &mut rng).await;
    trial.tell(format!(
        "heal after {} writes during the cut; largest reported link backlog {:.1} MiB",
        trial.writes() - writes,
        backlog as f64 / MIB
    ));
    trial.done(world.heal());
    let late = trial.await_links(&victim, &living).await;
    meters.look().await;
    let among = meters.merged_between(&alive, &living) - among;
    let after = counted(&meters);
    let [bytes, rows, shipped] = [0, 1, 2].map(|n| after[n] - before[n]);
    trial.tell(format!(
        "sent {:.1} MiB of logs, and {bytes} bytes and {rows} rows by full sync",
        shipped as f64 / MIB
    ));
    if let Some(link) = early.or(late) {
        trial.over_budget(format!(
            "within the budget, but link {} -> {} needed a full sync",
            link.from, link.to
        ));
    }
    if among > 0 {
        trial.over_budget(format!(
            "{among} bytes were sent by full sync between {}",
            living.join(" and ")
        ));
    }
    if living.len() < 2 && bytes + rows > 0 {
        trial.over_budget(format!(
            "within the budget, but {rows} rows and {bytes} bytes were sent by full sync"
        ));
    }
    trial.more_writes(&clusters, trial.settings.writes).await;
    trial.finish().await
}

/// Whether a link does a needless full sync. With two clusters, any is needless. With more, only
/// one between the connected clusters is, because they do not wait for the victim's log.
fn merges_in_vain(link: &LinkView, victim: &str, living: &[String]) -> bool {
    let apart = link.from != victim && link.to != victim;
    link.merges() && (living.len() < 2 || apart)
}

/// Whether the links between so many clusters are all live.
pub(super) fn are_live(links: &[LinkView], clusters: usize) -> bool {
    let live = links.iter().filter(|link| link.is_all(LinkState::Live));
    live.count() == clusters * (clusters - 1)
}

impl Trial<'_> {
    pub(super) fn over_budget(&mut self, what: String) {
        self.violation(Violation { invariant: BUDGET, what });
    }

    /// Holds a cut, with restarts halfway, and checks the lag between the connected clusters
    /// throughout. Returns the largest reported backlog, and any link with a needless full sync.
    async fn hold_outage(
        &mut self,
        (victim, living): (&str, &[String]),
        cut: Duration,
        meters: &mut Meters,
        rng: &mut SmallRng,
    ) -> (u64, Option<LinkView>) {
        let (began, mut backlog, mut looked) = (Instant::now(), 0, None::<Instant>);
        let mut merging = None;
        let mut restarts = self.to_restart(victim, living, rng).into_iter();
        while began.elapsed() < cut && self.is_sound() {
            self.more_writes(&self.clusters(), 1).await;
            let links = self.world.links().await;
            backlog = links.iter().map(|link| link.backlog).max().unwrap_or_default().max(backlog);
            let in_vain = |link: &LinkView| merges_in_vain(link, victim, living);
            merging = merging.or_else(|| links.into_iter().find(in_vain));
            // Scrape first, because a restart resets the counters.
            meters.look().await;
            if began.elapsed() > cut / 2
                && let Some(name) = restarts.next()
            {
                self.kill_and_restart(&[name]).await;
                looked = None;
            }
            if looked.is_none_or(|at| at.elapsed() > LOOK_PERIOD) {
                self.await_crossing(living, LIVING_LAG_MAX).await;
                looked = Some(Instant::now());
            }
            tokio::time::sleep(PERIOD).await;
        }
        (backlog, merging)
    }

    /// A syncer and a node of a connected cluster, and a node of the isolated one.
    fn to_restart(&self, victim: &str, living: &[String], rng: &mut SmallRng) -> Vec<String> {
        let members = self.world.members();
        let alive = living.choose(rng).cloned().unwrap_or_default();
        let wanted = [(Role::Syncer, &*alive), (Role::Node, &*alive), (Role::Node, victim)];
        let one = |(role, cluster): (Role, &str)| {
            world::of_role(&members, role, &[cluster.to_owned()]).choose(rng).cloned()
        };
        wanted.into_iter().filter_map(one).collect()
    }

    /// Waits until all links are live after a cut. Returns any link with a needless full sync; see
    /// `merges_in_vain`.
    async fn await_links(&mut self, victim: &str, living: &[String]) -> Option<LinkView> {
        let (healed, mut merging, mut looked) = (Instant::now(), None, Instant::now());
        loop {
            let links = self.world.links().await;
            if are_live(&links, living.len() + 1) {
                break;
            }
            if healed.elapsed() > self.settings.settle {
                let after = healed.elapsed();
                self.violated(format!("links not live {after:.1?} after the cut: {links:?}"));
                return merging;
            }
            let in_vain = |link: &LinkView| merges_in_vain(link, victim, living);
            merging = merging.or_else(|| links.into_iter().find(in_vain));
            if looked.elapsed() > LOOK_PERIOD {
                self.await_crossing(living, LIVING_LAG_MAX).await;
                looked = Instant::now();
            }
            tokio::time::sleep(PERIOD).await;
        }
        self.tell(format!("all links are live {:.1?} after the cut", healed.elapsed()));
        merging
    }
}
