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
    /// Unsynced: rows have no timestamps, and deletes are physical.
    No,
    /// Synced since its creation: every row has timestamps.
    Always,
    /// Synced since the entry with this timestamp. Older rows have no timestamps, and count as
    /// written by that entry.
    Since(Stamp),
}

impl Synced {
    /// Whether sync is enabled.
    pub fn is_on(self) -> bool {
        self != Synced::No
    }

    /// The timestamp of rows that were stored without one.
    pub fn unstamped(self) -> Stamp {
        match self {
            Synced::No | Synced::Always => Stamp::ZERO,
            Synced::Since(stamp) => stamp,
        }
    }
}

const SINCE_VERSION: u8 = 1;

/// Encodes the `SYNCED` row: the timestamp at which sync was enabled.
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

/// Decodes the `SYNCED` row, if there is one.
pub fn read(row: Option<Bytes>) -> io::Result<Option<Stamp>> {
    row.map(|value| decode(&value)).transpose().map_err(io::Error::other)
}

/// The timestamp of rows that were stored without one; zero unless sync was enabled later.
pub fn unstamped(rows: &dyn Rows) -> io::Result<Stamp> {
    Ok(read(rows.get(&keys::single(keys::SYNCED))?)?.unwrap_or(Stamp::ZERO))
}

/// The timestamp at which these operations enable sync, if they do.
pub fn switched_by(ops: &[RowOp]) -> io::Result<Option<Stamp>> {
    let switch = ops.iter().find_map(|op| match op {
        RowOp::Put { key, value, .. } if key[..] == [keys::SYNCED] => Some(value.clone()),
        _ => None,
    });
    read(switch)
}
