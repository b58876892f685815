//! Reads MessagePack as Redis' `cmsgpack` does: without binary and extension types.

use super::tree::{Event, Sink};
use crate::native::Native;
use rmp::Marker;

/// The deepest nesting that is read.
const DEPTH_MAX: usize = 1000;

/// Reads one value from the start of `input`, and advances it.
pub(crate) fn parse(input: &mut &[u8], sink: Sink<'_>) -> Native<()> {
    // How many values each open array and map still has.
    let mut open: Vec<u64> = Vec::new();
    loop {
        if let Some(left) = open.last_mut() {
            *left -= 1;
        }
        let (event, children) = element(input)?;
        open.extend(children);
        if open.len() > DEPTH_MAX {
            return Err(format!("Input is nested more than {DEPTH_MAX} deep.").into());
        }
        sink(event)?;
        while open.pop_if(|left| *left == 0).is_some() {
            sink(Event::End)?;
        }
        if open.is_empty() {
            return Ok(());
        }
    }
}

/// A scalar, or the start of an array or a map with the number of values in it.
fn element<'a>(input: &mut &'a [u8]) -> Native<(Event<'a>, Option<u64>)> {
    let number = |number: f64| (Event::Number(number), None);
    let array = |count: u64| (Event::BeginArray, Some(count));
    let map = |count: u64| (Event::BeginMap, Some(2 * count));
    let string = |input: &mut &'a [u8], width| -> Native<_> {
        let length = unsigned(input, width)?;
        Ok((Event::String(take(input, length as usize)?), None))
    };
    Ok(match Marker::from_u8(take(input, 1)?[0]) {
        Marker::Null => (Event::Null, None),
        Marker::False => (Event::Bool(false), None),
        Marker::True => (Event::Bool(true), None),
        Marker::FixPos(value) => number(value.into()),
        Marker::FixNeg(value) => number(value.into()),
        Marker::U8 => number(unsigned(input, 1)? as f64),
        Marker::U16 => number(unsigned(input, 2)? as f64),
        Marker::U32 => number(unsigned(input, 4)? as f64),
        Marker::I8 => number((unsigned(input, 1)? as i8).into()),
        Marker::I16 => number((unsigned(input, 2)? as i16).into()),
        Marker::I32 => number((unsigned(input, 4)? as i32).into()),
        // Redis reads both as signed.
        Marker::I64 | Marker::U64 => number(unsigned(input, 8)? as i64 as f64),
        Marker::F32 => number(f32::from_bits(unsigned(input, 4)? as u32).into()),
        Marker::F64 => number(f64::from_bits(unsigned(input, 8)?)),
        Marker::FixStr(length) => (Event::String(take(input, length.into())?), None),
        Marker::Str8 => string(input, 1)?,
        Marker::Str16 => string(input, 2)?,
        Marker::Str32 => string(input, 4)?,
        Marker::FixArray(count) => array(count.into()),
        Marker::Array16 => array(unsigned(input, 2)?),
        Marker::Array32 => array(unsigned(input, 4)?),
        Marker::FixMap(count) => map(count.into()),
        Marker::Map16 => map(unsigned(input, 2)?),
        Marker::Map32 => map(unsigned(input, 4)?),
        _ => return Err("Bad data format in input.".into()),
    })
}

fn take<'a>(input: &mut &'a [u8], length: usize) -> Native<&'a [u8]> {
    Ok(input.split_off(..length).ok_or("Missing bytes in input.")?)
}

fn unsigned(input: &mut &[u8], width: usize) -> Native<u64> {
    Ok(take(input, width)?.iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte)))
}
