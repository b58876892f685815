//! What the status of several clusters says about them together: which are lost, which copies are
//! whole, and what an operator should do. No I/O.
//!
//! `flotilla status`, the dashboard and the failover commands all decide by this module, so that a
//! command accepts what the others advise.

mod crisis;

pub use crate::older_peers::{REJOINING_NOTICE_PREFIX, expected_return_notice};
pub use crisis::{Crisis, CrisisKind, Remedy};

use crate::api::{
    ClusterStatus, Facts, LinkReason, LinkState, LinkStatus, NamespaceHome, NamespaceInfo, Status,
};
use crate::ids::{ClusterId, GroupId};
use crate::refusal::RefusalKind;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// A failover needs `--force` or `--max-loss` if its target is known to lag by more than this.
pub const KNOWN_LAG_MAX_MS: u64 = 60_000;

/// The clusters whose PDs have answered.
#[derive(Debug, Clone)]
pub struct Regions<'a> {
    statuses: BTreeMap<ClusterId, &'a ClusterStatus>,
    facts: BTreeMap<ClusterId, Facts>,
}

/// Why a cluster's copy of a namespace cannot be relied on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Defect {
    /// Neither its PD nor its links answer.
    Unreachable,
    /// Some of its groups have no leader.
    Leaderless,
    /// The others went on without it, and it may hold writes that they never got.
    CutOff,
    /// It was wiped or restored, or has created the namespace again.
    LostState,
    /// Its copy is being rewound to a peer's.
    Rewinding,
    /// A peer has fenced it.
    Fenced,
    /// It does not have the namespace, or does not sync it.
    Absent,
}

impl fmt::Display for Defect {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Defect::Unreachable => "is unreachable",
            Defect::Leaderless => "has groups without a leader",
            Defect::CutOff => "was cut off by a failover",
            Defect::LostState => "was wiped, restored or created again",
            Defect::Rewinding => "has not finished its rejoin",
            Defect::Fenced => "is fenced",
            Defect::Absent => "lacks the namespace",
        })
    }
}

impl ClusterStatus {
    /// The namespace with this name, if it is synced.
    pub fn synced(&self, namespace: &str) -> Option<&NamespaceInfo> {
        self.map.namespaces.iter().find(|info| info.spec.name == namespace && info.spec.synced)
    }

    /// The groups of a synced namespace.
    pub fn groups_of(&self, namespace: &str) -> BTreeSet<GroupId> {
        let id = self.synced(namespace).map(|info| info.id);
        self.map.groups.iter().filter(|it| Some(it.namespace) == id).map(|it| it.id).collect()
    }

    /// Whether this cluster has fenced another.
    pub fn has_fenced(&self, peer: ClusterId) -> bool {
        self.map.peers.iter().any(|it| it.id == peer && !it.counts())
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

    fn stopped_links(&self, namespace: &str, why: LinkReason) -> impl Iterator<Item = &LinkStatus> {
        let groups = self.groups_of(namespace);
        // PD keeps the last reason of a dead syncer, but not its state.
        let stopped = self.links.iter().filter(|link| link.state == LinkState::Refused);
        stopped.filter(move |link| link.reason == Some(why) && groups.contains(&link.group))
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
        let current = all.filter(|(_, facts)| !facts.store_lost);
        let (statuses, facts) =
            current.map(|(it, facts)| ((it.map.cluster, it), (it.map.cluster, facts))).unzip();
        Regions { statuses, facts }
    }

    /// The name of a cluster.
    pub fn name(&self, id: ClusterId) -> String {
        let mut peers = self.statuses.values().flat_map(|status| &status.map.peers);
        let own = self.statuses.get(&id).map(|status| &status.map.name);
        let name = own.or_else(|| peers.find(|peer| peer.id == id).map(|peer| &peer.name));
        name.cloned().unwrap_or_else(|| id.to_string())
    }

    fn others(&self, id: ClusterId) -> impl Iterator<Item = &'a ClusterStatus> {
        let is_linked = move |it: &&ClusterStatus| it.map.peers.iter().any(|peer| peer.id == id);
        self.statuses.values().copied().filter(is_linked)
    }

    fn is_fenced(&self, id: ClusterId) -> bool {
        self.others(id).any(|other| other.has_fenced(id))
    }

    /// The clusters that have fenced or cut off this one. If two have done that to each other, the
    /// later home stands.
    fn excluders(&self, id: ClusterId, namespace: &str) -> Vec<&'a ClusterStatus> {
        let excludes =
            |at: &ClusterStatus, id| at.has_fenced(id) || at.cut_off_ms(id, namespace).is_some();
        let is_overruled = |other: &ClusterStatus| {
            let own = self.statuses.get(&id).filter(|own| excludes(own, other.map.cluster));
            own.is_some_and(|own| {
                let homes = [*own, other].map(|it| Some(it.map.home_named(namespace)?.home));
                homes[0].max(homes[1]).is_some_and(|home| home.cluster == id)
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
        let is_cut_off =
            |id| own.homes().iter().any(|home| self.cut_off_ms(id, &home.namespace).is_some());
        let fencing = self.others(id).filter(|other| other.has_fenced(id));
        let mut fencing = fencing.map(|other| other.map.cluster);
        fencing.find(|other| own.has_fenced(*other) && is_cut_off(*other) && is_cut_off(id))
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

    /// Whether a cluster's links say that a peer has fenced it, whose PD has not answered.
    fn is_fenced_unseen(&self, id: ClusterId) -> bool {
        let mut links = self.statuses.get(&id).into_iter().flat_map(|own| &own.links);
        links.any(|link| !self.statuses.contains_key(&link.peer) && reports_fence(link))
    }

    /// What is wrong with a cluster's copy of a namespace, if anything is known to be.
    pub fn defect(&self, id: ClusterId, namespace: &str) -> Option<Defect> {
        let holds = |test: &dyn Fn(&ClusterStatus) -> bool| {
            self.statuses.get(&id).is_some_and(|it| test(it))
        };
        let is_rolled_back_at = |other: &ClusterStatus| {
            other.stopped_links(namespace, LinkReason::ReceiverRolledBack).any(|it| it.peer == id)
        };
        let is_leaderless = |own: &ClusterStatus| {
            let mut leaderless = own.health.iter().flat_map(|health| &health.leaderless);
            let groups = own.groups_of(namespace);
            leaderless.any(|group| groups.contains(group))
        };
        Some(if !self.is_fenced(id) && holds(&|own| own.synced(namespace).is_none()) {
            Defect::Absent
        } else if self.cut_off_ms(id, namespace).is_some() {
            Defect::CutOff
        } else if !self.excluders(id, namespace).is_empty() || self.is_fenced_unseen(id) {
            Defect::Fenced
        } else if self.is_unreachable(id) {
            Defect::Unreachable
        } else if holds(&is_leaderless) {
            Defect::Leaderless
        } else if holds(&|own| own.map.home_named(namespace).is_some_and(|it| it.discard.is_some()))
        {
            Defect::Rewinding
        } else if holds(&|own| own.cut_off_ms(id, namespace).is_some())
            || holds(&|own| own.stopped_links(namespace, LinkReason::SenderRolledBack).count() > 0)
            || self.others(id).any(is_rolled_back_at)
        {
            Defect::LostState
        } else {
            return None;
        })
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
