//! The redo log of a write that is too large for one entry. Format level 4.
//!
//! | kind | key | value |
//! |---|---|---|
//! | 0x7B `PIECE` | slot, id of the write (9), number (4) | some [`Change`]s |
//! | 0x7C `INSTALL` | slot, escaped key, id of the write (9) | an [`Install`] |
//!
//! Pieces mean nothing until an `Install` commits them. Both are shipped and backed up, so whoever
//! has the commit can finish the write alone.

use crate::element::{Element, Register, Sum};
use crate::row::{decode_element, encode_element};
use crate::{Type, keys};
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder};
use flotilla_topology::slot::Slot;
use flotilla_topology::stamp::Stamp;
use std::ops::Range;

const VERSION: u8 = 1;

/// The write or removal of one element, which has no timestamp yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// The element's name.
    pub name: Bytes,
    /// A register with the value or, in a removal, the counter totals that it has seen.
    template: Element,
}

impl Change {
    /// Writes a value that expires at `expires_ms`, or never if that is 0.
    pub fn write(name: Bytes, value: Bytes, expires_ms: u64) -> Change {
        let register = Some(Register { stamp: Stamp::ZERO, value: Some(value), expires_ms });
        Change { name, template: Element { register, ..Element::default() } }
    }

    /// Removes an element that has these counter totals.
    pub fn removal(name: Bytes, sums: Vec<Sum>) -> Change {
        Change { name, template: Element { sums, ..Element::default() } }
    }

    /// The value that it writes; `None` for a removal.
    pub fn value(&self) -> Option<&Bytes> {
        self.template.register.as_ref()?.value.as_ref()
    }

    /// The effect of making this change at `stamp`, in a key of type `ty`.
    pub fn effect(&self, ty: Type, stamp: Stamp) -> Element {
        let mut element = self.template.clone();
        match &mut element.register {
            Some(register) => register.stamp = stamp,
            None if ty.has_positions() => element.remove_for_good(stamp),
            None => element.write(stamp, None),
        }
        element.sums.clear();
        element
    }
}

/// The value of a piece's row.
pub fn encode_piece(changes: &[Change]) -> Bytes {
    let mut out = Encoder::new();
    out.put_u8(VERSION);
    out.put_varint(changes.len() as u64);
    for change in changes {
        out.put_bytes(&change.name);
        out.put_bytes(&encode_element(&change.template));
    }
    out.into_bytes()
}

/// Reads what [`encode_piece`] wrote.
pub fn decode_piece(value: &Bytes) -> Result<Vec<Change>, DecodeError> {
    let mut input = Decoder::shared(value);
    input.version(VERSION)?;
    let mut changes = Vec::new();
    for _ in 0..input.count(usize::MAX, 4)? {
        let name = input.bytes(usize::MAX)?;
        changes.push(Change { name, template: decode_element(&input.bytes(usize::MAX)?)? });
    }
    input.finish()?;
    Ok(changes)
}

/// Identifies a large write in all clusters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct WriteId {
    /// The slot of the key that it changes.
    pub slot: Slot,
    /// When its staging began.
    pub began: Stamp,
}

impl WriteId {
    /// The row of one of its pieces, which are numbered from 0.
    pub fn piece(self, number: u32) -> Bytes {
        let mut row = Encoder::with_capacity(16);
        row.put_u8(keys::PIECE);
        row.put_slot(self.slot);
        row.put_stamp(self.began);
        row.put_u32(number);
        row.into_bytes()
    }

    /// The rows of all its pieces.
    pub fn pieces(self) -> Range<Bytes> {
        self.piece(0)..keys::behind(&self.piece(u32::MAX))
    }

    /// The write and the number in the row key of a piece.
    pub fn of_piece(row: &[u8]) -> Result<(WriteId, u32), DecodeError> {
        let mut input = Decoder::new(row);
        if input.u8()? != keys::PIECE {
            return Err(input.error("the row of a staged piece"));
        }
        let found = (WriteId { slot: input.slot()?, began: input.stamp()? }, input.u32()?);
        input.finish()?;
        Ok(found)
    }
}

/// What a write has staged so far.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Staged {
    pub id: WriteId,
    /// The type of the elements.
    pub ty: Type,
    /// The number of pieces.
    pub pieces: u32,
    /// The number of changes. In a stream, only those of entries count.
    pub count: u64,
}

impl Staged {
    /// A write without pieces.
    pub fn new(slot: Slot, began: Stamp, ty: Type) -> Staged {
        Staged { id: WriteId { slot, began }, ty, pieces: 0, count: 0 }
    }

    pub fn put(&self, out: &mut Encoder) {
        out.put_slot(self.id.slot);
        out.put_stamp(self.id.began);
        out.put_u8(self.ty.number());
        out.put_varint(self.pieces.into());
        out.put_varint(self.count);
    }

    pub fn take(input: &mut Decoder<'_>) -> Result<Staged, DecodeError> {
        let id = WriteId { slot: input.slot()?, began: input.stamp()? };
        let unknown = input.error("the type of a collection");
        let ty = Type::from_number(input.u8()?).filter(|ty| ty.has_elements()).ok_or(unknown)?;
        Ok(Staged { id, ty, pieces: input.varint32()?, count: input.varint()? })
    }
}

/// A committed write that has pieces left to apply. Its key is locked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Install {
    pub key: Bytes,
    pub staged: Staged,
    /// The timestamp of all its changes; zero in an unsynced namespace.
    pub stamp: Stamp,
    /// The piece that this cluster applies next.
    pub next: u32,
}

impl Install {
    /// The rows of the unfinished writes of a key.
    pub fn rows_of(slot: Slot, key: &[u8]) -> Range<Bytes> {
        let elements = keys::elements(slot, key);
        let moved = |row: Bytes| Bytes::from([&[keys::INSTALL][..], &row[1..]].concat());
        moved(elements.start)..moved(elements.end)
    }

    pub fn row(&self) -> Bytes {
        let mut row = Encoder::from(keys::start(keys::INSTALL, self.staged.id.slot, &self.key, 9));
        row.put_stamp(self.staged.id.began);
        row.into_bytes()
    }

    pub fn encode(&self) -> Bytes {
        let mut out = Encoder::new();
        out.put_u8(VERSION);
        out.put_bytes(&self.key);
        self.staged.put(&mut out);
        out.put_stamp(self.stamp);
        out.put_varint(self.next.into());
        out.into_bytes()
    }

    pub fn decode(value: &Bytes) -> Result<Install, DecodeError> {
        let mut input = Decoder::shared(value);
        input.version(VERSION)?;
        let (key, staged) = (input.bytes(usize::MAX)?, Staged::take(&mut input)?);
        let (stamp, next) = (input.stamp()?, input.varint32()?);
        if next >= staged.pieces {
            return Err(input.error("the number of a staged piece"));
        }
        input.finish()?;
        Ok(Install { key, staged, stamp, next })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::full_state::encode_effect;
    use crate::{Effect, Head, Parts, decode_head, effect_of, encode_head};
    use flotilla_topology::ids::{ClusterId, Incarnation, Origin};
    use flotilla_topology::policy::FormatLevel;
    use flotilla_topology::stamp::Hlc;
    use proptest::prelude::*;

    fn rows() -> [(Bytes, Bytes); 2] {
        let stamp = |hlc| Stamp { hlc: Hlc(hlc), cluster: ClusterId(2) };
        let staged = Staged { pieces: 1, count: 2, ..Staged::new(Slot(5), stamp(7), Type::Hash) };
        let install = Install { key: "k".into(), staged, stamp: stamp(8), next: 0 };
        let changes =
            [Change::write("f".into(), "v".into(), 9), Change::removal("g".into(), Vec::new())];
        [(staged.id.piece(0), encode_piece(&changes)), (install.row(), install.encode())]
    }

    #[test]
    fn the_rows_and_the_lock_have_their_golden_bytes() {
        let [piece, install] = rows();
        assert_eq!(&piece.0[..], b"\x7B\0\x05\0\0\0\0\0\0\0\x07\x02\0\0\0\0");
        assert_eq!(&piece.1[..], b"\x01\x02\x01f\x04\x01\x25\x09v\x01g\x02\x01\0");
        assert_eq!(&install.0[..], b"\x7C\0\x05k\0\x01\0\0\0\0\0\0\0\x07\x02");
        let value = b"\x01\x01k\0\x05\0\0\0\0\0\0\0\x07\x02\x02\x01\x02\0\0\0\0\0\0\0\x08\x02\0";
        assert_eq!(&install.1[..], value);
        let mut head = Head::default();
        head.set_locked(true);
        assert_eq!(&encode_head(&head)[..], b"\x01\x10\0\0");
        assert_eq!(decode_head(&encode_head(&head)), Ok(head));
    }

    #[test]
    fn the_rows_are_shipped_whole_at_level_4() {
        let origin = Origin { cluster: ClusterId(2), incarnation: Incarnation(1) };
        for (row, value) in rows() {
            let effect = effect_of(origin, &row, &value, Parts::REGISTER).unwrap().unwrap();
            assert_eq!((effect.slot(), effect.level()), (Slot(5), FormatLevel::FOUR));
            let wire = encode_effect(&effect);
            let golden = [&[8, row.len() as u8][..], &row[..], &[value.len() as u8], &value[..]];
            assert_eq!(wire, golden.concat());
            assert_eq!(Effect::from_wire(&mut Decoder::shared(&wire)), Ok(effect));
            assert_eq!(Effect::staged_in(&wire), Some((row, value)));
        }
    }

    #[test]
    fn a_damaged_piece_is_refused_also_as_an_ordinary_element() {
        let (row, value) = rows().into_iter().find(|(row, _)| row[0] == keys::PIECE).unwrap();
        let element = Element::of(Stamp::ZERO, value.slice(..value.len() - 1));
        let mut ordinary = Encoder::with_capacity(64);
        ordinary.put_u8(2);
        ordinary.put_slot(Slot(5));
        ordinary.put_bytes(b"");
        ordinary.put_u8(Type::String.number());
        ordinary.put_bytes(&row);
        ordinary.put_bytes(&encode_element(&element));
        let (slot, key, ty) = (Slot(5), Bytes::new(), Type::String);
        let staged = encode_effect(&Effect::Element { slot, key, ty, name: row, element });
        for wire in [staged, ordinary.into_bytes()] {
            assert!(Effect::from_wire(&mut Decoder::shared(&wire)).is_err());
        }
    }

    proptest! {
        #[test]
        fn a_piece_round_trips_and_a_truncated_one_is_refused(
            name: Vec<u8>,
            value: Vec<u8>,
            expires_ms: u64,
            cut: usize,
        ) {
            let changes = vec![Change::write(name.into(), value.into(), expires_ms)];
            let piece = encode_piece(&changes);
            prop_assert_eq!(decode_piece(&piece), Ok(changes));
            prop_assert!(decode_piece(&piece.slice(..cut % piece.len())).is_err());
        }
    }
}
