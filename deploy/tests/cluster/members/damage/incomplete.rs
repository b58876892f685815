//! A copy that a repair or a forced recovery has left incomplete never replaces a better one.

use super::{files, flip, key, missing, newest_log, used, value, write};
use crate::harness::{
    Demo, Process, Redis, TAKEOVER, busy, ensure, eventually, flotilla, light, metric, output_text,
    refuses,
};
use std::ops::Range;
use std::path::Path;
use std::time::{Duration, Instant};

const KEYS: usize = 2000;
const LATER_KEYS: Range<usize> = KEYS..2 * KEYS;
/// A forwarded write waits 10 s for a home.
const OUTLASTS_FORWARDING: Duration = Duration::from_secs(30);
const THREE_REGIONS: &[&str] = &["--datacenters", "east,west,north"];
const REGIONS: [&str; 3] = ["east", "west", "north"];
const STRICT: &[&str] = &["--auto", "--wait-regions", "1", "--strict"];
const WAITING: &[&str] = &["--auto", "--wait-regions", "1"];

/// Two regions with the keys and a consumer group. With a `policy`, east is the home.
fn filled(policy: Option<&[&str]>) -> Demo {
    filled_with(&["--witness"], policy)
}

fn filled_with(flags: &[&str], policy: Option<&[&str]>) -> Demo {
    let demo = Demo::start(&[&["--nodes", "1", "--partitions", "1"], flags].concat());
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
    has_keys(demo, region, node, 0..KEYS);
}

fn has_keys(demo: &Demo, region: &str, node: usize, keys: Range<usize>) {
    let mut redis = demo.redis(region, node);
    eventually(&format!("{region} has all keys"), || {
        let lost = missing(&mut redis, keys.clone());
        let (Some(first), count) = (lost.first(), lost.len()) else { return Ok(()) };
        Err(format!("{count} are missing, first {first}: {}", output_text(&demo.tool(&["status"]))))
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
    damage_at(demo, region, 1);
}

/// The same for the block after this many thirds of the rows.
fn damage_at(demo: &Demo, region: &str, thirds: u64) {
    demo.does(&["namespace", "snapshot", "default", "--cluster", region]);
    demo.ctl(&["kill", &format!("{region}-n1")]);
    let dir = Path::new(&demo.state).with_file_name(format!("demo/data/{region}-n1"));
    // RocksDB compacts the flushed file at once. The kill can leave both the input and the output,
    // and only one of them is in use.
    let tables = files(&dir.join("data"), ".sst");
    let offset = tables.iter().map(|table| used(table)).max().unwrap() * thirds / 3;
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
#[ignore = "slow: run by make test-extra"]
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
#[ignore = "slow: run by make test-extra"]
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
fn a_write_that_is_forwarded_to_a_repaired_home_sees_the_refilled_keys() {
    let _machine = light();
    let demo = filled(Some(&[]));
    let mut west = Redis::with_timeout(&demo.address("west", 0, "forwarding"), OUTLASTS_FORWARDING);
    west.becomes(&["SET", "forwarded", "1"], "OK");
    demo.does(&["link", "pause", "east", "--cluster", "west"]);
    let _east = drop_rows(&demo, "east");
    demo.status_says("the home `east` has an incomplete copy");
    let lost = key(missing(&mut demo.redis("east", 0), 0..KEYS)[0]);
    let claim = ["SET", &lost, "second owner", "NX"];
    let refusal = west.try_call(&claim).expect_err("the home lacks the key");
    assert!(refusal.starts_with("TRYAGAIN"), "{refusal}");
    demo.does(&["link", "resume", "east", "--cluster", "west"]);
    assert_eq!(west.accepts(&claim, &[]), "nil");
    has_all_keys(&demo, "east", 0);
    becomes_healthy(&demo);
    demo.verify_equal();
    demo.stop();
}

/// The repaired standby may be the only one that has confirmed a write.
#[test]
#[ignore = "slow: run by make test-extra"]
fn of_two_standbys_neither_takes_over_while_one_has_lost_keys() {
    let _machine = busy();
    let demo = filled_with(THREE_REGIONS, Some(WAITING));
    has_all_keys(&demo, "north", 0);
    demo.is_protected("east");
    damage(&demo, "west");
    repair(&demo, "west");
    demo.ctl(&["kill", "east"]);
    let _west = start(&demo, "west");
    let (mut north, began) = (demo.redis("north", 0), Instant::now());
    while began.elapsed() < 3 * TAKEOVER {
        refuses(&mut north, &["SET", "later", "0"], "READONLY");
        std::thread::sleep(Duration::from_millis(100));
    }
    has_all_keys(&demo, "north", 0);
    demo.ctl(&["restart", "east"]);
    becomes_healthy(&demo);
    has_all_keys(&demo, "west", 0);
    demo.verify_equal();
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

/// Repairs different slots in east, which is the home, and in north.
fn repair_east_and_north(demo: &Demo) -> [Process; 2] {
    [("east", 1), ("north", 2)].map(|(region, thirds)| {
        damage_at(demo, region, thirds);
        repair(demo, region);
        start(demo, region)
    })
}

fn recovers_all_keys(demo: &Demo, west_node: usize) {
    demo.status_says("Run `flotilla link rejoin west`");
    demo.does(&["recover", "--yes", "--out", demo.file("cut-off.jsonl").to_str().unwrap()]);
    for (region, node) in [("east", 0), ("west", west_node), ("north", 0)] {
        has_all_keys(demo, region, node);
    }
    demo.verify_equal();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn two_incomplete_copies_are_refilled_once_an_empty_third_has_rejoined() {
    let _machine = light();
    let demo = filled_with(THREE_REGIONS, Some(&[]));
    has_all_keys(&demo, "north", 0);
    demo.ctl(&["add-node", "west"]);
    demo.ctl(&["kill", "west-n1"]);
    let _nodes = repair_east_and_north(&demo);
    recreate_west(&demo);
    demo.does_when_possible(&["member", "remove", "west-n1", "--cluster", "west"]);
    recovers_all_keys(&demo, 1);
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn two_incomplete_copies_refill_each_other_once_they_have_fenced_an_older_third() {
    let _machine = light();
    let demo = filled_with(THREE_REGIONS, Some(&[]));
    has_all_keys(&demo, "north", 0);
    demo.copy_west();
    demo.restart_west();
    write(&mut demo.redis("east", 0), LATER_KEYS);
    has_keys(&demo, "west", 0, LATER_KEYS);
    demo.verify_equal();
    demo.restore_west();
    let _nodes = repair_east_and_north(&demo);
    demo.ctl(&["restart", "west"]);
    for region in ["east", "north"] {
        demo.status_says(&format!("Run `flotilla link fence west --cluster {region}`"));
        demo.does(&["link", "fence", "west", "--cluster", region]);
    }
    has_keys(&demo, "east", 0, 0..LATER_KEYS.end);
    recovers_all_keys(&demo, 0);
    demo.stop();
}

/// Three regions, of which east is isolated, and north never got its later keys.
fn with_north_lagging(policy: Option<&[&str]>) -> Demo {
    let demo = filled_with(THREE_REGIONS, policy);
    has_all_keys(&demo, "north", 0);
    demo.ctl(&["cut", "east", "north"]);
    write(&mut demo.redis("east", 0), LATER_KEYS);
    has_keys(&demo, "west", 0, LATER_KEYS);
    demo.ctl(&["isolate", "east"]);
    demo
}

/// The same after north has refilled west, so that only east has all of the later keys.
fn refilled_by_a_lagging_peer(policy: Option<&[&str]>) -> (Demo, Process) {
    let demo = with_north_lagging(policy);
    let west = drop_rows(&demo, "west");
    has_all_keys(&demo, "west", 0);
    assert!(!missing(&mut demo.redis("west", 0), LATER_KEYS).is_empty());
    (demo, west)
}

#[test]
fn a_fenced_region_brings_back_the_writes_that_no_peer_could_refill() {
    let _machine = light();
    let (demo, _west) = refilled_by_a_lagging_peer(None);
    for region in ["west", "north"] {
        demo.does(&["link", "fence", "east", "--cluster", region]);
    }
    eventually("north has reconciled with west", || {
        let count = missing(&mut demo.redis("north", 0), LATER_KEYS).len();
        (count < LATER_KEYS.len() / 2).then_some(()).ok_or(format!("{count} are missing"))
    });
    demo.ctl(&["heal"]);
    demo.does(&["link", "rejoin", "east"]);
    for region in ["east", "west", "north"] {
        has_keys(&demo, region, 0, 0..LATER_KEYS.end);
    }
    demo.stop();
}

#[test]
fn the_last_copy_brings_back_no_key_whose_delete_a_survivor_had() {
    let _machine = light();
    let demo = with_north_lagging(None);
    let (deleted, mut west) = (Vec::from_iter(LATER_KEYS.step_by(2)), demo.redis("west", 0));
    let keys = Vec::from_iter(deleted.iter().map(|number| key(*number)));
    west.call(&Vec::from_iter(["DEL"].into_iter().chain(keys.iter().map(String::as_str))));
    west.call(&["SET", "after-the-deletes", "v"]);
    demo.redis("north", 0).becomes(&["GET", "after-the-deletes"], "v");
    let _west = drop_rows(&demo, "west");
    has_all_keys(&demo, "west", 0);
    let mut west = demo.redis("west", 0);
    assert!(missing(&mut west, LATER_KEYS).len() > deleted.len(), "only east has some keys");
    for region in ["west", "north"] {
        demo.does(&["link", "fence", "east", "--cluster", region]);
    }
    for region in ["west", "north"] {
        let node = &demo.cluster(region)["nodes"][0];
        eventually(&format!("{region} collects new tombstones"), || {
            let garbage = format!("garbage:{}", rand::random::<u64>());
            west.try_call(&["SET", &garbage, "v"])?;
            west.try_call(&["DEL", &garbage])?;
            let collected: f64 = metric(node, "flotilla_collected_total").iter().sum();
            ensure(collected > 0.0, "it has collected none")
        });
    }
    demo.ctl(&["heal"]);
    demo.does(&["link", "rejoin", "east"]);
    demo.verify_equal();
    for region in REGIONS {
        let absent = missing(&mut demo.redis(region, 0), 0..LATER_KEYS.end);
        assert!(absent == deleted, "{region} lacks {} keys, not {}", absent.len(), deleted.len());
    }
    demo.has_collected("west");
    demo.has_collected("north");
    demo.stop();
}

/// East, west and north each write a third of these.
const KEYS_OF_THREE: Range<usize> = 0..3 * KEYS;

/// Waits until west and north have all that east has written, and returns the command that did so.
fn await_writes_of_east(demo: &Demo) -> [String; 4] {
    let token = demo.redis("east", 0).call(&["FLOTILLA", "TOKEN"]);
    let after = ["FLOTILLA", "AFTER", &token, "200"];
    ["west", "north"].into_iter().for_each(|it| demo.redis(it, 0).becomes(&after, "OK"));
    after.map(str::to_owned)
}

/// Drops the same slots in west and north, and waits until they have refilled each other.
fn lose_keys_in_both(demo: &Demo, after: &[String; 4]) -> [Process; 2] {
    let both = ["west", "north"];
    both.into_iter().for_each(|region| damage(demo, region));
    both.into_iter().for_each(|region| repair(demo, region));
    let nodes = both.map(|region| start(demo, region));
    for region in both {
        demo.redis(region, 0).becomes(&after.each_ref().map(String::as_str), "OK");
    }
    let lost = missing(&mut demo.redis("west", 0), KEYS_OF_THREE);
    assert!((0..3).all(|writer| lost.iter().any(|key| key / KEYS == writer)), "{lost:?}");
    nodes
}

/// Three regions with the keys of all three. The others have fenced east.
fn filled_by_three_and_fenced() -> (Demo, [String; 4]) {
    let demo = filled_with(THREE_REGIONS, None);
    write(&mut demo.redis("west", 0), LATER_KEYS);
    write(&mut demo.redis("north", 0), 2 * KEYS..3 * KEYS);
    REGIONS.into_iter().for_each(|region| has_keys(&demo, region, 0, KEYS_OF_THREE));
    let after = await_writes_of_east(&demo);
    demo.ctl(&["isolate", "east"]);
    for region in ["west", "north"] {
        demo.does(&["link", "fence", "east", "--cluster", region]);
    }
    (demo, after)
}

fn east_rejoins_with_the_last_copy(demo: Demo) {
    demo.ctl(&["heal"]);
    demo.does(&["link", "rejoin", "east"]);
    REGIONS.into_iter().for_each(|region| has_keys(&demo, region, 0, KEYS_OF_THREE));
    demo.stop();
}

fn east_fails_back_with_the_last_copy(demo: Demo) {
    demo.ctl(&["heal"]);
    let failback = fail_back(&demo, "east");
    assert!(failback.status.success(), "{}", output_text(&failback));
    demo.does(&["cut-off", "apply", demo.file("cut-off.jsonl").to_str().unwrap()]);
    REGIONS.into_iter().for_each(|region| has_keys(&demo, region, 0, KEYS_OF_THREE));
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_fenced_region_brings_back_the_keys_that_both_others_have_lost() {
    let _machine = light();
    let (demo, after) = filled_by_three_and_fenced();
    let _nodes = lose_keys_in_both(&demo, &after);
    east_rejoins_with_the_last_copy(demo);
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_fenced_region_brings_back_the_keys_that_a_repair_and_a_wipe_have_lost() {
    let _machine = light();
    let (demo, _) = filled_by_three_and_fenced();
    damage(&demo, "north");
    repair(&demo, "north");
    demo.wipe_west();
    let _north = start(&demo, "north");
    demo.status_says("flotilla link rejoin west");
    demo.rejoin_west();
    let lost = missing(&mut demo.redis("west", 0), KEYS_OF_THREE);
    assert!((0..3).all(|writer| lost.iter().any(|key| key / KEYS == writer)), "{lost:?}");
    east_rejoins_with_the_last_copy(demo);
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_failback_saves_the_keys_that_both_others_had_lost_before_the_first_home() {
    let _machine = light();
    let (demo, after) = filled_by_three_and_fenced();
    let _nodes = lose_keys_in_both(&demo, &after);
    demo.moves_home(&["namespace", "home", "default", "west"]);
    east_fails_back_with_the_last_copy(demo);
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_failback_saves_the_keys_that_both_others_have_lost() {
    let _machine = light();
    let demo = filled_with(THREE_REGIONS, Some(&[]));
    for (region, keys) in [("west", LATER_KEYS), ("north", 2 * KEYS..3 * KEYS), ("east", 0..1)] {
        demo.moves_home(&["switchover", "--to", region]);
        write(&mut demo.redis(region, 0), keys);
    }
    let after = await_writes_of_east(&demo);
    demo.ctl(&["isolate", "east"]);
    demo.does(&["failover", "--to", "west", "--force"]);
    let _nodes = lose_keys_in_both(&demo, &after);
    east_fails_back_with_the_last_copy(demo);
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_failback_saves_the_writes_that_no_peer_could_refill() {
    let _machine = light();
    let (demo, _west) = refilled_by_a_lagging_peer(Some(&[]));
    let lost = missing(&mut demo.redis("west", 0), LATER_KEYS).len();
    demo.does(&["failover", "--to", "north", "--force"]);
    demo.ctl(&["heal"]);
    let failback = fail_back(&demo, "east");
    assert!(failback.status.success(), "{}", output_text(&failback));
    let applied = demo.does(&["cut-off", "apply", demo.file("cut-off.jsonl").to_str().unwrap()]);
    let expected = format!("keys: {lost} applied, 0 already applied, 0 skipped");
    assert!(applied.contains(&expected), "{applied}{}", output_text(&failback));
    for region in ["east", "west", "north"] {
        has_keys(&demo, region, 0, 0..LATER_KEYS.end);
    }
    demo.stop();
}
