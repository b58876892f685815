//! The write path of applied rows: into the write-behind buffer (`write_behind`), and the policy
//! for flushing that to RocksDB.

use super::reclaim::Written;
use super::{Engine, EngineError};
use crate::meta::GroupMeta;
use crate::tablet::{Change, TabletId};
use crate::write_behind::{Kinds, Version};
use flotilla_model::entry::RowOp;
use flotilla_topology::ids::GroupId;
use rocksdb::WriteBatch;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::runtime::Handle;

/// A tablet is settled in the background when it holds this part of a write buffer. A scan may have to wait for one
/// such part: some milliseconds.
const TABLET_PART: usize = 4;
/// All tablets are, when they hold so many write buffers together...
const STAGED_BUFFERS: usize = 2;
/// ...and with so many, who applies waits for that.
const STAGED_BUFFERS_MAX: usize = 3;

impl Engine {
    /// Changes rows of a group, by their full keys and in this order, and notes where it stands behind them. Never
    /// waits: see [`Engine::is_full`].
    pub fn write_rows(self: &Arc<Engine>, group: GroupId, meta: &GroupMeta, changes: &[Change]) {
        let gathered = self.rows.write(changes, || self.stage.add(group, meta, changes));
        self.note_buffered(changes);
        let due = match self.stage.bytes() < self.write_buffer_bytes * STAGED_BUFFERS {
            true => self.write_buffer_bytes / TABLET_PART,
            false => 0,
        };
        if gathered >= due
            && let Ok(runtime) = Handle::try_current()
            && !self.settling.swap(true, Ordering::AcqRel)
        {
            let engine = self.clone();
            runtime.spawn_blocking(move || match engine.settle_from(due) {
                Ok(()) => engine.settling.store(false, Ordering::Release),
                // Not tried here again: who applies meets the error when the stage is full, and stops.
                Err(error) => tracing::error!(%error, "cannot write applied rows to RocksDB"),
            });
        }
    }

    /// Writes a batch that deletes ranges of a tablet's rows, behind all that was written there.
    pub fn write_ranges(&self, tablet: TabletId, batch: WriteBatch) -> Result<(), EngineError> {
        self.settle(tablet, Kinds::ALL)?;
        self.stage.bypass(tablet, || self.rows.write_ranges(|| self.write(batch)))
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
        let (mut batch, mut changes, mut ranges) = (WriteBatch::default(), Vec::new(), Vec::new());
        for op in ops {
            match op {
                RowOp::Put { key, value, .. } => {
                    let key = tablet.key(&key);
                    batch.put_cf(data, &key, &value);
                    changes.push((key, Some(value)));
                }
                RowOp::Delete { key } => {
                    let key = tablet.key(&key);
                    batch.delete_cf(data, &key);
                    changes.push((key, None));
                }
                RowOp::DeleteRange { from, to } => {
                    let range = tablet.key(&from)..tablet.key(&to);
                    batch.delete_range_cf(data, &range.start, &range.end);
                    ranges.push(range);
                }
                RowOp::Message(_) => {}
            }
        }
        self.put_group(&mut batch, group, meta);
        self.settle(tablet, Kinds::ALL)?;
        let rows: Vec<Written> =
            changes.iter().map(|(key, value)| (&key[..], value.as_deref())).collect();
        self.account_rows(&rows);
        self.account_ranges(&ranges);
        let puts = rows.iter().filter(|(_, value)| value.is_some()).map(|(key, _)| *key);
        self.stage.bypass(tablet, || self.rows.write_ranges_with(puts, || self.write(batch)))
    }

    /// What tells later whether a tablet was written since now.
    pub(crate) fn version(&self, tablet: TabletId) -> Version {
        self.stage.version(tablet)
    }

    /// Whether [`Engine::make_room`] must come before further rows: RocksDB takes them slower than they are applied.
    pub fn is_full(&self) -> bool {
        self.stage.bytes() >= STAGED_BUFFERS_MAX * self.write_buffer_bytes
    }

    /// Waits for RocksDB if the stage is full.
    pub fn make_room(&self) -> Result<(), EngineError> {
        if self.is_full() { self.settle_from(0) } else { Ok(()) }
    }

    /// Returns when RocksDB has all rows of these kinds that were written to a tablet before: for iterators and
    /// snapshots.
    pub fn settle(&self, tablet: TabletId, kinds: Kinds) -> Result<(), EngineError> {
        self.stage.settle(tablet, kinds, |layer| {
            let (mut batch, data) = (WriteBatch::with_capacity_bytes(layer.size()), self.data());
            let rows: Vec<Written> = layer.sorted().collect();
            self.account_rows(&rows);
            for (key, value) in rows {
                match value {
                    Some(value) => batch.put_cf(data, key, value),
                    None => batch.delete_cf(data, key),
                }
            }
            self.put_group(&mut batch, layer.group, &layer.meta);
            self.write(batch)
        })
    }

    /// The same of all rows of a group, and of where it stands.
    pub fn settle_group(&self, group: GroupId) -> Result<(), EngineError> {
        let meta = self.group_as_settled(group)?;
        meta.map_or(Ok(()), |meta| self.settle(meta.tablet, Kinds::ALL))
    }

    /// The same for the last time: nothing that is applied to the tablet reaches RocksDB afterwards.
    pub(super) fn seal(&self, tablet: TabletId) -> Result<(), EngineError> {
        self.stage.seal(tablet);
        self.settle(tablet, Kinds::ALL)
    }

    /// The same of all tablets that have gathered so many bytes.
    pub(super) fn settle_from(&self, bytes: usize) -> Result<(), EngineError> {
        self.stage.holding(bytes).into_iter().try_for_each(|tablet| self.settle(tablet, Kinds::ALL))
    }
}
