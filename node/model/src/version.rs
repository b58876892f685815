//! The versions of a large string that its metadata row lists. `chunks` has the invariants.

use crate::element::{Element, Register};
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder};
use flotilla_topology::ids::ClusterId;
use flotilla_topology::stamp::Stamp;

/// The bytes of a value that its summary starts with: those that the conflict log shows.
pub const PREFIX_BYTES: usize = 32;
/// The longest version that a decoder accepts, which bounds what a read allocates.
pub(crate) const LEN_MAX: u32 = 24 << 20;
/// An encoded version: origin, role, length and checksum.
const VERSION_BYTES_MIN: usize = 14;

/// What a version is to the key that lists it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// The register's value, written in this cluster, which may patch it. In an effect: a patch.
    Written,
    /// The register's value, which this cluster may not patch.
    Received,
    /// It has lost to the write with this timestamp, and is kept until that write is stable.
    Lost(Stamp),
    /// Only in an effect: all chunks that are not zeros follow.
    Whole,
}

/// One value of a large string.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Version {
    /// The cluster that wrote it, which is part of its chunks' row keys.
    pub origin: ClusterId,
    /// The timestamp of its last change.
    pub stamp: Stamp,
    /// Its length in bytes.
    pub len: u32,
    /// The wrapping sum of a hash of each chunk, so that a patch can update it.
    pub checksum: u64,
    pub role: Role,
}

impl Version {
    /// What the register holds in place of the value: its first [`PREFIX_BYTES`], its length and
    /// its checksum. Equal values have equal summaries, and a summary is never an integer.
    pub fn summary(&self, first_chunk: &[u8]) -> Bytes {
        let mut prefix = [0; PREFIX_BYTES];
        let known = first_chunk.len().min(PREFIX_BYTES);
        prefix[..known].copy_from_slice(&first_chunk[..known]);
        [&prefix[..], &self.len.to_be_bytes(), &self.checksum.to_be_bytes()].concat().into()
    }

    /// Whether the register holds this version.
    pub fn is_in(&self, string: &Element) -> bool {
        let Some(Register { stamp, value: Some(value), .. }) = &string.register else {
            return false;
        };
        *stamp == self.stamp && *value == self.summary(value)
    }

    /// The timestamp of the write that it has lost to.
    pub fn lost_to(&self) -> Option<Stamp> {
        match self.role {
            Role::Lost(winner) => Some(winner),
            _ => None,
        }
    }
}

/// Appends a list of versions. The one in the register shares the register's timestamp.
pub(crate) fn put_versions(out: &mut Encoder, versions: &[Version]) {
    out.put_varint(versions.len() as u64);
    for version in versions {
        out.put_u8(version.origin.0);
        out.put_u32(version.len);
        out.put_u64(version.checksum);
        match version.role {
            Role::Written => out.put_u8(1),
            Role::Received => out.put_u8(2),
            Role::Lost(winner) => {
                out.put_u8(3);
                out.put_stamp(version.stamp);
                out.put_stamp(winner);
            }
            Role::Whole => out.put_u8(4),
        }
    }
}

/// Reads a list of versions. Call [`link`] once the register is read.
pub(crate) fn take_versions(input: &mut Decoder<'_>) -> Result<Vec<Version>, DecodeError> {
    let invalid = input.error("versions of a large string, in ascending order of origin");
    let count = input.count(256, VERSION_BYTES_MIN)?;
    let mut versions: Vec<Version> = Vec::with_capacity(count);
    for _ in 0..count {
        let (origin, len, checksum) = (ClusterId(input.u8()?), input.u32()?, input.u64()?);
        let (stamp, role) = match input.u8()? {
            1 => (Stamp::ZERO, Role::Written),
            2 => (Stamp::ZERO, Role::Received),
            3 => (input.stamp()?, Role::Lost(input.stamp()?)),
            4 => (Stamp::ZERO, Role::Whole),
            _ => return Err(invalid),
        };
        if len > LEN_MAX || versions.last().is_some_and(|last| last.origin >= origin) {
            return Err(invalid);
        }
        versions.push(Version { origin, stamp, len, checksum, role });
    }
    if versions.is_empty() { Err(invalid) } else { Ok(versions) }
}

/// Gives the register's timestamp to the version that has not lost. Returns whether there is at
/// most one such version, and the register holds its summary.
pub(crate) fn link(versions: &mut [Version], string: &Element) -> bool {
    let mut current = versions.iter_mut().filter(|version| version.lost_to().is_none());
    let Some(version) = current.next() else { return true };
    version.stamp = string.register.as_ref().map_or(Stamp::ZERO, |register| register.stamp);
    version.is_in(string) && current.next().is_none()
}
