//! Refuses entries and snapshots while the node has no disk space for them.
//!
//! To the leader such a replica looks like one that cannot be reached, so it catches up by the
//! usual means once it has room. Refusing is always safe: nothing was acknowledged.
//!
//! Such a replica still answers heartbeats and votes. Its leader asks every 300 ms whether it has
//! room.

use crate::peer::Network;
use crate::wire::NO_ROOM;
use flotilla_net::transport::RpcRefused;
use flotilla_topology::ids::GroupId;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A replica counts as stopped for this long after a refusal. Its leader tries again much sooner.
const STOPPED_FOR: Duration = Duration::from_secs(3);
/// After a snapshot has outgrown the disk, the next one is refused for this long.
const SNAPSHOT_PAUSE: Duration = Duration::from_secs(10);

/// The disk space of one replica.
pub(crate) struct SpaceGuard {
    group: GroupId,
    network: Arc<dyn Network>,
    refused: Mutex<Option<Instant>>,
    snapshot_failed: Mutex<Option<Instant>>,
}

fn is_within(at: &Mutex<Option<Instant>>, length: Duration) -> bool {
    at.lock().is_some_and(|at| at.elapsed() < length)
}

impl SpaceGuard {
    pub(crate) fn new(group: GroupId, network: Arc<dyn Network>) -> SpaceGuard {
        SpaceGuard { group, network, refused: Mutex::default(), snapshot_failed: Mutex::default() }
    }

    /// Admits a message with entries.
    pub(super) fn admit(&self, bytes: usize) -> Result<(), RpcRefused> {
        if self.network.has_room(self.group, bytes) { Ok(()) } else { Err(self.refuse()) }
    }

    /// Admits the start or a chunk of a snapshot.
    pub(super) fn admit_snapshot(&self) -> Result<(), RpcRefused> {
        if is_within(&self.snapshot_failed, SNAPSHOT_PAUSE) {
            return Err(self.refuse());
        }
        self.admit(usize::MAX)
    }

    /// Records that a snapshot did not fit, and returns the refusal.
    pub(super) fn snapshot_outgrew_disk(&self) -> RpcRefused {
        *self.snapshot_failed.lock() = Some(Instant::now());
        self.refuse()
    }

    /// Whether the replica has lately refused anything.
    pub(crate) fn is_stopped(&self) -> bool {
        is_within(&self.refused, STOPPED_FOR)
    }

    #[cold]
    fn refuse(&self) -> RpcRefused {
        if !self.is_stopped() {
            tracing::warn!(group = %self.group, "the replica stops until its disk has room");
        }
        *self.refused.lock() = Some(Instant::now());
        RpcRefused::new(NO_ROOM, "the receiver's disk is nearly full")
    }
}
