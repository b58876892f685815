//! Which process a round kills, and in which state of the split.

use std::fmt;

/// The splits of one cluster. Each at least doubles its groups.
const ROUNDS_PER_SEED: u64 = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Victim {
    Command,
    ParentLeader,
    ChildLeader,
    Pd,
}

const VICTIMS: [Victim; 4] =
    [Victim::Command, Victim::ParentLeader, Victim::ChildLeader, Victim::Pd];

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Moment {
    Copying,
    Paused,
    Frozen,
    Sealed,
    Swapped,
    /// A random time after `Copying`, while the command runs.
    Random,
}

const MOMENTS: [Moment; 6] = [
    Moment::Copying,
    Moment::Paused,
    Moment::Frozen,
    Moment::Sealed,
    Moment::Swapped,
    Moment::Random,
];

impl Moment {
    /// The state in which the command waits for the harness.
    pub(super) fn stop_at(self) -> &'static str {
        match self {
            Moment::Copying | Moment::Random => "copying",
            Moment::Paused => "paused",
            Moment::Frozen => "frozen",
            Moment::Sealed => "sealed",
            Moment::Swapped => "swapped",
        }
    }
}

/// The kill of one process in one state of a split.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SplitFault {
    pub(super) victim: Victim,
    pub(super) moment: Moment,
}

impl SplitFault {
    /// Every pair of a victim and a state. Neighbours differ in both.
    pub fn all() -> Vec<SplitFault> {
        let fault = |number: usize| {
            let (row, column) = (number / VICTIMS.len(), number % VICTIMS.len());
            SplitFault { victim: VICTIMS[column], moment: MOMENTS[(row + column) % MOMENTS.len()] }
        };
        (0..VICTIMS.len() * MOMENTS.len()).map(fault).collect()
    }

    /// The faults of one cluster. Any eight consecutive seeds have all faults, and the next eight
    /// have them at other partition counts.
    pub fn of_seed(seed: u64) -> Vec<SplitFault> {
        let all = SplitFault::all();
        let seeds = all.len() as u64 / ROUNDS_PER_SEED;
        let first = seed % seeds * ROUNDS_PER_SEED;
        let numbers =
            (0..ROUNDS_PER_SEED).map(|round| first + (seed / seeds + round) % ROUNDS_PER_SEED);
        numbers.map(|number| all[number as usize]).collect()
    }
}

impl fmt::Display for SplitFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let victim = match self.victim {
            Victim::Command => "command",
            Victim::ParentLeader => "parent-leader",
            Victim::ChildLeader => "child-leader",
            Victim::Pd => "pd",
        };
        let state = if self.moment == Moment::Random { "random" } else { self.moment.stop_at() };
        write!(f, "{victim}/{state}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn any_eight_consecutive_seeds_kill_every_victim_in_every_state() {
        for first in (0..30).chain([u64::MAX - 3]) {
            let seeds = (0..8).map(|offset| u64::wrapping_add(first, offset));
            let faults = BTreeSet::from_iter(seeds.flat_map(SplitFault::of_seed));
            assert_eq!(faults.len(), 24, "from seed {first}: {faults:?}");
        }
    }
}
