//! No log entry exceeds the size limit of a message between replicas, however much is deleted,
//! copied or garbage-collected at once.

use super::merge_cases::known;
use super::world::World;
use crate::STEP_BYTES_MAX;
use crate::gc::{GcCursor, GcRules};
use crate::merge::rejoin::SurvivorRange;
use flotilla_model::keys;
use flotilla_topology::slot::SlotRange;
use flotilla_topology::stamp::Stamp;

/// Runs a command of a few words and a long one.
fn long(world: &mut World, words: &[&str], last: &[u8]) -> String {
    let mut words: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
    words.push(last);
    super::world::show(&world.run(&words).0)
}

/// Repeats a background step, one entry each, until it reports that nothing is left. No entry may
/// exceed a few times the sum of the step limit and the size of a `row`.
fn in_steps(
    world: &mut World,
    row: usize,
    mut act: impl FnMut(&mut crate::Txn<'_>) -> bool,
) -> usize {
    for step in 1..1000 {
        let (more, bytes) = world.entry(|txn| (act(txn), txn.view().log_bytes())).0;
        assert!(bytes <= 3 * STEP_BYTES_MAX + 4 * row, "step {step} writes {bytes} bytes");
        if !more {
            return step;
        }
    }
    panic!("the steps never finish");
}

#[test]
fn large_members_that_were_removed_are_collected_one_after_the_other() {
    const MEMBER: usize = 1 << 20;
    let mut world = World::new(1, true);
    world.at(100);
    for number in 0..12 {
        let name = vec![b'a' + number; MEMBER];
        assert_eq!(long(&mut world, &["SADD", "s"], &name), "1");
        assert_eq!(long(&mut world, &["SREM", "s"], &name), "1");
    }
    // Key tombstones and expiries of keys with large values: their metadata rows are rewritten.
    for number in 0..12 {
        world.cmd(&format!("HSET h{number} f v"));
        long(&mut world, &["SET", &format!("h{number}")], &vec![b'v'; MEMBER]);
    }
    world.at(300);
    let (stability, mut from) = (known(&world, 200), GcCursor::default());
    let rules = GcRules { stability: &stability, merges: 0, budget: 512 };
    let steps =
        in_steps(&mut world, MEMBER, |txn| crate::clean(txn, &mut from, &rules).unwrap().more);
    assert!(steps > 5, "{steps}");
    let rows_per_string = 1 + MEMBER / flotilla_model::chunks::CHUNK_BYTES;
    assert_eq!(world.rows.len(), 12 * rows_per_string, "only strings are left");
}

#[test]
fn long_names_that_are_gone_elsewhere_are_dropped_in_steps() {
    let mut world = World::new(1, true);
    world.at(100);
    for number in 0..600 {
        world.cmd(&format!("SADD s {number}{}", "m".repeat(8 << 10)));
    }
    let mut from = [keys::HEAD, keys::ELEMENT].map(|kind| keys::of_slots(kind, SlotRange::ALL));
    let steps = in_steps(&mut world, 8 << 10, |txn| {
        let [heads, elements] = from.clone();
        let had = |_, _: Stamp| true;
        let coverage = SurvivorRange { heads, elements, effects: &[], had: &had };
        let left = crate::cover(txn, &coverage, &mut 4096).unwrap();
        let more = left.is_some();
        if let Some(next) = left {
            (from[0].start, from[1].start) = next;
        }
        more
    });
    assert!(steps > 3, "{steps}");
    assert_eq!(world.cmd("EXISTS s"), "0");
}

#[test]
fn keys_with_long_names_that_expire_together_are_deleted_in_steps() {
    const NAME: usize = 40 << 10;
    let mut world = World::new(1, false);
    for number in 0..100 {
        let name = format!("{number}{}", "k".repeat(NAME));
        world.cmd(&format!("RPUSH {name} v"));
        world.cmd(&format!("PEXPIREAT {name} 200"));
    }
    world.at(300);
    let steps = in_steps(&mut world, NAME, |txn| crate::expire_due(txn, 1024).unwrap().more);
    assert!(steps > 5, "{steps}");
    assert!(world.rows.is_empty());
}

#[test]
fn small_keys_that_expire_together_are_deleted_row_by_row_in_one_step() {
    let mut world = World::new(1, false);
    let fields: String = (0..64).map(|field| format!(" field{field} 1")).collect();
    for number in 0..256 {
        world.cmd(&format!("HSET h{number}{fields}"));
        world.cmd(&format!("PEXPIREAT h{number} 200"));
    }
    world.at(300);
    assert_eq!(world.entry(|txn| crate::expire_due(txn, 256).unwrap().deleted).0, 256);
    assert_eq!((world.rows.len(), world.ranges_deleted), (0, 0));
}

#[test]
fn the_size_of_a_copy_counts_the_encoded_key_name() {
    let mut world = World::new(1, false);
    world.cmd(&(0..310).fold("RPUSH {t}l".to_owned(), |line, number| format!("{line} {number}")));
    let name = [&b"{t}"[..], &[0; 65_500]].concat();
    for command in ["COPY", "RENAME"] {
        let reply = long(&mut world, &[command, "{t}l"], &name);
        assert!(reply.starts_with("ERR") && reply.contains("would write more"), "{reply}");
    }
    assert_eq!(world.cmd("LLEN {t}l"), "310");
}

#[test]
fn a_delete_too_large_for_an_entry_deletes_nothing() {
    const NAME: usize = 40 << 10;
    let mut world = World::new(1, false);
    let names: Vec<String> = (0..360).map(|key| format!("{key}{}", "k".repeat(NAME))).collect();
    for name in &names {
        world.cmd(&format!("ZADD {name} 1 a 2 b"));
    }
    let before = world.rows.clone();
    let reply = world.cmd(&format!("DEL {}", names.join(" ")));
    assert!(reply.starts_with("ERR this 'del' would write"), "{reply}");
    assert!(world.rows == before);
    assert_eq!(world.cmd(&format!("DEL {}", names[..180].join(" "))), "180");
    assert_eq!(world.cmd(&format!("DEL {}", names[180..].join(" "))), "180");
    assert!(world.rows.is_empty());
}
