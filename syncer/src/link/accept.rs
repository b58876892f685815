//! Accepts connections from other clusters' syncers, authenticates them, answers their pings, and
//! dispatches each group's stream.

use super::dial::check_hello;
use super::handshake_limit::{Admission, Handshake, HandshakeLimiter};
use super::reassembly::OrderedStream;
use super::relay::{AnswerWindow, AskedRelay, RELAY_STREAMS, UNREAD};
use super::stream::{Head, Wire};
use super::{
    CONNECTIONS_MAX, CONTROL_PRIORITY, HANDSHAKE_TIMEOUT, LinkError, Purpose, STREAMS_MAX, peer_of,
};
use crate::wire::audit::AuditMessage;
use crate::wire::full_sync::FullSyncMessage;
use crate::wire::{CLOCK_VERSION, KIND_RELAY, MESH_APPLIED_VERSION, RELAY_VERSION};
use crate::wire::{
    HISTORY_VERSION, HOMES_VERSION, Hello, LEVEL_VERSION, Message, PeerHomes, Shape,
};
use flotilla_base::clock;
use flotilla_group::sync::full::import_request::SyncSnapshotMeta;
use flotilla_topology::api::View;
use flotilla_topology::ids::{ClusterId, GroupId, Identity, Origin};
use flotilla_topology::policy::FormatLevel;
use flotilla_topology::slot::SlotRange;
use quinn::{Connection, Endpoint, Incoming, RecvStream, SendStream};
use std::sync::Arc;
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;

/// A remote group's stream that has been opened but not answered yet.
pub struct Opened {
    /// The required origin of its effects: the certificate's cluster, at the incarnation given in
    /// the handshake.
    pub origin: Origin,
    /// The sending syncer.
    pub from: Identity,
    /// Name of the namespace.
    pub namespace: String,
    /// The sender's group.
    pub group: GroupId,
    /// Its slots.
    pub slots: SlotRange,
    /// The shape of the namespace in the sending cluster.
    pub shape: Shape,
    pub wire: Wire,
}

/// The acceptor's interface to the rest of the process.
pub trait Host: Send + Sync + 'static {
    /// Our handshake message.
    fn hello(&self) -> Hello;
    /// This cluster's peers, and the status of each.
    fn knows(&self) -> Vec<(ClusterId, View)>;
    /// The version of that peer list. 0 is not sent.
    fn mesh_version(&self) -> u64 {
        0
    }
    /// The highest mesh version that all synced groups here have applied.
    fn mesh_applied(&self) -> u64 {
        0
    }
    /// This cluster's format level.
    fn level(&self) -> FormatLevel {
        FormatLevel::ONE
    }
    /// This cluster's assignments, if `_peer` is a live or fenced peer.
    fn homes(&self, _peer: ClusterId) -> Option<PeerHomes> {
        None
    }
    /// Checks whether a cluster may currently link with this one.
    fn admits(&self, cluster: ClusterId) -> Result<(), String>;
    /// Takes a group's stream; must not block.
    fn opened(&self, stream: Opened);
    /// Takes a full-sync stream; must not block.
    fn full_syncs(&self, merge: OpenedFullSync);
    /// Takes the stream of an audit; must not block.
    fn audits(&self, audit: OpenedAudit);
    /// Takes a request for histories; must not block.
    fn histories(&self, asked: AskedHistories);
    /// Takes a request for marks; must not block.
    fn marks(&self, _asked: AskedMarks) {}
    /// Takes a forwarded request; must not block.
    fn relays(&self, _asked: AskedRelay) {}
    /// Changes when the process begins to stop. A link drops it once its peer awaits no answers.
    fn stopping(&self) -> Option<watch::Receiver<bool>> {
        None
    }
}

/// Accepts until the endpoint is closed.
pub async fn run(endpoint: Endpoint, host: Arc<dyn Host>) {
    let (limiter, permits) =
        (HandshakeLimiter::default(), Arc::new(Semaphore::new(CONNECTIONS_MAX)));
    while let Some(incoming) = endpoint.accept().await {
        let from = incoming.remote_address();
        let handshake = match limiter.receive(from.ip(), incoming.remote_address_validated()) {
            Admission::Accept(handshake) => handshake,
            Admission::Retry => {
                let _ = incoming.retry(); // cannot fail for an unvalidated address
                continue;
            }
            Admission::Refuse => {
                count_refused("too_many");
                incoming.refuse();
                continue;
            }
        };
        let (host, permits) = (Arc::clone(&host), Arc::clone(&permits));
        tokio::spawn(async move {
            match take(incoming, handshake, &host, &permits).await {
                // A fenced peer dials again every second, and its own status has the reason.
                Err(LinkError::Identity(reason)) => {
                    flotilla_base::log_repeated!(warn, %from, %reason, "incoming link ended");
                }
                Err(error) => tracing::warn!(%from, reason = %error, "incoming link ended"),
                Ok(_) => {}
            }
        });
    }
}

fn count_refused(reason: &'static str) {
    metrics::counter!("flotilla_link_refused_total", "reason" => reason).increment(1);
}

async fn take(
    incoming: Incoming,
    pending: Handshake,
    host: &Arc<dyn Host>,
    permits: &Semaphore,
) -> Result<(), LinkError> {
    let handshake = timeout(HANDSHAKE_TIMEOUT, incoming);
    let connection = handshake.await.map_err(LinkError::lost)?.map_err(LinkError::handshake)?;
    drop(pending); // the peer has presented a valid certificate
    let result = serve(&connection, host, permits).await;
    if let Err(error) = &result {
        count_refused(match error {
            LinkError::Identity(_) => "identity",
            LinkError::Protocol(_) => "protocol",
            LinkError::Full => "too_many",
            _ => "lost",
        });
        connection.close(1u32.into(), error.to_string().as_bytes());
    }
    result
}

async fn serve(
    connection: &Connection,
    host: &Arc<dyn Host>,
    permits: &Semaphore,
) -> Result<(), LinkError> {
    let peer = peer_of(connection)?;
    let ours = host.hello();
    if peer.cluster == ours.cluster {
        return Err(LinkError::Identity(format!(
            "{peer} belongs to this cluster, which cannot link to itself"
        )));
    }
    // A fenced peer is refused only in the handshake, after it has been told the homes.
    admits(&**host, peer.cluster, Purpose::Guest).map_err(LinkError::Identity)?;
    let _permit = permits.try_acquire().map_err(|_| LinkError::Full)?;
    // The first stream is the control stream. Nothing is accepted before its handshake.
    let exchanged = timeout(HANDSHAKE_TIMEOUT, exchange_hellos(connection, &**host, &peer));
    let (theirs, purpose, mut control) = exchanged.await.map_err(LinkError::lost)??;
    let origin = Origin { cluster: peer.cluster, incarnation: theirs.incarnation };
    tracing::info!(%peer, at = %connection.remote_address(), ?purpose, "accepted a link");
    let mut reported_applied = 0;
    let (window, mut stopping) = (AnswerWindow::default(), None);
    if theirs.newest >= RELAY_VERSION {
        // Credits take memory, so only an admitted peer gets these.
        connection.set_max_concurrent_bi_streams((STREAMS_MAX + RELAY_STREAMS).into());
        stopping = host.stopping();
    }
    loop {
        tokio::select! {
            message = control.next() => match message? {
                Message::Ping { sent_ms } => {
                    // A peer that was fenced or removed meanwhile is disconnected at its next ping.
                    if let Err(reason) = admits(&**host, peer.cluster, purpose) {
                        // Close before the streams end, so that the peer sees this reason first.
                        connection.close(1u32.into(), reason.as_bytes());
                        return Err(LinkError::Identity(reason));
                    }
                    if purpose == Purpose::Link && host.hello().incarnation != ours.incarnation {
                        return Err(LinkError::new_incarnation());
                    }
                    let applied = host.mesh_applied();
                    if theirs.newest >= MESH_APPLIED_VERSION && applied > reported_applied {
                        reported_applied = applied;
                        control.send(Message::MeshApplied { mesh: applied });
                    }
                    let clock::Reading { wall_ms, age_ms } = clock::reading();
                    let knows = host.knows();
                    if theirs.newest >= CLOCK_VERSION {
                        control.send(Message::Clock { wall_ms, age_ms });
                    }
                    let mesh = if theirs.newest > 1 { host.mesh_version() } else { 0 };
                    let reads_level = theirs.newest >= LEVEL_VERSION;
                    let level = if reads_level { host.level() } else { FormatLevel::ONE };
                    control.send(Message::Pong { sent_ms, wall_ms, knows, mesh, level });
                }
                Message::Drain => stopping = None,
                Message::AskHomes => {
                    if let Some(homes) = host.homes(peer.cluster) {
                        control.send(Message::Homes(homes));
                    }
                }
                other => {
                    return Err(LinkError::Protocol(format!("unexpected message: {other:?}")));
                }
            },
            Some(()) = begins_to_stop(&mut stopping) => control.send(Message::Drain),
            stream = connection.accept_bi() => {
                let stream = stream.map_err(LinkError::lost)?;
                let (from, connection, host) = (peer.clone(), connection.clone(), host.clone());
                let (kind, window) = ((theirs.newest, purpose), window.clone());
                // In a task of its own: a lost packet of one stream must not hold up the others.
                tokio::spawn(dispatch(stream, kind, window, origin, from, connection, host));
            }
        }
    }
}

/// Every peer may be a guest, also a fenced one.
fn admits(host: &dyn Host, cluster: ClusterId, purpose: Purpose) -> Result<(), String> {
    match purpose {
        Purpose::Guest if host.knows().iter().any(|(peer, _)| *peer == cluster) => Ok(()),
        _ => host.admits(cluster),
    }
}

async fn begins_to_stop(stopping: &mut Option<watch::Receiver<bool>>) -> Option<()> {
    stopping.as_mut()?.changed().await.ok()
}

async fn exchange_hellos(
    connection: &Connection,
    host: &dyn Host,
    peer: &Identity,
) -> Result<(Hello, Purpose, Wire), LinkError> {
    let (send, receive) = connection.accept_bi().await.map_err(LinkError::lost)?;
    send.set_priority(CONTROL_PRIORITY).map_err(LinkError::lost)?;
    let mut control = Wire::start(send, receive, |_| {});
    let (theirs, purpose) = match control.next().await? {
        Message::Hello(theirs) => (theirs, Purpose::Link),
        Message::Guest(theirs) => (theirs, Purpose::Guest),
        _ => return Err(LinkError::Protocol("a link must begin with a handshake".into())),
    };
    let ours = host.hello();
    if let Err(error) = check_hello(&ours, &theirs, peer.cluster) {
        control.close_with(Message::Refused { reason: error.to_string() });
        return Err(error);
    }
    let homes = host.homes(peer.cluster).filter(|_| theirs.newest >= HOMES_VERSION);
    homes.into_iter().for_each(|homes| control.send(Message::Homes(homes)));
    if let Err(reason) = admits(host, peer.cluster, purpose) {
        control.close_with(Message::Refused { reason: reason.clone() });
        // Closing the connection first would discard both messages.
        let _ = timeout(HANDSHAKE_TIMEOUT / 2, connection.closed()).await;
        return Err(LinkError::Identity(reason));
    }
    control.send(Message::Hello(ours));
    Ok((theirs, purpose, control))
}

/// Dispatches a stream by its first message, which the sender writes when it opens the stream.
async fn dispatch(
    (send, receive): (SendStream, RecvStream),
    (version, purpose): (u8, Purpose),
    window: AnswerWindow,
    origin: Origin,
    from: Identity,
    connection: Connection,
    host: Arc<dyn Host>,
) {
    let mut stream = OrderedStream::new(receive);
    let head = timeout(HANDSHAKE_TIMEOUT, Head::peek(&mut stream)).await;
    let Ok(Ok(Head { len, kind })) = head else { return stream.stop(UNREAD) };
    if kind == KIND_RELAY {
        return host.relays(AskedRelay { origin, len, send, stream, window });
    }
    if purpose == Purpose::Guest {
        return connection.close(1u32.into(), b"a guest may only forward requests");
    }
    let mut wire = Wire::accept(send, stream, version >= HISTORY_VERSION);
    match wire.next_unless_silent(HANDSHAKE_TIMEOUT).await {
        Ok(Message::Open { namespace, group, slots, shape }) => {
            host.opened(Opened { origin, from, namespace, group, slots, shape, wire });
        }
        Ok(Message::FullSync(FullSyncMessage::Open { namespace, id, cut, shape })) => {
            host.full_syncs(OpenedFullSync { origin, from, namespace, id, cut: *cut, shape, wire });
        }
        Ok(Message::Audit(AuditMessage::Open { namespace })) => {
            host.audits(OpenedAudit { from, namespace, wire });
        }
        Ok(Message::AskHistories { namespace, slots }) => {
            host.histories(AskedHistories { by: origin.cluster, namespace, slots, wire });
        }
        Ok(Message::AskMarks { namespace }) => host.marks(AskedMarks { namespace, wire }),
        Ok(_) => connection.close(1u32.into(), b"a stream must begin with an open message"),
        Err(LinkError::Protocol(what)) => connection.close(1u32.into(), what.as_bytes()),
        // An abandoned stream does not affect the connection.
        Err(_) => {}
    }
}

/// Another cluster's request for the histories of the groups that own some slots.
pub struct AskedHistories {
    /// The cluster of the certificate.
    pub by: ClusterId,
    /// Name of the namespace.
    pub namespace: String,
    pub slots: SlotRange,
    pub wire: Wire,
}

/// Another cluster's request for the marks of a namespace.
pub struct AskedMarks {
    /// Name of the namespace.
    pub namespace: String,
    pub wire: Wire,
}

/// A full sync that another cluster's syncer wants to begin.
pub struct OpenedFullSync {
    /// The cluster of the certificate, at the incarnation given in its handshake.
    pub origin: Origin,
    /// The sending syncer.
    pub from: Identity,
    /// Name of the namespace.
    pub namespace: String,
    /// Identifies this attempt.
    pub id: u64,
    /// The metadata of the sync snapshot.
    pub cut: SyncSnapshotMeta,
    /// The shape of the namespace in the sending cluster.
    pub shape: Shape,
    pub wire: Wire,
}

/// An audit that another cluster's syncer wants to begin.
pub struct OpenedAudit {
    /// The requesting syncer.
    pub from: Identity,
    /// Name of the namespace.
    pub namespace: String,
    pub wire: Wire,
}
