//! The syncer's part in write forwarding: it sends the requests of its nodes to a peer, and hands
//! those of its peers to a node.

use crate::link::bandwidth::Limiter;
use crate::link::dial::LinkStatus as Connection;
use crate::link::relay::{self, AskedRelay, Load};
use crate::local::executors::Executors;
use crate::local::leaders::MapWatch;
use crate::process::guests::Guests;
use crate::process::peers::Peers;
use bytes::Bytes;
use flotilla_client::leader::NodeClients;
use flotilla_group::messages::relay::{RelayRequest, Relayed};
use flotilla_topology::api::ClusterMap;
use flotilla_topology::ids::{Incarnation, Origin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// How long a stopping syncer waits for the requests in flight.
const DRAIN_MAX: Duration = Duration::from_secs(2);

/// Relays requests in both directions.
pub(super) struct Relay {
    map: MapWatch,
    peers: Arc<Peers>,
    pub guests: Guests,
    executors: Executors,
    incoming: Load,
    /// Outgoing requests and incoming links each hold a receiver until they are done.
    stopping: watch::Sender<bool>,
    /// A syncer that has never relayed a request stops without waiting for its peers.
    is_used: AtomicBool,
}

impl Relay {
    pub fn new(map: MapWatch, peers: Arc<Peers>, nodes: NodeClients) -> Relay {
        let (guests, incoming, stopping, is_used) = Default::default();
        Relay { map, peers, guests, executors: Executors::new(nodes), incoming, stopping, is_used }
    }

    /// Watches whether the syncer is stopping. [`Relay::drain`] waits until it is dropped.
    pub fn stopping(&self) -> watch::Receiver<bool> {
        self.stopping.subscribe()
    }

    /// Turns new requests away, and waits briefly for the others.
    pub async fn drain(&self) {
        self.incoming.close();
        self.stopping.send_replace(true);
        if self.is_used.load(Ordering::SeqCst) {
            let _ = timeout(DRAIN_MAX, self.stopping.closed()).await;
        }
    }

    /// Sends a node's request to the peer that it names.
    pub async fn send(&self, request: RelayRequest) -> Relayed {
        self.is_used.store(true, Ordering::SeqCst);
        let stopping = self.stopping();
        if *stopping.borrow() {
            return Relayed::Unavailable("the local syncer is stopping".into());
        }
        match self.peers.link(request.peer) {
            Some(Connection::Up(link)) => relay::ask(&link, request.body).await,
            Some(Connection::Down(why)) => {
                match self.guests.link(&self.peers, request.peer).await {
                    Some(link) => relay::ask(&link, request.body).await,
                    None => Relayed::Unavailable(format!("its link is down: {why}")),
                }
            }
            None => Relayed::Unavailable("the local syncer does not know it yet".into()),
        }
    }

    /// Answers a peer's request, within the bandwidth cap of that peer.
    pub async fn serve(self: Arc<Self>, asked: AskedRelay, limiter: Option<Arc<Limiter>>) {
        self.is_used.store(true, Ordering::SeqCst);
        let origin = asked.origin;
        asked.serve(&self.incoming, limiter.as_deref(), |body| self.execute(origin, body)).await;
    }

    async fn execute(&self, origin: Origin, body: Bytes) -> Relayed {
        let map = self.map.borrow().clone();
        let Some(map) = map else {
            return Relayed::Unavailable("its syncer has no map yet".into());
        };
        let dialed = match self.peers.link(origin.cluster) {
            Some(Connection::Up(link)) => Some(link.incarnation),
            _ => None,
        };
        match obstacle(&map, origin, dialed) {
            Some(reason) => Relayed::Unavailable(reason.into()),
            None => self.executors.execute(&map, RelayRequest { peer: origin.cluster, body }).await,
        }
    }
}

/// Why a sender is turned away, if it is. `dialed` is its incarnation on our own link to it.
/// Only the nodes know whether a fenced one is expected to return.
fn obstacle(map: &ClusterMap, sender: Origin, dialed: Option<Incarnation>) -> Option<&'static str> {
    match map.peer(sender.cluster) {
        None => Some("it has no link to this cluster"),
        Some(_) if dialed > Some(sender.incarnation) => {
            Some("it knows a later incarnation of this cluster")
        }
        Some(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_topology::api::PeerCluster;
    use flotilla_topology::ids::ClusterId;

    #[test]
    fn unknown_and_superseded_senders_are_turned_away() {
        let sender = Origin { cluster: ClusterId(1), incarnation: Incarnation(2) };
        let mut map = ClusterMap::new(ClusterId(2), "west");
        assert!(obstacle(&map, sender, None).is_some());
        map.peers.push(PeerCluster { id: sender.cluster, ..PeerCluster::default() });
        let admitted = [None, Some(1), Some(2), Some(3)]
            .map(|dialed| obstacle(&map, sender, dialed.map(Incarnation)).is_none());
        assert_eq!(admitted, [true, true, true, false]);
    }
}
