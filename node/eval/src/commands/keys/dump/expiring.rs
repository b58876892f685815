//! Payloads of hashes with field expiries. Times are milliseconds since 1970.
//!
//! | form | written by | body |
//! |---|---|---|
//! | 24 | Redis 7.4 and later, DUMP | earliest time (8), count; offset, name, value per field |
//! | 25 | Redis 7.4 and later | earliest time (8), a listpack of name, value, time per field |
//! | 22, 23 | release candidates of Redis 7.4 | as 24 and 25 without the earliest time |
//! | 22 | Valkey 9 | count, then name, value, time (8) per field |
//!
//! In form 24 an offset is a length: 0 for no expiry, otherwise 1 more than the distance from the
//! earliest time. Redis' form 22 has the time itself there. In a listpack 0 is no expiry, and
//! Valkey writes -1. Only the payload's version tells the two meanings of 22 apart.

use super::decode::{Reader, fitting};
use super::encode::{put_len, put_number, put_text};
use super::input::bad;
use super::{decode, packed, too_large};
use crate::commands::keys::contents::Contents;
use crate::commands::keys::expiring_hash::contents_of;
use crate::commands::shared::args::Stop;
use crate::commands::shared::collection::Budget;
use crate::txn::field_expiry::TimedField;
use bytes::Bytes;
use flotilla_base::integer::parse_integer;
use std::collections::HashSet;

/// The first RDB version with the form that DUMP writes: Redis 7.4.
pub(super) const VERSION_WRITTEN: u16 = 12;
/// Valkey numbers its own RDB versions from here; lower ones are those of Redis.
const VALKEY_VERSION_MIN: u16 = 80;

const TABLE_CANDIDATE: u8 = 22;
const LISTPACK_CANDIDATE: u8 = 23;
pub(super) const TABLE: u8 = 24;
const LISTPACK: u8 = 25;
const VALKEY_TABLE: u8 = 22;

const VALKEY_NO_EXPIRY: i64 = -1;
/// The latest time that a Redis payload may hold.
const REDIS_MS_MAX: u64 = (1 << 48) - 1;

/// Whether a form is a hash with field expiries in this RDB version.
pub(super) fn is_expiring(form: u8, version: u16) -> Result<bool, Stop> {
    match (form, version >= VALKEY_VERSION_MIN) {
        (VALKEY_TABLE, true) | (TABLE_CANDIDATE..=LISTPACK, false) => Ok(true),
        // From here on Valkey's numbers do not mean what those of Redis do.
        (VALKEY_TABLE.., true) => Err(bad()),
        _ => Ok(false),
    }
}

/// Decodes the body of a payload with this RDB version. Other forms go to `decode`.
pub(super) fn contents(body: Bytes, version: u16, mut budget: Budget) -> Result<Contents, Stop> {
    let form = *body.first().ok_or_else(bad)?;
    if !is_expiring(form, version)? {
        return decode::contents(body, budget);
    }
    let (mut reader, mut all) = (Reader::new(body.slice(1..)), Vec::new());
    each_field(&mut reader, form, version, &mut |field| {
        budget.take(field.name.len() + field.value.len()).map_err(|_| too_large())?;
        all.push(field);
        Ok(())
    })?;
    let mut seen = HashSet::with_capacity(all.len());
    let distinct = all.iter().all(|field| seen.insert(&field.name));
    if !distinct || all.is_empty() || reader.input.left() > 0 {
        return Err(bad());
    }
    Ok(contents_of(all))
}

type EachField<'a> = &'a mut dyn FnMut(TimedField) -> Result<(), Stop>;

/// Reads a hash of a form for which [`is_expiring`] holds, and passes on each field.
pub(super) fn each_field(
    reader: &mut Reader,
    form: u8,
    version: u16,
    each: EachField<'_>,
) -> Result<(), Stop> {
    let mut fields = Fields(each);
    let earliest_ms = match form {
        TABLE | LISTPACK => u64::from_le_bytes(reader.input.array()?),
        _ => 1,
    };
    match form {
        _ if version >= VALKEY_VERSION_MIN => fields.valkey_table(reader),
        LISTPACK | LISTPACK_CANDIDATE => fields.listpack(reader.text()?),
        _ => fields.table(reader, earliest_ms),
    }
}

/// Assembles fields from the items of a hash.
struct Fields<'a>(EachField<'a>);

fn redis_time(ms: Option<u64>) -> Result<u64, Stop> {
    ms.filter(|ms| *ms <= REDIS_MS_MAX).ok_or_else(bad)
}

impl Fields<'_> {
    fn push(&mut self, name: Bytes, value: Bytes, expires_ms: Option<u64>) -> Result<(), Stop> {
        (self.0)(TimedField { name: fitting(name)?, value: fitting(value)?, expires_ms })
    }

    /// Each field takes some bytes of the payload, so a count that is too high fails soon.
    fn table(&mut self, reader: &mut Reader, earliest_ms: u64) -> Result<(), Stop> {
        for _ in 0..reader.count()? {
            let offset = reader.count()?.checked_sub(1);
            let ms =
                offset.map(|offset| redis_time(earliest_ms.checked_add(offset))).transpose()?;
            self.push(reader.text()?, reader.text()?, ms)?;
        }
        Ok(())
    }

    fn valkey_table(&mut self, reader: &mut Reader) -> Result<(), Stop> {
        for _ in 0..reader.count()? {
            let (name, value) = (reader.text()?, reader.text()?);
            let ms = match i64::from_le_bytes(reader.input.array()?) {
                VALKEY_NO_EXPIRY => None,
                // Valkey accepts later times than Redis, and DUMP must be able to write them.
                ms => Some(u64::try_from(ms).map_err(|_| bad())?.min(REDIS_MS_MAX)),
            };
            self.push(name, value, ms)?;
        }
        Ok(())
    }

    fn listpack(&mut self, blob: Bytes) -> Result<(), Stop> {
        let (mut name, mut value) = (None, None);
        packed::listpack(blob, &mut |item| {
            match (name.take(), value.take()) {
                (Some(name), Some(value)) => {
                    let ms = redis_time(parse_integer(&item).and_then(|ms| ms.try_into().ok()))?;
                    self.push(name, value, (ms != 0).then_some(ms))?;
                }
                (Some(first), None) => (name, value) = (Some(first), Some(item)),
                (None, _) => name = Some(item),
            }
            Ok(())
        })?;
        if name.is_some() { Err(bad()) } else { Ok(()) }
    }
}

/// Encodes a hash in form 24.
pub(super) fn body(fields: &[TimedField]) -> Vec<u8> {
    let earliest_ms = fields.iter().filter_map(|field| field.expires_ms).min().unwrap_or(0);
    let mut out = vec![TABLE];
    out.extend_from_slice(&earliest_ms.to_le_bytes());
    put_len(&mut out, fields.len());
    for field in fields {
        put_offset(&mut out, field.expires_ms, earliest_ms);
        put_text(&mut out, &field.name);
        put_text(&mut out, &field.value);
    }
    out
}

/// Writes the expiry of a field in form 24.
pub(super) fn put_offset(out: &mut Vec<u8>, expires_ms: Option<u64>, earliest_ms: u64) {
    put_number(out, expires_ms.map_or(0, |ms| ms - earliest_ms + 1));
}
