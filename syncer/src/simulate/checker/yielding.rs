//! The reference rules, from format level 5, for what survives a key tombstone: the increments
//! that it had not seen, and the expiry that a later writer saw.

use super::plain::{Expiry, Key, KeyTombstone, Kind, Stamp};

/// The key tombstone of a delete, or of an overwrite with a number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Yielding {
    pub stamp: Stamp,
    /// The first later value write that knew of it and saw no expiry, or its own unless that is zero.
    pub created: Option<Stamp>,
}

impl Yielding {
    /// The later tombstone, with the earliest of its creations.
    pub fn join(self, other: Yielding) -> Yielding {
        let stamp = self.stamp.max(other.stamp);
        let latest = [self, other].into_iter().filter(|one| one.stamp == stamp);
        Yielding { stamp, created: latest.filter_map(|one| one.created).min() }
    }
}

/// The deadline that a key had where a value was written to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeptExpiry {
    /// The write.
    pub stamp: Stamp,
    /// The expiry time in milliseconds.
    pub end: u64,
}

/// What the key hides of one element.
#[derive(Debug, Clone, Copy)]
pub struct Hiding {
    /// Hides registers, and counter totals by their last increment.
    pub floor: KeyTombstone,
    /// Hides counter totals by their first increment.
    pub starts: KeyTombstone,
}

impl Hiding {
    /// A tombstone that spares nothing.
    pub fn firm(floor: KeyTombstone) -> Hiding {
        Hiding { floor, starts: floor }
    }
}

impl Key {
    /// The yielding tombstone, if it is above the firm one.
    pub fn counting_yielding(&self) -> Option<Yielding> {
        self.yielding.filter(|yielding| KeyTombstone::below(yielding.stamp) > self.floor)
    }

    /// The higher of the two key tombstones.
    pub fn tombstone(&self) -> KeyTombstone {
        self.counting_yielding().map_or(self.floor, |yielding| KeyTombstone::below(yielding.stamp))
    }

    /// What the effective tombstone `floor` hides of the elements of a type.
    pub fn hiding(&self, kind: Kind, floor: KeyTombstone) -> Hiding {
        let yields = kind == Kind::Text && floor == self.tombstone();
        Hiding { floor, starts: if yields { self.floor } else { floor } }
    }

    /// The kept expiry, unless a delete or a change of the expiry came after it.
    pub fn living_kept(&self) -> Option<KeptExpiry> {
        let is_replaced = |kept: &KeptExpiry| self.expiry.is_some_and(|it| it.stamp >= kept.stamp);
        self.kept.filter(|kept| !self.tombstone().hides(kept.stamp) && !is_replaced(kept))
    }

    /// The expiry register if no delete hides it, or else the kept expiry that acts in its place.
    pub fn unhidden_expiry(&self) -> Option<Expiry> {
        self.expiry.filter(|expiry| !self.tombstone().hides(expiry.stamp)).or_else(|| {
            let (KeptExpiry { stamp, end }, kind) = (self.living_kept()?, self.claim?.kind);
            let acts = self.counting_yielding()?.created.is_none_or(|created| created.ms() >= end);
            acts.then_some(Expiry { stamp, kind, end, low: 0 })
        })
    }
}
