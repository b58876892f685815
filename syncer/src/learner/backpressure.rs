//! Backpressure: throttles a leader that is faster than a link, so that a slow peer cannot exhaust
//! the syncer's memory.
//!
//! Each link of a group counts the bytes that were learned for it but are not acknowledged yet.
//! While any link is above the limit, appends for the group's learner are held back. The leader
//! keeps few appends in flight, so it stops sending and the learner lags. That has no other effect,
//! because commits never wait for a learner. Heartbeats still pass: a leader that gets no reply to
//! them resends the same entries repeatedly.
//!
//! The limits of many links add up to more than the syncer's `memory`. While that is used up, each
//! link's limit is its equal share of it, so no group is held back by another one.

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

/// How often held appends are tried again, because other groups may have freed memory.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The memory for unacknowledged writes that all links of a process share.
pub struct SendBudget {
    limit: usize,
    used: AtomicUsize,
    links: AtomicUsize,
    /// The bytes of the appends that are held back. They have the same limit again.
    held: AtomicUsize,
}

impl SendBudget {
    pub fn new(limit: usize) -> Arc<SendBudget> {
        let (used, links, held) = Default::default();
        Arc::new(SendBudget { limit, used, links, held })
    }
}

/// One link's part of a [`SendBudget`], which it returns when it is dropped.
struct Backlog {
    bytes: AtomicUsize,
    budget: Arc<SendBudget>,
}

impl Drop for Backlog {
    fn drop(&mut self) {
        self.budget.used.fetch_sub(*self.bytes.get_mut(), Ordering::Relaxed);
        self.budget.links.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Counts the unacknowledged bytes of one link of a group.
#[derive(Clone)]
pub struct BacklogCounter {
    backlog: Arc<Backlog>,
    moved: Arc<Notify>,
}

impl Default for BacklogCounter {
    /// A counter that shares no memory with others.
    fn default() -> BacklogCounter {
        BacklogCounter::within(&SendBudget::new(usize::MAX))
    }
}

impl BacklogCounter {
    /// The counter of a group's first link.
    pub fn within(budget: &Arc<SendBudget>) -> BacklogCounter {
        budget.links.fetch_add(1, Ordering::Relaxed);
        let backlog = Backlog { bytes: AtomicUsize::new(0), budget: Arc::clone(budget) };
        BacklogCounter { backlog: Arc::new(backlog), moved: Arc::default() }
    }

    /// A counter for another link, which wakes the same [`AppendThrottle`].
    pub fn sibling(&self) -> BacklogCounter {
        let moved = Arc::clone(&self.moved);
        BacklogCounter { moved, ..BacklogCounter::within(&self.backlog.budget) }
    }

    /// Counts newly learned bytes.
    pub fn add(&self, bytes: usize) {
        self.backlog.budget.used.fetch_add(bytes, Ordering::Relaxed);
        self.backlog.bytes.fetch_add(bytes, Ordering::AcqRel);
    }

    /// Releases bytes that were acknowledged or discarded.
    pub fn sub(&self, bytes: usize) {
        if bytes > 0 {
            self.backlog.budget.used.fetch_sub(bytes, Ordering::Relaxed);
            self.backlog.bytes.fetch_sub(bytes, Ordering::AcqRel);
            self.moved.notify_one(); // stores a permit if `tend` is busy
        }
    }

    pub fn bytes(&self) -> usize {
        self.backlog.bytes.load(Ordering::Acquire)
    }

    /// The limit that applies to this link now, given its usual one.
    pub fn limit(&self, usual: usize) -> usize {
        let SendBudget { limit, used, links, .. } = &*self.backlog.budget;
        match used.load(Ordering::Relaxed) < *limit {
            true => usual,
            false => usual.min(limit / links.load(Ordering::Relaxed)).max(1),
        }
    }
}

/// An append that is held back.
struct Held {
    came: Instant,
    reply: ReplyTo,
    /// `None` if there was no memory for it. It is then refused only once it could have passed,
    /// because its leader would otherwise resend it several times a second.
    request: Option<(u16, Bytes, Charge)>,
}

/// Bytes that count towards the held appends of a [`SendBudget`].
struct Charge(usize, Arc<SendBudget>);

impl Charge {
    /// `None` if the budget for held appends is used up.
    fn of(bytes: usize, budget: &Arc<SendBudget>) -> Option<Charge> {
        let before = budget.held.fetch_add(bytes, Ordering::Relaxed);
        // Dropping it gives the bytes back.
        let charge = Charge(bytes, Arc::clone(budget));
        (before < budget.limit).then_some(charge)
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.1.held.fetch_sub(self.0, Ordering::Relaxed);
    }
}

type Append = (u16, Bytes, ReplyTo);

fn refuse(reply: ReplyTo) {
    let why = "the send buffers of this group's links are full";
    reply.send(Err(RpcRefused::new(RpcRefused::FIRST_FREE, why)));
}

/// Holds back the appends of one group's learner while any of its links is at the limit.
pub struct AppendThrottle {
    counters: Vec<BacklogCounter>,
    /// The unacknowledged bytes per link at which appends are held back.
    limit: usize,
    held: Mutex<VecDeque<Held>>,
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
        self.counters.iter().all(|counter| counter.bytes() < counter.limit(self.limit))
    }

    /// Lets an append pass, or holds it, in the order of arrival.
    pub fn append(&self, kind: u16, payload: Bytes, reply: ReplyTo) {
        if is_heartbeat(&payload) {
            return (self.pass)((kind, payload, reply));
        }
        let mut held = self.held.lock();
        while held.pop_front_if(|it| it.came.elapsed() >= self.append_timeout).is_some() {}
        if held.is_empty() && self.open() {
            return (self.pass)((kind, payload, reply));
        }
        let requests = held.iter().filter_map(|it| it.request.as_ref());
        let bytes: usize = requests.map(|(_, payload, _)| payload.len()).sum();
        let has_room = held.len() < HELD_MAX && bytes < HELD_BYTES_MAX;
        let Some(first) = self.counters.first().filter(|_| has_room) else {
            drop(held);
            return refuse(reply);
        };
        let request =
            Charge::of(payload.len(), &first.backlog.budget).map(|it| (kind, payload, it));
        held.push_back(Held { came: Instant::now(), reply, request });
        first.moved.notify_one();
    }

    /// Passes held appends on as the backlogs shrink. Exactly one task runs this, for the learner's
    /// lifetime.
    pub async fn tend(&self) {
        let Some(counter) = self.counters.first() else { return };
        loop {
            if self.held.lock().is_empty() {
                counter.moved.notified().await;
            } else {
                let _ = tokio::time::timeout(RETRY_INTERVAL, counter.moved.notified()).await;
            }
            let mut held = self.held.lock();
            while self.open()
                && let Some(Held { reply, request, .. }) = held.pop_front()
            {
                match request {
                    Some((kind, payload, _)) => (self.pass)((kind, payload, reply)),
                    None => refuse(reply),
                }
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

    #[tokio::test(start_paused = true)]
    async fn links_share_one_budget_and_no_group_holds_another_back() {
        const BUDGET: usize = 10_000;
        for groups in [10, 100] {
            let budget = SendBudget::new(BUDGET);
            let group = || {
                let counter = BacklogCounter::within(&budget);
                let learner = counter.clone();
                let learn = move |(_, payload, _): Append| learner.add(payload.len());
                (AppendThrottle::new(vec![counter.clone()], BUDGET / 2, learn), counter)
            };
            let send = |to: &AppendThrottle| to.append(1, vec![0; 50].into(), ReplyTo::local().0);
            let (stuck, (healthy, acked)) = (Vec::from_iter((1..groups).map(|_| group())), group());
            stuck.iter().for_each(|(throttle, _)| (0..200).for_each(|_| send(throttle)));
            assert_eq!(stuck[0].1.bytes(), BUDGET / 2, "a link may borrow what others leave");
            let (used, held) = (&budget.used, &budget.held);
            assert!(used.load(Ordering::Relaxed) <= 2 * BUDGET, "{used:?}");
            assert!(held.load(Ordering::Relaxed) <= BUDGET + 50, "{held:?}");
            for _ in 0..1000 {
                send(&healthy);
                assert_eq!(acked.bytes(), 50);
                acked.sub(50);
            }
            // Memory that another group frees wakes nobody, but is found.
            let mut stuck = stuck;
            let (throttle, counter) = stuck.swap_remove(2);
            let (before, mut tending) = (counter.bytes(), Box::pin(throttle.tend()));
            let _ = tokio::time::timeout(RETRY_INTERVAL * 2, &mut tending).await;
            drop(stuck);
            let _ = tokio::time::timeout(RETRY_INTERVAL * 2, &mut tending).await;
            assert!(counter.bytes() > before && used.load(Ordering::Relaxed) == counter.bytes());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_append_without_memory_is_refused_only_once_it_could_pass() {
        let counter = BacklogCounter::within(&SendBudget::new(1));
        let pass = |(_, _, reply): Append| reply.send(Ok(Bytes::new()));
        let throttle = AppendThrottle::new(vec![counter.clone()], 100, pass);
        counter.add(1);
        let mut answers = [(); 2].map(|()| {
            let (reply, answer) = ReplyTo::local();
            throttle.append(1, vec![0; 50].into(), reply);
            answer
        });
        assert!(answers.iter_mut().all(|answer| answer.try_recv().is_err()), "both wait");
        counter.sub(1);
        let _ = tokio::time::timeout(RETRY_INTERVAL, throttle.tend()).await;
        assert_eq!(answers.map(|mut answer| answer.try_recv().unwrap().is_ok()), [true, false]);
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
