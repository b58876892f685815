//! What clients see of stored rows at a time: keys and elements, without timestamps, tombstones or
//! per-cluster counter totals. For the tools that read rows outside a transaction.

use crate::commands::keys::load::{self, Item};
use crate::commands::streams::portable::portable_stream_elements;
use crate::commands::streams::rows::ENTRIES;
use bytes::Bytes;
use flotilla_model::keys::{self, RowKey};
use flotilla_model::view::{Row, Rows};
use flotilla_model::{
    Element, Floor, Head, Type, chunks, decode_element_since, decode_head_since, synced,
};
use flotilla_topology::slot::Slot;
use flotilla_topology::slot::SlotRange;
use flotilla_topology::stamp::Stamp;
use std::collections::BTreeMap;
use std::io;

/// Decides which elements of one key are visible at one time. It shows those of a
/// [partial](Key::is_partial) key too, which a tool must see in order to complete it.
#[derive(Debug, Clone, Copy)]
pub struct Visibility {
    ty: Option<Type>,
    floor: Floor,
    at_ms: u64,
}

impl Visibility {
    /// For the key with this metadata row.
    pub fn of(head: &Head, at_ms: u64) -> Visibility {
        Visibility { ty: head.ty(), floor: head.floor_at(at_ms), at_ms }
    }

    /// Whether clients see an element that was written under the type `ty`.
    pub fn shows(self, ty: Type, element: &Element) -> bool {
        self.ty == Some(ty) && element.exists_at(self.floor, self.at_ms)
    }

    /// What clients see of an element of the key's type.
    pub fn item(self, name: Bytes, mut element: Element) -> Option<Item> {
        element.expire(self.at_ms);
        let expires_ms = element.deadline(self.floor, self.at_ms);
        element.value(self.floor).map(|value| Item { name, value, expires_ms })
    }
}

/// The rows of a group, read at one time.
pub struct Visible<'r> {
    /// The rows.
    pub rows: &'r dyn Rows,
    /// The time, in milliseconds since 1970.
    pub at_ms: u64,
    /// The timestamp of the rows that were written before sync was enabled.
    unstamped: Stamp,
}

/// A key that has a type. It may be hidden, or have no visible element.
#[derive(Debug, Clone)]
pub struct Key {
    /// The slot under which its rows are stored.
    pub slot: Slot,
    /// Its name.
    pub name: Bytes,
    /// Its type.
    pub ty: Type,
    /// Its metadata row.
    pub head: Head,
    /// The key tombstone or passed expiry that hides its older writes.
    pub floor: Floor,
}

impl Key {
    /// Whether an in-place restore has written only some of its pieces.
    pub fn is_partial(&self) -> bool {
        load::marks_partial(&self.head)
    }

    /// Whether it was deleted, has expired as a whole, or is partial.
    pub fn is_hidden(&self) -> bool {
        match self.ty {
            Type::String => !self.head.string.exists(self.floor),
            _ if self.is_partial() => true,
            _ => self.head.claim.is_none_or(|claim| self.floor.hides(claim.stamp)),
        }
    }

    /// What clients see of one of its elements, whose own expiry is judged at `at_ms`.
    pub fn item(&self, name: Bytes, element: Element, at_ms: u64) -> Option<Item> {
        Visibility { ty: Some(self.ty), floor: self.floor, at_ms }.item(name, element)
    }
}

impl<'r> Visible<'r> {
    /// Reads rows at a time that is not before any of their writes.
    pub fn at(rows: &'r dyn Rows, at_ms: u64) -> io::Result<Visible<'r>> {
        Ok(Visible { rows, at_ms, unstamped: synced::unstamped(rows)? })
    }

    fn decode_key(&self, slot: Slot, name: Bytes, value: &Bytes) -> io::Result<Option<Key>> {
        let head = decode_head_since(value, self.unstamped).map_err(io::Error::other)?;
        let floor = head.floor_at(self.at_ms);
        Ok(head.ty().map(|ty| Key { slot, name, ty, head, floor }))
    }

    /// One key.
    pub fn key(&self, slot: Slot, name: &Bytes) -> io::Result<Option<Key>> {
        let value = self.rows.get(&keys::head(slot, name))?;
        value.map_or(Ok(None), |value| self.decode_key(slot, name.clone(), &value))
    }

    /// All keys, by slot and name.
    pub fn keys(&self) -> impl Iterator<Item = io::Result<Key>> {
        self.keys_in(SlotRange::ALL)
    }

    /// The keys of some slots, in the same order.
    pub fn keys_in(&self, slots: SlotRange) -> impl Iterator<Item = io::Result<Key>> {
        let decode = move |(row, value): Row| match keys::decode(&row).map_err(io::Error::other)? {
            RowKey::Head { slot, key } => self.decode_key(slot, key, &value),
            _ => Ok(None),
        };
        let rows = self.rows.scan(keys::of_slots(keys::HEAD, slots), false);
        rows.filter_map(move |row| row.and_then(decode).transpose())
    }

    /// The value of a key, if it is a visible string.
    pub fn string(&self, key: &Key) -> io::Result<Option<Bytes>> {
        match key.ty {
            Type::String => {
                chunks::read_string(self.rows, key.slot, &key.name, &key.head, key.floor)
            }
            _ => Ok(None),
        }
    }

    fn item(&self, key: &Key, (name, value): Row, at_ms: u64) -> io::Result<Option<Item>> {
        Ok(key.item(name, self.decode_element(&value)?, at_ms))
    }

    fn decode_element(&self, value: &Bytes) -> io::Result<Element> {
        decode_element_since(value, self.unstamped).map_err(io::Error::other)
    }

    /// The stored state of an element, empty if it has no row.
    pub fn element(&self, key: &Key, name: &Bytes) -> io::Result<Element> {
        let value = self.rows.get(&keys::element(key.slot, &key.name, key.ty, name))?;
        value.map_or(Ok(Element::default()), |value| self.decode_element(&value))
    }

    /// The visible elements of a key, in order. A list's elements are named by their positions.
    pub fn elements<'a>(&'a self, key: &'a Key) -> impl Iterator<Item = io::Result<Item>> {
        self.elements_under(key, &[])
    }

    /// Those of them whose names begin with `start`.
    pub fn elements_under<'a>(
        &'a self,
        key: &'a Key,
        start: &[u8],
    ) -> impl Iterator<Item = io::Result<Item>> + use<'a, 'r> {
        let range = keys::elements_under(key.slot, &key.name, key.ty, start);
        let prefix = range.start.len() - start.len();
        let has_any = key.ty.has_elements() && !key.is_hidden();
        let decode =
            move |(row, value): Row| self.item(key, (row.slice(prefix..), value), self.at_ms);
        let rows = has_any.then(|| self.rows.scan(range, false));
        rows.into_iter().flatten().filter_map(move |row| row.and_then(decode).transpose())
    }
}

/// The elements of a key as a restore or an RDB file takes them. They are the visible ones, except
/// that a consumer group's progress does not depend on which cluster wrote an entry.
pub struct Portable<'a> {
    visible: &'a Visible<'a>,
    key: &'a Key,
    /// What replaces the elements before a stream's entries.
    replaced: Option<BTreeMap<Bytes, Bytes>>,
}

impl<'a> Portable<'a> {
    /// Prepares to read a key.
    pub fn of(visible: &'a Visible<'a>, key: &'a Key) -> io::Result<Portable<'a>> {
        let Key { slot, name, head, .. } = key;
        let replaced = match key.ty == Type::Stream && !key.is_hidden() {
            true => portable_stream_elements(visible.rows, (*slot, name, head), visible.at_ms)?,
            false => None,
        };
        Ok(Portable { visible, key, replaced })
    }

    /// The elements whose names begin with `start`, in order.
    pub fn under(&self, start: &[u8]) -> Box<dyn Iterator<Item = io::Result<Item>> + '_> {
        let Some(replaced) = self.replaced.as_ref().filter(|_| !start.starts_with(ENTRIES)) else {
            return Box::new(self.visible.elements_under(self.key, start));
        };
        let entries = start.is_empty().then(|| self.visible.elements_under(self.key, ENTRIES));
        let start = Bytes::copy_from_slice(start);
        let others = replaced
            .range(start.clone()..)
            .take_while(move |(name, _)| name.starts_with(&start))
            .map(|(name, value)| Item { name: name.clone(), value: value.clone(), expires_ms: 0 });
        Box::new(others.map(io::Result::Ok).chain(entries.into_iter().flatten()))
    }
}
