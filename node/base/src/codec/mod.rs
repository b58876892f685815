//! The versioned binary codec for all on-disk and wire formats.
//!
//! Everything that is persisted or sent (log entries, rows, effects, snapshots, Raft frames, link
//! batches) is written by `Encoder` and read by `Decoder`. Each format starts with a version byte
//! and is documented next to its type. Invariants:
//! * Encoding is canonical: varints are minimal and flags are 0 or 1. Equal values therefore have
//!   equal bytes, and replicas can be compared by digest.
//! * Decoding never panics and never allocates more than the input could fill, for any input.
//! * Every length is checked against a maximum given by the caller before any data is read.
//!
//! | value | bytes |
//! |---|---|
//! | `u8`, `u16`, `u32`, `u64` | fixed width, big-endian, so byte order matches numeric order |
//! | varint | LEB128, at most 10 bytes (19 for 128 bits) |
//! | signed varint | zigzag, then varint |
//! | bytes, text | varint length, then the bytes |
//! | option | 0, or 1 and the value |
//! | `Hlc` | 8 bytes, big-endian |
//! | `Stamp` | `Hlc`, then the cluster: 9 bytes that sort in timestamp order |
//! | `LogId` | varint term, varint index |
//! | `Origin` | cluster byte, varint incarnation |
//! | `SlotRange` | first and last slot, 2 bytes each |
//! | checksum (`seal`) | crc32c of the preceding bytes, 4 bytes, big-endian |
//!
//! Regular messages declare their encoding once, with [`wire!`].

mod declare;
mod decode;
mod encode;
#[cfg(test)]
mod tests;
mod value;

pub use crate::wire;
pub use decode::Decoder;
pub use encode::Encoder;
pub use value::{ListItem, WireValue, decode_payload, encode_payload, put_list, take_list};

use bytes::Bytes;

/// Size of the checksum that [`Encoder::seal`] appends.
pub const SEAL_BYTES: usize = 4;

/// The input is damaged, or has an unknown format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("expected {expected} at byte {offset}")]
pub struct DecodeError {
    /// A description of the expected value.
    pub expected: &'static str,
    /// The position, from the start of the decoded slice.
    pub offset: usize,
}

/// Verifies a trailing checksum, and returns the bytes before it.
pub fn unseal(sealed: &[u8]) -> Result<&[u8], DecodeError> {
    let offset = sealed.len().saturating_sub(SEAL_BYTES);
    let bad = |expected| DecodeError { expected, offset };
    let (body, seal) =
        sealed.split_last_chunk::<SEAL_BYTES>().ok_or(bad("a checksum of 4 bytes"))?;
    if crc32c::crc32c(body) != u32::from_be_bytes(*seal) {
        return Err(bad("a checksum that matches the preceding bytes"));
    }
    Ok(body)
}

/// As [`unseal`], sharing the bytes instead of borrowing them.
pub fn unseal_bytes(sealed: &Bytes) -> Result<Bytes, DecodeError> {
    unseal(sealed).map(|body| sealed.slice(..body.len()))
}
