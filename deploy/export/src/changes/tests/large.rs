//! Each change of a large command has one record.

use super::{Follower, Keys, read};
use crate::changes::{PieceIndex, apply};
use crate::record::{Op, Record};
use crate::testing::seeded;
use flotilla_eval::FlushStep;
use flotilla_eval::large_writes::{install_in_copy, is_installing};
use flotilla_group::testing::Solo;
use flotilla_model::entry::RowOp;
use flotilla_model::staged::{Install, encode_piece};
use flotilla_model::view::{Overlay, View};
use flotilla_model::{Floor, decode_head, encode_head, keys};
use flotilla_topology::slot::Slot;
use proptest::prelude::*;

/// After all writes of these tests.
const NOW_MS: u64 = 5_000;
const STEPS_MAX: usize = 100;

/// Writes twelve elements to each of a list, a set, a sorted set and a stream.
fn fill(solo: &mut Solo) {
    for n in 10..22 {
        solo.line(&format!("RPUSH l {n}"));
        solo.line(&format!("SADD s {n}"));
        solo.line(&format!("ZADD z {} {n}", n * 5 % 12));
        solo.line(&format!("XADD x {n}-1 f v"));
    }
}

/// Takes a command up to its commit.
fn commit(solo: &mut Solo, line: &str) {
    for _ in 0..STEPS_MAX {
        if solo.attempt(line).is_some() {
            return;
        }
        solo.step();
    }
    panic!("`{line}` does not commit");
}

/// Merges the entries of `there` from the number `from`, as one batch.
fn ship(there: &Solo, from: usize, here: &mut Solo, batches: &mut u64) {
    let effects: Vec<_> = there.log[from..].iter().flat_map(|entry| there.shipped(entry)).collect();
    if !effects.is_empty() {
        here.merge(*batches, &effects);
        *batches += 1;
    }
}

/// The keys of a follower's rows once the node's code has installed everything.
fn installed(follower: &Follower) -> Keys {
    let mut rows = follower.rows.clone();
    while let Some(batch) = install_in_copy(&rows).unwrap() {
        batch.apply_to(&mut rows);
    }
    read(&Follower { rows, ..Follower::default() }.snapshot(NOW_MS), NOW_MS)
}

/// Checks that the records from the number `from` give the store's keys, and that each record of
/// an element changes them.
fn check(follower: &Follower, from: usize) {
    let records = &follower.records;
    assert_eq!(read(records, NOW_MS), installed(follower));
    for (at, record) in records.iter().enumerate().skip(from) {
        if matches!(record.op, Op::Put | Op::Remove) {
            assert_ne!(read(&records[..at], NOW_MS), read(&records[..=at], NOW_MS), "{record:?}");
        }
    }
}

/// The numbers of `set`, `put`, `remove` and `delete` records.
fn counts(records: &[Record]) -> [usize; 4] {
    [Op::Set, Op::Put, Op::Remove, Op::Delete]
        .map(|op| records.iter().filter(|it| it.op == op).count())
}

const COMMANDS: [(&str, [usize; 4]); 11] = [
    ("XTRIM x MAXLEN 1", [0, 0, 11, 0]),
    ("LTRIM l 0 1", [0, 0, 10, 0]),
    ("ZREMRANGEBYRANK z 1 -1", [0, 0, 11, 0]),
    ("ZREMRANGEBYSCORE z 0 99", [0, 0, 12, 1]),
    ("COPY s n", [1, 12, 0, 0]),
    ("COPY x n", [1, 12, 0, 0]),
    ("COPY l s REPLACE", [1, 12, 0, 0]),
    ("RENAME z n", [1, 12, 0, 1]),
    ("SUNIONSTORE n s", [1, 12, 0, 0]),
    ("ZUNIONSTORE n 2 z s", [1, 12, 0, 0]),
    ("SORT l STORE n", [1, 12, 0, 0]),
];

#[test]
fn a_local_or_remote_command_has_each_record_once() {
    for (line, expected) in COMMANDS {
        for (synced, is_remote) in [(false, false), (true, false), (true, true)] {
            let (mut here, mut there, mut batches) = (Solo::new(synced), Solo::new(true), 0);
            fill(if is_remote { &mut there } else { &mut here });
            ship(&there, 0, &mut here, &mut batches);
            let (mut follower, shipped) = (Follower::default(), there.log.len());
            let known = follower.follow(&here).len();
            commit(if is_remote { &mut there } else { &mut here }, line);
            ship(&there, shipped, &mut here, &mut batches);
            follower.follow(&here);
            assert!(is_installing(&follower.rows).unwrap(), "{line}");
            check(&follower, known);
            here.finish_steps();
            follower.follow(&here);
            assert!(!is_installing(&follower.rows).unwrap(), "{line}");
            check(&follower, known);
            assert_eq!(counts(&follower.records[known..]), expected, "{line} {synced} {is_remote}");
        }
    }
}

#[test]
fn a_trim_by_range_deletes_has_each_record_once() {
    let (mut solo, mut follower) = (Solo::new(false), Follower::default());
    for number in 1..=5000 {
        solo.line(&format!("RPUSH l {number} {number} {number}"));
        solo.line(&format!("XADD x {number}-1 f v"));
    }
    follower.follow(&solo);
    let trims = |entry: &[RowOp]| entry.iter().any(|op| matches!(op, RowOp::DeleteRange { .. }));
    for (lines, expected) in [
        (&["LTRIM l 4500 -501"][..], [0, 0, 5000, 0]),
        (&["XADD x MAXLEN 3 6000-1 f v"], [0, 1, 4998, 0]),
        (&["LTRIM l 0 5000", "RPUSH l a b", "LTRIM l 0 9", "RPUSH l c"], [0, 1, 9989, 0]),
    ] {
        let (known, from) = (follower.records.len(), solo.log.len());
        lines.iter().for_each(|line| assert!(solo.attempt(line).is_some(), "{line}"));
        // As one entry, whose ranges overlap and whose last position was an element before.
        let mut overlay = Overlay::new();
        let mut view = View::new(&follower.rows, &mut overlay);
        solo.log[from..].iter().for_each(|entry| apply(&mut view, &entry.ops));
        let batch = overlay.finish();
        let ranges = batch.range_deletes.into_iter();
        let ranges = ranges.map(|it| RowOp::DeleteRange { from: it.start, to: it.end });
        let rows = batch.rows.into_iter().map(|row| match row.value {
            Some(value) => RowOp::Put { key: row.key, value, parts: 0 },
            None => RowOp::Delete { key: row.key },
        });
        let ops = Vec::from_iter(ranges.chain(rows));
        assert!(trims(&ops) && ops.len() < 20, "{lines:?}");
        follower.entry(&ops);
        assert_eq!(counts(&follower.records[known..]), expected, "{lines:?}");
        assert_eq!(read(&follower.records, NOW_MS), installed(&follower), "{lines:?}");
    }
}

#[test]
fn a_snapshot_during_a_command_is_followed_by_no_repetition() {
    for (line, _) in COMMANDS {
        for synced in [false, true] {
            let mut solo = Solo::new(synced);
            fill(&mut solo);
            let filled = solo.log.len();
            commit(&mut solo, line);
            solo.finish_steps();
            for begin in filled..solo.log.len() {
                let mut follower = Follower::default();
                solo.log[..begin].iter().for_each(|entry| follower.entry(&entry.ops));
                (follower.records, follower.entries) = (follower.snapshot(0), begin);
                follower.follow(&solo);
                check(&follower, 0);
            }
        }
    }
}

#[test]
fn the_shape_of_the_installing_entries_does_not_matter() {
    for (line, expected) in COMMANDS {
        let (mut solo, mut follower) = (Solo::new(false), Follower::default());
        fill(&mut solo);
        let known = follower.follow(&solo).len();
        commit(&mut solo, line);
        follower.follow(&solo);
        solo.finish_steps();
        let reshape = |op: &RowOp| match op.clone() {
            RowOp::Delete { key } if key[0] == keys::ELEMENT => {
                vec![RowOp::DeleteRange { to: keys::behind(&key), from: key }]
            }
            RowOp::Put { key, value, parts } if key[0] == keys::INSTALL => {
                let staged = Install::decode(&value).unwrap().staged;
                let (key, value) = (staged.id.piece(staged.pieces), encode_piece(&[]));
                vec![op.clone(), RowOp::Put { key, value, parts }]
            }
            op => vec![op],
        };
        for entries in solo.log[follower.entries..].chunks(2) {
            let ops = entries.iter().flat_map(|entry| &entry.ops).flat_map(reshape);
            follower.entry(&ops.collect::<Vec<_>>());
            check(&follower, known);
        }
        assert_eq!(counts(&follower.records[known..]), expected, "{line}");
    }
}

#[test]
fn a_flush_during_an_installation_is_its_last_record() {
    for (line, _) in COMMANDS {
        for synced in [false, true] {
            let (mut solo, mut follower) = (Solo::new(synced), Follower::default());
            fill(&mut solo);
            commit(&mut solo, line);
            solo.exec(vec![FlushStep::default().command()]);
            assert_eq!(read(follower.follow(&solo), NOW_MS), Keys::new(), "{line}");
            solo.finish_steps();
            assert_eq!(follower.follow(&solo), [], "{line}");
        }
    }
}

#[test]
fn collecting_the_tombstone_of_a_copy_has_no_record() {
    let (mut solo, mut follower) = (Solo::new(true), Follower::default());
    fill(&mut solo);
    commit(&mut solo, "COPY s n");
    solo.finish_steps();
    let (known, key) = (follower.follow(&solo).len(), keys::head(Slot::of(b"n"), b"n"));
    let mut head = decode_head(&follower.rows[&key]).unwrap();
    assert_ne!(std::mem::replace(&mut head.floor, Floor::NONE), Floor::NONE);
    follower.entry(&[RowOp::Put { key, value: encode_head(&head), parts: 0 }]);
    assert_eq!(follower.records[known..], []);
}

#[test]
fn a_copy_whose_first_members_are_removed_during_staging_is_whole_at_its_commit() {
    let (mut here, mut there, mut batches) = (Solo::new(true), Solo::new(true), 0);
    fill(&mut there);
    ship(&there, 0, &mut here, &mut batches);
    let (mut follower, shipped) = (Follower::default(), there.log.len());
    assert_eq!(here.attempt("COPY s n"), None);
    (0..3).for_each(|_| here.step());
    there.line("SREM s 10 11 12 13 14 15");
    ship(&there, shipped, &mut here, &mut batches);
    follower.follow(&here);
    commit(&mut here, "COPY s n");
    assert_eq!(counts(follower.follow(&here)), [1, 6, 0, 0]);
    here.finish_steps();
    assert_eq!(follower.follow(&here), []);
}

const CONCURRENT_COMMANDS: [&str; 6] = [
    "ZREMRANGEBYRANK z 1 -1",
    "ZREMRANGEBYRANK z 0 -3",
    "ZREMRANGEBYSCORE z 0 99",
    "ZUNIONSTORE z 2 z s",
    "COPY s z REPLACE",
    "ZRANGESTORE z z 0 8",
];
const CONCURRENT_WRITES: [&str; 8] = [
    "ZADD z 7.5 #",
    "ZINCRBY z 1 #",
    "ZINCRBY z 2 #",
    "ZREM z #",
    "ZREM z 10 12",
    "ZADD z 1 new#",
    "DEL z",
    "PEXPIREAT z 90#00",
];

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..seeded() })]

    /// The other cluster's writes, which may be large too, are earlier or later than the commit.
    #[test]
    fn writes_that_are_merged_during_an_installation_have_only_their_own_records(
        command in 0..CONCURRENT_COMMANDS.len(),
        is_earlier: bool,
        writes in prop::collection::vec(
            (0..CONCURRENT_WRITES.len() + CONCURRENT_COMMANDS.len(), 10..22u32, 0..4u8),
            1..6,
        ),
    ) {
        let (mut here, mut there, mut batches) = (Solo::new(true), Solo::new(true), 0);
        fill(&mut there);
        ship(&there, 0, &mut here, &mut batches);
        let mut follower = Follower::default();
        let mut known = follower.follow(&here).len();
        (here.wall_ms, there.wall_ms) = (1_200, if is_earlier { 1_100 } else { 1_300 });
        commit(&mut here, CONCURRENT_COMMANDS[command]);
        for (write, member, then) in writes {
            let shipped = there.log.len();
            let line = CONCURRENT_WRITES.iter().chain(&CONCURRENT_COMMANDS).nth(write).unwrap();
            commit(&mut there, &line.replace('#', &member.to_string()));
            there.finish_steps();
            ship(&there, shipped, &mut here, &mut batches);
            match then {
                0 => here.step(),
                // A restart loses the index.
                1 => follower.index = PieceIndex::default(),
                _ => {}
            }
            follower.follow(&here);
            check(&follower, known);
            known = follower.records.len();
        }
        here.finish_steps();
        follower.follow(&here);
        check(&follower, known);
        prop_assert_eq!(counts(&follower.records[known..])[..3].to_vec(), [0; 3]);
    }
}
