//! What the local replicas of a split's groups may say about replication between clusters.
//!
//! A staged child has none of its parent's link state until it opens. A frozen parent cannot know
//! whether its children already take writes.

use crate::router::RoutingTable;
use flotilla_group::messages::split::SplitGate;
use flotilla_group::messages::sync::Answer;
use flotilla_group::messages::token::WriteMark;
use flotilla_group::replica::Group;
use flotilla_topology::api::SplitRole;
use std::io;

/// A mark that covers every acknowledged write to the group's slots. Only an open group has one.
pub(crate) async fn open_mark(group: &Group) -> io::Result<Answer<WriteMark>> {
    if group.is_closed_by_split() {
        return Ok(group.not_leader());
    }
    let mark = group.mark().await?;
    Ok(if group.is_closed_by_split() { group.not_leader() } else { mark })
}

impl RoutingTable {
    /// Whether a replica is frozen, and the map shows that it never thaws.
    pub(crate) fn is_retired_parent(&self, group: &Group) -> bool {
        matches!(group.split_gate(), SplitGate::Frozen(_))
            && self.map().is_some_and(|map| {
                let info = map.group(group.context.group);
                info.is_none_or(|it| map.split_order(it.namespace).role == SplitRole::Retired)
            })
    }

    /// Whether a replica counts for links, homes and safe times.
    pub(crate) fn is_syncing(&self, group: &Group) -> bool {
        group.synced().is_on() && !group.is_staged() && !self.is_retired_parent(group)
    }
}
