//! The shared memory budget of client connections: read buffers, batches and unsent replies.
//!
//! Each connection may hold [`FREE_BYTES`] without accounting, which the connection limit bounds.
//! Anything beyond that is charged to one shared budget, so that ten thousand clients that each
//! send half of a large value cannot exhaust the machine's memory.
//!
//! When the budget runs short, reads wait for memory, and clients that have stopped reading their
//! replies are evicted.

use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

/// The memory that each connection may use without charging the budget.
pub(super) const FREE_BYTES: usize = 64 * 1024;
/// Replies of one batch up to this size may use more of the budget than larger ones.
const MEDIUM_BYTES: usize = 2 << 20;
/// How often the first read that waits for memory retries.
const RESERVE_INTERVAL: Duration = Duration::from_millis(5);
/// A client that has read nothing for this long is evicted when a reply needs its memory.
const EVICTABLE_AFTER: Duration = Duration::from_secs(1);
/// How often a stalled connection checks whether it is to be evicted.
const EVICTION_INTERVAL: Duration = Duration::from_millis(100);
/// An older refusal evicts no client: a read that still waits is refused again much sooner.
const DEMAND_AGE_MAX: Duration = Duration::from_millis(200);

/// How much of the budget a charge may fill.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Share {
    /// The whole budget, for requests and the replies to writes, which cannot wait.
    All,
    /// Most of the budget: replies to reads can wait, and must not crowd out the rest.
    Reads,
}

/// The memory that all clients of a node share.
#[derive(Debug)]
pub struct Budget {
    used: AtomicUsize,
    max: usize,
    /// Bytes that a reply was last refused, and when; `None` once a client has been evicted for it.
    demand: Mutex<Option<(usize, Instant)>>,
    /// Orders the reads that wait for memory.
    line: tokio::sync::Mutex<()>,
}

impl Budget {
    /// A budget of `max` bytes.
    pub fn new(max: usize) -> Arc<Budget> {
        Arc::new(Budget { used: 0.into(), max, demand: Mutex::new(None), line: Default::default() })
    }

    /// Bytes that are charged.
    pub fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    /// How full the budget may be after a charge that makes its owner hold `held` bytes.
    fn ceiling(&self, share: Share, held: usize) -> usize {
        match share {
            Share::All => self.max,
            Share::Reads if held <= MEDIUM_BYTES => (self.max - self.max / 16).max(held),
            Share::Reads => (self.max - self.max / 8).max(held),
        }
        .min(self.max)
    }

    fn take(&self, bytes: usize, ceiling: usize) -> bool {
        let add = |used: usize| Some(used + bytes).filter(|used| *used <= ceiling);
        self.used.try_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok()
    }

    /// Completes when the caller, whose client has just stopped reading replies, is to disconnect
    /// it. Each refused reply evicts one client.
    pub(super) async fn eviction(&self) {
        tokio::time::sleep(EVICTABLE_AFTER).await;
        while !self.take_demand(Instant::now()) {
            tokio::time::sleep(EVICTION_INTERVAL).await;
        }
    }

    /// Clears the last refused reply. True if it was refused just now and still does not fit.
    fn take_demand(&self, now: Instant) -> bool {
        let demand = self.demand.lock().take();
        demand.is_some_and(|(bytes, at)| {
            now.saturating_duration_since(at) <= DEMAND_AGE_MAX
                && self.used() + bytes > self.ceiling(Share::Reads, bytes)
        })
    }
}

/// The charge for replies that are being gathered, until their connection's `Charge` covers them.
/// One task uses it at a time.
#[derive(Debug)]
pub struct ReplyMemory {
    budget: Arc<Budget>,
    charged: AtomicUsize,
    /// Bytes that a postponed read needs.
    wanted: AtomicUsize,
}

impl ReplyMemory {
    /// Starts with nothing charged.
    pub fn new(budget: Arc<Budget>) -> Arc<ReplyMemory> {
        Arc::new(ReplyMemory { budget, charged: 0.into(), wanted: 0.into() })
    }

    /// Charges replies of `bytes` in all, if they fit.
    pub(super) fn cover(&self, bytes: usize, share: Share) -> bool {
        let needed = bytes.saturating_sub(FREE_BYTES);
        let more = needed.saturating_sub(self.charged.load(Ordering::Relaxed));
        if more == 0 {
            return true;
        }
        let fits = self.budget.take(more, self.budget.ceiling(share, needed));
        match fits {
            true => self.charged.store(needed, Ordering::Relaxed),
            false => *self.budget.demand.lock() = Some((needed, Instant::now())),
        }
        fits
    }

    /// Charges replies to reads of `bytes` in all, if they fit in the reads' share of the budget.
    pub(crate) fn cover_reads(&self, bytes: usize) -> bool {
        self.cover(bytes, Share::Reads)
    }

    /// Whether an otherwise empty budget could hold replies of this size.
    pub(super) fn could_hold(&self, bytes: usize) -> bool {
        bytes.saturating_sub(FREE_BYTES) <= self.budget.max
    }

    /// Records that a postponed read needs this many bytes.
    pub(super) fn want(&self, bytes: usize) {
        self.wanted.fetch_max(bytes, Ordering::Relaxed);
    }

    /// Returns and clears the size that [`ReplyMemory::want`] recorded.
    pub(super) fn take_wanted(&self) -> usize {
        self.wanted.swap(0, Ordering::Relaxed)
    }

    /// Waits in FIFO order until replies of `bytes` are charged. False if `until` passes first.
    pub(super) async fn reserve(&self, bytes: usize, until: Instant) -> bool {
        if bytes <= FREE_BYTES {
            return true;
        }
        let reserved = async {
            let _first = self.budget.line.lock().await;
            while !self.cover(bytes, Share::Reads) {
                tokio::time::sleep(RESERVE_INTERVAL).await;
            }
        };
        Instant::now() < until && tokio::time::timeout_at(until.into(), reserved).await.is_ok()
    }

    /// Releases the whole charge.
    pub(super) fn release(&self) {
        let charged = self.charged.load(Ordering::Relaxed);
        if charged > 0 {
            self.charged.store(0, Ordering::Relaxed);
            self.budget.used.fetch_sub(charged, Ordering::Relaxed);
        }
    }
}

impl Drop for ReplyMemory {
    fn drop(&mut self) {
        self.release();
    }
}

/// One connection's share of the budget, released on drop.
#[derive(Debug)]
pub(super) struct Charge {
    budget: Arc<Budget>,
    held: usize,
}

impl Charge {
    pub(super) fn new(budget: Arc<Budget>) -> Charge {
        Charge { budget, held: 0 }
    }

    /// Sets the connection's memory use. Returns false if the budget does not allow it.
    #[must_use]
    pub(super) fn set(&mut self, bytes: usize) -> bool {
        self.set_below(bytes, self.budget.max)
    }

    /// Like `set`, for input that is read ahead, which can wait as large replies do.
    #[must_use]
    pub(super) fn set_ahead(&mut self, bytes: usize) -> bool {
        self.set_below(bytes, self.budget.ceiling(Share::Reads, MEDIUM_BYTES + 1))
    }

    /// Like `set`, for memory that is already in use, even beyond the budget.
    pub(super) fn force(&mut self, bytes: usize) {
        self.set_below(bytes, usize::MAX);
    }

    /// False if this connection is charged and the budget is exceeded.
    pub(super) fn is_within_budget(&self) -> bool {
        self.held == 0 || self.budget.used() <= self.budget.max
    }

    fn set_below(&mut self, bytes: usize, ceiling: usize) -> bool {
        let wanted = bytes.saturating_sub(FREE_BYTES);
        if wanted == self.held {
            return true; // the common case: avoid touching the shared counter
        }
        if wanted < self.held {
            self.budget.used.fetch_sub(self.held - wanted, Ordering::Relaxed);
        } else if !self.budget.take(wanted - self.held, ceiling) {
            return false;
        }
        self.held = wanted;
        true
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.budget.used.fetch_sub(self.held, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn charges_stay_within_the_budget_and_are_released_on_drop() {
        let budget = Budget::new(1000);
        let mut a = Charge::new(budget.clone());
        let mut b = Charge::new(budget.clone());
        assert!(a.set(FREE_BYTES));
        assert_eq!(budget.used(), 0);
        assert!(a.set(FREE_BYTES + 800));
        assert!(!b.set(FREE_BYTES + 201));
        assert!(b.set(FREE_BYTES + 200));
        assert!(a.set(10));
        assert_eq!(budget.used(), 200);
        drop(b);
        assert!(a.set(FREE_BYTES + 1000));
        drop(a);
        assert_eq!(budget.used(), 0);
    }

    #[test]
    fn only_a_recent_refusal_evicts_a_client_and_only_one() {
        let budget = Budget::new(1000);
        let mut stalled = Charge::new(budget.clone());
        assert!(stalled.set(FREE_BYTES + 800));
        let (read, start) = (ReplyMemory::new(budget.clone()), Instant::now());
        assert!(!read.cover_reads(FREE_BYTES + 500));
        assert!(budget.take_demand(start));
        assert!(!budget.take_demand(start));
        assert!(!read.cover_reads(FREE_BYTES + 500));
        assert!(!budget.take_demand(Instant::now() + 2 * DEMAND_AGE_MAX));
    }
}
