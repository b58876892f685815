//! Repairs that drop the rows of a slot, and the refills that follow.

use super::super::group::SimGroup;
use super::super::tokens::written_at;
use super::super::world::{Step, World, origin};
use super::{CLUSTERS, KEYS, KEYS_USED, SETTLE_ROUNDS, broken};
use flotilla_group::sync::incomplete;
use flotilla_model::keys;
use flotilla_model::view::{Overlay, View};
use flotilla_topology::slot::Slot;

const READABLE: &str = "rows in memory can be read";

fn is_incomplete(group: &SimGroup) -> bool {
    let mut overlay = Overlay::new();
    let view = View::new(&group.state.rows, &mut overlay);
    let mark = incomplete::of_replica(&view, group.state.meta.clock).expect(READABLE);
    mark.is_some() || incomplete::has_doubtful_rows(&view).expect(READABLE)
}

impl World {
    /// Repairs drop a slot in one or two clusters of a settled mesh. The home moves and clients
    /// write before the full syncs that refill them.
    pub(super) fn lose_rows(&mut self) -> Step {
        for _ in 0..1 + self.rng.roll(2) {
            let (cluster, key) = (self.rng.roll(CLUSTERS), KEYS[self.rng.roll(KEYS_USED)]);
            self.repair(cluster, key);
        }
        for round in 0..60 {
            if round == 20 {
                self.switch_over();
                self.publish_maps();
            }
            self.deliver_some();
            self.write_somewhere()?;
            self.check_homes()?;
        }
        self.full_sync_all()?;
        self.settle(SETTLE_ROUNDS)?;
        self.check_refilled()?;
        self.check_homes()
    }

    /// Advances a refill, which the links ask for themselves, or sometimes lets a cluster lose rows:
    /// mostly during a fence, or just after its split.
    pub(super) fn step_repairs(&mut self) -> Step {
        if self.has_incomplete_copy() {
            self.advance_fallbacks();
            return Ok(());
        }
        let child = self.rng.chance(3).then(|| self.just_swapped()).flatten();
        let per_mille = if self.mesh.has_fenced() { 25 } else { 1 };
        if child.is_none() && self.rng.roll(1000) >= per_mille {
            return Ok(());
        }
        self.check_homes()?;
        let cluster = child.unwrap_or_else(|| self.rng.roll(CLUSTERS));
        let key = KEYS[self.rng.roll(KEYS_USED)];
        if self.mesh.moving().is_some()
            || self.splits.is_running()
            || self.homes().forgetful.contains(&cluster)
            || self.groups().into_iter().any(|at| self.home_row(at).is_none())
            || self.has_closed_group(cluster)
            || self.settled() == [cluster]
        {
            return Ok(());
        }
        let at = self.place(cluster, key);
        self.clusters[at.0][at.1].commit_all(&mut self.rng);
        if self.is_home(cluster) {
            self.carry_over(|route| route.from == cluster);
        }
        if self.has_other_copy(cluster, key) {
            self.repair(cluster, key);
            self.restart_fallbacks(at);
        }
        Ok(())
    }

    /// Whether each write that a cluster has to a slot is also whole in another, settled one.
    fn has_other_copy(&self, cluster: usize, key: &str) -> bool {
        let (slot, at) = (Slot::of(key.as_bytes()), self.place(cluster, key));
        let rows = &self.clusters[at.0][at.1].state.rows;
        let others: Vec<usize> = self.settled().into_iter().filter(|it| *it != cluster).collect();
        rows.range(keys::elements(slot, key.as_bytes())).all(|(row, value)| {
            let Some(stamp) = written_at(value) else { return false };
            others.iter().any(|other| {
                let at = self.place(*other, key);
                let is_whole = origin(*other).cluster == stamp.cluster
                    || self.watermark(*other, stamp.cluster, slot) >= stamp;
                is_whole && self.clusters[at.0][at.1].state.rows.contains_key(row)
            })
        })
    }

    /// A repair takes so long that the snapshots which refill a group are from after its loss.
    pub(in crate::simulate) fn repair(&mut self, cluster: usize, key: &str) {
        self.log(|| format!("cluster {cluster} loses {key}"));
        if self.has_typed_writes() {
            self.homes().repaired.insert(cluster);
            self.links_refill = true;
        }
        self.clusters.iter_mut().flatten().for_each(|it| it.lagging = it.state.clone());
        let at = self.place(cluster, key);
        self.full_syncs.retain(|sync| sync.to != at);
        let clock = self.clock(at);
        self.clusters[at.0][at.1].drop_slot(Slot::of(key.as_bytes()), clock, &mut self.rng);
    }

    /// Whether a cluster is incomplete after a repair, in itself or in a peer.
    fn awaits_refill(&self, cluster: usize) -> bool {
        self.links_refill && self.clusters[cluster].iter().any(is_incomplete)
    }

    pub(in crate::simulate) fn has_incomplete_copy(&self) -> bool {
        (0..self.clusters.len()).any(|cluster| self.awaits_refill(cluster))
    }

    /// Lets the survivors' links refill them, if a rewind is stuck. If none becomes whole, they wait
    /// for the cluster that waits for them, and the manual's remedy is to fence it.
    pub(in crate::simulate) fn unblock_rewind(&mut self) -> Step {
        let returning = self.mesh.moving().filter(|cluster| self.mesh.live().contains(cluster));
        let Some(cluster) = returning.filter(|_| self.has_incomplete_copy()) else { return Ok(()) };
        self.settle(SETTLE_ROUNDS)?;
        let (mut groups, survivors) = (0..self.clusters[cluster].len(), self.settled());
        if groups.any(|group| self.local_row((cluster, group)).rewinding)
            && survivors.len() > 1
            && survivors.iter().all(|it| self.awaits_refill(*it))
        {
            self.begin_fence(cluster);
            self.check_homes()?;
        }
        Ok(())
    }

    /// A round has one full sync between two groups. Inherited holes and doubts each take further
    /// ones, which follow each other.
    pub(super) fn finish_refills(&mut self) -> Step {
        if self.has_incomplete_copy() { self.settle(SETTLE_ROUNDS) } else { Ok(()) }
    }

    pub(in crate::simulate) fn check_refilled(&self) -> Step {
        match (0..self.clusters.len()).find(|cluster| self.awaits_refill(*cluster)) {
            Some(it) => {
                broken("stuck", format!("cluster {it} is incomplete: {}", self.links_text()))
            }
            None => Ok(()),
        }
    }
}
