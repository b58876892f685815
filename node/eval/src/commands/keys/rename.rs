//! COPY, RENAME and RENAMENX.
//!
//! Row keys contain the key name, so these commands rewrite the whole value, a large one in
//! steps.
//!
//! The target is overwritten as by SET, a rename deletes the source as by
//! DEL, and the expiry carries over. Other clusters see only those writes: a concurrent write to
//! the source in another cluster stays on the source if it is later, and does not follow the
//! rename. Counters are copied as their current local value.

use super::contents;
use crate::commands::shared::args::{CommandResult, Stop, integer, is};
use crate::commands::shared::collection::Budget;
use crate::commands::shared::stepwise;
use crate::commands::streams::image::StreamImage;
use crate::commands::streams::rows::ENTRIES;
use crate::txn::plan::{Order, PieceBuilder, Producer, Recipe};
use crate::txn::{Key, Txn};
use bytes::Bytes;
use flotilla_model::Type;
use flotilla_model::keys::behind;
use flotilla_model::keys::order::Span;
use flotilla_model::staged::Change;
use flotilla_model::types::list::position;
use flotilla_protocol::resp::Reply;
use flotilla_topology::stamp::Stamp;
use std::io;

/// Overwrites `target` with a copy of a visible key.
fn copy_over(txn: &mut Txn<'_>, source: &Key, target: Key, command: &str) -> Result<(), Stop> {
    let end = source.head.deadline(txn.context.now_ms);
    let steps = source.ty.filter(|ty| ty.has_elements()).zip(txn.step_limits());
    if let Some((ty, limits)) = steps
        && stepwise::size_up_to(txn, source, limits.inline_elements) > limits.inline_elements
    {
        return copy_in_steps(txn, (source, ty), target, end);
    }
    match (contents::read(txn, source, &target.name, command), steps) {
        (Err(Stop::Reply(_)), Some((ty, _))) => copy_in_steps(txn, (source, ty), target, end),
        (contents, _) => contents::write_over(txn, target, contents?, end),
    }
}

/// Copies a collection as a large write. A stream's counters and groups are part of the commit.
fn copy_in_steps(
    txn: &mut Txn<'_>,
    (source, ty): (&Key, Type),
    target: Key,
    end: Option<u64>,
) -> Result<(), Stop> {
    let mut budget = Budget::write(&target);
    let stream = match ty {
        Type::Stream => {
            Some(StreamImage::without_entries(txn, source, |bytes| budget.take(bytes))?)
        }
        Type::String | Type::Hash | Type::List | Type::Set | Type::SortedSet => None,
    };
    let recipe = match ty {
        // Numbered positions are short, but cannot be revised: each depends on those before it.
        Type::List if !(txn.is_synced() && txn.has_restarted()) => {
            copying(ty, Some(txn.own_stamp())).into()
        }
        // A new first step keeps the order, and makes positions that the target has never had.
        Type::List => revisable_copying(ty).under(position::nth(0, txn.own_stamp())),
        Type::String | Type::Hash | Type::Set | Type::SortedSet | Type::Stream => {
            revisable_copying(ty)
        }
    };
    let staged = txn.staged((&target, ty), std::slice::from_ref(source), recipe)?;
    contents::commit_over(txn, target, (staged, stream), end)
}

/// Writes the elements of the only source. With `renumber`, those of a list get new positions.
fn copying(ty: Type, renumber: Option<Stamp>) -> Producer {
    let mut start = if ty == Type::Stream { Bytes::from_static(ENTRIES) } else { Bytes::new() };
    let mut copied = 0;
    Box::new(move |txn: &Txn<'_>, keys: &[Key], piece: &mut PieceBuilder| {
        let source = &keys[0];
        for row in txn.element_rows(source, Span { start: start.clone(), end: None }, false) {
            if piece.is_full() {
                break;
            }
            let (mut name, value) = row?;
            start = behind(&name);
            let Some(value) = value else {
                piece.pass(name.len());
                continue;
            };
            if let Some(stamp) = renumber {
                name = position::nth(copied, stamp);
                copied += 1;
            }
            piece.push(copy_of(txn, source, name, value)?);
        }
        Ok(())
    })
}

fn revisable_copying(ty: Type) -> Recipe {
    stepwise::revisable(copying(ty, None), (Order::Name, Span::ALL), |txn, keys, name| {
        let value = txn.field(&keys[0], name)?;
        value.map(|value| copy_of(txn, &keys[0], name.clone(), value)).transpose()
    })
}

/// Writes an element of `source`, with its expiry if it is a hash field.
fn copy_of(txn: &Txn<'_>, source: &Key, name: Bytes, value: Bytes) -> io::Result<Change> {
    let field = match source.head.expiring.count {
        0 => None,
        _ => txn.timed_field(source, &name)?,
    };
    Ok(Change::write(name, value, field.and_then(|field| field.expires_ms).unwrap_or(0)))
}

/// The error for COPY's option DB. The router executes that form, so a group sees it only in a
/// transaction or script, which cannot write to another group.
fn database(number: &[u8]) -> Stop {
    let line = "ERR COPY with DB cannot be part of a transaction or script: call it outside";
    integer(number).err().unwrap_or_else(|| Stop::error(line.to_owned()))
}

pub(crate) fn copy(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let mut replace = false;
    let mut options = &args[3..];
    while let [option, rest @ ..] = options {
        match rest {
            _ if is(option, "REPLACE") => replace = true,
            [number, ..] if is(option, "DB") => return Err(database(number)),
            _ => return Err(Stop::syntax()),
        }
        options = rest;
    }
    if args[1] == args[2] {
        let line = "ERR source and destination objects are the same";
        return Err(Stop::error(line.to_owned()));
    }
    let (source, target) = (txn.load(&args[1])?, txn.load(&args[2])?);
    if source.ty.is_none() || (target.ty.is_some() && !replace) {
        return Ok(Reply::Int(0));
    }
    copy_over(txn, &source, target, "copy")?;
    Ok(Reply::Int(1))
}

/// Renames a key. Returns false, and does nothing, if `unless_exists` and the target exists.
fn renamed(
    txn: &mut Txn<'_>,
    args: &[Bytes],
    unless_exists: bool,
    name: &str,
) -> Result<bool, Stop> {
    let source = txn.load(&args[1])?;
    if source.ty.is_none() {
        return Err(Stop::error("ERR no such key".to_owned()));
    }
    if args[1] == args[2] {
        return Ok(false);
    }
    let target = txn.load(&args[2])?;
    if unless_exists && target.ty.is_some() {
        return Ok(false);
    }
    copy_over(txn, &source, target, name)?;
    txn.delete(source);
    Ok(true)
}

pub(crate) fn rename(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    renamed(txn, args, false, "rename")?;
    Ok(Reply::Ok)
}

pub(crate) fn renamenx(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    Ok(Reply::Int(i64::from(renamed(txn, args, true, "renamenx")?)))
}
