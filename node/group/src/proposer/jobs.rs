//! Jobs that wait for the proposer's entries: a client's commands, and other requests for an entry.

use crate::messages::exec::Outcome;
use crate::messages::sync::Answer;
use crate::proposer::{EntryOutcome, Job};
use flotilla_protocol::resp::Reply;
use tokio::sync::oneshot;

/// A client's commands. Each reply is held back until its entry has taken effect.
pub struct ExecJob {
    replies: Vec<Option<Reply>>,
    outcomes: Vec<Outcome>,
    answer: oneshot::Sender<Vec<Outcome>>,
}

impl ExecJob {
    /// A job with this many commands. A command that is never evaluated is reported as not applied.
    pub fn new(commands: usize, answer: oneshot::Sender<Vec<Outcome>>) -> ExecJob {
        let outcomes = vec![Outcome::NotApplied { leader: None }; commands];
        ExecJob { replies: vec![None; commands], outcomes, answer }
    }
}

impl Job for ExecJob {
    fn record(&mut self, index: usize, reply: Reply) {
        self.replies[index] = Some(reply);
    }

    fn postpone(&mut self, index: usize) {
        self.outcomes[index] = Outcome::postponed();
    }

    fn settle(&mut self, from: usize, to: usize, verdict: EntryOutcome) {
        for index in from..to {
            match (verdict, self.replies[index].take()) {
                (EntryOutcome::Applied(_), Some(reply)) => {
                    self.outcomes[index] = Outcome::Done(reply)
                }
                (EntryOutcome::Unknown, _) => self.outcomes[index] = Outcome::Unknown,
                _ => {} // stays not applied
            }
        }
    }

    fn finish(self: Box<Self>) {
        let _ = self.answer.send(self.outcomes); // the client may have disconnected
    }
}

/// A job without replies, which reports the outcome of its last entry.
pub struct EntryJob {
    verdict: EntryOutcome,
    answer: oneshot::Sender<EntryOutcome>,
}

impl EntryJob {
    /// A job that reports "not applied" unless one of its entries completes.
    pub fn new(answer: oneshot::Sender<EntryOutcome>) -> EntryJob {
        EntryJob { verdict: EntryOutcome::NotApplied, answer }
    }
}

impl Job for EntryJob {
    fn record(&mut self, _index: usize, _reply: Reply) {}

    fn settle(&mut self, _from: usize, _to: usize, verdict: EntryOutcome) {
        self.verdict = verdict;
    }

    fn finish(self: Box<Self>) {
        let _ = self.answer.send(self.verdict);
    }
}

/// Holds an answer back until the pending entries from which it was computed have taken effect.
pub struct AnswerJob<T> {
    result: Answer<T>,
    verdict: EntryOutcome,
    answer: oneshot::Sender<Answer<T>>,
}

impl<T> AnswerJob<T> {
    /// A job that replies with `result`.
    pub fn new(result: Answer<T>, answer: oneshot::Sender<Answer<T>>) -> AnswerJob<T> {
        AnswerJob { result, verdict: EntryOutcome::NotApplied, answer }
    }
}

impl<T: Send> Job for AnswerJob<T> {
    fn record(&mut self, _index: usize, _reply: Reply) {}

    fn settle(&mut self, _from: usize, _to: usize, verdict: EntryOutcome) {
        self.verdict = verdict;
    }

    fn finish(self: Box<Self>) {
        // The sender may retry an unknown outcome: cursors detect duplicates, and the merge is
        // idempotent.
        let _ = self.answer.send(match self.verdict {
            EntryOutcome::Applied(_) => self.result,
            EntryOutcome::NotApplied | EntryOutcome::Unknown => {
                Answer::NotLeader(Default::default())
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proposer::{ENTRIES_IN_FLIGHT_MAX, PENDING_REPLY_BYTES_MAX, Proposer};
    use flotilla_model::entry::SequenceGuard;
    use flotilla_topology::ids::{ClusterId, Incarnation, LogId, Origin};
    use flotilla_topology::stamp::Hlc;
    use std::time::{Duration, Instant};

    const HOME: Origin = Origin { cluster: ClusterId(1), incarnation: Incarnation(1) };

    #[test]
    fn new_work_is_refused_once_a_full_pipeline_has_timed_out() {
        let mut proposer =
            Proposer::start(1, SequenceGuard { term: 1, next_seq: 1 }, Hlc::ZERO, HOME);
        let start = Instant::now();
        let mut waiting = Vec::new();
        for seq in 1..=ENTRIES_IN_FLIGHT_MAX as u64 {
            assert!(proposer.can_take());
            let (answer, verdict) = oneshot::channel();
            waiting.push(verdict);
            let job = proposer.begin_job(Box::new(EntryJob::new(answer)), start);
            proposer.add(job, 0, None, true);
            proposer.end_job(job);
            assert_eq!(proposer.close().unwrap().seq, seq);
        }
        assert!(!proposer.can_take() && !proposer.is_stuck(), "no entry has timed out yet");
        proposer.give_up(start + Duration::from_secs(1));
        assert!(proposer.is_stuck());
        assert!(waiting.iter_mut().all(|verdict| verdict.try_recv() == Ok(EntryOutcome::Unknown)));
        proposer.complete(1, EntryOutcome::Applied(LogId::default()));
        assert!(!proposer.is_stuck() && proposer.can_take());
    }

    #[test]
    fn large_replies_that_wait_for_their_entry_hold_back_further_jobs() {
        let mut proposer =
            Proposer::start(1, SequenceGuard { term: 1, next_seq: 1 }, Hlc::ZERO, HOME);
        for gives_up in [false, true] {
            let job = ExecJob::new(1, oneshot::channel().0);
            let job = proposer.begin_job(Box::new(job), Instant::now());
            proposer.record(job, 0, Reply::bulk(vec![0; PENDING_REPLY_BYTES_MAX]));
            proposer.add(job, 0, None, true);
            proposer.end_job(job);
            let seq = proposer.close().unwrap().seq;
            assert!(!proposer.can_take());
            match gives_up {
                true => proposer.give_up(Instant::now() + Duration::from_secs(1)),
                false => proposer.complete(seq, EntryOutcome::Applied(LogId::default())),
            }
            assert!(proposer.can_take());
        }
    }

    #[test]
    fn a_proposer_is_not_drained_while_a_leadership_check_is_pending() {
        let mut proposer =
            Proposer::start(1, SequenceGuard { term: 1, next_seq: 1 }, Hlc::ZERO, HOME);
        let (answer, mut outcomes) = oneshot::channel();
        let job = proposer.begin_job(Box::new(ExecJob::new(1, answer)), Instant::now());
        proposer.record(job, 0, Reply::Int(0));
        proposer.add(job, 0, None, false);
        proposer.end_job(job);
        assert!(proposer.close().is_none());
        let unproposed = proposer.take_unproposed();
        proposer.stop();
        // Otherwise the next proposer could reuse the job id, and this confirmation would answer
        // the wrong job.
        assert!(!proposer.is_drained());
        assert!(outcomes.try_recv().is_err());
        proposer.settle_unproposed(unproposed, EntryOutcome::Applied(LogId::default()));
        assert!(proposer.is_drained());
        assert_eq!(outcomes.try_recv().unwrap(), [Outcome::Done(Reply::Int(0))]);
    }
}
