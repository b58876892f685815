//! Finds out which files hold a group's live entries. The engine keeps that to itself, so an entry
//! is located by reading it, which also verifies its checksums.

use crate::log::files::{Engine, LAST_READ};
use crate::log::format::{FileId, Queue};
use crate::log::record::StoredIndex;
use raft_engine::Result;
use std::ops::Range;

/// Where an entry is stored.
pub(super) struct Located {
    pub(super) file: FileId,
    /// At least the size of a copy of the entry.
    pub(super) bytes: u64,
}

/// `None` if the entry has been purged.
pub(super) fn locate(engine: &Engine, group: u64, index: u64) -> Result<Option<Located>> {
    // The engine caches only the batch that this thread read last, so the file is right on a hit.
    let entry = engine.get_entry::<StoredIndex>(group, index)?.zip(LAST_READ.get());
    Ok(entry.map(|(entry, file)| Located { file, bytes: entry.record.bytes() as u64 }))
}

/// How a group's entries are divided between the engine's two queues.
#[derive(Clone)]
pub(super) struct Layout {
    /// The entries that have been copied to the rewrite queue. They are always the oldest.
    pub(super) copied: Range<u64>,
    /// The entries in the append queue.
    pub(super) appended: Range<u64>,
    /// The number of the file that holds the first of `appended`.
    pub(super) front_file: Option<u64>,
}

impl Layout {
    /// Searches `entries`, which are all of the group's. Usually that takes one or two reads.
    pub(super) fn find(engine: &Engine, group: u64, entries: Range<u64>) -> Result<Layout> {
        let Range { start, end } = entries;
        let (mut low, mut high, mut probe, mut front_file) = (start, end, start, None);
        while low < high {
            match locate(engine, group, probe)? {
                Some(Located { file, .. }) if file.queue == Queue::Append => {
                    (high, front_file) = (probe, Some(file.number));
                }
                _ => low = probe + 1,
            }
            probe = if probe == start { end - 1 } else { low.midpoint(high) };
        }
        Ok(Layout { copied: start..low, appended: low..end, front_file })
    }

    /// The layout of `entries`, if it follows from this one. Nothing may have been copied since.
    pub(super) fn extended(&self, entries: &Range<u64>) -> Option<Layout> {
        let has_same_front = self.copied.start == entries.start
            && (self.front_file.is_some() || self.appended.end == entries.end);
        let appended = self.appended.start..entries.end;
        has_same_front.then(|| Layout { appended, ..self.clone() })
    }
}
