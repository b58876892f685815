//! The steps of a drill of repairs, as a pure function of the seed.
//!
//! One copy loses rows, by `node repair` or by `member force-recover --recreate-empty`. The cases,
//! by seed:
//! * A repair in west (1) or east (13), or a forced recovery there (11, 14). The other region is
//!   frozen or killed once all is healthy again.
//! * A repair in west (4) or east (7), or a forced recovery there (5, 8). The other region is
//!   frozen or killed before the command.
//! * A repair (10) or a forced recovery (2) in west after a takeover, while east waits to return.
//! * 3, 6, 9, 12 and 15 instead stop every member that `member ok-to-stop` approves, while the
//!   witness, nothing, east, west or a third region is down. Cases 9 and 12 are never strict.

use crate::scenario::drill::incidents::{DrillSelection, Incident};
use crate::scenario::drill::names::{EAST, NORTH, Name, REGIONS, WEST, WITNESS};
use crate::scenario::drill::plan::{AWAIT_HEALTHY, DrillPlan, NOTICE, pick};
use crate::scenario::drill::step::{RepairStep, Step};
use Incident::{ForcedRecovery, NodeRepair};
use RepairStep::{AwaitHome, CheckTakeover, CreateGroups, DamageTable, DetectDamage};
use RepairStep::{ExcuseWrites, FollowRemedies, LoseNode, RecreateEmpty};
use RepairStep::{RepairNode, StopApproved};
use Step::{AwaitWrites, Freeze, Kill, MustRun, Repairs, Start, WaitMs};
use rand::RngExt;
use rand::rngs::SmallRng;

/// Long enough for a takeover or a return that must not happen to begin.
const UNATTENDED: Step = WaitMs(7000);

/// An incident here is one of the two commands that leave a copy incomplete.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Case {
    /// The command runs in this region. The other one is lost once all is healthy again.
    BeforeLoss(Incident, Name),
    /// The command runs in this region while the other one is lost, so nothing can refill the copy.
    DuringLoss(Incident, Name),
    /// The command runs in west, which has taken over, while east waits to return.
    BeforeReturn(Incident),
    /// Members are stopped, while this site is down.
    Stops(Option<Name>),
}

/// From seed 1. Their number is odd, so each gets odd and even seeds.
const CASES: [Case; 15] = [
    Case::BeforeLoss(NodeRepair, WEST),
    Case::BeforeReturn(ForcedRecovery),
    Case::Stops(Some(WITNESS)),
    Case::DuringLoss(NodeRepair, WEST),
    Case::DuringLoss(ForcedRecovery, WEST),
    Case::Stops(None),
    Case::DuringLoss(NodeRepair, EAST),
    Case::DuringLoss(ForcedRecovery, EAST),
    Case::Stops(Some(EAST)),
    Case::BeforeReturn(NodeRepair),
    Case::BeforeLoss(ForcedRecovery, WEST),
    Case::Stops(Some(WEST)),
    Case::BeforeLoss(NodeRepair, EAST),
    Case::BeforeLoss(ForcedRecovery, EAST),
    Case::Stops(Some(NORTH)),
];

impl DrillPlan {
    /// A drill of a repair, a forced recovery or approved stops beside an automatic home. Any 15
    /// consecutive seeds cover every case, any 30 with and without `--strict`, and any 60 all plans.
    pub fn repairs(seed: u64) -> DrillPlan {
        let count = CASES.len() as u64;
        let index = (seed % (4 * count) + 4 * count - 1) % (4 * count);
        let (case, round) = (CASES[(index % count) as usize], index / count);
        // A strict home without a standby accepts no writes that a stop could end.
        let strict = seed.is_multiple_of(2) && !matches!(case, Case::Stops(Some(EAST | WEST)));
        let mut steps = vec![Repairs(CreateGroups)];
        steps.extend(strict.then(|| MustRun("namespace home default east --auto --strict".into())));
        steps.extend(steps_of(case, round));
        let regions = &REGIONS[..if case == Case::Stops(Some(NORTH)) { 3 } else { 2 }];
        let title = format!("{case:?}{}", if strict { ", --strict" } else { "" });
        let plan = DrillPlan::case(DrillSelection::Repairs, seed, title, steps);
        DrillPlan { regions, automatic: Some(true), ..plan }
    }

    /// Whether it creates the consumer groups that a repair must not lose.
    pub(crate) fn has_repairs(&self) -> bool {
        self.steps.contains(&Repairs(CreateGroups))
    }

    /// The region whose copy loses rows.
    pub(super) fn harmed_region(&self) -> Option<Name> {
        self.steps.iter().find_map(|step| match step {
            Repairs(DamageTable(region) | LoseNode(region)) => Some(*region),
            _ => None,
        })
    }
}

pub(super) fn other(region: Name) -> Name {
    if region == EAST { WEST } else { EAST }
}

/// A case of a repair or a forced recovery, for a mixed drill with the setup of `--repairs`.
pub(in crate::scenario::drill) fn any_case(incident: Incident, rng: &mut SmallRng) -> Vec<Step> {
    let cases = CASES.into_iter().filter(|case| match *case {
        Case::BeforeLoss(it, _) | Case::DuringLoss(it, _) | Case::BeforeReturn(it) => {
            it == incident
        }
        Case::Stops(_) => false,
    });
    steps_of(pick(&Vec::from_iter(cases), rng), rng.random_range(0..4))
}

/// The same without the loss of another region, for any setup with a home.
pub(in crate::scenario::drill) fn only_repair(
    incident: Incident,
    region: Name,
    rng: &mut SmallRng,
) -> Vec<Step> {
    let mut steps = harm(incident, region, rng.random());
    steps.extend([Repairs(ExcuseWrites(region)), run(incident, region), NOTICE]);
    steps
}

/// A case of approved stops for a mixed drill.
pub(in crate::scenario::drill) fn any_stops(
    regions: &[Name],
    is_strict: bool,
    rng: &mut SmallRng,
) -> Vec<Step> {
    let down: &[Option<Name>] = match regions.len() {
        2 if is_strict => &[None, Some(WITNESS)],
        2 => &[None, Some(WITNESS), Some(EAST), Some(WEST)],
        _ => &[Some(NORTH)],
    };
    steps_of(Case::Stops(pick(down, rng)), 0)
}

/// The region that loses its first node for good in these steps.
pub(in crate::scenario::drill) fn replaced_region(steps: &[Step]) -> Option<Name> {
    steps.iter().find_map(|step| match step {
        Repairs(LoseNode(region)) => Some(*region),
        _ => None,
    })
}

fn harm(incident: Incident, region: Name, detects: bool) -> Vec<Step> {
    match incident {
        NodeRepair if detects => vec![Repairs(DamageTable(region)), Repairs(DetectDamage(region))],
        NodeRepair => vec![Repairs(DamageTable(region))],
        _ => vec![Repairs(LoseNode(region))],
    }
}

fn run(incident: Incident, region: Name) -> Step {
    Repairs(if incident == NodeRepair { RepairNode(region) } else { RecreateEmpty(region) })
}

fn steps_of(case: Case, round: u64) -> Vec<Step> {
    let (freezes, detects) = (matches!(round, 0 | 3), matches!(round, 1 | 2));
    let lose = |region| if freezes { Freeze(region) } else { Kill(region) };
    let harm = |tool, region| harm(tool, region, detects);
    let mut steps = Vec::new();
    match case {
        Case::BeforeLoss(tool, region) => {
            let recover = match (tool, region) {
                (NodeRepair, WEST) => MustRun(AWAIT_HEALTHY.into()),
                _ => Repairs(FollowRemedies),
            };
            steps.extend(harm(tool, region));
            steps.extend([run(tool, region), recover, lose(other(region))]);
            steps.extend([Repairs(AwaitHome(region)), Repairs(CheckTakeover(region))]);
            steps.push(Start(other(region)));
        }
        Case::DuringLoss(tool, region) => {
            steps.extend(harm(tool, region));
            steps.extend([lose(other(region)), run(tool, region), UNATTENDED]);
            steps.extend((region == WEST).then_some(Repairs(CheckTakeover(WEST))));
        }
        Case::BeforeReturn(tool) => {
            steps.extend([Kill(EAST), Repairs(AwaitHome(WEST))]);
            steps.extend(harm(tool, WEST));
            steps.extend([Repairs(ExcuseWrites(WEST)), Start(EAST), run(tool, WEST), UNATTENDED]);
        }
        Case::Stops(down) => {
            steps.extend(down.into_iter().flat_map(|site| [Kill(site), NOTICE, AwaitWrites]));
            steps.push(Repairs(StopApproved));
            let third = if down == Some(NORTH) { NORTH } else { WITNESS };
            steps.extend([EAST, WEST, third].map(Start));
        }
    }
    steps
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn consecutive_seeds_cover_every_case_and_harm_at_most_one_copy() {
        assert_eq!(DrillPlan::repairs(2).title, "BeforeReturn(ForcedRecovery), --strict");
        for first in [0, 17, u64::MAX - 29] {
            let plans = Vec::from_iter((0..30).map(|it| DrillPlan::repairs(first + it)));
            // Two cases are never strict.
            assert_eq!(BTreeSet::from_iter(plans.iter().map(|it| &it.title)).len(), 28);
            for plan in plans {
                let harms = |it: &&Step| matches!(it, Repairs(DamageTable(_) | LoseNode(_)));
                assert!(plan.has_repairs() && plan.steps.iter().filter(harms).count() <= 1);
            }
        }
    }
}
