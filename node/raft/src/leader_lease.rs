//! Leader lease: tracks when each voter last acknowledged this leader, so that the leader can serve
//! reads without a round trip.
//!
//! A voter that responds to a leader's message will not elect another leader for at least
//! [`VOTER_LEASE_MIN`] after receiving it. OpenRaft also tracks acknowledgement times, but reads
//! cannot rely on them:
//! * It counts the heartbeats that `network::slow_member` acknowledges locally.
//! * It assumes this process's lease duration, but other processes may have different settings.
//! * Its clock stops while the machine is suspended.
//!
//! The lease clock keeps running while a machine is suspended. A read under the lease still waits
//! until the leader has applied every commit index that it has sent to other replicas, so a client
//! never reads older data at the leader than it has read at a follower. A leader drops its lease
//! before it transfers leadership. A sole voter always has a lease, and a leader that is not a
//! voter never has one. With `quorum_reads` the lease has no length: a read needs acknowledgements
//! of messages that were sent after it began, which relies on no clock's rate.
//!
//! OpenRaft makes one exception to the voters' promise: they may vote for that same leader in a later
//! term. It has stopped serving by then, and campaigns only after an election timeout, or after a
//! lease period if it has restarted. Both outlast the read leases that it granted.

use flotilla_topology::election::Timing;
use parking_lot::RwLock;
use rustix::time::{ClockId, clock_gettime};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The shortest time for which a voter refuses to vote after acknowledging a leader, whatever its
/// settings. It can be raised only once no process with the shorter time is left.
pub(crate) const VOTER_LEASE_MIN: Duration = Duration::from_millis(Timing::NEAR.election_max_ms);

/// How long a leader relies on an acknowledgement, by its own clock: less than [`VOTER_LEASE_MIN`]
/// by the margin of [`with_drift`].
pub(crate) const LEASE: Duration = Duration::from_millis(Timing::NEAR.election_max_ms * 5 / 6);

/// The longest that `length` on another machine's clock can take on ours. chrony slews a clock by
/// up to 8.3 %, so two that are slewed in opposite directions differ by 18 %.
pub(crate) fn with_drift(length: Duration) -> Duration {
    length.saturating_add(length / 5)
}

/// Time since boot, including time spent suspended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment(Duration);

impl Moment {
    pub fn now() -> Moment {
        // The boot clock is never negative.
        Moment(clock_gettime(ClockId::Boottime).try_into().unwrap_or_default())
    }

    /// This moment minus `by`, saturating at boot.
    pub(crate) fn before(self, by: Duration) -> Moment {
        Moment(self.0.saturating_sub(by))
    }

    pub fn after(self, by: Duration) -> Moment {
        Moment(self.0.saturating_add(by))
    }

    /// The time since `earlier`, saturating at zero.
    pub(crate) fn since(self, earlier: Moment) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

/// For each member, the term and send time of the newest message that it has acknowledged.
#[derive(Clone, Default)]
pub(crate) struct LeaseAcks(Arc<RwLock<BTreeMap<u64, (u64, Moment)>>>);

/// A message from the leader that a member has not acknowledged yet.
pub(crate) struct PendingAck {
    of: LeaseAcks,
    member: u64,
    left: (u64, Moment),
}

impl LeaseAcks {
    /// Records the send time of a message. Call it before sending.
    pub(crate) fn sending(&self, member: u64, term: u64) -> PendingAck {
        PendingAck { of: self.clone(), member, left: (term, Moment::now()) }
    }

    /// Whether the leader `me` is a voter, and a majority of each set of voters has acknowledged a
    /// message of `term` that was sent after `since`.
    pub(crate) fn hold(&self, voters: &[BTreeSet<u64>], me: u64, term: u64, since: Moment) -> bool {
        // OpenRaft transfers the leadership of a leader that has removed itself, without notifying
        // us, and voters ignore the lease in a transfer.
        if !voters.iter().any(|set| set.contains(&me)) {
            return false;
        }
        let answered = self.0.read();
        let acknowledged = |voter: &&u64| {
            **voter == me
                || answered.get(voter).is_some_and(|(of, left)| *of == term && *left > since)
        };
        voters.iter().all(|set| set.iter().filter(acknowledged).count() * 2 > set.len())
    }
}

impl PendingAck {
    /// Records that the member has responded, and knows of no newer leader.
    pub(crate) fn acknowledged(self) {
        let mut answered = self.of.0.write();
        let newest = answered.entry(self.member).or_insert(self.left);
        *newest = self.left.max(*newest);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sets<const N: usize>(sets: [&[u64]; N]) -> [BTreeSet<u64>; N] {
        sets.map(|set| set.iter().copied().collect())
    }

    #[test]
    fn a_majority_of_each_set_must_have_answered_in_this_term() {
        let (lease_acks, start) = (LeaseAcks::default(), Moment::now());
        let hold = |voters: &[BTreeSet<u64>], term| lease_acks.hold(voters, 1, term, start);
        assert!(hold(&sets([&[1]]), 7), "a sole voter");
        let three = sets([&[1, 2, 3]]);
        assert!(!hold(&three, 7));
        let (early, late) = (lease_acks.sending(2, 7), lease_acks.sending(2, 7));
        assert!(!hold(&three, 7), "it may be lost");
        late.acknowledged();
        let at = lease_acks.0.read()[&2];
        early.acknowledged();
        assert_eq!(lease_acks.0.read()[&2], at, "an older acknowledgement is ignored");
        assert!(hold(&three, 7));
        assert!(!hold(&three, 8), "acknowledged in an earlier term");
        assert!(!hold(&sets([&[1, 2, 3, 4]]), 7));
        assert!(!hold(&sets([&[1, 2, 3], &[1, 4, 5]]), 7));
        assert!(!hold(&sets([&[2, 3]]), 7), "it does not vote itself");
        assert!(!lease_acks.hold(&three, 1, 7, Moment::now()), "the acknowledgement is too old");
        lease_acks.sending(2, 8).acknowledged();
        lease_acks.sending(3, 7).acknowledged();
        assert!(hold(&three, 8) && hold(&three, 7));
    }

    #[test]
    fn a_leader_that_has_removed_itself_has_no_lease() {
        let (lease_acks, start) = (LeaseAcks::default(), Moment::now());
        for voter in [2, 3, 4] {
            lease_acks.sending(voter, 7).acknowledged();
        }
        assert!(lease_acks.hold(&sets([&[1, 2, 3], &[2, 3, 4]]), 1, 7, start), "it still votes");
        assert!(!lease_acks.hold(&sets([&[2, 3, 4]]), 1, 7, start));
    }

    #[test]
    fn a_lease_on_the_slowest_clock_expires_before_the_fastest_voter_votes() {
        let slew = 1.0 / 12.0;
        assert!(LEASE.div_f64(1.0 - slew) < VOTER_LEASE_MIN.div_f64(1.0 + slew));
        assert!(with_drift(LEASE).div_f64(1.0 + slew) > LEASE.div_f64(1.0 - slew));
    }

    #[test]
    fn no_settings_give_less_than_the_minimum_voter_lease() {
        for rtt_ms in [0.0, 9.9, 10.1, 25.0, 60.0, 2000.0] {
            assert!(crate::types::Settings::for_rtt(rtt_ms).lease() >= VOTER_LEASE_MIN, "{rtt_ms}");
        }
    }

    #[test]
    fn the_boot_clock_advances() {
        let start = Moment::now();
        std::thread::sleep(Duration::from_millis(2));
        assert!(Moment::now().before(Duration::from_millis(1)) > start);
        assert!(start.before(Duration::MAX) < start);
    }
}
