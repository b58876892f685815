use super::*;
use crate::messages::split::{SplitGate, SplitRecord};
use crate::sync::full::compare::{self, Step};
use crate::sync::full::import_request::SourceWatermark;
use crate::sync::rollback_detection::Gap;
use flotilla_model::entry::{Entry, Evaluation, Header, RowOp};
use flotilla_model::{Element, Type, encode_element, keys};
use flotilla_raft::log::{Record, RecordKind};
use flotilla_topology::ids::{ClusterId, GroupId, Incarnation, LogId, Origin};
use flotilla_topology::slot::SlotRange;
use flotilla_topology::stamp::{Hlc, Stamp};
use std::collections::BTreeMap;
use std::ops::Range;

const SLOT: Slot = Slot(7);

fn origin(cluster: u8, incarnation: u32) -> Origin {
    Origin { cluster: ClusterId(cluster), incarnation: Incarnation(incarnation) }
}

/// The only group of a cluster, with watermarks as (cluster, incarnation, time).
fn basis(cluster: u8, heard: &[(u8, u32, u64)]) -> Basis {
    let (group, slots) = (GroupId(1), SlotRange::ALL);
    let watermark = |&(cluster, incarnation, time): &(u8, u32, u64)| {
        let closed = Stamp { hlc: Hlc(time), cluster: ClusterId(cluster) };
        SourceWatermark { origin: origin(cluster, incarnation), group, slots, closed }
    };
    Basis {
        origin: origin(cluster, 1),
        group,
        slots,
        applied: 0,
        stored_bytes: 0,
        heard: heard.iter().map(watermark).collect(),
        counting: heard.iter().map(|it| ClusterId(it.0)).collect(),
        cold_starts: Vec::new(),
        undone: Vec::new(),
        parents: Vec::new(),
    }
}

fn since(holder: &Basis, other: &Basis) -> Option<u64> {
    holder.beyond(std::slice::from_ref(other)).map(|query| query.since.0)
}

#[test]
fn a_third_cluster_counts_until_both_have_reconciled_its_writes() {
    let mut holder = basis(1, &[(2, 1, 10), (3, 1, 50)]);
    let mut other = basis(2, &[(1, 1, 90), (3, 1, 50)]);
    holder.counting.remove(&ClusterId(3));
    assert_eq!(since(&holder, &other), Some(50));
    other.counting.remove(&ClusterId(3));
    assert_eq!(since(&holder, &other), Some(90));
    other.heard[1].closed.hlc = Hlc(40);
    assert_eq!(since(&holder, &other), Some(40));
    other.heard.pop();
    assert_eq!(since(&holder, &other), None);
}

#[test]
fn a_later_incarnation_does_not_vouch_for_writes_that_were_cut_off() {
    let other = basis(2, &[(1, 1, 90), (3, 1, 20), (3, 2, 80)]);
    assert_eq!(since(&basis(1, &[(2, 1, 90), (3, 1, 30)]), &other), Some(20));
    assert_eq!(since(&basis(1, &[(2, 1, 90), (3, 1, 20), (3, 2, 85)]), &other), Some(80));
}

#[test]
fn undone_writes_are_compared_and_a_lost_history_compares_all() {
    let (holder, other) = (basis(1, &[(2, 1, 50)]), basis(2, &[(1, 1, 90)]));
    let gap = |after, before| vec![Gap { after: Hlc(after), before: Hlc(before) }];
    assert_eq!(since(&holder, &Basis { undone: gap(40, 60), ..other.clone() }), Some(40));
    assert_eq!(since(&holder, &Basis { cold_starts: gap(10, 20), ..other.clone() }), Some(90));
    let restored = Basis { cold_starts: gap(40, 60), ..other };
    assert_eq!([since(&holder, &restored), since(&restored, &holder)], [None, None]);
}

#[test]
fn missing_writes_of_a_superseded_group_make_all_rows_compared() {
    let mut holder = basis(1, &[(2, 1, 90), (3, 1, 80), (3, 1, 30)]);
    let mut other = basis(2, &[(1, 1, 90), (3, 1, 80), (3, 1, 30)]);
    holder.heard[1].group = GroupId(2);
    other.heard[1].group = GroupId(2);
    assert_eq!(since(&holder, &other), Some(80));
    other.heard[2].closed.hlc = Hlc(20);
    assert_eq!([since(&holder, &other), since(&other, &holder)], [None, Some(80)]);
    other.heard.pop();
    assert_eq!(since(&holder, &other), None);
    holder.parents.push((origin(3, 1), GroupId(1)));
    assert_eq!(since(&holder, &other), Some(80), "a child delivers its parent's writes");
}

/// An entry in term 2 that was evaluated in `term`.
fn record(index: u64, term: u64, clock: u64, op: RowOp) -> Record {
    let header = Header {
        evaluation: Evaluation { term, seq: index },
        origin: origin(1, 1),
        first: Stamp::ZERO,
        last: Stamp::ZERO,
        clock: Hlc(clock),
        slots: None,
    };
    let payload = Entry { header, ops: vec![op] }.encode();
    Record { id: LogId { term: 2, index }, kind: RecordKind::Normal, payload }
}

fn delete(key: &str) -> RowOp {
    RowOp::Delete { key: keys::head(SLOT, key.as_bytes()) }
}

/// The keys since a time, read one entry at a time.
fn changed(log: &[Record], since: u64, bytes_left: u64) -> Option<String> {
    let read = |range: Range<u64>, _| {
        Ok(Vec::from_iter(log.iter().find(|it| it.id.index == range.start).cloned()))
    };
    let (first, upto) = (log[0].id.index, log.last()?.id.index);
    let (group, slots, since) = (GroupId(1), SlotRange::ALL, Hlc(since));
    let mut next = Next::Read(Query { group, slots, since, after: None, upto, bytes_left });
    let mut keys = ChangedKeys::default();
    while let Next::Read(query) = next {
        next = keys.add(query, read_page(&Entries { first, read: &read }, &query).unwrap());
    }
    let names = keys.iter().map(|(_, key)| key.escape_ascii().to_string());
    (next == Next::Complete).then(|| names.collect())
}

#[test]
fn the_log_is_read_from_the_last_entry_before_the_time() {
    let log = [
        record(5, 2, 10, delete("a")),
        record(6, 2, 20, delete("b")),
        record(7, 1, 5, delete("c")),
        record(8, 2, 30, delete("d")),
    ];
    assert_eq!(changed(&log, 20, u64::MAX).unwrap(), "bcd");
    assert_eq!(changed(&log[..2], 21, u64::MAX).unwrap(), "");
    assert_eq!(changed(&log, 10, u64::MAX), None, "the log is too short");
    assert_eq!(changed(&log, 20, 10), None, "the log is too long");
}

#[test]
fn the_writes_in_a_log_leave_out_garbage_collection() {
    let stamp = |hlc| Stamp { hlc: Hlc(hlc), cluster: ClusterId(1) };
    let put = |key: &[u8], hlc| RowOp::Put {
        key: keys::element(SLOT, key, Type::Set, b"m"),
        value: encode_element(&Element::of(stamp(hlc), Bytes::new())),
        parts: 0,
    };
    let ops = [put(b"a", 25), put(b"a", 21), delete("a"), delete("b"), put(b"c", 19)];
    let log = Vec::from_iter(ops.into_iter().zip(1..).map(|(op, at)| record(at, 2, 30, op)));
    let read = |range: Range<u64>, _| Ok(log[range.start as usize - 1..].to_vec());
    let query = Query { upto: 5, ..basis(1, &[]).since(Hlc(20)) };
    let (page, stamps) = read_writes(&Entries { first: 1, read: &read }, &query).unwrap().unwrap();
    assert_eq!((page.keys, stamps), (vec![(SLOT, "a".into())], vec![stamp(25)]));
}

#[test]
fn a_log_that_was_never_purged_is_never_too_short() {
    let log = [record(1, 2, 10, delete("a")), record(2, 2, 20, delete("b"))];
    for since in [0, 10] {
        assert_eq!(changed(&log, since, u64::MAX).unwrap(), "ab");
        assert_eq!(changed(&log[1..], since, u64::MAX), None);
    }
}

#[test]
fn an_entry_that_changes_unnamed_keys_makes_all_rows_compared() {
    let range = |rows: Range<Bytes>| RowOp::DeleteRange { from: rows.start, to: rows.end };
    for (op, expected) in [
        (RowOp::Delete { key: keys::element(SLOT, b"k\0", Type::Hash, b"f") }, Some("k\\x00")),
        (range(keys::elements(SLOT, b"k")), Some("k")),
        (range(keys::of_kind(keys::LEVELS)), Some("")),
        (range(keys::elements(SLOT, b"k").start..keys::elements(SLOT, b"l").end), None),
        (range(keys::of_slots(keys::HEAD, SlotRange::ALL)), None),
        (range(keys::of_kind(keys::ELEMENT)), None),
        (RowOp::Delete { key: crate::sync::incomplete::LossNote::ROW }, None),
    ] {
        let log = [record(1, 2, 10, delete("a")), record(2, 2, 30, op.clone())];
        assert_eq!(changed(&log, 20, u64::MAX).as_deref(), expected, "{op:?}");
    }
}

#[test]
fn a_large_key_is_compared_in_steps_without_its_neighbours() {
    let value =
        encode_element(&Element::of(Stamp { hlc: Hlc(5), cluster: ClusterId(1) }, "v".into()));
    let row = |key: &[u8], name| (keys::element(SLOT, key, Type::Hash, &[name]), value.clone());
    let rows = BTreeMap::from_iter((0..7).flat_map(|name| [row(b"a", name), row(b"ab", name)]));
    let step = Step { stretch_rows: 2, rows: 3, ..Step::USUAL };
    let mut ranges = vec![RowRange::of_key(SLOT, b"a"), RowRange::of_key(SLOT, b"absent")];
    let mut counts = Vec::new();
    while !ranges.is_empty() {
        let (states, rest) = compare::states_of(&rows, &ranges, &step).unwrap();
        assert!(states.iter().all(|state| state.stretch.is_sound()));
        assert_eq!(compare::differing(&rows, &states).unwrap(), []);
        counts.push(Vec::from_iter(states.iter().map(|state| state.rows)));
        ranges = rest;
    }
    assert_eq!(counts, [[2, 1], [2, 1], [1, 0]]);
}

#[test]
fn the_log_of_a_child_names_keys_only_after_its_seal() {
    let put = |gate| RowOp::Put {
        key: keys::single(keys::SPLIT),
        value: SplitRecord { gate, ..SplitRecord::default() }.encode(),
        parts: 0,
    };
    let log = [
        record(1, 2, 0, delete("copied")),
        record(2, 2, 20, put(SplitGate::Staged)),
        record(3, 2, 30, put(SplitGate::Open)),
        record(4, 2, 40, delete("a")),
    ];
    assert_eq!([0, 20].map(|since| changed(&log, since, u64::MAX)), [None, None]);
    assert_eq!(changed(&log, 30, u64::MAX).unwrap(), "a");
}
