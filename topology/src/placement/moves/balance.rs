//! Chooses the optional moves: those that even out the bytes of the nodes, or free space on one.
//!
//! A group weighs its compressed data files, as the median of its replicas, measured every 10 s,
//! and at least 2 MiB. It moves if two nodes differ by more than its weight plus a margin: 10 % of
//! their mean weight to start, and 5 % to continue. Sizes that have fallen lately, as with
//! compactions, widen the margin. If every group is too large for the difference, a larger one is
//! swapped for a smaller one, unless `schedule.moves_max` is 1.
//!
//! While all groups have at most 1 MiB, the nodes of each datacenter end within one replica of each
//! other, and among equal choices the groups of each namespace are spread. A target must keep room
//! for its data to grow by a quarter, or by about a sixth if the move frees space.

use super::{Change, Members, Planner, SIZE_FLOOR, is_free};
use crate::placement::disks::{Disks, NoRoom};
use crate::placement::weights::{Measure, gain};
use std::collections::BTreeMap;

/// A swap is sought among this many of the fullest and of the emptiest nodes of each datacenter...
const SWAP_NODES_MAX: usize = 4;
/// ...and among this many groups of each node.
const SWAP_GROUPS_MAX: usize = 32;

/// Ranks a move: it spreads its group, evens out the nodes, spreads its namespace, and spares the
/// leader.
type Merit = (bool, (bool, i128), isize, bool);

/// The nodes of each datacenter, the best target first.
type Targets<'a> = BTreeMap<&'a str, Vec<&'a str>>;

impl<'a> Planner<'a> {
    /// As [`Planner::balance`], for groups with sizes. It passes over disks without room.
    pub fn balance_sized<'g, K>(
        &self,
        groups: impl Iterator<Item = (K, &'g Members<'a>, Measure)>,
    ) -> Option<(K, Change<'a>)>
    where
        'a: 'g,
    {
        self.best_of(groups, &self.disks)
    }

    /// The group whose move would be the most useful one, if only a disk prevents that move.
    pub fn blocked_by_disk<'g, K>(
        &self,
        groups: impl Iterator<Item = (K, &'g Members<'a>, Measure)>,
    ) -> Option<(K, NoRoom)>
    where
        'a: 'g,
    {
        let groups = groups.map(|(key, group, size)| ((key, size), group, size));
        let ((key, size), change) = self.best_of(groups, &Disks::default())?;
        Some((key, self.check_growth(&self.disks, change.add[0], size).err()?))
    }

    /// Moves a replica off a node that is short of space, under the datacenter rules of balancing.
    /// The target keeps room for its data to grow by more than an eighth, so that the move does not
    /// make it short of space in turn.
    pub fn free_space(
        &self,
        group: &Members<'a>,
        size: Measure,
        from: &'a str,
    ) -> Option<Change<'a>> {
        let has_room = |node: &str| {
            let growth = self.weights.total(node).value.unsigned_abs() / 8;
            self.disks.check(node, size.value().max(SIZE_FLOOR) + growth).is_ok()
        };
        let nodes = self.datacenters.values().flatten().copied();
        let able = nodes.filter(|node| is_free(group, node) && has_room(node));
        let ranked =
            able.filter_map(|to| Some((!self.spreads(group, from, to)?, self.rank(to, size), to)));
        ranked.min().map(|(.., to)| step(from, to))
    }

    /// Two opposite moves that even out two nodes whose difference is too small for any one group.
    /// They must start together, because either one alone would be undone.
    pub fn swap<'g, K: Copy>(
        &self,
        groups: impl Iterator<Item = (K, &'g Members<'a>, Measure)>,
    ) -> Option<[(K, Change<'a>); 2]>
    where
        'a: 'g,
    {
        let groups: Vec<_> = groups.filter(|(_, _, size)| !self.weights.is_light(*size)).collect();
        let movable = |from: &'a str, to: &'a str| -> Vec<(K, i64)> {
            let able = groups.iter().filter(|(_, group, size)| {
                group.nodes.contains(&from)
                    && is_free(group, to)
                    && self.spreads(group, from, to).is_some()
                    && self.check_growth(&self.disks, to, *size).is_ok()
            });
            let weighed = able.map(|(key, _, size)| (*key, self.weights.weight(*size)));
            weighed.take(SWAP_GROUPS_MAX).collect()
        };
        let targets = self.targets(false);
        let (mut best, mut most) = (None, 0);
        for &from in targets.values().flat_map(|nodes| nodes.iter().rev().take(SWAP_NODES_MAX)) {
            for &to in targets.values().flat_map(|nodes| nodes.iter().take(SWAP_NODES_MAX)) {
                let (gap, noise) = self.weights.gap(from, to);
                if gap <= 2 * noise {
                    continue;
                }
                let returning = movable(to, from);
                for (larger, out) in movable(from, to) {
                    for &(smaller, back) in &returning {
                        let net = out - back;
                        if net.min(gap - net) > noise && gain(net, gap) > most {
                            most = gain(net, gap);
                            best = Some([(larger, step(from, to)), (smaller, step(to, from))]);
                        }
                    }
                }
            }
        }
        best
    }

    fn best_of<'g, K>(
        &self,
        groups: impl Iterator<Item = (K, &'g Members<'a>, Measure)>,
        disks: &Disks,
    ) -> Option<(K, Change<'a>)>
    where
        'a: 'g,
    {
        let (for_light, for_others) = (self.targets(true), self.targets(false));
        let mut best: Option<(Merit, K, Change<'a>)> = None;
        for (key, group, size) in groups {
            let targets = if self.weights.is_light(size) { &for_light } else { &for_others };
            if let Some((merit, from, to)) = self.best_move(group, size, targets, disks)
                && best.as_ref().is_none_or(|(most, _, _)| merit > *most)
            {
                best = Some((merit, key, step(from, to)));
            }
        }
        best.map(|(_, key, change)| (key, change))
    }

    fn targets(&self, is_light: bool) -> Targets<'a> {
        let mut targets = self.datacenters.clone();
        for nodes in targets.values_mut() {
            nodes.sort_by_key(|&node| (self.weights.rank(node, is_light), node));
        }
        targets
    }

    fn best_move(
        &self,
        group: &Members<'a>,
        size: Measure,
        targets: &Targets<'a>,
        disks: &Disks,
    ) -> Option<(Merit, &'a str, &'a str)> {
        let share = |node: &'a str| self.share(group.namespace, node) as isize;
        let mut best = None;
        for nodes in targets.values() {
            let mut free = nodes.iter().copied().filter(|node| is_free(group, node));
            let Some(to) = free.find(|node| self.check_growth(disks, node, size).is_ok()) else {
                continue;
            };
            for &from in &group.nodes {
                let Some(spreads) = self.spreads(group, from, to) else { continue };
                let (helps, evens) = self.weights.judge(size, from, to);
                if spreads || helps {
                    let merit = (spreads, evens, share(from) - share(to), from != group.leader);
                    best = best.max(Some((merit, from, to)));
                }
            }
        }
        best
    }

    /// Whether a move spreads its group further; `None` if the datacenter rules forbid it.
    fn spreads(&self, group: &Members<'a>, from: &str, to: &str) -> Option<bool> {
        let (here, there) = (self.datacenter(from), self.datacenter(to));
        if !group.placement.allows(there) {
            return None;
        }
        if here == there {
            return Some(false);
        }
        let count =
            |name: &str| group.nodes.iter().filter(|it| self.datacenter(it) == name).count();
        let (source, target) = (count(here), count(there));
        let holds_leader = group.placement.leader_datacenter.as_deref() == Some(here);
        (target < source && (source > 1 || !holds_leader)).then_some(target + 1 < source)
    }

    /// Unlike a repair, an optional move must also leave room for the node's other groups to grow.
    /// Even an empty group needs some room.
    fn check_growth(&self, disks: &Disks, node: &str, size: Measure) -> Result<(), NoRoom> {
        let bytes = size.value().max(SIZE_FLOOR);
        disks.check(node, bytes + self.weights.total(node).value.unsigned_abs() / 5)
    }
}

fn step<'a>(from: &'a str, to: &'a str) -> Change<'a> {
    Change { add: vec![to], remove: vec![from] }
}
