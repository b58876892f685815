//! Counts that several threads raise, and that one task collects at intervals.

use parking_lot::Mutex;
use std::collections::BTreeMap;

/// A count for each key. The caller takes its keys from a limited set, such as the command table.
pub struct Tally<K>(Mutex<BTreeMap<K, u64>>);

impl<K> Default for Tally<K> {
    fn default() -> Tally<K> {
        Tally(Mutex::new(BTreeMap::new()))
    }
}

impl<K: Ord> Tally<K> {
    /// Counts one event.
    pub fn count(&self, key: K) {
        *self.0.lock().entry(key).or_default() += 1;
    }

    /// Returns the counts since the previous call.
    pub fn take(&self) -> BTreeMap<K, u64> {
        std::mem::take(&mut *self.0.lock())
    }
}
