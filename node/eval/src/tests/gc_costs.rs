//! Pins what the garbage collector reads and writes for each key that it removes.

use super::merge_cases::known;
use super::world::World;
use crate::{GcCursor, GcRules, Txn};
use bytes::Bytes;
use flotilla_model::view::{Overlay, RowIter, Rows, View};
use flotilla_model::{Type, keys};
use flotilla_topology::slot::Slot;
use flotilla_topology::stamp::Hlc;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

const KEYS: usize = 200;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Cost {
    /// Rows of the garbage and expiry indexes that were read.
    visits: usize,
    lookups: usize,
    /// Iterators over metadata and elements.
    iterators: usize,
    writes: usize,
}

struct Counter<'r> {
    rows: &'r BTreeMap<Bytes, Bytes>,
    cost: &'r Cell<Cost>,
}

impl Rows for Counter<'_> {
    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        let of_key = matches!(key[0], keys::HEAD..=keys::GARBAGE);
        self.cost.update(|cost| Cost { lookups: cost.lookups + usize::from(of_key), ..cost });
        Rows::get(self.rows, key)
    }

    fn scan<'a>(&'a self, range: Range<Bytes>, reverse: bool) -> RowIter<'a> {
        let of_key = usize::from(matches!(range.start[0], keys::HEAD | keys::ELEMENT));
        let of_index = usize::from(matches!(range.start[0], keys::EXPIRY | keys::GARBAGE));
        self.cost.update(|cost| Cost { iterators: cost.iterators + of_key, ..cost });
        Box::new(Rows::scan(self.rows, range, reverse).inspect(move |_| {
            self.cost.update(|cost| Cost { visits: cost.visits + of_index, ..cost });
        }))
    }
}

/// Collects all garbage, in several passes that share no cache.
fn collect(world: &mut World) -> Cost {
    collect_after(world, None)
}

fn collect_after(world: &mut World, kept_until: Option<Hlc>) -> Cost {
    let (stability, cost) = (known(world, 1000), Cell::new(Cost::default()));
    let rules = GcRules { stability: &stability, merges: 0, budget: 4 * KEYS };
    for _ in 0..3 {
        let mut overlay = Overlay::new();
        overlay.begin(1);
        let rows = Counter { rows: &world.rows, cost: &cost };
        let mut txn = Txn::new(View::new(&rows, &mut overlay), world.context(1000));
        let mut from = GcCursor::default();
        from.keep_until(kept_until);
        crate::clean(&mut txn, &mut from, &rules).unwrap();
        let batch = overlay.finish();
        cost.update(|cost| Cost { writes: cost.writes + batch.rows.len(), ..cost });
        batch.apply_to(&mut world.rows);
    }
    cost.get()
}

/// A group after these commands for each of the keys, which share a slot.
fn after(lines: &[&str]) -> World {
    let mut world = World::new(1, true);
    for key in 0..KEYS {
        for line in lines {
            world.cmd(&line.replace("KEY", &format!("{{a}}{key:03}")));
        }
    }
    world
}

fn flush(world: &mut World) {
    let step = crate::FlushStep::default().command();
    world.entry(|txn| crate::command(txn, &step).unwrap());
}

#[test]
fn a_deleted_or_expired_key_takes_one_visit_one_lookup_and_one_iterator() {
    for (lines, rows) in [
        (&["SET KEY v", "DEL KEY"][..], 2),
        (&["SET KEY v PX 500"], 2),
        (&["SADD KEY a b", "DEL KEY"], 4),
        (&["SADD KEY a b", "PEXPIRE KEY 500"], 4),
    ] {
        let mut world = after(lines);
        let cost = Cost { visits: KEYS, lookups: KEYS, iterators: KEYS, writes: rows * KEYS };
        assert_eq!(collect(&mut world), cost, "{lines:?}");
        assert!(world.rows.is_empty(), "{lines:?}");
    }
}

#[test]
fn kept_garbage_is_not_read_but_the_notes_before_it_are() {
    for lines in [&["SET KEY v", "DEL KEY"][..], &["SET KEY v PX 500"]] {
        let mut world = after(lines);
        let rows = world.rows.clone();
        let note = keys::garbage(Hlc::ZERO, Slot(0), b"k", Some((Type::String, &b""[..])));
        world.rows.insert(note, Bytes::new());
        assert_eq!(collect_after(&mut world, Some(Hlc::from_ms(900))).visits, 1, "{lines:?}");
        assert_eq!(world.rows, rows);
    }
}

#[test]
fn strings_that_one_command_deleted_share_two_iterators() {
    let mut world = after(&["SET KEY v"]);
    flush(&mut world);
    let cost = Cost { visits: KEYS, lookups: 0, iterators: 2, writes: 2 * KEYS };
    assert_eq!(collect(&mut world), cost);
    assert!(world.rows.is_empty());
}

#[test]
fn reading_ahead_finds_the_collections_under_strings_and_spares_live_keys() {
    let mut world = after(&["SET KEY v"]);
    for key in ["{a}000", "{a}100", "{a}199"] {
        world.cmd(&format!("DEL {key}"));
        world.cmd(&format!("SADD {key} a b"));
        world.cmd(&format!("SET {key} v"));
    }
    // Only the flush is left to lead the collector to those members.
    world.rows.retain(|row, _| row[0] != keys::GARBAGE);
    flush(&mut world);
    world.cmd("SADD {a}050 new");
    world.cmd("SADD {a}150x new");
    world.cmd("SET {a}151 new");
    collect(&mut world);
    let count = |kind| world.rows.range(keys::of_kind(kind)).count();
    assert_eq!([keys::HEAD, keys::ELEMENT, keys::GARBAGE].map(count), [3, 2, 0]);
    let left = ["SMEMBERS {a}050", "SMEMBERS {a}150x", "GET {a}151"].map(|line| world.cmd(line));
    assert!(left.iter().all(|reply| reply.contains("new")), "{left:?}");
}
