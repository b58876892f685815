//! The reference semantics of a command in the cluster that executes it: its reply, and what it
//! writes to the key.
//!
//! All writes of a command share one timestamp. A command writes its intent even if nothing visible
//! changes: setting the same value again gives it a later timestamp. A failed condition writes
//! nothing.

use super::amounts::{self, Form};
use super::field_expiry::{FieldExpiry, KeptFieldExpiry};
use super::plain::{
    Counter, CounterTotal, Element, Expiry, Key, KeyTombstone, Kind, ONLY, PERMANENT_REMOVAL,
    Register, Reset, Seen, Stamp, Text, TypeRegister, integer,
};
use super::yielding::{KeptExpiry, Yielding};
use super::{fields, ordered};
use std::collections::BTreeMap;

/// The format level by whose rules a group writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Level {
    /// A field's expiry is part of its value, and floats are values.
    Three,
    /// Every key tombstone is firm, and no write keeps an expiry.
    Four,
    /// Only a write of a field's value keeps its expiry.
    Five,
    #[default]
    Six,
}

/// Where and when a command is executed.
#[derive(Debug, Clone, Copy)]
pub struct ExecContext<'a> {
    /// The command's timestamp.
    pub stamp: Stamp,
    /// The group's clock, in milliseconds.
    pub now: u64,
    /// The executing cluster's counter id.
    pub counter: Counter,
    /// The new list positions in the command's entry, in order.
    pub fresh: &'a [Text],
    pub level: Level,
}

/// A reply to a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    Ok,
    Null,
    Int(i64),
    /// A value.
    Bulk(Text),
    /// An array of replies.
    List(Vec<Answer>),
    /// The code of an error.
    Error(Text),
    /// There is no rule for such a command.
    NoRule,
}

/// The result of a command under the reference rules.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Evaluation {
    /// The writes to the key; empty if there are none.
    pub delta: Key,
    pub answer: Answer,
}

pub(super) fn reply_only(answer: Answer) -> Evaluation {
    Evaluation { delta: Key::default(), answer }
}

pub(super) fn error(code: &str) -> Evaluation {
    reply_only(Answer::Error(code.into()))
}

/// Executes a command on a key.
pub fn execute(before: &Key, words: &[&[u8]], place: ExecContext<'_>) -> Evaluation {
    let seen = before.seen(place.now);
    let writer = Writer { before, place, seen, delta: Key::default() };
    let name = String::from_utf8_lossy(words[0]).to_uppercase();
    let number = |at: usize| words.get(at).and_then(|word| integer(word));
    match (name.as_str(), words.len()) {
        ("SET", 3..) => set(writer, words),
        ("GETSET", 3) => get_and_set(writer, words),
        ("INCRBY", 3) => increment(writer, Kind::Text, ONLY, number(2)),
        ("HINCRBY", 4) => increment(writer, Kind::Hash, words[2], number(3)),
        ("INCRBYFLOAT", 3) => add_float(writer, Kind::Text, ONLY, words[2]),
        ("HINCRBYFLOAT", 4) => add_float(writer, Kind::Hash, words[2], words[3]),
        ("ZINCRBY", 4) => add_float(writer, Kind::Scores, words[3], words[2]),
        ("ZADD", 5) if words[2] == b"INCR" => add_float(writer, Kind::Scores, words[4], words[3]),
        ("APPEND", 3) => append(writer, words[2]),
        ("GETDEL", 2) => get_and_delete(writer),
        ("GETEX", 4) if words[2] == b"PXAT" => get_and_expire(writer, number(3)),
        ("DEL", 2) => delete(writer),
        ("HSET", 4..) if words.len().is_multiple_of(2) => {
            let pairs = words[2..].as_chunks().0.iter().map(|&[field, value]| (field, value));
            put(writer, Kind::Hash, pairs)
        }
        ("SADD", 3..) => {
            put(writer, Kind::Set, words[2..].iter().map(|member| (*member, &b""[..])))
        }
        ("HDEL", 3..) => remove(writer, Kind::Hash, &words[2..]),
        ("SREM", 3..) => remove(writer, Kind::Set, &words[2..]),
        ("HPEXPIREAT" | "HPERSIST" | "HGETDEL" | "HGETEX" | "HSETEX", 5..) => {
            fields::execute(writer, &name, &words[2..])
        }
        ("XADD" | "XDEL" | "XTRIM" | "XSETID", 3..) => {
            super::streams::execute(writer, &name, &words[2..])
        }
        ("SUNIONSTORE", 3) if words[1] == words[2] => store_again(writer),
        ("PEXPIREAT", 3) => expire(writer, number(2)),
        ("PERSIST", 2) => persist(writer),
        _ => ordered::execute(writer, &name, words),
    }
}

/// Collects the writes of one command.
pub(super) struct Writer<'a> {
    before: &'a Key,
    pub(super) place: ExecContext<'a>,
    /// The visible state before the command.
    pub(super) seen: Seen,
    delta: Key,
}

impl Writer<'_> {
    pub(super) fn done(self, answer: Answer) -> Evaluation {
        Evaluation { delta: self.delta, answer }
    }

    pub(super) fn exists(&self) -> bool {
        self.seen.kind.is_some()
    }

    pub(super) fn is_other_than(&self, kind: Kind) -> bool {
        self.seen.kind.is_some_and(|is| is != kind)
    }

    pub(super) fn value(&self, name: &[u8]) -> Option<&Text> {
        self.seen.values.get(name)
    }

    /// Writes a firm key tombstone. The command's other writes survive it, since they have the same
    /// timestamp.
    fn floor(&mut self) {
        self.delta.floor = KeyTombstone::below(self.place.stamp);
    }

    /// Writes a key tombstone that yields from level 5, and then absorbs the totals of a string.
    fn yielding_floor(&mut self) {
        if self.place.level < Level::Five {
            return self.floor();
        }
        self.delta.yielding = Some(Yielding { stamp: self.place.stamp, created: None });
        let name = (Kind::Text, ONLY.to_vec());
        let resets = self.absorbed(&name);
        if !resets.is_empty() {
            self.delta.elements.insert(name, Element { resets, ..Element::default() });
        }
    }

    /// The expiry of the key, unless the command's own tombstone hides it.
    fn old_expiry(&self) -> Option<Expiry> {
        self.before.unhidden_expiry().filter(|old| !self.delta.tombstone().hides(old.stamp))
    }

    /// Writes the type register. A key that is created must not inherit the expiry of an earlier
    /// key that was emptied or deleted. A write to one that exists keeps its deadline.
    pub(super) fn claim(&mut self, kind: Kind, creates: bool) {
        let ExecContext { stamp, now, level, .. } = self.place;
        self.delta.claim = Some(TypeRegister { stamp, kind });
        let there = self.old_expiry().filter(|old| old.kind == kind);
        if let Some(old) = there.filter(|old| creates && old.end > now) {
            self.delta.expiry = Some(Expiry { stamp, kind, end: 0, low: old.low });
        }
        if level < Level::Five || self.delta.tombstone().stamp == stamp {
            return;
        }
        if let Some(end) = self.seen.end {
            self.delta.kept = Some(KeptExpiry { stamp, end });
        } else if let Some(deleted) = self.before.counting_yielding()
            && deleted.created.is_none()
        {
            self.delta.yielding = Some(Yielding { created: Some(stamp), ..deleted });
        }
    }

    /// All counter totals of an element, as this command has seen them.
    fn absorbed(&self, name: &(Kind, Text)) -> BTreeMap<Counter, Reset> {
        let sums = self.before.elements.get(name).into_iter().flat_map(|element| &element.sums);
        let by = self.place.stamp;
        sums.map(|(who, sum)| (*who, Reset { stamp: sum.stamp, sum: sum.sum, by })).collect()
    }

    /// Writes an element's register, which absorbs all existing counter totals.
    pub(super) fn register(&mut self, kind: Kind, name: &[u8], value: Option<Text>) {
        self.register_until(kind, name, value, 0);
    }

    /// Like `register`, with the millisecond at which the value expires.
    pub(super) fn register_until(
        &mut self,
        kind: Kind,
        name: &[u8],
        value: Option<Text>,
        until: u64,
    ) {
        let stamp = self.place.stamp;
        let name = (kind, name.to_vec());
        let resets = self.absorbed(&name);
        let (until, end) = if self.place.level == Level::Three { (until, 0) } else { (0, until) };
        let expiry = self.field_expiry(&name, end, value.is_none());
        let register = Some(Register { stamp, value, until, keeps_expiry: false });
        self.delta.elements.insert(name, Element { register, resets, ..expiry });
    }

    /// Like `register`, for a value that keeps the deadline of its field, if that has one.
    pub(super) fn register_keeping(&mut self, kind: Kind, name: &[u8], value: Text) {
        let Some(kept) = self.kept_field_expiry(name) else {
            let until = self.seen.untils.get(name).copied().unwrap_or(0);
            return self.register_until(kind, name, Some(value), until);
        };
        let (stamp, name) = (self.place.stamp, (kind, name.to_vec()));
        let register = Some(Register { stamp, value: Some(value), until: 0, keeps_expiry: true });
        let resets = self.absorbed(&name);
        let element = Element { register, resets, kept: kept.alone(), ..Element::default() };
        self.delta.elements.insert(name, element);
    }

    /// What a write records of the deadline of a visible field, from level 5.
    fn kept_field_expiry(&self, name: &[u8]) -> Option<KeptFieldExpiry> {
        let ExecContext { stamp, now, level, .. } = self.place;
        let end = self.seen.untils.get(name).copied().filter(|_| level >= Level::Five)?;
        let field = &self.before.elements[&(Kind::Hash, name.to_vec())];
        let since = field.operative_expiry(self.before.floor_at(now))?.stamp;
        Some(KeptFieldExpiry { stamp, since, end })
    }

    /// Changes the expiry of a field. The older rules write its value again.
    pub(super) fn renew(&mut self, name: &[u8], end: u64) {
        if self.place.level == Level::Three {
            let value = self.value(name).cloned();
            self.claim(Kind::Hash, false);
            return self.register_until(Kind::Hash, name, value, end);
        }
        let name = (Kind::Hash, name.to_vec());
        let mut expiry = self.field_expiry(&name, end, false);
        let ExecContext { stamp, now, level, .. } = self.place;
        if level >= Level::Six && end != 0 && self.is_counter(&name, now) {
            expiry.kept.extend(KeptFieldExpiry { stamp, since: stamp, end }.alone());
        }
        self.delta.elements.insert(name, expiry);
    }

    /// Whether a counter total contributes to a visible field.
    fn is_counter(&self, name: &(Kind, Text), now: u64) -> bool {
        let floor = self.before.floor_at(now);
        let (hiding, field) =
            (self.before.hiding(name.0, floor), self.before.elements[name].at(floor, now));
        field.sums.keys().any(|who| field.adds(*who, hiding).is_some())
    }

    /// The register that makes a field expire at `end`, which cancels the kept expiry. For 0, only
    /// an expiry that is pending is replaced.
    fn field_expiry(&self, name: &(Kind, Text), end: u64, removes: bool) -> Element {
        let ExecContext { stamp, now, level, .. } = self.place;
        let old = self.before.elements.get(name).cloned().unwrap_or_default();
        let key = self.before.with(&self.delta);
        let floor = key.floor_at(now);
        let all = [old.expiry, old.operative_expiry(key.tombstone()), old.operative_expiry(floor)];
        if end == 0 && all.into_iter().flatten().all(|expiry| expiry.end <= now) {
            return Element::default();
        }
        let (low, of_removal) = (old.expired_before(floor, now), removes && level >= Level::Five);
        let live = old.kept.values().filter(|kept| kept.end != 0);
        let cancel = |kept: &KeptFieldExpiry| KeptFieldExpiry { since: stamp, end: 0, ..*kept };
        Element {
            expiry: Some(FieldExpiry { stamp, created: None, end, low, of_removal }),
            kept: live.flat_map(|kept| cancel(kept).alone()).collect(),
            ..Element::default()
        }
    }

    /// A new field must not inherit the expiry of a removed one, nor get a kept one in flight.
    fn new_field_expiry(&self, name: &(Kind, Text)) -> Element {
        let ExecContext { stamp, now, level, .. } = self.place;
        let key = self.before.with(&self.delta);
        let old = self.before.elements.get(name).cloned().unwrap_or_default();
        let all = [key.tombstone(), key.floor_at(now)].map(|floor| old.operative_expiry(floor));
        if level < Level::Five || all.iter().flatten().any(|expiry| expiry.end > now) {
            return self.field_expiry(name, 0, false);
        }
        let deleted = key.counting_yielding().filter(|_| name.0 == Kind::Hash);
        let voided = match all[0] {
            Some(expiry) => Some(expiry).filter(|expiry| expiry.of_removal),
            None => deleted.map(|it| FieldExpiry { stamp: it.stamp, ..FieldExpiry::default() }),
        };
        let expiry = voided.map(|it| FieldExpiry { created: Some(stamp), of_removal: false, ..it });
        Element { expiry, ..Element::default() }
    }

    /// The removal of an element that no later value brings back.
    pub(super) fn remove_for_good(&mut self, name: &[u8]) {
        let stamp = self.place.stamp;
        let resets = BTreeMap::from([(PERMANENT_REMOVAL, Reset { stamp, sum: 0, by: stamp })]);
        let register = Some(Register { stamp, value: None, until: 0, keeps_expiry: false });
        let gone = Element { register, resets, ..Element::default() };
        self.delta.elements.insert((Kind::List, name.to_vec()), gone);
    }

    /// Adds to this cluster's counter total, or starts a new total if the old one no longer counts.
    fn add(&mut self, kind: Kind, name: &[u8], amount: i128) {
        let ExecContext { stamp, now, counter, .. } = self.place;
        let key = self.before.with(&self.delta);
        let floor = key.floor_at(now);
        let (hiding, name) = (key.hiding(kind, floor), (kind, name.to_vec()));
        let expiry = match self.value(&name.1) {
            Some(_) => {
                let kept = self.kept_field_expiry(&name.1).map(KeptFieldExpiry::alone);
                Element { kept: kept.unwrap_or_default(), ..Element::default() }
            }
            None => self.new_field_expiry(&name),
        };
        let old = self.before.elements.get(&name).map(|element| element.at(floor, now));
        let goes_on = old.as_ref().filter(|element| element.adds(counter, hiding).is_some());
        let sum = match goes_on.and_then(|element| element.sums.get(&counter)) {
            Some(old) => CounterTotal { stamp, sum: amounts::plus(old.sum, amount), ..*old },
            None => CounterTotal { start: stamp, stamp, sum: amount },
        };
        let sums = BTreeMap::from([(counter, sum)]);
        self.delta.elements.insert(name, Element { sums, ..expiry });
    }

    /// Sets the key's expiry to `end`; 0 means never.
    fn set_expiry(&mut self, kind: Kind, end: u64) {
        let ExecContext { stamp, now, .. } = self.place;
        let counts = self.before.counting_expiry().and(self.old_expiry());
        let low = counts.map_or(0, |old| {
            let passed = if old.end <= now { old.end } else { 0 };
            passed.max(old.low)
        });
        self.delta.expiry = Some(Expiry { stamp, kind, end, low });
    }

    /// Sets the key's expiry, or deletes the key if that time has passed.
    fn expire_at(&mut self, kind: Kind, end: i64) {
        match u64::try_from(end) {
            Ok(end) if end > self.place.now => self.set_expiry(kind, end),
            _ => self.yielding_floor(),
        }
    }
}

fn set(mut w: Writer<'_>, words: &[&[u8]]) -> Evaluation {
    let (mut only_new, mut keeps, mut end) = (false, false, None);
    match &words[3..] {
        [] => {}
        [b"NX"] => only_new = true,
        [b"KEEPTTL"] => keeps = true,
        [b"PXAT", at] => match integer(at) {
            Some(at) if at > 0 => end = Some(at as u64),
            _ => return error("ERR"),
        },
        _ => return reply_only(Answer::NoRule),
    }
    if only_new && w.exists() {
        return reply_only(Answer::Null);
    }
    let value = Some(words[2].to_vec());
    if keeps && w.seen.kind == Some(Kind::Text) {
        w.claim(Kind::Text, false);
        w.register(Kind::Text, ONLY, value);
        return w.done(Answer::Ok);
    }
    if end.is_some_and(|end| end <= w.place.now) {
        if w.exists() {
            w.yielding_floor();
        }
        return w.done(Answer::Ok);
    }
    match Form::Decimal.read(words[2]) {
        Some(_) => w.yielding_floor(),
        None => w.floor(),
    }
    // Only a zero may get the expiry that another cluster has kept.
    if Form::Decimal.read(words[2]) != Some(0.0) {
        w.delta.yielding.iter_mut().for_each(|it| it.created = Some(it.stamp));
    }
    w.claim(Kind::Text, true);
    w.register(Kind::Text, ONLY, value);
    if let Some(end) = if keeps { w.seen.end } else { end } {
        w.set_expiry(Kind::Text, end);
    }
    w.done(Answer::Ok)
}

fn get_and_set(w: Writer<'_>, words: &[&[u8]]) -> Evaluation {
    if w.is_other_than(Kind::Text) {
        return error("WRONGTYPE");
    }
    let answer = w.value(ONLY).cloned().map_or(Answer::Null, Answer::Bulk);
    Evaluation { answer, ..set(w, words) }
}

fn increment(mut w: Writer<'_>, kind: Kind, name: &[u8], amount: Option<i64>) -> Evaluation {
    if w.is_other_than(kind) {
        return error("WRONGTYPE");
    }
    let old = match w.value(name) {
        None => Some(0),
        Some(value) => integer(value),
    };
    let (Some(old), Some(amount)) = (old, amount) else { return error("ERR") };
    let Some(new) = old.checked_add(amount) else { return error("ERR") };
    let creates = !w.exists();
    w.claim(kind, creates);
    match w.seen.untils.get(name).copied().filter(|_| w.place.level == Level::Three) {
        Some(until) => w.register_until(kind, name, Some(new.to_string().into_bytes()), until),
        None => w.add(kind, name, amount.into()),
    }
    w.done(Answer::Int(new))
}

fn add_float(mut w: Writer<'_>, kind: Kind, name: &[u8], amount: &[u8]) -> Evaluation {
    if w.is_other_than(kind) {
        return error("WRONGTYPE");
    }
    let form = if kind == Kind::Scores { Form::Score } else { Form::Decimal };
    let old = w.value(name).map_or(Some(0.0), |value| form.read(value));
    let (Some(old), Some(amount)) = (old, Form::Decimal.read(amount)) else { return error("ERR") };
    let (new, creates, now) = (old + amount, !w.exists(), w.place.now);
    w.claim(kind, creates);
    let key = w.before.with(&w.delta);
    let hiding = key.hiding(kind, key.floor_at(now));
    let element = w.before.elements.get(&(kind, name.to_vec()));
    if w.place.level == Level::Three || element.is_some_and(|it| it.ignores_totals(hiding, now)) {
        w.register_keeping(kind, name, form.write(new));
    } else {
        w.add(kind, name, form.store(amount));
    }
    w.done(Answer::Bulk(Form::Decimal.write(new)))
}

fn append(mut w: Writer<'_>, tail: &[u8]) -> Evaluation {
    if w.is_other_than(Kind::Text) {
        return error("WRONGTYPE");
    }
    let mut value = w.value(ONLY).cloned().unwrap_or_default();
    value.extend_from_slice(tail);
    let len = value.len() as i64;
    let creates = !w.exists();
    w.claim(Kind::Text, creates);
    w.register(Kind::Text, ONLY, Some(value));
    w.done(Answer::Int(len))
}

/// What a DEL that finds no key writes if its script goes on to write that key.
pub fn missed_delete(before: &Key, place: ExecContext<'_>) -> Key {
    let mut w = Writer { before, place, seen: before.seen(place.now), delta: Key::default() };
    w.yielding_floor();
    w.delta
}

fn delete(mut w: Writer<'_>) -> Evaluation {
    let exists = w.exists();
    if exists {
        w.yielding_floor();
    }
    w.done(Answer::Int(i64::from(exists)))
}

fn get_and_delete(mut w: Writer<'_>) -> Evaluation {
    if w.is_other_than(Kind::Text) {
        return error("WRONGTYPE");
    }
    let Some(value) = w.value(ONLY).cloned() else { return reply_only(Answer::Null) };
    w.yielding_floor();
    w.done(Answer::Bulk(value))
}

fn get_and_expire(mut w: Writer<'_>, end: Option<i64>) -> Evaluation {
    let Some(end) = end.filter(|end| *end > 0) else { return error("ERR") };
    if w.is_other_than(Kind::Text) {
        return error("WRONGTYPE");
    }
    let Some(value) = w.value(ONLY).cloned() else { return reply_only(Answer::Null) };
    w.expire_at(Kind::Text, end);
    w.done(Answer::Bulk(value))
}

/// Writes hash fields or members. Set members have empty values.
pub(super) fn put<'a>(
    mut w: Writer<'_>,
    kind: Kind,
    elements: impl Iterator<Item = (&'a [u8], &'a [u8])>,
) -> Evaluation {
    if w.is_other_than(kind) {
        return error("WRONGTYPE");
    }
    let creates = !w.exists();
    w.claim(kind, creates);
    let mut created = 0;
    for (name, value) in elements {
        let again = w.delta.elements.contains_key(&(kind, name.to_vec()));
        created += i64::from(w.value(name).is_none() && !again);
        w.register(kind, name, Some(value.to_vec()));
    }
    w.done(Answer::Int(created))
}

/// Stores a set over itself, which deletes the key and writes every member again.
fn store_again(mut w: Writer<'_>) -> Evaluation {
    if w.is_other_than(Kind::Set) {
        return error("WRONGTYPE");
    }
    let members: Vec<Text> = w.seen.values.keys().cloned().collect();
    if members.is_empty() {
        return reply_only(Answer::Int(0));
    }
    w.floor();
    w.claim(Kind::Set, true);
    for member in &members {
        w.register(Kind::Set, member, Some(Vec::new()));
    }
    w.done(Answer::Int(members.len() as i64))
}

pub(super) fn remove(mut w: Writer<'_>, kind: Kind, names: &[&[u8]]) -> Evaluation {
    if w.is_other_than(kind) {
        return error("WRONGTYPE");
    }
    let mut removed = 0;
    for name in names {
        let again = w.delta.elements.contains_key(&(kind, name.to_vec()));
        if w.value(name).is_some() && !again {
            w.register(kind, name, None);
            removed += 1;
        }
    }
    w.done(Answer::Int(removed))
}

fn expire(mut w: Writer<'_>, end: Option<i64>) -> Evaluation {
    let Some(end) = end else { return error("ERR") };
    let Some(kind) = w.seen.kind else { return reply_only(Answer::Int(0)) };
    w.expire_at(kind, end);
    w.done(Answer::Int(1))
}

fn persist(mut w: Writer<'_>) -> Evaluation {
    let (Some(kind), Some(_)) = (w.seen.kind, w.seen.end) else {
        return reply_only(Answer::Int(0));
    };
    w.set_expiry(kind, 0);
    w.done(Answer::Int(1))
}
