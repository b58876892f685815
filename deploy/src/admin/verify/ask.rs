//! Fetches digests from the groups and replicas of a cluster, over the RPC port with mutual TLS.

use super::scope::Scope;
use anyhow::{Context, bail};
use bytes::Bytes;
use flotilla_client::leader::{LeaderSearch, NodeClients, candidates};
use flotilla_group::inspect::digest::{
    DigestAnswer, DigestCall, DigestRequest, KeyPage, KeysRequest, ReplicaState,
};
use flotilla_group::messages::sync::{Answer, WireValue};
use flotilla_net::tls::Tls;
use flotilla_net::transport::{Class, kinds};
use flotilla_topology::api::{ClusterMap, GroupInfo};
use flotilla_topology::ids::ClusterId;
use flotilla_topology::slot::{Slot, SlotRange};
use std::collections::BTreeMap;
use std::time::Duration;

/// A group reads all of its data to compute a digest.
const DEADLINE: Duration = Duration::from_secs(120);
/// Calls for one group before its query fails for this round.
const TRIES_MAX: usize = 6;

/// What a cluster holds.
#[derive(Debug, Clone)]
pub struct Content {
    /// Cluster name.
    pub name: String,
    /// Cluster id.
    pub cluster: ClusterId,
    /// Where its groups were when it was asked.
    pub map: ClusterMap,
    /// By name of namespace; synced ones only.
    pub namespaces: BTreeMap<String, Vec<Part>>,
}

/// What a group holds.
#[derive(Debug, Clone, PartialEq)]
pub struct Part {
    /// The group's slot range.
    pub slots: SlotRange,
    /// The digests that the group returned.
    pub digest: DigestAnswer,
}

impl Content {
    /// The content of a cluster that was not queried.
    pub fn empty(map: &ClusterMap) -> Content {
        let namespaces = BTreeMap::new();
        Content { name: map.name.clone(), cluster: map.cluster, map: map.clone(), namespaces }
    }

    /// The group that carries a slot of a namespace.
    pub fn group_of(&self, namespace: &str, slot: Slot) -> Option<&GroupInfo> {
        let named = self.map.namespace_named(namespace)?;
        let mut groups = self.map.groups_of(named.id);
        groups.find(|group| group.slots.contains(slot))
    }
}

/// Asks the nodes of one cluster, and keeps its connections.
pub struct DigestClient {
    nodes: NodeClients,
}

impl DigestClient {
    /// `tls` must hold a client certificate of that cluster.
    pub fn new(tls: Tls) -> DigestClient {
        DigestClient { nodes: NodeClients::new(tls) }
    }

    /// Everything that is synced and in scope, at one group time.
    pub async fn content(
        &self,
        map: &ClusterMap,
        scope: &Scope,
        at_ms: u64,
    ) -> anyhow::Result<Content> {
        let (mut content, slots) = (Content::empty(map), scope.slots);
        for namespace in map.namespaces.iter().filter(|namespace| scope.has(&namespace.spec)) {
            let groups = map.groups_of(namespace.id);
            let groups = groups.filter(|group| group.slots.intersects(&slots));
            let parts = groups.map(|group| async move {
                let payload = DigestRequest { group: group.id, at_ms, slots };
                let digest = self
                    .leader(map, group, payload.encode())
                    .await
                    .with_context(|| format!("cannot query group {} of {}", group.id, map.name))?;
                anyhow::Ok(Part { slots: group.slots, digest })
            });
            let parts = futures::future::try_join_all(parts).await?;
            content.namespaces.insert(namespace.spec.name.clone(), parts);
        }
        Ok(content)
    }

    /// A page of the keys of a slot.
    pub async fn keys(
        &self,
        content: &Content,
        group: &GroupInfo,
        request: &KeysRequest,
    ) -> anyhow::Result<KeyPage> {
        self.leader(&content.map, group, request.encode())
            .await
            .with_context(|| format!("cannot query group {} of {}", group.id, content.name))
    }

    /// The state of a group's replica on one node.
    pub async fn replica(
        &self,
        map: &ClusterMap,
        group: &GroupInfo,
        node: &str,
    ) -> anyhow::Result<ReplicaState> {
        let client = self.nodes.get(map, node).context("the node is not in the map")?;
        let payload = DigestCall::Replica(group.id).encode();
        let bytes = client.call(Class::Bulk, kinds::DIGEST, payload, DEADLINE).await?;
        match Answer::decode(&bytes)? {
            Answer::Done(state) => Ok(state),
            other => bail!("unexpected response {other:?}"),
        }
    }

    /// Queries the group's leader. Makes one pass over the replicas, and follows their redirects.
    async fn leader<T: WireValue>(
        &self,
        map: &ClusterMap,
        group: &GroupInfo,
        payload: Bytes,
    ) -> anyhow::Result<T> {
        let (mut search, nodes) = (LeaderSearch::default(), candidates(group));
        let mut last = "the group has no replicas".to_owned();
        for _ in 0..TRIES_MAX {
            let Some(node) = search.target(&nodes).filter(|_| !search.is_exhausted(&nodes)) else {
                break;
            };
            let Some(client) = self.nodes.get(map, &node) else {
                last = format!("node {node} is not in the map");
                search.failed(&node, &nodes);
                continue;
            };
            let bytes =
                match client.call(Class::Bulk, kinds::DIGEST, payload.clone(), DEADLINE).await {
                    Ok(bytes) => bytes,
                    Err(error) => {
                        last = format!("{node}: {error}");
                        search.failed(&node, &nodes);
                        continue;
                    }
                };
            match Answer::<T>::decode(&bytes) {
                Ok(Answer::Done(answer)) => return Ok(answer),
                Ok(Answer::NotLeader(leader)) => {
                    last = format!("{node} is not the leader");
                    search.redirected(&node, leader.node, leader.term, &nodes);
                }
                Ok(Answer::Refused { reason }) => bail!("{node}: {reason}"),
                Err(error) => bail!("cannot decode the response of {node}: {error}"),
            }
        }
        bail!("{last}")
    }
}
