//! PD's RPC port: JSON requests and responses over mutual TLS. One RPC kind carries all calls, and
//! others reach the voter, or let PDs copy each other's dashboard history and definitions.
//!
//! The peer's certificate determines what it may do: a node or syncer acts only for itself, and an
//! operator's CLI for the whole cluster. Watches (long polls) are served here from the published
//! view, so they put no load on the driver.

use crate::audit::Sender;
use crate::definitions::Definitions;
use crate::driver::{DriverHandle, encode};
use crate::standby::service::ReturnService;
use crate::state::{Input, NewCopyInput, State, Urgency};
use crate::time_series::Recorder;
use crate::voting;
use bytes::Bytes;
use flotilla_base::threads::may_block;
use flotilla_net::transport::{ReplyTo, RpcRefused, Service, kinds};
use flotilla_topology::api::{
    Call, Event, EventKind, EventsRequest, PdCall, PdRequest, PdResponse, ScheduleRequest,
};
use flotilla_topology::ids::{ClusterId, Epoch, Identity, Role};
use serde::de::DeserializeOwned;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

/// A watch is answered after this long at the latest, so that a client notices a PD that hangs.
pub const WATCH_MAX: Duration = Duration::from_secs(20);

/// Requests in progress, most of them watches: two for each process of the largest cluster, and
/// some for operators. More are refused.
pub const REQUESTS_MAX: usize = 1_024;

/// Besides those: syncers' reports on single groups, and heartbeats and votes.
const REPORTS_MAX: usize = 1_024;
const URGENT_MAX: usize = 1_024;

/// Bytes of a request: the heartbeat of a syncer with all links of the largest cluster is about half
/// of it.
pub const REQUEST_BYTES_MAX: usize = 8 << 20;

/// The refusal when too many requests are in progress.
pub const BUSY: u16 = RpcRefused::FIRST_FREE;

/// The refusal of a request that cannot be decoded.
pub const MALFORMED: u16 = RpcRefused::FIRST_FREE + 1;

/// A request for history that is malformed, or that reached a PD which does not lead.
const NO_HISTORY: u16 = RpcRefused::FIRST_FREE + 2;

/// A request about definitions that cannot be served; the message says why.
const NO_DEFINITIONS: u16 = RpcRefused::FIRST_FREE + 5;

/// A request about events that cannot be served; the message says why.
const NO_EVENTS: u16 = RpcRefused::FIRST_FREE + 9;

fn sender(peer: &Identity, reply: &ReplyTo) -> Sender {
    Sender { identity: peer.clone(), address: reply.address() }
}

/// Authorizes RPC requests, serves watches, and passes everything else to the driver.
pub(crate) struct PdService {
    cluster: ClusterId,
    driver: DriverHandle,
    recorder: Arc<Recorder>,
    returns: Arc<ReturnService>,
    definitions: Arc<Definitions>,
    permits: Arc<Semaphore>,
    report_permits: Arc<Semaphore>,
    urgent_permits: Arc<Semaphore>,
    stop: CancellationToken,
}

impl PdService {
    pub(crate) fn new(
        cluster: ClusterId,
        driver: DriverHandle,
        (recorder, definitions, returns): (Arc<Recorder>, Arc<Definitions>, Arc<ReturnService>),
        stop: CancellationToken,
    ) -> PdService {
        let [permits, report_permits, urgent_permits] =
            [REQUESTS_MAX, REPORTS_MAX, URGENT_MAX].map(|most| Arc::new(Semaphore::new(most)));
        PdService {
            cluster,
            driver,
            recorder,
            definitions,
            returns,
            permits,
            report_permits,
            urgent_permits,
            stop,
        }
    }

    /// Sends the reply that `answer` computes, unless too many such requests are in progress.
    fn spawn(
        &self,
        urgency: Urgency,
        reply: ReplyTo,
        answer: impl Future<Output = Answer> + Send + 'static,
    ) {
        let permits = match urgency {
            Urgency::Urgent => &self.urgent_permits,
            Urgency::Normal => &self.permits,
            Urgency::Report(_) => &self.report_permits,
        };
        let Ok(permit) = Arc::clone(permits).try_acquire_owned() else {
            return reply.send(Err(busy()));
        };
        tokio::spawn(async move {
            reply.send(answer.await);
            drop(permit);
        });
    }

    fn serve_definitions(&self, peer: Sender, payload: Bytes, reply: ReplyTo) {
        let (definitions, stop) = (self.definitions.clone(), self.stop.clone());
        self.spawn(Urgency::Normal, reply, async move {
            let answer = stop.run_until_cancelled(definitions.serve(&peer, &payload)).await;
            let stopping = || RpcRefused::new(RpcRefused::DROPPED, "PD is stopping");
            answer.ok_or_else(stopping)?.map_err(|reason| RpcRefused::new(NO_DEFINITIONS, reason))
        });
    }

    fn serve_events(&self, peer: &Identity, payload: &[u8], reply: ReplyTo) {
        let refused = |reason: &str| RpcRefused::new(NO_EVENTS, reason);
        match (peer.role, decode(payload)) {
            (_, Err(message)) => reply.send(Err(RpcRefused::new(MALFORMED, message))),
            (Role::Client, Ok(EventsRequest::Read { since })) => {
                let recorder = self.recorder.clone();
                let events = async move { Ok(may_block(|| encode(&recorder.events_since(since)))) };
                self.spawn(Urgency::Normal, reply, events);
            }
            (Role::Node, Ok(EventsRequest::Record(mut events)))
                if events.len() <= EventsRequest::RECORDED_MAX =>
            {
                events.retain(|it| matches!(it.kind, EventKind::Operator | EventKind::Client));
                for event in &mut events {
                    event.caller.get_or_insert_default().node.clone_from(&peer.name);
                }
                let driver = self.driver.clone();
                self.spawn(Urgency::Normal, reply, async move {
                    let is_stored = driver.record(events).await;
                    is_stored.then(Bytes::new).ok_or_else(|| refused("this PD does not lead"))
                });
            }
            _ => {
                reply.send(Err(refused(&format!("{peer} may not send this request about events"))))
            }
        }
    }

    fn serve_call(&self, peer: &Identity, call: Call, reply: ReplyTo) {
        let (request, method) = (&call.base.request, method(&call.base.request));
        metrics::counter!("flotilla_pd_requests_total", "method" => method).increment(1);
        let (allowed, epoch) = if peer.cluster == self.cluster {
            (authorize(peer, request), call.base.seen_epoch)
        } else {
            // The epochs of another cluster say nothing about this PD's store.
            (authorize_other_cluster(peer, request), Epoch(0))
        };
        if let Err(reason) = allowed {
            metrics::counter!("flotilla_pd_refused_total", "method" => method).increment(1);
            return reply.send(Ok(encode(&PdResponse::Refused { reason })));
        }
        self.recorder.versions.note(peer, &call);
        let driver = self.driver.clone();
        if driver.view().is_some_and(|view| view.map.epoch < epoch) {
            // This includes watches: the caller has a newer map than this PD.
            let ahead = Input::Ahead { who: peer.clone(), epoch };
            let answer =
                async move { driver.call(ahead).await.as_ref().map(encode).ok_or_else(busy) };
            return self.spawn(Urgency::Normal, reply, answer);
        }
        let event = driver.view().and_then(|view| sender(peer, &reply).event_of(&call, &view.map));
        self.spawn(
            Urgency::of(request),
            reply,
            answer(driver, self.recorder.clone(), (peer.role, event), call, self.stop.clone()),
        );
    }
}

type Answer = Result<Bytes, RpcRefused>;

impl Service for PdService {
    fn call(&self, peer: &Identity, kind: u16, payload: Bytes, reply: ReplyTo) {
        match kind {
            kinds::FAILOVER => {
                let (own, peer, driver) = (self.cluster, sender(peer, &reply), self.driver.clone());
                self.spawn(Urgency::Urgent, reply, async move {
                    voting::serve(own, &peer, &payload, &driver).await?.ok_or_else(busy)
                });
            }
            _ if peer.cluster != self.cluster && peer.role != Role::Pd => {
                let message =
                    format!("{peer} belongs to another cluster: it may only ask for votes");
                reply.send(Err(RpcRefused::new(RpcRefused::UNKNOWN_KIND, message)));
            }
            _ if ReturnService::serves(kind) => self.returns.call(peer, kind, payload, reply),
            // The history names callers.
            kinds::PD_HISTORY if matches!(peer.role, Role::Pd | Role::Client) => {
                let answer = self.recorder.serve(&payload);
                reply.send(answer.map_err(|reason| RpcRefused::new(NO_HISTORY, reason)));
            }
            kinds::PD_DEFINITIONS => self.serve_definitions(sender(peer, &reply), payload, reply),
            kinds::PD_EVENTS => self.serve_events(peer, &payload, reply),
            kinds::PROCESS_REPORT if peer.role == Role::Client => {
                self.spawn(Urgency::Normal, reply, async {
                    Ok(encode(&flotilla_net::http::process_report().await))
                })
            }
            kinds::PD_CALL => match decode(&payload) {
                Ok(call) => self.serve_call(peer, call, reply),
                Err(message) => reply.send(Err(RpcRefused::new(MALFORMED, message))),
            },
            _ => {
                let message = format!("PD serves RPC kind {}, not {kind}", kinds::PD_CALL);
                reply.send(Err(RpcRefused::new(RpcRefused::UNKNOWN_KIND, message)));
            }
        }
    }
}

fn decode<T: DeserializeOwned>(payload: &[u8]) -> Result<T, String> {
    let bytes = payload.len();
    if bytes > REQUEST_BYTES_MAX {
        return Err(format!("request of {bytes} bytes exceeds PD's limit of {REQUEST_BYTES_MAX}"));
    }
    serde_json::from_slice(payload)
        .map_err(|error| format!("malformed or unknown PD request: {error}"))
}

async fn answer(
    driver: DriverHandle,
    recorder: Arc<Recorder>,
    (caller, event): (Role, Option<Event>),
    call: Call,
    stop: CancellationToken,
) -> Answer {
    let PdCall { process, certificate_seconds_left, level, request, .. } = call.base;
    let method = method(&request);
    let input = match request {
        PdRequest::WatchMap { revision } => return Ok(watch_map(&driver, revision, stop).await),
        PdRequest::WatchAssignments { name, version } => {
            return Ok(watch_assignments(&driver, &name, version, stop).await);
        }
        PdRequest::ConfigureNamespace { name, dry_run, .. }
            if let Some(max_size) = call.max_size =>
        {
            Input::SizeLimit { name, max_size, dry_run }
        }
        PdRequest::ConfigureNamespace { name, dry_run, .. } if let Some(request) = call.split => {
            Input::Split { name, request, child_sizes: call.child_sizes, dry_run }
        }
        PdRequest::ConfigureNamespace { name, dry_run, .. } if call.end_loading => {
            Input::NewCopy(NewCopyInput::EndLoading { name, dry_run })
        }
        PdRequest::ConfigureNamespace { name, .. } if let Some(step) = call.copy_step => {
            Input::NewCopy(NewCopyInput::Step { name, step })
        }
        PdRequest::ConfigureNamespace { .. } if let Some(from) = call.compare_all_from => {
            Input::CompareAllFrom(from)
        }
        request => {
            let (clock_jump, load) = (call.clock_jump, call.load);
            Input::Request { process, certificate_seconds_left, clock_jump, level, load, request }
        }
    };
    let response = match caller {
        Role::Client => driver.call_for_operator(input, event).await,
        _ => driver.call(input).await,
    };
    let mut response = response.ok_or_else(busy)?;
    match &mut response.answer {
        PdResponse::Status { status } => {
            recorder.versions.add_for(caller, status);
            if let Some(facts) = &mut response.facts {
                recorder.versions.add_checkpoints(status, facts);
                recorder.versions.add_caps(status, facts);
            }
        }
        PdResponse::Refused { reason } | PdResponse::Taken { reason, .. } => {
            metrics::counter!("flotilla_pd_refused_total", "method" => method).increment(1);
            // A reason may quote the caller, whose line break would forge a log line.
            let reason = reason.replace(char::is_control, "\u{fffd}");
            tracing::info!(method, "refused: {reason}");
        }
        _ => {}
    }
    match response.answer {
        PdResponse::Status { .. } => Ok(may_block(|| encode(&response))),
        _ => Ok(encode(&response)),
    }
}

fn busy() -> RpcRefused {
    RpcRefused::new(BUSY, "PD is overloaded: try again")
}

/// A watcher asks again as soon as it has a map, so it gets at most one within the pace.
async fn watch_map(driver: &DriverHandle, revision: u64, stop: CancellationToken) -> Bytes {
    let pace = driver.view().filter(|_| revision > 0).map(|view| State::pace(&view.map));
    if let Some(pace) = pace.filter(|pace| !pace.is_zero()) {
        tokio::time::sleep(pace).await;
    }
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

/// Waits until the condition holds, [`WATCH_MAX`] has passed, or PD stops.
async fn wait(
    driver: &DriverHandle,
    is_so: impl Fn(&DriverHandle) -> bool,
    stop: CancellationToken,
) {
    let mut watch = driver.watch();
    let watching = async {
        loop {
            // Marked before the check, so that no change is missed.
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

/// Whether a process of this cluster may make this request.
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
