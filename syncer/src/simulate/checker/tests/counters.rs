//! Counter totals, and how overwrites absorb them.

use super::*;

#[test]
fn increments_accumulate_and_the_totals_of_two_clusters_add_up() {
    let mut scenario = Scenario::new();
    scenario.did(1, 10, "HINCRBY h f 5", "hash; f sum 5 since 10").arrives(1, 2);
    scenario.never(
        1,
        20,
        "HINCRBY h f 2",
        &["hash; f=7", "hash; f sum 2 since 20", "f sum 7 since 10"],
    );
    scenario.did(1, 20, "HINCRBY h f 2", "hash; f sum 7 since 10");
    scenario.did(2, 30, "HINCRBY h f 1", "hash; f sum 1 since 30").converges_to(
        31,
        "h",
        "hash f 8 1 -1",
    );
}

#[test]
fn a_removed_counter_restarts_and_keeps_concurrent_increments() {
    let mut scenario = Scenario::new();
    scenario.did(2, 10, "HINCRBY h f 1", "hash; f sum 1 since 10").arrives(2, 1);
    scenario.never(
        1,
        20,
        "HDEL h f",
        &["f gone", "f gone; f takes 1@10.1", "f gone; f takes 2@10.2"],
    );
    scenario.did(1, 20, "HDEL h f", "f gone; f takes 1@10.2");
    scenario.did(2, 30, "HINCRBY h f 1", "hash; f sum 2 since 10");
    scenario.all_arrives().shows(1, 31, "h", "hash f 1 1 -1");
    scenario.did(2, 40, "HDEL h f", "f gone; f takes 2@30.2");
    scenario.never(2, 50, "HINCRBY h f 4", &["hash; f sum 6 since 10"]);
    scenario.did(2, 50, "HINCRBY h f 4", "hash; f sum 4 since 50").converges_to(
        51,
        "h",
        "hash f 4 1 -1",
    );
}

#[test]
fn a_key_tombstone_hides_a_total_by_its_first_increment() {
    let mut scenario = Scenario::new();
    scenario.did(2, 10, "HINCRBY h f 5", "hash; f sum 5 since 10").arrives(2, 1);
    scenario.did(1, 20, "DEL h", "floor").did(2, 30, "HINCRBY h f 1", "hash; f sum 6 since 10");
    scenario.all_arrives().shows(1, 31, "h", "none -2");
    scenario.never(2, 40, "HINCRBY h f 1", &["hash; f sum 7 since 10"]);
    scenario.did(2, 40, "HINCRBY h f 1", "hash; f sum 1 since 40").converges_to(
        41,
        "h",
        "hash f 1 1 -1",
    );
}

#[test]
fn the_later_counter_total_wins_even_if_it_is_smaller() {
    let mut scenario = Scenario::new();
    scenario.did(1, 10, "INCRBY s 5", "text; . sum 5 since 10").arrives(1, 2);
    scenario.did(1, 20, "INCRBY s -9", "text; . sum -4 since 10").converges_to(
        21,
        "s",
        "string -4 -1",
    );
}

#[test]
fn counter_totals_are_ignored_on_a_non_numeric_value() {
    let mut scenario = Scenario::new();
    scenario.did(1, 10, "INCRBY s 5", "text; . sum 5 since 10");
    scenario.did(2, 20, "APPEND s x", "text; .=x").converges_to(21, "s", "string x -1");
    assert_eq!(scenario.does(1, 30, "INCRBY s 1", ""), Ok(Answer::Error("ERR".into())));
    scenario.never(1, 30, "INCRBY s 1", &["text; . sum 6 since 10"]);
}

#[test]
fn a_local_overflow_is_refused_and_a_concurrent_one_saturates() {
    let most = i64::MAX;
    let mut scenario = Scenario::new();
    scenario.did(1, 10, &format!("SET s {most}"), &format!("floor; text; .={most}"));
    assert_eq!(scenario.does(1, 20, "INCRBY s 1", ""), Ok(Answer::Error("ERR".into())));
    scenario.arrives(1, 2).did(1, 30, "INCRBY s -5", "text; . sum -5 since 30");
    scenario.did(1, 31, "INCRBY s 5", "text; . sum 0 since 30").arrives(1, 2);
    scenario.did(2, 32, "INCRBY s -9", "text; . sum -9 since 32");
    scenario.did(2, 33, "INCRBY s 9", "text; . sum 0 since 32");
    scenario.did(1, 40, "INCRBY s -3", "text; . sum -3 since 30");
    scenario.did(2, 41, "INCRBY s -3", "text; . sum -3 since 32").all_arrives();
    scenario.did(1, 50, "INCRBY s 6", "text; . sum 3 since 30");
    scenario.did(2, 51, "INCRBY s 6", "text; . sum 3 since 32").converges_to(
        52,
        "s",
        &format!("string {most} -1"),
    );
}

#[test]
fn a_counter_reset_outlives_the_register_that_made_it() {
    let mut scenario = Scenario::new();
    scenario.did(1, 26, "HINCRBY h f 4", "hash; f sum 4 since 26");
    scenario.did(1, 27, "HDEL h f", "f gone; f takes 4@26.1").arrives(1, 2);
    // Cluster 2 has collected the removal and the counter total, so its register absorbs nothing.
    scenario.did(2, 57, "HSET h f 9", "hash; f=9").did(2, 62, "HDEL h f", "f gone");
    scenario.converges_to(70, "h", "none -2");
}

#[test]
fn an_overwrite_absorbs_the_counter_totals_still_present() {
    let mut scenario = Scenario::new();
    scenario.did(1, 10, "HINCRBY h f 4", "hash; f sum 4 since 10").arrives(1, 2);
    scenario.never(
        2,
        20,
        "HSET h f 9",
        &["hash; f=9", "hash; f=9; f takes 3@10.1", "hash; f=9; f keeps 1"],
    );
    scenario.did(2, 20, "HSET h f 9", "hash; f=9; f takes 4@10.1; f keeps 1");
    // A total that no longer counts must still be absorbed as long as it is stored.
    scenario.never(2, 30, "HSET h f 8", &["hash; f=8; f keeps 1"]);
    scenario.did(2, 30, "HSET h f 8", "hash; f=8; f takes 4@10.1; f keeps 1");
    scenario.did(2, 40, "HSET h f 7", "hash; f=7").converges_to(41, "h", "hash f 7 1 -1");
}

#[test]
fn a_late_increment_adds_to_a_value_that_absorbed_the_earlier_ones() {
    let mut scenario = Scenario::new();
    scenario.did(1, 10, "HINCRBY h f 4", "hash; f sum 4 since 10").arrives(1, 2);
    scenario.did(2, 20, "HSET h f 100", "hash; f=100; f takes 4@10.1");
    scenario.did(1, 15, "HINCRBY h f 3", "hash; f sum 7 since 10").converges_to(
        30,
        "h",
        "hash f 103 1 -1",
    );
}
