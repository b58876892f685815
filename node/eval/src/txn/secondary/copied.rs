//! Applies the row operations of a split's parent to a child, which derives its own index entries
//! and counters from the copied documents.
//!
//! Documents and the catalog arrive in any order, and a replay takes either back in time. Until the
//! child opens, `State::building` is therefore a position among the *documents*. An index has the
//! entries of exactly the stored documents before it, under the stored definition. A new definition
//! or a range delete of documents starts the index again.

use super::STEP_KEYS;
use crate::limits::step;
use crate::txn::{Txn, corrupt};
use bytes::Bytes;
use flotilla_base::codec::DecodeError;
use flotilla_model::entry::RowOp;
use flotilla_model::index::rows::{self, DocumentRow, State};
use flotilla_model::index::{Catalog, Document};
use flotilla_model::{Parts, keys};
use std::io;

/// Checks the values that [`apply`] decodes.
pub fn check(op: &RowOp) -> Result<(), DecodeError> {
    let RowOp::Put { key, value, .. } = op else { return Ok(()) };
    match DocumentRow::parse(key) {
        Some(DocumentRow::Document { .. }) => Document::decode(value).map(drop),
        _ if *key == Catalog::ROW => Catalog::decode(value).map(drop),
        _ => Ok(()),
    }
}

/// Applies one operation. Nothing of it is shipped or published.
pub fn apply(txn: &mut Txn<'_>, op: &RowOp) -> io::Result<()> {
    match op {
        RowOp::Put { key, value, .. } => write(txn, key, Some(value)),
        RowOp::Delete { key } => write(txn, key, None),
        RowOp::DeleteRange { from, to } => {
            txn.view.delete_range(from.clone()..to.clone());
            let catalog = txn.view.catalog()?;
            for index in &catalog.indexes {
                let documents = rows::documents(index.id);
                if *from < documents.end && documents.start < *to {
                    restart(txn, index.id)?;
                }
            }
            Ok(())
        }
        RowOp::Message(_) => Ok(()),
    }
}

fn write(txn: &mut Txn<'_>, row: &Bytes, value: Option<&Bytes>) -> io::Result<()> {
    if let Some(DocumentRow::Document { index, key }) = DocumentRow::parse(row) {
        let catalog = txn.view.catalog()?;
        if let Some(index) = catalog.indexes.iter().find(|it| it.id == index)
            && txn.index_state(index.id)?.building.is_none_or(|next| *row < next)
        {
            let old = txn.stored_document(index.id, key)?;
            let new = value.map(Document::decode).transpose().map_err(corrupt)?;
            return txn.replace_document(index, key, old, new);
        }
    } else if *row == Catalog::ROW {
        let new = value.map(Catalog::decode).transpose().map_err(corrupt)?.unwrap_or_default();
        let old = txn.view.catalog()?;
        for dropped in old.indexes.iter().filter(|index| !new.indexes.contains(index)) {
            restart(txn, dropped.id)?;
        }
        txn.view.set_catalog(&new);
        return Ok(());
    }
    match value {
        Some(value) => txn.put_row(row.clone(), value.clone(), Parts::NONE),
        None => txn.drop_row(row.clone()),
    }
    Ok(())
}

fn restart(txn: &mut Txn<'_>, index: u8) -> io::Result<()> {
    txn.drop_row(State::row(index));
    txn.drop_index_rows(rows::entries(index))
}

fn set_position(txn: &mut Txn<'_>, index: u8, building: Option<Bytes>) -> io::Result<()> {
    let state = State { building, ..txn.index_state(index)? };
    txn.put_row(State::row(index), state.encode(), Parts::NONE);
    Ok(())
}

/// Does one step of deriving the entries that are missing. Returns whether all indexes have theirs.
pub fn derive(txn: &mut Txn<'_>) -> io::Result<bool> {
    let catalog = txn.view.catalog()?;
    for index in &catalog.indexes {
        let Some(from) = txn.index_state(index.id)?.building else { continue };
        let all = rows::documents(index.id);
        let prefix = all.start.len();
        let rest = txn.view.scan(from.max(all.start)..all.end, false);
        let (documents, mut next) = step(rest, STEP_KEYS)?;
        for (row, value) in documents {
            if txn.is_step_full() {
                next = Some(row);
                break;
            }
            let document = Document::decode(&value).map_err(corrupt)?;
            txn.replace_document(index, &row[prefix..], None, Some(document))?;
        }
        set_position(txn, index.id, next.clone())?;
        if next.is_some() {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The indexes that a parent is building, each with the key metadata row at which it continues.
pub fn unfinished_builds(txn: &Txn<'_>) -> io::Result<Vec<(u8, Bytes)>> {
    let (catalog, mut builds) = (txn.view.catalog()?, Vec::new());
    for index in &catalog.indexes {
        builds.extend(txn.index_state(index.id)?.building.map(|from| (index.id, from)));
    }
    Ok(builds)
}

/// Has a child that opens continue those builds within its own slots.
pub fn continue_builds(txn: &mut Txn<'_>, builds: &[(u8, Bytes)]) -> io::Result<()> {
    let own = keys::of_slots(keys::HEAD, txn.context.slots);
    for (index, from) in builds.iter().filter(|(_, from)| *from < own.end) {
        let from = if own.contains(from) { from.clone() } else { Bytes::new() };
        set_position(txn, *index, Some(from))?;
    }
    Ok(())
}
