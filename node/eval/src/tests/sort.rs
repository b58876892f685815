//! SORT: randomized comparison with a running Redis, synced and unsynced; rejected patterns; and
//! merges of its results between two clusters.

use super::redis::{Rng, replies_are_the_same};
use super::world::World;

const LISTS: &[&str] = &["{t}l", "{t}m"];
/// A list, a set, a sorted set, a set of numbers, nothing, a string, a hash; some become lists.
const KEYS: &[&str] =
    &["{t}l", "{t}m", "{t}l", "{t}s", "{t}z", "{t}z", "{t}n", "{t}none", "{t}string", "{t}h_x"];
const TARGETS: &[&str] = &["{t}l", "{t}m", "{t}none", "{t}string"];
const ELEMENTS: &[&str] = &["1", "2", "3", "10", "-5", "2.5", "007", "1e1", "x", "y", "xx"];
const NUMBERS: &[&str] = &["1", "2", "3", "10", "-5", "2.5", "007", "1e1", "-0", "0"];
const WEIGHTS: &[&str] = &[
    "1", "2", "3", "-1", "0", "", " 7", "+7", "1.5e3", ".5", "5.", "0x1F", "0x1p-2", "inf", "-Inf",
    "-0", "30", "4", "b", "B",
];
/// None is out of range: after such a float, Redis 7.0 rejects the following numbers too.
const WRONG_WEIGHTS: &[&str] =
    &["x", "1x", "nan", "  ", "1 ", "\u{ff}", "0x", ".", "1e", "--1", "0x1p"];
const PATTERNS: &[&str] = &[
    "{t}w_*",
    "{t}w_*",
    "{t}w*_",
    "{t}h_*->f",
    "{t}h_*->f",
    "{t}*->f",
    "{t}w_*->",
    "{t}->*",
    "{t}w_*\0",
];
const CONSTANT: &[&str] = &["nosort", "#", "{t}w_1", "", "->", "#\0"];
const LIMITS: &[&str] = &["0", "1", "2", "3", "100", "-1", "-3"];

fn random_command(rng: &mut Rng) -> Vec<String> {
    let roll = rng.roll(20);
    let mut pick = |list: &[&str]| rng.pick(list).to_owned();
    // Two alphabets, so that lists of numbers alone are frequent.
    let elements = if roll.is_multiple_of(2) { NUMBERS } else { ELEMENTS };
    match roll {
        0..2 => ["RPUSH", LISTS[0], &pick(NUMBERS), &pick(NUMBERS)].map(str::to_owned).to_vec(),
        2 => ["RPUSH", LISTS[1], &pick(ELEMENTS), &pick(ELEMENTS)].map(str::to_owned).to_vec(),
        3..5 => ["SADD", "{t}s", &pick(elements), &pick(elements)].map(str::to_owned).to_vec(),
        5 => ["SADD", "{t}n", &pick(&["1", "2", "3", "10", "-5"])].map(str::to_owned).to_vec(),
        6..8 => ["ZADD", "{t}z", &pick(LIMITS), &pick(elements)].map(str::to_owned).to_vec(),
        8..10 => {
            let weights = if pick(NUMBERS) == "1" { WRONG_WEIGHTS } else { WEIGHTS };
            let (string, field) = (pick(&["SET", "HSET"]), pick(&["f", "f", "g"]));
            let (element, weight) = (pick(ELEMENTS), pick(weights));
            match &string[..] {
                "SET" => vec![string, format!("{{t}}w_{element}"), weight],
                _ => vec![string, format!("{{t}}h_{element}"), field, weight],
            }
        }
        10 => vec!["DEL".to_owned(), pick(KEYS)],
        11 => vec!["DEL".to_owned(), format!("{{t}}w_{}", pick(ELEMENTS))],
        12 => ["LTRIM", &pick(LISTS), "-4", "-1"].map(str::to_owned).to_vec(),
        13 => ["LRANGE", &pick(TARGETS), "0", "-1"].map(str::to_owned).to_vec(),
        14 => ["SET", "{t}string", "v"].map(str::to_owned).to_vec(),
        _ => sort(rng),
    }
}

fn sort(rng: &mut Rng) -> Vec<String> {
    let name = rng.pick(&["SORT", "SORT", "sort", "SORT_RO"]);
    let key = rng.pick(KEYS);
    let mut words = vec![name.to_owned(), key.to_owned()];
    let mut add = |of: &[&str]| words.extend(of.iter().map(|word| (*word).to_owned()));
    let (ordered, stores) = (LISTS.contains(&key), name != "SORT_RO" && rng.roll(3) == 0);
    let (alpha, mut limited) = (rng.roll(2) == 0, rng.roll(2) == 0);
    match rng.roll(4) {
        // With equal weights, Redis orders the members of an unordered key differently, and does
        // not define which of them LIMIT selects.
        0 if ordered || !alpha => {
            add(&["BY", rng.pick(PATTERNS)]);
            limited &= !alpha;
        }
        1 if ordered || key == "{t}z" || stores => add(&["by", rng.pick(CONSTANT)]),
        _ => {}
    }
    if limited {
        add(&["LIMIT", rng.pick(LIMITS), rng.pick(LIMITS)]);
    }
    if alpha {
        add(&["ALPHA"]);
    }
    for _ in 0..rng.roll(3) {
        let get = if rng.roll(3) == 0 { CONSTANT } else { PATTERNS };
        match rng.roll(3) {
            0 => add(&[rng.pick(&["asc", "DESC", "DESC"])]),
            _ => add(&["GET", rng.pick(get)]),
        }
    }
    if stores {
        add(&["STORE", rng.pick(TARGETS)]);
    }
    match rng.roll(60) {
        0 => add(&[rng.pick(&["x", "STORE", "BY", "GET", "LIMIT", "DESC"])]),
        1 => add(&["LIMIT", rng.pick(&["x", "0"]), rng.pick(&["y", ""])]),
        _ => {}
    }
    words
}

#[test]
fn sorted_replies_are_those_of_redis() {
    replies_are_the_same((8, 6_000), random_command, |reply| reply);
}

#[test]
fn a_pattern_lies_in_the_slot_of_the_key_or_is_refused() {
    for synced in [true, false] {
        let mut world = World::new(1, synced);
        world.at(100);
        world.cmd("RPUSH user 2 1");
        world.cmd("RPUSH {} {x} 1");
        world.cmd("MSET w_1 4 w_2 5");
        assert_eq!(
            world.cmd("SORT user BY w_* GET w_*"),
            "[\"4\" \"5\"]",
            "one group has all slots"
        );
        world.slots = flotilla_topology::slot::SlotRange::partition(0, 2);
        assert!(world.cmd("SORT {} ALPHA GET {}*").contains("ERR GET option of SORT denied"));
        world.cmd("MSET {user}w_1 5 {user}w_2 4 w_1 4 w_2 5");
        for pattern in ["{user}w_*", "{user}*", "{user}{*}", "nosort", "#", "{none}"] {
            let reply = world.cmd(&format!("SORT user BY {pattern} GET {pattern} GET #"));
            assert!(!reply.contains("ERR"), "{pattern}: {reply}");
        }
        assert_eq!(world.cmd("SORT user BY {user}w_* GET #"), "[\"2\" \"1\"]");
        for pattern in ["w_*", "*", "{w}_*", "{us*}er", "*{user}", "{}{user}*", "user*", "{user*"] {
            for option in ["BY", "GET"] {
                for name in ["SORT", "SORT_RO"] {
                    let reply = world.cmd(&format!("{name} user {option} {pattern}"));
                    let refusal = format!("ERR {option} option of SORT denied");
                    assert!(reply.contains(&refusal), "{pattern}: {reply}");
                }
            }
        }
    }
}

#[test]
fn numbers_beyond_the_range_of_floats_are_not_sorted() {
    let mut world = World::new(1, false);
    world.at(100);
    for (number, fits) in [
        ("1e308", true),
        ("1e309", false),
        ("-1e309", false),
        ("1e-300", true),
        ("1e-310", false),
        ("-0.00e-999", true),
        ("0x1p1023", true),
        ("0x1p1024", false),
        ("-infinity", true),
    ] {
        world.cmd(&format!("RPUSH l {number} 1"));
        let reply = world.cmd("SORT l");
        let wrong = "ERR One or more scores can't be converted into double";
        assert_eq!(reply != wrong, fits, "{number}: {reply}");
        world.cmd("DEL l");
    }
}

#[test]
fn a_list_that_is_too_large_is_not_sorted() {
    let mut world = World::new(1, false);
    world.at(100);
    for _ in 0..3 {
        let element = vec![b'x'; 12 << 20];
        world.run(&[b"RPUSH", b"l", &element]);
    }
    let reply = world.cmd("SORT l ALPHA");
    assert!(reply.contains("ERR 'sort' may read at most 33554432 bytes"), "{}", &reply[..100]);
    assert_eq!(world.cmd("SORT l BY nosort GET nothing LIMIT 0 2"), "[nil nil]");
    let reply = world.cmd("SORT l BY nosort LIMIT 0 2 STORE m");
    assert!(reply.contains("ERR a command may write at most 20971520 bytes"), "{}", &reply[..100]);
    assert_eq!(world.cmd("EXISTS m"), "0");
}

#[test]
fn the_later_of_two_concurrent_sort_stores_wins() {
    let (mut west, mut east) = (World::new(1, true), World::new(2, true));
    west.at(100);
    for words in [&[&b"RPUSH"[..], b"{t}l", b"3", b"1", b"2"][..], &[b"SET", b"{t}to", b"old"]] {
        let (_, effects) = west.run(words);
        east.take(&effects);
    }
    west.at(200);
    east.at(201);
    let (_, first) = west.run(&[b"SORT", b"{t}l", b"STORE", b"{t}to"]);
    let (_, second) =
        east.run(&[b"SORT", b"{t}l", b"DESC", b"LIMIT", b"0", b"2", b"STORE", b"{t}to"]);
    assert_eq!(west.cmd("LRANGE {t}to 0 -1"), "[\"1\" \"2\" \"3\"]");
    west.take(&second);
    east.take(&first);
    for world in [&mut west, &mut east] {
        assert_eq!(world.cmd("LRANGE {t}to 0 -1"), "[\"3\" \"2\"]");
        assert_eq!(world.cmd("LLEN {t}to"), "2");
    }
    assert_eq!(west.digest(300), east.digest(300));
}
