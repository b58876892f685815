//! Keeps the peers' live nodes and assignments, which the syncers are asked for while any
//! namespace has a home.

use crate::router::Places;
use bytes::Bytes;
use flotilla_base::ticks::next_tick;
use flotilla_group::messages::sync::Answer;
use flotilla_group::sync::home::peer_nodes::PeerReport;
use flotilla_net::transport::{Class, kinds};
use flotilla_topology::api::ClusterMap;
use flotilla_topology::ids::{ClusterId, Role};
use futures::future::join_all;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_millis(500);
const ASK_DEADLINE: Duration = Duration::from_secs(1);

pub(super) struct PeerNodes {
    /// When this node started.
    pub(super) started: Instant,
    reports: Mutex<BTreeMap<ClusterId, Arc<PeerReport>>>,
}

impl Default for PeerNodes {
    fn default() -> PeerNodes {
        PeerNodes { started: Instant::now(), reports: Mutex::default() }
    }
}

impl PeerNodes {
    /// The reports of the peers that have answered lately and are not fenced.
    pub(super) fn reports(&self, map: &ClusterMap) -> Vec<Arc<PeerReport>> {
        let (reports, peers) = (self.reports.lock(), map.peers.iter().filter(|it| it.counts()));
        peers.filter_map(|peer| reports.get(&peer.id).cloned()).collect()
    }
}

impl Places {
    /// Refreshes the reports for as long as it is polled.
    pub(crate) async fn follow_peer_nodes(self: Arc<Self>) {
        loop {
            let map = self.map().filter(|map| !map.homes.is_empty());
            let syncers = map.iter().flat_map(|map| &map.syncers);
            let asked: Vec<_> = syncers.map(|it| self.ask_for_peer_nodes(&it.name)).collect();
            let reports = join_all(asked).await.into_iter().flatten().flatten();
            *self.peer_nodes.reports.lock() = reports.map(|it| (it.peer, Arc::new(it))).collect();
            next_tick(INTERVAL).await;
        }
    }

    async fn ask_for_peer_nodes(&self, syncer: &str) -> Option<Vec<PeerReport>> {
        let client = self.client(Role::Syncer, syncer)?;
        let answer = client.call(Class::Wait, kinds::PEER_NODES, Bytes::new(), ASK_DEADLINE).await;
        match Answer::decode(&answer.ok()?) {
            Ok(Answer::Done(reports)) => Some(reports),
            _ => None,
        }
    }
}
