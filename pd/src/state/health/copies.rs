//! The progress of replicas that catch up, for problems and operations. A leader reports the bytes
//! of its snapshots. A copy from the log is measured here, in entries.

use crate::state::State;
use flotilla_topology::api::{Operation, OperationKind, ReplicaInfo, Transfer};
use flotilla_topology::ids::GroupId;

/// Copies that one line describes. The others are counted.
const SHOWN_MAX: usize = 4;

impl State {
    /// The snapshot of a group that a node is receiving.
    pub(super) fn snapshot_to(&self, group: GroupId, node: &str) -> Option<Transfer> {
        let mut all = self.live_loads().flat_map(|(_, load)| &load.snapshots);
        all.find(|it| it.group == group && it.to == node).cloned().map(Transfer::from)
    }

    /// `None` if the replica does not run, or has all entries up to `highest`.
    fn copy_progress(&self, group: GroupId, replica: &ReplicaInfo, highest: u64) -> Option<String> {
        let node = self.live.shown.nodes.get(&replica.node)?;
        let progress = self.live.reports.nodes.get(node)?.progress.get(&replica.id)?;
        if let Some(snapshot) = self.snapshot_to(group, node) {
            return Some(snapshot.to_string());
        }
        let (applied, eta) = (progress.applied, Transfer::format_eta(progress.eta_seconds));
        (applied < highest)
            .then(|| format!("log of group {group} to {node}: entry {applied} of {highest}, {eta}"))
    }

    /// The progress of these replicas, in one line. It is empty if none is being copied.
    pub(super) fn copies_progress(&self, replicas: &[(GroupId, &ReplicaInfo)]) -> String {
        let highest = self.highest_in(replicas.iter().map(|(group, _)| *group));
        let mut all =
            replicas.iter().filter_map(|&(id, it)| self.copy_progress(id, it, highest[&id]));
        let mut shown: Vec<String> = all.by_ref().take(SHOWN_MAX).collect();
        let more = all.count();
        if more > 0 {
            shown.push(format!("and {more} more"));
        }
        shown.join("; ")
    }

    /// Appends the progress of an active operation's copies to its detail.
    pub(in crate::state) fn add_copies(&self, operation: &mut Operation) {
        let mut replicas = Vec::new();
        if let OperationKind::Rebuild { node } = &operation.kind {
            for group in self.durable.groups.values().filter(|it| !it.former.is_empty()) {
                let here = group.replicas.iter().filter(|it| it.node == *node);
                replicas.extend(here.map(|it| (group.id, it)));
            }
        }
        for step in self.schedule().moves.iter().filter(|it| it.operation == operation.id) {
            replicas.extend(step.add.iter().map(|it| (step.group, it)));
        }
        let copies = self.copies_progress(&replicas);
        if !operation.detail.is_empty() && !copies.is_empty() {
            operation.detail.push_str("; ");
        }
        operation.detail.push_str(&copies);
    }
}
