//! Reads of applied state, on any replica.
//!
//! A read is linearizable if the caller obtained a `Barrier` (read index) from the leader after the
//! client's request. The replica waits for the barrier's position and evaluates expiry by the
//! barrier's clock. If a key or hash field has expired by that clock but not yet in applied state,
//! the read is answered only after a tick, because the next leader's clock may be slower and it
//! must not reappear.

use crate::context::eval_context;
use crate::messages::exec::{Barrier, REPLY_BYTES_MAX};
use crate::messages::split::SplitGate;
use crate::replica::{AppliedState, Group};
use bytes::Bytes;
use flotilla_base::threads::may_block;
use flotilla_engine::rows::{FrozenRows, OptimisticRows, TabletRows};
use flotilla_eval::large_writes::KeyLocked;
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
    /// This replica did not reach the barrier in time, or a split has closed it: read elsewhere.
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

/// A batch of reads, with the replies to its first commands. Each reply shows one moment, but the
/// batch need not, so an aborted attempt keeps the replies that it has completed.
struct Reads<'a> {
    commands: &'a [Command],
    applied: AppliedState,
    now_ms: u64,
    replies: Vec<Reply>,
    bytes: usize,
}

impl Reads<'_> {
    fn answer(&mut self, reply: Reply) {
        self.bytes += reply.size();
        self.replies.push(reply);
    }
}

impl Group {
    /// Whether this replica answers `-LOADING`, because a restore has not finished.
    pub fn has_restore_lock(&self) -> bool {
        self.applied().backup.loading
    }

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
        let _prefetch = self.prefetch_reads(commands);
        loop {
            let applied = self.applied();
            // A read that passes this began before a freeze, and so before any write of a child.
            if !matches!(self.split_gate_in(&applied), SplitGate::Open) {
                return Err(ReadError::Behind);
            }
            let now_ms = clock_ms.max(applied.clock.ms());
            let replies = Vec::with_capacity(commands.len());
            let mut reads = Reads { commands, applied, now_ms, replies, bytes: 0 };
            let result = self.evaluate_reads(&mut reads);
            let after = self.applied();
            if applied.backup.loading || after.backup.loading {
                return Ok(vec![crate::leader::backup::loading(); commands.len()]);
            }
            if after.tablet == applied.tablet {
                return result.map(|()| reads.replies);
            }
            // A snapshot was installed during the read, so its rows may have been dropped. Retry.
        }
    }

    fn evaluate_reads(&self, reads: &mut Reads<'_>) -> Result<(), ReadError> {
        let tablet = reads.applied.tablet;
        let known = self.context.synced_since(reads.applied.since);
        if reads.commands.iter().all(is_of_one_row) {
            // Before sync is enabled, a single row holds the whole state of its key.
            let rows = TabletRows::new(&self.engine, tablet);
            let rows = WithoutChunks { rows, refused: Cell::new(false) };
            let result = self.evaluate_in(&rows, &|| rows.refused.get(), known, reads);
            if !rows.refused.get() {
                return result;
            }
        }
        let read = |rows: &dyn Rows, is_aborted: &dyn Fn() -> bool, reads: &mut Reads<'_>| {
            let synced = match known {
                Synced::No => self.context.synced_in(rows)?,
                known => known,
            };
            self.evaluate_in(rows, is_aborted, synced, reads)
        };
        if matches!(reads.commands, [one] if one.spec.id == Id::DbSize) {
            // It visits every key, so it must neither hold up this thread nor fill the block cache.
            return may_block(|| {
                read(&FrozenRows::uncached(&self.engine, tablet)?, &|| false, reads)
            });
        }
        loop {
            let (rows, answered) = (OptimisticRows::new(&self.engine, tablet), reads.replies.len());
            let result = read(&rows, &|| rows.is_aborted(), reads);
            if !rows.is_aborted() {
                return result;
            }
            if reads.replies.len() == answered {
                break;
            }
        }
        read(&FrozenRows::new(&self.engine, tablet)?, &|| false, reads)
    }

    /// Answers the remaining commands, until the read of `rows` is aborted.
    fn evaluate_in(
        &self,
        rows: &dyn Rows,
        is_aborted: &dyn Fn() -> bool,
        synced: Synced,
        reads: &mut Reads<'_>,
    ) -> Result<(), ReadError> {
        let (commands, now_ms, applied_ms) =
            (reads.commands, reads.now_ms, reads.applied.clock.ms());
        let mut overlay = None;
        let policy = self.policy.get();
        for command in &commands[reads.replies.len()..] {
            if reads.bytes > REPLY_BYTES_MAX {
                break;
            }
            // A failed attempt costs a second read, so a batch makes none after the first.
            if overlay.is_none()
                && let Some(reply) = flotilla_eval::plain_get(rows, &policy, command, now_ms)?
            {
                reads.answer(reply);
                continue;
            }
            let mut context = eval_context(&self.context, synced, Stamp::ZERO, now_ms, applied_ms);
            context.chance = rand::random();
            let evaluate = |rows: &dyn Rows, overlay: &mut Overlay| {
                let rows = MeteredRows::new(rows);
                let txn = Txn::new(View::new(&rows, overlay), context);
                let mut txn = txn.with_marks(&self.scans).with_policy(&policy);
                let mut reply = flotilla_eval::command(&mut txn, command)?;
                rows.detach(&mut reply);
                io::Result::Ok((!txn.is_postponed()).then(|| (reply, txn.needs_tick())))
            };
            let mut answer = evaluate(rows, overlay.get_or_insert_with(Overlay::new))?;
            if is_aborted() {
                break;
            }
            if answer.is_none()
                && let Some(old) = self.old_values.of(command, reads.applied.fence)
            {
                answer = evaluate(&*old.snapshot, &mut old.overlay())?;
            }
            let Some((reply, needs_tick)) = answer else {
                if reads.replies.is_empty() {
                    return Err(io::Error::other(KeyLocked).into());
                }
                break;
            };
            reads.answer(reply);
            if needs_tick {
                return Err(ReadError::NeedsTick(now_ms));
            }
        }
        Ok(())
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
