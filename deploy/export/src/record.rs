//! The records of an export, and their columns. Both file formats have the same ones.

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use flotilla_eval::load::Item;
use flotilla_eval::visible::Key;
use flotilla_model::Type;
use flotilla_model::types::ClientValue;
use flotilla_topology::ids::GroupId;
use serde_json::{Value as Json, json};
use std::io;

/// What a record does to the state that earlier records have built.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Op {
    /// Deletes all keys of the group.
    Clear,
    /// Replaces a key: by a string, or by a collection whose elements follow.
    Set,
    /// Deletes a key.
    Delete,
    /// Sets or removes the expiry of a key.
    Expire,
    /// Adds or replaces an element.
    Put,
    /// Removes an element.
    Remove,
    /// Overwrites or appends one chunk of a large string.
    Patch,
}

impl Op {
    fn name(self) -> &'static str {
        match self {
            Op::Clear => "clear",
            Op::Set => "set",
            Op::Delete => "delete",
            Op::Expire => "expire",
            Op::Put => "put",
            Op::Remove => "remove",
            Op::Patch => "patch",
        }
    }
}

/// One change of what clients see.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Record {
    pub(crate) op: Op,
    pub(crate) key: Option<(Bytes, Type)>,
    pub(crate) element: Option<Bytes>,
    pub(crate) value: Option<Bytes>,
    pub(crate) expires_ms: Option<u64>,
}

/// The log entry that a record comes from, or that its snapshot follows.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Source {
    pub(crate) group: GroupId,
    pub(crate) index: u64,
    pub(crate) time_ms: u64,
}

/// The type of a column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Integer,
    Text,
    Binary,
}

/// A value in a column.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Cell {
    Null,
    Integer(i64),
    Bytes(Bytes),
}

/// The columns of a file. Bytes that are not [text](as_text) go to the `_binary` column.
pub(crate) const COLUMNS: [(&str, Kind); 13] = [
    ("seq", Kind::Integer),
    ("time_ms", Kind::Integer),
    ("group_id", Kind::Integer),
    ("log_index", Kind::Integer),
    ("op", Kind::Text),
    ("type", Kind::Text),
    ("key", Kind::Text),
    ("key_binary", Kind::Binary),
    ("element", Kind::Text),
    ("element_binary", Kind::Binary),
    ("value", Kind::Text),
    ("value_binary", Kind::Binary),
    ("expires_ms", Kind::Integer),
];

/// A record in the order of [`COLUMNS`].
pub(crate) type Cells = [Cell; COLUMNS.len()];

/// UTF-8 without the control characters for which JSON needs six bytes. A bitmap is mostly those.
fn as_text(bytes: &[u8]) -> Option<&str> {
    let is_plain = bytes.iter().all(|byte| *byte >= b' ' || b"\t\n\r".contains(byte));
    std::str::from_utf8(bytes).ok().filter(|_| is_plain)
}

fn malformed(ty: Type) -> io::Error {
    let message = format!("a row does not hold an element of a {}", ty.name());
    io::Error::new(io::ErrorKind::InvalidData, message)
}

/// The pairs of a stream entry as JSON. An entry may repeat a field, so this is no object.
fn stream_entry(words: &[Bytes]) -> Bytes {
    let word = |word: &Bytes| match as_text(word) {
        Some(text) => Json::from(text),
        None => json!({ "base64": BASE64_STANDARD.encode(word) }),
    };
    let pairs: Json = words.chunks(2).map(|pair| pair.iter().map(word).collect::<Json>()).collect();
    pairs.to_string().into()
}

impl Record {
    pub(crate) const CLEAR: Record =
        Record { op: Op::Clear, key: None, element: None, value: None, expires_ms: None };

    /// A record that only names a key.
    pub(crate) fn of(op: Op, key: &Key) -> Record {
        let key = Some((key.name.clone(), key.ty));
        Record { op, key, element: None, value: None, expires_ms: None }
    }

    /// The record that adds an element; `None` if the element is not exported.
    pub(crate) fn put(key: &Key, item: Item) -> io::Result<Option<Record>> {
        let Some(element) = key.ty.client_name(&item.name) else { return Ok(None) };
        let value = match key.ty.client_value(&item.value).ok_or_else(|| malformed(key.ty))? {
            ClientValue::Empty => None,
            ClientValue::Bytes(bytes) => Some(bytes),
            // The shortest text that parses to the same number.
            ClientValue::Score(score) => Some(format!("{score:?}").into()),
            ClientValue::Fields(words) => Some(stream_entry(&words)),
        };
        let (element, expires_ms) = (Some(element), Some(item.expires_ms).filter(|ms| *ms != 0));
        Ok(Some(Record { element, value, expires_ms, ..Record::of(Op::Put, key) }))
    }

    pub(crate) fn cells(self, seq: u64, source: Source) -> Cells {
        let integer = |number: u64| Cell::Integer(i64::try_from(number).unwrap_or(i64::MAX));
        let word = |word: &'static str| Cell::Bytes(word.into());
        let split = |bytes: Option<Bytes>| match bytes {
            None => (Cell::Null, Cell::Null),
            Some(bytes) if as_text(&bytes).is_some() => (Cell::Bytes(bytes), Cell::Null),
            Some(bytes) => (Cell::Null, Cell::Bytes(bytes)),
        };
        let (key, ty) = self.key.unzip();
        let (key, element, value) = (split(key), split(self.element), split(self.value));
        [
            integer(seq),
            integer(source.time_ms),
            integer(source.group.0.into()),
            integer(source.index),
            word(self.op.name()),
            ty.map_or(Cell::Null, |ty| word(ty.name())),
            key.0,
            key.1,
            element.0,
            element.1,
            value.0,
            value.1,
            self.expires_ms.map_or(Cell::Null, integer),
        ]
    }
}
