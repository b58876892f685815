//! The reference rules for the expiry of a hash field, in a register or stored with the value.

use super::plain::{Element, KeyTombstone, Stamp};

/// The last change of a field's expiry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct FieldExpiry {
    pub stamp: Stamp,
    /// The expiry time in milliseconds, or 0 for never.
    pub end: u64,
    /// Writes before this time had expired when it was set, and stay hidden.
    pub low: u64,
}

impl Element {
    /// The expiry, unless a delete voids it. An overwrite or a removal in time takes its end away.
    fn counting_expiry(&self, floor: KeyTombstone) -> Option<FieldExpiry> {
        let expiry = self.expiry.filter(|expiry| !floor.hides(expiry.stamp))?;
        let written = self.register.as_ref().map_or(Stamp::default(), |register| register.stamp);
        let overruled = written > expiry.stamp && written.ms() < expiry.end;
        Some(if overruled { FieldExpiry { end: 0, ..expiry } } else { expiry })
    }

    /// The time before which writes have expired.
    pub fn expired_before(&self, floor: KeyTombstone, now: u64) -> u64 {
        let Some(FieldExpiry { end, low, .. }) = self.counting_expiry(floor) else { return 0 };
        if end <= now { end.max(low) } else { low }
    }

    /// The element without the value and the totals that have expired.
    pub fn at(&self, floor: KeyTombstone, now: u64) -> Element {
        let (mut element, ms) = (self.clone(), self.expired_before(floor, now));
        if let Some(register) = element.register.as_mut().filter(|r| (1..=now).contains(&r.until)) {
            register.value = None;
        }
        element.register.take_if(|register| register.value.is_some() && register.stamp.ms() < ms);
        element.sums.retain(|_, sum| sum.start.ms() >= ms);
        element
    }

    /// When the value that is visible will expire.
    pub fn until(&self, floor: KeyTombstone, now: u64) -> Option<u64> {
        if let Some(register) = self.register.as_ref().filter(|r| r.value.is_some() && r.until != 0)
        {
            return (!floor.hides(register.stamp)).then_some(register.until);
        }
        let end = self.counting_expiry(floor)?.end;
        (end > now && self.value(floor).is_some()).then_some(end)
    }
}
