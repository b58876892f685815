//! The kinds of files and servers that are imported, and those that are refused by name.

use super::parts::{assert_same, caught_up, cut_over, folder, follower, pipe, refused, report};
use super::{assert_equal, filled};
use crate::harness::{FAR, Node, RedisServer, Server, binary, cached, light, output_text};
use std::process::Command;

#[test]
fn gzip_and_pipes_are_read_and_other_formats_are_named() {
    let _machine = light();
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let source = RedisServer::start("redis-server", dir, &["--appendonly", "yes"]);
    let target = Node::ready();
    let base = "appendonlydir/appendonly.aof.1.base.rdb";
    let tail = "appendonlydir/appendonly.aof.1.incr.aof";
    refused(dir, &["--from", base, "--to", &target.url, "--dry-run"], 0, "has no keys");
    source.run("MSET a 1 b 2");
    source.run("SAVE");
    let shell = |script: &str| {
        let mut shell = Command::new("sh");
        let output = shell.args(["-ec", script, binary(), &target.url]).current_dir(dir).output();
        let output = output.unwrap();
        assert!(output.status.success(), "{}", output_text(&output));
        output_text(&output)
    };
    shell(&format!("cat dump.rdb {tail} >old.aof; gzip -k dump.rdb; tar czf all.tgz dump.rdb"));
    shell(&format!("redis-cli -p {} --rdb - | cat >diskless.rdb", source.port));
    shell("head -c -4 dump.rdb.gz >short.gz");
    let enterprise = b"REDIS0011\xFE\0\x6B\x80\x7F\0\0\0\0\x01k\x01v\xFF\0\0\0\0\0\0\0\0";
    std::fs::write(dir.join("enterprise.rdb"), enterprise).unwrap();
    source.run(&format!("XGROUP CREATE s {} $ MKSTREAM", "g".repeat(5000)));
    for (from, code, text) in [
        (base, 1, "only the base of an AOF"),
        (tail, 1, "is an AOF file"),
        ("appendonlydir", 1, "a copy of the whole AOF"),
        ("appendonlydir/appendonly.aof.manifest", 1, "is an AOF manifest"),
        ("old.aof", 1, "an AOF with an RDB preamble"),
        ("enterprise.rdb", 1, "opcode 107 of Redis Enterprise"),
        ("all.tgz", 1, "the tar format"),
        ("short.gz", 1, "short.gz cannot be"),
        ("-", 1, "it is empty"),
        (&source.address, 2, &source.url),
        (&source.url, 1, "at most 4096 bytes; change the key"),
    ] {
        let all = refused(dir, &["--from", from, "--to", &target.url], code, text);
        assert!(!all.contains("altered"), "{all}");
    }
    assert_eq!(target.run("DBSIZE"), "0");
    for script in [
        r#""$0" import --to "$1" --from dump.rdb.gz"#,
        r#"cat dump.rdb | "$0" import --to "$1" --from -"#,
        r#"cat dump.rdb.gz | "$0" import --to "$1" --from /dev/stdin"#,
        r#"(cat dump.rdb.gz; head -c 999 /dev/zero) | gzip | "$0" import --to "$1" --from -"#,
        r#"cat diskless.rdb | "$0" import --to "$1" --from -"#,
    ] {
        assert!(shell(script).contains("equal: compared 2 keys"));
        assert_eq!(target.run("DEL a b"), "2");
    }
}

#[test]
fn keys_that_are_left_out_may_exceed_the_limits() {
    let _machine = light();
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let (source, target) = (filled("redis-server", dir, &[]), Node::ready());
    source.run("SETBIT bitmap 200000000 1");
    source.run(&format!("XGROUP CREATE events {} $", "g".repeat(5000)));
    let args = ["--from", &source.url, "--to", &target.url, "--restart", "--flush"];
    let with = |more: &[&'static str]| [&args[..], more].concat();
    refused(dir, &args, 1, "leave it out with --exclude");
    assert_eq!(report(dir, &with(&["--db", "5"]), 0)["keys_copied"], 1);
    source.run("CONFIG SET rdbcompression no");
    refused(dir, &with(&["--exclude", "bi*", "--exclude", "events"]), 0, "left out");
    assert_eq!(target.run("EXISTS bitmap events big:list number"), "1");
}

#[test]
fn scan_copies_a_server_without_psync_and_a_flotilla() {
    let _machine = light();
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let source = filled("redis-server", dir, &["--rename-command", "PSYNC", ""]);
    let (first, second) = (Node::ready(), Node::ready());
    refused(dir, &["--from", &source.url, "--to", &first.url], 1, "--scan");
    let args = ["--from", &source.url, "--to", &first.url, "--scan"];
    source.client(5).call(&["XGROUP", "CREATE", "s", &"g".repeat(5000), "$", "MKSTREAM"]);
    refused(dir, &args, 1, "--exclude");
    assert_eq!(first.run("DBSIZE"), "0");
    source.client(5).call(&["DEL", "s"]);
    report(dir, &args, 0);

    refused(dir, &["--from", &first.url, "--to", &first.url, "--flush"], 2, "is the source");
    let args = ["--from", &first.url, "--to", &second.url];
    refused(dir, &[&args[..], &["--follow"]].concat(), 1, "is Flotilla");
    report(dir, &args, 0);
    assert_equal(&source, &second, &[0, 5], false);
    refused(dir, &[&args[..], &["--restart", "--flush"]].concat(), 1, "may be the source's own");

    // Redis before 7.0 lacks these.
    let settings = ["--rename-command", "PEXPIRETIME", "", "--rename-command", "FUNCTION", ""];
    let old = RedisServer::start("redis-server", &folder(dir, "old"), &settings);
    old.run(&format!("SET old 1 PXAT {FAR}"));
    report(dir, &["--from", &old.url, "--to", &second.url, "--scan", "--merge"], 0);
    assert!(second.run("PEXPIRETIME old").parse::<u64>().unwrap().abs_diff(FAR) < 2000);
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn collections_too_large_for_dump_are_read_from_a_named_namespace() {
    let _machine = light();
    let temp = tempfile::tempdir().unwrap();
    let (dir, node) = (temp.path(), Node::ready());
    let (mut client, filler) = (node.client(0), "x".repeat(32 << 10));
    client.becomes(&["DEL", "ready"], "0");
    let mut fill = |words: &[&str]| {
        (0..700).for_each(|n| drop(client.call(&[words, &[&format!("{n}{filler}")]].concat())));
    };
    for words in
        [&["RPUSH", "l"][..], &["SADD", "s"], &["ZADD", "z", "1.5"], &["XADD", "x", "*", "f"]]
    {
        fill(words);
    }
    pipe(&node.address, (0..700).map(|n| format!("HSET h f{n} {filler}")));
    node.run(&format!("HPEXPIREAT h {FAR} FIELDS 1 f7"));
    let (from, to) = (format!("{}/default", node.url), format!("{}/3", node.url));
    refused(dir, &["--from", &from, "--to", &to], 1, "a stream that is too large for DUMP");
    node.run("DEL x");
    report(dir, &["--from", &from, "--to", &to], 0);
    assert_same((&mut node.client(0), &mut node.client(3)), "*", true);
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_key_that_fits_one_command_is_replaced_at_once() {
    let _machine = light();
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let (source, target) = (filled("redis-server", dir, &[]), Node::ready());
    let args = ["--from", &source.url, "--to", &target.url, "--merge"];
    target.client(0).becomes(&["RPUSH", "big:list", "old"], "1");
    target.run("ACL SETUSER default -del -rpush");
    report(dir, &args, 0);
    assert_equal(&source, &target, &[0], false);
}

#[test]
fn a_large_key_is_one_large_write_or_else_is_named_when_half_written() {
    let _machine = light();
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let (source, target) = (RedisServer::start("redis-server", dir, &[]), Node::ready());
    let args = ["--from", &source.url, "--to", &target.url, "--merge"];
    let filler = "x".repeat(16 << 10);
    pipe(&source.address, (0..270).map(|n| format!("RPUSH list {n}{filler}")));
    target.client(0).becomes(&["SET", "list", "old"], "OK");
    target.run("ACL SETUSER default -restore -rpush");
    refused(dir, &args, 1, "\"list\" may be half written");

    for add in ["XADD stream * f", "HSET hash #", "ZADD scores #"] {
        let line = |n: usize| format!("{} {n}{filler}", add.replace('#', &n.to_string()));
        pipe(&source.address, (0..270).map(line));
    }
    source.run("XGROUP CREATE stream g 0");
    source.run("XREADGROUP GROUP g c COUNT 2 STREAMS stream >");
    source.run(&format!("PEXPIREAT hash {FAR}"));
    target.run("SET list old");
    target.run("ACL SETUSER default +restore -del -xadd -hset -zadd -pexpireat");
    report(dir, &[&args[..], &["--restart"]].concat(), 0);
    assert_same((&mut source.client(0), &mut target.client(0)), "*", false);
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn the_expiry_that_marks_a_half_restored_key_is_an_ordinary_one_in_redis() {
    let _machine = light();
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let (source, target) = (RedisServer::start("redis-server", dir, &[]), Node::ready());
    source.run("RPUSH list a");
    source.run("PEXPIREAT list 251987654321013");
    report(dir, &["--from", &source.url, "--to", &target.url], 0);
    assert_eq!(target.run("LLEN list"), "1");
}

#[test]
#[ignore = "needs Redis 8: run by make test-extra"]
fn the_arrays_of_redis_8_can_be_left_out_of_a_live_import() {
    let _machine = light();
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let (source, target) = (filled(cached("redis8/bin/redis-server"), dir, &[]), Node::ready());
    source.run(&format!("ARSET odd 5000000000 a 7 1.5 {}", "long".repeat(100)));
    source.run("ARRING odd:ring 2 a b c");
    let args = ["--from", &source.url, "--to", &target.url];
    refused(dir, &args, 1, "arrays are not supported; change the key, or leave it out");
    assert_eq!(target.run("DBSIZE"), "0");
    let mut importer = follower(dir, &[&args[..], &["--exclude", "odd*"]].concat());
    caught_up(&mut importer, &source, &target.address);
    source.run("ARINSERT odd:ring d");
    source.run("ARSET odd:later 0 a");
    caught_up(&mut importer, &source, &target.address);
    cut_over(dir, &mut importer);
    assert_eq!(source.run("DEL odd odd:ring odd:later"), "3");
    assert_equal(&source, &target, &[0, 5], false);
}
