//! One group's durable log: a view of the node's shared log store.
//!
//! Its state (positions, vote, tail) changes immediately, in memory, under one lock; the writer
//! thread persists the changes in the same order. Readers therefore see the latest append, and
//! callers that need durability wait for the flush callback.

use super::files::Engine;
use super::record::{Record, StoredIndex};
use super::tail::Tail;
use super::writer::{Job, KEY_PURGED, KEY_TRUNCATED, KEY_VOTE, NOT_TRUNCATED, Shared, Work};
use super::{Flushed, Log, LogError, LogState};
use crate::vote::decode_vote;
use bytes::Bytes;
use flotilla_base::codec::{Decoder, Encoder};
use flotilla_topology::ids::{GroupId, LogId};
use parking_lot::Mutex;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

/// Bytes of tail that a group keeps when the total exceeds its limit: enough to serve up-to-date
/// followers without disk reads.
const TAIL_BYTES_MIN: usize = 256 << 10;

/// Entries fetched from the files at once, at most.
const FETCH_ENTRIES_MAX: u64 = 4096;

/// Attempts to fetch entries. The engine looks up their location and then opens the files, and a
/// reclaim in between may have moved them.
const FETCHES_MAX: usize = 4;

/// A group's log. Clones share it.
#[derive(Clone)]
pub struct GroupLog {
    pub(super) inner: Arc<GroupInner>,
}

pub(super) struct GroupInner {
    group: GroupId,
    /// Weak, so that a leftover group handle does not keep the store's files open.
    engine: Weak<Engine>,
    shared: Arc<Shared>,
    state: Mutex<State>,
    /// Whether the engine holds a truncation mark for this group. Only the writer uses it.
    pub(super) truncated: AtomicBool,
}

struct State {
    log: LogState,
    vote: Option<Bytes>,
    tail: Tail,
}

/// Durable form of a position: version byte, term, index.
pub(super) fn encode_log_id(id: LogId) -> Vec<u8> {
    let mut out = Encoder::with_capacity(16);
    out.put_u8(1);
    out.put_log_id(id);
    out.into_vec()
}

fn decode_log_id(bytes: &[u8]) -> Result<LogId, flotilla_base::codec::DecodeError> {
    let mut input = Decoder::new(bytes);
    input.version(1)?;
    let id = input.log_id()?;
    input.finish()?;
    Ok(id)
}

impl GroupInner {
    /// Recovers a group's state from the engine.
    ///
    /// When the engine reclaims files, it copies live entries and values, but no records of
    /// compactions or deleted keys. So old copies of entries may reappear, before or after the
    /// purge mark, and a single key must never be deleted. Overwritten values and dropped groups do
    /// not reappear.
    fn recover(
        group: GroupId,
        engine: &Arc<Engine>,
        shared: Arc<Shared>,
    ) -> Result<GroupInner, LogError> {
        let id = u64::from(group.0);
        let damaged = |reason: String| LogError::Damaged { group: group.0, reason };
        let purged = match engine.get(id, KEY_PURGED) {
            Some(bytes) => {
                decode_log_id(&bytes).map_err(|e| damaged(format!("purge mark: {e}")))?
            }
            None => LogId::default(),
        };
        let truncated = match engine.get(id, KEY_TRUNCATED) {
            Some(bytes) => u64::from_be_bytes(
                bytes.try_into().map_err(|_| damaged("truncation mark: not 8 bytes".into()))?,
            ),
            None => NOT_TRUNCATED,
        };
        let mut log = LogState::behind(purged);
        if let (Some(first), Some(end)) = (engine.first_index(id), engine.last_index(id)) {
            let end = truncated.min(end);
            if end > purged.index {
                let last = engine
                    .get_entry::<StoredIndex>(id, end)
                    .inspect_err(|error| shared.note_error(error))
                    .map_err(|e| damaged(e.to_string()))?
                    .ok_or_else(|| damaged(format!("entry {end} is missing")))?
                    .record
                    .id;
                // Terms only grow, so an entry of an older term than the purge mark's was
                // overwritten before the purge.
                if last.term >= purged.term {
                    if first > purged.index + 1 && purged.index > 0 {
                        return Err(damaged(format!(
                            "entries begin at {first}, but the log is only purged up to {}",
                            purged.index
                        )));
                    }
                    log.first = first.max(purged.index + 1);
                    log.last = last;
                }
            }
        }
        let state = State {
            log,
            vote: engine.get(id, KEY_VOTE).map(Bytes::from),
            tail: Tail::new(log.last.index),
        };
        let truncated = AtomicBool::new(truncated != NOT_TRUNCATED);
        let engine = Arc::downgrade(engine);
        Ok(GroupInner { group, engine, shared, state: Mutex::new(state), truncated })
    }

    pub(super) fn engine_id(&self) -> u64 {
        u64::from(self.group.0)
    }

    /// Records that the engine holds the entries up to `index`, as of this truncation epoch.
    pub(super) fn mark_written(&self, epoch: u64, index: u64) {
        self.with_tail(|state| {
            state.tail.mark_written(epoch, index);
            self.bound_tail(state);
        });
    }

    /// Evicts the tail of an idle log when memory is short.
    pub(super) fn sweep(&self) {
        let crowded =
            self.shared.tail_bytes.load(Ordering::Relaxed) * 2 > self.shared.config.tail_bytes;
        self.with_tail(|state| {
            if state.tail.idle_since_last_sweep() && crowded {
                state.tail.shrink_to(0);
            }
        });
    }

    /// Runs `change`, and updates the total size of all groups' tails.
    fn with_tail<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock();
        let before = state.tail.bytes();
        let out = change(&mut state);
        state.log.assert_consistent(&state.tail);
        let after = state.tail.bytes();
        if after >= before {
            self.shared.tail_bytes.fetch_add(after - before, Ordering::Relaxed);
        } else {
            let total = self.shared.tail_bytes.fetch_sub(before - after, Ordering::Relaxed);
            assert!(total >= before, "the total of all tails includes this group's");
        }
        out
    }

    fn bound_tail(&self, state: &mut State) {
        let config = &self.shared.config;
        let all = self.shared.tail_bytes.load(Ordering::Relaxed);
        let keep = if all > config.tail_bytes { TAIL_BYTES_MIN } else { config.group_tail_bytes };
        state.tail.shrink_to(keep.min(config.group_tail_bytes));
    }

    fn fetch(&self, from: u64, to: u64, max_bytes: usize) -> io::Result<Vec<Record>> {
        let closed = || io::Error::other("the log store was closed");
        let engine = self.engine.upgrade().ok_or_else(closed)?;
        let (id, to) = (self.engine_id(), to.min(from + FETCH_ENTRIES_MAX));
        let mut fetches = 0;
        loop {
            let mut stored = Vec::new();
            let fetched =
                engine.fetch_entries_to::<StoredIndex>(id, from, to, Some(max_bytes), &mut stored);
            fetches += 1;
            match fetched {
                Ok(_) => return Ok(stored.into_iter().map(|stored| stored.record).collect()),
                Err(_) if fetches < FETCHES_MAX => {}
                Err(error) => {
                    self.shared.note_error(&error);
                    let group = self.group;
                    let line = format!("log of group {group}, entry {from}: {error}");
                    return Err(io::Error::other(line));
                }
            }
        }
    }
}

impl Drop for GroupInner {
    fn drop(&mut self) {
        let bytes = self.state.get_mut().tail.bytes();
        self.shared.tail_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }
}

impl GroupLog {
    /// Opens a group's log from the engine's contents.
    pub(super) fn recover(
        group: GroupId,
        engine: &Arc<Engine>,
        shared: Arc<Shared>,
    ) -> Result<GroupLog, LogError> {
        let log = GroupLog { inner: Arc::new(GroupInner::recover(group, engine, shared)?) };
        let purged = log.state().purged;
        // Purge entries that have reappeared, so that the next append leaves no gap.
        if engine.first_index(log.inner.engine_id()).is_some_and(|first| first <= purged.index) {
            log.enqueue(Work::Purge(purged), None, 0);
        }
        Ok(log)
    }

    /// The id of the group.
    pub fn group(&self) -> GroupId {
        self.inner.group
    }

    /// Checks that this log and a durable state that has applied `applied` belong together.
    ///
    /// The state may be ahead of the log's entries, since entries are applied before they are
    /// synced here, unless this replica `is_sole` voter. It cannot be ahead of the vote, or behind
    /// what was purged.
    pub fn check_against(&self, applied: LogId, is_sole: bool) -> Result<(), String> {
        let (group, LogState { purged, first, last }) = (self.group(), self.state());
        let vote = self.vote().map(|vote| decode_vote(&vote)).transpose();
        let vote =
            vote.map_err(|error| format!("the vote of group {group} is damaged: {error}"))?;
        let voted = vote.map_or(0, |vote| vote.leader_id.term);
        if voted < applied.term {
            return Err(format!(
                "the log of group {group} has reached term {voted}, but its rows are of term {}: \
                 the log is missing or an older copy",
                applied.term
            ));
        }
        if is_sole && last.index < applied.index {
            return Err(format!(
                "the log of group {group} ends at entry {}, but its rows have applied entry {}: \
                 the log is truncated or an older copy",
                last.index, applied.index
            ));
        }
        let needed = if last.index > purged.index { first - 1 } else { purged.index };
        if applied.index < needed {
            return Err(format!(
                "the rows of group {group} end at entry {}, but its log starts after entry \
                 {needed}: files are missing or older copies",
                applied.index
            ));
        }
        Ok(())
    }

    /// Reads about `bytes` of entries from index `from` on out of the files, which verifies their
    /// checksums. Returns the index to continue at, or `None` at the end or after an error. Blocks.
    pub fn scrub(&self, from: u64, bytes: usize) -> Option<u64> {
        let (from, to) = {
            let state = self.inner.state.lock();
            // Entries that are still in memory may not have been written yet.
            (from.max(state.log.first), state.tail.first().unwrap_or(state.log.last.index + 1))
        };
        let records =
            if from < to { self.inner.fetch(from, to, bytes).ok()? } else { return None };
        records.last().map(|record| record.id.index + 1)
    }

    fn enqueue(&self, work: Work, flushed: Option<Flushed>, permits: u32) {
        self.inner.shared.enqueue(Job { group: self.inner.clone(), work, flushed, permits });
    }

    pub(super) fn drop_group(&self, flushed: Flushed) {
        self.enqueue(Work::DropGroup, Some(flushed), 0);
    }
}

impl Log for GroupLog {
    fn state(&self) -> LogState {
        self.inner.state.lock().log
    }

    async fn append(&self, records: Vec<Record>, flushed: Flushed) {
        if records.is_empty() {
            flushed();
            return;
        }
        let bytes = records.iter().map(Record::bytes).sum();
        let permits = self.inner.shared.take_permits(bytes).await;
        let epoch = self.inner.with_tail(|state| {
            for record in &records {
                state.log.append(record.id);
                state.tail.push(record.clone());
            }
            self.inner.bound_tail(state);
            state.tail.epoch()
        });
        self.enqueue(Work::Append { records, epoch }, Some(flushed), permits);
    }

    fn truncate_after(&self, index: u64) {
        // The term of the entry that becomes the last is in the tail, or must be fetched.
        let known = {
            let state = self.inner.state.lock();
            if state.log.last.index <= index {
                return;
            }
            assert!(index >= state.log.purged.index, "purged entries are never truncated");
            match state.tail.get(index) {
                Some(record) => Some(record.id),
                None if state.log.purged.index == index => Some(state.log.purged),
                None => None,
            }
        };
        let last = known.or_else(|| {
            let records = self.inner.fetch(index, index + 1, 1).ok()?;
            records.first().map(|record| record.id)
        });
        let Some(last) = last else {
            // This is fatal for the group, as in OpenRaft, and this method cannot return an error.
            panic!("log of group {}: entry {index} cannot be read", self.inner.group);
        };
        self.inner.with_tail(|state| {
            state.tail.truncate_after(index);
            state.log.last = last;
            state.log.first = state.log.first.min(last.index + 1);
        });
        self.enqueue(Work::Truncate { after: index }, None, 0);
    }

    fn purge(&self, upto: LogId) {
        let changed = self.inner.with_tail(|state| {
            let advanced = state.log.purge(upto);
            if advanced {
                state.tail.purge(upto.index);
            }
            advanced
        });
        if changed {
            self.enqueue(Work::Purge(upto), None, 0);
        }
    }

    fn save_vote(&self, vote: Bytes, flushed: Flushed) {
        self.inner.state.lock().vote = Some(vote.clone());
        self.enqueue(Work::Vote(vote), Some(flushed), 0);
    }

    fn vote(&self) -> Option<Bytes> {
        self.inner.state.lock().vote.clone()
    }

    async fn read(&self, from: u64, to: u64, max_bytes: usize) -> io::Result<Vec<Record>> {
        let disk_to = {
            let state = self.inner.state.lock();
            let from_tail = state.tail.read(from, to, max_bytes);
            if let Some(records) = from_tail {
                return Ok(records);
            }
            if from < state.log.first || from > state.log.last.index {
                return Ok(Vec::new());
            }
            to.min(state.tail.first().unwrap_or(state.log.last.index + 1))
        };
        metrics::counter!("flotilla_log_disk_reads_total").increment(1);
        let inner = self.inner.clone();
        // Read on another thread: heartbeats of other groups must not wait for the disk.
        tokio::task::spawn_blocking(move || inner.fetch(from, disk_to, max_bytes))
            .await
            .map_err(io::Error::other)?
    }
}
