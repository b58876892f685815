//! Compares a key in the returning cluster with the survivor's, and writes the records of what the
//! survivor never received. Rows hold state, so a value that was overwritten again has no record.

use super::key::{KeyRows, arguments};
use super::record::{Base, amount_json, text};
use super::written::{Logged, Past};
use bytes::Bytes;
use flotilla_base::time::format_time;
use flotilla_model::{Amount, Element, Register, Sum, Type};
use flotilla_topology::stamp::Stamp;
use serde_json::{Value, json};
use std::collections::HashSet;

/// The timestamp of a write, and the fields of its record that are not the same for the whole key.
pub(super) type Part = (Stamp, Value);

pub(super) struct Comparison<'a> {
    pub(super) returning: &'a KeyRows,
    pub(super) survivor: &'a KeyRows,
    /// Whether the survivor has received a write.
    pub(super) arrived: &'a dyn Fn(Stamp) -> bool,
    /// Whether the returning cluster had a write, even if it has no row of it any more.
    pub(super) seen: &'a dyn Fn(Stamp) -> bool,
    /// Whether it certainly had a write, and has lost no row since.
    pub(super) had: &'a dyn Fn(Stamp) -> bool,
    /// Whether the logs rule out that it lacks a write which it `had` for any reason but a client's.
    pub(super) is_vouched: &'a dyn Fn(Stamp) -> bool,
    /// Of the returning cluster and of the survivor.
    pub(super) ours: Past,
    pub(super) theirs: Past,
    pub(super) now_ms: u64,
}

impl Comparison<'_> {
    pub(super) fn records(&self, namespace: &str, key: &[u8]) -> impl Iterator<Item = Value> {
        let is_unseen = self.has_unseen_write();
        let has_removals = self.collected_removals(is_unseen).next().is_some();
        let is_unexplained = !has_removals && !self.has_stored_write();
        let have_expired = !is_unseen && self.have_only_expired();
        let inferred = move || {
            let removals = has_removals.then(|| self.collected_removals(is_unseen));
            removals.into_iter().flatten().chain(self.outlived_parts(have_expired, is_unexplained))
        };
        let is_changed = is_unseen
            || self.has_collected_persist()
            || (!have_expired && self.dropped_by_survivor().next().is_some())
            || inferred().any(|(_, record)| record["ambiguous"] == true);
        let base = if is_changed { Base::Changed } else { self.base() }.to_string();
        inferred().chain(self.stored_parts()).map(move |(stamp, mut record)| {
            record["namespace"] = namespace.into();
            record["key"] = text(key);
            record["time"] = format_time(stamp.hlc.ms()).into();
            record["timestamp"] = stamp.to_string().into();
            record["base"] = base.as_str().into();
            if let Some(at) = self.returning.head.deadline(self.now_ms) {
                record["key_expires"] = format_time(at).into();
            }
            if !is_changed && self.theirs.logged == Logged::Unknown {
                record["unchecked"] = true.into();
            }
            record
        })
    }

    /// The cut-off writes of which a row is left.
    fn stored_parts(&self) -> impl Iterator<Item = Part> {
        let floor = self.returning.head.floor_at(self.now_ms);
        let elements =
            self.returning.elements().flat_map(|(ty, name, it)| self.element_parts(ty, name, it));
        let parts = self.has_stored_write().then(|| self.key_parts().into_iter().chain(elements));
        let parts = parts.into_iter().flatten().filter(|(stamp, _)| self.is_cut_off(*stamp));
        parts.map(move |(stamp, mut record)| {
            if floor.hides(stamp) && record["op"] != "delete" {
                record["obsolete"] = true.into();
            }
            (stamp, record)
        })
    }

    /// Whether a stored tombstone or expiry is saved as a delete of the key.
    pub(super) fn has_stored_delete(&self) -> bool {
        let is_delete =
            |(stamp, record): &Part| record["op"] == "delete" && self.is_cut_off(*stamp);
        self.has_stored_write() && self.key_parts().iter().any(is_delete)
    }

    /// Whether a row of the returning cluster has a cut-off write.
    pub(super) fn has_stored_write(&self) -> bool {
        self.returning.stamps().any(|stamp| self.is_cut_off(stamp))
    }

    pub(super) fn is_cut_off(&self, stamp: Stamp) -> bool {
        !stamp.is_zero() && !(self.arrived)(stamp)
    }

    fn base(&self) -> Base {
        let logged = self.logged_write().unwrap_or_default().hlc;
        Base::Unchanged {
            version: self.survivor.version(self.now_ms),
            latest: self.survivor.latest().max(self.returning.latest()).max(logged),
            expires_ms: self.survivor.head.deadline(self.now_ms).unwrap_or(0),
        }
    }

    /// Whether the survivor has made a write or a delete that the cut-off writer did not know.
    fn has_unseen_write(&self) -> bool {
        let stored: HashSet<Stamp> = self.returning.stamps().collect();
        let last = stored.iter().copied().filter(|stamp| self.is_cut_off(*stamp)).max();
        let is_known = |stamp| stored.contains(&stamp) || (self.seen)(stamp);
        let mut theirs = self.survivor.stamps().chain(self.theirs.logged.stamp());
        theirs.any(|stamp| match last {
            Some(last) => stamp > last || !is_known(stamp),
            None => !is_known(stamp) && !(self.had)(stamp),
        })
    }

    fn key_parts(&self) -> Vec<Part> {
        let head = &self.returning.head;
        // An expiry after which the key was written again has acted as a delete.
        let both_exist = self.returning.exists(self.now_ms) && self.survivor.exists(self.now_ms);
        let floor = head.floor_at(self.now_ms);
        let hides_theirs = self.survivor.head.claim.is_some_and(|it| floor.hides(it.stamp));
        let deleted = if both_exist && hides_theirs { floor.stamp } else { head.floor.stamp };
        // An overwrite of a string has a key tombstone too, which says nothing more.
        let is_set = head.string.register.as_ref().is_some_and(|it| it.stamp == deleted);
        let is_delete = !is_set && (deleted.cluster.0 != 0 || hides_theirs);
        // An expiry that was set on another type does not apply.
        let expiry = head.expiry_register().filter(|it| head.ty().is_none_or(|ty| ty == it.ty));
        let expiry = expiry.map(|expiry| match expiry.at {
            0 => (expiry.stamp, json!({ "op": "persist" })),
            at => (expiry.stamp, json!({ "op": "expire", "expires": format_time(at) })),
        });
        is_delete.then(|| (deleted, json!({ "op": "delete" }))).into_iter().chain(expiry).collect()
    }

    pub(super) fn element_parts(&self, ty: Type, name: &Bytes, element: &Element) -> Vec<Part> {
        let mut parts = Vec::new();
        let Some(named) = named(ty, name) else { return parts };
        let mut element = element.clone();
        element.pass_expiry(self.now_ms);
        let floor = self.returning.head.floor_at(self.now_ms);
        if let Some(register) = self.renewal(&element).as_ref().or(element.register.as_ref()) {
            let mut record = named.clone();
            record["op"] = if register.value.is_some() { "put" } else { "remove" }.into();
            let mut value = register.value.clone();
            if let Some(all) = element.layers(flotilla_model::Floor::NONE) {
                // A tombstone can hide a HyperLogLog whose last addition is later.
                let visible = element.layers(floor);
                if visible.is_none() {
                    record["obsolete"] = true.into();
                }
                value = Some(visible.unwrap_or(all).union().into_bytes());
            }
            match &value.map(|it| arguments(ty, it)).unwrap_or_default()[..] {
                [] => {}
                [value] => record["value"] = text(value),
                fields => record["value"] = fields.iter().map(|it| text(it)).collect(),
            }
            let at = match register.has_moved_expiry() {
                true => element.standing_expiry(floor).map_or(0, |expiry| expiry.at),
                false => register.expires_ms,
            };
            if at != 0 {
                record["expires"] = format_time(at).into();
            }
            parts.push((register.stamp, record));
        }
        // A string's deleted totals stay stored for a while, in case they go on.
        let is_deleted =
            |sum: &Sum| ty == Type::String && self.returning.head.floor.hides(sum.stamp);
        for sum in element.sums.iter().filter(|sum| !is_deleted(sum)) {
            let mut record = named.clone();
            record["op"] = "increment".into();
            let at = element.deadline(floor, self.now_ms);
            if at != 0 {
                record["expires"] = format_time(at).into();
            }
            let value = element.value(floor);
            let value = value.or_else(|| element.value(flotilla_model::Floor::NONE));
            let value = value.and_then(|value| arguments(ty, value).pop());
            record["value"] = value.map_or(Value::Null, |value| text(&value));
            if let Some(amount) = self.lost_amount(sum, self.survivor.element(ty, name)) {
                record["amount"] = amount_json(amount);
            }
            if element.resets.iter().any(|it| it.slot == sum.slot && it.stamp >= sum.stamp) {
                record["obsolete"] = true.into();
            }
            parts.push((sum.stamp, record));
        }
        parts
    }

    /// A field's last change of expiry as a write of its value, unless it was overwritten since.
    fn renewal(&self, element: &Element) -> Option<Register> {
        // A later value that keeps the expiry stands for both, if it has a record.
        let replaces = |it: &&Register| !it.has_moved_expiry() || self.is_cut_off(it.stamp);
        let written = element.register.as_ref().filter(replaces).map(|it| it.stamp);
        let expiry = element.expiry().filter(|it| Some(it.stamp) >= written)?;
        // An obsolete record shows its value too.
        let floor = Some(self.returning.head.floor_at(self.now_ms));
        let floor = floor.filter(|it| !it.hides(expiry.stamp)).unwrap_or_default();
        let value = element.value(floor).filter(|_| !expiry.passed);
        Some(Register { stamp: expiry.stamp, value, expires_ms: expiry.at })
    }

    /// The part of a counter total that never arrived. It is unknown if the survivor had another
    /// part, and has deleted it.
    fn lost_amount(&self, ours: &Sum, theirs: Option<&Element>) -> Option<Amount> {
        let totals = theirs.into_iter().flat_map(|element| {
            let sums = element.sums.iter().map(|it| (it.slot, it.stamp, it.sum));
            sums.chain(element.resets.iter().map(|it| (it.slot, it.stamp, it.sum)))
        });
        let same = totals.filter(|(id, stamp, _)| *id == ours.slot && *stamp >= ours.start);
        let total = Amount::unpack(ours.sum);
        match same.max_by_key(|(_, stamp, _)| *stamp) {
            Some((_, stamp, _)) if stamp >= ours.stamp => Some(Amount::Integer(0)),
            Some((_, _, sum)) => Some(total.minus(Amount::unpack(sum))),
            None => self.is_cut_off(ours.start).then_some(total),
        }
    }
}

/// The fields that name an element; `None` for the counters and consumer groups of a stream.
pub(super) fn named(ty: Type, name: &Bytes) -> Option<Value> {
    let mut record = json!({ "type": ty.name() });
    if let Some(label) = ty.element_label() {
        record[label] = text(&ty.client_name(name)?);
    }
    Some(record)
}
