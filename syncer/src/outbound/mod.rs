//! The I/O loop around one `Shipper`: feeds it learner events and stream messages, and executes
//! the actions that it returns. All waiting on the outgoing side happens in [`Outbound::run`].

mod diverged;
mod merging;
pub(crate) mod shipper;
mod slow_peer;
mod status;
mod stream;
mod traffic;
mod unsent;

pub use merging::{Merger, Merges};
pub use slow_peer::SHED_AFTER;

use crate::audit::shown::Shown;
use crate::divergence::{Blocked, Diverged};
use crate::learner::News;
use crate::learner::backpressure::Gate;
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
use flotilla_topology::api::{LinkState, LinkStatus, PeerCluster, Standing};
use flotilla_topology::ids::{ClusterId, LogId};
use flotilla_topology::stamp::Hlc;
use merging::Merging;
use parking_lot::Mutex;
use slow_peer::Patience;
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
const REWIND_PATIENCE: Duration = Duration::from_secs(30);

/// The state of a link at the start of an assignment.
#[derive(Debug, Clone, Default)]
pub struct Begin {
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
    pub shed: bool,
    /// Whether the group's learner keeps up.
    pub following: Following,
}

/// The state of an outgoing link that other tasks can read.
#[derive(Clone)]
pub struct Window {
    /// Link status, for PD and operators.
    pub status: Arc<Mutex<LinkStatus>>,
    /// The last position that the receiver has committed, to be recorded in the group.
    pub floor: watch::Receiver<Option<Position>>,
    /// The receiving cluster.
    pub peer: ClusterId,
    /// The timestamp up to which the peer has acknowledged the group's writes in this assignment.
    pub delivered: watch::Receiver<Option<Hlc>>,
    /// Audit results.
    pub audit: Shown,
    /// Whether the group's learner keeps up.
    pub following: Following,
}

/// The outgoing loop of one group and peer.
pub struct Outbound {
    route: Route,
    shipper: Shipper,
    gate: Gate,
    news: mpsc::UnboundedReceiver<News>,
    link: watch::Receiver<Connection>,
    /// PD's record of the peer, which carries the operator's requests.
    told: watch::Receiver<PeerCluster>,
    held: Option<Hold>,
    rewind_epoch: u64,
    up: Option<Arc<Link>>,
    /// The dialer's latest reason for having no connection.
    why_down: String,
    /// Since when the peer has had no open stream.
    away_since: Option<Instant>,
    patience: Patience,
    /// Since when this link has needed the learner to restart at the peer's cursor.
    rewind: Option<Instant>,
    merging: Merging,
    wire: Option<Wire>,
    progress: Option<Progress>,
    opening: Option<Opening>,
    /// Where the group's history comes from; without it, only cursors are checked.
    leaders: Option<Leaders>,
    /// Nothing is sent until a check passes again.
    diverged: Option<Diverged>,
    /// The highest position that the peer has acknowledged.
    acknowledged: LogId,
    unsent: Unsent,
    following: Following,
    /// When the receiver's clock reaches the timestamps that it last parked.
    parked_until: Option<Instant>,
    audit: Shown,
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
    gauges: Option<Gauges>,
    floor: watch::Sender<Option<Position>>,
    delivered: watch::Sender<Option<Hlc>>,
}

impl Outbound {
    /// Ships the learner's `events` to the peer that `record` describes.
    pub fn new(
        route: Route,
        begin: Begin,
        gate: Gate,
        news: mpsc::UnboundedReceiver<News>,
        link: watch::Receiver<Connection>,
        told: watch::Receiver<PeerCluster>,
        merges: Merges,
    ) -> (Outbound, Window) {
        let now = Instant::now();
        let (rewind_epoch, merge_epoch) = {
            let told = told.borrow();
            (told.rewind_epoch, told.merge_epoch)
        };
        let (floor, floors) = watch::channel(None);
        let status = Arc::new(Mutex::new(LinkStatus {
            detail: "not connected yet".into(),
            lag_unknown: true,
            merged: Some(begin.merged),
            cursor: begin.had.as_ref().unwrap_or(&begin.base).id,
            ..LinkStatus::new(route.group, route.peer, LinkState::Disconnected)
        }));
        let audit = Shown::default();
        let following = begin.following.clone();
        let delivered = watch::Sender::new(None);
        let window = Window {
            status: Arc::clone(&status),
            floor: floors,
            peer: route.peer,
            delivered: delivered.subscribe(),
            audit: audit.clone(),
            following,
        };
        let unsent = Unsent::new(&begin, (now, clock::wall_ms()));
        let acknowledged = begin.had.as_ref().filter(|_| begin.lacks_since.is_none());
        let acknowledged = acknowledged.map_or(LogId::default(), |had| had.id);
        let mut shipper = Shipper::new(begin.base, now);
        if let Some(had) = &begin.had {
            shipper = shipper.remembering(had, begin.lacks_since);
        }
        if begin.shed {
            shipper.step(now, Event::Shed, &mut Vec::new());
        }
        let gauges = Some(Gauges::of(&route));
        let outbound = Outbound {
            route,
            shipper,
            gate,
            news,
            link,
            held: None,
            rewind_epoch,
            told,
            up: None,
            why_down: String::new(),
            away_since: Some(now),
            patience: Patience::new(now),
            rewind: None,
            merging: Merging::new(merges, merge_epoch, begin.merged),
            wire: None,
            progress: None,
            opening: None,
            leaders: None,
            diverged: None,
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
            gauges,
            floor,
            delivered,
        };
        (outbound, window)
    }

    /// Compares the group's history with the peer's before each stream.
    pub fn checking(self, leaders: Leaders) -> Outbound {
        Outbound { leaders: Some(leaders), ..self }
    }

    /// Runs until the learner has stopped or must be restarted.
    pub async fn run(mut self) {
        let mut publish_at = Instant::now();
        loop {
            self.look_at_peer();
            self.look_at_link();
            self.merge_if_due();
            self.open_if_due();
            if self.must_rewind() {
                return;
            }
            if Instant::now() >= publish_at {
                self.look_at_progress();
                self.shed_if_due();
                self.publish();
                publish_at = Instant::now() + STATUS_INTERVAL;
            }
            let wake = self.wake_at().min(publish_at);
            tokio::select! {
                news = self.news.recv() => match news {
                    Some(news) => self.take_news(news),
                    None => return,
                },
                changed = self.link.changed() => if changed.is_err() { return self.pour_away().await },
                changed = self.told.changed() => if changed.is_err() { return self.pour_away().await },
                opened = opened(&mut self.opening) => self.opened(opened),
                message = next(&mut self.wire) => self.message(message),
                merged = self.merging.ended() => self.merged(merged),
                () = sleep_until(wake.into()) => {
                    self.look_at_progress();
                    self.step(Event::Tick);
                }
            }
        }
    }

    /// Restarting the learner aborts the full syncs to other peers, which then compare everything
    /// again. The restart therefore waits for them, up to [`REWIND_WAIT_MAX`].
    fn must_rewind(&self) -> bool {
        self.rewind
            .is_some_and(|since| !self.merging.any_active() || since.elapsed() > REWIND_PATIENCE)
    }

    fn wake_at(&self) -> Instant {
        let far = Instant::now() + STATUS_INTERVAL;
        let may_open = self.up.is_some() && self.held.is_none();
        let idle = may_open && self.wire.is_none() && self.opening.is_none();
        let idle = idle && !self.merging.is_active();
        let reopen = match self.waits_for_merge() {
            true => idle.then(|| self.merging.retry_at()),
            false => idle.then_some(self.reopen_at),
        };
        self.shipper.deadline().into_iter().chain(reopen).min().unwrap_or(far)
    }

    /// Runs after the peer was removed. Discards this link's entries as they are learned, so that
    /// backpressure does not stop the group's other links.
    async fn pour_away(mut self) {
        // Links that need the learner restarted would otherwise wait for this full sync.
        self.merging.stop();
        self.gauges = None;
        self.close("the peer was removed".into());
        self.step(Event::Shed);
        while let Some(news) = self.news.recv().await {
            if let News::Committed(entries) = news {
                self.gate.sub(entries.iter().map(|entry| entry.bytes).sum());
            }
        }
    }

    fn look_at_peer(&mut self) {
        let (held, epoch, merge_epoch) = {
            let peer = self.told.borrow_and_update();
            (Hold::of(&peer), peer.rewind_epoch, peer.merge_epoch)
        };
        self.merging.asked(merge_epoch);
        let rewound = std::mem::replace(&mut self.rewind_epoch, epoch) != epoch;
        if held == self.held && !rewound {
            return;
        }
        let why = held.map_or("rewound by an operator", Hold::reason);
        let (group, peer) = (self.route.group, &self.route.peer_name);
        tracing::info!(%group, %peer, why = if held.is_some() || rewound { why } else { "resumed" });
        self.close(why.into());
        if held.is_some() {
            self.merging.stop();
        }
        self.held = held;
        self.reopen_at = Instant::now();
        self.reopen_backoff.reset();
        if held == Some(Hold::Fenced) {
            // A fenced peer must not hold memory or delay the learner. It gets a full sync when it
            // returns.
            self.step(Event::Shed);
        }
    }

    fn look_at_link(&mut self) {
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
            self.up = up;
            self.diverged = None; // the peer may be at another incarnation now
            self.reopen_at = Instant::now();
            self.reopen_backoff.reset();
        }
    }

    fn open_if_due(&mut self) {
        let Some(link) = &self.up else { return };
        let busy = self.wire.is_some() || self.opening.is_some();
        let busy = busy || self.waits_for_merge() || self.merging.is_active();
        if busy || self.held.is_some() || Instant::now() < self.reopen_at {
            return;
        }
        let opening = open(Arc::clone(link), self.route.clone(), self.leaders.clone());
        self.opening = Some(tokio::spawn(opening));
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
        self.away_since = self.away_since.or_else(|| Some(Instant::now()));
        self.step(Event::LinkDown(reason));
        self.tell_others();
    }

    /// Closes a failed stream and schedules its reopening. The connection may still be up.
    fn lost(&mut self, reason: String) {
        self.close(reason);
        let stuck = matches!(self.shipper.state().0, LinkState::Refused | LinkState::NeedsMerge);
        let backoff = self.reopen_backoff.next_pause();
        let pause = if stuck || self.diverged.is_some() { REFUSED_PAUSE } else { backoff };
        self.reopen_at = Instant::now() + pause;
    }

    fn take_news(&mut self, news: News) {
        match news {
            News::Committed(entries) => {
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
            News::Jumped(to) => {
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
                self.acked(Event::Acked(cursor), committed_ms, offset_ms);
                self.unsent.reached(self.shipper.cursor().index);
            }
            Ok(Message::Gap { group, cursor }) if group == route.group => {
                tracing::info!(group = %route.group, peer = %route.peer_name, %cursor, "rewinds");
                self.step(Event::Gap(cursor));
            }
            Ok(Message::Parked { group, ahead_ms }) if group == route.group => {
                self.patience.parked(Instant::now());
                self.parked_until = Instant::now().checked_add(Duration::from_millis(ahead_ms));
                self.step(Event::Parked { ahead_ms });
            }
            Ok(Message::Refused { reason }) => {
                tracing::warn!(group = %route.group, peer = %route.peer_name, %reason, "refused");
                self.diverged = None;
                self.step(Event::Refused(reason.clone()));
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
        self.unsent.reached(cursor.index);
        if cursor == LogId::default() && self.begins_with_state() {
            self.merging.need();
        }
        let merges_first = self.waits_for_merge();
        if merges_first {
            self.wire = None; // no batch may get ahead of the full sync
        }
        self.away_since = None;
        self.traffic.reopened();
        self.step(Event::LinkUp(cursor));
        self.tell_others();
        self.reopen_backoff.reset();
        if merges_first || self.shipper.state().0 == LinkState::NeedsMerge {
            self.lost("the peer needs a full sync first".into());
        }
        self.stop_at_foreign_cursor();
    }

    /// Whether the log alone would be wrong for a peer that has nothing of it: the peer was added
    /// later, one of the two is rejoining, or the peer has created the namespace again.
    fn begins_with_state(&self) -> bool {
        let rejoins = self.told.borrow().merge_epoch > 0 || self.route.origin.incarnation.0 > 1;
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
        self.acked(event, 0, 0);
    }

    fn acked(&mut self, event: Event, committed_ms: u64, offset_ms: i64) {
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
        self.gate.sub((before + fresh).saturating_sub(self.shipper.backlog().bytes));
        for action in actions {
            match action {
                Action::Send(parcel) => self.send(parcel),
                Action::Floor(position) => {
                    self.acknowledged_at = Some(now);
                    self.acknowledged = position.id;
                    self.floor.send_replace(Some(position));
                }
                Action::Delivered(born) => {
                    for born_ms in born {
                        self.lag.delivered(now, born_ms, committed_ms, offset_ms);
                        let lag = committed_ms as f64 - offset_ms as f64 - born_ms as f64;
                        metrics::histogram!(
                            "flotilla_link_lag_seconds", "peer" => self.route.peer_name.clone()
                        )
                        .record((lag / 1000.0).max(0.0));
                    }
                }
                Action::Rewind => self.begin_anew(now),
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
            Hold::Fenced => "fenced by this cluster: undo with `flotilla link return`",
        }
    }
}
