//! Clusters that lose their state, and what their peers tell them.

use super::super::world::{OFFSET_MAX_MS, Step, World, origin};
use super::{CLUSTERS, KEYS, KEYS_USED, SETTLE_ROUNDS};
use flotilla_group::leader::Work;
use flotilla_group::sync::cursor;
use flotilla_group::sync::home::Statement;
use flotilla_group::sync::home::notice::{Notice, NoticeRequest};
use flotilla_topology::ids::Origin;
use flotilla_topology::slot::Slot;
use tokio::sync::oneshot;

impl World {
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
            self.write_somewhere();
            self.check_homes()?;
        }
        self.settle_homes()
    }

    fn lose_state_of(&mut self, cluster: usize) {
        let lengths: Vec<usize> = self.clusters[cluster].iter().map(|it| it.log.len()).collect();
        if self.has_closed_group(cluster) || !self.deliver_later_entry(cluster) {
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

    /// Repairs drop a key in one or two clusters of a settled mesh. The home moves and clients write
    /// before the full syncs that refill them.
    pub(super) fn lose_rows(&mut self) -> Step {
        self.clusters.iter_mut().flatten().for_each(|it| it.lagging = it.state.clone());
        for _ in 0..1 + self.rng.roll(2) {
            let (cluster, key) = (self.rng.roll(CLUSTERS), KEYS[self.rng.roll(KEYS_USED)]);
            self.log(|| format!("cluster {cluster} loses {key}"));
            let at = self.place(cluster, key);
            let clock = self.clock(at);
            self.clusters[at.0][at.1].drop_slot(Slot::of(key.as_bytes()), clock, &mut self.rng);
        }
        for round in 0..60 {
            if round == 20 {
                self.switch_over();
                self.publish_maps();
            }
            self.deliver_some();
            self.write_somewhere();
            self.check_homes()?;
        }
        self.full_sync_all()?;
        self.settle(SETTLE_ROUNDS)?;
        self.check_homes()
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
