//! Fills a new tablet with sorted rows by ingesting table files, which bypasses the memtables that
//! all groups share.
//!
//! Each file is ingested as soon as it is full, so one file per tablet is staged at a time, and
//! compactions keep up if files cannot go to the last level. An ingested file is durable at once.
//! After a crash its tablet has no owner, and is dropped when the store is opened.
//!
//! Nothing has read the new tablet, so no cache has entries for it, and it has no garbage.
//!
//! While free space is below `limits.disk_reserve`, a snapshot that outgrows both 16 MiB and half
//! of the free space is refused.

use super::reclaim::DiskSpace;
use super::{Engine, EngineError};
use crate::tablet::TabletId;
use rocksdb::{IngestExternalFileOptions, Options, SstFileWriter};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// A file is ingested when it reaches this size.
const FILE_BYTES: u64 = 64 << 20;
/// The extension of staged files, in the store's directory. RocksDB ignores them.
const STAGED: &str = "incoming";
/// A tablet may grow to this size however full the disk is.
const TABLET_BYTES_ALWAYS: u64 = 16 << 20;
/// From this [pressure](Engine::pressure) on, a full file waits before it adds to the backlog of
/// compactions. The wait is well below the time that a snapshot's sender waits for a reply.
const PRESSURE_HIGH: f64 = 0.5;
const PRESSURE_WAIT_MAX: Duration = Duration::from_secs(4);
const PRESSURE_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// What the store keeps for ingestion.
pub(super) struct Ingestion {
    /// The options of the column family, which define the format of its files.
    options: Options,
    tablet_bytes_max: AtomicU64,
}

impl Ingestion {
    /// Removes the files that a crash has left in `dir`. The store must be locked.
    pub(super) fn new(dir: &Path, options: Options) -> Ingestion {
        let paths = std::fs::read_dir(dir).into_iter().flatten().flatten().map(|file| file.path());
        paths.filter(|path| path.extension() == Some(STAGED.as_ref())).for_each(|it| remove(&it));
        Ingestion { options, tablet_bytes_max: AtomicU64::new(u64::MAX) }
    }

    /// Within the disk reserve, a new tablet may take half of the free space: it may replace a
    /// larger one.
    pub(super) fn limit_by(&self, disk: DiskSpace) {
        let half = (disk.free_bytes / 2).max(TABLET_BYTES_ALWAYS);
        self.tablet_bytes_max.store(if disk.is_full { half } else { u64::MAX }, Ordering::Relaxed);
    }
}

fn remove(path: &Path) {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            tracing::warn!(path = %path.display(), %error, "cannot remove a staged table file");
        }
        _ => {}
    }
}

self_cell::self_cell!(
    struct OwnedWriter {
        owner: Arc<Engine>,
        #[covariant]
        dependent: SstFileWriter,
    }
);

/// A table file that is being written. Dropping it removes its name; the store has its own link to
/// an ingested file.
struct StagedFile {
    writer: OwnedWriter,
    path: PathBuf,
}

impl Drop for StagedFile {
    fn drop(&mut self) {
        remove(&self.path);
    }
}

/// Writes the rows of a new tablet, in key order.
pub(crate) struct TabletWriter {
    engine: Arc<Engine>,
    tablet: TabletId,
    file_bytes: u64,
    staged: Option<StagedFile>,
    ingested_files: u64,
    /// The full key of the last row; empty before the first.
    last_key: Vec<u8>,
    row_bytes: u64,
}

impl TabletWriter {
    /// `tablet` must be empty, and have no other writer or reader.
    pub(crate) fn new(engine: &Arc<Engine>, tablet: TabletId) -> TabletWriter {
        TabletWriter {
            engine: engine.clone(),
            tablet,
            file_bytes: FILE_BYTES,
            staged: None,
            ingested_files: 0,
            last_key: Vec::new(),
            row_bytes: 0,
        }
    }

    /// Adds a row, whose key must be greater than the previous one. Blocks on the disk.
    pub(crate) fn put(&mut self, row_key: &[u8], value: &[u8]) -> io::Result<()> {
        if self.last_key.get(TabletId::BYTES..).is_some_and(|last| row_key <= last) {
            return Err(io::Error::other("snapshot: its rows are not in key order"));
        }
        self.row_bytes += (row_key.len() + value.len()) as u64;
        if self.row_bytes > self.engine.ingestion.tablet_bytes_max.load(Ordering::Relaxed) {
            return Err(io::Error::new(
                io::ErrorKind::StorageFull,
                "snapshot: refused because the receiver's free disk space is below \
                 `limits.disk_reserve`: free some space there, or move replicas to other nodes",
            ));
        }
        self.last_key.clear();
        self.last_key.extend_from_slice(&self.tablet.0.to_be_bytes());
        self.last_key.extend_from_slice(row_key);
        let staged = match self.staged.take() {
            Some(staged) => staged,
            None => self.stage()?,
        };
        let (staged, key) = (self.staged.insert(staged), &self.last_key);
        let file_bytes = staged.writer.with_dependent_mut(|_, writer| {
            writer.put(key, value).map(|()| writer.file_size()).map_err(EngineError::from)
        })?;
        if file_bytes >= self.file_bytes {
            self.wait_for_compactions();
            self.ingest()?;
        }
        Ok(())
    }

    fn stage(&self) -> Result<StagedFile, EngineError> {
        let name = format!("tablet-{}-{}.{STAGED}", self.tablet.0, self.ingested_files);
        let writer = OwnedWriter::new(self.engine.clone(), |engine| {
            SstFileWriter::create(&engine.ingestion.options)
        });
        let staged = StagedFile { writer, path: self.engine.db.path().join(name) };
        staged.writer.borrow_dependent().open(&staged.path)?;
        Ok(staged)
    }

    fn wait_for_compactions(&self) {
        let deadline = Instant::now() + PRESSURE_WAIT_MAX;
        while self.engine.pressure() >= PRESSURE_HIGH && Instant::now() < deadline {
            std::thread::sleep(PRESSURE_POLL_INTERVAL);
        }
    }

    /// Makes all rows so far a durable part of the store. Other writes wait only while RocksDB
    /// records the file in its manifest.
    pub(crate) fn ingest(&mut self) -> Result<(), EngineError> {
        let Some(mut staged) = self.staged.take() else { return Ok(()) };
        staged.writer.with_dependent_mut(|_, writer| writer.finish())?;
        let mut options = IngestExternalFileOptions::default();
        options.set_move_files(true);
        let engine = &self.engine;
        engine.db.ingest_external_file_cf_opts(engine.data(), &options, vec![&staged.path])?;
        self.ingested_files += 1;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::meta::GroupMeta;
    use crate::rocks::damage::tests::{flip_middle, open};
    use crate::rocks::salvage::DamagedStore;
    use flotilla_model::keys;
    use flotilla_topology::ids::{GroupId, ReplicaId};
    use flotilla_topology::slot::{Slot, SlotRange};

    const ROWS: u16 = 500;

    fn key(number: u16) -> bytes::Bytes {
        keys::head(Slot(number), b"key")
    }

    /// A writer that has taken [`ROWS`] rows, in several files.
    fn filled(engine: &Arc<Engine>) -> TabletWriter {
        let mut writer = TabletWriter::new(engine, engine.new_tablet().unwrap());
        writer.file_bytes = 100 << 10;
        for number in 0..ROWS {
            let value: Vec<u8> = (0..1024).map(|_| rand::random()).collect();
            writer.put(&key(number), &value).unwrap();
        }
        assert!(writer.ingested_files >= 3 && writer.staged.is_some());
        writer
    }

    fn rows(engine: &Engine, tablet: TabletId) -> usize {
        let (from, to) = tablet.bounds();
        engine.iterate(engine.db(), (&from, &to), false).map(Result::unwrap).count()
    }

    fn staged_files(dir: &Path) -> usize {
        let paths = std::fs::read_dir(dir).unwrap().map(|file| file.unwrap().path());
        paths.filter(|path| path.extension() == Some(STAGED.as_ref())).count()
    }

    #[test]
    fn rows_bypass_the_memtable_and_an_unowned_tablet_is_gone_after_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let engine = open(dir.path());
        let mut writer = filled(&engine);
        writer.ingest().unwrap();
        let tablet = writer.tablet;
        assert_eq!((rows(&engine, tablet), staged_files(dir.path())), (ROWS.into(), 0));
        assert_eq!(engine.property("rocksdb.num-entries-active-mem-table"), 0);
        let aborted = filled(&engine);
        assert_eq!(staged_files(dir.path()), 1);
        drop((writer, aborted, engine));
        assert_eq!(staged_files(dir.path()), 0);

        std::fs::write(dir.path().join("tablet-9-0.incoming"), "left by a crash").unwrap();
        let engine = open(dir.path());
        assert_eq!((rows(&engine, tablet), staged_files(dir.path())), (0, 0));
        assert!(engine.new_tablet().unwrap().0 > tablet.0 + 1);
    }

    #[test]
    fn rows_out_of_order_and_a_full_disk_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let engine = open(dir.path());
        let mut writer = filled(&engine);
        writer.ingest().unwrap();
        for number in [0, ROWS - 1] {
            let error = writer.put(&key(number), b"value").unwrap_err();
            assert!(error.to_string().contains("not in key order"), "{error}");
        }
        engine.ingestion.limit_by(DiskSpace { free_bytes: 48 << 20, is_full: true });
        writer.put(&key(ROWS), &vec![0; 17 << 20]).unwrap();
        let error = writer.put(&key(ROWS + 1), &vec![0; 16 << 20]).unwrap_err();
        assert!(error.to_string().contains("limits.disk_reserve"), "{error}");
    }

    #[test]
    fn ingested_rows_are_salvaged_without_a_manifest_and_stay_older_than_later_writes() {
        let [dir, scratch, to] = [(); 3].map(|()| tempfile::tempdir().unwrap());
        let engine = open(dir.path());
        let mut writer = filled(&engine);
        writer.ingest().unwrap();
        let tablet = writer.tablet;
        engine
            .write(|batch| {
                engine.put_group(batch, GroupId(1), &GroupMeta::new(tablet, ReplicaId(1)));
                batch.put_cf(engine.data(), tablet.key(&key(1)), b"newer");
                batch.delete_cf(engine.data(), tablet.key(&key(2)));
            })
            .unwrap();
        engine.flush().unwrap();
        drop((writer, engine));
        flip_middle(&dir.path().join("CURRENT"));

        let store = DamagedStore::open(dir.path(), scratch.path()).unwrap().unwrap();
        let (engine, meta) = (open(to.path()), store.group(GroupId(1)).unwrap().unwrap());
        assert_eq!(store.copy((GroupId(1), &meta), SlotRange::ALL, &engine).unwrap().error, None);
        let tablet = engine.group(GroupId(1)).unwrap().unwrap().tablet;
        assert_eq!(rows(&engine, tablet), usize::from(ROWS) - 1);
        assert_eq!(engine.get(&tablet.key(&key(1))).unwrap().unwrap(), &b"newer"[..]);
    }
}
