//! A single-threaded, seeded simulation of one group and one peer. Faults: streams break and lose
//! in-flight data, the sender and receiver restart, and leaders refuse, lose replies, or get the
//! same sub-batch again much later. It runs the real `Shipper` and `Receiver`; the leaders and
//! the check are deliberately simple.

use crate::inbound::receiver::{self, Receiver};
use crate::learner::learned::{Learned, Position};
use crate::local::Failure;
use crate::outbound::shipper::{self, OutgoingBatch, Shipper};
use crate::wire::Batch;
use bytes::Bytes;
use flotilla_group::messages::sync::{BatchResult, RemoteBatch, RemoteEffect};
use flotilla_model::entry::SequenceGuard;
use flotilla_topology::api::LinkState;
use flotilla_topology::ids::{ClusterId, GroupId, Incarnation, LogId, Origin};
use flotilla_topology::slot::{SLOT_COUNT, Slot, SlotRange};
use flotilla_topology::stamp::Stamp;
use proptest::prelude::*;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

const SOURCE: GroupId = GroupId(5);

/// The group that merges: it keeps a cursor and the indices that it applied.
struct Target {
    id: GroupId,
    slots: SlotRange,
    cursor: LogId,
    applied: Vec<u64>,
    calls: VecDeque<(u64, u64, Arc<RemoteBatch>)>,
}

impl Target {
    /// Acts as a leader does: rejects a gap, skips duplicates, and applies the rest in order.
    fn merge(&mut self, batch: &RemoteBatch) -> BatchResult {
        if batch.from.index > self.cursor.index {
            return BatchResult::Gap { cursor: self.cursor };
        }
        for effect in batch.effects.iter().filter(|e| e.index > self.cursor.index) {
            assert!(effect.slot.is_none_or(|slot| self.slots.contains(slot)), "a foreign slot");
            assert!(effect.index <= batch.to.index, "an effect lies past the end of its batch");
            self.applied.push(effect.index);
        }
        if batch.to.index > self.cursor.index {
            self.cursor = batch.to;
        }
        BatchResult::Accepted { cursor: self.cursor }
    }
}

/// The in-flight messages of a stream, in order, in both directions.
struct Stream {
    id: u64,
    up: VecDeque<Batch>,
    down: VecDeque<receiver::Action>,
    receiver: Receiver,
}

struct World {
    rng: StdRng,
    now: Instant,
    /// For each entry from index 1: the slot of its effect, if any, and whether it is urgent.
    log: Vec<(Option<u16>, bool)>,
    shipper: Shipper,
    learned: LogId,
    acked: Position,
    stream: Option<Stream>,
    streams: u64,
    targets: Vec<Target>,
    faults: bool,
    delivered: usize,
}

fn id(index: u64) -> LogId {
    LogId { term: if index == 0 { 0 } else { 1 + index / 50 }, index }
}

fn position(index: u64) -> Position {
    Position {
        id: id(index),
        fence: SequenceGuard { term: id(index).term, next_seq: index },
        closed: Stamp::ZERO,
        vector: Arc::default(),
    }
}

impl World {
    fn new(seed: u64) -> World {
        let mut rng = StdRng::seed_from_u64(seed);
        let now = Instant::now();
        let partitions = rng.random_range(1..4);
        let targets = (0..partitions).map(|index| Target {
            id: GroupId(index),
            slots: SlotRange::partition(index, partitions),
            cursor: LogId::default(),
            applied: Vec::new(),
            calls: VecDeque::new(),
        });
        World {
            targets: targets.collect(),
            rng,
            now,
            log: Vec::new(),
            shipper: Shipper::new(Position::default(), now),
            learned: LogId::default(),
            acked: Position::default(),
            stream: None,
            streams: 0,
            faults: true,
            delivered: 0,
        }
    }

    fn chance(&mut self, percent: u32) -> bool {
        self.rng.random_range(0..100) < percent
    }

    fn faulty(&mut self, percent: u32) -> bool {
        self.faults && self.chance(percent)
    }

    fn commit(&mut self) {
        for _ in 0..self.rng.random_range(1..6) {
            let effect = self.chance(60).then(|| self.rng.random_range(0..SLOT_COUNT));
            let urgent = effect.is_some() || self.chance(20);
            self.log.push((effect, urgent));
        }
    }

    fn learn(&mut self) {
        let until = (self.learned.index + self.rng.random_range(1..9)).min(self.log.len() as u64);
        let fresh = (self.learned.index + 1..=until).map(|index| {
            let (slot, urgent) = self.log[index as usize - 1];
            let body = Bytes::from(vec![0; 200_000 * usize::from(index % 7 == 0)]);
            let effect = |slot| RemoteEffect { index, slot: Some(Slot(slot)), body: body.clone() };
            let effects: Vec<_> = slot.into_iter().map(effect).collect();
            let bytes = effects.iter().map(|effect| effect.body.len()).sum();
            let (prev, at) = (id(index - 1), position(index));
            Arc::new(Learned { prev, at, effects, bytes, evaluated_ms: index, urgent })
        });
        let fresh: Vec<_> = fresh.collect();
        self.learned = id(until);
        self.ship(shipper::Event::Committed(fresh));
    }

    fn ship(&mut self, event: shipper::Event) {
        let mut actions = Vec::new();
        self.shipper.step(self.now, event, &mut actions);
        for action in actions {
            match action {
                shipper::Action::Send(outgoing) => {
                    let batch = batch_of(outgoing);
                    self.stream.as_mut().expect("sends only while up").up.push_back(batch);
                }
                shipper::Action::RecordAck(position) => {
                    assert!(
                        position.id.index >= self.acked.id.index,
                        "an acknowledged position decreased"
                    );
                    let smallest = self.targets.iter().map(|t| t.cursor.index).min();
                    assert!(
                        position.id.index <= smallest.unwrap(),
                        "acknowledged past a target's cursor"
                    );
                    self.acked = position;
                }
                shipper::Action::Delivered(evaluated) => self.delivered += evaluated.len(),
                shipper::Action::Reset(_) => self.break_stream(),
                shipper::Action::Rewind => self.restart_sender(),
            }
        }
    }

    fn break_stream(&mut self) {
        if self.stream.take().is_some() {
            self.ship(shipper::Event::LinkDown("cut".into()));
        }
    }

    fn open_stream(&mut self) {
        self.streams += 1;
        let layout: Vec<_> = self.targets.iter().map(|t| (t.id, t.slots)).collect();
        let mut actions = Vec::new();
        let receiver = Receiver::new(&layout, &mut actions);
        let (id, up, down) = (self.streams, VecDeque::new(), VecDeque::new());
        self.stream = Some(Stream { id, up, down, receiver });
        self.execute(actions);
    }

    fn receive(&mut self, event: receiver::Event) {
        let mut actions = Vec::new();
        if let Some(stream) = &mut self.stream {
            stream.receiver.step(self.now, event, &mut actions);
        }
        self.execute(actions);
    }

    fn execute(&mut self, actions: Vec<receiver::Action>) {
        for action in actions {
            match action {
                receiver::Action::Ask(target) => {
                    let cursor = self.targets[target.0 as usize].cursor;
                    let lost = self.faulty(20);
                    let result = if lost { Err(Failure::Again) } else { Ok(cursor) };
                    self.receive(receiver::Event::Cursor { target, result });
                }
                receiver::Action::Forward { round, batch } => {
                    let stream = self.stream.as_ref().expect("forwards while up").id;
                    let target = &mut self.targets[batch.target.0 as usize];
                    target.calls.push_back((stream, round, batch));
                }
                receiver::Action::Refuse(reason) => panic!("refused: {reason}"),
                reply => self
                    .stream
                    .as_mut()
                    .expect("replies only on an open stream")
                    .down
                    .push_back(reply),
            }
        }
    }

    /// Delivers one call to a leader. The call may be lost or duplicated, and its reply may be
    /// lost.
    fn serve_call(&mut self, target: usize) {
        let Some((stream, round, batch)) = self.targets[target].calls.pop_front() else { return };
        let refused = self.faulty(10);
        let again = self.faulty(5);
        if again {
            self.targets[target].calls.push_back((0, round, Arc::clone(&batch))); // late duplicate
        }
        let verdict = (!refused).then(|| self.targets[target].merge(&batch));
        let known = self.stream.as_ref().is_some_and(|s| s.id == stream);
        let lost = self.faulty(5);
        let result = verdict.filter(|_| !lost).ok_or(Failure::Again);
        if known {
            let target = GroupId(target as u32);
            self.receive(receiver::Event::Answer { target, round, result });
        }
    }

    fn carry_up(&mut self) {
        let batch = self.stream.as_mut().and_then(|stream| stream.up.pop_front());
        if let Some(batch) = batch {
            self.receive(receiver::Event::Batch(Box::new(batch), 0));
        }
    }

    fn carry_down(&mut self) {
        let Some(reply) = self.stream.as_mut().and_then(|s| s.down.pop_front()) else { return };
        self.ship(match reply {
            receiver::Action::SendCursor(cursor) => shipper::Event::LinkUp(cursor),
            receiver::Action::SendAck(cursor, _) => shipper::Event::Acked(cursor),
            receiver::Action::SendGap(cursor) => shipper::Event::Gap(cursor),
            receiver::Action::SendParked(ahead_ms) => shipper::Event::Parked { ahead_ms },
            other => panic!("not for the sender: {other:?}"),
        });
    }

    fn restart_sender(&mut self) {
        self.stream = None;
        self.shipper = Shipper::new(self.acked.clone(), self.now);
        self.learned = self.acked.id;
    }

    fn step(&mut self) {
        self.now += Duration::from_millis(self.rng.random_range(0..8));
        match self.rng.random_range(0..12) {
            0 if self.faults => self.commit(),
            1 | 2 => self.learn(),
            3 | 4 => self.carry_up(),
            5 | 6 => self.carry_down(),
            7 | 8 => {
                let target = self.rng.random_range(0..self.targets.len());
                self.serve_call(target);
            }
            9 => self.ship(shipper::Event::Tick),
            10 => self.receive(receiver::Event::Tick),
            _ if self.stream.is_none() && self.faulty(10) => self.ship(shipper::Event::Detach),
            _ if self.stream.is_none() => self.open_stream(),
            _ if self.faulty(10) => self.restart_sender(),
            _ if self.faulty(20) => self.break_stream(),
            _ => {}
        }
        self.check();
    }

    /// Each target has exactly what the log holds for its slots up to its cursor, in order.
    fn check(&self) {
        for target in &self.targets {
            let expected = self.log[..target.cursor.index as usize].iter().zip(1u64..);
            let mine = |slot: Option<u16>| slot.is_some_and(|s| target.slots.contains(Slot(s)));
            let expected: Vec<u64> =
                expected.filter(|((slot, _), _)| mine(*slot)).map(|(_, index)| index).collect();
            assert_eq!(target.applied, expected, "a gap, a repeat, or out of order");
        }
    }

    fn last_urgent(&self) -> u64 {
        self.log.iter().rposition(|(_, urgent)| *urgent).map_or(0, |at| at as u64 + 1)
    }
}

fn batch_of(outgoing: OutgoingBatch) -> Batch {
    Batch {
        origin: Origin { cluster: ClusterId(1), incarnation: Incarnation(1) },
        group: SOURCE,
        slots: SlotRange::ALL,
        from: outgoing.from,
        to: outgoing.to.id,
        closed: outgoing.to.closed,
        fence: outgoing.to.fence,
        vector: outgoing.to.vector.to_vec(),
        sent_ms: 0,
        evaluated_ms: outgoing.evaluated_ms,
        effects: outgoing.effects,
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(192))]

    #[test]
    fn faults_skip_no_entry_and_shipping_completes_after_they_stop(seed: u64) {
        let mut world = World::new(seed);
        for _ in 0..600 {
            world.step();
        }
        world.faults = false;
        for _ in 0..20_000 {
            world.step();
            if world.targets.iter().all(|t| t.cursor.index >= world.last_urgent())
                && world.shipper.cursor().index >= world.last_urgent()
                && world.shipper.state().0 == LinkState::Live
            {
                break;
            }
        }
        for target in &world.targets {
            prop_assert!(target.cursor.index >= world.last_urgent(), "stuck at {}", target.cursor);
        }
        prop_assert!(world.shipper.cursor().index >= world.last_urgent());
        prop_assert_eq!(world.shipper.backlog(), shipper::Backlog::default());
        prop_assert_eq!(world.shipper.state().0, LinkState::Live);
    }
}
