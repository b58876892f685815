//! The courses of histories in which a standby splits its groups.

use super::Violation;
use super::cluster::{NODES, RunState, id};
use super::faults::{Operator, RECOVERY_MS, SETTLE_MS, paths};
use super::history::violated;
use super::world::World;

/// The longest time in one phase.
const PHASE_MS_MAX: usize = 2_500;
/// The splits that are tried among random faults.
const ATTEMPTS: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    Copying,
    Frozen,
    Swapped,
    /// The children serve, but one node still has the old map.
    Opened,
}

impl World {
    pub(super) fn run_with_splits(&mut self, seed: u64) -> Result<(), Violation> {
        self.note("a history with splits begins".to_owned());
        self.alone_after_ms = None;
        self.advance(1_000)?;
        match seed % 3 {
            0 => self.lose_a_strict_home_in_a_split(),
            1 => self.split_among_faults(),
            _ => self.restore_a_cluster(true),
        }
    }

    fn lose_a_strict_home_in_a_split(&mut self) -> Result<(), Violation> {
        self.strict = true;
        self.set_policy(true, true);
        self.advance(SETTLE_MS)?;
        let fatal = [Phase::Copying, Phase::Frozen, Phase::Swapped, Phase::Opened][self.pick(4)];
        let (last, delay_ms) = (self.voters.len() - 1, [0, 900][self.pick(2)]);
        self.disturb(&paths(1, last)[..1], Some(delay_ms));
        self.split(1, |world, phase| {
            if phase == fatal {
                world.set_site(0, RunState::Dead);
            }
            world.spend_a_phase()
        })?;
        self.net.slow.clear();
        self.advance(RECOVERY_MS)?;
        if !self.history.was_lossless {
            let count = self.history.takeovers;
            return violated("writes_resume", format!("{count} takeovers, and none is lossless"));
        }
        self.recover()
    }

    fn split_among_faults(&mut self) -> Result<(), Violation> {
        let operator = [Operator::Absent, Operator::MovesHome][self.pick(2)];
        self.strict = self.pick(4) == 0;
        self.set_policy(true, true);
        self.advance(SETTLE_MS)?;
        for _ in 0..ATTEMPTS {
            let standby = (self.home() + 1) % self.clusters.len();
            self.split(standby, |world, _| {
                world.random_fault(operator);
                world.spend_a_phase()
            })?;
        }
        self.recover()
    }

    fn spend_a_phase(&mut self) -> Result<(), Violation> {
        let time_ms = self.pick(PHASE_MS_MAX);
        self.advance(time_ms as u64)
    }

    /// Doubles the groups of a standby, unless its map changes in the pause. `during` lets the time
    /// of each phase pass.
    pub(super) fn split(
        &mut self,
        at: usize,
        during: impl Fn(&mut World, Phase) -> Result<(), Violation>,
    ) -> Result<(), Violation> {
        during(self, Phase::Copying)?;
        let map = self.clusters[at].map.clone();
        let is_settled = self.clusters[at].groups.iter().all(|group| group.terms == map);
        if map.home.cluster == id(at) || !map.without.is_empty() || !is_settled {
            return Ok(());
        }
        self.close_by_split(at, true);
        during(self, Phase::Frozen)?;
        if self.clusters[at].map == map && self.voters[at].state == RunState::Running {
            self.swap(at);
            during(self, Phase::Swapped)?;
        }
        self.close_by_split(at, false);
        during(self, Phase::Opened)?;
        self.clusters[at].nodes.iter_mut().for_each(|node| node.old_ids = None);
        Ok(())
    }

    fn close_by_split(&mut self, at: usize, is_closed: bool) {
        self.note(format!("the groups of {} are closed by a split: {is_closed}", id(at)));
        self.clusters[at].groups.iter_mut().for_each(|it| it.is_closed_by_split = is_closed);
    }

    fn swap(&mut self, at: usize) {
        self.note(format!("{} swaps its groups", id(at)));
        let (late, cluster) = (self.pick(NODES), &mut self.clusters[at]);
        let old = cluster.ids();
        let first_child = |parent: u32| old.end + 2 * (parent - old.start);
        for group in &mut cluster.groups {
            group.ids = first_child(group.ids.start)..first_child(group.ids.end);
        }
        cluster.nodes[late].old_ids = Some(old);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_positions_keep_a_copy_from_before_a_split_from_taking_over() {
        let broken = |reports_progress| {
            Vec::from_iter([2, 5, 11, 17].into_iter().filter_map(|seed| {
                let mut world = World::new(seed);
                world.reports_progress = reports_progress;
                Some(world.run_with_splits(seed).err()?.invariant)
            }))
        };
        assert_eq!(broken(true).first(), None);
        assert!(broken(false).contains(&"acked_survives"));
    }
}
