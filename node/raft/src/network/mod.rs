//! The sending side of Raft RPCs: OpenRaft's network interface.
//!
//! Appends are pipelined within a window. Each carries a stream id and a sequence number, so the
//! receiver detects gaps. Any failure closes the stream, and OpenRaft opens a new one after the
//! last acknowledged entry. OpenRaft's own deadlines are not used for appends: they are as short as
//! a heartbeat interval, and a burst of data should not tear a stream down.

pub(crate) mod send_snapshot;
mod slow_member;

use crate::adapter::{Snapshot, SnapshotData};
use crate::catch_up_rate::Pace;
use crate::commit_notify::{CommitNotifier, CommitUpdates, Wanted};
use crate::config::{C, Vote};
use crate::convert;
use crate::election_timer::ElectionTimer;
use crate::leader_lease::LeaseAcks;
use crate::learner_batch::LearnerBatch;
use crate::peer::Network;
use crate::purge::Transfers;
use crate::types::{Member, Settings};
use crate::wire::{self, Address, Append};
use bytes::Bytes;
use flotilla_base::backoff::Backoff;
use flotilla_base::codec::DecodeError;
use flotilla_net::transport::{Class, RpcError, RpcRefused, kinds};
use flotilla_topology::ids::{GroupId, ReplicaId, Role};
use futures::future::{BoxFuture, OptionFuture};
use futures::stream::{BoxStream, FuturesOrdered};
use futures::{FutureExt, Stream, StreamExt};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, RaftNetworkFactory, RaftNetworkV2};
use std::future::Future;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use tokio::sync::futures::Notified;

/// Appends that one stream has in flight, at most.
const WINDOW_MESSAGES_MAX: usize = 64;

/// An append that ends this far below the commit index is catch-up traffic.
const OLD_ENTRIES: u64 = 128;

/// Pause before an undelivered leadership transfer request is sent again.
const TRANSFER_AGAIN_AFTER: Duration = Duration::from_millis(10);

/// First pause after a member was found still unreachable; it doubles up to [`AWAY_PAUSE_MAX`].
const AWAY_PAUSE_MIN: Duration = Duration::from_millis(50);
/// The longest pause. Together with OpenRaft's first backoff, it bounds how long a returning member
/// waits for entries.
const AWAY_PAUSE_MAX: Duration = Duration::from_millis(300);

/// Creates the clients of one group.
pub(crate) struct Links {
    pub(crate) group: GroupId,
    pub(crate) me: ReplicaId,
    pub(crate) settings: Settings,
    pub(crate) network: Arc<dyn Network>,
    pub(crate) advertised: CommitNotifier,
    pub(crate) lease_acks: LeaseAcks,
    pub(crate) transfers: Transfers,
    /// Weak, because the timer refers to OpenRaft, which owns this.
    pub(crate) timer: Weak<ElectionTimer>,
}

impl Links {
    fn link(&self, target: u64, member: &Member, class: Class) -> Link {
        let to = ReplicaId(target);
        Link {
            address: Address { group: self.group, to, from: self.me },
            member: member.clone(),
            network: self.network.clone(),
            class,
            settings: self.settings.clone(),
            advertised: self.advertised.clone(),
            wanted: self.advertised.wanted_by(&member.name),
            lease_acks: self.lease_acks.clone(),
            transfers: self.transfers.clone(),
            timer: self.timer.clone(),
            not_before: None,
            away: None,
            lacks_room: false,
            responses: Arc::default(),
        }
    }
}

impl RaftNetworkFactory<C> for Links {
    type Network = Link;

    async fn new_client(&mut self, target: u64, node: &Member) -> Link {
        self.link(target, node, Class::Data)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &Member) -> Link {
        self.link(target, node, Class::Control)
    }

    async fn new_snapshot_client(&mut self, target: u64, node: &Member) -> Link {
        self.link(target, node, Class::Bulk)
    }
}

/// A client of one replica, over one class of connection.
pub(crate) struct Link {
    pub(crate) address: Address,
    member: Member,
    pub(crate) network: Arc<dyn Network>,
    class: Class,
    pub(crate) settings: Settings,
    advertised: CommitNotifier,
    wanted: Arc<Wanted>,
    lease_acks: LeaseAcks,
    transfers: Transfers,
    timer: Weak<ElectionTimer>,
    /// The end of the pause that the catch-up rate limit ([`Pace`]) has imposed. It outlasts the
    /// stream that caused it.
    not_before: Option<Instant>,
    /// The backoff of [`Link::probe`], if the last append could not be delivered.
    away: Option<Backoff>,
    /// The member refused that append for lack of disk space.
    lacks_room: bool,
    responses: Arc<parking_lot::Mutex<slow_member::Responses>>,
}

fn rpc_error(error: RpcError) -> RPCError<C> {
    match error {
        // The receiver's stream or task ended without a response: retry at once, on a new stream.
        RpcError::Refused(RpcRefused { code: RpcRefused::DROPPED, .. })
        | RpcError::Lost(_)
        | RpcError::Timeout => RPCError::Network(NetworkError::from_string(error)),
        // The member is unreachable or rejects us: back off before the next attempt.
        RpcError::Unreachable(_) | RpcError::Refused(_) => {
            RPCError::Unreachable(Unreachable::from_string(error))
        }
    }
}

fn is_no_room(error: &RpcError) -> bool {
    matches!(error, RpcError::Refused(RpcRefused { code: wire::NO_ROOM, .. }))
}

/// Whether an append was not taken, and the next one would fare no better.
fn is_away(error: &RpcError) -> bool {
    matches!(error, RpcError::Unreachable(_)) || is_no_room(error)
}

fn garbage(error: DecodeError) -> RPCError<C> {
    RPCError::Unreachable(Unreachable::from_string(format!("cannot decode the response: {error}")))
}

impl Link {
    /// Queues a message before it returns, as [`crate::peer::Peer::call`] does.
    pub(crate) fn call(
        &self,
        class: Class,
        kind: u16,
        payload: Bytes,
        within: Duration,
    ) -> BoxFuture<'static, Result<Bytes, RpcError>> {
        match self.network.peer(self.address.to, &self.member) {
            Some(peer) => peer.call(class, kind, payload, within),
            None => {
                let reason = format!("no address of {} is known", self.member.name);
                futures::future::ready(Err(RpcError::Unreachable(reason.into()))).boxed()
            }
        }
    }

    /// The catch-up rate limit that applies to this member.
    fn pace(&self) -> Option<&Pace> {
        self.network.catch_up().map(|pace| pace.of(self.member.role))
    }

    /// Fails, after a pause, if the member is still unreachable or without disk space. OpenRaft
    /// would read a mebibyte of entries from disk for each attempt. An empty message is enough,
    /// since a reachable member rejects it.
    async fn probe(&mut self) -> Result<(), RpcError> {
        let Some(mut backoff) = self.away.clone() else { return Ok(()) };
        let within = Duration::from_millis(self.settings.append_stall_ms);
        let probe = if self.lacks_room { self.address.room_probe() } else { Bytes::new() };
        let answer = self.call(self.class, kinds::RAFT_APPEND, probe, within).await;
        if let Some(error) = answer.err().filter(is_away) {
            tokio::time::sleep(backoff.next_pause()).await;
            self.away = Some(backoff);
            return Err(error);
        }
        self.away = None;
        Ok(())
    }

    /// Sends a vote request over the control connection, whatever this client's class.
    async fn control(&self, kind: u16, payload: Bytes) -> Result<Bytes, RPCError<C>> {
        self.call(Class::Control, kind, payload, self.settings.response_wait())
            .await
            .map_err(rpc_error)
    }

    /// Sends a heartbeat, outside any stream. A follower that has applied a heartbeat's commit
    /// index considers its state current, so a leader that may have been replaced omits that index.
    fn append_alone(
        &self,
        mut request: AppendEntriesRequest<C>,
    ) -> impl Future<Output = Result<Bytes, RpcError>> + Send + use<> {
        if self.advertised.is_alone() {
            request.leader_commit = None;
        }
        self.append((0, 0), request, self.settings.response_wait()).1
    }

    /// Queues append number `seq` of `stream`. Returns its size and the future response.
    fn append(
        &self,
        (stream, seq): (u64, u64),
        request: AppendEntriesRequest<C>,
        within: Duration,
    ) -> (usize, impl Future<Output = Result<Bytes, RpcError>> + Send + use<>) {
        self.advertised.note(&request);
        let asked = self.lease_acks.sending(self.address.to.0, request.vote.leader_id.term);
        let payload = Append { stream, seq, request }.encode(&self.address);
        let len = payload.len();
        let answer = self.call(self.class, kinds::RAFT_APPEND, payload, within);
        let answer = answer.inspect(|answer| {
            if answer.as_ref().is_ok_and(wire::accepts_leader) {
                asked.acknowledged();
            }
        });
        (len, answer)
    }
}

/// The size of an append, whether it was catch-up traffic, and its response.
type Answered = (usize, bool, Result<Bytes, RpcError>);

type AppendAnswer = Result<AppendResult<C>, RPCError<C>>;

/// One stream of appends.
struct Pipeline<'s, S> {
    link: &'s mut Link,
    input: S,
    stream: u64,
    seq: u64,
    in_flight: FuturesOrdered<BoxFuture<'static, Answered>>,
    bytes: usize,
    input_ended: bool,
    /// The response that ends the stream, held until the success before it has been returned.
    end: Option<AppendAnswer>,
    delay: Delay,
}

/// Holds back what a stream's member does not need yet.
enum Delay {
    Node(CommitUpdates),
    Syncer(LearnerBatch),
}

impl Delay {
    fn release(
        &mut self,
        advertised: &CommitNotifier,
        wanted: &Wanted,
        is_idle: bool,
    ) -> Option<AppendEntriesRequest<C>> {
        match self {
            Delay::Node(updates) => updates.release(wanted, Instant::now()),
            Delay::Syncer(batch) => batch.release(advertised.announced(), is_idle, Instant::now()),
        }
    }

    fn flush(&mut self) -> Option<AppendEntriesRequest<C>> {
        match self {
            Delay::Node(updates) => updates.end(),
            Delay::Syncer(batch) => batch.flush(Instant::now()),
        }
    }

    fn due(&self) -> Option<Instant> {
        match self {
            Delay::Node(updates) => updates.due(),
            Delay::Syncer(batch) => batch.due(),
        }
    }

    /// Completes when the held append may have become due earlier.
    fn hastened<'a>(
        &self,
        advertised: &'a CommitNotifier,
        wanted: &'a Wanted,
    ) -> Option<Notified<'a>> {
        match self {
            Delay::Node(updates) => updates.due().map(|_| wanted.more()),
            Delay::Syncer(batch) => {
                batch.awaits_announcement().then(|| advertised.announced().next())
            }
        }
    }
}

impl<'s, S: Stream<Item = AppendEntriesRequest<C>> + Unpin> Pipeline<'s, S> {
    fn new(link: &'s mut Link, input: S) -> Pipeline<'s, S> {
        let delay = match link.member.role {
            Role::Node => Delay::Node(CommitUpdates::default()),
            _ => Delay::Syncer(LearnerBatch::default()),
        };
        Pipeline {
            link,
            input,
            stream: wire::new_stream_id(),
            seq: 0,
            in_flight: FuturesOrdered::new(),
            bytes: 0,
            input_ended: false,
            end: None,
            delay,
        }
    }

    /// Whether the request has entries whose purge has timed out waiting for this member.
    fn lacks_purged(&self, request: &AppendEntriesRequest<C>) -> bool {
        let before = convert::log_id(request.prev_log_id.as_ref()).index;
        !request.entries.is_empty() && before < self.link.transfers.forced_purge_index()
    }

    fn take(&mut self, request: AppendEntriesRequest<C>) {
        let ready = match &mut self.delay {
            Delay::Node(updates) => {
                [updates.pass(request, &self.link.wanted, Instant::now()), None]
            }
            Delay::Syncer(batch) => batch.push(request, Instant::now()),
        };
        ready.into_iter().flatten().for_each(|request| self.send(request));
    }

    fn send(&mut self, request: AppendEntriesRequest<C>) {
        let old = is_old(&request);
        let stall = Duration::from_millis(self.link.settings.append_stall_ms);
        let (len, answer) = self.link.append((self.stream, self.seq), request, stall);
        self.seq += 1;
        self.bytes += len;
        self.in_flight.push_back(answer.map(move |answer| (len, old, answer)).boxed());
        match self.link.pace() {
            Some(pace) if old => {
                let now = Instant::now();
                self.link.not_before = Some(pace.old(len, now)).filter(|due| *due > now);
            }
            Some(pace) => pace.new_entries(len),
            None => {}
        }
    }

    /// Ends a pause of the catch-up rate limit.
    fn end_pause(&mut self) {
        let due = self.link.not_before.take();
        if let (Some(pace), Some(due)) = (self.link.pace(), due) {
            pace.woke(due, Instant::now());
        }
    }

    /// Accounts for a catch-up append, and refunds it if it was never sent.
    fn sent_old(&mut self, len: usize, answer: &Result<Bytes, RpcError>) {
        if !matches!(answer, Err(RpcError::Unreachable(_))) {
            metrics::counter!("flotilla_raft_catch_up_sent_bytes_total").increment(len as u64);
        } else if let Some(pace) = self.link.pace() {
            pace.give_back(len);
            self.link.not_before = None;
        }
    }

    fn settle(&mut self, (len, old, answer): Answered) -> AppendAnswer {
        self.bytes -= len;
        if old {
            self.sent_old(len, &answer);
        }
        if let Some(error) = answer.as_ref().err().filter(|error| is_away(error)) {
            self.link.away = Some(Backoff::new(AWAY_PAUSE_MIN, AWAY_PAUSE_MAX));
            self.link.lacks_room = is_no_room(error);
        }
        let bytes = answer.map_err(rpc_error)?;
        wire::decode_append_answer(&bytes).map_err(garbage)
    }

    /// Coalesces the responses that have already arrived, so that OpenRaft handles only one: the
    /// last success implies the earlier ones. A response that ends the stream is kept for the next
    /// call.
    fn coalesce_ready(&mut self, mut answer: AppendAnswer) -> AppendAnswer {
        while let Ok(Ok(_)) = answer {
            let Some(Some(next)) = self.in_flight.next().now_or_never() else { break };
            match self.settle(next) {
                Ok(Ok(matching)) => answer = Ok(Ok(matching)),
                end => {
                    self.end = Some(end);
                    break;
                }
            }
        }
        answer
    }

    /// Waits for the next response, and sends appends meanwhile. `None` once the input has ended
    /// and nothing is in flight.
    async fn next(&mut self) -> Option<AppendAnswer> {
        if let Some(end) = self.end.take() {
            return Some(end);
        }
        if let Err(error) = self.link.probe().await {
            return Some(Err(rpc_error(error)));
        }
        loop {
            let has_window = self.in_flight.len() < WINDOW_MESSAGES_MAX
                && self.bytes < self.link.settings.append_window_bytes
                && !self.input_ended;
            let (advertised, wanted) = (self.link.advertised.clone(), self.link.wanted.clone());
            // Taken before the release, so that no notification is missed.
            let more_wanted = self.delay.hastened(&advertised, &wanted);
            let is_idle = self.in_flight.is_empty();
            if let Some(request) = self.delay.release(&advertised, &wanted, is_idle) {
                self.send(request);
                continue;
            }
            let update_due = self.delay.due().map(|due| tokio::time::sleep_until(due.into()));
            let due = self.link.not_before.map(|due| tokio::time::sleep_until(due.into()));
            let held = due.is_some();
            tokio::select! {
                biased;
                Some(answered) = self.in_flight.next() => {
                    let first = self.settle(answered);
                    return Some(self.coalesce_ready(first));
                }
                Some(()) = OptionFuture::from(due), if has_window => self.end_pause(),
                Some(()) = OptionFuture::from(more_wanted) => {}
                Some(()) = OptionFuture::from(update_due) => {}
                request = self.input.next(), if has_window && !held => match request {
                    Some(request) => {
                        if self.lacks_purged(&request) {
                            let reason = "the member is too far behind and will be sent a snapshot";
                            return Some(Err(RPCError::Network(NetworkError::from_string(reason))));
                        }
                        self.take(request);
                    }
                    None => {
                        self.input_ended = true;
                        if let Some(request) = self.delay.flush() {
                            self.send(request);
                        }
                    }
                },
                else => return None,
            }
        }
    }
}

/// Whether a request is catch-up traffic: its entries were committed long ago.
fn is_old(request: &AppendEntriesRequest<C>) -> bool {
    let committed = convert::log_id(request.leader_commit.as_ref()).index;
    request.entries.last().is_some_and(|last| last.log_id.index + OLD_ENTRIES < committed)
}

impl RaftNetworkV2<C> for Link {
    type SnapshotData = SnapshotData;

    /// OpenRaft sends all appends through `stream_append`.
    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<C>,
        _option: RPCOption,
    ) -> AppendAnswer {
        let bytes = self.append_alone(rpc).await.map_err(rpc_error)?;
        wire::decode_append_answer(&bytes).map_err(garbage)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, AppendAnswer>, RPCError<C>>>
    where
        S: Stream<Item = AppendEntriesRequest<C>> + OptionalSend + Unpin + 'static,
    {
        if self.class == Class::Control {
            // Heartbeats have no entries, use their own connection and belong to no stream.
            let link = &*self;
            let answers = input.then(move |request| link.heartbeat(request));
            return async move { Ok(answers.boxed()) }.boxed();
        }
        let pipeline = Pipeline::new(self, input);
        let answers = futures::stream::unfold(Some(pipeline), |pipeline| async move {
            let mut pipeline = pipeline?;
            let answer = pipeline.next().await?;
            // Any failure ends the stream, because the later appends depend on the failed one.
            let goes_on = matches!(answer, Ok(Ok(_)));
            Some((answer, goes_on.then_some(pipeline)))
        });
        async move { Ok(answers.boxed()) }.boxed()
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<C>,
        _option: RPCOption,
    ) -> Result<VoteResponse<C>, RPCError<C>> {
        if let Some(timer) = self.timer.upgrade().filter(|_| rpc.leadership_transfer_from.is_none())
        {
            timer.note_election(rpc.vote.leader_id.term, rand::random(), Instant::now());
        }
        let payload = wire::encode_vote_request(&self.address, &rpc);
        let bytes = self.control(kinds::RAFT_VOTE, payload).await?;
        wire::decode_vote_answer(&bytes).map_err(garbage)
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<C>,
        _option: RPCOption,
    ) -> Result<VoteResponse<C>, RPCError<C>> {
        let payload = wire::encode_vote_request(&self.address, &rpc);
        let bytes = self.control(kinds::RAFT_PRE_VOTE, payload).await?;
        wire::decode_vote_answer(&bytes).map_err(garbage)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<C>, StreamingError<C>> {
        let at = convert::log_id(snapshot.meta.last_log_id.as_ref()).index;
        if self.member.role == Role::Syncer {
            metrics::counter!("flotilla_syncer_snapshots_total").increment(1);
        }
        let transfer = self.transfers.begin(self.address.to, at);
        let sent = tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = send_snapshot::send(self, vote, snapshot.snapshot, &transfer) => sent,
        };
        if sent.is_ok() {
            transfer.arrived();
        }
        sent
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<C>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<C>, RPCError<C>> {
        // OpenRaft sends the request once, and accepts no more proposals in this term even if it
        // fails. So an undelivered request is retried until OpenRaft's deadline.
        let payload = wire::encode_transfer(&self.address, &req);
        let (kind, end) = (kinds::TRANSFER_LEADER, Instant::now() + option.hard_ttl());
        loop {
            let left = end.saturating_duration_since(Instant::now());
            match self.call(Class::Control, kind, payload.clone(), left).await {
                Err(RpcError::Unreachable(_)) if left > TRANSFER_AGAIN_AFTER => {
                    tokio::time::sleep(TRANSFER_AGAIN_AFTER).await;
                }
                Err(error) => return Err(rpc_error(error)),
                Ok(bytes) => return wire::decode_transfer_answer(&bytes).map_err(garbage),
            }
        }
    }
}
