//! Makes a row range equal to another cluster's, for a cluster whose own writes must be undone.
//!
//! A join cannot do that, because those writes and their tombstones would win. Each row is replaced
//! in one step, so an interrupted rewind leaves every row as it was or as the other cluster has it.

use super::chunked_strings;
use super::rejoin::{RejoinCursor, SurvivorRange, change, row_of, rows};
use crate::txn::{Key, Txn, corrupt};
use bytes::Bytes;
use flotilla_model::keys::{self, RowKey};
use flotilla_model::{Effect, Element, Head, Type};
use std::collections::BTreeSet;
use std::io;

/// Replaces the local rows of a range with the survivor's. Each local row read is subtracted from
/// `budget`. Returns where to resume if the range was not finished.
///
/// # Panics
/// In a namespace that is not synced.
pub fn rewind(
    txn: &mut Txn<'_>,
    range: &SurvivorRange<'_>,
    budget: &mut usize,
) -> io::Result<Option<RejoinCursor>> {
    assert!(txn.is_synced(), "only synced namespaces are rewound");
    // The key whose tombstone was lowered last. Storage hides its elements from scans until this
    // entry is applied, so they are written again.
    let mut revived = None;
    for effect in range.effects {
        let mut key = txn.load_metadata(effect.slot(), effect.key())?;
        match effect {
            Effect::Head { head, .. } => {
                revived = (head.floor < key.head.floor).then(|| effect.key());
                replace_head(txn, key, head)?;
            }
            Effect::Element { ty: Type::String, .. } => {
                let reason = "invalid effect: a string cannot have an element row";
                return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
            }
            Effect::Element { ty, name, element, .. } => {
                let before = txn.element(&key, *ty, name)?;
                if before != *element || revived == Some(effect.key()) {
                    change(txn, &mut key, (*ty, name), &before, element)?;
                    txn.save(key);
                }
            }
        }
    }
    let resume = drop_others(txn, range, budget)?;
    txn.update_indexes()?;
    Ok(resume)
}

fn replace_head(txn: &mut Txn<'_>, mut key: Key, theirs: &Head) -> io::Result<()> {
    let (count, expiring, forgotten) = (key.head.count, key.head.expiring, key.head.forgotten);
    if key.head == (Head { count, expiring, forgotten, ..theirs.clone() }) {
        return Ok(());
    }
    txn.replace_head(&mut key, theirs.clone())?;
    chunked_strings::convert(txn, &mut key);
    txn.queue_bare(&key)?;
    txn.save(key);
    Ok(())
}

/// Deletes the rows that the survivor lacks: elements first, since they need their key's metadata.
fn drop_others(
    txn: &mut Txn<'_>,
    range: &SurvivorRange<'_>,
    budget: &mut usize,
) -> io::Result<Option<RejoinCursor>> {
    let theirs: BTreeSet<Bytes> = range.effects.iter().map(row_of).collect();
    let (elements, left) = rows(txn, &range.elements, budget)?;
    for (row, value) in elements.iter().filter(|(row, _)| !theirs.contains(row)) {
        let RowKey::Element { slot, key, ty, name } = keys::decode(row).map_err(corrupt)? else {
            continue;
        };
        let (mut key, before) = (txn.load_metadata(slot, &key)?, txn.read_element(value)?);
        change(txn, &mut key, (ty, &name), &before, &Element::default())?;
        txn.save(key);
    }
    if let Some(next) = left {
        return Ok(Some((range.heads.start.clone(), next)));
    }
    let (heads, left) = rows(txn, &range.heads, budget)?;
    for (row, _) in heads.iter().filter(|(row, _)| !theirs.contains(row)) {
        let RowKey::Head { slot, key } = keys::decode(row).map_err(corrupt)? else { continue };
        let mut key = txn.load_metadata(slot, &key)?;
        txn.drop_versions(&mut key, |_| true);
        txn.drop_head(&key);
    }
    Ok(left.map(|next| (next, range.elements.end.clone())))
}
