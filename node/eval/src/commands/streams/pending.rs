//! XACK and XPENDING.

use super::group::{OpenGroup, require_groups};
use super::id::StreamId;
use super::int;
use super::rows::{self, Pending};
use super::stream::{ALL, span_under};
use crate::commands::shared::args::{CommandResult, Stop, integer, is};
use crate::commands::shared::collection;
use crate::txn::{Txn, corrupt};
use bytes::Bytes;
use flotilla_model::keys::order::Span;
use flotilla_protocol::resp::Reply;
use std::collections::BTreeMap;
use std::io;

/// Up to this many consumers, reading all of them is cheaper than seeking those with entries.
const SCANNED_CONSUMERS_MAX: u64 = 64;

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
    let owners = owners(txn, group)?;
    let is_shared = group.positions.is_some();
    let pending = if is_shared { owners.values().sum::<u64>() } else { group.state.pending };
    if pending == 0 {
        return Ok(Reply::Array(vec![Reply::Int(0), Reply::Null, Reply::Null, Reply::NullArray]));
    }
    let prefix = rows::pending_of(&group.name);
    let edge = |last| -> CommandResult {
        let found = txn.edge_under(&group.stream.key, &prefix, last)?;
        let id = found.map(|(name, _)| rows::id_after(prefix.len(), &name)).transpose();
        Ok(id.map_err(corrupt)?.map_or(Reply::Null, StreamId::reply))
    };
    let line = |(name, count): (Bytes, u64)| Reply::bulks([name, count.to_string().into()]);
    let consumers = collection::array(owners.into_iter().map(line).map(Ok))?;
    Ok(Reply::Array(vec![int(pending), edge(false)?, edge(true)?, consumers]))
}

/// The consumers that have pending entries, and how many. Idle consumers add no cost.
fn owners(txn: &Txn<'_>, group: &OpenGroup) -> io::Result<BTreeMap<Bytes, u64>> {
    let mut owners = BTreeMap::<Bytes, u64>::new();
    if group.positions.is_some() {
        for pending in group.pending_in(txn, None, ALL) {
            *owners.entry(pending?.1.consumer).or_default() += 1;
        }
    } else if group.state.pending == 0 {
        return Ok(owners);
    } else if group.state.consumers <= SCANNED_CONSUMERS_MAX {
        for consumer in group.members().consumers(txn)? {
            let (name, consumer) = consumer?;
            owners.insert(name, consumer.pending);
        }
    } else {
        // Seeks from each consumer's list of IDs to the next one.
        let prefix = rows::owned_in(&group.name);
        let Span { start, end } = span_under(&prefix);
        let mut next = Some(start);
        while let Some(start) = next {
            let first = txn.fields_in(&group.stream.key, Span { start, end: end.clone() }).next();
            let Some((element, _)) = first.transpose()? else { break };
            let name = rows::owner_after(prefix.len(), &element).map_err(corrupt)?;
            let consumer = group.stored_consumer(txn, name)?.unwrap_or_default();
            owners.insert(Bytes::copy_from_slice(name), consumer.pending);
            next = span_under(&rows::owned_by(&group.name, name)).end;
        }
    }
    owners.retain(|_, count| *count > 0);
    Ok(owners)
}
