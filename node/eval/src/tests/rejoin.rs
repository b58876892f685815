//! Rejoin of a fenced cluster with a surviving one.

use super::field_expiry::{expect, maintain};
use super::field_renewal::{sharing, ship, show};
use super::world::World;
use crate::merge::rejoin::{SurvivorRange, cover};
use flotilla_model::{Effect, keys};
use flotilla_topology::ids::ClusterId;
use flotilla_topology::slot::{Slot, SlotRange};
use flotilla_topology::stamp::Stamp;

/// Drops the rows that a peer has already deleted. The peer holds `effects` and has seen all writes
/// up to `had_ms`. Returns the number of steps under this budget.
pub(super) fn covered(world: &mut World, effects: &[Effect], had_ms: u64, budget: usize) -> usize {
    covered_where(world, effects, &|_, stamp| stamp.hlc.ms() <= had_ms, budget)
}

fn covered_where(
    world: &mut World,
    effects: &[Effect],
    had: &dyn Fn(Slot, Stamp) -> bool,
    budget: usize,
) -> usize {
    let mut heads = keys::of_slots(keys::HEAD, SlotRange::ALL);
    let mut elements = keys::of_slots(keys::ELEMENT, SlotRange::ALL);
    for step in 1.. {
        let (left, _) = world.entry(|txn| {
            let (heads, elements) = (heads.clone(), elements.clone());
            let coverage = SurvivorRange { heads, elements, effects, had };
            cover(txn, &coverage, &mut budget.clone()).unwrap()
        });
        let Some(next) = left else { return step };
        (heads.start, elements.start) = next;
    }
    unreachable!("a row range is finite")
}

#[test]
fn rejoin_drops_rows_the_peer_deleted_and_keeps_those_it_never_saw() {
    for (budget, least) in [(100, 1), (2, 3), (1, 6)] {
        let mut world = World::new(1, true);
        world.at(100);
        let (_, kept) = world.run(&[b"HSET", b"h", b"f", b"kept"]);
        world.cmd("HSET h g deleted");
        world.cmd("SET s deleted");
        world.cmd("HSET gone f 1");
        world.cmd("INCRBY n 5");
        world.at(200);
        world.cmd("HSET h new 1");
        world.cmd("SET t new");
        world.cmd("INCRBY n 7");

        let steps = covered(&mut world, &kept, 150, budget);
        assert!(steps >= least, "{steps} steps of {budget} rows");
        assert_eq!(world.cmd("HGETALL h"), "{\"f\"=\"kept\" \"new\"=\"1\"}", "budget {budget}");
        assert_eq!(world.cmd("HLEN h"), "2");
        assert_eq!(world.cmd("GET t"), "\"new\"");
        assert_eq!(world.cmd("EXISTS s"), "0");
        assert_eq!(world.cmd("EXISTS gone"), "0");
        assert_eq!(world.cmd("EXISTS n"), "0", "continuing would revive deleted data");
    }
}

#[test]
fn a_dropped_row_falls_back_to_the_peers_older_state() {
    let mut world = World::new(1, true);
    world.at(100);
    let (_, mut theirs) = world.run(&[b"HSET", b"h", b"f", b"older"]);
    theirs.extend(world.run(&[b"SET", b"s", b"older"]).1);
    world.at(120);
    world.cmd("HSET h f deleted");
    world.cmd("APPEND s deleted");
    covered(&mut world, &theirs, 150, 100);
    assert_eq!(world.cmd("HGETALL h"), "{\"f\"=\"older\"}");
    assert_eq!(world.cmd("HLEN h"), "1");
    assert_eq!(world.cmd("GET s"), "\"older\"");
}

#[test]
fn a_number_that_the_peer_deleted_leaves_no_row() {
    let mut world = World::new(1, true);
    world.at(100).cmd("SET n 5");
    covered(&mut world, &[], 150, 100);
    maintain(world.at(200));
    assert!(world.rows.is_empty(), "{:?}", world.rows);
}

#[test]
fn rejoin_keeps_tombstones() {
    let mut world = World::new(1, true);
    world.at(100);
    let (_, written) = world.run(&[b"HSET", b"h", b"f", b"1"]);
    world.cmd("HDEL h f");
    covered(&mut world, &[], 150, 100);
    world.entry(|txn| crate::merge::remote(txn, &written).unwrap());
    assert_eq!(world.cmd("HLEN h"), "0", "the older value comes and stays removed");
}

/// The peer's GC horizon arrives with a key's metadata. It must not make the next expiry change
/// hide what the fenced cluster wrote meanwhile.
#[test]
fn surviving_rows_are_not_hidden_by_the_peers_gc_horizon() {
    for budget in [100, 1] {
        let (mut away, mut other) = (World::new(1, true), World::new(2, true));
        away.at(30);
        away.cmd("HSET h mine 1");
        other.forgotten_ms = 35;
        other.at(40);
        let (_, theirs) = other.run(&[b"HSET", b"h", b"theirs", b"1"]);
        let theirs: Vec<Effect> = theirs
            .into_iter()
            .map(|effect| match effect {
                Effect::Head { slot, key, head } => {
                    Effect::Head { slot, key, head: flotilla_model::Head { forgotten: 35, ..head } }
                }
                element => element,
            })
            .collect();
        away.at(50);
        away.entry(|txn| crate::merge::remote(txn, &theirs).unwrap());
        covered(&mut away, &theirs, 29, budget);
        away.at(54);
        away.cmd("PEXPIREAT h 90");
        away.cmd("PERSIST h");
        assert_eq!(away.cmd("HGETALL h"), "{\"mine\"=\"1\" \"theirs\"=\"1\"}", "budget {budget}");
    }
}

/// West was fenced at 150 ms and rejoins at `ms`. East runs `meanwhile` after its snapshot.
fn rejoin([east, west]: &mut [World; 2], ms: u64, meanwhile: &str) {
    maintain(east.at(ms));
    let snapshot = east.state();
    let later = ship(east, meanwhile);
    west.at(ms + 5).take(&snapshot);
    west.forgotten_ms = east.forgotten_ms;
    let had = |_, stamp: Stamp| stamp.cluster == ClusterId(1) || stamp.hlc.ms() <= 150;
    covered_where(west, &snapshot, &had, 100);
    east.take(&west.state());
    west.take(&later);
}

#[test]
fn an_expiry_that_the_peer_removed_does_not_return() {
    let expiring = "HSET k f 1; PEXPIREAT k 900";
    for (shared, change, read, value) in [
        ("SET k v PXAT 900", "PERSIST k", "GET k", r#""v""#),
        ("SET k v PXAT 900", "DEL k; INCR k", "GET k", r#""1""#),
        (expiring, "PERSIST k", "HLEN k", "1"),
        (expiring, "DEL k; HSET k g 2 h 3", "HLEN k", "2"),
        ("RPUSH k a; PEXPIREAT k 900", "LPOP k; RPUSH k b c", "LLEN k", "2"),
        ("SADD k a; PEXPIREAT k 900; SADD k b", "PERSIST k", "SCARD k", "2"),
    ] {
        // The old expiry is pending at the first return, and has passed at the second.
        for ms in [300, 1000] {
            let mut pair = sharing(shared);
            ship(pair[0].at(200), change);
            rejoin(&mut pair, ms, "EXISTS k");
            show(&mut pair, ms + 10, &[("PEXPIRETIME k", "-1"), (read, value)]);
            show(&mut pair, 2000, &[(read, value)]);
        }
    }
}

#[test]
fn a_write_of_the_peer_that_outlives_an_unseen_delete_still_expires() {
    let mut pair = sharing("HSET k f 1; PEXPIREAT k 900");
    pair[1].at(200).cmd("DEL k");
    pair[0].at(210).cmd("HSET k g 2");
    rejoin(&mut pair, 300, "EXISTS k");
    show(&mut pair, 310, &[("HGETALL k", r#"{"g"="2"}"#), ("PEXPIRETIME k", "900")]);
}

#[test]
fn a_shortened_expiry_that_passed_does_not_give_way_to_the_old_one() {
    let mut pair = sharing("HSET k f 1; PEXPIREAT k 900");
    pair[0].at(200).cmd("PEXPIREAT k 250");
    rejoin(&mut pair, 300, "HSET k g 2");
    show(&mut pair, 1000, &[("HGETALL k", r#"{"g"="2"}"#)]);
}

#[test]
fn what_the_peer_creates_during_the_rejoin_gets_no_old_expiry() {
    for (shared, delete) in [
        ("HSET k f 1; PEXPIREAT k 900", "DEL k"),
        ("HSETEX k PXAT 900 FIELDS 1 f 1", "DEL k"),
        ("HSETEX k PXAT 900 FIELDS 2 f 1 g 1", "HDEL k f g"),
    ] {
        let mut pair = sharing(shared);
        pair[0].at(200).cmd(delete);
        rejoin(&mut pair, 300, "HINCRBY k f 7");
        show(&mut pair, 1000, &[("HGETALL k", r#"{"f"="7"}"#)]);
    }
}

#[test]
fn an_unseen_write_expires_with_its_key_unless_the_peer_kept_the_key() {
    for (change, ms, left) in [
        ("EXISTS k", 1000, "0"),
        ("EXISTS k", 300, "0"),
        ("DEL k", 300, "0"),
        ("PERSIST k", 300, "2"),
    ] {
        let mut pair = sharing("HSET k f 1; PEXPIREAT k 900");
        pair[0].at(200).cmd(change);
        expect(pair[1].at(210), &[("HSET k g 2", "1")]);
        rejoin(&mut pair, ms, "EXISTS k");
        show(&mut pair, 1100, &[("HLEN k", left)]);
    }
}
