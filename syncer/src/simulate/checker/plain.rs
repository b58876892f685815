//! The reference CRDT for a key: the join of all writes ever made to it, and what is visible at a
//! given time.
//!
//! Nothing is optimised or garbage-collected, and no code is shared with the node's model. The same
//! rules are written a second time, so that a mistake in either version shows.
//!
//! * States and deltas have the same type, [`Key`], and [`Key::join`] is the only operation on it:
//!   last-writer-wins, part by part.
//! * The visible value is recomputed each time ([`Key::seen`]) and never stored.

use super::amounts;
use super::field_expiry::{FieldExpiry, KeptFieldExpiry};
use super::yielding::{Hiding, KeptExpiry, Yielding};
use std::collections::BTreeMap;
use std::fmt;

/// An HLC timestamp.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Stamp {
    /// Milliseconds times 65536, plus a logical counter.
    pub clock: u64,
    pub cluster: u8,
}

impl Stamp {
    /// A timestamp below that of every command executed at this millisecond or later.
    pub fn before_ms(ms: u64) -> Stamp {
        Stamp { clock: ms << 16, cluster: 0 }
    }

    /// Its millisecond.
    pub fn ms(self) -> u64 {
        self.clock >> 16
    }
}

impl fmt::Debug for Stamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}@{}", self.ms(), self.clock & 0xFFFF, self.cluster)
    }
}

/// The type of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A string.
    Text,
    Hash,
    /// Members have empty values.
    Set,
    /// A sorted set. Each value is a score, as an eight-byte float.
    Scores,
    /// Elements by position.
    List,
    /// Entries by ID, and a metadata element for each cluster.
    Stream,
}

/// Bytes of a name or a value.
pub type Text = Vec<u8>;

/// A key tombstone: hides all writes with a lower timestamp.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct KeyTombstone {
    pub stamp: Stamp,
    /// Writes with exactly this timestamp are hidden too.
    pub inclusive: bool,
}

impl KeyTombstone {
    /// The tombstone of a delete.
    pub fn below(stamp: Stamp) -> KeyTombstone {
        KeyTombstone { stamp, inclusive: false }
    }

    /// The tombstone implied by a type register that lost.
    pub fn through(stamp: Stamp) -> KeyTombstone {
        KeyTombstone { stamp, inclusive: true }
    }

    pub fn hides(self, stamp: Stamp) -> bool {
        if self.inclusive { stamp <= self.stamp } else { stamp < self.stamp }
    }
}

/// The timestamp and the type of the last value written to a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct TypeRegister {
    pub stamp: Stamp,
    pub kind: Kind,
}

/// A key's expiry register.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Expiry {
    /// When the expiry was set.
    pub stamp: Stamp,
    /// The key type to which it applies.
    pub kind: Kind,
    /// The expiry time in milliseconds, or 0 for never.
    pub end: u64,
    /// An earlier expiry time that had passed when this one was set. Older writes stay hidden.
    pub low: u64,
}

/// An element's last-writer-wins register. A value of `None` is a removal.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Register {
    pub stamp: Stamp,
    pub value: Option<Text>,
    /// An expiry that is stored with the value. From format level 4 the rules write none.
    pub until: u64,
    /// The value was written to keep the field's expiry, and does not overrule it.
    pub keeps_expiry: bool,
}

/// A counter id: a cluster and its incarnation.
pub type Counter = (u8, u32);

/// A reset under this counter id marks a permanent removal.
pub const PERMANENT_REMOVAL: Counter = (0, 0);

/// What one counter has added from `start` to `stamp`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CounterTotal {
    /// Its first increment.
    pub start: Stamp,
    /// Its last increment.
    pub stamp: Stamp,
    /// The total of the increments.
    pub sum: i128,
}

/// The counter total that an overwrite or a removal has seen and absorbed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Reset {
    /// The last increment that was seen.
    pub stamp: Stamp,
    /// The total that was seen.
    pub sum: i128,
    /// The command that wrote the register.
    pub by: Stamp,
}

impl Reset {
    /// Whether `other` has seen more increments, or the same ones and was written later.
    pub fn loses_to(&self, other: &Reset) -> bool {
        (other.stamp, other.by, other.sum) > (self.stamp, self.by, self.sum)
    }
}

/// A string's value, or one element of a collection.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Element {
    /// Value or removal.
    pub register: Option<Register>,
    /// The per-cluster counter totals, which are added to the register.
    pub sums: BTreeMap<Counter, CounterTotal>,
    /// The absorbed parts of those totals, which no longer count.
    pub resets: BTreeMap<Counter, Reset>,
    /// The expiry of a hash field.
    pub expiry: Option<FieldExpiry>,
    /// The expiry that the last writer of a hash field saw.
    pub kept: BTreeMap<u8, KeptFieldExpiry>,
}

impl Element {
    /// The CRDT join.
    pub fn join(&mut self, other: &Element) {
        self.expiry = self.expiry.max(other.expiry);
        for (cluster, kept) in &other.kept {
            let mine = self.kept.entry(*cluster).or_insert(*kept);
            *mine = (*mine).max(*kept);
        }
        if other.register > self.register {
            self.register.clone_from(&other.register);
        }
        for (who, sum) in &other.sums {
            let mine = self.sums.entry(*who).or_insert(*sum);
            if (sum.stamp, sum.start, sum.sum) > (mine.stamp, mine.start, mine.sum) {
                *mine = *sum;
            }
        }
        for (who, reset) in &other.resets {
            let mine = self.resets.entry(*who).or_insert(*reset);
            if mine.loses_to(reset) {
                *mine = *reset;
            }
        }
    }

    /// A counter's contribution to the value; `None` if its total is hidden or fully absorbed.
    pub fn adds(&self, who: Counter, hiding: Hiding) -> Option<i128> {
        let sum = self.sums.get(&who)?;
        if hiding.starts.hides(sum.start) || hiding.floor.hides(sum.stamp) {
            return None;
        }
        match self.resets.get(&who) {
            Some(reset) if sum.stamp <= reset.stamp => None,
            Some(reset) if sum.start <= reset.stamp => Some(amounts::minus(sum.sum, reset.sum)),
            _ => Some(sum.sum),
        }
    }

    /// The visible value.
    pub fn value(&self, hiding: Hiding) -> Option<Text> {
        if self.resets.contains_key(&PERMANENT_REMOVAL) {
            return None;
        }
        let register =
            self.register.as_ref().filter(|register| !hiding.floor.hides(register.stamp));
        let base = register.and_then(|register| register.value.as_ref());
        let adds: Vec<i128> = self.sums.keys().filter_map(|who| self.adds(*who, hiding)).collect();
        if let Some(value) = amounts::float_value(base.map(Vec::as_slice), &adds) {
            return Some(value);
        }
        let shown = |number: i128| {
            let within = number.clamp(i128::from(i64::MIN), i128::from(i64::MAX));
            within.to_string().into_bytes()
        };
        match base {
            Some(base) if adds.is_empty() => Some(base.clone()),
            Some(base) => Some(match integer(base) {
                Some(number) => shown(i128::from(number) + adds.iter().sum::<i128>()),
                None => base.clone(),
            }),
            None if adds.is_empty() => None,
            None => Some(shown(adds.iter().sum())),
        }
    }

    /// Whether the value at a time leaves out integer totals, because its base is no integer.
    pub fn ignores_totals(&self, hiding: Hiding, now: u64) -> bool {
        let element = self.at(hiding.floor, now);
        let adds = element.sums.keys().filter_map(|who| element.adds(*who, hiding));
        let total = adds.fold(0, amounts::plus);
        total != 0
            && amounts::Form::of(total) == amounts::Form::Integer
            && element.value(hiding).is_some_and(|value| integer(&value).is_none())
    }

    /// The timestamps of the visible parts. A counter total is represented by its first increment,
    /// which is what key tombstones are compared with, or by the tombstone that it has survived.
    fn seen_stamps(&self, hiding: Hiding) -> impl Iterator<Item = Stamp> {
        let floor = hiding.floor;
        let gone = self.resets.contains_key(&PERMANENT_REMOVAL);
        let register = self.register.iter();
        let register = register.filter(move |register| register.value.is_some() && !gone);
        let register = register.map(|register| register.stamp).filter(move |s| !floor.hides(*s));
        let sums = self.sums.iter().filter(move |(who, _)| self.adds(**who, hiding).is_some());
        register.chain(sums.map(move |(_, sum)| sum.start.max(floor.stamp)))
    }

    /// The highest timestamp in the element.
    fn highest(&self) -> Stamp {
        let register = self.register.iter().map(|register| register.stamp);
        let sums = self.sums.values().map(|sum| sum.stamp);
        let resets = self.resets.values().map(|reset| reset.stamp.max(reset.by));
        register
            .chain(sums)
            .chain(resets)
            .chain(self.expiry.map(|expiry| expiry.stamp))
            .chain(self.expiry.and_then(|expiry| expiry.created))
            .chain(self.kept.values().map(|kept| kept.stamp.max(kept.since)))
            .max()
            .unwrap_or_default()
    }
}

/// Parses an integer in Redis' canonical form.
pub fn integer(text: &[u8]) -> Option<i64> {
    let text = std::str::from_utf8(text).ok()?;
    let number: i64 = text.parse().ok()?;
    (number.to_string() == text).then_some(number)
}

/// The name of a string's only element.
pub const ONLY: &[u8] = b"";

/// The state of a key, or a command's delta to it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Key {
    /// The last value write.
    pub claim: Option<TypeRegister>,
    /// The highest firm key tombstone.
    pub floor: KeyTombstone,
    /// The last yielding key tombstone.
    pub yielding: Option<Yielding>,
    /// The expiry that the last writer saw.
    pub kept: Option<KeptExpiry>,
    /// The last change of the expiry.
    pub expiry: Option<Expiry>,
    /// The elements of every type that the key has had.
    pub elements: BTreeMap<(Kind, Text), Element>,
}

/// The visible state of a key.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Seen {
    /// The type, if the key exists.
    pub kind: Option<Kind>,
    /// Elements with their values.
    pub values: BTreeMap<Text, Text>,
    /// The expiry time.
    pub end: Option<u64>,
    /// The fields that will expire, and when.
    pub untils: BTreeMap<Text, u64>,
}

impl Key {
    /// The CRDT join.
    pub fn join(&mut self, other: &Key) {
        self.floor = self.floor.max(other.floor);
        if let (Some(mine), Some(theirs)) = (self.claim, other.claim)
            && mine.kind != theirs.kind
        {
            self.floor = self.floor.max(KeyTombstone::through(mine.min(theirs).stamp));
        }
        self.claim = self.claim.max(other.claim);
        self.yielding = self.yielding.into_iter().chain(other.yielding).reduce(Yielding::join);
        self.kept = self.kept.max(other.kept);
        self.expiry = self.expiry.max(other.expiry);
        for (name, element) in &other.elements {
            self.elements.entry(name.clone()).or_default().join(element);
        }
    }

    /// Returns the join of the two.
    pub fn with(&self, other: &Key) -> Key {
        let mut both = self.clone();
        both.join(other);
        both
    }

    /// The expiry, if it applies to the key's current type and no delete hides it.
    pub fn counting_expiry(&self) -> Option<Expiry> {
        let kind = self.claim?.kind;
        self.unhidden_expiry().filter(|expiry| expiry.kind == kind)
    }

    /// The effective key tombstone at a time, including expiries that have passed.
    pub fn floor_at(&self, now: u64) -> KeyTombstone {
        let mut floor = self.tombstone();
        if let Some(expiry) = self.counting_expiry() {
            floor = floor.max(KeyTombstone::below(Stamp::before_ms(expiry.low)));
            if expiry.end != 0 && expiry.end <= now {
                floor = floor.max(KeyTombstone::below(Stamp::before_ms(expiry.end)));
            }
        }
        floor
    }

    /// The elements of the key's current type, at a time.
    fn present(&self, now: u64) -> impl Iterator<Item = (&Text, Element)> {
        let kind = self.claim.map(|claim| claim.kind);
        let elements = self.elements.iter().filter(move |((of, _), _)| Some(*of) == kind);
        elements.map(move |((_, name), element)| (name, element.at(self.floor_at(now), now)))
    }

    /// The visible state at a time.
    pub fn seen(&self, now: u64) -> Seen {
        let floor = self.floor_at(now);
        let Some(TypeRegister { kind, .. }) = self.claim else { return Seen::default() };
        let hiding = self.hiding(kind, floor);
        let values = self
            .present(now)
            .filter_map(|(name, element)| element.value(hiding).map(|value| (name.clone(), value)));
        let values: BTreeMap<Text, Text> = values.collect();
        if values.is_empty() {
            return Seen::default();
        }
        let expiry = self.counting_expiry().filter(|expiry| !floor.hides(expiry.stamp));
        let end = expiry.map(|expiry| expiry.end).filter(|end| *end > now);
        let untils = self.present(now);
        let untils =
            untils.filter_map(|(name, element)| Some((name.clone(), element.until(floor, now)?)));
        Seen { kind: Some(kind), values, end, untils: untils.collect() }
    }

    /// The lowest timestamp of anything that is visible at a time.
    pub fn lowest_seen(&self, now: u64) -> Option<Stamp> {
        let hiding = self.hiding(self.claim?.kind, self.floor_at(now));
        self.present(now).filter_map(|(_, element)| element.seen_stamps(hiding).min()).min()
    }

    /// Whether an expiry at `end` hides an element of this type that the key tombstone does not.
    pub fn expiry_hides_any(&self, kind: Kind, end: u64) -> bool {
        let of = self.elements.iter().filter(|((of, _), _)| *of == kind);
        let mut stamps =
            of.flat_map(|(_, element)| element.seen_stamps(self.hiding(kind, self.tombstone())));
        stamps.any(|stamp| stamp < Stamp::before_ms(end))
    }

    /// The highest timestamp in the key.
    pub fn highest(&self) -> Stamp {
        let claim = self.claim.map_or(Stamp::default(), |claim| claim.stamp);
        let expiry = self.expiry.map_or(Stamp::default(), |expiry| expiry.stamp);
        let elements = self.elements.values().map(Element::highest).max().unwrap_or_default();
        let kept = self.kept.map_or(Stamp::default(), |kept| kept.stamp);
        let created = self.yielding.and_then(|yielding| yielding.created).unwrap_or_default();
        claim.max(expiry).max(self.tombstone().stamp).max(elements).max(kept).max(created)
    }
}
