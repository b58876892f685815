//! Cursors for scans over a key's elements. A cursor is a hash of the last name returned.
//!
//! Elements are sorted by name, so a step resumes after that name, and its cost depends on the page
//! size, not on the size of the key. The name is recovered from its hash:
//! * immediately, if this replica issued the cursor recently ([`ScanCache`]);
//! * otherwise by reading names from the start, which happens when the scan continues on another
//!   node or many other scans are running;
//! * not at all if the name was removed in the meantime and is not cached. The scan then restarts.
//!   An element that is present throughout is thus returned at least once and possibly twice, which
//!   is the guarantee that Redis gives.

use super::mix::Mix;
use super::sample_index::SampleIndexes;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::HashMap;

/// The most names cached in each of the two generations.
const NAMES_MAX: usize = 512;
/// Longer names are not cached.
const NAME_BYTES_MAX: usize = 1024;
/// The seed of the hash. It must never change, because clients hold cursors.
const SEED: u64 = 0x4355_5253_4F52;
/// A cursor has 48 bits: some clients keep it in a floating-point number.
const CURSOR_SHIFT: u32 = 16;

/// The cursor of a scan of `key` that has reached `name`. Never 0, which starts and ends a scan.
pub(crate) fn cursor_at(key: &[u8], name: &[u8]) -> u64 {
    let mut mix = Mix::new(SEED);
    mix.bytes(key);
    mix.bytes(name);
    (mix.finish() >> CURSOR_SHIFT).max(1)
}

/// Positions in keys that a replica caches: the names for its latest cursors, and the indexes for
/// random draws.
#[derive(Debug, Default)]
pub struct ScanCache(Mutex<Generations>, pub(crate) Mutex<SampleIndexes>);

#[derive(Debug, Default)]
struct Generations {
    young: HashMap<u64, Bytes>,
    old: HashMap<u64, Bytes>,
}

impl ScanCache {
    /// The name that a scan of `key` has reached at this cursor, if it is cached.
    pub(crate) fn name(&self, key: &[u8], cursor: u64) -> Option<Bytes> {
        let marks = self.0.lock();
        let name = marks.young.get(&cursor).or_else(|| marks.old.get(&cursor))?;
        (cursor_at(key, name) == cursor).then(|| name.clone())
    }

    /// The name that was remembered with this cursor, whichever scan it belongs to.
    pub(crate) fn get(&self, cursor: u64) -> Option<Bytes> {
        let marks = self.0.lock();
        marks.young.get(&cursor).or_else(|| marks.old.get(&cursor)).cloned()
    }

    /// Remembers a cursor that is given to a client.
    pub(crate) fn put(&self, cursor: u64, name: &[u8]) {
        if name.len() > NAME_BYTES_MAX {
            return;
        }
        let mut marks = self.0.lock();
        if marks.young.len() >= NAMES_MAX {
            marks.old = std::mem::take(&mut marks.young);
        }
        // Copy the name: a slice could keep a whole block of rows alive.
        marks.young.insert(cursor, Bytes::copy_from_slice(name));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_cursors_are_remembered_for_their_key() {
        let marks = ScanCache::default();
        let name = |number: usize| format!("name{number}").into_bytes();
        for number in 0..3 * NAMES_MAX {
            marks.put(cursor_at(b"k", &name(number)), &name(number));
        }
        let latest = name(3 * NAMES_MAX - 1);
        let cursor = cursor_at(b"k", &latest);
        assert_eq!(marks.name(b"k", cursor).as_deref(), Some(&latest[..]));
        assert_eq!(marks.name(b"another", cursor), None);
        assert_eq!(marks.name(b"k", cursor_at(b"k", &name(0))), None, "evicted");
        let long = vec![b'x'; NAME_BYTES_MAX + 1];
        marks.put(cursor_at(b"k", &long), &long);
        assert_eq!(marks.name(b"k", cursor_at(b"k", &long)), None);
        assert!(cursor != 0 && cursor < 1 << 48);
    }
}
