//! Size limits of values, commands and background steps.

use bytes::Bytes;
use flotilla_model::view::{Row, RowIter};
use std::io;

/// Largest value that a command may make, in bytes: an entry of the log takes it with its key.
pub const VALUE_BYTES_MAX: usize = 16 << 20;

/// Longest channel name: that of a keyspace notification on the longest key fits.
pub const CHANNEL_BYTES_MAX: usize = 128 << 10;

/// Largest write that one command may be, counted as the rows that it would make.
pub const WRITE_BYTES_MAX: usize = 20 << 20;

/// Strings of Redis may have so many bytes, and so a bit's place is in range; writing one there still
/// has to fit [`VALUE_BYTES_MAX`].
pub(crate) const BIT_OFFSET_BYTES_MAX: u64 = 512 << 20;

/// All that one command may write to the log, with what derives from its rows: a message to another replica takes an
/// entry whole, and what no follower can be sent would stop its group.
pub const COMMAND_BYTES_MAX: usize = 62 << 20;

/// What a leader deletes or collects by itself goes in steps that read and write so many bytes each, about.
pub const STEP_BYTES_MAX: usize = 1 << 20;

/// What a row takes besides its key and value, about.
pub(crate) const ROW_OVERHEAD_BYTES: usize = 48;

/// Rows that a step may work on, no more than `most` and about [`STEP_BYTES_MAX`] of them, and the first that is left.
pub(crate) fn step(rows: RowIter<'_>, most: usize) -> io::Result<(Vec<Row>, Option<Bytes>)> {
    let (mut some, mut bytes) = (Vec::new(), 0);
    for row in rows {
        let (row, value) = row?;
        if some.len() >= most || bytes >= STEP_BYTES_MAX {
            return Ok((some, Some(row)));
        }
        bytes += row.len() + value.len();
        some.push((row, value));
    }
    Ok((some, None))
}

/// What one call did.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DueOutcome {
    /// Keys deleted; from `expire_fields`, fields.
    pub deleted: usize,
    /// Whether more may have ended than the limit allowed to delete.
    pub more: bool,
}
