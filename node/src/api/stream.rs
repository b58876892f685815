//! A connection of the API, with the limits that the HTTP library lacks: on idle and slow clients,
//! and on the size of a request's head.

use super::listener::{Listener, Permits};
use axum::extract::connect_info::Connected;
use axum::serve::IncomingStream;
use parking_lot::Mutex;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

/// The time for the head of a connection's first request.
const FIRST_HEAD_MAX: Duration = Duration::from_secs(10);
/// The time for the head of a later one, and the longest stall of a response.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// Bodies and responses must move at least this fast on average.
const BYTES_PER_SECOND_MIN: u64 = 16 * 1024;
/// The request line and the headers. The longest URI that the HTTP library takes is half of it.
const HEAD_BYTES_MAX: usize = 128 * 1024;
/// The size of a read while a head is awaited, so that little of a body counts as its head.
const HEAD_READ_BYTES: usize = 8 * 1024;
/// How long the rest of a refused body is read and dropped. Closing earlier resets the connection,
/// and a client that sends all before it reads would lose the error.
const LINGER_MAX: Duration = Duration::from_secs(5);

/// The deadline after `bytes` have moved: each earns time, up to `stall_max` from `now`.
pub(super) fn extended(
    deadline: Instant,
    bytes: usize,
    now: Instant,
    stall_max: Duration,
) -> Instant {
    let earned = Duration::from_micros(bytes as u64 * 1_000_000 / BYTES_PER_SECOND_MIN);
    (deadline + earned).min(now + stall_max)
}

/// A plain or encrypted socket.
pub(super) trait Socket: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Socket for S {}

/// Why a connection only gets an error.
#[derive(Debug, Clone, Copy)]
pub(super) enum Refusal {
    TooManyConnections,
    NeedsTls,
}

/// The state shared by a stream and the handlers of its requests.
#[derive(Clone)]
pub(super) struct Connection {
    pub(super) peer: SocketAddr,
    pub(super) local: SocketAddr,
    pub(super) encrypted: bool,
    pub(super) refusal: Option<Refusal>,
    state: Arc<Mutex<State>>,
}

struct State {
    /// `None` while a request is being handled.
    deadline: Option<Instant>,
    /// Bytes read since the last request was handled.
    head_bytes: usize,
    /// The client may still be sending a body that was refused.
    lingers: bool,
}

impl Connection {
    pub(super) fn new(
        (peer, local): (SocketAddr, SocketAddr),
        encrypted: bool,
        refusal: Option<Refusal>,
    ) -> Connection {
        let deadline = Some(Instant::now() + FIRST_HEAD_MAX);
        let state = Arc::new(Mutex::new(State { deadline, head_bytes: 0, lingers: false }));
        Connection { peer, local, encrypted, refusal, state }
    }

    /// A request's head has arrived. Its handler limits the time from here on.
    pub(super) fn begin_request(&self) {
        self.state.lock().deadline = None;
    }

    /// The response is ready.
    pub(super) fn end_request(&self, body_is_unread: bool) {
        let deadline = Some(Instant::now() + IDLE_MAX);
        *self.state.lock() = State { deadline, head_bytes: 0, lingers: body_is_unread };
    }
}

impl Connected<IncomingStream<'_, Listener>> for Connection {
    fn connect_info(stream: IncomingStream<'_, Listener>) -> Connection {
        stream.io().connection.clone()
    }
}

pub(super) struct Stream {
    socket: Box<dyn Socket>,
    connection: Connection,
    timer: Pin<Box<Sleep>>,
    aborted: Pin<Box<WaitForCancellationFutureOwned>>,
    /// The sending side is closed, and input is being dropped.
    lingering: bool,
    _permits: Permits,
}

impl Stream {
    pub(super) fn new(
        socket: Box<dyn Socket>,
        connection: Connection,
        permits: Permits,
        abort: CancellationToken,
    ) -> Stream {
        let timer = Box::pin(tokio::time::sleep(FIRST_HEAD_MAX));
        let aborted = Box::pin(abort.cancelled_owned());
        Stream { socket, connection, timer, aborted, lingering: false, _permits: permits }
    }

    pub(super) fn connection(&self) -> &Connection {
        &self.connection
    }

    /// Fails if the connection has to end, and otherwise has the task woken when it does. Every
    /// operation calls it, because the HTTP library does not read again after each write.
    fn check(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        if self.aborted.as_mut().poll(cx).is_ready() {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        let Some(deadline) = self.connection.state.lock().deadline else { return Ok(()) };
        if self.timer.deadline() != deadline {
            self.timer.as_mut().reset(deadline);
        }
        match self.timer.as_mut().poll(cx) {
            Poll::Ready(()) => Err(io::ErrorKind::TimedOut.into()),
            Poll::Pending => Ok(()),
        }
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check(cx)?;
        if self.connection.state.lock().deadline.is_none() {
            return Pin::new(&mut self.socket).poll_read(cx, buffer);
        }
        let length = buffer.remaining().min(HEAD_READ_BYTES);
        let mut part = ReadBuf::new(buffer.initialize_unfilled_to(length));
        ready!(Pin::new(&mut self.socket).poll_read(cx, &mut part))?;
        let read = part.filled().len();
        buffer.advance(read);
        let mut state = self.connection.state.lock();
        state.head_bytes += read;
        if state.head_bytes > HEAD_BYTES_MAX {
            return Poll::Ready(Err(io::Error::other("the request's head is too large")));
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check(cx)?;
        let written = ready!(Pin::new(&mut self.socket).poll_write_vectored(cx, slices))?;
        if let Some(deadline) = &mut self.connection.state.lock().deadline {
            *deadline = extended(*deadline, written, Instant::now(), IDLE_MAX);
        }
        Poll::Ready(Ok(written))
    }

    /// Otherwise the HTTP library copies a response into a buffer that is not charged.
    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check(cx)?;
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.lingering {
            self.check(cx)?;
            ready!(Pin::new(&mut self.socket).poll_shutdown(cx))?;
            let mut state = self.connection.state.lock();
            if !state.lingers {
                return Poll::Ready(Ok(()));
            }
            state.deadline = Some(Instant::now() + LINGER_MAX);
        }
        self.lingering = true;
        let mut scratch = [0; 16 * 1024];
        loop {
            self.check(cx)?;
            let mut buffer = ReadBuf::new(&mut scratch);
            ready!(Pin::new(&mut self.socket).poll_read(cx, &mut buffer))?;
            if buffer.filled().is_empty() {
                return Poll::Ready(Ok(()));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trickle_does_not_keep_a_connection_and_a_burst_earns_no_more_than_one_stall() {
        let (start, second) = (Instant::now(), Duration::from_secs(1));
        let (mut now, mut deadline) = (start, start + IDLE_MAX);
        while now < deadline {
            now += second;
            deadline = extended(deadline, 100, now, IDLE_MAX);
        }
        assert!(now <= start + IDLE_MAX + 2 * second);
        assert_eq!(extended(now, 1 << 30, now, IDLE_MAX), now + IDLE_MAX);
        assert_eq!(extended(now, BYTES_PER_SECOND_MIN as usize, now, IDLE_MAX), now + second);
    }
}
