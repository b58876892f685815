//! HyperLogLogs between clusters. The expected bytes come from an unsynced namespace.

use super::hyperloglog_rows::base_rows;
use super::redis::Rng;
use super::rejoin::covered;
use super::world::World;
use crate::merge::LoserKind;
use bytes::Bytes;
use flotilla_model::Effect;
use flotilla_model::chunks::INLINE_BYTES;
use flotilla_model::full_state::encode_effect;
use flotilla_model::hyperloglog::{DENSE_BYTES, LAYERS_MAX};
use flotilla_protocol::command::Command;
use flotilla_protocol::resp::Reply;
use flotilla_topology::policy::FormatLevel;
use std::ops::Range;

/// Two registers in the sparse encoding, with a cached count of 2.
const SPARSE: &[u8] = b"HYLL\x01\0\0\0\x02\0\0\0\0\0\0\0\x04\x89\x7F\xF8";

fn pair() -> (World, World) {
    (World::new(1, true), World::new(2, true))
}

pub(super) fn bulk(world: &mut World, line: &str) -> Bytes {
    match world.ship(line).0 {
        Reply::Bulk(bytes) => bytes,
        other => panic!("{line}: {other:?}"),
    }
}

/// The string of a HyperLogLog with these members.
pub(super) fn string_of(members: &str) -> Bytes {
    let mut world = World::new(9, false);
    world.cmd(&format!("PFADD p {members}"));
    bulk(&mut world, "GET p")
}

pub(super) fn numbers(range: Range<u32>) -> String {
    range.map(|number| number.to_string()).collect::<Vec<_>>().join(" ")
}

pub(super) fn wire_bytes(effects: &[Effect]) -> usize {
    effects.iter().map(|effect| encode_effect(effect).len()).sum()
}

/// Runs a command in east and a later one in west, and then delivers both. Returns the conflicts,
/// east's first.
pub(super) fn concurrently(east: &mut World, west: &mut World, lines: [&str; 2]) -> Vec<LoserKind> {
    let ms = east.clock.max(west.clock).ms() + 10;
    let (first, second) = (east.at(ms).ship(lines[0]).1, west.at(ms + 10).ship(lines[1]).1);
    let losers = [east.take(&second).told, west.take(&first).told].concat();
    assert_eq!(east.digest(ms + 10), west.digest(ms + 10), "{lines:?}");
    losers.iter().map(|loser| loser.kind).collect()
}

/// Runs a random command within the open entry, and compares its reply and result with those of an
/// unsynced namespace. Returns the command, for the history.
pub(super) fn random_command(world: &mut World, rng: &mut Rng, key: &str) -> String {
    fn act(world: &mut World, line: &str, value: &Bytes) -> Reply {
        let word = |it: &str| if it == "_" { value.clone() } else { Bytes::from(it.to_owned()) };
        let command = Command::parse(line.split(' ').map(word).collect()).unwrap();
        world.act(|txn| crate::command(txn, &command).unwrap())
    }
    let (get, expiry) = (format!("GET {key}"), format!("PEXPIRETIME {key}"));
    let mut value = Bytes::from_static(SPARSE);
    let mut unsynced = World::new(9, false);
    unsynced.at(world.clock.ms()).begin();
    if let Reply::Bulk(old) = act(world, &get, &value) {
        act(&mut unsynced, &format!("SET {key} _"), &old);
        if let Reply::Int(at @ 1..) = act(world, &expiry, &value) {
            act(&mut unsynced, &format!("PEXPIREAT {key} {at}"), &value);
        }
        if rng.roll(2) == 0 {
            value = old;
        }
    }
    let line = match rng.roll(20) {
        0 => format!("SET {key} _"),
        1 => format!("SET {key} _ KEEPTTL"),
        2 => format!("APPEND {key} x"),
        3 => format!("INCR {key}"),
        4 | 5 => format!("DEL {key}"),
        6 | 7 => format!("PEXPIRE {key} {}", 1 + rng.roll(8)),
        8 => format!("PERSIST {key}"),
        9 => format!("PFMERGE {key} {key}"),
        _ => format!("PFADD {key} {}", rng.roll(12)),
    };
    for step in [&line, &get, &expiry] {
        assert_eq!(act(world, step, &value), act(&mut unsynced, step, &value), "{line}: {step}");
    }
    line
}

#[test]
fn additions_of_two_clusters_all_count_and_read_as_one_string() {
    let (mut east, mut west) = pair();
    for number in 0..200 {
        let (ours, theirs) = (format!("PFADD p {number}"), format!("PFADD p {}", 200 + number));
        assert!(concurrently(&mut east, &mut west, [&ours, &theirs]).is_empty());
    }
    let mut single = World::new(9, false);
    single.cmd(&format!("PFADD p {}", numbers(0..400)));
    let mut late = World::new(3, true);
    late.take(&east.state());
    let reads = ["GET p", "STRLEN p", "DUMP p", "GETRANGE p 3 900", "TYPE p", "PFCOUNT p"];
    for line in reads.into_iter().chain(["PFADD p 0 200 399"]) {
        let want = single.ship(line);
        for world in [&mut east, &mut west, &mut late] {
            assert_eq!(world.ship(line), want, "{line} replies alike and ships nothing");
        }
    }
}

#[test]
fn both_clusters_add_to_a_plain_string_in_any_encoding() {
    let chunked = [&SPARSE[..16], &b"\x40\0".repeat(16_383)[..], &b"\x88"[..]].concat();
    assert!(chunked.len() > INLINE_BYTES);
    for value in [SPARSE.to_vec(), string_of("x y").to_vec(), chunked] {
        let ((mut east, mut west), mut single) = (pair(), World::new(9, false));
        single.run(&[b"SET", b"p", &value]);
        single.cmd("PFADD p a b");
        west.take(&east.run(&[b"SET", b"p", &value, b"PXAT", b"5000"]).1);
        assert_eq!(bulk(&mut west, "GET p"), value);
        assert!(concurrently(&mut east, &mut west, ["PFADD p a", "PFADD p b"]).is_empty());
        assert_eq!(bulk(&mut west, "GET p"), bulk(&mut single, "GET p"));
        assert_eq!(west.cmd("PFCOUNT p"), single.cmd("PFCOUNT p"));
        assert_eq!(west.cmd("PEXPIRETIME p"), "5000");
    }
}

#[test]
fn a_restored_value_merges_with_a_later_creation_and_other_strings_lose() {
    let (mut east, mut west) = pair();
    east.cmd("PFADD q a");
    let dump = bulk(&mut east, "DUMP q");
    let restored = east.run(&[b"RESTORE", b"p", b"0", &dump]).1;
    east.take(&west.at(10).ship("PFADD p b").1);
    assert_eq!(west.take(&restored).total(), 0);
    for world in [&mut east, &mut west] {
        assert_eq!(bulk(world, "GET p"), string_of("a b"));
    }
    for lines in [["SET p text", "PFADD p b"], ["INCR p", "PFADD p b"], ["PFADD p b", "INCR p"]] {
        let (mut east, mut west) = pair();
        concurrently(&mut east, &mut west, lines);
        assert_eq!(bulk(&mut east, "GET p"), string_of("b"), "{lines:?}");
        assert!(east.cmd("INCR p").contains("not an integer"));
    }
}

#[test]
fn deletes_and_string_writes_win_against_a_later_addition_which_is_reported() {
    for (line, length, kind) in [
        ("DEL p", 0, LoserKind::Floor),
        ("SET p x", 1, LoserKind::Floor),
        ("SET p x KEEPTTL", 1, LoserKind::Register),
        ("APPEND p x", DENSE_BYTES + 1, LoserKind::Register),
        ("SETRANGE p 50000 x", 50_001, LoserKind::Register),
    ] {
        let (mut east, mut west) = pair();
        west.take(&east.ship("PFADD p a").1);
        let conflicts = concurrently(&mut east, &mut west, [line, "PFADD p b"]);
        assert_eq!(conflicts, [kind, LoserKind::Replaced], "{line}");
        assert_eq!(west.cmd("STRLEN p"), length.to_string(), "{line}");
    }
}

#[test]
fn deleted_members_do_not_return_through_a_later_layer() {
    let (mut east, mut west) = pair();
    let (added, deleted) = (east.at(10).ship("PFADD p a").1, east.at(20).ship("DEL p").1);
    east.take(&west.at(30).ship("PFADD p b").1);
    west.take(&added);
    for line in ["PFADD p c", "PFADD {p}2 d", "PFMERGE p p {p}2", "COPY p {p}3"] {
        east.take(&west.ship(line).1);
    }
    west.take(&deleted);
    for world in [&mut east, &mut west] {
        assert_eq!(bulk(world, "GET p"), string_of("b c d"));
        assert_eq!(bulk(world, "GET {p}3"), string_of("a b c d"));
    }
}

#[test]
fn a_cluster_that_gets_deletes_late_drops_only_deleted_layers() {
    let ((mut east, mut west), mut late) = (pair(), World::new(3, true));
    let mut deletes = Vec::new();
    for round in 1..=LAYERS_MAX as u64 + 2 {
        let added = east.at(round * 100).ship(&format!("PFADD p {round}")).1;
        west.take(&added);
        late.take(&added);
        let deleted = west.at(round * 100 + 50).ship("DEL p").1;
        east.take(&deleted);
        deletes.extend(deleted);
    }
    late.take(&east.ship("PFADD p a").1);
    east.take(&late.ship("PFADD p b").1);
    late.take(&deletes);
    for world in [&mut east, &mut late] {
        assert_eq!(bulk(world, "GET p"), string_of("a b"));
    }
}

#[test]
fn a_key_that_keeps_expiring_starts_empty_and_does_not_grow() {
    let (mut east, mut west) = pair();
    for round in 1..40 {
        let (ours, theirs) = (format!("PFADD p e{round}"), format!("PFADD p w{round}"));
        concurrently(east.at(round * 1000), &mut west, [&ours, &theirs]);
        assert_eq!(bulk(&mut west, "GET p"), string_of(&format!("e{round} w{round}")));
        west.take(&east.ship("PEXPIRE p 100").1);
        assert!(wire_bytes(&west.state()) < 200);
    }
}

#[test]
fn an_addition_ships_less_than_the_string_however_large_the_row_is() {
    let mut world = World::new(9, true);
    for cluster in 1..=5u8 {
        let first = u32::from(cluster) * 2000;
        let line = format!("PFADD p {}", numbers(first..first + 2000));
        world.take(&World::new(cluster, true).ship(&line).1);
    }
    let effects = world.ship(&format!("PFADD p {}", numbers(0..2000))).1;
    assert!((1..DENSE_BYTES).contains(&wire_bytes(&effects)));
    assert!(wire_bytes(&world.state()) > INLINE_BYTES);
    assert_eq!(base_rows(&mut world), 1);
    assert_eq!(bulk(&mut world, "GET p"), string_of(&numbers(0..12_000)));
}

#[test]
fn layers_are_written_only_while_every_peer_has_level_4() {
    let (mut east, mut west) = pair();
    let (old, new) = (FormatLevel::TWO, FormatLevel::FOUR);
    for (member, level) in [("a", old), ("b", new), ("c", old), ("d", new)] {
        east.policy.shipped_level = level;
        let effects = east.ship(&format!("PFADD p {member}")).1;
        assert_eq!(effects[0].level(), if level == new { new } else { FormatLevel::ONE });
        west.take(&effects);
    }
    assert_eq!(bulk(&mut west, "GET p"), string_of("a b c d"));
}

#[test]
fn a_rejoining_cluster_keeps_its_additions_unless_the_value_was_deleted() {
    for (is_plain, adds, is_deleted, want) in [
        (false, true, false, "a b c"),
        (true, true, false, "a b c"),
        (false, true, true, "c"),
        (true, true, true, "c"),
        (true, false, true, "c"),
    ] {
        let (mut fenced, mut survivor) = pair();
        let created = match is_plain {
            true => fenced.run(&[b"SET", b"p", &string_of("a")]).1,
            false => fenced.ship("PFADD p a").1,
        };
        // A delete that has been collected leaves no row.
        if !is_deleted {
            survivor.take(&created);
        }
        if adds {
            fenced.at(200).cmd("PFADD p b");
        }
        survivor.at(300).cmd("PFADD p c");
        let state = survivor.state();
        fenced.take(&state);
        covered(&mut fenced, &state, 100, 10);
        survivor.take(&fenced.state());
        for world in [&mut fenced, &mut survivor] {
            assert_eq!(bulk(world, "GET p"), string_of(want), "{is_plain} {adds} {is_deleted}");
        }
    }
}
