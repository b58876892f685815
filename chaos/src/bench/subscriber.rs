//! The subscriber of a PUBLISH case. It must receive every message, or the sample counts as failed.

use super::case::CHANNEL;
use super::setup::SERVER_TIMEOUT;
use crate::resp::encode;
use anyhow::{Context, Result, ensure};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// How much is read at once.
const READ_BYTES: usize = 256 << 10;

/// A connection that is subscribed to [`CHANNEL`]. All messages have one size, so it counts bytes.
pub(super) struct Subscriber {
    bytes: watch::Receiver<u64>,
    message_bytes: u64,
    reader: JoinHandle<()>,
}

impl Subscriber {
    /// Subscribes, and returns once the server has confirmed it.
    pub(super) async fn start(address: &str, value_bytes: usize) -> Result<Subscriber> {
        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(&frame(&[b"SUBSCRIBE", CHANNEL.as_bytes()])).await?;
        let wanted = format!("*3\r\n$9\r\nsubscribe\r\n${}\r\n{CHANNEL}\r\n:1\r\n", CHANNEL.len());
        let mut reply = vec![0; wanted.len()];
        let confirmed = timeout(SERVER_TIMEOUT, stream.read_exact(&mut reply)).await;
        confirmed.with_context(|| format!("{address} does not answer SUBSCRIBE"))??;
        let text = String::from_utf8_lossy(&reply);
        ensure!(text == wanted, "{address} answered SUBSCRIBE with {text:?}");

        let (count, bytes) = watch::channel(0);
        let reader = tokio::spawn(async move {
            let mut buffer = vec![0; READ_BYTES];
            while let Ok(read @ 1..) = stream.read(&mut buffer).await {
                count.send_modify(|bytes| *bytes += read as u64);
            }
        });
        let message = frame(&[b"message", CHANNEL.as_bytes(), &vec![0; value_bytes]]);
        Ok(Subscriber { bytes, message_bytes: message.len() as u64, reader })
    }

    /// Waits for `published` messages, and returns how many of them did not arrive.
    pub(super) async fn missed(mut self, published: u64) -> u64 {
        let wanted = published * self.message_bytes;
        // A timeout and a closed connection both leave the count short.
        let _ = timeout(SERVER_TIMEOUT, self.bytes.wait_for(|bytes| *bytes >= wanted)).await;
        published.saturating_sub(*self.bytes.borrow() / self.message_bytes)
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        self.reader.abort();
    }
}

fn frame(words: &[&[u8]]) -> Vec<u8> {
    let mut out = Vec::new();
    encode(words, &mut out);
    out
}
