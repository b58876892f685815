//! Sends the node's administrative calls to PD, and records those of operators on its RPC port.
//!
//! No call waits for PD. An event that PD has not stored when the node stops is only in its log.

use crate::router::RoutingTable;
use crate::server::observer::Observer;
use bytes::Bytes;
use flotilla_base::clock::wall_ms;
use flotilla_group::messages::backup::{Answer, Call, InPlaceStep, Step};
use flotilla_group::sync::home::notice::{Notice, NoticeRequest};
use flotilla_net::pd_client::PdClient;
use flotilla_net::transport::{Class, ReplyTo, Service, kinds};
use flotilla_topology::api::{
    CallResult, ClusterMap, Event, EventCaller, EventKind, EventsRequest, LogAction, LogRequest,
};
use flotilla_topology::ids::{GroupId, Identity, Role};
use std::sync::Arc;
use std::time::Duration;

/// The time for one PD to store a batch.
const DEADLINE: Duration = Duration::from_secs(3);
/// The pauses after a batch that was stored, which limits PD's syncs, and after one that was not.
const PAUSE: Duration = Duration::from_millis(100);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Passes each event to the PD that leads, for as long as it is polled.
pub(super) async fn send(server: Observer, pd: PdClient) {
    loop {
        let events = server.audit().first(EventsRequest::RECORDED_MAX).await;
        let count = events.len();
        let request = Bytes::from(serde_json::json!(EventsRequest::Record(events)).to_string());
        let mut pause = RETRY_PAUSE;
        for pd in pd.connections() {
            if pd.call(Class::Bulk, kinds::PD_EVENTS, request.clone(), DEADLINE).await.is_ok() {
                server.audit().remove(count);
                pause = PAUSE;
                break;
            }
        }
        tokio::time::sleep(pause).await;
    }
}

/// Records the operators' calls that change something, and passes all calls on.
pub(super) struct AuditService {
    pub(super) others: Arc<dyn Service>,
    pub(super) routes: Arc<RoutingTable>,
    pub(super) server: Observer,
}

impl Service for AuditService {
    fn call(&self, peer: &Identity, kind: u16, payload: Bytes, reply: ReplyTo) {
        let map = (peer.role == Role::Client).then(|| self.routes.map()).flatten();
        let Some(action) = map.and_then(|map| action(&map, kind, &payload)) else {
            return self.others.call(peer, kind, payload, reply);
        };
        let caller = EventCaller::new(&peer.name, reply.address());
        let event = Event::of_call(EventKind::Operator, wall_ms(), action, caller);
        let ((inner, answer), server) = (ReplyTo::local(), self.server.clone());
        self.others.call(peer, kind, payload, inner);
        tokio::spawn(async move {
            let Ok(answer) = answer.await else {
                return server.audit().add(event.ended(CallResult::Unknown, ""));
            };
            let step = answer.as_ref().ok().filter(|_| kind == kinds::BACKUP);
            match (&answer, step.and_then(|it| Answer::decode(it).ok())) {
                (Err(why), _) => server.audit().add(event.ended(CallResult::Refused, &why.message)),
                (_, Some(Answer::Refused(why))) => {
                    server.audit().add(event.ended(CallResult::Refused, &why))
                }
                (_, Some(Answer::Retry { .. })) => {}
                _ => server.audit().add(event.ended(CallResult::Done, "")),
            }
            reply.send(answer);
        });
    }
}

/// What a call changes. The step of a namespace's first group stands for that of all its groups.
fn action(map: &ClusterMap, kind: u16, payload: &Bytes) -> Option<String> {
    let namespace = |group: GroupId| {
        let info = map.namespace(map.group(group)?.namespace).filter(|it| !it.is_staging())?;
        Some(&info.spec.name)
    };
    match kind {
        kinds::BACKUP => {
            let Call::Step { group, step } = Call::decode(payload).ok()? else { return None };
            let what = match step {
                Step::Begin(_) => "Begin a restore into",
                Step::Commit { .. } => "Finish a restore into",
                Step::Abort { .. } => "Abort a restore into",
                Step::InPlace(InPlaceStep::Begin(_)) => "Begin a restore in place into",
                Step::InPlace(InPlaceStep::Finish { .. }) => "Finish a restore in place into",
                Step::Release { dry_run: false, .. } => "Release an archive of",
                _ => return None,
            };
            let name = namespace(group)
                .filter(|_| map.group(group).is_some_and(|it| it.slots.first.0 == 0))?;
            Some(format!("{what} namespace `{name}`."))
        }
        kinds::NOTICE => {
            let request = NoticeRequest::decode(payload).ok()?;
            let name = namespace(request.group).filter(|_| request.notice == Notice::AcceptLoss)?;
            Some(format!("Accept the loss of data in namespace `{name}`."))
        }
        kinds::LOG_ACTION => match serde_json::from_slice(payload).ok()? {
            LogRequest { dry_run: true, .. } => None,
            LogRequest { action: LogAction::Snapshot, .. } => Some("Take Raft snapshots.".into()),
            LogRequest { action: LogAction::Purge, .. } => Some("Purge Raft logs.".into()),
        },
        _ => None,
    }
}
