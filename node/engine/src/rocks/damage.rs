//! Detects damaged RocksDB files: in the errors of reads, in background errors, and by scrubbing.
//!
//! The first damage found is kept until the store is closed. What follows from it is the node's
//! decision.

use super::{Engine, EngineError};
use rocksdb::ReadOptions;

/// Extra bytes that a scrub charges per row, for its CPU cost.
const ROW_COST_BYTES: usize = 64;

/// How RocksDB's messages name the operations that write.
const WRITES: &[&str] = &[
    "While appending",
    "for appending",
    "While pwrite",
    "While fsync",
    "While fdatasync",
    "While sync_file_range",
    "While fallocate",
    "While ftruncate",
    "While renaming",
    "after writing",
];

/// Whether an error message from RocksDB, however it was wrapped, means that a file is damaged or
/// cannot be read. Other failures, such as a full disk or a failed write, leave the stored data
/// intact.
pub fn is_damage(message: &str) -> bool {
    let io = ["No such file or directory", "Input/output error"];
    let has_any = |parts: &[&str]| parts.iter().any(|part| message.contains(*part));
    message.contains("Corruption: ")
        || (message.contains("IO error: ") && has_any(&io) && !has_any(WRITES))
}

impl EngineError {
    /// Whether the store's files are damaged.
    pub fn is_damage(&self) -> bool {
        matches!(self, EngineError::Rocks(error) if is_damage(error.as_ref()))
    }
}

impl Engine {
    /// Records the error of a read, if it shows damage.
    pub(crate) fn note_error(&self, error: &rocksdb::Error) {
        if is_damage(error.as_ref()) {
            let _ = self.damage.set(error.to_string());
        }
    }

    /// The first damage that a read, flush or compaction has met. Takes RocksDB's lock.
    pub fn damage(&self) -> Option<&str> {
        if self.damage.get().is_none()
            && let Some(EngineError::Rocks(error)) = self.write_refusal()
        {
            self.note_error(&error);
        }
        self.damage.get().map(String::as_str)
    }

    /// Approximate bytes that SST and blob files hold of the rows from the key `from` on.
    pub fn bytes_from(&self, from: &[u8]) -> u64 {
        let end = vec![u8::MAX; crate::tablet::TabletId::BYTES + 1];
        let tables = self.size_of(&(from.min(end.as_slice()).to_vec()..end));
        // Blob files have no key order, so they count in proportion.
        let share = tables as f64 / self.property("rocksdb.live-sst-files-size").max(1) as f64;
        tables + (share.min(1.0) * self.property("rocksdb.live-blob-file-size") as f64) as u64
    }

    /// Reads about `bytes` of rows from the key `from` on, which verifies the checksums of their
    /// blocks. Returns the key to continue at, or `None` at the end or after an error. Blocks.
    pub fn scrub(&self, from: &[u8], bytes: usize) -> Option<Vec<u8>> {
        if from.is_empty()
            && let Err(EngineError::Rocks(error)) = self.groups()
        {
            self.note_error(&error);
        }
        let mut options = ReadOptions::default();
        options.fill_cache(false);
        let mut rows = self.db.raw_iterator_cf_opt(self.data(), options);
        rows.seek(from);
        let mut read = 0;
        while let Some((key, value)) = rows.item() {
            if read >= bytes {
                return Some(key.to_vec());
            }
            read += key.len() + value.len() + ROW_COST_BYTES;
            rows.next();
        }
        if let Err(error) = rows.status() {
            self.note_error(&error);
        }
        None
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::meta::GroupMeta;
    use crate::tablet::TabletId;
    use crate::tuning::EngineConfig;
    use flotilla_model::keys;
    use flotilla_topology::ids::{GroupId, ReplicaId};
    use flotilla_topology::slot::Slot;
    use std::path::{Path, PathBuf};
    use std::sync::Arc;

    pub const SLOTS: u16 = 1000;

    pub fn open(dir: &Path) -> Arc<Engine> {
        Engine::open(dir, &EngineConfig::for_memory(64 << 20)).unwrap()
    }

    /// Stores one row in each slot of group 1, and returns the table file that holds them.
    pub fn fill(dir: &Path) -> (TabletId, PathBuf) {
        let engine = open(dir);
        let tablet = engine.new_tablet().unwrap();
        let row = |slot| {
            let value: Vec<u8> = (0..200).map(|_| rand::random()).collect();
            (tablet.key(&keys::head(Slot(slot), b"key")), Some(value.into()))
        };
        let rows: Vec<_> = (0..SLOTS).map(row).collect();
        engine.write_rows(GroupId(1), &GroupMeta::new(tablet, ReplicaId(1)), &rows);
        engine.flush().unwrap();
        let files = engine.db().live_files().unwrap();
        let largest = files.iter().max_by_key(|file| file.size).unwrap();
        (tablet, dir.join(largest.name.trim_start_matches('/')))
    }

    pub fn flip_middle(file: &Path) {
        let mut bytes = std::fs::read(file).unwrap();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        std::fs::write(file, bytes).unwrap();
    }

    #[test]
    fn reads_scrubs_and_compactions_each_find_a_flipped_bit() {
        let finders: [fn(&Engine, TabletId); 3] = [
            |engine, tablet| {
                let get = |slot| engine.get(&tablet.key(&keys::head(Slot(slot), b"key")));
                assert!((0..SLOTS).any(|slot| get(slot).is_err_and(|error| error.is_damage())));
            },
            |engine, _| {
                let next = |from: &Vec<u8>| engine.scrub(from, 10_000);
                assert!(std::iter::successors(Some(Vec::new()), next).count() > 5);
            },
            |engine, tablet| {
                // Overlapping files, so that a compaction reads them all.
                let deadline = std::time::Instant::now() + std::time::Duration::from_secs(60);
                while engine.damage().is_none() && std::time::Instant::now() < deadline {
                    let _ = engine
                        .write(|batch| {
                            batch.put_cf(
                                engine.data(),
                                tablet.key(&keys::head(Slot(5), b"key")),
                                b"",
                            )
                        })
                        .and_then(|()| engine.flush());
                }
            },
        ];
        for find in finders {
            let dir = tempfile::tempdir().unwrap();
            let (tablet, file) = fill(dir.path());
            flip_middle(&file);
            let engine = open(dir.path());
            assert_eq!(engine.damage(), None);
            find(&engine, tablet);
            let damage = engine.damage().unwrap();
            assert!(damage.contains(file.file_name().unwrap().to_str().unwrap()), "{damage}");
        }
    }

    #[test]
    fn a_failed_write_is_not_damage() {
        assert!(!is_damage("IO error: While appending to file: 7.sst: Input/output error"));
        assert!(!is_damage("IO error: While fdatasync: 7.sst: Input/output error"));
        assert!(is_damage("IO error: While pread offset 0 len 9: 7.sst: Input/output error"));
    }

    #[test]
    fn a_full_disk_is_not_damage() {
        assert!(!is_damage("IO error: No space left on device: While appending to file: 7.sst"));
        assert!(is_damage("data store: IO error: No such file or directory: MANIFEST-000004"));
    }
}
