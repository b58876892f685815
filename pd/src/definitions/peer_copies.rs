//! Asks the peers' PDs about the synced namespaces that this cluster splits. Its own links do not
//! show whether a peer's copy is colocated, or whether the peer has paused its link.

use super::{Definitions, INTERVAL};
use crate::state::{Input, PeerCopies, PeerCopy};
use flotilla_topology::api::{ClusterMap, Status};
use flotilla_topology::ids::{ClusterId, NamespaceId};
use flotilla_topology::policy::SplitPhase;
use futures::future::join_all;
use std::sync::Arc;

impl Definitions {
    /// Asks whenever this PD leads and such a split has yet to swap.
    pub(super) async fn watch_peer_copies(self: Arc<Self>) {
        loop {
            tokio::time::sleep(INTERVAL).await;
            if let Ok(view) = self.view() {
                self.check_peer_copies(&view.map).await;
            }
        }
    }

    async fn check_peer_copies(&self, map: &ClusterMap) {
        let splits = unswapped_splits(map);
        if splits.is_empty() {
            return;
        }
        let mut calls = Vec::new();
        for peer in &map.peers {
            calls.push(self.status_of(peer));
        }
        let statuses: Vec<Option<Status>> = join_all(calls).await;
        let mut copies = PeerCopies::new();
        for (peer, status) in map.peers.iter().zip(&statuses) {
            for &(staging, name) in &splits {
                copies.insert((staging, peer.id), peer_copy(status.as_ref(), map.cluster, name));
            }
        }
        self.driver.call(Input::PeerCopies(copies)).await;
    }
}

/// The staging namespace and the name of each synced namespace that is being copied.
fn unswapped_splits(map: &ClusterMap) -> Vec<(NamespaceId, &str)> {
    let splits = map.namespaces.iter().filter_map(|staging| {
        let split = staging.options.split.filter(|it| it.phase != SplitPhase::Swapped)?;
        let target = map.namespace(split.target).filter(|it| it.spec.synced)?;
        Some((staging.id, target.spec.name.as_str()))
    });
    splits.collect()
}

fn peer_copy(status: Option<&Status>, own: ClusterId, name: &str) -> PeerCopy {
    let Some(status) = status.filter(|it| !it.facts.store_lost) else { return PeerCopy::Unknown };
    if status.synced(name).is_some_and(|info| info.options.colocated) {
        PeerCopy::Colocated
    } else if status.map.peer(own).is_some_and(|peer| peer.paused) {
        PeerCopy::Paused
    } else if status.synced(name).is_some_and(|info| info.spec.partitions > 1) {
        PeerCopy::Partitioned
    } else if let Some(count) = status.facts.refused_mixed_slots.get(name) {
        PeerCopy::Refusing(*count)
    } else {
        PeerCopy::Ready
    }
}
