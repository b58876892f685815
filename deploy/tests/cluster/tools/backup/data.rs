//! The data of the backup tests, and how it is compared.
//!
//! `FLOTILLA_BACKUP_ELEMENTS` sets the elements of each large collection.

use crate::harness::{Load, Redis, eventually, send, show};
use flotilla_chaos::resp::Value;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

const WRITERS: usize = 4;
const LIBRARY: &str = "#!lua name=lib\nredis.register_function('answer', function() return 42 end)";

/// The elements of each large collection. 2,000 fill a batch of a restore.
pub fn elements() -> usize {
    std::env::var("FLOTILLA_BACKUP_ELEMENTS").map_or(5_000, |text| text.parse().unwrap())
}

/// Writes keys of every type. `groups` adds consumer groups.
pub fn fill_every_type(redis: &mut Redis, elements: usize, groups: bool) {
    for first in (0..elements).step_by(500) {
        let words = |word: &dyn Fn(usize) -> String| {
            (first..elements.min(first + 500)).map(word).collect::<Vec<_>>().join(" ")
        };
        send(redis, &format!("HSET hash {}", words(&|n| format!("f{n} v{n}"))));
        send(redis, &format!("SADD set {}", words(&|n| format!("m{n}"))));
        send(redis, &format!("ZADD zset {}", words(&|n| format!("-{}.5 m{n}", n % 97))));
        send(redis, &format!("LPUSH list {}", words(&|n| format!("e{n}"))));
    }
    for n in 1..=40 {
        send(redis, &format!("SET string:{n} {n} EX 9000"));
        send(redis, &format!("XADD stream 5-{n} f {n}"));
    }
    for line in [
        "SET \0binary\r\n \0",
        "SETBIT bitmap 900000 1",
        "PFADD visitors a b c",
        "GEOADD places 2.35 48.85 paris",
        "HDEL hash f1",
        "HEXPIRE hash 9000 FIELDS 2 f2 f3",
        "LINSERT list BEFORE e3 inserted",
        "EXPIRE list 9000",
        "SADD deleted a b",
        "DEL deleted",
        "XDEL stream 5-40",
        "XADD emptied MAXLEN 0 7-1 f v",
        "CONFIG SET notify-keyspace-events Kl",
    ] {
        send(redis, line);
    }
    redis.call(&["FUNCTION", "LOAD", LIBRARY]);
    if groups {
        send(redis, "XGROUP CREATE stream workers 0");
        send(redis, "XREADGROUP GROUP workers ann COUNT 5 STREAMS stream >");
        send(redis, "XREADGROUP GROUP workers bob COUNT 2 STREAMS stream >");
        send(redis, "XACK stream workers 5-2");
    }
}

/// Everything that clients can read of a namespace: by key, and its functions and settings.
pub fn contents(redis: &mut Redis) -> BTreeMap<String, String> {
    contents_matching(redis, "*")
}

pub fn contents_matching(redis: &mut Redis, pattern: &str) -> BTreeMap<String, String> {
    let Ok(Value::Array(keys)) = redis.try_call(&["KEYS", pattern]) else { panic!("KEYS failed") };
    let mut all = BTreeMap::new();
    for key in keys.iter().map(show) {
        let ty = redis.call(&["TYPE", &key]);
        let reads: &[&str] = match ty.as_str() {
            "string" => &["GET _"],
            "hash" => &["HGETALL _", "HLEN _", "HPEXPIRETIME _ FIELDS 3 f1 f2 f4"],
            "list" => &["LRANGE _ 0 -1", "LLEN _", "LINDEX _ 3000"],
            "set" => &["SMEMBERS _", "SCARD _"],
            "zset" => &["ZRANGE _ 0 -1 WITHSCORES", "ZRANK _ m7"],
            _ => &["XINFO STREAM _ FULL COUNT 0"],
        };
        let reads = reads.iter().chain(&["PEXPIRETIME _"]).map(|read| {
            let words = read.split(' ').map(|word| if word == "_" { key.as_str() } else { word });
            redis.call(&words.collect::<Vec<_>>())
        });
        let shown = reads.fold(ty.clone(), |all, read| format!("{all} | {read}"));
        all.insert(key, shown);
    }
    for line in ["FUNCTION LIST WITHCODE", "CONFIG GET notify-keyspace-events"] {
        all.insert(format!("({line})"), send(redis, line));
    }
    all
}

#[track_caller]
pub fn assert_same(found: &BTreeMap<String, String>, expected: &BTreeMap<String, String>) {
    assert_eq!(found.keys().collect::<Vec<_>>(), expected.keys().collect::<Vec<_>>());
    for (key, value) in found {
        assert!(*value == expected[key], "{key}: {value:.600}\ninstead of {:.600}", expected[key]);
    }
}

/// Clients that each keep counting in a string and a list, in one script.
pub struct Writers {
    acknowledged: Arc<[AtomicU64; WRITERS]>,
    load: Load,
}

fn keys_of(writer: usize) -> [String; 2] {
    ["count", "list"].map(|name| format!("{{writer{writer}}}:{name}"))
}

fn counts(acknowledged: &[AtomicU64; WRITERS]) -> Vec<u64> {
    acknowledged.iter().map(|count| count.load(Ordering::SeqCst)).collect()
}

impl Writers {
    pub fn start(connect: impl Fn() -> Redis) -> Writers {
        const STEP: &str = "return redis.call('RPUSH', KEYS[2], redis.call('INCR', KEYS[1]))";
        let acknowledged: Arc<[AtomicU64; WRITERS]> = Arc::default();
        let clients = (0..WRITERS).map(|writer| (writer, connect(), acknowledged.clone()));
        let load = Load::start(clients, |(writer, mut redis, acknowledged), rounds| {
            let [count, list] = keys_of(writer);
            for _ in rounds {
                match redis.try_call(&["EVAL", STEP, "2", &count, &list]) {
                    Ok(Value::Int(n)) => acknowledged[writer].store(n as u64, Ordering::SeqCst),
                    _ => std::thread::sleep(std::time::Duration::from_millis(20)),
                }
            }
        });
        Writers { acknowledged, load }
    }

    /// Waits until each has made progress, and returns their acknowledged counts.
    pub fn wait_for_more(&self) -> Vec<u64> {
        let before = counts(&self.acknowledged);
        eventually("all writers make progress", || {
            let now = counts(&self.acknowledged);
            let moved = now.iter().zip(&before).all(|(now, before)| *now >= before + 10);
            if moved { Ok(now) } else { Err(format!("{now:?}")) }
        })
    }

    pub fn stop(self) -> Vec<u64> {
        self.load.stop();
        counts(&self.acknowledged)
    }

    /// Checks that each writer's keys are as after a whole number of steps, and returns those.
    pub fn check(redis: &mut Redis) -> Vec<u64> {
        let check = |writer| {
            let [count, list] = keys_of(writer);
            let count: u64 = redis.call(&["GET", &count]).parse().unwrap();
            let expected: Vec<String> = (1..=count).map(|n| n.to_string()).collect();
            assert_eq!(redis.call(&["LRANGE", &list, "0", "-1"]), expected.join(" "));
            count
        };
        (0..WRITERS).map(check).collect()
    }
}
