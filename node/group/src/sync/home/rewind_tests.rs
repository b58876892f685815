//! A rewind against the source's own replies, for random histories of all types.

use super::{HomeRow, LocalRow, rewind};
use crate::context::{GroupContext, eval_context};
use crate::fuzz::sample;
use crate::sync::cursor::Cursor;
use crate::sync::full::import_request::{SourceWatermark, SyncSnapshotMeta};
use crate::testing::{GROUP, HOME, Solo, command, show};
use bytes::Bytes;
use flotilla_eval::search::{Call, Request};
use flotilla_eval::{SurvivorRange, Txn};
use flotilla_model::full_state::{Resume, RowRange, Units};
use flotilla_model::view::{Overlay, View};
use flotilla_model::{Effect, Synced, keys};
use flotilla_topology::ids::GroupId;
use flotilla_topology::slot::{Slot, SlotRange};
use flotilla_topology::stamp::Hlc;
use proptest::prelude::*;

const CONTEXT: GroupContext = GroupContext {
    group: GROUP,
    slots: SlotRange::ALL,
    born_synced: true,
    origin: HOME,
    max_skew_ms: 500,
};
const WRITES: &[&str] = &[
    "SET K N",
    "INCRBY K N",
    "SETRANGE K N00000 x",
    "DEL K",
    "PEXPIRE K N0",
    "PERSIST K",
    "HSET K f N",
    "HSET K fN N",
    "HDEL K fN",
    "HINCRBY K f N",
    "HPEXPIRE K N0 FIELDS 1 f",
    "SADD K N",
    "SREM K N",
    "ZADD K N m",
    "ZADD K 1 mN",
    "ZPOPMIN K",
    "RPUSH K N",
    "LPOP K",
    "XADD K * f N",
    "XTRIM K MAXLEN 1",
];
const READS: &[&str] = &[
    "TYPE K",
    "PEXPIRETIME K",
    "GET K",
    "HGETALL K",
    "HLEN K",
    "SMEMBERS K",
    "SCARD K",
    "ZCARD K",
    "ZRANGE K 0 -1 WITHSCORES",
    "ZRANK K m",
    "LRANGE K 0 -1",
    "LLEN K",
    "XRANGE K - +",
    "XLEN K",
];
/// Indexes whose rows follow from the keys alone.
const DERIVED: [u8; 5] =
    [keys::ELEMENT, keys::EXPIRY, keys::ORDER, keys::FIELD_EXPIRY, keys::INDEX_ENTRY];

fn history() -> impl Strategy<Value = Vec<String>> {
    let line = |(line, key, number): (&str, u8, u8)| {
        let (name, rest) = line.split_once(" K").unwrap();
        let rest = rest.replace(" N", &format!(" {number}")).replace("fN", &format!("f{number}"));
        format!("{name} {{a}}{key}{}", rest.replace("mN", &format!("m{number}")))
    };
    prop::collection::vec((prop::sample::select(WRITES), 0..3u8, 1..4u8).prop_map(line), 0..30)
}

fn play(lines: [&[String]; 2], pause_ms: u64) -> Solo {
    let mut solo = Solo::new(true);
    let create = command("FT.CREATE i ON HASH SCHEMA f NUMERIC");
    let Ok(Request::Create(index)) = Request::parse(&create) else { panic!("{create:?}") };
    assert_eq!(show(&solo.exec(vec![Call::Create(&index).command()])[0]), "+OK");
    for part in lines {
        for line in part {
            solo.wall_ms += 1;
            solo.line(line);
        }
        solo.wall_ms += pause_ms;
    }
    solo
}

/// Rewinds one range, in steps that read two rows each.
fn rewind_range(target: &mut Solo, mut range: RowRange, effects: &[Effect]) {
    loop {
        let (mut overlay, ms) = (Overlay::new(), target.wall_ms);
        overlay.begin(1);
        let at = eval_context(&CONTEXT, Synced::Always, CONTEXT.stamp(Hlc::from_ms(ms)), ms, ms);
        let mut txn = Txn::new(View::new(&target.rows, &mut overlay), at);
        let (heads, elements) = (range.heads(), range.elements());
        let survivor = SurvivorRange { heads, elements, effects, had: &|_, _| true };
        let rest = flotilla_eval::rewind(&mut txn, &survivor, &mut 2).unwrap();
        overlay.finish().apply_to(&mut target.rows);
        let Some((heads, elements)) = rest else { return };
        range.from = Some(Resume::new(heads, elements));
    }
}

proptest! {
    #[test]
    fn a_rewound_group_answers_as_its_source(
        shared in history(), cut_off in history(), later in history(), rows in 1..6usize,
    ) {
        let (mut target, mut source) = (play([&shared, &cut_off], 0), play([&shared, &later], 3));
        let now_ms = target.wall_ms.max(source.wall_ms);
        (target.wall_ms, source.wall_ms) = (now_ms, now_ms);
        let mut range = RowRange::of_slot(Slot::of(b"a"));
        let units: Vec<_> = Units::of(&source.rows, &range, 0).map(Result::unwrap).collect();
        for part in units.chunks(rows) {
            let effects: Vec<Effect> = part.iter().map(|unit| unit.effect.clone()).collect();
            let to = part.last().map(|unit| unit.next.clone());
            rewind_range(&mut target, RowRange { to: to.clone(), ..range.clone() }, &effects);
            range.from = to;
        }
        rewind_range(&mut target, range, &[]);
        target.restart();
        for line in (0..3).flat_map(|key| READS.iter().map(move |it| it.replace(" K", &format!(" {{a}}{key}")))) {
            prop_assert_eq!(target.line(&line), source.line(&line), "{}", line);
        }
        let derived = |solo: &Solo| -> Vec<Bytes> {
            solo.rows.keys().filter(|row| DERIVED.contains(&row[0])).cloned().collect()
        };
        prop_assert_eq!(derived(&target), derived(&source));
    }
}

#[test]
fn a_new_group_replaces_our_copy_only_if_it_is_open_or_has_our_writes() {
    let empty = SyncSnapshotMeta { slots: SlotRange::ALL, heard: Vec::new(), ..sample::cut() };
    let SyncSnapshotMeta { origin, group, position, closed, slots, .. } = empty;
    let former = (origin, GroupId(group.0 - 1));
    let cursors = [(former, Cursor { position, closed, slots, vector: Vec::new() })].into();
    let is_refused = |cut: &SyncSnapshotMeta| {
        rewind::refusal(&LocalRow::default(), &CONTEXT, &cursors, cut).is_some()
    };
    assert!(!is_refused(&SyncSnapshotMeta { group: former.1, ..empty.clone() }));
    assert!(is_refused(&empty));
    let mut filled = empty.clone();
    for half in 0..2 {
        assert!(is_refused(&filled));
        let (slots, closed) = (SlotRange::partition(half, 2), sample::stamp(5, 1));
        filled.heard.push(SourceWatermark { origin: HOME, group: GROUP, slots, closed });
    }
    assert!(!is_refused(&filled));
    assert!(is_refused(&SyncSnapshotMeta { holes: Some(Vec::new()), ..filled }));
    let incarnation = empty.origin.incarnation;
    let open =
        HomeRow { open_in: Some(incarnation), ..HomeRow::new(sample::statement(), incarnation) };
    assert!(!is_refused(&SyncSnapshotMeta { home: Some(Box::new(open)), ..empty }));
}
