//! A node's cache of script bodies, by digest. It is shared by all namespaces and is not stored.
//!
//! Before it answers `NOSCRIPT`, a node asks the other nodes of its cluster. The client's node
//! sends the body to a leader that lacks it. `SCRIPT FLUSH` empties the cache on every node that
//! answers within 500 ms. Inside `MULTI`, `SCRIPT` takes effect when `EXEC` begins, even if a
//! watched key has changed.

use bytes::Bytes;
use flotilla_script::Digest;
use parking_lot::Mutex;
use std::collections::HashMap;
use tokio::sync::Semaphore;

/// The size of the cache. Beyond it, the least recently used scripts are dropped.
const CACHE_BYTES_MAX: usize = 64 << 20;
/// The bytes charged per entry in addition to its body.
const ENTRY_OVERHEAD_BYTES: usize = 128;
/// How many long scripts a node compiles at once, each with a Lua heap of its own.
const COMPILERS_MAX: usize = 2;

/// The script bodies that clients of this node have sent or used.
pub struct ScriptCache {
    entries: Mutex<Entries>,
    pub(super) compilers: Semaphore,
}

#[derive(Default)]
struct Entries {
    /// Each body, and the value of `uses` when it was last used.
    bodies: HashMap<Digest, (Bytes, u64)>,
    bytes: usize,
    uses: u64,
}

impl Default for ScriptCache {
    fn default() -> ScriptCache {
        ScriptCache { entries: Mutex::default(), compilers: Semaphore::new(COMPILERS_MAX) }
    }
}

impl ScriptCache {
    pub(super) fn get(&self, digest: &Digest) -> Option<Bytes> {
        let entries = &mut *self.entries.lock();
        let (body, last_use) = entries.bodies.get_mut(digest)?;
        entries.uses += 1;
        *last_use = entries.uses;
        Some(body.clone())
    }

    pub(super) fn insert(&self, digest: Digest, body: &[u8]) {
        // A copy, since a slice would keep the whole buffer of its request alive.
        let body = Bytes::copy_from_slice(body);
        let entries = &mut *self.entries.lock();
        let bytes = body.len() + ENTRY_OVERHEAD_BYTES;
        if entries.bytes + bytes > CACHE_BYTES_MAX {
            entries.evict((CACHE_BYTES_MAX / 8 * 7).saturating_sub(bytes));
        }
        entries.uses += 1;
        if entries.bodies.insert(digest, (body, entries.uses)).is_none() {
            entries.bytes += bytes;
        }
    }

    /// The number of scripts, and their bytes.
    pub fn usage(&self) -> (usize, usize) {
        let entries = self.entries.lock();
        (entries.bodies.len(), entries.bytes)
    }

    pub(super) fn flush(&self) {
        *self.entries.lock() = Entries::default();
    }
}

impl Entries {
    /// Drops the least recently used bodies. It sorts all of them, so callers free extra space each
    /// time.
    fn evict(&mut self, bytes_max: usize) {
        let mut by_use: Vec<_> = self.bodies.iter().map(|(key, (_, used))| (*used, *key)).collect();
        by_use.sort_unstable_by_key(|(used, _)| *used);
        for (_, digest) in by_use {
            if self.bytes <= bytes_max {
                break;
            }
            let removed = self.bodies.remove(&digest);
            self.bytes -= removed.map_or(0, |(body, _)| body.len() + ENTRY_OVERHEAD_BYTES);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_least_recently_used_scripts_are_evicted() {
        let (cache, body) = (ScriptCache::default(), vec![b' '; 1 << 20]);
        for number in 0..100 {
            cache.insert(Digest([number; 20]), &body);
            assert!(cache.get(&Digest([0; 20])).is_some());
            assert!(cache.usage().1 <= CACHE_BYTES_MAX);
        }
        let has = |number| cache.get(&Digest([number; 20])).is_some();
        assert!(!has(1) && has(50) && has(99));
    }
}
