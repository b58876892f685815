//! Expiries.

use super::*;

#[test]
fn an_expiry_that_a_command_observed_is_recorded_in_an_entry() {
    let mut scenario = Scenario::new();
    scenario.did(1, 10, "HSET h f 1", "hash; f=1").did(1, 11, "PEXPIREAT h 20", "ends hash 20");
    scenario.never(1, 20, "DEL h", &[""]);
    let entry = Entry { clock: stamp(20, 1).clock, ..Entry::default() };
    assert_eq!(scenario.history.own(at(1), &entry, Vec::new(), None), Ok(None));
    scenario.did(1, 20, "DEL h", "").converges_to(20, "h", "none -2");
}

#[test]
fn an_expiry_hides_only_older_writes() {
    let mut scenario = Scenario::new();
    scenario.did(1, 1, "HSET h f 1", "hash; f=1").arrives(1, 2);
    scenario.did(1, 2, "PEXPIREAT h 5", "ends hash 5").did(2, 7, "HSET h g 1", "hash; g=1");
    scenario.shows(2, 7, "h", "hash f 1 g 1 2 -1");
    scenario.all_arrives().shows(1, 4, "h", "hash f 1 g 1 2 5").converges_to(
        7,
        "h",
        "hash g 1 1 -1",
    );
}

#[test]
fn an_expiry_is_never_written_as_a_key_tombstone() {
    let mut scenario = Scenario::new();
    scenario.did(1, 1, "HSET h f 1", "hash; f=1").did(1, 2, "PEXPIREAT h 5", "ends hash 5");
    scenario.never(1, 7, "HSET h g 1", &["floor; hash; g=1", "over 5@1; hash; g=1", ""]);
    scenario.did(1, 7, "HSET h g 1", "hash; g=1");
    // An extension from before the expiry is still in flight. Once it arrives, nothing has expired.
    let mut scenario = Scenario::new();
    scenario.did(1, 1, "HSET h f 1", "hash; f=1").did(1, 2, "PEXPIREAT h 5", "ends hash 5");
    scenario.arrives(1, 2).did(2, 4, "PEXPIREAT h 9", "ends hash 9");
    scenario.did(1, 7, "HSET h g 1", "hash; g=1").converges_to(8, "h", "hash f 1 g 1 2 9");
}

#[test]
fn an_expiry_is_written_exactly_and_one_in_the_past_deletes() {
    let mut scenario = Scenario::new();
    scenario.did(1, 10, "SET s 1", "floor; text; .=1");
    scenario.never(1, 11, "PEXPIREAT s 20", &["", "ends text 21", "ends hash 20", "floor"]);
    scenario.never(1, 11, "PEXPIREAT s 9", &["", "ends text 9"]);
    scenario.did(1, 11, "PEXPIREAT s 20", "ends text 20");
    scenario.never(1, 12, "SET s 2", &["text; .=2", "floor; text; .=2; ends text 20"]);
    scenario.never(1, 12, "SET s 2 KEEPTTL", &["floor; text; .=2", "text; .=2; ends text 20"]);
    scenario.did(1, 12, "SET s 2 KEEPTTL", "text; .=2").shows(1, 12, "s", "string 2 20");
    scenario.never(1, 13, "SET s 3 PXAT 30", &["floor; text; .=3", "text; .=3; ends text 30"]);
    scenario.did(1, 13, "SET s 3 PXAT 30", "floor; text; .=3; ends text 30");
    scenario.never(1, 14, "PERSIST s", &["", "ends text 30"]).did(
        1,
        14,
        "PERSIST s",
        "ends text 0",
    );
    scenario.never(1, 15, "PERSIST s", &["ends text 0"]);
    scenario.did(1, 15, "GETEX s PXAT 15", "floor").converges_to(16, "s", "none -2");
}

#[test]
fn a_new_expiry_keeps_expired_elements_hidden() {
    let mut scenario = Scenario::new();
    scenario.did(1, 4, "HSET h f 1", "hash; f=1").did(1, 5, "PEXPIREAT h 10", "ends hash 10");
    scenario.did(1, 12, "HSET h g 2", "hash; g=2");
    scenario.never(1, 13, "PEXPIREAT h 30", &["ends hash 30", "ends hash 30 low 9"]);
    scenario.did(1, 13, "PEXPIREAT h 30", "ends hash 30 low 10");
    scenario.never(1, 14, "PERSIST h", &["ends hash 0"]);
    scenario.did(1, 14, "PERSIST h", "ends hash 0 low 10").converges_to(15, "h", "hash g 2 1 -1");
}

#[test]
fn low_may_be_higher_if_it_hides_nothing_visible() {
    let mut scenario = Scenario::new();
    scenario.did(1, 12, "HSET h g 2", "hash; g=2").did(
        1,
        20,
        "HINCRBY h c 2",
        "hash; c sum 2 since 20",
    );
    scenario.never(1, 30, "PEXPIREAT h 90", &["ends hash 90 low 13", "ends hash 90 low 20"]);
    scenario.did(1, 30, "PEXPIREAT h 90", "ends hash 90 low 12");
    scenario.did(1, 31, "HDEL h g", "g gone");
    scenario.did(1, 32, "HINCRBY h c 2", "hash; c sum 4 since 20");
    // A counter total is hidden if its first increment is.
    scenario.never(1, 33, "PEXPIREAT h 91", &["ends hash 91 low 21", "ends hash 91 low 11"]);
    scenario.did(1, 33, "PEXPIREAT h 91", "ends hash 91 low 20").converges_to(
        40,
        "h",
        "hash c 4 1 91",
    );
}

#[test]
fn an_expiry_cancelled_by_a_delete_is_not_remembered() {
    let mut scenario = Scenario::new();
    scenario.did(1, 4, "SET s 1 PXAT 10", "floor; text; .=1; ends text 10");
    scenario.did(1, 8, "DEL s", "floor").did(1, 9, "APPEND s x", "text; .=x");
    scenario.did(1, 12, "PEXPIREAT s 20", "ends text 20").converges_to(13, "s", "string x 20");
}

#[test]
fn a_recreated_key_does_not_inherit_the_emptied_keys_expiry() {
    let mut scenario = Scenario::new();
    scenario.did(1, 10, "HSET h f 1", "hash; f=1").did(1, 11, "PEXPIREAT h 50", "ends hash 50");
    scenario.did(1, 12, "HDEL h f", "f gone");
    scenario.never(1, 13, "HSET h f 2", &["hash; f=2", "hash; f=2; ends hash 50"]);
    scenario.did(1, 13, "HSET h f 2", "hash; f=2; ends hash 0");
    scenario.never(1, 14, "HSET h g 2", &["hash; g=2; ends hash 0"]);
    scenario.converges_to(60, "h", "hash f 2 1 -1");
}

#[test]
fn clearing_an_expiry_keeps_expired_elements_hidden() {
    let mut scenario = Scenario::new();
    scenario.did(1, 1, "HSET h e 1", "hash; e=1").did(1, 2, "PEXPIREAT h 5", "ends hash 5");
    scenario.did(1, 6, "HSET h f 1", "hash; f=1").did(1, 7, "PEXPIREAT h 50", "ends hash 50 low 5");
    scenario.did(1, 8, "HDEL h f", "f gone");
    scenario.never(1, 9, "HSET h f 2", &["hash; f=2", "hash; f=2; ends hash 0"]);
    scenario.did(1, 9, "HSET h f 2", "hash; f=2; ends hash 0 low 5").converges_to(
        60,
        "h",
        "hash f 2 1 -1",
    );
}

#[test]
fn a_past_expiry_needs_no_clearing() {
    let mut scenario = Scenario::new();
    scenario.did(1, 1, "HSET h e 1", "hash; e=1").did(1, 2, "PEXPIREAT h 5", "ends hash 5");
    scenario.never(1, 6, "HSET h f 1", &["hash; f=1; ends hash 0", "hash; f=1; ends hash 0 low 5"]);
    scenario.did(1, 6, "HSET h f 1", "hash; f=1").converges_to(7, "h", "hash f 1 1 -1");
}

#[test]
fn an_expiry_applies_only_to_the_type_it_was_set_on() {
    let mut scenario = Scenario::new();
    scenario.did(1, 1, "HSET k f 1", "hash; f=1").did(2, 2, "APPEND k v", "text; .=v");
    scenario.did(2, 3, "PEXPIREAT k 5", "ends text 5").did(1, 4, "HSET k g 1", "hash; g=1");
    scenario.converges_to(9, "k", "hash g 1 1 -1");
    // The old expiry belongs to another type, so it is neither carried into `low` nor cleared.
    scenario.never(1, 10, "PEXPIREAT k 20", &["ends hash 20 low 5"]);
    scenario.did(1, 10, "PEXPIREAT k 20", "ends hash 20");
}
