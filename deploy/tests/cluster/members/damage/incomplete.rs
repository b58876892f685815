//! A copy that a repair or a forced recovery has left incomplete never replaces a better one.

use super::{files, flip, missing, newest_log, used, value, write};
use crate::harness::{Demo, Process, busy, eventually, flotilla, light, output_text, refuses};
use std::path::Path;

const KEYS: usize = 2000;
const STRICT: &[&str] = &["--auto", "--wait-regions", "1", "--strict"];
const WAITING: &[&str] = &["--auto", "--wait-regions", "1"];

/// Two regions with the keys and a consumer group. With a `policy`, east is the home.
fn filled(policy: Option<&[&str]>) -> Demo {
    let demo = Demo::start(&["--nodes", "1", "--partitions", "1", "--witness"]);
    if let Some(policy) = policy {
        demo.moves_home(&[&["namespace", "home", "default", "east"], policy].concat());
    }
    let mut east = demo.redis("east", 0);
    write(&mut east, 0..KEYS);
    east.call(&["XGROUP", "CREATE", "jobs", "workers", "0", "MKSTREAM"]);
    east.call(&["XADD", "jobs", "*", "job", "1"]);
    demo.redis("west", 0).becomes(&["XLEN", "jobs"], "1");
    demo
}

fn has_all_keys(demo: &Demo, region: &str, node: usize) {
    let mut redis = demo.redis(region, node);
    eventually(&format!("{region} has all keys"), || match missing(&mut redis, 0..KEYS).len() {
        0 => Ok(()),
        count => Err(format!("{count} are missing: {}", output_text(&demo.tool(&["status"])))),
    });
}

fn becomes_healthy(demo: &Demo) {
    eventually("the status has no problem", || {
        let status = demo.tool(&["status"]);
        status.status.success().then_some(()).ok_or_else(|| output_text(&status))
    });
}

/// Kills a region's node and damages a block of its rows, and an old log entry that could replace it.
fn damage(demo: &Demo, region: &str) {
    demo.does(&["namespace", "snapshot", "default", "--cluster", region]);
    demo.ctl(&["kill", &format!("{region}-n1")]);
    let dir = Path::new(&demo.state).with_file_name(format!("demo/data/{region}-n1"));
    // RocksDB compacts the flushed file at once. The kill can leave both the input and the output,
    // and only one of them is in use.
    let tables = files(&dir.join("data"), ".sst");
    let offset = tables.iter().map(|table| used(table)).max().unwrap() / 3;
    for table in tables.iter().filter(|table| used(table) > offset) {
        flip(table, offset, 3);
    }
    let (log, first) = (newest_log(&dir), value(0));
    let bytes = std::fs::read(&log).unwrap();
    let at = bytes.windows(first.len()).position(|found| found == first.as_bytes()).unwrap();
    flip(&log, at as u64, 0);
}

fn repair(demo: &Demo, region: &str) {
    let config = demo.config(&format!("{region}-n1"));
    let output = flotilla(&["node", "repair", "--yes", "--config", config.to_str().unwrap()]);
    let text = output_text(&output);
    assert!(output.status.success() && text.contains("drops all keys in"), "{text}");
    assert!(text.contains("until another region has refilled them"), "{text}");
}

/// Starts a region's node. The demo would wait for the links, which cannot work in these states.
fn start(demo: &Demo, region: &str) -> Process {
    let config = demo.config(&format!("{region}-n1"));
    let log = Path::new(&demo.state).with_file_name(format!("{region}-n1.log"));
    Process::start(&["node", "--config", config.to_str().unwrap()], &log)
}

fn drop_rows(demo: &Demo, region: &str) -> Process {
    damage(demo, region);
    repair(demo, region);
    start(demo, region)
}

fn recreate_west(demo: &Demo) {
    let recover = ["member", "force-recover", "west-n1", "--recreate-empty", "--cluster", "west"];
    eventually("the node counts as lost", || {
        let plan = demo.tool(&[&recover[..], &["--dry-run"]].concat());
        plan.status.success().then_some(()).ok_or_else(|| output_text(&plan))
    });
    demo.does(&[&recover[..], &["--yes"]].concat());
}

fn fail_back(demo: &Demo, region: &str) -> std::process::Output {
    let out = Path::new(&demo.state).with_file_name("cut-off.jsonl");
    let out = out.to_str().unwrap();
    demo.tool(&["failback", "--to", region, "--keep-homes", "--out", out, "--timeout", "80s"])
}

#[test]
fn a_repaired_standby_wins_no_takeover_and_refills_itself() {
    let _machine = busy();
    let demo = filled(Some(STRICT));
    let token = demo.redis("east", 0).call(&["FLOTILLA", "TOKEN"]);
    let after = ["FLOTILLA", "AFTER", &token, "200"];
    demo.redis("west", 0).becomes(&after, "OK");
    damage(&demo, "west");
    repair(&demo, "west");
    demo.ctl(&["pause", "east"]);
    let _west = start(&demo, "west");
    let status = demo.status_says("all data of the home, or has lost some");
    assert!(!status.contains("failover --to west"), "{status}");
    assert!(!missing(&mut demo.redis("west", 0), 0..KEYS).is_empty());
    refuses(&mut demo.redis("west", 0), &after, "TIMEOUT");
    demo.ctl(&["resume", "east"]);
    demo.redis("west", 0).becomes(&after, "OK");
    assert!(missing(&mut demo.redis("west", 0), 0..KEYS).is_empty());
    demo.is_protected("east");
    demo.verify_equal();
    demo.stop();
}

#[test]
fn a_home_that_was_created_again_gives_way_to_the_last_whole_copy() {
    let _machine = busy();
    let demo = filled(Some(STRICT));
    demo.ctl(&["add-node", "west"]);
    demo.is_protected("east");
    demo.ctl(&["kill", "east"]);
    demo.status_says("the home `west` is strict");
    demo.ctl(&["kill", "west-n1"]);
    demo.ctl(&["restart", "east"]);
    recreate_west(&demo);
    demo.status_says("cannot rejoin as a standby by itself: `west` has an incomplete copy");
    demo.status_says("To go on from the last whole copy, run `flotilla failover --to east`");
    demo.does(&["failover", "--to", "east"]);
    demo.status_says("Run `flotilla failback --to west`");
    let failback = fail_back(&demo, "west");
    assert!(failback.status.success(), "{}", output_text(&failback));
    demo.redis("east", 0).becomes(&["SET", "open", "now"], "OK");
    for (region, node) in [("east", 0), ("west", 1)] {
        has_all_keys(&demo, region, node);
        assert!(demo.redis(region, node).call(&["XINFO", "GROUPS", "jobs"]).contains("workers"));
    }
    demo.stop();
}

#[test]
fn the_crisis_names_a_damaged_node_and_its_repair() {
    let _machine = light();
    let demo = filled(Some(WAITING));
    damage(&demo, "east");
    let mut damaged = start(&demo, "east");
    demo.redis("west", 0).becomes(&["SET", "open", "now"], "OK");
    let status = demo.status_says("The storage of node `east-n1` in `east` is damaged: stop it");
    assert!(!status.contains("Bring `east` back"), "{status}");
    damaged.terminate();
    repair(&demo, "east");
    let _east = start(&demo, "east");
    demo.is_protected("west");
    has_all_keys(&demo, "east", 0);
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_repaired_home_accepts_no_write_or_token_until_its_standby_has_refilled_it() {
    let _machine = light();
    let demo = filled(Some(&[]));
    let token = demo.redis("east", 0).call(&["FLOTILLA", "TOKEN"]);
    let after = ["FLOTILLA", "AFTER", &token, "200"];
    demo.ctl(&["cut", "east", "west"]);
    let _east = drop_rows(&demo, "east");
    demo.status_says("the home `east` has an incomplete copy");
    refuses(&mut demo.redis("east", 0), &after, "TIMEOUT");
    let refusal = demo.redis("east", 0).try_call(&["SET", "early", "1"]).unwrap_err();
    assert!(refusal.starts_with("TRYAGAIN"), "{refusal}");
    demo.ctl(&["heal"]);
    demo.redis("east", 0).becomes(&after, "OK");
    assert_eq!(missing(&mut demo.redis("east", 0), 0..KEYS), [0; 0]);
    demo.redis("east", 0).becomes(&["SET", "open", "now"], "OK");
    becomes_healthy(&demo);
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_rejoin_without_a_home_does_not_take_lost_keys_for_deleted_ones() {
    let _machine = light();
    let demo = filled(None);
    let token = demo.redis("east", 0).call(&["FLOTILLA", "TOKEN"]);
    let after = ["FLOTILLA", "AFTER", &token, "200"];
    demo.redis("west", 0).becomes(&after, "OK");
    demo.ctl(&["cut", "east", "west"]);
    demo.does(&["link", "fence", "east", "--cluster", "west"]);
    let _west = drop_rows(&demo, "west");
    demo.status_says("here is incomplete");
    refuses(&mut demo.redis("west", 0), &after, "TIMEOUT");
    demo.ctl(&["heal"]);
    demo.status_says("Run `flotilla link rejoin east`");
    demo.does(&["link", "rejoin", "east"]);
    has_all_keys(&demo, "east", 0);
    has_all_keys(&demo, "west", 0);
    demo.redis("west", 0).becomes(&after, "OK");
    becomes_healthy(&demo);
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_standby_that_was_created_again_refills_itself() {
    let _machine = light();
    let demo = filled(Some(WAITING));
    demo.ctl(&["add-node", "west"]);
    demo.ctl(&["kill", "west-n1"]);
    recreate_west(&demo);
    has_all_keys(&demo, "west", 1);
    demo.is_protected("east");
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn only_an_operator_chooses_between_an_incomplete_home_and_an_older_copy() {
    let _machine = light();
    let demo = filled(Some(WAITING));
    demo.ctl(&["kill", "east"]);
    demo.redis("west", 0).becomes(&["SET", "later", "1"], "OK");
    let _west = drop_rows(&demo, "west");
    demo.status_says("the home `west` has an incomplete copy. Bring `east` back");
    demo.ctl(&["restart", "east"]);
    demo.status_says("No copy has everything");
    let failback = output_text(&fail_back(&demo, "east"));
    assert!(failback.contains("`east` may have the last copy"), "{failback}");
    for region in ["east", "west"] {
        let refused = demo.tool(&["failover", "--to", region]);
        assert!(
            !refused.status.success() && output_text(&refused).contains("--force"),
            "{refused:?}"
        );
    }

    let backup = Path::new(&demo.state).with_file_name("older");
    let backup = backup.to_str().unwrap();
    demo.does(&["backup", "--cluster", "east", "--out", backup, "--allow-incomplete"]);
    demo.does(&["failover", "--to", "west", "--force"]);
    let restore = ["restore", "--cluster", "west", "--from", backup, "--namespace", "default"];
    demo.does(&[&restore[..], &["--in-place", "--only-missing"]].concat());
    has_all_keys(&demo, "west", 0);
    demo.is_protected("west");
    has_all_keys(&demo, "east", 0);
    assert_eq!(demo.redis("east", 0).call(&["GET", "later"]), "1");
    demo.stop();
}
