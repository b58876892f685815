//! Finds the keys in which two copies can differ, so that a full sync compares only those.
//!
//! 1. The [`Basis`] of each copy says which writes it has. From both follows a time before which
//!    one copy, the *holder*, has no write that the other lacks.
//! 2. A group's clock is at least the timestamp of every write that it has merged. Each later write
//!    thus reached the holder in an entry with a later clock, whether from a client, a link or a
//!    full sync, and [`read_page`] lists the keys of those entries.
//!
//! A full sync needs the sender's keys. A rejoining receiver also drops or undoes rows, so it adds
//! its own. Wherever a step has no answer, all rows are compared.
//!
//! All rows are compared, and the sender logs `comparing all rows` with the reason, if:
//! * an operator has run `link merge` or `link rejoin --force`, or a manual rejoin or failback
//!   reconciles several survivors;
//! * a copy is new, incomplete or has lost history;
//! * the sender has writes of a cluster that was removed before the receiver joined;
//! * a third cluster has created the namespace again, and the sender has more of its earlier
//!   writes;
//! * a log no longer reaches back that far. For a return while a third cluster is fenced, it must
//!   reach back to that fence, and after a survivor's cold start to that survivor's last write;
//! * that part of a log exceeds the group's data by 64 MiB, or names so many keys that a scan is
//!   faster: over 32,768 plus one per stored KiB, or about a million.

mod basis;
mod log;
mod messages;
#[cfg(test)]
mod tests;

pub use basis::Basis;
pub use log::{Entries, read_page, read_writes};
pub use messages::{ChangesAnswer, ChangesRequest, Page, Query};

use bytes::Bytes;
use flotilla_model::full_state::RowRange;
use flotilla_topology::slot::Slot;
use std::collections::BTreeSet;

/// The memory for the keys of one full sync: about a million short keys.
const MEMORY_BYTES_MAX: usize = 96 << 20;
/// What a key takes in memory besides its name.
const KEY_OVERHEAD_BYTES: usize = 80;
/// The keys of one comparison step, and the bytes of their names at which it ends earlier.
const STEP_KEYS_MAX: usize = 2048;
const STEP_NAME_BYTES: usize = 128 << 10;

/// The keys that are left to compare.
#[derive(Debug, Clone, Default)]
pub struct ChangedKeys {
    keys: BTreeSet<(Slot, Bytes)>,
    bytes: usize,
}

/// What follows a page of the log.
#[derive(Debug, PartialEq, Eq)]
pub enum Next {
    /// Read this page.
    Read(Query),
    /// All keys of this log are known.
    Complete,
    /// The log cannot name the keys, or they are too many.
    CompareAll,
}

impl ChangedKeys {
    /// Takes the answer to a query.
    pub fn add(&mut self, query: Query, page: Option<Page>) -> Next {
        let Some(page) = page else { return Next::CompareAll };
        for (slot, key) in page.keys {
            // A copy, because the key would keep the whole answer in memory.
            if self.keys.insert((slot, Bytes::copy_from_slice(&key))) {
                self.bytes += key.len() + KEY_OVERHEAD_BYTES;
            }
        }
        match query.bytes_left.checked_sub(page.read_bytes.max(1)) {
            _ if self.bytes > MEMORY_BYTES_MAX => Next::CompareAll,
            _ if page.last >= query.upto => Next::Complete,
            Some(bytes_left) => Next::Read(Query { after: Some(page.last), bytes_left, ..query }),
            None => Next::CompareAll,
        }
    }

    /// The keys in the order of their rows.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (Slot, &Bytes)> {
        self.keys.iter().map(|(slot, key)| (*slot, key))
    }

    /// Removes the keys of the next comparison step, and returns their row ranges.
    pub fn take_step(&mut self) -> Vec<RowRange> {
        let (mut ranges, mut bytes) = (Vec::new(), 0);
        while ranges.len() < STEP_KEYS_MAX
            && bytes < STEP_NAME_BYTES
            && let Some((slot, key)) = self.keys.pop_first()
        {
            bytes += key.len();
            ranges.push(RowRange::of_key(slot, &key));
        }
        ranges
    }
}
