//! XCLAIM, XAUTOCLAIM and the CLAIM of XREADGROUP: move pending entries to another consumer.
//!
//! Every XREADGROUP with CLAIM scans the group's pending entries, up to the 100,000 lowest IDs. A
//! blocked client checks for idle entries at intervals of a quarter of the idle time, between 0.1 s
//! and 1 s.

use super::group::{OpenGroup, require_groups};
use super::id::StreamId;
use super::rows::Pending;
use super::stream::ALL;
use super::{ReplySize, carried, entry_reply, error, error_with, int};
use crate::commands::shared::args::{CommandResult, Stop, integer, is};
use crate::txn::Txn;
use bytes::Bytes;
use flotilla_protocol::resp::Reply;

/// XAUTOCLAIM's COUNT if none is given.
const DEFAULT_COUNT: usize = 100;
/// The largest COUNT that Redis accepts.
const COUNT_MAX: i64 = i64::MAX / 16;
/// XAUTOCLAIM looks at this many pending entries for each that it may claim.
const ATTEMPTS_PER_CLAIM: usize = 10;
/// It never looks at more than this many. Its cursor lets the client continue.
const ATTEMPTS_MAX: usize = 100_000;
/// The pending entries that XREADGROUP examines for CLAIM. No index orders them by idle time.
const EXAMINED_MAX: usize = 100_000;

/// How entries are claimed.
struct Claim<'a> {
    consumer: &'a Bytes,
    min_idle_ms: u64,
    delivered_ms: u64,
    /// Replaces the number of deliveries.
    deliveries: Option<u64>,
    ids_only: bool,
}

/// What became of one entry.
enum Claimed {
    Taken(Reply),
    /// It is not idle for long enough, or has not arrived in this cluster yet.
    Left,
    /// The stream no longer has the entry, so it is not pending any more.
    Deleted,
}

fn number(arg: &[u8], what: &str, command: &str) -> Result<i64, Stop> {
    integer(arg).map_err(|_| Stop::error(format!("ERR Invalid {what} argument for {command}")))
}

impl<'a> Claim<'a> {
    fn parse(txn: &Txn<'_>, args: &'a [Bytes], command: &str) -> Result<Claim<'a>, Stop> {
        let min_idle_ms = u64::try_from(number(&args[4], "min-idle-time", command)?).unwrap_or(0);
        let (consumer, delivered_ms) = (&args[3], txn.context.now_ms);
        Ok(Claim { consumer, min_idle_ms, delivered_ms, deliveries: None, ids_only: false })
    }

    /// Claims an entry. One that is not pending `before` counts as delivered once.
    fn apply(
        &self,
        txn: &mut Txn<'_>,
        group: &mut OpenGroup,
        id: StreamId,
        before: Option<&Pending>,
    ) -> Result<Claimed, Stop> {
        let Some(fields) = group.stream.entry(txn, id)? else {
            if group.awaits(txn, id)? {
                return Ok(Claimed::Left);
            }
            if let Some(before) = before {
                group.release(txn, id, before)?;
            }
            return Ok(Claimed::Deleted);
        };
        let now = txn.context.now_ms;
        if before.is_some_and(|before| now.saturating_sub(before.delivered_ms) < self.min_idle_ms) {
            return Ok(Claimed::Left);
        }
        let so_far = before.map_or(1, |before| before.deliveries);
        let after = Pending {
            delivered_ms: self.delivered_ms,
            deliveries: self.deliveries.unwrap_or(so_far.saturating_add(u64::from(!self.ids_only))),
            consumer: self.consumer.clone(),
        };
        group.activate(txn, self.consumer)?;
        group.assign(txn, id, before, &after)?;
        Ok(Claimed::Taken(if self.ids_only { id.reply() } else { entry_reply((id, fields)) }))
    }
}

pub(super) fn xclaim(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    require_groups(txn)?;
    let mut group = OpenGroup::require(txn, &args[1], &args[2])?;
    let mut claim = Claim::parse(txn, args, "XCLAIM")?;
    let ids: Vec<StreamId> = args[5..].iter().map_while(|id| StreamId::parse(id).ok()).collect();
    let now = txn.context.now_ms;
    let (mut force, mut last_id) = (false, StreamId::ZERO);
    let mut options = args[5 + ids.len()..].iter();
    while let Some(word) = options.next() {
        let unknown = || error_with("ERR Unrecognized XCLAIM option '{}'", &[word]);
        let mut value = || options.next().ok_or_else(unknown);
        // A time before 1970 or in the future counts as now.
        let past = |ms: Option<u64>| ms.filter(|ms| *ms <= now).unwrap_or(now);
        match word.to_ascii_uppercase().as_slice() {
            b"FORCE" => force = true,
            b"JUSTID" => claim.ids_only = true,
            b"IDLE" => {
                let idle = u64::try_from(number(value()?, "IDLE option", "XCLAIM")?).ok();
                claim.delivered_ms = past(idle.and_then(|idle| now.checked_sub(idle)));
            }
            b"TIME" => {
                let time = number(value()?, "TIME option", "XCLAIM")?;
                claim.delivered_ms = past(u64::try_from(time).ok());
            }
            b"RETRYCOUNT" => {
                let count = number(value()?, "RETRYCOUNT option", "XCLAIM")?;
                claim.deliveries = u64::try_from(count).ok();
            }
            b"LASTID" => last_id = StreamId::parse(value()?)?,
            _ => return Err(unknown()),
        }
    }
    group.see(txn, claim.consumer)?;
    if last_id > group.state.last_delivered
        && carried::load(txn, &group.stream, &group.name, &group.state)?
            .is_none_or(|it| last_id > it.last_delivered)
    {
        group.state.last_delivered = last_id;
        if let Some(positions) = &mut group.positions {
            positions.skip_to(txn, last_id);
        }
    }
    let (mut claimed, mut size) = (Vec::new(), ReplySize::default());
    for id in ids {
        let before = group.pending(txn, id)?;
        if (force || before.is_some())
            && let Claimed::Taken(reply) = claim.apply(txn, &mut group, id, before.as_ref())?
        {
            claimed.push(size.add(reply)?);
        }
    }
    group.save(txn)?;
    Ok(Reply::Array(claimed))
}

pub(super) fn xautoclaim(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    require_groups(txn)?;
    let mut claim = Claim::parse(txn, args, "XAUTOCLAIM")?;
    let start = StreamId::parse_start(&args[5])?;
    let (mut count, mut options) = (DEFAULT_COUNT, args[6..].iter());
    while let Some(word) = options.next() {
        if is(word, "JUSTID") {
            claim.ids_only = true;
            continue;
        }
        let value = options.next().filter(|_| is(word, "COUNT")).ok_or_else(Stop::syntax)?;
        let value = integer(value).ok().filter(|value| (1..=COUNT_MAX).contains(value));
        let value = value.ok_or_else(|| error("ERR COUNT must be > 0"))?;
        count = usize::try_from(value).unwrap_or(usize::MAX);
    }
    let mut group = OpenGroup::require(txn, &args[1], &args[2])?;
    group.see(txn, claim.consumer)?;
    let mut attempts = count.saturating_mul(ATTEMPTS_PER_CLAIM).min(ATTEMPTS_MAX);
    let (mut claimed, mut deleted, mut size) = (Vec::new(), Vec::new(), ReplySize::default());
    let mut cursor = Some(start);
    // No scan can stay open while rows are written, so the entries are read in pages.
    while let Some(from) = cursor.filter(|_| count > 0 && attempts > 0) {
        let wanted = count.min(attempts).min(DEFAULT_COUNT);
        let page = group.pending_in(txn, None, from..=StreamId::MAX).take(wanted + 1);
        let mut page = page.collect::<Result<Vec<_>, _>>()?;
        cursor = page.get(wanted).map(|(id, _)| *id);
        page.truncate(wanted);
        attempts -= page.len();
        for (id, before) in page {
            match claim.apply(txn, &mut group, id, Some(&before))? {
                Claimed::Taken(reply) => claimed.push(size.add(reply)?),
                Claimed::Deleted => deleted.push(size.add(id.reply())?),
                Claimed::Left => continue,
            }
            count -= 1;
        }
    }
    group.save(txn)?;
    let cursor = cursor.unwrap_or_default().reply();
    Ok(Reply::Array(vec![cursor, Reply::Array(claimed), Reply::Array(deleted)]))
}

/// Claims up to `count` entries for XREADGROUP, the longest idle first. Deleted ones stay pending.
pub(super) fn claim_idle(
    txn: &mut Txn<'_>,
    group: &mut OpenGroup,
    consumer: &Bytes,
    (min_idle_ms, count): (u64, usize),
    size: &mut ReplySize,
) -> Result<Vec<Reply>, Stop> {
    let (now, mut idle) = (txn.context.now_ms, Vec::new());
    for pending in group.pending_in(txn, None, ALL).take(EXAMINED_MAX) {
        let (id, Pending { delivered_ms, .. }) = pending?;
        if now.saturating_sub(delivered_ms) >= min_idle_ms {
            idle.push((delivered_ms, id));
        }
    }
    idle.sort_unstable();
    let mut claimed = Vec::new();
    for (delivered_ms, id) in idle {
        if claimed.len() == count {
            break;
        }
        let Some(fields) = group.stream.entry(txn, id)? else { continue };
        let Some(before) = group.pending(txn, id)? else { continue };
        let (entry, idle_ms) = (entry_reply((id, fields)), now.saturating_sub(delivered_ms));
        claimed.push(size.add(with_history(entry, idle_ms, before.deliveries))?);
        let deliveries = before.deliveries.saturating_add(1);
        let after = Pending { delivered_ms: now, deliveries, consumer: consumer.clone() };
        group.activate(txn, consumer)?;
        group.assign(txn, id, Some(&before), &after)?;
    }
    Ok(claimed)
}

/// An entry as XREADGROUP returns it with CLAIM.
pub(super) fn with_history(mut entry: Reply, idle_ms: u64, earlier_deliveries: u64) -> Reply {
    if let Reply::Array(parts) = &mut entry {
        parts.extend([int(idle_ms), int(earlier_deliveries)]);
    }
    entry
}
