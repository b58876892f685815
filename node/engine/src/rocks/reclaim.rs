//! Frees the space of deleted data: feeds the [`Ledger`] from the write path, deletes the files of
//! dropped tablets, and runs the range compactions that the [`Planner`] chooses. Strings that
//! expire locally are garbage too (`expired`).
//!
//! Nothing here changes what a read returns. The write path only takes the lock of [`Accounts`],
//! which is never held during I/O.
//!
//! The allowance for compactions that free little is saved up to 512 MiB. A compaction runs in
//! slices, and is paced like any other unless the node is idle. A slice starts only if its output
//! should fit on the disk. A stopping node abandons it and plans again after the next start.
//!
//! Dropped tablets come from `namespace drop`, a replaced replica or an installed snapshot. Files
//! that lie within the tablet are deleted outright once no older RocksDB snapshot is open, which
//! needs only the space for a flush. Files shared with other tablets are compacted like other
//! garbage.
//!
//! The Raft log also holds the deleted values. When a node has freed more data than it has left,
//! and is not busy, it shrinks the log for one minute as on a nearly full disk. Entries that a
//! replica or peer lacks stay, and so does the file being written.
//!
//! The estimate (`flotilla_storage_garbage_bytes`) comes from a sample of the rows that writes
//! replace. Every 5 s, unless garbage is still growing fast, the node picks the ranges to compact.
//! It counts as busy from 5,000 row reads and writes a second.
//!
//! | node | compacts a range when garbage is | and totals at least |
//! |---|---|---|
//! | busy | half of it | two write buffers |
//! | idle | a quarter of it | 256 KiB or 1,024 tombstones |
//! | below `limits.disk_reserve` | a sixteenth of it | 256 KiB or 1,024 tombstones |
//! | has a namespace above its size limit | a thirty-second of it | 256 KiB or 1,024 tombstones |

mod expired;
mod size_limit;

use super::{DATA, Engine, EngineError};
use crate::garbage::{Entry, Ledger, Probes, SECTION_BYTES, SLOT_BYTES, Sample, range_of};
use crate::reclaim_plan::{File, Load, Plan, Planner};
use crate::tablet::{Change, TabletId};
use crate::tuning::COMPACTION_BUFFERS;
use expired::{Expired, merged};
use flotilla_base::threads::may_block;
use flotilla_model::keys::{ORDER, collection_prefix};
use parking_lot::Mutex;
use rocksdb::{BottommostLevelCompaction, CompactOptions, ReadOptions};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The row of `meta` that keeps the ledger across restarts.
const LEDGER: &[u8] = b"\0garbage-v1";
/// Probes for deletes and for puts, at a few microseconds each.
const DELETE_PROBES_PER_SECOND: f64 = 1000.0;
const PUT_PROBES_PER_SECOND: f64 = 128.0;
/// This many probes cost no more than the reads of a small command, and are not worth a switch of
/// threads.
const INLINE_PROBES_MAX: usize = 2;
/// Range deletes of one batch whose size is looked up; each stands for its share of the rest.
const RANGE_PROBES_MAX: usize = 64;
/// Deletes in one slot and batch from which the slot is tracked by itself.
const SLOT_TOMBSTONES_MIN: u64 = 64;
/// The minimum time between two plans.
const PLAN_INTERVAL: Duration = Duration::from_secs(5);
/// How long a steady stream of puts may stay in the write-behind buffer, unaccounted.
const BUFFERED_MAX: Duration = Duration::from_secs(60);
/// While garbage grows by more than one part in this many per step, a mass delete is in progress
/// and planning waits for more of it. At a steady rate that ends after this many steps.
const GROWTH_PARTS: u64 = 16;
/// A node is busy from this many row reads and writes per second, measured over the interval.
const BUSY_ROWS_PER_SECOND: f64 = 5000.0;
const ACTIVITY_INTERVAL: Duration = Duration::from_millis(500);
/// The allowance for compactions that deleted bytes do not pay for: its rate and its limit.
const ALLOWANCE_BYTES_PER_SECOND: f64 = (512 << 10) as f64;
const ALLOWANCE_BYTES_MAX: u64 = 512 << 20;
/// An idle node flushes a memtable with this many tombstones. RocksDB weighs them by the average
/// value only once they are in a file.
const FLUSH_TOMBSTONES: u64 = 1024;

/// The state of the disk, for [`Engine::reclaim`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskSpace {
    /// Bytes that a compaction could write.
    pub free_bytes: u64,
    /// Whether client writes are refused for lack of space.
    pub is_full: bool,
}

/// A row that is being written: its full key, and its value unless it is deleted.
pub(super) type Written<'a> = (&'a [u8], Option<&'a [u8]>);

/// What the write path records.
struct Accounts {
    ledger: Ledger,
    deletes: Probes,
    puts: Probes,
    /// Dropped tablets whose files still exist, each with RocksDB's sequence number after the drop.
    dropped: Vec<(TabletId, u64)>,
    /// The ledger as it was last stored.
    stored: Vec<u8>,
}

struct Activity {
    rows: u64,
    at: Instant,
    is_busy: bool,
}

/// What carries over from one step to the next.
struct Progress {
    plan: Option<Plan>,
    expired: Expired,
    /// The entries of the ledger of expired strings that the plan covers.
    planned_expired: Vec<Entry>,
    planned_at: Instant,
    allowance_bytes: u64,
    /// Garbage bytes plus tombstones at the previous step.
    garbage: u64,
    /// Bytes in the write-behind buffer after the previous step.
    buffered_bytes: usize,
    settled_at: Instant,
}

pub(super) struct Reclaimer {
    /// Whether a delete has entered the write-behind buffer since the previous step.
    deleted: AtomicBool,
    /// Whether a range delete has trimmed a collection since the last flush for tombstones. Scans of
    /// that collection may step over the rows that it covers in the memtable.
    trimmed: AtomicBool,
    accounts: Mutex<Accounts>,
    /// The tablets that expire locally, each with its count of newly expired strings.
    local_tablets: Mutex<BTreeMap<TabletId, u64>>,
    rows_written: AtomicU64,
    reclaimed_bytes: AtomicU64,
    activity: Mutex<Activity>,
    /// Held for a whole step.
    progress: Mutex<Progress>,
    compacting: AtomicBool,
    over_size_limit: Mutex<size_limit::OverLimit>,
    stopped: AtomicBool,
}

impl Default for Reclaimer {
    fn default() -> Reclaimer {
        let now = Instant::now();
        Reclaimer {
            accounts: Mutex::new(Accounts {
                ledger: Ledger::default(),
                deletes: Probes::new(DELETE_PROBES_PER_SECOND, now),
                puts: Probes::new(PUT_PROBES_PER_SECOND, now),
                dropped: Vec::new(),
                stored: Vec::new(),
            }),
            local_tablets: Mutex::default(),
            rows_written: AtomicU64::new(0),
            reclaimed_bytes: AtomicU64::new(0),
            deleted: AtomicBool::new(false),
            trimmed: AtomicBool::new(false),
            activity: Mutex::new(Activity { rows: 0, at: now, is_busy: false }),
            progress: Mutex::new(Progress {
                plan: None,
                expired: Expired::default(),
                planned_expired: Vec::new(),
                planned_at: now,
                allowance_bytes: ALLOWANCE_BYTES_MAX,
                garbage: 0,
                buffered_bytes: 0,
                settled_at: now,
            }),
            compacting: AtomicBool::new(false),
            over_size_limit: Mutex::default(),
            stopped: AtomicBool::new(false),
        }
    }
}

fn prefix(key: &[u8], bytes: usize) -> &[u8] {
    key.get(..bytes).unwrap_or(key)
}

fn tombstones(rows: &[Written<'_>]) -> u64 {
    rows.iter().filter(|(_, value)| value.is_none()).count() as u64
}

/// Accounting.
impl Engine {
    /// Records the garbage that rows will leave, by reading a sample of the rows that they replace.
    /// Call it just before they are written.
    pub(super) fn account_rows(&self, rows: &[Written<'_>]) {
        self.reclaimer.rows_written.fetch_add(rows.len() as u64, Ordering::Relaxed);
        let (deleted, now) = (tombstones(rows) as usize, Instant::now());
        let mut accounts = self.reclaimer.accounts.lock();
        let deletes = accounts.deletes.sample(deleted, now, rand::random());
        let puts = accounts.puts.sample(rows.len() - deleted, now, rand::random());
        drop(accounts);
        if deletes.picks_max(deleted) + puts.picks_max(rows.len() - deleted) <= INLINE_PROBES_MAX {
            self.account_samples(rows, deletes, puts);
        } else {
            may_block(|| self.account_samples(rows, deletes, puts));
        }
    }

    fn account_samples(&self, rows: &[Written<'_>], mut deletes: Sample, mut puts: Sample) {
        let same = |bytes| move |a: &Written, b: &Written| prefix(a.0, bytes) == prefix(b.0, bytes);
        for section in rows.chunk_by(same(SECTION_BYTES)) {
            let mut shrunk = 0.0;
            for (key, value) in section {
                let bytes = value.map_or(0, |value| key.len() + value.len());
                let sample = if value.is_some() { &mut puts } else { &mut deletes };
                if let Some(weight) = sample.pick(bytes) {
                    let stored = self.stored_bytes(key);
                    sample.note_read(stored);
                    shrunk += weight * (stored as f64 - bytes as f64);
                }
            }
            let deleted = tombstones(section);
            let ledger = &mut self.reclaimer.accounts.lock().ledger;
            ledger.add(prefix(section[0].0, SECTION_BYTES), shrunk as i64, deleted);
            if deleted >= SLOT_TOMBSTONES_MIN {
                for slot in section.chunk_by(same(SLOT_BYTES)) {
                    if tombstones(slot) >= SLOT_TOMBSTONES_MIN {
                        ledger.add(prefix(slot[0].0, SLOT_BYTES), 0, tombstones(slot));
                    }
                }
            }
        }
    }

    /// Records the garbage that deleting ranges, each within one key, will leave in files.
    pub(super) fn account_ranges(&self, ranges: &[Range<Vec<u8>>]) {
        // After the key's name comes its type, and then the sort key at which a trim starts.
        let is_trim = |row: &[u8]| {
            row.first() == Some(&ORDER)
                && collection_prefix(row).is_some_and(|len| row.len() > len + 1)
        };
        if ranges.iter().filter_map(|range| range.start.get(TabletId::BYTES..)).any(is_trim) {
            self.reclaimer.trimmed.store(true, Ordering::Relaxed);
        }
        for share in ranges.chunks(ranges.len().div_ceil(RANGE_PROBES_MAX).max(1)) {
            let range = &share[rand::random_range(0..share.len())];
            let bytes = self.size_of(range) as i64;
            if bytes > 0 {
                let ledger = &mut self.reclaimer.accounts.lock().ledger;
                ledger.add(prefix(&range.start, SECTION_BYTES), bytes * share.len() as i64, 0);
                ledger.add(prefix(&range.start, SLOT_BYTES), bytes, 0);
            }
        }
    }

    /// Notes changes that have entered the write-behind buffer.
    pub(super) fn note_buffered(&self, changes: &[Change]) {
        if changes.iter().any(|(_, value)| value.is_none()) {
            self.reclaimer.deleted.store(true, Ordering::Relaxed);
        }
    }

    /// Schedules the deletion of a tablet's files. Its range tombstone must have been written.
    pub(super) fn account_drop(&self, tablet: TabletId) {
        let sequence = self.db.latest_sequence_number();
        self.reclaimer.accounts.lock().dropped.push((tablet, sequence));
    }

    /// The size of a row. Errors are left to the reads that need the row.
    fn stored_bytes(&self, key: &[u8]) -> usize {
        let mut options = ReadOptions::default();
        options.fill_cache(false);
        let value = self.db.get_pinned_cf_opt(self.data(), key, &options).ok().flatten();
        value.map_or(0, |value| key.len() + value.len())
    }

    /// Approximate bytes that SST files hold within a range of full keys.
    pub(crate) fn size_of(&self, range: &Range<Vec<u8>>) -> u64 {
        let range = rocksdb::Range::new(&range.start, &range.end);
        self.db.get_approximate_sizes_cf(self.data(), &[range]).into_iter().sum()
    }

    /// Approximate bytes that SST files hold of a tablet.
    pub fn tablet_bytes(&self, tablet: TabletId) -> u64 {
        let (start, end) = tablet.bounds();
        self.size_of(&(start..end))
    }

    /// The same within a range of row keys.
    #[doc(hidden)]
    pub fn bytes_of_rows(&self, tablet: TabletId, rows: &Range<bytes::Bytes>) -> u64 {
        self.size_of(&(tablet.key(&rows.start)..tablet.key(&rows.end)))
    }

    pub(super) fn load_ledger(&self) -> Result<(), EngineError> {
        let stored = self.db.get_cf(self.meta(), LEDGER)?.unwrap_or_default();
        let mut accounts = self.reclaimer.accounts.lock();
        (accounts.ledger, accounts.stored) = (Ledger::from_records(&stored), stored);
        Ok(())
    }

    fn store_ledger(&self) -> Result<(), EngineError> {
        let mut accounts = self.reclaimer.accounts.lock();
        let records = accounts.ledger.to_records();
        if records == accounts.stored {
            return Ok(());
        }
        accounts.stored.clone_from(&records);
        drop(accounts);
        self.write(|batch| batch.put_cf(self.meta(), LEDGER, &records))
    }
}

/// Reclaiming.
impl Engine {
    /// Does one step of freeing the space of deleted data; call it about once a second. Blocks
    /// while it compacts. Returns at once if another step is running or the store has
    /// [finished](Engine::finish).
    pub fn reclaim(&self, disk: DiskSpace, now: Instant) -> Result<(), EngineError> {
        self.ingestion.limit_by(disk);
        let is_stopped = || self.reclaimer.stopped.load(Ordering::SeqCst);
        let progress = self.reclaimer.progress.try_lock().filter(|_| !is_stopped());
        let Some(mut progress) = progress else { return Ok(()) };
        self.reclaim_step(&mut progress, disk, now)
            .or_else(|error| if is_stopped() { Ok(()) } else { Err(error) })
    }

    fn reclaim_step(
        &self,
        progress: &mut Progress,
        disk: DiskSpace,
        now: Instant,
    ) -> Result<(), EngineError> {
        self.resume_compactions_that_fit(disk)?;
        self.settle_garbage(progress, now)?;
        self.delete_dropped_files()?;
        self.follow_horizons(&mut progress.expired)?;
        let is_over_limit = self.account_size_limits();
        let deleted = self.reclaimer.accounts.lock().ledger.total();
        let total = deleted.plus(progress.expired.ledger.total());
        metrics::gauge!("flotilla_storage_garbage_bytes").set(total.bytes as f64);
        let garbage = total.bytes.saturating_add(total.tombstones);
        let before = std::mem::replace(&mut progress.garbage, garbage);
        let is_growing = garbage.saturating_sub(before) > before / GROWTH_PARTS;
        let load = match self.is_busy(now) {
            _ if is_over_limit => Load::OverSizeLimit,
            _ if disk.is_full => Load::DiskFull,
            true => Load::Busy,
            false => Load::Idle,
        };
        if progress.plan.is_none() && !is_growing && now >= progress.planned_at + PLAN_INTERVAL {
            self.plan(progress, load, now)?;
        }
        let Some(plan) = &mut progress.plan else { return Ok(()) };
        let needed = plan.space_needed(COMPACTION_BUFFERS * self.write_buffer_bytes() as u64);
        if disk.free_bytes < needed {
            // Running out of space would stop RocksDB. A later plan may need less.
            flotilla_base::log_repeated!(
                warn,
                needed,
                free = disk.free_bytes,
                "no room to compact deleted data: delete more keys, or other files on the disk"
            );
            progress.allowance_bytes += plan.unpaid_bytes;
            progress.plan = None;
            return Ok(());
        }
        if plan.slices.pop_front().is_some_and(|slice| !self.compact(&slice)) {
            // The garbage stays in the ledger, for the next plan.
            progress.plan = None;
            return Ok(());
        }
        if plan.slices.is_empty() && !self.reclaimer.stopped.load(Ordering::SeqCst) {
            self.reclaimer.accounts.lock().ledger.subtract(&plan.entries);
            progress.expired.ledger.subtract(&progress.planned_expired);
            self.reclaimer.reclaimed_bytes.fetch_add(plan.garbage_bytes, Ordering::Relaxed);
            progress.plan = None;
        }
        Ok(())
    }

    /// Rows are accounted when they leave the write-behind buffer, so deletes and the last writes
    /// before a pause must not linger there. A steady stream of puts may: the buffer absorbs
    /// overwrites, and emptying it at every step would insert each hot row into RocksDB again.
    fn settle_garbage(&self, progress: &mut Progress, now: Instant) -> Result<(), EngineError> {
        let deleted = self.reclaimer.deleted.swap(false, Ordering::Relaxed);
        let paused = self.write_behind.bytes() == progress.buffered_bytes;
        if deleted || paused || now >= progress.settled_at + BUFFERED_MAX {
            progress.settled_at = now;
            self.settle_from(0)?;
        }
        progress.buffered_bytes = self.write_behind.bytes();
        Ok(())
    }

    fn plan(&self, progress: &mut Progress, load: Load, now: Instant) -> Result<(), EngineError> {
        let waited = now - std::mem::replace(&mut progress.planned_at, now);
        let earned = (waited.as_secs_f64() * ALLOWANCE_BYTES_PER_SECOND) as u64;
        progress.allowance_bytes = (progress.allowance_bytes + earned).min(ALLOWANCE_BYTES_MAX);
        self.store_ledger()?;
        let mut deleted = self.reclaimer.accounts.lock().ledger.notable();
        let mut expired = progress.expired.ledger.notable();
        let entries = merged(&deleted, &expired);
        if !entries.is_empty() {
            let planner = Planner {
                files: &self.files()?,
                size_of: &|range| self.size_of(range),
                load,
                allowance_bytes: progress.allowance_bytes,
                write_buffer_bytes: self.write_buffer_bytes() as u64,
            };
            progress.plan = planner.plan(&entries);
        }
        if let Some(plan) = &mut progress.plan {
            progress.allowance_bytes -= plan.unpaid_bytes;
            let is_covered = |(prefix, _): &Entry| {
                plan.entries.binary_search_by(|(covered, _)| covered.cmp(prefix)).is_ok()
            };
            deleted.retain(is_covered);
            expired.retain(is_covered);
            (plan.entries, progress.planned_expired) = (deleted, expired);
            if !progress.planned_expired.is_empty() {
                self.flush_horizons(&progress.expired)?;
                // A range compaction skips the files that others write meanwhile to the last
                // level. A compaction with an older horizon would leave expired strings in those.
                let is_stopped = || self.reclaimer.stopped.load(Ordering::SeqCst);
                self.horizons.wait_for_older_compactions(is_stopped);
            }
        } else if load != Load::Busy
            && (self.property("rocksdb.num-deletes-active-mem-table") >= FLUSH_TOMBSTONES
                || self.reclaimer.trimmed.load(Ordering::Relaxed))
            // One more file in level 0 brings its next compaction closer by a write buffer.
            && let Some(left) = progress.allowance_bytes.checked_sub(self.write_buffer_bytes() as u64)
        {
            progress.allowance_bytes = left;
            self.reclaimer.trimmed.store(false, Ordering::Relaxed);
            self.flush()?;
        }
        Ok(())
    }

    pub(super) fn files(&self) -> Result<Vec<File>, EngineError> {
        let files = self.db.live_files()?.into_iter();
        let files = files.filter(|file| file.column_family_name == DATA).map(|file| File {
            first: file.start_key.unwrap_or_default(),
            last: file.end_key.unwrap_or_default(),
            level: file.level,
            bytes: file.size as u64,
            entries: file.num_entries,
        });
        Ok(files.collect())
    }

    /// Flushes and compacts a range down to the last level, and returns whether that worked. A
    /// failure becomes RocksDB's background error, as for any other compaction.
    fn compact(&self, range: &Range<Vec<u8>>) -> bool {
        let errors = self.background_errors();
        if self.write_refusal().is_some() {
            return false;
        }
        let mut options = CompactOptions::default();
        options.set_exclusive_manual_compaction(false);
        // A file of tombstones can reach the last level by a move, which drops nothing.
        options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
        self.reclaimer.compacting.store(true, Ordering::Relaxed);
        self.db.compact_range_cf_opt(self.data(), Some(&range.start), Some(&range.end), &options);
        self.reclaimer.compacting.store(false, Ordering::Relaxed);
        metrics::counter!("flotilla_storage_reclaim_compactions_total").increment(1);
        self.background_errors() == errors
    }

    /// Deletes the files that lie within dropped tablets, which takes no free space. Files that a
    /// tablet shares with others are left to a compaction.
    fn delete_dropped_files(&self) -> Result<(), EngineError> {
        let mut due = self.reclaimer.accounts.lock().dropped.clone();
        if due.is_empty() {
            return Ok(());
        }
        // Deleting files ignores snapshots, and one from before the drop may be in use for a Raft
        // snapshot or a full sync. The property is 0 if there is no snapshot.
        let oldest = self.property("rocksdb.oldest-snapshot-sequence");
        due.retain(|(_, sequence)| oldest == 0 || oldest >= *sequence);
        if due.is_empty() {
            return Ok(());
        }
        // After a crash, no group may point to a tablet that lacks files.
        self.flush()?;
        for (tablet, _) in due {
            let prefix = tablet.key(&[]);
            let range = range_of(&prefix);
            let before = self.size_of(&range);
            self.db.delete_file_in_range_cf(self.data(), &range.start, &range.end)?;
            // The first range tombstone may have been in one of those files.
            self.write(|batch| batch.delete_range_cf(self.data(), &range.start, &range.end))?;
            let left = self.size_of(&range);
            self.reclaimer
                .reclaimed_bytes
                .fetch_add(before.saturating_sub(left), Ordering::Relaxed);
            let mut accounts = self.reclaimer.accounts.lock();
            accounts.dropped.retain(|(other, _)| *other != tablet);
            accounts.ledger.forget(&prefix);
            accounts.ledger.add(&prefix, left as i64, 0);
        }
        Ok(())
    }

    /// Estimated bytes of deleted data that [`Engine::reclaim`] has freed since the store was
    /// opened.
    pub fn reclaimed_bytes(&self) -> u64 {
        self.reclaimer.reclaimed_bytes.load(Ordering::Relaxed)
    }

    /// Whether the store has recently served enough rows for a compaction to be noticed.
    pub fn is_busy(&self, now: Instant) -> bool {
        let mut activity = self.reclaimer.activity.lock();
        let elapsed = now.saturating_duration_since(activity.at);
        if elapsed >= ACTIVITY_INTERVAL {
            let (hits, misses) = self.rows.hits_and_misses();
            let rows = hits + misses + self.reclaimer.rows_written.load(Ordering::Relaxed);
            let rate = rows.saturating_sub(activity.rows) as f64 / elapsed.as_secs_f64();
            *activity = Activity { rows, at: now, is_busy: rate >= BUSY_ROWS_PER_SECOND };
        }
        activity.is_busy
    }

    /// Whether compactions should run without pauses: an idle node is reclaiming space.
    pub(super) fn reclaims_while_idle(&self) -> bool {
        self.reclaimer.compacting.load(Ordering::Relaxed) && !self.is_busy(Instant::now())
    }

    /// Ends reclaiming for good. `cancel` must abort the running compaction, whose garbage stays in
    /// the ledger for the next start.
    pub(super) fn stop_reclaiming(&self, cancel: impl FnOnce()) {
        self.reclaimer.stopped.store(true, Ordering::SeqCst);
        if let Err(error) = self.store_ledger() {
            tracing::warn!(%error, "cannot store the estimate of deleted data");
        }
        cancel();
        drop(self.reclaimer.progress.lock());
    }
}

#[cfg(test)]
mod tests;
