//! Size limits of namespaces: stores them, and decides from the groups' reported sizes which ones
//! are exceeded.
//!
//! Invariants:
//! * The decision is stored with the limit, so a new PD leader continues from it.
//! * It changes only once every live node of the namespace has reported, because the median of
//!   some replicas may differ from that of all.
//! * An exceeded limit is not lifted while the size of a group is unknown, unless it is raised.

use super::durable::{GroupRecord, NamespaceRecord};
use super::{Done, Refusal, State, refuse};
use crate::state::problems::Problems;
use flotilla_topology::api::{MaxSize, NamespaceInfo, NamespaceSize, SchedulePlan, SizeLimit};
use flotilla_topology::features::Feature;
use flotilla_topology::ids::{ClusterId, GroupId, NamespaceId};
use flotilla_topology::units::format_size;

/// The most namespaces whose state changes in one step, so that it fits one transaction. The others
/// follow in the next steps.
const CHANGES_PER_STEP: usize = 8;

/// The sum of the reported sizes of a namespace's groups.
struct Measured {
    bytes: u64,
    /// Every group has a size, and none has just replaced its parent.
    is_complete: bool,
}

impl State {
    /// The limit that a request asks for, without any state that its sender has left in it.
    pub(super) fn checked_size_limit(&self, name: &str, bytes: u64) -> Result<SizeLimit, Refusal> {
        if let Err(missing) = self.durable.level().require(Feature::SizeLimits) {
            refuse!("the size limit of namespace `{name}` needs {missing}");
        }
        SizeLimit::new(bytes).map_err(Refusal)
    }

    /// Sets or removes the limit of a namespace, or describes what that would do.
    pub(super) fn set_size_limit(
        &mut self,
        name: &str,
        max_size: MaxSize,
        dry_run: bool,
    ) -> Result<Done, Refusal> {
        if let Some(reason) = self.behind() {
            return Ok(Done::Behind(reason));
        }
        let info = self.find_namespace(name)?;
        let (old, wanted) = (info.options.size_limit, max_size.limit().map_err(Refusal)?);
        let new = wanted.map(|it| self.checked_size_limit(name, it.max_bytes.get())).transpose()?;
        let changed = old.map(|it| it.max_bytes) != new.map(|it| it.max_bytes);
        let lines = match (changed, new) {
            (false, None) => vec![format!("namespace `{name}` has no size limit: nothing changes")],
            (false, Some(_)) => {
                vec![format!("namespace `{name}` already has this size limit: nothing changes")]
            }
            (true, None) if dry_run => vec![format!("namespace `{name}` would have no size limit")],
            (true, None) => vec![format!("namespace `{name}` no longer has a size limit")],
            (true, Some(limit)) => self.what_limit_means(&info, limit, dry_run),
        };
        if changed && !dry_run {
            // A higher limit is judged afresh, so that raising it above the size always helps.
            let new = new.map(|new| match old.filter(|old| new.max_bytes < old.max_bytes) {
                Some(mut lowered) => {
                    lowered.max_bytes = new.max_bytes;
                    lowered
                }
                None => new,
            });
            self.store_size_limit(info.id, new);
        }
        Ok(Done::Scheduled(SchedulePlan { changed, operation: None, lines }))
    }

    fn what_limit_means(
        &self,
        info: &NamespaceInfo,
        limit: SizeLimit,
        dry_run: bool,
    ) -> Vec<String> {
        let (has, are) = if dry_run { ("would have", "would be") } else { ("has", "are") };
        let (name, max) = (&info.spec.name, format_size(limit.max_bytes.get()));
        let mut lines = vec![format!(
            "namespace `{name}` {has} a size limit of {max} in cluster `{}`: above it, commands \
             that add data get -OOM",
            self.map.name
        )];
        let measured = self.measure(&self.durable.namespaces[&info.id]);
        if let Some(Measured { bytes, .. }) = measured.filter(|it| limit.is_exceeded_at(it.bytes)) {
            lines.push(format!(
                "it already holds {}, so they {are} refused now",
                format_size(bytes)
            ));
        }
        if info.spec.synced && self.durable.present_peers().next().is_some() {
            lines.push(
                "writes from linked clusters are merged regardless, so each of them needs the same \
                 limit"
                    .to_owned(),
            );
        }
        lines
    }

    fn store_size_limit(&mut self, namespace: NamespaceId, limit: Option<SizeLimit>) {
        if let Some(record) = self.durable_mut().namespaces.get_mut(&namespace) {
            record.info.options.size_limit = limit;
        }
    }

    pub(super) fn groups_of_record(
        &self,
        record: &NamespaceRecord,
    ) -> impl Iterator<Item = &GroupRecord> {
        let end = GroupId(record.first_group.0 + record.info.spec.partitions);
        self.durable.groups.range(record.first_group..end).map(|(_, group)| group)
    }

    /// `None` while the first report of a live node is still to come.
    fn measure(&self, record: &NamespaceRecord) -> Option<Measured> {
        let is_awaited = |node: &String| {
            self.live.shown.nodes.contains(node) && !self.live.loads.contains_key(node)
        };
        let mut measured =
            Measured { bytes: 0, is_complete: !self.has_new_children(record.info.id) };
        for group in self.groups_of_record(record) {
            if group.replicas.iter().any(|replica| is_awaited(&replica.node)) {
                return None;
            }
            match self.group_load(group) {
                Some(load) => measured.bytes = measured.bytes.saturating_add(load.bytes),
                None => measured.is_complete = false,
            }
        }
        Some(measured)
    }

    /// Compares each limit with the size of its namespace.
    pub(super) fn follow_size_limits(&mut self) {
        let changes = self.durable.namespaces.values().filter_map(|record| {
            let old = record.info.options.size_limit?;
            let mut new = old;
            if let Some(Measured { bytes, is_complete }) = self.measure(record) {
                new.exceeded = old.is_exceeded_at(bytes) || (old.exceeded && !is_complete);
            }
            new.waits_for = new.exceeded.then(|| self.cut_off_peer(record, old)).flatten();
            (new != old).then_some((record.info.id, new))
        });
        for (namespace, limit) in Vec::from_iter(changes.take(CHANGES_PER_STEP)) {
            self.store_size_limit(namespace, Some(limit));
        }
    }

    /// A peer that gets no writes of a namespace, and that its garbage collection waits for.
    fn cut_off_peer(&self, record: &NamespaceRecord, limit: SizeLimit) -> Option<ClusterId> {
        if !record.info.spec.synced {
            return None;
        }
        let (namespace, spared, mut links) = (record.info.id, self.spared(), self.links());
        links.retain(|link| {
            self.durable.groups.get(&link.group).is_some_and(|it| it.namespace == namespace)
        });
        let cut_off = self.durable.present_peers().find(|peer| {
            if !peer.counts() {
                return spared.iter().any(|it| it.includes(peer.id, namespace));
            }
            let mut reported = links.iter().filter(|link| link.peer == peer.id).peekable();
            match reported.peek() {
                _ if peer.paused => true,
                Some(_) => reported.any(|link| !link.state.moves()),
                None => limit.waits_for == Some(peer.id),
            }
        });
        cut_off.map(|peer| peer.id)
    }

    /// The size and the limit of every namespace.
    pub fn namespace_sizes(&self) -> Vec<NamespaceSize> {
        self.map.namespace_sizes(&self.group_loads())
    }

    pub(super) fn size_limit_problems(&self, lines: &mut Problems) {
        let limited = self.map.namespaces.iter().filter(|it| it.options.size_limit.is_some());
        lines.extend(limited.filter_map(|info| self.map.size_limit_problem(info.id)));
    }

    /// Warns of the namespaces that are close to their limits.
    pub(super) fn size_limit_notices(&self, lines: &mut Vec<String>) {
        lines.extend(self.durable.namespaces.values().filter_map(|record| {
            let limit = record.info.options.size_limit.filter(|limit| !limit.exceeded)?;
            let (name, bytes) = (&record.info.spec.name, self.measure(record)?.bytes);
            (bytes >= limit.share(SizeLimit::WARN_PERCENT)).then(|| {
                format!(
                    "namespace `{name}` is close to its size limit, with {} of {}: delete keys, or \
                     raise the limit with `flotilla namespace alter {name} --max-size SIZE`",
                    format_size(bytes),
                    format_size(limit.max_bytes.get())
                )
            })
        }));
    }
}
