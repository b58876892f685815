//! The Ansible playbooks, run over SSH against hosts with systemd: see `tests/playbooks/run.py`.
//!
//! That needs root, cgroup v2 and about 4 GiB of memory. `make test` runs `limits.py` beside it,
//! which checks `--limit` without root.

use crate::harness::{alone, binary, flotilla, output_text};
use serde_json::Value;
use std::process::{Command, Stdio};

fn run(phases: &[&str]) {
    let _machine = alone();
    let mut command = Command::new("python3");
    command.args(["-B", "tests/playbooks/run.py", binary()]).args(phases).stdin(Stdio::null());
    assert!(command.status().expect("python3 starts").success(), "{phases:?}: see the output");
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn two_regions_gain_a_third_an_upgrade_and_new_certificates_under_load() {
    run(&["deploy", "region", "upgrade", "rotate"]);
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_node_is_added_and_removed_and_the_ca_is_replaced_under_load() {
    run(&["deploy", "nodes", "authority"]);
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_backup_is_restored_the_home_moves_and_harmful_changes_are_refused() {
    run(&["deploy", "backup", "homes", "guards"]);
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn one_command_deploys_a_stretched_cluster_with_a_password_and_pds_on_etcd() {
    run(&["stretched"]);
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn an_archiver_and_an_exporter_outlive_an_upgrade_and_a_new_ca() {
    run(&["deploy", "followers", "upgrade", "authority", "unfollow"]);
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn two_regions_and_a_witness_survive_the_loss_of_a_region() {
    run(&["deploy", "witness"]);
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn an_rpo_of_zero_deploys_an_automatic_home_that_later_runs_leave_alone() {
    run(&["zero_rpo"]);
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn declared_namespaces_are_deployed_with_their_homes_and_reach_a_new_region() {
    run(&["namespaces", "namespace_edits"]);
}

#[test]
fn rendering_reports_changes_and_invalid_files_in_json() {
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("site").display().to_string();
    let render = |file: &str| {
        let output = flotilla(&["topology", "render", file, "--out", &out, "--json"]);
        let report: Value = serde_json::from_slice(&output.stdout)
            .unwrap_or_else(|_| panic!("{}", output_text(&output)));
        (output.status.code(), report)
    };
    for changed in [true, false] {
        let (code, report) = render("examples/two-regions.toml");
        assert_eq!((code, &report["changed"]), (Some(0), &Value::Bool(changed)), "{report}");
    }
    let (code, report) = render("examples/topology.toml");
    assert_eq!(report["problems"][0]["message"], "the file has no hosts");
    assert_eq!(code, Some(1));
}
