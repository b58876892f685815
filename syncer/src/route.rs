//! The two ends of an outbound stream: a local group and a peer cluster.

use crate::link::dial::{Link, LinkStatus as Connection};
use crate::wire::{LEVEL_VERSION, Shape};
use bytes::Bytes;
use flotilla_base::codec::Decoder;
use flotilla_model::Effect;
use flotilla_topology::api::PeerCluster;
use flotilla_topology::features::Feature;
use flotilla_topology::ids::{ClusterId, GroupId, Origin};
use flotilla_topology::policy::FormatLevel;
use flotilla_topology::refusal::peer_too_old;
use flotilla_topology::slot::SlotRange;
use std::sync::Arc;
use tokio::sync::{Semaphore, watch};

/// What stays fixed while this syncer ships one group to one peer.
#[derive(Debug, Clone)]
pub struct Route {
    /// This cluster.
    pub origin: Origin,
    /// Its name.
    pub own_name: String,
    /// Name of the group's namespace.
    pub namespace: String,
    pub group: GroupId,
    pub slots: SlotRange,
    /// The shape of the namespace.
    pub shape: Shape,
    /// Number of the group's assignment; it rises with each new one.
    pub assignment_epoch: u64,
    /// The receiving cluster.
    pub peer: ClusterId,
    pub peer_name: String,
    /// This group's and peer's share of the syncer's memory, in bytes.
    pub memory: usize,
    /// Backlog above which a disconnected peer is detached. At twice this size the learner is held
    /// back. `None` if no other peer would have to wait.
    pub detach_bytes: Option<usize>,
}

impl Route {
    /// Refuses a link to a syncer that could not decode the shape of the namespace.
    pub fn check_shape(&self, link: &Link) -> Result<(), String> {
        if self.shape.is_plain() || link.version >= LEVEL_VERSION {
            return Ok(());
        }
        if !self.shape.routing.is_key() {
            return Err(format!(
                "namespace `{}` is routed by {}, which needs format level 2 in cluster `{}`: \
                 upgrade that cluster, and create the namespace there with {}",
                self.namespace,
                self.shape.routing,
                self.peer_name,
                self.shape.routing.flags()
            ));
        }
        Err(format!(
            "namespace `{0}` is colocated, which needs format level 2 in cluster `{1}`: upgrade \
             that cluster, or run `flotilla namespace colocate {0} --off`",
            self.namespace, self.peer_name
        ))
    }

    /// Refuses effects of format level 4 or later unless the peer is known to be at a `level` that
    /// can store them. They may have been written before an older peer was linked, or while it was
    /// fenced.
    pub fn check_effects<'b>(
        &self,
        level: Option<FormatLevel>,
        bodies: impl Iterator<Item = &'b Bytes>,
    ) -> Result<(), String> {
        if level >= Some(FormatLevel::CURRENT) {
            return Ok(());
        }
        // Published messages and home statements do not decode as effects.
        let effects = bodies.filter_map(|body| Effect::from_wire(&mut Decoder::shared(body)).ok());
        let needed = effects.map(|effect| effect.level()).max();
        let Some(needed) =
            needed.filter(|it| it.has(Feature::MergeRulesOf040) && Some(*it) > level)
        else {
            return Ok(());
        };
        let (namespace, peer) = (&self.namespace, &self.peer_name);
        Err(match level {
            Some(level) => peer_too_old(namespace, needed, peer, level),
            None => format!("cluster `{peer}` has not reported its format level yet"),
        })
    }
}

/// A cluster to ship to.
#[derive(Clone)]
pub struct Peer {
    pub id: ClusterId,
    pub name: String,
    /// Distinguishes this peer from a removed one with the same id.
    pub number: u64,
    /// The connection to it.
    pub link: watch::Receiver<Connection>,
    /// PD's current record of the peer: its status, whether it is paused, and the last full sync
    /// and rewind that an operator requested.
    pub record: watch::Receiver<PeerCluster>,
    /// Limits the concurrent full syncs into this peer.
    pub permits: FullSyncPermits,
}

/// Concurrent full syncs from one syncer to one peer, over all groups. Each pins a sync snapshot on
/// a node, which keeps only a few, and four saturate a path. A waiting group is served from the log
/// meanwhile, if possible.
pub const FULL_SYNCS_MAX: usize = 4;

/// Further concurrent full syncs from one syncer, shared by all returns. They may compare only a
/// few changed keys, so round trips take most of their time. A node keeps enough sync snapshots for
/// these and [`FULL_SYNCS_MAX`].
pub const SMALL_SYNCS_MAX: usize = 12;

/// Permits for full syncs, shared by all groups that ship to one peer.
pub type FullSyncPermits = Arc<Semaphore>;

/// A new set of [`FULL_SYNCS_MAX`] permits.
pub fn permits() -> FullSyncPermits {
    Arc::new(Semaphore::new(FULL_SYNCS_MAX))
}
