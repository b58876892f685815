//! A HyperLogLog as a CRDT: a set of *layers*, whose union is the value.
//!
//! A layer is a sketch that is named by its *start*: the timestamp of the write that created the
//! value. Every cluster adds to the newest layer, and two states of a layer join by the maximum of
//! each register. A key therefore has one layer, unless clusters created it concurrently.
//!
//! No member of a layer was added before its start. A tombstone hides each layer whose start it
//! hides, with all later additions, because a register does not say when it was raised.
//!
//! A key keeps its newest 32 layers. A cluster that receives new layers but not the deletes between
//! them can reach that limit, and drops only deleted members. Live ones are lost only after 33
//! creations that saw none of the others. Folding the oldest layers would diverge: their members
//! would outlive a delete only where it arrived late.
//!
//! | bytes | content |
//! |---|---|
//! | 1 | 1 if older layers were replaced; plus 2 if a [base row](crate::chunks::base_row) has more registers |
//! | 0, or 4 | with a base row, the size of its registers |
//! | 0, or 10 | if layers were replaced, a timestamp and whether it is included |
//! | 1 | the number of layers |
//! | rest | each layer, oldest first: start (9), last addition (9), length, packed registers |
//!
//! The layers take the place of the value in the metadata row and are never stored in chunks. A
//! layer takes 3 bytes per used register up to 256 of them, and then 2 KiB per bit of the highest
//! register. Without a base row, a write ships its whole layer.

use super::packed::Packed;
use super::sketch::{DENSE_BYTES, Sketch};
use crate::floor::Floor;
use bytes::Bytes;
use flotilla_base::codec::{Decoder, Encoder};
use flotilla_topology::stamp::Stamp;

/// The most layers of a key. A join keeps the newest ones.
pub const LAYERS_MAX: usize = 32;
/// An encoded layer without members.
const LAYER_BYTES_MIN: usize = 9 + 9 + 1 + 1;

/// Set in the first byte: older layers were replaced.
const REPLACED: u8 = 1;
/// Set in the first byte: the base row has more registers. Format level 5.
const NEEDS_BASE: u8 = 2;

#[derive(Debug, Clone, PartialEq, Eq)]
struct Layer {
    start: Stamp,
    /// The timestamp of the last addition, by any cluster.
    last: Stamp,
    registers: Packed,
}

impl Layer {
    fn join(&mut self, other: &Layer) {
        self.last = self.last.max(other.last);
        self.registers = self.registers.union(&other.registers);
    }
}

/// The state of a HyperLogLog in a synced namespace: a sketch for each concurrent creation.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Layers {
    /// Hides what a write without a key tombstone has replaced, such as `SET ... KEEPTTL`.
    replaced: Floor,
    /// Sorted by start. `replaced` hides none of them.
    layers: Vec<Layer>,
    /// The size of the registers that are left out because the key's base row has them.
    base_bytes: Option<u32>,
}

impl Layers {
    /// A string that was written at `stamp`. It replaces the older layers, and is a layer itself if
    /// it is a sketch.
    pub(crate) fn of_string(stamp: Stamp, sketch: Option<&Sketch>) -> Layers {
        let layer = sketch.map(|it| Layer { start: stamp, last: stamp, registers: Packed::of(it) });
        Layers {
            replaced: Floor::below(stamp),
            layers: layer.into_iter().collect(),
            base_bytes: None,
        }
    }

    /// The timestamps of each layer's start and last addition, oldest layer first.
    pub fn spans(&self) -> impl Iterator<Item = (Stamp, Stamp)> {
        self.layers.iter().map(|layer| (layer.start, layer.last))
    }

    /// The timestamp of the last addition; `None` if there is no layer.
    pub(crate) fn last_addition(&self) -> Option<Stamp> {
        self.layers.iter().map(|layer| layer.last).max()
    }

    /// Whether adding an element would leave the value as it is.
    pub fn covers(&self, element: &[u8]) -> bool {
        let (index, count) = Sketch::register_of(element);
        self.layers.iter().any(|layer| layer.registers.get(index) >= count)
    }

    /// The value: the maximum of each register.
    pub fn union(&self) -> Sketch {
        let mut union = Sketch::empty();
        for layer in &self.layers {
            layer.registers.add_to(&mut union);
        }
        union
    }

    /// Adds to the newest layer. If `floor` hides it, a new layer replaces all others, so that a
    /// key that expires again and again does not grow.
    pub(crate) fn add(&mut self, stamp: Stamp, members: &Sketch, floor: Floor) {
        let mut registers = Packed::of(members);
        let start = match self.layers.pop() {
            Some(newest) if floor.hides(newest.start) => {
                *self = Layers { replaced: Floor::through(newest.start), ..Layers::default() };
                stamp
            }
            Some(newest) => {
                registers = registers.union(&newest.registers);
                newest.start
            }
            None => stamp,
        };
        self.layers.push(Layer { start, last: stamp, registers });
    }

    /// The CRDT join.
    pub(crate) fn join(mut self, other: Layers) -> Layers {
        for layer in other.layers {
            match self.layers.binary_search_by_key(&layer.start, |it| it.start) {
                Ok(at) => self.layers[at].join(&layer),
                Err(at) => self.layers.insert(at, layer),
            }
        }
        let replaced = self.replaced.max(other.replaced);
        self.replaced = replaced;
        self.retain(|start, _| !replaced.hides(start));
        self.keep_newest(LAYERS_MAX);
        self
    }

    /// Keeps the layers whose start and last addition pass a test.
    pub(crate) fn retain(&mut self, keeps: impl Fn(Stamp, Stamp) -> bool) {
        self.layers.retain(|layer| keeps(layer.start, layer.last));
    }

    pub(crate) fn keep_newest(&mut self, count: usize) {
        let excess = self.layers.len().saturating_sub(count);
        self.layers.drain(..excess);
    }

    /// Drops what the key tombstone `floor` hides or makes redundant.
    pub(crate) fn trim(&mut self, floor: Floor) {
        self.retain(|start, _| !floor.hides(start));
        if self.replaced <= floor {
            self.replaced = Floor::NONE;
        }
    }

    fn layer(&self, start: Stamp) -> Option<&Layer> {
        self.layers.iter().find(|layer| layer.start == start)
    }

    /// The size of the packed registers.
    pub(crate) fn register_bytes(&self) -> usize {
        self.layers.iter().map(|layer| layer.registers.as_bytes().len() - 1).sum()
    }

    /// Leaves out the registers that `base` has. `None` if it has none of these layers, or if
    /// [`Layers::restore`] could not undo that.
    pub(crate) fn above(mut self, base: &Layers) -> Option<Layers> {
        for layer in &mut self.layers {
            if let Some(old) = base.layer(layer.start) {
                layer.registers = layer.registers.above(&old.registers)?;
                self.base_bytes = Some(base.register_bytes() as u32);
            }
        }
        self.base_bytes.is_some().then_some(self)
    }

    /// Adds the registers that `base` has of these layers.
    pub(crate) fn restore(&mut self, base: &Layers) {
        for layer in &mut self.layers {
            if let Some(old) = base.layer(layer.start) {
                layer.registers = layer.registers.union(&old.registers);
            }
        }
        self.base_bytes = None;
    }

    /// The size of the base row's registers, if encoded layers are a result of [`Layers::above`].
    pub(crate) fn base_bytes(encoded: &[u8]) -> Option<usize> {
        let mut input = Decoder::new(encoded);
        input.u8().ok().filter(|flags| flags & NEEDS_BASE != 0)?;
        Some(input.u32().ok()? as usize)
    }

    pub(crate) fn encode(&self) -> Bytes {
        let sizes = self.layers.iter().map(|it| LAYER_BYTES_MIN + it.registers.as_bytes().len());
        let mut out = Encoder::with_capacity(12 + sizes.sum::<usize>());
        let replaced = u8::from(!self.replaced.is_none()) * REPLACED;
        out.put_u8(replaced | (u8::from(self.base_bytes.is_some()) * NEEDS_BASE));
        self.base_bytes.into_iter().for_each(|bytes| out.put_u32(bytes));
        if !self.replaced.is_none() {
            out.put_stamp(self.replaced.stamp);
            out.put_bool(self.replaced.inclusive);
        }
        out.put_varint(self.layers.len() as u64);
        for layer in &self.layers {
            out.put_stamp(layer.start);
            out.put_stamp(layer.last);
            out.put_bytes(layer.registers.as_bytes());
        }
        out.into_bytes()
    }

    /// Reads what [`Layers::encode`] wrote, without unpacking any registers.
    pub(crate) fn decode(bytes: &Bytes) -> Option<Layers> {
        let mut input = Decoder::shared(bytes);
        let flags = input.u8().ok().filter(|flags| flags & !(REPLACED | NEEDS_BASE) == 0)?;
        let base_bytes = (flags & NEEDS_BASE != 0).then(|| input.u32()).transpose().ok()?;
        let replaced = match flags & REPLACED != 0 {
            true => Floor { stamp: input.stamp().ok()?, inclusive: input.bool().ok()? },
            false => Floor::NONE,
        };
        let mut layers: Vec<Layer> = Vec::new();
        for _ in 0..input.count(LAYERS_MAX, LAYER_BYTES_MIN).ok()? {
            let (start, last) = (input.stamp().ok()?, input.stamp().ok()?);
            let before = layers.last().map_or(replaced, |layer| Floor::through(layer.start));
            if before.hides(start) || last < start {
                return None;
            }
            let registers = Packed::parse(input.bytes(DENSE_BYTES).ok()?)?;
            layers.push(Layer { start, last, registers });
        }
        input.is_empty().then_some(Layers { replaced, layers, base_bytes })
    }
}
