//! The `local` expiration policy on a leader.

use crate::messages::transaction::Ask;
use crate::testing::Solo;
use bytes::Bytes;
use flotilla_eval::notify::parse_flags;
use flotilla_model::entry::RowOp;
use flotilla_model::keys;
use flotilla_model::local_expiry::{Horizon, INDEX, is_disposable};
use flotilla_topology::policy::{Expiration, KeyspaceEvents, Policy};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use std::collections::BTreeMap;
use std::time::Duration;

fn local() -> Solo {
    let (mut solo, mut policy) = (Solo::new(false), Policy::UNRESTRICTED);
    policy.options.expiration = Expiration::Local;
    solo.leader.set_policy(policy);
    solo
}

/// Lets time pass, and does one step of maintenance. Returns the operations that it logs.
fn maintain(solo: &mut Solo, ms: u64) -> Vec<RowOp> {
    let from = solo.log.len();
    solo.wall_ms += ms;
    solo.waited += Duration::from_millis(ms);
    solo.leader.housekeep(&solo.rows, solo.clock()).unwrap();
    solo.land();
    ops_since(solo, from)
}

fn ops_since(solo: &Solo, from: usize) -> Vec<RowOp> {
    solo.log[from..].iter().flat_map(|entry| entry.ops.clone()).collect()
}

/// What a compaction does.
fn compact(rows: &mut BTreeMap<Bytes, Bytes>) {
    let horizon_ms = Horizon::read(&*rows).unwrap().ms();
    rows.retain(|row, value| !is_disposable(row, value, horizon_ms));
}

#[test]
fn any_number_of_strings_expire_by_one_row_a_second() {
    let mut solo = local();
    (0..1000).for_each(|key| drop(solo.line(&format!("SET {key} v PX 500"))));
    solo.line("SET later v PX 1100");
    assert_eq!(maintain(&mut solo, 0), []);
    let ops = maintain(&mut solo, 1000);
    assert!(matches!(&ops[..], [RowOp::Put { key, .. }] if key[..] == Horizon::ROW), "{ops:?}");
    assert_eq!([solo.line("DBSIZE"), solo.line("PTTL later")], [":1", ":100"]);
    assert_eq!([250, 750, 1000].map(|ms| maintain(&mut solo, ms).len()), [0, 1, 0]);
    compact(&mut solo.rows);
    assert_eq!(solo.rows.len(), 1, "only the horizon is left");
    solo.restart();
    solo.wall_ms = 0;
    solo.line("SET k v PX 1");
    compact(&mut solo.rows);
    assert_eq!(solo.line("GET k"), "$1 v", "a slow clock puts no new key below the horizon");
}

#[test]
fn collections_are_deleted_through_the_log_and_a_flush_clears_the_index() {
    let mut solo = local();
    for line in ["HSET h f v", "PEXPIRE h 10", "SET s v EX 100"] {
        solo.line(line);
    }
    assert_eq!(maintain(&mut solo, 10).len(), 3, "its metadata, its field and its index row");
    assert_eq!(solo.rows.keys().map(|row| row[0]).collect::<Vec<_>>(), [keys::HEAD, INDEX]);
    solo.line("FLUSHDB FROM ");
    assert!(solo.rows.is_empty());
}

#[test]
fn a_watched_string_that_is_dropped_aborts_the_transaction() {
    let mut solo = local();
    solo.line("SET k v PX 10");
    let before = solo.watches("k");
    maintain(&mut solo, 10);
    let after = solo.watches("k");
    compact(&mut solo.rows);
    assert_eq!(solo.transact(before, &["GET k"]), "*-1");
    assert_eq!(solo.transact(after, &["GET k"]), "*1 $-1");
}

#[test]
fn each_expired_string_is_reported_once_before_it_may_be_dropped() {
    let mut solo = local();
    let flags = parse_flags(b"Ex").unwrap();
    solo.ask(Ask::Events(Some(KeyspaceEvents { flags, database: 0, transfer: None })));
    (0..600).for_each(|key| drop(solo.line(&format!("SET {key} v PX 10"))));
    maintain(&mut solo, 0);
    assert_eq!(solo.leader.maintenance.next_expiry, Some(Duration::from_millis(10)));
    maintain(&mut solo, 10);
    assert!(solo.leader.maintenance.pressing);
    compact(&mut solo.rows);
    // Some of these have been reported, and the others are reported by the write.
    (0..100).for_each(|key| drop(solo.line(&format!("SET {key} again"))));
    (0..3).for_each(|_| drop(maintain(&mut solo, 20)));
    let reported = ops_since(&solo, 0).into_iter().filter_map(|op| match op {
        RowOp::Message(message) => String::from_utf8_lossy(&message.payload).parse().ok(),
        _ => None,
    });
    let mut reported: Vec<u32> = reported.collect();
    reported.sort_unstable();
    assert_eq!(reported, Vec::from_iter(0..600));
}

const COMMANDS: [&str; 24] = [
    "SET _ v",
    "SET _ 1 PX 700",
    "SET _ 2 PX 1500 NX",
    "SET _ 3 KEEPTTL GET",
    "SETRANGE _ 300000 x",
    "INCR _",
    "APPEND _ x",
    "GETEX _ PX 900",
    "GETDEL _",
    "PEXPIRE _ 800",
    "PERSIST _",
    "DEL _",
    "RENAME _ b",
    "COPY _ a REPLACE",
    "HSET _ f v",
    "RPUSH _ x",
    "SUNIONSTORE _ none",
    "STRLEN _",
    "PTTL _",
    "TYPE _",
    "DBSIZE",
    "KEYS *",
    "SCAN 0",
    "FLUSHDB FROM ",
];

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        cases: 128,
        ..ProptestConfig::default()
    })]

    /// The leader compacts at random, and its follower never does.
    #[test]
    fn replies_equal_those_of_the_consistent_policy_and_replicas_stay_equal(
        steps in prop::collection::vec((0..COMMANDS.len(), "[ab]", 0..600u64, any::<bool>()), 1..50),
    ) {
        let (mut solo, mut consistent) = (local(), Solo::new(false));
        for (command, key, ms, compacts) in steps {
            let line = COMMANDS[command].replace('_', &key);
            prop_assert_eq!(solo.line(&line), consistent.line(&line), "{}", line);
            maintain(&mut solo, ms);
            maintain(&mut consistent, ms);
            if compacts {
                compact(&mut solo.rows);
            }
        }
        // Every key with an expiry is in an index, so nothing of it stays.
        maintain(&mut solo, 10_000);
        maintain(&mut consistent, 10_000);
        let mut follower = BTreeMap::new();
        for op in ops_since(&solo, 0) {
            match op {
                RowOp::Put { key, value, .. } => drop(follower.insert(key, value)),
                RowOp::Delete { key } => drop(follower.remove(&key)),
                RowOp::DeleteRange { from, to } => follower.retain(|key, _| *key < from || *key >= to),
                RowOp::Message(_) => {}
            }
        }
        compact(&mut follower);
        compact(&mut solo.rows);
        prop_assert!(follower == solo.rows);
        solo.rows.remove(&Horizon::ROW[..]);
        prop_assert!(solo.rows.keys().eq(consistent.rows.keys()));
    }
}
