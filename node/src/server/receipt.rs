//! Whether a client has missed the replies that were just written to it.
//!
//! A client that has closed only its sending side looks like one that has gone, until it is sent
//! something: only the latter answers with a reset. A reset without a close before it proves
//! nothing, since some clients end every connection that way.
//!
//! A client that had timed out is not sent a large command's reply. Any other has missed it if the
//! write fails, or if the client closes and its socket answers with a reset. In doubt the reply
//! counts as received, since to skip an intended command is worse than to repeat one.

use bytes::BufMut;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// How long a close and a reset may take to arrive. An identical command of another connection
/// waits that long if the client sends nothing.
pub(super) const RECEIPT_WAIT: Duration = Duration::from_millis(100);
/// A reset does not wake a reader that has seen the close, so it is polled.
const RESET_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// What a client did after its replies were written.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Reaction {
    /// It sent this many bytes.
    Input(usize),
    /// It closed without reading them.
    Missed,
    /// It may have read them.
    Unclear,
}

/// Waits for a client's reaction, reading into `input`. It never completes for a client that stays
/// silent, or closes after it has read everything. Cancel-safe.
pub(super) async fn reaction<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut S,
    mut input: impl BufMut,
    has_closed: bool,
) -> Reaction {
    if !has_closed {
        match stream.read_buf(&mut input).await {
            Ok(0) => {}
            Ok(bytes) => return Reaction::Input(bytes),
            Err(_) => return Reaction::Unclear,
        }
    }
    while let Ok(0) = stream.write(&[]).await {
        tokio::time::sleep(RESET_POLL_INTERVAL).await;
    }
    Reaction::Missed
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read, Write};
    use std::net::{Shutdown, TcpStream};
    use tokio::net::TcpListener;
    use tokio::time::timeout;

    /// The reaction to a reply, before and after which the client does something.
    async fn react(
        before: fn(TcpStream) -> Option<TcpStream>,
        after: fn(&mut TcpStream),
        wait: Duration,
    ) -> Option<Reaction> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = before(TcpStream::connect(listener.local_addr().unwrap()).unwrap());
        let mut server = listener.accept().await.unwrap().0;
        server.write_all(b"+").await.unwrap();
        if let Some(mut client) = client {
            client.peek(&mut [0]).unwrap();
            after(&mut client);
        }
        timeout(wait, reaction(&mut server, Vec::new(), false)).await.ok()
    }

    fn read(client: &mut TcpStream) {
        client.read_exact(&mut [0]).unwrap();
    }

    const TIMEOUT: Duration = Duration::from_secs(20);

    #[tokio::test]
    async fn a_client_that_closes_without_reading_has_missed_its_reply() {
        assert_eq!(react(|_| None, read, TIMEOUT).await, Some(Reaction::Missed));
        let shut = |client: &mut TcpStream| client.shutdown(Shutdown::Both).unwrap();
        assert_eq!(react(Some, shut, TIMEOUT).await, Some(Reaction::Missed));
    }

    #[tokio::test]
    async fn a_client_that_may_have_read_its_reply_has_not_missed_it() {
        let half_close = |client: TcpStream| client.shutdown(Shutdown::Write).ok().map(|()| client);
        assert_eq!(react(half_close, read, RECEIPT_WAIT).await, None);
        assert_eq!(react(Some, read, RECEIPT_WAIT).await, None);
        assert_eq!(react(Some, |_| {}, TIMEOUT).await, Some(Reaction::Unclear));
        let go_on = |client: &mut TcpStream| {
            read(client);
            client.write_all(b"*").unwrap();
        };
        assert_eq!(react(Some, go_on, TIMEOUT).await, Some(Reaction::Input(1)));
    }
}
