//! Streams between clusters.

use super::merge_cases::known;
use super::world::World;
use crate::{GcCursor, GcRules};
use flotilla_model::Effect;
use flotilla_protocol::resp::Reply;
use flotilla_topology::policy::FormatLevel;

fn pair() -> (World, World) {
    (World::new(1, true), World::new(2, true))
}

/// Runs commands at a time, and returns what they ship.
fn at(world: &mut World, ms: u64, lines: &[&str]) -> Vec<Effect> {
    let ship = |line: &&str| {
        let (reply, effects) = world.at(ms).ship(line);
        assert!(!reply.is_error(), "{line}: {reply:?}");
        effects
    };
    lines.iter().flat_map(ship).collect()
}

/// The IDs of `s` and its counters: length, last ID, highest deleted ID, entries added.
fn state(world: &mut World) -> String {
    let (Reply::Map(info), Reply::Array(entries)) =
        (world.ship("XINFO STREAM s").0, world.ship("XRANGE s - +").0)
    else {
        return "none".to_owned();
    };
    let id = |entry: &Reply| match entry {
        Reply::Array(parts) => super::world::show(&parts[0]),
        other => panic!("{other:?}"),
    };
    let ids: Vec<String> = entries.iter().map(id).collect();
    let counters = [0, 3, 4, 5].map(|at| super::world::show(&info[at].1));
    format!("{} | {}", ids.join(" "), counters.join(" ")).replace('"', "")
}

/// Both clusters start from `shared`, write without seeing each other, and then merge.
fn merged(shared: &[&str], earlier: &[&str], later: &[&str]) -> String {
    let (mut east, mut west) = pair();
    west.take(&at(&mut east, 10, shared));
    let (from_east, from_west) = (at(&mut east, 20, earlier), at(&mut west, 30, later));
    east.take(&from_west);
    west.take(&from_east);
    assert_eq!(east.digest(40), west.digest(40));
    let mut fresh = World::new(3, true);
    fresh.take(&west.state());
    assert_eq!(state(&mut fresh), state(&mut east), "after a full sync");
    let before = state(&mut west);
    collect(&mut west);
    assert_eq!(state(&mut west), before, "after garbage collection");
    assert_eq!(before, state(&mut east));
    before
}

fn collect(world: &mut World) {
    let stability = known(world, 1000);
    let rules = GcRules { stability: &stability, merges: 0, budget: 512 };
    for _ in 0..3 {
        world.at(1000).entry(|txn| crate::clean(txn, &mut GcCursor::default(), &rules).unwrap());
    }
}

#[test]
fn generated_ids_of_two_clusters_never_collide() {
    let adds = ["XADD s 50-* f v", "XADD s * f v"];
    assert_eq!(merged(&[], &adds, &adds), "50-1 50-2 50-257 50-258 | 4 50-258 0-0 4");
}

#[test]
fn a_later_write_with_a_lower_id_does_not_move_the_last_id_back() {
    let merged = merged(&[], &["XADD s 9-0 f v", "XDEL s 9-0"], &["XADD s 2-0 f v"]);
    assert_eq!(merged, "2-0 | 1 9-0 9-0 2");
}

#[test]
fn of_two_equal_explicit_ids_the_later_write_wins() {
    let (mut east, mut west) = pair();
    let from_east = at(&mut east, 10, &["XADD s 1-1 from east"]);
    let losers = east.take(&at(&mut west, 20, &["XADD s 1-1 from west"]));
    west.take(&from_east);
    assert_eq!(losers.total(), 1);
    for world in [&mut east, &mut west] {
        assert_eq!(world.cmd("XRANGE s - +"), r#"[["1-1" ["from" "west"]]]"#);
        assert_eq!(world.cmd("XLEN s"), "1");
    }
}

#[test]
fn trimming_removes_only_the_entries_that_it_has_seen() {
    let shared = ["XADD s 1-0 f v", "XADD s 2-0 f v"];
    let trim = ["XTRIM s MAXLEN 0"];
    assert_eq!(merged(&shared, &["XADD s 3-0 f v"], &trim), "3-0 | 1 3-0 0-0 3");
    assert_eq!(merged(&shared, &trim, &trim), " | 0 2-0 0-0 2", "an empty stream exists");
}

#[test]
fn a_delete_removes_what_was_written_before_it() {
    let (shared, add) = (["XADD s 1-0 f v"], ["XADD s 2-0 f v"]);
    assert_eq!(merged(&shared, &add, &["DEL s"]), "none");
    assert_eq!(merged(&shared, &["DEL s"], &add), "2-0 | 1 2-0 0-0 1");
    assert_eq!(merged(&shared, &["XDEL s 1-0"], &["DEL s", "XADD s 1-0 f v"]), "1-0 | 1 1-0 0-0 1");
    assert_eq!(merged(&shared, &["PEXPIRE s 5"], &add), "2-0 | 1 2-0 0-0 1");
    assert_eq!(merged(&shared, &["SET s x"], &add), "2-0 | 1 2-0 0-0 1");
}

#[test]
fn entries_that_a_longer_expiry_brings_back_raise_the_last_id() {
    let (mut east, mut west) = pair();
    west.take(&at(&mut east, 10, &["XADD s 900-0 f v", "PEXPIREAT s 20"]));
    let renewal = at(&mut west, 15, &["PEXPIREAT s 5000"]);
    at(&mut east, 30, &["XADD s 1-0 f v"]);
    east.take(&renewal);
    assert!(east.cmd("XADD s 900-0 f other").contains("equal or smaller"));
    assert_eq!(east.cmd("XADD s * f v"), r#""900-1""#);
}

#[test]
fn a_deleted_stream_leaves_no_rows() {
    let (mut east, mut west) = pair();
    west.take(&at(&mut east, 10, &["XADD s * f v", "XADD s MAXLEN 1 * f v"]));
    east.take(&at(&mut west, 20, &["XADD s * f v", "DEL s"]));
    for world in [&mut east, &mut west] {
        collect(world);
        assert_eq!(world.rows.keys().collect::<Vec<_>>(), Vec::<&bytes::Bytes>::new());
    }
}

#[test]
fn xsetid_cannot_lower_the_ids_of_another_cluster() {
    let (mut east, mut west) = pair();
    west.take(&at(&mut east, 10, &["XADD s 5-0 f v", "XTRIM s MAXLEN 0"]));
    assert!(west.cmd("XSETID s 4-0").contains("another cluster"));
    east.take(&at(&mut west, 20, &["XSETID s 6-0 ENTRIESADDED 0"]));
    assert_eq!(state(&mut east), " | 0 6-0 0-0 0");
}

#[test]
fn enabling_sync_unites_existing_streams_and_freezes_their_groups_below_level_4() {
    let (mut east, mut west) = (World::new(1, false), World::new(2, false));
    let grouped = ["XADD s 1-0 f v", "XGROUP CREATE s g 0", "XREADGROUP GROUP g c STREAMS s >"];
    at(&mut east, 10, &grouped);
    at(&mut west, 10, &["XADD s 2-0 f v", "XADD s 3-0 f v", "XDEL s 3-0"]);
    let Reply::Bulk(payload) = east.ship("DUMP s").0 else { panic!("a payload") };
    east.policy.shipped_level = FormatLevel::THREE;
    east.at(20).switch_on();
    west.at(20).switch_on();
    let from_east = east.state();
    east.take(&west.state());
    west.take(&from_east);
    assert_eq!(east.digest(30), west.digest(30));
    for world in [&mut east, &mut west] {
        assert_eq!(state(world), "1-0 2-0 | 2 3-0 3-0 3");
        assert_eq!(world.cmd("XPENDING s g"), r#"[1 "1-0" "1-0" [["c" "1"]]]"#);
    }
    for line in [
        "XGROUP CREATE s h 0",
        "XREADGROUP GROUP g c STREAMS s >",
        "XACK s g 1-0",
        "XCLAIM s g d 0 1-0",
        "XAUTOCLAIM s g d 0 0",
    ] {
        assert!(east.cmd(line).contains("not supported in a synced namespace"), "{line}");
    }
    assert!(east.run(&[b"RESTORE", b"t", b"0", &payload]).0.is_error());
    east.take(&at(&mut west, 40, &["XGROUP DESTROY s g", "XTRIM s MAXLEN 1"]));
    assert_eq!(east.cmd("XINFO GROUPS s"), "[]");
    assert_eq!(state(&mut east), "2-0 | 1 3-0 3-0 3");
}
