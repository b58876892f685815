//! What survives a delete or a reset from format level 5.

use super::*;

/// Cluster 2 has added 10 to `s`, and cluster 1 has seen that.
fn counter_of_ten() -> Scenario {
    let mut scenario = Scenario::at_level(Level::Five);
    scenario.did(2, 10, "INCRBY s 10", "text; . sum 10 since 10").arrives(2, 1);
    scenario
}

/// Clusters 1 and 2 have a field `f` that expires at 90.
fn expiring_field() -> Scenario {
    let mut scenario = Scenario::at_level(Level::Five);
    scenario.did(1, 10, "HSETEX h PXAT 90 FIELDS 1 f 1", "hash; f=1; f until 90").arrives(1, 2);
    scenario
}

#[test]
fn a_total_that_goes_on_after_a_reset_keeps_its_unseen_part() {
    for (line, says) in [("DEL s", "yields"), ("GETSET s 0", "yields; text; .=0")] {
        let mut scenario = counter_of_ten();
        scenario.never(1, 20, line, &[says, &says.replace("yields", "floor")]);
        scenario.did(1, 20, line, &format!("{says}; . takes 10@10.2"));
        scenario.did(2, 15, "INCRBY s 1", "text; . sum 11 since 10").arrives(2, 1);
        scenario.shows(1, 21, "s", if line == "DEL s" { "none -2" } else { "string 0 -1" });
        scenario.did(2, 30, "INCRBY s 2", "text; . sum 13 since 10").all_arrives();
        scenario.never(2, 40, "INCRBY s 4", &["text; . sum 4 since 40; after 20@1"]);
        scenario.did(2, 40, "INCRBY s 4", "text; . sum 17 since 10; after 20@1");
        scenario.converges_to(41, "s", "string 7 -1");
    }
}

#[test]
fn a_firm_tombstone_hides_a_total_also_below_a_yielding_one() {
    let mut scenario = counter_of_ten();
    scenario.never(1, 20, "SET s x", &["yields; text; .=x; . takes 10@10.2"]);
    scenario.did(1, 20, "SET s x", "floor; text; .=x").did(1, 21, "DEL s", "yields");
    scenario.did(2, 30, "INCRBY s 2", "text; . sum 12 since 10").converges_to(31, "s", "none -2");
}

#[test]
fn a_write_that_survives_a_delete_keeps_its_expiry_until_the_key_is_created_again() {
    let mut scenario = Scenario::at_level(Level::Five);
    scenario.did(1, 10, "HSET h f 1", "hash; f=1").did(1, 11, "PEXPIREAT h 90", "ends hash 90");
    scenario.arrives(1, 2).did(1, 20, "DEL h", "yields");
    scenario.never(2, 30, "HSET h g 2", &["hash; g=2", "hash; g=2; keeps 91"]);
    scenario.did(2, 30, "HSET h g 2", "hash; g=2; keeps 90").arrives(1, 2);
    scenario.shows(2, 31, "h", "hash g 2 1 90").shows(2, 90, "h", "none -2");
    scenario.never(1, 40, "HSET h e 3", &["hash; e=3"]);
    scenario.did(1, 40, "HSET h e 3", "hash; e=3; after 20@1");
    scenario.converges_to(90, "h", "hash e 3 g 2 2 -1");
}

#[test]
fn an_increment_that_survives_a_removal_keeps_the_expiry_of_its_field() {
    let mut scenario = expiring_field();
    scenario.never(1, 20, "HDEL h f", &["f gone", "f gone; f until 0"]);
    scenario.did(1, 20, "HDEL h f", "f gone; f voided");
    scenario.never(2, 30, "HINCRBY h f 2", &["hash; f sum 2 since 30"]);
    scenario.did(2, 30, "HINCRBY h f 2", "hash; f sum 2 since 30; f saw 90 of 10@1");
    scenario.all_arrives().shows(1, 31, "h", "hash f 2 1 f@90 -1");
    scenario.never(1, 40, "HPERSIST h FIELDS 1 f", &["f until 0"]);
    scenario.did(1, 40, "HPERSIST h FIELDS 1 f", "f until 0; f cancels 30@2");
    scenario.converges_to(90, "h", "hash f 2 1 -1");
}

#[test]
fn keepttl_on_a_field_undoes_no_renewal() {
    let mut scenario = expiring_field();
    scenario.did(1, 20, "HPEXPIREAT h 900 FIELDS 1 f", "f until 900");
    let line = "HSETEX h KEEPTTL FIELDS 1 f 2";
    scenario.never(2, 30, line, &["hash; f=2", "hash; f=2; f until 90"]);
    scenario.did(2, 30, line, "hash; f=2; f saw 90 of 10@1");
    scenario.converges_to(90, "h", "hash f 2 1 f@900 -1");
}
