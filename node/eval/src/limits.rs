//! Size limits of values, commands and background steps.

use bytes::Bytes;
use flotilla_model::view::{Row, RowIter};
use std::io;

/// The largest value that a command may create, in bytes. It must fit a log entry with its key.
pub const VALUE_BYTES_MAX: usize = 16 << 20;

/// Longest channel name: that of a keyspace notification on the longest key fits.
pub const CHANNEL_BYTES_MAX: usize = 128 << 10;

/// The largest write of one command, measured as the rows that it would produce.
pub const WRITE_BYTES_MAX: usize = 20 << 20;

/// Redis' string size limit, which bounds valid bit offsets. A write at such an offset must still
/// fit [`VALUE_BYTES_MAX`].
pub(crate) const BIT_OFFSET_BYTES_MAX: u64 = 512 << 20;

/// The most that one command may write to the log, including derived rows. An entry must fit one
/// message between replicas: an entry that cannot be sent to followers would stall the group.
pub const COMMAND_BYTES_MAX: usize = 62 << 20;

/// The approximate bytes read and written by one step of background expiry or garbage collection.
pub const STEP_BYTES_MAX: usize = 1 << 20;

/// The approximate size of a row apart from its key and value.
pub(crate) const ROW_OVERHEAD_BYTES: usize = 48;

/// Takes the rows for one step: up to `most` rows and about [`STEP_BYTES_MAX`] bytes. Also returns
/// the key of the first remaining row.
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

/// The result of one step of active expiry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DueOutcome {
    /// Keys deleted; from `expire_fields`, fields.
    pub deleted: usize,
    /// Whether the step reached its limit, so that more may have expired.
    pub more: bool,
}
