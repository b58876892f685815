mod large;

use super::*;
use crate::testing::seeded;
use flotilla_eval::load::{Item, Piece};
use flotilla_group::messages::backup::{self, InPlaceRun, InPlaceStep, Progress};
use flotilla_group::messages::transaction::Ask;
use flotilla_group::testing::Solo;
use proptest::prelude::*;
use std::collections::BTreeMap;

/// The value and the expiry of each element.
type Elements = BTreeMap<Bytes, (Option<Bytes>, Option<u64>)>;
/// The type, the expiry, the value and the elements of each key.
type Keys = BTreeMap<Bytes, (Type, Option<u64>, Vec<u8>, Elements)>;

/// A reader of records, as `docs/operate/export.md` describes one.
fn read(records: &[Record], now_ms: u64) -> Keys {
    let mut keys = Keys::new();
    for Record { op, key, element, value, expires_ms } in records.iter().cloned() {
        let Some((name, ty)) = key else {
            keys.clear();
            continue;
        };
        if op == Op::Set {
            keys.insert(name, (ty, expires_ms, value.unwrap_or_default().into(), Elements::new()));
            continue;
        }
        let (known, expiry, string, elements) = keys.get_mut(&name).expect("the key was set");
        assert_eq!(*known, ty);
        match op {
            Op::Expire => *expiry = expires_ms,
            Op::Put => drop(elements.insert(element.unwrap(), (value, expires_ms))),
            Op::Remove => drop(elements.remove(&element.unwrap())),
            Op::Patch => {
                let start: usize = std::str::from_utf8(&element.unwrap()).unwrap().parse().unwrap();
                let value = value.unwrap();
                string.splice(start..string.len().min(start + value.len()), value);
            }
            _ => drop(keys.remove(&name)),
        }
    }
    let lives = |expiry: &Option<u64>| expiry.is_none_or(|ms| ms > now_ms);
    keys.retain(|_, (ty, expiry, _, elements)| {
        elements.retain(|_, (_, expiry)| lives(expiry));
        lives(expiry) && (matches!(ty, Type::String | Type::Stream) || !elements.is_empty())
    });
    keys
}

/// Follows the log of a group.
#[derive(Default)]
struct Follower {
    rows: BTreeMap<Bytes, Bytes>,
    entries: usize,
    clock_ms: u64,
    records: Vec<Record>,
    index: PieceIndex,
}

impl Follower {
    /// Returns the new records.
    fn follow(&mut self, solo: &Solo) -> &[Record] {
        let known = self.records.len();
        for logged in &solo.log[self.entries..] {
            self.clock_ms = self.clock_ms.max(logged.header.clock.ms());
            self.entry(&logged.ops);
        }
        self.entries = solo.log.len();
        &self.records[known..]
    }

    fn entry(&mut self, ops: &[RowOp]) {
        let mut emit = |record| {
            self.records.push(record);
            Ok(())
        };
        entry((&self.rows, SlotRange::ALL), (ops, self.clock_ms), &mut self.index, &mut emit)
            .unwrap();
        let mut overlay = Overlay::new();
        apply(&mut View::new(&self.rows, &mut overlay), ops);
        overlay.finish().apply_to(&mut self.rows);
    }

    fn snapshot(&self, at_ms: u64) -> Vec<Record> {
        let mut records = Vec::new();
        let mut emit = |record| {
            records.push(record);
            Ok(())
        };
        snapshot(&self.rows, at_ms, &mut emit).unwrap();
        records
    }
}

#[test]
fn a_restored_key_has_no_record_before_its_last_piece() {
    let ask = |step| Ask::Backup(Box::new(backup::Step::InPlace(step)));
    for synced in [false, true] {
        let (mut solo, mut follower) = (Solo::new(synced), Follower::default());
        let progress = Progress { attempt: 1, loading: true, ..Progress::default() };
        solo.ask(ask(InPlaceStep::Begin(InPlaceRun { progress, ..InPlaceRun::default() })));
        for (offset, end) in [(0, None), (1, None), (2, Some(0))] {
            assert!(follower.follow(&solo).is_empty());
            assert!(read(&follower.snapshot(solo.wall_ms), solo.wall_ms).is_empty());
            let items = vec![Item { name: Bytes::new(), value: "v".into(), expires_ms: 0 }];
            let pieces = vec![Piece { key: "k".into(), ty: Type::List, offset, items, end }];
            let (attempt, batch, checksum) = (1, offset + 1, 0);
            solo.ask(ask(InPlaceStep::Write {
                attempt,
                batch,
                checksum,
                catches_up: false,
                pieces,
            }));
        }
        let keys = read(follower.follow(&solo), solo.wall_ms);
        let (_, expiry, _, elements) = &keys[&Bytes::from("k")];
        assert_eq!((*expiry, elements.len()), (None, 3));
    }
}

#[test]
fn a_large_command_has_all_its_records_at_its_commit() {
    for synced in [false, true] {
        for (line, new, sets) in [("LTRIM k 0 1", ("k", 2), 1), ("RENAME k n", ("n", 10), 2)] {
            let (mut solo, mut follower) = (Solo::new(synced), Follower::default());
            solo.line("RPUSH k 0 1 2 3 4 5 6 7 8 9");
            let mut reply = None;
            for _ in 0..12 {
                solo.step();
                reply = reply.or_else(|| solo.attempt(line));
                follower.follow(&solo);
                let keys = read(&follower.records, solo.wall_ms);
                let (name, length) = if reply.is_some() { new } else { ("k", 10) };
                assert_eq!((keys.len(), keys[&Bytes::from(name)].3.len()), (1, length));
                assert_eq!(read(&follower.snapshot(solo.wall_ms), solo.wall_ms), keys);
            }
            assert!(reply.is_some());
            assert_eq!(follower.records.iter().filter(|it| it.op == Op::Set).count(), sets);
        }
    }
}

#[test]
fn remote_writes_to_a_locked_key_are_exported() {
    for write in ["HSET n h new", "HSET n z new", "HDEL n h", "DEL n", "SET n v"] {
        // The remote write is earlier or later than the commit.
        for remote_ms in [1_050, 1_200] {
            let [whole, stepwise] = [false, true].map(|in_steps| {
                let (mut here, mut there) = (Solo::new(true), Solo::new(true));
                there.line("HSET n h old y old");
                here.line("HSET k a 1 b 2 c 3 d 4 e 5 f 6 g 7 h 8");
                (here.wall_ms, there.wall_ms) = (1_100, remote_ms);
                there.line(write);
                if in_steps {
                    for _ in 0..12 {
                        if here.attempt("RENAME k n").is_some() {
                            break;
                        }
                        here.step();
                    }
                    assert_eq!(here.attempt("HLEN n"), None, "the key is locked");
                } else {
                    here.line("RENAME k n");
                }
                here.merge(0, &there.shipped(there.log.last().unwrap()));
                let mut follower = Follower::default();
                let merged = read(follower.follow(&here), 2_000);
                here.finish_steps();
                follower.follow(&here);
                let installed = read(&follower.records, 2_000);
                assert_eq!(installed, read(&follower.snapshot(2_000), 2_000), "{write}");
                (merged, installed)
            });
            assert_eq!(whole, stepwise, "{write} at {remote_ms}");
        }
    }
}

const WRITES: [&str; 30] = [
    "SET k #",
    "SET k # PX 2#",
    "INCRBY k #",
    "SETRANGE k #9000 x#",
    "SETRANGE k 9#000 y#",
    "APPEND k #",
    "DEL k",
    "RENAME k other",
    "RENAME other k",
    "PEXPIRE k 2#",
    "PERSIST k",
    "HSET k # v#",
    "HSET other # w",
    "HINCRBY k # 5",
    "HDEL k #",
    "HPEXPIRE k 2# FIELDS 1 #",
    "HPERSIST k FIELDS 1 #",
    "RPUSH k # x",
    "LINSERT k BEFORE x #",
    "LPOP k 2",
    "SADD k #",
    "SREM k #",
    "SUNIONSTORE k k other",
    "ZADD k -#.5 #",
    "ZPOPMIN k",
    "XADD k * f #",
    "XTRIM k MAXLEN #",
    "XGROUP CREATE k g 0 MKSTREAM",
    "XREADGROUP GROUP g c# COUNT 1 STREAMS k >",
    "XGROUP DESTROY k g",
];

const RESETS: [&str; 2] = [
    "INCRBY k #|INCRBY k #|GETSET k #|SET k text|DEL k|PEXPIRE k 2#|PERSIST k|HSET k # v",
    "HINCRBY k # 5|HSETEX k KEEPTTL FIELDS 1 # 7|HSETEX k PX 2# FIELDS 1 # 1|HDEL k #|DEL k|\
     PEXPIRE k 2#|HPEXPIRE k 3# FIELDS 1 #|HSET k # 2",
];

proptest! {
    #![proptest_config(seeded())]

    #[test]
    fn the_changes_of_concurrent_resets_add_up_to_a_snapshot(
        family in 0..RESETS.len(),
        steps in prop::collection::vec((any::<bool>(), 0..11usize, 0..2u64), 1..40),
    ) {
        let ([mut here, mut there], mut follower) = (Solo::pair(), Follower::default());
        for (is_here, write, number) in steps {
            let (solo, peer) = if is_here { (&mut here, &there) } else { (&mut there, &here) };
            match RESETS[family].split('|').nth(write) {
                Some(write) => drop(solo.line(&write.replace('#', &number.to_string()))),
                None => solo.pull(peer),
            }
            let now_ms = here.wall_ms + 1 + number * 4;
            (here.wall_ms, there.wall_ms) = (now_ms, now_ms);
            follower.follow(&here);
            let keys = read(&follower.records, now_ms);
            prop_assert_eq!(&keys, &read(&follower.snapshot(now_ms), now_ms));
            let expiry = keys.get(&b"k"[..]).map_or(-2, |key| key.1.map_or(-1, |ms| ms as i64));
            prop_assert_eq!(here.line("PEXPIRETIME k"), format!(":{expiry}"));
        }
    }

    #[test]
    fn the_changes_add_up_to_a_snapshot(
        synced: bool,
        steps in prop::collection::vec((0..WRITES.len() + 1, 0..3u64, any::<bool>()), 1..40),
    ) {
        let (mut solo, mut follower) = (Solo::new(synced), Follower::default());
        for (write, number, takes_snapshot) in steps {
            match WRITES.get(write) {
                Some(write) => drop(solo.line(&write.replace('#', &number.to_string()))),
                None => drop(solo.exec(vec![flotilla_eval::FlushStep::default().command()])),
            }
            follower.follow(&solo);
            solo.wall_ms += number * 4;
            let (now_ms, snapshot) = (solo.wall_ms, follower.snapshot(solo.wall_ms));
            let keys = read(&follower.records, now_ms);
            prop_assert_eq!(&keys, &read(&snapshot, now_ms));
            let ty = keys.get(&b"k"[..]).map_or("none", |key| key.0.name());
            prop_assert_eq!(solo.line("TYPE k"), format!("+{ty}"));
            if takes_snapshot && number == 2 {
                follower.follow(&solo);
                (follower.records, follower.clock_ms) = (snapshot, now_ms);
            }
        }
    }
}

fn show(Record { op, element, value, expires_ms, .. }: &Record) -> String {
    let text = |bytes: &Bytes| match bytes.len() {
        0..64 => String::from_utf8_lossy(bytes).into_owned(),
        length => format!("({length})"),
    };
    let parts = [element.as_ref().map(text), value.as_ref().map(text)];
    let parts = parts.into_iter().chain([expires_ms.map(|ms| format!("@{ms}"))]).flatten();
    parts.fold(format!("{op:?}"), |all, part| format!("{all} {part}"))
}

/// The records of a command, one line each.
fn records_of(solo: &mut Solo, follower: &mut Follower, line: &str) -> Vec<String> {
    solo.line(line);
    follower.follow(solo).iter().map(show).collect()
}

#[test]
fn a_small_change_of_a_large_key_has_a_small_record() {
    for synced in [false, true] {
        let (mut solo, mut follower) = (Solo::new(synced), Follower::default());
        let mut check = |line: &str, expected: &[&str]| {
            assert_eq!(records_of(&mut solo, &mut follower, line), expected, "{line}");
        };
        check("HSET k a 1 b 2", &["Set", "Put a 1", "Put b 2"]);
        check("HINCRBY k a 1", &["Put a 2"]);
        check("HSET k a 2", &[]);
        check("HPEXPIREAT k 5000 FIELDS 1 a", &["Put a 2 @5000"]);
        check("HSETEX k KEEPTTL FIELDS 1 a 3", &["Put a 3 @5000"]);
        check("HINCRBY k a 1", &["Put a 4 @5000"]);
        check("HDEL k b", &["Remove b"]);
        check("PEXPIREAT k 9000", &["Expire @9000"]);
        check("HDEL k a", &["Delete"]);
        check("ZADD z inf m 1e300 n", &["Set", "Put m inf", "Put n 1e300"]);
        check("XADD s 1-1 f v f \0", &["Set", r#"Put 1-1 [["f","v"],["f",{"base64":"AA=="}]]"#]);
        check("SETRANGE big 99999 x", &["Set (100000)"]);
        check("SETBIT big 40000 1", &["Patch 4096 (4096)"]);
        check("SETRANGE big 102400 y", &["Patch 98304 (4096)", "Patch 102400 y"]);
        check("PEXPIREAT big 9000", &["Expire @9000"]);
        check("SET big small", &["Set small"]);
    }
}

#[test]
fn a_write_that_survives_a_reset_is_exported_once_with_its_expiry() {
    let (counter, field) = ("INCRBY k 10; PEXPIREAT k 9000", "HSETEX k PXAT 9000 FIELDS 2 f 7 g 7");
    let hash = "HSET k f v; PEXPIREAT k 9000";
    let keepttl = "HSETEX k KEEPTTL FIELDS 1 f v";
    // The records in the region of the reset, and then those in the region of the later write.
    for (shared, reset, write, expected) in [
        (counter, "DEL k", "INCR k", ["Delete, Set 1 @9000", "Set 11 @9000, Set 1 @9000"]),
        (counter, "SET k 0", "INCR k", ["Set 0, Set 1 @9000", "Set 11 @9000, Set 1 @9000"]),
        (
            hash,
            "DEL k",
            "HSET k g w",
            ["Delete, Set @9000, Put g w", "Put g w, Set @9000, Put g w"],
        ),
        (
            field,
            "HDEL k f",
            "HINCRBY k f 1",
            ["Remove f, Put f 1 @9000", "Put f 8 @9000, Put f 1 @9000"],
        ),
        (
            field,
            "HPEXPIREAT k 9500 FIELDS 1 f",
            keepttl,
            ["Put f 7 @9500, Put f v @9500", "Put f v @9000, Put f v @9500"],
        ),
    ] {
        let known =
            Solo::merged(shared, "", "").map(|solo| Follower::default().follow(&solo).len());
        let found =
            Solo::merged(shared, reset, write).into_iter().zip(known).map(|(solo, known)| {
                Vec::from_iter(Follower::default().follow(&solo)[known..].iter().map(show))
                    .join(", ")
            });
        assert_eq!(Vec::from_iter(found), expected, "{reset}; {write}");
    }
}

#[test]
fn a_string_of_up_to_32_kib_is_never_patched() {
    let (mut solo, mut follower) = (Solo::new(true), Follower::default());
    for line in ["SETRANGE k 32767 x", "SETRANGE k 5000 y", "SETBIT k 0 1"] {
        assert_eq!(records_of(&mut solo, &mut follower, line), ["Set (32768)"], "{line}");
    }
    assert!(follower.rows.keys().any(|row| row[0] == keys::CHUNK));
    assert!(records_of(&mut solo, &mut follower, "SETRANGE k 5000 y").is_empty());
    assert_eq!(records_of(&mut solo, &mut follower, "PEXPIREAT k 9000"), ["Expire @9000"]);
    assert_eq!(records_of(&mut solo, &mut follower, "APPEND k z"), ["Set (32769) @9000"]);
    assert_eq!(records_of(&mut solo, &mut follower, "APPEND k z"), ["Patch 32768 zz"]);
}

#[test]
fn a_range_delete_replaces_only_what_it_covers() {
    let (mut solo, mut follower) = (Solo::new(false), Follower::default());
    let members: Vec<String> = (0..3000).map(|n| format!("m{n}")).collect();
    let fill = format!("SADD k {}", members.join(" "));
    for line in [&fill, "SADD one m7", "XADD s 1-1 f v", "XGROUP CREATE s g 0"] {
        records_of(&mut solo, &mut follower, line);
    }
    for line in ["XREADGROUP GROUP g c STREAMS s >", "XGROUP DESTROY s g"] {
        assert!(records_of(&mut solo, &mut follower, line).is_empty(), "{line}");
    }
    assert_eq!(records_of(&mut solo, &mut follower, "SINTERSTORE k k one"), ["Set", "Put m7"]);
    records_of(&mut solo, &mut follower, &format!("MSET {} v", members.join(" v ")));
    solo.exec(vec![flotilla_eval::FlushStep::default().command()]);
    assert_eq!(follower.follow(&solo), [Record::CLEAR]);
}

#[test]
fn a_late_merge_brings_back_a_key_that_had_expired() {
    let (mut here, mut there) = (Solo::new(true), Solo::new(true));
    let mut follower = Follower::default();
    for line in ["HSET k a 1 b 2", "PEXPIREAT k 2000"] {
        here.line(line);
        there.line(line);
    }
    there.wall_ms = 1_500;
    there.line("PERSIST k");
    here.wall_ms = 3_000;
    follower.follow(&here);
    assert_eq!(read(&follower.records, here.wall_ms), Keys::new());
    (follower.records, follower.clock_ms) = (follower.snapshot(here.wall_ms), here.wall_ms);
    let mut effects = there.shipped(there.log.last().unwrap());
    for effect in &mut effects {
        if let flotilla_model::Effect::Head { head, .. } = effect {
            head.expiry.as_mut().unwrap().stamp.cluster = flotilla_topology::ids::ClusterId(2);
        }
    }
    here.merge(0, &effects);
    assert_eq!(here.line("HLEN k"), ":2");
    follower.follow(&here);
    assert_eq!(read(&follower.records, here.wall_ms)[&b"k"[..]].3.len(), 2);
}
