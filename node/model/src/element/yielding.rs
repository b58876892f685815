//! How the element of a string stores a [`YieldingTombstone`] and a [`KeptExpiry`], and which counter
//! totals such a tombstone spares. Both need format level 5.
//!
//! They are parts of the key, whatever its type, and only `head::unseen_writes` joins them. They are
//! stored here, as the resets of reserved origins, because the fields of `Head` are public API.

use super::{Element, Reset, Sum, is_reserved};
use crate::floor::Floor;
use flotilla_topology::ids::{ClusterId, Incarnation, Origin};
use flotilla_topology::stamp::{Hlc, Stamp};

/// Its reset has the tombstone's timestamp, and `write_without_expiry` or that timestamp again. The
/// amount has the firm tombstone: `hlc << 10 | cluster << 2 | inclusive << 1 | has_that_write`.
pub(crate) const TOMBSTONE: Origin = Origin { cluster: ClusterId(0), incarnation: Incarnation(2) };
/// Its reset has the write's timestamp twice, and the expiry time.
pub(crate) const KEY_EXPIRY: Origin = Origin { cluster: ClusterId(0), incarnation: Incarnation(3) };

/// A key tombstone that yields to later writes which had not seen it: a string's counter totals
/// that went on count again, and the key keeps the expiry that those writes saw.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct YieldingTombstone {
    /// The timestamp of the delete or overwrite.
    pub stamp: Stamp,
    /// The first write that knew of the tombstone and left a value that it did not expect to expire.
    /// For an overwrite with anything but zero, that is the overwrite itself.
    pub write_without_expiry: Option<Stamp>,
    /// The highest earlier tombstone that does not yield.
    pub firm: Floor,
}

/// The expiry that the latest value write to an expiring key saw.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct KeptExpiry {
    /// The timestamp of that write.
    pub stamp: Stamp,
    /// The expiry time in milliseconds since 1970.
    pub at: u64,
}

impl YieldingTombstone {
    pub(crate) fn of(reset: &Reset) -> Option<YieldingTombstone> {
        let Reset { slot: TOMBSTONE, stamp, sum, by } = *reset else { return None };
        let firm = Stamp { hlc: Hlc((sum >> 10) as u64), cluster: ClusterId((sum >> 2) as u8) };
        let firm = Floor { stamp: firm, inclusive: sum & 2 != 0 };
        Some(YieldingTombstone { stamp, write_without_expiry: (sum & 1 != 0).then_some(by), firm })
    }

    pub(crate) fn stored(self) -> Reset {
        let YieldingTombstone { stamp, write_without_expiry, firm } = self;
        let sum = (i128::from(firm.stamp.hlc.0) << 10)
            | (i128::from(firm.stamp.cluster.0) << 2)
            | (i128::from(firm.inclusive) << 1)
            | i128::from(write_without_expiry.is_some());
        Reset { slot: TOMBSTONE, stamp, sum, by: write_without_expiry.unwrap_or(stamp) }
    }

    pub(crate) fn floor(self) -> Floor {
        Floor::below(self.stamp)
    }
}

impl KeptExpiry {
    pub(crate) fn of(reset: &Reset) -> Option<KeptExpiry> {
        let kept = KeptExpiry { stamp: reset.stamp, at: reset.sum as u64 };
        (reset.slot == KEY_EXPIRY).then_some(kept)
    }

    pub(crate) fn stored(self) -> Reset {
        Reset { slot: KEY_EXPIRY, stamp: self.stamp, sum: self.at.into(), by: self.stamp }
    }
}

/// Whether a reset stores a part of the key.
pub(crate) fn is_of_key(reset: &Reset) -> bool {
    matches!(reset.slot, TOMBSTONE | KEY_EXPIRY)
}

impl Element {
    /// The yielding tombstone, if it is the effective key tombstone `floor`.
    #[inline]
    pub(crate) fn yielding_at(&self, floor: Floor) -> Option<YieldingTombstone> {
        self.resets.iter().find_map(YieldingTombstone::of).filter(|it| it.floor() == floor)
    }

    /// The part of the key tombstone `floor` that hides counter totals by their start.
    pub(super) fn firm_part(&self, floor: Floor) -> Floor {
        self.yielding_at(floor).map_or(floor, |it| it.firm)
    }

    /// Whether the key tombstone `floor` or the field's expiry hides a total. A yielding tombstone
    /// hides it only until it goes on: the part that the tombstone had seen is recorded as a reset.
    #[inline]
    pub fn hides_total(&self, sum: &Sum, floor: Floor) -> bool {
        self.tombstone_hides_total(sum, self.floor_at(floor, 0))
    }

    #[inline]
    fn tombstone_hides_total(&self, sum: &Sum, floor: Floor) -> bool {
        floor.hides(sum.stamp) || self.firm_part(floor).hides(sum.tombstone_stamp())
    }

    /// Whether `floor` hides additions of a total that no reset has seen.
    pub fn has_lost_total(&self, sum: &Sum, floor: Floor) -> bool {
        let is_seen = self.yielding_at(floor).is_some() && self.is_overwritten(sum);
        !is_seen && self.tombstone_hides_total(sum, floor)
    }

    /// Whether a reset records a cluster's total.
    pub(crate) fn is_of_total(reset: &Reset) -> bool {
        !is_reserved(reset.slot) && reset.slot != super::PERMANENT_REMOVAL
    }

    /// Whether it is empty but for the parts of the key.
    pub(crate) fn has_only_key_parts(&self) -> bool {
        self.register.is_none() && self.sums.is_empty() && self.resets.iter().all(is_of_key)
    }

    /// A copy without the parts of the key.
    pub(super) fn without_key_parts(&self) -> Element {
        let mut element = self.clone();
        element.resets.retain(|reset| !is_of_key(reset));
        element
    }
}
