//! The expiration policies on a cluster: exact reads, Raft traffic, equal replicas and disk space.
//!
//! `FLOTILLA_EXPIRY_KEYS` sets the keys of the timing test (a million), and `FLOTILLA_EXPIRY_NODES`
//! its nodes (1).

use crate::harness::{Connection, Demo, Redis, alone, eventually, light, metric, pipeline};
use crate::links::conflicts::digests;
use flotilla_base::clock::wall_ms;
use flotilla_group::inspect::digest::{DigestCall, ReplicaState};
use flotilla_topology::ids::GroupId;
use serde_json::Value as Json;
use std::path::PathBuf;
use std::time::{Duration, Instant};

const NAMESPACE: &str = "series";

/// The size of a large test, from an environment variable.
pub fn keys_from(variable: &str) -> u64 {
    std::env::var(variable).map_or(1_000_000, |text| text.parse().expect("a number of keys"))
}

/// A cluster with the namespace `series`, which has a replica on each node.
struct Series {
    demo: Demo,
    nodes: Vec<Json>,
    /// The RocksDB directory of each node.
    stores: Vec<PathBuf>,
}

impl Series {
    fn start(policy: &str, partitions: &str, nodes: &str) -> Series {
        let temp = tempfile::tempdir().unwrap();
        let root = temp.path().join("demo");
        let demo =
            Demo::start_in(temp, &["--datacenters", "east", "--partitions", "1", "--nodes", nodes]);
        let options = ["--expiration", policy, "--partitions", partitions, "--replicas", nodes];
        demo.does(&[&["namespace", "create", NAMESPACE][..], &options].concat());
        let nodes = demo.cluster("east")["nodes"].as_array().unwrap().clone();
        let store = |node: &Json| {
            let config = std::fs::read_to_string(demo.config(node["name"].as_str().unwrap()));
            let config: toml::Table = config.unwrap().parse().unwrap();
            root.join(config["dir"].as_str().unwrap()).join("data")
        };
        let series = Series { stores: nodes.iter().map(store).collect(), nodes, demo };
        (0..series.nodes.len()).for_each(|node| series.redis(node).becomes(&["DBSIZE"], "0"));
        series
    }

    fn address(&self, node: usize) -> &str {
        self.nodes[node]["resp"].as_str().unwrap()
    }

    fn name(&self, node: usize) -> &str {
        self.nodes[node]["name"].as_str().unwrap()
    }

    fn redis(&self, node: usize) -> Redis {
        let mut redis = Redis::new(self.address(node));
        redis.becomes(&["SELECT", NAMESPACE], "OK");
        redis
    }

    /// Writes incompressible strings that expire within the second from `at_ms` on.
    fn fill(&self, keys: u64, bytes: usize, at_ms: u64) {
        pipeline(self.address(0), NAMESPACE, 0..keys, |number| {
            let mut value = vec![0; bytes];
            rand::fill(&mut value[..]);
            let (key, at_ms) = (format!("sample:{number}"), (at_ms + number % 1000).to_string());
            vec!["SET".into(), key.into(), value, "PXAT".into(), at_ms.into()]
        });
    }

    fn sst_bytes(&self, node: usize) -> u64 {
        let files = std::fs::read_dir(&self.stores[node]).unwrap().flatten();
        let files = files.filter(|file| file.path().extension().is_some_and(|it| it == "sst"));
        // A compaction may delete a file meanwhile.
        files.map(|file| file.metadata().map_or(0, |found| found.len())).sum()
    }

    /// Whether a node has compacted for the sake of garbage, and has less than `bytes` left.
    fn has_reclaimed(&self, node: usize, bytes: u64) -> Result<(), String> {
        let left = self.sst_bytes(node);
        let compactions = || self.sum(node, "flotilla_storage_reclaim_compactions_total");
        (left < bytes && compactions() > 0).then_some(()).ok_or(format!("{left} bytes on {node}"))
    }

    fn sum(&self, node: usize, name: &str) -> u64 {
        metric(&self.nodes[node], name).iter().sum::<f64>() as u64
    }

    fn expired(&self) -> u64 {
        (0..self.nodes.len()).map(|node| self.sum(node, "flotilla_expired_keys_total")).sum()
    }

    /// The entries and the bytes that the first node has written to its log.
    fn log(&self) -> [u64; 2] {
        ["flotilla_log_batch_entries_sum", "flotilla_log_bytes_total"].map(|it| self.sum(0, it))
    }

    /// Compares the replicas of the namespace's first group; returns their number of rows.
    fn equal_replicas(&self) -> u64 {
        // The namespace `default` has the only other group.
        let call = DigestCall::Replica(GroupId(2));
        eventually("all replicas are at one position", || {
            let all = self.nodes.iter().map(|node| digests(&self.demo, node, &call));
            let all = all.collect::<Result<Vec<ReplicaState>, _>>()?;
            if all.iter().any(|state| state.at != all[0].at) {
                return Err(format!("{all:?}"));
            }
            assert!(all.iter().all(|state| *state == all[0]), "{all:?}");
            Ok(all[0].rows)
        })
    }
}

fn sleep_until(ms: u64) {
    std::thread::sleep(Duration::from_millis(ms.saturating_sub(wall_ms())));
}

#[test]
fn strings_that_expire_locally_vanish_at_once_and_each_replica_frees_their_space() {
    let _machine = light();
    let series = Series::start("local", "1", "3");
    let mut redis = series.redis(1);
    redis.call(&["SET", "later", "v", "EX", "1000"]);
    let at_ms = eventually("the keys are written before they expire", || {
        redis.call(&["HSET", "hash", "old", "v"]);
        let at_ms = wall_ms() + 3000;
        redis.call(&["PEXPIREAT", "hash", &at_ms.to_string()]);
        series.fill(1000, 2000, at_ms);
        let expiry = redis.call(&["PEXPIRETIME", "sample:7"]);
        let persisted = redis.call(&["PERSIST", "sample:8"]);
        if wall_ms() >= at_ms {
            return Err("too late".to_owned());
        }
        assert_eq!((expiry, &*persisted), ((at_ms + 7).to_string(), "1"));
        Ok(at_ms)
    });
    sleep_until(at_ms + 1000);
    for node in 0..3 {
        let mut redis = series.redis(node);
        assert_eq!(redis.call(&["DBSIZE"]), "2");
        assert_eq!(redis.call(&["KEYS", "sample:*"]), "sample:8");
        assert_eq!(redis.call(&["SCAN", "0", "MATCH", "sample:*", "COUNT", "999"]), "0 sample:8");
        assert!(["later", "sample:8"].contains(&redis.call(&["RANDOMKEY"]).as_str()));
        assert_eq!(redis.call(&["PTTL", "sample:999"]), "-2");
    }
    redis.call(&["HSET", "hash", "new", "v"]);
    assert_eq!(redis.call(&["HGETALL", "hash"]), "new v");
    a_cached_string_is_invalidated_when_it_expires(&series);
    // The replicas compact at different moments.
    eventually("the space is back", || {
        // Three keys, a field, an index row and the horizon are left.
        let rows = series.equal_replicas();
        (rows == 6).then_some(()).ok_or(format!("{rows} rows"))?;
        (0..3).try_for_each(|node| series.has_reclaimed(node, 400_000))
    });
    assert_eq!(redis.call(&["DBSIZE"]), "3");
    series.demo.stop();
}

fn a_cached_string_is_invalidated_when_it_expires(series: &Series) {
    let mut client = Connection::new(series.address(2));
    for line in ["HELLO 3", "SELECT series", "CLIENT TRACKING ON", "SET cached v PX 500"] {
        client.call(line);
    }
    let expires_ms = wall_ms() + 500;
    // Another invalidation may come first; the client then reads the key again.
    loop {
        let mut reply = client.call("EXISTS cached");
        while reply.contains("invalidate") {
            reply = client.frame();
        }
        if reply.ends_with('0') {
            break;
        }
        assert!(wall_ms() < expires_ms + 10_000, "the key does not expire");
        let push = client.frame();
        assert!(push.contains("invalidate"), "{push}");
    }
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn local_expiry_survives_a_crash_a_snapshot_and_a_restore() {
    let _machine = light();
    let series = Series::start("local", "1", "3");
    let (demo, mut redis) = (&series.demo, series.redis(0));
    let at_ms = wall_ms() + 8000;
    redis.call(&["SET", "later", "v", "EX", "1000"]);
    series.fill(2000, 2000, at_ms);
    series.equal_replicas();
    demo.does(&["namespace", "snapshot", NAMESPACE]);
    let temp = tempfile::tempdir().unwrap();
    let backup = temp.path().join("backup").display().to_string();
    demo.does(&["backup", "--namespace", NAMESPACE, "--out", &backup]);
    demo.ctl(&["kill", series.name(2)]);
    eventually("two replicas have their space back", || {
        (0..2).try_for_each(|node| series.has_reclaimed(node, 400_000))
    });
    assert!(series.sst_bytes(2) > 4_000_000, "the third one still stores the strings");
    redis.accepts(&["RPUSH", "sample:1", "x"], &[]);
    demo.ctl(&["restart", series.name(2)]);
    assert_eq!(series.equal_replicas(), 6);
    eventually("the third has its space back", || series.has_reclaimed(2, 400_000));

    demo.does(&["namespace", "purge-log", NAMESPACE]);
    for action in ["kill", "wipe", "restart"] {
        demo.ctl(&[action, series.name(2)]);
    }
    assert_eq!(series.equal_replicas(), 6);

    redis.call(&["DEL", "later", "sample:1"]);
    demo.does(&["restore", "--from", &backup, "--namespace", NAMESPACE]);
    redis.becomes(&["KEYS", "*"], "later");
    assert_eq!(series.equal_replicas(), 4, "the string, its index row, the horizon, the progress");
    series.demo.stop();
}

/// A client that alternates between a write and a read, and times each pair.
struct TimedClient {
    redis: Redis,
    times: Vec<Duration>,
}

impl TimedClient {
    fn run_until(&mut self, ms: u64) {
        while wall_ms() < ms {
            let (key, start) = (format!("load:{}", self.times.len() % 64), Instant::now());
            self.redis.call(&["SET", &key, "v"]);
            self.redis.call(&["GET", &key]);
            self.times.push(start.elapsed());
            std::thread::sleep(Duration::from_millis(2));
        }
    }

    /// The number of writes and the p99 since the last call.
    fn take(&mut self) -> (u64, Duration) {
        let mut times = std::mem::take(&mut self.times);
        times.sort_unstable();
        (times.len() as u64, times[times.len() * 99 / 100])
    }
}

/// Returns the entries and bytes that the log has grown by because of the expiry, and the keys.
fn keys_expire_within_one_second(policy: &str) -> ([u64; 2], u64) {
    const VALUE_BYTES: usize = 100;
    const QUIET_MS: u64 = 5000;
    let (_alone, keys) = (alone(), keys_from("FLOTILLA_EXPIRY_KEYS"));
    // Three replicas on one small machine take minutes to write a million keys.
    let nodes = std::env::var("FLOTILLA_EXPIRY_NODES").unwrap_or_else(|_| "1".to_owned());
    let series = Series::start(policy, "4", &nodes);
    // The deadline must lie after the last write, so a trial estimates how long that takes.
    let start = wall_ms();
    series.fill(keys / 20, VALUE_BYTES, start + 3_600_000);
    let mut fill_ms = (wall_ms() - start) * 50;
    let at_ms = loop {
        let start = wall_ms();
        let at_ms = start + fill_ms + 2 * QUIET_MS;
        series.fill(keys, VALUE_BYTES, at_ms);
        println!("wrote {keys} keys in {} ms; expected at most {fill_ms}", wall_ms() - start);
        if wall_ms() + QUIET_MS < at_ms {
            break at_ms;
        }
        fill_ms = (wall_ms() - start) * 3 / 2;
    };
    series.demo.does(&["namespace", "snapshot", NAMESPACE]);
    let (full, expired_before) = (series.sst_bytes(0), series.expired());
    assert!(full > keys * VALUE_BYTES as u64, "{full} bytes");
    let mut load = TimedClient { redis: series.redis(0), times: Vec::new() };
    sleep_until(at_ms - QUIET_MS);
    let before_quiet = series.log();
    load.run_until(at_ms - 100);
    let (before, (quiet_writes, quiet_p99)) = (series.log(), load.take());

    load.run_until(at_ms + 1000);
    let load_keys = load.redis.call(&["KEYS", "load:*"]).split(' ').count();
    assert_eq!(load.redis.call(&["DBSIZE"]), load_keys.to_string(), "no sample is left");
    assert_eq!(load.redis.call(&["GET", "sample:999"]), "nil");
    eventually("all keys are removed", || {
        load.run_until(wall_ms() + 500);
        let expired = series.expired() - expired_before;
        (expired >= keys).then_some(()).ok_or(format!("{expired} keys"))
    });
    eventually("the space is back", || {
        load.run_until(wall_ms() + 500);
        (0..series.nodes.len()).try_for_each(|node| series.has_reclaimed(node, full / 10))
    });
    let (after, (writes, p99)) = (series.log(), load.take());
    // Each write of the load is an entry of its own.
    let load_bytes = (before[1] - before_quiet[1]) * writes / quiet_writes;
    let growth = [(0, writes), (1, load_bytes)];
    let growth = growth.map(|(at, of_load)| (after[at] - before[at]).saturating_sub(of_load));
    println!(
        "{policy}: {keys} keys; p99 of SET and GET {p99:.1?}, quiet {quiet_p99:.1?}; the log grew \
         by {} entries and {} bytes besides the load; {full} bytes fell to {} within {:.1} s",
        growth[0],
        growth[1],
        series.sst_bytes(0),
        (wall_ms() - at_ms) as f64 / 1e3,
    );
    series.demo.stop();
    (growth, keys)
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_million_keys_expire_within_one_second_through_the_log() {
    let ([_, bytes], keys) = keys_expire_within_one_second("consistent");
    assert!(bytes > keys, "the measurement misses the deletes: {bytes} bytes");
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_million_keys_expire_within_one_second_with_only_ticks_in_the_log() {
    let ([entries, bytes], _) = keys_expire_within_one_second("local");
    assert!(entries <= 40 && bytes < 100_000, "{entries} entries, {bytes} bytes");
}
