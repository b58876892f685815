//! What the cluster map says about a local group's part in a split.

use flotilla_topology::api::{ClusterMap, SplitRole};
use flotilla_topology::ids::GroupId;
use flotilla_topology::policy::SplitPhase;

fn role(map: &ClusterMap, group: GroupId) -> Option<SplitRole> {
    Some(map.split_order(map.group(group)?.namespace).role)
}

/// Whether the group's children have replaced it.
pub fn is_retired(map: &ClusterMap, group: GroupId) -> bool {
    role(map, group) == Some(SplitRole::Retired)
}

/// Whether the group is a parent during or after a pause.
pub fn may_be_frozen(map: &ClusterMap, group: GroupId) -> bool {
    matches!(role(map, group), Some(SplitRole::Pausing(_) | SplitRole::Retired))
}

/// Whether the group may be about to thaw, or to open as a child.
pub fn may_open_soon(map: &ClusterMap, group: GroupId) -> bool {
    let split = map.group(group).and_then(|info| map.split_of(info.namespace));
    split.is_some_and(|(_, split)| split.phase != SplitPhase::Copying)
}
