//! Large commands while another region writes to their sources.

use super::{commit, contents, has_pieces, peer_of, shipped};
use crate::leader::Work;
use crate::testing::{Solo, remote_batch};
use flotilla_model::Effect;
use flotilla_model::entry::RowOp;
use flotilla_model::staged::{WriteId, decode_piece};
use flotilla_topology::ids::ClusterId;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::oneshot;

/// The number of elements that a source starts with.
const ELEMENTS: u32 = 24;

/// Commands that fill the keys, and what another region writes. `#` is an element's number, and `%`
/// another number.
type Workload = (&'static [&'static str], &'static [&'static str]);

const SCORES: Workload = (
    &["ZADD a # m#", "ZINCRBY a 0.5 m#", "ZADD b 1 m#"],
    &["ZINCRBY a % m#", "ZINCRBY a -% m#", "ZADD a % m#", "ZREM a m#", "ZADD b 1 m#", "ZREM b m#"],
);
const SETS: Workload =
    (&["SADD a # a#", "SADD b # b#"], &["SADD a #", "SREM a #", "SADD b a#", "SREM b #"]);
const HASH: Workload = (
    &["HSET a f# #"],
    &["HSET a f# %", "HINCRBY a f# %", "HDEL a f#", "HPEXPIREAT a 90000% FIELDS 1 f7"],
);
const STREAM: Workload = (&["XADD a #-1 f #"], &["XADD a * f %", "XDEL a #-1"]);
const LIST: Workload = (
    &["RPUSH a #"],
    &[
        "RPUSH a %",
        "LPUSH a %",
        "LPOP a",
        "RPOP a",
        "LSET a # %",
        "LINSERT a AFTER # %",
        "LREM a 1 #",
    ],
);
const PLACES: Workload =
    (&["GEOADD a # 1 m#"], &["GEOADD a % 1 m#", "GEOADD a -% -3 m#", "ZREM a m#"]);

const CASES: &[(Workload, &str)] = &[
    (SCORES, "ZREMRANGEBYRANK a 0 -6"),
    (SCORES, "ZREMRANGEBYRANK a 4 17"),
    (SCORES, "ZREMRANGEBYSCORE a 3 20"),
    (SCORES, "ZREMRANGEBYLEX b [m1 (m5"),
    (SCORES, "ZUNIONSTORE d 1 a"),
    (SCORES, "ZUNIONSTORE a 2 a b WEIGHTS 0.5 2"),
    (SCORES, "ZINTERSTORE d 2 a b"),
    (SCORES, "ZRANGESTORE d a 2 15 REV"),
    (SCORES, "ZRANGESTORE a a 20 3 BYSCORE REV"),
    (SCORES, "ZRANGESTORE d a 25 2 BYSCORE REV LIMIT 3 12"),
    (SCORES, "ZRANGESTORE d b [m10 + BYLEX LIMIT 2 -1"),
    (SCORES, "RENAME a b"),
    (SETS, "SDIFFSTORE d a b"),
    (SETS, "SINTERSTORE a a b"),
    (HASH, "COPY a d"),
    (STREAM, "RENAME a d"),
    (STREAM, "XTRIM a MINID 20"),
    (STREAM, "XTRIM a MAXLEN 5"),
    (STREAM, "XADD a MAXLEN 0 999999-1 f v"),
    (PLACES, "GEOSEARCHSTORE d a FROMLONLAT 8 1 BYRADIUS 1500 km STOREDIST"),
    (PLACES, "GEORADIUS a 3 0 1900 km STORE a"),
    (LIST, "RENAME a d"),
    (LIST, "COPY a d"),
];

/// A cluster that runs a command in steps, one that runs it as one entry, and a peer of the first.
struct Regions {
    east: Solo,
    model: Solo,
    west: Solo,
    /// How many of east's entries west had at the start.
    known: usize,
    /// How many of west's entries have arrived.
    delivered: usize,
}

impl Regions {
    fn new(lines: &[&str]) -> Regions {
        let [east, model] = [(); 2].map(|()| {
            let mut solo = Solo::new(true);
            for number in 1..=ELEMENTS {
                for line in lines {
                    solo.line(&line.replace('#', &number.to_string()));
                }
            }
            solo
        });
        Regions { west: peer_of(&east), known: shipped(&east).len(), east, model, delivered: 0 }
    }

    fn tick(&mut self) {
        for solo in [&mut self.east, &mut self.model, &mut self.west] {
            solo.wall_ms += 10;
        }
    }

    fn write(&mut self, line: &str) {
        self.tick();
        self.west.line(line);
        self.tick();
    }

    fn deliver(&mut self) {
        for effects in &shipped(&self.west)[self.delivered..] {
            self.east.merge(self.delivered as u64, effects);
            self.model.merge(self.delivered as u64, effects);
            self.delivered += 1;
        }
    }

    /// Takes steps until the command is committed, and calls `between` before each attempt.
    fn run(&mut self, line: &str, mut between: impl FnMut(&mut Regions, u32)) -> String {
        assert_eq!(self.east.attempt(line), None, "{line} is large");
        let reply = (0..1000).find_map(|round| {
            between(self, round);
            let reply = self.east.attempt(line);
            self.east.step();
            reply
        });
        reply.expect(line)
    }

    /// The changes of each piece that east has shipped, with its write and number.
    fn pieces(&self) -> Vec<(WriteId, u32, usize)> {
        let effects = shipped(&self.east).concat();
        let pieces = effects.iter().filter_map(Effect::staged).filter_map(|(row, value)| {
            let (id, number) = WriteId::of_piece(row).ok()?;
            Some((id, number, decode_piece(value).unwrap().len()))
        });
        pieces.collect()
    }

    fn starts(&self) -> usize {
        self.pieces().iter().map(|(id, ..)| id.began).collect::<BTreeSet<_>>().len()
    }

    /// Checks a committed command against the model, also after the links have delivered the rest.
    fn check(&mut self, line: &str, reply: &str, case: &str) {
        assert_eq!(reply, self.model.line(line), "{case}");
        self.east.finish_steps();
        assert_eq!(contents(&mut self.east), contents(&mut self.model), "{case}");
        self.deliver();
        self.west.merge(1, &shipped(&self.east)[self.known..].concat());
        self.west.finish_steps();
        let expected = contents(&mut self.model);
        assert_eq!(contents(&mut self.east), expected, "{case}");
        assert_eq!(contents(&mut self.west), expected, "{case}");
    }
}

#[test]
fn a_leaderboard_that_another_region_keeps_updating_is_trimmed_and_rolled_up() {
    for line in ["ZREMRANGEBYRANK a 0 -4", "ZUNIONSTORE d 1 a", "RENAME a d"] {
        for write in ["ZINCRBY a 1 m24", "ZINCRBY a 0.1 m1", "ZINCRBY a 9 m1"] {
            let mut regions = Regions::new(SCORES.0);
            let reply = regions.run(line, |regions, _| {
                regions.write(write);
                regions.deliver();
            });
            assert_eq!(regions.starts(), 1, "{line}, {write}");
            regions.check(line, &reply, write);
            assert!(!has_pieces(&regions.east) && !has_pieces(&regions.west));
        }
    }
}

#[test]
fn under_random_remote_writes_a_command_gets_done_and_equals_one_entry_at_its_commit() {
    for seed in 0..4 {
        for (index, ((lines, writes), line)) in CASES.iter().enumerate() {
            let mut random = StdRng::seed_from_u64(seed * 100 + index as u64);
            let (mut regions, case) = (Regions::new(lines), format!("{line}, seed {seed}"));
            let reply = regions.run(line, |regions, round| {
                let most = if round < 20 { 1 + seed % 2 } else { 0 };
                for _ in 0..random.random_range(0..=most) {
                    let write = writes[random.random_range(0..writes.len())];
                    let [a, b] = [(); 2].map(|()| random.random_range(1..ELEMENTS + 6).to_string());
                    regions.write(&write.replace('#', &a).replace('%', &b));
                }
                // The other writes are in flight, perhaps until after the commit.
                if random.random_bool(0.7) {
                    regions.deliver();
                }
            });
            // The first copy of a list cannot be revised.
            let starts_max = 1 + usize::from(*lines == LIST.0);
            assert!((1..=starts_max).contains(&regions.starts()), "{case}");
            regions.check(line, &reply, &case);
        }
    }
}

#[test]
fn a_store_that_cannot_be_revised_ends_with_its_source_as_it_was_at_its_last_start() {
    let cases = [
        (LIST, "SORT a DESC LIMIT 2 15 STORE d"),
        (LIST, "SORT a BY none STORE d"),
        (LIST, "SORT a BY none DESC LIMIT 2 15 STORE d"),
        (SETS, "SORT a ALPHA STORE d"),
        (SCORES, "SORT a ALPHA STORE d"),
        (SCORES, "SORT a BY none DESC STORE d"),
        (PLACES, "GEOSEARCHSTORE d a FROMLONLAT 8.2 1 BYRADIUS 2500 km COUNT 12 STOREDIST"),
        (PLACES, "GEOSEARCHSTORE d a FROMLONLAT 8.2 1 BYRADIUS 2500 km COUNT 18 ANY"),
    ];
    for seed in 0..3 {
        for (index, ((lines, writes), line)) in cases.iter().enumerate() {
            let mut random = StdRng::seed_from_u64(seed * 100 + index as u64);
            let (mut regions, mut expected) = (Regions::new(lines), String::new());
            let reply = regions.run(line, |regions, round| {
                if round == 3 {
                    expected = regions.model.line(line);
                }
                for _ in 0..if round < 12 { 2 } else { 0 } {
                    // The first kind of write always changes `a`, and so causes the restarts.
                    let kind = if round < 3 { 0 } else { random.random_range(0..writes.len()) };
                    let [a, b] = [(); 2].map(|()| random.random_range(1..ELEMENTS + 6).to_string());
                    regions.write(&writes[kind].replace('#', &a).replace('%', &b));
                }
                regions.deliver();
            });
            regions.east.finish_steps();
            let found = (reply, contents(&mut regions.east));
            assert_eq!(found, (expected, contents(&mut regions.model)), "{line}, seed {seed}");
        }
    }
}

#[test]
fn a_sort_into_its_source_leaves_out_no_write_that_has_arrived() {
    let (mut regions, line) = (Regions::new(LIST.0), "SORT a DESC STORE a");
    let reply = regions.run(line, |regions, round| {
        regions.write(&format!("RPUSH a {round}"));
        regions.deliver();
    });
    regions.check(line, &reply, line);
}

#[test]
fn a_list_is_trimmed_while_another_region_pushes_before_every_step() {
    let mut regions = Regions::new(&["RPUSH a #"]);
    let mut pushes = 0;
    regions.run("LTRIM a 20 -1", |regions, _| {
        regions.write("RPUSH a new");
        regions.deliver();
        pushes += 1;
    });
    regions.east.finish_steps();
    assert_eq!(regions.starts(), 1);
    assert_eq!(regions.east.line("LLEN a"), format!(":{}", 4 + pushes));
}

#[test]
fn a_list_is_rotated_with_every_push_that_has_arrived() {
    for (line, write) in [("RENAME a d", "RPUSH a new"), ("RENAMENX a d", "LPUSH a new")] {
        let (mut regions, mut pushes) = (Regions::new(LIST.0), 0);
        let reply = regions.run(line, |regions, round| {
            if round > 0 {
                regions.write(write);
                regions.deliver();
                pushes += 1;
            }
        });
        assert_eq!(regions.starts(), 2, "{line}");
        regions.check(line, &reply, line);
        assert_eq!(regions.west.line("LLEN d"), format!(":{}", ELEMENTS + pushes));
        for edit in ["LINSERT d AFTER 7 x", "LINSERT d BEFORE 1 y", "RPUSH d z", "LPUSH d z"] {
            assert_eq!(regions.east.line(edit), regions.model.line(edit));
        }
        assert_eq!(contents(&mut regions.east), contents(&mut regions.model), "{line}");
    }
}

#[test]
fn a_removal_from_an_earlier_copy_of_a_list_takes_nothing_from_the_next() {
    let (mut regions, line) = (Regions::new(LIST.0), "COPY a d REPLACE");
    for _ in 0..2 {
        regions.run(line, |regions, _| {
            regions.write("LSET a 0 new");
            regions.deliver();
        });
        regions.east.finish_steps();
        assert_eq!(regions.east.line("LPOP d"), "$3 new");
    }
}

/// Takes some steps of a command, after which these writes arrive.
fn overtaken(lines: &[&str], (line, steps): (&str, usize), writes: &[&str]) -> Regions {
    let mut regions = Regions::new(lines);
    assert_eq!(regions.east.attempt(line), None, "{line} is large");
    (0..steps).for_each(|_| regions.east.step());
    writes.iter().for_each(|write| regions.write(write));
    regions.deliver();
    regions
}

#[test]
fn lrem_keeps_an_element_that_has_got_another_value() {
    for (line, starts) in [("LREM a 0 x", 1), ("LREM a 10 x", 2), ("LREM a -23 x", 2)] {
        for steps in [1, 20] {
            let mut regions = overtaken(&["RPUSH a x"], (line, steps), &["LSET a 1 y"]);
            assert_eq!(regions.east.line("LINDEX a 1"), "$1 y");
            let reply = commit(&mut regions.east, line);
            assert_eq!(regions.starts(), starts, "{line}");
            regions.check(line, &reply, line);
        }
    }
}

#[test]
fn pushes_pops_and_other_values_restart_no_lrem() {
    let (line, writes) = ("LREM a 9 x", ["LPOP a", "RPUSH a x", "LSET a 0 y"]);
    let mut regions = overtaken(&["RPUSH a x #"], (line, 2), &writes);
    assert_eq!(commit(&mut regions.east, line), ":9");
    assert_eq!(regions.starts(), 1);
}

#[test]
fn ltrim_removes_no_more_than_it_would_have_at_its_start() {
    let line = "LTRIM a 10 13";
    for steps in [1, 20] {
        let writes = ["LINSERT a AFTER 7 x", "LINSERT a AFTER 20 y", "LSET a 1 z", "LPUSH a w"];
        let mut regions = overtaken(LIST.0, (line, steps), &writes);
        commit(&mut regions.east, line);
        regions.east.finish_steps();
        assert_eq!(regions.starts(), 1);
        let kept = "*7 $1 w $1 x $2 11 $2 12 $2 13 $2 14 $1 y";
        assert_eq!(regions.east.line("LRANGE a 0 -1"), kept);
    }
}

#[test]
fn a_geo_store_starts_again_when_its_centre_moves() {
    let line = "GEOSEARCHSTORE d a FROMMEMBER m1 BYRADIUS 1000 km STOREDIST";
    for (write, starts) in [("GEOADD a 9 2 m2", 1), ("GEOADD a 9 2 m1", 2)] {
        let mut regions = overtaken(PLACES.0, (line, 2), &[write]);
        let reply = commit(&mut regions.east, line);
        assert_eq!(regions.starts(), starts, "{write}");
        regions.check(line, &reply, write);
    }
}

/// The keyspace events that `work` publishes.
fn events_of(solo: &mut Solo, work: impl FnOnce(&mut Solo)) -> Vec<String> {
    solo.leader.policy.events.flags = !0;
    let known = solo.log.len();
    work(solo);
    let events = solo.log[known..].iter().flat_map(|entry| &entry.ops).filter_map(|op| match op {
        RowOp::Message(it) if it.channel.starts_with(b"__keyspace") => Some(&it.payload),
        _ => None,
    });
    events.map(|event| String::from_utf8_lossy(event).into_owned()).collect()
}

#[test]
fn a_removal_that_is_revised_to_one_member_is_reported_as_a_removal_in_another_region() {
    let line = "ZREMRANGEBYSCORE a 0 10";
    let mut regions = with_members_moved_out(line, 8);
    assert_eq!(commit(&mut regions.east, line), ":1");
    regions.west.merge(1, &shipped(&regions.east)[regions.known..].concat());
    regions.west.leader.run.home.cluster = ClusterId(3);
    assert_eq!(events_of(&mut regions.west, Solo::finish_steps), ["zrem"]);
    assert_eq!(regions.west.line("ZCARD a"), format!(":{}", ELEMENTS - 1));
}

#[test]
fn a_removal_that_is_revised_to_one_element_or_none_publishes_what_it_did() {
    let mut replace_all: Vec<_> = (0..ELEMENTS).map(|at| format!("LSET a {at} y")).collect();
    replace_all.push("LPUSH a x".to_owned());
    let replace_all = replace_all.iter().map(String::as_str).collect();
    for (fill, line, writes, expected) in [
        ("ZADD a # m#", "ZREMRANGEBYRANK a 0 -1", vec!["ZPOPMIN a 23"], "zremrangebyrank del"),
        ("RPUSH a x", "LREM a 0 x", replace_all, ""),
    ] {
        let mut regions = overtaken(&[fill], (line, 20), &writes);
        let events = events_of(&mut regions.east, |east| {
            commit(east, line);
            east.finish_steps();
        });
        assert_eq!(events.join(" "), expected, "{line}");
    }
}

/// Stages the removal of the members with scores up to 10, and then raises the first `moved` ones.
fn with_members_moved_out(line: &str, moved: u32) -> Regions {
    let mut regions = Regions::new(SCORES.0);
    assert_eq!(regions.east.attempt(line), None);
    (0..5).for_each(|_| regions.east.step());
    (1..=moved).for_each(|number| regions.write(&format!("ZINCRBY a 50 m{number}")));
    regions.deliver();
    regions
}

#[test]
fn a_write_whose_changes_are_taken_back_begins_and_ends_with_a_change() {
    let line = "ZREMRANGEBYSCORE a 0 10";
    let mut regions = with_members_moved_out(line, 7);
    let reply = commit(&mut regions.east, line);
    assert_eq!(reply, ":2");
    let sizes: BTreeMap<_, _> = regions.pieces().into_iter().map(|it| (it.1, it.2)).collect();
    assert_eq!([sizes.values().next(), sizes.values().last()], [Some(&1); 2]);
    regions.check(line, &reply, line);
}

#[test]
fn a_peer_that_misses_the_revision_of_a_piece_asks_for_a_full_sync() {
    let line = "ZREMRANGEBYSCORE a 0 10";
    let mut regions = with_members_moved_out(line, 7);
    let revised = shipped(&regions.east).len();
    commit(&mut regions.east, line);
    let mut entries = shipped(&regions.east);
    assert!(entries.len() > revised + 1, "the backlog is too long for the commit");
    entries.remove(revised);
    let (answer, mut result) = oneshot::channel();
    let batch = remote_batch(1, &entries[regions.known..].concat());
    regions.west.submit(Work::Remote { batch, answer });
    regions.west.land();
    assert!(format!("{:?}", result.try_recv()).contains("needs a full sync"));
}

#[test]
fn a_command_that_cannot_catch_up_starts_again_and_ends_as_one_write() {
    let (mut regions, line) = (Regions::new(&["ZADD a # m#"]), "ZUNIONSTORE d 1 a");
    let reply = regions.run(line, |regions, round| {
        regions.write(&format!("ZADD a {round} m1 {round} m2 {round} m3 {round} m4"));
        regions.deliver();
    });
    assert_eq!(regions.starts(), 4);
    regions.check(line, &reply, line);
}
