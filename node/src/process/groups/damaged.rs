//! Stops all replicas of the node when its stores turn out to be damaged: see `integrity`.

use super::GroupKeeper;
use flotilla_topology::ids::ReplicaId;

impl GroupKeeper {
    /// Whether a replica may start.
    pub(super) fn admits(&self, replica: ReplicaId) -> bool {
        self.integrity.get().is_none_or(|integrity| integrity.admits(replica))
    }

    /// The damage found in the stores since they were opened.
    pub(super) fn damage(&self) -> Option<&str> {
        self.integrity.get()?.damage()
    }

    /// If the stores are damaged, stops all replicas and returns true. Commands are forwarded to
    /// other nodes from then on.
    pub(super) async fn stop_if_damaged(&self) -> bool {
        let Some((integrity, cause)) = self.integrity.get().zip(self.damage()) else {
            return false;
        };
        let groups = self.routes.groups();
        futures::future::join_all(groups.iter().map(|group| self.end_group(group))).await;
        if let Err(error) = integrity.record(cause) {
            tracing::error!(%error, cause, "storage failed: the node is exiting, restart it");
            self.exit.now(format!("storage failed: {cause}: {error}")).await;
        }
        true
    }
}
