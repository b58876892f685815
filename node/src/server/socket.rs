//! A client's socket and its buffers: reading, writing and memory accounting.
//!
//! Large requests are read one after another, so a hundred such clients delay the others no more
//! than one does.
//!
//! Most clients send a whole pipeline before they read. While a client does not read, the node
//! buffers whichever is smaller: up to 16 MiB of its replies, or its unexecuted requests, up to the
//! size of one request and within the client memory limit. Beyond that the node stops reading from
//! the socket, and closes the connection after 60 s without progress.

use super::batch::{Answer, BATCH_BYTES_MAX};
use super::clients::ClientRecord;
use super::held::HeldReplies;
use super::input::{Input, READ_BYTES_MAX, READ_BYTES_MIN};
use super::listener::Shared;
use super::memory::{Charge, FREE_BYTES, ReplyMemory};
use bytes::{Buf, BufMut, BytesMut};
use flotilla_protocol::resp::{Protocol, Reply};
use futures::future::BoxFuture;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio_util::sync::CancellationToken;

/// A connection yields after a read of this size, so it yields many times during a large value.
const YIELD_BYTES: usize = 64 * 1024;
/// From this request size on, a connection takes turns with others that read large requests.
const LARGE_BYTES: usize = 1 << 20;
/// Replies are written when this much has been encoded: one write for most batches, and large
/// replies are not held twice.
const WRITE_BYTES: usize = 256 * 1024;
/// How soon a connection that stopped reading for lack of memory checks the budget again.
const BUDGET_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Unread reply bytes up to which a client's commands keep executing, if the commands are larger
/// than their replies. Many clients send a whole pipeline before they read any reply.
pub(super) const UNREAD_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Input that is read and discarded after an error, so that the client sees the error, not a reset.
const LINGER_BYTES_MAX: usize = 1024 * 1024;
/// The time limit for discarding that input.
const LINGER_MAX: Duration = Duration::from_secs(1);
/// The same limits for the rest of a request that is too large. Most clients read no reply before
/// they have sent all of it, and Redis accepts up to 1 GiB.
const LARGE_LINGER_BYTES_MAX: u64 = 1 << 30;
const LARGE_LINGER_MAX: Duration = Duration::from_secs(30);
/// Input that is buffered while a command is blocked. Beyond it the socket is not read until the
/// wait ends, so a disconnect goes unnoticed too.
pub(super) const BLOCKED_INPUT_BYTES_MAX: usize = BATCH_BYTES_MAX;

/// Why a connection ends.
#[derive(Debug)]
pub(super) enum End {
    /// The client closed, or the socket broke.
    Gone,
    /// The session ended it, for example after QUIT. No further error is sent.
    Closing,
    /// The input exceeds the memory budget. All executed commands have been answered, and the error
    /// has yet to be sent.
    Full,
    /// The server closed it, for this reason in metrics and logs.
    Because(&'static str),
}

/// Progress made on the socket.
enum IoProgress {
    /// This many bytes were written.
    Out(usize),
    /// This many bytes were read; 0 means EOF.
    In(usize),
}

impl From<io::Error> for End {
    fn from(_: io::Error) -> End {
        End::Gone // a broken client connection is not a server error
    }
}

/// A client socket and its buffers. `S` must send written bytes without a flush, as sockets do.
pub(super) struct ClientSocket<S> {
    stream: S,
    shared: Arc<Shared>,
    record: Arc<ClientRecord>,
    charge: Charge,
    /// Covers replies until [`ClientSocket::keep`] does.
    pub(super) replies: Arc<ReplyMemory>,
    pub(super) input: Input,
    /// The client has half-closed the connection, and may still read.
    half_closed: bool,
    /// Encoded replies that have not been sent.
    output: BytesMut,
    /// Replies that follow `output` once they are released.
    held: HeldReplies,
    /// The length of `output` last published for CLIENT LIST.
    published_bytes: usize,
    /// `output` was partly written, so its allocation is larger than its capacity.
    partly_written: bool,
    /// The connection's memory use excluding its input buffer, as last charged.
    other_bytes: usize,
    /// The size of the requests being executed.
    pub(super) batch_bytes: usize,
    /// A request was refused for its size, and may still be arriving.
    pub(super) refused_large: bool,
    /// Since when the client has been unauthenticated. Such clients get little memory and time, so
    /// that they cannot use up the memory and connection slots of authenticated ones.
    unauthenticated_since: Option<Instant>,
    /// The client waits for pushes, so it is not closed for sending nothing.
    pub(super) is_listening: bool,
}

impl<S: AsyncRead + AsyncWrite + Unpin> ClientSocket<S> {
    pub(super) fn new(
        stream: S,
        shared: Arc<Shared>,
        record: Arc<ClientRecord>,
        charge: Charge,
    ) -> ClientSocket<S> {
        let (input, output) = (Input::new(shared.reserved.clone()), BytesMut::new());
        ClientSocket {
            replies: ReplyMemory::new(shared.budget.clone()),
            stream,
            shared,
            record,
            charge,
            input,
            half_closed: false,
            output,
            held: HeldReplies::default(),
            published_bytes: 0,
            partly_written: false,
            other_bytes: 0,
            batch_bytes: 0,
            refused_large: false,
            unauthenticated_since: None,
            is_listening: false,
        }
    }

    /// Starts or stops the authentication timeout.
    pub(super) fn set_authenticated(&mut self, authenticated: bool) {
        self.unauthenticated_since = match authenticated {
            true => None,
            false => self.unauthenticated_since.or_else(|| Some(Instant::now())),
        };
    }

    /// Reads more input. `needed` is the length the buffer must reach, or 0 if unknown. `queued` is
    /// the connection's other memory use. Returns without input when there are pushes.
    pub(super) async fn read(
        &mut self,
        needed: usize,
        queued: usize,
        stop: &CancellationToken,
    ) -> Result<(), End> {
        self.input.shrink();
        // The charge only shrinks here, because the previous batch is gone.
        let _ = self.try_charge(queued);
        if !self.held.is_empty() {
            return Box::pin(self.read_until_released(needed, queued)).await;
        }
        if !self.output.is_empty() {
            return self.read_ahead(stop).await;
        }
        // After RESET, an unauthenticated client may already have a large buffer.
        if self.unauthenticated_since.is_some() && self.input.buffer.len() < FREE_BYTES {
            self.input.reserve_small();
        } else {
            self.input.reserve(needed);
        }
        let idle_max = if self.is_listening { Duration::ZERO } else { self.shared.config.idle_max };
        let (silence, reason) = self.io_timeout(idle_max, "idle")?;
        let mut space = (&mut self.input.buffer).limit(READ_BYTES_MAX);
        let read = self.stream.read_buf(&mut space);
        let read = tokio::select! {
            biased;
            () = stop.cancelled() => return Err(End::Because("shutdown")),
            read = within(silence, read) => read.ok_or(End::Because(reason))??,
            () = self.record.mailbox.ready() => return Ok(()),
        };
        if read == 0 {
            return Err(End::Gone);
        }
        self.received(read);
        if !self.try_charge(queued) {
            return Err(End::Full);
        }
        if read >= YIELD_BYTES {
            self.yield_fairly().await;
        }
        Ok(())
    }

    /// Writes held replies until there is more input, or none is left.
    async fn read_until_released(&mut self, needed: usize, queued: usize) -> Result<(), End> {
        self.input.reserve(needed);
        let read = poll_fn(|cx| match self.poll_held(cx) {
            Poll::Ready(()) => Poll::Ready(Ok(None)),
            Poll::Pending => self.poll_read(cx, READ_BYTES_MAX).map_ok(Some),
        });
        match read.await? {
            Some(0) => return Err(End::Gone),
            Some(bytes) => self.received(bytes),
            None => return Ok(()),
        }
        if self.try_charge(queued) { Ok(()) } else { Err(End::Full) }
    }

    fn poll_read(&mut self, cx: &mut Context<'_>, space: usize) -> Poll<io::Result<usize>> {
        pin!(self.stream.read_buf(&mut (&mut self.input.buffer).limit(space))).poll(cx)
    }

    /// Whether the replies of earlier batches wait for their release.
    #[inline]
    pub(super) fn has_held(&self) -> bool {
        !self.held.is_empty()
    }

    /// Whether replies of this size may be held.
    pub(super) fn may_hold(&self, bytes: usize) -> bool {
        self.held.has_room(self.output.len() + bytes)
    }

    /// Adds replies of this size that are written, in their turn, once `released` yields them.
    pub(super) fn hold(&mut self, bytes: usize, released: BoxFuture<'static, Vec<Answer>>) {
        self.held.push(bytes, released);
    }

    /// Writes the held replies that are released, as far as the client reads them. Ready once none
    /// is held. The next write reports a failure again.
    #[inline]
    pub(super) fn poll_held(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.held.is_empty() {
            return Poll::Ready(());
        }
        let encoded = self.held.poll_encode(cx, &mut self.output);
        while !self.output.is_empty()
            && let Poll::Ready(Ok(bytes)) = Pin::new(&mut self.stream).poll_write(cx, &self.output)
            && self.written(bytes).is_ok()
        {}
        encoded
    }

    /// Waits until no reply is held. Each release has a time limit.
    pub(super) async fn await_held(&mut self) {
        poll_fn(|cx| self.poll_held(cx)).await
    }

    /// The I/O timeout and its close reason: `max` and `reason`, unless the authentication timeout
    /// expires sooner.
    fn io_timeout(
        &self,
        max: Duration,
        reason: &'static str,
    ) -> Result<(Duration, &'static str), End> {
        let stranger_max = self.shared.config.stranger_max;
        let Some(since) = self.unauthenticated_since.filter(|_| !stranger_max.is_zero()) else {
            return Ok((max, reason));
        };
        match stranger_max.saturating_sub(since.elapsed()) {
            Duration::ZERO => Err(End::Because("stranger")),
            left if max.is_zero() || left < max => Ok((left, "stranger")),
            _ => Ok((max, reason)),
        }
    }

    /// Reads more input while replies are unsent, or writes some of those replies.
    async fn read_ahead(&mut self, stop: &CancellationToken) -> Result<(), End> {
        tokio::select! {
            biased;
            () = stop.cancelled() => return Err(End::Because("shutdown")),
            progress = self.exchange() => progress?,
        }
        self.shrink();
        if self.half_closed {
            self.write_out(0).await?;
            return Err(End::Gone);
        }
        Ok(())
    }

    /// Yields. Only one reader of a large request is in the run queue at a time, so a hundred of
    /// them delay other clients no more than one does.
    async fn yield_fairly(&mut self) {
        let large = self.input.buffer.len() >= LARGE_BYTES;
        // The semaphore is never closed.
        let _turn = if large { self.shared.large_readers.acquire().await.ok() } else { None };
        tokio::task::yield_now().await;
    }

    fn received(&mut self, bytes: usize) {
        self.input.received(bytes);
        self.shared.stats.received(bytes);
        self.record.bytes_in.fetch_add(bytes as u64, Relaxed);
    }

    /// Completes when there is more input, or the client is gone: the next read reports that again.
    /// Cancel-safe.
    pub(super) async fn await_input(&mut self) {
        if !self.input.buffer.is_empty() {
            return;
        }
        self.input.reserve_small();
        let mut space = (&mut self.input.buffer).limit(READ_BYTES_MIN);
        let read = self.stream.read_buf(&mut space).await;
        if let Ok(bytes @ 1..) = read {
            self.received(bytes);
        }
    }

    /// Whether [`ClientSocket::await_input`] completes at once.
    pub(super) async fn has_input(&mut self) -> bool {
        futures::poll!(pin!(self.await_input())).is_ready()
    }

    /// Buffers input while a command is blocked, and completes when the connection must end.
    /// `queued` is the connection's other memory use. Cancel-safe.
    pub(super) async fn watch(&mut self, queued: usize, stop: &CancellationToken) -> End {
        loop {
            let space = BLOCKED_INPUT_BYTES_MAX.saturating_sub(self.input.buffer.len());
            if space == 0 {
                stop.cancelled().await;
                return End::Because("shutdown");
            }
            self.input.reserve(0);
            let mut input = (&mut self.input.buffer).limit(space);
            let read = tokio::select! {
                biased;
                () = stop.cancelled() => return End::Because("shutdown"),
                read = self.stream.read_buf(&mut input) => read,
            };
            match read {
                Ok(0) | Err(_) => return End::Gone,
                Ok(read) => self.received(read),
            }
            if !self.try_charge(self.batch_bytes + queued) {
                self.input.clear(); // free memory for an element that may have been popped
                return End::Full;
            }
        }
    }

    /// Buffers input while commands are executed, and completes when the client has closed. It
    /// never does if the input reaches its limit first. Cancel-safe.
    pub(super) async fn await_close(&mut self) {
        while !self.half_closed {
            let Some(space @ 1..) = self.read_ahead_bytes() else {
                self.await_held().await;
                return std::future::pending().await;
            };
            let read = poll_fn(|cx| {
                let _ = self.poll_held(cx);
                self.poll_read(cx, space)
            });
            match read.await {
                Ok(0) | Err(_) => return,
                Ok(bytes) => self.received(bytes),
            }
        }
    }

    /// Charges the input, the unsent replies and `more` bytes. False if the budget does not allow
    /// it.
    #[must_use]
    pub(super) fn try_charge(&mut self, more: usize) -> bool {
        self.other_bytes = self.output.len() + self.held.bytes() + more;
        self.charge.set(self.input.held() + self.other_bytes)
    }

    /// As [`ClientSocket::try_charge`] for replies that were admitted already, whose charge it
    /// takes over. `false`: the budget is exceeded, so no more should be gathered.
    pub(super) fn keep(&mut self, more: usize) -> bool {
        self.other_bytes = self.output.len() + self.held.bytes() + more;
        self.charge.force(self.input.held() + self.other_bytes);
        self.replies.release();
        self.charge.is_within_budget()
    }

    /// Writes replies after the held ones. Up to `left` bytes may stay buffered if the client is not
    /// reading.
    pub(super) async fn write(&mut self, answers: Vec<Answer>, left: usize) -> Result<(), End> {
        self.await_held().await;
        let mut full = self.output.len() + WRITE_BYTES;
        for answer in answers {
            answer.encode(&mut self.output);
            if self.output.len() >= full {
                self.write_out(left).await?;
                full = self.output.len() + WRITE_BYTES;
            }
        }
        self.write_out(left).await?;
        self.shrink();
        Ok(())
    }

    /// Frees a large output buffer once it is empty.
    fn shrink(&mut self) {
        if self.output.is_empty() && (self.partly_written || self.output.capacity() > FREE_BYTES) {
            (self.output, self.partly_written) = (BytesMut::new(), false);
        }
    }

    async fn write_out(&mut self, left: usize) -> Result<(), End> {
        while !self.output.is_empty() {
            let written = futures::poll!(pin!(self.stream.write(&self.output)));
            match written {
                Poll::Ready(bytes) => self.written(bytes?)?,
                Poll::Pending if self.output.len() <= left => break,
                Poll::Pending => self.exchange().await?,
            }
        }
        Ok(())
    }

    fn written(&mut self, bytes: usize) -> Result<(), End> {
        if bytes == 0 {
            return Err(End::Gone);
        }
        self.shared.stats.sent(bytes);
        self.record.bytes_out.fetch_add(bytes as u64, Relaxed);
        if bytes == self.output.len() {
            self.output.clear();
        } else {
            self.output.advance(bytes);
            self.partly_written = true;
        }
        self.publish_unread();
        Ok(())
    }

    /// Whether any replies are still unsent.
    pub(super) fn has_unread(&self) -> bool {
        !self.output.is_empty() || self.has_held()
    }

    /// Publishes the number of unsent bytes for CLIENT LIST. It is usually zero, and unchanged.
    fn publish_unread(&mut self) {
        let bytes = self.output.len();
        if self.published_bytes != bytes {
            self.published_bytes = bytes;
            self.record.update(|state| state.output_bytes = bytes);
        }
    }

    /// Waits until the client reads some replies or sends more input. The input is buffered,
    /// because the client may read nothing until it has sent everything.
    async fn exchange(&mut self) -> Result<(), End> {
        self.publish_unread();
        // The timeout covers only time without progress, so a slow client is not taken for dead.
        let (stall, reason) =
            self.io_timeout(self.shared.config.output_stall_max, "output_stall")?;
        let (budget, holds_memory) = (self.shared.budget.clone(), self.other_bytes > FREE_BYTES);
        let record = self.record.clone();
        let progress = tokio::select! {
            biased;
            progress = within(stall, self.next_progress()) => progress.ok_or(reason),
            () = budget.eviction(), if holds_memory => Err("memory"),
            () = record.closed.cancelled() => Err("killed"),
            closed = record.mailbox.overflowed() => Err(closed.reason()),
        };
        let progress = progress.map_err(|reason| {
            self.output = BytesMut::new(); // `linger` must not wait for this client again
            End::Because(reason)
        })?;
        match progress? {
            IoProgress::Out(bytes) => self.written(bytes)?,
            IoProgress::In(0) => self.half_closed = true,
            IoProgress::In(bytes) => {
                self.received(bytes);
                if bytes >= YIELD_BYTES {
                    self.yield_fairly().await;
                }
            }
        }
        Ok(())
    }

    async fn next_progress(&mut self) -> io::Result<IoProgress> {
        loop {
            let space = self.read_ahead_bytes();
            let ClientSocket { stream, input, output, .. } = &mut *self;
            let progress = poll_fn(|cx| {
                if let Poll::Ready(written) = Pin::new(&mut *stream).poll_write(cx, output) {
                    return Poll::Ready(written.map(IoProgress::Out));
                }
                let Some(space) = space.filter(|space| *space > 0) else { return Poll::Pending };
                let mut space = (&mut input.buffer).limit(space);
                pin!(stream.read_buf(&mut space)).poll(cx).map_ok(IoProgress::In)
            });
            // The budget sends no notification when memory is released, so poll it.
            let again = if space.is_none() { BUDGET_POLL_INTERVAL } else { Duration::ZERO };
            if let Some(progress) = within(again, progress).await {
                return progress;
            }
        }
    }

    /// The size of the next read from a client with unsent replies. Read-ahead is limited to the
    /// size of one request and by the budget; beyond that the client gets TCP backpressure. `None`
    /// if the budget is exhausted.
    fn read_ahead_bytes(&mut self) -> Option<usize> {
        let max = self.shared.config.limits.request_bytes;
        let max = max.saturating_sub(self.input.buffer.len());
        if self.half_closed || self.unauthenticated_since.is_some() || max == 0 {
            return Some(0);
        }
        self.input.reserve(0);
        let next = max.min(READ_BYTES_MAX);
        self.charge.set_ahead(self.input.held() + next + self.other_bytes).then_some(next)
    }

    /// Queues a final reply, which is written after all others when the connection closes.
    pub(super) fn queue_final_reply(&mut self, reply: &Reply, protocol: Protocol) {
        reply.encode(protocol, &mut self.output);
    }

    /// Sends the remaining replies, half-closes the socket, and briefly discards further input.
    pub(super) async fn linger(&mut self) {
        let max = self.shared.config.output_stall_max;
        let flushed = within(max, async {
            while !self.output.is_empty() {
                self.input.clear(); // let the client finish sending, so that it starts reading
                self.exchange().await?;
            }
            Ok::<(), End>(())
        });
        let flushed = matches!(flushed.await, Some(Ok(())));
        self.input.clear();
        self.output = BytesMut::new();
        let _ = self.charge.set(0); // always granted
        if flushed && self.refused_large && self.stream.shutdown().await.is_ok() {
            let (mut rest, mut sink) =
                ((&mut self.stream).take(LARGE_LINGER_BYTES_MAX), tokio::io::sink());
            let _ = within(LARGE_LINGER_MAX, tokio::io::copy(&mut rest, &mut sink)).await;
        } else if flushed {
            linger(&mut self.stream).await;
        }
    }
}

/// Half-closes a stream and drains its input. Closing a socket with unread input resets it, and the
/// client would lose the error that explains why.
pub(super) async fn linger<S: AsyncRead + AsyncWrite + Unpin>(stream: &mut S) {
    let drain = async {
        stream.shutdown().await?;
        let mut scratch = vec![0u8; READ_BYTES_MIN];
        let mut left = LINGER_BYTES_MAX;
        while left > 0 {
            let read = stream.read(&mut scratch).await?;
            if read == 0 {
                break;
            }
            left = left.saturating_sub(read);
        }
        io::Result::Ok(())
    };
    // The connection is closed whatever the result.
    let _ = tokio::time::timeout(LINGER_MAX, drain).await;
}

/// Runs `work` with the timeout `max`; zero means no timeout.
async fn within<T>(max: Duration, work: impl Future<Output = T>) -> Option<T> {
    let mut work = std::pin::pin!(work);
    if max.is_zero() {
        return Some(work.await);
    }
    // Most writes complete immediately, and need no timer.
    match futures::poll!(work.as_mut()) {
        Poll::Ready(done) => Some(done),
        Poll::Pending => tokio::time::timeout(max, work).await.ok(),
    }
}
