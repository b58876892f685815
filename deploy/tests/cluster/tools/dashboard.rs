//! The dashboard in Chromium, against a demo under load. The scripts are in `tests/dashboard`.
//! `FLOTILLA_SCREENSHOTS` names a directory for a screenshot of each state.
//!
//! `FLOTILLA_CHROMIUM` names the browser, if it is not `chromium` on the `PATH`. The charted lag
//! must stay within 2 s of the truth throughout a cut of `FLOTILLA_DASHBOARD_CUT_SECONDS` (15).

use crate::harness::{Demo, binary, busy, libraries, output_text};
use std::process::{Command, Stdio};

fn browse(script: &str, demo_args: &[&str]) {
    browse_demo(script, || Demo::start(&[&["--load"], demo_args].concat()));
}

fn browse_demo(script: &str, start: impl FnOnce() -> Demo) {
    let installed = libraries().join("playwright/node_modules");
    assert!(installed.exists(), "{} is missing: run `make setup-test`", installed.display());
    let _machine = busy();
    let demo = start();
    let output = Command::new("node")
        .arg(format!("tests/dashboard/{script}"))
        .envs([("FLOTILLA_BIN", binary()), ("FLOTILLA_STATE", demo.state.as_str())])
        .env("NODE_PATH", installed)
        .stdin(Stdio::null())
        .output()
        .expect("node starts");
    assert!(output.status.success(), "{script}: {}", output_text(&output));
    print!("{}", String::from_utf8_lossy(&output.stdout));
    demo.stop();
}

#[test]
fn the_dashboard_follows_a_cut_a_catch_up_and_the_loss_of_a_region() {
    browse("outage.js", &["--nodes", "1", "--partitions", "2"]);
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn the_dashboard_has_five_addressable_views_that_stay_legible_with_eight_regions() {
    browse("views.js", &["--nodes", "1", "--partitions", "1"]);
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn the_dashboard_names_each_crisis_and_its_one_remedy() {
    browse_demo("crises.js", || Demo::start_colocated(&["--nodes", "1"]));
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn the_dashboard_shows_the_lease_the_voters_and_whether_a_failover_could_happen() {
    browse_demo("automatic.js", || {
        Demo::start(&["--witness", "--nodes", "1", "--partitions", "1"])
    });
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn the_dashboard_shows_three_regions_also_on_a_phone_and_in_dark_mode() {
    browse(
        "three_regions.js",
        &["--datacenters", "east,west,north", "--nodes", "1", "--partitions", "1"],
    );
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn the_dashboard_shows_a_stretched_cluster_and_keeps_its_history_when_pd_is_killed() {
    browse("stretched.js", &["--mode", "stretched", "--datacenters", "east,west,north"]);
}
