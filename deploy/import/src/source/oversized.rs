//! Reads a collection that is too large for Flotilla's DUMP, page by page into a temporary file.

use crate::rdb::digest::read_in_pages;
use crate::rdb::value::{DiskFile, Value};
use flotilla_client::blocking::{Connection, Error, Result, shown};
use flotilla_client::resp;
use flotilla_eval::RdbItem;
use std::io::{self, BufWriter, Seek, Write};
use std::path::Path;
use std::sync::Arc;

// The RDB types that are written.
const LIST: u8 = 1;
const SET: u8 = 2;
const SORTED_SET: u8 = 5;
/// It has an expiry, or 0, before each field.
const EXPIRING_HASH: u8 = 22;

/// The RDB version in which [`EXPIRING_HASH`] has that meaning.
const VERSION: u16 = 12;
/// Precedes a length of eight bytes.
const LENGTH_MARK: u8 = 0x81;

fn put_length(out: &mut impl Write, length: u64) -> io::Result<()> {
    out.write_all(&[LENGTH_MARK])?;
    out.write_all(&length.to_be_bytes())
}

fn put_string(out: &mut impl Write, string: &[u8]) -> io::Result<()> {
    put_length(out, string.len() as u64)?;
    out.write_all(string)
}

fn put_item(out: &mut impl Write, form: u8, item: RdbItem) -> io::Result<()> {
    match (form, item) {
        (LIST, RdbItem::ListElement(bytes)) | (SET, RdbItem::Member(bytes)) => {
            put_string(out, &bytes)
        }
        (SORTED_SET, RdbItem::Scored(name, score)) => {
            put_string(out, &name)?;
            out.write_all(&score.to_le_bytes())
        }
        (EXPIRING_HASH, RdbItem::Field(name, value, expires_ms)) => {
            put_length(out, expires_ms.map_or(0, |ms| ms.max(1)))?;
            put_string(out, &name)?;
            put_string(out, &value)
        }
        _ => Err(io::Error::other("a key changed its type while it was read")),
    }
}

/// Writes the count at the start, and returns the length of the file.
fn finish(mut out: impl Write + Seek, count: u64) -> io::Result<u64> {
    let len = out.stream_position()?;
    out.rewind()?;
    put_length(&mut out, count)?;
    out.flush().map(|()| len)
}

/// The value of a key, unless it is missing.
pub(crate) fn read(source: &mut Connection, dir: &Path, key: &[u8]) -> Result<Option<Value>> {
    let form = match &resp::text(&source.call(&[b"TYPE", key])?)[..] {
        b"none" => return Ok(None),
        b"list" => LIST,
        b"set" => SET,
        b"zset" => SORTED_SET,
        b"hash" => EXPIRING_HASH,
        other => {
            return Err(Error::Failed(format!(
                "cannot import key \"{}\": a {} that is too large for DUMP is not supported; import \
                 the file of `flotilla export --format rdb` instead",
                shown(key),
                shown(other)
            )));
        }
    };
    let file = DiskFile::temporary(dir)?;
    let (mut out, mut count) = (BufWriter::new(&file.0), 0);
    let mut written = put_length(&mut out, 0);
    read_in_pages(source, key, &mut |item| {
        count += 1;
        if written.is_ok() {
            written = put_item(&mut out, form, item);
        }
    })?;
    let len = written.and(finish(out, count)).map_err(Error::file(dir))?;
    Ok((count > 0).then(|| Value { source: Arc::new(file), body: 0..len, form, version: VERSION }))
}
