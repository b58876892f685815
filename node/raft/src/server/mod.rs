//! The receiving side of Raft RPCs: handles messages from other members in arrival order.
//!
//! The appends of a stream are fed to OpenRaft in order, without waiting for each response. There
//! is one leader and so one stream: a new stream replaces it, unless it comes from a former leader.
//! In that case OpenRaft still responds to the first message, which reports the newer leader; a
//! leader that has transferred leadership sends no heartbeats and would not learn of it otherwise.
//! An out-of-order message is rejected, which makes the sender open a new stream. All other
//! messages are independent of each other.

pub(crate) mod recv_snapshot;
pub(crate) mod space;

use crate::adapter::Machine;
use crate::config::C;
use crate::convert;
use crate::election_timer::ElectionTimer;
use crate::follower_lease::Grants;
use crate::force::Expelled;
use crate::machine::SnapshotReceiver;
use crate::parking::{Ballot, Parking};
use crate::server::recv_snapshot::Part;
use crate::server::space::SpaceGuard;
use crate::staleness::Freshness;
use crate::types::Settings;
use crate::wire::{self, Address, Append, SnapshotPart};
use bytes::Bytes;
use flotilla_base::codec::Decoder;
use flotilla_net::transport::{ReplyTo, RpcRefused, kinds};
use flotilla_topology::ids::{GroupId, ReplicaId};
use futures::StreamExt;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::mpsc;

/// Appends of one stream that may be queued for OpenRaft: enough for a sender's whole window.
const APPENDS_WAITING_MAX: usize = 128;

type Raft = openraft::Raft<C, Machine>;

/// The code of every Raft refusal but [`wire::NO_ROOM`].
const REFUSED: u16 = RpcRefused::FIRST_FREE;

pub(crate) fn refused(reason: impl ToString) -> RpcRefused {
    RpcRefused::new(REFUSED, reason.to_string())
}

/// Handles the incoming messages of one group.
pub(crate) struct Inbound {
    group: GroupId,
    me: ReplicaId,
    raft: Raft,
    runtime: Handle,
    stream: Mutex<Option<AppendStream>>,
    snapshots: mpsc::Sender<Part>,
    freshness: Arc<Freshness>,
    guard: VoteGuard,
    pub(crate) space: Arc<SpaceGuard>,
}

/// The checks that a vote request must pass before it reaches OpenRaft.
pub(crate) struct VoteGuard {
    settings: Settings,
    parking: Arc<Parking>,
    timer: Arc<ElectionTimer>,
    grants: Grants,
    /// No vote is granted before this time.
    silent_until: Instant,
    expelled: Expelled,
}

impl VoteGuard {
    /// Refuses votes for the time `silence`, and against a parked leader. Delays them while a read
    /// lease is valid.
    pub(crate) fn new(
        settings: Settings,
        parking: Arc<Parking>,
        timer: Arc<ElectionTimer>,
        grants: Grants,
        silence: Option<Duration>,
    ) -> VoteGuard {
        VoteGuard {
            settings,
            parking,
            timer,
            grants,
            silent_until: Instant::now() + silence.unwrap_or_default(),
            expelled: Expelled::default(),
        }
    }

    /// Refuses all messages of these replicas.
    pub(crate) fn refusing(self, expelled: Expelled) -> VoteGuard {
        VoteGuard { expelled, ..self }
    }
}

struct AppendStream {
    /// The term of the leader that opened the stream.
    term: u64,
    id: u64,
    next: u64,
    queue: mpsc::Sender<(AppendEntriesRequest<C>, ReplyTo)>,
}

impl Inbound {
    pub(crate) fn new(
        group: GroupId,
        me: ReplicaId,
        raft: Raft,
        (receiver, freshness): (Arc<dyn SnapshotReceiver>, Arc<Freshness>),
        runtime: Handle,
        guard: VoteGuard,
        space: SpaceGuard,
    ) -> Inbound {
        let (snapshots, parts) = mpsc::channel(recv_snapshot::PARTS_WAITING_MAX);
        let (stream, space) = (Mutex::default(), Arc::new(space));
        runtime.spawn(recv_snapshot::run(raft.clone(), receiver, space.clone(), parts));
        Inbound { group, me, raft, runtime, stream, snapshots, freshness, guard, space }
    }

    /// Handles one message. Never blocks.
    pub(crate) fn handle(&self, kind: u16, payload: &Bytes, reply: ReplyTo) {
        let mut input = Decoder::shared(payload);
        let address = match Address::take(&mut input) {
            Ok(address) => address,
            Err(error) => return reply.send(Err(refused(error))),
        };
        if (address.group, address.to) != (self.group, self.me) {
            return reply.send(Err(refused(format!(
                "this is replica {} of group {}, the message is for replica {} of group {}",
                self.me, self.group, address.to, address.group
            ))));
        }
        if self.has_expelled(address.from) {
            return reply.send(Err(refused("a forced recovery has expelled the sender")));
        }
        if kind == kinds::RAFT_APPEND && input.is_empty() {
            return reply.send(self.space.admit(0).map(|()| Bytes::new()));
        }
        if let Err((reply, error)) = self.dispatch(kind, address, input, reply) {
            reply.send(Err(refused(error)));
        }
    }

    pub(crate) fn has_expelled(&self, replica: ReplicaId) -> bool {
        self.guard.expelled.contains(replica) && replica != self.me
    }

    fn dispatch(
        &self,
        kind: u16,
        address: Address,
        input: Decoder<'_>,
        reply: ReplyTo,
    ) -> Result<(), (ReplyTo, String)> {
        macro_rules! take {
            ($decoded:expr) => {
                match $decoded {
                    Ok(message) => message,
                    Err(error) => return Err((reply, error.to_string())),
                }
            };
        }
        let raft = self.raft.clone();
        if !matches!(kind, kinds::RAFT_VOTE | kinds::RAFT_PRE_VOTE) {
            self.guard.parking.hear();
        }
        match kind {
            kinds::RAFT_APPEND => {
                let bytes = input.remaining();
                let append = take!(Append::take(input));
                return self.append(append, bytes, reply);
            }
            kinds::RAFT_VOTE | kinds::RAFT_PRE_VOTE => {
                let own = raft.metrics().borrow_watched().vote;
                let request = take!(wire::take_vote_request(input, own));
                let is_transfer = request.leadership_transfer_from.is_some();
                if let Some(reason) = self.refusal(address.from, is_transfer) {
                    return Err((reply, reason.to_owned()));
                }
                if kind == kinds::RAFT_VOTE && !is_transfer {
                    let term = request.vote.leader_id.term;
                    self.guard.timer.note_election(term, rand::random(), Instant::now());
                }
                let grants = self.guard.grants.clone();
                self.runtime.spawn(async move {
                    let response = match kind {
                        kinds::RAFT_VOTE => {
                            let _hold = grants.hold().await;
                            raft.vote(request).await
                        }
                        _ => raft.pre_vote(request).await,
                    };
                    reply.send(response.map(|r| wire::encode_vote_answer(&r)).map_err(refused));
                });
            }
            kinds::TRANSFER_LEADER => {
                let request = take!(wire::take_transfer(input));
                self.runtime.spawn(async move {
                    let response = raft.handle_transfer_leader(request).await;
                    reply.send(response.map(|r| wire::encode_transfer_answer(&r)).map_err(refused));
                });
            }
            kinds::SNAPSHOT_BEGIN | kinds::SNAPSHOT_CHUNK | kinds::SNAPSHOT_END => {
                let part = take!(SnapshotPart::take(kind, input));
                return self.snapshots.try_send((part, reply)).map_err(|error| {
                    let (_, reply) = error.into_inner();
                    (reply, "too many snapshot messages are queued".to_owned())
                });
            }
            _ => return Err((reply, format!("message kind {kind} is not a Raft message"))),
        }
        Ok(())
    }

    /// The reason to refuse a vote without asking OpenRaft, if any. Refusing is always safe.
    fn refusal(&self, from: ReplicaId, transfer: bool) -> Option<&'static str> {
        let VoteGuard { settings, parking, silent_until, .. } = &self.guard;
        if transfer {
            parking.hear();
            return None;
        }
        let now = Instant::now();
        if now < *silent_until {
            return Some("not voting yet: a lease from before the restart may still be valid");
        }
        match parking.vote(from, settings, now) {
            Ballot::Pass => None,
            Ballot::Refuse => Some("the group is parked and its leader is alive"),
            Ballot::Lead => {
                let raft = self.raft.clone();
                self.runtime.spawn(async move { raft.trigger().heartbeat().await });
                Some("the group is parked and this replica leads it")
            }
        }
    }

    fn append(
        &self,
        append: Append,
        bytes: usize,
        reply: ReplyTo,
    ) -> Result<(), (ReplyTo, String)> {
        let Append { stream, seq, request } = append;
        let term = request.vote.leader_id.term;
        self.guard.timer.hear(term, Instant::now());
        if !request.entries.is_empty()
            && let Err(no_room) = self.space.admit(bytes)
        {
            // The stream's next append is then out of order, which ends the stream.
            reply.send(Err(no_room));
            return Ok(());
        }
        if stream == 0 {
            self.freshness.hear(term, convert::log_id(request.leader_commit.as_ref()).index);
            self.append_alone(request, reply);
            return Ok(());
        }
        let mut slot = self.stream.lock();
        if seq == 0 {
            if slot.as_ref().is_some_and(|open| open.term > term) {
                self.append_alone(request, reply);
                return Ok(());
            }
            *slot = Some(self.open_stream(term, stream));
        }
        let Some(open) = slot.as_mut().filter(|open| open.id == stream) else {
            return Err((reply, "this append stream has ended".to_owned()));
        };
        if open.next != seq {
            let error = format!("append out of order: got number {seq}, expected {}", open.next);
            *slot = None;
            return Err((reply, error));
        }
        open.next += 1;
        let sent = open.queue.try_send((request, reply));
        // An append that races with the stream's end stays in the channel, unanswered, for as long
        // as the sender exists.
        if sent.is_err() || open.queue.is_closed() {
            *slot = None;
        }
        sent.map_err(|error| (error.into_inner().1, "this append stream has ended".to_owned()))
    }

    /// Passes a standalone append to OpenRaft, and sends the response.
    fn append_alone(&self, request: AppendEntriesRequest<C>, reply: ReplyTo) {
        let raft = self.raft.clone();
        self.runtime.spawn(async move {
            let response = raft.append_entries(request).await.map_err(refused);
            reply.send(response.map(|result| wire::encode_append_answer(&result, false)));
        });
    }

    fn open_stream(&self, term: u64, id: u64) -> AppendStream {
        let (queue, waiting) = mpsc::channel(APPENDS_WAITING_MAX);
        self.runtime.spawn(run_stream(self.raft.clone(), id, waiting));
        AppendStream { term, id, next: 0, queue }
    }
}

/// Feeds a stream to OpenRaft and sends its responses, in order. The first refusal ends the stream:
/// OpenRaft gets no more appends, and the pending ones are reported as dropped.
async fn run_stream(
    raft: Raft,
    id: u64,
    waiting: mpsc::Receiver<(AppendEntriesRequest<C>, ReplyTo)>,
) {
    let replies: Arc<Mutex<VecDeque<ReplyTo>>> = Arc::default();
    let taken = replies.clone();
    let input = futures::stream::unfold((waiting, taken), |(mut waiting, taken)| async move {
        let (request, reply) = waiting.recv().await?;
        taken.lock().push_back(reply);
        Some((request, (waiting, taken)))
    });
    let mut answers = std::pin::pin!(raft.stream_append(input));
    while let Some(answer) = answers.next().await {
        let Some(reply) = replies.lock().pop_front() else { return };
        match answer {
            Ok(result) => {
                reply.send(Ok(wire::encode_append_answer(&result, wire::takes_hints(id))))
            }
            Err(fatal) => reply.send(Err(refused(fatal))),
        }
    }
}
