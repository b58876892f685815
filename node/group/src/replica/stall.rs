//! Decides when a leader stops waiting for its entries and reports their outcome as unknown.
//!
//! The limit is on time without progress, not on the age of a command: a large command can take
//! long to evaluate, to write and to apply, with nothing wrong. Only a leader that may have lost
//! its majority gives up early.
//!
//! A leader counts as working if it is the only voter, if it is applying a committed entry, or, for
//! a time that follows the bytes in flight, while its majority answers heartbeats. Evaluation time
//! does not count.

use flotilla_raft::RaftStatus;
use std::time::{Duration, Instant};

/// How long a leader waits for a majority to take an entry.
pub const UNKNOWN_AFTER: Duration = Duration::from_secs(5);
/// How long a leader waits while it is evidently working. A disk can hang, so this is finite too.
pub const WORKING_WAIT_MAX: Duration = Duration::from_secs(60);
/// While the majority answers heartbeats, the timeout allows for replication at this rate.
const REPLICATED_BYTES_PER_SECOND: u64 = 512 << 10;

/// How long the oldest entry in flight may go without an outcome.
pub(super) fn wait_max(status: &RaftStatus, bytes_in_flight: usize, now: Instant) -> Duration {
    let is_sole_voter = matches!(&status.membership.configs[..], [voters] if voters.len() == 1);
    let is_applying = status.committed.index > status.applied.index;
    let is_recent = |ack: Instant| now.saturating_duration_since(ack) < UNKNOWN_AFTER;
    if !status.ready() {
        UNKNOWN_AFTER
    } else if is_sole_voter || is_applying {
        WORKING_WAIT_MAX
    } else if status.last_quorum_ack.is_some_and(is_recent) {
        let transfer = Duration::from_secs(bytes_in_flight as u64 / REPLICATED_BYTES_PER_SECOND);
        (UNKNOWN_AFTER + transfer).min(WORKING_WAIT_MAX)
    } else {
        UNKNOWN_AFTER
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_raft::{Membership, RaftRole};
    use flotilla_topology::ids::{LogId, ReplicaId};
    use std::sync::Arc;

    fn leader_of(voters: u64) -> RaftStatus {
        let configs = vec![(1..=voters).map(ReplicaId).collect()];
        RaftStatus {
            role: RaftRole::Leader,
            term: 1,
            leader: None,
            last_index: 8,
            committed: LogId { term: 1, index: 7 },
            applied: LogId { term: 1, index: 7 },
            own_blank_applied: true,
            replication: Default::default(),
            last_quorum_ack: None,
            membership: Arc::new(Membership { configs, ..Membership::default() }),
            purged: LogId::default(),
        }
    }

    #[test]
    fn a_leader_that_depends_only_on_its_own_disk_is_waited_for() {
        let now = Instant::now();
        assert_eq!(wait_max(&leader_of(1), 100, now), WORKING_WAIT_MAX);
        let applying = RaftStatus { committed: LogId { term: 1, index: 8 }, ..leader_of(3) };
        assert_eq!(wait_max(&applying, 100, now), WORKING_WAIT_MAX);
        let deposed = RaftStatus { role: RaftRole::Follower, ..applying };
        assert_eq!(wait_max(&deposed, 100, now), UNKNOWN_AFTER);
    }

    #[test]
    fn large_entries_get_more_time_only_while_the_majority_answers() {
        let now = Instant::now();
        let status = RaftStatus { last_quorum_ack: Some(now), ..leader_of(3) };
        assert_eq!(wait_max(&status, 100, now), UNKNOWN_AFTER);
        assert_eq!(wait_max(&status, 10 << 20, now), Duration::from_secs(25));
        assert_eq!(wait_max(&status, 60 << 20, now), WORKING_WAIT_MAX);
        assert_eq!(wait_max(&status, 10 << 20, now + UNKNOWN_AFTER), UNKNOWN_AFTER);
    }
}
