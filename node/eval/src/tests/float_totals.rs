//! Increments of floats and scores in several clusters.

use super::merge_cases::known;
use super::redis::Rng;
use super::world::{World, show};
use crate::{GcCursor, GcRules};
use flotilla_model::{Effect, keys};
use flotilla_protocol::resp::Reply;
use flotilla_topology::policy::FormatLevel;

fn run(world: &mut World, lines: &str) -> Vec<Effect> {
    lines.split_terminator("; ").flat_map(|line| world.ship(line).1).collect()
}

/// A reply as words.
fn ask(world: &mut World, line: &str) -> String {
    let word = |reply: &Reply| match reply {
        Reply::Double(score) => score.to_string(),
        other => show(other).replace('"', ""),
    };
    match world.ship(line).0 {
        Reply::Pairs(pairs) => {
            pairs.iter().flat_map(|(a, b)| [word(a), word(b)]).collect::<Vec<_>>().join(" ")
        }
        other => word(&other),
    }
}

/// East and west after concurrent writes, west's being later, and a third cluster after a full sync.
fn merged(shared: &str, in_east: &str, in_west: &str) -> [World; 3] {
    let [mut east, mut west, mut north] = [1, 2, 3].map(|cluster| World::new(cluster, true));
    west.take(&run(east.at(100), shared));
    let (from_east, from_west) = (run(east.at(200), in_east), run(west.at(300), in_west));
    east.take(&from_west);
    west.take(&from_east);
    north.take(&west.state());
    assert_eq!(east.digest(300), west.digest(300));
    [east, west, north]
}

/// Each case has the shared writes, east's, west's, and the reply to `read` afterwards.
fn check(read: &str, cases: &[[&str; 4]]) {
    for [shared, east, west, want] in cases {
        for mut world in merged(shared, east, west) {
            assert_eq!(ask(&mut world, read), *want, "{shared} | {east} | {west}");
        }
    }
}

fn collect(world: &mut World) {
    let stability = known(world, 1000);
    let rules = GcRules { stability: &stability, merges: 0, budget: 512 };
    for _ in 0..3 {
        world.at(1000).entry(|txn| crate::clean(txn, &mut GcCursor::default(), &rules).unwrap());
    }
}

#[test]
fn every_addition_on_a_live_link_counts() {
    for (add, read) in [
        ("INCRBYFLOAT k 1", "GET k"),
        ("HINCRBYFLOAT k f 1", "HGET k f"),
        ("ZINCRBY k 1 m", "ZSCORE k m"),
        ("ZADD k INCR 1 m", "ZSCORE k m"),
    ] {
        let (mut east, mut west) = (World::new(1, true), World::new(2, true));
        for _ in 0..200 {
            let (from_east, from_west) = (run(&mut east, add), run(&mut west, add));
            assert_eq!(east.take(&from_west).total() + west.take(&from_east).total(), 0, "{add}");
        }
        assert_eq!([ask(&mut east, read), ask(&mut west, read)], ["400", "400"], "{add}");
    }
}

#[test]
fn floats_add_up_with_integers_and_on_top_of_overwrites() {
    check(
        "GET k",
        &[
            ["SET k 10", "INCRBYFLOAT k 0.5", "INCRBY k 5", "15.5"],
            ["INCRBY k 10", "INCRBYFLOAT k 1; INCR k", "INCRBYFLOAT k -0.25", "11.75"],
            ["SET k 5.0e3", "INCRBYFLOAT k 1", "INCRBYFLOAT k 2", "5003"],
            ["", "INCRBYFLOAT k 0.1", "INCRBYFLOAT k 0.2", "0.3"],
            ["", "INCRBYFLOAT k 2e20", "INCRBYFLOAT k 2e20", "400000000000000000000"],
            ["", "INCRBYFLOAT k 1e4932", "INCRBYFLOAT k 1e22", "10000000000000000000000"],
            ["SET k 10", "DEL k", "INCRBYFLOAT k 0.5", "0.5"],
            ["SET k 10", "SET k text", "INCRBYFLOAT k 0.5", "text"],
        ],
    );
    check(
        "HGET k f",
        &[
            ["HSET k f 10", "HINCRBYFLOAT k f 1.5", "HINCRBYFLOAT k f 2", "13.5"],
            ["HINCRBY k f 10", "HINCRBYFLOAT k f 1.5", "HDEL k f", "1.5"],
            ["HSET k f 10", "HSET k f 1.5", "HINCRBY k f 5", "1.5"],
        ],
    );
}

#[test]
fn scores_add_up_and_are_never_nan() {
    check(
        "ZRANGE k 0 -1 WITHSCORES",
        &[
            ["ZADD k 10 m 15.5 n", "ZINCRBY k 1 m", "ZINCRBY k 5 m", "n 15.5 m 16"],
            ["ZADD k 10 m", "ZREM k m", "ZINCRBY k 2 m", "m 2"],
            ["ZINCRBY k 10 m", "ZINCRBY k 2 m", "ZADD k 50 m", "m 52"],
            ["ZADD k 1e12 m", "ZINCRBY k 0.1 m", "ZINCRBY k 0.1 m", "m 1000000000000.2"],
            ["", "ZINCRBY k 1e308 m", "ZINCRBY k 1e308 m", "m inf"],
            ["", "ZINCRBY k inf m", "ZINCRBY k -inf m", "m -inf"],
            ["", "ZINCRBY k inf m", "ZINCRBY k -1e308 m", "m inf"],
            ["ZADD k 1e30 m", "ZINCRBY k -1e30 m; ZINCRBY k 0.1 m", "", "m 0.1"],
        ],
    );
}

#[test]
fn integer_totals_that_did_not_count_are_not_subtracted() {
    let [mut east, mut west, _] = merged("", "HSET k f 1.5", "HINCRBY k f 5");
    run(&mut east, "HINCRBYFLOAT k f 1");
    east.take(&run(&mut west, "HINCRBYFLOAT k f 1"));
    assert_eq!(ask(&mut east, "HGET k f"), "2.5");
}

#[test]
fn an_integer_increment_overwrites_a_full_float_total() {
    let writes = "SET k 2.1e20; INCRBYFLOAT k -2.1e20; DECRBY k 9000000000000000000";
    check("GET k", &[["", writes, "", "-9000000000000000000"]]);
}

#[test]
fn order_and_ranks_follow_scores_that_are_hidden_in_part() {
    let adds = "ZINCRBY k 2 b; ZINCRBY k 7 g; ZADD k 1 a 3 c 4 d 5 e 6 f";
    for hides in ["DEL k", "PEXPIREAT k 250"] {
        for mut world in merged("ZADD k 50 b -50 g", hides, adds) {
            for _ in 0..2 {
                for (line, want) in [
                    ("ZRANGE k 0 -1 WITHSCORES", "a 1 b 2 c 3 d 4 e 5 f 6 g 7"),
                    ("ZREVRANGE k 5 6 WITHSCORES", "b 2 a 1"),
                    ("ZRANGEBYSCORE k 2 3 WITHSCORES", "b 2 c 3"),
                    ("ZRANK k g", "6"),
                    ("ZCOUNT k 2 7", "6"),
                    ("ZCARD k", "7"),
                ] {
                    assert_eq!(ask(&mut world, line), want, "{hides}: {line}");
                }
                collect(&mut world);
            }
        }
    }
}

#[test]
fn a_deleted_score_leaves_no_index_rows() {
    for mut world in merged("ZADD k 1 m", "ZINCRBY k 1 m", "ZINCRBY k 1 m") {
        world.cmd("DEL k");
        collect(&mut world);
        assert!(world.rows.keys().all(|row| ![keys::ORDER, keys::BLOCK].contains(&row[0])));
    }
}

#[test]
fn a_copy_has_the_merged_score() {
    let [mut east, ..] = merged("ZADD k 1 m", "ZINCRBY k 0.5 m", "ZINCRBY k 2 m");
    let Reply::Bulk(payload) = east.ship("DUMP k").0 else { panic!("no payload") };
    east.run(&[b"RESTORE", b"{k}restored", b"0", &payload]);
    run(&mut east, "COPY k {k}copied; RENAME k {k}renamed");
    for key in ["{k}restored", "{k}copied", "{k}renamed"] {
        assert_eq!(ask(&mut east, &format!("ZSCORE {key} m")), "3.5", "{key}");
    }
}

/// Other tests compare an unsynced namespace with Redis.
#[test]
fn one_writer_gets_the_replies_of_an_unsynced_namespace_at_any_magnitude() {
    let sizes =
        ["0", "0.1", "3", "1e-17", "5e-324", "1e12", "9e18", "2e20", "1e30", "1e308", "inf"];
    let writes = [
        "INCRBYFLOAT s #",
        "INCRBYFLOAT s #",
        "INCR s",
        "SET s # KEEPTTL",
        "HINCRBYFLOAT h f #",
        "HINCRBYFLOAT h f #",
        "HINCRBY h f 3",
        "HDEL h f",
        "ZINCRBY z # m",
        "ZINCRBY z # m",
        "ZADD z GT INCR # m",
        "ZADD z # m",
    ];
    for seed in 1..=100 {
        let mut rng = Rng::new(seed);
        let (mut synced, mut plain) = (World::new(1, true), World::new(1, false));
        for _ in 0..60 {
            let number = [rng.pick(&["", "-"]), rng.pick(&sizes)].concat();
            let write = rng.pick(&writes).replace('#', &number);
            for line in [write.as_str(), "GET s", "HGET h f", "ZRANGE z 0 -1 WITHSCORES"] {
                assert_eq!(synced.cmd(line), plain.cmd(line), "seed {seed}: {line} after {write}");
            }
        }
    }
}

#[test]
fn float_totals_wait_for_format_level_4_in_every_cluster() {
    for line in ["INCRBYFLOAT k 0.5", "HINCRBYFLOAT k f 0.5", "ZINCRBY k 0.5 m"] {
        let levels = [FormatLevel::THREE, FormatLevel::FOUR].map(|peers| {
            let mut world = World::new(1, true);
            world.policy.shipped_level = peers;
            run(&mut world, line).iter().map(Effect::level).max()
        });
        assert_eq!(levels, [Some(FormatLevel::ONE), Some(FormatLevel::FOUR)], "{line}");
    }
}

#[test]
fn a_hidden_float_total_is_reported_as_a_number() {
    for line in ["INCRBYFLOAT k 1.25", "ZINCRBY k 1.25 m"] {
        let (mut east, mut west) = (World::new(1, true), World::new(2, true));
        east.take(&run(west.at(100), line));
        east.at(200).cmd("SET k text");
        let losers = east.take(&run(west.at(300), line));
        assert_eq!(losers.told.last().unwrap().value, "2.5", "{line}");
    }
}
