//! What a rejoin tells the groups of the rejoining cluster directly.

use crate::clusters::{Clusters, POLL_INTERVAL, Snapshot, timed_out};
use flotilla_client::leader::{NodeClients, ask_leader, candidates};
use flotilla_client::poll::{Polled, poll_until};
use flotilla_group::sync::home::notice::{Notice, NoticeRequest};
use flotilla_net::transport::{Class, kinds};
use flotilla_topology::api::{ClusterMap, GroupInfo, HomeState, HomeStatus, Status};
use flotilla_topology::features::Feature;
use flotilla_topology::ids::{ClusterId, Incarnation};
use futures::future::try_join_all;
use std::time::{Duration, Instant};

/// How long one node may take to commit a notice.
const CALL_DEADLINE: Duration = Duration::from_secs(5);
/// How long a group may take to find a leader.
const LEADER_WAIT: Duration = Duration::from_secs(15);
/// The groups of one namespace that are notified together.
const GROUPS_AT_ONCE: usize = 4;

/// Keeps the homes that every peer's fence has spared open in the cluster's next incarnation.
pub(super) async fn keep_homes_open(
    clusters: &Clusters,
    snapshot: &Snapshot,
    cluster: ClusterId,
    next: Incarnation,
) -> anyhow::Result<()> {
    let own = &snapshot.statuses[&cluster];
    if !own.map.level.has(Feature::SparedNamespaces) || next <= own.map.incarnation {
        return Ok(());
    }
    let stays = |home: &&HomeStatus| {
        let spares = |peer: &Status| {
            let id = peer.synced(&home.namespace).map(|info| info.id);
            id.is_some_and(|id| peer.facts.spared.iter().any(|it| it.includes(cluster, id)))
        };
        let mut peers = snapshot.statuses.values().filter(|it| it.map.cluster != cluster);
        home.state == HomeState::Open && peers.all(spares)
    };
    let nodes = NodeClients::new(clusters.tls(cluster)?);
    for home in own.homes().iter().filter(stays) {
        notify_all(&nodes, own, &home.namespace, &Notice::StayOpen(next)).await?;
    }
    Ok(())
}

/// Has every group of a namespace commit a notice.
pub(crate) async fn notify_all(
    nodes: &NodeClients,
    own: &Status,
    namespace: &str,
    notice: &Notice,
) -> anyhow::Result<()> {
    let groups = own.groups_of(namespace);
    let infos = Vec::from_iter(own.map.groups.iter().filter(|group| groups.contains(&group.id)));
    for some in infos.chunks(GROUPS_AT_ONCE) {
        try_join_all(some.iter().map(|group| notify(nodes, &own.map, group, notice.clone())))
            .await?;
    }
    Ok(())
}

/// Has a group's leader commit a notice.
async fn notify(
    nodes: &NodeClients,
    map: &ClusterMap,
    group: &GroupInfo,
    notice: Notice,
) -> anyhow::Result<()> {
    let payload = NoticeRequest { group: group.id, incarnation: map.incarnation, notice }.encode();
    let send = |node: String| {
        nodes.call(map, &node, Class::Control, kinds::NOTICE, payload.clone(), CALL_DEADLINE)
    };
    // A notice is safe to repeat, and a node may refuse it only because its map is behind.
    poll_until(Instant::now() + LEADER_WAIT, POLL_INTERVAL, async || {
        Ok(match ask_leader(&candidates(group), send).await {
            Ok(()) => Polled::Ready(()),
            Err(reason) => Polled::Pending(timed_out(&format!(
                "cannot notify group {} of `{}`: {reason}",
                group.id, map.name
            ))),
        })
    })
    .await
}
