//! Rejoin of a fenced cluster with a surviving one.

use super::world::World;
use crate::merge::rejoin::{SurvivorRange, cover};
use flotilla_model::{Effect, keys};
use flotilla_topology::slot::SlotRange;

/// Drops the rows that a peer has already deleted. The peer holds `effects` and has seen all writes
/// up to `had_ms`. Returns the number of steps under this budget.
pub(super) fn covered(world: &mut World, effects: &[Effect], had_ms: u64, budget: usize) -> usize {
    let mut heads = keys::of_slots(keys::HEAD, SlotRange::ALL);
    let mut elements = keys::of_slots(keys::ELEMENT, SlotRange::ALL);
    for step in 1.. {
        let had = |_, stamp: flotilla_topology::stamp::Stamp| stamp.hlc.ms() <= had_ms;
        let (left, _) = world.entry(|txn| {
            let (heads, elements) = (heads.clone(), elements.clone());
            let coverage = SurvivorRange { heads, elements, effects, had: &had };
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
    super::field_expiry::maintain(world.at(200));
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
