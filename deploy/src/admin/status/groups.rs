//! The sizes and loads of groups in `flotilla status`.

use flotilla_topology::api::{SplitRole, Status};
use flotilla_topology::database::database_number;
use flotilla_topology::units::format_size;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// Without `--groups`, this many of the largest groups are listed, and as many of the busiest.
const TOP_GROUPS: usize = 4;

/// A line for every group, or only for the largest and the busiest ones that are not empty and idle.
pub fn lines(status: &Status, all: bool) -> Vec<String> {
    let (map, mut top) = (&status.map, BTreeSet::new());
    let mut used = status.facts.groups.clone();
    used.retain(|it| it.bytes > 0 || it.commands_per_second > 0);
    used.sort_by_key(|it| Reverse(it.bytes));
    top.extend(used.iter().take(TOP_GROUPS).map(|it| it.group));
    used.sort_by_key(|it| Reverse(it.commands_per_second));
    top.extend(used.iter().take(TOP_GROUPS).map(|it| it.group));
    let loads: BTreeMap<_, _> = status.facts.groups.iter().map(|it| (it.group, it)).collect();
    let mut lines = Vec::new();
    for group in map.groups.iter().filter(|group| all || top.contains(&group.id)) {
        let namespace = map.owner_of(group);
        let namespace = namespace.map_or("?", |it| it.spec.name.as_str());
        let figures = match loads.get(&group.id) {
            Some(it) => format!("{}, {} commands/s", format_size(it.bytes), it.commands_per_second),
            None => "size and load unknown".to_owned(),
        };
        let nodes: Vec<&str> = group.replicas.iter().map(|it| it.node.as_str()).collect();
        let nodes = nodes.join(", ");
        let is_numbered = database_number(namespace).is_some_and(|number| number > 0);
        let kind = if is_numbered { "database" } else { "namespace" };
        let role = match map.split_order(group.namespace).role {
            SplitRole::Staged => ", being filled by a split",
            SplitRole::Retired => ", replaced by a split",
            SplitRole::Serving | SplitRole::Copying | SplitRole::Pausing(_) => "",
        };
        lines.push(format!("group {} ({kind} {namespace}{role}): {figures}, on {nodes}", group.id));
    }
    if lines.len() < used.len() {
        lines.push(format!("--groups lists all {} groups", map.groups.len()));
    }
    lines
}
