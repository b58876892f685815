//! Schedules the full syncs of one group and peer from the outgoing loop. At most one runs at a
//! time; it starts when the log cannot serve the peer or when an operator requests it.
//!
//! Operator requests are numbered (`PeerCluster::merge_epoch`). The number of the completed request
//! is written to the group, along with the peer's acknowledged position, before the full sync
//! counts as finished. If the syncer dies or the assignment ends before that, the next assignment
//! finishes the work.

use super::Outbound;
use crate::full_sync::send::FullSyncProgress;
use crate::full_sync::{FullSyncError, FullSyncRequest};
use crate::link::dial::Link;
use crate::outbound::shipper::Event;
use crate::route::{FullSyncPermits, Route, permits};
use flotilla_base::backoff::Backoff;
use flotilla_topology::api::LinkState;
use flotilla_topology::ids::LogId;
use flotilla_topology::refusal::RefusalKind;
use futures::future::BoxFuture;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio::task::JoinHandle;

/// How often a queued full sync checks for a free permit.
const PERMIT_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The pauses after failed full syncs, which give the cause time to clear. After a fence the first
/// attempt is usually too early, and a new home waits for the next.
const RETRY_PAUSES: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(2));
/// The pause after a full sync has found a value that the peer cannot read. Each attempt may scan
/// the whole group, and fails until the peer is upgraded or the value is gone.
const UPGRADE_PAUSE: Duration = Duration::from_secs(300);
/// How long a full sync waits for the request that PD makes when it hears of a new incarnation.
const REQUEST_WAIT: Duration = Duration::from_millis(750);

/// Runs one full sync of a group over a link, then records the completed request in the group.
pub type FullSyncRunner = Arc<
    dyn Fn(
            Route,
            Arc<Link>,
            FullSyncRequest,
            watch::Sender<FullSyncProgress>,
        ) -> BoxFuture<'static, Result<(), FullSyncError>>
        + Send
        + Sync,
>;

/// Shared by the links of one group: the function that runs a full sync, the number of running full
/// syncs, and the number of peers that are served from the learner.
#[derive(Clone)]
pub struct GroupFullSyncs {
    runner: FullSyncRunner,
    permits: FullSyncPermits,
    small_permits: Option<FullSyncPermits>,
    running: Arc<AtomicUsize>,
    served: Arc<AtomicUsize>,
}

impl GroupFullSyncs {
    /// Starts with no full sync running.
    pub fn new(runner: FullSyncRunner) -> GroupFullSyncs {
        GroupFullSyncs {
            runner,
            permits: permits(),
            small_permits: None,
            running: Arc::default(),
            served: Arc::default(),
        }
    }

    /// Lets the small full syncs of a return skip the queue, with one of these permits.
    pub fn with_small_permits(self, permits: &FullSyncPermits) -> GroupFullSyncs {
        GroupFullSyncs { small_permits: Some(Arc::clone(permits)), ..self }
    }

    /// A handle for one peer, whose `permits` are shared with the other groups that ship to it.
    pub fn with_permits(&self, permits: &FullSyncPermits) -> GroupFullSyncs {
        GroupFullSyncs { permits: Arc::clone(permits), ..self.clone() }
    }

    /// Whether a full sync of this group is running, to any peer.
    pub fn any(&self) -> bool {
        self.running.load(Ordering::Relaxed) > 0
    }
}

/// Adds one to a counter until it is dropped.
struct Counted(Arc<AtomicUsize>);

impl Counted {
    fn by(count: &Arc<AtomicUsize>) -> Counted {
        count.fetch_add(1, Ordering::Relaxed);
        Counted(Arc::clone(count))
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A running full sync.
struct RunningSync {
    task: JoinHandle<Result<(), FullSyncError>>,
    _counted: Counted,
    _permit: OwnedSemaphorePermit,
}

/// The full-sync state of one group and peer.
pub struct FullSyncScheduler {
    full_syncs: GroupFullSyncs,
    running: Option<RunningSync>,
    progress: watch::Receiver<FullSyncProgress>,
    retry_at: Instant,
    retry_pauses: Backoff,
    /// The number of the latest operator request.
    requested: u64,
    /// The request that was the latest when the running full sync started.
    running_request: u64,
    /// The last completed request.
    done: u64,
    /// A full sync is required even without an operator request, and even if the log is retained.
    needed: bool,
    /// A full sync has completed during this assignment.
    ended: bool,
    /// Other groups hold all of the peer's permits.
    waits: bool,
    /// The pending full sync has turned out to be too large to skip the queue.
    must_queue: bool,
    /// The next request ends the pause before `retry_at`.
    expects_request: bool,
    /// Why the last attempt failed. Cleared by a successful one.
    failed: Option<FullSyncError>,
    /// Set while the peer is served from the log.
    served: Option<Counted>,
}

impl FullSyncScheduler {
    /// `requested` is the latest operator request, and `done` the last completed one.
    pub fn new(full_syncs: GroupFullSyncs, requested: u64, done: u64) -> FullSyncScheduler {
        let (_, progress) = watch::channel(FullSyncProgress::default());
        FullSyncScheduler {
            full_syncs,
            running: None,
            progress,
            retry_at: Instant::now(),
            retry_pauses: RETRY_PAUSES,
            requested,
            running_request: done,
            done,
            needed: false,
            ended: false,
            waits: false,
            must_queue: false,
            expects_request: false,
            failed: None,
            served: None,
        }
    }

    /// Records the number of the latest operator request.
    pub fn requested(&mut self, epoch: u64) {
        if self.requested != epoch && std::mem::take(&mut self.expects_request) {
            self.retry_at = Instant::now();
        }
        self.requested = epoch;
    }

    /// Waits briefly for another request: a full sync that started before it would be repeated.
    pub fn expect_request(&mut self) {
        (self.expects_request, self.retry_at) = (true, Instant::now() + REQUEST_WAIT);
        self.retry_pauses.reset();
    }

    /// Ends an [`UPGRADE_PAUSE`], because the peer reports another level.
    pub(super) fn end_upgrade_pause(&mut self) {
        if self.failed.as_ref().is_some_and(is_peer_too_old) {
            self.retry_at = Instant::now();
        }
    }

    /// Requires a full sync without an operator request.
    pub fn need(&mut self) {
        self.needed = true;
    }

    /// As [`FullSyncScheduler::need`], but not before this pause has passed.
    pub fn need_after(&mut self, pause: Duration) {
        self.needed = true;
        self.retry_at = self.retry_at.max(Instant::now() + pause);
    }

    /// The last completed operator request.
    pub fn done(&self) -> u64 {
        self.done
    }

    /// Whether a full sync has completed during this assignment.
    pub fn has_ended(&self) -> bool {
        self.ended
    }

    /// Records whether the peer is served from the learner and keeps up with it.
    pub fn serve(&mut self, served: bool) {
        match served {
            true if self.served.is_some() => {}
            true => self.served = Some(Counted::by(&self.full_syncs.served)),
            false => self.served = None,
        }
    }

    /// Whether any other peer of the group is served from the learner.
    pub fn others_served(&self) -> bool {
        self.full_syncs.served.load(Ordering::Relaxed) > usize::from(self.served.is_some())
    }

    /// Whether a full sync is pending, even if the log could serve the peer.
    pub fn is_wanted(&self) -> bool {
        self.needed || self.requested != self.done
    }

    /// Whether a full sync must complete before any batch is sent.
    pub fn is_needed(&self) -> bool {
        self.needed
    }

    /// What delays a pending full sync, if that is known.
    pub fn delayed_by(&self) -> Option<(LinkState, &str)> {
        if self.waits {
            return Some((LinkState::Merging, "queued behind other groups' full syncs"));
        }
        self.failed.as_ref().map(|failed| (failed.state, failed.reason.as_str()))
    }

    /// Whether a full sync of this group is running, to any peer.
    pub fn any_active(&self) -> bool {
        self.full_syncs.any()
    }

    /// Whether a full sync to this peer is running.
    pub fn is_active(&self) -> bool {
        self.running.is_some()
    }

    /// Takes a permit if a full sync may start now, and says whether it skips the queue.
    fn permit(&mut self, is_returning: bool) -> Option<(OwnedSemaphorePermit, bool)> {
        if self.is_active() || Instant::now() < self.retry_at {
            return None;
        }
        self.expects_request = false;
        let take = |permits: &FullSyncPermits| Arc::clone(permits).try_acquire_owned().ok();
        let may_skip = is_returning && !self.must_queue;
        let small = self.full_syncs.small_permits.as_ref().filter(|_| may_skip);
        let permit = match take(&self.full_syncs.permits) {
            Some(permit) => Some((permit, false)),
            None => small.and_then(take).map(|permit| (permit, true)),
        };
        self.waits = permit.is_none();
        if self.waits {
            self.retry_at = Instant::now() + PERMIT_POLL_INTERVAL;
        }
        permit
    }

    /// When the next full sync may start.
    pub fn retry_at(&self) -> Instant {
        self.retry_at
    }

    /// Starts a full sync to a peer that has the log up to `after` and our writes up to `had_ms`.
    fn begin(
        &mut self,
        (permit, skipped_queue): (OwnedSemaphorePermit, bool),
        route: Route,
        link: Arc<Link>,
        (after, had_ms): (LogId, u64),
    ) {
        let (reporter, progress) =
            watch::channel(FullSyncProgress { skipped_queue, ..FullSyncProgress::default() });
        self.progress = progress;
        self.running_request = self.requested;
        let order =
            FullSyncRequest { after, had_ms, request: self.running_request, done: self.done };
        let task = tokio::spawn((self.full_syncs.runner)(route, link, order, reporter));
        let counted = Counted::by(&self.full_syncs.running);
        self.running = Some(RunningSync { task, _counted: counted, _permit: permit });
    }

    /// Waits for the running full sync to end. Never resolves if none is running.
    pub async fn ended(&mut self) -> Result<(), FullSyncError> {
        let Some(running) = &mut self.running else { return std::future::pending().await };
        let ended = (&mut running.task).await;
        let ended = ended.unwrap_or_else(|error| Err(FullSyncError::remote(error.to_string())));
        self.running = None;
        self.failed = ended.clone().err().filter(|failed| failed.diverged.is_none());
        match &ended {
            Ok(()) => {
                (self.needed, self.ended, self.must_queue) = (false, true, false);
                self.done = self.running_request;
                self.retry_pauses.reset();
            }
            Err(FullSyncError { must_queue: true, .. }) => self.must_queue = true,
            Err(failed) if is_peer_too_old(failed) && self.requested == self.running_request => {
                (self.expects_request, self.retry_at) = (true, Instant::now() + UPGRADE_PAUSE);
            }
            Err(_) => self.retry_at = Instant::now() + self.retry_pauses.next_pause(),
        }
        ended
    }

    /// Aborts the running full sync.
    pub fn stop(&mut self) {
        if let Some(running) = self.running.take() {
            running.task.abort();
        }
    }

    pub fn progress(&self) -> FullSyncProgress {
        self.progress.borrow().clone()
    }
}

fn is_peer_too_old(failed: &FullSyncError) -> bool {
    RefusalKind::of(&failed.reason) == Some(RefusalKind::PeerTooOld)
}

impl Drop for FullSyncScheduler {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Outbound {
    pub(super) fn needs_full_sync(&self) -> bool {
        self.full_sync.is_wanted() || self.shipper.state().0 == LinkState::NeedsMerge
    }

    /// Whether log shipping must wait for a full sync. A queued operator request alone does not
    /// stop it.
    pub(super) fn waits_for_full_sync(&self) -> bool {
        if self.diverged.is_some() {
            return false; // a stream is opened first, to check again
        }
        let detached = self.full_sync.is_wanted() && self.shipper.is_detached();
        detached || self.full_sync.is_needed() || self.shipper.state().0 == LinkState::NeedsMerge
    }

    /// Starts a full sync if the log cannot serve the peer or an operator has requested one.
    /// Entries that are learned meanwhile are not buffered, but re-read from the log afterwards.
    pub(super) fn start_full_sync_if_due(&mut self) {
        let may = self.held.is_none() && self.diverged.is_none();
        let Some(link) = self.up.clone().filter(|_| may && self.needs_full_sync()) else { return };
        // No peer says that it counts this cluster as returning. A wrong guess costs one attempt.
        let may_be_rejoining = self.route.origin.incarnation.0 > 1 && self.waits_for_full_sync();
        let is_returning = self.is_returning() || may_be_rejoining;
        self.follow_level(link.known_level());
        let Some(permit) = self.full_sync.permit(is_returning) else { return };
        self.close("a full sync is in progress".into());
        self.upgrade.blocked_by = None; // the full sync checks its own rows
        self.step(Event::Detach);
        let (group, peer) = (self.route.group, &self.route.peer_name);
        let has = (self.shipper.cursor(), self.shipper.had_ms());
        tracing::info!(%group, %peer, from = %has.0, "outgoing full sync started");
        self.full_sync.begin(permit, self.route.clone(), link, has);
    }

    pub(super) fn full_sync_ended(&mut self, ended: Result<(), FullSyncError>) {
        let (group, peer) = (self.route.group, &self.route.peer_name);
        let progress = self.full_sync.progress();
        match ended {
            Ok(()) => {
                let (rows, bytes) = (progress.rows, progress.bytes);
                tracing::info!(%group, %peer, rows, bytes, "outgoing full sync finished");
                self.step(Event::FullSyncDone);
                self.reopen_at = Instant::now();
                self.reopen_backoff.reset();
            }
            Err(FullSyncError { diverged: Some(diverged), .. }) => self.diverge(diverged),
            Err(FullSyncError { must_queue: true, reason, .. }) => {
                tracing::info!(%group, %peer, %reason, "outgoing full sync queued");
            }
            Err(failed) if is_peer_too_old(&failed) => {
                tracing::warn!(
                    %group, %peer, reason = %failed.reason,
                    "outgoing full sync failed: retrying after the peer's upgrade, on `flotilla \
                     link merge`, or in {UPGRADE_PAUSE:?}"
                );
            }
            Err(FullSyncError { reason, .. }) => {
                tracing::warn!(%group, %peer, %reason, "outgoing full sync failed: retrying");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_topology::policy::FormatLevel;
    use tokio::sync::Semaphore;

    fn scheduler(regular: usize, small: usize) -> FullSyncScheduler {
        let runner: FullSyncRunner = Arc::new(|_, _, _, _| Box::pin(async { Ok(()) }));
        let [regular, small] = [regular, small].map(|count| Arc::new(Semaphore::new(count)));
        let syncs = GroupFullSyncs::new(runner).with_small_permits(&small).with_permits(&regular);
        FullSyncScheduler::new(syncs, 1, 0)
    }

    async fn fail(
        scheduler: &mut FullSyncScheduler,
        permit: OwnedSemaphorePermit,
        error: FullSyncError,
    ) {
        let task = tokio::spawn(async { Err(error) });
        let counted = Counted::by(&scheduler.full_syncs.running);
        scheduler.running = Some(RunningSync { task, _counted: counted, _permit: permit });
        scheduler.running_request = scheduler.requested;
        assert!(scheduler.ended().await.is_err());
    }

    #[tokio::test]
    async fn a_sync_that_the_peer_cannot_read_waits_for_its_upgrade_or_a_request() {
        let (old, new) = (FormatLevel::FOUR, FormatLevel::FIVE);
        for (is_upgraded, request) in [(true, 1), (false, 2)] {
            let (mut refused, before) = (scheduler(1, 0), Instant::now());
            let (permit, _) = refused.permit(false).unwrap();
            let reason = flotilla_topology::refusal::peer_too_old("a", new, "west", old);
            fail(&mut refused, permit, FullSyncError::remote(reason)).await;
            assert!(refused.retry_at() >= before + UPGRADE_PAUSE);
            if is_upgraded {
                refused.end_upgrade_pause();
            }
            refused.requested(request);
            assert!(refused.permit(false).is_some());
        }
    }

    #[tokio::test]
    async fn only_a_small_sync_to_a_returning_peer_skips_the_queue() {
        assert!(!scheduler(1, 1).permit(true).unwrap().1);
        assert!(scheduler(0, 1).permit(false).is_none());
        assert!(scheduler(0, 0).permit(true).is_none());
        let mut large = scheduler(0, 1);
        let (permit, skipped_queue) = large.permit(true).unwrap();
        assert!(skipped_queue);
        fail(&mut large, permit, FullSyncError::too_large()).await;
        assert!(large.permit(true).is_none() && large.waits && large.is_wanted());
    }

    #[test]
    fn the_expected_request_ends_the_wait_for_it() {
        let (mut waiting, before) = (scheduler(1, 0), Instant::now());
        waiting.expect_request();
        waiting.requested(1);
        assert!(waiting.retry_at() >= before + REQUEST_WAIT);
        waiting.requested(2);
        assert!(waiting.permit(true).is_some());
    }
}
