//! Judges one local replica from periodic samples. A fault must last for a while before it is
//! reported, so that elections and load spikes do not show. A replica that has just started gets no
//! such grace: it is leaderless and behind until a sample proves otherwise.

use crate::router::has_working_leader;
use flotilla_group::replica::Group;
use std::time::{Duration, Instant};

/// A replica is leaderless after this long without contact. An election takes less.
const LEADERLESS_AFTER: Duration = Duration::from_secs(2);
/// A follower is current if it has applied what was committed this long ago.
const CURRENT_AGE_MAX: Duration = Duration::from_millis(1_500);
/// A follower is behind after this long without being current.
const BEHIND_AFTER: Duration = Duration::from_secs(5);
/// A leader is stalled after this long without applying any of its pending entries.
const STALLED_AFTER: Duration = Duration::from_secs(4);

/// A replica's state at one moment.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Sample {
    pub has_leader: bool,
    pub is_current: bool,
    /// The applied index, if the replica leads and has entries beyond it.
    pub pending_after: Option<u64>,
}

impl Sample {
    pub fn of(group: &Group) -> Sample {
        let (raft, leads) = (&group.raft, group.leads());
        let (lease, applied) = (raft.settings().lease(), raft.applied().index);
        Sample {
            has_leader: has_working_leader(group),
            // The age includes an uncertainty of one lease.
            is_current: leads || raft.age().is_some_and(|age| age <= lease + CURRENT_AGE_MAX),
            pending_after: (leads && raft.last_index() > applied).then_some(applied),
        }
    }
}

/// The history of one replica's samples.
#[derive(Debug, Default)]
pub(super) struct ReplicaWatch {
    sampled: Option<Instant>,
    had_leader: Option<Instant>,
    was_current: Option<Instant>,
    /// The applied index of a leader with pending entries, and since when it has been there.
    pending: Option<(u64, Instant)>,
}

impl ReplicaWatch {
    pub fn observe(&mut self, sample: Sample, now: Instant) {
        self.sampled = Some(now);
        if sample.has_leader {
            self.had_leader = Some(now);
        }
        if sample.is_current {
            self.was_current = Some(now);
        }
        if self.pending.map(|(applied, _)| applied) != sample.pending_after {
            self.pending = sample.pending_after.map(|applied| (applied, now));
        }
    }

    pub fn is_leaderless(&self) -> bool {
        self.had_leader.is_none_or(|at| self.is_older(at, LEADERLESS_AFTER))
    }

    pub fn is_behind(&self) -> bool {
        self.was_current.is_none_or(|at| self.is_older(at, BEHIND_AFTER))
    }

    pub fn is_stalled(&self) -> bool {
        self.pending.is_some_and(|(_, since)| self.is_older(since, STALLED_AFTER))
    }

    fn is_older(&self, at: Instant, limit: Duration) -> bool {
        self.sampled.is_some_and(|now| now > at + limit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WELL: Sample = Sample { has_leader: true, is_current: true, pending_after: None };

    /// Whether a replica is leaderless, behind and stalled after these samples, one per second.
    fn after(samples: &[Sample]) -> [bool; 3] {
        let (start, mut watch) = (Instant::now(), ReplicaWatch::default());
        for (second, sample) in (0..).zip(samples) {
            watch.observe(*sample, start + Duration::from_secs(second));
        }
        [watch.is_leaderless(), watch.is_behind(), watch.is_stalled()]
    }

    #[test]
    fn a_new_replica_gets_no_grace_and_a_running_one_rides_out_an_election() {
        let alone = Sample::default();
        assert_eq!(after(&[alone]), [true, true, false]);
        assert_eq!(after(&[alone, WELL]), [false; 3]);
        assert_eq!(after(&[WELL, alone, alone]), [false; 3]);
        assert_eq!(after(&[WELL, alone, alone, alone]), [true, false, false]);
    }

    #[test]
    fn a_follower_that_hears_its_leader_but_does_not_keep_up_is_behind() {
        let mut samples = [Sample { is_current: false, ..WELL }; 7];
        samples[0] = WELL;
        assert_eq!(after(&samples[..6]), [false; 3]);
        assert_eq!(after(&samples), [false, true, false]);
    }

    #[test]
    fn a_busy_leader_is_not_stalled_and_one_that_applies_nothing_is() {
        let pending = |applied| Sample { pending_after: Some(applied), ..WELL };
        assert_eq!(after(&(0..10).map(pending).collect::<Vec<_>>()), [false; 3]);
        assert_eq!(after(&[pending(7); 6]), [false, false, true]);
    }
}
