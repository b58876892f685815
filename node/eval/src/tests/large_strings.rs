//! Large strings in one cluster: random commands against a plain byte vector, and what they cost.

use super::redis::Rng;
use super::world::World;
use bytes::Bytes;
use flotilla_model::chunks::{self, CHUNK_BYTES, INLINE_BYTES};
use flotilla_model::full_state::encode_effect;
use flotilla_model::{decode_head, keys};
use flotilla_protocol::resp::Reply;
use flotilla_topology::policy::FormatLevel;
use std::collections::BTreeMap;

const KEYS: [&str; 2] = ["{t}a", "{t}b"];

/// The number of histories; `FLOTILLA_STRING_SEEDS` overrides it.
pub(super) fn seeds(default: u64) -> u64 {
    std::env::var("FLOTILLA_STRING_SEEDS").map_or(default, |seeds| seeds.parse().unwrap())
}

/// A position near the border of a chunk, on either side of the size from which chunks are used.
pub(super) fn position(rng: &mut Rng) -> usize {
    ([0, 1, 7, 8, 8, 9, 10, 12][rng.roll(8)] * CHUNK_BYTES + rng.roll(9)).saturating_sub(4)
}

/// Bytes with runs of zeros, so that some chunks are missing and some end early.
pub(super) fn filled(rng: &mut Rng, len: usize) -> Vec<u8> {
    let mut value = Vec::with_capacity(len);
    while value.len() < len {
        let byte = [0, 0, 0xFF, rng.roll(256) as u8][rng.roll(4)];
        value.extend(vec![byte; 1 + rng.roll(2 * CHUNK_BYTES)]);
    }
    value.truncate(len);
    value
}

/// The words of a line, in which `_` stands for `value`.
pub(super) fn words<'a>(line: &'a str, value: &'a [u8]) -> Vec<&'a [u8]> {
    line.split(' ').map(|word| if word == "_" { value } else { word.as_bytes() }).collect()
}

/// The number of chunk rows. Each must belong to a version that its key lists.
pub(super) fn chunk_rows(world: &mut World) -> usize {
    world.land(0);
    let rows = world.rows.range(keys::of_kind(keys::CHUNK));
    let check = |row: &Bytes| {
        let (slot, key, name) = chunks::decode_row(row).unwrap();
        let (origin, index) = chunks::parse_name(&name).unwrap();
        let head = decode_head(world.rows.get(&keys::head(slot, &key)).expect("a leaked chunk"));
        let versions = head.unwrap().versions;
        let version = versions.iter().find(|it| it.origin == origin).expect("a leaked chunk");
        assert!(index < version.chunk_count(&key), "a chunk beyond the end");
    };
    rows.map(|(row, _)| check(row)).count()
}

pub(super) fn set_level(world: &mut World, level: FormatLevel) {
    (world.policy.level, world.policy.shipped_level) = (level, level);
}

fn bit(value: &[u8], at: usize) -> bool {
    value.get(at / 8).is_some_and(|byte| byte & (0x80 >> (at % 8)) != 0)
}

fn write(value: &mut Vec<u8>, at: usize, part: &[u8]) {
    value.resize(value.len().max(at + part.len()), 0);
    value[at..at + part.len()].copy_from_slice(part);
}

fn set_bit(value: &mut Vec<u8>, at: usize, on: bool) {
    let (old, mask) = (value.get(at / 8).copied().unwrap_or(0), 0x80 >> (at % 8));
    write(value, at / 8, &[if on { old | mask } else { old & !mask }]);
}

fn bulk(value: &[u8]) -> Reply {
    Reply::Bulk(Bytes::copy_from_slice(value))
}

/// Picks a command and applies it to the model: its line, its value and its expected reply.
fn step(rng: &mut Rng, model: &mut BTreeMap<&str, Vec<u8>>) -> (String, Vec<u8>, Reply) {
    let which = rng.roll(2);
    let (key, other) = (KEYS[which], KEYS[1 - which]);
    let (at, exists) = (position(rng), model.contains_key(key));
    let (offset, short) = (at * 8 + rng.roll(8), [1, 5, 9000][rng.roll(3)]);
    let old = model.get(key).cloned().unwrap_or_default();
    let int = |number: usize| Reply::Int(number as i64);
    let mut value = Vec::new();
    let (line, reply) = match rng.roll(20) {
        0 | 1 => {
            value = filled(rng, at);
            model.insert(key, value.clone());
            (format!("SET {key} _{}", rng.pick(&["", " KEEPTTL", " EX 9000"])), Reply::Ok)
        }
        2..=4 => {
            let on = rng.roll(2);
            set_bit(model.entry(key).or_default(), offset, on == 1);
            (format!("SETBIT {key} {offset} {on}"), int(bit(&old, offset).into()))
        }
        5 | 6 => {
            value = filled(rng, short);
            write(model.entry(key).or_default(), at, &value);
            (format!("SETRANGE {key} {at} _"), int(model[key].len()))
        }
        7 => {
            value = filled(rng, short);
            model.entry(key).or_default().extend(&value);
            (format!("APPEND {key} _"), int(model[key].len()))
        }
        8 | 9 => {
            let (number, new) = (rng.roll(1 << 30), model.entry(key).or_default());
            (0..40).for_each(|i| set_bit(new, offset + i, (number >> (39 - i)) & 1 == 1));
            let field = |value: &[u8], from: usize| {
                int((from..from + 40).fold(0, |sum, at| sum * 2 + usize::from(bit(value, at))))
            };
            let replies = vec![field(&old, offset), field(new, offset + 20)];
            let line = format!("BITFIELD {key} SET u40 {offset} {number} GET u40 {}", offset + 20);
            (line, Reply::Array(replies))
        }
        10 => {
            let part = &old[at.min(old.len())..(at + short).min(old.len())];
            (format!("GETRANGE {key} {at} {}", at + short - 1), bulk(part))
        }
        11 => {
            let count = (offset..=offset + short).filter(|at| bit(&old, *at)).count();
            (format!("BITCOUNT {key} {offset} {} BIT", offset + short), int(count))
        }
        12 if exists => {
            let wanted = rng.roll(2);
            let found = (offset..old.len() * 8).find(|at| bit(&old, *at) == (wanted == 1));
            (format!("BITPOS {key} {wanted} {offset} -1 BIT"), found.map_or(Reply::Int(-1), int))
        }
        13 => (format!("GETBIT {key} {offset}"), int(bit(&old, offset).into())),
        14 => (format!("EXPIRE {key} 9000"), int(exists.into())),
        15 => (format!("DEL {key}"), int(model.remove(key).is_some().into())),
        16 if exists => {
            model.remove(key);
            model.insert(other, old);
            (format!("RENAME {key} {other}"), Reply::Ok)
        }
        17 if exists => {
            model.insert(other, old);
            (format!("COPY {key} {other} REPLACE"), int(1))
        }
        18 if !old.is_empty() => {
            model.insert(other, old.iter().map(|byte| !byte).collect());
            (format!("BITOP NOT {other} {key}"), int(old.len()))
        }
        _ => (format!("STRLEN {key}"), int(old.len())),
    };
    (line, value, reply)
}

#[test]
fn large_strings_behave_like_byte_vectors() {
    let mut with_chunks = 0;
    for seed in 1..=seeds(60) {
        let (mut rng, mut model) = (Rng::new(seed), BTreeMap::new());
        let mut world = World::new(1, seed % 3 == 0);
        world.flight_max = rng.roll(4);
        for number in 0..100 {
            match rng.roll(40) {
                0 => set_level(&mut world, FormatLevel::ONE),
                1..=4 => set_level(&mut world, FormatLevel::TWO),
                5 if seed % 3 == 1 && !world.synced.is_on() => drop(world.switch_on()),
                6..=9 => with_chunks += usize::from(chunk_rows(&mut world) > 0),
                _ => {}
            }
            let (line, value, expected) = step(&mut rng, &mut model);
            let reply = world.run(&words(&line, &value)).0;
            assert!(reply == expected, "seed {seed}, step {number}: {line}");
            for key in KEYS {
                let expected = model.get(key).map_or(Reply::Null, |value| bulk(value));
                let value = world.ship(&format!("GET {key}")).0;
                assert!(value == expected, "seed {seed}, step {number}: {key} after {line}");
            }
        }
        world.cmd("DEL {t}a {t}b");
        assert_eq!(chunk_rows(&mut world), 0, "seed {seed}");
    }
    assert!(with_chunks > 0);
}

#[test]
fn small_commands_on_a_large_string_read_and_ship_little() {
    let mut world = World::new(1, true);
    world.run(&words("SET k _", &vec![7; 1 << 20]));
    for (line, rows_max, chunks_max) in [
        ("EXPIRE k 100", 1, 0),
        ("TTL k", 1, 0),
        ("PERSIST k", 1, 0),
        ("EXISTS k", 1, 0),
        ("TYPE k", 1, 0),
        ("STRLEN k", 1, 0),
        ("INCR k", 1, 0),
        ("OBJECT ENCODING k", 1, 0),
        ("MEMORY USAGE k", 1, 0),
        ("GETBIT k 5000000", 2, 0),
        ("GETRANGE k 5000 5100", 2, 0),
        ("BITCOUNT k 5000 5100", 2, 0),
        ("BITPOS k 1 5000", 3, 0),
        ("SETBIT k 5000000 1", 3, 1),
        ("SETRANGE k 4095 ab", 3, 2),
        ("APPEND k tail", 2, 1),
        ("BITFIELD k INCRBY u8 800 1", 3, 1),
    ] {
        let shipped: usize = world.ship(line).1.iter().map(|it| encode_effect(it).len()).sum();
        assert!(world.rows_read <= rows_max, "{line} read {} rows", world.rows_read);
        assert!(shipped <= 160 + chunks_max * CHUNK_BYTES, "{line} shipped {shipped} bytes");
    }
    assert_eq!(world.cmd("OBJECT ENCODING k"), "\"raw\"");
    assert!(world.cmd("MEMORY USAGE k").parse::<usize>().unwrap() > 1 << 20);
}

#[test]
fn zeros_take_no_rows_and_small_strings_no_chunks() {
    let mut world = World::new(1, false);
    world.run(&words("SET small _", &vec![1; INLINE_BYTES]));
    world.cmd("PFADD sketch a b c");
    assert_eq!(chunk_rows(&mut world), 0);
    world.cmd("SETBIT k 100000000 1");
    assert_eq!(chunk_rows(&mut world), 1);
    assert_eq!(world.cmd("STRLEN k"), "12500001");
    assert_eq!(world.cmd("BITPOS k 1 12000000"), "100000000");
    assert!(world.cmd("PFCOUNT k").starts_with("WRONGTYPE"));
}

#[test]
fn the_checksum_of_a_value_never_changes() {
    let mut world = World::new(1, false);
    world.cmd("SETRANGE k 0 123456789");
    world.cmd("SETBIT k 1000000 0");
    let head = decode_head(world.rows.values().next().unwrap()).unwrap();
    // The hash of the only chunk, with its index as the seed: one of `Mix`'s golden hashes.
    assert_eq!(head.chunked().unwrap().checksum, 0xEAF7_91C1_631A_0D66);
}

#[test]
fn a_value_of_level_1_is_converted_by_its_first_write_at_level_2() {
    for line in ["EXPIRE k 100", "SETBIT k 7 1", "SETRANGE k 5 \u{1}"] {
        let (mut world, value) = (World::new(1, true), vec![1; 10 * CHUNK_BYTES]);
        world.policy.shipped_level = FormatLevel::ONE;
        for line in ["SET k _", line] {
            let effects = world.run(&words(line, &value)).1;
            assert!(effects.iter().all(|effect| effect.level() == FormatLevel::ONE));
        }
        assert_eq!(chunk_rows(&mut world), 0);
        set_level(&mut world, FormatLevel::TWO);
        world.cmd(line);
        assert_eq!(chunk_rows(&mut world), 10, "{line}");
        assert!(world.ship("GET k").0 == bulk(&value));
    }
}

#[test]
fn no_way_of_removing_a_value_leaves_chunks() {
    let value = vec![1; 40 * CHUNK_BYTES];
    for synced in [false, true] {
        for lines in [
            &["GETDEL k"][..],
            &["SET k small KEEPTTL"],
            &["PEXPIREAT k 1"],
            &["SADD s a", "SUNIONSTORE k s"],
            &["SADD s a", "RENAME s k"],
            &["PEXPIRE k 5", "HSET k f v"],
            &["PEXPIRE k 5", "APPEND k v"],
            &["FLUSHDB"],
        ] {
            let mut world = World::new(1, synced);
            world.at(100).run(&words("SET k _", &value));
            let payload = world.ship("DUMP k").0;
            let Reply::Bulk(payload) = payload else { panic!("{payload:?}") };
            world.run(&words("RESTORE k 0 _ REPLACE", &payload));
            assert!(world.ship("GET k").0 == bulk(&value));
            for line in lines {
                match line.starts_with("FLUSHDB") {
                    true => {
                        let command = crate::FlushStep::default().command();
                        world.entry(|txn| crate::command(txn, &command).unwrap());
                    }
                    false => drop(world.at(world.clock.ms() + 10).cmd(line)),
                }
            }
            assert_eq!(chunk_rows(&mut world), 0, "{lines:?}, synced: {synced}");
        }
    }
    let mut world = World::new(1, false);
    world.run(&words("SET k _ PXAT 50", &value));
    world.at(60).entry(|txn| crate::expire_due(txn, 10).unwrap());
    assert!(world.rows.is_empty());
}

#[test]
fn deleting_many_large_strings_with_long_names_keeps_the_entry_small() {
    let mut world = World::new(1, false);
    let names: Vec<String> = (0..12).map(|number| format!("{number:0>250}")).collect();
    names.iter().for_each(|name| drop(world.cmd(&format!("SETBIT {name} 100000000 1"))));
    let bytes = {
        world.begin();
        world.act_line(&format!("DEL {}", names.join(" ")));
        world.act(|txn| txn.view().log_bytes())
    };
    world.commit();
    assert!(bytes < 3 << 20 && world.ranges_deleted > 0, "{bytes} bytes");
    assert!(world.rows.is_empty());
}
