//! What stopping a node means while other nodes are short of disk space.

use flotilla_topology::api::{GroupInfo, NodeDisk, ReplicaInfo, Status};
use flotilla_topology::ids::GroupId;
use std::collections::BTreeMap;

/// Why `node` is needed for lack of space elsewhere: one line for each node that cannot stand in
/// for it. `stopping` are the groups that would stop serving.
pub(super) fn reasons(status: &Status, node: &str, stopping: &[GroupId]) -> Vec<String> {
    let is_up = |name: &str| status.map.node(name).is_some_and(|it| it.alive);
    let lacks_room = |group: &GroupInfo, replica: &ReplicaInfo| {
        let lacks = |it: &NodeDisk| it.is_below_reserve() || it.stopped.contains(&group.id);
        status.facts.disks.get(&replica.node).is_some_and(lacks)
    };
    let mut affected: BTreeMap<&str, Vec<GroupId>> = BTreeMap::new();
    for group in &status.map.groups {
        let up = group.replicas.iter().filter(|it| is_up(&it.node));
        let (full, with_room): (Vec<_>, Vec<_>) = up.partition(|it| lacks_room(group, it));
        let is_needed = with_room.iter().any(|it| it.node == node)
            && with_room.len() == group.replicas.len() / 2 + 1;
        if is_needed || stopping.contains(&group.id) {
            for replica in full.into_iter().filter(|it| it.node != node) {
                affected.entry(&replica.node).or_default().push(group.id);
            }
        }
    }
    let line = |(full, ids): (&str, Vec<GroupId>)| {
        let groups = match ids[..] {
            [id] => format!("group {id}"),
            _ => format!("{} groups (first {})", ids.len(), ids[0]),
        };
        format!(
            "{groups} would refuse writes that add data: the disk of node `{full}` is nearly \
             full; follow the remedy in `flotilla status` first"
        )
    };
    affected.into_iter().map(line).collect()
}
