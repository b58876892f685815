//! The steps of a drill of one data tool, as a pure function of the seed.
//!
//! There are two regions and a witness. East, an automatic home, is cut off and returns, and the
//! drill ends with a failback. The checks of `--auto` apply. The cases, by seed:
//! * 1: `backup --verify` runs repeatedly in both regions. Every backup without a warning is
//!   restored.
//! * 2: `backup --follow` archives both regions. Times before, during and after the loss are
//!   restored.
//! * 3: `export` runs repeatedly in both regions, as JSON Lines and RDB. Every result is read.
//! * 4: `export --follow` exports both regions, and all records are replayed in the end.
//! * 5: `import` loads an RDB file into east.
//! * 6: `import --follow` has a source that changes during the cut. With an even seed the cut-over
//!   follows the failback. With an odd one the source also changes after the takeover, and the
//!   cut-over is in west.
//! * 7: `restore --in-place` restores deleted keys in east.
//! * 8: `cut-off apply` applies the increments that a first failover has cut off across a second
//!   one.
//! * 9: `restore --rebuild --force` rebuilds deleted keys, and the cut follows the first of them.
//!   The clusters are not deployed again.
//!
//! In seeds 10 to 27, east is also killed within a second of the cut. Cases 5, 7 and 8 are then cut
//! at their first writes, and otherwise just before they start. Seeds 10 to 18 and 28 to 36 use
//! `--wait-regions 1`, except in case 8.

use crate::scenario::drill::incidents::DrillSelection;
use crate::scenario::drill::names::EAST;
use crate::scenario::drill::plan::{DrillPlan, pick};
use crate::scenario::drill::step::{Case, Step};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

/// From seed 1. Their number is odd, so each gets odd and even seeds.
const CASES: [Case; 9] = [
    Case::Backup,
    Case::Archive,
    Case::Export,
    Case::ExportFollow,
    Case::Import,
    Case::ImportFollow,
    Case::InPlace,
    Case::CutOff,
    Case::Rebuild,
];
/// For each round of the cases: whether east is also killed, and whether writes wait for west.
const ROUNDS: [(bool, bool); 4] = [(false, false), (true, true), (true, false), (false, true)];

impl DrillPlan {
    /// A drill of one data tool across an automatic failover and a return. Any 9 consecutive seeds
    /// cover every tool, and any 36 every kind of loss for each.
    pub fn tools(seed: u64) -> DrillPlan {
        let rng = &mut SmallRng::seed_from_u64(seed);
        let count = (CASES.len() * ROUNDS.len()) as u64;
        let index = ((seed % count + count - 1) % count) as usize;
        let (case, (kills, waits)) = (CASES[index % CASES.len()], ROUNDS[index / CASES.len()]);
        // Writes that wait are not cut off, so there would be nothing to apply.
        let waits = waits && case != Case::CutOff;
        let name = if kills { "kill" } else { "cut" };
        let title = format!("{case:?} + {name}{}", if waits { ", --wait-regions 1" } else { "" });
        let steps = vec![across(case, kills, rng)];
        let plan = DrillPlan::case(DrillSelection::Tools, seed, title, steps);
        DrillPlan { automatic: Some(waits), ..plan }
    }
}

/// A case for a mixed drill. `waits` means `--wait-regions 1`.
pub(in crate::scenario::drill) fn any_case(waits: bool, rng: &mut SmallRng) -> Step {
    let cases = Vec::from_iter(CASES.into_iter().filter(|it| !waits || *it != Case::CutOff));
    across(pick(&cases, rng), rng.random(), rng)
}

fn across(case: Case, kills: bool, rng: &mut SmallRng) -> Step {
    let is_midway = match case {
        Case::Import | Case::InPlace | Case::CutOff => kills,
        // It needs every region until it begins to write.
        Case::Rebuild => true,
        _ => false,
    };
    let mut loss = Vec::from_iter(is_midway.then_some(Step::AwaitToolWrite));
    loss.push(Step::Cut(EAST));
    if kills {
        loss.extend([Step::WaitMs(rng.random_range(100..1000)), Step::Kill(EAST)]);
    }
    // The wait exceeds the time that east has to notice the end of its lease.
    loss.extend([Step::AwaitTakeover, Step::WaitMs(rng.random_range(6000..8000))]);
    Step::Across(case, loss)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn consecutive_seeds_cover_every_tool_and_loss() {
        for (seed, case) in (1..).zip(CASES) {
            assert_eq!(DrillPlan::tools(seed).title, format!("{case:?} + cut"));
        }
        for first in [0, 17, u64::MAX - 35] {
            let plans = Vec::from_iter((0..36).map(|it| DrillPlan::tools(first + it)));
            assert!(plans.iter().all(|it| it.has_witness() && *it == DrillPlan::tools(it.seed)));
            // `CutOff` never waits.
            assert_eq!(BTreeSet::from_iter(plans.iter().map(|it| &it.title)).len(), 34);
        }
    }
}
