//! Whether a group's rows are replicated to other clusters, and since when.

use crate::entry::RowOp;
use crate::keys;
use crate::view::Rows;
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder, unseal};
use flotilla_topology::stamp::Stamp;
use std::io;

/// Whether a group is synced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Synced {
    /// It is not: rows have no stamps, and deletes are physical.
    No,
    /// It was born so: every row has its stamps.
    Always,
    /// Since the entry with this stamp. A row without stamps was written before, and counts as
    /// written by that entry.
    Since(Stamp),
}

impl Synced {
    /// Whether sync is enabled.
    pub fn is_on(self) -> bool {
        self != Synced::No
    }

    /// What a row without stamps is stamped by.
    pub fn unstamped(self) -> Stamp {
        match self {
            Synced::No | Synced::Always => Stamp::ZERO,
            Synced::Since(stamp) => stamp,
        }
    }
}

const SINCE_VERSION: u8 = 1;

/// The value of the row: since which stamp the group is synced.
pub fn encode(since: &Stamp) -> Bytes {
    let mut out = Encoder::with_capacity(16);
    out.put_u8(SINCE_VERSION);
    out.put_stamp(*since);
    out.seal(0);
    out.into_bytes()
}

pub fn decode(value: &[u8]) -> Result<Stamp, DecodeError> {
    let mut input = Decoder::new(unseal(value)?);
    input.version(SINCE_VERSION)?;
    let since = input.stamp()?;
    input.finish()?;
    Ok(since)
}

/// What the value of the row says, if there is one.
pub fn read(row: Option<Bytes>) -> io::Result<Option<Stamp>> {
    row.map(|value| decode(&value)).transpose().map_err(io::Error::other)
}

/// What these rows are stamped by where they have no stamps; zero if that means nothing.
pub fn unstamped(rows: &dyn Rows) -> io::Result<Stamp> {
    Ok(read(rows.get(&keys::single(keys::SYNCED))?)?.unwrap_or(Stamp::ZERO))
}

/// The stamp that these operations switch sync on with, if they do.
pub fn switched_by(ops: &[RowOp]) -> io::Result<Option<Stamp>> {
    let switch = ops.iter().find_map(|op| match op {
        RowOp::Put { key, value, .. } if key[..] == [keys::SYNCED] => Some(value.clone()),
        _ => None,
    });
    read(switch)
}
