//! The one thing to do, and the problems that need no step of their own.

use super::remedy::await_takeover;
use super::{Action, Crisis, CrisisKind, Regions, Severity, Statement, is_down};
use crate::api::{ClusterStatus, HomeState, Problem, Topic};
use crate::database::join_names;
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
    /// They are recovering without an operator, or a takeover may follow. The text limits the wait
    /// for a takeover.
    Wait,
    /// Follow the remedy of the first crisis.
    Remedy,
    /// No crisis has a remedy, but a PD is silent, a link is too slow, or a problem names one.
    Repair,
}

fn advice_to_fix(cluster: &str, problem: &Problem) -> String {
    format!("Fix this in `{cluster}`: {}.", problem.text.trim_end_matches('.'))
}

impl Regions<'_> {
    pub(super) fn next_step(
        &self,
        crisis: Option<&Crisis>,
        consequences: &BTreeMap<String, Vec<usize>>,
        silent: &[String],
    ) -> (NextStep, Statement) {
        let repair = self.first_repair(consequences);
        let remedy = crisis.map(|it| self.step_in(it));
        let waits = remedy.as_ref().is_none_or(|(step, _)| *step == NextStep::Wait);
        let is_urgent = crisis.is_some_and(|it| it.kind < CrisisKind::OneCopy);
        // A return may never finish behind a cap, so waiting for it does not come first.
        let may_name_cap = silent.is_empty() && !is_urgent && waits;
        let capped = self.statuses.values().find_map(|at| self.advice_at_cap(at));
        let ask = |name: &str| format!("Find out why the PD of `{name}` does not answer.");
        let (step, text) = if let Some(advice) =
            self.advice_on_clocks().filter(|_| waits || !is_urgent)
        {
            (NextStep::Repair, advice)
        } else if let Some(advice) = capped.filter(|_| may_name_cap) {
            (NextStep::Repair, advice)
        } else if let Some(remedy) = remedy {
            remedy
        } else if let Some(name) = silent.iter().find(|name| self.is_protected_home(name)) {
            // The links take some seconds to show that the whole region is lost.
            (NextStep::Wait, await_takeover(&ask(name)))
        } else if let Some(name) = silent.first() {
            (NextStep::Repair, ask(name))
        } else if let Some(name) = self.lost_stores.first() {
            let text = format!("Restore or rebuild the PD of `{name}`, which has lost its data.");
            (NextStep::Repair, text)
        } else if let Some(repair) = repair {
            repair
        } else if !consequences.is_empty() {
            (NextStep::Wait, "Wait.".to_owned())
        } else if let Some(name) = self.keeps_cut_off_file() {
            (NextStep::Nothing, format!("Nothing to repair. See the note of `{name}` on its file."))
        } else {
            (NextStep::Nothing, "Nothing to do.".to_owned())
        };
        let level = match step {
            NextStep::Nothing => Severity::Ok,
            NextStep::Remedy if is_urgent => Severity::Bad,
            _ => Severity::Warn,
        };
        (step, Statement { level, text })
    }

    /// A jump that is right parks links for minutes, and one that is wrong must not last.
    fn advice_on_clocks(&self) -> Option<String> {
        self.statuses.values().find_map(|at| {
            let mut problems = self.facts[&at.map.cluster].problems_of(at).into_iter();
            Some(advice_to_fix(&at.map.name, &problems.find(|it| it.topic == Topic::Clock)?))
        })
    }

    /// The advice for one of the problems that need a step of their own.
    fn first_repair(
        &self,
        consequences: &BTreeMap<String, Vec<usize>>,
    ) -> Option<(NextStep, String)> {
        let firsts = Vec::from_iter(self.statuses.values().filter_map(|at| {
            let explained = consequences.get(&at.map.name);
            let mut all = self.facts[&at.map.cluster].problems_of(at).into_iter().enumerate();
            Some((
                &at.map,
                all.find(|(index, _)| explained.is_none_or(|it| !it.contains(index)))?.1,
            ))
        }));
        // A problem between regions often has its cause in the peer, but never in a third cluster.
        let may_cause = |id: ClusterId| {
            let mut regional = firsts.iter().filter(|(_, it)| it.topic.is_regional());
            regional.any(|(_, it)| it.peer.is_none_or(|peer| peer == id))
        };
        let (map, problem) = firsts.iter().min_by_key(|(map, it)| {
            let is_regional = it.topic.is_regional();
            (is_regional || !may_cause(map.cluster), !is_regional)
        })?;
        let text = advice_to_fix(&map.name, problem);
        Some(match problem.topic.is_regional() && self.may_have_isolated_home() {
            true => (NextStep::Wait, await_takeover(&text)),
            false => (NextStep::Repair, text),
        })
    }

    /// Whether a standby would take over some namespace if the cluster with this name were lost.
    fn is_protected_home(&self, cluster: &str) -> bool {
        self.namespaces(|info| info.spec.synced).into_iter().any(|namespace| {
            let home = self.home(namespace).map(|known| known.home.cluster);
            home.is_some_and(|id| self.name(id) == cluster && self.is_protected(id, namespace))
        })
    }

    /// Whether a standby could take over from a home that hears no majority. That is the first
    /// sign of the home's isolation, before its lease expires.
    fn may_have_isolated_home(&self) -> bool {
        self.namespaces(|info| info.spec.synced).into_iter().any(|namespace| {
            self.home(namespace).map(|known| known.home.cluster).is_some_and(|home| {
                let own = self.facts.get(&home);
                let lacks_majority = own.is_some_and(|own| !own.absent_voters.is_empty());
                own.is_some_and(|own| !own.protected.iter().any(|it| it == namespace))
                    && lacks_majority
                    && self.is_protected(home, namespace)
                    && !self.is_alone(namespace)
            })
        })
    }

    /// The advice of a crisis, with `flotilla recover` in place of the kinds of rejoin.
    fn step_in(&self, crisis: &Crisis) -> (NextStep, String) {
        let (advice, remedy) = (crisis.advice(), &crisis.remedy);
        match &remedy.action {
            Some(Action::Failback(name) | Action::Rejoin(name))
                if remedy.start.is_none() && self.rejoin_advances(name) =>
            {
                (NextStep::Wait, format!("Wait: `{name}` is rejoining."))
            }
            Some(Action::Failback(name) | Action::Rejoin(name)) => {
                let mut text = self.worded(crisis.steps.with_action(Action::Recover)).0;
                // Only the nodes know whether a copy has keys.
                let exposed = self.exposed(name, name).into_iter().filter(|it| !self.is_empty(it));
                let exposed = Vec::from_iter(exposed);
                if !exposed.is_empty() {
                    let names = join_names(exposed);
                    text += &format!(
                        " It stops and explains if the rejoin can lose writes to `{names}`."
                    );
                }
                (NextStep::Remedy, text)
            }
            _ if crisis.steps.waits() => (NextStep::Wait, advice.to_owned()),
            _ => (NextStep::Remedy, advice.to_owned()),
        }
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
    pub(super) fn is_returning(&self, id: ClusterId) -> bool {
        let mut homes = self.others(id).flat_map(|at| &at.map.homes);
        let is_settling = self.facts.get(&id).is_some_and(|it| it.settling && it.may_rejoin);
        self.returns_by_itself(id)
            || (is_settling && homes.any(|it| it.failed_over_from == Some(id)))
    }

    /// The problems of one cluster that the state of the clusters in `causes` explains. For one that
    /// names no peer, trouble with any other peer or voter keeps it in view.
    fn caused(&self, at: &ClusterStatus, causes: &BTreeSet<ClusterId>) -> Vec<usize> {
        let (id, facts) = (at.map.cluster, &self.facts[&at.map.cluster]);
        let stopped = at.links.iter().filter(|it| !it.state.moves());
        let lasting = stopped.filter(|it| !(is_down(it) && facts.reconnecting.contains(&it.peer)));
        let mut troubled = lasting.map(|it| it.peer).chain(facts.unheard_voters.iter().copied());
        let is_explained = !causes.is_empty() && troubled.all(|it| causes.contains(&it));
        // Only a problem tells of a new home that fails to open.
        let is_opening = at.homes().iter().any(|it| it.state == HomeState::Opening);
        // A new assignment reopens the streams to all peers.
        let is_disturbed = |peer: ClusterId| {
            facts.reconnecting.contains(&peer) || causes.iter().any(|it| self.is_returning(*it))
        };
        let is_caused = |problem: &Problem| match problem.peer {
            _ if problem.topic == Topic::Members => facts.settling && self.is_returning(id),
            _ if !problem.topic.is_regional() => false,
            _ if causes.contains(&id) => true,
            Some(peer) => causes.contains(&peer) || (is_explained && is_disturbed(peer)),
            None => is_explained && !is_opening,
        };
        let all = facts.problems_of(at).into_iter().enumerate();
        all.filter(|(_, problem)| is_caused(problem)).map(|(index, _)| index).collect()
    }
}
