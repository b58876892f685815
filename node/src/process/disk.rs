//! Monitors free disk space, keeps the ballast, and limits writes, compactions and log
//! preallocation.
//!
//! While free space exceeds [`Disk::reserve`] plus the size of the largest compaction, nothing is
//! limited. Below that, compactions are kept small and new log files are not zero-filled. Below the
//! reserve, writes are refused by [level](flotilla_topology::policy::DiskLevel). The node's
//! background work, including at startup, therefore fits in the remaining space. Part of that space
//! is held in the ballast, so that it is there even if another program fills the disk.
//!
//! While space is scarce, the node also deletes spare log files, and does not fill new ones with
//! zeros. Every 5 s it purges the log entries that no replica or linked cluster is known to lack,
//! and deletes their files. A group with several voters keeps a short tail, because a follower
//! cannot know what the others lack.
//!
//! The ballast holds half of the reserve, but at most 32 small write buffers. The node shrinks it
//! so that half as much stays unallocated, and by 2 MiB whenever the log or a state file finds the
//! disk full. Another 8 MiB are released only by a start. With no ballast left, the log and RocksDB
//! wait for space; a write that was refused for lack of space has changed nothing.
//!
//! A quota that the file system does not show is found when it refuses a write. From then on, and
//! until space is no longer scarce, the node measures the room below it.

use crate::config::Config;
use crate::process::StartError;
use crate::process::groups::GroupKeeper;
use crate::router::Router;
use flotilla_base::ballast::{self, Ballast, PIECE_BYTES, START_BYTES, Space};
use flotilla_base::ticks::next_tick;
use flotilla_base::{log_repeated, quota};
use flotilla_engine::rocks::{DiskSpace, Engine};
use flotilla_topology::api::{DiskUsage, NodeDisk};
use flotilla_topology::units::format_size;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;

/// How often free space is checked, and how often while it is scarce.
const WATCH_INTERVAL: Duration = Duration::from_millis(500);
const WATCH_INTERVAL_SCARCE: Duration = Duration::from_millis(50);
/// How often the room below a quota is measured: above the reserve, below it, and while the quota
/// refuses writes. On btrfs each measurement writes about 2 MiB.
const QUOTA_INTERVAL: Duration = Duration::from_secs(30);
const QUOTA_INTERVAL_FULL: Duration = Duration::from_secs(2);
const QUOTA_INTERVAL_REFUSING: Duration = Duration::from_millis(250);
/// The size of the ballast in small write buffers, unless half of the reserve is less. That fits
/// the output of a compaction, and the flushes meanwhile.
const BALLAST_BUFFERS: u64 = 32;
/// After a compaction has run out of space, RocksDB resumes only once all of that compaction's
/// input would fit. The whole ballast is released for this long, to cover several of its checks.
const RECOVERY_TIME: Duration = Duration::from_secs(20);
const _: () = assert!(NodeDisk::RESTART_BELOW_BYTES <= START_BYTES);
/// After a mass delete the log is kept small for this long, which covers the 45 s that the log
/// engine may wait before it copies the last entries out of old files.
const SHRINK_LOG_FOR: Duration = Duration::from_secs(60);
/// Deleting less than this is never a mass delete.
const MASS_DELETE_BYTES_MIN: u64 = 1 << 20;

/// The disk under a node's directory.
#[derive(Debug, Clone)]
pub struct Disk {
    dir: PathBuf,
    /// Free bytes that client writes may not use.
    reserve: u64,
    /// The reserve, and the temporary space that the largest compaction needs.
    needed: u64,
    ballast: Ballast,
    /// What a running node can take from a whole ballast.
    ballast_bytes: u64,
}

impl Disk {
    /// The disk that holds the configured data directory.
    pub fn of(config: &Config) -> Disk {
        let engine = config.storage.engine(config.memory_bytes());
        let (reserve, needed) = (config.limits.disk_reserve, config.disk_bytes_needed());
        let buffers = BALLAST_BUFFERS * engine.small_write_buffer_bytes() as u64;
        let (dir, ballast) = (config.dir.clone(), Ballast::of(&config.dir));
        Disk { dir, reserve, needed, ballast, ballast_bytes: buffers.min(reserve / 2) }
    }

    /// What the node may still use; `None` if the file system cannot be queried.
    fn free_bytes(&self) -> Option<u64> {
        self.ballast.space().ok().map(Space::free_bytes)
    }

    /// Whether free space is so low that compactions and log preallocation must be limited. False
    /// if the free space is unknown.
    pub fn is_scarce(&self) -> bool {
        self.free_bytes().is_some_and(|free| self.is_scarce_with(free))
    }

    /// The free bytes above the point at which space [is scarce](Disk::is_scarce); 0 if unknown.
    pub fn spare_bytes(&self) -> u64 {
        self.free_bytes().map_or(0, |free| free.saturating_sub(self.needed))
    }

    /// The size and free space of the file system.
    pub fn usage(&self) -> Option<DiskUsage> {
        let space = self.ballast.space().ok()?;
        Some(DiskUsage { free_bytes: space.free_bytes(), total_bytes: space.total_bytes })
    }

    fn absolute_dir(&self) -> String {
        std::path::absolute(&self.dir).as_ref().unwrap_or(&self.dir).display().to_string()
    }

    /// The disk for a heartbeat. Also exports the number of stopped replicas.
    pub fn report(&self, keeper: &GroupKeeper) -> Option<NodeDisk> {
        let (space, groups, mut disk) =
            (self.ballast.space().ok()?, keeper.routes.groups(), NodeDisk::default());
        let stopped = groups.iter().filter(|group| group.raft.lacks_room());
        disk.stopped = stopped.map(|group| group.context.group).collect();
        metrics::gauge!("flotilla_replicas_stopped").set(disk.stopped.len() as f64);
        disk.dir = self.absolute_dir();
        (disk.total_bytes, disk.free_bytes) = (space.total_bytes, space.free_bytes());
        disk.is_at_quota = space.is_at_quota;
        disk.stored_bytes =
            keeper.engine.property("rocksdb.live-sst-files-size") + keeper.logs.disk_bytes() as u64;
        disk.reserve_bytes = self.reserve;
        Some(disk)
    }

    /// The cause and the remedy for a disk below its reserve: a standalone node's only status.
    pub fn shortage(&self) -> String {
        self.shortage_with(self.ballast.space().unwrap_or_default())
    }

    fn shortage_with(&self, space: Space) -> String {
        let free = space.free_bytes();
        let (limit, remedy) = match (space.is_at_quota, free < NodeDisk::RESTART_BELOW_BYTES) {
            (true, true) => (" within its quota", "raise the quota"),
            (true, false) => (" within its quota", "delete keys, or raise the quota"),
            (false, true) => (
                "",
                "stop what fills that disk, and restart this node; then delete keys, or other \
                 files on that disk",
            ),
            (false, false) => ("", "delete keys, or other files on that disk"),
        };
        format!(
            "the disk is nearly full, so writes are refused: {} has {} free{limit} and needs {}; \
             {remedy}",
            self.absolute_dir(),
            format_size(free),
            format_size(self.reserve)
        )
    }

    fn quota_interval(&self, space: Space) -> Option<Duration> {
        let is_full = space.free_bytes() < self.reserve;
        space.is_at_quota.then_some(if is_full { QUOTA_INTERVAL_FULL } else { QUOTA_INTERVAL })
    }

    fn is_scarce_with(&self, free: u64) -> bool {
        free < self.needed
    }

    /// The size that the ballast should have: whole, unless that leaves less than half as much
    /// unallocated for the flushes and compactions of the next moments.
    fn wanted_ballast(&self, space: Space) -> u64 {
        let available = space.unallocated_bytes.saturating_add(space.ballast_bytes);
        available.saturating_sub(self.ballast_bytes / 2).min(self.ballast_bytes + START_BYTES)
    }

    /// Releases as much of the ballast as a start needs. Call it before anything is written.
    pub fn make_room_to_start(&self) {
        let release = || {
            self.ballast.release_single_file()?;
            // A large allocation is not free: a disk that discards stalls its syncs afterwards.
            let enough =
                if self.ballast.has_met_quota() { self.needed } else { self.ballast_bytes / 2 };
            self.ballast.measure_quota(enough);
            let space = self.ballast.space()?;
            self.ballast.release(space.ballast_bytes.saturating_sub(self.wanted_ballast(space)), 0)
        };
        let is_new = std::fs::read_dir(&self.dir).map_or(true, |mut all| all.next().is_none());
        if !is_new && let Err(error) = release() {
            tracing::warn!(%error, "cannot shrink the ballast");
        }
    }

    /// Says what to do if a start has failed on a full disk.
    pub fn explain(&self, error: StartError) -> StartError {
        if !ballast::is_disk_full(&error.to_string()) {
            return error;
        }
        let text = format!(
            "its disk is full or at a quota, and no acknowledged write is lost. Free {} there, \
             outside this directory, or raise the quota, and start the node again; it then lets \
             you delete keys ({error})",
            format_size(self.ballast_bytes)
        );
        let source = io::Error::new(io::ErrorKind::StorageFull, text);
        StartError::Directory { dir: self.absolute_dir(), source }
    }

    /// Passes the free space on to the router, and returns it.
    fn publish(&self, keeper: &GroupKeeper, router: &Router) -> Option<Space> {
        let space = self.ballast.space().ok()?;
        let is_scarce = self.is_scarce_with(space.free_bytes());
        router.set_disk_free(space.free_bytes(), self.reserve);
        if keeper.routes.disks().own.is_scarce != is_scarce {
            keeper.routes.update_disks(|disks| disks.own.is_scarce = is_scarce);
        }
        Some(space)
    }

    /// Grows or shrinks the ballast, by at least a piece.
    async fn resize_ballast(&self, held: u64, wanted: u64) -> io::Result<()> {
        let shrinks = wanted + PIECE_BYTES <= held && held > START_BYTES;
        if !shrinks && wanted < held + PIECE_BYTES {
            return Ok(());
        }
        let ballast = self.ballast.clone();
        let resize = move || match shrinks {
            true => ballast.release(held - wanted, START_BYTES).map(drop),
            false => ballast.grow_to(wanted),
        };
        tokio::task::spawn_blocking(resize).await?
    }

    /// Follows the free space until `stop`, in a task that never waits for the stores. Until then,
    /// they wait for space instead of failing on a full disk.
    pub fn watch(self, keeper: &Arc<GroupKeeper>, router: &Arc<Router>, stop: CancellationToken) {
        let wait_for_space = |keeper: &GroupKeeper, waits| {
            keeper.engine.wait_for_space(waits);
            keeper.logs.wait_for_space(waits);
        };
        wait_for_space(keeper, true);
        self.publish(keeper, router);
        // Weak, because a start that fails later does not cancel `stop`.
        let (keeper, router) = (Arc::downgrade(keeper), Arc::downgrade(router));
        tokio::spawn(async move {
            stop.run_until_cancelled(self.keep_watching(&keeper, &router)).await;
            keeper.upgrade().inspect(|keeper| wait_for_space(keeper, false));
        });
    }

    async fn keep_watching(&self, keeper: &Weak<GroupKeeper>, router: &Weak<Router>) {
        let (mut errors, mut recovers_until, mut interval) = (0, Instant::now(), Duration::ZERO);
        let mut quota = QuotaWatch { refusals: 0, measured: Instant::now() };
        let mut was_at_quota = false;
        loop {
            next_tick(interval).await;
            let Some((keeper, router)) = keeper.upgrade().zip(router.upgrade()) else { return };
            interval = WATCH_INTERVAL;
            let Some(space) = self.publish(&keeper, &router) else { continue };
            if space.is_at_quota && !was_at_quota {
                log_repeated!(warn, "a disk quota limits this node, which counts as a full disk");
            }
            was_at_quota = space.is_at_quota;
            if quota.is_due(self.quota_interval(space), quota::refusals(), Instant::now()) {
                let (ballast, enough) = (self.ballast.clone(), self.needed);
                let _ = tokio::task::spawn_blocking(move || ballast.measure_quota(enough)).await;
                (quota.measured, interval) = (Instant::now(), Duration::ZERO);
                continue;
            }
            if self.is_scarce_with(space.free_bytes()) {
                interval = WATCH_INTERVAL_SCARCE;
                if std::mem::replace(&mut errors, keeper.engine.background_errors()) < errors {
                    recovers_until = Instant::now() + RECOVERY_TIME;
                    let engine = keeper.engine.clone();
                    tokio::task::spawn_blocking(move || {
                        if let Err(error) = engine.pause_compactions() {
                            tracing::debug!(%error, "cannot store the pause of compactions");
                        }
                    });
                }
            }
            let recovers = Instant::now() < recovers_until;
            let wanted = if recovers { 0 } else { self.wanted_ballast(space) };
            // Another program, or a quota, may leave less than was just reported.
            if let Err(error) = self.resize_ballast(space.ballast_bytes, wanted).await
                && !ballast::is_full(&error)
            {
                log_repeated!(warn, %error, "cannot resize the ballast");
            }
        }
    }

    /// Passes the free space on to the engine, and starts its next step of reclaiming space in the
    /// background.
    pub fn look(&self, engine: &Arc<Engine>) {
        let free = self.free_bytes();
        if let Some(free) = free {
            metrics::gauge!("flotilla_disk_free_bytes").set(free as f64);
            metrics::gauge!("flotilla_disk_reserve_bytes").set(self.reserve as f64);
            let fitted = engine.fit_write_buffers(free.saturating_sub(self.reserve));
            if let Err(error) = engine.set_disk_scarce(self.is_scarce_with(free)).and(fitted) {
                log_repeated!(warn, %error, "cannot adjust compactions to the free disk space");
            }
        }
        let (engine, free_bytes) = (engine.clone(), free.unwrap_or(u64::MAX));
        let space = DiskSpace { free_bytes, is_full: free_bytes < self.reserve };
        tokio::task::spawn_blocking(move || {
            if let Err(error) = engine.reclaim(space, Instant::now()) {
                log_repeated!(warn, %error, "cannot free the space of deleted data");
            }
        });
    }
}

/// Decides when to measure the room below a quota.
struct QuotaWatch {
    /// [`quota::refusals`] at the last measurement.
    refusals: u64,
    measured: Instant,
}

impl QuotaWatch {
    fn is_due(&mut self, interval: Option<Duration>, refusals: u64, now: Instant) -> bool {
        let is_due = match refusals == self.refusals {
            true => interval.is_some_and(|it| now >= self.measured + it),
            false => now >= self.measured + QUOTA_INTERVAL_REFUSING,
        };
        if is_due {
            self.refusals = refusals;
        }
        is_due
    }
}

/// Detects that most of the data has been deleted. The log then holds mostly deleted values, and an
/// idle node would never write enough to replace them.
#[derive(Debug, Default)]
pub struct MassDeletes {
    /// [`Engine::reclaimed_bytes`] at the last mass delete, and its time.
    reclaimed: u64,
    at: Option<Instant>,
}

impl MassDeletes {
    /// Whether a log of this size should now give back all files that it can.
    pub fn shrinks_log(&mut self, engine: &Engine, log_bytes: u64) -> bool {
        let (data, now) = (engine.property("rocksdb.live-sst-files-size"), Instant::now());
        self.is_recent(engine.reclaimed_bytes(), data, now)
            && log_bytes > data
            && !engine.is_busy(now)
    }

    fn is_recent(&mut self, reclaimed: u64, data_bytes: u64, now: Instant) -> bool {
        if reclaimed.saturating_sub(self.reclaimed) >= data_bytes.max(MASS_DELETE_BYTES_MIN) {
            *self = MassDeletes { reclaimed, at: Some(now) };
        }
        self.at.is_some_and(|at| now < at + SHRINK_LOG_FOR)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_shrinks_for_a_while_once_more_was_deleted_than_is_left() {
        let (mut deletes, start) = (MassDeletes::default(), Instant::now());
        let mut is_recent = |reclaimed_mib: u64, data_mib: u64, seconds| {
            deletes.is_recent(
                reclaimed_mib << 20,
                data_mib << 20,
                start + Duration::from_secs(seconds),
            )
        };
        assert!(!is_recent(0, 0, 0), "a new node keeps its zero-filled files");
        assert!(!is_recent(100, 200, 1));
        assert!(is_recent(200, 100, 2) && is_recent(200, 100, 61));
        assert!(!is_recent(200, 100, 62));
    }

    #[test]
    fn a_quota_is_measured_only_after_a_refusal_and_while_it_is_close() {
        let start = Instant::now();
        let mut watch = QuotaWatch { refusals: 0, measured: start };
        let mut is_due = |at_quota: bool, refusals, ms| {
            watch.is_due(
                at_quota.then_some(QUOTA_INTERVAL_FULL),
                refusals,
                start + Duration::from_millis(ms),
            )
        };
        assert!(!is_due(false, 0, 9000));
        assert!(!is_due(false, 1, 100) && is_due(false, 1, 300) && !is_due(false, 1, 9000));
        assert!(!is_due(true, 1, 1000) && is_due(true, 1, 2000));
    }

    fn root_disk(ballast_bytes: u64) -> Disk {
        let dir = PathBuf::from("/");
        Disk { ballast: Ballast::of(&dir), dir, reserve: 100, needed: 150, ballast_bytes }
    }

    #[test]
    fn the_ballast_gives_way_only_when_the_disk_runs_out() {
        let wanted = |unallocated: u64, held: u64| {
            let (unallocated_bytes, ballast_bytes) = (unallocated << 20, held << 20);
            let space = Space { unallocated_bytes, ballast_bytes, ..Space::default() };
            root_disk(64 << 20).wanted_ballast(space) >> 20
        };
        assert_eq!([wanted(900, 0), wanted(32, 72), wanted(50, 40)], [72, 72, 58]);
        assert_eq!([wanted(0, 72), wanted(0, 8)], [40, 0]);
    }

    #[test]
    fn a_restart_is_advised_only_where_it_releases_the_rest_of_the_ballast() {
        let advice = |is_at_quota, unallocated_bytes| {
            let space = Space { is_at_quota, unallocated_bytes, ..Space::default() };
            root_disk(0).shortage_with(space).split_once("; ").unwrap().1.to_owned()
        };
        assert_eq!(advice(true, 0), "raise the quota");
        assert_eq!(advice(true, 1 << 30), "delete keys, or raise the quota");
        assert!(advice(false, 0).contains("restart this node"));
    }

    #[test]
    fn the_largest_compaction_must_fit_above_the_reserve() {
        let disk = root_disk(0);
        assert!(disk.is_scarce_with(149));
        assert!(!disk.is_scarce_with(150));
        assert!(!disk.is_scarce(), "the root's disk has more than 150 bytes");
    }
}
