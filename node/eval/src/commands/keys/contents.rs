//! Reads a key's whole contents and overwrites another key with them, for COPY, RENAME, DUMP and
//! RESTORE. Row keys contain the key name, so every row is rewritten and the contents must fit in
//! one command's write, unless they are staged.

use super::expiring_hash;
use crate::commands::shared::args::Stop;
use crate::commands::streams::image::StreamImage;
use crate::large_writes;
use crate::limits::{ROW_OVERHEAD_BYTES, WRITE_BYTES_MAX};
use crate::txn::field_expiry::TimedField;
use crate::txn::{Key, Txn};
use bytes::Bytes;
use flotilla_model::Type;
use flotilla_model::keys::escaped_len;
use flotilla_model::staged::Staged;
use flotilla_model::types::list::position;

/// The whole value of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Contents {
    /// The value of a string.
    String(Bytes),
    /// Element names and values, in order. A list's names are positions, which are meaningless in
    /// another key.
    Elements(Type, Vec<(Bytes, Bytes)>),
    /// The fields of a hash of which at least one has an expiry.
    ExpiringHash(Vec<TimedField>),
    /// A stream with its consumer groups.
    Stream(StreamImage),
}

/// Reads a visible key. Fails if its contents are too large to write under the target's name.
pub(crate) fn read(
    txn: &Txn<'_>,
    key: &Key,
    target: &[u8],
    command: &str,
) -> Result<Contents, Stop> {
    let Some(ty) = key.ty.filter(|ty| *ty != Type::String) else {
        return Ok(Contents::String(txn.string(key)?.unwrap_or_default()));
    };
    if ty == Type::Hash && key.head.expiring.count != 0 {
        return expiring_hash::read(txn, key, target, command);
    }
    let mut all = Vec::new();
    let (mut bytes, each) = (0, escaped_len(target) + ROW_OVERHEAD_BYTES);
    let mut count = |row_bytes: usize| {
        bytes += each + row_bytes;
        if bytes > WRITE_BYTES_MAX {
            return Err(Stop::error(format!(
                "ERR '{command}' of this key would write more than {WRITE_BYTES_MAX} bytes: copy \
                 its elements in batches"
            )));
        }
        Ok(())
    };
    let known = key.head.known_count(txn.context.now_ms).unwrap_or(0) as usize;
    if known > WRITE_BYTES_MAX / each {
        count(WRITE_BYTES_MAX)?; // refuses the key without reading it
    }
    if ty == Type::Stream {
        return StreamImage::read(txn, key, count).map(Contents::Stream);
    }
    for element in txn.fields(key) {
        let (name, value) = element?;
        count(name.len() + value.len())?;
        all.push((name, value));
    }
    Ok(Contents::Elements(ty, all))
}

/// Overwrites a key with these contents. `end` is its expiry, if any.
pub(crate) fn write_over(
    txn: &mut Txn<'_>,
    mut target: Key,
    contents: Contents,
    end: Option<u64>,
) -> Result<(), Stop> {
    let Some(contents) = expiring_hash::admit(txn, contents)? else {
        if target.ty.is_some() {
            txn.delete(target);
        }
        return Ok(());
    };
    txn.overwrite(&mut target);
    match contents {
        Contents::ExpiringHash(fields) => expiring_hash::write(txn, &mut target, fields)?,
        Contents::String(value) => {
            txn.claim(&mut target, Type::String);
            txn.write_string(&mut target, value);
        }
        Contents::Stream(image) => target = image.write(txn, target)?,
        Contents::Elements(ty, all) => {
            txn.claim(&mut target, ty);
            for (index, (name, value)) in (0..).zip(all) {
                // List positions are never reused, even in another key: the target may hold
                // tombstones for the elements of an earlier copy.
                let name = match ty.has_positions() {
                    true => position::nth(index, txn.own_stamp()),
                    false => name,
                };
                txn.set_field(&mut target, &name, value)?;
            }
        }
    }
    if let Some(end) = end {
        txn.set_expiry(&mut target, end);
    }
    txn.save(target);
    Ok(())
}

/// As [`write_over`], for staged elements. A stream's counters and groups are part of the commit.
pub(super) fn commit_over(
    txn: &mut Txn<'_>,
    mut target: Key,
    (staged, stream): (Staged, Option<StreamImage>),
    end: Option<u64>,
) -> Result<(), Stop> {
    txn.overwrite(&mut target);
    txn.claim(&mut target, staged.ty);
    if let Some(mut stream) = stream {
        stream.count_entries(staged.count);
        target = stream.write(txn, target)?;
    }
    if let Some(end) = end {
        txn.set_expiry(&mut target, end);
    }
    large_writes::commit(txn, &mut target, staged)?;
    txn.save(target);
    Ok(())
}
