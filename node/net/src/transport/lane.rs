//! A lane is the connection of one traffic class to one peer: its queue, its in-flight calls, and
//! the task that dials and drives it on demand.
//!
//! Invariants:
//! * Frames leave the queue in FIFO order, and only if their call is still pending.
//! * Every call completes exactly once: by its response, by cancellation, or with the connection.
//! * `in_flight` and `in_flight_bytes` count the calls that are marked as sent.
//! * A driver task runs exactly while the phase is `Dialing`, `Up` or `Draining`.

use super::frame::{
    Frame, FrameReader, Sort, Source, WRITE_BATCH_BYTES, first_to_end, hello, invalid,
    write_frames, write_one,
};
use super::stats::{CallCounts, Meter, PING_FRAMES_MAX, PingTracker, count_dial};
use super::{
    CONNECT_TIMEOUT, Class, Expect, HANDSHAKE_TIMEOUT, IN_FLIGHT_BYTES_MAX, IN_FLIGHT_CALLS_MAX,
    PAYLOAD_BYTES_MAX, PING_INTERVAL, PeerClock, QUEUED_BYTES_MAX, QUEUED_CALLS_MAX, RECONNECT_MAX,
    RECONNECT_MIN, RpcError, RpcRefused, SILENCE_MAX,
};
use crate::dns::Resolver;
use crate::tls::Tls;
use bytes::Bytes;
use flotilla_base::backoff::Backoff;
use flotilla_base::clock;
use flotilla_base::ticks::next_tick;
use flotilla_topology::ids::ClusterId;
use futures::FutureExt;
use parking_lot::Mutex;
use quick_cache::DefaultHashBuilder;
use quick_cache::sync::Cache;
use std::collections::{HashMap, VecDeque};
use std::io;
use std::sync::{Arc, LazyLock};
use std::time::Instant;
use tokio::io::{AsyncRead, ReadHalf, WriteHalf};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::sync::CancellationToken;

/// The capacity of [`ANSWERED`]. An evicted address counts as one that has never answered.
const ANSWERED_MAX: usize = 1_024;

/// Where any client of this process has reached a member of a cluster.
static ANSWERED: LazyLock<Cache<(ClusterId, String), ()>> =
    LazyLock::new(|| Cache::new(ANSWERED_MAX));

/// The peer to dial, and the runtimes for its connections.
pub(super) struct Target {
    pub addr: String,
    pub expect: Expect,
    pub tls: Arc<rustls::ClientConfig>,
    /// The runtime for Raft's connections.
    pub raft: Handle,
    /// The runtime for all other connections.
    pub runtime: Handle,
    /// When a connection of any class last came up.
    pub reached: Mutex<Option<Instant>>,
}

impl Target {
    fn was_reached_since(&self, when: Instant) -> bool {
        self.reached.lock().is_some_and(|reached| reached > when)
    }

    fn key(&self) -> (ClusterId, String) {
        (self.expect.cluster, self.addr.clone())
    }

    /// Only a configured address that has never answered may be the wrong port. A peer that is
    /// expected by name has published its address itself, in the map.
    fn handshake_timed_out(&self) -> io::Error {
        timed_out(match self.expect.name.is_some() || ANSWERED.get(&self.key()).is_some() {
            true => "the handshake timed out",
            false => "the handshake timed out: is this an `rpc` port?",
        })
    }
}

type Answer = Result<Bytes, RpcError>;

enum Phase {
    /// No call has been made yet.
    Idle,
    /// The driver dials; calls wait for the result.
    Dialing,
    /// The connection is established.
    Up,
    /// The server is shutting down; responses may still arrive.
    Draining(Arc<str>),
    /// The last dial or connection failed; calls fail until the next dial is due, or the peer is
    /// reached by another class.
    Down { since: Instant, until: Instant, reason: Arc<str> },
    /// The last [`super::Client`] is gone.
    Closed,
}

struct Call {
    answer: oneshot::Sender<Answer>,
    sent: bool,
    bytes: usize,
}

struct State {
    phase: Phase,
    backoff: Backoff,
    next_id: u64,
    calls: HashMap<u64, Call, DefaultHashBuilder>,
    queue: VecDeque<Frame>,
    queue_bytes: usize,
    /// Pings and pongs, which bypass the queue and its limits.
    ping_frames: VecDeque<Frame>,
    in_flight: usize,
    in_flight_bytes: usize,
}

/// The connection of one traffic class to one peer.
pub(super) struct Lane {
    class: Class,
    target: Arc<Target>,
    state: Mutex<State>,
    wake: Notify,
    closed: CancellationToken,
    pings: Mutex<Arc<PingTracker>>,
    counts: Arc<CallCounts>,
}

impl Lane {
    pub fn new(class: Class, target: Arc<Target>) -> Lane {
        Lane {
            class,
            target,
            state: Mutex::new(State {
                phase: Phase::Idle,
                backoff: Backoff::new(RECONNECT_MIN, RECONNECT_MAX),
                next_id: 0,
                calls: HashMap::default(),
                queue: VecDeque::new(),
                queue_bytes: 0,
                ping_frames: VecDeque::new(),
                in_flight: 0,
                in_flight_bytes: 0,
            }),
            wake: Notify::new(),
            closed: CancellationToken::new(),
            pings: Mutex::new(Arc::new(PingTracker::default())),
            counts: Arc::new(CallCounts::new(class)),
        }
    }

    pub fn target(&self) -> &Target {
        &self.target
    }

    pub fn counts(&self) -> Arc<CallCounts> {
        self.counts.clone()
    }

    pub fn is_up(&self) -> bool {
        matches!(self.state.lock().phase, Phase::Up)
    }

    pub fn clock(&self) -> Option<PeerClock> {
        self.pings.lock().clock(clock::wall_ms())
    }

    /// Queues a request, and starts a driver if none is running.
    pub fn enqueue(
        self: &Arc<Lane>,
        kind: u16,
        payload: Bytes,
    ) -> Result<(u64, oneshot::Receiver<Answer>), RpcError> {
        if payload.len() > PAYLOAD_BYTES_MAX {
            let message = format!("a request of {} bytes is too large", payload.len());
            return Err(RpcRefused::new(RpcRefused::TOO_LARGE, message).into());
        }
        let mut state = self.state.lock();
        self.admit(&mut state, payload.len())?;
        state.next_id += 1;
        let id = state.next_id;
        let (answer, receiver) = oneshot::channel();
        let bytes = payload.len();
        state.calls.insert(id, Call { answer, sent: false, bytes });
        state.queue_bytes += bytes;
        state.queue.push_back(Frame { id, kind, sort: Sort::Request, payload });
        drop(state);
        self.wake.notify_one();
        Ok((id, receiver))
    }

    fn admit(self: &Arc<Lane>, state: &mut State, bytes: usize) -> Result<(), RpcError> {
        let full = state.queue.len() >= QUEUED_CALLS_MAX
            || (!state.queue.is_empty() && state.queue_bytes + bytes > QUEUED_BYTES_MAX);
        if full {
            return Err(self.unreachable("the call queue is full"));
        }
        match &state.phase {
            Phase::Dialing | Phase::Up => return Ok(()),
            Phase::Closed => return Err(self.unreachable("the client is closed")),
            Phase::Draining(reason) => return Err(RpcError::Unreachable(reason.clone())),
            Phase::Down { since, until, reason }
                if Instant::now() < *until && !self.target.was_reached_since(*since) =>
            {
                return Err(RpcError::Unreachable(reason.clone()));
            }
            Phase::Down { .. } | Phase::Idle => {}
        }
        state.phase = Phase::Dialing;
        let target = &self.target;
        let runtime = if self.class.is_rafts() { &target.raft } else { &target.runtime };
        runtime.spawn(drive(self.clone()));
        Ok(())
    }

    fn unreachable(&self, what: &str) -> RpcError {
        RpcError::Unreachable(format!("{}: {what}", self.target.addr).into())
    }

    /// The error of a call whose deadline passed before it was sent.
    pub fn not_sent_in_time(&self) -> RpcError {
        match Resolver::system().is_waiting_for(&self.target.addr) {
            true => self.unreachable("timed out waiting for DNS: check the name servers"),
            false => RpcError::Unreachable("timed out waiting for a connection".into()),
        }
    }

    /// Cancels a call. Returns whether it had been sent, or `None` if it had already completed.
    pub fn cancel(&self, id: u64) -> Option<bool> {
        self.take_call(id).map(|call| call.sent)
    }

    fn take_call(&self, id: u64) -> Option<Call> {
        let mut state = self.state.lock();
        let call = state.calls.remove(&id)?;
        if call.sent {
            state.in_flight -= 1;
            state.in_flight_bytes -= call.bytes;
            let waiting = !state.queue.is_empty() || matches!(state.phase, Phase::Draining(_));
            drop(state);
            if waiting {
                self.wake.notify_one(); // the writer can send more, or finish draining
            }
        }
        Some(call)
    }

    /// Closes the lane permanently.
    pub fn close(&self) {
        self.closed.cancel();
        self.end(Phase::Closed, "the client is closed");
    }

    /// Fails every call. Those that were never sent fail as undelivered.
    fn end(&self, phase: Phase, reason: &str) {
        let reason: Arc<str> = format!("{}: {reason}", self.target.addr).into();
        let mut state = self.state.lock();
        if !matches!(state.phase, Phase::Closed) {
            state.phase = phase;
        }
        state.queue.clear();
        state.queue_bytes = 0;
        state.ping_frames.clear();
        (state.in_flight, state.in_flight_bytes) = (0, 0);
        let calls = std::mem::take(&mut state.calls);
        drop(state);
        for call in calls.into_values() {
            let error = if call.sent { RpcError::Lost } else { RpcError::Unreachable };
            let _ = call.answer.send(Err(error(reason.clone()))); // the caller may have cancelled
        }
    }

    /// Handles a failed connection or dial, and backs off before the next dial.
    fn down(&self, error: &io::Error, was_up: bool) {
        let reason = error.to_string();
        let wait = {
            let mut state = self.state.lock();
            if was_up {
                state.backoff.reset();
            }
            state.backoff.next_pause()
        };
        let full: Arc<str> = format!("{}: {reason}", self.target.addr).into();
        let since = Instant::now();
        self.end(Phase::Down { since, until: since + wait, reason: full }, &reason);
    }

    /// Handles the server's shutdown notice: fails unsent calls, and lets the others complete.
    fn drain(&self, reason: &str) {
        let reason: Arc<str> = format!("{}: {reason}", self.target.addr).into();
        let mut state = self.state.lock();
        state.phase = Phase::Draining(reason.clone());
        let queue = std::mem::take(&mut state.queue);
        state.queue_bytes = 0;
        let calls: Vec<_> = queue.iter().filter_map(|f| state.calls.remove(&f.id)).collect();
        drop(state);
        for call in calls {
            let _ = call.answer.send(Err(RpcError::Unreachable(reason.clone())));
        }
        self.wake.notify_one();
    }

    fn push_ping_frame(&self, frame: Frame) {
        let mut state = self.state.lock();
        if state.ping_frames.len() < PING_FRAMES_MAX {
            state.ping_frames.push_back(frame);
        }
        drop(state);
        self.wake.notify_one();
    }
}

impl Source for Lane {
    fn take(&self, out: &mut Vec<Frame>) -> bool {
        let mut guard = self.state.lock();
        let state = &mut *guard;
        out.extend(state.ping_frames.drain(..));
        let mut taken = 0;
        while taken < WRITE_BATCH_BYTES
            && let Some(next) = state.queue.front()
        {
            let bytes = next.payload.len();
            let fits = state.in_flight < IN_FLIGHT_CALLS_MAX
                && state.in_flight_bytes + bytes <= IN_FLIGHT_BYTES_MAX;
            if !fits && state.in_flight > 0 {
                break;
            }
            let Some(frame) = state.queue.pop_front() else { break };
            state.queue_bytes -= bytes;
            if let Some(call) = state.calls.get_mut(&frame.id) {
                call.sent = true;
                state.in_flight += 1;
                state.in_flight_bytes += bytes;
                taken += frame.wire_bytes();
                out.push(frame);
            }
        }
        !(matches!(state.phase, Phase::Draining(_)) && state.in_flight == 0)
    }

    fn wake(&self) -> &Notify {
        &self.wake
    }
}

/// The driver: dials, and exchanges frames until the connection closes. The next call starts a new
/// driver.
async fn drive(lane: Arc<Lane>) {
    let connected = tokio::select! {
        connected = connect(&lane.target, lane.class) => connected,
        () = lane.closed.cancelled() => return,
    };
    let (stream, reader) = match connected {
        Ok(connected) => connected,
        Err(error) => {
            count_dial("failed");
            tracing::debug!(
                peer = %lane.target.expect, class = lane.class.as_str(),
                "cannot reach {}: {error}", lane.target.addr
            );
            return lane.down(&error, false);
        }
    };
    count_dial("connected");
    ANSWERED.insert(lane.target.key(), ());
    let pings = Arc::new(PingTracker::default());
    *lane.pings.lock() = pings.clone();
    {
        let mut state = lane.state.lock();
        if matches!(state.phase, Phase::Closed) {
            return;
        }
        state.phase = Phase::Up;
        // The peer is reachable again, so the other classes skip their backoff.
        *lane.target.reached.lock() = Some(Instant::now());
    }
    let meter = Meter::new(lane.class, "client");
    let (mut input, mut output) = tokio::io::split(stream);
    let ended = first_to_end([
        read_loop(&lane, &mut input, reader, &pings, &meter).boxed(),
        write_frames(&mut output, &*lane, &meter).boxed(),
        ping_loop(&lane, &pings).boxed(),
        lane.closed.cancelled().map(Ok).boxed(),
    ])
    .await;
    let error = ended.err().unwrap_or_else(|| io::Error::other("the server shut down"));
    tracing::debug!(
        peer = %lane.target.expect, class = lane.class.as_str(),
        "connection to {} ended: {error}", lane.target.addr
    );
    lane.down(&error, true);
    hang_up(input, output).await;
}

/// Shuts the TLS session down, on a best-effort basis.
async fn hang_up(input: ReadHalf<TlsStream<TcpStream>>, output: WriteHalf<TlsStream<TcpStream>>) {
    let mut stream = input.unsplit(output);
    let closing = tokio::io::AsyncWriteExt::shutdown(&mut stream);
    let _ = tokio::time::timeout(RECONNECT_MIN, closing).await;
}

fn timed_out(what: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, what)
}

async fn connect(target: &Target, class: Class) -> io::Result<(TlsStream<TcpStream>, FrameReader)> {
    let addresses = Resolver::system().resolve(&target.addr).await?;
    let tcp = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(&addresses[..]));
    let tcp = tcp.await.map_err(|_| timed_out("the connection attempt timed out"))??;
    tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake(target, class, tcp))
        .await
        .map_err(|_| target.handshake_timed_out())?
        .map_err(crate::tls::explain::handshake_error)
}

async fn handshake(
    target: &Target,
    class: Class,
    tcp: TcpStream,
) -> io::Result<(TlsStream<TcpStream>, FrameReader)> {
    tcp.set_nodelay(true)?;
    let connector = TlsConnector::from(target.tls.clone());
    let mut stream = connector.connect(Tls::server_name(), tcp).await?;
    let certs = stream.get_ref().1.peer_certificates().unwrap_or_default();
    let peer = Tls::peer_identity(certs).map_err(io::Error::other)?;
    if !target.expect.accepts(&peer) {
        let wrong = format!("expected {} there and found {peer}: check the address", target.expect);
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, wrong));
    }
    write_one(&mut stream, &Frame::plain(Sort::Hello, 0, hello(class))).await?;
    let mut reader = FrameReader::handshake();
    let welcome = reader.one(&mut stream).await?;
    match welcome.sort {
        Sort::Welcome => {
            reader.widen();
            Ok((stream, reader))
        }
        Sort::Goodbye => {
            let reason = String::from_utf8_lossy(&welcome.payload).into_owned();
            Err(io::Error::new(io::ErrorKind::PermissionDenied, reason))
        }
        _ => Err(io::Error::new(io::ErrorKind::InvalidData, "expected a welcome frame")),
    }
}

async fn read_loop(
    lane: &Lane,
    input: &mut (impl AsyncRead + Unpin),
    mut reader: FrameReader,
    pings: &PingTracker,
    meter: &Meter,
) -> io::Result<()> {
    loop {
        while let Some(frame) = reader.next().map_err(invalid)? {
            meter.received(&frame);
            handle(lane, pings, frame)?;
        }
        reader.fill(input).await?;
        pings.heard();
    }
}

fn handle(lane: &Lane, pings: &PingTracker, frame: Frame) -> io::Result<()> {
    let outcome = match frame.sort {
        Sort::Answer => Ok(frame.payload),
        Sort::Refusal => Err(refusal(lane, &frame.payload).map_err(invalid)?),
        Sort::Ping => {
            lane.push_ping_frame(Frame::with_clock(Sort::Pong, frame.id, clock::reading()));
            return Ok(());
        }
        Sort::Pong => {
            note_pong(lane, pings, &frame);
            return Ok(());
        }
        Sort::Goodbye => {
            lane.drain(&String::from_utf8_lossy(&frame.payload));
            return Ok(());
        }
        Sort::Request | Sort::Hello | Sort::Welcome => {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "expected a response frame"));
        }
    };
    if let Some(call) = lane.take_call(frame.id) {
        let _ = call.answer.send(outcome);
    }
    Ok(())
}

fn refusal(lane: &Lane, payload: &[u8]) -> Result<RpcError, flotilla_base::codec::DecodeError> {
    let refused = RpcRefused::decode(payload)?;
    Ok(match refused.code {
        RpcRefused::SHUTDOWN => lane.unreachable(&refused.message),
        // The service may have acted on the request, so it is not safe to retry.
        RpcRefused::DROPPED => {
            RpcError::Lost(format!("{}: {}", lane.target.addr, refused.message).into())
        }
        _ => RpcError::Refused(refused),
    })
}

fn note_pong(lane: &Lane, pings: &PingTracker, frame: &Frame) {
    let Some(there) = frame.clock() else { return };
    clock::hear(there);
    if let Some(clock) = pings.pong(frame.id, there.wall_ms, clock::wall_ms()) {
        let peer = lane.target.expect.to_string();
        let class = lane.class.as_str();
        let rtt = clock.rtt.as_secs_f64();
        metrics::gauge!(
            "flotilla_transport_rtt_seconds", "peer" => peer.clone(), "class" => class
        )
        .set(rtt);
        metrics::gauge!(
            "flotilla_transport_clock_offset_seconds", "peer" => peer, "class" => class
        )
        .set(clock.offset_ms as f64 / 1000.0);
    }
}

async fn ping_loop(lane: &Lane, pings: &PingTracker) -> io::Result<()> {
    loop {
        if pings.silent_for() > SILENCE_MAX {
            return Err(timed_out("the peer stopped responding"));
        }
        lane.push_ping_frame(Frame::with_clock(Sort::Ping, pings.ping(), clock::reading()));
        next_tick(PING_INTERVAL).await;
    }
}
