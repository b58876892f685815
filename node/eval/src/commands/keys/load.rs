//! Writes the keys of a restore into a locked or a live group. A large key arrives in several
//! pieces, so no limit on the size of a command applies.
//!
//! Below format level 4, such a key is *partial* in a live group until its last piece: it has the
//! expiry [`PARTIAL_KEY_EXPIRY_MS`], and clients can only delete it. So it holds no write that a
//! client has made since, and any later restore, in any cluster, may replace it. From level 4 it is
//! staged instead: see `load_staged`.

use crate::commands::streams::load as stream;
use crate::merge::CONFLICT_WINDOW_MS;
use crate::notify::{Class, KeyState};
pub use crate::txn::PARTIAL_KEY_EXPIRY_MS;
use crate::txn::field_expiry::FieldExpiry;
use crate::txn::{Key, Txn, corrupt};
use bytes::Bytes;
use flotilla_model::keys::{self, RowKey};
use flotilla_model::types::list::position;
use flotilla_model::types::stream::is_entry;
use flotilla_model::view::Rows;
use flotilla_model::{Head, Type, decode_head};
use flotilla_topology::slot::Slot;
use flotilla_topology::stamp::Stamp;
use std::io;

/// A synced group with more deleted keys than this does not count as empty until they are collected.
const TOMBSTONES_SCANNED_MAX: usize = 16_384;
/// Rows of the expiry index that a search for partial keys reads.
const MARKS_SCANNED_MAX: usize = 64;

/// An element of a collection, or the value of a string.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Item {
    /// The element's name in its row. Empty in a string and in a list.
    pub name: Bytes,
    /// The element's visible value.
    pub value: Bytes,
    /// When a hash field expires, in milliseconds since 1970; 0 for never.
    pub expires_ms: u64,
}

/// A key, or some consecutive elements of one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Piece {
    /// The key's name.
    pub key: Bytes,
    /// The key's type.
    pub ty: Type,
    /// The number of items in the key's earlier pieces.
    pub offset: u64,
    /// The items, in the order of their rows.
    pub items: Vec<Item>,
    /// In the key's last piece: when the key expires, or 0 for never. An earlier expiry could
    /// delete the first pieces, and the later ones would then stay for ever.
    pub end: Option<u64>,
}

/// What a restore into a live group has done.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Tally {
    /// Keys that did not exist, and were written.
    pub missing: u64,
    /// Keys that existed, and were replaced or kept.
    pub existing: u64,
    /// The key of which only the first pieces have been written.
    pub partial: Option<Bytes>,
    /// The timestamp of that key's mark. `None` if all its elements so far had expired.
    pub marked: Option<Stamp>,
    /// A key that was deleted or changed between two of its pieces, and did not get the rest.
    pub cut_short: Option<Bytes>,
}

/// Why a piece cannot be written to this group, if it cannot.
pub fn refusal(txn: &Txn<'_>, piece: &Piece) -> Option<&'static str> {
    if !txn.context.slots.contains(txn.slot(&piece.key)) {
        return Some("it belongs to another group");
    }
    if piece.key.len() > txn.policy().key_bytes_max {
        return Some("its name is longer than limits.key_bytes_max");
    }
    let is_valid = |item: &Item| match piece.ty {
        ty if item.expires_ms != 0 && !ty.has_element_expiry() => false,
        Type::String if piece.items.len() != 1 || piece.end.is_none() => false,
        Type::Stream if !is_entry(&item.name) => stream::is_valid_state(&item.name, &item.value),
        ty => ty.is_valid(&item.name, &item.value),
    };
    let is_time = |ms: u64| i64::try_from(ms).is_ok();
    let all_valid = piece.items.iter().all(|item| is_valid(item) && is_time(item.expires_ms));
    let fits = piece.offset < 1 << 62 && piece.end.is_none_or(is_time);
    (piece.items.is_empty() || !all_valid || !fits).then_some("its contents are not valid")
}

/// Writes a piece that [`refusal`] accepts. Keys and fields that have expired are left out.
pub fn write(txn: &mut Txn<'_>, piece: &Piece) -> io::Result<()> {
    let now_ms = txn.context.now_ms;
    let has_expired = |ms: u64| (1..=now_ms).contains(&ms);
    let mut key = txn.load(&piece.key)?;
    if piece.end.is_some_and(has_expired) {
        if key.ty.is_some() {
            txn.delete(key);
        }
        return txn.update_indexes();
    }
    if key.ty.is_none() && piece.items.iter().all(|item| has_expired(item.expires_ms)) {
        return Ok(());
    }
    if key.ty.is_some_and(|ty| ty != piece.ty) {
        txn.overwrite(&mut key);
    }
    txn.claim(&mut key, piece.ty);
    match piece.ty {
        Type::String => txn.write_string(&mut key, piece.items[0].value.clone()),
        Type::Stream => {
            let elements = piece.items.iter().map(|item| (&item.name, &item.value));
            key = stream::write(txn, key, elements)?;
        }
        ty @ (Type::Hash | Type::List | Type::Set | Type::SortedSet) => {
            // Another cluster may have written to the key before the first piece arrived there.
            let continues = piece.offset > 0;
            let mut last = match ty.has_positions() && continues {
                true => txn.edge_under(&key, b"", true)?.map(|(name, _)| name),
                false => None,
            };
            for item in &piece.items {
                let expiry = match item.expires_ms {
                    0 => FieldExpiry::Never,
                    ms if has_expired(ms) => continue,
                    ms => FieldExpiry::At(ms),
                };
                let name = match ty.has_positions() {
                    true => {
                        let next = position::after(last.as_deref(), txn.own_stamp());
                        last.insert(next).clone()
                    }
                    false if continues && txn.field(&key, &item.name)?.is_some() => continue,
                    false => item.name.clone(),
                };
                txn.set_field_with(&mut key, &name, item.value.clone(), expiry)?;
            }
        }
    }
    if let Some(end) = piece.end.filter(|end| *end != 0) {
        txn.set_expiry(&mut key, end);
    }
    txn.save(key);
    txn.update_indexes()
}

/// Writes a piece that [`refusal`] accepts while clients use the group. A key that exists is
/// replaced, or with `only_missing` kept unless it is partial. A restored key that has expired
/// replaces nothing.
pub fn write_live(
    txn: &mut Txn<'_>,
    piece: &Piece,
    only_missing: bool,
    tally: &mut Tally,
) -> io::Result<()> {
    let (key, partial) = (txn.load(&piece.key)?, tally.partial.take());
    let marked = tally.marked.take();
    let now_ms = txn.context.now_ms;
    let has_expired = |ms: u64| (1..=now_ms).contains(&ms);
    let is_over =
        |end: u64| has_expired(end) || piece.items.iter().all(|it| has_expired(it.expires_ms));
    if piece.offset > 0 {
        if partial.as_ref() != Some(&piece.key) {
            return Ok(());
        } else if !has_earlier_pieces(txn, &key, piece.ty, marked) {
            tally.cut_short = partial;
            return Ok(());
        }
    } else if piece.end.is_some_and(is_over) || !make_way(txn, key, piece.ty, only_missing, tally)?
    {
        return Ok(());
    }
    write(txn, piece)?;
    if piece.offset > 0 || piece.end.is_none() {
        tally.marked = mark(txn, piece)?;
    }
    match piece.end {
        Some(_) => txn.notify(Class::GENERIC, "restore", &piece.key),
        None => tally.partial = Some(piece.key.clone()),
    }
    Ok(())
}

/// Counts a key, and empties it for a restored value of type `ty`. Returns false if it is kept.
pub(super) fn make_way(
    txn: &mut Txn<'_>,
    mut key: Key,
    ty: Type,
    only_missing: bool,
    tally: &mut Tally,
) -> io::Result<bool> {
    if key.is_partial() {
        tally.missing += 1;
        empty(txn, key);
    } else if key.ty.is_some() {
        tally.existing += 1;
        if only_missing {
            return Ok(false);
        }
        empty(txn, key);
    } else {
        tally.missing += 1;
        if txn.notifies() && KeyState::of(txn, &key)?.expired {
            txn.notify(Class::EXPIRED, "expired", &key.name);
        }
        // Without a key tombstone, restores in two clusters at once would each add a list's items.
        // Other types merge harmlessly, and so keep what a client has just written elsewhere.
        if txn.is_synced() && (!only_missing || ty.has_positions()) {
            txn.overwrite(&mut key);
            txn.save(key);
        }
    }
    Ok(true)
}

/// Empties a key for its restored value. Unlike a delete, this leaves nothing of the old value's
/// counter totals and expiry to the concurrent writes of other clusters.
fn empty(txn: &mut Txn<'_>, mut key: Key) {
    if txn.is_synced() {
        txn.overwrite(&mut key);
        txn.save(key);
    } else {
        txn.delete(key);
    }
}

/// Whether a key is as the piece that got the mark `marked` has left it.
fn has_earlier_pieces(txn: &Txn<'_>, key: &Key, ty: Type, marked: Option<Stamp>) -> bool {
    let Some(marked) = marked else { return key.ty.is_none() };
    let Some(expiry) = key.head.standing_expiry().filter(|_| key.ty == Some(ty)) else {
        return false;
    };
    if key.is_partial() {
        return expiry.stamp == marked;
    }
    // Another cluster may have changed the expiry before the mark arrived there. After a longer
    // time, the tombstone of a delete in between may have been collected.
    let is_recent = txn.context.now_ms <= marked.hlc.ms() + CONFLICT_WINDOW_MS;
    txn.is_synced()
        && expiry.stamp.cluster != marked.cluster
        && is_recent
        && !key.floor.hides(marked)
}

/// Marks the key of a piece as partial, or after its last piece as whole. Returns the timestamp of
/// the mark.
fn mark(txn: &mut Txn<'_>, piece: &Piece) -> io::Result<Option<Stamp>> {
    let mut key = txn.load(&piece.key)?;
    let expiry_ms = match piece.end {
        None if key.ty.is_some() => PARTIAL_KEY_EXPIRY_MS,
        Some(_) if key.is_partial() => 0,
        _ => return Ok(None),
    };
    txn.set_expiry_or_mark(&mut key, expiry_ms);
    txn.save(key);
    txn.update_indexes()?;
    Ok(piece.end.is_none().then(|| txn.stamp()))
}

/// Whether a restore has written only some pieces of a key.
pub fn is_partial(txn: &Txn<'_>, key: &Bytes) -> io::Result<bool> {
    Ok(txn.load(key)?.is_partial())
}

/// Whether this is the metadata of a partial key. One that has lost all its elements is not.
pub fn marks_partial(head: &Head) -> bool {
    head.standing_expiry().is_some_and(|it| {
        it.at == PARTIAL_KEY_EXPIRY_MS
            && it.ty.has_elements()
            && (it.ty == Type::Stream || head.known_count(0) != Some(0))
    })
}

/// The first partial keys of a group, whichever cluster has written them.
pub fn partial_keys(rows: &dyn Rows) -> io::Result<Vec<Bytes>> {
    let first_row = |at_ms| keys::expiry(at_ms, Slot(0), b"");
    let marks = first_row(PARTIAL_KEY_EXPIRY_MS)..first_row(PARTIAL_KEY_EXPIRY_MS + 1);
    let mut found = Vec::new();
    for row in rows.scan(marks, false).take(MARKS_SCANNED_MAX) {
        if let RowKey::Expiry { slot, key, .. } = keys::decode(&row?.0).map_err(corrupt)?
            && let Some(head) = rows.get(&keys::head(slot, &key))?
            && marks_partial(&decode_head(&head).map_err(corrupt)?)
        {
            found.push(key);
        }
    }
    Ok(found)
}

/// Deletes the key that a restore was writing, if it is still partial.
pub fn delete_partial(txn: &mut Txn<'_>, name: &Bytes) -> io::Result<()> {
    let key = txn.load(name)?;
    if key.is_partial() {
        txn.delete(key);
        txn.notify(Class::GENERIC, "del", name);
    }
    txn.update_indexes()
}

/// How many of these keys exist and are whole.
pub fn count_existing(txn: &Txn<'_>, keys: &[Bytes]) -> io::Result<u64> {
    let is_whole = |key: Key| key.ty.is_some() && !key.is_partial();
    keys.iter().map(|name| Ok(u64::from(is_whole(txn.load(name)?)))).sum()
}

/// Whether a synced group may have a visible key, or an unsynced one stores any key other than an
/// expired string.
pub fn has_keys(txn: &Txn<'_>) -> io::Result<bool> {
    if txn.is_synced() {
        for (scanned, key) in txn.keys(txn.context.slots).enumerate() {
            if key?.ty.is_some() || scanned == TOMBSTONES_SCANNED_MAX {
                return Ok(true);
            }
        }
        return Ok(false);
    }
    for row in txn.view.scan(keys::of_kind(keys::HEAD), false) {
        let (row, value) = row?;
        if !flotilla_model::local_expiry::is_disposable(&row, &value, txn.context.now_ms) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Deletes all keys of an unsynced group.
pub fn discard(txn: &mut Txn<'_>) -> io::Result<()> {
    txn.clear()
}
