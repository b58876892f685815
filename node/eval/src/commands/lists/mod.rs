//! List commands. An element's name is its position (`types::list`). The order index finds the
//! elements at either end or at a given index without reading element rows.

mod edit;
mod ends;
mod find;
mod steps;

pub(crate) use edit::{linsert, lrem, lset, ltrim};
pub(crate) use ends::{blpop, lmove, lmpop, pop, push, rpoplpush};
pub(crate) use find::{lindex, lpos, lrange};

use super::shared::args::{CommandResult, Stop, is};
use super::shared::collection;
use crate::commands::shared::args::no_handler;
use crate::txn::{Key, Txn};
use bytes::Bytes;
use flotilla_model::keys::order::Span;
use flotilla_model::{Type, keys};
use flotilla_protocol::command::{Command, Id};
use std::io;

/// After this many consecutive tombstones, the next element is looked up in the order index.
const REMOVED_WALK_MAX: u32 = 32;

/// The position of an element, and its value.
type Element = (Bytes, Bytes);

/// An end of a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Side {
    Left,
    Right,
}

impl Side {
    fn parse(word: &[u8]) -> Result<Side, Stop> {
        match () {
            () if is(word, "LEFT") => Ok(Side::Left),
            () if is(word, "RIGHT") => Ok(Side::Right),
            () => Err(Stop::syntax()),
        }
    }
}

/// Executes a list command.
pub(crate) fn dispatch(txn: &mut Txn<'_>, command: &Command) -> CommandResult {
    let (args, name) = (&command.args[..], command.spec.name);
    match command.spec.id {
        Id::Lpush => push(txn, args, Side::Left, false),
        Id::Rpush => push(txn, args, Side::Right, false),
        Id::LpushX => push(txn, args, Side::Left, true),
        Id::RpushX => push(txn, args, Side::Right, true),
        Id::Lpop => pop(txn, args, Side::Left, name),
        Id::Rpop => pop(txn, args, Side::Right, name),
        Id::Lmpop => lmpop(txn, &args[1..], None),
        Id::Lmove | Id::BlMove => lmove(txn, args),
        Id::RpopLpush | Id::BrpopLpush => rpoplpush(txn, args),
        Id::BlPop => blpop(txn, args, Side::Left),
        Id::BrPop => blpop(txn, args, Side::Right),
        Id::BlmPop => lmpop(txn, &args[2..], Some(&args[1])),
        Id::Llen => collection::reply_size(txn, args, Type::List),
        Id::Lindex => lindex(txn, args),
        Id::Lrange => lrange(txn, args),
        Id::Lpos => lpos(txn, args),
        Id::Lset => lset(txn, args),
        Id::Linsert => linsert(txn, args),
        Id::Lrem => lrem(txn, args),
        Id::Ltrim => ltrim(txn, args),
        _ => Err(no_handler(command)),
    }
}

fn load(txn: &mut Txn<'_>, name: &Bytes) -> Result<Key, Stop> {
    collection::load(txn, name, Type::List)
}

fn load_to_write(txn: &mut Txn<'_>, name: &Bytes) -> Result<Key, Stop> {
    collection::load_to_write(txn, name, Type::List)
}

/// The position at an end of a list.
fn edge(txn: &Txn<'_>, key: &Key, side: Side) -> io::Result<Option<Bytes>> {
    let entry = txn.in_order(key, &Span::ALL, side == Side::Right).next().transpose()?;
    Ok(entry.map(|entry| entry.place))
}

/// The position of an index, which counts from the end if it is negative.
fn position_at(txn: &Txn<'_>, key: &Key, index: i64) -> io::Result<Option<Bytes>> {
    let (rank, reverse) = if index < 0 { (!index as u64, true) } else { (index as u64, false) };
    let entry = txn.in_order_from(key, rank, reverse)?.next().transpose()?;
    Ok(entry.map(|entry| entry.place))
}

/// Elements from an index on, with their positions.
fn from_index<'t>(
    txn: &'t Txn<'_>,
    key: &'t Key,
    index: u64,
) -> io::Result<impl Iterator<Item = io::Result<Element>> + 't> {
    let first = txn.in_order_from(key, index, false)?.next().transpose()?;
    let span = first.map(|entry| Span { start: entry.place, end: None });
    Ok(span.into_iter().flat_map(|span| elements(txn, key, span, false)))
}

/// The elements of a visible list in a span, with their positions. Tombstones stay until all
/// clusters have seen them, so long runs of them are skipped through the order index, which has
/// only live elements.
fn elements<'t>(
    txn: &'t Txn<'_>,
    key: &'t Key,
    mut span: Span,
    reverse: bool,
) -> impl Iterator<Item = io::Result<Element>> + 't {
    let mut rows = txn.element_rows(key, span.clone(), reverse);
    let mut removed = 0;
    let mut next = move || -> io::Result<Option<Element>> {
        while let Some((position, value)) = rows.next().transpose()? {
            if let Some(value) = value {
                removed = 0;
                return Ok(Some((position, value)));
            }
            removed += 1;
            if removed < REMOVED_WALK_MAX {
                continue;
            }
            removed = 0;
            match reverse {
                true => span.end = Some(position),
                false => span.start = position,
            }
            let live = txn.in_order(key, &span, reverse).next().transpose()?;
            let Some(live) = live.map(|entry| entry.place) else { return Ok(None) };
            match reverse {
                true => span.end = Some(keys::behind(&live)),
                false => span.start = live,
            }
            rows = txn.element_rows(key, span.clone(), reverse);
        }
        Ok(None)
    };
    std::iter::from_fn(move || next().transpose())
}
