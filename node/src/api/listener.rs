//! Accepts the API's connections, limits their number and performs their TLS handshakes.

use super::stream::{Connection, Refusal, Socket, Stream};
use crate::server::direct::{ConnectionSlot, Direct};
use flotilla_net::tls::client_port::ClientTls;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

/// Connections beyond the limit that are accepted only to be refused with a reason. Further ones
/// wait in the kernel.
const REFUSALS_MAX: usize = 16;
/// The time from the accept to the end of the TLS handshake.
const HANDSHAKE_MAX: Duration = Duration::from_secs(10);
/// The first byte of a TLS handshake record. No HTTP request starts with it.
const HANDSHAKE_RECORD: u8 = 0x16;

pub(super) struct Listener {
    socket: TcpListener,
    tls: Option<ClientTls>,
    direct: Direct,
    /// One permit for each open socket.
    sockets: Arc<Semaphore>,
    /// One permit for each connection that is served.
    served: Arc<Semaphore>,
    handshakes: FuturesUnordered<BoxFuture<'static, Option<Stream>>>,
    abort: CancellationToken,
}

/// A connection's permits under the connection limits, released on drop.
pub(super) struct Permits {
    _socket: Option<OwnedSemaphorePermit>,
    served: Option<(OwnedSemaphorePermit, ConnectionSlot)>,
}

impl Drop for Permits {
    fn drop(&mut self) {
        metrics::gauge!("flotilla_api_connections").decrement(1.0);
    }
}

impl Listener {
    pub(super) fn new(
        socket: TcpListener,
        tls: Option<ClientTls>,
        direct: Direct,
        connections_max: usize,
        abort: CancellationToken,
    ) -> Listener {
        let sockets = Arc::new(Semaphore::new(connections_max + REFUSALS_MAX));
        let served = Arc::new(Semaphore::new(connections_max));
        Listener { socket, tls, direct, sockets, served, handshakes: Default::default(), abort }
    }

    fn admit(&mut self, tcp: TcpStream, peer: SocketAddr, socket: Option<OwnedSemaphorePermit>) {
        let served = self.served.clone().try_acquire_owned().ok();
        let served = served.and_then(|permit| Some((permit, self.direct.connect()?)));
        metrics::gauge!("flotilla_api_connections").increment(1.0);
        let permits = Permits { _socket: socket, served };
        let (tls, abort) = (self.tls.clone(), self.abort.child_token());
        self.handshakes.push(Box::pin(async move {
            // A failure only adds latency.
            let _ = tcp.set_nodelay(true);
            let local = tcp.local_addr().ok()?;
            let (socket, encrypted) = match &tls {
                None => (Box::new(tcp) as Box<dyn Socket>, false),
                Some(tls) => handshake_in_time(tcp, tls, peer).await?,
            };
            let needs_tls = tls.is_some_and(|tls| !encrypted && !tls.allows_plaintext());
            let refusal = match permits.served {
                _ if needs_tls => Some(Refusal::NeedsTls),
                None => Some(Refusal::TooManyConnections),
                Some(_) => None,
            };
            let connection = Connection::new((peer, local), encrypted, refusal);
            Some(Stream::new(socket, connection, permits, abort))
        }));
    }
}

impl axum::serve::Listener for Listener {
    type Io = Stream;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Stream, SocketAddr) {
        loop {
            let (socket, sockets) = (&mut self.socket, self.sockets.clone());
            let arrival = async move {
                let permit = sockets.acquire_owned().await.ok();
                // This pauses and retries after an error.
                (axum::serve::Listener::accept(socket).await, permit)
            };
            let ((tcp, peer), permit) = tokio::select! {
                biased;
                Some(ready) = self.handshakes.next() => {
                    let Some(stream) = ready else { continue };
                    let peer = stream.connection().peer;
                    return (stream, peer);
                }
                arrival = arrival => arrival,
            };
            self.admit(tcp, peer, permit);
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }
}

/// The socket to serve, and whether it is encrypted.
async fn handshake_in_time(
    tcp: TcpStream,
    tls: &ClientTls,
    peer: SocketAddr,
) -> Option<(Box<dyn Socket>, bool)> {
    let error = match tokio::time::timeout(HANDSHAKE_MAX, handshake(tcp, tls)).await {
        Ok(Ok(socket)) => return Some(socket),
        // Health checks of load balancers connect and close.
        Ok(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => return None,
        Ok(Err(error)) => error,
        Err(elapsed) => elapsed.into(),
    };
    metrics::counter!("flotilla_client_tls_failures_total").increment(1);
    tracing::info!(%peer, %error, "the TLS handshake of an API client failed");
    None
}

async fn handshake(tcp: TcpStream, tls: &ClientTls) -> io::Result<(Box<dyn Socket>, bool)> {
    let mut first = [0];
    match tcp.peek(&mut first).await? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        // `server` returns the certificate that was loaded last.
        _ if first[0] == HANDSHAKE_RECORD => {
            Ok((Box::new(TlsAcceptor::from(tls.server()).accept(tcp).await?), true))
        }
        _ => Ok((Box::new(tcp), false)),
    }
}
