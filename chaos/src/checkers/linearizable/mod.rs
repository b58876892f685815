//! `linearizable`: operations on one key are linearizable, through any nodes of a cluster.
//!
//! Linearizability is compositional: a history is linearizable if each key's history is. For each
//! key, the checker searches (Wing and Gong's algorithm with Lowe's memoization) for an order in
//! which every operation takes effect between its invocation and its return, and every reply is
//! what a single Redis would have given. An open operation (one with an unknown outcome) may take
//! effect at any point after its invocation, or never.
//!
//! Open operations stay concurrent with everything after them. Three reductions keep them from
//! making the search exponential: values that were never read are interchangeable; of two identical
//! open operations, the earlier may always go first; and one whose effect the next operation does
//! not observe need not have been placed.
//!
//! `model` is the sequential specification of Redis; `search` is the backtracking search.
//!
//! The search has a step limit, and an undecided result does not pass.

mod model;
mod search;

#[cfg(test)]
mod tests;

use super::Violation;
use crate::history::{History, Record};
use model::Model;
use search::Found;
use std::collections::BTreeMap;
use std::fmt::Write;

const INVARIANT: &str = "linearizable";
/// Steps of the search on one key; beyond it the key counts as undecided. Some seconds of work.
const STEPS_MAX: u64 = 20_000_000;
/// Operations of a key that are shown around the one that does not fit.
const SHOWN_MAX: usize = 24;

/// What the check found.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Report {
    /// Keys that were checked.
    pub keys: usize,
    /// Operations on them.
    pub operations: usize,
    /// How many of those stayed open.
    pub open: usize,
    /// Keys without a linearization.
    pub violations: Vec<Violation>,
    /// Keys whose search hit the step limit. They do not count as passed.
    pub undecided: Vec<String>,
}

/// Checks every key of a history.
pub fn check(history: &History) -> Report {
    check_within(history, STEPS_MAX)
}

fn check_within(history: &History, steps: u64) -> Report {
    let mut keys: BTreeMap<&str, Vec<&Record>> = BTreeMap::new();
    for record in &history.records {
        keys.entry(&record.key).or_default().push(record);
    }
    let mut report = Report { keys: keys.len(), ..Report::default() };
    for (key, mut records) in keys {
        records.sort_by_key(|record| record.invoked);
        report.operations += records.len();
        report.open += records.iter().filter(|record| record.returned.is_none()).count();
        match search::search(&Model::new(&records), steps) {
            Found::Order => {}
            Found::NoOrder { stuck } => {
                let what = explain(key, &records, stuck);
                report.violations.push(Violation { invariant: INVARIANT, what });
            }
            Found::GaveUp => report.undecided.push(key.to_owned()),
        }
    }
    report
}

/// Shows the operation that fits nowhere among those around it.
fn explain(key: &str, records: &[&Record], stuck: usize) -> String {
    let mut text = format!("the history of {key} has no valid linearization (times in us):");
    let first = stuck.saturating_sub(SHOWN_MAX * 3 / 4);
    for (number, record) in records.iter().enumerate().skip(first).take(SHOWN_MAX) {
        let mark = if number == stuck { "  <- cannot be linearized" } else { "" };
        let (at, answer) = match &record.returned {
            Some((at, answer)) => ((at / 1000).to_string(), format!("{answer:?}")),
            None => ("open".into(), "unknown".into()),
        };
        let Record { client, op, invoked, .. } = record;
        // Writing to a string cannot fail.
        let _ = write!(
            text,
            "\n  {:>10} - {at:>10}  client {client}: {op:?} -> {answer}{mark}",
            invoked / 1000
        );
    }
    text
}
