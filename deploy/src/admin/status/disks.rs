//! The disks of nodes in `flotilla status`.

use flotilla_topology::api::{NodeInfo, Status};
use flotilla_topology::units::format_size;

/// A line for each node that has reported its disk.
pub fn lines(status: &Status) -> Vec<String> {
    let line = |node: &NodeInfo| {
        let disk = status.facts.disks.get(&node.name)?;
        Some(format!(
            "disk of {}: {} stored, {} free of {}, reserve {}{}",
            node.name,
            format_size(disk.stored_bytes),
            format_size(disk.free_bytes),
            if disk.is_at_quota { "its quota".to_owned() } else { format_size(disk.total_bytes) },
            format_size(disk.reserve_bytes),
            if node.alive { "" } else { " (at its last heartbeat)" }
        ))
    };
    status.map.nodes.iter().filter_map(line).collect()
}
