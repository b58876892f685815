//! Maintains one connection to a peer cluster: dials its syncers in turn, performs the handshake,
//! estimates the clock offset, and redials when the connection is lost.
//!
//! The first syncer to dial follows from a hash of this syncer's name and cluster. Syncers with
//! consecutive numbers in their names start at different ones.
//!
//! A dial leaves from the listening port, on which firewalls may rely. A NAT on the way may keep an
//! entry for that port which leads nowhere, and which each attempt renews. So after some attempts
//! without an answer, each is also made from a new port.

use super::addresses::{Source, endpoint_for, first_to_answer};
use super::bandwidth::Limiter;
use super::congestion::Meter;
use super::relay::Load;
use super::served::{KEPT_FOR, Served};
use super::stream::Wire;
use super::{
    CONTROL_PRIORITY, LinkError, PING_INTERVAL, Purpose, REDIAL_MAX, REDIAL_MIN, dial_timeout,
    peer_of, ping_timeout, transport,
};
use crate::link::lag::ClockOffset;
use crate::wire::{HOMES_VERSION, Hello, Message, PeerHomes};
use flotilla_base::backoff::Backoff;
use flotilla_base::clock;
use flotilla_net::dns::Resolver;
use flotilla_net::tls::Tls;
use flotilla_topology::api::{PeerCluster, View};
use flotilla_topology::ids::{ClusterId, Identity, Incarnation};
use flotilla_topology::policy::FormatLevel;
use parking_lot::Mutex;
use quinn::{Connection, Endpoint};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};

/// A peer that acknowledges packets but answers no ping for this long is down too, unless bulk data
/// saturates the path: pings then wait for the connection's flow control.
const PONG_TIMEOUT: Duration = Duration::from_secs(30);
/// Pings without an answer, above which no more are queued.
const PINGS_UNANSWERED_MAX: u32 = 64;
/// A link counts as silent after this fraction of its ping timeout: at least two missed pings.
const SILENT_FRACTION: u32 = 3;
/// After this many dials in a row without an answer, a new port is tried too.
const UNANSWERED_DIALS_MAX: u32 = 2;
/// How often the peer is asked for its assignments.
const HOMES_INTERVAL: Duration = Duration::from_secs(1);

/// Called before each question for the peer's assignments. Returns what takes the answer.
pub type HomesListener = Box<dyn Fn() -> Box<dyn FnOnce(PeerHomes) + Send> + Send + Sync>;

/// An established connection.
pub struct Link {
    /// The QUIC connection.
    pub connection: Connection,
    /// The offset of the peer's clock, estimated from pings.
    pub clock: Mutex<ClockOffset>,
    /// The peer's own peers and the status of each, from its latest pong.
    pub knows: Mutex<Option<Vec<(ClusterId, View)>>>,
    /// The peer's mesh version, from its latest pong; 0 if it reports none.
    pub mesh: AtomicU64,
    /// The highest mesh version that all the peer's synced groups have applied.
    pub mesh_applied: AtomicU64,
    /// The peer's format level; valid once `knows` is set.
    pub level: Mutex<FormatLevel>,
    /// The peer's incarnation at the handshake.
    pub incarnation: Incarnation,
    /// The newest wire version that the peer reads.
    pub version: u8,
    /// Counts the bytes that the peer has acknowledged.
    pub meter: Arc<Meter>,
    /// Tracks whether the peer's nodes answer over this connection.
    pub served: Served,
    /// The peer's bandwidth cap.
    pub limiter: Option<Arc<Limiter>>,
    /// The forwarded requests in flight.
    pub relays: Load,
    /// The acknowledged bytes when the peer was last found silent.
    silent_at: Mutex<Option<u64>>,
}

impl Link {
    /// Whether the connection seems about to time out. The next acknowledged packet ends that.
    pub fn is_silent(&self) -> bool {
        *self.silent_at.lock() == Some(self.meter.acknowledged())
    }

    /// The peer's format level, once it has answered a ping.
    pub fn known_level(&self) -> Option<FormatLevel> {
        let has_answered = self.knows.lock().is_some();
        has_answered.then(|| *self.level.lock())
    }
}

/// The state of the connection to a peer.
#[derive(Clone)]
pub enum LinkStatus {
    /// Not connected, for this reason.
    Down(String),
    /// Connected.
    Up(Arc<Link>),
}

/// Keeps one peer cluster connected.
pub struct Dialer {
    /// Where to dial from.
    pub endpoint: Endpoint,
    /// Our TLS identity.
    pub tls: Tls,
    /// Builds our handshake message. Called for every connection, because the map changes.
    pub hello: Box<dyn Fn() -> Hello + Send + Sync>,
    /// Takes the peer's assignments.
    pub homes: HomesListener,
    /// The peer's bandwidth cap.
    pub limiter: Option<Arc<Limiter>>,
    /// The peer's record in the current map. Its cluster id never changes.
    pub peer: watch::Receiver<PeerCluster>,
}

impl Dialer {
    /// Dials and redials forever, and publishes the connection's state.
    pub async fn run(self: Arc<Self>, status: watch::Sender<LinkStatus>) {
        let _gauges = Gauges(self.peer.borrow().name.clone());
        let mut backoff = Backoff::new(REDIAL_MIN, REDIAL_MAX);
        let (mut turn, mut kept_for) = (first_turn(self.tls.identity()), KEPT_FOR);
        let (mut record, mut unanswered) = (self.peer.clone(), 0u32);
        loop {
            let peer = record.borrow_and_update().clone();
            let sources = match unanswered < UNANSWERED_DIALS_MAX {
                true => &[Source::Listening][..],
                false => &[Source::Listening, Source::NewPort],
            };
            let connected = self.connect(&peer, (turn, sources), (Purpose::Link, kept_for)).await;
            unanswered = match connected {
                Err(LinkError::Lost(_)) => unanswered.saturating_add(1),
                _ => 0,
            };
            let reason = match connected {
                Ok((link, control)) => {
                    let at = link.connection.remote_address();
                    tracing::info!(peer = %peer.name, %at, "link is up");
                    status.send_replace(LinkStatus::Up(Arc::clone(&link)));
                    backoff.reset();
                    set_connected(&peer.name, 1.0);
                    let mut kept = Kept { peer: &peer, link: &link, control: None };
                    let control = kept.control.insert(control);
                    let error;
                    (error, kept_for) = tokio::select! {
                        error = keep(&peer, &link, control, Some(&self.homes)) => (error, KEPT_FOR),
                        error = self.useless(&link) => (error, link.served.next_kept_for()),
                    };
                    set_connected(&peer.name, 0.0);
                    link.connection.close(0u32.into(), error.to_string().as_bytes());
                    tracing::warn!(peer = %peer.name, reason = %error, "link is down");
                    error.to_string()
                }
                Err(error) => {
                    tracing::debug!(peer = %peer.name, reason = %error, "cannot dial");
                    error.to_string()
                }
            };
            status.send_replace(LinkStatus::Down(reason));
            turn += 1;
            // Jitter, so that the two ends of a broken path do not dial in lockstep.
            let pause = backoff.next_pause().mul_f64(rand::random_range(0.75..1.25));
            tokio::select! {
                () = sleep(pause) => {}
                // The peer may be returning, or have new addresses.
                Ok(()) = record.changed() => backoff.reset(),
            }
        }
    }

    /// Opens a connection that carries only forwarded requests, to the syncer whose `turn` it is.
    /// It is kept for as long as the returned future is polled, which ends with the cause of its loss.
    pub async fn visit(
        &self,
        turn: usize,
    ) -> Result<(Arc<Link>, impl Future<Output = LinkError> + use<>), LinkError> {
        let peer = self.peer.borrow().clone();
        let path = (turn, &[Source::Listening, Source::NewPort][..]);
        let (link, mut control) = self.connect(&peer, path, (Purpose::Guest, KEPT_FOR)).await?;
        let kept = Arc::clone(&link);
        Ok((link, async move { keep(&peer, &kept, &mut control, None).await }))
    }

    /// Resolves when groups get no answers through this syncer and the peer has another one.
    async fn useless(&self, link: &Link) -> LinkError {
        loop {
            link.served.switch_due().await;
            if self.peer.borrow().syncers.len() > 1 {
                let what = "this syncer answers, but some nodes behind it do not: trying the next";
                return LinkError::Lost(what.into());
            }
        }
    }

    async fn connect(
        &self,
        peer: &PeerCluster,
        (turn, sources): (usize, &[Source]),
        usage: (Purpose, Duration),
    ) -> Result<(Arc<Link>, Wire), LinkError> {
        let none = || LinkError::Lost(format!("cluster {} has no syncer addresses", peer.name));
        let address = peer.syncers.get(turn % peer.syncers.len().max(1)).ok_or_else(none)?;
        let within = dial_timeout(peer.rtt_ms);
        let silent = move |_| LinkError::Lost(format!("no answer within {within:?}"));
        let attempt = |path| async move {
            timeout(within, self.dial(peer, path, usage)).await.map_err(silent)?
        };
        let result = async {
            let addresses = Resolver::system().resolve(address).await.map_err(LinkError::lost)?;
            let paths = sources.iter().flat_map(|from| addresses.iter().map(|to| (*from, *to)));
            first_to_answer(paths.collect(), attempt).await
        };
        result.await.map_err(|error| match error {
            LinkError::Lost(why) => LinkError::Lost(format!("{address}: {why}")),
            other => other,
        })
    }

    async fn dial(
        &self,
        peer: &PeerCluster,
        (source, address): (Source, SocketAddr),
        (purpose, kept_for): (Purpose, Duration),
    ) -> Result<(Arc<Link>, Wire), LinkError> {
        let meter = Arc::<Meter>::default();
        let config = transport::client_config(&self.tls, peer.rtt_ms, Arc::clone(&meter))?;
        let endpoint = endpoint_for(&self.endpoint, source, address)?;
        let connecting =
            endpoint.connect_with(config, address, "flotilla").map_err(LinkError::lost)?;
        let connection = connecting.await.map_err(LinkError::handshake)?;
        let result = self.exchange_hellos(peer, &connection, purpose).await.map_err(|error| {
            // The stream error has no cause; the connection has the peer's close reason.
            connection.close_reason().map_or(error, LinkError::handshake)
        });
        if let Err(error) = &result {
            connection.close(1u32.into(), error.to_string().as_bytes());
        }
        let (control, Hello { incarnation, newest: version, .. }) = result?;
        let (clock, knows, mesh, mesh_applied, level) = Default::default();
        let served = Served::new(std::time::Instant::now(), kept_for);
        Ok((
            Arc::new(Link {
                connection,
                clock,
                knows,
                mesh,
                mesh_applied,
                level,
                incarnation,
                version,
                meter,
                served,
                limiter: self.limiter.clone(),
                relays: Load::default(),
                silent_at: Mutex::default(),
            }),
            control,
        ))
    }

    /// The control stream, and the peer's handshake.
    async fn exchange_hellos(
        &self,
        peer: &PeerCluster,
        connection: &Connection,
        purpose: Purpose,
    ) -> Result<(Wire, Hello), LinkError> {
        let who = peer_of(connection)?;
        if who.cluster != peer.id {
            let (wanted, name) = (peer.id, &peer.name);
            let what = format!("dialed cluster {wanted} ({name}), reached {who}");
            return Err(LinkError::Identity(what));
        }
        let (send, receive) = connection.open_bi().await.map_err(LinkError::lost)?;
        send.set_priority(CONTROL_PRIORITY).map_err(LinkError::lost)?;
        let mut control = Wire::start(send, receive, |_| {});
        let ours = (self.hello)();
        let take_homes = (self.homes)();
        control.send(match purpose {
            Purpose::Link => Message::Hello(ours.clone()),
            Purpose::Guest => Message::Guest(ours.clone()),
        });
        let mut answer = control.next().await?;
        if let Message::Homes(homes) = answer {
            take_homes(homes);
            answer = control.next().await?;
        }
        match answer {
            Message::Hello(theirs) => {
                check_hello(&ours, &theirs, who.cluster)?;
                Ok((control, theirs))
            }
            Message::Refused { reason } => Err(LinkError::Identity(reason)),
            other => Err(LinkError::Protocol(format!("expected a handshake, got {other:?}"))),
        }
    }
}

/// Which of a peer's syncers this one dials first, modulo their number. The hash is a plain sum, so
/// that syncers with consecutive numbers in their names choose different ones.
pub(super) fn first_turn(own: &Identity) -> usize {
    own.name.bytes().chain([own.cluster.0]).map(usize::from).sum()
}

/// Checks the peer's handshake against ours and against the cluster in its certificate.
pub fn check_hello(ours: &Hello, theirs: &Hello, cluster: ClusterId) -> Result<(), LinkError> {
    if theirs.cluster != cluster {
        let claimed = theirs.cluster;
        let what =
            format!("the peer claims to be cluster {claimed}, but its certificate says {cluster}");
        return Err(LinkError::Identity(what));
    }
    if !ours.understands(theirs) {
        let (o, t) = (ours, theirs);
        let what = format!(
            "no common version: ours {} to {}, theirs {} to {}",
            o.oldest, o.newest, t.oldest, t.newest
        );
        return Err(LinkError::Protocol(what));
    }
    Ok(())
}

fn set_connected(peer: &str, up: f64) {
    metrics::gauge!("flotilla_link_connected", "peer" => peer.to_owned()).set(up);
}

/// The dialer's end of a link. The peer closes the connection when the control stream ends. So if
/// the dialer is stopped, as by a new incarnation, a task keeps that stream until the forwarded
/// requests in flight have their answers.
struct Kept<'a> {
    peer: &'a PeerCluster,
    link: &'a Arc<Link>,
    control: Option<Wire>,
}

impl Drop for Kept<'_> {
    fn drop(&mut self) {
        let (peer, link) = (self.peer.clone(), Arc::clone(self.link));
        if link.connection.close_reason().is_some() {
            return;
        }
        link.relays.close();
        let Some(mut control) = self.control.take().filter(|_| link.relays.requests() > 0) else {
            return;
        };
        tokio::spawn(async move {
            let answered = async {
                while link.relays.requests() > 0 {
                    sleep(PING_INTERVAL).await;
                }
            };
            let reason = tokio::select! {
                error = keep(&peer, &link, &mut control, None) => error.to_string(),
                () = answered => "it is no longer used".to_owned(),
            };
            link.connection.close(0u32.into(), reason.as_bytes());
        });
    }
}

/// Pings until the connection is lost, and returns the cause. A guest has no listener, and no gauges.
async fn keep(
    peer: &PeerCluster,
    link: &Link,
    control: &mut Wire,
    homes: Option<&HomesListener>,
) -> LinkError {
    let (mut take_homes, mut asked) = (None, Instant::now());
    let mut ticks = interval(PING_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut heard, mut answered) = (Instant::now(), Instant::now());
    let (mut counted, mut unanswered) = ((0, 0), 0u32);
    let mut is_draining = false;
    loop {
        if is_draining && link.relays.requests() == 0 {
            is_draining = false;
            control.send(Message::Drain);
        }
        tokio::select! {
            _ = ticks.tick() => {
                // The path may be longer than the topology file says.
                let measured_ms = link.connection.rtt().as_secs_f64() * 1000.0;
                let limit = ping_timeout(peer.rtt_ms).max(ping_timeout(Some(measured_ms)));
                let counts = (link.meter.acknowledged(), link.meter.saturated());
                let before = std::mem::replace(&mut counted, counts);
                if counts.1 != before.1 {
                    answered = Instant::now();
                }
                // A pong can be late behind bulk data, which acknowledged packets make up for.
                if counts != before && answered.elapsed() < PONG_TIMEOUT {
                    heard = Instant::now();
                }
                if heard.elapsed() > limit {
                    return LinkError::Lost(format!("no answer to pings for {limit:?}"));
                }
                if heard.elapsed() > limit / SILENT_FRACTION {
                    *link.silent_at.lock() = Some(counts.0);
                }
                if unanswered < PINGS_UNANSWERED_MAX {
                    unanswered += 1;
                    control.send(Message::Ping { sent_ms: clock::wall_ms() });
                }
                let Some(homes) = homes else { continue };
                let is_due = take_homes.is_none() && asked.elapsed() >= HOMES_INTERVAL;
                if is_due && link.version >= HOMES_VERSION {
                    (take_homes, asked) = (Some(homes()), Instant::now());
                    control.send(Message::AskHomes);
                }
                publish(peer, link);
            }
            message = control.next() => match message {
                Ok(Message::Pong { sent_ms, wall_ms, knows, mesh, level }) => {
                    (heard, answered) = (Instant::now(), Instant::now());
                    unanswered = unanswered.saturating_sub(1);
                    link.mesh.store(mesh, Ordering::Relaxed);
                    *link.level.lock() = level;
                    *link.knows.lock() = Some(knows);
                    link.clock.lock().ping(sent_ms, wall_ms, clock::wall_ms());
                }
                Ok(Message::Clock { wall_ms, age_ms }) => {
                    clock::hear(clock::Reading { wall_ms, age_ms });
                }
                Ok(Message::Homes(theirs)) => if let Some(take) = take_homes.take() {
                    take(theirs);
                },
                Ok(Message::Drain) => {
                    link.relays.close();
                    is_draining = true;
                }
                Ok(Message::MeshApplied { mesh }) => link.mesh_applied.store(mesh, Ordering::Relaxed),
                Ok(Message::Refused { reason }) => return LinkError::Identity(reason),
                Ok(other) => return LinkError::Protocol(format!("unexpected message: {other:?}")),
                // The stream error has no cause; the connection has the peer's close reason.
                Err(error) => return link.connection.close_reason().map_or(error, LinkError::lost),
            },
            reason = link.connection.closed() => return LinkError::lost(reason),
        }
    }
}

fn publish(peer: &PeerCluster, link: &Link) {
    let stats = link.connection.stats();
    let rtt: Duration = stats.path.rtt;
    let offset = link.clock.lock().offset_ms() as f64 / 1000.0;
    let lost = stats.path.lost_packets as f64;
    set_path(&peer.name, [rtt.as_secs_f64(), stats.path.cwnd as f64, lost, offset]);
}

fn set_path(peer: &str, [rtt, window, lost, offset]: [f64; 4]) {
    let name = || peer.to_owned();
    metrics::gauge!("flotilla_link_rtt_seconds", "peer" => name()).set(rtt);
    metrics::gauge!("flotilla_link_window_bytes", "peer" => name()).set(window);
    metrics::gauge!("flotilla_link_packets_lost", "peer" => name()).set(lost);
    metrics::gauge!("flotilla_link_clock_offset_seconds", "peer" => name()).set(offset);
}

/// Resets a peer's gauges when its dialer stops. Otherwise a removed peer would appear connected.
struct Gauges(String);

impl Drop for Gauges {
    fn drop(&mut self) {
        set_connected(&self.0, f64::NAN);
        set_path(&self.0, [f64::NAN; 4]);
    }
}
