//! The bounded queue of one connection's pushes. Any task adds to it, and the connection takes
//! from it.

use crate::server::memory::{Budget, Charge};
use bytes::Bytes;
use flotilla_protocol::resp::Reply;
use futures::task::AtomicWaker;
use parking_lot::Mutex;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;

/// Bytes of pushes that may wait for one client, as in Redis' default hard limit for subscribers.
const QUEUED_BYTES_MAX: usize = 32 << 20;

/// One item of output.
#[derive(Debug, Clone)]
pub(in crate::server) enum Push {
    /// Written as it is. All receivers of a message share it.
    Frame(Arc<Reply>),
    /// These keys have changed; `None` stands for all keys. `redirected` if another connection
    /// tracks them.
    Invalidate { keys: Option<Vec<Bytes>>, redirected: bool },
}

impl Push {
    fn size(&self) -> usize {
        size_of::<Push>()
            + match self {
                Push::Frame(frame) => frame.size(),
                Push::Invalidate { keys, .. } => {
                    keys.iter().flatten().map(|key| key.len() + size_of::<Reply>()).sum()
                }
            }
    }
}

/// Why a connection must end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::server) enum Closed {
    /// The client does not read its pushes.
    OutputLimit,
    /// The clients' memory is used up.
    Memory,
    /// Messages were lost. Those before the gap are still written.
    Gap,
}

impl Closed {
    /// The reason in metrics and logs.
    pub(in crate::server) fn reason(self) -> &'static str {
        match self {
            Closed::OutputLimit => "output_limit",
            Closed::Memory => "memory",
            Closed::Gap => "message_gap",
        }
    }
}

/// A connection's push state, as shown by CLIENT LIST.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(in crate::server) struct Summary {
    /// Channels, patterns and shard channels.
    pub(in crate::server) subscriptions: [usize; 3],
    pub(in crate::server) monitor: bool,
    /// While tracking is on: the client that gets the invalidations, or 0 for this one.
    pub(in crate::server) redirect: Option<u64>,
    pub(in crate::server) broadcast: bool,
    /// The client that gets the invalidations is gone.
    pub(in crate::server) broken_redirect: bool,
}

impl Summary {
    pub(in crate::server) fn is_subscriber(&self) -> bool {
        self.subscriptions != [0; 3]
    }

    /// The push-related letters in the `flags` field of CLIENT LIST.
    pub(in crate::server) fn flags(&self) -> impl Iterator<Item = char> + use<> {
        let letters = [
            (self.monitor, 'O'),
            (self.is_subscriber(), 'P'),
            (self.redirect.is_some(), 't'),
            (self.broken_redirect, 'R'),
            (self.broadcast, 'B'),
        ];
        letters.into_iter().filter_map(|(is, letter)| is.then_some(letter))
    }
}

#[derive(Debug, Default)]
struct State {
    queue: Vec<Push>,
    bytes: usize,
    /// The charge for the queue, and the queue's limit.
    limits: Option<(Charge, usize)>,
    closed: Option<Closed>,
    summary: Summary,
}

#[derive(Debug, Default)]
pub(in crate::server) struct Mailbox {
    /// There are pushes, or the mailbox is closed.
    is_ready: AtomicBool,
    waker: AtomicWaker,
    state: Mutex<State>,
}

impl Mailbox {
    /// Accepts pushes from now on, charged to `budget`.
    pub(in crate::server) fn open(&self, budget: Arc<Budget>, output_bytes_max: usize) {
        let max = output_bytes_max.min(QUEUED_BYTES_MAX);
        self.state.lock().limits = Some((Charge::new(budget), max));
    }

    /// Queues a push, or closes the mailbox if it does not fit. An empty queue takes any size.
    pub(super) fn push(&self, push: Push) {
        let mut state = self.state.lock();
        let State { queue, bytes, limits, closed, .. } = &mut *state;
        let Some((charge, max)) = limits.as_mut().filter(|_| closed.is_none()) else { return };
        *bytes += push.size();
        if queue.is_empty() {
            // A client that has kept up is not closed because many others get the same message.
            charge.force(*bytes);
        } else if *bytes > *max {
            *closed = Some(Closed::OutputLimit);
        } else if !charge.set(*bytes) {
            *closed = Some(Closed::Memory);
        }
        match closed {
            None => queue.push(push),
            Some(_) => drop(state.take_queue()),
        }
        self.wake();
    }

    /// Queues a frame for this connection alone.
    pub(in crate::server) fn push_frame(&self, frame: Reply) {
        self.push(Push::Frame(Arc::new(frame)));
    }

    /// Wakes the connection, also if it is idle or blocked, so that it checks its state.
    pub(in crate::server) fn interrupt(&self) {
        let _state = self.state.lock();
        self.wake();
    }

    /// Accepts nothing more. The connection writes what is queued, and ends.
    pub(super) fn close_at_gap(&self) {
        let mut state = self.state.lock();
        state.closed.get_or_insert(Closed::Gap);
        self.wake();
    }

    /// Makes the connection check its rights, if it has asked for any pushes.
    pub(super) fn wake_if_used(&self) {
        let state = self.state.lock();
        if state.summary != Summary::default() {
            self.wake();
        }
    }

    /// Called under the lock, so that the flag and the queue agree.
    fn wake(&self) {
        self.is_ready.store(true, Ordering::Release);
        self.waker.wake();
    }

    #[inline]
    pub(in crate::server) fn is_ready(&self) -> bool {
        self.is_ready.load(Ordering::Acquire)
    }

    /// Completes when there are pushes, or the mailbox is closed.
    pub(in crate::server) fn ready(&self) -> impl Future<Output = ()> {
        poll_fn(|cx| {
            self.waker.register(cx.waker());
            if self.is_ready() { Poll::Ready(()) } else { Poll::Pending }
        })
    }

    /// Completes when the queue has overflowed.
    pub(in crate::server) fn overflowed(&self) -> impl Future<Output = Closed> {
        poll_fn(|cx| {
            self.waker.register(cx.waker());
            let closed = self.is_ready().then(|| self.closed()).flatten();
            closed.filter(|closed| *closed != Closed::Gap).map_or(Poll::Pending, Poll::Ready)
        })
    }

    pub(in crate::server) fn closed(&self) -> Option<Closed> {
        self.state.lock().closed
    }

    /// Takes all pushes. The connection is charged for them from now on.
    pub(super) fn take(&self) -> Vec<Push> {
        let mut state = self.state.lock();
        self.is_ready.store(state.closed.is_some(), Ordering::Release);
        state.take_queue()
    }

    /// The number of queued pushes, and their bytes.
    pub(in crate::server) fn queued(&self) -> (usize, usize) {
        let state = self.state.lock();
        (state.queue.len(), state.bytes)
    }

    pub(in crate::server) fn summary(&self) -> Summary {
        self.state.lock().summary
    }

    pub(super) fn update_summary(&self, change: impl FnOnce(&mut Summary)) {
        change(&mut self.state.lock().summary);
    }
}

impl State {
    fn take_queue(&mut self) -> Vec<Push> {
        self.bytes = 0;
        if let Some((charge, _)) = &mut self.limits {
            charge.force(0);
        }
        std::mem::take(&mut self.queue)
    }
}
