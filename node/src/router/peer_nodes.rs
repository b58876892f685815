//! Keeps the peers' live nodes, assignments and open streams, which the syncers are asked for while
//! any namespace has a home.

use crate::router::Places;
use bytes::Bytes;
use flotilla_base::ticks::next_tick;
use flotilla_group::messages::sync::Answer;
use flotilla_group::sync::home::peer_nodes::PeerReport;
use flotilla_net::transport::{Class, RpcError, RpcRefused, kinds};
use flotilla_topology::api::ClusterMap;
use flotilla_topology::ids::{ClusterId, NamespaceId, Role};
use flotilla_topology::slot::SlotRange;
use futures::future::join_all;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_millis(500);
const ASK_DEADLINE: Duration = Duration::from_secs(1);
/// A stream may be closed for this long, as when it moves to another syncer.
const STREAM_GAP_MAX: Duration = Duration::from_secs(3);

type Stream = (ClusterId, NamespaceId, SlotRange);

pub(super) struct PeerNodes {
    /// When this node started.
    pub(super) started: Instant,
    reports: Mutex<BTreeMap<ClusterId, Arc<PeerReport>>>,
    /// When each incoming stream was last seen open.
    streams: Mutex<BTreeMap<Stream, Instant>>,
}

impl Default for PeerNodes {
    fn default() -> PeerNodes {
        PeerNodes { started: Instant::now(), reports: Mutex::default(), streams: Mutex::default() }
    }
}

impl PeerNodes {
    /// Whether a peer's streams cover all slots of a namespace.
    pub(super) fn receives(&self, peer: ClusterId, namespace: NamespaceId) -> bool {
        let streams = self.streams.lock();
        let ranges = streams.keys().filter(|it| (it.0, it.1) == (peer, namespace)).map(|it| it.2);
        let extend =
            |next, it: SlotRange| if it.first.0 > next { next } else { (it.last.0 + 1).max(next) };
        ranges.fold(0, extend) > SlotRange::ALL.last.0
    }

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
            let (reports, ()) = tokio::join!(join_all(asked), self.refresh_streams(map.as_deref()));
            let reports = reports.into_iter().flatten().flatten();
            *self.peer_nodes.reports.lock() = reports.map(|it| (it.peer, Arc::new(it))).collect();
            next_tick(INTERVAL).await;
        }
    }

    async fn refresh_streams(&self, map: Option<&ClusterMap>) {
        let Some(map) = map else { return };
        let asked: Vec<_> =
            map.syncers.iter().map(|it| self.ask_for_streams(map, &it.name)).collect();
        let open = join_all(asked).await.into_iter().flatten().flatten();
        let mut streams = self.peer_nodes.streams.lock();
        streams.retain(|_, seen| seen.elapsed() < STREAM_GAP_MAX);
        streams.extend(open.map(|stream| (stream, Instant::now())));
    }

    async fn ask_for_streams(&self, map: &ClusterMap, syncer: &str) -> Option<Vec<Stream>> {
        let client = self.client(Role::Syncer, syncer)?;
        match client.call(Class::Wait, kinds::HOME_STREAMS, Bytes::new(), ASK_DEADLINE).await {
            // A syncer of release 0.3.0 does not say, which leaves the safe time to judge by.
            Err(RpcError::Refused(refused)) if refused.code == RpcRefused::UNKNOWN_KIND => Some(
                map.homes
                    .iter()
                    .map(|it| (it.home.cluster, it.namespace, SlotRange::ALL))
                    .collect(),
            ),
            answer => serde_json::from_slice(&answer.ok()?).ok(),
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
