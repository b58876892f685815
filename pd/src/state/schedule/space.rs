//! Works out how much disk space a node lacks, now and after replicas have left or been rebuilt.
//!
//! A *stopped* replica refuses entries or a snapshot for lack of space. Its copy is stale: deletes
//! do not shrink it, and it has the group's growth still to come.

use crate::state::State;
use crate::state::durable::GroupRecord;
use flotilla_topology::api::{NodeDisk, ReplicaInfo};
use flotilla_topology::ids::{GroupId, ReplicaId};
use flotilla_topology::placement::Disks;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A node's margin grows by one part in this many of its data. Moves leave more than that on their
/// targets.
const MARGIN_PARTS: u64 = 10;
/// A node below its reserve compacts deleted data once it is one part in this many of a range.
const COMPACTED_PARTS: u64 = 16;
/// A replica that has left a node counts as free space for this long, while its files are deleted.
const DELETION_MS: u64 = 15_000;

/// The bytes of the replicas that are leaving each node or have just left, and when PD saw them.
pub(super) type Departures = Arc<BTreeMap<(String, GroupId), (u64, u64)>>;

/// A stopped replica.
#[derive(Debug, Clone, Copy)]
pub(super) struct StaleCopy {
    pub group: GroupId,
    pub replica: ReplicaId,
    /// Its size on the node.
    pub bytes: u64,
    /// The size of a current replica.
    pub current_bytes: u64,
}

impl StaleCopy {
    fn growth(&self) -> u64 {
        self.current_bytes.saturating_sub(self.bytes)
    }

    /// Whether a new copy would be smaller, even with headroom.
    pub fn is_oversized(&self) -> bool {
        self.bytes > Disks::needed_for(self.current_bytes)
    }
}

/// A node's space once the replicas that are leaving it are gone.
#[derive(Debug, Clone)]
pub(in crate::state) struct Space {
    free: u64,
    reserve: u64,
    /// The sizes of the groups that stay, as balancing weighs them.
    data: u64,
    /// The node's own figures for all its replicas, and for what else it stores: mainly the log.
    rows: u64,
    log: u64,
    pub(super) stale: Vec<StaleCopy>,
    /// The groups whose replicas leave.
    pub leaving: Vec<GroupId>,
}

/// Sizes come from heartbeats, so sums saturate.
fn sum(bytes: impl IntoIterator<Item = u64>) -> u64 {
    bytes.into_iter().fold(0, u64::saturating_add)
}

impl Space {
    /// What the node lacks to accept writes and to bring its stopped replicas up to date. A
    /// snapshot is stored beside the copy that it replaces.
    pub fn lacking(&self) -> u64 {
        self.wanted().saturating_sub(self.free)
    }

    /// What it lacks to have its margin too. PD moves replicas away until this is 0.
    pub fn lacking_with_margin(&self) -> u64 {
        self.wanted().saturating_add(self.margin()).saturating_sub(self.free)
    }

    /// The free space that the node should have above its reserve.
    pub fn margin(&self) -> u64 {
        NodeDisk::margin_for(self.reserve) + self.data / MARGIN_PARTS
    }

    fn wanted(&self) -> u64 {
        let overlap = self.stale.iter().map(|it| it.bytes.min(it.current_bytes)).max();
        sum(self.stale.iter().map(StaleCopy::growth).chain(overlap).chain([self.reserve]))
    }

    /// What the node would lack if the `rebuilt` copies were deleted and sent again.
    ///
    /// Their share of the log is an estimate, so their rows alone must bring the node above half of
    /// its reserve, where replicas resume.
    pub(super) fn lacking_after(&self, rebuilt: impl Fn(&StaleCopy) -> bool) -> u64 {
        let needs = |it: &StaleCopy| match rebuilt(it) {
            true => Disks::needed_for(it.current_bytes),
            false => it.growth(),
        };
        let needed = sum(self.stale.iter().map(needs));
        let freed = sum(self.stale.iter().filter(|it| rebuilt(it)).map(|it| it.bytes));
        let log = (self.log as f64 * freed as f64 / self.rows.max(1) as f64) as u64;
        let kept_free = self.reserve.saturating_sub(log).max(self.reserve / 2);
        sum([needed, kept_free]).saturating_sub(sum([self.free, freed]))
    }

    /// How much data to delete for the node to recover; `None` if all of it is too little.
    pub fn to_delete(&self) -> Option<u64> {
        if self.stale.is_empty() {
            // The margin also makes the deletion large enough for the node to compact it at once.
            let is_enough = self.rows > 0 && self.lacking() <= sum([self.rows, self.log]);
            return is_enough.then(|| sum([self.lacking(), self.margin()]).min(self.rows));
        }
        let current = sum(self.stale.iter().map(|it| it.current_bytes));
        let running = self.rows.saturating_sub(sum(self.stale.iter().map(|it| it.bytes)));
        // A rebuild needs headroom, so it gains more than is deleted from a stopped group.
        let lacking = self.lacking_after(|_| true);
        let of_stopped = Disks::without_headroom(lacking).min(current);
        let bytes = sum([of_stopped, lacking.saturating_sub(Disks::needed_for(current))]);
        let all = sum([current, running]);
        (bytes <= all).then(|| sum([bytes, all / COMPACTED_PARTS]).min(all))
    }

    /// Counts a replica of `bytes` as gone. Its group has the size `group_bytes`.
    pub(super) fn remove(&mut self, group: GroupId, bytes: u64, group_bytes: u64) {
        self.free = self.free.saturating_add(bytes);
        self.data = self.data.saturating_sub(group_bytes);
        self.rows = self.rows.saturating_sub(bytes);
        self.stale.retain(|it| it.group != group);
        self.leaving.push(group);
    }
}

impl State {
    /// A node's disk as of its last heartbeat, also if the node is down.
    pub(in crate::state) fn disk_of(&self, node: &str) -> Option<&NodeDisk> {
        self.live.loads.get(node)?.disk.as_ref()
    }

    /// The disks of all nodes that have reported one.
    pub(in crate::state) fn node_disks(&self) -> BTreeMap<String, NodeDisk> {
        let loads = self.live.loads.iter();
        loads.filter_map(|(name, load)| Some((name.clone(), load.disk.clone()?))).collect()
    }

    pub(in crate::state) fn is_below_reserve(&self, node: &str) -> bool {
        self.report_of(node).is_some_and(|report| report.disk_full)
            || self.disk_of(node).is_some_and(NodeDisk::is_below_reserve)
    }

    /// Whether a node is below its reserve, or has a stopped replica.
    pub(in crate::state) fn is_nearly_full(&self, node: &str) -> bool {
        self.is_below_reserve(node) || self.disk_of(node).is_some_and(|it| !it.stopped.is_empty())
    }

    /// Whether a live node's replica of a group is stopped.
    pub(in crate::state) fn is_stopped(&self, group: GroupId, node: &str) -> bool {
        self.disk_of(node).is_some_and(|disk| disk.stopped.binary_search(&group).is_ok())
            && self.live.shown.nodes.contains(node)
    }

    /// Whether a group has a stopped replica, and no majority without it.
    pub(in crate::state) fn needs_stopped_replica(&self, group: &GroupRecord) -> bool {
        let voters = group.voting();
        let up = voters.iter().filter(|it| self.is_up(it));
        let (stopped, running): (Vec<&&ReplicaInfo>, Vec<_>) =
            up.partition(|it| self.is_stopped(group.id, &it.node));
        !stopped.is_empty() && running.len() * 2 <= voters.len()
    }

    pub(super) fn replica_bytes(&self, node: &str, group: GroupId) -> u64 {
        self.replica_load(node, group).map_or(0, |load| load.bytes)
    }

    /// The size of the smallest current replica. The others have more garbage, which is not copied.
    fn current_bytes(&self, group: &GroupRecord) -> u64 {
        let is_current = |it: &&ReplicaInfo| {
            self.is_up(it) && !group.is_superseded(it) && !self.is_stopped(group.id, &it.node)
        };
        let current = group.voting().into_iter().filter(is_current);
        let sizes = current.filter_map(|it| Some(self.replica_load(&it.node, group.id)?.bytes));
        sizes.min().unwrap_or_else(|| self.group_size(group).value())
    }

    /// Whether a node may lack its margin. This spares the others the cost of [`State::space_of`].
    pub(super) fn may_lack_space(&self, node: &str, largest_data: u64) -> bool {
        self.disk_of(node).is_some_and(|disk| {
            let margin = NodeDisk::margin_for(disk.reserve_bytes) + largest_data / MARGIN_PARTS;
            !disk.stopped.is_empty() || disk.free_bytes < sum([disk.reserve_bytes, margin])
        })
    }

    /// The space of a node that reports its disk. `sizes` are those of all groups, in their order.
    pub(super) fn space_of(&self, node: &str, sizes: impl Iterator<Item = u64>) -> Option<Space> {
        let (disk, load) = (self.disk_of(node)?, self.live.loads.get(node)?);
        let rows = sum(load.groups.iter().map(|it| it.bytes));
        let mut space = Space {
            free: disk.free_bytes,
            reserve: disk.reserve_bytes,
            data: 0,
            rows,
            log: disk.stored_bytes.saturating_sub(rows),
            stale: Vec::new(),
            leaving: Vec::new(),
        };
        let departures = self.live.rounds.departures.iter().filter(|((name, _), _)| name == node);
        let departed: BTreeMap<GroupId, u64> =
            departures.map(|((_, group), (bytes, _))| (*group, *bytes)).collect();
        for (group, size) in self.durable.groups.values().zip(sizes) {
            let (id, bytes) = (group.id, self.replica_bytes(node, group.id));
            if let Some(replica) = group.replicas.iter().find(|it| it.node == node) {
                space.data += size;
                if self.is_stopped(id, node) {
                    let (replica, current_bytes) = (replica.id, self.current_bytes(group));
                    space.stale.push(StaleCopy { group: id, replica, bytes, current_bytes });
                }
            } else if group.former.iter().any(|it| it.node == node) {
                space.remove(id, bytes, 0);
            } else if let Some(bytes) = departed.get(&id) {
                space.free = space.free.saturating_add(*bytes);
                space.leaving.push(id);
            }
        }
        Some(space)
    }

    /// Remembers the replicas that are leaving their nodes, for [`DELETION_MS`].
    pub(super) fn note_departures(&mut self) {
        let (now_ms, mut all) = (self.live.now_ms, (*self.live.rounds.departures).clone());
        all.retain(|_, (_, seen_ms)| now_ms - *seen_ms < DELETION_MS);
        for group in self.durable.groups.values() {
            for node in group.former.iter().map(|it| &it.node) {
                all.insert((node.clone(), group.id), (self.replica_bytes(node, group.id), now_ms));
            }
        }
        self.live.rounds.departures = Arc::new(all);
    }
}
