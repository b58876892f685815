//! Cleaning a group by prefix, key range and time range.

use super::world::World;
use crate::{BulkClean, CleanCursor, CleanStep};
use bytes::Bytes;
use flotilla_model::Effect;
use flotilla_topology::slot::{Slot, SlotRange};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

/// The sums over all steps of a clean.
#[derive(Default)]
struct Total {
    matched: u64,
    untimed: u64,
    steps: usize,
    rows_read: usize,
    effects: Vec<Effect>,
}

fn clean_by(world: &mut World, args: &[Bytes]) -> Total {
    let clean = BulkClean::parse(args).unwrap();
    let (mut next, mut total) = (Some(CleanCursor::default()), Total::default());
    while let Some(cursor) = next.filter(|cursor| cursor.slot <= world.slots.last) {
        let command = clean.step_at(&cursor);
        let (reply, effects) = world.entry(|txn| crate::command(txn, &command).unwrap());
        let step = CleanStep::from_reply(&reply).unwrap_or_else(|| panic!("{reply:?}"));
        assert!(step.next.as_ref().is_none_or(|next| *next > cursor), "{step:?}");
        total.matched += step.matched;
        total.untimed += step.untimed;
        total.steps += 1;
        total.rows_read += world.rows_read;
        total.effects.extend(effects);
        next = step.next;
    }
    total
}

fn clean(world: &mut World, line: &str) -> Total {
    clean_by(world, &line.split(' ').map(|word| word.to_owned().into()).collect::<Vec<_>>())
}

fn set_all(world: &mut World, keys: impl IntoIterator<Item = impl std::fmt::Display>) {
    let pairs: String = keys.into_iter().map(|key| format!(" {key} v")).collect();
    assert_eq!(world.cmd(&format!("MSET{pairs}")), "OK");
}

#[test]
fn a_prefix_loses_all_its_rows_and_a_dry_run_none() {
    let mut world = World::new(1, false);
    set_all(&mut world, ["t", "t9", "t;", "s:1"]);
    let neighbours = world.rows.clone();
    set_all(&mut world, (0..3000).map(|number| format!("t:{number}")));
    for line in ["SET t: v EX 100", "HSET t:h f v", "RPUSH t:l a", "ZADD t:z 1 m", "XADD t:x * f v"]
    {
        world.cmd(line);
    }
    let before = world.rows.clone();
    assert_eq!(clean(&mut world, "PREFIX t: DRYRUN").matched, 3005);
    assert_eq!(world.rows, before);
    let total = clean(&mut world, "PREFIX t:");
    assert_eq!((total.matched, total.steps), (3005, 3));
    assert_eq!(world.rows, neighbours);
}

#[test]
fn a_time_in_the_key_is_compared_as_a_time_and_other_keys_are_kept() {
    let mut world = World::new(1, false);
    let inside = ["m:a:1700000000", "m:b:1700000059999:x", "m:c:2023-11-14T23:13:30+01:00:x"];
    let outside = ["m:a:1699999999", "m:b:1700000060000", "m:c:2023-11-14", "n:a:1700000000"];
    let untimed = ["m:1700000000", "m:a:42", "m:a:latest"];
    set_all(&mut world, inside.iter().chain(&outside).chain(&untimed));
    let total = clean(&mut world, "PREFIX m: TIME 1700000000 2023-11-14T22:14:20Z FIELD 2");
    assert_eq!((total.matched, total.untimed), (3, 3));
    assert_eq!(world.cmd(&format!("EXISTS {}", inside.join(" "))), "0");
    assert_eq!(world.cmd("DBSIZE"), "7");
}

#[test]
fn write_times_select_keys_only_where_they_exist_and_the_deletes_reach_the_peer() {
    const AT: u64 = 1_700_000_000_000;
    let (mut east, mut west) = (World::new(1, true), World::new(2, true));
    set_all(east.at(AT), ["k:old", "other"]);
    east.cmd("HSET k:renewed f v");
    east.at(AT + 1000).cmd("HSET k:renewed g v");
    west.take(&east.state());
    let total = clean(&mut east, "PREFIX k: WRITTEN -inf 1700000001");
    west.take(&total.effects);
    assert_eq!(total.matched, 1);
    assert_eq!([west.cmd("EXISTS k:old"), west.cmd("DBSIZE")], ["0", "2"]);
    assert_eq!(clean(&mut east, "PREFIX k:").matched, 1, "a deleted key is not counted again");
    let refusal = World::new(1, false).cmd("FLUSHDB CLEAN ALLKEYS WRITTEN 0 +inf CURSOR 0");
    assert!(refusal.contains("needs a synced namespace"), "{refusal}");
}

#[test]
fn the_walk_seeks_past_other_keys() {
    let mut world = World::new(1, false);
    for tag in ["a", "b", "c"] {
        for prefix in ["before", "target", "under"] {
            let count = if prefix == "target" { 10 } else { 1000 };
            set_all(&mut world, (0..count).map(|number| format!("{prefix}{{{tag}}}{number}")));
        }
    }
    let one_slot = clean(&mut world, "PREFIX target{a}");
    assert!(one_slot.matched == 10 && one_slot.rows_read < 30, "{}", one_slot.rows_read);
    let all_slots = clean(&mut world, "PREFIX target");
    assert!(all_slots.matched == 20 && all_slots.rows_read < 100, "{}", all_slots.rows_read);
}

#[test]
fn a_step_that_deletes_collections_ends_at_about_a_mebibyte() {
    let mut world = World::new(1, false);
    let members: String = (0..60).map(|member| format!(" {member:0500}")).collect();
    for number in 0..100 {
        world.cmd(&format!("SADD s:{}{members}", 1_700_000_000 + number));
        world.cmd(&format!("SET s:untimed{number} v"));
    }
    let total = clean(&mut world, "PREFIX s: TIME -inf +inf");
    assert_eq!((total.matched, total.untimed, world.rows.len()), (100, 100, 100));
    assert!(total.steps >= 3, "{} steps", total.steps);
}

#[test]
fn a_read_never_deletes() {
    let mut world = World::new(1, false);
    world.cmd("SET k v");
    assert!(world.cmd("FLOTILLA CLEAN ALLKEYS CURSOR 0").contains("cannot be executed"));
    assert_eq!(world.cmd("DBSIZE"), "1");
}

fn name(lengths: std::ops::Range<usize>) -> impl Strategy<Value = Vec<u8>> {
    prop::collection::vec(prop::sample::select(vec![0, 1, b'a', b'{', b'}', 0xFE, 0xFF]), lengths)
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn exactly_the_keys_in_the_range_are_deleted(
        names in prop::collection::btree_set(name(0..5), 0..60),
        prefix in name(0..3),
        bounds in (name(0..2), name(0..3)).prop_filter("a range", |(a, b)| b.is_empty() || a < b),
        slots in (0..8000u16, 8000..16_384u16),
    ) {
        let mut world = World::new(1, false);
        world.slots = SlotRange { first: Slot(slots.0), last: Slot(slots.1) };
        // The tagged names share a slot, so that the walk seeks within it.
        let tagged = names.iter().map(|name| [&name[..], b"{k}"].concat());
        let all: std::collections::BTreeSet<_> = names.iter().cloned().chain(tagged).collect();
        let all: Vec<_> = all.into_iter().filter(|it| world.slots.contains(Slot::of(it))).collect();
        all.iter().for_each(|name| drop(world.run(&[b"SET", name, b"v"])));
        let (from, to) = bounds;
        let mut args = if prefix.is_empty() { vec![Bytes::from("ALLKEYS")] } else { Vec::new() };
        for (option, value) in [("PREFIX", &prefix), ("FROM", &from), ("TO", &to)] {
            if !value.is_empty() {
                args.extend([Bytes::from(option), value.clone().into()]);
            }
        }
        let is_selected = |name: &[u8]| {
            let rest = name.strip_prefix(&prefix[..]);
            rest.is_some_and(|rest| *rest >= from[..] && (to.is_empty() || *rest < to[..]))
        };
        let kept = all.iter().filter(|name| !is_selected(name));
        let mut kept: Vec<_> = kept.map(|it| flotilla_model::keys::head(Slot::of(it), it)).collect();
        kept.sort();
        prop_assert_eq!(clean_by(&mut world, &args).matched as usize, all.len() - kept.len());
        prop_assert_eq!(world.rows.keys().cloned().collect::<Vec<_>>(), kept);
    }
}
