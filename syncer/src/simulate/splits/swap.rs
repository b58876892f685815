//! Replaces the groups of a cluster: by their children, or by their parents in a restore.

use super::super::group::SimGroup;
use super::super::link::Route;
use super::super::world::World;
use flotilla_group::messages::split::SplitGate;
use flotilla_topology::api::SplitRole;

impl World {
    /// The groups of a cluster, and then those that they have replaced.
    pub(in crate::simulate) fn groups_ever(
        &self,
        cluster: usize,
    ) -> impl Iterator<Item = &SimGroup> {
        let retired = self.splits.retired.get(&cluster).into_iter().flatten().flatten();
        self.clusters[cluster].iter().chain(retired)
    }

    /// Whether a group of the cluster is staged or frozen.
    pub(in crate::simulate) fn has_closed_group(&self, cluster: usize) -> bool {
        self.clusters[cluster].iter().any(|group| group.gate != SplitGate::Open)
    }

    /// Puts sealed children in the place of their parents. Each opens when it gets the map.
    pub(super) fn swap(&mut self, cluster: usize, children: Vec<SimGroup>) {
        for group in 0..self.clusters[cluster].len() {
            self.clusters[cluster][group].commit_all(&mut self.rng);
            self.witness((cluster, group));
        }
        self.oracle.swap(cluster);
        // With a home the checker is not used, and does not follow restores.
        if self.homes.is_none() {
            self.checker.swap(cluster, &self.clusters[cluster], &children);
        }
        self.replace_groups(cluster, children, "swaps in");
        self.splits.tally.swaps += 1;
        // A child's clock starts in the millisecond after its parent's.
        self.now_ms += 1;
        if self.profile.fences > 0 && self.rng.chance(50) {
            self.splits.to_fence = Some(cluster);
        }
    }

    /// Sometimes brings back the parents of a cluster's last swap. Returns the lengths of their
    /// logs before the freeze, to which the caller must at least roll them back.
    pub(in crate::simulate) fn restore_parents(&mut self, cluster: usize) -> Option<Vec<usize>> {
        let retired = self.splits.retired.get_mut(&cluster)?;
        let parents = retired.pop_if(|it| it[0].gate != SplitGate::Open && self.rng.chance(60))?;
        let origin = self.clusters[cluster][0].context.origin;
        self.replace_groups(cluster, parents, "restores");
        self.splits.tally.restores += 1;
        for parent in &mut self.clusters[cluster] {
            // The faults may have ended since, and a skewed clock would then park full syncs.
            parent.offset_ms = 0;
            parent.restart_at_incarnation(&mut self.rng, origin);
            parent.set_order(self.splits.orders[&cluster]);
        }
        Some(self.clusters[cluster].iter().map(|parent| parent.open_during.end).collect())
    }

    /// Batches and full syncs that the former groups have sent may still arrive afterwards.
    fn replace_groups(&mut self, cluster: usize, groups: Vec<SimGroup>, verb: &str) {
        self.log(|| {
            let ids: Vec<u32> = groups.iter().map(|group| group.context.group.0).collect();
            format!("cluster {cluster} split: {verb} groups {ids:?}")
        });
        self.assignments.retain(|at, _| at.0 != cluster);
        self.calls.retain(|at, _| at.0 != cluster);
        self.full_syncs.retain(|sync| sync.to.0 != cluster);
        self.splits.fallbacks.retain(|from, to| from != cluster && to != cluster);
        let former = std::mem::replace(&mut self.clusters[cluster], groups);
        self.splits.retired.entry(cluster).or_default().push(former);
        self.publish_role(cluster, |_| SplitRole::Serving);
        for route in self.routes().into_iter().filter(|route| route.to == cluster) {
            self.retarget(route);
        }
    }

    /// Moves an open stream to the new groups of its receiver, or breaks it.
    fn retarget(&mut self, route: Route) {
        let (targets, now, mut actions) = (self.targets_of(route), self.instant, Vec::new());
        if self.rng.chance(70)
            && let Some(stream) = self.stream_of(route)
            && stream.receiver.split_targets(now, &targets, &mut actions)
        {
            self.execute(route, actions);
        } else {
            self.break_stream(route);
        }
    }
}
