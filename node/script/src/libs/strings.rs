//! The string functions that replace Lua's own, because those could run for any length of time.
//! The prelude builds `gmatch`, and `gsub` with a table or a function, on `search`.

use super::pattern::{Capture, Matcher};
use crate::heap::{append, reserve_buffer};
use crate::limits::{BUFFER_BYTES_MAX, Budget, Stop};
use crate::native::{Call, Module, Native, Shared};
use mlua::{Lua, MultiValue, Table, Value};
use std::ops::Range;
use std::sync::Arc;

pub(super) fn open(lua: &Lua, shared: &Arc<Shared>) -> mlua::Result<Table> {
    let module = Module::new(lua, shared)?;
    module.define("find", find)?;
    module.define("match", first_match)?;
    module.define("search", search)?;
    module.define("gsub", gsub)?;
    module.define("rep", rep)?;
    Ok(module.table)
}

fn number(offset: usize) -> Value {
    Value::Number(offset as f64)
}

fn nil() -> MultiValue {
    MultiValue::from_vec(vec![Value::Nil])
}

/// The offset for the third argument, a position that counts from 1 or from the end.
fn start(call: &Call<'_>, length: usize) -> Native<usize> {
    let (position, length) = (call.integer_or(2, 1)?, length as i64);
    let offset = if position < 0 { length + position } else { position - 1 };
    Ok(offset.clamp(0, length) as usize)
}

/// `values` and then the captures, or the `whole` match if there are none.
fn with_captures(
    call: &Call<'_>,
    mut values: Vec<Value>,
    (text, matcher): (&[u8], &Matcher<'_>),
    whole: Option<Range<usize>>,
) -> Native<MultiValue> {
    let whole = whole.filter(|_| matcher.captures().is_empty()).map(Capture::Text);
    for capture in matcher.captures().iter().chain(&whole) {
        values.push(match capture {
            Capture::Text(range) => call.string(&text[range.clone()])?,
            Capture::Position(offset) => number(offset + 1),
        });
    }
    Ok(MultiValue::from_vec(values))
}

fn find(call: &Call<'_>) -> Native<MultiValue> {
    let (text, pattern) = (call.bytes(0)?, call.bytes(1)?);
    let from = start(call, text.len())?;
    let mut matcher = Matcher::new(&text, &pattern, true, call.budget());
    let is_plain = !matches!(call.value(3), Value::Nil | Value::Boolean(false))
        || !pattern.iter().any(|byte| b"^$*+?.([%-".contains(byte));
    let found = match is_plain {
        true => find_plain(&text, &pattern, from, call.budget())?,
        false => matcher.search(from)?,
    };
    let Some(found) = found else { return Ok(nil()) };
    let positions = vec![number(found.start + 1), number(found.end)];
    with_captures(call, positions, (&text, &matcher), None)
}

fn find_plain(
    text: &[u8],
    needle: &[u8],
    from: usize,
    budget: &Budget,
) -> Result<Option<Range<usize>>, Stop> {
    if needle.is_empty() {
        return Ok(Some(from..from));
    }
    budget.spend(text.len() - from)?;
    for (offset, window) in text[from..].windows(needle.len()).enumerate() {
        if window[0] == needle[0] {
            budget.spend(needle.len())?;
            if window == needle {
                return Ok(Some(from + offset..from + offset + needle.len()));
            }
        }
    }
    Ok(None)
}

fn first_match(call: &Call<'_>) -> Native<MultiValue> {
    let (text, pattern) = (call.bytes(0)?, call.bytes(1)?);
    let mut matcher = Matcher::new(&text, &pattern, true, call.budget());
    match matcher.search(start(call, text.len())?)? {
        Some(found) => with_captures(call, Vec::new(), (&text, &matcher), Some(found)),
        None => Ok(nil()),
    }
}

/// Takes a text, a pattern, an offset, and whether `^` anchors. Returns the offsets of the next
/// match and its captures.
fn search(call: &Call<'_>) -> Native<MultiValue> {
    let (text, pattern) = (call.bytes(0)?, call.bytes(1)?);
    let may_anchor = matches!(call.value(3), Value::Boolean(true));
    let mut matcher = Matcher::new(&text, &pattern, may_anchor, call.budget());
    let Some(found) = matcher.search(call.number(2)? as usize)? else { return Ok(nil()) };
    let offsets = vec![number(found.start), number(found.end)];
    with_captures(call, offsets, (&text, &matcher), Some(found))
}

/// `gsub` with a string as the replacement.
fn gsub(call: &Call<'_>) -> Native<(Value, Value)> {
    let (text, pattern) = (call.bytes(0)?, call.bytes(1)?);
    if !matches!(call.value(2), Value::String(_) | Value::Integer(_) | Value::Number(_)) {
        return Err(call.bad(2, "string/function/table expected"));
    }
    let (template, count_max) = (call.bytes(2)?, call.integer_or(3, i64::MAX)?);
    let mut matcher = Matcher::new(&text, &pattern, true, call.budget());
    let (mut out, mut count, mut from, mut copied) = (Vec::new(), 0, 0, 0);
    while (count as i64) < count_max {
        let Some(found) = matcher.search(from)? else { break };
        call.budget().spend(1 + template.len())?;
        append(&mut out, &text[copied..found.start])?;
        expand(&mut out, &template, (&text, &matcher), &found)?;
        count += 1;
        (copied, from) = (found.end, found.end + usize::from(found.is_empty()));
        if matcher.is_anchored() {
            break;
        }
    }
    append(&mut out, &text[copied..])?;
    Ok((call.string(out)?, number(count)))
}

/// Appends a replacement, in which `%0` to `%9` stand for the match and its captures.
fn expand(
    out: &mut Vec<u8>,
    template: &[u8],
    (text, matcher): (&[u8], &Matcher<'_>),
    found: &Range<usize>,
) -> Native<()> {
    let mut bytes = template.iter().copied();
    while let Some(byte) = bytes.next() {
        let escaped = (byte == b'%').then(|| bytes.next().unwrap_or(0));
        let Some(digit @ b'0'..=b'9') = escaped else {
            append(out, &[escaped.unwrap_or(byte)])?;
            continue;
        };
        let capture = match usize::from(digit - b'0') {
            0 => Capture::Text(found.clone()),
            1 if matcher.captures().is_empty() => Capture::Text(found.clone()),
            number => matcher.captures().get(number - 1).ok_or("invalid capture index")?.clone(),
        };
        match capture {
            Capture::Text(range) => append(out, &text[range])?,
            Capture::Position(offset) => append(out, (offset + 1).to_string().as_bytes())?,
        }
    }
    Ok(())
}

fn rep(call: &Call<'_>) -> Native<Value> {
    let (text, count) = (call.bytes(0)?, call.number(1)? as usize);
    let bytes = text.len().saturating_mul(count);
    if bytes > BUFFER_BYTES_MAX {
        return Err(Stop::Memory.into());
    }
    reserve_buffer(bytes)?;
    call.budget().spend(bytes)?;
    call.string(text.repeat(if bytes == 0 { 0 } else { count }))
}
