//! The merge id: identifies the full sync that a step belongs to. The sender picks a new id for
//! each attempt.
//!
//! The id also encodes the assignment of the source group's syncer under which the full sync began.
//! If two syncers both believe that they own the group, the later assignment wins, and the other
//! syncer must not abort its full syncs. Older releases pick random ids, which carry no assignment
//! and are never rejected.

/// Above these bits stands [`MARK`].
const BITS: u32 = 50;
/// Tells ids with a tenure from nearly all of those that were chosen by chance.
const MARK: u64 = 0x2D5B;
const ATTEMPT_BITS: u32 = 12;
/// A prime: where many groups are merged in turn, each has another number in the next round.
const ATTEMPTS: u64 = 4093;
/// A PD that is set up anew from a map goes on 2^30 higher: that leaves 256 times.
const TENURE_MAX: u64 = (1 << (BITS - ATTEMPT_BITS)) - 1;

/// The id of a merge that begins in a tenure. Attempts that follow each other have other numbers.
pub fn merge_id(tenure: u64, attempt: u16) -> u64 {
    let attempt = u64::from(attempt) % ATTEMPTS;
    MARK << BITS | tenure.min(TENURE_MAX) << ATTEMPT_BITS | attempt
}

/// The tenure in which a merge began, if its id tells.
fn tenure(id: u64) -> Option<u64> {
    (id >> BITS == MARK).then_some(id >> ATTEMPT_BITS & TENURE_MAX)
}

/// Whether a merge began in an earlier tenure than another one.
pub fn is_former(id: u64, other: u64) -> bool {
    tenure(id).zip(tenure(other)).is_some_and(|(id, other)| id < other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_tenure_is_told_and_chance_tells_none() {
        assert!(is_former(merge_id(7, u16::MAX), merge_id(8, 0)));
        assert!(!is_former(merge_id(8, 0), merge_id(7, 1)));
        assert!(!is_former(merge_id(7, 0), merge_id(7, 1)), "another attempt");
        assert_ne!(merge_id(7, 0), merge_id(7, 1));
        assert_ne!(merge_id(7, u16::MAX), merge_id(7, 0));
        assert_ne!(merge_id(7, 4096), merge_id(7, 0));
        let recovered = 5 << 30;
        assert!(is_former(merge_id(recovered, 9), merge_id(recovered + 1, 0)));
        assert!(is_former(merge_id(TENURE_MAX - 1, 0), merge_id(u64::MAX, 0)));
        for chance in [0, 1, u64::MAX, 0x1234_5678_9ABC_DEF0] {
            assert!(!is_former(chance, merge_id(7, 0)) && !is_former(merge_id(7, 0), chance));
        }
    }
}
