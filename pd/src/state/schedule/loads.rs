//! Derives each group's size and load, and each node's spare disk space, from heartbeats.
//!
//! Nothing is stored. The nodes keep the averages, so a new PD leader has the same figures as its
//! predecessor after one heartbeat from each.

use crate::state::State;
use crate::state::durable::GroupRecord;
use flotilla_topology::api::{GroupLoad, NodeDisk, NodeLoad, OperationKind, PdRequest};
use flotilla_topology::features::Feature;
use flotilla_topology::ids::GroupId;
use flotilla_topology::placement::{
    Balancing, CannotMove, Change, Disks, Host, Measure, Members, NoRoom, Planner,
};
use flotilla_topology::policy::FormatLevel;
use std::sync::Arc;

impl State {
    /// Takes the figures of a heartbeat from a release of this level. A node that has restarted
    /// keeps its earlier ones until it sends new ones, unless it now runs an earlier release.
    pub(in crate::state) fn take_load(
        &mut self,
        request: &PdRequest,
        level: FormatLevel,
        load: Option<NodeLoad>,
    ) {
        let PdRequest::NodeHeartbeat { name, .. } = request else { return };
        if let Some(mut load) = load {
            load.groups.retain(|it| self.durable.groups.contains_key(&it.group));
            load.groups.sort_by_key(|it| it.group);
            if let Some(disk) = &mut load.disk {
                disk.stopped.retain(|group| self.durable.groups.contains_key(group));
                disk.stopped.sort_unstable();
                disk.stopped.dedup();
            }
            self.live.loads.insert(name.clone(), Arc::new(load));
        } else if !level.has(Feature::LoadBalancing) {
            self.live.loads.remove(name);
        }
    }

    /// Whether PD balances by the figures. The format level shows that every node reports them,
    /// and unlike the reports themselves it does not change when a node restarts.
    pub(super) fn weighs(&self) -> bool {
        self.durable.level().has(Feature::LoadBalancing) && !self.live.loads.is_empty()
    }

    /// Whether the first figures of a live node are still to come.
    pub(super) fn awaits_load(&self, node: &str) -> bool {
        self.weighs() && self.live.shown.nodes.contains(node) && !self.live.loads.contains_key(node)
    }

    /// Whether the first size of a group is still to come.
    pub(in crate::state) fn awaits_size(&self, group: &GroupRecord) -> bool {
        self.weighs()
            && self.group_load(group).is_none()
            && group.replicas.iter().any(|replica| self.is_up(replica))
    }

    /// Whether the averages of a node cover the commands that it has served lately.
    pub(super) fn has_steady_load(&self, node: &str) -> bool {
        self.report_of(node).is_some() && self.live.loads.get(node).is_some_and(|it| !it.warming_up)
    }

    pub(super) fn replica_load(&self, node: &str, group: GroupId) -> Option<GroupLoad> {
        let groups = &self.live.loads.get(node)?.groups;
        groups.binary_search_by_key(&group, |it| it.group).ok().map(|index| groups[index])
    }

    /// A group has one size and one load wherever its replicas and its leader are, so that a move
    /// does not change the figures that caused it.
    pub(in crate::state) fn group_load(&self, group: &GroupRecord) -> Option<GroupLoad> {
        let step = self.schedule().move_of(group.id).filter(|step| !step.rolling_back);
        let (mut sizes, mut commands) = (Vec::new(), 0u64);
        // A replica that is rebuilt in place shares its node's report with its predecessor.
        let elsewhere =
            group.former.iter().filter(|old| group.replicas.iter().all(|it| it.node != old.node));
        for replica in group.replicas.iter().chain(elsewhere) {
            let Some(load) = self.replica_load(&replica.node, group.id) else { continue };
            if self.live.shown.nodes.contains(&replica.node) {
                commands = commands.saturating_add(load.commands_per_second);
            }
            // A replica that is joining may still be empty.
            if group.replicas.len() + group.former.len() == 1
                || step.is_none_or(|step| !step.add.contains(replica))
            {
                sizes.push(load);
            }
        }
        sizes.sort_by_key(|load| load.bytes);
        let mut load = GroupLoad::new(group.id, sizes.get(sizes.len() / 2)?.bytes, commands);
        load.swing_bytes = sizes.iter().map(|load| load.swing_bytes).max()?;
        Some(load)
    }

    /// The groups that any replica has reported, by id.
    pub(in crate::state) fn group_loads(&self) -> Vec<GroupLoad> {
        self.durable.groups.values().filter_map(|group| self.group_load(group)).collect()
    }

    /// A group that no replica has reported counts as empty.
    pub(super) fn group_size(&self, group: &GroupRecord) -> Measure {
        let load = self.group_load(group).unwrap_or_default();
        Measure::new(load.bytes, load.swing_bytes)
    }

    /// The size that must fit for the successor of a dead node's replica. Sizes include garbage,
    /// which is not copied, so this is that of the smallest live replica, and without headroom.
    fn repair_size(&self, group: &GroupRecord) -> Measure {
        let joining = &self.map.placement.joining;
        let whole = group.replicas.iter().filter(|it| self.is_up(it) && !joining.contains(&it.id));
        let loads = whole.filter_map(|it| self.replica_load(&it.node, group.id));
        Measure::new(Disks::without_headroom(loads.map(|it| it.bytes).min().unwrap_or(0)), 0)
    }

    /// Moves a replica off a node. A repair takes a tight disk only if no other has room.
    pub(super) fn evacuation<'a>(
        &self,
        planner: &Planner<'a>,
        (group, members): (&GroupRecord, &Members<'a>),
        node: &'a str,
    ) -> Result<Change<'a>, CannotMove> {
        let size = self.group_size(group);
        let change = planner.evacuate_sized(members, size, node)?;
        if self.live.shown.nodes.contains(node) || planner.check_disks(size, &change).is_ok() {
            return Ok(change);
        }
        planner.evacuate_sized(members, self.repair_size(group), node)
    }

    /// Refuses a change that would fill a disk.
    pub(super) fn check_disks<'a>(
        &self,
        planner: &Planner<'a>,
        group: &GroupRecord,
        change: &Change<'a>,
    ) -> Result<(), String> {
        let dead = change.remove.iter().find(|node| !self.live.shown.nodes.contains(**node));
        let size = if dead.is_some() { self.repair_size(group) } else { self.group_size(group) };
        planner.check_disks(size, change).map_err(|why| match (&why, dead) {
            (NoRoom::Full { .. }, Some(node)) => {
                format!("{why}; if that size is too high, run `flotilla member replace {node}`")
            }
            _ => why.to_string(),
        })
    }

    /// Ranks a node's disk: 2 if it is nearly full, 1 if it has nothing to spare, or else 0.
    pub(in crate::state) fn disk_shortage(&self, node: &str) -> usize {
        if self.is_nearly_full(node) {
            return 2;
        }
        usize::from(self.live.loads.get(node).is_some_and(|load| load.spare_bytes == Some(0)))
    }

    /// The space that each node has left once the replicas that the map gives it have arrived.
    pub(super) fn disks(&self) -> Disks {
        let (mut disks, voters) = (Disks::default(), self.voters());
        for node in self.durable.nodes.keys() {
            let spare = self.live.loads.get(node).and_then(|load| load.spare_bytes);
            // A move into a node's margin would be undone.
            let beyond_margin = self.disk_of(node).map_or(u64::MAX, |disk| {
                let above_reserve = disk.free_bytes.saturating_sub(disk.reserve_bytes);
                above_reserve.saturating_sub(NodeDisk::margin_for(disk.reserve_bytes))
            });
            if self.is_nearly_full(node) {
                disks.insert_nearly_full(node);
            } else if spare.is_some() || self.awaits_load(node) {
                disks.insert(node, spare.map(|spare| spare.min(beyond_margin)));
            }
        }
        for group in self.durable.groups.values() {
            let filled = self.final_child_bytes(group);
            let bytes = self.group_size(group).value().max(filled.unwrap_or(0));
            for replica in &group.replicas {
                let stored = self.replica_load(&replica.node, group.id).map_or(0, |it| it.bytes);
                // A voter is complete, even if it is far smaller than replicas with more garbage.
                let is_arriving = match voters.get(&group.id) {
                    Some((_, voters)) => !voters.contains(&replica.id),
                    None => stored < bytes / 2,
                };
                if is_arriving
                    || filled.is_some()
                    || self.map.placement.joining.contains(&replica.id)
                {
                    disks.reserve(&replica.node, bytes.saturating_sub(stored));
                }
            }
        }
        disks
    }

    /// A planner for `members`, which are all groups in the order of their ids.
    pub(super) fn planner<'a>(&self, hosts: &'a [Host], members: &[Members<'a>]) -> Planner<'a> {
        let balancing = match self.weighs() {
            false => Balancing::ByCount,
            true if self.schedule().is_under_way(&OperationKind::Rebalance) => Balancing::UnderWay,
            true => Balancing::AtRest,
        };
        let sizes: Vec<_> = self.durable.groups.values().map(|it| self.group_size(it)).collect();
        Planner::with_sizes(hosts, members, &sizes, self.disks(), balancing)
    }
}
