//! Rebuilds the rows of groups from a base and log segments, in a scratch RocksDB.
//!
//! [`Replay::to`] does that in a temporary directory, for each of the [`Waves`] of a restore. An
//! export instead keeps a store with [`Replay::open`], and adds to it with [`Replay::commit`].

mod splits;
mod temporary;
mod waves;

pub use waves::Waves;

use crate::error::{Error, Result, blocking};
use crate::point::{Log, Point};
use crate::progress::{Phase, Report};
use crate::store::files_at_once;
use bytes::Bytes;
use flotilla_eval::large_writes;
use flotilla_group::messages::backup::SAVED_KINDS;
use flotilla_model::entry::RowOp;
use flotilla_model::view::{RowIter, Rows};
use flotilla_topology::ids::GroupId;
use futures::{StreamExt, TryStreamExt, stream};
use rocksdb::{
    DB, DBCompressionType, DBRecoveryMode, IteratorMode, Options, ReadOptions, WriteBatch,
    WriteOptions,
};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use temporary::Temporary;

/// The key of the note. Every row's key is longer.
const NOTE: &[u8] = b"n";
/// RocksDB's own log files that are kept. It starts one whenever it is opened.
const INFO_LOGS_MAX: usize = 2;
/// Table files that stay open, however large the store grows.
const OPEN_FILES_MAX: i32 = 512;

/// The rows of some groups.
#[derive(Clone)]
pub struct Replay(Arc<Scratch>);

struct Scratch {
    db: DB,
    dir: PathBuf,
    /// Deletes the files of a temporary store. After `db`, which must be closed first.
    _temporary: Option<Temporary>,
}

/// The rows of one group of a [`Replay`].
pub struct GroupRows<'r> {
    db: &'r DB,
    group: GroupId,
}

fn stored(group: GroupId, row: &[u8]) -> Vec<u8> {
    [&group.0.to_be_bytes()[..], row].concat()
}

fn add(batch: &mut WriteBatch, group: GroupId, op: RowOp) {
    match op {
        RowOp::Put { key, value, .. } => batch.put(stored(group, &key), value),
        RowOp::Delete { key } => batch.delete(stored(group, &key)),
        RowOp::DeleteRange { from, to } if from < to => {
            batch.delete_range(stored(group, &from), stored(group, &to));
        }
        RowOp::DeleteRange { .. } | RowOp::Message(_) => {}
    }
}

/// The operation that deletes all rows of a group.
pub fn delete_all() -> RowOp {
    RowOp::DeleteRange { from: Bytes::new(), to: Bytes::from_static(&[0xFF]) }
}

fn unusable(dir: &Path, error: &dyn std::fmt::Display) -> Error {
    Error::Storage(format!("cannot use {} for a copy of the rows: {error}", dir.display()))
}

impl Replay {
    /// An empty one, in a new private directory under `parent` that is deleted with the last clone.
    pub fn new(parent: &Path) -> Result<Replay> {
        let dir = Temporary::create_in(parent).map_err(|error| unusable(parent, &error))?;
        Replay::at(dir.path().to_owned(), Some(dir))
    }

    /// Opens or creates one that stays in `dir`.
    pub fn open(dir: &Path) -> Result<Replay> {
        Replay::at(dir.to_owned(), None)
    }

    fn at(dir: PathBuf, temporary: Option<Temporary>) -> Result<Replay> {
        let mut options = Options::default();
        options.create_if_missing(true);
        options.set_compression_type(DBCompressionType::Lz4);
        options.increase_parallelism(files_at_once() as i32);
        options.set_keep_log_file_num(INFO_LOGS_MAX);
        options.set_max_open_files(OPEN_FILES_MAX);
        // A damaged WAL must not pass for a shorter one: files may depend on its last commits.
        options.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
        let db = DB::open(&options, &dir).map_err(|error| unusable(&dir, &error))?;
        Ok(Replay(Arc::new(Scratch { db, dir, _temporary: temporary })))
    }

    /// The rows of a point. Every file that they depend on has been checked when this returns.
    pub async fn to(point: &Point, scratch: &Path, report: Report<'_>) -> Result<Replay> {
        let replay = Replay::new(scratch)?;
        let files = replay.load_base(point, report).await?;
        if let Some(log) = &point.log {
            let report = |phase, done, _| report(phase, files + done, None);
            replay.apply_log(point, log, &report).await?;
        }
        for namespace in &point.namespaces {
            for (group, _) in namespace.partitions() {
                let replay = replay.clone();
                blocking(move || replay.finish_large_writes(group)).await?;
            }
        }
        Ok(replay)
    }

    /// Loads the base of a point. Returns the number of its files.
    pub async fn load_base(&self, point: &Point, report: Report<'_>) -> Result<u64> {
        let mut files = Vec::new();
        for namespace in &point.namespaces {
            for snapshot in &namespace.groups {
                files.extend(snapshot.files.iter().map(|file| (namespace, snapshot.slots, file)));
            }
        }
        let (mut done, total) = (0, files.len() as u64);
        // No two files have the same row, so their order does not matter.
        let loads = files.into_iter().map(|(namespace, slots, file)| async move {
            let (groups, rows) = (namespace.partitions_in(slots), file.read(&point.base).await?);
            let ops = rows.into_iter().map(|(key, value)| RowOp::Put { key, value, parts: 0 });
            let replay = self.clone();
            blocking(move || replay.distribute(&groups, ops)).await
        });
        let mut loads = stream::iter(loads).buffered(files_at_once());
        while loads.try_next().await?.is_some() {
            done += 1;
            report(Phase::Reading, done, Some(total));
        }
        Ok(total)
    }

    async fn apply_log(&self, point: &Point, log: &Log, report: Report<'_>) -> Result<()> {
        let mut chains = log.chains.clone();
        let mut reads = std::pin::pin!(log.read(point).enumerate());
        while let Some((count, segment)) = reads.next().await {
            for part in segment?.parts {
                let Some(chain) = chains.get_mut(&part.chain) else { continue };
                let namespace = point.namespaces.iter().find(|it| it.id == chain.namespace);
                let Some(namespace) = namespace else { continue };
                let (groups, applied) = (namespace.partitions_in(chain.slots), &mut chain.after);
                if groups.is_empty() {
                    continue; // it belongs to another wave
                }
                let mut ops = Vec::new();
                for (index, entry) in part.entries {
                    if entry.header.clock.ms() > point.at_ms {
                        // The rest depends on this entry, so none of it may be applied.
                        *applied = u64::MAX;
                    } else if index > *applied {
                        *applied = index;
                        ops.extend(entry.ops);
                    }
                }
                let replay = self.clone();
                blocking(move || replay.distribute(&groups, ops)).await?;
            }
            report(Phase::Reading, count as u64 + 1, None);
        }
        Ok(())
    }

    /// Applies operations to the rows of a group, in order. They are durable only after
    /// [`Replay::flush`]. Blocks on the disk.
    pub fn apply(&self, group: GroupId, ops: impl IntoIterator<Item = RowOp>) -> Result<()> {
        let mut batch = WriteBatch::default();
        ops.into_iter().for_each(|op| add(&mut batch, group, op));
        self.write(batch)
    }

    fn write(&self, batch: WriteBatch) -> Result<()> {
        let mut options = WriteOptions::default();
        options.disable_wal(true);
        self.0.db.write_opt(batch, &options).map_err(|error| self.failed(&error))
    }

    /// Installs the rest of the large writes that a group had committed, which unlocks their keys.
    /// No later entry of the group may be applied afterwards. Blocks on the disk.
    pub fn finish_large_writes(&self, group: GroupId) -> Result<()> {
        let rows = self.rows(group);
        while let Some(batch) =
            large_writes::install_in_copy(&rows).map_err(|error| self.failed(&error))?
        {
            let ranges = batch.range_deletes.into_iter();
            let ranges = ranges.map(|it| RowOp::DeleteRange { from: it.start, to: it.end });
            let saved = batch.rows.into_iter().filter(|row| SAVED_KINDS.contains(&row.key[0]));
            let saved = saved.map(|row| match row.value {
                Some(value) => RowOp::Put { key: row.key, value, parts: 0 },
                None => RowOp::Delete { key: row.key },
            });
            self.apply(group, ranges.chain(saved))?;
        }
        Ok(())
    }

    /// Makes what was applied durable. Blocks on the disk.
    pub fn flush(&self) -> Result<()> {
        self.0.db.flush().map_err(|error| self.failed(&error))
    }

    /// Applies operations in order and replaces the note, atomically and durably. Blocks on the
    /// disk.
    pub fn commit(
        &self,
        ops: impl IntoIterator<Item = (GroupId, RowOp)>,
        note: &[u8],
    ) -> Result<()> {
        let mut batch = WriteBatch::default();
        ops.into_iter().for_each(|(group, op)| add(&mut batch, group, op));
        batch.put(NOTE, note);
        let mut options = WriteOptions::default();
        options.set_sync(true);
        self.0.db.write_opt(batch, &options).map_err(|error| self.failed(&error))
    }

    /// The note of the last commit.
    pub fn note(&self) -> Result<Option<Vec<u8>>> {
        self.0.db.get(NOTE).map_err(|error| self.failed(&error))
    }

    pub(crate) fn failed(&self, error: &dyn std::fmt::Display) -> Error {
        unusable(&self.0.dir, error)
    }

    /// The rows of a group. Reading them blocks on the disk.
    pub fn rows(&self, group: GroupId) -> GroupRows<'_> {
        GroupRows { db: &self.0.db, group }
    }
}

impl Rows for GroupRows<'_> {
    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        Ok(self.db.get(stored(self.group, key)).map_err(io::Error::other)?.map(Bytes::from))
    }

    fn scan<'a>(&'a self, range: Range<Bytes>, reverse: bool) -> RowIter<'a> {
        let mut options = ReadOptions::default();
        options.set_iterate_lower_bound(stored(self.group, &range.start));
        options.set_iterate_upper_bound(stored(self.group, &range.end));
        let mode = if reverse { IteratorMode::End } else { IteratorMode::Start };
        Box::new(self.db.iterator_opt(mode, options).map(|row| {
            let (key, value) = row.map_err(io::Error::other)?;
            Ok((Bytes::from(key).slice(size_of::<u32>()..), Bytes::from(value)))
        }))
    }
}
