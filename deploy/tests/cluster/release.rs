//! Data that release 0.1.0 stored opens whole, accepts further writes, and keeps replicating.

use crate::harness::{Demo, Process, Redis, alone, eventually, free_ports, said};
use flotilla_chaos::resp::Value;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value as Json, json};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;

/// A command and its reply.
type Step = (Vec<Json>, Json);

/// What one namespace holds. Strings are Latin-1.
#[derive(Deserialize)]
struct Namespace {
    /// Type, expiry in Unix milliseconds or -1, and value.
    keys: BTreeMap<String, (String, i64, Json)>,
    absent: Vec<String>,
    reads: Vec<Step>,
    writes: Vec<Step>,
    reads_after_writes: Vec<Step>,
    #[serde(default)]
    clusters: Vec<String>,
    /// By cluster: keys that it had not received when it was killed.
    #[serde(default)]
    unshipped: BTreeMap<String, Vec<String>>,
}

#[derive(Deserialize)]
struct Linked {
    arguments: Vec<String>,
    namespaces: BTreeMap<String, Namespace>,
    /// By cluster: keys in its conflict log.
    conflicts: BTreeMap<String, Vec<String>>,
}

#[test]
fn a_standalone_directory_of_the_first_release_opens_whole() {
    let _alone = alone();
    let temp = tempfile::tempdir().unwrap();
    let expected: Namespace = unpack("standalone", temp.path());
    let dir = temp.path().join("standalone").display().to_string();
    let port = free_ports(3).to_string();
    let args = ["node", "--standalone", "--dir", &dir, "--port", &port];
    let mut node = Process::start(&args, &temp.path().join("log"));
    let mut redis = Redis::new(&format!("127.0.0.1:{port}"));
    eventually("the node serves", || redis.try_call(&["DBSIZE"]));

    holds(&mut redis, &expected);
    replays(&mut redis, &expected.writes);
    replays(&mut redis, &expected.reads_after_writes);
    assert!(node.terminate().success(), "{}", node.output());
}

#[test]
fn linked_clusters_of_the_first_release_open_whole_and_converge() {
    let _alone = alone();
    let temp = tempfile::tempdir().unwrap();
    let expected: Linked = unpack("demo", temp.path());
    let arguments: Vec<&str> = expected.arguments.iter().map(String::as_str).collect();
    let demo = Demo::start_in(temp, &arguments);
    let connect = |cluster: &str, namespace: &str| {
        let mut redis = demo.redis(cluster, 0);
        assert_eq!(redis.call(&["SELECT", namespace]), "OK");
        redis
    };

    demo.verify_equal();
    for (name, namespace) in &expected.namespaces {
        for cluster in &namespace.clusters {
            let mut redis = connect(cluster, name);
            holds(&mut redis, namespace);
            for key in namespace.unshipped.get(cluster).into_iter().flatten() {
                assert_eq!(call(&mut redis, &["EXISTS", key]), 1, "{key:?} reaches {cluster}");
            }
        }
    }
    for (cluster, keys) in &expected.conflicts {
        for key in keys {
            let found = call(&mut demo.redis(cluster, 0), &["FLOTILLA", "CONFLICTS", "KEY", key]);
            assert!(found.as_array().is_some_and(|all| !all.is_empty()), "{cluster}: {key}");
        }
    }

    for (name, namespace) in &expected.namespaces {
        replays(&mut connect(&namespace.clusters[0], name), &namespace.writes);
    }
    demo.verify_equal();
    for (name, namespace) in &expected.namespaces {
        let last = namespace.clusters.last().unwrap();
        replays(&mut connect(last, name), &namespace.reads_after_writes);
    }
    demo.stop();
}

/// Unpacks a fixture's data into `dir`, and returns what it should hold.
fn unpack<T: DeserializeOwned>(name: &str, dir: &Path) -> T {
    let fixture = Path::new("tests/release").join(name);
    let run = |command: &mut Command| {
        let output = command.output().expect("tar and gzip are installed");
        assert!(output.status.success(), "{command:?}: {}", said(&output));
        output.stdout
    };
    run(Command::new("tar").arg("-xJf").arg(fixture.join("data.tar.xz")).arg("-C").arg(dir));
    let expected = run(Command::new("gzip").arg("-dc").arg(fixture.join("expected.json.gz")));
    serde_json::from_slice(&expected).expect("the expected content")
}

/// The namespace has exactly the expected keys, with their types, expiries and values.
fn holds(redis: &mut Redis, expected: &Namespace) {
    assert!(!expected.keys.is_empty() && !expected.absent.is_empty());
    assert_eq!(scan(redis), expected.keys.keys().cloned().collect());
    for (key, (kind, expiry, value)) in &expected.keys {
        assert_eq!(call(redis, &["TYPE", key]), *kind, "{key:?}");
        assert_eq!(call(redis, &["PEXPIRETIME", key]), *expiry, "{key:?}");
        assert_eq!(read(redis, kind, key), normalised(kind, value.clone()), "{key:?}");
    }
    for key in &expected.absent {
        assert_eq!(call(redis, &["EXISTS", key]), 0, "{key:?} was deleted");
    }
    replays(redis, &expected.reads);
}

fn scan(redis: &mut Redis) -> BTreeSet<String> {
    let (mut keys, mut cursor) = (BTreeSet::new(), "0".to_owned());
    loop {
        let page = call(redis, &["SCAN", &cursor, "COUNT", "1000"]);
        let (next, found): (String, Vec<String>) = serde_json::from_value(page).expect("a page");
        keys.extend(found);
        cursor = next;
        if cursor == "0" {
            return keys;
        }
    }
}

fn read(redis: &mut Redis, kind: &str, key: &str) -> Json {
    let pairs = |flat: Json| json!(flat.as_array().unwrap().chunks(2).collect::<Vec<_>>());
    let value = match kind {
        "string" => call(redis, &["GET", key]),
        "hash" => pairs(call(redis, &["HGETALL", key])),
        "list" => call(redis, &["LRANGE", key, "0", "-1"]),
        "set" => call(redis, &["SMEMBERS", key]),
        "zset" => pairs(call(redis, &["ZRANGE", key, "0", "-1", "WITHSCORES"])),
        _ => panic!("the release had no type {kind}"),
    };
    normalised(kind, value)
}

/// Removes what no release promises: the order of fields and members, and how scores are spelled.
fn normalised(kind: &str, mut value: Json) -> Json {
    match (kind, value.as_array_mut()) {
        ("hash" | "set", Some(items)) => items.sort_by_cached_key(Json::to_string),
        ("zset", Some(items)) => {
            for item in items {
                let score: f64 = item[1].as_str().unwrap().parse().expect("a score");
                item[1] = json!(score.to_string());
            }
        }
        _ => {}
    }
    value
}

fn replays(redis: &mut Redis, steps: &[Step]) {
    for (command, reply) in steps {
        let word = |word: &Json| word.as_str().map_or_else(|| word.to_string(), str::to_owned);
        let words: Vec<String> = command.iter().map(word).collect();
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        assert_eq!(call(redis, &words), *reply, "{words:?}");
    }
}

/// Sends Latin-1 words, and returns the reply in the notation of the fixtures.
fn call(redis: &mut Redis, words: &[&str]) -> Json {
    let bytes = |word: &&str| word.chars().map(|c| u8::try_from(c).expect("Latin-1")).collect();
    let args: Vec<Vec<u8>> = words.iter().map(bytes).collect();
    as_json(&redis.send(&args).unwrap_or_else(|why| panic!("{words:?}: {why}")))
}

fn as_json(reply: &Value) -> Json {
    let text = |bytes: &[u8]| bytes.iter().copied().map(char::from).collect::<String>();
    match reply {
        Value::Simple(bytes) | Value::Bulk(bytes) => json!(text(bytes)),
        Value::Error(bytes) => json!({ "error": text(bytes) }),
        Value::Int(number) => json!(number),
        Value::Nil => Json::Null,
        Value::Array(items) => items.iter().map(as_json).collect(),
    }
}
