//! The sequence of a mixed drill's incidents, as a pure function of the seed.

use super::episode::{EpisodePlan, Transition};
use super::setup::Setup;
use crate::scenario::drill::incidents::{DrillSelection, Incident};
use crate::scenario::drill::names::Name;
use crate::scenario::drill::plan::{AWAIT_HEALTHY, DrillPlan, pick};
use crate::scenario::drill::step::{RepairStep, Step};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use std::ops::RangeInclusive;

const LENGTHS: RangeInclusive<usize> = 3..=5;
/// One that is listed twice is twice as likely.
const TRANSITIONS: [Transition; 6] = {
    use Transition::{Overlap, Repair, Return};
    [Repair, Repair, Overlap, Overlap, Overlap, Return]
};

/// Whether a plan that has had one incident may have another. These leave files or a state behind
/// that their second run does not expect.
pub(super) fn may_follow(earlier: Incident, later: Incident) -> bool {
    use Incident::{ForcedRecovery, NodeRepair, Recreate, Split, Tool};
    match earlier {
        NodeRepair | ForcedRecovery => !matches!(later, NodeRepair | ForcedRecovery),
        Tool | Split | Recreate => later != earlier,
        _ => true,
    }
}

#[derive(Debug, Clone)]
struct Sequence {
    finished: Vec<EpisodePlan>,
    current: EpisodePlan,
    incidents: Vec<Incident>,
    title: String,
}

impl Sequence {
    /// The sequence with one more incident, if that has a victim. `is_last` ends its episode.
    fn with(
        &self,
        transition: Transition,
        incident: Incident,
        is_last: bool,
        rng: &mut SmallRng,
    ) -> Option<Sequence> {
        let mut next = self.clone();
        if !self.incidents.is_empty() {
            let overlaps = transition != Transition::Repair && self.current.admits(incident);
            if overlaps {
                next.current.go_on(transition, rng);
                next.title.push_str(" + ");
            } else {
                let fresh = next.current.finish(rng);
                next.finished.push(std::mem::replace(&mut next.current, fresh));
                next.title.push_str(", ");
            }
        }
        next.current.add(incident, is_last, rng)?;
        next.incidents.push(incident);
        next.title.push_str(&format!("{incident:?}"));
        Some(next)
    }

    /// All steps. Old disks are copied before their own episode, or before an earlier one.
    fn steps(mut self, setup: Setup, rng: &mut SmallRng) -> Vec<Step> {
        self.current.finish(rng);
        self.finished.push(self.current);
        let mut snapshots: Vec<(usize, Name)> = Vec::new();
        for (index, episode) in self.finished.iter().enumerate() {
            let at = if rng.random() { index } else { rng.random_range(0..=index) };
            snapshots.extend(episode.restored.map(|region| (at, region)));
        }
        let healthy = Step::MustRun(AWAIT_HEALTHY.into());
        let mut steps = Vec::new();
        if self.incidents.iter().any(|it| !may_follow(*it, Incident::NodeRepair)) {
            steps.push(Step::Repairs(RepairStep::CreateGroups));
        }
        steps.extend(setup.policy().map(Step::MustRun));
        for (index, episode) in self.finished.into_iter().enumerate() {
            let earlier = steps.len();
            steps
                .extend(snapshots.iter().filter(|it| it.0 == index).map(|it| Step::Snapshot(it.1)));
            // An automatic home may also move while its directories are copied.
            if setup.has_home() && (index > 0 || steps.len() > earlier) {
                steps.push(Step::MustRun("switchover --to east".into()));
            }
            steps.push(healthy.clone());
            steps.extend((index > 0).then_some(Step::Collect));
            steps.push(Step::BeginEpisode { is_compound: episode.is_compound });
            steps.extend(episode.steps);
        }
        steps
    }
}

impl DrillPlan {
    /// A drill of three to five accidents and operator steps, from a selection or from all.
    #[doc(hidden)]
    pub fn mixed(seed: u64, selection: Option<DrillSelection>) -> DrillPlan {
        let rng = &mut SmallRng::seed_from_u64(seed);
        let setup = pick(&Setup::all(selection), rng);
        let mut sequence = Sequence {
            finished: Vec::new(),
            current: EpisodePlan::new(setup, selection),
            incidents: Vec::new(),
            title: format!("{:?}: ", setup.mode),
        };
        let mut before = Transition::Repair;
        for left in (0..rng.random_range(LENGTHS)).rev() {
            let after = if left == 0 { Transition::Repair } else { pick(&TRANSITIONS, rng) };
            let mut pool = setup.incidents(selection);
            pool.retain(|(later, _)| sequence.incidents.iter().all(|it| may_follow(*it, *later)));
            // Every selection has `Kill`, which always finds a victim.
            while let Ok(&(incident, _)) = pool.choose_weighted(rng, |it| it.1) {
                if let Some(next) =
                    sequence.with(before, incident, after == Transition::Repair, rng)
                {
                    sequence = next;
                    break;
                }
                pool.retain(|it| it.0 != incident);
            }
            before = after;
        }
        DrillPlan {
            regions: setup.regions,
            namespaces: setup.namespaces,
            seed,
            title: sequence.title.clone(),
            automatic: setup.automatic(),
            selection,
            incidents: sequence.incidents.clone(),
            steps: sequence.steps(setup, rng),
        }
    }
}
