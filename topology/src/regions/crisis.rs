//! The states in which an operator must act, each with its one remedy.

use super::remedy::Steps;
use super::{Action, Defect, Question, Regions, Remedy};
use crate::api::{ClusterStatus, HomeState};
use crate::database::{expand_name, join_names};
use crate::ids::ClusterId;
use crate::inheritance::model_copy;
use serde::Serialize;
use std::collections::BTreeSet;

/// The kinds of crisis, the most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum CrisisKind {
    /// Two clusters accept writes to a namespace that has a home.
    TwoHomes,
    /// No reachable cluster accepts writes.
    WritesStopped,
    /// Only one cluster has the current data.
    OneCopy,
    /// A cluster lacks the current data, but at least two have it.
    OutOfSync,
}

/// One state of some namespaces.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Crisis {
    /// What is at stake.
    pub kind: CrisisKind,
    /// The namespaces in that state.
    pub namespaces: Vec<String>,
    /// The state, its cause and the remedy, in whole sentences. Names and commands are in backticks.
    pub text: String,
    /// The remedy for programs.
    pub remedy: Remedy,
    /// The length of the first sentence of `text`.
    #[serde(skip)]
    state_len: usize,
    /// What the rest of `text` is made from.
    #[serde(skip)]
    pub(super) steps: Steps,
}

impl Crisis {
    /// The sentence with the state and its cause.
    pub(super) fn state(&self) -> &str {
        &self.text[..self.state_len]
    }

    /// The remedy in words.
    pub(super) fn advice(&self) -> &str {
        self.text[self.state_len..].trim_start()
    }
}

/// A crisis of one namespace.
#[derive(Debug, PartialEq, Eq)]
struct Finding {
    kind: CrisisKind,
    cause: String,
    remedy: Steps,
}

impl Finding {
    fn of(self, namespaces: Vec<String>, regions: &Regions<'_>) -> Crisis {
        let names = join_names(namespaces.iter().map(String::as_str));
        let state = match self.kind {
            CrisisKind::TwoHomes => format!("Two homes are open for `{names}`"),
            CrisisKind::WritesStopped => format!("Writes to `{names}` have stopped"),
            CrisisKind::OneCopy => format!("Only one copy of `{names}` is left"),
            CrisisKind::OutOfSync => format!("A copy of `{names}` is out of date"),
        };
        let (advice, remedy) = regions.worded(self.remedy.clone());
        let state = format!("{state}: {}.", self.cause);
        let text = format!("{state} {advice}");
        Crisis {
            kind: self.kind,
            namespaces,
            text,
            remedy,
            state_len: state.len(),
            steps: self.remedy,
        }
    }
}

impl Regions<'_> {
    /// The crises, the most urgent first. They all name the same next step, because a failover or a
    /// rejoin concerns a whole cluster.
    pub fn crises(&self) -> Vec<Crisis> {
        let namespaces = self.namespaces(|info| info.spec.synced);
        let mut found: Vec<(Finding, &str)> =
            namespaces.into_iter().filter_map(|name| Some((self.finding(name)?, name))).collect();
        found.sort_by_key(|(finding, name)| {
            // The failover of a manual namespace would forestall the takeover of an automatic one.
            let needs_operator = !matches!(finding.remedy, Steps::AwaitTakeover(_));
            (finding.kind, self.home(name).is_none(), needs_operator)
        });
        let Some(remedy) = found.first().map(|(it, _)| it.remedy.clone()) else {
            return Vec::new();
        };
        let mut folded: Vec<(Finding, Vec<String>)> = Vec::new();
        for (finding, name) in found {
            let finding = Finding { remedy: remedy.clone(), ..finding };
            match folded.iter_mut().find(|(known, _)| *known == finding) {
                Some((_, names)) => names.push(name.to_owned()),
                None => folded.push((finding, vec![name.to_owned()])),
            }
        }
        folded.into_iter().map(|(finding, names)| finding.of(names, self)).collect()
    }

    fn finding(&self, namespace: &str) -> Option<Finding> {
        let home = self.home(namespace).map(|known| known.home.cluster);
        let of_home =
            |home| self.two_homes(home, namespace).or_else(|| self.stopped(home, namespace));
        let found = home.and_then(of_home).or_else(|| self.fewer_copies(namespace))?;
        let remedy = home.and_then(|home| self.without_whole_copy(home, namespace));
        let remedy = remedy.unwrap_or(found.remedy);
        let fence = home.and_then(|home| self.start_or_fence(home, &remedy, namespace));
        Some(Finding { remedy: fence.unwrap_or(remedy), ..found })
    }

    /// The remedy if a strict or incomplete home needs a cluster that is down only because it has
    /// not fenced it: a third one runs, which can then return, or refill the home.
    fn start_or_fence(&self, home: ClusterId, steps: &Steps, namespace: &str) -> Option<Steps> {
        let (Steps::Do(Some(lost), None) | Steps::Either(lost, None, _)) = steps else {
            return None;
        };
        let own = self.statuses.get(&home)?;
        let peer = own.map.peers.iter().find(|it| it.name == *lost && it.counts())?;
        let can_stand_in = |id: ClusterId| match self
            .condition(home, namespace)
            .cause(Question::Write)
        {
            Some(Defect::Unconfirmed) => own.awaits(id),
            Some(Defect::Incomplete) => !own.has_fenced(id) && self.defect(id, namespace).is_none(),
            _ => false,
        };
        let mut others = self.others(home).filter(|_| !self.runs(peer.id));
        let other = others.find(|it| self.runs(it.map.cluster) && can_stand_in(it.map.cluster))?;
        let (at, other) = (own.map.name.clone(), other.map.name.clone());
        let alone = if let Steps::Either(.., alone) = steps { Some(alone.clone()) } else { None };
        Some(Steps::StartOrFence { lost: lost.clone(), at, other, alone })
    }

    pub(super) fn worded(&self, steps: Steps) -> (String, Remedy) {
        steps.worded(|cluster| {
            let own = self.statuses.values().find(|it| it.map.name == cluster)?;
            self.facts[&own.map.cluster].needs_repair.first().cloned()
        })
    }

    /// The clusters that are linked with any other.
    pub(super) fn clusters(&self) -> BTreeSet<ClusterId> {
        let linked = self.statuses.values().flat_map(|status| {
            status.map.peers.iter().flat_map(|peer| [peer.id, status.map.cluster])
        });
        linked.collect()
    }

    /// Whether any group may accept writes, which is less than [`Question::Write`] asks.
    pub fn is_open(&self, at: &ClusterStatus, namespace: &str) -> bool {
        at.home(namespace).is_some_and(|home| home.state == HomeState::Open)
            && self.lost_lease(at.map.cluster, namespace).is_none()
    }

    fn two_homes(&self, home: ClusterId, namespace: &str) -> Option<Finding> {
        let own = self.statuses.get(&home).filter(|own| self.is_open(own, namespace))?;
        // Reports are a second old, so in a switchover both ends of a live link may seem open.
        let is_rival = |other: &&ClusterStatus| match other.home(namespace) {
            // Its lease has expired, even if its PD has yet to hear that, as after a freeze.
            Some(_) if self.was_outvoted(other.map.cluster, home, namespace) => false,
            Some(_) => self.is_open(other, namespace) && own.has_fenced(other.map.cluster),
            None => {
                let mut links = own.links.iter().filter(|link| link.peer == other.map.cluster);
                other.synced(namespace).is_some() && !links.any(|link| link.state.moves())
            }
        };
        let rival = self.others(home).find(is_rival)?;
        let cause = format!(
            "`{}` accepts writes that the home `{}` never gets",
            rival.map.name, own.map.name
        );
        Some(Finding { kind: CrisisKind::TwoHomes, cause, remedy: self.rejoin(rival.map.cluster) })
    }

    /// Whether `home` has replaced a cluster by a vote, and both still write only under a lease.
    fn was_outvoted(&self, id: ClusterId, home: ClusterId, namespace: &str) -> bool {
        let needs_lease = |id| self.policy_at(id, namespace).is_some_and(|it| it.automatic);
        self.is_expected(id) && needs_lease(id) && needs_lease(home)
    }

    fn stopped(&self, home: ClusterId, namespace: &str) -> Option<Finding> {
        let (cause, remedy) = match self.condition(home, namespace).cause(Question::Write)? {
            Defect::Unreported
            | Defect::Standby
            | Defect::Opening
            | Defect::Loading
            | Defect::RestoreLocked => self.awaited(home, namespace)?,
            Defect::NoLease => self.lacks_votes(home, namespace)?,
            defect @ Defect::Unconfirmed => {
                let cause = match self.policy_at(home, namespace).and_then(|it| it.alone_after_ms) {
                    Some(ms) => format!(
                        "gets no confirmation from another region, and goes on alone after {} s",
                        ms.div_ceil(1000)
                    ),
                    None => defect.to_string(),
                };
                (cause, self.unconfirmed(home, namespace))
            }
            defect @ (Defect::Unreachable | Defect::Leaderless | Defect::Stalled)
                if self.is_protected(home, namespace) =>
            {
                (defect.to_string(), Steps::AwaitTakeover(self.name(home)))
            }
            defect => (defect.to_string(), self.replace_home(home, defect, namespace)),
        };
        let name = self.name(home);
        let mut cause = format!("the home `{name}` {cause}");
        if let Steps::Do(_, Some(Action::ForcedFailover(..))) = remedy
            && self.statuses.len() > 1
            && let Some(times) = self.times_in_words(home, namespace)
        {
            cause = format!("{cause}; {times}");
        }
        let moves = matches!(&remedy, Steps::Do(_, Some(Action::Failover(to, _))) if *to != name);
        if moves && self.is_alone(namespace) {
            cause.push_str(", and a failover cuts off the writes that it acknowledged alone");
        }
        Some(Finding { kind: CrisisKind::WritesStopped, cause, remedy })
    }

    /// The remedy for a strict home whose writes no peer confirms.
    fn unconfirmed(&self, home: ClusterId, namespace: &str) -> Steps {
        let steps = match self.fewer_copies(namespace) {
            Some(finding) => finding.remedy,
            None => Steps::Do(self.to_start(|_| true), self.to_resume(|_| true)),
        };
        let Steps::Do(Some(start), action) = steps else { return steps };
        let other = Action::DropStrict(self.policy_name(home, namespace), self.name(home));
        Steps::Either(start, action, Box::new(other))
    }

    /// What a change of a namespace's policy names: its set, unless that would also move a home.
    pub(super) fn policy_name(&self, home: ClusterId, namespace: &str) -> String {
        let exists =
            |name: &str| self.statuses.values().any(|it| it.map.namespace_named(name).is_some());
        let is_here = |name: &str| self.home(name).is_some_and(|it| it.home.cluster == home);
        let set = self
            .policy_at(home, namespace)
            .and_then(|it| it.set.as_deref())
            .filter(|set| expand_name(set, exists).iter().map(String::as_str).all(is_here));
        set.unwrap_or(namespace).to_owned()
    }

    /// The cluster for whose confirmation an opening home waits in vain.
    fn awaited(&self, home: ClusterId, namespace: &str) -> Option<(String, Steps)> {
        let own = self.statuses.get(&home)?;
        // The groups learn of a takeover's fence a moment after its assignment.
        let old = own.map.home_named(namespace).and_then(|it| it.failed_over_from);
        let is_replaced =
            |id: ClusterId| old == Some(id) && own.has_fenced(id) && self.is_expected(id);
        let awaited = own.home(namespace)?.waits_for.iter().copied().filter(|id| !is_replaced(*id));
        let unlinked = awaited.clone().find(|id| self.is_link_dead(home, *id));
        let worst = self.worst(awaited.map(|id| (id, self.defect(id, namespace))));
        let (id, defect) = worst.or(unlinked.map(|id| (id, Defect::Unreachable)))?;
        let remedy = match defect {
            _ if self.returns_by_itself(id) => self.rejoin(id),
            _ if worst.is_none() => Steps::Do(self.to_start(|it| !self.is_fenced(it)), None),
            Defect::LostState | Defect::Rewinding | Defect::Absent | Defect::Incomplete => {
                self.repair(id, namespace)
            }
            _ => self.fail_over(id, [home], namespace),
        };
        Some((format!("waits for `{}`, which {defect}", self.name(id)), remedy))
    }

    fn lacks_votes(&self, home: ClusterId, namespace: &str) -> Option<(String, Steps)> {
        let absent = &self.lost_lease(home, namespace)?.absent_voters;
        // A voter that runs and abstains, as after a rebuild of its store, needs the other voters.
        let unheard = &self.facts[&home].unheard_voters;
        let runs = |id: &ClusterId| *id == home || !(unheard.is_empty() || unheard.contains(id));
        let running = Vec::from_iter(self.clusters().into_iter().filter(runs));
        let mut lost = absent.clone();
        lost.retain(|name| running.iter().all(|id| self.name(*id) != *name));
        let clusters = self.clusters().into_iter().filter(|id| lost.contains(&self.name(*id)));
        // A cluster that still has a majority shows that the home is the one that is cut off.
        let has_majority = |id| self.facts.get(&id).is_some_and(|it| it.absent_voters.is_empty());
        let clusters = clusters.map(|id| if has_majority(id) { home } else { id });
        let start = clusters.min_by_key(|id| self.is_fenced(*id)).map(|id| self.name(id));
        let start = start.or(lost.first().cloned()).unwrap_or_else(|| self.name(home));
        let why = match absent.is_empty() {
            true => "although its PD reaches the voters".to_owned(),
            false => format!("and gets no vote from `{}`", absent.join("`, `")),
        };
        let remedy = match self.is_protected(home, namespace) && start == self.name(home) {
            true => Steps::AwaitTakeover(start),
            // All voters run, and have only just begun to learn each other's votes.
            false if unheard.is_empty() && self.is_settling(home) => Steps::Do(None, None),
            false => Steps::Do(Some(start), None),
        };
        Some((format!("{}, {why}", Defect::NoLease), remedy))
    }

    fn replace_home(&self, home: ClusterId, defect: Defect, namespace: &str) -> Steps {
        let peers = Vec::from_iter(self.others(home).map(|status| status.map.cluster));
        let is_unfinished =
            |id| matches!(self.defect(id, namespace), Some(Defect::LostState | Defect::Rewinding));
        let own = self.statuses.get(&home);
        match defect {
            // It has no peer to rejoin. One that has a newer copy takes over once it is back.
            Defect::LostState
                if own.is_some_and(|own| !own.map.peers.iter().any(|it| it.counts())) =>
            {
                match self.to_start(|_| true) {
                    None => {
                        Steps::Do(None, Some(Action::ForcedFailover(self.name(home), Vec::new())))
                    }
                    start => Steps::Do(start, None),
                }
            }
            // Each would wait for another's copy.
            Defect::LostState if !peers.is_empty() && peers.iter().all(|it| is_unfinished(*it)) => {
                let newest = self.newest_copy(home, &peers, namespace);
                let others = self.clusters().into_iter().filter(|it| *it != newest);
                let mut fenced = Vec::from_iter(others.map(|it| self.name(it)));
                if fenced.len() == 1 {
                    fenced.clear();
                }
                // One that is down may have a newer copy.
                match self.to_start(|it| !self.statuses.contains_key(&it) && !self.is_fenced(it)) {
                    None => {
                        Steps::Do(None, Some(Action::ForcedFailover(self.name(newest), fenced)))
                    }
                    start => Steps::Do(start, None),
                }
            }
            Defect::LostState | Defect::Rewinding | Defect::Absent | Defect::Incomplete => {
                self.repair(home, namespace)
            }
            Defect::Fenced if self.facts.get(&home).is_some_and(|it| it.rejoining) => {
                self.rejoin(home)
            }
            _ => self.fail_over(home, peers, namespace),
        }
    }

    /// A failover to the candidate that lacks the least, if any has a whole copy of all that moves.
    pub(super) fn fail_over(
        &self,
        lost: ClusterId,
        candidates: impl IntoIterator<Item = ClusterId>,
        namespace: &str,
    ) -> Steps {
        let homes = self.others(lost).flat_map(ClusterStatus::homes);
        let moving = homes.filter(|it| it.home.cluster == lost).map(|it| it.namespace.as_str());
        let moving: BTreeSet<&str> = moving.chain([namespace]).collect();
        let lag_ms = |id| {
            moving.iter().try_fold(0, |worst: u64, name| {
                let lag_ms = self.known_lag_ms(id, lost, name)?;
                let condition = self.condition_to_replace((id, lost), name, None);
                condition.obstacle(Question::Failover).is_none().then(|| worst.max(lag_ms))
            })
        };
        let Some((_, best)) = candidates.into_iter().filter_map(|id| Some((lag_ms(id)?, id))).min()
        else {
            return self.repair(lost, namespace);
        };
        let is_lost = |id: &ClusterId| {
            let defect = self.defect(*id, namespace);
            *id == lost || matches!(defect, Some(Defect::Unreachable | Defect::LostState))
        };
        let fenced: Vec<ClusterId> = self.clusters().into_iter().filter(is_lost).collect();
        let start = self.to_start(|id| !fenced.contains(&id) && !self.is_fenced(id));
        // The new home would get no lease without that voter.
        let mut voters = self.facts[&best].absent_voters.iter();
        let voter = voters.find(|name| fenced.iter().all(|id| self.name(*id) != **name));
        let start = start.or(voter.cloned());
        // The majority needs a lost cluster. With the old home back, no failover is needed.
        let needs_lease = self.policy_at(best, namespace).is_some_and(|it| it.automatic);
        let absent = fenced.iter().filter(|id| {
            self.facts[&best].absent_voters.contains(&self.name(**id)) && !self.runs(**id)
        });
        if let Some(id) = absent.min_by_key(|id| **id != lost)
            && needs_lease
            && start.is_none()
        {
            return Steps::Do(Some(self.name(*id)), None);
        }
        let named = fenced.iter().filter(|_| fenced.len() > 1).map(|id| self.name(*id));
        Steps::Do(start, Some(Action::Failover(self.name(best), named.collect())))
    }

    fn fewer_copies(&self, namespace: &str) -> Option<Finding> {
        let mut all =
            Vec::from_iter(self.clusters().into_iter().map(|id| (id, self.defect(id, namespace))));
        // An election is a problem of one cluster, and only a home needs the namespace everywhere.
        all.retain(|(_, defect)| match defect {
            Some(Defect::Absent) => self.home(namespace).is_some(),
            other => *other != Some(Defect::Leaderless),
        });
        let (id, worst) = self.worst(all.iter().copied())?;
        let intact = all.iter().filter(|(_, defect)| defect.is_none()).count();
        let kind = if intact < 2 { CrisisKind::OneCopy } else { CrisisKind::OutOfSync };
        let cause = format!("`{}` {worst}", self.name(id));
        let remedy = match (worst, self.home(namespace)) {
            (Defect::Unreachable, None) => Steps::Check(self.name(id)),
            _ => self.repair(id, namespace),
        };
        Some(Finding { kind, cause, remedy })
    }

    /// The cluster to attend to first. A rejoin needs every peer that is not fenced.
    pub(super) fn worst(
        &self,
        all: impl Iterator<Item = (ClusterId, Option<Defect>)>,
    ) -> Option<(ClusterId, Defect)> {
        all.filter_map(|(id, defect)| Some((id, defect?))).min_by_key(|(id, _)| {
            let is_fenced = self.is_fenced(*id);
            (is_fenced, self.statuses.contains_key(id) != is_fenced)
        })
    }

    fn repair(&self, id: ClusterId, namespace: &str) -> Steps {
        match self.defect(id, namespace) {
            None | Some(Defect::Unreachable | Defect::Leaderless) => {
                Steps::Do(Some(self.name(id)), None)
            }
            Some(Defect::Absent) => match self.create(id, namespace) {
                Some(Action::Create(info, at, home)) if at == home => {
                    let holders =
                        self.statuses.values().filter(|it| it.synced(namespace).is_some());
                    let holders = holders.map(|it| it.map.name.clone()).collect();
                    Steps::CreateOrDrop(Box::new(Action::Create(info, at, home)), holders)
                }
                action => Steps::Do(None, action),
            },
            Some(Defect::Incomplete) => match self.blocks_refill(id, namespace) {
                Some(peer) => self.repair(peer, namespace),
                None => self.await_refill(),
            },
            Some(_) => self.rejoin(id),
        }
    }

    /// Whether a cluster's PD answers, a syncer runs, and its groups have leaders.
    pub(super) fn runs(&self, id: ClusterId) -> bool {
        self.statuses.get(&id).is_some_and(|status| {
            status.map.syncers.iter().any(|syncer| syncer.alive) && !status.lacks_serving_leader()
        })
    }

    /// Of the clusters that a command needs, one with a process that is down, or else the one with
    /// the most dead links to the others.
    pub(super) fn to_start(&self, is_needed: impl Fn(ClusterId) -> bool) -> Option<String> {
        let needed: Vec<_> = self.clusters().into_iter().filter(|id| is_needed(*id)).collect();
        let is_dead = |from, to| self.is_link_dead(from, to);
        let dead_links = |id: &&ClusterId| {
            needed.iter().filter(|peer| is_dead(**id, **peer) || is_dead(**peer, **id)).count()
        };
        let down = needed.iter().find(|id| !self.runs(**id));
        let isolated = needed.iter().filter(|id| dead_links(id) > 0);
        // Of the two ends of one dead link, the one that the others have left behind, or else the
        // one that is returning.
        let is_away = |id: ClusterId| self.others(id).any(|other| other.awaits(id));
        let lacks_majority =
            |id: ClusterId| self.facts.get(&id).is_some_and(|it| !it.absent_voters.is_empty());
        let isolated = isolated.max_by_key(|id| {
            let is_left = (self.is_fenced(**id), is_away(**id), lacks_majority(**id));
            (dead_links(id), is_left, self.is_returning(**id))
        });
        down.or(isolated).map(|id| self.name(*id))
    }

    /// The command that gives a cluster the namespace as its peers have it.
    fn create(&self, id: ClusterId, namespace: &str) -> Option<Action> {
        let (cluster, map) = (self.name(id), &self.statuses.get(&id)?.map);
        if map.namespace_named(namespace).is_some() {
            return Some(Action::Sync(namespace.to_owned(), cluster));
        }
        let model = model_copy(self.statuses.values().map(|it| &it.map), namespace);
        let loading = || self.statuses.values().find_map(|status| status.synced(namespace));
        let mut info = map.new_copy_of(model.map(|(_, info)| info).or_else(loading)?);
        let home = self.home(namespace)?.name.clone();
        // A home that is created again has lost its state, and a rejoin refills it.
        info.options.from_peers &= home != cluster && self.fill_sources(id, namespace).is_ok();
        Some(Action::Create(info, cluster, home))
    }
}
