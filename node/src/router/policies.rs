//! Derives the policy of each namespace from the map, the node's limits and the disks, and passes
//! it to the router and to the local groups whenever one of these changes.
//!
//! Invariants:
//! * The node's format level never falls, even if PD is recovered from an older map.
//! * Local groups get a new policy before the router does, so they accept what it admits.

use crate::config::Limits;
use crate::router::RoutingTable;
use crate::router::full_disks::{DiskRooms, Disks};
use arc_swap::ArcSwap;
use flotilla_group::replica::Group;
use flotilla_topology::api::{ClusterMap, SplitOrder};
use flotilla_topology::ids::{GroupId, NamespaceId};
use flotilla_topology::policy::{DiskLevel, FormatLevel, Policy, SharedPolicy, SplitPhase};
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The node-wide inputs of all policies.
pub(super) struct Policies {
    /// The node's format level and limits. Locked while policies are published, so that an
    /// older one never overwrites a newer one.
    node: Mutex<Policy>,
    /// The most restrictive policy: every namespace allows what it allows.
    common: SharedPolicy,
    /// Locked after `node`.
    disks: Mutex<Disks>,
    /// The free space on this node's disk.
    pub(super) free_bytes: AtomicU64,
    /// Derived from `disks` and the map.
    rooms: ArcSwap<DiskRooms>,
}

impl Default for Policies {
    fn default() -> Policies {
        let mut node = Policy::UNRESTRICTED;
        (node.level, node.shipped_level) = (FormatLevel::ONE, FormatLevel::ONE);
        Policies {
            node: Mutex::new(node),
            common: SharedPolicy::new(node),
            disks: Mutex::default(),
            free_bytes: AtomicU64::new(u64::MAX),
            rooms: ArcSwap::default(),
        }
    }
}

impl Policies {
    /// Must precede the publication of a map, with `node` locked. Otherwise a command could find a
    /// new namespace that is loading, and still pass the earlier common policy.
    pub(super) fn anticipate(&self, map: &ClusterMap) {
        let mut common = self.common.get();
        common.loading |= any_is_loading(map);
        self.common.set(common);
    }
}

fn any_is_loading(map: &ClusterMap) -> bool {
    map.homes.iter().any(|home| home.is_loading(map.incarnation))
        || map.namespaces.iter().any(|info| info.options.from_peers)
}

fn of_namespace(
    mut policy: Policy,
    rooms: &DiskRooms,
    map: &ClusterMap,
    namespace: NamespaceId,
) -> Policy {
    let of_map = map.policy(namespace);
    policy.level = policy.level.max(of_map.level);
    // A child may open before this node's map shows the swap.
    let split = map.namespace(namespace).and_then(|info| info.options.split);
    let owner = split.map_or(namespace, |split| split.target);
    let is_synced = map.namespace(owner).is_some_and(|info| info.spec.synced);
    let peers = map.lowest_peer_level().filter(|_| is_synced);
    policy.shipped_level = peers.map_or(policy.level, |peers| peers.min(policy.level));
    policy.options = of_map.options;
    policy.loading = of_map.loading;
    policy.set_disks(rooms.own(), rooms.voters(namespace));
    policy.over_size_limit = map.is_over_size_limit(namespace);
    policy
}

/// The error for writes to a namespace that lacks space. A full disk comes before a size limit.
fn space_error(rooms: &DiskRooms, map: &ClusterMap, namespace: NamespaceId) -> Option<String> {
    rooms.error(namespace).or_else(|| map.size_limit_refusal(namespace))
}

/// The argument of [`Group::set_split_order`] for the groups of a namespace.
fn split_order(map: &ClusterMap, namespace: NamespaceId) -> SplitOrder {
    let split = map.namespace(namespace).and_then(|info| info.options.split);
    let pause = split.filter(|split| split.phase == SplitPhase::Pausing);
    SplitOrder { epoch: pause.map_or(map.epoch, |it| it.attempt), ..map.split_order(namespace) }
}

impl RoutingTable {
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

    /// The error for writes to a namespace whose policy lacks space.
    pub(super) fn space_error(&self, map: &ClusterMap, namespace: NamespaceId) -> Option<String> {
        space_error(&self.policies.rooms.load(), map, namespace)
    }

    /// What is known of the disks. Release it before any call that changes a policy.
    pub(crate) fn disks(&self) -> MutexGuard<'_, Disks> {
        self.policies.disks.lock()
    }

    /// The last known level of a node's disk.
    pub(crate) fn disk_level(&self, node: &str) -> DiskLevel {
        match node == self.node {
            true => self.policies.rooms.load().own(),
            false => self.disks().others.get(node).map(|it| it.level).unwrap_or_default(),
        }
    }

    /// Whether the local replica of a group may store this many bytes from its leader.
    pub(super) fn has_disk_room(&self, group: GroupId, bytes: usize) -> bool {
        let free_bytes = self.policies.free_bytes.load(Ordering::Relaxed);
        self.policies.rooms.load().has_room(group, bytes, free_bytes)
    }

    /// Records news of the disks.
    pub(crate) fn update_disks(&self, change: impl FnOnce(&mut Disks)) {
        let mut disks = self.disks();
        let before = disks.clone();
        change(&mut disks);
        let matters = *disks != before && (before.any_is_full() || disks.any_is_full());
        drop(disks);
        if matters {
            self.update_policies(|_| ());
        }
    }

    /// Changes the node-wide inputs, and derives all policies again from the current map.
    pub(super) fn update_policies(&self, change: impl FnOnce(&mut Policy)) {
        let mut node = self.policies.node.lock();
        change(&mut node);
        let map = self.map();
        let rooms = DiskRooms::derive(&self.node, &self.disks(), map.as_deref());
        if let Some(map) = map {
            node.level = node.level.max(map.level);
            node.shipped_level =
                map.lowest_peer_level().map_or(node.level, |it| it.min(node.level));
            node.loading = any_is_loading(&map);
            let mut limits = map.namespaces.iter().filter_map(|info| info.options.size_limit);
            node.over_size_limit = limits.any(|limit| limit.exceeded);
            let mut derived = BTreeMap::new();
            for info in &map.groups {
                let Some(group) = self.group(info.id) else { continue };
                let (policy, error, order) = derived.entry(info.namespace).or_insert_with(|| {
                    let error = space_error(&rooms, &map, info.namespace);
                    (
                        of_namespace(*node, &rooms, &map, info.namespace),
                        error,
                        split_order(&map, info.namespace),
                    )
                });
                group.policy.set_space_error(error.clone());
                group.policy.set(*policy);
                group.set_split_order(*order);
                group.set_home(map.home_of(info.namespace));
            }
        }
        let mut common = *node;
        common.set_disks(rooms.own(), rooms.worst_voters());
        self.policies.rooms.store(Arc::new(rooms));
        self.policies.common.set(common);
    }

    /// Sets the policy of a newly added group.
    pub(crate) fn update_policy_of(&self, group: &Group) {
        let node = self.policies.node.lock();
        let Some(map) = self.map() else { return };
        if let Some(info) = map.group(group.context.group) {
            let rooms = self.policies.rooms.load();
            group.policy.set_space_error(space_error(&rooms, &map, info.namespace));
            group.policy.set(of_namespace(*node, &rooms, &map, info.namespace));
            group.set_split_order(split_order(&map, info.namespace));
            group.set_home(map.home_of(info.namespace));
        }
    }
}
