//! `flotilla export --format rdb`, loaded by real servers.

use crate::harness::{
    Demo, FAR, LEVEL_UNKNOWN, Node, Redis, RedisServer, Server, cached, eventually, json, light,
    output_text, path, refused, select, send,
};
use crate::tools::backup::data::fill_every_type;
use crate::tools::backup::files;
use crate::tools::import::parts::{assert_same, every_type, mixed_key, pipe};
use serde_json::json;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use tempfile::TempDir;

/// Starts a server on the `dump.rdb` of a directory, with its strictest checks.
fn load(program: impl AsRef<Path>, dir: &TempDir) -> RedisServer {
    let server = RedisServer::start(program, dir.path(), &["--sanitize-dump-payload", "yes"]);
    eventually("the file is loaded", || server.client(0).try_call(&["DBSIZE"]));
    server
}

/// A stream's counters, and its first and last entry.
fn counters(redis: &mut Redis, key: &str) -> String {
    let info = redis.call(&["XINFO", "STREAM", key]);
    info.split_once("last-generated-id").unwrap().1.to_owned()
}

/// Stream values of the sizes that versions of Redis encode differently, and of those next to them.
fn add_values_at_bounds(redis: &mut Redis) {
    for bytes in [16_378, 2_097_146].into_iter().flat_map(|bytes| bytes - 1..=bytes + 1) {
        redis.call(&["XADD", "bounds", "*", "f", &"x".repeat(bytes), "g", "y"]);
    }
}

#[test]
fn redis_loads_the_file_and_is_equal() {
    let _machine = light();
    let (node, dir) = (Node::ready(), tempfile::tempdir().unwrap());
    let (mut redis, out) = (node.database("0"), path(&dir, "dump.rdb"));
    let run = |out: &str, more: &[&str]| {
        node.tool(&[&["export", "--format", "rdb", "--out", out], more].concat())
    };
    send(&mut redis, "SET expired 1 PX 1");
    fill_every_type(&mut redis, 17_000, true);
    pipe(&node.address, every_type(250).into_iter().chain((0..100).map(mixed_key)));
    // More than DUMP can return.
    (0..17).for_each(|n| drop(send(&mut redis, &format!("RPUSH huge {n}{}", "x".repeat(1 << 20)))));

    assert_eq!(json(run(&out, &["--dry-run"]))["dry_run"], true);
    refused(run(&out, &["--follow"]), "one snapshot");
    refused(run(&out, &["--namespace", "missing"]), "has no namespace `missing`");
    refused(run(&path(&dir, ""), &[]), "names a new file");
    let clash = "#!lua name=other\nredis.register_function('answer', function() return 1 end)";
    node.database("5").call(&["FUNCTION", "LOAD", clash]);
    refused(run(&out, &[]), "database 5 has a function library that database 0 lacks");
    send(&mut node.database("5"), "FUNCTION FLUSH");
    assert!(files(dir.path()).is_empty());

    let summary = json(run(&out, &["--drop-field-expiry"]));
    assert!(summary["rdb_version"] == 10 && summary["libraries"] == 1, "{summary}");
    refused(run(&out, &[]), "exists");
    assert_eq!(files(dir.path()), [Path::new(&out)]);
    assert_eq!(Path::new(&out).metadata().unwrap().permissions().mode() & 0o777, 0o600);
    let server = load("redis-server", &dir);
    assert_eq!(server.run("DBSIZE"), summary["databases"]["0"].to_string());
    assert_same((&mut redis, &mut server.client(0)), "*", false);
    assert_same((&mut node.database("5"), &mut server.client(5)), "*", false);
    for key in ["stream", "emptied", "idle", "big:stream"] {
        assert_eq!(counters(&mut server.client(0), key), counters(&mut redis, key));
    }
    assert_eq!([server.run("FCALL answer 0"), server.run("PFCOUNT visitors")], ["42", "3"]);

    let plain = path(&dir, "5.rdb");
    let summary = json(run(&plain, &["--namespace", "5"]));
    assert!(summary["rdb_version"] == 8 && summary["databases"] == json!({"5": 1}), "{summary}");
    let checked = output_text(&Command::new("redis-check-rdb").arg(plain).output().unwrap());
    assert!(checked.contains("Checksum OK"), "{checked}");
    let other = tempfile::tempdir().unwrap();
    add_values_at_bounds(&mut node.database("5"));
    let (out, only) = (path(&other, "dump.rdb"), ["--namespace", "5"]);
    refused(run(&out, &only), "exactly 16378 bytes");
    json(run(&out, &[&only[..], &["--stream-encoding", "old"]].concat()));
    assert_same((&mut node.database("5"), &mut load("redis-server", &other).client(5)), "*", false);
    let download = ["-u", &format!("redis://{}", node.address), "--rdb", &path(&dir, "cli.rdb")];
    let refusal = output_text(&Command::new("redis-cli").args(download).output().unwrap());
    assert!(refusal.contains("flotilla export --format rdb"), "{refusal}");
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn redis_8_and_valkey_load_a_synced_cluster() {
    let _machine = light();
    let demo = Demo::start(&["--nodes", "1", "--rtt", "2ms"]);
    let (mut east, mut west) = (demo.redis("east", 0), demo.redis("west", 0));
    for line in ["XADD s * f v", "INCRBY shared 5", "ZINCRBY scores 1.5 m", "RPUSH both x"] {
        for redis in [&mut east, &mut west] {
            redis.accepts(&line.split(' ').collect::<Vec<_>>(), LEVEL_UNKNOWN);
        }
    }
    fill_every_type(&mut east, 1_000, false);
    send(&mut east, &format!("HPEXPIREAT hash {FAR} FIELDS 1 f9"));
    demo.verify_equal();
    demo.does(&["namespace", "create", "jobs", "--replicas", "1", "--cluster", "east"]);
    let mut jobs = select(demo.redis("east", 0), "jobs");
    fill_every_type(&mut jobs, 10, true);
    [&mut east, &mut jobs].into_iter().for_each(add_values_at_bounds);
    let export = |more: &[&str]| {
        let dir = tempfile::tempdir().unwrap();
        let words = ["export", "--format", "rdb", "--json", "--out", &path(&dir, "dump.rdb")];
        (json(demo.tool(&[&words, more, &["--stream-encoding", "new"]].concat())), dir)
    };

    let (summary, dir) = export(&[]);
    assert_eq!(summary["rdb_version"], 12);
    assert_eq!(summary["namespaces_left_out"], json!(["jobs"]));
    let redis = load(cached("redis8/bin/redis-server"), &dir);
    assert_same((&mut east, &mut redis.client(0)), "*", true);

    let (_, dir) = export(&["--namespace", "jobs", "--drop-field-expiry"]);
    let valkey = load(cached("valkey/bin/valkey-server"), &dir);
    assert_same((&mut jobs, &mut valkey.client(0)), "*", false);
    demo.stop();
}
