//! Flushing, counting and scanning a whole group.

use super::world::{World, elements};
use crate::{FLUSH_STEP_KEYS, FlushStep, KeyTally, ScanCache, count_keys};
use bytes::Bytes;
use flotilla_model::{Effect, keys};
use flotilla_protocol::resp::Reply;
use flotilla_topology::policy::{FormatLevel, Policy};
use std::collections::BTreeSet;

const KINDS: [&str; 5] = ["SET s v EX 100", "HSET h f v", "RPUSH l a b", "SADD t m", "ZADD z 1 m"];

fn fill(world: &mut World, prefix: &str, keys: usize) {
    let pairs: String = (0..keys).map(|key| format!(" {prefix}{key} v")).collect();
    assert_eq!(world.cmd(&format!("MSET{pairs}")), "OK");
}

/// The effects of each step.
fn flush(world: &mut World) -> Vec<Vec<Effect>> {
    let (mut next, mut shipped) = (Some(FlushStep::default()), Vec::new());
    while let Some(step) = next {
        let (reply, effects) = world.entry(|txn| crate::command(txn, &step.command()).unwrap());
        next = FlushStep::after(reply).unwrap();
        shipped.push(effects);
    }
    shipped
}

#[test]
fn an_unsynced_group_is_emptied_in_one_step_and_keeps_its_other_rows() {
    for (more, ranges) in [(1, 0), (3000, 1)] {
        let mut world = World::new(1, false);
        let other = (keys::single(keys::HISTORY), Bytes::new());
        world.rows.extend([other.clone()]);
        KINDS.iter().for_each(|line| drop(world.cmd(line)));
        fill(&mut world, "k", more);
        assert_eq!(flush(&mut world).len(), 1);
        assert_eq!(world.ranges_deleted, ranges);
        assert_eq!(world.rows.into_iter().collect::<Vec<_>>(), [other]);
    }
}

#[test]
fn a_synced_flush_reaches_the_peer_but_spares_keys_that_were_on_their_way() {
    let (mut east, mut west) = (World::new(1, true), World::new(2, true));
    KINDS.iter().for_each(|line| drop(east.cmd(line)));
    fill(&mut east, "k", 2 * FLUSH_STEP_KEYS);
    west.take(&east.state());
    let (_, on_its_way) = west.ship("SET late v");
    let steps = flush(east.at(10));
    let stamps: BTreeSet<_> = steps.iter().map(|step| step[0].max_stamp()).collect();
    assert_eq!((steps.len(), stamps.len()), (3, 3), "each step has its own timestamp");
    assert_eq!(east.cmd("DBSIZE"), "0");
    steps.iter().for_each(|effects| drop(west.take(effects)));
    east.take(&on_its_way);
    assert_eq!([east.cmd("KEYS *"), west.cmd("KEYS *")], ["[\"late\"]"; 2]);
    assert_eq!(flush(&mut east).concat().len(), 1, "deleted keys are not deleted again");
}

#[test]
fn a_group_refuses_the_form_of_flushdb_that_clients_send() {
    let mut world = World::new(1, false);
    world.cmd("SET k v");
    assert!(world.cmd("FLUSHDB").contains("syntax error"));
    assert_eq!(world.cmd("DBSIZE"), "1");
}

#[test]
fn keys_and_expiries_are_counted_exactly_in_one_large_slot() {
    let mut world = World::new(1, true);
    fill(&mut world, "{t}", 5000);
    for line in ["PEXPIREAT {t}1 1000", "PEXPIREAT {t}999 3000", "PEXPIREAT {t}2 50", "DEL {t}3"] {
        world.cmd(line);
    }
    let (mut total, mut next) = (KeyTally::default(), Some(Bytes::new()));
    while let Some(from) = next {
        let ((tally, after), _) = world.at(100).entry(|txn| count_keys(txn, from).unwrap());
        total.add(tally);
        next = after;
    }
    assert_eq!((total.keys, total.expires, total.mean_expiry_ms()), (4998, 2, 2000));
    assert_eq!(total.earliest_expiry_ms, Some(1000));
}

fn page_of(reply: Reply) -> (String, Vec<String>) {
    let Reply::Array(page) = reply else { panic!("{reply:?}") };
    let [Reply::Bulk(cursor), keys] = &page[..] else { panic!("{page:?}") };
    (String::from_utf8_lossy(cursor).into_owned(), elements(keys))
}

/// All keys that a scan returns. `between` gets each page.
fn scan(world: &mut World, mut between: impl FnMut(&mut World, &[String])) -> Vec<String> {
    let (mut cursor, mut all) = ("0".to_owned(), Vec::new());
    for _ in 0..10_000 {
        let (next, keys) = page_of(world.ship(&format!("SCAN {cursor} COUNT 10")).0);
        between(world, &keys);
        all.extend(keys);
        if next == "0" {
            return all;
        }
        cursor = next;
    }
    panic!("the scan does not end");
}

#[test]
fn a_step_in_a_large_slot_costs_about_its_count() {
    let mut world = World::new(1, false);
    world.marks = Some(ScanCache::default());
    fill(&mut world, "{t}", 3000);
    fill(&mut world, "k", 100);
    let all = scan(&mut world, |world, _| assert!(world.rows_read < 50, "{}", world.rows_read));
    assert_eq!((all.len(), all.iter().collect::<BTreeSet<_>>().len()), (3100, 3100));
}

#[test]
fn a_scan_on_other_nodes_misses_no_key_even_if_the_key_of_its_cursor_is_deleted() {
    let mut world = World::new(1, false);
    fill(&mut world, "{t}", 300);
    assert_eq!(scan(&mut world, |_, _| {}).len(), 300, "each key once");
    let mut sorted: Vec<String> = (0..300).map(|key| format!("{{t}}{key}")).collect();
    sorted.sort();
    let mut deleted = None;
    let all = scan(&mut world, |world, page| {
        let next = deleted.get_or_insert_with(|| sorted.remove(page.len()));
        world.cmd(&format!("DEL {next}"));
    });
    assert_eq!(all.into_iter().collect::<BTreeSet<_>>(), sorted.into_iter().collect());
}

#[test]
fn a_scan_that_began_below_level_2_continues_with_its_kind_of_cursor() {
    let mut world = World::new(1, false);
    fill(&mut world, "{t}", 1500);
    let mut policy = Policy::UNRESTRICTED;
    policy.level = FormatLevel::ONE;
    let context = world.context(1);
    let mut overlay = flotilla_model::view::Overlay::new();
    let view = flotilla_model::view::View::new(&world.rows, &mut overlay);
    let mut txn = crate::Txn::new(view, context).with_policy(&policy);
    let start = flotilla_protocol::command::Command::parse(vec!["SCAN".into(), "0".into()]);
    let (cursor, first) = page_of(crate::command(&mut txn, &start.unwrap()).unwrap());
    assert!(crate::ScanCursor::from_integer(cursor.parse().unwrap()).is_some());
    let (_, rest) = page_of(world.ship(&format!("SCAN {cursor}")).0);
    assert_eq!(first.iter().chain(&rest).collect::<BTreeSet<_>>().len(), 1500);
}
