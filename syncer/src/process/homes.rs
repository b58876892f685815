//! Tells the local groups what the peers know about their homes.
//!
//! A group learns of a new home through its links, but not while the link is refused: after a
//! fence, a wipe or a restore. Syncers therefore also exchange the assignments in their maps, even
//! with a fenced peer. That can close a group, and never opens one that another has replaced.
//!
//! The exchange happens in the handshake and once a second. A fenced peer's assignments count only
//! if it has fenced this cluster too.

use crate::link::dial::HomesListener;
use crate::local::leaders::Leaders;
use crate::wire::PeerHomes;
use flotilla_base::flaws::{self, Flaw};
use flotilla_group::sync::home::Statement;
use flotilla_group::sync::home::notice::Notice;
use flotilla_topology::api::ClusterMap;
use flotilla_topology::ids::{ClusterId, GroupId};
use futures::FutureExt;
use futures::stream::{self, StreamExt};
use std::sync::Arc;
use tokio::sync::Semaphore;

/// Notices that are in flight at a time for one peer.
const NOTICES_MAX: usize = 64;

/// What this cluster tells a peer.
pub(super) fn known(map: &ClusterMap, peer: ClusterId) -> Option<PeerHomes> {
    let fenced = !map.peer(peer)?.counts();
    let homes = map.namespaces.iter().filter_map(|info| {
        let known = map.home_of(info.id)?;
        Some((info.spec.name.clone(), Statement { home: known.home, name: known.name.clone() }))
    });
    Some(PeerHomes { fenced, homes: homes.collect(), nodes: super::peer_nodes::live(map) })
}

/// Acts on one peer's answers. An answer is skipped while the previous one is being passed on.
pub(super) fn listener(leaders: Leaders, peer: ClusterId) -> HomesListener {
    let busy = Arc::new(Semaphore::new(1));
    Box::new(move || {
        // The map from before the question: a namespace that is created later may be another one.
        let (map, leaders, busy) = (leaders.map(), leaders.clone(), Arc::clone(&busy));
        Box::new(move |theirs| {
            let (Some(map), Ok(permit)) = (map, busy.try_acquire_owned()) else { return };
            let all = stream::iter(notices(&map, peer, &theirs));
            tokio::spawn(async move {
                let send =
                    |(group, notice)| leaders.notify(group, map.incarnation, notice).map(drop);
                all.for_each_concurrent(NOTICES_MAX, send).await;
                drop(permit);
            });
        })
    })
}

fn notices(map: &ClusterMap, peer: ClusterId, theirs: &PeerHomes) -> Vec<(GroupId, Notice)> {
    let is_live = map.peer(peer).is_some_and(|it| it.counts());
    // A fenced cluster has no say, unless each has fenced the other and both may be open.
    if (!is_live && !theirs.fenced) || flaws::has(Flaw::PeerHomesIgnored) {
        return Vec::new();
    }
    let mut all = Vec::new();
    for (name, seen) in &theirs.homes {
        let mut synced = map.namespaces.iter().filter(|info| info.spec.synced);
        let Some(info) = synced.find(|info| info.spec.name == *name) else { continue };
        let is_replaced = is_live && theirs.fenced && seen.home.cluster != map.cluster;
        let notice = match map.home_of(info.id) {
            ours if ours.is_none_or(|it| it.home < seen.home) => Notice::Assignment(seen.clone()),
            // The peers went on without having heard of our greater assignment.
            Some(ours) if is_replaced && ours.home.cluster == map.cluster => Notice::CutOff,
            _ => continue,
        };
        let groups = map.groups_of(info.id);
        all.extend(groups.map(|group| (group.id, notice.clone())));
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_topology::api::{Home, NamespaceHome, PeerCluster, Standing};
    use flotilla_topology::ids::NamespaceId;
    use flotilla_topology::slot::SlotRange;
    use serde_json::{from_value, json};

    const WEST: ClusterId = ClusterId(2);

    /// What east, the home at epoch 3, does when west claims the home at `epoch`.
    fn notice(west: Standing, east_is_fenced: bool, epoch: u64) -> Option<Notice> {
        let mut map = ClusterMap::new(ClusterId(1), "east");
        map.peers.push(PeerCluster { id: WEST, standing: west, ..Default::default() });
        let info = json!({ "id": 1, "name": "a", "partitions": 1, "replicas": 1, "synced": true });
        map.namespaces.push(from_value(info).unwrap());
        let group = json!({
            "id": 1, "namespace": 1, "slots": SlotRange::ALL, "birth": [], "replicas": [],
            "preferred_leader": "n1",
        });
        map.groups.push(from_value(group).unwrap());
        map.homes.push(NamespaceHome {
            namespace: NamespaceId(1),
            home: Home { epoch: 3, cluster: map.cluster },
            name: "east".into(),
            failed_over_from: None,
            discard: None,
        });
        let seen = Statement { home: Home { epoch, cluster: WEST }, name: "west".into() };
        let homes = vec![("a".into(), seen)];
        let theirs = PeerHomes { fenced: east_is_fenced, homes, nodes: Vec::new() };
        notices(&map, WEST, &theirs).pop().map(|(_, notice)| notice)
    }

    #[test]
    fn a_peer_closes_a_replaced_home_unless_only_the_peer_is_fenced() {
        use Standing::{Fenced, Live};
        for (west, east_is_fenced) in [(Live, false), (Live, true), (Fenced, true)] {
            assert!(matches!(notice(west, east_is_fenced, 4), Some(Notice::Assignment(_))));
        }
        assert_eq!(notice(Fenced, false, 4), None);
        assert_eq!(notice(Live, true, 2), Some(Notice::CutOff));
        assert_eq!([notice(Live, false, 2), notice(Fenced, true, 2)], [None, None]);
    }
}
