//! The decisions of PD and the command: when a split begins, pauses, swaps or is given up.

use super::super::world::{Step, World};
use super::At;
use super::copy::Feed;
use flotilla_group::messages::split::{SplitGate, SplitStep};
use flotilla_topology::api::{Home, SplitOrder, SplitRole};
use flotilla_topology::ids::Epoch;

/// The most groups of a cluster.
const GROUPS_MAX: usize = 6;
/// A pause is abandoned after this many of its own steps.
const PAUSE_STEPS_MAX: usize = 6;
/// The most steps of a split that runs after the faults have ended.
const LATE_STEPS_MAX: usize = 600;

/// A split before its swap.
pub(super) struct Split {
    /// One for each parent, in order.
    feeds: Vec<Feed>,
    pause: Option<Pause>,
}

struct Pause {
    /// The version of the mesh and the home in the map. A change ends the pause.
    began_with: (u64, Option<Home>),
    drains: bool,
    steps: usize,
}

impl World {
    /// Randomly delivers a map, and advances or begins splits.
    pub(in crate::simulate) fn step_splits(&mut self) -> Step {
        let at = self.rng.pick(&self.groups());
        if self.rng.chance(60) {
            self.deliver_order(at);
        }
        if self.rng.chance(30) {
            self.advance_fallbacks();
        }
        self.fence_between_children();
        for cluster in 0..self.clusters.len() {
            if self.rng.chance(18)
                && let Some(split) = self.splits.running.remove(&cluster)
            {
                self.advance_split(cluster, split)?;
            }
        }
        let begun = self.splits.tally.swaps + self.splits.running.len();
        if begun < self.splits.planned && self.rng.chance(if begun == 0 { 6 } else { 2 }) {
            self.begin_split(at.0)?;
        }
        Ok(())
    }

    /// Runs a split now, if the faults have prevented all swaps of a history with splits.
    pub(in crate::simulate) fn ensure_swap(&mut self) -> Step {
        for _ in 0..LATE_STEPS_MAX {
            if !self.profile.splits || self.splits.tally.swaps > 0 {
                break;
            }
            self.step_splits()?;
        }
        (0..self.clusters.len()).for_each(|cluster| self.end_split(cluster));
        Ok(())
    }

    /// Cancels a cluster's split unless it has swapped, and gives all its groups the latest map.
    pub(in crate::simulate) fn end_split(&mut self, cluster: usize) {
        if self.splits.running.remove(&cluster).is_some() {
            self.publish_role(cluster, |_| SplitRole::Serving);
        }
        (0..self.clusters[cluster].len()).for_each(|group| self.deliver_order((cluster, group)));
    }

    /// Gives the namespace's groups a role in a new map, which none of them has yet.
    pub(super) fn publish_role(&mut self, cluster: usize, role: fn(Epoch) -> SplitRole) {
        let epoch = Epoch(self.splits.orders.get(&cluster).map_or(1, |it| it.epoch.0 + 1));
        let order = SplitOrder { epoch, role: role(epoch) };
        self.splits.orders.insert(cluster, order);
        self.log(|| format!("cluster {cluster} split: {order:?}"));
    }

    /// Lets a group follow the latest map, which may thaw or open it.
    pub(super) fn deliver_order(&mut self, at: At) {
        let Some(order) = self.splits.orders.get(&at.0).copied() else { return };
        let group = &mut self.clusters[at.0][at.1];
        if group.order == Some(order) {
            return;
        }
        group.commit_all(&mut self.rng);
        group.set_order(order);
        let (before, clock) = (group.gate, group.clock(self.now_ms, self.instant));
        group.ask_split(clock, SplitStep::Inspect, &mut self.rng);
        let (id, gate) = (group.context.group, group.gate);
        self.witness(at);
        if gate != before {
            self.log(|| format!("{at:?} split: group {id} was {before:?}, and is {gate:?}"));
        }
        if before == SplitGate::Staged {
            (0..self.profile.syncers).for_each(|it| self.start_assignment(at.0, at.1, it));
        }
    }

    fn begin_split(&mut self, cluster: usize) -> Step {
        let (parents, factor) = (self.clusters[cluster].len(), self.rng.pick(&[2, 2, 3]));
        if parents * factor > GROUPS_MAX
            || self.splits.running.contains_key(&cluster)
            || self.has_closed_group(cluster)
            || !self.settled().contains(&cluster)
            || self.is_home(cluster)
            || self.has_incomplete_copy()
        {
            return Ok(());
        }
        self.publish_role(cluster, |_| SplitRole::Copying);
        let feeds = (0..parents).map(|group| self.begin_feed((cluster, group), factor));
        let feeds = feeds.collect::<Step<Vec<Feed>>>()?;
        self.splits.running.insert(cluster, Split { feeds, pause: None });
        Ok(())
    }

    fn advance_split(&mut self, cluster: usize, mut split: Split) -> Step {
        let (now, is_home) =
            ((self.mesh.version, self.home_in_map(cluster)), self.is_home(cluster));
        if self.rng.chance(if is_home { 30 } else { 1 }) {
            // The operator cancels it.
            self.publish_role(cluster, |_| SplitRole::Serving);
            return Ok(());
        }
        if let Some(pause) = &mut split.pause {
            pause.steps += 1;
            if pause.began_with != now || pause.steps > PAUSE_STEPS_MAX || self.rng.chance(10) {
                split.pause = None;
                split.feeds.iter_mut().for_each(|feed| feed.frozen = None);
                self.splits.tally.abandoned += 1;
                self.publish_role(cluster, |_| SplitRole::Copying);
            } else if split.feeds.iter().any(|feed| feed.frozen.is_none()) {
                self.seal_some(cluster, &mut split.feeds)?;
            } else if !pause.drains || self.drain(cluster, &split.feeds) {
                let children = split.feeds.into_iter().flat_map(|feed| feed.children);
                self.swap(cluster, children.collect());
                return Ok(());
            }
        } else if !split.feeds.iter().all(Feed::has_all_rows) {
            split.feeds.iter_mut().try_for_each(|feed| self.copy_some(feed))?;
        } else if self.mesh.is_calm() && !is_home && self.await_live_links(cluster) {
            split.pause = Some(Pause { began_with: now, drains: self.rng.chance(55), steps: 0 });
            self.publish_role(cluster, SplitRole::Pausing);
        }
        self.splits.running.insert(cluster, split);
        Ok(())
    }

    /// With a home, only the children of a parent with an acknowledged position are vetted, and
    /// peers refuse all others. Returns whether every parent has one, and else runs their links.
    fn await_live_links(&mut self, cluster: usize) -> bool {
        let has_position = |group: usize| !self.floors((cluster, group)).is_empty();
        let are_live = self.homes.is_none() || (0..self.clusters[cluster].len()).all(has_position);
        if !are_live {
            self.deliver_ticks(|route| route.from == cluster);
        }
        are_live
    }

    fn seal_some(&mut self, cluster: usize, feeds: &mut [Feed]) -> Step {
        for feed in feeds.iter_mut().filter(|feed| feed.frozen.is_none()) {
            if self.rng.chance(80) && !self.seal_feed(feed)? {
                // An abandoned full sync stays open until its source's log overtakes it.
                self.deliver_ticks(|route| route.to == cluster);
                break;
            }
        }
        Ok(())
    }
}
