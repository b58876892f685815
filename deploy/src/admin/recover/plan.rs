//! What `flotilla recover` does about a status, and when. No I/O.

use super::step::Step;
use crate::exit::{self, Exit};
use flotilla_topology::api::{LinkState, Standing, Status};
use flotilla_topology::database::join_names;
use flotilla_topology::regions::{Action, Defect, Regions, Remedy};
use std::time::{Duration, Instant};

/// How long the status must advise a step before it is taken. Reports are a second or two old.
pub const STEP_AFTER: Duration = Duration::from_secs(2);
/// How long a reason to give up must last. The status shows any change within this time.
pub const GIVE_UP_AFTER: Duration = Duration::from_secs(10);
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
        };
        Exit::error(code, format!("stopped, because {reason}: {why}"))
    }
}

impl Advice {
    /// The advice, and its reason in the words of the status. `silent` has a line for each cluster
    /// that has not answered.
    pub fn of(statuses: &[Status], silent: &[String]) -> (Advice, String) {
        let regions = Regions::of(statuses);
        if let Some(crisis) = regions.crises().into_iter().next() {
            if let Some(Action::Failback(name) | Action::Rejoin(name)) = &crisis.remedy.action
                && let Some(names) = merged_after_fence(statuses, &regions, name)
            {
                let why = format!(
                    "without a home, some writes to `{names}` may not survive the rejoin of a \
                     fenced cluster (see \"After a fence\" in the manual). {}",
                    crisis.text
                );
                return (Advice::Stop(Obstacle::Choice), why);
            }
            return (Advice::of_remedy(&crisis.remedy), crisis.text);
        }
        if !silent.is_empty() {
            return (Advice::Stop(Obstacle::Silent), silent.join("; "));
        }
        let found = statuses.iter().filter_map(Advice::of_cluster);
        let worst = found.min_by_key(|(advice, _)| *advice == Advice::Wait);
        let unready = || statuses.iter().find_map(|it| unready_copy(it, &regions));
        let worst = worst.or_else(|| unready().map(|why| (Advice::Wait, why)));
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

    /// Problems have no typed remedies, and many pass by themselves, such as a backlog.
    fn of_cluster(status: &Status) -> Option<(Advice, String)> {
        let name = &status.map.name;
        let Some(first) = status.problems.first() else {
            let is_syncing = status.links.iter().any(|link| link.state == LinkState::Merging);
            return is_syncing.then(|| (Advice::Wait, format!("`{name}` is sending a full sync")));
        };
        let mut members = status.health.iter().flat_map(|health| &health.members);
        let obstacle = if members.any(|member| !member.alive) {
            Obstacle::Down
        } else if status.map.peers.iter().any(|peer| peer.paused) {
            Obstacle::Paused
        } else {
            return Some((Advice::Wait, format!("in `{name}`, {first}")));
        };
        Some((Advice::Stop(obstacle), format!("in `{name}`, {}", status.problems.join("; "))))
    }
}

/// The namespaces in which a rejoin of `cluster` can lose writes that no file saves: those without a
/// home, if tombstones are collected behind a fence.
fn merged_after_fence(statuses: &[Status], regions: &Regions<'_>, cluster: &str) -> Option<String> {
    let mut names = Vec::new();
    for at in statuses {
        for info in at.map.namespaces.iter().filter(|info| info.spec.synced) {
            let is_exposed = at.map.peers.iter().any(|peer| match peer.standing {
                Standing::Live => false,
                Standing::Fenced if peer.name == cluster => {
                    !at.facts.spared.iter().any(|it| it.includes(peer.id, info.id))
                }
                // A rejoin adopts the fence of a third cluster, and spares nothing.
                Standing::Fenced => true,
                // Of two rejoins that overlap, one may make a fence.
                Standing::Returning => at.map.name == cluster,
            });
            let name = info.spec.name.as_str();
            if is_exposed && regions.home(name).is_none() && !names.contains(&name) {
                names.push(name);
            }
        }
    }
    (!names.is_empty()).then(|| join_names(names))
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

/// What one run has seen and done.
#[derive(Debug, Default)]
pub struct Course {
    /// The last advice, and since when it has been the same.
    steady: Option<(Advice, Instant)>,
    taken: Vec<Step>,
}

impl Course {
    /// Notes the current advice, and returns whether it has lasted long enough to act on.
    pub fn is_due(&mut self, advice: &Advice, now: Instant) -> bool {
        let since = match &self.steady {
            Some((last, since)) if last == advice => *since,
            _ => now,
        };
        self.steady = Some((advice.clone(), since));
        let is_step = matches!(advice, Advice::Take(step) if !self.is_futile(step));
        let needed = if is_step { STEP_AFTER } else { GIVE_UP_AFTER };
        now.duration_since(since) >= needed
    }

    /// Whether a step has changed nothing, or the remedies go in a circle.
    pub fn is_futile(&self, step: &Step) -> bool {
        self.taken.last() == Some(step)
            || self.taken.iter().filter(|it| *it == step).count() >= REPEATS_MAX
    }

    pub fn record(&mut self, step: Step) {
        self.taken.push(step);
        self.steady = None;
    }

    pub fn steps_taken(&self) -> usize {
        self.taken.len()
    }
}
