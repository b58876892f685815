//! Cursors, and rows received by full sync.

use super::*;

fn rows(key: &str, says: &str, at_: Stamp) -> Vec<KeyUpdate> {
    vec![KeyUpdate { key: key.into(), slot: 7, written: parse_delta(says, at_) }]
}

#[test]
fn full_sync_rows_are_visible_before_the_cursor_moves() {
    let mut scenario = Scenario::new();
    scenario.did(1, 10, "HSET h f 1", "hash; f=1").arrives(1, 2);
    let (now, none) = (stamp(10, 1), Entry::default());
    scenario.history.rows_arrive(at(3), &none, 1, &rows("h", "hash; f=1", now)).unwrap();
    scenario.shows(3, 11, "h", "hash f 1 1 -1");
    scenario.never(3, 12, "HDEL h f", &[""]).did(3, 12, "HDEL h f", "f gone");
    scenario.converges_to(20, "h", "none -2");
}

#[test]
fn a_full_sync_carries_nothing_that_its_source_did_not_know() {
    let mut scenario = Scenario::new();
    scenario.did(1, 10, "HSET h f 1", "hash; f=1").did(1, 20, "HSET h f 2", "hash; f=2");
    let none = Entry::default();
    for (says, ms) in [("f=3", 20), ("f=2", 21), ("hash", 21), ("floor", 20), ("g gone", 5)] {
        let rows = rows("h", says, stamp(ms, 1));
        assert!(scenario.history.rows_arrive(at(2), &none, 0, &rows).is_err(), "{says} at {ms}");
    }
    // Sending less is allowed: the rest may be collected, or hidden by a key tombstone.
    let old = rows("h", "f=1", stamp(10, 1));
    scenario.history.rows_arrive(at(2), &none, 0, &old).unwrap();
    // Cluster 3 knows nothing of it yet.
    assert!(scenario.history.rows_arrive(at(2), &none, 2, &old).is_err());
    scenario.converges_to(30, "h", "hash f 2 1 -1");
}

#[test]
fn rows_sent_without_key_metadata_expose_deleted_data() {
    let mut scenario = Scenario::new();
    scenario.did(1, 10, "HSET h f 1", "hash; f=1").did(1, 20, "DEL h", "floor");
    scenario.did(1, 30, "HSET h g 1", "hash; g=1");
    // The real code would show this if the key's metadata row were not sent. The checker knows the
    // key tombstone from the cursor.
    scenario.arrives(1, 2).shows(2, 31, "h", "hash g 1 1 -1");
    let before = Some(vec!["hash".into(), "f 1 g 1".into(), "2".into(), "-1".into()]);
    let command = Command { words: words("HDEL h x"), now: 31, before };
    assert!(scenario.history.idle(at(2), &command).is_err());
}

#[test]
fn exactly_the_writes_up_to_the_cursor_have_arrived() {
    let mut scenario = Scenario::new();
    scenario.did(1, 10, "HSET h f 1", "hash; f=1").did(1, 20, "HSET h f 2", "hash; f=2");
    let none = Entry::default();
    scenario.history.arrives(at(2), &none, at(1), 1);
    scenario.shows(2, 30, "h", "hash f 1 1 -1");
    scenario.history.arrives(at(2), &none, at(1), 0);
    scenario.shows(2, 30, "h", "hash f 1 1 -1");
    scenario.history.arrives(at(2), &none, at(1), 2);
    scenario.shows(2, 30, "h", "hash f 2 1 -1");
}

#[test]
fn a_group_receives_only_the_writes_to_its_slots() {
    let mut history = History::default();
    history.add(at(1), GroupSpec { counter: counter(1), slots: ALL });
    history.add((1, 0), GroupSpec { counter: counter(2), slots: (0, 6) });
    history.add((1, 1), GroupSpec { counter: counter(2), slots: (7, 16_383) });
    let mut scenario = Scenario { history, entries: 0 };
    scenario.did(1, 10, "HSET h f 1", "hash; f=1");
    for group in [0, 1] {
        scenario.history.arrives((1, group), &Entry::default(), at(1), 1);
    }
    assert_eq!(scenario.history.shows_at((1, 0), b"h", 11), ["none", "-2"]);
    assert_eq!(scenario.history.shows_at((1, 1), b"h", 11), ["hash", "f 1", "1", "-1"]);
}
