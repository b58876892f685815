//! The row of the large key that a restore is staging, from which any leader continues it. Format
//! level 4.

use crate::messages::backup::{decode_staged, encode_staged};
use flotilla_eval::StagedKey;
use flotilla_model::view::View;
use flotilla_model::{Parts, keys};
use std::io;

pub(crate) fn read(view: &View<'_>) -> io::Result<Option<StagedKey>> {
    let value = view.get(&keys::single(keys::STAGED))?;
    value.as_ref().map(decode_staged).transpose().map_err(io::Error::other)
}

pub(super) fn write(view: &mut View<'_>, key: &StagedKey) {
    view.put(keys::single(keys::STAGED), encode_staged(key), Parts::NONE);
}

/// Deletes the row, and leaves the key's pieces.
pub(super) fn end(view: &mut View<'_>) {
    view.delete(keys::single(keys::STAGED));
}

/// Deletes the row and the key's pieces.
pub(super) fn discard(view: &mut View<'_>) -> io::Result<()> {
    if let Some(key) = read(view)? {
        view.delete_range(key.staged.id.pieces());
        end(view);
    }
    Ok(())
}
