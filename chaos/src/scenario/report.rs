//! What a trial showed.

use crate::checkers::Violation;
use crate::workload::Counts;
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

/// The availability invariant, in addition to those of the checkers: a cluster that has a quorum
/// acknowledges writes, and no process exits unexpectedly.
pub const SERVES: &str = "serves";

/// The name of the counts of a drill's forwarded writes. The summary shows them separately.
pub(super) const FORWARDED: &str = "forwarded";

/// Violations of one invariant that are printed: one loss can affect thousands of keys.
const SHOWN_MAX: usize = 10;

/// The result of a trial.
#[derive(Debug, Clone)]
pub struct Report {
    /// The scenario's name.
    pub scenario: String,
    /// The seed for replaying the trial.
    pub seed: u64,
    /// The event log, with times since the start of the trial.
    pub story: Vec<(Duration, String)>,
    /// Invariant violations.
    pub violations: Vec<Violation>,
    /// Keys whose linearizability search hit the step limit.
    pub undecided: Vec<String>,
    /// How the operations ended, per cluster, with the longest time without an acknowledged write.
    pub counts: Vec<(String, Counts, Duration)>,
    /// How long it took.
    pub took: Duration,
}

impl Report {
    /// Whether every invariant could be checked, and held.
    pub fn passed(&self) -> bool {
        self.violations.is_empty() && self.undecided.is_empty()
    }

    /// A one-line summary.
    pub fn summary(&self) -> String {
        let verdict = if self.passed() { "passed" } else { "FAILED" };
        let (forwarded, plain): (Vec<_>, Vec<_>) =
            self.counts.iter().partition(|(name, ..)| name == FORWARDED);
        let forwarded = forwarded.first().map_or_else(String::new, |(_, counts, _)| {
            let Counts { writes, refused, unknown, .. } = counts;
            format!("; {FORWARDED}: {writes} writes, {refused} refused, {unknown} unknown")
        });
        let writes: u64 = plain.iter().map(|(_, counts, _)| counts.writes).sum();
        let unknown: u64 = plain.iter().map(|(_, counts, _)| counts.unknown).sum();
        let silence = plain.iter().map(|(_, _, silence)| *silence).max().unwrap_or_default();
        format!(
            "{} seed {}: {verdict}, {writes} writes, {unknown} unknown, longest write gap \
             {silence:.1?}, took {:.1?}{forwarded}",
            self.scenario, self.seed, self.took
        )
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.summary())?;
        for (at, what) in &self.story {
            writeln!(f, "  {:>8.3} s  {what}", at.as_secs_f64())?;
        }
        for (cluster, counts, silence) in &self.counts {
            writeln!(f, "  {cluster}: {counts:?}, longest write gap {silence:.1?}")?;
        }
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        for violation in &self.violations {
            let count = counts.entry(violation.invariant).or_default();
            *count += 1;
            if *count <= SHOWN_MAX {
                writeln!(f, "  {violation}")?;
            }
        }
        for (invariant, count) in counts.into_iter().filter(|(_, count)| *count > SHOWN_MAX) {
            writeln!(f, "  {} more violations of {invariant} are not shown", count - SHOWN_MAX)?;
        }
        for key in &self.undecided {
            writeln!(
                f,
                "  linearizable is undecided for {key}: too many operations with unknown outcome"
            )?;
        }
        if !self.passed() {
            let Report { scenario, seed, .. } = self;
            writeln!(f, "  Replay: flotilla chaos --scenario {scenario} --seed {seed}")?;
        }
        Ok(())
    }
}
