//! The disk room of each namespace, from this node's disk and those of the voters.
//!
//! A replica stores what its group commits, and its node exits when the disk is full. A group
//! survives that on a minority, so a namespace stops growing once it could happen to more.

use flotilla_topology::api::{ClusterMap, GroupInfo};
use flotilla_topology::ids::NamespaceId;
use flotilla_topology::policy::DiskRoom;
use std::collections::BTreeSet;

pub(super) struct DiskRooms {
    /// The room on this node's disk.
    pub(super) own: DiskRoom,
    /// The namespaces with a group in which the voters that have room are no majority.
    restricted: BTreeSet<NamespaceId>,
}

impl DiskRooms {
    pub(super) fn new(own: DiskRoom) -> DiskRooms {
        DiskRooms { own, restricted: BTreeSet::new() }
    }

    /// Restricts the namespaces that depend on `full_nodes`. All other nodes count as having room.
    pub(super) fn restrict(&mut self, map: &ClusterMap, full_nodes: &BTreeSet<String>) {
        let lacks_room = |group: &&GroupInfo| {
            let replicas = group.replicas.iter().chain(&group.former);
            let voters = replicas.filter(|it| !map.placement.joining.contains(&it.id));
            let full = voters.clone().filter(|it| full_nodes.contains(&it.node)).count();
            full > 0 && full * 2 >= voters.count()
        };
        self.restricted.extend(map.groups.iter().filter(lacks_room).map(|group| group.namespace));
    }

    pub(super) fn of(&self, namespace: NamespaceId) -> DiskRoom {
        self.room(self.restricted.contains(&namespace))
    }

    /// The room that every namespace has.
    pub(super) fn least(&self) -> DiskRoom {
        self.room(!self.restricted.is_empty())
    }

    /// The disks of other nodes never forbid deletes, which are the way to free them.
    fn room(&self, is_restricted: bool) -> DiskRoom {
        if is_restricted && self.own == DiskRoom::Enough { DiskRoom::ForDeletes } else { self.own }
    }
}
