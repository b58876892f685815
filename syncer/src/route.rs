//! The two ends of an outbound stream: a local group and a peer cluster.

use crate::link::dial::LinkStatus as Connection;
use flotilla_topology::api::PeerCluster;
use flotilla_topology::ids::{ClusterId, GroupId, Origin};
use flotilla_topology::slot::SlotRange;
use std::sync::Arc;
use tokio::sync::{Semaphore, watch};

/// What does not change during the tenure of a group at a peer.
#[derive(Debug, Clone)]
pub struct Route {
    /// This cluster.
    pub origin: Origin,
    /// Name of the group's namespace.
    pub namespace: String,
    /// The group.
    pub group: GroupId,
    /// Its slots.
    pub slots: SlotRange,
    /// Which tenure of the group this is: rises with each.
    pub tenure: u64,
    /// The receiving cluster.
    pub peer: ClusterId,
    /// Its name.
    pub peer_name: String,
    /// Backlog above which it is shed while it is away; at twice of it the learner is held back.
    /// `None` if nobody else would wait for it.
    pub shed_bytes: Option<usize>,
}

/// A cluster to ship to.
#[derive(Clone)]
pub struct Peer {
    /// Its id.
    pub id: ClusterId,
    /// Its name.
    pub name: String,
    /// Tells this peer from one of the same id that was removed before.
    pub number: u64,
    /// The connection to it.
    pub link: watch::Receiver<Connection>,
    /// What PD says of it, as it changes: its standing, whether it is paused, which merge and which
    /// rewind an operator asked for last.
    pub told: watch::Receiver<PeerCluster>,
    /// In which groups are merged into it.
    pub turns: Turns,
}

/// Merges into one peer that a syncer has under way at once, of all its groups. Each has its cut kept by a
/// node, which keeps few, and four of them fill a path. Who waits is served by the log meanwhile, if it can be.
pub const MERGES_MAX: usize = 4;

/// The turns of all groups that are to be merged into one peer.
pub type Turns = Arc<Semaphore>;

/// So many as may be taken at once.
pub fn turns() -> Turns {
    Arc::new(Semaphore::new(MERGES_MAX))
}
