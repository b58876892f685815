//! The merge id: identifies the full sync that a step belongs to. The sender picks a new id for
//! each attempt.
//!
//! The id also encodes the assignment of the source group's syncer under which the full sync began.
//! If two syncers both believe that they own the group, the later assignment wins, and the other
//! syncer must not abort its full syncs. Older releases pick random ids, which carry no assignment
//! and are never rejected.

/// The low bits, which hold the assignment and the attempt. [`MAGIC`] is stored above them.
const BITS: u32 = 50;
/// Distinguishes ids that carry an assignment from almost all random ids.
const MAGIC: u64 = 0x2D5B;
const ATTEMPT_BITS: u32 = 12;
/// A prime, so that when many groups are synced in turn, each gets a different attempt number in
/// the next round.
const ATTEMPTS: u64 = 4093;
/// A PD that is rebuilt from a map skips 2^30 assignment numbers, so this allows 256 rebuilds.
const ASSIGNMENT_MAX: u64 = (1 << (BITS - ATTEMPT_BITS)) - 1;

/// The id of a full sync that begins under this assignment. Consecutive attempts get different ids.
pub fn merge_id(assignment: u64, attempt: u16) -> u64 {
    let attempt = u64::from(attempt) % ATTEMPTS;
    MAGIC << BITS | assignment.min(ASSIGNMENT_MAX) << ATTEMPT_BITS | attempt
}

/// The assignment under which a full sync began, if its id carries one.
fn assignment(id: u64) -> Option<u64> {
    (id >> BITS == MAGIC).then_some(id >> ATTEMPT_BITS & ASSIGNMENT_MAX)
}

/// Whether the full sync `id` began under an earlier assignment than `other`.
pub fn is_former(id: u64, other: u64) -> bool {
    assignment(id).zip(assignment(other)).is_some_and(|(id, other)| id < other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_ordered_by_assignment_and_random_ids_are_not() {
        assert!(is_former(merge_id(7, u16::MAX), merge_id(8, 0)));
        assert!(!is_former(merge_id(8, 0), merge_id(7, 1)));
        assert!(!is_former(merge_id(7, 0), merge_id(7, 1)), "another attempt");
        assert_ne!(merge_id(7, 0), merge_id(7, 1));
        assert_ne!(merge_id(7, u16::MAX), merge_id(7, 0));
        assert_ne!(merge_id(7, 4096), merge_id(7, 0));
        let recovered = 5 << 30;
        assert!(is_former(merge_id(recovered, 9), merge_id(recovered + 1, 0)));
        assert!(is_former(merge_id(ASSIGNMENT_MAX - 1, 0), merge_id(u64::MAX, 0)));
        for random in [0, 1, u64::MAX, 0x1234_5678_9ABC_DEF0] {
            assert!(!is_former(random, merge_id(7, 0)) && !is_former(merge_id(7, 0), random));
        }
    }
}
