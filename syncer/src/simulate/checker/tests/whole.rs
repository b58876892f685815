//! The checker on simulator histories: it detects injected bugs without help from other invariants.

use super::super::{Checker, Command};
use super::words;
use crate::simulate::checker::local::Answer;
use crate::simulate::run_only;
use flotilla_base::flaws::Flaw;
use flotilla_group::messages::exec::Outcome;
use flotilla_protocol::resp::Reply;
use tokio::sync::oneshot;

/// A generous limit: each bug takes up to about 700 histories to detect.
const HISTORIES: u64 = 3000;

fn finds(flaw: Flaw) {
    finds_from(flaw, 1, HISTORIES);
}

/// For bugs that are rarely exposed. `first` is a seed that exposes it, so no search is needed
/// until the histories change. Then `flotilla simulate --flaw FLAW --only plain_rules` finds a new
/// seed.
fn finds_from(flaw: Flaw, first: u64, histories: u64) {
    let found = (first..first + histories).find_map(|seed| {
        let broken = run_only(seed, Some(flaw), Some("plain_rules")).err()?;
        Some((seed, broken))
    });
    let (_, broken) = found.unwrap_or_else(|| panic!("{flaw:?} is not found"));
    assert_eq!(broken.invariant, "plain_rules");
}

#[test]
fn finds_new_expiries_that_revive_expired_elements() {
    finds(Flaw::NoLow);
}

#[test]
fn finds_new_expiries_that_ignore_a_collected_expiry() {
    // Needs a collected expiry and a new one soon after: one history in several thousand.
    finds_from(Flaw::LowForgotten, 3784, 10_000);
}

#[test]
fn finds_inherited_expiries() {
    finds_from(Flaw::TtlInherited, 758, HISTORIES);
}

#[test]
fn finds_counter_totals_that_outlive_a_delete() {
    finds_from(Flaw::SumByLast, 462, HISTORIES);
}

#[test]
fn finds_timestamps_below_merged_ones() {
    finds(Flaw::ClockBehind);
}

#[test]
fn finds_batches_accepted_after_a_gap() {
    finds(Flaw::GapTaken);
}

#[test]
fn finds_entries_evaluated_on_a_refused_entry() {
    finds_from(Flaw::FenceByTerm, 535, HISTORIES);
}

#[test]
fn finds_rows_removed_by_an_expiry_of_another_type() {
    finds(Flaw::ExpiryAnyType);
}

fn is_violation(want: Option<Answer>, wrote: bool, outcome: Outcome) -> bool {
    let (answer, reply) = oneshot::channel();
    let mut checker = Checker::default();
    let command = Command { words: words("DEL h"), now: 1, before: None };
    checker.judged(&command, Some(reply), Ok(want), wrote);
    checker.check_replies();
    assert!(checker.found().is_ok(), "nothing was answered yet");
    assert!(answer.send(vec![outcome]).is_ok());
    checker.check_replies();
    checker.found().is_err()
}

#[test]
fn a_reply_is_valid_only_if_the_entries_that_it_saw_took_effect() {
    let done = |number| Outcome::Done(Reply::Int(number));
    let not = || Outcome::NotApplied { leader: None };
    assert!(!is_violation(Some(Answer::Int(1)), true, done(1)));
    assert!(is_violation(Some(Answer::Int(1)), true, done(0)), "another answer");
    assert!(is_violation(None, false, done(0)), "it depends on an entry that was lost");
    assert!(is_violation(Some(Answer::Int(1)), true, not()), "it is in the log");
    assert!(!is_violation(None, false, not()));
    assert!(
        !is_violation(Some(Answer::Int(0)), false, not()),
        "a no-op may be reported as not applied"
    );
    assert!(!is_violation(Some(Answer::Int(1)), true, Outcome::Unknown));
}
