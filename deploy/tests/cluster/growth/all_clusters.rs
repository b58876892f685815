//! `flotilla namespace split --all-clusters` on a namespace with a strict, automatic home.
//!
//! `FLOTILLA_SPLIT_STATES` chooses the states in which the slow test kills the home, such as
//! `west:frozen,switched`.

use super::command::{
    Diagnosis, REGIONS, Splitting, expect_partitions_in, has_split, partitions_in,
};
use super::from_peers::count;
use crate::harness::{
    Demo, Load, TAKEOVER, busy, ensure, eventually, fill, light, metric, output_text, refused,
    select, send, words,
};
use std::time::{Duration, Instant};

const PARTITIONS: usize = 2;
const KEYS: usize = 200;
/// The states of the command in order, each with the region that is then the home.
const STATES: [(&str, &str); 13] = [
    ("west:copying", "east"),
    ("west:paused", "east"),
    ("west:frozen", "east"),
    ("west:sealed", "east"),
    ("west:swapped", "east"),
    ("standbys-split", "east"),
    ("switched", "west"),
    ("east:copying", "west"),
    ("east:paused", "west"),
    ("east:frozen", "west"),
    ("east:sealed", "west"),
    ("east:swapped", "west"),
    ("all-split", "west"),
];

/// Two regions with keys in one group, whose home is east.
fn start(colocated: bool) -> Demo {
    let demo = Demo::start(&words("--nodes 1 --partitions 1 --witness --rtt 10ms"));
    if colocated {
        for region in REGIONS {
            demo.does(&["namespace", "colocate", "default", "--cluster", region]);
        }
    }
    demo.automate(&["--wait-regions", "1", "--strict"]);
    demo.is_protected("east");
    let mut east = demo.redis("east", 0);
    east.becomes(&["SET", "counter", "0"], "OK");
    fill(&mut east, 0..KEYS, 100);
    demo
}

fn is_home(demo: &Demo, region: &str) -> bool {
    let map = demo.status_of(region).map;
    map.homes.iter().any(|it| it.home.cluster == map.cluster)
}

fn assert_protected_and_whole(demo: &Demo, counter: u64) {
    demo.is_protected("east");
    demo.verify_equal();
    for region in REGIONS {
        let mut redis = demo.redis(region, 0);
        assert_eq!(send(&mut redis, "GET counter"), counter.to_string(), "in {region}");
        assert_eq!(send(&mut redis, "DBSIZE"), (KEYS + 1).to_string(), "in {region}");
    }
    demo.status_omits("in all clusters has not finished");
}

/// In every second state, the command is killed with the home. In the others it continues.
fn kill_home_at(state: &str) {
    let index = STATES.iter().position(|it| it.0 == state).expect("a state of the command");
    let home = STATES[index].1;
    let survivor = if home == "east" { "west" } else { "east" };
    let demo = start(true);
    let diagnosis = Diagnosis(&demo);
    let load = Load::start([REGIONS.map(|it| demo.address(it, 0, "resp"))], count);
    load.advance(5);

    let mut command = Some(Splitting::start_in(&demo, &REGIONS, PARTITIONS, Some(state)));
    assert!(!is_home(&demo, survivor), "{survivor} is the home at {state}");
    demo.ctl(&["kill", home]);
    match &mut command {
        Some(stopped) if index.is_multiple_of(2) => stopped.resume(),
        _ => command = None,
    }
    // A strict home takes no write until it has a standby again, so only the map shows this.
    eventually("the standby takes over", || ensure(is_home(&demo, survivor), survivor));
    demo.ctl(&["restart", home]);
    load.advance(5);
    if let Some(mut continued) = command.take() {
        println!("{state}: the first command ended with {}", continued.run_to_end().0);
    }

    Splitting::start_in(&demo, &REGIONS, PARTITIONS, None).finish();
    load.advance(5);
    assert_protected_and_whole(&demo, load.stop()[0]);
    drop((command, diagnosis));
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_frozen_standby_takes_over_from_a_killed_home_and_the_split_finishes() {
    let _machine = busy();
    kill_home_at("east:frozen");
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn the_home_is_killed_in_every_state() {
    let _machine = busy();
    let chosen =
        std::env::var("FLOTILLA_SPLIT_STATES").unwrap_or_else(|_| STATES.map(|it| it.0).join(","));
    let mut failed = Vec::new();
    for state in chosen.split(',') {
        let began = Instant::now();
        let passed = std::panic::catch_unwind(|| kill_home_at(state)).is_ok();
        println!("{state}: {} in {:.1?}", if passed { "ok" } else { "FAILED" }, began.elapsed());
        failed.extend((!passed).then_some(state));
    }
    assert!(failed.is_empty(), "repeat with FLOTILLA_SPLIT_STATES={}", failed.join(","));
}

#[test]
fn a_dry_run_a_refusal_and_a_cancelled_split_leave_the_groups_and_the_home() {
    let _machine = light();
    let demo = start(true);
    let diagnosis = Diagnosis(&demo);
    let line = "namespace split default --partitions 2 --all-clusters";
    let plan = demo.does_when_possible(&words(line));
    for part in ["moves to a standby", "in the end, `east` is the home", "pass --yes"] {
        assert!(plan.contains(part), "{plan}");
    }
    let single = demo.tool(&words("namespace split default --partitions 2 --cluster east --yes"));
    refused(single, "--all-clusters");
    for region in REGIONS {
        assert!(!has_split(&demo, region));
        assert!(demo.status_of(region).map.namespace_named("default").unwrap().options.colocated);
    }
    stops_before(&demo, "west");

    drop(Splitting::start_in(&demo, &REGIONS, PARTITIONS, Some("west:sealed")));
    demo.does(&words("namespace split default --all-clusters --cancel --dry-run"));
    assert!(has_split(&demo, "west"));
    let cancelled = demo.does(&words("namespace split default --all-clusters --cancel"));
    for region in REGIONS {
        let advice = format!("`flotilla namespace colocate default --cluster {region} --state ");
        assert!(cancelled.contains("stays off") && cancelled.contains(&advice), "{cancelled}");
        expect_partitions_in(&demo, region, 1);
    }
    demo.redis("east", 0).becomes(&["SET", "counter", "1"], "OK");
    assert_protected_and_whole(&demo, 1);
    drop(diagnosis);
    demo.stop();
}

/// A node shortens its logs when it frees much space, as it does some time after a split.
#[test]
#[ignore = "slow: run by make test-extra"]
fn a_return_soon_after_a_split_compares_only_changed_keys() {
    let _machine = busy();
    let demo = start(false);
    let diagnosis = Diagnosis(&demo);
    demo.does(&words("namespace create bulk --partitions 1 --replicas 1 --cluster east"));
    let mut bulk = select(demo.redis("east", 0), "bulk");
    fill(&mut bulk, 0..16_000, 8 << 10);
    demo.does(&words("namespace snapshot bulk --cluster east"));
    Splitting::start_in(&demo, &REGIONS, 8, None).finish();
    demo.is_protected("east");
    let logs = || demo.log("east-syncer") + &demo.log("west-syncer");
    let whole_syncs = logs().matches("comparing all rows").count();
    demo.ctl(&["isolate", "east"]);
    eventually("the standby takes over", || ensure(is_home(&demo, "west"), "not yet"));
    // East learns of the takeover, but cannot return yet.
    demo.ctl(&["kill", "east-syncer"]);
    demo.ctl(&["heal"]);
    eventually("east is a standby", || ensure(!is_home(&demo, "east"), "not yet"));
    let log_bytes = || metric(&demo.cluster("east")["nodes"][0], "flotilla_log_disk_bytes")[0];
    let before = log_bytes();
    send(&mut bulk, "FLUSHDB");
    eventually("the log shrinks", || ensure(log_bytes() < before / 2.0, (log_bytes(), before)));
    demo.ctl(&["restart", "east-syncer"]);
    demo.is_protected("west");
    assert_eq!(logs().matches("comparing all rows").count(), whole_syncs, "{}", logs());
    demo.verify_equal();
    drop(diagnosis);
    demo.stop();
}

const NO_COPY: &str =
    "namespace split default --partitions 2 --all-clusters --no-copy --timeout 90s --yes";

/// Checks that `--no-copy` leaves the next copy, that of this standby, to the operator.
fn stops_before(demo: &Demo, region: &str) {
    let output = demo.tool(&words(NO_COPY));
    let (text, advice) = (output_text(&output), format!("--cluster {region} --yes"));
    assert!(output.status.code() == Some(6) && text.contains(&advice), "{text}");
    assert!(!has_split(demo, region) && !is_home(demo, region));
    assert_eq!(partitions_in(demo, region), 1);
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn no_copy_moves_the_home_and_leaves_each_copy_to_the_operator() {
    let _machine = light();
    let demo = start(true);
    let diagnosis = Diagnosis(&demo);
    demo.does_when_possible(&words(&NO_COPY.replace("--yes", "--dry-run")));
    for region in ["west", "east"] {
        stops_before(&demo, region);
        Splitting::start_in(&demo, &[region], PARTITIONS, None).finish();
    }
    demo.does(&words(NO_COPY));
    assert_protected_and_whole(&demo, 0);
    drop(diagnosis);
    demo.stop();
}

/// Replaces west's groups, and starts it from its earlier disks while east is down. Once it has
/// recovered, these regions are split.
fn restore_west_after(replace: impl Fn(&Demo), regions: &[&str]) {
    restore_west_between(|_| (), replace, regions);
}

/// The same, with disks from after `prepare`. `replace` leaves a strict home in east.
fn restore_west_between(prepare: impl Fn(&Demo), replace: impl Fn(&Demo), regions: &[&str]) {
    let _machine = busy();
    let demo = start(false);
    let diagnosis = Diagnosis(&demo);
    prepare(&demo);
    demo.copy_west();
    demo.restart_west();
    demo.wait_healthy();
    replace(&demo);
    let load = Load::start([REGIONS.map(|it| demo.address(it, 0, "resp"))], count);
    load.advance(100);
    let counter = load.stop()[0];
    demo.is_protected("east");

    demo.restore_west();
    demo.ctl(&["kill", "east"]);
    demo.ctl(&["restart", "west"]);
    assert_eq!(partitions_in(&demo, "west"), 1);
    let (mut west, began, was_home) =
        (demo.redis("west", 0), Instant::now(), is_home(&demo, "west"));
    while began.elapsed() < 3 * TAKEOVER {
        west.try_call(&["SET", "counter", "stale"]).expect_err("the old copy takes no write");
        assert!(was_home || !is_home(&demo, "west"), "the old copy has taken over");
        std::thread::sleep(Duration::from_millis(100));
    }

    demo.ctl(&["restart", "east"]);
    // Such a copy has the later assignment, so east takes over, and it returns by itself.
    let is_replaced = was_home && partitions_in(&demo, "east") == 1;
    demo.status_says(if is_replaced { "`west` has rejoined" } else { "`flotilla recover" });
    let saved = demo.file("saved.jsonl");
    demo.does(&["recover", "--yes", "--timeout", "120s", "--out", saved.to_str().unwrap()]);
    assert_protected_and_whole(&demo, counter);
    Splitting::start_in(&demo, regions, PARTITIONS, None).finish();
    assert_protected_and_whole(&demo, counter);
    drop(diagnosis);
    demo.stop();
}

fn restore_west_after_split_of(regions: &[&str]) {
    let split = |demo: &Demo| {
        Splitting::start_in(demo, regions, PARTITIONS, None).finish();
    };
    restore_west_after(split, regions);
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_standby_from_disks_of_before_a_drop_takes_no_write_and_recovers() {
    let create_again = |demo: &Demo| {
        demo.moves_home(&words("namespace home default east --manual"));
        demo.does(&words("namespace drop default --yes --cluster west"));
        let create = "namespace create default --partitions 1 --replicas 1 --home east";
        demo.does(&words(&format!("{create} --from-peers --cluster west")));
        demo.wait_healthy();
        demo.automate(&["--wait-regions", "1", "--strict"]);
        demo.is_protected("east");
    };
    restore_west_after(create_again, &REGIONS);
}

/// The home never moves here, so its epoch does not tell the voters that the disks are old.
#[test]
#[ignore = "slow: run by make test-extra"]
fn a_standby_from_disks_of_before_its_split_takes_no_write_and_recovers() {
    restore_west_after_split_of(&["west"]);
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_standby_from_disks_of_before_both_splits_takes_no_write_and_recovers() {
    restore_west_after_split_of(&REGIONS);
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_former_home_from_disks_of_before_both_splits_takes_no_write_and_recovers() {
    let switch = |demo: &Demo, to: &str| {
        demo.moves_home(&["switchover", "--to", to]);
        demo.is_protected(to);
    };
    let split = |demo: &Demo| {
        switch(demo, "east");
        Splitting::start_in(demo, &REGIONS, PARTITIONS, None).finish();
    };
    restore_west_between(|demo| switch(demo, "west"), split, &REGIONS);
}

/// The old disks have a higher epoch of the home than the new namespace.
#[test]
#[ignore = "slow: run by make test-extra"]
fn a_former_home_from_disks_of_before_a_drop_in_all_regions_takes_no_write_and_recovers() {
    let switch = |demo: &Demo| {
        demo.moves_home(&words("switchover --to west"));
        demo.is_protected("west");
    };
    let create_again = |demo: &Demo| {
        // East has taken over if copying the disks of west took longer than the lease.
        let home = if is_home(demo, "west") { "west" } else { "east" };
        demo.moves_home(&["namespace", "home", "default", home, "--manual"]);
        for region in REGIONS {
            demo.does(&["namespace", "drop", "default", "--yes", "--cluster", region]);
        }
        let create = "namespace create default --partitions 1 --replicas 1 --home east";
        demo.does(&words(&format!("{create} --all-clusters")));
        demo.automate(&["--wait-regions", "1", "--strict"]);
        demo.is_protected("east");
        let mut east = demo.redis("east", 0);
        east.becomes(&["SET", "counter", "0"], "OK");
        fill(&mut east, 0..KEYS, 100);
    };
    restore_west_between(switch, create_again, &REGIONS);
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_standby_from_disks_of_a_manual_period_takes_no_write_and_recovers() {
    let manual =
        |demo: &Demo| drop(demo.moves_home(&words("namespace home default east --manual")));
    let split = |demo: &Demo| {
        demo.automate(&["--wait-regions", "1", "--strict"]);
        demo.is_protected("east");
        Splitting::start_in(demo, &REGIONS, PARTITIONS, None).finish();
    };
    restore_west_between(manual, split, &REGIONS);
}

#[test]
fn requests_that_fail_without_colocation_stop_the_first_swap() {
    let _machine = light();
    let demo = start(true);
    let diagnosis = Diagnosis(&demo);
    let mut command = Splitting::start_in(&demo, &REGIONS, PARTITIONS, Some("west:copying"));
    let mut east = demo.redis("east", 0);
    let fails = |east: &mut crate::harness::Redis, line: &[&str]| {
        let reply = east.try_call(line);
        ensure(reply.as_ref().is_err_and(|it| it.contains("CROSSSLOT")), reply)
    };
    eventually("colocation has ended", || fails(&mut east, &["RENAME", "absent", "b"]));
    fails(&mut east, &["WATCH", "a", "b"]).unwrap();
    fails(&mut east, &["EVAL", "return redis.call('get', 'b')", "1", "a"]).unwrap();
    eventually("east's PD has the count", || {
        let pd = &demo.cluster("east")["pd"][0];
        let status = crate::harness::http_json(pd, "/api/v1/status")?.1.to_string();
        ensure(status.contains(r#""refused_mixed_slots":{"default":3}"#), status)
    });
    // West's PD asks twice a second.
    std::thread::sleep(Duration::from_secs(2));
    assert!(!command.run_to_end().0.success());
    assert_eq!(partitions_in(&demo, "west"), 1);
    let output = std::fs::read_to_string(demo.file("split.log")).unwrap();
    assert!(output.contains("(3 in `east`)") && output.contains("colocate default"), "{output}");

    demo.does(&words("namespace split default --all-clusters --cancel"));
    for region in REGIONS {
        demo.does(&["namespace", "colocate", "default", "--cluster", region]);
    }
    east.becomes_despite(&["RENAME", "counter", "b"], "OK", &["CROSSSLOT"]);
    drop((command, diagnosis));
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn databases_that_share_a_manual_home_are_named_and_can_move_with_default() {
    let _machine = busy();
    let demo = Demo::start_colocated(&words("--nodes 1 --rtt 10ms"));
    demo.moves_home(&words("namespace home 0-1 east"));
    let line = "namespace split default --partitions 2 --all-clusters --timeout 90s";
    let plan = demo.does_when_possible(&words(line));
    for part in ["warning: `1` stay in `east`", "--with-databases", "forwarding port"] {
        assert!(plan.contains(part), "{plan}");
    }
    let homes = || Vec::from_iter(demo.status_of("west").map.homes.into_iter().map(|it| it.name));
    let run = |flags: &str| demo.tool(&words(&format!("{line} --with-databases --yes{flags}")));
    for (region, home) in [("west", "east"), ("east", "west")] {
        let stopped = run(" --no-copy");
        assert_eq!(stopped.status.code(), Some(6), "{}", output_text(&stopped));
        assert_eq!(homes(), [home; 2]);
        Splitting::start_in(&demo, &[region], PARTITIONS, None).finish();
    }
    let last = run("");
    assert!(last.status.success(), "{}", output_text(&last));
    assert_eq!(homes(), ["east"; 2]);
    demo.stop();
}
