//! Cluster membership of a node: registers with PD, watches the map, and reports replica status in
//! heartbeats.
//!
//! Only one process may hold a name, because two copies of a data directory would vote twice. PD
//! distinguishes processes. A process that starts while its predecessor still appears alive waits
//! briefly, even if PD only answers later. A running process exits if PD has another process
//! registered under its name, even if it started without PD.

use super::GroupKeeper;
use crate::process::StartError;
use flotilla_net::pd_client::{PdClient, PdError};
use flotilla_topology::api::{NodeInfo, PdRequest, PdResponse};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;

/// How often PD hears from us.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);
/// A node that starts at another address waits so long for the one before it to fall silent, from when PD first says
/// that this one lives: for PD a node lives until it has said nothing for 3 s.
const FORMER_MAX: Duration = Duration::from_secs(5);
/// How often it asks meanwhile.
const FORMER_PAUSE: Duration = Duration::from_millis(250);
/// How long a node that stops tries to say so. PD notices without it.
const LEAVE_MAX: Duration = Duration::from_secs(1);

/// Registers at PD and follows its map until `stop`. Returns once PD has answered, or at once with
/// the last map if PD is not reachable and this node has been here before.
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
        keeper.places.set_map(map);
    }
    let request = PdRequest::RegisterNode { node: info, directory };
    let registered = register(&pd, &request).await?;
    if let Err(error) = &registered {
        let goes_on = match keeper.places.map() {
            Some(_) => "continuing with the last known map",
            None => "there is no map yet, so no client is served until PD responds",
        };
        tracing::warn!(%error, "PD is not reachable (check `pd` and PD's `listen.rpc`): {goes_on}");
        keeper.newer_map.clone().ask(keeper.places.clone()).await;
    }
    // Not what it has just answered: the client passes a map over that is older than the one it has.
    let newest = maps.borrow_and_update().clone();
    if let Some(map) = newest {
        keeper.places.set_map(map);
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
                follower.places.set_map(map);
            }
        }
    });
    if let Some(integrity) = keeper.integrity.get() {
        let pd = (pd.clone(), registered.is_ok());
        integrity.clone().report_to(pd, keeper.places.clone(), stop.clone()).await;
    }
    tokio::spawn(keeper.clone().keep(stop.clone()));
    tokio::spawn(async move {
        if let Some(reason) = speak(&keeper, &pd, request, &stop).await {
            tracing::error!(
                "this node is exiting because another process has taken its name: {reason}"
            );
            keeper.exit.now(format!("another process has taken its name: {reason}")).await;
        }
    });
    Ok(())
}

/// The wait for the process before this one.
#[derive(Default)]
struct Former {
    /// When PD first said that it lives.
    since: Option<Instant>,
}

impl Former {
    /// PD says that it lives: whether it may still fall silent in time.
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

/// Registers a node that starts. Inside is why PD did not answer, if it did not.
async fn register(pd: &PdClient, request: &PdRequest) -> Result<Result<(), PdError>, StartError> {
    let mut former = Former::default();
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

/// Tells PD what is here until `stop`, and then that this node stops; registers again when PD has forgotten it.
/// Ends before only if another process has the name, and says which. A node that PD has not heard of yet waits for the
/// one before it; one whose name was taken from it does not, since that other process votes already.
pub(super) async fn speak(
    keeper: &GroupKeeper,
    pd: &PdClient,
    register: PdRequest,
    stop: &CancellationToken,
) -> Option<String> {
    let mut tick = tokio::time::interval(HEARTBEAT_INTERVAL);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let (mut registered, mut had_name) = (false, false);
    let mut former = Former::default();
    let name = || keeper.places.node.clone();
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
            Err(error) if keeper.places.map().is_none() => {
                tracing::warn!(%error, "still waiting for PD (check `pd` and PD's `listen.rpc`)");
            }
            Err(error) => {
                tracing::debug!(%error, "heartbeat to PD failed");
                tokio::spawn(keeper.newer_map.clone().ask(keeper.places.clone()));
            }
        }
    }
}
