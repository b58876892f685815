//! A copy that is made after a split, by each path, is like its peers.

use super::command::{Diagnosis, REGIONS, Splitting, partitions_in};
use crate::harness::{
    Demo, Load, busy, ensure, eventually, fill, output_text, path, select, send, show, words,
};
use flotilla_topology::policy::NamespaceOptions;
use std::time::Duration;

const PARTITIONS: usize = 2;
const KEYS: usize = 200;
const TWO_REGIONS: &str = "--nodes 1 --rtt 10ms";
const LIBRARY: &str = "#!lua name=one\nredis.register_function{function_name='one', \
                       callback=function() return 1 end, flags={'no-writes'}}";

fn settings(demo: &Demo, region: &str, name: &str) -> (u32, NamespaceOptions) {
    let map = demo.status_of(region).map;
    let info = map.namespace_named(name).expect("the namespace");
    (info.spec.partitions, info.options)
}

fn change_options(demo: &Demo, name: &str) {
    for region in REGIONS {
        demo.does(&["namespace", "publish", name, "mesh", "--cluster", region]);
        demo.does(&["namespace", "alter", name, "--max-size", "1GiB", "--cluster", region]);
    }
}

/// Two regions whose colocated `default` has been filled, split and given other options.
fn split_regions(flags: &str) -> Demo {
    let demo = Demo::start_colocated(&words(format!("{TWO_REGIONS} {flags}").trim()));
    let mut east = demo.redis("east", 0);
    east.becomes(&["SET", "kept", "v"], "OK");
    fill(&mut east, 1..KEYS, 100);
    Splitting::start_in(&demo, &REGIONS, PARTITIONS, None).finish();
    change_options(&demo, "default");
    change_options(&demo, "1");
    demo.wait_healthy();
    demo
}

/// Starts west with empty disks while east's PD is frozen, so that it creates what is configured.
fn wipe_west_unadvised(demo: &Demo) {
    demo.ctl(&["pause", "east-pd"]);
    demo.wipe_west();
    assert_eq!(settings(demo, "west", "default"), (1, NamespaceOptions::COLOCATED));
}

fn recover(demo: &Demo) -> String {
    let saved = demo.file("saved.jsonl");
    demo.does(&["recover", "--yes", "--timeout", "120s", "--out", saved.to_str().unwrap()])
}

fn assert_alike(demo: &Demo) {
    demo.wait_healthy();
    for name in ["default", "1"] {
        assert_eq!(settings(demo, "west", name), settings(demo, "east", name), "{name}");
    }
    assert_eq!(send(&mut demo.redis("west", 0), "DBSIZE"), KEYS.to_string());
    demo.verify_equal();
}

#[test]
fn a_wiped_region_creates_its_databases_like_those_of_its_peer() {
    let _machine = busy();
    let demo = split_regions("");
    let diagnosis = Diagnosis(&demo);
    let mut west = demo.wipe_west();
    assert_eq!(settings(&demo, "west", "default"), settings(&demo, "east", "default"));
    west.becomes(&["SET", "kept", "after the wipe"], "OK");
    demo.status_says("`flotilla recover");
    recover(&demo);
    assert_alike(&demo);
    assert_eq!(send(&mut demo.redis("east", 0), "GET kept"), "after the wipe");
    drop(diagnosis);
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_rejoin_creates_an_unused_copy_again() {
    let _machine = busy();
    let demo = split_regions("");
    let diagnosis = Diagnosis(&demo);
    demo.moves_home(&words("namespace home default east"));
    demo.redis("east", 0).becomes(&["FUNCTION", "LOAD", "REPLACE", LIBRARY], "one");
    send(&mut demo.redis("east", 0), "CONFIG SET notify-keyspace-events Eg");
    wipe_west_unadvised(&demo);
    demo.redis("west", 0).becomes(&["CONFIG", "SET", "notify-keyspace-events", "Ex"], "OK");
    demo.ctl(&["resume", "east-pd"]);
    demo.redis("west", 0).becomes_despite(&["FCALL_RO", "one", "0"], "1", &["not found"]);
    demo.status_says("`flotilla recover");
    let steps = recover(&demo);
    assert!(steps.contains("`default` is unused, and is created again"), "{steps}");
    assert!(steps.contains("a peer's notify-keyspace-events"), "{steps}");
    let events = send(&mut demo.redis("west", 0), "CONFIG GET notify-keyspace-events");
    assert_eq!(events, "notify-keyspace-events gE");
    assert_eq!(send(&mut demo.redis("west", 0), "GET kept"), "v");
    assert_eq!(send(&mut demo.redis("west", 0), "FCALL_RO one 1 kept"), "1");
    assert_alike(&demo);
    drop(diagnosis);
    demo.stop();
}

/// A delete leaves no key, and must still reach the peer.
#[test]
#[ignore = "slow: run by make test-extra"]
fn a_rejoin_keeps_a_copy_that_has_taken_writes_and_names_the_split() {
    let _machine = busy();
    let demo = split_regions("");
    let diagnosis = Diagnosis(&demo);
    wipe_west_unadvised(&demo);
    let mut west = demo.redis("west", 0);
    west.becomes(&["SET", "kept", "after the wipe"], "OK");
    assert_eq!(send(&mut west, "DEL kept"), "1");
    demo.ctl(&["resume", "east-pd"]);
    demo.status_says("`flotilla recover");
    let steps = recover(&demo);
    let advice = "`flotilla namespace split default --partitions 2 --all-clusters`";
    assert!(steps.contains("it has taken writes") && steps.contains(advice), "{steps}");
    assert_eq!(partitions_in(&demo, "west"), 1);
    assert_eq!(send(&mut demo.redis("east", 0), "SET kept again NX"), "OK");
    Splitting::start_in(&demo, &REGIONS, PARTITIONS, None).finish();
    demo.verify_equal();
    assert_alike(&demo);
    drop(diagnosis);
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_strict_home_takes_writes_again_after_its_standby_was_wiped() {
    let _machine = busy();
    for is_advised in [true, false] {
        let demo = split_regions("--witness");
        let diagnosis = Diagnosis(&demo);
        demo.automate(&["--wait-regions", "1", "--strict"]);
        demo.is_protected("east");
        if is_advised {
            demo.wipe_west();
        } else {
            demo.kill_west().iter().for_each(|dir| std::fs::remove_dir_all(dir).unwrap());
            demo.ctl(&["kill", "east-pd"]);
            demo.ctl(&["restart", "west"]);
            await_databases(&demo, "west");
            demo.ctl(&["restart", "east-pd"]);
        }
        demo.status_says("`flotilla recover");
        recover(&demo);
        demo.is_protected("east");
        demo.redis("east", 0).becomes(&["SET", "kept", "later"], "OK");
        assert_alike(&demo);
        drop(diagnosis);
        demo.stop();
    }
}

fn await_databases(demo: &Demo, region: &str) {
    eventually("the databases exist", || {
        ensure(!demo.status_of(region).map.namespaces.is_empty(), region)
    });
}

/// Reads a stored key of `jobs` in a region, where each read must find it or fail.
fn read_jobs(demo: &Demo, region: &str) -> Load<()> {
    Load::start([demo.redis(region, 0)], |mut redis, rounds| {
        for _ in rounds {
            std::thread::sleep(Duration::from_millis(5));
            redis.reconnect();
            if redis.try_call(&["SELECT", "jobs"]).is_ok()
                && let Ok(value) = redis.try_call(&["GET", "kept"])
            {
                assert_eq!(show(&value), "v", "a read has missed a stored key");
            }
        }
    })
}

fn create_jobs(demo: &Demo, home: &str) {
    let create = format!("namespace create jobs --partitions 2 --replicas 1 --home {home}");
    demo.does(&words(&format!("{create} --route-prefix : --all-clusters")));
    change_options(demo, "jobs");
    select(demo.redis(home, 0), "jobs").becomes(&["SET", "kept", "v"], "OK");
    demo.verify_equal();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_copy_that_recover_creates_answers_loading_until_it_is_whole() {
    let _machine = busy();
    let demo = Demo::start_colocated(&words(TWO_REGIONS));
    let diagnosis = Diagnosis(&demo);
    create_jobs(&demo, "east");
    demo.wipe_west();
    let reader = read_jobs(&demo, "west");
    demo.status_says("`flotilla ");
    recover(&demo);
    reader.stop();
    assert_eq!(send(&mut select(demo.redis("west", 0), "jobs"), "GET kept"), "v");
    assert_eq!(settings(&demo, "west", "jobs"), settings(&demo, "east", "jobs"));
    drop(diagnosis);
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_copy_that_an_operator_creates_is_like_its_peer() {
    let _machine = busy();
    let demo = Demo::start_colocated(&words(TWO_REGIONS));
    let diagnosis = Diagnosis(&demo);
    let create = words("namespace create jobs --like-peers --cluster west");
    demo.refuses(&create, "no linked cluster");
    let options = "--partitions 2 --replicas 1 --route-prefix : --publish mesh --max-size 1GiB";
    demo.does(&words(&format!("namespace create jobs --synced --cluster east {options}")));
    select(demo.redis("east", 0), "jobs").becomes(&["SET", "kept", "v"], "OK");
    let advice = "`flotilla namespace create jobs --like-peers --cluster west";
    demo.status_says("with `flotilla namespace create NAME --like-peers --cluster west");
    demo.refuses(&["recover", "--yes"], advice);
    let reader = read_jobs(&demo, "west");
    demo.does(&create);
    demo.wait_healthy();
    reader.stop();
    demo.does(&create);
    assert_eq!(settings(&demo, "west", "jobs"), settings(&demo, "east", "jobs"));
    assert_eq!(send(&mut select(demo.redis("west", 0), "jobs"), "GET kept"), "v");
    drop(diagnosis);
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn an_automatic_return_creates_and_replaces_copies() {
    let _machine = busy();
    let demo = split_regions("--witness");
    let diagnosis = Diagnosis(&demo);
    create_jobs(&demo, "west");
    for name in ["default", "jobs"] {
        demo.moves_home(&["namespace", "home", name, "west", "--auto", "--wait-regions", "1"]);
    }
    demo.is_protected("west");
    demo.wait_healthy();
    demo.kill_west().iter().for_each(|dir| std::fs::remove_dir_all(dir).unwrap());
    demo.redis("east", 0).becomes(&["SET", "kept", "later"], "OK");
    select(demo.redis("east", 0), "jobs").becomes(&["SET", "later", "v"], "OK");
    demo.ctl(&["kill", "east-pd"]);
    demo.ctl(&["restart", "west"]);
    await_databases(&demo, "west");
    assert_eq!(partitions_in(&demo, "west"), 1);
    let reader = read_jobs(&demo, "west");
    demo.ctl(&["restart", "east-pd"]);
    demo.is_protected("east");
    assert_alike(&demo);
    reader.stop();
    assert_eq!(settings(&demo, "west", "jobs"), settings(&demo, "east", "jobs"));
    drop(diagnosis);
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_rebuild_warns_of_fewer_partitions_and_can_take_those_of_the_backup() {
    let _machine = busy();
    let dir = tempfile::tempdir().unwrap();
    let (backup, lost) = (path(&dir, "backup"), split_regions(""));
    let expected = settings(&lost, "east", "default");
    lost.does(&["backup", "--cluster", "east", "--out", &backup]);
    lost.stop();

    let demo = Demo::start_colocated(&words(TWO_REGIONS));
    let diagnosis = Diagnosis(&demo);
    let rebuild = |flag| demo.tool(&["restore", "--from", &backup, "--rebuild", flag]);
    let plan = output_text(&rebuild("--dry-run"));
    let warning = "`default` has 1 partition in `west`, but 2 in the backup: pass --recreate";
    assert!(plan.contains(warning), "{plan}");
    for _ in 0..2 {
        let output = rebuild("--recreate");
        assert!(output.status.success(), "{}", output_text(&output));
        let status = output_text(&demo.tool(&["status"]));
        assert!(!status.contains("has not finished"), "{status}");
    }
    assert_eq!(settings(&demo, "east", "default"), expected);
    assert_alike(&demo);
    drop(diagnosis);
    demo.stop();

    let demo = Demo::start_colocated(&words(TWO_REGIONS));
    demo.redis("east", 0).becomes(&["CONFIG", "SET", "notify-keyspace-events", "Ex"], "OK");
    demo.refuses(&["restore", "--from", &backup, "--rebuild", "--recreate"], "it has functions");
    assert_eq!(partitions_in(&demo, "east"), 1);
    demo.does(&["restore", "--from", &backup, "--rebuild"]);
    let late = output_text(&demo.tool(&["restore", "--from", &backup, "--rebuild", "--recreate"]));
    assert!(
        late.contains("its rebuild has begun: run `flotilla namespace split default"),
        "{late}"
    );
    demo.stop();
}
