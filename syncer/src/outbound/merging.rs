//! Schedules the full syncs of one group and peer from the outgoing loop. At most one runs at a
//! time; it starts when the log cannot serve the peer or when an operator requests it.
//!
//! Operator requests are numbered (`PeerCluster::merge_epoch`). The number of the completed request
//! is written to the group, along with the peer's acknowledged position, before the full sync
//! counts as finished. If the syncer dies or the assignment ends before that, the next assignment
//! finishes the work.

use super::{Outbound, REOPEN_MIN};
use crate::full_sync::send::MergeProgress;
use crate::full_sync::{Order, Unmerged};
use crate::link::dial::Link;
use crate::outbound::shipper::Event;
use crate::route::{Route, Turns, turns};
use flotilla_topology::api::LinkState;
use flotilla_topology::ids::LogId;
use futures::future::BoxFuture;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio::task::JoinHandle;

/// How often who waits for its turn looks.
const TURN_PAUSE: Duration = Duration::from_millis(500);
/// Wait after a merge that failed: whatever was in its way may take a moment to go.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// Merges the state of a group over a link; then has the group remember which request that was.
pub type Merger = Arc<
    dyn Fn(
            Route,
            Arc<Link>,
            Order,
            watch::Sender<MergeProgress>,
        ) -> BoxFuture<'static, Result<(), Unmerged>>
        + Send
        + Sync,
>;

/// How one group is merged into its peers, how many such merges are under way, and how many peers are
/// served by what its learner tells.
#[derive(Clone)]
pub struct Merges {
    merger: Merger,
    turns: Turns,
    under_way: Arc<AtomicUsize>,
    served: Arc<AtomicUsize>,
}

impl Merges {
    /// Starts with no full sync running.
    pub fn new(merger: Merger) -> Merges {
        Merges { merger, turns: turns(), under_way: Arc::default(), served: Arc::default() }
    }

    /// The same group's, into a peer into which others are merged in turn with it.
    pub fn in_turn(&self, turns: &Turns) -> Merges {
        Merges { turns: Arc::clone(turns), ..self.clone() }
    }

    /// Whether one is under way, to whatever peer.
    pub fn any(&self) -> bool {
        self.under_way.load(Ordering::Relaxed) > 0
    }
}

/// Counts one, as long as it lives.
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

/// One that is under way.
struct UnderWay {
    task: JoinHandle<Result<(), Unmerged>>,
    _counted: Counted,
    _turn: OwnedSemaphorePermit,
}

/// The full-sync state of one group and peer.
pub struct Merging {
    merges: Merges,
    under_way: Option<UnderWay>,
    progress: watch::Receiver<MergeProgress>,
    retry_at: Instant,
    /// What an operator asked for last.
    asked: u64,
    /// What the one that is under way was begun for.
    carries: u64,
    /// Which request was carried out last.
    done: u64,
    /// One is wanted, whatever the log can do and nobody asked.
    needed: bool,
    /// One has come to its end here.
    ended: bool,
    /// Others are merged into the peer, and this one waits.
    waits: bool,
    /// Why the last one failed, until one has come to its end.
    failed: Option<Unmerged>,
    /// The peer is served by the log.
    served: Option<Counted>,
}

impl Merging {
    /// None under way; what an operator asked for last is `asked`, and `done` was carried out.
    pub fn new(merges: Merges, asked: u64, done: u64) -> Merging {
        let (_, progress) = watch::channel(MergeProgress::default());
        Merging {
            merges,
            under_way: None,
            progress,
            retry_at: Instant::now(),
            asked,
            carries: done,
            done,
            needed: false,
            ended: false,
            waits: false,
            failed: None,
            served: None,
        }
    }

    /// Notes what an operator has asked for.
    pub fn asked(&mut self, epoch: u64) {
        self.asked = epoch;
    }

    /// One is needed, though nobody asked for it.
    pub fn need(&mut self) {
        self.needed = true;
    }

    /// As [`Merging::need`], but not before this pause has passed.
    pub fn need_after(&mut self, pause: Duration) {
        self.needed = true;
        self.retry_at = self.retry_at.max(Instant::now() + pause);
    }

    /// Which of those that were asked for was carried out last.
    pub fn done(&self) -> u64 {
        self.done
    }

    /// Whether one has come to its end since this began.
    pub fn has_ended(&self) -> bool {
        self.ended
    }

    /// Notes whether the peer is served by what the learner tells, and takes it.
    pub fn serve(&mut self, served: bool) {
        match served {
            true if self.served.is_some() => {}
            true => self.served = Some(Counted::by(&self.merges.served)),
            false => self.served = None,
        }
    }

    /// Whether other peers of the group are.
    pub fn others_served(&self) -> bool {
        self.merges.served.load(Ordering::Relaxed) > usize::from(self.served.is_some())
    }

    /// Whether one is wanted, whatever the log can do.
    pub fn is_wanted(&self) -> bool {
        self.needed || self.asked != self.done
    }

    /// Whether nothing may be sent before one has come to its end.
    pub fn is_needed(&self) -> bool {
        self.needed
    }

    /// What keeps one that is wanted, if anything is known.
    pub fn kept_by(&self) -> Option<(LinkState, &str)> {
        if self.waits {
            return Some((LinkState::Merging, "queued behind other groups' full syncs"));
        }
        self.failed.as_ref().map(|failed| (failed.state, failed.reason.as_str()))
    }

    /// Whether one is under way to any peer.
    pub fn any_active(&self) -> bool {
        self.merges.any()
    }

    /// Whether one is under way.
    pub fn is_active(&self) -> bool {
        self.under_way.is_some()
    }

    /// The turn of one that may begin now.
    fn turn(&mut self) -> Option<OwnedSemaphorePermit> {
        if self.is_active() || Instant::now() < self.retry_at {
            return None;
        }
        let turn = Arc::clone(&self.merges.turns).try_acquire_owned().ok();
        self.waits = turn.is_none();
        if self.waits {
            self.retry_at = Instant::now() + TURN_PAUSE;
        }
        turn
    }

    /// When the next full sync may start.
    pub fn retry_at(&self) -> Instant {
        self.retry_at
    }

    /// Begins one; what the peer has is told.
    fn begin(
        &mut self,
        turn: OwnedSemaphorePermit,
        route: Route,
        link: Arc<Link>,
        (after, had_ms): (LogId, u64),
    ) {
        let (tell, progress) = watch::channel(MergeProgress::default());
        self.progress = progress;
        self.carries = self.asked;
        let order = Order { after, had_ms, request: self.carries };
        let task = tokio::spawn((self.merges.merger)(route, link, order, tell));
        let counted = Counted::by(&self.merges.under_way);
        self.under_way = Some(UnderWay { task, _counted: counted, _turn: turn });
    }

    /// Waits for the end of the one that is under way.
    pub async fn ended(&mut self) -> Result<(), Unmerged> {
        let Some(under_way) = &mut self.under_way else { return std::future::pending().await };
        let ended = (&mut under_way.task).await;
        let ended = ended.unwrap_or_else(|error| Err(Unmerged::there(error.to_string())));
        self.under_way = None;
        self.failed = ended.clone().err().filter(|failed| failed.diverged.is_none());
        match &ended {
            Ok(()) => {
                (self.needed, self.ended) = (false, true);
                self.done = self.carries;
            }
            Err(_) => self.retry_at = Instant::now() + RETRY_PAUSE,
        }
        ended
    }

    /// Gives up the one that is under way.
    pub fn stop(&mut self) {
        if let Some(under_way) = self.under_way.take() {
            under_way.task.abort();
        }
    }

    /// Progress of the full sync.
    pub fn progress(&self) -> MergeProgress {
        self.progress.borrow().clone()
    }
}

impl Drop for Merging {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Outbound {
    pub(super) fn needs_merge(&self) -> bool {
        self.merging.is_wanted() || self.shipper.state().0 == LinkState::NeedsMerge
    }

    /// Whether the log cannot serve the peer before it is merged. One that an operator has asked for, and
    /// whose turn has not come, keeps nothing up.
    pub(super) fn waits_for_merge(&self) -> bool {
        if self.diverged.is_some() {
            return false; // a stream is opened first, to check again
        }
        let shed = self.merging.is_wanted() && self.shipper.is_shed();
        shed || self.merging.is_needed() || self.shipper.state().0 == LinkState::NeedsMerge
    }

    /// When the log cannot serve the peer, or an operator wants it, the full state travels. What is
    /// learned meanwhile is left to the log.
    pub(super) fn merge_if_due(&mut self) {
        let may = self.held.is_none() && self.diverged.is_none();
        let Some(link) = self.up.clone().filter(|_| may && self.needs_merge()) else { return };
        let Some(turn) = self.merging.turn() else { return };
        self.close("a full sync is in progress".into());
        self.step(Event::Shed);
        let (group, peer) = (self.route.group, &self.route.peer_name);
        let has = (self.shipper.cursor(), self.shipper.had_ms());
        tracing::info!(%group, %peer, from = %has.0, "outgoing full sync started");
        self.merging.begin(turn, self.route.clone(), link, has);
    }

    pub(super) fn merged(&mut self, ended: Result<(), Unmerged>) {
        let (group, peer) = (self.route.group, &self.route.peer_name);
        let progress = self.merging.progress();
        match ended {
            Ok(()) => {
                let (rows, bytes) = (progress.rows, progress.bytes);
                tracing::info!(%group, %peer, rows, bytes, "outgoing full sync finished");
                self.step(Event::Merged);
                self.reopen_at = Instant::now();
                self.reopen_pause = REOPEN_MIN;
            }
            Err(Unmerged { diverged: Some(diverged), .. }) => self.diverge(diverged),
            Err(Unmerged { reason, .. }) => {
                tracing::warn!(%group, %peer, %reason, "outgoing full sync failed: retrying");
            }
        }
    }
}
