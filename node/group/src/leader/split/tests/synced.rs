//! Splits of synced groups.

use super::*;
use crate::messages::sync::AckedPosition;
use crate::sync::enable::seed_of;
use crate::sync::home::{HomeRow, Statement};
use crate::sync::incomplete::tombstones::{Doubt, LostTombstones};
use crate::sync::incomplete::{self, Mark};
use crate::sync::live_set::LiveSet;
use crate::sync::rollback_detection::record::Record;
use crate::sync::succession::Succession;
use crate::testing::HOME;
use flotilla_model::Synced;
use flotilla_topology::api::Home;
use flotilla_topology::ids::ClusterId;
use flotilla_topology::stamp::Hlc;

const PEER: ClusterId = ClusterId(2);

/// Starts a leader as the driver does.
fn lead(solo: &mut Solo, is_cold: bool) {
    let order = Arc::clone(&solo.leader.split.order);
    solo.restart();
    solo.leader.split.order = order;
    solo.wall_ms += 100;
    let clock = solo.clock();
    solo.leader.load_settings(&solo.rows).unwrap();
    solo.leader.record_loss(&solo.rows, clock, Hlc::ZERO).unwrap();
    solo.leader.begin_history(&solo.rows, clock, is_cold.then_some(clock.applied)).unwrap();
    solo.land();
}

fn set_live(solo: &mut Solo, version: u64, fenced: &[ClusterId]) {
    let fenced = fenced.iter().copied().collect();
    let set = LiveSet { version, live: [PEER].into(), fenced, ..LiveSet::default() };
    solo.submit(Work::Live { set, answer: oneshot::channel().0 });
    solo.land();
}

fn acknowledge(solo: &mut Solo) {
    let Position { log_id, guard, .. } = position(solo.log.len());
    let floor = AckedPosition {
        group: GROUP,
        peer: PEER,
        position: log_id,
        fence: guard,
        closed: solo.leader.context.stamp(solo.clock().applied),
        vector: Vec::new(),
        merged: Some(3),
    };
    solo.submit(Work::LinkFloor { floor, answer: oneshot::channel().0 });
    solo.land();
}

fn set_home(solo: &mut Solo, epoch: u64, cluster: ClusterId) {
    let statement = Statement { home: Home { epoch, cluster }, name: "home".into() };
    solo.rows.insert(keys::single(keys::HOME), HomeRow::new(statement, HOME.incarnation).encode());
}

fn acked(solo: &Solo) -> AckedPosition {
    AckedPosition::decode(&solo.rows[&keys::link_floor(PEER)]).unwrap()
}

fn history(solo: &Solo) -> Record {
    Record::decode(&solo.rows[&keys::single(keys::HISTORY)]).unwrap()
}

fn linked() -> Rig {
    let mut parent = Solo::new(true);
    lead(&mut parent, true);
    set_live(&mut parent, 1, &[]);
    acknowledge(&mut parent);
    let mut rig = Rig::new(parent);
    for line in ["INCR a", "INCR b", "HSET c f v", "DEL c", "SETBIT d 900000 1"] {
        rig.parent.line(line);
    }
    rig.children.iter_mut().for_each(|child| lead(child, true));
    rig
}

#[test]
fn a_child_continues_the_history_and_the_links_of_its_parent() {
    let mut rig = linked();
    rig.seal();
    rig.open();
    assert!(rig.is_equal());
    let frozen = state(&mut rig.parent, FREEZE).frozen.unwrap();
    for child in &rig.children {
        assert_eq!(history(child), history(&rig.parent));
        assert_eq!(child.leader.run.home, rig.parent.leader.run.home);
        assert_eq!(child.leader.split.record.ancestors, [GROUP]);
        let (succession, floor) = (Succession::read(&child.rows).unwrap().unwrap(), acked(child));
        let start = floor.position;
        assert_eq!(succession, Succession { origin: HOME, parent: GROUP, frozen, start });
        assert_eq!((floor.closed.hlc, floor.merged), (frozen, Some(3)));
        let seed = seed_of(&child.rows, vec![floor], LogId::default(), Synced::Always).unwrap();
        assert_eq!((seed.start, seed.floors.len()), (start, 1));
        assert!(child.log.iter().all(|entry| child.shipped(entry).is_empty()));
        let (opening, copy) = child.log.split_last().unwrap();
        assert!(opening.header.last.hlc > frozen);
        assert!(copy.iter().all(|entry| entry.header.last.is_zero()));
    }
}

#[test]
fn a_child_inherits_the_doubts_about_its_own_slots() {
    let mut rig = linked();
    let lost = |slots: SlotRange| LostTombstones {
        holes: vec![slots],
        doubtful: [(Doubt::new(PEER, None), vec![slots])].into(),
        ..LostTombstones::default()
    };
    rig.parent.rows.insert(LostTombstones::ROW, lost(SlotRange::ALL).encode());
    rig.seal();
    rig.open();
    for child in &rig.children {
        assert_eq!(child.rows[&LostTombstones::ROW], lost(child.context.slots).encode());
    }
}

#[test]
fn a_cold_start_of_a_closed_group_becomes_a_gap_when_any_leader_opens_it() {
    let mut rig = linked();
    rig.seal();
    let frozen = rig.parent.log.last().unwrap().header.last.hlc;
    for solo in [&mut rig.parent, &mut rig.children[0]] {
        lead(solo, true);
        lead(solo, false);
        assert_eq!(solo.clock().applied, frozen);
        assert_eq!(see_map(solo, 6, SplitRole::Copying), SplitGate::Open);
        let gap = history(solo).gaps.pop().unwrap();
        assert_eq!((gap.after, gap.before), (frozen, solo.clock().applied));
        assert_eq!(Some(solo.leader.run.home.incarnation), history(solo).provisional);
    }
}

#[test]
fn a_frozen_parent_stores_positions_but_issues_no_timestamp() {
    let parent = &mut linked().parent;
    let frozen = state(parent, FREEZE).frozen.unwrap();
    parent.wall_ms += 5000;
    parent.submit(Work::Announce { answer: oneshot::channel().0 });
    parent.submit(Work::Tick { at_ms: 9000, answer: oneshot::channel().0 });
    set_live(parent, 2, &[]);
    acknowledge(parent);
    housekeep(parent);
    assert_eq!((parent.clock().applied, acked(parent).closed.hlc), (frozen, frozen));
}

#[test]
fn only_a_standby_with_settled_links_freezes_and_its_children_refuse_writes() {
    let mut rig = linked();
    let parent = &mut rig.parent;
    set_live(parent, 2, &[ClusterId(3)]);
    assert_eq!(step(parent, FREEZE), RETRY);
    set_live(parent, 3, &[]);
    parent.leader.policy.shipped_level = FormatLevel::FOUR;
    assert_eq!(step(parent, FREEZE), RETRY);
    parent.leader.policy.shipped_level = FormatLevel::FIVE;
    set_home(parent, 1, HOME.cluster);
    assert_eq!(step(parent, FREEZE), RETRY);
    set_home(parent, 2, PEER);
    rig.seal();
    rig.open();
    assert!(rig.children[0].line("INCR b").starts_with("-READONLY"));
}

#[test]
fn a_loss_marks_a_parent_at_once_and_spoils_the_copy_beyond_that_mark() {
    let parent = &mut linked().parent;
    let note = LossNote { is_shared: true, ..LossNote::default() };
    parent.rows.insert(LossNote::ROW, note.encode());
    lead(parent, true);
    let mut view = View::new(&parent.rows, &mut parent.leader.run.overlay);
    assert!(Mark::read(&view).unwrap().is_some());
    incomplete::clear(&mut view);
    assert_eq!(step(parent, FREEZE), RETRY);
    see_map(parent, 3, SplitRole::Serving);
    assert_eq!(parent.leader.split.record, SplitRecord::default());
}
