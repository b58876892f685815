//! QUIC between the syncers of two clusters.
//!
//! The sending syncer dials and keeps one connection per peer cluster. It carries a control stream
//! (the handshake, and pings with the wall clock) and one stream per group, which avoids
//! head-of-line blocking between groups. Invariants:
//! * Certificates prove that both ends are syncers, that the dialer reached the intended cluster,
//!   and which cluster connected to the acceptor. No syncer can send on behalf of another cluster.
//! * Control messages never queue behind data: they have their own stream and a higher priority.
//! * A peer that acknowledges no packet within [`ping_timeout`] is considered down, and its next
//!   syncer is dialed. The same happens when its syncer answers but its nodes do not.
//! * Bytes that move are progress: no timeout ends a transfer for being slow.
//! * Unauthenticated clients cannot lock peers out: connections that have not presented a
//!   certificate count against a separate limit.
//!
//! Links use BBR, because CUBIC collapses under slight loss.

pub mod accept;
mod addresses;
pub mod bandwidth;
pub mod congestion;
pub mod dial;
mod handshake_limit;
pub(crate) mod lag;
pub mod progress;
mod reassembly;
pub mod relay;
pub mod served;
pub mod stream;
pub mod transport;

use flotilla_net::tls::Tls;
use flotilla_topology::ids::{Identity, Role};
use rustls::pki_types::CertificateDer;
use std::time::Duration;

/// The QUIC keep-alive interval.
pub const KEEP_ALIVE: Duration = Duration::from_millis(250);
/// The accepting side's idle timeout. That side does not know the round trip time, and loses
/// nothing by waiting, because the dialing side acts first.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// The shortest ping timeout: five ping intervals.
pub const PING_TIMEOUT_MIN: Duration = Duration::from_millis(1250);
/// The ping timeout in round trips. A lost packet is retransmitted after one or two.
const PING_TIMEOUT_ROUND_TRIPS: f64 = 4.0;
/// The round trip time that is assumed if the topology file gives none.
const RTT_MS_UNKNOWN: f64 = 400.0;
/// Longer round trips do not raise the ping timeout further.
const RTT_MS_MAX: f64 = 2_000.0;
/// How long the accepting side waits for the TLS handshake, and for a stream's first message.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(4);
/// The first backoff pause between dials.
pub const REDIAL_MIN: Duration = Duration::from_millis(50);
/// The longest backoff pause between dials.
pub const REDIAL_MAX: Duration = Duration::from_secs(1);
/// How often a ping checks the peer's liveness and clock.
pub const PING_INTERVAL: Duration = Duration::from_millis(250);
/// Priority of the control stream; groups have 0.
pub const CONTROL_PRIORITY: i32 = 10;
/// Priority of forwarded requests and answers that yield to the groups.
pub const RELAY_PRIORITY: i32 = -1;
/// Priority of audit streams, which get only spare bandwidth.
pub const AUDIT_PRIORITY: i32 = -10;
/// Group streams that one connection may have open: a namespace has at most 1024 groups.
pub const STREAMS_MAX: u32 = 4096;
/// Links that are accepted at one time, from all peers. Handshakes have limits of their own.
pub const CONNECTIONS_MAX: usize = 256;

/// How long a peer at this round trip time may leave pings unanswered. This is the links' share of
/// the three seconds in which one syncer takes over from another.
pub fn ping_timeout(rtt_ms: Option<f64>) -> Duration {
    let rtt_ms = rtt_ms.unwrap_or(RTT_MS_UNKNOWN).clamp(0.0, RTT_MS_MAX);
    PING_TIMEOUT_MIN.max(Duration::from_secs_f64(rtt_ms * PING_TIMEOUT_ROUND_TRIPS / 1000.0))
}

/// The time limit of a dial, including the TLS and link handshakes.
pub fn dial_timeout(rtt_ms: Option<f64>) -> Duration {
    ping_timeout(rtt_ms) * 2
}

/// Why a link cannot be used; the text goes to the other side and into the log.
#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    /// The socket cannot be opened.
    #[error("cannot bind {addr}/udp: {source} (set listen.link, or stop the process using it)")]
    Bind { addr: String, source: std::io::Error },
    /// The certificates cannot be used for QUIC.
    #[error("certificates unusable for QUIC: {0}")]
    Tls(String),
    /// The other side has the wrong identity or is not admitted.
    #[error("{0}")]
    Identity(String),
    /// The other side could not be reached, or was lost.
    #[error("{0}")]
    Lost(String),
    /// The limit of incoming links is reached.
    #[error("the limit of {CONNECTIONS_MAX} incoming links is reached")]
    Full,
    /// The other side has violated the protocol.
    #[error("protocol: {0}")]
    Protocol(String),
}

/// What a connection carries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Purpose {
    /// Everything.
    Link,
    /// Only forwarded requests, which the nodes judge. It outlasts fences and incarnations.
    Guest,
}

impl LinkError {
    fn lost(error: impl std::fmt::Display) -> LinkError {
        LinkError::Lost(error.to_string())
    }

    /// A connection carries the incarnations of its handshake, and ends when one is raised.
    fn new_incarnation() -> LinkError {
        LinkError::Lost("the cluster's incarnation was raised".into())
    }

    /// A failed handshake, with its cause in front if TLS ended it for a known one.
    fn handshake(error: quinn::ConnectionError) -> LinkError {
        let code = match &error {
            quinn::ConnectionError::TransportError(ours) => ours.code,
            quinn::ConnectionError::ConnectionClosed(theirs) => theirs.error_code,
            _ => return LinkError::lost(error),
        };
        // QUIC carries TLS alert n as error code 0x100 + n.
        let alert = u64::from(code).checked_sub(0x100).and_then(|alert| u8::try_from(alert).ok());
        match alert.and_then(flotilla_net::tls::explain::alert_cause) {
            Some(cause) => LinkError::Lost(format!("{cause} ({error})")),
            None => LinkError::lost(error),
        }
    }
}

/// The identity in the other end's verified certificate, which must be a syncer's.
pub fn peer_of(connection: &quinn::Connection) -> Result<Identity, LinkError> {
    let certs = connection
        .peer_identity()
        .and_then(|any| any.downcast::<Vec<CertificateDer<'static>>>().ok())
        .ok_or_else(|| LinkError::Identity("no certificate was presented".into()))?;
    let identity =
        Tls::peer_identity(&certs).map_err(|error| LinkError::Identity(error.to_string()))?;
    if identity.role != Role::Syncer {
        return Err(LinkError::Identity(format!("{identity} is not a syncer")));
    }
    Ok(identity)
}

#[cfg(test)]
mod tests;
