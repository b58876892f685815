//! The steps of a drill, as a pure function of the seed.
//!
//! The procedure is a switchover, a failover and failback, a rejoin after a fence, wipe or restore,
//! or a namespace drop and create. The second event comes between or during its commands: a kill,
//! cut, wipe or restore, an interrupted or repeated command, a second operator, or a premature
//! failover.
//! * Seed 1: an empty standby takes writes, and rejoins.
//! * Seed 2: the new home dies during the failback's full sync.
//! * Seed 3: a failover is tried to a half-filled region.
//! * Seed 4: the old home restarts after a failover.
//! * From seed 5, any 48 consecutive seeds cover all pairs of procedure and second event.

use super::incidents::{DrillSelection, Incident, PROCEDURES, SECOND_EVENTS};
use super::names::{EAST, JOBS, NAMESPACES, Name, REGIONS, WEST};
use super::step::Step;
use Step::{AwaitFullSync, Ballast, Cut, During, Interrupted, Kill, MustRun};
use Step::{Restore, Run, Snapshot, Start, Throttle, Unthrottle, WaitMs, Wipe};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::fmt;

pub(super) const AWAIT_HEALTHY: &str = "status --wait --timeout 50s";
/// Long enough for status to notice a change.
pub(super) const NOTICE: Step = WaitMs(4000);
/// Long enough for a second writer to outlast `check::GRACE`.
pub(super) const LINGER: Step = WaitMs(14_000);

/// Every procedure with every second event, unless both destroy data.
fn pairs() -> Vec<(Incident, Incident)> {
    let all = SECOND_EVENTS.into_iter().flat_map(|event| PROCEDURES.map(|it| (it, event)));
    all.filter(|(procedure, event)| !(procedure.destroys() && event.destroys())).collect()
}

/// What a drill does before it follows the remedies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DrillPlan {
    /// The regions that its world must have, each a cluster of one node.
    pub regions: &'static [Name],
    pub(super) namespaces: &'static [Name],
    pub(super) seed: u64,
    pub(super) title: String,
    pub(super) steps: Vec<Step>,
    /// If the homes are automatic: whether they have `--wait-regions 1`.
    pub(super) automatic: Option<bool>,
    /// `None` is the whole list.
    pub(super) selection: Option<DrillSelection>,
    /// The sequence of a mixed drill. Other drills have none.
    pub(super) incidents: Vec<Incident>,
}

impl DrillPlan {
    /// Seeds 1 to 4 are fixed. The others cycle through the pairs of procedure and second event.
    pub fn of(seed: u64) -> DrillPlan {
        if let Some((title, steps)) = fixed(seed) {
            return DrillPlan::case(DrillSelection::Procedures, seed, title.into(), steps);
        }
        let (rng, pairs) = (&mut SmallRng::seed_from_u64(seed), pairs());
        let (procedure, event) = pairs[(seed % pairs.len() as u64) as usize];
        let regions = &REGIONS[..rng.random_range(2..=3)];
        let has_jobs = procedure == Incident::Recreate || rng.random();
        let namespaces = &NAMESPACES[..1 + usize::from(has_jobs)];
        let mut steps = steps_of(procedure, event, regions, rng);
        add_event(&mut steps, event, regions, rng);
        let title = format!("{procedure:?} + {event:?}");
        let plan = DrillPlan::case(DrillSelection::Procedures, seed, title, steps);
        DrillPlan { regions, namespaces, ..plan }
    }

    /// One case of a selection, with two regions and a manual home for `default`.
    pub(super) fn case(
        selection: DrillSelection,
        seed: u64,
        title: String,
        steps: Vec<Step>,
    ) -> DrillPlan {
        let (regions, namespaces) = (&REGIONS[..2], &NAMESPACES[..1]);
        let (automatic, selection, incidents) = (None, Some(selection), Vec::new());
        DrillPlan { regions, namespaces, seed, title, steps, automatic, selection, incidents }
    }

    pub(super) fn is_mixed(&self) -> bool {
        !self.incidents.is_empty()
    }

    /// Whether it is one case of this selection, and not a mix.
    pub(super) fn is_case_of(&self, selection: DrillSelection) -> bool {
        self.selection == Some(selection) && !self.is_mixed()
    }

    /// The scenario and the options that replay it.
    pub(super) fn scenario(&self) -> String {
        let mixed = if self.is_mixed() { " --mixed" } else { "" };
        format!("drill{mixed}{}", self.selection.map_or("", DrillSelection::flag))
    }

    /// Whether the data tools run beside the steps. Two seeds stay short, for the regular tests.
    pub(super) fn runs_tools(&self) -> bool {
        !matches!(self.seed, 1 | 2) && self.is_case_of(DrillSelection::Procedures)
    }
}

impl fmt::Display for DrillPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let DrillPlan { regions, namespaces, seed, title, steps, .. } = self;
        write!(f, "plan of seed {seed}: {title}; regions {regions:?}, namespaces {namespaces:?}")?;
        steps.iter().try_for_each(|step| write!(f, "\n  {step:?}"))
    }
}

/// Situations that random timing would rarely produce.
fn fixed(seed: u64) -> Option<(&'static str, Vec<Step>)> {
    let (failover, failback, rejoin) =
        ("failover --to west", "failback --to east", "link rejoin west");
    Some(match seed {
        1 => (
            "an empty standby takes writes",
            vec![Cut(WEST), Wipe(WEST), WaitMs(8000), Start(WEST), LINGER, Run(rejoin.into())],
        ),
        2 => (
            "the new home dies during the failback",
            vec![
                Kill(EAST),
                NOTICE,
                MustRun(failover.into()),
                Ballast(WEST),
                Throttle,
                Start(EAST),
                NOTICE,
                Interrupted(failback.into(), vec![AwaitFullSync(EAST), WaitMs(2000), Kill(WEST)]),
                Unthrottle,
                MustRun("failover --to east --force".into()),
            ],
        ),
        3 => (
            "a failover to a half-filled region",
            vec![
                Throttle,
                Wipe(WEST),
                WaitMs(8000),
                Interrupted(rejoin.into(), vec![AwaitFullSync(WEST), WaitMs(2000)]),
                Run(failover.into()),
                Unthrottle,
            ],
        ),
        4 => (
            "the old home restarts after a failover",
            vec![Kill(EAST), NOTICE, MustRun(failover.into()), Start(EAST), LINGER],
        ),
        _ => return None,
    })
}

/// The command that creates a namespace in one region.
pub(super) fn create(namespace: Name, region: Name, with_home: bool) -> String {
    let mode = if with_home { "--home east" } else { "--synced" };
    format!("namespace create {namespace} --cluster {region} --partitions 1 --replicas 1 {mode}")
}

pub(super) fn pick<T: Clone>(items: &[T], rng: &mut SmallRng) -> T {
    items[rng.random_range(0..items.len())].clone()
}

/// Fences a region at all others.
pub(super) fn fences(region: Name, regions: &[Name]) -> Vec<Step> {
    let peers = regions.iter().filter(|peer| **peer != region);
    peers.map(|peer| Run(format!("link fence {region} --cluster {peer}"))).collect()
}

/// Drops `JOBS` in one region, and creates it again.
pub(super) fn recreate(region: Name, pause: Step, rng: &mut SmallRng) -> Vec<Step> {
    let drop = Run(format!("namespace drop {JOBS} --cluster {region} --yes"));
    vec![drop, NOTICE, Run(create(JOBS, region, rng.random())), pause]
}

/// A wait that ends within a command. Commands take from tens of milliseconds to seconds.
pub(super) fn command_delay(rng: &mut SmallRng) -> Step {
    WaitMs(rng.random_range(10..20) << rng.random_range(0..7))
}

fn steps_of(
    procedure: Incident,
    event: Incident,
    regions: &[Name],
    rng: &mut SmallRng,
) -> Vec<Step> {
    let (any, standby) = (pick(regions, rng), pick(&regions[1..], rng));
    let pause = pick(&[NOTICE, LINGER], rng);
    let switchover = |region| Run(format!("switchover --to {region}"));
    let rejoin = |region| Run(format!("link rejoin {region}"));
    match procedure {
        Incident::Switchover => vec![switchover(standby), NOTICE, switchover(any)],
        Incident::Failover => {
            let failover = format!("failover --to {standby}");
            // A forced failover to a region that has lost its data would be the operator's fault.
            let loss = if !event.destroys() && rng.random_ratio(1, 3) {
                vec![Cut(EAST), NOTICE, Run(format!("{failover} --force --fence east"))]
            } else {
                vec![Cut(EAST), WaitMs(500), Kill(EAST), NOTICE, Run(failover)]
            };
            [loss, vec![WaitMs(1000), Start(EAST), pause, Run("failback --to east".into())]]
                .concat()
        }
        Incident::Fence => [fences(standby, regions), vec![NOTICE, rejoin(standby)]].concat(),
        Incident::Wipe => vec![Wipe(any), pause, rejoin(any)],
        Incident::Restore => vec![Snapshot(any), Restore(any), pause, rejoin(any)],
        _ => recreate(any, pause, rng),
    }
}

fn add_event(steps: &mut Vec<Step>, event: Incident, regions: &[Name], rng: &mut SmallRng) {
    let commands = steps.iter().enumerate().filter_map(|(at, step)| match step {
        Run(command) => Some((at, command.clone())),
        _ => None,
    });
    let (at, command) = pick(&commands.collect::<Vec<_>>(), rng);
    let delay = command_delay(rng);
    let region = pick(regions, rng);
    let second = match event {
        Incident::Interrupt => return steps[at] = Interrupted(command, vec![delay]),
        Incident::Repeat => return steps.insert(at, Run(command)),
        Incident::TwoOperators => {
            Run(pick(&[command.clone(), format!("switchover --to {region}")], rng))
        }
        _ => match event.strike(region, rng) {
            Some(fault) => fault,
            None => Run(format!("failover --to {}", pick(&regions[1..], rng))),
        },
    };
    if event == Incident::TwoOperators {
        steps[at] = During(command, vec![second]);
    } else if rng.random() {
        steps[at] = During(command, vec![delay, second]);
    } else {
        let first = usize::from(matches!(steps[0], Snapshot(_)));
        steps.insert(rng.random_range(first..=steps.len()), second);
    }
    if event == Incident::Restore {
        steps.insert(0, Snapshot(region));
    }
}
