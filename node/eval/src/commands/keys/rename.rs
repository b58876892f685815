//! COPY, RENAME and RENAMENX.
//!
//! Row keys contain the key name, so one command reads and rewrites the whole value, which must fit
//! in `WRITE_BYTES_MAX`. The target is overwritten as by SET, a rename deletes the source as by
//! DEL, and the expiry carries over. Other clusters see only those writes: a concurrent write to
//! the source in another cluster stays on the source if it is later, and does not follow the
//! rename. Counters are copied as their current local value.

use super::contents;
use crate::commands::shared::args::{CommandResult, Stop, integer, is};
use crate::txn::{Key, Txn};
use bytes::Bytes;
use flotilla_protocol::resp::Reply;

/// Overwrites `target` with a copy of a visible key.
fn copy_over(txn: &mut Txn<'_>, source: &Key, target: Key, command: &str) -> Result<(), Stop> {
    let contents = contents::read(txn, source, &target.name, command)?;
    let end = source.head.deadline(txn.context.now_ms);
    contents::write_over(txn, target, contents, end)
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
