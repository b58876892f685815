//! Tells whether a group has stored anything, so that an unused copy can be replaced.

use super::{MAP_WAIT, blocking, step};
use crate::router::RoutingTable;
use flotilla_group::messages::backup::{Answer, DEFINITIONS, Step};
use flotilla_model::keys;
use flotilla_model::view::Rows;
use flotilla_topology::api::{CopyUse, CopyUseRequest};
use std::io;

/// Every write leaves a row of one of these kinds. A delete in a synced group leaves its key's row.
const WRITTEN_KINDS: [u8; 4] = [keys::HEAD, DEFINITIONS, keys::PIECE, keys::INSTALL];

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
            for kind in WRITTEN_KINDS {
                if rows.scan(keys::of_kind(kind), false).next().transpose()?.is_some() {
                    return Ok(CopyUse::Used);
                }
            }
            Ok(CopyUse::Unused)
        })
        .await
    }
}
