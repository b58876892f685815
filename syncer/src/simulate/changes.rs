//! Narrows a simulated full sync to the changed keys, with the rules of the product.

use super::commands::KEYS;
use super::group::{MemoryRows, Replica};
use flotilla_group::context::GroupContext;
use flotilla_group::sync::full::changes::{Basis, ChangedKeys, Entries, Next, read_page};
use flotilla_model::keys::{self, RowKey};
use flotilla_raft::log::{Record, RecordKind};
use flotilla_raft::{Body, Committed};
use flotilla_topology::slot::SlotRange;
use std::ops::Range;

/// So few that most logs take several pages.
const PAGE_ENTRIES: usize = 8;

/// One side of a full sync.
pub(super) struct Side {
    basis: [Basis; 1],
    log: Vec<Committed>,
}

impl Side {
    pub(super) fn new(context: &GroupContext, state: &Replica, log: &[Committed]) -> Option<Side> {
        let basis = Basis::read(context, &state.meta, &state.rows, 0);
        Some(Side { basis: [basis.expect("rows in memory can be read")?], log: log.to_vec() })
    }

    /// `keys`, and those with writes that `other` may lack. `None` if all rows must be compared.
    pub(super) fn add_keys(&self, other: &Side, mut keys: ChangedKeys) -> Option<ChangedKeys> {
        let read = |range: Range<u64>, _| {
            Ok(range.take(PAGE_ENTRIES).map(|at| record(&self.log[at as usize - 1])).collect())
        };
        let mut next = Next::Read(self.basis[0].beyond(&other.basis)?);
        while let Next::Read(query) = next {
            let page = read_page(&Entries { first: 1, read: &read }, &query);
            next = keys.add(query, page.expect("entries of the simulation are readable"));
        }
        (next == Next::Complete).then_some(keys)
    }
}

fn record(entry: &Committed) -> Record {
    let (kind, payload) = match &entry.body {
        Body::Normal(payload) => (RecordKind::Normal, payload.clone()),
        Body::Blank | Body::Membership(_) => (RecordKind::Blank, <_>::default()),
    };
    Record { id: entry.log_id, kind, payload }
}

/// Compares the element rows of [`KEYS`], and returns one that only `holder` has although its key is
/// not listed. With a home those keys only grow, so garbage collection cannot be the reason.
pub(super) fn unlisted_difference(
    (holder, other): (&MemoryRows, &MemoryRows),
    slots: SlotRange,
    listed: &ChangedKeys,
) -> Option<RowKey> {
    let rows = holder.range(keys::of_slots(keys::ELEMENT, slots)).map(|(row, _)| row);
    let is_unlisted = |key: &[u8]| {
        KEYS.iter().any(|it| it.as_bytes() == key) && listed.iter().all(|it| it.1[..] != *key)
    };
    let lacking = rows.filter(|row| !other.contains_key(*row));
    lacking
        .filter_map(|row| keys::decode(row).ok())
        .find(|row| matches!(row, RowKey::Element { key, .. } if is_unlisted(key)))
}
