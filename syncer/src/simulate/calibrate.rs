//! Mutation testing of the simulator: how many histories it takes to detect each injected bug.
//!
//! The rarest take about ten thousand histories. Those that random steps reach less often have a
//! scripted opening in `dead`.

use super::run;
use flotilla_base::flaws::{Flaw, LaterFlaw};

/// The injected bugs that the simulator must detect.
pub const FLAWS: &[Flaw] = &[
    Flaw::GcClosed,
    Flaw::VectorMax,
    Flaw::VectorOne,
    Flaw::GcWhileMerging,
    Flaw::HeaderEarly,
    Flaw::ExpiryUnpassed,
    Flaw::ExpiryUntold,
    Flaw::ExpiryAnyType,
    Flaw::ResetUnasked,
    Flaw::ResetWithRegister,
    Flaw::SumByLast,
    Flaw::NoLow,
    Flaw::LowForgotten,
    Flaw::TtlInherited,
    Flaw::FieldExpiryRestamped,
    Flaw::FieldExpiryUntombed,
    Flaw::FieldExpiresEarly,
    Flaw::StreamIdsShared,
    Flaw::ClockBehind,
    Flaw::GapTaken,
    Flaw::JoinedAgain,
    Flaw::CursorBack,
    Flaw::VectorNow,
    Flaw::Overtaking,
    Flaw::RestartAtLargest,
    Flaw::OldSnapshot,
    Flaw::LateChunk,
    Flaw::LapsedLeftOut,
    Flaw::NoLevel,
    Flaw::LevelUntold,
    Flaw::MergesOnFenced,
    Flaw::NoCover,
    Flaw::CoveredByJoin,
    Flaw::CoverageOfAll,
    Flaw::GivenEarly,
    Flaw::NoReissue,
    Flaw::HomeOpensEarly,
    Flaw::HomeAnyEpoch,
    Flaw::HomeUnreconciled,
    Flaw::HomeKeepsCutOff,
    Flaw::HomeReopensAlone,
    Flaw::LostStateTrusted,
    Flaw::FailbackDeletesFirst,
    Flaw::FenceByTerm,
    Flaw::ShipsNoOps,
    Flaw::ParkedSkipped,
];

/// The same for the bugs that [`Flaw`] cannot name.
#[doc(hidden)]
pub const LATER_FLAWS: &[LaterFlaw] = &[
    LaterFlaw::RemovedExpiryRejoins,
    LaterFlaw::EarlyWatermarksDropped,
    LaterFlaw::MissedDeletesIgnored,
];

/// How an injected bug was detected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    /// The number of histories that were run.
    pub after: u64,
    /// The seed of the failing history.
    pub seed: u64,
    /// The invariant that broke.
    pub invariant: &'static str,
}

/// Runs up to `most` histories with an injected bug, until one detects it.
pub fn search(flaw: Flaw, first: u64, most: u64) -> Option<Found> {
    (0..most).find_map(|number| {
        let seed = first + number;
        let broken = run(seed, Some(flaw)).err()?;
        Some(Found { after: number + 1, seed, invariant: broken.invariant })
    })
}
