//! Finds a member's match point in one round trip after an election.
//!
//! OpenRaft starts a binary search in the middle of the log. Each probe reads old entries from
//! disk, is held back by the catch-up rate limit and takes a round trip, and the new leader
//! commits nothing until the search ends. But members are nearly always at the end of the
//! log, or close to it. So before the first probe, the leader sends a *guess*: an ordinary append
//! that ends with the term's blank entry. If the member rejects every guess, OpenRaft searches.
//!
//! An accepted guess proves that the member has the log up to the blank entry. OpenRaft requires a
//! response to lie within its probe, so the proof is reported in steps: the search's requests are
//! answered locally until they reach the blank entry. That amounts to one delayed response:
//! * Nothing is reported that the member has not acknowledged as durable in this term.
//! * Each entry is reported once. If the member loses its log, OpenRaft restarts its search at a
//!   lower index, which discards the proof. So do a failed append and [`PROOF_AGE_MAX`].
//! * A local answer is no lease acknowledgement. It does advance OpenRaft's own acknowledgement
//!   time, but every read also needs `leader_lease`, which only records real responses.

use crate::config::{C, RaftLogId};
use crate::convert;
use crate::log::{Log, Record};
use flotilla_topology::ids::LogId;
use futures::FutureExt;
use futures::future::BoxFuture;
use openraft::raft::AppendEntriesRequest;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How many entries of earlier terms each guess carries. The second one is for a member that
/// missed the former leader's last entries.
pub(crate) const GUESSES: [u64; 2] = [0, 64];
/// A guess whose entries are larger than this is skipped.
const GUESS_BYTES_MAX: usize = 1 << 20;
/// How long after the member's response requests are answered locally. It bounds how much too
/// recent OpenRaft's acknowledgement time can be, beyond the guess's round trip.
const PROOF_AGE_MAX: Duration = Duration::from_millis(250);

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
    proof: Option<Proof>,
}

/// An accepted guess that is not yet fully reported to OpenRaft.
struct Proof {
    blank: RaftLogId,
    /// The last local answer.
    reported: Option<RaftLogId>,
    expires: Instant,
}

impl Guesses {
    pub(super) fn new(log: Arc<dyn LogEnd>) -> Guesses {
        Guesses { inherited: log.last(), log, left: &GUESSES, proof: None }
    }

    /// Whether a guess or its proof may answer `request`.
    pub(super) fn applies_to(&self, request: &Request) -> bool {
        (!self.left.is_empty() || self.proof.is_some()) && !request.entries.is_empty()
    }

    /// The next guess, if there is one that is better than `probe`.
    pub(super) async fn next(&mut self, probe: &Request) -> Option<Request> {
        let (back, left) = std::mem::take(&mut self.left).split_first()?;
        let guess = self.guess(probe, *back).await?;
        self.left = left;
        Some(guess)
    }

    /// Records that the member has acknowledged a guess that ends with `blank`.
    pub(super) fn accepted(&mut self, blank: RaftLogId, now: Instant) {
        self.left = &[];
        self.proof = Some(Proof { blank, reported: None, expires: now + PROOF_AGE_MAX });
    }

    pub(super) fn discard_proof(&mut self) {
        self.proof = None;
    }

    /// The match point to report for `request` without sending it, if the proof covers it. The
    /// first request with entries that it does not cover discards the proof.
    pub(super) fn answer(&mut self, request: &Request, now: Instant) -> Option<RaftLogId> {
        let end = request.entries.last()?.log_id;
        let proof = self.proof.take()?;
        if now >= proof.expires || request.prev_log_id < proof.reported || end > proof.blank {
            return None;
        }
        if end == proof.blank {
            // This may be the last request, so it is sent if it has a commit of this term.
            return (request.leader_commit < Some(end)).then_some(end);
        }
        self.proof = Some(Proof { reported: Some(end), ..proof });
        Some(end)
    }

    async fn guess(&self, probe: &Request, back: u64) -> Option<Request> {
        let blank = LogId { term: probe.vote.leader_id.term, index: self.inherited.index + 1 };
        let anchor = self.inherited.index.checked_sub(back)?;
        let reaches_blank = convert::log_id(Some(&probe.entries.last()?.log_id)) >= blank;
        let probed = convert::log_id(probe.prev_log_id.as_ref()).index;
        if self.inherited.term >= blank.term || reaches_blank || anchor < probed || anchor == 0 {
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

    /// An entry of the log of `elected`.
    fn entry(index: u64) -> Record {
        record(if index > 1000 { 2 } else { 1 }, index)
    }

    fn at(index: u64) -> Option<RaftLogId> {
        convert::raft_log_id(entry(index).id)
    }

    /// A request of the leader of term 2 with the one entry after `prev`.
    fn probe(prev: u64) -> Request {
        Request {
            vote: Vote::new_committed(2, 1),
            prev_log_id: at(prev),
            leader_commit: None,
            entries: vec![convert::entry(entry(prev + 1)).unwrap()],
        }
    }

    /// The index before a request's entries, and their number.
    fn span(request: &Request) -> (u64, usize) {
        (convert::log_id(request.prev_log_id.as_ref()).index, request.entries.len())
    }

    async fn elected() -> (MemoryLog, Guesses) {
        let log = MemoryLog::seeded(LogId::default());
        append(&log, 1, 1..=1000).await;
        let guesses = Guesses::new(Arc::new(log.clone()));
        append(&log, 2, 1001..=1005).await;
        (log, guesses)
    }

    /// The member has accepted a guess at `now`, and one probe was answered from it.
    async fn proven(now: Instant) -> Guesses {
        let (_log, mut guesses) = elected().await;
        assert_eq!(guesses.answer(&probe(496), now), None, "nothing is proven yet");
        guesses.accepted(at(1001).unwrap(), now);
        assert_eq!(guesses.answer(&probe(496), now), at(497));
        guesses
    }

    #[tokio::test]
    async fn the_guesses_end_with_the_blank_entry() {
        let (_log, mut guesses) = elected().await;
        assert_eq!(span(&guesses.next(&probe(496)).await.unwrap()), (1000, 1));
        assert_eq!(span(&guesses.next(&probe(496)).await.unwrap()), (936, 65));
        assert!(!guesses.applies_to(&probe(496)));
    }

    #[tokio::test]
    async fn a_request_that_starts_later_than_the_guess_is_kept() {
        for prev in [990, 1000, 1001] {
            let (_log, mut guesses) = elected().await;
            assert!(guesses.next(&probe(496)).await.is_some());
            assert!(guesses.next(&probe(prev)).await.is_none());
        }
    }

    #[tokio::test]
    async fn nothing_is_guessed_for_a_later_member_or_from_a_truncated_log() {
        let (log, mut guesses) = elected().await;
        let mut later = Guesses::new(Arc::new(log.clone()));
        assert!(later.next(&probe(496)).await.is_none());
        log.truncate_after(1000);
        append(&log, 3, 1001..=1001).await;
        assert!(guesses.next(&probe(496)).await.is_none());
    }

    #[tokio::test]
    async fn local_answers_stay_within_each_probe_and_stop_at_the_blank_entry() {
        let now = Instant::now();
        let mut guesses = proven(now).await;
        for prev in [744, 999, 1000] {
            let empty = Request { entries: Vec::new(), ..probe(prev) };
            assert_eq!(guesses.answer(&empty, now), None, "an empty append is always sent");
            assert_eq!(guesses.answer(&probe(prev), now), at(prev + 1));
        }
        assert!(!guesses.applies_to(&probe(1000)));
    }

    #[tokio::test]
    async fn a_request_that_the_proof_does_not_cover_discards_it() {
        let now = Instant::now();
        for (case, request, time) in [
            ("the search restarted", probe(496), now),
            ("a later entry", probe(1001), now),
            ("a new commit", Request { leader_commit: at(1001), ..probe(1000) }, now),
            ("expired", probe(744), now + PROOF_AGE_MAX),
        ] {
            let mut guesses = proven(now).await;
            assert_eq!(guesses.answer(&request, time), None, "{case}");
            assert_eq!(guesses.answer(&probe(744), now), None, "{case}");
        }
    }
}
