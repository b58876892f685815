//! The sub-batches of one source group on their way to one target group. Free of I/O.
//!
//! A call costs the target a log entry, which is as much as tens of writes. So a sub-batch is sent
//! at once only if no call is in flight. Those that arrive during a commit, empty or not, are
//! joined into the next call. The result is a batch that the sender could have built itself.
//!
//! After a failure, the sub-batches of a call are resent one by one. Empty sub-batches are never
//! skipped: acknowledgements, tokens and garbage collection need the cursor of every target.

use super::receiver::Action;
use crate::local::{PROMPT_RETRIES_FOR, RETRY_FIRST, RETRY_LAST};
use crate::wire::{BATCH_BYTES_MAX, Batch};
use flotilla_base::backoff::Backoff;
use flotilla_group::messages::sync::{RemoteBatch, RemoteEffect};
use flotilla_topology::ids::{GroupId, LogId};
use flotilla_topology::slot::SlotRange;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Calls in flight: enough to keep the leader busy with a backlog.
const CALLS_MAX: usize = 32;
/// A call of this size gains nothing by growing, and does not wait for the previous one.
const FULL_BYTES: usize = BATCH_BYTES_MAX / 4;
/// Sub-batches with effects in one call. Their bytes do not bound the entry, because a small effect
/// such as a new expiry can rewrite a large row. Only the sender knows that size, and limits it per
/// batch.
const JOINED_MAX: usize = 16;
/// A call waits for the previous one until this long after that was sent. The target's replicas may
/// be in several datacenters.
const COMMIT_WAIT_MAX: Duration = Duration::from_millis(16);

#[derive(Debug)]
pub(super) struct Lane {
    pub target: GroupId,
    slots: SlotRange,
    /// The position that the target's leader has committed, once known.
    pub cursor: Option<LogId>,
    /// The uncommitted sub-batches with their sizes, in order. The first `sent` are in flight.
    queue: VecDeque<(Arc<RemoteBatch>, usize)>,
    sent: usize,
    bytes: usize,
    /// Where each call in flight ends, and when it was sent.
    calls: VecDeque<(LogId, Instant)>,
    /// Sub-batches up to this index were in a failed call. They are resent one by one, in case
    /// their joint entry was too large.
    singly_through: u64,
    /// Incremented whenever the lane starts over, so that failures of earlier rounds can be
    /// ignored.
    pub round: u64,
    pub retry_at: Option<Instant>,
    backoff: Backoff,
    /// Until then, the pause between retries does not grow.
    prompt_until: Option<Instant>,
}

impl Lane {
    pub fn new(target: GroupId, slots: SlotRange) -> Lane {
        Lane {
            target,
            slots,
            cursor: None,
            queue: VecDeque::new(),
            sent: 0,
            bytes: 0,
            calls: VecDeque::new(),
            singly_through: 0,
            round: 0,
            retry_at: None,
            backoff: Backoff::new(RETRY_FIRST, RETRY_LAST),
            prompt_until: None,
        }
    }

    /// The lane of a child of the target, which has inherited its cursor. `None` unless the target
    /// owns all of `slots`.
    pub fn for_child(&self, target: GroupId, slots: SlotRange) -> Option<Lane> {
        if !self.slots.contains(slots.first) || !self.slots.contains(slots.last) {
            return None;
        }
        let mut lane = Lane { cursor: self.cursor, ..Lane::new(target, slots) };
        for (part, _) in &self.queue {
            let (vector, effects) = (part.vector.clone(), lane.own_effects(&part.effects));
            lane.enqueue(RemoteBatch { target, vector, effects, ..**part });
        }
        Some(lane)
    }

    /// Ends the pause after a failure and keeps the next ones short: the target is about to open.
    pub fn retry_promptly(&mut self, now: Instant) {
        self.prompt_until = Some(now + PROMPT_RETRIES_FOR);
        self.retry_at = self.retry_at.map(|_| now);
    }

    /// `position` is the end of the latest batch.
    pub fn assert_invariants(&self, position: LogId) {
        assert!(self.sent <= self.queue.len(), "an in-flight sub-batch must stay queued");
        assert!(self.calls.len() <= CALLS_MAX, "calls in flight must fit the lane's window");
        assert_eq!(self.calls.is_empty(), self.sent == 0, "sent sub-batches must be in a call");
        assert!(
            self.queue.back().is_none_or(|(last, _)| last.to == position),
            "every lane must get a sub-batch of the latest batch"
        );
        assert_eq!(self.bytes == 0, self.queue.is_empty(), "only queued bytes must be counted");
    }

    /// The approximate memory use of the queue.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Where the oldest uncommitted sub-batch starts.
    pub fn start(&self) -> Option<LogId> {
        self.queue.front().map(|(first, _)| first.from)
    }

    /// Where the oldest call in flight ends.
    pub fn first_call_end(&self) -> Option<LogId> {
        self.calls.front().map(|(to, _)| *to)
    }

    /// When the lane must act at the latest, if nothing else happens.
    pub fn deadline(&self) -> Option<Instant> {
        self.retry_at.or_else(|| self.waits_until().filter(|_| self.can_send()))
    }

    fn waits_until(&self) -> Option<Instant> {
        self.calls.back().map(|(_, sent_at)| *sent_at + COMMIT_WAIT_MAX)
    }

    fn can_send(&self) -> bool {
        self.sent < self.queue.len() && self.calls.len() < CALLS_MAX
    }

    /// Queues the effects of a batch that belong to the target's slots.
    pub fn push(&mut self, batch: &Batch) {
        let part = RemoteBatch {
            target: self.target,
            origin: batch.origin,
            source_group: batch.group,
            source_slots: batch.slots,
            from: batch.from,
            to: batch.to,
            closed: batch.closed,
            fence: batch.fence,
            vector: batch.vector.clone(),
            effects: self.own_effects(&batch.effects),
        };
        self.enqueue(part);
    }

    fn own_effects(&self, effects: &[RemoteEffect]) -> Vec<RemoteEffect> {
        let mine = |effect: &&RemoteEffect| effect.slot.is_none_or(|it| self.slots.contains(it));
        effects.iter().filter(mine).cloned().collect()
    }

    fn enqueue(&mut self, part: RemoteBatch) {
        let bytes = 256 + part.effects.iter().map(|effect| 64 + effect.body.len()).sum::<usize>();
        self.bytes += bytes;
        self.queue.push_back((Arc::new(part), bytes));
    }

    /// The target has committed everything up to `cursor`.
    pub fn reached(&mut self, cursor: LogId) {
        if self.cursor.is_none_or(|known| known.index < cursor.index) {
            self.cursor = Some(cursor);
            self.backoff.reset();
        }
        while let Some((_, bytes)) = self.queue.pop_front_if(|(it, _)| it.to.index <= cursor.index)
        {
            self.sent = self.sent.saturating_sub(1);
            self.bytes -= bytes;
        }
        while self.calls.pop_front_if(|(to, _)| to.index <= cursor.index).is_some() {}
    }

    /// Schedules a retry from the first sub-batch that is not known to be committed.
    pub fn back_off(&mut self, now: Instant) {
        let last_sent = self.calls.back().map_or(0, |(to, _)| to.index);
        self.singly_through = self.singly_through.max(last_sent);
        self.start_over();
        if self.prompt_until.is_some_and(|until| now < until) {
            self.backoff.reset();
        }
        self.retry_at = Some(now + self.backoff.next_pause());
    }

    /// Drops everything, because the sender will send it again.
    pub fn clear(&mut self) {
        self.queue.clear();
        self.bytes = 0;
        self.start_over();
        self.retry_at = None;
    }

    fn start_over(&mut self) {
        self.round += 1;
        self.sent = 0;
        self.calls.clear();
    }

    /// Makes the calls that are due.
    pub fn flush(&mut self, now: Instant, actions: &mut Vec<Action>) {
        if self.retry_at.is_some_and(|at| now < at) {
            return;
        }
        while self.can_send() {
            let (count, can_grow) = self.next_call();
            if can_grow && self.waits_until().is_some_and(|until| now < until) {
                return;
            }
            let batch = self.joined(count);
            self.sent += count;
            self.calls.push_back((batch.to, now));
            actions.push(Action::Forward { round: self.round, batch });
        }
    }

    /// How many unsent sub-batches the next call takes, and whether a later one could join them.
    fn next_call(&self) -> (usize, bool) {
        let (mut count, mut bytes, mut with_effects, mut end) = (0, 0, 0, None);
        for (part, size) in self.queue.range(self.sent..) {
            // A sub-batch that overlaps the previous one would repeat effects within the call.
            if end.is_some_and(|end| part.from != end || bytes + size > BATCH_BYTES_MAX) {
                return (count, false);
            }
            (count, bytes, end) = (count + 1, bytes + size, Some(part.to));
            with_effects += usize::from(!part.effects.is_empty());
            if with_effects == JOINED_MAX || part.to.index <= self.singly_through {
                return (count, false);
            }
        }
        (count, bytes < FULL_BYTES)
    }

    /// The next `count` unsent sub-batches as one.
    fn joined(&self, count: usize) -> Arc<RemoteBatch> {
        let (first, last) = (&self.queue[self.sent].0, &self.queue[self.sent + count - 1].0);
        if count == 1 {
            return Arc::clone(first);
        }
        let parts = self.queue.range(self.sent..self.sent + count);
        let effects = parts.flat_map(|(part, _)| part.effects.iter().cloned()).collect();
        Arc::new(RemoteBatch { from: first.from, vector: last.vector.clone(), effects, ..**last })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inbound::receiver::{Event, Receiver};
    use flotilla_group::messages::sync::BatchResult;
    use flotilla_model::entry::SequenceGuard;
    use flotilla_topology::ids::{ClusterId, Incarnation, Origin};
    use flotilla_topology::slot::Slot;
    use flotilla_topology::stamp::{Hlc, Stamp};

    const OURS: Slot = Slot(0);
    const THEIRS: Slot = Slot(16_000);

    fn id(index: u64) -> LogId {
        LogId { term: 1, index }
    }

    fn batch(from: u64, to: u64, slot: Slot, bytes: usize) -> Batch {
        let closed = Stamp { hlc: Hlc::from_ms(to), cluster: ClusterId(1) };
        let effect = |index| RemoteEffect { index, slot: Some(slot), body: vec![0; bytes].into() };
        Batch {
            origin: Origin { cluster: ClusterId(1), incarnation: Incarnation(1) },
            group: GroupId(1),
            slots: SlotRange::ALL,
            from: id(from),
            to: id(to),
            closed,
            fence: SequenceGuard { term: 1, next_seq: to },
            vector: vec![(ClusterId(3), closed)],
            sent_ms: 0,
            evaluated_ms: 0,
            effects: (from + 1..=to).map(effect).collect(),
        }
    }

    fn calls(lane: &mut Lane, now: Instant) -> Vec<Arc<RemoteBatch>> {
        let mut actions = Vec::new();
        lane.flush(now, &mut actions);
        let call = |action| match action {
            Action::Forward { batch, .. } => batch,
            other => panic!("not a call: {other:?}"),
        };
        actions.into_iter().map(call).collect()
    }

    fn spans(lane: &mut Lane, now: Instant) -> Vec<(u64, u64)> {
        calls(lane, now).iter().map(|call| (call.from.index, call.to.index)).collect()
    }

    fn idle() -> Lane {
        Lane::new(GroupId(2), SlotRange::partition(0, 2))
    }

    /// A lane whose call for entry 1 is in flight.
    fn busy() -> (Lane, Instant) {
        let (mut lane, now) = (idle(), Instant::now());
        lane.push(&batch(0, 1, OURS, 9));
        assert_eq!(spans(&mut lane, now), [(0, 1)]);
        (lane, now)
    }

    #[test]
    fn batches_that_arrive_during_a_commit_become_the_batch_that_the_sender_would_build() {
        let (mut lane, now) = busy();
        for to in 2..=4 {
            lane.push(&batch(to - 1, to, OURS, 9));
            assert_eq!(spans(&mut lane, now), []);
        }
        lane.reached(id(1));
        let mut whole = idle();
        whole.push(&batch(1, 4, OURS, 9));
        assert_eq!(calls(&mut lane, now), calls(&mut whole, now));
        lane.reached(id(4));
        assert_eq!((lane.bytes(), lane.deadline()), (0, None));
    }

    #[test]
    fn empty_sub_batches_share_one_call_and_do_not_wait_on_an_idle_lane() {
        let (mut lane, now) = busy();
        (2..=200).for_each(|to| lane.push(&batch(to - 1, to, THEIRS, 9)));
        assert_eq!(spans(&mut lane, now), []);
        lane.reached(id(1));
        assert_eq!(spans(&mut lane, now), [(1, 200)]);
    }

    #[test]
    fn a_slow_commit_is_not_waited_for() {
        let (mut lane, now) = busy();
        assert_eq!(lane.deadline(), None);
        lane.push(&batch(1, 2, OURS, 9));
        assert_eq!(lane.deadline(), Some(now + COMMIT_WAIT_MAX));
        assert_eq!(spans(&mut lane, now + COMMIT_WAIT_MAX), [(1, 2)]);
    }

    #[test]
    fn a_call_is_bounded_and_full_calls_fill_the_window() {
        let (mut lane, now) = busy();
        let end = 1 + JOINED_MAX as u64;
        (2..=end + 1).for_each(|to| lane.push(&batch(to - 1, to, OURS, 9)));
        assert_eq!(spans(&mut lane, now), [(1, end)]);
        let (mut lane, now) = busy();
        (2..=40).for_each(|to| lane.push(&batch(to - 1, to, OURS, BATCH_BYTES_MAX / 2)));
        let singly: Vec<_> = (2..=CALLS_MAX as u64).map(|to| (to - 1, to)).collect();
        assert_eq!(spans(&mut lane, now), singly);
        assert_eq!(lane.deadline(), None, "only an answer frees the window");
    }

    #[test]
    fn overlapping_batches_are_not_joined() {
        let (mut lane, now) = busy();
        lane.push(&batch(1, 3, OURS, 9));
        lane.push(&batch(2, 4, OURS, 9));
        assert_eq!(spans(&mut lane, now + COMMIT_WAIT_MAX), [(1, 3)]);
        lane.reached(id(3));
        assert_eq!(spans(&mut lane, now + COMMIT_WAIT_MAX), [(2, 4)]);
    }

    #[test]
    fn a_failed_call_is_resent_in_its_parts() {
        let (mut lane, now) = busy();
        (2..=3).for_each(|to| lane.push(&batch(to - 1, to, OURS, 9)));
        lane.reached(id(1));
        assert_eq!(spans(&mut lane, now), [(1, 3)]);
        lane.back_off(now);
        (4..=5).for_each(|to| lane.push(&batch(to - 1, to, OURS, 9)));
        assert_eq!(spans(&mut lane, now), []);
        let later = lane.deadline().unwrap();
        assert_eq!(spans(&mut lane, later), [(1, 2), (2, 3)]);
        lane.reached(id(3));
        assert_eq!(spans(&mut lane, later), [(3, 5)]);
    }

    #[test]
    fn retries_are_prompt_for_a_limited_time() {
        let (mut lane, now) = busy();
        (0..9).for_each(|_| lane.back_off(now));
        lane.retry_promptly(now);
        assert_eq!(lane.deadline(), Some(now));
        for (at, pause) in [(now, RETRY_FIRST), (now + PROMPT_RETRIES_FOR, RETRY_LAST)] {
            (0..9).for_each(|_| lane.back_off(at));
            assert_eq!(lane.deadline(), Some(at + pause));
        }
    }

    fn children() -> [(GroupId, SlotRange); 2] {
        [0, 1].map(|part| (GroupId(2 + part), SlotRange::partition(part, 2)))
    }

    #[test]
    fn queued_batches_move_to_the_children_and_wait_for_all_of_them() {
        let (now, parent, mut actions) = (Instant::now(), GroupId(1), Vec::new());
        let mut receiver = Receiver::new(&[(parent, SlotRange::ALL)], &mut actions);
        receiver.step(now, Event::Cursor { target: parent, result: Ok(id(4)) }, &mut actions);
        for batch in [batch(4, 5, OURS, 9), batch(5, 7, THEIRS, 9)] {
            receiver.step(now, Event::Batch(Box::new(batch), 0), &mut actions);
        }
        actions.clear();
        assert!(receiver.split_targets(now, &children(), &mut actions));
        let call = |action| match action {
            Action::Forward { batch, .. } => (batch.target.0, batch.from, batch.effects.len()),
            other => panic!("not a call: {other:?}"),
        };
        let calls: Vec<_> = actions.drain(..).map(call).collect();
        assert_eq!(calls, [(2, id(4), 1), (3, id(4), 2)]);
        for target in [1, 2, 3].map(GroupId) {
            assert_eq!(actions, []);
            let result = Ok(BatchResult::Accepted { cursor: id(7) });
            receiver.step(now, Event::Answer { target, round: 0, result }, &mut actions);
        }
        assert_eq!(actions, [Action::SendAck(id(7), 0)]);
        assert!(!receiver.split_targets(now, &[(GroupId(9), SlotRange::ALL)], &mut actions));
    }

    #[test]
    fn children_are_asked_for_a_cursor_that_their_parent_has_not_reported() {
        let mut receiver = Receiver::new(&[(GroupId(1), SlotRange::ALL)], &mut Vec::new());
        let mut actions = Vec::new();
        assert!(receiver.split_targets(Instant::now(), &children(), &mut actions));
        assert_eq!(actions, children().map(|(child, _)| Action::Ask(child)));
    }
}
