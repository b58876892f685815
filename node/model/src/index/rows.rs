//! The rows of secondary indexes.
//!
//! | key | value |
//! |---|---|
//! | 0x36, index, [`List`] (2), its terms, key | an entry: `0x01` if the hash is volatile, or empty |
//! | 0x37 0x00, index | [`State`] |
//! | 0x37 0x01, key | the slot of a hash whose index rows are out of date |
//! | 0x37 0x02, index, key | `Document` |
//!
//! All of them may be deleted together at any time: an index without a state is built again.

use super::term::successor;
use crate::keys::{INDEX_DOCUMENT, INDEX_ENTRY};
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder};
use std::ops::Range;

const STATE: u8 = 0;
const DEFERRED: u8 = 1;
const DOCUMENT: u8 = 2;

const STATE_VERSION: u8 = 1;

/// A list of entries, sorted by their terms. Attributes are given by their positions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum List {
    /// The terms of one attribute.
    Single(u8),
    /// The same for the hashes that are in no list of pairs.
    Unpaired(u8),
    /// A term of the first attribute, then one of the second.
    Pair(u8, u8),
    /// The hashes that are in no other list, without terms.
    Oversized,
}

impl List {
    /// The bytes of a row key before its terms.
    pub const PREFIX_BYTES: usize = 4;

    /// The row key that continues with `parts`.
    pub fn row(self, index: u8, parts: &[&[u8]]) -> Bytes {
        let [first, second] = match self {
            List::Single(attribute) => [attribute, 0xFF],
            List::Unpaired(attribute) => [attribute, 0xFE],
            List::Pair(first, second) => [first, second],
            List::Oversized => [0xFF, 0xFF],
        };
        let bytes: usize = parts.iter().map(|part| part.len()).sum();
        let mut row = Vec::with_capacity(List::PREFIX_BYTES + bytes);
        row.extend([INDEX_ENTRY, index, first, second]);
        parts.iter().for_each(|part| row.extend_from_slice(part));
        row.into()
    }

    /// All its rows.
    pub fn all(self, index: u8) -> Range<Bytes> {
        under(self.row(index, &[]))
    }
}

fn under(prefix: Bytes) -> Range<Bytes> {
    let end = successor(&prefix);
    prefix..end
}

/// The entries of all lists of an index.
pub fn entries(index: u8) -> Range<Bytes> {
    under(vec![INDEX_ENTRY, index].into())
}

/// The row of a hash's document.
pub fn document(index: u8, key: &[u8]) -> Bytes {
    [&[INDEX_DOCUMENT, DOCUMENT, index][..], key].concat().into()
}

/// All documents of an index, in the order of their keys. The range starts with their prefix.
pub fn documents(index: u8) -> Range<Bytes> {
    under(document(index, b""))
}

/// The row that marks a hash's index rows as out of date.
pub fn deferred(key: &[u8]) -> Bytes {
    [&[INDEX_DOCUMENT, DEFERRED][..], key].concat().into()
}

/// All such rows. The range starts with their prefix.
pub fn all_deferred() -> Range<Bytes> {
    under(deferred(b""))
}

/// A decoded row key of kind 0x37.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DocumentRow<'a> {
    /// The [`State`] of an index.
    State,
    /// The mark of a hash whose index rows are out of date.
    Deferred { key: &'a [u8] },
    /// The document of a hash.
    Document { index: u8, key: &'a [u8] },
}

impl<'a> DocumentRow<'a> {
    /// `None` for any other row.
    #[inline]
    pub fn parse(row: &'a [u8]) -> Option<DocumentRow<'a>> {
        match row {
            [INDEX_DOCUMENT, STATE, _] => Some(DocumentRow::State),
            [INDEX_DOCUMENT, DEFERRED, key @ ..] => Some(DocumentRow::Deferred { key }),
            [INDEX_DOCUMENT, DOCUMENT, index, key @ ..] => {
                Some(DocumentRow::Document { index: *index, key })
            }
            _ => None,
        }
    }
}

/// The counters of an index, and how far it has been built.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct State {
    /// The key metadata row at which the build continues; `None` once it has ended.
    pub building: Option<Bytes>,
    /// The number of documents.
    pub documents: u64,
    /// The number of volatile documents.
    pub volatile: u64,
    /// The number of entries.
    pub entries: u64,
}

impl State {
    /// The state of an index that has no state row.
    pub const NEW: State =
        State { building: Some(Bytes::new()), documents: 0, volatile: 0, entries: 0 };
    /// The state of a fully built index without documents.
    pub const EMPTY: State = State { building: None, documents: 0, volatile: 0, entries: 0 };

    /// The row of an index's state.
    pub fn row(index: u8) -> Bytes {
        vec![INDEX_DOCUMENT, STATE, index].into()
    }

    /// The value of that row.
    pub fn encode(&self) -> Bytes {
        let mut out = Encoder::with_capacity(32);
        out.put_u8(STATE_VERSION);
        out.put_option(self.building.as_ref(), |out, position| out.put_bytes(position));
        for count in [self.documents, self.volatile, self.entries] {
            out.put_varint(count);
        }
        out.into_bytes()
    }

    /// Reads what [`State::encode`] wrote.
    pub fn decode(value: &Bytes) -> Result<State, DecodeError> {
        let mut input = Decoder::shared(value);
        input.version(STATE_VERSION)?;
        let building = input.option(|input| input.bytes(usize::MAX))?;
        let (documents, volatile, entries) = (input.varint()?, input.varint()?, input.varint()?);
        input.finish()?;
        Ok(State { building, documents, volatile, entries })
    }
}
