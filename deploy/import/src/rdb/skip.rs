//! Skips RDB values that are not imported. Flotilla's limits on sizes and names do not apply.

use flotilla_eval::{RdbReader, RdbSource};
use std::io;
use std::sync::Arc;

/// The type of a module's value.
pub(crate) const MODULE: u8 = 7;
/// The type of an array of Redis 8.8.
const ARRAY: u8 = 28;
/// The first byte of a compressed string.
const COMPRESSED: u8 = 0xC3;
const VALKEY_VERSION_MIN: u16 = 80;
/// From here on, the length of a score in text form stands for NaN or an infinity.
const SCORE_WITHOUT_TEXT: u8 = 253;

pub(crate) struct Skipper<'a> {
    pub(crate) reader: &'a mut RdbReader,
    /// What `reader` reads, and up to where.
    pub(crate) source: &'a Arc<dyn RdbSource>,
    pub(crate) end: u64,
}

fn invalid(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

/// Valkey numbers its later types by itself.
pub(crate) fn is_array(form: u8, version: u16) -> bool {
    form == ARRAY && version < VALKEY_VERSION_MIN
}

impl Skipper<'_> {
    fn seek(&mut self, position: u64) -> io::Result<&mut Self> {
        if position > self.end {
            return Err(invalid("a string ends after the file"));
        }
        *self.reader = RdbReader::new(self.source.clone(), position..self.end);
        Ok(self)
    }

    fn bytes(&mut self, count: u8) -> io::Result<&mut Self> {
        (0..count).try_for_each(|_| self.reader.array::<1>().map(drop)).map(|()| self)
    }

    fn lengths(&mut self, count: usize) -> io::Result<&mut Self> {
        (0..count).try_for_each(|_| self.reader.length().map(drop)).map(|()| self)
    }

    fn string(&mut self) -> io::Result<&mut Self> {
        let start = self.reader.position();
        match self.reader.string() {
            Err(error) if error.kind() == io::ErrorKind::Unsupported => {}
            read => return read.map(|_| self),
        }
        // It is too long for the reader.
        let is_compressed = self.source.read_at(start, 1)?[0] == COMPRESSED;
        let stored = self.seek(start + u64::from(is_compressed))?.reader.length()?;
        let position = self.lengths(is_compressed.into())?.reader.position();
        self.seek(position.saturating_add(stored))
    }

    /// A count, and so many items.
    fn each(&mut self, item: impl Fn(&mut Self) -> io::Result<&mut Self>) -> io::Result<&mut Self> {
        (0..self.reader.length()?).try_for_each(|_| item(self).map(drop)).map(|()| self)
    }

    /// Skips the body of a module's value, of an array, or of a type that [`RdbReader::knows`].
    pub(crate) fn value(&mut self, form: u8, version: u16) -> io::Result<()> {
        match form {
            // Lists and sets.
            1 | 2 | 14 => self.each(Self::string),
            18 => self.each(|node| node.lengths(1)?.string()),
            // Sorted sets.
            3 => self.each(|member| match member.string()?.reader.array()? {
                [SCORE_WITHOUT_TEXT..=u8::MAX] => Ok(member),
                [len] => member.bytes(len),
            }),
            5 => self.each(|member| member.string()?.bytes(8)),
            // Hashes, from 22 on with field expiries.
            4 => self.each(|field| field.string()?.string()),
            22 if version >= VALKEY_VERSION_MIN => {
                self.each(|field| field.string()?.string()?.bytes(8))
            }
            22 => self.each(|field| field.lengths(1)?.string()?.string()),
            24 => self.bytes(8)?.each(|field| field.lengths(1)?.string()?.string()),
            25 => self.bytes(8)?.string(),
            15 | 19 | 21 | 26 | 27 => self.stream(form),
            ARRAY => self.array(),
            MODULE => self.lengths(1)?.module_data(),
            // Strings, and collections that are packed into one.
            _ => self.string(),
        }
        .map(drop)
    }

    /// Each later form adds counters or lists to the one before it.
    fn stream(&mut self, form: u8) -> io::Result<&mut Self> {
        let (counters, group_counters) = if form >= 19 { (8, 3) } else { (3, 2) };
        let times = if form >= 21 { 16 } else { 8 };
        self.each(|node| node.string()?.string())?.lengths(counters)?;
        self.each(|group| {
            group
                .string()?
                .lengths(group_counters)?
                .each(|pending| pending.bytes(24)?.lengths(1))?;
            group.each(|consumer| consumer.string()?.bytes(times)?.each(|id| id.bytes(16)))?;
            if form >= 27 { group.each(|id| id.bytes(16)) } else { Ok(group) }
        })?;
        if form >= 26 {
            self.lengths(2)?
                .each(|producer| producer.string()?.each(|id| id.string()?.lengths(2)))?;
            self.lengths(2)?;
        }
        Ok(self)
    }

    /// A count, an optional position for inserts, and each element's index, tag and value.
    fn array(&mut self) -> io::Result<&mut Self> {
        let count = self.reader.length()?;
        let has_position = self.reader.length()? != 0;
        self.lengths(has_position.into())?;
        for _ in 0..count {
            match self.lengths(1)?.reader.length()? {
                0 | 3 => self.string()?,
                // An integer, or a float.
                1 | 2 => self.bytes(8)?,
                _ => return Err(invalid("bad element of an array")),
            };
        }
        Ok(self)
    }

    /// Module data is a sequence of tagged numbers and strings, which ends with the tag 0.
    pub(crate) fn module_data(&mut self) -> io::Result<&mut Self> {
        loop {
            match self.reader.length()? {
                0 => return Ok(self),
                1 | 2 => self.lengths(1)?,
                3 => self.bytes(4)?,
                4 => self.bytes(8)?,
                5 => self.string()?,
                _ => return Err(invalid("bad module data")),
            };
        }
    }
}
