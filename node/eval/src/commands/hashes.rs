//! Hash commands.

mod expiry;
mod expiry_args;

use super::shared::args::{CommandResult, Stop, integer};
use super::shared::collection::{self, Budget};
use crate::commands::keys::element_scan;
use crate::commands::shared::randfield;
use crate::commands::strings::floats;
use crate::txn::{Key, Txn};
use bytes::Bytes;
use flotilla_base::integer::{format_integer, parse_integer};
use flotilla_model::Type;
use flotilla_protocol::command::{Command, Id};
use flotilla_protocol::resp::Reply;

/// Executes a hash command.
pub(crate) fn dispatch(txn: &mut Txn<'_>, command: &Command) -> CommandResult {
    let (args, name) = (&command.args[..], command.spec.name);
    match command.spec.id {
        Id::Hset => hset(txn, args, name),
        Id::HmSet => hset(txn, args, name),
        Id::HsetNx => hsetnx(txn, args),
        Id::Hget => hget(txn, args),
        Id::HmGet => hmget(txn, args),
        Id::HgetAll => hgetall(txn, args),
        Id::Hdel => collection::remove_named(txn, args, Type::Hash),
        Id::Hlen => collection::reply_size(txn, args, Type::Hash),
        Id::Hexists => collection::reply_contains(txn, args, Type::Hash),
        Id::HincrBy => hincrby(txn, args),
        Id::Hkeys => hkeys(txn, args),
        Id::Hvals => hvals(txn, args),
        Id::HstrLen => hstrlen(txn, args),
        Id::HrandField => randfield::rand_elements(txn, args, Type::Hash),
        Id::Hscan => element_scan::element_scan(txn, args, Type::Hash),
        Id::HincrByFloat => floats::hincrbyfloat(txn, args),
        _ => expiry::dispatch(txn, command),
    }
}

pub(crate) fn load(txn: &mut Txn<'_>, name: &Bytes) -> Result<Key, Stop> {
    collection::load(txn, name, Type::Hash)
}

pub(crate) fn load_to_write(txn: &mut Txn<'_>, name: &Bytes) -> Result<Key, Stop> {
    collection::load_to_write(txn, name, Type::Hash)
}

/// HSET and HMSET, which differ only in their reply.
pub(crate) fn hset(txn: &mut Txn<'_>, args: &[Bytes], name: &str) -> CommandResult {
    if !args.len().is_multiple_of(2) {
        return Err(Stop::arity(name));
    }
    let mut key = load_to_write(txn, &args[1])?;
    txn.claim(&mut key, Type::Hash);
    let mut created = 0;
    for [field, value] in args[2..].as_chunks().0 {
        created += i64::from(txn.set_field(&mut key, field, value.clone())?);
    }
    txn.save(key);
    Ok(if name == "hmset" { Reply::Ok } else { Reply::Int(created) })
}

pub(crate) fn hsetnx(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let mut key = load_to_write(txn, &args[1])?;
    if txn.field(&key, &args[2])?.is_some() {
        return Ok(Reply::Int(0));
    }
    txn.claim(&mut key, Type::Hash);
    txn.set_field(&mut key, &args[2], args[3].clone())?;
    txn.save(key);
    Ok(Reply::Int(1))
}

pub(crate) fn hget(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let key = load(txn, &args[1])?;
    Ok(Reply::bulk_or_null(txn.field(&key, &args[2])?))
}

pub(crate) fn hmget(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let key = load(txn, &args[1])?;
    collection::array(args[2..].iter().map(|name| txn.field(&key, name).map(Reply::bulk_or_null)))
}

pub(crate) fn hgetall(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let key = load(txn, &args[1])?;
    let (mut pairs, mut budget) = (Vec::new(), Budget::reply());
    for field in txn.fields(&key) {
        let (name, value) = field?;
        budget.take(name.len())?;
        budget.take(value.len())?;
        pairs.push((Reply::Bulk(name), Reply::Bulk(value)));
    }
    Ok(Reply::Map(pairs))
}

pub(crate) fn hkeys(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let key = load(txn, &args[1])?;
    collection::array(txn.fields(&key).map(|field| Ok(Reply::Bulk(field?.0))))
}

pub(crate) fn hvals(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let key = load(txn, &args[1])?;
    collection::array(txn.fields(&key).map(|field| Ok(Reply::Bulk(field?.1))))
}

pub(crate) fn hincrby(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let amount = integer(&args[3])?;
    let mut key = load_to_write(txn, &args[1])?;
    let old = match txn.field(&key, &args[2])? {
        Some(value) => parse_integer(&value).ok_or_else(Stop::hash_value_not_an_integer)?,
        None => 0,
    };
    let new = old.checked_add(amount).ok_or_else(Stop::overflow)?;
    txn.claim(&mut key, Type::Hash);
    txn.add_to_field(&mut key, &args[2], amount, format_integer(new))?;
    txn.save(key);
    Ok(Reply::Int(new))
}

pub(crate) fn hstrlen(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let key = load(txn, &args[1])?;
    Ok(Reply::Int(txn.field(&key, &args[2])?.map_or(0, |value| value.len() as i64)))
}
