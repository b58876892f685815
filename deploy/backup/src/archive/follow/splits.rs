//! What an archiver does with the chains of groups that no longer serve their namespace.

use super::Writer;
use crate::archive::catalog::{Chain, ChainState};
use crate::lineage;
use crate::log::GROUP_TIMEOUT;
use flotilla_base::clock::wall_ms;
use flotilla_topology::api::{ClusterMap, SplitRole};
use flotilla_topology::ids::GroupId;

/// The parent of a chain's group, if the map is from before a swap that the archive has followed.
/// An answer of PD may arrive after a newer one, and must not end the chain.
pub(super) fn parent_before_swap(map: &ClusterMap, chain: &Chain) -> Option<GroupId> {
    let child = map.group(chain.group)?;
    if map.split_order(child.namespace).role != SplitRole::Staged {
        return None;
    }
    let target = map.owner_of(child).filter(|it| it.spec.name == chain.namespace)?;
    map.groups_of(target.id).find(|it| it.slots.intersects(&child.slots)).map(|it| it.id)
}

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
    /// lives on, because the archive had no hold that kept the parent of a split.
    pub(super) async fn ending_of(&self, map: &ClusterMap, chain: &Chain) -> ChainState {
        let catalog = &self.catalog;
        if map.group(chain.group).is_none()
            && let Some(live) = map.namespace_named(&chain.namespace)
            && let Some(base) = catalog.bases.iter().rfind(|it| catalog.continues(it, chain))
            && base.has_namespace(self.store, live.id).await
        {
            return ChainState::Broken;
        }
        ChainState::Dropped
    }
}
