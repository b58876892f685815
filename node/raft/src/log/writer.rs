//! Group commit: the thread that writes the logs of all groups.
//!
//! It takes everything queued (appends, votes, truncations and purges of any group), writes it as
//! one batch, syncs once, and runs the callbacks. The next batch accumulates during the sync, so a
//! slower disk gets larger batches. The writer is woken when the thread that feeds it goes idle, so
//! the appends that all groups made until then share a sync.
//!
//! Any failure here exits the process, because callers rely on ordering and durability guarantees
//! that could not be restored. In an embedded node the writer reports it instead, and neither
//! writes nor confirms anything afterwards.

use super::check::corrupt;
use super::files::{Engine, LAST_READ};
use super::group::GroupInner;
use super::record::{Record, Stored, StoredIndex};
use super::{Flushed, LogConfig};
use bytes::Bytes;
use flotilla_base::threads::{TaskCpu, set_nice};
use flotilla_base::waits::Waits;
use flotilla_topology::api::Cause;
use flotilla_topology::ids::{GroupId, LogId};
use parking_lot::{Condvar, Mutex};
use raft_engine::{Command, LogBatch};
use std::collections::VecDeque;
use std::io::Write;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc};

/// The log writer's nice value. Every acknowledgement waits for the writer, and on a busy machine a
/// thread of normal priority may wait milliseconds for a CPU after a sync. The priority can be this
/// high because the thread nearly always sleeps.
const NICE: i32 = -15;

/// Largest batch of one write. The engine keeps a buffer of this size for the next one.
const BATCH_BYTES_MAX: usize = 8 << 20;

/// Bytes of queue capacity that one semaphore permit stands for.
const PERMIT_BYTES: usize = 1024;

/// Keys of a group's small values in the engine.
pub(super) const KEY_VOTE: &[u8] = b"vote";
/// The position up to which the log is purged.
pub(super) const KEY_PURGED: &[u8] = b"purged";
/// The truncation mark, needed because the engine only overwrites entries. The next append sets it
/// to [`NOT_TRUNCATED`]; it is never deleted (see `GroupInner::recover`). Earlier versions used the
/// key `cut` and did delete it. Such a key may have reappeared, so it is ignored: at worst, entries
/// return that were never acknowledged.
pub(super) const KEY_TRUNCATED: &[u8] = b"end";
/// The log was not truncated, or entries have followed.
pub(super) const NOT_TRUNCATED: u64 = u64::MAX;

/// One change to a group's log.
pub(super) enum Work {
    Append { records: Vec<Record>, epoch: u64 },
    Vote(Bytes),
    Truncate { after: u64 },
    Purge(LogId),
    DropGroup,
}

/// A queued change and its flush callback.
pub(super) struct Job {
    pub(super) group: Arc<GroupInner>,
    pub(super) work: Work,
    pub(super) flushed: Option<Flushed>,
    pub(super) permits: u32,
}

impl Job {
    fn bytes(&self) -> usize {
        self.permits as usize * PERMIT_BYTES + 64
    }
}

/// Receives the reason why the log cannot be written.
pub(super) type OnFailure = Box<dyn Fn(&str) + Send + Sync>;

/// State shared by the writer, the store and the groups' logs.
pub(super) struct Shared {
    pub(super) config: LogConfig,
    pub(super) dir: PathBuf,
    /// See `LogStore::damage`.
    pub(super) damage: OnceLock<String>,
    /// See `LogStore::set_disk_scarce`.
    pub(super) disk_scarce: AtomicBool,
    /// Bytes in the tails of all groups.
    pub(super) tail_bytes: AtomicUsize,
    /// Syncs so far.
    pub(super) syncs: AtomicU64,
    /// See `LogStore::slow_syncs`.
    pub(super) waits: Waits,
    /// See `LogStore::take_slowest_sync`.
    pub(super) slowest_sync_us: AtomicU64,
    /// See `LogStore::set_kept`.
    pub(super) kept_bytes: AtomicU64,
    /// See `LogStore::take_in_the_way`.
    pub(super) pinning_groups: Mutex<Vec<GroupId>>,
    /// See `LogStore::call_back_on`. The channel holds at most one batch per pending append.
    pub(super) callbacks: Mutex<Option<mpsc::UnboundedSender<Vec<Flushed>>>>,
    /// See `LogStore::on_failure`.
    pub(super) on_failure: OnceLock<OnFailure>,
    queue: Mutex<Queue>,
    wake: Condvar,
    permits: Semaphore,
    permits_total: u32,
}

/// Wakes the writer when it is dropped.
struct Wake(Arc<Shared>);

impl Drop for Wake {
    fn drop(&mut self) {
        self.0.wake.notify_one();
    }
}

#[derive(Default)]
struct Queue {
    jobs: VecDeque<Job>,
    closed: bool,
}

impl Shared {
    pub(super) fn new(dir: &Path, config: LogConfig) -> Shared {
        let permits_total =
            u32::try_from(config.queue_bytes / PERMIT_BYTES).unwrap_or(u32::MAX).max(1);
        Shared {
            config,
            dir: dir.to_owned(),
            damage: OnceLock::new(),
            disk_scarce: AtomicBool::new(false),
            tail_bytes: AtomicUsize::new(0),
            syncs: AtomicU64::new(0),
            waits: Waits::default(),
            slowest_sync_us: AtomicU64::new(0),
            kept_bytes: AtomicU64::new(0),
            pinning_groups: Mutex::default(),
            callbacks: Mutex::default(),
            on_failure: OnceLock::new(),
            queue: Mutex::default(),
            wake: Condvar::new(),
            permits: Semaphore::new(permits_total as usize),
            permits_total,
        }
    }

    /// Records an error of the engine on this thread, if it shows damage.
    pub(super) fn note_error(&self, error: &raft_engine::Error) {
        let is_damage = match error {
            // A file that was reclaimed during the read is reported as corruption too.
            raft_engine::Error::Corruption(reason) => !reason.contains("out of range"),
            raft_engine::Error::Protobuf(_) => true,
            raft_engine::Error::Io(error) => {
                error.raw_os_error() == Some(libc::EIO)
                    || error.kind() == std::io::ErrorKind::UnexpectedEof
            }
            _ => false,
        };
        if is_damage {
            let file =
                LAST_READ.get().map_or_else(|| self.dir.clone(), |file| file.path(&self.dir));
            let _ = self.damage.set(corrupt(&file, error.to_string()).to_string());
        }
    }

    /// Waits for queue capacity for `bytes`, and returns the permits taken. An append larger than
    /// the queue takes all of them.
    pub(super) async fn take_permits(&self, bytes: usize) -> u32 {
        let pieces = u32::try_from(bytes.div_ceil(PERMIT_BYTES)).unwrap_or(u32::MAX);
        let pieces = pieces.min(self.permits_total);
        if let Ok(permit) = self.permits.acquire_many(pieces).await {
            permit.forget(); // given back by the writer
        }
        pieces
    }

    /// Queues a job for the writer. If the store is closed, the job is dropped and its callback
    /// never runs.
    pub(super) fn enqueue(self: &Arc<Self>, job: Job) {
        let mut queue = self.queue.lock();
        if queue.closed {
            drop(queue);
            self.permits.add_permits(job.permits as usize);
            return;
        }
        let first = queue.jobs.is_empty();
        queue.jobs.push_back(job);
        drop(queue);
        if first {
            self.wake_when_idle();
        }
    }

    /// Wakes the writer after this thread's runtime, if any, has run its ready tasks. Woken at
    /// once, the writer would take the CPU from the thread that is about to queue more. The wake-up
    /// comes after Tokio's `event_interval` polls at the latest, or when the runtime shuts down.
    fn wake_when_idle(self: &Arc<Self>) {
        let wake = Wake(self.clone());
        if let Ok(runtime) = Handle::try_current() {
            runtime.spawn(async move {
                tokio::task::yield_now().await;
                drop(wake);
            });
        }
    }

    /// Passes a batch's callbacks to the callback task, or runs them here if there is none.
    fn call_back(&self, mut batch: Vec<Flushed>) {
        if let Some(task) = self.callbacks.lock().as_ref().filter(|_| !batch.is_empty()) {
            let Err(ended) = task.send(batch) else { return };
            batch = ended.0;
        }
        batch.into_iter().for_each(|flushed| flushed());
    }

    /// Makes the writer exit once it has written the queued jobs.
    pub(super) fn close(&self) {
        self.queue.lock().closed = true;
        self.wake.notify_all();
    }

    /// Aborts the process, or reports the failure and returns once the store is closed.
    fn fail(&self, reason: &str) {
        let Some(report) = self.on_failure.get() else { stop_process(reason) };
        report(reason);
        let mut queue = self.queue.lock();
        while !queue.closed {
            self.wake.wait(&mut queue);
        }
        // A job refers to this struct through its group.
        let unwritten = std::mem::take(&mut queue.jobs);
        drop(queue);
        drop(unwritten);
    }

    /// The next batch of jobs; `None` when closed and done.
    fn take(&self) -> Option<Vec<Job>> {
        let mut queue = self.queue.lock();
        while queue.jobs.is_empty() {
            if queue.closed {
                return None;
            }
            self.wake.wait(&mut queue);
        }
        let mut jobs = Vec::with_capacity(queue.jobs.len());
        let mut bytes = 0;
        while bytes < BATCH_BYTES_MAX
            && let Some(job) = queue.jobs.pop_front()
        {
            bytes += job.bytes();
            jobs.push(job);
        }
        Some(jobs)
    }
}

fn stop_process(reason: &str) -> ! {
    let meaning = match flotilla_base::ballast::is_disk_full(reason) {
        true => {
            "its disk is full or at a quota, and no acknowledged write is lost; free space and \
             start it again"
        }
        false => "its log can no longer be trusted",
    };
    tracing::error!(reason, "stopping this process: {meaning}");
    // Standard error may be a file on that disk.
    let _ = writeln!(std::io::stderr(), "flotilla: {reason}; stopping this process: {meaning}");
    std::process::abort()
}

/// The writer thread's main loop.
pub(super) fn run(engine: &Engine, shared: &Shared) {
    if !set_nice(NICE) {
        tracing::debug!("the log writer runs at normal priority: raising it was not permitted");
    }
    // The engine empties it with each write. Its buffer is reused, up to the engine's limit of 8 MiB.
    let mut batch = LogBatch::default();
    let mut cpu = TaskCpu::new("log");
    while let Some(mut jobs) = shared.take() {
        // The engine panics when a sync fails. The jobs outlive the failure, so that no caller
        // takes a dropped callback for a finished write.
        let written = cpu.run(|| {
            catch_unwind(AssertUnwindSafe(|| write(engine, shared, &mut batch, &mut jobs)))
        });
        if let Err(reason) = written.unwrap_or_else(|_| Err("the log writer panicked".to_owned())) {
            return shared.fail(&reason);
        }
    }
}

fn write(
    engine: &Engine,
    shared: &Shared,
    batch: &mut LogBatch,
    jobs: &mut Vec<Job>,
) -> Result<(), String> {
    let mut must_sync = false;
    let mut entries = 0;
    let mut written: Vec<Option<(u64, u64)>> = Vec::with_capacity(jobs.len());
    for job in jobs.iter_mut() {
        must_sync |= !matches!(job.work, Work::Truncate { .. } | Work::Purge(_));
        written.push(add(batch, job, &mut entries)?);
    }
    let start = Instant::now();
    // Also a batch that nothing waits for is synced, which is free with direct I/O. Only the last
    // batch can then be torn, so a broken batch before a valid one is known to be damage.
    let bytes = engine.write(batch, true);
    let bytes = bytes.map_err(|error| format!("writing the log failed: {error}"))?;
    let took = start.elapsed();
    shared.waits.record(Cause::LogSync, start, start + took);
    shared.slowest_sync_us.fetch_max(took.as_micros() as u64, Ordering::Relaxed);
    if must_sync {
        shared.syncs.fetch_add(1, Ordering::Relaxed);
        metrics::counter!("flotilla_log_syncs_total").increment(1);
        metrics::histogram!("flotilla_log_sync_seconds").record(took.as_secs_f64());
        metrics::histogram!("flotilla_log_batch_entries").record(entries as f64);
    }
    metrics::counter!("flotilla_log_bytes_total").increment(bytes as u64);
    let mut callbacks = Vec::with_capacity(jobs.len());
    for (job, written) in jobs.drain(..).zip(written) {
        if let Some((epoch, index)) = written {
            job.group.mark_written(epoch, index);
        }
        shared.permits.add_permits(job.permits as usize);
        callbacks.extend(job.flushed);
    }
    shared.call_back(callbacks);
    Ok(())
}

/// Adds a job to the batch. For an append, returns its truncation epoch and last index.
fn add(
    batch: &mut LogBatch,
    job: &mut Job,
    entries: &mut usize,
) -> Result<Option<(u64, u64)>, String> {
    let id = job.group.engine_id();
    let put = |batch: &mut LogBatch, key: &[u8], value: Vec<u8>| {
        let put = batch.put(id, key.to_vec(), value);
        put.map_err(|error| format!("the log engine rejected a key: {error}"))
    };
    match &mut job.work {
        Work::Append { records, epoch } => {
            let stored: Vec<Stored> =
                std::mem::take(records).into_iter().map(Stored::from).collect();
            let Some(last) = stored.last().map(|last| last.record.id.index) else {
                return Ok(None);
            };
            *entries += stored.len();
            let added = batch.add_entries::<StoredIndex>(id, &stored);
            added.map_err(|error| format!("the log engine rejected entries: {error}"))?;
            if job.group.truncated.swap(false, Ordering::Relaxed) {
                put(batch, KEY_TRUNCATED, NOT_TRUNCATED.to_be_bytes().to_vec())?;
            }
            return Ok(Some((*epoch, last)));
        }
        Work::Vote(vote) => put(batch, KEY_VOTE, vote.to_vec())?,
        Work::Truncate { after } => {
            job.group.truncated.store(true, Ordering::Relaxed);
            put(batch, KEY_TRUNCATED, after.to_be_bytes().to_vec())?;
        }
        Work::Purge(upto) => {
            put(batch, KEY_PURGED, super::group::encode_log_id(*upto))?;
            batch.add_command(id, Command::Compact { index: upto.index + 1 });
        }
        Work::DropGroup => batch.add_command(id, Command::Clean),
    }
    Ok(None)
}
