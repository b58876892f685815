//! The peer clusters listed in the map: a dialer for each, and a watch on PD's settings for it.
//!
//! Removing a peer stops only that peer's links. Changes to a peer are passed to its links. A new
//! peer is noticed by every assignment that started without it. A new incarnation of this cluster
//! makes every peer a new one, so that all connections and assignments start again.
//!
//! Pauses, rewinds and changes of a peer's status reach a link through the cluster map and affect
//! only that link. Removing a peer closes only its links, and adding one renews every assignment. A
//! fenced peer's connection is refused, with the reason, at its next ping.

use crate::link::dial::{Dialer, LinkStatus as Connection};
use crate::local::mesh::MeshPeer;
use crate::route::{FullSyncPermits, Peer, permits};
use crate::wire::MESH_APPLIED_VERSION;
use flotilla_topology::api::{ClusterMap, PeerCluster, Standing};
use flotilla_topology::ids::{ClusterId, Incarnation};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::sync::watch;
use tokio::task::AbortHandle;

/// Peers by id and number. A peer that is removed and added again gets a new number.
pub type PeerSet = BTreeSet<(ClusterId, u64)>;

/// The peer clusters and their dialers.
#[derive(Default)]
pub struct Peers {
    kept: Mutex<Kept>,
    set: watch::Sender<PeerSet>,
}

#[derive(Default)]
struct Kept {
    peers: BTreeMap<ClusterId, KeptPeer>,
    /// The last peer number that was assigned.
    numbers: u64,
    /// The incarnation of this cluster in which the peers were added.
    incarnation: Incarnation,
}

struct KeptPeer {
    number: u64,
    record: watch::Sender<PeerCluster>,
    link: watch::Receiver<Connection>,
    dialer: Arc<Dialer>,
    dialing: AbortHandle,
    permits: FullSyncPermits,
}

impl Drop for KeptPeer {
    fn drop(&mut self) {
        self.dialing.abort();
    }
}

impl Peers {
    /// Adds, updates and removes peers to match the map.
    pub fn update(
        &self,
        map: &ClusterMap,
        dialer: impl Fn(watch::Receiver<PeerCluster>) -> Dialer,
    ) {
        let mut kept = self.kept.lock();
        if kept.incarnation != map.incarnation {
            kept.incarnation = map.incarnation;
            kept.peers.clear();
        }
        kept.peers.retain(|id, _| map.peer(*id).is_some());
        for peer in &map.peers {
            if let Some(known) = kept.peers.get(&peer.id) {
                known.record.send_if_modified(|record| {
                    let new = record != peer;
                    record.clone_from(peer);
                    new
                });
                continue;
            }
            let (record, record_watch) = watch::channel(peer.clone());
            let (status, link) = watch::channel(Connection::Down("not dialed yet".into()));
            let dialer = Arc::new(dialer(record_watch));
            let dialing = tokio::spawn(Arc::clone(&dialer).run(status)).abort_handle();
            kept.numbers += 1;
            let number = kept.numbers;
            let kept_peer = KeptPeer { number, record, link, dialer, dialing, permits: permits() };
            kept.peers.insert(peer.id, kept_peer);
        }
        let set: PeerSet = kept.peers.iter().map(|(id, peer)| (*id, peer.number)).collect();
        self.set.send_if_modified(|known| {
            let new = *known != set;
            *known = set;
            new
        });
    }

    /// Watches the set of peers.
    pub fn set(&self) -> watch::Receiver<PeerSet> {
        self.set.subscribe()
    }

    /// Whether a cluster is a peer.
    pub fn has(&self, id: ClusterId) -> bool {
        self.kept.lock().peers.contains_key(&id)
    }

    /// The state of the connection to a cluster, if it is a peer.
    pub fn link(&self, id: ClusterId) -> Option<Connection> {
        self.kept.lock().peers.get(&id).map(|peer| peer.link.borrow().clone())
    }

    /// The dialer of a cluster, if it is a peer.
    pub fn dialer(&self, id: ClusterId) -> Option<Arc<Dialer>> {
        self.kept.lock().peers.get(&id).map(|peer| Arc::clone(&peer.dialer))
    }

    /// Whether a returning peer is connected.
    pub fn any_returns(&self) -> bool {
        self.kept.lock().peers.values().any(|peer| {
            peer.record.borrow().standing == Standing::Returning
                && matches!(*peer.link.borrow(), Connection::Up(_))
        })
    }

    /// Every peer, with its view of the mesh.
    pub fn seen(&self) -> Vec<MeshPeer> {
        let seen = |(id, kept): (&ClusterId, &KeptPeer)| {
            let record = kept.record.borrow();
            let (knows, incarnation, mesh, applied, level) = match &*kept.link.borrow() {
                Connection::Up(link) => {
                    // Read the list first, so that the version is at least as new as the list.
                    let knows = link.knows.lock().clone();
                    let mesh = link.mesh.load(Ordering::Relaxed);
                    let applied = link.version < MESH_APPLIED_VERSION
                        || link.mesh_applied.load(Ordering::Relaxed) >= mesh;
                    (knows, link.incarnation, mesh, applied, *link.level.lock())
                }
                Connection::Down(_) => Default::default(),
            };
            MeshPeer {
                id: *id,
                name: record.name.clone(),
                counts: record.counts(),
                knows,
                incarnation,
                mesh,
                applied,
                added: record.merge_epoch > 0,
                level,
            }
        };
        self.kept.lock().peers.iter().map(seen).collect()
    }

    /// As [`Peers::all`], unless the peers belong to another incarnation of this cluster.
    pub fn all_in(&self, incarnation: Incarnation) -> Option<Vec<Peer>> {
        let all = self.all();
        (self.kept.lock().incarnation == incarnation).then_some(all)
    }

    /// Handles of all peers, for an assignment.
    pub fn all(&self) -> Vec<Peer> {
        let peer = |(id, kept): (&ClusterId, &KeptPeer)| Peer {
            id: *id,
            name: kept.record.borrow().name.clone(),
            number: kept.number,
            link: kept.link.clone(),
            record: kept.record.subscribe(),
            permits: Arc::clone(&kept.permits),
        };
        self.kept.lock().peers.iter().map(peer).collect()
    }

    /// Disconnects from all peers.
    pub fn end_all(&self) {
        self.kept.lock().peers.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::link::transport;
    use crate::process::config::MEMORY_DEFAULT;
    use crate::wire::{Hello, LINK_VERSION};
    use flotilla_net::tls::issue::Authority;
    use flotilla_topology::ids::{Identity, Incarnation, Role};

    fn peer(id: u8) -> PeerCluster {
        let name = format!("c{id}");
        PeerCluster { id: ClusterId(id), name, ..PeerCluster::default() }
    }

    #[tokio::test]
    async fn a_map_change_notifies_only_the_affected_watchers() {
        let ca = Authority::create("test", 2).unwrap();
        let name = "s1".into();
        let tls = ca.tls(Identity { cluster: ClusterId(1), role: Role::Syncer, name }).unwrap();
        let endpoint =
            transport::endpoint("127.0.0.1:0".parse().unwrap(), &tls, MEMORY_DEFAULT).unwrap();
        let dialer = |peer| Dialer {
            limiter: None,
            homes: Box::new(|| Box::new(drop)),
            endpoint: endpoint.clone(),
            tls: tls.clone(),
            hello: Box::new(|| Hello {
                oldest: 1,
                newest: LINK_VERSION,
                cluster: ClusterId(1),
                incarnation: Incarnation(1),
                layout: 1,
            }),
            peer,
        };
        let mut map = ClusterMap { mesh_version: 1, ..ClusterMap::new(ClusterId(1), "east") };
        let peers = Peers::default();
        let mut set = peers.set();
        map.peers = vec![peer(2), peer(3)];
        peers.update(&map, dialer);
        assert!(set.has_changed().unwrap());
        let known = set.borrow_and_update().clone();
        let mut all = peers.all();
        assert_eq!(all.len(), 2);

        peers.update(&map, dialer);
        map.peers[0].standing = Standing::Fenced;
        peers.update(&map, dialer);
        assert!(!set.has_changed().unwrap(), "the same peers");
        assert!(all[0].record.has_changed().unwrap() && !all[1].record.has_changed().unwrap());
        assert_eq!(all[0].record.borrow_and_update().standing, Standing::Fenced);

        map.peers.remove(0);
        peers.update(&map, dialer);
        assert!(all[0].record.changed().await.is_err(), "it is gone");
        assert!(!all[1].record.has_changed().unwrap() && !peers.has(ClusterId(2)));
        assert!(set.borrow_and_update().is_subset(&known), "nobody is new");
        map.peers.push(peer(2));
        peers.update(&map, dialer);
        assert!(!set.borrow_and_update().is_subset(&known), "a re-added peer counts as new");
    }
}
