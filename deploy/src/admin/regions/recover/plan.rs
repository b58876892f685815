//! What `flotilla recover` does about a status, and when. No I/O.

use super::step::Step;
use crate::exit::{self, Exit};
use flotilla_procedures::course::{GIVE_UP_AFTER, STEP_AFTER};
use flotilla_topology::api::{LinkState, Status, Topic};
use flotilla_topology::refusal::RefusalKind;
use flotilla_topology::regions::{
    Defect, NextStep, REJOINING_NOTICE_PREFIX, Regions, Remedy, TAKEOVER_WAIT,
};
use std::time::Duration;

/// How often one step is taken, with others in between.
pub const REPEATS_MAX: usize = 2;

/// What follows from one status.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Advice {
    Healthy,
    Wait,
    Take(Step),
    Stop(Obstacle),
}

/// Why only an operator can go on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Obstacle {
    /// The remedy can lose acknowledged writes.
    Choice,
    /// A process or the network must come back.
    Down,
    /// A PD does not answer, and there is no crisis.
    Silent,
    /// A link is paused, and no remedy needs it.
    Paused,
    /// A home seems lost, and no standby has taken over yet.
    NoTakeover,
    /// The only problems left are those of a split, such as one that no command works on.
    Split,
    /// A returning region runs a release that cannot read its peers' values.
    TooOld,
    /// A region lacks a synced namespace without a home. It may have been dropped on purpose.
    Missing,
}

impl Obstacle {
    pub fn error(self, why: &str) -> anyhow::Error {
        let (code, reason) = match self {
            Obstacle::Choice => {
                (exit::FAILED, "going on can lose acknowledged writes, so the choice is yours")
            }
            Obstacle::Down => (exit::FAILED, "a process or the network must come back first"),
            Obstacle::Silent => (exit::CANNOT_CONNECT, "a PD does not answer"),
            Obstacle::Paused => (exit::FAILED, "an operator has paused a link"),
            Obstacle::NoTakeover => (exit::FAILED, "no standby has taken over"),
            Obstacle::TooOld => (exit::FAILED, "a region must be upgraded first"),
            Obstacle::Missing => (exit::FAILED, "a namespace must be created or dropped first"),
            Obstacle::Split => (exit::FAILED, "a split needs attention"),
        };
        Exit::error(code, format!("stopped, because {reason}: {why}"))
    }
}

impl Advice {
    /// The advice, and its reason in the words of the status. `silent` has a line for each cluster
    /// that has not answered.
    pub fn of(statuses: &[Status], silent: &[String]) -> (Advice, String) {
        let regions = Regions::of(statuses);
        let mut links = statuses.iter().flat_map(|status| &status.links);
        if let Some(link) = links.find(|it| it.refusal() == Some(RefusalKind::PeerTooOld)) {
            return (Advice::Stop(Obstacle::TooOld), link.detail.clone());
        }
        if let Some(crisis) = regions.crises().into_iter().next() {
            let advice = match Advice::of_remedy(&crisis.remedy) {
                Advice::Stop(Obstacle::Down) if advises_waiting(statuses, &regions) => {
                    Advice::Stop(Obstacle::NoTakeover)
                }
                advice => advice,
            };
            return (advice, crisis.text);
        }
        if !silent.is_empty() {
            let why = silent.join("; ");
            return match advises_waiting(statuses, &regions) {
                true => {
                    (Advice::Stop(Obstacle::NoTakeover), format!("a takeover may follow: {why}"))
                }
                false => (Advice::Stop(Obstacle::Silent), why),
            };
        }
        if let Some(at) = statuses.iter().find(|it| it.facts.must_compare_all) {
            let why = format!("a forced rejoin of `{}` has not compared all rows", at.map.name);
            return (Advice::Take(Step::Rejoin(at.map.name.clone())), why);
        }
        let found = statuses.iter().filter_map(Advice::of_cluster);
        let missing = missing_copy(statuses, &regions);
        let found = found.chain(missing.map(|why| (Advice::Stop(Obstacle::Missing), why)));
        let worst = found.min_by_key(|(advice, _)| *advice == Advice::Wait);
        let unready = || statuses.iter().find_map(|it| unready_copy(it, &regions));
        let worst = worst.or_else(|| unready().map(|why| (Advice::Wait, why)));
        // These delay no step, but the status is not healthy with them.
        let left = |topic: Topic| statuses.iter().find_map(|it| problems_about(it, topic));
        let worst = worst.or_else(|| Some((Advice::Wait, left(Topic::Forwarding)?)));
        let worst = worst.or_else(|| Some((Advice::Stop(Obstacle::Split), left(Topic::Staging)?)));
        worst.unwrap_or((Advice::Healthy, String::new()))
    }

    pub fn of_remedy(remedy: &Remedy) -> Advice {
        match remedy.action.as_ref().map(Step::of) {
            _ if remedy.needs_choice => Advice::Stop(Obstacle::Choice),
            Some(None) => Advice::Stop(Obstacle::Choice),
            _ if remedy.start.is_some() => Advice::Stop(Obstacle::Down),
            Some(Some(step)) => Advice::Take(step),
            None => Advice::Wait,
        }
    }

    /// Many problems pass by themselves, such as a backlog.
    fn of_cluster(status: &Status) -> Option<(Advice, String)> {
        let (name, mut problems) = (&status.map.name, status.typed_problems());
        problems.retain(|it| !matches!(it.topic, Topic::Staging | Topic::Forwarding));
        if problems.is_empty() {
            let is_syncing = status.links.iter().any(|link| link.state == LinkState::Merging);
            return is_syncing.then(|| (Advice::Wait, format!("`{name}` is sending a full sync")));
        }
        let mut members = status.health.iter().flat_map(|health| &health.members);
        let obstacle = if members.any(|member| !member.alive) {
            Obstacle::Down
        } else if status.map.peers.iter().any(|peer| peer.paused) {
            Obstacle::Paused
        } else if let Some(passing) = problems.iter().find(|it| !it.needs_operator) {
            return Some((Advice::Wait, format!("in `{name}`, {}", passing.text)));
        } else {
            let why = format!("`{name}` needs an operator, because {}", problems[0].text);
            return Some((Advice::Wait, why));
        };
        Some((Advice::Stop(obstacle), format!("in `{name}`, {}", status.problems.join("; "))))
    }
}

/// Whether the status advises waiting. While a cluster is down, it does so only for a takeover.
fn advises_waiting(statuses: &[Status], regions: &Regions<'_>) -> bool {
    let peers = statuses.iter().flat_map(|status| &status.map.peers);
    let silent = peers.filter(|peer| statuses.iter().all(|it| it.map.cluster != peer.id));
    regions.summary(&Vec::from_iter(silent.map(|peer| peer.name.clone()))).step == NextStep::Wait
}

/// How far a cluster has come with an automatic return, and with the full syncs that it sends.
fn work_in_progress(at: &Status) -> Vec<String> {
    let notices = at.health.iter().flat_map(|health| &health.notices);
    let stages = notices.filter(|notice| notice.starts_with(REJOINING_NOTICE_PREFIX));
    let mut parts = Vec::from_iter(stages.map(|stage| format!("`{}` is {stage}", at.map.name)));
    let syncs = at.links.iter().filter(|link| link.state == LinkState::Merging).count();
    if syncs > 0 {
        parts.push(format!("running full syncs from `{}`: {syncs}", at.map.name));
    }
    parts
}

/// A synced namespace without a home whose link is refused, because the peer lacks it.
fn missing_copy(statuses: &[Status], regions: &Regions<'_>) -> Option<String> {
    statuses.iter().find_map(|at| {
        let mut refused =
            at.links.iter().filter(|it| it.refusal() == Some(RefusalKind::NoNamespace));
        refused.find_map(|link| {
            let name = &at.map.namespace(at.map.group(link.group)?.namespace)?.spec.name;
            let peer = &statuses.iter().find(|it| it.map.cluster == link.peer)?.map;
            (regions.home(name).is_none() && peer.namespace_named(name).is_none()).then(|| {
                format!(
                    "`{0}` lacks `{name}`: run `flotilla namespace create {name} --like-peers \
                     --cluster {0}`, or drop it in `{1}`",
                    peer.name, at.map.name
                )
            })
        })
    })
}

/// A home that is still opening, or a standby that is still being filled. Neither is a problem yet.
fn unready_copy(at: &Status, regions: &Regions<'_>) -> Option<String> {
    at.map.homes.iter().find_map(|home| {
        let namespace = &at.map.namespace(home.namespace)?.spec.name;
        let condition = regions.condition(at.map.cluster, namespace);
        let defect =
            [Defect::Opening, Defect::Filling].into_iter().find(|it| condition.has(*it))?;
        Some(format!("`{namespace}` in `{}` {defect}", at.map.name))
    })
}

fn problems_about(at: &Status, topic: Topic) -> Option<String> {
    let problems = at.typed_problems().into_iter().filter(|it| it.topic == topic);
    let problems = Vec::from_iter(problems.map(|it| it.text));
    (!problems.is_empty()).then(|| format!("in `{}`, {}", at.map.name, problems.join("; ")))
}

impl Advice {
    /// How long it must last after the steps `taken`. `None` if only `--timeout` ends the wait.
    pub fn delay(&self, taken: &[Step]) -> Option<Duration> {
        match self {
            Advice::Healthy | Advice::Wait => None,
            Advice::Take(step) if !is_futile(step, taken) => Some(STEP_AFTER),
            Advice::Stop(Obstacle::NoTakeover) => Some(TAKEOVER_WAIT),
            Advice::Take(_) | Advice::Stop(_) => Some(GIVE_UP_AFTER),
        }
    }

    /// What a wait under it is for.
    pub fn awaited(&self, statuses: &[Status], why: &str) -> String {
        let mut parts = vec![match self {
            Advice::Take(step) => format!("checking that the status still advises {step}"),
            _ => why.trim_end_matches('.').to_owned(),
        }];
        parts.extend(statuses.iter().flat_map(work_in_progress));
        parts.join("; ")
    }
}

/// Whether a step has changed nothing, or the remedies go in a circle.
pub fn is_futile(step: &Step, taken: &[Step]) -> bool {
    taken.last() == Some(step) || taken.iter().filter(|it| *it == step).count() >= REPEATS_MAX
}
