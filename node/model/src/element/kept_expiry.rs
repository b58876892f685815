//! The expiry that each cluster's latest increment or `KEEPTTL` write of a hash field saw, from format
//! level 5.
//!
//! Such a write must not undo a concurrent renewal, so it leaves the expiry register alone. But if
//! it survives a removal or a key tombstone that voids that register, it must still expire. The latest
//! kept expiry then takes the register's place. A command that writes the register cancels those that
//! it has seen, which is why each cluster has its own.
//!
//! From level 6, a command that sets the expiry of a counter keeps that expiry too, because the
//! increments before it survive a removal that had not seen them.
//!
//! It is stored as a [`Part`].
//!
//! Creating the field again keeps out all kept expiries.

use super::expiry::ElementExpiry;
use super::reserved::Part;
use super::{Element, Reset};
use crate::floor::Floor;
use flotilla_topology::stamp::Stamp;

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
        if let Part::KeptFieldExpiry(kept) = Part::of(reset)? { Some(kept) } else { None }
    }

    /// It in the place of an expiry register, which every overwrite after `since` overrules.
    pub(super) fn as_register(self, low: u64) -> ElementExpiry {
        let KeptFieldExpiry { stamp: written, since: stamp, at, passed } = self;
        ElementExpiry { stamp, at, low, passed, written: written.max(stamp) }
    }
}

impl Element {
    /// The kept expiries, whether or not they apply.
    #[inline]
    pub fn kept_expiries(&self) -> impl Iterator<Item = KeptFieldExpiry> {
        self.resets.iter().filter_map(KeptFieldExpiry::of)
    }

    /// The latest kept expiry that was not cancelled.
    #[inline]
    pub fn live_kept_expiry(&self) -> Option<KeptFieldExpiry> {
        self.kept_expiries().filter(|kept| kept.at != 0).max_by_key(|kept| kept.stamp)
    }

    /// Records the expiry that a write at `stamp` sees under the key tombstone `floor`. Returns
    /// false if the field's deadline, if it has one, is not that of an expiry register.
    pub fn keep_expiry(&mut self, stamp: Stamp, floor: Floor) -> bool {
        let deadline = self.deadline(floor, stamp.hlc.ms());
        let is_deadline = self.expiry_after(floor, stamp.hlc.ms()) == Some(deadline);
        let Some(seen) = self.standing_expiry(floor).filter(|_| is_deadline) else { return false };
        let kept = KeptFieldExpiry { stamp, since: seen.stamp, at: seen.at, passed: false };
        self.put_part(Part::KeptFieldExpiry(kept));
        true
    }

    /// Keeps the expiry that the command at `stamp` has just set, if the field has counter totals.
    /// Returns whether it did. Needs format level 6.
    #[doc(hidden)]
    pub fn keep_expiry_of_totals(&mut self, stamp: Stamp, floor: Floor) -> bool {
        self.contributions(floor).is_some() && self.keep_expiry(stamp, floor)
    }

    /// Whether it has a kept expiry that a release below format level 6 would let a removal overrule.
    pub(super) fn has_level_6_parts(&self) -> bool {
        self.kept_expiries().any(|kept| kept.at != 0 && kept.stamp == kept.since)
    }

    /// Cancels the kept expiries. That of a write which was not seen still wins against this.
    pub(super) fn cancel_kept_expiries(&mut self, by: Stamp) {
        self.change_parts(|part| match part {
            Part::KeptFieldExpiry(KeptFieldExpiry { stamp, at: 1.., .. }) => {
                let since = by.max(stamp);
                Some(Part::KeptFieldExpiry(KeptFieldExpiry { stamp, since, at: 0, passed: false }))
            }
            _ => None,
        });
    }
}
