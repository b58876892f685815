//! Random histories of writes, expiries, merges and maintenance. After each step, random queries
//! must equal a scan of all keys; and the index rows must equal those of a new build.

use super::redis::Rng;
use super::world::World;
use crate::{FlushStep, GcCursor, GcRules, SurvivorRange};
use bytes::Bytes;
use flotilla_model::{Effect, Parts, Stability, VersionVector, keys};
use flotilla_protocol::resp::Reply;
use std::collections::BTreeMap;

/// Histories of an ordinary run; `FLOTILLA_INDEX_SEEDS` sets another number.
const SEEDS: u64 = 150;
const STEPS: usize = 120;
const KEYS: &[&str] = &["p:1", "p:2", "p:3", "p:4", "p:5", "q"];
const CREATE: &str = "FT.CREATE i PREFIX 1 p: SCHEMA a TAG n NUMERIC b TAG m NUMERIC c TAG z TAG";
const TAG_FIELDS: &[&str] = &["a", "b", "a", "z"];
const NUMBER_FIELDS: &[&str] = &["n", "m"];
pub(super) const TAGS: &[&str] = &["x", "y", "xy", "1", "2"];
/// Makes an entry so large that its index updates are deferred.
static PADDING: [u8; 4 << 20] = [0; 4 << 20];

pub(super) type Hash = BTreeMap<String, String>;

/// A query's text, and what it means, without any code of the index.
pub(super) struct Query(pub(super) String, pub(super) Box<dyn Fn(&Hash) -> bool>);

pub(super) fn number(hash: &Hash, field: &str) -> Option<i64> {
    hash.get(field)?.parse().ok()
}

pub(super) fn query(rng: &mut Rng, depth: usize) -> Query {
    match rng.roll(if depth == 0 { 5 } else { 12 }) {
        0..=2 => {
            let (field, one, other) = (rng.pick(TAG_FIELDS), rng.pick(TAGS), rng.pick(TAGS));
            let (text, other, is_prefix) = match rng.roll(4) {
                0 => (format!("{one}|{other}"), other, false),
                1 => (format!("{one}*"), one, true),
                _ => (one.to_uppercase(), one, false),
            };
            let wanted =
                move |tag: &str| tag == one || tag == other || (is_prefix && tag.starts_with(one));
            let test =
                move |hash: &Hash| hash.get(field).is_some_and(|it| it.split(',').any(wanted));
            Query(format!("@{field}:{{{text}}}"), Box::new(test))
        }
        3 | 4 => {
            let (field, min) = (rng.pick(NUMBER_FIELDS), rng.roll(6) as i64 - 2);
            let max = min + rng.roll(6) as i64;
            let test =
                move |hash: &Hash| number(hash, field).is_some_and(|it| min <= it && it < max);
            Query(format!("@{field}:[{min}~({max}]"), Box::new(test))
        }
        5 => Query("*".into(), Box::new(|_| true)),
        6 => {
            let Query(text, test) = query(rng, depth - 1);
            Query(format!("-{text}"), Box::new(move |hash| !test(hash)))
        }
        kind => {
            let (one, other) = (query(rng, depth - 1), query(rng, depth - 1));
            let text = format!("({}{}{})", one.0, if kind == 7 { "|" } else { "~" }, other.0);
            let test = move |hash: &Hash| match kind {
                7 => one.1(hash) || other.1(hash),
                _ => one.1(hash) && other.1(hash),
            };
            Query(text, Box::new(test))
        }
    }
}

/// The fields of a key, if it is a visible hash.
pub(super) fn read_hash(world: &mut World, key: &str) -> Option<Hash> {
    let text = |reply: Reply| match reply {
        Reply::Bulk(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
        other => panic!("{other:?}"),
    };
    match world.ship(&format!("HGETALL {key}")).0 {
        Reply::Map(pairs) if !pairs.is_empty() => {
            Some(pairs.into_iter().map(|(name, value)| (text(name), text(value))).collect())
        }
        _ => None,
    }
}

/// The indexed hashes, by key.
fn scan(world: &mut World) -> Vec<(&'static str, Hash)> {
    let hash = |key: &&'static str| Some((*key, read_hash(world, key)?));
    KEYS.iter().filter(|key| key.starts_with("p:")).filter_map(hash).collect()
}

struct History {
    rng: Rng,
    /// One unsynced group, or two clusters.
    worlds: Vec<World>,
    /// What each has written and the other has not merged yet.
    unsent: [Vec<Effect>; 2],
    now: u64,
    steps: Vec<String>,
    matches: usize,
}

impl History {
    fn write(&mut self) -> String {
        let rng = &mut self.rng;
        let (key, other, end) = (rng.pick(KEYS), rng.pick(KEYS), self.now + 1 + rng.roll(9) as u64);
        let (tagged, counted) = (rng.pick(TAG_FIELDS), rng.pick(NUMBER_FIELDS));
        let (field, number) = (rng.pick(&["a", "b", "n", "m", "plain"]), rng.roll(6) as i64 - 1);
        let (tag, second) = (rng.pick(TAGS), rng.pick(TAGS));
        match rng.roll(24) {
            0..=3 => format!("HSET {key} a {tag} b {second} n {number} m {}", rng.roll(3)),
            4 | 5 => format!("HSET {key} {tagged} {tag},{second}"),
            6 => format!("HSET {key} {field} {tag}"),
            7 | 8 => format!("HINCRBY {key} {counted} {number}"),
            9 => format!("HINCRBY {key} {field} 1"),
            10 | 11 => format!("HDEL {key} {field} {counted}"),
            12 => format!("DEL {key}"),
            13 | 14 => format!("PEXPIREAT {key} {end}"),
            15 => format!("PERSIST {key}"),
            16 | 17 => format!("HPEXPIREAT {key} {end} FIELDS 2 {field} {counted}"),
            18 => format!("HPERSIST {key} FIELDS 1 {field}"),
            19 => format!("RENAME {key} {other}"),
            20 => format!("COPY {key} {other} REPLACE"),
            21 => format!("{} {key} x", rng.pick(&["SET", "SADD"])),
            // Too many tags for pairs, and too many for any list.
            22 => format!("HSET {key} a {tag},{0} b {0}", "3,4,5,6,7,8,9,10,11,12,13,y"),
            _ => {
                format!("HSET {key} c {} {tagged} {tag}", "long".repeat(rng.roll(8) / 7 * 16_400))
            }
        }
    }

    fn step(&mut self) {
        self.now += self.rng.roll(3) as u64 / 2;
        let (at, line) = (self.rng.roll(self.worlds.len()), self.write());
        let (is_synced, kind) = (self.worlds.len() == 2, self.rng.roll(40));
        self.steps.push(format!("{at} @{} kind {kind}: {line:.80}", self.now));
        let state = (kind == 4 && is_synced).then(|| self.worlds[1 - at].state());
        let world = self.worlds[at].at(self.now);
        match kind {
            0 if self.rng.roll(4) == 0 => {
                let flush = FlushStep::default().command();
                self.unsent[at].extend(world.entry(|txn| crate::command(txn, &flush).unwrap()).1);
            }
            1 => {
                world.ft("FT.DROPINDEX i");
                assert_eq!(world.index_rows(), []);
                world.ft(CREATE);
            }
            2 | 3 => self.unsent[at].extend(deferring(world, &line)),
            4 => state.into_iter().for_each(|state| rejoin(world, &state)),
            5 => {
                if let Reply::Bulk(payload) = world.ship("DUMP p:1").0 {
                    let restore: [&[u8]; 5] = [b"RESTORE", b"p:2", b"0", &payload, b"REPLACE"];
                    self.unsent[at].extend(world.run(&restore).1);
                }
            }
            6..=9 => maintain(world),
            10..=17 if is_synced => drop(world.take(&std::mem::take(&mut self.unsent[1 - at]))),
            _ => self.unsent[at].extend(world.ship(&line).1),
        }
        self.compare(at);
    }

    fn compare(&mut self, at: usize) {
        let world = &mut self.worlds[at];
        let mut hashes = scan(world);
        let sorts = self.rng.roll(3) == 0;
        if sorts {
            hashes.sort_by_key(|(_, hash)| std::cmp::Reverse(number(hash, "n")));
        }
        for _ in 0..3 {
            let Query(text, test) = query(&mut self.rng, 2);
            let keys: Vec<&str> = hashes.iter().filter(|it| test(&it.1)).map(|it| it.0).collect();
            let (offset, order) = (self.rng.roll(4) / 3, if sorts { " SORTBY n DESC" } else { "" });
            let page: String =
                keys.iter().skip(offset).take(3).map(|key| format!(" {key}")).collect();
            let found = world.ft(&format!("FT.SEARCH i {text} NOCONTENT LIMIT {offset} 3{order}"));
            let expected = format!("[{}{page}]", keys.len());
            assert_eq!(found, expected, "{text}{order} after\n{}", self.steps.join("\n"));
            self.matches += keys.len();
        }
    }

    /// Checks that no row has leaked or is missing, also once every key is gone.
    fn finish(&mut self) {
        for world in &mut self.worlds {
            world.finish_indexing();
            let maintained = world.index_rows();
            world.ft("FT.DROPINDEX i");
            world.ft(CREATE);
            assert!(maintained == world.index_rows(), "{}", self.steps.join("\n"));
            KEYS.iter().for_each(|key| drop(world.cmd(&format!("PEXPIRE {key} 1"))));
            (0..4).for_each(|_| maintain(world.at(world.clock.ms() + 20)));
            assert_eq!(world.index_rows().len(), 1, "only the state: {}", self.steps.join("\n"));
        }
    }
}

/// Executes a write whose index updates are deferred.
pub(super) fn deferring(world: &mut World, line: &str) -> Vec<Effect> {
    let (row, write) = (Bytes::from_static(&[0x7F]), super::search::command(line));
    let (_, effects) = world.entry(|txn| {
        txn.put_row(row.clone(), Bytes::from_static(&PADDING), Parts::NONE);
        crate::command(txn, &write).unwrap();
        txn.drop_row(row);
    });
    effects
}

/// Merges a full state, and drops what it lacks, as after a fence.
fn rejoin(world: &mut World, effects: &[Effect]) {
    world.take(effects);
    let (heads, elements) = (keys::of_kind(keys::HEAD), keys::of_kind(keys::ELEMENT));
    let coverage =
        SurvivorRange { heads, elements, effects, had: &|_, stamp| stamp.hlc.ms() % 2 == 0 };
    world.entry(|txn| crate::cover(txn, &coverage, &mut 1000).unwrap());
}

/// One round of a leader's background work. Garbage is collected without waiting for the other
/// cluster: the index must follow whatever happens to the rows.
pub(super) fn maintain(world: &mut World) {
    world.finish_indexing();
    if !world.synced.is_on() {
        world.entry(|txn| crate::expire_due(txn, 100).unwrap());
        return;
    }
    world.entry(|txn| crate::expire_fields(txn, 100).unwrap());
    let heard: VersionVector = [1, 2]
        .map(|cluster| {
            let cluster = flotilla_topology::ids::ClusterId(cluster);
            (cluster, flotilla_topology::stamp::Stamp { hlc: world.clock, cluster })
        })
        .into();
    let stability = Stability { own: world.origin.cluster, heard, told: [].into() };
    let rules = GcRules { stability: &stability, merges: 0, budget: 10_000 };
    world.entry(|txn| crate::clean(txn, &mut GcCursor::default(), &rules).unwrap());
}

#[test]
fn every_query_equals_a_full_scan_after_random_writes_expiries_and_merges() {
    let seeds = std::env::var("FLOTILLA_INDEX_SEEDS").ok().and_then(|seeds| seeds.parse().ok());
    let (seeds, mut matches) = (seeds.unwrap_or(SEEDS), 0);
    for seed in 1..=seeds {
        let mut rng = Rng::new(seed);
        let is_synced = seed % 3 != 0;
        let world = |cluster| {
            let mut world = World::new(cluster, is_synced);
            world.flight_max = rng.roll(3);
            world.ft(CREATE);
            world
        };
        let worlds = (1..=1 + u8::from(is_synced)).map(world).collect();
        let steps = vec![format!("seed {seed}")];
        let mut history =
            History { rng, worlds, unsent: Default::default(), now: 10, steps, matches: 0 };
        (0..STEPS).for_each(|_| history.step());
        history.finish();
        matches += history.matches as u64;
    }
    assert!(matches > seeds * STEPS as u64 / 2, "the queries found only {matches} hashes");
}
