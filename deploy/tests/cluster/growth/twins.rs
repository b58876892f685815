//! Data of every type, in `default` and in a namespace that is never split. Both get the same
//! commands, and must give the same replies. Keys are named `t:TYPE:...`.

use crate::harness::{Connection, FAR, Reply, ensure, eventually, words};
use flotilla_chaos::workload::text;

/// The namespace that is never split.
pub const CONTROL: &str = "control";
/// The small keys of each type.
const KEYS: u64 = 24;
/// The elements of a large collection: more than a command copies in one entry.
const ELEMENTS: u64 = 5000;
/// A string of this size is stored in chunks.
const STRING_BYTES: u64 = 300_000;
const LIBRARY: &str = "#!lua name=counters\n\
    redis.register_function('bump', function(keys) return redis.call('INCR', keys[1]) end)";

pub struct Twins {
    split: Connection,
    control: Connection,
    steps: u64,
}

impl Twins {
    /// Writes the definitions and the first data.
    pub fn create(address: &str) -> Twins {
        let mut twins = Twins::connect(address, 0);
        for connection in [&mut twins.split, &mut twins.control] {
            assert_eq!(connection.ask(&["FUNCTION", "LOAD", LIBRARY]).shown(), "\"counters\"");
        }
        let members = String::from_iter((0..ELEMENTS).map(|n| format!(" {n}")));
        let pairs = String::from_iter((0..ELEMENTS).map(|n| format!(" {n} {n}")));
        for line in [
            "FT.CREATE docs PREFIX 1 t:hash:doc: SCHEMA team TAG age NUMERIC".to_owned(),
            "FT.CREATE brief PREFIX 1 brief: SCHEMA team TAG".to_owned(),
            format!("SET t:string:large {}", text(1, STRING_BYTES as usize)),
            format!("HSET t:hash:large{pairs}"),
            format!("ZADD t:zset:large{pairs}"),
            format!("RPUSH t:list:large{members}"),
            format!("SADD t:set:{{large}}:old{members}"),
            "RENAME t:set:{large}:old t:set:{large}".to_owned(),
        ] {
            twins.agree(&[line]);
        }
        let groups = (0..KEYS).map(|k| format!("XGROUP CREATE t:stream:{k} workers 0 MKSTREAM"));
        twins.agree(&Vec::from_iter(groups));
        twins.change_all();
        twins
    }

    fn connect(address: &str, steps: u64) -> Twins {
        let mut control = Connection::new(address);
        assert_eq!(control.call(&format!("SELECT {CONTROL}")), "OK");
        Twins { split: Connection::new(address), control, steps }
    }

    pub fn reconnect(&mut self, address: &str) {
        *self = Twins::connect(address, self.steps);
    }

    /// Changes every small key.
    pub fn change_all(&mut self) {
        (0..KEYS).for_each(|_| self.step());
    }

    /// Changes a small key of each type and all large ones, and adds keys that expire soon.
    pub fn step(&mut self) {
        self.steps += 1;
        let n = self.steps;
        let (k, doc, expiry) = (n % KEYS, n % (4 * KEYS), FAR + n);
        self.agree(&[
            format!("SET t:string:{k} {n} GET PXAT {expiry}"),
            format!("SETBIT t:string:bits:{k} {n} 1"),
            format!("FCALL bump 1 t:string:counter:{k}"),
            format!("PFADD t:hll:{k} {n}"),
            format!("HSET t:hash:doc:{doc} team t{} age {n}", n % 5),
            format!("HPEXPIREAT t:hash:doc:{doc} {expiry} FIELDS 1 age"),
            format!("DEL t:hash:doc:{}", n * 6 % (4 * KEYS)),
            format!("RPUSH t:list:{k} {n} {n}"),
            format!("LPOP t:list:{k}"),
            format!("SADD t:set:{k} {n}"),
            format!("PEXPIREAT t:set:{k} {expiry}"),
            format!("ZINCRBY t:zset:{k} {n} m{}", n % 7),
            format!("GEOADD t:zset:places:{k} {} 50 p{}", n % 170, n % 7),
            format!("XADD t:stream:{k} {n}-1 job first"),
            format!("XADD t:stream:{k} {n}-2 job second"),
            format!("XREADGROUP GROUP workers w{} STREAMS t:stream:{k} >", n % 5),
            format!("XACK t:stream:{k} workers {}-1", n.saturating_sub(KEYS)),
            format!("SETRANGE t:string:large {} {n}", n * 4099 % STRING_BYTES),
            format!("HINCRBY t:hash:large {} 1", n * 31 % ELEMENTS),
            format!("ZINCRBY t:zset:large 100 {}", n * 31 % ELEMENTS),
            "LMOVE t:list:large t:list:large LEFT RIGHT".to_owned(),
            format!("SREM t:set:{{large}} {}", n * 2),
            format!("SET brief:string:{n} v PX 2000"),
            format!("HSET brief:key:{n} team t"),
            format!("PEXPIRE brief:key:{n} 2000"),
            format!("HSET brief:field:{n} team t"),
            format!("HPEXPIRE brief:field:{n} 2000 FIELDS 1 team"),
        ]);
    }

    /// Compares all keys, expiries, consumer groups, functions and index entries.
    pub fn compare(&mut self) {
        let keys = keys_of(&mut self.control, "t:*");
        assert!(keys.len() as u64 > 9 * KEYS, "{keys:?}");
        assert_eq!(keys_of(&mut self.split, "t:*"), keys);
        self.agree(&Vec::from_iter(keys.iter().flat_map(|key| reads(key))));
        let queries = ["*", "@team:{t1}", "@team:{t2|t3}", "@age>10"];
        self.agree(&queries.map(|query| format!("FT.SEARCH docs {query} NOCONTENT LIMIT 0 999")));
        self.agree(&["FUNCTION LIST WITHCODE".to_owned()]);
    }

    /// Waits until the expired keys are removed. An index counts them while they are stored.
    pub fn await_expiries(&mut self) {
        eventually("the new groups remove expired keys and fields", || {
            let info = self.split.call("FT.INFO brief");
            ensure(info.contains("num_docs 0 num_records 0 "), info)?;
            let left = keys_of(&mut self.split, "brief:*");
            ensure(left.is_empty(), left)
        });
    }

    /// Sends a pipeline to both namespaces. The replies must be equal, and no errors.
    fn agree(&mut self, lines: &[String]) {
        for connection in [&mut self.split, &mut self.control] {
            lines.iter().for_each(|line| connection.send(&words(line)));
        }
        for line in lines {
            let (got, wanted) = (self.split.reply(), self.control.reply());
            assert!(
                got == wanted && got != Reply::Closed && !got.shown().starts_with('-'),
                "step {}: {line:.200}\n  default: {}\n  {CONTROL}: {}",
                self.steps,
                got.shown(),
                wanted.shown()
            );
        }
    }
}

/// The commands that read everything of a key.
fn reads(key: &str) -> Vec<String> {
    let contents: &[&str] = match key.split(':').nth(1) {
        Some("string") => &["GET KEY"],
        Some("hll") => &["PFCOUNT KEY"],
        Some("hash") => &["HLEN KEY", "HGETALL KEY", "HPEXPIRETIME KEY FIELDS 2 team age"],
        Some("list") => &["LLEN KEY", "LRANGE KEY 0 -1"],
        Some("set") => &["SCARD KEY", "SMEMBERS KEY"],
        Some("zset") => &["ZCARD KEY", "ZRANGE KEY 0 -1 WITHSCORES", "ZRANK KEY 2500"],
        Some("stream") => {
            &["XLEN KEY", "XRANGE KEY - +", "XINFO GROUPS KEY", "XPENDING KEY workers"]
        }
        _ => panic!("{key} names no type"),
    };
    contents.iter().chain(&["PEXPIRETIME KEY"]).map(|line| line.replace("KEY", key)).collect()
}

/// One page of a `SCAN`. Returns the next cursor.
pub fn scan(connection: &mut Connection, arguments: &str, keys: &mut Vec<String>) -> u64 {
    let page = connection.call(&format!("SCAN {arguments}"));
    let mut parts = page.split_whitespace();
    let cursor = parts.next().and_then(|cursor| cursor.parse().ok());
    keys.extend(parts.map(str::to_owned));
    cursor.unwrap_or_else(|| panic!("SCAN {arguments}: {page}"))
}

/// The sorted keys that match a pattern.
pub fn keys_of(connection: &mut Connection, pattern: &str) -> Vec<String> {
    let (mut keys, mut cursor) = (Vec::new(), 0);
    loop {
        cursor = scan(connection, &format!("{cursor} MATCH {pattern} COUNT 500"), &mut keys);
        if cursor == 0 {
            keys.sort();
            keys.dedup();
            return keys;
        }
    }
}
