//! The one thing to do, and the problems that need no step of their own.

use super::{Crisis, CrisisKind, Regions, Remedy, Severity, Statement};
use crate::api::ClusterStatus;
use crate::ids::ClusterId;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

/// The kinds of advice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum NextStep {
    /// All clusters are healthy.
    Nothing,
    /// They are recovering without an operator.
    Wait,
    /// Follow the remedy of the first crisis.
    Remedy,
    /// There is no crisis, but a PD is silent or a problem names its own remedy.
    Repair,
}

impl Regions<'_> {
    pub(super) fn next_step(
        &self,
        crisis: Option<&Crisis>,
        consequences: &BTreeMap<String, Vec<usize>>,
        silent: &[String],
    ) -> (NextStep, Statement) {
        let needs_repair = self
            .statuses
            .values()
            .find(|at| at.problems.len() > consequences.get(&at.map.name).map_or(0, Vec::len));
        let needs_repair = self.lost_stores.first().or(needs_repair.map(|at| &at.map.name));
        let (step, text) = if let Some(crisis) = crisis {
            let waits = crisis.remedy == Remedy::default();
            (if waits { NextStep::Wait } else { NextStep::Remedy }, crisis.advice().to_owned())
        } else if let Some(name) = silent.first() {
            (NextStep::Repair, format!("Find out why the PD of `{name}` does not answer."))
        } else if let Some(name) = needs_repair {
            (NextStep::Repair, format!("See the first problem of `{name}`."))
        } else if !consequences.is_empty() {
            (NextStep::Wait, "Wait.".to_owned())
        } else if let Some(name) = self.keeps_cut_off_file() {
            (NextStep::Nothing, format!("Nothing to repair. See the note of `{name}` on its file."))
        } else {
            (NextStep::Nothing, "Nothing to do.".to_owned())
        };
        let is_urgent = crisis.is_some_and(|it| it.kind < CrisisKind::OneCopy);
        let level = match step {
            NextStep::Nothing => Severity::Ok,
            NextStep::Remedy if is_urgent => Severity::Bad,
            _ => Severity::Warn,
        };
        (step, Statement { level, text })
    }

    /// By cluster name, the problems that follow from a crisis or from a return.
    pub(super) fn consequences(&self, crises: &[Crisis]) -> BTreeMap<String, Vec<usize>> {
        let mut causes = self.clusters();
        causes.retain(|id| {
            let mut namespaces = crises.iter().flat_map(|it| &it.namespaces);
            self.is_returning(*id) || namespaces.any(|name| self.defect(*id, name).is_some())
        });
        let all = self.statuses.values().map(|at| (at.map.name.clone(), self.caused(at, &causes)));
        all.filter(|(_, indexes)| !indexes.is_empty()).collect()
    }

    /// Whether a former home is in an automatic return, or has only just finished one.
    fn is_returning(&self, id: ClusterId) -> bool {
        let mut homes = self.others(id).flat_map(|at| &at.map.homes);
        let is_settling = self.facts.get(&id).is_some_and(|it| it.settling && it.may_rejoin);
        self.returns_by_itself(id)
            || (is_settling && homes.any(|it| it.failed_over_from == Some(id)))
    }

    /// The problems of one cluster that the state of the clusters in `causes` explains. PD does not
    /// say which peer a line is about, so trouble with any other peer or voter keeps all in view.
    fn caused(&self, at: &ClusterStatus, causes: &BTreeSet<ClusterId>) -> Vec<usize> {
        let (id, mut indexes) = (at.map.cluster, Vec::<usize>::new());
        let facts = &self.facts[&id];
        let stopped = at.links.iter().filter(|it| !it.state.moves()).map(|it| it.peer);
        let mut troubled = stopped.chain(facts.unheard_voters.iter().copied());
        if causes.contains(&id) || (!causes.is_empty() && troubled.all(|it| causes.contains(&it))) {
            indexes.extend(&facts.region_problems);
        }
        if facts.settling && self.is_returning(id) {
            indexes.extend(&facts.member_problems);
        }
        indexes.retain(|index| *index < at.problems.len());
        indexes.sort_unstable();
        indexes
    }
}
