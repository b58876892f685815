//! HSCAN, SSCAN and ZSCAN: pages of one key's elements. Each page resumes after the last name of
//! the previous one; see `scan_cursors`.

use super::scan::cursor_of;
use crate::commands::shared::args::{CommandResult, Stop, integer, is};
use crate::commands::shared::collection;
use crate::txn::scan_cursors::cursor_at;
use crate::txn::{Key, Txn};
use bytes::Bytes;
use flotilla_model::keys::order::Span;
use flotilla_model::types::sorted_set::score_of;
use flotilla_model::{Type, keys};
use flotilla_protocol::command::glob_matches;
use flotilla_protocol::resp::{Reply, format_double};
use std::io;

/// The default of COUNT.
const COUNT_DEFAULT: usize = 10;
/// The minimum page size, so that a small key is returned in one call.
const STEP_ITEMS_MIN: usize = 1024;
/// A page ends with the element that takes it over this size.
const STEP_BYTES_MAX: usize = 16 << 20;
/// The most rows that a page visits per requested element. Tombstones that await garbage collection
/// are rows too.
const ROWS_PER_ITEM: usize = 16;

/// MATCH, COUNT, and whether NOVALUES is given.
fn options(args: &[Bytes], ty: Type) -> Result<(Option<&Bytes>, usize, bool), Stop> {
    let (mut pattern, mut count, mut no_values) = (None, COUNT_DEFAULT, false);
    let mut words = args.iter();
    while let Some(word) = words.next() {
        if is(word, "NOVALUES") {
            if ty != Type::Hash {
                return Err(Stop::error(
                    "ERR NOVALUES option can only be used in HSCAN".to_owned(),
                ));
            }
            no_values = true;
            continue;
        }
        let value = words.next().ok_or_else(Stop::syntax)?;
        if is(word, "COUNT") {
            let given = usize::try_from(integer(value)?).ok();
            count = given.filter(|count| *count > 0).ok_or_else(Stop::syntax)?;
        } else if is(word, "MATCH") {
            pattern = Some(value);
        } else {
            return Err(Stop::syntax());
        }
    }
    Ok((pattern, count, no_values))
}

/// Returns one page of the elements of a key of type `ty`.
pub(crate) fn element_scan(txn: &mut Txn<'_>, args: &[Bytes], ty: Type) -> CommandResult {
    let cursor = cursor_of(&args[2])?;
    let key = collection::load(txn, &args[1], ty)?;
    if key.ty.is_none() {
        return Ok(step(0, Vec::new()));
    }
    let (pattern, count, no_values) = options(&args[3..], ty)?;
    let after = if cursor == 0 { None } else { resume(txn, &key, cursor)? };
    let (fields, next) = read_on(txn, &key, after, count.max(STEP_ITEMS_MIN))?;
    let wanted = |name: &[u8]| pattern.is_none_or(|pattern| glob_matches(pattern, name, false));
    let found = fields.into_iter().filter(|(name, _)| wanted(name));
    Ok(step(
        next,
        match ty {
            Type::Set => {
                let mut members: Vec<Bytes> = found.map(|(name, _)| name).collect();
                crate::commands::sets::sort_if_integers(&mut members);
                members
            }
            _ if no_values => found.map(|(name, _)| name).collect(),
            Type::SortedSet => found.flat_map(|(name, value)| [name, score(&value)]).collect(),
            Type::String | Type::Hash | Type::List | Type::Stream => {
                found.flat_map(|(name, value)| [name, value]).collect()
            }
        },
    ))
}

/// The element name that a cursor stands for; `None` if the scan must restart.
fn resume(txn: &Txn<'_>, key: &Key, cursor: u64) -> io::Result<Option<Bytes>> {
    let remembered = txn.marks.and_then(|marks| marks.name(&key.name, cursor));
    if remembered.is_some() {
        return Ok(remembered);
    }
    for row in txn.element_rows(key, Span::ALL, false) {
        let (name, _) = row?;
        if cursor_at(&key.name, &name) == cursor {
            return Ok(Some(name));
        }
    }
    Ok(None)
}

type Fields = Vec<(Bytes, Bytes)>;

/// Returns about `count` visible elements after a name, and the next cursor (0 at the end).
fn read_on(
    txn: &Txn<'_>,
    key: &Key,
    after: Option<Bytes>,
    count: usize,
) -> io::Result<(Fields, u64)> {
    let start = after.map_or_else(Bytes::new, |name| keys::behind(&name));
    let (mut fields, mut bytes) = (Vec::new(), 0);
    let (mut rows, most) = (0, count.saturating_mul(ROWS_PER_ITEM));
    let mut last: Option<Bytes> = None;
    for row in txn.element_rows(key, Span { start, end: None }, false) {
        let full = fields.len() >= count || bytes >= STEP_BYTES_MAX || rows >= most;
        if let Some(last) = last.as_ref().filter(|_| full) {
            let cursor = cursor_at(&key.name, last);
            if let Some(marks) = txn.marks {
                marks.put(cursor, last);
            }
            return Ok((fields, cursor));
        }
        let (name, value) = row?;
        rows += 1;
        last = Some(name.clone());
        if let Some(value) = value {
            bytes += 2 * size_of::<Reply>() + name.len() + value.len();
            fields.push((name, value));
        }
    }
    Ok((fields, 0))
}

/// A score as text, also in RESP3.
fn score(value: &[u8]) -> Bytes {
    Bytes::from(score_of(value).map_or_else(String::new, format_double))
}

/// The reply: the next cursor (0 at the end) and the elements.
fn step(next: u64, found: Vec<Bytes>) -> Reply {
    Reply::Array(vec![Reply::bulk(next.to_string()), Reply::bulks(found)])
}
