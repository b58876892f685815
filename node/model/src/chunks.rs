//! Large strings, which are stored in chunk rows so that a command costs the bytes that it touches.
//! Needs format level 2. [`read_string`] returns the whole value of any string.
//!
//! A chunk row's key is `0x38 | slot | escaped key | origin cluster (1) | index (4)`. Its value is
//! the chunk's bytes without trailing zeros, and a missing row is a chunk of zeros. The metadata
//! row lists the stored [`Version`]s, and its register holds a *summary* in place of the value.
//!
//! The string is still one last-writer-wins register. Invariants:
//! * A key stores at most one version per origin cluster, and a version is a whole value that its
//!   origin had at the version's timestamp.
//! * A cluster changes chunks in place only in a version that it wrote itself. Its log then ships a
//!   *patch*: the new summary and the changed chunks. Any other write ships all chunks.
//! * A version that loses is kept until its origin has seen the winner, because until then the
//!   origin may send a patch that wins.
//! * A patch is applied only if the result has the sender's checksum. If a winning patch cannot be
//!   applied, its batch is refused with `MissingPatchBase`, and the sender starts a full sync.
//!
//! Full syncs and digests see whole values and no versions.
//!
//! Every row repeats the key's name, so for names above 256 bytes the chunks and the largest value
//! without chunks both grow: a chunk is at least 16 times as long as the name.

pub mod base_row;

pub use crate::version::{PREFIX_BYTES, Role, Version};

use crate::floor::Floor;
use crate::head::Head;
use crate::keys::{self, CHUNK};
use crate::view::Rows;
use base_row::BaseRow;
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder};
use flotilla_topology::ids::ClusterId;
use flotilla_topology::slot::Slot;
use std::io;
use std::ops::Range;

/// The size of a chunk, unless the key's name is long.
pub const CHUNK_BYTES: usize = 4096;
/// A value of up to this many chunks stays in the metadata row. A dense HyperLogLog fits.
const INLINE_CHUNKS: usize = 8;
/// A value of up to this size is stored in chunks only so that a synced namespace can patch it.
pub const INLINE_BYTES: usize = INLINE_CHUNKS * CHUNK_BYTES;

/// Up to this many chunks are read one by one, which needs no RocksDB snapshot.
const POINT_READS_MAX: usize = 32;

impl Version {
    /// How many chunks it has under a key, including those of zeros.
    pub fn chunk_count(&self, key: &[u8]) -> u32 {
        (self.len as usize).div_ceil(chunk_bytes(key)) as u32
    }
}

/// The chunk size of a key. Every row repeats the name, so long names get larger chunks.
pub fn chunk_bytes(key: &[u8]) -> usize {
    (16 * keys::escaped_len(key)).next_power_of_two().max(CHUNK_BYTES)
}

/// Whether a value of this length is stored in chunks.
#[inline]
pub fn is_large(key: &[u8], len: usize) -> bool {
    len > INLINE_BYTES && len > INLINE_CHUNKS * chunk_bytes(key)
}

/// What follows the key in a chunk's row key. It is also the name of the chunk's effect.
pub fn name(origin: ClusterId, index: u32) -> [u8; 5] {
    let [a, b, c, d] = index.to_be_bytes();
    [origin.0, a, b, c, d]
}

/// The origin and index in a [`name`].
pub fn parse_name(name: &[u8]) -> Option<(ClusterId, u32)> {
    let [origin, index @ ..] = <[u8; 5]>::try_from(name).ok()?;
    Some((ClusterId(origin), u32::from_be_bytes(index)))
}

/// The row key of a chunk.
pub fn row(slot: Slot, key: &[u8], origin: ClusterId, index: u32) -> Bytes {
    let mut row = keys::start(CHUNK, slot, key, 5);
    row.extend_from_slice(&name(origin, index));
    row.into()
}

/// The slot, key and [`name`] in a chunk's row key.
pub fn decode_row(row: &[u8]) -> Result<(Slot, Bytes, Bytes), DecodeError> {
    let mut input = Decoder::new(row);
    let other = input.error("the row key of a chunk");
    if input.u8()? != CHUNK {
        return Err(other);
    }
    let (slot, key) = (input.slot()?, keys::unescape(&mut input)?);
    let name = input.rest_bytes();
    parse_name(&name).map(|_| (slot, key, name)).ok_or(other)
}

/// The value of a string that is visible under `floor`, wherever it is stored. `rows` must be of
/// the same moment as `head`. The caller checks the key's type.
pub fn read_string(
    rows: &dyn Rows,
    slot: Slot,
    key: &[u8],
    head: &Head,
    floor: Floor,
) -> io::Result<Option<Bytes>> {
    match head.chunked_under(floor) {
        None if head.string.needs_base_row() => {
            let mut string = head.string.clone();
            BaseRow::restore(rows, slot, key, &mut string)?;
            Ok(string.value(floor))
        }
        None => Ok(head.string.value(floor)),
        Some(version) => read_range(rows, slot, key, version, 0..version.len as usize).map(Some),
    }
}

/// Some bytes of a version. The range must lie within it.
pub fn read_range(
    rows: &dyn Rows,
    slot: Slot,
    key: &[u8],
    version: &Version,
    range: Range<usize>,
) -> io::Result<Bytes> {
    if range.is_empty() {
        return Ok(Bytes::new());
    }
    let size = chunk_bytes(key);
    let indexes = (range.start / size) as u32..range.end.div_ceil(size) as u32;
    let row_of = |index| row(slot, key, version.origin, index);
    // Chunks arrive in order, so only the holes between them have to be zeroed.
    let mut out = Vec::with_capacity(range.len());
    let mut copy = |index: u32, chunk: &[u8]| {
        let start = index as usize * size;
        let (from, to) = (start.max(range.start), (start + chunk.len()).min(range.end));
        if from < to {
            out.resize(from - range.start, 0);
            out.extend_from_slice(&chunk[from - start..to - start]);
        }
    };
    if indexes.len() <= POINT_READS_MAX {
        for index in indexes {
            copy(index, &rows.get(&row_of(index))?.unwrap_or_default());
        }
    } else {
        for found in rows.scan(row_of(indexes.start)..row_of(indexes.end), false) {
            let (row, chunk) = found?;
            let index = row.last_chunk().ok_or(io::ErrorKind::InvalidData)?;
            copy(u32::from_be_bytes(*index), &chunk);
        }
    }
    out.resize(range.len(), 0);
    Ok(out.into())
}

/// Turns a metadata row into its portable form: the register holds the whole value, visible or not.
pub fn inline(rows: &dyn Rows, slot: Slot, key: &[u8], head: &mut Head) -> io::Result<()> {
    if let Some(version) = head.chunked() {
        let value = read_range(rows, slot, key, version, 0..version.len as usize)?;
        if let Some(register) = &mut head.string.register {
            register.value = Some(value);
        }
    }
    BaseRow::restore(rows, slot, key, &mut head.string)?;
    head.versions.clear();
    Ok(())
}

#[cfg(test)]
mod tests;
