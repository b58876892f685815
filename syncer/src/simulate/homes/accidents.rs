//! Clusters that lose their state or stay fenced for long, and what their peers tell them.

use super::super::world::{OFFSET_MAX_MS, Step, World, origin};
use super::CLUSTERS;
use flotilla_group::leader::Work;
use flotilla_group::sync::cursor;
use flotilla_group::sync::home::Statement;
use flotilla_group::sync::home::notice::{Notice, NoticeRequest};
use flotilla_topology::ids::Origin;
use tokio::sync::oneshot;

/// The rounds of ticks and deliveries after which the live clusters have collected a tombstone.
const GC_ROUNDS: usize = 4;
/// The most rounds of client writes for which a fence or a rejoin runs before a long fence.
const MOVE_ROUNDS_MAX: usize = 60;

impl World {
    /// Usually begins with a cold start, which gives each group a history id, as real groups have.
    pub(super) fn maybe_start_cold(&mut self) {
        if self.rng.chance(20) {
            return;
        }
        self.groups().into_iter().for_each(|at| self.start_cold(at));
    }

    /// Restarts all replicas of a group, which loses nothing.
    pub(in crate::simulate) fn start_cold(&mut self, at: (usize, usize)) {
        let clock = self.clock(at);
        let group = &mut self.clusters[at.0][at.1];
        group.commit_all(&mut self.rng);
        group.roll_back(group.log.len(), clock, &mut self.rng);
        group.elect(&mut self.rng, 0);
    }

    /// Whether a further fence may begin. During a refill it could cut off the last whole copy.
    pub(in crate::simulate) fn allows_fences(&self) -> bool {
        !self.splits.delays_fences() && !self.has_incomplete_copy()
    }

    /// Takes further steps of the current fence or rejoin, if there is one.
    pub(super) fn advance_moves(&mut self, steps: usize) {
        for _ in 0..steps {
            if self.mesh.moving().is_some() {
                self.step_mesh();
            }
        }
    }

    /// Sometimes lets the survivors of a completed fence collect their garbage.
    pub(super) fn maybe_collect(&mut self) -> Step {
        let is_apart = self.mesh.has_fenced() && self.mesh.moving().is_none();
        if is_apart && self.rng.chance(2) { self.settle(GC_ROUNDS) } else { Ok(()) }
    }

    /// Keeps a cluster fenced while clients go on writing, until the others have collected the
    /// tombstones that it has missed.
    pub(super) fn long_fence(&mut self) -> Step {
        let is_only_fence = self.mesh.is_calm() && self.allows_fences();
        if is_only_fence {
            // A cluster that has confirmed its home is not cut off, and rejoins with its rows.
            self.publish_maps();
            self.carry_over(|_| true);
            (0..6).try_for_each(|_| self.write_and_deliver(true))?;
            match self.rng.roll(CLUSTERS + 1) {
                CLUSTERS => self.fail_over(),
                cluster => self.begin_fence(cluster),
            }
            self.check_homes()?;
        }
        for _ in 0..MOVE_ROUNDS_MAX {
            if self.mesh.moving().is_none() {
                break;
            }
            self.advance_moves(8);
            self.publish_map_to_some_group();
            self.write_and_deliver(false)?;
        }
        if !self.mesh.has_fenced() || self.mesh.moving().is_some() {
            return Ok(());
        }
        self.publish_maps();
        self.carry_over(|_| true);
        for _ in 0..6 + self.rng.roll(12) {
            self.step_repairs()?;
            let is_in_home = self.rng.chance(70);
            self.write_and_deliver(is_in_home)?;
        }
        self.settle(GC_ROUNDS)?;
        self.check_homes()?;
        if is_only_fence {
            // Before the last switchover, which would cut it off.
            self.settle_mesh()?;
        }
        self.check_homes()
    }

    fn write_and_deliver(&mut self, is_in_home: bool) -> Step {
        self.check_homes()?;
        self.now_ms += self.rng.roll(2) as u64;
        match (0..CLUSTERS).find(|cluster| is_in_home && self.is_home(*cluster)) {
            Some(home) => self.write_in(home)?,
            None => self.write_somewhere()?,
        }
        self.deliver_some();
        self.check_homes()
    }

    /// Wipes a cluster, restores it from an older copy, or creates its namespace again. Its links
    /// stop, which a fence stands in for, and it later rejoins.
    pub(super) fn lose_state(&mut self) {
        if !self.mesh.is_calm() || self.groups().into_iter().any(|at| self.home_row(at).is_none()) {
            return;
        }
        let cluster = self.rng.roll(self.clusters.len());
        self.lose_state_of(cluster);
    }

    /// A cluster of a settled mesh that has split loses its state, and clients go on writing.
    pub(super) fn lose_state_after_split(&mut self) -> Step {
        let has_split = |at: &usize| self.groups_ever(*at).count() > self.clusters[*at].len();
        let Some(cluster) = (0..CLUSTERS).find(has_split) else { return Ok(()) };
        self.lose_state_of(cluster);
        for _ in 0..20 {
            self.deliver_some();
            self.write_somewhere()?;
            self.check_homes()?;
        }
        self.settle_homes()
    }

    fn lose_state_of(&mut self, cluster: usize) {
        let lengths: Vec<usize> = self.clusters[cluster].iter().map(|it| it.log.len()).collect();
        // The log of a repaired group does not lead to its rows.
        let is_repaired = self.homes().repaired.contains(&cluster);
        if is_repaired || self.has_closed_group(cluster) || !self.deliver_later_entry(cluster) {
            return;
        }
        // The first entry is blank, and the second has the first incarnation's live set.
        let percent = self.rng.pick(&[None, Some(0), Some(40), Some(80), Some(100)]);
        self.log(|| format!("cluster {cluster} keeps {percent:?} percent of its logs"));
        self.begin_fence(cluster);
        self.block(cluster, true);
        self.full_syncs.retain(|sync| sync.to.0 != cluster);
        self.calls.retain(|at, _| at.0 != cluster);
        self.now_ms += 2 * OFFSET_MAX_MS as u64 + 1;
        self.end_split(cluster);
        let lengths = self.restore_parents(cluster).unwrap_or(lengths);
        for (group, length) in lengths.into_iter().enumerate() {
            let clock = self.clock((cluster, group));
            let least = self.clusters[cluster][group].open_during.start.max(2);
            let kept = percent.map_or(1, |percent| (length * percent / 100).max(least));
            self.clusters[cluster][group].roll_back(kept, clock, &mut self.rng);
            (0..self.profile.syncers).for_each(|it| self.start_assignment(cluster, group, it));
        }
        let lost = self.clusters[cluster][0].context.origin;
        let homes = self.homes();
        (homes.maps[cluster], homes.kept) = (None, None);
        homes.lost.push(lost);
        homes.forgetful.insert(cluster);
    }

    /// Lets every peer receive a new entry of each group of a cluster, so that all will notice its
    /// loss. Returns whether they have.
    fn deliver_later_entry(&mut self, cluster: usize) -> bool {
        for group in 0..self.clusters[cluster].len() {
            self.clusters[cluster][group].commit_all(&mut self.rng);
            self.submit((cluster, group), Work::Tick { at_ms: 0, answer: oneshot::channel().0 });
            self.clusters[cluster][group].commit_all(&mut self.rng);
        }
        let ends: Vec<_> =
            self.clusters[cluster].iter().map(|it| (it.context.clone(), it.log.len())).collect();
        self.carry_over(|route| route.from == cluster);
        let own = origin(cluster).cluster;
        self.clusters.iter().flatten().filter(|it| it.context.origin.cluster != own).all(|peer| {
            let cursors = cursor::read_all(&peer.state.rows).expect("rows in memory can be read");
            let mut shared = ends.iter().filter(|(it, _)| it.slots.intersects(&peer.context.slots));
            shared.all(|(source, end)| {
                let cursor = cursors.get(&(source.origin, source.group));
                cursor.is_some_and(|cursor| cursor.position.index >= *end as u64)
            })
        })
    }

    /// Whether a cluster has lost entries that it wrote in this incarnation.
    pub(in crate::simulate) fn has_lost(&self, of: Origin) -> bool {
        let mut lost = self.homes.iter().flat_map(|homes| &homes.lost);
        lost.any(|lost| lost.cluster == of.cluster && of.incarnation <= lost.incarnation)
    }

    /// A syncer tells a group, even a fenced one, the assignment that a live peer knows.
    pub(super) fn tell_home(&mut self) {
        let Some(home) = self.latest_home() else { return };
        let at = self.rng.pick(&self.groups());
        let context = &self.clusters[at.0][at.1].context;
        let notice = Notice::Assignment(Statement { home, name: home.cluster.to_string() });
        let request =
            NoticeRequest { group: context.group, incarnation: context.origin.incarnation, notice };
        self.submit(at, Work::Notice { request, answer: oneshot::channel().0 });
        self.maybe_commit(at);
    }
}
