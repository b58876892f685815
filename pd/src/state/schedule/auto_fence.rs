//! Automatic fencing. If `fence_after_seconds` is set, the clusters jointly fence a peer that has
//! been unreachable and beyond its backlog budget for that long.
//!
//! A peer is *away beyond its budget* while it is behind the retained log of some group and none of
//! the links to it makes progress. It is *overdue* once that has lasted `fence_after_seconds`.
//! Syncers exchange this view with the other clusters. The peer is fenced here when every other
//! unfenced cluster also finds it overdue or has fenced it. Therefore:
//! * At least three clusters are needed. Two partitioned clusters would each fence the other, and
//!   neither could rejoin with its data.
//! * An isolated cluster fences no peer, because it receives no other cluster's view.
//! * A cluster with any other problem abstains: all its other links must make progress, and no peer
//!   that is unfenced here may have been fenced elsewhere. So no cluster votes against two peers at
//!   once, each of which could be the witness against the other.
//!
//! This state comes from heartbeats and is not persisted: the timer restarts when PD restarts.

use crate::state::State;
use flotilla_topology::api::{PeerCluster, PeerView, Standing, View};
use flotilla_topology::ids::{ClusterId, Incarnation};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

impl State {
    /// Tracks how long each peer has been away beyond its budget, and which peers are overdue.
    pub(in crate::state) fn notice_overdue(&mut self) {
        let now_ms = self.live.now_ms;
        let away = self.away_beyond_budget();
        if away.is_empty() && self.live.away_since.is_empty() {
            return;
        }
        let known = std::mem::take(&mut self.live.away_since);
        let since = |id: ClusterId| (id, known.get(&id).copied().unwrap_or(now_ms));
        self.live.away_since = away.into_iter().map(since).collect();
        let after_ms =
            self.settings.fence_after_seconds.map(|seconds| seconds.saturating_mul(1000));
        let long = |(_, since): &(&ClusterId, &u64)| {
            after_ms.is_some_and(|after_ms| now_ms.saturating_sub(**since) >= after_ms)
        };
        let overdue: BTreeSet<ClusterId> =
            self.live.away_since.iter().filter(long).map(|(id, _)| *id).collect();
        if self.live.shown.overdue != overdue {
            Arc::make_mut(&mut self.live.shown).overdue = overdue;
        }
    }

    /// Fences each overdue peer that all other clusters also find overdue or have fenced.
    pub(in crate::state) fn fence_together(&mut self) {
        let overdue: Vec<ClusterId> = self.live.shown.overdue.iter().copied().collect();
        for id in overdue {
            let others = self.durable.counting_peers().filter(|peer| peer.id != id);
            let others: Vec<ClusterId> = others.map(|peer| peer.id).collect();
            let agree = |other: &ClusterId| {
                matches!(self.view(*other, id), Some(View::Overdue | View::Fenced))
            };
            if !others.is_empty() && others.iter().all(agree) {
                self.fence(id);
            }
        }
    }

    /// Live peers that are behind some group's retained log and whose links make no progress,
    /// provided that all other links are healthy.
    fn away_beyond_budget(&self) -> BTreeSet<ClusterId> {
        let nodes = &self.live.nodes;
        let alive = nodes.iter().filter(|(name, _)| self.live.shown.nodes.contains(*name));
        let led = alive.flat_map(|(_, node)| node.replicas.iter()).filter(|replica| replica.leads);
        let outrun: BTreeSet<ClusterId> = led.flat_map(|replica| replica.outrun.clone()).collect();
        if outrun.is_empty() {
            return outrun;
        }
        let moving = self.moving();
        let all: Vec<&PeerCluster> = self.durable.counting_peers().collect();
        let is_away = |peer: &&&PeerCluster| {
            let id = peer.id;
            let waits = peer.standing == Standing::Live && !peer.paused && outrun.contains(&id);
            let well = all.iter().filter(|other| other.id != id).all(|other| {
                moving.get(&other.id) == Some(&true) && !self.gives_up_another(other.id, id)
            });
            waits && moving.get(&id) == Some(&false) && well
        };
        all.iter().filter(is_away).map(|peer| peer.id).collect()
    }

    /// For each peer, whether all its links make progress (true) or none does (false). Peers with
    /// links of both kinds are omitted.
    fn moving(&self) -> BTreeMap<ClusterId, bool> {
        let (mut some, mut none) = (BTreeSet::new(), BTreeSet::new());
        let syncers = &self.live.syncers;
        let alive = syncers.iter().filter(|(name, _)| self.live.shown.syncers.contains(*name));
        for (link, _) in alive.flat_map(|(_, syncer)| syncer.links.iter()) {
            let peers = if link.state.moves() { &mut some } else { &mut none };
            peers.insert(link.peer);
        }
        let clear = some.symmetric_difference(&none);
        clear.map(|peer| (*peer, some.contains(peer))).collect()
    }

    /// Whether `peer` has fenced a cluster, other than `but`, that is not fenced here.
    fn gives_up_another(&self, peer: ClusterId, but: ClusterId) -> bool {
        let mut others = self.durable.counting_peers().filter(|other| other.id != but);
        others.any(|other| self.view(peer, other.id) == Some(View::Fenced))
    }

    /// Whether a peer has reported its view to a live syncer.
    pub(in crate::state) fn is_heard(&self, by: ClusterId) -> bool {
        self.views(by).next().is_some()
    }

    /// A peer's latest incarnation according to the live syncers; 0 if unknown.
    pub(in crate::state) fn incarnation_of(&self, peer: ClusterId) -> Incarnation {
        self.views(peer).map(|view| view.life).max().unwrap_or_default()
    }

    /// A peer's latest mesh version according to the live syncers; 0 if unknown.
    pub(in crate::state) fn mesh_of(&self, peer: ClusterId) -> u64 {
        self.views(peer).map(|view| view.mesh).max().unwrap_or_default()
    }

    pub(in crate::state) fn views(&self, by: ClusterId) -> impl Iterator<Item = &PeerView> {
        let syncers = &self.live.syncers;
        let alive = syncers.iter().filter(|(name, _)| self.live.shown.syncers.contains(*name));
        alive.flat_map(|(_, syncer)| syncer.views.iter()).filter(move |view| view.by == by)
    }

    /// A peer's view of another cluster, as last reported to a live syncer.
    pub(in crate::state) fn view(&self, by: ClusterId, of: ClusterId) -> Option<View> {
        let views = self.views(by).flat_map(|view| &view.of).filter(|(cluster, _)| *cluster == of);
        // The reports are from different times, so use the least severe.
        views.map(|(_, view)| *view).min()
    }
}
