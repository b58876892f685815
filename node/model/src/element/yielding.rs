//! How the element of a string stores a [`YieldingTombstone`] and a [`KeptExpiry`], and which counter
//! totals such a tombstone spares. Both need format level 5.
//!
//! They are [parts](Part) of the key, whatever its type, and only `head::unseen_writes` joins them.
//! They are stored here because the fields of `Head` are public API.

use super::reserved::{KEY_EXPIRY, PERMANENT_REMOVAL, Part, TOMBSTONE, is_reserved};
use super::{Element, Reset, Sum};
use crate::floor::Floor;
use flotilla_topology::stamp::Stamp;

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
        if let Part::Tombstone(it) = Part::of(reset)? { Some(it) } else { None }
    }

    pub(crate) fn floor(self) -> Floor {
        Floor::below(self.stamp)
    }
}

impl KeptExpiry {
    pub(crate) fn of(reset: &Reset) -> Option<KeptExpiry> {
        if let Part::KeyExpiry(kept) = Part::of(reset)? { Some(kept) } else { None }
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
        !is_reserved(reset.slot) && reset.slot != PERMANENT_REMOVAL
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
