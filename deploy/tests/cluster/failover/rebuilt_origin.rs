//! A returning region has the only copy of writes whose origin was rebuilt empty.

use super::cut_off::apply;
use crate::harness::{Demo, Redis, light, run};

const WRITES: usize = 20;

/// East acknowledges writes that reach only north. Both go down, west takes over, and east loses
/// its disks. Returns the keys of those writes.
fn lose_east_and_north() -> (Demo, String) {
    let args = ["--datacenters", "east,west,north", "--nodes", "1", "--partitions", "2"];
    let demo = Demo::start(&[&args[..], &["--rtt", "10ms"]].concat());
    demo.moves_home(&["namespace", "home", "default", "east"]);
    let mut forwarding = Redis::new(&demo.address("north", 0, "forwarding"));
    forwarding.becomes_despite(&["SET", "deleted", "v"], "OK", &["format level"]);
    demo.redis("west", 0).becomes(&["GET", "deleted"], "v");
    demo.wait_healthy();
    demo.ctl(&["cut", "east", "west"]);
    let keys = Vec::from_iter((0..WRITES).map(|number| format!("order:{number}")));
    for key in &keys {
        assert_eq!(forwarding.call(&["SET", key, "paid"]), "OK");
    }
    let keys = keys.join(" ");
    assert_eq!(run(&mut demo.redis("north", 0), &format!("EXISTS {keys}")), WRITES.to_string());
    demo.ctl(&["kill", "east"]);
    demo.ctl(&["kill", "north"]);
    demo.ctl(&["heal"]);
    demo.status_says("failover --to west --fence east --fence north");
    demo.moves_home(&["failover", "--to", "west", "--fence", "east", "--fence", "north"]);
    demo.redis("west", 0).becomes(&["DEL", "deleted"], "1");
    for dir in std::fs::read_dir(demo.file("demo/data")).unwrap().flatten() {
        if dir.file_name().to_string_lossy().starts_with("east-") {
            std::fs::remove_dir_all(dir.path()).unwrap();
        }
    }
    (demo, keys)
}

/// Recovers, and applies the files. They must have those writes, and no other.
fn recover_and_apply(demo: Demo, keys: &str) {
    let out = demo.file("saved.jsonl");
    let words = ["recover", "--yes", "--json", "--timeout", "240s", "--out", out.to_str().unwrap()];
    let report: serde_json::Value = serde_json::from_str(&demo.does(&words)).unwrap();
    let files = report["saved"].as_array().unwrap().iter();
    let applied = files.map(|it| apply(&demo, it["file"].as_str().unwrap().as_ref(), &[], 0));
    let applied: u64 = applied.map(|result| result["applied"].as_u64().unwrap()).sum();
    assert_eq!(applied, WRITES as u64, "{report}");
    for region in ["east", "west", "north"] {
        let found = run(&mut demo.redis(region, 0), &format!("MGET {keys}; DBSIZE"));
        assert_eq!(found, format!("{}; {WRITES}", ["paid"; WRITES].join(" ")), "{region}");
    }
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn writes_are_saved_although_their_origin_has_returned_empty() {
    let _machine = light();
    let (demo, keys) = lose_east_and_north();
    demo.ctl(&["restart", "east"]);
    demo.ctl(&["restart", "north"]);
    demo.status_says("Run `flotilla failback --to east");
    recover_and_apply(demo, &keys);
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn writes_are_saved_although_their_rebuilt_origin_is_the_home_again() {
    let _machine = light();
    let (demo, keys) = lose_east_and_north();
    demo.ctl(&["restart", "east"]);
    let out = demo.file("east.jsonl");
    demo.does_when_possible(&["failback", "--to", "east", "--out", out.to_str().unwrap()]);
    demo.redis("east", 0).becomes(&["DEL", "absent"], "0");
    demo.ctl(&["restart", "north"]);
    demo.status_says("Run `flotilla failback --to north");
    recover_and_apply(demo, &keys);
}
