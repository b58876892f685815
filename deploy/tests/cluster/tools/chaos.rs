//! A short run of every scenario, as `flotilla chaos` does it.

use crate::harness::{Process, alone, binary, busy, eventually, flotilla, output_text};
use std::os::unix::fs::PermissionsExt;

#[test]
#[ignore = "slow: run by make test-extra"]
fn promises_hold_while_each_process_dies_and_the_wan_is_cut() {
    let _machine = busy();
    let mut args = vec!["chaos", "--scenario", "each", "--seed", "1", "--load", "100"];
    // A cluster that returns is sent everything, which takes longer than the rest.
    args.extend(["--fault", "1s", "--long-cut", "3s", "--settle", "90"]);
    let output = flotilla(&args);
    assert!(output.status.success(), "{}", output_text(&output));
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn linked_clusters_recover_from_every_accident() {
    let _machine = busy();
    let output = flotilla(&["chaos", "--scenario", "accidents", "--seed", "1", "--load", "100"]);
    let report = output_text(&output);
    assert!(output.status.success(), "{report}");
    assert_eq!(report.matches(": passed, ").count(), 9, "{report}");
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_stretched_cluster_serves_while_two_datacenters_cannot_reach_each_other() {
    let _machine = busy();
    let mut args = vec!["chaos", "--mode", "stretched", "--scenario", "partial-partition"];
    args.extend(["--seed", "1", "--load", "100"]);
    let output = flotilla(&args);
    assert!(output.status.success(), "{}", output_text(&output));
}

/// Small and large nodes lay their threads out differently, and all other tests have only what fits this machine.
/// These ask for read leases, too, which no other scenario's do.
#[test]
fn nodes_of_one_two_and_four_threads_survive_the_loss_of_a_leader_together() {
    let _machine = busy();
    let dir = tempfile::tempdir().unwrap();
    let (program, run) = (dir.path().join("program"), dir.path().join("run"));
    let script = format!(
        r#"#!/bin/sh
case $3 in *-n1.toml) n=4 ;; *-n2.toml) n=2 ;; *) n=1 ;; esac
[ "$1" != node ] || grep -q '^threads =' "$3" || sed -i "1i threads = $n\nread_lease_ms = 5" "$3"
exec '{}' "$@"
"#,
        binary()
    );
    std::fs::write(&program, script).unwrap();
    std::fs::set_permissions(&program, PermissionsExt::from_mode(0o755)).unwrap();
    let mut args = vec!["chaos", "--datacenters", "east", "--scenario", "kill-leader"];
    args.extend(["--program", program.to_str().unwrap(), "--dir", run.to_str().unwrap()]);
    args.extend(["--seed", "1", "--fault", "1s"]);
    let output = flotilla(&args);
    assert!(output.status.success(), "{}", output_text(&output));
    let config = std::fs::read_to_string(run.join("config/east-n1.toml")).unwrap();
    assert!(config.starts_with("threads = 4\nread_lease_ms = 5\n"), "{config}");
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_stretched_cluster_survives_the_loss_of_a_datacenter() {
    let _machine = busy();
    let mut args = vec!["chaos", "--mode", "stretched", "--scenario", "kill-datacenter"];
    args.extend(["--seed", "1", "--load", "100", "--fault", "1s"]);
    let output = flotilla(&args);
    assert!(output.status.success(), "{}", output_text(&output));
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn three_clusters_survive_a_one_way_cut_between_any_two() {
    let _machine = busy();
    let mut args = vec!["chaos", "--datacenters", "a,b,c", "--scenario", "cut-one-way"];
    args.extend(["--seed", "1", "--load", "100", "--fault", "1s"]);
    let output = flotilla(&args);
    assert!(output.status.success(), "{}", output_text(&output));
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_syncer_that_was_paused_beyond_its_assignments_does_no_harm() {
    let _machine = busy();
    let mut args = vec!["chaos", "--scenario", "pause-syncer", "--syncers", "2"];
    args.extend(["--seed", "1", "--load", "100", "--fault", "1s"]);
    let output = flotilla(&args);
    assert!(output.status.success(), "{}", output_text(&output));
    assert!(
        output_text(&output).contains("reach the other clusters after"),
        "{}",
        output_text(&output)
    );
    assert!(output_text(&output).contains("status of east: healthy"), "{}", output_text(&output));
}

#[test]
fn a_scenario_that_would_break_nothing_is_refused_before_anything_starts() {
    for args in [
        &["kill-datacenter"][..],
        &["kill-syncer", "--mode", "stretched"],
        &["wipe-cluster", "--datacenters", "east"],
    ] {
        let output = flotilla(&[&["chaos", "--scenario"], args].concat());
        let report = output_text(&output);
        assert_eq!(output.status.code(), Some(2), "{report}");
        assert!(
            report.contains("does not apply to this topology") && !report.contains("starting"),
            "{report}"
        );
    }
}

#[test]
fn a_run_that_is_told_to_end_has_not_passed() {
    let _machine = busy();
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("log");
    let mut chaos = Process::start(&["chaos", "--minutes", "5", "--seed", "1"], &log);
    eventually("the clusters are started", || {
        let report = chaos.output();
        if report.contains("starting the clusters") { Ok(()) } else { Err(report) }
    });
    let status = chaos.terminate();
    assert_eq!(status.code(), Some(7), "{}", chaos.output());
}

#[test]
#[ignore = "needs root: run by make test-extra"]
fn what_was_acknowledged_is_there_after_the_power_of_all_nodes_was_cut() {
    let _machine = busy();
    let mut args = vec!["chaos", "--scenario", "power-cut", "--rounds", "2"];
    args.extend(["--seed", "1", "--load", "100"]);
    let output = flotilla(&args);
    let report = output_text(&output);
    assert!(output.status.success(), "{report}");
    assert!(!report.contains(" violated: "), "{report}");
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_cluster_joins_under_load_though_syncers_die() {
    let _machine = busy();
    // The scenario sees the full sync through heartbeats, so it must last several seconds.
    let mut args = vec!["chaos", "--scenario", "join", "--keys", "12000", "--kills", "2"];
    args.extend(["--rate", "1mbit", "--seed", "1", "--load", "50", "--fault", "500ms"]);
    args.extend(["--silence-max", "10s", "--settle", "90"]);
    let output = flotilla(&args);
    let report = output_text(&output);
    assert!(output.status.success(), "{report}");
    assert_eq!(report.matches("during the full sync").count(), 2, "{report}");
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn another_syncer_takes_over_and_the_time_is_reported() {
    let _machine = alone();
    let mut args = vec!["chaos", "--scenario", "syncer-takeover", "--rounds", "2"];
    args.extend(["--seed", "1", "--load", "100"]);
    let output = flotilla(&args);
    let report = output_text(&output);
    assert!(output.status.success(), "{report}");
    assert!(report.contains("takeover to others: median"), "{report}");
    assert!(report.contains("takeover from others: median"), "{report}");
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn other_nodes_lead_the_groups_of_one_that_is_killed_and_the_silence_is_told() {
    // Allows for a shared machine. `make failover` checks the target of 1.5 s.
    const OUTAGE_MS_MAX: f64 = 6000.0;
    let _machine = alone();
    let mut args = vec!["chaos", "--scenario", "failover", "--rounds", "2"];
    args.extend(["--seed", "1", "--load", "100"]);
    let output = flotilla(&args);
    let report = output_text(&output);
    let slow = |line: &&str| {
        let gap = line.split_once("accepted no writes for ").and_then(|it| it.1.split_once(" ms"));
        gap.is_some_and(|(ms, _)| ms.parse::<f64>().expect("a number") <= OUTAGE_MS_MAX)
    };
    let violated: Vec<&str> = report.lines().filter(|line| line.contains(" violated: ")).collect();
    let too_slow = !violated.is_empty() && violated.iter().all(slow);
    assert!(output.status.success() || too_slow, "{report}");
    assert!(report.contains("which led 4 of 12 groups"), "{report}");
    assert!(report.contains("of 8 groups"), "{report}");
}
