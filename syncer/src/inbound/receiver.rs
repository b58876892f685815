//! Routes the batches of one remote group into the local groups. A pure state machine: events and
//! the time go in, actions come out. Streams are in `link`, calls to leaders in `local::leaders`.
//!
//! A source group's slots may belong to several local groups. Each of these *targets* has a lane.
//! Every batch becomes one sub-batch per lane, even an empty one, so that all lanes advance
//! together. A lane joins the sub-batches that queue up during a commit into one call. Invariants:
//! * A lane sends in order, and keeps a sub-batch until a leader has committed it.
//! * The acknowledged cursor is the minimum over all lanes of the cursor that each lane's leader
//!   reported after a commit. It never moves backwards.
//! * The leader decides, not the receiver: it skips duplicates and rejects gaps. Resending is
//!   therefore harmless, and so are two concurrent receivers.

use super::lane::Lane;
use crate::local::Failure;
use crate::wire::Batch;
use flotilla_base::flaws::{self, Flaw};
use flotilla_group::messages::sync::{BatchResult, RemoteBatch};
use flotilla_topology::ids::{GroupId, LogId};
use flotilla_topology::slot::SlotRange;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The shortest and the longest retry pause of a lane that is parked (held for clock skew).
pub const PARKED_WAIT_MS: (u64, u64) = (20, 1000);

/// An input of the receiver.
#[derive(Debug, Clone)]
pub enum Event {
    /// The result of a cursor request to a target's leader.
    Cursor { target: GroupId, result: Result<LogId, Failure> },
    /// A batch arrived, at this wall clock time.
    Batch(Box<Batch>, u64),
    /// The result of forwarding a sub-batch to a target's leader.
    Answer {
        target: GroupId,
        /// From [`Action::Forward`].
        round: u64,
        result: Result<BatchResult, Failure>,
    },
    /// Time has passed.
    Tick,
}

/// An output of the receiver. Actions must be executed in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Ask the leader of a target for its cursor.
    Ask(GroupId),
    /// Send one or more joined sub-batches to their target's leader, after all earlier ones.
    Forward {
        /// The lane's current attempt, which is returned with the answer.
        round: u64,
        batch: Arc<RemoteBatch>,
    },
    /// Answer the sender's `Open` with this cursor.
    SendCursor(LogId),
    /// Acknowledge everything up to this position, with the arrival time of its last batch.
    SendAck(LogId, u64),
    /// Ask the sender to resend from this position.
    SendGap(LogId),
    /// Report that the sender's timestamps are this many milliseconds ahead of our clock.
    SendParked(u64),
    /// Send this reason and close the stream.
    Refuse(String),
}

/// The receiving state machine for one source group.
#[derive(Debug)]
pub struct Receiver {
    lanes: Vec<Lane>,
    /// The last cursor that was reported to the sender.
    acked: Option<LogId>,
    /// The next batch must start at or before this position.
    position: LogId,
    /// When the batches ending at these positions arrived.
    arrivals: VecDeque<(LogId, u64)>,
    gap_reported: bool,
    refused: bool,
}

impl Receiver {
    /// A receiver for a source group whose slots belong to `targets`. It first requests their
    /// cursors.
    ///
    /// # Panics
    ///
    /// If `targets` is empty. The caller must refuse such a stream.
    pub fn new(targets: &[(GroupId, SlotRange)], actions: &mut Vec<Action>) -> Receiver {
        assert!(!targets.is_empty(), "a source group without targets");
        let lanes = targets.iter().map(|(target, slots)| Lane::new(*target, *slots)).collect();
        actions.extend(targets.iter().map(|(target, _)| Action::Ask(*target)));
        Receiver {
            lanes,
            acked: None,
            position: LogId::default(),
            arrivals: VecDeque::new(),
            gap_reported: false,
            refused: false,
        }
    }

    /// Handles an event and appends the resulting actions.
    pub fn step(&mut self, now: Instant, event: Event, actions: &mut Vec<Action>) {
        if self.refused {
            return;
        }
        let acked_before = self.acked;
        match event {
            // A late answer from the parent of a split.
            Event::Cursor { target, .. } | Event::Answer { target, .. }
                if self.lanes.iter().all(|lane| lane.target != target) => {}
            Event::Cursor { target, result } => self.cursor(now, target, result, actions),
            Event::Batch(batch, wall_ms) => self.batch(now, *batch, wall_ms, actions),
            Event::Answer { target, round, result } => {
                self.answer(now, target, round, result, actions);
            }
            Event::Tick => self.tick(now, actions),
        }
        self.assert_invariants(acked_before);
    }

    /// Replaces the targets by their `children` after a split, without involving the sender.
    /// Returns false, and changes nothing, unless each child lies within one target.
    pub fn split_targets(
        &mut self,
        now: Instant,
        children: &[(GroupId, SlotRange)],
        actions: &mut Vec<Action>,
    ) -> bool {
        let lanes = children.iter().map(|&(child, slots)| {
            self.lanes.iter().find_map(|parent| parent.for_child(child, slots))
        });
        let Some(lanes) = lanes.collect::<Option<Vec<Lane>>>() else { return false };
        self.lanes = lanes;
        let unknown = self.lanes.iter().filter(|lane| lane.cursor.is_none());
        actions.extend(unknown.map(|lane| Action::Ask(lane.target)));
        self.retry_promptly(now);
        self.step(now, Event::Tick, actions);
        true
    }

    /// Shortens the pauses between retries, because the targets are about to open or thaw.
    pub fn retry_promptly(&mut self, now: Instant) {
        self.lanes.iter_mut().for_each(|lane| lane.retry_promptly(now));
    }

    /// These hold whatever the sender sends: duplicates and batches after a gap are never queued.
    fn assert_invariants(&self, acked_before: Option<LogId>) {
        let index = |id: Option<LogId>| id.map(|id| id.index);
        let acked = index(self.acked);
        assert!(acked >= index(acked_before), "the acknowledged cursor must never move backwards");
        for lane in &self.lanes {
            // The injected bug breaks this rule on purpose, for the simulator to detect.
            assert!(
                acked <= index(lane.cursor) || flaws::has(Flaw::RestartAtLargest),
                "only a position that every target has committed may be acknowledged"
            );
            lane.assert_invariants(self.position);
        }
    }

    /// When to call with [`Event::Tick`] at the latest, if nothing else happens.
    pub fn deadline(&self) -> Option<Instant> {
        self.lanes.iter().filter_map(Lane::deadline).min()
    }

    /// The bytes that are queued for leaders. The I/O loop stops reading while they exceed its
    /// limit.
    pub fn bytes(&self) -> usize {
        self.lanes.iter().map(Lane::bytes).sum()
    }

    fn lane(&mut self, target: GroupId) -> &mut Lane {
        self.lanes.iter_mut().find(|lane| lane.target == target).expect("only targets are asked")
    }

    fn cursor(
        &mut self,
        now: Instant,
        target: GroupId,
        result: Result<LogId, Failure>,
        actions: &mut Vec<Action>,
    ) {
        let lane = self.lane(target);
        match result {
            Ok(cursor) => {
                lane.retry_at = None;
                lane.reached(cursor);
            }
            Err(Failure::Again) => lane.back_off(now),
            Err(Failure::Refused(reason)) => return self.refuse(reason, actions),
        }
        if self.acked.is_none()
            && let Some(cursor) = self.smallest()
        {
            self.acked = Some(cursor);
            self.position = cursor;
            actions.push(Action::SendCursor(cursor));
        }
    }

    /// The source group's cursor: the minimum over all lanes, once each is known.
    fn smallest(&self) -> Option<LogId> {
        let cursors: Option<Vec<LogId>> = self.lanes.iter().map(|lane| lane.cursor).collect();
        let cursors = cursors?.into_iter();
        match flaws::has(Flaw::RestartAtLargest) {
            false => cursors.min_by_key(|cursor| cursor.index),
            true => cursors.max_by_key(|cursor| cursor.index),
        }
    }

    fn batch(&mut self, now: Instant, batch: Batch, wall_ms: u64, actions: &mut Vec<Action>) {
        let Some(acked) = self.acked else {
            return self.refuse("a batch arrived before the cursor was sent".into(), actions);
        };
        if batch.from.index > self.position.index {
            // Report the gap only once. The batches that are already in flight end up here too, and
            // each report would rewind the sender again.
            if !std::mem::replace(&mut self.gap_reported, true) {
                actions.push(Action::SendGap(self.position));
            }
            return;
        }
        self.gap_reported = false;
        if batch.to.index <= self.position.index {
            if batch.to.index <= acked.index {
                actions.push(Action::SendAck(acked, wall_ms));
            }
            return;
        }
        self.position = batch.to;
        self.arrivals.push_back((batch.to, wall_ms));
        for lane in &mut self.lanes {
            lane.push(&batch);
            lane.flush(now, actions);
        }
    }

    fn answer(
        &mut self,
        now: Instant,
        target: GroupId,
        round: u64,
        result: Result<BatchResult, Failure>,
        actions: &mut Vec<Action>,
    ) {
        match result {
            Ok(BatchResult::Accepted { cursor }) => self.reached(now, target, cursor, actions),
            Ok(BatchResult::Gap { cursor }) => {
                // The cursor is valid in any round, but the rejection matters only in the current
                // one.
                self.reached(now, target, cursor, actions);
                let lane = self.lane(target);
                if lane.round != round {
                    return;
                }
                lane.back_off(now);
                let covered = lane.start().is_none_or(|from| from.index <= cursor.index);
                if !covered && lane.cursor.is_some_and(|known| cursor.index < known.index) {
                    // On a new stream the sender finds out whether the group was rolled back.
                    let reason = format!("group {target} fell back to {cursor}: reopen the stream");
                    self.refuse(reason, actions);
                } else if !covered {
                    self.request_resend(actions);
                }
            }
            Ok(BatchResult::Parked { .. }) if flaws::has(Flaw::ParkedSkipped) => {
                let front = self.lane(target).first_call_end();
                front.into_iter().for_each(|to| self.reached(now, target, to, actions));
            }
            Ok(BatchResult::Parked { ahead_ms }) => {
                let lane = self.lane(target);
                if lane.round == round {
                    lane.back_off(now);
                    let wait = ahead_ms.clamp(PARKED_WAIT_MS.0, PARKED_WAIT_MS.1);
                    lane.retry_at = Some(now + Duration::from_millis(wait));
                    actions.push(Action::SendParked(ahead_ms));
                }
            }
            Err(Failure::Again) => {
                let lane = self.lane(target);
                if lane.round == round {
                    lane.back_off(now);
                }
            }
            Err(Failure::Refused(reason)) => self.refuse(reason, actions),
        }
    }

    /// A target has committed everything up to `cursor`.
    fn reached(&mut self, now: Instant, target: GroupId, cursor: LogId, actions: &mut Vec<Action>) {
        let lane = self.lane(target);
        lane.reached(cursor);
        lane.flush(now, actions);
        let (Some(acked), Some(smallest)) = (self.acked, self.smallest()) else { return };
        if smallest.index > acked.index {
            self.acked = Some(smallest);
            let mut arrived_ms = 0;
            while let Some((_, at)) =
                self.arrivals.pop_front_if(|(to, _)| to.index <= smallest.index)
            {
                arrived_ms = at;
            }
            actions.push(Action::SendAck(smallest, arrived_ms));
        }
    }

    /// A leader lacks entries that we do not hold any more: the sender must send them again.
    fn request_resend(&mut self, actions: &mut Vec<Action>) {
        let Some(smallest) = self.smallest() else { return };
        self.lanes.iter_mut().for_each(Lane::clear);
        self.arrivals.clear();
        self.position = smallest;
        self.gap_reported = true;
        actions.push(Action::SendGap(smallest));
    }

    fn tick(&mut self, now: Instant, actions: &mut Vec<Action>) {
        for lane in &mut self.lanes {
            if lane.retry_at.take_if(|at| *at <= now).is_some() && lane.cursor.is_none() {
                actions.push(Action::Ask(lane.target));
            }
            lane.flush(now, actions);
        }
    }

    fn refuse(&mut self, reason: String, actions: &mut Vec<Action>) {
        self.refused = true;
        actions.push(Action::Refuse(reason));
    }
}
