//! Rejoin after a fence: drops the rows of the returning cluster that a surviving cluster has
//! already deleted.
//!
//! While the cluster was away, the others deleted data and garbage-collected the tombstones. A row
//! that only the returning cluster has is therefore either new (the survivor never received it) or
//! deleted (the survivor once had it). The watermarks of the sync snapshot decide which. Element
//! tombstones, key tombstones and type registers are always joined. An expiry that the survivor has
//! collected stays only where it can hide none of the survivor's values (`Head::void_revoked_expiry`).
//!
//! A key without unseen writes therefore ends exactly as the survivor has it. That is every key of a
//! standby, whose rejoin thus has the result of a rewind.

use crate::limits::step;
use crate::txn::{Key, Txn, corrupt};
use bytes::Bytes;
use flotilla_base::flaws::{self, Flaw, LaterFlaw};
use flotilla_model::keys::{self, RowKey};
use flotilla_model::view::Row;
use flotilla_model::{Effect, Element, Parts, Type};
use flotilla_topology::slot::Slot;
use flotilla_topology::stamp::Stamp;
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

/// A row range of a surviving cluster's sync snapshot, and the writes that it had received.
pub struct SurvivorRange<'c> {
    /// The range of key metadata rows.
    pub heads: Range<Bytes>,
    /// The range of element rows.
    pub elements: Range<Bytes>,
    /// All rows that the other cluster has in these ranges.
    pub effects: &'c [Effect],
    /// Whether the survivor had received the write with this slot and timestamp.
    pub had: &'c dyn Fn(Slot, Stamp) -> bool,
}

/// The metadata row and the element row at which the next step resumes.
pub type RejoinCursor = (Bytes, Bytes);

/// Drops the local writes that the survivor has deleted. Each row read is subtracted from `budget`.
/// Returns where to resume if the range was not finished. The transaction's GC horizon must be the
/// survivor's.
///
/// # Panics
/// In a namespace that is not synced.
pub fn cover(
    txn: &mut Txn<'_>,
    coverage: &SurvivorRange<'_>,
    budget: &mut usize,
) -> io::Result<Option<RejoinCursor>> {
    cover_except(txn, coverage, budget, &|_, _| false)
}

/// As [`cover`], for a cluster whose log is still shipped. It keeps a counter total or a layer whose
/// last write `is_in_flight`, because that write brings all of it to the other clusters.
///
/// # Panics
/// In a namespace that is not synced.
pub fn cover_except(
    txn: &mut Txn<'_>,
    coverage: &SurvivorRange<'_>,
    budget: &mut usize,
    is_in_flight: &dyn Fn(Slot, Stamp) -> bool,
) -> io::Result<Option<RejoinCursor>> {
    assert!(txn.is_synced(), "only synced namespaces rejoin after a fence");
    let had_of = |slot: Slot, element: &Element| {
        let totals = element.sums.iter().map(|sum| (sum.start, sum.stamp));
        let spans = totals.chain(if element.has_layers() { element.spans() } else { Vec::new() });
        let kept = Vec::from_iter(spans.filter(|it| is_in_flight(slot, it.1)).map(|it| it.0));
        move |stamp| (coverage.had)(slot, stamp) && !kept.contains(&stamp)
    };
    let theirs: BTreeMap<Bytes, &Effect> =
        coverage.effects.iter().map(|effect| (row_of(effect), effect)).collect();
    let (heads, left) = rows(txn, &coverage.heads, budget)?;
    for (row, _) in heads {
        let RowKey::Head { slot, key } = keys::decode(&row).map_err(corrupt)? else { continue };
        let key = txn.load_metadata(slot, &key)?;
        let had = had_of(slot, &key.head.string);
        cover_head(txn, key, theirs.get(&row).copied(), had)?;
    }
    if let Some(next) = left {
        txn.update_indexes()?;
        return Ok(Some((next, coverage.elements.start.clone())));
    }
    let (elements, left) = rows(txn, &coverage.elements, budget)?;
    // The previous row's key, which is reused if it was not modified.
    let mut last: Option<Key> = None;
    for (row, value) in elements {
        let RowKey::Element { slot, key, ty, name } = keys::decode(&row).map_err(corrupt)? else {
            continue;
        };
        let before = txn.read_element(&value)?;
        let theirs = element_of(theirs.get(&row).copied());
        let had = &had_of(slot, &before);
        let mut after = before.next_to(theirs, had);
        if after.has_expiry() && !flaws::has_later(LaterFlaw::RemovedExpiryRejoins) {
            after.drop_unpassed_expiries(theirs, txn.context.forgotten_ms, had);
        }
        let mut key = match last.take().filter(|last| last.slot == slot && last.name == key) {
            Some(last) => last,
            None => txn.load_metadata(slot, &key)?,
        };
        if after != before {
            after.trim(key.head.floor);
        }
        // A kept value may predate the survivor's GC horizon, which came with the key's metadata.
        let forgotten = key.head.forgotten;
        key.lower_gc_horizon(ty, after.earliest_in_effect(key.floor));
        if after == before && key.head.forgotten == forgotten {
            last = Some(key);
            continue;
        }
        if after != before {
            change(txn, &mut key, (ty, &name), &before, &after)?;
        }
        txn.save(key);
    }
    txn.update_indexes()?;
    Ok(left.map(|next| (coverage.heads.end.clone(), next)))
}

/// Drops what the survivor, whose row is `theirs`, has removed of a key's string and expiry.
fn cover_head(
    txn: &mut Txn<'_>,
    mut key: Key,
    theirs: Option<&Effect>,
    had: impl Fn(Stamp) -> bool,
) -> io::Result<()> {
    let their_head = theirs.and_then(|effect| match effect {
        Effect::Head { head, .. } => Some(head),
        Effect::Element { .. } => None,
    });
    let mut after = key.head.string.next_to(element_of(theirs), &had);
    let string_changed = after != key.head.string;
    if string_changed {
        after.trim(key.head.floor);
        key.head.string = after;
    }
    let expiry = key.head.expiry;
    if flaws::has(Flaw::CoverageOfAll) {
        let is_theirs = their_head.is_some_and(|head| head.expiry.is_some());
        key.head.expiry = expiry.filter(|expiry| is_theirs || !had(expiry.stamp));
    } else if !flaws::has_later(LaterFlaw::RemovedExpiryRejoins) {
        key.head.void_revoked_expiry(their_head, txn.context.forgotten_ms, &had);
    }
    if key.head.expiry != expiry {
        txn.follow_replaced_expiry(&mut key)?;
        key.lower_gc_horizon(Type::String, key.head.string.earliest_visible(key.floor));
    } else if !string_changed {
        return Ok(());
    }
    txn.queue_bare(&key)?;
    txn.save(key);
    Ok(())
}

/// Stores the remainder of an element, and updates the count and the indexes.
pub(super) fn change(
    txn: &mut Txn<'_>,
    key: &mut Key,
    (ty, name): (Type, &Bytes),
    before: &Element,
    after: &Element,
) -> io::Result<()> {
    if key.head.ty() == Some(ty) {
        Txn::recount(key, before, after);
    }
    txn.store(key, (ty, name), before, after, Parts::NONE)?;
    txn.queue_element(key, ty, name, before, after);
    txn.note_late_element(key, after);
    txn.queue_bare(key)
}

/// An effect's row key.
pub(super) fn row_of(effect: &Effect) -> Bytes {
    match effect {
        Effect::Head { slot, key, .. } => keys::head(*slot, key),
        Effect::Element { slot, key, ty, name, .. } => keys::element(*slot, key, *ty, name),
    }
}

/// The element of a row, which is empty if there is no row.
fn element_of(effect: Option<&Effect>) -> &Element {
    static NONE: Element = Element { register: None, resets: Vec::new(), sums: Vec::new() };
    match effect {
        Some(Effect::Head { head, .. }) => &head.string,
        Some(Effect::Element { element, .. }) => element,
        None => &NONE,
    }
}

/// Reads a range within the budget and the size limit of a step. Also returns the first unread row.
pub(super) fn rows(
    txn: &Txn<'_>,
    range: &Range<Bytes>,
    budget: &mut usize,
) -> io::Result<(Vec<Row>, Option<Bytes>)> {
    let (found, beyond) = step(txn.view.scan(range.clone(), false), *budget)?;
    *budget -= found.len();
    Ok((found, beyond))
}
