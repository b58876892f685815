//! Converts the node's entries, effects and replies to the checker's own types, and does nothing
//! else.

use super::field_expiry::{FieldExpiry, KeptFieldExpiry};
use super::history::{Entry as PlainEntry, KeyUpdate};
use super::judge::Written;
use super::local::Answer;
use super::plain::{
    Counter, CounterTotal, Element, Expiry, Key, KeyTombstone, Kind, ONLY, PERMANENT_REMOVAL,
    Register, Reset, Stamp, Text, TypeRegister,
};
use super::yielding::{KeptExpiry, Yielding};
use bytes::Bytes;
use flotilla_base::codec::Decoder;
use flotilla_group::sync::cursor::Cursor;
use flotilla_model::entry::{Entry, Header, RowOp};
use flotilla_model::keys::{self, RowKey};
use flotilla_model::{Effect, Parts, Type};
use flotilla_protocol::command::{Command, Id};
use flotilla_protocol::resp::Reply;
use flotilla_topology::ids::{GroupId, Origin};
use flotilla_topology::stamp;
use std::collections::BTreeSet;

const READABLE: &str = "what the simulation writes is readable";

fn plain_stamp(stamp: stamp::Stamp) -> Stamp {
    Stamp { clock: stamp.hlc.0, cluster: stamp.cluster.0 }
}

/// The counter id of a cluster incarnation.
pub fn counter(origin: Origin) -> Counter {
    (origin.cluster.0, origin.incarnation.0)
}

fn kind(ty: Type) -> Kind {
    match ty {
        Type::String => Kind::Text,
        Type::Hash => Kind::Hash,
        Type::Set => Kind::Set,
        Type::SortedSet => Kind::Scores,
        Type::List => Kind::List,
        Type::Stream => Kind::Stream,
    }
}

fn element(from: &flotilla_model::Element) -> Element {
    let register = from.register.as_ref().map(|register| Register {
        stamp: plain_stamp(register.stamp),
        value: register.value.as_ref().map(|value| value.to_vec()),
        until: if register.has_moved_expiry() { 0 } else { register.expires_ms },
        keeps_expiry: register.has_moved_expiry(),
    });
    let sums = from.sums.iter().map(|sum| {
        let (start, stamp) = (plain_stamp(sum.start), plain_stamp(sum.stamp));
        (counter(sum.slot), CounterTotal { start, stamp, sum: sum.sum })
    });
    // The other resets of cluster 0 store expiries and tombstones.
    let is_reset = |who: Counter| who.0 != 0 || who == PERMANENT_REMOVAL;
    let resets = from.resets.iter().filter(|reset| is_reset(counter(reset.slot))).map(|reset| {
        let (stamp, by) = (plain_stamp(reset.stamp), plain_stamp(reset.by));
        (counter(reset.slot), Reset { stamp, sum: reset.sum, by })
    });
    let expiry = from.expiry().map(|it| FieldExpiry {
        stamp: plain_stamp(it.stamp),
        created: (it.written != it.stamp).then(|| plain_stamp(it.written)),
        end: it.at,
        low: it.low,
        of_removal: it.is_of_removal(),
    });
    let kept = from.kept_expiries().flat_map(|it| {
        let (stamp, since) = (plain_stamp(it.stamp), plain_stamp(it.since));
        KeptFieldExpiry { stamp, since, end: it.at }.alone()
    });
    Element {
        register,
        sums: sums.collect(),
        resets: resets.collect(),
        expiry,
        kept: kept.collect(),
    }
}

fn head(from: &flotilla_model::Head) -> Key {
    let firm = from.yielding().map_or(from.floor, |it| it.firm);
    let mut key = Key {
        claim: from.claim.map(|c| TypeRegister { stamp: plain_stamp(c.stamp), kind: kind(c.ty) }),
        floor: KeyTombstone { stamp: plain_stamp(firm.stamp), inclusive: firm.inclusive },
        yielding: from.yielding().map(|it| Yielding {
            stamp: plain_stamp(it.stamp),
            created: it.write_without_expiry.map(plain_stamp),
        }),
        kept: from.kept_expiry().map(|it| KeptExpiry { stamp: plain_stamp(it.stamp), end: it.at }),
        expiry: from.expiry_register().map(|e| Expiry {
            stamp: plain_stamp(e.stamp),
            kind: kind(e.ty),
            end: e.at,
            low: e.low,
        }),
        ..Key::default()
    };
    let string = element(&from.string);
    if string != Element::default() {
        key.elements.insert((Kind::Text, ONLY.to_vec()), string);
    }
    key
}

fn update(effect: &Effect) -> KeyUpdate {
    let mut expired_ms = 0;
    let delta = match effect {
        Effect::Head { head: from, .. } => head(from),
        Effect::Element { ty, name, element: from, .. } => {
            expired_ms = from.expiry().filter(|it| it.passed).map_or(0, |it| it.at);
            let passed = from.kept_expiries().filter(|it| it.passed);
            expired_ms = passed.map(|it| it.at).fold(expired_ms, u64::max);
            let tombstone = from.register.as_ref().filter(|it| it.value.is_none());
            expired_ms = expired_ms.max(tombstone.map_or(0, |it| it.expires_ms));
            let mut key = Key::default();
            key.elements.insert((kind(*ty), name.to_vec()), element(from));
            key
        }
    };
    let written = Written { delta, expired_ms, ..Written::default() };
    KeyUpdate { key: effect.key().to_vec(), slot: effect.slot().0, written }
}

/// Converts the rows of a full sync.
pub fn rows(wire: &[Bytes]) -> Vec<KeyUpdate> {
    let effect = |bytes| Effect::from_wire(&mut Decoder::shared(bytes)).expect(READABLE);
    wire.iter().map(|bytes| update(&effect(bytes))).collect()
}

/// The header of an entry.
pub fn entry(index: u64, header: &Header) -> PlainEntry {
    let (first, last) = (plain_stamp(header.first), plain_stamp(header.last));
    PlainEntry { index, first, last, clock: header.clock.0 }
}

/// An entry's writes, grouped by key.
pub fn writes(entry: &Entry) -> Vec<KeyUpdate> {
    let mut all: Vec<KeyUpdate> = Vec::new();
    for op in &entry.ops {
        let RowOp::Put { key, value, parts } = op else { continue };
        let effect = flotilla_model::effect_of(entry.header.origin, key, value, Parts(*parts));
        let Some(effect) = effect.expect(READABLE) else { continue };
        let mut incoming = update(&effect);
        let written = &mut incoming.written;
        match keys::decode(key).expect(READABLE) {
            RowKey::Head { .. } => {
                let head = flotilla_model::decode_head(value).expect(READABLE);
                written.holds.insert((Kind::Text, ONLY.to_vec()), holds(&head.string));
                written.lacks_yielding = head.yielding().is_none();
            }
            RowKey::Element { ty, name, .. } => {
                let element = flotilla_model::decode_element(value).expect(READABLE);
                written.holds.insert((kind(ty), name.to_vec()), holds(&element));
            }
            // The base row of a HyperLogLog has no totals.
            _ => {}
        }
        match all.iter_mut().find(|update| update.key == incoming.key) {
            Some(update) => {
                update.written.delta.join(&incoming.written.delta);
                update.written.holds.append(&mut incoming.written.holds);
                update.written.lacks_yielding |= incoming.written.lacks_yielding;
            }
            None => all.push(incoming),
        }
    }
    all
}

/// The counters that have a total in a row.
fn holds(element: &flotilla_model::Element) -> BTreeSet<Counter> {
    element.sums.iter().map(|sum| counter(sum.slot)).collect()
}

/// The cursor that an entry moves, if it moves one: which source group, and to which index.
pub fn cursor(entry: &Entry) -> Option<(GroupId, u64)> {
    entry.ops.iter().find_map(|op| match op {
        RowOp::Put { key, value, .. } if key.first() == Some(&keys::CURSOR) => {
            let RowKey::Cursor { group, .. } = keys::decode(key).expect(READABLE) else {
                return None;
            };
            Some((group, Cursor::decode(value).expect(READABLE).position.index))
        }
        _ => None,
    })
}

/// Whether an entry writes any key.
pub fn touches_keys(entry: &Entry) -> bool {
    let is_key = |key: &Bytes| matches!(key.first(), Some(&keys::HEAD | &keys::ELEMENT));
    entry.ops.iter().any(|op| match op {
        RowOp::Put { key, .. } | RowOp::Delete { key } => is_key(key),
        RowOp::DeleteRange { from, .. } => is_key(from),
        RowOp::Message(_) => false,
    })
}

pub fn answer(reply: &Reply) -> Answer {
    match reply {
        Reply::Ok => Answer::Ok,
        Reply::Simple(line) if line == "OK" => Answer::Ok,
        Reply::Null => Answer::Null,
        Reply::Int(number) => Answer::Int(*number),
        Reply::Bulk(bytes) => Answer::Bulk(bytes.to_vec()),
        Reply::Array(items) => Answer::List(items.iter().map(answer).collect()),
        Reply::Double(number) => Answer::Bulk(number.to_string().into_bytes()),
        Reply::Error(line) => {
            let code: Option<&[u8]> = line.split(|byte| *byte == b' ').next();
            Answer::Error(code.unwrap_or_default().to_vec())
        }
        other => Answer::Bulk(format!("{other:?}").into()),
    }
}

/// The words of a command. For a script they are its name, its declared key and its steps.
pub fn command(command: &Command) -> Vec<Text> {
    let args = match (command.spec.id, &command.args[..]) {
        (Id::Eval, [name, _body, _count, rest @ .., _seal]) => {
            [std::slice::from_ref(name), rest].concat()
        }
        (_, args) => args.to_vec(),
    };
    args.iter().map(|arg| arg.to_vec()).collect()
}
