//! Writes the elements of a restored stream.

use super::rows::{self, Consumer, CounterShare, Fields, Group, Owned, Pending, Value};
use super::stream::Stream;
use crate::txn::{Key, Txn, corrupt};
use bytes::Bytes;
use std::io;

/// The length of an entry's name: its kind and its ID.
const ENTRY_NAME_BYTES: usize = 17;

/// Whether commands can read an element with this name and value.
pub(crate) fn is_valid(name: &[u8], value: &Bytes) -> bool {
    let has_id = name.len() >= ENTRY_NAME_BYTES;
    match name.first().copied() {
        Some(CounterShare::KIND) => CounterShare::decode(value).is_ok(),
        Some(Group::KIND) => Group::decode(value).is_ok(),
        Some(Consumer::KIND) => Consumer::decode(value).is_ok(),
        Some(Pending::KIND) => has_id && Pending::decode(value).is_ok(),
        Some(Owned::KIND) => has_id && Owned::decode(value).is_ok(),
        Some(Fields::KIND) => name.len() == ENTRY_NAME_BYTES && Fields::decode(value).is_ok(),
        _ => false,
    }
}

/// Adds valid elements to a stream, and returns its key for the caller to save. The counter shares
/// of all clusters become one share of this cluster, which may be linked with others later.
pub(crate) fn write<'e>(
    txn: &mut Txn<'_>,
    key: Key,
    elements: impl Iterator<Item = (&'e Bytes, &'e Bytes)>,
) -> io::Result<Key> {
    let mut stream = Stream { key };
    let mut share = stream.shares(txn)?.own;
    for (name, value) in elements {
        if name.starts_with(rows::SHARES) {
            share = share.and(CounterShare::decode(value).map_err(corrupt)?);
            continue;
        }
        txn.set_field(&mut stream.key, name, value.clone())?;
        // A synced stream can have entries that no counter includes: see `Stream::shares`.
        if name.starts_with(rows::ENTRIES) {
            share.last_id = share.last_id.max(rows::id_in(name).map_err(corrupt)?);
        }
    }
    let length = stream.length(txn)?;
    if length > 0 {
        share.entries_added = share.entries_added.max(length as i64);
    }
    stream.put_share(txn, share)?;
    Ok(stream.key)
}
