//! `--wait-regions` for definitions: the home's PD asks the standbys' PDs to pull now, and each
//! answers from what its cluster has committed. The nodes repeat a request that is left pending.
//!
//! Changes in a former home wait too, until a peer has its last writes. With three clusters one
//! standby confirms; if the other takes over, it gets the change from that one with the usual
//! delay. A node that does not know yet that its strict home has no standby, or no lease, applies
//! the change and answers `-UNKNOWN`.

use super::Definitions;
use super::local::{list_namespace, list_users};
use super::round::ask;
use crate::driver::View;
use flotilla_definitions::messages::{GroupLedgers, Listed, PdQuery, Subject, decode};
use flotilla_definitions::receipt::Receipt;
use flotilla_topology::api::{PeerCluster, Standing};
use flotilla_topology::features::Feature;
use futures::stream::{FuturesUnordered, StreamExt};
use std::time::Duration;

/// Requests in progress. More are refused, so that they leave room for PD's other calls.
pub(super) const CONFIRMATIONS_MAX: usize = 64;
/// The time for a standby to answer. Its round continues after that.
const STORE_DEADLINE: Duration = Duration::from_secs(4);

const BUSY: &str = "too many changes of definitions wait at once";

impl Definitions {
    /// See [`PdQuery::Awaited`].
    pub(super) async fn awaited(&self, view: &View) -> Result<Vec<String>, String> {
        let has_older_peer =
            view.map.lowest_peer_level().is_some_and(|it| !it.has(Feature::AwaitedDefinitions));
        if !self.follows || has_older_peer {
            return Ok(Vec::new());
        }
        let status = self.driver.failover_status().await.ok_or("this PD is not the leader")?;
        let waiting = status.automatic().filter(|it| it.wait_regions > 0);
        Ok(waiting.map(|it| it.namespace.clone()).collect())
    }

    /// See [`PdQuery::Confirm`].
    pub(super) async fn confirm(
        &self,
        view: &View,
        ledgers: &GroupLedgers,
        subject: Option<&Subject>,
    ) -> Result<Receipt, String> {
        if !self.follows {
            return Ok(Receipt::NotAwaited);
        }
        let _permit = self.confirmations.try_acquire().map_err(|_| BUSY)?;
        let map = &*view.map;
        let info = map.group(ledgers.group).and_then(|group| map.namespace(group.namespace));
        let info = info.ok_or("the namespace is gone")?;
        let mut calls = FuturesUnordered::new();
        for peer in map.peers.iter().filter(|it| it.standing == Standing::Live && !it.paused) {
            let mut listed = vec![list_users(view, peer.id)];
            listed.extend(list_namespace(view, peer.id, info, Some(ledgers.clone())));
            listed.retain(|it| subject.is_none_or(|subject| subject.scope == it.scope));
            let (pds, query) = (self.pds_of(peer), PdQuery::Store(listed, subject.cloned()));
            calls.push(async move {
                let answer = ask(&pds, &query, STORE_DEADLINE).await;
                let pending = |why| Receipt::Pending(format!("cluster `{}`: {why}", peer.name));
                answer.and_then(|it| decode(&it)).unwrap_or_else(pending)
            });
        }
        let mut receipts = Vec::new();
        while let Some(receipt) = calls.next().await {
            if receipt == Receipt::Kept {
                return Ok(receipt);
            }
            receipts.push(receipt);
        }
        receipts.into_iter().min().ok_or_else(|| "every standby is fenced or paused".to_owned())
    }

    /// See [`PdQuery::Store`].
    pub(super) async fn store(
        &self,
        home: &PeerCluster,
        listed: &[Listed],
        subject: Option<&Subject>,
    ) -> Result<Receipt, String> {
        if !self.follows {
            return Ok(Receipt::NotAwaited);
        }
        let _permit = self.confirmations.try_acquire().map_err(|_| BUSY)?;
        let peer = self.peer(home.id);
        // One round serves all requests that wait here.
        let exchange = tokio::time::timeout(STORE_DEADLINE, peer.exchange.lock()).await;
        let mut exchange = exchange.map_err(|_| "it is still fetching definitions")?;
        let own = self.list_now(home).await?;
        if Receipt::of((&own[..], listed), subject, |_, _| None) == Receipt::Kept {
            return Ok(Receipt::Kept);
        }
        self.compare(home, &mut exchange).await;
        let own = self.list_now(home).await?;
        Ok(Receipt::of((&own[..], listed), subject, |scope, name| exchange.refusal(scope, name)))
    }

    async fn list_now(&self, peer: &PeerCluster) -> Result<Vec<Listed>, String> {
        let view = self.view()?;
        Ok(self.local.list(&view, peer.id).await)
    }
}
