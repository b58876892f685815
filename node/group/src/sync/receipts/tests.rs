use super::*;
use crate::leader::Work;
use crate::messages::sync::RemoteBatch;
use crate::sync::incomplete::LossNote;
use crate::sync::live_set::LiveSet;
use crate::sync::rollback_detection::Gap;
use crate::testing::{GROUP, HOME, Solo};
use flotilla_model::entry::SequenceGuard;
use flotilla_model::view::Overlay;
use flotilla_topology::ids::{GroupId, Incarnation, LogId};
use flotilla_topology::slot::SlotRange;
use tokio::sync::oneshot;

const WEST: Origin = Origin { cluster: ClusterId(2), incarnation: Incarnation(1) };
const CONTEXT: GroupContext = GroupContext {
    group: GROUP,
    slots: SlotRange::ALL,
    born_synced: true,
    origin: HOME,
    max_skew_ms: 500,
};

/// A group at 100 s on its clock.
fn group() -> Solo {
    let mut solo = Solo::new(true);
    solo.wall_ms = 100_000;
    solo
}

fn stamp(ms: u64, origin: Origin) -> Stamp {
    Stamp { hlc: Hlc::from_ms(ms), cluster: origin.cluster }
}

/// A batch of the peer's only group up to `ms`, in the history that began at `history_ms`.
fn batch(history_ms: u64, ms: u64) -> RemoteBatch {
    RemoteBatch {
        target: GROUP,
        origin: WEST,
        source_group: GROUP,
        source_slots: SlotRange::ALL,
        from: LogId::default(),
        to: LogId { term: 1, index: ms },
        closed: stamp(ms, WEST),
        fence: SequenceGuard::default(),
        vector: vec![(WEST.cluster, stamp(history_ms, WEST))],
        effects: Vec::new(),
    }
}

fn receive(solo: &mut Solo, batch: RemoteBatch) {
    solo.submit(Work::Remote { batch, answer: oneshot::channel().0 });
    solo.land();
}

fn safe_time(solo: &Solo) -> Option<u64> {
    let times = safe_times(&View::new(&solo.rows, &mut Overlay::new()), &CONTEXT).unwrap();
    times.get(&WEST.cluster).copied()
}

fn request(origin: Origin, history_ms: u64, ms: u64) -> ArrivalRequest {
    let (history, written) = (Hlc::from_ms(history_ms), Hlc::from_ms(ms));
    let mark = WriteMark { group: GROUP, slots: SlotRange::ALL, history, written };
    ArrivalRequest { group: GROUP, origin, mark, any_history: false, wait: false }
}

fn ask(solo: &Solo, request: ArrivalRequest) -> Arrival {
    let own = Hlc::from_ms(90_000);
    let mut overlay = Overlay::new();
    answer(&View::new(&solo.rows, &mut overlay), &CONTEXT, (own, own), &request, true).unwrap()
}

fn fence_west(solo: &mut Solo) {
    let set = LiveSet { version: 1, fenced: [WEST.cluster].into(), ..LiveSet::default() };
    solo.submit(Work::Live { set, answer: oneshot::channel().0 });
    solo.land();
}

fn drop_first_half(solo: &mut Solo) {
    let note = LossNote { holes: vec![SlotRange::partition(0, 2)], ..LossNote::default() };
    solo.rows.insert(LossNote::ROW, note.encode());
}

#[test]
fn the_safe_time_is_the_lowest_watermark_less_the_margin_and_unknown_until_all_slots_have_one() {
    let mut solo = group();
    let half = |part: u32, ms| RemoteBatch {
        source_group: GroupId(part + 1),
        source_slots: SlotRange::partition(part, 2),
        ..batch(1, ms)
    };
    receive(&mut solo, half(0, 90_000));
    assert_eq!(safe_time(&solo), None);
    receive(&mut solo, half(1, 80_000));
    assert_eq!(safe_time(&solo), Some(79_000));
    let rejoined = Origin { incarnation: Incarnation(2), ..WEST };
    receive(&mut solo, RemoteBatch { origin: rejoined, ..half(0, 95_000) });
    assert_eq!(safe_time(&solo), Some(79_000), "half of the new incarnation is missing");
    receive(&mut solo, RemoteBatch { origin: rejoined, ..half(1, 96_000) });
    assert_eq!(safe_time(&solo), Some(94_000));
}

#[test]
fn a_clock_that_ran_ahead_does_not_advance_the_safe_time() {
    let mut solo = group();
    let with_echo = |ms, echo_ms| {
        let mut batch = batch(1, ms);
        batch.vector.insert(0, (HOME.cluster, stamp(echo_ms, HOME)));
        batch
    };
    // Written at 100 s by a clock that is an hour ahead.
    receive(&mut solo, with_echo(3_700_000, 99_000));
    receive(&mut solo, with_echo(3_700_000, 99_000));
    assert_eq!(solo.log.len(), 1, "a parked batch is recorded once");
    solo.wall_ms = 3_700_000;
    receive(&mut solo, with_echo(3_700_000, 99_000));
    assert_eq!(safe_time(&solo), Some(98_000));
    solo.wall_ms = 3_800_000;
    receive(&mut solo, with_echo(3_800_000, 99_000));
    assert_eq!(safe_time(&solo), Some(3_799_000), "the clock has been right for a while");
}

#[test]
fn a_mark_arrives_with_its_watermark_in_its_own_history_only() {
    let mut solo = group();
    assert_eq!(ask(&solo, request(WEST, 10, 50)), Arrival::Pending);
    receive(&mut solo, batch(10, 50));
    assert_eq!(ask(&solo, request(WEST, 10, 50)), Arrival::Arrived);
    assert_eq!(ask(&solo, request(WEST, 10, 60)), Arrival::Pending);
    assert_eq!(ask(&solo, request(WEST, 9, 20)), Arrival::Lost, "another deployment");
    assert_eq!(ask(&solo, request(WEST, 11, 20)), Arrival::Pending, "another deployment");
    // The source loses what it wrote at 60, and continues.
    receive(&mut solo, batch(70, 80));
    assert_eq!(ask(&solo, request(WEST, 10, 60)), Arrival::Lost);
    assert_eq!(ask(&solo, request(WEST, 10, 50)), Arrival::Arrived);
    assert_eq!(ask(&solo, request(WEST, 70, 50)), Arrival::Arrived);
    let lag_only = ArrivalRequest { any_history: true, ..request(WEST, 10, 60) };
    assert_eq!(ask(&solo, lag_only), Arrival::Arrived);
}

#[test]
fn a_watermark_from_a_third_cluster_confirms_no_mark() {
    let mut solo = group();
    receive(&mut solo, batch(10, 50));
    let mut overlay = Overlay::new();
    let mut view = View::new(&solo.rows, &mut overlay);
    let mut cursor = cursor::read_view(&view).unwrap().remove(&(WEST, GROUP)).unwrap();
    follow_history(&mut view, (WEST, GROUP), &mut cursor, None).unwrap();
    cursor.closed = stamp(90, WEST);
    view.put(keys::cursor(WEST, GROUP), cursor.encode(), Parts::NONE);
    let ask = |ms| arrival(&view, &CONTEXT, Hlc::ZERO, &request(WEST, 10, ms)).unwrap();
    assert_eq!((ask(50), ask(60)), (Arrival::Arrived, Arrival::Lost));
}

#[test]
fn a_fence_cuts_off_what_has_not_arrived() {
    let mut solo = group();
    receive(&mut solo, batch(10, 50));
    assert_eq!(ask(&solo, request(WEST, 10, 60)), Arrival::Pending);
    fence_west(&mut solo);
    assert_eq!(ask(&solo, request(WEST, 10, 60)), Arrival::Lost);
    assert_eq!(ask(&solo, request(WEST, 10, 50)), Arrival::Arrived);
}

#[test]
fn a_fenced_clusters_mark_waits_for_the_refill_if_it_had_arrived() {
    let mut solo = group();
    receive(&mut solo, batch(10, 50));
    fence_west(&mut solo);
    drop_first_half(&mut solo);
    assert_eq!(ask(&solo, request(WEST, 10, 50)), Arrival::Pending);
    assert_eq!(ask(&solo, request(WEST, 10, 60)), Arrival::Lost);
}

#[test]
fn a_groups_own_mark_waits_for_the_refill() {
    let (mut solo, token) = (group(), request(HOME, 0, 50));
    assert_eq!(ask(&solo, token), Arrival::Arrived);
    drop_first_half(&mut solo);
    assert_eq!(ask(&solo, token), Arrival::Pending);
    assert_eq!(ask(&solo, ArrivalRequest { any_history: true, ..token }), Arrival::Arrived);
    let mark = WriteMark { slots: SlotRange::partition(1, 2), ..token.mark };
    assert_eq!(ask(&solo, ArrivalRequest { mark, ..token }), Arrival::Arrived);
}

#[test]
fn a_group_recognises_its_own_marks_and_those_that_it_has_lost() {
    let mut solo = group();
    let gap = |after, before| Gap { after: Hlc::from_ms(after), before: Hlc::from_ms(before) };
    let mut record = Record::renewed(None, HOME.incarnation, Hlc::ZERO);
    record.gaps = vec![gap(0, 10), gap(50, 70)];
    solo.rows.insert(keys::single(keys::HISTORY), record.encode());
    let ask = |history_ms, ms| ask(&solo, request(HOME, history_ms, ms));
    assert_eq!((ask(10, 50), ask(70, 90_000)), (Arrival::Arrived, Arrival::Arrived));
    assert_eq!((ask(10, 60), ask(55, 40)), (Arrival::Lost, Arrival::Lost));
    assert_eq!((ask(70, 90_001), ask(80, 20)), (Arrival::Pending, Arrival::Pending));
    let former = Origin { incarnation: Incarnation(7), ..HOME };
    assert_eq!(self::ask(&solo, request(former, 70, 80)), Arrival::Lost);
    let of_waitdc = ArrivalRequest { any_history: true, ..request(HOME, 10, 60) };
    assert_eq!(self::ask(&solo, of_waitdc), Arrival::Lost);
}

#[test]
fn the_row_is_bounded_and_its_bytes_are_pinned() {
    let mut solo = group();
    (1..ENDED_MAX as u64 + 10).for_each(|ms| receive(&mut solo, batch(ms, ms)));
    for incarnation in (1..5).map(Incarnation) {
        let origin = Origin { incarnation, ..WEST };
        receive(&mut solo, RemoteBatch { origin, ..batch(1, 900_000) });
    }
    let mut row = Receipts::read(&View::new(&solo.rows, &mut Overlay::new())).unwrap();
    assert_eq!((row.ended.len(), row.ahead.len()), (ENDED_MAX, 2));
    assert_eq!(ask(&solo, request(WEST, 1, 1)), Arrival::Lost, "it was dropped");
    row.ended = vec![EndedHistory { source: (WEST, GROUP), history: Hlc(5), watermark: Hlc(9) }];
    row.ahead = [(WEST, Hlc(7))].into();
    let bytes = row.encode();
    let hex: String = unseal(&bytes).unwrap().iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(hex, "0101020101000000000000000500000000000000090102010000000000000007");
}

#[test]
fn a_source_that_was_accepted_is_refused_once_a_later_one_has_its_slots() {
    let rejoined = Origin { incarnation: Incarnation(2), ..WEST };
    let successors = [
        RemoteBatch { origin: rejoined, ..batch(1, 30) },
        RemoteBatch { source_group: GroupId(9), ..batch(1, 30) },
    ];
    for successor in successors {
        let mut solo = group();
        for next in [batch(1, 10), batch(1, 20), successor, batch(1, 40)] {
            receive(&mut solo, next);
        }
        let cursors = cursor::read_all(&solo.rows).unwrap();
        assert_eq!((cursors.len(), cursors[&(WEST, GROUP)].position.index), (2, 20));
    }
}
