//! Values that exist only as the merge of two regions' writes, through each data tool.

use super::groups::consume;
use super::{REGIONS, Reference, SMALL, connect, pfadd, write_concurrently};
use crate::failover::cut_off::apply;
use crate::harness::{
    Demo, FAR, Node, Redis, RedisServer, cached, eventually, json, light, path, run,
};
use crate::tools::backup::archive::{caught_up, follow};
use crate::tools::backup::export::Export;
use std::path::Path;

const READS: &str = "ZRANGE board 0 -1 WITHSCORES; GET float; HGET h:item price; \
    HMGET h:session hits renewed updated deleted; HLEN h:session; \
    HPEXPIRETIME h:session FIELDS 2 hits renewed; XLEN jobs";
/// The replies to [`READS`] after [`write_merged_values`].
const MERGED: &str =
    "cy 2 bob 15.5 ann 16; 15.5; 13.5; 16 old new nil; 3; 4000000000000 4000000001000; 5";
/// One more write to each merged value.
const MORE: &str = "ZINCRBY board -0.75 ann; INCRBYFLOAT float 0.25; \
    HINCRBYFLOAT h:item price 0.25; HINCRBY h:session hits 4; \
    HPEXPIREAT h:session 4000000002000 FIELDS 1 renewed; XADD jobs 8-1 f v";
const AFTER_MORE: &str =
    "cy 2 ann 15.25 bob 15.5; 15.75; 13.75; 20 old new nil; 3; 4000000000000 4000000002000; 6";

/// Returns a Redis with the same HyperLogLogs. The group has acknowledged 5-1 and holds 6-1 as
/// pending. It has delivered neither 7-1 nor west's lower IDs.
fn write_merged_values(demo: &Demo) -> Reference {
    let [mut east, _] = REGIONS.map(|region| connect(demo, region));
    run(&mut east, "FT.CREATE numbers PREFIX 1 h: SCHEMA price NUMERIC hits NUMERIC");
    run(&mut east, "ZADD board 10 ann 15.5 bob 10 cy; SET float 10; HSET h:item price 10");
    let fields = "hits 10 renewed old updated old deleted old";
    run(&mut east, &format!("HSETEX h:session PXAT {FAR} FIELDS 4 {fields}"));
    run(&mut east, "XGROUP CREATE jobs workers 0 MKSTREAM");
    let in_east = format!(
        "ZINCRBY board 1 ann; ZREM board cy; INCRBYFLOAT float 0.5; HINCRBYFLOAT h:item price 1.5; \
         HINCRBY h:session hits 1; HSET h:session updated new; HDEL h:session deleted; \
         XADD jobs 5-1 f v; XADD jobs 6-1 f v; XREADGROUP GROUP workers ann STREAMS jobs >; \
         XACK jobs workers 5-1; XADD jobs 7-1 f v; PFADD sparse a b c; {}",
        pfadd("dense", 0..3_000)
    );
    let in_west = format!(
        "ZINCRBY board 5 ann; ZINCRBY board 2 cy; INCRBY float 5; HINCRBYFLOAT h:item price 2; \
         HINCRBY h:session hits 5; \
         HPEXPIREAT h:session 4000000001000 FIELDS 3 renewed updated deleted; \
         XADD jobs 1-2 f v; XADD jobs 2-2 f v; PFADD sparse d; {}",
        pfadd("dense", 2_000..5_000)
    );
    write_concurrently(demo, &in_east, &in_west);
    let mut reference = Reference::start();
    run(&mut reference.redis, &format!("PFADD sparse a b c d; {}", pfadd("dense", 0..5_000)));
    assert_regions(demo, &mut reference, MERGED);
    reference
}

#[track_caller]
fn assert_values(redis: &mut Redis, reference: &mut Reference, expected: &str) {
    assert_eq!(run(redis, READS), expected);
    reference.assert_same_hyperloglog(redis, "sparse");
    reference.assert_same_hyperloglog(redis, "dense");
}

/// Waits until the index finds each hash by its current number.
fn await_index(redis: &mut Redis) {
    for (key, field) in [("h:item", "price"), ("h:session", "hits")] {
        let number = redis.call(&["HGET", key, field]);
        let query = format!("@{field}:[{number} {number}]");
        redis.becomes(&["FT.SEARCH", "numbers", &query, "NOCONTENT"], &format!("1 {key}"));
    }
}

#[track_caller]
fn assert_regions(demo: &Demo, reference: &mut Reference, expected: &str) {
    demo.verify_equal();
    for region in REGIONS {
        let mut redis = demo.redis(region, 0);
        assert_values(&mut redis, reference, expected);
        await_index(&mut redis);
    }
}

/// Checks that the group continues exactly where it was. [`MORE`] has added 8-1.
#[track_caller]
fn assert_group_continues(redis: &mut Redis) {
    assert_eq!(run(redis, "XPENDING jobs workers"), "1 6-1 6-1 ann 1");
    assert_eq!(consume(redis, "workers"), ["1-2", "2-2", "7-1", "8-1"]);
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn merged_values_are_restored_from_a_backup_and_an_archive_and_in_place() {
    let _machine = light();
    let (demo, dir) = (Demo::start(&SMALL), tempfile::tempdir().unwrap());
    let (backup, archive) = (path(&dir, "backup"), path(&dir, "archive"));
    // The archive's base is empty, so it has the values only as log entries.
    let mut archiver = follow(&archive, &["--state", &demo.state, "--cluster", "east"]);
    caught_up(&archive);
    let mut reference = write_merged_values(&demo);
    caught_up(&archive);
    assert!(archiver.terminate().success(), "{}", archiver.output());
    demo.does(&["backup", "--out", &backup, "--verify", "--cluster", "west"]);

    for source in [&backup, &archive] {
        println!("restoring {source}");
        let node = Node::ready();
        json(node.tool(&["restore", "--from", source]));
        let mut redis = node.database("0");
        assert_values(&mut redis, &mut reference, MERGED);
        await_index(&mut redis);
        run(&mut redis, MORE);
        assert_values(&mut redis, &mut reference, AFTER_MORE);
        assert_group_continues(&mut redis);
    }

    // Nothing of these writes may remain, or come back with east's next ones.
    let mut east = demo.redis("east", 0);
    run(&mut east, &format!("{MORE}; PFADD sparse undone; DEL dense"));
    assert_group_continues(&mut east);
    demo.verify_equal();
    demo.does(&["restore", "--from", &backup, "--in-place", "--cluster", "west"]);
    assert_regions(&demo, &mut reference, MERGED);
    for redis in [&mut east, &mut reference.redis] {
        run(redis, "PFADD sparse e");
    }
    run(&mut east, MORE);
    assert_regions(&demo, &mut reference, AFTER_MORE);
    assert_group_continues(&mut east);
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn merged_values_are_exported_in_every_format() {
    let _machine = light();
    let demo = Demo::start(&SMALL);
    let [changes, snapshots] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let formats = ["jsonl", "parquet"];
    let mut followers = formats.map(|format| Export::new(&changes, format));
    for export in &mut followers {
        export.follow(&["--state", &demo.state, "--cluster", "east", "--interval", "100ms"]);
        export.wait_past(0, || {});
    }
    let mut reference = write_merged_values(&demo);
    let west = demo.cluster("west");
    let address = west["nodes"][0]["resp"].as_str().unwrap();
    for export in &mut followers {
        export.equals(address);
        export.stop();
    }
    for format in formats {
        let export = Export::new(&snapshots, format);
        demo.does(&["export", "--format", format, "--out", &export.dir, "--cluster", "west"]);
        export.equals(address);
    }

    let out = path(&snapshots, "dump.rdb");
    demo.does(&["export", "--format", "rdb", "--out", &out, "--cluster", "west"]);
    let strict = ["--sanitize-dump-payload", "yes"];
    let server = RedisServer::start(cached("redis8/bin/redis-server"), snapshots.path(), &strict);
    let mut redis = Redis::new(&server.address);
    eventually("the file is loaded", || redis.try_call(&["DBSIZE"]));
    assert_values(&mut redis, &mut reference, MERGED);
    run(&mut redis, "XADD jobs 8-1 f v");
    // The file gives a group one position, so it repeats the entries after a late one.
    assert_eq!(run(&mut redis, "XPENDING jobs workers"), "1 6-1 6-1 ann 1");
    assert_eq!(consume(&mut redis, "workers"), ["1-2", "2-2", "5-1", "6-1", "7-1", "8-1"]);
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_failback_keeps_merged_values_and_cut_off_additions_are_applied_once() {
    let _machine = light();
    let (demo, dir) = (Demo::start(&SMALL), tempfile::tempdir().unwrap());
    let mut reference = write_merged_values(&demo);
    demo.moves_home(&["namespace", "home", "default", "east"]);
    demo.ctl(&["cut", "east", "west"]);
    let mut east = demo.redis("east", 0);
    let members = format!("PFADD sparse e; {}", pfadd("dense", 5_000..6_000));
    run(&mut east, &format!("{MORE}; {members}"));
    assert_group_continues(&mut east);
    demo.ctl(&["kill", "east"]);
    demo.ctl(&["heal"]);
    demo.moves_home(&["failover", "--to", "west", "--force"]);
    demo.ctl(&["restart", "east"]);
    demo.redis("east", 0).becomes(&["GET", "float"], "15.75");
    let file = path(&dir, "cut-off.jsonl");
    demo.does(&["failback", "--out", &file]);
    assert_regions(&demo, &mut reference, MERGED);

    run(&mut reference.redis, &members);
    for keys in [7, 0] {
        assert_eq!(apply(&demo, Path::new(&file), &[], 0)["applied"], keys);
        assert_regions(&demo, &mut reference, AFTER_MORE);
    }
    // The deliveries were cut off too, and the file does not hold them.
    assert_group_continues(&mut demo.redis("east", 0));
    demo.stop();
}
