//! QUIC tuning for a WAN, and the underlying UDP socket.
//!
//! With quinn's defaults, a 60 ms path with 0.1 % loss carries 1 MB/s; with BBR and windows sized
//! to the bandwidth-delay product it carries over 100 MB/s. A stream carries at most its window
//! per round trip. Large stream windows need `reassembly`.

use super::congestion::{CappedBbr, Meter};
use super::{IDLE_TIMEOUT, KEEP_ALIVE, LinkError, STREAMS_MAX, ping_timeout};
use flotilla_net::tls::Tls;
use flotilla_topology::units::format_size;
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::{ClientConfig, Endpoint, EndpointConfig, IdleTimeout, ServerConfig, TransportConfig};
use quinn::{TokioRuntime, VarInt};
use socket2::{Domain, Protocol, Socket, Type};
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// The limits of a stream's window: its bytes that are in flight or unread. The larger one carries
/// 70 MB/s at a round trip of 200 ms.
const STREAM_WINDOW: (u32, u32) = (2 << 20, 16 << 20);
/// The window of an incoming stream is this fraction of the syncer's memory. As many streams must
/// go unread, as while they wait for a `MOVE`, before they block the others of their connection.
const STREAM_WINDOWS: u32 = 32;
/// The smallest connection window: the limit on unread and on unacknowledged bytes.
pub const CONNECTION_WINDOW_MIN: u32 = 64 << 20;
/// The largest window of an outgoing connection.
pub const CONNECTION_WINDOW_MAX: u32 = 256 << 20;
/// The fastest path that one connection shall fill: 10 Gbit/s.
const PATH_BYTES_PER_MS: f64 = 1_250_000.0;
/// Socket buffers: a burst of some milliseconds at full speed. The kernel may give less.
const SOCKET_BUFFER_BYTES: usize = 8 << 20;

/// The connection window for this round trip time: the bandwidth-delay product, within limits.
pub fn connection_window(rtt_ms: Option<f64>) -> u32 {
    let product = (rtt_ms.unwrap_or(0.0).max(0.0) * PATH_BYTES_PER_MS) as u64;
    let product = u32::try_from(product).unwrap_or(u32::MAX);
    product.clamp(CONNECTION_WINDOW_MIN, CONNECTION_WINDOW_MAX)
}

/// The window of each incoming stream, for a syncer with this `memory` setting.
fn stream_window(memory: u64) -> u32 {
    let share = u32::try_from(memory / u64::from(STREAM_WINDOWS)).unwrap_or(u32::MAX);
    share.clamp(STREAM_WINDOW.0, STREAM_WINDOW.1)
}

/// Limits and timers of a connection. The shorter idle timeout of the two ends holds.
pub fn tuning(rtt_ms: Option<f64>, idle: Duration, meter: Arc<Meter>) -> TransportConfig {
    let window = connection_window(rtt_ms);
    let idle = IdleTimeout::try_from(idle).expect("a few seconds are a valid idle timeout");
    let mut config = TransportConfig::default();
    config
        .congestion_controller_factory(Arc::new(CappedBbr(meter)))
        .stream_receive_window(VarInt::from_u32(STREAM_WINDOW.0))
        .receive_window(VarInt::from_u32(window))
        .send_window(u64::from(window))
        .max_concurrent_bidi_streams(VarInt::from_u32(STREAMS_MAX))
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .datagram_receive_buffer_size(None)
        .keep_alive_interval(Some(KEEP_ALIVE))
        .max_idle_timeout(Some(idle))
        // With the default of 333 ms, a lost first packet would cost a third of a second.
        .initial_rtt(Duration::from_secs_f64(rtt_ms.unwrap_or(100.0).clamp(10.0, 1000.0) / 1000.0));
    config
}

/// The QUIC configuration for dialing a peer.
pub fn client_config(
    tls: &Tls,
    rtt_ms: Option<f64>,
    meter: Arc<Meter>,
) -> Result<ClientConfig, LinkError> {
    let crypto = QuicClientConfig::try_from(tls.quic_client())
        .map_err(|error| LinkError::Tls(error.to_string()))?;
    let mut config = ClientConfig::new(Arc::new(crypto));
    config.transport_config(Arc::new(tuning(rtt_ms, ping_timeout(rtt_ms), meter)));
    Ok(config)
}

/// An endpoint that accepts links, and dials from the same port. `memory` is the syncer's setting.
pub fn endpoint(listen: SocketAddr, tls: &Tls, memory: u64) -> Result<Endpoint, LinkError> {
    let crypto = QuicServerConfig::try_from(tls.quic_server())
        .map_err(|error| LinkError::Tls(error.to_string()))?;
    let mut server = ServerConfig::with_crypto(Arc::new(crypto));
    let (mut config, window) = (tuning(None, IDLE_TIMEOUT, Arc::default()), stream_window(memory));
    let all_streams = window * STREAM_WINDOWS;
    config.stream_receive_window(window.into()).receive_window(all_streams.into());
    server.transport_config(Arc::new(config));
    // A relay or a NAT between us may change the sender's port at any time.
    server.migration(true);
    let bind = |source| LinkError::Bind { addr: listen.to_string(), source };
    let socket = socket(listen).map_err(bind)?;
    match UdpBuffers::granted() {
        Ok(buffers) if buffers.are_small() => tracing::warn!("{buffers}"),
        Ok(buffers) => tracing::info!("{buffers}"),
        Err(error) => tracing::warn!(%error, "cannot read the size of the UDP buffers"),
    }
    Endpoint::new(EndpointConfig::default(), Some(server), socket, Arc::new(TokioRuntime))
        .map_err(bind)
}

/// An endpoint that only dials.
pub fn dialing_endpoint(from: SocketAddr) -> Result<Endpoint, LinkError> {
    let failed = |error| LinkError::Lost(format!("cannot open a socket on {}: {error}", from.ip()));
    let socket = socket(from).map_err(failed)?;
    Endpoint::new(EndpointConfig::default(), None, socket, Arc::new(TokioRuntime)).map_err(failed)
}

/// The buffers that this machine gives a link's socket. They are displayed with any remedy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[doc(hidden)]
pub struct UdpBuffers {
    receive_bytes: usize,
    send_bytes: usize,
}

impl UdpBuffers {
    /// Asks the kernel, with a socket that is never bound.
    pub fn granted() -> std::io::Result<UdpBuffers> {
        let socket = unbound_socket(Domain::IPV4)?;
        // Linux reports twice the size that was set.
        let (receive, send) = (socket.recv_buffer_size()?, socket.send_buffer_size()?);
        Ok(UdpBuffers { receive_bytes: receive / 2, send_bytes: send / 2 })
    }

    /// Whether either is smaller than a link wants.
    pub fn are_small(&self) -> bool {
        self.receive_bytes.min(self.send_bytes) < SOCKET_BUFFER_BYTES
    }
}

impl fmt::Display for UdpBuffers {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [receive, send] =
            [self.receive_bytes, self.send_bytes].map(|it| format_size(it as u64));
        write!(out, "links get UDP buffers of {receive} to receive and {send} to send")?;
        match self.are_small() {
            true => write!(
                out,
                ", which can slow a fast link: set net.core.rmem_max and net.core.wmem_max to \
                 {SOCKET_BUFFER_BYTES}"
            ),
            false => Ok(()),
        }
    }
}

fn unbound_socket(domain: Domain) -> std::io::Result<Socket> {
    let socket = Socket::new(domain, Type::DGRAM, Some(Protocol::UDP))?;
    // Best effort: the kernel caps the sizes at the system's limit.
    let _ = socket.set_recv_buffer_size(SOCKET_BUFFER_BYTES);
    let _ = socket.set_send_buffer_size(SOCKET_BUFFER_BYTES);
    Ok(socket)
}

fn socket(listen: SocketAddr) -> std::io::Result<std::net::UdpSocket> {
    let socket = unbound_socket(Domain::for_address(listen))?;
    if listen.is_ipv6() {
        // `[::]` then accepts IPv4 peers too, whatever the system's default.
        let _ = socket.set_only_v6(false);
    }
    socket.set_nonblocking(true)?;
    socket.bind(&listen.into())?;
    Ok(socket.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stream_window_follows_the_memory_within_bounds() {
        let windows = [4 << 20, 256 << 20, 512 << 20, u64::MAX].map(stream_window);
        assert_eq!(windows, [2 << 20, 8 << 20, 16 << 20, 16 << 20]);
    }

    #[test]
    fn small_buffers_are_named_with_their_settings() {
        let small =
            UdpBuffers { receive_bytes: 1 << 20, send_bytes: SOCKET_BUFFER_BYTES }.to_string();
        assert!(small.contains("1.0 MiB to receive") && small.contains("rmem_max"), "{small}");
        let whole =
            UdpBuffers { receive_bytes: SOCKET_BUFFER_BYTES, send_bytes: SOCKET_BUFFER_BYTES };
        assert!(!whole.are_small() && !whole.to_string().contains("rmem_max"));
    }

    #[test]
    fn windows_follow_the_path_within_bounds() {
        assert_eq!(connection_window(None), CONNECTION_WINDOW_MIN);
        assert_eq!(connection_window(Some(10.0)), CONNECTION_WINDOW_MIN);
        assert_eq!(connection_window(Some(100.0)), 125_000_000);
        assert_eq!(connection_window(Some(1e12)), CONNECTION_WINDOW_MAX);
        assert_eq!(connection_window(Some(-1.0)), CONNECTION_WINDOW_MIN);
    }
}
