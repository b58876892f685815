//! The loop of one connection: read requests, execute them, write the replies.

use super::batch::{BATCH_BYTES_MAX, Batch, COMMANDS_MAX};
use super::memory::Charge;
use super::session::Session;
use super::socket::{ClientSocket, End, UNREAD_BYTES_MAX};
use bytes::Bytes;
use flotilla_protocol::command::lookup;
use flotilla_protocol::resp::{ProtocolError, Reply, RequestReader};
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::sync::CancellationToken;

/// A connection yields after this many reads and batches. Otherwise a client whose socket is never
/// empty would monopolize its thread: Tokio's cooperative budget does not apply on the executor
/// that commands share with Raft.
const YIELD_STEPS: usize = 128;
/// Clients and networks split a pipeline into pieces of at least this size.
const PIECE_BYTES_MIN: usize = 1024;
/// How long the forwarding port waits for the next piece, and how often.
const PIECE_WAIT: Duration = Duration::from_millis(1);
const PIECE_WAITS_MAX: usize = 4;

/// Serves one client until either side closes the connection.
pub(super) async fn serve<S>(stream: S, session: Session, charge: Charge, stop: CancellationToken)
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    session.record.stop_by(&stop);
    let reader = RequestReader::new(session.shared.config.limits);
    let shared = &session.shared;
    session.record.mailbox.open(shared.budget.clone(), shared.config.output_bytes_max);
    let socket = ClientSocket::new(stream, session.shared.clone(), session.record.clone(), charge);
    let mut connection = Connection { socket, session, reader };
    connection.publish_session_state();
    let end = connection.run(&stop).await;
    connection.session.record.has_ended.store(true, Ordering::Relaxed);
    if let End::Because(reason) = end {
        let session = &connection.session;
        let reason = session.record.closed_for().unwrap_or(reason);
        session.shared.stats.close(reason);
        let (id, peer) = (session.record.id, &session.record.peer);
        tracing::info!(client = id, %peer, reason, "closed a client");
    }
    connection.session.pushes = None;
    if !matches!(end, End::Gone) {
        connection.socket.linger().await;
    }
}

struct Connection<S> {
    socket: ClientSocket<S>,
    session: Session,
    reader: RequestReader,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    async fn run(&mut self, stop: &CancellationToken) -> End {
        let mut steps = 0;
        loop {
            steps = (steps + 1) % YIELD_STEPS;
            if steps == 0 {
                tokio::task::yield_now().await;
            }
            if let Err(end) = self.step(stop).await {
                return Box::pin(self.finish(end)).await;
            }
        }
    }

    /// Answers what has been executed, also to a client that has only closed its sending side.
    async fn finish(&mut self, end: End) -> End {
        if self.socket.has_held() && self.socket.write(Vec::new(), 0).await.is_err() {
            return End::Gone;
        }
        let End::Full = end else { return end };
        self.queue_final_reply(&Reply::error(
            "ERR this node's clients together have reached clients_memory_max: \
             closing this connection",
        ));
        End::Because("memory")
    }

    /// Executes one batch from the input buffer, or reads more input if it has no complete request.
    async fn step(&mut self, stop: &CancellationToken) -> Result<(), End> {
        if self.session.record.mailbox.is_ready() {
            Box::pin(Batch::new(&mut self.session, &mut self.socket, stop).write_pushes()).await?;
        }
        self.session.check_home()?;
        let mut requests = Vec::new();
        let mut error = self.take_batch(&mut requests).err();
        if self.session.is_forwarding() && error.is_none() && self.may_be_cut_short(&requests) {
            error = Box::pin(self.complete_pipeline(&mut requests)).await.err();
        }
        if requests.is_empty() && error.is_none() {
            let queued = self.session.transaction.bytes();
            return self.socket.read(self.reader.needed(), queued, stop).await;
        }
        self.note();
        let request_bytes = self.socket.batch_bytes;
        let done = Batch::new(&mut self.session, &mut self.socket, stop).execute(requests).await;
        self.publish_session_state();
        // If the client is not reading, buffer whichever is smaller: its replies or its further
        // requests. Buffer nothing for an unauthenticated client.
        let authenticated = self.session.authenticated;
        let left =
            if authenticated && done.reply_bytes < request_bytes { UNREAD_BYTES_MAX } else { 0 };
        if !done.is_held || error.is_some() {
            self.socket.write(done.answers, left).await?;
        }
        if let Some(end) = done.end {
            return Err(end);
        }
        if self.session.closing {
            return Err(End::Closing);
        }
        if let Some(error) = error {
            self.socket.refused_large = error.is_too_large() && self.session.authenticated;
            let reply = error.reply();
            self.session.shared.stats.error(&reply);
            self.queue_final_reply(&reply);
            return Err(End::Because("protocol"));
        }
        if stop.is_cancelled() {
            return Err(End::Because("shutdown"));
        }
        Ok(())
    }

    /// Passes the session's authentication and subscription state to the parser and the socket.
    fn publish_session_state(&mut self) {
        self.reader.set_authenticated(self.session.authenticated);
        self.socket.set_authenticated(self.session.authenticated);
        let pushes = self.session.pushes.as_ref();
        self.socket.is_listening =
            pushes.is_some_and(|all| all.is_subscriber() || all.is_monitor());
    }

    /// Parses complete requests from the buffer, and returns any protocol error that follows them.
    fn take_batch(&mut self, requests: &mut Vec<Vec<Bytes>>) -> Result<(), ProtocolError> {
        let bytes = &mut self.socket.batch_bytes;
        // Before authentication, parse one request at a time: AUTH raises the size limit of the
        // next.
        let count_max = if self.session.authenticated { COMMANDS_MAX } else { 1 };
        while requests.len() < count_max && *bytes < BATCH_BYTES_MAX {
            let Some(args) = self.reader.next(&mut self.socket.input.buffer)? else { break };
            *bytes += args.iter().map(|arg| arg.len() + size_of::<Bytes>()).sum::<usize>();
            requests.push(args);
        }
        Ok(())
    }

    /// Whether these requests go to another cluster, and may be only the start of a pipeline.
    fn may_be_cut_short(&self, requests: &[Vec<Bytes>]) -> bool {
        let mut specs = requests.iter().filter_map(|words| lookup(words.first()?));
        (PIECE_BYTES_MIN..BATCH_BYTES_MAX).contains(&self.socket.batch_bytes)
            && requests.len() < COMMANDS_MAX
            && (requests.len() > 1 || !self.socket.input.buffer.is_empty())
            && self.session.shared.departures.includes(&self.session.namespace)
            && specs.any(|spec| spec.is_write())
    }

    /// Adds the requests that follow within moments, which would otherwise cost a round trip.
    async fn complete_pipeline(
        &mut self,
        requests: &mut Vec<Vec<Bytes>>,
    ) -> Result<(), ProtocolError> {
        for _ in 0..PIECE_WAITS_MAX {
            let before = self.socket.input.buffer.len();
            // This buffers input. The next read reports a close again.
            let _ = tokio::time::timeout(PIECE_WAIT, self.socket.await_close()).await;
            let has_grown = self.socket.input.buffer.len() > before;
            self.take_batch(requests)?;
            if !has_grown || !self.may_be_cut_short(requests) {
                break;
            }
        }
        Ok(())
    }

    /// Updates the state shown by CLIENT LIST. The command name is set later, when it is parsed.
    fn note(&self) {
        let input_bytes = self.socket.input.buffer.len();
        let unread = self.socket.has_unread();
        self.session.record.update(|state| {
            state.reply_pending &= unread;
            state.script = None;
            state.active = std::time::Instant::now();
            state.input_bytes = input_bytes;
        });
    }

    fn queue_final_reply(&mut self, reply: &Reply) {
        self.socket.queue_final_reply(reply, self.session.protocol);
    }
}
