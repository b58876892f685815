//! The links around a swap: the drain, successions, and the full syncs that replace refused ones.

use super::super::link::Route;
use super::super::world::{Broken, Step, World};
use super::At;
use super::copy::Feed;
use crate::outbound::shipper;
use flotilla_group::leader::Work;
use flotilla_group::messages::sync::RemoteBatch;
use flotilla_group::sync::cursor::Cursor;
use flotilla_group::sync::succession::Succession;
use flotilla_model::keys;
use flotilla_model::view::View;
use tokio::sync::oneshot;

/// The most steps of fallback full syncs between two deliveries, once the faults have ended.
const FALLBACK_STEPS_MAX: usize = 200;

impl World {
    /// Lets every group tick, and delivers all data on the selected routes.
    pub(super) fn deliver_ticks(&mut self, some: impl Fn(&Route) -> bool) {
        for at in self.groups() {
            self.submit(at, Work::Tick { at_ms: 0, answer: oneshot::channel().0 });
            self.clusters[at.0][at.1].commit_all(&mut self.rng);
            self.witness(at);
        }
        self.carry_over(some);
    }

    /// Ships the logs of the frozen parents. Returns whether every peer has their last timestamps.
    pub(super) fn drain(&mut self, cluster: usize, feeds: &[Feed]) -> bool {
        self.carry_over(|route| route.from == cluster);
        let is_drained = self.pairs(&[cluster], &self.mesh.live()).into_iter().all(|(from, to)| {
            self.cursor_of((from, to)).map(|cursor| cursor.closed.hlc) >= feeds[from.1].frozen
        });
        self.log(|| format!("cluster {cluster} split: drained: {is_drained}"));
        is_drained
    }

    /// The committed cursor that a target has of a source.
    fn cursor_of(&self, (from, to): (At, At)) -> Option<Cursor> {
        let source = &self.clusters[from.0][from.1].context;
        let row = keys::cursor(source.origin, source.group);
        let value = self.clusters[to.0][to.1].state.rows.get(&row)?;
        Some(Cursor::decode(value).expect("a valid cursor"))
    }

    /// Whether the batch has a succession, and the leader of its target no cursor of the child.
    pub(in crate::simulate) fn awaits_succession(&mut self, at: At, batch: &RemoteBatch) -> bool {
        batch.effects.first().is_some_and(|effect| Succession::is_one(&effect.body)) && {
            let target = &mut self.clusters[at.0][at.1];
            let view = View::new(&target.state.rows, &mut target.leader.run.overlay);
            let cursor = view.get(&keys::cursor(batch.origin, batch.source_group));
            cursor.expect("rows in memory can be read").is_none()
        }
    }

    /// Records what a leader has done with a succession that it awaited.
    pub(in crate::simulate) fn note_succession(&mut self, at: At, batch: &RemoteBatch) {
        let (child, is_taken) = (batch.source_group, !self.awaits_succession(at, batch));
        if is_taken && self.splits.counted.insert((child, batch.target)) {
            self.splits.tally.successions += 1;
        }
        self.log(|| format!("{at:?} split: succession of group {child} accepted: {is_taken}"));
    }

    /// Queues the full syncs that a link needs, if it is a child's or some cluster has lost rows.
    pub(in crate::simulate) fn request_fallback(&mut self, route: Route) {
        let (from, to) = ((route.from, route.group), route.to);
        if (self.clusters[from.0][from.1].is_child || self.has_incomplete_copy())
            && !self.mesh.is_blocked(from.0, to)
            && !self.is_falling_back(from, to)
        {
            let pairs = self.pairs(&[from.0], &[to]);
            self.splits.fallbacks.pairs.extend(pairs.into_iter().filter(|pair| pair.0 == from));
            self.log(|| format!("{from:?} split: cluster {to} needs a full sync"));
        }
    }

    fn is_falling_back(&self, child: At, peer: usize) -> bool {
        self.splits.fallbacks.pairs.iter().any(|(from, to)| (*from, to.0) == (child, peer))
    }

    /// Advances one fallback full sync. A link continues once all its targets have had theirs.
    pub(in crate::simulate) fn advance_fallbacks(&mut self) {
        let mut fallbacks = std::mem::take(&mut self.splits.fallbacks);
        fallbacks.retain(|from, to| !self.mesh.is_blocked(from, to));
        let finished = self.advance_exchange(&mut fallbacks);
        self.splits.fallbacks = fallbacks;
        let Some((from, to)) = finished else { return };
        let [child, target] = [from, to].map(|at| self.clusters[at.0][at.1].context.group);
        if self.clusters[from.0][from.1].is_child {
            self.splits.tally.fallbacks += usize::from(self.splits.counted.insert((child, target)));
        }
        if !self.is_falling_back(from, to.0) {
            for syncer in 0..self.profile.syncers {
                let route = Route { from: from.0, group: from.1, syncer, to: to.0 };
                self.ship(route, shipper::Event::FullSyncDone);
                self.break_stream(route);
            }
        }
    }

    /// Runs the fallback full syncs, once the faults have ended.
    pub(in crate::simulate) fn finish_fallbacks(&mut self) {
        for _ in 0..FALLBACK_STEPS_MAX {
            if self.faults || self.splits.fallbacks.pairs.is_empty() {
                break;
            }
            self.advance_fallbacks();
        }
    }

    /// Fences the chosen cluster once its peers have some of its children's cursors, but not all.
    pub(super) fn fence_between_children(&mut self) {
        let is_possible = self.faults && self.mesh.is_calm() && self.allows_fences();
        let Some(cluster) = self.splits.to_fence.take().filter(|_| is_possible) else { return };
        let pairs = self.pairs(&[cluster], &self.mesh.live());
        let reached = pairs.iter().filter(|pair| self.cursor_of(**pair).is_some()).count();
        if reached == 0 {
            self.splits.to_fence = Some(cluster);
        } else if reached < pairs.len() {
            self.splits.tally.fences += 1;
            self.begin_fence(cluster);
        }
    }

    /// A live cluster whose children have not reached all their peers yet.
    pub(in crate::simulate) fn just_swapped(&self) -> Option<usize> {
        let (from, _) = self.awaited_succession()?;
        Some(from.0)
    }

    /// A child in a live cluster, and a group of a live peer that has no cursor of it.
    fn awaited_succession(&self) -> Option<(At, At)> {
        let (live, mut split) = (self.mesh.live(), self.mesh.live());
        split.retain(|cluster| self.clusters[*cluster][0].is_child);
        self.pairs(&split, &live).into_iter().find(|pair| self.cursor_of(*pair).is_none())
    }

    /// Starts the full syncs into a group's cluster again, after the group has lost rows.
    pub(in crate::simulate) fn restart_fallbacks(&mut self, at: At) {
        self.splits.fallbacks.retain(|_, to| to != at.0);
        self.splits.tally.refills += usize::from(self.clusters[at.0][at.1].is_child);
    }

    /// Checks that the children in live clusters have opened, and have reached their live peers.
    pub(in crate::simulate) fn check_succeeded(&self) -> Step {
        let Some((from, to)) = self.awaited_succession() else { return Ok(()) };
        let (gate, links) = (self.clusters[from.0][from.1].gate, self.links_text());
        let what = format!("{to:?} has no cursor of {from:?}, which is {gate:?}: {links}");
        Err(Broken { invariant: "succeeded", what })
    }
}
