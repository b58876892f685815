//! Random bit flips in one node's files, each while that node holds one of only two copies of the
//! latest writes, and followed by the loss and return of the node with the other copy.

use super::{Cluster, KEYS_PER_CALL, files, flip, missing, try_missing, try_write, used};
use crate::harness::{busy, eventually, light};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

/// A directory and a part of a file name. Rounds take them in turn.
const TARGETS: [(&str, &str); 16] = [
    ("log", ".raftlog"),
    ("data", "MANIFEST"),
    ("data", ".sst"),
    (".", "map.json"),
    ("log", ".raftlog"),
    ("data", "CURRENT"),
    (".", "identity.json"),
    ("data", ".sst"),
    ("log", ".raftlog"),
    (".", "integrity.json"),
    ("data", "OPTIONS"),
    (".", "log.mark"),
    ("log", ".raftlog"),
    ("data", ".sst"),
    (".", "identity.copy.json"),
    ("data", ""),
];
/// Rounds mostly wait for timeouts, so several clusters share them.
const CLUSTERS: usize = 4;

fn setting(name: &str, default: usize) -> usize {
    std::env::var(name).map_or(default, |text| text.parse().expect("a number"))
}

/// Runs these rounds on a new cluster.
fn run(seed: usize, rounds: impl Iterator<Item = usize>) {
    let (mut cluster, mut acknowledged, mut next) = (Cluster::start(), Vec::new(), 0);
    for round in rounds {
        let mut rng = StdRng::seed_from_u64(((seed as u64) << 32) + round as u64);
        let (intact, stale) = if rng.random() { (2, 3) } else { (3, 2) };
        cluster.stop(stale);
        let (mut redis, before) = (cluster.redis(intact), acknowledged.len());
        for _ in 0..5 {
            let keys: Vec<usize> = (next..next + KEYS_PER_CALL).collect();
            next += KEYS_PER_CALL;
            // Node 1 may find the damage of an earlier round only now, and leave no quorum.
            if try_write(&mut redis, &keys).is_err() {
                break;
            }
            acknowledged.extend(keys);
        }
        let (folder, part) = TARGETS[round % TARGETS.len()];
        // A clean shutdown writes a table file.
        if part == ".sst" || rng.random_ratio(1, 4) {
            cluster.stop(1)
        } else {
            cluster.kill(&[1])
        }
        cluster.kill(&[intact]);

        let mut candidates = files(&cluster.dir(1).join(folder), part);
        candidates.retain(|file| used(file) > 0);
        let file = candidates.choose(&mut rng).unwrap_or_else(|| panic!("no {part} file"));
        let end = used(file);
        let offsets = match rng.random_range(0..10) {
            0 => 0..file.metadata().unwrap().len(),
            1..4 => end.saturating_sub(300)..end, // the last batch, record or footer
            _ => 0..end,
        };
        let (offset, bit) = (rng.random_range(offsets), rng.random_range(0..8));
        flip(file, offset, bit);

        cluster.run(&[1, stale]);
        let stopped = eventually("node 1 stops its replicas, or serves all writes", || {
            if cluster.nodes[&1].output().contains("replicas of this node") {
                return Ok(true);
            }
            let gone =
                try_missing(&mut cluster.redis(stale), &acknowledged[before.saturating_sub(20)..])?;
            assert_eq!(gone, [0; 0], "round {round}: {} at byte {offset}", file.display());
            Ok(false)
        });
        let new = acknowledged.len() - before;
        println!(
            "round {round}: {new} writes, {} at byte {offset}, stopped: {stopped}",
            file.display()
        );
        cluster.run(&[intact]);
        for node in [stale, 1] {
            assert_eq!(
                missing(&mut cluster.redis(node), acknowledged.clone()),
                [0; 0],
                "round {round}"
            );
        }
        cluster.heals();
    }
    assert!(acknowledged.len() * 2 > next, "most writes were acknowledged");
}

#[test]
fn a_few_flipped_bits_lose_no_acknowledged_write() {
    let _machine = light();
    run(1, [1, 3].into_iter());
}

/// `FLOTILLA_FLIPS` sets the number of flips, and `FLOTILLA_SEED` the seed.
#[test]
#[ignore = "slow: run by make test-extra"]
fn two_hundred_flipped_bits_lose_no_acknowledged_write() {
    let _machine = busy();
    let (flips, seed) = (setting("FLOTILLA_FLIPS", 200), setting("FLOTILLA_SEED", 1));
    let share = flips.div_ceil(CLUSTERS).max(1);
    std::thread::scope(|scope| {
        for first in (0..flips).step_by(share) {
            scope.spawn(move || run(seed, first..flips.min(first + share)));
        }
    });
}
