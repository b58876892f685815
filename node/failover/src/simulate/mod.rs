//! Simulates automatic failover in virtual time: the real voters, lease holders and confirmations,
//! on a model of groups and links that follows the rules of homes.
//!
//! Messages are delayed, reordered and lost, clocks drift, and processes are paused, restarted and
//! wiped, groups stop committing, and clusters start from older copies. An operator switches over,
//! fails over and changes the policy meanwhile. The invariants:
//!
//! | name | statement |
//! |---|---|
//! | `one_writer` | A fenced home acknowledges nothing after its successor has. |
//! | `acked_survives` | A takeover loses no write that was acknowledged under `--wait-regions 1`. |
//! | `loss_is_bounded` | Any other takeover loses at most `--max-loss`. |
//! | `two_copies` | A strict home acknowledges no write that only it has. |
//! | `home_stays` | The loss of one process or one link moves no home. |
//! | `writes_resume` | Writes resume within 10 s of the loss of the home, and once all faults end. |
//!
//! A history has two or three clusters, and clocks drift by 8 %. `--calibrate` injects wrong rules.
//!
//! Some seeds run a second history, in which a standby splits: while its strict home dies, among
//! random faults, or before it starts from an older copy.

mod cluster;
mod damage;
mod faults;
mod history;
mod network;
mod splits;
mod world;

use flotilla_base::flaws::{self, Flaw};

/// One seed in this many also runs a history with splits.
const SPLITS_EVERY: u64 = 4;

/// The injected bugs that the simulator must detect.
pub const FLAWS: &[Flaw] = &[
    Flaw::GrantsForgotten,
    Flaw::LeaseFromReply,
    Flaw::ReplyUnchecked,
    Flaw::LeaseNotAwaited,
    Flaw::WipedVoterVotes,
    Flaw::GuardAssumed,
    Flaw::GuardDroppedEarly,
    Flaw::AloneUnrecorded,
    Flaw::MarkClearedEarly,
];

/// A violated invariant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The invariant's name.
    pub invariant: &'static str,
    /// What happened.
    pub what: String,
}

/// Runs the histories of a seed. Returns their event log, and how many takeovers they had.
pub fn run(seed: u64, flaw: Option<Flaw>) -> (Vec<String>, Result<usize, Violation>) {
    flaws::with(flaw, || {
        let mut world = world::World::new(seed);
        let mut end = world.run().map(|()| world.history.takeovers);
        if end.is_ok() && seed.is_multiple_of(SPLITS_EVERY) {
            let mut second = world::World::new(seed);
            let result = second.run_with_splits(seed);
            end = result.map(|()| world.history.takeovers + second.history.takeovers);
            world.history.log.append(&mut second.history.log);
        }
        (world.history.log, end)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn histories_keep_the_invariants_and_have_takeovers() {
        let run = |seed| run(seed, None).1.unwrap_or_else(|end| panic!("seed {seed}: {end:?}"));
        let takeovers: usize = (1..=100).map(run).sum();
        assert!(takeovers > 30, "{takeovers}");
    }

    #[test]
    fn voters_that_know_no_positions_lose_writes_and_refuse_safe_takeovers() {
        let broken = Vec::from_iter((1..=60).filter_map(|seed| {
            let mut world = world::World::new(seed);
            world.reports_progress = false;
            Some(world.run().err()?.invariant)
        }));
        assert!(
            broken.contains(&"acked_survives") && broken.contains(&"writes_resume"),
            "{broken:?}"
        );
    }
}
