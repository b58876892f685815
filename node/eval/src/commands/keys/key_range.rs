//! A range of key names, and the key metadata rows that hold it in a slot.

use crate::txn::{Txn, corrupt};
use bytes::Bytes;
use flotilla_model::keys::{self, RowKey};
use flotilla_model::view::Rows;
use flotilla_protocol::command::glob_prefix;
use flotilla_topology::routing::Routing;
use flotilla_topology::slot::{Slot, SlotRange};
use std::collections::BTreeSet;
use std::io;
use std::ops::Range;

/// The names from `from`, included, up to `to`, excluded, in byte order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct KeyRange {
    pub(crate) from: Bytes,
    /// `None` if there is no upper bound.
    pub(crate) to: Option<Bytes>,
}

impl KeyRange {
    /// The names that start with `prefix`.
    pub(crate) fn under(prefix: &[u8]) -> KeyRange {
        let grows = prefix.iter().rposition(|byte| *byte != u8::MAX);
        let to = grows.map(|at| [&prefix[..at], &[prefix[at] + 1]].concat().into());
        KeyRange { from: Bytes::copy_from_slice(prefix), to }
    }

    /// Leaves out the names before this one.
    pub(crate) fn start_at(&mut self, name: Bytes) {
        if name > self.from {
            self.from = name;
        }
    }

    /// Leaves out this name and all after it.
    pub(crate) fn end_before(&mut self, name: Bytes) {
        if !self.ends_before(&name) {
            self.to = Some(name);
        }
    }

    /// Whether the name is after all names of the range.
    pub(crate) fn ends_before(&self, name: &[u8]) -> bool {
        self.to.as_deref().is_some_and(|to| to <= name)
    }

    /// The metadata rows of these names in a slot.
    pub(crate) fn rows(&self, slot: Slot) -> Range<Bytes> {
        let end = match &self.to {
            Some(to) => keys::head(slot, to),
            None => keys::of_slots(keys::HEAD, SlotRange { first: slot, last: slot }).end,
        };
        keys::head(slot, &self.from)..end
    }
}

/// The slots that may hold a range of names.
pub(crate) struct CandidateSlots(Option<BTreeSet<Slot>>);

impl CandidateSlots {
    pub(crate) const ALL: CandidateSlots = CandidateSlots(None);

    /// Asks storage, unless the range has no end: a scan of all keys is not worth an index.
    pub(crate) fn of(txn: &Txn<'_>, from: &[u8], to: Option<&[u8]>) -> io::Result<CandidateSlots> {
        to.map_or(Ok(None), |to| txn.view.slots_of_names(from..to)).map(CandidateSlots)
    }

    /// The first one that is not below `slot`.
    pub(crate) fn first_from(&self, slot: Slot) -> Option<Slot> {
        self.0.as_ref().map_or(Some(slot), |slots| slots.range(slot..).next().copied())
    }
}

/// The slot of all keys that match a glob pattern, if its literal prefix fixes one.
pub fn slot_of_pattern(routing: Routing, pattern: &[u8]) -> Option<Slot> {
    routing.slot_of_prefix(&glob_prefix(pattern))
}

/// That slot, and the only metadata rows that can match.
pub(crate) fn rows_of_pattern(routing: Routing, pattern: &[u8]) -> Option<(Slot, Range<Bytes>)> {
    let prefix = glob_prefix(pattern);
    let slot = routing.slot_of_prefix(&prefix)?;
    Some((slot, KeyRange::under(&prefix).rows(slot)))
}

/// The slot and the name of a metadata row's key.
pub(crate) fn key_of_row(row: &[u8]) -> io::Result<(Slot, Bytes)> {
    match keys::decode(row).map_err(corrupt)? {
        RowKey::Head { slot, key } => Ok((slot, key)),
        _ => Err(io::Error::new(io::ErrorKind::InvalidData, "expected a key metadata row")),
    }
}
