//! Passes the map's peers on to the groups that this node leads, as their set of live clusters.
//!
//! The fence of an automatic takeover spares some namespaces, whose groups go on counting the fenced
//! cluster. The map cannot say which, so the node reads that from PD's status after each change.

use crate::process::groups::GroupKeeper;
use flotilla_group::replica::Group;
use flotilla_group::sync::live_set::LiveSet;
use flotilla_net::pd_client::PdClient;
use flotilla_topology::api::{ClusterMap, PdRequest, PeerCluster, Response, Spared, Standing};
use flotilla_topology::features::Feature;
use flotilla_topology::ids::{ClusterId, GroupId, NamespaceId};
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

/// The pause before PD is asked again.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// How often PD is asked during a return, which a PD of release 0.5.0 calls off without changing
/// the mesh.
const RETURN_POLL_INTERVAL: Duration = Duration::from_secs(30);

/// What the fences spare, with the version of the mesh for which PD has said so.
#[derive(Default)]
pub(super) struct FenceScope {
    mesh_version: u64,
    spared: Vec<Spared>,
    expected_returns: Vec<ClusterId>,
}

impl FenceScope {
    /// Whether an automatic takeover may have fenced this peer, and it is not live again yet.
    pub(super) fn awaits(&self, map: &ClusterMap, peer: &PeerCluster) -> bool {
        match peer.standing {
            Standing::Live => false,
            Standing::Fenced if self.mesh_version < map.mesh_version => true,
            Standing::Fenced | Standing::Returning => self.expected_returns.contains(&peer.id),
        }
    }
}

/// Keeps the keeper's [`FenceScope`] up to date while a peer is fenced.
pub(super) async fn watch_fences(keeper: Arc<GroupKeeper>, pd: PdClient) {
    let mut maps = pd.watch_map();
    loop {
        let known = keeper.fence_scope.lock().mesh_version;
        let awaits_return = !keeper.fence_scope.lock().expected_returns.is_empty();
        let is_due = |map: &Arc<ClusterMap>| {
            map.mesh_version > known && map.peers.iter().any(|peer| !peer.counts())
        };
        let changed = async { maps.wait_for(|map| map.as_ref().is_some_and(is_due)).await.is_ok() };
        match tokio::time::timeout(RETURN_POLL_INTERVAL, changed).await {
            Ok(false) => return,
            Err(_) if !awaits_return => continue,
            Ok(true) | Err(_) => {}
        }
        let status = pd.ask(PdRequest::Status).await.ok().and_then(Response::into_status);
        if let Some(status) = status.filter(|it| !it.facts.store_lost) {
            let (mesh_version, spared) = (status.map.mesh_version, status.facts.spared);
            let expected_returns = status.facts.expected_returns;
            *keeper.routes.forwarding.expected.lock() = (mesh_version, expected_returns.clone());
            *keeper.fence_scope.lock() = FenceScope { mesh_version, spared, expected_returns };
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// The groups of namespaces that the map wants to be synced.
pub(super) fn wanted_synced(map: &ClusterMap) -> HashMap<GroupId, NamespaceId> {
    let synced = map.namespaces.iter().filter(|info| info.spec.synced);
    let synced: HashSet<_> = synced.map(|info| info.id).collect();
    let groups = map.groups.iter().filter(|info| synced.contains(&info.namespace));
    groups.map(|info| (info.id, info.namespace)).collect()
}

/// On a group's leader: enables sync if the map asks for it, and updates the group's set of live
/// clusters if the map has a newer one. Neither is awaited, since the next call tries again.
pub(super) fn follow(
    keeper: &GroupKeeper,
    group: &Arc<Group>,
    synced: &HashMap<GroupId, NamespaceId>,
) {
    let Some(map) = keeper.routes.map().filter(|_| group.leads() && !group.is_closed_by_split())
    else {
        return;
    };
    let Some(namespace) = synced.get(&group.context.group) else { return };
    let group = Arc::clone(group);
    if !group.synced().is_on() {
        tokio::spawn(async move { group.switch_on().await });
        return;
    }
    let is_current = group.live_set().and_then(|known| {
        Ok(group.is_life_current()? && known.is_some_and(|it| it.version >= map.mesh_version))
    });
    match is_current {
        Ok(true) => {}
        Ok(false) => {
            if let Some(set) = live_set(&map, *namespace, &keeper.fence_scope.lock()) {
                tokio::spawn(async move { group.set_live(set).await });
            }
        }
        Err(error) => {
            tracing::error!(group = %group.context.group, %error, "cannot read the live clusters");
        }
    }
}

/// `None` while it is unknown whether a fence spares the namespace. One that a takeover has moved is
/// never spared, so its opening does not wait for PD.
fn live_set(map: &ClusterMap, namespace: NamespaceId, scope: &FenceScope) -> Option<LiveSet> {
    let mut set = LiveSet { version: map.mesh_version, ..LiveSet::default() };
    let home = map.home_of(namespace).map(|known| known.home);
    for peer in &map.peers {
        let may_be_spared =
            map.level.has(Feature::SparedNamespaces) && Spared::may_include(peer.id, home);
        let is_live = match peer.counts() {
            false if may_be_spared && scope.mesh_version != map.mesh_version => return None,
            false => may_be_spared && scope.spared.iter().any(|it| it.includes(peer.id, namespace)),
            true => true,
        };
        if is_live { &mut set.live } else { &mut set.fenced }.insert(peer.id);
    }
    Some(set)
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_topology::api::{Home, NamespaceHome};

    #[test]
    fn only_a_moved_namespace_is_fenced_before_the_scope_is_known() {
        let (east, west) = (ClusterId(1), ClusterId(2));
        let mut map = ClusterMap { mesh_version: 5, ..ClusterMap::new(west, "west") };
        map.peers.push(PeerCluster { id: east, standing: Standing::Fenced, ..Default::default() });
        map.homes.push(NamespaceHome {
            namespace: NamespaceId(1),
            home: Home { epoch: 2, cluster: west },
            name: "west".into(),
            failed_over_from: Some(east),
            discard: None,
        });
        let fences = |mesh_version| {
            let spared = vec![Spared::new(east, [NamespaceId(2)].into())];
            let scope = FenceScope { mesh_version, spared, expected_returns: vec![east] };
            [1, 2, 3].map(|id| Some(live_set(&map, NamespaceId(id), &scope)?.fenced.len()))
        };
        assert_eq!(fences(4), [Some(1), None, None]);
        assert_eq!(fences(5), [Some(1), Some(0), Some(1)]);
    }
}
