//! Reads of several rows that show one moment, at nearly the cost of reads that do not.
//!
//! The moment is the tablet's version when the read starts. A point read goes through the row cache
//! and the write-behind buffer, and is valid unless that row has been written since. The first scan
//! drains the buffer if it has rows of the scanned kind, and takes a RocksDB snapshot, which is
//! valid unless RocksDB already has a later write. That snapshot serves all further scans, and the
//! rows that are written meanwhile, so writes seldom abort a read that has started to scan.
//!
//! Taking the snapshot may have to wait while RocksDB stalls writes. If a write has replaced a row
//! before a snapshot has it, the command starts again after the whole buffer has been written.

use super::cached_scan::CachedScan;
use super::{FrozenRows, TabletRows};
use crate::rocks::{Caching, Engine};
use crate::snapshot::OwnedSnapshot;
use crate::tablet::TabletId;
use crate::write_behind::{Kinds, Version};
use bytes::Bytes;
use flotilla_model::view::hidden::HiddenRows;
use flotilla_model::view::{RowIter, Rows};
use flotilla_topology::slot::Slot;
use std::cell::{Cell, OnceCell};
use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::sync::Arc;

/// Reads rows of a tablet as of one moment during the call. `read` is called again, on
/// [`FrozenRows`], if its attempt on [`OptimisticRows`] is aborted.
pub fn read_consistently<T>(
    engine: &Arc<Engine>,
    tablet: TabletId,
    read: impl Fn(&dyn Rows) -> T,
) -> io::Result<T> {
    let rows = OptimisticRows::new(engine, tablet);
    let found = read(&rows);
    if !rows.is_aborted() {
        return Ok(found);
    }
    drop(found);
    Ok(read(&FrozenRows::new(engine, tablet)?))
}

/// A snapshot of the read's moment, except for the kinds that were still buffered.
struct Snapshot {
    rows: FrozenRows,
    lacks: Kinds,
}

/// A tablet's rows as of one moment. A call that can no longer show that moment fails and aborts
/// the read, so the reader never sees inconsistent rows.
pub struct OptimisticRows {
    live: TabletRows,
    /// The watermark for gaps. It is read before `version`, which therefore has the earlier writes.
    note: u64,
    version: Version,
    /// The second is for a scan of a kind that the first lacks. It drains the buffer, and so lacks
    /// nothing.
    snapshots: [OnceCell<Snapshot>; 2],
    aborted: Cell<bool>,
}

impl OptimisticRows {
    /// The rows as they are now.
    pub fn new(engine: &Arc<Engine>, tablet: TabletId) -> OptimisticRows {
        let note = engine.row_cache().emptied.note();
        OptimisticRows {
            live: TabletRows::new(engine, tablet),
            note,
            version: engine.version(tablet),
            snapshots: Default::default(),
            aborted: Cell::new(false),
        }
    }

    /// Whether a call has failed for that reason. What was computed from it must be discarded.
    pub fn is_aborted(&self) -> bool {
        self.aborted.get()
    }

    fn abort(&self) -> io::Error {
        self.aborted.set(true);
        io::ErrorKind::Interrupted.into()
    }

    fn snapshot_with(&self, kinds: Kinds) -> Option<&FrozenRows> {
        let mut taken = self.snapshots.iter().filter_map(OnceCell::get);
        taken.find(|snapshot| !snapshot.lacks.overlaps(kinds)).map(|snapshot| &snapshot.rows)
    }

    fn take_snapshot(&self, kinds: Kinds) -> io::Result<&FrozenRows> {
        let TabletRows { engine, tablet, .. } = &self.live;
        if self.version.buffered().overlaps(kinds) {
            engine.settle(*tablet, kinds)?;
        }
        let lacks = self.version.buffered().without(kinds);
        let snapshot = OwnedSnapshot::take(engine);
        let free = self.snapshots.iter().find(|cell| cell.get().is_none());
        let free = free.filter(|_| self.version.holds_for_store()).ok_or_else(|| self.abort())?;
        let live = TabletRows::new(engine, *tablet);
        let rows = FrozenRows { snapshot, live, note: self.note, caching: Caching::Fill };
        Ok(&free.get_or_init(|| Snapshot { rows, lacks }).rows)
    }
}

impl Rows for OptimisticRows {
    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        let full_key = self.live.tablet.key(key);
        let row = self.live.engine.get(&full_key);
        if self.version.holds_for(&full_key) {
            return Ok(row?);
        }
        self.snapshot_with(Kinds::of(key)).ok_or_else(|| self.abort())?.get(key)
    }

    fn scan<'a>(&'a self, range: Range<Bytes>, reverse: bool) -> RowIter<'a> {
        let kinds = Kinds::within(&range);
        match self.snapshot_with(kinds).map_or_else(|| self.take_snapshot(kinds), Ok) {
            Ok(rows) => rows.scan(range, reverse),
            Err(error) => Box::new(std::iter::once(Err(error))),
        }
    }

    fn scan_part<'a>(
        &'a self,
        all: Range<Bytes>,
        part: Range<Bytes>,
        reverse: bool,
    ) -> RowIter<'a> {
        self.scan_collection(all, part, reverse, None)
    }

    fn scan_collection<'a>(
        &'a self,
        all: Range<Bytes>,
        part: Range<Bytes>,
        reverse: bool,
        hidden: Option<HiddenRows>,
    ) -> RowIter<'a> {
        let hiding = match hidden.as_ref().map(|hidden| hidden.floor_in(self)).transpose() {
            Ok(hiding) => hiding,
            Err(error) => return Box::new(std::iter::once(Err(error))),
        };
        let (cache, source) = (self.live.engine.row_cache(), self.live.source(self, self.note));
        let hidden = hidden.zip(hiding);
        let open = move |part| source.scan_under(all.clone(), part, reverse, hidden.clone());
        match cache.scan_key(self.live.tablet, &part, reverse, hiding) {
            Some(key) => Box::new(CachedScan::new((cache, key, self.note), part, reverse, open)),
            None => open(part),
        }
    }

    /// The index of names is built from [`FrozenRows`].
    fn slots_of_names(&self, _names: Range<&[u8]>) -> io::Result<Option<BTreeSet<Slot>>> {
        Err(self.abort())
    }
}

#[cfg(test)]
mod tests;
