//! Moves replicas off nodes that are close to their disk reserve or below it.
//!
//! Invariants:
//! * No more replicas move than the node needs to regain its margin (see `space`).
//! * A target keeps more than its own margin, and balancing asks for more still. So a replica moves
//!   again only after data has grown or a disk has changed.
//! * A move that has no target is no operation, because it might never end. The status reports it.

use super::Round;
use crate::state::State;
use crate::state::schedule::operations::Backlog;
use crate::state::schedule::space::Space;
use flotilla_topology::api::OperationKind;
use flotilla_topology::features::Feature;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// What moves can do for a live node that lacks its margin, or will have it once replicas are gone.
#[derive(Debug)]
pub(in crate::state) struct Shortage {
    /// Its space after the moves that PD has started or is going to start.
    pub space: Space,
    /// Its space after all possible moves, if PD may not start them.
    pub if_moved: Option<Space>,
}

impl State {
    /// Whether PD moves replicas for lack of space at the moment.
    fn frees_space(&self) -> bool {
        self.balances() && self.durable.level().has(Feature::FreeSpaceMoves)
    }

    /// The nodes that are short of space, by name.
    pub(in crate::state) fn shortages(&self) -> BTreeMap<String, Shortage> {
        let sizes: Vec<u64> =
            self.durable.groups.values().map(|it| self.group_size(it).value()).collect();
        let short = self.short_nodes(&sizes);
        if short.is_empty() {
            return BTreeMap::new();
        }
        let hosts = self.targets();
        let mut round = Round::new(self, &hosts);
        let mut candidates = (0..round.groups.len()).collect();
        let shortage = |(node, before): (_, Space)| {
            let after =
                round.free_node(node, before.clone(), &mut candidates, &mut Backlog::default());
            let moves = self.frees_space() || self.schedule().rules.drained.contains(node);
            let shortage = match moves {
                true => Shortage { space: after, if_moved: None },
                false => Shortage { space: before, if_moved: Some(after) },
            };
            (node.to_owned(), shortage)
        };
        short.into_iter().map(shortage).collect()
    }

    /// The live nodes that are nearly full or lack their margin, the most urgent first.
    fn short_nodes(&self, sizes: &[u64]) -> Vec<(&str, Space)> {
        let all_data = sizes.iter().sum();
        let nodes = self.live.shown.nodes.iter().filter(|it| self.may_lack_space(it, all_data));
        let mut short: Vec<_> = nodes
            .filter_map(|node| Some((node.as_str(), self.space_of(node, sizes.iter().copied())?)))
            .filter(|(node, space)| self.is_nearly_full(node) || space.lacking_with_margin() > 0)
            .collect();
        short.sort_by_key(|(node, space)| (space.stale.is_empty(), !self.is_nearly_full(node)));
        short
    }
}

impl<'a> Round<'a> {
    /// Starts the moves that free space, and notes those that wait for their turn. Returns the
    /// groups that it has planned a move for.
    pub(super) fn free_space(&mut self, backlog: &mut Backlog) -> BTreeSet<usize> {
        let state = self.state;
        if !state.frees_space() {
            return BTreeSet::new();
        }
        let all: BTreeSet<usize> = (0..self.groups.len()).collect();
        let mut candidates = all.clone();
        let sizes: Vec<u64> = self.sizes.iter().map(|size| size.value()).collect();
        for (node, space) in state.short_nodes(&sizes) {
            if !state.schedule().rules.drained.contains(node) {
                self.free_node(node, space, &mut candidates, backlog);
            }
        }
        &all - &candidates
    }

    /// Plans moves off one node until it has its margin, and takes their groups out of
    /// `candidates`. Returns the node's space after them.
    fn free_node(
        &mut self,
        node: &'a str,
        mut space: Space,
        candidates: &mut BTreeSet<usize>,
        backlog: &mut Backlog,
    ) -> Space {
        let (state, kind) = (self.state, OperationKind::FreeSpace { node: node.to_owned() });
        let (mut stopped, mut running) = (Vec::new(), Vec::new());
        for (index, group) in self.groups.iter().enumerate() {
            if self.members[index].nodes.contains(&node) {
                let list =
                    if state.is_stopped(group.id, node) { &mut stopped } else { &mut running };
                list.push((state.replica_bytes(node, group.id), Reverse(index)));
            }
        }
        stopped.sort_unstable();
        running.sort_unstable();
        while let lacking @ 1.. = space.lacking_with_margin() {
            // A stopped replica first, then the smallest one that is enough, or else the largest.
            let enough = running.partition_point(|(bytes, _)| *bytes < lacking);
            let next = match stopped.pop() {
                None if enough < running.len() => Some(running.remove(enough)),
                next => next.or_else(|| running.pop()),
            };
            let Some((bytes, Reverse(index))) = next else { break };
            let (id, size) = (self.groups[index].id, self.sizes[index]);
            let Some(change) = self.planner.free_space(&self.members[index], size, node) else {
                continue;
            };
            // A group has one move at a time, so this one may have to follow another.
            let is_moving = !candidates.contains(&index)
                || state.schedule().move_of(id).is_some()
                || self.decided.iter().any(|(_, group, _)| *group == id);
            if !is_moving && self.check(index, &change).is_err() {
                continue;
            }
            candidates.remove(&index);
            space.remove(id, bytes, size.value());
            if !is_moving && self.has_room(&kind, index, &change) {
                self.decide(kind.clone(), index, change);
            } else {
                self.planner.apply_sized(&mut self.members[index], size, &change);
                backlog.add(&kind, 1, None);
            }
        }
        space
    }
}
