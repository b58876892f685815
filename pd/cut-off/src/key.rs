//! One key: its stored rows, and the contents that a client sees.

use bytes::Bytes;
use flotilla_eval::visible::Visibility;
use flotilla_model::types::{ClientValue, stream};
use flotilla_model::{Effect, Element, Head, Type};
use flotilla_topology::stamp::{Hlc, Stamp};
use ring::digest::{Context, SHA256};
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

/// The name of a string's only element.
static NO_NAME: Bytes = Bytes::new();

/// A hash of byte strings. Files and journals store it, so it must not change.
pub(super) fn digest<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> u128 {
    let mut context = Context::new(&SHA256);
    for part in parts {
        context.update(&(part.len() as u64).to_be_bytes());
        context.update(part);
    }
    u128::from_be_bytes(*context.finish().as_ref().first_chunk().expect("SHA-256 has 32 bytes"))
}

/// A fast hash, which must not be stored.
pub(super) fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// A hash of the part of an element that a move to a key of any type keeps.
pub(super) fn payload(ty: Option<Type>, name: &Bytes, item: &Item) -> u64 {
    match ty {
        Some(Type::Set | Type::SortedSet) => hash(std::slice::from_ref(name)),
        None | Some(Type::String | Type::Hash | Type::List | Type::Stream) => {
            hash(item.value.as_slice())
        }
    }
}

/// All rows of a key, including hidden ones.
#[derive(Debug, Default)]
pub(super) struct KeyRows {
    pub(super) head: Head,
    /// The time of a write or delete since the save that only the group's log may show.
    pub(super) logged: Hlc,
    elements: BTreeMap<(Type, Bytes), Element>,
}

impl KeyRows {
    pub(super) fn add(&mut self, row: Effect) {
        match row {
            Effect::Head { head, .. } => self.head = head,
            Effect::Element { ty, name, element, .. } => {
                drop(self.elements.insert((ty, name), element))
            }
        }
    }

    /// The string and all elements, with their types and names.
    pub(super) fn elements(&self) -> impl Iterator<Item = (Type, &Bytes, &Element)> {
        let elements = self.elements.iter().map(|((ty, name), element)| (*ty, name, element));
        std::iter::once((Type::String, &NO_NAME, &self.head.string)).chain(elements)
    }

    pub(super) fn element(&self, ty: Type, name: &Bytes) -> Option<&Element> {
        match ty.has_elements() {
            true => self.elements.get(&(ty, name.clone())),
            false => Some(&self.head.string),
        }
    }

    pub(super) fn visible(&self, now_ms: u64) -> impl Iterator<Item = (Type, &Bytes, &Element)> {
        let visibility = Visibility::of(&self.head, now_ms);
        self.elements().filter(move |(ty, _, it)| visibility.shows(*ty, it))
    }

    pub(super) fn exists(&self, now_ms: u64) -> bool {
        self.visible(now_ms).next().is_some()
    }

    pub(super) fn stamps(&self) -> impl Iterator<Item = Stamp> {
        self.head.key_write_stamps().chain(self.elements().flat_map(|(_, _, it)| it.write_stamps()))
    }

    /// The time of the last write or delete of which a row is left.
    pub(super) fn latest(&self) -> Hlc {
        self.stamps().max().unwrap_or_default().hlc
    }

    /// Identifies the visible writes, so that writing the same value again changes it, and garbage
    /// collection does not. It is 0 for a key that does not exist.
    pub(super) fn version(&self, now_ms: u64) -> u128 {
        let floor = self.head.floor_at(now_ms);
        let expires = self.head.deadline(now_ms).unwrap_or(0).to_be_bytes();
        let each = self.visible(now_ms).map(|(ty, name, element)| {
            let floor = element.floor_at(floor, now_ms);
            let renewal = element.standing_expiry(floor).filter(|it| it.at > now_ms);
            let expires =
                renewal.map_or(expires.to_vec(), |it| [expires, it.at.to_be_bytes()].concat());
            let Stamp { hlc, cluster } = element.visible_stamp(floor).unwrap_or_default();
            let value = element.value(floor).unwrap_or_default();
            digest([&name[..], &value, &hlc.0.to_be_bytes(), &[cluster.0, ty.number()], &expires])
        });
        each.fold(0, u128::wrapping_add)
    }

    pub(super) fn contents(&self, now_ms: u64) -> Contents {
        if !self.exists(now_ms) {
            return Contents::default();
        }
        let visibility = Visibility::of(&self.head, now_ms);
        let items = self.visible(now_ms).filter_map(|(ty, name, element)| {
            let name = match ty {
                Type::Stream => entry_name(&stream::entry_id(name)?)?,
                Type::String | Type::Hash | Type::List | Type::Set | Type::SortedSet => {
                    name.clone()
                }
            };
            let shown = visibility.item(name, element.clone())?;
            let value = arguments(ty, shown.value);
            Some((shown.name, Item { value, expires_ms: shown.expires_ms }))
        });
        let expires_ms = self.head.deadline(now_ms).unwrap_or(0);
        Contents { ty: self.head.ty(), items: items.collect(), expires_ms }
    }
}

/// A stream ID with leading zeros, so that it sorts as the stream does.
pub(super) fn entry_name(id: &str) -> Option<Bytes> {
    let (ms, sequence) = id.split_once('-')?;
    let (ms, sequence): (u64, u64) = (ms.parse().ok()?, sequence.parse().ok()?);
    Some(format!("{ms:020}-{sequence:020}").into())
}

/// The inverse of [`entry_name`].
pub(super) fn entry_id(name: &[u8]) -> Bytes {
    let name = String::from_utf8_lossy(name);
    let numbers = name.split('-').map(|number| number.parse().unwrap_or(0_u64).to_string());
    numbers.collect::<Vec<_>>().join("-").into()
}

/// A stored value as the arguments of the command that writes it.
pub(super) fn arguments(ty: Type, value: Bytes) -> Vec<Bytes> {
    match ty.client_value(&value).unwrap_or(ClientValue::Bytes(value)) {
        ClientValue::Empty => Vec::new(),
        ClientValue::Bytes(bytes) => vec![bytes],
        ClientValue::Score(score) => vec![score.to_string().into()],
        ClientValue::Fields(words) => words,
    }
}

/// A string or an element.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Item {
    /// See [`arguments`].
    pub(super) value: Vec<Bytes>,
    /// The expiry of a hash field; 0 for never.
    pub(super) expires_ms: u64,
}

/// What a client sees of a key. The default is a key that does not exist.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Contents {
    pub(super) ty: Option<Type>,
    pub(super) items: BTreeMap<Bytes, Item>,
    /// 0 for never.
    pub(super) expires_ms: u64,
}

impl Contents {
    /// Omits the positions in a list, since a new push gets a new position.
    pub(super) fn digest(&self) -> u64 {
        let start =
            digest([&[self.ty.map_or(0, Type::number)][..], &self.expires_ms.to_be_bytes()]);
        let all = self.items.iter().fold(start, |before, (name, item)| {
            let name = if self.ty.is_some_and(Type::has_positions) { &NO_NAME } else { name };
            let (before, expires) = (before.to_be_bytes(), item.expires_ms.to_be_bytes());
            digest(
                [&before[..], name, &expires]
                    .into_iter()
                    .chain(item.value.iter().map(|it| &it[..])),
            )
        });
        all as u64
    }
}
