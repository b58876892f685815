//! Estimates how a split would divide a group's data, for its plan.

use super::blocking;
use crate::router::RoutingTable;
use flotilla_model::keys;
use flotilla_topology::api::ChildSizesRequest;
use flotilla_topology::slot::{SLOT_COUNT, SlotRange};
use std::io;

/// The kinds of rows that are in the order of their slots. The others are small beside them.
const KINDS: [u8; 6] =
    [keys::HEAD, keys::ELEMENT, keys::CHUNK, keys::ORDER, keys::BLOCK, keys::FIELD_EXPIRY];

impl RoutingTable {
    /// The bytes that the local replica's files hold of each child, by slot. Empty without a
    /// replica.
    pub(crate) async fn child_sizes(&self, request: ChildSizesRequest) -> io::Result<Vec<u64>> {
        let Some(group) = self.group(request.parent) else { return Ok(Vec::new()) };
        let engine = self.backups.store(|stores| &stores.engine)?;
        blocking(move || {
            let (count, tablet) =
                (request.partitions.min(SLOT_COUNT.into()), group.applied().tablet);
            let all = (0..count).map(|index| SlotRange::partition(index, count));
            let size = |slots| {
                KINDS
                    .iter()
                    .map(|it| engine.bytes_of_rows(tablet, &keys::of_slots(*it, slots)))
                    .sum()
            };
            Ok(all.filter(|slots| slots.intersects(&group.context.slots)).map(size).collect())
        })
        .await
    }
}
