//! Makes a `DEL` and a later write of its key, in one transaction or script, an overwrite.
//!
//! A `DEL` that finds no key writes nothing, so it hides nothing that is in flight from another
//! cluster. If the same transaction then writes the key, the `DEL` gets its key tombstone after all,
//! with its own timestamp. The result is the same as if the key had existed. A lone `DEL` stays
//! without effect: a worker that polls an empty list with `LRANGE` and `DEL` must not hide pushes.

use super::{Key, Txn};
use bytes::Bytes;
use flotilla_base::flaws::{self, LaterFlaw};
use flotilla_topology::stamp::Stamp;
use std::collections::BTreeMap;

/// The memory of a recorded key, besides its name.
const ENTRY_BYTES: usize = 64;

/// The keys that a transaction or script has deleted although they did not exist.
#[derive(Debug, Default)]
pub struct MissedDeletes {
    /// The timestamp of each key's last `DEL`.
    stamps: BTreeMap<Bytes, Stamp>,
    earliest: Option<Stamp>,
    bytes: usize,
}

impl MissedDeletes {
    /// The timestamp of the first one. An entry with later writes must start there.
    pub fn earliest(&self) -> Option<Stamp> {
        self.earliest
    }

    /// The approximate memory that they take.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

impl<'a> Txn<'a> {
    /// Evaluates a command of a transaction or script, all of which share `missed`.
    pub fn with_missed_deletes(self, missed: &'a mut MissedDeletes) -> Txn<'a> {
        // A home has no concurrent writers.
        let matter = self.is_synced() && !self.policy.has_home;
        Txn { missed_deletes: matter.then_some(missed), ..self }
    }

    /// Records that a `DEL` has not found this key.
    pub(crate) fn note_missed_delete(&mut self, name: &[u8]) {
        let stamp = self.stamp();
        let Some(missed) = &mut self.missed_deletes else { return };
        missed.earliest.get_or_insert(stamp);
        // A copy, so that the name does not keep a request's buffer alive.
        if missed.stamps.insert(Bytes::copy_from_slice(name), stamp).is_none() {
            missed.bytes += name.len() + ENTRY_BYTES;
        }
    }

    /// Gives an absent key the tombstone of a missed `DEL`. It is stored only if the key is saved.
    pub(super) fn apply_missed_delete(&self, key: &mut Key) {
        let stamp = self.missed_deletes.as_ref().and_then(|missed| missed.stamps.get(&key.name));
        if let Some(stamp) = stamp.filter(|stamp| key.head.floor.stamp < **stamp)
            && !flaws::has_later(LaterFlaw::MissedDeletesIgnored)
        {
            self.write_key_tombstone_at(key, *stamp, self.spares_unseen_writes());
        }
    }
}
