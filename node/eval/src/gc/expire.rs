//! Active expiry: deletes expired keys in unsynced namespaces.
//!
//! An expired key is invisible immediately. This module reclaims its space, through the log so that
//! replicas stay identical. In a synced namespace, expired rows stay until every cluster has seen
//! them expire. Strings under the `local` expiration policy are left to `horizon`.

use super::fields::expire_fields;
use crate::limits::DueOutcome;
use crate::limits::{STEP_BYTES_MAX, step};
use crate::txn::{Txn, corrupt};
use flotilla_model::keys::{self, RowKey};
use std::io;

/// Deletes the keys and hash fields that have expired by the transaction's time: at most `limit` of
/// each, and as many as fit the entry.
///
/// # Panics
/// In a synced namespace.
pub fn expire_due(txn: &mut Txn<'_>, limit: usize) -> io::Result<DueOutcome> {
    assert!(!txn.is_synced(), "an expired synced key is collected, not deleted");
    let range = keys::expiries_until(txn.context.now_ms);
    let (due, left) = step(txn.view.scan_part(keys::of_kind(keys::EXPIRY), range, false), limit)?;
    let (mut deleted, mut more) = (0, left.is_some());
    for (row, _) in due {
        if txn.view.log_bytes() >= STEP_BYTES_MAX {
            more = true;
            break;
        }
        let RowKey::Expiry { at, slot, key } = keys::decode(&row).map_err(corrupt)? else {
            continue;
        };
        let key = txn.load_metadata(slot, &key)?;
        if key.head.expiry.is_some_and(|expiry| expiry.at == at) {
            crate::notify::expired::report(txn, &key.name);
            txn.delete(key);
            txn.update_indexes()?;
            deleted += 1;
        } else {
            // A row that no key refers to must not block the index.
            txn.drop_row(row);
        }
    }
    crate::counters::EXPIRED_KEYS.add(deleted as u64);
    more |= expire_fields(txn, limit)?.more;
    Ok(DueOutcome { deleted, more })
}
