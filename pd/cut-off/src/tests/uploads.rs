//! A large write whose requests or replies are lost.

use super::keys::{Regions, SAVE_MS, parsed, rows_of, run};
use crate::apply::{Next, Task};
use crate::journal::{Journal, State};
use crate::plan::{Decision, Reason};
use Fault::{Answered, Closed, LostReply, LostRequest, Refused};
use bytes::Bytes;
use flotilla_eval::{UploadFailure, UploadTarget};
use flotilla_group::testing::Solo;
use flotilla_protocol::resp::Reply;
use flotilla_topology::slot::Slot;
use std::time::{Duration, Instant};

const UNKNOWN: &str = "UNKNOWN outcome";
const TRY_AGAIN: &str = "TRYAGAIN later";

/// What happens to one command.
#[derive(Debug, Clone, Copy)]
pub(super) enum Fault {
    Answered,
    /// It is not executed, and gets this error.
    Refused(&'static str),
    LostRequest,
    /// It is executed, and then a client sends these commands.
    LostReply(&'static str),
    /// The connection breaks, before or after its execution.
    Closed {
        is_executed: bool,
    },
}

pub(super) struct FaultyHome<'a> {
    solo: &'a mut Solo,
    /// For the next commands. The last one repeats.
    faults: &'a [Fault],
    now: Instant,
}

impl<'a> FaultyHome<'a> {
    pub(super) fn new(solo: &'a mut Solo, faults: &'a [Fault]) -> FaultyHome<'a> {
        FaultyHome { solo, faults, now: Instant::now() }
    }

    fn execute(&mut self, command: &[Bytes]) -> Reply {
        let reply = self.solo.insist(command.to_vec());
        self.solo.finish_steps();
        reply
    }
}

impl UploadTarget for FaultyHome<'_> {
    type Error = ();

    fn request(&mut self, command: &[Bytes]) -> Result<Reply, ()> {
        let fault = self.faults.first().copied().unwrap_or(Answered);
        if self.faults.len() > 1 {
            self.faults = &self.faults[1..];
        }
        match fault {
            Answered => Ok(self.execute(command)),
            Refused(error) => Ok(Reply::error(error)),
            LostRequest => Ok(Reply::error(UNKNOWN)),
            LostReply(lines) => {
                self.execute(command);
                run(self.solo, lines);
                Ok(Reply::error(UNKNOWN))
            }
            Closed { is_executed } => {
                if is_executed {
                    self.execute(command);
                }
                Err(())
            }
        }
    }

    fn pause(&mut self, length: Duration) -> Instant {
        self.now += length;
        self.now
    }
}

/// The end of one attempt at a key.
#[derive(Debug, PartialEq)]
enum End {
    NotStaged(UploadFailure),
    Disconnected,
    Settled(Next),
}

/// Replaces the string `k` by a stream, with two `STAGE` commands and a `COMMIT`. Returns how that
/// ends, the next decision on the key, and the length of the stream.
fn upload(faults: &[Fault]) -> (End, Decision, usize) {
    let long = "x".repeat(150 << 10);
    let writes = String::from_iter((1..=3).map(|n| format!("XADD k {n}-1 f {long}; ")));
    let mut regions = Regions::new("SET k old", &format!("DEL k; {writes}"));
    let journal = &mut Journal::default();
    let mut task = Task::new(0, parsed(&regions.records_of(b"k")), Slot(0), journal);
    (task.saved.commands_max, task.saved.may_stage) = (1, true);
    let decide = |task: &Task, home: &Solo| {
        task.saved.decide(&rows_of(home, b"k"), task.last, false, SAVE_MS)
    };
    let Decision::Write(write) = decide(&task, &regions.home) else { panic!("no write") };
    let home = &mut FaultyHome::new(&mut regions.home, faults);
    let end = match write.replacement.as_ref().unwrap().stage(&task.saved.key, home) {
        Err(()) => End::Disconnected,
        Ok(Err(failure)) => End::NotStaged(failure),
        Ok(Ok(commit)) => {
            let before = journal.announce(task.saved.id, &write).unwrap();
            match home.request(&commit.command).and_then(|first| commit.settle(first, home)) {
                Ok(Some(reply)) => End::Settled(task.settle(journal, (&write, &before), &reply)),
                Ok(None) => End::Settled(task.doubt(&write)),
                Err(()) => {
                    task.last = Some(write.entry); // as the next run reads it from the journal
                    End::Disconnected
                }
            }
        }
    };
    let items = rows_of(&regions.home, b"k").contents(SAVE_MS).items;
    (end, decide(&task, &regions.home), items.keys().filter(|name| !name.is_empty()).count())
}

fn commit(faults: &[Fault]) -> (End, Decision, usize) {
    upload(&[&[Answered; 2], faults].concat())
}

fn failed(error: &str) -> End {
    End::Settled(Next::Fail(error.into()))
}

#[test]
fn a_step_that_was_not_applied_is_sent_again() {
    let step = [Refused(TRY_AGAIN), LostRequest, Refused(TRY_AGAIN), Answered];
    assert_eq!(upload(&step.repeat(3)), (End::Settled(Next::Finish), Decision::Present(None), 3));
}

#[test]
fn a_key_starts_again_if_its_token_or_its_connection_is_lost_before_the_commit() {
    for (faults, expected) in [
        (&[Answered, LostReply(""), Answered][..], End::NotStaged(UploadFailure::Lost)),
        (&[Answered, Closed { is_executed: true }], End::Disconnected),
        (&[Answered, Answered, Closed { is_executed: false }], End::Disconnected),
    ] {
        let (end, decision, length) = upload(faults);
        assert_eq!((end, length), (expected, 0));
        assert!(matches!(decision, Decision::Write(_)), "{faults:?}");
    }
}

#[test]
fn a_commit_whose_reply_is_lost_is_confirmed_by_its_key() {
    for (faults, expected) in [
        (&[LostReply(""), Refused(TRY_AGAIN), Answered][..], End::Settled(Next::Continue)),
        (&[LostReply(""), Refused("READONLY moved")], failed(UNKNOWN)),
        (&[Refused(TRY_AGAIN), Closed { is_executed: true }], End::Disconnected),
    ] {
        let (end, decision, length) = commit(faults);
        assert_eq!((end, length), (expected, 3));
        assert!(matches!(decision, Decision::Present(Some(it)) if it.state == State::Applied));
    }
}

#[test]
fn a_resent_commit_keeps_what_a_client_wrote_after_the_first_one() {
    for (lines, length) in [("XADD k 4-1 f v", 4), ("DEL k", 0), ("SET k old", 0)] {
        let expected = (End::Settled(Next::Continue), Decision::Skip(Reason::Uncertain), length);
        assert_eq!(commit(&[LostReply(lines), Answered]), expected, "{lines}");
    }
}

#[test]
fn resends_end_and_a_refusal_does_not_hide_an_unknown_outcome() {
    for error in [UNKNOWN, TRY_AGAIN] {
        let refused = End::NotStaged(UploadFailure::Refused(error.into()));
        assert_eq!(upload(&[Refused(error)]).0, refused);
        assert_eq!(commit(&[Refused(error)]).0, failed(error));
    }
    assert_eq!(commit(&[LostRequest, Refused(TRY_AGAIN)]).0, failed(UNKNOWN));
}
