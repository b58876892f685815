//! The closed [`Gate`]s of a namespace, as this node sees them without PD. `/available` answers from
//! here, and the heartbeat takes them to the status.
//!
//! Some gates are known only where a group is led. Each node samples those, and the others get
//! them with the answer to their probe, a second or two late.

use crate::router::RoutingTable;
use flotilla_group::replica::Group;
use flotilla_topology::api::{ClosedGates, ClusterMap, NamespaceInfo, SplitRole};
use flotilla_topology::ids::NamespaceId;
use flotilla_topology::policy::DiskRoom;
use flotilla_topology::regions::{Defect, Gate, Question};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// By the name of each node, including this one, the gates that are closed in groups that it leads.
#[derive(Default)]
pub(crate) struct LeaderGates(Mutex<BTreeMap<String, ClosedGates>>);

impl LeaderGates {
    /// Replaces what is known of a node.
    pub(crate) fn set(&self, node: &str, gates: ClosedGates) {
        let mut all = self.0.lock();
        match gates.is_empty() {
            true => all.remove(node),
            false => all.insert(node.to_owned(), gates),
        };
    }

    /// Forgets the nodes that a map lacks.
    pub(crate) fn retain(&self, map: &ClusterMap) {
        self.0.lock().retain(|name, _| map.node(name).is_some());
    }

    pub(super) fn of(&self, node: &str) -> ClosedGates {
        self.0.lock().get(node).cloned().unwrap_or_default()
    }

    fn has(&self, gate: Gate, namespace: NamespaceId) -> bool {
        let all = self.0.lock();
        all.values().filter_map(|it| it.get(gate.name())).any(|ids| ids.contains(&namespace))
    }
}

/// Whether a gate that belongs to single groups is closed in this one.
fn is_closed_in(group: &Group, gate: Gate) -> bool {
    match gate {
        Gate::Split => group.is_closed_by_split() && !group.needs_refill(),
        Gate::Refill => group.needs_refill(),
        Gate::Restore => group.has_restore_lock(),
        Gate::Confirmation => group.lease.get().refuses,
        Gate::Loading | Gate::Home | Gate::Lease | Gate::Disk | Gate::SizeLimit => false,
    }
}

impl RoutingTable {
    /// What each closed gate of a namespace means for this cluster's copy.
    pub(crate) fn closed_gates(&self, map: &ClusterMap, info: &NamespaceInfo) -> Vec<Defect> {
        Gate::ALL.iter().filter_map(|gate| self.observe(*gate, map, info)).collect()
    }

    /// Samples the groups that this node leads, since a follower may lag. Returns their closed gates
    /// for the heartbeat, with the namespaces that this node finds short of disk space.
    pub(crate) fn sample_gates(&self) -> ClosedGates {
        let mut closed = ClosedGates::new();
        let Some(map) = self.map() else { return closed };
        let mut led = BTreeMap::<NamespaceId, Vec<Arc<Group>>>::new();
        for info in &map.groups {
            let group = self.group(info.id).filter(|it| it.leads());
            led.entry(info.namespace).or_default().extend(group);
        }
        for info in map.served_namespaces() {
            let groups = led.remove(&info.id).unwrap_or_default();
            for gate in Gate::ALL.iter().filter(|it| groups.iter().any(|at| is_closed_in(at, **it)))
            {
                closed.entry(gate.name().to_owned()).or_default().push(info.id);
            }
        }
        self.leader_gates.set(&self.node, closed.clone());
        for info in map.served_namespaces().filter(|info| self.lacks_disk(&map, info)) {
            closed.entry(Gate::Disk.name().to_owned()).or_default().push(info.id);
        }
        closed
    }

    fn lacks_disk(&self, map: &ClusterMap, info: &NamespaceInfo) -> bool {
        self.common_policy().disk != DiskRoom::Enough
            && self.policy(map, info.id).disk != DiskRoom::Enough
    }

    fn observe(&self, gate: Gate, map: &ClusterMap, info: &NamespaceInfo) -> Option<Defect> {
        let in_a_group = self.leader_gates.has(gate, info.id);
        match gate {
            Gate::Split => {
                let pauses = matches!(map.split_order(info.id).role, SplitRole::Pausing(_));
                (pauses || in_a_group).then_some(Defect::SplitPaused)
            }
            Gate::Refill => in_a_group.then_some(Defect::Unfilled),
            Gate::Restore => in_a_group.then_some(Defect::RestoreLocked),
            Gate::Loading => info.options.from_peers.then_some(Defect::Loading),
            Gate::Home => {
                let obstacle = self.condition(map, info)?.1.obstacle(Question::Write);
                obstacle.filter(|it| !matches!(it, Defect::NoLease | Defect::Loading))
            }
            Gate::Lease => self.unleased.lock().contains(&info.id).then_some(Defect::NoLease),
            Gate::Confirmation => in_a_group.then_some(Defect::Unconfirmed),
            Gate::Disk => self.lacks_disk(map, info).then_some(Defect::NoSpace),
            Gate::SizeLimit => map.is_over_size_limit(info.id).then_some(Defect::OverLimit),
        }
    }
}
