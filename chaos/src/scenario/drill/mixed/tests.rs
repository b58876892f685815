use super::DrillCoverage;
use crate::scenario::drill::incidents::{DrillSelection, Incident};
use crate::scenario::drill::names::{EAST, HOMELESS, NORTH, REGIONS, WEST};
use crate::scenario::drill::plan::DrillPlan;
use crate::scenario::drill::step::Step;
use Step::{Advise, Collect, CutLink, EndEpisode, Kill, Restore, Snapshot, Start, Wipe};
use std::collections::BTreeSet;

const SEEDS: u64 = 3000;

fn plans() -> impl Iterator<Item = DrillPlan> {
    (0..SEEDS).map(|seed| DrillPlan::mixed(seed, None))
}

fn episodes(plan: &DrillPlan) -> impl Iterator<Item = &[Step]> {
    plan.steps.split_inclusive(|it| *it == EndEpisode)
}

/// Whether an episode has these steps in this order.
fn has_in_order(plan: &DrillPlan, wanted: &[Step]) -> bool {
    episodes(plan).any(|episode| {
        let mut steps = episode.iter();
        wanted.iter().all(|step| steps.any(|it| it == step))
    })
}

#[test]
fn plans_are_deterministic_and_vary_in_setup_and_length() {
    let mut kinds = BTreeSet::new();
    for plan in plans() {
        assert_eq!(plan, DrillPlan::mixed(plan.seed, None));
        assert!(!plan.runs_tools() && !plan.has_damage(), "{plan}");
        let mode = plan.title.split(':').next().map(str::to_owned);
        kinds.insert((mode, plan.regions.len(), plan.incidents.len()));
    }
    assert_eq!(BTreeSet::from_iter(kinds.iter().map(|it| it.2)), BTreeSet::from([3, 4, 5]));
    assert_eq!(kinds.len(), 6 * 2 * 3);
}

#[test]
fn an_episode_destroys_at_most_one_copy_and_ends_all_its_faults() {
    for plan in plans() {
        assert_eq!(plan.steps.last(), Some(&EndEpisode), "{plan}");
        for episode in episodes(&plan) {
            let destroyed = episode.iter().filter(|it| matches!(it, Wipe(_) | Restore(_)));
            assert!(destroyed.count() <= 1, "{plan}");
            for (fault, end) in [("Inject(", Step::Repair), ("Throttle", Step::Unthrottle)] {
                let last = episode.iter().rposition(|it| format!("{it:?}").starts_with(fault));
                assert!(last.is_none_or(|at| episode[at..].contains(&end)), "{plan}");
            }
        }
    }
}

#[test]
fn each_restore_has_its_own_earlier_snapshot() {
    for plan in plans() {
        for region in REGIONS {
            let (snapshot, restore) = (Snapshot(region), Restore(region));
            let own =
                Vec::from_iter(plan.steps.iter().filter(|it| [&snapshot, &restore].contains(it)));
            assert!(own.is_empty() || own == [&snapshot, &restore], "{plan}");
        }
    }
}

#[test]
fn a_selection_mixes_only_its_own_incidents_and_reaches_all_their_pairs() {
    use DrillSelection::{Automatic, Damage, Procedures, Repairs, Splits, Tools};
    for selection in [Procedures, Automatic, Damage, Repairs, Tools, Splits] {
        let mut coverage = DrillCoverage::new(Some(selection));
        for plan in (0..SEEDS).map(|seed| DrillPlan::mixed(seed, Some(selection))) {
            assert!(plan.incidents.iter().all(|it| selection.includes(*it)), "{plan}");
            assert!(plan.incidents.len() >= 3, "{plan}");
            coverage.add(&plan);
        }
        assert_eq!(coverage.covered, coverage.possible, "{selection:?}");
    }
}

#[test]
fn a_run_prints_its_pairs_and_counts_the_rest() {
    use Incident::{Cut, Kill, Tool};
    let mut coverage = DrillCoverage::new(Some(DrillSelection::Tools));
    coverage.add(&DrillPlan { incidents: vec![Kill, Cut, Kill, Tool], ..DrillPlan::of(1) });
    let text = "covered 3 of 8 ordered pairs; 5 remain\n  Kill, then: Cut, Tool\n  Cut, then: Kill";
    assert_eq!(coverage.to_string(), text);

    let mut coverage = DrillCoverage::new(None);
    plans().for_each(|plan| coverage.add(&plan));
    assert!(coverage.covered.is_subset(&coverage.possible));
    assert!(coverage.covered.len() * 10 > coverage.possible.len() * 9, "{coverage}");
}

/// The survivors collect garbage while a standby is fenced.
fn collects_behind_a_fence(plan: &DrillPlan) -> bool {
    let fence = Step::Run("link fence west --cluster east".into());
    has_in_order(plan, &[fence, Collect])
}

/// Only a third region has the last writes of a home that returns empty.
fn leaves_writes_in_a_third_region(plan: &DrillPlan) -> bool {
    let is_manual = plan.automatic.is_none() && plan.namespaces != [HOMELESS];
    is_manual
        && [(WEST, NORTH), (NORTH, WEST)].into_iter().any(|(to, third)| {
            let cut = CutLink { from: EAST, to, both_ways: true };
            has_in_order(plan, &[cut, Kill(EAST), Kill(third), Advise, Wipe(EAST)])
        })
}

/// The old home takes over again from a successor that has collected its tombstones.
fn returns_to_the_older_copy(plan: &DrillPlan) -> bool {
    let steps = [Kill(EAST), Advise, Collect, Kill(WEST), Start(EAST), Advise, Start(WEST)];
    plan.has_witness() && has_in_order(plan, &steps)
}

#[test]
fn the_incidents_often_compose_the_histories_that_are_hardest_to_recover_from() {
    let shapes: [fn(&DrillPlan) -> bool; 3] =
        [collects_behind_a_fence, leaves_writes_in_a_third_region, returns_to_the_older_copy];
    for (index, shape) in shapes.into_iter().enumerate() {
        let count = plans().filter(shape).count() as u64;
        assert!(count * 250 >= SEEDS, "only {count} plans have shape {index}");
    }
}
