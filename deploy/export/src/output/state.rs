//! How far an export has come. It is stored atomically with the copy of the rows.

use flotilla_group::messages::backup::Position;
use flotilla_model::entry::SequenceGuard;
use flotilla_topology::ids::{GroupId, LogId};
use flotilla_topology::regions::History;
use flotilla_topology::slot::SlotRange;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct State {
    /// The version of this format.
    pub(crate) format: u8,
    /// The sequence number of the last record; 0 before the first.
    pub(crate) last_seq: u64,
    /// The first record of the last snapshot that has replaced all files.
    pub(crate) first_seq: u64,
    /// When that snapshot was taken.
    pub(crate) compacted_ms: u64,
    /// Whether the groups hold their logs for this export.
    pub(crate) follows: bool,
    /// The gaps so far, in all groups.
    pub(crate) gaps: u64,
    /// The history of the namespace that was last read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) history: Option<History>,
    /// The groups whose rows the copy has. Any other needs a snapshot.
    pub(crate) groups: BTreeMap<GroupId, Cursor>,
}

/// The place in a group's log that the rows and the records reflect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cursor {
    pub(crate) slots: SlotRange,
    pub(crate) last: LogId,
    /// The term and the next number of the sequence guard after that entry.
    guard: (u64, u64),
    /// The files have every write that was acknowledged before this time.
    pub(crate) complete_ms: u64,
    /// The latest time at which rows were turned into records.
    pub(crate) clock_ms: u64,
    /// Whether the records are exact for the keys that have large writes to install. Releases
    /// before 0.5.0 relied on the installation to correct them, and do not write this.
    #[serde(default)]
    pub(crate) is_exact: bool,
}

impl Cursor {
    pub(crate) fn new(slots: SlotRange, at: Position, clock_ms: u64) -> Cursor {
        let guard = (at.guard.term, at.guard.next_seq);
        Cursor { slots, last: at.log_id, guard, complete_ms: at.time_ms, clock_ms, is_exact: true }
    }

    pub(crate) fn position(&self) -> Position {
        let guard = SequenceGuard { term: self.guard.0, next_seq: self.guard.1 };
        Position { log_id: self.last, guard, time_ms: self.complete_ms }
    }
}
