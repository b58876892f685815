//! Clusters rejoin one at a time. A rejoining group needs the state of every peer that it counts,
//! and gives its own to none until then, so it must not count a peer that has to rejoin too.

use super::remedy::Steps;
use super::{Action, Regions};
use crate::api::{ClusterStatus, LinkReason};
use crate::ids::ClusterId;
use crate::refusal::is_rejoin_waiting_for;

/// What keeps a cluster from rejoining, and the command that ends it.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Blocker {
    /// A sentence without its full stop.
    pub why: String,
    pub step: Action,
}

impl ClusterStatus {
    /// Whether this cluster refuses a peer its state, because its own rejoin needs that of `source`.
    #[doc(hidden)]
    pub fn withholds_state(&self, peer: ClusterId, source: ClusterId) -> bool {
        self.links.iter().any(|it| it.peer == peer && is_rejoin_waiting_for(&it.detail, source))
    }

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
                || (self.stranded_by(peer, peers).is_some() && !self.is_any_home(peer.map.cluster))
        };
        peers.iter().copied().filter(is_left).min_by_key(|it| self.is_any_home(it.map.cluster))
    }

    /// A cluster that has been wiped or restored while the rejoin of one of these peers waits for its
    /// state. That peer sends the others nothing meanwhile.
    fn stranded_by(&self, peer: &ClusterStatus, peers: &[&ClusterStatus]) -> Option<ClusterId> {
        let is_peer = |id| peers.iter().any(|it| it.map.cluster == id);
        let lost = self.statuses.values().filter(|it| it.must_rejoin(peer));
        let is_awaited =
            |id: &ClusterId| peers.iter().any(|at| peer.withholds_state(at.map.cluster, *id));
        lost.map(|it| it.map.cluster).filter(|id| !is_peer(*id)).find(is_awaited)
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

    /// A cluster with which `own` has a mutual fence, and with which one of its peers has gone on.
    /// `own` must lift its fence first, or `link rejoin` leaves that cluster out, and that peer waits.
    fn fenced_survivor(&self, own: &ClusterStatus, peers: &[&ClusterStatus]) -> Option<ClusterId> {
        let id = own.map.cluster;
        let thirds = || peers.iter().filter(|at| at.awaits(id) && !own.has_fenced(at.map.cluster));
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

    /// The peers that a cluster counts in its rejoin, before it adopts their fences.
    fn counted_by(&self, own: &ClusterStatus) -> Vec<&ClusterStatus> {
        let id = own.map.cluster;
        // A failback first lifts the cluster's own fence of a home that has gone on without it.
        let will_count = |it: &&ClusterStatus| {
            !own.has_fenced(it.map.cluster)
                || (it.has_fenced(id) && self.is_any_home(it.map.cluster))
        };
        self.others(id).filter(will_count).collect()
    }

    fn fence_first(&self, why: String, id: ClusterId, at: &ClusterStatus) -> Blocker {
        Blocker { why, step: Action::FenceAt(self.name(id), at.map.name.clone()) }
    }

    /// Another cluster's rejoin, if it would block that of `own` for good.
    fn deadlock(&self, own: &ClusterStatus, peers: &[&ClusterStatus]) -> Option<Blocker> {
        if let Some((other, at)) = self.returning_beside(own, peers) {
            let why = format!(
                "`{}` and `{}` block each other's return to `{}`",
                own.map.name,
                self.name(other),
                at.map.name
            );
            return Some(self.fence_first(why, other, at));
        }
        // A home may have the only copy of its last writes, so the lost cluster gives way.
        let mut homes = peers.iter().filter(|it| self.is_any_home(it.map.cluster));
        let (home, lost) =
            homes.find_map(|it| Some((&it.map.name, self.stranded_by(it, peers)?)))?;
        let why =
            format!("The home `{home}` must first finish its rejoin without `{}`", self.name(lost));
        Some(self.fence_first(why, lost, peers.iter().find(|at| !at.has_fenced(lost))?))
    }

    /// A fence of the cluster's own that `link rejoin` would not lift.
    fn own_fence(&self, own: &ClusterStatus, peers: &[&ClusterStatus]) -> Option<Blocker> {
        let survivor = self.name(self.fenced_survivor(own, peers)?);
        let Action::Rejoin(name) = self.command_to_return(own.map.cluster) else { return None };
        let why = format!(
            "`{name}` must first lift its fence of `{survivor}`, although keys that it deleted \
             meanwhile can reappear in namespaces without a home"
        );
        Some(Blocker { why, step: Action::ReturnAt(survivor, name) })
    }

    /// What would keep the rejoin of a cluster waiting for good, unless another step comes first.
    #[doc(hidden)]
    pub fn blocks_rejoin(&self, id: ClusterId) -> Option<Blocker> {
        let own = *self.statuses.get(&id)?;
        let peers = not_given_up(&self.counted_by(own));
        let blocker = self.deadlock(own, &peers).or_else(|| self.own_fence(own, &peers))?;
        let is_first = self.before_rejoin(id) == Some(Steps::Unblock(blocker.clone()));
        (is_first && self.rival(id).is_none()).then_some(blocker)
    }

    /// The step without which the rejoin of a cluster would be refused.
    pub(super) fn before_rejoin(&self, id: ClusterId) -> Option<Steps> {
        let own = *self.statuses.get(&id)?;
        let counted = self.counted_by(own);
        if let Some((namespace, home)) = self.given_up_home(id, &counted)
            && !self.is_any_home(id)
        {
            let candidates = counted.iter().map(|it| it.map.cluster).filter(|it| *it != home);
            return Some(match self.runs(home) {
                true => self.rejoin(home),
                false => self.fail_over(home, candidates, namespace),
            });
        }
        let peers = not_given_up(&counted);
        (self.deadlock(own, &peers).map(Steps::Unblock))
            .or_else(|| self.one_at_a_time(own, &peers))
            .or_else(|| self.own_fence(own, &peers).map(Steps::Unblock))
    }

    /// The step for a peer of `own` that has to rejoin too.
    fn one_at_a_time(&self, own: &ClusterStatus, peers: &[&ClusterStatus]) -> Option<Steps> {
        let second = self.second_to_rejoin(peers)?;
        let (is_stranded, second) = (self.stranded_by(second, peers).is_some(), second.map.cluster);
        if self.rival(second).is_some() {
            return Some(self.rejoin(second));
        }
        // A stopped link keeps its reason for some seconds after a rejoin has begun.
        if !is_stranded && !self.is_fenced(second) && peers.iter().any(|at| at.awaits(second)) {
            return None;
        }
        let counts = |at: &&ClusterStatus| at.map.peer(second).is_some_and(|it| it.counts());
        let at = peers.iter().copied().chain([own]).find(counts)?;
        let why =
            format!("`{}` and `{}` must rejoin one at a time", own.map.name, self.name(second));
        Some(Steps::Unblock(self.fence_first(why, second, at)))
    }
}

fn not_given_up<'p>(peers: &[&'p ClusterStatus]) -> Vec<&'p ClusterStatus> {
    peers.iter().copied().filter(|it| !is_given_up(peers, it.map.cluster)).collect()
}
