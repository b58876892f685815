//! The groups that have lost rows, as their leaders report them.

use super::State;
use flotilla_topology::api::IncompleteGroup;
use flotilla_topology::database::join_names;
use std::collections::BTreeSet;

impl State {
    pub(super) fn incomplete_groups(&self) -> Vec<IncompleteGroup> {
        let reported = self.leaders().into_iter().filter_map(|(group, (node, _))| {
            self.live.loads.get(node)?.incomplete.iter().find(|it| it.group == group).copied()
        });
        reported.collect()
    }

    /// The remedy depends on the other clusters' status, so only the crisis names it.
    pub(super) fn incomplete_problems(&self, lines: &mut Vec<String>) {
        let groups = self.incomplete_groups();
        let records = groups.iter().filter_map(|it| self.durable.groups.get(&it.group));
        let ids: BTreeSet<_> = records.map(|group| group.namespace).collect();
        let names = ids.iter().map(|id| self.durable.namespaces[id].info.spec.name.as_str());
        if !ids.is_empty() {
            lines.push(format!(
                "the copy of `{}` here is incomplete: reads may miss keys until another cluster \
                 has refilled it",
                join_names(names)
            ));
        }
    }
}
