//! The result of comparing regions with the model.

use crate::checkers::Violation;
use std::collections::BTreeMap;
use std::fmt;

/// The invariant's name.
pub const EQUALS_MODEL: &str = "equals_model";

/// Why a key may lack an acknowledged write. `docs/concepts/guarantees.md` lists the same cases.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Exemption {
    /// Every region that was seen to hold the write has lost its data before all were healthy.
    /// That includes a delete which a restore with `--only-missing` undoes.
    Destroyed,
    /// `cut-off apply` has named the key as skipped, so the file has the write.
    Skipped,
    /// Without a home, a removal that some region lacked was garbage-collected, because its own
    /// region lost its data, or fenced a region that fenced it too.
    CollectedDelete,
}

impl Exemption {
    pub(super) const ALL: [Exemption; 3] =
        [Exemption::Destroyed, Exemption::Skipped, Exemption::CollectedDelete];

    fn name(self) -> &'static str {
        match self {
            Exemption::Destroyed => "only copy destroyed",
            Exemption::Skipped => "skipped by cut-off apply",
            Exemption::CollectedDelete => "delete collected too early",
        }
    }
}

/// What one comparison has found, or the sum of several.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Comparison {
    /// The keys that were written, including the exempt ones.
    pub keys: u64,
    /// Their acknowledged writes.
    pub writes: u64,
    /// Their writes with an unknown outcome.
    pub unknown: u64,
    /// The keys that only an exemption explains.
    pub exempt: BTreeMap<Exemption, u64>,
    /// One for each pair of keys that is wrong.
    pub violations: Vec<Violation>,
}

impl Comparison {
    /// Adds another namespace or run.
    pub fn add(&mut self, other: Comparison) {
        self.keys += other.keys;
        self.writes += other.writes;
        self.unknown += other.unknown;
        for (case, keys) in other.exempt {
            *self.exempt.entry(case).or_default() += keys;
        }
        self.violations.extend(other.violations);
    }
}

impl fmt::Display for Comparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Comparison { keys, writes, unknown, .. } = *self;
        let (wrong, exempt) = (self.violations.len(), self.exempt.values().sum::<u64>());
        let percent = 100.0 * exempt as f64 / keys.max(1) as f64;
        write!(
            f,
            "{EQUALS_MODEL}: {keys} keys compared after {writes} writes and {unknown} unknown, \
             {wrong} wrong, {exempt} exempt ({percent:.2} %)"
        )?;
        self.exempt.iter().try_for_each(|(case, keys)| write!(f, "; {}: {keys}", case.name()))
    }
}
