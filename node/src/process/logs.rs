//! The calls about replicas' logs on the node's RPC port: how far they go, manual snapshots and
//! purges, and which replicas the map places on another node. Their payloads are JSON.

use super::{archives, maintenance};
use crate::router::RoutingTable;
use crate::rpc::{NodeService, REFUSED_NOW, REFUSED_PAYLOAD, REFUSED_ROLE};
use bytes::Bytes;
use flotilla_engine::rocks::Engine;
use flotilla_group::replica::Group;
use flotilla_net::transport::{ReplyTo, RpcRefused, Service, kinds};
use flotilla_raft::log::{Log, LogStore};
use flotilla_topology::api::{HostedReplicas, LogAction, LogOutcome, LogRequest, ReplicaLog};
use flotilla_topology::ids::{Epoch, Identity, Role};
use futures::future::try_join_all;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

/// How long a purge is waited for. A leader puts it off while it is sending those entries.
const PURGE_WAIT: Duration = Duration::from_secs(5);
const PURGE_POLL: Duration = Duration::from_millis(20);
/// Snapshots and purges at a time: each flushes the whole store.
const ACTIONS_MAX: usize = 2;

/// Serves these calls, and passes all others on.
pub(super) struct LogService {
    others: Arc<NodeService>,
    stores: Stores,
    actions: Arc<Semaphore>,
    runtime: Handle,
}

#[derive(Clone)]
struct Stores {
    routes: Arc<RoutingTable>,
    engine: Arc<Engine>,
    logs: Arc<LogStore>,
}

impl LogService {
    pub(super) fn around(
        others: Arc<NodeService>,
        routes: &Arc<RoutingTable>,
        (engine, logs): (&Arc<Engine>, &Arc<LogStore>),
    ) -> Arc<LogService> {
        let stores = Stores { routes: routes.clone(), engine: engine.clone(), logs: logs.clone() };
        let actions = Arc::new(Semaphore::new(ACTIONS_MAX));
        Arc::new(LogService { others, stores, actions, runtime: Handle::current() })
    }

    fn serve(&self, peer: &Identity, kind: u16, payload: Bytes, reply: ReplyTo) {
        let stores = self.stores.clone();
        match (kind, peer.role) {
            (kinds::HOSTED, Role::Node) => {
                reply.send(decode(&payload).and_then(|known| encode(&stores.hosted(peer, known))));
            }
            (kinds::REPLICA_LOGS, Role::Client) => {
                self.runtime.spawn(async move { reply.send(answer(stores.replica_logs())) });
            }
            (kinds::LOG_ACTION, Role::Client) => {
                let permit = self.actions.clone().try_acquire_owned();
                self.runtime.spawn(async move {
                    reply.send(match (&permit, decode(&payload)) {
                        (Ok(_), Ok(request)) => answer(stores.act(request).await),
                        (_, Err(refused)) => Err(refused),
                        (Err(_), _) => Err(not_now("other snapshots or purges are running")),
                    });
                });
            }
            _ => {
                let line = format!("{peer} may not send requests of kind {kind}");
                reply.send(Err(RpcRefused::new(REFUSED_ROLE, line)));
            }
        }
    }
}

impl Service for LogService {
    fn call(&self, peer: &Identity, kind: u16, payload: Bytes, reply: ReplyTo) {
        match kind {
            kinds::REPLICA_LOGS..=kinds::HOSTED => self.serve(peer, kind, payload, reply),
            _ => self.others.call(peer, kind, payload, reply),
        }
    }
}

fn not_now(cause: impl ToString) -> RpcRefused {
    RpcRefused::new(REFUSED_NOW, cause.to_string())
}

fn decode<T: serde::de::DeserializeOwned>(payload: &[u8]) -> Result<T, RpcRefused> {
    serde_json::from_slice(payload)
        .map_err(|error| RpcRefused::new(REFUSED_PAYLOAD, format!("bad payload: {error}")))
}

fn encode(value: &impl serde::Serialize) -> Result<Bytes, RpcRefused> {
    serde_json::to_vec(value).map(Bytes::from).map_err(not_now)
}

fn answer(result: anyhow::Result<impl serde::Serialize>) -> Result<Bytes, RpcRefused> {
    encode(&result.map_err(not_now)?)
}

impl Stores {
    /// The peer's replicas in this node's map, if that is newer than `epoch`. A map that has another
    /// `directory` for the peer may be left from an earlier cluster, whose epochs mean nothing here.
    fn hosted(&self, peer: &Identity, (epoch, directory): (Epoch, u64)) -> Option<HostedReplicas> {
        let is_foreign = |known: &u64| *known != directory;
        let map = self.routes.map().filter(|map| {
            map.epoch > epoch && !map.directories.get(&peer.name).is_some_and(is_foreign)
        })?;
        let all = map.groups.iter().flat_map(|group| group.replicas.iter().chain(&group.former));
        let replicas = all.filter(|replica| replica.node == peer.name).map(|replica| replica.id);
        Some(HostedReplicas { epoch: map.epoch, replicas: replicas.collect() })
    }

    fn replica_logs(&self) -> anyhow::Result<Vec<ReplicaLog>> {
        let describe = |group: &Arc<Group>| {
            let (id, status) = (group.context.group, group.raft.status());
            let configs = status.membership.configs.iter();
            Ok(ReplicaLog {
                group: id,
                replica: group.replica,
                last: self.logs.group(id)?.state().last,
                voters: configs.map(|voters| voters.iter().copied().collect()).collect(),
                clock_ms: group.applied().clock.ms(),
            })
        };
        self.routes.groups().iter().map(describe).collect()
    }

    /// The index up to which a group's rows survive a crash without its log.
    fn durable(&self, group: &Group) -> anyhow::Result<u64> {
        Ok(self.engine.group_on_disk(group.context.group)?.map_or(0, |meta| meta.applied.index))
    }

    async fn act(&self, request: LogRequest) -> anyhow::Result<Vec<LogOutcome>> {
        let groups: Vec<_> =
            request.groups.iter().filter_map(|id| self.routes.group(*id)).collect();
        let plan = |group: &Arc<Group>| self.plan(group, request.action);
        let plans = groups.iter().map(plan).collect::<anyhow::Result<Vec<_>>>()?;
        if request.dry_run || plans.iter().all(|plan| plan.after == plan.before) {
            return Ok(plans);
        }
        let engine = self.engine.clone();
        tokio::task::spawn_blocking(move || engine.flush()).await??;
        let done = groups.iter().zip(plans).map(|(group, plan)| async move {
            match request.action {
                LogAction::Snapshot => Ok(LogOutcome { after: self.durable(group)?, ..plan }),
                LogAction::Purge => purge(group, plan).await,
            }
        });
        try_join_all(done).await
    }

    fn plan(&self, group: &Group, action: LogAction) -> anyhow::Result<LogOutcome> {
        let applied = group.applied().log_id.index;
        let (before, (upto, held_by)) = match action {
            LogAction::Snapshot => (self.durable(group)?, (applied, None)),
            LogAction::Purge => (group.raft.purged().index, self.purgeable(group, applied)?),
        };
        let held_by = held_by.map(str::to_owned);
        Ok(LogOutcome { group: group.context.group, before, after: upto.max(before), held_by })
    }

    /// The index up to which a group's log can be purged, and what pins the rest. Unlike the
    /// periodic purge, this keeps no precautionary tail and never passes an acknowledged position.
    fn purgeable(
        &self,
        group: &Group,
        applied: u64,
    ) -> anyhow::Result<(u64, Option<&'static str>)> {
        let lags = group.raft.lags();
        let floors = [
            (maintenance::acked_by_peers(&self.routes, group)?, "a linked cluster"),
            (archives::floor(group)?, "an archive or an export"),
            (lags.log, "a lagging replica or syncer"),
            (lags.snapshot, "a replica that is receiving a snapshot"),
        ];
        let floors = floors.into_iter().filter_map(|(floor, holder)| Some((floor?, Some(holder))));
        Ok(floors.filter(|(floor, _)| *floor < applied).min().unwrap_or((applied, None)))
    }
}

async fn purge(group: &Group, plan: LogOutcome) -> anyhow::Result<LogOutcome> {
    group.raft.purge(plan.after).await?;
    let deadline = Instant::now() + PURGE_WAIT;
    while group.raft.purged().index < plan.after && Instant::now() < deadline {
        tokio::time::sleep(PURGE_POLL).await;
    }
    let after = group.raft.purged().index;
    let sending = (after < plan.after).then(|| "a replica that is being sent them".to_owned());
    Ok(LogOutcome { after, held_by: sending.or(plan.held_by), ..plan })
}
