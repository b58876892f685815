//! Finds out whether an operator has asked for a full sync, which must then compare all rows.
//!
//! The map only numbers the requests. PD's status says which was an operator's, so it is read once
//! for all groups after each request.

use super::FullSyncRequest;
use flotilla_net::pd_client::PdClient;
use flotilla_topology::api::{PdRequest, Response};
use flotilla_topology::ids::ClusterId;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;

/// A full sync waits this long for PD, and then compares all rows.
const PD_WAIT: Duration = Duration::from_secs(5);

/// The numbers of the requests for full syncs to one peer.
#[derive(Clone, Copy)]
struct Requests {
    last: u64,
    by_operator: u64,
}

impl Requests {
    /// Numbers that do not rise come from a PD that has lost its store.
    fn are_automatic(self, order: FullSyncRequest) -> bool {
        self.by_operator <= order.done && order.done < order.request && order.request <= self.last
    }
}

/// The requests as PD has last reported them.
#[derive(Clone, Default)]
pub struct KnownRequests(Arc<Mutex<BTreeMap<ClusterId, Requests>>>);

impl KnownRequests {
    /// Whether a full sync must compare all rows, even if the logs name the changed keys.
    pub async fn need_all_rows(
        &self,
        pd: &PdClient,
        peer: ClusterId,
        order: FullSyncRequest,
    ) -> bool {
        if order.request == order.done {
            return false;
        }
        let requests = tokio::time::timeout(PD_WAIT, self.read(pd, peer, order.request)).await;
        !matches!(requests, Ok(Some(requests)) if requests.are_automatic(order))
    }

    async fn read(&self, pd: &PdClient, peer: ClusterId, last: u64) -> Option<Requests> {
        let mut known = self.0.lock().await;
        if known.get(&peer).is_none_or(|requests| requests.last != last) {
            let status = pd.ask(PdRequest::Status).await.ok().and_then(Response::into_status);
            let status = status.filter(|it| !it.facts.store_lost)?;
            let record = status.map.peer(peer)?;
            let by_operator = status.facts.operator_merges.get(&record.name).copied().unwrap_or(0);
            known.insert(peer, Requests { last: record.merge_epoch, by_operator });
        }
        known.get(&peer).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_automatic_request_does_not_hide_that_of_an_operator() {
        let are_automatic = |done| {
            let order = FullSyncRequest { after: <_>::default(), had_ms: 0, request: 5, done };
            Requests { last: 5, by_operator: 4 }.are_automatic(order)
        };
        assert_eq!([3, 4, 9].map(are_automatic), [false, true, false]);
    }
}
