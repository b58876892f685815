use super::*;
use crate::leader::Work;
use crate::messages::sync::AckedPosition;
use crate::sync::live_set::LiveSet;
use crate::testing::{GROUP, Solo};
use flotilla_model::entry::{RowOp, SequenceGuard};
use flotilla_model::view::Overlay;
use flotilla_model::{Effect, Element, Floor, Parts, effect_of};
use flotilla_topology::ids::{ClusterId, LogId};

const PEER: ClusterId = ClusterId(2);

/// Starts a proposer at this time, as the driver does.
fn start(solo: &mut Solo, wall_ms: u64, cold: bool) {
    solo.restart();
    solo.wall_ms = wall_ms;
    let clock = solo.clock();
    solo.leader.begin_history(&solo.rows, clock, cold.then_some(clock.applied)).unwrap();
    solo.land();
}

fn link(solo: &mut Solo) {
    let set = LiveSet { version: 1, live: [PEER].into(), ..LiveSet::default() };
    solo.submit(Work::Live { set, answer: oneshot::channel().0 });
    solo.land();
}

fn linked(wall_ms: u64) -> Solo {
    let mut solo = Solo::new(true);
    start(&mut solo, wall_ms, true);
    link(&mut solo);
    solo
}

/// Runs a command, and joins what a learner would ship into the peer's copy of the counter.
fn count(solo: &mut Solo, line: &str, peer: &mut Element) -> String {
    solo.line(line);
    let entry = solo.log.last().unwrap();
    for op in &entry.ops {
        if let RowOp::Put { key, value, parts } = op
            && let Some(Effect::Head { head, .. }) =
                effect_of(entry.header.origin, key, value, Parts(*parts)).unwrap()
        {
            *peer = peer.clone().join(head.string);
        }
    }
    String::from_utf8(peer.value(Floor::NONE).unwrap().to_vec()).unwrap()
}

fn acknowledge(solo: &mut Solo) {
    let position = LogId { term: 1, index: solo.log.len() as u64 };
    let (closed, fence) = (solo.log.last().unwrap().header.last, SequenceGuard::default());
    let (vector, merged) = (Vec::new(), None);
    let floor = AckedPosition { group: GROUP, peer: PEER, position, fence, closed, vector, merged };
    solo.submit(Work::LinkFloor { floor, answer: oneshot::channel().0 });
    solo.land();
    let clock = solo.clock();
    solo.leader.housekeep(&solo.rows, clock).unwrap();
    solo.land();
}

fn gaps(solo: &Solo) -> Vec<(u64, u64)> {
    let record = Record::read(&View::new(&solo.rows, &mut Overlay::new())).unwrap();
    let gaps = record.map(|record| record.gaps).unwrap_or_default();
    gaps.iter().map(|gap| (gap.after.ms(), gap.before.ms())).collect()
}

#[test]
fn a_group_that_is_created_again_adds_to_the_total_of_its_predecessor() {
    let mut peer = Element::default();
    assert_eq!(count(&mut linked(1000), "INCRBY n 100", &mut peer), "100");
    assert_eq!(count(&mut linked(2000), "INCR n", &mut peer), "101");
}

#[test]
fn a_restored_group_adds_to_the_increments_that_it_lost() {
    let (mut solo, mut peer) = (linked(1000), Element::default());
    count(&mut solo, "INCRBY n 60", &mut peer);
    let copy = solo.rows.clone();
    start(&mut solo, 2000, true);
    assert_eq!(count(&mut solo, "INCRBY n 30", &mut peer), "90");
    acknowledge(&mut solo);
    assert_eq!(count(&mut solo, "INCRBY n 10", &mut peer), "100");
    solo.rows = copy;
    start(&mut solo, 3000, true);
    assert_eq!(count(&mut solo, "INCR n", &mut peer), "101");
    start(&mut solo, 4000, false);
    assert_eq!(count(&mut solo, "INCR n", &mut peer), "102", "the next leader distrusts it too");
}

#[test]
fn a_copy_from_before_the_first_link_adds_to_the_increments_that_it_lost() {
    let (mut solo, mut peer) = (Solo::new(true), Element::default());
    start(&mut solo, 1000, true);
    let copy = solo.rows.clone();
    link(&mut solo);
    assert_eq!(count(&mut solo, "INCRBY n 100", &mut peer), "100");
    solo.rows = copy;
    start(&mut solo, 2000, true);
    assert_eq!(count(&mut solo, "INCR n", &mut peer), "101");
}

#[test]
fn elections_and_confirmed_cold_starts_add_no_totals() {
    let (mut solo, mut peer) = (linked(1000), Element::default());
    count(&mut solo, "INCR n", &mut peer);
    let entries = solo.log.len();
    start(&mut solo, 2000, false);
    assert_eq!(solo.log.len(), entries, "an election writes nothing");
    count(&mut solo, "INCR n", &mut peer);
    start(&mut solo, 3000, true);
    acknowledge(&mut solo);
    assert_eq!(count(&mut solo, "INCR n", &mut peer), "3");
    assert_eq!(peer.sums.len(), 1);
    assert_eq!(gaps(&solo), [(0, 1000), (2000, 3000)]);
}

#[test]
fn the_history_starts_when_sync_is_enabled() {
    let mut solo = Solo::new(false);
    start(&mut solo, 1000, true);
    assert!(solo.log.is_empty());
    solo.wall_ms = 5000;
    solo.submit(Work::SwitchOn { answer: oneshot::channel().0 });
    solo.land();
    assert_eq!(gaps(&solo), [(0, 5000)]);
}
