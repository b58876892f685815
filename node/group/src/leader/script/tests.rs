use super::libraries::{StoredFunction, StoredLibrary};
use crate::context::GroupContext;
use crate::leader::Work;
use crate::messages::exec::Outcome;
use crate::messages::script::{Caller, seal, seal_unrestricted, without_bodies};
use crate::messages::transaction::{Ask, Transaction};
use crate::testing::{Solo, command, show, words};
use bytes::Bytes;
use flotilla_protocol::acl::User;
use flotilla_protocol::command::Command;
use flotilla_protocol::resp::Reply;
use flotilla_script::{Digest, FunctionInfo, Library, ScriptFlags};
use flotilla_topology::policy::{DiskLevel, DiskRoom};
use flotilla_topology::slot::SlotRange;
use std::sync::Arc;
use tokio::sync::oneshot;

/// The command `before`, one argument with spaces, and the arguments `after`.
fn with_text(before: &str, text: &str, after: &str) -> Command {
    let mut args = words(before);
    args.push(Bytes::from(text.to_owned()));
    args.extend(words(after).into_iter().filter(|word| !word.is_empty()));
    seal_unrestricted(Command::parse(args).unwrap())
}

fn run(solo: &mut Solo, before: &str, text: &str, after: &str) -> String {
    show(&solo.exec(vec![with_text(before, text, after)])[0])
}

fn eval(solo: &mut Solo, body: &str, after: &str) -> String {
    run(solo, "EVAL", body, after)
}

fn outcomes(solo: &mut Solo, commands: Vec<Command>) -> Vec<Outcome> {
    let (answer, mut outcomes) = oneshot::channel();
    solo.submit(Work::Exec { commands, answer });
    solo.land();
    outcomes.try_recv().unwrap()
}

#[test]
fn a_script_is_one_entry_and_reads_its_own_writes() {
    let mut solo = Solo::new(true);
    let body = "for i = 1, 600 do redis.call('incr', KEYS[1]) end
                redis.call('rpush', '{a}list', ARGV[1])
                return {redis.call('get', KEYS[1]), redis.call('blpop', '{a}none', 0)}";
    assert_eq!(eval(&mut solo, body, "1 a x"), "*2 $3 600 $-1");
    let [entry] = &solo.log[..] else { panic!("{} entries", solo.log.len()) };
    assert!(entry.header.first < entry.header.last);
    assert_eq!(solo.line("LPOP {a}list"), "$1 x");
    let entries = solo.log.len();
    assert_eq!(eval(&mut solo, "return redis.call('time')[1]", "0"), "$1 1");
    assert_eq!(solo.log.len(), entries, "a script that only reads proposes nothing");
}

#[test]
fn an_error_keeps_earlier_writes_and_a_broken_limit_does_not() {
    let mut solo = Solo::new(false);
    solo.leader.scripts.time_limit.set_ms(1000);
    assert!(eval(&mut solo, "redis.call('set', 'a', 1) error('x')", "0").starts_with("-ERR user"));
    for (rest, wanted) in [
        ("while true do end", "time limit"),
        ("string.rep('x', 2^30)", "memory limit"),
        ("local function f() f() end f()", "stack overflow"),
        ("local t = {} t[1] = t return t", "nested more than"),
        ("for i = 1, 3 do redis.call('set', i, ('x'):rep(2^23)) end", "may write at most"),
    ] {
        let reply = eval(&mut solo, &format!("redis.call('set', 'a', 2) {rest}"), "0");
        assert!(reply.contains(wanted), "{rest}: {reply}");
        assert_eq!((solo.line("GET a"), solo.log.len()), ("$1 1".into(), 1), "{rest}");
    }
}

#[test]
fn a_pipeline_of_slow_scripts_lets_other_clients_in() {
    let mut solo = Solo::new(false);
    solo.leader.scripts.time_limit.set_ms(600);
    let endless = with_text("EVAL", "while true do end", "0");
    let outcomes = outcomes(&mut solo, vec![endless.clone(), endless]);
    assert!(matches!(outcomes[..], [Outcome::Done(Reply::Error(_)), Outcome::NotApplied { .. }]));
}

#[test]
fn a_script_in_a_transaction_shares_its_fate() {
    let mut solo = Solo::new(false);
    let mut exec = |body: &str| {
        let then = vec![command("INCR a"), with_text("EVAL", body, "0"), command("INCR a")];
        show(&solo.ask(Ask::Transact(Transaction { then, ..Transaction::default() })))
    };
    assert_eq!(exec("return redis.call('incr', 'a')"), "*3 :1 :2 :3");
    assert!(exec("string.rep('x', 2^30)").starts_with("-ERR script stopped without effect"));
    assert_eq!(exec("return redis.error_reply('MY fault')"), "*3 :4 -MY fault :5");
}

#[test]
fn the_scripts_of_a_transaction_share_the_time_limit() {
    let mut solo = Solo::new(false);
    solo.leader.scripts.time_limit.set_ms(50);
    let then = vec![with_text("EVAL", "for i = 1, 2e5 do end", "0"); 2000];
    let reply = show(&solo.ask(Ask::Transact(Transaction { then, ..Transaction::default() })));
    assert!(reply.contains("time limit of 50 ms (lua-time-limit)"), "{reply}");
}

#[test]
fn short_scripts_count_towards_the_time_limit_of_a_transaction() {
    let mut solo = Solo::new(false);
    solo.leader.scripts.time_limit.set_ms(1);
    let then = vec![with_text("EVAL", "return", "0"); 20_000];
    let reply = show(&solo.ask(Ask::Transact(Transaction { then, ..Transaction::default() })));
    assert!(reply.contains("(lua-time-limit)"), "{reply:.200}");
}

#[test]
fn a_call_counts_once_if_only_the_leader_sees_its_mixed_slots() {
    let get = "for _, key in ipairs(ARGV) do redis.call('get', key) end";
    for (body, keys, expected) in [
        (get, "1 a a {a}x", 0),
        (get, "0", 0),
        (get, "2 a b a b", 0),
        (get, "1 a b c", 1),
        (get, "0 a", 1),
        ("return redis.call('dbsize')", "1 a", 1),
    ] {
        let mut solo = Solo::new(false);
        eval(&mut solo, body, keys);
        let counted: u64 = solo.leader.mixed_scripts.take().values().sum();
        assert_eq!(counted, expected, "{body} {keys}");
    }
    let mut synced = Solo::new(true);
    assert!(eval(&mut synced, get, "1 a b").starts_with("-CROSSSLOT"));
    let counted = Vec::from_iter(synced.leader.mixed_scripts.take());
    assert_eq!(counted, [(flotilla_topology::api::MixedSlots::REFUSED, 1)]);
}

#[test]
fn undeclared_keys_follow_the_placement_rule() {
    // The slots of a, b and c are 15495, 3300 and 7365.
    let set = "for _, key in ipairs(ARGV) do redis.call('set', key, 1) end return 'done'";
    let is_allowed = |solo: &mut Solo, keys: &str| {
        let reply = eval(solo, set, keys);
        assert!(reply == "$4 done" || reply.starts_with("-CROSSSLOT"), "{reply}");
        reply == "$4 done"
    };
    let mut synced = Solo::new(true);
    assert!(is_allowed(&mut synced, "0 b {b}x") && is_allowed(&mut synced, "1 b {b}x"));
    assert!(!is_allowed(&mut synced, "0 b c") && !is_allowed(&mut synced, "1 b c"));
    let then = vec![with_text("EVAL", set, "0 c"), command("SET b 1")];
    let reply = synced.ask(Ask::Transact(Transaction { then, ..Transaction::default() }));
    assert!(show(&reply).starts_with("*2 -CROSSSLOT"), "{reply:?}");
    assert_eq!(synced.line("EXISTS c"), ":0");
    synced.leader.policy.options.colocated = true;
    assert!(is_allowed(&mut synced, "1 b a c"));

    let mut half = Solo::new(false);
    let slots = SlotRange::partition(0, 2);
    half.leader.context = Arc::new(GroupContext { slots, ..*half.leader.context });
    assert!(is_allowed(&mut half, "1 b c") && !is_allowed(&mut half, "1 b a"));
    assert!(eval(&mut half, "return redis.call('keys', '*')", "0").contains("one partition"));
    assert_eq!(eval(&mut synced, "return redis.call('keys', 'a')", "0"), "*1 $1 a");
}

#[test]
fn inner_commands_obey_the_policy_and_the_flags() {
    let mut solo = Solo::new(false);
    let write = "return redis.call('set', 'long-key', 1)";
    assert!(run(&mut solo, "EVAL_RO", write, "0").contains("not allowed from read-only"));
    let flagged = format!("#!lua flags=no-writes\n{write}");
    assert!(eval(&mut solo, &flagged, "0").contains("not allowed from read-only"));
    for name in [
        "'multi'",
        "'select', 1",
        "'eval', 'return 1', 0",
        "'function', 'flush'",
        "'flushall'",
        "'move', 'a', 1",
        "'copy', 'a', 'b', 'db', 1",
        "'subscribe', 'a'",
    ] {
        let reply = eval(&mut solo, &format!("return redis.call({name})"), "0");
        assert!(reply.contains("not allowed from script"), "{name}: {reply}");
    }
    solo.leader.policy.key_bytes_max = 4;
    assert!(eval(&mut solo, write, "0").contains("limits.key_bytes_max"));

    solo.line("RPUSH from job");
    solo.leader.policy.disk = DiskRoom::ForDeletes;
    let hand_over = "redis.pcall('rpush', 'to', redis.call('lpop', 'from'))";
    assert!(eval(&mut solo, hand_over, "0").contains("the disk is nearly full"));
    assert_eq!(solo.line("LLEN from"), ":1", "the job is not lost");
    solo.leader.policy.disk = DiskRoom::None;
    assert_eq!(eval(&mut solo, "return redis.call('llen', 'from')", "0"), ":1");
    solo.leader.policy.scripts = false;
    assert!(eval(&mut solo, "return 1", "0").contains("scripts are turned off"));
}

#[test]
fn only_the_disks_of_the_voters_refuse_a_script() {
    let (mut solo, write) = (Solo::new(false), "return redis.call('incr', 'n')");
    solo.leader.policy.set_disks(DiskLevel::BelowReserve, DiskLevel::AboveReserve);
    assert_eq!(eval(&mut solo, write, "0"), ":1");
    solo.leader.policy.set_disks(DiskLevel::BelowHalf, DiskLevel::AboveReserve);
    let left = outcomes(&mut solo, vec![with_text("EVAL", write, "0")]);
    assert!(matches!(left[..], [Outcome::NotApplied { .. }]), "{left:?}");
    solo.leader.policy.set_disks(DiskLevel::BelowHalf, DiskLevel::BelowReserve);
    assert!(eval(&mut solo, write, "0").contains("the disk is nearly full"));
    assert_eq!(eval(&mut solo, "return redis.call('del', 'n')", "0"), ":1");
}

#[test]
fn inner_commands_have_the_callers_rights() {
    let user = User::from_rules(&["+get", "+publish", "~mine*", "&news"]).unwrap();
    let mut solo = Solo::new(false);
    let mut eval_as = |rights: Bytes, body: &str| {
        let mut command = command("EVAL body 0");
        command.args[1] = Bytes::from(body.to_owned());
        let script = (Digest::of(body.as_bytes()), command.args[1].clone());
        let caller = Caller { rights, is_cluster_client: false };
        show(&solo.exec(vec![seal(command, Some(script), caller)])[0])
    };
    for (body, wanted) in [
        ("redis.call('get', 'mine')", "$-1"),
        ("redis.call('publish', 'news', 1)", ":0"),
        ("redis.call('get', 'theirs')", "can't access at least one of the keys"),
        ("redis.call('set', 'mine', 1)", "can't run this command"),
        ("redis.call('time')", "can't run this command"),
        ("redis.call('publish', 'other', 1)", "can't publish"),
        ("{redis.acl_check_cmd('get', 'mine'), redis.acl_check_cmd('sort')}", "*2 :1 $-1"),
    ] {
        let reply = eval_as(user.rights().to_wire(), &format!("return {body}"));
        assert!(reply.contains(wanted), "{body}: {reply}");
    }
    assert!(eval_as("garbage".into(), "return 1").contains("rights cannot be read"));
}

#[test]
fn an_idle_leader_frees_its_lua_state() {
    let mut solo = Solo::new(false);
    eval(&mut solo, "return 1", "0");
    for is_kept in [true, false] {
        solo.pass(super::SANDBOX_IDLE_MAX);
        let clock = solo.clock();
        solo.leader.housekeep(&solo.rows, clock).unwrap();
        assert_eq!(solo.leader.sandbox.is_some(), is_kept);
    }
}

#[test]
fn a_new_leader_asks_for_the_body_before_it_runs_anything_later() {
    let mut solo = Solo::new(false);
    let body = format!("return redis.call('incr', 'a') --{}", "-".repeat(300));
    let whole = vec![command("INCR b"), with_text("EVAL", &body, "0"), command("INCR b")];
    let short = without_bodies(&whole).unwrap();
    let (done, not_applied) =
        (|n| Outcome::Done(Reply::Int(n)), Outcome::NotApplied { leader: None });
    assert_eq!(
        outcomes(&mut solo, short.clone()),
        [done(1), not_applied.clone(), not_applied.clone()]
    );
    assert_eq!(outcomes(&mut solo, whole), [done(2), done(1), done(3)]);
    assert_eq!(outcomes(&mut solo, short.clone()), [done(4), done(2), done(5)]);
    solo.restart();
    assert_eq!(outcomes(&mut solo, short[1..2].to_vec()), [not_applied]);
    assert_eq!(eval(&mut solo, "", "0"), "$-1", "an empty body was not left out");
}

#[test]
fn a_script_that_writes_a_watched_key_fails_the_transaction() {
    let mut solo = Solo::new(false);
    let watches = solo.watches("a");
    eval(&mut solo, "redis.call('set', 'a', 1) string.rep('x', 2^30)", "0");
    assert_eq!(solo.transact(watches.clone(), &["GET a"]), "*1 $-1");
    eval(&mut solo, "redis.call('set', 'a', 1)", "0");
    assert_eq!(solo.transact(watches, &["GET a"]), "*-1");
}

fn library(name: &str, function: &str, value: u32) -> String {
    format!(
        "#!lua name={name}\nredis.register_function('{function}', function() return {value} end)"
    )
}

#[test]
fn functions_are_rows_that_outlive_the_leader_and_are_not_shipped() {
    let mut solo = Solo::new(true);
    assert_eq!(run(&mut solo, "FUNCTION LOAD", &library("one", "f", 1), ""), "$3 one");
    assert!(solo.shipped(&solo.log[0]).is_empty());
    solo.restart();
    assert_eq!(run(&mut solo, "FCALL", "F", "0"), ":1");
    let clash = run(&mut solo, "FUNCTION LOAD", &library("two", "F", 2), "");
    assert_eq!((&clash[..], solo.log.len()), ("-ERR Function F already exists", 1));
    let dump = solo.exec(vec![command("FUNCTION DUMP")]).remove(0);
    assert_eq!(run(&mut solo, "FUNCTION LOAD REPLACE", &library("one", "g", 3), ""), "$3 one");
    assert_eq!(run(&mut solo, "FCALL", "f", "0"), "-ERR Function not found");
    assert_eq!(run(&mut solo, "FCALL", "g", "0"), ":3");

    let Reply::Bulk(payload) = dump else { panic!("{dump:?}") };
    let mut restore = command("FUNCTION RESTORE payload FLUSH");
    restore.args[2] = payload;
    assert_eq!(solo.exec(vec![restore]), [Reply::Ok]);
    assert_eq!(run(&mut solo, "FCALL", "f", "0"), ":1");
    assert_eq!(solo.line("FUNCTION DELETE one"), "+OK");
    assert!(solo.rows.keys().all(|row| !row.starts_with(&[0x71, 1])), "{:?}", solo.rows);
}

#[test]
fn the_rows_of_functions_keep_their_bytes() {
    let flags = ScriptFlags::NO_WRITES;
    let functions = vec![FunctionInfo { name: "f".into(), description: Some("d".into()), flags }];
    let stored =
        StoredLibrary { library: Library { name: "l".into(), functions }, code: "c".into() };
    assert_eq!(stored.encode(), &b"\x01\x01l\x01c\x01\x01f\x01\x01d\x01"[..]);
    let function = StoredFunction { library: "l".into(), digest: Digest([7; 20]), flags };
    assert_eq!(function.encode(), [&b"\x01\x01l"[..], &[7; 20], &[1]].concat());
}
