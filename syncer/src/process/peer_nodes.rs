//! The syncer's part in discovery: it tells peers where clients reach this cluster, and keeps what
//! they tell for the local nodes.

use crate::link::dial::HomesListener;
use flotilla_group::sync::home::peer_nodes::{ClientNode, PeerReport};
use flotilla_topology::api::ClusterMap;
use flotilla_topology::ids::ClusterId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A peer is asked about once a second. One that has been silent for this long may be lost, and
/// clients are no longer sent to it.
const REPORT_AGE_MAX: Duration = Duration::from_secs(3);

/// This cluster's live nodes. Without a home, no peer needs them.
pub(super) fn live(map: &ClusterMap) -> Vec<ClientNode> {
    let alive = map.nodes.iter().filter(|node| node.alive && !map.homes.is_empty());
    let mut nodes: Vec<ClientNode> = alive.filter_map(ClientNode::of).collect();
    for info in map.namespaces.iter().filter(|info| map.home_of(info.id).is_some()) {
        let first = map.groups.iter().find(|group| group.namespace == info.id);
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
