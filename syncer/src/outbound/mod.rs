//! The I/O loop around one `Shipper`: feeds it learner events and stream messages, and executes
//! the actions that it returns. All waiting on the outgoing side happens in [`Outbound::run`].

mod diverged;
mod merging;
mod queue;
pub(crate) mod shipper;
mod slow_peer;
mod status;
mod stream;
mod succession;
mod traffic;
mod unsent;
mod upgrade;

pub use merging::{FullSyncRunner, GroupFullSyncs};
pub use queue::Queue;
pub use slow_peer::DETACH_AFTER;

use crate::audit::results::AuditResults;
use crate::divergence::{Blocked, Diverged};
use crate::learner::LearnerEvent;
use crate::learner::backpressure::BacklogCounter;
use crate::learner::following::Following;
use crate::learner::learned::Position;
use crate::link::LinkError;
use crate::link::dial::{Link, LinkStatus as Connection};
use crate::link::lag::Lag;
use crate::link::progress::Progress;
use crate::link::stream::Wire;
use crate::local::leaders::Leaders;
use crate::outbound::shipper::{Action, Event, Shipper};
use crate::route::Route;
use crate::wire::Message;
use flotilla_base::backoff::Backoff;
use flotilla_base::clock;
use flotilla_base::ticks::next_tick;
use flotilla_group::sync::succession::Succession;
use flotilla_topology::api::{LinkState, LinkStatus, PeerCluster, Standing, Transfer};
use flotilla_topology::ids::{ClusterId, Incarnation, LogId};
use flotilla_topology::policy::FormatLevel;
use flotilla_topology::stamp::Hlc;
use merging::FullSyncScheduler;
use parking_lot::Mutex;
use slow_peer::SlowPeerDetector;
use status::Gauges;
use std::sync::Arc;
use std::time::{Duration, Instant};
use stream::{Opening, next, open, opened, stage};
use tokio::sync::{mpsc, watch};
use tokio::time::sleep_until;
use unsent::Unsent;

/// The first backoff pause before a stream is reopened.
const REOPEN_MIN: Duration = Duration::from_millis(50);
/// The longest backoff pause before a stream is reopened.
const REOPEN_MAX: Duration = Duration::from_secs(1);
/// The pause after the receiver has refused the stream or cannot be served. An immediate retry
/// would fail too, because the cause must be removed first.
const REFUSED_PAUSE: Duration = Duration::from_secs(5);
/// How often the status is refreshed.
const STATUS_INTERVAL: Duration = Duration::from_millis(500);
/// How long a restart of the learner for one peer waits for full syncs to other peers.
const REWIND_WAIT_MAX: Duration = Duration::from_secs(30);

/// The state of a link at the start of an assignment.
#[derive(Debug, Clone, Default)]
pub struct LinkStart {
    /// The learner delivers the entries after this position.
    pub base: Position,
    /// The peer's acknowledged position, if the group has recorded one.
    pub had: Option<Position>,
    /// Set if an unfinished full sync recorded `had`: the peer really has our writes only up to
    /// this time, in milliseconds.
    pub lacks_since: Option<u64>,
    /// The last operator request for a full sync that was completed.
    pub merged: u64,
    /// The peer is unreachable or paused, and the learner starts past its cursor: see
    /// [`Event::Detach`].
    pub detached: bool,
    /// How the group's log continues its parent's, if it is the child of a split.
    pub succession: Option<Succession>,
    /// Whether the group's learner keeps up.
    pub following: Following,
}

/// The state of an outgoing link that other tasks can read.
#[derive(Clone)]
pub struct LinkView {
    /// Link status, for PD and operators.
    pub status: Arc<Mutex<LinkStatus>>,
    /// The progress of the running full sync, if there is one.
    pub transfer: Arc<Mutex<Option<Transfer>>>,
    /// The last position that the receiver has committed, to be recorded in the group.
    pub acked: watch::Receiver<Option<Position>>,
    /// The receiving cluster.
    pub peer: ClusterId,
    /// The timestamp up to which the peer has acknowledged the group's writes in this assignment.
    pub delivered: watch::Receiver<Option<Hlc>>,
    /// What it has not acknowledged. Unlike `status`, this is always current.
    pub queue: Arc<Mutex<Queue>>,
    /// Audit results.
    pub audit: AuditResults,
    /// Whether the group's learner keeps up.
    pub following: Following,
}

/// The outgoing loop of one group and peer.
pub struct Outbound {
    route: Route,
    shipper: Shipper,
    counter: BacklogCounter,
    events: mpsc::UnboundedReceiver<LearnerEvent>,
    link: watch::Receiver<Connection>,
    /// PD's record of the peer, which carries the operator's requests.
    record: watch::Receiver<PeerCluster>,
    held: Option<Hold>,
    rewind_epoch: u64,
    up: Option<Arc<Link>>,
    /// The peer's incarnation on the latest connection.
    peer_incarnation: Option<Incarnation>,
    /// The dialer's latest reason for having no connection.
    why_down: String,
    /// Since when the peer has had no open stream.
    disconnected_since: Option<Instant>,
    slow_peer: SlowPeerDetector,
    /// Since when this link has needed the learner to restart at the peer's cursor.
    rewind: Option<Instant>,
    full_sync: FullSyncScheduler,
    wire: Option<Wire>,
    progress: Option<Progress>,
    opening: Option<Opening>,
    /// Where the group's history comes from; without it, only cursors are checked.
    leaders: Option<Leaders>,
    /// Nothing is sent until a check passes again.
    diverged: Option<Diverged>,
    upgrade: upgrade::UpgradeWait,
    /// The highest position that the peer has acknowledged.
    acknowledged: LogId,
    unsent: Unsent,
    following: Following,
    /// When the receiver's clock reaches the timestamps that it last parked.
    parked_until: Option<Instant>,
    audit: AuditResults,
    reopen_at: Instant,
    reopen_backoff: Backoff,
    lag: Lag,
    traffic: traffic::Traffic,
    /// When the oldest write that is not sent yet reached this syncer, by the wall clock.
    queued_ms: Option<u64>,
    /// Bytes and log entries learned so far, for the mean entry size.
    learned: (usize, u64),
    acknowledged_at: Option<Instant>,
    status: Arc<Mutex<LinkStatus>>,
    transfer: Arc<Mutex<Option<Transfer>>>,
    gauges: Option<Gauges>,
    acked: watch::Sender<Option<Position>>,
    delivered: watch::Sender<Option<Hlc>>,
    queue: Arc<Mutex<Queue>>,
}

impl Outbound {
    /// Ships the learner's `events` to the peer that `record` describes.
    pub fn new(
        route: Route,
        begin: LinkStart,
        counter: BacklogCounter,
        events: mpsc::UnboundedReceiver<LearnerEvent>,
        link: watch::Receiver<Connection>,
        record: watch::Receiver<PeerCluster>,
        full_syncs: GroupFullSyncs,
    ) -> (Outbound, LinkView) {
        let now = Instant::now();
        let (rewind_epoch, merge_epoch) = {
            let record = record.borrow();
            (record.rewind_epoch, record.merge_epoch)
        };
        let (acked, acked_watch) = watch::channel(None);
        let status = Arc::new(Mutex::new(LinkStatus {
            detail: "not connected yet".into(),
            lag_unknown: true,
            merged: Some(begin.merged),
            cursor: begin.had.as_ref().unwrap_or(&begin.base).id,
            ..LinkStatus::new(route.group, route.peer, LinkState::Disconnected)
        }));
        let audit = AuditResults::default();
        let following = begin.following.clone();
        let delivered = watch::Sender::new(None);
        let view = LinkView {
            status: Arc::clone(&status),
            transfer: Arc::default(),
            acked: acked_watch,
            peer: route.peer,
            delivered: delivered.subscribe(),
            queue: Arc::default(),
            audit: audit.clone(),
            following,
        };
        let unsent = Unsent::new(&begin, (now, clock::wall_ms()));
        let acknowledged = begin.had.as_ref().filter(|_| begin.lacks_since.is_none());
        let acknowledged = acknowledged.map_or(LogId::default(), |had| had.id);
        let succession = begin.succession_for(route.origin);
        let mut shipper = Shipper::new(begin.base, now);
        if let Some(had) = &begin.had {
            shipper = shipper.with_acked(had, begin.lacks_since).with_succession(succession);
        }
        if begin.detached {
            shipper.step(now, Event::Detach, &mut Vec::new());
        }
        let gauges = Some(Gauges::of(&route));
        let outbound = Outbound {
            route,
            shipper,
            counter,
            events,
            link,
            held: None,
            rewind_epoch,
            record,
            up: None,
            peer_incarnation: None,
            why_down: String::new(),
            disconnected_since: Some(now),
            slow_peer: SlowPeerDetector::new(now),
            rewind: None,
            full_sync: FullSyncScheduler::new(full_syncs, merge_epoch, begin.merged),
            wire: None,
            progress: None,
            opening: None,
            leaders: None,
            diverged: None,
            upgrade: Default::default(),
            acknowledged,
            unsent,
            following: begin.following,
            parked_until: None,
            audit,
            reopen_at: now,
            reopen_backoff: Backoff::new(REOPEN_MIN, REOPEN_MAX),
            lag: Lag::default(),
            traffic: traffic::Traffic::new(now),
            queued_ms: None,
            learned: (0, 0),
            acknowledged_at: None,
            status,
            transfer: Arc::clone(&view.transfer),
            gauges,
            acked,
            delivered,
            queue: Arc::clone(&view.queue),
        };
        (outbound, view)
    }

    /// Compares the group's history with the peer's before each stream.
    pub fn checking(self, leaders: Leaders) -> Outbound {
        Outbound { leaders: Some(leaders), ..self }
    }

    /// Runs until the learner has stopped or must be restarted.
    pub async fn run(mut self) {
        let mut publish_at = Instant::now();
        loop {
            self.apply_peer_record();
            self.apply_connection();
            self.start_full_sync_if_due();
            self.open_if_due();
            if self.must_rewind() {
                return;
            }
            let now = Instant::now();
            self.queue.lock().set(self.shipper.backlog().bytes, self.unsent.lag(now).0, now);
            if now >= publish_at {
                self.check_progress();
                self.detach_if_due();
                self.publish();
                publish_at = next_tick(STATUS_INTERVAL).deadline().into_std();
            }
            let wake = self.wake_at().min(publish_at);
            tokio::select! {
                event = self.events.recv() => match event {
                    Some(event) => self.handle_learner_event(event),
                    None => return,
                },
                changed = self.link.changed() => if changed.is_err() {
                    return self.discard_entries().await;
                },
                changed = self.record.changed() => if changed.is_err() {
                    return self.discard_entries().await;
                },
                opened = opened(&mut self.opening) => {
                    self.opened(opened);
                    if self.is_returning() || self.shipper.offers_succession() {
                        publish_at = Instant::now(); // PD waits for this to count the peer as live
                    }
                }
                message = next(&mut self.wire) => self.message(message),
                result = self.full_sync.ended() => self.full_sync_ended(result),
                () = sleep_until(wake.into()) => {
                    self.check_progress();
                    self.step(Event::Tick);
                }
            }
        }
    }

    /// Restarting the learner aborts the full syncs to other peers, which then compare everything
    /// again. The restart therefore waits for them, up to [`REWIND_WAIT_MAX`].
    fn must_rewind(&self) -> bool {
        self.rewind
            .is_some_and(|since| !self.full_sync.any_active() || since.elapsed() > REWIND_WAIT_MAX)
    }

    fn is_returning(&self) -> bool {
        self.record.borrow().standing == Standing::Returning
    }

    fn wake_at(&self) -> Instant {
        let far = Instant::now() + STATUS_INTERVAL;
        let may_open = self.up.is_some() && self.held.is_none();
        let idle = may_open && self.wire.is_none() && self.opening.is_none();
        let idle = idle && !self.full_sync.is_active();
        let reopen = match self.waits_for_full_sync() {
            true => idle.then(|| self.full_sync.retry_at()),
            false => idle.then_some(self.reopen_at),
        };
        self.shipper.deadline().into_iter().chain(reopen).min().unwrap_or(far)
    }

    /// Runs after the peer was removed. Discards this link's entries as they are learned, so that
    /// backpressure does not stop the group's other links.
    async fn discard_entries(mut self) {
        // Links that need the learner restarted would otherwise wait for this full sync.
        self.full_sync.stop();
        self.gauges = None;
        self.close("the peer was removed".into());
        self.step(Event::Detach);
        while let Some(event) = self.events.recv().await {
            if let LearnerEvent::Committed(entries) = event {
                self.counter.sub(entries.iter().map(|entry| entry.bytes).sum());
            }
        }
    }

    fn apply_peer_record(&mut self) {
        let (held, epoch, merge_epoch) = {
            let peer = self.record.borrow_and_update();
            (Hold::of(&peer), peer.rewind_epoch, peer.merge_epoch)
        };
        self.full_sync.requested(merge_epoch);
        let rewound = std::mem::replace(&mut self.rewind_epoch, epoch) != epoch;
        if held == self.held && !rewound {
            return;
        }
        let why = held.map_or("rewound by an operator", Hold::reason);
        let (group, peer) = (self.route.group, &self.route.peer_name);
        tracing::info!(%group, %peer, why = if held.is_some() || rewound { why } else { "resumed" });
        self.close(why.into());
        if held.is_some() {
            self.full_sync.stop();
        }
        self.held = held;
        if held.is_none() {
            // The link's detail must show the dialer's reason again, even if that is unchanged.
            self.why_down.clear();
        }
        self.reopen_at = Instant::now();
        self.reopen_backoff.reset();
        if held == Some(Hold::Fenced) {
            // A fenced peer must not hold memory or delay the learner. It gets a full sync when it
            // returns.
            self.step(Event::Detach);
        }
    }

    fn apply_connection(&mut self) {
        let (up, detail) = match &*self.link.borrow_and_update() {
            Connection::Up(link) => (Some(Arc::clone(link)), "opening the stream".into()),
            Connection::Down(reason) => (None, reason.clone()),
        };
        let same = match (&self.up, &up) {
            (Some(old), Some(new)) => Arc::ptr_eq(old, new),
            (None, None) => {
                if self.why_down != detail {
                    self.why_down.clone_from(&detail);
                    self.step(Event::LinkDown(detail.clone()));
                }
                true
            }
            _ => false,
        };
        if !same {
            self.close(detail);
            if let Some(link) = &up {
                let before = self.peer_incarnation.replace(link.incarnation);
                if self.is_returning() && before.is_some_and(|it| it < link.incarnation) {
                    self.full_sync.expect_request();
                }
            }
            self.up = up;
            self.diverged = None; // the peer may be at another incarnation now
            self.upgrade.blocked_by = None;
            self.reopen_at = Instant::now();
            self.reopen_backoff.reset();
        }
    }

    fn open_if_due(&mut self) {
        let Some(link) = &self.up else { return };
        let busy = self.wire.is_some() || self.opening.is_some();
        let busy = busy || self.waits_for_full_sync() || self.full_sync.is_active();
        if busy || self.held.is_some() || Instant::now() < self.reopen_at {
            return;
        }
        let link = Arc::clone(link);
        self.follow_level(link.known_level());
        if self.upgrade.blocked_by.is_some() {
            self.reopen_at = Instant::now() + STATUS_INTERVAL;
            return;
        }
        let opening = open(link, self.route.clone(), self.leaders.clone());
        self.opening = Some(tokio::spawn(opening));
    }

    /// Takes note of the peer's level. A running full sync may yet fail for the earlier one.
    fn follow_level(&mut self, level: Option<FormatLevel>) {
        if !self.full_sync.is_active() && self.upgrade.follow(level) {
            self.full_sync.end_upgrade_pause();
        }
    }

    fn opened(&mut self, opened: Result<(Wire, Message), Blocked>) {
        self.opening = None;
        match opened {
            Ok((wire, first)) => {
                self.wire = Some(wire);
                self.message(Ok(first));
            }
            Err(Blocked::Diverged(diverged)) => self.diverge(diverged),
            Err(Blocked::Refused(reason)) => self.message(Ok(Message::Refused { reason })),
            Err(Blocked::Failed(reason)) => self.lost(reason),
        }
    }

    fn close(&mut self, reason: String) {
        if let Some(opening) = self.opening.take() {
            opening.abort();
        }
        (self.wire, self.progress) = (None, None);
        self.disconnected_since = self.disconnected_since.or_else(|| Some(Instant::now()));
        self.step(Event::LinkDown(reason));
        self.update_served();
    }

    /// Closes a failed stream and schedules its reopening. The connection may still be up.
    fn lost(&mut self, reason: String) {
        self.close(reason);
        let stuck = matches!(self.shipper.state().0, LinkState::Refused | LinkState::NeedsMerge);
        let backoff = self.reopen_backoff.next_pause();
        let pause = if stuck || self.diverged.is_some() { REFUSED_PAUSE } else { backoff };
        self.reopen_at = Instant::now() + pause;
    }

    fn handle_learner_event(&mut self, event: LearnerEvent) {
        match event {
            LearnerEvent::Committed(entries) => {
                let first = entries.first().map_or(0, |entry| entry.prev.index);
                let last = entries.last().map_or(first, |entry| entry.at.id.index);
                self.learned.0 += entries.iter().map(|entry| entry.bytes).sum::<usize>();
                self.learned.1 += last.saturating_sub(first);
                let clocks = (Instant::now(), clock::wall_ms());
                entries.iter().for_each(|entry| self.unsent.learned(entry, clocks));
                if entries.iter().any(|entry| !entry.effects.is_empty()) {
                    self.queued_ms.get_or_insert(clocks.1);
                }
                self.step(Event::Committed(entries));
                self.stop_at_foreign_cursor();
            }
            LearnerEvent::Jumped(to) => {
                self.unsent.skipped(to.index);
                self.step(Event::Jumped(to));
                self.lost("the required log entries were purged".into());
            }
        }
    }

    fn message(&mut self, message: Result<Message, LinkError>) {
        let (route, offset_ms) = (&self.route, self.offset_ms());
        match message {
            Ok(Message::Cursor { group, cursor }) if group == route.group => self.link_up(cursor),
            Ok(Message::Ack { group, cursor, received_ms, committed_ms })
                if group == route.group =>
            {
                stage("commit_there", committed_ms.saturating_sub(received_ms));
                self.traffic.acked(cursor.index, received_ms, committed_ms, offset_ms);
                self.served();
                self.step_with_clock(Event::Acked(cursor), committed_ms, offset_ms);
                self.unsent.reached(self.shipper.cursor().index);
            }
            Ok(Message::Gap { group, cursor }) if group == route.group => {
                tracing::info!(group = %route.group, peer = %route.peer_name, %cursor, "rewinds");
                self.step(Event::Gap(cursor));
            }
            Ok(Message::Parked { group, ahead_ms }) if group == route.group => {
                self.slow_peer.parked(Instant::now());
                self.parked_until = Instant::now().checked_add(Duration::from_millis(ahead_ms));
                self.step(Event::Parked { ahead_ms });
            }
            Ok(Message::Refused { reason }) => {
                tracing::warn!(group = %route.group, peer = %route.peer_name, %reason, "refused");
                self.diverged = None;
                let had_offered = self.shipper.offers_succession();
                self.step(Event::Refused(reason.clone()));
                if had_offered && !self.shipper.offers_succession() {
                    self.unsent.reached(0); // the peer lacks writes of the parent
                }
                self.lost(reason);
            }
            Ok(other) => self.lost(format!("unexpected message from the receiver: {other:?}")),
            Err(error) => self.lost(error.to_string()),
        }
    }

    /// Handles the cursor with which the receiver answers a new stream.
    fn link_up(&mut self, cursor: LogId) {
        self.served();
        if let Some(diverged) = self.fell_back(cursor) {
            return self.diverge(diverged);
        }
        self.diverged = None;
        match self.sends_succession(cursor) {
            Some(true) => {}
            Some(false) => {
                self.unsent.reached(cursor.index);
                if cursor == LogId::default() && self.needs_initial_full_sync() {
                    self.shipper.abandon_succession();
                    self.full_sync.need();
                }
            }
            None => return self.lost("the peer has not reported its format level yet".into()),
        }
        let full_sync_first = self.waits_for_full_sync();
        if full_sync_first {
            self.wire = None; // no batch may get ahead of the full sync
        }
        self.disconnected_since = None;
        self.traffic.reopened();
        self.step(Event::LinkUp(cursor));
        self.update_served();
        self.reopen_backoff.reset();
        if full_sync_first || self.shipper.state().0 == LinkState::NeedsMerge {
            self.lost("the peer needs a full sync first".into());
        }
        self.stop_at_foreign_cursor();
    }

    /// Whether the log alone would be wrong for a peer that has nothing of it: the peer was added
    /// later, one of the two is rejoining, or the peer has created the namespace again.
    fn needs_initial_full_sync(&self) -> bool {
        let rejoins = self.record.borrow().merge_epoch > 0 || self.route.origin.incarnation.0 > 1;
        rejoins || self.acknowledged.index > 0
    }

    /// Records that the peer's nodes have answered over this connection.
    fn served(&self) {
        self.up.iter().for_each(|link| link.served.note());
    }

    fn offset_ms(&self) -> i64 {
        self.up.as_ref().map_or(0, |link| link.clock.lock().offset_ms())
    }

    fn step(&mut self, event: Event) {
        self.step_with_clock(event, 0, 0);
    }

    fn step_with_clock(&mut self, event: Event, committed_ms: u64, offset_ms: i64) {
        let fresh = match &event {
            Event::Committed(entries) => entries.iter().map(|entry| entry.bytes).sum(),
            _ => 0,
        };
        let (now, before) = (Instant::now(), self.shipper.backlog().bytes);
        let mut actions = Vec::new();
        self.shipper.step(now, event, &mut actions);
        if let Some(hlc) = self.shipper.delivered() {
            self.delivered.send_if_modified(|known| known.replace(hlc) != Some(hlc));
        }
        let drained = (before + fresh).saturating_sub(self.shipper.backlog().bytes);
        self.counter.sub(drained);
        if drained > 0 {
            self.queue.lock().drain(drained, now);
        }
        for action in actions {
            match action {
                Action::Send(outgoing) => self.send(outgoing),
                Action::RecordAck(position) => {
                    self.acknowledged_at = Some(now);
                    self.acknowledged = position.id;
                    self.acked.send_replace(Some(position));
                }
                Action::Delivered(evaluated) => {
                    for evaluated_ms in evaluated {
                        self.lag.delivered(now, evaluated_ms, committed_ms, offset_ms);
                        let lag = committed_ms as f64 - offset_ms as f64 - evaluated_ms as f64;
                        metrics::histogram!(
                            "flotilla_link_lag_seconds", "peer" => self.route.peer_name.clone()
                        )
                        .record((lag / 1000.0).max(0.0));
                    }
                }
                Action::Rewind => self.rewind_or_full_sync(now),
                Action::Reset(reason) => {
                    let (group, peer) = (self.route.group, &self.route.peer_name);
                    tracing::warn!(%group, %peer, %reason, "reopening the stream");
                    self.lost(reason);
                }
            }
        }
    }
}

/// How an operator has stopped the link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Hold {
    Paused,
    Fenced,
}

impl Hold {
    fn of(peer: &PeerCluster) -> Option<Hold> {
        match peer.standing {
            Standing::Fenced => Some(Hold::Fenced),
            Standing::Live | Standing::Returning => peer.paused.then_some(Hold::Paused),
        }
    }

    fn state(self) -> LinkState {
        match self {
            Hold::Paused => LinkState::Paused,
            Hold::Fenced => LinkState::Fenced,
        }
    }

    fn reason(self) -> &'static str {
        match self {
            Hold::Paused => "paused by an operator: undo with `flotilla link resume`",
            Hold::Fenced => "fenced by this cluster",
        }
    }
}
