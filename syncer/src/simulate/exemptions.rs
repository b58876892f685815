//! Counts the keys that this process has compared with an oracle, and those that a documented case
//! has exempted.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fmt;

/// The keys of some histories. A key counts once for each history.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Keys {
    pub(super) compared: u64,
    /// By the name of the case.
    pub(super) exempt: BTreeMap<&'static str, u64>,
}

static TOTAL: Mutex<Keys> = Mutex::new(Keys { compared: 0, exempt: BTreeMap::new() });

impl Keys {
    /// Adds the keys of a history. `exempt` has one case for each exempt key.
    pub(super) fn add(&mut self, compared: usize, exempt: impl IntoIterator<Item = &'static str>) {
        self.compared += compared as u64;
        exempt.into_iter().for_each(|case| *self.exempt.entry(case).or_default() += 1);
    }

    pub(super) fn exempt_percent(&self) -> f64 {
        100.0 * self.exempt.values().sum::<u64>() as f64 / self.compared.max(1) as f64
    }
}

impl fmt::Display for Keys {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (exempt, percent) = (self.exempt.values().sum::<u64>(), self.exempt_percent());
        write!(out, "{} keys compared, {exempt} exempt ({percent:.2} %)", self.compared)?;
        self.exempt.iter().try_for_each(|(case, keys)| write!(out, "\n{keys:>8}  {case}"))
    }
}

/// Adds the keys of a finished history to the total of this process.
pub(super) fn note(compared: usize, exempt: impl IntoIterator<Item = &'static str>) {
    TOTAL.lock().add(compared, exempt);
}

/// The total so far, with a line for each case.
pub fn report() -> String {
    TOTAL.lock().to_string()
}
