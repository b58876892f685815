//! Finds out when all synced groups of this cluster have applied the map's set of live clusters.
//!
//! The map changes first, and each group follows through its own log. Until a group has followed,
//! it collects tombstones without regard to a cluster that was just added, so peers must not take
//! the map's word for it (see `mesh::waits_for_mesh`).

use crate::full_sync::send::ask;
use crate::local::leaders::{Leaders, MapWatch};
use flotilla_group::sync::full::export_request::SourceRequest;
use flotilla_topology::api::ClusterMap;
use flotilla_topology::ids::{ClusterId, GroupId, LogId};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The pause before a group that has not applied the set is asked again.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Keeps `applied` at the highest mesh version that every synced group is known to have applied.
/// A group that is created or synced later starts with a set that is at least as new.
pub(super) async fn follow(leaders: Leaders, mut maps: MapWatch, applied: Arc<AtomicU64>) {
    loop {
        let map = maps.borrow_and_update().clone();
        // Only a mesh of three clusters or more needs the answer.
        let open = |map: &Arc<ClusterMap>| {
            map.peers.len() > 1 && map.mesh_version > applied.load(Ordering::Acquire)
        };
        match map.filter(open) {
            Some(map) if all_have_applied(&leaders, &map).await => {
                applied.store(map.mesh_version, Ordering::Release);
            }
            Some(_) => tokio::time::sleep(RETRY_PAUSE).await,
            None if maps.changed().await.is_err() => return,
            None => {}
        }
    }
}

async fn all_have_applied(leaders: &Leaders, map: &ClusterMap) -> bool {
    for group in map.synced_groups() {
        if !has_applied(leaders, group.id, map.mesh_version).await {
            return false;
        }
    }
    true
}

/// One replica is enough: what it has applied is committed, so every later entry follows it.
async fn has_applied(leaders: &Leaders, group: GroupId, mesh: u64) -> bool {
    for node in leaders.replicas(group) {
        let (after, peer) = (LogId::default(), ClusterId(0));
        let request = SourceRequest::Cut { group, after, keep: false, peer, mesh };
        if ask(leaders, &node, request).await.is_ok() {
            return true;
        }
    }
    false
}
