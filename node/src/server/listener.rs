//! Listens on the RESP ports and spawns one task per client.

use super::acl_log::AclLog;
use super::audit::AuditQueue;
use super::backend::{Backend, ClientPort};
use super::clients::Clients;
use super::config::{ServerConfig, ServerConfigError};
use super::connection::serve;
use super::discovery::{self, Departures, Following, Monitor, Persona};
use super::forwarding::Forwarder;
use super::input::RESERVED_FACTOR;
use super::memory::{Budget, Charge};
use super::pause::Pause;
use super::push::Monitors;
use super::samples::Samples;
use super::session::Session;
use super::settings::Settings;
use super::slow::SlowCommands;
use super::slowest::Slowest;
use super::socket::linger;
use super::stats::Stats;
use super::tls::{self, Accepted, HANDSHAKE_MAX};
use crate::users::Users;
use flotilla_base::threads::Workers;
use flotilla_net::http::{BufferedMetrics, flush_before_scrapes};
use flotilla_net::tls::client_port::ClientTls;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// The pause after a failed accept. The usual cause is a lack of file descriptors, so an immediate
/// retry would fail too.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// The idle time after which TCP keepalive probes check for a dead peer.
const KEEPALIVE: Duration = Duration::from_secs(300);
/// Refused clients whose connections linger, so that a reset cannot overtake the error.
pub(crate) const REFUSALS_MAX: usize = 64;

/// How often a shutdown checks whether replies to writes are still pending.
const SHUTDOWN_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The state shared by all connections.
pub(super) struct Shared {
    pub(super) backend: Arc<dyn Backend>,
    pub(super) config: ServerConfig,
    pub(super) reply_deadline: Option<Duration>,
    pub(super) stats: Stats,
    pub(super) settings: Settings,
    pub(super) slow: parking_lot::Mutex<SlowCommands>,
    pub(super) slowest: Slowest,
    pub(super) samples: Arc<Samples>,
    pub(super) audit: AuditQueue,
    pub(super) pause: Pause,
    pub(super) clients: Arc<Clients>,
    pub(super) departures: Departures,
    pub(super) sentinel: Monitor,
    following: OnceLock<Following>,
    forwarder: OnceLock<Arc<dyn Forwarder>>,
    redis_version: OnceLock<String>,
    pub(super) users: Arc<Users>,
    pub(super) acl_log: AclLog,
    pub(super) monitors: Monitors,
    pub(super) budget: Arc<Budget>,
    /// The budget for buffer capacity that is reserved for large requests but not yet filled.
    pub(super) reserved: Arc<Budget>,
    /// Serializes connections that read large requests: see `ClientSocket::yield_fairly`.
    pub(super) large_readers: Semaphore,
    pub(super) started: Instant,
    /// 40 hex digits, new for each start.
    pub(super) run_id: String,
    refusals: std::sync::atomic::AtomicUsize,
    /// The numbers of the plain and the cluster port.
    pub(super) ports: parking_lot::Mutex<[u16; 2]>,
}

impl Shared {
    /// The Redis version that HELLO and INFO report.
    pub(super) fn redis_version(&self) -> &str {
        self.redis_version.get().map_or(flotilla_script::REDIS_VERSION, String::as_str)
    }

    /// Only for connections of the forwarding port.
    pub(super) fn forwarder(&self) -> &Arc<dyn Forwarder> {
        self.forwarder.get().expect("the port is opened with its forwarder")
    }

    pub(super) fn following(&self) -> Following {
        self.following.get().copied().unwrap_or_default()
    }

    #[cfg(test)]
    pub(super) fn new(backend: Arc<dyn Backend>, config: ServerConfig) -> Shared {
        let users = Arc::new(Users::in_memory(config.requirepass.as_deref()));
        Shared::with_users(backend, config, users)
    }

    fn with_users(backend: Arc<dyn Backend>, config: ServerConfig, users: Arc<Users>) -> Shared {
        let budget = backend.clients_memory();
        let budget = budget.unwrap_or_else(|| Budget::new(config.clients_memory_max));
        let reserved = Budget::new(config.clients_memory_max.saturating_mul(RESERVED_FACTOR));
        let digits = || format!("{:032x}", rand::random::<u128>());
        Shared {
            reply_deadline: backend.reply_deadline(),
            settings: Settings::new(&config),
            slow: Default::default(),
            slowest: Slowest::default(),
            samples: Arc::default(),
            audit: AuditQueue::default(),
            pause: Pause::default(),
            backend,
            config,
            stats: Stats::new(),
            clients: Arc::default(),
            departures: Departures::default(),
            sentinel: Monitor::default(),
            following: OnceLock::new(),
            forwarder: OnceLock::new(),
            redis_version: OnceLock::new(),
            users,
            acl_log: AclLog::default(),
            monitors: Monitors::default(),
            budget,
            reserved,
            large_readers: Semaphore::new(1),
            started: Instant::now(),
            run_id: [digits(), digits()].concat()[..40].to_owned(),
            refusals: Default::default(),
            ports: Default::default(),
        }
    }
}

impl BufferedMetrics for Shared {
    fn flush(&self) {
        self.stats.flush();
    }
}

/// The RESP server of a node.
pub struct Server {
    shared: Arc<Shared>,
    stop: CancellationToken,
    tasks: TaskTracker,
    workers: Option<Workers>,
    tls: Option<ClientTls>,
    /// Starts the tasks that follow changes of users and homes, with the first port.
    follows_changes: std::sync::Once,
}

impl Server {
    /// Creates a server with no open port. Install the metrics recorder first.
    pub fn new(
        backend: Arc<dyn Backend>,
        config: ServerConfig,
    ) -> Result<Server, ServerConfigError> {
        let users = Arc::new(Users::in_memory(config.requirepass.as_deref()));
        Server::with_users(backend, config, users)
    }

    /// As [`Server::new`], with users that are stored. They replace `config.requirepass`.
    pub fn with_users(
        backend: Arc<dyn Backend>,
        config: ServerConfig,
        users: Arc<Users>,
    ) -> Result<Server, ServerConfigError> {
        config.validate()?;
        let shared = Arc::new(Shared::with_users(backend, config, users));
        flush_before_scrapes(Arc::<Shared>::downgrade(&shared));
        Ok(Server {
            shared,
            stop: CancellationToken::new(),
            tasks: TaskTracker::new(),
            workers: None,
            tls: None,
            follows_changes: std::sync::Once::new(),
        })
    }

    /// Serves clients on `workers` instead of the runtime that calls [`Server::listen`].
    pub fn on(mut self, workers: Workers) -> Server {
        self.workers = Some(workers);
        self
    }

    /// Reports this Redis version instead of the default. Only the first call counts.
    pub(crate) fn report_version(&self, version: &str) {
        self.shared.redis_version.get_or_init(|| version.to_owned());
    }

    /// A sampler of the rate and latency of commands.
    pub(crate) fn activity(&self) -> super::activity::Activity {
        super::activity::Activity::new(self.shared.clone())
    }

    pub(crate) fn observer(&self) -> super::observer::Observer {
        super::observer::Observer(self.shared.clone())
    }

    /// Changes settings as `CONFIG SET` does.
    pub(crate) fn change_settings(&self, change: impl FnOnce(&mut super::RunTimeValues)) {
        self.shared.settings.change(change);
        super::local::config::follow_settings(&self.shared);
    }

    /// Access for callers without a RESP connection.
    pub(crate) fn direct(&self) -> super::direct::Direct {
        let (shared, stop, tasks) = (self.shared.clone(), self.stop.clone(), self.tasks.clone());
        let workers = self.workers.clone().unwrap_or_else(Workers::current);
        super::direct::Direct { shared, stop, tasks, workers }
    }

    /// Uses TLS on the ports that are opened afterwards.
    pub fn with_tls(mut self, tls: Option<ClientTls>) -> Server {
        self.tls = tls;
        self
    }

    /// Listens on `address` (`host:port`; port 0 picks a free one) and returns the bound address.
    pub async fn listen(&self, client_port: ClientPort, address: &str) -> io::Result<SocketAddr> {
        let local = self.listen_as(client_port, Persona::Node, address).await?;
        self.shared.ports.lock()[client_port as usize] = local.port();
        Ok(local)
    }

    /// Opens the forwarding port.
    pub(crate) async fn listen_forwarding(
        &self,
        forwarder: Arc<dyn Forwarder>,
        address: &str,
    ) -> io::Result<SocketAddr> {
        self.shared.forwarder.get_or_init(|| forwarder);
        self.listen_as(ClientPort::Plain, Persona::Forwarding, address).await
    }

    /// Opens a further port.
    pub(crate) async fn listen_as(
        &self,
        client_port: ClientPort,
        persona: Persona,
        address: &str,
    ) -> io::Result<SocketAddr> {
        let listener = TcpListener::bind(address).await?;
        let local = listener.local_addr()?;
        let workers = self.workers.clone().unwrap_or_else(Workers::current);
        let _inside = workers.runtime().enter();
        let listener = TcpListener::from_std(listener.into_std()?)?;
        let accept = accept(
            listener,
            (client_port, persona),
            self.tls.clone(),
            self.shared.clone(),
            self.stop.child_token(),
            self.tasks.clone(),
            workers.clone(),
        );
        self.follows_changes.call_once(|| {
            let close_deleted = super::login::close_deleted(self.shared.clone());
            tokio::spawn(self.stop.clone().run_until_cancelled_owned(close_deleted));
            let watch = discovery::watch(self.shared.clone());
            tokio::spawn(self.stop.clone().run_until_cancelled_owned(watch));
        });
        // A socket belongs to the runtime that accepts it.
        self.tasks.spawn_on(accept, workers.runtime());
        Ok(local)
    }

    /// Sets how clients are led to a home. Only the first call counts.
    pub(crate) fn follow_homes(&self, following: Following) {
        self.shared.following.get_or_init(|| following);
    }

    /// The number of open connections on all ports.
    pub fn clients(&self) -> usize {
        self.shared.stats.clients.load(Ordering::Relaxed)
    }

    /// Closes the ports, and closes each connection after its current batch. Waits for `grace`, and
    /// up to `write_grace` in total while replies to writes are pending, since a popped element
    /// would be lost with its reply. Remaining connections finish in the background.
    pub async fn shutdown(&self, grace: Duration, write_grace: Duration) {
        let began = Instant::now();
        self.stop.cancel();
        self.tasks.close();
        let mut ended = std::pin::pin!(self.tasks.wait());
        let mut pause = grace;
        while tokio::time::timeout(pause, &mut ended).await.is_err() {
            if began.elapsed() >= write_grace || !self.shared.clients.any_reply_pending() {
                tracing::warn!(
                    clients = self.clients(),
                    "some clients are still active at shutdown"
                );
                return;
            }
            pause = SHUTDOWN_POLL_INTERVAL;
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

async fn accept(
    listener: TcpListener,
    (client_port, persona): (ClientPort, Persona),
    tls: Option<ClientTls>,
    shared: Arc<Shared>,
    stop: CancellationToken,
    tasks: TaskTracker,
    workers: Workers,
) {
    loop {
        let accepted = tokio::select! {
            biased;
            () = stop.cancelled() => return,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((stream, peer)) => {
                let Some(permit) = ConnectionPermit::take(&shared, client_port) else {
                    refuse(stream, &shared, &tasks);
                    continue;
                };
                // Each connection gets its own token: waiters on one token share a lock, which
                // every read takes.
                let stop = stop.child_token();
                let local = prepare(&stream);
                let arrival = Arrival { peer, local, persona, permit, stop };
                match tls.clone() {
                    None => workers.spawn(tasks.track_future(client(stream, arrival))),
                    Some(tls) => workers.spawn(tasks.track_future(handshake(stream, tls, arrival))),
                };
            }
            Err(error) => {
                tracing::warn!(door = client_port.as_str(), %error, "cannot accept a client");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// One of the `clients_max` connection slots. Released on drop, including on a panic.
pub(super) struct ConnectionPermit {
    shared: Arc<Shared>,
    client_port: ClientPort,
}

impl ConnectionPermit {
    pub(super) fn take(shared: &Arc<Shared>, client_port: ClientPort) -> Option<ConnectionPermit> {
        let clients = &shared.stats.clients;
        if clients.fetch_add(1, Ordering::Relaxed) >= shared.settings.clients_max() {
            clients.fetch_sub(1, Ordering::Relaxed);
            return None;
        }
        shared.stats.connected(client_port);
        Some(ConnectionPermit { shared: shared.clone(), client_port })
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.shared.stats.clients.fetch_sub(1, Ordering::Relaxed);
        self.shared.stats.disconnected(self.client_port);
    }
}

/// Sends the connection-limit error without waiting for the client.
fn refuse(mut stream: TcpStream, shared: &Arc<Shared>, tasks: &TaskTracker) {
    const ERROR: &[u8] = b"-ERR max number of clients reached\r\n";
    shared.stats.reject();
    if shared.refusals.fetch_add(1, Ordering::Relaxed) >= REFUSALS_MAX {
        shared.refusals.fetch_sub(1, Ordering::Relaxed);
        // One line fits a new socket's send buffer, so this does not block.
        let _ = stream.into_std().and_then(|mut stream| io::Write::write(&mut stream, ERROR));
        return;
    }
    let shared = shared.clone();
    tasks.spawn(async move {
        if stream.write_all(ERROR).await.is_ok() {
            linger(&mut stream).await;
        }
        shared.refusals.fetch_sub(1, Ordering::Relaxed);
    });
}

/// A connection that was accepted.
struct Arrival {
    peer: SocketAddr,
    local: String,
    persona: Persona,
    permit: ConnectionPermit,
    stop: CancellationToken,
}

/// Sets the options of a client's socket, and returns its local address.
fn prepare(stream: &TcpStream) -> String {
    // Failures are harmless: they only add latency or delay the detection of a dead peer.
    let _ = stream.set_nodelay(true);
    let keepalive = socket2::TcpKeepalive::new().with_time(KEEPALIVE);
    let _ = socket2::SockRef::from(stream).set_tcp_keepalive(&keepalive);
    stream.local_addr().map(|address| address.to_string()).unwrap_or_default()
}

/// Serves a client of a port that has TLS.
async fn handshake(stream: TcpStream, tls: ClientTls, arrival: Arrival) {
    let accept = tokio::time::timeout(HANDSHAKE_MAX, tls::accept(stream, &tls));
    let error = match arrival.stop.run_until_cancelled(accept).await {
        Some(Ok(Ok(Accepted::Encrypted(stream)))) => return client(stream, arrival).await,
        Some(Ok(Ok(Accepted::Plain(stream)))) => return client(stream, arrival).await,
        // Health checks of load balancers connect and close.
        Some(Ok(Err(error))) if error.kind() == io::ErrorKind::UnexpectedEof => return,
        None => return,
        Some(Ok(Err(error))) => error,
        Some(Err(elapsed)) => elapsed.into(),
    };
    metrics::counter!("flotilla_client_tls_failures_total").increment(1);
    tracing::info!(peer = %arrival.peer, %error, "the TLS handshake of a client failed");
}

async fn client<S: AsyncRead + AsyncWrite + Unpin>(stream: S, arrival: Arrival) {
    let Arrival { peer, local, persona, permit, stop } = arrival;
    let shared = permit.shared.clone();
    let entered = shared.clients.enter(permit.client_port, peer.to_string(), local);
    let mut session = Session::new(shared.clone(), entered.record.clone());
    session.persona = persona;
    let charge = Charge::new(shared.budget.clone());
    serve(stream, session, charge, stop).await;
    drop(entered);
    drop(permit);
}
