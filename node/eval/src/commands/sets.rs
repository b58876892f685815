//! Set commands. A member is an element with an empty value.
//!
//! Unions, intersections and differences are streaming merges of sorted members; see `set_algebra`.

use super::shared::args::{CommandResult, Stop, integer, is};
use super::shared::collection::{self, Budget, load, load_to_write, positive};
use super::shared::sample::Sample;
use super::shared::set_algebra::{Algebra, Streams};
use super::shared::stepwise;
use crate::commands::keys::element_scan;
use crate::commands::shared::args::no_handler;
use crate::txn::{Key, Txn};
use bytes::Bytes;
use flotilla_base::integer::parse_integer;
use flotilla_model::Type;
use flotilla_protocol::command::{Command, Id};
use flotilla_protocol::resp::Reply;

/// The default of Redis' `set-max-intset-entries`.
const INTSET_MEMBERS_MAX: usize = 512;

/// Executes a set command.
pub(crate) fn dispatch(txn: &mut Txn<'_>, command: &Command) -> CommandResult {
    let args = &command.args[..];
    match command.spec.id {
        Id::Sadd => sadd(txn, args),
        Id::Srem => collection::remove_named(txn, args, Type::Set),
        Id::Smembers | Id::Sinter => algebra(txn, &args[1..], Algebra::Inter),
        Id::SisMember => collection::reply_contains(txn, args, Type::Set),
        Id::SmisMember => smismember(txn, args),
        Id::Scard => collection::reply_size(txn, args, Type::Set),
        Id::Smove => smove(txn, args),
        Id::Spop => spop(txn, args),
        Id::SrandMember => srandmember(txn, args),
        Id::Sscan => element_scan::element_scan(txn, args, Type::Set),
        Id::SinterCard => sintercard(txn, args),
        Id::SinterStore => store(txn, args, Algebra::Inter),
        Id::Sunion => algebra(txn, &args[1..], Algebra::Union),
        Id::SunionStore => store(txn, args, Algebra::Union),
        Id::Sdiff => algebra(txn, &args[1..], Algebra::Diff),
        Id::SdiffStore => store(txn, args, Algebra::Diff),
        _ => Err(no_handler(command)),
    }
}

pub(crate) fn sadd(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let mut key = load_to_write(txn, &args[1], Type::Set)?;
    txn.claim(&mut key, Type::Set);
    let mut added = 0;
    for member in &args[2..] {
        added += i64::from(txn.set_field(&mut key, member, Bytes::new())?);
    }
    txn.save(key);
    Ok(Reply::Int(added))
}

pub(crate) fn smismember(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let key = load(txn, &args[1], Type::Set)?;
    let is_member = |member: &Bytes| Ok(Reply::Int(i64::from(txn.field(&key, member)?.is_some())));
    collection::array(args[2..].iter().map(is_member))
}

pub(crate) fn smove(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let (from, to, member) = (&args[1], &args[2], &args[3]);
    let mut source = txn.load(from)?;
    if source.ty.is_none() {
        return Ok(Reply::Int(0));
    }
    source = load_to_write(txn, from, Type::Set)?;
    let mut target = load_to_write(txn, to, Type::Set)?;
    if txn.field(&source, member)?.is_none() {
        return Ok(Reply::Int(0));
    }
    if from == to {
        return Ok(Reply::Int(1));
    }
    txn.remove_field(&mut source, member)?;
    txn.save_or_drop(source)?;
    txn.claim(&mut target, Type::Set);
    txn.set_field(&mut target, member, Bytes::new())?;
    txn.save(target);
    Ok(Reply::Int(1))
}

pub(crate) fn spop(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    if args.len() > 3 {
        return Err(Stop::syntax());
    }
    let count = args.get(2).map(|count| positive(count)).transpose()?;
    let key = load_to_write(txn, &args[1], Type::Set)?;
    if key.ty.is_none() {
        return Ok(count.map_or(Reply::Null, |_| Reply::Set(Vec::new())));
    }
    let mut sample = Sample::new(txn, &key);
    let popped = sample.distinct(txn, &key, count.unwrap_or(1), Budget::write(&key))?;
    collection::remove(txn, key, popped.iter().map(|(member, _)| member))?;
    let mut members = popped.into_iter().map(|(member, _)| Reply::Bulk(member));
    Ok(match count {
        None => members.next().unwrap_or(Reply::Null),
        Some(_) => Reply::Set(members.collect()),
    })
}

pub(crate) fn srandmember(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    if args.len() > 3 {
        return Err(Stop::syntax());
    }
    let count = args.get(2).map(|count| integer(count)).transpose()?;
    if count == Some(i64::MIN) {
        return Err(Stop::not_between(-i64::MAX, i64::MAX));
    }
    let key = load(txn, &args[1], Type::Set)?;
    if key.ty.is_none() {
        return Ok(count.map_or(Reply::Null, |_| Reply::Array(Vec::new())));
    }
    let mut sample = Sample::new(txn, &key);
    let picked = match count {
        Some(count) if count < 0 => {
            sample.with_repeats(txn, &key, count.unsigned_abs(), Budget::reply())?
        }
        _ => sample.distinct(txn, &key, count.unwrap_or(1) as u64, Budget::reply())?,
    };
    let mut members = picked.into_iter().map(|(member, _)| Reply::Bulk(member));
    Ok(match count {
        None => members.next().unwrap_or(Reply::Null),
        Some(_) => Reply::Array(members.collect()),
    })
}

/// Loads all named sets, so that a wrong type in any of them is reported.
fn load_all(txn: &mut Txn<'_>, names: &[Bytes]) -> Result<Vec<Key>, Stop> {
    names.iter().map(|name| load(txn, name, Type::Set)).collect()
}

/// SMEMBERS, SINTER, SUNION and SDIFF.
pub(crate) fn algebra(txn: &mut Txn<'_>, names: &[Bytes], algebra: Algebra) -> CommandResult {
    let keys = load_all(txn, names)?;
    let (mut members, mut budget) = (Vec::new(), Budget::reply());
    for member in Streams::new(txn, &keys, algebra)? {
        let member = member?;
        budget.take(member.len())?;
        members.push(member);
    }
    sort_if_integers(&mut members);
    Ok(Reply::Set(members.into_iter().map(Reply::Bulk).collect()))
}

/// Sorts a small set of integers by value, as Redis returns it. Applications rely on that order.
pub(crate) fn sort_if_integers(members: &mut [Bytes]) {
    let is_integer = |member: &Bytes| parse_integer(member).is_some();
    if members.len() <= INTSET_MEMBERS_MAX && members.iter().all(is_integer) {
        members.sort_by_cached_key(|member| parse_integer(member));
    }
}

/// SINTERSTORE, SUNIONSTORE and SDIFFSTORE: the target first, then the sources.
pub(crate) fn store(txn: &mut Txn<'_>, args: &[Bytes], algebra: Algebra) -> CommandResult {
    let keys = load_all(txn, &args[2..])?;
    let target = txn.load(&args[1])?;
    if !stepwise::reads_much(txn, &keys, algebra) {
        match elements(txn, &keys, algebra, Budget::inline(txn, &target)) {
            Err(Stop::Reply(_)) if txn.takes_steps() => {}
            members => return collection::store(txn, target, Type::Set, members?),
        }
    }
    stepwise::store(txn, (target, Type::Set), &keys, stepwise::combining(algebra, |_| Bytes::new()))
}

/// The elements of the result of a set operation.
fn elements(
    txn: &Txn<'_>,
    keys: &[Key],
    algebra: Algebra,
    mut budget: Budget,
) -> Result<Vec<(Bytes, Bytes)>, Stop> {
    let mut members = Vec::new();
    for member in Streams::new(txn, keys, algebra)? {
        let member = member?;
        budget.take(member.len())?;
        members.push((member, Bytes::new()));
    }
    Ok(members)
}

pub(crate) fn sintercard(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let error = |line: &str| Err(Stop::error(line.to_owned()));
    let Ok(count @ 1..) = integer(&args[1]) else {
        return error("ERR numkeys should be greater than 0");
    };
    let options = usize::try_from(count).ok().and_then(|count| args.get(2 + count..));
    let Some(mut options) = options else {
        return error("ERR Number of keys can't be greater than number of args");
    };
    let names = &args[2..args.len() - options.len()];
    let mut limit = 0;
    while let [option, rest @ ..] = options {
        let [value, rest @ ..] = rest else { return Err(Stop::syntax()) };
        if !is(option, "limit") {
            return Err(Stop::syntax());
        }
        limit = match integer(value) {
            Ok(limit @ 0..) => limit,
            _ => return error("ERR LIMIT can't be negative"),
        };
        options = rest;
    }
    let keys = load_all(txn, names)?;
    let most = if limit == 0 { usize::MAX } else { limit as usize };
    let mut found = 0;
    for member in Streams::new(txn, &keys, Algebra::Inter)?.take(most) {
        member?;
        found += 1;
    }
    Ok(Reply::Int(found))
}
