//! Finds the large writes that are committed, but not wholly installed.

use super::{Key, Txn, corrupt};
use bytes::Bytes;
use flotilla_model::staged::Install;
use flotilla_model::view::Rows;
use std::io;
use std::ops::Range;

pub(crate) fn installs_in(
    rows: &dyn Rows,
    range: Range<Bytes>,
) -> impl Iterator<Item = io::Result<Install>> {
    rows.scan(range, false).map(|row| Install::decode(&row?.1).map_err(corrupt))
}

pub(crate) fn installs_of(txn: &Txn<'_>, key: &Key) -> io::Result<Vec<Install>> {
    installs_in(&txn.view, Install::rows_of(key.slot, &key.name)).collect()
}

/// Whether a locked key has changes to come that its type and key tombstone do not hide.
#[cold]
pub(super) fn has_pending_changes(txn: &Txn<'_>, key: &Key) -> io::Result<bool> {
    let shows = |it: &Install| key.head.ty() == Some(it.staged.ty) && !key.floor.hides(it.stamp);
    Ok(installs_of(txn, key)?.iter().any(shows))
}
