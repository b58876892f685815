//! Carries a forwarded request and its answer, as one frame each on a stream of their own.
//!
//! * A request is sent once. It is unavailable only if the peer says so or cannot have all of it.
//! * A request lasts no longer than its connection, which the dialer closes when the peer is
//!   silent. Nothing is retransmitted after that, or after the caller has given up.
//! * Replication keeps its room: requests have stream credits of their own, fill only a part of
//!   the send window, and are read or discarded as they arrive.

use super::bandwidth::Limiter;
use super::dial::Link;
use super::reassembly::OrderedStream;
use super::stream::{Head, read_message};
use super::transport::CONNECTION_WINDOW_MIN;
use super::{LinkError, RELAY_PRIORITY};
use crate::wire::{Message, RELAY_VERSION};
use bytes::Bytes;
use flotilla_group::messages::relay::{RELAY_TIME_MAX, Relayed};
use flotilla_topology::ids::Origin;
use futures::FutureExt;
use parking_lot::Mutex;
use quinn::{SendStream, VarInt};
use std::sync::Arc;
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// Requests in flight to one peer, and from all peers.
const REQUESTS_MAX: u32 = 8192;
/// The stream credits for requests. QUIC returns credits late, and an eighth of all at a time.
pub(super) const RELAY_STREAMS: u32 = 2 * REQUESTS_MAX;
/// The bytes of requests in flight, and of the answers that one connection is sending.
const WINDOW_BYTES: usize = CONNECTION_WINDOW_MIN as usize / 2;
/// A larger frame counts as this much of the window, so that it fits beside small ones. No
/// stream's own window is as large.
const CHARGE_MAX: usize = WINDOW_BYTES / 4 * 3;
/// Answers up to this size never wait for the window. Together they add at most half of it.
const SMALL_ANSWER_BYTES: usize = WINDOW_BYTES / 2 / REQUESTS_MAX as usize;
/// The bytes of answers in memory at which no more requests are admitted.
const ANSWER_BYTES_BUSY: usize = 96 << 20;
/// The bytes of answers in memory above which an answer that is not small is dropped.
const ANSWER_BYTES_MAX: usize = 256 << 20;
/// So many requests take turns with the log streams, so that a backlog cannot starve them.
const EQUAL_REQUESTS_MAX: u32 = 32;
/// The code that stops a stream whose first message was not read.
pub(super) const UNREAD: VarInt = VarInt::from_u32(1);

/// The requests and answers in flight in one direction.
#[derive(Default)]
pub struct Load(Mutex<Counts>);

#[derive(Default)]
struct Counts {
    requests: u32,
    request_bytes: usize,
    answer_bytes: usize,
    is_closed: bool,
}

/// One request's part of a [`Load`], released on drop.
struct Admitted<'a> {
    load: &'a Load,
    request_bytes: usize,
    answer_bytes: usize,
}

impl Load {
    /// Admits no more requests, because a syncer is stopping or has given up the link.
    pub fn close(&self) {
        self.0.lock().is_closed = true;
    }

    /// The number of requests in flight.
    pub fn requests(&self) -> u32 {
        self.0.lock().requests
    }

    fn admit(&self, bytes: usize) -> Result<Admitted<'_>, String> {
        let (mut counts, request_bytes) = (self.0.lock(), bytes.min(CHARGE_MAX));
        if counts.is_closed {
            return Err("its syncer is stopping".into());
        }
        if counts.requests >= REQUESTS_MAX
            || counts.request_bytes + request_bytes > WINDOW_BYTES
            || counts.answer_bytes >= ANSWER_BYTES_BUSY
        {
            return Err("too many forwarded writes are in flight to it".into());
        }
        counts.requests += 1;
        counts.request_bytes += request_bytes;
        Ok(Admitted { load: self, request_bytes, answer_bytes: 0 })
    }
}

impl Admitted<'_> {
    fn hold_answer(&mut self, bytes: usize) -> Result<(), String> {
        let mut counts = self.load.0.lock();
        if bytes > SMALL_ANSWER_BYTES && counts.answer_bytes + bytes > ANSWER_BYTES_MAX {
            return Err("too many large answers are in flight from it".into());
        }
        counts.answer_bytes += bytes;
        self.answer_bytes += bytes;
        Ok(())
    }
}

impl Drop for Admitted<'_> {
    fn drop(&mut self) {
        let mut counts = self.load.0.lock();
        counts.requests -= 1;
        counts.request_bytes -= self.request_bytes;
        counts.answer_bytes -= self.answer_bytes;
    }
}

/// Writes one frame. Dropping it resets the stream, which quinn would otherwise go on delivering.
struct Writer(SendStream);

impl Writer {
    /// Returns whether QUIC has taken the whole frame.
    async fn write(&mut self, mut frame: Bytes, limiter: Option<&Limiter>) -> bool {
        while !frame.is_empty() {
            let len = match limiter {
                Some(limiter) => limiter.take_for_relay(frame.len()).await,
                None => frame.len(),
            };
            if self.0.write_chunk(frame.split_to(len)).await.is_err() {
                return false;
            }
        }
        let _ = self.0.finish(); // the frame is valid without the end of the stream
        true
    }

    /// Writes the frame, and waits until the peer has it or no longer wants it.
    async fn deliver(&mut self, frame: Bytes, limiter: Option<&Limiter>) {
        if self.write(frame, limiter).await {
            let _ = self.0.stopped().await;
        }
    }

    fn was_not_read(&self) -> bool {
        matches!(self.0.stopped().now_or_never(), Some(Ok(Some(code))) if code == UNREAD)
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        let _ = self.0.reset(VarInt::from_u32(0)); // fails once everything has arrived
    }
}

/// Sends a request to the peer, and waits for its outcome.
pub async fn ask(link: &Link, body: Bytes) -> Relayed {
    if link.version < RELAY_VERSION {
        return Relayed::Refused("its syncer runs an earlier release: upgrade it".into());
    }
    if link.is_silent() {
        return Relayed::Unavailable("its syncer has stopped answering".into());
    }
    let mut admitted = match link.relays.admit(body.len()) {
        Ok(admitted) => admitted,
        Err(reason) => return Relayed::Unavailable(reason),
    };
    let frame = Message::Relay(body).encode();
    let (mut writer, mut stream) = match link.connection.open_bi().now_or_never() {
        Some(Ok((send, receive))) => (Writer(send), OrderedStream::new(receive)),
        Some(Err(error)) => return Relayed::Unavailable(format!("its link is down: {error}")),
        None => return Relayed::Unavailable("its link has no free stream".into()),
    };
    // Priorities are strict, and a full sync fills the path at the priority of the log streams.
    if link.relays.requests() > EQUAL_REQUESTS_MAX && !link.served.has_full_sync() {
        let _ = writer.0.set_priority(RELAY_PRIORITY); // the write reports a lost stream
    }
    let mut is_sent = false;
    let write = async {
        is_sent = writer.write(frame, link.limiter.as_deref()).await;
        std::future::pending().await
    };
    let read = async {
        let head = Head::peek(&mut stream).await?;
        admitted.hold_answer(head.len).map_err(LinkError::Lost)?;
        read_message(stream).await
    };
    // The peer may turn a request away before all of it is written.
    let answer = tokio::select! {
        answer = timeout(RELAY_TIME_MAX, read) => answer,
        never = write => never,
    };
    let reason = match answer {
        Ok(Ok(Message::Relayed(outcome))) => return outcome,
        Ok(Ok(_)) => "its syncer sent an unexpected message".to_owned(),
        Ok(Err(error)) => format!("its link failed: {error}"),
        Err(_) => format!("it did not answer within {RELAY_TIME_MAX:?}"),
    };
    if is_sent && !writer.was_not_read() {
        Relayed::Unknown(reason)
    } else {
        Relayed::Unavailable(reason)
    }
}

/// The part of a connection's send window that answers may fill.
#[derive(Clone)]
pub(super) struct AnswerWindow(Arc<Semaphore>);

impl Default for AnswerWindow {
    fn default() -> AnswerWindow {
        AnswerWindow(Arc::new(Semaphore::new(WINDOW_BYTES)))
    }
}

/// A request that has begun to arrive.
pub struct AskedRelay {
    /// The cluster of the certificate, at the incarnation given in its handshake.
    pub origin: Origin,
    /// The length of its frame.
    pub(super) len: usize,
    pub(super) send: SendStream,
    pub(super) stream: OrderedStream,
    pub(super) window: AnswerWindow,
}

impl AskedRelay {
    /// Reads the request if `load` has room, and answers with what `execute` makes of it. Gives up
    /// when the sender does.
    pub async fn serve<F: Future<Output = Relayed>>(
        self,
        load: &Load,
        limiter: Option<&Limiter>,
        execute: impl FnOnce(Bytes) -> F,
    ) {
        let AskedRelay { len, send, stream, window, .. } = self;
        let _ = send.set_priority(RELAY_PRIORITY); // the write reports a lost stream
        let abandoned = send.stopped();
        let mut writer = Writer(send);
        let encode = |outcome| Message::Relayed(outcome).encode();
        let answer = async {
            let mut admitted = match load.admit(len) {
                Ok(admitted) => admitted,
                Err(reason) => {
                    drop(stream);
                    return writer.deliver(encode(Relayed::Unavailable(reason)), None).await;
                }
            };
            let mut frame = encode(match read_message(stream).await {
                Ok(Message::Relay(body)) => execute(body).await,
                _ => Relayed::Unavailable("its syncer could not read the request".into()),
            });
            if let Err(reason) = admitted.hold_answer(frame.len()) {
                frame = encode(Relayed::Unknown(reason));
            }
            let _room = if frame.len() > SMALL_ANSWER_BYTES {
                window.0.acquire_many(frame.len().min(CHARGE_MAX) as u32).await.ok()
            } else {
                None
            };
            writer.deliver(frame, limiter).await;
        };
        tokio::select! {
            biased;
            _ = abandoned => {}
            _ = timeout(RELAY_TIME_MAX, answer) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_group::messages::relay::RELAYED_BYTES_MAX;

    #[test]
    fn requests_and_their_bytes_are_limited() {
        let load = Load::default();
        let mut all: Vec<_> = (0..REQUESTS_MAX).map(|_| load.admit(100).unwrap()).collect();
        assert!(load.admit(1).is_err());
        all.truncate(1000);
        let largest = load.admit(RELAYED_BYTES_MAX).unwrap();
        assert!(load.admit(RELAYED_BYTES_MAX).is_err() && load.admit(100).is_ok());
        drop(largest);
        assert!(load.admit(RELAYED_BYTES_MAX).is_ok());
    }

    #[test]
    fn answers_hold_back_requests_before_any_is_dropped() {
        let load = Load::default();
        let [mut first, mut second, mut third] = [1; 3].map(|bytes| load.admit(bytes).unwrap());
        first.hold_answer(ANSWER_BYTES_BUSY).unwrap();
        assert!(load.admit(1).is_err());
        second.hold_answer(ANSWER_BYTES_MAX - ANSWER_BYTES_BUSY).unwrap();
        assert!(third.hold_answer(SMALL_ANSWER_BYTES + 1).is_err());
        third.hold_answer(SMALL_ANSWER_BYTES).unwrap();
        drop((first, second));
        assert!(load.admit(1).is_ok());
    }
}
