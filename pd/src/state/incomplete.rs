//! The groups that have lost rows, as their leaders report them.

use super::State;
use crate::state::problems::Problems;
use flotilla_topology::api::{IncompleteGroup, LinkStatus};
use flotilla_topology::database::join_names;
use flotilla_topology::ids::GroupId;
use flotilla_topology::refusal::RefusalKind;
use std::cell::LazyCell;
use std::collections::BTreeSet;

impl State {
    pub(super) fn incomplete_groups(&self) -> Vec<IncompleteGroup> {
        let reported = self.leaders().into_iter().filter_map(|(group, (node, _))| {
            self.live.loads.get(node)?.incomplete.iter().find(|it| it.group == group).copied()
        });
        let reported = reported.filter(|it| !self.is_in_staging(it.group));
        let links = LazyCell::new(|| self.links());
        reported.filter(|it| self.may_have_copies(it.group, &links)).collect()
    }

    /// False if every peer has answered that it does not replicate the group's namespace.
    fn may_have_copies(&self, group: GroupId, links: &[LinkStatus]) -> bool {
        let refusing = links.iter().filter(|it| {
            it.group == group && it.refusal().is_some_and(RefusalKind::is_not_replicated)
        });
        refusing.count() < self.durable.present_peers().count()
    }

    /// The remedy depends on the other clusters' status, so only the crisis names it.
    pub(super) fn incomplete_problems(&self, lines: &mut Problems) {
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
