//! Finds out whether this cluster has the writes of a namespace's earlier homes.
//!
//! A home's marks cover only its own writes. With three clusters, a standby may have those and
//! still lack the last writes of the former home. A local read after a forwarded WATCH would then
//! return an old value, and the transaction would lose an update.

use crate::router::RoutingTable;
use flotilla_group::messages::marks::{EarlierWritesRequest, POLL_MAX};
use flotilla_topology::api::{ClusterMap, Home};
use flotilla_topology::ids::NamespaceId;
use futures::future::try_join_all;
use tokio::time::timeout;

impl RoutingTable {
    /// Whether every group of a namespace has all that clusters other than the home wrote before
    /// this assignment. It waits for that for up to [`POLL_MAX`].
    /// While one caller waits, the others get `false`.
    pub(super) async fn is_handed_over(
        &self,
        map: &ClusterMap,
        namespace: NamespaceId,
        home: Home,
    ) -> bool {
        let assignment = self.forwarding.assignments.get(map, namespace, home);
        if assignment.is_handed_over.get().is_none()
            && let Ok(_turn) = assignment.handover_check.try_lock()
            && self.has_earlier_writes(map, namespace, home).await
        {
            assignment.is_handed_over.get_or_init(|| ());
        }
        assignment.is_handed_over.get().is_some()
    }

    async fn has_earlier_writes(
        &self,
        map: &ClusterMap,
        namespace: NamespaceId,
        home: Home,
    ) -> bool {
        if map.peers.iter().all(|peer| peer.id == home.cluster) {
            return true;
        }
        let mut waits = Vec::new();
        for group in map.groups_of(namespace) {
            waits.push(self.await_earlier_writes(EarlierWritesRequest { group: group.id, home }));
        }
        !waits.is_empty() && matches!(timeout(POLL_MAX, try_join_all(waits)).await, Ok(Ok(_)))
    }
}
