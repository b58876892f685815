//! The expiry that the latest increment or `KEEPTTL` write of a hash field saw, from format level 5.
//!
//! Such a write must not undo a concurrent renewal, so it leaves the expiry register alone. But if
//! it survives a removal or a key tombstone that voids that register, it must still expire. The kept
//! expiry then takes the register's place. A command that writes the register cancels it.
//!
//! It is stored as the [`Reset`] of a reserved origin, whose amount is `at << 1 | passed`.

use super::expiry::ElementExpiry;
use super::{Element, Reset};
use crate::floor::Floor;
use flotilla_topology::ids::{ClusterId, Incarnation, Origin};
use flotilla_topology::stamp::Stamp;

pub(super) const ORIGIN: Origin = Origin { cluster: ClusterId(0), incarnation: Incarnation(4) };

/// The expiry that a write to a hash field saw. Times are in milliseconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeptFieldExpiry {
    /// The timestamp of that write. A key tombstone that hides this voids the expiry.
    pub stamp: Stamp,
    /// When the expiry was set, or else when it was cancelled.
    pub since: Stamp,
    /// When the field expires; 0 if it was cancelled.
    pub at: u64,
    /// Whether [`Element::expire`] has found `at` reached. A join keeps this mark.
    pub passed: bool,
}

impl KeptFieldExpiry {
    /// The kept expiry that a reset stores, if it stores one.
    #[inline]
    pub fn of(reset: &Reset) -> Option<KeptFieldExpiry> {
        let Reset { slot: ORIGIN, stamp, sum, by } = *reset else { return None };
        Some(KeptFieldExpiry { stamp, since: by, at: (sum >> 1) as u64, passed: sum & 1 == 1 })
    }

    /// It in the place of an expiry register, which every overwrite after `since` overrules.
    pub(super) fn as_register(self, low: u64) -> ElementExpiry {
        ElementExpiry { stamp: self.since, at: self.at, low, passed: self.passed }
    }
}

impl Element {
    /// The kept expiry, whether or not it applies.
    #[inline]
    pub fn kept_expiry(&self) -> Option<KeptFieldExpiry> {
        self.resets.iter().find_map(KeptFieldExpiry::of)
    }

    /// The kept expiry, unless it was cancelled.
    #[inline]
    pub(super) fn live_kept_expiry(&self) -> Option<KeptFieldExpiry> {
        self.kept_expiry().filter(|kept| kept.at != 0)
    }

    /// Records the expiry that a write at `stamp` sees under the key tombstone `floor`. Returns
    /// false if the field's deadline, if it has one, is not that of an expiry register.
    pub fn keep_expiry(&mut self, stamp: Stamp, floor: Floor) -> bool {
        let deadline = self.deadline(floor, stamp.hlc.ms());
        let is_deadline = self.expiry_after(floor, stamp.hlc.ms()) == Some(deadline);
        let Some(seen) = self.standing_expiry(floor).filter(|_| is_deadline) else { return false };
        self.put_reset(Reset {
            slot: ORIGIN,
            stamp,
            sum: i128::from(seen.at) << 1,
            by: seen.stamp,
        });
        true
    }

    /// Cancels the kept expiry. That of a write which was not seen still wins against this.
    pub(super) fn cancel_kept_expiry(&mut self, by: Stamp) {
        if let Some(KeptFieldExpiry { stamp, .. }) = self.live_kept_expiry() {
            self.put_reset(Reset { slot: ORIGIN, stamp, sum: 0, by: by.max(stamp) });
        }
    }
}
