//! Seeded searches whose replies must equal those of a scan of all documents, and those of a model
//! that reads the hashes with `HGETALL`.

use super::redis::Rng;
use super::search::search_as;
use super::search_histories::{Hash, Query, TAGS, deferring, maintain, number, query, read_hash};
use super::world::World;
use flotilla_topology::slot::{SLOT_COUNT, Slot, SlotRange};

const SEEDS: u64 = 36;
const ROUNDS: u64 = 5;
const SEARCHES: usize = 40;
const CREATE: &str = "FT.CREATE i PREFIX 2 p: q: SCHEMA a TAG n NUMERIC b TAG m NUMERIC c TAG \
                      z TAG m AS unlisted NUMERIC NOINDEX";
/// ACL rules, and the prefix of the keys that they let a search find.
const USERS: [(&str, &str); 6] = [
    ("~* &* +@all", ""),
    ("~* +@all -@dangerous", ""),
    ("%R~p:* ~q* +@all", ""),
    ("~p:* ~q: +@all", "p:"),
    ("~p:1* %W~* +@all", "p:1"),
    ("~q:* +@all (~*)", "q:"),
];

fn partitions(count: u16, synced: bool) -> Vec<World> {
    let width = SLOT_COUNT / count;
    let partition = |at: u16| {
        let mut world = World::new(1, synced);
        world.slots = SlotRange { first: Slot(at * width), last: Slot((at + 1) * width - 1) };
        world.flight_max = usize::from(at);
        assert_eq!(world.ft(CREATE), "OK");
        world
    };
    (0..count).map(partition).collect()
}

fn owner<'w>(worlds: &'w mut [World], key: &str) -> &'w mut World {
    worlds.iter_mut().find(|it| it.slots.contains(it.policy.slot(key.as_bytes()))).unwrap()
}

fn write(rng: &mut Rng, key: &str, now: u64) -> String {
    let (tag, other, n) = (rng.pick(TAGS), rng.pick(TAGS), rng.roll(6));
    let (field, expiry) = (rng.pick(&["a", "n", "m"]), now + 5 + 10 * rng.roll(4) as u64);
    match rng.roll(20) {
        0 => format!("DEL {key}"),
        1 => format!("HDEL {key} {field}"),
        2 => format!("HSET {key} n text"),
        3 => format!("HINCRBY {key} n 1"),
        4 | 5 => format!("PEXPIREAT {key} {expiry}"),
        6 => format!("HPEXPIREAT {key} {expiry} FIELDS 1 {field}"),
        7 => format!("HPEXPIREAT {key} {expiry} FIELDS 4 a b n m"),
        8 | 9 => format!("HSET {key} a {tag},{other} z {other}"),
        // Too many tags for pairs, and too long a tag for any list.
        10 => format!("HSET {key} a {tag},{0} b {0}", "3,4,5,6,7,8,9,10,11,12,13,y"),
        11 if n == 0 => format!("HSET {key} c {}", "long".repeat(16_400)),
        12 if n == 0 => format!("SET {key} x PXAT {expiry}"),
        _ => format!("HSET {key} a {tag} b {other} n {n} m {}", rng.roll(3)),
    }
}

/// Mostly the forms that have a shortcut.
fn likely_query(rng: &mut Rng) -> Query {
    let (tag, low, high) = (rng.pick(TAGS), rng.roll(4) as i64, rng.roll(6) as i64);
    let tagged = move |hash: &Hash| hash.get("a").is_some_and(|a| a.split(',').any(|it| it == tag));
    let outside = move |hash: &Hash| number(hash, "n").is_some_and(|n| n == low || n > high);
    let between = move |hash: &Hash| number(hash, "n").is_some_and(|n| low <= n && n <= high);
    match rng.roll(12) {
        0..=2 => Query("*".into(), Box::new(|_| true)),
        3 => Query(format!("@a:{{{tag}}}"), Box::new(tagged)),
        4 => Query(format!("(@n=={low}|@n>{high})~@n<9e9"), Box::new(outside)),
        5 => Query(format!("@n>={low}~@n<={high}"), Box::new(between)),
        6 => Query(format!("-@n>={low}|-@n<={high}"), Box::new(move |hash| !between(hash))),
        7 => Query(format!("@n!={low}~-@n>{high}"), Box::new(move |hash| !outside(hash))),
        8 => Query(
            format!("@a:{{{tag}}}~@n=={low}|@a:{{{tag}}}~@n>{high}"),
            Box::new(move |hash| tagged(hash) && outside(hash)),
        ),
        kind => query(rng, kind - 8),
    }
}

fn sort_value<'h>(hash: &'h Hash, attribute: &str) -> Option<(i64, &'h str)> {
    match attribute {
        "n" => Some((number(hash, "n")?, "")),
        "m" | "unlisted" => Some((number(hash, "m")?, "")),
        _ => Some((0, hash.get(attribute)?.split(',').min()?)),
    }
}

/// Checks one random search, and returns whether it has matches beyond its page.
fn compare(rng: &mut Rng, worlds: &mut [World], hashes: &[(&str, Hash)], seed: u64) -> bool {
    let Query(text, test) = likely_query(rng);
    let (rules, readable) = USERS[rng.roll(USERS.len())];
    let sort_by = rng.pick(&["", "", "n", "n", "n", "m", "a", "b", "z", "unlisted"]);
    let direction = rng.pick(&["ASC", "DESC"]);
    let (offset, count) = ([0, 0, 2, 15][rng.roll(4)], [0, 1, 3, 10, 200][rng.roll(5)]);
    let mut options = format!("NOCONTENT LIMIT {offset} {count}");
    if !sort_by.is_empty() {
        options += &format!(" SORTBY {sort_by} {direction}");
    }
    let matches = hashes.iter().filter(|(key, hash)| key.starts_with(readable) && test(hash));
    let mut matches: Vec<_> =
        matches.map(|(key, hash)| (sort_value(hash, sort_by), *key)).collect();
    matches.sort_by(|one, other| {
        let by_value = if direction == "ASC" { one.0.cmp(&other.0) } else { other.0.cmp(&one.0) };
        one.0.is_none().cmp(&other.0.is_none()).then(by_value).then(one.1.cmp(other.1))
    });
    let page: String = matches.iter().skip(offset).take(count).flat_map(|it| [" ", it.1]).collect();
    let total = matches.len();
    let capped = if count == 0 { total } else { total.min(offset + count) };
    for (line, total) in [
        // No list serves a negation, so this checks every document.
        (format!("--({text}) {options}"), total),
        (format!("{text} {options}"), total),
        (format!("{text} {options} WITHOUTCOUNT"), capped),
    ] {
        let found = search_as(worlds, rules, &line);
        assert_eq!(found, format!("[{total}{page}]"), "seed {seed}: {line} as {rules}");
    }
    capped < total
}

#[test]
fn every_shortcut_gives_the_reply_of_a_full_search() {
    let mut truncated = 0;
    for seed in 1..=SEEDS {
        let mut rng = Rng::new(seed);
        let mut worlds = partitions(1 << (seed % 3), seed.is_multiple_of(2));
        let count = [12, 50, 160][rng.roll(3)];
        let keys: Vec<String> =
            (0..count).map(|at| format!("{}:{at}", rng.pick(&["p", "p", "q", "r"]))).collect();
        for now in (0..ROUNDS).map(|round| 10 * round) {
            for key in &keys {
                let (world, line) = (owner(&mut worlds, key), write(&mut rng, key, now));
                match rng.roll(30) {
                    0 => drop(deferring(world, &line)),
                    _ => drop(world.ship(&line)),
                }
            }
            for world in &mut worlds {
                world.at(now + 10);
                if rng.roll(3) == 0 {
                    maintain(world);
                }
            }
            let covered = keys.iter().map(String::as_str).filter(|key| !key.starts_with('r'));
            let hashes: Vec<(&str, Hash)> = covered
                .filter_map(|key| Some((key, read_hash(owner(&mut worlds, key), key)?)))
                .collect();
            for _ in 0..SEARCHES {
                truncated += usize::from(compare(&mut rng, &mut worlds, &hashes, seed));
            }
        }
    }
    assert!(truncated > 500, "only {truncated} searches had matches beyond their page");
}
