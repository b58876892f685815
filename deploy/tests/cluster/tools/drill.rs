//! Some seeds of `flotilla chaos --scenario drill`.

use crate::harness::{binary, flotilla, light, output_text};
use std::process::Command;

fn assert_passes(seed: &str) {
    assert_passes_with(&[], seed);
}

fn assert_passes_with(flags: &[&str], seed: &str) -> String {
    let _machine = light();
    let output = flotilla(&[&["chaos", "--scenario", "drill", "--seed", seed], flags].concat());
    let text = output_text(&output);
    assert!(output.status.success() && text.contains(&format!("seed {seed}: passed")), "{text}");
    assert!(text.contains("; forwarded: ") && !text.contains("forwarded: 0 writes"), "{text}");
    text
}

/// A new incident changes the plans of all mixed seeds, so the test names the one that it means.
fn assert_mixed_passes(seed: &str, title: &str) {
    let text = assert_passes_with(&["--mixed"], seed);
    assert!(text.contains(&format!("plan of seed {seed}: {title};")), "{text}");
}

#[test]
fn the_writes_of_a_wiped_standby_never_reach_the_home() {
    assert_passes("1");
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn the_old_home_keeps_its_copy_if_the_new_home_dies_during_the_failback() {
    assert_passes("2");
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn no_data_tool_succeeds_with_the_data_of_a_half_filled_region() {
    assert_passes("3");
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_frozen_automatic_home_loses_no_write_that_waited_for_a_region() {
    assert_passes_with(&["--auto"], "42");
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_standby_without_a_syncer_starts_no_takeover() {
    assert_passes_with(&["--damage"], "1");
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_home_from_an_older_snapshot_gets_no_lease() {
    assert_passes_with(&["--damage"], "2");
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_standby_from_an_older_snapshot_does_not_take_over() {
    assert_passes_with(&["--damage"], "3");
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_takeover_harms_no_namespace_that_it_does_not_move() {
    assert_passes_with(&["--damage"], "4");
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn an_archive_offers_no_abandoned_write_without_a_warning() {
    assert_passes_with(&["--tools"], "2");
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn an_import_that_follows_notices_a_failover_and_a_failback() {
    assert_passes_with(&["--tools"], "6");
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn cut_off_writes_are_applied_once_across_a_second_failover() {
    assert_passes_with(&["--tools"], "8");
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_repaired_standby_does_not_take_over_before_it_is_refilled() {
    assert_passes_with(&["--repairs"], "4");
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_home_that_was_recreated_empty_overwrites_no_standby() {
    assert_passes_with(&["--repairs"], "8");
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn writes_survive_every_approved_stop_while_the_witness_is_down() {
    assert_passes_with(&["--repairs"], "3");
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_wipe_between_two_crashes_leaves_what_the_model_allows() {
    assert_mixed_passes("9445", "Manual: Kill + Wipe + Kill");
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_strict_home_without_its_standby_survives_a_switchover_to_itself() {
    assert_mixed_passes("302420", "Strict: Switchover, CutLink + Switchover");
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_node_is_repaired_after_a_split() {
    assert_mixed_passes("68713", "Manual: KillProcess, Split, NodeRepair");
}

/// Runs a seed in which no copy is marked incomplete. Only a checked build injects that bug.
fn assert_fails_unmarked(seed: &str, findings: &[&str]) {
    let (_machine, dir) = (light(), tempfile::tempdir().unwrap());
    let mut command = Command::new(binary());
    command.args(["chaos", "--scenario", "drill", "--repairs", "--seed", seed, "--dir"]);
    command.arg(dir.path()).env("FLOTILLA_FLAW", "IncompleteUnmarked").env_remove("FLOTILLA_STATE");
    let output = command.output().unwrap();
    let text = output_text(&output);
    assert_eq!(output.status.code(), Some(1), "{text}");
    for expected in findings {
        assert!(text.contains(expected), "no {expected:?} in {text}");
    }
    assert!(!text.contains("serves is violated"), "{text}");
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn status_reports_the_keys_that_an_unmarked_repaired_home_lacks() {
    let findings =
        ["an incomplete copy took over: `default` of west lacks", "`east` and `west` differ in"];
    assert_fails_unmarked("1", &findings);
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_checkpoint_undoes_the_rewind_to_an_unmarked_empty_copy() {
    // The drill has harmed only west.
    let findings = [
        "`default` of east lacks",
        "east lacks the consumer group",
        "the checkpoint has brought back every key and consumer group",
    ];
    assert_fails_unmarked("2", &findings);
}
