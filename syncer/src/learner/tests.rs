use super::*;
use flotilla_group::sync::cursor::Cursor;
use flotilla_model::entry::{Evaluation, Header};
use flotilla_model::{Head, Type, TypeRegister, encode_head, keys};
use flotilla_topology::ids::{ClusterId, Incarnation};
use flotilla_topology::slot::Slot;
use flotilla_topology::stamp::Hlc;

const OWN: Origin = Origin { cluster: ClusterId(1), incarnation: Incarnation(1) };
const OTHER: Origin = Origin { cluster: ClusterId(2), incarnation: Incarnation(1) };

fn stamp(origin: Origin, ms: u64) -> Stamp {
    Stamp { hlc: Hlc::from_ms(ms), cluster: origin.cluster }
}

fn put(slot: u16, ms: u64) -> RowOp {
    let claim = Some(TypeRegister { ty: Type::String, stamp: stamp(OWN, ms) });
    let head = Head { claim, ..Head::default() };
    let key = keys::head(Slot(slot), b"key");
    RowOp::Put { key, value: encode_head(&head), parts: Parts::CLAIM.0 }
}

fn cursor_row(origin: Origin, closed_ms: u64) -> RowOp {
    let cursor = Cursor {
        position: LogId { term: 1, index: 9 },
        closed: stamp(origin, closed_ms),
        slots: SlotRange::ALL,
        vector: vec![],
    };
    let key = keys::cursor(origin, GroupId(4));
    RowOp::Put { key, value: cursor.encode(), parts: 0 }
}

fn entry(origin: Origin, seq: u64, ms: u64, ops: Vec<RowOp>) -> Body {
    let header = Header {
        evaluation: Evaluation { term: 3, seq },
        origin,
        first: stamp(origin, ms),
        last: stamp(origin, ms),
        clock: Hlc::from_ms(ms),
        slots: None,
    };
    Body::Normal(Entry { header, ops }.encode())
}

fn capture(
    seed: Position,
) -> (ChangeCapture, mpsc::UnboundedReceiver<LearnerEvent>, BacklogCounter) {
    let (queues, counter) = (PeerQueues::default(), BacklogCounter::default());
    let events = queues.add(counter.clone());
    (ChangeCapture::new(GroupId(7), OWN, SlotRange::ALL, seed, queues), events, counter)
}

fn apply(capture: &mut ChangeCapture, bodies: Vec<Body>) -> Vec<Outcome> {
    let first = capture.at.id.index + 1;
    let committed = |(body, index)| Committed { log_id: LogId { term: 3, index }, body };
    capture.apply(bodies.into_iter().zip(first..).map(committed).collect()).unwrap()
}

fn received(events: &mut mpsc::UnboundedReceiver<LearnerEvent>) -> Vec<Arc<Learned>> {
    let mut all = Vec::new();
    while let Ok(event) = events.try_recv() {
        match event {
            LearnerEvent::Committed(entries) => all.extend(entries),
            LearnerEvent::Jumped(to) => panic!("jumped to {to}"),
        }
    }
    all
}

#[test]
fn only_own_messages_marked_for_shipping_are_shipped_and_others_are_no_tick() {
    let message = |ships| {
        let (kind, channel, payload) = (flotilla_model::MessageKind::Plain, "c".into(), "v".into());
        flotilla_model::Message { kind, channel, payload, ships }
    };
    let (mut capture, mut events, _counter) = capture(Position::default());
    let of = |origin, seq, ships| entry(origin, seq, 10, vec![RowOp::Message(message(ships))]);
    apply(&mut capture, vec![Body::Blank, of(OWN, 1, false), of(OTHER, 2, true), of(OWN, 3, true)]);
    let received = received(&mut events);
    let [silent, shipped] = &received[..] else { panic!("{received:?}") };
    assert!(silent.effects.is_empty() && !silent.urgent);
    let [effect] = &shipped.effects[..] else { panic!("{shipped:?}") };
    let expected = ShippedMessage { published: Hlc::from_ms(10), message: message(true) };
    assert_eq!(ShippedMessage::decode(&effect.body).unwrap(), expected);
    assert!(shipped.urgent && effect.slot == Some(Slot(0)));
}

#[test]
fn local_effects_are_shipped_and_other_entries_only_advance_the_position() {
    let (mut capture, mut events, counter) = capture(Position::default());
    let bodies = vec![
        Body::Blank,
        entry(OWN, 1, 10, vec![put(5, 10)]),
        entry(OTHER, 2, 11, vec![put(6, 11), cursor_row(OTHER, 11)]),
        entry(OWN, 3, 12, vec![]),
        entry(OWN, 4, 13, vec![put(7, 13)]),
    ];
    assert!(apply(&mut capture, bodies).iter().all(|outcome| *outcome == Outcome::TookEffect));
    let received = received(&mut events);
    let shape: Vec<_> =
        received.iter().map(|l| (l.prev.index, l.at.id.index, l.effects.len(), l.urgent)).collect();
    assert_eq!(shape, [(0, 1, 0, false), (1, 2, 1, true), (2, 4, 0, true), (4, 5, 1, true)]);
    assert_eq!(received[1].effects[0].slot, Some(Slot(5)));
    assert_eq!(received[1].evaluated_ms, 10);
    assert_eq!(received[3].at.closed, stamp(OWN, 13), "only local entries move the watermark");
    assert_eq!(*received[1].at.vector, vec![]);
    assert_eq!(*received[2].at.vector, vec![(ClusterId(2), stamp(OTHER, 11))]);
    assert_eq!(received[3].at.fence, SequenceGuard { term: 3, next_seq: 5 });
    assert_eq!(counter.bytes(), received[1].bytes + received[3].bytes);
}

#[test]
fn an_entry_rejected_by_the_sequence_guard_ships_nothing() {
    let (mut capture, mut events, _) = capture(Position::default());
    let bodies = vec![
        Body::Blank,
        entry(OWN, 2, 10, vec![put(5, 10)]), // 1 was refused
        entry(OWN, 1, 11, vec![put(5, 11)]),
        entry(OWN, 1, 12, vec![put(5, 12)]), // a repeat
    ];
    let outcomes = apply(&mut capture, bodies);
    use Outcome::{Fenced, TookEffect};
    assert_eq!(outcomes, [TookEffect, Fenced, TookEffect, Fenced]);
    let effects: Vec<u64> =
        received(&mut events).iter().flat_map(|l| l.effects.iter().map(|e| e.index)).collect();
    assert_eq!(effects, [3]);
}

#[test]
fn a_learner_resumes_with_the_sequence_guard_and_version_vector_of_its_seed() {
    let acked = AckedPosition {
        group: GroupId(7),
        peer: ClusterId(2),
        position: LogId { term: 3, index: 40 },
        fence: SequenceGuard { term: 3, next_seq: 6 },
        closed: stamp(OWN, 9),
        // The second entry marks an unfinished full sync, and must not be shipped.
        vector: vec![(ClusterId(2), stamp(OTHER, 50)), (OWN.cluster, stamp(OWN, 4))],
        merged: None,
    };
    let (mut capture, mut events, _) = capture(seed_position(Some(&acked)));
    assert_eq!(capture.applied().unwrap().log_id, acked.position);
    let bodies =
        vec![entry(OWN, 6, 10, vec![put(5, 10)]), entry(OTHER, 7, 11, vec![cursor_row(OTHER, 11)])];
    apply(&mut capture, bodies);
    let received = received(&mut events);
    assert_eq!((received[0].prev.index, received[0].effects.len()), (40, 1));
    let vector = &received[1].at.vector;
    assert_eq!(**vector, vec![(ClusterId(2), stamp(OTHER, 50))], "a watermark never decreases");
}

#[test]
fn an_entry_that_cannot_be_read_stops_the_learner() {
    let (mut capture, mut events, _) = capture(Position::default());
    let garbage = Committed {
        log_id: LogId { term: 3, index: 1 },
        body: Body::Normal(Bytes::from_static(b"what is this?")),
    };
    assert!(capture.apply(vec![garbage]).is_err());
    assert!(received(&mut events).is_empty());
}

#[test]
fn nothing_is_shipped_after_a_raft_snapshot() {
    let (mut capture, mut events, _) = capture(Position::default());
    let applied = Applied { log_id: LogId { term: 3, index: 90 }, ..Applied::default() };
    let sink = capture.receiver().open(&applied).unwrap();
    assert!(!capture.receiver().wants_data());
    capture.install(applied, sink).unwrap();
    assert!(matches!(events.try_recv(), Ok(LearnerEvent::Jumped(to)) if to.index == 90));
    apply(&mut capture, vec![Body::Blank, entry(OWN, 1, 10, vec![put(5, 10)])]);
    assert!(events.try_recv().is_err());
}

#[test]
fn a_freeze_is_shipped_at_once_with_its_timestamp_and_without_its_row() {
    let (mut capture, mut events, _) = capture(Position::default());
    let freeze = RowOp::Put { key: keys::single(keys::SPLIT), value: Bytes::new(), parts: 0 };
    apply(&mut capture, vec![Body::Blank, entry(OWN, 1, 10, vec![freeze])]);
    let last = received(&mut events).pop().unwrap();
    assert!(last.urgent && last.effects.is_empty());
    assert_eq!(last.at.closed, stamp(OWN, 10));
}

#[test]
fn a_deleted_cursor_no_longer_counts() {
    let (mut capture, _events, _) = capture(Position::default());
    apply(&mut capture, vec![Body::Blank, entry(OTHER, 1, 10, vec![cursor_row(OTHER, 10)])]);
    let delete = RowOp::Delete { key: keys::cursor(OTHER, GroupId(4)) };
    apply(&mut capture, vec![entry(OTHER, 2, 11, vec![delete])]);
    assert!(capture.at.vector.is_empty());
}
