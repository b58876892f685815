//! Injected bugs for mutation testing: they show that the simulator detects a wrong merge rule.
//!
//! Each flaw is a plausible merge rule that has a known counterexample. The code that implements
//! the correct rule checks [`has`], which is false outside a simulation or a drill. Flaws are
//! thread-local, and each simulated history runs on one thread.

#[cfg(feature = "lab")]
use std::cell::Cell;

/// An injected bug: a plausible but wrong rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Flaw {
    /// A tombstone is collected once every cluster's watermark has passed it here, without checking
    /// that they have seen it.
    GcClosed,
    /// A cluster's watermark is taken from its most advanced group.
    VectorMax,
    /// A tombstone counts as seen by a live cluster once one of its groups has seen it.
    VectorOne,
    /// Garbage collection continues during a full sync, and the full sync continues after the log
    /// has overtaken it. Either safeguard suffices without the other.
    GcWhileMerging,
    /// A key's metadata row is collected although its type register is not stable.
    HeaderEarly,
    /// An expired key is collected before every live cluster's clock has passed its expiry.
    ExpiryUnpassed,
    /// An expired key is collected before every cluster has all the writes that the expiry hides.
    ExpiryUntold,
    /// Collecting an expiry removes rows of every type.
    ExpiryAnyType,
    /// A tombstone is collected before every cluster knows the counter totals that it absorbed.
    ResetUnasked,
    /// Replacing a register also drops the counter totals that its overwrite had seen.
    ResetWithRegister,
    /// A key tombstone hides a counter total by the total's last timestamp instead of its first.
    SumByLast,
    /// A new expiry register loses track of the writes that had expired under the previous one.
    NoLow,
    /// Once an expiry is collected, a later expiry register has no record of it.
    LowForgotten,
    /// A recreated key inherits the expiry of the key that was emptied.
    TtlInherited,
    /// The tombstone of an expired field gets a new timestamp.
    FieldExpiryRestamped,
    /// An expired field is dropped without a tombstone.
    FieldExpiryUntombed,
    /// Merging the tombstone of an expired field does not advance the clock to its expiry.
    FieldExpiresEarly,
    /// A generated stream ID does not end in the cluster's id.
    StreamIdsShared,
    /// A command's HLC timestamp need not exceed those of merged writes.
    ClockBehind,
    /// A batch that starts after the cursor, leaving a gap, is accepted.
    GapTaken,
    /// Effects at or below the cursor are merged again.
    JoinedAgain,
    /// The cursor moves to the end of any batch, even backwards.
    CursorBack,
    /// A version vector is as of the time of sending instead of the end of its batch.
    VectorNow,
    /// Watermarks and version vectors overtake the data.
    Overtaking,
    /// A restarted link resumes from the largest cursor of the receiving groups.
    RestartAtLargest,
    /// A full sync from a snapshot older than the cursor is accepted.
    OldSnapshot,
    /// A chunk is accepted although its full sync is not open.
    LateChunk,
    /// Expired rows are left out of a full sync.
    LapsedLeftOut,
    /// A range tombstone reaches beyond the slots of the group that it came from.
    RangeFloorWide,
    /// The sequence guard checks only an entry's term, not the log prefix that it was evaluated on.
    FenceByTerm,
    /// The syncer ships entries that took no effect.
    ShipsNoOps,
    /// A surviving cluster does not share the writes that it has from a fenced cluster.
    NoLevel,
    /// A full sync in progress still accepts chunks after its source is fenced.
    MergesOnFenced,
    /// A rejoining cluster merges the others' state without dropping the rows that they have
    /// deleted.
    NoCover,
    /// A plain full sync, begun before the group knew of its new incarnation, counts as one that
    /// drops already-deleted rows.
    CoveredByJoin,
    /// A rejoining cluster also drops deletes and expiries that only it has.
    CoverageOfAll,
    /// A rejoining cluster sends its state before it has merged that of all others.
    GivenEarly,
    /// A rejoining cluster does not resend the writes that only it has.
    NoReissue,
    /// A new home accepts writes without waiting for the other clusters.
    HomeOpensEarly,
    /// Any statement of a peer confirms a new home, even one of an earlier assignment.
    HomeAnyEpoch,
    /// After a failover the new home opens before it has what other survivors had of the old one.
    HomeUnreconciled,
    /// A cluster that was cut off by a failover rejoins with its writes.
    HomeKeepsCutOff,
    /// A surviving cluster's full sync omits its watermark for a fenced cluster.
    LevelUntold,
    /// A batch that is parked (held for clock skew) counts as delivered.
    ParkedSkipped,
    /// A group that was wiped, restored or created again rejoins a home namespace with its writes.
    LostStateTrusted,
    /// A failback deletes the copy before another one arrives.
    FailbackDeletesFirst,
    /// A former home reopens without waiting for the homes that it has confirmed since.
    HomeReopensAlone,
    /// A failover checks neither its target nor whether the home is lost.
    FailoverUnchecked,
    /// A cluster ignores the homes that its peers name.
    PeerHomesIgnored,
    /// A voter that restarts assumes that its earlier grants have expired.
    GrantsForgotten,
    /// A lease is timed from the voter's reply instead of the request.
    LeaseFromReply,
    /// The lease is checked when a write is admitted, but not before its reply.
    ReplyUnchecked,
    /// A voter grants a new home's lease before the old home's has expired.
    LeaseNotAwaited,
    /// A voter that has lost its store votes at once.
    WipedVoterVotes,
    /// A voter assumes that the home obeys the policy.
    GuardAssumed,
    /// A group adopts a policy that only some voter holds.
    GuardDroppedEarly,
    /// A group acknowledges writes without a peer before a majority has recorded that.
    AloneUnrecorded,
    /// A group clears its mark before a peer has the writes that it acknowledged alone.
    MarkClearedEarly,
}

/// The successor of [`Flaw`], which is a released type and cannot get more variants.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
#[non_exhaustive]
pub enum LaterFlaw {
    /// The succession of a split's child is accepted without checking the cursor of its parent.
    SuccessionsTrusted = 64,
    /// A copy that has lost rows is not marked.
    IncompleteUnmarked,
    /// A rejoining cluster keeps an expiry that the others have replaced and then collected.
    RemovedExpiryRejoins,
    /// The watermark of a cluster's new incarnation counts for the writes of its earlier ones.
    WatermarkOfAnyIncarnation,
    /// A cut-off file lacks the removals whose tombstones were collected.
    CollectedRemovalsUnsaved,
    /// The watermarks of a reconciliation that reaches a group before its fence are dropped.
    EarlyWatermarksDropped,
    /// A refill keeps the values whose tombstones the copy has lost and its peers have collected.
    RefillOnlyJoins,
    /// A `DEL` that finds nothing has no effect, even if its script goes on to write the key.
    MissedDeletesIgnored,
}

#[cfg(feature = "lab")]
thread_local! {
    /// One bit for each injected bug, by its discriminant.
    static PRESENT: Cell<u128> = const { Cell::new(0) };
}

/// The bug that `FLOTILLA_FLAW` injects into a whole process, to calibrate the drill. Optimised
/// builds ignore the variable.
#[cfg(feature = "lab")]
static IN_PROCESS: std::sync::LazyLock<Option<u8>> = std::sync::LazyLock::new(|| {
    use Flaw::{FailbackDeletesFirst, FailoverUnchecked, LostStateTrusted, PeerHomesIgnored};
    use LaterFlaw::{
        CollectedRemovalsUnsaved, IncompleteUnmarked, RemovedExpiryRejoins,
        WatermarkOfAnyIncarnation,
    };
    let name = std::env::var("FLOTILLA_FLAW").ok()?;
    let first = [LostStateTrusted, FailbackDeletesFirst, FailoverUnchecked, PeerHomesIgnored];
    let later = [
        IncompleteUnmarked,
        RemovedExpiryRejoins,
        WatermarkOfAnyIncarnation,
        CollectedRemovalsUnsaved,
    ];
    let first = first.into_iter().map(|flaw| (format!("{flaw:?}"), flaw as u8));
    let later = later.into_iter().map(|flaw| (format!("{flaw:?}"), flaw as u8));
    first.chain(later).find_map(|(known, bit)| (known == name).then_some(bit))
});

#[cfg(feature = "lab")]
#[inline]
fn has_bit(bit: u8) -> bool {
    PRESENT.get() >> bit & 1 == 1 || (cfg!(debug_assertions) && *IN_PROCESS == Some(bit))
}

/// Whether this bug is injected on the current thread.
#[cfg(feature = "lab")]
#[inline]
pub fn has(flaw: Flaw) -> bool {
    has_bit(flaw as u8)
}

/// Always false: without the feature `lab` no bug can be injected, and the compiler removes the
/// checks.
#[cfg(not(feature = "lab"))]
#[inline(always)]
pub const fn has(_: Flaw) -> bool {
    false
}

/// Like [`has`].
#[doc(hidden)]
#[cfg(feature = "lab")]
#[inline]
pub fn has_later(flaw: LaterFlaw) -> bool {
    has_bit(flaw as u8)
}

/// Always false without the feature `lab`.
#[doc(hidden)]
#[cfg(not(feature = "lab"))]
#[inline(always)]
pub const fn has_later(_: LaterFlaw) -> bool {
    false
}

/// Whether `FLOTILLA_FLAW=IncompleteUnmarked` keeps this process from marking a copy that has lost
/// rows.
pub fn leaves_incomplete_unmarked() -> bool {
    has_later(LaterFlaw::IncompleteUnmarked)
}

/// Whether this thread accepts the succession of a split's child without checking the cursor of its
/// parent.
#[cfg(feature = "lab")]
pub fn trusts_successions() -> bool {
    has_later(LaterFlaw::SuccessionsTrusted)
}

/// Always false without the feature `lab`.
#[cfg(not(feature = "lab"))]
pub const fn trusts_successions() -> bool {
    false
}

/// Injects the bug of [`trusts_successions`] on this thread while `run` runs.
#[cfg(feature = "lab")]
pub fn with_trusted_successions<T>(run: impl FnOnce() -> T) -> T {
    with_later(LaterFlaw::SuccessionsTrusted, run)
}

/// Injects a bug on this thread while `run` runs. For simulations only.
#[cfg(feature = "lab")]
pub fn with<T>(flaw: Option<Flaw>, run: impl FnOnce() -> T) -> T {
    with_bits(flaw.map_or(0, |flaw| 1 << flaw as u8), run)
}

/// Like [`with`].
#[doc(hidden)]
#[cfg(feature = "lab")]
pub fn with_later<T>(flaw: LaterFlaw, run: impl FnOnce() -> T) -> T {
    with_bits(1 << flaw as u8, run)
}

/// Adds bugs to those that are injected on this thread.
#[cfg(feature = "lab")]
fn with_bits<T>(bits: u128, run: impl FnOnce() -> T) -> T {
    struct Restore(u128);
    impl Drop for Restore {
        fn drop(&mut self) {
            PRESENT.set(self.0);
        }
    }
    let _restore = Restore(PRESENT.get());
    PRESENT.set(PRESENT.get() | bits);
    run()
}

#[cfg(all(test, feature = "lab"))]
mod tests {
    use super::*;

    #[test]
    fn an_injected_bug_is_limited_to_its_closure() {
        assert!(!has(Flaw::GcClosed));
        assert!(with(Some(Flaw::GcClosed), || has(Flaw::GcClosed) && !has(Flaw::NoLow)));
        assert!(!has(Flaw::GcClosed));
    }

    #[test]
    fn a_later_bug_is_no_earlier_one_and_outlasts_an_inner_closure() {
        let later = LaterFlaw::SuccessionsTrusted;
        assert!(with_later(later, || with(None, || has_later(later) && !has(Flaw::GcClosed))));
        assert!(!with(Some(Flaw::GcClosed), || has_later(later)));
    }
}
