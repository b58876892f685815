//! Read barriers (read index): how a leader issues them and how a replica waits for them.

use crate::leader::Work;
use crate::messages::exec::{Barrier, BarrierAnswer};
use crate::proposer::EntryOutcome;
use crate::replica::{AppliedState, Group, ReadError};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// How long a read waits for a follower to catch up before it is sent to the leader.
const CATCH_UP_WAIT: Duration = Duration::from_millis(100);
/// How long reads bypass a follower after such a timeout.
const CATCH_UP_PAUSE: Duration = Duration::from_secs(1);
/// How long a read waits for the replica to reach its barrier before it fails with `Behind`.
const APPLY_DEADLINE: Duration = Duration::from_secs(2);
/// With more reads than this between two entries, sharing one barrier is cheaper than forwarding
/// each read to the leader.
const LONE_READS_MAX: u32 = 2;

/// Counts a follower's reads between consecutive log entries.
#[derive(Default)]
pub(crate) struct Readers {
    /// The last index of the log at the time of the latest read.
    index: u64,
    /// The number of reads at that index.
    reads: u32,
    /// The number of reads at the previous value of `index`.
    reads_before: u32,
}

impl Readers {
    /// Counts a read while the log ends at `index`. Returns whether it is the first read there, and
    /// few others are expected.
    fn is_alone(&mut self, index: u64) -> bool {
        if index != self.index {
            *self = Readers { index, reads: 0, reads_before: self.reads };
        }
        self.reads = self.reads.saturating_add(1);
        self.reads == 1 && self.reads_before <= LONE_READS_MAX
    }
}

impl Group {
    /// Counts a read at a follower, and returns whether forwarding it to the leader is cheaper.
    /// That is so if the follower must apply entries first and no other read would benefit: a
    /// barrier, a commit-index update and an apply would all serve one read. Returns true at most
    /// once per entry.
    pub fn is_lone_read(&self) -> bool {
        let last = self.raft.last_index();
        self.readers.lock().is_alone(last) && last > self.applied().log_id.index
    }

    /// Returns a barrier for linearizable reads on any replica, once it is applied here. Only the
    /// leader can answer. The error names the leader, if one is known.
    pub async fn barrier(&self) -> BarrierAnswer {
        let index = match self.raft.leased_index() {
            Some(index) => index,
            None => match Box::pin(self.raft.read_index()).await {
                Ok(log_id) => log_id.index,
                Err(not) => return Err(not.leader.map(|(_, member)| member.name)),
            },
        };
        self.wait_applied(index).await.map_err(|_| None)?;
        Ok(self.barrier_at(self.applied()))
    }

    /// The barrier for a read on `node`, if the leader lease allows an immediate answer. The
    /// barrier may not be applied here yet. If possible, a `read_lease` of the given length is
    /// granted with it.
    pub fn barrier_now(&self, node: &str, read_lease: Option<Duration>) -> Option<BarrierAnswer> {
        let Some(index) = self.raft.leased_index() else {
            // Without a lease the caller must ask a quorum, unless another replica is known to
            // lead.
            let leader = self.status.borrow().leader.clone();
            let (_, other) = leader.filter(|(replica, _)| *replica != self.replica)?;
            return Some(Err(Some(other.name)));
        };
        // Grant the read lease first, because applied state does not change while it lasts.
        let leased = read_lease.is_some_and(|length| self.raft.grant_read_lease(length));
        let mut barrier = Barrier { leased, ..self.barrier_at(self.applied()) };
        if barrier.log_id.index < index {
            // The term stays right: a leader with a lease has applied the first entry of its term.
            barrier.log_id.index = index;
        }
        self.raft.hasten(node, barrier.log_id.index);
        Some(Ok(barrier))
    }

    /// The barrier for a read on `node`. Unless `at_ms` is 0, a tick at that time is committed
    /// first.
    pub async fn barrier_elsewhere(&self, node: &str, at_ms: u64) -> BarrierAnswer {
        let barrier = if at_ms == 0 { self.barrier().await } else { self.tick(at_ms).await }?;
        self.raft.hasten(node, barrier.log_id.index);
        Ok(barrier)
    }

    fn barrier_at(&self, applied: AppliedState) -> Barrier {
        let wall_ms = self.skew.load().limited_ms(flotilla_base::clock::wall_ms(), Instant::now());
        Barrier { log_id: applied.log_id, clock_ms: applied.clock.ms().max(wall_ms), leased: false }
    }

    /// Commits a timestamp at or above `at_ms`, and returns a barrier at that entry.
    pub async fn tick(&self, at_ms: u64) -> Result<Barrier, Option<String>> {
        let (answer, verdict) = oneshot::channel();
        if self.work.send(Work::Tick { at_ms, answer }.into()).await.is_err() {
            return Err(None);
        }
        match verdict.await {
            Ok(EntryOutcome::Applied(log_id)) => {
                let clock_ms = self.applied().clock.ms().max(at_ms);
                Ok(Barrier { log_id, clock_ms, leased: false })
            }
            _ => Err(self.leader()),
        }
    }

    /// Waits briefly for this replica to apply the entry at `index`, and returns whether it has.
    /// After a recent timeout it does not wait: the replica may be receiving a snapshot, or lag far
    /// behind.
    pub async fn catches_up(&self, index: u64) -> bool {
        let reached = self.applied().log_id.index >= index;
        if reached || self.lags_until.lock().is_some_and(|until| Instant::now() < until) {
            return reached;
        }
        let caught_up = self.reaches(index, CATCH_UP_WAIT).await;
        if !caught_up {
            *self.lags_until.lock() = Some(Instant::now() + CATCH_UP_PAUSE);
        }
        caught_up
    }

    /// Waits until this replica has applied the entry at `index`.
    pub async fn wait_applied(&self, index: u64) -> Result<(), ReadError> {
        self.reaches(index, APPLY_DEADLINE).await.then_some(()).ok_or(ReadError::Behind)
    }

    /// Whether this replica has applied the entry at `index`, or does so `within` this time.
    async fn reaches(&self, index: u64, within: Duration) -> bool {
        if self.applied().log_id.index >= index {
            return true;
        }
        let mut applied = self.applied.clone();
        // Boxed, because every read contains this future and few wait.
        let reached = Box::pin(async move {
            let reached = applied.wait_for(|state| state.log_id.index >= index);
            matches!(tokio::time::timeout(within, reached).await, Ok(Ok(_)))
        });
        reached.await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_is_alone_if_it_is_the_first_after_an_entry_and_reads_were_rare() {
        let mut readers = Readers::default();
        let alone = [1, 2, 2, 5, 5, 5, 6, 7].map(|index| readers.is_alone(index));
        assert_eq!(alone, [true, true, false, true, false, false, false, true]);
    }
}
