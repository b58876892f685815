//! Reads and writes of a string's value, which is in its metadata row or, if it is large, in chunk
//! rows. `flotilla_model::chunks` has the layout and the invariants.
//!
//! A command puts a whole value into the register, and [`Txn::save`] moves a large one into chunks.
//! Saving also removes or retires the version that the register no longer holds.
//!
//! A medium value is fastest to read and write in one row, but then every change ships all of it. In
//! a synced namespace at format level 4 it therefore moves into chunks when it is edited in place.
//!
//! Other clusters also store it in chunks after any write that does not replace the whole key, such
//! as `SET KEEPTTL`. A plain `SET` keeps it in one row, and a HyperLogLog of that size is never
//! split.
//!
//! Commands on a key's expiry, type or length read only the metadata row. `MEMORY USAGE` counts the
//! full length, including chunks of zeros. A delete, an overwrite or an expiry deletes each chunk,
//! or uses a range delete once the entry holds 2 MiB.
//!
//! While this cluster or a linked one is at level 1, a write stores the whole value in the metadata
//! row. Such a value stays readable, and its first write at level 2 converts it, which logs it
//! once.

use super::mix::Mix;
use super::{Key, Txn};
use crate::limits::STEP_BYTES_MAX;
use bytes::Bytes;
use flotilla_model::chunks::{self, CHUNK_BYTES, INLINE_BYTES, PREFIX_BYTES, Role, Version};
use flotilla_model::{Head, Parts, Type};
use flotilla_topology::features::Feature;
use flotilla_topology::ids::ClusterId;
use flotilla_topology::stamp::Stamp;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::ops::Range;

/// Chunks are deleted row by row while the entry stays below this size. A range delete would clear
/// the node's row cache on every overwrite.
const POINT_DELETES_BYTES_MAX: usize = 2 * STEP_BYTES_MAX;

/// An edited value of up to this many chunks stays in the metadata row.
const EDITED_INLINE_CHUNKS: usize = 2;
/// What a HyperLogLog starts with. The join reads one of medium size, so that is never in chunks.
const SKETCH_MAGIC: &[u8] = b"HYLL";

/// A chunk's index, and its bytes without trailing zeros.
pub(crate) type Chunk = (u32, Bytes);

/// A chunk's share of its version's checksum. It is stored and shipped, so it must never change.
pub(crate) fn chunk_hash(index: u32, chunk: &[u8]) -> u64 {
    if chunk.is_empty() {
        return 0;
    }
    let mut mix = Mix::new(u64::from(index));
    mix.bytes(chunk);
    mix.finish()
}

fn trimmed_len(chunk: &[u8]) -> usize {
    // Sparse bitmaps are mostly zeros, which a comparison skips much faster than a search.
    static ZEROS: [u8; CHUNK_BYTES] = [0; CHUNK_BYTES];
    if chunk.chunks(CHUNK_BYTES).all(|part| *part == ZEROS[..part.len()]) {
        return 0;
    }
    chunk.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
}

/// The version of a whole value, and its chunks that are not zeros.
pub(crate) fn split(
    name: &[u8],
    value: &Bytes,
    (origin, stamp): (ClusterId, Stamp),
    role: Role,
) -> (Version, Vec<Chunk>) {
    let (mut all, mut checksum) = (Vec::new(), 0u64);
    for (index, chunk) in (0..).zip(value.chunks(chunks::chunk_bytes(name))) {
        let chunk = &chunk[..trimmed_len(chunk)];
        if !chunk.is_empty() {
            checksum = checksum.wrapping_add(chunk_hash(index, chunk));
            all.push((index, value.slice_ref(chunk)));
        }
    }
    // The overlay counts only the chunks, so a few of them must not keep a sparse value in memory.
    if all.iter().map(|(_, chunk)| chunk.len()).sum::<usize>() < value.len() / 2 {
        all.iter_mut().for_each(|(_, chunk)| *chunk = Bytes::copy_from_slice(chunk));
    }
    (Version { origin, stamp, len: value.len() as u32, checksum, role }, all)
}

/// The register's timestamp and value, if the value is medium or large and not in chunks yet. The
/// layers of a HyperLogLog never go there, because the join reads them.
#[inline]
pub(crate) fn chunkable<'h>(name: &[u8], head: &'h Head) -> Option<(Stamp, &'h Bytes)> {
    let register = head.string.register.as_ref()?;
    let value = register.value.as_ref().filter(|value| value.len() > CHUNK_BYTES)?;
    let is_medium = value.len() > EDITED_INLINE_CHUNKS * chunks::chunk_bytes(name)
        && !value.starts_with(SKETCH_MAGIC);
    let qualifies = is_medium || chunks::is_large(name, value.len());
    (qualifies && !head.string.has_layers()).then_some((register.stamp, value))
}

/// Whether the register holds a value that belongs in chunks, however it was written.
#[inline]
pub(crate) fn is_large_inline(name: &[u8], head: &Head) -> bool {
    chunkable(name, head).is_some_and(|(_, value)| chunks::is_large(name, value.len()))
}

/// Lists a version in place of the one of the same origin.
pub(crate) fn list(head: &mut Head, version: Version) {
    match head.versions.binary_search_by_key(&version.origin, |it| it.origin) {
        Ok(at) => head.versions[at] = version,
        Err(at) => head.versions.insert(at, version),
    }
    assert!(
        head.versions.is_sorted_by(|one, next| one.origin < next.origin),
        "the versions of a large string are sorted, with one per origin"
    );
}

impl Key {
    /// The version that holds the value, if it is a visible large string.
    #[inline]
    pub(crate) fn chunked(&self) -> Option<&Version> {
        self.head.chunked_under(self.floor).filter(|_| self.ty == Some(Type::String))
    }

    /// The value of a visible string, or the summary of a large one. It serves to compare two
    /// states of a key, or to parse a number, without reading chunks.
    #[inline]
    pub(crate) fn string_or_summary(&self) -> Option<Bytes> {
        self.head.string.value(self.floor).filter(|_| self.ty == Some(Type::String))
    }

    /// The length of a visible string.
    pub(crate) fn string_len(&self) -> Option<usize> {
        match self.chunked() {
            Some(version) => Some(version.len as usize),
            None => self.string_or_summary().map(|value| value.len()),
        }
    }

    /// Whether saving it may have to write or delete chunks.
    #[inline]
    pub(super) fn may_have_chunks(&self) -> bool {
        let value = self.head.string.register.as_ref().and_then(|it| it.value.as_ref());
        !self.head.versions.is_empty() || value.is_some_and(|value| value.len() > INLINE_BYTES)
    }
}

impl Txn<'_> {
    /// The whole value, if the key is a visible string.
    #[inline]
    pub(crate) fn string(&self, key: &Key) -> io::Result<Option<Bytes>> {
        match key.ty {
            Some(Type::String) => {
                chunks::read_string(&self.view, key.slot, &key.name, &key.head, key.floor)
            }
            _ => Ok(None),
        }
    }

    /// The bytes of a visible string that lie in a range; none of any other key.
    pub(crate) fn string_range(&self, key: &Key, range: Range<usize>) -> io::Result<Bytes> {
        let within = |len: usize| range.start.min(len)..range.end.min(len);
        let Some(version) = key.chunked() else {
            let value = key.string_or_summary().unwrap_or_default();
            return Ok(value.slice(within(value.len())));
        };
        chunks::read_range(&self.view, key.slot, &key.name, version, within(version.len as usize))
    }

    /// Extends a string with zeros to at least `len` bytes, writes each part at its offset, which
    /// must lie within that length, and saves the key. The key is a string or does not exist.
    pub(crate) fn edit_string<'p>(
        &mut self,
        mut key: Key,
        len: usize,
        parts: impl IntoIterator<Item = (usize, &'p [u8])>,
    ) -> io::Result<()> {
        let parts: Vec<(usize, &[u8])> = parts.into_iter().collect();
        let version = key.chunked().copied();
        match version {
            Some(version) if self.may_patch(&key, &version, &parts) => {
                self.patch(&mut key, version, len, parts)?;
            }
            _ => {
                let old = self.string(&key)?.unwrap_or_default();
                let mut value = Vec::with_capacity(len.max(old.len()));
                value.extend_from_slice(&old);
                value.resize(len.max(old.len()), 0);
                for (offset, part) in parts {
                    value[offset..offset + part.len()].copy_from_slice(part);
                }
                // An unchanged value keeps its form, by which WATCH and notifications compare it.
                let may_move = self.merges_with(Feature::MergeRulesOf040)
                    && (version.is_some() || old != value);
                self.claim(&mut key, Type::String);
                self.write_string(&mut key, value.into());
                if may_move {
                    self.move_to_chunks(&mut key, Parts::REGISTER);
                }
            }
        }
        self.save(key);
        Ok(())
    }

    /// Whether these parts may be written into the key's version in place.
    fn may_patch(&self, key: &Key, version: &Version, parts: &[(usize, &[u8])]) -> bool {
        if version.role != Role::Written {
            return false;
        }
        if chunks::is_large(&key.name, version.len as usize) {
            return self.ships_chunks();
        }
        // The summary begins with the value's first bytes.
        let mut start = key.string_or_summary().unwrap_or_default().to_vec();
        for &(offset, part) in parts {
            start.iter_mut().skip(offset).zip(part).for_each(|(old, new)| *old = *new);
        }
        self.merges_with(Feature::MergeRulesOf040) && !start.starts_with(SKETCH_MAGIC)
    }

    /// Changes a version that this cluster wrote, in place.
    fn patch<'p>(
        &mut self,
        key: &mut Key,
        mut version: Version,
        len: usize,
        parts: impl IntoIterator<Item = (usize, &'p [u8])>,
    ) -> io::Result<()> {
        assert!(version.role == Role::Written, "a cluster patches only a version that it wrote");
        let size = chunks::chunk_bytes(&key.name);
        // All reads come first, so that a failed one leaves nothing written.
        let mut touched: BTreeMap<u32, (Bytes, Vec<u8>)> = BTreeMap::new();
        for (mut offset, mut part) in parts {
            while !part.is_empty() {
                let (index, at) = ((offset / size) as u32, offset % size);
                let (_, new) = match touched.entry(index) {
                    Entry::Occupied(known) => known.into_mut(),
                    Entry::Vacant(vacant) => {
                        let old = self.chunk(key, &version, index)?;
                        vacant.insert((old.clone(), old.to_vec()))
                    }
                };
                let (here, rest) = part.split_at(part.len().min(size - at));
                new.resize(new.len().max(at + here.len()), 0);
                new[at..at + here.len()].copy_from_slice(here);
                (offset, part) = (offset + here.len(), rest);
            }
        }
        let mut first = key.string_or_summary().unwrap_or_default().slice(..PREFIX_BYTES);
        for (index, (old, mut new)) in touched {
            new.truncate(trimmed_len(&new));
            if old == new {
                continue;
            }
            let change = chunk_hash(index, &new).wrapping_sub(chunk_hash(index, &old));
            version.checksum = version.checksum.wrapping_add(change);
            let new = Bytes::from(new);
            if index == 0 {
                first = new.clone();
            }
            // A chunk that became zeros is put too, because a delete is not shipped.
            let row = chunks::row(key.slot, &key.name, version.origin, index);
            self.put_row(row, new, Parts::REGISTER);
        }
        (version.stamp, version.len) = (self.stamp(), version.len.max(len as u32));
        self.claim(key, Type::String);
        key.head.string.write(version.stamp, Some(version.summary(&first)));
        key.parts |= Parts::REGISTER;
        list(&mut key.head, version);
        Ok(())
    }

    /// One chunk of a version, without trailing zeros.
    pub(crate) fn chunk(&self, key: &Key, version: &Version, index: u32) -> io::Result<Bytes> {
        if index >= version.chunk_count(&key.name) {
            return Ok(Bytes::new());
        }
        let row = chunks::row(key.slot, &key.name, version.origin, index);
        Ok(self.view.get(&row)?.unwrap_or_default())
    }

    /// Whether every reader of this group's log understands chunks.
    fn ships_chunks(&self) -> bool {
        self.policy.allows(Feature::ChunkedStrings)
    }

    /// Brings the chunks in line with the register, before the key is saved.
    #[cold]
    pub(super) fn save_chunks(&mut self, key: &mut Key) {
        // Only a client's write converts a value: background work may run without the policy.
        if !key.parts.is_none() && self.ships_chunks() && is_large_inline(&key.name, &key.head) {
            // The chunks are shipped even if the command changed only the expiry, because an
            // earlier command of this entry may have written the value.
            self.move_to_chunks(key, Parts::REGISTER);
        }
        self.retire_versions(key);
    }

    /// Moves a medium or large value from the register into chunks, whose rows get `parts`.
    pub(crate) fn move_to_chunks(&mut self, key: &mut Key, parts: Parts) {
        #[cfg(test)]
        if self.never_chunks {
            return;
        }
        let Some((stamp, value)) = chunkable(&key.name, &key.head) else { return };
        let origin = if self.is_synced() { stamp.cluster } else { self.context.origin.cluster };
        let role = if key.parts.contains(Parts::REGISTER) { Role::Written } else { Role::Received };
        let (version, all) = split(&key.name, value, (origin, stamp), role);
        let summary = version.summary(value);
        self.store_version(key, version, all, parts);
        if let Some(register) = &mut key.head.string.register {
            register.value = Some(summary);
        }
        if !parts.is_none() {
            key.parts |= Parts::WHOLE;
        }
    }

    /// Stores a whole version in place of the one of the same origin.
    pub(crate) fn store_version(
        &mut self,
        key: &mut Key,
        version: Version,
        all: Vec<Chunk>,
        parts: Parts,
    ) {
        self.drop_versions(key, |it| it.origin == version.origin);
        for (index, chunk) in all {
            self.put_row(chunks::row(key.slot, &key.name, version.origin, index), chunk, parts);
        }
        list(&mut key.head, version);
    }

    /// Deletes some versions with their chunks.
    pub(crate) fn drop_versions(&mut self, key: &mut Key, goes: impl Fn(&Version) -> bool) {
        for version in key.head.versions.iter().filter(|version| goes(version)) {
            let row = |index| chunks::row(key.slot, &key.name, version.origin, index);
            let count = version.chunk_count(&key.name);
            if self.view.log_bytes() + count as usize * row(0).len() <= POINT_DELETES_BYTES_MAX {
                (0..count).for_each(|index| self.drop_row(row(index)));
            } else {
                self.view.delete_range(row(0)..row(count));
                self.wrote = true;
            }
        }
        key.head.versions.retain(|version| !goes(version));
    }

    /// The write that a version has lost to, if its origin may not have seen that write and so may
    /// still patch the version. `head` is trimmed and does not hold the version.
    pub(crate) fn unseen_winner(&self, head: &Head, version: &Version) -> Option<Stamp> {
        if !self.is_synced() || version.origin == self.context.origin.cluster {
            return None;
        }
        let later = head.string.register.as_ref().map(|it| it.stamp);
        let winner = match later.filter(|stamp| *stamp > version.stamp) {
            Some(stamp) => stamp,
            // It was collected after its expiry, which every cluster has passed.
            None if !head.floor.hides(version.stamp) => return None,
            // A change of type leaves a tombstone with the timestamp of the write that lost.
            None if head.floor.inclusive => head.claim?.stamp,
            None => head.floor.stamp,
        };
        (winner.cluster != version.origin).then_some(winner)
    }

    /// Updates the roles after the register has changed, and deletes what no patch can need.
    pub(crate) fn retire_versions(&mut self, key: &mut Key) {
        for at in (0..key.head.versions.len()).rev() {
            let version = key.head.versions[at];
            let role = match (version.is_in(&key.head.string), version.role) {
                (true, Role::Lost(_)) => Some(Role::Received),
                (true, role) | (false, role @ Role::Lost(_)) => Some(role),
                (false, _) => self.unseen_winner(&key.head, &version).map(Role::Lost),
            };
            match role {
                Some(role) => key.head.versions[at].role = role,
                None => self.drop_versions(key, |it| it.origin == version.origin),
            }
        }
    }
}
