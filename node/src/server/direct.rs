//! Executes commands for callers without a RESP connection: the typed key-value layer.
//!
//! Each [`Call`] is a short-lived client session. It has the same login, ACL checks, limits, pause,
//! statistics, slow log and `MONITOR` output as a connection of the plain port, and a stopping
//! server waits for it likewise.

use super::backend::{ClientPort, SessionView};
use super::batch_limits::{BatchLimits, Executed, out_of_memory};
use super::clients::Registration;
use super::deadline::Deadline;
use super::listener::{ConnectionPermit, Shared};
use super::local::display_name;
use super::login::selected_by;
use super::memory::{Budget, Charge, FREE_BYTES, ReplyMemory};
use super::session::{DEFAULT_NAMESPACE, Session};
use bytes::Bytes;
use flotilla_base::threads::Workers;
use flotilla_group::messages::transaction::Transaction;
use flotilla_protocol::acl::namespace_named;
use flotilla_protocol::command::Command;
use flotilla_protocol::resp::Reply;
use flotilla_topology::api::{Event, EventCaller, EventKind};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

/// How long a read waits for memory before it is refused.
const MEMORY_WAIT_MAX: Duration = Duration::from_secs(5);

/// How a caller logs in.
#[derive(Clone)]
pub(crate) enum Credentials {
    /// The program that started the node, which needs no login and has all rights.
    Owner,
    /// The user `default`, if that needs no password.
    Anonymous,
    Password {
        user: Bytes,
        password: Bytes,
    },
}

/// The identity and namespace of a caller.
#[derive(Clone)]
pub(crate) struct Caller {
    pub(crate) credentials: Credentials,
    /// As the argument of `SELECT`; `None` for the user's default namespace.
    pub(crate) namespace: Option<Bytes>,
    /// The addresses in `CLIENT LIST`, `ACL LOG`, `SLOWLOG` and `MONITOR`.
    pub(crate) peer: String,
    pub(crate) local: String,
}

/// Opens calls on a server.
#[derive(Clone)]
pub(crate) struct Direct {
    pub(super) shared: Arc<Shared>,
    pub(super) stop: CancellationToken,
    pub(super) tasks: TaskTracker,
    pub(super) workers: Workers,
}

/// One of the `limits.connections_max` connections, until it is dropped.
pub(crate) struct ConnectionSlot {
    _permit: ConnectionPermit,
}

/// Bytes that count towards `limits.clients_memory_max`, until it is dropped.
pub(crate) struct ClientMemory(Charge);

impl ClientMemory {
    pub(crate) fn new(budget: Arc<Budget>) -> ClientMemory {
        ClientMemory(Charge::new(budget))
    }

    /// Holds this many bytes from now on. False if the budget does not allow it.
    #[must_use]
    pub(crate) fn resize(&mut self, bytes: usize) -> bool {
        self.0.set(bytes)
    }

    /// Like `resize`, but may exceed the budget unless another holder already does.
    #[must_use]
    pub(crate) fn overdraw(&mut self, bytes: usize) -> bool {
        self.0.force(FREE_BYTES + 1);
        let is_first = self.0.is_within_budget();
        self.0.force(if is_first { bytes } else { 0 });
        is_first
    }
}

impl Direct {
    /// Where calls must be executed.
    pub(crate) fn workers(&self) -> &Workers {
        &self.workers
    }

    /// The memory that all clients share.
    pub(crate) fn budget(&self) -> Arc<Budget> {
        self.shared.budget.clone()
    }

    /// Counts a connection of another port as a client; `None` if there are too many.
    pub(crate) fn connect(&self) -> Option<ConnectionSlot> {
        let permit = ConnectionPermit::take(&self.shared, ClientPort::Plain);
        if permit.is_none() {
            self.shared.stats.reject();
        }
        permit.map(|permit| ConnectionSlot { _permit: permit })
    }

    /// Makes a shutdown wait for a write of another cluster, or says why none may start.
    pub(crate) fn track_write(&self) -> Result<TaskTrackerToken, &'static str> {
        let tracked = self.tasks.token();
        if self.stop.is_cancelled() {
            Err("its nodes are stopping")
        } else if self.shared.pause.may_be_on() && self.shared.pause.holds(true).is_some() {
            Err("CLIENT PAUSE holds its writes")
        } else {
            Ok(tracked)
        }
    }

    /// Logs in and selects the namespace. The error is a reply, as in all methods of [`Call`].
    pub(crate) fn open(&self, caller: &Caller) -> Result<Call, Reply> {
        // In this order, a shutdown either refuses the call or waits for it.
        let tracked = self.tasks.token();
        if self.stop.is_cancelled() {
            return Err(stopping());
        }
        let shared = &self.shared;
        let entered =
            shared.clients.enter(ClientPort::Plain, caller.peer.clone(), caller.local.clone());
        let mut call = Call {
            session: Session::new(shared.clone(), entered.record.clone()),
            is_owner: matches!(caller.credentials, Credentials::Owner),
            request: Charge::new(shared.budget.clone()),
            replies: ReplyMemory::new(shared.budget.clone()),
            started: Instant::now(),
            cancel: self.stop.child_token(),
            _entered: entered,
            _tracked: tracked,
        };
        call.log_in(&caller.credentials)?;
        if let Some(namespace) = &caller.namespace {
            call.select(namespace)?;
        }
        Ok(call)
    }
}

/// The session of one call.
pub(crate) struct Call {
    session: Session,
    is_owner: bool,
    request: Charge,
    replies: Arc<ReplyMemory>,
    started: Instant,
    cancel: CancellationToken,
    _entered: Registration,
    _tracked: TaskTrackerToken,
}

impl Call {
    fn log_in(&mut self, credentials: &Credentials) -> Result<(), Reply> {
        match credentials {
            Credentials::Owner => self.session.namespace = DEFAULT_NAMESPACE.to_owned(),
            Credentials::Anonymous if self.session.authenticated => {}
            Credentials::Anonymous => return Err(self.session.login_required()),
            Credentials::Password { user, password } => {
                self.session.authenticate(user, password)?;
            }
        }
        Ok(())
    }

    fn select(&mut self, given: &Bytes) -> Result<(), Reply> {
        self.authorize(vec![Bytes::from_static(b"SELECT"), given.clone()])?;
        let name = match self.is_owner {
            true => namespace_named(given),
            false => selected_by(&self.session.login.account().user, given),
        };
        // No namespace has a name of even half this length, and errors quote it.
        let name = String::from_utf8_lossy(&name[..name.len().min(130)]).into_owned();
        self.session.record.update(|state| state.namespace.clone_from(&name));
        self.session.namespace = name;
        Ok(())
    }

    /// Cancelled when the server stops. The caller cancels it when it no longer wants the result,
    /// which ends waits but never interrupts a command.
    pub(crate) fn cancellation(&self) -> CancellationToken {
        self.cancel.clone()
    }

    /// The charge for the replies. Keep it until they have been delivered.
    pub(crate) fn reply_memory(&self) -> Arc<ReplyMemory> {
        self.replies.clone()
    }

    /// The event of an administrative action that this caller begins now.
    pub(crate) fn event(&self, action: String) -> Event {
        let user = if self.is_owner { "(owner)" } else { &*self.session.login.account().name };
        let caller = EventCaller::new(user, self.session.record.peer.clone());
        Event::of_call(EventKind::Client, flotilla_base::clock::wall_ms(), action, caller)
    }

    /// Records such an event, once it has ended.
    pub(crate) fn record(&self, event: Event) {
        self.session.shared.audit.add(event);
    }

    /// The session as the backend sees it.
    pub(crate) fn view(&self) -> Result<SessionView, Reply> {
        self.session.view()
    }

    /// Parses a command, and checks it against the limits of a request and the user's rights.
    pub(crate) fn authorize(&mut self, words: Vec<Bytes>) -> Result<Command, Reply> {
        self.check_limits(&words)?;
        let command = Command::parse(words).map_err(|error| error.reply())?;
        let name = display_name(&command);
        self.session.record.begin(name);
        self.check_rights(&command)?;
        Ok(command)
    }

    /// Checks a command against the user's current rights. Repeat it after every wait.
    pub(crate) fn check_rights(&mut self, command: &Command) -> Result<(), Reply> {
        if self.is_owner {
            return Ok(());
        }
        self.session.authorize(command).inspect_err(|reply| {
            self.session.shared.stats.refused(&self.session.record, reply);
            self.session.shared.stats.error(reply);
        })
    }

    /// The checks that the RESP parser makes for a connection.
    fn check_limits(&self, words: &[Bytes]) -> Result<(), Reply> {
        let limits = &self.session.shared.config.limits;
        let longest = words.iter().map(Bytes::len).max().unwrap_or(0);
        let bytes: usize = words.iter().map(Bytes::len).sum();
        let line = if words.len() > limits.args {
            let (count, max) = (words.len(), limits.args);
            format!("ERR a request of {count} arguments is above limits.arguments_max ({max})")
        } else if longest > limits.bulk_bytes {
            let max = limits.bulk_bytes;
            format!("ERR an argument of {longest} bytes is above limits.value_bytes_max ({max})")
        } else if bytes > limits.request_bytes {
            format!("ERR a request may hold at most {} bytes", limits.request_bytes)
        } else {
            return Ok(());
        };
        Err(Reply::error(line))
    }

    /// Executes a data command that [`Call::authorize`] returned.
    pub(crate) async fn execute(&mut self, command: Command) -> Result<Reply, Reply> {
        let commands = std::slice::from_ref(&command);
        self.begin(commands, command.spec.is_write()).await?;
        let (view, backend) = (self.view()?, self.session.shared.backend.clone());
        let until = self.memory_deadline();
        let reply = loop {
            let memory = Some(self.replies.clone());
            let limits = BatchLimits::new(commands, view.reply_bytes_max, memory, self.deadline());
            let Executed { mut replies, .. } =
                backend.clone().execute_within(view, commands.to_vec(), limits).await;
            match replies.pop() {
                Some(reply) => break reply,
                None if self.await_memory(until).await => self.check_rights(&command)?,
                None => break out_of_memory(),
            }
        };
        self.finish(&command, reply)
    }

    /// Executes a transaction. `commands` are those that a RESP client would send for it, each
    /// returned by [`Call::authorize`]; the last one is `EXEC` or `TXN`.
    pub(crate) async fn transact(
        &mut self,
        commands: &[Command],
        transaction: Transaction,
    ) -> Result<Reply, Reply> {
        let Some(last) = commands.last() else { return Ok(Reply::Array(Vec::new())) };
        let writes = transaction.commands().any(|command| command.spec.is_write());
        self.begin(commands, writes).await?;
        let work = self.session.shared.backend.clone().transact(self.view()?, transaction);
        let reply = match self.deadline() {
            None => work.await,
            Some(deadline) => {
                deadline.limit(work).await.unwrap_or_else(|| Deadline::missed(writes))
            }
        };
        let reply = BatchLimits::of_memory(self.replies.clone()).admit(reply, writes);
        self.finish(last, reply)
    }

    /// Charges the commands, waits while `CLIENT PAUSE` holds them back, and shows them to
    /// monitors.
    pub(crate) async fn begin(&mut self, commands: &[Command], writes: bool) -> Result<(), Reply> {
        if !self.request.set(commands.iter().map(Command::size).sum()) {
            return Err(Reply::error(
                "TRYAGAIN not applied: this node's clients together have reached \
                 limits.clients_memory_max",
            ));
        }
        let shared = self.session.shared.clone();
        if shared.pause.may_be_on() {
            self.wait(shared.pause.over(writes)).await?;
            commands.iter().try_for_each(|command| self.check_rights(command))?;
            self.started = Instant::now();
        }
        if shared.monitors.any() {
            commands.iter().for_each(|command| self.session.show_to_monitors(command));
        }
        commands.iter().for_each(|command| self.session.sample(display_name(command), command));
        self.session.record.update(|state| state.reply_pending = writes);
        Ok(())
    }

    /// Waits for something before anything is executed, unless the call is cancelled.
    pub(crate) async fn wait<T>(&self, event: impl Future<Output = T>) -> Result<T, Reply> {
        self.cancel.run_until_cancelled(event).await.ok_or_else(stopping)
    }

    /// Charges the result of a read that did not pass [`Call::execute`].
    pub(crate) fn hold(&self, bytes: usize) -> Result<(), Reply> {
        self.replies.cover_reads(bytes).then_some(()).ok_or_else(out_of_memory)
    }

    /// Adds an answered command to the statistics and the slow log.
    pub(crate) fn count(&self, command: &Command, reply: &Reply) {
        let (shared, took) = (&self.session.shared, self.started.elapsed());
        shared.stats.answered(command.spec, reply, took);
        shared.audit(&self.session.record, command, reply);
        shared.timed(&self.session.record, std::slice::from_ref(command), took);
    }

    fn finish(&self, command: &Command, reply: Reply) -> Result<Reply, Reply> {
        self.count(command, &reply);
        if reply.is_error() { Err(reply) } else { Ok(reply) }
    }

    fn deadline(&self) -> Option<Deadline> {
        self.session.shared.reply_deadline.map(|length| Deadline::after(self.started, length))
    }

    fn memory_deadline(&self) -> Instant {
        let until = Instant::now() + MEMORY_WAIT_MAX;
        self.deadline().map_or(until, |deadline| until.min(deadline.last_attempt))
    }

    /// Reserves the memory that a postponed read needs. False if there is none in time.
    async fn await_memory(&self, until: Instant) -> bool {
        self.replies.release();
        let reserved = self.replies.reserve(self.replies.take_wanted(), until);
        Instant::now() < until && self.cancel.run_until_cancelled(reserved).await == Some(true)
    }
}

fn stopping() -> Reply {
    Reply::error("TRYAGAIN not applied: this node is shutting down")
}
