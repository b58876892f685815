//! Tells whether a group has stored anything, so that an unused copy can be replaced.

use super::{MAP_WAIT, blocking, step};
use crate::router::RoutingTable;
use flotilla_group::leader::versions::ledgers;
use flotilla_group::messages::backup::{Answer, DEFINITIONS, DeletionNote, Step};
use flotilla_model::keys;
use flotilla_model::view::Rows;
use flotilla_topology::api::{CopyUse, CopyUseRequest};
use flotilla_topology::slot::Slot;
use std::io;

/// Every write of a key leaves a row of one of these kinds, and so does a delete in a synced group.
const WRITTEN_KINDS: [u8; 3] = [keys::HEAD, keys::PIECE, keys::INSTALL];

impl RoutingTable {
    /// If the map closes the namespace, the answer `Unused` stays true while this replica leads.
    pub(crate) async fn copy_use(&self, request: CopyUseRequest) -> io::Result<CopyUse> {
        if tokio::time::timeout(MAP_WAIT, self.await_epoch(request.epoch)).await.is_err() {
            return Ok(CopyUse::OlderMap);
        }
        // A map is visible a moment before the policies that follow from it.
        self.update_policies(|_| ());
        let Some(group) = self.group(request.group) else { return Ok(CopyUse::NotLeader) };
        // The leader reads its policy once for a batch of work. The first step outlasts a batch
        // with the old policy, and the second is answered once all writes of that batch are
        // applied.
        for _ in 0..2 {
            if !matches!(step(&group, Step::Inspect).await?, Answer::State { .. }) {
                return Ok(CopyUse::NotLeader);
            }
        }
        blocking(move || {
            let rows = group.rows();
            let has = |kind| rows.scan(keys::of_kind(kind), false).next().transpose();
            for kind in WRITTEN_KINDS {
                if has(kind)?.is_some() {
                    return Ok(CopyUse::Used);
                }
            }
            if has(DEFINITIONS)?.is_none() {
                return Ok(CopyUse::Unused);
            }
            let ledgers = ledgers(&rows, request.group)?;
            let is_copied = group.context.slots.first != Slot(0)
                || (ledgers.libraries.is_all_shared() && ledgers.indexes.is_all_shared());
            let was_flushed = rows.get(&DeletionNote::ROW)?.is_some();
            Ok(if is_copied && !was_flushed { CopyUse::Configured } else { CopyUse::Used })
        })
        .await
    }
}
