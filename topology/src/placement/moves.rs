//! Plans changes to the replicas of existing groups: off a node, to another count or placement,
//! and towards even sizes (`balance`).
//!
//! Invariants:
//! * No change gives a datacenter a majority of a group, or narrows a group to fewer datacenters
//!   than it could have. Both are judged over the datacenters that its namespace allows.
//! * Balancing terminates: each move spreads its group more evenly over datacenters, or keeps that
//!   spread and lowers the sum of the squared node weights.

mod balance;

use super::Host;
use super::disks::{Disks, NoRoom};
use super::weights::{Measure, VALUE_MAX, Weights};
use crate::api::Placement;
use crate::ids::NamespaceId;
use std::collections::{BTreeMap, BTreeSet};

/// Groups of at most this size weigh the same. A higher floor lets empty groups displace data.
const SIZE_FLOOR: u64 = 2 << 20;
/// The error of a size that never causes a move, besides its measured swing.
const SIZE_TOLERANCE_PER_MILLE: i64 = 25;

/// What a planner evens out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Balancing {
    /// The numbers of replicas. Sizes matter only for disk space.
    ByCount,
    /// Bytes, if the difference is large enough to start.
    AtRest,
    /// Bytes, down to half of that difference, because moves have started.
    UnderWay,
}

/// A group as the planner sees it.
#[derive(Debug, Clone)]
pub struct Members<'a> {
    /// The group's namespace.
    pub namespace: NamespaceId,
    /// The nodes of its replicas.
    pub nodes: Vec<&'a str>,
    /// Nodes that still run a former replica, and so cannot take a new one.
    pub former: Vec<&'a str>,
    /// The node that should lead.
    pub leader: &'a str,
    /// Its namespace's placement.
    pub placement: &'a Placement,
}

impl<'a> Members<'a> {
    fn after(&self, change: &Change<'a>) -> Vec<&'a str> {
        let staying = self.nodes.iter().filter(|node| !change.remove.contains(node));
        staying.chain(&change.add).copied().collect()
    }
}

/// One change of a group's voters, by node.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Change<'a> {
    /// Nodes that get a replica.
    pub add: Vec<&'a str>,
    /// Nodes that lose theirs.
    pub remove: Vec<&'a str>,
}

/// Why a group cannot be changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CannotMove {
    /// No node could take a replica.
    #[error(
        "every live node that may hold its replicas has one already: add a node, or lower the \
         replica count with `flotilla namespace alter`"
    )]
    NoFreeNode,
    /// One datacenter would hold a majority although three or more are allowed.
    #[error(
        "datacenter `{0}` would hold a majority of its replicas, so its loss would stop the \
         group: add a node in another datacenter"
    )]
    Majority(String),
    /// The group would span fewer datacenters than it could.
    #[error(
        "its replicas would span {have} of {possible} datacenters: add a node where one is \
         missing, or allow fewer with `flotilla namespace alter`"
    )]
    Narrow {
        /// Datacenters that they would span.
        have: usize,
        /// Datacenters that they should span.
        possible: usize,
    },
}

/// How far a set of replicas is from the spread rule. All zero if the rule holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
struct Fault {
    /// Replicas by which the fullest datacenter exceeds a minority.
    excess: usize,
    /// Datacenters that should have a replica and have none.
    missing: usize,
}

/// Chooses nodes, and counts the changes that it is told of towards their loads.
pub struct Planner<'a> {
    hosts: BTreeMap<&'a str, &'a Host>,
    /// The nodes that can take replicas, by datacenter. A datacenter without any is listed too.
    datacenters: BTreeMap<&'a str, Vec<&'a str>>,
    loads: BTreeMap<&'a str, usize>,
    /// The loads by namespace. Groups of one namespace tend to be of one size.
    shares: BTreeMap<(NamespaceId, &'a str), usize>,
    weights: Weights<'a>,
    disks: Disks,
}

impl<'a> Planner<'a> {
    /// A planner for all `groups` of a cluster. Only hosts that are `alive` get replicas.
    pub fn new(hosts: &'a [Host], groups: &[Members<'a>]) -> Planner<'a> {
        Planner::with_sizes(hosts, groups, &[], Disks::default(), Balancing::AtRest)
    }

    /// The same with the `sizes` of the groups, in their order. Methods that take no size treat
    /// their group as empty.
    pub fn with_sizes(
        hosts: &'a [Host],
        groups: &[Members<'a>],
        sizes: &[Measure],
        disks: Disks,
        balancing: Balancing,
    ) -> Planner<'a> {
        let floor = if balancing == Balancing::ByCount { 2 * VALUE_MAX } else { SIZE_FLOOR };
        let under_way = balancing == Balancing::UnderWay;
        let mut planner = Planner {
            hosts: hosts.iter().map(|host| (host.name.as_str(), host)).collect(),
            datacenters: BTreeMap::new(),
            loads: BTreeMap::new(),
            shares: BTreeMap::new(),
            weights: Weights::new(floor, SIZE_TOLERANCE_PER_MILLE, under_way),
            disks,
        };
        for host in hosts {
            let nodes = planner.datacenters.entry(&host.datacenter).or_default();
            nodes.extend(host.alive.then_some(host.name.as_str()));
        }
        for (index, group) in groups.iter().enumerate() {
            let size = sizes.get(index).copied().unwrap_or_default();
            group.nodes.iter().for_each(|node| planner.count(group.namespace, size, node, 1));
        }
        planner
    }

    /// Makes a change to `group`, and to the loads that later choices go by.
    pub fn apply(&mut self, group: &mut Members<'a>, change: &Change<'a>) {
        self.apply_sized(group, Measure::default(), change);
    }

    /// As [`Planner::apply`]. A replica that leaves frees no disk space until it is deleted.
    pub fn apply_sized(&mut self, group: &mut Members<'a>, size: Measure, change: &Change<'a>) {
        for node in &change.add {
            self.count(group.namespace, size, node, 1);
            self.disks.reserve(node, size.value());
        }
        change.remove.iter().for_each(|node| self.count(group.namespace, size, node, -1));
        group.nodes = group.after(change);
    }

    /// Moves a group's replica off a node.
    pub fn evacuate(&self, group: &Members<'a>, node: &'a str) -> Result<Change<'a>, CannotMove> {
        self.evacuate_sized(group, Measure::default(), node)
    }

    /// As [`Planner::evacuate`]. If the spread rule leaves only disks without room, the change
    /// fails [`Planner::check_disks`].
    pub fn evacuate_sized(
        &self,
        group: &Members<'a>,
        size: Measure,
        node: &'a str,
    ) -> Result<Change<'a>, CannotMove> {
        self.fill(group, size, Change { add: Vec::new(), remove: vec![node] }, 1)
    }

    /// Refuses a change that would fill a disk.
    pub fn check_disks(&self, size: Measure, change: &Change<'a>) -> Result<(), NoRoom> {
        change.add.iter().try_for_each(|node| self.disks.check(node, size.value()))
    }

    /// The next change towards `replicas` replicas within the group's placement; `None` if it has
    /// arrived.
    pub fn conform(
        &self,
        group: &Members<'a>,
        replicas: usize,
    ) -> Option<Result<Change<'a>, CannotMove>> {
        self.conform_sized(group, Measure::default(), replicas)
    }

    /// As [`Planner::conform`]. The change may fail [`Planner::check_disks`].
    pub fn conform_sized(
        &self,
        group: &Members<'a>,
        size: Measure,
        replicas: usize,
    ) -> Option<Result<Change<'a>, CannotMove>> {
        if group.nodes.len() > replicas {
            return Some(Ok(self.shrink(group, replicas)));
        }
        let mut nodes = group.nodes.iter();
        if let Some(node) = nodes.find(|node| !group.placement.allows(self.datacenter(node))) {
            return Some(self.evacuate_sized(group, size, node));
        }
        if group.nodes.len() < replicas {
            return Some(self.fill(group, size, Change::default(), replicas - group.nodes.len()));
        }
        self.reach_leader_datacenter(group, size).map(Ok)
    }

    /// Refuses a group that breaks the spread rule.
    pub fn check(&self, group: &Members<'a>) -> Result<(), CannotMove> {
        self.refuse_worse(group, &group.nodes, Fault::default())
    }

    /// The most useful move among `groups`, which have the keys `K`; `None` if they are balanced.
    pub fn balance<'g, K>(
        &self,
        groups: impl Iterator<Item = (K, &'g Members<'a>)>,
    ) -> Option<(K, Change<'a>)>
    where
        'a: 'g,
    {
        self.balance_sized(groups.map(|(key, group)| (key, group, Measure::default())))
    }

    /// About how many moves even out the nodes within each datacenter.
    pub fn imbalance(&self) -> usize {
        let moves = |nodes: &Vec<&str>| {
            let loads = || nodes.iter().map(|node| self.load(node));
            let (total, count) = (loads().sum::<usize>(), nodes.len().max(1));
            let lacking: usize = loads().map(|load| (total / count).saturating_sub(load)).sum();
            lacking.max(loads().map(|load| load.saturating_sub(total.div_ceil(count))).sum())
        };
        self.datacenters.values().map(moves).sum()
    }

    /// Adds `more` nodes to a change: ones with room on their disks, if the spread rule allows.
    fn fill(
        &self,
        group: &Members<'a>,
        size: Measure,
        change: Change<'a>,
        more: usize,
    ) -> Result<Change<'a>, CannotMove> {
        self.fill_within(&self.disks, group, size, change.clone(), more)
            .or_else(|_| self.fill_within(&Disks::default(), group, size, change, more))
    }

    /// Takes each node from the emptiest datacenter that has a free one.
    fn fill_within(
        &self,
        disks: &Disks,
        group: &Members<'a>,
        size: Measure,
        mut change: Change<'a>,
        more: usize,
    ) -> Result<Change<'a>, CannotMove> {
        for _ in 0..more {
            let counts = self.counts(&group.after(&change));
            let allowed = self.datacenters.iter().filter(|(name, _)| group.placement.allows(name));
            let nodes = allowed.flat_map(|(_, nodes)| nodes.iter().copied());
            let free = nodes.filter(|node| is_free(group, node) && !change.add.contains(node));
            let free = free.filter(|node| disks.check(node, size.value()).is_ok());
            let best = free.min_by_key(|&node| {
                let datacenter = self.datacenter(node);
                let count = counts.get(datacenter).copied().unwrap_or(0);
                let for_leader =
                    count == 0 && group.placement.leader_datacenter.as_deref() == Some(datacenter);
                (count, !for_leader, self.rank(node, size), self.share(group.namespace, node), node)
            });
            change.add.push(best.ok_or(CannotMove::NoFreeNode)?);
        }
        self.refuse_worse(group, &group.after(&change), self.fault(group, &group.nodes))?;
        Ok(change)
    }

    /// Keeps the `replicas` nodes that are spread best, and among those the most useful ones.
    fn shrink(&self, group: &Members<'a>, replicas: usize) -> Change<'a> {
        // A group has at most five replicas, so all subsets can be tried.
        let subset = |mask: u32| -> Vec<&'a str> {
            let nodes = group.nodes.iter().enumerate();
            nodes.filter(|(n, _)| mask & (1 << n) != 0).map(|(_, node)| *node).collect()
        };
        let masks =
            (0..1u32 << group.nodes.len()).filter(|it| it.count_ones() as usize == replicas);
        let kept = masks.map(subset).min_by_key(|kept| {
            let counts = self.counts(kept);
            let unwanted = |node: &&&str| {
                let host = self.hosts.get(**node);
                !host.is_some_and(|host| host.alive && group.placement.allows(&host.datacenter))
                    || self.disks.is_nearly_full(node)
            };
            let wanted_leader = group.placement.leader_datacenter.as_deref();
            (
                self.fault(group, kept),
                kept.iter().filter(unwanted).count(),
                wanted_leader.is_some_and(|datacenter| !counts.contains_key(datacenter)),
                !kept.contains(&group.leader),
                kept.iter().map(|node| self.weights.total(node).weight).sum::<i64>(),
            )
        });
        let kept = kept.unwrap_or_default();
        let remove = group.nodes.iter().copied().filter(|node| !kept.contains(node)).collect();
        Change { add: Vec::new(), remove }
    }

    /// Moves a replica into the leaders' datacenter, if the group has none there and a node is
    /// free. That never worsens the spread.
    fn reach_leader_datacenter(&self, group: &Members<'a>, size: Measure) -> Option<Change<'a>> {
        let wanted = group.placement.leader_datacenter.as_deref()?;
        let counts = self.counts(&group.nodes);
        let nodes = self.datacenters.get(wanted).filter(|_| !counts.contains_key(wanted))?;
        let free = nodes.iter().copied().filter(|node| is_free(group, node));
        let free = free.filter(|node| !self.disks.is_nearly_full(node));
        let to = free.min_by_key(|&node| (self.rank(node, size), node))?;
        let nodes = group.nodes.iter().copied();
        let from =
            nodes.max_by_key(|&node| (counts[self.datacenter(node)], self.rank(node, size)))?;
        Some(Change { add: vec![to], remove: vec![from] })
    }

    fn refuse_worse(
        &self,
        group: &Members<'a>,
        nodes: &[&'a str],
        before: Fault,
    ) -> Result<(), CannotMove> {
        let (after, counts) = (self.fault(group, nodes), self.counts(nodes));
        if after.excess > before.excess {
            let fullest = counts.iter().max_by_key(|(_, count)| **count).map(|(name, _)| *name);
            return Err(CannotMove::Majority(fullest.unwrap_or_default().to_owned()));
        }
        if after.missing > before.missing {
            let have = counts.len();
            return Err(CannotMove::Narrow { have, possible: have + after.missing });
        }
        Ok(())
    }

    fn fault(&self, group: &Members<'a>, nodes: &[&'a str]) -> Fault {
        let allowed = self.datacenters.keys().filter(|name| group.placement.allows(name)).count();
        let counts = self.counts(nodes);
        let fullest = counts.values().copied().max().unwrap_or(0);
        let can_survive = allowed >= 3 && nodes.len() >= 3;
        Fault {
            excess: if can_survive { fullest.saturating_sub(nodes.len() / 2) } else { 0 },
            missing: nodes.len().min(allowed).saturating_sub(counts.len()),
        }
    }

    /// The datacenters of all hosts.
    pub fn datacenters(&self) -> BTreeSet<&'a str> {
        self.datacenters.keys().copied().collect()
    }

    /// The datacenter of a node; empty for an unknown one.
    pub fn datacenter(&self, node: &str) -> &'a str {
        self.hosts.get(node).copied().map_or("", |host| host.datacenter.as_str())
    }

    fn counts(&self, nodes: &[&'a str]) -> BTreeMap<&'a str, usize> {
        let mut counts = BTreeMap::new();
        nodes.iter().for_each(|node| *counts.entry(self.datacenter(node)).or_default() += 1);
        counts
    }

    /// Orders nodes from the emptiest to the fullest, for a group of this size.
    fn rank(&self, node: &str, size: Measure) -> (bool, (i64, i64)) {
        let is_full = self.disks.check(node, size.value()).is_err();
        (is_full, self.weights.rank(node, self.weights.is_light(size)))
    }

    fn load(&self, node: &str) -> usize {
        self.loads.get(node).copied().unwrap_or(0)
    }

    fn share(&self, namespace: NamespaceId, node: &'a str) -> usize {
        self.shares.get(&(namespace, node)).copied().unwrap_or(0)
    }

    fn count(&mut self, namespace: NamespaceId, size: Measure, node: &'a str, by: isize) {
        self.weights.count(node, size, by as i64);
        let load = self.loads.entry(node).or_default();
        *load = load.saturating_add_signed(by);
        let share = self.shares.entry((namespace, node)).or_default();
        *share = share.saturating_add_signed(by);
    }
}

fn is_free(group: &Members<'_>, node: &str) -> bool {
    !group.nodes.contains(&node) && !group.former.contains(&node)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Nodes whose datacenter is the first letter of their name.
    fn hosts(names: &str) -> Vec<Host> {
        let host = |name: &str| Host {
            name: name.to_owned(),
            datacenter: name[..1].to_owned(),
            alive: true,
            replicas: 0,
        };
        names.split(' ').map(host).collect()
    }

    fn group<'a>(nodes: &'a str, placement: &'a Placement) -> Members<'a> {
        let nodes: Vec<&str> = nodes.split(' ').collect();
        Members { namespace: NamespaceId(1), leader: nodes[0], nodes, former: vec![], placement }
    }

    #[test]
    fn a_replica_leaves_only_if_the_spread_survives() {
        let anywhere = Placement::default();
        let target = |nodes: &str, members: &str, from: &str| {
            let (hosts, group) = (hosts(nodes), group(members, &anywhere));
            let change = Planner::new(&hosts, &[]).evacuate(&group, from);
            change.map(|change| change.add.join(" "))
        };
        assert_eq!(target("a1 a2 b1 c1 c2", "a1 b1 c1", "c1"), Ok("c2".into()));
        assert_eq!(target("a1 a2 b1 c1", "a1 b1 c1", "c1"), Err(CannotMove::Majority("a".into())));
        let narrow = CannotMove::Narrow { have: 1, possible: 2 };
        assert_eq!(target("a1 a2 a3 b1", "a1 a2 b1", "b1"), Err(narrow));
        assert_eq!(target("a1 a2 a3", "a1 a2 a3", "a1"), Err(CannotMove::NoFreeNode));
    }

    #[test]
    fn a_shrinking_group_stays_in_all_datacenters_and_keeps_its_leader() {
        let (hosts, anywhere) = (hosts("a1 a2 b1 b2 c1"), Placement::default());
        let mut group = group("b2 a1 a2 b1 c1", &anywhere);
        let mut planner = Planner::new(&hosts, std::slice::from_ref(&group));
        let change = planner.conform(&group, 3).unwrap().unwrap();
        planner.apply(&mut group, &change);
        assert_eq!(group.nodes, ["b2", "a1", "c1"]);
        assert_eq!(planner.conform(&group, 3), None);
    }

    #[test]
    fn balancing_reaches_a_new_datacenter_and_evens_out_the_nodes() {
        let (hosts, anywhere) = (hosts("a1 a2 a3 b1 c1 c2"), Placement::default());
        let mut groups = vec![group("a1 a2 b1", &anywhere); 12];
        let mut planner = Planner::new(&hosts, &groups);
        let mut moves = 0;
        while let Some((index, change)) = planner.balance(groups.iter().enumerate()) {
            planner.apply(&mut groups[index], &change);
            moves += 1;
        }
        assert!(groups.iter().all(|group| planner.check(group).is_ok()));
        let loads: Vec<usize> = hosts.iter().map(|host| planner.load(&host.name)).collect();
        assert_eq!((loads, moves), (vec![4, 4, 4, 12, 6, 6], 16));
        assert_eq!(planner.imbalance(), 0);
    }
}
