//! The rules of links, for a source or a receiver that was split.

use super::*;
use crate::context::GroupContext;
use crate::fuzz::sample;
use crate::leader::Work;
use crate::messages::marks::{Arrival, ArrivalRequest};
use crate::messages::split::SplitGate;
use crate::messages::split::SplitRecord;
use crate::messages::sync::{Answer, BatchResult, RemoteEffect};
use crate::messages::token::WriteMark;
use crate::sync::full::import_request::{
    ImportResult, SourceWatermark, StateRequest, StateStep, SyncSnapshotMeta,
};
use crate::sync::home::{self, HomeRow, LocalRow, rewind};
use crate::sync::incarnation::IncarnationState;
use crate::sync::live_set::LiveSet;
use crate::sync::rollback_detection::Gap;
use crate::sync::rollback_detection::record::Record;
use crate::sync::{receipts, reconcile};
use crate::testing::{GROUP, HOME, Solo};
use flotilla_model::entry::SequenceGuard;
use flotilla_model::keys;
use flotilla_model::view::Overlay;
use flotilla_topology::ids::{ClusterId, GroupId, Incarnation, Origin};
use flotilla_topology::refusal;
use flotilla_topology::slot::SlotRange;
use flotilla_topology::stamp::{Hlc, Stamp};
use tokio::sync::oneshot;

const WEST: Origin = Origin { cluster: ClusterId(2), ..HOME };
const CONTEXT: GroupContext = GroupContext {
    group: GROUP,
    slots: SlotRange::ALL,
    born_synced: true,
    origin: HOME,
    max_skew_ms: 500,
};
const HISTORY: u64 = 10;

fn stamp(time: u64) -> Stamp {
    Stamp { hlc: Hlc(time), cluster: WEST.cluster }
}

/// Group 1 has all slots, and the children of group `n` are `2n` and `2n + 1`.
fn slots(group: u32) -> SlotRange {
    let count: u32 = 1 << group.ilog2();
    SlotRange::partition(group - count, count)
}

/// A group's log up to a time, which is also its index.
fn log(group: u32, time: u64) -> RemoteBatch {
    RemoteBatch {
        target: GROUP,
        origin: WEST,
        source_group: GroupId(group),
        source_slots: slots(group),
        from: LogId::default(),
        to: LogId { term: 1, index: time },
        closed: stamp(time),
        fence: SequenceGuard::default(),
        vector: vec![(WEST.cluster, stamp(HISTORY))],
        effects: Vec::new(),
    }
}

fn first_batch(child: u32, frozen: u64) -> RemoteBatch {
    let (parent, start) = (GroupId(child / 2), LogId { term: 1, index: 3 });
    let body = Succession { origin: WEST, parent, frozen: Hlc(frozen), start }.encode();
    let effects = vec![RemoteEffect { index: start.index, slot: None, body }];
    RemoteBatch { to: start, vector: Vec::new(), effects, ..log(child, frozen) }
}

fn receive(solo: &mut Solo, batch: RemoteBatch) -> Result<(), String> {
    let (answer, mut result) = oneshot::channel();
    solo.submit(Work::Remote { batch, answer });
    solo.land();
    match result.try_recv().unwrap() {
        Answer::Done(BatchResult::Accepted { .. }) => Ok(()),
        Answer::Refused { reason } => Err(reason),
        other => panic!("{other:?}"),
    }
}

fn with_parent_at(time: u64) -> Solo {
    let mut solo = Solo::new(true);
    receive(&mut solo, log(1, time)).unwrap();
    solo
}

fn snapshot(group: u32, history: u64, time: u64) -> SyncSnapshotMeta {
    SyncSnapshotMeta {
        origin: WEST,
        group: GroupId(group),
        slots: slots(group),
        position: LogId { term: 1, index: time },
        closed: stamp(time),
        vector: vec![(WEST.cluster, stamp(history))],
        heard: Vec::new(),
        fenced: Vec::new(),
        ..sample::cut()
    }
}

fn step(solo: &mut Solo, step: StateStep) -> Answer<ImportResult> {
    let (answer, mut result) = oneshot::channel();
    solo.submit(Work::State { request: StateRequest { target: GROUP, id: 1, step }, answer });
    solo.land();
    result.try_recv().unwrap()
}

fn full_sync(solo: &mut Solo, cut: SyncSnapshotMeta) {
    let close = StateStep::Close { origin: cut.origin, group: cut.group };
    for next in [StateStep::Open(cut), close] {
        assert_eq!(step(solo, next), Answer::Done(ImportResult::Done));
    }
}

fn in_view<T>(solo: &mut Solo, work: impl FnOnce(&mut View<'_>) -> io::Result<T>) -> T {
    let mut overlay = Overlay::new();
    overlay.begin(1);
    let result = work(&mut View::new(&solo.rows, &mut overlay)).unwrap();
    overlay.finish().apply_to(&mut solo.rows);
    result
}

fn watermark(solo: &Solo) -> u64 {
    cursor::version_vector(&cursor::read_all(&solo.rows).unwrap(), SlotRange::ALL)[0].1.hlc.0
}

fn token(group: u32, time: u64) -> ArrivalRequest {
    let (history, written) = (Hlc(HISTORY), Hlc(time));
    let mark = WriteMark { group: GroupId(group), slots: slots(group), history, written };
    ArrivalRequest { group: GROUP, origin: WEST, mark, any_history: false, wait: false }
}

fn ask(solo: &mut Solo, request: ArrivalRequest) -> Arrival {
    in_view(solo, |view| receipts::arrival(view, &CONTEXT, Hlc(90), &request))
}

fn parents(solo: &mut Solo) -> Vec<SourceGroup> {
    in_view(solo, |view| receipts::parents(view, SlotRange::ALL, &cursor::read_view(view)?))
}

fn home_row() -> HomeRow {
    HomeRow::new(sample::statement(), HOME.incarnation)
}

#[test]
fn a_child_takes_over_the_cursor_and_the_statement_of_its_drained_parent() {
    let mut solo = with_parent_at(50);
    let statement = sample::statement().encode();
    solo.rows.insert(keys::home_statement(WEST, GroupId(1)), statement.clone());
    for _ in 0..2 {
        receive(&mut solo, first_batch(2, 50)).unwrap();
    }
    let child = cursor::read_all(&solo.rows).unwrap().remove(&(WEST, GroupId(2))).unwrap();
    assert_eq!((child.position.index, child.slots, child.vector), (3, slots(2), log(1, 50).vector));
    assert_eq!(solo.rows[&keys::home_statement(WEST, GroupId(2))], statement);
    assert!(receive(&mut solo, log(1, 60)).is_err(), "the parent is superseded");
}

#[test]
fn any_other_succession_needs_a_full_sync() {
    let rejoined = Origin { incarnation: Incarnation(2), ..WEST };
    let mut replaced = with_parent_at(50);
    full_sync(&mut replaced, snapshot(2, HISTORY, 60));
    for (mut solo, batch) in [
        (Solo::new(true), first_batch(2, 50)),
        (with_parent_at(49), first_batch(2, 50)),
        (with_parent_at(51), first_batch(2, 50)),
        (with_parent_at(50), first_batch(4, 50)),
        (with_parent_at(50), RemoteBatch { origin: rejoined, ..first_batch(2, 50) }),
        (replaced, RemoteBatch { source_group: GroupId(9), ..first_batch(2, 50) }),
    ] {
        assert_eq!(receive(&mut solo, batch), Err(refusal::needs_full_sync()));
    }
}

#[test]
fn each_ancestor_stands_in_until_its_slots_have_later_cursors() {
    let mut solo = with_parent_at(50);
    for (child, frozen, time, expected) in
        [(2, 50, 60, 50), (4, 60, 90, 50), (3, 50, 80, 60), (5, 60, 70, 70)]
    {
        let effects = first_batch(child, frozen).effects;
        receive(&mut solo, RemoteBatch { effects, ..log(child, time) }).unwrap();
        assert_eq!(watermark(&solo), expected);
        assert_eq!(ask(&mut solo, token(1, 50)), Arrival::Arrived);
    }
    assert_eq!(parents(&mut solo), [1, 2].map(|group| (WEST, GroupId(group))));
    let heard = SourceWatermark::of(&cursor::read_all(&solo.rows).unwrap());
    let ours = SyncSnapshotMeta { origin: HOME, heard, ..sample::cut() };
    assert_eq!([4, 5].map(|group| ours.had(slots(group).first, stamp(75))), [true, false]);
}

#[test]
fn a_parents_token_arrives_with_the_full_syncs_of_all_its_descendants() {
    for mut solo in [Solo::new(true), with_parent_at(40)] {
        for group in [2, 6, 7] {
            let dependency = ArrivalRequest { any_history: true, ..token(1, 50) };
            assert_eq!(ask(&mut solo, dependency), Arrival::Pending);
            assert_eq!(ask(&mut solo, token(1, 50)), Arrival::Pending);
            assert!(!in_view(&mut solo, |view| receipts::is_cut_off(view, &dependency)));
            full_sync(&mut solo, snapshot(group, HISTORY, 60));
        }
        full_sync(&mut solo, snapshot(2, 70, 80)); // after a cold start
        assert_eq!(ask(&mut solo, token(1, 50)), Arrival::Arrived);
    }
}

#[test]
fn a_namespace_that_was_created_again_vouches_for_nothing() {
    let mut solo = with_parent_at(40);
    for group in [2, 3] {
        full_sync(&mut solo, snapshot(group, 55, 60));
        assert_eq!(ask(&mut solo, token(1, 50)), Arrival::Lost);
    }
    assert_eq!(ask(&mut solo, token(1, 40)), Arrival::Arrived);
    assert!(parents(&mut solo).is_empty());
}

#[test]
fn a_child_answers_for_its_ancestors_once_it_is_open() {
    let answer = |record: SplitRecord| {
        let (mut solo, mut request) = (Solo::new(true), token(7, 50));
        (request.origin, request.mark.history) = (HOME, Hlc::ZERO);
        solo.rows.insert(keys::single(keys::SPLIT), record.encode());
        ask(&mut solo, request)
    };
    let staged = SplitRecord { gate: SplitGate::Staged, ..SplitRecord::default() };
    let open = SplitRecord { ancestors: vec![GroupId(7), GroupId(8)], ..SplitRecord::default() };
    let answers = [staged, open, SplitRecord::default()].map(answer);
    assert_eq!(answers, [Arrival::Pending, Arrival::Arrived, Arrival::Lost]);
}

#[test]
fn a_survivor_passes_on_a_fenced_child_that_only_it_has_heard_of() {
    let mut solo = with_parent_at(40);
    let set = LiveSet { fenced: [WEST.cluster].into(), ..LiveSet::default() };
    solo.rows.insert(keys::single(keys::LIVE), set.encode());
    let mut cut = snapshot(1, 0, 0);
    cut.origin.cluster = ClusterId(3);
    for (id, time) in [(1, 50), (2, 70)] {
        let (group, closed) = (GroupId(id), stamp(time));
        cut.heard.push(SourceWatermark { origin: WEST, group, slots: slots(id), closed });
        cut.histories.push(((WEST, group), Hlc(HISTORY)));
    }
    in_view(&mut solo, |view| reconcile::merged(view, SlotRange::ALL, &cut));
    assert_eq!(watermark(&solo), 50);
    let answers = [token(1, 50), token(2, 70), token(3, 70)].map(|it| ask(&mut solo, it));
    assert_eq!(answers, [Arrival::Arrived, Arrival::Arrived, Arrival::Pending]);
}

#[test]
fn the_full_sync_of_a_vetted_child_passes_rule_7() {
    let (mut solo, mut child) = (with_parent_at(40), Solo::new(true));
    solo.rows.insert(keys::home_statement(WEST, GroupId(1)), sample::statement().encode());
    child.rows.insert(keys::single(keys::HOME), home_row().encode());
    let vetted = in_view(&mut child, |view| {
        home::vet_child(view)?;
        HomeRow::read(view)
    });
    let cut = |row| SyncSnapshotMeta { home: Some(Box::new(row)), ..snapshot(2, HISTORY, 60) };
    let refused = Answer::Refused { reason: refusal::cut_off("sending") };
    assert_eq!(step(&mut solo, StateStep::Open(cut(home_row()))), refused);
    full_sync(&mut solo, cut(vetted.unwrap()));
}

/// Begins a rewind at the time 90, and returns a snapshot of the group that has cut this one off.
fn begin_rewind(solo: &mut Solo, history: u64) -> SyncSnapshotMeta {
    let undone = vec![Gap { after: Hlc(90), before: Hlc(90) }];
    let local = LocalRow { rewinding: true, undone, ..LocalRow::default() };
    let owed = [(WEST.cluster, vec![SlotRange::ALL])].into();
    solo.rows.extend([
        (keys::single(keys::HOME), HomeRow { discarded_ms: 1, ..home_row() }.encode()),
        (keys::single(keys::HOME_LOCAL), local.encode()),
        (keys::single(keys::LIFE), IncarnationState { life: HOME.incarnation, owed }.encode()),
    ]);
    let theirs = HomeRow { cut_off: [(HOME.cluster, 1)].into(), ..home_row() };
    SyncSnapshotMeta { home: Some(Box::new(theirs)), ..snapshot(1, history, 80) }
}

#[test]
fn a_rewind_keeps_what_the_source_has_of_an_ancestor() {
    let (mut solo, group) = (Solo::new(true), GroupId(7));
    let record = SplitRecord { ancestors: vec![group], ..SplitRecord::default() };
    solo.rows.insert(keys::single(keys::SPLIT), record.encode());
    let mut cut = begin_rewind(&mut solo, HISTORY);
    let closed = CONTEXT.stamp(Hlc(50));
    cut.heard.push(SourceWatermark { origin: HOME, group, slots: SlotRange::ALL, closed });
    assert_eq!(step(&mut solo, StateStep::Open(cut)), Answer::Done(ImportResult::Covers));
    step(&mut solo, StateStep::Close { origin: WEST, group: GROUP });
    let has_kept = |view: &View<'_>, time| rewind::has_kept(view, HOME.incarnation, Hlc(time));
    let kept = [50, 60].map(|time| in_view(&mut solo, |view| has_kept(view, time)));
    assert_eq!(kept, [true, false]);
}

#[test]
fn a_group_that_was_restored_from_before_a_failback_vouches_for_no_earlier_incarnation() {
    let (mut solo, gaps) = (Solo::new(true), vec![Gap { after: Hlc(55), before: Hlc(85) }]);
    let record = Record { gaps, ..Record::renewed(None, HOME.incarnation, Hlc(85)) };
    solo.rows.insert(keys::single(keys::HISTORY), record.encode());
    let mut cut = begin_rewind(&mut solo, HISTORY);
    for (incarnation, time) in [(1, 40), (2, 70)] {
        let origin = Origin { incarnation: Incarnation(incarnation), ..HOME };
        let closed = CONTEXT.stamp(Hlc(time));
        cut.heard.push(SourceWatermark { origin, group: GROUP, slots: SlotRange::ALL, closed });
    }
    assert_eq!(step(&mut solo, StateStep::Open(cut)), Answer::Done(ImportResult::Covers));
    step(&mut solo, StateStep::Close { origin: WEST, group: GROUP });
    let has_kept = |view: &View<'_>, of| rewind::has_kept(view, Incarnation(of), Hlc(50));
    assert_eq!([1, 2].map(|of| in_view(&mut solo, |view| has_kept(view, of))), [false, true]);
}

#[test]
fn a_standby_that_was_fenced_before_its_first_tick_is_cut_off_by_its_rejoin() {
    for is_rejoining in [false, true] {
        let mut solo = Solo::new(true);
        solo.line("SET k v");
        let owed = is_rejoining.then(|| (WEST.cluster, vec![SlotRange::ALL]));
        let state = IncarnationState { life: HOME.incarnation, owed: owed.into_iter().collect() };
        solo.rows.insert(keys::single(keys::LIFE), state.encode());
        solo.rows.insert(keys::single(keys::HOME), home_row().encode());
        let (slots, closed) = (SlotRange::ALL, Stamp::ZERO);
        let heard = vec![SourceWatermark { origin: HOME, group: GROUP, slots, closed }];
        let home = Some(Box::new(home_row()));
        step(&mut solo, StateStep::Open(SyncSnapshotMeta { heard, home, ..snapshot(1, 10, 80) }));
        assert_eq!(in_view(&mut solo, |view| LocalRow::read(view)).is_cut_off(), is_rejoining);
    }
}

#[test]
fn a_rewind_to_a_copy_from_before_the_swap_forgets_the_children() {
    for (history, is_restored) in [(HISTORY, false), (70, true)] {
        let mut solo = with_parent_at(50);
        receive(&mut solo, first_batch(2, 50)).unwrap();
        let cut = begin_rewind(&mut solo, history);
        let answer = step(&mut solo, StateStep::Open(cut));
        assert_eq!(answer == Answer::Done(ImportResult::Covers), is_restored, "{answer:?}");
        assert_eq!(solo.rows.contains_key(&keys::cursor(WEST, GroupId(2))), !is_restored);
    }
}
