//! String commands, except those that take SET's options (see `set`).

pub(crate) mod bitfield;
pub(crate) mod bits;
pub(crate) mod compare;
pub(crate) mod floats;
pub(crate) mod hyperloglog;
pub(crate) mod lcs;
pub(crate) mod plain;
pub(crate) mod ranges;
pub(crate) mod set;

use super::shared::args::{CommandResult, Stop, integer};
use super::shared::collection;
use crate::commands::shared::args::no_handler;
use crate::limits::VALUE_BYTES_MAX;
use crate::txn::{Key, Txn};
use bytes::Bytes;
use flotilla_base::integer::{format_integer, parse_integer};
use flotilla_model::Type;
use flotilla_protocol::command::{Command, Id, LaterId, later_id};
use flotilla_protocol::resp::Reply;

/// Executes a string command.
pub(crate) fn dispatch(txn: &mut Txn<'_>, command: &Command) -> CommandResult {
    let (args, name) = (&command.args[..], command.spec.name);
    match command.spec.id {
        Id::Get => get(txn, args),
        Id::Set => set::set(txn, args),
        Id::Mget => mget(txn, args),
        Id::Mset => mset(txn, args),
        Id::GetSet => getset(txn, args),
        Id::GetDel => getdel(txn, args),
        Id::GetEx => set::getex(txn, args),
        Id::SetNx => setnx(txn, args),
        Id::SetEx => set::setex(txn, args, set::Unit::Seconds, name),
        Id::PsetEx => set::setex(txn, args, set::Unit::Milliseconds, name),
        Id::Append => append(txn, args),
        Id::StrLen => strlen(txn, args),
        Id::Incr => incr(txn, args, 1),
        Id::Decr => incr(txn, args, -1),
        Id::IncrBy => incrby(txn, args),
        Id::DecrBy => decrby(txn, args),
        Id::Cas => compare::cas(txn, args),
        Id::Cad => compare::cad(txn, args),
        Id::DelIfEq => compare::delifeq(txn, args),
        Id::DelEx => compare::delex(txn, args),
        Id::IncrByFloat => floats::incrbyfloat(txn, args),
        Id::GetRange | Id::Substr => ranges::getrange(txn, args),
        Id::SetRange => ranges::setrange(txn, args),
        Id::Lcs => lcs::lcs(txn, args),
        Id::MsetNx if later_id(command.spec) == Some(LaterId::MsetEx) => set::msetex(txn, args),
        Id::MsetNx => msetnx(txn, args),
        _ => Err(no_handler(command)),
    }
}

fn check_type(key: &Key) -> Result<(), Stop> {
    match key.ty {
        None | Some(Type::String) => Ok(()),
        Some(_) => Err(Stop::wrong_type()),
    }
}

/// The value of a string key, or none; another type is an error.
pub(crate) fn value_of(txn: &Txn<'_>, key: &Key) -> Result<Option<Bytes>, Stop> {
    check_type(key)?;
    Ok(txn.string(key)?)
}

/// The same for its length, which does not read a large value.
pub(crate) fn len_of(key: &Key) -> Result<Option<usize>, Stop> {
    check_type(key)?;
    Ok(key.string_len())
}

/// Replaces whatever the key holds by a string without an expiry.
pub(crate) fn replace(txn: &mut Txn<'_>, key: &mut Key, value: &Bytes) {
    txn.overwrite_with_string(key, value.clone());
}

pub(crate) fn get(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let key = txn.load(&args[1])?;
    Ok(Reply::bulk_or_null(value_of(txn, &key)?))
}

pub(crate) fn mget(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let value = |name| Ok(Reply::bulk_or_null(txn.string(&txn.load(name)?)?));
    collection::array(args[1..].iter().map(value))
}

pub(crate) fn mset(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    if args.len().is_multiple_of(2) {
        return Err(Stop::arity("mset"));
    }
    for [name, value] in args[1..].as_chunks().0 {
        let mut key = txn.load(name)?;
        replace(txn, &mut key, value);
        txn.save(key);
    }
    Ok(Reply::Ok)
}

pub(crate) fn getset(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let mut key = txn.load(&args[1])?;
    let old = value_of(txn, &key)?;
    replace(txn, &mut key, &args[2]);
    txn.save(key);
    Ok(Reply::bulk_or_null(old))
}

pub(crate) fn getdel(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let key = txn.load(&args[1])?;
    let old = value_of(txn, &key)?;
    if old.is_some() {
        txn.delete(key);
    }
    Ok(Reply::bulk_or_null(old))
}

pub(crate) fn setnx(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let mut key = txn.load(&args[1])?;
    if key.ty.is_some() {
        return Ok(Reply::Int(0));
    }
    replace(txn, &mut key, &args[2]);
    txn.save(key);
    Ok(Reply::Int(1))
}

pub(crate) fn append(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let key = txn.load(&args[1])?;
    let old = len_of(&key)?.unwrap_or(0);
    let len = old + args[2].len();
    if len > VALUE_BYTES_MAX {
        return Err(Stop::too_long());
    }
    txn.edit_string(key, len, [(old, &args[2][..])])?;
    Ok(Reply::Int(len as i64))
}

pub(crate) fn strlen(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let key = txn.load(&args[1])?;
    Ok(Reply::Int(len_of(&key)?.unwrap_or(0) as i64))
}

pub(crate) fn incr(txn: &mut Txn<'_>, args: &[Bytes], amount: i64) -> CommandResult {
    let mut key = txn.load(&args[1])?;
    check_type(&key)?;
    let old = match key.string_or_summary() {
        Some(value) => parse_integer(&value).ok_or_else(Stop::not_an_integer)?,
        None => 0,
    };
    let new = old.checked_add(amount).ok_or_else(Stop::overflow)?;
    txn.claim(&mut key, Type::String);
    txn.add_to_string(&mut key, amount, format_integer(new));
    txn.save(key);
    Ok(Reply::Int(new))
}

pub(crate) fn incrby(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let amount = integer(&args[2])?;
    incr(txn, args, amount)
}

pub(crate) fn decrby(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let amount = integer(&args[2])?.checked_neg().ok_or_else(Stop::decrement_overflow)?;
    incr(txn, args, amount)
}

/// Sets all keys, or none if any of them exists.
pub(crate) fn msetnx(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    if args.len().is_multiple_of(2) {
        return Err(Stop::arity("msetnx"));
    }
    for [name, _] in args[1..].as_chunks().0 {
        if txn.load(name)?.ty.is_some() {
            return Ok(Reply::Int(0));
        }
    }
    mset(txn, args)?;
    Ok(Reply::Int(1))
}
