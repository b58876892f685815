//! Decoders for Redis' compact encodings of small collections: listpack, ziplist and intset. They
//! read front to back and check that all redundant fields agree.

use super::input::{Input, bad};
use crate::commands::shared::args::Stop;
use bytes::Bytes;
use flotilla_base::integer::format_integer;

/// Terminates a listpack or a ziplist.
const END: u8 = 0xFF;
/// In a ziplist, says that the previous item's length follows in four bytes.
const LONG_BEFORE: u8 = 0xFE;
/// Bytes before the first item of a ziplist.
const ZIPLIST_HEAD_BYTES: usize = 10;

/// Receives each item in order, with integers as text.
type Each<'a> = &'a mut dyn FnMut(Bytes) -> Result<(), Stop>;

fn int(value: impl Into<i64>) -> Bytes {
    format_integer(value.into())
}

fn int_24([low, middle, high]: [u8; 3]) -> Bytes {
    int(i32::from_le_bytes([0, low, middle, high]) >> 8)
}

fn check(right: bool) -> Result<(), Stop> {
    if right { Ok(()) } else { Err(bad()) }
}

/// Checks that the input is consumed and the item count matches the header. There, `u16::MAX` means
/// too many to count.
fn end(input: &Input, declared: u16, seen: u64) -> Result<(), Stop> {
    check(input.left() == 0 && (declared == u16::MAX || u64::from(declared) == seen))
}

/// A listpack: total bytes (4), item count (2), items, END. Each item is followed by its length.
pub(super) fn listpack(blob: Bytes, each: Each<'_>) -> Result<(), Stop> {
    let bytes = blob.len();
    let mut input = Input::new(blob);
    check(u32::from_le_bytes(input.array()?) as usize == bytes)?;
    let declared = u16::from_le_bytes(input.array()?);
    let mut seen = 0;
    loop {
        let before = input.left();
        let first = input.byte()?;
        if first == END {
            return end(&input, declared, seen);
        }
        let item = listpack_item(&mut input, first)?;
        let (length, used) = back_length((before - input.left()) as usize);
        // At a bound older servers write a leading zero, and current ones one byte fewer.
        match input.byte()? {
            first if first == length[0] => check(input.take(used as u64 - 1)? == length[1..used])?,
            first if length[0] == 0 && used > 1 && first == length[1] & 0x7F => {
                check(input.take(used as u64 - 2)? == length[2..used])?;
            }
            _ => return Err(bad()),
        }
        each(item)?;
        seen += 1;
    }
}

fn listpack_item(input: &mut Input, first: u8) -> Result<Bytes, Stop> {
    let low = u16::from(first);
    Ok(match first {
        0..=0x7F => int(first),
        0x80..=0xBF => input.take(u64::from(first & 0x3F))?,
        0xC0..=0xDF => {
            let value = (low & 0x1F) << 8 | u16::from(input.byte()?);
            int((value << 3) as i16 >> 3) // 13 bits with a sign
        }
        0xE0..=0xEF => {
            let len = (low & 0xF) << 8 | u16::from(input.byte()?);
            input.take(u64::from(len))?
        }
        0xF0 => {
            let len = u32::from_le_bytes(input.array()?);
            input.take(u64::from(len))?
        }
        0xF1 => int(i16::from_le_bytes(input.array()?)),
        0xF2 => int_24(input.array()?),
        0xF3 => int(i32::from_le_bytes(input.array()?)),
        0xF4 => int(i64::from_le_bytes(input.array()?)),
        _ => return Err(bad()),
    })
}

/// Encodes the length that follows an item, for backward traversal: seven bits per byte.
fn back_length(bytes: usize) -> ([u8; 5], usize) {
    // The bounds are Redis', which are one lower than they could be.
    let used = match bytes {
        0..=127 => 1,
        128..16_383 => 2,
        16_383..2_097_151 => 3,
        2_097_151..268_435_455 => 4,
        _ => 5,
    };
    let mut out = [0; 5];
    for (at, byte) in out[..used].iter_mut().enumerate() {
        let mark = if at == 0 { 0 } else { 0x80 };
        *byte = (bytes >> (7 * (used - 1 - at))) as u8 & 0x7F | mark;
    }
    (out, used)
}

/// A ziplist: total bytes (4), offset of the last item (4), item count (2), items, END. Each item
/// is preceded by the length of the previous one.
pub(super) fn ziplist(blob: Bytes, each: Each<'_>) -> Result<(), Stop> {
    let bytes = blob.len();
    let mut input = Input::new(blob);
    check(u32::from_le_bytes(input.array()?) as usize == bytes)?;
    let last = u32::from_le_bytes(input.array()?) as usize;
    let declared = u16::from_le_bytes(input.array()?);
    let (mut seen, mut length, mut begin) = (0, 0, ZIPLIST_HEAD_BYTES);
    loop {
        let before = input.left() as usize;
        let declared_length = match input.byte()? {
            END => {
                check(last == begin)?;
                return end(&input, declared, seen);
            }
            LONG_BEFORE => u32::from_le_bytes(input.array()?) as usize,
            short => usize::from(short),
        };
        check(declared_length == length)?;
        begin = bytes - before;
        each(ziplist_item(&mut input)?)?;
        length = before - input.left() as usize;
        seen += 1;
    }
}

fn ziplist_item(input: &mut Input) -> Result<Bytes, Stop> {
    let first = input.byte()?;
    let low = u16::from(first & 0x3F);
    Ok(match first {
        0..=0x3F => input.take(u64::from(low))?,
        0x40..=0x7F => {
            let len = low << 8 | u16::from(input.byte()?);
            input.take(u64::from(len))?
        }
        0x80..=0xBF => {
            let len = u32::from_be_bytes(input.array()?);
            input.take(u64::from(len))?
        }
        0xC0 => int(i16::from_le_bytes(input.array()?)),
        0xD0 => int(i32::from_le_bytes(input.array()?)),
        0xE0 => int(i64::from_le_bytes(input.array()?)),
        0xF0 => int_24(input.array()?),
        0xF1..=0xFD => int((first & 0xF) - 1),
        0xFE => int(input.byte()? as i8),
        _ => return Err(bad()),
    })
}

/// An intset: integer width (4), count (4), then the integers in strictly ascending order.
pub(super) fn intset(blob: Bytes, each: Each<'_>) -> Result<(), Stop> {
    let mut input = Input::new(blob);
    let width = u32::from_le_bytes(input.array()?);
    let many = u32::from_le_bytes(input.array()?);
    check(input.left() == u64::from(width) * u64::from(many))?;
    let mut before = None;
    for _ in 0..many {
        let number = match width {
            2 => i64::from(i16::from_le_bytes(input.array()?)),
            4 => i64::from(i32::from_le_bytes(input.array()?)),
            8 => i64::from_le_bytes(input.array()?),
            _ => return Err(bad()),
        };
        check(before.replace(number).is_none_or(|before| before < number))?;
        each(int(number))?;
    }
    Ok(())
}

/// How the length after a listpack item is written at the bounds of its size. A server misreads the
/// form that is not its own.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum StreamEncoding {
    /// With a leading zero, as in Redis 7.0.
    #[default]
    Old,
    /// Without it, as in Redis 8.8 and Valkey 9.1.
    New,
}

/// Whether the two forms of [`StreamEncoding`] differ for a text of this length.
pub(super) fn depends_on_encoding(text_bytes: usize) -> bool {
    // The header of a long text has five bytes.
    back_length(5 + text_bytes).0[0] == 0
}

/// Builds a listpack.
#[derive(Debug, Default)]
pub(super) struct ListpackWriter {
    encoding: StreamEncoding,
    items: Vec<u8>,
    count: usize,
}

impl ListpackWriter {
    pub(super) fn new(encoding: StreamEncoding) -> ListpackWriter {
        ListpackWriter { encoding, ..ListpackWriter::default() }
    }

    pub(super) fn int(&mut self, value: i64) {
        match (u8::try_from(value), i16::try_from(value)) {
            (Ok(small @ 0..=0x7F), _) => self.item(&[small], &[]),
            (_, Ok(short)) => self.item(&[0xF1], &short.to_le_bytes()),
            _ => self.item(&[0xF4], &value.to_le_bytes()),
        }
    }

    pub(super) fn text(&mut self, text: &[u8]) {
        let [low, middle, high, top] = (text.len() as u32).to_le_bytes();
        match text.len() {
            0..0x40 => self.item(&[0x80 | low], text),
            0x40..0x1000 => self.item(&[0xE0 | middle, low], text),
            _ => self.item(&[0xF0, low, middle, high, top], text),
        }
    }

    fn item(&mut self, header: &[u8], body: &[u8]) {
        let (mut length, used) = back_length(header.len() + body.len());
        let skipped = usize::from(self.encoding == StreamEncoding::New && length[0] == 0);
        length[skipped] &= 0x7F;
        for part in [header, body, &length[skipped..used]] {
            self.items.extend_from_slice(part);
        }
        self.count += 1;
    }

    pub(super) fn finish(self) -> Vec<u8> {
        let bytes = (size_of::<u32>() + size_of::<u16>() + self.items.len() + 1) as u32;
        let count = u16::try_from(self.count).unwrap_or(u16::MAX);
        [&bytes.to_le_bytes()[..], &count.to_le_bytes(), &self.items, &[END]].concat()
    }
}
