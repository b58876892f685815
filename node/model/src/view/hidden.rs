//! Scans of a collection's rows that let storage skip what has been deleted.
//!
//! A synced namespace keeps deleted elements as rows until garbage collection, which takes seconds
//! with healthy links and has no bound while a peer is unreachable. A scan for visible elements
//! describes those rows with [`HiddenRows`], so that storage can cache where they are.

use super::Rows;
use crate::{Floor, decode_head_since};
use bytes::Bytes;
use flotilla_topology::stamp::Stamp;
use std::io;

/// Recognises the rows of one key that stay invisible unless they are written again.
#[derive(Debug, Clone)]
pub struct HiddenRows {
    /// The row key of the key's metadata.
    pub head: Bytes,
    /// The timestamp of rows that were stored without one.
    pub unstamped: Stamp,
    /// Whether a row value is invisible under a key tombstone and every later one; the last
    /// argument is `unstamped`. False for a value that cannot be decoded.
    pub is_hidden: fn(&Bytes, Floor, Stamp) -> bool,
}

impl HiddenRows {
    /// The key tombstone in `rows`. Storage must use its own: one from an overlay may never be
    /// committed, and a passed expiry may still be replaced by a later one from another cluster.
    pub fn floor_in(&self, rows: &dyn Rows) -> io::Result<Floor> {
        let head = rows.get(&self.head)?.map(|row| decode_head_since(&row, self.unstamped));
        Ok(head.transpose().map_err(io::Error::other)?.map_or(Floor::NONE, |head| head.floor))
    }
}
