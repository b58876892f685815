//! Random commands and their expected results. A command must behave as it does in an unsynced
//! namespace, which other tests compare with a real Redis.

use super::fields;
use super::floats::Floats;
use super::group::{MemoryRows, SimGroup};
use super::resets::Resets;
use super::rng::SimRng;
use super::streams;
use bytes::Bytes;
use flotilla_eval::{EvalContext, Txn};
use flotilla_model::Synced;
use flotilla_model::view::{Overlay, Rows, View};
use flotilla_protocol::command::Command;
use flotilla_protocol::resp::Reply;
use flotilla_topology::ids::{ClusterId, Incarnation, Origin};
use flotilla_topology::slot::SlotRange;
use flotilla_topology::stamp::{Hlc, Stamp};

/// Keys of all histories; each uses some of them.
pub const KEYS: [&str; 6] = ["a", "b", "c", "dd", "e7", "f"];
const FIELDS: [&str; 2] = ["f", "g"];

/// Which commands a history favours.
#[derive(Debug, Clone, Copy)]
pub struct Mix {
    favours: usize,
    /// The percentage of commands that are about streams.
    streams: usize,
    /// Counters also go down.
    pub down: bool,
    /// The percentage of commands that are about hash field expiry.
    field_expiry: usize,
    /// The values that half of the commands treat as floats.
    floats: Option<Floats>,
    /// What is reset, and the percentage of commands that are about that.
    resets: Option<(Resets, usize)>,
}

impl Mix {
    /// A random mix.
    pub fn new(rng: &mut SimRng) -> Mix {
        Mix {
            streams: 0,
            favours: rng.roll(15),
            down: rng.chance(30),
            field_expiry: 0,
            floats: None,
            resets: None,
        }
    }

    /// A mix of a single command: HSET, HDEL or SADD.
    pub fn of_one(rng: &mut SimRng) -> Mix {
        Mix { favours: rng.pick(&[15, 16, 17]), ..Mix::IDLE }
    }

    /// Only SADD.
    pub const FILLS_SET: Mix = Mix { favours: 17, ..Mix::IDLE };
    /// Only PERSIST, which usually writes nothing.
    pub const IDLE: Mix =
        Mix { streams: 0, favours: 18, down: false, field_expiry: 0, floats: None, resets: None };

    /// Field expiry, among commands that meet it: on hashes, counters, key expiry and other types.
    pub fn with_field_expiry(self, rng: &mut SimRng) -> Mix {
        let favours = rng.pick(&[0, 1, 2, 2, 3, 4, 6, 12, 14]);
        Mix { favours, field_expiry: rng.pick(&[20, 40, 70]), ..self }
    }

    /// Float increments, among integer ones, overwrites and removals. APPEND is left out, because it
    /// makes numbers whose sums are rounded.
    pub fn with_floats(self, rng: &mut SimRng) -> Mix {
        let (floats, favours) = rng.pick(&[
            (Floats::Strings, 5),
            (Floats::Fields, 2),
            (Floats::Fields, 3),
            (Floats::Scores, 10),
            (Floats::Scores, 12),
        ]);
        let field_expiry = if favours == 3 { 25 } else { 0 };
        Mix { favours, field_expiry, floats: Some(floats), down: true, ..self }
    }

    /// Streams, among deletes, expiries and other types.
    pub fn with_streams(self, rng: &mut SimRng) -> Mix {
        let favours = rng.pick(&[0, 4, 4, 6, 6, 13]);
        Mix { favours, streams: rng.pick(&[60, 80, 80, 100]), ..self }
    }

    /// Resets and deletes, among the writes that may survive them.
    pub fn with_resets(self, rng: &mut SimRng) -> Mix {
        let any_type = rng.pick(&[0, 4, 9, 10, 11, 12]);
        let (resets, percent, favours) = rng.pick(&[
            (Resets::Counters, 100, 0),
            (Resets::ExpiringCounters, 100, 0),
            (Resets::ExpiringCounters, 80, 0),
            (Resets::ExpiringKeys, 35, any_type),
            (Resets::ExpiringFields, 100, 0),
            (Resets::ExpiringFields, 80, 4),
        ]);
        Mix { favours, resets: Some((resets, percent)), down: false, ..self }
    }

    /// A command on `key`.
    pub fn command(self, rng: &mut SimRng, key: &str, now_ms: u64) -> String {
        if self.field_expiry > 0 && rng.chance(self.field_expiry) {
            return fields::command(rng, key, now_ms);
        }
        if self.streams > 0 && rng.chance(self.streams) {
            return streams::command(rng, key, now_ms);
        }
        if let Some(floats) = self.floats.filter(|_| rng.chance(50)) {
            return floats.command(rng, key, now_ms);
        }
        if let Some((resets, _)) = self.resets.filter(|(_, percent)| rng.chance(*percent)) {
            return resets.command(rng, key, now_ms);
        }
        let one = matches!(self.favours, 1..4 | 15..18);
        let field = FIELDS[if one { 0 } else { rng.roll(2) }];
        let value = rng.roll(40) as i64;
        let added = if self.down { value - 20 } else { 1 + value % 9 };
        let end = now_ms + 1 + rng.roll(8) as u64;
        let of: &[usize] = match self.favours {
            1 => &[10, 10, 13, 13],                             // fields set and removed
            2 => &[10, 15, 13, 14, 7],                          // counters and removals
            3 => &[15, 15, 13, 10, 0],                          // counters and overwrites
            4 => &[10, 13, 17, 17, 7],                          // expiries
            5 => &[4, 0, 7, 17],                                // strings as counters
            6 => &[10, 17, 20, 7, 12],                          // expiries removed
            9 => &[22, 22, 23, 24, 17, 25, 7, 10],              // sets, and hashes in their place
            10 => &[26, 26, 27, 28, 29, 29, 17, 7, 10],         // sorted sets
            11 => &[30, 31, 32, 33, 34, 35, 36, 30, 17, 7, 10], // lists
            // Type changes without a delete, which leave metadata rows without elements.
            12 => &[10, 13, 13, 22, 24, 17, 26, 29, 17],
            13 => &[10, 22, 17, 17, 17, 13], // the same, mostly expiries
            14 => &[10, 13, 22, 24],         // the same, removals only
            15 => &[10],
            16 => &[13],
            17 => &[22],
            18 => &[20],
            _ => &[0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20, 21],
        };
        match rng.pick(of) {
            0 => format!("SET {key} {value}"),
            1 => format!("SET {key} {value} PXAT {end}"),
            2 => format!("SET {key} {value} KEEPTTL"),
            3 => format!("SET {key} {value} NX"),
            4 | 5 => format!("INCRBY {key} {added}"),
            6 => format!("APPEND {key} {value}"),
            7 | 8 => format!("DEL {key}"),
            9 => format!("GETEX {key} PXAT {end}"),
            10 | 11 => format!("HSET {key} {field} {value}"),
            12 => format!("HSET {key} {field} {value} x{} {value}", value % 3),
            13 | 14 => format!("HDEL {key} {field}"),
            15 | 16 => format!("HINCRBY {key} {field} {added}"),
            17..=19 => format!("PEXPIREAT {key} {end}"),
            20 => format!("PERSIST {key}"),
            22 => format!("SADD {key} {field}"),
            23 => format!("SADD {key} {field} x{} {field}", value % 3),
            24 => format!("SREM {key} {field} x{}", value % 3),
            25 => format!("SUNIONSTORE {key} {key}"),
            26 => format!("ZADD {key} {value} {field}"),
            27 => format!("ZADD {key} {value} {field} {} x{}", value % 5, value % 3),
            28 => format!("ZINCRBY {key} {added} {field}"),
            29 => format!("ZREM {key} {field} x{}", value % 3),
            30 => format!("RPUSH {key} {}", value % 4),
            31 => format!("LPUSH {key} {} {}", value % 4, value % 3),
            32 => format!("LPOP {key}"),
            33 => format!("RPOP {key}"),
            34 => format!("LSET {key} {} {value}", value % 4 - 2),
            35 => format!("LREM {key} 0 {}", value % 4),
            36 => format!("LINSERT {key} BEFORE {} {value}", value % 4),
            _ => format!("GETDEL {key}"),
        }
    }
}

/// Parses space-separated words as a command.
pub fn parse(line: &str) -> Command {
    let words = line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes()));
    match Command::parse(words.collect()) {
        Ok(command) => command,
        Err(_) => panic!("the simulation only gives whole commands: {line}"),
    }
}

fn text(reply: &Reply) -> String {
    let bulk = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    match reply {
        Reply::Ok => "OK".into(),
        Reply::Simple(line) | Reply::Error(line) | Reply::Bulk(line) => bulk(line),
        Reply::Int(value) => value.to_string(),
        Reply::Null => "nil".into(),
        Reply::Array(items) | Reply::Set(items) => {
            items.iter().map(text).collect::<Vec<_>>().join(" ")
        }
        Reply::Double(number) => number.to_string(),
        Reply::Map(pairs) | Reply::Pairs(pairs) => {
            let pairs = pairs.iter().map(|(key, value)| format!("{} {}", text(key), text(value)));
            pairs.collect::<Vec<_>>().join(" ")
        }
        other => format!("{other:?}"),
    }
}

/// What a client can see of a key: type, value or elements, number of elements, field expiries if
/// there are any, and the expiry of the key.
pub type Seen = Vec<String>;

fn inspect(ask: &mut dyn FnMut(&str) -> String, key: &str) -> Seen {
    let ty = ask(&format!("TYPE {key}"));
    let mut seen = vec![ty.clone()];
    let reads: &[&str] = match ty.as_str() {
        "string" => &["GET *"],
        "hash" => &["HGETALL *", "HLEN *"],
        "set" => &["SMEMBERS *", "SCARD *"],
        "zset" => &["ZRANGE * 0 -1 WITHSCORES", "ZCARD *"],
        "list" => &["LRANGE * 0 -1", "LLEN *"],
        "stream" => &["XRANGE * - +", "XLEN *"],
        _ => &[],
    };
    seen.extend(reads.iter().map(|line| ask(&line.replace('*', key))));
    seen.extend((ty == "stream").then(|| streams::inspect(ask, key)));
    if ty == "hash" {
        seen.extend(fields::inspect(ask, key, &seen[1]));
    }
    seen.push(ask(&format!("PEXPIRETIME {key}")));
    seen
}

/// A key as the group's leader sees it, including its in-flight writes.
pub fn inspect_key(group: &mut SimGroup, key: &str, now_ms: u64) -> Seen {
    let context = group.context.clone();
    let stamp = context.stamp(Hlc::from_ms(now_ms));
    let (origin, slots, synced) = (context.origin, context.slots, Synced::Always);
    let (applied_clock_ms, forgotten_ms) = (now_ms, 0);
    let at = EvalContext {
        origin,
        slots,
        synced,
        stamp,
        now_ms,
        applied_clock_ms,
        forgotten_ms,
        chance: stamp.hlc.0,
    };
    let (rows, overlay) = (&group.state.rows, &mut group.leader.run.overlay);
    inspect(&mut |line| run(rows, overlay, at, line), key)
}

fn run(rows: &dyn Rows, overlay: &mut Overlay, at: EvalContext, line: &str) -> String {
    let mut txn = Txn::new(View::new(rows, overlay), at);
    text(&flotilla_eval::command(&mut txn, &parse(line)).expect("rows in memory can be read"))
}

fn unsynced_at(now_ms: u64) -> EvalContext {
    EvalContext {
        origin: Origin { cluster: ClusterId(1), incarnation: Incarnation(1) },
        slots: SlotRange::ALL,
        synced: Synced::No,
        stamp: Stamp::ZERO,
        now_ms,
        applied_clock_ms: now_ms,
        forgotten_ms: 0,
        chance: 0,
    }
}

/// An unsynced namespace. It has no timestamps, tombstones or merges.
#[derive(Clone, Default)]
pub struct Unsynced(MemoryRows);

impl Unsynced {
    pub fn execute(&mut self, ms: u64, line: &str) {
        let mut overlay = Overlay::new();
        overlay.begin(1);
        run(&self.0, &mut overlay, unsynced_at(ms), line);
        overlay.finish().apply_to(&mut self.0);
    }

    pub fn inspect(&self, key: &str, ms: u64) -> Seen {
        let mut overlay = Overlay::new();
        overlay.begin(1);
        inspect(&mut |line| run(&self.0, &mut overlay, unsynced_at(ms), line), key)
    }
}

/// The key after a command in an unsynced namespace, starting from `before`.
pub fn expected(before: &Seen, ms: u64, key: &str, line: &str) -> Seen {
    let (rows, mut overlay) = (MemoryRows::new(), Overlay::new());
    overlay.begin(1);
    let mut ask = |ms, line: &str| run(&rows, &mut overlay, unsynced_at(ms), line);
    match before[0].as_str() {
        "string" => drop(ask(1, &format!("SET {key} {}", before[1]))),
        "hash" => {
            ask(1, &format!("HSET {key} {}", before[1]));
            for (field, ms) in before[3].split(' ').filter_map(|word| word.split_once('@')) {
                ask(1, &format!("HPEXPIREAT {key} {ms} FIELDS 1 {field}"));
            }
        }
        "stream" => streams::rebuild(key, before).iter().for_each(|line| drop(ask(1, line))),
        "set" => drop(ask(1, &format!("SADD {key} {}", before[1]))),
        "zset" => {
            // ZADD takes each score before its member.
            let words: Vec<&str> = before[1].split(' ').rev().collect();
            ask(1, &format!("ZADD {key} {}", words.join(" ")));
        }
        "list" => drop(ask(1, &format!("RPUSH {key} {}", before[1]))),
        _ => {}
    }
    if let Some(end) = before.last().filter(|end| !end.starts_with('-')) {
        ask(1, &format!("PEXPIREAT {key} {end}"));
    }
    ask(ms, line);
    inspect(&mut |line| ask(ms, line), key)
}
