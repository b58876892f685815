//! What the status of several clusters says about them together: which are lost, which copies are
//! whole, and what an operator should do. No I/O.
//!
//! The status, the dashboard, the procedures, discovery and the data tools all decide by this
//! module, so that a command accepts what the others advise. Start with `condition`.

mod after;
mod capped_links;
mod condition;
mod crisis;
mod gate;
mod history;
mod incomplete;
mod loss;
mod new_copy;
mod newer_copy;
mod next_step;
mod observe;
mod rejoin_order;
mod remedy;
mod returns;
mod summary;
#[cfg(test)]
mod tests;

pub use crate::older_peers::{REJOINING_NOTICE_PREFIX, expected_return_notice};
pub use after::{Change, Consequence, Vote};
pub use capped_links::cap_notices;
pub use condition::{Answer, Condition, Defect, Question, Reason};
pub use crisis::{Crisis, CrisisKind};
#[doc(hidden)]
pub use gate::Gate;
pub use history::{AtRisk, History};
pub use loss::Takeover;
pub use new_copy::NotFilled;
pub use next_step::NextStep;
#[doc(hidden)]
pub use rejoin_order::{Blocker, is_given_up};
pub use remedy::{Action, Remedy, TAKEOVER_WAIT};
pub use summary::{Severity, Statement, Summary};

use crate::api::{
    ClusterStatus, Facts, FailoverPolicy, LinkReason, LinkState, LinkStatus, NamespaceHome,
    NamespaceInfo, Status,
};
use crate::ids::{ClusterId, GroupId};
use crate::refusal::RefusalKind;
use std::collections::{BTreeMap, BTreeSet};

/// A failover needs `--force` or `--max-loss` if its target is known to lag by more than this.
pub const KNOWN_LAG_MAX_MS: u64 = 60_000;

/// The clusters whose PDs have answered.
#[derive(Debug, Clone)]
pub struct Regions<'a> {
    statuses: BTreeMap<ClusterId, &'a ClusterStatus>,
    facts: BTreeMap<ClusterId, Facts>,
    /// The names of those that are left out, because their PD has lost its store.
    lost_stores: Vec<String>,
}

impl ClusterStatus {
    /// The namespace with this name, if it is synced.
    pub fn synced(&self, namespace: &str) -> Option<&NamespaceInfo> {
        self.map.namespace_named(namespace).filter(|info| info.spec.synced)
    }

    /// The groups of a synced namespace.
    pub fn groups_of(&self, namespace: &str) -> BTreeSet<GroupId> {
        let id = self.synced(namespace).map(|info| info.id);
        self.map.groups.iter().filter(|it| Some(it.namespace) == id).map(|it| it.id).collect()
    }

    /// Whether this cluster has fenced another.
    pub fn has_fenced(&self, peer: ClusterId) -> bool {
        self.map.peer(peer).is_some_and(|it| !it.counts())
    }

    /// When this cluster found that `cluster`, which may be itself, is cut off from a namespace.
    pub fn cut_off_ms(&self, cluster: ClusterId, namespace: &str) -> Option<u64> {
        self.home(namespace)?.cut_off.iter().find(|it| it.cluster == cluster).map(|it| it.at_ms)
    }

    /// Whether none of this cluster's links reaches a peer.
    pub fn has_lost_link(&self, peer: ClusterId) -> bool {
        let links = || self.links.iter().filter(|link| link.peer == peer);
        links().count() > 0 && links().all(is_down) && !links().any(reports_fence)
    }
}

impl LinkStatus {
    /// Whether the link is stopped for this reason now. PD keeps the last reason of a dead syncer.
    pub fn is_stopped_by(&self, reason: LinkReason) -> bool {
        self.state == LinkState::Refused && self.reason == Some(reason)
    }
}

fn is_down(link: &LinkStatus) -> bool {
    matches!(link.state, LinkState::Disconnected | LinkState::Stalled)
}

fn reports_fence(link: &LinkStatus) -> bool {
    link.refusal() == Some(RefusalKind::Fenced)
}

impl<'a> Regions<'a> {
    /// A PD that has lost its store counts as one that has not answered.
    pub fn of(statuses: impl IntoIterator<Item = &'a Status>) -> Regions<'a> {
        Regions::with(statuses.into_iter().map(|it| (&it.cluster, it.facts.clone())))
    }

    /// As [`Regions::of`], without the facts that only a [`Status`] has.
    pub fn new(statuses: impl IntoIterator<Item = &'a ClusterStatus>) -> Regions<'a> {
        Regions::with(statuses.into_iter().map(|it| (it, Facts::from_words(it))))
    }

    fn with(all: impl Iterator<Item = (&'a ClusterStatus, Facts)>) -> Regions<'a> {
        let (lost, current): (Vec<_>, Vec<_>) = all.partition(|(_, facts)| facts.store_lost);
        let lost_stores = lost.iter().map(|(it, _)| it.map.name.clone()).collect();
        let (statuses, facts) = current
            .into_iter()
            .map(|(it, facts)| ((it.map.cluster, it), (it.map.cluster, facts)))
            .unzip();
        Regions { statuses, facts, lost_stores }
    }

    /// The name of a cluster.
    pub fn name(&self, id: ClusterId) -> String {
        let mut peers = self.statuses.values().flat_map(|status| &status.map.peers);
        let own = self.statuses.get(&id).map(|status| &status.map.name);
        let name = own.or_else(|| peers.find(|peer| peer.id == id).map(|peer| &peer.name));
        name.cloned().unwrap_or_else(|| id.to_string())
    }

    fn others(&self, id: ClusterId) -> impl Iterator<Item = &'a ClusterStatus> {
        let is_linked = move |it: &&ClusterStatus| it.map.peer(id).is_some();
        self.statuses.values().copied().filter(is_linked)
    }

    /// The names of some namespaces of any cluster, each once.
    fn namespaces(&self, is_wanted: impl Fn(&NamespaceInfo) -> bool) -> Vec<&'a str> {
        let mut names: Vec<&'a str> = Vec::new();
        for info in
            self.statuses.values().copied().flat_map(|status| status.map.served_namespaces())
        {
            if is_wanted(info) && !names.contains(&info.spec.name.as_str()) {
                names.push(&info.spec.name);
            }
        }
        names
    }

    fn policy_at(&self, id: ClusterId, namespace: &str) -> Option<&FailoverPolicy> {
        self.facts.get(&id)?.failover.get(namespace)
    }

    /// Whether any voter knows that the home has stopped waiting for another region.
    fn is_alone(&self, namespace: &str) -> bool {
        self.facts.values().flat_map(|it| &it.alone).any(|it| it == namespace)
    }

    /// Whether a standby finds that the loss of the home would lead to a takeover.
    fn is_protected(&self, home: ClusterId, namespace: &str) -> bool {
        let standbys = self.facts.iter().filter(|(id, _)| **id != home && !self.is_fenced(**id));
        standbys.flat_map(|(_, facts)| &facts.protected).any(|it| it == namespace)
    }

    /// Whether the links from one cluster to another have been down for longer than a reconnect.
    fn is_link_dead(&self, from: ClusterId, to: ClusterId) -> bool {
        self.statuses.get(&from).is_some_and(|it| it.has_lost_link(to))
            && !self.facts[&from].reconnecting.contains(&to)
    }

    fn is_fenced(&self, id: ClusterId) -> bool {
        self.others(id).any(|other| other.has_fenced(id))
    }

    /// The clusters that have fenced or cut off this one. If two have done that to each other, the
    /// later home stands. The view of a cluster that a third one has replaced is out of date.
    fn excluders(&self, id: ClusterId, namespace: &str) -> Vec<&'a ClusterStatus> {
        let excludes =
            |at: &ClusterStatus, id| at.has_fenced(id) || at.cut_off_ms(id, namespace).is_some();
        let is_overruled = |other: &ClusterStatus| {
            let is_fenced_by_third = |by| {
                self.others(by).any(|it| it.map.cluster != other.map.cluster && it.has_fenced(by))
            };
            self.statuses.iter().any(|(&by, &at)| {
                let homes = [at, other].map(|it| Some(it.map.home_named(namespace)?.home));
                excludes(at, other.map.cluster)
                    && by != other.map.cluster
                    && match homes[0].max(homes[1]) {
                        Some(home) => home.cluster == by && (by == id || !is_fenced_by_third(by)),
                        None => by != id && !self.is_fenced(by),
                    }
            })
        };
        self.others(id).filter(|other| excludes(other, id) && !is_overruled(other)).collect()
    }

    /// When the other clusters last found that this one is cut off from a namespace.
    pub fn cut_off_ms(&self, id: ClusterId, namespace: &str) -> Option<u64> {
        self.excluders(id, namespace).iter().filter_map(|it| it.cut_off_ms(id, namespace)).max()
    }

    /// A cluster that has fenced this one and is fenced by it, if each has taken homes from the other.
    pub fn rival(&self, id: ClusterId) -> Option<ClusterId> {
        let own = self.statuses.get(&id)?;
        own.homes().iter().find(|it| it.home.cluster == id)?;
        let is_cut_off =
            |id| own.homes().iter().any(|home| self.cut_off_ms(id, &home.namespace).is_some());
        let fencing = self.others(id).filter(|other| other.has_fenced(id));
        let mut fencing = fencing.map(|other| other.map.cluster);
        // A third cluster may have cut off both.
        let has_taken = |other: ClusterId| {
            own.homes().iter().any(|it| {
                self.cut_off_ms(id, &it.namespace).is_some()
                    && self.home(&it.namespace).is_some_and(|known| known.home.cluster == other)
            })
        };
        fencing.find(|other| own.has_fenced(*other) && is_cut_off(*other) && has_taken(*other))
    }

    /// The assignment of a namespace: the greatest among the clusters that are not excluded.
    pub fn home(&self, namespace: &str) -> Option<&'a NamespaceHome> {
        let known = self.statuses.iter().filter_map(|(id, status)| {
            Some((self.excluders(*id, namespace).is_empty(), status.map.home_named(namespace)?))
        });
        let best = known.max_by_key(|(counts, it)| (*counts, it.home, it.failed_over_from));
        best.map(|(_, home)| home)
    }

    /// Whether a cluster's PD is silent, and every working syncer has lost it too. A syncer that is
    /// down and a paused link say nothing about the other end.
    pub fn is_unreachable(&self, id: ClusterId) -> bool {
        let witnesses = self.others(id).filter(|it| it.map.syncers.iter().any(|it| it.alive));
        let links: Vec<_> = witnesses.flat_map(|it| &it.links).filter(|it| it.peer == id).collect();
        let answers = |it: &&LinkStatus| it.state.is_served() || reports_fence(it);
        !self.statuses.contains_key(&id)
            && links.iter().copied().any(is_down)
            && !links.iter().any(answers)
    }

    /// The peers whose PDs have not answered, and that have fenced a cluster according to its links.
    fn unseen_fences(&self, id: ClusterId) -> BTreeSet<ClusterId> {
        let links = self.statuses.get(&id).into_iter().flat_map(|own| &own.links);
        let fenced =
            links.filter(|it| reports_fence(it) || it.is_stopped_by(LinkReason::SenderFenced));
        fenced.map(|link| link.peer).filter(|peer| !self.statuses.contains_key(peer)).collect()
    }

    /// Why a cluster's copy of a namespace is not [intact](Question::Intact), if it is not.
    pub fn defect(&self, id: ClusterId, namespace: &str) -> Option<Defect> {
        self.condition(id, namespace).obstacle(Question::Intact)
    }

    /// Up to when `target` has every write of `home` in a namespace.
    pub fn safe_time_ms(&self, target: ClusterId, home: ClusterId, namespace: &str) -> Option<u64> {
        let own = self.statuses.get(&target)?;
        own.received_from(home, Some(own.synced(namespace)?.id))
    }

    /// How far that time is behind the last sign of life that any cluster has of `home`. The home
    /// may have gone on unseen for longer.
    pub fn known_lag_ms(&self, target: ClusterId, home: ClusterId, namespace: &str) -> Option<u64> {
        let times = self.others(home).flat_map(|status| status.safe_times(home));
        let alive_ms = times.filter_map(|time| time.received_ms.max(time.delivered_ms)).max()?;
        Some(alive_ms.saturating_sub(self.safe_time_ms(target, home, namespace)?))
    }
}
