//! Rejoin after a fence: drops the rows of the returning cluster that a surviving cluster has
//! already deleted.
//!
//! While the cluster was away, the others deleted data and garbage-collected the tombstones. A row
//! that only the returning cluster has is therefore either new (the survivor never received it) or
//! deleted (the survivor once had it). The watermarks of the sync snapshot decide which. Element
//! tombstones, key tombstones, type registers and expiries are never dropped by this rule; they are
//! always joined.

use crate::limits::step;
use crate::txn::{Key, Txn, corrupt};
use bytes::Bytes;
use flotilla_base::flaws::{self, Flaw};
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
/// Returns where to resume if the range was not finished.
///
/// # Panics
/// In a namespace that is not synced.
pub fn cover(
    txn: &mut Txn<'_>,
    coverage: &SurvivorRange<'_>,
    budget: &mut usize,
) -> io::Result<Option<RejoinCursor>> {
    assert!(txn.is_synced(), "only synced namespaces rejoin after a fence");
    let theirs: BTreeMap<Bytes, &Element> = coverage.effects.iter().map(row_and_element).collect();
    let (heads, left) = rows(txn, &coverage.heads, budget)?;
    for (row, _) in heads {
        let RowKey::Head { slot, key } = keys::decode(&row).map_err(corrupt)? else { continue };
        let mut key = txn.load_metadata(slot, &key)?;
        let had = |stamp| (coverage.had)(slot, stamp);
        let mut after = key.head.string.next_to(of(&theirs, &row), had);
        if after != key.head.string {
            after.trim(key.head.floor);
        }
        let expiry_dropped = flaws::has(Flaw::CoverageOfAll) && drops_expiry(coverage, &key, had);
        if expiry_dropped {
            key.head.expiry = None;
        }
        if after != key.head.string || expiry_dropped {
            key.head.string = after;
            txn.queue_bare(&key)?;
            txn.save(key);
        }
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
        let mut after = before.next_to(of(&theirs, &row), |stamp| (coverage.had)(slot, stamp));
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

/// Whether the rejoin rule would drop the key's expiry if it applied to expiries. Only an injected
/// bug uses this.
fn drops_expiry(coverage: &SurvivorRange<'_>, key: &Key, had: impl Fn(Stamp) -> bool) -> bool {
    let has_expiry = |effect: &Effect| match effect {
        Effect::Head { key: name, head, .. } => *name == key.name && head.expiry.is_some(),
        Effect::Element { .. } => false,
    };
    let end = key.head.expiry.as_ref();
    end.is_some_and(|end| had(end.stamp)) && !coverage.effects.iter().any(has_expiry)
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

fn row_and_element(effect: &Effect) -> (Bytes, &Element) {
    match effect {
        Effect::Head { head, .. } => (row_of(effect), &head.string),
        Effect::Element { element, .. } => (row_of(effect), element),
    }
}

fn of<'e>(theirs: &BTreeMap<Bytes, &'e Element>, row: &Bytes) -> &'e Element {
    static NONE: Element = Element { register: None, resets: Vec::new(), sums: Vec::new() };
    theirs.get(row).copied().unwrap_or(&NONE)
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
