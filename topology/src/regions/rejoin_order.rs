//! Clusters rejoin one at a time. A rejoining group needs the state of every peer that it counts,
//! and gives its own to none until then, so it must not count a peer that has to rejoin too.

use super::remedy::Steps;
use super::{Action, Regions};
use crate::api::{ClusterStatus, LinkReason};
use crate::ids::ClusterId;
use crate::refusal::is_rejoin_waiting_for;

impl ClusterStatus {
    /// Whether the links between this cluster and a peer stay stopped until this one has rejoined.
    #[doc(hidden)]
    pub fn must_rejoin(&self, peer: &ClusterStatus) -> bool {
        let reports = |from: &ClusterStatus, to: &ClusterStatus, why| {
            from.links.iter().any(|it| it.peer == to.map.cluster && it.is_stopped_by(why))
        };
        reports(self, peer, LinkReason::SenderRolledBack)
            || reports(self, peer, LinkReason::SenderFenced)
            || reports(peer, self, LinkReason::ReceiverRolledBack)
    }
}

/// Whether a rejoining cluster with these peers fences `id` by itself: one of them has done so,
/// and none has fenced that one.
#[doc(hidden)]
pub fn is_given_up(peers: &[&ClusterStatus], id: ClusterId) -> bool {
    let is_fenced = |id| peers.iter().any(|it| it.has_fenced(id));
    peers.iter().any(|peer| peer.has_fenced(id) && !is_fenced(peer.map.cluster))
}

impl Regions<'_> {
    /// The one of these peers of a rejoining cluster that has to rejoin too. Of two that have
    /// fenced each other, it is not the home.
    #[doc(hidden)]
    pub fn second_to_rejoin<'p>(&self, peers: &[&'p ClusterStatus]) -> Option<&'p ClusterStatus> {
        let is_left = |peer: &&ClusterStatus| {
            peers.iter().any(|at| peer.must_rejoin(at) || at.has_fenced(peer.map.cluster))
                || (self.is_stranded(peer, peers) && !self.is_any_home(peer.map.cluster))
        };
        peers.iter().copied().filter(is_left).min_by_key(|it| self.is_any_home(it.map.cluster))
    }

    /// Whether one of these peers cannot finish its own rejoin, because that waits for the state of a
    /// cluster that has since been wiped or restored. It sends the other peers nothing meanwhile.
    fn is_stranded(&self, peer: &ClusterStatus, peers: &[&ClusterStatus]) -> bool {
        let is_peer = |id| peers.iter().any(|it| it.map.cluster == id);
        let lost = self.statuses.values().filter(|it| it.must_rejoin(peer));
        lost.map(|it| it.map.cluster).filter(|id| !is_peer(*id)).any(|id| {
            let mut links = peer.links.iter().filter(|link| is_peer(link.peer));
            links.any(|link| is_rejoin_waiting_for(&link.detail, id))
        })
    }

    /// A cluster that has fenced `own`, and is returning to one of its peers, and that peer. The peer
    /// sends no state to either before they count each other.
    fn returning_beside<'p>(
        &self,
        own: &ClusterStatus,
        peers: &[&'p ClusterStatus],
    ) -> Option<(ClusterId, &'p ClusterStatus)> {
        let id = own.map.cluster;
        let others = self.others(id).filter(|it| it.has_fenced(id)).map(|it| it.map.cluster);
        others.filter(|other| peers.iter().all(|it| it.map.cluster != *other)).find_map(|other| {
            let returns = |at: &&ClusterStatus| {
                [id, other].iter().all(|it| at.awaits(*it) && !at.has_fenced(*it))
            };
            Some((other, peers.iter().copied().find(returns)?))
        })
    }

    /// A cluster with which `id` has a mutual fence, and with which a third has gone on. `id` must
    /// lift its fence first, or `link rejoin` leaves that cluster out, and the third waits for it.
    pub(super) fn fenced_survivor(&self, id: ClusterId) -> Option<ClusterId> {
        let own = self.statuses.get(&id)?;
        let thirds =
            || self.others(id).filter(|at| at.awaits(id) && !own.has_fenced(at.map.cluster));
        let others = self.others(id).filter(|it| it.has_fenced(id)).map(|it| it.map.cluster);
        others
            .filter(|other| own.has_fenced(*other))
            .find(|other| thirds().any(|at| at.map.peer(*other).is_some() && !at.awaits(*other)))
    }

    /// A namespace in which a cluster must be rewound, and its home, if these peers of the cluster
    /// have given that home up. A takeover of another namespace does that to one that it cannot move.
    #[doc(hidden)]
    pub fn given_up_home(
        &self,
        id: ClusterId,
        peers: &[&ClusterStatus],
    ) -> Option<(&str, ClusterId)> {
        self.namespaces(|info| info.spec.synced).into_iter().find_map(|name| {
            let home = self.home(name)?.home.cluster;
            let is_given_up =
                home != id && is_given_up(peers, home) && !self.excluders(home, name).is_empty();
            (is_given_up && self.cut_off_ms(id, name).is_some()).then_some((name, home))
        })
    }

    fn is_any_home(&self, id: ClusterId) -> bool {
        let mut homes = self.namespaces(|_| true).into_iter().filter_map(|name| self.home(name));
        homes.any(|it| it.home.cluster == id)
    }

    /// The step without which the rejoin of a cluster would be refused.
    pub(super) fn before_rejoin(&self, id: ClusterId) -> Option<Steps> {
        let own = *self.statuses.get(&id)?;
        // A failback first lifts the cluster's own fence of a home that has gone on without it.
        let will_count = |it: &&ClusterStatus| {
            !own.has_fenced(it.map.cluster)
                || (it.has_fenced(id) && self.is_any_home(it.map.cluster))
        };
        let counted = Vec::from_iter(self.others(id).filter(will_count));
        if let Some((namespace, home)) = self.given_up_home(id, &counted)
            && !self.is_any_home(id)
        {
            let candidates = counted.iter().map(|it| it.map.cluster).filter(|it| *it != home);
            return Some(match self.runs(home) {
                true => self.rejoin(home),
                false => self.fail_over(home, candidates, namespace),
            });
        }
        let mut peers = counted.clone();
        peers.retain(|it| !is_given_up(&counted, it.map.cluster));
        let fence = |id, at: &ClusterStatus| {
            Some(Steps::Do(None, Some(Action::FenceAt(self.name(id), at.map.name.clone()))))
        };
        if let Some((other, at)) = self.returning_beside(own, &peers) {
            return fence(other, at);
        }
        // A home may have the only copy of its last writes, so the lost cluster gives way.
        if peers.iter().any(|it| self.is_any_home(it.map.cluster) && self.is_stranded(it, &peers))
            && let Some(at) = peers.iter().find(|at| !at.has_fenced(id))
        {
            return fence(id, at);
        }
        let second = self.second_to_rejoin(&peers)?;
        let (is_stranded, second) = (self.is_stranded(second, &peers), second.map.cluster);
        if self.rival(second).is_some() {
            return Some(self.rejoin(second));
        }
        // A stopped link keeps its reason for some seconds after a rejoin has begun.
        if !is_stranded && !self.is_fenced(second) && peers.iter().any(|at| at.awaits(second)) {
            return None;
        }
        let counts = |at: &&ClusterStatus| at.map.peer(second).is_some_and(|it| it.counts());
        fence(second, peers.into_iter().chain([own]).find(counts)?)
    }
}
