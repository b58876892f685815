//! Process-wide counts of writes that lost a conflict, for the node's heartbeats.

use parking_lot::Mutex;
use std::collections::BTreeMap;

static COUNTS: Mutex<BTreeMap<&'static str, u64>> = Mutex::new(BTreeMap::new());

pub(crate) fn add(kind: &'static str, count: u64) {
    *COUNTS.lock().entry(kind).or_default() += count;
}

/// The count of each kind that has occurred since the process started.
pub fn totals() -> BTreeMap<String, u64> {
    COUNTS.lock().iter().map(|(kind, count)| ((*kind).to_owned(), *count)).collect()
}
