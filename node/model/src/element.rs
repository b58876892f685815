//! One element, such as the value of a string or hash field: a last-writer-wins register plus
//! per-cluster counter totals.
//!
//! A hash field's expiry is a register of its own (see [`expiry`]) or, without sync and below format
//! level 4, part of the value's register. Such a value expires into a tombstone with the same
//! timestamp, and each cluster replaces it by that tombstone on its own ([`Element::expire`]).
//! Methods that take no time treat a stored value as present, whether or not it has expired.

pub(crate) mod expiry;
mod kept_expiry;
mod layered;
pub(crate) mod reserved;
pub(crate) mod yielding;

pub use kept_expiry::KeptFieldExpiry;

use crate::amount::Amount;
use crate::floor::Floor;
use crate::{Type, expiry_stamp};
use bytes::Bytes;
use expiry::ElementExpiry;
use flotilla_base::flaws::{self, Flaw};
use flotilla_topology::ids::Origin;
use flotilla_topology::policy::FormatLevel;
use flotilla_topology::stamp::Stamp;
use reserved::{PERMANENT_REMOVAL, Part, is_reserved};
use std::cmp::Ordering;

/// A value with the timestamp of the command that wrote it. The greater register wins a merge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Register {
    /// When and where it was written.
    pub stamp: Stamp,
    /// The value, or `None` for an element tombstone.
    pub value: Option<Bytes>,
    /// When the value expires, in milliseconds since 1970; 0 for never. Only hash fields have an
    /// expiry. The tombstone of an expired value keeps it. See also [`Register::has_moved_expiry`].
    pub expires_ms: u64,
}

/// The `expires_ms` of a value that leaves its expiry to the expiry register. It outranks the same
/// write with its expiry, expired or not, and no later write.
const EXPIRY_MOVED: u64 = u64::MAX;

impl Register {
    /// A register without an expiry.
    pub fn new(stamp: Stamp, value: Option<Bytes>) -> Register {
        Register { stamp, value, expires_ms: 0 }
    }

    /// Whether `expires_ms` is no time, but the mark of [`Element::move_value_expiry`].
    pub fn has_moved_expiry(&self) -> bool {
        self.expires_ms == EXPIRY_MOVED
    }

    /// Whether this is the tombstone of an expired value.
    pub fn is_expired(&self) -> bool {
        self.expires_ms != 0 && self.value.is_none()
    }

    /// Whether both come from the same write, of which one may have expired since.
    pub fn is_same_write(&self, other: &Register) -> bool {
        let same_value = self.value == other.value || self.is_expired() || other.is_expired();
        let moved = self.has_moved_expiry() || other.has_moved_expiry();
        self.stamp == other.stamp && (moved || self.expires_ms == other.expires_ms) && same_value
    }

    /// The tombstone of an expired value ranks just above that value, so expiring is a step forward
    /// in the merge order and a full sync cannot undo it.
    fn rank(&self) -> (Stamp, u64, bool, &Option<Bytes>) {
        (self.stamp, self.expires_ms, self.is_expired(), &self.value)
    }
}

impl Ord for Register {
    fn cmp(&self, other: &Register) -> Ordering {
        self.rank().cmp(&other.rank())
    }
}

impl PartialOrd for Register {
    fn partial_cmp(&self, other: &Register) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// A counter total: the increments that one incarnation of a cluster has made since `start`. It is
/// cumulative, so the latest state makes up for any that were not delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sum {
    /// The cluster and incarnation that this total belongs to.
    pub slot: Origin,
    /// The timestamp of the first increment. A firm key tombstone that hides it hides the whole
    /// total, because later states still include increments from before the delete.
    pub start: Stamp,
    /// The timestamp of the last increment.
    pub stamp: Stamp,
    /// The sum of the increments, as a packed [`Amount`]. An integer is stored as it is.
    pub sum: i128,
}

/// A counter total as an overwrite or removal saw it. Only later increments still count. One of
/// cluster 0 stores other state instead: see `reserved`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Reset {
    /// The cluster and incarnation of the overwritten total.
    pub slot: Origin,
    /// The total's timestamp when it was overwritten.
    pub stamp: Stamp,
    /// The total's amount when it was overwritten.
    pub sum: i128,
    /// The timestamp of the overwriting command.
    pub by: Stamp,
}

impl Sum {
    /// The packed amount after an integer increment, if it fits.
    fn plus(&self, amount: i64) -> Option<i128> {
        Amount::unpack(self.sum).plus(Amount::Integer(amount.into())).pack()
    }

    /// The timestamp that is compared with a key tombstone.
    fn tombstone_stamp(&self) -> Stamp {
        if flaws::has(Flaw::SumByLast) { self.stamp } else { self.start }
    }

    fn rank(&self) -> (Stamp, Stamp, i128) {
        (self.stamp, self.start, self.sum)
    }
}

impl Reset {
    fn rank(&self) -> (Stamp, Stamp, i128) {
        (self.stamp, self.by, self.sum)
    }
}

/// A last-writer-wins register with counter totals on top. `resets` and `sums` are sorted by
/// origin, and have at most one item per origin.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Element {
    /// The last value or removal.
    pub register: Option<Register>,
    /// The overwritten totals. They are joined independently of the register, because the winning
    /// register may come from a cluster that never saw a total that the losing one overwrote.
    pub resets: Vec<Reset>,
    /// The counter total of each cluster incarnation.
    pub sums: Vec<Sum>,
}

impl Element {
    /// An element with just a value.
    pub fn of(stamp: Stamp, value: Bytes) -> Element {
        let register = Some(Register::new(stamp, Some(value)));
        Element { register, resets: Vec::new(), sums: Vec::new() }
    }

    /// Whether nothing was ever written.
    pub fn is_empty(&self) -> bool {
        self.register.is_none() && self.resets.is_empty() && self.sums.is_empty()
    }

    /// Whether commands could have written the counter totals: none ends before it starts, and a
    /// permanently removed element has none. Decoding does not check this.
    pub fn has_valid_totals(&self) -> bool {
        self.sums.iter().all(|sum| sum.start <= sum.stamp && self.permanent_removal().is_none())
    }

    /// The format level that a cluster needs in order to store it.
    pub fn level(&self) -> FormatLevel {
        if self.has_level_6_parts() {
            FormatLevel::SIX
        } else if self.has_level_5_parts() {
            FormatLevel::FIVE
        } else if self.has_level_4_parts() {
            FormatLevel::FOUR
        } else if self.expires_ms() != 0 {
            FormatLevel::TWO
        } else {
            FormatLevel::ONE
        }
    }

    /// Whether it has parts that a release below format level 4 would misread.
    pub(crate) fn has_level_4_parts(&self) -> bool {
        self.sums.iter().any(|sum| is_reserved(sum.slot) || Amount::is_float(sum.sum))
            || self.resets.iter().any(|it| is_reserved(it.slot) || Amount::is_float(it.sum))
            || self.register.as_ref().is_some_and(Register::has_moved_expiry)
    }

    /// Whether it has parts that a release below format level 5 would misread.
    #[inline]
    pub(crate) fn has_level_5_parts(&self) -> bool {
        self.resets.iter().any(|reset| {
            yielding::is_of_key(reset)
                || KeptFieldExpiry::of(reset).is_some()
                || ElementExpiry::of(reset)
                    .is_some_and(|it| it.is_of_removal() || it.written != it.stamp)
        })
    }

    /// The CRDT join.
    pub fn join(self, other: Element) -> Element {
        if self.has_layers() || other.has_layers() {
            return self.join_layered(other);
        }
        let resets = match flaws::has(Flaw::ResetWithRegister) {
            false => join_by_origin(self.resets, other.resets, |r| r.slot, |r| r.rank()),
            true if self.register >= other.register => self.resets,
            true => other.resets,
        };
        Element {
            register: self.register.max(other.register),
            resets,
            sums: join_by_origin(self.sums, other.sums, |s| s.slot, |s| s.rank()),
        }
    }

    /// The register, unless it is hidden or holds the layers of a HyperLogLog.
    fn unhidden_register(&self, floor: Floor) -> Option<&Register> {
        let register = self.register.as_ref().filter(|_| self.permanent_removal().is_none());
        let register = register.filter(|_| !self.has_layers());
        register.filter(|register| !self.floor_at(floor, 0).hides(register.stamp))
    }

    /// Removes the element permanently: the removal wins against every write, even a later one. Use
    /// it only where names are never reused, as in lists, where another cluster may LSET an element
    /// before it sees the pop. No key tombstone hides the removal, so arrival order does not
    /// matter.
    pub fn remove_for_good(&mut self, stamp: Stamp) {
        self.put_part(Part::PermanentRemoval(stamp));
        self.register = Some(Register::new(stamp, None));
    }

    /// Stores a part, in place of any earlier one of its origin.
    pub(crate) fn put_part(&mut self, part: Part) {
        self.put_reset(part.to_reset());
    }

    /// Rewrites the parts for which `change` has a replacement of the same origin.
    fn change_parts(&mut self, change: impl Fn(Part) -> Option<Part>) {
        for reset in &mut self.resets {
            if let Some(changed) = Part::of(reset).and_then(&change) {
                *reset = changed.to_reset();
            }
        }
    }

    /// The timestamp of the permanent removal, if any.
    fn permanent_removal(&self) -> Option<Stamp> {
        self.resets.first().filter(|reset| reset.slot == PERMANENT_REMOVAL).map(|reset| reset.by)
    }

    /// The amount that a total adds to the register; `None` if it is hidden or fully overwritten.
    fn contribution(&self, sum: &Sum, floor: Floor) -> Option<Amount> {
        if self.hides_total(sum, floor) {
            return None;
        }
        let amount = Amount::unpack(sum.sum);
        match self.reset_of(sum.slot) {
            Some(reset) if sum.stamp <= reset.stamp => None,
            Some(reset) if sum.start <= reset.stamp => {
                Some(amount.minus(Amount::unpack(reset.sum)))
            }
            _ => Some(amount),
        }
    }

    fn reset_of(&self, slot: Origin) -> Option<&Reset> {
        self.resets.iter().find(|reset| reset.slot == slot)
    }

    /// Stores a reset in place of the one of the same origin.
    pub(crate) fn put_reset(&mut self, reset: Reset) {
        match self.resets.binary_search_by_key(&reset.slot, |it| it.slot) {
            Ok(place) => self.resets[place] = reset,
            Err(place) => self.resets.insert(place, reset),
        }
    }

    pub(crate) fn drop_reset(&mut self, slot: Origin) {
        self.resets.retain(|reset| reset.slot != slot);
    }

    /// The sum of all contributions; `None` if no total contributes.
    fn contributions(&self, floor: Floor) -> Option<Amount> {
        let each = self.sums.iter().filter_map(|sum| self.contribution(sum, floor));
        each.reduce(Amount::plus)
    }

    /// The value that is visible under the key tombstone `floor`. Counter totals are ignored if the
    /// register is not a number. If all are integers, the register must be one too, and the result
    /// saturates at the limits of `i64`.
    pub fn value(&self, floor: Floor) -> Option<Bytes> {
        if let Some(layers) = self.layers(floor) {
            return Some(layers.union().into_bytes());
        }
        let value = self.unhidden_register(floor).and_then(|register| register.value.as_ref());
        match self.contributions(floor) {
            None => value.cloned(),
            Some(added) => Some(added.on_top_of(value)),
        }
    }

    /// For each part of the visible value: the timestamp that is compared with a key tombstone, and
    /// the timestamp of its last change.
    fn visible(&self, floor: Floor) -> impl Iterator<Item = (Stamp, Stamp)> {
        let register = self.unhidden_register(floor).filter(|register| register.value.is_some());
        let sums = self.sums.iter().filter(move |sum| self.contribution(sum, floor).is_some());
        let register = register.map(|register| (register.stamp, register.stamp));
        let register = register.or_else(|| self.visible_span(floor));
        register.into_iter().chain(sums.map(|sum| (sum.tombstone_stamp(), sum.stamp)))
    }

    /// The register's timestamp and value, hidden or not, unless the element was removed.
    pub fn last_value(&self) -> Option<(Stamp, &Bytes)> {
        let register = self.unhidden_register(Floor::NONE)?;
        Some((register.stamp, register.value.as_ref()?))
    }

    /// Whether the element has a value under the key tombstone `floor`.
    pub fn exists(&self, floor: Floor) -> bool {
        self.visible(floor).next().is_some()
    }

    /// The latest timestamp among the parts of the visible value.
    pub fn visible_stamp(&self, floor: Floor) -> Option<Stamp> {
        self.visible(floor).map(|(_, last)| last).max()
    }

    /// The earliest timestamp that a key tombstone would have to hide to change the visible value.
    pub fn earliest_visible(&self, floor: Floor) -> Option<Stamp> {
        self.visible(floor).map(|(judged_by, _)| judged_by).min()
    }

    /// The timestamp that a key tombstone would have to hide to leave nothing of the visible value.
    pub fn latest_start(&self, floor: Floor) -> Option<Stamp> {
        let newest_layer = self.layers(floor).and_then(|layers| layers.spans().max());
        self.visible(floor).chain(newest_layer).map(|(judged_by, _)| judged_by).max()
    }

    /// Writes `value`, or a tombstone for `None`, and overwrites all current counter totals.
    pub fn write(&mut self, stamp: Stamp, value: Option<Bytes>) {
        self.record_totals(stamp);
        self.clear_register();
        self.register = Some(Register::new(stamp, value));
    }

    /// Overwrites all current counter totals.
    pub(crate) fn record_totals(&mut self, stamp: Stamp) {
        let seen = self.sums.iter().map(|sum| Reset {
            slot: sum.slot,
            stamp: sum.stamp,
            sum: sum.sum,
            by: stamp,
        });
        let seen: Vec<Reset> = seen.collect();
        let resets = std::mem::take(&mut self.resets);
        self.resets = join_by_origin(resets, seen, |r| r.slot, |r| r.rank());
    }

    /// As [`Element::write`], for a value that expires at `expires_ms`, or never if that is 0.
    pub fn write_until(&mut self, stamp: Stamp, value: Bytes, expires_ms: u64) {
        self.write(stamp, Some(value));
        if let Some(register) = &mut self.register {
            register.expires_ms = expires_ms;
        }
    }

    /// The expiry that is part of the stored value, hidden or not.
    pub fn value_expiry(&self) -> Option<u64> {
        let stored = self.register.as_ref().filter(|register| register.value.is_some());
        stored.map(|register| register.expires_ms).filter(|at| !matches!(*at, 0 | EXPIRY_MOVED))
    }

    /// The next time at which [`Element::expire`] changes it, hidden or not; 0 for never.
    pub fn expires_ms(&self) -> u64 {
        self.pending_times().min().unwrap_or(0)
    }

    /// The last of those times that `ms` has reached. A read at `ms` depends on its having passed.
    #[inline]
    pub fn last_due_ms(&self, ms: u64) -> Option<u64> {
        self.pending_times().filter(|at| *at <= ms).max()
    }

    #[inline]
    fn pending_times(&self) -> impl Iterator<Item = u64> {
        self.expiries().filter_map(ElementExpiry::pending).chain(self.value_expiry())
    }

    /// Whether it has expired by `ms`, and [`Element::expire`] has yet to record that.
    pub fn is_due(&self, ms: u64) -> bool {
        (1..=ms).contains(&self.expires_ms())
    }

    /// Records what has expired by `ms`: marks the expiry register, and replaces a value that has
    /// its own expiry with its tombstone. Timestamps stay: a new one would also delete a renewal
    /// that is still in flight from another cluster.
    pub fn expire(&mut self, ms: u64) {
        self.pass_expiry(ms);
        if self.value_expiry().is_some_and(|at| at <= ms)
            && let Some(register) = &mut self.register
        {
            register.value = None;
        }
    }

    /// Whether it has a value under `floor` at time `ms`. Counter totals that a value has not
    /// overwritten outlive that value's own expiry, as they outlive a removal.
    pub fn exists_at(&self, floor: Floor, ms: u64) -> bool {
        if !self.is_due(ms) {
            return self.exists(floor);
        }
        let mut expired = self.clone();
        expired.expire(ms);
        expired.exists(floor)
    }

    /// When the value that is visible under `floor` at time `ms` will expire; 0 for never.
    pub fn deadline(&self, floor: Floor, ms: u64) -> u64 {
        let is_visible = || self.unhidden_register(self.floor_at(floor, ms)).is_some();
        let own = self.value_expiry().filter(|at| *at > ms && is_visible());
        own.into_iter().chain(self.expiry_after(floor, ms)).min().unwrap_or(0)
    }

    /// Adds to the counter total of the origin `slot`. A hidden or overwritten total restarts from
    /// zero, so that it carries no earlier increments.
    pub fn add(&mut self, slot: Origin, stamp: Stamp, amount: i64, floor: Floor) {
        self.put_total(match self.running_total(slot, floor) {
            Some(old) => Sum { stamp, sum: old.plus(amount).unwrap_or(old.sum), ..old },
            None => Sum { slot, start: stamp, stamp, sum: amount.into() },
        });
    }

    /// Whether the total has room for [`Element::add`]. Only one with floats in it can run out.
    pub fn can_add(&self, slot: Origin, amount: i64, floor: Floor) -> bool {
        self.running_total(slot, floor).is_none_or(|old| old.plus(amount).is_some())
    }

    /// The total that the next increment of the origin `slot` continues.
    fn running_total(&self, slot: Origin, floor: Floor) -> Option<Sum> {
        let own = self.sums.iter().find(|sum| sum.slot == slot);
        own.filter(|sum| self.contribution(sum, floor).is_some()).copied()
    }

    /// Stores a total in place of the one of the same origin.
    pub fn put_total(&mut self, total: Sum) {
        match self.sums.binary_search_by_key(&total.slot, |sum| sum.slot) {
            Ok(place) => self.sums[place] = total,
            Err(place) => self.sums.insert(place, total),
        }
    }

    /// The float total of the origin `slot` with which the value, in a key of type `ty`, becomes
    /// exactly `shown`. If there is none, the increment must be written as a value.
    pub fn total_showing(
        &self,
        slot: Origin,
        stamp: Stamp,
        (ty, shown): (Type, &Bytes),
        floor: Floor,
    ) -> Option<Sum> {
        let base = match self.unhidden_register(floor).and_then(|it| it.value.as_ref()) {
            Some(value) => Amount::of_value(ty, value)?,
            None => Amount::Decimal(0),
        };
        // Integer totals that the value leaves out would count beside a float total. Every cluster
        // would then make up for them, and together they would subtract them more than once.
        if let Some(added @ Amount::Integer(_)) = self.contributions(floor)
            && Amount::of_value(ty, &self.value(floor)?)? != base.plus(added)
        {
            return None;
        }
        let others = self.sums.iter().filter(|sum| sum.slot != slot);
        let rest = others.filter_map(|sum| self.contribution(sum, floor)).fold(base, Amount::plus);
        let start = self.running_total(slot, floor).map_or(stamp, |old| old.start);
        let reset = self.reset_of(slot).filter(|reset| start <= reset.stamp);
        let overwritten = Amount::unpack(reset.map_or(0, |reset| reset.sum));
        let sum = Amount::of_value(ty, shown)?.minus(rest).plus(overwritten).pack()?;
        let (total, mut after) = (Sum { slot, start, stamp, sum }, self.clone());
        after.put_total(total);
        (after.value(floor).as_ref() == Some(shown)).then_some(total)
    }

    /// The element that a rejoining cluster keeps, given a surviving cluster's state `theirs`.
    /// `had` says whether the survivor ever received the write with a timestamp.
    ///
    /// * A value or total that the survivor received and no longer has was deleted and
    ///   garbage-collected there, so it is dropped.
    /// * An older state at the survivor does not change that: another rejoining cluster may have
    ///   brought it back. The result then takes that state too.
    /// * A total that the survivor lacks entirely is tested by its start, because continuing a
    ///   deleted total would resurrect deleted increments.
    /// * Element tombstones and resets are always kept, except an expiry that was revoked.
    /// * The parts of the key that a string's element stores stay as they are.
    pub fn next_to(&self, theirs: &Element, had: impl Fn(Stamp) -> bool) -> Element {
        if self.has_layers() || theirs.has_layers() {
            return self.next_to_layered(theirs, &had);
        }
        let newest = theirs.register.as_ref().map_or(Stamp::ZERO, |register| register.stamp);
        let register = self.register.as_ref().filter(|register| {
            let removal = register.value.is_none() && !flaws::has(Flaw::CoverageOfAll);
            removal || register.stamp <= newest || !had(register.stamp)
        });
        let sums = self.sums.iter().filter(|sum| {
            match theirs.sums.iter().find(|other| other.slot == sum.slot) {
                Some(other) => sum.stamp <= other.stamp || !had(sum.stamp),
                None => !had(sum.start),
            }
        });
        let mut kept = Element {
            register: register.cloned(),
            resets: self.resets.clone(),
            sums: sums.copied().collect(),
        };
        kept.drop_revoked_expiry(theirs, had);
        if kept == *self { kept } else { kept.join(theirs.without_key_parts()) }
    }

    /// Drops the parts that the key tombstone `floor`, which must be final, hides. A hidden reset
    /// is dropped too: the totals that it affects are hidden, and one that starts later counts in
    /// full. Totals that only a yielding tombstone hides stay, since they may go on.
    pub fn trim(&mut self, floor: Floor) {
        self.change_layers(|layers| layers.trim(floor));
        if self.register.as_ref().is_some_and(|register| floor.hides(register.stamp)) {
            self.register = None;
        }
        let firm = self.firm_part(floor);
        self.resets.retain(|reset| {
            let floor = if Element::is_of_total(reset) { firm } else { floor };
            reset.slot == PERMANENT_REMOVAL
                || yielding::is_of_key(reset)
                || !floor.hides(reset.stamp)
        });
        self.sums.retain(|sum| !firm.hides(sum.tombstone_stamp()));
    }

    /// Whether no stored total needs the reset subtracted from it: the total is absent, is fully
    /// overwritten, or restarted after the reset.
    fn is_spent(&self, reset: &Reset) -> bool {
        if is_reserved(reset.slot) {
            return false; // each has its own rule
        }
        let sum = self.sums.iter().find(|sum| sum.slot == reset.slot);
        sum.is_none_or(|sum| sum.stamp <= reset.stamp || sum.start > reset.stamp)
    }

    fn is_overwritten(&self, sum: &Sum) -> bool {
        self.reset_of(sum.slot).is_some_and(|reset| sum.stamp <= reset.stamp)
    }

    /// The timestamp of the element tombstone, unless increments still count on top of it or it
    /// must wait for the expiry register, which it may overrule.
    fn removal(&self) -> Option<Stamp> {
        if self.has_expiry() {
            return None;
        }
        let gone = self.register.as_ref().filter(|register| register.value.is_none())?;
        self.sums.iter().all(|sum| self.is_overwritten(sum)).then_some(gone.stamp)
    }

    /// The latest timestamp of the element's pending garbage, if any: its tombstone, overwritten
    /// counter totals, or a passed or removed expiry.
    pub fn garbage(&self) -> Option<Stamp> {
        let spent = self.resets.iter().filter(|reset| self.is_spent(reset));
        self.removal()
            .into_iter()
            .chain(spent.map(|reset| reset.by))
            .chain(self.expiry_garbage())
            .max()
    }

    /// Garbage-collects the parts that no cluster can still need. `stable` says whether all live
    /// clusters have confirmed a timestamp. A tombstone is dropped with everything that it hides. A
    /// value loses only the totals that it has overwritten, and their resets.
    pub fn collect(&mut self, stable: impl Fn(Stamp) -> bool) {
        if self.permanent_removal().is_some_and(&stable) {
            *self = Element::default();
            return;
        }
        let is_stable = |reset: &Reset| flaws::has(Flaw::ResetUnasked) || stable(reset.by);
        if self.permanent_removal().is_none()
            && self.removal().is_some_and(&stable)
            && self.resets.iter().all(is_stable)
        {
            *self = Element::default();
            return;
        }
        let settled = |reset: &&Reset| {
            reset.slot != PERMANENT_REMOVAL && is_stable(reset) && self.is_spent(reset)
        };
        let settled: Vec<Reset> = self.resets.iter().filter(settled).copied().collect();
        if settled.is_empty() {
            return;
        }
        let is_dropped =
            |sum: &Sum| settled.iter().any(|r| r.slot == sum.slot && sum.stamp <= r.stamp);
        self.sums.retain(|sum| !is_dropped(sum));
        self.resets.retain(|reset| !settled.contains(reset));
    }

    /// The timestamps of the last writes to its value, its expiry and each counter total.
    pub fn write_stamps(&self) -> impl Iterator<Item = Stamp> {
        let registers = self.register.iter().map(|it| it.stamp);
        registers.chain(self.expiry().map(|it| it.stamp)).chain(self.sums.iter().map(|it| it.stamp))
    }

    /// The highest timestamp in it. The expiry of an expired value counts as one: a cluster that
    /// merges the tombstone advances its clock to that time, so the value never vanishes early.
    pub fn max_stamp(&self) -> Stamp {
        let register = self.register.iter().map(|register| {
            match register.is_expired() && !flaws::has(Flaw::FieldExpiresEarly) {
                true => register.stamp.max(expiry_stamp(register.expires_ms)),
                false => register.stamp,
            }
        });
        let sums = self.sums.iter().map(|sum| sum.stamp);
        let resets = self.resets.iter().map(|reset| reset.by.max(reset.stamp));
        let expiry = self.expiries().map(ElementExpiry::reached);
        register.chain(sums).chain(resets).chain(expiry).max().unwrap_or(Stamp::ZERO)
    }
}

/// Merges two lists that are sorted by origin, keeping the higher-ranked item of each origin.
fn join_by_origin<T: Copy, R: Ord>(
    a: Vec<T>,
    b: Vec<T>,
    slot: fn(&T) -> Origin,
    rank: fn(&T) -> R,
) -> Vec<T> {
    if b.is_empty() {
        return a;
    }
    let mut joined = a;
    for item in b {
        match joined.binary_search_by_key(&slot(&item), slot) {
            Err(place) => joined.insert(place, item),
            Ok(place) if rank(&item) > rank(&joined[place]) => joined[place] = item,
            Ok(_) => {}
        }
    }
    debug_assert!(
        joined.is_sorted_by(|one, next| slot(one) < slot(next)),
        "counter totals and resets are sorted, with one per origin"
    );
    joined
}
