//! `failover` and `drain`: how long groups accept no writes when their leader's node is killed or
//! shut down gracefully.
//!
//! Each round stops one node, and others take over its groups. One client per group writes through
//! a surviving node (`Pulses`), so the gap that it sees is the group's. All acknowledged writes
//! must survive and be linearizable.
//!
//! The cluster has three nodes and 12 groups. A round starts after PD's preferred leaders have led
//! for 1.2 s, and stops a node that leads the most groups. The target is a pause of at most 1.5 s
//! after `kill -9`, and of at most 50 ms after SIGTERM.
//!
//! The probe writes 2 ms after each reply. A pause is the longest interval between acknowledged
//! writes, from the signal until `--fault` has passed and every group has taken 50 more writes. The
//! report also gives that interval for the second before the fault, which is the machine's noise,
//! and for the node's return.
//!
//! A leadership transfer is limited by its syncs. Groups that do not move can also pause for
//! `wave_wait_ms`, because they share write batches with those that do.

use super::Report;
use super::takeover::summary;
use super::trial::{Settings, Trial};
use super::world::{GroupView, World};
use crate::checkers::Violation;
use crate::workload::Pulses;
use flotilla_topology::ids::Role;
use flotilla_topology::slot::SlotRange;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Writes of each group before a node goes, and those that show that a group serves again.
const WRITES: usize = 50;
/// How long the baseline is measured before a node stops.
const USUAL: Duration = Duration::from_secs(1);
/// How long all groups must have their preferred leaders to count as balanced. Nodes report leaders
/// to PD twice a second.
const SPREAD_FOR: Duration = Duration::from_millis(1200);
const SPREAD_PERIOD: Duration = Duration::from_millis(100);

/// How a node is stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Leave {
    /// kill -9: others must notice, and elect.
    Killed,
    /// SIGTERM: it transfers its leaderships first.
    Told,
}

impl Leave {
    /// The name of the scenario on the command line, and of its invariant.
    pub fn name(self) -> &'static str {
        match self {
            Leave::Killed => "failover",
            Leave::Told => "drain",
        }
    }

    /// How long a group may be without an acknowledged write.
    fn gap_max(self) -> Duration {
        match self {
            Leave::Killed => Duration::from_millis(1500),
            Leave::Told => Duration::from_millis(50),
        }
    }

    fn signal(self) -> &'static str {
        match self {
            Leave::Killed => "kill -9",
            Leave::Told => "SIGTERM",
        }
    }
}

/// A group's longest gap between writes when a node stopped.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Gap {
    length: Duration,
    group: String,
    /// Whether the stopped node was its leader.
    led: bool,
}

/// The longest gaps of one round.
struct Round {
    /// The gap of each group that the killed node led, or of every group after a graceful shutdown.
    gone: Vec<Gap>,
    /// The longest gap during the baseline.
    usual: Duration,
    /// The longest gap while the node returned and regained its leaderships.
    back: Duration,
}

/// Stops and restarts nodes repeatedly under load.
pub async fn leave(
    world: &dyn World,
    seed: u64,
    how: Leave,
    rounds: usize,
    settings: &Settings,
) -> Report {
    let mut rng = SmallRng::seed_from_u64(seed);
    let mut trial = Trial::begin(world, how.name(), seed, settings).await;
    let Some(cluster) = &trial.cluster_of_three() else { return trial.finish().await };
    let mut pulses = Pulses::new(format!("pulse:{}", trial.mark));
    let mut all = Vec::new();
    for round in 1..=rounds {
        trial.tell(format!("round {round}"));
        all.extend(trial.leave_once(how, cluster, &mut pulses, &mut rng).await);
        if !trial.is_sound() {
            break;
        }
    }
    trial.judge(how, &all);
    let ran = pulses.stop().await;
    trial.tell(format!("per-group clients: {:?}", ran.counts));
    trial.check_history(cluster, &ran).await;
    trial.finish().await
}

/// The nodes that lead the most groups.
fn leaders(groups: &[GroupView]) -> Vec<String> {
    let mut led: BTreeMap<&String, usize> = BTreeMap::new();
    for leader in groups.iter().filter_map(|group| group.leader.as_ref()) {
        *led.entry(leader).or_default() += 1;
    }
    let most = led.values().max().copied();
    led.into_iter().filter(|(_, one)| Some(*one) == most).map(|(name, _)| name.clone()).collect()
}

fn ms(time: Duration) -> String {
    format!("{:.1} ms", time.as_secs_f64() * 1e3)
}

impl Trial<'_> {
    /// Stops and restarts one node. Records a violation and returns `None` if the measurement
    /// fails.
    async fn leave_once(
        &mut self,
        how: Leave,
        cluster: &str,
        pulses: &mut Pulses,
        rng: &mut SmallRng,
    ) -> Option<Round> {
        let views = self.await_spread(cluster).await?;
        let victim = leaders(&views).choose(rng)?.clone();
        let groups: Vec<(String, SlotRange)> =
            views.iter().map(|group| (group.name.clone(), group.slots)).collect();
        pulses.start(&groups, &self.others(cluster, &victim)).await;
        self.beats(pulses, &groups, WRITES).await?;
        let before = pulses.now();
        tokio::time::sleep(USUAL).await;
        let (left, since) = (pulses.now(), Instant::now());
        let gone = match how {
            Leave::Killed => self.world.kill(&victim).await,
            Leave::Told => self.world.terminate(&victim).await,
        };
        self.done(gone);
        let took = since.elapsed();
        self.beats(pulses, &groups, WRITES).await?;
        tokio::time::sleep(self.settings.fault.saturating_sub(since.elapsed())).await;
        let (seen, upto) = (pulses.beats(), pulses.now());
        let gap = |group: &GroupView| Gap {
            length: seen.longest_gap(&group.name, left, upto),
            group: group.name.clone(),
            led: group.leader.as_ref() == Some(&victim),
        };
        let all: Vec<Gap> = views.iter().map(gap).collect();
        let usual = seen.until(left).worst(before, left)?.0;
        let (led, others): (Vec<Gap>, Vec<Gap>) = all.into_iter().partition(|gap| gap.led);
        let longest = |gaps: &[Gap]| match gaps.iter().max() {
            Some(gap) => format!("{} (group {})", ms(gap.length), gap.group),
            None => "not measured".to_owned(),
        };
        self.tell(format!(
            "{} {victim}, which led {} of {} groups: exited after {}; longest write gap: its \
             groups {}, other groups {}, any group in the preceding second {}",
            how.signal(),
            led.len(),
            views.len(),
            ms(took),
            longest(&led),
            longest(&others),
            ms(usual)
        ));
        let gone = match how {
            Leave::Killed => led,
            Leave::Told => led.into_iter().chain(others).collect(),
        };
        let restarted = pulses.now();
        self.restart(&victim).await;
        self.await_spread(cluster).await?;
        let (back, whose) = pulses.beats().worst(restarted, pulses.now())?;
        self.tell(format!(
            "node rejoined and leaders rebalanced; longest write gap {} (group {whose})",
            ms(back)
        ));
        pulses.rest().await;
        Some(Round { gone, usual, back })
    }

    /// `host:port` of the nodes of a cluster that stay.
    fn others(&self, cluster: &str, victim: &str) -> Vec<String> {
        let members = self.world.members().into_iter();
        let stay = members
            .filter(|one| one.cluster == cluster && one.role == Role::Node && one.name != victim);
        stay.filter_map(|one| one.resp).collect()
    }

    /// Every group must take so many more writes.
    pub(super) async fn beats(
        &mut self,
        pulses: &Pulses,
        groups: &[(String, SlotRange)],
        writes: usize,
    ) -> Option<()> {
        let patience = self.settings.patience;
        match pulses.more(groups, writes, patience).await {
            Ok(()) => Some(()),
            Err(group) => {
                let what = format!(
                    "group {group} did not acknowledge {writes} writes within {patience:?}"
                );
                self.violated(what);
                None
            }
        }
    }

    /// Waits until the cluster is healthy and every group keeps its preferred leader.
    pub(super) async fn await_spread(&mut self, cluster: &str) -> Option<Vec<GroupView>> {
        self.settle().await;
        let deadline = Instant::now() + self.settings.patience;
        let mut since = None;
        loop {
            let views = match self.world.groups(cluster).await {
                Ok(views) => views,
                Err(error) => {
                    self.violated(format!("{error:#}"));
                    return None;
                }
            };
            let elsewhere = views.iter().filter(|group| !group.is_in_place()).count();
            if elsewhere > 0 || views.is_empty() {
                since = None;
            } else if since.get_or_insert_with(Instant::now).elapsed() >= SPREAD_FOR {
                return Some(views);
            }
            if Instant::now() > deadline {
                let patience = self.settings.patience;
                self.violated(format!(
                    "{elsewhere} of {} groups did not return to their preferred leader within \
                     {patience:?}",
                    views.len()
                ));
                return None;
            }
            tokio::time::sleep(SPREAD_PERIOD).await;
        }
    }

    /// Logs the median and worst gaps of all rounds, and checks them against the limit.
    fn judge(&mut self, how: Leave, rounds: &[Round]) {
        let max = how.gap_max();
        let worst = rounds.iter().filter_map(|round| round.gone.iter().max());
        let mut worst: Vec<Duration> = worst.map(|gap| gap.length).collect();
        let all = || rounds.iter().flat_map(|round| &round.gone);
        let mut each: Vec<Duration> = all().map(|gap| gap.length).collect();
        let mut led: Vec<Duration> = all().filter(|gap| gap.led).map(|gap| gap.length).collect();
        let mut usual: Vec<Duration> = rounds.iter().map(|round| round.usual).collect();
        let mut back: Vec<Duration> = rounds.iter().map(|round| round.back).collect();
        let over = each.iter().filter(|gap| **gap > max).count();
        self.tell(format!("{over} of {} groups waited longer than {max:?}", each.len()));
        for (what, times, of) in [
            ("write gap per group", &mut each, "groups"),
            ("write gap per group that the node led", &mut led, "groups"),
            ("longest write gap per round", &mut worst, "rounds"),
            ("longest write gap in the preceding second", &mut usual, "rounds"),
            ("longest write gap while the node rejoins", &mut back, "rounds"),
        ] {
            self.tell(format!("{what}: {}", summary(times, of)));
        }
        if let Some(longest) = worst.last().filter(|longest| **longest > max) {
            let what =
                format!("a group accepted no writes for {}, more than {max:?}", ms(*longest));
            self.violation(Violation { invariant: how.name(), what });
        }
        if rounds.is_empty() {
            self.violated("nothing was measured".to_owned());
        }
    }
}
