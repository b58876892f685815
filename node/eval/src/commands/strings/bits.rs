//! Bitmap commands: SETBIT, GETBIT, BITCOUNT, BITPOS, BITOP. Bit 0 is the most significant bit of
//! the first byte. The result is written as a string, so between clusters the whole value is
//! last-writer-wins.

use super::ranges::range;
use super::{check_type, len_of, replace, value_of};
use crate::commands::shared::args::{CommandResult, ReadBudget, Stop, integer, is, no_handler};
use crate::commands::strings::bitfield;
use crate::limits::{BIT_OFFSET_BYTES_MAX, VALUE_BYTES_MAX};
use crate::txn::{Key, Txn};
use bytes::Bytes;
use flotilla_base::integer::parse_integer;
use flotilla_model::chunks::CHUNK_BYTES;
use flotilla_protocol::command::{Command, Id};
use flotilla_protocol::resp::Reply;
use std::io;

/// Executes a bitmap command.
pub(crate) fn dispatch(txn: &mut Txn<'_>, command: &Command) -> CommandResult {
    let args = &command.args[..];
    match command.spec.id {
        Id::SetBit => setbit(txn, args),
        Id::GetBit => getbit(txn, args),
        Id::BitCount => bitcount(txn, args),
        Id::BitPos => bitpos(txn, args),
        Id::BitOp => bitop(txn, args),
        Id::BitField => bitfield::bitfield(txn, args, false),
        Id::BitFieldRo => bitfield::bitfield(txn, args, true),
        _ => Err(no_handler(command)),
    }
}

/// Parses a bit offset. With `width`, `#2` is the offset of the third integer of that width.
pub(crate) fn bit_offset(arg: &[u8], width: Option<u32>) -> Result<u64, Stop> {
    let wrong = || Stop::error("ERR bit offset is not an integer or out of range".to_owned());
    let offset = match (arg, width) {
        ([b'#', index @ ..], Some(width)) => {
            parse_integer(index).map(|index| index.wrapping_mul(i64::from(width)))
        }
        _ => parse_integer(arg),
    };
    let offset = offset.and_then(|offset| u64::try_from(offset).ok()).ok_or_else(wrong)?;
    if offset >> 3 >= BIT_OFFSET_BYTES_MAX { Err(wrong()) } else { Ok(offset) }
}

/// The length that a string needs to hold this bit.
pub(crate) fn len_for(bit: u64) -> Result<usize, Stop> {
    let needed = usize::try_from(bit >> 3).map_or(usize::MAX, |byte| byte + 1);
    if needed > VALUE_BYTES_MAX { Err(Stop::too_long()) } else { Ok(needed) }
}

/// The byte of a string key that holds this bit, and the bit's mask. Zeros follow the string's end.
fn byte_of(txn: &Txn<'_>, key: &Key, bit: u64) -> Result<(u8, u8), Stop> {
    check_type(key)?;
    let at = (bit >> 3) as usize;
    Ok((txn.string_range(key, at..at + 1)?.first().copied().unwrap_or(0), 0x80 >> (bit & 7)))
}

pub(crate) fn setbit(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let offset = bit_offset(&args[2], None)?;
    let wrong = || Stop::error("ERR bit is not an integer or out of range".to_owned());
    let on = match parse_integer(&args[3]) {
        Some(bit @ (0 | 1)) => bit == 1,
        _ => return Err(wrong()),
    };
    let key = txn.load(&args[1])?;
    let (old, mask) = byte_of(txn, &key, offset)?;
    let (len, new) = (len_for(offset)?, if on { old | mask } else { old & !mask });
    txn.edit_string(key, len, [(len - 1, &[new][..])])?;
    Ok(Reply::Int(i64::from(old & mask != 0)))
}

pub(crate) fn getbit(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let offset = bit_offset(&args[2], None)?;
    let key = txn.load(&args[1])?;
    let (byte, mask) = byte_of(txn, &key, offset)?;
    Ok(Reply::Int(i64::from(byte & mask != 0)))
}

/// Parses the unit of a range: true for BIT, false for BYTE.
fn counts_bits(word: Option<&Bytes>) -> Result<bool, Stop> {
    match word {
        None => Ok(false),
        Some(word) if is(word, "BIT") => Ok(true),
        Some(word) if is(word, "BYTE") => Ok(false),
        Some(_) => Err(Stop::syntax()),
    }
}

/// The bytes that contain the bits from `first` to `last`, with their other bits set to `fill`.
fn bits_between(
    txn: &Txn<'_>,
    key: &Key,
    (first, last): (usize, usize),
    fill: bool,
) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::from(txn.string_range(key, first / 8..last / 8 + 1)?);
    let put = |byte: &mut u8, mask: u8| *byte = if fill { *byte | mask } else { *byte & !mask };
    let (before, after) = (!(0xFF >> (first % 8)), 0x7F >> (last % 8));
    bytes.first_mut().into_iter().for_each(|byte| put(byte, before));
    bytes.last_mut().into_iter().for_each(|byte| put(byte, after));
    Ok(bytes)
}

pub(crate) fn bitcount(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let key = txn.load(&args[1])?;
    let Some(bytes) = len_of(&key)? else { return Ok(Reply::Int(0)) };
    let count = |bytes: &[u8]| bytes.iter().map(|byte| i64::from(byte.count_ones())).sum::<i64>();
    if args.len() == 2 {
        return Ok(Reply::Int(count(&txn.string_range(&key, 0..bytes)?)));
    }
    if args.len() != 4 && args.len() != 5 {
        return Err(Stop::syntax());
    }
    let (start, end) = (integer(&args[2])?, integer(&args[3])?);
    if start < 0 && end < 0 && start > end {
        return Ok(Reply::Int(0)); // before the unit is validated, as in Redis
    }
    let bits = counts_bits(args.get(4))?;
    let len = if bits { bytes * 8 } else { bytes };
    Ok(Reply::Int(match range(start, end, len) {
        None => 0,
        Some((start, end)) if bits => count(&bits_between(txn, &key, (start, end), false)?),
        Some((start, end)) => count(&txn.string_range(&key, start..end + 1)?),
    }))
}

/// The position of the first bit that equals `set`.
fn first_bit(bytes: &[u8], set: bool) -> Option<usize> {
    let skipped = if set { 0x00 } else { 0xFF };
    let at = bytes.iter().position(|byte| *byte != skipped)?;
    let wanted = if set { bytes[at] } else { !bytes[at] };
    Some(at * 8 + wanted.leading_zeros() as usize)
}

/// The position of the first such bit from `first` to `last`. It reads growing windows, so that the
/// cost follows the distance to the bit.
fn find_bit(
    txn: &Txn<'_>,
    key: &Key,
    (mut first, last): (usize, usize),
    set: bool,
) -> io::Result<Option<usize>> {
    let mut window_bits = 8 * CHUNK_BYTES;
    while first <= last {
        let end = last.min(first + window_bits);
        if let Some(at) = first_bit(&bits_between(txn, key, (first, end), !set)?, set) {
            return Ok(Some(first / 8 * 8 + at));
        }
        (first, window_bits) = (end + 1, window_bits * 4);
    }
    Ok(None)
}

pub(crate) fn bitpos(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let set = match integer(&args[2])? {
        bit @ (0 | 1) => bit == 1,
        _ => return Err(Stop::error("ERR The bit argument must be 1 or 0.".to_owned())),
    };
    let key = txn.load(&args[1])?;
    let Some(bytes) = len_of(&key)? else { return Ok(Reply::Int(if set { -1 } else { 0 })) };
    if args.len() > 6 {
        return Err(Stop::syntax());
    }
    let start = args.get(3).map_or(Ok(0), |start| integer(start))?;
    let bits = counts_bits(args.get(5))?;
    let end = args.get(4).map(|end| integer(end)).transpose()?;
    let len = if bits { bytes * 8 } else { bytes };
    let limit = len as i64;
    let from_end = |at: i64| if at < 0 { (limit + at).max(0) } else { at };
    let (start, last) = (from_end(start), from_end(end.unwrap_or(limit - 1)).min(limit - 1));
    if start > last {
        return Ok(Reply::Int(-1));
    }
    let (start, last) = (start as usize, last as usize);
    let (first, last) = if bits { (start, last) } else { (start * 8, last * 8 + 7) };
    Ok(Reply::Int(match find_bit(txn, &key, (first, last), set)? {
        Some(at) => at as i64,
        // Without an explicit end, the string counts as padded with zeros.
        None if !set && end.is_none() => bytes as i64 * 8,
        None => -1,
    }))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Op {
    And,
    Or,
    Xor,
    Not,
}

pub(crate) fn bitop(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let names = [("AND", Op::And), ("OR", Op::Or), ("XOR", Op::Xor), ("NOT", Op::Not)];
    let named = names.into_iter().find(|(name, _)| is(&args[1], name));
    let op = named.map(|(_, op)| op).ok_or_else(Stop::syntax)?;
    if op == Op::Not && args.len() != 4 {
        let line = "ERR BITOP NOT must be called with a single source key.";
        return Err(Stop::error(line.to_owned()));
    }
    let mut budget = ReadBudget::new("bitop");
    let mut result: Option<Vec<u8>> = None;
    for name in &args[3..] {
        let key = txn.load(name)?;
        let value = value_of(txn, &key)?.unwrap_or_default();
        budget.take(value.len())?;
        match &mut result {
            None if op == Op::Not => result = Some(value.iter().map(|byte| !byte).collect()),
            None => result = Some(value.to_vec()),
            Some(result) => combine(op, result, &value),
        }
    }
    let result = result.unwrap_or_default();
    let (len, mut target) = (result.len() as i64, txn.load(&args[2])?);
    if len > 0 {
        replace(txn, &mut target, &Bytes::from(result));
        txn.save(target);
    } else if target.ty.is_some() {
        txn.delete(target);
    }
    Ok(Reply::Int(len))
}

/// A shorter string is padded with zeros.
fn combine(op: Op, result: &mut Vec<u8>, value: &[u8]) {
    result.resize(result.len().max(value.len()), 0);
    if op == Op::And {
        result[value.len()..].fill(0);
    }
    for (byte, other) in result.iter_mut().zip(value) {
        match op {
            Op::And => *byte &= other,
            Op::Or => *byte |= other,
            Op::Xor => *byte ^= other,
            Op::Not => {}
        }
    }
}
