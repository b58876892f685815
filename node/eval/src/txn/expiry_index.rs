//! The two indexes of keys by expiry time.
//!
//! A key with an expiry has exactly one row in one of them, until that row is disposable
//! (`local_expiry`).

use super::{Key, Txn};
use bytes::Bytes;
use flotilla_model::{Head, Parts, keys, local_expiry};
use flotilla_topology::policy::Expiration;

impl Txn<'_> {
    /// Whether replicas drop this key by themselves once it has expired. Dropping a key of several
    /// rows that way would be unsafe: a leader that has dropped it could not erase its other rows
    /// from the replicas that have not, and they would reappear in the next key of that name.
    #[inline]
    pub(crate) fn expires_locally(&self, head: &Head) -> bool {
        self.policy.options.expiration == Expiration::Local
            && !self.is_synced()
            && head.is_plain_string()
    }

    /// Moves the key's index row to the expiry time `expires_ms`; 0 is no row.
    #[inline]
    pub(super) fn reindex(&mut self, key: &Key, expires_ms: u64) {
        if key.indexed != 0 || expires_ms != 0 {
            self.move_index_row(key, expires_ms);
        }
    }

    fn move_index_row(&mut self, key: &Key, expires_ms: u64) {
        let is_local = expires_ms != 0 && self.expires_locally(&key.head);
        if (key.indexed, key.indexed_locally) == (expires_ms, is_local) {
            return;
        }
        let row = |at_ms, is_local| match is_local {
            true => local_expiry::index_row(at_ms, key.slot, &key.name),
            false => keys::expiry(at_ms, key.slot, &key.name),
        };
        if key.indexed != 0 {
            self.drop_row(row(key.indexed, key.indexed_locally));
        }
        if expires_ms != 0 {
            self.put_row(row(expires_ms, is_local), Bytes::new(), Parts::NONE);
        }
    }
}
