//! The courses of histories in which a member is present but useless, or returns from a long outage.

use super::Violation;
use super::cluster::{RunState, VoterProcess, id};
use super::faults::{RECOVERY_MS, SETTLE_MS, paths};
use super::history::violated;
use super::world::World;
use crate::policy::MAX_LOSS_DEFAULT_MS;
use crate::timing::IMPAIRED_MS;

/// Voters can miss a shorter rollback, between two requests or two writes of a witness.
const UNSEEN_MS_MAX: u64 = 3_000;

impl World {
    /// The standby's copy ages while the home is blocked, so the policy must allow for that.
    pub(super) fn block_the_home(&mut self) -> Result<(), Violation> {
        self.max_loss_ms = MAX_LOSS_DEFAULT_MS;
        self.set_policy(true, false);
        self.advance(SETTLE_MS)?;
        self.block(0);
        self.advance(IMPAIRED_MS + RECOVERY_MS)?;
        self.demand_writes()
    }

    /// A takeover that could not finish would leave nobody to write once the home is back.
    pub(super) fn pause_the_home_beside_a_damaged_standby(&mut self) -> Result<(), Violation> {
        self.advance(SETTLE_MS)?;
        let clusters = self.clusters.len();
        let standby = 1 + self.pick(clusters - 1);
        let links = (0..clusters).flat_map(|it| [paths(standby, it)[1], paths(it, standby)[1]]);
        match self.pick(3) {
            0 => self.block(standby),
            1 => self.set_voter(standby, RunState::Dead),
            _ => self.disturb(&Vec::from_iter(links), None),
        }
        self.advance(1_000)?;
        self.set_site(0, RunState::Paused);
        self.advance(6_000)?;
        self.set_site(0, RunState::Running);
        self.advance(RECOVERY_MS)?;
        self.demand_writes()
    }

    pub(super) fn block(&mut self, cluster: usize) {
        self.note(format!("a group of {} commits nothing", id(cluster)));
        self.clusters[cluster].groups[0].blocked = true;
    }

    fn demand_writes(&self) -> Result<(), Violation> {
        match self.has_written_since(self.net.now_ms - 1_000) {
            true => Ok(()),
            false => violated("writes_resume", format!("{} takeovers", self.history.takeovers)),
        }
    }

    /// The home dies together with the voters, which return after more than `--max-loss`.
    pub(super) fn lose_the_home_in_a_long_outage(&mut self) -> Result<(), Violation> {
        self.set_policy(true, true);
        self.advance(SETTLE_MS)?;
        let sites = self.voters.len();
        self.set_site(0, RunState::Dead);
        (1..sites).for_each(|at| self.set_voter(at, RunState::Dead));
        self.advance(2 * self.max_loss_ms)?;
        (1..sites).for_each(|at| self.set_site(at, RunState::Running));
        self.advance(RECOVERY_MS)?;
        self.demand_writes()
    }

    /// All clusters die, and one starts from a snapshot of its disks before the others return.
    /// With `splits` that is a standby, which has split since the snapshot.
    pub(super) fn restore_a_cluster(&mut self, splits: bool) -> Result<(), Violation> {
        self.max_loss_ms = MAX_LOSS_DEFAULT_MS;
        self.set_policy(true, true);
        self.advance(SETTLE_MS)?;
        let (sites, clusters) = (self.voters.len(), self.clusters.len());
        let at = if splits { 1 } else { self.pick(2) };
        let age_ms = UNSEEN_MS_MAX + self.pick(8_000) as u64;
        let (groups, disk) = (self.clusters[at].groups.clone(), self.voters[at].disk());
        let delay_ms = [0, 900][self.pick(2)];
        self.disturb(&paths(at, sites - 1)[..1], Some(delay_ms));
        if splits {
            self.split(at, |world, _| world.advance(400))?;
        }
        self.advance(age_ms)?;
        (0..clusters.min(sites - 1)).for_each(|at| self.set_site(at, RunState::Dead));
        let restarted = clusters..if self.pick(2) == 0 { sites } else { 0 };
        restarted.clone().for_each(|at| self.set_voter(at, RunState::Dead));
        let down_ms = self.pick(5_000) as u64;
        self.advance(down_ms)?;

        self.note(format!("{} goes back by {age_ms} ms", id(at)));
        self.history.recheck();
        self.clusters[at].groups = groups;
        self.clusters[at].groups.iter_mut().for_each(|group| group.is_restored = true);
        self.voters[at] = VoterProcess::start(id(at), disk, self.net.now_ms, 1_000);
        restarted.chain([at]).for_each(|at| self.set_site(at, RunState::Running));
        self.advance(RECOVERY_MS)?;
        self.heal();
        self.advance(IMPAIRED_MS + RECOVERY_MS)?;
        self.demand_writes()
    }
}
