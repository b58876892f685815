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
