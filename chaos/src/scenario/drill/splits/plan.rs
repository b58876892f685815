//! The steps of a drill of splits, as a pure function of the seed.
//!
//! The kind of home, the second event and the command's state all change with every seed. Their
//! numbers have no common factor. One event in four comes a random time after its state.

use crate::scenario::drill::incidents::DrillSelection;
use crate::scenario::drill::names::{EAST, HOMELESS, NAMESPACES, Name, REGIONS, WEST};
use crate::scenario::drill::plan::{AWAIT_HEALTHY, DrillPlan, NOTICE, pick};
use crate::scenario::drill::step::{SplitRun, Step};
use Step::{Cut, CutOneWay, Kill, KillProcess, MustRun, Restore, Run, Snapshot, Start, WaitMs};
use flotilla_topology::ids::Role;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Home {
    Absent,
    Manual,
    Strict,
}

const HOMES: [Home; 3] = [Home::Absent, Home::Manual, Home::Strict];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Event {
    KillCommand,
    /// Without a home, it kills a peer of the splitting region.
    KillHome,
    KillSplitting,
    KillProcess(Role),
    Cut,
    Switchover,
    Failover,
    /// The splitting region returns to a copy from before the command.
    Restore,
}

const EVENTS: [Event; 10] = [
    Event::KillSplitting,
    Event::KillCommand,
    Event::KillHome,
    Event::KillProcess(Role::Syncer),
    Event::Restore,
    Event::Switchover,
    Event::KillProcess(Role::Node),
    Event::Failover,
    Event::Cut,
    Event::KillProcess(Role::Pd),
];

/// Each value of `FLOTILLA_SPLIT_STOP_AT`, with the standby whose turn it is.
const STATES: [(&str, Name); 13] = [
    ("east:copying", EAST),
    ("west:frozen", WEST),
    ("east:swapped", EAST),
    ("west:sealed", WEST),
    ("all-split", EAST),
    ("west:paused", WEST),
    ("east:frozen", EAST),
    ("west:swapped", WEST),
    ("east:sealed", EAST),
    ("west:copying", WEST),
    ("switched", EAST),
    ("standbys-split", WEST),
    ("east:paused", EAST),
];

fn in_turn<T: Copy>(items: &[T], seed: u64) -> T {
    items[(seed % items.len() as u64) as usize]
}

impl DrillPlan {
    /// A drill of a split in all clusters. Any 30 consecutive seeds cover every kind of home with
    /// every event, and any 390 cover those in every state.
    pub fn splits(seed: u64) -> DrillPlan {
        let rng = &mut SmallRng::seed_from_u64(seed);
        let (home, event) = (in_turn(&HOMES, seed), in_turn(&EVENTS, seed));
        let (stop_at, splitting) = match in_turn(&STATES, seed) {
            // The states of a switchover need a home.
            (state, _) if home == Home::Absent && !state.contains(':') => ("east:swapped", EAST),
            state => state,
        };
        let regions = &REGIONS[..if rng.random_ratio(1, 4) { 3 } else { 2 }];
        let (namespaces, partitions): (&'static [Name], u32) = match home {
            Home::Absent => (&["default", HOMELESS][..], rng.random_range(2..=3)),
            Home::Manual | Home::Strict => (&NAMESPACES[..1], pick(&[4, 4, 6], rng)),
        };
        let delay_ms = rng.random_ratio(1, 4).then(|| rng.random_range(0..600_u64));
        let run = SplitRun {
            namespace: namespaces[namespaces.len() - 1],
            partitions,
            stop_at,
            delay_ms,
            steps: steps_of(event, splitting, rng),
            returns_home: home != Home::Absent && (delay_ms.is_none() || splitting == WEST),
        };
        let mut steps = Vec::new();
        if home == Home::Strict {
            let strict = "namespace home default east --auto --strict";
            steps.extend([MustRun(strict.into()), MustRun(AWAIT_HEALTHY.into())]);
        }
        if event == Event::Restore {
            // An automatic home may move while its directories are copied.
            steps.extend([Snapshot(splitting), MustRun("switchover --to east".into())]);
        }
        steps.push(Step::Split(run));
        let title = format!("{home:?} home + {event:?} at {stop_at}");
        let automatic = (home == Home::Strict).then_some(true);
        let plan = DrillPlan::case(DrillSelection::Splits, seed, title, steps);
        DrillPlan { regions, namespaces, automatic, ..plan }
    }

    /// Whether it comes from [`DrillPlan::splits`].
    pub(crate) fn has_split(&self) -> bool {
        self.is_case_of(DrillSelection::Splits)
    }
}

/// A split for a mixed drill, which has its own way to restore a region.
pub(in crate::scenario::drill) fn any_run(has_home: bool, rng: &mut SmallRng) -> Step {
    let mut events = EVENTS.to_vec();
    events.retain(|it| match it {
        Event::Restore => false,
        Event::Switchover | Event::Failover => has_home,
        _ => true,
    });
    let states = Vec::from_iter(STATES.into_iter().filter(|it| has_home || it.0.contains(':')));
    let (stop_at, splitting) = pick(&states, rng);
    let (namespace, partitions) = if has_home { ("default", 4) } else { (HOMELESS, 2) };
    let steps = steps_of(pick(&events, rng), splitting, rng);
    let (delay_ms, returns_home) = (None, has_home);
    Step::Split(SplitRun { namespace, partitions, stop_at, delay_ms, steps, returns_home })
}

fn steps_of(event: Event, splitting: Name, rng: &mut SmallRng) -> Vec<Step> {
    let home = if splitting == EAST { WEST } else { EAST };
    let any = pick(&[splitting, splitting, home], rng);
    let (fault, region) = match event {
        Event::KillCommand => return Vec::new(),
        Event::Switchover => return vec![Run(format!("switchover --to {splitting}"))],
        Event::Failover => {
            let failover = Run(format!("failover --to {splitting}"));
            return vec![Kill(home), NOTICE, failover, WaitMs(1000), Start(home)];
        }
        Event::Restore => return vec![Restore(splitting), NOTICE],
        Event::KillHome => (Kill(home), home),
        Event::KillSplitting => (Kill(splitting), splitting),
        Event::KillProcess(role) => (KillProcess(any, role), any),
        Event::Cut if rng.random_ratio(1, 2) => (Cut(any), any),
        Event::Cut => (CutOneWay { region: any, outgoing: rng.random() }, any),
    };
    // One fault in four is left to the remedies.
    if rng.random_ratio(1, 4) {
        return vec![fault];
    }
    vec![fault, WaitMs(rng.random_range(0..6000)), Start(region)]
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn consecutive_seeds_cover_every_home_event_and_state() {
        for first in [0, 17, u64::MAX - 389] {
            let titles = Vec::from_iter((0..390).map(|it| DrillPlan::splits(first + it).title));
            let pairs = titles[..30].iter().map(|it| it.split(" at ").next());
            assert_eq!(BTreeSet::from_iter(pairs).len(), 30);
            // Three states need a home.
            assert_eq!(BTreeSet::from_iter(titles).len(), 360);
        }
    }

    #[test]
    fn plans_are_deterministic_and_vary_in_regions_and_timing() {
        let mut kinds = BTreeSet::new();
        for seed in 0..390 {
            let plan = DrillPlan::splits(seed);
            assert_eq!(plan, DrillPlan::splits(seed));
            assert!(plan.has_split() && !plan.has_damage() && !plan.runs_tools());
            let Some(Step::Split(run)) = plan.steps.last() else { panic!("{plan}") };
            for region in REGIONS {
                let is_restored = run.steps.contains(&Restore(region));
                assert_eq!(is_restored, plan.steps.contains(&Snapshot(region)), "{plan}");
            }
            kinds.insert((plan.regions.len(), run.delay_ms.is_some()));
        }
        assert_eq!(kinds.len(), 4);
    }
}
