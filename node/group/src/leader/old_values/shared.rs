//! The old values that a leader has published, as the reads of its node see them.

use bytes::Bytes;
use flotilla_model::entry::SequenceGuard;
use flotilla_model::staged::WriteId;
use flotilla_model::view::{Batch, Overlay, Rows, View};
use flotilla_protocol::command::{Command, Id};
use parking_lot::Mutex;
use std::sync::Arc;

/// A snapshot of a group's applied rows.
pub(crate) type Snapshot = Arc<dyn Rows + Send + Sync>;

/// The keys of a large command, as they were before its commit.
#[derive(Clone)]
pub(crate) struct OldValue {
    pub(super) id: WriteId,
    /// The key that is being installed, and then the source of a rename.
    pub(super) keys: Vec<Bytes>,
    pub(crate) snapshot: Snapshot,
    /// The writes to these keys that the snapshot lacks.
    pub(super) pending: Batch,
    pub(super) term: u64,
    /// The last entry that these writes may be from.
    pub(super) seq: u64,
}

impl OldValue {
    /// Whether it has all keys of a read.
    pub(super) fn answers(&self, read: &Command) -> bool {
        let has_pattern =
            read.spec.id == Id::SortRo && read.args[2..].iter().any(|word| word.contains(&b'*'));
        read.first_key().is_some() && !has_pattern && read.keys().all(|key| self.keys.contains(key))
    }

    /// The overlay to read the snapshot through. Its first entry is open.
    pub(crate) fn overlay(&self) -> Overlay {
        let mut overlay = Overlay::new();
        overlay.begin(1);
        self.pending.clone().write_to(&mut View::new(&*self.snapshot, &mut overlay));
        overlay
    }
}

/// The old values that reads may use. A pin has one for each of its merges in flight, oldest first.
#[derive(Default)]
pub(crate) struct Published(Mutex<Vec<Arc<OldValue>>>);

impl Published {
    /// The old value that has all keys of a read. `applied` is the replica's state after the read's
    /// barrier: a later leader may have ended the command, and an entry may not be committed yet.
    pub(crate) fn of(&self, read: &Command, applied: SequenceGuard) -> Option<Arc<OldValue>> {
        let is_applied = |old: &OldValue| old.term == applied.term && old.seq < applied.next_seq;
        self.0.lock().iter().rfind(|old| is_applied(old) && old.answers(read)).cloned()
    }

    /// Adds a pin's latest value. Entries before `in_flight` are applied.
    pub(super) fn put(&self, value: Arc<OldValue>, in_flight: u64) {
        let mut all = self.0.lock();
        let applied = all.iter().rfind(|old| old.id == value.id && old.seq < in_flight);
        let oldest = applied.map_or(0, |old| old.seq);
        all.retain(|old| old.id != value.id || old.seq >= oldest);
        all.push(value);
    }

    pub(super) fn remove(&self, id: WriteId) {
        self.0.lock().retain(|old| old.id != id);
    }
}
