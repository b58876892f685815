//! `flotilla recover`.

use crate::harness::{Demo, flotilla, light, output_text, select};
use serde_json::Value as Json;

fn two_regions() -> Demo {
    let demo = Demo::start(&["--nodes", "1", "--partitions", "2", "--rtt", "10ms"]);
    demo.moves_home(&["namespace", "home", "default", "east"]);
    let mut east = demo.redis("east", 0);
    east.becomes(&["SET", "kept", "v"], "OK");
    east.becomes(&["WAITDC", "1", "1000"], "1");
    // This waits for west's first safe time, without which no failover is advised.
    assert_eq!(recover(&demo, "--yes")["changed"], false);
    demo
}

fn recover(demo: &Demo, flag: &str) -> Json {
    let file = demo.file("saved.jsonl");
    let words = ["recover", flag, "--json", "--timeout", "120s", "--out", file.to_str().unwrap()];
    serde_json::from_str(&demo.does(&words)).unwrap()
}

/// East acknowledges `lost` alone and dies. The failover is left to the operator, who runs it.
fn lose_east(demo: &Demo) {
    demo.ctl(&["kill", "east-syncer"]);
    demo.redis("east", 0).call(&["SET", "lost", "v"]);
    demo.ctl(&["kill", "east"]);
    demo.status_says("If it is lost, run `flotilla failover --to west`");
    demo.refuses(&["recover", "--yes", "--timeout", "0s"], "the choice is yours");
    assert_eq!(demo.moves_home(&["failover", "--to", "west"])["changed"], true);
}

#[test]
fn recover_leaves_a_failover_to_the_operator_and_saves_what_it_cut_off() {
    let _machine = light();
    let demo = two_regions();
    lose_east(&demo);
    demo.ctl(&["restart", "east"]);
    demo.status_says("Run `flotilla failback --to east");
    let report = recover(&demo, "--yes");
    let steps = report["steps"].to_string();
    assert_eq!(report["changed"], true);
    for words in ["step 1: `flotilla failback --to east`", "are healthy", "cut-off apply"] {
        assert!(steps.contains(words), "{steps}");
    }
    assert!(std::fs::read_to_string(demo.file("saved.jsonl")).unwrap().contains("\"lost\""));
    demo.redis("west", 0).becomes(&["SET", "home", "west"], "OK");
    demo.redis("east", 0).becomes(&["EXISTS", "kept", "home"], "2");
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn recover_resumes_a_link_before_the_failback_and_takes_no_step_unasked() {
    let _machine = light();
    let demo = two_regions();
    demo.does(&["link", "pause", "west", "--cluster", "east"]);
    lose_east(&demo);
    demo.refuses(&["recover", "--yes"], "Bring `east` back");
    demo.ctl(&["restart", "east"]);
    demo.status_says("Run `flotilla link resume west");
    demo.refuses(&["recover"], "pass --yes");
    for flag in ["--dry-run", "--yes"] {
        assert_eq!(demo.redis("east", 0).call(&["GET", "lost"]), "v");
        let steps = recover(&demo, flag)["steps"].to_string();
        assert!(steps.contains("step 1: `flotilla link resume west --cluster east`"), "{steps}");
        assert_eq!(steps.contains("step 2: `flotilla failback"), flag == "--yes", "{steps}");
    }
    demo.verify_equal();
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn recover_refills_a_wiped_standby_and_needs_every_cluster_listed() {
    let _machine = light();
    let demo = two_regions();
    demo.does(&["namespace", "create", "jobs", "--replicas=1", "--home=east", "--all-clusters"]);
    demo.does(&["status", "--wait", "--timeout", "60s"]);
    demo.wipe_west();
    demo.status_says("Run `flotilla link rejoin west");
    let steps = recover(&demo, "--yes")["steps"].to_string();
    for words in ["link rejoin west", "namespace create jobs --cluster west"] {
        assert!(steps.contains(words), "{steps}");
    }
    assert_eq!(demo.redis("west", 0).call(&["GET", "kept"]), "v");
    assert_eq!(recover(&demo, "--yes")["changed"], false);
    demo.verify_equal();

    let mut state: Json = serde_json::from_slice(&std::fs::read(&demo.state).unwrap()).unwrap();
    state["clusters"].as_array_mut().unwrap().truncate(1);
    let partial = demo.file("east-only.json");
    std::fs::write(&partial, state.to_string()).unwrap();
    let output = flotilla(&["recover", "--yes", "--state", partial.to_str().unwrap()]);
    let text = output_text(&output);
    assert!(output.status.code() == Some(2) && text.contains("add cluster `west`"), "{text}");
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn recover_rejoins_a_fenced_cluster_unless_it_has_keys_without_a_home() {
    let _machine = light();
    let demo = Demo::start_colocated(&["--nodes", "1"]);
    demo.moves_home(&["namespace", "home", "default", "east"]);
    demo.wait_healthy();
    demo.does(&["link", "fence", "west", "--cluster", "east", "--force"]);
    demo.status_says("Run `flotilla link rejoin west");
    select(demo.redis("east", 0), "2").becomes(&["SET", "kept", "v"], "OK");
    let mut west = select(demo.redis("west", 0), "1");
    west.becomes(&["SET", "exposed", "v"], "OK");
    demo.status_says(
        "`flotilla recover`. It stops and explains if the rejoin can lose writes to `1",
    );
    demo.refuses(&["recover", "--yes"], "may not survive the rejoin");
    assert_eq!(west.call(&["DEL", "exposed"]), "1");
    assert_eq!(recover(&demo, "--yes")["changed"], true);
    select(demo.redis("west", 0), "2").becomes(&["GET", "kept"], "v");
    demo.verify_equal();
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_rejoin_that_must_fence_an_older_copy_warns_and_is_left_to_the_operator() {
    let _machine = light();
    let demo = Demo::start(&["--nodes", "1", "--partitions", "1", "--rtt", "10ms"]);
    demo.copy_west();
    demo.restart_west().call(&["SET", "lost-by-west", "v"]);
    demo.redis("east", 0).becomes(&["GET", "lost-by-west"], "v");
    demo.ctl(&["kill", "east"]);
    demo.restore_west();
    demo.restart_west();
    demo.does(&["link", "fence", "east", "--cluster", "west", "--force"]);
    demo.ctl(&["restart", "east"]);
    demo.refuses(&["link", "rejoin", "east"], "it is `west` that must rejoin");
    demo.refuses(&["recover", "--yes"], "may not survive the rejoin");
    let rejoined = output_text(&demo.tool(&["link", "rejoin", "west"]));
    for words in ["may not survive the rejoin", "`west` is fenced: logs", "has rejoined"] {
        assert!(rejoined.contains(words), "{rejoined}");
    }
    demo.redis("west", 0).becomes(&["GET", "lost-by-west"], "v");
    demo.stop();
}
