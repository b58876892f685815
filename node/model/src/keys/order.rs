//! Row keys of the order index, which lists the elements of a sorted set or list in order and
//! counts them in blocks.
//!
//! | first byte | rest of the key | value |
//! |---|---|---|
//! | 0x32 | slot, escaped key, type, place | timestamp of the element's value; a member's score |
//! | 0x33 | slot, escaped key, type, level, place of the first entry | a [`BlockCount`](crate::BlockCount) |
//! | 0x33 | slot, escaped key, type, [`SCORE_PARTS`], earliest timestamp, member | the latest one |
//!
//! A *place* is an element's sort key, compared bytewise: for a sorted set member, its
//! order-preserving score followed by its name; for a list element, its position unchanged; for a
//! stream entry, its element name. A stream has no blocks, since nothing asks for its ranks: its
//! rows 0x33 hold the origin index (`txn::origin_index` in the evaluator).

use super::{BLOCK, ORDER, start};
use crate::Type;
use bytes::Bytes;
use flotilla_topology::slot::Slot;
use std::ops::Range;

/// Stands for the level in the rows that list the scores with several parts. Format level 4.
pub const SCORE_PARTS: u8 = 0x80;

/// A range of sort keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Span {
    /// The inclusive lower bound.
    pub start: Bytes,
    /// The exclusive upper bound; `None` for unbounded.
    pub end: Option<Bytes>,
}

impl Span {
    /// The unbounded span.
    pub const ALL: Span = Span { start: Bytes::new(), end: None };

    /// All sort keys below `place`.
    pub fn before(place: Bytes) -> Span {
        Span { start: Bytes::new(), end: Some(place) }
    }
}

/// The order index of one key.
#[derive(Debug, Clone, Copy)]
pub struct OrderOf<'k> {
    pub slot: Slot,
    pub key: &'k [u8],
    /// The type of the indexed elements.
    pub ty: Type,
}

impl OrderOf<'_> {
    fn row(self, level: u8, place: &[u8]) -> Vec<u8> {
        let kind = if level == 0 { ORDER } else { BLOCK };
        let mut row = start(kind, self.slot, self.key, 2 + place.len());
        row.push(self.ty.number());
        row.extend((level > 0).then_some(level));
        row.extend_from_slice(place);
        row
    }

    /// The row of the entry (level 0) with the sort key `place`, or of the block that starts there.
    pub fn at(self, level: u8, place: &[u8]) -> Bytes {
        self.row(level, place).into()
    }

    /// The number of bytes before the sort key in the row keys of a level.
    pub fn prefix(self, level: u8) -> usize {
        self.row(level, b"").len()
    }

    /// The rows of a level within `span`.
    pub fn rows(self, level: u8, span: &Span) -> Range<Bytes> {
        let end = match &span.end {
            Some(end) => self.row(level, end),
            None => {
                let mut end = self.row(level, b"");
                // The last byte is a type or a level, so it cannot overflow.
                *end.last_mut().expect("a row has a kind") += 1;
                end
            }
        };
        self.at(level, &span.start)..end.into()
    }

    /// All rows of the index.
    pub fn all(self) -> [Range<Bytes>; 2] {
        [ORDER, BLOCK].map(|kind| {
            let mut row = start(kind, self.slot, self.key, 1);
            row.push(self.ty.number());
            let from = Bytes::copy_from_slice(&row);
            *row.last_mut().expect("a row has a kind") += 1;
            from..row.into()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::behind;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn spans_hold_their_rows_and_no_others(
            key in proptest::collection::vec(any::<u8>(), 0..4),
            other in proptest::collection::vec(any::<u8>(), 0..4),
            place in proptest::collection::vec(any::<u8>(), 0..4),
            end in proptest::collection::vec(any::<u8>(), 0..4),
            level in 0..3_u8,
        ) {
            let of = |key| OrderOf { slot: Slot(7), key, ty: Type::SortedSet };
            let row = of(&key).at(level, &place);
            let span = Span::before(end.clone().into());
            prop_assert_eq!(of(&key).rows(level, &span).contains(&row), place < end);
            prop_assert_eq!(&row[of(&key).prefix(level)..], &place[..]);
            for level_of in 0..3 {
                let all = of(&other).rows(level_of, &Span::ALL);
                prop_assert_eq!(all.contains(&row), key == other && level == level_of);
            }
            let all = of(&other).all();
            prop_assert_eq!(all.iter().any(|all| all.contains(&row)), key == other);
            prop_assert!(place[..] < behind(&place)[..]);
        }
    }
}
