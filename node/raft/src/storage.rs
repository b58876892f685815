//! Adapts a `Log` to OpenRaft's log storage interface.

use crate::config::{C, Entry, RaftLogId, Vote};
use crate::convert::{self, invalid};
use crate::log::{Log, Record};
use flotilla_topology::ids::LogId;
use futures::Stream;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{OptionalSend, RaftLogReader};
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};

/// Bytes of entries that one append message carries, and that apply reads at once.
const READ_BYTES_MAX: usize = 1 << 20;
/// Entries that one append message carries at most.
const APPEND_ENTRIES_MAX: u64 = 2048;

/// Discards a log that ends before the applied state or conflicts with it. OpenRaft applies entries
/// before they are durable locally, so a crash in between leaves such a log. Nothing is lost: the
/// state covers everything up to `applied`, and a later leader has replaced the entries after a
/// conflict too.
pub(crate) async fn drop_replaced<L: Log>(log: &L, applied: LogId) -> io::Result<()> {
    let state = log.state();
    if state.last.index < applied.index {
        // OpenRaft would mistake a shorter log with a later term for a longer one.
        log.purge(applied);
        return Ok(());
    }
    if applied.index < state.first {
        return Ok(());
    }
    let found = log.read(applied.index, applied.index + 1, 1).await?;
    if found.first().is_none_or(|record| record.id != applied) {
        tracing::warn!(?applied, last = ?state.last, "dropped a former leader's log that conflicts with the applied state");
        log.truncate_after(applied.index - 1);
        log.purge(applied);
    }
    Ok(())
}

/// A [`Log`] as OpenRaft sees it.
#[derive(Clone)]
pub(crate) struct Storage<L> {
    log: L,
}

impl<L: Log> Storage<L> {
    pub(crate) fn new(log: L) -> Storage<L> {
        Storage { log }
    }

    /// Converts OpenRaft's range to a half-open range of our indexes, clamped to the log.
    fn bounds(&self, range: &impl RangeBounds<u64>) -> (u64, u64) {
        let state = self.log.state();
        let from = match range.start_bound() {
            Bound::Included(index) => index + 1,
            Bound::Excluded(index) => index + 2,
            Bound::Unbounded => 0,
        };
        let to = match range.end_bound() {
            Bound::Included(index) => index.saturating_add(2),
            Bound::Excluded(index) => index.saturating_add(1),
            Bound::Unbounded => u64::MAX,
        };
        (from.max(state.first), to.min(state.last.index + 1))
    }

    async fn read(&self, from: u64, to: u64) -> io::Result<Vec<Entry>> {
        let records = self.log.read(from, to, READ_BYTES_MAX).await?;
        if from < to && records.first().is_none_or(|record| record.id.index != from) {
            return Err(io::Error::other(format!("log entry {from} is missing")));
        }
        if let Some((index, _)) = (from..).zip(&records).find(|(at, it)| it.id.index != *at) {
            return Err(io::Error::other(format!("log entry {index} is missing")));
        }
        records.into_iter().map(to_entry).collect()
    }
}

fn to_entry(record: Record) -> io::Result<Entry> {
    convert::entry(record).map_err(invalid)
}

impl<L: Log> RaftLogReader<C> for Storage<L> {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        let (mut from, to) = self.bounds(&range);
        let mut out = Vec::new();
        while from < to {
            let entries = self.read(from, to).await?;
            from += entries.len() as u64;
            out.extend(entries);
        }
        Ok(out)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let end = end.min(start.saturating_add(APPEND_ENTRIES_MAX));
        // The range is not clamped: a request for a purged entry must fail, or replication would
        // mistake a later entry for it.
        if start >= end { Ok(Vec::new()) } else { self.read(start + 1, end + 1).await }
    }

    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = Result<Entry, io::Error>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        // Read in pieces: a replica that applies a long backlog must not hold it in memory at once.
        let (from, to) = self.bounds(&range);
        let this = self.clone();
        Box::pin(futures::stream::unfold(
            (this, from, to, Vec::new().into_iter()),
            |(this, mut from, to, mut ready)| async move {
                loop {
                    if let Some(entry) = ready.next() {
                        return Some((Ok(entry), (this, from, to, ready)));
                    }
                    if from >= to {
                        return None;
                    }
                    match this.read(from, to).await {
                        Ok(entries) => {
                            from += entries.len() as u64;
                            ready = entries.into_iter();
                        }
                        Err(error) => return Some((Err(error), (this, to, to, ready))),
                    }
                }
            },
        ))
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        self.log.vote().map(|bytes| convert::decode_vote(&bytes).map_err(invalid)).transpose()
    }
}

impl<L: Log> RaftLogStorage<C> for Storage<L> {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<C>, io::Error> {
        let state = self.log.state();
        Ok(LogState {
            last_purged_log_id: convert::raft_log_id(state.purged),
            last_log_id: convert::raft_log_id(state.last),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        // Raft needs only the term and the candidate to be durable. That the candidate has won
        // becomes durable with its first entries, because the log is written in order. Waiting for
        // it would add two syncs in sequence to every election: the leader's and a follower's.
        let stored = self.log.vote().and_then(|bytes| convert::decode_vote(&bytes).ok());
        let has_won = |stored: Vote| !stored.committed && stored.leader_id == vote.leader_id;
        if vote.committed && stored.is_some_and(has_won) {
            self.log.save_vote(convert::encode_vote(vote), Box::new(|| {}));
            return Ok(());
        }
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let flushed = Box::new(move || {
            let _ = sender.send(());
        });
        self.log.save_vote(convert::encode_vote(vote), flushed);
        receiver.await.map_err(|_| io::Error::other("the log store was closed"))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<C>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let records = entries.into_iter().map(convert::record).collect();
        self.log.append(records, Box::new(move || callback.io_completed(Ok(())))).await;
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<RaftLogId>) -> Result<(), io::Error> {
        let (index, state) = (convert::log_id(last.as_ref()).index, self.log.state());
        if (state.first..state.last.index).contains(&index) {
            // The truncation needs this entry too, and could only panic if it is damaged.
            self.log.read(index, index + 1, 1).await?;
        }
        self.log.truncate_after(index);
        Ok(())
    }

    async fn purge(&mut self, upto: RaftLogId) -> Result<(), io::Error> {
        self.log.purge(convert::log_id(Some(&upto)));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::{MemoryLog, RecordKind};

    #[tokio::test]
    async fn a_log_shorter_than_the_applied_state_resumes_after_it_whatever_its_term() {
        let append = async |log: &MemoryLog, term, index| {
            let (id, kind) = (LogId { term, index }, RecordKind::Blank);
            let record = Record { id, kind, payload: Default::default() };
            log.append(vec![record], Box::new(|| {})).await;
        };
        for term in [2, 4] {
            let log = MemoryLog::seeded(LogId::default());
            for index in 1..=5 {
                append(&log, term, index).await;
            }
            let applied = LogId { term: 3, index: 10 };
            drop_replaced(&log, applied).await.unwrap();
            assert_eq!(log.state(), crate::log::LogState::behind(applied));
            append(&log, 5, 11).await;
        }
    }
}
