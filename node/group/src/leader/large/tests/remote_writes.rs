//! Large commands while another region writes to their sources.

use super::{commit, contents, has_pieces, peer_of, shipped};
use crate::leader::Work;
use crate::testing::{Solo, remote_batch};
use flotilla_model::Effect;
use flotilla_model::staged::{WriteId, decode_piece};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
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
fn under_random_remote_writes_a_command_starts_once_and_equals_one_entry_at_its_commit() {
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
            assert_eq!(regions.starts(), 1, "{case}");
            regions.check(line, &reply, &case);
        }
    }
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
