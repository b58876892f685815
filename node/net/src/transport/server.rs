//! The accepting side: authorizes peers, passes requests to the [`Service`] in arrival order, and
//! sends responses in completion order.
//!
//! Invariants:
//! * The service sees no data from a peer that `allow` rejects.
//! * A connection has at most `SERVED_CALLS_MAX` outstanding responses; then it stops reading.
//! * Every request passed to the service is answered exactly once, if necessary when its
//!   [`ReplyTo`] is dropped.

use super::frame::{
    Frame, FrameReader, HANDSHAKE_BYTES_MAX, Sort, Source, WRITE_BATCH_BYTES, first_to_end,
    invalid, read_hello, write_frames, write_one,
};
use super::stats::{Meter, PING_FRAMES_MAX, PingTracker, count_rejected};
use super::{
    CONNECTIONS_MAX, Class, DRAIN_MAX, HANDSHAKE_TIMEOUT, PAYLOAD_BYTES_MAX, PING_INTERVAL,
    RpcRefused, SERVED_BYTES_MAX, SERVED_CALLS_MAX, SILENCE_MAX, STALLED_MAX,
};
use crate::tls::Tls;
use bytes::Bytes;
use flotilla_base::clock;
use flotilla_base::ticks::next_tick;
use flotilla_topology::ids::Identity;
use futures::FutureExt;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncRead;
use tokio::net::{TcpListener, TcpStream, ToSocketAddrs};
use tokio::sync::{Notify, Semaphore, oneshot};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Pause after a failed accept: the process is out of files, and trying at once would spin.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The request handler of a [`Server`].
pub trait Service: Send + Sync + 'static {
    /// Serves one request. Called in arrival order on the connection's reader task, so it must not
    /// block, and must spawn any work that waits. `reply` may be used later, from any task.
    fn call(&self, peer: &Identity, kind: u16, payload: Bytes, reply: ReplyTo);
}

type Allow = dyn Fn(&Identity) -> bool + Send + Sync;

/// Accepts connections until it is shut down. Dropping it closes them immediately.
pub struct Server {
    local_addr: SocketAddr,
    shared: Arc<Shared>,
    /// The accepting task and one per connection.
    pub(super) tasks: TaskTracker,
}

struct Shared {
    tls: TlsAcceptor,
    allow: Box<Allow>,
    service: Arc<dyn Service>,
    capacity: Arc<Semaphore>,
    /// Cancelled to stop accepting, while outstanding responses are still sent.
    drain: CancellationToken,
    /// Cancelled to close connections immediately.
    abort: CancellationToken,
}

impl Server {
    /// Listens on `addr` and serves the peers that `allow` accepts. Runs on the current runtime.
    pub async fn bind(
        addr: impl ToSocketAddrs,
        tls: &Tls,
        allow: impl Fn(&Identity) -> bool + Send + Sync + 'static,
        service: Arc<dyn Service>,
    ) -> io::Result<Server> {
        Server::serve(TcpListener::bind(addr).await?, tls, allow, service)
    }

    /// As [`Server::bind`], on a listener that exists already.
    pub fn serve(
        listener: TcpListener,
        tls: &Tls,
        allow: impl Fn(&Identity) -> bool + Send + Sync + 'static,
        service: Arc<dyn Service>,
    ) -> io::Result<Server> {
        let local_addr = listener.local_addr()?;
        let shared = Arc::new(Shared {
            tls: TlsAcceptor::from(tls.server()),
            allow: Box::new(allow),
            service,
            capacity: Arc::new(Semaphore::new(CONNECTIONS_MAX)),
            drain: CancellationToken::new(),
            abort: CancellationToken::new(),
        });
        let tasks = TaskTracker::new();
        tasks.spawn(accept_loop(listener, shared.clone(), tasks.clone()));
        Ok(Server { local_addr, shared, tasks })
    }

    /// The address of the listener, with the actual port if it was bound to port 0.
    pub fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    /// Lowers the limit on connections from [`CONNECTIONS_MAX`] to `max`. Call it once.
    pub fn limit_connections(&self, max: usize) {
        self.shared.capacity.forget_permits(CONNECTIONS_MAX.saturating_sub(max));
    }

    /// Stops accepting, notifies every peer, waits up to [`DRAIN_MAX`] for outstanding responses,
    /// and closes. Requests that arrive meanwhile are refused as not delivered.
    pub async fn shutdown(self) {
        self.shutdown_within(DRAIN_MAX).await;
    }

    /// As [`Server::shutdown`], waiting up to `limit` for the answers.
    pub async fn shutdown_within(self, limit: std::time::Duration) {
        self.shared.drain.cancel();
        self.tasks.close();
        if tokio::time::timeout(limit, self.tasks.wait()).await.is_err() {
            self.shared.abort.cancel();
            self.tasks.wait().await;
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.shared.abort.cancel();
    }
}

async fn accept_loop(listener: TcpListener, shared: Arc<Shared>, tasks: TaskTracker) {
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = shared.drain.cancelled() => return,
            () = shared.abort.cancelled() => return,
        };
        let (tcp, from) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!("cannot accept connections: {error}");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let Ok(capacity) = shared.capacity.clone().try_acquire_owned() else {
            count_rejected("connections");
            tracing::warn!("connection from {from} dropped: too many are open");
            continue;
        };
        let shared = shared.clone();
        tasks.spawn(async move {
            connection(&shared, tcp, from).await;
            drop(capacity);
        });
    }
}

async fn connection(shared: &Shared, tcp: TcpStream, from: SocketAddr) {
    let established = tokio::select! {
        result = tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake(shared, tcp)) => result,
        () = shared.drain.cancelled() => return,
        () = shared.abort.cancelled() => return,
    };
    let established = match established {
        Ok(Ok(established)) => established,
        Ok(Err(error)) => {
            count_rejected("handshake");
            let error = crate::tls::explain::handshake_error(error);
            return tracing::warn!("connection from {from} refused: {error}");
        }
        Err(_) => {
            count_rejected("timeout");
            return tracing::debug!("connection from {from} dropped: the handshake timed out");
        }
    };
    let Established { stream, reader, peer, class } = established;
    let conn = Arc::new(Conn { from: Some(from), ..Conn::default() });
    let meter = Meter::new(class, "server");
    let (mut input, mut output) = tokio::io::split(stream);
    let ended = first_to_end([
        read_loop(&conn, shared, &peer, &mut input, reader, &meter).boxed(),
        write_frames(&mut output, &*conn, &meter).boxed(),
        ping_loop(&conn).boxed(),
        say_goodbye(&conn, shared).boxed(),
        shared.abort.cancelled().map(Ok).boxed(),
    ])
    .await;
    conn.close();
    if let Err(error) = ended {
        tracing::debug!(%peer, class = class.as_str(), "connection from {from} ended: {error}");
    }
}

struct Established {
    stream: TlsStream<TcpStream>,
    reader: FrameReader,
    peer: Identity,
    class: Class,
}

async fn handshake(shared: &Shared, tcp: TcpStream) -> io::Result<Established> {
    tcp.set_nodelay(true)?;
    let mut stream = shared.tls.accept(tcp).await?;
    let certs = stream.get_ref().1.peer_certificates().unwrap_or_default();
    let peer = Tls::peer_identity(certs).map_err(io::Error::other)?;
    if !(shared.allow)(&peer) {
        let reason = format!("{peer} may not connect to this port");
        // Send the reason before closing, which makes a wrong role or address much easier to find.
        let mut message = reason.clone();
        message.truncate(HANDSHAKE_BYTES_MAX);
        write_one(&mut stream, &Frame::plain(Sort::Goodbye, 0, message)).await?;
        tokio::io::AsyncWriteExt::shutdown(&mut stream).await?;
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, reason));
    }
    let mut reader = FrameReader::handshake();
    let hello = reader.one(&mut stream).await?;
    if hello.sort != Sort::Hello {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "expected a hello frame"));
    }
    let class = read_hello(&hello.payload).map_err(invalid)?;
    reader.widen();
    write_one(&mut stream, &Frame::plain(Sort::Welcome, 0, Bytes::new())).await?;
    Ok(Established { stream, reader, peer, class })
}

/// A connection's outstanding responses.
#[derive(Default)]
struct Conn {
    from: Option<SocketAddr>,
    state: Mutex<ConnState>,
    /// Wakes the writer.
    wake: Notify,
    /// Wakes the reader when the connection is below its limits again.
    capacity: Notify,
    pings: PingTracker,
}

#[derive(Default)]
struct ConnState {
    out: VecDeque<Frame>,
    ping_frames: VecDeque<Frame>,
    /// Requests that the service has not answered.
    outstanding: usize,
    /// Bytes of those requests, and of answers that are not written.
    bytes: usize,
    /// The reader has stopped at the limits, so the peer's silence means nothing.
    stalled: bool,
    /// A progress counter: responses produced, plus responses taken by the writer.
    moved: u64,
    draining: bool,
    closed: bool,
}

impl ConnState {
    fn push(&mut self, frame: Frame) {
        if self.closed {
            return;
        }
        if !matches!(frame.sort, Sort::Ping | Sort::Pong) {
            self.bytes += frame.payload.len();
            self.out.push_back(frame);
        } else if self.ping_frames.len() < PING_FRAMES_MAX {
            self.ping_frames.push_back(frame);
        }
    }

    fn is_full(&self) -> bool {
        self.outstanding + self.out.len() >= SERVED_CALLS_MAX || self.bytes >= SERVED_BYTES_MAX
    }
}

impl Conn {
    fn push(&self, frame: Frame) {
        self.state.lock().push(frame);
        self.wake.notify_one();
    }

    /// Counts a request as outstanding. Returns false during a shutdown, when it must be refused.
    fn begin_request(&self, bytes: usize) -> bool {
        let mut state = self.state.lock();
        if state.draining {
            return false;
        }
        state.outstanding += 1;
        state.bytes += bytes;
        true
    }

    fn settle(&self, request_bytes: usize, answer: Frame) {
        // Under one lock: the writer must not see zero outstanding requests before it sees the
        // response.
        let mut state = self.state.lock();
        state.moved += 1;
        state.outstanding -= 1;
        state.bytes -= request_bytes;
        state.push(answer);
        drop(state);
        self.wake.notify_one();
    }

    /// Waits until the connection is below its limits. Fails after `timeout` without progress.
    async fn wait_for_capacity(&self, timeout: Duration) -> io::Result<()> {
        let mut before = None;
        loop {
            let moved = {
                let mut state = self.state.lock();
                state.stalled = state.is_full();
                if !state.stalled {
                    return Ok(());
                }
                state.moved
            };
            if before == Some(moved) {
                return Err(io::Error::new(io::ErrorKind::TimedOut, "its requests stalled"));
            }
            let waited = tokio::time::timeout(timeout, self.capacity.notified()).await;
            before = waited.is_err().then_some(moved);
            self.pings.heard();
        }
    }

    fn close(&self) {
        let mut state = self.state.lock();
        state.closed = true;
        state.out.clear();
        state.ping_frames.clear();
    }
}

impl Source for Conn {
    fn take(&self, out: &mut Vec<Frame>) -> bool {
        let mut guard = self.state.lock();
        let state = &mut *guard;
        out.extend(state.ping_frames.drain(..));
        let mut taken = 0;
        while taken < WRITE_BATCH_BYTES
            && let Some(frame) = state.out.pop_front()
        {
            taken += frame.wire_bytes();
            state.moved += 1;
            state.bytes -= frame.payload.len();
            out.push(frame);
        }
        if state.stalled && !state.is_full() {
            self.capacity.notify_one();
        }
        true
    }

    fn wake(&self) -> &Notify {
        &self.wake
    }
}

async fn read_loop(
    conn: &Arc<Conn>,
    shared: &Shared,
    peer: &Identity,
    input: &mut (impl AsyncRead + Unpin),
    mut reader: FrameReader,
    meter: &Meter,
) -> io::Result<()> {
    loop {
        while let Some(frame) = reader.next().map_err(invalid)? {
            meter.received(&frame);
            match frame.sort {
                Sort::Request => {
                    conn.wait_for_capacity(STALLED_MAX).await?;
                    serve(conn, shared, peer, frame);
                }
                Sort::Ping => {
                    conn.push(Frame::with_clock(Sort::Pong, frame.id, clock::reading()));
                }
                Sort::Pong => {
                    let there_ms =
                        frame.clock().inspect(|it| clock::hear(*it)).map_or(0, |it| it.wall_ms);
                    conn.pings.pong(frame.id, there_ms, clock::wall_ms());
                }
                _ => {
                    return Err(io::Error::new(
                        io::ErrorKind::InvalidData,
                        "expected a request frame",
                    ));
                }
            }
        }
        reader.fill(input).await?;
        conn.pings.heard();
    }
}

fn serve(conn: &Arc<Conn>, shared: &Shared, peer: &Identity, frame: Frame) {
    let bytes = frame.payload.len();
    if conn.begin_request(bytes) {
        let to = To::Peer { conn: conn.clone(), id: frame.id, bytes };
        shared.service.call(peer, frame.kind, frame.payload, ReplyTo { to: Some(to) });
    } else {
        let refused = RpcRefused::new(RpcRefused::SHUTDOWN, "the peer is shutting down");
        conn.push(Frame::plain(Sort::Refusal, frame.id, refused.encode()));
    }
}

/// Sends pings, so that a client still hears from an overloaded server that has stopped reading.
async fn ping_loop(conn: &Conn) -> io::Result<()> {
    loop {
        let stalled = conn.state.lock().stalled;
        if !stalled && conn.pings.silent_for() > SILENCE_MAX {
            return Err(io::Error::new(io::ErrorKind::TimedOut, "the peer stopped responding"));
        }
        conn.push(Frame::with_clock(Sort::Ping, conn.pings.ping(), clock::reading()));
        next_tick(PING_INTERVAL).await;
    }
}

/// Waits for the shutdown and announces it. The client disconnects once it has all its responses.
/// Requests that arrive until then are refused, so the client knows that they had no effect.
async fn say_goodbye(conn: &Conn, shared: &Shared) -> io::Result<()> {
    shared.drain.cancelled().await;
    conn.push(Frame::plain(Sort::Goodbye, 0, "the peer is shutting down"));
    conn.state.lock().draining = true;
    conn.wake.notify_one();
    std::future::pending().await
}

enum To {
    Peer { conn: Arc<Conn>, id: u64, bytes: usize },
    Local(oneshot::Sender<Result<Bytes, RpcRefused>>),
}

/// Sends the response to one request. If it is dropped unused, the caller learns that the outcome
/// is unknown.
pub struct ReplyTo {
    to: Option<To>,
}

impl ReplyTo {
    /// For a request that comes from this process: the answer arrives at the receiver.
    pub fn local() -> (ReplyTo, oneshot::Receiver<Result<Bytes, RpcRefused>>) {
        let (sender, receiver) = oneshot::channel();
        (ReplyTo { to: Some(To::Local(sender)) }, receiver)
    }

    /// The address that the request came from; empty if it came from this process.
    #[doc(hidden)]
    pub fn address(&self) -> String {
        match &self.to {
            Some(To::Peer { conn, .. }) => conn.from.map(|it| it.to_string()).unwrap_or_default(),
            _ => String::new(),
        }
    }

    /// Sends the response. Does nothing if the peer is gone.
    pub fn send(mut self, answer: Result<Bytes, RpcRefused>) {
        self.deliver(answer);
    }

    fn deliver(&mut self, answer: Result<Bytes, RpcRefused>) {
        match self.to.take() {
            Some(To::Peer { conn, id, bytes }) => {
                let answer = answer.and_then(limited);
                conn.settle(
                    bytes,
                    match answer {
                        Ok(payload) => Frame::plain(Sort::Answer, id, payload),
                        Err(refused) => Frame::plain(Sort::Refusal, id, refused.encode()),
                    },
                );
            }
            Some(To::Local(sender)) => {
                let _ = sender.send(answer); // the caller may have cancelled
            }
            None => {}
        }
    }
}

impl Drop for ReplyTo {
    fn drop(&mut self) {
        if self.to.is_some() {
            let message = "the peer dropped the request without a response";
            self.deliver(Err(RpcRefused::new(RpcRefused::DROPPED, message)));
        }
    }
}

fn limited(answer: Bytes) -> Result<Bytes, RpcRefused> {
    if answer.len() <= PAYLOAD_BYTES_MAX {
        return Ok(answer);
    }
    let message = format!("its response of {} bytes is too large", answer.len());
    Err(RpcRefused::new(RpcRefused::DROPPED, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_stalled_connection_is_closed_and_a_slow_one_is_not() {
        let timeout = Duration::from_secs(1);
        let conn = Arc::new(Conn::default());
        assert!(conn.wait_for_capacity(timeout).await.is_ok());
        for _ in 0..SERVED_CALLS_MAX + 5 {
            assert!(conn.begin_request(1));
        }
        let slow = conn.clone();
        let answers = tokio::spawn(async move {
            for id in 0..6 {
                tokio::time::sleep(timeout / 4).await;
                slow.settle(1, Frame::plain(Sort::Answer, id, Bytes::new()));
                slow.take(&mut Vec::new());
            }
        });
        assert!(conn.wait_for_capacity(timeout).await.is_ok(), "one after the other is answered");
        answers.await.unwrap();
        assert!(conn.begin_request(1));
        let stuck = conn.wait_for_capacity(timeout).await.unwrap_err();
        assert_eq!(stuck.kind(), io::ErrorKind::TimedOut);
    }
}
