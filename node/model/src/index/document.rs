//! What an index holds of one hash. Its entries follow from this alone, so they can be removed
//! without the hash's old values.
//!
//! Format 1: a version byte, the layout, whether it is volatile, and the terms of each attribute.
//!
//! A document has one entry per term, and one per combination of terms in a pair of fields.

use super::catalog::{ATTRIBUTES_MAX, Index};
use super::rows::List;
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder};
use std::collections::BTreeSet;

const VERSION: u8 = 1;

/// Bytes that the entries of one hash in one index take at most. A write that was merged from
/// another cluster cannot be refused, so a larger hash is stored as [`Layout::Oversized`].
pub const DOCUMENT_BYTES_MAX: usize = 64 << 10;
/// Entries of one hash in the lists of pairs. Several tags in two attributes multiply.
const PAIR_ENTRIES_MAX: usize = 128;
/// What an entry takes besides its terms and its key, about.
const ENTRY_OVERHEAD_BYTES: usize = 16;

/// Which lists have entries for a hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Layout {
    /// The list of each attribute, and of each pair.
    Paired = 0,
    /// Only [`List::Unpaired`] of each attribute.
    Unpaired = 1,
    /// Only [`List::Oversized`]. Every search reads such a hash itself.
    Oversized = 2,
}

/// One hash in one index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Document {
    /// Where its entries are.
    pub layout: Layout,
    /// The hash can change without a write, as by an expiry. `terms` then has every term that it
    /// may show at some time, and a search must check the hash itself.
    pub volatile: bool,
    /// The sorted terms of each attribute. Empty if it is oversized.
    pub terms: Vec<Vec<Bytes>>,
}

impl Document {
    /// A hash with too many terms.
    pub fn oversized() -> Document {
        Document { layout: Layout::Oversized, volatile: true, terms: Vec::new() }
    }

    /// A hash with these terms, in the best layout that fits.
    pub fn new(index: &Index, key: &[u8], terms: Vec<Vec<Bytes>>, volatile: bool) -> Document {
        let entry = key.len() + ENTRY_OVERHEAD_BYTES;
        let size = |terms: &Vec<Bytes>| (terms.len(), terms.iter().map(Bytes::len).sum::<usize>());
        let sizes: Vec<(usize, usize)> = terms.iter().map(size).collect();
        let mut bytes: usize = sizes.iter().map(|(count, bytes)| count * entry + bytes).sum();
        if bytes > DOCUMENT_BYTES_MAX {
            return Document::oversized();
        }
        let mut pairs = 0;
        for (first, second) in index.definition.pairs() {
            let (first, second) = (sizes[usize::from(first)], sizes[usize::from(second)]);
            pairs += first.0 * second.0;
            bytes += first.0 * second.0 * entry + first.1 * second.0 + second.1 * first.0;
        }
        let fits = pairs <= PAIR_ENTRIES_MAX && bytes <= DOCUMENT_BYTES_MAX;
        Document { layout: if fits { Layout::Paired } else { Layout::Unpaired }, volatile, terms }
    }

    /// The row keys of its entries.
    pub fn entries(&self, index: &Index, key: &[u8]) -> BTreeSet<Bytes> {
        let single = match self.layout {
            Layout::Paired => List::Single,
            Layout::Unpaired => List::Unpaired,
            Layout::Oversized => return [List::Oversized.row(index.id, &[key])].into(),
        };
        let of = |position: u8| self.terms.get(usize::from(position)).into_iter().flatten();
        let mut entries = BTreeSet::new();
        for (position, attribute) in (0u8..).zip(&index.definition.attributes) {
            let terms = of(position).filter(|_| attribute.searchable);
            entries.extend(terms.map(|term| single(position).row(index.id, &[term, key])));
        }
        if self.layout == Layout::Paired {
            for (first, second) in index.definition.pairs() {
                let list = List::Pair(first, second);
                for one in of(first) {
                    entries.extend(of(second).map(|other| list.row(index.id, &[one, other, key])));
                }
            }
        }
        entries
    }

    /// The value of its entries: empty unless it is volatile.
    pub fn entry_value(&self) -> Bytes {
        Bytes::from_static(if self.volatile { &[1] } else { &[] })
    }

    /// The value of its row.
    pub fn encode(&self) -> Bytes {
        let mut out = Encoder::with_capacity(64);
        out.put_u8(VERSION);
        out.put_u8(self.layout as u8);
        out.put_bool(self.volatile);
        out.put_varint(self.terms.len() as u64);
        for terms in &self.terms {
            out.put_varint(terms.len() as u64);
            terms.iter().for_each(|term| out.put_bytes(term));
        }
        out.into_bytes()
    }

    /// Reads what [`Document::encode`] wrote.
    pub fn decode(value: &Bytes) -> Result<Document, DecodeError> {
        let mut input = Decoder::shared(value);
        input.version(VERSION)?;
        let unknown = input.error("a layout that this release knows");
        let layout = match input.u8()? {
            0 => Layout::Paired,
            1 => Layout::Unpaired,
            2 => Layout::Oversized,
            _ => return Err(unknown),
        };
        let (volatile, mut terms) = (input.bool()?, Vec::new());
        for _ in 0..input.count(ATTRIBUTES_MAX, 1)? {
            let count = input.count(DOCUMENT_BYTES_MAX, 1)?;
            let each = (0..count).map(|_| input.bytes(DOCUMENT_BYTES_MAX));
            terms.push(each.collect::<Result<_, _>>()?);
        }
        input.finish()?;
        Ok(Document { layout, volatile, terms })
    }
}
