//! The memory that all Lua heaps of a process share.
//!
//! A call takes memory as its heap grows, and waits if there is none. That cannot deadlock, because
//! a whole heap's worth is set aside for the call that holds the most, which therefore never waits.
//! Heaps between calls have a part of their own, since nothing would make them give it back.
//!
//! A call that allocates less than 1 MiB never waits. One of up to 8 MiB waits only if other such
//! calls have used up their reserve. Larger ones wait in order of arrival. A waiting call can be
//! killed, and the wait does not count as its CPU time.

use crate::limits::MEMORY_BYTES_MAX;
use parking_lot::{Condvar, Mutex};
use std::collections::VecDeque;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// What the calls other than the largest may hold together.
const OTHERS_BYTES_MAX: usize = 128 << 20;
/// A call that needs at most this much may also use [`SMALL_RESERVE_BYTES`], and does not queue.
const SMALL_BYTES_MAX: usize = 8 << 20;
const SMALL_RESERVE_BYTES: usize = 64 << 20;
/// What heaps may hold together between calls.
const IDLE_BYTES_MAX: usize = 64 << 20;

/// The pool of this process.
pub(crate) static POOL: Pool = Pool::new();

pub(crate) struct Pool {
    state: Mutex<State>,
    changed: Condvar,
    next_id: AtomicU64,
}

struct State {
    /// Each call that holds memory, and how much.
    calls: Vec<(u64, usize)>,
    /// The large calls that wait, oldest first. Each occupies a thread, which bounds their number.
    queue: VecDeque<u64>,
    idle_bytes: usize,
}

impl State {
    /// Raises what a call holds to `bytes`, if that leaves the largest call room to finish.
    fn grant(&mut self, id: u64, bytes: usize) -> bool {
        let others = || self.calls.iter().filter(|call| call.0 != id).map(|call| call.1);
        let (sum, largest) = (others().sum::<usize>(), others().max().unwrap_or(0));
        let own = self.calls.iter().position(|call| call.0 == id);
        let without_largest = sum + bytes - largest.max(bytes);
        let is_granted = if own.map_or(0, |at| self.calls[at].1) >= largest {
            true
        } else if bytes <= SMALL_BYTES_MAX {
            without_largest <= OTHERS_BYTES_MAX + SMALL_RESERVE_BYTES
        } else {
            without_largest <= OTHERS_BYTES_MAX && self.queue.front().is_none_or(|it| *it == id)
        };
        match own {
            _ if !is_granted => {}
            Some(at) => self.calls[at].1 = bytes,
            None => self.calls.push((id, bytes)),
        }
        is_granted
    }
}

impl Pool {
    pub(crate) const fn new() -> Pool {
        let state = State { calls: Vec::new(), queue: VecDeque::new(), idle_bytes: 0 };
        Pool { state: Mutex::new(state), changed: Condvar::new(), next_id: AtomicU64::new(0) }
    }

    /// An account that holds nothing.
    pub(crate) fn account(&'static self) -> Account {
        Account { pool: self, id: self.next_id.fetch_add(1, Relaxed), call_bytes: 0, idle_bytes: 0 }
    }

    /// How many large calls wait.
    #[cfg(test)]
    pub(crate) fn waiting(&self) -> usize {
        self.state.lock().queue.len()
    }
}

/// What one heap holds of a pool. Dropping it gives everything back.
pub(crate) struct Account {
    pool: &'static Pool,
    id: u64,
    call_bytes: usize,
    idle_bytes: usize,
}

impl Account {
    /// All that it holds.
    pub(crate) fn bytes(&self) -> usize {
        self.call_bytes + self.idle_bytes
    }

    /// Raises [`Account::bytes`] to `bytes` for the current call, waiting once for up to `timeout`.
    /// After a failure the call keeps its place in the queue, until [`Account::stop_waiting`].
    pub(crate) fn grow(&mut self, bytes: usize, timeout: Duration) -> bool {
        let bytes = bytes.saturating_sub(self.idle_bytes).clamp(self.call_bytes, MEMORY_BYTES_MAX);
        let mut state = self.pool.state.lock();
        if !state.grant(self.id, bytes) {
            if bytes > SMALL_BYTES_MAX && !state.queue.contains(&self.id) {
                state.queue.push_back(self.id);
            }
            self.pool.changed.wait_for(&mut state, timeout);
            if !state.grant(self.id, bytes) {
                return false;
            }
        }
        self.call_bytes = bytes;
        self.leave_queue(&mut state);
        true
    }

    pub(crate) fn stop_waiting(&self) {
        self.leave_queue(&mut self.pool.state.lock());
    }

    fn leave_queue(&self, state: &mut State) {
        if let Some(place) = state.queue.iter().position(|id| *id == self.id) {
            state.queue.remove(place);
            self.pool.changed.notify_all();
        }
    }

    /// Ends a call, and holds `bytes` until the next one. Changes nothing if they do not fit.
    pub(crate) fn rest(&mut self, bytes: usize) -> bool {
        if self.call_bytes == 0 && self.idle_bytes == bytes {
            return true;
        }
        let mut state = self.pool.state.lock();
        let idle_bytes = state.idle_bytes - self.idle_bytes + bytes;
        if idle_bytes > IDLE_BYTES_MAX {
            return false;
        }
        state.idle_bytes = idle_bytes;
        state.calls.retain(|call| call.0 != self.id);
        (self.call_bytes, self.idle_bytes) = (0, bytes);
        self.pool.changed.notify_all();
        true
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        self.stop_waiting();
        self.rest(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn accounts<const N: usize>() -> [Account; N] {
        let pool: &'static Pool = Box::leak(Box::new(Pool::new()));
        std::array::from_fn(|_| pool.account())
    }

    fn grow(account: &mut Account, mib: usize) -> bool {
        account.grow(mib << 20, Duration::ZERO)
    }

    #[test]
    fn large_calls_wait_in_order_and_small_ones_pass_them() {
        let [mut largest, mut second, mut early, mut late, mut small] = accounts();
        assert!(grow(&mut largest, 110) && grow(&mut second, 100));
        assert!(!grow(&mut early, 50) && !grow(&mut late, 20), "the second of these would fit");
        assert!(grow(&mut largest, 128) && grow(&mut small, 8));
        drop(second);
        assert!(!grow(&mut late, 20));
        assert!(grow(&mut early, 50) && grow(&mut late, 20));
    }

    #[test]
    fn idle_heaps_have_a_limit_and_keep_no_call_waiting() {
        let [mut idle, mut first, mut second] = accounts();
        assert!(idle.rest(IDLE_BYTES_MAX));
        assert!(grow(&mut first, 128) && grow(&mut second, 128));
        assert!(!first.rest(1) && first.bytes() == 128 << 20);
        drop(idle);
        assert!(first.rest(1) && first.bytes() == 1);
    }

    proptest! {
        #[test]
        fn the_total_is_bounded_and_some_call_can_always_finish(
            steps in proptest::collection::vec((0..40_usize, prop_oneof![0..9_usize, 0..129_usize]), 1..200)
        ) {
            let mut all = accounts::<40>();
            for (which, mib) in steps {
                _ = if mib == 0 { all[which].rest(0) } else { grow(&mut all[which], mib) };
                let total: usize = all.iter().map(Account::bytes).sum();
                prop_assert!(total <= MEMORY_BYTES_MAX + OTHERS_BYTES_MAX + SMALL_RESERVE_BYTES);
            }
            let mut left = Vec::from(all);
            while !left.is_empty() {
                let finished = left.iter_mut().position(|account| grow(account, 128));
                prop_assert!(finished.is_some());
                left.remove(finished.unwrap());
            }
        }
    }
}
