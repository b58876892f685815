//! Which ordered pairs of incidents the mixed drills of a run have covered.

use super::plan::may_follow;
use super::setup::Setup;
use crate::scenario::drill::incidents::{DrillSelection, Incident};
use crate::scenario::drill::plan::DrillPlan;
use std::collections::BTreeSet;
use std::fmt;

/// The pairs of incidents that have directly followed each other in a drill that passed.
#[doc(hidden)]
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct DrillCoverage {
    pub(super) possible: BTreeSet<(Incident, Incident)>,
    pub(super) covered: BTreeSet<(Incident, Incident)>,
}

impl DrillCoverage {
    /// Nothing of a selection, or of the whole list, is covered yet.
    pub fn new(selection: Option<DrillSelection>) -> DrillCoverage {
        let mut possible = BTreeSet::new();
        for incidents in Setup::all(selection).iter().map(|it| it.incidents(selection)) {
            for (first, _) in &incidents {
                possible.extend(incidents.iter().map(|(second, _)| (*first, *second)));
            }
        }
        possible.retain(|(first, second)| may_follow(*first, *second));
        DrillCoverage { possible, covered: BTreeSet::new() }
    }

    /// Records a plan that has passed.
    pub fn add(&mut self, plan: &DrillPlan) {
        self.covered.extend(plan.incidents.windows(2).map(|pair| (pair[0], pair[1])));
    }
}

impl fmt::Display for DrillCoverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (covered, all) = (self.covered.len(), self.possible.len());
        write!(f, "covered {covered} of {all} ordered pairs; {} remain", all - covered)?;
        for pairs in Vec::from_iter(&self.covered).chunk_by(|a, b| a.0 == b.0) {
            let seconds = Vec::from_iter(pairs.iter().map(|(_, second)| format!("{second:?}")));
            write!(f, "\n  {:?}, then: {}", pairs[0].0, seconds.join(", "))?;
        }
        Ok(())
    }
}
