//! XGROUP: creates and removes consumer groups and consumers.
//!
//! Concurrent writes in clusters without a home merge as follows:
//! * `SETID` and a delivery: the new position holds, and the entry is pending.
//! * `DESTROY` or `DEL`, and a read: the group is gone. A new one of that name inherits the read's
//!   consumer and pending entries. A read after the `DEL` leaves an empty stream.
//! * `DELCONSUMER` and a delivery to it: the consumer stays, with only the new entries.

use super::group::{OpenGroup, check_name, no_such_group, require_groups};
use super::id::StreamId;
use super::positions::{Positions, shares_groups};
use super::rows::{self, CounterShare, Group};
use super::stream::{ALL, Stream, span_under};
use super::{carried, error, int, subcommand_syntax};
use crate::commands::shared::args::{CommandResult, Stop, integer, is};
use crate::commands::shared::collection::Budget;
use crate::txn::Txn;
use bytes::Bytes;
use flotilla_model::{Type, keys};
use flotilla_protocol::command::{Id, subcommand};
use flotilla_protocol::resp::Reply;

/// A group with more consumers and pending entries is destroyed by range deletes, which cost the
/// same for any size but slow down reads until they are compacted.
const DESTROYED_ROWS_MAX: u64 = 256;

/// The options of CREATE and SETID.
#[derive(Debug, Default)]
struct Options {
    creates_stream: bool,
    entries_read: Option<i64>,
}

impl Options {
    fn parse(args: &[Bytes], is_create: bool) -> Result<Options, Stop> {
        let (mut options, mut rest) = (Options::default(), args.get(5..).unwrap_or_default());
        loop {
            rest = match rest {
                [] => return Ok(options),
                [word, after @ ..] if is_create && is(word, "MKSTREAM") => {
                    options.creates_stream = true;
                    after
                }
                [word, value, after @ ..] if is(word, "ENTRIESREAD") => {
                    options.entries_read = match integer(value)? {
                        ..-1 => {
                            return Err(error("ERR value for ENTRIESREAD must be positive or -1"));
                        }
                        read => Some(read).filter(|read| *read >= 0),
                    };
                    after
                }
                _ => return Err(subcommand_syntax("XGROUP", args)),
            };
        }
    }
}

pub(super) fn xgroup(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let action = subcommand(Id::Xgroup, args).map_err(|error| Stop::Reply(error.reply()))?.name();
    let [_, _, key, name, ..] = args else { return Err(subcommand_syntax("XGROUP", args)) };
    // DESTROY remains, so that groups from before sync was enabled can be removed.
    if action != "destroy" {
        require_groups(txn)?;
    }
    let options = Options::parse(args, action == "create")?;
    let stream = match Stream::load(txn, key)? {
        Some(stream) => stream,
        None if options.creates_stream => return create(txn, None, args, &options),
        None => {
            return Err(error(
                "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may \
                 want to use the MKSTREAM option to create an empty stream automatically.",
            ));
        }
    };
    if action == "create" {
        return create(txn, Some(stream), args, &options);
    }
    let mut group = match OpenGroup::of(txn, stream, name)? {
        Some(group) if action == "destroy" => return destroy(txn, group),
        Some(group) if action == "setid" => return set_id(txn, group, args, &options),
        Some(group) => group,
        None if action == "destroy" => return Ok(Reply::Int(0)),
        None => return Err(no_such_group(key, name)),
    };
    let reply = match action {
        "createconsumer" => create_consumer(txn, &mut group, &args[4])?,
        _ => delete_consumer(txn, &mut group, &args[4])?,
    };
    group.save(txn)?;
    Ok(reply)
}

fn create(
    txn: &mut Txn<'_>,
    stream: Option<Stream>,
    args: &[Bytes],
    options: &Options,
) -> CommandResult {
    if args.len() > 8 {
        return Err(subcommand_syntax("XGROUP", args));
    }
    let last_delivered = match (&args[4][..], &stream) {
        (b"$", Some(stream)) => stream.shares(txn)?.total().last_id,
        (b"$", None) => StreamId::ZERO,
        (id, _) => StreamId::parse(id)?,
    };
    check_name(&args[3])?;
    let mut stream = match stream {
        Some(stream) => stream,
        None => {
            let mut stream = Stream::create(txn, &args[2])?;
            stream.put_share(txn, CounterShare::default())?;
            stream
        }
    };
    let name = rows::name(rows::GROUPS, &args[3]);
    if stream.get::<Group>(txn, &name)?.is_some() {
        return Err(error("BUSYGROUP Consumer Group name already exists"));
    }
    let group = Group { last_delivered, entries_read: options.entries_read, ..Group::default() };
    if shares_groups(txn) {
        // Existing parts stay: they may belong to a concurrent CREATE that has yet to arrive.
        Positions::start(txn, &mut stream, &args[3], &group)?;
    } else {
        // A shared group leaves parts behind if it is used while another cluster destroys it.
        remove_parts(txn, &mut stream, &args[3], false)?;
    }
    stream.put(txn, &name, &group)?;
    stream.save(txn);
    Ok(Reply::Ok)
}

fn set_id(
    txn: &mut Txn<'_>,
    mut group: OpenGroup,
    args: &[Bytes],
    options: &Options,
) -> CommandResult {
    if args.len() > 7 {
        return Err(subcommand_syntax("XGROUP", args));
    }
    group.state.last_delivered = match &args[4][..] {
        b"$" => group.stream.shares(txn)?.total().last_id,
        id => StreamId::parse_bound(id, 0)?,
    };
    group.state.entries_read = options.entries_read;
    group.stream.remove(txn, &carried::name(&group.name))?;
    if group.positions.is_none() {
        group.save(txn)?;
        return Ok(Reply::Ok);
    }
    let OpenGroup { mut stream, name, state, .. } = group;
    Positions::clear(txn, &mut stream, &name)?;
    Positions::start(txn, &mut stream, &name, &state)?;
    stream.put(txn, &rows::name(rows::GROUPS, &name), &state)?;
    stream.save(txn);
    Ok(Reply::Ok)
}

fn create_consumer(txn: &Txn<'_>, group: &mut OpenGroup, name: &Bytes) -> CommandResult {
    let is_new = group.stored_consumer(txn, name)?.is_none();
    if is_new {
        group.see(txn, name)?;
    }
    Ok(Reply::Int(i64::from(is_new)))
}

fn delete_consumer(txn: &mut Txn<'_>, group: &mut OpenGroup, name: &Bytes) -> CommandResult {
    let pending = match group.stored_consumer(txn, name)? {
        _ if group.positions.is_some() => {
            let mut owned = group.pending_in(txn, Some(name), ALL);
            owned.try_fold(0_u64, |count, one| one.map(|_| count + 1))?
        }
        Some(consumer) => consumer.pending,
        None => return Ok(Reply::Int(0)),
    };
    // Each pending entry has two rows. Checked first, so that the list below is bounded.
    let too_many = |_| {
        error(
            "ERR this consumer has too many pending entries to delete at once: acknowledge or claim \
             them first",
        )
    };
    let budget = Budget::write_under(group.stream.key.name.len() + group.name.len() + name.len());
    budget.check_count(pending.saturating_mul(2)).map_err(too_many)?;
    let owned = group.pending_in(txn, Some(name), ALL).collect::<Result<Vec<_>, _>>()?;
    for (id, pending) in &owned {
        group.release(txn, *id, pending)?;
    }
    group.remove_consumer(txn, name)?;
    Ok(int(pending))
}

fn destroy(txn: &mut Txn<'_>, group: OpenGroup) -> CommandResult {
    let OpenGroup { mut stream, name, state, .. } = group;
    let is_large = state.consumers.saturating_add(state.pending) > DESTROYED_ROWS_MAX;
    remove_parts(txn, &mut stream, &name, is_large)?;
    stream.remove(txn, &carried::name(&name))?;
    stream.remove(txn, &rows::name(rows::GROUPS, &name))?;
    stream.save(txn);
    Ok(Reply::Int(1))
}

/// Removes all elements of a group but its own.
fn remove_parts(
    txn: &mut Txn<'_>,
    stream: &mut Stream,
    group: &[u8],
    is_large: bool,
) -> Result<(), Stop> {
    let mut budget = Budget::write(&stream.key);
    let progress = txn.is_synced().then(|| rows::progress_of(group));
    for prefix in rows::parts_of(group).into_iter().chain(progress) {
        if is_large && !txn.is_synced() {
            // These elements are neither counted nor indexed.
            let key = &stream.key;
            txn.view.delete_range(keys::elements_under(key.slot, &key.name, Type::Stream, &prefix));
            continue;
        }
        let mut names = Vec::new();
        for element in stream.raw(txn, span_under(&prefix), false) {
            let (name, _) = element?;
            budget.take(name.len())?;
            names.push(name);
        }
        for name in &names {
            stream.remove(txn, name)?;
        }
    }
    Ok(())
}
