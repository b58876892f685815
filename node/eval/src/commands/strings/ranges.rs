//! Substring commands: GETRANGE (SUBSTR), SETRANGE.

use super::len_of;
use crate::commands::shared::args::{CommandResult, Stop, integer};
use crate::limits::VALUE_BYTES_MAX;
use crate::txn::Txn;
use bytes::Bytes;
use flotilla_protocol::resp::Reply;

/// GETRANGE and SUBSTR, its old name.
pub(crate) fn getrange(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let (start, end) = (integer(&args[2])?, integer(&args[3])?);
    let key = txn.load(&args[1])?;
    let len = len_of(&key)?.unwrap_or(0);
    let Some((start, end)) = range(start, end, len) else { return Ok(Reply::Bulk(Bytes::new())) };
    let part = txn.string_range(&key, start..end + 1)?;
    // A slice would keep the whole metadata row alive until the reply is sent.
    let is_small_slice = key.chunked().is_none() && part.len() <= len / 2;
    Ok(Reply::Bulk(if is_small_slice { Bytes::copy_from_slice(&part) } else { part }))
}

/// Resolves a range to its first and last index within `len`; `None` if it is empty. Negative
/// indexes count from the end.
pub(crate) fn range(start: i64, end: i64, len: usize) -> Option<(usize, usize)> {
    if start < 0 && end < 0 && start > end {
        return None; // both could be clamped to index 0
    }
    let len = i64::try_from(len).ok()?;
    let from_end = |at: i64| if at < 0 { (len + at).max(0) } else { at };
    let (start, end) = (from_end(start), from_end(end).min(len - 1));
    (start <= end).then_some((start as usize, end as usize))
}

pub(crate) fn setrange(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let offset = usize::try_from(integer(&args[2])?)
        .map_err(|_| Stop::error("ERR offset is out of range".to_owned()))?;
    let (key, part) = (txn.load(&args[1])?, &args[3]);
    let old = len_of(&key)?.unwrap_or(0);
    if part.is_empty() {
        return Ok(Reply::Int(old as i64));
    }
    let end = offset.saturating_add(part.len());
    if end > VALUE_BYTES_MAX {
        return Err(Stop::too_long());
    }
    txn.edit_string(key, end, [(offset, &part[..])])?;
    Ok(Reply::Int(end.max(old) as i64))
}
