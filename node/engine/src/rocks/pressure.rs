//! Measures how close RocksDB is to a write stall.

use super::{Engine, EngineError};
use crate::throttle::Throttle;
use crate::tuning::{level0_stall, pause_intervals, pressure};
use std::sync::atomic::Ordering;

impl Engine {
    /// From 0, while flushes and compactions keep up, to 1, just before RocksDB stalls writes.
    /// Takes RocksDB's lock.
    pub fn pressure(&self) -> f64 {
        let level0 = self.property("rocksdb.num-files-at-level0");
        let unflushed = self.property("rocksdb.num-immutable-mem-table");
        pressure(level0, unflushed, self.disk_scarce.load(Ordering::Relaxed))
    }

    /// Slows compactions as much as their current backlog allows. Takes RocksDB's lock.
    pub fn pace_compactions(&self) {
        let level0 = self.property("rocksdb.num-files-at-level0");
        let backlog = self.property("rocksdb.estimate-pending-compaction-bytes");
        let backlog = backlog / self.write_buffer_bytes as u64;
        let hurry = self.disk_scarce.load(Ordering::Relaxed) || self.reclaims_while_idle();
        self.pacing.set(pause_intervals(level0, backlog, hurry));
    }

    /// The write throttle, which prevents RocksDB write stalls.
    pub fn throttle(&self) -> &Throttle {
        &self.throttle
    }

    /// Sets whether disk space is low. If so, writes wait for compactions sooner, which keeps
    /// compactions small: each writes its output before it deletes its input.
    pub fn set_disk_scarce(&self, scarce: bool) -> Result<(), EngineError> {
        if self.disk_scarce.load(Ordering::Relaxed) != scarce {
            let waits = level0_stall(scarce);
            let options = waits.each_ref().map(|(name, value)| (*name, value.as_str()));
            self.db.set_options_cf(self.data(), &options)?;
            self.disk_scarce.store(scarce, Ordering::Relaxed); // last, so a failure is retried
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tuning::EngineConfig;
    use rocksdb::WriteBatch;

    #[test]
    fn writes_wait_sooner_while_the_disk_is_scarce() {
        let dir = tempfile::tempdir().unwrap();
        let engine = Engine::open(dir.path(), &EngineConfig::for_memory(64 << 20)).unwrap();
        // RocksDB writes a new OPTIONS file after each change.
        let stop = || {
            let files = std::fs::read_dir(dir.path()).unwrap().map(|file| file.unwrap().path());
            let is_options =
                |path: &std::path::PathBuf| path.to_string_lossy().contains("OPTIONS-");
            let newest = std::fs::read_to_string(files.filter(is_options).max().unwrap()).unwrap();
            let data = newest.split("[CFOptions \"data\"]").nth(1).unwrap();
            let (_, stop) = data.split_once("level0_stop_writes_trigger=").unwrap();
            stop.lines().next().unwrap().parse::<i32>().unwrap()
        };
        let usual = stop();
        engine.set_disk_scarce(true).unwrap();
        assert!(stop() < usual / 4, "{} of {usual}", stop());
        engine.set_disk_scarce(false).unwrap();
        assert_eq!(stop(), usual);
    }

    #[test]
    fn shutdown_cancels_a_paced_compaction() {
        let dir = tempfile::tempdir().unwrap();
        let engine = Engine::open(dir.path(), &EngineConfig::for_memory(256 << 20)).unwrap();
        engine.pacing.set(200);
        let files = || engine.property("rocksdb.num-files-at-level0");
        let running = || engine.property("rocksdb.num-running-compactions");
        while running() == 0 {
            let mut batch = WriteBatch::default();
            (0..20_000_u32).for_each(|row| batch.put_cf(engine.data(), row.to_be_bytes(), b""));
            engine.write(batch).unwrap();
            engine.flush().unwrap();
        }
        let before = files();
        engine.finish();
        assert_eq!((running(), files()), (0, before), "cancelled, not completed");
    }

    #[test]
    fn pressure_rises_with_level_0_and_ends_with_its_compaction() {
        let dir = tempfile::tempdir().unwrap();
        let engine = Engine::open(dir.path(), &EngineConfig::for_memory(64 << 20)).unwrap();
        engine.db.set_options_cf(engine.data(), &[("disable_auto_compactions", "true")]).unwrap();
        let add_files = |files| {
            for _ in 0..files {
                let mut batch = WriteBatch::default();
                batch.put_cf(engine.data(), b"row", b"value");
                engine.write(batch).unwrap();
                engine.flush().unwrap();
            }
            engine.pressure()
        };
        assert_eq!((add_files(32), add_files(14)), (0.0, 0.25));
        engine.set_disk_scarce(true).unwrap();
        assert_eq!(engine.pressure(), 1.0);
        engine.db.compact_range_cf(engine.data(), None::<&[u8]>, None::<&[u8]>);
        assert_eq!(engine.pressure(), 0.0);
    }
}
