//! Monitors free disk space and limits client writes, compactions and log preallocation by it.
//!
//! While free space exceeds [`Disk::reserve`] plus the size of the largest compaction, nothing is
//! limited. Below that, compactions are kept small and new log files are not zero-filled. Below the
//! reserve, client writes are rejected. The node's background work, including at startup, therefore
//! fits in the remaining space. Each check also lets the engine free the space of deleted data.

use crate::config::Config;
use crate::router::Router;
use flotilla_engine::rocks::{DiskSpace, Engine};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// After a mass delete the log is kept small for this long, which covers the 45 s that the log
/// engine may wait before it copies the last entries out of old files.
const SHRINK_LOG_FOR: Duration = Duration::from_secs(60);
/// Deleting less than this is never a mass delete.
const MASS_DELETE_BYTES_MIN: u64 = 1 << 20;

/// The disk under a node's directory.
#[derive(Debug, Clone)]
pub struct Disk {
    dir: PathBuf,
    /// Free bytes that client writes may not use.
    reserve: u64,
    /// Temporary space that the largest compaction needs, in bytes.
    compaction: u64,
}

impl Disk {
    /// The disk that holds the configured data directory.
    pub fn of(config: &Config) -> Disk {
        let engine = config.storage.engine(config.memory_bytes());
        let (reserve, compaction) = (config.limits.disk_reserve, engine.compaction_bytes());
        Disk { dir: config.dir.clone(), reserve, compaction }
    }

    /// Whether free space is so low that compactions and log preallocation must be limited. False
    /// if the free space is unknown.
    pub fn is_scarce(&self) -> bool {
        free_bytes(&self.dir).is_some_and(|free| self.is_scarce_with(free))
    }

    /// The free bytes above the point at which space [is scarce](Disk::is_scarce); 0 if unknown.
    pub fn spare_bytes(&self) -> u64 {
        let needed = self.reserve.saturating_add(self.compaction);
        free_bytes(&self.dir).map_or(0, |free| free.saturating_sub(needed))
    }

    /// The size and free space of the file system.
    pub fn usage(&self) -> Option<flotilla_topology::api::DiskUsage> {
        let stat = rustix::fs::statvfs(&self.dir).ok()?;
        let [free_bytes, total_bytes] =
            [stat.f_bavail, stat.f_blocks].map(|blocks| blocks.saturating_mul(stat.f_frsize));
        Some(flotilla_topology::api::DiskUsage { free_bytes, total_bytes })
    }

    fn is_scarce_with(&self, free: u64) -> bool {
        free < self.reserve.saturating_add(self.compaction)
    }

    /// Passes the free space on to the router and the engine, and starts the engine's next step of
    /// reclaiming space in the background.
    pub fn look(&self, engine: &Arc<Engine>, router: &Router) {
        let free = free_bytes(&self.dir);
        if let Some(free) = free {
            metrics::gauge!("flotilla_disk_free_bytes").set(free as f64);
            metrics::gauge!("flotilla_disk_reserve_bytes").set(self.reserve as f64);
            router.set_disk_free(free, self.reserve);
            let fitted = engine.fit_write_buffers(free.saturating_sub(self.reserve));
            if let Err(error) = engine.set_disk_scarce(self.is_scarce_with(free)).and(fitted) {
                tracing::warn!(%error, "cannot adjust compactions to the free disk space");
            }
        }
        let (engine, free_bytes) = (engine.clone(), free.unwrap_or(u64::MAX));
        let space = DiskSpace { free_bytes, is_full: free_bytes < self.reserve };
        tokio::task::spawn_blocking(move || {
            if let Err(error) = engine.reclaim(space, Instant::now()) {
                tracing::warn!(%error, "cannot free the space of deleted data");
            }
        });
    }
}

/// Detects that most of the data has been deleted. The log then holds mostly deleted values, and an
/// idle node would never write enough to replace them.
#[derive(Debug, Default)]
pub struct MassDeletes {
    /// [`Engine::reclaimed_bytes`] at the last mass delete, and its time.
    reclaimed: u64,
    at: Option<Instant>,
}

impl MassDeletes {
    /// Whether a log of this size should now give back all files that it can.
    pub fn shrinks_log(&mut self, engine: &Engine, log_bytes: u64) -> bool {
        let (data, now) = (engine.property("rocksdb.live-sst-files-size"), Instant::now());
        self.is_recent(engine.reclaimed_bytes(), data, now)
            && log_bytes > data
            && !engine.is_busy(now)
    }

    fn is_recent(&mut self, reclaimed: u64, data_bytes: u64, now: Instant) -> bool {
        if reclaimed.saturating_sub(self.reclaimed) >= data_bytes.max(MASS_DELETE_BYTES_MIN) {
            *self = MassDeletes { reclaimed, at: Some(now) };
        }
        self.at.is_some_and(|at| now < at + SHRINK_LOG_FOR)
    }
}

/// Free bytes on the disk of `dir`; `None` if `statvfs` fails.
fn free_bytes(dir: &Path) -> Option<u64> {
    let stat = rustix::fs::statvfs(dir).ok()?;
    Some(stat.f_bavail.saturating_mul(stat.f_frsize))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_shrinks_for_a_while_once_more_was_deleted_than_is_left() {
        let (mut deletes, start) = (MassDeletes::default(), Instant::now());
        let mut is_recent = |reclaimed_mib: u64, data_mib: u64, seconds| {
            deletes.is_recent(
                reclaimed_mib << 20,
                data_mib << 20,
                start + Duration::from_secs(seconds),
            )
        };
        assert!(!is_recent(0, 0, 0), "a new node keeps its zero-filled files");
        assert!(!is_recent(100, 200, 1));
        assert!(is_recent(200, 100, 2) && is_recent(200, 100, 61));
        assert!(!is_recent(200, 100, 62));
    }

    #[test]
    fn the_largest_compaction_must_fit_above_the_reserve() {
        let disk = Disk { dir: PathBuf::from("/"), reserve: 100, compaction: 50 };
        assert!(disk.is_scarce_with(149));
        assert!(!disk.is_scarce_with(150));
        assert!(!disk.is_scarce(), "the root's disk has more than 150 bytes");
    }
}
