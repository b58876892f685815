//! The node's internal RPC service: Raft messages, forwarded commands, read barriers, batches from
//! other clusters, and digests. Requests on one connection are accepted in arrival order.

mod changes;
mod marks;
mod provisional;
mod replies;
mod routes;

use crate::router::RoutingTable;
use bytes::Bytes;
use flotilla_base::codec::WireValue;
use flotilla_group::inspect::census;
use flotilla_group::inspect::digest::{DigestAnswer, DigestCall, KeyPage};
use flotilla_group::leader::Work;
use flotilla_group::leader::blocking::{WaitRequest, WaitResult};
use flotilla_group::messages::claim::ClaimRequest;
use flotilla_group::messages::exec::{
    ExecRequest, Outcome, decode_barrier_request, decode_barriers_request, decode_leases_request,
    encode_barrier, encode_barriers, encode_outcomes,
};
use flotilla_group::messages::feed::Poll;
use flotilla_group::messages::lock_poll::LockPoll;
use flotilla_group::messages::script::CacheRequest;
use flotilla_group::messages::sync::{
    AckAnswer, AckedPosition, Answer, CursorsAnswer, CursorsRequest, RemoteBatch, Seed, SeedAnswer,
    SeedRequest,
};
use flotilla_group::messages::transaction::AskRequest;
use flotilla_group::replica::export::{self, SyncSnapshots};
use flotilla_group::replica::transfer::encode_applied;
use flotilla_group::replica::{Group, ReadError};
use flotilla_group::sync::audit::AuditCheckpoint;
use flotilla_group::sync::full::changes::ChangesRequest;
use flotilla_group::sync::full::export_request::SourceRequest;
use flotilla_group::sync::full::import_request::StateRequest;
use flotilla_group::sync::home::notice::NoticeRequest;
use flotilla_group::sync::rollback_detection::HistoryRequest;
use flotilla_group::sync::succession::Succession;
use flotilla_group::sync::{cursor, enable};
use flotilla_net::transport::{ReplyTo, RpcRefused, kinds};
use flotilla_raft::RaftGroups;
use flotilla_topology::ids::{GroupId, Identity, LogId, Role};
use std::sync::Arc;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

/// The payload cannot be decoded as a request of its kind.
pub const REFUSED_PAYLOAD: u16 = RpcRefused::FIRST_FREE;
/// The group is not on this node.
pub const REFUSED_GROUP: u16 = RpcRefused::FIRST_FREE + 1;
/// The caller's role may not ask for this.
pub const REFUSED_ROLE: u16 = RpcRefused::FIRST_FREE + 2;
/// The group's queue is full, or its data cannot be read.
pub const REFUSED_NOW: u16 = RpcRefused::FIRST_FREE + 3;

/// The node's internal port.
pub struct NodeService {
    routes: Arc<RoutingTable>,
    raft: RaftGroups,
    /// The snapshots that syncers read during full syncs.
    snapshots: Arc<SyncSnapshots>,
    windows: replies::Windows,
    tickets: Arc<parking_lot::Mutex<provisional::Tickets>>,
    /// Runs all requests except Raft messages, commands and those answered inline, so that they
    /// never delay a heartbeat.
    runtime: Handle,
}

impl NodeService {
    /// Serves the groups of this node.
    pub fn new(routes: Arc<RoutingTable>, raft: RaftGroups, runtime: Handle) -> Arc<NodeService> {
        Arc::new(NodeService {
            routes,
            raft,
            snapshots: Arc::default(),
            windows: Default::default(),
            tickets: Arc::default(),
            runtime,
        })
    }

    fn group(&self, group: GroupId) -> Result<Arc<Group>, RpcRefused> {
        self.routes.group(group).ok_or_else(|| {
            RpcRefused::new(REFUSED_GROUP, format!("group {group} is not on {}", self.routes.node))
        })
    }

    /// Runs the rest of an accepted request, and sends its answer.
    fn spawn(&self, accepted: Result<Pending, RpcRefused>, reply: ReplyTo) {
        match accepted {
            Ok(pending) => {
                self.runtime.spawn(async move { reply.send(pending.await) });
            }
            Err(refused) => reply.send(Err(refused)),
        }
    }

    /// Queues forwarded commands at once, in the order of arrival.
    fn exec(&self, peer: &str, payload: &Bytes, reply: ReplyTo) {
        if ClaimRequest::is_one(payload) {
            return self.spawn(self.claim(payload), reply);
        }
        let request = match ExecRequest::decode(payload) {
            Ok(request) => request,
            Err(error) => return reply.send(Err(bad_payload(&error))),
        };
        let group = match self.group(request.group) {
            Ok(group) => group,
            Err(refused) => return reply.send(Err(refused)),
        };
        let (commands, routes) = (request.commands, self.routes.clone());
        if commands.iter().all(|command| !command.spec.is_write()) {
            let windows = self.windows.of(peer);
            self.routes.workers.spawn(async move {
                let read = || read_here(&group, &commands);
                reply.send(Ok(windows.answer(&routes, &commands, read).await));
            });
            return;
        }
        let count = commands.len();
        let reads = replies::reads_among(&commands);
        let (answer, outcomes) = oneshot::channel();
        if group.submit(Work::Exec { commands, answer }).is_err() {
            let refused = vec![Outcome::NotApplied { leader: None }; count];
            reply.send(Ok(encode_outcomes(&refused)));
            return;
        }
        self.routes.workers.spawn(async move {
            let outcomes = outcomes.await.unwrap_or_else(|_| vec![Outcome::Unknown; count]);
            reply.send(Ok(replies::answer_writes(&routes, outcomes, &reads)));
        });
    }

    fn claim(&self, payload: &Bytes) -> Result<Pending, RpcRefused> {
        let request = ClaimRequest::decode(payload).map_err(|e| bad_payload(&e))?;
        let (group, routes) = (self.group(request.group)?, self.routes.clone());
        Ok(Box::pin(async move {
            Ok(replies::answer_writes(&routes, vec![group.claim(request).await], &[]))
        }))
    }

    /// Queues a transaction, or watches, at once, in the order of arrival.
    fn ask(&self, payload: &Bytes) -> Result<Pending, RpcRefused> {
        let AskRequest { group, ask } = AskRequest::decode(payload).map_err(|e| bad_payload(&e))?;
        let group = self.group(group)?;
        let (answer, outcomes) = oneshot::channel();
        let (routes, reads) = (self.routes.clone(), if ask.writes() { &[][..] } else { &[0] });
        let queued = group.submit(Work::Ask { ask, answer });
        Ok(Box::pin(async move {
            let outcomes = match queued {
                Ok(()) => outcomes.await.unwrap_or_else(|_| vec![Outcome::Unknown]),
                Err(_) => vec![Outcome::NotApplied { leader: None }],
            };
            Ok(replies::answer_writes(&routes, outcomes, reads))
        }))
    }

    /// Queues a blocked client's poll at once.
    fn wait(&self, kind: u16, payload: &Bytes) -> Result<Pending, RpcRefused> {
        let WaitRequest { group, wait } =
            WaitRequest::decode(payload).map_err(|e| bad_payload(&e))?;
        let group = self.group(group)?;
        let Ok(result) = group.submit_wait(wait, kind == kinds::WAIT_ANYWHERE) else {
            return Err(RpcRefused::new(REFUSED_NOW, "the group's queue is full: try again"));
        };
        Ok(Box::pin(async move {
            let result =
                result.await.unwrap_or_else(|_| WaitResult::NotLeader { leader: group.leader() });
            Ok(result.encode())
        }))
    }

    fn poll_lock(&self, payload: &Bytes) -> Result<Pending, RpcRefused> {
        let LockPoll { group, waiter } = LockPoll::decode(payload).map_err(|e| bad_payload(&e))?;
        let group = self.group(group)?;
        Ok(Box::pin(async move { Ok(group.poll_lock(waiter).await.encode()) }))
    }

    /// Takes the subscriptions of a feed poll at once, and answers it when there are events.
    fn poll_feeds(&self, node: &str, payload: &Bytes, reply: ReplyTo) {
        match Poll::decode(payload) {
            Ok(poll) => {
                let polled = crate::router::accept_poll(self.routes.clone(), node.to_owned(), poll);
                self.routes.workers.spawn(async move { reply.send(Ok(polled.await.encode())) });
            }
            Err(error) => reply.send(Err(bad_payload(&error))),
        }
    }

    fn barrier(&self, node: String, payload: &Bytes) -> Result<Pending, RpcRefused> {
        let (group, at_ms) = decode_barrier_request(payload).map_err(|e| bad_payload(&e))?;
        let group = self.group(group)?;
        Ok(Box::pin(
            async move { Ok(encode_barrier(&group.barrier_elsewhere(&node, at_ms).await)) },
        ))
    }

    /// Answers immediately. The caller queries a group separately if its barrier would have to
    /// wait.
    fn barriers(&self, node: &str, kind: u16, payload: &Bytes) -> Result<Bytes, RpcRefused> {
        let request = match kind {
            kinds::READ_LEASES => {
                decode_leases_request(payload).map(|(groups, length)| (groups, Some(length)))
            }
            _ => decode_barriers_request(payload).map(|groups| (groups, None)),
        };
        let (groups, lease) = request.map_err(|e| bad_payload(&e))?;
        let answer = |id| match self.routes.group(id) {
            Some(group) => group.barrier_now(node, lease),
            None => Some(Err(None)),
        };
        Ok(encode_barriers(&groups.into_iter().map(answer).collect::<Vec<_>>()))
    }

    fn applied(&self, payload: &Bytes) -> Result<Bytes, RpcRefused> {
        let groups = decode_barriers_request(payload).map_err(|e| bad_payload(&e))?;
        let index = |id| self.routes.group(id).map_or(0, |group| group.applied().log_id.index);
        Ok(encode_applied(&groups.into_iter().map(index).collect::<Vec<_>>()))
    }

    fn key_counts(&self, payload: &Bytes) -> Result<Pending, RpcRefused> {
        let groups = decode_barriers_request(payload).map_err(|e| bad_payload(&e))?;
        let routes = self.routes.clone();
        Ok(Box::pin(async move { Ok(routes.answer_key_counts(&groups)) }))
    }

    fn replicated(&self, payload: &Bytes) -> Result<Bytes, RpcRefused> {
        let groups = decode_barriers_request(payload).map_err(|e| bad_payload(&e))?;
        let indexes = groups.first().map(|group| self.routes.replicated(*group));
        Ok(encode_applied(&indexes.unwrap_or_default()))
    }

    fn replica_port(&self) -> Bytes {
        let port = self.routes.replica_ports.get(&self.routes.node).map(u64::from);
        encode_applied(port.as_slice())
    }

    fn cluster_port_keys(&self) -> Bytes {
        self.routes.cluster_port.default.get().map_or("", |keys| keys.word()).into()
    }

    fn scripts(&self, payload: &Bytes) -> Result<Bytes, RpcRefused> {
        let request = CacheRequest::decode(payload).map_err(|e| bad_payload(&e))?;
        Ok(self.routes.serve_scripts(&request))
    }

    /// Queues a batch at once, in the order of arrival.
    fn remote(&self, payload: &Bytes) -> Result<Pending, RpcRefused> {
        let batch = RemoteBatch::decode(payload).map_err(|e| bad_payload(&e))?;
        let group = self.group(batch.target)?;
        let (answer, outcome) = oneshot::channel();
        if group.submit(Work::Remote { batch, answer }).is_err() {
            return Err(RpcRefused::new(REFUSED_NOW, "the group's queue is full: try again"));
        }
        Ok(Box::pin(
            async move { Ok(outcome.await.unwrap_or_else(|_| group.not_leader()).encode()) },
        ))
    }

    fn cursors(&self, payload: &Bytes) -> Result<Pending, RpcRefused> {
        let request = CursorsRequest::decode(payload).map_err(|e| bad_payload(&e))?;
        let group = self.group(request.group)?;
        Ok(Box::pin(async move {
            if !has_link_state(&group).await {
                return Ok(group.not_leader::<Vec<LogId>>().encode());
            }
            let cursors = cursor::read_all(&group.rows()).map_err(|e| unreadable(&e))?;
            // A group that rejoins with a new incarnation needs a full sync first, whatever its
            // cursors say.
            let covers = group.covers(request.origin.cluster).map_err(|e| unreadable(&e))?;
            let position = |source| {
                let cursor = cursors.get(&(request.origin, source)).filter(|_| !covers);
                cursor.map_or_else(Default::default, |cursor| cursor.position)
            };
            let positions = request.source_groups.iter().map(|group| position(*group)).collect();
            Ok(CursorsAnswer::Done(positions).encode())
        }))
    }

    fn floor(&self, payload: &Bytes) -> Result<Pending, RpcRefused> {
        let floor = AckedPosition::decode(payload).map_err(|e| bad_payload(&e))?;
        let group = self.group(floor.group)?;
        Ok(Box::pin(async move {
            let answer: AckAnswer = group.write_floor(floor).await;
            Ok(answer.encode())
        }))
    }

    fn notice(&self, payload: &Bytes) -> Result<Pending, RpcRefused> {
        let request = NoticeRequest::decode(payload).map_err(|e| bad_payload(&e))?;
        let group = self.group(request.group)?;
        Ok(Box::pin(async move { Ok(group.notify(request).await.encode()) }))
    }

    fn seed(&self, payload: &Bytes) -> Result<Pending, RpcRefused> {
        let request = SeedRequest::decode(payload).map_err(|e| bad_payload(&e))?;
        let group = self.group(request.group)?;
        Ok(Box::pin(async move {
            if !has_link_state(&group).await {
                return Ok(group.not_leader::<Seed>().encode());
            }
            let synced = group.synced();
            if !synced.is_on() {
                let reason = format!("sync is not enabled in group {} yet", request.group);
                return Ok(SeedAnswer::Refused { reason }.encode());
            }
            let floors = group.link_floors().map_err(|e| unreadable(&e))?;
            let synced = group.shippable().map_err(|e| unreadable(&e))?;
            let seed = enable::seed_of(&group.rows(), floors, group.raft.status().purged, synced);
            Ok(SeedAnswer::Done(seed.map_err(|e| unreadable(&e))?).encode())
        }))
    }

    fn succession(&self, payload: &Bytes) -> Result<Pending, RpcRefused> {
        let request = SeedRequest::decode(payload).map_err(|e| bad_payload(&e))?;
        let group = self.group(request.group)?;
        Ok(Box::pin(async move {
            if !has_link_state(&group).await {
                return Ok(group.not_leader::<Option<Succession>>().encode());
            }
            Ok(Answer::Done(group.succession().map_err(|e| unreadable(&e))?).encode())
        }))
    }

    fn audit_checkpoints(&self, payload: &Bytes) -> Result<Pending, RpcRefused> {
        let request = SeedRequest::decode(payload).map_err(|e| bad_payload(&e))?;
        let group = self.group(request.group)?;
        Ok(Box::pin(async move {
            if !has_link_state(&group).await {
                return Ok(group.not_leader::<Vec<AuditCheckpoint>>().encode());
            }
            let all = AuditCheckpoint::read_all(&group.rows()).map_err(|e| unreadable(&e))?;
            Ok(Answer::Done(all).encode())
        }))
    }

    fn history(&self, from: Role, payload: &Bytes) -> Result<Pending, RpcRefused> {
        let request = HistoryRequest::decode(payload).map_err(|e| bad_payload(&e))?;
        let group = self.group(request.group)?;
        // A syncer with an older map would take what peers know of the children for a rollback.
        if self.routes.is_retired_parent(&group) {
            return Ok(retry(&group));
        }
        Ok(Box::pin(async move {
            let history = match (from, request.peer) {
                (Role::Syncer, None) => group.poll_history().await,
                (_, peer) => group.history(peer).await,
            };
            Ok(history.map_err(|e| unreadable(&e))?.encode())
        }))
    }

    /// Queues a full-sync step at once, in the order of arrival.
    fn merge_step(&self, payload: &Bytes) -> Result<Pending, RpcRefused> {
        let request = StateRequest::decode(payload).map_err(|e| bad_payload(&e))?;
        let group = self.group(request.target)?;
        let (answer, outcome) = oneshot::channel();
        if group.submit(Work::State { request, answer }).is_err() {
            return Err(RpcRefused::new(REFUSED_NOW, "the group's queue is full: try again"));
        }
        Ok(Box::pin(
            async move { Ok(outcome.await.unwrap_or_else(|_| group.not_leader()).encode()) },
        ))
    }

    /// Whether a request is a step of a failback, in a group whose namespace has a home.
    fn concerns_a_home(&self, kind: u16, payload: &Bytes) -> bool {
        let group = match kind {
            kinds::NOTICE => NoticeRequest::decode(payload).ok().map(|request| request.group),
            kinds::LINK_HISTORY => HistoryRequest::decode(payload).ok().map(|it| it.group),
            kinds::CHANGES => match ChangesRequest::decode(payload) {
                Ok(ChangesRequest::Basis { group, .. }) => Some(group),
                Ok(ChangesRequest::Page { query, .. } | ChangesRequest::Writes { query, .. }) => {
                    Some(query.group)
                }
                _ => None,
            },
            _ => match SourceRequest::decode(payload) {
                Ok(
                    SourceRequest::Cut { group, .. }
                    | SourceRequest::CompareStates { group, .. }
                    | SourceRequest::CompareKeys { group, .. },
                ) => Some(group),
                // The others read a snapshot that was already taken.
                Ok(_) => return true,
                Err(_) => None,
            },
        };
        self.routes.map().is_some_and(|map| {
            group.and_then(|id| map.group(id)).is_some_and(|it| map.home_of(it.namespace).is_some())
        })
    }

    fn full_state(&self, payload: &Bytes) -> Result<Pending, RpcRefused> {
        let request = SourceRequest::decode(payload).map_err(|e| bad_payload(&e))?;
        let snapshots = Arc::clone(&self.snapshots);
        let group = match &request {
            SourceRequest::Cut { group, .. }
            | SourceRequest::CompareStates { group, .. }
            | SourceRequest::CompareKeys { group, .. } => Some(self.group(*group)?),
            _ => None,
        };
        if let Some(staged) = group.as_deref().filter(|group| group.is_staged()) {
            return Ok(retry(staged));
        }
        let compared = group.clone().filter(|_| !matches!(request, SourceRequest::Cut { .. }));
        Ok(read_blocking(compared, move || match (&request, &group) {
            (SourceRequest::Cut { after, keep, peer, mesh, .. }, Some(group)) => {
                snapshots.cut(group, *after, *keep, (*peer, *mesh))
            }
            (_, Some(group)) => export::compare(group, &request),
            (_, None) => snapshots.read(&request),
        }))
    }

    fn backup(&self, payload: &Bytes) -> Result<Pending, RpcRefused> {
        let call = flotilla_group::messages::backup::Call::decode(payload);
        let (call, routes) = (call.map_err(|e| bad_payload(&e))?, self.routes.clone());
        Ok(Box::pin(async move { Ok(routes.serve_backup(call).await.encode()) }))
    }

    fn copy_use(&self, payload: &Bytes) -> Result<Pending, RpcRefused> {
        let request = serde_json::from_slice(payload).map_err(|e| bad_payload(&e))?;
        let routes = self.routes.clone();
        Ok(Box::pin(async move {
            let found = routes.copy_use(request).await.map_err(|e| unreadable(&e))?;
            Ok(serde_json::json!(found).to_string().into())
        }))
    }

    fn child_sizes(&self, payload: &Bytes) -> Result<Pending, RpcRefused> {
        let request = serde_json::from_slice(payload).map_err(|e| bad_payload(&e))?;
        let routes = self.routes.clone();
        Ok(Box::pin(async move {
            let sizes = routes.child_sizes(request).await.map_err(|e| unreadable(&e))?;
            Ok(serde_json::json!(sizes).to_string().into())
        }))
    }

    fn census(&self, payload: &Bytes) -> Result<Pending, RpcRefused> {
        let group = census::decode_request(payload).map_err(|e| bad_payload(&e))?;
        let group = self.group(group)?;
        Ok(Box::pin(async move {
            let counted = tokio::task::spawn_blocking(move || census::census(&group)).await;
            let counted = counted.unwrap_or_else(|error| Err(std::io::Error::other(error)));
            Ok(Answer::Done(counted.map_err(|e| unreadable(&e))?).encode())
        }))
    }

    fn digest(&self, payload: &Bytes) -> Result<Pending, RpcRefused> {
        let call = DigestCall::decode(payload).map_err(|e| bad_payload(&e))?;
        let group = self.group(call.group())?;
        let must_wait = match call {
            DigestCall::Look(_) => group.is_closed_by_split(),
            DigestCall::Slots(_) | DigestCall::Keys(_) => group.is_staged(),
            DigestCall::Replica(_) => false,
        };
        if must_wait {
            return Ok(retry(&group));
        }
        Ok(Box::pin(async move {
            let answer: Answer<DigestAnswer> = match &call {
                DigestCall::Slots(request) => group.digest(request).await,
                DigestCall::Keys(request) => {
                    let answer: Answer<KeyPage> = group.digest_keys(request).await;
                    return Ok(answer.encode());
                }
                DigestCall::Look(request) => return Ok(group.look(*request).await.encode()),
                DigestCall::Replica(_) => {
                    let digested =
                        tokio::task::spawn_blocking(move || group.digest_replica()).await;
                    let digested = digested.unwrap_or_else(|e| Err(std::io::Error::other(e)));
                    return Ok(Answer::Done(digested.map_err(|e| unreadable(&e))?).encode());
                }
            };
            Ok(answer.encode())
        }))
    }
}

type Pending = futures::future::BoxFuture<'static, Result<Bytes, RpcRefused>>;

/// Passes a read barrier. False unless this replica leads, and in a child that has not opened.
async fn has_link_state(group: &Group) -> bool {
    group.barrier().await.is_ok() && !group.is_staged()
}

/// Has the caller ask again, whichever type of [`Answer`] it expects.
fn retry(group: &Group) -> Pending {
    Box::pin(std::future::ready(Ok(group.not_leader::<()>().encode())))
}

/// Answers a request of a full sync on a thread that may block, after a read barrier of this group.
fn read_blocking<T: WireValue + Send + 'static>(
    barrier: Option<Arc<Group>>,
    read: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Pending {
    Box::pin(async move {
        if let Some(group) = barrier
            && !has_link_state(&group).await
        {
            return Ok(group.not_leader::<T>().encode());
        }
        let answer = match tokio::task::spawn_blocking(read).await {
            Ok(Ok(answer)) => Answer::Done(answer),
            Ok(Err(reason)) => Answer::Refused { reason },
            Err(_) => Answer::Refused { reason: "reading failed: see the node's log".into() },
        };
        Ok(answer.encode())
    })
}

fn bad_payload(error: &dyn std::fmt::Display) -> RpcRefused {
    RpcRefused::new(REFUSED_PAYLOAD, format!("bad payload: {error}"))
}

fn unreadable(error: &std::io::Error) -> RpcRefused {
    tracing::error!(%error, "cannot read this node's data");
    RpcRefused::new(REFUSED_NOW, format!("this node cannot read its data: {error}"))
}

/// Reads at this replica, if it leads. Reads that do not fit into one answer are not applied.
async fn read_here(
    group: &Group,
    commands: &[flotilla_protocol::command::Command],
) -> Vec<Outcome> {
    let not_applied = |leader| vec![Outcome::NotApplied { leader }; commands.len()];
    let mut barrier = match group.barrier().await {
        Ok(barrier) => barrier,
        Err(leader) => return not_applied(leader),
    };
    loop {
        match group.read(commands, barrier).await {
            Ok(replies) => {
                let mut outcomes: Vec<_> = replies.into_iter().map(Outcome::Done).collect();
                outcomes.resize(commands.len(), Outcome::NotApplied { leader: None });
                return outcomes;
            }
            Err(ReadError::NeedsTick(at_ms)) => match group.tick(at_ms).await {
                Ok(after_tick) => barrier = after_tick,
                Err(leader) => return not_applied(leader),
            },
            Err(error) if error.is_postponed() => {
                return vec![Outcome::postponed(); commands.len()];
            }
            Err(ReadError::Behind) if group.is_closed_by_split() => return not_applied(None),
            Err(error) => {
                tracing::warn!(%error, "a forwarded read was not answered");
                return not_applied(None);
            }
        }
    }
}

/// Accepts only members and operators of this cluster on the internal port.
pub fn allows(cluster: flotilla_topology::ids::ClusterId) -> impl Fn(&Identity) -> bool {
    move |peer| peer.cluster == cluster
}
