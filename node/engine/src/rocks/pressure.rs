//! Measures how close RocksDB is to a write stall, and adapts it to the free disk space.

use super::{Engine, EngineError};
use crate::background::with_compaction_pool;
use crate::throttle::Throttle;
use crate::tuning::{debt_pressure, level0_stall, pause_intervals, pressure, sizes};
use std::sync::atomic::Ordering;

impl Engine {
    /// From 0, while flushes and compactions keep up, to 1, just before RocksDB stalls writes.
    /// Takes RocksDB's lock.
    pub fn pressure(&self) -> f64 {
        let level0 = self.property("rocksdb.num-files-at-level0");
        let unflushed = self.property("rocksdb.num-immutable-mem-table");
        let of_files = pressure(level0, unflushed, self.disk_scarce.load(Ordering::Relaxed));
        match self.property("rocksdb.estimate-pending-compaction-bytes") {
            0 => of_files,
            debt => of_files.max(debt_pressure(debt, self.file_bytes(), self.write_buffer_bytes())),
        }
    }

    /// A count that grows with every row that reaches RocksDB.
    pub fn rows_written(&self) -> u64 {
        self.db.latest_sequence_number()
    }

    /// Slows compactions as much as their current backlog allows. Takes RocksDB's lock.
    pub fn pace_compactions(&self) {
        let level0 = self.property("rocksdb.num-files-at-level0");
        let backlog = self.property("rocksdb.estimate-pending-compaction-bytes");
        let backlog = backlog / self.write_buffer_bytes() as u64;
        let hurry = self.disk_scarce.load(Ordering::Relaxed) || self.reclaims_while_idle();
        self.pacing.set(pause_intervals(level0, backlog, hurry));
    }

    /// The write throttle, which prevents RocksDB write stalls.
    pub fn throttle(&self) -> &Throttle {
        &self.throttle
    }

    /// Sets whether disk space is low. If so, compactions run one at a time, and writes wait for
    /// them sooner, which keeps them small: each writes its output before it deletes its input.
    pub fn set_disk_scarce(&self, scarce: bool) -> Result<(), EngineError> {
        if self.disk_scarce.load(Ordering::Relaxed) != scarce {
            with_compaction_pool(if scarce { 1 } else { self.threads.compactions }, || ());
            self.set_options(&level0_stall(scarce))?;
            self.disk_scarce.store(scarce, Ordering::Relaxed); // last, so a failure is retried
        }
        Ok(())
    }

    /// The current size of a write buffer.
    pub fn write_buffer_bytes(&self) -> usize {
        self.write_buffer_bytes.load(Ordering::Relaxed)
    }

    /// Adapts the write buffers to the size of the store, and to `room`: the free disk space above
    /// the reserve. Call it about once a second, from one thread.
    pub fn fit_write_buffers(&self, room: u64) -> Result<(), EngineError> {
        let current = self.write_buffer_bytes();
        let next = self.buffer_sizes.next(current, self.file_bytes(), room);
        if next != current {
            self.set_options(&sizes(next, self.buffer_sizes.small))?;
            self.throttle.set_write_buffer_bytes(next);
            self.write_buffer_bytes.store(next, Ordering::Relaxed); // last, so a failure is retried
        }
        Ok(())
    }

    pub(super) fn file_bytes(&self) -> u64 {
        self.property("rocksdb.live-sst-files-size")
    }

    /// Changes mutable RocksDB options of the rows.
    pub fn set_options(&self, named: &[(&str, String)]) -> Result<(), EngineError> {
        let options: Vec<_> = named.iter().map(|(name, value)| (*name, value.as_str())).collect();
        Ok(self.db.set_options_cf(self.data(), &options)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tuning::EngineConfig;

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
    fn write_buffers_grow_with_the_store_and_shrink_with_the_free_space() {
        let dir = tempfile::tempdir().unwrap();
        let engine = Engine::open(dir.path(), &EngineConfig::for_memory(1 << 30)).unwrap();
        let (small, large) = (engine.buffer_sizes.small, engine.buffer_sizes.large);
        let fitted = |room| engine.fit_write_buffers(room).map(|()| engine.write_buffer_bytes());
        assert_eq!(fitted(u64::MAX).unwrap(), small);
        let noise: Vec<u8> = (0..1 << 20).map(|_| rand::random()).collect();
        for row in 0..129_u32 {
            engine.write(|batch| batch.put_cf(engine.data(), row.to_be_bytes(), &noise)).unwrap();
        }
        engine.flush().unwrap();
        assert!(fitted(u64::MAX).unwrap().abs_diff(large) <= 1);
        assert_eq!(fitted(1 << 30).unwrap(), small);
    }

    #[test]
    fn shutdown_cancels_a_paced_compaction() {
        let dir = tempfile::tempdir().unwrap();
        let engine = Engine::open(dir.path(), &EngineConfig::for_memory(256 << 20)).unwrap();
        engine.pacing.set(200);
        let files = || engine.property("rocksdb.num-files-at-level0");
        let running = || engine.property("rocksdb.num-running-compactions");
        while running() == 0 {
            engine
                .write(|batch| {
                    (0..20_000_u32)
                        .for_each(|row| batch.put_cf(engine.data(), row.to_be_bytes(), b""))
                })
                .unwrap();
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
                engine.write(|batch| batch.put_cf(engine.data(), b"row", b"value")).unwrap();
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
