//! Deletes leave RocksDB tombstones until compaction. Repeated commands must not skip over a
//! growing number of them.

use super::merge_cases::known;
use super::world::World;
use crate::gc::{GcCursor, GcRules};

const ROUNDS: u64 = 400;
/// The most tombstones that a typical round may skip, however many exist. A round that starts a
/// higher-level block of the order index, which is frequent in tests, counts all blocks after it
/// and skips more.
const FEW: usize = 20;

/// Runs commands, and returns how many tombstones they skipped.
fn steps(world: &mut World, lines: &[&str]) -> usize {
    let steps = lines.iter().map(|line| {
        world.cmd(line);
        world.stepped
    });
    steps.sum()
}

#[track_caller]
fn are_few(steps: usize) {
    assert!(steps <= ROUNDS as usize * FEW, "{} tombstones a round", steps / ROUNDS as usize);
}

#[test]
fn a_repeatedly_emptied_queue_has_no_tombstones_between_its_elements() {
    for synced in [true, false] {
        let (mut world, mut all) = (World::new(1, synced), 0);
        for round in 0..ROUNDS {
            world.at(100 + 10 * round);
            all += steps(&mut world, &["RPUSH q a b", "LPOP q", "LPOP q"]);
            all += steps(&mut world, &["LPUSH p a b c", "RPOP p", "LPOP p", "LPOP p"]);
        }
        are_few(all);
    }
}

#[test]
fn a_rebuilt_list_reuses_its_rows() {
    let mut world = World::new(1, false);
    for values in ["a b c", "a b c d e f g h"] {
        for _ in 0..50 {
            world.cmd(&format!("RPUSH l {values}"));
            world.cmd("DEL l");
        }
    }
    assert!(world.tombstones.len() < 40, "{} tombstones", world.tombstones.len());
}

#[test]
fn collecting_a_queues_garbage_skips_no_tombstones_at_either_end() {
    for (push, pop) in [("LPUSH", "RPOP"), ("RPUSH", "LPOP"), ("LPUSH", "LPOP")] {
        for waiting in [0, 5] {
            let mut world = World::new(1, true);
            let (mut from, mut all) = (GcCursor::default(), 0);
            (0..waiting).for_each(|_| drop(world.at(10).cmd(&format!("{push} q v"))));
            for round in 0..ROUNDS {
                world.at(100 + 10 * round);
                all += steps(&mut world, &[&format!("{push} q v"), &format!("{pop} q")]);
                if round % 20 < 19 {
                    continue;
                }
                let stability = known(&world, 100 + 10 * round);
                let rules = GcRules { stability: &stability, merges: 0, budget: 512 };
                let clean =
                    |txn: &mut crate::Txn<'_>| crate::clean(txn, &mut from, &rules).unwrap();
                assert!(world.at(105 + 10 * round).entry(clean).0.collected > 10);
                all += world.stepped;
            }
            are_few(all);
        }
    }
}

#[test]
fn a_sliding_window_skips_only_newly_removed_members() {
    for least in ["-inf", "0", "1"] {
        let (mut world, mut all) = (World::new(1, false), 0);
        for now in 100..100 + ROUNDS {
            world.at(now);
            let trim = format!("ZREMRANGEBYSCORE w {least} {}", now - 30);
            all += steps(&mut world, &[&trim, &format!("ZADD w {now} m{now}"), "ZCARD w"]);
        }
        are_few(all);
        assert_eq!(world.cmd("ZCARD w"), "30");
    }
}

#[test]
fn active_expiry_does_not_rescan_old_tombstones() {
    let mut world = World::new(1, false);
    for now in 100..100 + ROUNDS {
        // The key is deleted before it expires, so active expiry never finds anything.
        world.at(now).cmd(&format!("SET k v PXAT {}", now + 5));
        world.cmd("DEL k");
        let due = world.entry(|txn| crate::expire_due(txn, 100).unwrap()).0;
        assert!(due.deleted == 0 && world.stepped <= FEW, "{} tombstones", world.stepped);
    }
}
