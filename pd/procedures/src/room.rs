//! Whether the disks of a fenced cluster have room for its return. No I/O.
//!
//! A rewind makes the cluster's copy unreadable until it is complete. One that does not fit would
//! keep it so, which is the usual case after a takeover that full disks have caused.

use crate::clusters::Snapshot;
use flotilla_topology::api::{GroupInfo, NodeDisk, Status};
use flotilla_topology::ids::ClusterId;
use flotilla_topology::units::format_size;
use std::collections::BTreeMap;

fn size_of(status: &Status, namespace: &str) -> Option<u64> {
    status.facts.namespace_sizes.iter().find(|it| it.namespace == namespace).map(|it| it.bytes)
}

/// By how much each node's data will grow or shrink to match the peers' copies.
fn growth<'s>(own: &'s Status, peers: &[&Status]) -> BTreeMap<&'s str, i128> {
    let mut growth = BTreeMap::new();
    for info in own.map.namespaces.iter().filter(|info| info.spec.synced) {
        let theirs = peers.iter().filter_map(|peer| size_of(peer, &info.spec.name)).min();
        let Some((theirs, ours)) = theirs.zip(size_of(own, &info.spec.name)) else { continue };
        let of_group =
            (i128::from(theirs) - i128::from(ours)) / i128::from(info.spec.partitions.max(1));
        let groups = own.map.groups_of(info.id);
        for replica in groups.flat_map(|group| &group.replicas) {
            *growth.entry(replica.node.as_str()).or_default() += of_group;
        }
    }
    growth
}

/// Why a cluster should not begin its return yet, if its disks are the reason.
pub(crate) fn lack_of_room(snapshot: &Snapshot, cluster: ClusterId) -> Option<String> {
    let own = &snapshot.statuses[&cluster];
    let peers: Vec<_> = snapshot.statuses.values().filter(|it| it.has_fenced(cluster)).collect();
    let has_begun = own.map.homes.iter().any(|home| home.is_loading(own.map.incarnation));
    // A strict home takes no write, and so no delete, until a standby is back.
    let is_needed = peers.iter().flat_map(|it| it.facts.failover.values()).any(|it| it.strict);
    if peers.is_empty() || has_begun || is_needed {
        return None;
    }
    lack_beside(own, &peers)
}

/// Why the copies of these peers would not fit into a cluster's groups, if they would not.
pub(crate) fn lack_beside(own: &Status, peers: &[&Status]) -> Option<String> {
    let growth = growth(own, peers);
    let lacking = |node: &str| {
        let disk = own.facts.disks.get(node)?;
        let kept = disk.reserve_bytes.saturating_add(NodeDisk::margin_for(disk.reserve_bytes));
        let bytes = growth.get(node)? + i128::from(kept) - i128::from(disk.free_bytes);
        u64::try_from(bytes).ok().filter(|bytes| *bytes > 0)
    };
    let is_alive = |node: &str| own.map.node(node).is_some_and(|it| it.alive);
    let lacks_majority = |group: &&GroupInfo| {
        let able =
            group.replicas.iter().filter(|it| is_alive(&it.node) && lacking(&it.node).is_none());
        able.count() * 2 <= group.replicas.len()
    };
    let replicas = own.map.groups.iter().filter(lacks_majority).flat_map(|group| &group.replicas);
    let (bytes, node) = replicas.filter_map(|it| Some((lacking(&it.node)?, &it.node))).max()?;
    Some(format!(
        "the copy in `{}` would not fit on the disks here, where node `{node}` lacks about {}: \
         delete keys in that cluster, or free space on that node",
        peers.first()?.map.name,
        format_size(bytes)
    ))
}
