//! The GC horizon of a group: the time up to which it may have garbage-collected expiries, and with
//! them everything it knew about their keys. It is stored in one row and only increases. See
//! `Head::forgotten` for how it is used.

use super::number;
use flotilla_model::keys;
use flotilla_model::view::View;
use std::io;

/// The horizon in milliseconds since 1970, or 0 if no expiry has been collected yet.
pub(crate) fn read(view: &View<'_>) -> io::Result<u64> {
    number::read(view, keys::FORGOTTEN)
}

pub(crate) fn write(view: &mut View<'_>, ms: u64) {
    number::write(view, keys::FORGOTTEN, ms);
}
