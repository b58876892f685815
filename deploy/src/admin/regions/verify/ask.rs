//! Fetches digests from the groups and replicas of a cluster, over the RPC port with mutual TLS.

use super::scope::Scope;
use anyhow::Context;
use bytes::Bytes;
use flotilla_base::codec::WireValue;
use flotilla_client::leader::{NodeClients, ask_leader, candidates, read_answer};
use flotilla_group::inspect::digest::{
    DigestAnswer, DigestCall, DigestRequest, KeyPage, KeysRequest, ReplicaState,
};
use flotilla_net::tls::Tls;
use flotilla_net::transport::{Class, kinds};
use flotilla_topology::api::{ClusterMap, GroupInfo};
use flotilla_topology::ids::ClusterId;
use flotilla_topology::slot::{Slot, SlotRange};
use std::collections::BTreeMap;
use std::time::Duration;

/// A group reads all of its data to compute a digest.
const DEADLINE: Duration = Duration::from_secs(120);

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
        let payload = DigestCall::Replica(group.id).encode();
        let call = self.nodes.call(map, node, Class::Bulk, kinds::DIGEST, payload, DEADLINE);
        Ok(read_answer(call.await)?)
    }

    /// Queries the group's leader. Makes one pass over the replicas, and follows their redirects.
    async fn leader<T: WireValue>(
        &self,
        map: &ClusterMap,
        group: &GroupInfo,
        payload: Bytes,
    ) -> anyhow::Result<T> {
        let send = |node: String| {
            self.nodes.call(map, &node, Class::Bulk, kinds::DIGEST, payload.clone(), DEADLINE)
        };
        ask_leader(&candidates(group), send).await
    }
}
