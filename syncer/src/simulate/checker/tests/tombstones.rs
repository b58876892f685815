//! Type registers, values, element removals and key deletes.

use super::*;

#[test]
fn a_value_that_is_set_again_has_a_new_timestamp() {
    let mut scenario = Scenario::new();
    scenario.did(1, 10, "HSET h f 1", "hash; f=1").arrives(1, 2);
    scenario.did(2, 30, "HDEL h f", "f gone");
    scenario.never(1, 50, "HSET h f 1", &["", "hash", "f=1"]);
    scenario.did(1, 50, "HSET h f 1", "hash; f=1").converges_to(60, "h", "hash f 1 1 -1");
}

#[test]
fn a_failed_condition_writes_nothing() {
    let mut scenario = Scenario::new();
    scenario.did(1, 10, "SET s 1", "floor; text; .=1");
    scenario.never(1, 20, "SET s 2 NX", &["text; .=1", "floor; text; .=2"]);
    scenario.did(1, 20, "SET s 2 NX", "");
    assert_eq!(scenario.does(1, 21, "SET s 2 NX", ""), Ok(Answer::Null));
    assert_eq!(scenario.does(1, 21, "HSET s f 2", ""), Ok(Answer::Error("WRONGTYPE".into())));
    scenario.never(1, 22, "HSET s f 2", &["hash; f=2"]);
}

#[test]
fn a_value_survives_the_key_tombstone_with_the_same_timestamp() {
    let mut scenario = Scenario::new();
    scenario.did(1, 10, "HSET k f 1", "hash; f=1").arrives(1, 2);
    scenario.never(
        1,
        20,
        "SET k v",
        &["text; .=v", "floor; .=v", "floor; text", "floor; text; .=w"],
    );
    scenario.did(1, 20, "SET k v", "floor; text; .=v");
    scenario.shows(1, 20, "k", "string v -1").shows(2, 20, "k", "hash f 1 1 -1");
    scenario.converges_to(20, "k", "string v -1");
}

#[test]
fn the_cluster_id_breaks_a_tie_between_concurrent_values() {
    let mut scenario = Scenario::new();
    scenario.did(1, 10, "SET k a", "floor; text; .=a").did(2, 10, "SET k b", "floor; text; .=b");
    scenario.converges_to(11, "k", "string b -1");
}

#[test]
fn the_later_type_wins_and_the_other_stays_hidden() {
    let mut scenario = Scenario::new();
    scenario.did(1, 10, "HSET k f 1", "hash; f=1").did(2, 20, "APPEND k v", "text; .=v");
    scenario.did(1, 30, "HSET k g 3", "hash; g=3");
    scenario.all_arrives().shows(2, 40, "k", "hash g 3 1 -1");
    scenario.did(1, 50, "HDEL k g", "g gone");
    scenario.never(1, 60, "HSET k f 2", &["f=2", "hash; f=2; g gone", "hash; g=2"]);
    scenario.did(1, 60, "HSET k h 2", "hash; h=2").converges_to(60, "k", "hash h 2 1 -1");
}

#[test]
fn the_tombstone_of_a_losing_type_may_be_written_but_no_higher_one() {
    let mut scenario = Scenario::new();
    scenario.did(1, 10, "HSET k f 1", "hash; f=1").did(1, 20, "HDEL k f", "f gone");
    scenario.never(1, 30, "APPEND k v", &["over 20@1; text; .=v", "floor; text; .=v", ".=v"]);
    scenario.did(1, 30, "APPEND k v", "over 10@1; text; .=v").converges_to(30, "k", "string v -1");
}

#[test]
fn a_removal_writes_no_type_and_affects_only_existing_elements() {
    let mut scenario = Scenario::new();
    scenario.never(1, 5, "HDEL h f", &["f gone"]).did(1, 5, "HDEL h f", "");
    scenario.did(1, 10, "HSET h f 1", "hash; f=1");
    scenario.never(1, 20, "HDEL h f", &["", "hash; f gone", "floor", "f gone; g gone"]);
    scenario.never(1, 20, "HDEL h g", &["g gone"]);
    scenario.did(1, 20, "HDEL h f", "f gone").converges_to(21, "h", "none -2");
}

#[test]
fn a_delete_writes_a_tombstone_only_if_the_key_exists() {
    let mut scenario = Scenario::new();
    scenario.never(1, 5, "DEL h", &["floor"]).did(1, 5, "DEL h", "");
    scenario.did(1, 10, "HSET h f 1", "hash; f=1").arrives(1, 2);
    scenario.never(2, 20, "DEL h", &["", "f gone", "hash; floor"]);
    scenario.did(2, 20, "DEL h", "floor").did(1, 15, "HSET h g 1", "hash; g=1");
    scenario.did(1, 25, "HSET h h 1", "hash; h=1").converges_to(30, "h", "hash h 1 1 -1");
}

#[test]
fn a_timestamp_exceeds_all_that_its_group_knew() {
    let mut scenario = Scenario::new();
    scenario.did(2, 30, "HSET h f 1", "hash; f=1").arrives(2, 1);
    scenario.never(1, 20, "HSET h f 2", &["hash; f=2"]);
    let foreign = stamp(40, 2);
    assert!(scenario.does_at(1, foreign, "HSET h f 2", parse_delta("hash; f=2", foreign)).is_err());
    scenario.did(1, 31, "HSET h f 2", "hash; f=2").converges_to(31, "h", "hash f 2 1 -1");
}

#[test]
fn an_entry_contains_exactly_the_writes_of_its_command() {
    let mut scenario = Scenario::new();
    let update = |key: &str| {
        let written = parse_delta("hash; f=1", stamp(10, 1));
        KeyUpdate { key: key.into(), slot: 7, written }
    };
    let now = stamp(10, 1);
    let entry = Entry { index: 1, first: now, last: now, clock: now.clock };
    let command = Command { words: words("HSET h f 1"), now: 10, before: None };
    let mut own = |update, command| scenario.history.own(at(1), &entry, update, command);
    assert!(own(vec![update("h")], None).is_err(), "maintenance must not write keys");
    assert!(own(vec![update("h"), update("i")], Some(&command)).is_err(), "another key");
    assert!(own(vec![], Some(&command)).is_err(), "it wrote nothing");
    assert!(own(vec![update("h")], Some(&command)).is_ok());
}

#[test]
fn a_resurrected_key_is_detected_when_a_command_sees_it() {
    let mut scenario = Scenario::new();
    scenario.did(1, 10, "HSET h e 1", "hash; e=1").arrives(1, 2).did(2, 20, "DEL h", "floor");
    scenario.arrives(2, 3).arrives(1, 3);
    let seen = |lines: &[&str]| Some(lines.iter().map(|line| (*line).to_owned()).collect());
    let mut command = Command { words: words("DEL h"), now: 30, before: seen(&["none", "-2"]) };
    assert_eq!(scenario.history.idle(at(3), &command), Ok(Answer::Int(0)));
    command.before = seen(&["hash", "e 1", "1", "-1"]);
    let wrong = scenario.history.idle(at(3), &command).unwrap_err();
    assert!(wrong.contains("found"), "{wrong}");
}
