//! Writes that no row shows any more, and saved expiries that have passed.

use super::keys::{CHANGED, Regions, SAVE_MS, parsed, rows_of, run};
use crate::links::Links;
use crate::plan::{Decision, Reason};
use crate::written::{Logged, Past};
use flotilla_base::flaws::{self, LaterFlaw};
use flotilla_topology::ids::ClusterId;
use flotilla_topology::stamp::{Hlc, Stamp};

fn written_at(ms: u64) -> Logged {
    Logged::Latest(Some(Stamp { hlc: Hlc::from_ms(ms), cluster: ClusterId(1) }))
}

/// The old home has collected its garbage just before the save.
fn collected(shared: &str, cut_off: &str) -> Regions {
    let mut regions = Regions::new(shared, cut_off);
    regions.old.wall_ms = SAVE_MS - 100;
    regions.collect();
    regions
}

fn ops(regions: &Regions) -> String {
    let records = regions.records();
    Vec::from_iter(records.iter().map(|it| it["op"].as_str().unwrap())).join(" ")
}

#[test]
fn a_collected_removal_is_saved_and_applied() {
    for (shared, cut_off, expected) in [
        ("SET k v", "DEL k", "delete"),
        ("INCRBY k 5", "DEL k", "delete"),
        ("PFADD k a", "DEL k", "delete"),
        ("SET k v", "PEXPIREAT k 2500", "delete"),
        ("SADD k a b", "SREM k a", "remove"),
        ("SADD k a b", "DEL k; SADD k c", "remove remove put"),
        ("SADD k a", "DEL k; RPUSH k b", "delete put"),
        ("ZADD k 1 a 2 b", "ZPOPMIN k", "remove"),
        ("HINCRBY k a 1; HSET k b 2", "HDEL k a", "remove"),
        ("RPUSH k a b c", "LPOP k; RPOP k", "remove remove"),
        ("RPUSH k a", "LPOP k", "delete"),
        ("XADD k 1-1 f v; XADD k 2-1 f v", "XTRIM k MAXLEN 1", "remove"),
        ("XADD k 5-1 f v", "DEL k; XADD k 6-1 f v", "remove put"),
        ("SET k v PXAT 9000", "PERSIST k", "persist"),
        ("HSETEX k PXAT 9000 FIELDS 2 a 1 b 2", "HPERSIST k FIELDS 1 a", "put"),
    ] {
        let mut regions = collected(shared, cut_off);
        assert_eq!(ops(&regions), expected, "{shared}; {cut_off}");
        assert_eq!(regions.records()[0]["collected"], true, "{cut_off}");
        let old = flaws::with_later(LaterFlaw::CollectedRemovalsUnsaved, || regions.records());
        assert!(old.iter().all(|it| it["collected"] != true), "{cut_off}");
        regions.step(&regions.save(), None);
        assert!(regions.are_equal(), "{shared}; {cut_off}");
    }
}

#[test]
fn an_emptied_key_does_not_pass_its_expiry_on_to_another_type() {
    let mut regions = Regions::new("", "ZADD k 1 m; PEXPIREAT k 9000; ZREM k m; SADD k x");
    assert!(!ops(&regions).contains("expire"), "{:?}", regions.records());
    regions.step(&regions.save(), None);
    assert!(regions.are_equal());
}

#[test]
fn no_removal_is_invented() {
    assert_eq!(ops(&collected("SET k v PXAT 2500", "")), "", "it has expired in both");
    let hash = "HSET k a 1; HSETEX k PXAT 2500 FIELDS 1 b 2";
    assert_eq!(ops(&collected(hash, "")), "", "a field has expired in both");

    let mut regions = collected("SADD k a", "");
    run(&mut regions.home, "SADD k b; PEXPIREAT k 9000");
    assert_eq!(ops(&regions), "", "the rest has never arrived");

    let regions = Regions { is_wiped: true, ..collected("SET k v", "DEL k") };
    assert_eq!(ops(&regions), "", "it may be lost");
}

#[test]
fn a_removal_that_may_be_a_loss_is_named_and_not_applied() {
    for (shared, cut_off) in
        [("SET k v", "DEL k"), ("SADD k a b", "SREM k a"), ("SET k v PXAT 9000", "PERSIST k")]
    {
        let regions = Regions { is_vouched: false, ..collected(shared, cut_off) };
        let decision = regions.decide(&regions.save(), None);
        assert_eq!(decision, Decision::Skip(Reason::Ambiguous), "{cut_off}");
    }
}

#[test]
fn a_key_that_may_have_expired_before_a_renewal_is_kept() {
    let mut regions = Regions::new("SET k v PXAT 2500", "");
    (regions.home.wall_ms, regions.old.wall_ms) = (2200, 2900);
    regions.home.line("PERSIST k");
    regions.home.collect_alone();
    regions.collect();
    for theirs in [Logged::Unknown, written_at(2200)] {
        regions.theirs.logged = theirs;
        assert_eq!(regions.records()[0]["base"], "changed", "an earlier release skips it too");
        assert_eq!(regions.decide(&regions.save(), None), Decision::Skip(Reason::Ambiguous));
    }
    regions.ours.logged = Logged::Latest(None);
    assert_eq!(ops(&regions), "", "the old home's log has no write");
}

#[test]
fn a_collected_removal_skips_a_changed_key() {
    let mut regions = collected("SADD k a b", "SREM k a");
    run(&mut regions.home, "SADD k c");
    assert_eq!(regions.decide(&regions.save(), None), CHANGED);
}

#[test]
fn the_target_of_a_collected_move_is_skipped_with_its_source() {
    let mut regions = collected("RPUSH {t}a job other", "LMOVE {t}a {t}b LEFT RIGHT");
    run(&mut regions.home, "RPUSH {t}a later");
    let mut links = Links::new(true);
    for (number, key) in [b"{t}a", b"{t}b"].into_iter().enumerate() {
        let (saved, home) = (parsed(&regions.records_of(key)), rows_of(&regions.home, key));
        let decision = saved.decide(&home, None, false, SAVE_MS);
        links.add((number, None), (&saved, &home), &decision, SAVE_MS).unwrap();
    }
    links.rounds(2);
    assert_eq!(links.held_by(1), Some("{t}a".into()));
}

#[test]
fn a_collected_rename_is_skipped_whole_if_the_survivor_has_replaced_its_source() {
    let mut regions = collected("SET {t}a v", "RENAME {t}a {t}b");
    run(&mut regions.home, "APPEND {t}a later");
    regions.ours.logged = Logged::Latest(rows_of(&regions.old, b"{t}b").stamps().max());
    assert_eq!(regions.records_of(b"{t}a").len(), 1);
    let mut links = Links::new(true);
    for (number, key) in [b"{t}a", b"{t}b"].into_iter().enumerate() {
        let (saved, home) = (parsed(&regions.records_of(key)), rows_of(&regions.home, key));
        let decision = saved.decide(&home, None, false, SAVE_MS);
        assert_eq!(decision == Decision::Skip(Reason::Ambiguous), number == 0, "{decision:?}");
        links.add((number, None), (&saved, &home), &decision, SAVE_MS).unwrap();
    }
    links.rounds(2);
    assert_eq!(links.held_by(1), Some("{t}a".into()));
}

#[test]
fn a_change_that_the_survivor_has_collected_skips_the_key() {
    for (shared, cut_off, change, logged) in [
        ("SET k a", "SET k b", "DEL k", written_at(SAVE_MS)),
        ("HSET k a 1 b 1", "HSET k a 2", "HDEL k a", written_at(SAVE_MS)),
        ("SADD k a; PEXPIREAT k 9000", "SADD k b", "PERSIST k", Logged::Unknown),
        (
            "HSETEX k PXAT 9000 FIELDS 1 a 1",
            "HINCRBY k a 1",
            "HPERSIST k FIELDS 1 a",
            Logged::Unknown,
        ),
    ] {
        let mut regions = Regions::new(shared, cut_off);
        run(&mut regions.home, change);
        regions.theirs = Past { logged, horizon_ms: regions.home.collect_alone() };
        assert_eq!(regions.decide(&regions.save(), None), CHANGED, "{change}");
    }
    let mut regions = Regions::new("", "SET k b");
    regions.theirs.logged = Logged::Unknown;
    let saved = regions.save();
    let mut home = rows_of(&regions.home, b"k");
    assert!(saved.records[0].unchecked && saved.creates(&home));
    home.logged = Hlc::from_ms(SAVE_MS);
    assert_eq!(saved.decide(&home, None, false, SAVE_MS), CHANGED, "after the save");
}

#[test]
fn a_value_that_has_expired_only_in_the_survivor_is_saved() {
    for (shared, cut_off) in [
        ("SET k v PXAT 2500", "PERSIST k"),
        ("RPUSH k a b; PEXPIREAT k 2500", "PEXPIREAT k 9000; RPUSH k c"),
        ("HSET k a 1; HSETEX k PXAT 2500 FIELDS 1 b 2", "HPERSIST k FIELDS 1 b"),
    ] {
        for is_collected in [false, true] {
            let mut regions = Regions::new(shared, cut_off);
            if is_collected {
                regions.collect();
                let horizon_ms = regions.home.collect_alone();
                regions.ours.logged = written_at(2000);
                regions.theirs = Past { logged: Logged::Unknown, horizon_ms };
                let decision = regions.decide(&regions.save(), None);
                assert!(matches!(decision, Decision::Skip(_)), "{cut_off}: {decision:?}");
                regions.theirs.logged = Logged::Latest(None);
            }
            regions.step(&regions.save(), None);
            assert!(regions.are_equal(), "{cut_off}, collected: {is_collected}");
        }
    }
}

#[test]
fn what_a_passed_expiry_leaves_behind_is_reported_and_deleted_on_request() {
    for (shared, cut_off, left) in [
        ("SET k a", "PEXPIREAT k 2500", 0),
        ("SET k a", "PEXPIREAT k 4000", 0),
        ("SET k a", "SET k b PXAT 2500", 0),
        ("SET k a PXAT 9000", "SET k b PXAT 4000", 0),
        ("SADD k a", "DEL k; SADD k b; PEXPIREAT k 2500", 0),
        ("SADD k a b", "SREM k a; PEXPIREAT k 2500", 0),
        ("HSET k a 1 b 2", "HPEXPIREAT k 4000 FIELDS 1 a", 1),
    ] {
        let mut regions = Regions::new(shared, cut_off);
        let mut saved = regions.save();
        regions.home.wall_ms = 5000;
        let outlived = |is_changed| Decision::Skip(Reason::Outlived { is_changed });
        assert_eq!(regions.decide(&saved, None), outlived(false), "{cut_off}");
        saved.deletes_expired = true;
        let mut changed = Regions::new(shared, "");
        changed.home.wall_ms = 5000;
        changed.home.line("PEXPIREAT k 8000");
        assert_eq!(changed.decide(&saved, None), outlived(true), "{cut_off}");
        let last = regions.step(&saved, None);
        assert_eq!(rows_of(&regions.home, b"k").contents(5000).items.len(), left, "{cut_off}");
        assert!(matches!(regions.decide(&saved, last), Decision::Present(_)), "{cut_off}");
    }
}
