//! Histories in which clusters split their groups, with or without a home. The groups run the real
//! steps of a split, and the simulator stands in for PD and the command.
//!
//! Up to three splits run under the usual faults, in different clusters at once or in one cluster
//! in turn. Pauses are abandoned, groups learn of each map at different times, and some swaps skip
//! the drain, so that children need the fallback full sync. A cluster may be fenced between the
//! first deliveries of its children. With a home, it may also lose rows just then, or be restored
//! from before its swap.
//!
//! All invariants of the other histories apply, and two more:
//! * `split`: no group refuses a step of the copy.
//! * `succeeded`: in the end every child is open, and every live peer has a cursor of it.

mod copy;
mod links;
mod phases;
mod swap;

use super::group::SimGroup;
use super::mesh::Exchange;
use super::world::{Broken, Step, World};
use super::{any_write, consumers, hyperloglogs, streams};
use flotilla_topology::api::SplitOrder;
use flotilla_topology::ids::GroupId;
use std::collections::{BTreeMap, BTreeSet};

/// A group, as its cluster's index and its own.
type At = (usize, usize);

/// What happened in some histories.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Tally {
    /// Completed splits.
    pub swaps: usize,
    /// Pairs of a child and a receiving group that continued from the parent's cursor.
    pub successions: usize,
    /// Such pairs that needed a full sync instead.
    pub fallbacks: usize,
    /// Pauses that ended without a swap.
    pub abandoned: usize,
    /// Fences that were placed between the first deliveries of a cluster's children.
    pub fences: usize,
    /// Restores of a copy from before a swap.
    pub restores: usize,
    /// Children that lost rows while the faults went on, and were refilled over their links.
    #[doc(hidden)]
    pub refills: usize,
}

impl std::ops::AddAssign for Tally {
    fn add_assign(&mut self, other: Tally) {
        self.swaps += other.swaps;
        self.successions += other.successions;
        self.fallbacks += other.fallbacks;
        self.abandoned += other.abandoned;
        self.fences += other.fences;
        self.restores += other.restores;
        self.refills += other.refills;
    }
}

impl std::fmt::Display for Tally {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Tally { swaps, successions, fallbacks, abandoned, fences, restores, refills } = self;
        write!(
            f,
            "{swaps} swaps, {successions} successions, {fallbacks} fallbacks, {abandoned} \
             abandoned pauses, {fences} fences between children, {restores} restores from before \
             a swap, {refills} refills of a child"
        )
    }
}

/// The splits of a history. It stays empty in a history without them.
#[derive(Default)]
pub(super) struct Splits {
    /// The most swaps in this history.
    planned: usize,
    /// Whether fences wait for the first swap, which they would otherwise delay.
    swaps_first: bool,
    /// The splits that have not swapped yet, by cluster.
    running: BTreeMap<usize, phases::Split>,
    /// What each cluster's latest map asks of the namespace's groups.
    orders: BTreeMap<usize, SplitOrder>,
    /// The number of children so far.
    children: u32,
    /// The former sets of groups of each cluster, in the order of their replacement.
    retired: BTreeMap<usize, Vec<Vec<SimGroup>>>,
    /// The cluster to fence once a part of its children have reached its peers.
    to_fence: Option<usize>,
    /// The full syncs that links have asked for: those of children, and those to incomplete copies.
    fallbacks: Exchange,
    /// The pairs of a child and a receiving group that the tally includes.
    counted: BTreeSet<(GroupId, GroupId)>,
    tally: Tally,
}

impl Splits {
    /// Whether no fence may begin yet.
    pub(super) fn delays_fences(&self) -> bool {
        self.swaps_first && self.tally.swaps == 0
    }

    /// Whether a split has begun and has not swapped.
    pub(super) fn is_running(&self) -> bool {
        !self.running.is_empty()
    }
}

/// Runs one history. If an invariant is given, a history that breaks another one has passed.
pub fn run(seed: u64, has_home: bool, only: Option<&str>) -> Result<Tally, Broken> {
    match history(seed, has_home, only, false) {
        (_, Err(broken)) if only.is_none_or(|only| only == broken.invariant) => Err(broken),
        (world, _) => Ok(world.splits.tally),
    }
}

/// Runs one history, and returns its event log and how it ended.
pub fn trace(seed: u64, has_home: bool) -> (Vec<String>, Result<(), Broken>) {
    let (mut world, end) = history(seed, has_home, None, true);
    let lines = world.event_log.take().map(|event_log| event_log.end(&world.clusters));
    (lines.unwrap_or_default(), end)
}

fn history(seed: u64, has_home: bool, only: Option<&str>, trace: bool) -> (World, Step) {
    let has_consumers = streams::is_used_by(seed) && seed.is_multiple_of(2);
    let usual = if has_home {
        World::with_homes(seed, trace)
    } else if hyperloglogs::is_used_by(seed) && !has_consumers {
        World::with_hyperloglogs(seed, trace)
    } else if any_write::is_used_by(seed) && !has_consumers {
        World::with_any_write(seed, trace).unwrap_or_else(|| World::new(seed, trace))
    } else {
        World::new(seed, trace)
    };
    let mut world = usual.with_splits(seed);
    world.splits.planned = world.rng.pick(&[1, 2, 2, 3]);
    world.splits.swaps_first = world.rng.chance(80);
    // A child can continue only a link that has acknowledged something.
    if world.rng.chance(90) {
        world.deliver_ticks(|_| true);
    }
    let end = if has_home {
        world.home_history()
    } else if has_consumers {
        consumers::history(&mut world, seed)
    } else {
        super::history(&mut world, only)
    };
    (world, end)
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_base::flaws::{self, LaterFlaw};

    const SEEDS: u64 = 100;

    fn total(has_home: bool) -> Tally {
        let mut total = Tally::default();
        for seed in 1..=SEEDS {
            total += run(seed, has_home, None).unwrap_or_else(|broken| {
                panic!("seed {seed}:\n{}\n{broken:?}", trace(seed, has_home).0.join("\n"))
            });
        }
        let counts = [total.successions, total.fallbacks, total.abandoned, total.fences];
        assert!(total.swaps >= SEEDS as usize && !counts.contains(&0), "too tame: {total}");
        total
    }

    #[test]
    fn clusters_converge_across_splits() {
        total(false);
    }

    #[test]
    fn a_home_loses_no_write_across_splits() {
        let total = total(true);
        assert!(total.restores > 0 && total.refills > 0, "too tame: {total}");
    }

    #[test]
    fn rare_merges_of_expiries_equal_the_oracle() {
        for seed in [2481, 4608, 5298, 5564, 15_633] {
            assert_eq!(run(seed, false, None).map(drop), Ok(()), "seed {seed}");
        }
    }

    #[test]
    fn a_refill_that_brings_back_a_deleted_value_is_found() {
        let history = || run(2681, true, None).map(drop).map_err(|broken| broken.invariant);
        assert_eq!(flaws::with_later(LaterFlaw::RefillOnlyJoins, history), Err("equals_model"));
        assert_eq!(history(), Ok(()));
    }

    #[test]
    fn the_full_syncs_end_after_both_peers_have_inherited_holes() {
        assert_eq!(run(2631, true, None).map(drop), Ok(()));
    }

    #[test]
    fn a_full_sync_from_before_a_fence_voids_no_token() {
        assert_eq!(run(3171, true, None).map(drop), Ok(()));
    }

    #[test]
    fn a_succession_that_skips_writes_of_the_parent_is_found() {
        let breaks = |seed| flaws::with_trusted_successions(|| run(seed, false, None).is_err());
        let seed = (1..5 * SEEDS).find(|seed| breaks(*seed)).expect("a history breaks");
        let (lines, end) = trace(seed, false);
        assert_eq!(end, Ok(()), "seed {seed} must pass without the bug");
        assert!(lines.iter().any(|line| line.contains("split: swaps")));
    }
}
