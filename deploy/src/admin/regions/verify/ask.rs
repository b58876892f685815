//! Fetches digests from the groups and replicas of a cluster, over the RPC port with mutual TLS.

use super::scope::Scope;
use anyhow::Context;
use bytes::Bytes;
use flotilla_base::codec::WireValue;
use flotilla_base::node_limit::NodeLimit;
use flotilla_client::leader::likely_leader;
use flotilla_client::leader::{NodeClients, ask_leader, candidates, read_answer};
use flotilla_group::inspect::digest::{
    DigestAnswer, DigestCall, DigestRequest, KeyPage, KeysRequest, ReplicaState,
};
use flotilla_net::tls::Tls;
use flotilla_net::transport::{Class, kinds};
use flotilla_topology::api::{ClusterMap, GroupInfo};
use flotilla_topology::ids::ClusterId;
use flotilla_topology::slot::{Slot, SlotRange};
use futures::future::try_join_all;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// How long one request may read.
const DEADLINE: Duration = Duration::from_secs(120);
/// A group is first asked for one slot, and then for as many as it should read in this time.
const PAGE_TIME: Duration = Duration::from_secs(5);
/// The most by which a request has more slots than the one before.
const PAGE_GROWTH_MAX: u32 = 32;
/// Groups that one node reads at a time.
const GROUPS_PER_NODE: usize = 4;
/// How often a long verification says how far it is.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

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
        let mut content = Content::empty(map);
        let limit = NodeLimit::new(GROUPS_PER_NODE);
        for namespace in map.namespaces.iter().filter(|namespace| scope.has(&namespace.spec)) {
            let (name, done) = (&namespace.spec.name, AtomicU32::new(0));
            let groups = map.groups_of(namespace.id).filter(|it| it.slots.intersects(&scope.slots));
            let (limit, done) = (&limit, &done);
            let parts = groups.map(|group| async move {
                let _permit = limit.acquire(likely_leader(group), 1).await;
                let ask = |slots| async move {
                    let digest = self
                        .leader(
                            map,
                            group,
                            DigestRequest { group: group.id, at_ms, slots }.encode(),
                        )
                        .await?;
                    done.fetch_add(count(slots), Ordering::Relaxed);
                    Ok(digest)
                };
                let (first, last) = (
                    group.slots.first.max(scope.slots.first),
                    group.slots.last.min(scope.slots.last),
                );
                let digest = in_pages(SlotRange { first, last }, ask)
                    .await
                    .with_context(|| format!("cannot query group {} of {}", group.id, map.name))?;
                anyhow::Ok(Part { slots: group.slots, digest })
            });
            let mut parts = std::pin::pin!(try_join_all(Vec::from_iter(parts)));
            let parts = loop {
                if let Ok(parts) = timeout(PROGRESS_INTERVAL, &mut parts).await {
                    break parts?;
                }
                let (done, all) = (done.load(Ordering::Relaxed), count(scope.slots));
                eprintln!("{} {name}: {done} of {all} slots read", map.name);
            };
            content.namespaces.insert(name.clone(), parts);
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

fn count(slots: SlotRange) -> u32 {
    u32::from(slots.last.0 - slots.first.0) + 1
}

/// Digests some slots of a group in several requests. The result has the latest write and the
/// earliest version vector, so that a peer covers it only if it covers every page.
async fn in_pages<F: Future<Output = anyhow::Result<DigestAnswer>>>(
    slots: SlotRange,
    ask: impl Fn(SlotRange) -> F,
) -> anyhow::Result<DigestAnswer> {
    let (mut page, mut began) =
        (SlotRange { first: slots.first, last: slots.first }, Instant::now());
    let mut whole = ask(page).await?;
    while page.last < slots.last {
        let growth = PAGE_TIME.div_duration_f64(began.elapsed()).min(PAGE_GROWTH_MAX.into());
        let size = ((f64::from(count(page)) * growth) as u16).max(1);
        let last = Slot(page.last.0.saturating_add(size)).min(slots.last);
        (page, began) = (SlotRange { first: Slot(page.last.0 + 1), last }, Instant::now());
        let mut next = ask(page).await?;
        (whole.at, whole.own) = (next.at, next.own.max(whole.own));
        whole.slots.append(&mut next.slots);
    }
    Ok(whole)
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_eval::SlotDigest;
    use flotilla_topology::stamp::{Hlc, Stamp};
    use std::cell::RefCell;

    #[tokio::test(start_paused = true)]
    async fn a_small_group_takes_few_requests_and_a_large_one_no_long_request() {
        for (per_slot, requests_max) in
            [(Duration::from_micros(1), 4), (Duration::from_secs(1), 3300)]
        {
            let pages = &RefCell::new(Vec::new());
            let ask = |page: SlotRange| async move {
                tokio::time::sleep(per_slot * count(page)).await;
                pages.borrow_mut().push(per_slot * count(page));
                let own = Stamp { hlc: Hlc(pages.borrow().len() as u64), cluster: ClusterId(1) };
                let digest = |slot| SlotDigest { slot: Slot(slot), sum: 1, keys: 1 };
                let slots = (page.first.0..=page.last.0).map(digest).collect();
                Ok(DigestAnswer {
                    at: Default::default(),
                    own,
                    vector: vec![(ClusterId(2), own)],
                    slots,
                })
            };
            let whole = in_pages(SlotRange::ALL, ask).await.unwrap();
            let pages = pages.take();
            assert!(whole.slots.iter().map(|it| it.slot.0).eq(0..16_384));
            assert!(
                pages.len() <= requests_max && pages.iter().all(|it| *it <= PAGE_TIME),
                "{}",
                pages.len()
            );
            assert_eq!([whole.vector[0].1.hlc, whole.own.hlc], [Hlc(1), Hlc(pages.len() as u64)]);
        }
    }
}
