//! Rolling upgrades from releases 0.2.0 to 0.5.0, during which a home moves between the releases.
//!
//! It moves in both directions: by switchover from 0.2.0 on, and by automatic failover from 0.3.0
//! on. From 0.5.0 on, clients also write through the forwarding ports, and every key is compared
//! with the model of acknowledged writes.

use super::{
    CLUSTERS, Installation, RESTARTING, THIS_CLUSTER, WRITES_PER_STEP, install, released_binary,
    verify_writes, writer,
};
use crate::failover::automatic::{ISOLATED, KILLED, lose};
use crate::harness::{CheckedWriters, Demo, Model, Redis, alone, binary, eventually, output_text};
use flotilla_chaos::model::Mode;
use flotilla_topology::policy::FormatLevel;
use serde_json::Value as Json;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const CURRENT: u64 = FormatLevel::CURRENT.0 as u64;
const DEMO: [&str; 4] = ["--partitions", "2", "--rtt", "10ms"];
/// A namespace that both regions write. `default` has a home.
const SHARED: &str = "shared";
/// The errors of a restart, and that of a standby.
const WITH_HOME: &[&str] = &["LOADING ", "TRYAGAIN ", "UNKNOWN ", "READONLY "];
/// Needs format level 4 in its own cluster.
const MSETEX: &[&str] = &["MSETEX", "1", "expiring", "v", "EX", "9000"];
/// Needs format level 5 at every voter.
const ALONE_AFTER: &[&str] = &[
    "namespace",
    "home",
    "default",
    "east",
    "--auto",
    "--wait-regions",
    "1",
    "--alone-after",
    "2s",
];
/// Each row repeats its key, so a list of this length under a name of this length exceeds 20 MiB.
const LENGTH: usize = 5_000;

/// Creates the namespaces and a list, with the old release's own tools.
fn prepare(site: &Installation, policy: &[&str]) {
    let run = |words: &[&str]| {
        eventually(&words.join(" "), || {
            let mut tool = Command::new(&site.program);
            let output = tool.args(words).args(["--state", &site.demo.state]).output().unwrap();
            output.status.success().then_some(()).ok_or_else(|| output_text(&output))
        });
    };
    for cluster in CLUSTERS {
        run(&["namespace", "create", SHARED, "--synced", "--colocated", "--cluster", cluster]);
    }
    run(&[&["namespace", "home", "default", "east", "--timeout", "60s"], policy].concat());
    site.demo.wait_healthy();
    let mut push = vec!["RPUSH", "list"];
    push.extend(std::iter::repeat_n("element", LENGTH));
    shared(&site.demo, "west").call(&push);
    shared(&site.demo, "east").becomes(&["LLEN", "list"], &LENGTH.to_string());
}

fn shared(demo: &Demo, cluster: &str) -> Redis {
    let mut redis = demo.redis(cluster, 0);
    redis.becomes(&["SELECT", SHARED], "OK");
    redis
}

fn await_levels(demo: &Demo, levels: [u64; 2]) {
    eventually(&format!("the format levels are {levels:?}"), || {
        let output = demo.tool(&["status", "--json"]);
        let status: Json =
            serde_json::from_slice(&output.stdout).map_err(|_| output_text(&output))?;
        let found = [0_usize, 1].map(|at| status["clusters"][at]["map"]["level"].as_u64());
        (found == levels.map(Some)).then_some(()).ok_or_else(|| format!("{found:?}"))
    });
}

/// The command is refused with these words, and is never accepted meanwhile.
fn assert_refused(redis: &mut Redis, command: &[&str], words: &str) {
    eventually(&format!("{} is refused", command[0]), || {
        let error = redis.try_call(command).expect_err("it needs format level 4");
        error.contains(words).then_some(()).ok_or(error)
    });
}

/// Follows the steps of the manual, and calls `check` after each restart.
fn upgrade_region(site: &Installation, cluster: &str, level: u64, check: impl Fn()) {
    for kind in ["pd", "nodes", "syncers"] {
        for name in site.members(cluster, kind) {
            site.demo.does(&["member", "ok-to-stop", &name, "--wait", "--timeout", "90s"]);
            site.restart(&name);
            check();
            if kind == "nodes" && level < 4 {
                assert_refused(&mut shared(&site.demo, cluster), MSETEX, THIS_CLUSTER);
            }
        }
    }
    shared(&site.demo, cluster).becomes_despite(MSETEX, "1", &["format level"]);
}

fn forwarding_writer(demo: &Demo, cluster: &'static str) -> CheckedWriters {
    let connection = (cluster, Redis::new(&demo.address(cluster, 1, "forwarding")));
    CheckedWriters::start(&format!("{cluster}:forwarded"), None, [connection], RESTARTING)
}

fn under_load(models: &[Model<'_>], steps: &dyn Fn()) {
    match models.split_first() {
        Some((first, rest)) => first.write_during(|| under_load(rest, steps)),
        None => steps(),
    }
}

/// Upgrades east and then west from format `level`. The home starts and ends in east.
fn upgrade_both_regions(site: &Installation, level: u64) {
    let demo = &site.demo;
    let has_witness = demo.pids().iter().any(|(name, _)| name == "witness");
    let copy_name = "c".repeat(LENGTH);
    let copy = ["COPY", "list", copy_name.as_str()];
    await_levels(demo, [level, level]);

    let at_home = CLUSTERS.map(|cluster| writer(demo, (cluster, 1), None, WITH_HOME));
    let mut everywhere =
        Vec::from(CLUSTERS.map(|cluster| writer(demo, (cluster, 2), Some(SHARED), RESTARTING)));
    let mut models = Vec::new();
    if level >= 5 {
        everywhere.extend(CLUSTERS.map(|cluster| forwarding_writer(demo, cluster)));
        models.push(Model::new(demo, "default", Mode::Home, 1));
        models.push(Model::new(demo, SHARED, Mode::NoHome, 2));
    }
    let contending = demo.write_in(&CLUSTERS);
    let clients_write = |home: &str| {
        let allowed = at_home.iter().zip(CLUSTERS).filter(|(_, cluster)| *cluster == home);
        for writer in allowed.map(|(writer, _)| writer).chain(&everywhere) {
            writer.advance(WRITES_PER_STEP);
        }
        contending.continue_for(Duration::ZERO, home);
    };
    let switch_to = |home: &str| {
        demo.moves_home(&["switchover", "--to", home]);
        clients_write(home);
    };
    under_load(&models, &|| {
        clients_write("east");
        install(Path::new(binary()), &site.program);
        if has_witness {
            demo.wait_healthy();
            site.restart("witness");
            demo.is_protected("east");
        }
        upgrade_region(site, "east", level, || clients_write("east"));
        site.demo.status_says(&format!("cluster `west` is at format level {level}"));
        if level < 4 {
            assert_refused(&mut shared(demo, "east"), &copy, "would write more than");
        }

        switch_to("west");
        if has_witness {
            // West is not killed, because it would restart from the new binary.
            for (home, loss, standby) in [("west", ISOLATED, "east"), ("east", KILLED, "west")] {
                assert_eq!(lose(demo, &contending, home, loss).0, standby);
                demo.wait_healthy();
                clients_write(standby);
            }
        }
        switch_to("east");
        await_levels(demo, [CURRENT, level]);

        upgrade_region(site, "west", level, || clients_write("east"));
        await_levels(demo, [CURRENT, CURRENT]);
        if has_witness {
            demo.is_protected("east");
        }
    });
    verify_writes(demo, at_home.into_iter().chain(everywhere).chain([contending]));
    for result in models.iter().map(|model| model.check(&[])) {
        assert!(result.exempt.values().sum::<u64>() * 20 < result.keys, "{result}");
    }

    let copied = shared(demo, "east").accepts(&copy, &["would write more than"]);
    assert_eq!(copied, "1");
    shared(demo, "west").becomes(&["LLEN", &copy_name], &LENGTH.to_string());
    demo.verify_equal();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_rolling_upgrade_from_the_second_release_with_switchovers_loses_nothing() {
    let released = released_binary("0.2.0");
    let _machine = alone();
    let site = Installation::start(&released, &DEMO);
    prepare(&site, &[]);
    upgrade_both_regions(&site, 2);
    site.demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_rolling_upgrade_from_the_third_release_with_automatic_failovers_loses_nothing() {
    let released = released_binary("0.3.0");
    let _machine = alone();
    let site = Installation::start(&released, &[&DEMO[..], &["--witness"]].concat());
    prepare(&site, &["--auto", "--wait-regions", "1"]);
    let strict = ["namespace", "home", "default", "east", "--auto", "--strict"];
    let refusal = output_text(&site.demo.tool(&strict));
    assert!(refusal.contains("--strict needs format level 4"), "{refusal}");
    upgrade_both_regions(&site, 3);
    // This needs level 4 at the witness too.
    site.demo.moves_home(&strict);
    site.demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_rolling_upgrade_from_the_fourth_release_with_automatic_failovers_loses_nothing() {
    let released = released_binary("0.4.0");
    let _machine = alone();
    let site =
        Installation::start(&released, &[&DEMO[..], &["--witness", "--no-sentinel"]].concat());
    prepare(&site, &["--auto", "--wait-regions", "1"]);
    site.demo.refuses(ALONE_AFTER, "format level 5");
    upgrade_both_regions(&site, 4);
    site.demo.moves_home(ALONE_AFTER);
    site.demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_rolling_upgrade_from_the_fifth_release_with_automatic_failovers_loses_nothing() {
    let released = released_binary("0.5.0");
    let _machine = alone();
    let site =
        Installation::start(&released, &[&DEMO[..], &["--witness", "--no-sentinel"]].concat());
    prepare(&site, &["--auto", "--wait-regions", "1"]);
    upgrade_both_regions(&site, 5);
    site.demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn the_status_asks_for_the_upgrade_of_a_region_that_is_too_old_to_return() {
    let released = released_binary("0.4.0");
    let _machine = alone();
    let options = ["--witness", "--no-sentinel"];
    let site = Installation::start(&released, &[&DEMO[..], &options].concat());
    let demo = &site.demo;
    prepare(&site, &["--auto", "--wait-regions", "1"]);
    site.upgrade("east");
    demo.status_says("witness `witness` is at format level 4");
    demo.moves_home(&["switchover", "--to", "west"]);
    demo.is_protected("west");
    demo.ctl(&["isolate", "west"]);
    demo.status_says("upgrade it before it returns");
    eventually("east has taken over", || demo.redis("east", 0).try_call(&["SET", "k", "v"]));

    // A write to an expiring key has a format of level 5.
    let mut east = shared(demo, "east");
    east.call(&["SET", "n", "1", "EX", "9000"]);
    east.call(&["SET", "n", "2", "KEEPTTL"]);
    demo.ctl(&["heal"]);
    demo.status_says("has values that need format level 5");
    demo.status_says("Fix this in `east`: cluster `west` is returning at format level 4");

    for kind in ["pd", "nodes", "syncers"] {
        site.members("west", kind).iter().for_each(|name| site.restart_without_waiting(name));
    }
    demo.is_protected("east");
    shared(demo, "west").becomes(&["GET", "n"], "2");
    demo.verify_equal();
    site.demo.stop();
}
