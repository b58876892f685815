//! Suggests more partitions for a namespace when one of its groups dominates a node's disk or load.
//! Moving such a group would only move the problem.

use crate::state::State;
use crate::state::namespaces::{GROUPS_MAX, PARTITIONS_MAX, split_command};
use flotilla_topology::api::{GroupLoad, NamespaceInfo, NodeLoad};
use flotilla_topology::features::Feature;
use flotilla_topology::units::format_size;
use std::collections::BTreeSet;

/// A group dominates a node with this share of the bytes or commands of all its replicas.
const DOMINANT_PERCENT: u64 = 60;
/// The share of a disk from which a group is large. A split's second copy still fits then.
const LARGE_DISK_PERCENT: u64 = 25;
/// A smaller group is never large: its disk is small.
const LARGE_BYTES_MIN: u64 = 16 << 30;
/// About as many unpipelined writes as one group can take.
const BUSY_COMMANDS_PER_SECOND: u64 = 20_000;
/// A smaller group is never busy, so that a benchmark of a new cluster causes no notice.
const BUSY_BYTES_MIN: u64 = 4 << 30;
/// The suggestion divides each group into at least this many, if the limits allow that.
const GROWTH_FACTOR: usize = 4;

impl State {
    /// At most one notice for each namespace, and none while any split distorts the figures.
    pub(super) fn large_group_notices(&self, lines: &mut Vec<String>) {
        if !self.durable.level().has(Feature::Splits)
            || self.map.namespaces.iter().any(NamespaceInfo::is_staging)
        {
            return;
        }
        let mut named = BTreeSet::new();
        for (node, load) in self.live_loads() {
            let large = large_group(load).map(|it| (it, true));
            let busy = busy_group(load).map(|it| (it, false));
            for (replica, is_large) in large.into_iter().chain(busy) {
                if let Some(group) = self.map.group(replica.group)
                    && let Some(info) = self.map.namespace(group.namespace)
                    && named.insert(info.id)
                {
                    lines.extend(self.split_suggestion(info, node, replica, is_large));
                }
            }
        }
    }

    /// `None` if the namespace cannot have more partitions.
    fn split_suggestion(
        &self,
        info: &NamespaceInfo,
        node: &str,
        replica: &GroupLoad,
        is_large: bool,
    ) -> Option<String> {
        let (name, nodes) = (&info.spec.name, self.live.shown.nodes.len());
        let partitions =
            suggested_partitions(info.spec.partitions as usize, nodes, self.map.groups.len())?;
        let (resource, amount) = match is_large {
            true => ("disk", format_size(replica.bytes)),
            false => ("load", format!("{} commands a second", replica.commands_per_second)),
        };
        // With a replica of every group on every node, a split frees no space.
        let needs_nodes = is_large && nodes <= usize::from(info.spec.replicas);
        let command = split_command(&info.spec, partitions as u32);
        Some(format!(
            "group {} of namespace `{name}` dominates the {resource} of node `{node}` with \
             {amount}: to spread the namespace, {}run {command}",
            replica.group,
            if needs_nodes { "add nodes, and then " } else { "" }
        ))
    }
}

fn large_group(load: &NodeLoad) -> Option<&GroupLoad> {
    let disk_bytes = load.disk.as_ref()?.total_bytes;
    let bytes_min = LARGE_BYTES_MIN.max(disk_bytes / 100 * LARGE_DISK_PERCENT);
    dominant(load, |it| it.bytes).filter(|it| it.bytes >= bytes_min)
}

fn busy_group(load: &NodeLoad) -> Option<&GroupLoad> {
    let replica = dominant(load, |it| it.commands_per_second)?;
    let is_busy = replica.commands_per_second >= BUSY_COMMANDS_PER_SECOND;
    (is_busy && replica.bytes >= BUSY_BYTES_MIN && !load.warming_up).then_some(replica)
}

fn dominant(load: &NodeLoad, measure: fn(&GroupLoad) -> u64) -> Option<&GroupLoad> {
    let total = load.groups.iter().map(measure).fold(0, u64::saturating_add);
    load.groups.iter().find(|it| measure(it) >= total / 100 * DOMINANT_PERCENT)
}

/// A multiple of `current` with a group for each node to lead. The new groups must fit beside all
/// `groups` that exist.
fn suggested_partitions(current: usize, nodes: usize, groups: usize) -> Option<usize> {
    let most = GROUPS_MAX.saturating_sub(groups).min(PARTITIONS_MAX as usize);
    let factor_max = most.checked_div(current)?;
    let wanted = nodes.div_ceil(current).max(GROWTH_FACTOR);
    (factor_max > 1).then_some(current * wanted.min(factor_max))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_suggested_count_is_a_multiple_within_the_limits() {
        assert_eq!(suggested_partitions(1, 3, 16), Some(4));
        assert_eq!(suggested_partitions(2, 11, 16), Some(12));
        assert_eq!(suggested_partitions(300, 3, 300), Some(900));
        assert_eq!(suggested_partitions(600, 3, 600), None);
        assert_eq!(suggested_partitions(4, 3, GROUPS_MAX - 7), None);
    }
}
