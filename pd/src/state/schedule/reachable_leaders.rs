//! Moves leaders away from nodes that other nodes cannot reach, and back once they can.
//!
//! Raft keeps a leader as long as a majority reaches it, but a client at any other node then fails
//! on all its keys. PD therefore overrides the map's preferred leader with the replica that the
//! fewest nodes are cut off from. The stored preference is untouched, and applies again afterwards.
//!
//! A cut counts once it has lasted [`CONFIRM_MS`], and until it has been gone for [`HOLD_MS`], so a
//! flapping path does not move leaders back and forth.
//!
//! A node that is shutting down counts as unreachable, or the leaderships that it has just handed
//! over would be handed back to it.
//!
//! A node that is below its disk reserve is passed over in the same way, if another replica has
//! more room, and until it has had room for [`HOLD_MS`].

use crate::state::State;
use flotilla_topology::ids::GroupId;
use flotilla_topology::policy::DiskLevel;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Longer than the nodes take to notice that a restarted node is back.
pub const CONFIRM_MS: u64 = 2_000;

/// How long a cut or a lack of space still counts after its last report.
pub const HOLD_MS: u64 = 10_000;

/// How often reports are examined.
const INTERVAL_MS: u64 = 250;

/// Pairs of live nodes of which at least one cannot reach the other.
#[derive(Debug, Clone, Default)]
pub(in crate::state) struct Cuts {
    examined_ms: u64,
    pairs: Arc<BTreeMap<[String; 2], Cut>>,
    /// The nodes that lack disk space, and when that was last reported.
    short: Arc<BTreeMap<String, (DiskLevel, u64)>>,
}

#[derive(Debug, Clone, Copy)]
struct Cut {
    first_ms: u64,
    last_ms: u64,
    confirmed: bool,
}

impl State {
    pub(in crate::state) fn prefer_reachable_leaders(&mut self) {
        let now_ms = self.live.now_ms;
        if now_ms.saturating_sub(self.live.cuts.examined_ms) < INTERVAL_MS {
            return;
        }
        let (pairs, short) = (Arc::new(self.cuts_now()), Arc::new(self.short_now()));
        self.live.cuts = Cuts { examined_ms: now_ms, pairs, short };
        let overrides = self.leader_overrides();
        if overrides != self.live.shown.leader_overrides {
            Arc::make_mut(&mut self.live.shown).leader_overrides = overrides;
        }
    }

    fn cuts_now(&self) -> BTreeMap<[String; 2], Cut> {
        let (now_ms, alive) = (self.live.now_ms, &self.live.shown.nodes);
        // A PD that has just taken over must restore its predecessor's overrides before the
        // leaders move back.
        let took_over = now_ms.saturating_sub(self.live.began_ms) < CONFIRM_MS;
        let mut pairs = (*self.live.cuts.pairs).clone();
        for node in alive {
            for other in self.unreachable_from(node) {
                let pair = [node.min(other).clone(), node.max(other).clone()];
                let new = Cut { first_ms: now_ms, last_ms: now_ms, confirmed: took_over };
                let cut = pairs.entry(pair).or_insert(new);
                cut.last_ms = now_ms;
                cut.confirmed |= now_ms - cut.first_ms >= CONFIRM_MS;
            }
        }
        pairs.retain(|pair, cut| {
            let hold_ms = if cut.confirmed { HOLD_MS } else { 0 };
            now_ms - cut.last_ms <= hold_ms && pair.iter().all(|node| alive.contains(node))
        });
        pairs
    }

    fn short_now(&self) -> BTreeMap<String, (DiskLevel, u64)> {
        let (now_ms, mut short) = (self.live.now_ms, (*self.live.cuts.short).clone());
        short.retain(|_, (_, last_ms)| now_ms - *last_ms <= HOLD_MS);
        for node in self.live.shown.nodes.iter().filter(|node| self.is_below_reserve(node)) {
            let level = self.disk_of(node).map(|it| DiskLevel::of(it.free_bytes, it.reserve_bytes));
            // Below half of its reserve a node hands its leaderships over, so worse levels are alike.
            let room =
                level.unwrap_or_default().clamp(DiskLevel::BelowReserve, DiskLevel::BelowHalf);
            if short.get(node).is_none_or(|(known, _)| *known <= room) {
                short.insert(node.clone(), (room, now_ms));
            }
        }
        short
    }

    fn leader_overrides(&self) -> BTreeMap<GroupId, String> {
        let mut cut_off: BTreeMap<&str, usize> = BTreeMap::new();
        for (pair, _) in self.live.cuts.pairs.iter().filter(|(_, cut)| cut.confirmed) {
            pair.iter().for_each(|node| *cut_off.entry(node).or_default() += 1);
        }
        let stops = |node: &&String| self.report_of(node).is_some_and(|report| report.stopping);
        cut_off
            .extend(self.live.shown.nodes.iter().filter(stops).map(|node| (&node[..], usize::MAX)));
        let mut overrides = BTreeMap::new();
        let (short, nodes) = (&self.live.cuts.short, &self.live.shown.nodes);
        if cut_off.is_empty() && short.is_empty() && !nodes.iter().any(|it| self.is_nearly_full(it))
        {
            return overrides;
        }
        let mut given: BTreeMap<&String, usize> = BTreeMap::new();
        for group in self.durable.groups.values() {
            let previous = self.live.shown.leader_overrides.get(&group.id);
            let leader = self.live.shown.leaders.get(&group.id).map(|hint| &hint.node);
            let candidates = group.replicas.iter().map(|replica| &replica.node);
            let candidates = candidates.filter(|node| self.live.shown.nodes.contains(*node));
            // Among equally reachable nodes, the order avoids needless moves and spreads the rest.
            let wanted = self.durable.placement(group.namespace).leader_datacenter.as_ref();
            let best = candidates.min_by_key(|node| {
                let cuts = cut_off.get(node.as_str()).copied().unwrap_or(0);
                let room = short.get(*node).map_or(DiskLevel::AboveReserve, |(room, _)| *room);
                let datacenter = self.durable.nodes.get(*node).map(|it| &it.info.datacenter);
                (
                    (
                        cuts == usize::MAX,
                        self.is_stopped(group.id, node),
                        room == DiskLevel::BelowHalf,
                    ),
                    cuts,
                    room,
                    **node != group.preferred_leader,
                    wanted.is_some() && datacenter != wanted,
                    Some(*node) != previous,
                    Some(*node) != leader,
                    given.get(node).copied().unwrap_or(0),
                )
            });
            if let Some(node) = best.filter(|node| **node != group.preferred_leader) {
                *given.entry(node).or_default() += 1;
                overrides.insert(group.id, node.clone());
            }
        }
        overrides
    }
}
