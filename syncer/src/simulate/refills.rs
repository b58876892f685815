//! Histories without a home in which a repair drops a slot while the faults and the writes go on.

use super::commands::KEYS;
use super::homes::workload::Workload;
use super::world::World;
use flotilla_group::sync::cursor;

/// The chance of the repair at each step, in percent.
const REPAIR_PERCENT: usize = 2;
/// The same for the cold start of a peer during the refill, in every second such history.
const RESTART_PERCENT: usize = 3;

/// Whether a seed has such a history, if it has no fences: one in five does.
pub(super) fn is_used_by(seed: u64) -> bool {
    seed % 5 == 2
}

impl World {
    /// The clusters and faults of a seed, with the commands of `any_write`. `None` if it has fences,
    /// after which only the repaired cluster may have some writes.
    pub(super) fn with_repair(seed: u64, trace: bool) -> Option<World> {
        let mut world = World::new(seed, trace);
        world.any_write = Some(Workload::new(&mut world.rng));
        world.awaits_repair = true;
        world.may_restart = (0..world.clusters.len()).filter(|_| seed.is_multiple_of(2)).collect();
        (world.profile.fences == 0 && world.profile.dead.is_none()).then_some(world)
    }

    /// Advances the refill, or sometimes begins the repair. The peers first get the cluster's writes.
    /// A group that has heard from no peer does not know yet that any has the namespace.
    pub(super) fn step_refill(&mut self) {
        if self.has_incomplete_copy() {
            self.advance_fallbacks();
            if !self.may_restart.is_empty() && self.rng.chance(RESTART_PERCENT) {
                let cluster = self.rng.pick(&self.may_restart);
                self.log(|| format!("cluster {cluster} starts cold"));
                (0..self.clusters[cluster].len()).for_each(|it| self.start_cold((cluster, it)));
            }
        } else if self.awaits_repair && self.rng.chance(REPAIR_PERCENT) {
            let cluster = self.rng.roll(self.clusters.len());
            let key = KEYS[self.rng.roll(self.profile.keys)];
            let at = self.place(cluster, key);
            let cursors = cursor::read_all(&self.clusters[at.0][at.1].state.rows);
            if cursors.expect("rows in memory can be read").is_empty() {
                return;
            }
            self.tick(at);
            self.carry_over(|route| route.from == cluster);
            self.repair(cluster, key);
            // Its log no longer leads to its rows.
            self.may_restart.retain(|it| *it != cluster);
            (self.awaits_repair, self.links_refill) = (false, true);
        }
    }
}
