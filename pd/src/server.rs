//! PD's RPC port: JSON requests and responses over mutual TLS. One RPC kind carries all calls, and
//! others reach the voter, or let PDs copy each other's dashboard history and definitions.
//!
//! The peer's certificate determines what it may do: a node or syncer acts only for itself, and an
//! operator's CLI for the whole cluster. Watches (long polls) are served here from the published
//! view, so they put no load on the driver.

use crate::definitions::Definitions;
use crate::driver::{DriverHandle, encode};
use crate::history::Recorder;
use crate::standby::service::ReturnService;
use crate::state::Input;
use crate::voting;
use bytes::Bytes;
use flotilla_net::transport::{ReplyTo, RpcRefused, Service, kinds};
use flotilla_topology::api::{PdCall, PdRequest, PdResponse, ScheduleRequest};
use flotilla_topology::ids::{ClusterId, Epoch, Identity, Role};
use flotilla_topology::policy::FormatLevel;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

/// A watch is answered after this long at the latest, so that a client notices a PD that hangs.
pub const WATCH_MAX: Duration = Duration::from_secs(20);

/// Requests in hand, most of them watches: two for each process of the largest cluster, with room
/// for command lines. More are refused.
pub const REQUESTS_MAX: usize = 1_024;

/// Bytes of a request: the heartbeat of a syncer with all links of the largest cluster is about half
/// of it.
pub const REQUEST_BYTES_MAX: usize = 8 << 20;

/// A refusal because too much is in hand already.
pub const BUSY: u16 = RpcRefused::FIRST_FREE;

/// A request that is no request.
pub const MALFORMED: u16 = RpcRefused::FIRST_FREE + 1;

/// A request for history that is malformed, or that reached a PD which does not lead.
const NO_HISTORY: u16 = RpcRefused::FIRST_FREE + 2;

/// A request about definitions that cannot be served; the message says why.
const NO_DEFINITIONS: u16 = RpcRefused::FIRST_FREE + 5;

/// Authorizes RPC requests, serves watches, and passes everything else to the driver.
pub(crate) struct PdService {
    cluster: ClusterId,
    driver: DriverHandle,
    recorder: Arc<Recorder>,
    returns: Arc<ReturnService>,
    definitions: Arc<Definitions>,
    room: Arc<Semaphore>,
    stop: CancellationToken,
}

impl PdService {
    pub(crate) fn new(
        cluster: ClusterId,
        driver: DriverHandle,
        (recorder, definitions, returns): (Arc<Recorder>, Arc<Definitions>, Arc<ReturnService>),
        stop: CancellationToken,
    ) -> PdService {
        let room = Arc::new(Semaphore::new(REQUESTS_MAX));
        PdService { cluster, driver, recorder, definitions, returns, room, stop }
    }

    fn serve_definitions(&self, peer: Identity, payload: Bytes, reply: ReplyTo) {
        let Ok(permit) = Arc::clone(&self.room).try_acquire_owned() else {
            return reply.send(Err(busy()));
        };
        let definitions = self.definitions.clone();
        tokio::spawn(self.stop.clone().run_until_cancelled_owned(async move {
            let (answer, _permit) = (definitions.serve(&peer, &payload).await, permit);
            reply.send(answer.map_err(|reason| RpcRefused::new(NO_DEFINITIONS, reason)));
        }));
    }
}

impl Service for PdService {
    fn call(&self, peer: &Identity, kind: u16, payload: Bytes, reply: ReplyTo) {
        if kind == kinds::FAILOVER {
            let Ok(permit) = Arc::clone(&self.room).try_acquire_owned() else {
                return reply.send(Err(busy()));
            };
            let (own, peer, driver) = (self.cluster, peer.clone(), self.driver.clone());
            tokio::spawn(async move {
                let answer = voting::serve(own, &peer, &payload, &driver).await;
                reply.send(answer.and_then(|answer| answer.ok_or_else(busy)));
                drop(permit);
            });
            return;
        }
        if peer.cluster != self.cluster && peer.role != Role::Pd {
            let message = format!("{peer} belongs to another cluster: it may only ask for votes");
            return reply.send(Err(RpcRefused::new(RpcRefused::UNKNOWN_KIND, message)));
        }
        if ReturnService::serves(kind) {
            return self.returns.call(peer, kind, payload, reply);
        }
        if kind == kinds::PD_HISTORY {
            let answer = self.recorder.serve(&payload);
            return reply.send(answer.map_err(|reason| RpcRefused::new(NO_HISTORY, reason)));
        }
        if kind == kinds::PD_DEFINITIONS {
            return self.serve_definitions(peer.clone(), payload, reply);
        }
        if kind != kinds::PD_CALL {
            let message = format!("PD serves RPC kind {}, not {kind}", kinds::PD_CALL);
            return reply.send(Err(RpcRefused::new(RpcRefused::UNKNOWN_KIND, message)));
        }
        if payload.len() > REQUEST_BYTES_MAX {
            let message = format!(
                "request of {} bytes exceeds PD's limit of {REQUEST_BYTES_MAX}",
                payload.len()
            );
            return reply.send(Err(RpcRefused::new(MALFORMED, message)));
        }
        let call: PdCall = match serde_json::from_slice(&payload) {
            Ok(call) => call,
            Err(error) => {
                let message = format!("malformed or unknown PD request: {error}");
                return reply.send(Err(RpcRefused::new(MALFORMED, message)));
            }
        };
        let PdCall { seen_epoch, process, certificate_seconds_left, level, request } = call;
        let method = method(&request);
        metrics::counter!("flotilla_pd_requests_total", "method" => method).increment(1);
        let (allowed, seen_epoch) = if peer.cluster == self.cluster {
            (authorize(peer, &request), seen_epoch)
        } else {
            // It counts its own epochs: they say nothing of this PD's store.
            (authorize_other_cluster(peer, &request), Epoch(0))
        };
        if let Err(reason) = allowed {
            metrics::counter!("flotilla_pd_refused_total", "method" => method).increment(1);
            return reply.send(Ok(encode(&PdResponse::Refused { reason })));
        }
        self.recorder.versions.note(peer, &request, &payload);
        let Ok(permit) = Arc::clone(&self.room).try_acquire_owned() else {
            return reply.send(Err(busy()));
        };
        let (driver, stop) = (self.driver.clone(), self.stop.clone());
        if driver.view().is_some_and(|view| view.map.epoch < seen_epoch) {
            // Watches too: all that there is here is older than what the caller has.
            let ahead = Input::Ahead { who: peer.clone(), epoch: seen_epoch };
            tokio::spawn(async move {
                let _permit = permit;
                let answer = driver.call(ahead).await;
                reply.send(answer.as_ref().map(encode).ok_or_else(busy));
            });
            return;
        }
        tokio::spawn(serve(
            driver,
            self.recorder.clone(),
            (process, certificate_seconds_left, level, request),
            reply,
            permit,
            stop,
        ));
    }
}

async fn serve(
    driver: DriverHandle,
    recorder: Arc<Recorder>,
    (process, certificate_seconds_left, level, request): (u64, Option<i64>, FormatLevel, PdRequest),
    reply: ReplyTo,
    _permit: OwnedSemaphorePermit,
    stop: CancellationToken,
) {
    let method = method(&request);
    let answer = match request {
        PdRequest::WatchMap { revision } => Some(watch_map(&driver, revision, stop).await),
        PdRequest::WatchAssignments { name, version } => {
            Some(watch_assignments(&driver, &name, version, stop).await)
        }
        request => driver
            .call(Input::Request { process, certificate_seconds_left, level, request })
            .await
            .map(|mut answer| {
                if let PdResponse::Status { status } = &mut answer {
                    recorder.versions.add_to(status);
                }
                if let PdResponse::Refused { reason } | PdResponse::Taken { reason, .. } = &answer {
                    metrics::counter!("flotilla_pd_refused_total", "method" => method).increment(1);
                    // A reason may quote the caller, whose line break would forge a log line.
                    let reason = reason.replace(char::is_control, "\u{fffd}");
                    tracing::info!(method, "refused: {reason}");
                }
                encode(&answer)
            }),
    };
    reply.send(answer.ok_or_else(busy));
}

fn busy() -> RpcRefused {
    RpcRefused::new(BUSY, "PD is overloaded: try again")
}

async fn watch_map(driver: &DriverHandle, revision: u64, stop: CancellationToken) -> Bytes {
    let newer =
        |driver: &DriverHandle| driver.view().is_none_or(|view| view.map.revision > revision);
    wait(driver, newer, stop).await;
    match driver.view() {
        Some(view) => view.map_answer(),
        None => encode(&driver.not_leader()),
    }
}

async fn watch_assignments(
    driver: &DriverHandle,
    name: &str,
    version: u64,
    stop: CancellationToken,
) -> Bytes {
    let differs = |driver: &DriverHandle| match driver.view() {
        Some(view) => view.assigned.get(name).is_none_or(|assigned| assigned.version != version),
        None => true,
    };
    wait(driver, differs, stop).await;
    let Some(view) = driver.view() else { return encode(&driver.not_leader()) };
    encode(&match view.assigned.get(name) {
        Some(assigned) => {
            PdResponse::Assignments { version: assigned.version, groups: assigned.groups.clone() }
        }
        None => PdResponse::Refused {
            reason: format!("syncer `{name}` is not registered: register first"),
        },
    })
}

/// Until it is so, or [`WATCH_MAX`], or PD stops.
async fn wait(
    driver: &DriverHandle,
    is_so: impl Fn(&DriverHandle) -> bool,
    stop: CancellationToken,
) {
    let mut watch = driver.watch();
    let watching = async {
        loop {
            // Marked before the look, so that no change falls between look and wait.
            watch.mark_unchanged();
            if is_so(driver) || watch.changed().await.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        () = watching => {}
        () = tokio::time::sleep(WATCH_MAX) => {}
        () = stop.cancelled() => {}
    }
}

/// Who may connect: this cluster, and the PDs and nodes of others, which ask for status and votes.
pub(crate) fn is_welcome(cluster: ClusterId, peer: &Identity) -> bool {
    peer.cluster == cluster || matches!(peer.role, Role::Pd | Role::Node)
}

/// Whether a process of another cluster may make this request.
fn authorize_other_cluster(peer: &Identity, request: &PdRequest) -> Result<(), String> {
    match request {
        PdRequest::Status if peer.role == Role::Pd => Ok(()),
        _ => Err(format!(
            "{peer} belongs to another cluster: it may only read this cluster's status"
        )),
    }
}

/// Whether this peer, who is of this cluster, may ask this.
fn authorize(peer: &Identity, request: &PdRequest) -> Result<(), String> {
    let (role, speaks_for) = match request {
        PdRequest::RegisterNode { node, .. } => (Role::Node, &node.name),
        PdRequest::NodeHeartbeat { name, .. } | PdRequest::NodeLeaves { name } => {
            (Role::Node, name)
        }
        PdRequest::NodeStorage { name, .. } => (Role::Node, name),
        PdRequest::PdHeartbeat { name } => (Role::Pd, name),
        PdRequest::RegisterSyncer { syncer } => (Role::Syncer, &syncer.name),
        PdRequest::SyncerHeartbeat { name, .. }
        | PdRequest::WatchAssignments { name, .. }
        | PdRequest::LearnerReady { name, .. }
        | PdRequest::RenewTenure { name, .. } => (Role::Syncer, name),
        // Any syncer of the cluster may have seen the last group of a merge.
        PdRequest::PeerLive { .. } if peer.role == Role::Syncer => return Ok(()),
        // Nodes serve the ACL commands. Syncers have no use for password hashes.
        PdRequest::GetUsers | PdRequest::ChangeUsers { .. } | PdRequest::RestoreUsers { .. } => {
            return match peer.role {
                Role::Node | Role::Client => Ok(()),
                _ => Err(format!("{peer} may not read or change users: use a client certificate")),
            };
        }
        // Nodes serve `/join` and `/leave`, for users with administrative rights.
        PdRequest::Schedule {
            request: ScheduleRequest::Drain { .. } | ScheduleRequest::Undrain { .. },
            ..
        }
        | PdRequest::RemoveNode { .. }
            if peer.role == Role::Node =>
        {
            return Ok(());
        }
        PdRequest::CreateNamespace { .. }
        | PdRequest::CreateNamespaceWithOptions { .. }
        | PdRequest::ConfigureNamespace { .. }
        | PdRequest::DropNamespace { .. }
        | PdRequest::SyncNamespace { .. }
        | PdRequest::CreateHomeNamespace { .. }
        | PdRequest::SetHome { .. }
        | PdRequest::DiscardCutOff { .. }
        | PdRequest::ReplaceNode { .. }
        | PdRequest::Schedule { .. }
        | PdRequest::RemoveNode { .. }
        | PdRequest::ForceRecover { .. }
        | PdRequest::RemoveSyncer { .. }
        | PdRequest::RemovePd { .. }
        | PdRequest::ResetUsers
        | PdRequest::PeerLive { .. }
        | PdRequest::Link { .. } => {
            return if peer.role == Role::Client {
                Ok(())
            } else {
                Err(format!("{peer} may not change the cluster: use a client certificate"))
            };
        }
        PdRequest::WatchMap { .. } | PdRequest::Status => return Ok(()),
    };
    if peer.role == role && peer.name == *speaks_for {
        return Ok(());
    }
    Err(format!(
        "{peer} may not act as {} `{speaks_for:.80}`: the names in its configuration and its \
         certificate must match",
        role.as_str()
    ))
}

/// The word in metrics and logs.
fn method(request: &PdRequest) -> &'static str {
    match request {
        PdRequest::RegisterNode { .. } => "register_node",
        PdRequest::RegisterSyncer { .. } => "register_syncer",
        PdRequest::NodeHeartbeat { .. } => "node_heartbeat",
        PdRequest::PdHeartbeat { .. } => "pd_heartbeat",
        PdRequest::RemovePd { .. } => "remove_pd",
        PdRequest::NodeLeaves { .. } => "node_leaves",
        PdRequest::NodeStorage { .. } => "node_storage",
        PdRequest::SyncerHeartbeat { .. } => "syncer_heartbeat",
        PdRequest::WatchMap { .. } => "watch_map",
        PdRequest::WatchAssignments { .. } => "watch_assignments",
        PdRequest::LearnerReady { .. } => "learner_ready",
        PdRequest::RenewTenure { .. } => "renew_tenure",
        PdRequest::PeerLive { .. } => "peer_live",
        PdRequest::Link { .. } => "link",
        PdRequest::CreateNamespace { .. } => "create_namespace",
        PdRequest::CreateNamespaceWithOptions { .. } => "create_namespace_with_options",
        PdRequest::ConfigureNamespace { .. } => "configure_namespace",
        PdRequest::DropNamespace { .. } => "drop_namespace",
        PdRequest::SyncNamespace { .. } => "sync_namespace",
        PdRequest::CreateHomeNamespace { .. } => "create_home_namespace",
        PdRequest::SetHome { .. } => "set_home",
        PdRequest::DiscardCutOff { .. } => "discard_cut_off",
        PdRequest::ReplaceNode { .. } => "replace_node",
        PdRequest::Schedule { .. } => "schedule",
        PdRequest::RemoveNode { .. } => "remove_node",
        PdRequest::ForceRecover { .. } => "force_recover",
        PdRequest::RemoveSyncer { .. } => "remove_syncer",
        PdRequest::GetUsers => "get_users",
        PdRequest::ChangeUsers { .. } => "change_users",
        PdRequest::RestoreUsers { .. } => "restore_users",
        PdRequest::ResetUsers => "reset_users",
        PdRequest::Status => "status",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_speaks_for_itself_only() {
        let peer = |text: &str| text.parse::<Identity>().unwrap();
        let beat =
            PdRequest::NodeHeartbeat { name: "n1".into(), replicas: Vec::new(), report: None };
        assert!(authorize(&peer("flotilla://1/node/n1"), &beat).is_ok());
        for other in ["flotilla://1/node/n2", "flotilla://1/syncer/n1", "flotilla://1/client/n1"] {
            let reason = authorize(&peer(other), &beat).unwrap_err();
            assert!(reason.contains("node `n1`"), "{reason}");
        }
        let drop = PdRequest::DropNamespace { name: "jobs".into() };
        assert!(authorize(&peer("flotilla://1/client/admin"), &drop).is_ok());
        assert!(authorize(&peer("flotilla://1/node/n1"), &drop).is_err());
        let ready = PdRequest::LearnerReady {
            name: "s1".into(),
            group: flotilla_topology::ids::GroupId(1),
            learner: flotilla_topology::ids::ReplicaId(9),
        };
        assert!(authorize(&peer("flotilla://1/syncer/s1"), &ready).is_ok());
        assert!(authorize(&peer("flotilla://1/syncer/s2"), &ready).is_err());
        let (west, op) = ("west".to_owned(), flotilla_topology::api::LinkOp::Fence);
        let fence = PdRequest::Link { peer: west, op, dry_run: false };
        assert!(authorize(&peer("flotilla://1/client/admin"), &fence).is_ok());
        assert!(authorize(&peer("flotilla://1/syncer/s1"), &fence).is_err());
        let live = PdRequest::PeerLive { peer: flotilla_topology::ids::ClusterId(2) };
        assert!(authorize(&peer("flotilla://1/syncer/s2"), &live).is_ok());
        assert!(authorize(&peer("flotilla://1/node/n1"), &live).is_err());
    }

    #[test]
    fn only_nodes_and_operators_of_this_cluster_see_users() {
        let peer = |text: &str| format!("flotilla://{text}/a").parse::<Identity>().unwrap();
        let allowed = |request| {
            ["1/node", "1/client", "1/syncer", "1/pd"]
                .map(|x| authorize(&peer(x), &request).is_ok())
        };
        assert_eq!(allowed(PdRequest::GetUsers), [true, true, false, false]);
        assert_eq!(allowed(PdRequest::ResetUsers), [false, true, false, false]);
        assert!(authorize_other_cluster(&peer("2/pd"), &PdRequest::GetUsers).is_err());
    }

    #[test]
    fn of_other_clusters_only_pds_are_served_and_they_only_read() {
        let peer = |text: &str| text.parse::<Identity>().unwrap();
        let (pd, client) = (peer("flotilla://2/pd/p"), peer("flotilla://2/client/admin"));
        assert!(is_welcome(ClusterId(1), &pd) && !is_welcome(ClusterId(1), &client));
        assert!(is_welcome(ClusterId(2), &client));
        assert!(authorize_other_cluster(&pd, &PdRequest::Status).is_ok());
        assert!(authorize_other_cluster(&client, &PdRequest::Status).is_err());
        let (drop, map) =
            (PdRequest::DropNamespace { name: "jobs".into() }, PdRequest::WatchMap { revision: 0 });
        for request in [drop, map] {
            assert!(authorize_other_cluster(&pd, &request).is_err(), "{request:?}");
        }
    }
}
