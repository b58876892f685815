//! Decides which log files to free, and which live entries to copy out of them first.
//!
//! Groups share log files, so a group that writes little can pin many old files. Once the log
//! exceeds `storage.log_reclaim_bytes`, such groups are purged down to 1,000 entries and 1 MiB,
//! except for what a replica or peer is known to lack. What still pins old files is copied forward.
//!
//! The engine's own reclaim copies whatever has pinned old files for ten calls, whatever its size.
//! It therefore runs only while little is retained and a copy of the whole log would fit on the
//! disk. Otherwise files are freed from the front in steps, and each copy is measured first:
//! * It takes at most half of the free space.
//! * A log whose front moves, because a receiver reads it, frees its files by itself. Its entries
//!   are copied only out of files that hold almost nothing of such logs.
//! * A log that stands still is copied if that frees twice its size.
//!
//! Syncs of all groups wait during a copy, which is why the node first purges the groups that are
//! in the way.

use super::group_id;
use super::live::{Layout, locate};
use crate::log::LogConfig;
use crate::log::files::Engine;
use crate::log::writer::Shared;
use raft_engine::Result;
use raft_engine::internals::LogQueue;
use std::collections::BTreeMap;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::RwLock;

/// A log stands still once its front has not moved for this long after it was reported as being in
/// the way. The engine waits as long.
pub(super) const STILL_AFTER: Duration = Duration::from_secs(45);
/// Entries of moving logs are copied only if they are at most one part in this many of their files.
const SPARSE_PARTS: u64 = 16;
/// A step takes no further file once it has this many files' worth of entries to copy.
const STEP_FILES: u64 = 2;
/// Groups with entries in this oldest part of the files are reported as being in the way.
const REPORTED_PERCENT: u64 = 20;
/// Entries are copied only out of this oldest part of the files. Newer ones may soon be purged.
const COPIED_PERCENT: u64 = 70;
/// The space that a copy needs besides entries: in all, and for each group's vote and marks.
const COPY_OVERHEAD_BYTES: u64 = 64 << 10;
const GROUP_OVERHEAD_BYTES: u64 = 256;
/// The stage of the engine's rewrite after which it has copied entries, and freed no file yet.
const ONLY_COPY: u64 = 2;

/// Coordinates reclaiming with the dropping of groups. A dropped group leaves a tombstone, which
/// must be copied before its file is freed, or older copies of the group's entries would reappear.
pub(super) struct Drops {
    /// Shared while a group is dropped, and exclusive while a step frees files.
    pub(super) lock: Arc<RwLock<()>>,
    /// Whether the engine may have tombstones to copy.
    pub(super) has_tombstones: AtomicBool,
}

/// A group that has entries.
struct Log {
    layout: Layout,
    /// Since when it has been reported as being in the way, without a move of its front.
    reported_at: Option<Instant>,
    /// Whether that was less than [`STILL_AFTER`] ago, or never.
    is_moving: bool,
}

/// The oldest files, up to one of them.
#[derive(Clone, Copy)]
struct Prefix {
    last_file: u64,
    /// The size of the live entries in all these files.
    bytes: u64,
    /// Whether the last file has entries of moving logs.
    ends_moving: bool,
}

/// What the result of a scan of the oldest files depends on.
#[derive(PartialEq, Eq)]
struct Obstacles {
    last_file: u64,
    /// Each group with entries up to that file, its first index, and whether it moves.
    fronts: Vec<(u64, u64, bool)>,
    is_mostly_garbage: bool,
    room_log2: Option<u32>,
}

/// The rewrite queue when it was last found not to be worth compacting.
struct Measured {
    bytes: u64,
    entries: u64,
    room: u64,
}

/// Reclaims the files of one store, on its maintenance thread.
pub(super) struct Reclaimer<'a> {
    engine: &'a Engine,
    shared: &'a Shared,
    drops: &'a Drops,
    logs: BTreeMap<u64, Log>,
    /// Set by a scan that found nothing to free, which is not repeated until this changes.
    obstacles: Option<Obstacles>,
    measured: Option<Measured>,
}

impl<'a> Reclaimer<'a> {
    pub(super) fn new(engine: &'a Engine, shared: &'a Shared, drops: &'a Drops) -> Reclaimer<'a> {
        Reclaimer { engine, shared, drops, logs: BTreeMap::new(), obstacles: None, measured: None }
    }

    /// Whether the files exceed their limit. When disk space is scarce, any file is worth freeing.
    pub(super) fn is_due(&self) -> bool {
        let LogConfig { file_bytes, reclaim_bytes, .. } = self.shared.config;
        let scarce = self.shared.disk_scarce.load(Ordering::Relaxed);
        // Each of the engine's two queues has at least one file.
        self.used_bytes() > file_bytes + if scarce { file_bytes } else { reclaim_bytes }
    }

    /// Frees what it can, on a disk with `free_bytes`.
    pub(super) fn run(&mut self, free_bytes: u64, now: Instant) {
        let room = free_bytes / 2;
        if self.kept_bytes() <= self.shared.config.file_bytes && self.used_bytes() <= room {
            *self = Reclaimer::new(self.engine, self.shared, self.drops);
            let (first, active) = self.engine.file_span(LogQueue::Append);
            if first < active {
                self.drops.has_tombstones.store(false, Ordering::SeqCst);
            }
            return reclaim(self.engine, self.shared);
        }
        // A failed write makes the engine panic here, which ends a server but not an embedded node.
        match catch_unwind(AssertUnwindSafe(|| self.step(room, now))) {
            Ok(Ok(())) => {}
            Ok(Err(error)) => report_failure(self.shared, &error),
            Err(_) => tracing::warn!("log files could not be reclaimed: the log engine failed"),
        }
    }

    fn used_bytes(&self) -> u64 {
        self.engine.get_used_size() as u64
    }

    fn kept_bytes(&self) -> u64 {
        self.shared.kept_bytes.load(Ordering::Relaxed)
    }

    fn step(&mut self, room: u64, now: Instant) -> Result<()> {
        // Read first: what is written from now on goes to the active file or a later one.
        let (first, active) = self.engine.file_span(LogQueue::Append);
        let after_oldest = |percent| first + (active - first + 1) * percent / 100;
        let groups = self.engine.raft_groups();
        self.observe(&groups, now)?;
        let overhead = COPY_OVERHEAD_BYTES + GROUP_OVERHEAD_BYTES * groups.len() as u64;
        let Some(room) = room.checked_sub(overhead) else {
            self.report(after_oldest(REPORTED_PERCENT).max(first + 1), now);
            self.free_files(false);
            return Ok(());
        };
        let files = first..(after_oldest(COPIED_PERCENT) + 1).min(active);
        let (copy, obstacle) = match &self.obstacles {
            Some(known) if *known == self.obstacles_upto(known.last_file, room) => {
                (None, Some(known.last_file))
            }
            _ => self.scan(files, room)?,
        };
        self.obstacles =
            obstacle.filter(|_| copy.is_none()).map(|file| self.obstacles_upto(file, room));
        self.report(after_oldest(REPORTED_PERCENT).max(obstacle.map_or(0, |file| file + 1)), now);
        let Some(Prefix { last_file, bytes, .. }) = copy else { return self.compact_copies(room) };
        self.engine.purge_manager().must_rewrite_append_queue(Some(last_file), Some(ONLY_COPY));
        self.free_files(true);
        self.observe_copy(last_file)?;
        self.compact_copies(room - bytes)
    }

    /// Updates what is known of each group's log.
    fn observe(&mut self, groups: &[u64], now: Instant) -> Result<()> {
        let mut logs = BTreeMap::new();
        for &group in groups {
            let Some(entries) = self.entries(group) else { continue };
            let known = self.logs.get(&group).filter(|it| it.layout.copied.start == entries.start);
            let layout = match known.and_then(|log| log.layout.extended(&entries)) {
                Some(layout) => layout,
                None => Layout::find(self.engine, group, entries)?,
            };
            let reported_at = known.and_then(|log| log.reported_at);
            let is_moving = reported_at.is_none_or(|at| now < at + STILL_AFTER);
            logs.insert(group, Log { layout, reported_at, is_moving });
        }
        self.logs = logs;
        Ok(())
    }

    /// Updates the logs whose entries were copied out of the files up to `upto`.
    fn observe_copy(&mut self, upto: u64) -> Result<()> {
        for (&group, Log { layout, .. }) in &mut self.logs {
            if layout.front_file.is_some_and(|file| file <= upto) {
                let entries = layout.copied.start..layout.appended.end;
                *layout = Layout::find(self.engine, group, entries)?;
            }
        }
        Ok(())
    }

    fn entries(&self, group: u64) -> Option<Range<u64>> {
        Some(self.engine.first_index(group)?..self.engine.last_index(group)? + 1)
    }

    /// Reports the groups with entries in the rewrite queue, or in a file before `end`.
    fn report(&mut self, end: u64, now: Instant) {
        let mut reported = Vec::new();
        for (&group, log) in &mut self.logs {
            let Layout { copied, front_file, .. } = &log.layout;
            let is_in_the_way = !copied.is_empty() || front_file.is_some_and(|file| file < end);
            log.reported_at = is_in_the_way.then(|| log.reported_at.unwrap_or(now));
            reported.extend(group_id(group).filter(|_| is_in_the_way));
        }
        *self.shared.pinning_groups.lock() = reported;
    }

    /// Whether copying all retained entries would free twice their size.
    fn is_mostly_garbage(&self) -> bool {
        self.used_bytes() / 2 > self.kept_bytes()
    }

    fn obstacles_upto(&self, last_file: u64, room: u64) -> Obstacles {
        let is_before = |log: &Log| log.layout.front_file.is_some_and(|file| file <= last_file);
        let logs = self.logs.iter().filter(|(_, log)| is_before(log));
        Obstacles {
            last_file,
            fronts: logs.map(|(id, log)| (*id, log.layout.copied.start, log.is_moving)).collect(),
            is_mostly_garbage: self.is_mostly_garbage(),
            room_log2: room.checked_ilog2(),
        }
    }

    /// Measures the live entries in `files`, oldest file first. Returns the files to copy them
    /// out of, if any, and the file up to which entries are in the way of freeing more, if any.
    fn scan(&self, files: Range<u64>, room: u64) -> Result<(Option<Prefix>, Option<u64>)> {
        let file_bytes = self.shared.config.file_bytes;
        // The entries that have not been measured, by the file in which they begin.
        let mut unread: BTreeMap<u64, Vec<(u64, Range<u64>, bool)>> = BTreeMap::new();
        for (&group, Log { layout, is_moving, .. }) in &self.logs {
            if let Some(file) = layout.front_file {
                let begins = unread.entry(file.max(files.start)).or_default();
                begins.push((group, layout.appended.clone(), *is_moving));
            }
        }
        let mut measured: Vec<Prefix> = Vec::new();
        let (mut total, mut obstacle) = (0, None);
        'files: for file in files {
            let mut moving = 0;
            for (group, entries, is_moving) in unread.remove(&file).unwrap_or_default() {
                for index in entries.clone() {
                    let Some(entry) = locate(self.engine, group, index)? else { continue };
                    if entry.file.number > file {
                        let rest = (group, index..entries.end, is_moving);
                        unread.entry(entry.file.number).or_default().push(rest);
                        break;
                    }
                    total += entry.bytes;
                    moving += if is_moving { entry.bytes } else { 0 };
                    if moving > file_bytes / SPARSE_PARTS {
                        // The file before is sparse only because a receiver has read most of it.
                        measured.pop_if(|before| before.ends_moving);
                    } else if total <= room {
                        continue;
                    }
                    obstacle = Some(file);
                    break 'files;
                }
            }
            measured.push(Prefix { last_file: file, bytes: total, ends_moving: moving > 0 });
            if total >= STEP_FILES * file_bytes {
                obstacle = Some(file);
                break;
            }
        }
        let gains = (1_u64..).zip(&measured).filter_map(|(count, prefix)| {
            Some(((count * file_bytes).checked_sub(2 * prefix.bytes)?, *prefix))
        });
        let copy = match self.is_mostly_garbage() {
            // The gain may lie beyond this step.
            true => measured.last().copied(),
            false => gains.max_by_key(|(gain, _)| *gain).map(|(_, prefix)| prefix),
        };
        let in_vain = measured.last().filter(|_| copy.is_none());
        Ok((copy, obstacle.or(in_vain.map(|prefix| prefix.last_file))))
    }

    /// Frees the files before the oldest live entry or value. It writes only tombstones.
    fn free_files(&self, may_write: bool) {
        // While a group is dropped, the files wait for the next step.
        let Ok(_no_drops) = self.drops.lock.try_write() else { return };
        if may_write || !self.drops.has_tombstones.load(Ordering::SeqCst) {
            self.drops.has_tombstones.store(false, Ordering::SeqCst);
            // There is no file 0. A write that the engine has not indexed yet is safe too: there
            // is one writer, so that write is in the active file.
            self.engine.purge_manager().must_rewrite_append_queue(Some(0), None);
        }
    }

    /// The size of the rewrite queue without its active file.
    fn copies_bytes(&self) -> u64 {
        let (first, active) = self.engine.file_span(LogQueue::Rewrite);
        (active - first) * self.shared.config.file_bytes
    }

    /// Compacts the rewrite queue, which copies all its live entries, by the same rules.
    fn compact_copies(&mut self, room: u64) -> Result<()> {
        let bytes = self.copies_bytes();
        let counts = self.logs.values().map(|log| log.layout.copied.end - log.layout.copied.start);
        let entries: u64 = counts.sum();
        // Measuring reads the entries, so it is repeated only after a large change.
        let is_as_before = self.measured.as_ref().is_some_and(|before| {
            bytes < 2 * before.bytes && entries > before.entries / 2 && room / 2 <= before.room
        });
        if bytes == 0 || is_as_before {
            return Ok(());
        }
        self.measured = Some(Measured { bytes, entries, room });
        let (mut total, mut moving) = (0, 0);
        for (&group, log) in &self.logs {
            for index in log.layout.copied.clone() {
                let size = locate(self.engine, group, index)?.map_or(0, |entry| entry.bytes);
                total += size;
                moving += if log.is_moving { size } else { 0 };
                if total > room.min(bytes / 2) || moving > bytes / SPARSE_PARTS {
                    return Ok(());
                }
            }
        }
        self.measured = None;
        self.engine.purge_manager().must_rewrite_rewrite_queue();
        Ok(())
    }
}

/// Runs the engine's own reclaim.
pub(super) fn reclaim(engine: &Engine, shared: &Shared) {
    match engine.purge_expired_files() {
        Ok(groups) => {
            if !groups.is_empty() {
                tracing::debug!(?groups, "groups hold old log files");
            }
            *shared.pinning_groups.lock() = groups.into_iter().filter_map(group_id).collect();
        }
        Err(error) => report_failure(shared, &error),
    }
}

fn report_failure(shared: &Shared, error: &raft_engine::Error) {
    shared.note_error(error);
    tracing::warn!(%error, "log files could not be reclaimed");
}
