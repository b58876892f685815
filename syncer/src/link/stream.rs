//! Messages on a QUIC stream: one task writes from a queue, another reads into a queue.
//!
//! The loop that drives a shipper or a receiver never blocks on the network; it only uses the
//! queues. The write queue is bounded by the shipper's in-flight window. The read queue holds one
//! message, and beyond that QUIC flow control applies backpressure to the sender.

use super::bandwidth::{Limiter, Share};
use super::reassembly::OrderedStream;
use super::{AUDIT_PRIORITY, LinkError};
use crate::wire::packed::{Packer, Unpacker};
use crate::wire::{FRAME_BYTES_MAX, Message};
use bytes::BytesMut;
use flotilla_base::clock;
use quinn::{RecvStream, SendStream};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio::task::AbortHandle;

/// Messages that were read and wait to be taken: one, while the next is being read.
const READ_QUEUE: usize = 1;
/// A frame's buffer grows in steps of this size as bytes arrive, whatever length was announced.
const READ_STEP: usize = 256 << 10;
/// How often a frame that is still arriving is reported to its sender.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Both directions of a stream. Dropping it resets the stream.
pub struct Wire {
    queue: mpsc::UnboundedSender<Message>,
    /// The received messages. The last item is the error that ended the stream.
    pub incoming: mpsc::Receiver<Result<Message, LinkError>>,
    bytes_read: Arc<AtomicU64>,
    share: Arc<OnceLock<Share>>,
    tasks: [AbortHandle; 2],
}

impl Wire {
    /// Starts the two tasks. `sent` is called with the size of each write.
    pub fn start(
        send: SendStream,
        receive: RecvStream,
        sent: impl Fn(usize) + Send + 'static,
    ) -> Wire {
        Wire::new(send, OrderedStream::new(receive), sent, false, None)
    }

    /// Like [`Wire::start`], for a stream of batches. With `packs`, they share a compression
    /// context.
    pub fn for_batches(
        (send, receive): (SendStream, RecvStream),
        sent: impl Fn(usize) + Send + 'static,
        packs: bool,
    ) -> Wire {
        Wire::new(send, OrderedStream::new(receive), sent, false, packs.then(Packer::default))
    }

    /// For a stream that the peer opened. With `reports`, slowly arriving frames are reported to
    /// the peer.
    pub(super) fn accept(send: SendStream, receive: OrderedStream, reports: bool) -> Wire {
        Wire::new(send, receive, |_| {}, reports, None)
    }

    fn new(
        send: SendStream,
        stream: OrderedStream,
        sent: impl Fn(usize) + Send + 'static,
        reports: bool,
        packer: Option<Packer>,
    ) -> Wire {
        let (queue, outgoing) = mpsc::unbounded_channel();
        let (came, incoming) = mpsc::channel(READ_QUEUE);
        let share = Arc::<OnceLock<Share>>::default();
        let writer = tokio::spawn(write_all(send, outgoing, sent, packer, Arc::clone(&share)))
            .abort_handle();
        let (bytes_read, reports) = (Arc::<AtomicU64>::default(), reports.then(|| queue.clone()));
        let unpacker = Unpacker::default();
        let reader = Reader { stream, bytes_read: Arc::clone(&bytes_read), reports, unpacker };
        let reader = tokio::spawn(reader.run(came)).abort_handle();
        Wire { queue, incoming, bytes_read, share, tasks: [writer, reader] }
    }

    /// Subjects the stream's data to the peer's bandwidth cap, if there is one.
    pub fn limit(&self, limiter: Option<Arc<Limiter>>) {
        if let Some(limiter) = limiter {
            self.share.get_or_init(|| Share::new(limiter));
        }
    }

    /// Whether data is waiting for the bandwidth cap.
    pub fn is_throttled(&self) -> bool {
        self.share.get().is_some_and(Share::is_waiting)
    }

    /// Bytes that have arrived, including parts of frames and progress reports.
    pub fn bytes_read(&self) -> u64 {
        self.bytes_read.load(Ordering::Relaxed)
    }

    /// The next message, unless no byte arrives for a whole `silence`.
    pub async fn next_unless_silent(&mut self, silence: Duration) -> Result<Message, LinkError> {
        loop {
            let before = self.bytes_read();
            match tokio::time::timeout(silence, self.next()).await {
                Ok(message) => return message,
                Err(_) if self.bytes_read() != before => {}
                Err(_) => return Err(LinkError::Lost(format!("no answer for {silence:?}"))),
            }
        }
    }

    /// Queues a message. If the stream has closed, the reader reports that.
    pub fn send(&self, message: Message) {
        let _ = self.queue.send(message);
    }

    /// The next message; an error when the stream has ended.
    pub async fn next(&mut self) -> Result<Message, LinkError> {
        match self.incoming.recv().await {
            Some(result) => result,
            None => Err(LinkError::Lost("the stream has ended".into())),
        }
    }

    /// Queues a final message, which is delivered in the background.
    pub fn close_with(mut self, message: Message) {
        self.send(message);
        self.tasks[1].abort();
        // The writer ends when the queue is closed and empty, and finishes the stream.
        self.tasks[0] = self.tasks[1].clone();
    }
}

impl Drop for Wire {
    fn drop(&mut self) {
        self.tasks.iter().for_each(AbortHandle::abort);
    }
}

async fn write_all(
    mut send: SendStream,
    mut outgoing: mpsc::UnboundedReceiver<Message>,
    sent: impl Fn(usize),
    mut packer: Option<Packer>,
    share: Arc<OnceLock<Share>>,
) {
    let mut credit = 0; // bytes left of the last turn
    while let Some(mut message) = outgoing.recv().await {
        let mut packed = None;
        if let Message::Batch(batch) = &mut message {
            batch.sent_ms = clock::wall_ms(); // our queueing time is not network latency
            packed = packer.as_mut().and_then(|packer| packer.pack(batch));
        }
        if matches!(message, Message::Audit(_)) {
            let _ = send.set_priority(AUDIT_PRIORITY); // fails only once the stream is gone
        }
        let mut frame = packed.unwrap_or_else(|| message.encode());
        let cap = share.get().and_then(|it| Some((it, it.turn_bytes(&message, frame.len())?)));
        while !frame.is_empty() {
            let mut len = frame.len();
            if let Some((share, turn_bytes)) = cap {
                if credit == 0 {
                    share.take_turn(turn_bytes).await;
                    credit = turn_bytes;
                }
                len = len.min(credit);
                credit -= len;
            }
            sent(len);
            if send.write_chunk(frame.split_to(len)).await.is_err() {
                return; // the reader reports the error
            }
        }
    }
    // The stream was closed on purpose; what was written still arrives.
    let _ = send.finish();
    let _ = send.stopped().await;
}

/// The start of a frame, which its checksum has not confirmed yet.
pub(super) struct Head {
    pub len: usize,
    pub kind: u8,
}

impl Head {
    /// Waits for the start of the next frame, and leaves it in the stream.
    pub async fn peek(stream: &mut OrderedStream) -> Result<Head, LinkError> {
        let mut bytes = [0u8; 6];
        stream.read_exact(&mut bytes).await?;
        stream.unread(&bytes);
        let [len @ .., _version, kind] = bytes;
        Ok(Head { len: u32::from_be_bytes(len) as usize, kind })
    }
}

/// Reads the only message of a stream, without the tasks of a [`Wire`].
pub(super) async fn read_message(stream: OrderedStream) -> Result<Message, LinkError> {
    let (bytes_read, unpacker) = Default::default();
    let mut reader = Reader { stream, bytes_read, reports: None, unpacker };
    reader.message().await
}

struct Reader {
    stream: OrderedStream,
    bytes_read: Arc<AtomicU64>,
    /// The stream's write queue, if the peer understands progress reports.
    reports: Option<mpsc::UnboundedSender<Message>>,
    unpacker: Unpacker,
}

impl Reader {
    async fn run(mut self, came: mpsc::Sender<Result<Message, LinkError>>) {
        loop {
            let result = self.message().await;
            if matches!(result, Ok(Message::Receiving)) {
                continue; // it has done its job by counting as bytes read
            }
            let ended = result.is_err();
            if came.send(result).await.is_err() || ended {
                return;
            }
        }
    }

    /// Reads one frame. A length above the limit ends the stream before anything is allocated.
    async fn message(&mut self) -> Result<Message, LinkError> {
        let mut len = [0u8; 4];
        self.stream.read_exact(&mut len).await?;
        let len = u32::from_be_bytes(len) as usize;
        if len > FRAME_BYTES_MAX {
            let what = format!("a frame of {len} bytes exceeds the limit of {FRAME_BYTES_MAX}");
            return Err(LinkError::Protocol(what));
        }
        let (mut frame, mut filled, mut reported) = (BytesMut::new(), 0, Instant::now());
        while filled < len {
            if filled == frame.len() {
                frame.resize(len.min(filled + READ_STEP), 0);
            }
            let read = self.stream.read(&mut frame[filled..]).await?;
            filled += read;
            self.bytes_read.fetch_add(read as u64, Ordering::Relaxed);
            if let Some(queue) = &self.reports
                && reported.elapsed() >= REPORT_INTERVAL
            {
                reported = Instant::now();
                let _ = queue.send(Message::Receiving); // the next read reports a lost stream
            }
        }
        let message =
            self.unpacker.unpack(&frame.freeze()).and_then(|plain| Message::decode(&plain));
        message.map_err(|error| LinkError::Protocol(error.to_string()))
    }
}
