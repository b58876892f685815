//! Imports and exports while the home of the namespace moves.

use super::parts::{assert_same, caught_up, follower, pipe, refused, report, stops};
use crate::harness::{Demo, RedisServer, Server, busy, eventually};
use serde_json::{Value as Json, json};

fn automatic_demo() -> (Demo, [String; 2]) {
    let demo = Demo::start_with_sentinel(&["--witness", "--nodes", "1", "--partitions", "1"]);
    demo.automate(&[]);
    let address = |name| demo.address(name, 0, "resp");
    let addresses = ["east", "west"].map(address);
    (demo, addresses)
}

/// Changes 200 keys and deletes one, while nothing that east acknowledges reaches west.
fn write_unshipped(demo: &Demo, source: &RedisServer) {
    demo.ctl(&["cut", "east", "west"]);
    pipe(&source.address, (0..200).map(|n| format!("SET k{n} new")));
    source.run("DEL gone");
}

fn lose_east(demo: &Demo) {
    demo.ctl(&["kill", "east"]);
    demo.redis("west", 0).becomes(&["DEL", "none"], "0");
    demo.ctl(&["heal"]);
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn writes_that_were_cut_off_are_copied_again_after_a_failback() {
    let _machine = busy();
    let temp = tempfile::tempdir().unwrap();
    let (dir, (demo, [east, west])) = (temp.path(), automatic_demo());
    let (source, to) = (RedisServer::start("redis-server", dir, &[]), format!("redis://{east}"));
    source.run("MSET k0 old gone 1");
    let args = ["--from", &source.url, "--to", &to, "--no-compare"];
    let mut importer = follower(dir, &args);
    caught_up(&mut importer, &source, &west);
    let out = dir.join("export").display().to_string();
    let export = ["export", "--cluster", "east", "--format", "jsonl", "--out", &out, "--json"];
    demo.does(&export);
    write_unshipped(&demo, &source);
    caught_up(&mut importer, &source, &east);
    let info = source.run("INFO replication");
    let offset = info.lines().find_map(|line| line.strip_prefix("master_repl_offset:"));
    let offset: u64 = offset.unwrap().trim().parse().unwrap();
    eventually("the importer has stored that offset", || {
        let now = report(dir, &["--cutover", "--dry-run"], 0);
        if now["source_offsets"][0].as_u64() >= Some(offset) {
            Ok(())
        } else {
            Err(now.to_string())
        }
    });
    importer.kill();
    lose_east(&demo);
    demo.ctl(&["restart", "east"]);
    demo.is_protected("west");
    demo.moves_home(&["failback"]);
    demo.redis("east", 0).becomes(&["MGET", "k0", "gone"], "old 1");

    let mut importer = follower(dir, &args);
    // The first mark can be copied with the lost keys, and ahead of some. The second follows them.
    caught_up(&mut importer, &source, &east);
    caught_up(&mut importer, &source, &east);
    assert_same((&mut source.client(0), &mut demo.redis("east", 0)), "*", false);
    let exported: Json = serde_json::from_str(&demo.does_when_possible(&export)).unwrap();
    assert!(exported["history"]["incarnation"].as_u64() > Some(1), "{exported}");
    // The old home names the new one.
    demo.moves_home(&["switchover", "--to", "west"]);
    caught_up(&mut importer, &source, &west);
    assert_eq!(report(dir, &["--cutover"], 0)["unconfirmed"], Json::Null);
    stops(&mut importer, 0, "cut-off file");
    assert_same((&mut source.client(0), &mut demo.redis("east", 0)), "*", false);
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn an_import_continues_in_the_new_home_and_says_that_it_has_no_standby() {
    let _machine = busy();
    let temp = tempfile::tempdir().unwrap();
    let (dir, (demo, [east, west])) = (temp.path(), automatic_demo());
    let source = RedisServer::start("redis-server", dir, &[]);
    let [to_east, to_west] = [&east, &west].map(|address| format!("redis://{address}"));
    source.run("MSET k0 old gone 1");
    demo.redis("east", 0).becomes(&["SET", "own", "1"], "OK");
    let from = ["--from", &source.url, "--merge", "--no-compare"];
    let mut importer = follower(dir, &[&from[..], &["--to", &to_east]].concat());
    caught_up(&mut importer, &source, &west);
    importer.kill();
    demo.moves_home(&["switchover", "--to", "west"]);
    let mut importer = follower(dir, &[&from[..], &["--to", &to_west]].concat());
    caught_up(&mut importer, &source, &west);
    importer.kill();
    demo.moves_home(&["switchover", "--to", "east"]);
    demo.is_protected("east");

    let mut importer = follower(dir, &[&from[..], &["--to", &to_west, "--to", &to_east]].concat());
    caught_up(&mut importer, &source, &west);
    write_unshipped(&demo, &source);
    caught_up(&mut importer, &source, &east);
    lose_east(&demo);
    caught_up(&mut importer, &source, &west);
    assert_eq!(report(dir, &["--cutover"], 0)["unconfirmed"], json!([0]));
    stops(&mut importer, 0, "would not survive");
    assert_eq!(demo.redis("west", 0).call(&["DEL", "own"]), "1");
    assert_same((&mut source.client(0), &mut demo.redis("west", 0)), "*", false);
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_user_who_may_not_use_tokens_imports_with_a_warning_and_can_repeat_that() {
    let _machine = busy();
    let temp = tempfile::tempdir().unwrap();
    let (dir, (demo, [east, _])) = (temp.path(), automatic_demo());
    let source = RedisServer::start("redis-server", dir, &[]);
    source.run("SET k v");
    source.run("SAVE");
    let user = ["ACL", "SETUSER", "app", "on", ">secret", "~*", "+@read", "+@write", "+info"];
    demo.redis("east", 0).becomes(&user, "OK");
    let to = format!("redis://app:secret@{east}");
    let args = ["--from", "dump.rdb", "--to", &to];
    refused(dir, &args, 0, "+flotilla|token");
    let repeated = report(dir, &args, 0);
    assert_eq!((&repeated["changed"], &repeated["unconfirmed"]), (&json!(false), &json!([0])));
}
