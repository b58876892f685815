//! Hash field expiry. `f until 30 low 20` is the expiry register of `f`.

use super::*;

#[test]
fn an_expiry_writes_no_value_and_hides_the_totals_before_it() {
    let mut scenario = Scenario::new();
    scenario.did(1, 10, "HSET h f 1 g 2", "hash; f=1; g=2");
    let expire = "HPEXPIREAT h 30 FIELDS 1 f";
    let wrong = ["", "f=1; f until 30", "hash; f until 30", "f until 31", "f until 30 low 11"];
    scenario.never(1, 11, expire, &wrong);
    scenario.did(1, 11, expire, "f until 30");
    scenario.never(1, 12, "HINCRBY h f 2", &["hash; f=3; f until 30"]);
    scenario.did(1, 12, "HINCRBY h f 2", "hash; f sum 2 since 12");
    scenario.shows(1, 29, "h", "hash f 3 g 2 2 f@30 -1").converges_to(30, "h", "hash g 2 1 -1");
}

#[test]
fn an_expired_field_hides_older_writes_and_not_a_renewal() {
    let mut scenario = Scenario::new();
    scenario.did(2, 9, "HSET h f old", "hash; f=old");
    scenario.did(1, 10, "HSETEX h PXAT 30 FIELDS 1 f 1", "hash; f=1; f until 30").arrives(1, 3);
    scenario.arrives(2, 1).shows(1, 30, "h", "none -2");
    scenario.did(3, 20, "HPERSIST h FIELDS 1 f", "f until 0").converges_to(
        40,
        "h",
        "hash f 1 1 -1",
    );
}

#[test]
fn a_reply_that_depends_on_an_expiry_needs_an_entry() {
    let mut scenario = Scenario::new();
    scenario.did(1, 10, "HSETEX h PXAT 30 FIELDS 1 f 1", "hash; f=1; f until 30");
    scenario.did(1, 11, "HSET h g 2", "hash; g=2");
    scenario.did(1, 30, "HDEL h x", "").never(1, 30, "HDEL h f", &[""]);
}

#[test]
fn an_expiry_that_is_marked_as_passed_advances_the_clock() {
    let mut scenario = Scenario::new();
    scenario.did(1, 10, "HSETEX h PXAT 30 FIELDS 1 f 1", "hash; f=1; f until 30");
    let rows = [KeyUpdate {
        key: "h".into(),
        slot: 7,
        written: Written { expired_ms: 30, ..parse_delta("f until 30", stamp(10, 1)) },
    }];
    let entry = |ms: u64| Entry { clock: ms << 16, ..Entry::default() };
    assert!(scenario.history.rows_arrive(at(2), &entry(29), 0, &rows).is_err());
    scenario.history.rows_arrive(at(2), &entry(30), 0, &rows).unwrap();
}
