//! One cluster may expire a hash field while another renews or increments it, and they must
//! converge. From format level 4, a field's expiry is therefore a last-writer-wins register of its
//! own: a renewal writes no value, and increments stay per-cluster totals.
//!
//! ```text
//! 100 ms  east  HSETEX h PXAT 200 FIELDS 1 f 10  both store the value 10 and the expiry 200
//! 150 ms  west  HPEXPIREAT h 900 FIELDS 1 f      ships only the register, which is delayed
//! 300 ms  east  marks the expiry 200 as passed   f is hidden, but 10 stays stored
//! 400 ms  east  has merged the later register    f is 10 in both clusters, and expires at 900
//! ```
//!
//! Like a key's expiry, a passed register hides the value and totals that began before its time.
//! Unlike it, it is overruled by a later write or removal that precedes its time. It is stored as
//! a [`Part`]. From level 5, a [kept expiry](super::kept_expiry) may take its place.
//!
//! * Each cluster marks it as passed on its own, within about a second, then updates the key's
//!   count and publishes `hexpired`. A full sync may carry the mark, which advances the receiver's
//!   clock.
//! * The value and totals stay until no renewal can be in flight. Collecting the expiry raises the
//!   group's GC horizon. A new expiry hides everything before that horizon that the field no longer
//!   stores, because another cluster may still hold it.
//! * A key tombstone voids an older register. A write that overwrites, removes or creates a field
//!   cancels a pending one. The renewal of a concurrently deleted field keeps a row without a value
//!   until its time, which `flotilla census` counts as a tombstone.
//! * A key's expiry voids an older register too, but can lose a merge in one cluster and be
//!   inherited by later expiries in another. A cluster notes such a losing expiry in the garbage
//!   index, and keeps the fields that it could uncover until every live cluster has the key's
//!   present expiry.
//! * A rejoining cluster drops a register that the survivor has received and no longer has, unless
//!   it may have passed there, or it expires only the cluster's own unseen writes.
//!
//! A value written below level 4, or before sync was enabled, holds its own expiry. Each cluster
//! replaces the expired value with a tombstone on its own, within about a second, even while peers
//! are unreachable. The tombstone keeps the write's timestamp and is not shipped, so it cannot
//! delete a renewal in flight. A full sync may carry it, and then advances the receiver's clock to
//! the expiry. It is collected once every live cluster has all writes from before the expiry.
//!
//! At level 4, the first increment of such a value copies its expiry into the register, under the
//! value's timestamp. The first renewal ships the value again under that timestamp, with a mark in
//! place of its expiry that outranks the tombstone. Neither wins against a concurrent write.

use super::kept_expiry::KeptFieldExpiry;
use super::reserved::Part;
use super::{EXPIRY_MOVED, Element, Register, Reset};
use crate::expiry_stamp;
use crate::floor::Floor;
use crate::stability::Stability;
use flotilla_base::flaws::{self, Flaw};
use flotilla_topology::stamp::Stamp;

#[cfg(test)]
mod tests;

/// The last change of a hash field's expiry. Times are in milliseconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct ElementExpiry {
    /// When and where it was written. A key tombstone that hides this voids the expiry.
    pub stamp: Stamp,
    /// When the field expires; 0 for never.
    pub at: u64,
    /// Earlier expiries had hidden the writes before this time, which stay hidden.
    pub low: u64,
    /// Whether [`Element::expire`] has found `at` reached. A join keeps this mark. With an `at` of
    /// 0, see [`ElementExpiry::is_of_removal`].
    pub passed: bool,
    /// The command that wrote it. That is `stamp`, except after [`Element::refuse_kept_expiries`].
    pub written: Stamp,
}

impl ElementExpiry {
    /// The expiry register that a reset stores, if it stores one.
    #[inline]
    pub fn of(reset: &Reset) -> Option<ElementExpiry> {
        if let Part::FieldExpiry(expiry) = Part::of(reset)? { Some(expiry) } else { None }
    }

    /// Whether a removal of the field wrote it, so that it yields to a kept expiry.
    pub fn is_of_removal(self) -> bool {
        self.at == 0 && self.passed
    }

    /// The time at which it has yet to be marked as passed.
    pub(super) fn pending(self) -> Option<u64> {
        (self.at != 0 && !self.passed).then_some(self.at)
    }

    /// The time that a cluster's clock must reach before it may store the register.
    pub(super) fn reached(self) -> Stamp {
        let counts = self.passed && !flaws::has(Flaw::FieldExpiresEarly);
        expiry_stamp(if counts { self.at } else { 0 })
    }
}

fn before(ms: u64) -> Floor {
    Floor::below(expiry_stamp(ms))
}

/// The expiry register or the kept expiry that a reset stores.
#[inline]
fn expiry_in(reset: &Reset) -> Option<ElementExpiry> {
    ElementExpiry::of(reset).or_else(|| KeptFieldExpiry::of(reset).map(|kept| kept.as_register(0)))
}

impl Element {
    /// The expiry register, whether or not it applies. [`Element::deadline`] is what clients see.
    #[inline]
    pub fn expiry(&self) -> Option<ElementExpiry> {
        self.resets.iter().find_map(ElementExpiry::of)
    }

    /// The expiry register and the kept expiry, whether or not they apply.
    #[inline]
    pub(super) fn expiries(&self) -> impl Iterator<Item = ElementExpiry> {
        self.resets.iter().filter_map(expiry_in)
    }

    /// Whether it stores an expiry register or a kept expiry.
    #[inline]
    pub fn has_expiry(&self) -> bool {
        self.expiries().next().is_some()
    }

    /// The expiry register, or the kept expiry in its place, unless the key tombstone `floor` voids
    /// it. A later write may still overrule it.
    #[inline]
    pub fn standing_expiry(&self, floor: Floor) -> Option<ElementExpiry> {
        let set = self.expiry().filter(|expiry| !floor.hides(expiry.stamp));
        let kept = self.live_kept_expiry().filter(|kept| !floor.hides(kept.stamp));
        match kept.filter(|_| set.is_none_or(ElementExpiry::is_of_removal)) {
            Some(kept) => Some(kept.as_register(set.map_or(0, |expiry| expiry.low))),
            None => set,
        }
    }

    /// The timestamps at which a key tombstone changes which expiry applies.
    fn expiry_stamps(&self) -> impl Iterator<Item = Stamp> {
        let kept = self.kept_expiries().map(|kept| kept.stamp);
        self.expiry().map(|expiry| expiry.stamp).into_iter().chain(kept)
    }

    /// Whether the field was overwritten or removed after the expiry was set and before its time.
    /// A removal does not overrule it for the writes that have kept it. An older kept expiry does
    /// not count, since other clusters may have collected that. Nor does a write that `floor` hides.
    fn overrules(&self, expiry: ElementExpiry, floor: Floor) -> bool {
        let is_kept = || self.live_kept_expiry().is_some_and(|kept| kept.stamp >= expiry.stamp);
        let keeps = |it: &Register| {
            it.has_moved_expiry() || (it.value.is_none() && !it.is_expired() && is_kept())
        };
        let written = self.register.as_ref().filter(|it| !keeps(it)).map(|it| it.stamp);
        let written = written.filter(|stamp| !floor.hides(*stamp));
        written.is_some_and(|stamp| stamp > expiry.stamp && before(expiry.at).hides(stamp))
    }

    /// The time before which the expiry hides writes at time `ms`, under the key tombstone `floor`.
    fn hidden_until(&self, expiry: ElementExpiry, floor: Floor, ms: u64) -> u64 {
        let applies = (expiry.passed || expiry.at <= ms) && !self.overrules(expiry, floor);
        expiry.low.max(if applies { expiry.at } else { 0 })
    }

    /// The key tombstone `floor`, raised by the expiry register at time `ms`. With an `ms` of 0,
    /// only an expiry that is marked as passed counts.
    #[inline]
    pub fn floor_at(&self, floor: Floor, ms: u64) -> Floor {
        match self.standing_expiry(floor) {
            Some(expiry) => floor.max(before(self.hidden_until(expiry, floor, ms))),
            None => floor,
        }
    }

    /// When the expiry register will hide a part of what is visible at time `ms`.
    pub(super) fn expiry_after(&self, floor: Floor, ms: u64) -> Option<u64> {
        let expiry =
            self.standing_expiry(floor).filter(|expiry| !self.overrules(*expiry, floor))?;
        let at = expiry.pending().filter(|at| *at > ms)?;
        before(at).hides(self.earliest_visible(floor)?).then_some(at)
    }

    /// Marks the expiry register as passed if its time is at most `ms`.
    pub fn pass_expiry(&mut self, ms: u64) {
        let is_due = |at: u64| (1..=ms).contains(&at);
        self.change_parts(|part| match part {
            Part::FieldExpiry(it) if is_due(it.at) => {
                Some(Part::FieldExpiry(ElementExpiry { passed: true, ..it }))
            }
            Part::KeptFieldExpiry(it) if is_due(it.at) => {
                Some(Part::KeptFieldExpiry(KeptFieldExpiry { passed: true, ..it }))
            }
            _ => None,
        });
    }

    /// When the stored value and each stored total began, hidden or not.
    fn starts(&self) -> impl Iterator<Item = Stamp> {
        let value = self.register.iter().filter(|register| register.value.is_some());
        value.map(|register| register.stamp).chain(self.sums.iter().map(|sum| sum.start))
    }

    /// Sets the expiry to `at`, or removes it if that is 0. What has expired stays hidden, so call
    /// [`Element::expire`] first. That includes what the group has collected and other clusters
    /// may still store: everything before its GC horizon, `forgotten_ms`, that is not stored here.
    pub fn set_expiry(&mut self, stamp: Stamp, at: u64, floor: Floor, forgotten_ms: u64) {
        let under =
            |floor| self.standing_expiry(floor).map_or(0, |old| self.hidden_until(old, floor, 0));
        let hidden = under(floor).max(under(Floor::NONE).min(floor.stamp.hlc.ms()));
        let kept = self.starts().map(|start| start.hlc.ms()).filter(|ms| *ms >= hidden);
        let expired = self.register.as_ref().filter(|register| register.is_expired());
        let gone_ms = expired.map_or(0, |register| register.expires_ms).max(forgotten_ms);
        let low = kept.fold(gone_ms, u64::min).max(hidden).min(stamp.hlc.ms());
        let expiry = ElementExpiry { stamp, at, low, passed: false, written: stamp };
        self.put_part(Part::FieldExpiry(expiry));
        self.cancel_kept_expiries(stamp);
    }

    /// Marks the expiry register, which has just been set to 0, as that of a removal.
    pub fn mark_expiry_of_removal(&mut self) {
        if let Some(expiry) = self.expiry() {
            self.put_part(Part::FieldExpiry(ElementExpiry { passed: true, ..expiry }));
        }
    }

    /// Keeps a field that is created again from getting a kept expiry in flight, after a removal or
    /// the yielding key tombstone `deleted`. The register takes that one's timestamp, so it undoes no
    /// expiry that another cluster has given the new field. Returns whether it was written.
    pub fn refuse_kept_expiries(
        &mut self,
        by: Stamp,
        floor: Floor,
        deleted: Option<Stamp>,
    ) -> bool {
        let voided = match self.standing_expiry(floor) {
            Some(expiry) => expiry.is_of_removal().then_some((expiry.stamp, expiry.low)),
            None => deleted.map(|stamp| (stamp, 0)),
        };
        if let Some((stamp, low)) = voided {
            let expiry = ElementExpiry { stamp, at: 0, low, passed: false, written: by };
            self.put_part(Part::FieldExpiry(expiry));
        }
        voided.is_some()
    }

    /// Whether the value has an expiry of its own, and no expiry register is as late as the value.
    pub fn expires_by_value(&self) -> bool {
        let written = self.register.as_ref().map(|register| register.stamp);
        self.value_expiry().is_some() && self.expiry().map(|expiry| expiry.stamp) < written
    }

    /// Makes totals expire with such a value, by giving the expiry register its expiry. It gets the
    /// value's timestamp too, and so loses against every concurrent renewal and overwrite.
    pub fn copy_value_expiry(&mut self, floor: Floor, forgotten_ms: u64) {
        let written = self.register.as_ref().map(|register| register.stamp);
        if let Some((stamp, at)) = written.zip(self.value_expiry()) {
            self.set_expiry(stamp, at, floor, forgotten_ms);
        }
    }

    /// Leaves it to the expiry register when the value expires. A value that had its own expiry
    /// keeps its timestamp, and must be shipped again because other clusters drop it at that time.
    pub fn move_value_expiry(&mut self) {
        if let Some(register) = &mut self.register {
            register.expires_ms = EXPIRY_MOVED;
        }
    }

    fn drop_expiry(&mut self) {
        self.resets.retain(|reset| expiry_in(reset).is_none());
    }

    /// Whether it is invisible under `floor` and every later key tombstone. A tombstone that voids
    /// the expiry uncovers the totals that began after it.
    pub fn stays_hidden(&self, floor: Floor) -> bool {
        let mut voiding = self.expiry_stamps().map(Floor::through).filter(|it| *it > floor);
        !self.exists(floor) && voiding.all(|floor| !self.exists(floor))
    }

    /// As [`Element::earliest_visible`], but an expiry that a key tombstone would void counts too.
    pub fn earliest_in_effect(&self, floor: Floor) -> Option<Stamp> {
        let expires = self.standing_expiry(floor).is_some_and(|expiry| expiry.at != 0);
        let stamps = self.expiry_stamps().filter(|stamp| expires && !floor.hides(*stamp));
        stamps.chain(self.earliest_visible(floor)).min()
    }

    /// Drops the expiries that a survivor has received and collected before their time, as its GC
    /// horizon `horizon_ms` shows. They would end what it writes next. A rejoining cluster keeps
    /// them with an unseen write, which must still expire. Call it after [`Element::next_to`].
    #[doc(hidden)]
    pub fn drop_unpassed_expiries(
        &mut self,
        theirs: &Element,
        horizon_ms: u64,
        had: impl Fn(Stamp) -> bool,
    ) {
        let has_unseen_write = self.register.iter().any(|register| !had(register.stamp))
            || self.sums.iter().any(|sum| !had(sum.stamp))
            || self.resets.iter().any(|reset| !had(reset.by) || !had(reset.stamp));
        let horizon_ms = theirs.starts().map(|start| start.hlc.ms()).fold(horizon_ms, u64::min);
        let is_revoked = |ours: &Reset| {
            expiry_in(ours).is_some_and(|it| it.at.max(it.low) > horizon_ms)
                && theirs
                    .reset_of(ours.slot)
                    .is_none_or(|it| (it.stamp, it.by) < (ours.stamp, ours.by))
        };
        if !has_unseen_write {
            self.resets.retain(|reset| !is_revoked(reset));
        }
    }

    /// Drops a rejoining cluster's expiry if the survivor has removed it and collected that removal:
    /// it received the expiry, has none, and still stores something that the expiry would hide.
    pub(super) fn drop_revoked_expiry(&mut self, theirs: &Element, had: impl Fn(Stamp) -> bool) {
        if let Some(expiry) = self.standing_expiry(Floor::NONE)
            && had(expiry.stamp)
            && !theirs.has_expiry()
            // The copy of a value's expiry is newer than its timestamp says.
            && theirs.register.as_ref().is_none_or(|register| register.expires_ms != expiry.at)
            && theirs.starts().any(|start| before(expiry.at).hides(start))
        {
            self.drop_expiry();
        }
    }

    /// Whether a stored total counts only while the expiry is overruled.
    fn has_total_within(&self, expiry: ElementExpiry) -> bool {
        self.sums.iter().any(|sum| (expiry.low..expiry.at).contains(&sum.start.hlc.ms()))
    }

    /// The expiry register, if it is garbage. An overruled one is not while it has totals to hide:
    /// an overwrite after its time makes it apply again in the clusters that still store it. The
    /// register and a kept expiry are collected together, since either may uncover the other.
    fn spent_expiry(&self) -> Option<ElementExpiry> {
        let expiry = self.standing_expiry(Floor::NONE).or_else(|| self.expiries().next())?;
        if self.expiries().any(|it| it.pending().is_some()) {
            return None;
        }
        if expiry.at == 0 && self.value_expiry().is_some() {
            return None; // a copy of the value's expiry would lose where this is still stored
        }
        // A later removal would let the kept expiry hide these totals where it is still stored.
        let hidden = self.hidden_until(expiry, Floor::NONE, 0);
        if self.kept_expiries().any(|kept| self.has_total_within(kept.as_register(hidden))) {
            return None;
        }
        (!self.overrules(expiry, Floor::NONE) || !self.has_total_within(expiry)).then_some(expiry)
    }

    /// The timestamp from which the expiry register can be collected.
    pub(super) fn expiry_garbage(&self) -> Option<Stamp> {
        self.spent_expiry()?;
        self.expiries().map(|expiry| expiry.written.max(expiry_stamp(expiry.at))).max()
    }

    /// Garbage-collects a passed or removed expiry with what it hides, once every live cluster has
    /// all of that. `floor` is the highest effective tombstone that the key may have in any of them.
    /// Returns the time to which the caller must raise the group's GC horizon.
    pub fn collect_expiry(&mut self, floor: Floor, stability: &Stability) -> u64 {
        let Some(expiry) = self.spent_expiry() else { return 0 };
        let hidden = self.hidden_until(expiry, Floor::NONE, 0);
        // The key's expiry voids this one, but may yet lose to one that hides less.
        let is_later = |start: Stamp| start > expiry.stamp && before(hidden).hides(start);
        let has_choice = self.expiry().is_some() && self.live_kept_expiry().is_some();
        let is_undecided = self.expiry_stamps().any(|stamp| floor.hides(stamp))
            && (has_choice || floor < before(hidden) || self.starts().any(is_later));
        // A cluster that lacks the last write may have an earlier one that overrules the expiry.
        let decisive = self.register.as_ref().filter(|_| self.has_total_within(expiry));
        let is_known = self.expiry_stamps().all(|stamp| stability.stable(stamp))
            && self
                .expiries()
                .all(|it| stability.stable(it.written) && stability.passed(it.at.max(it.low)))
            && decisive.is_none_or(|register| stability.stable(register.stamp));
        if is_undecided || !is_known {
            return 0;
        }
        self.drop_expiry();
        self.trim(before(hidden));
        hidden
    }
}
