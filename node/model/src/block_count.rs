//! The value of a block's row in the [order index](crate::keys::order).
//!
//! | bytes | content |
//! |---|---|
//! | n | the number of entries (varint) |
//! | n + 10, or 0 | from format level 5: the number of visible ones (varint, not zero), and the key tombstone for which it holds (timestamp, and whether that is included) |

use crate::floor::Floor;
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder};

/// The counts of a block's entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BlockCount {
    entries: u64,
    /// At least this many entries are not hidden by that key tombstone.
    visible: Option<(u64, Floor)>,
}

impl BlockCount {
    /// The counts of a block of which `floor` leaves at least `visible` entries. Any other `floor`
    /// than [`Floor::NONE`] needs format level 5.
    #[inline]
    pub fn new(entries: u64, visible: u64, floor: Floor) -> BlockCount {
        let is_stored = visible != 0 && !floor.is_none();
        BlockCount { entries, visible: is_stored.then_some((visible, floor)) }
    }

    /// The number of entries, hidden or not.
    #[inline]
    pub fn entries(self) -> u64 {
        self.entries
    }

    /// A lower bound on the number of entries that `floor` does not hide.
    #[inline]
    pub fn visible(self, floor: Floor) -> u64 {
        match self.visible {
            _ if floor.is_none() => self.entries,
            Some((visible, under)) if under == floor => visible,
            _ => 0,
        }
    }

    /// The row value.
    pub fn encode(&self) -> Bytes {
        let mut out = Encoder::with_capacity(if self.visible.is_some() { 16 } else { 4 });
        out.put_varint(self.entries);
        if let Some((visible, floor)) = self.visible {
            out.put_varint(visible);
            out.put_stamp(floor.stamp);
            out.put_bool(floor.inclusive);
        }
        out.into_bytes()
    }

    /// Reads what [`BlockCount::encode`] wrote.
    #[inline]
    pub fn decode(value: &[u8]) -> Result<BlockCount, DecodeError> {
        let mut input = Decoder::new(value);
        let entries = input.varint()?;
        if input.is_empty() {
            return Ok(BlockCount { entries, visible: None });
        }
        let invalid = input.error("a number of visible entries and its key tombstone");
        let visible = input.varint()?;
        let floor = Floor { stamp: input.stamp()?, inclusive: input.bool()? };
        input.finish()?;
        Some(BlockCount::new(entries, visible, floor))
            .filter(|it| it.visible.is_some())
            .ok_or(invalid)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{stamp, stamps};
    use proptest::prelude::*;

    #[test]
    fn golden_bytes() {
        let floor = Floor::through(stamp(2, 3));
        assert_eq!(BlockCount::new(300, 300, Floor::NONE).encode()[..], [0xAC, 2]);
        assert_eq!(BlockCount::new(300, 0, floor).encode()[..], [0xAC, 2]);
        let count = BlockCount::new(300, 7, floor);
        assert_eq!(count.encode()[..], [0xAC, 2, 7, 0, 0, 0, 0, 0, 2, 0, 0, 3, 1]);
        let floors = [floor, Floor::below(floor.stamp), Floor::NONE];
        assert_eq!(floors.map(|floor| count.visible(floor)), [7, 0, 300]);
    }

    proptest! {
        #[test]
        fn a_damaged_row_is_refused_or_has_one_encoding(
            (entries, visible, at) in (any::<u64>(), 0..999u64, stamps()),
            (place, byte) in (0..32usize, any::<u8>()),
        ) {
            let count = BlockCount::new(entries, visible, Floor::below(at));
            let mut row = count.encode().to_vec();
            prop_assert_eq!(BlockCount::decode(&row), Ok(count));
            let place = place % row.len();
            row[place] = byte;
            if let Ok(read) = BlockCount::decode(&row) {
                prop_assert_eq!(read.encode(), row);
            }
        }
    }
}
