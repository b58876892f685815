//! Linked keys, merges and refused transactions, with two in-memory groups.

use super::keys::{Regions, SAVE_MS, parsed, rows_of, run};
use crate::apply::{Next, Task};
use crate::journal::{Journal, Kind, Write};
use crate::links::Links;
use crate::merge::Merge;
use crate::plan::{Decision, Reason, SavedKey};
use flotilla_eval::load::PARTIAL_KEY_EXPIRY_MS;
use flotilla_group::testing::{Solo, command};
use flotilla_protocol::resp::Reply;
use flotilla_topology::slot::Slot;

/// The links of the keys `{t}a`, `{t}b` and `{t}c`, written as `%a` and so on, and their rounds.
/// A `|` in the cut-off writes is a pause.
fn linked(shared: &str, cut_off: &str, later: &str, has_base: bool) -> (Links, Vec<Vec<usize>>) {
    let [shared, cut_off, later] = [shared, cut_off, later].map(|it| it.replace('%', "{t}"));
    let mut regions = Regions::new(&format!("SET {{t}}c other; {shared}"), "DEL {t}c");
    for lines in cut_off.split(" | ") {
        regions.old.wall_ms += 10;
        run(&mut regions.old, lines);
    }
    run(&mut regions.home, &later);
    let mut links = Links::default();
    for (number, key) in [b"{t}a", b"{t}b", b"{t}c"].into_iter().enumerate() {
        let mut records = regions.records_of(key);
        for record in records.iter_mut().filter(|_| !has_base) {
            record["base"] = serde_json::Value::Null;
        }
        let saved = parsed(&records);
        let home = rows_of(&regions.home, key);
        let decision = saved.decide(&home, None, false, SAVE_MS);
        links.add((number, None), (&saved, &home), &decision, SAVE_MS).unwrap();
    }
    let rounds = links.rounds(3);
    (links, rounds)
}

#[test]
fn the_source_of_a_move_is_written_after_its_target_or_skipped_with_it() {
    for (shared, cut_off, later) in [
        ("RPUSH %a job", "RPOPLPUSH %a %b", "RPUSH %b x"),
        ("RPUSH %a job", "RPOPLPUSH %a %b | LSET %b 0 begun", "RPUSH %b x"),
        ("RPUSH %a job", "RPOPLPUSH %a %b | RPUSH %a next | DEL %a", "RPUSH %b x"),
        ("SADD %a m", "SMOVE %a %b m | SREM %b m | SADD %b m", "SADD %b x"),
        ("SET %a v", "RENAME %a %b | SET %a new", "SET %b x"),
        ("RPUSH %a job", "ZADD %b 1 job:1; LPOP %a", "ZADD %b 1 x"),
    ] {
        let (links, _) = linked(shared, cut_off, later, true);
        assert_eq!([links.held_by(0), links.held_by(2)], [Some("{t}b".into()), None], "{cut_off}");
        let (mut links, rounds) = linked(shared, cut_off, "", true);
        assert_eq!(rounds, [vec![1, 2], vec![0], vec![]], "{cut_off}");
        assert_eq!(links.held_by(0), None, "{cut_off}");
        links.skip(1);
        assert!(links.held_by(0).is_some(), "{cut_off}");
    }
}

#[test]
fn the_target_of_a_move_is_skipped_with_its_source_also_without_a_base() {
    for (later, has_base) in [("RPUSH %a x", true), ("", false)] {
        let (links, _) = linked("RPUSH %a job", "RPOPLPUSH %a %b", later, has_base);
        assert_eq!(links.held_by(1), Some("{t}a".into()));
    }
}

/// Applies the key `k` with `--merge`.
struct Run {
    regions: Regions,
    journal: Journal,
    task: Task,
    recreate: bool,
}

impl Run {
    fn new(shared: &str, cut_off: &str, later: &str) -> Run {
        let (mut regions, journal) = (Regions::new(shared, cut_off), Journal::default());
        let task = Task::new(0, parsed(&regions.records_of(b"k")), Slot(0), &journal);
        run(&mut regions.home, later);
        Run { regions, journal, task, recreate: false }
    }

    fn decide(&self) -> Decision {
        let (saved, journal) = (&self.task.saved, &self.journal);
        let home = &rows_of(&self.regions.home, b"k");
        Merge {
            saved,
            home,
            journal,
            is_allowed: true,
            recreate: self.recreate,
            retry_uncertain: false,
            now_ms: SAVE_MS,
        }
        .decide(self.task.last)
    }

    fn write(&self) -> Write {
        match self.decide() {
            Decision::Write(write) => write,
            other => panic!("{other:?}"),
        }
    }

    /// Runs the next transaction, or answers it with an error.
    fn step(&mut self, error: Option<&'static str>) -> Next {
        let write = self.write();
        let before = self.journal.announce(self.task.saved.id, &write).unwrap();
        let lines = write.commands.iter().map(|it| String::from_utf8(it.join(&b' ')).unwrap());
        let reply = match error {
            Some(error) => Reply::error(error),
            None => Reply::Array(self.regions.home.exec(lines.map(|it| command(&it)).collect())),
        };
        self.task.settle(&mut self.journal, (&write, &before[..]), &reply)
    }

    fn values(&self) -> String {
        let items = rows_of(&self.regions.home, b"k").contents(SAVE_MS).items;
        let values: Vec<_> = items.into_values().flat_map(|it| it.value).collect();
        String::from_utf8(values.join(&b' ')).unwrap()
    }
}

#[test]
fn a_merge_adds_once_and_keeps_what_the_home_wrote() {
    for (shared, cut_off, later, values, left) in [
        ("RPUSH k a", "RPUSH k b b", "RPUSH k c", "a c b b", 0),
        ("RPUSH k a", "LSET k 0 x; RPUSH k b", "RPUSH k c", "a c b", 1),
        ("", "XADD k 1-1 f a; XADD k 2-1 f b", "XADD k 2-1 f c", "f c f a f b", 0),
        ("HSET k a 0 b 0", "HSET k a 1 b 1 c 1 d 1", "HDEL k b; HSET k c 2", "1 2 1", 2),
        ("ZADD k 0 b", "ZADD k 1 a 2 b", "ZADD k 3 c", "1 2 3", 0),
        ("ZADD k 2 b", "ZADD k 1 a; ZINCRBY k 5 b", "ZADD k 3 c", "1 2 3", 1),
        (
            "HSET k a 1",
            "HINCRBY k a 5; HEXPIRE k 900 FIELDS 1 a; HSET k b 2",
            "HSET k c 3",
            "1 2 3",
            2,
        ),
    ] {
        for commands_max in [1, 100] {
            let mut merge = Run::new(shared, cut_off, later);
            merge.task.saved.commands_max = commands_max;
            assert!((0..5).any(|_| merge.step(None) == Next::Finish), "{cut_off}");
            assert_eq!(merge.values(), values);
            let expected = match left {
                0 => Decision::Present(None),
                left => Decision::Skip(Reason::Unmerged(left)),
            };
            assert_eq!(merge.decide(), expected, "{cut_off}");
        }
    }
}

#[test]
fn a_merge_undoes_no_delete_of_the_key_also_once_its_tombstone_is_collected() {
    for (shared, cut_off) in
        [("SADD k a", "SADD k b"), ("HSET k a 1", "HSET k b 2"), ("ZADD k 1 a", "ZADD k 2 b")]
    {
        let mut merge = Run::new(shared, cut_off, "DEL k");
        assert_eq!(merge.decide(), Decision::Skip(Reason::Changed));
        merge.regions.home.collect_alone();
        assert_eq!(merge.decide(), Decision::Skip(Reason::Gone), "{cut_off}");
        merge.recreate = true;
        assert_eq!(merge.step(None), Next::Finish);
        assert!(rows_of(&merge.regions.home, b"k").exists(SAVE_MS));
        run(&mut merge.regions.home, "DEL k");
        merge.regions.home.collect_alone();
        assert_eq!(merge.decide(), Decision::Present(None), "{cut_off}");
    }
}

#[test]
fn no_element_is_appended_again_after_a_lost_reply_a_second_save_or_its_consumption() {
    let mut lost = Run::new("", "RPUSH k a", "RPUSH k b");
    assert!(lost.write().is_blind);
    lost.step(Some("TRYAGAIN later"));
    lost.step(Some("UNKNOWN outcome"));
    assert_eq!(lost.decide(), Decision::Skip(Reason::Uncertain));

    let mut twice = Run::new("", "RPUSH k a", "");
    assert_eq!(twice.step(None), Next::Finish);
    twice.task = Task::new(0, parsed(&twice.regions.records_of(b"k")), Slot(0), &twice.journal);
    assert_eq!(twice.decide(), Decision::Present(None));

    let mut consumed = Run::new("", "RPUSH k a", "RPUSH k b");
    assert_eq!(consumed.step(None), Next::Finish);
    consumed.regions.home = Solo::new(true);
    assert_eq!(consumed.decide(), Decision::Present(None));
}

#[test]
fn a_refused_transaction_shrinks_and_a_half_written_key_is_partial() {
    let mut slow = Run::new("", &"XADD k * f v; ".repeat(16), "");
    let refusal = Some("ERR not executed");
    assert_eq!(slow.step(refusal), Next::Continue);
    assert!(matches!(slow.task.failure(String::new()), Reason::Refused(_)));
    assert_eq!([slow.step(None), slow.step(refusal)], [Next::Continue, Next::Continue]);
    assert_eq!(slow.values(), "f v f v");
    assert!(matches!(slow.step(refusal), Next::Fail(_)));
    assert!(matches!(slow.task.failure(String::new()), Reason::Unfinished(_)));
    assert!((0..14).any(|_| slow.step(None) == Next::Finish));
    assert_eq!(slow.values(), ["f v"; 16].join(" "));
}

#[test]
fn deletes_and_removals_are_told_from_writes() {
    for (cut_off, kind) in
        [("DEL k", Kind::Delete), ("LPOP k", Kind::Remove), ("LPUSH k c", Kind::Put)]
    {
        assert_eq!(Run::new("RPUSH k a b", cut_off, "").write().kind, kind);
    }
}

#[test]
fn a_key_that_a_restore_left_unfinished_in_either_region_is_skipped() {
    let regions = Regions::new("RPUSH k a; PEXPIREAT k 9000", "RPUSH k b; PERSIST k");
    let (saved, mut home) = (parsed(&regions.records_of(b"k")), rows_of(&regions.home, b"k"));
    let mut unfinished = SavedKey::new(saved.records[..1].to_vec());
    unfinished.records[0].key_expires_ms = PARTIAL_KEY_EXPIRY_MS;
    assert_eq!(unfinished.decide(&home, None, false, SAVE_MS), Decision::Skip(Reason::Locked));
    home.head.expiry.as_mut().unwrap().at = PARTIAL_KEY_EXPIRY_MS;
    assert_eq!(saved.decide(&home, None, false, SAVE_MS), Decision::Skip(Reason::Locked));
}
