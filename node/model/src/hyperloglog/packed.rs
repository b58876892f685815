//! The registers of a sketch as a layer stores and ships them, and as a small plain one is stored.
//!
//! | first byte | the rest |
//! |---|---|
//! | 0 | up to 256 registers that are not zero, in order: index (2 bytes, big-endian), value (1) |
//! | 1 to 6 | all registers with that many bits each, lowest bits first as in Redis |
//!
//! The shortest form is written, so equal registers give equal bytes.

use super::sketch::{DENSE_BYTES, OCTETS, REGISTER_BITS, REGISTERS, Sketch, little_endian};
use bytes::Bytes;

/// The first byte of a list.
const LIST: u8 = 0;
/// The most registers in a list, which every read of the row validates.
const LISTED_MAX: usize = 256;

/// Two packed sketches are compared in runs of this many octets, most of which are equal.
const COMPARED_OCTETS: usize = 8;

/// Valid packed registers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Packed(Bytes);

/// The index and value of a register in a list.
fn listed(item: &[u8; 3]) -> (usize, u8) {
    (usize::from(u16::from_be_bytes([item[0], item[1]])), item[2])
}

/// One register of an octet whose registers have `bits` bits.
fn register(octet: u64, bits: usize, at: usize) -> u64 {
    (octet >> (at * bits)) & ((1 << bits) - 1)
}

/// Changes the bits per register of an octet. Its values must fit.
fn resize(octet: u64, from: usize, to: usize) -> u64 {
    (0..8usize).map(|at| register(octet, from, at) << (at * to)).sum()
}

/// The list of a string's registers, if it is a dense sketch that [`unpack_small`] restores exactly.
#[inline]
pub(crate) fn pack_small(value: &[u8]) -> Option<Bytes> {
    if value.len() != DENSE_BYTES {
        return None;
    }
    Packed::list_of(Sketch::exactly(value)?.registers()).map(|list| list.0)
}

/// The dense sketch of a list of registers.
pub(crate) fn unpack_small(list: Bytes) -> Option<Bytes> {
    let mut sketch = Sketch::empty();
    Packed::parse(list).filter(|it| it.list().is_some())?.add_to(&mut sketch);
    Some(sketch.into_bytes())
}

impl Packed {
    /// The list of some registers, which must be in order, unless they are too many.
    fn list_of(registers: impl Iterator<Item = (usize, u8)>) -> Option<Packed> {
        let mut out = vec![LIST];
        for (listed, (index, count)) in registers.enumerate() {
            if listed == LISTED_MAX {
                return None;
            }
            out.extend_from_slice(&(index as u16).to_be_bytes());
            out.push(count);
        }
        Some(Packed(out.into()))
    }

    pub(super) fn of(sketch: &Sketch) -> Packed {
        if let Some(list) = Packed::list_of(sketch.registers()) {
            return list;
        }
        let any = sketch.octets().fold(0u64, |any, octet| any | octet);
        let widest = (0..8).map(|at| register(any, REGISTER_BITS, at)).fold(1u64, u64::max);
        let bits = widest.ilog2() as usize + 1;
        let mut out = Vec::with_capacity(1 + bits * OCTETS);
        out.push(bits as u8);
        for octet in sketch.octets() {
            out.extend_from_slice(&resize(octet, REGISTER_BITS, bits).to_le_bytes()[..bits]);
        }
        Packed(out.into())
    }

    pub(super) fn parse(bytes: Bytes) -> Option<Packed> {
        let (&form, rest) = bytes.split_first()?;
        let is_valid = if form == LIST {
            let (items, excess) = rest.as_chunks::<3>();
            let fits = |(index, count): (usize, u8)| index < REGISTERS && (1..64).contains(&count);
            excess.is_empty()
                && items.len() <= LISTED_MAX
                && items.iter().map(listed).all(fits)
                && items.is_sorted_by(|one, next| listed(one).0 < listed(next).0)
        } else {
            usize::from(form) <= REGISTER_BITS && rest.len() == usize::from(form) * OCTETS
        };
        is_valid.then_some(Packed(bytes))
    }

    pub(super) fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    fn list(&self) -> Option<&[[u8; 3]]> {
        (self.0[0] == LIST).then(|| self.0[1..].as_chunks::<3>().0)
    }

    pub(super) fn get(&self, index: usize) -> u8 {
        if let Some(items) = self.list() {
            let found = items.binary_search_by_key(&index, |item| listed(item).0);
            return found.map_or(0, |at| listed(&items[at]).1);
        }
        let bits = usize::from(self.0[0]);
        let octet = little_endian(&self.0[1 + index / 8 * bits..][..bits]);
        register(octet, bits, index % 8) as u8
    }

    /// The maximum of each register.
    pub(super) fn union(&self, other: &Packed) -> Packed {
        if self == other {
            return self.clone();
        }
        self.raised_by(other).or_else(|| other.raised_by(self)).unwrap_or_else(|| {
            let mut union = Sketch::empty();
            self.add_to(&mut union);
            other.add_to(&mut union);
            Packed::of(&union)
        })
    }

    /// The union of all registers with a list whose values fit, without unpacking the others.
    fn raised_by(&self, list: &Packed) -> Option<Packed> {
        let (bits, items) = (usize::from(self.0[0]), list.list()?);
        if self.list().is_some() || items.iter().any(|item| listed(item).1 >> bits != 0) {
            return None;
        }
        let mut out = self.0.to_vec();
        for (index, count) in items.iter().map(listed) {
            let bytes = &mut out[1 + index / 8 * bits..][..bits];
            let octet = little_endian(bytes);
            let rise = u64::from(count).saturating_sub(register(octet, bits, index % 8));
            bytes.copy_from_slice(&(octet + (rise << (index % 8 * bits))).to_le_bytes()[..bits]);
        }
        Some(Packed(out.into()))
    }

    /// The list whose union with `base` gives these registers. `None` if there is none, or if the
    /// two have different forms.
    pub(super) fn above(&self, base: &Packed) -> Option<Packed> {
        if self.0[0] != base.0[0] {
            return None;
        }
        let mut indexes = Vec::new();
        if let Some((ours, theirs)) = self.list().zip(base.list()) {
            indexes.extend(ours.iter().chain(theirs).map(|item| listed(item).0));
            indexes.sort();
            indexes.dedup();
        } else {
            let (bytes, registers) =
                (COMPARED_OCTETS * usize::from(self.0[0]), COMPARED_OCTETS * 8);
            let runs = self.0[1..].chunks(bytes).zip(base.0[1..].chunks(bytes)).enumerate();
            for (run, _) in runs.filter(|(_, (ours, theirs))| ours != theirs) {
                indexes.extend(run * registers..(run + 1) * registers);
            }
        }
        let mut raised = Vec::new();
        for index in indexes {
            match (self.get(index), base.get(index)) {
                (ours, theirs) if ours < theirs => return None,
                (ours, theirs) if ours > theirs => raised.push((index, ours)),
                _ => {}
            }
        }
        Packed::list_of(raised.into_iter())
    }

    /// Raises the registers of `sketch` to these.
    pub(super) fn add_to(&self, sketch: &mut Sketch) {
        if let Some(items) = self.list() {
            for (index, count) in items.iter().map(listed) {
                sketch.raise(index, count);
            }
            return;
        }
        let bits = usize::from(self.0[0]);
        let octets = self.0[1..].chunks_exact(bits).map(little_endian);
        sketch.raise_octets(octets.map(|octet| resize(octet, bits, REGISTER_BITS)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;

    fn sketch_of(registers: &[(usize, u8)]) -> Sketch {
        let mut sketch = Sketch::empty();
        for (index, count) in registers {
            sketch.raise(*index, *count);
        }
        sketch
    }

    fn registers() -> impl Strategy<Value = Vec<(usize, u8)>> {
        (1u32..7).prop_flat_map(|bits| vec((0..REGISTERS, 1u8..(1u8 << bits)), 0..3 * LISTED_MAX))
    }

    proptest! {
        #[test]
        fn every_form_keeps_its_registers(ours in registers(), theirs in registers()) {
            let sketch = sketch_of(&theirs);
            let packed = Packed::parse(Packed::of(&sketch).0).unwrap();
            let read = (0..REGISTERS).map(|index| (index, packed.get(index)));
            prop_assert!(read.filter(|(_, count)| *count != 0).eq(sketch.registers()));
            let mut union = sketch_of(&ours);
            packed.add_to(&mut union);
            prop_assert_eq!(union, sketch_of(&[ours, theirs].concat()));
        }

        #[test]
        fn a_union_has_the_shortest_form_and_can_be_undone(old in registers(), new in registers()) {
            let new = &new[..new.len() % 100];
            let (base, added) = (Packed::of(&sketch_of(&old)), Packed::of(&sketch_of(new)));
            let whole = Packed::of(&sketch_of(&[&old[..], new].concat()));
            prop_assert_eq!(&base.union(&added), &whole);
            prop_assert_eq!(&added.union(&base), &whole);
            let restored = whole.above(&base).map(|rest| base.union(&rest));
            prop_assert_eq!(restored.as_ref(), (whole.0[0] == base.0[0]).then_some(&whole));
            prop_assert_eq!(base.above(&whole).is_some(), base == whole);
        }

        #[test]
        fn a_small_string_is_packed_only_if_it_can_be_restored(
            registers in registers(),
            (at, byte) in (0..32usize, any::<u8>()),
        ) {
            let sketch = sketch_of(&registers);
            let is_small = sketch.registers().count() <= LISTED_MAX;
            let mut value = sketch.into_bytes().to_vec();
            prop_assert_eq!(pack_small(&value).is_some(), is_small);
            value[at] = byte;
            if let Some(list) = pack_small(&value) {
                prop_assert_eq!(unpack_small(list), Some(value.into()));
            }
        }
    }

    #[test]
    fn golden_bytes() {
        assert_eq!(Packed::of(&sketch_of(&[(5, 3), (258, 1)])).as_bytes(), [0, 0, 5, 3, 1, 2, 1]);
        let many: Vec<_> = (0..400usize).map(|index| (index, (index % 8) as u8)).collect();
        let packed = Packed::of(&sketch_of(&many));
        assert_eq!(packed.as_bytes()[..4], [3, 0x88, 0xC6, 0xFA]);
        assert_eq!(packed.as_bytes().len(), 6145);
    }

    #[test]
    fn invalid_registers_are_refused() {
        let lists = [vec![0, 0], vec![0, 64, 0, 1], vec![0, 0, 1, 64], vec![0, 0, 1, 1, 0, 1, 2]];
        let others = [Vec::<u8>::new(), vec![1; OCTETS], vec![7; 1 + 7 * OCTETS]];
        for bytes in others.into_iter().chain(lists) {
            assert_eq!(Packed::parse(bytes.into()), None);
        }
    }
}
