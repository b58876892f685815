//! The writes to a key that no row shows any more, because their tombstones were collected.
//!
//! A value or an expiry that the survivor has, and that the returning cluster had and now lacks,
//! was removed there. It may also have expired there, by an expiry that the survivor has replaced.
//! Or it was lost, in a repair or by a third cluster that was restored before it had sent the write.
//! The logs tell these cases apart. Where they cannot, a record is `ambiguous` and not applied.

use super::compare::{Comparison, Part, named};
use super::key::arguments;
use super::record::text;
use super::written::Logged;
use bytes::Bytes;
use flotilla_base::flaws::{self, LaterFlaw};
use flotilla_model::{Element, Floor, Type, expiry_stamp};
use flotilla_topology::stamp::Stamp;
use serde_json::json;

impl Comparison<'_> {
    /// The last cut-off write in the returning cluster's log.
    pub(super) fn logged_write(&self) -> Option<Stamp> {
        self.ours.logged.stamp().filter(|stamp| self.is_cut_off(*stamp))
    }

    /// The collected removals. `is_unseen` says whether the survivor has changed the key since.
    pub(super) fn collected_removals(&self, is_unseen: bool) -> impl Iterator<Item = Part> {
        let may_have_any = (self.ours.logged == Logged::Unknown || self.logged_write().is_some())
            && !self.has_stored_delete()
            && !flaws::has_later(LaterFlaw::CollectedRemovalsUnsaved);
        let may_be_renewed = is_unseen || self.theirs.logged == Logged::Unknown;
        let first_stored = self.returning.stamps().filter(|it| self.is_cut_off(*it)).min();
        let may_be_lost = may_have_any && !self.survivor.stamps().all(self.is_vouched);
        let parts = may_have_any.then(|| self.removed_parts()).into_iter().flatten();
        let superseded = self.superseded_removal().filter(|_| may_have_any && is_unseen);
        let parts = parts.map(move |(written, mut record)| {
            record["collected"] = true.into();
            let is_removal = record["op"] == "delete" || record["op"] == "remove";
            if may_be_lost || (is_removal && may_be_renewed && self.ours.may_have_expired(written))
            {
                record["ambiguous"] = true.into();
            }
            // It must not undo a stored write. Without any, the last write in the log was a removal.
            let stamp = first_stored.map(|first| first.min(written)).or(self.logged_write());
            (stamp.unwrap_or(written), record)
        });
        parts.chain(superseded)
    }

    /// The removal of a key whose values the survivor has all replaced. It is never applied, but
    /// names the conflict, and holds back the target of a `RENAME`.
    fn superseded_removal(&self) -> Option<Part> {
        let stamp = self.logged_write()?;
        let is_gone = !self.returning.exists(self.now_ms) && !self.has_stored_write();
        let is_replaced =
            || self.survivor.exists(self.now_ms) && self.removed_parts().next().is_none();
        (is_gone && is_replaced())
            .then(|| (stamp, json!({ "op": "delete", "collected": true, "ambiguous": true })))
    }

    /// What the returning cluster has removed, each with the timestamp of the removed write.
    fn removed_parts(&self) -> impl Iterator<Item = Part> {
        let (ty, exists) = (self.survivor.head.ty(), self.returning.exists(self.now_ms));
        let is_new =
            ty != self.returning.head.ty() || matches!(ty, Some(Type::String | Type::Stream));
        let visible = || self.survivor.visible(self.now_ms);
        // `None` is the least, so the key is deleted only if every element is removed.
        let first = visible().map(|(ty, name, it)| self.removed(ty, name, it)).min().flatten();
        let delete = first.filter(|_| !exists || is_new).map(|it| (it, json!({ "op": "delete" })));
        let elements = visible().filter_map(|(ty, name, element)| {
            let (written, value) = match self.removed(ty, name, element) {
                Some(written) => (written, None),
                None => self.persisted_field(ty, name, element).map(|(set, it)| (set, Some(it)))?,
            };
            let mut record = named(ty, name)?;
            record["op"] = if value.is_some() { "put" } else { "remove" }.into();
            if let Some(value) = value {
                record["value"] = text(&value);
            }
            Some((written, record))
        });
        let persist =
            self.persisted().filter(|_| exists).map(|it| (it, json!({ "op": "persist" })));
        let others = delete.is_none().then(|| elements.chain(persist));
        delete.into_iter().chain(others.into_iter().flatten())
    }

    /// Whether the returning cluster had a write, and stores no tombstone or expiry that hides it.
    fn lacks_without_cause(&self, written: Stamp) -> bool {
        let head = &self.returning.head;
        let passed = head.standing_expiry().filter(|it| (1..=self.now_ms).contains(&it.at));
        let expired = passed.map_or(Floor::NONE, |it| Floor::below(expiry_stamp(it.at)));
        (self.had)(written) && !head.floor.max(expired).hides(written)
    }

    /// When a visible element of the survivor was written, if the returning cluster has removed it.
    fn removed(&self, ty: Type, name: &Bytes, theirs: &Element) -> Option<Stamp> {
        let written = theirs.earliest_visible(self.survivor.head.floor_at(self.now_ms))?;
        // A total that began after the cut may have created the element again.
        let is_stored = self.returning.element(ty, name).is_some_and(|ours| {
            ours.register.is_some() || ours.sums.iter().any(|sum| (self.arrived)(sum.start))
        });
        (!is_stored && self.lacks_without_cause(written)).then_some(written)
    }

    /// When the survivor's key got its expiry, if the returning cluster has removed that.
    fn persisted(&self) -> Option<Stamp> {
        let theirs = &self.survivor.head;
        let set = theirs.deadline(self.now_ms).and(theirs.standing_expiry())?.stamp;
        (self.returning.head.expiry.is_none() && self.lacks_without_cause(set)).then_some(set)
    }

    /// The same for a hash field, with its value. A later value has a record of its own.
    fn persisted_field(&self, ty: Type, name: &Bytes, theirs: &Element) -> Option<(Stamp, Bytes)> {
        let floor = self.survivor.head.floor_at(self.now_ms);
        let set =
            theirs.standing_expiry(floor).filter(|_| theirs.deadline(floor, self.now_ms) != 0)?;
        let ours = self.returning.element(ty, name).filter(|it| !it.has_expiry())?;
        let is_overwritten = ours.register.as_ref().is_some_and(|it| self.is_cut_off(it.stamp));
        let value = ours.value(self.returning.head.floor_at(self.now_ms))?;
        let is_removed = !is_overwritten && self.lacks_without_cause(set.stamp);
        is_removed.then_some((set.stamp, arguments(ty, value).pop()?))
    }

    /// The visible elements that the survivor has received and no longer has.
    pub(super) fn dropped_by_survivor(&self) -> impl Iterator<Item = (Type, &Bytes, &Element)> {
        let ours = self.returning.head.floor_at(self.now_ms);
        let theirs = self.survivor.head.floor_at(self.now_ms);
        self.returning.visible(self.now_ms).filter(move |(ty, name, element)| {
            element.earliest_visible(ours).is_some_and(self.arrived)
                && !self
                    .survivor
                    .element(*ty, name)
                    .is_some_and(|it| it.exists_at(theirs, self.now_ms))
        })
    }

    /// Whether a survivor that shows no unseen write has certainly deleted none of those. They have
    /// then expired there, by an expiry that a cut-off write has removed or extended.
    pub(super) fn have_only_expired(&self) -> bool {
        let is_stored = |(ty, name, _): (Type, &Bytes, &Element)| {
            self.survivor
                .element(ty, name)
                .is_some_and(|it| it.register.is_some() || !it.sums.is_empty())
        };
        matches!(self.theirs.logged, Logged::Latest(_)) || self.dropped_by_survivor().all(is_stored)
    }

    /// The values of those elements, if they `have_expired`. They are `ambiguous` if they may have,
    /// and the returning cluster's log has a write that `is_unexplained` by any other record.
    pub(super) fn outlived_parts(
        &self,
        have_expired: bool,
        is_unexplained: bool,
    ) -> impl Iterator<Item = Part> {
        let floor = self.returning.head.floor_at(self.now_ms);
        let may_have_persisted = is_unexplained && self.logged_write().is_some();
        let outlived = self.dropped_by_survivor().filter(move |(.., element)| {
            let may_have_expired = |written| self.theirs.may_have_expired(written);
            have_expired
                || (may_have_persisted
                    && element.earliest_visible(floor).is_some_and(may_have_expired))
        });
        let parts = outlived.flat_map(|(ty, name, element)| self.element_parts(ty, name, element));
        parts.filter(|(stamp, _)| !self.is_cut_off(*stamp)).map(move |(stamp, mut record)| {
            if !have_expired {
                record["ambiguous"] = true.into();
            }
            (stamp, record)
        })
    }

    /// Whether the survivor has received an expiry of the key or a field, and keeps a value without it.
    pub(super) fn has_collected_persist(&self) -> bool {
        let ours =
            self.returning.head.standing_expiry().filter(|_| self.survivor.head.expiry.is_none());
        let floor = self.survivor.head.floor_at(self.now_ms);
        self.survivor.visible(self.now_ms).any(|(ty, name, theirs)| {
            let field = self.returning.element(ty, name).filter(|_| !theirs.has_expiry());
            let field = field.and_then(|it| it.standing_expiry(self.returning.head.floor));
            let expiries = ours
                .map(|it| (it.stamp, it.at))
                .into_iter()
                .chain(field.map(|it| (it.stamp, it.at)));
            let written = theirs.earliest_visible(floor).unwrap_or_default();
            expiries.into_iter().any(|(set, at)| (self.arrived)(set) && written.hlc.ms() < at)
        })
    }
}
