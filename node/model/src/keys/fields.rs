//! Row keys of the two indexes of hash field expiry. Their values are empty.
//!
//! | kind | key | one row for |
//! |---|---|---|
//! | 0x34 `FIELD_EXPIRY` | slot, escaped key, expiry in ms (8), field | each expiring field |
//! | 0x35 `FIELD_DUE` | earliest expiry in ms (8), slot, key | each hash with such fields |

use super::{FIELD_DUE, FIELD_EXPIRY, TERMINATOR, start};
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder};
use flotilla_topology::slot::Slot;
use std::ops::Range;

/// The expiring fields of one key, ordered by expiry.
#[derive(Debug, Clone)]
pub struct FieldIndex {
    prefix: Vec<u8>,
}

impl FieldIndex {
    /// The index of a key.
    pub fn of(slot: Slot, key: &[u8]) -> FieldIndex {
        FieldIndex { prefix: start(FIELD_EXPIRY, slot, key, 0) }
    }

    /// The row of a field that expires at `ms`.
    pub fn row(&self, ms: u64, field: &[u8]) -> Bytes {
        [&self.prefix[..], &ms.to_be_bytes(), field].concat().into()
    }

    /// All rows.
    pub fn all(&self) -> Range<Bytes> {
        let mut end = self.prefix.clone();
        end.pop();
        end.push(TERMINATOR + 1);
        Bytes::copy_from_slice(&self.prefix)..end.into()
    }

    /// The rows of the fields that expire from `first_ms` to `last_ms`, both included.
    pub fn between(&self, first_ms: u64, last_ms: u64) -> Range<Bytes> {
        let end = last_ms.checked_add(1).map_or_else(|| self.all().end, |ms| self.row(ms, b""));
        self.row(first_ms, b"")..end
    }

    /// The expiry and the field in one of the rows.
    pub fn decode(&self, row: &Bytes) -> Result<(u64, Bytes), DecodeError> {
        let rest = row.slice(self.prefix.len().min(row.len())..);
        let mut input = Decoder::shared(&rest);
        Ok((input.u64()?, input.rest_bytes()))
    }
}

/// The row of a hash whose first field expires at `ms`.
pub fn due(ms: u64, slot: Slot, key: &[u8]) -> Bytes {
    let mut row = Encoder::with_capacity(11 + key.len());
    row.put_u8(FIELD_DUE);
    row.put_u64(ms);
    row.put_slot(slot);
    row.put_raw(key);
    row.into_bytes()
}

/// The rows of the hashes whose first field expires by `ms`.
pub fn due_until(ms: u64) -> Range<Bytes> {
    let end = [&[FIELD_DUE][..], &ms.saturating_add(1).to_be_bytes()].concat();
    Bytes::from_static(&[FIELD_DUE])..end.into()
}

/// The time, the slot and the key in a row that [`due`] made.
pub fn decode_due(row: &[u8]) -> Result<(u64, Slot, Bytes), DecodeError> {
    let mut input = Decoder::new(row);
    input.u8()?;
    Ok((input.u64()?, input.slot()?, input.rest_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn names() -> impl Strategy<Value = Vec<u8>> {
        proptest::collection::vec(prop_oneof![0u8..3, Just(0xFF)], 0..4)
    }

    proptest! {
        #[test]
        fn a_range_holds_the_fields_of_its_key_and_times(
            (a, b, field) in (names(), names(), names()),
            (ms, first, last) in (0u64..4, 0u64..4, prop_oneof![0u64..4, Just(u64::MAX)]),
        ) {
            let (ours, other) = (FieldIndex::of(Slot(1), &a), FieldIndex::of(Slot(1), &b));
            let row = ours.row(ms, &field);
            prop_assert_eq!(other.all().contains(&row), a == b);
            let inside = a == b && (first..=last).contains(&ms);
            prop_assert_eq!(other.between(first, last).contains(&row), inside);
            prop_assert_eq!(ours.decode(&row).unwrap(), (ms, Bytes::from(field)));
            let row = due(ms, Slot(1), &a);
            prop_assert_eq!(due_until(last).contains(&row), ms <= last);
            prop_assert_eq!(decode_due(&row).unwrap(), (ms, Slot(1), Bytes::from(a)));
        }
    }

    #[test]
    fn golden_row_keys() {
        let row = FieldIndex::of(Slot(1), b"k").row(258, b"f");
        assert_eq!(&row[..], b"\x34\x00\x01k\x00\x01\0\0\0\0\0\0\x01\x02f");
        assert_eq!(&due(258, Slot(1), b"k")[..], b"\x35\0\0\0\0\0\0\x01\x02\x00\x01k");
    }
}
