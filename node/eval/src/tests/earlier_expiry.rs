//! Collection of the rows that an earlier expiry hides, in keys that have a new one.

use super::merge_cases::known;
use super::redis::Rng;
use super::world::World;
use crate::{EarlierExpirySearch, GcCursor, GcRules};
use flotilla_model::{Effect, Stability, keys};
use flotilla_topology::ids::ClusterId;
use flotilla_topology::policy::FormatLevel;
use flotilla_topology::slot::Slot;
use flotilla_topology::stamp::Stamp;
use std::collections::BTreeMap;

const WINDOW_MS: u64 = 1000;
const MEMBERS: u64 = 20;

fn rows(world: &World, kind: u8) -> usize {
    world.rows.range(keys::of_kind(kind)).count()
}

/// Runs one step, and raises the GC horizon as a leader does.
fn step(world: &mut World, from: &mut GcCursor, rules: &GcRules<'_>) -> bool {
    let (done, _) = world.entry(|txn| crate::clean(txn, from, rules).unwrap());
    world.forgotten_ms = world.forgotten_ms.max(done.forgotten_ms);
    done.more
}

/// Runs one pass, given that all clusters have every write up to `known_ms`.
fn collect(world: &mut World, known_ms: u64, merges: u64) {
    let (stability, mut from) = (known(world, known_ms), GcCursor::default());
    while step(world, &mut from, &GcRules { stability: &stability, merges, budget: 512 }) {}
}

/// A set whose member `old` expired at 100, and which has had a new expiry since 110.
fn renewed_too_late(world: &mut World, key: &str) -> Vec<Effect> {
    let lines = [(10, "SADD KEY old"), (10, "PEXPIREAT KEY 100")];
    let later = [(110, "SADD KEY new"), (110, "PEXPIREAT KEY 90000")];
    let ship = |(ms, line): (u64, &str)| world.at(ms).ship(&line.replace("KEY", key)).1;
    lines.into_iter().chain(later).flat_map(ship).collect()
}

/// Stability lags by more than a window, so no register is stable while it is the present one. A
/// scan takes many steps, between which the key is written and expires again.
#[test]
fn a_busy_key_that_keeps_expiring_levels_off_in_both_regions() {
    let writes = ["SADD k m#", "ZADD k # m#", "HSET k f# v", "RPUSH k #", "XADD k * f #"];
    let expiries = ["PEXPIRE k 1000 NX", "PEXPIREAT k END"];
    for (write, expire) in writes.iter().flat_map(|write| expiries.map(|expire| (write, expire))) {
        let mut regions = [1, 2].map(|cluster| (World::new(cluster, true), GcCursor::default()));
        let (mut most, mut read) = ([0; 2], [0; 2]);
        for number in 0..24 * MEMBERS {
            let (now, half) =
                (5000 + number * WINDOW_MS / MEMBERS, (number / MEMBERS / 12) as usize);
            let end = (now / WINDOW_MS + 1) * WINDOW_MS;
            for line in
                [write.replace('#', &number.to_string()), expire.replace("END", &end.to_string())]
            {
                let (_, effects) = regions[0].0.at(now).ship(&line);
                regions[1].0.take(&effects);
            }
            for (world, from) in &mut regions {
                let stability = known(world, now - 3 * WINDOW_MS / 2);
                step(world, from, &GcRules { stability: &stability, merges: 0, budget: 8 });
                most[half] = most[half].max(rows(world, keys::ELEMENT) as u64);
                read[half] += world.rows_read;
            }
        }
        assert!(most[1] <= 6 * MEMBERS, "{write}, {expire}: {most:?} rows");
        assert!(read[1] <= read[0] * 3 / 2, "{write}, {expire}: {read:?} rows read");
        let [(east, _), (west, _)] = &mut regions;
        let now = east.clock.ms();
        assert!(!east.digest(now).is_empty() && east.digest(now) == west.digest(now));
        for world in [east, west] {
            (0..2).for_each(|_| collect(world.at(now + 5000), now + 5000, 0));
            assert!(world.rows.is_empty(), "{write}, {expire}: {:?}", world.rows);
        }
    }
}

/// West renews in time, and that register loses in east. A later one inherits from it and wins.
#[test]
fn rows_stay_while_a_losing_renewal_can_still_uncover_them() {
    for arrives_by_full_sync in [false, true] {
        let (mut east, mut west) = (World::new(1, true), World::new(2, true));
        let effects = renewed_too_late(&mut east, "k");
        west.take(&effects[..3]);
        west.at(50).cmd("PEXPIREAT k 80000");
        collect(&mut east, 40, 0);
        let (_, rival) = west.at(120).ship("PEXPIREAT k 80001");
        east.at(130).cmd("PEXPIREAT k 90001");
        if !arrives_by_full_sync {
            east.take(&rival);
        }
        collect(east.at(140), 125, u64::from(arrives_by_full_sync));
        east.take(&west.at(150).ship("PEXPIREAT k 80002").1);
        assert_eq!(east.cmd("SCARD k"), "2");
    }
}

#[test]
fn a_member_that_arrives_after_the_scan_is_collected() {
    let (mut east, mut west) = (World::new(1, true), World::new(2, true));
    let (_, late) = west.at(50).ship("SADD k late");
    renewed_too_late(&mut east, "k");
    collect(east.at(200), 200, 0);
    assert_eq!([rows(&east, keys::ELEMENT), rows(&east, keys::GARBAGE)], [1, 0]);
    east.take(&late);
    collect(&mut east, 200, 1);
    assert_eq!([rows(&east, keys::ELEMENT), rows(&east, keys::GARBAGE)], [1, 0]);
}

#[test]
fn the_first_expiry_of_a_new_key_and_its_renewals_leave_no_note() {
    let (mut east, mut west) = (World::new(1, true), World::new(2, true));
    (east.forgotten_ms, west.forgotten_ms) = (90, 80);
    for line in ["SADD k a", "PEXPIRE k 500", "SADD k b", "PEXPIRE k 600"] {
        west.take(&east.at(100).ship(line).1);
        assert_eq!([rows(&east, keys::GARBAGE), rows(&west, keys::GARBAGE)], [0, 0], "{line}");
    }
}

#[test]
fn keys_from_below_level_5_are_found_once() {
    let mut world = World::new(1, true);
    world.policy.level = FormatLevel::FOUR;
    for key in 0..10 {
        world.at(10).cmd(&format!("SADD {key} old"));
        world.cmd(&format!("PEXPIREAT {key} 100"));
    }
    for key in 0..10 {
        world.at(110).cmd(&format!("SADD {key} new"));
        world.cmd(&format!("PEXPIREAT {key} 90000"));
    }
    // Each run is that of a new leader.
    let run = |world: &mut World| {
        let mut search = EarlierExpirySearch::default();
        (0..2).for_each(|_| world.entry(|txn| search.step(txn, 4).unwrap()).0);
        collect(world.at(200), 200, 0);
        rows(world, keys::ELEMENT)
    };
    assert_eq!(run(&mut world), 20);
    (world.policy.level, world.policy.shipped_level) = (FormatLevel::FIVE, FormatLevel::FOUR);
    assert_eq!(run(&mut world), 20, "a peer would keep these rows");
    world.policy.shipped_level = FormatLevel::FIVE;
    assert_eq!([run(&mut world), run(&mut world)], [12, 10]);
    assert_eq!(world.rows[&b"\x79"[..]], "");
    world.entry(|txn| EarlierExpirySearch::default().step(txn, 4).unwrap());
    assert_eq!(world.rows_read, 1, "the next leader does not search again");
}

#[test]
fn golden_note() {
    let mut world = World::new(1, true);
    renewed_too_late(&mut world, "k");
    collect(&mut world, 40, 3);
    let (row, value) = world.rows.range(keys::of_kind(keys::GARBAGE)).next().unwrap();
    let slot = Slot::of(b"k").0.to_be_bytes();
    assert_eq!(row[..], [&b"\x31\0\0\0\0\0\0\0\0"[..], &slot, b"k\0\x01\x01\x04"].concat());
    assert_eq!(value[..], b"\x01\0\0\0\0\0\x6E\0\x02\x01\0\x64\x03\0"[..]);
}

/// A log entry: its effects, its timestamp, and the watermarks that its cluster then had.
type Entry = (Vec<Effect>, Stamp, flotilla_model::VersionVector);

/// Three clusters write one key and collect as early as they may. Each has a twin that merges the
/// same effects and never collects, and must show the same at every moment.
fn history(seed: u64) -> usize {
    let mut rng = Rng::new(seed);
    let mut worlds = [1, 2, 3].map(|cluster| World::new(cluster, true));
    let mut twins = [1, 2, 3].map(|cluster| World::new(cluster, true));
    let mut views = [1, 2, 3].map(|own| {
        let others = (1..=3).filter(|it| *it != own).map(|it| (ClusterId(it), BTreeMap::new()));
        Stability { own: ClusterId(own), heard: BTreeMap::new(), told: others.collect() }
    });
    let (mut logs, mut taken): ([Vec<Entry>; 3], _) = (Default::default(), [[0; 3]; 3]);
    let (mut now, mut removed, ttl) = (10, 0, 5 + rng.roll(30));
    for _ in 0..300 {
        now += rng.roll(3) as u64;
        let (at, from) = (rng.roll(3), rng.roll(3));
        let (world, twin, view) = (worlds[at].at(now), &mut twins[at], &mut views[at]);
        if at == from {
            let expire = format!("PEXPIRE k {}", 1 + rng.roll(ttl));
            let lines = [format!("SADD k {}", rng.roll(20)), expire];
            let lines = &lines[rng.roll(4) / 3..];
            let effects: Vec<_> = lines.iter().flat_map(|line| world.ship(line).1).collect();
            twin.take(&effects);
            logs[at].push((effects, world.context(0).stamp, view.heard.clone()));
        } else {
            let end = logs[from].len().min(taken[at][from] + rng.roll(5));
            for (effects, stamp, heard) in &logs[from][taken[at][from]..end] {
                world.clock = world.clock.max(stamp.hlc);
                world.take(effects);
                twin.take(effects);
                view.heard.insert(stamp.cluster, *stamp);
                view.told.insert(stamp.cluster, heard.clone());
            }
            taken[at][from] = end;
        }
        let (before, ms) = (rows(world, keys::ELEMENT), world.clock.ms());
        let is_pending = world.cmd("PTTL k").parse::<i64>().unwrap() > 0;
        step(world, &mut GcCursor::default(), &GcRules { stability: view, merges: 0, budget: 4 });
        removed += usize::from(is_pending) * (before - rows(world, keys::ELEMENT));
        assert_eq!(world.digest(ms), twin.digest(ms), "seed {seed}");
    }
    removed
}

#[test]
fn collecting_under_concurrent_expiries_changes_nothing_visible() {
    let seeds = std::env::var("FLOTILLA_MERGE_SEEDS").map_or(40, |seeds| seeds.parse().unwrap());
    let removed: usize = (1..=seeds).map(history).sum();
    assert!(removed as u64 > 10 * seeds, "only {removed} rows went from keys with a new expiry");
}
