//! List commands that write at arbitrary positions.

use super::{elements, from_index, load_to_write, position_at, steps};
use crate::commands::shared::args::{CommandResult, Stop, integer, is};
use crate::commands::shared::collection::{self, Budget};
use crate::commands::shared::stepwise;
use crate::commands::zsets::places;
use crate::txn::{Key, Txn};
use bytes::Bytes;
use flotilla_model::keys::order::Span;
use flotilla_model::types::list::position;
use flotilla_model::{Type, keys};
use flotilla_protocol::resp::Reply;
use std::io;

pub(crate) fn lset(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let mut key = load_to_write(txn, &args[1])?;
    if key.ty.is_none() {
        return Err(Stop::error("ERR no such key".to_owned()));
    }
    let Some(position) = position_at(txn, &key, integer(&args[2])?)? else {
        return Err(Stop::error("ERR index out of range".to_owned()));
    };
    txn.claim(&mut key, Type::List);
    txn.set_field(&mut key, &position, args[3].clone())?;
    txn.save(key);
    Ok(Reply::Ok)
}

pub(crate) fn linsert(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let before = match () {
        () if is(&args[2], "BEFORE") => true,
        () if is(&args[2], "AFTER") => false,
        () => return Err(Stop::syntax()),
    };
    let mut key = load_to_write(txn, &args[1])?;
    if key.ty.is_none() {
        return Ok(Reply::Int(0));
    }
    let Some(pivot) = find(txn, &key, &args[3])? else { return Ok(Reply::Int(-1)) };
    let beside = match before {
        true => Span::before(pivot.clone()),
        false => Span { start: keys::behind(&pivot), end: None },
    };
    let neighbour = txn.in_order(&key, &beside, before).next().transpose()?;
    let crowded = || {
        Stop::error("ERR too many inserts between the same two elements: copy the list".to_owned())
    };
    let position = match (neighbour.map(|entry| entry.place), before, txn.own_stamp()) {
        (None, true, stamp) => position::before(Some(&pivot), stamp),
        (None, false, stamp) => position::after(Some(&pivot), stamp),
        (Some(left), true, stamp) => position::between(&left, &pivot, stamp).ok_or_else(crowded)?,
        (Some(right), false, stamp) => {
            position::between(&pivot, &right, stamp).ok_or_else(crowded)?
        }
    };
    txn.claim(&mut key, Type::List);
    txn.set_field(&mut key, &position, args[4].clone())?;
    let len = txn.count_to_keep(&mut key)?;
    txn.save(key);
    Ok(Reply::Int(len as i64))
}

/// The position of the first element with a value.
fn find(txn: &Txn<'_>, key: &Key, value: &Bytes) -> Result<Option<Bytes>, Stop> {
    for element in elements(txn, key, Span::ALL, false) {
        let (position, found) = element?;
        if found == *value {
            return Ok(Some(position));
        }
    }
    Ok(None)
}

pub(crate) fn lrem(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let count = integer(&args[2])?;
    let mut key = load_to_write(txn, &args[1])?;
    if key.ty.is_none() {
        return Ok(Reply::Int(0));
    }
    let most = if count == 0 { u64::MAX } else { count.unsigned_abs() };
    match matching(txn, &key, &args[3], most, count < 0) {
        Err(Stop::Reply(_)) if txn.takes_steps() => {}
        positions => return Ok(Reply::Int(collection::remove(txn, key, &positions?)?)),
    }
    let removed = stepwise::remove(txn, &mut key, Type::List, steps::removing(&args[3], count))?;
    txn.save(key);
    Ok(Reply::Int(removed as i64))
}

/// The positions of the first or last `most` elements with a value, if one entry can remove them.
fn matching(
    txn: &Txn<'_>,
    key: &Key,
    wanted: &Bytes,
    most: u64,
    reverse: bool,
) -> Result<Vec<Bytes>, Stop> {
    let (mut positions, mut budget) = (Vec::new(), Budget::inline(txn, key));
    for element in elements(txn, key, Span::ALL, reverse) {
        let (position, value) = element?;
        if value == *wanted {
            budget.take(position.len())?;
            positions.push(position);
        }
        if positions.len() as u64 == most {
            break;
        }
    }
    Ok(positions)
}

pub(crate) fn ltrim(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    match try_ltrim(txn, args) {
        // The number of positions may fit one entry although their bytes do not.
        Err(Stop::Reply(_)) if txn.force_steps() => try_ltrim(txn, args),
        outcome => outcome,
    }
}

fn try_ltrim(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let (start, stop) = (integer(&args[2])?, integer(&args[3])?);
    let mut key = load_to_write(txn, &args[1])?;
    if key.ty.is_none() {
        return Ok(Reply::Ok);
    }
    let count = txn.count(&key)?;
    let kept = places(start, stop, count);
    if !kept.is_empty() && txn.trims_by_range(count - (kept.end - kept.start)) {
        // The tail goes first, which leaves the indexes of the head as they are.
        for removed in [kept.end..count, 0..kept.start].into_iter().filter(|it| !it.is_empty()) {
            let [first, last] = [removed.start, removed.end - 1].map(|index| {
                let position = position_at(txn, &key, index as i64)?;
                position.ok_or_else(|| io::Error::other("a list is shorter than its count"))
            });
            txn.trim_range(&mut key, first?..=last?, removed.end - removed.start)?;
        }
        txn.save(key);
        return Ok(Reply::Ok);
    }
    let deletes =
        kept.is_empty() && (!txn.is_synced() || Budget::write(&key).check_count(count).is_err());
    let fits = Budget::inline(txn, &key).check_count(count - (kept.end - kept.start));
    if fits.is_err() && txn.takes_steps() && !deletes {
        let before = stepwise::span_of_ranks(txn, &key, 0..kept.start)?;
        let after = stepwise::span_of_ranks(txn, &key, kept.end..count)?;
        stepwise::remove(txn, &mut key, Type::List, steps::trimming(vec![before, after]))?;
        txn.save(key);
        return Ok(Reply::Ok);
    }
    if kept.is_empty() {
        return trim_to_nothing(txn, key, count);
    }
    fits?;
    let (mut positions, mut budget) = (Vec::new(), Budget::inline(txn, &key));
    for (from, many) in [(0, kept.start), (kept.end, count - kept.end)] {
        if many == 0 {
            continue;
        }
        for element in from_index(txn, &key, from)?.take(many as usize) {
            let (position, _) = element?;
            budget.take(position.len())?;
            positions.push(position);
        }
    }
    // The tail is removed from its end. Each removal looks for the preceding block of the order
    // index, and would otherwise step over all the blocks removed so far.
    let head = positions.len().min(kept.start as usize);
    positions[head..].reverse();
    collection::remove(txn, key, &positions)?;
    Ok(Reply::Ok)
}

/// In a synced namespace a key tombstone would also hide the pushes of other clusters that have not
/// arrived yet. It is used there only for a list that is too long to remove element by element.
fn trim_to_nothing(txn: &mut Txn<'_>, key: Key, count: u64) -> CommandResult {
    let (mut positions, mut budget) = (Vec::new(), Budget::write(&key));
    if txn.is_synced() && budget.check_count(count).is_ok() {
        for element in elements(txn, &key, Span::ALL, false) {
            let (position, _) = element?;
            if budget.take(position.len()).is_err() {
                break;
            }
            // A copy, so that the positions do not keep the rows in memory.
            positions.push(Bytes::copy_from_slice(&position));
        }
    }
    if positions.len() as u64 == count {
        collection::remove(txn, key, &positions)?;
    } else {
        txn.delete(key);
    }
    Ok(Reply::Ok)
}
