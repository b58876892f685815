//! Remembers where a split of all clusters returns the home, so that a repeated command can finish
//! it. PD never acts on this record.

use super::plan;
use crate::state::{Done, Refusal, State, refuse};
use flotilla_topology::api::NamespaceInfo;
use flotilla_topology::ids::{ClusterId, NamespaceId};
use std::collections::BTreeMap;

impl State {
    pub(super) fn set_split_home(
        &mut self,
        target: &NamespaceInfo,
        to: Option<ClusterId>,
    ) -> Result<Done, Refusal> {
        let name = &target.spec.name;
        let line = match to.map(|id| (id, self.clusters().remove(&id))) {
            None => format!("the home of namespace `{name}` stays where it is"),
            Some(_) if self.home_of(target.id).is_none() => {
                refuse!("namespace `{name}` has no home to return")
            }
            Some((id, None)) => refuse!("cluster {id} is not a peer of `{}`", self.settings.name),
            Some((_, Some(home))) => {
                format!("the home of namespace `{name}` returns to `{home}` after the split")
            }
        };
        Ok(plan(self.store_split_home(target.id, to), vec![line]))
    }

    /// Returns whether the record has changed.
    pub(super) fn store_split_home(&mut self, target: NamespaceId, to: Option<ClusterId>) -> bool {
        let record = self.durable_mut().namespaces.get_mut(&target);
        record.is_some_and(|record| std::mem::replace(&mut record.split_home, to) != to)
    }

    /// The records by namespace, without those of clusters that were removed.
    pub(in crate::state) fn split_homes(&self) -> BTreeMap<String, ClusterId> {
        let homes = self.durable.namespaces.values().filter_map(|record| {
            let home = record.split_home.filter(|id| self.clusters().contains_key(id))?;
            Some((record.info.spec.name.clone(), home))
        });
        homes.collect()
    }

    pub(super) fn split_home_notices(&self, lines: &mut Vec<String>) {
        for (name, home) in self.split_homes() {
            lines.push(format!(
                "the split of namespace `{name}` in all clusters has not finished: if its command \
                 has stopped, repeat that command, which leaves the home in `{}`",
                self.clusters()[&home]
            ));
        }
    }
}
