//! Streams in one cluster: differential tests against Redis, payloads, limits and costs.

use super::dump::{restore, with_footer};
use super::redis::{Redis, Rng, Value, replies_are_the_same, value_of, wall_ms};
use super::world::{World, show};
use crate::{Awaited, StreamWait};
use bytes::Bytes;
use flotilla_protocol::command::Command;
use flotilla_protocol::resp::Reply;
use flotilla_topology::policy::{FormatLevel, Policy};

const KEYS: &[&str] = &["s", "s", "s", "s", "t"];
const GROUPS: &[&str] = &["g", "g", "g", "h"];
const CONSUMERS: &[&str] = &["c", "c", "d", ""];
const COUNTS: &[&str] = &["0", "1", "1", "2", "3", "10", "10", "-1", "x"];
/// Nothing is idle for a day unless XCLAIM has said so.
const IDLE: &[&str] = &["0", "0", "0", "-5", "86400000", "x"];
const ODD_IDS: &[&str] = &[
    "0",
    "0-0",
    "-",
    "+",
    "$",
    ">",
    "x",
    "",
    "1-",
    "-1",
    "1-2-3",
    "007-+1",
    "(",
    "(-",
    "(0-0",
    "3-*",
    "18446744073709551616",
    "(18446744073709551615-18446744073709551615",
];

fn words(line: &str) -> Vec<Vec<u8>> {
    line.split(' ').map(|word| word.as_bytes().to_vec()).collect()
}

fn command(line: &str) -> Command {
    Command::parse(words(line).into_iter().map(Bytes::from).collect()).unwrap()
}

/// Fills a template. `[...]` is an optional part, and capital placeholders are random words.
fn fill(rng: &mut Rng, template: &str) -> Vec<String> {
    let (mut filled, mut skips) = (Vec::new(), false);
    for word in template.split(' ') {
        skips |= word.starts_with('[') && rng.roll(2) == 0;
        let id = format!("{}-{}", rng.roll(14), rng.roll(2));
        let word_filled = match word.trim_matches(['[', ']']) {
            "<id>" | "<new>" | "<from>" | "<to>" if rng.roll(25) == 0 => {
                // `3-*` differs on purpose in a synced namespace.
                let odd = rng.pick(ODD_IDS);
                // Redis 7.0 cannot read from `+`.
                let is_newer = template.starts_with("XREAD") && odd == "+";
                if is_newer || (word.contains("new") && odd == "3-*") { id } else { odd.to_owned() }
            }
            "<id>" | "<new>" => id,
            "<from>" => rng.pick(&["-", "-", "3", &id, &format!("({id}")]).to_owned(),
            "<to>" => rng.pick(&["+", "+", "9", &id, &format!("({id}")]).to_owned(),
            "<key>" => rng.pick(KEYS).to_owned(),
            "<group>" => rng.pick(GROUPS).to_owned(),
            "<consumer>" => rng.pick(CONSUMERS).to_owned(),
            "<count>" => rng.pick(COUNTS).to_owned(),
            "<idle>" => rng.pick(IDLE).to_owned(),
            choices => rng.pick(&choices.split('|').collect::<Vec<_>>()).to_owned(),
        };
        filled.extend((!skips).then_some(word_filled));
        skips &= !word.ends_with(']');
    }
    match rng.roll(50) {
        0 => filled.push("extra".to_owned()),
        1 => drop(filled.pop()),
        _ => {}
    }
    filled
}

const PLAIN: &[&str] = &[
    "XADD <key> <new> f v",
    "XADD <key> <new> f v",
    "XADD <key> <new> f 1 [g 2]",
    "XADD <key> <new> f 1 [g 2]",
    "XADD <key> [NOMKSTREAM] MAXLEN [=] <count> <new> a b",
    "XADD <key> [MINID <id>] [LIMIT <count>] <new> a b",
    "XDEL <key> <id> [<id>] [<id>]",
    "XTRIM <key> MAXLEN [=] <count>",
    "XTRIM <key> [MINID <id>] [MAXLEN <count>] [LIMIT <count>]",
    "XLEN <key>",
    "XRANGE <key> <from> <to> [COUNT <count>]",
    "XREVRANGE <key> <to> <from> [COUNT <count>]",
    "XREAD [COUNT <count>] STREAMS <key> <id>",
    "XREAD [COUNT <count>] STREAMS <key> <key> 0|$ <id>",
    "XSETID <key> <id> [ENTRIESADDED <count>] [MAXDELETEDID <id>]",
    "XINFO STREAM <key> [FULL] [COUNT <count>]",
    "DEL <key>",
    "TYPE|EXISTS|XLEN <key>",
    "OBJECT ENCODING <key>",
    "RENAME|COPY <key> <key>",
    "SETNX t x",
];

const GROUPED: &[&str] = &[
    "XADD <key> 0-*|5-*|11-*|13-* f v",
    "XADD <key> 13-* f v",
    "XGROUP CREATE <key> <group> 0|0|$|4-1|+ [MKSTREAM] [ENTRIESREAD <count>]",
    "XGROUP CREATE <key> <group> 0 MKSTREAM",
    "XGROUP SETID <key> <group> 0|$|-|6-0 [ENTRIESREAD <count>]",
    "XGROUP CREATECONSUMER|DELCONSUMER <key> <group> <consumer>",
    "XGROUP DESTROY <key> h",
    "XREADGROUP GROUP <group> <consumer> [COUNT <count>] STREAMS <key> >",
    "XREADGROUP GROUP <group> <consumer> [COUNT <count>] STREAMS <key> >",
    "XREADGROUP [NOACK] GROUP <group> <consumer> COUNT 1 STREAMS <key> <key> > >|0",
    "XREADGROUP GROUP <group> <consumer> [COUNT <count>] STREAMS <key> <id>",
    "XACK <key> <group> <id> [<id>]",
    "XPENDING <key> <group>",
    "XPENDING <key> <group> [IDLE <idle>] <from> <to> <count> [<consumer>]",
    "XCLAIM <key> <group> <consumer> <idle> <id> <id> <id> [FORCE] [JUSTID] [RETRYCOUNT <count>]",
    "XCLAIM <key> <group> <consumer> 0 <id> <id> FORCE [IDLE 99000000] [TIME 1|-1|x] [LASTID <id>]",
    "XAUTOCLAIM <key> <group> <consumer> <idle> <from> [COUNT <count>] [JUSTID]",
    "XINFO GROUPS <key>",
    "XINFO CONSUMERS <key> <group>",
    "XINFO STREAM <key> FULL [COUNT <count>]",
];

/// Masks what differs from run to run (times, the size of Redis' radix tree) and what Redis 7.2
/// added. Redis 7.0 also miscounts a group's progress after a trim or delete.
fn comparable(value: Value) -> Value {
    let Value::Array(mut items) = value else { return value };
    let is = |item: &Value, prefix: &str| matches!(item, Value::Bulk(Some(text)) if text.starts_with(prefix.as_bytes()));
    if let Some(at) = items.iter().position(|item| is(item, "inactive") || is(item, "active-time"))
    {
        items.drain(at..at + 2);
    }
    let mut times: Vec<usize> = Vec::new();
    for at in 1..items.len() {
        if ["radix-tree", "entries-read", "lag"].iter().any(|name| is(&items[at - 1], name)) {
            items[at] = Value::Int(0);
        } else if is(&items[at - 1], "idle") || is(&items[at - 1], "seen-time") {
            times.push(at);
        }
    }
    if let [Value::Bulk(_), .., Value::Int(_), Value::Int(_)] = items[..] {
        times.push(items.len() - 2); // a pending entry
    }
    for at in times {
        if let Value::Int(ms) = &mut items[at] {
            *ms = [*ms > 3_600_000, *ms > wall_ms() as i64 - 3_600_000].map(i64::from).iter().sum();
        }
    }
    Value::Array(items.into_iter().map(comparable).collect())
}

#[test]
fn stream_replies_are_those_of_redis() {
    let random = |rng: &mut Rng| {
        let template = rng.pick(PLAIN);
        fill(rng, template)
    };
    replies_are_the_same((3, 4000), random, comparable);
}

/// Gives the same commands to Redis and to an unsynced group.
struct Pair {
    redis: Redis,
    world: World,
    history: Vec<String>,
}

impl Pair {
    fn new() -> Pair {
        Pair { redis: Redis::start(), world: World::new(1, false), history: Vec::new() }
    }

    fn ours(&mut self, words: &[Vec<u8>]) -> Value {
        let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        value_of(&self.world.at(wall_ms()).run(&words).0)
    }

    fn same(&mut self, words: &[Vec<u8>]) {
        self.history.push(String::from_utf8_lossy(&words.join(&b' ')).into_owned());
        let (ours, theirs) = (comparable(self.ours(words)), comparable(self.redis.ask(words)));
        if !matches!(theirs, Value::Line(_)) {
            self.create_consumers(words);
        }
        let recent = &self.history[self.history.len().saturating_sub(40)..];
        assert!(
            ours == theirs,
            "{}\nours   {}\ntheirs {}",
            recent.join("\n"),
            text(&ours),
            text(&theirs)
        );
    }

    /// From Redis 7.2 on, a read or claim that finds nothing creates its consumer too.
    fn create_consumers(&mut self, words: &[Vec<u8>]) {
        let after =
            |word: &str| words.iter().position(|one| one == word.as_bytes()).map(|at| at + 1);
        let (keys, names) = match (&words[0][..], after("STREAMS"), after("GROUP")) {
            (b"XCLAIM" | b"XAUTOCLAIM", ..) => (&words[1..2], &words[2..4]),
            (b"XREADGROUP", Some(keys), Some(group)) => {
                (&words[keys..keys + (words.len() - keys) / 2], &words[group..group + 2])
            }
            _ => return,
        };
        for key in keys {
            let create = [b"XGROUP".to_vec(), b"CREATECONSUMER".to_vec(), key.clone()];
            self.redis.ask(&[&create[..], names].concat());
        }
    }

    /// Each side restores the other's payload of a key, and the copies must be alike.
    fn exchange(&mut self, key: &str) {
        let dump = words(&format!("DUMP {key}"));
        let (Value::Bulk(Some(ours)), Value::Bulk(Some(theirs))) =
            (self.ours(&dump), self.redis.ask(&dump))
        else {
            return;
        };
        let restore = |payload| [words("RESTORE copy 0"), vec![payload], words("REPLACE")].concat();
        assert_eq!(self.redis.ask(&restore(ours)), Value::Line("+OK".into()));
        assert_eq!(self.ours(&restore(theirs)), Value::Line("+OK".into()));
        for line in ["XINFO STREAM copy FULL COUNT 0", "XREVRANGE copy + -", "XINFO GROUPS copy"] {
            self.same(&words(line));
        }
    }
}

/// The entries read, the lag and the last delivered ID of the only group.
fn progress(world: &mut World) -> [String; 3] {
    let info = world.cmd("XINFO GROUPS s").replace(['"', '}', ']'], "");
    let field = |name| info.split(' ').find_map(|it| it.strip_prefix(name)).unwrap().to_owned();
    ["entries-read=", "lag=", "last-delivered-id="].map(field)
}

#[test]
fn a_group_has_the_progress_of_redis_8_after_trims_and_deletes() {
    const READ: &str = "XREADGROUP GROUP g c COUNT 1 STREAMS s >";
    // As Redis 8.8.0 has replied.
    let trimmed = [
        ("XTRIM s MAXLEN 1", "1 1"),
        (READ, "5 0"),
        ("XADD s 6 f v", "5 1"),
        ("XTRIM s MAXLEN 0", "5 0"),
        ("XADD s 7 f v; XADD s 8 f v", "5 2"),
        (READ, "7 1"),
    ];
    let both_deleted = [("XDEL s 2", "1 nil"), ("XDEL s 1", "1 2"), (READ, "3 1")];
    let one_deleted = [("XDEL s 2", "1 nil"), (READ, "nil nil"), (READ, "4 0")];
    for (entries, steps) in [(5, &trimmed[..]), (4, &both_deleted), (4, &one_deleted)] {
        for mut world in super::redis8::worlds() {
            (1..=entries).for_each(|id| drop(world.cmd(&format!("XADD s {id} f v"))));
            world.cmd("XGROUP CREATE s g 0");
            world.cmd(READ);
            for (lines, expected) in steps {
                lines.split("; ").for_each(|line| drop(world.cmd(line)));
                assert_eq!(progress(&mut world)[..2].join(" "), *expected, "{lines}");
            }
        }
    }
}

#[test]
fn a_known_lag_is_the_number_of_undelivered_entries() {
    for seed in 0..40 {
        let (mut world, mut rng, deletes) =
            (World::new(1, seed % 2 == 0), Rng::new(seed), seed < 20);
        world.cmd("XGROUP CREATE s g 0 MKSTREAM");
        for id in 1..100 {
            world.cmd(&match rng.roll(9) {
                0 => format!("XTRIM s MAXLEN {}", rng.roll(6)),
                1 if deletes => format!("XDEL s {}", id - rng.roll(id.min(6))),
                2 | 3 => format!("XREADGROUP GROUP g c COUNT {} STREAMS s >", 1 + rng.roll(3)),
                _ => format!("XADD s {id} f v"),
            });
            let [_, lag, last] = progress(&mut world);
            let left = world.cmd(&format!("XRANGE s ({last} +")).matches("-0").count();
            assert!(lag == left.to_string() || (deletes && lag == "nil"), "{seed}: {lag}, {left}");
        }
    }
}

#[test]
fn the_lag_is_never_negative() {
    let mut world = World::new(1, false);
    world.cmd("XADD s 1 f v");
    world.cmd("XGROUP CREATE s g 0 ENTRIESREAD 7");
    assert!(world.cmd("XINFO GROUPS s").ends_with(r#""entries-read"=7 "lag"=1}]"#));
}

fn text(value: &Value) -> String {
    match value {
        Value::Bulk(Some(bytes)) => String::from_utf8_lossy(bytes).into_owned(),
        Value::Array(items) => {
            format!("[{}]", items.iter().map(text).collect::<Vec<_>>().join(" "))
        }
        other => format!("{other:?}"),
    }
}

#[test]
fn consumer_groups_and_payloads_are_those_of_redis() {
    let mut pair = Pair::new();
    pair.redis.ask(&words("CONFIG SET sanitize-dump-payload yes"));
    for seed in 1..=4 {
        let mut rng = Rng::new(seed);
        pair.world.flight_max = rng.roll(4);
        for step in 0..4000 {
            let templates = if rng.roll(3) == 0 { PLAIN } else { GROUPED };
            let template = rng.pick(templates);
            let filled = fill(&mut rng, template);
            if !pair.redis.changes.skips(&filled) {
                pair.same(&filled.into_iter().map(String::into_bytes).collect::<Vec<_>>());
            }
            if step % 50 == 0 {
                pair.exchange("s");
            }
        }
    }
}

/// A group with a home runs the code that is compared with Redis, and has the same generated IDs.
#[test]
fn a_shared_group_with_one_writer_replies_as_one_with_a_home() {
    for seed in 1..=4 {
        let (mut rng, mut history) = (Rng::new(seed), Vec::new());
        let (mut shared, mut with_home) = (World::new(1, true), World::new(1, true));
        with_home.policy.has_home = true;
        shared.flight_max = rng.roll(4);
        for ms in 1..2000 {
            let templates = if rng.roll(3) == 0 { PLAIN } else { GROUPED };
            let template = rng.pick(templates);
            let line = fill(&mut rng, template).join(" ");
            let (ours, theirs) = (shared.at(ms).cmd(&line), with_home.at(ms).cmd(&line));
            history.push(line);
            assert_eq!(ours, theirs, "{}", history.join("\n"));
        }
    }
}

#[test]
fn long_streams_are_trimmed_and_dumped_as_in_redis() {
    let mut pair = Pair::new();
    pair.redis.ask(&words("CONFIG SET sanitize-dump-payload yes"));
    for number in 1..=700_u64 {
        pair.same(&words(&format!(
            "XADD s MAXLEN ~ 350 {}-{} f {number}",
            number << 40,
            900 - number
        )));
        pair.same(&words("XLEN s"));
    }
    for trim in ["MAXLEN ~ 0 LIMIT 99", "MAXLEN ~ 0 LIMIT 150", "MINID ~ 600000000000000"] {
        pair.same(&words(&format!("XTRIM s {trim}")));
    }
    for (number, size) in [63, 64, 4095, 4096, 70_000].into_iter().enumerate() {
        pair.same(&words(&format!("XADD s 9999999999999999999-{number} g {}", "x".repeat(size))));
    }
    pair.exchange("s");
    pair.same(&words("XTRIM s MAXLEN ~ 0 LIMIT 0"));
    pair.exchange("s");
}

#[test]
fn a_consumer_is_seen_by_each_attempt_and_active_when_it_takes_an_entry() {
    let mut world = World::new(1, false);
    world.cmd("XGROUP CREATE s g 0 MKSTREAM");
    let mut after = |ms, line: &str| {
        world.at(ms).cmd(line);
        world.at(ms + 5).cmd("XINFO CONSUMERS s g").replace('"', "")
    };
    let read = "XREADGROUP GROUP g c STREAMS s >";
    assert_eq!(after(100, read), "[{name=c pending=0 idle=5 inactive=-1}]");
    after(150, "XADD s 1 f v");
    assert_eq!(after(200, read), "[{name=c pending=1 idle=5 inactive=5}]");
    assert_eq!(after(300, read), "[{name=c pending=1 idle=5 inactive=105}]");
    assert_eq!(after(400, "XCLAIM s g c 999 1"), "[{name=c pending=1 idle=5 inactive=205}]");
    assert_eq!(after(500, "XCLAIM s g c 0 1"), "[{name=c pending=1 idle=5 inactive=5}]");
}

/// Redis 8.8 dumped three entries, of which 1-2 is pending with `c` and 1-1 was released by XNACK.
/// The last one was added with IDMP.
#[test]
fn a_stream_of_redis_8_is_restored() {
    let hex = "1b01100000000000000001000000000000000139390000001400030100010101816102000102010001\
               000101010401020100010101020104010201f4bd53a5b2a201000009dfff0203010401ff0381000001\
               a2b2a553be000101000003010167010202020000000000000001000000000000000100000000000000\
               000100000000000000010000000000000002be53a5b2a201000001010163be53a5b2a2010000be53a5\
               b2a2010000010000000000000001000000000000000201000000000000000100000000000000014064\
               406401017001016981000001a2b2a553be0001000e00e5725adcc187bb70";
    let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
    let payload: Vec<u8> = (0..hex.len()).step_by(2).map(byte).collect();
    let mut world = World::new(1, false);
    assert_eq!(world.run(&[b"RESTORE", b"s", b"0", &payload]).0, Reply::Ok);
    assert_eq!(world.cmd("XLEN s"), "3");
    assert_eq!(world.cmd("XPENDING s g"), r#"[2 "1-1" "1-2" [["" "1"] ["c" "1"]]]"#);
}

/// Redis 8.6 dumped two entries: one that is pending with `c`, and one that was added with IDMP.
#[test]
fn a_stream_of_redis_8_6_is_restored() {
    let hex = "1a01100000000000000001000000000000000131310000000f00020100010101816102000102010001\
               000181620204010201f40f8f78b3a201000009dfff028163020401ff0281000001a2b3788f10000101\
               0000020101670101010100000000000000010000000000000001e08e78b3a201000001010163e08e78\
               b3a2010000e08e78b3a201000001000000000000000100000000000000014064406401017001016981\
               000001a2b3788f100001000d00866bbe1ec8d64e0a";
    let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
    let payload: Vec<u8> = (0..hex.len()).step_by(2).map(byte).collect();
    let mut world = World::new(1, false);
    assert_eq!(world.run(&[b"RESTORE", b"s", b"0", &payload]).0, Reply::Ok);
    assert_eq!(world.cmd("XLEN s"), "2");
    assert_eq!(world.cmd("XPENDING s g"), r#"[1 "1-1" "1-1" [["c" "1"]]]"#);
}

#[test]
fn a_capped_stream_costs_the_same_for_ever() {
    for synced in [true, false] {
        let mut world = World::new(1, synced);
        // Nothing is collected, as while a peer is unreachable.
        let mut round = || -> usize {
            let lines =
                ["XADD s MAXLEN ~ 200 * f v", "XRANGE s - + COUNT 2", "XREAD COUNT 1 STREAMS s 0"];
            let cost = |line: &&str| {
                world.cmd(line);
                // Unsynced entries are read by a scan of the elements. The engine, which is not
                // part of this test, caches where those are deleted.
                world.rows_read + if synced { world.stepped } else { 0 }
            };
            lines.iter().cycle().take(3 * 500).map(cost).sum()
        };
        let costs: Vec<usize> = (0..6).map(|_| round()).collect();
        assert!(costs[5] <= costs[1] + costs[1] / 10, "{costs:?}");
        assert_eq!(world.cmd("XLEN s"), "200");
    }
}

#[test]
fn a_group_reads_few_rows_whatever_its_history_and_backlog() {
    let mut world = World::new(1, false);
    world.cmd("XGROUP CREATE s g 0 MKSTREAM");
    let mut costs = Vec::new();
    for number in 1..=1500 {
        let lines = [
            format!("XADD s {number}-1 f v"),
            format!("XADD s {number}-2 f v"),
            "XREADGROUP GROUP g c COUNT 2 STREAMS s >".to_owned(),
            format!("XACK s g {number}-1"),
            "XREADGROUP GROUP g idle STREAMS s 0".to_owned(),
            "XPENDING s g".to_owned(),
            "XAUTOCLAIM s g c 99999 0 COUNT 1".to_owned(),
            "XINFO GROUPS s".to_owned(),
        ];
        let cost = |line: &String| {
            assert!(!world.ship(line).0.is_error(), "{line}");
            world.rows_read
        };
        costs.push(lines.iter().map(cost).sum::<usize>());
    }
    assert_eq!(costs[1499], costs[100]);
    assert_eq!(world.cmd("XGROUP DESTROY s g"), "1");
    assert!(world.rows_read < 10 && world.ranges_deleted == 3, "{}", world.rows_read);
    world.cmd("XTRIM s MAXLEN 0");
    assert_eq!(world.rows.len(), 2, "the key's metadata and its counters");
    world.cmd("DEL s");
    assert!(world.rows.is_empty());
}

#[test]
fn oversized_writes_are_refused_whole() {
    let mut world = World::new(1, false);
    let key = "k".repeat(60_000);
    for number in 1..=400 {
        world.cmd(&format!("XADD {key} {number} f v"));
    }
    world.cmd(&format!("XGROUP CREATE {key} g 0"));
    let before = world.rows.clone();
    assert!(world.cmd(&format!("XTRIM {key} MAXLEN 0")).contains("repeat XTRIM with ~"));
    assert!(world.cmd(&format!("XREADGROUP GROUP g c STREAMS {key} >")).contains("at most"));
    assert!(world.cmd(&format!("XGROUP CREATE {key} {key} 0")).contains("at most 4096 bytes"));
    assert!(world.rows == before);
    let trimmed: Vec<String> =
        (0..5).map(|_| world.cmd(&format!("XTRIM {key} MAXLEN ~ 0"))).collect();
    assert_eq!(trimmed, ["100", "100", "100", "100", "0"]);
}

#[test]
fn a_group_from_redis_5_gets_the_entries_read_that_redis_estimates() {
    let mut pair = Pair::new();
    for id in [2, 4, 6] {
        pair.same(&words(&format!("XADD s {id} f v")));
    }
    let Value::Bulk(Some(dump)) = pair.ours(&words("DUMP s")) else { panic!("no payload") };
    // Without the footer, the number of groups, and the counters that Redis 7.0 added.
    let entries = &dump[1..dump.len() - 16];
    for last_delivered in [0, 2, 4, 6, 9] {
        let body = [&[15][..], entries, &[1, 1, b'g', last_delivered, 0, 0, 0][..]].concat();
        pair.same(&restore("t", "0", &with_footer(&body), "REPLACE"));
        assert_eq!(pair.world.cmd("XLEN t"), "3");
        let info = words("XINFO GROUPS t");
        assert_eq!(pair.ours(&info), pair.redis.ask(&info));
    }
}

#[test]
fn generic_commands_create_no_stream_below_format_level_2() {
    let mut world = World::new(1, true);
    world.cmd("XADD s 1 f v");
    let Reply::Bulk(payload) = world.ship("DUMP s").0 else { panic!("a payload") };
    let mut restore = command("RESTORE t 0 payload");
    restore.args[3] = payload;
    let mut policy = Policy::UNRESTRICTED;
    policy.shipped_level = FormatLevel::ONE;
    let policy: &'static Policy = Box::leak(Box::new(policy));
    for refused in [restore, command("COPY s t"), command("RENAME s t")] {
        let (reply, effects) = world.entry(|txn| {
            txn.policy = policy;
            crate::command(txn, &refused).unwrap()
        });
        assert!(show(&reply).contains("needs format level 2") && effects.is_empty(), "{reply:?}");
    }
}

#[test]
fn a_blocking_read_resolves_its_end_once_and_retries_one_key() {
    let mut world = World::new(1, false);
    world.cmd("XADD a 5-1 f v");
    let mut read = command("XREAD BLOCK 1500 STREAMS a b a $ $ 7");
    let resolving = StreamWait::resolving(&read).unwrap();
    let (reply, _) = world.entry(|txn| crate::command(txn, &resolving).unwrap());
    assert_eq!(StreamWait::resolve(&mut read, reply), Reply::NullArray);
    assert_eq!(read, command("XREAD BLOCK 1500 STREAMS a b a 5-1 0-0 7-0"));
    assert_eq!(StreamWait::resolving(&read), None);
    let awaited = Awaited::of(&read).unwrap();
    assert_eq!((awaited.keys.len(), awaited.timeout.unwrap().as_millis()), (2, 1500));
    let waits = Awaited::stream_waits(&read);
    assert_eq!(waits[1], StreamWait::After([0; 16]));
    assert!(waits.iter().all(|wait| StreamWait::decode(&wait.encode()).as_ref() == Some(wait)));
    let narrowed = Awaited::narrowed(&read, &Bytes::from_static(b"b"));
    assert_eq!(narrowed, command("XREAD BLOCK 1500 COUNT 1000 STREAMS b 0-0"));
}
