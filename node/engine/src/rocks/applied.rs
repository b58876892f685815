//! The write path of applied rows: into the write-behind buffer (`write_behind`), and the policy
//! for flushing that to RocksDB.

use super::reclaim::Written;
use super::{Engine, EngineError};
use crate::meta::GroupMeta;
use crate::tablet::{Change, TabletId};
use crate::write_behind::{Kinds, Version, Window};
use bytes::Bytes;
use flotilla_base::threads::may_block;
use flotilla_model::entry::RowOp;
use flotilla_model::keys::HEAD;
use flotilla_topology::ids::GroupId;
use rocksdb::{FlushOptions, WriteBatch};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::runtime::Handle;

/// A tablet's buffer is drained in the background when it reaches the size of a small memtable
/// divided by this. A scan may have to wait for one such batch, which takes a few milliseconds.
const TABLET_PART: usize = 4;
/// All buffers are drained when together they reach this many [units](Engine::buffer_unit).
const DRAIN_ALL_UNITS: usize = 2;
/// At this many units, applying entries waits until the buffers are drained.
const BUFFERED_UNITS_MAX: usize = 3;
/// The room for a group's meta row in a batch, so that adding it does not move the batch.
const META_BYTES: usize = 256;

impl Engine {
    /// Applies changes in order, by their full keys, and records the group's position after them.
    /// Never waits: see [`Engine::is_full`].
    pub fn write_rows(self: &Arc<Engine>, group: GroupId, meta: &GroupMeta, changes: &[Change]) {
        let gathered = self.rows.write(changes, || {
            self.names.record(meta.tablet, changes);
            self.write_behind.add(group, meta, changes)
        });
        self.note_buffered(changes);
        let due = match self.write_behind.bytes() < self.buffer_unit() * DRAIN_ALL_UNITS {
            true => self.buffer_sizes.small / TABLET_PART,
            false => 0,
        };
        let one_more = |running| (running < self.threads.writers()).then_some(running + 1);
        if gathered >= due
            && let Ok(runtime) = Handle::try_current()
            && self.draining.try_update(Ordering::AcqRel, Ordering::Acquire, one_more).is_ok()
        {
            let engine = self.clone();
            runtime.spawn_blocking(move || match engine.drain(due) {
                Ok(()) => _ = engine.draining.fetch_sub(1, Ordering::AcqRel),
                // No retry here: once the buffer is full, the apply task gets the error and stops.
                Err(error) => tracing::error!(%error, "cannot write applied rows to RocksDB"),
            });
        }
    }

    /// The unit of the write-behind buffer's limits: a small memtable for each thread that drains
    /// it, within the configured size of a memtable.
    fn buffer_unit(&self) -> usize {
        (self.buffer_sizes.small * self.threads.writers()).min(self.buffer_sizes.large)
    }

    /// Drains the buffers of at least `bytes` that no other thread is draining.
    fn drain(&self, bytes: usize) -> Result<(), EngineError> {
        let tablets = self.write_behind.holding(bytes).into_iter();
        let mut tablets = tablets.filter(|tablet| self.write_behind.is_due(*tablet, bytes));
        tablets.try_for_each(|tablet| self.settle(tablet, Kinds::ALL))
    }

    /// Writes a batch with range deletes, after all earlier writes to the tablet.
    pub fn write_ranges(
        &self,
        tablet: TabletId,
        fill: impl Fn(&mut WriteBatch),
    ) -> Result<(), EngineError> {
        self.settle(tablet, Kinds::ALL)?;
        let store = || {
            self.names.forget(tablet);
            self.write(fill)
        };
        self.write_behind.bypass(tablet, || self.rows.write_ranges(store))
    }

    /// Applies a group's row operations in order, including range deletes, and records its position
    /// after them. Unlike [`Engine::write_rows`], this waits for RocksDB.
    pub fn write_ops(
        &self,
        group: GroupId,
        meta: &GroupMeta,
        ops: Vec<RowOp>,
    ) -> Result<(), EngineError> {
        let (tablet, data) = (meta.tablet, self.data());
        // For each range, `places` has the number of changes before it.
        let (mut changes, mut ranges, mut places) = (Vec::new(), Vec::new(), Vec::new());
        let deletes_kind =
            ops.iter().any(|op| matches!(op, RowOp::DeleteRange { from, .. } if from.len() == 1));
        for op in ops {
            match op {
                RowOp::Put { key, value, .. } => changes.push((tablet.key(&key), Some(value))),
                RowOp::Delete { key } => changes.push((tablet.key(&key), None)),
                RowOp::DeleteRange { from, to } => {
                    ranges.push(tablet.key(&from)..tablet.key(&to));
                    places.push(changes.len());
                }
                RowOp::Message(_) => {}
            }
        }
        let fill = |batch: &mut WriteBatch| {
            let mut deletes = places.iter().zip(&ranges).peekable();
            for place in 0..=changes.len() {
                while let Some((_, range)) = deletes.next_if(|(at, _)| **at == place) {
                    self.delete_range(batch, range);
                }
                match changes.get(place) {
                    Some((key, Some(value))) => batch.put_cf(data, key, value),
                    Some((key, None)) => batch.delete_cf(data, key),
                    None => self.put_group(batch, group, meta),
                }
            }
        };
        self.settle(tablet, Kinds::ALL)?;
        let rows: Vec<Written> =
            changes.iter().map(|(key, value)| (&key[..], value.as_deref())).collect();
        self.account_rows(&rows);
        self.account_ranges(&ranges);
        if ranges.iter().any(|range| range.start.get(TabletId::BYTES) == Some(&HEAD)) {
            self.names.forget(tablet);
        }
        let store = || {
            self.names.record(tablet, &changes);
            self.write(fill)
        };
        let write = || self.rows.write_with_ranges(&changes, &ranges, store);
        self.write_behind.bypass(tablet, write)?;
        if deletes_kind {
            self.start_flush();
        }
        Ok(())
    }

    /// Lets RocksDB drop the rows that a range tombstone covers in its own memtable. Until then
    /// every seek steps over all of them, even beyond the bounds of its iterator.
    fn start_flush(&self) {
        let mut options = FlushOptions::default();
        options.set_wait(false);
        if let Err(error) =
            may_block(|| self.db.flush_cfs_opt(&[self.data(), self.meta()], &options))
        {
            tracing::warn!(%error, "cannot flush the memtable after a mass delete");
        }
    }

    /// A token that shows later whether the tablet was written in the meantime.
    pub(crate) fn version(&self, tablet: TabletId) -> Version {
        self.write_behind.version(tablet)
    }

    /// See [`WriteBehind::window`](crate::write_behind::WriteBehind::window).
    pub(crate) fn window(
        &self,
        tablet: TabletId,
        scan: (&Range<Bytes>, bool),
        most: usize,
    ) -> Option<Window> {
        self.write_behind.window(tablet, scan, most)
    }

    /// Whether the write-behind buffer is full because RocksDB cannot keep up. If so, call
    /// [`Engine::make_room`] before writing more rows.
    pub fn is_full(&self) -> bool {
        self.write_behind.bytes() >= BUFFERED_UNITS_MAX * self.buffer_unit()
    }

    /// Drains the write-behind buffer into RocksDB if it is full.
    pub fn make_room(&self) -> Result<(), EngineError> {
        if self.is_full() { self.settle_from(0) } else { Ok(()) }
    }

    /// Blocks until RocksDB has the tablet's buffered rows of these kinds. Iterators and snapshots
    /// need this, because they do not see the write-behind buffer.
    pub fn settle(&self, tablet: TabletId, kinds: Kinds) -> Result<(), EngineError> {
        self.write_behind.settle(tablet, kinds, |layer| {
            let rows: Vec<Written> = layer.sorted().collect();
            self.account_rows(&rows);
            let build = || {
                let (mut batch, data) =
                    (WriteBatch::with_capacity_bytes(layer.size() + META_BYTES), self.data());
                for (key, value) in &rows {
                    match value {
                        Some(value) => batch.put_cf(data, key, value),
                        None => batch.delete_cf(data, key),
                    }
                }
                self.put_group(&mut batch, layer.group, &layer.meta);
                batch
            };
            self.with_space(|| self.write_once(build))
        })
    }

    /// As [`Engine::settle`], for all rows of a group and its applied position.
    pub fn settle_group(&self, group: GroupId) -> Result<(), EngineError> {
        let meta = self.group_as_settled(group)?;
        meta.map_or(Ok(()), |meta| self.settle(meta.tablet, Kinds::ALL))
    }

    /// Drains a tablet's buffer for the last time. Later writes to the tablet are discarded.
    pub(super) fn seal(&self, tablet: TabletId) -> Result<(), EngineError> {
        self.write_behind.seal(tablet);
        self.settle(tablet, Kinds::ALL)
    }

    /// Drains the buffer of every tablet that holds at least `bytes`.
    pub(super) fn settle_from(&self, bytes: usize) -> Result<(), EngineError> {
        self.write_behind
            .holding(bytes)
            .into_iter()
            .try_for_each(|tablet| self.settle(tablet, Kinds::ALL))
    }
}
