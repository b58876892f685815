//! Decides which clusters a failover fences and which namespaces it moves, or why it is refused.

use crate::clusters::Snapshot;
use crate::questions;
use crate::report::Moved;
use crate::report::long;
use crate::switchover::Move;
use flotilla_base::flaws::{self, Flaw};
use flotilla_topology::api::{Home, HomeState, Status};
use flotilla_topology::ids::ClusterId;
use flotilla_topology::regions::{Action, Defect, Question, Regions};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// What the operator has allowed.
#[derive(Debug, Clone, Default)]
pub struct Consent {
    /// The clusters to fence; if empty, the homes that are lost.
    pub fence: BTreeSet<ClusterId>,
    /// The greatest age of the safe time, even with `force`.
    pub max_loss: Option<Duration>,
    /// Fence a working home, and accept a target that is incomplete or far behind.
    pub force: bool,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Plan {
    pub moves: Vec<Move>,
    /// The clusters to fence.
    pub lost: BTreeSet<ClusterId>,
}

struct Planner<'a> {
    snapshot: &'a Snapshot,
    regions: Regions<'a>,
    own: &'a Status,
    namespaces: &'a [String],
    consent: &'a Consent,
    force: bool,
}

/// Plans the failover of these namespaces at the time `now_ms`.
pub fn plan(
    snapshot: &Snapshot,
    target: ClusterId,
    namespaces: &[String],
    consent: &Consent,
    now_ms: u64,
) -> Result<Plan, String> {
    let (own, force) =
        (&snapshot.statuses[&target], consent.force || flaws::has(Flaw::FailoverUnchecked));
    let planner =
        Planner { snapshot, regions: snapshot.regions(), own, namespaces, consent, force };
    let lost = planner.lost()?;
    let moves = namespaces.iter().filter_map(|namespace| planner.move_of(namespace, &lost));
    let plan = Plan { moves: moves.collect(), lost };
    for pending in plan.moves.iter().filter(|it| !it.is_done) {
        planner.check_survivors(&pending.moved.namespace, &plan.lost)?;
        if !force || consent.max_loss.is_some() {
            planner.check_loss(pending, &plan.lost, now_ms)?;
        }
    }
    if plan.moves.iter().all(|it| it.is_done) {
        let homes = namespaces.iter().filter_map(|name| planner.regions.home(name));
        let mut kept = homes.map(|it| it.home.cluster).filter(|id| !plan.lost.contains(id));
        if let Some(home) =
            kept.find(|id| plan.moves.is_empty() || snapshot.silent.contains_key(id))
        {
            return Err(match consent.fence.is_empty() {
                true => planner.not_lost(home),
                false => {
                    format!("--fence does not name the home, `{}`", planner.regions.name(home))
                }
            });
        }
    }
    Ok(plan)
}

impl Planner<'_> {
    fn is_lost(&self, id: ClusterId, namespace: &str) -> bool {
        let condition = self.regions.condition(id, namespace);
        self.own.has_fenced(id) || condition.obstacle(Question::InService).is_some()
    }

    /// Whether the target is the home, and has closed because its copy is older or incomplete.
    fn is_rolled_back_home(&self, namespace: &str) -> bool {
        let target = self.own.map.cluster;
        let condition = self.regions.condition(target, namespace);
        let is_older =
            self.own.cut_off_ms(target, namespace).is_some() && condition.has(Defect::LostState);
        self.regions.home(namespace).is_some_and(|known| known.home.cluster == target)
            && (is_older || condition.has(Defect::Incomplete))
    }

    /// The clusters that keep the target from accepting writes, or did until a failover, each with
    /// whether it is lost.
    fn candidates(&self) -> BTreeMap<ClusterId, bool> {
        let mut all = BTreeMap::new();
        for namespace in self.namespaces {
            let Some(known) = self.regions.home(namespace) else { continue };
            let mut some = vec![known.home.cluster];
            if let Some(now) = self.own.home(namespace).filter(|_| some == [self.own.map.cluster]) {
                let is_pending =
                    |id: &ClusterId| now.state != HomeState::Open || self.own.has_fenced(*id);
                some = Vec::from_iter(known.failed_over_from.filter(is_pending));
                let blocks =
                    |id: &&ClusterId| self.is_lost(**id, namespace) || self.own.has_lost_link(**id);
                some.extend(now.waits_for.iter().filter(blocks));
                if self.is_rolled_back_home(namespace) {
                    some.extend(self.own.map.peers.iter().map(|peer| &peer.id).filter(blocks));
                }
            }
            for id in some.into_iter().filter(|id| *id != self.own.map.cluster) {
                *all.entry(id).or_default() |= self.is_lost(id, namespace);
            }
        }
        all
    }

    fn lost(&self) -> Result<BTreeSet<ClusterId>, String> {
        if !self.consent.fence.is_empty() {
            let works = |id: &&ClusterId| !self.namespaces.iter().any(|it| self.is_lost(**id, it));
            return match self.consent.fence.iter().find(works).filter(|_| !self.force) {
                Some(working) => Err(self.not_lost(*working)),
                None => Ok(self.consent.fence.clone()),
            };
        }
        let all = self.candidates();
        let lost: BTreeSet<_> = all.iter().filter(|(_, lost)| **lost).map(|(id, _)| *id).collect();
        if self.force && all.len() > 1 {
            let names: Vec<String> = all.keys().map(|id| self.regions.name(*id)).collect();
            return Err(format!(
                "--force could fence `{}`: name each cluster to fence with --fence",
                names.join("` or `")
            ));
        }
        let is_elsewhere = |it: &String| {
            self.regions.home(it).is_some_and(|it| it.home.cluster != self.own.map.cluster)
        };
        match all.keys().next() {
            Some(only) if self.force => Ok([*only].into()),
            Some(working) if lost.is_empty() && self.namespaces.iter().any(is_elsewhere) => {
                Err(self.not_lost(*working))
            }
            _ => Ok(lost),
        }
    }

    fn not_lost(&self, id: ClusterId) -> String {
        let (name, target) = (self.regions.name(id), &self.own.map.name);
        let state = match self.snapshot.statuses.contains_key(&id) {
            true => "is working",
            false => "is not known to be lost, although its PD does not answer",
        };
        let mut links = self.own.links.iter().filter(|link| link.peer == id);
        let first = match links.find(|link| !link.state.moves()) {
            _ if !self.own.map.syncers.iter().any(|syncer| syncer.alive) => {
                format!("start a syncer of `{target}`, and then ")
            }
            Some(link) => format!("repair the link, which is {}, and then ", link.state.word()),
            None => String::new(),
        };
        let switch = Action::Switchover(target.clone());
        format!("`{name}` {state}: {first}{switch} loses nothing; pass --force to fence it anyway")
    }

    fn move_of(&self, namespace: &str, lost: &BTreeSet<ClusterId>) -> Option<Move> {
        let (known, target) = (self.regions.home(namespace)?, self.own.map.cluster);
        let next = Home { epoch: self.snapshot.home(namespace)?.home.epoch + 1, cluster: target };
        let (home, failed_over_from) = match known.home.cluster {
            // A new epoch cuts off the later history that the lost clusters have.
            _ if self.is_rolled_back_home(namespace) => (next, lost.first().copied()),
            // An interrupted failover, or a switchover that a lost cluster has not confirmed.
            old if old == target => (known.home, known.failed_over_from),
            old if lost.contains(&old) => (next, Some(old)),
            _ => return None,
        };
        let now = self.own.home(namespace).map(|now| (now.home, now.state));
        let (from, to) = (Some(known.name.clone()), self.own.map.name.clone());
        let moved = Moved { namespace: namespace.to_owned(), from, to, epoch: home.epoch };
        Some(Move { moved, home, failed_over_from, is_done: now == Some((home, HomeState::Open)) })
    }

    /// What no flag overrides: the new home would never open.
    fn check_survivors(&self, namespace: &str, lost: &BTreeSet<ClusterId>) -> Result<(), String> {
        let (target, name) = (self.own.map.cluster, &self.own.map.name);
        if self.own.synced(namespace).is_none() {
            return Err(format!("there is no synced namespace `{namespace}` in `{name}`"));
        }
        if let Some((id, why)) = self.snapshot.silent.iter().find(|(id, _)| !lost.contains(id)) {
            let flags =
                lost.iter().chain([id]).map(|id| format!("--fence {}", self.regions.name(*id)));
            return Err(format!(
                "the PD of `{}` is unreachable ({why}): if that cluster is lost too, pass {}",
                self.regions.name(*id),
                flags.collect::<Vec<_>>().join(" ")
            ));
        }
        let survivors =
            self.snapshot.statuses.values().filter(|it| !lost.contains(&it.map.cluster));
        let has_peer = survivors.clone().count() > 1;
        match Regions::of(survivors).defect(target, namespace).filter(|_| has_peer) {
            Some(defect) => Err(format!("`{name}` {defect}: see `flotilla status`")),
            None => Ok(()),
        }
    }

    /// Refuses a target that lacks more than the operator has accepted.
    fn check_loss(
        &self,
        pending: &Move,
        lost: &BTreeSet<ClusterId>,
        now_ms: u64,
    ) -> Result<(), String> {
        let (target, Moved { namespace, to, .. }) = (self.own.map.cluster, &pending.moved);
        let flags = match self.consent.max_loss {
            Some(_) => "--force without --max-loss",
            None => "--force",
        };
        let needed_ms =
            self.consent.max_loss.map(|max| now_ms.saturating_sub(max.as_millis() as u64));
        let span = |ms: Option<u64>| long(ms.unwrap_or(0) as f64 / 1000.0);
        let awaited = self.own.home(namespace).into_iter().flat_map(|now| now.waits_for.clone());
        let sources = awaited.chain(pending.failed_over_from).filter(|id| lost.contains(id));
        // A run that has fenced the home already has accepted the loss.
        let is_resumed = |id: &ClusterId| {
            self.own.has_fenced(*id)
                && pending.moved.from.as_ref() == Some(to)
                && !self.is_rolled_back_home(namespace)
        };
        for old in sources.filter(|id| !is_resumed(id)) {
            if needed_ms.is_none() && self.regions.has_last_keys((target, old), namespace) {
                continue;
            }
            let condition = self.regions.condition_to_replace((target, old), namespace, needed_ms);
            let Some(defect) = condition.cause(questions::FAILOVER) else { continue };
            let name = self.regions.name(old);
            let what = match defect {
                Defect::Stalled => return Err(format!("`{to}` {defect}: see `flotilla status`")),
                Defect::Filling => format!(
                    "has not received all of `{namespace}` from `{name}`, and may lack any of its keys"
                ),
                Defect::Behind if needed_ms.is_some() => format!(
                    "may lack the last {} of writes to `{namespace}`, which is above --max-loss",
                    span(condition.current_through_ms().map(|ms| now_ms.saturating_sub(ms)))
                ),
                Defect::Behind => format!(
                    "is at least {} behind `{name}` in `{namespace}`",
                    span(self.regions.known_lag_ms(target, old, namespace))
                ),
                _ => format!("{defect}, and may lack any write of `{name}` in `{namespace}`"),
            };
            return Err(format!("`{to}` {what}; pass {flags} to accept that loss"));
        }
        Ok(())
    }
}
