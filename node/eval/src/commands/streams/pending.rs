//! XACK and XPENDING.

use super::group::{OpenGroup, require_groups};
use super::id::StreamId;
use super::int;
use super::rows::{self, Consumer, Pending};
use crate::commands::shared::args::{CommandResult, Stop, integer, is};
use crate::commands::shared::collection;
use crate::txn::{Txn, corrupt};
use bytes::Bytes;
use flotilla_protocol::resp::Reply;

pub(super) fn xack(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    require_groups(txn)?;
    let Some(mut group) = OpenGroup::load(txn, &args[1], &args[2])? else {
        return Ok(Reply::Int(0));
    };
    let mut acknowledged = 0;
    for id in StreamId::parse_all(&args[3..])? {
        if let Some(pending) = group.pending(txn, id)? {
            group.release(txn, id, &pending)?;
            acknowledged += 1;
        }
    }
    group.save(txn)?;
    Ok(Reply::Int(acknowledged))
}

pub(super) fn xpending(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let (min_idle, rest) = match &args[3..] {
        [] => {
            let group = OpenGroup::require(txn, &args[1], &args[2])?;
            return summary(txn, &group);
        }
        rest if !(3..=6).contains(&rest.len()) => return Err(Stop::syntax()),
        [word, idle, rest @ ..] if is(word, "IDLE") => (integer(idle)?, rest),
        rest => (0, rest),
    };
    let [start, end, count, consumer @ ..] = rest else { return Err(Stop::syntax()) };
    let count = usize::try_from(integer(count)?).unwrap_or(0);
    let ids = StreamId::parse_start(start)?..=StreamId::parse_end(end)?;
    let group = OpenGroup::require(txn, &args[1], &args[2])?;
    let (now, min_idle) = (txn.context.now_ms, u64::try_from(min_idle).unwrap_or(0));
    let line = |(id, pending): (StreamId, Pending)| {
        let idle = now.saturating_sub(pending.delivered_ms);
        let (consumer, deliveries) = (Reply::Bulk(pending.consumer), int(pending.deliveries));
        (idle >= min_idle).then(|| Reply::Array(vec![id.reply(), consumer, int(idle), deliveries]))
    };
    let all = group.pending_in(txn, consumer.first().map(|name| &name[..]), ids);
    collection::array(all.filter_map(|pending| pending.map(line).transpose()).take(count))
}

fn summary(txn: &Txn<'_>, group: &OpenGroup) -> CommandResult {
    let pending = group.members().counted(txn, group.state)?.pending;
    if pending == 0 {
        return Ok(Reply::Array(vec![Reply::Int(0), Reply::Null, Reply::Null, Reply::NullArray]));
    }
    let prefix = rows::pending_of(&group.name);
    let edge = |last| -> CommandResult {
        let found = txn.edge_under(&group.stream.key, &prefix, last)?;
        let id = found.map(|(name, _)| rows::id_after(prefix.len(), &name)).transpose();
        Ok(id.map_err(corrupt)?.map_or(Reply::Null, StreamId::reply))
    };
    let line = |(name, consumer): (Bytes, Consumer)| {
        (consumer.pending > 0).then(|| Reply::bulks([name, consumer.pending.to_string().into()]))
    };
    let consumers = group.members().consumers(txn)?;
    let consumers = collection::array(consumers.filter_map(|one| one.map(line).transpose()))?;
    Ok(Reply::Array(vec![int(pending), edge(false)?, edge(true)?, consumers]))
}
