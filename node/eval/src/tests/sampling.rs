//! Random draws from large sets and hashes, and the order of small sets of integers.

use super::world::World;
use crate::{ScanCache, Txn};
use bytes::Bytes;
use flotilla_model::view::{Overlay, RowIter, Rows, View};
use flotilla_protocol::command::Command;
use flotilla_protocol::resp::Reply;
use std::collections::BTreeMap;
use std::io;
use std::ops::{Range, RangeInclusive};

fn caching() -> World {
    let mut world = World::new(1, false);
    world.marks = Some(ScanCache::default());
    world
}

fn add(world: &mut World, command: &str, names: RangeInclusive<u32>, each: fn(u32) -> String) {
    for names in names.collect::<Vec<_>>().chunks(500) {
        let words: Vec<String> = names.iter().copied().map(each).collect();
        world.cmd(&format!("{command} {}", words.join(" ")));
    }
}

/// How often each reply comes.
fn draw(world: &mut World, line: &str, times: usize) -> BTreeMap<String, usize> {
    let mut drawn = BTreeMap::new();
    for _ in 0..times {
        world.chance += 1;
        *drawn.entry(world.cmd(line).trim_matches('"').to_owned()).or_default() += 1;
    }
    drawn
}

fn share(drawn: &BTreeMap<String, usize>, prefix: &str) -> usize {
    drawn.iter().filter(|(name, _)| name.starts_with(prefix)).map(|(_, times)| times).sum()
}

#[test]
fn a_name_without_neighbours_is_drawn_like_any_other() {
    let mut world = caching();
    add(&mut world, "SADD s", 100_000..=102_000, |number| number.to_string());
    add(&mut world, "HSET h", 100_000..=102_000, |number| format!("{number} v"));
    for line in ["SRANDMEMBER s", "HRANDFIELD h"] {
        let drawn = draw(&mut world, line, 300);
        assert!(drawn.values().all(|times| *times <= 4), "{line}: {drawn:?}");
    }
    // Uniform pops take the lone member within 20 tries once in a hundred times.
    assert!(!draw(&mut world, "SPOP s", 20).contains_key("102000"));
}

#[test]
fn draws_are_uniform_whatever_the_names_and_cost_little() {
    let mut world = caching();
    add(&mut world, "SADD s", 1..=1_800, |number| format!("user:{number}"));
    add(&mut world, "SADD s", 1..=200, |number| format!("a{}", "z".repeat(number as usize)));
    let drawn = draw(&mut world, "SRANDMEMBER s", 10_000);
    assert!((900..1_100).contains(&share(&drawn, "a")), "{}", share(&drawn, "a"));
    // The variance of a Poisson distribution is its mean, 5.
    let squares: usize = drawn.values().map(|times| times * times).sum();
    let variance = squares as f64 / 2_000.0 - 25.0;
    assert!((4.3..5.7).contains(&variance), "{variance}");
    let mut read = 0;
    for _ in 0..500 {
        draw(&mut world, "SRANDMEMBER s", 1);
        read += world.rows_read;
    }
    assert!(read < 500 * 100, "a draw reads {} rows", read / 500);
}

#[test]
fn draws_follow_a_set_that_grows_or_is_replaced() {
    let mut world = caching();
    add(&mut world, "SADD s", 1..=2_000, |number| format!("a{number}"));
    draw(&mut world, "SRANDMEMBER s", 1);
    add(&mut world, "SADD s", 1..=2_000, |number| format!("b{number}"));
    assert!((70..130).contains(&share(&draw(&mut world, "SRANDMEMBER s", 200), "b")));
    world.cmd("DEL s");
    add(&mut world, "SADD s", 1..=2_000, |number| format!("c{number}"));
    add(&mut world, "SADD s", 1..=2_000, |number| format!("d{number}"));
    assert!((70..130).contains(&share(&draw(&mut world, "SRANDMEMBER s", 200), "d")));
}

#[test]
fn a_very_large_set_is_indexed_in_bounded_steps() {
    let mut world = caching();
    add(&mut world, "SADD s", 100_000..=140_000, |number| number.to_string());
    let mut read = Vec::new();
    for _ in 0..4 {
        draw(&mut world, "SRANDMEMBER s", 1);
        read.push(world.rows_read);
    }
    assert!(read.iter().all(|rows| *rows < 17_000) && read[3] < 500, "{read:?}");
    assert!(draw(&mut world, "SRANDMEMBER s", 300).values().all(|times| *times <= 3));
}

#[test]
fn a_small_set_of_integers_is_returned_in_numeric_order() {
    let mut world = World::new(1, false);
    world.cmd("SADD s 100 9 -3 10");
    let set =
        |members: &[&str]| Reply::Set(members.iter().map(|m| Reply::bulk(m.to_string())).collect());
    for line in ["SMEMBERS s", "SUNION s s", "SINTER s s", "SDIFF s none"] {
        assert_eq!(world.ship(line).0, set(&["-3", "9", "10", "100"]), "{line}");
    }
    assert_eq!(world.cmd("SSCAN s 0"), r#"["0" ["-3" "9" "10" "100"]]"#);
    world.cmd("SADD s 007");
    assert_eq!(world.ship("SMEMBERS s").0, set(&["-3", "007", "10", "100", "9"]));
}

/// Refuses scans, as a replica's first attempt at a read does.
struct PointReads<'r>(&'r BTreeMap<Bytes, Bytes>);

impl Rows for PointReads<'_> {
    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        Rows::get(self.0, key)
    }

    fn scan<'a>(&'a self, _range: Range<Bytes>, _reverse: bool) -> RowIter<'a> {
        Box::new(std::iter::once(Err(io::Error::from(io::ErrorKind::Interrupted))))
    }
}

#[test]
fn reads_that_are_repeated_on_a_snapshot_finish_the_index() {
    let mut world = caching();
    add(&mut world, "SADD s", 1..=30_000, |number| number.to_string());
    add(&mut world, "HSET h", 1..=30_000, |number| format!("{number} v"));
    for line in ["SRANDMEMBER s", "HRANDFIELD h"] {
        let command = Command::parse(line.split(' ').map(Bytes::from).collect()).unwrap();
        let mut read = Vec::new();
        for _ in 0..202 {
            let (rows, mut overlay) = (PointReads(&world.rows), Overlay::new());
            let txn = Txn::new(View::new(&rows, &mut overlay), world.context(1));
            let marks = world.marks.as_ref().unwrap();
            assert!(crate::command(&mut txn.with_marks(marks), &command).is_err());
            draw(&mut world, line, 1);
            read.push(world.rows_read);
        }
        let mean = read[2..].iter().sum::<usize>() / 200;
        assert!(mean < 100, "{line} reads {mean} rows");
    }
}
