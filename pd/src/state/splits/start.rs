//! Checks that a namespace can be split, and creates its staging namespace.

use super::plan;
use crate::state::namespaces::check_spec;
use crate::state::problems::named_groups;
use crate::state::{Done, Refusal, State, refuse};
use crate::state::{GROUPS_MAX, PARTITIONS_MAX};
use flotilla_topology::api::{NamespaceInfo, NamespaceSpec, SchedulePlan};
use flotilla_topology::ids::NamespaceId;
use flotilla_topology::policy::{Split, SplitPhase};
use flotilla_topology::units::format_size;
use std::collections::BTreeMap;

/// The most bytes of group records that a swap rewrites. A request to etcd may have 1.5 MiB.
const SWAP_BYTES_MAX: usize = 1_200 << 10;
/// The most that an assignment to a syncer adds to the record of a child.
const ASSIGNMENT_BYTES_MAX: usize = 160;
/// The plan warns of a child that gets this much of its parent...
const SKEW_PERCENT: u64 = 80;
/// ...unless it is too small for the estimate to mean anything.
const SKEW_BYTES_MIN: u64 = 1 << 20;

impl State {
    pub(super) fn start_split(
        &mut self,
        target: &NamespaceInfo,
        partitions: u32,
        force: bool,
    ) -> Result<Done, Refusal> {
        let name = &target.spec.name;
        if let Some((staging, split)) = self.split_of(target.id)
            && split.phase != SplitPhase::Swapped
            && self.info_of(staging).spec.partitions == partitions
        {
            self.note_split_activity(staging);
            let line =
                format!("the split of namespace `{name}` into {partitions} partitions continues");
            let lines = [vec![line], self.swap_waits(staging, target.id)].concat();
            return Ok(self.plan_with_operation(target.id, false, lines));
        }
        self.check_not_splitting(target)?;
        if partitions == target.spec.partitions {
            return Ok(self.refill_plan(target));
        }
        check_growth(&target.spec, partitions)?;
        self.check_has_no_split(target)?;
        self.check_group_limits(partitions)?;
        self.check_no_foreign_replicas()?;
        if self.awaits_any_load()
            || self
                .groups_in(target.id)
                .any(|it| self.awaits_size(it) || self.is_reported_repaired(it.id))
        {
            return Ok(Done::NotYet);
        }
        self.check_use_allows_split(target.id, force)?;
        let staging = self
            .create_staging(target, partitions)
            .map_err(|why| Refusal(format!("namespace `{name}` cannot be split: {why}")))?;
        let activity = self.note_split_activity(staging);
        activity.started_ms = Some(activity.active_ms);
        let lines = self.what_split_means(target, staging);
        Ok(self.plan_with_operation(target.id, true, lines))
    }

    /// What is left to do for a namespace that has the wanted partitions.
    fn refill_plan(&self, target: &NamespaceInfo) -> Done {
        let (name, unfilled) = (&target.spec.name, self.unfilled_children(target.id));
        let line = match unfilled.is_empty() {
            true => format!("namespace `{name}` already has that many partitions: nothing changes"),
            false => format!(
                "namespace `{name}` is split: the rows of {} are copied again from the old groups",
                named_groups(&unfilled)
            ),
        };
        plan(!unfilled.is_empty(), vec![line])
    }

    /// Begins the split's operation, unless it is running. A recovered store has none.
    fn plan_with_operation(
        &mut self,
        target: NamespaceId,
        changed: bool,
        lines: Vec<String>,
    ) -> Done {
        let kind = self.split_operation(target);
        let id = self.schedule_mut().begin(&kind);
        self.schedule_mut().operation_mut(id).expect("it has begun").total = 1;
        Done::Scheduled(SchedulePlan { changed, operation: Some(id), lines })
    }

    /// The checks that are repeated before each pause.
    pub(super) fn check_use_allows_split(
        &self,
        target: NamespaceId,
        force: bool,
    ) -> Result<(), Refusal> {
        let reports = self.live.shown.nodes.iter().filter_map(|node| self.report_of(node));
        let mut restoring = reports.flat_map(|report| &report.restoring);
        if restoring.any(|id| self.durable.groups.get(id).is_some_and(|it| it.namespace == target))
        {
            refuse!(
                "namespace `{}` cannot be split while a restore into it has not finished: see \
                 `flotilla status`",
                self.info_of(target).spec.name
            );
        }
        // `force` overrides both, so neither may hide the other.
        let reasons = [self.mixed_slots_refusal(target), self.late_archive_refusal()];
        let reasons = Vec::from_iter(reasons.into_iter().flatten());
        if force || reasons.is_empty() { Ok(()) } else { Err(Refusal(reasons.join("; also, "))) }
    }

    fn create_staging(
        &mut self,
        target: &NamespaceInfo,
        partitions: u32,
    ) -> Result<NamespaceId, String> {
        let incomplete = self.incomplete_groups();
        let is_incomplete = |id| target.spec.synced && incomplete.iter().any(|it| it.group == id);
        let damaged =
            self.groups_in(target.id).find(|it| self.may_lose_rows(it) || is_incomplete(it.id));
        if let Some(group) = damaged {
            return Err(format!("group {} must recover first: see `flotilla status`", group.id));
        }
        let placed = self.place_children(target, partitions)?;
        // The id keeps the command for one split's old groups from dropping those of a later one.
        let name = (self.durable.counters.namespace..u32::MAX)
            .map(|number| format!("{:.40}.split-{number}", target.spec.name))
            .find(|name| self.map.namespace_named(name).is_none())
            .ok_or("no namespace id is left")?;
        let rules = &mut self.schedule_mut().rules.namespaces;
        if let Some(placement) = rules.get(&target.spec.name).cloned() {
            rules.insert(name.clone(), placement);
        }
        // The size limit stays with the target, and counts only the groups that serve.
        let mut options = target.options.of_level_two();
        (options.colocated, options.split) = (false, Some(Split::new(target.id)));
        let spec =
            NamespaceSpec { name, partitions, replicas: target.spec.replicas, synced: false };
        let staging = self.write_namespace(spec, options, placed).id;
        let swapped = Vec::from_iter(self.groups_in(target.id).chain(self.groups_in(staging)));
        let assigned = if target.spec.synced { partitions as usize } else { 0 };
        let bytes = crate::state::durable::encode(&swapped).len();
        if bytes + assigned * ASSIGNMENT_BYTES_MAX > SWAP_BYTES_MAX {
            return Err(format!(
                "its {} old and new groups do not fit one transaction of PD's store: use fewer \
                 partitions",
                swapped.len()
            ));
        }
        Ok(staging)
    }

    /// Warns of the largest child that gets most of its parent's data.
    fn skew_line(&self, target: &NamespaceInfo, staging: NamespaceId) -> Option<String> {
        let partitions = self.info_of(staging).spec.partitions;
        if self.measured_children(target, partitions).is_none() {
            return Some(
                "these sizes assume evenly spread keys: the nodes have not measured them"
                    .to_owned(),
            );
        }
        let sizes =
            self.groups_in(staging).map(|it| (self.final_child_bytes(it).unwrap_or(0), it.slots));
        let sizes = Vec::from_iter(sizes);
        let families = sizes.chunks((partitions / target.spec.partitions) as usize);
        let skewed = families.filter_map(|children| {
            let (bytes, slots) = *children.iter().max_by_key(|(bytes, _)| *bytes)?;
            let percent = bytes.checked_div(children.iter().map(|it| it.0).sum::<u64>() / 100)?;
            (bytes >= SKEW_BYTES_MIN && percent >= SKEW_PERCENT).then_some((bytes, percent, slots))
        });
        let (_, percent, slots) = skewed.max_by_key(|(bytes, ..)| *bytes)?;
        Some(format!(
            "warning: the new group for slots {slots} gets {percent} % of its old group's data, so \
             little is gained: a split cannot divide one key, hash tag or routing prefix"
        ))
    }

    fn what_split_means(&self, target: &NamespaceInfo, staging: NamespaceId) -> Vec<String> {
        let mut lines = vec![format!(
            "namespace `{}` goes from {} to {} partitions: it serves while its data is copied, \
             and then holds commands for up to {:.1} s",
            target.spec.name,
            target.spec.partitions,
            self.info_of(staging).spec.partitions,
            self.pause_limit_ms(staging, target.id) as f64 / 1000.0
        )];
        let mut added: BTreeMap<&str, (usize, u64)> = BTreeMap::new();
        for child in self.groups_in(staging) {
            for replica in &child.replicas {
                let (count, bytes) = added.entry(replica.node.as_str()).or_default();
                *count += 1;
                *bytes += self.final_child_bytes(child).unwrap_or(0);
            }
        }
        lines.extend(added.into_iter().map(|(node, (count, bytes))| {
            let replicas = if count == 1 { "replica" } else { "replicas" };
            format!("node `{node}` gets {count} {replicas}, with about {}", format_size(bytes))
        }));
        lines.extend(self.skew_line(target, staging));
        let partitions = self.info_of(staging).spec.partitions;
        let groups = self.durable.groups.len() - target.spec.partitions as usize;
        if partitions * 2 > PARTITIONS_MAX || groups + partitions as usize * 2 > GROUPS_MAX {
            lines.push(format!(
                "warning: it cannot be split again: a namespace has at most {PARTITIONS_MAX} \
                 partitions, and a cluster {GROUPS_MAX} groups, including the old ones of a split"
            ));
        }
        if target.spec.partitions == 1 {
            lines.push("afterwards, keys that are used together must be in one slot".to_owned());
        }
        lines.extend(self.mixed_slots_lines(target));
        lines.extend(self.swap_waits(staging, target.id));
        lines.push(
            "the old groups are deleted once the new ones serve; that cannot be undone".to_owned(),
        );
        lines
    }
}

pub(super) fn check_growth(spec: &NamespaceSpec, partitions: u32) -> Result<(), Refusal> {
    let (name, current) = (&spec.name, spec.partitions);
    check_spec(&NamespaceSpec { partitions, ..spec.clone() })?;
    if partitions < current {
        refuse!(
            "namespace `{name}` has {current} partitions, and the count can only grow: use a \
             larger multiple of {current}"
        );
    }
    if !partitions.is_multiple_of(current) {
        refuse!(
            "namespace `{name}` has {current} partitions, which cannot be split evenly into \
             {partitions}: use a multiple of {current}"
        );
    }
    Ok(())
}
