//! The node's log store: the log engine, its writer thread and its maintenance thread.

use super::files::{Engine, Files};
use super::group::GroupLog;
use super::writer::{self, Shared};
use super::{LogConfig, LogError};
use flotilla_topology::ids::GroupId;
use parking_lot::{Condvar, Mutex};
use raft_engine::{ReadableSize, RecoveryMode};
use rustix::fs::Advice;
use std::collections::HashMap;
use std::fs::{File, TryLockError};
use std::io;
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// How often idle tails are given up.
const SWEEP_EVERY: Duration = Duration::from_secs(1);

/// How often files that nobody needs are reclaimed.
const RECLAIM_EVERY: Duration = Duration::from_secs(5);
/// So many of them are deleted with pauses each time, 5 s in all; then it is more urgent to have the room.
const PACED_DELETIONS_MAX: u32 = 50;

/// The zeros of a new file are handed to the disk in pieces, with pauses: all of them at once would hold up
/// every sync on that disk, half a minute after the start, when the kernel finds them.
const ZEROS_PIECE: u64 = 1 << 20;
const ZEROS_PAUSE: Duration = Duration::from_millis(20);
/// The file that the engine locks while it has the directory.
const LOCK: &str = "LOCK";
/// How long the directory may still be another's when it is opened, and how often that is looked at.
const LOCKED_MAX: Duration = Duration::from_secs(5);
const LOCKED_LOOK: Duration = Duration::from_millis(2);
/// How the engine ends the names of files that hold entries, and of those that it has not begun to use.
const USED: &str = "raftlog";
const UNUSED: &str = "raftlog.reserved";

/// The logs of all groups of this process. Dropping it writes and syncs what waits.
pub struct LogStore {
    engine: Arc<Engine>,
    files: Arc<Files>,
    shared: Arc<Shared>,
    groups: Arc<Mutex<HashMap<GroupId, GroupLog>>>,
    writer: Option<JoinHandle<()>>,
    upkeep: Option<JoinHandle<()>>,
    stop: Arc<(Mutex<bool>, Condvar)>,
    /// Bytes of files when it was opened.
    opened_bytes: u64,
}

impl LogStore {
    /// Opens the store in `dir`, creating it if needed, and recovers it. Blocks.
    pub fn open(dir: &Path, config: &LogConfig) -> Result<Arc<LogStore>, LogError> {
        config.validate().map_err(LogError::Config)?;
        let io_error = |source| LogError::Io { dir: dir.display().to_string(), source };
        std::fs::create_dir_all(dir).map_err(io_error)?;
        wait_until_free(&dir.join(LOCK), LOCKED_MAX).map_err(io_error)?;
        let is_new = files_named(dir, USED).map_err(io_error)?.is_empty();
        let prefill_bytes = match is_new || config.prefill_bytes == 0 {
            true => config.prefill_bytes,
            false => prefill_as_it_is(dir, config).map_err(io_error)?,
        };
        let config = &LogConfig { prefill_bytes, ..config.clone() };
        let files = Arc::<Files>::default();
        let engine = Engine::open_with_file_system(engine_config(dir, config), files.clone())
            .map_err(|error| io_error(io::Error::other(error)))?;
        let engine = Arc::new(engine);
        let opened_bytes = engine.get_used_size() as u64;
        let shared = Arc::new(Shared::new(config.clone()));
        let groups: Arc<Mutex<HashMap<GroupId, GroupLog>>> = Arc::default();
        let stop = Arc::new((Mutex::new(false), Condvar::new()));
        let spawn = |name: &str, body: Box<dyn FnOnce() + Send>| {
            std::thread::Builder::new().name(name.to_owned()).spawn(body).map_err(io_error)
        };
        let writer = {
            let (engine, shared) = (engine.clone(), shared.clone());
            spawn("flotilla-log", Box::new(move || writer::run(&engine, &shared)))?
        };
        let upkeep = {
            let (engine, shared) = (engine.clone(), shared.clone());
            let (groups, stop) = (groups.clone(), stop.clone());
            let (dir, files) = (dir.to_owned(), files.clone());
            let body = move || {
                if is_new && let Err(error) = write_zeros_back(&dir, &stop) {
                    tracing::debug!(%error, "cannot flush new log files; leaving writeback to the kernel");
                }
                upkeep(&engine, &files, &shared, &groups, &stop);
            };
            spawn("flotilla-upkeep", Box::new(body))?
        };
        let (writer, upkeep) = (Some(writer), Some(upkeep));
        Ok(Arc::new(LogStore { engine, files, shared, groups, writer, upkeep, stop, opened_bytes }))
    }

    /// Has callbacks run on a runtime from now on, in their order, and not on the writer's thread: to be said before
    /// anything is appended. The runtime is then woken once for a sync, and not once for each of its groups.
    pub fn call_back_on(&self, runtime: &tokio::runtime::Handle) {
        let (batches, mut synced) = tokio::sync::mpsc::unbounded_channel();
        *self.shared.callbacks.lock() = Some(batches);
        runtime.spawn(async move {
            while let Some(batch) = synced.recv().await {
                batch.into_iter().for_each(|flushed| flushed());
            }
        });
    }

    /// The log of a group: what is there of it, or an empty one.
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
        let (tell, told) = tokio::sync::oneshot::channel();
        log.forget(Box::new(move || {
            let _ = tell.send(());
        }));
        let _ = told.await;
        self.groups.lock().remove(&group);
        Ok(())
    }

    /// Groups whose entries alone keep old files from being reclaimed, as was found since this was last asked. If
    /// they are not purged within some 45 s their entries are copied forward, all at once, however many: with a sync
    /// for every 128 KiB or so, beside the logs' own.
    pub fn take_in_the_way(&self) -> Vec<GroupId> {
        std::mem::take(&mut *self.shared.in_the_way.lock())
    }

    /// So many bytes of entries are kept on purpose, of all groups: for replicas and clusters that lag. The size of
    /// `former` ones, from before the store was opened, is not known: with them all that it held then counts. Files
    /// are not reclaimed while they hold little else: that would copy what is kept, and free nothing.
    pub fn set_kept(&self, bytes: u64, former: bool) {
        let former = if former { self.opened_bytes } else { 0 };
        self.shared.kept_bytes.store(bytes + former, Ordering::Relaxed);
    }

    /// Syncs since the store was opened.
    pub fn syncs(&self) -> u64 {
        self.shared.syncs.load(Ordering::Relaxed)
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
        for thread in [self.writer.take(), self.upkeep.take()].into_iter().flatten() {
            let _ = thread.join();
        }
    }
}

/// Waits until nobody holds the lock of a directory. Who had it may be about to end; and a child that it
/// started holds the lock with it from `fork` to `exec`, also when it has closed the store meanwhile.
fn wait_until_free(lock: &Path, patience: Duration) -> io::Result<()> {
    let file = File::options().create(true).truncate(false).write(true).open(lock)?;
    let deadline = Instant::now() + patience;
    loop {
        match file.try_lock() {
            // Not by closing the file: a child may have it, too.
            Ok(()) => return file.unlock(),
            Err(TryLockError::Error(error)) => return Err(error),
            Err(TryLockError::WouldBlock) if Instant::now() < deadline => {
                std::thread::sleep(LOCKED_LOOK);
            }
            Err(TryLockError::WouldBlock) => {
                return Err(io::Error::other("another process uses it: stop that one first"));
            }
        }
    }
}

fn files_named(dir: &Path, ending: &str) -> io::Result<Vec<PathBuf>> {
    let paths = std::fs::read_dir(dir)?.map(|entry| Ok(entry?.path()));
    let mut paths = paths.collect::<io::Result<Vec<_>>>()?;
    paths.retain(|path| path.to_string_lossy().ends_with(ending));
    Ok(paths)
}

/// The prefill with which the engine makes no unused file, and deletes one at most. A node that starts again has
/// its groups waiting, and either holds up syncs on its disk: 25 to 50 ms a file where it was measured.
fn prefill_as_it_is(dir: &Path, config: &LogConfig) -> io::Result<u64> {
    let unused = files_named(dir, UNUSED)?.len() as u64;
    // It keeps half as many again as it is told, rounded down.
    Ok((2 * unused + 1) / 3 * config.file_bytes)
}

fn engine_config(dir: &Path, config: &LogConfig) -> raft_engine::Config {
    raft_engine::Config {
        dir: dir.display().to_string(),
        // A write that was cut off by a crash is dropped; damage before the end is an error.
        recovery_mode: RecoveryMode::TolerateTailCorruption,
        batch_compression_threshold: ReadableSize(0), // measured: costs more than it saves
        target_file_size: ReadableSize(config.file_bytes),
        purge_threshold: ReadableSize(config.reclaim_bytes),
        enable_log_recycle: true,
        prefill_for_recycle: config.prefill_bytes > 0,
        prefill_limit: (config.prefill_bytes > 0).then_some(ReadableSize(config.prefill_bytes)),
        recovery_threads: 2,
        ..raft_engine::Config::default()
    }
}

/// Whether the store is closed, now or after so long.
fn stopped(stop: &(Mutex<bool>, Condvar), within: Duration) -> bool {
    let mut stopped = stop.0.lock();
    if !*stopped {
        stop.1.wait_for(&mut stopped, within);
    }
    *stopped
}

/// Has the kernel write the zeros of files that are not in use yet.
fn write_zeros_back(dir: &Path, stop: &(Mutex<bool>, Condvar)) -> io::Result<()> {
    for path in files_named(dir, UNUSED)? {
        let file = File::open(&path)?;
        for piece in 0..file.metadata()?.len().div_ceil(ZEROS_PIECE) {
            // Begins to write what is dirty, and waits for nothing.
            let (from, len) = (piece * ZEROS_PIECE, NonZeroU64::new(ZEROS_PIECE));
            rustix::fs::fadvise(&file, from, len, Advice::DontNeed)?;
            if stopped(stop, ZEROS_PAUSE) {
                return Ok(());
            }
        }
    }
    Ok(())
}

fn upkeep(
    engine: &Engine,
    files: &Files,
    shared: &Shared,
    groups: &Mutex<HashMap<GroupId, GroupLog>>,
    stop: &(Mutex<bool>, Condvar),
) {
    let mut reclaimed = Instant::now();
    loop {
        if stopped(stop, SWEEP_EVERY) {
            return;
        }
        let logs: Vec<GroupLog> = groups.lock().values().cloned().collect();
        for log in &logs {
            log.inner.sweep();
        }
        let tail_bytes = shared.tail_bytes.load(Ordering::Relaxed);
        metrics::gauge!("flotilla_log_tail_bytes").set(tail_bytes as f64);
        metrics::gauge!("flotilla_log_disk_bytes").set(engine.get_used_size() as f64);
        if reclaimed.elapsed() >= RECLAIM_EVERY && is_worth_reclaiming(engine, shared) {
            files.pace_deletions(PACED_DELETIONS_MAX);
            reclaim(engine, shared);
            reclaimed = Instant::now();
        }
    }
}

/// Whether files hold half of what they may beside what is kept on purpose. The engine itself does nothing before they
/// hold all of that, whatever it is.
fn is_worth_reclaiming(engine: &Engine, shared: &Shared) -> bool {
    let kept = shared.kept_bytes.load(Ordering::Relaxed);
    engine.get_used_size() as u64 > kept + shared.config.reclaim_bytes / 2
}

fn group_id(id: u64) -> Option<GroupId> {
    u32::try_from(id).ok().map(GroupId)
}

fn reclaim(engine: &Engine, shared: &Shared) {
    match engine.purge_expired_files() {
        Ok(groups) => {
            if !groups.is_empty() {
                tracing::debug!(?groups, "groups hold old log files");
            }
            *shared.in_the_way.lock() = groups.into_iter().filter_map(group_id).collect();
        }
        Err(error) => tracing::warn!(%error, "log files could not be reclaimed"),
    }
}

#[cfg(test)]
mod tests;
