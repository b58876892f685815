//! XREAD and XREADGROUP. Evaluation never blocks: it returns null if there is nothing to read, and
//! the router waits (see `wait`).

use super::carried;
use super::claim::{claim_idle, with_history};
use super::group::{OpenGroup, require_groups};
use super::id::StreamId;
use super::progress::Counters;
use super::rows::{Pending, Progress};
use super::stream::{ALL, Entry, Stream};
use super::{ReplySize, entry_reply, error, error_with, unlimited_if_zero};
use crate::commands::shared::args::{CommandResult, Stop, integer, is};
use crate::limits::WRITE_BYTES_MAX;
use crate::txn::Txn;
use bytes::Bytes;
use flotilla_protocol::command::{Command, Id};
use flotilla_protocol::resp::{COMMAND_REPLY_BYTES_MAX, Reply};
use std::ops::RangeInclusive;

/// An option that the server adds to a blocking XREAD with `$`. If there is nothing to read, the
/// reply is then the array of IDs to wait after, with each `$` resolved.
pub(super) const RESOLVE: &str = "FLOTILLA-RESOLVE";

/// Entries that are read at a time, between the writes of XREADGROUP.
const PAGE_ENTRIES: usize = 1024;

/// The arguments of XREAD or XREADGROUP.
#[derive(Debug, Default)]
pub(super) struct Read<'a> {
    /// 0 or below: no limit.
    pub(super) count: i64,
    /// 0 means no timeout.
    pub(super) block_ms: Option<u64>,
    /// The group and the consumer.
    pub(super) group: Option<(&'a Bytes, &'a Bytes)>,
    /// With CLAIM, how long a pending entry must have been idle.
    pub(super) min_idle_ms: Option<u64>,
    no_ack: bool,
    resolves: bool,
    pub(super) keys: &'a [Bytes],
    pub(super) ids: &'a [Bytes],
}

/// Where reading starts in one stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Position {
    After(StreamId),
    /// `$`.
    End,
    /// `+`: only the last entry.
    Last,
    /// `>`.
    Undelivered,
}

impl<'a> Read<'a> {
    pub(super) fn parse(command: &'a Command) -> Result<Read<'a>, Stop> {
        let in_group = command.spec.id == Id::XreadGroup;
        let only_in_group = |option: &str| {
            Stop::error(format!(
                "ERR The {option} option is only supported by XREADGROUP. You called XREAD instead."
            ))
        };
        let (mut read, mut rest) = (Read::default(), &command.args[1..]);
        let streams = loop {
            rest = match rest {
                [word, streams @ ..] if is(word, "STREAMS") && !streams.is_empty() => {
                    break streams;
                }
                [word, value, after @ ..] if is(word, "BLOCK") => {
                    read.block_ms = Some(timeout(value)?);
                    after
                }
                [word, value, after @ ..] if is(word, "COUNT") => {
                    read.count = integer(value)?;
                    after
                }
                [word, group, consumer, after @ ..] if is(word, "GROUP") => {
                    in_group.then_some(()).ok_or_else(|| only_in_group("GROUP"))?;
                    read.group = Some((group, consumer));
                    after
                }
                [word, value, after @ ..] if is(word, "CLAIM") => {
                    in_group.then_some(()).ok_or_else(|| only_in_group("CLAIM"))?;
                    read.min_idle_ms = Some(min_idle(value)?);
                    after
                }
                [word, after @ ..] if is(word, "NOACK") => {
                    in_group.then_some(()).ok_or_else(|| only_in_group("NOACK"))?;
                    read.no_ack = true;
                    after
                }
                [word, after @ ..] if word == RESOLVE && !in_group => {
                    read.resolves = true;
                    after
                }
                _ => return Err(Stop::syntax()),
            };
        };
        if !streams.len().is_multiple_of(2) {
            return Err(error(
                "ERR Unbalanced XREAD list of streams: for each stream key an ID or '$' must be \
                 specified.",
            ));
        }
        if in_group && read.group.is_none() {
            return Err(error("ERR Missing GROUP option for XREADGROUP"));
        }
        (read.keys, read.ids) = streams.split_at(streams.len() / 2);
        Ok(read)
    }

    pub(super) fn position(&self, id: &[u8]) -> Result<Position, Stop> {
        match (id, self.group) {
            (b"$", None) => Ok(Position::End),
            (b"+", None) => Ok(Position::Last),
            (b">", Some(_)) => Ok(Position::Undelivered),
            (b"$" | b"+", Some(_)) => Err(Stop::error(format!(
                "ERR The {0} ID is meaningless in the context of XREADGROUP: you want to read the \
                 history of this consumer by specifying a proper ID, or use the > ID to get new \
                 messages. The {0} ID would just return an empty result set.",
                char::from(id[0])
            ))),
            (b">", None) => Err(error(
                "ERR The > ID can be specified only when calling XREADGROUP using the GROUP \
                 <group> <consumer> option.",
            )),
            _ => StreamId::parse(id).map(Position::After),
        }
    }
}

fn timeout(arg: &[u8]) -> Result<u64, Stop> {
    let ms = integer(arg).map_err(|_| error("ERR timeout is not an integer or out of range"))?;
    u64::try_from(ms).map_err(|_| error("ERR timeout is negative"))
}

fn min_idle(arg: &[u8]) -> Result<u64, Stop> {
    let ms =
        integer(arg).map_err(|_| error("ERR min-idle-time is not an integer or out of range"))?;
    u64::try_from(ms).map_err(|_| error("ERR min-idle-time must be a positive integer"))
}

fn too_many_entries() -> Stop {
    Stop::error(format!(
        "ERR one XREADGROUP may write at most {WRITE_BYTES_MAX} bytes of pending entries and return \
         at most {COMMAND_REPLY_BYTES_MAX} bytes: read fewer entries with COUNT"
    ))
}

/// The IDs above one.
fn after(id: StreamId) -> RangeInclusive<StreamId> {
    id.next().map_or(StreamId::MAX..=StreamId::ZERO, |next| next..=StreamId::MAX)
}

pub(super) fn xread(txn: &mut Txn<'_>, command: &Command) -> CommandResult {
    let read = Read::parse(command)?;
    if read.group.is_some() {
        require_groups(txn)?;
    }
    let (mut found, mut resolved, mut size) = (Vec::new(), Vec::new(), ReplySize::default());
    // An error at a later key undoes what was delivered from earlier ones.
    for (key, id) in read.keys.iter().zip(read.ids) {
        let entries = match read.group {
            Some(names) => read_in_group(txn, &read, (key, id), names, &mut size)?,
            None => {
                let stream = Stream::load(txn, key)?;
                let last = match (read.position(id)?, &stream) {
                    (Position::After(id), _) => Some(id),
                    (Position::Last, _) => None,
                    (_, Some(stream)) => Some(stream.shares(txn)?.total().last_id),
                    (_, None) => Some(StreamId::ZERO),
                };
                resolved.extend(read.resolves.then(|| last.map_or(Reply::Null, StreamId::reply)));
                let Some(stream) = stream else { continue };
                let entries = match last {
                    Some(last) => {
                        stream.entries(txn, after(last), false).take(unlimited_if_zero(read.count))
                    }
                    None => stream.entries(txn, ALL, true).take(1),
                };
                let entries = size.array(entries.map(|entry| entry.map(entry_reply)))?;
                Some(entries).filter(|entries| *entries != Reply::Array(Vec::new()))
            }
        };
        if let Some(entries) = entries {
            found.push((size.add(Reply::Bulk(key.clone()))?, entries));
        }
    }
    Ok(match found.is_empty() {
        false => Reply::Keyed(found),
        true if read.resolves => Reply::Array(resolved),
        true => Reply::NullArray,
    })
}

/// Reads one stream for a consumer. The result is none if the stream is left out of the reply.
fn read_in_group(
    txn: &mut Txn<'_>,
    read: &Read<'_>,
    (key, id): (&Bytes, &Bytes),
    (name, consumer): (&Bytes, &Bytes),
    size: &mut ReplySize,
) -> Result<Option<Reply>, Stop> {
    let line = "NOGROUP No such key '{}' or consumer group '{}' in XREADGROUP with GROUP option";
    let group = OpenGroup::load(txn, key, name)?;
    let mut group = group.ok_or_else(|| error_with(line, &[key, name]))?;
    group.budget = group.budget.failing_with(too_many_entries);
    let entries = match read.position(id)? {
        Position::After(id) => Some(redeliver(txn, &mut group, (read, consumer), id, size)?),
        _ => {
            let count = unlimited_if_zero(read.count);
            let mut entries = match read.min_idle_ms {
                Some(ms) => claim_idle(txn, &mut group, consumer, (ms, count), size)?,
                None => Vec::new(),
            };
            let left = count - entries.len();
            if left > 0 {
                entries.extend(deliver(txn, &mut group, (read, consumer), left, size)?);
            }
            (!entries.is_empty()).then_some(entries)
        }
    };
    group.see(txn, consumer)?;
    group.save(txn)?;
    Ok(entries.map(Reply::Array))
}

/// Delivers up to `count` entries that the group has not delivered yet. Too many are refused while
/// they are read, which costs far less than writing them.
fn deliver(
    txn: &mut Txn<'_>,
    group: &mut OpenGroup,
    (read, consumer): (&Read<'_>, &Bytes),
    count: usize,
    size: &mut ReplySize,
) -> Result<Vec<Reply>, Stop> {
    let (mut ids, mut replies) = (Vec::new(), Vec::new());
    let most = if read.no_ack { usize::MAX } else { group.deliveries_max(consumer) };
    let count = count.min(most.saturating_add(1));
    let mut reply_of = |entry: Entry| {
        let entry = entry_reply(entry);
        let entry = if read.min_idle_ms.is_some() { with_history(entry, 0, 0) } else { entry };
        size.add(entry).map_err(|_| too_many_entries())
    };
    let mut carried = None;
    if let Some(positions) = &mut group.positions {
        let found = positions.undelivered(txn, &group.stream, count)?;
        if found.entries.len() > most {
            return Err(too_many_entries());
        }
        for &(id, producer) in &found.entries {
            let Some(fields) = group.stream.entry(txn, id)? else { continue };
            ids.push((id, producer));
            replies.push(reply_of((id, fields))?);
        }
        positions.deliver(&found);
    } else {
        carried = carried::load(txn, &group.stream, &group.name, &group.state)?;
        let gaps = carried::unpassed(carried.as_ref(), &group.state).into_iter();
        let (stream, txn) = (&group.stream, &*txn);
        let entries = gaps.flat_map(|ids| stream.entries(txn, ids, false));
        for entry in entries.take(count) {
            let entry = entry?;
            ids.push((entry.0, txn.context.origin.cluster));
            replies.push(reply_of(entry)?);
        }
        if ids.len() > most {
            return Err(too_many_entries());
        }
    }
    if ids.is_empty() {
        settle_carried(txn, group, carried)?;
        return Ok(replies);
    }
    if !read.no_ack {
        group.activate(txn, consumer)?;
        group.read_ahead_pending(txn, ids[0].0)?;
    }
    let counters = Counters::of(txn, &mut group.stream)?;
    let delivered_ms = txn.context.now_ms;
    let pending = Pending { delivered_ms, deliveries: 1, consumer: consumer.clone() };
    for (id, producer) in ids {
        counters.advance(&mut group.state, id);
        if !read.no_ack {
            group.assign_new(txn, (id, producer), &pending)?;
        }
    }
    settle_carried(txn, group, carried)?;
    Ok(replies)
}

/// Removes what a group carries, once one position describes all that it has passed.
fn settle_carried(
    txn: &mut Txn<'_>,
    group: &mut OpenGroup,
    carried: Option<Progress>,
) -> Result<(), Stop> {
    let Some(carried) = carried else { return Ok(()) };
    group.state.entries_read = None;
    let next = carried::undelivered(txn, &group.stream, (&carried, &group.state), 1)?.pop();
    if next.is_none_or(|id| id > carried.last_delivered) {
        let last = carried.last_delivered.max(group.state.last_delivered);
        Counters::of(txn, &mut group.stream)?.advance(&mut group.state, last);
        group.stream.remove(txn, &carried::name(&group.name))?;
    }
    Ok(())
}

/// Delivers a consumer's pending entries again, from above `last`.
fn redeliver(
    txn: &mut Txn<'_>,
    group: &mut OpenGroup,
    (read, consumer): (&Read<'_>, &Bytes),
    mut last: StreamId,
    size: &mut ReplySize,
) -> Result<Vec<Reply>, Stop> {
    let (count, mut replies) = (unlimited_if_zero(read.count), Vec::new());
    loop {
        let wanted = (count - replies.len()).min(PAGE_ENTRIES);
        let page = group.pending_in(txn, Some(consumer), after(last)).take(wanted);
        let page = page.collect::<Result<Vec<_>, _>>()?;
        let is_last_page = page.len() < wanted;
        for (id, before) in page {
            last = id;
            let Some(fields) = group.stream.entry(txn, id)? else {
                if !group.awaits(txn, id)? {
                    replies.push(size.add(Reply::Array(vec![id.reply(), Reply::NullArray]))?);
                }
                continue;
            };
            replies.push(size.add(entry_reply((id, fields)))?);
            let (delivered_ms, deliveries) =
                (txn.context.now_ms, before.deliveries.saturating_add(1));
            let again = Pending { delivered_ms, deliveries, consumer: consumer.clone() };
            group.assign(txn, id, Some(&before), &again)?;
        }
        if is_last_page || replies.len() == count {
            return Ok(replies);
        }
    }
}
