//! The process's callbacks for incoming links: which clusters may connect, and which task handles
//! each stream.

use super::Shared;
use crate::link::accept::{AskedHistories, AskedMarks, Host, Opened, OpenedAudit, OpenedFullSync};
use crate::link::relay::AskedRelay;
use crate::local::mesh::{self, Mesh, MeshPeer};
use crate::wire::{Hello, LINK_VERSION, PeerHomes};
use crate::{audit, divergence, full_sync, inbound};
use flotilla_topology::api::{PeerView, Standing, View};
use flotilla_topology::ids::ClusterId;
use flotilla_topology::policy::FormatLevel;
use futures::FutureExt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::sync::watch;

impl Host for Shared {
    fn hello(&self) -> Hello {
        let map = self.map.borrow();
        Hello {
            oldest: 1,
            newest: LINK_VERSION,
            cluster: self.config.cluster,
            incarnation: map.as_ref().map(|map| map.incarnation).unwrap_or_default(),
            layout: map.as_ref().map_or(0, |map| map.epoch.0),
        }
    }

    fn homes(&self, peer: ClusterId) -> Option<PeerHomes> {
        super::homes::known(self.map.borrow().as_ref()?, peer)
    }

    fn admits(&self, cluster: ClusterId) -> Result<(), String> {
        let map = self.map.borrow();
        let found = map.as_ref().and_then(|map| map.peer(cluster));
        match found.map(|peer| peer.standing) {
            Some(Standing::Live | Standing::Returning) => Ok(()),
            Some(Standing::Fenced) => Err(flotilla_topology::refusal::fenced()),
            None => Err(format!("cluster {cluster} is not a peer of this cluster")),
        }
    }

    fn knows(&self) -> Vec<(ClusterId, View)> {
        let map = self.map.borrow();
        map.iter().flat_map(|map| &map.peers).map(|peer| (peer.id, peer.view())).collect()
    }

    fn mesh_version(&self) -> u64 {
        self.map.borrow().as_ref().map_or(0, |map| map.mesh_version)
    }

    fn mesh_applied(&self) -> u64 {
        self.mesh_applied.load(Ordering::Acquire)
    }

    fn level(&self) -> FormatLevel {
        self.map.borrow().as_ref().map_or(FormatLevel::ONE, |map| map.level)
    }

    fn opened(&self, stream: Opened) {
        let (leaders, map) = (self.leaders.clone(), self.map.clone());
        let listed = self.streams.add(&stream);
        let served = inbound::run(stream, leaders, map, self.mesh(), self.budget.clone());
        tokio::spawn(served.map(|()| drop(listed)));
    }

    fn full_syncs(&self, merge: OpenedFullSync) {
        let (leaders, map) = (self.leaders.clone(), self.map.clone());
        tokio::spawn(full_sync::receive::run(merge, leaders, map, self.mesh()));
    }

    fn audits(&self, opened: OpenedAudit) {
        let known = self.map.borrow().clone();
        let peer = known.iter().flat_map(|map| &map.peers).find(|it| it.id == opened.from.cluster);
        opened.wire.limit(peer.and_then(|peer| self.limiter(&peer.name)));
        let (leaders, map) = (self.leaders.clone(), self.map.clone());
        tokio::spawn(audit::serve::run(opened, self.audits.clone(), leaders, map));
    }

    fn marks(&self, asked: AskedMarks) {
        tokio::spawn(super::marks::serve(asked, self.leaders.clone(), self.map.clone()));
    }

    fn relays(&self, asked: AskedRelay) {
        let known = self.map.borrow().clone();
        let peer = known.as_ref().and_then(|map| map.peer(asked.origin.cluster));
        let limiter = peer.and_then(|peer| self.limiter(&peer.name));
        tokio::spawn(Arc::clone(&self.relay).serve(asked, limiter));
    }

    fn stopping(&self) -> Option<watch::Receiver<bool>> {
        Some(self.relay.stopping())
    }

    fn histories(&self, asked: AskedHistories) {
        tokio::spawn(divergence::serve(asked, self.leaders.clone(), self.map.clone()));
    }
}

impl Shared {
    /// Each peer's view of the other clusters.
    pub(super) fn views(&self) -> Vec<PeerView> {
        let views = |seen: MeshPeer| {
            let (by, incarnation, mesh, level) = (seen.id, seen.incarnation, seen.mesh, seen.level);
            seen.knows.map(|of| PeerView { by, of, life: incarnation, mesh, level })
        };
        self.peers.seen().into_iter().filter_map(views).collect()
    }

    fn mesh(&self) -> Mesh {
        let peers = Arc::clone(&self.peers);
        Mesh::new(move |cluster| mesh::refusal(&peers.seen(), cluster))
    }
}
