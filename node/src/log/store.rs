//! The node's log store: the engine, its writer thread, and its upkeep thread.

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
        let engine = Engine::open_with_file_system(engine_config(dir, config), Arc::new(Files))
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
            let dir = dir.to_owned();
            let body = move || {
                if is_new && let Err(error) = write_zeros_back(&dir, &stop) {
                    tracing::debug!(%error, "the kernel will write new log files when it likes");
                }
                upkeep(&engine, &shared, &groups, &stop);
            };
            spawn("flotilla-upkeep", Box::new(body))?
        };
        let (writer, upkeep) = (Some(writer), Some(upkeep));
        Ok(Arc::new(LogStore { engine, shared, groups, writer, upkeep, stop, opened_bytes }))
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
mod tests {
    use super::*;
    use crate::log::tests::{signal, small};
    use crate::log::{Log, LogState, Record, RecordKind};
    use bytes::Bytes;
    use flotilla_topology::ids::LogId;
    use tempfile::TempDir;

    /// A store of small files in a new directory.
    fn open() -> (TempDir, Arc<LogStore>) {
        let dir = tempfile::tempdir().unwrap();
        let store = LogStore::open(dir.path(), &small()).unwrap();
        (dir, store)
    }

    /// The same, and group 1 has twenty entries.
    async fn open_with_twenty() -> (TempDir, Arc<LogStore>) {
        let (dir, store) = open();
        for index in 1..=20 {
            append(&store, 1, index, 10).await;
        }
        (dir, store)
    }

    fn open_again(dir: &TempDir, store: Arc<LogStore>) -> Arc<LogStore> {
        drop(store);
        LogStore::open(dir.path(), &small()).unwrap()
    }

    async fn append(store: &LogStore, group: u32, index: u64, len: usize) -> GroupLog {
        append_at(store, group, LogId { term: 1, index }, len).await
    }

    async fn append_at(store: &LogStore, group: u32, id: LogId, len: usize) -> GroupLog {
        let record = Record { id, kind: RecordKind::Normal, payload: Bytes::from(vec![7; len]) };
        let (tell, told) = tokio::sync::oneshot::channel();
        let log = store.group(GroupId(group)).unwrap();
        log.append(vec![record], signal(tell)).await;
        told.await.unwrap();
        log
    }

    /// Group 2 fills files, and they are reclaimed: what others have in them is copied forward.
    async fn pass_files(store: &LogStore) {
        let last = store.group(GroupId(2)).unwrap().state().last.index;
        for index in last + 1..=last + 100 {
            append(store, 2, index, 100 << 10).await.purge(LogId { term: 1, index });
        }
        let before = store.disk_bytes();
        reclaim(&store.engine, &store.shared);
        assert!(store.disk_bytes() <= before / 2, "{} of {before}", store.disk_bytes());
    }

    #[tokio::test]
    async fn what_was_purged_stays_so_when_its_files_are_gone() {
        let (dir, store) = open_with_twenty().await;
        pass_files(&store).await;
        append(&store, 1, 21, 10).await.purge(LogId { term: 1, index: 10 });
        append(&store, 1, 22, 10).await;
        pass_files(&store).await;
        let store = open_again(&dir, store);
        let log = store.group(GroupId(1)).unwrap();
        let state = log.state();
        assert_eq!((state.purged.index, state.first, state.last.index), (10, 11, 22));
        append(&store, 1, 23, 10).await;
        assert_eq!(log.read(11, 23, 1 << 20).await.unwrap().len(), 12);
        assert_eq!(store.engine.first_index(1), Some(11), "the engine knows it again");
    }

    #[tokio::test]
    async fn a_log_goes_on_behind_a_snapshot_when_older_entries_come_back() {
        let (dir, store) = open_with_twenty().await;
        pass_files(&store).await;
        let snapshot = LogId { term: 2, index: 100 };
        store.group(GroupId(1)).unwrap().purge(snapshot);
        pass_files(&store).await;
        let store = open_again(&dir, store);
        assert_eq!(store.group(GroupId(1)).unwrap().state(), LogState::behind(snapshot));
        let log = append_at(&store, 1, LogId { term: 2, index: 101 }, 10).await;
        assert_eq!(log.read(101, 102, 1).await.unwrap().len(), 1);
    }

    #[tokio::test]
    async fn a_truncation_of_long_ago_cuts_nothing_off() {
        let (dir, store) = open_with_twenty().await;
        store.group(GroupId(1)).unwrap().truncate_after(10);
        pass_files(&store).await;
        for index in 11..=30 {
            append_at(&store, 1, LogId { term: 2, index }, 10).await;
        }
        pass_files(&store).await;
        let store = open_again(&dir, store);
        let log = store.group(GroupId(1)).unwrap();
        assert_eq!(log.state().last, LogId { term: 2, index: 30 });
    }

    #[tokio::test]
    async fn what_was_overwritten_does_not_come_back_behind_a_purge() {
        let (dir, store) = open_with_twenty().await;
        pass_files(&store).await;
        store.group(GroupId(1)).unwrap().truncate_after(10);
        let last = LogId { term: 2, index: 11 };
        append_at(&store, 1, last, 10).await.purge(last);
        pass_files(&store).await;
        let store = open_again(&dir, store);
        assert_eq!(store.group(GroupId(1)).unwrap().state(), LogState::behind(last));
        let log = append_at(&store, 1, LogId { term: 2, index: 12 }, 10).await;
        assert_eq!(log.read(12, 21, 1 << 20).await.unwrap().len(), 1);
    }

    #[tokio::test]
    async fn purged_files_are_reclaimed_and_an_idle_group_survives_it() {
        let (dir, store) = open();
        append(&store, 1, 1, 10).await; // idle from now on
        for index in 1..=100 {
            let log = append(&store, 2, index, 100 << 10).await;
            log.purge(LogId { term: 1, index });
        }
        let before = store.disk_bytes();
        assert!(before > 8 << 20, "{before}");
        reclaim(&store.engine, &store.shared);
        assert!(store.disk_bytes() <= 4 << 20, "{} of {before}", store.disk_bytes());
        let store = open_again(&dir, store);
        let idle = store.group(GroupId(1)).unwrap();
        assert_eq!(idle.read(1, 2, 1).await.unwrap()[0].payload, &[7; 10][..]);
        assert_eq!(store.group(GroupId(2)).unwrap().state().purged.index, 100);
    }

    #[tokio::test]
    async fn who_holds_old_files_is_named_until_it_is_purged() {
        let (_dir, store) = open();
        for index in 1..=100 {
            append(&store, 1, index, 10).await;
        }
        for index in 1..=100 {
            append(&store, 2, index, 100 << 10).await.purge(LogId { term: 1, index });
        }
        let before = store.disk_bytes();
        reclaim(&store.engine, &store.shared);
        assert_eq!(store.take_in_the_way(), [GroupId(1)]);
        assert_eq!(store.take_in_the_way(), []);
        assert!(store.disk_bytes() > 8 << 20, "{} of {before}", store.disk_bytes());
        append(&store, 1, 101, 10).await.purge(LogId { term: 1, index: 100 });
        append(&store, 1, 102, 10).await; // the purge is written when this is
        reclaim(&store.engine, &store.shared);
        assert_eq!(store.take_in_the_way(), []);
        assert!(store.disk_bytes() <= 4 << 20, "{} of {before}", store.disk_bytes());
    }

    #[tokio::test]
    async fn what_is_kept_on_purpose_is_not_copied() {
        let dir = tempfile::tempdir().unwrap();
        // The engine counts whole files: half of this is four.
        let config = LogConfig { reclaim_bytes: 8 << 20, ..small() };
        let store = LogStore::open(dir.path(), &config).unwrap();
        for index in 1..=100 {
            append(&store, 1, index, 100 << 10).await;
        }
        let worth = |store: &LogStore| is_worth_reclaiming(&store.engine, &store.shared);
        assert!(worth(&store), "nobody said that it is kept");
        store.set_kept(100 * (100 << 10), false);
        assert!(!worth(&store));
        drop(store);
        let store = LogStore::open(dir.path(), &config).unwrap();
        store.set_kept(0, true);
        assert!(!worth(&store), "it is from before this start");
        store.set_kept(0, false);
        assert!(worth(&store));
    }

    #[test]
    fn a_lock_that_is_given_up_soon_is_waited_for_and_another_is_told_of() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(LOCK);
        let held = File::create(&path).unwrap();
        held.lock().unwrap();
        let error = wait_until_free(&path, Duration::from_millis(20)).unwrap_err();
        assert!(error.to_string().contains("stop that one first"), "{error}");
        let inherited = held.try_clone().unwrap(); // as a child has it
        drop(held);
        let child = std::thread::spawn(move || {
            std::thread::sleep(Duration::from_millis(50));
            drop(inherited);
        });
        assert!(LogStore::open(dir.path(), &small()).is_ok());
        child.join().unwrap();
    }

    #[test]
    fn only_a_new_store_fills_files_with_zeros_and_later_starts_keep_them() {
        let dir = tempfile::tempdir().unwrap();
        let unused_behind = |prefill_bytes| {
            let config = LogConfig { prefill_bytes, reclaim_bytes: 32 << 20, ..small() };
            drop(LogStore::open(dir.path(), &config).unwrap());
            files_named(dir.path(), UNUSED).unwrap().len()
        };
        assert_eq!([5 << 20, 9 << 20, 1 << 20].map(unused_behind), [7; 3]);
        assert_eq!(unused_behind(0), 0, "the disk has little room");
    }
}
