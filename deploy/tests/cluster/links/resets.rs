//! A delete or reset in one region, against the later writes of others that have not seen it.

use crate::harness::{Demo, FAR, Node, Redis, json, light, moment, path, run};
use crate::links::additions::{SMALL, connect, write_concurrently};

/// The increments of each writer in one phase.
const INCREMENTS: u64 = 20;

fn increment(redis: &mut Redis, times: u64) {
    (0..times).for_each(|_| drop(redis.call(&["INCR", "n"])));
}

fn drain(redis: &mut Redis) -> u64 {
    redis.call(&["GETSET", "n", "0"]).parse().expect("a count")
}

#[test]
fn a_counter_that_a_third_region_drains_repeats_nothing_and_keeps_later_increments() {
    let _machine = light();
    let demo = Demo::start(&[&SMALL[..], &["--datacenters", "east,west,north"]].concat());
    let [east, west, mut north] = ["east", "west", "north"].map(|region| connect(&demo, region));
    let (mut writers, mut added, mut drained) = ([east, west], 0, 0);
    run(&mut north, "SET n 0");
    demo.verify_equal();
    for (from, to) in [("north", "east"), ("west", "north"), ("east", "west")] {
        // The second phase races with the backlog of the first.
        for action in [&["cut", from, to][..], &["heal"]] {
            demo.ctl(action);
            std::thread::scope(|scope| {
                let threads =
                    writers.each_mut().map(|it| scope.spawn(|| increment(it, INCREMENTS)));
                while !threads.iter().all(|it| it.is_finished()) {
                    drained += drain(&mut north);
                }
            });
            added += 2 * INCREMENTS;
        }
    }
    demo.verify_equal();
    drained += drain(&mut north);
    assert!(drained <= added, "the resets returned {drained} of {added} increments");

    // The last reset sees 5 increments of each writer. It misses 3 earlier and 20 later ones.
    writers.iter_mut().for_each(|it| increment(it, 5));
    demo.verify_equal();
    for writer in ["east", "west"] {
        demo.ctl(&["cut", writer, "north"]);
        demo.ctl(&["cut", "north", writer]);
    }
    writers.iter_mut().for_each(|it| increment(it, 3));
    assert_eq!(drain(&mut north), 10);
    moment();
    writers.iter_mut().for_each(|it| increment(it, 20));
    demo.ctl(&["heal"]);
    demo.verify_equal();
    for redis in writers.iter_mut().chain([&mut north]) {
        assert_eq!(redis.call(&["GET", "n"]), "46");
    }
    demo.stop();
}

const WRITES: &str = "INCRBY total 20; INCR limited; HSET session new v; HINCRBY quota used 3; \
    HSETEX quota KEEPTTL FIELDS 1 renewed new";

/// East resets each value and renews a field. West then runs [`WRITES`] without having seen that.
fn reset_and_write(demo: &Demo, renewal: u64) {
    let resets = format!(
        "GETSET total 100; DEL limited session; HDEL quota used; \
         HPEXPIREAT quota {renewal} FIELDS 1 renewed"
    );
    write_concurrently(demo, &resets, WRITES);
}

/// Checks the values and expiries that `n` runs of [`WRITES`] have left since the last resets.
#[track_caller]
fn assert_values(redis: &mut Redis, n: u64, renewal: u64) {
    let values = run(redis, "MGET total limited; HGETALL session; HMGET quota used renewed");
    assert_eq!(values, format!("{} {n}; new v; {} new", 100 + 20 * n, 3 * n));
    let expiries = "PEXPIRETIME total; PEXPIRETIME limited; PEXPIRETIME session; \
                    HPEXPIRETIME quota FIELDS 2 used renewed";
    assert_eq!(run(redis, expiries), format!("-1; {FAR}; {FAR}; {FAR} {renewal}"));
}

#[track_caller]
fn assert_regions(demo: &Demo, n: u64, renewal: u64) {
    for region in ["east", "west"] {
        assert_values(&mut demo.redis(region, 0), n, renewal);
    }
}

/// A rate limiter gives only the first request of a window an expiry.
fn a_limiter_keeps_its_expiry(demo: &Demo, east: &mut Redis, west: &mut Redis) {
    let script = "local n = redis.call('INCR', KEYS[1]) \
                  if n == 1 then redis.call('EXPIRE', KEYS[1], 600) end return n";
    let count = ["EVAL", script, "1", "requests"];
    assert_eq!(east.call(&count), "1");
    let end = east.call(&["PEXPIRETIME", "requests"]);
    west.becomes(&["PEXPIRETIME", "requests"], &end);
    demo.ctl(&["cut", "east", "west"]);
    east.call(&["DEL", "requests"]);
    moment();
    assert_eq!(west.call(&count), "2");
    demo.ctl(&["heal"]);
    demo.verify_equal();
    for redis in [east, west] {
        assert_eq!(run(redis, "GET requests; PEXPIRETIME requests"), format!("1; {end}"));
    }
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn surviving_writes_keep_their_expiry_through_a_backup_a_rejoin_and_a_failback() {
    let _machine = light();
    let (demo, dir) = (Demo::start(&SMALL), tempfile::tempdir().unwrap());
    let [mut east, mut west] = ["east", "west"].map(|region| connect(&demo, region));
    a_limiter_keeps_its_expiry(&demo, &mut east, &mut west);
    run(&mut west, "INCRBY total 10; INCRBY limited 10; HSET session old v");
    run(&mut west, &format!("PEXPIREAT limited {FAR}; PEXPIREAT session {FAR}"));
    run(&mut west, &format!("HSETEX quota PXAT {FAR} FIELDS 2 used 10 renewed old"));
    reset_and_write(&demo, FAR + 1);
    assert_regions(&demo, 1, FAR + 1);
    demo.tombstones_are_collected();
    assert_regions(&demo, 1, FAR + 1);

    let (backup, node) = (path(&dir, "backup"), Node::ready());
    demo.does(&["backup", "--out", &backup, "--verify", "--cluster", "east"]);
    json(node.tool(&["restore", "--from", &backup]));
    let mut restored = node.database("0");
    assert_values(&mut restored, 1, FAR + 1);
    run(&mut restored, WRITES);
    assert_values(&mut restored, 2, FAR + 1);
    drop(node);

    // West gets all rows by a full sync.
    demo.wipe_west();
    demo.west_has_diverged();
    demo.rejoin_west();
    demo.verify_equal();
    assert_regions(&demo, 1, FAR + 1);
    for region in ["east", "west"] {
        connect(&demo, region);
    }
    write_concurrently(&demo, WRITES, WRITES);
    assert_regions(&demo, 3, FAR + 1);
    reset_and_write(&demo, FAR + 2);
    assert_regions(&demo, 1, FAR + 2);

    // The failback undoes east's deletes, and gives it the totals that west has continued.
    demo.moves_home(&["namespace", "home", "default", "east"]);
    demo.ctl(&["cut", "east", "west"]);
    run(&mut demo.redis("east", 0), "DEL total limited session quota");
    demo.ctl(&["kill", "east"]);
    demo.ctl(&["heal"]);
    demo.moves_home(&["failover", "--to", "west", "--force"]);
    run(&mut demo.redis("west", 0), WRITES);
    demo.ctl(&["restart", "east"]);
    demo.redis("east", 0).becomes(&["EXISTS", "total"], "0");
    demo.does(&["failback", "--out", &path(&dir, "cut-off.jsonl")]);
    demo.verify_equal();
    assert_regions(&demo, 2, FAR + 2);
    run(&mut demo.redis("east", 0), WRITES);
    demo.verify_equal();
    assert_regions(&demo, 3, FAR + 2);
    demo.stop();
}
