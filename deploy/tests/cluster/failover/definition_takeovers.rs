//! Function libraries, indexes and users through partitions, takeovers and fences.

use crate::failover::damaged_members::automatic;
use crate::harness::{Demo, busy, eventually, failover_status, light};
use std::time::{Duration, Instant};

const LIBRARY: &str = "#!lua name=lib\nredis.register_function('f', function() return 7 end)";
const LOAD: &[&str] = &["FUNCTION", "LOAD", "REPLACE", LIBRARY];
const CREATE: &[&str] = &["FT.CREATE", "idx", "SCHEMA", "t", "TAG"];
const SETUSER: &[&str] = &["ACL", "SETUSER", "app", "on", ">secret", "+@all"];
const APPLIED: &str = "UNKNOWN outcome: the change was applied in this region";

fn fails(demo: &Demo, command: &[&str], start: &str) {
    let error = demo.redis("east", 0).try_call(command).unwrap_err();
    assert!(error.starts_with(start), "{command:?}: {error}");
}

fn west_takes_over_with_all_definitions(demo: &Demo) {
    demo.ctl(&["kill", "east"]);
    let mut west = demo.redis("west", 0);
    west.becomes(&["SET", "k", "v"], "OK");
    assert_eq!(west.call(&["FCALL", "f", "0"]), "7");
    assert_eq!(west.call(&["FT._LIST"]), "idx");
    assert_eq!(west.call(&["AUTH", "app", "secret"]), "OK");
}

#[test]
fn a_takeover_keeps_acknowledged_definitions_and_names_a_missing_setting() {
    let _machine = busy();
    let demo = automatic(&["--witness"]);
    let (mut east, mut west) = (demo.redis("east", 0), demo.redis("west", 0));
    east.call(&["CONFIG", "SET", "notify-keyspace-events", "Ex"]);
    east.call(SETUSER);
    east.call(CREATE);
    assert_eq!(west.call(&["FT._LIST"]), "idx");
    east.call(LOAD);
    west_takes_over_with_all_definitions(&demo);
    demo.status_says("`west` and `east` differ in notify-keyspace-events");
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_home_without_its_pd_acknowledges_no_definition() {
    let _machine = busy();
    let demo = automatic(&["--witness"]);
    demo.ctl(&["kill", "east-pd"]);
    fails(&demo, LOAD, APPLIED);
    fails(&demo, CREATE, APPLIED);
    assert_eq!(demo.redis("east", 0).call(&["FCALL", "f", "0"]), "7");
    demo.ctl(&["restart", "east-pd"]);
    demo.redis("east", 0).becomes(LOAD, "lib");
    assert!(demo.redis("west", 0).call(&["FUNCTION", "LIST"]).contains("LUA"));
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_home_changes_definitions_alone_and_stays_alone_until_a_standby_has_them() {
    let _machine = busy();
    let demo = automatic(&["--witness"]);
    let mut east = demo.redis("east", 0);
    demo.ctl(&["cut", "east", "west"]);
    east.call(SETUSER);
    east.call(CREATE);
    east.call(LOAD);
    east.call(&["SET", "k", "alone"]);
    // The data catches up, but without its PD the standby gets no definitions.
    demo.ctl(&["kill", "west-pd"]);
    demo.ctl(&["heal"]);
    demo.redis("west", 0).becomes(&["GET", "k"], "alone");
    let caught_up = Instant::now();
    while caught_up.elapsed() < Duration::from_secs(3) {
        assert_eq!(failover_status(&demo.state, "east")["alone"], true);
    }
    demo.ctl(&["restart", "west-pd"]);
    demo.is_protected("east");
    west_takes_over_with_all_definitions(&demo);
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_strict_or_isolated_home_acknowledges_no_definition_but_revokes_locally() {
    let _machine = busy();
    let demo = automatic(&["--witness"]);
    demo.automate(&["--strict"]);
    demo.redis("east", 0).call(SETUSER);
    demo.ctl(&["cut", "east", "west"]);
    fails(&demo, &["ACL", "DELUSER", "app"], APPLIED);
    fails(&demo, &["AUTH", "app", "secret"], "WRONGPASS");
    fails(&demo, CREATE, "NOREPLICAS not applied");
    demo.ctl(&["heal"]);
    demo.redis("east", 0).becomes(LOAD, "lib");
    demo.automate(&["--no-strict"]);
    demo.is_protected("east");
    demo.ctl(&["isolate", "east"]);
    assert!(demo.redis("east", 0).try_call(LOAD).is_err());
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn revocations_survive_a_partition_and_reach_a_fenced_region() {
    let _machine = light();
    let demo = Demo::start(&["--nodes", "1", "--partitions", "1"]);
    demo.moves_home(&["namespace", "home", "default", "east"]);
    let (mut east, mut west) = (demo.redis("east", 0), demo.redis("west", 0));
    for name in ["a", "b"] {
        east.call(&["ACL", "SETUSER", name, "on", ">old", "+@all"]);
    }
    west.becomes(&["ACL", "USERS"], "a b default");
    demo.ctl(&["cut", "east", "west"]);
    east.call(&["ACL", "DELUSER", "a"]);
    east.call(&["ACL", "SETUSER", "b", "resetpass", ">new"]);
    for name in ["a", "b"] {
        west.call(&["ACL", "SETUSER", name, "-flushall"]);
    }
    demo.ctl(&["heal"]);
    west.becomes(&["ACL", "USERS"], "b default");
    let merged = west.call(&["ACL", "LIST"]);
    assert!(merged.contains("-flushall"), "{merged}");
    east.becomes(&["ACL", "LIST"], &merged);
    fails(&demo, &["AUTH", "b", "old"], "WRONGPASS");
    assert_eq!(east.call(&["AUTH", "b", "new"]), "OK");
    demo.status_says("concurrent changes of user `a`, user `b`");

    demo.ctl(&["kill", "east"]);
    demo.moves_home(&["failover", "--to", "west"]);
    demo.redis("west", 0).call(&["ACL", "DELUSER", "b"]);
    demo.ctl(&["restart", "east"]);
    eventually("the fenced region refuses the user", || {
        match demo.redis("east", 0).try_call(&["AUTH", "b", "new"]) {
            Err(error) if error.starts_with("WRONGPASS") => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
    demo.stop();
}
