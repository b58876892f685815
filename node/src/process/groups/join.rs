//! Cluster membership of a node: registers with PD, watches the map, and reports replica status in
//! heartbeats.
//!
//! Only one process may hold a name, because two copies of a data directory would vote twice. PD
//! distinguishes processes. A process that starts while its predecessor still appears alive waits
//! briefly, even if PD only answers later. A running process exits if PD has another process
//! registered under its name, even if it started without PD.

use super::GroupKeeper;
use crate::process::{StartError, archives};
use flotilla_net::pd_client::{PdClient, PdError};
use flotilla_topology::api::{NodeInfo, PdRequest, PdResponse};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// The interval between heartbeats to PD.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);
/// How long a node that starts at a new address waits for its predecessor to time out, from when PD
/// first reports the predecessor alive. PD considers a node dead after 3 s without a heartbeat.
const FORMER_MAX: Duration = Duration::from_secs(5);
/// The pause between registration attempts during that wait.
const FORMER_PAUSE: Duration = Duration::from_millis(250);
/// Timeout for notifying PD of a shutdown. PD also detects it without the notification.
const LEAVE_MAX: Duration = Duration::from_secs(1);

/// Registers with PD and follows its map until `stop`. Returns once PD has answered. If PD is
/// unreachable, continues with the cached map, if there is one.
pub async fn join(
    keeper: Arc<GroupKeeper>,
    pd: PdClient,
    info: NodeInfo,
    directory: u64,
    stop: CancellationToken,
) -> Result<(), StartError> {
    keeper.directory.get_or_init(|| directory);
    let mut maps = pd.watch_map();
    let cached = maps.borrow().clone();
    if let Some(map) = cached {
        keeper.routes.set_map(map);
    }
    let request = PdRequest::RegisterNode { node: info, directory };
    let registered = register(&pd, &request).await?;
    if let Err(error) = &registered {
        let goes_on = match keeper.routes.map() {
            Some(_) => "continuing with the last known map",
            None => "there is no map yet, so no client is served until PD responds",
        };
        tracing::warn!(%error, "PD is not reachable (check `pd` and PD's `listen.rpc`): {goes_on}");
        keeper.newer_map.clone().ask(keeper.routes.clone()).await;
    }
    // Use the client's map, not the one in PD's response: the client ignores maps older than its
    // own.
    let newest = maps.borrow_and_update().clone();
    if let Some(map) = newest {
        keeper.routes.set_map(map);
    }
    let follower = keeper.clone();
    let stopped = stop.clone();
    tokio::spawn(async move {
        loop {
            tokio::select! {
                () = stopped.cancelled() => return,
                changed = maps.changed() => if changed.is_err() { return },
            }
            if let Some(map) = maps.borrow_and_update().clone() {
                follower.routes.set_map(map);
            }
        }
    });
    if let Some(integrity) = keeper.integrity.get() {
        let pd = (pd.clone(), registered.is_ok());
        integrity.clone().report_to(pd, keeper.routes.clone(), stop.clone()).await;
    }
    tokio::spawn(keeper.clone().keep(stop.clone()));
    tokio::spawn(async move {
        if let Some(reason) = send_heartbeats(&keeper, &pd, request, &stop).await {
            tracing::error!(
                "this node is exiting because another process has taken its name: {reason}"
            );
            keeper.exit.now(format!("another process has taken its name: {reason}")).await;
        }
    });
    Ok(())
}

/// The wait for the previous process with this node's name to time out.
#[derive(Default)]
struct PreviousProcess {
    /// When PD first reported the previous process alive.
    since: Option<Instant>,
}

impl PreviousProcess {
    /// Called when PD reports the previous process alive. Returns whether to keep waiting.
    fn may_pass(&mut self, reason: &str) -> bool {
        let since = *self.since.get_or_insert_with(|| {
            tracing::info!(
                "waiting up to {FORMER_MAX:?} for the previous process with this name: {reason}"
            );
            Instant::now()
        });
        since.elapsed() < FORMER_MAX
    }
}

/// Registers a starting node. The outer error is a refusal; the inner one is why PD did not answer.
async fn register(pd: &PdClient, request: &PdRequest) -> Result<Result<(), PdError>, StartError> {
    let mut former = PreviousProcess::default();
    loop {
        match pd.call(request.clone()).await {
            Ok(PdResponse::Registered { .. }) => return Ok(Ok(())),
            Ok(PdResponse::Taken { reason, may_pass: true }) if former.may_pass(&reason) => {}
            Ok(PdResponse::Taken { reason, .. }) | Err(PdError::Refused(reason)) => {
                return Err(StartError::Refused(reason));
            }
            Ok(other) => return Err(StartError::Refused(format!("unexpected response {other:?}"))),
            Err(error) => return Ok(Err(error)),
        }
        tokio::time::sleep(FORMER_PAUSE).await;
    }
}

/// Sends heartbeats to PD until `stop`, then announces the shutdown. Registers again if PD no
/// longer knows the node. Returns early, with PD's reason, only if another process holds the name.
/// A node that has not registered yet waits for its predecessor to time out; one that has lost its
/// name does not wait, because the other process is already voting.
pub(super) async fn send_heartbeats(
    keeper: &GroupKeeper,
    pd: &PdClient,
    register: PdRequest,
    stop: &CancellationToken,
) -> Option<String> {
    let mut tick = tokio::time::interval(HEARTBEAT_INTERVAL);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let (mut registered, mut had_name) = (false, false);
    let mut former = PreviousProcess::default();
    let mut scan: Option<JoinHandle<()>> = None;
    let name = || keeper.routes.node.clone();
    loop {
        tokio::select! {
            () = stop.cancelled() => {
                let leaves = pd.call(PdRequest::NodeLeaves { name: name() });
                let _ = tokio::time::timeout(LEAVE_MAX, leaves).await;
                return None;
            }
            _ = tick.tick() => {}
        }
        let request = if registered {
            // The scan may wait for the disk, which a heartbeat must not.
            if scan.as_ref().is_none_or(JoinHandle::is_finished) {
                let (pd, groups) = (pd.clone(), keeper.routes.groups());
                let checkpoints = keeper.routes.backups.checkpoints.get().cloned();
                let report = move || {
                    pd.report_locked_keys(archives::locked_keys(&groups));
                    pd.report_checkpoints(checkpoints.map(|it| it.report()).unwrap_or_default());
                };
                scan = Some(tokio::task::spawn_blocking(report));
            }
            pd.report_load(keeper.monitor.load());
            // The report first: the voters must be at least as new as its map epoch.
            let report = Some(keeper.report());
            PdRequest::NodeHeartbeat { name: name(), replicas: keeper.statuses(), report }
        } else {
            register.clone()
        };
        match pd.call(request).await {
            Ok(PdResponse::Taken { reason, may_pass: true })
                if !had_name && former.may_pass(&reason) => {}
            Ok(PdResponse::Taken { reason, .. }) if !stop.is_cancelled() => return Some(reason),
            Err(PdError::Refused(reason)) => {
                tracing::warn!(reason, "PD rejected this node's heartbeat: registering again");
                registered = false;
            }
            Ok(_) => (registered, had_name) = (true, true),
            Err(error) if keeper.routes.map().is_none() => {
                tracing::warn!(%error, "still waiting for PD (check `pd` and PD's `listen.rpc`)");
            }
            Err(error) => {
                tracing::debug!(%error, "heartbeat to PD failed");
                tokio::spawn(keeper.newer_map.clone().ask(keeper.routes.clone()));
            }
        }
    }
}
