//! Unpacks the files in `tests/release`, and compares a namespace with what they expect.

use crate::harness::{Redis, eventually, output_text};
use flotilla_chaos::resp::Value;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value as Json, json};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;

/// A command and its reply.
pub type Step = (Vec<Json>, Json);

/// What one namespace holds. Strings are Latin-1.
#[derive(Deserialize)]
pub struct Namespace {
    /// Type, expiry in Unix milliseconds or -1, and value.
    pub keys: BTreeMap<String, (String, i64, Json)>,
    absent: Vec<String>,
    reads: Vec<Step>,
    #[serde(default)]
    pub writes: Vec<Step>,
    #[serde(default)]
    pub reads_after_writes: Vec<Step>,
    #[serde(default)]
    pub clusters: Vec<String>,
    /// By cluster: keys that it had not received when it was killed.
    #[serde(default)]
    pub unshipped: BTreeMap<String, Vec<String>>,
}

/// Unpacks a fixture's data into `dir`, and returns what it should hold.
pub fn unpack<T: DeserializeOwned>(name: &str, dir: &Path) -> T {
    let fixture = Path::new("tests/release").join(name);
    run(Command::new("tar").arg("-xJf").arg(fixture.join("data.tar.xz")).arg("-C").arg(dir));
    read_json(&fixture.join("expected.json.gz"))
}

/// Reads a compressed JSON file.
pub fn read_json<T: DeserializeOwned>(file: &Path) -> T {
    let text = run(Command::new("gzip").arg("-dc").arg(file));
    serde_json::from_slice(&text).expect("the expected content")
}

fn run(command: &mut Command) -> Vec<u8> {
    let output = command.output().expect("tar and gzip are installed");
    assert!(output.status.success(), "{command:?}: {}", output_text(&output));
    output.stdout
}

/// The namespace has exactly the expected keys, with their types, expiries and values.
pub fn holds(redis: &mut Redis, expected: &Namespace) {
    assert!(!expected.keys.is_empty());
    assert_eq!(scan(redis), expected.keys.keys().cloned().collect());
    for (key, (kind, expiry, value)) in &expected.keys {
        assert_eq!(call(redis, &["TYPE", key]), *kind, "{key:?}");
        assert_eq!(call(redis, &["PEXPIRETIME", key]), *expiry, "{key:?}");
        assert_eq!(read(redis, kind, key, value), normalised(kind, value.clone()), "{key:?}");
    }
    for key in &expected.absent {
        assert_eq!(call(redis, &["EXISTS", key]), 0, "{key:?} was deleted");
    }
    replays(redis, &expected.reads);
}

/// A restored namespace builds its indexes in the background.
pub fn await_indexes(redis: &mut Redis) {
    for index in call(redis, &["FT._LIST"]).as_array().expect("names") {
        eventually("the index is built", || {
            let info = pick(&call(redis, &["FT.INFO", index.as_str().unwrap()]), "indexing");
            (word(&info["indexing"]) == "0").then_some(()).ok_or(info.to_string())
        });
    }
}

pub fn scan(redis: &mut Redis) -> BTreeSet<String> {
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

/// Reads a value in the notation of `expected`.
fn read(redis: &mut Redis, kind: &str, key: &str, expected: &Json) -> Json {
    let pairs = |flat: Json| json!(flat.as_array().unwrap().chunks(2).collect::<Vec<_>>());
    let value = match kind {
        "string" if expected.is_object() => digest(&call(redis, &["GET", key])),
        // A HyperLogLog, whose encoding may change.
        "string" if expected.is_array() => {
            json!([call(redis, &["GETRANGE", key, "0", "3"]), call(redis, &["PFCOUNT", key])])
        }
        "string" => call(redis, &["GET", key]),
        "stream" => read_stream(redis, key),
        "hash" if expected[0].get(2).is_some() => {
            let mut fields = pairs(call(redis, &["HGETALL", key]));
            for field in fields.as_array_mut().unwrap() {
                let expiry = call(redis, &["HPEXPIRETIME", key, "FIELDS", "1", &word(&field[0])]);
                field.as_array_mut().unwrap().push(expiry[0].clone());
            }
            fields
        }
        "hash" => pairs(call(redis, &["HGETALL", key])),
        "list" => call(redis, &["LRANGE", key, "0", "-1"]),
        "set" => call(redis, &["SMEMBERS", key]),
        "zset" => pairs(call(redis, &["ZRANGE", key, "0", "-1", "WITHSCORES"])),
        _ => panic!("the release had no type {kind}"),
    };
    normalised(kind, value)
}

fn digest(text: &Json) -> Json {
    let bytes = latin1(text.as_str().expect("a string"));
    let hash = ring::digest::digest(&ring::digest::SHA256, &bytes);
    let hex: String = hash.as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
    json!({ "bytes": bytes.len(), "sha256": hex })
}

fn read_stream(redis: &mut Redis, key: &str) -> Json {
    let full = call(redis, &["XINFO", "STREAM", key, "FULL", "COUNT", "0"]);
    let mut stream =
        pick(&full, "length last-generated-id max-deleted-entry-id entries-added entries groups");
    for group in stream["groups"].as_array_mut().unwrap() {
        *group = pick(group, "name last-delivered-id entries-read pending consumers");
        for consumer in group["consumers"].as_array_mut().unwrap() {
            *consumer = pick(consumer, "name seen-time active-time pending");
        }
    }
    stream
}

/// The named fields of a reply in which names and values alternate.
fn pick(reply: &Json, names: &str) -> Json {
    let pairs = reply.as_array().unwrap_or_else(|| panic!("{reply}")).chunks(2);
    let named = pairs.filter(|pair| names.split(' ').any(|name| pair[0] == name));
    named.map(|pair| (word(&pair[0]), pair[1].clone())).collect()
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

/// Sends each command and checks its reply. An expected error of one word is an error code.
pub fn replays(redis: &mut Redis, steps: &[Step]) {
    for (command, expected) in steps {
        let words: Vec<String> = command.iter().map(word).collect();
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        let reply = call(redis, &words);
        let code = reply["error"].as_str().and_then(|text| text.split(' ').next());
        if code.is_none() || code != expected["error"].as_str() {
            assert_eq!(reply, *expected, "{words:?}");
        }
    }
}

pub fn word(value: &Json) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

fn latin1(text: &str) -> Vec<u8> {
    text.chars().map(|c| u8::try_from(c).expect("Latin-1")).collect()
}

/// Sends Latin-1 words, and returns the reply in the notation of the fixtures.
pub fn call(redis: &mut Redis, words: &[&str]) -> Json {
    let args: Vec<Vec<u8>> = words.iter().copied().map(latin1).collect();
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
