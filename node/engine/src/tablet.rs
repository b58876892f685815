//! Tablets: each group owns one key prefix of the shared RocksDB column family `data`.

use bytes::Bytes;
use std::ops::Range;

/// The key prefix of a group's rows in `data`. Allocated by this node and never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TabletId(pub u32);

impl TabletId {
    /// The length of the prefix.
    pub const BYTES: usize = 4;

    /// The key of a row in `data`.
    pub fn key(self, row_key: &[u8]) -> Vec<u8> {
        let mut key = Vec::with_capacity(4 + row_key.len());
        key.extend_from_slice(&self.0.to_be_bytes());
        key.extend_from_slice(row_key);
        key
    }

    /// A range of row keys as full keys.
    pub(crate) fn range(self, rows: &Range<Bytes>) -> Range<Bytes> {
        self.key(&rows.start).into()..self.key(&rows.end).into()
    }

    /// The inclusive lower and exclusive upper bound of the tablet's keys.
    pub(crate) fn bounds(self) -> (Vec<u8>, Vec<u8>) {
        (self.0.to_be_bytes().to_vec(), (self.0 + 1).to_be_bytes().to_vec())
    }
}

/// The first key after all that start with `prefix`; `None` if there is no such key.
pub(crate) fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte != u8::MAX)?;
    Some([&prefix[..last], &[prefix[last] + 1]].concat())
}

/// A row's full key and its new value; `None` deletes the row.
pub type Change = (Vec<u8>, Option<Bytes>);
