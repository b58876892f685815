//! What PD decides about a split by itself: it ends a pause that takes too long, drops a copy that
//! may be wrong, and drops the old groups once nothing needs them.

use crate::state::State;
use crate::state::durable::GroupRecord;
use crate::state::live::Ahead;
use flotilla_topology::api::{OperationState, SplitReport};
use flotilla_topology::ids::{GroupId, NamespaceId};
use flotilla_topology::policy::{Split, SplitPhase};

/// The longest pause. With the driver's tick and the delivery of the map, no write waits 2 s.
const PAUSE_MS: u64 = 1_500;
/// A pause may last this many of the nodes' configured round trips, if that is longer...
const PAUSE_ROUND_TRIPS: u64 = 16;
/// ...or this long for each child.
const PAUSE_MS_PER_CHILD: u64 = 10;
/// A synced namespace also gets this many round trips to its farthest peer: one for the drain, and
/// the others for batches in flight and a lost packet.
const DRAIN_ROUND_TRIPS: u64 = 3;
/// The round trip to a peer for which none is configured.
const PEER_RTT_DEFAULT_MS: u64 = 200;
/// A longer configured round trip does not extend a pause further.
const PEER_RTT_MAX_MS: u64 = 2_000;

#[derive(Debug)]
enum Transition {
    Resume,
    Swap,
    DropParents,
    DropSpoiledChildren,
    /// This node has seen a swap that the store lacks, and the parents may have served since.
    Halt(String),
}

impl State {
    /// Whether a group needs a forced recovery or a repair, or has just had one.
    pub(super) fn may_lose_rows(&self, group: &GroupRecord) -> bool {
        let voters = group.voting();
        let lacks_majority = voters.iter().filter(|it| self.is_up(it)).count() * 2 <= voters.len();
        group.forced.is_some()
            || self.is_reported_repaired(group.id)
            || (lacks_majority && voters.iter().any(|it| !self.is_intact(it)))
    }

    /// A node reports this until it has seen the end of the split that the repair has spoiled.
    pub(super) fn is_reported_repaired(&self, group: GroupId) -> bool {
        let mut loads = self.live.shown.nodes.iter().filter_map(|node| self.live.loads.get(node));
        loads.any(|load| load.splits.repaired.contains(&group))
    }

    /// Whether a swapped child stays closed until the command has copied it again.
    pub(in crate::state) fn is_unfilled(&self, group: GroupId) -> bool {
        let mut loads = self.live.shown.nodes.iter().filter_map(|node| self.live.loads.get(node));
        loads.any(|load| load.splits.unfilled.contains(&group))
    }

    pub(super) fn unfilled_children(&self, target: NamespaceId) -> Vec<GroupId> {
        self.groups_in(target).map(|group| group.id).filter(|id| self.is_unfilled(*id)).collect()
    }

    pub(super) fn is_spoiled(&self, staging: NamespaceId) -> bool {
        self.schedule().spoiled_splits.contains(&staging)
    }

    /// Marks the splits whose children may differ from their parents, in the step that causes it.
    pub(in crate::state) fn mark_spoiled_splits(&mut self) {
        let is_new_incarnation = self.durable.meta.incarnation != self.map.incarnation;
        let spoiled = self.splits().filter(|&(staging, split)| {
            let mut groups = self.groups_in(staging).chain(self.groups_in(split.target));
            split.phase != SplitPhase::Swapped
                && !self.is_spoiled(staging)
                && (is_new_incarnation || groups.any(|it| self.may_lose_rows(it)))
        });
        for (staging, _) in Vec::from_iter(spoiled) {
            self.schedule_mut().spoiled_splits.insert(staging);
        }
    }

    /// Makes one transition that is due.
    pub(in crate::state) fn advance_splits(&mut self) {
        if self.behind().is_some() || self.listens() {
            return;
        }
        let due = self.splits().find_map(|(id, it)| Some((id, it, self.due_transition(id, it)?)));
        let Some((staging, split, transition)) = due else { return };
        let is_due = match transition {
            Transition::Resume | Transition::Swap => split.phase == SplitPhase::Pausing,
            // Before the swap, the old groups are the only copy. Afterwards, the new ones are.
            Transition::DropParents => split.phase == SplitPhase::Swapped,
            Transition::DropSpoiledChildren | Transition::Halt(_) => {
                split.phase != SplitPhase::Swapped
            }
        };
        assert!(is_due, "{transition:?} does not follow from {split:?}");
        match transition {
            Transition::Resume => self.store_split(staging, split, SplitPhase::Copying),
            Transition::Swap => self.swap_groups(staging, split),
            Transition::DropParents => self.remove_namespace(staging),
            Transition::DropSpoiledChildren => {
                let why = "a group may have lost rows, or the cluster has a new incarnation";
                self.end_split_operation(split, OperationState::Failed, why);
                self.remove_namespace(staging);
            }
            Transition::Halt(node) => {
                let epoch = self.report_of(&node).map(|it| it.map_epoch).unwrap_or_default();
                let who = format!("node `{node}`, which has finished a split that PD has not,");
                self.live.ahead = Some(Ahead { who, epoch });
            }
        }
    }

    fn due_transition(&self, staging: NamespaceId, split: Split) -> Option<Transition> {
        if split.phase == SplitPhase::Swapped {
            let is_over = self.children_have_opened(split)
                && self.leaders_report(staging, |it, id| it.released.contains(&id));
            return is_over.then_some(Transition::DropParents);
        }
        let is_inherited = self.has_inherited_pause(staging, split);
        if let Some(node) = self.node_that_saw_swap(staging) {
            return Some(if is_inherited { Transition::Swap } else { Transition::Halt(node) });
        }
        if is_inherited && !self.would_know_of_swap(staging, split) {
            return None;
        }
        if self.is_spoiled(staging) {
            return Some(Transition::DropSpoiledChildren);
        }
        let ends = split.phase == SplitPhase::Pausing
            && (self.is_pause_over(staging, split) || self.is_pause_void(staging, split));
        ends.then_some(Transition::Resume)
    }

    /// Whether enough nodes have reported to end an inherited pause. With a home, the parents'
    /// leaders suffice, so that no takeover waits for a child: a standby's children take no client
    /// writes until the home has moved, which every live node would have had to miss as well.
    fn would_know_of_swap(&self, staging: NamespaceId, split: Split) -> bool {
        let is_led = |namespace| self.leaders_report(namespace, |_, _| true);
        let was_standby =
            self.home_of(split.target).is_some() && self.durable.present_peers().next().is_some();
        !self.awaits_any_load() && (is_led(staging) || (was_standby && is_led(split.target)))
    }

    fn node_that_saw_swap(&self, staging: NamespaceId) -> Option<String> {
        let is_child =
            |id: &GroupId| self.durable.groups.get(id).is_some_and(|it| it.namespace == staging);
        let found = self.live.loads.iter().find(|(_, load)| {
            load.splits.swapped.contains(&staging) || load.splits.opened.iter().any(is_child)
        });
        found.map(|(node, _)| node.clone())
    }

    /// The time after which PD ends a pause.
    pub(super) fn pause_limit_ms(&self, staging: NamespaceId, target: NamespaceId) -> u64 {
        let rtt_ms = self.live.loads.values().map(|load| load.splits.rtt_ms).max().unwrap_or(0);
        let local_ms = PAUSE_MS
            .max(PAUSE_ROUND_TRIPS * u64::from(rtt_ms))
            .max(PAUSE_MS_PER_CHILD * u64::from(self.info_of(staging).spec.partitions));
        let peers = self.durable.counting_peers().filter(|_| self.info_of(target).spec.synced);
        let rtts = peers.map(|peer| peer.rtt_ms.map_or(PEER_RTT_DEFAULT_MS, |ms| ms as u64));
        local_ms + DRAIN_ROUND_TRIPS * rtts.max().unwrap_or(0).min(PEER_RTT_MAX_MS)
    }

    fn is_pause_over(&self, staging: NamespaceId, split: Split) -> bool {
        let limit_ms = self.pause_limit_ms(staging, split.target);
        // PD's own clock stands still while it waits for its store, and the wall clock can go back.
        self.split_activity(staging).paused_ms.is_none_or(|(own_ms, wall_ms)| {
            (self.live.now_ms - own_ms).max(self.live.wall_ms.saturating_sub(wall_ms)) >= limit_ms
        })
    }

    /// Whether every group of a namespace has a leader whose report covers it and passes a test.
    fn leaders_report(
        &self,
        namespace: NamespaceId,
        test: impl Fn(&SplitReport, GroupId) -> bool,
    ) -> bool {
        let leaders = self.leaders();
        self.groups_in(namespace).all(|group| {
            let load = leaders.get(&group.id).and_then(|(node, _)| self.live.loads.get(*node));
            load.is_some_and(|load| {
                load.groups.binary_search_by_key(&group.id, |it| it.group).is_ok()
                    && test(&load.splits, group.id)
            })
        })
    }

    /// After the swap, whether every child serves the data of its parent.
    pub(super) fn children_have_opened(&self, split: Split) -> bool {
        self.leaders_report(split.target, |it, id| it.opened.contains(&id))
    }

    /// The same, but this also accepts a child that a forced recovery has created again, empty.
    pub(super) fn children_serve(&self, split: Split) -> bool {
        self.leaders_report(split.target, |it, id| {
            it.opened.contains(&id) || it.emptied.contains(&id)
        })
    }
}
