//! The state machine interface that a Raft group requires.
//!
//! A [`StateMachine`] is called by one task at a time. Its calls may block on the disk: they run
//! where blocking does not delay other groups.
//!
//! A snapshot is sent in chunks of at most [`CHUNK_BYTES_MAX`]. They come from a
//! [`SnapshotSource`], a consistent point-in-time view that is read while it is sent, and go into
//! the receiver's [`SnapshotSink`], which stages rows beside the live state and replaces that state
//! atomically or not at all.

use crate::types::{Applied, Committed, Outcome};
use bytes::Bytes;
use std::io;
use std::sync::Arc;

/// Largest chunk of a snapshot: small enough that resending one is cheap.
pub const CHUNK_BYTES_MAX: usize = 1 << 20;

/// The state that a group's log builds. Implemented by a node's storage and by the syncer's
/// learner.
pub trait StateMachine: Send + 'static {
    /// The last applied entry and membership; after a restart, those of the recovered state.
    fn applied(&mut self) -> io::Result<Applied>;

    /// Applies entries in order, without gaps or repeats, and returns one outcome for each. An
    /// error stops this replica permanently, since it would otherwise diverge from the others.
    fn apply(&mut self, entries: Vec<Committed>) -> io::Result<Vec<Outcome>>;

    /// Whether a follower or learner may apply this many bytes of entries now. If not, they wait in
    /// the log and the call is repeated. Must not block.
    fn admit(&mut self, _bytes: usize) -> bool {
        true
    }

    /// Whether applying these entries may wait for the disk. If not, [`StateMachine::apply`] may be
    /// called on a thread that must not block. Must not block itself.
    fn may_wait(&self, _entries: &[Committed]) -> bool {
        false
    }

    /// Waits until the state machine can take more entries. Called before an apply that may block.
    fn make_room(&mut self) -> io::Result<()> {
        Ok(())
    }

    /// The applied state that survives a crash of the machine. The log is purged only up to there.
    /// Flushing here would stall all other work of the group.
    fn durable(&mut self) -> io::Result<Applied>;

    /// Takes a consistent snapshot of the data and position. Must be cheap: it is called at the
    /// start of every transfer, and all other work of the group waits for it.
    fn snapshot(&mut self) -> io::Result<SnapshotCut>;

    /// The receiver of incoming snapshots. Called once, at start.
    fn receiver(&self) -> Arc<dyn SnapshotReceiver>;

    /// Replaces the state with a fully received snapshot: calls `sink.finish(applied)`, and reloads
    /// any in-memory state.
    fn install(&mut self, applied: Applied, sink: Box<dyn SnapshotSink>) -> io::Result<()>;
}

/// A consistent point-in-time snapshot of the state.
pub struct SnapshotCut {
    /// The applied state that the snapshot reflects.
    pub applied: Applied,
    /// The source of its chunks.
    pub source: Box<dyn SnapshotSource>,
}

/// Reads a snapshot chunk by chunk. Calls may block on the disk.
pub trait SnapshotSource: Send {
    /// The next chunk, of 1 to [`CHUNK_BYTES_MAX`] bytes; `None` at the end.
    fn next_chunk(&mut self) -> io::Result<Option<Bytes>>;

    /// An estimate of the bytes of all chunks, for progress reports. Must not block.
    fn estimated_bytes(&self) -> Option<u64> {
        None
    }
}

/// Opens snapshot sinks while the state machine keeps applying.
pub trait SnapshotReceiver: Send + Sync {
    /// False for a replica that keeps no data: the sender then sends the position only.
    fn wants_data(&self) -> bool {
        true
    }

    /// Starts to receive a snapshot at `applied`. The remains of an unfinished one may be dropped.
    fn open(&self, applied: &Applied) -> io::Result<Box<dyn SnapshotSink>>;
}

/// Collects a snapshot beside the live state. Dropping it without `finish` aborts.
pub trait SnapshotSink: Send {
    /// Writes the next chunk, which is in order and verified. May block on the disk.
    fn write_chunk(&mut self, chunk: Bytes) -> io::Result<()>;

    /// Atomically and durably replaces the state with the complete snapshot.
    fn finish(self: Box<Self>, applied: &Applied) -> io::Result<()>;
}
