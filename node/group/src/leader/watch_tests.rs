//! Which writes abort a transaction. The expected results are those of Redis 7.0.

use crate::testing::Solo;

const SETUP: &[&str] = &[
    "SADD set a",
    "SADD other a",
    "ZADD zset 1 a",
    "GEOADD geo 13 38 a",
    "SETBIT bits 7 1",
    "PFADD log a",
    "HSET hash f v",
    "XADD stream 1 f v",
];

/// A write, the watched key, and whether the transaction aborts.
const CASES: &[(&str, &str, bool)] = &[
    ("SADD set a", "set", false),
    ("SADD set a b", "set", true),
    ("SADD new a", "new", true),
    ("SMOVE other set a", "set", false),
    ("SMOVE other set a", "other", true),
    ("ZADD zset 1 a", "zset", false),
    ("ZADD zset 2 a", "zset", true),
    ("ZINCRBY zset 0 a", "zset", false),
    ("ZINCRBY zset 1 a", "zset", true),
    ("GEOADD geo 13 38 a", "geo", false),
    ("GEOADD geo 14 38 a", "geo", true),
    ("SETBIT bits 7 1", "bits", false),
    ("SETBIT bits 8 0", "bits", true),
    ("BITFIELD bits SET u8 0 1", "bits", false),
    ("BITFIELD bits INCRBY u8 0 1", "bits", true),
    ("PFADD log a", "log", false),
    ("PFADD log b", "log", true),
    ("HSET hash f v", "hash", true),
    ("XADD stream 2 f v", "stream", true),
    ("XTRIM stream MAXLEN 5", "stream", false),
];

const GROUP_CASES: &[(&str, &str, bool)] = &[
    ("XGROUP CREATE stream g 0", "stream", false),
    ("XGROUP CREATE new g 0 MKSTREAM", "new", true),
];

#[test]
fn a_write_that_changes_nothing_does_not_abort_a_transaction() {
    for (synced, in_transaction) in [(true, true), (true, false), (false, true), (false, false)] {
        for (line, key, aborts) in CASES.iter().chain(GROUP_CASES.iter().filter(|_| !synced)) {
            let mut solo = Solo::new(synced);
            SETUP.iter().for_each(|line| drop(solo.line(line)));
            let watches = solo.watches(key);
            let reply =
                if in_transaction { solo.transact(vec![], &[line]) } else { solo.line(line) };
            assert!(!reply.contains("-ERR"), "{line}: {reply}");
            let aborted = solo.transact(watches, &["GET nokey"]) == "*-1";
            assert_eq!(aborted, *aborts, "{line} on {key}, {synced} {in_transaction}");
        }
    }
}

#[test]
fn a_change_that_a_transaction_takes_back_still_aborts() {
    let mut solo = Solo::new(true);
    solo.line("SADD set a");
    let watches = solo.watches("set");
    solo.transact(vec![], &["SADD set b", "SREM set b", "SADD set a"]);
    assert_eq!(solo.transact(watches, &["GET nokey"]), "*-1");
}

#[test]
fn removing_a_key_that_expired_before_the_watch_does_not_abort() {
    for (watches_first, want) in [(false, "*1 $-1"), (true, "*-1")] {
        let mut solo = Solo::new(false);
        solo.line("SET k v PX 10");
        let early = solo.watches("k");
        solo.wall_ms += 20;
        let watches = if watches_first { early } else { solo.watches("k") };
        let stored = solo.rows.len();
        solo.leader.housekeep(&solo.rows, solo.clock()).unwrap();
        solo.land();
        assert!(solo.rows.len() < stored, "the key was removed");
        assert_eq!(solo.transact(watches, &["GET k"]), want);
    }
}
