//! Reads of applied state, on any replica.
//!
//! A read is linearizable if the caller obtained a `Barrier` (read index) from the leader after the
//! client's request. The replica waits for the barrier's position and evaluates expiry by the
//! barrier's clock. If a key or hash field has expired by that clock but not yet in applied state,
//! the read is answered only after a tick, because the next leader's clock may be slower and it
//! must not reappear.

use crate::context::eval_context;
use crate::messages::exec::{Barrier, REPLY_BYTES_MAX};
use crate::replica::{AppliedState, Group};
use bytes::Bytes;
use flotilla_base::threads::may_block;
use flotilla_engine::rows::{FrozenRows, TabletRows, read_consistently};
use flotilla_eval::large::KeyLocked;
use flotilla_eval::{MeteredRows, Txn};
use flotilla_model::view::{Overlay, RowIter, Rows, View};
use flotilla_model::{Synced, keys};
use flotilla_protocol::command::{Command, Family, Id};
use flotilla_protocol::resp::Reply;
use flotilla_raft::RaftRole;
use flotilla_topology::stamp::Stamp;
use std::cell::Cell;
use std::io;
use std::ops::Range;
use std::time::Duration;

/// Why a read was not answered.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// A key is due to expire: commit a tick at this time in milliseconds, then repeat the read.
    #[error("a key is due to expire at {0}")]
    NeedsTick(u64),
    /// This replica did not reach the barrier in time: read elsewhere.
    #[error("this replica is behind")]
    Behind,
    /// The disk failed, or the read [is postponed](ReadError::is_postponed).
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl ReadError {
    /// Whether the first read has to wait for a large command on its key.
    pub fn is_postponed(&self) -> bool {
        matches!(self, ReadError::Io(error) if KeyLocked::caused(error))
    }
}

/// A replica whose state may be older than this serves no stale reads: it is partitioned, or lags
/// far behind.
const STALE_AGE_MAX: Duration = Duration::from_secs(5);
/// The same limit in leases, if that is longer. A replica's age includes one lease, and voters that
/// are far apart have long leases.
const STALE_LEASES_MAX: u32 = 2;

fn stale_age_max(lease: Duration) -> Duration {
    STALE_AGE_MAX.max(lease * STALE_LEASES_MAX)
}

/// Whether a command reads one row, unless its key is a large string.
fn is_of_one_row(command: &Command) -> bool {
    let family = command.spec.family;
    matches!(family, Family::String | Family::Bitmap | Family::HyperLogLog)
        && (command.spec.id == Id::Get || command.keys().count() == 1)
}

/// Rows for commands that are expected to read one row each. It refuses chunks, which must be of
/// the same moment as their metadata row.
struct WithoutChunks {
    rows: TabletRows,
    refused: Cell<bool>,
}

impl WithoutChunks {
    fn refuse<T>(&self) -> io::Result<T> {
        self.refused.set(true);
        Err(io::ErrorKind::Interrupted.into())
    }
}

impl Rows for WithoutChunks {
    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        if key.first() == Some(&keys::CHUNK) { self.refuse() } else { self.rows.get(key) }
    }

    fn scan<'a>(&'a self, _range: Range<Bytes>, _reverse: bool) -> RowIter<'a> {
        Box::new(std::iter::once(self.refuse()))
    }
}

impl Group {
    /// Answers reads from this replica's applied state, as of a barrier: all of them, or as many as
    /// [`REPLY_BYTES_MAX`] allows.
    pub async fn read(
        &self,
        commands: &[Command],
        barrier: Barrier,
    ) -> Result<Vec<Reply>, ReadError> {
        self.wait_applied(barrier.log_id.index).await?;
        self.read_applied(commands, barrier.clock_ms)
    }

    /// Like [`Group::read`], but without waiting, at the barrier of a read lease. That barrier's
    /// clock is ahead of the leader's. Returns `None` if the read fails, or if a reply could reveal
    /// that clock because a key is due to expire or a command reports a relative time.
    pub fn read_leased(&self, commands: &[Command], barrier: Barrier) -> Option<Vec<Reply>> {
        let tells_time = |command: &Command| {
            let id = command.spec.id;
            matches!(id, Id::Ttl | Id::Pttl | Id::Httl | Id::HpTtl | Id::Xpending | Id::Xinfo)
        };
        if self.applied().log_id.index < barrier.log_id.index || commands.iter().any(tells_time) {
            return None;
        }
        self.read_applied(commands, barrier.clock_ms).ok()
    }

    /// Whether this replica is a voting follower whose state is recent enough for stale reads. A
    /// learner may still lack most of the data.
    pub fn may_read_stale(&self) -> bool {
        let votes = matches!(self.status.borrow().role, RaftRole::Follower | RaftRole::Candidate);
        let most = stale_age_max(self.raft.settings().lease());
        votes && self.raft.age().is_some_and(|age| age <= most)
    }

    /// Answers reads from whatever this replica has applied, by the applied clock.
    pub fn read_stale(&self, commands: &[Command]) -> Result<Vec<Reply>, ReadError> {
        self.read_applied(commands, 0)
    }

    /// Answers reads from applied state, at the later of `clock_ms` and the applied clock.
    fn read_applied(&self, commands: &[Command], clock_ms: u64) -> Result<Vec<Reply>, ReadError> {
        self.count_served(commands.len());
        self.prefetch_reads(commands);
        loop {
            let applied = self.applied();
            let clock_ms = clock_ms.max(applied.clock.ms());
            let replies = self.evaluate_reads(commands, applied, clock_ms);
            let after = self.applied();
            if applied.backup.loading || after.backup.loading {
                return Ok(vec![crate::leader::backup::loading(); commands.len()]);
            }
            if after.tablet == applied.tablet {
                return replies;
            }
            // A snapshot was installed during the read, so its rows may have been dropped. Retry.
        }
    }

    fn evaluate_reads(
        &self,
        commands: &[Command],
        applied: AppliedState,
        now_ms: u64,
    ) -> Result<Vec<Reply>, ReadError> {
        // Single-row commands need no snapshot, since a batch need not be read atomically. A
        // command that reads several rows needs one.
        let known = self.context.synced_since(applied.since);
        if commands.iter().all(is_of_one_row) {
            // Before sync is enabled, a single row holds the whole state of its key.
            let rows = TabletRows::new(&self.engine, applied.tablet);
            let rows = WithoutChunks { rows, refused: Cell::new(false) };
            let replies = self.evaluate_in(&rows, known, commands, applied, now_ms);
            if !rows.refused.get() {
                return replies;
            }
        }
        let read = |rows: &dyn Rows| {
            let synced = match known {
                Synced::No => self.context.synced_in(rows)?,
                known => known,
            };
            self.evaluate_in(rows, synced, commands, applied, now_ms)
        };
        if matches!(commands, [one] if one.spec.id == Id::DbSize) {
            // It visits every key, so it must neither hold up this thread nor fill the block cache.
            return may_block(|| read(&FrozenRows::uncached(&self.engine, applied.tablet)?));
        }
        read_consistently(&self.engine, applied.tablet, read)?
    }

    fn evaluate_in(
        &self,
        rows: &dyn Rows,
        synced: Synced,
        commands: &[Command],
        applied: AppliedState,
        now_ms: u64,
    ) -> Result<Vec<Reply>, ReadError> {
        let mut overlay = None;
        let mut replies = Vec::with_capacity(commands.len());
        let mut bytes = 0;
        let policy = self.policy.get();
        for command in commands {
            if bytes > REPLY_BYTES_MAX {
                break;
            }
            // A failed attempt costs a second read, so a batch makes none after the first.
            if overlay.is_none()
                && let Some(reply) = flotilla_eval::plain_get(rows, &policy, command, now_ms)?
            {
                bytes += reply.size();
                replies.push(reply);
                continue;
            }
            let applied_ms = applied.clock.ms();
            let mut context = eval_context(&self.context, synced, Stamp::ZERO, now_ms, applied_ms);
            context.chance = rand::random();
            let rows = MeteredRows::new(rows);
            let view = View::new(&rows, overlay.get_or_insert_with(Overlay::new));
            let mut txn = Txn::new(view, context).with_marks(&self.scans).with_policy(&policy);
            let mut reply = flotilla_eval::command(&mut txn, command)?;
            if txn.is_postponed() {
                if replies.is_empty() {
                    return Err(io::Error::other(KeyLocked).into());
                }
                break;
            }
            rows.detach(&mut reply);
            bytes += reply.size();
            replies.push(reply);
            if txn.needs_tick() {
                return Err(ReadError::NeedsTick(now_ms));
            }
        }
        Ok(replies)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_raft::Settings;

    #[test]
    fn one_missed_heartbeat_does_not_stop_stale_reads_at_any_round_trip_time() {
        for rtt_ms in [0.0, 60.0, 180.0, 358.0, 1000.0] {
            let settings = Settings::for_rtt(rtt_ms);
            let heard = Duration::from_millis(2 * settings.heartbeat_ms);
            let age = heard + settings.lease();
            assert!(age <= stale_age_max(settings.lease()), "{rtt_ms} ms: {age:?}");
        }
        assert_eq!(stale_age_max(Settings::default().lease()), STALE_AGE_MAX);
    }
}
