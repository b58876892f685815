//! Sizes for the data store and the log: configured explicitly, or fractions of the node's memory.

use flotilla_engine::tuning::EngineConfig;
use flotilla_raft::log::LogConfig;
use flotilla_topology::lenient;
use serde::Deserialize;

/// The `[storage]` table, in bytes. Omitted sizes default to a fraction of `memory`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Storage {
    /// RocksDB block cache. Default: 45% of `memory`.
    #[serde(deserialize_with = "lenient::size")]
    pub block_cache_bytes: Option<u64>,
    /// Caches in front of RocksDB: four fifths for frequently read rows, one fifth for the [ranges
    /// that writes scan](../internals/storage.md#the-range-cache). [Prefix
    /// scans](../develop/prefixes.md#cost) may use another quarter of this, up to 128 MiB.
    /// Default: 15% of `memory`.
    #[serde(deserialize_with = "lenient::size")]
    pub row_cache_bytes: Option<u64>,
    /// Largest size of each of the eight RocksDB write buffers; at least 1 MiB. More than 8 MiB is
    /// [used only by a large store](../internals/storage.md#rocksdb-settings) with ample disk
    /// space. Default: 1/64 of `memory`, within 2 to 64 MiB.
    #[serde(deserialize_with = "lenient::size")]
    pub write_buffer_bytes: Option<u64>,
    /// Maximum write rate of flushes and compactions; at least 16 MiB. The actual limit falls to
    /// 1/20 of this, and grows by 5% per second while it is exhausted, but hardly at all on busy
    /// CPUs. Default: 5 GiB.
    #[serde(deserialize_with = "lenient::rate")]
    pub background_bytes_per_second: Option<u64>,
    /// Size of one Raft log file; at least 1 MiB. Two files are zero-filled in advance, and files
    /// are reused. Default: 1/16 of `memory`, within 8 to 64 MiB.
    #[serde(deserialize_with = "lenient::size")]
    pub log_file_bytes: Option<u64>,
    /// Total log size above which the node frees old files; at least two files. Default: 16 log
    /// files.
    #[serde(deserialize_with = "lenient::size")]
    pub log_reclaim_bytes: Option<u64>,
    /// Recent log entries kept in memory. One group may use a quarter. Default: 1/16 of `memory`,
    /// within 4 to 32 MiB.
    #[serde(deserialize_with = "lenient::size")]
    pub log_tail_bytes: Option<u64>,
    /// The data store's share of the limit on open files. The node sets it at start.
    #[serde(skip)]
    pub open_files_max: Option<usize>,
}

/// The smallest write buffer: below it flushes are all that the disk does.
const WRITE_BUFFER_MIN: u64 = 1 << 20;
/// The smallest file of the log.
const LOG_FILE_MIN: u64 = 1 << 20;
/// The lowest background write rate: below it, writes stall on compactions.
const BACKGROUND_MIN: u64 = 16 << 20;

fn size(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

impl Storage {
    /// The data store's sizes for a budget of `memory` bytes.
    pub fn engine(&self, memory: u64) -> EngineConfig {
        let usual = EngineConfig::for_memory(memory);
        EngineConfig {
            block_cache_bytes: self.block_cache_bytes.map_or(usual.block_cache_bytes, size),
            row_cache_bytes: self.row_cache_bytes.map_or(usual.row_cache_bytes, size),
            write_buffer_bytes: self.write_buffer_bytes.map_or(usual.write_buffer_bytes, size),
            background_bytes_per_second: self
                .background_bytes_per_second
                .unwrap_or(usual.background_bytes_per_second),
            open_files_max: self.open_files_max.unwrap_or(usual.open_files_max),
        }
    }

    /// The Raft log's sizes for a budget of `memory` bytes.
    pub fn log(&self, memory: u64) -> LogConfig {
        let mut log = LogConfig::for_memory(memory);
        if let Some(file_bytes) = self.log_file_bytes {
            log = log.with_files_of(file_bytes);
        }
        if let Some(tail_bytes) = self.log_tail_bytes {
            log = log.with_tail_of(size(tail_bytes));
        }
        log.reclaim_bytes = self.log_reclaim_bytes.unwrap_or(log.reclaim_bytes);
        log
    }

    /// The names and effective values of the sizes for a budget of `memory` bytes.
    pub fn settings(&self, memory: u64) -> Vec<(&'static str, u64)> {
        let (engine, log) = (self.engine(memory), self.log(memory));
        vec![
            ("block-cache-bytes", engine.block_cache_bytes as u64),
            ("row-cache-bytes", engine.row_cache_bytes as u64),
            ("write-buffer-bytes", engine.write_buffer_bytes as u64),
            ("background-bytes-per-second", engine.background_bytes_per_second),
            ("log-file-bytes", log.file_bytes),
            ("log-reclaim-bytes", log.reclaim_bytes),
            ("log-tail-bytes", log.tail_bytes as u64),
        ]
    }

    /// Validates the sizes, and returns one message per problem.
    pub fn problems(&self, memory: u64) -> Vec<String> {
        let mut problems = Vec::new();
        let least = [
            ("write_buffer_bytes", self.write_buffer_bytes, WRITE_BUFFER_MIN),
            ("background_bytes_per_second", self.background_bytes_per_second, BACKGROUND_MIN),
            ("log_file_bytes", self.log_file_bytes, LOG_FILE_MIN),
        ];
        for (name, value, least) in least {
            if let Some(value) = value.filter(|value| *value < least) {
                problems.push(format!("storage.{name} ({value}) must be at least {least}"));
            }
        }
        problems.extend(self.log(memory).validate().err());
        problems
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    fn storage(text: &str) -> Storage {
        toml::from_str(text).unwrap()
    }

    #[test]
    fn omitted_sizes_default_to_a_fraction_of_memory() {
        let usual = Storage::default();
        assert_eq!(usual.engine(GIB), EngineConfig::for_memory(GIB));
        assert_eq!(usual.log(GIB), LogConfig::for_memory(GIB));
        assert!(usual.problems(GIB).is_empty());
        let set = storage("row_cache_bytes = 5\nlog_file_bytes = 16777216");
        let engine = set.engine(GIB);
        assert_eq!(engine.row_cache_bytes, 5);
        assert_eq!(engine.block_cache_bytes, EngineConfig::for_memory(GIB).block_cache_bytes);
        let log = set.log(GIB);
        assert_eq!((log.file_bytes, log.reclaim_bytes), (16 << 20, 256 << 20));
        assert!(set.settings(GIB).contains(&("log-file-bytes", 16 << 20)));
    }

    #[test]
    fn each_problem_names_its_setting_and_what_to_do() {
        let set = storage("write_buffer_bytes = 7\nbackground_bytes_per_second = 8");
        assert_eq!(
            set.problems(GIB),
            [
                "storage.write_buffer_bytes (7) must be at least 1048576",
                "storage.background_bytes_per_second (8) must be at least 16777216",
            ]
        );
        let set = storage("log_reclaim_bytes = 67108864");
        let problems = set.problems(GIB);
        assert!(problems[0].starts_with("log reclaim_bytes (67108864) must be at least twice"));
        assert!(toml::from_str::<Storage>("block_cache = 1").is_err());
    }
}
