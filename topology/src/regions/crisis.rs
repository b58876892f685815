//! The states in which an operator must act, each with its one remedy.

use super::{Defect, KNOWN_LAG_MAX_MS, Regions};
use crate::api::{ClusterStatus, HomeState};
use crate::database::join_names;
use crate::ids::ClusterId;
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

/// What to do, in this order.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Remedy {
    /// The cluster whose processes or network must come back.
    pub start: Option<String>,
    /// The arguments of the `flotilla` command to run.
    pub command: Option<Vec<String>>,
}

/// One state of some namespaces.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Crisis {
    /// What is at stake.
    pub kind: CrisisKind,
    /// The namespaces in that state.
    pub namespaces: Vec<String>,
    /// The state, its cause and the remedy, in two sentences. Names and commands are in backticks.
    pub text: String,
    /// The remedy for programs.
    pub remedy: Remedy,
}

/// A crisis of one namespace.
#[derive(Debug, PartialEq, Eq)]
struct Finding {
    kind: CrisisKind,
    cause: String,
    remedy: Remedy,
}

impl Remedy {
    fn run<'w>(words: impl IntoIterator<Item = &'w str>) -> Remedy {
        Remedy { start: None, command: Some(words.into_iter().map(str::to_owned).collect()) }
    }

    fn sentence(&self) -> String {
        let line =
            |words: &Vec<String>| words.iter().map(|it| quoted(it)).collect::<Vec<_>>().join(" ");
        match (&self.start, self.command.as_ref().map(line)) {
            (Some(name), Some(words)) => {
                format!("Bring `{name}` back, then run `flotilla {words}`.")
            }
            (Some(name), None) => format!("Bring `{name}` back."),
            (None, Some(words)) if words.starts_with("failover") && !words.ends_with("--force") => {
                format!("If it is lost, run `flotilla {words}`.")
            }
            (None, Some(words)) => format!("Run `flotilla {words}`."),
            (None, None) => "Wait.".to_owned(),
        }
    }
}

/// A word as a shell needs it.
fn quoted(word: &str) -> String {
    match word.chars().all(|it| it.is_ascii_alphanumeric() || "._-:".contains(it)) {
        true => word.to_owned(),
        false => format!("'{}'", word.replace('\'', "'\\''")),
    }
}

impl Finding {
    fn of(self, namespaces: Vec<String>) -> Crisis {
        let names = join_names(namespaces.iter().map(String::as_str));
        let state = match self.kind {
            CrisisKind::TwoHomes => format!("Two homes are open for `{names}`"),
            CrisisKind::WritesStopped => format!("Writes to `{names}` have stopped"),
            CrisisKind::OneCopy => format!("Only one copy of `{names}` is left"),
            CrisisKind::OutOfSync => format!("A copy of `{names}` is out of date"),
        };
        let text = format!("{state}: {}. {}", self.cause, self.remedy.sentence());
        Crisis { kind: self.kind, namespaces, text, remedy: self.remedy }
    }
}

impl Regions<'_> {
    /// The crises, the most urgent first. They all name the same next step, because a failover or a
    /// rejoin concerns a whole cluster.
    pub fn crises(&self) -> Vec<Crisis> {
        let mut namespaces: Vec<&str> = Vec::new();
        for info in self.statuses.values().flat_map(|status| &status.map.namespaces) {
            if info.spec.synced && !namespaces.contains(&info.spec.name.as_str()) {
                namespaces.push(&info.spec.name);
            }
        }
        let mut found: Vec<(Finding, &str)> =
            namespaces.into_iter().filter_map(|name| Some((self.finding(name)?, name))).collect();
        found.sort_by_key(|(finding, name)| (finding.kind, self.home(name).is_none()));
        let remedy = found.first().map(|(finding, _)| finding.remedy.clone()).unwrap_or_default();
        let mut folded: Vec<(Finding, Vec<String>)> = Vec::new();
        for (finding, name) in found {
            let finding = Finding { remedy: remedy.clone(), ..finding };
            match folded.iter_mut().find(|(known, _)| *known == finding) {
                Some((_, names)) => names.push(name.to_owned()),
                None => folded.push((finding, vec![name.to_owned()])),
            }
        }
        folded.into_iter().map(|(finding, names)| finding.of(names)).collect()
    }

    fn finding(&self, namespace: &str) -> Option<Finding> {
        let home = self.home(namespace).map(|known| known.home.cluster);
        let of_home =
            |home| self.two_homes(home, namespace).or_else(|| self.stopped(home, namespace));
        home.and_then(of_home).or_else(|| self.fewer_copies(namespace))
    }

    /// The clusters that are linked with any other.
    fn clusters(&self) -> BTreeSet<ClusterId> {
        let linked = self.statuses.values().flat_map(|status| {
            status.map.peers.iter().flat_map(|peer| [peer.id, status.map.cluster])
        });
        linked.collect()
    }

    fn state(&self, id: ClusterId, namespace: &str) -> Option<HomeState> {
        Some(self.statuses.get(&id)?.home(namespace)?.state)
    }

    fn two_homes(&self, home: ClusterId, namespace: &str) -> Option<Finding> {
        let own = self.statuses.get(&home)?;
        // Reports are a second old, so in a switchover both ends of a live link may seem open.
        let is_rival = |other: &&ClusterStatus| match other.home(namespace) {
            Some(theirs) => theirs.state == HomeState::Open && own.has_fenced(other.map.cluster),
            None => {
                let mut links = own.links.iter().filter(|link| link.peer == other.map.cluster);
                other.synced(namespace).is_some() && !links.any(|link| link.state.moves())
            }
        };
        let is_open = self.state(home, namespace) == Some(HomeState::Open);
        let rival = self.others(home).find(is_rival).filter(|_| is_open)?;
        let cause = format!(
            "`{}` accepts writes that the home `{}` never gets",
            rival.map.name, own.map.name
        );
        Some(Finding { kind: CrisisKind::TwoHomes, cause, remedy: self.rejoin(rival.map.cluster) })
    }

    fn stopped(&self, home: ClusterId, namespace: &str) -> Option<Finding> {
        let (name, state) = (self.name(home), self.state(home, namespace));
        let (cause, remedy) = match self.defect(home, namespace) {
            Some(Defect::Fenced) if state == Some(HomeState::Open) => return None,
            Some(defect) => {
                (format!("the home `{name}` {defect}"), self.replace_home(home, defect, namespace))
            }
            None => {
                let own = self.statuses.get(&home)?;
                let awaited = &own.home(namespace)?.waits_for;
                let unlinked = awaited.iter().find(|id| own.has_lost_link(**id));
                let worst = self.worst(awaited.iter().copied(), namespace);
                let (id, defect) = worst.or(unlinked.map(|id| (*id, Defect::Unreachable)))?;
                let remedy = match defect {
                    _ if worst.is_none() => {
                        Remedy { start: self.to_start(|it| !self.is_fenced(it)), command: None }
                    }
                    Defect::LostState | Defect::Rewinding | Defect::Absent => {
                        self.repair(id, defect, namespace)
                    }
                    _ => self.fail_over(id, [home], namespace),
                };
                (format!("the home `{name}` waits for `{}`, which {defect}", self.name(id)), remedy)
            }
        };
        Some(Finding { kind: CrisisKind::WritesStopped, cause, remedy })
    }

    fn replace_home(&self, home: ClusterId, defect: Defect, namespace: &str) -> Remedy {
        let peers = || self.others(home).map(|status| status.map.cluster);
        let is_unfinished =
            |id| matches!(self.defect(id, namespace), Some(Defect::LostState | Defect::Rewinding));
        match defect {
            // Each would wait for the other's copy, and the peer's has lost nothing.
            Defect::LostState if peers().count() == 1 && peers().all(is_unfinished) => {
                let peer: String = peers().map(|id| self.name(id)).collect();
                Remedy::run(["failover", "--to", &peer, "--force"])
            }
            Defect::LostState | Defect::Rewinding | Defect::Absent => {
                self.repair(home, defect, namespace)
            }
            _ => self.fail_over(home, peers(), namespace),
        }
    }

    /// A failover to the candidate that lacks the least, if any has a whole copy of all that moves.
    fn fail_over(
        &self,
        lost: ClusterId,
        candidates: impl IntoIterator<Item = ClusterId>,
        namespace: &str,
    ) -> Remedy {
        let homes = self.others(lost).flat_map(ClusterStatus::homes);
        let moving = homes.filter(|it| it.home.cluster == lost).map(|it| it.namespace.as_str());
        let moving: BTreeSet<&str> = moving.chain([namespace]).collect();
        let lag_ms = |id| {
            moving.iter().try_fold(0, |worst: u64, name| {
                let lag_ms = self.known_lag_ms(id, lost, name)?;
                (lag_ms <= KNOWN_LAG_MAX_MS && self.defect(id, name).is_none())
                    .then(|| worst.max(lag_ms))
            })
        };
        let Some((_, best)) = candidates.into_iter().filter_map(|id| Some((lag_ms(id)?, id))).min()
        else {
            return self.repair(
                lost,
                self.defect(lost, namespace).unwrap_or(Defect::Unreachable),
                namespace,
            );
        };
        let mut words = vec!["failover".to_owned(), "--to".to_owned(), self.name(best)];
        let is_lost = |id: &ClusterId| {
            let defect = self.defect(*id, namespace);
            *id == lost || matches!(defect, Some(Defect::Unreachable | Defect::LostState))
        };
        let fenced: Vec<ClusterId> = self.clusters().into_iter().filter(is_lost).collect();
        let start = self.to_start(|id| !fenced.contains(&id) && !self.is_fenced(id));
        if fenced.len() > 1 {
            words.extend(fenced.into_iter().flat_map(|id| ["--fence".to_owned(), self.name(id)]));
        }
        Remedy { start, command: Some(words) }
    }

    fn fewer_copies(&self, namespace: &str) -> Option<Finding> {
        let defect = |id: &ClusterId| self.defect(*id, namespace);
        // An election is a problem of one cluster, and only a home needs the namespace everywhere.
        let is_local = |id: &ClusterId| match defect(id) {
            Some(Defect::Absent) => self.home(namespace).is_none(),
            other => other == Some(Defect::Leaderless),
        };
        let clusters = || self.clusters().into_iter().filter(|id| !is_local(id));
        let (id, worst) = self.worst(clusters(), namespace)?;
        let kind = match clusters().filter(|id| defect(id).is_none()).count() {
            0 | 1 => CrisisKind::OneCopy,
            _ => CrisisKind::OutOfSync,
        };
        let cause = format!("`{}` {worst}", self.name(id));
        Some(Finding { kind, cause, remedy: self.repair(id, worst, namespace) })
    }

    /// The cluster to attend to first. A rejoin needs every peer that is not fenced.
    fn worst(
        &self,
        clusters: impl Iterator<Item = ClusterId>,
        namespace: &str,
    ) -> Option<(ClusterId, Defect)> {
        let defects = clusters.filter_map(|id| Some((id, self.defect(id, namespace)?)));
        defects.min_by_key(|(id, _)| {
            let is_fenced = self.is_fenced(*id);
            (is_fenced, self.statuses.contains_key(id) != is_fenced)
        })
    }

    fn repair(&self, id: ClusterId, defect: Defect, namespace: &str) -> Remedy {
        match defect {
            Defect::Unreachable | Defect::Leaderless => {
                Remedy { start: Some(self.name(id)), command: None }
            }
            Defect::Absent => self.create(id, namespace).unwrap_or_default(),
            _ => self.rejoin(id),
        }
    }

    fn rejoin(&self, id: ClusterId) -> Remedy {
        let mut homes = self.others(id).flat_map(ClusterStatus::homes);
        let name = self.name(id);
        if let Some(rival) = self.rival(id) {
            return Remedy::run([
                "failover",
                "--to",
                &self.name(rival),
                "--fence",
                &name,
                "--force",
            ]);
        }
        let start = self.to_start(|it| it == id || !self.is_fenced(it));
        let fencing = || self.others(id).filter(|other| other.has_fenced(id));
        let is_expected = fencing().count() > 0
            && fencing().all(|it| self.facts[&it.map.cluster].expected_returns.contains(&id));
        let has_begun = self.facts.get(&id).is_some_and(|own| own.rejoining);
        if has_begun || (is_expected && start.is_some()) {
            return Remedy { start, command: None };
        }
        let may_be_cut_off = self.is_fenced_unseen(id) && !self.statuses[&id].homes().is_empty();
        let remedy =
            match may_be_cut_off || homes.any(|it| self.cut_off_ms(id, &it.namespace).is_some()) {
                true => Remedy::run(["failback", "--to", &name]),
                false => Remedy::run(["link", "rejoin", &name]),
            };
        Remedy { start, ..remedy }
    }

    /// Of the clusters that a command needs, one with a process that is down, or else the one with
    /// the most dead links to the others.
    fn to_start(&self, is_needed: impl Fn(ClusterId) -> bool) -> Option<String> {
        let needed: Vec<_> = self.clusters().into_iter().filter(|id| is_needed(*id)).collect();
        let runs = |status: &&ClusterStatus| {
            status.map.syncers.iter().any(|syncer| syncer.alive)
                && status.health.iter().all(|health| health.leaderless.is_empty())
        };
        let is_dead = |from, to| self.statuses.get(&from).is_some_and(|it| it.has_lost_link(to));
        let dead_links = |id: &&ClusterId| {
            needed.iter().filter(|peer| is_dead(**id, **peer) || is_dead(**peer, **id)).count()
        };
        let down = needed.iter().find(|id| !self.statuses.get(id).is_some_and(runs));
        let isolated = needed.iter().filter(|id| dead_links(id) > 0);
        let isolated = isolated.max_by_key(|id| (dead_links(id), self.is_fenced(**id)));
        down.or(isolated).map(|id| self.name(*id))
    }

    /// The command that gives a cluster the namespace as its peers have it.
    fn create(&self, id: ClusterId, namespace: &str) -> Option<Remedy> {
        let (cluster, map) = (self.name(id), &self.statuses.get(&id)?.map);
        if map.namespaces.iter().any(|info| info.spec.name == namespace) {
            return Some(Remedy::run(["namespace", "sync", namespace, "--cluster", &cluster]));
        }
        let info = self.statuses.values().find_map(|status| status.synced(namespace))?;
        let (partitions, replicas) =
            (info.spec.partitions.to_string(), info.spec.replicas.to_string());
        let mut words = vec!["namespace", "create", namespace, "--cluster", &cluster];
        words.extend(["--home", &self.home(namespace)?.name, "--replicas", &replicas]);
        match info.options.colocated {
            true => words.push("--colocated"),
            false => words.extend(["--partitions", &partitions]),
        }
        let rule = info.options.routing.rule();
        let rule = rule.map(|it| (char::from(it.delimiter()).to_string(), it.parts().to_string()));
        if let Some((delimiter, parts)) = &rule {
            words.extend(["--route-prefix", delimiter, "--route-parts", parts]);
        }
        Some(Remedy::run(words))
    }
}
