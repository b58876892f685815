//! Bounds on the number of rows that commands on large keys read.

use super::world::World;

/// Elements of a large key: more than a command counts to repair a count.
const MANY: usize = 3000;

/// Two clusters with these GC horizons.
fn two(forgotten_ms: [u64; 2]) -> [World; 2] {
    let mut worlds = [World::new(1, true), World::new(2, true)];
    for (world, forgotten_ms) in worlds.iter_mut().zip(forgotten_ms) {
        world.at(100).forgotten_ms = forgotten_ms;
    }
    worlds
}

/// A command line: `first`, followed by [`MANY`] numbered words.
fn many(first: &str, word: impl Fn(usize) -> String) -> String {
    (0..MANY).fold(first.to_owned(), |line, number| line + " " + &word(number))
}

/// Runs a command and checks its reply and how many rows it reads at most.
#[track_caller]
fn costs(world: &mut World, most: usize, line: &str, reply: &str) {
    assert_eq!(world.cmd(line), reply, "{line}");
    assert!(world.rows_read <= most, "{line} reads {} rows", world.rows_read);
}

#[test]
fn an_expiry_leaves_a_large_key_its_count() {
    let [mut west, _] = two([50, 0]);
    west.cmd(&many("RPUSH q", |number| format!("v{number}")));
    assert_eq!(west.cmd("PEXPIRE q 100000"), "1");
    costs(&mut west, 10, "LLEN q", "3000");
    costs(&mut west, 100, "RPUSH q last", "3001");
    assert_eq!(west.cmd("PERSIST q"), "1");
    costs(&mut west, 10, "LLEN q", "3001");
}

#[test]
fn an_expiry_from_elsewhere_leaves_a_key_its_count() {
    for forgotten_ms in [[50, 60], [60, 50], [50, 0]] {
        let [mut west, mut east] = two(forgotten_ms);
        east.take(&west.ship("ZADD board 1 first").1);
        east.take(&west.ship("PEXPIRE board 100000").1);
        east.take(&west.ship(&many("ZADD board", |number| format!("{number} m{number}"))).1);
        costs(&mut east, 10, "ZCARD board", "3001");
    }
}

/// The expiry hides writes below the sender's GC horizon. The receiver still stores them, but must
/// not count them.
#[test]
fn a_remote_expiry_hides_writes_below_the_senders_gc_horizon() {
    let [mut west, mut east] = two([150, 0]);
    east.cmd("HSET h old v");
    west.at(200);
    let created = west.ship("HSET h new v").1;
    let ended = west.ship("PEXPIRE h 100000").1;
    east.at(200).take(&created);
    assert_eq!(east.cmd("HLEN h"), "2");
    east.take(&ended);
    costs(&mut east, 10, "HLEN h", "1");
    assert_eq!(east.cmd("HGETALL h"), "{\"new\"=\"v\"}");
}

/// A list whose count is unknown is scanned once, not by each push.
#[test]
fn a_push_stores_the_recomputed_count() {
    let [mut west, mut east] = two([50, 0]);
    east.take(&west.ship(&many("RPUSH q", |number| format!("v{number}"))).1);
    east.take(&west.ship("PEXPIRE q 100000").1);
    assert_eq!(east.cmd("RPUSH q more"), "3001");
    costs(&mut east, 10, "LLEN q", "3001");
}

#[test]
fn list_commands_do_not_scan_tombstones() {
    let [mut west, _] = two([0, 0]);
    west.cmd(&many("RPUSH p", |number| format!("v{number}")));
    west.cmd("LTRIM p 1498 1501");
    west.cmd("LREM p 1 v1499");
    costs(&mut west, 200, "LPOS p v1501", "2");
    costs(&mut west, 200, "LPOS p v1498 RANK -1", "0");
    costs(&mut west, 200, "LRANGE p 0 -1", "[\"v1498\" \"v1500\" \"v1501\"]");
    costs(&mut west, 200, "LINSERT p AFTER v1500 new", "4");
    costs(&mut west, 200, "LREM p 0 new", "1");
    costs(&mut west, 200, "LREM p -1 v1498", "1");
    costs(&mut west, 200, "LREM p 0 none", "0");
    assert_eq!(west.cmd("LRANGE p 0 -1"), "[\"v1500\" \"v1501\"]");
}

#[test]
fn a_key_that_was_deleted_and_rebuilt_elsewhere_is_not_searched_for_rows() {
    let [mut west, mut east] = two([0, 0]);
    east.take(&west.ship(&many("HSET h", |number| format!("f{number} v"))).1);
    east.take(&west.ship("DEL h").1);
    costs(&mut east, 10, "EXISTS h", "0");
    east.take(&west.ship("HSET h zzz v").1);
    costs(&mut east, 10, "HGET h zzz", "\"v\"");
    costs(&mut east, 10, "HLEN h", "1");
    east.take(&west.ship("PEXPIREAT h 200").1);
    west.at(300);
    east.at(300).take(&west.ship("HSET h zz v").1);
    costs(&mut east, 10, "HLEN h", "1");
}

/// The same holds for a key that expires and is rebuilt in another cluster.
#[test]
fn a_key_that_expired_and_was_rebuilt_elsewhere_is_not_searched_for_rows() {
    let [mut west, mut east] = two([0, 0]);
    east.take(&west.ship(&many("HSET h", |number| format!("f{number} v"))).1);
    east.take(&west.ship("PEXPIREAT h 200").1);
    west.at(300);
    east.at(300).take(&west.ship("HSET h zzz v").1);
    costs(&mut east, 10, "HGET h zzz", "\"v\"");
    costs(&mut east, 10, "HLEN h", "1");
}

#[test]
fn a_large_random_sample_reads_each_member_once() {
    for synced in [true, false] {
        let mut world = World::new(1, synced);
        world.at(100).cmd(&many("SADD s", |number| format!("member:{number:06}")));
        for line in ["SRANDMEMBER s 100", "SRANDMEMBER s -100", "SPOP s 100"] {
            world.chance += 1;
            world.cmd(line);
            assert!(world.rows_read <= MANY + 210, "{line} reads {} rows", world.rows_read);
        }
        assert_eq!(world.cmd("SCARD s"), "2900");
        let mut read = 0;
        for _ in 0..100 {
            world.chance += 1;
            world.cmd("SRANDMEMBER s");
            read += world.rows_read;
        }
        assert!(read < 100 * 25, "a draw reads {} rows", read / 100);
    }
}

#[test]
fn a_small_set_is_looked_up_in_large_ones() {
    let mut world = World::new(1, true);
    world.at(100).cmd(&many("SADD {t}b", |number| format!("m{number}")));
    world.cmd("SADD {t}a m5 zzz");
    world.cmd("ZADD {t}z 2 m5 3 zzz");
    costs(&mut world, 20, "SINTER {t}b {t}a", "Set([Bulk(b\"m5\")])");
    costs(&mut world, 20, "SINTERCARD 2 {t}b {t}a", "1");
    costs(&mut world, 20, "SDIFF {t}a {t}b", "Set([Bulk(b\"zzz\")])");
    costs(&mut world, 20, "ZINTER 2 {t}b {t}z WEIGHTS 10 1", "[\"m5\"]");
    costs(&mut world, 20, "SINTERSTORE {t}c {t}b {t}a", "1");
}

#[test]
fn ranks_in_a_rebuilt_key_are_found_from_the_nearer_end() {
    let [mut west, _] = two([0, 0]);
    west.cmd("ZADD z 0 old");
    west.cmd("DEL z");
    west.cmd(&many("ZADD z", |number| format!("{number} m{number}")));
    costs(&mut west, 500, "ZRANGE z -2 -1", r#"["m2998" "m2999"]"#);
    costs(&mut west, 500, "ZREVRANGE z -2 -1", r#"["m1" "m0"]"#);
    costs(&mut west, 500, "ZREVRANK z m2998", "1");
    costs(&mut west, 500, "SORT z BY nosort LIMIT 3000 1", "[]");
}
