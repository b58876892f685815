//! The proposer's assertions catch a caller that breaks its invariants.

use super::jobs::EntryJob;
use super::{EntryOutcome, JobId, Proposer};
use flotilla_model::entry::SequenceGuard;
use flotilla_topology::ids::{ClusterId, Incarnation, LogId, Origin};
use flotilla_topology::stamp::Hlc;
use tokio::sync::oneshot;

fn start() -> Proposer {
    let origin = Origin { cluster: ClusterId(1), incarnation: Incarnation(1) };
    Proposer::start(1, SequenceGuard { term: 1, next_seq: 1 }, Hlc::ZERO, origin)
}

fn tick(proposer: &mut Proposer) -> JobId {
    let job = proposer.begin_job(Box::new(EntryJob::new(oneshot::channel().0)), proposer.now());
    proposer.add(job, 0, None, true);
    proposer.end_job(job);
    job
}

/// A proposer with entries 1 and 3 in flight, whose entry 2 was rejected.
fn after_rejection() -> Proposer {
    let mut proposer = start();
    for seq in 1..=3 {
        tick(&mut proposer);
        assert_eq!(proposer.close().unwrap().seq, seq);
    }
    proposer.complete(2, EntryOutcome::NotApplied);
    proposer
}

#[test]
fn an_entry_before_a_rejected_one_may_still_take_effect() {
    let mut proposer = after_rejection();
    proposer.complete(3, EntryOutcome::NotApplied);
    proposer.complete(1, EntryOutcome::Applied(LogId::default()));
    assert!(proposer.is_drained() && proposer.jobs.is_empty());
}

#[test]
#[should_panic(expected = "a stopped proposer proposes nothing")]
fn proposing_after_a_rejection_panics() {
    let mut proposer = after_rejection();
    tick(&mut proposer);
    proposer.close();
}

#[test]
#[cfg(debug_assertions)]
#[should_panic(expected = "after an earlier one was rejected")]
fn applying_an_entry_after_a_rejected_one_panics() {
    after_rejection().complete(3, EntryOutcome::Applied(LogId::default()));
}

#[test]
#[cfg(debug_assertions)]
#[should_panic(expected = "after all its entries have completed")]
fn answering_a_job_before_its_entry_panics() {
    let mut proposer = start();
    let job = tick(&mut proposer);
    proposer.end_job(job);
}
