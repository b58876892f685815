mod remote_writes;
mod sorted_stores;
mod uploads;

use super::{ABANDONED_AFTER, SCRIPT_GRACE_MAX, SNAPSHOT_WAIT, SWEEP_INTERVAL};
use crate::leader::Work;
use crate::messages::exec::Outcome;
use crate::messages::script::seal_unrestricted;
use crate::messages::transaction::{Ask, Transaction};
use crate::sync::incarnation::IncarnationState;
use crate::sync::live_set::LiveSet;
use crate::testing::{Solo, command, done, multi, remote_batch, show};
use flotilla_eval::search::{Call, Request};
use flotilla_model::{Effect, keys};
use flotilla_topology::ids::ClusterId;
use flotilla_topology::policy::{DiskRoom, FormatLevel};
use tokio::sync::oneshot;

const LIST: &[&str] = &["RPUSH a # x"];
const SETS: &[&str] = &["SADD a # a#", "SADD b # b#"];
const SCORES: &[&str] = &["ZADD a # m#", "ZINCRBY a 0.5 m#", "ZADD b 1 m# 1 n#"];
const PLACES: &[&str] = &["GEOADD a # 1 m#"];
const STREAM: &[&str] = &["XADD a #-1 f #", "XGROUP CREATE a g 0"];

/// The commands that fill the keys, and a large command on them.
const CASES: &[(&[&str], &str)] = &[
    (LIST, "LTRIM a 5 -7"),
    (LIST, "LTRIM a 4 -1"),
    (LIST, "LREM a -7 x"),
    (LIST, "RENAME a d"),
    (SETS, "SUNIONSTORE a a b missing"),
    (SETS, "SINTERSTORE d a b"),
    (SETS, "SDIFFSTORE d a b"),
    (SETS, "SDIFFSTORE d a a a a"),
    (SETS, "ZUNIONSTORE a 2 a b"),
    (SCORES, "ZREMRANGEBYSCORE a -inf +inf"),
    (SCORES, "ZREMRANGEBYRANK a 1 -2"),
    (SCORES, "ZREMRANGEBYLEX b [m5 (n5"),
    (SCORES, "ZINTERSTORE d 2 a b WEIGHTS 2 3 AGGREGATE MAX"),
    (SCORES, "ZRANGESTORE d a 1 7 REV"),
    (SCORES, "ZRANGESTORE a a +inf 0 BYSCORE REV LIMIT 2 6"),
    (SCORES, "RENAME a b"),
    (&["HSET a f# # g# #", "HPEXPIREAT a 9000# FIELDS 1 f#"], "COPY a d REPLACE"),
    (STREAM, "XTRIM a MINID 8"),
    (STREAM, "XADD a MAXLEN 2 99-1 f v"),
    (STREAM, "XADD a MAXLEN 0 99-1 f v"),
    (STREAM, "RENAME a d"),
    (LIST, "SORT a ALPHA LIMIT 2 9 STORE a"),
    (PLACES, "GEOSEARCHSTORE d a FROMMEMBER m1 BYRADIUS 800 km"),
    (PLACES, "GEORADIUS a 5 1 900 km COUNT 7 STOREDIST a"),
];

fn filled(synced: bool, lines: &[&str]) -> Solo {
    let mut solo = Solo::new(synced);
    for number in 1..=10 {
        for line in lines {
            solo.line(&line.replace('#', &number.to_string()));
        }
    }
    solo.line("PEXPIREAT a 500000");
    solo.line("SET d old PXAT 600000");
    solo
}

/// The replies to all reads; `None` for one that has to wait.
fn contents(solo: &mut Solo) -> Vec<Option<String>> {
    let reads = "PEXPIRETIME @,GET @,LRANGE @ 0 -1,LLEN @,SMEMBERS @,SCARD @,ZCARD @,\
        ZRANGE @ 0 -1 WITHSCORES,HGETALL @,HPEXPIRETIME @ FIELDS 2 f7 g7,XRANGE @ - +,XLEN @,\
        XPENDING @ g";
    let reads = ["a", "b", "d"].map(|key| reads.replace('@', key)).join(",");
    reads.split(',').map(|line| solo.attempt(line)).collect()
}

/// The effects of each entry that has any.
fn shipped(solo: &Solo) -> Vec<Vec<Effect>> {
    solo.log.iter().map(|entry| solo.shipped(entry)).filter(|it| !it.is_empty()).collect()
}

/// Another cluster, which has got everything that `home` has written so far.
fn peer_of(home: &Solo) -> Solo {
    let mut peer = Solo::new(true);
    peer.merge(0, &shipped(home).concat());
    peer
}

fn has_pieces(solo: &Solo) -> bool {
    solo.rows.keys().any(|row| matches!(row[0], keys::PIECE | keys::INSTALL))
}

/// Sends a command until it is committed.
fn commit(solo: &mut Solo, line: &str) -> String {
    let reply = (0..100).find_map(|_| {
        solo.step();
        solo.attempt(line)
    });
    reply.expect(line)
}

#[test]
fn clients_and_a_region_that_takes_over_after_any_step_see_the_old_value_or_the_new_one() {
    for synced in [false, true] {
        for (lines, line) in CASES {
            let (whole, solo) = (&mut filled(synced, lines), &mut filled(synced, lines));
            let (old, expected, new) = (contents(solo), whole.line(line), contents(whole));
            assert_eq!(solo.attempt(line), None, "{line} is large");
            let mut reply = None;
            for _ in 0..40 {
                let wanted = if reply.is_some() { &new } else { &old };
                for (found, wanted) in contents(solo).iter().zip(wanted) {
                    assert!(found == wanted || (found.is_none() && reply.is_some()), "{line}");
                }
                assert_eq!(solo.line("SET other v"), "+OK");
                if synced {
                    let peer = &mut peer_of(solo);
                    peer.finish_steps();
                    assert_eq!(contents(peer), *wanted, "{line}");
                }
                if reply.is_some() && !has_pieces(solo) {
                    break;
                }
                solo.step();
                reply = reply.or_else(|| solo.attempt(line));
            }
            assert_eq!((reply, contents(solo)), (Some(expected), new), "{line}");
            assert!(!has_pieces(solo), "{line}");
        }
    }
}

#[test]
fn pieces_that_are_staged_ahead_share_an_entry() {
    for (lines, line) in CASES {
        let (whole, solo) = (&mut filled(true, lines), &mut filled(true, lines));
        solo.finish_steps();
        assert_eq!(solo.attempt(line), None, "{line} is large");
        let entries = solo.log.len();
        while solo.stage_ahead() {}
        solo.step();
        assert!(solo.log.len() <= entries + 1, "{line}");
        assert_eq!(solo.attempt(line), Some(whole.line(line)), "{line}");
        let peer = &mut peer_of(solo);
        peer.finish_steps();
        assert_eq!(contents(peer), contents(whole), "{line}");
    }
}

#[test]
fn a_piece_that_was_staged_ahead_is_shipped_although_its_plan_is_dropped() {
    let solo = &mut filled(true, SCORES);
    solo.finish_steps();
    assert_eq!(solo.attempt("RENAME a d"), None);
    let entries = shipped(solo).len();
    assert!(solo.stage_ahead());
    solo.wall_ms = 500_001; // the source has expired
    solo.step();
    assert_eq!(shipped(solo).len(), entries + 1);
    assert!(!has_pieces(solo));
}

#[test]
fn a_command_takes_effect_once_whichever_step_its_leader_fails_after() {
    for synced in [false, true] {
        for (lines, line) in CASES {
            let whole = &mut filled(synced, lines);
            let expected = (whole.line(line), contents(whole));
            for steps in 1..40 {
                let (solo, mut reply) = (&mut filled(synced, lines), None);
                for _ in 0..steps {
                    solo.step();
                    reply = reply.or_else(|| solo.attempt(line));
                }
                let had_finished = reply.is_some() && !has_pieces(solo);
                solo.restart();
                let reply = reply.unwrap_or_else(|| commit(solo, line));
                solo.finish_steps();
                assert_eq!((reply, contents(solo)), expected, "{line}, step {steps}");
                if had_finished {
                    break;
                }
            }
        }
    }
}

#[test]
fn a_long_stream_is_trimmed_in_small_entries() {
    let solo = &mut Solo::new(true);
    for number in 1..=100 {
        solo.line(&format!("XADD s {number}-1 f v"));
    }
    commit(solo, "XADD s MAXLEN 3 101-1 f v");
    solo.finish_steps();
    assert_eq!(solo.line("XLEN s"), ":3");
    assert!(solo.line("XRANGE s - + COUNT 1").contains("99-1"));
    assert!(solo.log.iter().all(|entry| entry.ops.len() <= 16));
}

#[test]
fn pipelines_transactions_and_scripts_wait_without_any_effect() {
    let solo = &mut filled(false, LIST);
    solo.attempt("LTRIM a 0 0");
    for is_committed in [false, true] {
        if is_committed {
            commit(solo, "LTRIM a 0 0");
        }
        let script = command("EVAL redis.call('incr','n');redis.pcall('lpop','a') 0");
        for first in [command("LPOP a"), seal_unrestricted(script)] {
            let (answer, mut outcomes) = oneshot::channel();
            solo.submit(Work::Exec { commands: vec![first, command("INCR n")], answer });
            solo.land();
            let expected = [Outcome::postponed(), Outcome::NotApplied { leader: None }];
            assert_eq!(outcomes.try_recv().unwrap(), expected);
        }
        let mut outcomes = solo.begin(Ask::Transact(multi(Vec::new(), &["INCR n", "LPOP a"])));
        solo.land();
        assert_eq!(outcomes.try_recv().unwrap(), [Outcome::postponed()]);
        assert_eq!(solo.line("EXISTS n"), ":0");
        assert!(solo.leader.sandbox.is_some(), "the next attempt needs no new Lua state");
    }
}

#[test]
fn a_condition_waits_for_a_locked_key() {
    let solo = &mut filled(false, SCORES);
    commit(solo, "ZREMRANGEBYSCORE a -inf +inf");
    let transaction = Transaction::parse(&command("TXN IF a EXISTS THEN 2 INCR n").args).unwrap();
    let mut outcomes = solo.begin(Ask::Transact(transaction));
    solo.land();
    assert_eq!(outcomes.try_recv().unwrap(), [Outcome::postponed()]);
}

#[test]
fn what_cannot_proceed_in_steps_is_refused_and_names_the_limit() {
    let (solo, target) = (&mut Solo::new(true), "t".repeat(60_000));
    solo.line(&format!("RPUSH a{}", " x".repeat(400)));
    let (rename, before) = (format!("RENAME a {target}"), solo.rows.clone());
    solo.leader.policy.shipped_level = FormatLevel::THREE;
    assert!(solo.attempt(&rename).unwrap().contains("20971520 bytes"));
    solo.leader.policy.shipped_level = FormatLevel::FOUR;
    assert!(solo.transact(Vec::new(), &[rename.as_str()]).contains("20971520 bytes"));
    assert_eq!(solo.rows, before);
}

#[test]
fn a_key_that_expires_meanwhile_is_gone_as_a_whole() {
    for (synced, is_committed) in [(false, false), (false, true), (true, false), (true, true)] {
        let solo = &mut filled(synced, LIST);
        solo.attempt("COPY a b");
        solo.step();
        if is_committed {
            commit(solo, "COPY a b");
        }
        solo.wall_ms = 500_000;
        solo.leader.housekeep(&solo.rows, solo.clock()).unwrap();
        solo.finish_steps();
        assert_eq!(solo.line("COPY a b"), ":0");
        assert_eq!(solo.line("RPUSH b new"), ":1");
        assert!(!has_pieces(solo));
    }
}

#[test]
fn an_abandoned_command_frees_its_keys_and_its_pieces_in_all_clusters() {
    let home = &mut filled(true, LIST);
    home.attempt("RENAME a b");
    home.step();
    let peer = &mut peer_of(home);
    home.pass(ABANDONED_AFTER);
    home.step();
    assert_eq!(home.line("RPUSH a x"), ":21");
    for _ in 0..3 {
        assert!(has_pieces(peer));
        peer.pass(SWEEP_INTERVAL);
        peer.leader.sweep_pieces(&peer.rows, peer.waited).unwrap();
        peer.land();
    }
    assert!(!has_pieces(home) && !has_pieces(peer));
}

#[test]
fn a_peer_that_lacks_a_piece_merges_nothing_and_asks_for_a_full_sync() {
    let home = &mut filled(true, LIST);
    let (peer, known) = (&mut peer_of(home), shipped(home).len());
    commit(home, "RENAME a b");
    let (answer, mut result) = oneshot::channel();
    let before = peer.rows.clone();
    let batch = remote_batch(1, &shipped(home)[known + 1..].concat());
    peer.submit(Work::Remote { batch, answer });
    peer.land();
    assert!(format!("{:?}", result.try_recv()).contains("needs a full sync"));
    assert_eq!(peer.rows, before);
}

#[test]
fn concurrent_writes_merge_as_with_a_command_of_one_entry() {
    for line in ["ZREMRANGEBYRANK a 0 7", "RENAME b a"] {
        for other in ["ZADD a 7 m5", "ZREM a m9", "DEL a", "SET a v", "ZREMRANGEBYRANK a 3 -1"] {
            let [whole, stepwise] = [false, true].map(|in_steps| {
                let east = &mut filled(true, SCORES);
                let (west, known) = (&mut peer_of(east), shipped(east).len());
                west.wall_ms += 100;
                for (solo, line) in [(&mut *east, line), (&mut *west, other)] {
                    let reply = if in_steps { commit(solo, line) } else { solo.line(line) };
                    assert!(!reply.starts_with('-'), "{reply}");
                }
                west.merge(1, &shipped(east)[known..].concat());
                east.merge(0, &shipped(west).concat());
                east.finish_steps();
                west.finish_steps();
                assert_eq!(contents(east), contents(west), "{line}, {other}");
                contents(east)
            });
            assert_eq!(whole, stepwise, "{line}, {other}");
        }
    }
}

#[test]
fn a_key_that_expires_just_before_its_last_piece_leaves_no_elements() {
    let solo = &mut filled(false, SETS);
    commit(solo, "COPY a c");
    solo.wall_ms = 500_000;
    solo.finish_steps();
    assert_eq!(solo.line("SADD c new"), ":1");
    assert_eq!(solo.line("SMEMBERS c"), "*1 $3 new");
}

/// Stages a piece of `large` in `east`, which then merges a write of `west`.
fn write_during(east: &mut Solo, large: &str, west: &mut Solo, write: &str) {
    assert_eq!(east.attempt(large), None);
    east.step();
    west.wall_ms += 10;
    west.line(write);
    let all = shipped(west);
    east.merge(all.len() as u64 - 1, all.last().unwrap());
}

#[test]
fn a_write_that_arrives_during_staging_is_kept() {
    for (large, key) in [("RENAME a d", "d"), ("ZREMRANGEBYSCORE a 0 9", "a")] {
        let east = &mut filled(true, SCORES);
        let west = &mut peer_of(east);
        write_during(east, large, west, "ZADD a 99 m1");
        commit(east, large);
        east.finish_steps();
        assert_eq!(east.line(&format!("ZSCORE {key} m1")), "$2 99");
        assert!(!has_pieces(east));
    }
}

#[test]
fn steady_additions_elsewhere_starve_no_command() {
    for (large, reply, left) in
        [("RENAME b d", "+OK", ":0"), ("ZREMRANGEBYSCORE b 0 9", ":20", ":4")]
    {
        let east = &mut filled(true, SCORES);
        let west = &mut peer_of(east);
        for number in 0..4 {
            write_during(east, large, west, &format!("ZADD b 99 {number}"));
        }
        assert!(commit(east, large).starts_with(reply), "{large}");
        east.finish_steps();
        assert_eq!(east.line("ZCARD b"), left);
        assert!(!has_pieces(east));
    }
}

#[test]
fn a_disk_that_fills_up_ends_staging() {
    let solo = &mut filled(false, LIST);
    solo.line(&format!("RPUSH a{}", " x".repeat(400)));
    let (rename, before) = (format!("RENAME a {}", "t".repeat(60_000)), solo.rows.clone());
    solo.attempt(&rename);
    solo.step();
    solo.leader.policy.disk = DiskRoom::None;
    assert!(commit(solo, &rename).contains("the disk is nearly full"));
    assert_eq!(solo.rows, before);
}

#[test]
fn a_refused_sync_snapshot_delays_the_next_commit() {
    let solo = &mut filled(true, LIST);
    *solo.leader.large.snapshot_refused.lock() = Some(solo.waited);
    for _ in 0..12 {
        assert_eq!(solo.attempt("RENAME a b"), None);
        solo.step();
    }
    solo.pass(SNAPSHOT_WAIT);
    assert_eq!(solo.attempt("RENAME a b").unwrap(), "+OK");
}

#[test]
fn a_rejoin_waits_for_an_installation() {
    let solo = &mut filled(true, LIST);
    commit(solo, "RENAME a b");
    assert!(solo.leader.may_merge_state(&solo.rows).unwrap());
    let owed = [(ClusterId(2), Vec::new())].into();
    let rejoining = IncarnationState { owed, ..IncarnationState::default() };
    solo.rows.insert(keys::single(keys::LIFE), rejoining.encode());
    assert!(!solo.leader.may_merge_state(&solo.rows).unwrap());
    solo.finish_steps();
    assert!(solo.leader.may_merge_state(&solo.rows).unwrap());
}

#[test]
fn a_tombstone_is_not_collected_before_the_change_that_it_beats() {
    let east = &mut filled(true, SETS);
    commit(east, "COPY b c");
    let west = &mut peer_of(east);
    west.finish_steps();
    assert_eq!(west.line("SREM c b9"), ":1");
    east.merge(0, &shipped(west).concat());
    // Without live peers, every tombstone is stable.
    east.rows.insert(keys::single(keys::LIVE), LiveSet::default().encode());
    east.wall_ms += 100;
    east.leader.housekeep(&east.rows, east.clock()).unwrap();
    east.finish_steps();
    assert_eq!(east.line("SISMEMBER c b9"), ":0");
}

#[test]
fn a_change_that_loses_in_another_cluster_is_a_conflict() {
    let east = &mut filled(true, SCORES);
    let (west, known) = (&mut peer_of(east), shipped(east).len());
    west.wall_ms += 100;
    west.line("ZADD a 7 m5");
    commit(east, "ZREMRANGEBYRANK a 0 7");
    west.merge(1, &shipped(east)[known..].concat());
    let conflicts = |solo: &Solo| solo.rows.keys().filter(|row| row[0] == keys::LOSER).count();
    let before = conflicts(west);
    west.leader.run.home.cluster = ClusterId(3);
    west.finish_steps();
    assert_eq!(conflicts(west), before + 1);
}

#[test]
fn a_search_waits_for_a_partly_installed_hash_of_its_index() {
    let search = |solo: &mut Solo, index: &str| {
        let query = command(&format!("FT.SEARCH {index} @f9:{{v}} NOCONTENT"));
        let commands = vec![Call::Search(&query, "".into()).command()];
        let (answer, mut outcomes) = oneshot::channel();
        solo.submit(Work::Exec { commands, answer });
        solo.land();
        let outcome = outcomes.try_recv().unwrap().remove(0);
        (!outcome.is_postponed()).then(|| show(&done(outcome)).contains("new:1"))
    };
    for synced in [false, true] {
        let solo = &mut filled(synced, &["HSET a f# v"]);
        for name in ["new", "other"] {
            let create = command(&format!("FT.CREATE {name} PREFIX 1 {name} SCHEMA f9 TAG"));
            let Ok(Request::Create(definition)) = Request::parse(&create) else { panic!("{name}") };
            solo.exec(vec![Call::Create(&definition).command()]);
        }
        commit(solo, "RENAME a new:1");
        assert_eq!((search(solo, "new"), search(solo, "other")), (None, Some(false)));
        solo.finish_steps();
        assert_eq!(search(solo, "new"), Some(true));
    }
}

#[test]
fn a_key_has_one_name_in_every_step_of_a_rename() {
    let hash: &[&str] = &["HSET a f# v", "HPEXPIREAT a 5000 FIELDS 1 f1"];
    for synced in [false, true] {
        for lines in [LIST, SETS, SCORES, STREAM, hash] {
            let (solo, mut name) = (&mut filled(synced, lines), "a");
            solo.line("DEL b d");
            for _ in 0..24 {
                solo.step();
                if name == "a" && solo.attempt("RENAME a b").is_some() {
                    // The only installed field of the hash expires.
                    (name, solo.wall_ms) = ("b", 6000);
                }
                assert_eq!(solo.line("DBSIZE"), ":1");
                assert_eq!(solo.line("RANDOMKEY"), format!("$1 {name}"));
                for line in ["KEYS *", "SCAN 0"] {
                    assert!(solo.line(line).ends_with(&format!("*1 $1 {name}")), "{line}");
                }
            }
            assert!(name == "b" && !has_pieces(solo));
        }
    }
}

#[test]
fn time_in_scripts_delays_abandoning_a_command_up_to_a_limit() {
    let solo = &mut filled(false, LIST);
    solo.attempt("RENAME a b");
    solo.exec(vec![seal_unrestricted(command("EVAL return(1) 0"))]);
    solo.pass(ABANDONED_AFTER);
    solo.step();
    assert!(has_pieces(solo));
    solo.leader.large.add_script_time(SCRIPT_GRACE_MAX * 2);
    for is_kept in [true, false] {
        solo.pass(SCRIPT_GRACE_MAX / 2);
        solo.step();
        assert_eq!(has_pieces(solo), is_kept);
    }
}

#[test]
fn a_step_that_would_hold_too_much_ends_its_command_without_a_change() {
    let solo = &mut filled(false, &[&format!("SADD a #{}", "x".repeat(32 << 10))]);
    let before = contents(solo);
    let line = format!("ZUNIONSTORE d 5000{}", " a".repeat(5000));
    assert_eq!(solo.attempt(&line), None);
    let reply = commit(solo, &line);
    assert!(reply.contains("more than 128 MiB"), "{reply}");
    assert!(contents(solo) == before && !has_pieces(solo));
}
