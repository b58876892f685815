//! An in-memory log for learners that only observe a group's log.
//!
//! It starts as if purged up to a given position, so the leader streams from there. Nothing is
//! persisted: its flush callbacks only advance a learner's progress, and a learner that lost its
//! log must rejoin under a new replica id.
//!
//! Applied entries are dropped immediately, since a learner never serves entries. Unapplied entries
//! are bounded by [`MEMORY_LOG_BYTES_MAX`]: above it, appends are not reported as flushed until
//! enough has been applied, so the leader's window fills and it stops sending (backpressure). Every
//! reported entry can be applied, so this cannot deadlock.

use super::tail::Tail;
use super::{Flushed, Log, LogState, Record};
use bytes::Bytes;
use flotilla_topology::ids::LogId;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

/// Bytes of unapplied entries at which backpressure starts. The sender may have one more window in
/// flight.
pub const MEMORY_LOG_BYTES_MAX: usize = 8 << 20;

/// An in-memory log. Clones share it.
#[derive(Clone)]
pub struct MemoryLog {
    inner: Arc<Mutex<Inner>>,
}

struct Inner {
    state: LogState,
    vote: Option<Bytes>,
    tail: Tail,
    /// The last entry that was applied and dropped. A truncation may make it the end of the log.
    released: LogId,
    /// The sizes and callbacks of appends that are not yet reported as flushed.
    held: VecDeque<(usize, Flushed)>,
    held_bytes: usize,
}

impl Inner {
    /// Takes the callbacks that may run now. The caller runs them after releasing the lock.
    fn due(&mut self) -> Vec<Flushed> {
        self.state.assert_consistent(&self.tail);
        let mut due = Vec::new();
        // Only reported, unapplied entries count. So an entry that exceeds the limit is held until
        // everything before it is applied, and then passes.
        while self.tail.bytes().saturating_sub(self.held_bytes) < MEMORY_LOG_BYTES_MAX
            && let Some((bytes, flushed)) = self.held.pop_front()
        {
            self.held_bytes -= bytes;
            due.push(flushed);
        }
        due
    }

    fn floor(&self) -> LogId {
        self.state.purged.max(self.released)
    }
}

impl MemoryLog {
    /// An empty log whose next entry follows `purged`.
    pub fn seeded(purged: LogId) -> MemoryLog {
        let inner = Inner {
            state: LogState::behind(purged),
            vote: None,
            tail: Tail::default(),
            released: purged,
            held: VecDeque::new(),
            held_bytes: 0,
        };
        MemoryLog { inner: Arc::new(Mutex::new(inner)) }
    }

    /// Bytes of entries in memory.
    pub fn bytes(&self) -> usize {
        self.inner.lock().tail.bytes()
    }
}

impl Log for MemoryLog {
    fn state(&self) -> LogState {
        self.inner.lock().state
    }

    async fn append(&self, records: Vec<Record>, flushed: Flushed) {
        let due = {
            let mut inner = self.inner.lock();
            let before = inner.tail.bytes();
            for record in records {
                inner.state.append(record.id);
                inner.tail.push(record);
            }
            let bytes = inner.tail.bytes() - before;
            inner.held.push_back((bytes, flushed));
            inner.held_bytes += bytes;
            inner.due()
        };
        due.into_iter().for_each(|flushed| flushed());
    }

    fn truncate_after(&self, index: u64) {
        let held = {
            let mut inner = self.inner.lock();
            inner.tail.truncate_after(index);
            inner.state.last = match inner.tail.last() {
                Some(record) => record.id,
                None => inner.floor(),
            };
            inner.state.first = inner.state.first.min(inner.state.last.index + 1);
            inner.held_bytes = 0;
            std::mem::take(&mut inner.held)
        };
        // Truncations are rare, and may have removed the held entries, so release all callbacks.
        held.into_iter().for_each(|(_, flushed)| flushed());
    }

    fn purge(&self, upto: LogId) {
        let due = {
            let mut inner = self.inner.lock();
            if inner.state.purge(upto) {
                inner.tail.purge(upto.index);
            }
            inner.due()
        };
        due.into_iter().for_each(|flushed| flushed());
    }

    fn applied(&self, upto: LogId) {
        let due = {
            let mut inner = self.inner.lock();
            inner.released = inner.released.max(upto);
            inner.tail.purge(upto.index);
            inner.due()
        };
        due.into_iter().for_each(|flushed| flushed());
    }

    fn save_vote(&self, vote: Bytes, flushed: Flushed) {
        self.inner.lock().vote = Some(vote);
        flushed();
    }

    fn vote(&self) -> Option<Bytes> {
        self.inner.lock().vote.clone()
    }

    async fn read(&self, from: u64, to: u64, max_bytes: usize) -> io::Result<Vec<Record>> {
        Ok(self.inner.lock().tail.read(from, to, max_bytes).unwrap_or_default())
    }
}
