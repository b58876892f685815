//! HyperLogLogs: the string that clients read ([`Sketch`]), and the CRDT that a synced namespace
//! stores in its place from format level 4 ([`Layers`]).

mod layers;
mod packed;
mod sketch;

pub use layers::{LAYERS_MAX, Layers};
pub(crate) use packed::{pack_small, unpack_small};
pub use sketch::{DENSE_BYTES, Sketch};
