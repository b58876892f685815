//! Backpressure: throttles a leader that is faster than a link, so that a slow peer cannot exhaust
//! the syncer's memory.
//!
//! Each link of a group counts the bytes that were learned for it but are not acknowledged yet.
//! While any link is above the limit, appends for the group's learner are held back. The leader
//! keeps few appends in flight, so it stops sending and the learner lags. That has no other effect,
//! because commits never wait for a learner. Heartbeats still pass: a leader that gets no reply to
//! them resends the same entries repeatedly.

use bytes::Bytes;
use flotilla_net::transport::{ReplyTo, RpcRefused};
use flotilla_raft::{Settings, is_heartbeat};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::Notify;

/// The most appends that are held back; further ones are refused. A leader eventually abandons
/// unanswered appends and resends them on a new stream, so abandoned ones are dropped.
pub const HELD_MAX: usize = 64;
/// The most bytes that are held back. The last append may exceed the limit.
pub const HELD_BYTES_MAX: usize = 32 << 20;

/// Counts the unacknowledged bytes of one link of a group.
#[derive(Clone, Default)]
pub struct BacklogCounter {
    bytes: Arc<AtomicUsize>,
    moved: Arc<Notify>,
}

impl BacklogCounter {
    /// A counter for another link, which wakes the same [`AppendThrottle`].
    pub fn sibling(&self) -> BacklogCounter {
        BacklogCounter { bytes: Arc::default(), moved: Arc::clone(&self.moved) }
    }

    /// Counts newly learned bytes.
    pub fn add(&self, bytes: usize) {
        self.bytes.fetch_add(bytes, Ordering::AcqRel);
    }

    /// Releases bytes that were acknowledged or discarded.
    pub fn sub(&self, bytes: usize) {
        if bytes > 0 {
            self.bytes.fetch_sub(bytes, Ordering::AcqRel);
            self.moved.notify_one(); // stores a permit if `tend` is busy
        }
    }

    pub fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Acquire)
    }
}

type Append = (u16, Bytes, ReplyTo);

/// Holds back the appends of one group's learner while any of its links is at the limit.
pub struct AppendThrottle {
    counters: Vec<BacklogCounter>,
    /// The unacknowledged bytes per link at which appends are held back.
    limit: usize,
    /// The held appends, with their arrival times.
    held: Mutex<VecDeque<(Instant, Append)>>,
    /// How long a leader waits for the reply to an append.
    append_timeout: Duration,
    pass: Box<dyn Fn(Append) + Send + Sync>,
}

impl AppendThrottle {
    /// A throttle in front of `pass`, which must not block. All counters must be siblings of the
    /// first.
    pub fn new(
        counters: Vec<BacklogCounter>,
        limit: usize,
        pass: impl Fn((u16, Bytes, ReplyTo)) + Send + Sync + 'static,
    ) -> AppendThrottle {
        let append_timeout = Duration::from_millis(Settings::default().append_stall_ms);
        AppendThrottle {
            counters,
            limit,
            held: Mutex::default(),
            append_timeout,
            pass: Box::new(pass),
        }
    }

    fn open(&self) -> bool {
        self.counters.iter().all(|counter| counter.bytes() < self.limit)
    }

    /// Lets an append pass, or holds it, in the order of arrival.
    pub fn append(&self, kind: u16, payload: Bytes, reply: ReplyTo) {
        if is_heartbeat(&payload) {
            return (self.pass)((kind, payload, reply));
        }
        let mut held = self.held.lock();
        while held.pop_front_if(|(came, _)| came.elapsed() >= self.append_timeout).is_some() {}
        if held.is_empty() && self.open() {
            return (self.pass)((kind, payload, reply));
        }
        let bytes: usize = held.iter().map(|(_, (_, payload, _))| payload.len()).sum();
        if held.len() >= HELD_MAX || bytes >= HELD_BYTES_MAX {
            drop(held);
            let code = RpcRefused::FIRST_FREE;
            return reply.send(Err(RpcRefused::new(
                code,
                "the send buffers of this group's links are full",
            )));
        }
        held.push_back((Instant::now(), (kind, payload, reply)));
    }

    /// Passes held appends on as the backlogs shrink. Exactly one task runs this, for the learner's
    /// lifetime.
    pub async fn tend(&self) {
        let Some(counter) = self.counters.first() else { return };
        loop {
            counter.moved.notified().await;
            let mut held = self.held.lock();
            while self.open()
                && let Some((_, append)) = held.pop_front()
            {
                (self.pass)(append);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_base::codec::Encoder;
    use flotilla_topology::ids::{GroupId, LogId, ReplicaId};

    #[tokio::test]
    async fn a_full_link_holds_appends_back_in_order_and_refuses_too_many() {
        let counter = BacklogCounter::default();
        let passed: Arc<Mutex<Vec<u8>>> = Arc::default();
        let seen = Arc::clone(&passed);
        let throttle = Arc::new(AppendThrottle::new(
            vec![counter.clone()],
            100,
            move |(_, payload, reply)| {
                seen.lock().push(payload[0]);
                reply.send(Ok(Bytes::new()));
            },
        ));
        let send = |number: u8| {
            let (reply, answer) = ReplyTo::local();
            throttle.append(1, Bytes::from(vec![number]), reply);
            answer
        };
        send(0).await.unwrap().unwrap();
        counter.add(100);
        let mut waiting: Vec<_> = (1..=HELD_MAX as u8).map(send).collect();
        assert!(send(99).await.unwrap().is_err(), "one too many");
        assert!(waiting[0].try_recv().is_err());
        let releaser = tokio::spawn({
            let throttle = Arc::clone(&throttle);
            async move { throttle.tend().await }
        });
        counter.sub(1);
        let last = waiting.pop().unwrap();
        tokio::time::timeout(Duration::from_secs(5), last).await.unwrap().unwrap().unwrap();
        assert_eq!(*passed.lock(), (0..=HELD_MAX as u8).collect::<Vec<_>>());
        releaser.abort();
    }

    /// An append in the nodes' wire format, with `entries` blank entries. Stream 0 means a
    /// standalone request.
    fn append(stream: u64, entries: u64) -> Bytes {
        let mut out = Encoder::new();
        out.put_u8(1);
        out.put_group(GroupId(5));
        out.put_replica(ReplicaId(2));
        out.put_replica(ReplicaId(1));
        out.put_u64(stream);
        out.put_varint(0);
        out.put_varint(3);
        out.put_varint(1);
        out.put_bool(true);
        out.put_log_id(LogId { term: 3, index: 7 });
        out.put_log_id(LogId { term: 3, index: 7 });
        out.put_varint(entries);
        for index in 8..8 + entries {
            out.put_u8(0);
            out.put_log_id(LogId { term: 3, index });
            out.put_bytes(b"");
        }
        out.into_bytes()
    }

    #[tokio::test]
    async fn heartbeats_bypass_the_throttle_and_abandoned_appends_are_dropped() {
        let counter = BacklogCounter::default();
        let pass = |(_, _, reply): Append| reply.send(Ok(Bytes::new()));
        let mut throttle = AppendThrottle::new(vec![counter.clone()], 100, pass);
        let send = |throttle: &AppendThrottle, payload: Bytes| {
            let (reply, answer) = ReplyTo::local();
            throttle.append(1, payload, reply);
            answer
        };
        counter.add(100);
        for _ in 0..2 * HELD_MAX {
            let answer = send(&throttle, append(0, 0)).try_recv();
            assert!(matches!(answer, Ok(Ok(_))), "a heartbeat must be answered: {answer:?}");
        }
        let mut held: Vec<_> = (0..HELD_MAX).map(|_| send(&throttle, append(9, 1))).collect();
        assert!(
            held[0].try_recv().is_err() && send(&throttle, append(9, 1)).await.unwrap().is_err()
        );
        throttle.append_timeout = Duration::ZERO;
        let mut next = send(&throttle, append(11, 1));
        assert!(next.try_recv().is_err(), "it waits, and is not refused");
        assert!(held[0].try_recv().unwrap().is_err());
    }
}
