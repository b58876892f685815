//! RocksDB configuration: sizes, levels, filters, and the backlog at which writes are throttled.
//!
//! Bloom filters have 10 bits per key. Filters and indexes are partitioned and kept in the block
//! cache, so a cache miss reads one block and not a file's whole filter. An SST file starts at the
//! size of a small write buffer, or a quarter of a large one. Only one compaction runs while the
//! disk is short of space.
//!
//! | setting | value | reason |
//! |---|---|---|
//! | write buffers | up to 8, of at most 8 MiB at first; they double up to `storage.write_buffer_bytes` while each is at most 1/8 of the store, and halve on a filling disk | a small memtable stays in the CPU cache, and a large one rewrites a large store less often |
//! | level 0 | compacted at 8 files; the base level has the same size | balanced compactions |
//! | compression | LZ4 | |
//! | blob files | off | with 1 KiB values they speed up writes less than they slow down reads; they also hide the size of a range, which reclaiming space needs |
//! | rate limiter | auto-tuned up to `storage.background_bytes_per_second`, refilled every 10 ms | a log sync waits for one refill's writes at most |

use crate::background::Threads;
use crate::expiry_filter::Filters;
use rocksdb::{BlockBasedIndexType, BlockBasedOptions, Cache, DBCompressionType, Options};

/// Levels: level 0 is compacted at this many files, each about one write buffer, so that level 0
/// and the base level have one size and a compaction between them is balanced.
const LEVEL0_TRIGGER: i32 = 8;
/// Limits on level 0 files. They are high because files are small, and a replica that catches up
/// writes them faster than they are compacted.
const LEVEL0: BacklogLimits = BacklogLimits { soft: 32, hard: 88, stall: 96 };
/// The limits while disk space is low. A level 0 compaction rewrites the whole level before it
/// deletes anything.
const LEVEL0_SCARCE: BacklogLimits = BacklogLimits { soft: LEVEL0_TRIGGER, hard: 12, stall: 12 };
/// Limits on memtables that wait to be flushed. RocksDB already delays writes at one below `stall`.
const WRITE_BUFFERS: BacklogLimits = BacklogLimits { soft: 3, hard: 7, stall: 8 };
/// The space that the largest compaction of level 0 needs, in write buffers: level 0, the memtables
/// flushed during a stall, and the base level at its target size.
pub(crate) const COMPACTION_SPACE_BUFFERS: u64 =
    (LEVEL0.stall + WRITE_BUFFERS.stall + LEVEL0_TRIGGER).unsigned_abs() as u64;
/// Any other compaction is limited to about this many write buffers.
pub(crate) const COMPACTION_BUFFERS: u64 = 25;
/// Writes are throttled once the compaction debt exceeds the size of the store, but not below this
/// many write buffers, and always above [`DEBT_BYTES_MAX`].
const DEBT_BUFFERS_MIN: u64 = 256;
const DEBT_BYTES_MAX: u64 = 64 << 30;
/// Throttling is at its maximum at this multiple of the debt at which it begins.
const DEBT_HARD_FACTOR: f64 = 4.0;
/// The part of a write buffer that is a Bloom filter. It saves a read the search of the skip list.
const MEMTABLE_BLOOM_RATIO: f64 = 0.02;
/// The size of a small store's buffers, unless the configured size is lower.
pub const SMALL_BYTES_MAX: usize = 8 << 20;
/// The size of a filter or index partition, which a point read loads on a cache miss.
const PARTITION_BYTES: usize = 4096;
/// The default rate limit for flushes and compactions. The effective limit is usually a twentieth
/// of it, 256 MiB/s: RocksDB's auto-tuning raises the rate only while 90% of the refills are used
/// up, which a low-priority thread does not achieve on busy CPUs.
const BACKGROUND_BYTES_PER_SECOND: u64 = 5 << 30;
/// The rate limiter's refill period. An fsync of the Raft log waits for at most one refill's bytes.
const RATE_PERIOD_US: i64 = 10_000;
/// The write size of flushes and compactions. It is far below one refill, so they use the CPU
/// briefly in each period, and not for a mebibyte at a time.
const FILE_BUFFER_BYTES: u64 = 64 << 10;
/// The writeback size of SST files. A writer waits for one piece before it submits the next, so an
/// fsync of the Raft log has little to wait for, however slow the disk is.
const WRITEBACK_BYTES: u64 = 256 << 10;
/// The rate limiter serves a compaction before a flush once in this many times.
const RATE_FAIRNESS: i32 = 10;
/// A compaction that has just become due works for one in this many intervals.
const PACING_CYCLE: u32 = 16;
/// That share doubles with each this many further level 0 files. From 24 files on, before writes
/// are throttled, compactions no longer pause.
const PACING_HALVED_BY_FILES: u64 = 4;
/// Compactions do not pause while the backlog of all levels exceeds this many write buffers.
const PACING_BACKLOG_MAX: u64 = 64;
/// The file size doubles with each level. A file is compacted with about ten times its size from
/// the next level, so small files limit the space and time of one compaction. Doubling limits the
/// number of files in a large store.
const FILE_SIZE_MULTIPLIER: i32 = 2;
/// A memtable is flushed at this many range tombstones: after each new one, the next read sorts all
/// of them again.
const MEMTABLE_RANGE_DELETES_MAX: u32 = 512;
/// Data of this age is compacted down to the last level, which drops the garbage that was too
/// little, or too well hidden, for `Engine::reclaim`. It may rewrite the whole store.
const FILE_AGE_MAX_SECONDS: u64 = 7 * 24 * 3600;
/// The largest default size of a write buffer.
const WRITE_BUFFER_BYTES_MAX: u64 = 64 << 20;

/// Thresholds for a backlog that grows while writes arrive faster than the store absorbs them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct BacklogLimits {
    /// Above this, writes are throttled.
    soft: i32,
    /// From this on, throttling is at its maximum.
    hard: i32,
    /// At this, RocksDB stalls writes.
    stall: i32,
}

impl BacklogLimits {
    fn pressure(self, count: u64) -> f64 {
        ((count as f64 - f64::from(self.soft)) / f64::from(self.hard - self.soft)).clamp(0.0, 1.0)
    }
}

/// Sizes, all in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EngineConfig {
    /// Block cache.
    pub block_cache_bytes: usize,
    /// The cache of hot rows, together with the range caches of leaders.
    pub row_cache_bytes: usize,
    /// The largest size of one write buffer. A store that is small, or short of disk space, uses
    /// at most 8 MiB.
    pub write_buffer_bytes: usize,
    /// The rate limit for flushes and compactions. While they keep up, RocksDB lowers it to as
    /// little as a twentieth.
    pub background_bytes_per_second: u64,
    /// Data files that RocksDB keeps open.
    pub open_files_max: usize,
}

impl EngineConfig {
    /// Fractions of a node's memory budget: 45 % blocks, 15 % rows, and eight write buffers of
    /// 1/64, 2 to 64 MiB each.
    pub fn for_memory(bytes: u64) -> EngineConfig {
        let percent = |part: u64| usize::try_from(bytes / 100 * part).unwrap_or(usize::MAX);
        EngineConfig {
            block_cache_bytes: percent(45),
            row_cache_bytes: percent(15),
            write_buffer_bytes: (bytes / 64).clamp(2 << 20, WRITE_BUFFER_BYTES_MAX) as usize,
            background_bytes_per_second: BACKGROUND_BYTES_PER_SECOND,
            open_files_max: 4096,
        }
    }

    /// The part of `row_cache_bytes` that the range caches of all leaders share.
    pub fn range_cache_bytes(&self) -> usize {
        self.row_cache_bytes / 5
    }

    /// The size of a write buffer while the store is small, or short of disk space.
    pub fn small_write_buffer_bytes(&self) -> usize {
        self.write_buffer_bytes.min(SMALL_BYTES_MAX)
    }

    /// The temporary space for a large level 0 compaction of small write buffers. While compactions
    /// lag the base level is larger, and `disk_reserve` must absorb the difference.
    pub fn compaction_bytes(&self) -> u64 {
        COMPACTION_SPACE_BUFFERS * self.small_write_buffer_bytes() as u64
    }

    /// Options of the whole store.
    pub(crate) fn store_options(&self, threads: Threads) -> Options {
        let mut options = options_from(&[
            ("max_background_compactions", threads.compactions.to_string()),
            ("max_background_flushes", threads.flushes().to_string()),
            ("max_subcompactions", threads.writers().to_string()),
            ("strict_bytes_per_sync", true.to_string()),
            // btrfs never frees the unused end of a preallocated file.
            ("allow_fallocate", false.to_string()),
        ]);
        options.create_if_missing(true);
        options.create_missing_column_families(true);
        options.set_atomic_flush(true);
        options.set_allow_concurrent_memtable_write(threads.writers() > 1);
        options.set_max_open_files(i32::try_from(self.open_files_max).unwrap_or(i32::MAX));
        options.set_bytes_per_sync(WRITEBACK_BYTES);
        options.set_writable_file_max_buffer_size(FILE_BUFFER_BYTES);
        options.set_keep_log_file_num(4);
        options.set_max_log_file_size(16 << 20);
        let rate = i64::try_from(self.background_bytes_per_second).unwrap_or(i64::MAX);
        options.set_auto_tuned_ratelimiter(rate, RATE_PERIOD_US, RATE_FAIRNESS);
        options
    }

    /// Options of a column family.
    ///
    /// Filters and indexes are partitioned. Those of a whole file take a mebibyte or more, and a
    /// cache too small for all of them would load and verify one for each missing row (57 % of a
    /// node's CPU with 128 MiB of memory and a gibibyte of rows).
    pub(crate) fn family_options(&self, cache: &Cache, filters: &Filters) -> Options {
        let mut table = BlockBasedOptions::default();
        table.set_block_cache(cache);
        table.set_bloom_filter(10.0, false);
        table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
        table.set_partition_filters(true);
        table.set_metadata_block_size(PARTITION_BYTES);
        table.set_cache_index_and_filter_blocks(true);
        table.set_pin_top_level_index_and_filter(true);
        table.set_pin_l0_filter_and_index_blocks_in_cache(true);
        let mut named = sizes(self.write_buffer_bytes, self.write_buffer_bytes).to_vec();
        named.push(("memtable_max_range_deletions", MEMTABLE_RANGE_DELETES_MAX.to_string()));
        let mut options = options_from(&named);
        options.set_ttl(FILE_AGE_MAX_SECONDS);
        options.set_block_based_table_factory(&table);
        options.set_compaction_filter_factory(filters.clone());
        options.set_compression_type(DBCompressionType::Lz4);
        options.set_memtable_prefix_bloom_ratio(MEMTABLE_BLOOM_RATIO);
        options.set_memtable_whole_key_filtering(true);
        options.set_max_write_buffer_number(WRITE_BUFFERS.stall);
        options.set_level_zero_file_num_compaction_trigger(LEVEL0_TRIGGER);
        options.set_level_zero_slowdown_writes_trigger(LEVEL0.stall);
        options.set_level_zero_stop_writes_trigger(LEVEL0.stall);
        // The throttle follows the compaction debt, so RocksDB need not stall for it.
        options.set_soft_pending_compaction_bytes_limit(0);
        options.set_hard_pending_compaction_bytes_limit(0);
        options.set_target_file_size_multiplier(FILE_SIZE_MULTIPLIER);
        options.set_level_compaction_dynamic_level_bytes(true);
        options
    }
}

/// Default options with these changed, by RocksDB's names. The crate lacks setters for some.
fn options_from(named: &[(&str, String)]) -> Options {
    let text: Vec<_> = named.iter().map(|(name, value)| format!("{name}={value}")).collect();
    Options::default().get_options_from_string(text.join(";")).expect("RocksDB knows the options")
}

/// RocksDB's options that follow the size of a write buffer. Files of the base level are a quarter
/// of a large buffer, which keeps compactions small enough for a disk that fills up later.
pub(crate) fn sizes(buffer: usize, small_buffer: usize) -> [(&'static str, String); 4] {
    let (buffer, small_buffer) = (buffer as u64, small_buffer as u64);
    [
        ("write_buffer_size", buffer),
        ("max_bytes_for_level_base", u64::from(LEVEL0_TRIGGER.unsigned_abs()) * buffer),
        ("target_file_size_base", small_buffer.max(buffer / 4)),
        ("max_compaction_bytes", COMPACTION_BUFFERS * buffer),
    ]
    .map(|(name, bytes)| (name, bytes.to_string()))
}

fn level0(scarce: bool) -> BacklogLimits {
    if scarce { LEVEL0_SCARCE } else { LEVEL0 }
}

/// The write pressure, from 0 to 1, for these numbers of level 0 files and unflushed memtables.
pub(crate) fn pressure(level0_files: u64, unflushed: u64, scarce: bool) -> f64 {
    level0(scarce).pressure(level0_files).max(WRITE_BUFFERS.pressure(unflushed))
}

/// The write pressure from the compaction debt: the bytes that compactions have yet to rewrite.
pub(crate) fn debt_pressure(debt: u64, stored: u64, buffer: usize) -> f64 {
    let soft = stored.max(DEBT_BUFFERS_MIN * buffer as u64).min(DEBT_BYTES_MAX);
    ((debt as f64 / soft as f64 - 1.0) / (DEBT_HARD_FACTOR - 1.0)).clamp(0.0, 1.0)
}

/// The length of a compaction's pauses, in work intervals. `backlog` is in write buffers. There are
/// no pauses in a `hurry` to free space.
pub(crate) fn pause_intervals(level0_files: u64, backlog: u64, hurry: bool) -> u32 {
    if hurry || backlog > PACING_BACKLOG_MAX {
        return 0;
    }
    let more = level0_files.saturating_sub(LEVEL0_TRIGGER.unsigned_abs().into());
    let halved = (more / PACING_HALVED_BY_FILES).min(PACING_CYCLE.ilog2().into());
    (PACING_CYCLE >> halved) - 1
}

/// RocksDB's options for level 0 write stalls. Its slowdown phase is disabled: that starts at a
/// rate that no workload reaches, and refuses the flushes that log purging waits for.
pub(crate) fn level0_stall(scarce: bool) -> [(&'static str, String); 2] {
    ["level0_slowdown_writes_trigger", "level0_stop_writes_trigger"]
        .map(|name| (name, level0(scarce).stall.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn throttling_is_at_its_maximum_when_rocksdb_delays_writes_for_memtables() {
        let delayed = u64::from(WRITE_BUFFERS.stall.unsigned_abs()) - 1;
        let pressures = [3, 5, delayed - 1, delayed].map(|unflushed| pressure(0, unflushed, false));
        assert_eq!(pressures, [0.0, 0.5, 0.75, 1.0]);
    }

    #[test]
    fn the_tolerated_debt_follows_the_store_within_limits() {
        let pressure = |debt: u64, stored: u64| debt_pressure(debt << 30, stored << 30, 8 << 20);
        assert_eq!([2, 5, 8].map(|debt| pressure(debt, 0)), [0.0, 0.5, 1.0]);
        assert_eq!([10, 25, 99].map(|debt| pressure(debt, 10)), [0.0, 0.5, 1.0]);
        assert_eq!([64, 160, 256].map(|debt| pressure(debt, 2000)), [0.0, 0.5, 1.0]);
    }
}
