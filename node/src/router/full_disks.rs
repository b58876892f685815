//! Decides what may be written, from the disks of this node and of each group's voters.
//!
//! A voter *counts* if its node answers and its replica runs and is current. Rules:
//! * A namespace grows only while, in each of its groups, the voters that count and are above their
//!   reserve are a majority. Without a full disk, a lost majority is no concern of this module.
//! * Below half of its reserve a replica stops appending, unless its group would then lose its
//!   majority. In that case the group has stopped growing, and needs the replica for deletes.
//!
//! Nodes probe each other's disks once a second, and ten times a second while one is short of
//! space.

use flotilla_eval::admission::DISK_FULL;
use flotilla_topology::api::{ClusterMap, GroupInfo};
use flotilla_topology::ids::{GroupId, NamespaceId};
use flotilla_topology::policy::DiskLevel;
use flotilla_topology::units::format_size;
use std::collections::{BTreeMap, BTreeSet};

/// A replica that its group needs takes appends of this size however full its disk is: those that
/// elect a leader and serve reads.
const SMALL_APPEND_BYTES: usize = 16 << 10;
/// An error names at most this many nodes for one reason.
const NAMED_NODES_MAX: usize = 5;

/// What is known of one node.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct DiskState {
    pub(crate) level: DiskLevel,
    /// The disk is close to its reserve, or below it.
    pub(crate) is_scarce: bool,
    /// The last probe failed, so the other fields are those of an earlier one.
    pub(crate) is_silent: bool,
    /// The groups whose voter on that node is not running or is behind.
    pub(crate) absent: BTreeSet<GroupId>,
}

impl DiskState {
    fn is_full(&self) -> bool {
        self.level >= DiskLevel::BelowReserve
    }

    /// Whether a group can count on this node for a majority.
    pub(crate) fn counts_in(&self, group: GroupId) -> bool {
        !self.is_silent && !self.absent.contains(&group)
    }
}

/// The disks of a cluster, as one node sees them.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Disks {
    pub(crate) own: DiskState,
    /// A node that has not been probed yet is not listed, and counts as having room.
    pub(crate) others: BTreeMap<String, DiskState>,
    /// This node's reserve, if its operator cannot configure it.
    pub(crate) fixed_reserve: Option<u64>,
}

impl Disks {
    pub(super) fn any_is_full(&self) -> bool {
        self.others.values().chain([&self.own]).any(DiskState::is_full)
    }
}

/// What follows from the disks and the map.
#[derive(Default)]
pub(super) struct DiskRooms {
    own: DiskLevel,
    /// The error while this node's own disk refuses writes.
    own_error: Option<String>,
    /// The namespaces that cannot grow, each with the level of its worst group and the error.
    restricted: BTreeMap<NamespaceId, (DiskLevel, String)>,
    /// The groups that commit without this node, if it is below half of its reserve.
    stopped: BTreeSet<GroupId>,
    /// The groups in which it is behind, if its disk is exhausted.
    behind: BTreeSet<GroupId>,
}

impl DiskRooms {
    /// The rooms on the node `me`.
    pub(super) fn derive(me: &str, disks: &Disks, map: Option<&ClusterMap>) -> DiskRooms {
        let mut rooms = DiskRooms { own: disks.own.level, ..DiskRooms::default() };
        if rooms.own == DiskLevel::Exhausted {
            rooms.behind.clone_from(&disks.own.absent);
        }
        rooms.own_error = disks.own.is_full().then(|| refusal(disks, &[me], &[]));
        let Some(map) = map.filter(|_| disks.any_is_full()) else { return rooms };
        let unknown = DiskState::default();
        let state = |node: &str| match node == me {
            true => &disks.own,
            false => disks.others.get(node).unwrap_or(&unknown),
        };
        for group in &map.groups {
            let voters = voters(map, group).into_iter().map(|node| (node, state(node)));
            let voters: Vec<_> = voters.collect();
            let counting = voters.iter().filter(|(_, it)| it.counts_in(group.id));
            let mut levels: Vec<_> = counting.map(|(_, it)| it.level).collect();
            levels.sort_unstable();
            let of_majority = levels.get(voters.len() / 2).copied();
            if of_majority.is_some_and(|level| stops(me, &disks.own, group, level)) {
                rooms.stopped.insert(group.id);
            }
            // Without a majority that counts, any voter may turn out to be part of the next one,
            // except a silent one that is being replaced.
            let stays = |node: &str| group.replicas.iter().any(|it| it.node == node);
            let possible = voters.iter().filter(|(node, it)| !it.is_silent || stays(node));
            let level = of_majority.or_else(|| possible.map(|(_, it)| it.level).max());
            if let Some(level) = level.filter(|level| *level > rooms.voters(group.namespace)) {
                let nodes = |is_so: &dyn Fn(&DiskState) -> bool| -> Vec<&str> {
                    voters.iter().filter(|(_, it)| is_so(it)).map(|(node, _)| *node).collect()
                };
                let away = nodes(&|it| !it.is_full() && !it.counts_in(group.id));
                let error = refusal(disks, &nodes(&DiskState::is_full), &away);
                rooms.restricted.insert(group.namespace, (level, error));
            }
        }
        rooms
    }

    /// The level of this node's disk.
    pub(super) fn own(&self) -> DiskLevel {
        self.own
    }

    /// The best level that a majority has in every group of the namespace.
    pub(super) fn voters(&self, namespace: NamespaceId) -> DiskLevel {
        self.restricted.get(&namespace).map(|(level, _)| *level).unwrap_or_default()
    }

    /// The same for the worst namespace.
    pub(super) fn worst_voters(&self) -> DiskLevel {
        self.restricted.values().map(|(level, _)| *level).max().unwrap_or_default()
    }

    /// The error that names the full disks, if any keeps the namespace from growing.
    pub(super) fn error(&self, namespace: NamespaceId) -> Option<String> {
        self.restricted.get(&namespace).map(|(_, error)| error).or(self.own_error.as_ref()).cloned()
    }

    /// Whether the local replica of a group may store this many bytes from its leader.
    pub(super) fn has_room(&self, group: GroupId, bytes: usize, free_bytes: u64) -> bool {
        // What a current replica gets on an exhausted disk is deletes, and not a backlog.
        let fits = || !self.behind.contains(&group) && bytes as u64 <= free_bytes / 2;
        !self.stopped.contains(&group)
            && (self.own < DiskLevel::Exhausted || bytes <= SMALL_APPEND_BYTES || fits())
    }
}

/// Whether the replica on the node `me` stops, in a group whose majority is at `of_majority`.
fn stops(me: &str, own: &DiskState, group: &GroupInfo, of_majority: DiskLevel) -> bool {
    // It is needed also while the others of a shrinking group still vote.
    let is_indispensable =
        group.replicas.len() <= 2 && group.replicas.iter().any(|it| it.node == me);
    // The others commit without it, and its backlog must not take the rest of its reserve.
    let is_stale = own.level >= DiskLevel::BelowQuarter && !own.counts_in(group.id);
    let is_spare = own.level >= DiskLevel::BelowHalf && of_majority < DiskLevel::BelowHalf;
    !is_indispensable && (is_spare || is_stale)
}

/// The nodes that may vote in a group, before or after a change of its members. A majority of them
/// is one of the old voters too. A replica that a move is adding does not vote yet, and a node
/// whose replica is being rebuilt is listed twice.
fn voters<'m>(map: &'m ClusterMap, group: &'m GroupInfo) -> BTreeSet<&'m str> {
    let replicas = group.replicas.iter().chain(&group.former);
    let voting = replicas.filter(|it| !map.placement.joining.contains(&it.id));
    voting.map(|it| it.node.as_str()).collect()
}

/// The error for writes that the disks of the nodes `full` refuse, while those `away` do not count.
fn refusal(disks: &Disks, full: &[&str], away: &[&str]) -> String {
    let names =
        |nodes: &[&str]| format!("`{}`", nodes[..nodes.len().min(NAMED_NODES_MAX)].join("`, `"));
    let limit = match disks.fixed_reserve {
        Some(bytes) => format!("delete keys, or leave it {} of disk space", format_size(bytes)),
        None => "limits.disk_reserve".to_owned(),
    };
    let mut error = format!("{DISK_FULL} on node {} ({limit})", names(full));
    if !away.is_empty() {
        error += &format!(", or until node {} is up and current", names(away));
    }
    error
}

#[cfg(test)]
mod tests {
    use super::*;
    use DiskLevel::{AboveReserve, BelowHalf, BelowReserve, Exhausted};
    use flotilla_topology::api::ReplicaInfo;
    use flotilla_topology::ids::{ClusterId, ReplicaId};
    use flotilla_topology::slot::SlotRange;

    const GROUP: GroupId = GroupId(1);
    const NAMESPACE: NamespaceId = NamespaceId(1);

    fn at(level: DiskLevel) -> DiskState {
        DiskState { level, ..DiskState::default() }
    }

    fn silent(level: DiskLevel) -> DiskState {
        DiskState { is_silent: true, ..at(level) }
    }

    /// The rooms on `n1`, for a group on `n1` to `n3`.
    fn rooms(states: [DiskState; 3]) -> DiskRooms {
        rooms_in_change(states, &[1, 2, 3], &[])
    }

    /// The same for a group with these members. `n4` is current and has room.
    fn rooms_in_change(
        [own, n2, n3]: [DiskState; 3],
        replicas: &[u64],
        former: &[u64],
    ) -> DiskRooms {
        let replica = |n: &u64| ReplicaInfo { id: ReplicaId(*n), node: format!("n{n}") };
        let group = GroupInfo {
            id: GROUP,
            namespace: NAMESPACE,
            slots: SlotRange::ALL,
            birth: Vec::new(),
            replicas: replicas.iter().map(replica).collect(),
            former: former.iter().map(replica).collect(),
            learners: Vec::new(),
            preferred_leader: "n1".into(),
            leader: None,
        };
        let map = ClusterMap { groups: vec![group], ..ClusterMap::new(ClusterId(1), "east") };
        let others = [("n2".to_owned(), n2), ("n3".to_owned(), n3)].into();
        DiskRooms::derive("n1", &Disks { own, others, fixed_reserve: None }, Some(&map))
    }

    #[test]
    fn a_voter_that_is_silent_or_behind_has_no_room() {
        let (free, full) = (at(AboveReserve), at(BelowReserve));
        let behind = DiskState { absent: [GROUP].into(), ..free.clone() };
        let level = |n2, n3| rooms([free.clone(), n2, n3]).voters(NAMESPACE);
        assert_eq!(level(at(Exhausted), free.clone()), AboveReserve);
        assert_eq!(level(silent(Exhausted), free.clone()), AboveReserve);
        assert_eq!(level(at(Exhausted), full.clone()), BelowReserve);
        assert_eq!(level(full.clone(), silent(AboveReserve)), BelowReserve);
        assert_eq!(level(full.clone(), behind), BelowReserve);
        assert_eq!(level(silent(BelowHalf), silent(AboveReserve)), BelowHalf);
        assert_eq!(level(silent(AboveReserve), silent(AboveReserve)), AboveReserve);
    }

    #[test]
    fn a_replica_stops_only_if_its_group_commits_without_it() {
        let takes = |states| {
            let rooms = rooms(states);
            [100, 1 << 20].map(|bytes| rooms.has_room(GROUP, bytes, 4 << 20))
        };
        let (free, down) = (|| at(AboveReserve), || silent(AboveReserve));
        assert_eq!(takes([at(BelowReserve), free(), free()]), [true, true]);
        assert_eq!(takes([at(BelowHalf), free(), at(BelowReserve)]), [false, false]);
        assert_eq!(takes([at(BelowHalf), free(), at(BelowHalf)]), [true, true]);
        assert_eq!(takes([at(BelowHalf), free(), down()]), [true, true]);
        assert_eq!(takes([at(Exhausted), free(), down()]), [true, true]);
        assert!(!rooms([at(Exhausted), free(), down()]).has_room(GROUP, 1 << 20, 1 << 20));
        let behind = |level| DiskState { absent: [GROUP].into(), ..at(level) };
        assert_eq!(takes([behind(Exhausted), free(), down()]), [true, false]);
        assert_eq!(takes([behind(DiskLevel::BelowQuarter), free(), at(BelowHalf)]), [false, false]);
    }

    #[test]
    fn a_replica_that_a_change_of_members_needs_does_not_stop() {
        let (free, half) = (|| at(AboveReserve), || at(BelowHalf));
        for (states, replicas, former) in [
            ([half(), half(), free()], &[3][..], &[1, 2][..]),
            ([half(), free(), free()], &[1], &[2, 3]),
            ([half(), silent(AboveReserve), free()], &[1, 3, 4], &[2]),
        ] {
            assert!(
                rooms_in_change(states, replicas, former).has_room(GROUP, 100, 0),
                "{replicas:?}"
            );
        }
        let replaced = [free(), silent(Exhausted), silent(AboveReserve)];
        assert_eq!(rooms_in_change(replaced, &[1, 3, 4], &[2]).voters(NAMESPACE), AboveReserve);
    }

    #[test]
    fn an_error_names_the_nodes_and_only_settings_that_exist() {
        let error = rooms([at(AboveReserve), at(BelowHalf), silent(AboveReserve)]).error(NAMESPACE);
        let cause = "on node `n2` (limits.disk_reserve), or until node `n3` is up and current";
        assert_eq!(error, Some(format!("{DISK_FULL} {cause}")));
        let disks = Disks { own: at(BelowHalf), fixed_reserve: Some(1 << 29), ..Disks::default() };
        let error = DiskRooms::derive("n1", &disks, None).error(NAMESPACE).unwrap();
        assert!(error.ends_with("`n1` (delete keys, or leave it 512.0 MiB of disk space)"));
    }
}
