//! Rebuilds stopped replicas on their own node, when the groups have shrunk enough to fit there.
//!
//! A stopped replica cannot apply the deletes that would free its disk, and a snapshot needs room
//! beside it. Its node deletes it when the map gives that node a successor.
//!
//! Invariants:
//! * A copy is given up only while a majority of its group's voters is current without it, one of
//!   them leads, and PD has just heard from them.
//! * A move to another node comes first, because it keeps the copy until the new one is complete.
//! * There is no loop. Below half of its reserve, a node must gain space by the rebuild, which it
//!   cannot with a copy that was just rebuilt. A replica that has no data is never rebuilt.
//!
//! A rebuild also needs automatic moves not to be paused, and the node to be above its reserve with
//! 1.25 times the group's present size in place of the old copy. A node's stopped replicas count
//! together, and those that would not shrink are kept if possible.

use crate::state::State;
use crate::state::durable::GroupRecord;
use crate::state::schedule::replace::Voters;
use crate::state::schedule::space::{Space, StaleCopy};
use flotilla_topology::api::ReplicaInfo;
use flotilla_topology::ids::{GroupId, ReplicaId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A replica must have been stopped at one index for this long. Nodes measure sizes as often.
const STOPPED_FOR_MS: u64 = 10_000;
/// A stop is remembered for this long. A replica does not report it while it attempts a snapshot.
const REMEMBERED_MS: u64 = 60_000;
/// The other voters must have sent a heartbeat within this time.
const HEARD_WITHIN_MS: u64 = 1_500;
/// How often stopped replicas are examined.
const INTERVAL_MS: u64 = 1_000;

/// PD's observations of stopped replicas. A new PD leader starts without them.
#[derive(Debug, Clone, Default)]
pub(in crate::state) struct Stopped {
    examined_ms: u64,
    stops: Arc<BTreeMap<ReplicaId, Stop>>,
    /// Replicas that are to be rebuilt. Those that fit only together may need several steps.
    due: Vec<(GroupId, ReplicaId)>,
}

/// When a replica was first and last reported as stopped at an applied index.
#[derive(Debug, Clone, Copy)]
struct Stop {
    index: u64,
    first_ms: u64,
    last_ms: u64,
}

impl Space {
    /// The copies among the `eligible` ones whose rebuild lets the node recover; empty if none does.
    /// Copies that would not shrink are kept if possible: they resume once the others are gone.
    fn to_rebuild(&self, eligible: impl Fn(&StaleCopy) -> bool) -> Vec<&StaleCopy> {
        let chosen = |all: bool, it: &StaleCopy| eligible(it) && (all || it.is_oversized());
        for all in [false, true] {
            let copies: Vec<_> = self.stale.iter().filter(|it| chosen(all, it)).collect();
            if !copies.is_empty() && self.lacking_after(|it| chosen(all, it)) == 0 {
                return copies;
            }
        }
        Vec::new()
    }

    /// Whether rebuilding stopped replicas in place would let the node recover.
    pub(in crate::state) fn fits_rebuilt(&self) -> bool {
        !self.to_rebuild(|_| true).is_empty()
    }
}

impl GroupRecord {
    /// Whether a replica has a successor on its own node, which has deleted it or is about to.
    pub(in crate::state) fn is_superseded(&self, replica: &ReplicaInfo) -> bool {
        let mut all = self.replicas.iter().chain(&self.former);
        all.any(|other| other.node == replica.node && other.id > replica.id)
    }
}

impl State {
    /// Up to `count` stopped replicas that get a successor now, as groups and places in them.
    pub(super) fn take_stale(&mut self, count: usize) -> Vec<(GroupId, usize)> {
        if self.live.now_ms.saturating_sub(self.live.stopped.examined_ms) >= INTERVAL_MS {
            self.observe_stopped();
            if self.live.stopped.due.is_empty() {
                self.live.stopped.due = self.choose_stale();
            }
        }
        let due = &mut self.live.stopped.due;
        let taken: Vec<_> = due.drain(..count.min(due.len())).collect();
        if taken.is_empty() {
            return Vec::new();
        }
        let (voters, unready) = (self.confirmed_voters(), self.unready_set());
        let place = |(id, replica): (GroupId, ReplicaId)| {
            let group = self.durable.groups.get(&id)?;
            let place = group.replicas.iter().position(|it| it.id == replica)?;
            self.can_spare(group, &group.replicas[place], &voters, &unready).then_some((id, place))
        };
        taken.into_iter().filter_map(place).collect()
    }

    fn unready_set(&self) -> BTreeSet<ReplicaId> {
        self.unready_replicas().into_iter().collect()
    }

    fn observe_stopped(&mut self) {
        let (now_ms, mut all) = (self.live.now_ms, (*self.live.stopped.stops).clone());
        all.retain(|_, stop| now_ms - stop.last_ms <= REMEMBERED_MS);
        for (name, node) in &self.live.nodes {
            for status in node.replicas.iter().filter(|it| self.is_stopped(it.group, name)) {
                let index = status.applied.index;
                let known = all.get(&status.replica).filter(|stop| stop.index == index);
                let first_ms = known.map_or(now_ms, |stop| stop.first_ms);
                all.insert(status.replica, Stop { index, first_ms, last_ms: now_ms });
            }
        }
        (self.live.stopped.examined_ms, self.live.stopped.stops) = (now_ms, Arc::new(all));
    }

    /// The applied index of a replica that has been stopped there for [`STOPPED_FOR_MS`], and still is.
    fn stopped_at(&self, replica: ReplicaId) -> Option<u64> {
        let Stop { index, first_ms, last_ms } = *self.live.stopped.stops.get(&replica)?;
        (last_ms == self.live.stopped.examined_ms && last_ms - first_ms >= STOPPED_FOR_MS)
            .then_some(index)
    }

    /// The groups whose replica is being rebuilt on a node, and has not stopped in turn.
    pub(in crate::state) fn rebuilding_on(&self, node: &str) -> Vec<GroupId> {
        let is_rebuilding = |group: &&GroupRecord| {
            group.former.iter().any(|it| it.node == node)
                && group
                    .replicas
                    .iter()
                    .any(|it| it.node == node && self.stopped_at(it.id).is_none())
        };
        self.durable.groups.values().filter(is_rebuilding).map(|group| group.id).collect()
    }

    fn choose_stale(&self) -> Vec<(GroupId, ReplicaId)> {
        if self.live.stopped.stops.is_empty() || self.schedule().rules.paused {
            return Vec::new();
        }
        let (voters, unready) = (self.confirmed_voters(), self.unready_set());
        let mut due = BTreeMap::new();
        for (node, shortage) in self.shortages() {
            let space = &shortage.space;
            // Only settled figures count.
            let is_changing = !space.leaving.is_empty()
                || !self.rebuilding_on(&node).is_empty()
                || space.stale.iter().any(|it| self.stopped_at(it.replica).is_none());
            if is_changing || space.lacking() == 0 {
                continue;
            }
            let eligible = |copy: &StaleCopy| {
                let replica = ReplicaInfo { id: copy.replica, node: node.clone() };
                self.stopped_at(copy.replica).is_some_and(|index| index > 0)
                    && !due.contains_key(&copy.group)
                    && self.can_spare(
                        &self.durable.groups[&copy.group],
                        &replica,
                        &voters,
                        &unready,
                    )
            };
            let chosen = space.to_rebuild(eligible);
            due.extend(chosen.iter().map(|copy| (copy.group, copy.replica)));
        }
        due.into_iter().collect()
    }

    /// Whether a group keeps its data and its majority if this replica is deleted now.
    fn can_spare(
        &self,
        group: &GroupRecord,
        replica: &ReplicaInfo,
        voters: &Voters<'_>,
        unready: &BTreeSet<ReplicaId>,
    ) -> bool {
        let Some((_, voters)) = voters.get(&group.id) else { return false };
        // With two changes at once, the leader could pair the wrong replicas.
        let is_free = self.schedule().move_of(group.id).is_none()
            && group.former.iter().all(|it| it.node == replica.node);
        let current = |other: &ReplicaInfo| {
            let node = self.live.nodes.get(&other.node)?;
            let counts = other.node != replica.node
                && voters.contains(&other.id)
                && !unready.contains(&other.id)
                && self.is_up(other)
                && self.live.now_ms.saturating_sub(node.heard_ms) <= HEARD_WITHIN_MS;
            node.replicas.iter().find(|status| counts && status.replica == other.id)
        };
        let current: Vec<_> = group.replicas.iter().filter_map(current).collect();
        is_free && current.len() * 2 > voters.len() && current.iter().any(|status| status.leads)
    }
}
