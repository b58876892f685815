//! Histories below the current format level, and those in which the clusters reach the next level
//! one by one.

use super::world::{Broken, Step, World};
use flotilla_topology::policy::FormatLevel;

impl World {
    /// The first history of a seed. Two in seventeen stay at format level 4, two go on from there
    /// to 5, and one goes from 5 to 6.
    pub(super) fn at_some_level(seed: u64, trace: bool) -> World {
        let world = World::new(seed, trace);
        match seed % 17 {
            0 | 1 => world.starting_at(FormatLevel::FOUR, None),
            14 | 15 => world.starting_at(FormatLevel::FOUR, Some(FormatLevel::FIVE)),
            7 => world.starting_at(FormatLevel::FIVE, Some(FormatLevel::SIX)),
            _ => world,
        }
    }

    /// The history of a seed below format level 4. In some, the clusters reach that level one by
    /// one. Those have no fences, so that the oracle is exact.
    pub(super) fn with_older_rules(seed: u64, trace: bool) -> World {
        let world = World::new(seed, trace);
        let upgrades = world.profile.fences == 0 && world.profile.dead.is_none() && seed % 13 < 5;
        world.starting_at(FormatLevel::THREE, upgrades.then_some(FormatLevel::FOUR))
    }

    pub(super) fn starting_at(mut self, level: FormatLevel, upgrade: Option<FormatLevel>) -> World {
        self.groups().into_iter().for_each(|at| self.write_at(at, level));
        World { upgrade, ..self }
    }

    fn write_at(&mut self, at: (usize, usize), level: FormatLevel) {
        self.clusters[at.0][at.1].ship_at(level);
        self.checker.set_level(at, level);
    }

    /// Whether the history goes from level 3 to 4. The checker has no rules for that.
    pub(super) fn leaves_level_3(&self) -> bool {
        self.upgrade == Some(FormatLevel::FOUR)
    }

    /// Lets a cluster write at the next format level from a random write on, if the history has one.
    pub(super) fn maybe_upgrade(&mut self, cluster: usize) {
        let Some(level) = self.upgrade.filter(|_| self.rng.chance(15)) else { return };
        for group in 0..self.clusters[cluster].len() {
            let state = &mut self.clusters[cluster][group];
            if level >= FormatLevel::FIVE && state.leader.policy.shipped_level < level {
                // The checker must judge the work in flight by the rules that it was evaluated by.
                state.commit_all(&mut self.rng);
                self.witness((cluster, group));
            }
            self.write_at((cluster, group), level);
        }
        self.log(|| format!("cluster {cluster} writes at level {level}"));
    }

    /// Checks that no effect needs a format level that no cluster has reached.
    pub(super) fn check_level(&self) -> Step {
        let needed = self.oracle.level;
        if self.clusters.iter().flatten().any(|it| it.leader.policy.shipped_level >= needed) {
            return Ok(());
        }
        Err(Broken { invariant: "format_level", what: format!("an effect needs level {needed}") })
    }
}
