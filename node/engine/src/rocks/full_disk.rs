//! Outlasts a full disk.
//!
//! After a flush has failed for lack of space, RocksDB refuses all writes, checks the disk every
//! 5 s, and resumes by itself. Its memtables stay readable, and a refused write has no effect. A
//! node therefore treats that time as a write stall, and not as a failure of its store.
//!
//! RocksDB also repeats a compaction that does not fit. Each attempt fills the disk and stops the
//! deletes that would make room, so automatic compactions pause after a failure. That also lifts
//! the write stall of level 0. [`Engine::reclaim`] still compacts deleted data, and ends the pause.

use super::{DiskSpace, Engine, EngineError};
use crate::tuning::COMPACTION_BUFFERS;
use flotilla_base::ballast::NO_SPACE;
use flotilla_base::log_repeated;
use flotilla_base::threads::may_block;
use rocksdb::{ColumnFamilyDescriptor, DEFAULT_COLUMN_FAMILY_NAME, Options, WriteBatch};
use std::sync::atomic::Ordering;
use std::time::Duration;

/// How often a refused write is repeated.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const PAUSE_OPTION: &str = "disable_auto_compactions";

/// RocksDB's default column family, which holds nothing. RocksDB resumes once the largest write
/// buffer of any family fits on the disk, and this one would otherwise have 64 MiB.
pub(super) fn unused_family() -> ColumnFamilyDescriptor {
    let mut options = Options::default();
    options.set_write_buffer_size(64 << 10);
    ColumnFamilyDescriptor::new(DEFAULT_COLUMN_FAMILY_NAME, options)
}

impl EngineError {
    /// RocksDB never resumes after `EDQUOT`, so the `flotilla` binary gives it `ENOSPC` instead.
    fn is_disk_full(&self) -> bool {
        matches!(self, EngineError::Rocks(error) if error.as_ref().contains(NO_SPACE))
    }
}

impl Engine {
    /// Whether writes and flushes that find the disk full wait for space instead of failing.
    /// Turning it off ends the waits in progress.
    pub fn wait_for_space(&self, waits: bool) {
        self.waits_for_space.store(waits, Ordering::Relaxed);
    }

    /// Runs a write or a flush, and repeats it while the disk is full.
    pub(super) fn with_space(
        &self,
        write: impl Fn() -> Result<(), EngineError>,
    ) -> Result<(), EngineError> {
        let waits = |written: &Result<(), EngineError>| {
            written.as_ref().is_err_and(EngineError::is_disk_full)
                && self.waits_for_space.load(Ordering::Relaxed)
        };
        let mut written = write();
        if waits(&written) {
            log_repeated!(
                error,
                "the disk is full: the data store waits for space, and nothing is lost"
            );
        }
        while waits(&written) {
            may_block(|| std::thread::sleep(POLL_INTERVAL));
            written = write();
        }
        written
    }

    /// Pauses automatic compactions until they fit on the disk, or client writes are accepted
    /// again. Blocks.
    pub fn pause_compactions(&self) -> Result<(), EngineError> {
        let mut paused = self.compactions_paused.lock();
        // First, because RocksDB applies an option even if it cannot store it.
        if !std::mem::replace(&mut *paused, true) {
            tracing::warn!("compactions pause until they fit on the disk");
        }
        self.set_options(&[(PAUSE_OPTION, true.to_string())])
    }

    pub(super) fn resume_compactions_that_fit(&self, disk: DiskSpace) -> Result<(), EngineError> {
        let mut paused = self.compactions_paused.lock();
        if *paused && (!disk.is_full || self.largest_compaction_bytes()? <= disk.free_bytes) {
            self.set_options(&[(PAUSE_OPTION, false.to_string())])?;
            *paused = false;
            tracing::info!("compactions resume");
        }
        Ok(())
    }

    /// An upper estimate. Only a compaction of level 0 and the base level has no size limit.
    fn largest_compaction_bytes(&self) -> Result<u64, EngineError> {
        let files = self.files()?;
        let base = files.iter().map(|file| file.level).filter(|level| *level > 0).min();
        let upper = files.iter().filter(|file| file.level <= base.unwrap_or(0));
        let limited = COMPACTION_BUFFERS * self.write_buffer_bytes() as u64;
        Ok(limited.min(self.file_bytes()).max(upper.map(|file| file.bytes).sum()))
    }

    /// The count of failed flushes and compactions. Takes RocksDB's lock.
    pub fn background_errors(&self) -> u64 {
        self.db.property_int_value("rocksdb.background-errors").ok().flatten().unwrap_or(0)
    }

    /// The error with which RocksDB refuses all writes, if it does. It reveals the cause of a
    /// background error in no other way.
    ///
    /// Request no flush meanwhile. RocksDB queues each request, rejects one per second, and resumes
    /// only once that queue is empty.
    pub(super) fn write_refusal(&self) -> Option<EngineError> {
        (self.background_errors() > 0).then(|| self.write_once(WriteBatch::default).err())?
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tuning::EngineConfig;
    use std::time::Instant;

    #[test]
    fn paused_compactions_stall_no_write_and_resume_once_there_is_room() {
        let dir = tempfile::tempdir().unwrap();
        let engine = Engine::open(dir.path(), &EngineConfig::for_memory(64 << 20)).unwrap();
        engine.set_disk_scarce(true).unwrap();
        let level0 = || {
            engine.db.wait_for_compact(&Default::default()).unwrap();
            engine.property("rocksdb.num-files-at-level0")
        };
        for (free_bytes, is_full) in [(1 << 20, true), (100, false)] {
            engine.pause_compactions().unwrap();
            for _ in 0..20 {
                engine.write(|batch| batch.put_cf(engine.data(), b"row", b"value")).unwrap();
                engine.flush().unwrap();
            }
            engine.reclaim(DiskSpace { free_bytes: 100, is_full: true }, Instant::now()).unwrap();
            assert_eq!(level0(), 20);
            engine.reclaim(DiskSpace { free_bytes, is_full }, Instant::now()).unwrap();
            assert_eq!(level0(), 0);
        }
    }
}
