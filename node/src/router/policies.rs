//! Derives the policy of each namespace from the map, the node's limits and the disks, and passes
//! it to the router and to the local groups whenever one of these changes.
//!
//! Invariants:
//! * The node's format level never falls, even if PD is recovered from an older map.
//! * Local groups get a new policy before the router does, so they accept what it admits.

use crate::config::Limits;
use crate::router::Places;
use crate::router::full_disks::DiskRooms;
use arc_swap::ArcSwap;
use flotilla_group::replica::Group;
use flotilla_topology::api::ClusterMap;
use flotilla_topology::ids::NamespaceId;
use flotilla_topology::policy::{DiskRoom, FormatLevel, Policy, SharedPolicy};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The node-wide inputs of all policies.
pub(super) struct Policies {
    /// The node's format level, limits and free disk space. Locked while policies are published, so
    /// that an older one never overwrites a newer one.
    node: Mutex<Policy>,
    /// The most restrictive policy: every namespace allows what it allows.
    common: SharedPolicy,
    /// The other nodes that are known to be below their disk reserve. Locked after `node`.
    full_nodes: Mutex<BTreeSet<String>>,
    /// Derived from `node`, `full_nodes` and the map.
    rooms: ArcSwap<DiskRooms>,
}

impl Default for Policies {
    fn default() -> Policies {
        let mut node = Policy::UNRESTRICTED;
        (node.level, node.shipped_level) = (FormatLevel::ONE, FormatLevel::ONE);
        Policies {
            node: Mutex::new(node),
            common: SharedPolicy::new(node),
            full_nodes: Mutex::default(),
            rooms: ArcSwap::from_pointee(DiskRooms::new(node.disk)),
        }
    }
}

fn of_namespace(
    mut policy: Policy,
    rooms: &DiskRooms,
    map: &ClusterMap,
    namespace: NamespaceId,
) -> Policy {
    let of_map = map.policy(namespace);
    policy.level = policy.level.max(of_map.level);
    let is_synced = map.namespaces.iter().any(|info| info.id == namespace && info.spec.synced);
    let peers = map.lowest_peer_level().filter(|_| is_synced);
    policy.shipped_level = peers.map_or(policy.level, |peers| peers.min(policy.level));
    policy.options = of_map.options;
    policy.loading = of_map.loading;
    policy.disk = rooms.of(namespace);
    policy
}

impl Places {
    /// The policy of a namespace. This searches the map.
    pub fn policy(&self, map: &ClusterMap, namespace: NamespaceId) -> Policy {
        of_namespace(self.common_policy(), &self.policies.rooms.load(), map, namespace)
    }

    /// The policy of a synced namespace without options; every namespace allows what it allows.
    /// This takes no lock and searches nothing.
    #[inline]
    pub fn common_policy(&self) -> Policy {
        self.policies.common.get()
    }

    /// The highest format level at which this node has seen its cluster.
    pub fn level(&self) -> FormatLevel {
        self.common_policy().level
    }

    /// Records evidence other than the map that the cluster has reached `level`.
    pub(crate) fn raise_level(&self, level: FormatLevel) {
        self.update_policies(|node| node.level = node.level.max(level));
    }

    pub(super) fn set_limits(&self, limits: &Limits) {
        self.update_policies(|node| {
            node.key_bytes_max = limits.key_bytes_max;
            node.value_bytes_max = limits.value_bytes_max;
        });
    }

    /// The room on this node's own disk.
    pub(super) fn disk_room(&self) -> DiskRoom {
        self.policies.rooms.load().own
    }

    /// Records which other nodes are known to be below their disk reserve.
    pub(crate) fn set_full_nodes(&self, nodes: BTreeSet<String>) {
        if *self.policies.full_nodes.lock() == nodes {
            return;
        }
        tracing::info!(?nodes, "the set of other nodes with a nearly full disk changed");
        self.update_policies(|_| *self.policies.full_nodes.lock() = nodes);
    }

    pub(super) fn set_disk_room(&self, room: DiskRoom) {
        self.update_policies(|node| node.disk = room);
    }

    /// Changes the node-wide inputs, and derives all policies again from the current map.
    pub(super) fn update_policies(&self, change: impl FnOnce(&mut Policy)) {
        let mut node = self.policies.node.lock();
        change(&mut node);
        let mut rooms = DiskRooms::new(node.disk);
        if let Some(map) = self.map() {
            rooms.restrict(&map, &self.policies.full_nodes.lock());
            node.level = node.level.max(map.level);
            node.shipped_level =
                map.lowest_peer_level().map_or(node.level, |it| it.min(node.level));
            node.loading = map.homes.iter().any(|home| home.is_loading(map.incarnation));
            let mut derived = BTreeMap::new();
            for info in &map.groups {
                let Some(group) = self.group(info.id) else { continue };
                let derive = || of_namespace(*node, &rooms, &map, info.namespace);
                group.policy.set(*derived.entry(info.namespace).or_insert_with(derive));
                group.set_home(map.home_of(info.namespace));
            }
        }
        let mut common = *node;
        common.disk = rooms.least();
        self.policies.rooms.store(Arc::new(rooms));
        self.policies.common.set(common);
    }

    /// Sets the policy of a newly added group.
    pub(super) fn update_policy_of(&self, group: &Group) {
        let node = self.policies.node.lock();
        let Some(map) = self.map() else { return };
        if let Some(info) = map.groups.iter().find(|info| info.id == group.context.group) {
            let rooms = self.policies.rooms.load();
            group.policy.set(of_namespace(*node, &rooms, &map, info.namespace));
            group.set_home(map.home_of(info.namespace));
        }
    }
}
