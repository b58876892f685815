//! Decodes a payload body into a key's contents, in every encoding that Redis has written since
//! 2.6.

use super::encode::{LONG_MARK, LONGER_MARK};
use super::input::{Input, bad};
use super::{lzf, packed, stream, too_large};
use crate::commands::keys::contents::Contents;
use crate::commands::shared::args::Stop;
use crate::commands::shared::collection::Budget;
use crate::limits::{VALUE_BYTES_MAX, WRITE_BYTES_MAX};
use bytes::Bytes;
use flotilla_base::integer::format_integer;
use flotilla_model::Type;
use flotilla_model::types::sorted_set::value_of;
use std::collections::HashSet;

/// The total decompressed size of one payload's strings. Elements are smaller there than as rows,
/// so no payload within the write limit needs more.
pub(super) const UNPACKED_BYTES_MAX: usize = WRITE_BYTES_MAX;

/// RDB type bytes. Each identifies a type and its encoding, together called a form.
pub(super) mod form {
    pub(crate) const STRING: u8 = 0;
    pub(crate) const LIST: u8 = 1;
    pub(crate) const SET: u8 = 2;
    /// Scores as text.
    pub(crate) const SORTED_SET_OF_TEXT: u8 = 3;
    pub(crate) const HASH: u8 = 4;
    pub(crate) const SORTED_SET: u8 = 5;
    pub(crate) const MODULE: u8 = 6;
    pub(crate) const MODULE_2: u8 = 7;
    pub(crate) const HASH_ZIPMAP: u8 = 9;
    pub(crate) const LIST_ZIPLIST: u8 = 10;
    pub(crate) const SET_INTSET: u8 = 11;
    pub(crate) const SORTED_SET_ZIPLIST: u8 = 12;
    pub(crate) const HASH_ZIPLIST: u8 = 13;
    /// A list of ziplists.
    pub(crate) const LIST_QUICKLIST: u8 = 14;
    pub(crate) const STREAM: u8 = 15;
    pub(crate) const HASH_LISTPACK: u8 = 16;
    pub(crate) const SORTED_SET_LISTPACK: u8 = 17;
    /// A list of listpacks and of single elements.
    pub(crate) const LIST_QUICKLIST_2: u8 = 18;
    pub(crate) const STREAM_2: u8 = 19;
    pub(crate) const SET_LISTPACK: u8 = 20;
    pub(crate) const STREAM_3: u8 = 21;
    /// Redis 8.6: adds the records of idempotent XADD.
    pub(crate) const STREAM_4: u8 = 26;
    /// Redis 8.8: adds pending entries without a consumer.
    pub(crate) const STREAM_5: u8 = 27;
}

/// The node kinds of [`form::LIST_QUICKLIST_2`].
const NODE_ELEMENT: u64 = 1;
const NODE_LISTPACK: u64 = 2;

/// Special length values: an integer of 1, 2 or 4 bytes, or a compressed string, follows.
const INT_8: u8 = 0;
const INT_16: u8 = 1;
const INT_32: u8 = 2;
const PACKED: u8 = 3;

/// Special values of the length byte of a textual score.
const NOT_A_NUMBER: u8 = 253;
const POSITIVE_INFINITY: u8 = 254;
const NEGATIVE_INFINITY: u8 = 255;

/// Decodes the body of a payload.
pub(super) fn contents(body: Bytes, budget: Budget) -> Result<Contents, Stop> {
    let mut reader = Reader::new(body);
    let form = reader.input.byte()?;
    let contents = match form {
        form::STRING => Contents::String(fitting(reader.text()?)?),
        form::STREAM | form::STREAM_2 | form::STREAM_3 | form::STREAM_4 | form::STREAM_5 => {
            Contents::Stream(stream::decode(&mut reader, form, budget)?)
        }
        form => {
            let (ty, mut all, mut budget) = (type_of(form)?, Vec::new(), budget);
            reader.each_element(form, &mut |name, value| {
                budget.take(name.len() + value.len()).map_err(|_| too_large())?;
                all.push((name, value));
                Ok(())
            })?;
            check_distinct(ty, &all)?;
            Contents::Elements(ty, all)
        }
    };
    if reader.input.left() > 0 {
        return Err(bad());
    }
    Ok(contents)
}

pub(super) fn type_of(form: u8) -> Result<Type, Stop> {
    let not_supported = |what: &str| Err(Stop::error(format!("ERR Bad data format: {what}")));
    Ok(match form {
        form::LIST | form::LIST_ZIPLIST | form::LIST_QUICKLIST | form::LIST_QUICKLIST_2 => {
            Type::List
        }
        form::SET | form::SET_INTSET | form::SET_LISTPACK => Type::Set,
        form::HASH | form::HASH_ZIPLIST | form::HASH_LISTPACK => Type::Hash,
        form::SORTED_SET
        | form::SORTED_SET_OF_TEXT
        | form::SORTED_SET_ZIPLIST
        | form::SORTED_SET_LISTPACK => Type::SortedSet,
        form::MODULE | form::MODULE_2 => return not_supported("module values are not supported"),
        form::HASH_ZIPMAP => {
            return not_supported(
                "zipmaps are not supported; dump the key with Redis 2.6 or later",
            );
        }
        _ => return Err(bad()),
    })
}

/// A length, or the marker of a special string encoding.
enum Len {
    Of(u64),
    Special(u8),
}

pub(super) struct Reader {
    pub(super) input: Input,
    /// The remaining decompression budget; `None` limits each string on its own.
    unpacked_left: Option<usize>,
}

impl Reader {
    pub(super) fn new(body: Bytes) -> Reader {
        Reader { input: Input::new(body), unpacked_left: Some(UNPACKED_BYTES_MAX) }
    }

    /// A reader for callers that do not keep the strings, so their total size needs no limit.
    pub(super) fn streaming(input: Input) -> Reader {
        Reader { input, unpacked_left: None }
    }

    fn len(&mut self) -> Result<Len, Stop> {
        let first = self.input.byte()?;
        let low = first & 0x3F;
        Ok(match first {
            0..=0x3F => Len::Of(u64::from(low)),
            0x40..=0x7F => Len::Of(u64::from(u16::from_be_bytes([low, self.input.byte()?]))),
            LONG_MARK => Len::Of(u64::from(u32::from_be_bytes(self.input.array()?))),
            LONGER_MARK => Len::Of(u64::from_be_bytes(self.input.array()?)),
            0xC0.. => Len::Special(low),
            _ => return Err(bad()),
        })
    }

    pub(super) fn count(&mut self) -> Result<u64, Stop> {
        match self.len()? {
            Len::Of(count) => Ok(count),
            Len::Special(_) => Err(bad()),
        }
    }

    pub(super) fn text(&mut self) -> Result<Bytes, Stop> {
        Ok(match self.len()? {
            Len::Of(len) => self.input.take(len)?,
            Len::Special(INT_8) => format_integer(i64::from(self.input.byte()? as i8)),
            Len::Special(INT_16) => {
                format_integer(i64::from(i16::from_le_bytes(self.input.array()?)))
            }
            Len::Special(INT_32) => {
                format_integer(i64::from(i32::from_le_bytes(self.input.array()?)))
            }
            Len::Special(PACKED) => self.unpacked()?,
            Len::Special(_) => return Err(bad()),
        })
    }

    fn unpacked(&mut self) -> Result<Bytes, Stop> {
        let (bytes, len) = (self.count()?, self.count()?);
        let bytes = self.input.take(bytes)?;
        let len = usize::try_from(len).map_err(|_| bad())?;
        let left = self.unpacked_left.unwrap_or(UNPACKED_BYTES_MAX);
        let left = left.checked_sub(len).ok_or_else(too_large)?;
        self.unpacked_left = self.unpacked_left.map(|_| left);
        Ok(lzf::unpacked(&bytes, len).ok_or_else(bad)?.into())
    }

    fn score(&mut self) -> Result<f64, Stop> {
        match self.input.byte()? {
            NOT_A_NUMBER => Err(bad()),
            POSITIVE_INFINITY => Ok(f64::INFINITY),
            NEGATIVE_INFINITY => Ok(f64::NEG_INFINITY),
            len => parse_score(&self.input.take(u64::from(len))?),
        }
    }

    /// Reads a list, set, hash or sorted set, and passes on the name and value of each element.
    pub(super) fn each_element(&mut self, form: u8, each: EachElement<'_>) -> Result<(), Stop> {
        let mut elements = Elements { ty: type_of(form)?, name: None, each };
        self.elements(form, &mut elements)?;
        if elements.name.is_some() { Err(bad()) } else { Ok(()) }
    }

    /// Each element takes at least one byte of the payload, so a count that is too high fails soon.
    fn elements(&mut self, form: u8, into: &mut Elements<'_>) -> Result<(), Stop> {
        match form {
            form::LIST_ZIPLIST | form::HASH_ZIPLIST | form::SORTED_SET_ZIPLIST => {
                return packed::ziplist(self.text()?, &mut |item| into.item(item));
            }
            form::HASH_LISTPACK | form::SORTED_SET_LISTPACK | form::SET_LISTPACK => {
                return packed::listpack(self.text()?, &mut |item| into.item(item));
            }
            form::SET_INTSET => {
                return packed::intset(self.text()?, &mut |item| into.item(item));
            }
            _ => {}
        }
        for _ in 0..self.count()? {
            match form {
                form::LIST_QUICKLIST => {
                    packed::ziplist(self.text()?, &mut |item| into.item(item))?;
                }
                form::LIST_QUICKLIST_2 => self.node(into)?,
                form::SORTED_SET_OF_TEXT => {
                    let name = self.text()?;
                    into.scored(name, self.score()?)?;
                }
                form::SORTED_SET => {
                    let name = self.text()?;
                    into.scored(name, f64::from_le_bytes(self.input.array()?))?;
                }
                form::HASH => {
                    into.item(self.text()?)?;
                    into.item(self.text()?)?;
                }
                _ => into.item(self.text()?)?,
            }
        }
        Ok(())
    }

    fn node(&mut self, into: &mut Elements<'_>) -> Result<(), Stop> {
        match self.count()? {
            NODE_ELEMENT => into.item(self.text()?),
            NODE_LISTPACK => packed::listpack(self.text()?, &mut |item| into.item(item)),
            _ => Err(bad()),
        }
    }
}

/// Checks a name or value against the size limit.
pub(super) fn fitting(text: Bytes) -> Result<Bytes, Stop> {
    if text.len() > VALUE_BYTES_MAX { Err(too_large()) } else { Ok(text) }
}

fn parse_score(text: &[u8]) -> Result<f64, Stop> {
    std::str::from_utf8(text).ok().and_then(|text| text.parse().ok()).ok_or_else(bad)
}

type EachElement<'a> = &'a mut dyn FnMut(Bytes, Bytes) -> Result<(), Stop>;

/// Assembles elements from the items of a collection.
struct Elements<'a> {
    ty: Type,
    /// A field or a member whose value or score comes next.
    name: Option<Bytes>,
    each: EachElement<'a>,
}

impl Elements<'_> {
    /// Adds an element of a list or set. In a hash or sorted set, names and values alternate.
    fn item(&mut self, item: Bytes) -> Result<(), Stop> {
        match (self.ty, self.name.take()) {
            (Type::List, _) => self.push(Bytes::new(), item),
            (Type::Set, _) => self.push(item, Bytes::new()),
            (Type::SortedSet, Some(name)) => self.scored(name, parse_score(&item)?),
            (Type::Hash, Some(name)) => self.push(name, item),
            (Type::Hash | Type::SortedSet, None) => {
                self.name = Some(item);
                Ok(())
            }
            (Type::String | Type::Stream, _) => Err(bad()),
        }
    }

    fn scored(&mut self, name: Bytes, score: f64) -> Result<(), Stop> {
        if score.is_nan() {
            return Err(bad());
        }
        self.push(name, value_of(score))
    }

    fn push(&mut self, name: Bytes, value: Bytes) -> Result<(), Stop> {
        (self.each)(fitting(name)?, fitting(value)?)
    }
}

/// Rejects an empty collection, and duplicates in any type but a list.
fn check_distinct(ty: Type, all: &[(Bytes, Bytes)]) -> Result<(), Stop> {
    let mut seen = HashSet::with_capacity(all.len());
    let twice = !ty.has_positions() && !all.iter().all(|(name, _)| seen.insert(name));
    if all.is_empty() || twice { Err(bad()) } else { Ok(()) }
}
