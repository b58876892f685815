//! Saves and applies the key `k` with two in-memory groups.

use super::uploads::FaultyHome;
use crate::compare::Comparison;
use crate::edits::TRANSACTION_COMMANDS_MAX;
use crate::journal::{Entry, State};
use crate::key::KeyRows;
use crate::plan::{Decision, Reason, SavedKey};
use crate::record::{Record, amount_json};
use crate::written::{Logged, Past};
use flotilla_group::testing::{Solo, command};
use flotilla_model::entry::RowOp;
use flotilla_model::full_state::{Resume, Units};
use flotilla_protocol::resp::Reply;
use flotilla_topology::slot::SlotRange;
use rand::prelude::{IndexedRandom, RngExt, SeedableRng, StdRng};
use serde_json::{Value, json};
use std::collections::BTreeMap;

const CUT_MS: u64 = 2000;
pub(super) const SAVE_MS: u64 = 3000;
pub(super) const CHANGED: Decision = Decision::Skip(Reason::Changed);

pub(super) fn run(solo: &mut Solo, lines: &str) {
    lines.split_terminator("; ").for_each(|line| drop(solo.line(line)));
}

fn rows(solo: &Solo) -> KeyRows {
    rows_of(solo, b"k")
}

pub(super) fn rows_of(solo: &Solo, name: &[u8]) -> KeyRows {
    let (mut stored, mut key) = (BTreeMap::new(), KeyRows::default());
    for op in solo.log.iter().flat_map(|entry| &entry.ops) {
        match op {
            RowOp::Put { key, value, .. } => drop(stored.insert(key.clone(), value.clone())),
            RowOp::Delete { key } => drop(stored.remove(key)),
            RowOp::DeleteRange { from, to } => stored.retain(|key, _| !(from..to).contains(&key)),
            _ => {}
        }
    }
    let units = Units::new(&stored, SlotRange::ALL, &Resume::at(SlotRange::ALL), 0);
    let effects = units.map(|unit| unit.unwrap().effect);
    effects.filter(|it| it.key()[..] == *name).for_each(|it| key.add(it));
    key
}

pub(super) fn parsed(records: &[Value]) -> SavedKey {
    SavedKey::new(
        records.iter().map(|it| Record::parse(it.to_string().as_bytes()).unwrap()).collect(),
    )
}

pub(super) struct Regions {
    pub(super) old: Solo,
    pub(super) home: Solo,
    pub(super) is_wiped: bool,
    pub(super) is_vouched: bool,
    pub(super) ours: Past,
    pub(super) theirs: Past,
}

impl Regions {
    fn of(old: Solo, home: Solo) -> Regions {
        let past = Past { logged: Logged::Unread, horizon_ms: 0 };
        Regions { old, home, is_wiped: false, is_vouched: true, ours: past, theirs: past }
    }

    /// The old home collects its garbage, and its log no longer reaches back.
    pub(super) fn collect(&mut self) {
        self.ours = Past { logged: Logged::Unknown, horizon_ms: self.old.collect_alone() };
    }

    pub(super) fn new(shared: &str, cut_off: &str) -> Regions {
        let [mut old, mut home] = [true; 2].map(Solo::new);
        run(&mut old, shared);
        run(&mut home, shared);
        (old.wall_ms, home.wall_ms) = (CUT_MS, SAVE_MS);
        run(&mut old, cut_off);
        Regions::of(old, home)
    }

    pub(super) fn records(&self) -> Vec<Value> {
        self.records_of(b"k")
    }

    pub(super) fn records_of(&self, key: &[u8]) -> Vec<Value> {
        let comparison = Comparison {
            returning: &rows_of(&self.old, key),
            survivor: &rows_of(&self.home, key),
            arrived: &|stamp| stamp.hlc.ms() < CUT_MS,
            seen: &|stamp| stamp.hlc.ms() < CUT_MS && !self.is_wiped,
            had: &|stamp| stamp.hlc.ms() < CUT_MS && !self.is_wiped,
            is_vouched: &|_| self.is_vouched,
            ours: self.ours,
            theirs: self.theirs,
            now_ms: SAVE_MS,
        };
        comparison.records("jobs", key).collect()
    }

    pub(super) fn save(&self) -> SavedKey {
        parsed(&self.records())
    }

    pub(super) fn decide(&self, saved: &SavedKey, last: Option<Entry>) -> Decision {
        saved.decide(&rows(&self.home), last, false, self.home.wall_ms)
    }

    /// Runs the next transaction, if there is one, and loses its reply.
    pub(super) fn step(&mut self, saved: &SavedKey, last: Option<Entry>) -> Option<Entry> {
        let Decision::Write(write) = self.decide(saved, last) else { return None };
        let lines = write.commands.iter().map(|it| String::from_utf8(it.join(&b' ')).unwrap());
        let replies = self.home.exec(lines.map(|line| command(&line)).collect());
        assert!(!replies.iter().any(|it| matches!(it, Reply::Error(_))), "{replies:?}");
        Some(write.entry)
    }

    pub(super) fn are_equal(&self) -> bool {
        rows(&self.old).contents(SAVE_MS).digest() == rows(&self.home).contents(SAVE_MS).digest()
    }
}

#[test]
fn cut_off_writes_are_readable_records() {
    for (shared, line, expected) in [
        ("", "SET k v", json!({ "op": "put", "type": "string", "value": "v" })),
        ("SET k v", "DEL k", json!({ "op": "delete" })),
        ("", "INCR k", json!({ "op": "increment", "type": "string", "value": "1", "amount": 1 })),
        ("", "HSET k f v", json!({ "op": "put", "type": "hash", "field": "f", "value": "v" })),
        ("HSET k f v", "HDEL k f", json!({ "op": "remove", "type": "hash", "field": "f" })),
        ("", "ZADD k 1.5 m", json!({ "op": "put", "type": "zset", "member": "m", "value": "1.5" })),
        (
            "",
            "XADD k 7-1 f v",
            json!({ "op": "put", "type": "stream", "id": "7-1", "value": ["f", "v"] }),
        ),
        (
            "SET k v",
            "PEXPIREAT k 5000",
            json!({ "op": "expire", "expires": "1970-01-01T00:00:05.000Z" }),
        ),
        (
            "",
            "SETBIT k 0 1",
            json!({ "op": "put", "type": "string", "value": { "base64": "gA==" } }),
        ),
    ] {
        let mut records = Regions::new(shared, line).records();
        let fields = records[0].as_object_mut().unwrap();
        for always in ["namespace", "key", "time", "timestamp", "base"] {
            assert!(fields.remove(always).is_some());
        }
        assert_eq!(fields.remove("key_expires").as_ref(), expected.get("expires"));
        assert_eq!(records, [expected], "{line}");
        assert!(Regions::new(line, "").records().is_empty(), "{line} has arrived");
    }
}

#[test]
fn an_increment_has_its_lost_amount_if_that_can_be_known() {
    for (shared, cut_off, later, amount) in [
        ("INCRBY k 100", "INCRBY k 3; INCRBY k 4", "", json!(7)),
        ("SET k 100", "DECRBY k 7", "DEL k", json!(-7)),
        ("HINCRBY k f 100", "HINCRBY k f 7", "HSET k f 0", json!(7)),
        ("INCRBY k 100", "INCRBY k 7", "SET k 0", json!(7)),
        ("INCRBY k 100", "INCRBY k 7", "SET k text", Value::Null),
        ("INCRBY k 100", "INCRBYFLOAT k 0.5", "", json!("0.5")),
        ("HINCRBYFLOAT k f 1.5", "HINCRBYFLOAT k f 2", "HDEL k f", json!(2)),
        ("ZINCRBY k 10 m", "ZINCRBY k -0.25 m", "", json!("-0.25")),
    ] {
        let mut regions = Regions::new(shared, cut_off);
        run(&mut regions.home, later);
        assert_eq!(regions.records()[0]["amount"], amount, "{shared}; {cut_off}; {later}");
        let reported = regions.save().effective().find_map(Record::lost_amount);
        assert_eq!(reported.map_or(Value::Null, amount_json), amount, "{cut_off}");
    }
}

#[test]
fn a_deleted_total_has_no_record() {
    for (reset, op) in [("DEL k", "delete"), ("GETSET k 0", "put")] {
        let records = Regions::new("INCR k", &format!("INCR k; {reset}")).records();
        assert_eq!(Vec::from_iter(records.iter().map(|it| &it["op"])), [op]);
    }
}

#[test]
fn a_write_that_has_survived_a_removal_is_applied_with_its_expiry() {
    let (counter, field) = ("INCRBY k 10; PEXPIREAT k 9000", "HSETEX k PXAT 9000 FIELDS 1 f 10");
    for (shared, removal, write, op, read, reply) in [
        (counter, "DEL k", "INCRBY k 2", "increment", "GET k", "$1 4"),
        (counter, "GETSET k 0", "INCRBY k 2", "increment", "GET k", "$1 4"),
        (field, "HDEL k f", "HINCRBY k f 2", "increment", "HGET k f", "$1 4"),
        (field, "HDEL k f", "HSETEX k KEEPTTL FIELDS 1 f v", "put", "HGET k f", "$1 v"),
    ] {
        let [mut home, mut old] = Solo::merged(shared, removal, write);
        (old.wall_ms, home.wall_ms) = (CUT_MS, SAVE_MS);
        old.line(write);
        let mut regions = Regions::of(old, home);
        let records = regions.records();
        assert_eq!(Vec::from_iter(records.iter().map(|it| &it["op"])), [op], "{write}");
        assert!(op == "put" || records[0]["amount"] == 2, "{records:?}");
        regions.step(&regions.save(), None);
        assert!(regions.are_equal(), "{records:?}");
        assert_eq!(regions.home.line(read), reply);
        let expiry = if shared == field { "HPEXPIRETIME k FIELDS 1 f" } else { "PEXPIRETIME k" };
        assert!(regions.home.line(expiry).ends_with(":9000"), "{write}");
    }
}

#[test]
fn an_increment_that_creates_its_field_again_is_applied_with_the_kept_expiry() {
    let [mut home, mut old] = Solo::merged("HSETEX k PXAT 9000 FIELDS 1 f 10", "", "");
    home.line("HDEL k f");
    (old.wall_ms, home.wall_ms) = (CUT_MS, SAVE_MS);
    old.line("HINCRBY k f 2");
    old.pull(&home);
    let mut regions = Regions::of(old, home);
    assert!(regions.step(&regions.save(), None).is_some());
    assert_eq!(regions.home.line("HGET k f"), "$1 2");
    assert_eq!(regions.home.line("HPEXPIRETIME k FIELDS 1 f"), "*1 :9000");
}

#[test]
fn a_hyperloglog_is_applied_as_the_string_that_clients_read() {
    let mut regions = Regions::new("PFADD k a", "PFADD k b");
    let replies = regions.old.exec(vec![command("GET k")]);
    let [Reply::Bulk(value)] = &replies[..] else { panic!("{replies:?}") };
    let Decision::Write(write) = regions.decide(&regions.save(), None) else { panic!("skipped") };
    assert!(write.commands.iter().any(|words| words.contains(value)));
}

#[test]
fn random_writes_are_applied_exactly_once() {
    let families = [
        "SET k #|SET k # KEEPTTL|SET k # PXAT 900#|INCRBY k #|INCRBYFLOAT k 0.#|APPEND k #",
        "HSET k # #|HSET k # # # #|HDEL k #|HINCRBY k # #|HPEXPIREAT k 900# FIELDS 1 #",
        "HSET k # #|HDEL k #|HINCRBY k # #|HINCRBYFLOAT k # #.5",
        "HSETEX k PXAT 900# FIELDS 1 # #|HPERSIST k FIELDS 1 #|HDEL k #|HINCRBYFLOAT k # #.5",
        "HSETEX k PXAT 900# FIELDS 1 # #|HSETEX k KEEPTTL FIELDS 1 # #|HDEL k #|HINCRBY k # #",
        "INCRBY k #|GETSET k #|SET k text|DEL k",
        "SADD k # #|SREM k #",
        "ZADD k #.5 # -inf #|ZREM k #|ZINCRBY k 0.# #",
        "RPUSH k # # #|LPUSH k # #|LPOP k|RPOP k|LSET k # #|LREM k 1 #|LINSERT k AFTER # #",
        "XADD k * # #|XTRIM k MAXLEN #",
    ];
    for seed in 0..4000 {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut family = families.choose(&mut rng).unwrap();
        let [shared, cut_off] = [(); 2].map(|()| {
            let mut lines = String::new();
            for _ in 0..rng.random_range(0..9) {
                if rng.random_bool(0.05) {
                    family = families.choose(&mut rng).unwrap();
                    lines += "DEL k; ";
                }
                let choices: Vec<_> =
                    family.split('|').chain(["PEXPIREAT k 900#", "PERSIST k"]).collect();
                let line = choices.choose(&mut rng).unwrap().chars();
                lines
                    .extend(line.map(|it| if it == '#' { rng.random_range('1'..'5') } else { it }));
                lines += "; ";
            }
            lines
        });
        let (mut regions, mut case) = (Regions::new(&shared, ""), format!("{shared}| "));
        for line in cut_off.split_terminator("; ") {
            regions.old.line(line);
            case += &format!("{line}; ");
            if seed % 2 == 1 && rng.random_bool(0.5) {
                regions.collect();
                case += "(collected) ";
            }
        }
        if !regions.records().is_empty() {
            let saved = regions.save();
            let last = regions.step(&saved, None);
            let again = regions.decide(&saved, last);
            assert!(matches!(again, Decision::Present(_)), "{case}: {again:?}");
            assert_eq!(regions.step(&saved, None), None, "without the journal: {case}");
        }
        assert!(regions.are_equal(), "{case}");
    }
}

#[test]
fn a_change_before_or_after_the_save_skips_the_key() {
    for (shared, cut_off, change) in [
        ("SET k a", "SET k b", "SET k a"),
        ("SET k a", "SET k b", "DEL k"),
        ("SET k a", "DEL k", "PEXPIREAT k 9000"),
        ("", "SET k b", "SET k a; DEL k"),
        ("SET k 100", "INCRBY k 7", "INCRBY k 7"),
        ("HSET k a 1 b 2", "HSET k c 3", "HDEL k a"),
        ("RPUSH k a", "RPUSH k b", "RPUSH k b; RPOP k"),
    ] {
        let mut regions = Regions::new(shared, cut_off);
        let earlier = regions.save();
        run(&mut regions.home, change);
        assert_eq!(regions.decide(&earlier, None), CHANGED, "{change} after the save");
        assert_eq!(regions.decide(&regions.save(), None), CHANGED, "{change} before the save");
    }
}

#[test]
fn a_collected_delete_and_a_value_from_before_a_wipe_are_changes() {
    for (shared, cut_off) in [("SADD k a", "SADD k b"), ("INCR k", "INCR k")] {
        let regions = Regions { home: Solo::new(true), ..Regions::new(shared, cut_off) };
        assert_eq!(regions.decide(&regions.save(), None), CHANGED, "{cut_off}");
    }
    let old = Regions::new("", "SET k 0 NX").old;
    let regions = Regions { old, is_wiped: true, ..Regions::new("SET k 500", "") };
    assert_eq!(regions.decide(&regions.save(), None), CHANGED);
}

#[test]
fn expired_writes_are_skipped_and_an_expiry_in_the_home_is_no_change() {
    for (shared, cut_off, applies) in [
        ("", "SET k v PXAT 2500", false),
        ("", "SET k v PXAT 4000", false),
        ("SADD k a; PEXPIREAT k 4000", "SADD k b", false),
        ("SADD k a; PEXPIREAT k 4000", "SADD k b; PERSIST k", false),
        ("SET k a PXAT 2500", "SET k b", true),
        ("SET k a PXAT 4000", "SET k b PXAT 9000", true),
    ] {
        let mut regions = Regions::new(shared, cut_off);
        let saved = regions.save();
        regions.home.wall_ms = 5000;
        assert_eq!(
            regions.decide(&saved, None) == Decision::Skip(Reason::Expired),
            !applies,
            "{cut_off}"
        );
        assert_eq!(regions.step(&saved, None).is_some(), applies, "{cut_off}");
    }
}

#[test]
fn a_consumed_list_is_not_pushed_again() {
    let mut regions = Regions::new("", "RPUSH k job");
    let saved = regions.save();
    let sent = regions.step(&saved, None).unwrap();
    let decide = |state, retry| {
        saved.decide(&KeyRows::default(), Some(Entry { state, ..sent }), retry, SAVE_MS)
    };
    assert_eq!(decide(State::Applied, true), Decision::Superseded);
    assert_eq!(decide(State::Sent, false), Decision::Skip(Reason::Uncertain));
    assert!(matches!(decide(State::Sent, true), Decision::Write(_)));
    assert!(matches!(decide(State::NotApplied, false), Decision::Write(_)));
}

#[test]
fn a_large_key_resumes_unless_it_has_changed() {
    let list = (0..3).map(|n| format!("RPUSH k {}; ", n.to_string().repeat(3 << 20))).collect();
    let stream = "XADD k * f v; ".repeat(TRANSACTION_COMMANDS_MAX + 5);
    for (writes, change) in [(list, "RPOP k"), (stream, "XTRIM k MAXLEN 1")] {
        for changes in [false, true] {
            let mut regions = Regions::new("SET k v", &format!("DEL k; {writes}PEXPIREAT k 9000"));
            let saved = regions.save();
            let first = regions.step(&saved, None).unwrap();
            assert!(!first.is_last);
            if changes {
                run(&mut regions.home, change);
                let first = Some(Entry { state: State::Applied, ..first });
                assert_eq!(regions.decide(&saved, first), Decision::Skip(Reason::Partial));
            } else {
                assert!(regions.step(&saved, Some(first)).unwrap().is_last && regions.are_equal());
            }
        }
    }
}

/// Stages a new value of `k`, runs `meanwhile` in the home, and returns the reply to the commit.
fn replace(regions: &mut Regions, meanwhile: &str) -> Reply {
    let mut saved = regions.save();
    (saved.commands_max, saved.may_stage) = (1, true);
    let Decision::Write(write) = regions.decide(&saved, None) else { panic!("no write") };
    let (replacement, old) = (write.replacement.unwrap(), rows(&regions.home).contents(SAVE_MS));
    let staging = replacement.stage(&saved.key, &mut FaultyHome::new(&mut regions.home, &[]));
    let commit = staging.unwrap().unwrap().command;
    // A run that stops here leaves the old value, and the next one starts again.
    assert!(rows(&regions.home).contents(SAVE_MS) == old);
    assert!(matches!(regions.decide(&saved, None), Decision::Write(_)));
    run(&mut regions.home, meanwhile);
    let reply = regions.home.insist(commit);
    regions.home.finish_steps();
    let is_applied = matches!(regions.decide(&saved, Some(write.entry)), Decision::Present(_));
    assert_eq!([is_applied, regions.are_equal()], [reply == Reply::Ok; 2], "{meanwhile}");
    reply
}

#[test]
fn a_large_new_value_replaces_its_key_at_once_unless_that_has_changed() {
    let long = "x".repeat(100 << 10);
    let stream = (1..=4).map(|n| format!("XADD k {n}-1 f {long}; "));
    let hash = (1..=4).map(|n| format!("HSET k {n} {long}; HPEXPIREAT k 900{n} FIELDS 1 {n}; "));
    for writes in [String::from_iter(stream), String::from_iter(hash)] {
        for (shared, changes) in [
            ("", &["SET k v"][..]),
            ("SET k 1", &["SET k 1", "INCR k", "DEL k"]),
            ("RPUSH k a b", &["LSET k 0 c", "LPOP k", "LPOP k; LPUSH k a", "PEXPIREAT k 8000"]),
            ("ZADD k 1 a 2 b", &["ZINCRBY k 1 a", "ZREM k a"]),
            ("HSET k a 1 b 2", &["HINCRBY k a 1", "HDEL k a"]),
            ("XADD k 1-1 f v; XGROUP CREATE k g 0", &["XDEL k 1-1"]),
        ] {
            let regions = || Regions::new(shared, &format!("DEL k; {writes}PEXPIREAT k 9000"));
            assert_eq!(replace(&mut regions(), ""), Reply::Ok, "{shared}");
            for change in changes {
                assert_eq!(replace(&mut regions(), change), Reply::Null, "{change}");
            }
        }
    }
}

#[test]
fn records_without_a_base_apply_only_to_a_missing_key() {
    let mut regions = Regions::new("", "SET k b");
    let mut records = regions.records();
    records[0].as_object_mut().unwrap().remove("base");
    let saved = parsed(&records);
    assert_eq!(
        Regions::new("SET k a", "").decide(&saved, None),
        Decision::Skip(Reason::Unverifiable)
    );
    assert!(regions.step(&saved, None).is_some() && regions.are_equal());
    assert_eq!(regions.decide(&saved, None), Decision::Present(None));
}
