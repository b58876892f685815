//! Tests with two syncers that both believe they own the source group.

use super::*;
use crate::leader::tests::new_leader;
use crate::leader::{Leader, LeaderClock, Work};
use crate::messages::recorded::gap;
use crate::proposer::EntryOutcome;
use crate::sync::full::merge_id::merge_id;
use crate::testing::{Solo, remote_batch};
use flotilla_model::entry::{Entry, RowOp, SequenceGuard};
use flotilla_model::view::Overlay;
use flotilla_topology::ids::{ClusterId, Incarnation};
use flotilla_topology::slot::SlotRange;
use std::collections::BTreeMap;
use std::time::Instant;
use tokio::sync::oneshot;

const HOME: Origin = Origin { cluster: ClusterId(1), incarnation: Incarnation(1) };
const THERE: Origin = Origin { cluster: ClusterId(2), ..HOME };
const GROUP: GroupId = GroupId(1);

/// A leader whose proposals commit immediately.
struct TestLeader {
    leader: Leader,
    rows: BTreeMap<Bytes, Bytes>,
}

impl TestLeader {
    fn new() -> TestLeader {
        TestLeader { leader: new_leader(true), rows: BTreeMap::new() }
    }

    fn step(&mut self, id: u64, step: StateStep) -> Answer<ImportResult> {
        let (answer, mut result) = oneshot::channel();
        let work = Work::State { request: StateRequest { target: GROUP, id, step }, answer };
        let clock = LeaderClock { wall_ms: 100, applied: Hlc::ZERO, now: Instant::now() };
        self.leader.evaluate(&self.rows, clock, work).unwrap();
        self.leader.close();
        let at = EntryOutcome::Applied(LogId::default());
        for proposal in self.leader.take_proposals() {
            for op in Entry::decode(&proposal.bytes).unwrap().ops {
                match op {
                    RowOp::Put { key, value, .. } => drop(self.rows.insert(key, value)),
                    RowOp::Delete { key } => drop(self.rows.remove(&key)),
                    RowOp::DeleteRange { .. } => panic!("nothing is deleted here"),
                    RowOp::Message(_) => panic!("nothing is published here"),
                }
            }
            self.leader.run.complete(proposal.seq, at);
        }
        if self.leader.run.has_unproposed() {
            let unproposed = self.leader.run.take_unproposed();
            self.leader.run.settle_unproposed(unproposed, at);
        }
        result.try_recv().unwrap()
    }
}

/// The metadata of a sync snapshot from the other cluster.
fn cut(group: GroupId, slots: SlotRange) -> SyncSnapshotMeta {
    SyncSnapshotMeta {
        origin: THERE,
        group,
        slots,
        position: LogId { term: 1, index: 9 },
        fence: SequenceGuard::default(),
        closed: Stamp::ZERO,
        vector: Vec::new(),
        forgotten_ms: 0,
        heard: Vec::new(),
        fenced: Vec::new(),
        home: None,
        histories: Vec::new(),
        holes: None,
    }
}

#[test]
fn a_replaced_syncer_cannot_abort_the_full_sync_of_its_successor() {
    let cut = cut(GROUP, SlotRange::ALL);
    let open = || StateStep::Open(cut.clone());
    let chunk = || StateStep::Chunk { origin: THERE, group: GROUP, effects: Vec::new() };
    let mut group = TestLeader::new();
    let (first, second) = (merge_id(7, 0), merge_id(8, 0));
    assert_eq!(group.step(first, open()), Answer::Done(ImportResult::Done));
    assert_eq!(group.step(second, open()), Answer::Done(ImportResult::Done));
    assert_eq!(group.step(first, chunk()), Answer::Done(ImportResult::NotOpen));
    let again = group.step(merge_id(7, 1), open());
    assert!(matches!(&again, Answer::Refused { reason } if reason.contains("newer assignment")));
    assert_eq!(group.step(second, chunk()), Answer::Done(ImportResult::Done));
    // Another attempt under the same assignment, and one from a release whose ids carry no
    // assignment.
    assert_eq!(group.step(merge_id(8, 1), open()), Answer::Done(ImportResult::Done));
    assert_eq!(group.step(12345, open()), Answer::Done(ImportResult::Done));
    assert_eq!(group.step(first, open()), Answer::Done(ImportResult::Done));
}

#[test]
fn a_full_sync_from_a_dropped_group_ends_when_a_new_one_has_its_slots() {
    let group = GroupId(6);
    let open = OpenFullSync { id: 1, cut: cut(group, SlotRange::partition(0, 2)) }.encode();
    let rows = BTreeMap::from([(keys::merge(THERE, group), open)]);
    let goes_on = |later, part| {
        let mut overlay = Overlay::new();
        let mut view = View::new(&rows, &mut overlay);
        abort_superseded(&mut view, (THERE, GroupId(later)), SlotRange::partition(part, 4))
            .unwrap();
        any_open(&view).unwrap()
    };
    assert!(!goes_on(7, 1));
    assert!(goes_on(7, 2), "another one of the same namespace");
    assert!(goes_on(5, 1) && goes_on(6, 1));
}

/// Without the mark, a forwarded write that arrived in a full sync would be sent again.
#[test]
fn a_full_sync_marks_a_gap_in_the_recorded_replies_of_a_namespace_with_a_home() {
    for has_home in [false, true] {
        let [mut standby, mut home] = Solo::pair();
        standby.leader.policy.has_home = has_home;
        home.line("SET k v");
        let shipped = remote_batch(0, &home.shipped(home.log.last().unwrap()));
        let effects = shipped.effects.into_iter().map(|effect| effect.body).collect();
        let chunk = StateStep::Chunk { origin: THERE, group: GROUP, effects };
        for step in [StateStep::Open(cut(GROUP, SlotRange::ALL)), chunk] {
            let request = StateRequest { target: GROUP, id: 1, step };
            standby.submit(Work::State { request, answer: oneshot::channel().0 });
            standby.land();
        }
        assert_eq!(standby.log.len(), 2);
        assert_eq!(standby.log[1].ops.contains(&RowOp::Message(gap())), has_home);
    }
}
