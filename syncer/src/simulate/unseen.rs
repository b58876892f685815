//! The documented cases in which a key may differ from the oracle after a fence.
//!
//! The oracle never collects garbage. The clusters do, and while one is fenced they do not wait for
//! its *unseen* writes: those that they get only when it rejoins. A key without unseen writes must
//! equal the oracle. In another key, each element that differs needs a [`Case`], and so does its
//! expiry. "After a fence" in `docs/concepts/guarantees.md` lists the same cases.

use super::group::MemoryRows;
use bytes::Bytes;
use flotilla_model::{
    Effect, Element, Floor, Head, Type, chunks, decode_element, decode_head, expiry_stamp, keys,
};
use flotilla_topology::slot::Slot;
use flotilla_topology::stamp::Stamp;
use std::collections::{BTreeMap, BTreeSet};

const READABLE: &str = "rows of the simulation are readable";

/// What a fenced cluster did to a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Case {
    /// It incremented a counter that the others reset.
    IncrementOfReset,
    /// It wrote a value that the others removed, without having seen it.
    WriteBeforeDelete,
    /// It wrote to a key that the others created again with an expiry.
    WriteBeforeNewExpiry,
    /// It wrote to an expiring key or field, whose expiry the others changed.
    WriteUnderChangedExpiry,
    /// It set or removed an expiry, and the others later replaced that or deleted the key or field.
    ExpiryBeforeChange,
    /// It changed the expiry of a key or field that expired in the others.
    ChangeOfPassedExpiry,
}

impl Case {
    pub(super) fn name(self) -> &'static str {
        match self {
            Case::IncrementOfReset => "a fenced cluster incremented a counter that was reset",
            Case::WriteBeforeDelete => "a fenced cluster wrote before a delete",
            Case::WriteBeforeNewExpiry => "a fenced cluster wrote before a new key's expiry",
            Case::WriteUnderChangedExpiry => "a fenced cluster wrote under an expiry that changed",
            Case::ExpiryBeforeChange => "a fenced cluster set an expiry that was replaced",
            Case::ChangeOfPassedExpiry => "a fenced cluster changed an expiry that passed",
        }
    }
}

/// An element's type and name. A string has one element, without a name.
type Name = (Type, Bytes);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Change {
    /// A value. For the whole key, any value write of this type.
    Value(Type),
    Increment,
    /// The removal of an element, or a key tombstone.
    Removal,
    /// An expiry at this time, or none for 0.
    Expiry(u64),
}

/// One part of a committed effect.
#[derive(Debug, Clone)]
struct Write {
    /// The timestamp of its entry.
    stamp: Stamp,
    /// `None` for the whole key.
    element: Option<Name>,
    change: Change,
}

impl Write {
    /// Whether it is of the whole key or of this element.
    fn concerns(&self, name: Option<&Name>) -> bool {
        self.element.is_none() || self.element.as_ref() == name
    }

    fn expires_at(&self) -> Option<u64> {
        match self.change {
            Change::Expiry(at @ 1..) => Some(at),
            _ => None,
        }
    }
}

/// Every committed write of one key.
#[derive(Debug, Default)]
pub(super) struct KeyHistory(Vec<Write>);

impl KeyHistory {
    /// Records an effect of the entry with this timestamp.
    pub(super) fn note(&mut self, effect: &Effect, stamp: Stamp) {
        let mut add = |element, change| self.0.push(Write { stamp, element, change });
        let (name, element) = match effect {
            Effect::Head { head, .. } => {
                let of_key = [
                    head.claim.map(|claim| Change::Value(claim.ty)),
                    head.expiry_register().map(|expiry| Change::Expiry(expiry.at)),
                    (!head.floor.is_none()).then_some(Change::Removal),
                ];
                of_key.into_iter().flatten().for_each(|change| add(None, change));
                ((Type::String, Bytes::new()), &head.string)
            }
            Effect::Element { ty, name, element, .. } => ((*ty, name.clone()), element),
        };
        let register = element.register.as_ref();
        let of_element = [
            register
                .map(|it| if it.value.is_some() { Change::Value(name.0) } else { Change::Removal }),
            (!element.sums.is_empty() || element.has_layers()).then_some(Change::Increment),
            element.expiry().map(|it| it.at).or(element.value_expiry()).map(Change::Expiry),
        ];
        of_element.into_iter().flatten().for_each(|change| add(Some(name.clone()), change));
    }

    /// Whether some write has a timestamp like this.
    pub(super) fn has(&self, is_like: impl Fn(Stamp) -> bool) -> bool {
        self.0.iter().any(|write| is_like(write.stamp))
    }
}

/// A key as stored, at one time.
pub(super) struct Stored {
    head: Head,
    elements: BTreeMap<Name, Element>,
    ms: u64,
}

impl Stored {
    pub(super) fn read(rows: &MemoryRows, key: &[u8], ms: u64) -> Stored {
        let slot = Slot::of(key);
        let head = rows.get(&keys::head(slot, key)).map(|row| decode_head(row).expect(READABLE));
        let mut head = head.unwrap_or_default();
        chunks::inline(rows, slot, key, &mut head).expect(READABLE);
        let mut elements = BTreeMap::from([((Type::String, Bytes::new()), head.string.clone())]);
        for (row, value) in rows.range(keys::elements(slot, key)) {
            if let keys::RowKey::Element { ty, name, .. } = keys::decode(row).expect(READABLE) {
                elements.insert((ty, name), decode_element(value).expect(READABLE));
            }
        }
        elements.values_mut().for_each(|element| element.expire(ms));
        Stored { head, elements, ms }
    }

    fn floor(&self) -> Floor {
        self.head.floor_at(self.ms)
    }

    /// An element, if it is visible.
    fn visible(&self, name: &Name) -> Option<&Element> {
        let element = self.elements.get(name).filter(|_| self.head.ty() == Some(name.0));
        element.filter(|element| element.exists(self.floor()))
    }

    /// An element's value and the timestamp of its last change.
    fn value(&self, name: &Name) -> Option<(Bytes, Stamp)> {
        let element = self.visible(name)?;
        element.value(self.floor()).zip(element.visible_stamp(self.floor()))
    }

    /// When a visible element will expire, by its own expiry and by the key's.
    fn deadlines(&self, name: &Name) -> Option<[u64; 2]> {
        let own = self.visible(name)?.deadline(self.floor(), self.ms);
        Some([own, self.head.deadline(self.ms).unwrap_or(0)])
    }
}

/// A key with unseen writes, in the clusters and in the oracle.
pub(super) struct Comparison<'a> {
    pub(super) history: &'a KeyHistory,
    pub(super) shown: Stored,
    pub(super) oracle: Stored,
    pub(super) is_unseen: &'a dyn Fn(Stamp) -> bool,
    /// Whether a write was made after a fenced cluster had begun to rejoin.
    pub(super) follows_return: &'a dyn Fn(Stamp) -> bool,
}

impl Comparison<'_> {
    /// The cases that explain all differences, or the first element that none explains.
    pub(super) fn cases(&self) -> Result<BTreeSet<Case>, Name> {
        let (shown, oracle) = (&self.shown, &self.oracle);
        let mut cases = BTreeSet::new();
        for name in shown.elements.keys().chain(oracle.elements.keys()) {
            if shown.value(name) != oracle.value(name) {
                let case = self.value_case(name).or_else(|| self.expiry_case(name));
                cases.insert(case.ok_or_else(|| name.clone())?);
            } else if shown.deadlines(name) != oracle.deadlines(name) {
                // The totals that make up a value decide which expiry applies to it.
                let case = self.expiry_case(name).or_else(|| self.value_case(name));
                cases.insert(case.ok_or_else(|| name.clone())?);
            } else if self.is_under_horizon(name) {
                cases.insert(Case::WriteBeforeNewExpiry);
            }
        }
        Ok(cases)
    }

    /// Whether a fenced cluster's change of an expiry may leave the clusters with different data.
    pub(super) fn may_diverge(&self) -> bool {
        self.oracle.elements.keys().any(|name| self.changes_passed_expiry(name))
    }

    /// The writes to an element, and those to its key as a whole.
    fn writes(&self, name: &Name) -> impl Iterator<Item = &Write> + Clone {
        self.history.0.iter().filter(move |write| write.concerns(Some(name)))
    }

    fn unseen(&self, name: &Name) -> impl Iterator<Item = &Write> {
        self.writes(name).filter(|write| (self.is_unseen)(write.stamp))
    }

    /// Whether a write ends the element's earlier values, or gives them an end.
    fn ends(write: &Write, name: &Name) -> bool {
        match write.change {
            Change::Value(ty) => write.element.is_some() || ty != name.0,
            Change::Removal => true,
            Change::Expiry(at) => at != 0,
            Change::Increment => false,
        }
    }

    fn value_case(&self, name: &Name) -> Option<Case> {
        let is_reset = self.writes(name).any(|write| Self::ends(write, name));
        if is_reset && self.unseen(name).any(|write| write.change == Change::Increment) {
            return Some(Case::IncrementOfReset);
        }
        let Some(shown) = self.shown.visible(name) else {
            return self.is_revived_in_oracle(name).then_some(Case::WriteBeforeDelete);
        };
        // A HyperLogLog keeps an earlier value as a layer under the later ones.
        let is_layer = |it: &&Write| shown.has_layers() && it.change == Change::Value(name.0);
        let layer = self.unseen(name).filter(is_layer).map(|it| it.stamp).min();
        let written = layer.or(shown.register.as_ref().map(|it| it.stamp))?;
        let is_ended = |write: &Write| {
            let end = write.expires_at().map_or(write.stamp, expiry_stamp).max(write.stamp);
            Self::ends(write, name) && end > written
        };
        // The removal of a list element or of a pending entry wins against later writes too, also
        // against those that change what has survived.
        let is_permanent = |write: &Write| {
            matches!(name.0, Type::List | Type::Stream)
                && write.element.is_some()
                && write.change == Change::Removal
        };
        let is_value = |write: &Write| write.element.is_some() && write.change != Change::Removal;
        let survives = ((self.is_unseen)(written) && self.writes(name).any(is_ended))
            || (self.unseen(name).any(is_value) && self.writes(name).any(is_permanent));
        survives.then_some(Case::WriteBeforeDelete)
    }

    /// Whether only the oracle shows an expired value, because a client has changed the expiry of an
    /// older, unseen value of any type that had survived it in the clusters.
    fn is_revived_in_oracle(&self, name: &Name) -> bool {
        let Some((_, written)) = self.oracle.value(name) else { return false };
        let mut ends =
            self.writes(name).filter(|it| it.stamp >= written).filter_map(Write::expires_at);
        let is_changed_after = |at: u64| {
            let mut changes = self.writes(name).filter(|it| matches!(it.change, Change::Expiry(_)));
            changes.any(|it| it.stamp > expiry_stamp(at) && (self.follows_return)(it.stamp))
        };
        self.unseen(name).any(|it| matches!(it.change, Change::Value(_)) && it.stamp < written)
            && ends.any(is_changed_after)
    }

    fn expiry_case(&self, name: &Name) -> Option<Case> {
        // Whether another cluster's write can have ended an expiry that was set at this time.
        let is_changed = |set: &Write, fenced: Stamp| {
            self.writes(name).any(|later| {
                let replaces = matches!(later.change, Change::Expiry(_)) || Self::ends(later, name);
                replaces && later.stamp > set.stamp && later.stamp.cluster != fenced.cluster
            })
        };
        let expiries = self.writes(name).filter(|write| write.expires_at().is_some());
        // A removed expiry outlasts a delete only if that is another fenced cluster's.
        let is_deleted_unseen = |persist: &Write| {
            let mut deletes = self.unseen(name).filter(|it| it.change == Change::Removal);
            persist.change == Change::Expiry(0)
                && deletes
                    .any(|it| it.stamp > persist.stamp && it.stamp.cluster != persist.stamp.cluster)
        };
        if expiries.clone().any(|set| (self.is_unseen)(set.stamp) && is_changed(set, set.stamp))
            || self.unseen(name).any(is_deleted_unseen)
        {
            return Some(Case::ExpiryBeforeChange);
        }
        if self.changes_passed_expiry(name) {
            return Some(Case::ChangeOfPassedExpiry);
        }
        let is_under_changed = |write: &Write| {
            matches!(write.change, Change::Value(_) | Change::Increment)
                && expiries
                    .clone()
                    .any(|set| set.stamp < write.stamp && is_changed(set, write.stamp))
        };
        (self.unseen(name).any(is_under_changed) && !self.ends_survivors_value(name))
            .then_some(Case::WriteUnderChangedExpiry)
    }

    /// Whether an element that the survivors wrote before the return ends earlier than in the oracle.
    fn ends_survivors_value(&self, name: &Name) -> bool {
        let Some((_, written)) = self.oracle.value(name) else { return false };
        let end = |key: &Stored| {
            let deadlines = key.deadlines(name)?.into_iter();
            Some(deadlines.filter(|at| *at != 0).min().unwrap_or(u64::MAX))
        };
        !(self.is_unseen)(written)
            && !(self.follows_return)(written)
            && end(&self.shown) < end(&self.oracle)
    }

    /// Whether an unseen write changed an expiry of the element that has passed. A delete or a write
    /// of another type removes the key's expiry, and an overwrite that of a field.
    fn changes_passed_expiry(&self, name: &Name) -> bool {
        let passed = |write: &&Write| write.expires_at().is_some_and(|at| at <= self.shown.ms);
        self.writes(name).filter(passed).any(|set| {
            self.unseen(name).any(|change| {
                let replaces = match change.change {
                    Change::Expiry(_) => true,
                    _ if set.element.is_none() && change.element.is_some() => false,
                    _ => Self::ends(change, name),
                };
                replaces && change.stamp > set.stamp
            })
        })
    }

    /// Whether an unseen value is hidden only by the GC horizon that a new key's expiry has
    /// inherited. The oracle joins that expiry, so it shows the same loss.
    fn is_under_horizon(&self, name: &Name) -> bool {
        let Stored { head, elements, ms } = &self.oracle;
        let times = self.history.0.iter().filter(|write| write.element.is_none());
        let passed = times.filter_map(Write::expires_at).filter(|at| at <= ms).max();
        let floor = head.floor.max(Floor::below(expiry_stamp(passed.unwrap_or(0))));
        let written = elements.get(name).and_then(|element| element.visible_stamp(floor));
        head.ty() == Some(name.0)
            && self.oracle.visible(name).is_none()
            && written.is_some_and(self.is_unseen)
    }
}
