//! Counts the visible hashes of an index from its counters, and reads only those that the counters
//! may be wrong about: deferred and volatile ones. The expiry indexes lead to the latter.
//!
//! In an unsynced namespace, a hash is visible until one of its expiries is due. In a synced one, a
//! merge can also leave a volatile hash without a visible field, and no index lists those. There
//! the count is known only once every volatile hash has been found.
//!
//! A hash with an expiry on its key or on a field adds a point read for the key and one per queried
//! field. If the index has such hashes, the total of `*` also reads the partition's expired keys
//! that are still stored, and in a synced namespace all its keys with an expiry. If those are many,
//! or a merge has left a hash's field count unknown, it reads every hash instead.

use super::{READ_WORK, Searcher};
use crate::commands::shared::args::Stop;
use crate::txn::{PARTIAL_KEY_EXPIRY_MS, Txn, corrupt};
use bytes::Bytes;
use flotilla_model::index::rows::State;
use flotilla_model::keys::{self, RowKey, fields};
use std::io;
use std::ops::Range;

impl Searcher<'_> {
    /// The number of matches of `*` for a user who may read them all, or `None` if that takes a
    /// scan of the documents.
    pub(super) fn count_all(mut self) -> Result<Option<u64>, Stop> {
        self.offer_deferred()?;
        self.offer_oversized()?;
        let (txn, mut unchecked) = (self.txn, self.state.clone());
        let budget = self.work + self.state.documents as usize;
        let checked: Vec<Bytes> = self.seen.iter().cloned().collect();
        for key in checked {
            self.deduct(&key, &mut unchecked)?;
        }
        let mut rows = expiry_ranges(txn)
            .into_iter()
            .flat_map(|range| txn.view.scan_part(keys::of_kind(range.start[0]), range, false));
        while unchecked.volatile != 0 {
            let Some(row) = rows.next() else { break };
            let key = expiring_key(&row?.0)?;
            self.spend(1)?;
            if self.is_over(budget) {
                return Ok(None);
            }
            let is_new = self.index.definition.covers(&key) && !self.seen.contains(&key);
            if is_new && self.deduct(&key, &mut unchecked)? {
                self.offer_unindexed(key)?;
            }
        }
        let is_known = unchecked.volatile == 0 || !txn.is_synced();
        Ok(is_known.then_some(self.total + unchecked.documents))
    }

    /// Subtracts a key's document from the counters, and returns whether it has one.
    fn deduct(&mut self, key: &[u8], counters: &mut State) -> Result<bool, Stop> {
        self.spend(READ_WORK)?;
        let Some(document) = self.txn.stored_document(self.index.id, key)? else {
            return Ok(false);
        };
        counters.documents = counters.documents.saturating_sub(1);
        counters.volatile = counters.volatile.saturating_sub(u64::from(document.volatile));
        Ok(true)
    }
}

/// The rows of the expiry indexes whose keys must be checked.
fn expiry_ranges(txn: &Txn<'_>) -> Vec<Range<Bytes>> {
    if txn.is_synced() {
        return vec![keys::of_kind(keys::FIELD_DUE), keys::of_kind(keys::EXPIRY)];
    }
    let (now_ms, after) = (txn.context.now_ms, |ms| keys::expiries_until(ms).end);
    // A search that counts a partly restored hash is refused.
    let partial = after(PARTIAL_KEY_EXPIRY_MS - 1)..after(PARTIAL_KEY_EXPIRY_MS);
    vec![fields::due_until(now_ms), keys::expiries_until(now_ms), partial]
}

fn expiring_key(row: &Bytes) -> io::Result<Bytes> {
    if row.first() == Some(&keys::FIELD_DUE) {
        return Ok(fields::decode_due(row).map_err(corrupt)?.2);
    }
    match keys::decode(row).map_err(corrupt)? {
        RowKey::Expiry { key, .. } => Ok(key),
        _ => Err(io::Error::new(io::ErrorKind::InvalidData, "expected a row of the expiry index")),
    }
}
