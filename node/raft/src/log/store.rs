//! The node's log store: the log engine, its writer thread and its maintenance thread.

mod live;
mod reclaim;

use super::files::{Engine, Files};
use super::format::{FileId, Queue};
use super::group::GroupLog;
use super::mark::{Durable, FilePosition, HighWaterMark};
use super::spares::{SPARE, files_named};
use super::writer::{self, Shared};
use super::{LogConfig, LogError, check};
use flotilla_topology::ids::GroupId;
use parking_lot::{Condvar, Mutex};
use raft_engine::{ReadableSize, RecoveryMode};
use reclaim::{Drops, Reclaimer};
use rustix::fs::Advice;
use std::collections::HashMap;
use std::fs::{File, TryLockError};
use std::io;
use std::num::NonZeroU64;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// How often the tails of idle groups are evicted.
const SWEEP_EVERY: Duration = Duration::from_secs(1);

/// How often obsolete files are reclaimed.
const RECLAIM_EVERY: Duration = Duration::from_secs(5);
/// Deletions per reclaim that pause first, 5 s in all. After that, freeing space is more urgent.
const PACED_DELETIONS_MAX: u32 = 50;

/// The zeros of a new file are written back in pieces, with pauses. Otherwise the kernel would
/// write them all at once, half a minute after the start, and stall every sync on that disk.
const ZEROS_PIECE: u64 = 1 << 20;
const ZEROS_PAUSE: Duration = Duration::from_millis(20);
/// The file that the engine locks while it has the directory.
const LOCK: &str = "LOCK";
/// How long opening waits for another process to unlock the directory, and the polling interval.
const LOCKED_MAX: Duration = Duration::from_secs(5);
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The logs of all groups of this process. Dropping the store writes and syncs all queued work.
pub struct LogStore {
    engine: Arc<Engine>,
    files: Arc<Files>,
    shared: Arc<Shared>,
    groups: Arc<Mutex<HashMap<GroupId, GroupLog>>>,
    drops: Arc<Drops>,
    writer: Option<JoinHandle<()>>,
    maintenance: Option<JoinHandle<()>>,
    stop: Arc<(Mutex<bool>, Condvar)>,
    /// Total size of the files when the store was opened.
    opened_bytes: u64,
    opened_end: FilePosition,
}

impl LogStore {
    /// Opens the store in `dir`, creating it if needed, and recovers it. Blocks.
    pub fn open(dir: &Path, config: &LogConfig) -> Result<Arc<LogStore>, LogError> {
        LogStore::open_with(dir, None, config)
    }

    /// Like [`LogStore::open`], with a high-water mark in the file `mark` that detects the loss of
    /// any synced write. The file belongs outside `dir`, so that it outlasts the loss of that
    /// directory.
    pub fn open_marked(
        dir: &Path,
        mark: &Path,
        config: &LogConfig,
    ) -> Result<Arc<LogStore>, LogError> {
        LogStore::open_with(dir, Some(mark), config)
    }

    fn open_with(
        dir: &Path,
        mark: Option<&Path>,
        config: &LogConfig,
    ) -> Result<Arc<LogStore>, LogError> {
        config.validate().map_err(LogError::Config)?;
        let io_error = |source| LogError::Io { dir: dir.display().to_string(), source };
        std::fs::create_dir_all(dir).map_err(io_error)?;
        wait_until_free(&dir.join(LOCK), LOCKED_MAX).map_err(io_error)?;
        let (engine, files, opened_end) = open_engine(dir, mark, config)?;
        let is_new = opened_end == FilePosition::default();
        prepare_spares(dir, &files, is_new, config).map_err(io_error)?;
        let opened_bytes = engine.get_used_size() as u64;
        let shared = Arc::new(Shared::new(dir, config.clone()));
        let groups: Arc<Mutex<HashMap<GroupId, GroupLog>>> = Arc::default();
        let drops = Arc::new(Drops { lock: Arc::default(), has_tombstones: (!is_new).into() });
        let stop = Arc::new((Mutex::new(false), Condvar::new()));
        let spawn = |name: &str, body: Box<dyn FnOnce() + Send>| {
            std::thread::Builder::new().name(name.to_owned()).spawn(body).map_err(io_error)
        };
        let writer = {
            let (engine, shared) = (engine.clone(), shared.clone());
            spawn("flotilla-log", Box::new(move || writer::run(&engine, &shared)))?
        };
        let maintenance = {
            let (engine, shared) = (engine.clone(), shared.clone());
            let (groups, drops, stop) = (groups.clone(), drops.clone(), stop.clone());
            let (dir, files) = (dir.to_owned(), files.clone());
            let body = move || {
                if is_new && let Err(error) = write_zeros_back(&dir, &stop) {
                    tracing::debug!(%error, "cannot flush new log files; leaving writeback to the kernel");
                }
                maintenance(&engine, &files, &shared, &groups, &drops, &stop);
            };
            spawn("flotilla-upkeep", Box::new(body))?
        };
        let (writer, maintenance) = (Some(writer), Some(maintenance));
        Ok(Arc::new(LogStore {
            engine,
            files,
            shared,
            groups,
            drops,
            writer,
            maintenance,
            stop,
            opened_bytes,
            opened_end,
        }))
    }

    /// Deletes the files before a gap in the numbering, which the engine ignores. Earlier releases
    /// left them behind when they were killed. A missing file makes a gap too, so call this only
    /// after each group's log has passed [`GroupLog::check_against`].
    pub fn delete_orphans(&self) -> io::Result<()> {
        for queue in Queue::BOTH {
            let files = queue.files(&self.shared.dir)?;
            let is_gap = |pair: &[FileId]| pair[0].number + 1 != pair[1].number;
            let orphans = files.windows(2).rposition(is_gap).map_or(0, |gap| gap + 1);
            for path in files[..orphans].iter().map(|file| file.path(&self.shared.dir)) {
                tracing::info!(file = %path.display(), "deleting an obsolete log file");
                std::fs::remove_file(path)?;
            }
        }
        Ok(())
    }

    /// Where the log ended when it was opened.
    pub fn opened_end(&self) -> FilePosition {
        self.opened_end
    }

    /// How far the log is known to be durable. It stays at its start without a high-water mark.
    pub fn durable_end(&self) -> FilePosition {
        let mark = self.files.mark.as_ref();
        mark.map(|mark| mark.durable().of(Queue::Append)).unwrap_or_default()
    }

    /// The first damage that a read of the files has met.
    pub fn damage(&self) -> Option<&str> {
        self.shared.damage.get().map(String::as_str)
    }

    /// While disk space is scarce, files are reclaimed as early as possible and none is kept for
    /// reuse.
    pub fn set_disk_scarce(&self, scarce: bool) {
        self.shared.disk_scarce.store(scarce, Ordering::Relaxed);
    }

    /// Whether an append that finds the disk full waits for space instead of failing. Turn it off
    /// before the store is dropped, which waits for all appends.
    pub fn wait_for_space(&self, waits: bool) {
        self.files.waits_for_space.store(waits, Ordering::Relaxed);
    }

    /// Whether the log has more files than the two that are being written.
    pub fn can_shrink(&self) -> bool {
        self.engine.get_used_size() as u64 > 2 * self.shared.config.file_bytes
    }

    /// Runs flush callbacks on `runtime`, in order, instead of on the writer's thread. The runtime
    /// is then woken once per sync rather than once per group. Call it before the first append.
    pub fn call_back_on(&self, runtime: &tokio::runtime::Handle) {
        let (batches, mut synced) = tokio::sync::mpsc::unbounded_channel();
        *self.shared.callbacks.lock() = Some(batches);
        runtime.spawn(async move {
            while let Some(batch) = synced.recv().await {
                batch.into_iter().for_each(|flushed| flushed());
            }
        });
    }

    /// Makes a failed write call `report` instead of aborting the process. Nothing is written or
    /// confirmed afterwards, so the caller must stop every group and drop the store.
    pub fn on_failure(&self, report: impl Fn(&str) + Send + Sync + 'static) {
        self.shared.on_failure.get_or_init(|| Box::new(report));
    }

    /// The stored log of a group, or an empty one.
    pub fn group(&self, group: GroupId) -> Result<GroupLog, LogError> {
        let mut groups = self.groups.lock();
        if let Some(log) = groups.get(&group) {
            return Ok(log.clone());
        }
        let log = GroupLog::recover(group, &self.engine, self.shared.clone())?;
        groups.insert(group, log.clone());
        Ok(log)
    }

    /// Groups that have anything in this store.
    pub fn stored_groups(&self) -> Vec<GroupId> {
        let ids = self.engine.raft_groups();
        ids.into_iter().filter_map(group_id).collect()
    }

    /// Deletes all of a group: entries, vote, positions. Returns when that is durable. The group
    /// must have been stopped.
    pub async fn drop_group(&self, group: GroupId) -> Result<(), LogError> {
        let log = self.group(group)?;
        let (sender, receiver) = tokio::sync::oneshot::channel();
        // Do not wait for the pauses of a reclaim that holds the lock.
        self.files.pace_deletions(0);
        let (dropping, drops) = (self.drops.lock.clone().read_owned().await, self.drops.clone());
        log.drop_group(Box::new(move || {
            drops.has_tombstones.store(true, Ordering::SeqCst);
            drop(dropping);
            let _ = sender.send(());
        }));
        let _ = receiver.await;
        self.groups.lock().remove(&group);
        Ok(())
    }

    /// Takes the groups whose entries kept old files from being reclaimed since the last call.
    /// Unless they are purged within about 45 s, those entries may be copied forward, with an
    /// extra sync for every 128 KiB or so.
    pub fn take_in_the_way(&self) -> Vec<GroupId> {
        std::mem::take(&mut *self.shared.pinning_groups.lock())
    }

    /// Sets the bytes of entries that all groups retain for lagging replicas and clusters. `former`
    /// means that entries from before the store was opened are retained too; their size is unknown,
    /// so the store's whole size at that time counts. While they are more than one file, files
    /// are freed from the front, and entries are copied only if that frees much more.
    pub fn set_kept(&self, bytes: u64, former: bool) {
        let former = if former { self.opened_bytes } else { 0 };
        self.shared.kept_bytes.store(bytes + former, Ordering::Relaxed);
    }

    /// Syncs since the store was opened.
    pub fn syncs(&self) -> u64 {
        self.shared.syncs.load(Ordering::Relaxed)
    }

    /// The recent syncs that were slow.
    #[doc(hidden)]
    pub fn slow_syncs(&self) -> &flotilla_base::waits::Waits {
        &self.shared.waits
    }

    /// The microseconds of the slowest sync since the last call.
    #[doc(hidden)]
    pub fn take_slowest_sync(&self) -> u64 {
        self.shared.slowest_sync_us.swap(0, Ordering::Relaxed)
    }

    /// Bytes of recent entries in memory.
    pub fn tail_bytes(&self) -> usize {
        self.shared.tail_bytes.load(Ordering::Relaxed)
    }

    /// Bytes of log files in use.
    pub fn disk_bytes(&self) -> usize {
        self.engine.get_used_size()
    }
}

impl Drop for LogStore {
    fn drop(&mut self) {
        self.shared.close();
        *self.stop.0.lock() = true;
        self.stop.1.notify_all();
        self.files.pace_deletions(0);
        for thread in [self.writer.take(), self.maintenance.take()].into_iter().flatten() {
            let _ = thread.join();
        }
    }
}

/// Waits until the directory's lock is free. Its owner may be about to exit. A child of the owner
/// also holds the lock from `fork` to `exec`, even if the store was closed meanwhile.
fn wait_until_free(lock: &Path, timeout: Duration) -> io::Result<()> {
    let file = File::options().create(true).truncate(false).write(true).open(lock)?;
    let deadline = Instant::now() + timeout;
    loop {
        match file.try_lock() {
            // Closing the file is not enough: a child may have inherited it.
            Ok(()) => return file.unlock(),
            Err(TryLockError::Error(error)) => return Err(error),
            Err(TryLockError::WouldBlock) if Instant::now() < deadline => {
                std::thread::sleep(LOCK_POLL_INTERVAL);
            }
            Err(TryLockError::WouldBlock) => {
                return Err(io::Error::other("another process uses it: stop that one first"));
            }
        }
    }
}

/// Checks the newest files, and lets the engine recover. Also returns where the log ended.
fn open_engine(
    dir: &Path,
    mark: Option<&Path>,
    config: &LogConfig,
) -> Result<(Arc<Engine>, Arc<Files>, FilePosition), LogError> {
    let io_error = |source| LogError::Io { dir: dir.display().to_string(), source };
    let marked = mark.map(Durable::read).transpose().map_err(io_error)?.flatten();
    let durable = marked.unwrap_or_default();
    let end = check::newest(dir, Queue::Append, durable)?;
    let copied = check::newest(dir, Queue::Rewrite, durable)?;
    if marked.is_some() && copied.offset > 0 {
        // Several batches may be torn here, and the engine verifies the entries of the last only.
        let path = FileId { queue: Queue::Rewrite, number: copied.file }.path(dir);
        let file = File::options().write(true).open(path).map_err(io_error)?;
        file.set_len(copied.offset).map_err(io_error)?;
    }
    let resumed = durable.resumed(end, config.file_bytes);
    let mark = mark.map(|path| HighWaterMark::open(path, resumed)).transpose().map_err(io_error)?;
    let files = Arc::new(Files::new(mark));
    // The engine would delete the files that it kept for reuse in earlier releases.
    files.spares.adopt(dir).map_err(io_error)?;
    if end == FilePosition::default() {
        // Numbering starts again, so the batches in a spare file could be valid a second time.
        files.spares.limit(0).map_err(io_error)?;
    }
    let opened = Engine::open_with_file_system(engine_config(dir, config), files.clone());
    let engine = opened.map_err(|error| match (check::all(dir, durable), error) {
        (Err(found), _) => found,
        (_, raft_engine::Error::Corruption(reason)) => check::corrupt(dir, reason),
        (_, error) => io_error(io::Error::other(error)),
    })?;
    // The mark may name the first files as soon as they are written to.
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(io_error)?;
    Ok((Arc::new(engine), files, end))
}

/// Only a new store fills files with zeros. A restarted node has its groups waiting, and writing or
/// deleting a file holds up syncs on its disk: 25 to 50 ms each where it was measured.
fn prepare_spares(dir: &Path, files: &Files, is_new: bool, config: &LogConfig) -> io::Result<()> {
    if config.prefill_bytes == 0 {
        files.spares.limit(0)?;
    } else if is_new {
        let count = config.prefill_bytes / config.file_bytes * 3 / 2;
        files.spares.prefill(dir, count.min(spares_max(config) as u64), config.file_bytes);
    }
    files.spares.limit(spares_max(config))
}

/// Enough for the log to grow back to the size at which it is reclaimed.
fn spares_max(config: &LogConfig) -> usize {
    usize::try_from(config.reclaim_bytes / config.file_bytes).unwrap_or(usize::MAX)
}

fn engine_config(dir: &Path, config: &LogConfig) -> raft_engine::Config {
    let rewrite_bytes = (config.reclaim_bytes / 10).max(config.file_bytes);
    raft_engine::Config {
        dir: dir.display().to_string(),
        // `check` has made sure that what this drops is a write that a crash cut off.
        recovery_mode: RecoveryMode::TolerateTailCorruption,
        batch_compression_threshold: ReadableSize(0), // measured: costs more than it saves
        target_file_size: ReadableSize(config.file_bytes),
        // The engine reclaims whenever it is asked to: `Reclaimer` decides.
        purge_threshold: ReadableSize(config.file_bytes),
        purge_rewrite_threshold: Some(ReadableSize(rewrite_bytes)),
        enable_log_recycle: false, // see `spares`
        recovery_threads: 2,
        ..raft_engine::Config::default()
    }
}

/// Waits up to `within` for the store to close, and returns whether it has.
fn stopped(stop: &(Mutex<bool>, Condvar), within: Duration) -> bool {
    let mut stopped = stop.0.lock();
    if !*stopped {
        stop.1.wait_for(&mut stopped, within);
    }
    *stopped
}

/// Makes the kernel write back the zeros of the spare files.
fn write_zeros_back(dir: &Path, stop: &(Mutex<bool>, Condvar)) -> io::Result<()> {
    for path in files_named(dir, SPARE)? {
        let file = File::open(&path)?;
        for piece in 0..file.metadata()?.len().div_ceil(ZEROS_PIECE) {
            // Starts the writeback of dirty pages without waiting for it.
            let (from, len) = (piece * ZEROS_PIECE, NonZeroU64::new(ZEROS_PIECE));
            rustix::fs::fadvise(&file, from, len, Advice::DontNeed)?;
            if stopped(stop, ZEROS_PAUSE) {
                return Ok(());
            }
        }
    }
    Ok(())
}

fn maintenance(
    engine: &Engine,
    files: &Files,
    shared: &Shared,
    groups: &Mutex<HashMap<GroupId, GroupLog>>,
    drops: &Drops,
    stop: &(Mutex<bool>, Condvar),
) {
    let (mut reclaimer, mut reclaimed) = (Reclaimer::new(engine, shared, drops), Instant::now());
    loop {
        let is_last = stopped(stop, SWEEP_EVERY);
        files.mark.iter().for_each(|mark| mark.sync());
        if is_last {
            return;
        }
        let scarce = shared.disk_scarce.load(Ordering::Relaxed);
        if let Err(error) = files.spares.limit(if scarce { 0 } else { spares_max(&shared.config) })
        {
            tracing::warn!(%error, "cannot delete a spare log file");
        }
        let logs: Vec<GroupLog> = groups.lock().values().cloned().collect();
        for log in &logs {
            log.inner.sweep();
        }
        let tail_bytes = shared.tail_bytes.load(Ordering::Relaxed);
        metrics::gauge!("flotilla_log_tail_bytes").set(tail_bytes as f64);
        metrics::gauge!("flotilla_log_disk_bytes").set(engine.get_used_size() as f64);
        if reclaimed.elapsed() >= RECLAIM_EVERY && reclaimer.is_due() {
            files.pace_deletions(PACED_DELETIONS_MAX);
            reclaimer.run(free_bytes(&shared.dir), Instant::now());
            reclaimed = Instant::now();
        }
    }
}

/// The free bytes on the disk of `dir`. If they are unknown, they limit nothing.
fn free_bytes(dir: &Path) -> u64 {
    rustix::fs::statvfs(dir).map_or(u64::MAX, |stat| stat.f_bavail.saturating_mul(stat.f_frsize))
}

fn group_id(id: u64) -> Option<GroupId> {
    u32::try_from(id).ok().map(GroupId)
}

#[cfg(test)]
mod damage_tests;
#[cfg(test)]
mod reclaim_tests;
#[cfg(test)]
mod tests;
