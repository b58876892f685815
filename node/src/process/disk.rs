//! Monitors free disk space and limits client writes, compactions and log preallocation by it.
//!
//! While free space exceeds [`Disk::reserve`] plus the size of the largest compaction, nothing is
//! limited. Below that, compactions are kept small and new log files are not zero-filled. Below the
//! reserve, client writes are rejected. The node's background work, including at startup, therefore
//! fits in the remaining space.

use crate::config::Config;
use crate::router::Router;
use flotilla_engine::rocks::Engine;
use std::path::{Path, PathBuf};

/// The disk under a node's directory.
#[derive(Debug, Clone)]
pub struct Disk {
    dir: PathBuf,
    /// Bytes that are not for what clients write.
    reserve: u64,
    /// Bytes that a compaction may take for a while.
    compaction: u64,
}

impl Disk {
    /// The disk that the directory of this configuration lies on.
    pub fn of(config: &Config) -> Disk {
        let engine = config.storage.engine(config.memory_bytes());
        let (reserve, compaction) = (config.limits.disk_reserve, engine.compaction_bytes());
        Disk { dir: config.dir.clone(), reserve, compaction }
    }

    /// Whether what is done for speed only must save room. If the system does not tell what is free, no.
    pub fn is_scarce(&self) -> bool {
        free_bytes(&self.dir).is_some_and(|free| self.is_scarce_with(free))
    }

    fn is_scarce_with(&self, free: u64) -> bool {
        free < self.reserve.saturating_add(self.compaction)
    }

    /// Looks how much is free, and tells everybody.
    pub fn look(&self, engine: &Engine, router: &Router) {
        let Some(free) = free_bytes(&self.dir) else { return };
        metrics::gauge!("flotilla_disk_free_bytes").set(free as f64);
        router.set_disk_free(free, self.reserve);
        if let Err(error) = engine.set_disk_scarce(self.is_scarce_with(free)) {
            tracing::warn!(%error, "cannot adjust compactions to the free disk space");
        }
    }
}

/// Bytes that are free on the disk of `dir`; `None` if the system does not tell.
fn free_bytes(dir: &Path) -> Option<u64> {
    let stat = rustix::fs::statvfs(dir).ok()?;
    Some(stat.f_bavail.saturating_mul(stat.f_frsize))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_compaction_must_fit_above_the_reserve() {
        let disk = Disk { dir: PathBuf::from("/"), reserve: 100, compaction: 50 };
        assert!(disk.is_scarce_with(149));
        assert!(!disk.is_scarce_with(150));
        assert!(!disk.is_scarce(), "the root's disk has more than 150 bytes");
    }
}
