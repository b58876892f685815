//! Writes the elements of a restored stream.

use super::carried::{self, GAPS_MAX};
use super::positions::shares_groups;
use super::rows::{self, Consumer, CounterShare, Group, Owned, Pending, Progress, Value};
use super::stream::{Entry, Stream};
use crate::txn::{Key, Txn, corrupt};
use bytes::Bytes;
use flotilla_model::types::stream::{ID_BYTES, is_carried_progress};
use flotilla_topology::features::Feature;
use std::io;

/// Whether commands can read this element as a counter share or a part of a consumer group.
pub(crate) fn is_valid_state(name: &[u8], value: &Bytes) -> bool {
    let has_id = name.len() > ID_BYTES;
    match name.first().copied() {
        Some(Progress::KIND) => {
            is_carried_progress(name)
                && Progress::decode(value).is_ok_and(|it| it.runs.all().len() <= GAPS_MAX + 1)
        }
        Some(CounterShare::KIND) => CounterShare::decode(value).is_ok(),
        Some(Group::KIND) => Group::decode(value).is_ok(),
        Some(Consumer::KIND) => Consumer::decode(value).is_ok(),
        Some(Pending::KIND) => has_id && Pending::decode(value).is_ok(),
        Some(Owned::KIND) => has_id && Owned::decode(value).is_ok(),
        _ => false,
    }
}

/// Writes one element of a copy. What a group carries must come before the group.
pub(super) fn put(
    txn: &mut Txn<'_>,
    stream: &mut Stream,
    name: &Bytes,
    value: Bytes,
) -> io::Result<()> {
    let can_carry = txn.merges_with(Feature::SharedGroups)
        || (!txn.is_synced() && txn.policy().level.has(Feature::SharedGroups));
    if is_carried_progress(name) && !can_carry {
        return Ok(());
    }
    if let Some(group) = name.strip_prefix(rows::GROUPS)
        && shares_groups(txn)
        && txn.field(&stream.key, &carried::name(group))?.is_none()
    {
        // Marks the group as shared, in case it gains a home or is backed up before its first use.
        stream.put(txn, &carried::name(group), &Progress::default())?;
    }
    txn.set_field(&mut stream.key, name, value).map(drop)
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
        put(txn, &mut stream, name, value.clone())?;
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

/// The name and the value of an entry's element.
pub(crate) fn element_of((id, fields): &Entry) -> (Bytes, Bytes) {
    (rows::entry_name(*id), fields.encode())
}

/// The number of entries in a visible stream.
pub(crate) fn length(txn: &Txn<'_>, name: &Bytes) -> io::Result<u64> {
    Stream { key: txn.load(name)? }.length(txn)
}

/// Whether [`write()`] adapts an element to this cluster, rather than storing it as it is.
pub(crate) fn is_adapted(name: &[u8]) -> bool {
    matches!(name.first().copied(), Some(Progress::KIND | CounterShare::KIND | Group::KIND))
}

/// Makes a stream's counters include `count` staged entries, of which `last` names the newest.
pub(crate) fn count_entries(
    txn: &mut Txn<'_>,
    key: Key,
    count: u64,
    last: &Bytes,
) -> io::Result<Key> {
    let mut stream = Stream { key };
    if last.starts_with(rows::ENTRIES) {
        let mut share = stream.shares(txn)?.own;
        share.last_id = share.last_id.max(rows::id_in(last).map_err(corrupt)?);
        share.entries_added = share.entries_added.max(count as i64);
        stream.put_share(txn, share)?;
    }
    Ok(stream.key)
}
