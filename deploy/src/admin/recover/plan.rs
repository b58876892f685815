//! What `flotilla recover` does about a status, and when. No I/O.

use super::step::Step;
use crate::exit::{self, Exit};
use flotilla_topology::api::{LinkState, Status, Topic};
use flotilla_topology::regions::{
    Defect, NextStep, REJOINING_NOTICE_PREFIX, Regions, Remedy, TAKEOVER_WAIT,
};
use std::time::{Duration, Instant};

/// How long the status must advise a step before it is taken. Reports are a second or two old.
pub const STEP_AFTER: Duration = Duration::from_secs(2);
/// How long a reason to give up must last. The status shows any change within this time.
pub const GIVE_UP_AFTER: Duration = Duration::from_secs(10);
/// How often the progress of a wait is printed.
pub const PRINT_INTERVAL: Duration = Duration::from_secs(5);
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
    /// The only problems left do not pass by themselves, such as a certificate that expires.
    Repair,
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
            Obstacle::Split => (exit::FAILED, "a split needs attention"),
            Obstacle::Repair => (exit::FAILED, "waiting does not help"),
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
        let found = statuses.iter().filter_map(Advice::of_cluster);
        // A repair holds up nothing else, so the other clusters get their time first.
        let worst = found.min_by_key(|(advice, _)| {
            (*advice == Advice::Stop(Obstacle::Repair), *advice == Advice::Wait)
        });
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
            Obstacle::Repair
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

/// What one run has seen and done.
#[derive(Debug, Default)]
pub struct Course {
    /// The last advice, and since when it has been the same.
    steady: Option<(Advice, Instant)>,
    /// When the wait under that advice was last printed.
    printed: Option<Instant>,
    taken: Vec<Step>,
}

impl Course {
    /// Notes the current advice, and returns whether it has lasted long enough to act on.
    pub fn is_due(&mut self, advice: &Advice, now: Instant) -> bool {
        let since = match &self.steady {
            Some((last, since)) if last == advice => *since,
            _ => {
                self.printed = None;
                now
            }
        };
        self.steady = Some((advice.clone(), since));
        self.delay(advice).is_some_and(|delay| now.duration_since(since) >= delay)
    }

    /// How long an advice must last. `None` if only `--timeout` ends the wait.
    fn delay(&self, advice: &Advice) -> Option<Duration> {
        match advice {
            Advice::Healthy | Advice::Wait => None,
            Advice::Take(step) if !self.is_futile(step) => Some(STEP_AFTER),
            Advice::Stop(Obstacle::NoTakeover) => Some(TAKEOVER_WAIT),
            Advice::Take(_) | Advice::Stop(_) => Some(GIVE_UP_AFTER),
        }
    }

    /// A line about the current wait, when it begins and then after each [`PRINT_INTERVAL`].
    pub fn progress(
        &mut self,
        statuses: &[Status],
        why: &str,
        now: Instant,
        deadline: Instant,
    ) -> Option<String> {
        let (advice, since) = self.steady.clone()?;
        if self.printed.is_some_and(|at| now < at + PRINT_INTERVAL) {
            return None;
        }
        self.printed = Some(now);
        let end = self.delay(&advice).map_or(deadline, |delay| deadline.min(since + delay));
        let [waited, limit] = [now, end].map(|it| it.duration_since(since).as_secs());
        let mut parts = vec![match advice {
            Advice::Take(step) => format!("checking that the status still advises {step}"),
            _ => why.trim_end_matches('.').to_owned(),
        }];
        parts.extend(statuses.iter().flat_map(work_in_progress));
        Some(format!("waiting ({waited} s of at most {limit} s): {}", parts.join("; ")))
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
