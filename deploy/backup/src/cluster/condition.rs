//! What PD's status shows about whether this cluster's copy of a synced namespace is whole and
//! current. A node itself refuses a snapshot whose rows show that it is incomplete.

use super::groups_of;
use flotilla_base::time::format_time;
use flotilla_topology::api::{ClusterStatus, LinkReason, LinkStatus, NamespaceInfo, PeerCluster};
use flotilla_topology::ids::{ClusterId, NamespaceId};
use flotilla_topology::refusal::RefusalKind;
use std::collections::BTreeMap;

/// A copy that is further behind a peer than this is stale.
const STALE_MS: u64 = 10_000;

/// The times up to which probes have found that a namespace has all writes of a peer.
pub(super) type Probed = BTreeMap<(NamespaceId, ClusterId), u64>;

/// What a copy lacks, with a sentence about "it".
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Shortfall {
    /// Recent writes of a peer. It may be the last copy.
    Stale(String),
    /// A peer's data, which is expected to arrive.
    Filling(String),
    /// Data that it once had.
    Lost(String),
}

impl Shortfall {
    pub(crate) fn reason(&self) -> &str {
        let (Shortfall::Stale(reason) | Shortfall::Filling(reason) | Shortfall::Lost(reason)) =
            self;
        reason
    }
}

/// The peers whose safe time is too old to show that a namespace is current. That alone does not
/// make it stale: an idle group moves its safe time only every 30 s.
pub(super) fn peers_to_probe(
    status: &ClusterStatus,
    namespace: &NamespaceInfo,
    now_ms: u64,
) -> Vec<ClusterId> {
    let home = status.map.home_of(namespace.id).map(|it| it.home.cluster);
    let writers = status.map.peers.iter().filter(|it| it.counts()).map(|it| it.id);
    let is_old = |peer: &ClusterId| {
        let received_ms = status.received_from(*peer, Some(namespace.id));
        // Half the limit, so that it is not passed before the result is used.
        received_ms.is_some_and(|ms| now_ms.saturating_sub(ms) > STALE_MS / 2)
    };
    writers.filter(|peer| home.is_none_or(|home| home == *peer)).filter(is_old).collect()
}

/// What a namespace lacks, compared with each peer that is not fenced.
pub(super) fn shortfalls(
    status: &ClusterStatus,
    namespace: &NamespaceInfo,
    probed: &Probed,
    now_ms: u64,
) -> Vec<Shortfall> {
    let peers = status.map.peers.iter().filter(|peer| peer.counts());
    peers.filter_map(|peer| compare(status, namespace, peer, probed, now_ms)).collect()
}

fn compare(
    status: &ClusterStatus,
    namespace: &NamespaceInfo,
    peer: &PeerCluster,
    probed: &Probed,
    now_ms: u64,
) -> Option<Shortfall> {
    let (map, name) = (&status.map, &peer.name);
    let received_ms =
        status.safe_times(peer.id).find(|it| it.namespace == namespace.id)?.received_ms;
    let probed_ms = probed.get(&(namespace.id, peer.id)).copied();
    let received_ms = received_ms.map(|ms| ms.max(probed_ms.unwrap_or(0)));
    let groups = groups_of(map, namespace);
    let is_ours =
        |it: &&LinkStatus| it.peer == peer.id && groups.iter().any(|group| group.id == it.group);
    let links = || status.links.iter().filter(is_ours);
    let stopped = |reason| links().any(|link| link.reason == Some(reason));
    let is_fenced = stopped(LinkReason::SenderFenced)
        || links().any(|link| RefusalKind::of(&link.detail) == Some(RefusalKind::Fenced));
    let peer_is_home = map.home_of(namespace.id).map(|it| it.home.cluster == peer.id);
    Some(match received_ms {
        _ if stopped(LinkReason::SenderRolledBack) => Shortfall::Lost(format!(
            "this cluster was wiped or restored from an older copy, and lacks data that `{name}` has"
        )),
        None if peer_is_home.unwrap_or_else(|| is_fenced || links().any(|it| it.state.moves())) => {
            Shortfall::Filling(format!("its first sync from `{name}` has not finished"))
        }
        _ if is_fenced => Shortfall::Stale(format!(
            "`{name}` has fenced this cluster, which lacks the writes there since then"
        )),
        // That peer accepts no writes.
        _ if peer_is_home == Some(false) => return None,
        None => Shortfall::Stale(format!("it may lack any write of `{name}`")),
        Some(ms) if now_ms.saturating_sub(ms) > STALE_MS => Shortfall::Stale(format!(
            "it has the writes of `{name}` only up to {}",
            format_time(ms)
        )),
        Some(_) => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_topology::api::{
        ClusterHealth, ClusterMap, Home, LinkState, NamespaceHome, SafeTime, Standing,
    };
    use flotilla_topology::ids::GroupId;
    use flotilla_topology::refusal;
    use flotilla_topology::slot::SlotRange;
    use serde_json::{from_value, json};

    const WEST: ClusterId = ClusterId(1);
    const EAST: ClusterId = ClusterId(2);
    const NORTH: ClusterId = ClusterId(3);
    const JOBS: NamespaceId = NamespaceId(1);
    const OTHER: NamespaceId = NamespaceId(2);
    const NOW_MS: u64 = 1_700_000_000_000;
    const OLD_MS: u64 = NOW_MS - STALE_MS - 1;

    /// West's status, with east's writes to `jobs` up to `received_ms`, and all other writes.
    /// The first link is that of `jobs` to east.
    fn west(received_ms: Option<u64>) -> ClusterStatus {
        let mut map = ClusterMap::new(WEST, "west");
        let (mut links, mut health) = (Vec::new(), ClusterHealth::default());
        for (id, name) in [(EAST, "east"), (NORTH, "north")] {
            map.peers.push(PeerCluster { id, name: name.into(), ..Default::default() });
        }
        for (namespace, name) in [(JOBS, "jobs"), (OTHER, "other")] {
            let info = json!({
                "id": namespace, "name": name, "partitions": 1, "replicas": 1, "synced": true,
            });
            let group = json!({
                "id": namespace, "namespace": namespace, "slots": SlotRange::ALL, "birth": [],
                "replicas": [], "preferred_leader": "n1",
            });
            map.namespaces.push(from_value(info).unwrap());
            map.groups.push(from_value(group).unwrap());
            for peer in [EAST, NORTH] {
                links.push(LinkStatus::new(GroupId(namespace.0), peer, LinkState::Live));
                let time =
                    SafeTime { peer, namespace, received_ms: Some(NOW_MS), delivered_ms: None };
                health.safe_times.push(time);
            }
        }
        health.safe_times[0].received_ms = received_ms;
        ClusterStatus { map, links, health: Some(health), replicas: vec![], problems: vec![] }
    }

    fn with_home(mut status: ClusterStatus, cluster: ClusterId) -> ClusterStatus {
        status.map.homes.push(NamespaceHome {
            namespace: JOBS,
            home: Home { epoch: 1, cluster },
            name: String::new(),
            failed_over_from: None,
            discard: None,
        });
        status
    }

    fn refused(mut status: ClusterStatus, reason: LinkReason) -> ClusterStatus {
        (status.links[0].state, status.links[0].reason) = (LinkState::Refused, Some(reason));
        status
    }

    fn lacks(status: &ClusterStatus) -> Vec<Shortfall> {
        shortfalls(status, &status.map.namespaces[0], &Probed::new(), NOW_MS)
    }

    fn to_probe(status: &ClusterStatus) -> Vec<ClusterId> {
        peers_to_probe(status, &status.map.namespaces[0], NOW_MS)
    }

    fn behind(peer: &str) -> Shortfall {
        Shortfall::Stale(format!(
            "it has the writes of `{peer}` only up to {}",
            format_time(OLD_MS)
        ))
    }

    fn filling() -> Shortfall {
        Shortfall::Filling("its first sync from `east` has not finished".into())
    }

    #[test]
    fn a_copy_is_stale_only_beyond_the_limit() {
        // The last one is from a peer whose clock is ahead.
        for ms in [NOW_MS - STALE_MS, NOW_MS, NOW_MS + 2 * STALE_MS] {
            assert_eq!(lacks(&west(Some(ms))), []);
        }
        let mut status = west(Some(OLD_MS));
        assert_eq!(lacks(&status), [behind("east")]);
        status.health.as_mut().unwrap().safe_times[1].received_ms = Some(OLD_MS);
        assert_eq!(lacks(&status), [behind("east"), behind("north")]);
    }

    #[test]
    fn a_peer_is_probed_beyond_half_the_limit() {
        for received_ms in [None, Some(NOW_MS - STALE_MS / 2), Some(NOW_MS + STALE_MS)] {
            assert!(to_probe(&west(received_ms)).is_empty(), "{received_ms:?}");
        }
        assert_eq!(to_probe(&west(Some(NOW_MS - STALE_MS / 2 - 1))), [EAST]);
    }

    #[test]
    fn a_probe_only_advances_a_known_safe_time_of_its_own_link() {
        let after_probe = |received_ms, link, probed_ms| {
            let (status, probed) = (west(received_ms), Probed::from([(link, probed_ms)]));
            shortfalls(&status, &status.map.namespaces[0], &probed, NOW_MS)
        };
        assert_eq!(after_probe(Some(OLD_MS), (JOBS, EAST), NOW_MS), []);
        assert_eq!(after_probe(Some(NOW_MS), (JOBS, EAST), OLD_MS), []);
        assert_eq!(after_probe(None, (JOBS, EAST), NOW_MS), [filling()]);
        for link in [(OTHER, EAST), (JOBS, NORTH)] {
            assert_eq!(after_probe(Some(OLD_MS), link, NOW_MS), [behind("east")]);
        }
    }

    #[test]
    fn only_the_writes_of_a_home_can_be_missing() {
        let status = with_home(west(Some(OLD_MS)), EAST);
        assert_eq!((lacks(&status), to_probe(&status)), (vec![behind("east")], vec![EAST]));
        for home in [WEST, NORTH] {
            for received_ms in [None, Some(OLD_MS)] {
                let status = with_home(west(received_ms), home);
                assert_eq!((lacks(&status), to_probe(&status)), (vec![], vec![]));
            }
        }
    }

    #[test]
    fn a_first_sync_is_expected_over_a_working_link_or_from_the_home() {
        let mut status = west(None);
        for state in [LinkState::Live, LinkState::CatchingUp, LinkState::Merging] {
            status.links[0].state = state;
            assert_eq!(lacks(&status), [filling()], "{state:?}");
        }
        status.links[0].state = LinkState::Disconnected;
        assert_eq!(lacks(&status), [Shortfall::Stale("it may lack any write of `east`".into())]);
        assert_eq!(lacks(&with_home(status, EAST)), [filling()]);
    }

    #[test]
    fn a_fenced_cluster_is_stale_unless_it_has_never_synced() {
        let by_reason = refused(west(Some(NOW_MS)), LinkReason::SenderFenced);
        let mut by_text = west(Some(NOW_MS));
        by_text.links[0].detail = refusal::fenced();
        for status in [with_home(by_reason.clone(), WEST), by_reason, by_text] {
            let found = lacks(&status);
            assert!(matches!(found[..], [Shortfall::Stale(_)]), "{found:?}");
            assert!(found[0].reason().starts_with("`east` has fenced this cluster"));
        }
        assert_eq!(lacks(&refused(west(None), LinkReason::SenderFenced)), [filling()]);
    }

    #[test]
    fn a_rolled_back_cluster_has_lost_data_whatever_its_safe_time_and_home() {
        for status in [west(Some(NOW_MS)), with_home(west(None), EAST), with_home(west(None), WEST)]
        {
            let status = refused(status, LinkReason::SenderRolledBack);
            let found = lacks(&status);
            assert!(matches!(found[..], [Shortfall::Lost(_)]), "{found:?}");
            assert_eq!(shortfalls(&status, &status.map.namespaces[1], &Probed::new(), NOW_MS), []);
        }
        assert_eq!(lacks(&refused(west(Some(NOW_MS)), LinkReason::ReceiverRolledBack)), []);
    }

    #[test]
    fn a_fenced_peer_and_a_namespace_without_safe_times_are_not_compared() {
        let (mut fenced, mut unsynced) = (west(Some(OLD_MS)), west(Some(OLD_MS)));
        fenced.map.peers[0].standing = Standing::Fenced;
        unsynced.health.as_mut().unwrap().safe_times.retain(|it| it.namespace != JOBS);
        for status in [fenced, unsynced] {
            assert_eq!((lacks(&status), to_probe(&status)), (vec![], vec![]));
        }
    }
}
