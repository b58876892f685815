//! Outlasts a full disk.
//!
//! After a flush has failed for lack of space, RocksDB refuses all writes, checks the disk every
//! 5 s, and resumes by itself. Its memtables stay readable, and a refused write has no effect. A
//! node therefore treats that time as a write stall, and not as a failure of its store.

use super::{Engine, EngineError};
use flotilla_base::ballast::is_disk_full;
use flotilla_base::threads::may_block;
use rocksdb::{ColumnFamilyDescriptor, DEFAULT_COLUMN_FAMILY_NAME, Options, WriteBatch};
use std::sync::atomic::Ordering;
use std::time::Duration;

/// How often a refused write is repeated.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// RocksDB's default column family, which holds nothing. RocksDB resumes once the largest write
/// buffer of any family fits on the disk, and this one would otherwise have 64 MiB.
pub(super) fn unused_family() -> ColumnFamilyDescriptor {
    let mut options = Options::default();
    options.set_write_buffer_size(64 << 10);
    ColumnFamilyDescriptor::new(DEFAULT_COLUMN_FAMILY_NAME, options)
}

impl EngineError {
    fn is_disk_full(&self) -> bool {
        matches!(self, EngineError::Rocks(error) if is_disk_full(error.as_ref()))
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
            tracing::error!(
                "the disk is full: the data store waits for space, and nothing is lost"
            );
        }
        while waits(&written) {
            may_block(|| std::thread::sleep(POLL_INTERVAL));
            written = write();
        }
        written
    }

    /// The count of failed flushes and compactions. Takes RocksDB's lock.
    pub fn background_errors(&self) -> u64 {
        self.db.property_int_value("rocksdb.background-errors").ok().flatten().unwrap_or(0)
    }

    /// The error with which RocksDB refuses all writes, if it does. It reveals the cause of a
    /// background error in no other way.
    pub(super) fn write_refusal(&self) -> Option<EngineError> {
        (self.background_errors() > 0).then(|| self.write_once(WriteBatch::default).err())?
    }
}
