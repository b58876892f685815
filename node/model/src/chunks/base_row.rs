//! The *base row* of a layered HyperLogLog, with which an addition logs and ships only the
//! registers that were raised recently. Needs format level 5.
//!
//! The base row is an earlier copy of the key's type register and layers, encoded as a metadata row
//! and stored among the key's chunks. The metadata row lists every layer, but only the registers
//! above that copy. Once those are too many, the base row is written again. Invariants:
//! * Each cluster decides by itself when to do that. Merges, digests and full syncs see whole layers.
//! * The entry of a command ships every register that it raises: in the metadata row or, if it
//!   writes that, in the base row. Both become ordinary effects on the key's metadata.
//! * A peer may write the whole layers for any such effect. So the base row counts towards the size
//!   of an entry and of a batch wherever the metadata row does, or that peer could not merge them.

use crate::hyperloglog::Layers;
use crate::view::Rows;
use crate::{Element, Head, chunks, decode_head, encode_head, keys};
use bytes::Bytes;
use flotilla_topology::ids::ClusterId;
use flotilla_topology::slot::Slot;
use std::io;

/// The most bytes of registers beside a base row. With 64 registers, an addition writes about as
/// much in the metadata row as its share of the base row.
const RECENT_BYTES_MAX: usize = 3 * 64;

/// The origin and index in the row key, which no chunk has.
pub(crate) const CHUNK: (ClusterId, u32) = (ClusterId(0), u32::MAX);

/// The row key.
pub fn row(slot: Slot, key: &[u8]) -> Bytes {
    chunks::row(slot, key, CHUNK.0, CHUNK.1)
}

/// The bytes that a peer may write for an effect of this row: those of the row and its base row.
pub fn merged_bytes(row: &[u8], value: &Bytes) -> usize {
    let head = (row.first() == Some(&keys::HEAD)).then(|| decode_head(value).ok()).flatten();
    value.len() + head.and_then(|head| head.string.base_row_bytes()).unwrap_or(0)
}

/// The layers in a base row.
#[derive(Debug)]
pub struct BaseRow(Layers);

impl BaseRow {
    /// Makes the layers in a key's stored `string` whole, and returns the base row if it has one.
    #[inline]
    pub fn restore(
        rows: &dyn Rows,
        slot: Slot,
        key: &[u8],
        string: &mut Element,
    ) -> io::Result<Option<BaseRow>> {
        if !string.needs_base_row() {
            return Ok(None);
        }
        let copy = rows.get(&row(slot, key))?.map(|value| decode_head(&value)).transpose();
        let copy = copy.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        let base = copy.and_then(|head| head.string.stored_layers()).unwrap_or_default();
        string.change_layers(|layers| layers.restore(&base));
        Ok(Some(BaseRow(base)))
    }

    /// A new base row and its value, if the metadata row would be too large with the `old` one.
    pub fn renewed(old: Option<&BaseRow>, head: &Head) -> Option<(BaseRow, Bytes)> {
        let whole = head.string.stored_layers()?;
        let rest = old.and_then(|old| whole.clone().above(&old.0));
        if rest.as_ref().unwrap_or(&whole).register_bytes() <= RECENT_BYTES_MAX {
            return None;
        }
        let mut copy = Head { claim: head.claim, ..Head::default() };
        copy.string.put_layers(&whole);
        Some((BaseRow(whole), encode_head(&copy)))
    }

    /// Reduces the layers in `string` to the registers above this row. Returns false, and changes
    /// nothing, if the row does not belong to them any more.
    pub fn subtract_from(&self, string: &mut Element) -> bool {
        let rest = string.stored_layers().and_then(|whole| whole.above(&self.0));
        rest.map(|rest| string.put_layers(&rest)).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hyperloglog::Sketch;
    use crate::tests::stamp;
    use crate::{Effect, Floor};
    use flotilla_base::codec::{Decoder, Encoder};
    use proptest::prelude::*;
    use std::collections::BTreeMap;
    use std::ops::Range;

    fn add(head: &mut Head, members: Range<u32>) {
        let mut sketch = Sketch::empty();
        members.for_each(|member| _ = sketch.add(&member.to_be_bytes()));
        head.string.add_to_layers(stamp(1, 1), sketch, Floor::NONE);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn the_two_rows_give_the_whole_layers(steps in proptest::collection::vec(1..90u32, 1..12)) {
            let (mut whole, mut base, mut rows) = (Head::default(), None, BTreeMap::new());
            let mut next = 0;
            for step in steps {
                add(&mut whole, next..next + step);
                next += step;
                if let Some((new, value)) = BaseRow::renewed(base.as_ref(), &whole) {
                    rows.insert(row(Slot(1), b"k"), value);
                    base = Some(new);
                }
                let mut stored = whole.clone();
                base.take_if(|base| !base.subtract_from(&mut stored.string));
                prop_assert!(encode_head(&stored).len() < RECENT_BYTES_MAX + 80);
                let mut read = decode_head(&encode_head(&stored)).unwrap();
                chunks::inline(&rows, Slot(1), b"k", &mut read).unwrap();
                prop_assert_eq!(&read, &whole);
            }
        }
    }

    #[test]
    fn golden_bytes_which_no_effect_may_have() {
        assert_eq!(row(Slot(1), b"k")[..], *b"\x38\0\x01k\0\x01\0\xFF\xFF\xFF\xFF");
        let mut head = Head::default();
        add(&mut head, 0..100);
        let (base, value) = BaseRow::renewed(None, &head).unwrap();
        assert_eq!(value, encode_head(&head));
        assert!(base.subtract_from(&mut head.string));
        let at = b"\0\0\0\0\0\x01\0\0\x01";
        assert!(
            encode_head(&head)
                .ends_with(&[&b"\x02\0\0\x01\x2C\x01"[..], at, at, b"\x01\0"].concat())
        );
        let stored = encode_head(&head);
        assert_eq!(merged_bytes(&keys::head(Slot(1), b"k"), &stored), stored.len() + 300);
        let mut wire = Encoder::new();
        Effect::Head { slot: Slot(1), key: "k".into(), head }.to_wire(&mut wire);
        assert!(Effect::from_wire(&mut Decoder::new(wire.as_slice())).is_err());
    }
}
