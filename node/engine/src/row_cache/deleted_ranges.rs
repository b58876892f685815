//! Invalidates the cached rows of a deleted range, which a hash table cannot enumerate.
//!
//! Range deletes are numbered. A cached row carries the number that was current when it was cached.
//! A range delete records its number under the narrowest *scope* that contains it: the rows of one
//! kind of one key, those of one kind of one tablet, or all rows. A row is outdated if one of its
//! scopes has a higher number. Scopes share a fixed table by their hash, so a collision costs a
//! cache miss, and never a wrong result.

use crate::garbage::{SECTION_BYTES, SLOT_BYTES};
use crate::tablet::prefix_end;
use quick_cache::DefaultHashBuilder;
use std::hash::BuildHasher;
use std::ops::Range;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

/// The size of the table. A range delete also invalidates one in this many other keys.
const BUCKETS: usize = 1 << 15;
/// How an escaped key ends within a row key. Only the precision depends on this.
const KEY_END: [u8; 2] = [0, 1];

pub(super) struct DeletedRanges {
    /// The number of the latest range delete.
    latest: AtomicU64,
    /// The latest range delete in any scope with this hash.
    buckets: Box<[AtomicU64]>,
    hasher: DefaultHashBuilder,
}

/// The prefixes that are the scopes of a full key, narrowest first. Every key that starts with one
/// of them has it as a scope too.
fn scopes(key: &[u8]) -> impl Iterator<Item = &[u8]> {
    let name = key.get(SLOT_BYTES..).unwrap_or_default();
    let end = name.windows(KEY_END.len()).position(|pair| pair == KEY_END);
    let of_key = end.map(|end| &key[..SLOT_BYTES + end + KEY_END.len()]);
    of_key.into_iter().chain(key.get(..SECTION_BYTES)).chain([&key[..0]])
}

impl DeletedRanges {
    pub(super) fn new() -> DeletedRanges {
        let buckets = (0..BUCKETS).map(|_| AtomicU64::new(0)).collect();
        DeletedRanges { latest: AtomicU64::new(0), buckets, hasher: DefaultHashBuilder::default() }
    }

    /// The number for a row that is cached now.
    pub(super) fn latest(&self) -> u64 {
        self.latest.load(SeqCst)
    }

    /// Invalidates the rows in a range of full keys. No row in it may be cached during the call.
    pub(super) fn add(&self, range: &Range<Vec<u8>>) {
        let contains = |scope: &&[u8]| prefix_end(scope).is_none_or(|end| range.end <= end);
        let scope = scopes(&range.start).find(contains).unwrap_or_default();
        self.bucket(scope).fetch_max(self.latest.fetch_add(1, SeqCst) + 1, SeqCst);
    }

    /// Whether a row that was cached under `number` may have been deleted since.
    pub(super) fn covers(&self, key: &[u8], number: u64) -> bool {
        number != self.latest() && scopes(key).any(|scope| self.bucket(scope).load(SeqCst) > number)
    }

    fn bucket(&self, scope: &[u8]) -> &AtomicU64 {
        &self.buckets[self.hasher.hash_one(scope) as usize % BUCKETS]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn key() -> impl Strategy<Value = Vec<u8>> {
        let tail =
            proptest::collection::vec(prop_oneof![Just(0), Just(1), Just(2), Just(255)], 0..7);
        (0..8_usize, tail)
            .prop_map(|(shared, tail)| [&[0, 0, 0, 1, 32, 0, 1][..shared], &tail].concat())
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn every_row_in_a_deleted_range_is_covered(
            mut keys in proptest::collection::vec(key(), 2..400),
            (first, len) in (any::<proptest::sample::Index>(), 1..8_usize),
        ) {
            keys.sort();
            let first = first.index(keys.len());
            let range = keys[first].clone()..keys[(first + len).min(keys.len() - 1)].clone();
            let deleted = DeletedRanges::new();
            let before = deleted.latest();
            deleted.add(&range);
            for key in &keys {
                prop_assert!(deleted.covers(key, before) || !range.contains(key));
                prop_assert!(!deleted.covers(key, deleted.latest()));
            }
        }
    }
}
