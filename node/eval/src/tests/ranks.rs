//! Block counts: what rank queries read, and that they are right while rows are hidden.

use super::large_strings::set_level;
use super::merge_cases::known;
use super::redis::Rng;
use super::world::{World, elements};
use crate::merge::rejoin::SurvivorRange;
use crate::{GcCursor, GcRules};
use flotilla_model::keys::order::{OrderOf, Span};
use flotilla_model::{BlockCount, Effect, Floor, Type, keys};
use flotilla_topology::policy::FormatLevel;
use flotilla_topology::slot::{Slot, SlotRange};

const MEMBERS: usize = 1000;

/// Adds members whose scores and names start at `first`.
fn fill(world: &mut World, first: usize) -> Vec<Effect> {
    let members = (first..first + MEMBERS).map(|member| format!(" {member} m{member}"));
    world.ship(&format!("ZADD z{}", members.collect::<String>())).1
}

/// The rows, and the scans of entries, that the rank of the middle member costs without caches.
fn rank_cost(world: &World, first: usize) -> (usize, usize) {
    let (mut cold, middle) = (World::new(1, false), MEMBERS / 2);
    (cold.rows, cold.clock, cold.synced) = (world.rows.clone(), world.clock, world.synced);
    assert_eq!(cold.cmd(&format!("ZRANK z m{}", first + middle)), middle.to_string());
    (cold.rows_read, cold.order_scans)
}

fn top_blocks(world: &World) -> usize {
    let order = OrderOf { slot: Slot::of(b"z"), key: b"z", ty: Type::SortedSet };
    world.rows.range(order.rows(2, &Span::ALL)).count()
}

/// Collects up to `budget` rows of what is older than the present, after `merges` full syncs.
fn collect(world: &mut World, budget: usize, merges: u64) {
    let stability = known(world, world.clock.ms());
    let rules = GcRules { stability: &stability, merges, budget };
    let later = world.clock.ms() + 1;
    world.at(later).entry(|txn| crate::clean(txn, &mut GcCursor::default(), &rules).unwrap());
}

/// Makes `world` equal to `other`, as the rewind of a home namespace does.
fn rewind(world: &mut World, other: &mut World) {
    let [heads, elements] =
        [keys::HEAD, keys::ELEMENT].map(|it| keys::of_slots(it, SlotRange::ALL));
    let range = SurvivorRange { heads, elements, effects: &other.state(), had: &|_, _| true };
    let mut budget = usize::MAX;
    assert!(world.entry(|txn| crate::rewind(txn, &range, &mut budget).unwrap()).0.is_none());
}

#[test]
fn a_rank_in_a_key_without_a_tombstone_scans_its_entries_once() {
    let mut world = World::new(1, false);
    fill(&mut world, 0);
    let (rows, scans) = rank_cost(&world, 0);
    assert!(rows < MEMBERS / 10 && scans == 1, "{rows} rows, {scans} scans");
}

#[test]
fn a_rank_costs_little_more_after_the_key_was_deleted_or_expired_and_filled_again() {
    for (end, first) in [("DEL z", 0), ("DEL z", MEMBERS / 3), ("PEXPIRE z 5", MEMBERS / 3)] {
        let (mut east, mut west) = (World::new(1, true), World::new(2, true));
        west.take(&fill(&mut east, 0));
        let (before, _) = rank_cost(&east, 0);
        west.take(&east.ship(end).1);
        west.at(100).take(&fill(east.at(100), first));
        for _ in 0..2 {
            for world in [&mut east, &mut west] {
                let (after, _) = rank_cost(world, first);
                // In tests the top level has a block for 16 members, instead of 262,144.
                assert!(
                    after <= 3 * before + top_blocks(world),
                    "{end}: {before} rows, then {after}"
                );
                collect(world, 100, 0);
            }
        }
    }
}

#[test]
fn visible_entries_are_counted_only_from_level_5() {
    let mut world = World::new(1, true);
    set_level(&mut world, FormatLevel::FOUR);
    fill(&mut world, 0);
    world.cmd("DEL z");
    fill(&mut world, MEMBERS / 3);
    for (_, value) in world.rows.range(keys::of_kind(keys::BLOCK)) {
        let entries = BlockCount::decode(value).unwrap().entries();
        assert_eq!(*value, BlockCount::new(entries, 0, Floor::NONE).encode());
    }
    set_level(&mut world, FormatLevel::FIVE);
    world.cmd("ZINCRBY z 0.5 m400");
    assert!(rank_cost(&world, MEMBERS / 3).0 > MEMBERS / 2);
}

#[test]
fn a_member_that_moves_within_its_block_writes_no_block() {
    let mut world = World::new(1, false);
    fill(&mut world, 0);
    let writes_none = |member: &usize| {
        let blocks = |world: &World| world.rows.range(keys::of_kind(keys::BLOCK)).count();
        let before = blocks(&world);
        world.begin();
        world.act_line(&format!("ZINCRBY z 0.5 m{member}"));
        let written = world.act(|txn| txn.view().entry_bytes());
        world.commit();
        // The metadata, the element and its two index rows.
        blocks(&world) == before && written < 5 * 128
    };
    // In tests, a quarter of all sort keys start a block.
    assert!((0..100).filter(writes_none).count() > 40);
}

/// Compares the queries that use block counts with a scan.
fn check(world: &mut World, rng: &mut Rng) {
    let all = elements(&world.ship("ZRANGE z 0 -1").0);
    assert_eq!(world.cmd("ZCARD z"), all.len().to_string());
    if all.is_empty() {
        return;
    }
    let at = rng.roll(all.len());
    let (back, member) = (all.len() - 1 - at, &all[at]);
    assert_eq!(world.cmd(&format!("ZRANK z {member}")), at.to_string());
    assert_eq!(world.cmd(&format!("ZREVRANK z {member}")), back.to_string());
    for line in [format!("ZRANGE z {at} {at}"), format!("ZREVRANGE z {back} {back}")] {
        assert_eq!(elements(&world.ship(&line).0), all[at..=at], "{line}");
    }
    let (low, high) = (rng.roll(30), 20 + rng.roll(60));
    let within = elements(&world.ship(&format!("ZRANGEBYSCORE z {low} {high}")).0);
    assert_eq!(world.cmd(&format!("ZCOUNT z {low} {high}")), within.len().to_string());
}

#[test]
fn ranks_are_right_through_deletes_expiries_merges_rewinds_and_collection() {
    for seed in 0..12 {
        let mut rng = Rng::new(seed);
        let mut worlds = [World::new(1, true), World::new(2, true)];
        let (mut unsent, mut rewinds) = ([Vec::new(), Vec::new()], 0);
        for step in 0..400 {
            let side = rng.roll(2);
            let [east, west] = &mut worlds;
            let (world, other) = if side == 0 { (east, west) } else { (west, east) };
            world.at(10 + 2 * step);
            other.at(10 + 2 * step);
            let (score, member) = (rng.roll(50), rng.roll(60));
            let line = match rng.roll(100) {
                0..3 => "DEL z".to_owned(),
                3..6 => format!("PEXPIRE z {}", 1 + rng.roll(40)),
                6..8 => "PERSIST z".to_owned(),
                8..25 => format!("ZREM z m{member}"),
                25..45 => format!("ZINCRBY z {} m{member}", score % 3),
                _ => {
                    let pairs = (member..member + 6).map(|it| format!(" {} m{it}", it + score % 2));
                    format!("ZADD z{}", pairs.collect::<String>())
                }
            };
            unsent[side].extend(world.ship(&line).1);
            match rng.roll(40) {
                0..5 => _ = world.take(&std::mem::take(&mut unsent[1 - side])),
                5 => {
                    rewind(world, other);
                    (unsent, rewinds) = (Default::default(), rewinds + 1);
                }
                6..9 => {
                    world.take(&std::mem::take(&mut unsent[1 - side]));
                    other.take(&std::mem::take(&mut unsent[side]));
                    collect(world, 1 + rng.roll(40), rewinds);
                }
                _ => {}
            }
            check(world, &mut rng);
        }
    }
}
