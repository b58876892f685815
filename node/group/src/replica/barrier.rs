//! Read barriers (read index): how a leader issues them and how a replica waits for them.

use crate::leader::Work;
use crate::messages::exec::{Barrier, BarrierAnswer};
use crate::proposer::Verdict;
use crate::replica::{AppliedState, Group, ReadError};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// So long a read waits at a replica that does not lead; then the leader answers it.
const CATCH_UP_WAIT: Duration = Duration::from_millis(100);
/// Then for so long none waits there.
const CATCH_UP_PAUSE: Duration = Duration::from_secs(1);
/// How long a replica waits for its state to reach a barrier before it gives the read back.
const APPLY_DEADLINE: Duration = Duration::from_secs(2);
/// More reads than these between two entries are cheaper behind one barrier than one by one at the leader.
const LONE_READS_MAX: u32 = 2;

/// How a replica that does not lead is read between one entry and the next.
#[derive(Default)]
pub(crate) struct Readers {
    /// Of the last entry of its log, as of the last read.
    index: u64,
    /// Reads since that is so.
    reads: u32,
    /// The reads before those.
    reads_before: u32,
}

impl Readers {
    /// Counts a read while the log ends at `index`; whether it is the first, and few are to be expected.
    fn is_alone(&mut self, index: u64) -> bool {
        if index != self.index {
            *self = Readers { index, reads: 0, reads_before: self.reads };
        }
        self.reads = self.reads.saturating_add(1);
        self.reads == 1 && self.reads_before <= LONE_READS_MAX
    }
}

impl Group {
    /// Counts a read at a replica that does not lead; whether the leader answers it at less cost. So it does if the
    /// replica has entries to apply first and no other reads would gain by that: a barrier, the append that says what is
    /// committed and an apply would all be for one read. It is true once for each entry at most.
    pub fn is_lone_read(&self) -> bool {
        let last = self.raft.last_index();
        self.readers.lock().is_alone(last) && last > self.applied().log_id.index
    }

    /// The barrier that a linearizable read anywhere must wait for, and that is applied here. Leader
    /// only; the error names the leader, if one is known.
    pub async fn barrier(&self) -> BarrierAnswer {
        let index = match self.raft.leased_index() {
            Some(index) => index,
            None => match self.raft.read_index().await {
                Ok(log_id) => log_id.index,
                Err(not) => return Err(not.leader.map(|(_, member)| member.name)),
            },
        };
        self.wait_applied(index).await.map_err(|_| None)?;
        Ok(self.barrier_behind(self.applied()))
    }

    /// The barrier for a read of the replica on `node`, if it can be told at once: by the lease. It need not
    /// be applied here yet. A `read_lease` of that length comes with it, if it is granted.
    pub fn barrier_now(&self, node: &str, read_lease: Option<Duration>) -> Option<BarrierAnswer> {
        let Some(index) = self.raft.leased_index() else {
            // A majority is asked, unless another replica leads.
            let leader = self.status.borrow().leader.clone();
            let (_, other) = leader.filter(|(replica, _)| *replica != self.replica)?;
            return Some(Err(Some(other.name)));
        };
        // First the lease: from then on what is applied stays as it is.
        let leased = read_lease.is_some_and(|length| self.raft.grant_read_lease(length));
        let mut barrier = Barrier { leased, ..self.barrier_behind(self.applied()) };
        if barrier.log_id.index < index {
            // Applied is its term's first entry at least, since there is a lease.
            barrier.log_id.index = index;
        }
        self.raft.hasten(node, barrier.log_id.index);
        Some(Ok(barrier))
    }

    /// The barrier for a read of the replica on `node`: behind a tick at `at_ms`, unless that is 0.
    pub async fn barrier_elsewhere(&self, node: &str, at_ms: u64) -> BarrierAnswer {
        let barrier = if at_ms == 0 { self.barrier().await } else { self.tick(at_ms).await }?;
        self.raft.hasten(node, barrier.log_id.index);
        Ok(barrier)
    }

    fn barrier_behind(&self, applied: AppliedState) -> Barrier {
        let wall_ms = self.skew.lock().limited_ms(flotilla_base::clock::wall_ms(), Instant::now());
        Barrier { log_id: applied.log_id, clock_ms: applied.clock.ms().max(wall_ms), leased: false }
    }

    /// Commits a stamp at or above `at_ms`, and answers as a barrier behind it.
    pub async fn tick(&self, at_ms: u64) -> Result<Barrier, Option<String>> {
        let (answer, verdict) = oneshot::channel();
        if self.work.send(Work::Tick { at_ms, answer }.into()).await.is_err() {
            return Err(None);
        }
        match verdict.await {
            Ok(Verdict::Applied(log_id)) => {
                let clock_ms = self.applied().clock.ms().max(at_ms);
                Ok(Barrier { log_id, clock_ms, leased: false })
            }
            _ => Err(self.leader()),
        }
    }

    /// Whether this replica has applied the entry at `index`, or does within moments. Where that took too long a
    /// moment ago it is not waited for: it may be sent its data, or be far behind.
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
        let reached = applied.wait_for(|state| state.log_id.index >= index);
        matches!(tokio::time::timeout(within, reached).await, Ok(Ok(_)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_is_alone_if_it_is_the_first_behind_an_entry_and_the_last_one_had_few() {
        let mut readers = Readers::default();
        let alone = [1, 2, 2, 5, 5, 5, 6, 7].map(|index| readers.is_alone(index));
        assert_eq!(alone, [true, true, false, true, false, false, false, true]);
    }
}
