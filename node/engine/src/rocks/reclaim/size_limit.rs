//! Compacts the tablets of namespaces that have exceeded their size limit.
//!
//! The ledger leaves the garbage of overwrites to the compactions that further writes cause. Above
//! the limit there are none, so that garbage would count towards the size for good.

use crate::rocks::Engine;
use crate::tablet::TabletId;
use std::collections::BTreeMap;

/// One part in this many of a tablet is assumed to be garbage, which pays for its compaction.
const GARBAGE_PARTS: u64 = 16;
/// Less would not be compacted.
const GARBAGE_BYTES_MIN: u64 = 256 << 10;
/// Merges from other clusters go on, so a tablet is compacted again once it has grown by one part
/// in this many.
const GROWTH_PARTS: u64 = 8;

/// The tablets above a limit, each with its lowest size since its last compaction was due.
pub(super) type OverLimit = BTreeMap<TabletId, u64>;

impl Engine {
    /// Sets the tablets whose namespaces are above their size limits. Writes resume only once their
    /// files have shrunk, so even a little garbage is then compacted.
    pub fn set_over_size_limit(&self, tablets: impl IntoIterator<Item = TabletId>) {
        let mut known = self.reclaimer.over_size_limit.lock();
        let lowest = |tablet| (tablet, known.get(&tablet).copied().unwrap_or(0));
        *known = tablets.into_iter().map(lowest).collect();
    }

    /// Enters the assumed garbage into the ledger. Returns whether any tablet is above a limit.
    pub(super) fn account_size_limits(&self) -> bool {
        let tablets: Vec<_> = self.reclaimer.over_size_limit.lock().clone().into_iter().collect();
        for &(tablet, lowest) in &tablets {
            let bytes = self.tablet_bytes(tablet);
            let is_due = bytes > lowest + lowest / GROWTH_PARTS;
            if is_due {
                let garbage = (bytes / GARBAGE_PARTS).max(GARBAGE_BYTES_MIN) as i64;
                self.reclaimer.accounts.lock().ledger.add(&tablet.key(&[]), garbage, 0);
            }
            if let Some(known) = self.reclaimer.over_size_limit.lock().get_mut(&tablet) {
                *known = if is_due { bytes } else { lowest.min(bytes) };
            }
        }
        !tablets.is_empty()
    }
}
