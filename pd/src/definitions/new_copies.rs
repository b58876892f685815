//! Lets a namespace that was created with `--from-peers` serve, once it has its peers' keys, the
//! definitions that replicate, and a peer's `notify-keyspace-events`.
//!
//! [`Regions::filled_from`] judges the keys. The time at which this PD first saw the namespace
//! stands for its creation, so nothing is stored, and a new leader waits a little longer.

use super::{Definitions, INTERVAL};
use crate::state::{Input, NewCopyInput};
use crate::web::peer_status;
use flotilla_base::clock;
use flotilla_definitions::messages::Scope;
use flotilla_definitions::report::Cause;
use flotilla_topology::api::{ClusterMap, NamespaceInfo, PdRequest, PeerCluster, Status};
use flotilla_topology::features::Feature;
use flotilla_topology::ids::{ClusterId, NamespaceId};
use flotilla_topology::regions::Regions;
use futures::future::join_all;
use std::collections::BTreeMap;
use std::sync::Arc;

impl Definitions {
    /// Checks the loading copies whenever this PD leads and has any.
    pub(super) async fn watch_new_copies(self: Arc<Self>) {
        let mut seen_ms: BTreeMap<NamespaceId, u64> = BTreeMap::new();
        loop {
            tokio::time::sleep(INTERVAL).await;
            let Ok(view) = self.view() else { continue };
            let before = std::mem::take(&mut seen_ms);
            for info in view.map.namespaces.iter().filter(|info| info.options.from_peers) {
                let ms = before.get(&info.id).copied().unwrap_or_else(clock::wall_ms);
                seen_ms.insert(info.id, ms);
            }
            if !seen_ms.is_empty() {
                self.check_new_copies(&view.map, &seen_ms).await;
            }
        }
    }

    async fn check_new_copies(&self, map: &ClusterMap, seen_ms: &BTreeMap<NamespaceId, u64>) {
        let mut calls = Vec::new();
        for peer in map.peers.iter().filter(|peer| peer.counts()) {
            calls.push(self.status_of(peer));
        }
        let peers: Vec<Option<Status>> = join_all(calls).await;
        let answer = self.driver.ask(PdRequest::Status).await;
        let Some(own) = answer.and_then(|it| it.into_status()) else { return };
        let regions = Regions::of(peers.iter().flatten().chain([&own]));
        let mut waits = BTreeMap::new();
        for (id, ms) in seen_ms {
            let Some(info) = own.map.namespace(*id) else { continue };
            let source = regions.filled_from(map.cluster, &info.spec.name, *ms);
            let finished = match source {
                Ok(source) => self.finish_copy(&own.map, info, source).await,
                Err(cause) => Err(cause.to_string()),
            };
            if let Err(cause) = finished {
                waits.insert(*id, cause);
            }
        }
        self.driver.call(Input::NewCopy(NewCopyInput::Waits(waits))).await;
    }

    pub(super) async fn status_of(&self, peer: &PeerCluster) -> Option<Status> {
        let pds = self.pds_of(peer);
        peer_status(&pds).await.ok()
    }

    async fn finish_copy(
        &self,
        map: &ClusterMap,
        info: &NamespaceInfo,
        source: ClusterId,
    ) -> Result<(), String> {
        let name = info.spec.name.as_str();
        // An earlier release lists no definitions.
        let lists =
            map.peer_levels.get(&source).is_none_or(|level| level.has(Feature::Definitions));
        let source = map.peer(source).filter(|_| lists);
        if let Some(source) = source {
            let events = self.catch_up(source, name).await?;
            if !events.is_empty() {
                self.local.set_events(map, name, events).await?;
            }
        }
        self.driver.call(Input::NewCopy(NewCopyInput::Filled(info.id))).await;
        tracing::info!(namespace = name, "the new copy is whole");
        Ok(())
    }

    /// Runs a round with a peer, and returns its `notify-keyspace-events` in a namespace. Conflicts
    /// and refused definitions need an operator, so they do not hold back the copy.
    async fn catch_up(&self, source: &PeerCluster, namespace: &str) -> Result<String, String> {
        let peer = self.peer(source.id);
        let mut exchange = peer.exchange.lock().await;
        let comparison = self.compare(source, &mut exchange).await;
        let is_pending = comparison.differences.iter().any(|it| {
            it.cause == Cause::Pending
                && matches!(&it.scope, Scope::Namespace(name, _) if name == namespace)
        });
        let events = exchange.events(namespace).filter(|_| !is_pending);
        events.ok_or_else(|| format!("it waits for the definitions of `{}`", source.name))
    }
}
