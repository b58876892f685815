//! The steps of a drill with a damaged member, as a pure function of the seed.
//!
//! There are two regions and a witness, unless a case has three regions. The cases, by seed:
//! * 1: three regions, and west has no syncer.
//! * 2, 3: both regions die. East (2) or west (3) starts first, from an older snapshot.
//! * 4: east runs, but is isolated.
//! * 5, 7: the disk of east's (5) or west's (7) node hangs.
//! * 6: the witness cannot create its file.
//! * 8, 9: east's PD (8) or syncer (9) is frozen.
//! * 10: three regions, and the link between the standbys drops all datagrams, while their PDs
//!   reach each other.
//! * 11: nothing passes from the witness to west.
//! * 12, 13: the disk of the witness (12) or of west's PD (13) hangs.
//!
//! Except in cases 2 to 5, the drill then kills or freezes east. With an even seed it follows the
//! remedy that `status` gives for the crisis. With an odd seed east comes back, and after the
//! repair all must become healthy by itself. Before the repair, the drill runs the commands that
//! the problems in `status` name.

use crate::scenario::drill::incidents::DrillSelection;
use crate::scenario::drill::names::{
    AUTOMATIC, EAST, HOMELESS, MANUAL, NORTH, Name, REGIONS, WEST, WITNESS,
};
use crate::scenario::drill::plan::{AWAIT_HEALTHY, DrillPlan, LINGER, NOTICE};
use crate::scenario::drill::step::{Damage, Step};
use Step::{AwaitWrites, FollowCrisis, FollowProblems, Inject, Kill, MustRun, Repair};
use Step::{Restore, Snapshot, Start, TestFailover, WaitMs};
use flotilla_topology::ids::Role;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

const NAMESPACES: [Name; 3] = [AUTOMATIC, MANUAL, HOMELESS];

#[derive(Debug, Clone, Copy)]
enum Case {
    /// The home goes on despite the damage, and is then lost.
    BeforeLoss(Damage),
    /// The damage itself must move the home.
    Takeover(Damage),
    /// Both regions die, and this one starts first, from an older snapshot.
    Restored(Name),
}

/// Each case with its number of regions, from seed 1. Their number is odd, so each gets odd and
/// even seeds.
const CASES: [(usize, Case); 13] = [
    (3, Case::BeforeLoss(Damage::Dead(WEST, Role::Syncer))),
    (2, Case::Restored(EAST)),
    (2, Case::Restored(WEST)),
    (2, Case::Takeover(Damage::Isolated(EAST))),
    (2, Case::Takeover(Damage::HungDisk(EAST, Role::Node))),
    (2, Case::BeforeLoss(Damage::UnwritableWitness)),
    (2, Case::BeforeLoss(Damage::HungDisk(WEST, Role::Node))),
    (2, Case::BeforeLoss(Damage::Frozen(EAST, Role::Pd))),
    (2, Case::BeforeLoss(Damage::Frozen(EAST, Role::Syncer))),
    (3, Case::BeforeLoss(Damage::NoDatagrams(WEST, NORTH))),
    (2, Case::BeforeLoss(Damage::OneWayCut(WITNESS, WEST))),
    (2, Case::BeforeLoss(Damage::HungDisk(WITNESS, Role::Pd))),
    (2, Case::BeforeLoss(Damage::HungDisk(WEST, Role::Pd))),
];

impl DrillPlan {
    /// A drill of an automatic home with a damaged member. Any 13 consecutive seeds cover every
    /// kind of damage.
    pub fn damaged(seed: u64) -> DrillPlan {
        let rng = &mut SmallRng::seed_from_u64(seed);
        let count = CASES.len() as u64;
        let (regions, case) = CASES[((seed % count + count - 1) % count) as usize];
        // Status has 10 s to notice the damage.
        let notice = WaitMs(rng.random_range(11_000..13_000));
        let healthy = MustRun(AWAIT_HEALTHY.into());
        let steps = match case {
            Case::BeforeLoss(damage) => {
                let fails_over = seed.is_multiple_of(2);
                // A manual home that wakes up after a failover would be a second writer.
                let freeze = !fails_over && !damage.ends_with(EAST) && rng.random_ratio(1, 2);
                let mut steps = vec![Inject(damage), notice, AwaitWrites];
                steps.extend([TestFailover { freeze }, FollowProblems]);
                if fails_over {
                    steps.extend([FollowCrisis, Repair, Start(EAST)]);
                } else {
                    steps.extend([Start(EAST), AwaitWrites, Repair, healthy]);
                }
                steps
            }
            // The second wait lets the new home collect the keys that have expired there.
            Case::Takeover(damage) => {
                vec![Inject(damage), notice, AwaitWrites, LINGER, FollowProblems, Repair, healthy]
            }
            Case::Restored(region) => {
                let mut steps = vec![Snapshot(region)];
                // The snapshot stops the region, which may move the home.
                steps.extend((region == EAST).then(|| MustRun("switchover --to east".into())));
                steps.extend([AwaitWrites, NOTICE, healthy, Kill(EAST), Kill(WEST)]);
                steps.extend([Restore(region), LINGER, FollowProblems, FollowCrisis]);
                steps.extend([Start(EAST), Start(WEST), AwaitWrites]);
                steps
            }
        };
        let plan = DrillPlan::case(DrillSelection::Damage, seed, format!("{case:?}"), steps);
        let regions = &REGIONS[..regions];
        DrillPlan { regions, namespaces: &NAMESPACES, automatic: Some(true), ..plan }
    }

    /// Whether it comes from [`DrillPlan::damaged`].
    pub(crate) fn has_damage(&self) -> bool {
        self.is_case_of(DrillSelection::Damage)
    }
}
