//! What a key tombstone leaves of the later writes that had not seen it, from format level 5.
//!
//! A [`YieldingTombstone`] and a [`KeptExpiry`] are registers of their own. Two fields of [`Head`]
//! are derived from them, so that readers need not know of either:
//! * `floor` is the higher of the yielding and the firm tombstone.
//! * `expiry` is the kept one while the yielding tombstone has voided the expiry register, unless
//!   a write since has counted on the key not expiring. It has the timestamp of the keeping write.
//!
//! Every change takes the derived parts out, applies the rules of the lower levels, and derives them
//! again. The tombstone stays stored for as long as a total or an expiry depends on it.
//!
//! A delete, or a `SET` of a number, writes a yielding tombstone. It records the string's totals,
//! and hides a total by its last addition instead of its first. The highest firm tombstone is kept
//! beside it until that is stable. A hidden total stays stored until the tombstone is stable,
//! because it may still go on.
//!
//! Each value write to an expiring key writes a kept expiry. The first write that knows of the
//! tombstone and sees no expiry ends it, and so does a `SET` of any number but zero. If the write
//! that kept an expiry is hidden all the same, `flotilla census` counts its row as garbage until
//! that expiry. Each of these registers takes 20 to 30 bytes.

use super::{Expiry, Head};
use crate::element::reserved::{KEY_EXPIRY, Part, TOMBSTONE};
use crate::element::yielding::{KeptExpiry, YieldingTombstone, is_of_key};
use crate::floor::Floor;
use flotilla_topology::stamp::Stamp;
use std::cmp::Reverse;

#[cfg(test)]
mod tests;

/// The two registers, apart from their key. The key holds the firm tombstone meanwhile.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Registers {
    yielding: Option<YieldingTombstone>,
    kept: Option<KeptExpiry>,
}

impl Registers {
    pub(super) fn join(self, other: Registers) -> Registers {
        let rank = |it: &YieldingTombstone| (it.stamp, it.write_without_expiry.map(Reverse));
        let yielding = self.yielding.into_iter().chain(other.yielding).max_by_key(rank);
        Registers { yielding, kept: self.kept.max(other.kept) }
    }
}

impl Head {
    /// The key tombstone, if it yields. The effect of a write that saw no expiry has it without a
    /// `floor`.
    pub fn yielding(&self) -> Option<YieldingTombstone> {
        let stored = self.string.resets.iter().find_map(YieldingTombstone::of);
        stored.filter(|it| it.floor() >= self.floor)
    }

    /// The expiry that the latest write to the expiring key saw, whether or not it applies.
    pub fn kept_expiry(&self) -> Option<KeptExpiry> {
        self.string.resets.iter().find_map(KeptExpiry::of)
    }

    /// The expiry, unless it is derived from [`Head::kept_expiry`].
    pub fn expiry_register(&self) -> Option<Expiry> {
        self.expiry.filter(|expiry| self.kept_expiry().is_none_or(|it| it.stamp != expiry.stamp))
    }

    /// Whether a yielding tombstone, if it has one, is above its firm one.
    pub(crate) fn has_valid_tombstones(&self) -> bool {
        self.string
            .resets
            .iter()
            .find_map(YieldingTombstone::of)
            .is_none_or(|it| it.firm < it.floor())
    }

    /// Takes the registers out, with all that is derived from them.
    #[inline]
    pub(super) fn take_registers(&mut self) -> Registers {
        if self.string.resets.is_empty() {
            return Registers::default();
        }
        let (yielding, kept) = (self.yielding(), self.kept_expiry());
        self.expiry = self.expiry_register();
        self.floor = yielding.map_or(self.floor, |it| it.firm);
        self.string.resets.retain(|reset| !is_of_key(reset));
        Registers { yielding, kept }
    }

    /// Stores the registers that can still matter, and derives the tombstone and the expiry.
    #[inline]
    pub(super) fn put_registers(&mut self, Registers { yielding, kept }: Registers) {
        let yielding = yielding.filter(|it| it.floor() > self.floor);
        if let Some(it) = yielding {
            self.string.put_part(Part::Tombstone(YieldingTombstone { firm: self.floor, ..it }));
            self.floor = it.floor();
        }
        let is_replaced = |it: &KeptExpiry| self.expiry.is_some_and(|set| set.stamp >= it.stamp);
        let Some(kept) = kept.filter(|it| !self.floor.hides(it.stamp) && !is_replaced(it)) else {
            return;
        };
        self.string.put_part(Part::KeyExpiry(kept));
        if let Some(ty) = self.ty()
            && self.expiry.is_none_or(|set| self.floor.hides(set.stamp))
            && yielding
                .is_some_and(|it| it.write_without_expiry.is_none_or(|by| by.hlc.ms() >= kept.at))
        {
            self.expiry = Some(Expiry { stamp: kept.stamp, ty, at: kept.at, low: 0 });
        }
    }

    #[inline]
    pub(super) fn change(&mut self, change: impl FnOnce(&mut Head, &mut Registers)) {
        let mut registers = self.take_registers();
        change(self, &mut registers);
        self.put_registers(registers);
    }

    /// Writes a key tombstone that does not yield.
    pub fn delete_firmly(&mut self, stamp: Stamp) {
        self.change(|head, _| head.floor = head.floor.max(Floor::below(stamp)));
    }

    /// Writes a yielding key tombstone, which records the string's totals.
    pub fn delete_yielding(&mut self, stamp: Stamp) {
        self.string.record_totals(stamp);
        let yielding = YieldingTombstone { stamp, write_without_expiry: None, firm: Floor::NONE };
        self.change(|_, registers| registers.yielding = Some(yielding));
    }

    /// Records that a value write sees no expiry. Returns whether that has changed the tombstone.
    pub fn note_write_without_expiry(&mut self, stamp: Stamp) -> bool {
        let first =
            self.yielding().filter(|it| it.write_without_expiry.is_none() && it.stamp <= stamp);
        if let Some(it) = first {
            let noted = YieldingTombstone { write_without_expiry: Some(stamp), ..it };
            self.change(|_, registers| registers.yielding = Some(noted));
        }
        first.is_some()
    }

    /// Records that a value write saw the expiry time `at`.
    pub fn keep_expiry(&mut self, stamp: Stamp, at: u64) {
        self.change(|_, registers| registers.kept = Some(KeptExpiry { stamp, at }));
    }

    /// Replaces the expiry, also a kept one.
    pub fn replace_expiry(&mut self, expiry: Option<Expiry>) {
        self.string.drop_reset(KEY_EXPIRY);
        self.expiry = expiry;
    }

    /// Whether the expiry or a stored total would change its meaning without the key tombstone.
    pub fn needs_floor(&self) -> bool {
        self.yielding().is_some()
            && (self.expiry != self.expiry_register()
                || self.string.sums.iter().any(|sum| self.floor.hides(sum.start)))
    }

    /// The latest timestamp of the garbage that these registers leave, besides the key tombstone.
    pub(super) fn unseen_garbage(&self) -> Option<Stamp> {
        if self.string.resets.is_empty() {
            return None;
        }
        let kept = self.kept_expiry().filter(|_| self.expiry.is_none()).map(|it| it.stamp);
        let Some(it) = self.yielding() else { return kept };
        let hides_total = self.string.sums.iter().any(|sum| self.floor.hides(sum.stamp));
        let firm = (!it.firm.is_none()).then_some(it.firm.stamp);
        kept.max(firm).max(hides_total.then_some(it.stamp))
    }

    /// Whether every live cluster has the writes that a tombstone in flight could let outlive the
    /// expiry. Only then can the expiry be collected, with what it hides before the time `end`.
    pub fn has_final_expiry(&self, end: Stamp, stable: impl Fn(Stamp) -> bool) -> bool {
        let mut totals = self.string.sums.iter().filter(|sum| sum.start < end && sum.stamp >= end);
        totals.all(|sum| stable(sum.stamp)) && self.kept_expiry().is_none_or(|it| stable(it.stamp))
    }

    /// Garbage-collects the parts of the string, and of these registers, that no cluster can still
    /// need. `stable` says whether all live clusters have confirmed a timestamp.
    pub fn collect(&mut self, stable: impl Fn(Stamp) -> bool) {
        if let Some(it) = self.yielding() {
            // Until then a hidden total may go on, so it must keep its reset from being collected.
            if stable(it.stamp) {
                self.string.sums.retain(|sum| !it.floor().hides(sum.stamp));
            }
            if stable(it.firm.stamp) {
                self.string
                    .put_part(Part::Tombstone(YieldingTombstone { firm: Floor::NONE, ..it }));
            }
        }
        if self.expiry.is_none() && self.kept_expiry().is_some_and(|it| stable(it.stamp)) {
            self.replace_expiry(None);
        }
        self.string.collect(stable);
    }

    /// Garbage-collects the key tombstone, after the rows that it hides and [`Head::collect`].
    pub fn collect_floor(&mut self, stable: impl Fn(Stamp) -> bool) {
        let write_without_expiry = self.yielding().and_then(|it| it.write_without_expiry);
        if stable(self.floor.stamp)
            && write_without_expiry.is_none_or(stable)
            && !self.needs_floor()
        {
            self.string.drop_reset(TOMBSTONE);
            self.floor = Floor::NONE;
        }
    }
}
