//! Registry of the process's client connections, for CLIENT LIST, CLIENT INFO and CLIENT KILL.

use super::backend::ClientPort;
use super::blocked::Ended;
use super::push::Mailbox;
use bytes::Bytes;
use flotilla_protocol::resp::Protocol;
use flotilla_topology::database::database_number;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

/// The TYPE of CLIENT LIST and CLIENT KILL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ClientKind {
    Normal,
    Subscriber,
    /// A master or a replica. No client is one: Raft has its own connections.
    Replication,
}

/// The state of a connection that other tasks can see.
#[derive(Debug)]
pub(super) struct ClientRecord {
    pub(super) id: u64,
    pub(super) peer: String,
    pub(super) local: String,
    pub(super) client_port: ClientPort,
    /// The connection's queued pushes.
    pub(super) mailbox: Mailbox,
    /// The home of some namespace has left since it connected: see `discovery`.
    pub(super) outlived_home: AtomicBool,
    /// The connection takes no more pushes, although its socket may still be open.
    pub(super) has_ended: AtomicBool,
    /// Bytes from and to the client.
    pub(super) bytes_in: AtomicU64,
    pub(super) bytes_out: AtomicU64,
    connected_at: Instant,
    /// Makes the connection end once its current batch is answered.
    stop: OnceLock<CancellationToken>,
    /// Why another task has closed the connection.
    closed_for: OnceLock<&'static str>,
    /// Cancelled when `closed_for` is set. Unlike a shutdown, this also drops replies that are
    /// stuck.
    pub(super) closed: CancellationToken,
    state: Mutex<ClientState>,
    /// Unblocks the client. Present while it is blocked.
    waits: Mutex<Option<oneshot::Sender<Ended>>>,
}

/// The mutable part of a [`ClientRecord`].
#[derive(Debug, Clone)]
pub(super) struct ClientState {
    pub(super) name: Bytes,
    pub(super) lib_name: Bytes,
    pub(super) lib_ver: Bytes,
    pub(super) namespace: String,
    /// The connection's user, from the start of its session.
    pub(super) account: Option<Arc<crate::users::Account>>,
    pub(super) protocol: Protocol,
    pub(super) readonly: bool,
    /// Name of the last command, with its subcommand.
    pub(super) command: &'static str,
    /// The commands that it has sent, with the current one.
    pub(super) commands: u64,
    /// The target and the seal of the last script or function in the batch that it executes.
    pub(super) script: Option<(Bytes, Bytes)>,
    pub(super) active: Instant,
    pub(super) input_bytes: usize,
    pub(super) output_bytes: usize,
    /// The client may still lack the reply to a write.
    pub(super) reply_pending: bool,
    /// CLIENT PAUSE is holding its command back.
    pub(super) paused: bool,
    pub(super) no_touch: bool,
}

impl ClientState {
    pub(super) fn user(&self) -> &str {
        self.account.as_ref().map_or("default", |account| &account.name)
    }
}

impl ClientRecord {
    /// Sets the token that the connection's task obeys.
    pub(super) fn stop_by(&self, stop: &CancellationToken) {
        self.stop.get_or_init(|| stop.clone());
        if self.closed_for.get().is_some() {
            stop.cancel();
        }
    }

    /// Closes the connection from another task. `reason` is one of `CLOSE_REASONS`.
    pub(super) fn close(&self, reason: &'static str) {
        self.closed_for.get_or_init(|| reason);
        self.closed.cancel();
        self.stop.get().inspect(|stop| stop.cancel());
    }

    /// The reason given to [`ClientRecord::close`], if it was called.
    pub(super) fn closed_for(&self) -> Option<&'static str> {
        self.closed_for.get().copied()
    }

    pub(super) fn kind(&self) -> ClientKind {
        match self.mailbox.summary().is_subscriber() {
            true => ClientKind::Subscriber,
            false => ClientKind::Normal,
        }
    }

    pub(super) fn name(&self) -> Bytes {
        self.state.lock().name.clone()
    }

    pub(super) fn age(&self) -> Duration {
        self.connected_at.elapsed()
    }

    /// Whether the client has been silent for this long without waiting for anything.
    pub(super) fn is_idle_for(&self, time: Duration) -> bool {
        let pushes = self.mailbox.summary();
        let waits = self.waits.lock().is_some() || pushes.is_subscriber() || pushes.monitor;
        let state = self.state.lock();
        !waits && !state.paused && state.output_bytes == 0 && state.active.elapsed() > time
    }

    /// Its state, if it has been waiting for a write or a script for this long.
    pub(super) fn executing_for(&self, time: Duration) -> Option<ClientState> {
        let state = self.state.lock();
        let executes = state.reply_pending && !state.paused && state.output_bytes == 0;
        let state = (executes && state.active.elapsed() >= time).then_some(state)?.clone();
        self.waits.lock().is_none().then_some(state)
    }

    pub(super) fn update(&self, change: impl FnOnce(&mut ClientState)) {
        change(&mut self.state.lock());
    }

    /// Notes the start of a command.
    pub(super) fn begin(&self, name: &'static str) {
        let mut state = self.state.lock();
        state.command = name;
        state.commands += 1;
    }

    pub(super) fn state(&self) -> ClientState {
        self.state.lock().clone()
    }

    /// Marks the client as blocked. The receiver yields the reason if the wait is interrupted.
    pub(super) fn begin_wait(&self) -> oneshot::Receiver<Ended> {
        let (end, interrupted) = oneshot::channel();
        *self.waits.lock() = Some(end);
        interrupted
    }

    /// Interrupts the client's wait. Returns whether it was blocked and not yet interrupted. It may
    /// still be served concurrently.
    pub(super) fn end_wait(&self, ended: Ended) -> bool {
        let end = self.waits.lock().take();
        end.is_some_and(|end| end.send(ended).is_ok())
    }

    /// Marks the client as no longer blocked.
    pub(super) fn leave_wait(&self) {
        *self.waits.lock() = None;
        self.update(|state| state.active = Instant::now());
    }

    /// The `flags` field of CLIENT LIST.
    fn flags(&self, state: &ClientState) -> String {
        let blocked = self.waits.lock().is_some() || state.paused;
        let letters = [(blocked, 'b'), (state.readonly, 'r'), (state.no_touch, 'T')];
        let letters = letters.iter().filter(|(is, _)| *is).map(|(_, letter)| *letter);
        let flags: String = self.mailbox.summary().flags().chain(letters).collect();
        if flags.is_empty() { "N".to_owned() } else { flags }
    }

    /// The line of CLIENT LIST, in Redis' form: tools split it at spaces and equal signs.
    pub(super) fn line(&self) -> Vec<u8> {
        let state = self.state();
        let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
        let (summary, (oll, omem)) = (self.mailbox.summary(), self.mailbox.queued());
        let [sub, psub, ssub] = summary.subscriptions;
        let redir = summary.redirect.map_or(-1, |id| id as i64);
        let db = database_number(&state.namespace).unwrap_or(0);
        let mut out = String::new();
        // Writing to a string cannot fail.
        let _ = write!(
            out,
            "id={} addr={} laddr={} fd={} name={} age={} idle={} flags={} db={db} sub={sub} \
             psub={psub} ssub={ssub} multi=-1 qbuf={} qbuf-free=0 argv-mem=0 multi-mem=0 rbs=0 \
             rbp=0 obl={} oll={oll} omem={omem} tot-mem={} events=r cmd={} user={} redir={redir} \
             resp={} lib-name={} lib-ver={} namespace={} door={} tot-net-in={} tot-net-out={} \
             tot-cmds={}",
            self.id,
            self.peer,
            self.local,
            -1,
            text(&state.name),
            self.connected_at.elapsed().as_secs(),
            state.active.elapsed().as_secs(),
            self.flags(&state),
            state.input_bytes,
            state.output_bytes,
            state.input_bytes + state.output_bytes,
            state.command,
            state.user(),
            if state.protocol == Protocol::Resp3 { 3 } else { 2 },
            text(&state.lib_name),
            text(&state.lib_ver),
            state.namespace,
            self.client_port.as_str(),
            self.bytes_in.load(Ordering::Relaxed),
            self.bytes_out.load(Ordering::Relaxed),
            state.commands,
        );
        out.into_bytes()
    }
}

/// The registry of client connections.
#[derive(Debug, Default)]
pub(super) struct Clients {
    last_id: AtomicU64,
    records: Mutex<BTreeMap<u64, Arc<ClientRecord>>>,
}

impl Clients {
    /// Registers a connection until the returned guard is dropped.
    pub(super) fn enter(
        self: &Arc<Self>,
        client_port: ClientPort,
        peer: String,
        local: String,
    ) -> Registration {
        let id = self.last_id.fetch_add(1, Ordering::Relaxed) + 1;
        let now = Instant::now();
        let state = ClientState {
            name: Bytes::new(),
            lib_name: Bytes::new(),
            lib_ver: Bytes::new(),
            namespace: super::session::DEFAULT_NAMESPACE.to_owned(),
            account: None,
            protocol: Protocol::Resp2,
            readonly: false,
            command: "NULL",
            commands: 0,
            active: now,
            input_bytes: 0,
            output_bytes: 0,
            reply_pending: false,
            script: None,
            paused: false,
            no_touch: false,
        };
        let (state, waits) = (Mutex::new(state), Mutex::default());
        let record = Arc::new(ClientRecord {
            id,
            peer,
            local,
            client_port,
            mailbox: Mailbox::default(),
            outlived_home: AtomicBool::new(false),
            has_ended: AtomicBool::new(false),
            bytes_in: AtomicU64::new(0),
            bytes_out: AtomicU64::new(0),
            connected_at: now,
            stop: OnceLock::new(),
            closed_for: OnceLock::new(),
            closed: CancellationToken::new(),
            state,
            waits,
        });
        self.records.lock().insert(id, record.clone());
        Registration { clients: self.clone(), record }
    }

    /// The id of the newest connection.
    pub(super) fn last_id(&self) -> u64 {
        self.last_id.load(Ordering::Relaxed)
    }

    pub(super) fn find(&self, id: u64) -> Option<Arc<ClientRecord>> {
        self.records.lock().get(&id).cloned()
    }

    /// Whether any client may still lack the reply to a write.
    pub(super) fn any_reply_pending(&self) -> bool {
        self.all().iter().any(|record| record.state.lock().reply_pending)
    }

    /// All connections by age, except those that have been killed and are still closing.
    pub(super) fn all(&self) -> Vec<Arc<ClientRecord>> {
        let records = self.records.lock();
        records.values().filter(|record| record.closed_for().is_none()).cloned().collect()
    }
}

/// Unregisters a connection when dropped.
#[derive(Debug)]
pub(super) struct Registration {
    clients: Arc<Clients>,
    pub(super) record: Arc<ClientRecord>,
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.clients.records.lock().remove(&self.record.id);
    }
}
