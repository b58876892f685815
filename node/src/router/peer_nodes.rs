//! Keeps the peers' live nodes, assignments and open streams, which the syncers are asked for while
//! any namespace has a home.

use crate::router::RoutingTable;
use bytes::Bytes;
use flotilla_base::ticks::next_tick;
use flotilla_failover::policy::Clusters;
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
/// A stream is remembered until it has been closed in this many polls, as while it moves to another
/// syncer. Polls are counted, not timed, so that a busy node sees no false gap.
pub(super) const STREAM_MISSES_MAX: u8 = 6;

type Stream = (ClusterId, NamespaceId, SlotRange);

pub(super) struct PeerNodes {
    /// When this node started.
    pub(super) started: Instant,
    reports: Mutex<BTreeMap<ClusterId, Arc<PeerReport>>>,
    /// The polls since each incoming stream was last seen open.
    streams: Mutex<BTreeMap<Stream, u8>>,
}

impl Default for PeerNodes {
    fn default() -> PeerNodes {
        PeerNodes { started: Instant::now(), reports: Mutex::default(), streams: Mutex::default() }
    }
}

impl PeerNodes {
    /// Whether a peer's streams cover all slots of a namespace, within the last `polls`.
    pub(super) fn receives(&self, peer: ClusterId, namespace: NamespaceId, polls: u8) -> bool {
        let streams = self.streams.lock();
        let open = streams.iter().filter(|(_, misses)| **misses < polls).map(|(stream, _)| stream);
        let ranges = open.filter(|it| (it.0, it.1) == (peer, namespace)).map(|it| it.2);
        let extend =
            |next, it: SlotRange| if it.first.0 > next { next } else { (it.last.0 + 1).max(next) };
        ranges.fold(0, extend) > SlotRange::ALL.last.0
    }

    /// Whether a peer answers, but has no stream open. A fence is one cause of that.
    pub(super) fn withholds(&self, peer: ClusterId) -> bool {
        self.answers(peer)
            && !self.streams.lock().iter().any(|(stream, misses)| stream.0 == peer && *misses == 0)
    }

    /// Whether a peer has answered lately, if only to refuse the link.
    pub(super) fn answers(&self, peer: ClusterId) -> bool {
        self.reports.lock().contains_key(&peer)
    }

    /// The reports of the peers that have answered lately and are not fenced.
    pub(super) fn reports(&self, map: &ClusterMap) -> Vec<Arc<PeerReport>> {
        let (reports, peers) = (self.reports.lock(), map.peers.iter().filter(|it| it.counts()));
        peers.filter_map(|peer| reports.get(&peer.id).cloned()).collect()
    }
}

impl RoutingTable {
    /// The peers that count, and whose log of a namespace with a home does not arrive.
    pub(crate) fn unlinked(&self, map: &ClusterMap, namespace: NamespaceId) -> Clusters {
        // The voters must know before a silent home's lease has expired.
        const POLLS: u8 = 2;
        let peers = map.peers.iter().filter(|peer| peer.counts()).map(|peer| peer.id);
        peers.filter(|peer| !self.peer_nodes.receives(*peer, namespace, POLLS)).collect()
    }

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
        streams.retain(|_, misses| {
            *misses += 1;
            *misses < STREAM_MISSES_MAX
        });
        streams.extend(open.map(|stream| (stream, 0)));
    }

    async fn ask_for_streams(&self, map: &ClusterMap, syncer: &str) -> Option<Vec<Stream>> {
        let client = self.client(Role::Syncer, syncer)?;
        match client.call(Class::Wait, kinds::HOME_STREAMS, Bytes::new(), ASK_DEADLINE).await {
            // A syncer of release 0.3.0 does not say, which leaves the safe time to judge by.
            Err(RpcError::Refused(refused)) if refused.code == RpcRefused::UNKNOWN_KIND => {
                let of =
                    |peer| map.homes.iter().map(move |it| (peer, it.namespace, SlotRange::ALL));
                Some(map.peers.iter().flat_map(|peer| of(peer.id)).collect())
            }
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
