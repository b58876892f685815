//! XLEN, XRANGE and XREVRANGE.

use super::id::StreamId;
use super::stream::Stream;
use super::{entry_reply, int};
use crate::commands::shared::args::{CommandResult, Stop, integer, is};
use crate::commands::shared::collection;
use crate::txn::Txn;
use bytes::Bytes;
use flotilla_protocol::resp::Reply;

pub(super) fn xlen(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let Some(mut stream) = Stream::load(txn, &args[1])? else { return Ok(Reply::Int(0)) };
    Ok(int(stream.length(txn)?))
}

pub(super) fn xrange(txn: &mut Txn<'_>, args: &[Bytes], reverse: bool) -> CommandResult {
    let (start, end) = if reverse { (&args[3], &args[2]) } else { (&args[2], &args[3]) };
    let ids = StreamId::parse_start(start)?..=StreamId::parse_end(end)?;
    let mut count = usize::MAX;
    for option in args[4..].chunks(2) {
        match option {
            [word, value] if is(word, "COUNT") => {
                count = usize::try_from(integer(value)?).unwrap_or(0);
            }
            _ => return Err(Stop::syntax()),
        }
    }
    let Some(stream) = Stream::load(txn, &args[1])? else { return Ok(Reply::Array(Vec::new())) };
    if count == 0 {
        return Ok(Reply::NullArray);
    }
    let entries = stream.entries(txn, ids, reverse).take(count);
    collection::array(entries.map(|entry| entry.map(entry_reply)))
}
