//! Two seeds of `flotilla chaos --scenario drill`.

use crate::harness::{flotilla, light, said};

fn assert_passes(seed: &str) {
    let _machine = light();
    let output = flotilla(&["chaos", "--scenario", "drill", "--seed", seed]);
    let text = said(&output);
    assert!(output.status.success() && text.contains(&format!("seed {seed}: passed")), "{text}");
}

#[test]
fn the_writes_of_a_wiped_standby_never_reach_the_home() {
    assert_passes("1");
}

#[test]
fn the_old_home_keeps_its_copy_if_the_new_home_dies_during_the_failback() {
    assert_passes("2");
}
