//! The syncer's part in discovery: it tells peers where clients reach this cluster, and keeps what
//! they tell for the local nodes.

use crate::link::accept::Opened;
use crate::link::dial::HomesListener;
use flotilla_group::sync::home::peer_nodes::{ClientNode, PeerReport};
use flotilla_topology::api::ClusterMap;
use flotilla_topology::ids::{ClusterId, NamespaceId};
use flotilla_topology::slot::SlotRange;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

/// A peer is asked about once a second. One that has been silent for this long may be lost, and
/// clients are no longer sent to it.
const REPORT_AGE_MAX: Duration = Duration::from_secs(3);

/// This cluster's live nodes. Without a home, no peer needs them.
pub(super) fn live(map: &ClusterMap) -> Vec<ClientNode> {
    let alive = map.nodes.iter().filter(|node| node.alive && !map.homes.is_empty());
    let mut nodes: Vec<ClientNode> = alive.filter_map(ClientNode::of).collect();
    for info in map.namespaces.iter().filter(|info| map.home_of(info.id).is_some()) {
        let first = map.groups_of(info.id).next();
        let Some(leader) = first.and_then(|group| group.leader.as_ref()) else { continue };
        if let Some(node) = nodes.iter_mut().find(|node| node.name == leader.node) {
            node.leads.push(info.spec.name.clone());
        }
    }
    nodes
}

/// The latest report of each peer, and when it arrived.
#[derive(Default, Clone)]
pub(super) struct PeerReports(Arc<Mutex<BTreeMap<ClusterId, (Instant, PeerReport)>>>);

impl PeerReports {
    /// Records a peer's answers before it passes them on to `next`.
    pub(super) fn record(&self, peer: ClusterId, next: HomesListener) -> HomesListener {
        let reports = self.clone();
        Box::new(move || {
            let (reports, next) = (reports.clone(), next());
            Box::new(move |theirs| {
                let report = PeerReport::new(peer, theirs.homes.clone(), theirs.nodes.clone());
                reports.0.lock().insert(peer, (Instant::now(), report));
                next(theirs);
            })
        })
    }

    pub(super) fn recent(&self) -> Vec<PeerReport> {
        let mut reports = self.0.lock();
        reports.retain(|_, (arrived, _)| arrived.elapsed() < REPORT_AGE_MAX);
        reports.values().map(|(_, report)| report.clone()).collect()
    }
}

/// The sender, the namespace and the slots of an incoming stream.
type Source = (ClusterId, String, SlotRange);

/// The open incoming streams. A sender closes its streams when it pauses or fences the link.
#[derive(Default)]
pub(super) struct Streams(Mutex<Vec<Weak<Source>>>);

impl Streams {
    /// Lists a stream until the result is dropped.
    pub(super) fn add(&self, stream: &Opened) -> Arc<Source> {
        let source = Arc::new((stream.origin.cluster, stream.namespace.clone(), stream.slots));
        let mut all = self.0.lock();
        all.retain(|open| open.strong_count() > 0);
        all.push(Arc::downgrade(&source));
        source
    }

    /// The streams of the namespaces that have a home.
    pub(super) fn of_homes(&self, map: &ClusterMap) -> Vec<(ClusterId, NamespaceId, SlotRange)> {
        let open = Vec::from_iter(self.0.lock().iter().filter_map(Weak::upgrade));
        open.iter().filter_map(|it| Some((it.0, map.home_named(&it.1)?.namespace, it.2))).collect()
    }
}
