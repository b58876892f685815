//! Reports the nodes that are short of disk space: what follows from it, and the one remedy.
//!
//! For a node that is down, the disk is reported as of its last heartbeat. After a restart of PD,
//! the figures are gone, but the store still says whether the disk was full.

use crate::state::State;
use crate::state::durable::GroupRecord;
use crate::state::problems::{Problems, named_groups};
use crate::state::schedule::{Shortage, Space, one_line};
use flotilla_topology::api::NodeDisk;
use flotilla_topology::ids::{GroupId, NamespaceId};
use flotilla_topology::units::format_size;
use std::collections::{BTreeMap, BTreeSet};

/// `` `/data` has 1.0 MiB free, with a reserve of 512.0 MiB ``.
fn figures(disk: &NodeDisk, has: &str) -> String {
    format!(
        // Backticks mark commands and names in a line.
        "`{}` {has} {} free{}, with a reserve of {}",
        one_line(&disk.dir).replace('`', "'"),
        format_size(disk.free_bytes),
        if disk.is_at_quota { " within its quota" } else { "" },
        format_size(disk.reserve_bytes)
    )
}

impl State {
    /// A line for each live node that is below its reserve or has stopped replicas.
    pub(in crate::state) fn disk_problems(&self, lines: &mut Problems) {
        let full: Vec<_> =
            self.live.shown.nodes.iter().filter(|it| self.is_nearly_full(it)).collect();
        if full.is_empty() {
            return;
        }
        let shortages = self.shortages();
        for node in full {
            let what = match self.is_below_reserve(node) {
                true => "refuses writes",
                false => "has stopped replicas",
            };
            let details = match self.disk_of(node).zip(shortages.get(node)) {
                Some((disk, shortage)) => self.disk_details(node, disk, shortage),
                None => "delete keys or add space (see `limits.disk_reserve`)".to_owned(),
            };
            lines.push(format!("node `{node}` {what} because its disk is nearly full: {details}"));
        }
    }

    /// A line for each node that approaches its reserve, unless PD's moves take care of that.
    pub(super) fn disk_notices(&self, lines: &mut Vec<String>) {
        for (node, Shortage { space, if_moved }) in self.shortages() {
            let Some(disk) = self.disk_of(&node) else { continue };
            if self.is_nearly_full(&node) || space.lacking_with_margin() == 0 {
                continue;
            }
            let remedy = match if_moved.is_some_and(|it| it.lacking_with_margin() == 0) {
                true => self.how_to_move(&node),
                false => "no other node can take enough of its replicas, so delete data, or add \
                          disk space or a node"
                    .to_owned(),
            };
            let figures = figures(disk, "has");
            lines.push(format!("node `{node}` is close to its disk reserve: {figures}; {remedy}"));
        }
    }

    /// Whether a node is down, and its disk was nearly full at its last heartbeat.
    pub(in crate::state) fn is_down_with_full_disk(&self, node: &str) -> bool {
        !self.live.shown.nodes.contains(node)
            && self.durable.nodes.get(node).is_some_and(|record| record.disk_full)
    }

    /// Stores whether the disk of a node that has just sent a heartbeat is nearly full.
    pub(in crate::state) fn remember_full_disk(&mut self, node: &str) {
        let disk_full = self.is_below_reserve(node);
        let has_changed = self.durable.nodes.get(node).is_some_and(|it| it.disk_full != disk_full);
        if has_changed && self.behind().is_none() {
            let record = self.durable_mut().nodes.get_mut(node);
            record.expect("it was found just above").disk_full = disk_full;
        }
    }

    /// The details and the remedy for such a node.
    pub(in crate::state) fn full_disk_remedy(&self, node: &str) -> String {
        let figures = self.disk_of(node).map(|disk| format!("{}; ", figures(disk, "had")));
        format!(
            "{}nothing is lost: free space on that disk, and start it",
            figures.unwrap_or_default()
        )
    }

    fn disk_details(&self, node: &str, disk: &NodeDisk, shortage: &Shortage) -> String {
        let mut parts = vec![figures(disk, "has")];
        if !disk.stopped.is_empty() {
            parts.push(format!("its replicas of {} have stopped", named_groups(&disk.stopped)));
        }
        let refusing = self.groups_without_room(node);
        if !refusing.is_empty() {
            let ids: Vec<GroupId> = refusing.iter().map(|group| group.id).collect();
            parts.push(format!("no node can add data to {}", named_groups(&ids)));
        }
        if let Some(remedy) = self.remedy_for_stalled_groups(node, &shortage.space) {
            parts.push(remedy);
            return parts.join("; ");
        }
        if disk.free_bytes < NodeDisk::RESTART_BELOW_BYTES {
            let first = match disk.is_at_quota {
                true => "first raise the quota",
                false => {
                    "first stop what fills that disk and restart the node, which releases the \
                         rest of its ballast"
                }
            };
            parts.push(first.to_owned());
        }
        parts.push(self.disk_remedy(node, disk, shortage));
        let has_room =
            |node: &str| !self.is_below_reserve(node) && !self.is_down_with_full_disk(node);
        let mut to_start = BTreeSet::new();
        for voters in refusing.iter().map(|group| group.voting()) {
            let with_room = voters.iter().map(|it| it.node.as_str()).filter(|it| has_room(it));
            if with_room.clone().count() * 2 > voters.len() {
                to_start.extend(with_room.filter(|it| !self.live.shown.nodes.contains(*it)));
            }
        }
        if !to_start.is_empty() {
            let names = Vec::from_iter(to_start).join("`, `");
            parts.push(format!("starting `{names}` also lets the other nodes add data again"));
        }
        parts.join("; ")
    }

    /// The remedy if groups have no majority without this node's stopped replicas. Deletes, moves
    /// and rebuilds all need a commit.
    fn remedy_for_stalled_groups(&self, node: &str, space: &Space) -> Option<String> {
        let groups = self.durable.groups.values();
        let stalled =
            groups.filter(|it| self.is_stopped(it.id, node) && self.needs_stopped_replica(it));
        let (mut ids, mut down) = (Vec::new(), BTreeSet::new());
        for group in stalled {
            ids.push(group.id);
            down.extend(
                group.voting().into_iter().filter(|it| !self.is_up(it)).map(|it| &*it.node),
            );
        }
        let start = match down.is_empty() {
            true => String::new(),
            false => format!("start `{}`, or ", Vec::from_iter(down).join("`, `")),
        };
        (!ids.is_empty()).then(|| {
            format!(
                "without it, {} can commit nothing, not even deletes: {start}make room for about {} \
                 on that disk",
                named_groups(&ids),
                format_size(space.lacking_with_margin())
            )
        })
    }

    /// The groups of a node in which the live voters that have room are no majority.
    fn groups_without_room(&self, node: &str) -> Vec<&GroupRecord> {
        let lacks_majority = |group: &&GroupRecord| {
            let voters = group.voting();
            let live = voters.iter().filter(|it| self.live.shown.nodes.contains(&it.node));
            voters.iter().any(|it| it.node == node)
                && live.filter(|it| !self.is_below_reserve(&it.node)).count() * 2 <= voters.len()
        };
        self.durable.groups.values().filter(lacks_majority).collect()
    }

    fn disk_remedy(&self, node: &str, disk: &NodeDisk, shortage: &Shortage) -> String {
        let (space, rebuilding) = (&shortage.space, self.rebuilding_on(node));
        let moving = named_groups(&space.leaving);
        if !rebuilding.is_empty() {
            return format!("wait for PD to rebuild {} there", named_groups(&rebuilding));
        }
        if space.lacking() == 0 {
            return match space.leaving.is_empty() {
                true => "it has room again, so wait a moment".to_owned(),
                false => format!("wait for PD to move {moving} to other nodes"),
            };
        }
        if shortage.if_moved.as_ref().is_some_and(|it| it.lacking() == 0) {
            return self.how_to_move(node);
        }
        let remedy = match space.fits_rebuilt() {
            true if self.schedule().rules.paused => "run `flotilla operations resume`, so that PD \
                                                     rebuilds them there at their present size"
                .to_owned(),
            true => "wait for PD to rebuild them there at their present size, which it does while \
                     the other replicas are up and current"
                .to_owned(),
            false => self.how_to_free(node, disk, space),
        };
        match space.leaving.is_empty() {
            true => remedy,
            false => {
                format!("PD is moving {moving} to other nodes, but that frees too little; {remedy}")
            }
        }
    }

    /// The remedy if other nodes have room, but PD may not move replicas by itself.
    fn how_to_move(&self, node: &str) -> String {
        match self.schedule().rules.paused && self.settings.schedule.rebalance {
            true => {
                "run `flotilla operations resume`, so that PD moves replicas to other nodes".into()
            }
            false => {
                format!("run `flotilla member drain {node}` to move its replicas to other nodes")
            }
        }
    }

    /// The remedy that needs no other node.
    fn how_to_free(&self, node: &str, disk: &NodeDisk, space: &Space) -> String {
        if disk.reserve_bytes >= disk.total_bytes {
            let total = format_size(disk.total_bytes);
            return format!("lower `limits.disk_reserve`, which exceeds the disk's {total}");
        }
        let (wanted, other) = (space.lacking_with_margin(), disk.other_bytes());
        let free_others = (other >= space.lacking()).then(|| {
            if disk.is_at_quota {
                return format!("raise the quota by about {}", format_size(wanted));
            }
            let [wanted, other] = [wanted.min(other), other].map(format_size);
            format!("free about {wanted} of the {other} that other files take on that disk")
        });
        let Some(bytes) = space.to_delete() else {
            return free_others
                .unwrap_or_else(|| format!("add about {} of disk space", format_size(wanted)));
        };
        // The other files may not be the operator's to delete.
        let first = free_others.filter(|_| other > disk.stored_bytes).map(|it| it + ", or ");
        let bytes = format_size(bytes);
        let largest = self.largest_namespace(node).map(|it| {
            let home =
                self.map.home_named(it).filter(|at| at.home.cluster != self.settings.cluster);
            let home = home.map(|at| format!(", whose keys are deleted in `{}`", at.name));
            format!(" (the largest there is `{it}`{})", home.unwrap_or_default())
        });
        format!(
            "{}delete about {bytes} of keys in its groups, or drop a namespace{}",
            first.unwrap_or_default(),
            largest.unwrap_or_default()
        )
    }

    fn largest_namespace(&self, node: &str) -> Option<&str> {
        let mut sizes: BTreeMap<NamespaceId, u64> = BTreeMap::new();
        for load in self.live.loads.get(node)?.groups.iter().filter(|it| it.bytes > 0) {
            let Some(group) = self.durable.groups.get(&load.group) else { continue };
            let split = self.durable.namespaces.get(&group.namespace)?.info.options.split;
            let size = sizes.entry(split.map_or(group.namespace, |it| it.target)).or_default();
            *size = size.saturating_add(load.bytes);
        }
        let (id, _) = sizes.into_iter().max_by_key(|(_, bytes)| *bytes)?;
        Some(&self.durable.namespaces.get(&id)?.info.spec.name)
    }
}
