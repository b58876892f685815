//! Large strings with real processes: what small commands on them cost, and how they merge.

use crate::harness::{Demo, Node, Redis, Server, alone, busy, eventually};
use flotilla_chaos::resp::Value;
use std::time::{Duration, Instant};

const ROUNDS: usize = 101;
const RATIO_MAX: f64 = 3.0;

/// The size of a large value; `FLOTILLA_LARGE_STRING_BYTES` overrides it.
fn large_bytes() -> usize {
    std::env::var("FLOTILLA_LARGE_STRING_BYTES").map_or(12_500_000, |bytes| bytes.parse().unwrap())
}

/// Bytes that do not compress.
fn noise(len: usize) -> Vec<u8> {
    let mut state = 0x9E37_79B9_7F4A_7C15u64;
    let next = |_| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 56) as u8
    };
    (0..len).map(next).collect()
}

fn get(redis: &mut Redis, key: &str) -> Vec<u8> {
    match redis.send(&["GET", key]) {
        Ok(Value::Bulk(value)) => value.to_vec(),
        _ => Vec::new(),
    }
}

fn holds(redis: &mut Redis, key: &str, value: &[u8]) {
    eventually(&format!("{key} has its value"), || match get(redis, key) {
        found if found == value => Ok(()),
        found => Err(format!("{} other bytes", found.len())),
    });
}

/// Times SETBIT and EXPIRE on a small value, on a large one made by SET and on one made by SETBIT.
/// Returns the keys with the values that they must have afterwards.
fn compare_costs(place: &str, redis: &mut Redis) -> [(&'static str, Vec<u8>); 3] {
    let large = large_bytes();
    let mut values =
        [("{t}small", noise(1000)), ("{t}set", noise(large)), ("{t}sparse", vec![0; large])];
    for (key, value) in &values[..2] {
        eventually("SET", || match redis.send(&[b"SET", key.as_bytes(), &value[..]])? {
            Value::Simple(_) => Ok(()),
            other => Err(format!("{other:?}")),
        });
    }
    redis.call(&["SETBIT", "{t}sparse", &(large * 8 - 1).to_string(), "1"]);
    values[2].1[large - 1] = 1;
    for command in ["SETBIT", "EXPIRE"] {
        let mut times: [Vec<Duration>; 3] = Default::default();
        for round in 0..ROUNDS {
            for turn in 0..3 {
                let which = (round + turn) % 3;
                let (key, value) = &mut values[which];
                let bit = round * 987_643 % (value.len() * 8);
                let (offset, start) = (bit.to_string(), Instant::now());
                if command == "SETBIT" {
                    redis.call(&[command, key, &offset, "1"]);
                    value[bit / 8] |= 0x80 >> (bit % 8);
                } else {
                    assert_eq!(redis.call(&[command, key, "9000"]), "1");
                }
                times[which].push(start.elapsed());
            }
        }
        let [small, set, sparse] = times.map(|mut times| {
            times.sort();
            times[ROUNDS / 2]
        });
        let ratios = [set, sparse].map(|time| time.as_secs_f64() / small.as_secs_f64());
        println!(
            "{place}, {command}: {small:?} on 1 KB; on {large} bytes {:.2} times that if made by \
             SET, {:.2} if made by SETBIT",
            ratios[0], ratios[1]
        );
        assert!(ratios.iter().all(|ratio| *ratio <= RATIO_MAX), "{place}, {command}: {ratios:?}");
    }
    values
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_standalone_node_changes_a_large_string_at_the_cost_of_a_small_one() {
    let _machine = alone();
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path().join("data");
    let node = Node::with(&[]).data(&dir).ready();
    let mut redis = node.redis();
    let values = compare_costs("standalone", &mut redis);

    // A script changes both ends of a value. No read may see only one of the changes.
    let both_ends = "redis.call('SETRANGE', KEYS[1], 0, ARGV[1]) \
                     return redis.call('SETRANGE', KEYS[1], 100000, ARGV[1])";
    redis.call(&["EVAL", both_ends, "1", "ends", "0000"]);
    std::thread::scope(|scope| {
        let mut writer = node.redis();
        let writing = scope.spawn(move || {
            for number in 1..500 {
                writer.call(&["EVAL", both_ends, "1", "ends", &format!("{number:04}")]);
            }
        });
        while !writing.is_finished() {
            let value = get(&mut redis, "ends");
            assert_eq!(value[..4], value[100_000..]);
        }
    });

    drop(node);
    let node = Node::with(&[]).data(&dir).ready();
    values.iter().for_each(|(key, value)| holds(&mut node.redis(), key, value));
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn linked_clusters_change_a_large_string_cheaply_and_keep_one_writers_value() {
    let _machine = busy();
    let demo = Demo::start_colocated(&["--rtt", "5ms"]);
    let (mut east, mut west) = (demo.redis("east", 0), demo.redis("west", 0));
    // Chunks are used once the cluster knows that its peer is at format level 2.
    east.becomes_despite(
        &["HSETEX", "level", "EX", "9000", "FIELDS", "1", "f", "v"],
        "1",
        &["format level"],
    );
    let values = compare_costs("demo", &mut east);
    values.iter().for_each(|(key, value)| holds(&mut west, key, value));

    // West overwrites east's value. East's later patch wins, and west must rebuild the whole of it.
    let [_, _, (key, mut value)] = values;
    demo.ctl(&["cut", "east", "west"]);
    demo.ctl(&["cut", "west", "east"]);
    west.call(&["SETRANGE", key, "5000", "west"]);
    demo.link_becomes("west", "is cut", |link| link["state"] != "live");
    east.call(&["SETRANGE", key, "20000", "east"]);
    value[20_000..20_004].copy_from_slice(b"east");
    demo.ctl(&["heal"]);
    holds(&mut west, key, &value);
    holds(&mut east, key, &value);

    for part in ["taken over", "patched"] {
        west.call(&["APPEND", key, part]);
        value.extend(part.as_bytes());
    }
    holds(&mut east, key, &value);
    demo.verify_equal();
    for (name, _) in demo.pids().iter().filter(|(name, _)| name.contains("syncer")) {
        assert!(!demo.log(name).contains("lacks the value that a patch changes"), "{name}");
    }
    demo.stop();
}
