//! XINFO.

use super::group::{Members, OpenGroup, no_such_group};
use super::id::StreamId;
use super::positions::Positions;
use super::progress::Counters;
use super::rows::{self, Consumer, Group, Pending};
use super::stream::{ALL, Stream};
use super::trim::BLOCK_ENTRIES_MAX;
use super::{ReplySize, entry_reply, error, int, subcommand_syntax, unlimited_if_zero};
use crate::commands::shared::args::{CommandResult, Stop, integer, is};
use crate::commands::shared::collection;
use crate::txn::Txn;
use bytes::Bytes;
use flotilla_protocol::command::{Id, subcommand};
use flotilla_protocol::resp::Reply;
use std::io;

/// The length of each list in XINFO STREAM FULL, unless COUNT is given.
const DEFAULT_COUNT: usize = 10;

/// The time of a consumer that has never taken an entry.
const NEVER: Reply = Reply::Int(-1);

fn map(fields: impl IntoIterator<Item = (&'static str, Reply)>) -> Reply {
    Reply::Map(fields.into_iter().map(|(name, value)| (Reply::bulk(name), value)).collect())
}

fn int_or_null(number: Option<i64>) -> Reply {
    number.map_or(Reply::Null, Reply::Int)
}

pub(super) fn xinfo(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let topic = subcommand(Id::Xinfo, args).map_err(|error| Stop::Reply(error.reply()))?.name();
    let key = args.get(2).ok_or_else(|| subcommand_syntax("XINFO", args))?;
    let mut stream = Stream::load(txn, key)?.ok_or_else(|| error("ERR no such key"))?;
    if topic == "consumers" {
        let group = OpenGroup::of(txn, stream, &args[3])?;
        return consumers(txn, &group.ok_or_else(|| no_such_group(key, &args[3]))?);
    }
    let counters = Counters::of(txn, &mut stream)?;
    match &args[3..] {
        [] if topic == "groups" => groups(txn, &stream, &counters),
        [] => summary(txn, &stream, &counters),
        [word] if is(word, "FULL") => full(txn, &stream, &counters, DEFAULT_COUNT),
        [word, option, count] if is(word, "FULL") && is(option, "COUNT") => {
            let count = integer(count)?;
            let count = if count < 0 { DEFAULT_COUNT } else { unlimited_if_zero(count) };
            full(txn, &stream, &counters, count)
        }
        _ => Err(subcommand_syntax("XINFO", args)),
    }
}

fn consumers(txn: &Txn<'_>, group: &OpenGroup) -> CommandResult {
    let describe = |(name, consumer): (Bytes, Consumer)| {
        let since = |ms| int(txn.context.now_ms.saturating_sub(ms));
        map([
            ("name", Reply::Bulk(name)),
            ("pending", int(consumer.pending)),
            ("idle", since(consumer.seen_ms)),
            ("inactive", consumer.active_ms.map_or(NEVER, since)),
        ])
    };
    let all = group.members().consumers(txn)?;
    collection::array(all.map(|consumer| consumer.map(describe)))
}

/// A stored group as clients see it: its state, its lag and its members.
fn inspect<'t>(
    txn: &Txn<'_>,
    stream: &'t Stream,
    counters: &Counters,
    group: &'t [u8],
    mut state: Group,
) -> io::Result<(Group, Option<i64>, Members<'t>)> {
    let positions = Positions::load(txn, stream, group, &mut state)?;
    let lag = match &positions {
        Some(positions) => counters.shared_lag(txn, stream, positions, &mut state)?,
        None => counters.plain_lag(txn, stream, group, &mut state)?,
    };
    let members = Members { stream, group, is_shared: positions.is_some() };
    Ok((members.counted(txn, state)?, lag, members))
}

fn groups(txn: &Txn<'_>, stream: &Stream, counters: &Counters) -> CommandResult {
    let describe = |(name, group): (Bytes, Group)| -> io::Result<Reply> {
        let (group, lag, _) = inspect(txn, stream, counters, &name, group)?;
        Ok(map([
            ("name", Reply::Bulk(name)),
            ("consumers", int(group.consumers)),
            ("pending", int(group.pending)),
            ("last-delivered-id", group.last_delivered.reply()),
            ("entries-read", int_or_null(group.entries_read)),
            ("lag", int_or_null(lag)),
        ]))
    };
    collection::array(stream.named(txn, rows::GROUPS).map(|group| group.and_then(describe)))
}

/// The fields that both forms of XINFO STREAM begin with.
fn header(counters: &Counters) -> Vec<(&'static str, Reply)> {
    // There is no radix tree. Clients expect the fields, so they are estimated from the length.
    let blocks = counters.length.unsigned_abs().div_ceil(BLOCK_ENTRIES_MAX as u64);
    vec![
        ("length", Reply::Int(counters.length)),
        ("radix-tree-keys", int(blocks)),
        ("radix-tree-nodes", int(blocks + 1)),
        ("last-generated-id", counters.totals.last_id.reply()),
        ("max-deleted-entry-id", counters.totals.max_deleted_id.reply()),
        ("entries-added", Reply::Int(counters.totals.entries_added)),
        ("recorded-first-entry-id", counters.first_id.reply()),
    ]
}

fn summary(txn: &Txn<'_>, stream: &Stream, counters: &Counters) -> CommandResult {
    let mut groups = stream.named::<Group>(txn, rows::GROUPS);
    let groups = groups.try_fold(0, |count, group| group.map(|_| count + 1))?;
    let edge = |last| -> CommandResult {
        Ok(stream.entries(txn, ALL, last).next().transpose()?.map_or(Reply::Null, entry_reply))
    };
    let rest =
        [("groups", int(groups)), ("first-entry", edge(false)?), ("last-entry", edge(true)?)];
    Ok(map(header(counters).into_iter().chain(rest)))
}

fn full(txn: &Txn<'_>, stream: &Stream, counters: &Counters, count: usize) -> CommandResult {
    let mut size = ReplySize::default();
    let entries = stream.entries(txn, ALL, false).take(count);
    let entries = size.array(entries.map(|entry| entry.map(entry_reply)))?;
    let mut groups = Vec::new();
    for group in stream.named::<Group>(txn, rows::GROUPS) {
        let (name, group) = group?;
        let (group, lag, members) = inspect(txn, stream, counters, &name, group)?;
        let pending = members.pending(txn, None, ALL).take(count);
        let pending = size.array(pending.map(|one| one.map(|one| pending_line(one, true))))?;
        let consumers = full_consumers(txn, members, count, &mut size)?;
        let described = map([
            ("name", Reply::Bulk(name.clone())),
            ("last-delivered-id", group.last_delivered.reply()),
            ("entries-read", int_or_null(group.entries_read)),
            ("lag", int_or_null(lag)),
            ("pel-count", int(group.pending)),
        ]);
        let lists = [("pending", pending), ("consumers", consumers)];
        groups.push(extended(size.add(described)?, lists));
    }
    let rest = [("entries", entries), ("groups", Reply::Array(groups))];
    Ok(map(header(counters).into_iter().chain(rest)))
}

fn full_consumers(
    txn: &Txn<'_>,
    members: Members<'_>,
    count: usize,
    size: &mut ReplySize,
) -> CommandResult {
    let mut consumers = Vec::new();
    for consumer in members.consumers(txn)? {
        let (name, consumer) = consumer?;
        let pending = members.pending(txn, Some(&name[..]), ALL).take(count);
        let pending = size.array(pending.map(|one| one.map(|one| pending_line(one, false))))?;
        let described = map([
            ("name", Reply::Bulk(name)),
            ("seen-time", int(consumer.seen_ms)),
            ("active-time", consumer.active_ms.map_or(NEVER, int)),
            ("pel-count", int(consumer.pending)),
        ]);
        consumers.push(extended(size.add(described)?, [("pending", pending)]));
    }
    Ok(Reply::Array(consumers))
}

/// Appends lists, whose size is already counted, to a map.
fn extended(mut map: Reply, lists: impl IntoIterator<Item = (&'static str, Reply)>) -> Reply {
    if let Reply::Map(fields) = &mut map {
        fields.extend(lists.into_iter().map(|(name, list)| (Reply::bulk(name), list)));
    }
    map
}

fn pending_line((id, pending): (StreamId, Pending), with_consumer: bool) -> Reply {
    let consumer = with_consumer.then_some(Reply::Bulk(pending.consumer));
    let times = [int(pending.delivered_ms), int(pending.deliveries)];
    Reply::Array([id.reply()].into_iter().chain(consumer).chain(times).collect())
}
