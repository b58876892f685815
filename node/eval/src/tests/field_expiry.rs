//! Hash field expiry: what commands see, active expiry, and merging between clusters.

use super::world::World;
use crate::gc::{GcCursor, GcRules};
use crate::{end_of_key, expire_due, expire_fields};
use bytes::Bytes;
use flotilla_model::{Effect, Stability, VersionVector, keys};
use flotilla_topology::ids::ClusterId;
use flotilla_topology::policy::FormatLevel;
use flotilla_topology::stamp::Stamp;

/// An unsynced and a synced group at 100 ms, after these commands.
fn both(lines: &[&str]) -> [World; 2] {
    [false, true].map(|synced| {
        let mut world = World::new(1, synced);
        world.at(100);
        lines.iter().for_each(|line| drop(world.cmd(line)));
        world
    })
}

#[track_caller]
pub(super) fn expect(world: &mut World, steps: &[(&str, &str)]) {
    for (line, reply) in steps {
        assert_eq!(world.cmd(line), *reply, "{line}, {:?}", world.synced);
    }
}

/// Runs active expiry and garbage collection to the end, as if every write so far were stable.
pub(super) fn maintain(world: &mut World) {
    if !world.synced.is_on() {
        while world.entry(|txn| expire_due(txn, 100).unwrap()).0.more {}
        return;
    }
    while world.entry(|txn| expire_fields(txn, 100).unwrap()).0.more {}
    let now = world.context(0).stamp;
    let later = Stamp { hlc: now.hlc.next(), ..now };
    let heard: VersionVector = [(ClusterId(1), later), (ClusterId(2), later)].into();
    let stability = Stability { own: world.origin.cluster, heard, told: [].into() };
    let rules = GcRules { stability: &stability, merges: 0, budget: 10_000 };
    for _ in 0..3 {
        world.at(world.clock.ms() + 1);
        let (done, _) =
            world.entry(|txn| crate::clean(txn, &mut GcCursor::default(), &rules).unwrap());
        world.forgotten_ms = world.forgotten_ms.max(done.forgotten_ms);
    }
}

#[test]
fn a_field_that_expires_before_active_expiry_reaches_its_expired_key_leaves_no_row() {
    let [mut world, _] = both(&["HSET h keep 1 tmp 2", "HPEXPIREAT h 200 FIELDS 1 tmp"]);
    world.cmd("PEXPIREAT h 200");
    world.at(300).entry(|txn| expire_fields(txn, 100).unwrap());
    maintain(&mut world);
    assert!(world.rows.is_empty(), "{:?}", world.rows);
}

fn index_rows(world: &World) -> usize {
    world.rows.keys().filter(|row| matches!(row[0], keys::FIELD_EXPIRY | keys::FIELD_DUE)).count()
}

#[test]
fn an_expired_field_is_gone_for_every_command() {
    for maintained in [false, true] {
        for mut world in both(&["HSET h a 1 b 2", "HPEXPIREAT h 200 FIELDS 1 a"]) {
            expect(world.at(199), &[("HLEN h", "2"), ("HPTTL h FIELDS 3 a b c", "[1 -1 -2]")]);
            world.at(200);
            if maintained {
                maintain(&mut world);
                assert_eq!(index_rows(&world), 0);
            }
            expect(
                &mut world,
                &[
                    ("HGET h a", "nil"),
                    ("HEXISTS h a", "0"),
                    ("HSTRLEN h a", "0"),
                    ("HLEN h", "1"),
                    ("HGETALL h", r#"{"b"="2"}"#),
                    ("HSCAN h 0", r#"["0" ["b" "2"]]"#),
                    ("HRANDFIELD h -3", r#"["b" "b" "b"]"#),
                    ("HTTL h FIELDS 1 a", "[-2]"),
                    ("HPERSIST h FIELDS 1 a", "[-2]"),
                    ("HDEL h a", "0"),
                    ("HINCRBY h a 5", "5"),
                    ("HTTL h FIELDS 1 a", "[-1]"),
                    ("HLEN h", "2"),
                ],
            );
        }
    }
}

#[test]
fn a_hash_is_gone_with_its_last_field_and_can_be_created_again() {
    let recreations = [("HSET h c 3", "HLEN h"), ("HSET h a 3", "HLEN h"), ("SADD h m", "SCARD h")];
    for (create, size) in recreations {
        for mut world in both(&["HSETEX h PXAT 200 FIELDS 2 a 1 b 2", "PEXPIREAT h 900"]) {
            let gone = [("EXISTS h", "0"), ("DBSIZE", "0"), ("KEYS *", "[]"), ("DEL h", "0")];
            expect(world.at(200), &gone);
            expect(&mut world, &[("SCAN 0", r#"["0" []]"#), ("PTTL h", "-2"), ("HLEN h", "0")]);
            expect(&mut world, &[(create, "1"), (size, "1"), ("PTTL h", "-1")]);
            maintain(&mut world);
            expect(&mut world, &[(size, "1")]);
            assert_eq!(index_rows(&world), 0);
        }
    }
}

#[test]
fn no_row_is_left_however_the_fields_go() {
    let many: String = (0..300).map(|number| format!(" f{number} v")).collect();
    let large = format!("HSETEX h PXAT 200 FIELDS 300{many}");
    for fill in ["HSETEX h PXAT 200 FIELDS 2 a 1 b 2", &large] {
        for last in ["HLEN h", "DEL h", "SET h v PXAT 150", "PEXPIREAT h 150", "RENAME h g"] {
            for mut world in both(&[fill, last]) {
                maintain(world.at(300));
                assert!(world.rows.is_empty(), "{last}: {:?}", world.rows);
            }
        }
    }
    for mut world in both(&["HSETEX h PXAT 200 FIELDS 1 a 1", "HSET h b 2"]) {
        expect(world.at(200), &[("HDEL h b", "1"), ("EXISTS h", "0")]);
        maintain(&mut world);
        assert!(world.rows.is_empty(), "{:?}", world.rows);
    }
}

#[test]
fn active_expiry_works_in_bounded_steps() {
    let many: String = (0..250).map(|number| format!(" f{number} v")).collect();
    for mut world in both(&[&format!("HSETEX h PXAT 200 FIELDS 250{many}"), "HSET h stays v"]) {
        world.at(200);
        for (deleted, more) in [(100, true), (100, true), (50, false), (0, false)] {
            let (done, shipped) = world.entry(|txn| expire_fields(txn, 100).unwrap());
            assert_eq!((done.deleted, done.more, shipped.len()), (deleted, more, 0));
            expect(&mut world, &[("HLEN h", "1")]);
        }
    }
}

#[test]
fn a_read_does_not_step_over_expired_fields_to_find_that_the_hash_exists() {
    let many: String = (0..250).map(|number| format!(" f{number} v")).collect();
    let fill = format!("HSETEX h PXAT 200 FIELDS 250{many}");
    for mut world in both(&[&fill, "HSETEX h PXAT 900 FIELDS 1 later v"]) {
        expect(world.at(200), &[("HGET h later", r#""v""#)]);
        assert!(world.rows_read <= 4, "{} rows", world.rows_read);
    }
}

#[test]
fn overwriting_clears_the_expiry_and_incrementing_keeps_it() {
    for mut world in both(&["HINCRBY h a 1", "HSET h b 1 c 1", "HPEXPIREAT h 200 FIELDS 3 a b c"]) {
        expect(&mut world, &[("HINCRBY h a 2", "3"), ("HINCRBYFLOAT h b 0.5", r#""1.5""#)]);
        expect(
            &mut world,
            &[("HSET h c 2", "0"), ("HPEXPIRETIME h FIELDS 3 a b c", "[200 200 -1]")],
        );
        expect(world.at(200), &[("HGETALL h", r#"{"c"="2"}"#)]);
    }
}

#[test]
fn copy_and_rename_keep_field_expiries() {
    let lines =
        ["HSET h a 1 b 2 c 3", "HPEXPIREAT h 200 FIELDS 1 a", "HPEXPIREAT h 300 FIELDS 1 b"];
    for mut world in both(&lines) {
        expect(world.at(200), &[("COPY h g", "1"), ("RENAME h r", "OK"), ("EXISTS h", "0")]);
        for key in ["g", "r"] {
            expect(&mut world, &[(&format!("HPEXPIRETIME {key} FIELDS 3 a b c"), "[-2 300 -1]")]);
        }
        expect(world.at(300), &[("HLEN g", "1"), ("HLEN r", "1")]);
    }
}

#[test]
fn a_reply_that_depends_on_an_unlogged_expiry_needs_a_tick() {
    let reads = ["HGET h a", "HLEN h", "HGETALL h", "HDEL h a", "HTTL h FIELDS 1 a", "EXISTS g"];
    for (line, ticks) in reads.map(|line| (line, true)).into_iter().chain([("HGET h b", false)]) {
        let setup =
            ["HSET h b 2", "HSETEX h PXAT 200 FIELDS 1 a 1", "HSETEX g PXAT 200 FIELDS 1 a 1"];
        for mut world in both(&setup) {
            world.at(199).cmd(line);
            assert!(!world.needs_tick, "{line}");
        }
        for mut world in both(&setup) {
            world.at(200).cmd(line);
            assert_eq!(world.needs_tick, ticks, "{line}");
            world.cmd(line);
            assert!(!world.needs_tick, "{line}: the applied clock has passed it");
        }
    }
}

#[test]
fn a_watch_ends_with_the_next_field_expiry() {
    let lines = ["HSETEX h PXAT 200 FIELDS 1 a 1", "HSETEX h PXAT 300 FIELDS 1 b 1", "HSET h c 1"];
    for mut world in both(&lines) {
        for (ms, end) in [(100, 200), (200, 300), (300, 0)] {
            let (found, _) = world.at(ms).entry(|txn| end_of_key(txn, &Bytes::from("h")).unwrap());
            assert_eq!(found, end);
        }
    }
}

#[test]
fn fields_that_are_not_due_cost_no_extra_reads() {
    for mut world in both(&["HSET plain a 1 b 2", "HSETEX h PXAT 900 FIELDS 2 a 1 b 2"]) {
        for (line, rows) in [("HGET * a", 2), ("HLEN *", 1), ("HSET * b 3", 2)] {
            for key in ["plain", "h"] {
                world.cmd(&line.replace('*', key));
                // Replacing the earliest field looks up the next one.
                let extra = usize::from(key == "h" && line.starts_with("HSET"));
                assert!(world.rows_read <= rows + extra, "{line} {key}: {}", world.rows_read);
            }
        }
    }
}

#[test]
fn renewing_large_values_is_limited_like_any_write() {
    let mut world = World::new(1, false);
    let value = vec![b'x'; 8 << 20];
    for name in [b"a", b"b", b"c"] {
        world.at(100).run(&[b"HSET", b"h", name, &value]);
    }
    let refused = world.cmd("HEXPIRE h 100 FIELDS 3 a b c");
    assert!(refused.starts_with("ERR a command may write at most"), "{refused}");
    expect(&mut world, &[("HTTL h FIELDS 3 a b c", "[-1 -1 -1]")]);
    assert_eq!(index_rows(&world), 0);
}

fn pair(level: FormatLevel) -> (World, World) {
    let (mut west, mut east) = (World::new(1, true), World::new(2, true));
    (west.policy.shipped_level, east.policy.shipped_level) = (level, level);
    (west, east)
}

/// Two clusters in which `h.f` is 10 and expires at 200.
fn linked(level: FormatLevel) -> (World, World) {
    let (mut west, mut east) = pair(level);
    east.take(&west.at(100).ship("HSETEX h PXAT 200 FIELDS 1 f 10").1);
    (west, east)
}

#[test]
fn below_level_4_a_renewal_in_flight_survives_the_expiry_elsewhere() {
    for collected in [false, true] {
        let (mut west, mut east) = linked(FormatLevel::THREE);
        let renewal = east.at(150).ship("HPEXPIREAT h 900 FIELDS 1 f").1;
        west.at(300).entry(|txn| expire_fields(txn, 10).unwrap());
        if collected {
            maintain(&mut west);
        }
        east.take(&west.state());
        west.take(&renewal);
        expect(&mut west, &[("HPEXPIRETIME h FIELDS 1 f", "[900]"), ("HLEN h", "1")]);
        assert_eq!(west.digest(400), east.digest(400));
    }
}

#[test]
fn an_expired_field_still_wins_against_an_older_write() {
    for level in [FormatLevel::THREE, FormatLevel::FOUR] {
        let (mut west, mut east) = pair(level);
        let older = east.at(90).ship("HSET h f old").1;
        let newer = west.at(100).ship("HSETEX h PXAT 200 FIELDS 1 f new").1;
        west.at(300).entry(|txn| expire_fields(txn, 10).unwrap());
        west.take(&older);
        east.at(300).take(&newer);
        for world in [&mut west, &mut east] {
            expect(world, &[("EXISTS h", "0")]);
        }
    }
}

#[test]
fn below_level_4_increments_that_did_not_see_the_expiry_outlive_it() {
    let (mut west, mut east) = pair(FormatLevel::THREE);
    let expiring = west.at(100).ship("HSETEX h PXAT 200 FIELDS 1 f 10").1;
    west.take(&east.at(110).ship("HINCRBY h f 5").1);
    east.take(&expiring);
    expect(&mut west, &[("HGET h f", r#""15""#), ("HPEXPIRETIME h FIELDS 1 f", "[200]")]);
    maintain(west.at(200));
    for world in [&mut west, east.at(300)] {
        expect(world, &[("HGET h f", r#""5""#), ("HLEN h", "1"), ("HTTL h FIELDS 1 f", "[-1]")]);
    }
    assert_eq!(west.digest(300), east.digest(300));
}

#[test]
fn a_full_sync_of_an_expired_field_is_no_conflict_and_advances_the_clock() {
    for level in [FormatLevel::THREE, FormatLevel::FOUR] {
        let (mut west, mut east) = linked(level);
        let unexpired = east.state();
        west.at(300).entry(|txn| expire_fields(txn, 10).unwrap());
        let rows = west.rows.clone();
        assert_eq!(west.take(&unexpired).total(), 0);
        assert_eq!(west.rows, rows, "the value does not come back");
        assert_eq!(east.take(&west.state()).total(), 0);
        assert_eq!((east.clock.ms(), index_rows(&east)), (200, 0));
        let local = |effect: &Effect| matches!(effect, Effect::Head { head, .. } if head.expiring.count > 0);
        assert!(!unexpired.iter().any(local), "the summary stays in its cluster");
    }
}

#[test]
fn the_digest_covers_a_field_expiry() {
    let digest = |line| {
        let mut world = World::new(1, true);
        world.at(100).cmd(line);
        world.digest(150)
    };
    let plain = digest("HSET h f v");
    assert_eq!(digest("HSETEX h FIELDS 1 f v"), plain);
    assert_ne!(digest("HSETEX h PXAT 200 FIELDS 1 f v"), plain);
    assert_ne!(digest("HSETEX h PXAT 200 FIELDS 1 f v"), digest("HSETEX h PXAT 201 FIELDS 1 f v"));
}

#[test]
fn enabling_sync_keeps_expiries_and_leaves_no_tombstone_of_an_expired_field() {
    let (mut west, mut east) = (World::new(1, false), World::new(2, false));
    west.at(100).cmd("HSETEX h PXAT 200 FIELDS 1 a west");
    west.cmd("HSETEX h PXAT 900 FIELDS 1 b west");
    east.at(100).cmd("HSET h a east");
    east.at(250).switch_on();
    assert_eq!(west.at(300).switch_on().cluster, ClusterId(1));
    let states = (west.state(), east.state());
    west.take(&states.1);
    east.take(&states.0);
    for world in [&mut west, &mut east] {
        expect(world, &[("HPEXPIRETIME h FIELDS 2 a b", "[-1 900]"), ("HLEN h", "2")]);
        maintain(world.at(900));
        expect(world, &[("HGETALL h", r#"{"a"="east"}"#)]);
    }
}

#[test]
fn hlen_counts_the_fewer_of_the_expired_and_the_expiring_fields() {
    for (expired, later) in [(3000, 0), (3000, 7), (7, 3000), (32, 1), (33, 1), (100, 100)] {
        let mut world = World::new(1, false);
        world.at(100).cmd("HSET h kept v");
        for number in 0..expired + later {
            let ms = if number < expired { 200 } else { 900 };
            world.cmd(&format!("HSETEX h PXAT {ms} FIELDS 1 f{number} v"));
        }
        world.cmd("HSETEX h PXAT 300 FIELDS 1 last v");
        for (ms, others) in [(200, 2), (300, 1)] {
            assert_eq!(world.uncached().at(ms).cmd("HLEN h"), (later + others).to_string());
            assert!(world.needs_tick, "the reply depends on the expiry at {ms}");
            let most = 40 + 2 * usize::min(expired, later);
            assert!(world.rows_read <= most, "{} rows", world.rows_read);
        }
    }
}
