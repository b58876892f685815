//! Carries an export through a split of its namespace.
//!
//! Readers keep keys by group, so one file clears the parent and has a snapshot of each child. That
//! snapshot comes from the exporter's own rows, and the children's logs follow it without a gap.
//! After a gap it comes from the cluster, and `export.json` tells which groups to clear.

use super::Exporter;
use flotilla_backup::{Result, lineage};
use flotilla_topology::api::ClusterMap;
use flotilla_topology::ids::GroupId;
use std::collections::BTreeSet;
use std::time::Duration;

impl Exporter<'_> {
    /// Adds the namespace's groups to `export.json`, which must precede their first records.
    /// Returns the former groups that have no cursor and are still to be cleared.
    pub(super) fn note_groups(&mut self, map: &ClusterMap) -> Result<Vec<GroupId>> {
        let current = BTreeSet::from_iter(map.groups_of(self.export.namespace).map(|it| it.id));
        let has_cursor = |group: &GroupId| self.state.groups.contains_key(group);
        let mut groups = &self.export.groups | &current;
        // An earlier release did not list its groups, so any that is gone may have records.
        let is_unlisted = self.export.groups.is_empty() && self.state.last_seq > 0;
        let may_be_split = current.len() > 1 && self.cluster.standalone_directory().is_none();
        if is_unlisted && may_be_split && !current.iter().any(has_cursor) {
            let owner = |id: GroupId| map.group(id).and_then(|group| map.owner_of(group));
            let is_ours = |id: &GroupId| owner(*id).is_none_or(|it| it.id == self.export.namespace);
            groups.extend((1..current.first().map_or(0, |it| it.0)).map(GroupId).filter(is_ours));
        }
        let former = groups.difference(&current).copied().filter(|it| !has_cursor(it)).collect();
        self.list_groups(groups)?;
        Ok(former)
    }

    /// Removes groups from `export.json`, once their last `clear` is published.
    pub(super) fn forget_groups(&mut self, cleared: &[GroupId]) -> Result<()> {
        let left = self.export.groups.iter().copied().filter(|it| !cleared.contains(it)).collect();
        self.list_groups(left)
    }

    fn list_groups(&mut self, groups: BTreeSet<GroupId>) -> Result<()> {
        if self.export.groups == groups {
            return Ok(());
        }
        self.export.groups = groups;
        self.dir.save(&self.export)
    }

    /// Moves from a parent whose whole log is exported to its children. Returns the groups that
    /// have more to export, or had a gap.
    pub(super) async fn move_to_children(
        &mut self,
        (map, parent): (&ClusterMap, GroupId),
        timeout: Duration,
    ) -> Result<Vec<GroupId>> {
        let children = match lineage::children(self.cluster, (map, parent), timeout).await {
            Ok(Some(children)) => children,
            Ok(None) => return self.record_gap(parent).await.map(|()| vec![parent]),
            Err(error) if self.options.follow => {
                self.warnings.retrying(&error);
                return Ok(Vec::new());
            }
            Err(error) => return Err(error),
        };
        let groups = children.iter().map(|child| child.group).collect();
        self.note_groups(map)?;
        self.with_output(move |output| output.split(parent, &children)).await?;
        self.forget_groups(&[parent])?;
        tracing::info!(group = %parent, "the group was split; following its new groups");
        self.holds_moved = None;
        Ok(groups)
    }
}
