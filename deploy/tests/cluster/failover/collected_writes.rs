//! Cut-off writes, and later changes of their keys, whose tombstones were collected.

use super::cut_off::{apply, skipped};
use crate::harness::{Demo, Redis, eventually, light, run};
use std::path::PathBuf;

const DATA: &str = "SET session s; SADD admins ann bob; RPUSH {jobs}todo one two; \
    SET account 5 EX 9000; HSETEX cart EX 9000 FIELDS 2 a 1 b 2; SET kept v";
const REMOVALS: &str = "DEL session; SREM admins bob; LMOVE {jobs}todo {jobs}done LEFT RIGHT; \
    PERSIST account; HPERSIST cart FIELDS 1 a; HDEL cart b";
const READS: &str = "EXISTS session; SMEMBERS admins; LRANGE {jobs}todo 0 -1; \
    LRANGE {jobs}done 0 -1; TTL account; HTTL cart FIELDS 2 a b; GET kept";

/// Makes the removals, and returns what clients read afterwards.
fn remove(demo: &Demo, west: &mut Redis) -> String {
    assert_eq!(run(west, REMOVALS), "1; 1; one; 1; 1; 1");
    demo.has_collected("west");
    run(west, READS)
}

/// Recovers, and returns the file that the command or west's PD has saved.
fn recover(demo: &Demo) -> PathBuf {
    let out = demo.file("saved.jsonl");
    demo.does(&["recover", "--yes", "--timeout", "240s", "--out", out.to_str().unwrap()]);
    if out.exists() { out } else { demo.file("demo/data/west-pd/cut-off/cut-off-west.jsonl") }
}

fn ends_with(demo: Demo, reads: &str, expected: &str) {
    for region in ["east", "west"] {
        assert_eq!(run(&mut demo.redis(region, 0), reads), expected, "{region}");
    }
    demo.verify_equal();
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn the_removals_of_a_home_that_was_alone_are_saved_and_applied() {
    let _machine = light();
    let demo = Demo::start(&["--witness", "--rtt", "10ms", "--nodes", "1", "--partitions", "2"]);
    demo.moves_home(&["namespace", "home", "default", "east", "--auto", "--wait-regions", "1"]);
    let mut east = demo.redis("east", 0);
    east.becomes(&["SET", "kept", "v"], "OK");
    run(&mut east, DATA);
    demo.wait_healthy();
    demo.ctl(&["kill", "east"]);
    let mut west = eventually("west takes over", || {
        let mut west = demo.redis("west", 0);
        west.try_call(&["SET", "kept", "v"]).map(|_| west)
    });
    let told = remove(&demo, &mut west);
    demo.ctl(&["kill", "west"]);
    demo.ctl(&["restart", "east"]);
    demo.status_says("flotilla failover --to east");
    demo.moves_home(&["failover", "--to", "east"]);
    demo.ctl(&["restart", "west"]);
    demo.status_says("`west` was cut off");
    let result = apply(&demo, &recover(&demo), &[], 0);
    assert_eq!(
        [&result["applied"], &result["deleted"], &result["unchecked"]],
        [6, 1, 0],
        "{result}"
    );
    ends_with(demo, READS, &told);
}

/// West is the home of `default`, and both regions have the data.
fn home_in_west() -> (Demo, Redis) {
    let demo = Demo::start(&["--rtt", "10ms", "--nodes", "1", "--partitions", "2"]);
    demo.moves_home(&["namespace", "home", "default", "west"]);
    let mut west = demo.redis("west", 0);
    west.becomes(&["SET", "kept", "v"], "OK");
    run(&mut west, DATA);
    west.becomes(&["WAITDC", "1", "1000"], "1");
    demo.wait_healthy();
    (demo, west)
}

#[test]
fn the_removals_behind_a_fence_are_saved_although_an_interrupted_failback_has_lifted_it() {
    let _machine = light();
    let (demo, mut west) = home_in_west();
    demo.ctl(&["isolate", "east"]);
    demo.does(&["link", "fence", "east", "--cluster", "west"]);
    let told = remove(&demo, &mut west);
    demo.does_when_possible(&["failover", "--to", "east", "--force", "--fence", "west"]);
    demo.does(&["link", "return", "east", "--cluster", "west"]);
    demo.ctl(&["heal"]);
    demo.status_says("`flotilla failback --to west`");
    let saved = demo.file("saved.jsonl");
    demo.does(&["failback", "--to", "west", "--out", saved.to_str().unwrap()]);
    apply(&demo, &saved, &[], 0);
    ends_with(demo, READS, &told);
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn the_removals_that_a_restored_survivor_has_lost_are_named_but_not_applied() {
    let _machine = light();
    let (demo, _) = home_in_west();
    demo.moves_home(&["switchover", "--to", "east"]);
    demo.copy_west();
    demo.restart_west();
    let mut east = demo.redis("east", 0);
    east.becomes(&["DEL", "absent"], "0");
    assert_eq!(run(&mut east, REMOVALS), "1; 1; one; 1; 1; 1");
    demo.tombstones_are_collected();
    demo.ctl(&["kill", "east"]);
    demo.restore_west();
    demo.restart_west();
    demo.moves_home(&["failover", "--to", "west", "--force"]);
    demo.ctl(&["restart", "east"]);
    demo.status_says("failback --to east");
    let named = skipped(&apply(&demo, &recover(&demo), &[], 8));
    for key in ["session", "admins", "{jobs}todo", "account", "cart"] {
        assert!(named.contains(&format!("{key} ambiguous")), "{named}");
    }
    ends_with(demo, "EXISTS session; LLEN {jobs}todo; LLEN {jobs}done", "1; 2; 0");
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn collected_deletes_in_the_new_home_stand_and_a_passed_expiry_is_reported() {
    let _machine = light();
    let (demo, mut west) = home_in_west();
    demo.ctl(&["cut", "west", "east"]);
    let replies = run(&mut west, "SET session newer; SET lock mine; PEXPIRE kept 1; SET new v");
    assert_eq!(replies, "OK; OK; 1; OK");
    demo.ctl(&["kill", "west"]);
    demo.ctl(&["heal"]);
    demo.moves_home(&["failover", "--to", "east", "--force"]);
    let mut east = demo.redis("east", 0);
    east.becomes(&["DEL", "session"], "1");
    demo.has_collected("east");
    demo.ctl(&["restart", "west"]);
    demo.status_says("failback --to west");
    let file = recover(&demo);
    east.reconnect();
    assert_eq!(run(&mut east, "SET lock other; DEL lock"), "OK; 1");
    demo.tombstones_are_collected();

    let result = apply(&demo, &file, &["--independent"], 8);
    assert_eq!(skipped(&result), "kept expired, lock changed, session changed");
    let mut all = result["skipped"].as_array().unwrap().iter();
    let kept = all.find(|it| it["key"] == "kept").unwrap();
    assert!(
        kept["exists"] == true && kept["detail"].to_string().contains("still exists"),
        "{kept}"
    );
    assert_eq!(run(&mut east, "TTL kept"), "-1");
    let result = apply(&demo, &file, &["--independent", "--delete-expired"], 8);
    assert_eq!(skipped(&result), "lock changed, session changed");
    ends_with(demo, "EXISTS kept lock session; GET new", "0; v");
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_file_that_was_saved_against_a_region_that_was_cut_off_brings_back_no_deleted_key() {
    let _machine = light();
    let demo =
        Demo::start(&["--datacenters", "east,west,north", "--nodes", "1", "--partitions", "1"]);
    let does = |line: &str| demo.does_when_possible(&Vec::from_iter(line.split(' ')));
    let fail_back = |region: &str, file: &str| {
        does(&format!("failback --to {region} --keep-homes --out {}", demo.file(file).display()))
    };
    does("namespace home default west");
    demo.wait_healthy();
    demo.ctl(&["isolate", "east"]);
    // East then never hears that north has become the home.
    does("link fence east --cluster north");
    let mut west = demo.redis("west", 0);
    west.becomes(&["SET", "session", "s"], "OK");
    assert_eq!(run(&mut west, "RPUSH jobs one"), "1");
    demo.redis("north", 0).becomes(&["EXISTS", "session", "jobs"], "2");
    demo.ctl(&["kill", "west"]);
    does("failover --to north --force");
    demo.redis("north", 0).becomes(&["DEL", "session", "jobs"], "2");
    demo.has_collected("north");
    demo.ctl(&["kill", "north"]);
    does("failover --to east --force --fence west --fence north");
    demo.ctl(&["heal"]);
    demo.ctl(&["restart", "west"]);
    demo.status_says("`flotilla failback --to west`");
    fail_back("west", "stale.jsonl");

    demo.ctl(&["restart", "north"]);
    demo.status_says("`flotilla link fence west --cluster east`");
    does("link fence west --cluster east");
    fail_back("east", "east.jsonl");
    fail_back("west", "west.jsonl");
    demo.wait_healthy();
    let stale = demo.file("stale.jsonl");
    for home in ["north", "east"] {
        does(&format!("switchover --to {home}"));
        let result = apply(&demo, &stale, &["--merge"], 8);
        assert_eq!(skipped(&result), "jobs unverifiable, session unverifiable", "{home}");
    }
    // The manual's way to apply one key anyway.
    let text = std::fs::read_to_string(&stale).unwrap();
    let line = text.lines().find(|line| line.contains("jobs")).unwrap();
    let mut record: serde_json::Value = serde_json::from_str(line).unwrap();
    record.as_object_mut().unwrap().remove("survivor").unwrap();
    std::fs::write(&stale, record.to_string()).unwrap();
    apply(&demo, &stale, &[], 0);
    ends_with(demo, "EXISTS session; LRANGE jobs 0 -1", "0; one");
}
