//! Executes one batch of a connection's requests and produces the replies in order.
//!
//! Connection-local commands are answered immediately; consecutive data commands are collected into
//! a sub-batch for the `Backend`. A sub-batch ends where a command changes the session state passed
//! to the backend. A command that spans all groups, or that may block, forms its own sub-batch.
//! Earlier replies are flushed before blocking, and the socket is monitored while blocked.
//! Invariant: reply i answers request i, whichever component produced it.

mod admin;
mod deferred;
mod deletions;
mod forwarding;
mod provisional;
mod pushes;
mod regions;
mod replies;
mod search;
mod transactions;

pub(crate) use deletions::{deletes_in_bulk, describe_deletion};
pub(super) use replies::Answer;

use super::backend::{ClientPort, SessionView};
use super::batch_limits::{BatchLimits, Executed, out_of_memory};
use super::blocked::{BlockedClient, Ended};
use super::deadline::{Deadline, within_deadline};
use super::forwarding::{Past, needs_home};
use super::local;
use super::releases::Releases;
use super::scripting;
use super::session::{Session, Silence};
use super::socket::{ClientSocket, End};
use super::transaction::Closed;
use bytes::Bytes;
use flotilla_eval::StreamWait;
use flotilla_protocol::command::{Command, CommandError, Family, Id, Place, is_container};
use flotilla_protocol::resp::Reply;
use provisional::ProvisionalReplies;
use replies::Slot;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::sync::CancellationToken;

/// The most commands that a connection has in flight.
pub const COMMANDS_MAX: usize = 1024;
/// Reply bytes that are buffered before a write. A client that requests large values without
/// reading them gets socket backpressure, and pins little more memory than this.
const GATHERED_BYTES: usize = 1024 * 1024;
/// The size of a connection's first sub-batch. Its reply sizes are still unknown, and each could be
/// a value of the largest size.
const FIRST_SUB_BATCH: usize = 8;
/// The most command bytes that a connection has in flight. A single command may exceed it.
pub const BATCH_BYTES_MAX: usize = 16 * 1024 * 1024;
/// How long a read waits for memory before it is refused.
const MEMORY_WAIT_MAX: Duration = Duration::from_secs(5);

/// The result of a batch.
pub(super) struct Done {
    /// The replies that have not been written yet.
    pub(super) answers: Vec<Answer>,
    /// The size of `answers`.
    pub(super) reply_bytes: usize,
    /// The replies wait in the socket instead.
    pub(super) is_held: bool,
    /// Why the connection must close after these replies, if it was lost or closed during a wait.
    pub(super) end: Option<End>,
}

/// A batch that is being executed.
pub(super) struct Batch<'s, S> {
    session: &'s mut Session,
    socket: &'s mut ClientSocket<S>,
    stop: &'s CancellationToken,
    end: Option<End>,
    started: Instant,
    /// Since when the client has had no reply: the reply deadline counts from here.
    unanswered_since: Instant,
    /// How long after `started` the latest replies were complete.
    answered_after: Duration,
    slots: Vec<Slot>,
    sub_batch: Vec<Command>,
    answers: Vec<Answer>,
    reply_bytes: usize,
    /// A later request of the batch adds a subscription, which must not wait for other nodes.
    subscribes_later: bool,
    /// Further requests of the batch follow the current one.
    has_more: bool,
    /// The batch has one request.
    is_single: bool,
    provisional: ProvisionalReplies,
    /// The transaction of each EXEC in the sub-batch.
    deferred: VecDeque<Closed>,
    /// See [`HomeRequest::deleter`](super::forwarding::HomeRequest::deleter).
    deleter: Option<String>,
    has_written: bool,
}

/// A connection's sub-batch size. It shrinks when replies are large.
#[derive(Debug)]
pub(super) struct SubBatchSize(usize);

impl Default for SubBatchSize {
    fn default() -> SubBatchSize {
        SubBatchSize(FIRST_SUB_BATCH)
    }
}

impl SubBatchSize {
    /// Adapts the size after the replies to `commands` commands took `bytes` bytes.
    fn note(&mut self, commands: usize, bytes: usize) {
        self.0 = match bytes {
            bytes if bytes > GATHERED_BYTES => (commands * GATHERED_BYTES / bytes).max(1),
            _ if commands >= self.0 => (self.0 * 2).min(COMMANDS_MAX),
            _ => self.0,
        };
    }
}

impl<'s, S: AsyncRead + AsyncWrite + Unpin> Batch<'s, S> {
    pub(super) fn new(
        session: &'s mut Session,
        socket: &'s mut ClientSocket<S>,
        stop: &'s CancellationToken,
    ) -> Batch<'s, S> {
        let started = Instant::now();
        Batch {
            session,
            socket,
            stop,
            end: None,
            started,
            unanswered_since: started,
            answered_after: Duration::ZERO,
            slots: Vec::new(),
            sub_batch: Vec::new(),
            answers: Vec::new(),
            reply_bytes: 0,
            subscribes_later: false,
            has_more: false,
            is_single: false,
            provisional: ProvisionalReplies::default(),
            deferred: VecDeque::new(),
            deleter: None,
            has_written: false,
        }
    }

    /// Executes requests until one closes the connection, or the client disconnects while blocked.
    pub(super) async fn execute(mut self, requests: Vec<Vec<Bytes>>) -> Done {
        let last_subscription = requests.iter().rposition(|words| pushes::subscribes(words));
        let count = requests.len();
        self.is_single = count == 1;
        self.slots = Vec::with_capacity(count);
        self.sub_batch = Vec::with_capacity(count);
        self.answers = Vec::with_capacity(count);
        for (at, request) in requests.into_iter().enumerate() {
            self.has_more = at + 1 < count;
            self.subscribes_later = last_subscription.is_some_and(|last| at < last);
            self.request(request).await;
            if self.session.closing || self.end.is_some() {
                break; // requests after QUIT are not executed
            }
            // Transactions and local commands can have large replies too.
            if !self.may_gather(GATHERED_BYTES.max(self.socket.batch_bytes)) {
                self.flush().await;
                self.write_answered().await;
                if self.end.is_some() {
                    break;
                }
            }
        }
        self.flush().await;
        if self.session.pushes.is_some() {
            Box::pin(self.end_with_pushes()).await;
        }
        let is_held = self.hold_answers();
        self.await_releases().await;
        self.socket.batch_bytes = 0;
        if self.has_written && !self.session.overlaps && !self.session.is_forwarding() {
            self.session.overlaps = self.socket.has_input().await;
        }
        self.hold();
        Done { answers: self.answers, reply_bytes: self.reply_bytes, is_held, end: self.end }
    }

    async fn request(&mut self, request: Vec<Bytes>) {
        if is_http(&request) {
            // Probably cross-protocol scripting from a web page: close without a reply.
            tracing::warn!(client = self.session.record.id, "closed a client that speaks HTTP");
            self.session.closing = true;
            return;
        }
        let exec = request.first().is_some_and(|name| name.eq_ignore_ascii_case(b"exec"));
        let command = match self.check(request) {
            Ok(command) => command,
            Err(reply) => return self.refuse(exec, reply),
        };
        if self.socket.has_held()
            && (!provisional::may_overlap(&command) || self.session.shared.pause.may_be_on())
        {
            self.socket.await_held().await;
        }
        if self.session.pushes.is_some() {
            return Box::pin(self.request_with_pushes(command)).await;
        }
        self.dispatch(command).await
    }

    /// Answers a request that is not executed. An open transaction fails with it.
    fn refuse(&mut self, is_exec: bool, reply: Reply) {
        self.session.shared.stats.refused(&self.session.record, &reply);
        let reply = self.session.transaction.refused(is_exec, reply);
        self.session.shared.stats.error(&reply);
        self.answer(reply)
    }

    /// Executes, queues or collects a command that the client may send.
    async fn dispatch(&mut self, mut command: Command) {
        if self.session.shared.pause.may_be_on()
            && !self.session.is_sentinel()
            && !Box::pin(self.wait_while_paused(&command)).await
        {
            return;
        }
        if self.session.shared.monitors.any() {
            self.show_request(&command);
        }
        if command.spec.place == Place::Transaction {
            return self.transaction(command).await;
        }
        if self.session.transaction.is_open() && !matches!(command.spec.id, Id::Quit | Id::Reset) {
            return self.queue(command);
        }
        if scripting::is_scripting(&command) {
            let spec = command.spec;
            let container = is_container(spec.id).then(|| command.clone());
            command = match scripting::prepare(self.session, command).await {
                Ok(prepared) => prepared,
                Err(reply) => {
                    container.inspect(|command| self.audit(command, &reply));
                    self.session.shared.stats.answered(spec, &reply, self.started.elapsed());
                    return self.answer(reply);
                }
            };
        }
        if local::answers(&command) {
            if pushes::is_push_command(&command) {
                return Box::pin(self.push_command(command)).await;
            }
            return self.local(command).await;
        }
        if command.may_block() {
            match StreamWait::without_block(&command) {
                Some(history) => command = history,
                None => return self.blocking(command).await,
            }
        }
        // A whole-keyspace command must see all earlier writes and no later one, so it gets its own
        // sub-batch.
        let alone = command.spans_groups();
        if alone || self.changes_forwarding(&command) || deletions::deletes_many_keys(&command) {
            self.flush().await;
            if self.end.is_some() {
                return;
            }
            if let Err(reply) = self.session.resolve_database(&mut command) {
                return self.refuse(false, reply);
            }
            self.session.written.note_targets(&command);
            if command.spec.family == Family::Search {
                return Box::pin(self.search(command)).await;
            }
            if deletes_in_bulk(&command) {
                Box::pin(self.note_deletion(&command)).await;
            }
            if command.is_clean() {
                self.note_write(); // its container counts as a read
            }
            if alone && local::cluster::is_for_first_master(self.session, &command) {
                return Box::pin(self.answer_at_first_master(command)).await;
            }
        }
        let silent = self.silent();
        self.slots.push(Slot::Pending { spec: command.spec, silent });
        self.sub_batch.push(command);
        if alone {
            self.flush().await;
        }
    }

    fn check(&mut self, request: Vec<Bytes>) -> Result<Command, Reply> {
        if self.session.is_sentinel() {
            return local::sentinel_port::admit(self.session, request);
        }
        let command = Command::parse(request).map_err(|error: CommandError| error.reply())?;
        if self.session.hides(command.spec.id) {
            return Err(CommandError::unknown(&command.args).reply());
        }
        let name = local::display_name(&command);
        self.session.record.begin(name);
        self.session.authorize(&command)?;
        self.session.check_region(&command)?;
        self.session.sample(name, &command);
        Ok(command)
    }

    async fn local(&mut self, command: Command) {
        let (spec, is_admin) = (command.spec, admin::is_admin(&command));
        if changes_view(spec.id) || is_admin {
            self.flush().await;
        }
        if self.session.silence == Silence::Next {
            self.session.silence = Silence::This;
        }
        let (began, deletion) =
            (Instant::now(), local::acl::effective_deletion(self.session, &command));
        let reply = match is_admin {
            true => Box::pin(self.admin(&command)).await,
            false if local::acl::edits(&command) => {
                Some(Box::pin(local::acl::edit(self.session, &command)).await)
            }
            false => Some(local::execute(self.session, &command)),
        };
        let Some(reply) = reply else { return };
        self.audit(deletion.as_ref().unwrap_or(&command), &reply);
        let reply = self.admit(reply, false);
        let now = Instant::now();
        self.session.shared.stats.answered(spec, &reply, now - self.started);
        self.timed(std::slice::from_ref(&command), now - began.max(self.started));
        // Use the mode after the command: CLIENT REPLY OFF and SKIP get no reply, and ON always
        // does.
        let silent = self.session.silence != Silence::Off;
        if self.session.silence == Silence::This {
            self.session.silence = Silence::Off;
        }
        self.done(reply, silent)
    }

    /// Executes a blocking command outside MULTI.
    async fn blocking(&mut self, mut command: Command) {
        self.flush().await;
        if self.end.is_some() {
            return;
        }
        let (spec, silent) = (command.spec, self.silent());
        let resolving = StreamWait::resolving(&command);
        let resolves = resolving.is_some();
        let first = resolving.unwrap_or_else(|| command.clone());
        let mut reply = self.execute_sub_batch(vec![first], None).await.replies.pop();
        if resolves {
            reply = reply.map(|reply| StreamWait::resolve(&mut command, reply));
        }
        let took = self.started.elapsed();
        self.timed_until(std::slice::from_ref(&command), took);
        if reply.as_ref().is_some_and(must_block) {
            reply = self.wait(command).await.map(|reply| self.admit(reply, true));
            self.started = Instant::now(); // time spent blocked is not latency
            self.unanswered_since = self.started;
            self.answered_after = Duration::ZERO;
        }
        let Some(reply) = reply else { return };
        self.session.shared.stats.answered(spec, &reply, took);
        self.session.note_reply(&reply);
        // No earlier reply is pending. A popped element is delivered even if the connection is
        // closing.
        self.reply_bytes += reply.size();
        let protocol = self.session.protocol;
        self.answers.push(Answer { reply: (!silent).then_some(reply), protocol });
    }

    /// Blocks after the command's first attempt found nothing. `None` if the connection ends.
    async fn wait(&mut self, command: Command) -> Option<Reply> {
        self.write_answered().await;
        if self.end.is_some() {
            return None;
        }
        let queued = self.session.transaction.bytes();
        let view = match self.session.view() {
            Ok(view) => view,
            Err(reply) => return Some(reply),
        };
        let (shared, record) = (self.session.shared.clone(), self.session.record.clone());
        record.update(|state| state.command = command.spec.name);
        let blocked = BlockedClient::begin(shared.clone(), record.clone());
        let mut served = match self.session.is_forwarding() && needs_home(&command) {
            true => {
                self.session.forwarded.past = Past::Written;
                shared.forwarder().clone().wait_for_home(view, command.clone(), blocked)
            }
            false => shared.backend.clone().wait(view, command.clone(), blocked),
        };
        let (mut users, mut denial) = (shared.users.watch(), None);
        users.mark_changed(); // they may have changed since the command was authorized
        while self.end.is_none() && denial.is_none() {
            tokio::select! {
                biased; // nothing is begun for a client that has disconnected or lost its rights
                end = self.socket.watch(queued, self.stop) => self.end = Some(end),
                Ok(()) = users.changed() => denial = self.session.authorize(&command).err(),
                reply = &mut served => return reply,
                () = record.mailbox.ready() => {
                    let pushed = Box::pin(self.write_pushes()).await;
                    self.end = pushed.and(self.session.check_home_while_blocked(&command)).err();
                }
            }
        }
        // A pop that has already started completes, and its reply is still sent.
        record.end_wait(Ended::Gone);
        let reply = served.await.filter(|_| denial.is_none() || command.spec.is_write());
        reply.or(denial.filter(|_| !self.session.closing))
    }

    fn deadline(&self) -> Option<Deadline> {
        let length =
            self.session.shared.reply_deadline.filter(|_| !self.session.presence.has_closed())?;
        Some(Deadline::after(self.unanswered_since, length))
    }

    /// Records a write in flight, so that a stopping node waits until the client has its reply.
    fn note_write(&mut self) {
        self.has_written = true;
        self.session.written.note();
        self.session.record.update(|state| state.reply_pending = true);
    }

    /// Executes the sub-batch and puts all replies so far in order. Nothing more is executed once
    /// the connection ends.
    async fn flush(&mut self) {
        let mut sub_batch = VecDeque::from(std::mem::take(&mut self.sub_batch));
        let mut slots = std::mem::take(&mut self.slots).into_iter();
        while slots.len() > 0 && self.end.is_none() {
            let mut size = self.session.sub_batch_size.0;
            if self.session.is_forwarding() {
                size = forwarding::part_size(&sub_batch, size);
            }
            let Executed { mut replies, postponed, commands: executed } =
                if self.deferred.is_empty() || self.session.is_forwarding() {
                    let part = take_part(&mut sub_batch, size);
                    self.execute_sub_batch(part, Some(!sub_batch.is_empty())).await
                } else {
                    Box::pin(self.execute_with_deferred(&mut sub_batch, size)).await
                };
            if !postponed.is_empty() {
                self.session.sub_batch_size = SubBatchSize(replies.len().max(1));
                let mut postponed = postponed.into_iter();
                if replies.is_empty()
                    && let Some(first) = postponed.next()
                {
                    replies.push(Box::pin(self.read_alone(first)).await);
                }
                postponed.rev().for_each(|command| sub_batch.push_front(command));
                self.socket.replies.take_wanted();
            }
            let (commands, last) = (replies.len(), sub_batch.is_empty());
            let bytes = self.put_in_order(&mut slots, replies, &executed, last);
            self.session.sub_batch_size.note(commands, bytes);
            if !self.may_gather(GATHERED_BYTES) && !last {
                self.write_answered().await;
                // A client can put off the rest of its pipeline by not reading.
                let rest = sub_batch.iter().chain(self.deferred.iter().flat_map(Closed::for_group));
                if self.end.is_none() && self.session.is_revoked(rest) {
                    self.end = Some(End::Because("killed"));
                }
            }
        }
    }

    /// Repeats a postponed read once there is memory for its reply. The connection holds no reply
    /// while it waits, so waiting connections cannot block each other.
    async fn read_alone(&mut self, mut command: Command) -> Reply {
        self.write_answered().await;
        let until = Instant::now() + MEMORY_WAIT_MAX;
        let until = self.deadline().map_or(until, |deadline| until.min(deadline.last_attempt));
        let memory = self.socket.replies.clone();
        while self.end.is_none() {
            memory.release();
            let reserved =
                self.stop.run_until_cancelled(memory.reserve(memory.take_wanted(), until));
            if reserved.await == Some(false) {
                break;
            }
            let Executed { mut replies, mut postponed, .. } =
                self.execute_sub_batch(vec![command], None).await;
            match (replies.pop(), postponed.pop()) {
                (Some(reply), _) => return reply,
                (None, Some(again)) if !self.stop.is_cancelled() => command = again,
                (None, _) => break,
            }
        }
        out_of_memory()
    }

    /// `is_followed` says whether more of the sub-batch follows. With `None` the replies are final,
    /// and otherwise the caller must pass them to [`ProvisionalReplies::note_reply`].
    async fn execute_sub_batch(
        &mut self,
        sub_batch: Vec<Command>,
        is_followed: Option<bool>,
    ) -> Executed {
        if sub_batch.is_empty() {
            return Executed { replies: Vec::new(), postponed: Vec::new(), commands: Vec::new() };
        }
        let view = match self.session.view() {
            Ok(view) => view,
            Err(reply) => return self.refuse_part(&sub_batch, reply),
        };
        if self.session.is_forwarding() && needs_home(&sub_batch[0]) {
            Box::pin(self.forward_writes(view, sub_batch)).await
        } else if self.session.is_forwarding() && !self.reads_locally(view) {
            Box::pin(self.read_from_source(view, sub_batch)).await
        } else {
            self.execute_here(view, sub_batch, is_followed).await
        }
    }

    async fn execute_here(
        &mut self,
        view: SessionView,
        sub_batch: Vec<Command>,
        is_followed: Option<bool>,
    ) -> Executed {
        let commands = sub_batch.len();
        let view = view_for(view, &sub_batch[0]);
        let writes = sub_batch.iter().any(|command| command.spec.is_write());
        if writes {
            self.note_write();
            self.session.written.note_changes(&sub_batch);
        }
        if writes && self.session.unreleased.expects_any() {
            for waking in sub_batch.iter().filter(|command| command.spec.may_wake()) {
                self.await_expected(view.namespace, waking.first_key(), false).await;
            }
        }
        let is_provisional = writes
            && is_followed.is_some_and(|is_followed| self.wants_provisional(is_followed))
            && !self.session.is_forwarding()
            && !sub_batch[0].spans_groups();
        let releases = is_provisional.then(Arc::<Releases>::default);
        let memory = Some(self.socket.replies.clone());
        let mut limits =
            BatchLimits::new(&sub_batch, view.reply_bytes_max, memory, self.deadline());
        limits.presence = writes.then(|| self.session.presence.clone());
        limits.releases.clone_from(&releases);
        let executing = self.session.shared.backend.clone().execute_within(view, sub_batch, limits);
        let executed = self.watching(executing, self.is_single).await;
        let handled = executed.replies.len() + executed.postponed.len();
        assert_eq!(handled, commands, "the backend answers or postpones each command once");
        if let Some(releases) = releases {
            self.await_collected(releases, &executed.commands);
        }
        executed
    }

    /// Waits for commands, writes held replies, and watches the socket once the backend wants to
    /// know when the client closes it. `is_last` says that they are the batch's one last request.
    async fn watching<T>(&mut self, executing: impl Future<Output = T>, is_last: bool) -> T {
        let (presence, mut executing) = (&self.session.presence, std::pin::pin!(executing));
        let unwatched = poll_fn(|cx| {
            let _ = self.socket.poll_held(cx);
            match executing.as_mut().poll(cx) {
                Poll::Pending if presence.is_asked() => Poll::Ready(None),
                polled => polled.map(Some),
            }
        });
        match unwatched.await {
            Some(executed) => executed,
            None => Box::pin(self.watch_client(executing, is_last)).await,
        }
    }

    async fn watch_client<T>(
        &mut self,
        mut executing: impl Future<Output = T> + Unpin,
        is_last: bool,
    ) -> T {
        let presence = self.session.presence.clone();
        presence.watch(&self.session.login.account().name, self.started);
        let since = Instant::now();
        let executed = tokio::select! {
            biased; // the backend must not take a closed connection for an open one
            () = self.socket.await_close() => {
                presence.note_close(since.elapsed(), is_last && self.socket.input.buffer.is_empty());
                executing.await
            }
            executed = &mut executing => executed,
        };
        presence.unwatch();
        executed
    }
}

/// Takes up to `size` commands from the front.
fn take_part(sub_batch: &mut VecDeque<Command>, size: usize) -> Vec<Command> {
    match size < sub_batch.len() {
        true => sub_batch.drain(..size).collect(),
        false => std::mem::take(sub_batch).into(),
    }
}

/// Cluster clients send PUBLISH to any node and expect no redirection, so it is forwarded.
fn view_for(view: SessionView, command: &Command) -> SessionView {
    if command.spec.id == Id::Publish {
        SessionView { door: ClientPort::Plain, ..view }
    } else {
        view
    }
}

/// Whether a blocking command found no data or no leader. It blocks in both cases, so that a
/// disconnect is noticed while it waits.
fn must_block(reply: &Reply) -> bool {
    matches!(reply, Reply::Null | Reply::NullArray) || reply.is_try_again()
}

/// Whether a command changes the session state passed to the backend, or the encoding of replies.
fn changes_view(id: Id) -> bool {
    matches!(id, Id::Select | Id::Readonly | Id::Readwrite | Id::Hello | Id::Reset | Id::Quit)
        || matches!(id, Id::Auth | Id::Acl)
}

fn is_http(request: &[Bytes]) -> bool {
    request.first().is_some_and(|name| {
        name.eq_ignore_ascii_case(b"post") || name.eq_ignore_ascii_case(b"host:")
    })
}
