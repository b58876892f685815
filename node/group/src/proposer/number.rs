//! Per-group numbers that are each stored in a row of their own, one per kind of row key.

use bytes::Bytes;
use flotilla_model::view::View;
use flotilla_model::{Parts, keys};
use std::io;

/// The number in the row of this kind, or 0 if it was never written.
pub(crate) fn read(view: &View<'_>, kind: u8) -> io::Result<u64> {
    let Some(value) = view.get(&keys::single(kind))? else { return Ok(0) };
    let bad = |_| {
        let what =
            format!("row {kind:#04x} holds {} bytes, expected an 8-byte number", value.len());
        io::Error::new(io::ErrorKind::InvalidData, what)
    };
    <[u8; 8]>::try_from(&value[..]).map(u64::from_be_bytes).map_err(bad)
}

pub(crate) fn write(view: &mut View<'_>, kind: u8, number: u64) {
    let value = Bytes::copy_from_slice(&number.to_be_bytes());
    view.put(keys::single(kind), value, Parts::NONE);
}
