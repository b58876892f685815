//! The bulk path of large writes: what it costs, and that it leaves the rows of a single entry.

use super::redis::Rng;
use super::world::{World, show};
use crate::Losers;
use crate::large_writes::{StepLimits, install_step};
use bytes::Bytes;
use flotilla_model::staged::Change;
use flotilla_model::types::sorted_set::value_of;
use flotilla_model::{Effect, Element, Parts, Type, keys};
use flotilla_protocol::command::Command;
use flotilla_topology::stamp::Stamp;
use std::collections::BTreeSet;

/// Stages and commits a command with the timestamp that it would get as one entry. Also returns the
/// lookups of its steps.
fn commit(world: &mut World, line: &str, piece_elements: usize) -> (String, Vec<Effect>, usize) {
    let limits = Some(StepLimits { inline_elements: 4, piece_elements });
    let args = line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
    let (command, clock) = (Command::parse(args).unwrap(), world.clock);
    let attempt = |world: &mut World, ready| {
        world.clock = clock;
        world.entry(|txn| {
            txn.allow_steps(limits, ready);
            (crate::command(txn, &command).unwrap(), txn.take_plan())
        })
    };
    let ((_, plan), mut shipped) = attempt(world, None);
    let (mut plan, mut lookups) = (plan.expect(line), 0);
    while !plan.is_ready() {
        let (is_valid, effects) = world.entry(|txn| {
            txn.allow_steps(limits, None);
            plan.step(txn).unwrap()
        });
        assert!(is_valid, "{line}");
        lookups += world.calls.lookups;
        shipped.extend(effects);
    }
    let ((reply, _), effects) = attempt(world, Some(plan));
    shipped.extend(effects);
    (show(&reply), shipped, lookups)
}

fn install_piece(world: &mut World) -> bool {
    world.entry(|txn| install_step(txn, &mut Bytes::new(), &mut Losers::default()).unwrap()).0
}

/// Fills the sorted sets `z` and `y`, the list `l` and the stream `x`, with some gaps.
fn fill(world: &mut World, rng: &mut Rng, elements: usize) -> Vec<Effect> {
    let mut lines = Vec::new();
    for number in 1..=elements {
        lines.push(format!("ZADD z {} m{number}", rng.roll(100)));
        lines.push(format!("ZADD y {} m{}", rng.roll(100), rng.roll(8 * elements)));
        lines.push(format!("RPUSH l v{}", rng.roll(3)));
        lines.push(format!("XADD x {number}-1 f v"));
        match rng.roll(20) {
            0 => lines.push(format!("ZINCRBY z 0.5 m{}", 1 + rng.roll(number))),
            1 => lines.push(format!("ZREM y m{}", rng.roll(8 * elements))),
            2 => lines.push(format!("XDEL x {}-1", 1 + rng.roll(number))),
            3 => lines.push(format!("LREM l -1 v{}", rng.roll(3))),
            _ => {}
        }
    }
    lines.iter().flat_map(|line| world.ship(line).1).collect()
}

#[track_caller]
fn assert_same_rows(one: &mut World, other: &mut World, what: &str) {
    one.land(0);
    other.land(0);
    for (row, _) in one.rows.iter().chain(&other.rows) {
        assert_eq!(one.rows.get(row), other.rows.get(row), "{what}: {row:?}");
    }
}

#[test]
fn pieces_leave_the_rows_of_one_entry_in_both_clusters() {
    const LINES: [&str; 10] = [
        "COPY z y REPLACE",
        "ZREMRANGEBYSCORE y 20 60",
        "ZRANGESTORE z z 5 -5",
        "RENAME y z",
        "ZREMRANGEBYSCORE z (7 90",
        "ZREMRANGEBYRANK z 3 -3",
        "LREM l 0 v1",
        "LTRIM l 15 -15",
        "XTRIM x MAXLEN 7",
        "RENAME l z",
    ];
    for seed in 0..6 {
        let is_synced = seed % 2 == 0;
        let [mut whole, mut bulk] = [1, 1].map(|cluster| World::new(cluster, is_synced));
        let [mut whole_peer, mut bulk_peer] = [2, 2].map(|cluster| World::new(cluster, true));
        bulk.flight_max = seed as usize % 3;
        whole_peer.take(&fill(&mut whole, &mut Rng::new(seed), 150));
        bulk_peer.take(&fill(&mut bulk, &mut Rng::new(seed), 150));
        let mut rng = Rng::new(seed);
        for (second, line) in (1..).zip(LINES) {
            let what = format!("{line}, seed {seed}");
            let (reply, effects) = whole.at(second * 1000).ship(line);
            let (found, staged, _) = commit(bulk.at(second * 1000), line, 5 + rng.roll(60));
            assert_eq!(found, show(&reply), "{what}");
            whole_peer.take(&effects);
            bulk_peer.take(&staged);
            while install_piece(&mut bulk) | install_piece(&mut bulk_peer) {}
            assert_same_rows(&mut whole, &mut bulk, &what);
            assert_same_rows(&mut whole_peer, &mut bulk_peer, &what);
        }
    }
}

#[test]
fn a_large_trim_by_id_spares_late_entries() {
    let (mut east, mut west) = (World::new(1, true), World::new(2, true));
    west.take(&east.ship("XGROUP CREATE x g 0 MKSTREAM").1);
    for number in 1..=20 {
        east.cmd(&format!("XADD x {number}-1 f v"));
    }
    east.cmd("XREADGROUP GROUP g c STREAMS x >");
    for id in ["3-2", "17-2", "30-2", "31-2"] {
        east.take(&west.ship(&format!("XADD x {id} f v")).1);
    }
    assert_eq!(commit(east.at(1000), "XTRIM x MINID 40", 5).0, "22");
    while install_piece(&mut east) {}
    assert_eq!(east.cmd("XRANGE x - +").replace('"', ""), "[[3-2 [f v]] [17-2 [f v]]]");
}

#[test]
fn a_large_trim_records_the_hole_that_it_leaves_behind_a_late_entry_of_a_copy() {
    let (mut east, mut west) = (World::new(1, true), World::new(2, true));
    west.take(&east.ship("XGROUP CREATE {x}y g 0 MKSTREAM").1);
    for number in 1..=20 {
        east.cmd(&format!("XADD {{x}}y {number}-1 f v"));
    }
    east.cmd("XREADGROUP GROUP g c COUNT 5 STREAMS {x}y >");
    east.take(&west.ship("XADD {x}y 3-2 f v").1);
    east.at(500).cmd("RENAME {x}y x");
    assert_eq!(commit(east.at(1000), "XTRIM x MINID 20", 5).0, "19");
    while install_piece(&mut east) {}
    east.cmd("XREADGROUP GROUP g c STREAMS x >");
    let info = east.cmd("XINFO GROUPS x").replace('"', "");
    assert!(info.contains("lag=0"), "{info}");
}

#[test]
fn a_trim_with_a_mode_takes_steps_if_no_group_has_a_say() {
    let mut world = World::new(1, true);
    for number in 1..=20 {
        world.cmd(&format!("XADD x {number}-1 f v"));
    }
    assert_eq!(commit(world.at(1000), "XADD x MAXLEN 1 ACKED 30-1 f v", 5).0, r#""30-1""#);
    while install_piece(&mut world) {}
    assert_eq!(world.cmd("XRANGE x - +").replace('"', ""), "[[30-1 [f v]]]");
}

/// A restore may name a member twice, and a concurrent write may have given it another score.
#[test]
fn members_that_move_or_repeat_in_a_piece_leave_the_rows_of_single_changes() {
    for seed in 0..20 {
        let [mut single, mut bulk] = [1, 1].map(|cluster| World::new(cluster, false));
        let mut rng = Rng::new(seed);
        let change = |_| {
            let name = Bytes::from(format!("m{}", rng.roll(40)));
            match rng.roll(5) {
                0 => Change::removal(name, Vec::new()),
                score => Change::write(name, value_of(score as f64), 0),
            }
        };
        let changes: Vec<Change> = (0..120).map(change).collect();
        for (world, size) in [(&mut single, 1), (&mut bulk, changes.len())] {
            fill(world, &mut Rng::new(seed), 30);
            world.entry(|txn| {
                let (mut key, ty) = (txn.load(&"z".into()).unwrap(), Type::SortedSet);
                for piece in changes.chunks(size) {
                    let applied = txn.apply_in_bulk(&mut key, ty, piece, |txn, key, it, before| {
                        let after = it.value().map(|value| Element::of(Stamp::ZERO, value.clone()));
                        let after = after.unwrap_or_default();
                        txn.store(key, (ty, &it.name[..]), &before, &after, Parts::NONE)
                    });
                    applied.unwrap();
                }
            });
        }
        assert_same_rows(&mut single, &mut bulk, &format!("seed {seed}"));
    }
}

#[test]
fn a_piece_takes_one_scan_in_place_of_a_lookup_for_each_element() {
    const PIECE: usize = 100;
    // The lookups and the written rows for each element. A synced removal also queues garbage.
    for (line, is_synced, lookups, written) in [
        ("LTRIM l -1 -1", false, 0, 2),
        ("LTRIM l -1 -1", true, 0, 3),
        ("XTRIM x MAXLEN 1", false, 0, 2),
        ("XTRIM x MAXLEN 1", true, 0, 3),
        ("ZREMRANGEBYSCORE z 0 98", false, 0, 2),
        ("ZREMRANGEBYSCORE z 0 98", true, 0, 3),
        ("RENAME z new", false, 0, 2),
        ("RENAME z new", true, 0, 2),
    ] {
        let (world, what) = (&mut World::new(1, is_synced), format!("{line}, {is_synced}"));
        fill(world, &mut Rng::new(1), 4 * PIECE);
        if line.starts_with("XTRIM") {
            // As for a new leader, the range cache does not know the stream.
            let mut cold = World::new(1, is_synced);
            (cold.rows, cold.clock) = (world.rows.clone(), world.clock);
            *world = cold;
        }
        commit(world, line, PIECE);
        assert!(install_piece(world));
        let before = world.rows.clone();
        assert!(install_piece(world));
        let (calls, rows) = (world.calls, world.rows_read);
        assert!(calls.lookups <= lookups * PIECE + 4 && calls.iterators <= 4, "{what}: {calls:?}");
        assert!(rows <= PIECE + PIECE / 4, "{what}: {rows} rows are read");
        // In tests a quarter of all entries start a block, so blocks are left out.
        let all: BTreeSet<&Bytes> = before.keys().chain(world.rows.keys()).collect();
        let differs =
            |row: &&Bytes| row[0] != keys::BLOCK && before.get(*row) != world.rows.get(*row);
        let changed = all.into_iter().filter(differs).count();
        assert!(changed <= written * PIECE + 8, "{what}: {changed} rows are written");
    }
}

#[test]
fn a_synced_removal_looks_up_members_only_if_they_are_the_smaller_part() {
    const MEMBERS: usize = 400;
    // Without added members, most rows of the set are hidden or removed.
    for (line, added, is_by_name) in [
        ("ZREMRANGEBYSCORE y 10 +inf", 700, true),
        ("ZREMRANGEBYSCORE y 70 +inf", 700, false),
        ("ZREMRANGEBYSCORE y 10 +inf", 0, false),
    ] {
        let [mut whole, mut bulk] = [1, 1].map(|cluster| World::new(cluster, true));
        for world in [&mut whole, &mut bulk] {
            fill(world, &mut Rng::new(1), MEMBERS);
            // The members that this replaces stay, under a key tombstone.
            world.at(1000).ship("RENAME z y");
            for number in 0..added {
                world.ship(&format!("ZADD y {} m{}", number % 100, MEMBERS + 4 * number));
            }
            for number in (1..MEMBERS).step_by(7) {
                world.ship(&format!("ZINCRBY y 0.5 m{number}"));
                world.ship(&format!("ZREM y m{}", number + 1));
            }
        }
        let expected = show(&whole.at(2000).ship(line).0);
        let (reply, _, mut lookups) = commit(bulk.at(2000).uncached(), line, 100);
        while install_piece(&mut bulk) {
            lookups += bulk.calls.lookups;
        }
        assert_eq!(reply, expected);
        assert_same_rows(&mut whole, &mut bulk, line);
        let removed: usize = reply.trim_start_matches(':').parse().unwrap();
        // In tests a quarter of all entries start a block, whose row is looked up.
        assert_eq!(lookups < removed / 2, is_by_name, "{line}: {lookups} lookups for {removed}");
    }
}
