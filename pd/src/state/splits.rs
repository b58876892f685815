//! The state machine of a namespace's split: the command's requests, the pause and the swap.
//!
//! Invariants:
//! * An attempt is the epoch of the first map that shows its pause, and every later map shows that
//!   pause until it ends. `SplitOrder::abandons` relies on both.
//! * Only the PD leader that began a pause swaps on request. One that *inherits* a pause may run on
//!   an old store, so it keeps the pause until the nodes have shown whether there was a swap.
//! * The swap uses up a group id, so a node that has seen it rejects a map from before it.
//! * A step that changes a split changes nothing else, so that it fits one transaction.
//! * A staging namespace is never synced, and has no home and no assignments to syncers.
//!
//! Submodules: the checks before a split (`start`) and before a synced namespace's swap
//! (`conditions`), PD's own decisions (`advance`), notices and problems (`status`, `recent`), and
//! the record of a split of all clusters (`return_home`).

mod advance;
mod conditions;
mod recent;
mod return_home;
mod start;
mod status;

use super::durable::GroupRecord;
use super::{Done, Refusal, State, refuse};
use flotilla_topology::api::{
    FormerGroups, NamespaceInfo, OperationKind, OperationState, SchedulePlan, SplitProgress,
    SplitRequest,
};
use flotilla_topology::features::Feature;
use flotilla_topology::ids::{Epoch, GroupId, NamespaceId};
use flotilla_topology::policy::{Split, SplitPhase};

pub use conditions::{PeerCopies, PeerCopy};
pub(super) use recent::RecentSwap;

/// How long a split counts as active after its last request or its swap.
const ACTIVE_MS: u64 = 120_000;

/// What this PD leader has seen of a split. It is not stored.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct SplitActivity {
    /// When this leader created the children.
    started_ms: Option<u64>,
    /// When the command last sent a request, or the groups were swapped.
    active_ms: u64,
    progress: Option<SplitProgress>,
    /// When this leader began the latest pause, by its own clock and by the wall clock.
    paused_ms: Option<(u64, u64)>,
    /// The home and the mesh at that time.
    basis: conditions::PauseBasis,
}

fn plan(changed: bool, lines: Vec<String>) -> Done {
    Done::Scheduled(SchedulePlan { changed, operation: None, lines })
}

/// The answer of a dry run, whose operation was never stored.
fn without_operation(done: Done) -> Done {
    match done {
        Done::Scheduled(tried) => plan(tried.changed, tried.lines),
        other => other,
    }
}

impl State {
    /// All splits, each with its staging namespace.
    pub(super) fn splits(&self) -> impl Iterator<Item = (NamespaceId, Split)> {
        self.durable.splits()
    }

    /// Whether a command is working on a split, or has only just swapped its groups. An abandoned
    /// copy, and old groups that an archive holds, may stay for days.
    pub(super) fn has_active_split(&self) -> bool {
        let idle_ms = |staging| self.live.now_ms - self.split_activity(staging).active_ms;
        self.splits().any(|(staging, _)| idle_ms(staging) < ACTIVE_MS)
    }

    pub(super) fn split_of(&self, target: NamespaceId) -> Option<(NamespaceId, Split)> {
        self.splits().find(|(_, split)| split.target == target)
    }

    /// The groups of a namespace that exists, by slot.
    pub(super) fn groups_in(&self, id: NamespaceId) -> impl Iterator<Item = &GroupRecord> {
        self.groups_of_record(&self.durable.namespaces[&id])
    }

    /// Whether a group is a child before the swap, or a parent after it.
    pub(super) fn is_in_staging(&self, group: GroupId) -> bool {
        self.durable.groups.get(&group).is_some_and(|it| self.info_of(it.namespace).is_staging())
    }

    fn info_of(&self, id: NamespaceId) -> &NamespaceInfo {
        &self.durable.namespaces[&id].info
    }

    fn split_activity(&self, staging: NamespaceId) -> SplitActivity {
        let unseen = SplitActivity { active_ms: self.live.began_ms, ..SplitActivity::default() };
        self.live.splits.get(&staging).copied().unwrap_or(unseen)
    }

    fn note_split_activity(&mut self, staging: NamespaceId) -> &mut SplitActivity {
        let activity = self.live.splits.entry(staging).or_default();
        activity.active_ms = self.live.now_ms;
        activity
    }

    fn has_inherited_pause(&self, staging: NamespaceId, split: Split) -> bool {
        split.phase == SplitPhase::Pausing && self.split_activity(staging).paused_ms.is_none()
    }

    /// Whether the first figures of a live node are still to come.
    fn awaits_any_load(&self) -> bool {
        self.live.shown.nodes.iter().any(|node| !self.live.loads.contains_key(node))
    }

    /// Handles a request about the split of the namespace `name`.
    pub(super) fn split_request(
        &mut self,
        name: &str,
        request: SplitRequest,
        dry_run: bool,
    ) -> Result<Done, Refusal> {
        if dry_run {
            return self.clone().split_request(name, request, false).map(without_operation);
        }
        if let Some(reason) = self.behind() {
            return Ok(Done::Behind(reason));
        }
        if let Err(missing) = self.durable.level().require(Feature::Splits) {
            refuse!("a split needs {missing}");
        }
        if self.listens() {
            return Ok(Done::NotYet);
        }
        let target = self.find_namespace(name)?;
        match request {
            SplitRequest::Start { partitions, force } => {
                if partitions > target.spec.partitions {
                    start::check_growth(&target.spec, partitions)?;
                    self.check_may_swap_here(&target, partitions)?;
                }
                self.start_split(&target, partitions, force)
            }
            SplitRequest::Check { partitions, force } => {
                self.clone().start_split(&target, partitions, force).map(without_operation)
            }
            SplitRequest::ReturnHome { to } => self.set_split_home(&target, to),
            SplitRequest::Cancel => self.cancel_split(&target),
            SplitRequest::Report { staging, .. }
            | SplitRequest::Pause { staging, .. }
            | SplitRequest::Resume { staging, .. }
            | SplitRequest::Fail { staging, .. }
            | SplitRequest::Swap { staging, .. } => match self.split_of(target.id) {
                Some((id, split)) if id == staging && split.phase != SplitPhase::Swapped => {
                    self.continue_split(staging, split, request)
                }
                _ => Ok(Done::Map),
            },
        }
    }

    fn continue_split(
        &mut self,
        staging: NamespaceId,
        split: Split,
        request: SplitRequest,
    ) -> Result<Done, Refusal> {
        let activity = self.note_split_activity(staging);
        if let SplitRequest::Report { progress, .. } = request {
            activity.progress = Some(progress);
            return Ok(Done::Map);
        }
        if self.has_inherited_pause(staging, split) || self.is_spoiled(staging) {
            return Ok(Done::NotYet);
        }
        let running = (split.phase == SplitPhase::Pausing).then_some(split.attempt);
        match request {
            SplitRequest::Pause { force, .. } if running.is_none() => {
                return self.begin_pause(staging, split, force);
            }
            SplitRequest::Resume { attempt, .. } if running == Some(attempt) => {
                self.store_split(staging, split, SplitPhase::Copying);
            }
            SplitRequest::Fail { parent, .. } => {
                let why = format!(
                    "group {parent} no longer has the log that the copy needs; the copy was \
                     stopped for too long, or clients write faster than it"
                );
                self.end_split_operation(split, OperationState::Failed, &why);
                self.remove_namespace(staging);
            }
            SplitRequest::Swap { attempt, .. } if running == Some(attempt) => {
                match self.is_pause_void(staging, split) {
                    true => self.store_split(staging, split, SplitPhase::Copying),
                    false => self.swap_groups(staging, split),
                }
            }
            _ => {}
        }
        Ok(Done::Map)
    }

    fn begin_pause(
        &mut self,
        staging: NamespaceId,
        mut split: Split,
        force: bool,
    ) -> Result<Done, Refusal> {
        if self.awaits_any_load() {
            return Ok(Done::NotYet);
        }
        let partitions = self.info_of(staging).spec.partitions;
        self.check_may_swap_here(self.info_of(split.target), partitions)?;
        self.check_use_allows_split(split.target, force)?;
        let waits = self.pause_waits(staging, split.target);
        if !waits.is_empty() {
            return Ok(plan(false, waits));
        }
        if !force {
            self.check_no_refused_requests(staging, self.info_of(split.target))?;
        }
        // `publish` gives the changed map the next epoch.
        split.attempt = Epoch(self.durable.counters.epoch.0 + 1);
        self.store_split(staging, split, SplitPhase::Pausing);
        let (now, basis) = ((self.live.now_ms, self.live.wall_ms), self.pause_basis(split.target));
        let activity = self.note_split_activity(staging);
        (activity.paused_ms, activity.basis) = (Some(now), basis);
        Ok(Done::Map)
    }

    fn cancel_split(&mut self, target: &NamespaceInfo) -> Result<Done, Refusal> {
        let (name, partitions) = (&target.spec.name, target.spec.partitions);
        let Some((staging, split)) = self.split_of(target.id) else {
            if self.durable.namespaces[&target.id].split_home.is_some() {
                return self.set_split_home(target, None);
            }
            let line = format!("namespace `{name}` is not being split: nothing changes");
            return Ok(plan(false, vec![line]));
        };
        if split.phase == SplitPhase::Swapped {
            refuse!(
                "the split of namespace `{name}` cannot be cancelled any more: its {partitions} \
                 new groups have replaced the old ones"
            );
        }
        if self.has_inherited_pause(staging, split) {
            return self
                .inherited_pause_problem(name)
                .map_or(Ok(Done::NotYet), |it| Err(Refusal(it)));
        }
        self.drop_staging(staging, split);
        self.store_split_home(target.id, None);
        let line = format!(
            "the split of namespace `{name}` is cancelled: its new groups are deleted, and it \
             keeps its data in the old ones"
        );
        Ok(plan(true, vec![line]))
    }

    /// Drops the children before the swap, or the parents after it.
    pub(super) fn drop_staging(&mut self, staging: NamespaceId, split: Split) {
        self.end_split_operation(split, OperationState::Cancelled, "");
        self.remove_namespace(staging);
    }

    /// The operation shows a command whether PD or an operator has dropped its children.
    fn split_operation(&self, target: NamespaceId) -> OperationKind {
        OperationKind::Split { namespace: self.info_of(target).spec.name.clone() }
    }

    fn end_split_operation(&mut self, split: Split, state: OperationState, detail: &str) {
        let Some(id) = self.schedule().running(&self.split_operation(split.target)) else { return };
        if state == OperationState::Done {
            self.schedule_mut().count_step(id);
        }
        self.schedule_mut().finish(id, state, detail);
    }

    fn store_split(&mut self, staging: NamespaceId, mut split: Split, phase: SplitPhase) {
        assert!(split.phase != SplitPhase::Swapped, "a swap is final");
        split.phase = phase;
        let record = self.durable_mut().namespaces.get_mut(&staging);
        record.expect("a split is read from this record").info.options.split = Some(split);
    }

    /// The checkpoint of an earlier rewind has the parents' rows, but not their slots.
    fn record_former_groups(&mut self, namespace: NamespaceId) {
        let replaced_in = self.durable.meta.incarnation;
        let record = self.durable_mut().namespaces.get_mut(&namespace);
        if let Some(record) = record.filter(|it| it.home.is_some()) {
            let (first, partitions) = (record.first_group, record.info.spec.partitions);
            record.former_groups.push(FormerGroups { namespace, replaced_in, first, partitions });
        }
    }

    pub(super) fn former_groups(&self) -> Vec<FormerGroups> {
        self.durable.namespaces.values().flat_map(|it| &it.former_groups).copied().collect()
    }

    fn swap_groups(&mut self, staging: NamespaceId, split: Split) {
        self.note_swap(split.target);
        self.record_former_groups(split.target);
        let before = self.durable.clone();
        let durable = self.durable_mut();
        for (from, to) in [(staging, split.target), (split.target, staging)] {
            let source = &before.namespaces[&from];
            let record = durable.namespaces.get_mut(&to).expect("a split has both namespaces");
            record.first_group = source.first_group;
            record.info.spec.partitions = source.info.spec.partitions;
            record.info.options.colocated = false;
            let groups = durable.groups.range_mut(source.first_group..);
            for (_, group) in groups.take(source.info.spec.partitions as usize) {
                (group.namespace, group.tenure) = (to, None);
            }
        }
        durable.counters.group += 1;
        self.assign_children(split.target);
        self.end_split_operation(split, OperationState::Done, "");
        self.store_split(staging, split, SplitPhase::Swapped);
        self.note_split_activity(staging);
    }

    /// Refuses a change that the children of a running split would not share.
    pub(super) fn check_not_splitting(&self, info: &NamespaceInfo) -> Result<(), Refusal> {
        match self.split_of(info.id) {
            Some((staging, split)) if split.phase != SplitPhase::Swapped => refuse!(
                "namespace `{}` is being split: first {}",
                info.spec.name,
                self.finish_or_cancel(staging, split)
            ),
            _ => Ok(()),
        }
    }

    /// Refuses while a namespace has a split in any phase.
    pub(super) fn check_has_no_split(&self, info: &NamespaceInfo) -> Result<(), Refusal> {
        self.check_not_splitting(info)?;
        if self.split_of(info.id).is_some() {
            refuse!(
                "namespace `{}` still has the old groups of its last split: try again once \
                 `flotilla status` no longer mentions them",
                info.spec.name
            );
        }
        Ok(())
    }

    /// Refuses the direct use of a staging namespace.
    pub(super) fn check_not_staging(&self, info: &NamespaceInfo) -> Result<(), Refusal> {
        let Some(split) = info.options.split else { return Ok(()) };
        let remedy = match split.phase {
            SplitPhase::Swapped => "PD deletes it once it is no longer needed".to_owned(),
            _ => self.finish_or_cancel(info.id, split),
        };
        refuse!(
            "namespace `{}` only holds groups for the split of `{}`: {remedy}",
            info.spec.name,
            self.info_of(split.target).spec.name
        );
    }

    /// Refuses to drop a staging namespace, unless it has old groups whose children all serve.
    pub(super) fn check_split_allows_drop(&self, id: NamespaceId) -> Result<(), Refusal> {
        let info = self.info_of(id);
        match info.options.split {
            Some(split) if split.phase == SplitPhase::Swapped && self.children_serve(split) => {
                Ok(())
            }
            _ => self.check_not_staging(info),
        }
    }

    fn finish_or_cancel(&self, staging: NamespaceId, split: Split) -> String {
        let scope = if self.home_of(split.target).is_some() { " --all-clusters" } else { "" };
        format!(
            "finish the split with `flotilla namespace split {0} --partitions {1}{scope} --yes`, \
             or cancel it with `flotilla namespace split {0} --cancel`",
            self.info_of(split.target).spec.name,
            self.info_of(staging).spec.partitions
        )
    }
}
