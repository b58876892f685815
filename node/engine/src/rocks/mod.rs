//! The node's single RocksDB instance: the rows of all groups in the `data` column family, and
//! per-group metadata in `meta`.
//!
//! Invariants:
//! * No WAL; the Raft log serves as one. Every batch carries its group's applied log id, and both
//!   column families are flushed together (atomic flush). The state after a crash is therefore a
//!   prefix of each group's log, and the rest is replayed.
//! * A group's rows are prefixed with a *tablet* number, allocated here and never reused. `meta`
//!   maps each group to its tablet, so a snapshot fills a new tablet and becomes current by a
//!   single row write.
//! * Every iterator has an upper bound inside its tablet.

mod applied;
pub mod checkpoint;
mod damage;
mod full_disk;
pub(crate) mod ingest;
mod prefetch;
mod pressure;
mod range_delete;
mod reclaim;
pub mod salvage;

pub use damage::is_damage;

use crate::background::{Threads, with_compaction_pool};
use crate::compaction_pacing::Pacing;
use crate::expiry_filter::{Filters, Horizons};
use crate::meta::GroupMeta;
use crate::name_index::NameIndexes;
use crate::row_cache::{RowCache, in_one_piece};
use crate::tablet::TabletId;
use crate::throttle::Throttle;
use crate::tuning::EngineConfig;
use crate::write_behind::WriteBehind;
use crate::write_buffer::BufferSizes;
use bytes::{Buf, Bytes};
use flotilla_base::codec::{DecodeError, Decoder, Encoder};
use flotilla_base::threads::{INLINE_BYTES_MAX, may_block};
use flotilla_model::view::RangeCacheBudget;
use flotilla_model::view::{Row, RowIter};
use flotilla_topology::ids::GroupId;
use ingest::Ingestion;
use parking_lot::Mutex;
use prefetch::Prefetcher;
pub use prefetch::{KeyReads, PREFETCH_ROWS_MAX, Prefetch};
pub use reclaim::DiskSpace;
use reclaim::Reclaimer;
use rocksdb::{
    Cache, ColumnFamily, ColumnFamilyDescriptor, DB, ErrorKind, FlushOptions, IteratorMode,
    ReadOptions, ReadTier, WriteBatch, WriteOptions,
};
use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, LazyLock};
use std::time::Instant;

const DATA: &str = "data";
const META: &str = "meta";
const NEXT_TABLET: &[u8] = b"\0next-tablet";
/// A scanned row of up to this size is one allocation. In a larger one, a reader that keeps only the
/// key or the value would hold too much memory that it does not count.
const ONE_PIECE_BYTES_MAX: usize = 248;

/// The data store cannot be opened, or failed.
#[derive(Debug, thiserror::Error)]
pub enum EngineError {
    /// An error from RocksDB.
    #[error("data store: {0}")]
    Rocks(#[from] rocksdb::Error),
    /// Two processes cannot share a directory.
    #[error("another process uses {0}: stop it first, or give this one a directory of its own")]
    InUse(String),
    /// A row of `meta` cannot be decoded.
    #[error("data store: group {group}: {source}")]
    Meta {
        /// The group that the row belongs to.
        group: GroupId,
        /// What is wrong with it.
        source: DecodeError,
    },
}

impl From<EngineError> for io::Error {
    fn from(error: EngineError) -> io::Error {
        io::Error::other(error.to_string())
    }
}

/// A row with its full key, as the store gives it.
pub type StoredRow = Result<(Box<[u8]>, Box<[u8]>), rocksdb::Error>;

/// A copy of a stored row, without the tablet in its key.
fn strip(key: &[u8], value: &[u8]) -> Row {
    let key = &key[TabletId::BYTES..];
    if key.len() + value.len() > ONE_PIECE_BYTES_MAX {
        return (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
    }
    let mut row = in_one_piece(key, value);
    let first = row.slice(..key.len());
    row.advance(key.len());
    (first, row)
}

/// The opened data store of a node.
pub struct Engine {
    db: DB,
    rows: RowCache,
    pub(crate) names: NameIndexes,
    range_caches: Arc<RangeCacheBudget>,
    write_behind: WriteBehind,
    throttle: Throttle,
    /// See [`Engine::damage`].
    damage: std::sync::OnceLock<String>,
    pacing: Pacing,
    horizons: Horizons,
    threads: Threads,
    buffer_sizes: BufferSizes,
    /// The current size of a memtable: see [`Engine::fit_write_buffers`].
    write_buffer_bytes: AtomicUsize,
    /// The background threads that are draining the write-behind buffer.
    draining: AtomicUsize,
    prefetcher: Prefetcher,
    /// The next tablet number. The lock is held while it is stored, so the stored number only
    /// rises.
    next_tablet: Mutex<u32>,
    disk_scarce: AtomicBool,
    /// See [`Engine::wait_for_space`].
    waits_for_space: AtomicBool,
    /// See [`Engine::pause_compactions`]. The lock is held while RocksDB's option changes.
    compactions_paused: Mutex<bool>,
    reclaimer: Reclaimer,
    ingestion: Ingestion,
}

impl Engine {
    /// Opens or creates the store in `dir` and drops tablets that no group owns (an install that a
    /// crash cut off, or a dropped group).
    pub fn open(dir: &Path, config: &EngineConfig) -> Result<Arc<Engine>, EngineError> {
        let buffer_sizes = BufferSizes::with_jitter(config.write_buffer_bytes);
        let config = EngineConfig { write_buffer_bytes: buffer_sizes.small, ..*config };
        let cache = Cache::new_lru_cache(config.block_cache_bytes);
        let filters = Filters::default();
        let families = [DATA, META]
            .map(|name| ColumnFamilyDescriptor::new(name, config.family_options(&cache, &filters)));
        let families = families.into_iter().chain([full_disk::unused_family()]);
        let threads = Threads::of_process();
        let open = || DB::open_cf_descriptors(&config.store_options(threads), dir, families);
        let db = with_compaction_pool(threads.compactions, open).map_err(|error| {
            // RocksDB has no error kind for this, and other errors name the lock file too.
            let held = ["While lock file", "lock hold by current process"];
            match held.iter().any(|text| error.as_ref().contains(text)) {
                true => EngineError::InUse(dir.display().to_string()),
                false => error.into(),
            }
        })?;
        let ingestion = Ingestion::new(dir, config.family_options(&cache, &filters));
        let rows = RowCache::new(config.row_cache_bytes - config.range_cache_bytes());
        let (next_tablet, disk_scarce) = (Mutex::new(1), AtomicBool::new(false));
        let engine = Arc::new(Engine {
            db,
            rows,
            names: NameIndexes::new(config.row_cache_bytes),
            range_caches: RangeCacheBudget::new(config.range_cache_bytes()),
            write_behind: WriteBehind::default(),
            damage: std::sync::OnceLock::new(),
            pacing: filters.pacing,
            horizons: filters.horizons,
            throttle: Throttle::new(config.write_buffer_bytes),
            threads,
            buffer_sizes,
            write_buffer_bytes: AtomicUsize::new(buffer_sizes.small),
            draining: AtomicUsize::new(0),
            prefetcher: Prefetcher::default(),
            next_tablet,
            disk_scarce,
            waits_for_space: AtomicBool::new(false),
            compactions_paused: Mutex::new(false),
            reclaimer: Reclaimer::default(),
            ingestion,
        });
        let owned = engine.groups()?.iter().map(|(_, meta)| meta.tablet.0).collect();
        let next = engine.first_free_tablet(&owned)?;
        *engine.next_tablet.lock() = next;
        engine.load_ledger()?;
        engine.drop_orphans(next, &owned)?;
        Ok(engine)
    }

    /// The stored next tablet number, or the first above all existing tablets if that is higher.
    /// Earlier versions could store the numbers out of order.
    fn first_free_tablet(&self, owned: &BTreeSet<u32>) -> Result<u32, EngineError> {
        let noted = self.db.get_cf(self.meta(), NEXT_TABLET)?;
        let noted = noted.and_then(|bytes| Some(u32::from_be_bytes(bytes.try_into().ok()?)));
        let all = (&[0; 4][..], &[u8::MAX; 4][..]);
        let last = self.iterate(&self.db, all, true).next().transpose()?;
        let last = last.and_then(|(key, _)| Some(u32::from_be_bytes(*key.first_chunk()?)));
        let there = last.max(owned.last().copied()).map_or(1, |last| last + 1);
        Ok(there.max(noted.unwrap_or(1)))
    }

    fn drop_orphans(&self, next: u32, owned: &BTreeSet<u32>) -> Result<(), EngineError> {
        for tablet in (1..next).filter(|tablet| !owned.contains(tablet)) {
            let (from, to) = TabletId(tablet).bounds();
            let bounds = (from.as_slice(), to.as_slice());
            let present = self.iterate(&self.db, bounds, false).next().transpose()?.is_some();
            if present {
                tracing::info!(tablet, "dropping the rows of a tablet that no group owns");
                self.drop_tablet(TabletId(tablet))?;
            } else if self.size_of(&(from..to)) > 0 {
                self.account_drop(TabletId(tablet));
            }
        }
        Ok(())
    }

    /// A new, empty tablet. A number that has rows is never given out again: if a crash loses the
    /// counter, `first_free_tablet` finds the rows.
    pub fn new_tablet(&self) -> Result<TabletId, EngineError> {
        let mut next = self.next_tablet.lock();
        self.write(|batch| batch.put_cf(self.meta(), NEXT_TABLET, (*next + 1).to_be_bytes()))?;
        *next += 1;
        Ok(TabletId(*next - 1))
    }

    /// Deletes all rows of a tablet that no group owns. [`Engine::reclaim`] frees their space.
    pub fn drop_tablet(&self, tablet: TabletId) -> Result<(), EngineError> {
        self.seal(tablet)?;
        let (from, to) = tablet.bounds();
        let range = from..to;
        self.write(|batch| self.delete_range(batch, &range))?;
        self.names.forget(tablet);
        self.account_drop(tablet);
        Ok(())
    }

    /// A group's applied state, or `None` if this node does not host it.
    pub fn group(&self, group: GroupId) -> Result<Option<GroupMeta>, EngineError> {
        self.settle_group(group)?;
        self.group_as_settled(group)
    }

    fn group_as_settled(&self, group: GroupId) -> Result<Option<GroupMeta>, EngineError> {
        let bytes = self.db.get_cf(self.meta(), group.0.to_be_bytes())?;
        bytes.map(|bytes| decode_meta(group, &bytes)).transpose()
    }

    /// A group's flushed state, which would survive a crash of the process or machine.
    pub fn group_on_disk(&self, group: GroupId) -> Result<Option<GroupMeta>, EngineError> {
        let mut options = ReadOptions::default();
        options.set_read_tier(ReadTier::Persisted);
        let bytes = self.db.get_cf_opt(self.meta(), group.0.to_be_bytes(), &options)?;
        bytes.map(|bytes| decode_meta(group, &bytes)).transpose()
    }

    /// All groups on this node. Their states exclude entries still in the write-behind buffer.
    pub fn groups(&self) -> Result<Vec<(GroupId, GroupMeta)>, EngineError> {
        let mut groups = Vec::new();
        for row in self.db.iterator_cf(self.meta(), IteratorMode::Start) {
            let (key, value) = row?;
            if let Ok(id) = <[u8; 4]>::try_from(&*key) {
                let group = GroupId(u32::from_be_bytes(id));
                groups.push((group, decode_meta(group, &value)?));
            }
        }
        Ok(groups)
    }

    /// Puts a group's meta row into a batch.
    pub fn put_group(&self, batch: &mut WriteBatch, group: GroupId, meta: &GroupMeta) {
        let mut out = Encoder::with_capacity(128);
        meta.encode(&mut out);
        out.seal(0);
        batch.put_cf(self.meta(), group.0.to_be_bytes(), out.as_slice());
    }

    /// Deletes a group's metadata and rows.
    pub fn drop_group(&self, group: GroupId, tablet: TabletId) -> Result<(), EngineError> {
        self.seal(tablet)?;
        self.write(|batch| batch.delete_cf(self.meta(), group.0.to_be_bytes()))?;
        self.flush()?;
        self.drop_tablet(tablet)
    }

    /// Writes a batch directly to RocksDB, for rows without concurrent readers: those of `meta`, or
    /// of a new or dropped tablet. A small batch is written inline. A large one, or one that meets
    /// a write stall, lets the runtime's other tasks run meanwhile (`threads::may_block`).
    ///
    /// `fill` runs again after a write stall or a full disk: the `rocksdb` crate consumes a batch
    /// even if it is refused.
    pub fn write(&self, fill: impl Fn(&mut WriteBatch)) -> Result<(), EngineError> {
        let build = || {
            let mut batch = WriteBatch::default();
            fill(&mut batch);
            batch
        };
        self.with_space(|| self.write_once(build))
    }

    /// As [`Engine::write`], but fails on a full disk.
    fn write_once(&self, build: impl Fn() -> WriteBatch) -> Result<(), EngineError> {
        let batch = build();
        let mut options = WriteOptions::default();
        options.disable_wal(true);
        if batch.size_in_bytes() > INLINE_BYTES_MAX {
            return Ok(may_block(|| self.db.write_opt(batch, &options))?);
        }
        options.set_no_slowdown(true);
        match self.db.write_opt(batch, &options) {
            Err(error) if error.kind() == ErrorKind::Incomplete => {
                options.set_no_slowdown(false);
                Ok(may_block(|| self.db.write_opt(build(), &options))?)
            }
            written => Ok(written?),
        }
    }

    /// Makes everything written so far durable. Blocks until it is.
    pub fn flush(&self) -> Result<(), EngineError> {
        self.settle_from(0)?;
        let mut options = FlushOptions::default();
        options.set_wait(true);
        self.with_space(|| match self.write_refusal() {
            Some(refusal) => Err(refusal),
            None => Ok(self.db.flush_cfs_opt(&[self.data(), self.meta()], &options)?),
        })
    }

    /// Cancels running compactions and waits until they stop. Process exit would otherwise wait for
    /// them, however slowly they are paced. This is final: no later [flush](Engine::flush)
    /// succeeds.
    pub fn finish(&self) {
        self.wait_for_space(false);
        self.stop_reclaiming(|| self.db.cancel_all_background_work(true));
    }

    /// The column family that holds the rows.
    pub fn data(&self) -> &ColumnFamily {
        family(&self.db, DATA)
    }

    fn meta(&self) -> &ColumnFamily {
        family(&self.db, META)
    }

    /// The underlying store, for snapshots.
    pub fn db(&self) -> &DB {
        &self.db
    }

    /// The group's meta row as of a snapshot.
    pub fn group_at(
        &self,
        snapshot: &rocksdb::Snapshot<'_>,
        group: GroupId,
    ) -> Result<Option<GroupMeta>, EngineError> {
        let bytes = snapshot.get_cf(self.meta(), group.0.to_be_bytes())?;
        bytes.map(|bytes| decode_meta(group, &bytes)).transpose()
    }

    /// One row by its full key.
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.get_with(key, Caching::Fill, true)
    }

    /// Like [`Engine::get`], with a choice of whether to fill the block cache, and of whether the
    /// row cache keeps the absence of the row.
    pub(crate) fn get_with(
        &self,
        key: &[u8],
        caching: Caching,
        keeps_absence: bool,
    ) -> Result<Option<Bytes>, EngineError> {
        if let Some(row) = self.rows.get(key) {
            return Ok(row);
        }
        let note = self.rows.note(key);
        let row = match self.write_behind.get(key) {
            Some(row) => row,
            None => {
                let started = Instant::now();
                let row = self.db.get_pinned_cf_opt(self.data(), key, caching.point_options());
                self.prefetcher.note_read(started.elapsed());
                row.inspect_err(|error| self.note_error(error))?.map(|v| Bytes::copy_from_slice(&v))
            }
        };
        if keeps_absence || row.is_some() {
            self.rows.fill(key, row.as_ref(), note);
        }
        Ok(row)
    }

    /// The memory that the leaders on this node share for their range caches.
    pub fn range_cache_budget(&self) -> Arc<RangeCacheBudget> {
        self.range_caches.clone()
    }

    /// The cache of hot rows and empty ranges.
    pub fn row_cache(&self) -> &RowCache {
        &self.rows
    }

    /// Rows between two full keys, from `from` (included) to `to` (excluded), as `source` sees
    /// them.
    pub fn iterate<'a>(
        &'a self,
        source: &'a impl Iterate,
        bounds: (&[u8], &[u8]),
        reverse: bool,
    ) -> impl Iterator<Item = StoredRow> + 'a {
        let copy = |key: &[u8], value: &[u8]| (Box::from(key), Box::from(value));
        self.iterate_with(source, bounds, reverse, Caching::Fill, copy)
    }

    /// Like [`Engine::iterate`] within one tablet, whose prefix the rows' keys lack.
    pub(crate) fn scan<'a>(
        &'a self,
        source: &'a impl Iterate,
        bounds: (&[u8], &[u8]),
        reverse: bool,
        caching: Caching,
    ) -> RowIter<'a> {
        let rows = self.iterate_with(source, bounds, reverse, caching, strip);
        Box::new(rows.map(|row| row.map_err(io::Error::other)))
    }

    fn iterate_with<'a, T: 'a>(
        &'a self,
        source: &'a impl Iterate,
        (from, to): (&[u8], &[u8]),
        reverse: bool,
        caching: Caching,
        copy: impl Fn(&[u8], &[u8]) -> T + 'a,
    ) -> impl Iterator<Item = Result<T, rocksdb::Error>> + 'a {
        let mut options = caching.read_options();
        options.set_iterate_lower_bound(from);
        options.set_iterate_upper_bound(to);
        let mode = if reverse { IteratorMode::End } else { IteratorMode::Start };
        let rows = lazily(source.iterate(self.data(), options, mode).into(), reverse, copy);
        rows.inspect(|row| row.as_ref().err().into_iter().for_each(|error| self.note_error(error)))
    }

    /// A property of the store as a number, by RocksDB's name; 0 if it has none.
    pub fn property(&self, name: &str) -> u64 {
        self.db.property_int_value_cf(self.data(), name).ok().flatten().unwrap_or(0)
    }
}

/// Whether a read adds the blocks that it loads to the block cache. It uses cached blocks either
/// way, and RocksDB reads ahead by itself once an iterator reads a file sequentially.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Caching {
    Fill,
    /// For background reads, which would evict the blocks that clients use.
    Bypass,
}

impl Caching {
    /// The options of point reads, which are shared to spare each read an allocation.
    fn point_options(self) -> &'static ReadOptions {
        static FILL: LazyLock<ReadOptions> = LazyLock::new(|| Caching::Fill.read_options());
        static BYPASS: LazyLock<ReadOptions> = LazyLock::new(|| Caching::Bypass.read_options());
        if self == Caching::Fill { &FILL } else { &BYPASS }
    }

    pub(crate) fn read_options(self) -> ReadOptions {
        let mut options = ReadOptions::default();
        if self == Caching::Bypass {
            options.fill_cache(false);
        }
        options
    }
}

/// The rows from an iterator's position on. The crate's own iterator moves on before it returns a
/// row, and so crosses all tombstones after the last row that the caller wants.
fn lazily<'a, T>(
    mut rows: rocksdb::DBRawIterator<'a>,
    reverse: bool,
    copy: impl Fn(&[u8], &[u8]) -> T + 'a,
) -> impl Iterator<Item = Result<T, rocksdb::Error>> + 'a {
    let (mut started, mut ended) = (false, false);
    std::iter::from_fn(move || {
        match (ended, std::mem::replace(&mut started, true)) {
            (true, _) => return None,
            (_, true) if reverse => rows.prev(),
            (_, true) => rows.next(),
            (_, false) => {}
        }
        let row = rows.item().map(|(key, value)| Ok(copy(key, value)));
        ended = row.is_none();
        row.or_else(|| rows.status().err().map(Err))
    })
}

/// What can be iterated: the live store or a snapshot of it.
pub trait Iterate {
    /// Rows of a family under the given bounds.
    fn iterate<'a>(
        &'a self,
        family: &'a ColumnFamily,
        options: ReadOptions,
        mode: IteratorMode<'_>,
    ) -> rocksdb::DBIteratorWithThreadMode<'a, DB>;
}

impl Iterate for DB {
    fn iterate<'a>(
        &'a self,
        family: &'a ColumnFamily,
        options: ReadOptions,
        mode: IteratorMode<'_>,
    ) -> rocksdb::DBIteratorWithThreadMode<'a, DB> {
        self.iterator_cf_opt(family, options, mode)
    }
}

impl Iterate for rocksdb::Snapshot<'_> {
    fn iterate<'a>(
        &'a self,
        family: &'a ColumnFamily,
        options: ReadOptions,
        mode: IteratorMode<'_>,
    ) -> rocksdb::DBIteratorWithThreadMode<'a, DB> {
        self.iterator_cf_opt(family, options, mode)
    }
}

fn family<'a>(db: &'a DB, name: &'static str) -> &'a ColumnFamily {
    db.cf_handle(name).expect("both families are created when the store is opened")
}

fn decode_meta(group: GroupId, bytes: &[u8]) -> Result<GroupMeta, EngineError> {
    let read = || {
        let body = flotilla_base::codec::unseal(bytes)?;
        let mut input = Decoder::new(body);
        let meta = GroupMeta::decode(&mut input)?;
        input.finish()?;
        Ok(meta)
    };
    read().map_err(|source| EngineError::Meta { group, source })
}

#[cfg(test)]
mod tests {
    use super::*;
    #[cfg(target_os = "linux")]
    use crate::background::COMPACTION_NICE;
    #[cfg(target_os = "linux")]
    use flotilla_base::threads::stat_field;
    use flotilla_topology::ids::{LogId, ReplicaId};

    #[test]
    fn group_on_disk_returns_the_flushed_state() {
        let dir = tempfile::tempdir().unwrap();
        let engine = Engine::open(dir.path(), &EngineConfig::for_memory(64 << 20)).unwrap();
        let group = GroupId(7);
        let mut meta = GroupMeta::new(engine.new_tablet().unwrap(), ReplicaId(1));
        let mut write = |index| {
            meta.applied = LogId { term: 1, index };
            engine.write(|batch| engine.put_group(batch, group, &meta)).unwrap();
        };
        let on_disk = || engine.group_on_disk(group).unwrap().map(|meta| meta.applied.index);
        write(5);
        assert_eq!(on_disk(), None);
        engine.flush().unwrap();
        assert_eq!(on_disk(), Some(5));
        write(6);
        assert_eq!(on_disk(), Some(5));
        assert_eq!(engine.group(group).unwrap().unwrap().applied.index, 6);
        engine.flush().unwrap();
        assert_eq!(on_disk(), Some(6));
    }

    #[test]
    fn locked_directory_is_reported_as_in_use() {
        let dir = tempfile::tempdir().unwrap();
        let config = EngineConfig::for_memory(64 << 20);
        let _engine = Engine::open(dir.path(), &config).unwrap();
        assert!(matches!(Engine::open(dir.path(), &config), Err(EngineError::InUse(_))));
    }

    #[test]
    fn no_tablet_is_given_out_twice() {
        let dir = tempfile::tempdir().unwrap();
        let config = EngineConfig::for_memory(64 << 20);
        let engine = Engine::open(dir.path(), &config).unwrap();
        let many = || (0..200).map(|_| engine.new_tablet().unwrap()).collect::<Vec<_>>();
        let all: Vec<Vec<TabletId>> = std::thread::scope(|scope| {
            let threads = [(); 4].map(|()| scope.spawn(many));
            threads.into_iter().map(|thread| thread.join().unwrap()).collect()
        });
        let all: BTreeSet<TabletId> = all.into_iter().flatten().collect();
        assert_eq!(all.len(), 800);
        // Earlier versions could leave a tablet above the stored next number.
        let last = TabletId(900);
        engine.write(|batch| batch.put_cf(engine.data(), last.key(b"row"), b"value")).unwrap();
        engine.flush().unwrap();
        drop(engine);
        let engine = Engine::open(dir.path(), &config).unwrap();
        assert_eq!(engine.new_tablet().unwrap(), TabletId(901));
        assert_eq!(engine.get(&last.key(b"row")).unwrap(), None, "no group owns it");
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn threads_for_compactions_are_nice_and_those_for_flushes_are_not() {
        let dir = tempfile::tempdir().unwrap();
        let engine = Engine::open(dir.path(), &EngineConfig::for_memory(64 << 20)).unwrap();
        engine.new_tablet().unwrap();
        engine.flush().unwrap();
        let mut nice = std::collections::BTreeMap::<String, i32>::new();
        for task in std::fs::read_dir("/proc/self/task").unwrap() {
            // A thread of another test may have ended meanwhile.
            let path = task.unwrap().path();
            let read = |file| std::fs::read_to_string(path.join(file));
            let (Ok(name), Ok(stat)) = (read("comm"), read("stat")) else { continue };
            nice.insert(name.trim_end().to_owned(), stat_field(&stat, 19).parse().unwrap());
        }
        assert_eq!(nice["rocksdb:low"], COMPACTION_NICE);
        let own = std::fs::read_to_string("/proc/self/stat").unwrap();
        let own: i32 = stat_field(&own, 19).parse().unwrap();
        assert_eq!(nice["rocksdb:high"], own, "flush threads inherit the process's priority");
    }
}
