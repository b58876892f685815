//! What an archiver does with the chains of groups that no longer serve their namespace.

use super::Writer;
use crate::archive::catalog::{Chain, ChainState};
use crate::lineage;
use crate::log::GROUP_TIMEOUT;
use flotilla_base::clock::wall_ms;
use flotilla_topology::api::ClusterMap;

impl Writer<'_> {
    /// Moves from a parent whose whole log is stored to its children. Returns whether its chain
    /// has ended.
    pub(super) async fn move_to_children(&mut self, map: &ClusterMap, parent: &Chain) -> bool {
        let group = parent.group;
        match lineage::children(self.cluster, (map, group), GROUP_TIMEOUT).await {
            Ok(Some(children)) => {
                tracing::info!(%group, "the group was split; following its new groups");
                self.catalog.split_chain(parent.id, &children);
            }
            Ok(None) => {
                tracing::error!(%group, "the new groups do not continue this log: recording a gap");
                self.catalog.end_chain(parent.id, ChainState::Broken, wall_ms());
            }
            Err(error) => {
                self.warnings.retrying(&error);
                return false;
            }
        }
        // This round then stores the catalog, and afterwards releases the parent.
        self.holds_moved = None;
        true
    }

    /// How the chain of a group ends that is not archived any more. It breaks if its namespace
    /// may live on, because the archive had no hold that kept the parent of a split.
    pub(super) async fn ending_of(&self, map: &ClusterMap, chain: &Chain) -> ChainState {
        let catalog = &self.catalog;
        if map.group(chain.group).is_none()
            && let Some(live) = map.namespace_named(&chain.namespace)
            && let Some(base) = catalog.bases.iter().rfind(|it| catalog.continues(it, chain))
        {
            return match base.has_namespace(self.store, live.id).await {
                Ok(false) => ChainState::Dropped,
                Ok(true) => ChainState::Broken,
                Err(error) => {
                    tracing::error!(
                        %error, namespace = chain.namespace,
                        "cannot tell whether the namespace was split or dropped: recording a gap"
                    );
                    ChainState::Broken
                }
            };
        }
        ChainState::Dropped
    }
}
