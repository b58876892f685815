//! A node's part in automatic failover: it sends its claims to all voters, and publishes their
//! grants to its groups.
//!
//! Every node holds the lease itself, so neither a new leader nor the loss of this
//! cluster's PD or syncer interrupts it.

mod delivery;
mod namespace;
mod voters;

use crate::config::Config;
use crate::process::groups::GroupKeeper;
use flotilla_base::ticks::next_tick;
use flotilla_failover::client::CallError;
use flotilla_failover::clock::boot_ms;
use flotilla_failover::messages::{ByNamespace, LeaseRequest, Reply, Request};
use flotilla_failover::policy::Clusters;
use flotilla_failover::timing::{CLAIM_INTERVAL_MS, CLAIM_RETRY_MS, LEASE_USED_MS};
use flotilla_net::tls::Tls;
use flotilla_topology::api::ClusterMap;
use flotilla_topology::features::Feature;
use flotilla_topology::ids::ClusterId;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use namespace::Namespace;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;
use voters::Voters;

/// The pause between two rounds while no namespace is automatic.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until `stop`.
pub(super) fn start(config: &Config, keeper: Arc<GroupKeeper>, tls: Tls, stop: &CancellationToken) {
    let claimant = Claimant {
        voters: Voters::open(config, tls),
        keeper,
        namespaces: BTreeMap::new(),
        calls: FuturesUnordered::new(),
        claimed_ms: 0,
    };
    tokio::spawn(stop.clone().run_until_cancelled_owned(claimant.run()));
}

/// A voter's reply, with the claims that it answers and when they were sent.
type Answered = (ClusterId, Arc<Request>, u64, Result<Reply, CallError>);

struct Claimant {
    keeper: Arc<GroupKeeper>,
    voters: Voters,
    /// The namespaces with a home.
    namespaces: BTreeMap<String, Namespace>,
    /// Each call ends within a lease, which bounds their number.
    calls: FuturesUnordered<BoxFuture<'static, Answered>>,
    claimed_ms: u64,
}

impl Claimant {
    async fn run(mut self) {
        let mut next = tokio::time::Instant::now();
        loop {
            tokio::select! {
                Some(answered) = self.calls.next() => self.take(answered),
                () = tokio::time::sleep_until(next) => {
                    self.round();
                    next = match self.namespaces.values().any(Namespace::is_active) {
                        true => tokio::time::Instant::now() + Duration::from_millis(CLAIM_RETRY_MS),
                        false => next_tick(IDLE_INTERVAL).deadline(),
                    };
                }
            }
        }
    }

    fn round(&mut self) {
        let Some(map) =
            self.keeper.routes.map().filter(|map| map.level.has(Feature::AutomaticFailover))
        else {
            return;
        };
        let now_ms = boot_ms();
        let is_due = now_ms >= self.claimed_ms + CLAIM_INTERVAL_MS;
        let claims = is_due || self.namespaces.values().any(Namespace::is_urgent);
        self.follow_map(&map, claims);
        self.namespaces.values_mut().for_each(|it| it.publish(&self.keeper.routes, &map, now_ms));
        let lost = self.namespaces.values().filter(|it| it.is_lost).map(|it| it.id);
        *self.keeper.routes.unleased.lock() = lost.collect();
        let waiting = self.namespaces.values().filter(|it| it.waits());
        let waiting = waiting.map(|it| (it.id, it.holder.leased_home(now_ms)));
        *self.keeper.routes.forwarding.waiting_homes.lock() = waiting.collect();
        self.keeper.routes.replica_reads.lock().retain(|id, _| map.home_of(*id).is_some());
        if claims || self.namespaces.values().any(Namespace::is_urgent) {
            self.claimed_ms = now_ms;
            self.claim(&map, now_ms);
        }
    }

    /// Reads the replicas of the namespaces with a home: all, or those that may have changed.
    fn follow_map(&mut self, map: &ClusterMap, all: bool) {
        let mut before = std::mem::take(&mut self.namespaces);
        for info in map.namespaces.iter().filter(|info| map.home_of(info.id).is_some()) {
            let known = before.remove(&info.spec.name).filter(|known| known.id == info.id);
            let mut namespace = known.unwrap_or_else(|| Namespace::new(info));
            if all || namespace.may_be_stale(map) {
                namespace.read(&self.keeper.routes, map);
            }
            self.namespaces.insert(info.spec.name.clone(), namespace);
        }
    }

    fn claim(&mut self, map: &ClusterMap, now_ms: u64) {
        let mut asked = Clusters::from([map.cluster]);
        let mut claims = ByNamespace::<LeaseRequest>::new();
        let blocked = self.keeper.monitor.blocked(&self.keeper.routes);
        for (name, namespace) in &self.namespaces {
            asked.extend(namespace.voters());
            let claim = namespace.claim((&self.keeper.routes, map), &blocked, now_ms);
            claims.extend(claim.map(|claim| (name.clone(), claim)));
        }
        if claims.is_empty() {
            return;
        }
        let request = Arc::new(Request::Claims(claims));
        for id in asked {
            let (Some(voter), request) = (self.voters.client(id), request.clone()) else {
                continue;
            };
            self.calls.push(Box::pin(async move {
                let reply = voter.call(&request, Duration::from_millis(LEASE_USED_MS)).await;
                (id, request, now_ms, reply)
            }));
        }
    }

    fn take(&mut self, (voter, request, asked_ms, reply): Answered) {
        let (Request::Claims(claims), Ok(Reply::Grants { grants, directory })) = (&*request, reply)
        else {
            return;
        };
        let (Some(map), now_ms) = (self.keeper.routes.map(), boot_ms()) else { return };
        if let Some(directory) = directory.filter(|_| voter == map.cluster) {
            self.voters.update(directory);
        }
        for (name, grant) in grants {
            if let Some((namespace, claim)) = self.namespaces.get_mut(&name).zip(claims.get(&name))
            {
                namespace.holder.take(voter, (claim, asked_ms), grant, now_ms);
                namespace.publish(&self.keeper.routes, &map, now_ms);
            }
        }
    }
}
