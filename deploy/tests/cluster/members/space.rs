//! Deleted data gives its disk space back, and no longer slows scans, without a restart.

use crate::harness::{Demo, Node, Redis, Server, alone, busy, bytes_in, eventually, noise, show};
use flotilla_chaos::disk::SmallDisk;
use flotilla_chaos::resp::Value;
use std::path::Path;
use std::time::{Duration, Instant};

/// Space has to be back within this time.
const DEADLINE: Duration = Duration::from_secs(60);
const VALUE_BYTES: usize = 10_000;

/// Starts a standalone node on `dir`.
fn standalone(dir: &Path) -> (Node, Redis) {
    let node = Node::with(&["--partitions", "4"]).data(dir).ready();
    let redis = node.redis();
    (node, redis)
}

fn within_deadline(what: &str, check: impl FnMut() -> Result<(), String>) {
    let start = Instant::now();
    eventually(what, check);
    println!("{what} after {:.1?}", start.elapsed());
    assert!(start.elapsed() < DEADLINE, "{what} only after {:?}", start.elapsed());
}

/// Waits until each directory holds less than its limit.
fn shrink_below(limits: &[(&Path, u64)]) {
    within_deadline("the space is back", || {
        limits.iter().try_for_each(|(dir, limit)| match bytes_in(dir) {
            bytes if bytes < *limit => Ok(()),
            bytes => Err(format!("{} holds {bytes} bytes, not under {limit}", dir.display())),
        })
    });
    for (dir, limit) in limits {
        println!("{}: {} bytes, limit {limit}", dir.display(), bytes_in(dir));
    }
}

/// Runs `command` with the arguments of all numbers below `count`, `batch` numbers at a time.
/// Returns the first error reply.
fn for_all(
    redis: &mut Redis,
    command: &[&str],
    (count, batch): (usize, usize),
    arguments: impl Fn(usize) -> Vec<Vec<u8>>,
) -> Result<(), String> {
    (0..count).step_by(batch).try_for_each(|first| {
        let mut words: Vec<Vec<u8>> = command.iter().map(|word| word.as_bytes().into()).collect();
        words.extend((first..count.min(first + batch)).flat_map(&arguments));
        match redis.send(&words).unwrap() {
            error @ Value::Error(_) => Err(show(&error)),
            _ => Ok(()),
        }
    })
}

/// The keys of one batch of 50 share a slot.
fn key(prefix: &str, number: usize) -> Vec<u8> {
    format!("{{{prefix}{}}}{number}", number / 50).into_bytes()
}

fn fill(redis: &mut Redis, prefix: &str, count: usize) -> Result<(), String> {
    for_all(redis, &["MSET"], (count, 50), |number| vec![key(prefix, number), noise(VALUE_BYTES)])
}

fn delete(redis: &mut Redis, prefix: &str, count: usize) {
    for_all(redis, &["DEL"], (count, 50), |number| vec![key(prefix, number)]).unwrap();
}

/// Stores `count` large values for each way in which data can go.
fn fill_in_every_way(redis: &mut Redis, count: usize) {
    for prefix in ["deleted", "expired", "shrunk"] {
        fill(redis, prefix, count).unwrap();
    }
    let field = |number: usize| vec![number.to_string().into_bytes(), noise(VALUE_BYTES)];
    for_all(redis, &["HSET", "hash"], (count, 50), field).unwrap();
    for list in ["trimmed", "popped"] {
        for_all(redis, &["RPUSH", list], (count, 50), |_| vec![noise(VALUE_BYTES)]).unwrap();
    }
}

fn remove_in_every_way(redis: &mut Redis, count: usize) {
    delete(redis, "deleted", count);
    let expiry = |number| vec![key("expired", number), b"1".to_vec()];
    for_all(redis, &["PEXPIRE"], (count, 1), expiry).unwrap();
    let small = |number| vec![key("shrunk", number), b"small".to_vec()];
    for_all(redis, &["MSET"], (count, 50), small).unwrap();
    assert_eq!(redis.call(&["DEL", "hash"]), "1");
    assert_eq!(redis.call(&["LTRIM", "trimmed", "0", "0"]), "OK");
    for_all(redis, &["LPOP", "popped", "50"], (count, 50), |_| Vec::new()).unwrap();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn every_way_of_removing_data_frees_its_space() {
    const COUNT: usize = 1000;
    let _machine = busy();
    let temp = tempfile::tempdir().unwrap();
    let data = temp.path().join("node/data");
    let (mut node, mut redis) = standalone(&temp.path().join("node"));
    fill_in_every_way(&mut redis, COUNT);
    let stored = (6 * COUNT * VALUE_BYTES) as u64;
    eventually("most values are in files", || match bytes_in(&data) {
        bytes if bytes > stored / 4 * 3 => Ok(()),
        bytes => Err(format!("{bytes} bytes")),
    });
    remove_in_every_way(&mut redis, COUNT);
    shrink_below(&[(&data, stored / 20)]);
    assert_eq!(redis.call(&["DBSIZE"]), (COUNT + 1).to_string());
    assert_eq!(redis.call(&["GET", "{shrunk0}7"]), "small");
    assert!(node.process.terminate().success(), "{}", node.process.output());
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn deleting_all_keys_shrinks_the_whole_directory_to_a_tenth() {
    let _machine = busy();
    let temp = tempfile::tempdir().unwrap();
    let (dir, data) = (temp.path().join("node"), temp.path().join("node/data"));
    let (_node, mut redis) = standalone(&dir);
    fill(&mut redis, "k", 30_000).unwrap();
    let limits = [&*data, &*dir].map(|dir| (dir, bytes_in(dir) / 10));
    delete(&mut redis, "k", 30_000);
    shrink_below(&limits);
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn synced_and_dropped_namespaces_free_their_space_in_both_clusters() {
    const COUNT: usize = 500;
    let _machine = busy();
    let temp = tempfile::tempdir().unwrap();
    let root = temp.path().join("demo");
    let demo = Demo::start_in(temp, &["--nodes", "1", "--rtt", "10ms", "--partitions", "4"]);
    let data = ["east", "west"].map(|cluster| {
        let name = demo.cluster(cluster)["nodes"][0]["name"].as_str().unwrap().to_owned();
        let config: toml::Table =
            std::fs::read_to_string(demo.config(&name)).unwrap().parse().unwrap();
        root.join(config["dir"].as_str().unwrap()).join("data")
    });
    let stored = (6 * COUNT * VALUE_BYTES) as u64;
    let is_stored = |data: &Path| match bytes_in(data) {
        bytes if bytes > stored / 2 => Ok(()),
        bytes => Err(format!("{} holds {bytes} bytes", data.display())),
    };
    let mut east = demo.redis("east", 0);
    east.becomes(&["DBSIZE"], "0");
    fill_in_every_way(&mut east, COUNT);
    eventually("both clusters have the values", || data.iter().try_for_each(|dir| is_stored(dir)));
    remove_in_every_way(&mut east, COUNT);
    shrink_below(&[(&data[0], stored / 10), (&data[1], stored / 10)]);
    demo.verify_equal();

    demo.does(&["namespace", "create", "old", "--replicas", "1", "--cluster", "east"]);
    east.becomes(&["SELECT", "old"], "OK");
    east.becomes(&["DBSIZE"], "0");
    fill(&mut east, "k", 6 * COUNT).unwrap();
    eventually("the values are in files", || is_stored(&data[0]));
    demo.does(&["namespace", "drop", "old", "--yes", "--cluster", "east"]);
    shrink_below(&[(&data[0], stored / 10)]);
    assert_eq!(demo.redis("east", 0).call(&["GET", "{shrunk0}7"]), "small");
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_full_disk_takes_writes_again_after_its_keys_are_deleted() {
    const MORE_THAN_FITS: usize = 100_000;
    let _machine = busy();
    let temp = tempfile::tempdir().unwrap();
    let disk = SmallDisk::mount(&temp.path().join("disk"), 1100 << 20).unwrap();
    let (_node, mut redis) = standalone(&disk.path().join("node"));
    for round in 0..2 {
        // Free space is checked once a second, so a writer at full speed overshoots the reserve.
        let mut written = 0;
        let refusal = (0..MORE_THAN_FITS / 500).find_map(|batch| {
            written = batch + 1;
            std::thread::sleep(Duration::from_millis(100));
            fill(&mut redis, &format!("k{batch}-"), 500).err()
        });
        assert!(refusal.as_ref().is_some_and(|why| why.contains("nearly full")), "{refusal:?}");
        assert!(written >= 10, "only {written} batches fit in round {round}");
        (0..written).for_each(|batch| delete(&mut redis, &format!("k{batch}-"), 500));
        within_deadline("writes are accepted and the data is gone", || {
            redis.try_call(&["SET", "k", "v"])?;
            let bytes = bytes_in(&disk.path().join("node/data"));
            if bytes < 10 << 20 { Ok(()) } else { Err(format!("{bytes} bytes of data")) }
        });
    }
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn scans_after_a_mass_delete_are_as_fast_as_on_a_fresh_store() {
    const KEYS: usize = 500_000;
    const MEMBERS: usize = 50_000;
    let _machine = alone();
    let temp = tempfile::tempdir().unwrap();
    let (_node, mut redis) = standalone(&temp.path().join("node"));
    let pair = |prefix| move |number| vec![key(prefix, number), b"v".to_vec()];
    let member = |number: usize| vec![number.to_string().into_bytes()];
    for_all(&mut redis, &["MSET"], (10, 50), pair("kept")).unwrap();
    redis.call(&["SADD", "set", "a", "b", "c"]);
    let reads: [&[&str]; 3] = [&["SCAN", "0", "COUNT", "100"], &["DBSIZE"], &["SMEMBERS", "set"]];
    let best_time = |redis: &mut Redis, read: &[&str]| {
        let time = |_| {
            let start = Instant::now();
            redis.call(read);
            start.elapsed()
        };
        (0..3).map(time).min().unwrap()
    };
    let fresh = reads.map(|read| best_time(&mut redis, read));
    for_all(&mut redis, &["MSET"], (KEYS, 50), pair("k")).unwrap();
    for_all(&mut redis, &["SADD", "set"], (MEMBERS, 1000), member).unwrap();
    delete(&mut redis, "k", KEYS);
    for_all(&mut redis, &["SREM", "set"], (MEMBERS, 1000), member).unwrap();
    within_deadline("scans are fast", || {
        reads.iter().zip(fresh).try_for_each(|(read, fresh)| match best_time(&mut redis, read) {
            time if time < 3 * fresh + Duration::from_millis(1) => Ok(()),
            time => Err(format!("{read:?} takes {time:?}, and took {fresh:?}")),
        })
    });
    assert_eq!(redis.call(&["DBSIZE"]), "11");
}
