//! Effects: the change that a write made to one row, as a CRDT delta that any cluster can merge.
//!
//! An effect is a row reduced to the parts that an entry wrote. It carries state rather than
//! differences, so applying it is a join, and applying it twice changes nothing.

use crate::chunks::{self, Role, Version, base_row};
use crate::element::expiry::ElementExpiry;
use crate::element::reserved::{KEY_EXPIRY, TOMBSTONE};
use crate::element::{Element, KeptFieldExpiry};
use crate::head::Head;
use crate::keys::{self, RowKey};
use crate::row::{decode_element, decode_head, decode_shipped_head, encode_element, encode_head};
use crate::staged::{Install, WriteId, decode_piece};
use crate::types::stream::is_of_shared_group;
use crate::{Parts, Type};
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder};
use flotilla_topology::ids::{ClusterId, Origin};
use flotilla_topology::policy::FormatLevel;
use flotilla_topology::slot::Slot;
use flotilla_topology::stamp::Stamp;

/// The portable part of a row that was written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// A change to a key's metadata row.
    Head {
        slot: Slot,
        key: Bytes,
        /// The parts that were written, the rest empty.
        head: Head,
    },
    /// On an element or, with the type string, on a [chunk](Effect::chunk) of a large string or a
    /// [row of a large write](Effect::staged).
    Element {
        slot: Slot,
        key: Bytes,
        /// The type that the element belongs to.
        ty: Type,
        /// The element's name within the key.
        name: Bytes,
        /// The parts that were written, the rest empty.
        element: Element,
    },
}

const KIND_HEAD: u8 = 1;
const KIND_ELEMENT: u8 = 2;
// Kind 3 is a `ShippedMessage`, and kinds 4 and 6 belong to `sync::home` in the group crate.
const KIND_CHUNK: u8 = 5;
/// An element of a shared consumer group. Releases below format level 4 would store it as any other
/// element and misread it, but they refuse this kind.
const KIND_GROUP_ELEMENT: u8 = 7;
/// A piece or the commit of a large write: its row key and value. Format level 4.
const KIND_STAGED: u8 = 8;

/// The effect of a row write in an entry of `origin`, or `None` for local maintenance. Parts or row
/// kinds that this release cannot ship are an error: skipping them would lose the write.
pub fn effect_of(
    origin: Origin,
    row_key: &[u8],
    row_value: &Bytes,
    parts: Parts,
) -> Result<Option<Effect>, DecodeError> {
    if parts.is_none() {
        return Ok(None);
    }
    let unknown = |expected| Err(DecodeError { expected, offset: 0 });
    if !Parts::ALL.contains(parts) {
        return unknown("parts of a row that this release knows");
    }
    let of_head = |slot, key| {
        let head = head_delta(decode_head(row_value)?, origin, parts);
        Ok::<_, DecodeError>((!head.is_empty()).then_some(Effect::Head { slot, key, head }))
    };
    Ok(match keys::decode(row_key)? {
        RowKey::Head { slot, key } => of_head(slot, key)?,
        RowKey::Element { slot, key, ty, name } => {
            let element = element_delta(decode_element(row_value)?, origin, parts);
            (!element.is_empty()).then_some(Effect::Element { slot, key, ty, name, element })
        }
        RowKey::Other { kind: keys::CHUNK } => {
            let (slot, key, name) = chunks::decode_row(row_key)?;
            match chunks::parse_name(&name) {
                Some(base_row::CHUNK) => of_head(slot, key)?,
                _ => Some(chunk_effect(slot, key, name, row_value.clone())),
            }
        }
        RowKey::Other { kind: keys::PIECE | keys::INSTALL } => {
            Some(staged_effect(Bytes::copy_from_slice(row_key), row_value.clone())?)
        }
        _ => return unknown("a kind of row that this release can ship"),
    })
}

/// A chunk has no timestamp of its own: it counts only with the metadata effect before it.
fn chunk_effect(slot: Slot, key: Bytes, name: Bytes, chunk: Bytes) -> Effect {
    Effect::Element { slot, key, ty: Type::String, name, element: Element::of(Stamp::ZERO, chunk) }
}

/// As [`unchecked_staged_effect`], after decoding the changes of a piece.
fn staged_effect(row: Bytes, value: Bytes) -> Result<Effect, DecodeError> {
    if row.first() == Some(&keys::PIECE) {
        decode_piece(&value)?;
    }
    unchecked_staged_effect(row, value)
}

/// A piece has no key and no timestamp: it counts only with its commit.
fn unchecked_staged_effect(row: Bytes, value: Bytes) -> Result<Effect, DecodeError> {
    let (slot, key, stamp) = if row.first() == Some(&keys::INSTALL) {
        let install = Install::decode(&value)?;
        if install.row() != row || install.next != 0 {
            return Err(DecodeError { expected: "the commit of a large write", offset: 0 });
        }
        (install.staged.id.slot, install.key, install.stamp)
    } else {
        let (id, _) = WriteId::of_piece(&row)?;
        (id.slot, Bytes::new(), Stamp::ZERO)
    };
    let element = Element::of(stamp, value);
    Ok(Effect::Element { slot, key, ty: Type::String, name: row, element })
}

fn head_delta(head: Head, origin: Origin, parts: Parts) -> Head {
    let role = if parts.contains(Parts::WHOLE) { Role::Whole } else { Role::Written };
    let written = head.chunked().filter(|_| parts.contains(Parts::REGISTER));
    let versions = written.map(|version| Version { role, ..*version }).into_iter().collect();
    let expiry = head.expiry_register();
    let Head { claim, floor, expiry: _, string, versions: _, count: _, expiring: _, forgotten: _ } =
        head;
    Head {
        claim: claim.filter(|_| parts.contains(Parts::CLAIM)),
        floor: if parts.contains(Parts::FLOOR) { floor } else { Default::default() },
        expiry: expiry.filter(|_| parts.contains(Parts::EXPIRY)),
        string: element_delta(string, origin, parts),
        versions,
        count: None,
        expiring: Default::default(),
        forgotten: 0,
    }
}

/// Reduces an element to the written `parts`. Only the resets made by the register's own command
/// are kept: the others are shipped with the effects of their commands. A yielding key tombstone
/// takes all of them along, since it hides less without them.
fn element_delta(element: Element, origin: Origin, parts: Parts) -> Element {
    let Element { register, mut resets, mut sums } = element;
    let register = register.filter(|_| parts.contains(Parts::REGISTER));
    let has = |part| parts.contains(part);
    let has_tombstone = (has(Parts::FLOOR) || has(Parts::NO_EXPIRY))
        && resets.iter().any(|reset| reset.slot == TOMBSTONE);
    resets.retain(|reset| match (reset.slot, KeptFieldExpiry::of(reset)) {
        (TOMBSTONE, _) => has_tombstone,
        (KEY_EXPIRY, _) => has(Parts::KEPT),
        (_, Some(kept)) if kept.at == 0 => has(Parts::EXPIRY),
        (_, Some(kept)) => has(Parts::KEPT) && kept.stamp.cluster == origin.cluster,
        _ if ElementExpiry::of(reset).is_some() => has(Parts::EXPIRY),
        _ if has_tombstone && Element::is_of_total(reset) => true,
        _ => register.as_ref().is_some_and(|register| register.stamp == reset.by),
    });
    sums.retain(|sum| parts.contains(Parts::SUM) && sum.slot == origin);
    let mut delta = Element { register, resets, sums };
    delta.keep_written_layer();
    delta
}

impl Effect {
    /// Whether it carries a value or a counter, and not only a removal or an expiry.
    pub fn adds_data(&self) -> bool {
        let element = self.element();
        element.register.as_ref().is_some_and(|it| it.value.is_some()) || !element.sums.is_empty()
    }

    /// The element, or the string of a metadata row.
    pub fn element(&self) -> &Element {
        let (Effect::Head { head: Head { string: element, .. }, .. }
        | Effect::Element { element, .. }) = self;
        element
    }

    /// The timestamps of the writes in the row.
    pub fn write_stamps(&self) -> impl Iterator<Item = Stamp> {
        let head = if let Effect::Head { head, .. } = self { Some(head) } else { None };
        head.into_iter().flat_map(Head::key_write_stamps).chain(self.element().write_stamps())
    }

    /// The slot that decides which group it belongs to.
    pub fn slot(&self) -> Slot {
        match self {
            Effect::Head { slot, .. } | Effect::Element { slot, .. } => *slot,
        }
    }

    /// The key that the effect changes.
    pub fn key(&self) -> &Bytes {
        match self {
            Effect::Head { key, .. } | Effect::Element { key, .. } => key,
        }
    }

    /// The origin, index and bytes of a chunk of a large string, if the effect is one.
    pub fn chunk(&self) -> Option<(ClusterId, u32, &Bytes)> {
        let Effect::Element { ty: Type::String, name, element, .. } = self else { return None };
        let (origin, index) = chunks::parse_name(name)?;
        let chunk = element.register.as_ref()?.value.as_ref()?;
        (*element == Element::of(Stamp::ZERO, chunk.clone())).then_some((origin, index, chunk))
    }

    /// The row key and value of a piece or commit of a large write, if the effect is one. A
    /// piece's changes are checked once, by [`effect_of`] or [`Effect::from_wire`].
    pub fn staged(&self) -> Option<(&Bytes, &Bytes)> {
        let Effect::Element { ty: Type::String, name, element, .. } = self else { return None };
        let value = element.register.as_ref()?.value.as_ref()?;
        (unchecked_staged_effect(name.clone(), value.clone()).ok()? == *self)
            .then_some((name, value))
    }

    /// Whether an encoded effect is [staged](Effect::staged).
    pub fn is_staged(wire: &[u8]) -> bool {
        wire.first() == Some(&KIND_STAGED)
    }

    /// The row key and value of an encoded effect that is [staged](Effect::staged), unchecked.
    pub fn staged_in(wire: &Bytes) -> Option<(Bytes, Bytes)> {
        let mut input = Decoder::shared(wire);
        input.u8().ok().filter(|kind| *kind == KIND_STAGED)?;
        Some((input.bytes(usize::MAX).ok()?, input.bytes(usize::MAX).ok()?))
    }

    /// The format level that a cluster needs in order to store it.
    pub fn level(&self) -> FormatLevel {
        let (element, needs_two) = match self {
            Effect::Head { head, .. } => {
                let is_stream = head.ty() == Some(Type::Stream)
                    || head.expiry.is_some_and(|it| it.ty == Type::Stream);
                (&head.string, is_stream || !head.versions.is_empty())
            }
            Effect::Element { ty: Type::Stream, name, .. } if is_of_shared_group(name) => {
                return FormatLevel::FOUR;
            }
            Effect::Element { .. } if self.staged().is_some() => return FormatLevel::FOUR,
            Effect::Element { ty, element, .. } => {
                (element, matches!(ty, Type::Stream | Type::String))
            }
        };
        element.level().max(if needs_two { FormatLevel::TWO } else { FormatLevel::ONE })
    }

    /// The highest timestamp in the effect. The receiver's clock must advance at least this far.
    pub fn max_stamp(&self) -> Stamp {
        match self {
            Effect::Head { head, .. } => head.max_stamp(),
            Effect::Element { element, .. } => element.max_stamp(),
        }
    }

    /// Appends the wire format: kind, slot, key, an element's type and name or a chunk's name, and
    /// the row value.
    pub fn to_wire(&self, out: &mut Encoder) {
        if let Some((origin, index, chunk)) = self.chunk() {
            out.put_u8(KIND_CHUNK);
            out.put_slot(self.slot());
            out.put_bytes(self.key());
            out.put_raw(&chunks::name(origin, index));
            return out.put_bytes(chunk);
        }
        if let Some((row, value)) = self.staged() {
            out.put_u8(KIND_STAGED);
            out.put_bytes(row);
            return out.put_bytes(value);
        }
        match self {
            Effect::Head { slot, key, head } => {
                out.put_u8(KIND_HEAD);
                out.put_slot(*slot);
                out.put_bytes(key);
                out.put_bytes(&encode_head(head));
            }
            Effect::Element { slot, key, ty, name, element } => {
                let is_shared = *ty == Type::Stream && is_of_shared_group(name);
                out.put_u8(if is_shared { KIND_GROUP_ELEMENT } else { KIND_ELEMENT });
                out.put_slot(*slot);
                out.put_bytes(key);
                out.put_u8(ty.number());
                out.put_bytes(name);
                out.put_bytes(&encode_element(element));
            }
        }
    }

    /// Reads what [`Effect::to_wire`] wrote.
    pub fn from_wire(input: &mut Decoder<'_>) -> Result<Effect, DecodeError> {
        let unknown = input.error("a kind of effect that this release knows");
        let kind = input.u8()?;
        if kind == KIND_STAGED {
            return staged_effect(input.bytes(usize::MAX)?, input.bytes(usize::MAX)?);
        }
        let slot = input.slot()?;
        let key = input.bytes(usize::MAX)?;
        match kind {
            KIND_HEAD => {
                let mut head = decode_shipped_head(&input.bytes(usize::MAX)?)?;
                head.count = None; // a count means nothing in another cluster
                head.expiring = Default::default();
                Ok(Effect::Head { slot, key, head })
            }
            KIND_ELEMENT | KIND_GROUP_ELEMENT => {
                let number = input.u8()?;
                let ty = Type::from_number(number).ok_or(unknown)?;
                let name = input.bytes(usize::MAX)?;
                let element = decode_element(&input.bytes(usize::MAX)?)?;
                let effect = Effect::Element { slot, key, ty, name, element };
                match effect.staged() {
                    Some((row, value)) => staged_effect(row.clone(), value.clone()),
                    None => Ok(effect),
                }
            }
            KIND_CHUNK => {
                let name = chunks::name(ClusterId(input.u8()?), input.u32()?);
                Ok(chunk_effect(slot, key, name.to_vec().into(), input.bytes(usize::MAX)?))
            }
            _ => Err(unknown),
        }
    }
}
