//! `flotilla import`, from real servers and their RDB files.
//!
//! `FLOTILLA_IMPORT_KEYS` and `FLOTILLA_IMPORT_FAILOVER_KEYS` set the keys of the two large tests.

mod homes;
mod inputs;
pub mod parts;
mod redis_cluster;
mod resume;
mod sources;

use crate::harness::{
    Demo, FAR, Node, Process, RedisServer, Server, alone, busy, cached, client, eventually,
    flotilla, free_ports, light, output_text, signal,
};
use parts::{
    assert_same, caught_up, cut_over, encode, every_type, follower, import_with, mixed_key, pipe,
    refused, report, size, start_writer,
};
use serde_json::{Value as Json, json};
use std::path::Path;
use std::process::Command;
use std::time::Instant;

/// Enough elements for a key to be compared in pages, and to have its changes replayed.
const LARGE: usize = 4_000;
pub const KEYS: usize = 300;
const LIBRARY: &str =
    "#!lua name=greet\nredis.register_function('hello', function() return 'hi' end)";

/// Starts a source with every type, [`KEYS`] mixed keys, and the function `hello`.
pub fn filled(program: impl AsRef<Path>, dir: &Path, settings: &[&str]) -> RedisServer {
    let source = RedisServer::start(program, dir, settings);
    pipe(&source.address, every_type(LARGE).into_iter().chain((0..KEYS).map(mixed_key)));
    source.client(0).call(&["FUNCTION", "LOAD", LIBRARY]);
    source
}

fn assert_equal(source: &RedisServer, target: &Node, databases: &[u32], field_expiry: bool) {
    for db in databases {
        assert_same((&mut source.client(*db), &mut target.client(*db)), "*", field_expiry);
        assert_eq!(target.client(*db).call(&["FCALL", "hello", "0"]), "hi");
    }
}

#[test]
fn a_file_is_checked_copied_and_compared() {
    let _machine = light();
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let (source, target) = (filled("redis-server", dir, &[]), Node::ready());
    // More than RESTORE accepts at once.
    pipe(&source.address, (0..21).map(|n| format!("RPUSH huge {n}{}", "x".repeat(1 << 20))));
    source.run("SAVE");
    let whole = std::fs::read(dir.join("dump.rdb")).unwrap();
    let mut altered = whole.clone();
    altered[whole.len() - 100] ^= 1;
    for (name, bytes) in [("short.rdb", &whole[..whole.len() - 9]), ("altered.rdb", &altered[..])] {
        std::fs::write(dir.join(name), bytes).unwrap();
        let text = format!("{name} is truncated or altered");
        refused(dir, &["--from", name, "--to", &target.url], 1, &text);
    }
    let args = ["--from", "dump.rdb", "--to", &target.url];
    let with = |more: &[&'static str]| [&args[..], more].concat();
    let planned = report(dir, &with(&["--dry-run"]), 0);
    assert_eq!((&planned["changed"], &planned["databases"]["5"]), (&json!(true), &json!(1)));
    refused(dir, &with(&["--db", "5=nowhere"]), 1, "flotilla namespace create");
    target.client(5).call(&["SET", "old", "1"]);
    refused(dir, &args, 1, "database 5 of the target is not empty");
    assert_eq!((target.run("DBSIZE"), target.run("FUNCTION LIST")), ("0".into(), String::new()));

    let done = report(dir, &with(&["--flush"]), 0);
    assert_eq!((&done["changed"], &done["comparison"]["different"]), (&json!(true), &json!(0)));
    assert_eq!(done["comparison"]["keys"], done["keys_copied"]);
    assert_equal(&source, &target, &[0, 5], false);
    assert_eq!(target.run("PFCOUNT visitors"), "3");

    for line in ["DEL k0", "SET k1 other", "PERSIST k4", "SET new 1", "LSET big:list 3000 x"] {
        target.run(line);
    }
    assert_eq!(report(dir, &with(&["--flush"]), 0)["changed"], false);
    for from in ["dump.rdb", &source.url] {
        let found = report(dir, &["--from", from, "--to", &target.url, "--compare-only"], 1);
        let named = found["comparison"]["differences"].as_array().unwrap().iter();
        let mut named: Vec<_> =
            named.map(|one| format!("{} {}", one["key"], one["kind"])).collect();
        named.sort();
        let expected =
            r#""big:list" "value","k0" "missing","k1" "value","k4" "expiry","new" "extra""#;
        assert_eq!(named.join(","), expected, "{from}");
    }
    report(dir, &with(&["--restart", "--merge", "--db", "5=0"]), 0);
    assert_eq!(target.run("MGET elsewhere new"), "5 1");
}

#[test]
fn following_survives_kills_and_a_cut_over_waits_for_the_writers() {
    let _machine = light();
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let (source, target) = (filled("redis-server", dir, &[]), Node::ready());
    let args = ["--from", &source.url, "--to", &target.url];
    let writer = start_writer(&source.address, KEYS);
    let mut importer = follower(dir, &args);
    for _ in 0..2 {
        caught_up(&mut importer, &source, &target.address);
        writer.advance(10);
        importer.kill();
        writer.advance(10);
        importer = follower(dir, &args);
    }
    caught_up(&mut importer, &source, &target.address);
    refused(dir, &args, 1, "another import is running");
    assert_eq!(source.run("CLIENT KILL TYPE replica"), "1");
    refused(dir, &["--cutover"], 6, "still being written to");
    let info = source.run("INFO stats");
    assert!(info.contains("sync_full:1\r") && info.contains("sync_partial_ok:3\r"), "{info}");
    let moves = "MOVE number 2,COPY scores scores DB 5,SWAPDB 2 3,RENAME mid:set renamed,\
                 SELECT 5,FLUSHDB,SET after flush";
    pipe(&source.address, moves.split(',').map(str::to_owned));
    source.client(0).call(&[
        "FUNCTION",
        "LOAD",
        &LIBRARY.replace("greet", "new").replace("hello", "hey"),
    ]);
    drop(writer);
    // The copy of this key expires while the importer is stopped, but the source renews it.
    pipe(&source.address, ["HSET renewed a 1".to_owned(), "PEXPIRE renewed 1500".to_owned()]);
    caught_up(&mut importer, &source, &target.address);
    signal("-STOP", importer.pid());
    pipe(&source.address, ["HSET renewed b 2".to_owned(), format!("PEXPIREAT renewed {FAR}")]);
    target.client(0).becomes(&["EXISTS", "renewed"], "0");
    signal("-CONT", importer.pid());

    cut_over(dir, &mut importer);
    assert_equal(&source, &target, &[0, 3, 5], false);
    assert_eq!(
        (target.client(2).call(&["DBSIZE"]), target.run("FCALL hey 0")),
        ("0".into(), "hi".into())
    );
    assert_eq!(report(dir, &["--cutover"], 0)["changed"], false);
    assert_eq!(report(dir, &[&args[..], &["--follow", "--flush"]].concat(), 0)["changed"], false);
}

#[test]
fn a_gap_in_the_stream_needs_consent_to_copy_again() {
    let _machine = light();
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let settings = ["--repl-backlog-size", "16kb", "--repl-diskless-sync", "no"];
    let (source, target) = (RedisServer::start("redis-server", dir, &settings), Node::ready());
    pipe(&source.address, (0..20).map(mixed_key));
    let args = ["--from", &source.url, "--to", &target.url];
    let mut importer = follower(dir, &args);
    caught_up(&mut importer, &source, &target.address);
    importer.kill();
    source.client(0).becomes(&["CLIENT", "LIST", "TYPE", "replica"], "");
    source.run("DEL k0");
    pipe(&source.address, (0..200).map(|n| format!("SET filler {n:01000}")));
    refused(dir, &[&args[..], &["--follow"]].concat(), 1, "add --flush");
    assert_eq!(target.run("EXISTS k0"), "1");
    let mut importer = follower(dir, &[&args[..], &["--flush"]].concat());
    caught_up(&mut importer, &source, &target.address);
    assert_same((&mut source.client(0), &mut target.client(0)), "*", false);
}

#[test]
fn tls_and_passwords_work_and_no_password_is_shown() {
    let _machine = light();
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let path = |name: &str| dir.join(name).display().to_string();
    let (authority, certs) = (path("ca"), path("certs"));
    let issue = ["cert", "issue", "--authority", &authority, "--out", &certs, "--cluster", "1"];
    for args in [
        vec!["cert", "authority", "--out", &authority],
        [&issue[..], &["--role", "node", "--name", "n1"]].concat(),
        [&issue[..], &["--role", "client", "--name", "app"]].concat(),
    ] {
        let output = flotilla(&args);
        assert!(output.status.success(), "{}", output_text(&output));
    }
    let [ca, cert, key, own_cert, own_key] =
        ["ca.pem", "node-n1.pem", "node-n1.key", "client-app.pem", "client-app.key"]
            .map(|name| format!("{certs}/{name}"));
    let tls_port = free_ports(1).to_string();
    let files = ["--tls-cert-file", &cert, "--tls-key-file", &key, "--tls-ca-cert-file", &ca];
    let source =
        RedisServer::start("redis-server", dir, &[&files[..], &["--tls-port", &tls_port]].concat());
    pipe(&source.address, ["SET k v", "CONFIG SET requirepass s3cret/from"].map(str::to_owned));
    std::fs::write(path("password"), "\u{feff}s3cret-to\n").unwrap();
    let target = Node::with(&["--requirepass-file", &path("password")]).listening();

    let url = |password: &str| format!("rediss://{password}localhost:{tls_port}");
    let tls = ["--from-ca", &ca, "--from-cert", &own_cert, "--from-key", &own_key];
    let to = ["--to", &target.url, "--to-password-file", "password"];
    let (wrong, right, bare) = (url(":s3cret-wrong@"), url(":s3cret%2Ffrom@"), url(""));
    let nobody = format!("redis://:s3cret@127.0.0.1:{}", free_ports(1));
    let mut shown = String::new();
    for (from, tls, code, text) in [
        (&*wrong, &tls[..], 1, "refused the user name or the password"),
        (&*bare, &tls[..], 1, "NOAUTH"),
        (&*bare, &tls[..], 1, "--from-password-file"),
        (&*right, &[][..], 1, "certificate"),
        (&*url(":s3cret/from@"), &tls[..], 2, "percent-encoded"),
        ("user:s3cret@localhost", &[][..], 2, "--from"),
        (&*nobody, &[][..], 3, "the source 127.0.0.1"),
        (&*right, &tls[..], 0, "equal: compared 1 keys"),
    ] {
        shown += &refused(dir, &[&["--from", from], tls, &to].concat(), code, text);
    }
    let again = [&["--from", &bare, "--to", &target.url, "--compare-only"], &tls[..]].concat();
    let variables =
        [("FLOTILLA_FROM_PASSWORD", "s3cret/from"), ("FLOTILLA_TO_PASSWORD", "s3cret-to")];
    let output = import_with(dir, &again, &variables);
    assert!(output.status.success(), "{}", output_text(&output));
    // This source takes the file's byte order mark as part of its password.
    let marked = ["AUTH s3cret/from", "CONFIG SET requirepass \u{feff}s3cret-to"];
    pipe(&source.address, marked.map(str::to_owned));
    let from_files = ["--from-password-file", "password", "--to-password-file", "password"];
    shown += &refused(dir, &[&again[..], &from_files].concat(), 0, "equal");
    shown += &std::fs::read_to_string(dir.join("flotilla-import/import.json")).unwrap();
    assert!(!shown.contains("s3cret"), "{shown}");
}

/// Copies hashes with field expiries from a file, and from the running server with later writes.
fn imports_from(program: &str, newer_commands: &[&str]) {
    let _machine = light();
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let (source, target) = (filled(cached(program), dir, &[]), Node::ready());
    let expire = |key, field| format!("HPEXPIREAT {key} {FAR} FIELDS 1 {field}");
    let fields = [("k5", "name"), ("mid:hash", "field-20"), ("big:hash", "field-20")];
    pipe(&source.address, fields.map(|(key, field)| expire(key, field)));
    source.run("SAVE");
    let skipping = ["--from", "dump.rdb", "--to", &target.url, "--db", "5", "--dry-run"];
    assert_eq!(report(dir, &skipping, 0)["databases"], json!({"5": 1}));
    report(dir, &["--from", "dump.rdb", "--to", &target.url], 0);
    assert_equal(&source, &target, &[0, 5], true);
    assert_eq!(target.run("HPEXPIRETIME big:hash FIELDS 2 field-20 field-21"), format!("{FAR} -1"));

    let writer = start_writer(&source.address, KEYS);
    let mut importer = follower(dir, &["--from", &source.url, "--to", &target.url, "--flush"]);
    caught_up(&mut importer, &source, &target.address);
    pipe(&source.address, [expire("k15", "city"), "HPEXPIRE k25 1 FIELDS 1 city".to_owned()]);
    pipe(&source.address, newer_commands.iter().map(|line| (*line).to_owned()));
    writer.advance(10);
    drop(writer);
    cut_over(dir, &mut importer);
    assert_equal(&source, &target, &[0, 5], true);
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn redis_8_is_imported() {
    let newer = ["MSETEX 2 x 1 y 2 EX 90000", "XACKDEL events mailers IDS 1 2-1"];
    imports_from("redis8/bin/redis-server", &newer);
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn valkey_is_imported() {
    imports_from("valkey/bin/valkey-server", &["MSETEX 2 x 1 y 2 EX 90000"]);
}

fn stored(dir: &Path) -> Json {
    let text = std::fs::read(dir.join("flotilla-import/import.json")).unwrap_or_default();
    serde_json::from_slice(&text).unwrap_or_default()
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_partitioned_cluster_loses_nodes_during_an_import_that_is_killed_too() {
    let _machine = busy();
    let temp = tempfile::tempdir().unwrap();
    let (dir, keys) = (temp.path(), size("FLOTILLA_IMPORT_FAILOVER_KEYS", 200_000));
    let source = filled("redis-server", dir, &[]);
    pipe(&source.address, (KEYS..keys).map(mixed_key).chain(["SELECT 5".into(), "FLUSHDB".into()]));
    let demo = Demo::start(&["--datacenters", "east"]);
    let nodes = demo.cluster("east")["nodes"].as_array().unwrap().clone();
    let address = |node: usize| nodes[node]["resp"].as_str().unwrap();
    let urls: Vec<String> = (0..3).map(|node| format!("redis://{}", address(node))).collect();
    let args = ["--from", &source.url, "--to", &urls[0], "--to", &urls[1], "--to", &urls[2]];
    let writer = start_writer(&source.address, keys);
    let mut importer = follower(dir, &args);
    eventually("some keys are copied", || {
        let copied = stored(dir)["phase"]["copying"]["keys"].as_u64().unwrap_or(0);
        (copied > 0).then_some(()).ok_or_else(|| importer.output())
    });
    importer.kill();
    let mut importer = follower(dir, &args);
    for (node, process) in nodes.iter().enumerate() {
        let name = process["name"].as_str().unwrap();
        writer.advance(10);
        demo.ctl(&["kill", name]);
        caught_up(&mut importer, &source, address((node + 1) % 3));
        demo.ctl(&["restart", name]);
        demo.does(&["status", "--wait"]);
    }
    drop(writer);
    let report = cut_over(dir, &mut importer);
    assert!((1..keys as u64).contains(&report["keys_copied"].as_u64().unwrap()), "{report}");
    assert!(source.run("INFO stats").contains("sync_full:1\r"));
    for pattern in ["big:*", "w:*", "k*77?"] {
        assert_same((&mut source.client(0), &mut client(address(0), 0)), pattern, false);
    }
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn consumer_groups_are_imported_into_a_synced_namespace() {
    let _machine = light();
    let temp = tempfile::tempdir().unwrap();
    let (dir, demo) = (temp.path(), Demo::start_colocated(&["--datacenters", "east,west"]));
    let source = filled("redis-server", dir, &[]);
    let url = format!("redis://{}", demo.cluster("east")["nodes"][0]["resp"].as_str().unwrap());
    let args = ["--from", &source.url, "--to", &url];
    report(dir, &args, 0);
    demo.verify_equal();
    assert_same((&mut source.client(0), &mut demo.redis("west", 0)), "*", false);
}

/// The seconds that `redis-cli --pipe` takes to create the mixed keys in a new node.
fn seconds_of_pipe(dir: &Path, keys: usize) -> f64 {
    let (target, path) = (Node::ready(), dir.join("commands"));
    target.client(0).becomes(&["DEL", "ready"], "0");
    std::fs::write(&path, encode((0..keys).map(mixed_key))).unwrap();
    let (mut command, started) = (Command::new("redis-cli"), Instant::now());
    command.args(["-u", &target.url, "--pipe"]).stdin(std::fs::File::open(path).unwrap());
    let output = command.output().unwrap();
    assert!(
        output_text(&output).contains(&format!("errors: 0, replies: {keys}")),
        "{}",
        output_text(&output)
    );
    started.elapsed().as_secs_f64()
}

fn peak_memory(process: &Process) -> String {
    let status = std::fs::read_to_string(format!("/proc/{}/status", process.pid())).unwrap();
    status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap().trim().to_owned()
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_million_mixed_keys_from_a_redis_under_writes_end_equal() {
    let _machine = alone();
    let temp = tempfile::tempdir().unwrap();
    let (dir, keys) = (temp.path(), size("FLOTILLA_IMPORT_KEYS", 1_000_000));
    let piped = keys as f64 / seconds_of_pipe(dir, keys);
    let (source, target) = (filled("redis-server", dir, &[]), Node::ready());
    pipe(&source.address, (KEYS..keys).map(mixed_key));
    let writer = start_writer(&source.address, keys);
    let mut importer = follower(dir, &["--from", &source.url, "--to", &target.url]);
    caught_up(&mut importer, &source, &target.address);
    writer.advance(10);
    drop(writer);
    let (memory, started) = (peak_memory(&importer), Instant::now());
    let report = cut_over(dir, &mut importer);
    let number = |name: &str| report[name].as_f64().unwrap();
    println!(
        "import: {:.0} keys/s; redis-cli --pipe: {piped:.0} keys/s; {} writes followed; cut-over \
         with comparison: {:.1?}; peak memory before it: {memory}",
        number("keys_copied") / number("copy_seconds"),
        number("writes_followed"),
        started.elapsed(),
    );
    assert!(number("writes_followed") > 0.0);
    let in_source: u64 = source.run("DBSIZE").parse().unwrap();
    assert_eq!(report["comparison"]["keys"], in_source + 1, "database 5 has one more");
    for pattern in ["big:*", "w:*", "k*777?"] {
        assert_same((&mut source.client(0), &mut target.client(0)), pattern, false);
    }
}
