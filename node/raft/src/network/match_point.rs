//! Finds a member's match point in one round trip after an election.
//!
//! OpenRaft starts a binary search in the middle of the log. Each probe reads old entries from
//! disk, is held back by the catch-up rate limit and takes a round trip, and the new leader
//! commits nothing until the search ends. But members are nearly always at the end of the
//! log, or close to it. So the first probes are replaced by ones that end with the term's blank
//! entry. These are ordinary appends, and OpenRaft gets the member's real response: after a
//! conflict it goes on with its own search.
//!
//! The response reaches beyond OpenRaft's probe, which covers only a few entries. The pinned
//! version records it as the match point, but has a debug assertion against it. Builds with debug
//! assertions therefore make no guesses.

use crate::config::C;
use crate::convert;
use crate::log::{Log, Record};
use flotilla_topology::ids::LogId;
use futures::FutureExt;
use futures::future::BoxFuture;
use openraft::raft::AppendEntriesRequest;
use std::io;
use std::sync::Arc;

/// How many entries of earlier terms each replacement carries. The second one is for a member that
/// missed the former leader's last entries.
pub(crate) const GUESSES: [u64; 2] = [0, 64];
/// A guess whose entries are larger than this is skipped.
const GUESS_BYTES_MAX: usize = 1 << 20;

type Request = AppendEntriesRequest<C>;

/// Read access to the end of a [`Log`] of any type.
pub(crate) trait LogEnd: Send + Sync {
    fn last(&self) -> LogId;

    /// As [`Log::read`].
    fn records(&self, from: u64, to: u64) -> BoxFuture<'_, io::Result<Vec<Record>>>;
}

impl<L: Log> LogEnd for L {
    fn last(&self) -> LogId {
        self.state().last
    }

    fn records(&self, from: u64, to: u64) -> BoxFuture<'_, io::Result<Vec<Record>>> {
        self.read(from, to, GUESS_BYTES_MAX).boxed()
    }
}

/// The guesses for one member.
pub(super) struct Guesses {
    log: Arc<dyn LogEnd>,
    /// The log's last entry when replication to the member began. It is of an earlier term only
    /// for the members that the leader had when it was elected.
    inherited: LogId,
    left: &'static [u64],
}

impl Guesses {
    pub(super) fn new(log: Arc<dyn LogEnd>) -> Guesses {
        let left: &[u64] = if cfg!(debug_assertions) { &[] } else { &GUESSES };
        Guesses { inherited: log.last(), log, left }
    }

    /// Whether `request` is a probe that a guess may replace.
    pub(super) fn applies_to(&self, request: &Request) -> bool {
        !self.left.is_empty() && !request.entries.is_empty()
    }

    /// The next guess, or `probe` itself if there is no better one.
    pub(super) async fn replace(&mut self, probe: Request) -> Request {
        let Some((back, left)) = self.left.split_first() else { return probe };
        self.left = left;
        self.guess(&probe, *back).await.unwrap_or(probe)
    }

    async fn guess(&self, probe: &Request, back: u64) -> Option<Request> {
        let blank = LogId { term: probe.vote.leader_id.term, index: self.inherited.index + 1 };
        let anchor = self.inherited.index.checked_sub(back)?;
        let probed = convert::log_id(probe.prev_log_id.as_ref()).index;
        if self.inherited.term >= blank.term || anchor < probed || anchor == 0 {
            return None;
        }
        // An error shows again when OpenRaft reads the entries.
        let from = if back == 0 { blank.index } else { anchor };
        let records = self.log.records(from, blank.index + 1).await.ok()?;
        // The blank entry also proves that no later leader has truncated the log meanwhile.
        if records.first()?.id.index != from || records.last()?.id != blank {
            return None;
        }
        let mut records = records.into_iter();
        let prev = if back == 0 { self.inherited } else { records.next()?.id };
        Some(Request {
            vote: probe.vote,
            prev_log_id: convert::raft_log_id(prev),
            leader_commit: probe.leader_commit,
            entries: records.map(convert::entry).collect::<Result<_, _>>().ok()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Vote;
    use crate::log::{MemoryLog, RecordKind};

    fn record(term: u64, index: u64) -> Record {
        Record { id: LogId { term, index }, kind: RecordKind::Blank, payload: Default::default() }
    }

    async fn append(log: &MemoryLog, term: u64, indexes: std::ops::RangeInclusive<u64>) {
        log.append(indexes.map(|index| record(term, index)).collect(), Box::new(|| {})).await;
    }

    /// A probe of the leader of term 2 that starts after `prev`.
    fn probe(prev: u64) -> Request {
        Request {
            vote: Vote::new_committed(2, 1),
            prev_log_id: convert::raft_log_id(LogId { term: 1, index: prev }),
            leader_commit: None,
            entries: vec![convert::entry(record(1, prev + 1)).unwrap()],
        }
    }

    /// The index before a request's entries, and their number.
    fn span(request: &Request) -> (u64, usize) {
        (convert::log_id(request.prev_log_id.as_ref()).index, request.entries.len())
    }

    async fn elected() -> (MemoryLog, Guesses) {
        let log = MemoryLog::seeded(LogId::default());
        append(&log, 1, 1..=1000).await;
        let guesses = Guesses { left: &GUESSES, ..Guesses::new(Arc::new(log.clone())) };
        append(&log, 2, 1001..=1005).await;
        (log, guesses)
    }

    #[tokio::test]
    async fn the_first_probes_end_with_the_blank_entry() {
        let (_log, mut guesses) = elected().await;
        assert_eq!(span(&guesses.replace(probe(496)).await), (1000, 1));
        assert_eq!(span(&guesses.replace(probe(496)).await), (936, 65));
        assert!(!guesses.applies_to(&probe(496)));
    }

    #[tokio::test]
    async fn a_request_that_starts_later_than_the_guess_is_kept() {
        let (_log, mut guesses) = elected().await;
        guesses.replace(probe(496)).await;
        assert_eq!(span(&guesses.replace(probe(1001)).await), (1001, 1));
    }

    #[tokio::test]
    async fn nothing_is_guessed_for_a_later_member_or_from_a_truncated_log() {
        let (log, mut guesses) = elected().await;
        let mut later = Guesses::new(Arc::new(log.clone()));
        assert_eq!(span(&later.replace(probe(496)).await), (496, 1));
        log.truncate_after(1000);
        append(&log, 3, 1001..=1001).await;
        assert_eq!(span(&guesses.replace(probe(496)).await), (496, 1));
    }
}
