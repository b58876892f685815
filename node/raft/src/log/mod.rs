//! The shared Raft log of all groups in a process, with group commit: one file sequence, one writer
//! thread, and one sync for all waiting appends.
//!
//! Owns the durable log and votes. Invariants:
//! * Whatever a flush callback reports is on disk, both entries of any group and votes.
//! * A failed write or sync exits the process. It is never retried, because the disk's contents are
//!   unknown after a failed sync.
//! * Entries are readable as soon as `append` returns: from memory until they are written, and from
//!   the files afterwards.
//! * A log that has lost synced writes does not open (`check`), and an unreadable entry is reported
//!   by [`LogStore::damage`].
//! * Every queue and buffer has a byte limit: see [`LogConfig`].
//!
//! `MemoryLog` implements the same interface for a learner whose log need not survive a restart.
//!
//! What an entry means and when to purge are decided by the Raft and group layers.

mod check;
mod erased;
mod files;
mod format;
mod group;
mod mark;
mod memory;
mod record;
pub mod salvage;
mod spares;
mod store;
mod tail;
mod writer;

#[cfg(test)]
pub(crate) mod tests;

pub(crate) use erased::AnyLog;
pub use group::GroupLog;
pub use mark::FilePosition;
pub use memory::{MEMORY_LOG_BYTES_MAX, MemoryLog};
pub use record::{Record, RecordError, RecordKind};
pub use store::LogStore;

use bytes::Bytes;
use flotilla_topology::ids::LogId;
use std::future::Future;
use std::io;

/// A callback that runs once, when the write that it came with is durable.
pub type Flushed = Box<dyn FnOnce() + Send>;

/// The range of entries that a log holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogState {
    /// The last purged entry; the state machine covers the log up to it. Index 0: none.
    pub purged: LogId,
    /// Index of the first entry: the one after `purged`, even if it does not exist yet. Only a log
    /// that was never purged may begin later.
    pub first: u64,
    /// The last entry; equal to `purged` if the log is empty.
    pub last: LogId,
}

impl LogState {
    /// An empty log, purged up to `purged`.
    pub fn behind(purged: LogId) -> LogState {
        LogState { purged, first: purged.index + 1, last: purged }
    }

    /// Asserts that the positions agree with each other and with the log's cached tail.
    fn assert_consistent(&self, tail: &tail::Tail) {
        assert!(self.purged.index < self.first, "a log starts after its purged entries");
        assert!(self.first - 1 <= self.last.index, "a log never ends before it starts");
        assert!(
            tail.last().is_none_or(|record| record.id == self.last),
            "the tail ends with the log's last entry"
        );
        assert!(
            tail.first().is_none_or(|first| first >= self.first),
            "the tail holds no purged entry"
        );
    }

    /// Records an appended entry.
    fn append(&mut self, id: LogId) {
        if self.last.index == 0 {
            self.first = id.index;
        } else {
            assert_eq!(id.index, self.last.index + 1, "a log has no gaps");
        }
        self.last = id;
    }

    /// Records a purge. Returns false if the log was already purged that far.
    fn purge(&mut self, upto: LogId) -> bool {
        if upto.index <= self.purged.index {
            return false;
        }
        self.purged = upto;
        self.first = self.first.max(upto.index + 1);
        if self.last.index < upto.index {
            self.last = upto;
        }
        true
    }
}

/// One group's log. A single task changes it; any number may read it.
pub trait Log: Clone + Send + Sync + 'static {
    /// The range of entries that the log holds.
    fn state(&self) -> LogState;

    /// Appends entries that follow `state().last` without a gap. They are readable when this
    /// returns, and durable when `flushed` is called. Waits only while the writer's queue is full.
    fn append(&self, records: Vec<Record>, flushed: Flushed) -> impl Future<Output = ()> + Send;

    /// Drops all entries after `index`.
    fn truncate_after(&self, index: u64);

    /// Drops all entries up to and including `upto`, which may be ahead of the last one (a snapshot
    /// was installed). The position stays known.
    fn purge(&self, upto: LogId);

    /// Reports that the state machine has applied the entries up to here. An in-memory log drops
    /// them.
    fn applied(&self, _upto: LogId) {}

    /// Stores the vote; durable when `flushed` is called.
    fn save_vote(&self, vote: Bytes, flushed: Flushed);

    /// The vote stored last.
    fn vote(&self) -> Option<Bytes>;

    /// Consecutive entries of `from..to`, starting at `from` and ending early with the entry that
    /// reaches `max_bytes`. Empty only if the log does not hold `from` or the range is empty.
    fn read(
        &self,
        from: u64,
        to: u64,
        max_bytes: usize,
    ) -> impl Future<Output = io::Result<Vec<Record>>> + Send;
}

/// Sizes of a log store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogConfig {
    /// Size of a log file.
    pub file_bytes: u64,
    /// Files are reclaimed once their total size exceeds this. The live entries of idle groups are
    /// then copied forward.
    pub reclaim_bytes: u64,
    /// Files of this size together are written with zeros when a store is created, since syncing
    /// into blocks that exist is several times cheaper than growing a file.
    pub prefill_bytes: u64,
    /// Bytes of recent entries kept in memory, for all groups together.
    pub tail_bytes: usize,
    /// Bytes of recent entries kept in memory, for one group.
    pub group_tail_bytes: usize,
    /// Bytes of entries queued for the writer. Further appends wait.
    pub queue_bytes: usize,
}

impl Default for LogConfig {
    fn default() -> Self {
        LogConfig {
            file_bytes: 64 << 20,
            reclaim_bytes: 1 << 30,
            prefill_bytes: 192 << 20,
            tail_bytes: 32 << 20,
            group_tail_bytes: 8 << 20,
            queue_bytes: 64 << 20,
        }
    }
}

impl LogConfig {
    /// Fractions of a node's memory budget, and files that fit a machine of that size: the prefill
    /// is written at every first start, so a small node gets a small one.
    pub fn for_memory(bytes: u64) -> LogConfig {
        let base = LogConfig::default();
        let file_bytes = (bytes / 16).clamp(8 << 20, base.file_bytes);
        let tail_bytes = usize::try_from(bytes / 16)
            .map_or(base.tail_bytes, |tail| tail.clamp(4 << 20, base.tail_bytes));
        base.with_files_of(file_bytes).with_tail_of(tail_bytes)
    }

    /// Sets the file size, the reclaim threshold to 16 files, and the prefill to two.
    pub fn with_files_of(self, file_bytes: u64) -> LogConfig {
        let (reclaim_bytes, prefill_bytes) = (file_bytes * 16, file_bytes * 2);
        LogConfig { file_bytes, reclaim_bytes, prefill_bytes, ..self }
    }

    /// Sets the memory for recent entries. One group may use a quarter of it.
    pub fn with_tail_of(self, tail_bytes: usize) -> LogConfig {
        LogConfig { tail_bytes, group_tail_bytes: tail_bytes / 4, ..self }
    }

    /// Checks that the sizes are consistent with each other.
    pub fn validate(&self) -> Result<(), String> {
        if self.reclaim_bytes < 2 * self.file_bytes {
            return Err(format!(
                "log reclaim_bytes ({}) must be at least twice file_bytes ({}): the file being \
                 written cannot be reclaimed",
                self.reclaim_bytes, self.file_bytes
            ));
        }
        if self.group_tail_bytes > self.tail_bytes {
            return Err(format!(
                "log group_tail_bytes ({}) must not exceed tail_bytes ({})",
                self.group_tail_bytes, self.tail_bytes
            ));
        }
        Ok(())
    }
}

/// A log store cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// The configuration contradicts itself.
    #[error("{0}")]
    Config(String),
    /// The directory or a file in it cannot be accessed, or a thread cannot be started.
    #[error("log directory {dir}: {source}")]
    Io {
        /// The directory.
        dir: String,
        /// The operating system's error.
        source: io::Error,
    },
    /// A group's stored data is invalid.
    #[error("log of group {group} is damaged: {reason}")]
    Damaged {
        /// The group whose log is damaged.
        group: u32,
        /// What is wrong with it.
        reason: String,
    },
    /// A file has lost synced writes.
    #[error("{file} is damaged: {reason}")]
    Corrupt {
        /// The file, or the log's directory if no single file is at fault.
        file: String,
        /// What is wrong with it.
        reason: String,
    },
}

impl LogError {
    /// Whether the log may have lost acknowledged entries or a vote.
    pub fn is_damage(&self) -> bool {
        matches!(self, LogError::Damaged { .. } | LogError::Corrupt { .. })
    }
}

#[cfg(feature = "lab")]
pub(crate) fn fuzz_targets() -> Vec<flotilla_base::fuzz::Target> {
    format::fuzz_targets().into_iter().chain([mark::fuzz_target()]).collect()
}
