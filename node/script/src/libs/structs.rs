//! The `struct` library: packs values into binary records. Native sizes are those of x86-64.
//!
//! `struct.unpack` reads a signed integer of more than 8 bytes from its low 8 bytes. Redis can give
//! it a wrong sign.

use super::RESULTS_MAX;
use crate::heap::append;
use crate::native::{Call, Failure, Module, Native, Shared};
use mlua::{Lua, MultiValue, Table, Value};
use std::sync::Arc;

const INTEGER_BYTES_MAX: usize = 32;
/// The work of one option, in the budget's units.
const OPTION_WORK: usize = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Signed,
    Unsigned,
    Float,
    /// `x`: a zero byte without a value.
    Padding,
    /// `c`: a string of the field's size. With size 0, the previous value is its length.
    Chars,
    /// `s`: a string that ends with a zero byte.
    Terminated,
    /// An option that changes only how later fields are read.
    Nothing,
}

/// One option of a format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Field {
    pub(crate) kind: Kind,
    pub(crate) size: usize,
    alignment: usize,
    is_big_endian: bool,
}

impl Field {
    /// The number of bytes before the field, if the record so far ends at `offset`.
    pub(crate) fn padding(&self, offset: usize) -> usize {
        let mask = self.alignment - 1;
        (self.alignment - (offset & mask)) & mask
    }

    /// Converts between little-endian bytes and the field's byte order.
    fn reorder(&self, bytes: &mut [u8]) {
        if self.is_big_endian {
            bytes.reverse();
        }
    }
}

/// Why a format cannot be read.
#[derive(Debug)]
pub(crate) enum FormatError {
    Option(u8),
    Other(String),
}

/// The fields of a format string.
pub(crate) struct Format<'a> {
    rest: &'a [u8],
    alignment_max: usize,
    is_big_endian: bool,
}

impl Format<'_> {
    pub(crate) fn new(text: &[u8]) -> Format<'_> {
        Format { rest: text, alignment_max: 1, is_big_endian: false }
    }

    fn count(&mut self, default: usize) -> Result<usize, FormatError> {
        let length = self.rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        let (digits, rest) = self.rest.split_at(length);
        self.rest = rest;
        let add = |sum: i32, digit: &u8| sum.checked_mul(10)?.checked_add((digit - b'0').into());
        match digits.iter().try_fold(0, add) {
            _ if digits.is_empty() => Ok(default),
            Some(count) => Ok(count as usize),
            None => Err(FormatError::Other("integral size overflow".into())),
        }
    }

    fn field(&mut self, option: u8) -> Result<Field, FormatError> {
        let integer = if option.is_ascii_lowercase() { Kind::Signed } else { Kind::Unsigned };
        let (kind, size) = match option {
            b'b' | b'B' => (integer, 1),
            b'h' | b'H' => (integer, 2),
            b'l' | b'L' | b'T' => (integer, 8),
            b'i' | b'I' => match self.count(4)? {
                size @ ..=INTEGER_BYTES_MAX => (integer, size),
                size => {
                    return Err(FormatError::Other(format!(
                        "integral size {size} is larger than limit of {INTEGER_BYTES_MAX}"
                    )));
                }
            },
            b'f' => (Kind::Float, 4),
            b'd' => (Kind::Float, 8),
            b'x' => (Kind::Padding, 1),
            b'c' => (Kind::Chars, self.count(1)?),
            b's' => (Kind::Terminated, 0),
            b' ' => (Kind::Nothing, 0),
            b'<' | b'>' => {
                self.is_big_endian = option == b'>';
                (Kind::Nothing, 0)
            }
            b'!' => {
                self.alignment_max = self.count(8)?;
                if !self.alignment_max.is_power_of_two() {
                    let line = format!("alignment {} is not a power of 2", self.alignment_max);
                    return Err(FormatError::Other(line));
                }
                (Kind::Nothing, 0)
            }
            other => return Err(FormatError::Option(other)),
        };
        let alignment = if kind == Kind::Chars { 1 } else { size.min(self.alignment_max).max(1) };
        Ok(Field { kind, size, alignment, is_big_endian: self.is_big_endian })
    }
}

impl Iterator for Format<'_> {
    type Item = Result<Field, FormatError>;

    fn next(&mut self) -> Option<Self::Item> {
        let option = *self.rest.split_off_first().filter(|option| **option != 0)?;
        Some(self.field(option))
    }
}

pub(super) fn open(lua: &Lua, shared: &Arc<Shared>) -> mlua::Result<Table> {
    let module = Module::new(lua, shared)?;
    module.define("pack", pack)?;
    module.define("unpack", unpack)?;
    module.define("size", size)?;
    Ok(module.table)
}

/// Visits the fields of the first argument.
fn each_field(call: &Call<'_>, mut visit: impl FnMut(Field) -> Native<()>) -> Native<()> {
    Format::new(&call.bytes(0)?).try_for_each(|field| {
        call.budget().spend(OPTION_WORK)?;
        visit(field.map_err(|error| match error {
            FormatError::Option(option) => {
                call.bad(0, format!("invalid format option '{}'", char::from(option)))
            }
            FormatError::Other(line) => Failure::Message(line),
        })?)
    })
}

fn pack(call: &Call<'_>) -> Native<Value> {
    let (mut out, mut index) = (Vec::new(), 0);
    each_field(call, |field| {
        let mut bytes = [0; INTEGER_BYTES_MAX];
        let padding = field.padding(out.len());
        append(&mut out, &bytes[..padding])?;
        index += usize::from(!matches!(field.kind, Kind::Nothing | Kind::Padding));
        match field.kind {
            Kind::Nothing | Kind::Padding => {}
            Kind::Signed | Kind::Unsigned => {
                bytes[..8].copy_from_slice(&integer_bits(call.number(index)?).to_le_bytes());
            }
            Kind::Float if field.size == 4 => {
                bytes[..4].copy_from_slice(&(call.number(index)? as f32).to_le_bytes());
            }
            Kind::Float => bytes[..8].copy_from_slice(&call.number(index)?.to_le_bytes()),
            Kind::Chars | Kind::Terminated => {
                let text = call.bytes(index)?;
                let length = if field.size == 0 { text.len() } else { field.size };
                // Redis names the argument after the short one.
                let too_short = || call.bad(index + 1, "string too short");
                append(&mut out, text.get(..length).ok_or_else(too_short)?)?;
                let end = &bytes[..usize::from(field.kind == Kind::Terminated)];
                return Ok(append(&mut out, end)?);
            }
        }
        field.reorder(&mut bytes[..field.size]);
        Ok(append(&mut out, &bytes[..field.size])?)
    })?;
    call.string(out)
}

/// A number as 64 bits. Those out of range give what they do in Redis on x86-64.
fn integer_bits(number: f64) -> u64 {
    match number {
        _ if number.is_nan() => 1 << 63,
        _ if number < 0.0 => number as i64 as u64,
        _ if number < u64::MAX as f64 => number as u64,
        _ => 0,
    }
}

fn unpack(call: &Call<'_>) -> Native<MultiValue> {
    let (data, position) = (call.bytes(1)?, call.integer_or(2, 1)?);
    if position < 1 {
        return Err(call.bad(2, "offset must be 1 or greater"));
    }
    let (mut offset, mut values) = (position as usize - 1, MultiValue::new());
    let too_short = || call.bad(1, "data string too short");
    each_field(call, |field| {
        offset += field.padding(offset);
        let rest = data.get(offset..).ok_or_else(too_short)?;
        let size = match field.kind {
            Kind::Chars if field.size == 0 => {
                let previous = call.lua.coerce_number(values.pop_back().unwrap_or_default())?;
                let size = previous.ok_or("format 'c0' needs a previous size")?;
                if size <= -1.0 { usize::MAX } else { size as usize }
            }
            Kind::Terminated => {
                rest.iter().position(|byte| *byte == 0).ok_or("unfinished string in data")?
            }
            _ => field.size,
        };
        let bytes = rest.get(..size).ok_or_else(too_short)?;
        offset += size + usize::from(field.kind == Kind::Terminated);
        match field.kind {
            Kind::Nothing | Kind::Padding => {}
            _ if values.len() == RESULTS_MAX => return Err("too many results".into()),
            Kind::Chars | Kind::Terminated => values.push_back(call.string(bytes)?),
            _ => values.push_back(Value::Number(read_number(&field, bytes))),
        }
        Ok(())
    })?;
    values.push_back(Value::Number(offset as f64 + 1.0));
    Ok(values)
}

fn read_number(field: &Field, bytes: &[u8]) -> f64 {
    let mut little = [0; INTEGER_BYTES_MAX];
    little[..bytes.len()].copy_from_slice(bytes);
    field.reorder(&mut little[..bytes.len()]);
    let bits = little[..8].iter().rfold(0, |sum, byte| sum << 8 | u64::from(*byte));
    match (field.kind, field.size) {
        (Kind::Float, 4) => f32::from_bits(bits as u32).into(),
        (Kind::Float, _) => f64::from_bits(bits),
        (Kind::Signed, size @ 1..) => {
            let unused = 64 - 8 * size.min(8);
            ((bits << unused) as i64 >> unused) as f64
        }
        _ => bits as f64,
    }
}

fn size(call: &Call<'_>) -> Native<f64> {
    let mut size = 0;
    each_field(call, |field| match (field.kind, field.size) {
        (Kind::Terminated, _) => Err(call.bad(0, "option 's' has no fixed size")),
        (Kind::Chars, 0) => Err(call.bad(0, "option 'c0' has no fixed size")),
        _ => {
            size += field.padding(size) + field.size;
            Ok(())
        }
    })?;
    Ok(size as f64)
}
