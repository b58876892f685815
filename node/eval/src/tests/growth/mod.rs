//! Walks the command table, and compares the rows that each command reads and writes at two sizes
//! with the complexity that Redis documents. Logarithmic cost counts as constant.
//!
//! The sizes are ten times apart. Each case runs unsynced, and synced without garbage collection,
//! as when a peer is away. The test fails for a command without a case, and for an exception that
//! is not needed or not in `docs/reference/costs.md`.
//!
//! The rows are in memory, and count as if the gap cache were warm. They have no name index;
//! `prefix_tests` in `node/group` counts rows with one. Scripts, `FT.*`, `MOVE`, `MIGRATE` and
//! `FLUSHALL` are not measured.

mod calls;
mod cases;
mod data;
mod meter;

use cases::{NOT_MEASURED, SUITES};
use data::{Data, History, Shape};
use flotilla_protocol::command::{Place, TABLE};
use std::collections::BTreeSet;

/// The ratio of the two sizes.
const FACTOR: usize = 10;
/// Rows by which equal work may differ, since blocks and draws are random.
const NOISE_ROWS: usize = 100;
/// A case of constant cost counts with the best of this many runs. The first one fills the caches.
const RUNS: u64 = 5;

/// Cases that run on the same data. Each text has commands separated by semicolons.
struct Suite {
    shape: Shape,
    /// The smaller size.
    size: usize,
    /// In Redis, their cost does not follow the size.
    constant: &'static str,
    /// In Redis, their cost follows the live data.
    linear: &'static str,
    exceptions: &'static [Exception],
}

/// Cases that may be linear after these histories, although they are constant in Redis. At least
/// one of the histories must show that. The cases need not be listed in the suite.
struct Exception {
    cases: &'static str,
    after: &'static [History],
    reason: &'static str,
}

fn lines(text: &str) -> impl Iterator<Item = &str> {
    text.split(';').map(str::trim).filter(|line| !line.is_empty())
}

fn name_of(line: &str) -> &str {
    line.split(' ').next().unwrap()
}

impl Suite {
    fn cases(&self) -> BTreeSet<&'static str> {
        let texts = self.exceptions.iter().map(|it| it.cases).chain([self.constant, self.linear]);
        texts.flat_map(lines).collect()
    }

    fn violations(&self) -> Vec<String> {
        let (shape, mut found, mut excused) = (self.shape, Vec::new(), BTreeSet::new());
        let sizes = [self.size, FACTOR * self.size];
        for &history in shape.histories() {
            let data = sizes.map(|size| Data::new(shape, history, size));
            for line in self.cases() {
                let is_in = |text: &str| lines(text).any(|it| it == line);
                let is_linear = is_in(self.linear) && history.live_data_grows();
                let exception = self
                    .exceptions
                    .iter()
                    .position(|it| is_in(it.cases) && it.after.contains(&history));
                let may_grow = is_linear || exception.is_some();
                let runs = if may_grow { 1 } else { RUNS };
                let [small, large] = match data.each_ref().map(|data| data.cost(line, runs)) {
                    [Ok(small), Ok(large)] => [small, large],
                    [Err(reply), _] | [_, Err(reply)] => {
                        found.push(format!("{shape:?}, {history:?}: `{line}` answers {reply}"));
                        continue;
                    }
                };
                let exceeds = |factor: usize| {
                    large.read > factor * small.read + NOISE_ROWS
                        || large.written > factor * small.written + NOISE_ROWS
                };
                if exceeds(2) {
                    excused.extend(exception.map(|index| (index, line)));
                }
                let (factor, wanted) =
                    if may_grow { (2 * FACTOR, "linear") } else { (2, "constant") };
                if exceeds(factor) {
                    found.push(format!(
                        "{shape:?}, {history:?}: `{line}` is not {wanted}: {small:?} and {large:?} \
                         at the sizes {sizes:?}"
                    ));
                }
            }
        }
        for (index, Exception { cases, reason, .. }) in self.exceptions.iter().enumerate() {
            for line in lines(cases).filter(|line| !excused.contains(&(index, *line))) {
                found.push(format!("{shape:?}: `{line}` does not need its exception: {reason}"));
            }
        }
        found
    }
}

#[test]
fn cost_grows_as_redis_documents() {
    let found: Vec<String> = SUITES.iter().flat_map(Suite::violations).collect();
    assert!(found.is_empty(), "{} violations:\n{}", found.len(), found.join("\n"));
}

#[test]
fn every_data_command_has_a_cost_case() {
    let measured = SUITES.iter().flat_map(Suite::cases).map(name_of);
    let known: BTreeSet<&str> =
        measured.chain(NOT_MEASURED.iter().copied().flat_map(lines)).collect();
    let on_data = TABLE.iter().filter(|it| matches!(it.place, Place::Group | Place::EveryGroup));
    let names = on_data.map(|spec| spec.name.to_uppercase());
    let missing: Vec<String> = names.filter(|name| !known.contains(name.as_str())).collect();
    assert!(missing.is_empty(), "add cases to growth/cases.rs for {missing:?}");
}

#[test]
fn the_manual_lists_every_cost_exception() {
    let page = include_str!("../../../../../docs/reference/costs.md");
    let mut missing = BTreeSet::new();
    for Exception { cases, reason, .. } in SUITES.iter().flat_map(|suite| suite.exceptions) {
        for name in lines(cases).map(name_of) {
            if !page.lines().any(|row| row.contains(*reason) && row.contains(&format!("`{name}"))) {
                missing.insert(format!("{name}: {reason}"));
            }
        }
    }
    assert!(missing.is_empty(), "docs/reference/costs.md lacks {missing:#?}");
}
