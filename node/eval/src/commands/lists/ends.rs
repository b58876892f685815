//! List pushes, pops and moves.

use super::{Side, edge, load, load_to_write};
use crate::commands::shared::args::{CommandResult, Stop};
use crate::commands::shared::blocking::{keys_before_timeout, timeout};
use crate::commands::shared::collection::{Budget, first_existing, mpop, positive};
use crate::txn::{Key, Txn};
use bytes::Bytes;
use flotilla_model::Type;
use flotilla_model::keys::order::Span;
use flotilla_model::types::list::position;
use flotilla_protocol::resp::Reply;

/// Pushes the values one at a time onto one end of a list.
fn put(txn: &mut Txn<'_>, key: &mut Key, side: Side, values: &[Bytes]) -> Result<(), Stop> {
    let mut last = match key.ty {
        Some(_) => edge(txn, key, side)?,
        None => None,
    };
    txn.claim(key, Type::List);
    for value in values {
        let position = match side {
            Side::Left => position::before(last.as_deref(), txn.own_stamp()),
            Side::Right => position::after(last.as_deref(), txn.own_stamp()),
        };
        // The position is beyond all elements, and in a synced namespace no other command had it.
        txn.add_element(key, &position, value.clone())?;
        last = Some(position);
    }
    Ok(())
}

/// LPUSH and RPUSH, or LPUSHX and RPUSHX if the key must exist.
pub(crate) fn push(
    txn: &mut Txn<'_>,
    args: &[Bytes],
    side: Side,
    must_exist: bool,
) -> CommandResult {
    let mut key = load_to_write(txn, &args[1])?;
    if must_exist && key.ty.is_none() {
        return Ok(Reply::Int(0));
    }
    put(txn, &mut key, side, &args[2..])?;
    let len = txn.count_to_keep(&mut key)?;
    txn.save(key);
    Ok(Reply::Int(len as i64))
}

/// Pops up to `count` elements from one end of a visible list. The caller saves the key.
fn take(txn: &mut Txn<'_>, key: &mut Key, side: Side, count: u64) -> Result<Vec<Bytes>, Stop> {
    let (mut taken, mut budget) = (Vec::new(), Budget::write(key));
    let mut reply = Budget::reply();
    let count = usize::try_from(count).unwrap_or(usize::MAX);
    for entry in txn.in_order(key, &Span::ALL, side == Side::Right).take(count) {
        let position = entry?.place;
        let value = txn.field(key, &position)?.unwrap_or_default();
        budget.take(position.len())?;
        reply.take(value.len())?;
        taken.push((position, value));
    }
    let mut values = Vec::with_capacity(taken.len());
    for (position, value) in taken {
        txn.remove_field(key, &position)?;
        values.push(value);
    }
    Ok(values)
}

/// LPOP and RPOP.
pub(crate) fn pop(txn: &mut Txn<'_>, args: &[Bytes], side: Side, name: &str) -> CommandResult {
    if args.len() > 3 {
        return Err(Stop::arity(name));
    }
    let count = args.get(2).map(|count| positive(count)).transpose()?;
    let mut key = load_to_write(txn, &args[1])?;
    if key.ty.is_none() {
        return Ok(count.map_or(Reply::Null, |_| Reply::NullArray));
    }
    let values = take(txn, &mut key, side, count.unwrap_or(1))?;
    if !values.is_empty() {
        txn.save_or_drop(key)?;
    }
    Ok(match count {
        None => Reply::bulk_or_null(values.into_iter().next()),
        Some(_) => Reply::bulks(values),
    })
}

/// Pops up to `count` elements from the first key that exists. Returns its name and the elements.
fn take_of_first<'n>(
    txn: &mut Txn<'_>,
    names: &'n [Bytes],
    side: Side,
    count: u64,
) -> Result<Option<(&'n Bytes, Vec<Bytes>)>, Stop> {
    let Some((name, mut key)) = first_existing(txn, names, Type::List)? else { return Ok(None) };
    let values = take(txn, &mut key, side, count)?;
    txn.save_or_drop(key)?;
    Ok(Some((name, values)))
}

/// LMPOP, or BLMPOP if `max_wait` is given. `args` starts at the number of keys.
pub(crate) fn lmpop(txn: &mut Txn<'_>, args: &[Bytes], max_wait: Option<&Bytes>) -> CommandResult {
    let (names, side, count) = mpop(args, max_wait, Side::parse)?;
    Ok(match take_of_first(txn, names, side, count)? {
        Some((name, values)) => Reply::Array(vec![Reply::Bulk(name.clone()), Reply::bulks(values)]),
        None => Reply::NullArray,
    })
}

/// BLPOP and BRPOP.
pub(crate) fn blpop(txn: &mut Txn<'_>, args: &[Bytes], side: Side) -> CommandResult {
    let names = keys_before_timeout(&args[1..])?;
    Ok(match take_of_first(txn, names, side, 1)? {
        Some((name, values)) => Reply::bulks(std::iter::once(name.clone()).chain(values)),
        None => Reply::NullArray,
    })
}

/// LMOVE, and BLMOVE if it has a timeout.
pub(crate) fn lmove(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let (from, to) = (Side::parse(&args[3])?, Side::parse(&args[4])?);
    if let Some(max_wait) = args.get(5) {
        timeout(max_wait)?;
    }
    move_one(txn, &args[1], &args[2], from, to)
}

/// RPOPLPUSH, and BRPOPLPUSH if it has a timeout.
pub(crate) fn rpoplpush(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    if let Some(max_wait) = args.get(3) {
        timeout(max_wait)?;
    }
    move_one(txn, &args[1], &args[2], Side::Right, Side::Left)
}

fn move_one(txn: &mut Txn<'_>, from: &Bytes, to: &Bytes, out: Side, into: Side) -> CommandResult {
    let mut source = load_to_write(txn, from)?;
    if source.ty.is_none() {
        return Ok(Reply::Null);
    }
    load(txn, to)?; // report a wrong type before anything is written
    let values = take(txn, &mut source, out, 1)?;
    if from == to {
        put(txn, &mut source, into, &values)?;
        txn.save(source);
    } else {
        txn.save_or_drop(source)?;
        let mut target = load_to_write(txn, to)?;
        put(txn, &mut target, into, &values)?;
        txn.save(target);
    }
    Ok(Reply::bulk_or_null(values.into_iter().next()))
}
