//! RPC between processes: framed, multiplexed requests and responses over mutual TLS.
//!
//! A `Client` represents one peer process. It keeps up to five TCP connections to it, one per
//! [`Class`], so that a heartbeat never queues behind data, and dials each on first use. A `Server`
//! accepts connections and passes every request to its `Service`.
//!
//! ```text
//! Client::call ──▶ queue ──▶ writer ══ TLS ══▶ reader ──▶ Service::call
//!      ▲                                                        │
//!  response ◀────── reader ◀═══════════ writer ◀── queue ◀── ReplyTo::send
//! ```
//!
//! Guarantees:
//! * **Ordering.** `Client::call` enqueues the request before it returns its future. Within a
//!   class, requests reach `Service::call` in call order. When a connection closes, everything
//!   queued on it fails: a later call never overtakes a failed one, and no call made before the
//!   disconnect arrives after it.
//! * **Outcome.** [`RpcError::Unreachable`] means that the service never saw the request, and
//!   [`RpcError::Refused`] that it rejected it. After [`RpcError::Lost`] or [`RpcError::Timeout`]
//!   the outcome is unknown. Delivery is at most once.
//! * **Fail fast.** While a peer is down, calls fail immediately until the next dial is due (at
//!   most [`RECONNECT_MAX`]) or a connection of another class reaches it. Callers must back off
//!   before they retry.
//! * **Cancellation.** Dropping a call's future cancels it: a request that is still queued is not
//!   sent, and otherwise its response is ignored.
//!
//! These are bounded: calls and bytes in flight, calls and bytes queued (further calls fail as
//! unreachable), frame size, hello size, connections, and handshake time. An overloaded server
//! stops reading, so the client gets TCP backpressure.
//!
//! Liveness: each side sends a ping with its wall clock every second, and drops a connection that
//! has been silent for [`SILENCE_MAX`]. A server that has stopped reading because of overload waits
//! up to [`STALLED_MAX`] for its pending requests to make progress. `Client::clock` reports the
//! round-trip time and the clock offset.
//!
//! Authentication: both certificates must chain to the CA (see `tls`). The client then checks the
//! server's identity against its [`Expect`], and the server applies its `allow` predicate.

mod client;
mod frame;
#[cfg(feature = "lab")]
pub mod fuzz;
pub mod kinds;
mod lane;
mod server;
mod stats;
#[cfg(test)]
mod tests;

pub use client::Client;
pub use frame::PAYLOAD_BYTES_MAX;
pub use server::{ReplyTo, Server, Service};
pub use stats::PeerClock;

use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder};
use flotilla_topology::ids::{ClusterId, Identity, Role};
use std::sync::Arc;
use std::time::Duration;

/// Timeout for establishing the TCP connection.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout for the TLS and protocol handshakes, on both sides.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);

/// Wait after the first failed dial; it doubles with each further one.
pub const RECONNECT_MIN: Duration = Duration::from_millis(50);

/// Longest wait between dials.
pub const RECONNECT_MAX: Duration = Duration::from_secs(1);

/// How often each side of a connection sends a ping.
pub const PING_INTERVAL: Duration = Duration::from_secs(1);

/// A connection that is silent for this long, five ping intervals, is dropped.
pub const SILENCE_MAX: Duration = Duration::from_secs(5);

/// How long a server waits for outstanding responses when it shuts down.
pub const DRAIN_MAX: Duration = Duration::from_secs(2);

/// Calls in flight per connection. Raft pipelines tens, and command forwarding hundreds.
pub const IN_FLIGHT_CALLS_MAX: usize = 4_096;

/// Request bytes in flight per connection; a larger request is sent alone.
pub const IN_FLIGHT_BYTES_MAX: usize = 32 << 20;

/// Calls queued per connection, besides those in flight.
pub const QUEUED_CALLS_MAX: usize = 16_384;

/// Bytes queued per connection, besides those in flight.
pub const QUEUED_BYTES_MAX: usize = 64 << 20;

/// Outstanding requests per connection at which a server stops reading. It exceeds the client's
/// limit, because the server may still be working on calls that have timed out at the client.
pub const SERVED_CALLS_MAX: usize = 2 * IN_FLIGHT_CALLS_MAX;
/// Like [`SERVED_CALLS_MAX`], for the bytes of unanswered requests and unsent responses.
pub const SERVED_BYTES_MAX: usize = 2 * IN_FLIGHT_BYTES_MAX;

/// A server closes a connection that it has stopped reading if no response was produced or written
/// for this long. Those calls have timed out, and leaked requests must not block new ones.
pub const STALLED_MAX: Duration = Duration::from_secs(120);

/// Connections per server: some hundred peers with five classes each, several times.
pub const CONNECTIONS_MAX: usize = 4_096;

const _: () = assert!(PAYLOAD_BYTES_MAX <= QUEUED_BYTES_MAX);

/// A traffic class. Each has its own connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Class {
    /// Small and urgent: heartbeats, votes, leader lookups.
    Control = 0,
    /// Raft's log entries.
    Data = 1,
    /// Commands on behalf of clients.
    Forward = 2,
    /// Snapshots and other large transfers.
    Bulk = 3,
    /// Long polls, which would otherwise use up the in-flight limit of other calls.
    Wait = 4,
}

impl Class {
    /// All classes.
    pub const ALL: [Class; 5] =
        [Class::Control, Class::Data, Class::Forward, Class::Bulk, Class::Wait];

    /// The value of the metric label.
    pub fn as_str(self) -> &'static str {
        match self {
            Class::Control => "control",
            Class::Data => "data",
            Class::Forward => "forward",
            Class::Bulk => "bulk",
            Class::Wait => "wait",
        }
    }

    /// Whether the class carries Raft's appends, heartbeats and votes.
    pub fn is_rafts(self) -> bool {
        matches!(self, Class::Control | Class::Data)
    }

    fn from_byte(byte: u8) -> Option<Class> {
        Class::ALL.get(usize::from(byte)).copied()
    }
}

/// The identity that a client expects of its server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Expect {
    /// The peer's cluster.
    pub cluster: ClusterId,
    /// The peer's role.
    pub role: Role,
    /// The peer's name; `None` accepts any process of that role.
    pub name: Option<String>,
}

impl Expect {
    fn accepts(&self, peer: &Identity) -> bool {
        peer.cluster == self.cluster
            && peer.role == self.role
            && self.name.as_ref().is_none_or(|name| *name == peer.name)
    }
}

impl std::fmt::Display for Expect {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let name = self.name.as_deref().unwrap_or("*");
        write!(f, "flotilla://{}/{}/{name}", self.cluster, self.role.as_str())
    }
}

/// The request was understood but not executed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message} (code {code})")]
pub struct RpcRefused {
    /// The machine-readable reason. Codes below [`RpcRefused::FIRST_FREE`] are the transport's;
    /// each service defines its own from there on.
    pub code: u16,
    /// The human-readable reason, in one line.
    pub message: String,
}

impl RpcRefused {
    /// The service dropped the request, or its response could not be sent. The outcome is unknown,
    /// so callers of a [`Client`] see [`RpcError::Lost`] instead.
    pub const DROPPED: u16 = 1;
    /// The server was shutting down and did not look at the request. Callers of a [`Client`] see
    /// [`RpcError::Unreachable`] instead.
    pub const SHUTDOWN: u16 = 2;
    /// The request's payload is larger than [`PAYLOAD_BYTES_MAX`] and was not sent.
    pub const TOO_LARGE: u16 = 3;
    /// The service does not serve this kind of request.
    pub const UNKNOWN_KIND: u16 = 4;
    /// The first code that services may give a meaning.
    pub const FIRST_FREE: u16 = 16;

    /// A refusal with this code and message.
    pub fn new(code: u16, message: impl Into<String>) -> RpcRefused {
        RpcRefused { code, message: message.into() }
    }

    fn encode(&self) -> Bytes {
        let mut out = Encoder::with_capacity(self.message.len() + 8);
        out.put_u16(self.code);
        out.put_text(&self.message);
        out.into_bytes()
    }

    fn decode(payload: &[u8]) -> Result<RpcRefused, DecodeError> {
        let mut input = Decoder::new(payload);
        let code = input.u16()?;
        let message = input.text(PAYLOAD_BYTES_MAX)?.to_owned();
        input.finish()?;
        Ok(RpcRefused { code, message })
    }
}

/// Why a call has no result. The variants differ in what the caller may conclude.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RpcError {
    /// The request was certainly not delivered: it may be sent again, here after a pause or
    /// elsewhere at once.
    #[error("not delivered: {0}")]
    Unreachable(Arc<str>),
    /// The connection closed after the request was sent, or the peer dropped the request: the
    /// outcome is unknown.
    #[error("outcome unknown: {0}")]
    Lost(Arc<str>),
    /// The peer rejected the request.
    #[error("refused: {0}")]
    Refused(#[from] RpcRefused),
    /// The deadline passed after the request was sent: the outcome is unknown.
    #[error("outcome unknown: the request timed out")]
    Timeout,
}

impl RpcError {
    /// The error's text, for a message that already names the peer's address.
    pub fn without_address(&self, addr: &str) -> String {
        self.to_string().replacen(&format!(": {addr}: "), ": ", 1)
    }
}
