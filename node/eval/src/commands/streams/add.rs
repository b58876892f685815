//! XADD and XSETID: the commands that move a stream's last ID.

use super::delete::{self, Mode};
use super::error;
use super::id::{NewId, StreamId};
use super::positions::Positions;
use super::rows::{self, CounterShare, Fields};
use super::stream::{CounterShares, Stream};
use super::trim::TrimOptions;
use crate::commands::shared::args::{CommandResult, Stop, integer, is, write_too_large};
use crate::limits::VALUE_BYTES_MAX;
use crate::txn::Txn;
use bytes::Bytes;
use flotilla_base::flaws::{self, Flaw};
use flotilla_protocol::resp::Reply;

pub(super) fn xadd(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let (mut options, mut creates, mut rest) = (TrimOptions::default(), true, &args[2..]);
    let new_id = loop {
        if options.take(&mut rest)? {
            continue;
        }
        let Some((word, after)) = rest.split_first() else { break NewId::Generated };
        rest = after;
        if !is(word, "NOMKSTREAM") {
            break NewId::parse(word)?;
        }
        creates = false;
    };
    let trim = options.finish(false)?;
    if rest.is_empty() || !rest.len().is_multiple_of(2) {
        return Err(Stop::arity("xadd"));
    }
    if new_id == NewId::Explicit(StreamId::ZERO) {
        return Err(error("ERR The ID specified in XADD must be greater than 0-0"));
    }
    let fields = Fields(rest.to_vec());
    if fields.bytes() > VALUE_BYTES_MAX {
        return Err(write_too_large());
    }
    let (shares, mut stream) = match Stream::load(txn, &args[1])? {
        Some(stream) => (stream.shares(txn)?, stream),
        None if creates => (CounterShares::default(), Stream::create(txn, &args[1])?),
        None => return Ok(Reply::Null),
    };
    let id = choose(txn, new_id, shares.total().last_id)?;
    stream.add(txn, &rows::entry_name(id), &fields)?;
    let entries_added = shares.own.entries_added.saturating_add(1);
    stream.put_share(txn, CounterShare { last_id: id, entries_added, ..shares.own })?;
    if let Some(trim) = trim.filter(|trim| trim.mode == Mode::KeepRef) {
        trim.apply(txn, &mut stream)?;
    }
    stream.save(txn);
    if let Some(trim) = trim.filter(|trim| trim.mode != Mode::KeepRef) {
        let patience = trim.patience(txn, &args[1]);
        delete::trim(txn, &args[1], trim, patience)?;
    }
    Ok(id.reply())
}

/// The ID of a new entry. In a synced namespace a generated sequence number ends in the cluster's
/// id, so two clusters never generate the same ID.
fn choose(txn: &Txn<'_>, new_id: NewId, last: StreamId) -> Result<StreamId, Stop> {
    let exhausted =
        || error("ERR The stream has exhausted the last possible ID, unable to add more items");
    if last == StreamId::MAX {
        return Err(exhausted());
    }
    let is_shared = txn.is_synced() && !flaws::has(Flaw::StreamIdsShared);
    let low_byte = is_shared.then_some(txn.context.stamp.cluster.0);
    let id = match new_id {
        NewId::Generated => {
            return last.generate(txn.context.now_ms, low_byte).ok_or_else(exhausted);
        }
        NewId::InMillisecond(ms) => last.generate(ms, low_byte).filter(|id| id.ms == ms),
        NewId::Explicit(id) => Some(id).filter(|id| *id > last),
    };
    id.ok_or_else(|| {
        error("ERR The ID specified in XADD is equal or smaller than the target stream top item")
    })
}

/// The arguments of XSETID.
struct SetId {
    last_id: StreamId,
    entries_added: Option<i64>,
    max_deleted_id: Option<StreamId>,
}

impl SetId {
    fn parse(args: &[Bytes]) -> Result<SetId, Stop> {
        let last_id = StreamId::parse(&args[2])?;
        let mut set = SetId { last_id, entries_added: None, max_deleted_id: None };
        for option in args[3..].chunks(2) {
            match option {
                [word, value] if is(word, "ENTRIESADDED") => match integer(value)? {
                    ..0 => return Err(error("ERR entries_added must be positive")),
                    added => set.entries_added = Some(added),
                },
                [word, value] if is(word, "MAXDELETEDID") => {
                    let id = StreamId::parse(value)?;
                    if id > last_id {
                        return Err(error(
                            "ERR The ID specified in XSETID is smaller than the provided \
                             max_deleted_entry_id",
                        ));
                    }
                    set.max_deleted_id = Some(id).filter(|id| *id != StreamId::ZERO);
                }
                _ => return Err(Stop::syntax()),
            }
        }
        Ok(set)
    }
}

pub(super) fn xsetid(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let set = SetId::parse(args)?;
    let mut stream = Stream::load(txn, &args[1])?.ok_or_else(|| error("ERR no such key"))?;
    if stream.edge(txn, true)?.is_some_and(|top| set.last_id < top) {
        return Err(error(
            "ERR The ID specified in XSETID is smaller than the target stream top item",
        ));
    }
    let length = stream.length(txn)?;
    if set.entries_added.is_some_and(|added| added.unsigned_abs() < length) {
        return Err(error(
            "ERR The entries_added specified in XSETID is smaller than the target stream length",
        ));
    }
    let mut shares = stream.shares(txn)?;
    let total = shares.total();
    let max_deleted_id = set.max_deleted_id.unwrap_or(total.max_deleted_id);
    if !txn.is_synced() {
        // Counter shares of earlier incarnations have no writer, so this one can replace them.
        let all = stream.named::<CounterShare>(txn, rows::SHARES).collect::<Result<Vec<_>, _>>()?;
        for (origin, _) in all {
            stream.remove(txn, &rows::name(rows::SHARES, &origin))?;
        }
        shares.others = CounterShare::default();
    }
    if set.last_id < shares.others.last_id || max_deleted_id < shares.others.max_deleted_id {
        return Err(error("ERR XSETID cannot lower an ID that another cluster has recorded"));
    }
    if txn.is_synced() && set.last_id < total.last_id {
        Positions::before_lowering(txn, &mut stream, set.last_id)?;
    }
    let entries_added = set.entries_added.unwrap_or(total.entries_added);
    let entries_added = entries_added.saturating_sub(shares.others.entries_added);
    stream.put_share(txn, CounterShare { last_id: set.last_id, max_deleted_id, entries_added })?;
    stream.save(txn);
    Ok(Reply::Ok)
}
