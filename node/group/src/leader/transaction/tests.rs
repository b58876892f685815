//! Tests of transactions with real evaluation: an in-memory leader and the entries it produces.

use super::*;
use crate::leader::Work;
use crate::proposer::EntryOutcome;
use crate::testing::{Solo, command, done, multi, show};
use flotilla_model::{Effect, keys};
use std::time::Duration;

const NOTHING: &str = "*-1";

#[test]
fn a_transaction_has_consecutive_timestamps_and_ships_as_one_entry() {
    let mut solo = Solo::new(true);
    solo.line("SET other 1");
    let lines = ["SET a 1", "INCR a", "HSET h f v", "INCR h", "DEL a", "SET a 3", "GET a"];
    let reply = solo.transact(vec![], &lines);
    let wrong = "-WRONGTYPE Operation against a key holding the wrong kind of value";
    assert_eq!(reply, format!("*7 +OK :2 :1 {wrong} :1 +OK $1 3"));
    let [_, entry] = &solo.log[..] else { panic!("one entry: {:?}", solo.log) };
    let header = &entry.header;
    let between = header.last.hlc.0 - header.first.hlc.0;
    // Six commands may write. The one that failed has used a timestamp too.
    assert_eq!(between, 5, "{header:?}");
    let effects = solo.shipped(entry);
    assert_eq!(effects.len(), 3, "the metadata of a and h, and a field: {effects:?}");

    // Another cluster merges all of it in one entry too.
    let mut other = Solo::new(true);
    let before = other.log.len();
    other.merge(0, &effects);
    assert_eq!(other.log.len(), before + 1);
    assert_eq!(other.line("GET a"), "$1 3");
    assert_eq!(other.line("HGETALL h"), "*2 $1 f $1 v");
}

/// Evaluates one exec, and returns the outcomes at these positions.
fn series(solo: &mut Solo, lines: &[&str], positions: &[usize]) -> Vec<Outcome> {
    let (answer, mut outcomes) = oneshot::channel();
    solo.submit(Work::Exec { commands: lines.iter().map(|line| command(line)).collect(), answer });
    solo.land();
    let outcomes = outcomes.try_recv().unwrap();
    positions.iter().map(|at| outcomes[*at].clone()).collect()
}

#[test]
fn the_transactions_of_an_exec_share_an_entry_and_fail_alone() {
    let mut solo = Solo::new(true);
    let large = format!("SETRANGE big {} x", 64 << 20);
    let lines = [
        ["MULTI", "INCR n", "INCR n", "EXEC"].as_slice(),
        &["GET n"],
        &["MULTI", "INCR n", "LPUSH n x", "EXEC"],
        &["MULTI", "SET m 1", &large, "EXEC"],
        &["INCR n"],
    ];
    let outcomes = series(&mut solo, &lines.concat(), &[0, 4, 5, 9, 13]);
    let mut alone = Solo::new(true);
    let expected = lines.map(|lines| match lines {
        ["MULTI", queued @ .., "EXEC"] => alone.transact(vec![], queued),
        lines => alone.line(lines[0]),
    });
    let shown = outcomes.iter().map(|outcome| match outcome {
        Outcome::Done(reply) => show(reply),
        other => panic!("{other:?}"),
    });
    assert_eq!(Vec::from_iter(shown), expected);
    assert_eq!((solo.log.len(), solo.line("MGET n m")), (1, alone.line("MGET n m")));
}

#[test]
fn nothing_follows_a_transaction_that_an_exec_does_not_apply() {
    let mut solo = Solo::new(false);
    let outcomes = series(&mut solo, &["INCR n", "MULTI", "INCR n", "INCR n"], &[0, 1, 2, 3]);
    assert_eq!(outcomes[0], Outcome::Done(Reply::Int(1)));
    assert_eq!(outcomes[1..], [const { Outcome::NotApplied { leader: None } }; 3]);
    assert_eq!(solo.line("GET n"), "$1 1");
}

#[test]
fn an_entry_that_was_refused_leaves_nothing_of_a_transaction() {
    for synced in [true, false] {
        let mut solo = Solo::new(synced);
        solo.line("SET a 0");
        let mut outcomes = solo.begin(Ask::Transact(multi(vec![], &["SET a 1", "SET b 1"])));
        solo.propose();
        assert_eq!(solo.proposed.len(), 1);
        let seq = solo.proposed[0].0;
        solo.leader.run.complete(seq, EntryOutcome::NotApplied);
        assert_eq!(outcomes.try_recv().unwrap(), [Outcome::NotApplied { leader: None }]);
        solo.restart();
        assert_eq!(solo.line("MGET a b"), "*2 $1 0 $-1");
        let mut outcomes = solo.begin(Ask::Transact(multi(vec![], &["SET a 2"])));
        solo.propose();
        let seq = solo.proposed[0].0;
        solo.leader.run.complete(seq, EntryOutcome::Unknown);
        assert_eq!(outcomes.try_recv().unwrap(), [Outcome::Unknown]);
    }
}

#[test]
fn a_transaction_that_is_too_large_writes_nothing() {
    for synced in [true, false] {
        let mut solo = Solo::new(synced);
        let big = "x".repeat(9 << 20);
        solo.line(&format!("SET a {big}"));
        solo.line(&format!("SET b {big}"));
        solo.line(&format!("SET c {big}"));
        let entries = solo.log.len();
        let copies = ["SET first 1", "COPY a x", "COPY b y", "COPY c z", "GET nokey"];
        let reply = solo.transact(vec![], &copies);
        assert!(reply.starts_with("-ERR not executed: a transaction may write"), "{reply}");
        let gets = vec!["GET a"; 7];
        let reply = solo.transact(vec![], &gets);
        assert!(reply.starts_with("-ERR not executed: the replies"), "{}", &reply[..60]);
        assert_eq!(solo.log.len(), entries, "no entry");
        assert_eq!(solo.line("EXISTS first a b c x y z"), ":3");
        assert_eq!(solo.line("STRLEN a"), format!(":{}", 9 << 20));
        assert_eq!(solo.transact(vec![], &["COPY a x", "COPY b y"]), "*2 :1 :1");
    }
}

/// A single command cannot be split, and refusing a finished transaction would save no time.
#[test]
fn a_transaction_is_refused_for_its_time_only_while_commands_are_left() {
    let mut solo = Solo::new(true);
    assert_eq!(after_work(&mut solo, &[9, 9], &["SET a 1"]), "*1 +OK", "it was the last one");
    let reply = after_work(&mut solo, &[900], &["SET a 1", "SET b 1"]);
    assert_eq!(reply, "*2 +OK +OK", "it was one command");
    let refused = after_work(&mut solo, &[9, 9], &["SET a 2", "SET b 2"]);
    assert!(refused.starts_with("-ERR not executed: this transaction takes"), "{refused}");
}

/// Executes the rest of a transaction whose commands have used these seconds of CPU time.
fn after_work(solo: &mut Solo, seconds: &[u64], lines: &[&str]) -> String {
    let (clock, mut draft) = (solo.clock(), Draft::new());
    for done in 0..=seconds.len() {
        draft.timer.record(cpu_time() + Duration::from_secs(seconds[..done].iter().sum()));
    }
    let transaction = multi(vec![], lines);
    show(&solo.leader.execute_transaction(&solo.rows, clock, &transaction, &mut draft).unwrap())
}

#[test]
fn the_script_limit_raises_that_of_a_transaction_but_does_not_lower_it() {
    for (ms, seconds, is_done) in
        [(1, 4, true), (1, 6, false), (20_000, 19, true), (20_000, 21, false), (0, 3000, true)]
    {
        let mut solo = Solo::new(false);
        solo.leader.scripts.time_limit.set_ms(ms);
        let reply = after_work(&mut solo, &[seconds, seconds], &["SET a 1", "SET b 1"]);
        let end = if is_done { "+OK +OK" } else { "raise lua-time-limit" };
        assert!(reply.ends_with(end), "{ms} ms, {seconds} s: {reply}");
    }
}

#[test]
fn cpu_time_between_the_commands_is_counted() {
    let mut solo = Solo::new(false);
    solo.leader.run.timer = || {
        let until = cpu_time() + Duration::from_millis(300);
        while cpu_time() < until {}
        std::time::Instant::now()
    };
    let reply = after_work(&mut solo, &[4, 4], &["INCR n"; 9]);
    assert!(reply.ends_with("raise lua-time-limit"), "{reply}");
}

#[test]
fn quick_commands_never_reach_the_time_limit() {
    let mut timer = Timer::default();
    (0..40).for_each(|seconds| timer.record(Duration::from_secs(seconds)));
    let limit = flotilla_script::TimeLimit::default();
    assert!(timer.refusal(&limit, 100_000).is_none() && timer.refusal(&limit, 40).is_some());
}

#[test]
fn a_write_to_a_watched_key_aborts_the_transaction() {
    for synced in [true, false] {
        let mut solo = Solo::new(synced);
        for write in [
            "SET k v",
            "SET k v", // the same value again
            "HSET h new 1",
            "HSET h f 2",
            "HDEL h f",
            "EXPIRE h 100",
            "PERSIST h",
            "DEL k",
            "INCR n",
            "INCR n",
            "DEL n h",
            "HSET h f 1",
        ] {
            let watches = solo.watches("k h n");
            assert_eq!(solo.transact(watches.clone(), &["GET k"]).chars().nth(1), Some('1'));
            solo.line(write);
            assert_eq!(solo.transact(watches, &["SET k mine"]), NOTHING, "{synced} {write}");
        }
        // Neither a write without effect nor a write to another key breaks the watch.
        let watches = solo.watches("k h n");
        for line in ["SET other 1", "SETNX h x", "HDEL h nofield", "DEL k", "GET k", "PERSIST h"] {
            solo.line(line);
        }
        assert_eq!(solo.transact(watches, &["SET k mine"]), "*1 +OK", "{synced}");
        assert_eq!(solo.line("GET k"), "$4 mine");
    }
}

#[test]
fn a_write_in_the_open_entry_or_a_new_proposer_breaks_a_watch() {
    let mut solo = Solo::new(true);
    solo.line("SET k 0");
    let watches = solo.watches("k");
    // Two connections' transactions share one entry, and only the first one succeeds.
    let (mut one, mut two) = (
        solo.begin(Ask::Transact(multi(watches.clone(), &["SET k 1"]))),
        solo.begin(Ask::Transact(multi(watches, &["SET k 2"]))),
    );
    let entries = solo.log.len();
    solo.land();
    assert_eq!(solo.log.len(), entries + 1, "one entry for both");
    assert_eq!(show(&done(one.try_recv().unwrap().remove(0))), "*1 +OK");
    assert_eq!(show(&done(two.try_recv().unwrap().remove(0))), NOTHING);

    let watches = solo.watches("k");
    solo.restart();
    assert_eq!(solo.transact(watches, &["SET k 3"]), NOTHING, "a new proposer has no watches");
    let later = solo.watches("k");
    assert_eq!(solo.transact(later, &["SET k 4"]), "*1 +OK");
}

#[test]
fn watch_is_answered_only_after_earlier_writes_are_applied() {
    let mut solo = Solo::new(true);
    solo.submit(Work::Exec { commands: vec![command("SET k 1")], answer: oneshot::channel().0 });
    let mut outcomes = solo.begin(Ask::Watch(vec![Bytes::from_static(b"k")]));
    solo.propose();
    assert!(outcomes.try_recv().is_err(), "the write before it has not taken effect");
    solo.land();
    assert!(matches!(outcomes.try_recv().unwrap()[..], [Outcome::Done(_)]));
}

#[test]
fn a_remote_write_breaks_only_the_watches_of_its_keys() {
    let mut there = Solo::new(true);
    there.wall_ms += 100;
    there.line("SET k theirs");
    there.line("HSET h g 1");
    let effects: Vec<Vec<Effect>> = there.log.iter().map(|entry| there.shipped(entry)).collect();
    let mut here = Solo::new(true);
    here.line("SET k ours");
    here.line("HSET h f 1");
    let (k, h) = (here.watches("k"), here.watches("h"));
    here.merge(0, &effects[0]);
    assert_eq!(here.transact(h.clone(), &["HLEN h"]), "*1 :1");
    assert_eq!(here.transact(k, &["SET k mine"]), NOTHING);
    here.merge(1, &effects[1]);
    assert_eq!(here.transact(h, &["HLEN h"]), NOTHING);
    assert_eq!(here.line("HLEN h"), ":2");
    assert_eq!(here.line("GET k"), "$6 theirs");
}

#[test]
fn expiry_breaks_a_watch_unless_the_key_had_already_expired() {
    for synced in [true, false] {
        let mut solo = Solo::new(synced);
        solo.line("SET k v PXAT 5000");
        let before = solo.watches("k");
        solo.wall_ms = 4999;
        assert_eq!(solo.transact(before.clone(), &["GET k"]), "*1 $1 v");
        solo.wall_ms = 5000;
        assert_eq!(solo.transact(before, &["GET k"]), NOTHING);
        let ended = solo.watches("k");
        assert_eq!(solo.transact(ended, &["SET k new"]), "*1 +OK");
        assert_eq!(solo.line("TTL k"), ":-1");
    }
}

#[test]
fn maintenance_does_not_break_watches_of_other_keys() {
    let mut solo = Solo::new(false);
    solo.line("SET ends v PXAT 2000");
    solo.line("HSET h f v");
    let watches = solo.watches("h nokey");
    solo.wall_ms = 60_000;
    let clock = solo.clock();
    solo.leader.housekeep(&solo.rows, clock).unwrap();
    solo.land();
    let left = solo.rows.keys().filter(|row| row[0] == keys::HEAD).count();
    assert_eq!(left, 1, "the expired key was deleted");
    assert_eq!(solo.transact(watches.clone(), &["HLEN h"]), "*1 :1");
    let long = Duration::from_secs(1201);
    for _ in 0..2 {
        solo.waited += long;
        let clock = solo.clock();
        solo.leader.housekeep(&solo.rows, clock).unwrap();
        solo.land();
    }
    assert_eq!(solo.transact(watches, &["HLEN h"]), NOTHING, "the watch has timed out");
}

#[test]
fn txn_executes_the_branch_that_its_conditions_select() {
    for synced in [true, false] {
        let mut solo = Solo::new(synced);
        solo.line("SET stock m");
        solo.line("HSET h f v");
        for (condition, met) in [
            ("stock EXISTS", true),
            ("nokey EXISTS", false),
            ("h EXISTS", true),
            ("stock NOTEXISTS", false),
            ("nokey NOTEXISTS", true),
            ("stock EQ m", true),
            ("stock EQ M", false),
            ("nokey EQ m", false),
            ("stock NE m", false),
            ("stock NE x", true),
            ("nokey NE x", true),
            ("stock GT lzzz", true),
            ("stock GT m", false),
            ("nokey GT a", false),
            ("stock GE m", true),
            ("stock GE ma", false),
            ("stock LT ma", true),
            ("stock LT m", false),
            ("stock LE m", true),
            ("stock LE l", false),
            ("nokey LE z", false),
            ("stock EQ m IF h EXISTS", true),
            ("stock EQ m IF h NOTEXISTS", false),
        ] {
            let entries = solo.log.len();
            let reply = solo
                .txn(&format!("TXN IF {condition} THEN 3 SET t then 2 GET t ELSE 3 SET t else"));
            let want = if met { "*2 :1 *2 +OK $4 then" } else { "*2 :0 *1 +OK" };
            assert_eq!(reply, want, "{condition}");
            assert_eq!(solo.log.len(), entries + 1, "{condition}");
        }
        let entries = solo.log.len();
        let wrong = "-WRONGTYPE Operation against a key holding the wrong kind of value";
        assert_eq!(solo.txn("TXN IF h EQ v THEN 3 SET t no"), wrong);
        assert_eq!(solo.txn("TXN IF stock EQ no THEN 3 SET t no"), "*2 :0 *0");
        assert_eq!(solo.log.len(), entries, "nothing is executed");
    }
}
