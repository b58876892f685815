//! Renewals and increments of expiring hash fields in several clusters.

use super::field_expiry::{expect, maintain};
use super::world::World;
use crate::gc::{GcCursor, GcRules};
use crate::{LoserKind, expire_fields};
use flotilla_model::{Effect, Stability, VersionVector, expiry_stamp, keys};
use flotilla_topology::policy::FormatLevel;

const EXPIRING: &str = "HSETEX h PXAT 200 FIELDS 1 f 10";
const GET: &str = "HGET h f";
const TIME: &str = "HPEXPIRETIME h FIELDS 1 f";

pub(super) fn ship(world: &mut World, lines: &str) -> Vec<Effect> {
    lines.split("; ").flat_map(|line| world.ship(line).1).collect()
}

/// Two clusters that both have these writes from 100 ms.
pub(super) fn sharing(lines: &str) -> [World; 2] {
    let (mut east, mut west) = (World::new(1, true), World::new(2, true));
    west.take(&ship(east.at(100), lines));
    [east, west]
}

/// East writes at `ms` and west 10 ms later. Then each gets the other's writes.
pub(super) fn concurrently([east, west]: &mut [World; 2], ms: u64, first: &str, second: &str) {
    let (first, second) = (ship(east.at(ms), first), ship(west.at(ms + 10), second));
    east.take(&second);
    west.take(&first);
}

/// Runs active expiry and garbage collection, when both clusters have all writes before `ms`.
pub(super) fn collect(world: &mut World, peer: &World, ms: u64) {
    world.entry(|txn| expire_fields(txn, 10).unwrap());
    let (own, peer, until) = (world.origin.cluster, peer.origin.cluster, expiry_stamp(ms));
    let heard: VersionVector = [(own, until), (peer, until)].into();
    let told = [(peer, heard.clone())].into();
    let stability = Stability { own, heard, told };
    let rules = GcRules { stability: &stability, merges: 0, budget: 100 };
    world.entry(|txn| crate::clean(txn, &mut GcCursor::default(), &rules).unwrap());
}

#[track_caller]
pub(super) fn show([east, west]: &mut [World; 2], ms: u64, steps: &[(&str, &str)]) {
    expect(east.at(ms), steps);
    expect(west.at(ms), steps);
    assert_eq!(east.digest(ms), west.digest(ms));
}

#[track_caller]
pub(super) fn leave_no_row(pair: [World; 2], ms: u64) {
    for mut world in pair {
        maintain(world.at(ms));
        assert!(world.rows.keys().all(|row| row[0] == keys::SYNCED), "{:?}", world.rows);
    }
}

#[test]
fn a_renewal_undoes_no_delete_and_no_update() {
    for (renewal, time) in
        [("HGETEX h PXAT 900", "[900]"), ("HPEXPIREAT h 900", "[900]"), ("HPERSIST h", "[-1]")]
    {
        let mut pair = sharing("HSETEX h PXAT 200 FIELDS 2 f old g old");
        concurrently(&mut pair, 110, "HDEL h g; HSET h f new", &format!("{renewal} FIELDS 2 f g"));
        show(&mut pair, 300, &[("HGETALL h", r#"{"f"="new"}"#), ("HLEN h", "1"), (TIME, time)]);
        // A new field does not inherit the expiry of the deleted one.
        concurrently(&mut pair, 310, "HINCRBY h g 1", "HDEL h f");
        show(&mut pair, 900, &[("HGETALL h", r#"{"g"="1"}"#)]);
    }
}

#[test]
fn a_renewal_undoes_no_delete_or_overwrite_of_the_key() {
    for (line, ty) in [("DEL h", "none"), ("HDEL h f", "none"), ("SET h v PXAT 500", "string")] {
        let mut pair = sharing(EXPIRING);
        concurrently(&mut pair, 110, line, "HPEXPIREAT h 900 FIELDS 1 f");
        show(&mut pair, 130, &[("TYPE h", ty)]);
        leave_no_row(pair, 900);
    }
}

#[test]
fn a_later_overwrite_removes_an_expiry_that_it_has_not_seen() {
    let mut pair = sharing("HSET h f 1");
    concurrently(&mut pair, 110, "HPEXPIREAT h 200 FIELDS 1 f", "HSET h f 10; HINCRBY h f 5");
    show(&mut pair, 130, &[(TIME, "[-1]")]);
    maintain(pair[0].at(200));
    show(&mut pair, 300, &[(GET, r#""15""#), ("HLEN h", "1")]);
}

#[test]
fn increments_add_up_and_expire_with_the_field() {
    for (line, total) in [("HINCRBY h f 1", r#""410""#), ("HINCRBYFLOAT h f 0.5", r#""210""#)] {
        let mut pair = sharing(EXPIRING);
        (0..200).for_each(|_| concurrently(&mut pair, 110, line, line));
        show(&mut pair, 199, &[(GET, total), (TIME, "[200]")]);
        show(&mut pair, 200, &[("EXISTS h", "0")]);
        leave_no_row(pair, 200);
    }
}

#[test]
fn a_rate_limiter_counts_both_clusters_in_every_window() {
    for increment in ["HINCRBY", "HINCRBYFLOAT"] {
        for condition in ["", " NX"] {
            let mut pair = sharing("EXISTS h");
            let request = format!("{increment} h f 1; HPEXPIRE h 50{condition} FIELDS 1 f");
            for ms in [100, 200, 300] {
                concurrently(&mut pair, ms, &request, &request);
                concurrently(&mut pair, ms, &request, &request);
                show(&mut pair, ms + 59, &[(GET, r#""4""#), ("HLEN h", "1")]);
                show(&mut pair, ms + 60, &[("EXISTS h", "0")]);
            }
            leave_no_row(pair, 400);
        }
    }
}

#[test]
fn an_expired_field_waits_for_a_renewal_in_flight() {
    let [mut east, mut west] = sharing(EXPIRING);
    let renewal = ship(west.at(150), "HPEXPIREAT h 900 FIELDS 1 f");
    collect(east.at(300), &west, 149);
    expect(&mut east, &[("EXISTS h", "0")]);
    west.take(&east.state());
    east.take(&renewal);
    show(&mut [east, west], 400, &[(GET, r#""10""#), (TIME, "[900]"), ("HLEN h", "1")]);
}

#[test]
fn what_one_cluster_has_collected_does_not_come_back_in_another() {
    for lines in ["HSET h f 1", "HINCRBY h f 1; HPEXPIREAT h 900 FIELDS 1 f"] {
        let mut pair = sharing(EXPIRING);
        concurrently(&mut pair, 110, GET, "HINCRBY h f 5");
        maintain(pair[0].at(200));
        assert!(pair[0].rows.is_empty());
        concurrently(&mut pair, 300, lines, GET);
        show(&mut pair, 400, &[(GET, r#""1""#)]);
    }
}

#[test]
fn a_renewal_that_loses_to_a_new_field_is_reported() {
    let [mut east, mut west] = sharing(EXPIRING);
    let renewal = ship(east.at(150), "HPEXPIREAT h 900 FIELDS 1 f");
    let created = ship(west.at(300), "HINCRBY h f 1; HPEXPIREAT h 800 FIELDS 1 f");
    assert_eq!(west.take(&renewal).told[0].kind, LoserKind::Expiry);
    assert_eq!(east.take(&created).told[0].kind, LoserKind::Replaced);
    show(&mut [east, west], 400, &[(GET, r#""1""#), (TIME, "[800]")]);
}

#[test]
fn a_field_gets_an_expiry_register_only_once_every_peer_can_read_it() {
    let level = |effects: Vec<Effect>| effects.iter().map(Effect::level).max();
    let mut world = World::new(1, true);
    world.policy.shipped_level = FormatLevel::THREE;
    let lines = "HINCRBY h f 1; HPEXPIREAT h 200 FIELDS 1 f; HINCRBY h f 1";
    assert_eq!(level(ship(world.at(100), lines)), Some(FormatLevel::TWO));
    world.policy.shipped_level = FormatLevel::FOUR;
    assert_eq!(level(ship(&mut world, "HPEXPIREAT h 300 FIELDS 1 f")), Some(FormatLevel::FOUR));
    expect(world.at(250), &[("HINCRBY h f 1", "3"), (TIME, "[300]")]);
    world.policy.shipped_level = FormatLevel::THREE;
    assert_eq!(level(ship(&mut world, "HPERSIST h FIELDS 1 f")), Some(FormatLevel::ONE));
    expect(world.at(300), &[(GET, r#""3""#)]);
}

#[test]
fn an_expired_field_waits_while_a_rival_expiry_of_the_key_may_void_its_own() {
    let [mut east, mut west] = sharing(&format!("{EXPIRING}; HSET h g 1; PEXPIREAT h 150"));
    east.policy.shipped_level = FormatLevel::FOUR; // the increment keeps no expiry
    let mut early = ship(east.at(140), "PEXPIREAT h 900");
    early.extend(ship(east.at(160), "HINCRBY h f 5"));
    // West has seen the key expire, and its expiries keep hiding what was written before.
    let created = ship(west.at(210), "HSET h g 2; PEXPIREAT h 900");
    let late = ship(east.at(220), "PEXPIREAT h 900");
    east.take(&created);
    west.take(&early);
    collect(east.at(230), &west, 215);
    east.take(&ship(west.at(240), "PEXPIREAT h 900"));
    west.take(&late);
    let mut pair = [east, west];
    show(&mut pair, 300, &[(GET, r#""5""#), ("HLEN h", "2")]);
    leave_no_row(pair, 900);
}

#[test]
fn an_overwrite_that_has_expired_with_the_key_leaves_a_later_increment_its_expiry() {
    let mut pair = sharing("HSETEX k PXAT 900 FIELDS 1 f 1");
    let overwrite = ship(pair[1].at(200), "HSET k f 5; PEXPIREAT k 300");
    let increment = ship(pair[0].at(400), "HINCRBY k f 7");
    pair[0].take(&overwrite);
    pair[1].at(400).take(&increment);
    show(&mut pair, 410, &[("HGET k f", r#""7""#), ("HPEXPIRETIME k FIELDS 1 f", "[900]")]);
    leave_no_row(pair, 1000);
}

#[test]
fn renewals_of_the_key_do_not_keep_an_expired_field() {
    let mut pair = sharing(&format!("{EXPIRING}; HINCRBY h f 1; HSET h g 1"));
    concurrently(&mut pair, 220, "PEXPIREAT h 800", "PEXPIREAT h 900");
    let [mut east, west] = pair;
    collect(east.at(240), &west, 215);
    east.land(0);
    assert_eq!(east.rows.keys().filter(|row| row[0] == keys::ELEMENT).count(), 1);
}

/// Clusters that share a value with its expiry in it: from before sync, and from format level 3.
fn upgraded() -> [[World; 2]; 2] {
    [false, true].map(|synced| {
        let (mut east, mut west) = (World::new(1, synced), World::new(2, true));
        east.policy.shipped_level = FormatLevel::THREE;
        east.at(100).cmd(EXPIRING);
        if !synced {
            east.switch_on();
        }
        east.policy.shipped_level = FormatLevel::FOUR;
        west.take(&east.state());
        [east, west]
    })
}

#[test]
fn the_first_writes_to_an_older_field_merge_like_later_ones() {
    let (add, renew) = ("HINCRBY h f 1", "HPEXPIREAT h 900 FIELDS 1 f");
    for (first, second, all, time) in [
        (add, "HINCRBYFLOAT h f 0.5", r#"{"f"="11.5"}"#, "[200]"),
        (add, renew, r#"{"f"="11"}"#, "[900]"),
        (renew, add, r#"{"f"="11"}"#, "[900]"),
        ("HPERSIST h FIELDS 1 f", add, r#"{"f"="11"}"#, "[-1]"),
        ("HSET h f 20", add, r#"{"f"="21"}"#, "[-1]"),
        ("HSET h f 20", renew, r#"{"f"="20"}"#, "[900]"),
        ("HDEL h f", renew, "{}", "[-2]"),
    ] {
        for mut pair in upgraded() {
            concurrently(&mut pair, 110, first, second);
            show(&mut pair, 130, &[("HGETALL h", all), (TIME, time)]);
            maintain(pair[0].at(200));
            show(&mut pair, 300, &[("HGETALL h", if time == "[200]" { "{}" } else { all })]);
            if time != "[-1]" {
                leave_no_row(pair, 900);
            }
        }
    }
}

#[test]
fn a_late_renewal_brings_an_older_field_back() {
    for [mut east, mut west] in upgraded() {
        let renewal = ship(west.at(150), "HPEXPIREAT h 900 FIELDS 1 f");
        collect(east.at(300), &west, 149);
        west.take(&east.state());
        east.take(&renewal);
        show(&mut [east, west], 400, &[(GET, r#""10""#), (TIME, "[900]"), ("HLEN h", "1")]);
    }
}

#[test]
fn a_new_field_inherits_no_expiry_below_level_4() {
    let mut pair = sharing(EXPIRING);
    concurrently(&mut pair, 110, "HDEL h f", "HPEXPIREAT h 900 FIELDS 1 f");
    pair[0].policy.shipped_level = FormatLevel::THREE;
    concurrently(&mut pair, 130, "HINCRBY h f 1", GET);
    show(&mut pair, 900, &[(GET, r#""1""#), (TIME, "[-1]")]);
}
