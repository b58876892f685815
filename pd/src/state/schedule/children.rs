//! Places the new groups of a split, the *children*, by their expected sizes: each counts as the
//! share of its parent that the command has measured, or else as an equal one. The parents take
//! disk space, but have no weight in the balance, because they are deleted afterwards.

use crate::state::durable::GroupRecord;
use crate::state::namespaces::Placed;
use crate::state::{PARTITIONS_MAX, State};
use flotilla_topology::api::{NamespaceInfo, OperationKind};
use flotilla_topology::ids::GroupId;
use flotilla_topology::placement::{
    Balancing, GroupLeader, Host, Measure, Members, Planner, spread_leaders,
};
use flotilla_topology::policy::SplitPhase;

impl State {
    /// Chooses the nodes and the preferred leader of each child, or says why there are none.
    pub(in crate::state) fn place_children(
        &self,
        target: &NamespaceInfo,
        partitions: u32,
    ) -> Result<Vec<Placed>, String> {
        let alter = OperationKind::Alter { namespace: target.spec.name.clone() };
        if let Some(id) = self.schedule().running(&alter) {
            return Err(format!(
                "operation {id} ({alter}) must end first: see `flotilla operations`"
            ));
        }
        let (hosts, placement) = (self.targets(), self.durable.placement(target.id));
        let mut planner = self.planner_without(&hosts, target);
        let (each, replicas) = (partitions / target.spec.partitions, target.spec.replicas);
        let (mut placed, mut choices) = (Vec::new(), Vec::new());
        for parent in self.groups_in(target.id) {
            let Some(load) = self.group_load(parent) else {
                return Err(format!("the size of group {} is unknown: start its nodes", parent.id));
            };
            for _ in 0..each {
                let bytes = self.child_bytes(target, partitions, placed.len(), load.bytes);
                // With a size of 0, a child would fit on a disk whose space is unknown.
                let size = Measure::new(bytes.max(1), 0);
                let (nodes, former) = (Vec::new(), Vec::new());
                let mut child =
                    Members { namespace: target.id, nodes, former, leader: "", placement };
                let change = planner
                    .conform_sized(&child, size, usize::from(replicas))
                    .expect("a group without replicas needs some")
                    .map_err(|why| self.lack_of_nodes(replicas.into(), &why))?;
                planner
                    .check_disks(size, &change)
                    .map_err(|why| format!("there is no room for the second copy: {why}"))?;
                planner.apply_sized(&mut child, size, &change);
                let nodes = Vec::from_iter(child.nodes.iter().map(|node| (*node).to_owned()));
                let voters = self.leader_candidates(target.id, nodes.iter());
                let group = GroupId(placed.len() as u32);
                choices.push(GroupLeader { group, voters, preferred: None });
                placed.push(nodes);
            }
        }
        // Every child is on live nodes, so each gets a leader.
        let leaders = spread_leaders(&hosts, &choices).into_values();
        Ok(placed
            .into_iter()
            .zip(leaders)
            .map(|(nodes, leader)| Placed { nodes, leader })
            .collect())
    }

    /// The planner advises adding nodes, which is needless if some are only down.
    fn lack_of_nodes(&self, replicas: usize, why: &dyn std::fmt::Display) -> String {
        let lack = format!("a new group needs {replicas} live nodes, but");
        match self.durable.nodes.keys().find(|name| !self.live.shown.nodes.contains(*name)) {
            Some(name) => format!("{lack} node `{name}` is down: start or replace it first"),
            None => format!("{lack} {why}"),
        }
    }

    /// A planner that weighs the groups of all other namespaces, and uses only known disk space.
    fn planner_without<'a>(&'a self, hosts: &'a [Host], target: &NamespaceInfo) -> Planner<'a> {
        let all = self.durable.members().into_iter().zip(self.durable.groups.values());
        let others = all.filter(|(_, group)| group.namespace != target.id);
        let (members, sizes): (Vec<_>, Vec<_>) =
            others.map(|(members, group)| (members, self.group_size(group))).unzip();
        let mut disks = self.disks();
        for host in hosts {
            if self.live.loads.get(&host.name).is_none_or(|load| load.spare_bytes.is_none()) {
                disks.insert(&host.name, None);
            }
        }
        Planner::with_sizes(hosts, &members, &sizes, disks, Balancing::AtRest)
    }

    /// The size that a child will have once it is filled; `None` for any other group.
    pub(in crate::state) fn final_child_bytes(&self, group: &GroupRecord) -> Option<u64> {
        let staging = self.durable.namespaces.get(&group.namespace)?;
        let split = staging.info.options.split.filter(|it| it.phase != SplitPhase::Swapped)?;
        let target = self.durable.namespaces.get(&split.target)?;
        let each = staging.info.spec.partitions.checked_div(target.info.spec.partitions)?;
        let index = group.id.0 - staging.first_group.0;
        let parent = GroupId(target.first_group.0 + index.checked_div(each)?);
        let bytes = self.group_size(self.durable.groups.get(&parent)?).value();
        Some(self.child_bytes(&target.info, staging.info.spec.partitions, index as usize, bytes))
    }

    /// Keeps the sizes that came with a request, unless there are none.
    pub(in crate::state) fn note_child_sizes(&mut self, name: &str, sizes: Vec<u64>) {
        if let Some(target) = self.map.namespace_named(name)
            && (1..=PARTITIONS_MAX as usize).contains(&sizes.len())
        {
            self.live.child_sizes.insert(target.id, sizes.into());
        }
    }

    /// The measured sizes of the children, if they are for this many.
    pub(in crate::state) fn measured_children(
        &self,
        target: &NamespaceInfo,
        partitions: u32,
    ) -> Option<&[u64]> {
        let sizes = self.live.child_sizes.get(&target.id)?;
        (sizes.len() == partitions as usize).then_some(sizes)
    }

    /// The part of its parent's bytes that the child with this index gets.
    fn child_bytes(
        &self,
        target: &NamespaceInfo,
        partitions: u32,
        index: usize,
        parent_bytes: u64,
    ) -> u64 {
        let each = (partitions / target.spec.partitions) as usize;
        let measured = self.measured_children(target, partitions).and_then(|sizes| {
            let siblings = sizes.chunks(each).nth(index / each)?;
            let sum = siblings.iter().map(|it| u128::from(*it)).sum();
            (u128::from(parent_bytes) * u128::from(sizes[index])).checked_div(sum)
        });
        measured.map_or(parent_bytes / each as u64, |bytes| bytes as u64)
    }
}
