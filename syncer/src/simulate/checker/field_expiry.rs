//! The reference rules for the expiry of a hash field, in a register or stored with the value.

use super::plain::{Element, KeyTombstone, Register, Stamp};
use super::yielding::Hiding;
use std::collections::BTreeMap;

/// The last change of a field's expiry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct FieldExpiry {
    pub stamp: Stamp,
    /// A later increment that created the field again, and so keeps out kept expiries.
    pub created: Option<Stamp>,
    /// The expiry time in milliseconds, or 0 for never.
    pub end: u64,
    /// Writes before this time had expired when it was set, and stay hidden.
    pub low: u64,
    /// A removal of the field wrote it, from format level 5.
    pub of_removal: bool,
}

/// The deadline that a field had where it was incremented, or set with KEEPTTL.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeptFieldExpiry {
    /// The write.
    pub stamp: Stamp,
    /// When that expiry was set, or when this was cancelled.
    pub since: Stamp,
    /// The expiry time in milliseconds, or 0 if it was cancelled.
    pub end: u64,
}

impl KeptFieldExpiry {
    /// It as the only one of an element, under its cluster.
    pub fn alone(self) -> BTreeMap<u8, KeptFieldExpiry> {
        BTreeMap::from([(self.stamp.cluster, self)])
    }
}

impl Element {
    /// The latest kept expiry that was not cancelled, and that no delete hides.
    fn live_kept(&self, floor: KeyTombstone) -> Option<KeptFieldExpiry> {
        self.kept.values().copied().filter(|kept| kept.end != 0 && !floor.hides(kept.stamp)).max()
    }

    /// The expiry register. If a delete or a removal has voided it, the kept expiry takes its place.
    pub fn operative_expiry(&self, floor: KeyTombstone) -> Option<FieldExpiry> {
        let register = self.expiry.filter(|expiry| !floor.hides(expiry.stamp));
        match self.live_kept(floor) {
            Some(kept) if register.is_none_or(|register| register.of_removal) => {
                let low = register.map_or(0, |register| register.low);
                Some(FieldExpiry {
                    stamp: kept.since,
                    end: kept.end,
                    low,
                    ..FieldExpiry::default()
                })
            }
            _ => register,
        }
    }

    /// The operative expiry. An overwrite or a removal in time takes its end away.
    fn counting_expiry(&self, floor: KeyTombstone) -> Option<FieldExpiry> {
        let expiry = self.operative_expiry(floor)?;
        let may_overrule = |register: &&Register| match register.value {
            Some(_) => !register.keeps_expiry,
            None => self.live_kept(floor).is_none_or(|kept| kept.stamp < expiry.stamp),
        };
        let register =
            self.register.as_ref().filter(may_overrule).filter(|it| !floor.hides(it.stamp));
        let written = register.map_or(Stamp::default(), |register| register.stamp);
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
        (end > now && self.value(Hiding::firm(floor)).is_some()).then_some(end)
    }
}
