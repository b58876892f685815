//! Lists the nodes of the cluster, and adds and removes one through PD's operations.
//!
//! A node registers with PD by itself, so a join ends any drain and waits for rebalancing. A leave
//! is a drain, followed by the removal if the node has stopped. PD stores both operations and
//! continues them whatever happens to the caller, so both calls are safe to repeat.

use super::{Error, Kv, Member, MemberChange, MemberState, Parts, Reason, word};
use crate::server::direct::Call;
use flotilla_net::pd_client::{PdClient, PdError};
use flotilla_topology::api::{
    CallResult, ClusterMap, ClusterStatus, GroupInfo, NodeInfo, OperationKind, PdRequest,
    PdResponse, ScheduleRequest,
};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;

/// Joins and leaves that one node works on at a time. Each polls PD.
pub(super) const CHANGES_MAX: usize = 8;
/// How often PD is asked for the progress.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long a join waits for a node that is just starting to register.
const REGISTRATION_WAIT_MAX: Duration = Duration::from_secs(5);
/// How long a finished change waits for this node's own map to show it, and how often it checks.
const OWN_MAP_WAIT_MAX: Duration = Duration::from_secs(1);
const OWN_MAP_INTERVAL: Duration = Duration::from_millis(5);

impl Kv {
    /// The nodes in this node's copy of the cluster map. It needs the right to `CLUSTER NODES`.
    pub fn members(&self) -> Result<Vec<Member>, Error> {
        let (mut call, parts) = self.open()?;
        call.authorize(vec![word("CLUSTER"), word("NODES")]).map_err(Error::of)?;
        let no_map = "this node has not received its cluster's map yet";
        let map = parts.routes.map().ok_or(Error::not_applied(Reason::Unavailable, no_map))?;
        // A local replica knows its leader earlier than the map does, and also without PD.
        let leader = |info: &GroupInfo| match parts.routes.group(info.id) {
            Some(local) => local.leader(),
            None => info.leader.as_ref().map(|leader| leader.node.clone()),
        };
        let leaders: Vec<String> = map.groups.iter().filter_map(leader).collect();
        let member = |node: &NodeInfo| Member {
            name: node.name.clone(),
            datacenter: node.datacenter.clone(),
            endpoint: node.addresses.rpc.clone(),
            resp: node.addresses.resp.clone(),
            alive: node.alive,
            state: state_of(&map, &node.name),
            replicas: replicas_on(&map, &node.name),
            leaders: leaders.iter().filter(|name| **name == node.name).count(),
        };
        Ok(map.nodes.iter().map(member).collect())
    }

    /// Lets a running node hold replicas, and waits up to `wait` until rebalancing has given it its
    /// share. The node must have been started with this cluster's PD and a certificate of its own.
    /// If `endpoint` is given, it must be the node's RPC address.
    pub async fn join(
        &self,
        node: &str,
        endpoint: Option<&str>,
        wait: Duration,
    ) -> Result<MemberChange, Error> {
        let endpoint = endpoint.map(str::to_owned);
        self.change("join", node, wait, |change| async move { change.join(endpoint).await }).await
    }

    /// Moves all replicas off a node, and waits up to `wait` for that. A node that still runs is
    /// then [`Drained`](MemberState::Drained). One that has stopped is
    /// [`Removed`](MemberState::Removed), so repeat the call after stopping it.
    pub async fn leave(&self, node: &str, wait: Duration) -> Result<MemberChange, Error> {
        self.change("leave", node, wait, |change| async move { change.leave().await }).await
    }

    async fn change<F>(
        &self,
        action: &'static str,
        node: &str,
        wait: Duration,
        work: impl FnOnce(Change) -> F + Send + 'static,
    ) -> Result<MemberChange, Error>
    where
        F: Future<Output = Result<MemberChange, Error>> + Send + 'static,
    {
        let node = node.to_owned();
        self.run(true, |mut call, parts| async move {
            authorize(&mut call, action)?;
            let pd = parts.pd.clone().ok_or_else(|| {
                let message = format!(
                    "a standalone node belongs to no cluster, so no node can {action} it: start \
                     nodes with a configuration file and a PD"
                );
                Error::not_applied(Reason::Refused, message)
            })?;
            let _slot = parts.member_changes.try_acquire().map_err(|_| {
                let message = format!("this node is already waiting for {CHANGES_MAX} such calls");
                Error::not_applied(Reason::Unavailable, message)
            })?;
            // Longer than any name, and short enough for messages.
            let node: String = node.escape_debug().take(80).collect();
            let event = call.event(format!("Let node `{node}` {action}."));
            let (started, cancel) = (Instant::now(), call.cancellation());
            let change = Change { parts: parts.clone(), pd, node, started, wait, cancel };
            let changed = work(change).await;
            call.record(match &changed {
                Ok(change) => event.ended(CallResult::Done, &change.message),
                Err(error @ Error::NotApplied { .. }) => {
                    event.ended(CallResult::Refused, &error.to_string())
                }
                Err(error) => event.ended(CallResult::Unknown, &error.to_string()),
            });
            changed
        })
        .await
    }
}

/// A user who may run `ACL SETUSER` can give itself every right, so this grants nothing new.
fn authorize(call: &mut Call, action: &str) -> Result<(), Error> {
    match call.authorize(vec![word("ACL"), word("SETUSER"), word("default")]).map_err(Error::of) {
        Err(error) if error.reason() == Some(Reason::Forbidden) => Err(Error::not_applied(
            Reason::Forbidden,
            format!("a {action} needs an administrator: a user who may run ACL SETUSER"),
        )),
        other => other.map(drop),
    }
}

/// One join or leave.
struct Change {
    parts: Arc<Parts>,
    pd: PdClient,
    node: String,
    started: Instant,
    wait: Duration,
    cancel: CancellationToken,
}

impl Change {
    async fn join(&self, endpoint: Option<String>) -> Result<MemberChange, Error> {
        let node = &self.node;
        let is_up = |status: &ClusterStatus| status.map.node(node).is_some_and(|it| it.alive);
        let status = self.status().await?;
        let mut status = self.poll(status, self.wait.min(REGISTRATION_WAIT_MAX), is_up).await;
        check_joining(&status.map, node, endpoint.as_deref())?;
        if status.map.placement.drained.contains(node) {
            self.schedule(ScheduleRequest::Undrain { node: node.clone() }).await?;
            status = self.status_after_change().await?;
        }
        let is_done = |status: &ClusterStatus| is_balanced(status, node);
        let status = self.poll(status, self.wait, is_done).await;
        let (state, replicas) = (state_of(&status.map, node), replicas_on(&status.map, node));
        let done = state == MemberState::Active && is_done(&status);
        let message = match state {
            MemberState::Active if !done => in_progress(&status, node, "joining"),
            MemberState::Active if replicas == 0 => format!(
                "node `{node}` has joined, but holds no replica: rebalancing is off or paused, or \
                 there are too few groups"
            ),
            MemberState::Active => {
                format!("node `{node}` has joined, and holds {replicas} replicas")
            }
            _ => format!("another request has made node `{node}` leave meanwhile"),
        };
        Ok(self.report(MemberChange { done, state, replicas, message }).await)
    }

    async fn leave(&self) -> Result<MemberChange, Error> {
        let node = &self.node;
        let mut status = self.status().await?;
        let Some(info) = status.map.node(node) else {
            let message = format!("there is no node `{node}` in this cluster");
            return Err(Error::not_applied(Reason::NotFound, message));
        };
        if info.alive || replicas_on(&status.map, node) > 0 {
            self.schedule(ScheduleRequest::Drain { node: node.clone() }).await?;
            let has_ended = |it: &ClusterStatus| state_of(&it.map, node) != MemberState::Draining;
            status = self.poll(self.status_after_change().await?, self.wait, has_ended).await;
        }
        let (mut state, replicas) = (state_of(&status.map, node), replicas_on(&status.map, node));
        if replicas == 0 && status.map.node(node).is_some_and(|info| !info.alive) {
            match self.pd.call(PdRequest::RemoveNode { name: node.clone() }).await {
                Ok(_) => state = MemberState::Removed,
                // The node has just been restarted.
                Err(PdError::Refused(_)) if state == MemberState::Drained => {}
                Err(error) => return Err(failed_change(error)),
            }
        }
        let message = match state {
            MemberState::Removed => format!("node `{node}` has left the cluster"),
            MemberState::Drained => format!(
                "node `{node}` has left all Raft groups; to remove it from the list of members, \
                 stop it and repeat this request"
            ),
            MemberState::Draining => in_progress(&status, node, "leaving"),
            MemberState::Active => format!("the drain of node `{node}` was cancelled meanwhile"),
        };
        let done = matches!(state, MemberState::Removed | MemberState::Drained);
        Ok(self.report(MemberChange { done, state, replicas, message }).await)
    }

    async fn status(&self) -> Result<ClusterStatus, Error> {
        let message = match self.pd.call(PdRequest::Status).await {
            Ok(PdResponse::Status { status }) => return Ok(*status),
            Ok(_) => "PD did not send its status".to_owned(),
            Err(error) => error.to_string(),
        };
        Err(Error::not_applied(Reason::Unavailable, message))
    }

    /// PD has accepted a request, so a failure no longer means that nothing was applied.
    async fn status_after_change(&self) -> Result<ClusterStatus, Error> {
        let lost = |error| Error::lost(&format!("PD accepted the request, but now {error}"), true);
        self.status().await.map_err(lost)
    }

    async fn schedule(&self, request: ScheduleRequest) -> Result<(), Error> {
        let request = PdRequest::Schedule { request, dry_run: false };
        self.pd.call(request).await.map(drop).map_err(failed_change)
    }

    /// The first status that `is_done`, or the last one when `limit` has passed since the call
    /// began, the caller has gone or the node stops.
    async fn poll(
        &self,
        mut status: ClusterStatus,
        limit: Duration,
        is_done: impl Fn(&ClusterStatus) -> bool,
    ) -> ClusterStatus {
        while !is_done(&status) {
            let next = async {
                tokio::time::sleep(POLL_INTERVAL).await;
                self.status().await
            };
            let next = tokio::time::timeout(limit.saturating_sub(self.started.elapsed()), next);
            match self.cancel.run_until_cancelled(next).await {
                Some(Ok(Ok(next))) => status = next,
                Some(Ok(Err(_))) => {}
                Some(Err(_)) | None => break,
            }
        }
        status
    }

    /// Waits briefly until this node's list of members agrees with `change`, and returns it.
    async fn report(&self, change: MemberChange) -> MemberChange {
        let agrees = |map: Arc<ClusterMap>| {
            (state_of(&map, &self.node), replicas_on(&map, &self.node))
                == (change.state, change.replicas)
        };
        let until = Instant::now() + OWN_MAP_WAIT_MAX;
        while change.done && !self.parts.routes.map().is_some_and(agrees) && Instant::now() < until
        {
            tokio::time::sleep(OWN_MAP_INTERVAL).await;
        }
        change
    }
}

fn failed_change(error: PdError) -> Error {
    match error {
        PdError::Refused(reason) => Error::not_applied(Reason::Refused, reason),
        // PD may have stored the request before it failed.
        PdError::Unavailable(_) => Error::lost(&error.to_string(), true),
    }
}

/// Includes replicas that are being replaced, which vote until then.
fn replicas_on(map: &ClusterMap, node: &str) -> usize {
    let hosts =
        |group: &&GroupInfo| group.replicas.iter().chain(&group.former).any(|it| it.node == node);
    map.groups.iter().filter(hosts).count()
}

fn state_of(map: &ClusterMap, node: &str) -> MemberState {
    if map.node(node).is_none() {
        MemberState::Removed
    } else if !map.placement.drained.contains(node) {
        MemberState::Active
    } else if replicas_on(map, node) > 0 {
        MemberState::Draining
    } else {
        MemberState::Drained
    }
}

fn check_joining(map: &ClusterMap, node: &str, endpoint: Option<&str>) -> Result<(), Error> {
    let Some(info) = map.node(node) else {
        let message = format!(
            "no node `{node}` has registered with PD: start it first, with this cluster's `pd` \
             addresses and a certificate for that name"
        );
        return Err(Error::not_applied(Reason::NotFound, message));
    };
    let numeric = |address: &str| address.replace("localhost:", "127.0.0.1:");
    let mut known = std::iter::once(&info.addresses).chain(info.advertise.values());
    let message = if !info.alive {
        format!("node `{node}` is not running: start it first")
    } else if endpoint.is_some_and(|given| !known.any(|it| numeric(&it.rpc) == numeric(given))) {
        format!("the endpoint of node `{node}` is {}, its RPC address", info.addresses.rpc)
    } else {
        return Ok(());
    };
    Err(Error::not_applied(Reason::Refused, message))
}

/// Whether an operation moves replicas to or from a node.
fn concerns(kind: &OperationKind, node: &str) -> bool {
    match kind {
        OperationKind::Drain { node: name } | OperationKind::Rebuild { node: name } => name == node,
        // A namespace that gets more replicas may be filling the node.
        OperationKind::Alter { .. } => true,
        kind => *kind == OperationKind::Rebalance,
    }
}

fn is_balanced(status: &ClusterStatus, node: &str) -> bool {
    status.schedule().is_none_or(|schedule| {
        !schedule.due && !schedule.active().any(|operation| concerns(&operation.kind, node))
    })
}

fn in_progress(status: &ClusterStatus, node: &str, verb: &str) -> String {
    let mut active = status.schedule().into_iter().flat_map(|schedule| schedule.active());
    let waits = active.find(|it| concerns(&it.kind, node) && !it.detail.is_empty());
    let detail = waits.map(|operation| format!(" ({})", operation.detail)).unwrap_or_default();
    format!("node `{node}` is still {verb}{detail}; PD continues, and repeating this request waits")
}
