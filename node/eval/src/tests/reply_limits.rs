//! No command builds a reply beyond the limit, or holds unbounded data on the way to its reply.

use super::world::{World, show};
use crate::{HELD_BYTES_MAX, MeteredRows, Txn};
use bytes::Bytes;
use flotilla_model::view::{Overlay, RowIter, Rows, View};
use flotilla_protocol::command::{Command, Family, Place, TABLE};
use flotilla_protocol::resp::{COMMAND_REPLY_BYTES_MAX, Reply};
use std::cell::Cell;
use std::collections::BTreeSet;
use std::io;
use std::ops::Range;

const MIB: usize = 1 << 20;
/// Elements of each collection, of 1 MiB each: more than a reply may have.
const ELEMENTS: usize = 52;
/// Repetitions of an argument: more MiB than a command may hold.
const REPEATS: usize = 140;

/// Records the most that was held at any read.
struct Peak<'a> {
    meter: &'a MeteredRows<'a>,
    bytes: Cell<usize>,
}

impl Peak<'_> {
    fn note(&self) {
        self.bytes.set(self.bytes.get().max(self.meter.held()));
    }
}

impl Rows for Peak<'_> {
    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        self.meter.get(key).inspect(|_| self.note())
    }

    fn scan<'a>(&'a self, range: Range<Bytes>, reverse: bool) -> RowIter<'a> {
        Box::new(self.meter.scan(range, reverse).inspect(|_| self.note()))
    }
}

/// Evaluates a command without keeping its writes. Returns the reply and the peak of held bytes.
/// In `line`, `(a,b)` stands for those words [`REPEATS`] times.
fn evaluate(world: &World, line: &str) -> Option<(Reply, usize)> {
    let words = line.split_whitespace().flat_map(|word| match word.strip_prefix('(') {
        Some(group) => group.trim_end_matches(')').split(',').collect::<Vec<_>>().repeat(REPEATS),
        None => vec![word],
    });
    let args = words.map(|word| Bytes::copy_from_slice(word.as_bytes()));
    let command = Command::parse(args.collect()).ok()?;
    let meter = MeteredRows::new(&world.rows);
    let (peak, mut overlay) = (Peak { meter: &meter, bytes: Cell::new(0) }, Overlay::new());
    overlay.begin(1);
    let mut txn = Txn::new(View::new(&peak, &mut overlay), world.context(world.clock.ms()));
    let mut reply = crate::command(&mut txn, &command).unwrap();
    if reply.is_error() {
        assert!(!txn.wrote() && overlay.entry_is_empty(), "{line} was refused, but wrote");
    }
    drop(overlay);
    meter.detach(&mut reply);
    assert!(meter.held() <= 2 * reply.size(), "the reply to {line} keeps large rows alive");
    Some((reply, peak.bytes.get()))
}

/// One key of each type, named after the type, with elements of 1 MiB.
fn large_keys() -> World {
    let mut world = World::new(1, false);
    for number in 0..ELEMENTS {
        let name = number.to_string();
        let mut large = vec![b'x'; MIB];
        large[..name.len()].copy_from_slice(name.as_bytes());
        for words in [
            &["SET", "{t}string"][..],
            &["HSET", "{t}hash", &name],
            &["RPUSH", "{t}list"],
            &["SADD", "{t}set"],
            &["GEOADD", "{t}zset", "0", "0"],
        ] {
            let words = words.iter().map(|word| word.as_bytes()).chain([&large[..]]);
            assert!(!world.run(&words.collect::<Vec<_>>()).0.is_error());
        }
    }
    world.cmd("RPUSH {t}ids string");
    world
}

/// Ways to ask for much with few bytes. `K` is a key and `N` is [`REPEATS`].
const SHAPES: &[&str] = &[
    "K",
    "(K)",
    "K (0)",
    "K 1000",
    "K -1000",
    "K -1000 WITHVALUES",
    "K -9000000000000000000",
    "K 0 0",
    "K 0 -1",
    "K -inf +inf",
    "K +inf -inf",
    "K - +",
    "K + -",
    "K ALPHA",
    "K 0 COUNT 1000000",
    "1 K",
    "N (K)",
    "{t}target (K)",
    "{t}target N (K)",
    "1 K LEFT COUNT 1000",
    "0 1 K LEFT COUNT 1000",
    "1 K MIN COUNT 1000",
    "0 1 K MIN COUNT 1000",
    "K 0 0 1 km",
    "K FROMLONLAT 0 0 BYRADIUS 1 km",
    "{t}ids BY nosort (GET,{t}*)",
];

/// The commands that one of the shapes drives into the reply limit.
const REFUSED: &str = "blmpop georadius georadius_ro geosearch hgetall hmget hrandfield hvals \
    lmpop lpop lrange mget rpop sdiff sinter smembers sort sort_ro srandmember sunion zdiff zinter \
    zrandmember zrange zrangebylex zrangebyscore zrevrange zrevrangebylex zrevrangebyscore zunion";

#[test]
fn every_command_of_the_table_stops_at_the_reply_limit() {
    let world = large_keys();
    let mut refused = BTreeSet::new();
    for spec in TABLE.iter().filter(|spec| matches!(spec.place, Place::Group | Place::EveryGroup)) {
        let keys: &[&str] = match spec.family {
            Family::Hash => &["{t}hash"],
            Family::List => &["{t}list"],
            Family::Set => &["{t}set"],
            Family::SortedSet | Family::Geo => &["{t}zset"],
            Family::Keyspace => &["{t}string", "{t}list"],
            _ => &["{t}string"],
        };
        for (key, shape) in keys.iter().flat_map(|key| SHAPES.iter().map(move |one| (key, one))) {
            let word = |word| match word {
                "K" => (*key).to_owned(),
                "(K)" => format!("({key})"),
                "N" => REPEATS.to_string(),
                other => other.to_owned(),
            };
            let args: Vec<String> = shape.split(' ').map(word).collect();
            let line = format!("{} {}", spec.name, args.join(" "));
            let Some((reply, peak)) = evaluate(&world, &line) else { continue };
            assert!(reply.size() <= COMMAND_REPLY_BYTES_MAX, "{line}: {} bytes", reply.size());
            assert!(peak <= HELD_BYTES_MAX, "{line} held {peak} bytes");
            if reply == Reply::too_large() {
                assert!(peak <= COMMAND_REPLY_BYTES_MAX + 4 * MIB, "{line} held {peak} bytes");
                refused.insert(spec.name);
            }
        }
    }
    assert_eq!(refused, REFUSED.split(' ').collect());
}

#[test]
fn a_command_may_stream_more_data_than_it_may_hold() {
    let world = large_keys();
    let reply = |line: &str| evaluate(&world, line).unwrap().0;
    assert_eq!(reply("EXISTS ({t}string)"), Reply::Int(REPEATS as i64));
    assert!(matches!(reply("HKEYS {t}hash"), Reply::Array(names) if names.len() == ELEMENTS));
    for line in ["SUNION ({t}set)", "SUNIONSTORE {t}target ({t}set)"] {
        let error = show(&reply(line));
        assert!(error.starts_with("ERR this command would hold more than 128 MiB"), "{error}");
    }
}

#[test]
fn a_union_cannot_open_any_number_of_scans() {
    let mut world = World::new(1, false);
    world.cmd("SADD s a b");
    let (reply, _) = evaluate(&world, &format!("SUNION {}", "(s) ".repeat(500))).unwrap();
    assert!(show(&reply).starts_with("ERR this command would hold"), "{reply:?}");
}

#[test]
fn scan_with_a_huge_count_returns_pages_that_fit_a_reply() {
    const KEYS: usize = 400;
    let mut world = World::new(1, false);
    for number in 0..KEYS {
        world.cmd(&format!("SET {{{number}}}{} v", "k".repeat(60 << 10)));
    }
    let (mut cursor, mut pages) = ("0".to_owned(), Vec::new());
    while pages.is_empty() || cursor != "0" {
        let (reply, _) = evaluate(&world, &format!("SCAN {cursor} COUNT 1000000000")).unwrap();
        let Reply::Array(page) = reply else { panic!("{reply:?}") };
        let [next, Reply::Array(keys)] = &page[..] else { panic!("not a page") };
        cursor = show(next).replace('"', "");
        pages.push(keys.len());
    }
    assert_eq!((pages.len(), pages.iter().sum::<usize>()), (2, KEYS));
}
