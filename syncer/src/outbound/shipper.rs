//! Ships one group's committed log to one peer cluster, using a sliding window. A pure state
//! machine: events and the time go in, actions come out. Sockets are in `link`, the learner in
//! `learner`.
//!
//! The [`Shipper`] has no durable state. The cursor (the position that the receiver has committed)
//! is stored at the receiver, which reports it when the link comes up. Invariants:
//! * cursor <= sent, and every learned entry after the cursor is kept unless the peer is detached.
//!   The cursor may be ahead of a learner that is still catching up.
//! * Only the receiver moves the cursor. We may resend (it skips duplicates), but never skip.
//! * A batch consists of whole entries, and starts where the previous batch on this connection
//!   ended.
//! * At most [`WINDOW_BATCHES`] and about [`WINDOW_BYTES`] are unacknowledged.
//!
//! If the entries after the receiver's cursor have been purged, the link stops with `needs-merge`,
//! because continuing would leave a gap.
//!
//! The syncer sends no row of format level 4 or 5 to a cluster below the row's level, such as one
//! that is linked later or returns from a fence. The group's log or full sync stops before the
//! batch that holds one. The link is then `refused`, and continues by itself once that cluster is
//! upgraded.

mod status;
mod succession;

pub use status::Backlog;

use crate::learner::learned::{Learned, Position};
use flotilla_group::messages::sync::RemoteEffect;
use flotilla_group::sync::home::notice::Dependency;
use flotilla_group::sync::succession::Succession;
use flotilla_topology::api::LinkState;
use flotilla_topology::ids::LogId;
use flotilla_topology::refusal::RefusalKind;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::wire::BATCH_BYTES_MAX;

/// Unacknowledged batches per group and peer: at 200 ms round trip still 2,560 batches a second.
pub const WINDOW_BATCHES: usize = 512;
/// Unacknowledged bytes per group and peer; the last batch may exceed the limit. Enough for one
/// group to send 160 MB/s at a round trip of 200 ms.
pub const WINDOW_BYTES: usize = 32 << 20;
/// After this many entries with nothing to ship, an empty batch advances the cursor so that the log
/// can be purged. Must be far above one: each batch creates such an entry in the receiver's log, so
/// the two clusters would keep answering each other.
pub const SILENT_ENTRIES_MAX: u64 = 1024;
/// With data in flight and no byte moving for this long, the stream is reopened.
pub const STALL_AFTER: Duration = Duration::from_secs(5);
/// The stall timeout grows by one second per this many bytes in the oldest batch, by at most four
/// seconds, to give the receiver time to commit it.
const COMMIT_BYTES_PER_SECOND: usize = 16 << 20;
/// The pause before resending after a gap, which limits the cost of repeated gap reports.
pub const REWIND_PAUSE: Duration = Duration::from_millis(20);

const _: () = assert!(WINDOW_BYTES >= 2 * BATCH_BYTES_MAX);

/// An input of the shipper.
#[derive(Debug, Clone)]
pub enum Event {
    /// Newly committed entries. Each range starts where the previous one ended.
    Committed(Vec<Arc<Learned>>),
    /// A Raft snapshot replaced the entries up to here, so the learner will never deliver them.
    Jumped(LogId),
    /// Drop the backlog of a disconnected peer to free memory. When the peer returns, the learner
    /// must re-read the log.
    Detach,
    /// A full sync has completed. The receiver reports its new cursor on the next stream.
    FullSyncDone,
    /// A stream is open, and the receiver has committed everything up to this position.
    LinkUp(LogId),
    /// The stream has closed, and its in-flight batches count as lost.
    LinkDown(String),
    /// The receiver has committed everything up to this position.
    Acked(LogId),
    /// Bytes of the stream have moved, although no batch is acknowledged yet.
    Moved,
    /// A batch started past the receiver's position, which is given here.
    Gap(LogId),
    /// The receiver holds our batches until its clock has caught up with their timestamps.
    Parked {
        /// How far our timestamps are ahead.
        ahead_ms: u64,
    },
    /// The receiver has refused the stream.
    Refused(String),
    /// Time has passed.
    Tick,
}

/// A batch of whole entries. The I/O loop adds the origin, the group and the send time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OutgoingBatch {
    /// Everything up to here was sent earlier.
    pub from: LogId,
    /// The position after the batch's last entry.
    pub to: Position,
    /// When its oldest effect was evaluated; 0 without effects.
    pub evaluated_ms: u64,
    /// Its effects, in order.
    pub effects: Vec<RemoteEffect>,
}

/// An output of the shipper. Actions must be executed in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Send this on the stream.
    Send(OutgoingBatch),
    /// The receiver has committed everything up to here, which the group may now record.
    RecordAck(Position),
    /// The receiver has committed the entries that were evaluated at these times, in milliseconds.
    Delivered(Vec<u64>),
    /// Reopen the stream, for this reason.
    Reset(String),
    /// The peer's next entries are not buffered, and this learner will not deliver them: start a
    /// new learner at the peer's cursor.
    Rewind,
}

#[derive(Debug)]
struct Flight {
    to: LogId,
    bytes: usize,
}

/// The sending state machine for one group and peer.
#[derive(Debug)]
pub struct Shipper {
    /// No entry up to here is buffered: the receiver has it, it precedes the learner's start, or
    /// the peer was detached.
    base: Position,
    /// The learned entries after `base`.
    entries: VecDeque<Arc<Learned>>,
    /// How many of `entries` were sent on this stream.
    next: usize,
    /// Bytes and entries with effects in `entries`.
    backlog: Backlog,
    /// The last committed position that the receiver reported.
    cursor: LogId,
    /// Where the next batch begins.
    sent: LogId,
    up: bool,
    detached: bool,
    /// A stream stalled, and nothing has moved since. Reopening it proves nothing.
    stalled: bool,
    /// The last cursor that named an entry which our log does not have.
    foreign: Option<LogId>,
    /// The latest local timestamp that the receiver is known to have, in milliseconds.
    had_ms: u64,
    /// Set until the receiver has a cursor of this group, or turns out to need a full sync.
    succession: Option<Succession>,
    flights: VecDeque<Flight>,
    flight_bytes: usize,
    last_progress: Instant,
    hold_until: Option<Instant>,
    state: LinkState,
    detail: String,
}

impl Shipper {
    /// A shipper whose learner delivers every entry after `base`.
    pub fn new(base: Position, now: Instant) -> Shipper {
        Shipper {
            cursor: base.id,
            sent: base.id,
            base,
            entries: VecDeque::new(),
            next: 0,
            backlog: Backlog::default(),
            up: false,
            detached: false,
            stalled: false,
            foreign: None,
            had_ms: 0,
            succession: None,
            flights: VecDeque::new(),
            flight_bytes: 0,
            last_progress: now,
            hold_until: None,
            state: LinkState::Disconnected,
            detail: "not connected yet".into(),
        }
    }

    /// Sets the receiver's acknowledged position, as recorded in the group. If an unfinished full
    /// sync recorded it, `lacks_since` is the time, in milliseconds, up to which the receiver
    /// really has our writes.
    pub fn with_acked(mut self, had: &Position, lacks_since: Option<u64>) -> Shipper {
        self.had_ms = lacks_since.unwrap_or(had.closed.hlc.ms());
        if had.id.index < self.base.id.index {
            (self.cursor, self.sent) = (had.id, had.id);
        }
        self
    }

    /// Handles an event and appends the resulting actions.
    pub fn step(&mut self, now: Instant, event: Event, actions: &mut Vec<Action>) {
        match event {
            Event::Committed(entries) => self.committed(entries),
            Event::Jumped(to) => self.jumped(to, actions),
            Event::Detach => self.detach(),
            Event::FullSyncDone => {
                self.succession = None;
                self.stop(LinkState::Disconnected, "full sync finished, opening the stream".into())
            }
            Event::LinkUp(cursor) => self.link_up(now, cursor, actions),
            Event::LinkDown(detail) => {
                // A blocked link keeps its reason, which says more than "disconnected".
                if !matches!(self.state, LinkState::NeedsMerge | LinkState::Refused) {
                    self.stop(LinkState::Disconnected, detail);
                }
                self.up = false;
            }
            Event::Acked(cursor) => self.acked(now, cursor, actions),
            Event::Moved => (self.last_progress, self.stalled) = (now, false),
            Event::Gap(cursor) => self.gap(now, cursor, actions),
            Event::Parked { ahead_ms } => {
                (self.last_progress, self.stalled) = (now, false);
                self.state = LinkState::Parked;
                self.detail =
                    format!("our timestamps are {ahead_ms} ms ahead of the receiver's clock");
            }
            Event::Refused(reason)
                if matches!(
                    RefusalKind::of(&reason),
                    Some(RefusalKind::MissingPatchBase | RefusalKind::NeedsFullSync)
                ) =>
            {
                self.abandon_succession();
                self.stop(LinkState::NeedsMerge, reason);
            }
            Event::Refused(reason) => self.stop(LinkState::Refused, reason),
            Event::Tick => self.watch(now, actions),
        }
        self.pump(now, actions);
        self.assert_invariants();
    }

    /// These hold whatever the receiver sends: an impossible cursor stops or resets the stream.
    fn assert_invariants(&self) {
        assert!(self.cursor.index <= self.sent.index, "the cursor must not pass what was sent");
        assert!(self.next <= self.entries.len(), "only learned entries can have been sent");
        if let Some(first) = self.entries.front() {
            assert_eq!(first.prev, self.base.id, "the buffer must start right after the base");
            assert!(!self.detached, "nothing may be buffered for a detached peer");
        } else {
            assert_eq!(self.backlog, Backlog::default(), "an empty buffer must have no backlog");
        }
        assert!(
            !self.up || self.base.id.index <= self.cursor.index,
            "every entry after a connected receiver's cursor must be kept"
        );
        if let Some(last) = self.flights.back() {
            assert!(self.up, "batches can be in flight only on an open stream");
            assert_eq!(last.to, self.sent, "the next batch must start where the last one ended");
            assert!(self.flights.len() <= WINDOW_BATCHES, "in-flight batches must fit the window");
            assert!(
                self.flight_bytes - last.bytes < WINDOW_BYTES,
                "only the last batch may exceed the window's byte limit"
            );
        } else {
            assert_eq!(self.flight_bytes, 0, "an empty window must count no bytes");
        }
    }

    /// When to call with [`Event::Tick`] at the latest, if nothing else happens.
    pub fn deadline(&self) -> Option<Instant> {
        if !self.up {
            return None;
        }
        let send = self.hold_until.filter(|_| self.waits_to_send());
        self.stalls_at().into_iter().chain(send).min()
    }

    fn stalls_at(&self) -> Option<Instant> {
        let commit = self.flights.front()?.bytes / COMMIT_BYTES_PER_SECOND;
        Some(self.last_progress + STALL_AFTER + Duration::from_secs(commit.min(4) as u64))
    }

    fn unsent(&self) -> impl Iterator<Item = &Arc<Learned>> {
        self.entries.range(self.next..)
    }

    fn committed(&mut self, entries: Vec<Arc<Learned>>) {
        assert!(self.base.id.index < u64::MAX, "entries arrived after a skip in the log");
        for entry in entries {
            assert_eq!(entry.prev, self.committed_at(), "the learner skipped or repeated an entry");
            if self.detached {
                self.base = entry.at.clone();
                continue;
            }
            if entry.at.id.index <= self.cursor.index {
                self.check_term(entry.at.id);
                self.base = entry.at.clone();
                continue;
            }
            let last_unsent = self.entries.len() > self.next;
            match self.entries.back().filter(|_| last_unsent).and_then(|b| b.merged(&entry)) {
                Some(merged) => {
                    *self.entries.back_mut().expect("the last entry was just read") =
                        Arc::new(merged)
                }
                None => {
                    self.backlog.entries += u64::from(!entry.effects.is_empty());
                    self.backlog.bytes += entry.bytes;
                    self.entries.push_back(entry);
                }
            }
        }
    }

    fn detach(&mut self) {
        assert!(!self.up, "a connected peer is never detached");
        if let Some(last) = self.entries.back() {
            self.base = last.at.clone();
        }
        self.entries.clear();
        self.backlog = Backlog::default();
        self.detached = true;
        self.detail = "unreachable for too long: will catch up from the log on return".into();
    }

    /// Handles a Raft snapshot that made the learner skip entries. The learner has lost the
    /// sequence guard, so it cannot serve even a receiver that is past the snapshot. A new learner
    /// may still serve a connected peer: the log may have been purged only past another peer's
    /// cursor.
    fn jumped(&mut self, to: LogId, actions: &mut Vec<Action>) {
        let detail =
            format!("the log now starts after {to}, but the receiver is at {}", self.cursor);
        self.entries.clear();
        self.backlog = Backlog::default();
        self.base = Position { id: LogId { index: u64::MAX, ..to }, ..self.base.clone() };
        self.sent = self.cursor;
        if !self.up {
            return self.stop(LinkState::NeedsMerge, detail);
        }
        self.detached = true;
        self.stop(LinkState::CatchingUp, detail);
        actions.push(Action::Rewind);
    }

    /// A cursor inside our log must name an entry of our log: another term at that index means
    /// that the receiver has entries which no longer exist here.
    fn check_term(&mut self, id: LogId) {
        if id.index == self.cursor.index && id.term != self.cursor.term {
            let cursor = self.cursor;
            let detail = format!("the receiver is at {cursor}, but our log has {id} there");
            self.foreign = Some(cursor);
            self.stop(LinkState::Refused, detail);
        }
    }

    fn link_up(&mut self, now: Instant, cursor: LogId, actions: &mut Vec<Action>) {
        self.succession.take_if(|_| cursor.index > 0);
        let cursor = self.succession.map_or(cursor, |succession| succession.start);
        if self.foreign == Some(cursor) {
            let detail = format!("the receiver is at {cursor}, which is not in our log");
            return self.stop(LinkState::Refused, detail);
        }
        self.foreign = None;
        self.stalled &= cursor.index <= self.cursor.index;
        self.stop(LinkState::Live, String::new());
        if self.detached && cursor.index < self.base.id.index {
            (self.cursor, self.sent) = (cursor, cursor);
            self.stop(
                LinkState::CatchingUp,
                "re-reading the log from the receiver's cursor".into(),
            );
            return actions.push(Action::Rewind);
        }
        self.detached = false;
        if cursor.index < self.base.id.index {
            let base = self.base.id;
            let detail = format!("the receiver is at {cursor}, but our log starts after {base}");
            return self.stop(LinkState::NeedsMerge, detail);
        }
        self.up = true;
        self.last_progress = now;
        self.hold_until = None;
        self.cursor = cursor;
        self.sent = cursor;
        self.check_term(self.base.id);
        self.drop_through(cursor, actions);
        self.next = 0;
    }

    fn acked(&mut self, now: Instant, cursor: LogId, actions: &mut Vec<Action>) {
        if !self.up {
            return; // from a closed stream; the next one starts with a cursor
        }
        if cursor.index > self.sent.index {
            let sent = self.sent;
            return self.reset(
                format!("the receiver acknowledged {cursor}, but we sent only up to {sent}"),
                actions,
            );
        }
        let has_succeeded = self.succession.take_if(|it| it.start == cursor).is_some();
        if cursor.index <= self.cursor.index && !has_succeeded {
            return;
        }
        (self.last_progress, self.stalled) = (now, false);
        self.cursor = cursor;
        self.state = LinkState::Live;
        self.detail.clear();
        while let Some(flight) = self.flights.pop_front_if(|f| f.to.index <= cursor.index) {
            self.flight_bytes -= flight.bytes;
        }
        let evaluated = self.drop_through(cursor, actions);
        if !evaluated.is_empty() {
            actions.push(Action::Delivered(evaluated));
        }
    }

    fn gap(&mut self, now: Instant, cursor: LogId, actions: &mut Vec<Action>) {
        if !self.up {
            return;
        }
        if cursor.index > self.sent.index {
            let sent = self.sent;
            return self.reset(
                format!("the receiver reported a gap at {cursor}, but we sent only up to {sent}"),
                actions,
            );
        }
        if cursor.index < self.base.id.index {
            let base = self.base.id;
            let detail =
                format!("the receiver fell back to {cursor}, but our log starts after {base}");
            return self.stop(LinkState::NeedsMerge, detail);
        }
        self.succession = None;
        self.detail = format!("rewound to {cursor}, which is all that the receiver has");
        self.cursor = cursor;
        self.sent = cursor;
        self.next = self.entries.partition_point(|entry| entry.at.id.index <= cursor.index);
        self.flights.clear();
        self.flight_bytes = 0;
        self.hold_until = Some(now + REWIND_PAUSE);
    }

    fn watch(&mut self, now: Instant, actions: &mut Vec<Action>) {
        if self.up && self.stalls_at().is_some_and(|at| now >= at) {
            (self.state, self.stalled) = (LinkState::Stalled, true);
            self.reset(format!("nothing has moved for {STALL_AFTER:?}"), actions);
        }
    }

    fn reset(&mut self, reason: String, actions: &mut Vec<Action>) {
        let state = match self.state {
            LinkState::Stalled => LinkState::Stalled,
            _ => LinkState::Disconnected,
        };
        self.stop(state, reason.clone());
        actions.push(Action::Reset(reason));
    }

    fn stop(&mut self, state: LinkState, detail: String) {
        self.up = false;
        self.flights.clear();
        self.flight_bytes = 0;
        self.next = 0;
        self.state = state;
        self.detail = detail;
    }

    /// Drops the entries up to `cursor`. Returns the evaluation times of those with effects.
    fn drop_through(&mut self, cursor: LogId, actions: &mut Vec<Action>) -> Vec<u64> {
        let mut evaluated = Vec::new();
        let before = self.base.id;
        while let Some(entry) = self.entries.pop_front_if(|e| e.at.id.index <= cursor.index) {
            self.check_term(entry.at.id);
            self.next = self.next.saturating_sub(1);
            if !entry.effects.is_empty() {
                self.backlog.entries -= 1;
                self.backlog.bytes -= entry.bytes;
                evaluated.push(entry.evaluated_ms);
            }
            self.base = entry.at.clone();
        }
        // A cursor from a different log acknowledges nothing of ours.
        if self.foreign.is_none() {
            self.had_ms = self.had_ms.max(self.base.closed.hlc.ms());
            if self.base.id != before {
                actions.push(Action::RecordAck(self.base.clone()));
            }
        }
        evaluated
    }

    /// Whether the window has space and the unsent entries justify a batch.
    fn waits_to_send(&self) -> bool {
        if self.succession.is_some() {
            return self.up && self.flights.is_empty();
        }
        let has_space = self.flights.len() < WINDOW_BATCHES && self.flight_bytes < WINDOW_BYTES;
        let silent = self.committed_at().index.saturating_sub(self.sent.index);
        self.up && has_space && (silent >= SILENT_ENTRIES_MAX || self.unsent().any(|e| e.urgent))
    }

    fn pump(&mut self, now: Instant, actions: &mut Vec<Action>) {
        while self.waits_to_send() {
            if self.hold_until.is_some_and(|at| now < at) {
                return;
            }
            self.hold_until = None;
            if self.flights.is_empty() {
                self.last_progress = now; // the stall timeout starts with the first batch
            }
            let outgoing = self.pack_succession().unwrap_or_else(|| self.pack());
            actions.push(Action::Send(outgoing));
        }
    }

    /// Builds the next batch from as many whole entries as fit, and at least one. A dependency
    /// starts a batch, because the receiver holds back all of that batch.
    fn pack(&mut self) -> OutgoingBatch {
        let mut effects = Vec::new();
        let (mut bytes, mut evaluated_ms, mut taken) = (0, 0, 0);
        for entry in self.entries.range(self.next..) {
            let waits = entry.effects.first().is_some_and(|it| Dependency::is_one(&it.body));
            if taken > 0 && (waits || bytes + entry.bytes > BATCH_BYTES_MAX) {
                break;
            }
            if evaluated_ms == 0 && !entry.effects.is_empty() {
                evaluated_ms = entry.evaluated_ms;
            }
            bytes += entry.bytes;
            effects.extend(entry.effects.iter().cloned());
            taken += 1;
        }
        assert!(taken > 0, "a batch needs at least one unsent entry");
        assert!(
            self.entries[self.next].prev.index <= self.sent.index,
            "a batch must not skip an entry"
        );
        let to = self.entries[self.next + taken - 1].at.clone();
        let outgoing = OutgoingBatch { from: self.sent, to, evaluated_ms, effects };
        assert!(outgoing.from.index < outgoing.to.id.index, "a batch must move the cursor");
        self.next += taken;
        self.sent = outgoing.to.id;
        self.flights.push_back(Flight { to: outgoing.to.id, bytes });
        self.flight_bytes += bytes;
        outgoing
    }
}

#[cfg(test)]
mod tests;
