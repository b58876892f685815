//! RocksDB configuration: sizes, levels, filters and background threads.

use crate::expiry_filter::Filters;
use flotilla_base::threads::set_nice;
use rocksdb::{BlockBasedIndexType, BlockBasedOptions, Cache, DBCompressionType, Env, Options};

/// Levels: level 0 is compacted at this many files, each about one write buffer, so that level 0
/// and the base level have one size and a compaction between them is balanced.
const LEVEL0_TRIGGER: i32 = 8;
/// Files are small, and who catches up writes more of them than compactions keep up with.
const LEVEL0: Pile = Pile { easy: 32, hard: 88, stall: 96 };
/// On a disk that has little room: a compaction of level 0 takes all of it, and writes as much
/// before it deletes anything.
const LEVEL0_SCARCE: Pile = Pile { easy: LEVEL0_TRIGGER, hard: 12, stall: 12 };
/// Write buffers of the rows that wait to be flushed.
const WRITE_BUFFERS: Pile = Pile { easy: 3, hard: 8, stall: 8 };
/// One partition of a filter or an index: what a point read that misses the cache reads of it.
const PARTITION_BYTES: usize = 4096;
/// Bytes that flushes and compactions write a second at most, unless the configuration says otherwise.
/// What counts is a twentieth of it. RocksDB goes faster only while nine of ten parts are used up, which a nice thread
/// does not manage on busy processors: 13 MiB a second were too little for a bulk load.
const BACKGROUND_BYTES_PER_SECOND: u64 = 640 << 20;
/// What may be written in a second is given out in parts, one each so many microseconds: a sync of the
/// log that comes in between waits for one part at most.
const RATE_PERIOD_US: i64 = 10_000;
/// Flushes and compactions write in pieces of this size, much less than a part: they compute for a moment in each
/// period, not for a mebibyte at once.
const FILE_BUFFER_BYTES: u64 = 64 << 10;
/// And they are handed to the disk in pieces of this size: a sync of the log may have to wait for one.
const WRITEBACK_BYTES: u64 = 256 << 10;
/// One time in so many a compaction goes before a flush.
const RATE_FAIRNESS: i32 = 10;
/// How nice a compaction is: of a processor that others want, too, it gets a tenth of what a thread that
/// serves gets, so that those who wait for an answer hardly notice it. It must not be starved: writes wait
/// for it in the end.
pub(crate) const COMPACTION_NICE: i32 = 10;
/// A compaction that has just become due works one part in so many of the time...
const REST_PARTS: u32 = 16;
/// ...and twice as much for each so many files more in level 0: all the time from 24 on, before there is pressure.
const REST_HALVED_BY_FILES: u64 = 4;
/// It does not rest either while more than so many write buffers' worth of bytes wait in all levels.
const REST_BACKLOG_MAX: u64 = 64;
/// Threads for compactions. One is used: see `max_background_jobs`.
const COMPACTION_THREADS: i32 = 2;
/// Files of a level are twice as large as those of the level above, from one write buffer on. Each is compacted
/// with those that it overlaps below, some ten of its size: small ones take little room and time at once,
/// and a large store has not too many.
const FILE_SIZE_MULTIPLIER: i32 = 2;
/// A memtable is flushed at this many range tombstones: after each new one, the next read sorts all
/// of them again.
const MEMTABLE_RANGE_DELETES_MAX: u32 = 512;
/// Data of this age is compacted down to the last level, which drops the garbage that was too
/// little, or too well hidden, for `Engine::reclaim`. It may rewrite the whole store.
const FILE_AGE_MAX_SECONDS: u64 = 7 * 24 * 3600;

/// By so much of its size, at most, a node's write buffer is smaller by chance.
const OUT_OF_STEP: f64 = 0.25;

/// Limits of something that piles up while writes come faster than the store digests them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Pile {
    /// Above this writes are throttled...
    easy: i32,
    /// ...from this on as hard as they can be...
    hard: i32,
    /// ...and at this RocksDB stalls them.
    stall: i32,
}

impl Pile {
    fn pressure(self, count: u64) -> f64 {
        ((count as f64 - f64::from(self.easy)) / f64::from(self.hard - self.easy)).clamp(0.0, 1.0)
    }
}

/// Sizes, all in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EngineConfig {
    /// Block cache.
    pub block_cache_bytes: usize,
    /// Rows that are read often.
    pub row_cache_bytes: usize,
    /// One write buffer. Small ones insert faster: the skiplist stays in the CPU's cache.
    pub write_buffer_bytes: usize,
    /// Bytes that flushes and compactions write a second at most. RocksDB goes slower by itself, down to
    /// a twentieth, as long as they keep up.
    pub background_bytes_per_second: u64,
    /// Data files that RocksDB keeps open.
    pub open_files_max: usize,
}

impl EngineConfig {
    /// Fractions of a node's memory budget: 45 % blocks, 15 % rows, and eight write buffers of 1/64,
    /// 2 to 8 MiB each.
    pub fn for_memory(bytes: u64) -> EngineConfig {
        let percent = |part: u64| usize::try_from(bytes / 100 * part).unwrap_or(usize::MAX);
        EngineConfig {
            block_cache_bytes: percent(45),
            row_cache_bytes: percent(15),
            write_buffer_bytes: (bytes / 64).clamp(2 << 20, 8 << 20) as usize,
            background_bytes_per_second: BACKGROUND_BYTES_PER_SECOND,
            open_files_max: 4096,
        }
    }

    /// With a write buffer that is somewhat smaller, by chance. Replicas write the same rows: with buffers of one
    /// size they would all be compacting at the same moment, and no majority would be free of it.
    pub(crate) fn out_of_step(mut self) -> EngineConfig {
        let part = 1.0 - OUT_OF_STEP * rand::random::<f64>();
        self.write_buffer_bytes = (self.write_buffer_bytes as f64 * part) as usize;
        self
    }

    /// What a large compaction of level 0 writes before it deletes anything, while the disk is not scarce:
    /// that level, with what is flushed while writes wait, and the one below. Reckoned with that one at its
    /// target size: while compactions lag it is larger, and then `disk_reserve` has to do.
    pub fn compaction_bytes(&self) -> u64 {
        let buffers = LEVEL0.stall + WRITE_BUFFERS.stall + LEVEL0_TRIGGER;
        u64::from(buffers.unsigned_abs()) * self.write_buffer_bytes as u64
    }

    /// Options of the whole store.
    pub(crate) fn store_options(&self) -> Options {
        let mut options = Options::default();
        options.create_if_missing(true);
        options.create_missing_column_families(true);
        options.set_atomic_flush(true);
        options.set_max_background_jobs(2);
        options.set_allow_concurrent_memtable_write(false);
        options.set_max_open_files(i32::try_from(self.open_files_max).unwrap_or(i32::MAX));
        options.set_bytes_per_sync(WRITEBACK_BYTES);
        options.set_writable_file_max_buffer_size(FILE_BUFFER_BYTES);
        options.set_keep_log_file_num(4);
        options.set_max_log_file_size(16 << 20);
        let rate = i64::try_from(self.background_bytes_per_second).unwrap_or(i64::MAX);
        options.set_auto_tuned_ratelimiter(rate, RATE_PERIOD_US, RATE_FAIRNESS);
        options
    }

    /// Options of a family of rows.
    ///
    /// Filters and indexes are in partitions: that of a whole file takes a mebibyte and more, and a
    /// cache that cannot hold those of all files would read and check one for each missing row
    /// (57 % of a node's CPU with 128 MiB of memory and a gibibyte of rows).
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
        // The crate has no setter for this option.
        let range_deletes = format!("memtable_max_range_deletions={MEMTABLE_RANGE_DELETES_MAX}");
        let options = Options::default().get_options_from_string(range_deletes);
        let mut options = options.expect("RocksDB knows the option");
        options.set_ttl(FILE_AGE_MAX_SECONDS);
        options.set_block_based_table_factory(&table);
        options.set_compaction_filter_factory(filters.clone());
        options.set_compression_type(DBCompressionType::Lz4);
        options.set_write_buffer_size(self.write_buffer_bytes);
        options.set_max_write_buffer_number(WRITE_BUFFERS.stall);
        options.set_level_zero_file_num_compaction_trigger(LEVEL0_TRIGGER);
        options.set_level_zero_slowdown_writes_trigger(LEVEL0.stall);
        options.set_level_zero_stop_writes_trigger(LEVEL0.stall);
        options.set_target_file_size_base(self.write_buffer_bytes as u64);
        options.set_target_file_size_multiplier(FILE_SIZE_MULTIPLIER);
        let level_bytes = LEVEL0_TRIGGER.unsigned_abs() as u64 * self.write_buffer_bytes as u64;
        options.set_max_bytes_for_level_base(level_bytes);
        options.set_level_compaction_dynamic_level_bytes(true);
        options
    }
}

fn level0(scarce: bool) -> Pile {
    if scarce { LEVEL0_SCARCE } else { LEVEL0 }
}

/// From 0 to 1, with so many files in level 0 and so many write buffers that wait to be flushed.
pub(crate) fn pressure(level0_files: u64, unflushed: u64, scarce: bool) -> f64 {
    level0(scarce).pressure(level0_files).max(WRITE_BUFFERS.pressure(unflushed))
}

/// How many times as long as it has worked a compaction rests, with so many files in level 0 and a `backlog` of
/// so many write buffers. In a `hurry` to free space it does not rest.
pub(crate) fn rest_stints(level0_files: u64, backlog: u64, hurry: bool) -> u32 {
    if hurry || backlog > REST_BACKLOG_MAX {
        return 0;
    }
    let more = level0_files.saturating_sub(LEVEL0_TRIGGER.unsigned_abs().into());
    let halved = (more / REST_HALVED_BY_FILES).min(REST_PARTS.ilog2().into());
    (REST_PARTS >> halved) - 1
}

/// When writes stall for compactions of level 0, as RocksDB's options. It does not slow them down before: that begins
/// at a rate which nobody reaches, and meanwhile it refuses flushes, which purging logs waits for.
pub(crate) fn level0_stall(scarce: bool) -> [(&'static str, String); 2] {
    ["level0_slowdown_writes_trigger", "level0_stop_writes_trigger"]
        .map(|name| (name, level0(scarce).stall.to_string()))
}

/// A thread is as nice as the one that starts it, and RocksDB starts those for compactions when it is told
/// their number, if that is more than one. Once in a process; if it fails they are not nice.
pub(crate) fn start_compaction_threads() {
    let tell = |mut env: Env| env.set_low_priority_background_threads(COMPACTION_THREADS);
    let start = move || set_nice(COMPACTION_NICE) && Env::new().map(tell).is_ok();
    if !std::thread::spawn(start).join().unwrap_or(false) {
        tracing::debug!("compactions run at normal priority: cannot start low-priority threads");
    }
}
