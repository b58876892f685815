//! Merges large strings. The join itself works on summaries; this module turns an incoming value
//! into one, and afterwards stores the version if it has won or may still be patched.
//!
//! For example, both regions hold a large string A that east wrote:
//! 1. West overwrites it with B. It keeps A as a losing version, because east has not seen B.
//! 2. Later, but before B arrives, east runs `SETRANGE`. Its log ships a patch: the new summary
//!    and the one changed chunk.
//! 3. In west the patch wins, as the later write. West writes the chunk over A, having checked that
//!    this gives east's checksum. Without A it would fail with [`MissingBase`].
//! 4. In east B loses. East stores it all the same until west has seen the winner, because west
//!    might have patched B in the same way.

use crate::txn::strings::{Chunk, chunk_hash, chunkable, is_large_inline, list, split};
use crate::txn::{Key, Txn};
use bytes::Bytes;
use flotilla_model::chunks::{self, Role, Version};
use flotilla_model::{Effect, Head, Parts};
use flotilla_topology::features::Feature;
use flotilla_topology::stamp::Stamp;
use std::collections::BTreeMap;
use std::{fmt, io};

/// The error of a merge with a winning patch whose base is not here. Nothing was written, and the
/// group needs the sender's whole value.
#[derive(Debug)]
pub struct MissingBase;

impl MissingBase {
    /// Whether this is the cause of an error.
    pub fn caused(error: &io::Error) -> bool {
        error.get_ref().is_some_and(|cause| cause.is::<MissingBase>())
    }
}

impl fmt::Display for MissingBase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&flotilla_topology::refusal::missing_patch_base())
    }
}

impl std::error::Error for MissingBase {}

/// The chunks of each metadata effect that has a version, by the effect's position. An entry has a
/// key's chunks after its metadata, so they belong to the key's last metadata effect before them.
pub(super) fn chunks_by_head(effects: &[&Effect]) -> BTreeMap<usize, Vec<Chunk>> {
    let (mut found, mut open) = (BTreeMap::<usize, Vec<Chunk>>::new(), BTreeMap::new());
    for (at, effect) in effects.iter().enumerate() {
        if let Effect::Head { key, head, .. } = effect {
            match head.chunked() {
                Some(version) => {
                    found.insert(at, Vec::new());
                    open.insert(key, (at, version.origin))
                }
                None => open.remove(key),
            };
        } else if let Some((origin, index, chunk)) = effect.chunk()
            && let Some((head, _)) = open.get(effect.key()).filter(|(_, of)| *of == origin)
        {
            found.entry(*head).or_default().push((index, chunk.clone()));
        }
    }
    found
}

/// A large string from another cluster.
pub(super) struct Arrival {
    /// The effect, with a summary in its register.
    pub(super) head: Head,
    version: Version,
    chunks: Vec<Chunk>,
    /// The local value was moved into chunks, so the key must be saved whatever the join does.
    pub(super) converted: bool,
}

fn stores_chunks(txn: &Txn<'_>) -> bool {
    txn.policy.level.has(Feature::ChunkedStrings)
}

/// Moves a large local value into chunks. Save the key afterwards.
pub(super) fn convert(txn: &mut Txn<'_>, key: &mut Key) {
    if stores_chunks(txn) && is_large_inline(&key.name, &key.head) {
        txn.move_to_chunks(key, Parts::NONE);
    }
}

/// Whether a medium or large value that arrives whole, with this timestamp, is stored in chunks.
fn needs_chunks(txn: &Txn<'_>, key: &Key, theirs: &Head, stamp: Stamp) -> bool {
    #[cfg(test)]
    if txn.never_chunks {
        return false;
    }
    if is_large_inline(&key.name, theirs) {
        return stores_chunks(txn);
    }
    // The join must see both copies of one write in the same form.
    if key.head.string.register.as_ref().is_some_and(|ours| ours.stamp == stamp) {
        return key.head.chunked().is_some();
    }
    // Its origin may patch it, unless its key tombstone shows that it is an overwrite.
    txn.policy.level.has(Feature::MergeRulesOf040) && theirs.floor.stamp != stamp
}

impl Arrival {
    /// Prepares the join, if the effect has a large string: whole as in a full sync, or with
    /// `shipped` chunks as in a log.
    pub(super) fn of(
        txn: &mut Txn<'_>,
        key: &mut Key,
        theirs: &Head,
        shipped: Vec<Chunk>,
    ) -> Option<Arrival> {
        let (head, version, chunks) = match theirs.chunked() {
            Some(version) => (theirs.clone(), *version, shipped),
            None => {
                let (stamp, value) = chunkable(&key.name, theirs)
                    .filter(|it| needs_chunks(txn, key, theirs, it.0))?;
                let (version, chunks) =
                    split(&key.name, value, (stamp.cluster, stamp), Role::Whole);
                let mut head = theirs.clone();
                head.string.register.as_mut()?.value = Some(version.summary(value));
                (head, version, chunks)
            }
        };
        // A value of the same origin may be the base of this patch, or this very write.
        let converted = chunkable(&key.name, &key.head)
            .is_some_and(|(stamp, _)| stamp.cluster == version.origin && stamp <= version.stamp);
        if converted && stores_chunks(txn) {
            txn.move_to_chunks(key, Parts::NONE);
        }
        Some(Arrival { head, version, chunks, converted })
    }

    /// Stores the version if it is needed. The key is joined and trimmed.
    pub(super) fn store(self, txn: &mut Txn<'_>, key: &mut Key) -> io::Result<()> {
        let Arrival { version: theirs, chunks, .. } = self;
        let held = key.head.versions.iter().find(|it| it.origin == theirs.origin).copied();
        let won = theirs.is_in(&key.head.string);
        let is_known = |held: Version| match won {
            true => held.is_in(&key.head.string),
            false => held.stamp >= theirs.stamp,
        };
        if held.is_some_and(is_known) {
            return Ok(());
        }
        let role = match won {
            true => Some(Role::Received),
            false => txn.unseen_winner(&key.head, &theirs).map(Role::Lost),
        };
        let base = held.filter(|_| theirs.role != Role::Whole);
        let is_complete = role.is_some() && yields(txn, key, base.as_ref(), &chunks, &theirs)?;
        let Some(role) = role.filter(|_| is_complete) else {
            if won {
                return Err(io::Error::other(MissingBase));
            }
            // The origin has moved on from the version that is held.
            txn.drop_versions(key, |it| it.origin == theirs.origin);
            return Ok(());
        };
        let version = Version { role, ..theirs };
        if base.is_none() {
            txn.store_version(key, version, chunks, Parts::NONE);
            return Ok(());
        }
        for (index, chunk) in chunks {
            let row = chunks::row(key.slot, &key.name, version.origin, index);
            match chunk.is_empty() {
                true => txn.drop_row(row),
                false => txn.put_row(row, chunk, Parts::NONE),
            }
        }
        list(&mut key.head, version);
        Ok(())
    }
}

/// Whether writing `chunks` over `base`, or over zeros, gives the version `wanted`.
fn yields(
    txn: &Txn<'_>,
    key: &Key,
    base: Option<&Version>,
    chunks: &[Chunk],
    wanted: &Version,
) -> io::Result<bool> {
    let size = chunks::chunk_bytes(&key.name);
    let fits = |(index, chunk): &Chunk| {
        let start = *index as usize * size;
        chunk.len() <= size && start + chunk.len().max(1) <= wanted.len as usize
    };
    let ascends = chunks.is_sorted_by(|one, next| one.0 < next.0);
    if !ascends || !chunks.iter().all(fits) || base.is_some_and(|base| base.len > wanted.len) {
        return Ok(false);
    }
    let mut checksum = base.map_or(0, |base| base.checksum);
    for (index, chunk) in chunks {
        let old = base.map_or(Ok(Bytes::new()), |base| txn.chunk(key, base, *index))?;
        let change = chunk_hash(*index, chunk).wrapping_sub(chunk_hash(*index, &old));
        checksum = checksum.wrapping_add(change);
    }
    Ok(checksum == wanted.checksum)
}
