//! TLS on a client's socket: the handshake, and a stream that needs no flush.
//!
//! A handshake is bounded in time by [`HANDSHAKE_MAX`], in size by rustls (64 KiB for a message),
//! and in number by `connections_max`, since the client holds its connection slot from the accept
//! on.

use super::socket::linger;
use flotilla_net::tls::client_port::ClientTls;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

/// The time from the accept to the end of the handshake.
pub(super) const HANDSHAKE_MAX: Duration = Duration::from_secs(10);

/// The first byte of a TLS handshake record. No RESP request starts with it.
const HANDSHAKE_RECORD: u8 = 0x16;

/// A client of a port that has TLS.
pub(super) enum Accepted {
    Encrypted(Box<Encrypted<TcpStream>>),
    /// The client does not use TLS, which the configuration allows.
    Plain(TcpStream),
}

/// Performs the handshake. The caller limits its time.
pub(super) async fn accept(mut stream: TcpStream, tls: &ClientTls) -> io::Result<Accepted> {
    let mut first = [0];
    if stream.peek(&mut first).await? == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    if first[0] == HANDSHAKE_RECORD {
        return match TlsAcceptor::from(tls.server()).accept(stream).into_fallible().await {
            Ok(stream) => Ok(Accepted::Encrypted(Box::new(Encrypted::new(stream)))),
            Err((error, mut stream)) => {
                // A reset would overtake the alert that gives the client the reason.
                linger(&mut stream).await;
                Err(error)
            }
        };
    }
    if tls.allows_plaintext() {
        return Ok(Accepted::Plain(stream));
    }
    stream.write_all(b"-ERR this port requires TLS: use rediss:// or redis-cli --tls\r\n").await?;
    linger(&mut stream).await;
    Err(io::Error::other("the client does not use TLS"))
}

/// A TLS stream that behaves like a socket: when a write reports all bytes as written, all of them
/// are in the kernel.
///
/// rustls accepts bytes that the socket cannot take yet, and sends them only when it is polled
/// again. So this stream withholds the last byte from its count until they are sent. The caller
/// then writes that byte again, as after any partial write, and that drives the sending.
pub(super) struct Encrypted<S> {
    stream: TlsStream<S>,
    /// The first byte of the next write is already encrypted.
    withheld: bool,
    has_client_closed: bool,
    /// Whether an empty write reports a reset, as on a socket. It does so only if the client had
    /// closed before the last bytes were written: many clients end TLS and then reset.
    reports_reset: bool,
}

impl<S> Encrypted<S> {
    pub(super) fn new(stream: TlsStream<S>) -> Encrypted<S> {
        Encrypted { stream, withheld: false, has_client_closed: false, reports_reset: false }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Encrypted<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let space = buf.remaining();
        let read = ready!(Pin::new(&mut self.stream).poll_read(cx, buf));
        self.has_client_closed |= space > 0 && buf.remaining() == space;
        match read {
            // Most clients close without `close_notify`. RESP shows by itself if it is cut short.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Poll::Ready(Ok(())),
            read => Poll::Ready(read),
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Encrypted<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let Encrypted { stream, withheld, has_client_closed, reports_reset } = &mut *self;
        if buf.is_empty() {
            return match *reports_reset {
                true => Pin::new(stream.get_mut().0).poll_write(cx, buf),
                false => Poll::Ready(Ok(0)),
            };
        }
        *reports_reset = *has_client_closed;
        if !*withheld {
            let written = ready!(Pin::new(&mut *stream).poll_write(cx, buf))?;
            if written < buf.len() || !stream.get_ref().1.wants_write() {
                return Poll::Ready(Ok(written));
            }
            *withheld = true;
            if written > 1 {
                return Poll::Ready(Ok(written - 1));
            }
        }
        ready!(Pin::new(stream).poll_flush(cx))?;
        *withheld = false;
        Poll::Ready(Ok(1))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
