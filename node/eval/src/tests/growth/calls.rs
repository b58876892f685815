//! Pins the lookups and iterators that the common writes cost a leader, so that they cannot grow
//! unnoticed. An iterator costs about as much as a whole write without one.

use super::lines;
use crate::tests::world::{Calls, World, show};

/// The runs of a case that fill the caches, and those that are counted.
const WARM_UP: usize = 64;
const RUNS: usize = 100;

/// What every case finds. Each line runs with `#` replaced by the numbers below 400.
const DATA: &str = "SET s# v; ZADD small# 1 a 2 b 3 c; HSET h f# 1; SADD set m#; ZADD z # m#; RPUSH l v; XADD x * f v";

/// A command, in which `#` is the number of the run, with the lookups and iterators of all runs in
/// an unsynced and in a synced namespace. The few iterators read ahead, or count a new block.
const PINNED: &[(&str, [(usize, usize); 2])] = &[
    ("SET s# v", [(100, 0), (100, 0)]),
    ("INCR n#", [(100, 0), (100, 0)]),
    ("DEL s#", [(100, 0), (100, 0)]),
    ("HSET new# a 1 b 1 c 1 d 1 e 1 f 1 g 1 h 1 i 1 j 1", [(100, 0), (1100, 0)]),
    ("DEL small#", [(100, 100), (100, 0)]),
    ("HSET h g# v", [(200, 0), (200, 0)]),
    ("HINCRBY h f# 1", [(200, 0), (200, 0)]),
    ("HDEL h f#", [(200, 0), (200, 0)]),
    ("SADD new# a b c", [(100, 0), (400, 0)]),
    ("SADD set n#", [(200, 0), (200, 0)]),
    ("SREM set m#", [(200, 0), (200, 0)]),
    ("ZADD new# 1 a 2 b", [(100, 0), (300, 100)]),
    ("ZADD z #.5 n#", [(200, 5), (200, 5)]),
    ("ZINCRBY z 7 m#", [(200, 5), (200, 5)]),
    ("ZREM z m#", [(200, 2), (200, 2)]),
    ("ZPOPMIN z", [(200, 6), (200, 6)]),
    ("RPUSH new# v", [(100, 0), (100, 138)]),
    ("RPUSH l v", [(100, 0), (100, 0)]),
    ("LPUSH l v", [(100, 0), (100, 0)]),
    ("LPOP l", [(200, 4), (201, 6)]),
    ("LMOVE l l LEFT RIGHT", [(300, 4), (301, 6)]),
    ("XADD new# * f v", [(200, 0), (500, 0)]),
    ("XADD x * f v", [(100, 0), (300, 0)]),
    ("XADD x MAXLEN 400 * f v", [(200, 4), (500, 4)]),
    ("XREADGROUP GROUP g c COUNT 1 STREAMS x >", [(400, 4), (700, 4)]),
];

fn run(world: &mut World, line: &str, number: usize) -> Calls {
    let reply = world.ship(&line.replace('#', &number.to_string())).0;
    assert!(!reply.is_error(), "{line}: {}", show(&reply));
    world.calls
}

#[test]
fn common_writes_keep_their_lookups_and_iterators() {
    let mut found = Vec::new();
    for (synced, column) in [(false, 0), (true, 1)] {
        let mut data = World::new(1, synced);
        data.at(100);
        for (number, line) in (0..400).flat_map(|it| lines(DATA).map(move |line| (it, line))) {
            run(&mut data, line, number);
        }
        run(&mut data, "XGROUP CREATE x g 0", 0);
        for (line, pinned) in PINNED {
            // A new leader, whose cache is empty.
            let mut world = World::new(1, synced);
            world.at(200).rows = data.rows.clone();
            let calls = (0..WARM_UP + RUNS).map(|number| run(&mut world, line, number));
            let calls: Vec<Calls> = calls.collect::<Vec<_>>().split_off(WARM_UP);
            let sum = |count: fn(&Calls) -> usize| calls.iter().map(count).sum::<usize>();
            let cost = (sum(|it| it.lookups), sum(|it| it.iterators));
            if cost != pinned[column] {
                found.push(format!(
                    "synced: {synced}, `{line}`: {cost:?}, not {:?}",
                    pinned[column]
                ));
            }
        }
    }
    assert!(found.is_empty(), "lookups and iterators have changed:\n{}", found.join("\n"));
}

#[test]
fn a_recent_hash_or_list_needs_no_iterator_until_it_is_large() {
    for (write, scan) in [("HSET k f# v", "DEL k"), ("RPUSH k v#", "LREM k 0 v3")] {
        for (elements, is_cached) in [(20, true), (200, false)] {
            let mut world = World::new(1, false);
            world.at(100);
            (0..elements).for_each(|number| _ = run(&mut world, write, number));
            let calls =
                run(&mut world, if write.starts_with('H') { "HDEL k none" } else { scan }, 0);
            assert_eq!(calls.lookups + calls.iterators == 1, is_cached, "{write}: {calls:?}");
            assert!(!is_cached || run(&mut world, scan, 0).iterators == 0, "{scan}");
        }
    }
}
