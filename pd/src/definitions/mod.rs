//! Replicates function libraries, indexes and users between clusters, and names what differs.
//! `flotilla_definitions` has the merge rule.
//!
//! The leading PD pulls the ledgers of each peer from that peer's leading PD (`round`), and compares
//! them with its own cluster's (`local`). With `follow_definitions` in both, it then fetches and
//! applies what is newer there. Nothing is queued, so any process may die at any time. Invariants:
//! * A PD changes only its own cluster, and takes nothing from a fenced peer.
//! * Bodies, and so password hashes, go only to the PD of a peer that is not removed or paused,
//!   and only with the option. A fenced peer gets only the users, so that revocations reach it.
//!
//! PDs compare their definitions with or without the option, by names, times and 64-bit
//! fingerprints. A cluster that starts from old disks takes the changes and deletions that it has
//! missed. What a wiped cluster defined before it met its peers again overwrites nothing.
//! `flotilla user reset` resets one cluster, and each of its users is then a conflict.
//!
//! A user `default` that was set in only one cluster before replication began is a conflict,
//! because copying it could lock clients out or let them in. A cluster that has had the option from
//! its first start, or a wiped one in which it was not set, takes it.
//!
//! A cluster remembers the last 1,024 deletions of users, and as many of each namespace's libraries
//! and indexes. If it has forgotten some, an older definition that only a peer has is a conflict.
//!
//! Loading the same code again counts as a change, but an ACL command that changes nothing in its
//! cluster revokes nothing. A user that is deleted and created again at once may arrive as one
//! change, and then keeps its connections in the other clusters.
//!
//! In each round the leading PD reads its nodes' ledgers without a barrier, so idle groups stay
//! parked. It pulls those of the peer, fetches the bodies that are newer, and applies them by
//! compare-and-swap. The ledger marks a change as unfinished until the namespace's other groups
//! have copied it.

mod confirm;
mod local;
mod new_copies;
mod peer_copies;
mod peer_databases;
mod round;

use crate::audit::Sender;
use crate::driver::{DriverHandle, View};
use crate::state::Input;
use crate::state::definitions::{DefinitionsInput, Findings};
use bytes::Bytes;
use flotilla_base::clock;
use flotilla_definitions::fingerprint;
use flotilla_definitions::messages::{Listed, PdQuery, Scope, decode, encode};
use flotilla_definitions::receipt::Receipt;
use flotilla_definitions::report::{Cause, Comparison, merged_users_line};
use flotilla_net::tls::Tls;
use flotilla_net::transport::Client;
use flotilla_topology::api::{CallResult, PeerCluster};
use flotilla_topology::features::Feature;
use flotilla_topology::ids::{ClusterId, Identity, Role};
use futures::future::join_all;
use local::Local;
use parking_lot::Mutex;
use round::Exchange;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

/// The time between two rounds with a peer.
const INTERVAL: Duration = Duration::from_millis(500);
/// The same without the option, when a round only serves the status.
const COMPARE_INTERVAL: Duration = Duration::from_secs(1);

/// The replication of one PD.
pub(crate) struct Definitions {
    follows: bool,
    /// This PD's RPC address.
    address: String,
    driver: DriverHandle,
    tls: Tls,
    local: Local,
    /// The PDs of the clusters in the topology file.
    configured: BTreeMap<ClusterId, Vec<String>>,
    peers: Mutex<BTreeMap<ClusterId, Arc<Peer>>>,
    confirmations: Semaphore,
}

#[derive(Default)]
struct Peer {
    /// Locked during a round.
    exchange: Arc<tokio::sync::Mutex<Exchange>>,
    /// The address from which its PD has last asked.
    address: Mutex<Option<String>>,
    pds: Mutex<Vec<Client>>,
    latest: Mutex<Comparison>,
}

impl Definitions {
    pub(crate) fn new(
        follows: bool,
        address: String,
        configured: BTreeMap<ClusterId, Vec<String>>,
        (driver, tls): (DriverHandle, Tls),
    ) -> Arc<Definitions> {
        let (local, peers) = (Local::new(driver.clone(), tls.clone()), Mutex::default());
        let confirmations = Semaphore::new(confirm::CONFIRMATIONS_MAX);
        Arc::new(Definitions {
            follows,
            address,
            driver,
            tls,
            local,
            configured,
            peers,
            confirmations,
        })
    }

    /// Starts rounds whenever this PD leads. A slow peer delays no other.
    pub(crate) async fn run(self: Arc<Self>) {
        // Dropping the set ends the tasks.
        let mut watcher = JoinSet::new();
        watcher.spawn(self.clone().watch_new_copies());
        watcher.spawn(self.clone().watch_peer_copies());
        watcher.spawn(self.clone().watch_peer_databases());
        let mut rounds = JoinSet::new();
        loop {
            tokio::time::sleep(if self.follows { INTERVAL } else { COMPARE_INTERVAL }).await;
            while rounds.try_join_next().is_some() {}
            let Ok(view) = self.view() else {
                self.peers.lock().clear();
                continue;
            };
            self.peers.lock().retain(|id, _| view.map.peer(*id).is_some());
            self.report().await;
            for cluster in view.map.peers.iter().cloned() {
                if let Ok(mut exchange) = self.peer(cluster.id).exchange.clone().try_lock_owned() {
                    let this = self.clone();
                    rounds.spawn(async move { this.compare(&cluster, &mut exchange).await });
                }
            }
        }
    }

    fn view(&self) -> Result<Arc<View>, String> {
        let view = self.driver.view().ok_or("this PD is not the leader")?;
        if !view.map.level.has(Feature::Definitions) {
            return Err(format!("`{}` is below format level 3", view.map.name));
        }
        Ok(view)
    }

    fn peer(&self, id: ClusterId) -> Arc<Peer> {
        self.peers.lock().entry(id).or_default().clone()
    }

    /// Runs a round, and puts its result into the status.
    async fn compare(&self, cluster: &PeerCluster, exchange: &mut Exchange) -> Comparison {
        let comparison = self.round(cluster, exchange).await;
        let before =
            std::mem::replace(&mut *self.peer(cluster.id).latest.lock(), comparison.clone());
        if before != comparison {
            self.report().await;
        }
        comparison
    }

    /// Without the option a difference is only a notice, so that the cluster stays healthy.
    async fn report(&self) {
        let mut findings = Findings::default();
        for peer in self.peers.lock().values() {
            let latest = peer.latest.lock();
            for (cause, line) in latest.lines() {
                match cause {
                    Cause::Pending => {}
                    Cause::NotReplicated => findings.notices.push(line),
                    Cause::Conflict | Cause::Failed(_) => findings.problems.push(line),
                }
            }
            findings.notices.extend(latest.events_line());
            findings.notices.extend(latest.incomplete_line().filter(|_| self.follows));
        }
        if let Some(view) = self.driver.view() {
            findings.notices.extend(merged_users_line(&view.definitions.users, clock::wall_ms()));
        }
        let report = DefinitionsInput::Report { follows: self.follows, findings };
        self.driver.call(Input::Definitions(report)).await;
    }

    /// Answers a [`PdQuery`].
    pub(crate) async fn serve(&self, sender: &Sender, payload: &[u8]) -> Result<Bytes, String> {
        let (view, caller) = (self.view()?, &sender.identity);
        let counting = || view.map.peers.iter().filter(|peer| peer.counts());
        let find = |id: ClusterId| {
            let found = counting().find(|peer| peer.id == id);
            found.ok_or_else(|| format!("cluster {id} is fenced or no peer in `{}`", view.map.name))
        };
        let follows_users = |peer: &&PeerCluster| {
            peer.id == caller.cluster && view.definitions.since.contains_key(&peer.id)
        };
        let reader =
            view.map.peers.iter().find(follows_users).map_or_else(|| find(caller.cluster), Ok);
        let query = decode(payload)?;
        if !may_ask(view.map.cluster, caller, &query) {
            return Err(format!("{caller} may not make this request about definitions"));
        }
        match query {
            PdQuery::List { known, address } => {
                let cluster = reader?;
                *self.peer(cluster.id).address.lock() = Some(address);
                let mut listed = match cluster.counts() {
                    true => self.local.list(&view, cluster.id).await,
                    false => vec![Listed { fenced: true, ..local::list_users(&view, cluster.id) }],
                };
                listed.iter_mut().filter(|_| cluster.paused).for_each(|it| it.since_ms = None);
                let listed = encode(&listed);
                Ok(if known == Some(fingerprint(&listed)) { Bytes::new() } else { listed })
            }
            PdQuery::Fetch(scope, wanted) => {
                let cluster = if scope == Scope::Users { reader } else { find(caller.cluster) };
                if cluster?.paused || !self.follows {
                    return Err(format!("`{}` sends no definitions to this peer", view.map.name));
                }
                self.local.fetch(&view, &scope, wanted).await.map(|bodies| encode(&bodies))
            }
            PdQuery::Awaited => Ok(encode(&self.awaited(&view).await?)),
            PdQuery::Confirm(ledgers, subject) => {
                let receipt = self.confirm(&view, &ledgers, subject.as_ref()).await;
                Ok(encode(&receipt.unwrap_or_else(Receipt::Pending)))
            }
            PdQuery::Store(listed, subject) => {
                let home = find(caller.cluster)?;
                Ok(encode(&self.store(home, &listed, subject.as_ref()).await?))
            }
            PdQuery::Compare => {
                let compare = |cluster: PeerCluster| async move {
                    let peer = self.peer(cluster.id);
                    let mut exchange = peer.exchange.lock().await;
                    self.compare(&cluster, &mut exchange).await
                };
                let comparisons = Vec::from_iter(counting().cloned().map(compare));
                Ok(encode(&join_all(comparisons).await))
            }
            PdQuery::Copy { from, names, dry_run } => {
                let (cluster, peer) = (find(from)?, self.peer(from));
                let mut exchange = peer.exchange.lock().await;
                let action = format!("Copy definitions from `{}`", cluster.name);
                let event = sender.event(action, names.join(" "));
                let copied = self.copy(cluster, &mut exchange, &names, dry_run).await;
                if !dry_run {
                    let event = match &copied {
                        Ok(_) => event.ended(CallResult::Done, ""),
                        Err(why) => event.ended(CallResult::Unknown, why),
                    };
                    self.driver.record(vec![event]).await;
                }
                let copied = copied?;
                self.compare(cluster, &mut exchange).await;
                Ok(encode(&copied))
            }
        }
    }
}

/// The PDs of other clusters read, this cluster's nodes wait, and its operators decide.
fn may_ask(cluster: ClusterId, caller: &Identity, query: &PdQuery) -> bool {
    match query {
        PdQuery::Awaited | PdQuery::Confirm(..) => {
            caller.cluster == cluster && caller.role == Role::Node
        }
        PdQuery::List { .. } | PdQuery::Fetch(..) | PdQuery::Store(..) => {
            caller.cluster != cluster && caller.role == Role::Pd
        }
        PdQuery::Compare | PdQuery::Copy { .. } => {
            caller.cluster == cluster && caller.role == Role::Client
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_other_pds_fetch_users_and_only_operators_resolve_conflicts() {
        let allowed = |query: PdQuery| {
            let callers = ["1/client", "1/node", "1/syncer", "1/pd", "2/pd", "2/client"];
            let identity = |caller: &str| format!("flotilla://{caller}/a").parse().unwrap();
            Vec::from_iter(
                callers.into_iter().filter(|it| may_ask(ClusterId(1), &identity(it), &query)),
            )
        };
        assert_eq!(allowed(PdQuery::Fetch(Scope::Users, Vec::new())), ["2/pd"]);
        assert_eq!(allowed(PdQuery::Store(Vec::new(), None)), ["2/pd"]);
        assert_eq!(allowed(PdQuery::Awaited), ["1/node"]);
        let copy = PdQuery::Copy { from: ClusterId(2), names: Vec::new(), dry_run: false };
        assert_eq!(allowed(copy), ["1/client"]);
    }
}
